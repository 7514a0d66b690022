//! Limits the rate at which leaders copy their logs to new replicas.
//!
//! ```text
//!   | trimmed by retention | existed when the copy began | appended since |
//!         unlimited                   limited                unlimited
//! ```
//!
//! A leader cannot purge entries that it has yet to send, so limiting the first part would fill its disk. Limiting the
//! last part would never let the copy of a busy log end.

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use antidote::Mutex;
use openraft::EntryPayload;
use tokio::time::{Instant, sleep_until};

use crate::types::Entry;

/// An append waits in slices, so that copies share the rate evenly and a lifted limit takes effect at once.
const SLICES_PER_SECOND: u64 = 10;
/// How much unused time a node may catch up on.
const BURST: Duration = Duration::from_millis(100);

/// A node's token bucket, as the time until which its rate is used up.
#[derive(Default)]
pub(crate) struct CopyBudget(Mutex<Option<Instant>>);

impl CopyBudget {
    /// Returns when `size` more bytes may be sent.
    fn reserve(&self, size: u64, bytes_per_second: u64) -> Instant {
        let now = Instant::now();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let mut used_until = self.0.lock();
        let start = used_until.map_or(now, |until| until.max(earliest));
        *used_until.insert(start + Duration::from_secs_f64(size as f64 / bytes_per_second.max(1) as f64))
    }
}

/// The entries that a leader sends to its learners at a limited rate.
pub(crate) struct LimitedCopy {
    pub term: u64,
    pub learners: BTreeSet<u64>,
    pub indexes: Range<u64>,
    pub bytes_per_second: u64,
}

/// The limit of one group. Membership changes set it, and replication obeys it.
#[derive(Default)]
pub(crate) struct CopyLimit {
    /// Spares other appends the lock.
    is_set: AtomicBool,
    copy: Mutex<Option<LimitedCopy>>,
}

impl CopyLimit {
    /// Starts or updates a copy. Returns the end of its limited entries, which an update does not change.
    pub(crate) fn set(&self, mut copy: LimitedCopy) -> u64 {
        let mut current = self.copy.lock();
        if let Some(known) = current.as_ref().filter(|it| it.term == copy.term && it.learners == copy.learners) {
            copy.indexes.end = known.indexes.end;
        }
        self.is_set.store(true, Relaxed);
        current.insert(copy).indexes.end
    }

    pub(crate) fn clear(&self) {
        let mut current = self.copy.lock();
        self.is_set.store(false, Relaxed);
        *current = None;
    }

    /// Whether `target` is a learner of the latest copy.
    pub(crate) fn applies_to(&self, target: u64) -> bool {
        self.is_set.load(Relaxed) && self.copy.lock().as_ref().is_some_and(|copy| copy.learners.contains(&target))
    }

    /// Waits until the leader of `term` may send `entries` to `target`.
    pub(crate) async fn wait(&self, budget: &CopyBudget, term: u64, target: u64, entries: &[Entry]) {
        let mut reserved_size = 0;
        while let Some((size, bytes_per_second)) = self.size_and_rate(term, target, entries)
            && size > reserved_size
        {
            let slice_size = (size - reserved_size).min(bytes_per_second / SLICES_PER_SECOND).max(1);
            sleep_until(budget.reserve(slice_size, bytes_per_second)).await;
            reserved_size += slice_size;
        }
    }

    /// The size of the limited entries among `entries`, and their rate.
    fn size_and_rate(&self, term: u64, target: u64, entries: &[Entry]) -> Option<(u64, u64)> {
        let mut current = self.copy.lock();
        if current.take_if(|copy| copy.term < term).is_some() {
            self.is_set.store(false, Relaxed);
        }
        let copy = current.as_ref().filter(|copy| copy.term == term && copy.learners.contains(&target))?;
        let sizes = entries.iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(batch) if copy.indexes.contains(&entry.log_id.index()) => batch.header.batch_size(),
            _ => 0,
        });
        Some((sizes.sum::<usize>() as u64, copy.bytes_per_second))
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{Batch, BatchKind};

    use super::*;
    use crate::types::{CommittedLeaderId, LogId};

    const LEARNER: u64 = 9;

    fn batch() -> Batch {
        Batch::internal(BatchKind::Control, vec![0; 1_000].into())
    }

    /// One entry a second, in term 1.
    fn copy(indexes: Range<u64>) -> LimitedCopy {
        let bytes_per_second = batch().header.batch_size() as u64;
        LimitedCopy { term: 1, learners: BTreeSet::from([LEARNER]), indexes, bytes_per_second }
    }

    /// How many seconds the first hundred entries wait.
    async fn waited(limit: &CopyLimit, budget: &CopyBudget, term: u64, target: u64) -> u64 {
        let entry = |index| Entry {
            log_id: LogId::new(CommittedLeaderId::new(1), index),
            payload: EntryPayload::Normal(batch()),
        };
        let entries: Vec<Entry> = (0..100).map(entry).collect();
        let start = Instant::now();
        limit.wait(budget, term, target, &entries).await;
        start.elapsed().as_secs_f64().round() as u64
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_retained_backlog_of_a_learner_waits() {
        let limit = CopyLimit::default();
        let budget = CopyBudget::default();
        assert_eq!(limit.set(copy(0..10)), 10);
        assert_eq!(waited(&limit, &budget, 1, LEARNER).await, 10);
        assert_eq!(waited(&limit, &budget, 1, 2).await, 0, "a voter");
        assert_eq!(limit.set(copy(4..50)), 10);
        assert_eq!(waited(&limit, &budget, 1, LEARNER).await, 6);
        assert_eq!(waited(&limit, &budget, 2, LEARNER).await, 0, "it may be a voter in a later term");
        assert!(!limit.applies_to(LEARNER));
    }

    #[tokio::test(start_paused = true)]
    async fn groups_share_the_rate_and_a_cancelled_copy_leaves_no_debt() {
        let [kept, cancelled] = [CopyLimit::default(), CopyLimit::default()];
        let budget = CopyBudget::default();
        kept.set(copy(0..10));
        cancelled.set(copy(0..100));
        let cancel = async {
            tokio::time::sleep(Duration::from_secs(4)).await;
            cancelled.clear();
        };
        let times = tokio::join!(waited(&kept, &budget, 1, LEARNER), waited(&cancelled, &budget, 1, LEARNER), cancel);
        assert_eq!(times, (12, 4, ()));
    }
}
