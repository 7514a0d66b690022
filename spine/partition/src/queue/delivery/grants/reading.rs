//! Reads the jobs that an entry grants, and those for the next one.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Batch, Offset, lifecycle::FED_OFFSET_FIRST, limits};
use arqon_raft::Readable;
use arqon_spine_core::error::{Error, ErrorKind, error};
use tokio::time::Instant;

use super::Grants;
use crate::{
    Replica,
    log::read_ahead::{self, ChunkKey},
    queue::{delivery::job_batch::JobBatch, dispatch::earlier},
};

/// Read at a time when looking for jobs, in bytes.
const READ_SIZE: usize = 256 << 10;
const DOWNLOAD_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Read ahead of the jobs that come next, in bytes.
const AHEAD_SIZE_MAX: usize = limits::FETCH_SIZE_MAX;

impl Grants<'_> {
    /// `None` while the job is being downloaded. The workers then wait, and the leader looks again shortly.
    pub(super) fn read(&mut self, offset: u64) -> Result<Option<Arc<JobBatch>>, Error> {
        let at = self.uncommitted.partition_point(|known| known.batch.header.next_offset().0 <= offset);
        if let Some(known) = self.uncommitted.get(at).filter(|known| known.holds(offset)) {
            return Ok(Some(known.clone()));
        }
        if self.loaded(offset).is_none()
            && let Some(batch) = self.replay_jobs.batch_of(offset)
        {
            self.read.insert(batch.header.base_offset.0, JobBatch::new(batch));
        }
        if self.loaded(offset).is_none() {
            if offset >= FED_OFFSET_FIRST {
                // The leader is woken when the job is fed again.
                return Ok(None);
            }
            let Some(batches) = read_committed(self.replica, Offset(offset), self.readable, READ_SIZE) else {
                self.wake_at = earlier(self.wake_at, Some(Instant::now() + DOWNLOAD_POLL_INTERVAL));
                return Ok(None);
            };
            for batch in batches? {
                self.read_size += batch.header.batch_size();
                self.read.entry(batch.header.base_offset.0).or_insert_with(|| JobBatch::new(batch));
            }
        }
        self.loaded(offset).cloned().map(Some).ok_or_else(|| {
            error(
                ErrorKind::Internal,
                format_args!("the log of {} does not contain offset {offset}", self.replica.name()),
            )
        })
    }

    fn loaded(&self, offset: u64) -> Option<&Arc<JobBatch>> {
        let (_, known) = self.read.range(..=offset).next_back()?;
        known.holds(offset).then_some(known)
    }

    /// Loads the jobs without stamps that directly follow the applied ones, and returns the offset after them. Applying
    /// them changes no queue state, and their grant follows them in this term's log, so it commits only if they do.
    pub(super) fn load_uncommitted(&mut self) -> u64 {
        let log = self.replica.group.log();
        let start = self.readable.next_offset;
        if self.uncommitted.is_empty()
            && log.is_recent(start)
            && let Some(last) = log.last()
        {
            let batches = log.read_data(start, last.index, READ_SIZE).unwrap_or_default();
            self.uncommitted.extend(batches.into_iter().take_while(|batch| batch.stamps.is_empty()).map(JobBatch::new));
        }
        self.uncommitted.last().map_or(start, |last| last.batch.header.next_offset()).0
    }

    /// Starts read-ahead for the groups that got jobs, while their grants are being committed.
    pub(crate) fn read_ahead(self) {
        let (log, Some(through)) = (self.replica.group.log(), self.readable.index) else { return };
        for (next, size_max) in &self.next {
            let offset = Offset(*next);
            let mut rest = Vec::new();
            let mut end = *next;
            let mut size = 0;
            while let Some(known) = self.loaded(end) {
                end = known.batch.header.next_offset().0;
                size += known.batch.header.batch_size();
                rest.push(known.batch.clone());
            }
            let more = (*size_max).clamp(READ_SIZE, AHEAD_SIZE_MAX).saturating_sub(size);
            let cache = self.replica.services.read_ahead();
            let reading = read_ahead::read_more(rest, log, Offset(end), through, more);
            cache.keep(ChunkKey { group: self.replica.group.id(), offset }, size + more, reading);
        }
    }
}

/// The read-ahead batches for a group that continues at `offset`, or a new read if that needs the disk. Empty on
/// failure: the code that needs the jobs retries the read and reports the error.
pub(crate) async fn preload(replica: &Replica, offset: Offset) -> Vec<Batch> {
    let log = replica.group.log();
    let readable = *replica.group.readable().borrow();
    let cache = replica.services.read_ahead().take(ChunkKey { group: replica.group.id(), offset });
    let reading = match (cache, readable.index) {
        (Some(reading), _) => reading,
        (None, Some(through)) if offset < readable.next_offset && !log.is_recent(offset) => {
            read_ahead::read_jobs(log, offset, through, READ_SIZE)
        }
        _ => return Vec::new(),
    };
    reading.await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Committed batches from the one that holds `offset` on. `None` while they are being downloaded.
fn read_committed(
    replica: &Replica,
    offset: Offset,
    readable: Readable,
    size_max: usize,
) -> Option<Result<Vec<Batch>, Error>> {
    if replica.is_remote(offset) {
        return replica.try_read_remote(offset, size_max);
    }
    let Some(through) = readable.index else { return Some(Ok(Vec::new())) };
    Some(replica.group.log().read_data(offset, through, size_max).map_err(|cause| replica.read_error(cause)))
}
