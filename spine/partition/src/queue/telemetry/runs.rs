//! Observes each job from its grant to its settlement, on the leader, for the metrics of operator versions and canaries.
//!
//! An ack does not say whether the job's result is a failure; `jobs/failed_results.rs` counts those.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_proto::wire::{CanaryCounts, JobEnd, JobEndKind, OffsetRange, Promotion, queue_command::Command};
use arqon_spine_core::state::{LeaseOwner, REPLAY_GROUP, Ranges};
use tokio::time::Instant;

use crate::{
    Replica,
    canary::{add_run_time, comparable_count, compared_side, gets_job, revocation_limit_ms, side_of},
    metrics::{VersionCounters, VersionLabels},
    queue::{
        entry::Assignment,
        leases::timers::{Timers, millis},
        requests::{Settle, SettleKind},
    },
};

/// The latest attempt of a job that is leased or pending.
#[derive(Clone)]
struct Run {
    /// `None` if an earlier leader granted it.
    started_at: Option<Instant>,
    counters: Arc<VersionCounters>,
    latency_target: Option<Duration>,
    /// Set for a first attempt. A canary counts only those, since retries go to the old version.
    first_owner: Option<Arc<LeaseOwner>>,
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        (self.started_at, self.latency_target) == (other.started_at, other.latency_target)
            && Arc::ptr_eq(&self.counters, &other.counters)
            && self.first_owner == other.first_owner
    }
}

/// Tracks the attempts of a partition's jobs during one term.
pub(crate) struct RunTracker<'a> {
    replica: &'a Replica,
    by_group: BTreeMap<String, Ranges<Run>>,
    term_started_at: Instant,
    /// The id of the last aborted canary that has no leases left.
    drained_canary: u64,
}

impl<'a> RunTracker<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, by_group: BTreeMap::new(), term_started_at: Instant::now(), drained_canary: 0 }
    }

    /// Takes over the leased and pending jobs of earlier terms. Retry delays restart, as they do in the timers.
    pub(crate) fn start(&mut self, now: Instant) {
        let replica = self.replica;
        let mut retry_times = replica.depths.retry_times();
        retry_times.clear();
        let shared = replica.machine.lock();
        for (group, queue) in shared.state.queues() {
            let runs = self.by_group.entry(group.to_owned()).or_default();
            let mut by_operator = BTreeMap::new();
            let mut inherit = |first, end, operator: &Arc<str>, first_owner| {
                let run = by_operator.entry(operator.clone()).or_insert_with(|| {
                    let labels = VersionLabels::of(operator, group.starts_with(REPLAY_GROUP));
                    let counters = replica.metrics.versions.get(&replica.topic.tenant, labels, now);
                    Run { started_at: None, counters, latency_target: None, first_owner: None }
                });
                runs.insert(first, end, &Run { first_owner, ..run.clone() });
            };
            for (first, end, lease) in queue.leases().iter() {
                let is_first = lease.attempt == lease.history.unstarted() + 1;
                inherit(first, end, &lease.owner.operator, is_first.then(|| lease.owner.clone()));
            }
            let times = retry_times.entry(group.to_owned()).or_default();
            for (&offset, pending) in queue.pending().iter().filter(|(_, pending)| pending.end.is_none()) {
                inherit(offset, offset + 1, &pending.operator, None);
                times.insert(offset, offset + 1, &(now + millis(pending.delay_ms)));
            }
        }
    }

    /// A committed grant has leased the jobs in `ranges`.
    pub(crate) fn on_granted(&mut self, assignment: &Assignment, ranges: &[OffsetRange], now: Instant) {
        let replica = self.replica;
        let group = &assignment.group;
        let tenant = &replica.topic.tenant;
        let labels = VersionLabels::of(&assignment.waiting.owner.operator, assignment.granted.replay.is_some());
        let run = Run {
            started_at: Some(now),
            latency_target: replica.services.latency_target(tenant, &labels.operator_type, &labels.version),
            counters: replica.metrics.versions.get(tenant, labels, now),
            first_owner: Some(assignment.waiting.owner.clone()),
        };
        let runs = self.by_group.entry(group.clone()).or_default();
        for range in ranges {
            let (first, end) = bounds(range);
            runs.remove(first, end);
            if range.attempt == 1 {
                runs.insert(first, end, &run);
                continue;
            }
            let leases = &assignment.granted.leases;
            let is_first =
                leases.binary_search_by_key(&first, |lease| lease.offset).is_ok_and(|at| leases[at].begun == 1);
            runs.insert(first, end, &Run { first_owner: run.first_owner.clone().filter(|_| is_first), ..run.clone() });
            replica.depths.set_retry_time(group, first, end, None);
        }
    }

    /// Restarts the clock of the prefetched jobs that `settle` reports as started: until then they only waited in the
    /// worker's buffer. Must be called before `timers` record the report.
    pub(crate) fn on_report(&mut self, settle: &Settle, timers: &Timers<'_>) {
        let SettleKind::Renew { unstarted, only_tells: true } = &settle.kind else { return };
        let (Some(runs), Some(timers)) = (self.by_group.get_mut(&settle.group), timers.by_group.get(&settle.group))
        else {
            return;
        };
        let now = Instant::now();
        let unstarted: BTreeSet<u64> = unstarted.iter().map(|lease| lease.offset).collect();
        for offset in settle.leases.iter().map(|lease| lease.offset) {
            if !unstarted.contains(&offset)
                && timers.started.is_unstarted(offset)
                && let Some(run) = runs.get(offset).filter(|run| run.started_at.is_some())
            {
                let run = Run { started_at: Some(now), ..run.clone() };
                runs.remove(offset, offset + 1);
                runs.insert(offset, offset + 1, &run);
            }
        }
    }

    /// For how long the first attempts in the groups of the running canary have been leased.
    pub(crate) fn running(&self, promotion: &Promotion) -> CanaryCounts {
        let replays = self.replica.replays.borrow().clone();
        let mut counts = CanaryCounts::default();
        let shared = self.replica.machine.lock();
        for (group, runs) in &self.by_group {
            let Some(canary) = replays.running_canary(&promotion.topic, group) else { continue };
            let leases = shared.state.queue(group).into_iter().flat_map(|queue| queue.leases().iter());
            for (first, end, run) in leases.flat_map(|(first, end, _)| runs.within(first, end)) {
                let Some(owner) = &run.first_owner else { continue };
                let Some(is_canary) = compared_side(canary, &owner.operator, &owner.operator_id) else { continue };
                let side = side_of(&mut counts, is_canary);
                let count = comparable_count(canary, group, shared.state.jobs(), first..end);
                add_run_time(side, run.started_at.unwrap_or(self.term_started_at).elapsed(), count);
            }
        }
        counts
    }

    /// Expires the leases that hang on an aborted canary, if the old version can take the jobs. This needs no timer:
    /// a lease either expires by itself, or its renewal leads here.
    pub(crate) fn revoke_hung(&mut self, timers: &mut Timers<'_>, now: Instant) {
        let replays = self.replica.replays.borrow().clone();
        let Some(last) = replays.canaries.iter().rfind(|it| it.is_aborted() && it.id > self.drained_canary) else {
            return;
        };
        let shared = self.replica.machine.lock();
        let mut limits_ms = BTreeMap::new();
        for (group, queue) in shared.state.queues() {
            let (Some(runs), Some(timers)) = (self.by_group.get(group), timers.by_group.get_mut(group)) else {
                continue;
            };
            for (first, end, lease) in queue.leases().iter() {
                let Some(canary) = replays.canary_of(group, &lease.owner).filter(|it| it.is_aborted()) else {
                    continue;
                };
                let limit_ms = *limits_ms.entry(canary.id).or_insert_with(|| revocation_limit_ms(canary));
                for (offset, run) in runs.each_within(first, end) {
                    if (now - run.started_at.unwrap_or(self.term_started_at)).as_secs_f64() * 1e3 >= limit_ms
                        && !gets_job(canary, group, &shared.state.jobs().lanes().needs_of(offset), "", false)
                    {
                        timers.leases.set(offset, offset + 1, now);
                    }
                }
            }
        }
        if limits_ms.is_empty() {
            self.drained_canary = last.id;
        }
    }

    fn count_for_canary(&self, group: &str, command: &Command, ranges: &[OffsetRange], now: Instant) {
        let canary = self.replica.replays.borrow().running_canary(&self.replica.topic.name, group).cloned();
        let Some(canary) = canary else { return };
        let Some(runs) = self.by_group.get(group) else { return };
        for (first, end, run) in ranges.iter().map(bounds).flat_map(|(first, end)| runs.within(first, end)) {
            let has_failed = match command {
                Command::Ack(_) => false,
                Command::Nack(nack) if !nack.unstarted => true,
                // The lease of an earlier leader may have been lost in the failover.
                Command::Expire(expire) if !expire.unstarted && run.started_at.is_some() => true,
                _ => continue,
            };
            let Some(owner) = &run.first_owner else { continue };
            let count = comparable_count(&canary, group, self.replica.machine.lock().state.jobs(), first..end);
            let Some(is_canary) = compared_side(&canary, &owner.operator, &owner.operator_id) else { continue };
            self.replica.canary_counters.record(&canary, is_canary, |counts| {
                counts.jobs += count;
                if has_failed {
                    counts.failures += count;
                } else if let Some(started_at) = run.started_at {
                    add_run_time(counts, now - started_at, count);
                }
            });
        }
    }

    /// A committed command other than a grant has taken effect on the jobs in `ranges`.
    pub(crate) fn on_command(&mut self, group: &str, command: &Command, ranges: &[OffsetRange], now: Instant) {
        let replica = self.replica;
        self.count_for_canary(group, command, ranges, now);
        if let Command::Delete(_) = command {
            self.by_group.remove(group);
            replica.depths.retry_times().remove(group);
        }
        let Some(runs) = self.by_group.get_mut(group) else { return };
        for (first, end) in ranges.iter().map(bounds) {
            let (delay_ms, is_unstarted, failure): (_, _, Counter) = match command {
                Command::Nack(nack) => (nack.delay_ms, nack.unstarted, |counters| &counters.nacked_count),
                Command::Expire(expire) => (0, expire.unstarted, |counters| &counters.lease_expired_count),
                Command::Ack(_) => {
                    finish_acked(runs, first, end, now);
                    continue;
                }
                // Cancelled and expired jobs say nothing about the operator.
                Command::End(_) => {
                    runs.remove(first, end);
                    continue;
                }
                // Jobs that end for any other reason have lost their run by now.
                Command::Bury(_) => {
                    finish_failed(runs, first, end, |counters| &counters.dead_lettered_count);
                    replica.depths.set_retry_time(group, first, end, None);
                    continue;
                }
                _ => return,
            };
            replica.depths.set_retry_time(group, first, end, Some(now + millis(delay_ms)));
            if !is_unstarted {
                add_each(runs, first, end, failure);
            }
            for offset in with_unknown_effect(replica, group, first, end) {
                finish_failed(runs, offset, offset + 1, |counters| &counters.failed_count);
            }
        }
    }
}

/// Selects one of a version's counters.
type Counter = fn(&VersionCounters) -> &AtomicU64;

fn bounds(range: &OffsetRange) -> (u64, u64) {
    (range.first, range.first + u64::from(range.count))
}

fn add_each(runs: &Ranges<Run>, first: u64, end: u64, counter: Counter) {
    for (from, to, run) in runs.within(first, end) {
        counter(&run.counters).fetch_add(to - from, Relaxed);
    }
}

fn finish_acked(runs: &mut Ranges<Run>, first: u64, end: u64, now: Instant) {
    for (from, to, run) in runs.within(first, end) {
        run.counters.finished_count.fetch_add(to - from, Relaxed);
        if let Some(started_at) = run.started_at {
            run.counters.record_run_time(now - started_at, to - from, run.latency_target);
        }
    }
    runs.remove(first, end);
}

fn finish_failed(runs: &mut Ranges<Run>, first: u64, end: u64, reason: Counter) {
    add_each(runs, first, end, |counters| &counters.finished_count);
    add_each(runs, first, end, reason);
    runs.remove(first, end);
}

/// The jobs of `first..end` that have just lost their lease after they may have fired. They get a failed result.
fn with_unknown_effect(replica: &Replica, group: &str, first: u64, end: u64) -> Vec<u64> {
    if !replica.topic.exclusive {
        return Vec::new();
    }
    let shared = replica.machine.lock();
    let pending = shared.state.queue(group).into_iter().flat_map(|queue| queue.pending().range(first..end));
    let is_unknown = |end: &JobEnd| end.kind() == JobEndKind::EffectUnknown;
    pending.filter(|(_, pending)| pending.end.as_deref().is_some_and(is_unknown)).map(|(offset, _)| *offset).collect()
}
