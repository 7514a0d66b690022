//! Jobs that are not simply delivered in log order: scheduled, deduplicated, prioritized and withdrawn jobs.
//!
//! ```text
//!   with a due time ---> scheduled --due--> re-appended to the log and delivered from there
//!                          |   '--its segment is about to be deleted--> re-appended, still scheduled
//!                          '--withdrawn--> never delivered --its result is written--> ended
//!   with an id      ---> parked if the queue already has a job with that id
//!   with a priority ---> a separate queue per priority
//!   with needs or a fairness key ---> a lane (lanes.rs)
//!   a join          ---> scheduled for its timeout, and made due earlier by the leader
//!   from a schedule ---> parked if that firing already has a job
//!   a retry         ---> parked if that run already has a retry
//! ```
//!
//! A *parked* offset is never delivered, whatever record it holds: the leader skips it when granting leases.

mod ids;

use super::{firings::Firings, lanes::Lanes, pins::Pins};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use arqon_proto::{
    DecodeError, Feature,
    wire::{self, JobStamp, JobsCommand, JobsState, Withdrawal},
};
use bytes::Bytes;
use roaring::RoaringTreemap;

use super::offsets::{to_bytes, to_offsets};

pub(crate) use self::ids::Id;
pub use self::ids::{DueIds, Ids, Parents};
use crate::JobsOutcome;

/// Job state of a partition that is independent of the per-group queues.
#[derive(Debug, Default, PartialEq)]
pub struct Jobs {
    /// Due time and offset.
    scheduled: BTreeSet<(u64, u64)>,
    scheduled_offsets: RoaringTreemap,
    parked: RoaringTreemap,
    /// The parked submissions that repeat an earlier job. They outlast the job's id.
    duplicates: RoaringTreemap,
    /// Job offsets for each non-zero priority.
    by_priority: BTreeMap<i32, RoaringTreemap>,
    /// Jobs that were re-appended when due, kept until all groups have settled them.
    moved: OffsetMap,
    /// Jobs that were re-appended while still scheduled.
    deferred: OffsetMap,
    ids: Ids,
    withdrawn: BTreeMap<u64, Withdrawal>,
    /// Paused groups; an empty name means all groups.
    paused: BTreeSet<String>,
    /// Jobs with a cancelled result, by both their last and their original offset.
    cancelled: RoaringTreemap,
    lanes: Lanes,
    pins: Pins,
    /// The scheduled jobs that are joins.
    joins: RoaringTreemap,
    firings: Firings,
    /// From each run that was retried to its retry, both by original offset.
    retries: OffsetMap,
    /// The jobs that may expire while they wait.
    expiring: RoaringTreemap,
}

/// Maps between the original and current offsets of re-appended jobs.
#[derive(Debug, Default, PartialEq)]
struct OffsetMap {
    to_current: BTreeMap<u64, u64>,
    to_original: BTreeMap<u64, u64>,
}

impl OffsetMap {
    fn put(&mut self, original: u64, current: u64) {
        if let Some(previous) = self.to_current.insert(original, current) {
            self.to_original.remove(&previous);
        }
        self.to_original.insert(current, original);
    }

    fn remove(&mut self, original: u64) {
        if let Some(current) = self.to_current.remove(&original) {
            self.to_original.remove(&current);
        }
    }

    /// Removes jobs whose current offset is below `offset`.
    fn trim(&mut self, offset: u64) {
        while let Some(entry) = self.to_original.first_entry().filter(|entry| *entry.key() < offset) {
            self.to_current.remove(&entry.remove());
        }
    }
}

/// The members of `offsets` from `from` on.
pub fn iter_from(offsets: &RoaringTreemap, from: u64) -> impl Iterator<Item = u64> {
    let mut members = offsets.iter();
    members.advance_to(from);
    members
}

impl Jobs {
    /// Records committed jobs and returns what their submitter must know.
    pub(crate) fn record(&mut self, base_offset: u64, time_ms: u64, jobs: &[(u64, JobStamp)]) -> JobsOutcome {
        let mut known = Vec::new();
        for (index, job) in jobs {
            let offset = base_offset + index;
            if job.id_count_max > 0 && job.origin.is_none() {
                self.ids.set_recent_count_max(job.id_count_max);
            }
            if let Some(first) = self.record_one(offset, time_ms, job) {
                known.push(wire::KnownJob { offset, first: self.latest_run(first) });
            }
        }
        self.ids.expire(time_ms);
        JobsOutcome { known }
    }

    /// Whether none of these jobs is a duplicate, or has an option that affects its delivery.
    pub(crate) fn are_new_and_plain(&self, jobs: &[(u64, JobStamp)]) -> bool {
        let mut ids = BTreeSet::new();
        jobs.iter().all(|(_, job)| {
            let delivery_options = JobStamp {
                id: Bytes::new(),
                id_count_max: 0,
                payload_digest: None,
                id_parent: None,
                artifacts_ms: 0,
                holds: Vec::new(),
                submitter: 0,
                // Only a dispatcher follows pins, and it chooses among the applied jobs.
                pin: 0,
                // A step waits for its parent after the grant.
                step: false,
                ..job.clone()
            };
            let is_new = job.id.is_empty() || (self.offset_of_id(&job.id).is_none() && ids.insert(&job.id));
            is_new && delivery_options == JobStamp::default()
        })
    }

    /// The job ids that the partition remembers.
    pub fn ids(&self) -> &Ids {
        &self.ids
    }

    pub(crate) fn ids_mut(&mut self) -> &mut Ids {
        &mut self.ids
    }

    /// Indexes the jobs that can expire. One that is written after its expiry, as by a restore, stays available to replays.
    pub(crate) fn record_expiring(&mut self, base_offset: u64, time_ms: u64, jobs: &[(u64, JobStamp)]) {
        let can_expire = |job: &JobStamp| {
            job.expires_ms > 0 && job.due_ms == 0 && (job.expires_ms >= time_ms || job.origin.is_some())
        };
        self.expiring.extend(jobs.iter().filter(|(_, job)| can_expire(job)).map(|(index, _)| base_offset + index));
    }

    /// Remembers the duplicates that [`Self::record`] has found.
    pub(crate) fn record_duplicates(&mut self, outcome: &JobsOutcome) {
        self.duplicates.extend(outcome.known.iter().map(|known| known.offset));
    }

    /// Records one job. If its id is a duplicate, returns the offset of the existing job.
    fn record_one(&mut self, offset: u64, time_ms: u64, job: &JobStamp) -> Option<u64> {
        if let Some(origin) = &job.origin {
            if !self.unschedule(origin.due_ms, origin.offset) {
                // It was withdrawn before this entry.
                self.parked.insert(offset);
                return None;
            }
            self.deferred.remove(origin.first);
            let moved = if job.due_ms > 0 { &mut self.deferred } else { &mut self.moved };
            moved.put(origin.first, offset);
        } else if let Some(retry) = job.retry_of.and_then(|run| self.retry_of(run)) {
            self.parked.insert(offset);
            return Some(retry);
        } else if let Some(first) = self.ids.register(job, offset, time_ms) {
            self.parked.insert(offset);
            return Some(first);
        } else if job.firing.as_ref().is_some_and(|firing| !self.firings.record_job(firing, offset)) {
            self.parked.insert(offset);
            return None;
        } else if let Some(run) = job.retry_of.filter(|run| *run < offset) {
            self.retries.put(run, offset);
        }
        self.pins.record(offset, job.pin);
        if job.due_ms > 0 {
            self.joins.extend(job.join.then_some(offset));
            self.scheduled.insert((job.due_ms, offset));
            self.scheduled_offsets.insert(offset);
            self.parked.insert(offset);
        } else if !self.lanes.record(offset, job) && job.priority != 0 {
            self.by_priority.entry(job.priority).or_default().insert(offset);
        }
        None
    }

    /// Closes the dead letter at `previous` in favour of its copy. If it is closed already, so is the copy.
    pub(crate) fn move_dead_letter(&mut self, previous: u64, offset: u64) {
        if self.parked.insert(previous) {
            self.moved.put(previous, offset);
        } else {
            self.parked.insert(offset);
        }
    }

    fn unschedule(&mut self, due_ms: u64, offset: u64) -> bool {
        self.scheduled_offsets.remove(offset);
        self.joins.remove(offset);
        self.scheduled.remove(&(due_ms, offset))
    }

    /// Applies the part of an entry that precedes its queue commands. Returns the withdrawn jobs.
    pub(crate) fn apply(&mut self, command: JobsCommand) -> Vec<u64> {
        self.firings.apply(&command);
        let mut withdrawn = Vec::new();
        for withdrawal in command.withdrawn {
            let offset = withdrawal.offset;
            // A scheduled job may have been re-appended before this entry; the withdrawal does not cover the copy.
            if withdrawal.due_ms > 0 && !self.unschedule(withdrawal.due_ms, offset) {
                continue;
            }
            self.parked.insert(offset);
            self.by_priority.values_mut().for_each(|offsets| _ = offsets.remove(offset));
            self.withdrawn.insert(offset, withdrawal);
            withdrawn.push(offset);
        }
        for offset in command.cancelled {
            self.cancelled.extend([offset].into_iter().chain(self.original_offset(offset)));
        }
        for offset in command.ended {
            self.withdrawn.remove(&offset);
            if let Some(first) = self.deferred.to_original.get(&offset).copied() {
                self.deferred.remove(first);
            }
        }
        for pause in command.pauses {
            if pause.paused {
                self.paused.insert(pause.group);
            } else if pause.group.is_empty() {
                self.paused.clear();
            } else {
                self.paused.remove(&pause.group);
            }
        }
        for range in &command.handled {
            self.parked.insert_range(range.first..range.first + u64::from(range.count));
        }
        withdrawn
    }

    /// Drops the state for offsets below `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        self.parked.remove_range(..offset);
        self.duplicates.remove_range(..offset);
        self.cancelled.remove_range(..offset);
        self.by_priority.values_mut().for_each(|offsets| _ = offsets.remove_range(..offset));
        self.by_priority.retain(|_, offsets| !offsets.is_empty());
        self.moved.trim(offset);
        self.lanes.trim(offset);
        self.pins.trim(offset);
        self.retries.trim(offset);
        self.expiring.remove_range(..offset);
    }

    /// Records that all groups have settled the jobs below `offset`.
    pub(crate) fn settled(&mut self, offset: u64, format: u32) {
        // Keep the mapping for withdrawn jobs: their results must report the original offset.
        let ending = self.withdrawn.first_key_value().map_or(offset, |(ending, _)| *ending);
        self.moved.trim(offset.min(ending));
        if format >= Feature::ExpiryIndex.format() {
            self.expiring.remove_range(..offset);
            self.lanes.merge_settled(offset);
        }
    }

    /// Scheduled jobs that are due by `now_ms`, as (due time, offset), earliest first.
    pub fn due(&self, now_ms: u64) -> impl Iterator<Item = (u64, u64)> {
        self.scheduled.range(..=(now_ms, u64::MAX)).copied()
    }

    /// The earliest due time, if any job is scheduled.
    pub fn first_due_ms(&self) -> Option<u64> {
        self.scheduled.first().map(|(due_ms, _)| *due_ms)
    }

    /// Number of scheduled jobs.
    pub fn scheduled_count(&self) -> usize {
        self.scheduled.len()
    }

    /// Number of scheduled jobs within `offsets`.
    pub fn scheduled_count_in(&self, offsets: Range<u64>) -> u64 {
        let before = |offset: u64| offset.checked_sub(1).map_or(0, |last| self.scheduled_offsets.rank(last));
        before(offsets.end) - before(offsets.start)
    }

    /// Offsets of scheduled jobs, lowest first.
    pub fn scheduled_offsets(&self) -> impl Iterator<Item = u64> {
        self.scheduled_offsets.iter()
    }

    /// Whether the job at `offset` is waiting for its due time.
    pub fn is_scheduled(&self, offset: u64) -> bool {
        self.scheduled_offsets.contains(offset)
    }

    /// Whether delivery skips `offset`.
    pub fn is_parked(&self, offset: u64) -> bool {
        self.parked.contains(offset)
    }

    /// Whether the record at `offset` repeats an earlier job. False for those that were written before format 20.
    pub fn is_duplicate(&self, offset: u64) -> bool {
        self.duplicates.contains(offset)
    }

    /// Whether any of `offsets` is parked.
    pub fn has_parked_in(&self, offsets: std::ops::Range<u64>) -> bool {
        crate::iter_from(&self.parked, offsets.start).next().is_some_and(|first| first < offsets.end)
    }

    /// Whether the job with this current or original offset was cancelled and has its result.
    pub fn is_cancelled(&self, offset: u64) -> bool {
        self.cancelled.contains(offset)
    }

    /// All offsets for which [`Self::is_cancelled`] holds.
    pub fn cancelled(&self) -> &RoaringTreemap {
        &self.cancelled
    }

    /// Offsets that delivery skips.
    pub fn parked(&self) -> &RoaringTreemap {
        &self.parked
    }

    /// In a dead-letter topic, the dead letters that were retried, dropped or moved. They are stored as parked offsets.
    pub fn handled_dead_letters(&self) -> &RoaringTreemap {
        &self.parked
    }

    /// The current offset of the job that was published at `first`.
    pub fn current_offset(&self, first: u64) -> u64 {
        self.moved.to_current.get(&first).or_else(|| self.deferred.to_current.get(&first)).copied().unwrap_or(first)
    }

    /// The original offset of the job at `offset`, if it was re-appended.
    pub fn original_offset(&self, offset: u64) -> Option<u64> {
        self.moved.to_original.get(&offset).or_else(|| self.deferred.to_original.get(&offset)).copied()
    }

    /// The retry of the run that was published at `first`.
    pub fn retry_of(&self, first: u64) -> Option<u64> {
        self.retries.to_current.get(&first).copied()
    }

    /// The last retry of the job that was published at `first`, or else that job.
    pub fn latest_run(&self, first: u64) -> u64 {
        std::iter::successors(Some(first), |run| self.retry_of(*run)).last().unwrap_or(first)
    }

    /// The runs from `from` on that have a retry, by original offset.
    pub fn retried(&self, from: u64) -> impl Iterator<Item = u64> {
        self.retries.to_current.range(from..).map(|(run, _)| *run)
    }

    /// Number of retained retries.
    pub fn retry_count(&self) -> usize {
        self.retries.to_current.len()
    }

    /// The jobs that may expire while they wait.
    pub fn expiring(&self) -> &RoaringTreemap {
        &self.expiring
    }

    /// The offset of the job with this id.
    pub fn offset_of_id(&self, id: &[u8]) -> Option<u64> {
        self.ids.offset_of(id.first_chunk::<16>()?)
    }

    /// Withdrawn jobs whose results are not written yet, by offset.
    pub fn withdrawn(&self) -> &BTreeMap<u64, Withdrawal> {
        &self.withdrawn
    }

    /// Lowest offset that is needed for something other than a queue.
    pub fn floor(&self) -> Option<u64> {
        let withdrawn = self.withdrawn.first_key_value().map(|(offset, _)| *offset);
        self.scheduled_offsets.min().into_iter().chain(withdrawn).min()
    }

    /// Whether delivery to `group` is paused.
    pub fn is_paused(&self, group: &str) -> bool {
        !self.paused.is_empty() && (self.paused.contains("") || self.paused.contains(group))
    }

    /// Paused groups; an empty name means all groups.
    pub fn paused(&self) -> impl Iterator<Item = &String> {
        self.paused.iter()
    }

    /// Job offsets for each non-zero priority.
    pub fn by_priority(&self) -> &BTreeMap<i32, RoaringTreemap> {
        &self.by_priority
    }

    /// The jobs that have needs or a fairness key.
    pub fn lanes(&self) -> &Lanes {
        &self.lanes
    }

    /// The retained jobs that are pinned to the app version with this hash.
    pub fn pinned_to(&self, pin: u64) -> Option<&RoaringTreemap> {
        self.pins.get(pin)
    }

    /// The offsets of all scheduled jobs.
    pub fn scheduled(&self) -> &RoaringTreemap {
        &self.scheduled_offsets
    }

    /// The offsets of the joins that still wait.
    pub fn joins(&self) -> &RoaringTreemap {
        &self.joins
    }

    /// The first job from `from` on that may be an unsettled follow-up: a join that waits, or any job that became due.
    pub fn next_possible_follow_up(&self, from: u64) -> Option<u64> {
        let due = self.moved.to_original.range(from..).next().map(|(offset, _)| *offset);
        iter_from(&self.joins, from).next().into_iter().chain(due).min()
    }

    /// The last firing of each schedule.
    pub fn firings(&self) -> &Firings {
        &self.firings
    }

    /// Returns `None` if the state is empty.
    pub(crate) fn encode(&self) -> Option<JobsState> {
        if *self == Self::default() {
            return None;
        }
        let mut before = 0;
        let due_gaps = self.scheduled.iter().map(|(due_ms, _)| due_ms - std::mem::replace(&mut before, *due_ms));
        let priorities = self
            .by_priority
            .iter()
            .map(|(priority, offsets)| wire::PriorityState { priority: *priority, offsets: to_bytes(offsets) });
        let (moved_first, moved_to) =
            self.moved.to_current.iter().chain(&self.deferred.to_current).map(|(first, now)| (*first, *now)).unzip();
        Some(JobsState {
            due_gaps: due_gaps.collect(),
            due_offsets: self.scheduled.iter().map(|(_, offset)| *offset).collect(),
            parked: to_bytes(&self.parked),
            duplicates: to_bytes(&self.duplicates),
            priorities: priorities.collect(),
            moved_first,
            moved_to,
            withdrawn: self.withdrawn.values().cloned().collect(),
            paused: self.paused.iter().cloned().collect(),
            cancelled: to_bytes(&self.cancelled),
            lanes: self.lanes.encode(),
            pins: self.pins.encode(),
            joins: to_bytes(&self.joins),
            schedules: self.firings.encode(),
            retried: self.retries.to_current.keys().copied().collect(),
            retries: self.retries.to_current.values().copied().collect(),
            expiring: to_bytes(&self.expiring),
            ..self.ids.encode()
        })
    }

    pub(crate) fn decode(state: JobsState) -> Result<Self, DecodeError> {
        let mut jobs = Self { ids: Ids::decode(&state)?, ..Self::default() };
        if state.due_gaps.len() != state.due_offsets.len() || state.moved_first.len() != state.moved_to.len() {
            return Err(DecodeError::Value { field: "scheduled jobs", value: state.due_gaps.len() as u64 });
        }
        let mut due_ms = 0u64;
        for (gap, offset) in state.due_gaps.iter().zip(&state.due_offsets) {
            due_ms = due_ms.saturating_add(*gap);
            jobs.scheduled.insert((due_ms, *offset));
        }
        jobs.scheduled_offsets.extend(state.due_offsets);
        jobs.parked = to_offsets(&state.parked, "offsets of jobs")?;
        jobs.duplicates = to_offsets(&state.duplicates, "offsets of jobs")?;
        for offsets in state.priorities {
            jobs.by_priority.insert(offsets.priority, to_offsets(&offsets.offsets, "offsets of jobs")?);
        }
        jobs.withdrawn = state.withdrawn.into_iter().map(|withdrawal| (withdrawal.offset, withdrawal)).collect();
        for (first, now) in state.moved_first.into_iter().zip(state.moved_to) {
            let was_scheduled = jobs.withdrawn.get(&now).is_some_and(|withdrawal| withdrawal.due_ms > 0);
            let is_deferred = was_scheduled || jobs.scheduled_offsets.contains(now);
            let moved = if is_deferred { &mut jobs.deferred } else { &mut jobs.moved };
            moved.put(first, now);
        }
        jobs.paused = state.paused.into_iter().collect();
        jobs.cancelled = to_offsets(&state.cancelled, "offsets of jobs")?;
        jobs.lanes = Lanes::decode(state.lanes)?;
        jobs.pins = Pins::decode(&state.pins)?;
        jobs.joins = to_offsets(&state.joins, "offsets of jobs")?;
        jobs.firings = Firings::decode(state.schedules);
        for (run, retry) in state.retried.into_iter().zip(state.retries) {
            if retry <= run {
                return Err(DecodeError::Value { field: "retry", value: retry });
            }
            jobs.retries.put(run, retry);
        }
        jobs.expiring = to_offsets(&state.expiring, "offsets of jobs")?;
        Ok(jobs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamps(job: JobStamp) -> [(u64, JobStamp); 1] {
        [(0, job)]
    }

    #[test]
    fn a_rewritten_and_withdrawn_scheduled_job_survives_a_checkpoint() {
        let mut jobs = Jobs::default();
        jobs.record(3, 1, &stamps(JobStamp { due_ms: 1_000, ..Default::default() }));
        let origin = Some(wire::JobOrigin { first: 3, offset: 3, due_ms: 1_000 });
        jobs.record(40, 2, &stamps(JobStamp { due_ms: 1_000, origin, ..Default::default() }));
        let withdrawal = Withdrawal { offset: 40, due_ms: 1_000, end: None };
        assert_eq!(jobs.apply(JobsCommand { withdrawn: vec![withdrawal], ..Default::default() }), [40]);

        let mut restored = Jobs::decode(jobs.encode().expect("it has a job")).expect("its own state");
        assert_eq!(restored, jobs);
        // All groups are far ahead, but clients still refer to the job by its original offset until it has a result.
        restored.settled(1_000, 1);
        assert_eq!(restored.current_offset(3), 40);
    }

    #[test]
    fn a_job_that_expired_before_it_was_due_keeps_its_original_offset_until_it_has_a_result() {
        let mut jobs = Jobs::default();
        jobs.record(3, 1, &stamps(JobStamp { due_ms: 1_000, ..Default::default() }));
        let origin = Some(wire::JobOrigin { first: 3, offset: 3, due_ms: 1_000 });
        jobs.record(40, 2, &stamps(JobStamp { origin, ..Default::default() }));
        jobs.apply(JobsCommand {
            withdrawn: vec![Withdrawal { offset: 40, ..Default::default() }],
            ..Default::default()
        });
        jobs.settled(1_000, 1);
        assert_eq!(jobs.original_offset(40), Some(3));
        jobs.apply(JobsCommand { ended: vec![40], ..Default::default() });
        jobs.settled(1_000, 1);
        assert_eq!(jobs.original_offset(40), None);
    }
}
