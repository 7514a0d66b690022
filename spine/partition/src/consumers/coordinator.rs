//! The coordinator task: batches the changes of all groups into control entries, with at most one entry in flight.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::{limits, wire};
use arqon_raft::{Applied, ProposeError};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::{ConsumerGroup, GroupKey, MemberId, QueueOutcome},
};
use futures_util::{
    StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    ENTRY_SIZE_MAX,
    live_group::{LiveGroup, Poll, Reply, Waiter, in_use},
};
use crate::{Replica, error::overloaded, term::Leading};

/// Resolution of session and poll timeouts.
pub(super) const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A tick this late means that the node itself stalled, not the members.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How often to check for unused groups.
pub(super) const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Longest poll. Shorter than the timeout of requests between nodes.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A request to the coordinator task.
pub(super) enum Request {
    Sync { request: Box<wire::SyncConsumerRequest>, reply: Reply<wire::ConsumerAssignment> },
    Change { request: wire::ChangeConsumersRequest, reply: Reply<u32> },
}

type Lookup = BoxFuture<'static, (GroupKey, Vec<wire::PartitionStatus>)>;

/// Asks for the layouts of the group's topic, if the group needs them now.
fn look_up(replica: &Replica, key: &GroupKey, live: &mut LiveGroup, group: Option<&ConsumerGroup>) -> Option<Lookup> {
    let group = group.filter(|group| live.take_layouts_due(group, Instant::now()))?;
    let services = replica.services.clone();
    let key = key.clone();
    let topic = group.topic.clone();
    Some(Box::pin(async move {
        let leaders = services.leader_statuses(&key.tenant, &topic).await;
        (key, leaders)
    }))
}

fn too_many_groups(replica: &Replica) -> Error {
    let message = format!(
        "too many consumer groups: {} is limited to {} groups and {} offsets; delete unused groups",
        replica.name(),
        limits::CONSUMER_GROUP_COUNT_MAX,
        limits::CONSUMER_POSITION_COUNT_MAX
    );
    invalid("group", message)
}

/// The in-flight entry and the requests waiting for it.
struct InFlightEntry {
    outcome: BoxFuture<'static, Result<Applied, ProposeError>>,
    waiters: Vec<(GroupKey, Vec<Waiter>)>,
}

/// The coordinator's state for all groups. Discarded when an entry fails.
pub(super) struct Coordinator<'a> {
    replica: &'a Replica,
    leading: &'a Leading,
    /// Groups that have members or pending changes.
    groups: BTreeMap<GroupKey, LiveGroup>,
    /// Groups with changes to write.
    changing: BTreeSet<GroupKey>,
    in_flight: Option<InFlightEntry>,
    /// Requests for the layouts of topics, for the groups that have waiting partitions.
    lookups: FuturesUnordered<Lookup>,
}

impl<'a> Coordinator<'a> {
    pub(super) fn new(replica: &'a Replica, leading: &'a Leading) -> Self {
        let now = Instant::now();
        let shared = replica.machine.lock();
        let known = shared.state.consumers().iter().filter(|(_, group)| group.has_native_members());
        let groups = known.map(|(key, group)| (key.clone(), LiveGroup::new(group, now))).collect();
        drop(shared);
        Self { replica, leading, groups, changing: BTreeSet::new(), in_flight: None, lookups: FuturesUnordered::new() }
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<Request>) -> ProposeError {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_tick = Instant::now();
        let mut cleanup_at = Instant::now() + CLEANUP_INTERVAL;
        loop {
            self.propose_changes();
            let was_idle = self.groups.is_empty();
            tokio::select! {
                Some(outcome) = OptionFuture::from(self.in_flight.as_mut().map(|in_flight| &mut in_flight.outcome)) => {
                    let waiters = self.in_flight.take().map(|in_flight| in_flight.waiters).unwrap_or_default();
                    match outcome {
                        Ok(applied) => self.on_entry_outcome(applied, waiters),
                        Err(failure) => return failure,
                    }
                }
                Some((key, leaders)) = self.lookups.next() => self.on_layouts(key, leaders),
                request = requests.recv() => match request {
                    Some(request) => {
                        self.take(request);
                        while let Ok(more) = requests.try_recv() {
                            self.take(more);
                        }
                    }
                    None => return ProposeError::Stopped("another task took over".into()),
                },
                _ = ticks.tick(), if !self.groups.is_empty() => {
                    let now = Instant::now();
                    let pause = now.saturating_duration_since(last_tick);
                    last_tick = now;
                    self.tick(now, if pause > PAUSE_MIN { pause } else { Duration::ZERO });
                }
                () = tokio::time::sleep_until(cleanup_at) => {
                    self.delete_unused();
                    cleanup_at = Instant::now() + CLEANUP_INTERVAL;
                }
            }
            if was_idle {
                // No ticks ran in the meantime, so this gap is not a stall.
                last_tick = Instant::now();
                ticks.reset();
            }
        }
    }

    fn take(&mut self, request: Request) {
        match request {
            Request::Sync { request, reply } => self.sync(&request, reply),
            Request::Change { request, reply } if request.restored_recoveries > 0 => self.restore(&request, reply),
            Request::Change { request, reply } => self.change(&request, reply),
        }
    }

    fn sync(&mut self, request: &wire::SyncConsumerRequest, reply: Reply<wire::ConsumerAssignment>) {
        let (Some(key), Some(sync)) = (&request.key, &request.sync) else { return };
        let Some(member) = MemberId::new(&sync.member) else { return };
        let key = GroupKey::new(key);
        let now = Instant::now();
        let shared = self.replica.machine.lock();
        let all = shared.state.consumers();
        let group = all.get(&key);
        if group.is_some_and(ConsumerGroup::has_kafka_members) {
            let message =
                format_args!("group {:?} is in use by Kafka clients; stop them, or use another group", key.name);
            let _ = reply.send(Err(invalid("group", message)));
            return;
        }
        if group.is_none() && sync.joining && !all.has_room(self.changing.len() + 1, request.partition_count as usize) {
            let _ = reply.send(Err(too_many_groups(self.replica)));
            return;
        }
        let wait = Duration::from_millis(u64::from(sync.wait_ms)).min(WAIT_MAX);
        let poll = Poll { member, known: sync.known, due: now + wait, reply };
        let live = self.groups.entry(key.clone()).or_default();
        if live.sync(request, poll, group, now) {
            self.changing.insert(key);
        } else if live.is_idle() {
            self.groups.remove(&key);
        }
    }

    fn change(&mut self, request: &wire::ChangeConsumersRequest, reply: Reply<u32>) {
        let Some(named) = &request.key else { return };
        let key = GroupKey::new(named);
        let shared = self.replica.machine.lock();
        let group = shared.state.consumers().get(&key);
        let rejection = match group {
            None => {
                let message = format!("group {:?} of {} does not exist", named.name, named.topic);
                Some(error(ErrorKind::NotFound, message).about(named.name.clone()))
            }
            Some(group) if request.force && !group.has_kafka_members() => None,
            group => in_use(group),
        };
        let is_busy = || self.changing.contains(&key).then(|| overloaded("another change to the group is in progress"));
        if let Some(cause) = rejection.or_else(is_busy) {
            let _ = reply.send(Err(cause));
            return;
        }
        let known = group.map_or(0, |group| group.shares().filter(|(_, share)| share.position.is_some()).count());
        let count = if request.resets.is_empty() { known } else { request.resets.len() } as u32;
        self.groups.entry(key.clone()).or_default().change(request, Waiter::Change { count, reply });
        self.changing.insert(key);
    }

    /// Gives a group its offsets from a backup. Its members are from before the deletion, and cannot block that.
    fn restore(&mut self, request: &wire::ChangeConsumersRequest, reply: Reply<u32>) {
        let Some(key) = request.key.as_ref().map(GroupKey::new) else { return };
        let shared = self.replica.machine.lock();
        let all = shared.state.consumers();
        let answer = match all.get(&key) {
            _ if self.is_changing(&key) => Err(overloaded("another change to the group is in progress")),
            Some(group) if group.recoveries() >= request.restored_recoveries => Ok(0),
            None if !all.has_room(self.changing.len() + 1, request.resets.len()) => Err(too_many_groups(self.replica)),
            _ => {
                let waiter = Waiter::Restore { count: request.resets.len() as u32, reply };
                self.groups.entry(key.clone()).or_default().change(request, waiter);
                self.changing.insert(key);
                return;
            }
        };
        let _ = reply.send(answer);
    }

    /// Whether the group has a change that is not applied yet.
    fn is_changing(&self, key: &GroupKey) -> bool {
        let mut in_flight = self.in_flight.iter().flat_map(|entry| &entry.waiters);
        self.changing.contains(key) || in_flight.any(|(changed, _)| changed == key)
    }

    /// Proposes the pending changes, unless an entry is in flight.
    fn propose_changes(&mut self) {
        if self.in_flight.is_some() || self.changing.is_empty() {
            return;
        }
        let mut size = 0;
        let mut consumers = Vec::new();
        let mut waiters = Vec::new();
        let shared = self.replica.machine.lock();
        while size < ENTRY_SIZE_MAX
            && let Some(key) = self.changing.pop_first()
        {
            let Some(live) = self.groups.get_mut(&key) else { continue };
            let change = live.take_change(&key, shared.state.consumers().get(&key));
            size += change.encoded_len();
            consumers.push(change);
            waiters.push((key, std::mem::take(&mut live.waiters)));
        }
        drop(shared);
        let record = wire::ControlRecord { consumers, ..Default::default() };
        self.in_flight = Some(InFlightEntry { outcome: Box::pin(self.leading.propose(record)), waiters });
    }

    fn on_entry_outcome(&mut self, applied: Applied, waiters: Vec<(GroupKey, Vec<Waiter>)>) {
        let outcome = QueueOutcome::decode(applied.outcome).expect("the state machine of this process encoded it");
        let mut refused = outcome.refused_commits.into_iter();
        let now = Instant::now();
        let shared = self.replica.machine.lock();
        for (key, waiters) in waiters {
            let live = self.groups.entry(key.clone()).or_default();
            let group = shared.state.consumers().get(&key);
            waiters.into_iter().for_each(|waiter| live.settle(waiter, group, &mut refused, now));
            live.respond_to_polls(group, now);
            self.lookups.extend(look_up(self.replica, &key, live, group));
            if live.is_idle() {
                self.groups.remove(&key);
            }
        }
    }

    fn on_layouts(&mut self, key: GroupKey, leaders: Vec<wire::PartitionStatus>) {
        let shared = self.replica.machine.lock();
        let group = shared.state.consumers().get(&key);
        if self.groups.get_mut(&key).is_some_and(|live| live.set_layouts(leaders, group)) {
            self.changing.insert(key);
        }
    }

    fn tick(&mut self, now: Instant, pause: Duration) {
        let shared = self.replica.machine.lock();
        for (key, live) in &mut self.groups {
            let group = shared.state.consumers().get(key);
            self.lookups.extend(look_up(self.replica, key, live, group));
            if live.tick(group, now, pause) {
                self.changing.insert(key.clone());
            }
        }
    }

    /// Deletes groups that have had no members for a week or whose topic was deleted.
    fn delete_unused(&mut self) {
        let services = &self.replica.services;
        let now_ms =
            if self.replica.may_expire() && services.are_settings_confirmed() { services.held_time_ms() } else { 0 };
        // A group with more recoveries is from a restore that this node has yet to hear of.
        let deleted_recoveries = services.deleted_recoveries().unwrap_or(u32::MAX);
        let shared = self.replica.machine.lock();
        for (key, group) in shared.state.consumers().iter().filter(|(_, group)| group.members().len() == 0) {
            let is_old = group.empty_since_ms.saturating_add(limits::CONSUMER_GROUP_EXPIRY_MS) < now_ms;
            let is_orphaned = group.recoveries() <= deleted_recoveries
                && services.is_topic_deleted(&key.tenant, &group.topic, &key.topic_id);
            if (is_old || is_orphaned) && !self.is_changing(key) {
                self.groups.entry(key.clone()).or_default().forget(key, &group.topic);
                self.changing.insert(key.clone());
            }
        }
    }
}
