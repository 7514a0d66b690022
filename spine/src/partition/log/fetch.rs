//! Fetches of committed records, with long polling.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Batch, Offset, RaftIndex, limits, wire, wire::list_offsets::At};
use arqon_raft::Readable;
use arqon_storage::ReadError;
use tokio::time::Instant;

use super::{
    read_ahead::{self, ChunkKey},
    result_index::ResultIndex,
};
use crate::{
    error::{Error, ErrorKind, error, invalid},
    partition::Replica,
};

/// Serves the reads of consumers.
pub(crate) struct Reader {
    replica: Arc<Replica>,
    pub results: ResultIndex,
}

impl Reader {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, results: ResultIndex::default() }
    }

    /// Reads data batches from an offset on, waiting at the tail for up to `wait_ms`.
    ///
    /// # Errors
    /// NOT_LEADER unless any replica may answer; OFFSET_OUT_OF_RANGE with the log start when
    /// the offset is trimmed or beyond the end; DAMAGED naming the offsets.
    pub(crate) async fn fetch(&self, mut request: wire::Fetch) -> Result<(wire::Fetched, Vec<Batch>), Error> {
        let replica = &self.replica;
        if replica.is_compacted() && !request.accepts_gaps {
            let problem = format!(
                "topic {:?} is compacted, and this client cannot read over gaps in offsets; upgrade the client and any \
                 Shield to 0.4.0 or later",
                replica.topic.name
            );
            return Err(invalid("accepts_gaps", problem));
        }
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
            tokio::select! {
                changed = readable.changed() => if changed.is_err() { return Err(replica.not_leader()) },
                changed = status.changed() => if changed.is_err() { return Err(replica.not_leader()) },
                () = replica.quorum_lost(), if term.is_some() => return Err(replica.not_leader()),
                () = tokio::time::sleep_until(deadline) => {
                    let next = if request.jobs.is_empty() { 0 } else { request.offset };
                    return Ok((wire::Fetched { next, ..self.fetched(now) }, Vec::new()));
                }
            }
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
        Ok(Some((self.fetched(readable), batches.map_err(|cause| self.replica.read_error(cause))?)))
    }

    /// The outer error: the node is stopping.
    async fn read_from_disk(
        &self,
        offset: Offset,
        size_max: usize,
        through: RaftIndex,
        end: Offset,
    ) -> Result<Result<Vec<Batch>, ReadError>, Error> {
        let (log, cache, group) =
            (self.replica.group.log(), self.replica.services.read_ahead(), self.replica.group.id());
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
