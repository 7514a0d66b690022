//! The task that owns the Kafka groups of a partition for one term. At most one of its entries is in flight.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arqon_kafka::Code;
use arqon_proto::{
    limits,
    wire::{self, kafka_group_change::Change},
};
use arqon_raft::ProposeError;
use arqon_spine_core::state::{ConsumerGroup, Consumers, GroupKey, QueueOutcome};
use futures_util::future::OptionFuture;
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{
    GroupCaller, GroupView,
    outbox::{Name, Outbox, Reply},
    rebalance::{EMPTY, Group, TOPIC_COUNT_MAX},
};
use crate::{
    Replica,
    consumers::{
        coordinator::{CLEANUP_INTERVAL, PAUSE_MIN, TICK_INTERVAL},
        inbox::REQUEST_COUNT_MAX,
    },
    term::Leading,
};

/// How long a group without members or offsets is still listed, in milliseconds.
const EMPTY_MS_MAX: u64 = 600_000;

pub(super) type Request = Box<dyn FnOnce(&mut Coordinator) + Send>;

pub(super) struct Coordinator {
    replica: Arc<Replica>,
    /// The groups that have members, or expect one.
    groups: BTreeMap<Name, Group>,
    outbox: Outbox,
}

impl GroupCaller {
    fn name(&self) -> Name {
        (self.session.tenant.clone(), self.group.clone())
    }

    fn key(&self, topic_id: &bytes::Bytes) -> GroupKey {
        GroupKey::of(&self.session.tenant, topic_id, &self.group)
    }

    /// The topics whose readers own the group.
    fn owner_topics(&self, all: &Consumers) -> Vec<String> {
        let tenant = &self.session.tenant;
        if let Some(stored) = all.kafka_group(tenant, &self.group).filter(|it| !it.topics.is_empty()) {
            return stored.topics.clone();
        }
        // It may have offsets without ever having had members, as after a migration.
        let named = all.iter().filter(|(key, _)| key.name == self.group && key.tenant == *tenant);
        let idle = named.filter(|(_, group)| !group.has_native_members());
        idle.map(|(_, group)| group.topic.clone()).take(TOPIC_COUNT_MAX).collect()
    }

    /// Whether the group may get offsets for these topics, given by id and partition count.
    fn has_room<'a>(&self, all: &Consumers, topics: impl Iterator<Item = (&'a bytes::Bytes, u32)>) -> bool {
        let new: Vec<_> =
            topics.filter(|(id, _)| all.get(&self.key(id)).is_none()).map(|(_, count)| count as usize).collect();
        new.is_empty() || all.has_room(new.len(), new.iter().sum())
    }
}

impl Coordinator {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        let shared = replica.machine.lock();
        let stored = shared.state.consumers().kafka_groups().filter(|group| !group.members.is_empty());
        let groups = stored.map(|group| Group::new(group.clone(), Instant::now())).map(|it| (it.name(), it)).collect();
        drop(shared);
        Self { replica, groups, outbox: Outbox::default() }
    }

    pub(super) async fn run(mut self, leading: &Leading, mut requests: mpsc::Receiver<Request>) -> ProposeError {
        let mut in_flight = None;
        let mut tick_at = None;
        let mut cleanup_at = Instant::now() + CLEANUP_INTERVAL;
        loop {
            if in_flight.is_none() && self.outbox.len() > 0 {
                let record = wire::ControlRecord { kafka_groups: self.outbox.take_changes(), ..Default::default() };
                in_flight = Some(Box::pin(leading.propose(record)));
            }
            tick_at = tick_at.or_else(|| (!self.groups.is_empty()).then(|| Instant::now() + TICK_INTERVAL));
            tokio::select! {
                biased;
                Some(outcome) = OptionFuture::from(in_flight.as_mut()) => {
                    in_flight = None;
                    let outcome = match outcome {
                        Ok(applied) => QueueOutcome::decode(applied.outcome).expect("this process encoded it"),
                        Err(failure) => return failure,
                    };
                    if !outcome.accepted_kafka_changes.into_iter().all(|is_accepted| self.outbox.applied(is_accepted)) {
                        return ProposeError::Stopped("a native member joined a Kafka group first".into());
                    }
                }
                Some(()) = OptionFuture::from(tick_at.map(sleep_until)) => {
                    let pause = tick_at.take().map(|at| at.elapsed()).filter(|late| *late > PAUSE_MIN);
                    self.groups.retain(|_, group| {
                        group.tick(Instant::now(), pause.unwrap_or_default(), &mut self.outbox);
                        !group.is_idle()
                    });
                }
                () = sleep_until(cleanup_at) => {
                    self.delete_unused();
                    cleanup_at = Instant::now() + CLEANUP_INTERVAL;
                }
                request = requests.recv(), if self.outbox.len() < REQUEST_COUNT_MAX => match request {
                    Some(request) => request(&mut self),
                    None => return ProposeError::Stopped("another task took over".into()),
                },
            }
        }
    }

    /// Calls `act` with the caller's group, which is empty if it does not exist.
    pub(super) fn with_group<T>(&mut self, caller: &GroupCaller, act: impl FnOnce(&mut Group, &mut Outbox) -> T) -> T {
        let group = self.groups.entry(caller.name()).or_insert_with(|| {
            // The stored members may be ones whose removal is in flight.
            let (tenant, name) = caller.name();
            let shared = self.replica.machine.lock();
            let stored = shared.state.consumers().kafka_group(&tenant, &name);
            let generation = stored.map_or(0, |group| group.generation);
            let topics = caller.owner_topics(shared.state.consumers());
            Group::new(
                wire::KafkaGroup { tenant, name, generation, topics, stable: true, ..Default::default() },
                Instant::now(),
            )
        });
        let result = act(group, &mut self.outbox);
        if group.is_idle() {
            self.groups.remove(&caller.name());
        }
        result
    }

    /// The checks that concern other groups.
    pub(super) fn check_join(&self, caller: &GroupCaller, member: &wire::KafkaMember) -> Result<(), Code> {
        let shared = self.replica.machine.lock();
        let all = shared.state.consumers();
        let mut groups = member.topics.iter().filter_map(|topic| all.get(&caller.key(&topic.topic_id)));
        if groups.any(ConsumerGroup::has_native_members) {
            return Err(Code::InconsistentGroupProtocol);
        }
        let has_room_for_group = || {
            let exists = all.kafka_group(&caller.session.tenant, &caller.group).is_some();
            (exists || self.groups.len().max(all.kafka_groups().len()) < limits::CONSUMER_GROUP_COUNT_MAX)
                && self.groups.values().map(Group::size).sum::<usize>() < limits::KAFKA_GROUP_SIZE_TOTAL
        };
        let topics = member.topics.iter().map(|topic| (&topic.topic_id, topic.partition_count));
        // Ordinary members must be able to join again when the partition is full.
        let is_known = !caller.member.is_empty() && member.encoded_len() <= limits::CONSUMER_METADATA_SIZE_MAX;
        if caller.has_room(all, topics) && (is_known || has_room_for_group()) {
            Ok(())
        } else {
            Err(Code::GroupMaxSizeReached)
        }
    }

    pub(super) fn commit(&mut self, caller: &GroupCaller, topics: Vec<wire::KafkaTopicCommit>, reply: Reply<()>) {
        let generation = (caller.generation >= 0 || !caller.member.is_empty()).then_some(caller.generation);
        let commit = wire::KafkaCommit { generation, topics };
        let topics = commit.topics.iter().map(|topic| (&topic.topic_id, topic.partition_count));
        let has_room = caller.has_room(self.replica.machine.lock().state.consumers(), topics);
        let checked = match generation {
            _ if !has_room || commit.encoded_len() > limits::KAFKA_GROUP_SIZE_MAX => Err(Code::InvalidCommitOffsetSize),
            Some(_) => self.with_group(caller, |group, _| group.check_commit(caller, Instant::now())),
            None => Ok(()),
        };
        match checked {
            Ok(()) => self.outbox.change(caller.name(), Change::Commit(commit), Some((reply, Code::UnknownMemberId))),
            refused => self.outbox.respond(reply, refused),
        }
    }

    pub(super) fn delete(&mut self, name: Name, reply: Reply<()>) {
        self.outbox.change(name, Change::Delete(true), Some((reply, Code::NonEmptyGroup)));
    }

    pub(super) fn view(&self, tenant: &str, name: Option<&str>) -> BTreeMap<String, GroupView> {
        let is_wanted = |of: &str, group: &str| name.is_none_or(|name| name == group) && of == tenant;
        let shared = self.replica.machine.lock();
        let mut views = BTreeMap::<_, GroupView>::new();
        let all = shared.state.consumers();
        for stored in all.kafka_groups().filter(|group| is_wanted(&group.tenant, &group.name)) {
            let live = self.groups.get(&(stored.tenant.clone(), stored.name.clone())).filter(|group| group.size() > 0);
            let empty = || (wire::KafkaGroup { members: Vec::new(), ..stored.clone() }, EMPTY);
            views.entry(stored.name.clone()).or_default().kafka =
                Some(live.map_or_else(empty, |it| (it.to_wire(), it.state())));
        }
        for (key, group) in all.iter().filter(|(key, _)| is_wanted(&key.tenant, &key.name)) {
            views.entry(key.name.clone()).or_default().topics.push((key.clone(), group.clone()));
        }
        views
    }

    /// A group stays its owners' while it has offsets for their topics. Those expire as the offsets of native groups do.
    fn delete_unused(&mut self) {
        let before_ms = self.replica.services.held_time_ms().saturating_sub(EMPTY_MS_MAX);
        let shared = self.replica.machine.lock();
        let all = shared.state.consumers();
        let used: BTreeSet<_> = all.iter().map(|(key, group)| (&key.tenant, &key.name, &group.topic)).collect();
        for group in all.kafka_groups() {
            let has_offsets = group.topics.iter().any(|topic| used.contains(&(&group.tenant, &group.name, topic)));
            let name = (group.tenant.clone(), group.name.clone());
            if group.time_ms < before_ms && !has_offsets {
                match self.groups.get_mut(&name) {
                    Some(live) => live.pass_to_guests(&mut self.outbox),
                    None => self.outbox.change(name, Change::Delete(false), None),
                }
            }
        }
    }
}
