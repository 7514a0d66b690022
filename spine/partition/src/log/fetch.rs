//! Fetches of committed records, with long polling.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Batch, Offset, RaftIndex, limits, wire, wire::list_offsets::At};
use arqon_raft::Readable;
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use arqon_storage::ReadError;
use tokio::time::Instant;

use super::read_ahead::{self, ChunkKey};
use crate::Replica;
use crate::jobs::{result_index::ResultIndex, result_waiters::ResultWaiters, sweep_index::SweepIndex};

/// Bytes of new results that are read at a time for the polls that wait.
const SCAN_SIZE: u32 = 1 << 20;
/// A poll that lists more jobs reads every new batch itself, which bounds the map of waiters.
const WAITER_JOB_COUNT_MAX: usize = 1_000;

/// Serves the reads of consumers.
pub(crate) struct Reader {
    replica: Arc<Replica>,
    pub results: ResultIndex,
    pub sweeps: SweepIndex,
    waiters: ResultWaiters,
}

impl Reader {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            results: ResultIndex::default(),
            sweeps: SweepIndex::default(),
            waiters: ResultWaiters::default(),
        }
    }

    /// Reads data batches from an offset on, waiting at the tail for up to `wait_ms`.
    ///
    /// # Errors
    /// NOT_LEADER unless any replica may answer; OFFSET_OUT_OF_RANGE with the log start when
    /// the offset is trimmed or beyond the end; DAMAGED naming the offsets.
    pub(crate) async fn fetch(&self, mut request: wire::Fetch) -> Result<(wire::Fetched, Vec<Batch>), Error> {
        let replica = &self.replica;
        self.check_gaps(&request)?;
        let term = if request.any_replica { None } else { Some(replica.require_leader()?) };
        if request.any_replica {
            replica.group.note_follower_read();
        }
        request.jobs.sort_unstable();
        let mut is_confirmed = false;
        if request.linearizable {
            replica.confirm_leader().await?;
            is_confirmed = true;
        }
        let wait_ms = request.wait_ms.min(limits::POLL_WAIT_MS_MAX);
        let deadline = Instant::now() + Duration::from_millis(u64::from(wait_ms));
        let mut readable = replica.group.readable();
        let mut status = replica.group.watch();
        loop {
            let now = *readable.borrow_and_update();
            status.borrow_and_update();
            // A deposed leader must not reject an offset that exists on the new leader.
            if !request.any_replica && !is_confirmed && Offset(request.offset) > now.next_offset {
                replica.confirm_leader().await?;
                is_confirmed = true;
                continue;
            }
            // An offset below the log start must be reported, even if the index could skip past it.
            if !request.jobs.is_empty() && Offset(request.offset) >= replica.log_start() {
                request.offset = self.results.skip(request.offset, now.next_offset.0, &request.jobs);
            }
            match self.read(&request, now).await? {
                Some((fetched, batches)) if !request.jobs.is_empty() => {
                    let next = batches.last().map_or(request.offset, |batch| batch.header.next_offset().0);
                    let wanted = self.results.filter(batches, &request.jobs);
                    if !wanted.is_empty() || Instant::now() >= deadline {
                        return Ok((wire::Fetched { next, ..fetched }, wanted));
                    }
                    request.offset = next;
                    continue;
                }
                Some(reply) => return Ok(reply),
                None => {}
            }
            // A client must not wait here while the records arrive at another leader.
            if term.is_some() && replica.leading_term() != term {
                return Err(replica.not_leader());
            }
            let awaits_result =
                (1..=WAITER_JOB_COUNT_MAX).contains(&request.jobs.len()) && request.offset == now.next_offset.0;
            // Even a timer that is already due waits for the next tick.
            if awaits_result && wait_ms == 0 {
                break;
            }
            tokio::select! {
                () = async { Box::pin(self.await_result(&mut request)).await }, if awaits_result => {
                    if readable.has_changed().is_err() {
                        return Err(replica.not_leader());
                    }
                }
                changed = readable.changed(), if !awaits_result => changed.map_err(|_| replica.not_leader())?,
                changed = status.changed() => changed.map_err(|_| replica.not_leader())?,
                () = replica.quorum_lost(), if term.is_some() => return Err(replica.not_leader()),
                () = tokio::time::sleep_until(deadline) => {
                    if request.jobs.is_empty() {
                        return Ok((self.fetched(now), Vec::new()));
                    }
                    break;
                }
            }
        }
        let now = *readable.borrow();
        Ok((wire::Fetched { next: request.offset, ..self.fetched(now) }, Vec::new()))
    }

    fn check_gaps(&self, request: &wire::Fetch) -> Result<(), Error> {
        if !self.replica.is_compacted() || request.accepts_gaps {
            return Ok(());
        }
        let problem = format!(
            "topic {:?} is compacted, and this client cannot read over gaps in offsets; upgrade the client and any \
             Shield to 0.6.0 or later",
            self.replica.topic.name
        );
        Err(invalid("accepts_gaps", problem))
    }

    /// Waits at the end of the log until a read may find a result of the request's jobs, or an error. Advances the
    /// request's offset past other results, even if it is cancelled.
    async fn await_result(&self, request: &mut wire::Fetch) {
        let Some(permit) = self.waiters.wait(&request.jobs, &mut request.offset).await else { return };
        let mut readable = self.replica.group.readable();
        loop {
            let offset = permit.offset();
            let Ok(now) = readable.wait_for(|now| now.next_offset.0 > offset).await.map(|now| *now) else { return };
            let scan = wire::Fetch { offset, bytes_max: SCAN_SIZE, ..Default::default() };
            let batches = match self.read(&scan, now).await {
                Ok(Some((_, batches))) if !batches.is_empty() => batches,
                _ => return permit.wake_all(now.next_offset.0),
            };
            permit.wake(&batches);
            if let Some(own) = self.results.filter(batches, &request.jobs).first() {
                request.offset = request.offset.max(own.header.base_offset.0);
                return;
            }
            request.offset = request.offset.max(permit.offset());
        }
    }

    /// Looks up an offset by name or by time. A time resolves to the first record of the first batch at or after it, or
    /// to the end of the log. The leader confirms its leadership with a quorum, so the start and end that it returns
    /// are never older than those in an earlier response.
    ///
    /// # Errors
    /// NOT_LEADER unless any replica may answer; VALIDATION_ERROR if the request names no position; DAMAGED.
    pub(crate) async fn list_offsets(&self, request: wire::ListOffsets) -> Result<wire::OffsetsListed, Error> {
        let replica = &self.replica;
        if !request.any_replica {
            replica.confirm_leader().await?;
        }
        let readable = *replica.group.readable().borrow();
        let offset = match request.at {
            Some(At::Earliest(_)) => replica.first_offset(),
            Some(At::Latest(_)) => readable.next_offset,
            Some(At::TimeMs(time_ms)) => replica.offset_at_time(time_ms).await?,
            None => return Err(invalid("at", "specify earliest, latest or a time")),
        };
        Ok(wire::OffsetsListed { offset: offset.0 })
    }

    /// Returns the response if one is available without waiting for more commits.
    async fn read(
        &self,
        request: &wire::Fetch,
        readable: Readable,
    ) -> Result<Option<(wire::Fetched, Vec<Batch>)>, Error> {
        let offset = Offset(request.offset);
        let log_start = self.replica.first_offset();
        if offset < log_start {
            return Err(self.replica.read_error(ReadError::OutOfRange { log_start }));
        }
        // A lagging replica must not reject an offset that exists on the leader.
        if offset > readable.next_offset && !request.any_replica {
            return Err(error(
                ErrorKind::OutOfRange { log_start: log_start.0 },
                format_args!(
                    "{} ends at offset {}, so offset {offset} is out of range",
                    self.replica.name(),
                    readable.next_offset
                ),
            ));
        }
        let Some(through) = readable.index.filter(|_| offset < readable.next_offset) else { return Ok(None) };
        let size_max = match request.bytes_max as usize {
            0 => limits::FETCH_SIZE_MAX,
            size => size.min(limits::FETCH_SIZE_MAX),
        };
        let log = self.replica.group.log();
        let batches = if let Some(view) = self.replica.compacted().filter(|view| offset.0 < view.end()) {
            Ok(Box::pin(self.replica.read_base(&view, offset.0, size_max)).await?)
        } else if log.is_recent(offset) {
            log.read_data(offset, through, size_max)
        } else if self.replica.is_remote(offset) {
            Ok(self.replica.read_remote(offset, size_max).await?)
        } else {
            self.read_from_disk(offset, size_max, through, readable.next_offset).await?
        };
        let mut batches = batches.map_err(|cause| self.replica.read_error(cause))?;
        batches.iter_mut().for_each(Batch::clear_control);
        Ok(Some((self.fetched(readable), batches)))
    }

    /// The outer error: the node is stopping.
    async fn read_from_disk(
        &self,
        offset: Offset,
        size_max: usize,
        through: RaftIndex,
        end: Offset,
    ) -> Result<Result<Vec<Batch>, ReadError>, Error> {
        let log = self.replica.group.log();
        let cache = self.replica.services.read_ahead();
        let group = self.replica.group.id();
        let key = ChunkKey { group, offset };
        let reading = cache.take(key).unwrap_or_else(|| cache.read(log, offset, through, size_max));
        let mut batches = match reading.await.map_err(|_| self.replica.not_leader())? {
            Ok(batches) => batches,
            Err(cause) => return Ok(Err(cause)),
        };
        read_ahead::truncate(&mut batches, size_max);
        let next = batches.last().map(|batch| batch.header.next_offset());
        if let Some(offset) = next.filter(|next| *next < end && !log.is_recent(*next)) {
            cache.keep(ChunkKey { group, offset }, size_max, cache.read(log, offset, through, size_max));
        }
        Ok(Ok(batches))
    }

    fn fetched(&self, readable: Readable) -> wire::Fetched {
        wire::Fetched {
            committed: readable.next_offset.0,
            log_start: self.replica.first_offset().0,
            compacted_end: self.replica.compacted().map_or(0, |view| view.end()),
            topic: self.replica.topic.name.clone(),
            partition: self.replica.partition.0,
            layouts: self.replica.machine.lock().state.layouts().to_vec(),
            next: 0,
        }
    }
}
