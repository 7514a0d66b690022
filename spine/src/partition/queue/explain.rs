//! Says why a job is not running. Only the leader knows the workers, timers and limits that this takes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{
    LARGE_PAYLOAD_LABEL, labels_in,
    wire::{JobWait, Promotion, WaitReason, WorkerPool},
};
use tokio::time::Instant;

use super::{
    dispatch::{Dispatcher, replayed_count},
    limits::Limits,
    requests::{Labels, WorkRequest},
    rig::RigKeeper,
    timers::GroupTimers,
    waiting::WaitingWorkers,
};
use crate::{
    partition::{Replays, Replica, canary},
    state::{LeaseOwner, PartitionState, Queue},
};

/// How long a worker may take to ask again after an empty answer.
const REPOLL_TIME: Duration = Duration::from_secs(2);
/// Beyond this many workers, those that are no longer asking are forgotten.
const WORKER_COUNT_MAX: usize = 16_384;

/// A job to explain.
pub(crate) struct WaitingJob {
    pub(super) offset: u64,
    pub(super) needs: String,
    /// The hash of its key.
    pub(super) key: Option<u64>,
}

/// The workers that have asked this leader for jobs, by group and name.
#[derive(Default)]
pub(super) struct KnownWorkers {
    by_group: BTreeMap<String, BTreeMap<String, KnownWorker>>,
    count: usize,
}

struct KnownWorker {
    owner: Arc<LeaseOwner>,
    /// Whether it is approved and ready.
    is_able: bool,
    asked_at: Instant,
    labels: Labels,
    /// It counts as gone after this time, unless it has a lease.
    asks_until: Instant,
    /// Why it gets no live jobs.
    obstacle: Option<String>,
}

impl KnownWorkers {
    pub(super) fn record(&mut self, group: &str, request: &WorkRequest, replays: &Replays) {
        let obstacle = match request.job_count_max {
            // It only withdraws an earlier request.
            0 if request.not_ready.is_empty() => return,
            0 => Some(format!("the worker {} is not ready: {}", request.owner.worker, request.not_ready)),
            _ => (!request.accepts_live_jobs(group, replays)).then(|| refusal(group, request, replays)),
        };
        let worker = KnownWorker {
            owner: request.owner.clone(),
            is_able: request.is_approved && request.job_count_max > 0,
            asked_at: request.since,
            labels: request.labels.clone(),
            asks_until: request.deadline + REPOLL_TIME,
            obstacle,
        };
        let name = &request.owner.worker;
        if let Some(known) = self.by_group.get_mut(group).and_then(|workers| workers.get_mut(name)) {
            return *known = worker;
        }
        if self.count >= 2 * WORKER_COUNT_MAX {
            self.by_group.values_mut().for_each(|workers| workers.retain(|_, known| known.asks_until > request.since));
            self.by_group.retain(|_, workers| !workers.is_empty());
            self.count = self.by_group.values().map(BTreeMap::len).sum();
            if self.count > WORKER_COUNT_MAX {
                *self = Self::default();
            }
        }
        self.by_group.entry(group.to_owned()).or_default().insert(name.clone(), worker);
        self.count += 1;
    }

    /// The workers that ask for jobs or have some, and that get live jobs or would as the canary of `promotion`.
    pub(super) fn pools(&self, replica: &Replica, waiting: &WaitingWorkers, promotion: &Promotion) -> Vec<WorkerPool> {
        let (replays, mut pools) = (replica.replays.borrow().clone(), BTreeSet::new());
        let mut add = |group: &str, owner: &LeaseOwner, labels: Option<&Labels>, is_able: bool, is_live: bool| {
            let is_canary = canary::is_promoted(promotion, &owner.operator, &owner.operator_id);
            let is_stopped =
                owner.operator.split_once('@').is_some_and(|(kind, _)| replays.stopped.iter().any(|it| it == kind));
            if is_able && !is_stopped && (is_canary || is_live) {
                pools.insert((group.to_owned(), is_canary, labels.map(|labels| labels.offered.clone())));
            }
        };
        for (group, requests) in &waiting.by_group {
            for it in requests.values().filter(|request| request.is_wanted()) {
                add(group, &it.owner, Some(&it.labels), it.is_approved, it.accepts_live_jobs(group, &replays));
            }
        }
        let state = &replica.machine.lock().state;
        let leases = state.queues().flat_map(|(_, queue)| queue.leases().iter());
        let busy: BTreeSet<_> = leases.map(|(.., lease)| &lease.owner.worker).collect();
        for (group, workers) in &self.by_group {
            for it in
                workers.values().filter(|it| it.asked_at.elapsed() < REPOLL_TIME || busy.contains(&it.owner.worker))
            {
                add(group, &it.owner, Some(&it.labels), it.is_able, it.obstacle.is_none());
            }
        }
        for (group, queue) in state.live_queues() {
            for (.., lease) in queue.leases().iter() {
                if self.by_group.get(group).is_none_or(|workers| !workers.contains_key(&lease.owner.worker)) {
                    add(group, &lease.owner, None, true, true);
                }
            }
        }
        let pools = pools.into_iter().map(|(group, canary, labels)| WorkerPool {
            group,
            canary,
            labels_unknown: labels.is_none(),
            labels: labels.unwrap_or_default().to_vec(),
        });
        pools.collect()
    }

    /// The groups with a worker that is asking for jobs.
    pub(super) fn groups(&self, now: Instant) -> impl Iterator<Item = &str> {
        let is_asking = move |workers: &BTreeMap<_, KnownWorker>| workers.values().any(|known| known.asks_until > now);
        self.by_group.iter().filter(move |(_, workers)| is_asking(workers)).map(|(group, _)| &**group)
    }

    /// Why a worker that has the labels in `needs` gets no live jobs.
    fn obstacle(&self, group: &str, needs: &str, now: Instant) -> Option<String> {
        let asking = self.by_group.get(group)?.values().filter(|known| known.asks_until > now);
        asking.filter(|known| known.labels.meet(needs)).find_map(|known| known.obstacle.clone())
    }

    /// The labels of a group's workers. `None` stands for one that has been busy since before this term.
    fn labels<'a>(&'a self, group: &str, queue: Option<&Queue>, now: Instant) -> Vec<Option<&'a Labels>> {
        let workers = self.by_group.get(group);
        let asking = workers
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter(|known| known.asks_until > now && known.obstacle.is_none())
            .map(Some);
        let leases = queue.into_iter().flat_map(|queue| queue.leases().iter());
        let busy = leases.map(|(.., lease)| workers?.get(&lease.owner.worker));
        asking.chain(busy).map(|known| Some(&known?.labels)).collect()
    }
}

/// Why the cluster withholds live jobs from a worker.
fn refusal(group: &str, request: &WorkRequest, replays: &Replays) -> String {
    let (kind, version) = request.operator.clone().unwrap_or_default();
    match request.is_approved {
        false if kind.is_empty() => "the cluster requires approval, and the worker is not a registered operator".into(),
        false => format!(
            "the worker awaits approval: {kind}@{version} must be approved for production, and named in its token"
        ),
        true if replays.stopped.contains(&kind) => {
            format!("the operator is stopped; run `arqon operator resume {kind}`")
        }
        true => match replays.canary_of(group, &request.owner) {
            Some(aborted) => aborted.refusal(),
            None => format!("{kind}@{version} is not promoted, so it takes only replays"),
        },
    }
}

/// What the leader knows about one group.
pub(super) struct GroupFacts<'a> {
    pub name: &'a str,
    pub workers: &'a KnownWorkers,
    pub timers: Option<&'a GroupTimers>,
    pub dispatcher: Option<&'a Dispatcher>,
    /// Whether the tenant's quota kept a job from a worker in the last entry.
    pub lacks_slots: bool,
    pub rig: Option<&'a RigKeeper<'a>>,
}

/// Why a group is not running a job that it has yet to finish.
pub(super) fn explain(replica: &Replica, state: &PartitionState, group: &GroupFacts<'_>, job: &WaitingJob) -> JobWait {
    let (now, limits, queue) = (Instant::now(), Limits::of(replica), state.queue(group.name));
    let workers = group.workers.labels(group.name, queue, now);
    let unreleased_count = group.timers.map_or(0, |timers| timers.unreleased().count());
    let leased_count = queue.map_or(0, |queue| queue.leases().len()) + unreleased_count + replayed_count(state);
    let is_key_limited = group.dispatcher.zip(job.key).is_some_and(|(dispatcher, key)| {
        dispatcher.keys.throttled().contains_key(&key) || dispatcher.keys.allowance(&limits.key, key, now) == 0
    });
    let last_due = group.dispatcher.and_then(|dispatcher| dispatcher.last_due);
    let has_match = workers.iter().any(|labels| labels.is_none_or(|labels| labels.meet(&job.needs)));
    let (reason, message) = if state.jobs().is_paused(group.name) {
        (WaitReason::Paused, format!("the queue is paused; run `arqon queue resume {}`", replica.topic.name))
    } else if let Some(obstacle) = group.rig.and_then(|rig| rig.obstacle(state)) {
        (WaitReason::Paused, obstacle)
    } else if let Some(refusal) = group.rig.and_then(|rig| rig.refusal(group.name)) {
        (WaitReason::Paused, format!("the budget is spent: {refusal}"))
    } else if let Some(due) = group.timers.and_then(|timers| timers.delays.get(job.offset)) {
        let seconds = due.saturating_duration_since(now).as_secs_f64();
        (WaitReason::RetryDelay, format!("its next attempt is due in {seconds:.1} s"))
    } else if queue.is_some_and(|queue| queue.order().is_held(job.offset) && !queue.order().is_free(job.offset)) {
        (WaitReason::KeyOrder, "an earlier job with the same key has not ended".to_owned())
    } else if let Some(obstacle) = group.workers.obstacle(group.name, &job.needs, now).filter(|_| !has_match) {
        (WaitReason::NoWorkers, obstacle)
    } else if workers.is_empty() {
        let needs = if job.needs.is_empty() { String::new() } else { format!("; it needs {}", job.needs) };
        (WaitReason::NoWorkers, format!("no worker is taking jobs from this queue{needs}"))
    } else if !has_match {
        let is_large = labels_in(&job.needs).any(|label| label.starts_with(LARGE_PAYLOAD_LABEL));
        let hint = if is_large { "; a large payload needs a current SDK and permission to read artifacts" } else { "" };
        (WaitReason::NoMatchingWorker, format!("no worker has the labels that it needs: {}{hint}", job.needs))
    } else if is_key_limited {
        (WaitReason::KeyLimit, "its key is at the queue's concurrency or rate limit per key".to_owned())
    } else if limits.queue.concurrency.is_some_and(|max| leased_count >= max) {
        (WaitReason::QueueLimit, format!("the queue is at its concurrency limit, with {leased_count} running here"))
    } else if limits.queue.allowance(leased_count, last_due, now) == 0 {
        (WaitReason::QueueLimit, "the queue is at its rate limit".to_owned())
    } else if let Some(holder) = state.rig().holder().filter(|_| leased_count == 0) {
        (WaitReason::WorkersBusy, format!("the rig is held by {}, for job {}", holder.worker, holder.offset))
    } else if group.lacks_slots {
        (WaitReason::Quota, "the tenant is at its quota of running jobs".to_owned())
    } else if let Some(running) = group.dispatcher.and_then(Dispatcher::canary) {
        let is_retry = queue.and_then(|queue| queue.pending().get(&job.offset)).is_some_and(|it| it.started() > 0);
        let is_preferred = !is_retry && canary::is_in_share(running, job.key, replica.partition.0, job.offset);
        let version = match canary::gets_job(running, group.name, &job.needs, is_preferred) {
            true => running.promotion().operator(),
            false => "the old version".to_owned(),
        };
        (WaitReason::WorkersBusy, format!("a canary assigns it to {version}, whose workers are busy or absent"))
    } else {
        (WaitReason::WorkersBusy, format!("the workers are busy, with {leased_count} leased in this partition"))
    };
    JobWait { reason: reason.into(), message }
}
