//! The workers that a queue's leader has heard of in its term.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{
    declared_schemas, limits,
    wire::{OperatorStop, Promotion, WorkerPool},
};
use arqon_spine_core::{
    operators::BusyOperator,
    state::{LeaseOwner, Queue},
};
use tokio::time::Instant;

use super::waiting::WaitingWorkers;
use crate::{
    Replays, Replica, canary,
    live_jobs::WorkerVersion,
    queue::requests::{Labels, PollKind, Presence, REPOLL_TIME, WorkRequest},
};

/// Beyond this many workers, those that are no longer asking are forgotten.
const WORKER_COUNT_MAX: usize = 16_384;
/// How long a silent worker's schemas stay declared. If it is busy elsewhere, a heartbeat says so by then.
const DECLARATION_LIFETIME: Duration = Duration::from_millis(limits::OPERATOR_HEARTBEAT_MS + 2_000);
/// How long the other workers may take to find a new leader after the first one has.
const ARRIVAL_TIME: Duration = Duration::from_secs(3);
/// How long [`Declared`] is reused, since computing it visits every worker.
const CACHE_LIFETIME: Duration = Duration::from_millis(250);

/// The schemas that the workers of a group declare.
pub(crate) struct Declared {
    pub names: BTreeSet<String>,
    /// Whether some worker may not have reached this leader yet.
    pub is_incomplete: bool,
    computed_at: Instant,
}

/// The workers that have asked this leader for jobs, by group and name.
#[derive(Default)]
pub(crate) struct KnownWorkers {
    by_group: BTreeMap<String, BTreeMap<String, KnownWorker>>,
    count: usize,
    first_asked_at: Option<Instant>,
    /// A cache, by group.
    declared: Mutex<BTreeMap<String, Arc<Declared>>>,
}

struct KnownWorker {
    owner: Arc<LeaseOwner>,
    /// Whether it is approved and ready.
    is_able: bool,
    /// Whether it gets live jobs whenever it is ready.
    is_admitted: bool,
    asked_at: Instant,
    labels: Labels,
    /// It counts as gone after this time, unless it has a lease.
    presence: Presence,
    /// Why it gets no live jobs, or only pinned ones.
    obstacle: Option<String>,
}

impl KnownWorkers {
    pub(crate) fn record(&mut self, group: &str, request: &WorkRequest, replays: &Replays) {
        let is_admitted = request.accepts_live_jobs(group, replays);
        let obstacle = match request.job_count_max {
            // It only withdraws an earlier request.
            0 if request.not_ready.is_empty() => return,
            0 => Some(format!("the worker {} is not ready: {}", request.owner.worker, request.not_ready)),
            _ => Some(refusal(group, request, replays)).filter(|reason| !reason.is_empty()),
        };
        let worker = KnownWorker {
            owner: request.owner.clone(),
            is_able: request.is_approved && request.job_count_max > 0,
            is_admitted,
            asked_at: request.since,
            labels: request.labels.clone(),
            presence: request.presence.clone(),
            obstacle,
        };
        let name = &request.owner.worker;
        if let Some(known) = self.by_group.get_mut(group).and_then(|workers| workers.get_mut(name)) {
            // Such a poll is sent beside the worker's long poll or watch.
            let is_outlasted = request.kind == PollKind::Next && known.presence.until() > worker.presence.until();
            let presence = if is_outlasted { &known.presence } else { &worker.presence }.clone();
            return *known = KnownWorker { presence, ..worker };
        }
        if self.count >= 2 * WORKER_COUNT_MAX {
            self.by_group
                .values_mut()
                .for_each(|workers| workers.retain(|_, known| known.presence.until() > request.since));
            self.by_group.retain(|_, workers| !workers.is_empty());
            self.count = self.by_group.values().map(BTreeMap::len).sum();
            if self.count > WORKER_COUNT_MAX {
                *self = Self::default();
            }
        }
        self.by_group.entry(group.to_owned()).or_default().insert(name.clone(), worker);
        self.count += 1;
        self.first_asked_at.get_or_insert(request.since);
        self.declared.get_mut().clear();
    }

    /// The schemas of a group's workers, including those that are busy. Locks the partition's state.
    pub(crate) fn declared(&self, replica: &Replica, group: &str) -> Arc<Declared> {
        let mut cache = self.declared.lock();
        cache.retain(|_, declared| declared.computed_at.elapsed() < CACHE_LIFETIME);
        cache.entry(group.to_owned()).or_insert_with(|| Arc::new(self.find_declared(replica, group))).clone()
    }

    fn find_declared(&self, replica: &Replica, group: &str) -> Declared {
        let now = Instant::now();
        let workers = || self.by_group.get(group).into_iter().flat_map(BTreeMap::values);
        let mut operators = replica.services.busy_operators(&replica.topic);
        let replays = replica.replays.borrow().clone();
        let is_of = |worker: &KnownWorker, operator: &BusyOperator| {
            worker.owner.operator_id == operator.operator_id && worker.owner.operator_version == operator.version
        };
        let state = &replica.machine.lock().state;
        let leases = state.queue(group).into_iter().flat_map(|queue| queue.leases().iter());
        let mut lease_owners: BTreeSet<_> = leases.map(|(.., lease)| &lease.owner.worker).collect();
        let mut names = BTreeSet::new();
        for worker in workers() {
            let is_present = lease_owners.remove(&worker.owner.worker)
                || worker.presence.until() + DECLARATION_LIFETIME > now
                || operators.iter().any(|operator| is_of(worker, operator));
            if is_present && worker.is_admitted {
                names.extend(declared_schemas(&worker.labels.offered));
            }
        }
        let mut names: BTreeSet<_> = names.into_iter().map(str::to_owned).collect();
        // An operator that has not asked here yet belongs to the group if its type does.
        let types: BTreeSet<_> =
            workers().filter_map(|worker| Some(worker.owner.operator.split_once('@')?.0)).collect();
        operators.retain(|it| {
            let BusyOperator { operator_type, operator_id, version, .. } = it;
            let worker = WorkerVersion { group, operator_type, operator_id, version, app: "", waits: false };
            types.contains(&*it.operator_type)
                && replays.accepts_live_jobs(&worker)
                && !self.by_group.values().flat_map(BTreeMap::values).any(|worker| is_of(worker, it))
        });
        names.extend(operators.into_iter().flat_map(|operator| operator.schemas));
        let is_new_leader = self.first_asked_at.is_none_or(|first| now < first + ARRIVAL_TIME);
        Declared { names, is_incomplete: is_new_leader || !lease_owners.is_empty(), computed_at: now }
    }

    /// The workers that ask for jobs or have some, and that get live jobs or would as the canary of `promotion`.
    pub(crate) fn pools(&self, replica: &Replica, waiting: &WaitingWorkers, promotion: &Promotion) -> Vec<WorkerPool> {
        let replays = replica.replays.borrow().clone();
        let mut pools = BTreeSet::new();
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
                add(group, &it.owner, Some(&it.labels), it.is_approved, refusal(group, it, &replays).is_empty());
            }
        }
        let state = &replica.machine.lock().state;
        let leases = state.queues().flat_map(|(_, queue)| queue.leases().iter());
        let busy: BTreeSet<_> = leases.map(|(.., lease)| &lease.owner.worker).collect();
        let is_asking = |it: &KnownWorker| it.asked_at.elapsed() < REPOLL_TIME || it.presence.is_watching();
        for (group, workers) in &self.by_group {
            for it in workers.values().filter(|it| is_asking(it) || busy.contains(&it.owner.worker)) {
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

    /// Whether some worker of `TYPE@VERSION` got live jobs when it last asked. `None` if none has asked.
    pub(crate) fn admits(&self, operator: &str) -> Option<bool> {
        let workers = self.by_group.values().flat_map(BTreeMap::values);
        workers.filter(|known| &*known.owner.operator == operator).map(|known| known.is_admitted).max()
    }

    /// The groups with a worker that gets live jobs and is none of these `TYPE@VERSION`. Locks the partition's state.
    pub(crate) fn groups_served_without(&self, replica: &Replica, operators: &[String]) -> Vec<String> {
        let now = Instant::now();
        let busy = replica.services.busy_operators(&replica.topic);
        let is_other = |owner: &LeaseOwner| operators.iter().all(|it| it.as_str() != &*owner.operator);
        let serves = |known: &KnownWorker| {
            let owner = &known.owner;
            let is_busy =
                busy.iter().any(|it| it.operator_id == owner.operator_id && it.version == owner.operator_version);
            known.is_admitted && is_other(owner) && (is_busy || known.presence.until() + DECLARATION_LIFETIME > now)
        };
        let asking = self.by_group.iter().filter(|(_, workers)| workers.values().any(serves));
        let mut groups = Vec::from_iter(asking.map(|(group, _)| group.clone()));
        let shared = replica.machine.lock();
        for (group, queue) in shared.state.live_queues() {
            if queue.leases().iter().any(|(.., lease)| is_other(&lease.owner)) {
                groups.push(group.to_owned());
            }
        }
        groups
    }

    /// The groups with a worker that is asking for jobs.
    pub(crate) fn groups(&self, now: Instant) -> impl Iterator<Item = &str> {
        let is_asking =
            move |workers: &BTreeMap<_, KnownWorker>| workers.values().any(|known| known.presence.until() > now);
        self.by_group.iter().filter(move |(_, workers)| is_asking(workers)).map(|(group, _)| &**group)
    }

    /// Why a worker that has the labels in `needs` gets no live jobs.
    pub(crate) fn obstacle(&self, group: &str, needs: &str, now: Instant) -> Option<String> {
        let asking = self.by_group.get(group)?.values().filter(|known| known.presence.until() > now);
        asking.filter(|known| known.labels.meet(needs)).find_map(|known| known.obstacle.clone())
    }

    /// An operator of the group that asks for no job because its machine lacks capacity, such as a GPU.
    pub(crate) fn lacking_capacity(&self, replica: &Replica, group: &str) -> Option<BusyOperator> {
        let workers = self.by_group.get(group)?;
        let is_known = |operator: &BusyOperator| {
            let mut owners = workers.values().filter(|known| known.obstacle.is_none()).map(|known| &known.owner);
            owners.any(|owner| owner.operator_id == operator.operator_id && owner.operator_version == operator.version)
        };
        let operators = replica.services.busy_operators(&replica.topic);
        operators.into_iter().find(|operator| !operator.waits_for.is_empty() && is_known(operator))
    }

    /// The labels of a group's workers. `None` stands for one that has been busy since before this term.
    pub(crate) fn labels<'a>(&'a self, group: &str, queue: Option<&Queue>, now: Instant) -> Vec<Option<&'a Labels>> {
        let workers = self.by_group.get(group);
        let asking = workers
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter(|known| known.presence.until() > now && known.obstacle.is_none())
            .map(Some);
        let leases = queue.into_iter().flat_map(|queue| queue.leases().iter());
        let busy = leases.map(|(.., lease)| workers?.get(&lease.owner.worker));
        asking.chain(busy).map(|known| Some(&known?.labels)).collect()
    }
}

/// Why the cluster withholds live jobs from a worker. Empty if it does not.
fn refusal(group: &str, request: &WorkRequest, replays: &Replays) -> String {
    let (kind, version) =
        request.operator.as_ref().map_or(("", ""), |(kind, version)| (kind.as_str(), version.as_str()));
    match request.is_approved {
        false if kind.is_empty() => "the cluster requires approval, and the worker is not a registered operator".into(),
        false => format!(
            "the worker awaits approval: {kind}@{version} must be approved for production, and named in its token"
        ),
        true if replays.stopped.iter().any(|stopped| stopped == kind) => {
            format!("the operator is stopped; run `arqon operator resume {kind}`")
        }
        true if let Some(name) = &replays.rig_stop => {
            format!("the rig is stopped; run `{}`", OperatorStop::resume_command(name))
        }
        true if let Some(reason) = &request.group_wait => reason.clone(),
        true => request.version(group).map(|worker| worker.reason(replays)).unwrap_or_default(),
    }
}
