//! Where in the log the recorded steps of a job are (ADR 66).
//!
//! ```text
//!   recent    job -> the entries with its steps      bounded: the leader moves all of it into one entry
//!   flushed   zone of 256 jobs -> those entries
//! ```
//!
//! A reader so touches only the entries of its job, and the state needs a few bytes for each zone.

use std::{collections::BTreeMap, ops::Range};

use arqon_proto::wire::{StepEntries, StepRecord, StepState, StepZone};

use crate::REPLAY_GROUP;

/// Jobs per zone. Part of the checkpoint format.
const ZONE_JOB_COUNT: u64 = 256;
/// The recent part is due to be flushed once it has this many jobs and entries.
const RECENT_COUNT_MAX: usize = 4_096;

/// The index of one partition.
#[derive(Debug, Default, PartialEq)]
pub struct StepIndex {
    /// By job and group.
    recent: BTreeMap<(u64, String), StepEntries>,
    recent_count: usize,
    /// By [`replay_group_of`] and zone.
    flushed: BTreeMap<(String, u64), Vec<u64>>,
}

/// Replays reuse the same offsets, so each has zones of its own.
fn replay_group_of(group: &str) -> &str {
    if group.starts_with(REPLAY_GROUP) { group } else { "" }
}

fn push_new(entries: &mut Vec<u64>, index: u64) -> bool {
    let is_new = entries.last() != Some(&index);
    entries.extend(is_new.then_some(index));
    is_new
}

impl StepIndex {
    /// Records that the entry at `index` has this step.
    pub(crate) fn record(&mut self, step: &StepRecord, index: u64) {
        let known = self.recent.entry((step.job, step.group.clone())).or_insert_with(|| {
            self.recent_count += 1;
            StepEntries { job: step.job, group: step.group.clone(), ..Default::default() }
        });
        if step.state() != StepState::Checkpoint {
            self.recent_count += usize::from(push_new(&mut known.entries, index));
        } else if step.checkpoint_count >= known.checkpoint_count {
            known.checkpoint = index;
            known.checkpoint_count = step.checkpoint_count;
        }
    }

    /// Records that the entry at `index` has this part of the index.
    pub(crate) fn record_flush(&mut self, jobs: Vec<StepEntries>, index: u64) {
        for job in jobs {
            let zone = (replay_group_of(&job.group).to_owned(), job.job / ZONE_JOB_COUNT);
            push_new(self.flushed.entry(zone).or_default(), index);
            let key = (job.job, job.group.clone());
            if self.recent.get(&key) == Some(&job) {
                self.recent.remove(&key);
                self.recent_count -= 1 + job.entries.len();
            }
        }
    }

    /// What the next entry with steps should flush.
    pub fn due(&self) -> Vec<StepEntries> {
        if self.recent_count < RECENT_COUNT_MAX { Vec::new() } else { self.recent.values().cloned().collect() }
    }

    /// Drops the entries through `index`.
    pub(crate) fn trim(&mut self, index: u64) {
        self.recent.retain(|_, job| {
            job.entries.retain(|entry| *entry > index);
            !job.entries.is_empty() || job.checkpoint > index
        });
        self.recent_count = count_of(self.recent.values());
        self.flushed.retain(|_, entries| {
            entries.retain(|entry| *entry > index);
            !entries.is_empty()
        });
    }

    /// What is in memory about these jobs, in all groups.
    pub fn recent(&self, jobs: Range<u64>) -> impl Iterator<Item = &StepEntries> {
        self.recent.range((jobs.start, String::new())..).map(|(_, job)| job).take_while(move |job| job.job < jobs.end)
    }

    /// The entries whose flushed part of the index may list these jobs. `group` is a replay's, or any live one.
    pub fn flushed(&self, group: &str, jobs: Range<u64>) -> impl Iterator<Item = u64> {
        let zones = self.zones_from(group, jobs.start).take_while(move |(first, _)| *first < jobs.end);
        zones.flat_map(|(_, entries)| entries.iter().copied())
    }

    /// No job from `from` up to the returned one has live steps.
    pub fn next_job(&self, from: u64) -> Option<u64> {
        let recent = self.recent(from..u64::MAX).find(|job| replay_group_of(&job.group).is_empty());
        let flushed = self.zones_from("", from).next().map(|(first, _)| first.max(from));
        recent.map(|job| job.job).into_iter().chain(flushed).min()
    }

    /// The first job and the entries of each zone, from that of `job` on.
    fn zones_from(&self, group: &str, job: u64) -> impl Iterator<Item = (u64, &Vec<u64>)> {
        let key = |zone| (replay_group_of(group).to_owned(), zone);
        let zones = self.flushed.range(key(job / ZONE_JOB_COUNT)..=key(u64::MAX));
        zones.map(|((_, zone), entries)| (zone.saturating_mul(ZONE_JOB_COUNT), entries))
    }

    pub(crate) fn encode(&self) -> (Vec<StepEntries>, Vec<StepZone>) {
        let zones = self.flushed.iter().map(|((replay_group, zone), entries)| StepZone {
            replay_group: replay_group.clone(),
            zone: *zone,
            entries: entries.clone(),
        });
        (self.recent.values().cloned().collect(), zones.collect())
    }

    pub(crate) fn decode(recent: Vec<StepEntries>, zones: Vec<StepZone>) -> Self {
        let recent = BTreeMap::from_iter(recent.into_iter().map(|job| ((job.job, job.group.clone()), job)));
        Self {
            recent_count: count_of(recent.values()),
            recent,
            flushed: zones.into_iter().map(|zone| ((zone.replay_group, zone.zone), zone.entries)).collect(),
        }
    }
}

fn count_of<'a>(jobs: impl Iterator<Item = &'a StepEntries>) -> usize {
    jobs.map(|job| 1 + job.entries.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(job: u64) -> StepRecord {
        StepRecord { job, group: "g".into(), ..Default::default() }
    }

    #[test]
    fn memory_stays_bounded_and_a_job_is_found_in_few_entries() {
        let mut index = StepIndex::default();
        for entry in 1..=100_000 {
            index.record_flush(index.due(), entry);
            index.record(&step(entry / 10), entry);
            assert!(index.recent_count <= RECENT_COUNT_MAX + 2);
        }
        assert!((1..=2).contains(&index.flushed("g", 5_000..5_001).count()));
        assert_eq!(index.flushed(&format!("{REPLAY_GROUP}r"), 5_000..5_001).count(), 0);
        assert_eq!(index.recent(9_999..10_000).next().unwrap().entries, Vec::from_iter(99_990..100_000));
        let (recent, zones) = index.encode();
        assert_eq!(StepIndex::decode(recent, zones), index);

        index.trim(60_000);
        assert!(index.next_job(0).is_some_and(|job| (5_000..6_000).contains(&job)));
        index.trim(100_000);
        assert_eq!(index, StepIndex::default());
    }

    #[test]
    fn only_the_latest_checkpoint_is_listed() {
        let mut index = StepIndex::default();
        for (entry, checkpoint_count) in [(1, 1), (2, 2), (3, 1)] {
            index.record(&StepRecord { state: StepState::Checkpoint.into(), checkpoint_count, ..step(7) }, entry);
        }
        let known = index.recent(7..8).next().unwrap();
        assert_eq!((known.checkpoint, known.entries.len()), (2, 0));
    }
}
