//! Reads applied data in steps, forwards or backwards, without blocking the runtime.

use arqon_proto::{Batch, Offset, RaftIndex};
use arqon_spine_core::error::Error;

use super::read_ahead;
use crate::Replica;

/// Bytes read in one step backwards, unless a single batch is larger.
const STEP_SIZE_MAX: usize = 4 << 20;
const STEP_COUNT_FIRST: u64 = 128;

/// Reads one partition. The log can only be read forwards, so a step backwards guesses how many records fit in it.
pub(crate) struct Scanner<'a> {
    replica: &'a Replica,
    step_count: u64,
    step_count_max: u64,
}

impl<'a> Scanner<'a> {
    /// A step backwards covers at most `step_count_max` records.
    pub(crate) fn new(replica: &'a Replica, step_count_max: u64) -> Self {
        Self { replica, step_count: STEP_COUNT_FIRST.min(step_count_max), step_count_max }
    }

    /// About `size_max` bytes of batches, from the one that holds `offset` on.
    pub(crate) async fn read_from(&self, offset: u64, size_max: usize) -> Result<Vec<Batch>, Error> {
        self.read(offset..u64::MAX, size_max).await
    }

    /// The batches that hold `from..end`, and `from`, which is at least `start`.
    pub(crate) async fn read_before(&mut self, start: u64, end: u64) -> Result<(u64, Vec<Batch>), Error> {
        loop {
            let from = end.saturating_sub(self.step_count).max(start);
            let batches = self.read(from..end, STEP_SIZE_MAX).await?;
            let reached = batches.last().map_or(end, |last| last.header.next_offset().0);
            if reached < end {
                self.step_count = (reached.saturating_sub(from) / 2).max(1);
                continue;
            }
            if batches.iter().map(|batch| batch.header.batch_size()).sum::<usize>() < STEP_SIZE_MAX / 4 {
                self.step_count = (self.step_count * 2).min(self.step_count_max);
            }
            return Ok((from, batches));
        }
    }

    async fn read(&self, offsets: std::ops::Range<u64>, size_max: usize) -> Result<Vec<Batch>, Error> {
        let replica = self.replica;
        let mut offsets = offsets;
        let mut remote = Vec::<Batch>::new();
        let mut size = 0;
        while !offsets.is_empty() && size < size_max && replica.is_remote(Offset(offsets.start)) {
            let mut more = replica.archive_reader()?.read_data(offsets.start, size_max - size, false).await?;
            more.retain(|batch| batch.header.base_offset.0 < offsets.end);
            offsets.start = more.last().map_or(offsets.end, |last| last.header.next_offset().0);
            size += more.iter().map(|batch| batch.header.batch_size()).sum::<usize>();
            remote.extend(more);
        }
        let through = replica.group.readable().borrow().index.unwrap_or(RaftIndex(0));
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        let reading =
            read_ahead::read_range(remote, replica.group.log(), offsets, through, size_max.saturating_sub(size));
        reading.await.map_err(|_| replica.not_leader())?.map_err(|cause| replica.read_error(cause))
    }
}
