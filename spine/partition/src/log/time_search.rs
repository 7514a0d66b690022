//! Kafka's look-ups by timestamp (ADR 53). Retention and native look-ups use the append time instead (`history.rs`).

use std::{cmp::Reverse, ops::Range, sync::Arc};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{Batch, DecodeError, NO_TIMESTAMP, Offset, records};
use arqon_spine_core::{error::Error, state::TimeIndex};
use tokio::sync::Semaphore;

use super::scan::Scanner;
use crate::Replica;

/// Bytes read at a time, unless a single batch is larger.
const STEP_SIZE: usize = 1 << 20;
/// Searches that a node runs at a time. Each holds a copy of its partition's index.
const SEARCH_COUNT_MAX: usize = 256;
/// Steps that a node runs at a time on its disk, and again on the archive.
const STEP_COUNT_MAX: usize = 4;

/// Bounds the memory of all searches on a node. A slow archive takes no permits from reads of the disk.
pub struct SearchPermits {
    searches: Semaphore,
    local_steps: Semaphore,
    remote_steps: Semaphore,
}

impl Default for SearchPermits {
    fn default() -> Self {
        Self {
            searches: Semaphore::new(SEARCH_COUNT_MAX),
            local_steps: Semaphore::new(STEP_COUNT_MAX),
            remote_steps: Semaphore::new(STEP_COUNT_MAX),
        }
    }
}

/// The timestamp to look for. Of several such records, the first is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeTarget {
    AtOrAfter(i64),
    Highest,
}

/// A search in progress.
#[derive(Clone, Copy)]
struct Search {
    target: TimeTarget,
    /// The offset and timestamp of the best record so far.
    found: Option<(u64, i64)>,
}

impl Search {
    /// Whether such a record would be a better answer. If not, neither is one with a later offset or a lower timestamp.
    fn prefers(&self, offset: u64, time_ms: i64) -> bool {
        match (self.target, self.found) {
            (TimeTarget::AtOrAfter(wanted_ms), found) => {
                time_ms >= wanted_ms && found.is_none_or(|(best, _)| offset < best)
            }
            (TimeTarget::Highest, Some((best, best_ms))) => (time_ms, Reverse(offset)) > (best_ms, Reverse(best)),
            (TimeTarget::Highest, None) => time_ms > NO_TIMESTAMP,
        }
    }

    /// Considers the records at `offsets`, and returns a bound on their timestamps.
    fn visit(&mut self, batches: &[Batch], offsets: Range<u64>) -> Result<i64, DecodeError> {
        let mut highest_ms = NO_TIMESTAMP;
        for batch in batches {
            let first = batch.header.base_offset.0;
            if let Some(bound) = batch.header.highest_timestamp_ms().filter(|bound| !self.prefers(first, *bound)) {
                highest_ms = highest_ms.max(bound);
                continue;
            }
            records::<DecodeError>(batch, |index, record| {
                let offset = first + u64::from(index);
                if offsets.contains(&offset) {
                    let time_ms = batch.header.timestamp_ms_of(&record);
                    highest_ms = highest_ms.max(time_ms);
                    if self.prefers(offset, time_ms) {
                        self.found = Some((offset, time_ms));
                    }
                }
                Ok(())
            })?;
        }
        Ok(highest_ms)
    }
}

/// Finds the records of one partition by timestamp.
pub(crate) struct TimeSearch {
    replica: Arc<Replica>,
    /// What earlier searches have read. The retry of a client that timed out thus continues its scan.
    scanned: Mutex<TimeIndex>,
}

impl TimeSearch {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, scanned: Mutex::default() }
    }

    /// The offset and timestamp of the retained record that matches `target`, if there is one.
    ///
    /// # Errors
    /// NOT_LEADER; DAMAGED; OVERLOADED if the records have just moved; an error of the archive.
    pub(crate) async fn find(&self, target: TimeTarget, permits: &SearchPermits) -> Result<Option<(u64, i64)>, Error> {
        let replica = &self.replica;
        replica.confirm_leader().await?;
        let _permit = permits.searches.acquire().await;
        let mut search = Search { target, found: None };
        let mut offsets = replica.first_offset().0..replica.group.readable().borrow().next_offset.0;
        self.scanned().trim(offsets.start);
        while !offsets.is_empty() {
            for (mut range, bound) in self.candidates(&search, offsets.clone()) {
                while !range.is_empty() && search.prefers(range.start, bound) {
                    range.start = match self.step(&mut search, range.clone(), permits).await {
                        // Retention has overtaken the search.
                        Err(_) if replica.first_offset().0 > range.start => replica.first_offset().0,
                        next => next?,
                    };
                }
            }
            // A compaction pass may have removed the answer in favour of a record that arrived during the search.
            offsets = offsets.end..replica.compacted().map_or(0, |view| view.end());
        }
        Ok(search.found)
    }

    /// The ranges that may have the answer, each with its bound, in the order in which to read them.
    fn candidates(&self, search: &Search, offsets: Range<u64>) -> Vec<(Range<u64>, i64)> {
        let indexed: Vec<_> = self.replica.machine.lock().state.time_index().bounds(offsets).collect();
        let scanned = self.scanned();
        let mut candidates = Vec::new();
        for (range, bound) in indexed {
            candidates.extend(scanned.bounds(range).map(|(part, scanned_bound)| (part, bound.min(scanned_bound))));
        }
        candidates.retain(|(range, bound)| search.prefers(range.start, *bound));
        if search.target == TimeTarget::Highest {
            candidates.sort_by_key(|(_, bound)| Reverse(*bound));
        }
        candidates
    }

    /// Searches the first records of `range`, and returns the offset after them.
    async fn step(&self, search: &mut Search, range: Range<u64>, permits: &SearchPermits) -> Result<u64, Error> {
        let replica = &self.replica;
        let start = range.start;
        let steps = if replica.is_remote(Offset(start)) { &permits.remote_steps } else { &permits.local_steps };
        let _permit = steps.acquire().await;
        replica.require_leader()?;
        let mut batches = match replica.compacted().filter(|view| start < view.end()) {
            Some(view) => replica.read_base(&view, start, STEP_SIZE).await?,
            None => Scanner::new(replica, 1).read_from(start, STEP_SIZE).await?,
        };
        let end = batches.last().map(|last| last.header.next_offset().0.min(range.end));
        let end = end.filter(|end| *end > start).ok_or_else(|| replica.moved_error())?;
        batches.retain(|batch| batch.header.base_offset.0 < end);
        let size = batches.iter().map(|batch| batch.header.batch_size() as u64).sum();
        let mut copy = *search;
        let visit = move || copy.visit(&batches, start..end).map(|highest_ms| (copy.found, highest_ms));
        let (found, highest_ms) = replica.decode(visit).await?;
        search.found = found;
        self.scanned().insert(start..end, highest_ms, size);
        Ok(end)
    }

    pub(crate) fn scanned(&self) -> MutexGuard<'_, TimeIndex> {
        self.scanned.lock()
    }
}
