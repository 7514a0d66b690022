//! Says why a job is not running. Only the leader knows the workers, timers and limits that this takes.

use arqon_proto::{
    LARGE_PAYLOAD_LABEL, labels_in,
    wire::{JobWait, Promotion, WaitReason},
};
use arqon_spine_core::state::PartitionState;
use tokio::time::Instant;

use crate::{
    Replica, canary,
    queue::{
        delivery::{known_workers::KnownWorkers, schema_routing::SchemaRouting},
        dispatch::{
            Dispatcher,
            limits::Limits,
            replayed_count,
            split::{Side, Split},
        },
        leases::timers::GroupTimers,
        requests::Labels,
        rig::RigKeeper,
    },
};

/// A job to explain.
pub(crate) struct WaitingJob {
    pub(crate) offset: u64,
    pub(crate) needs: String,
    pub(crate) schema: String,
    /// The hash of its key.
    pub(crate) key: Option<u64>,
}

/// What the leader knows about one group.
pub(crate) struct GroupFacts<'a> {
    pub name: &'a str,
    pub workers: &'a KnownWorkers,
    pub routing: &'a SchemaRouting<'a>,
    pub split: &'a Split,
    /// The retired app versions that had this queue, if no live version has it.
    pub removed: &'a [Promotion],
    pub timers: Option<&'a GroupTimers>,
    pub dispatcher: Option<&'a Dispatcher>,
    /// Whether the tenant's quota kept a job from a worker in the last entry.
    pub lacks_slots: bool,
    pub rig: Option<&'a RigKeeper<'a>>,
}

fn is_hidden_from_workers(replica: &Replica) -> bool {
    replica.settings().growth.is_some_and(|growth| growth.older_workers && replica.partition.0 >= growth.key_partitions)
}

/// Whether the job is ordered, has never started, and is in a partition that keys may have moved to.
fn may_wait_for_spread(replica: &Replica, state: &PartitionState, group: &str, offset: u64) -> bool {
    let Some(queue) = state.queue(group) else { return false };
    state.partition_count() > replica.settings().first_partition_count
        && queue.order().is_ordered(offset)
        && queue.pending().get(&offset).is_some_and(|pending| pending.started() == 0)
}

/// Why a group is not running a job that it has yet to finish.
pub(crate) fn explain(replica: &Replica, state: &PartitionState, group: &GroupFacts<'_>, job: &WaitingJob) -> JobWait {
    let now = Instant::now();
    let limits = Limits::of(replica);
    let queue = state.queue(group.name);
    let workers = group.workers.labels(group.name, queue, now);
    let unreleased_count = group.timers.map_or(0, |timers| timers.unreleased().count());
    let leased_count = queue.map_or(0, |queue| queue.leases().len()) + unreleased_count + replayed_count(state);
    let is_key_limited = group.dispatcher.zip(job.key).is_some_and(|(dispatcher, key)| {
        dispatcher.keys.has_throttled_jobs(key) || dispatcher.keys.allowance(&limits.key, key, now) == 0
    });
    let last_due = group.dispatcher.and_then(|dispatcher| dispatcher.last_due);
    let has_match = workers.iter().any(|labels| labels.is_none_or(|labels| labels.meet(&job.needs)));
    let schema = group.routing.resolve(&job.schema);
    let fits = |labels: &Labels| labels.meet(&job.needs) && group.routing.allows(labels, schema);
    let pinned = group.split.target_of(state.jobs(), job.offset);
    let (reason, mut message) = if state.jobs().is_paused(group.name) {
        (WaitReason::Paused, format!("the queue is paused; run `arqon queue resume {}`", replica.topic.name))
    } else if let Some(obstacle) = group.rig.and_then(|rig| rig.obstacle(state)) {
        (WaitReason::Paused, obstacle)
    } else if let Some(refusal) = group.rig.and_then(|rig| rig.refusal(group.name)) {
        (WaitReason::Paused, format!("the budget is spent: {refusal}"))
    } else if let Some(due) = group.timers.and_then(|timers| timers.delays.get(job.offset)) {
        let seconds = due.saturating_duration_since(now).as_secs_f64();
        let mut message = format!("its next attempt is due in {seconds:.1} s");
        if may_wait_for_spread(replica, state, group.name, job.offset) {
            message += "; if its group started after `--spread-keys`, it first runs the jobs from before that change";
        }
        (WaitReason::RetryDelay, message)
    } else if queue.is_some_and(|queue| queue.order().is_held(job.offset) && !queue.order().is_free(job.offset)) {
        (WaitReason::KeyOrder, "an earlier job with the same key has not ended".to_owned())
    } else if let Some(target) = pinned.filter(|target| matches!(target.side, Side::Draining(_))) {
        (WaitReason::WorkersBusy, format!("its pipeline stays on {} while that version drains", target.operator))
    } else if let Some(removed) = group.removed.last().filter(|_| workers.is_empty()) {
        let message = format!(
            "{0}@{1} is retired, and no live version has this task; release one that does, see `arqon app status {0}`",
            removed.app, removed.version
        );
        (WaitReason::NoWorkers, message)
    } else if let Some(obstacle) = group.workers.obstacle(group.name, &job.needs, now).filter(|_| !has_match) {
        (WaitReason::NoWorkers, obstacle)
    } else if !has_match && is_hidden_from_workers(replica) {
        let message = format!(
            "it is in an added partition, which the queue's older workers do not see; start a current worker, or run \
             `arqon topic alter {} --spread-keys`",
            replica.topic.name
        );
        (WaitReason::NoWorkers, message)
    } else if workers.is_empty() {
        let needs = if job.needs.is_empty() { String::new() } else { format!("; it needs {}", job.needs) };
        (WaitReason::NoWorkers, format!("no worker is taking jobs from this queue{needs}"))
    } else if !has_match {
        let is_large = labels_in(&job.needs).any(|label| label.starts_with(LARGE_PAYLOAD_LABEL));
        let hint = if is_large { "; a large payload needs a current SDK and permission to read artifacts" } else { "" };
        (WaitReason::NoMatchingWorker, format!("no worker has the labels that it needs: {}{hint}", job.needs))
    } else if !workers.iter().any(|labels| labels.is_none_or(fits)) {
        (WaitReason::NoMatchingWorker, format!("it waits for a worker that declares its schema, {schema}"))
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
    } else if let Some(target) = pinned {
        (
            WaitReason::WorkersBusy,
            format!("its pipeline stays on {}, whose workers are busy or absent", target.operator),
        )
    } else if let Some(running) = group.dispatcher.and_then(Dispatcher::canary) {
        let is_retry = queue.and_then(|queue| queue.pending().get(&job.offset)).is_some_and(|it| it.started() > 0);
        let is_preferred = !is_retry && canary::is_in_share(running, job.key, replica.partition.0, job.offset);
        let version = match canary::gets_job(running, group.name, &job.needs, schema, is_preferred) {
            true => running.promotion().operator(),
            false => "the old version".to_owned(),
        };
        (WaitReason::WorkersBusy, format!("a canary assigns it to {version}, whose workers are busy or absent"))
    } else {
        (WaitReason::WorkersBusy, format!("the workers are busy, with {leased_count} leased in this partition"))
    };
    if reason == WaitReason::WorkersBusy
        && let Some(operator) = group.workers.lacking_capacity(replica, group.name)
    {
        message = format!("{message}; {}@{} waits for {}", operator.operator_id, operator.version, operator.waits_for);
    }
    JobWait { reason: reason.into(), message }
}
