//! Fetches and offset look-ups.

use std::{cmp::Ordering, sync::atomic::Ordering::Relaxed, time::Duration};

use arqon_kafka::{Code, OutgoingBatch, RequestHeader, headers::CAUSE, messages::*};
use arqon_proto::{
    Batch, DecodeError, NO_TIMESTAMP, OUTCOME_HEADER, Outcome, RecordCursor, TopicClass, decode_stamps, limits,
    wire::{self, list_offsets::At},
};
use arqon_spine_cluster::routing::{PARTITION_COUNT_MAX, placement};
use arqon_spine_core::error::ErrorKind;
use arqon_spine_partition::{Partition, SearchPermits, TimeTarget};
use bytes::Bytes;
use futures_util::{StreamExt, stream, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{client::Client, connection::Reply};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// A fetch that has less than its minimum size reads again when there are new records, but at most this often.
const REFILL_INTERVAL: Duration = Duration::from_millis(50);
/// After this time, a fetch that has records does not go on to further partitions. Reads from the archive are slow.
const READ_TIME_MAX: Duration = Duration::from_secs(1);

/// A partition that this node leads and the client may read.
struct Source {
    partition: Partition,
    epoch: i32,
    /// Where the previous epoch ended, if that is known.
    epoch_start: Option<u64>,
}

impl Source {
    fn end(&self) -> u64 {
        self.partition.group().readable().borrow().next_offset.0
    }

    /// Resolves when a fetch at `offset` has records or an error to return.
    async fn changed(&self, offset: i64) {
        let mut readable = self.partition.group().readable();
        let mut status = self.partition.group().watch();
        while self.end() as i64 == offset && self.partition.require_leader().is_ok() {
            let changed = tokio::select! {
                changed = readable.changed() => changed,
                changed = status.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// At least one record if there is one, and otherwise up to `size_max` bytes. Also returns the next offset.
    async fn read(&self, offset: i64, size_max: usize) -> Result<(Bytes, u64), Code> {
        self.partition.require_leader()?;
        let offset = u64::try_from(offset).or(Err(Code::OffsetOutOfRange))?;
        if offset == self.end() || size_max == 0 {
            return Ok((Bytes::new(), offset));
        }
        let request = wire::Fetch { offset, bytes_max: size_max as u32, accepts_gaps: true, ..Default::default() };
        let (_, batches) = Box::pin(self.partition.fetch(request)).await?;
        self.convert(&batches, offset, size_max).map_err(|cause| {
            let topic = &self.partition.topic().name;
            tracing::error!(topic, partition = self.partition.partition().0, offset, %cause, "cannot decode stored records");
            Code::CorruptMessage
        })
    }

    /// A Kafka batch has only one `LogAppendTime`, so each change of it starts a new batch.
    fn convert(&self, batches: &[Batch], mut next: u64, size_max: usize) -> Result<(Bytes, u64), DecodeError> {
        let mut pieces: Vec<Bytes> = Vec::new();
        let mut room = size_max;
        for run in batches.chunk_by(|one, other| one.header.log_append_time_ms() == other.header.log_append_time_ms()) {
            let (piece, end) = self.convert_run(run, next, room)?;
            if piece.len() > room && !pieces.is_empty() {
                break;
            }
            room = room.saturating_sub(piece.len());
            next = end;
            pieces.push(piece);
            if run.last().is_some_and(|last| next < last.header.next_offset().0) {
                break;
            }
        }
        Ok((if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() }, next))
    }

    fn convert_run(&self, batches: &[Batch], mut next: u64, size_max: usize) -> Result<(Bytes, u64), DecodeError> {
        let has_results = self.partition.topic().class == TopicClass::Results.name();
        let size: usize = batches.iter().map(|batch| batch.header.records_size_plain as usize + 64).sum();
        let mut out = OutgoingBatch::with_capacity(size.min(size_max));
        out.log_append_time_ms = batches.first().and_then(|batch| batch.header.log_append_time_ms());
        'batches: for batch in batches {
            let first = batch.header.base_offset.0;
            let time_ms = batch.header.time_ms;
            let stamps = if has_results { decode_stamps(&batch.stamps, batch.header.record_count)? } else { None };
            let mut records = RecordCursor::new(batch)?;
            (first..next).try_for_each(|_| records.skip())?;
            next = next.max(first);
            while let Some((record, _)) = records.read()? {
                let fits = match stamps.as_ref().and_then(|stamps| stamps.at(next - first)) {
                    None => out.push(next, time_ms, &record, &[], size_max),
                    Some(stamp) => {
                        let job = format!(
                            "{}/{}/{}",
                            stamp.source.topic,
                            stamp.source.partition,
                            stamp.first.unwrap_or(stamp.offset)
                        );
                        let outcome = Outcome::of(stamp.outcome, record.schema, record.payload).as_str();
                        out.push(next, time_ms, &record, &[(CAUSE, &job), (OUTCOME_HEADER, outcome)], size_max)
                    }
                };
                if !fits {
                    break 'batches;
                }
                next += 1;
            }
        }
        Ok((out.finish(self.epoch), next))
    }

    async fn end_of_epoch(&self, epoch: i32) -> Result<EpochEnd, Code> {
        let offset = match self.epoch_start {
            // A deposed leader's end would look like truncation, so this is confirmed with a quorum.
            _ if epoch >= self.epoch || epoch < 0 => self.position(At::Latest(true)).await? as i64,
            Some(start) if epoch == self.epoch - 1 => start as i64,
            _ => self.partition.log_start().0 as i64,
        };
        Ok(EpochEnd { epoch: epoch.clamp(0, self.epoch), offset, ..Default::default() })
    }

    async fn position(&self, at: At) -> Result<u64, Code> {
        Ok(self.partition.list_offsets(wire::ListOffsets { at: Some(at), ..Default::default() }).await?.offset)
    }

    async fn offset_at(&self, time_ms: i64, permits: &SearchPermits) -> Result<ListedOffset, Code> {
        let found = match time_ms {
            LATEST => Some((self.position(At::Latest(true)).await?, NO_TIMESTAMP)),
            EARLIEST => Some((self.position(At::Earliest(true)).await?, NO_TIMESTAMP)),
            MAX_TIMESTAMP => self.partition.find_timestamp(TimeTarget::Highest, permits).await?,
            0.. => self.partition.find_timestamp(TimeTarget::AtOrAfter(time_ms), permits).await?,
            _ => return Err(Code::UnsupportedVersion),
        };
        let Some((offset, time_ms)) = found else { return Ok(ListedOffset::default()) };
        Ok(ListedOffset { offset: offset as i64, time_ms, leader_epoch: self.epoch, ..Default::default() })
    }
}

/// One pass over the partitions of a fetch.
#[derive(Default)]
struct Pass {
    topics: Vec<ByName<FetchedPartition>>,
    size: usize,
    /// Waiting would not help: there is an error, or a partition has more than fits.
    is_final: bool,
    /// A record did not fit, and the response is over half full. Further large records would be read in vain.
    is_full: bool,
}

type Sources<'a> = [ByName<(&'a FetchPartition, Result<Source, Code>)>];

async fn read_all(sources: &Sources<'_>, size_max: usize) -> Pass {
    let mut pass = Pass::default();
    let deadline = Instant::now() + READ_TIME_MAX;
    for topic in sources {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (wanted, source) in &topic.partitions {
            let room = match size_max.saturating_sub(pass.size).min(wanted.size_max.max(1) as usize) {
                room if pass.size == 0 => room.max(1),
                _ if pass.is_full || Instant::now() > deadline => 0,
                room => room,
            };
            let read = async {
                let source = source.as_ref().map_err(|code| *code)?;
                Ok((source.read(wanted.offset, room).await?, source))
            };
            let mut fetched = FetchedPartition { index: wanted.index, ..Default::default() };
            match read.await {
                Ok(((records, next), source)) => {
                    // A record over its partition's limit is sent too, or busy partitions could hide it forever.
                    let fits = pass.size == 0 || pass.size + records.len() <= size_max;
                    let end = source.end() as i64;
                    pass.is_final |= !fits || !records.is_empty() && (next as i64) < end || room == 0;
                    pass.is_full |= !fits && pass.size > size_max / 2;
                    fetched.records = if fits { records } else { Bytes::new() };
                    (fetched.high_watermark, fetched.last_stable_offset) = (end, end);
                    fetched.log_start = source.partition.log_start().0 as i64;
                    pass.size += fetched.records.len();
                }
                Err(code) => (fetched.code, pass.is_final) = (code, true),
            }
            partitions.push(fetched);
        }
        pass.topics.push(ByName { name: topic.name.clone(), partitions });
    }
    pass
}

impl Client {
    /// `known_epoch` is the leader epoch that the client expects, or negative.
    fn source(&self, topic: &str, index: u32, known_epoch: i32) -> Result<Source, Code> {
        let session = self.session();
        let request = wire::Fetch { topic: topic.to_owned(), partition: index, ..Default::default() };
        let partition = self.api.records.fetch_source(&session, &request)?;
        partition.require_leader()?;
        let wire::PartitionPlacement { recoveries, restores, restored_end, .. } =
            *placement(&*self.router.topic(&session, topic)?, index)?;
        match u32::try_from(known_epoch).map(|known| known.cmp(&recoveries)) {
            Ok(Ordering::Less) => Err(Code::FencedLeaderEpoch),
            Ok(Ordering::Greater) => Err(Code::UnknownLeaderEpoch),
            _ => Ok(Source { partition, epoch: recoveries as i32, epoch_start: restored_end.filter(|_| restores > 0) }),
        }
    }

    /// Refuses to read a queue that has jobs in partitions which Kafka clients do not see.
    async fn check_sees_all_jobs(&self, topic: &str) -> Result<(), Code> {
        let session = self.session();
        let Err(cause) = self.api.topics.check_no_hidden_jobs(&session, topic).await else { return Ok(()) };
        // The response has no field for the reason.
        if cause.kind != ErrorKind::Overloaded && !self.has_logged_hidden_jobs.swap(true, Relaxed) {
            tracing::warn!(
                topic,
                "Kafka fetch refused: added partitions hold jobs; run `arqon topic alter --spread-keys`"
            );
        }
        Err(cause.into())
    }

    pub(super) async fn fetch(&self, header: &RequestHeader, request: FetchRequest) -> Reply {
        if request.session_id != 0 {
            return Reply::new(header, &FetchResponse { code: Code::FetchSessionIdNotFound, ..Default::default() });
        }
        let deadline =
            Instant::now() + Duration::from_millis(request.wait_ms.clamp(0, limits::POLL_WAIT_MS_MAX as i32) as u64);
        let mut sources = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let checked = self.check_sees_all_jobs(&topic.name).await;
            sources.push(topic.map(|it| {
                (it, self.source(&topic.name, it.index, it.leader_epoch).and_then(|source| checked.map(|()| source)))
            }));
        }
        let all = || sources.iter().flat_map(|topic| &topic.partitions);
        let is_at_end = all().all(|(wanted, source)| source.as_ref().is_ok_and(|it| it.end() as i64 == wanted.offset));
        if is_at_end && request.size_min > 0 {
            let mut changes = FuturesUnordered::new();
            changes.extend(all().filter_map(|(wanted, source)| Some(source.as_ref().ok()?.changed(wanted.offset))));
            timeout_at(deadline, changes.next()).await.ok();
        }
        // No records are held while waiting, whether for more of them or for memory.
        let mut pass = loop {
            // Taken before the read, so that records that arrive during it end the wait.
            let ends: Vec<(&Source, u64)> =
                all().filter_map(|(_, source)| source.as_ref().ok()).map(|source| (source, source.end())).collect();
            let pass = read_all(&sources, self.share.response_size_max().min(request.size_max.max(0) as usize)).await;
            if pass.is_final || pass.size as i64 >= request.size_min.into() || Instant::now() >= deadline {
                break pass;
            }
            drop(pass);
            sleep_until(deadline.min(Instant::now() + REFILL_INTERVAL)).await;
            let mut changes = FuturesUnordered::new();
            changes.extend(ends.into_iter().map(|(source, end)| source.changed(end as i64)));
            timeout_at(deadline, changes.next()).await.ok();
        };
        let lock = self.share.lock_responses().await;
        let size = pass.size;
        let mut memory = self.share.try_reserve(&lock, size);
        if memory.is_none() {
            drop(pass);
            memory = self.share.reserve(&lock, size).await;
            pass = read_all(&sources, size).await;
        }
        Reply { memory, ..Reply::new(header, &FetchResponse { topics: pass.topics, ..Default::default() }) }
    }

    pub(super) async fn list_offsets(&self, request: ListOffsetsRequest) -> ListOffsetsResponse {
        let mut response = ListOffsetsResponse::default();
        for ByName { name, partitions } in request.topics {
            let look_ups = partitions.into_iter().map(|WantedOffset { index, leader_epoch, time_ms }| {
                let source = self.source(&name, index, leader_epoch);
                async move {
                    let listed = async { source?.offset_at(time_ms, &self.port.search_permits).await }.await;
                    ListedOffset { index, ..listed.unwrap_or_else(|code| ListedOffset { code, ..Default::default() }) }
                }
            });
            let partitions = stream::iter(look_ups).buffered(PARTITION_COUNT_MAX).collect().await;
            response.topics.push(ByName { name, partitions });
        }
        response
    }

    /// A consumer goes back to the returned offset if it has read beyond it.
    pub(super) async fn epoch_ends(&self, request: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
        let mut response = OffsetForLeaderEpochResponse::default();
        for ByName { name, partitions } in request.topics {
            let look_ups = partitions.into_iter().map(|WantedEpoch { index, leader_epoch, epoch }| {
                let source = self.source(&name, index, leader_epoch);
                async move {
                    let end = async { source?.end_of_epoch(epoch).await }.await;
                    EpochEnd { index, ..end.unwrap_or_else(|code| EpochEnd { code, ..Default::default() }) }
                }
            });
            let partitions = stream::iter(look_ups).buffered(PARTITION_COUNT_MAX).collect().await;
            response.topics.push(ByName { name, partitions });
        }
        response
    }
}
