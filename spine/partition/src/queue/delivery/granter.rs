//! The leader's state for grants: who waits for jobs, and what the choice of jobs remembers between entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
};

use arqon_proto::{
    Batch, Offset,
    wire::{self, queue_command::Command},
};
use arqon_spine_core::{error::Error, state::REPLAY_GROUP, tenants::QueueSlots};
use tokio::time::Instant;

use super::{
    grants::{self, Grants, Skipped},
    known_workers::KnownWorkers,
    new_groups::has_started,
    schema_routing::SchemaRouting,
    waiting::{WATCH_TICKET_MIN, WaitingWorkers},
    wakeups::Wakeups,
};
use crate::{
    Replica,
    error::overloaded,
    queue::{
        dispatch::{Dispatcher, earlier, split::Split},
        entry::{Assignment, Entry, Waiter},
        inspection::explain::{self, GroupFacts, WaitingJob},
        leases::{
            resent::ResentRequests,
            timers::{GroupTimers, Timers},
        },
        replays::ReplayDelivery,
        requests::{AddGroup, WorkRequest},
        rig::RigKeeper,
    },
};

/// Workers that may wait for jobs at once.
const WAITING_COUNT_MAX: usize = 10_000;

/// Batches of jobs that are in memory for the grants of an entry.
#[derive(Default)]
pub(crate) struct Loaded {
    pub committed: Vec<Batch>,
    /// The jobs in the entry itself.
    pub offered: Option<Batch>,
}

/// Adds grants to the entries of one term.
pub(crate) struct Granter<'a> {
    replica: &'a Replica,
    pub workers: WaitingWorkers,
    known_workers: KnownWorkers,
    resent: ResentRequests,
    wakeups: Wakeups,
    /// The groups that the next entry creates.
    pub new_groups: Vec<AddGroup>,
    /// For the groups that have routing, fairness or limits.
    dispatchers: BTreeMap<String, Dispatcher>,
    pub replays: ReplayDelivery<'a>,
    /// When a limit will allow the waiting workers more jobs.
    pub wake_at: Option<Instant>,
    pub slots: QueueSlots,
    /// Whether the tenant's quota kept a job from a worker in the last entry.
    lacks_slots: bool,
    /// The last group that got jobs while slots were short. The groups after it go first next time.
    last_served: String,
    /// This partition's share of the gauge of leased jobs.
    leased_count: i64,
}

impl<'a> Granter<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self {
            replica,
            workers: WaitingWorkers::default(),
            known_workers: KnownWorkers::default(),
            resent: ResentRequests::default(),
            wakeups: Wakeups::default(),
            new_groups: Vec::new(),
            dispatchers: BTreeMap::new(),
            replays: ReplayDelivery::new(replica),
            wake_at: None,
            slots: QueueSlots::new(replica.services.quotas(&replica.topic.tenant)),
            lacks_slots: false,
            last_served: String::new(),
            leased_count: 0,
        }
    }

    /// Queues a worker's request for the next entry.
    pub(crate) fn accept(&mut self, group: String, waiting: WorkRequest) {
        if self.workers.count() >= WAITING_COUNT_MAX {
            let name = self.replica.name();
            return waiting.reject(overloaded(format_args!("too many workers are waiting for jobs from {name}")));
        }
        self.resent.add(&waiting.owner);
        self.known_workers.record(&group, &waiting, &self.replica.replays.borrow());
        if waiting.job_count_max == 0 {
            waiting.respond_empty(self.replica, false);
        } else {
            self.workers.join(group, waiting);
        }
    }

    /// Responds to polls that have timed out.
    pub(crate) fn expire_polls(&mut self, now: Instant) {
        for waiting in self.workers.remove_due(now) {
            // Only a poll keeps its place in the queue for the tenant's slots, or learns why it gets no jobs.
            let is_admitted = waiting.is_approved && waiting.group_wait.is_none();
            let can_watch = !self.lacks_slots && is_admitted && !self.replica.topic.exclusive;
            waiting.respond_empty(self.replica, can_watch);
        }
    }

    pub(crate) fn reject_workers(&mut self, cause: &Error) {
        self.workers.take_all().for_each(|waiting| waiting.reject(cause.clone()));
    }

    /// See [`ResentRequests::revoke_abandoned`].
    pub(crate) fn revoke_abandoned(&mut self, timers: &mut Timers<'_>, now: Instant) {
        self.resent.revoke_abandoned(self.replica, &mut self.workers, timers, now);
    }

    /// Whether the choice of jobs is independent of the current leases. Limits and replays count them, and a resent
    /// request revokes some.
    pub(crate) fn ignores_leases(&self) -> bool {
        self.dispatchers.keys().all(|group| group == REPLAY_GROUP)
            && self.resent.is_empty()
            && self.replica.replays.borrow().running.is_empty()
    }

    pub(crate) fn may_grant(&self, rig: Option<&RigKeeper<'_>>) -> bool {
        self.workers.count() > 0 && rig.is_none_or(RigKeeper::is_free)
    }

    /// Forgets which jobs were chosen, because their entry was not written.
    pub(crate) fn rewind(&mut self, timers: &mut Timers<'_>) {
        self.replays.rewind(timers);
        self.dispatchers.values_mut().for_each(Dispatcher::rewind);
    }

    pub(crate) fn forget_group(&mut self, group: &str) {
        self.dispatchers.remove(group);
    }

    pub(crate) fn set_leased_count(&mut self, count: i64) {
        let change = count - self.leased_count;
        self.leased_count = count;
        self.slots.set_running(count as u64);
        self.replica.metrics.leased_count.fetch_add(change, Relaxed);
    }

    /// See [`KnownWorkers::pools`].
    pub(crate) fn pools(&self, promotion: &wire::Promotion) -> Vec<wire::WorkerPool> {
        self.known_workers.pools(self.replica, &self.workers, promotion)
    }

    /// See [`KnownWorkers::groups_served_without`].
    pub(crate) fn groups_served_without(&self, operators: &[String]) -> Vec<String> {
        self.known_workers.groups_served_without(self.replica, operators)
    }

    /// See [`KnownWorkers::admits`].
    pub(crate) fn admits(&self, operator: &str) -> Option<bool> {
        self.known_workers.admits(operator)
    }

    /// Why each group that may run the job is not running it. Without any group, the only answer has an empty name.
    pub(crate) fn explain(
        &self,
        job: &WaitingJob,
        timers: &Timers<'_>,
        rig: Option<&RigKeeper<'_>>,
    ) -> Vec<(String, wire::JobWait)> {
        let live = Vec::from_iter(self.replica.machine.lock().state.live_queues().map(|(group, _)| group.to_owned()));
        let mut groups: BTreeSet<&str> =
            live.iter().map(String::as_str).chain(self.known_workers.groups(Instant::now())).collect();
        groups.extend(groups.is_empty().then_some(""));
        let replays = self.replica.replays.borrow().clone();
        let explain_for = |name: &str| {
            let routing = SchemaRouting::new(self.replica, name, &self.known_workers);
            routing.load();
            let split = Split::of(&self.replica.replays.borrow(), &self.replica.topic.name, name);
            let state = &self.replica.machine.lock().state;
            let facts = GroupFacts {
                routing: &routing,
                removed: &replays.removed_queues,
                split: &split,
                name,
                workers: &self.known_workers,
                timers: timers.by_group.get(name),
                dispatcher: self.dispatchers.get(name),
                lacks_slots: self.lacks_slots,
                rig,
            };
            (name.to_owned(), explain::explain(self.replica, state, &facts, job))
        };
        groups.into_iter().map(explain_for).collect()
    }
}

// Adding to an entry.
impl Granter<'_> {
    pub(crate) fn add_new_groups(&mut self, entry: &mut Entry) {
        let mut grants = None;
        for AddGroup { group, ended, is_named, reply } in std::mem::take(&mut self.new_groups) {
            let grants = grants.get_or_insert_with(|| Grants::new(self.replica, Vec::new(), BTreeSet::new(), &[]));
            match grants.create_queue(&group, ended, is_named) {
                Ok(Some(pass)) => entry.add(&group, Command::Pass(pass), Waiter::Create(reply)),
                outcome => drop(reply.send(outcome.map(|_| false))),
            }
        }
    }

    /// Reads the next jobs of the waiting groups, if that needs the disk.
    pub(crate) async fn preload(&mut self, timers: &mut Timers<'_>) -> Loaded {
        let mut loaded = Loaded::default();
        for offset in self.next_jobs(timers) {
            loaded.committed.extend(grants::preload(self.replica, offset).await);
        }
        loaded
    }

    /// The next offset of each group that has waiting workers.
    fn next_jobs(&self, timers: &mut Timers<'_>) -> BTreeSet<Offset> {
        let log_start = self.replica.queue_start();
        let shared = self.replica.machine.lock();
        let mut next_of = |group: &String| {
            let group_timers = timers.by_group.get_mut(group);
            let (ahead, scanned) =
                group_timers.map_or((None, 0), |group_timers| (group_timers.read_ahead.take(), group_timers.scanned));
            let ordinary = shared.state.queue(group).map(|queue| Offset(queue.next().max(scanned)));
            ahead.or(ordinary).unwrap_or(log_start)
        };
        self.workers.by_group.keys().map(|group| next_of(group).max(log_start)).collect()
    }

    /// Grants as many jobs as the tenant's quota allows.
    pub(crate) fn add_grants(
        &mut self,
        Loaded { committed, offered }: Loaded,
        entry: &mut Entry,
        timers: &mut Timers<'_>,
        rig: Option<&mut RigKeeper<'_>>,
    ) {
        let slot_count = self.slots.reserve();
        self.lacks_slots = false;
        if !self.may_grant(rig.as_deref()) || !entry.has_capacity() {
            return self.slots.settle(0, false);
        }
        let mut grants = Grants::new(self.replica, committed, entry.withdrawn(), &entry.record.queue);
        grants.slot_count = slot_count;
        grants.wake_count = self.wakeups.count();
        offered.into_iter().for_each(|batch| grants.add_offered(batch));
        if let Some(rig) = &rig {
            grants.allowed_count = 1;
            grants.paused_groups = rig.paused_groups();
        }
        let mut served = self.serve_live(&mut grants, timers);
        let workers = &mut self.workers.by_group;
        for (ticket, replayed) in self.replays.serve(&mut grants, workers, timers, &mut self.dispatchers, &served) {
            self.workers.remove(ticket);
            served.push(replayed);
        }
        self.workers.by_group.retain(|_, worker_queue| !worker_queue.is_empty());
        self.lacks_slots = grants.lacks_slots;
        self.wake_watches(std::mem::take(&mut grants.ready_watches), &served);
        self.wake_at = earlier(grants.wake_at, self.wakeups.due);
        self.slots.settle(slot_count - grants.slot_count, grants.lacks_slots);
        let skipped = grants.take_skipped();
        grants.read_ahead();
        add_commands(entry, served, skipped, rig);
    }

    fn wake_watches(&mut self, mut tickets: Vec<u64>, served: &[Assignment]) {
        let now = Instant::now();
        if !self.wakeups.wakes_ready(!tickets.is_empty(), !served.is_empty(), now) {
            tickets.clear();
            if !served.is_empty() && self.wakeups.shares(now) {
                let queues = served.iter().filter_map(|served| self.workers.by_group.get(&served.worker_group));
                tickets.extend(queues.filter_map(|queue| Some(*queue.range(WATCH_TICKET_MIN..).next()?.0)));
            }
        }
        for watch in tickets.into_iter().filter_map(|ticket| self.workers.remove(ticket)) {
            watch.respond_empty(self.replica, false);
        }
    }

    fn serve_live(&mut self, grants: &mut Grants<'_>, timers: &mut Timers<'_>) -> Vec<Assignment> {
        let mut served = Vec::new();
        let WaitingWorkers { by_group, polls, group_of, .. } = &mut self.workers;
        self.dispatchers.retain(|group, _| {
            group == REPLAY_GROUP || by_group.contains_key(group) || timers.by_group.contains_key(group)
        });
        let mut groups: Vec<_> = by_group.iter_mut().collect();
        let first = groups.partition_point(|(group, _)| **group <= self.last_served);
        groups.rotate_left(first);
        for (group, worker_queue) in groups {
            if !has_started(self.replica, group) {
                // Its group was deleted or its version promoted during the poll. The next one may start the group.
                let replays = self.replica.replays.borrow().clone();
                for (ticket, waiting) in worker_queue.extract_if(.., |_, it| it.accepts_live_jobs(group, &replays)) {
                    polls.remove(ticket);
                    group_of.remove(&ticket);
                    waiting.respond_empty(self.replica, false);
                }
                continue;
            }
            let mut no_timers = GroupTimers::default();
            let group_timers = timers.by_group.get_mut(group).unwrap_or(&mut no_timers);
            let routing = SchemaRouting::new(self.replica, group, &self.known_workers);
            for (ticket, waiting, granted) in
                grants.grant_live_jobs(group, &routing, worker_queue, group_timers, &mut self.dispatchers)
            {
                polls.remove(ticket);
                group_of.remove(&ticket);
                match granted {
                    Ok(granted) => {
                        served.push(Assignment { group: group.clone(), worker_group: group.clone(), waiting, granted })
                    }
                    Err(cause) => waiting.reject(cause),
                }
            }
        }
        if let Some(last) = served.last().filter(|_| grants.lacks_slots) {
            self.last_served.clone_from(&last.group);
        }
        served
    }
}

/// Grants advance past skipped jobs, so those are recorded first.
fn add_commands(entry: &mut Entry, served: Vec<Assignment>, mut skipped: Skipped, mut rig: Option<&mut RigKeeper<'_>>) {
    let passes = std::mem::take(&mut skipped.passes);
    // A group's first grant may be the command that creates its queue.
    let is_served = |group: &String| served.iter().any(|served| served.group == *group);
    let held = std::mem::take(&mut skipped.held);
    let (mut held, others): (BTreeMap<_, _>, _) = held.into_iter().partition(|(group, _)| is_served(group));
    skipped.held = others;
    entry.add_skipped(skipped);
    for served in served {
        let group = served.group.clone();
        let mut command = served.granted.command(&served.waiting.owner);
        command.ordered.extend(held.remove(&group).unwrap_or_default());
        rig.iter_mut().for_each(|rig| rig.acquire(&served, entry, Instant::now()));
        entry.add(&group, Command::Grant(command), Waiter::Grant(Box::new(served)));
    }
    for (group, pass) in passes {
        entry.add_internal(&group, Command::Pass(pass));
    }
}
