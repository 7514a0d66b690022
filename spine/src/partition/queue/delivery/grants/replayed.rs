//! Applies a queue's limits, and the needs of its jobs, to replays.
//!
//! A limit may protect a service that all versions call, so a replayed job counts against the limits of every group.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::Grants;
use crate::{
    partition::{
        queue::{
            delivery::candidates::{Admission, Candidate, Candidates, Selector},
            dispatch::{Dispatcher, earlier, limits::Limits},
        },
        replay::Replay,
    },
    state::REPLAY_GROUP,
};

/// How soon to look again at a job that waits for something that does not wake the leader.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// A replay's candidates in log order, for as long as the limits allow.
pub(super) struct Limited<'a> {
    pub(super) candidates: Candidates,
    limits: Limits,
    /// Empty if there are no limits.
    dispatchers: Vec<&'a mut Dispatcher>,
    allowed_count: usize,
    now: Instant,
    current_key: Option<u64>,
    /// When a rate allows the next job.
    pub(super) wake_at: Option<Instant>,
}

impl Grants<'_> {
    /// The jobs that count against a group's concurrency limits: its own, and those of all replays.
    pub(super) fn running_jobs(&self, group: &str) -> Vec<u64> {
        let counts = |name: &str| name == group || name.starts_with(REPLAY_GROUP);
        let shared = self.replica.machine.lock();
        let queues = shared.state.queues().filter(|(name, _)| counts(name));
        let leased = queues.flat_map(|(_, queue)| queue.leases().each()).map(|(offset, _)| offset);
        let others = self.also_running.iter().filter(|(name, _)| counts(name)).flat_map(|(_, jobs)| jobs);
        leased.chain(others.copied()).collect()
    }

    /// Passes the keys of the `running` jobs to the limits per key.
    pub(super) fn count_keys(&mut self, dispatcher: &mut Dispatcher, running: &[u64]) {
        // The samples of a load test are not in the log.
        let end = self.readable.next_offset.0;
        dispatcher.keys.set_leases(running, |job| if job < end { self.read(job).ok()??.key_hash(job) } else { None });
    }

    pub(super) fn limited<'a>(
        &mut self,
        candidates: Candidates,
        dispatchers: &'a mut BTreeMap<String, Dispatcher>,
    ) -> Limited<'a> {
        let (limits, now) = (Limits::of(self.replica), Instant::now());
        let (mut allowed_count, mut charged) = (usize::MAX, Vec::new());
        if limits != Limits::default() {
            let shared = self.replica.machine.lock();
            // The last one limits the replays of a queue that has no live group.
            for group in shared.state.live_queues().map(|(group, _)| group).chain([REPLAY_GROUP]) {
                dispatchers.entry(group.to_owned()).or_default();
            }
            drop(shared);
            for (group, dispatcher) in dispatchers {
                let running = self.running_jobs(group);
                allowed_count = allowed_count.min(limits.queue.allowance(running.len(), dispatcher.last_due, now));
                if limits.key.is_set() {
                    self.count_keys(dispatcher, &running);
                    dispatcher.keys.sweep(&limits.key, now);
                }
                charged.push(dispatcher);
            }
        }
        Limited { candidates, limits, dispatchers: charged, allowed_count, now, current_key: None, wake_at: None }
    }

    /// Whether to skip a job whose `needs` the current worker does not meet. If so, it is counted.
    pub(super) fn skips_for_needs(&mut self, replay: &Replay, job: Candidate, needs: Arc<str>) -> bool {
        let is_overdue = self.replay_jobs.unmet_needs.is_overdue(self.replica, replay, &needs, self.now_ms);
        // A job that was delivered or held is part of the queue, and cannot be passed over.
        if is_overdue == Some(true) && replay.spec().may_skip && job.attempt == 1 && !job.is_unblocked {
            let skips = self.replay_jobs.skips.get_or_insert_default();
            skips.unmet_needs += 1;
            if skips.needs.is_empty() {
                skips.needs = needs.to_string();
            }
            return true;
        }
        self.replay_jobs.unmet_needs.waits_for = is_overdue.and(Some(needs));
        self.wake_at = earlier(self.wake_at, Some(Instant::now() + RECHECK_DELAY));
        false
    }
}

impl Selector for Limited<'_> {
    fn first(&mut self) -> Option<Candidate> {
        self.candidates.first()
    }

    fn admit_first(&mut self, key: impl FnOnce() -> Option<u64>) -> Admission {
        let (Limits { queue, key: limit }, now) = (self.limits, self.now);
        self.current_key = limit.is_set().then(key).flatten();
        let is_key_free = |key| {
            self.dispatchers.iter().all(|group| !group.keys.is_full() && group.keys.allowance(&limit, key, now) > 0)
        };
        if self.allowed_count > 0 && self.current_key.is_none_or(is_key_free) {
            return Admission::Now;
        }
        let dues = self.dispatchers.iter().flat_map(|group| {
            [
                queue.next_due(group.last_due, now),
                self.current_key.and_then(|key| group.keys.next_due(&limit, key, now)),
            ]
        });
        self.wake_at = Some(dues.flatten().max().filter(|due| *due > now).unwrap_or(now + RECHECK_DELAY));
        Admission::Stop
    }

    fn take_first(&mut self) {
        let Some(job) = self.first() else { return };
        self.candidates.take_first();
        self.allowed_count -= 1;
        for dispatcher in &mut self.dispatchers {
            dispatcher.record_lease(&self.limits, self.current_key, job.offset, self.now);
        }
    }

    fn skip_first(&mut self) {
        self.candidates.skip_first();
    }
}
