//! The latest reports of a partition's leader, and the readers that wait for more.
//!
//! Without it, each of n readers would wake for every entry, and decode the reports of the other n - 1 jobs.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};

use antidote::Mutex;
use arqon_proto::wire::JobReport;
use prost::Message;
use tokio::sync::watch;

/// The bytes of reports that are kept while a job is followed. A reader that is further behind reads the log.
const SIZE_MAX: usize = 1 << 20;
/// Jobs without a reader are not removed while there are fewer than this.
const SWEEP_COUNT_MIN: usize = 1_024;

/// The index of an entry, and its reports.
pub(super) type EntryReports = (u64, Arc<[JobReport]>);

#[derive(Default)]
pub(crate) struct RecentReports(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    /// All entries with reports from `start` on.
    entries: VecDeque<EntryReports>,
    start: u64,
    size: usize,
    /// By original offset. A job stays for a while after its last poll, since the next one usually follows at once.
    followed: BTreeMap<u64, watch::Sender<()>>,
    count_after_sweep: usize,
}

fn size_of_all(reports: &[JobReport]) -> usize {
    reports.iter().map(|report| size_of::<JobReport>() + report.encoded_len()).sum()
}

impl RecentReports {
    /// Adds the next entry that has reports, and wakes the readers of their jobs.
    pub(crate) fn push(&self, index: u64, reports: Vec<JobReport>) {
        let recent = &mut *self.0.lock();
        if recent.followed.is_empty() {
            return;
        }
        if recent.entries.is_empty() {
            recent.start = index;
        }
        // Each reader takes the lock before it reads.
        reports.iter().filter_map(|report| recent.followed.get(&report.first)).for_each(|job| job.send_replace(()));
        recent.size += size_of_all(&reports);
        recent.entries.push_back((index, reports.into()));
        while recent.size > SIZE_MAX
            && let Some((index, reports)) = recent.entries.pop_front()
        {
            recent.size -= size_of_all(&reports);
            recent.start = index + 1;
        }
    }

    /// Must be called when an entry may be applied without [`Self::push`], as at the end of a term.
    pub(crate) fn clear(&self) {
        let recent = &mut *self.0.lock();
        recent.entries = VecDeque::new();
        recent.size = 0;
        recent.followed.values().for_each(|job| job.send_replace(()));
    }

    /// The receiver changes with each report on the job that was published at `job`.
    pub(super) fn follow(&self, job: u64) -> watch::Receiver<()> {
        let recent = &mut *self.0.lock();
        if recent.followed.len() >= (2 * recent.count_after_sweep).max(SWEEP_COUNT_MIN) {
            recent.followed.retain(|_, job| !job.is_closed());
            recent.count_after_sweep = recent.followed.len();
        }
        recent.followed.entry(job).or_default().subscribe()
    }

    /// If so, `job` is the original offset of a job.
    pub(crate) fn is_followed(&self, job: u64) -> bool {
        self.0.lock().followed.contains_key(&job)
    }

    /// The first of these entries that have reports, without a gap. Empty if the log must be read.
    pub(super) fn read(&self, indexes: Range<u64>) -> Vec<EntryReports> {
        let recent = self.0.lock();
        if indexes.start < recent.start {
            return Vec::new();
        }
        let first = recent.entries.partition_point(|(index, _)| *index < indexes.start);
        recent.entries.range(first..).take_while(|(index, _)| *index < indexes.end).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(first: u64, size: usize) -> Vec<JobReport> {
        vec![JobReport { first, log: "x".repeat(size), ..Default::default() }]
    }

    #[test]
    fn a_report_wakes_only_its_readers_and_a_read_has_no_gap() {
        let recent = RecentReports::default();
        let indexes = |range| Vec::from_iter(recent.read(range).into_iter().map(|(index, _)| index));
        let own = recent.follow(7);
        let other = recent.follow(8);
        recent.push(10, report(7, 1));
        recent.push(12, report(7, SIZE_MAX / 2));
        assert!(own.has_changed().unwrap() && !other.has_changed().unwrap());
        assert_eq!([indexes(9..13), indexes(10..13), indexes(10..12)], [vec![], vec![10, 12], vec![10]]);

        recent.push(14, report(7, SIZE_MAX / 2));
        assert_eq!([indexes(12..15), indexes(13..15)], [vec![], vec![14]]);
        recent.clear();
        recent.push(20, report(7, 1));
        assert_eq!([indexes(15..21), indexes(20..21)], [vec![], vec![20]]);
    }
}
