//! Kafka's classic groups. Each generation is copied into the consumer groups of its topics, which hold the offsets.

use arqon_proto::wire::{self, kafka_group_change::Change};
use bytes::Bytes;

use super::{ConsumerGroup, Consumers, GroupKey, Member, MemberId, own_position, owned};

/// The `protocol` of the copied members.
const PROTOCOL: &str = "kafka";

impl GroupKey {
    pub fn of(tenant: &str, topic_id: &Bytes, name: &str) -> Self {
        Self { tenant: tenant.to_owned(), topic_id: owned(topic_id), name: name.to_owned() }
    }
}

impl ConsumerGroup {
    /// Whether it has members of a Kafka group. It then has no others, and native changes have no effect.
    pub fn has_kafka_members(&self) -> bool {
        self.members.values().next().is_some_and(|member| member.protocol == PROTOCOL)
    }

    pub fn has_native_members(&self) -> bool {
        !self.members.is_empty() && !self.has_kafka_members()
    }
}

/// The subscriptions to topics that exist.
fn subscriptions(
    group: &wire::KafkaGroup,
) -> impl Iterator<Item = (GroupKey, &wire::KafkaMember, &wire::KafkaSubscription)> {
    group.members.iter().flat_map(move |member| {
        let known = member.topics.iter().filter(|topic| !topic.topic_id.is_empty());
        known.map(move |topic| (GroupKey::of(&group.tenant, &topic.topic_id, &group.name), member, topic))
    })
}

impl Consumers {
    pub fn kafka_group(&self, tenant: &str, name: &str) -> Option<&wire::KafkaGroup> {
        self.kafka.get(&(tenant.to_owned(), name.to_owned()))
    }

    pub fn kafka_groups(&self) -> impl ExactSizeIterator<Item = &wire::KafkaGroup> {
        self.kafka.values()
    }

    /// Applies a change, and returns whether it was accepted.
    pub(crate) fn apply_kafka(&mut self, change: wire::KafkaGroupChange, time_ms: u64) -> bool {
        let wire::KafkaGroupChange { tenant, name, change } = change;
        match change {
            Some(Change::Store(group)) => self.store(wire::KafkaGroup { tenant, name, time_ms, ..group }),
            Some(Change::Commit(commit)) => self.commit(&tenant, &name, &commit, time_ms),
            Some(Change::Delete(with_offsets)) => self.delete(tenant, name, with_offsets),
            None => false,
        }
    }

    fn store(&mut self, new: wire::KafkaGroup) -> bool {
        if subscriptions(&new).any(|(key, ..)| self.get(&key).is_some_and(ConsumerGroup::has_native_members)) {
            return false;
        }
        let name = (new.tenant.clone(), new.name.clone());
        let old = self.kafka.remove(&name).unwrap_or_default();
        for (key, ..) in subscriptions(&old) {
            let Some(group) = self.groups.get_mut(&key).filter(|group| group.has_kafka_members()) else { continue };
            group.members.clear();
            group.shares.values_mut().for_each(|share| share.owner = None);
            group.empty_since_ms = new.time_ms;
            self.remove_if_unused(&key);
        }
        for (key, member, topic) in subscriptions(&new) {
            let Some(id) = MemberId::new(&member.uuid) else { continue };
            let group = self.get_or_create(key, &topic.topic, topic.partition_count);
            let client = member.client_id.clone();
            let protocol = PROTOCOL.to_owned();
            let session_ms = member.session_ms;
            let version = new.generation as u64;
            group.members.insert(id, Member { client, session_ms, protocol, metadata: Bytes::new(), version });
            topic.assigned.iter().for_each(|partition| group.shares.entry(*partition).or_default().owner = Some(id));
        }
        self.kafka.insert(name, new);
        true
    }

    fn commit(&mut self, tenant: &str, name: &str, commit: &wire::KafkaCommit, time_ms: u64) -> bool {
        let key = |topic: &wire::KafkaTopicCommit| GroupKey::of(tenant, &topic.topic_id, name);
        let mut groups = commit.topics.iter().filter_map(|topic| self.get(&key(topic)));
        let is_allowed = match commit.generation {
            None => groups.all(|group| group.members.is_empty()),
            Some(generation) => {
                self.kafka_group(tenant, name).is_some_and(|group| group.generation == generation)
                    && !groups.any(ConsumerGroup::has_native_members)
            }
        };
        for topic in commit.topics.iter().filter(|_| is_allowed) {
            let group = self.get_or_create(key(topic), &topic.topic, topic.partition_count);
            group.empty_since_ms = time_ms;
            for new in &topic.partitions {
                group.shares.entry(new.partition).or_default().position = new.position.as_ref().map(own_position);
            }
            self.remove_if_unused(&key(topic));
        }
        is_allowed
    }

    fn delete(&mut self, tenant: String, name: String, with_offsets: bool) -> bool {
        let is_deleted = |key: &GroupKey| with_offsets && key.name == name && key.tenant == tenant;
        if self.kafka_group(&tenant, &name).is_some_and(|group| !group.members.is_empty())
            || self.groups.iter().any(|(key, group)| is_deleted(key) && !group.members.is_empty())
        {
            return false;
        }
        self.groups.retain(|key, _| !is_deleted(key));
        self.kafka.remove(&(tenant, name));
        true
    }

    pub(super) fn remove_if_unused(&mut self, key: &GroupKey) {
        let has_offsets = |group: &ConsumerGroup| group.shares.values().any(|share| share.position.is_some());
        if self.get(key).is_some_and(|group| group.members.is_empty() && !has_offsets(group)) {
            self.groups.remove(key);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const TOPIC_ID: Bytes = Bytes::from_static(b"id");

    fn change(change: Change) -> wire::KafkaGroupChange {
        wire::KafkaGroupChange { tenant: "lab".into(), name: "g".into(), change: Some(change) }
    }

    /// A generation in which the member with the index `n` has partition `n`.
    pub(crate) fn store(generation: i32, member_count: u8) -> wire::KafkaGroupChange {
        let member = |n: u8| {
            let assigned = vec![n.into()];
            let topics =
                vec![wire::KafkaSubscription { topic: "t".into(), topic_id: TOPIC_ID, partition_count: 2, assigned }];
            wire::KafkaMember { id: format!("m{n}"), uuid: vec![n; 16].into(), topics, ..Default::default() }
        };
        let members = (0..member_count).map(member).collect();
        change(Change::Store(wire::KafkaGroup { generation, members, stable: true, ..Default::default() }))
    }

    pub(crate) fn commit(generation: Option<i32>, offset: u64) -> wire::KafkaGroupChange {
        let position = Some(wire::ConsumerPosition { offset, metadata: "note".into(), recoveries: 0 });
        let partitions = vec![wire::ConsumerCommit { position, ..Default::default() }];
        let topics =
            vec![wire::KafkaTopicCommit { topic: "t".into(), topic_id: TOPIC_ID, partition_count: 2, partitions }];
        change(Change::Commit(wire::KafkaCommit { generation, topics }))
    }

    pub(crate) fn group(all: &Consumers) -> &ConsumerGroup {
        all.get(&GroupKey::of("lab", &TOPIC_ID, "g")).unwrap()
    }

    #[test]
    fn commits_are_fenced_by_generation() {
        let mut all = Consumers::default();
        let changes = [store(1, 1), commit(Some(1), 5), store(2, 2), commit(Some(1), 3), commit(None, 4)];
        assert_eq!(changes.map(|change| all.apply_kafka(change, 0)), [true, true, true, false, false]);
        assert_eq!((group(&all).committed(0), group(&all).assigned_count()), (Some(5), 2));
        let changes = [change(Change::Delete(true)), store(3, 0), commit(None, 4)];
        assert_eq!(changes.map(|change| all.apply_kafka(change, 0)), [false, true, true]);
        assert_eq!((group(&all).committed(0), group(&all).assigned_count()), (Some(4), 0));
    }

    #[test]
    fn native_and_kafka_members_exclude_each_other() {
        let key =
            wire::ConsumerGroupKey { tenant: "lab".into(), topic: "t".into(), topic_id: TOPIC_ID, name: "g".into() };
        let joined = vec![wire::ConsumerMember { id: vec![9; 16].into(), ..Default::default() }];
        let join = [wire::ConsumerChange { group: Some(key), joined, ..Default::default() }];
        let mut all = Consumers::default();
        all.apply_kafka(store(1, 1), 0);
        all.apply(&join, 0);
        assert!(group(&all).has_kafka_members() && group(&all).members().len() == 1);
        all.apply_kafka(store(2, 0), 0);
        all.apply(&join, 0);
        assert_eq!([store(3, 1), commit(Some(2), 1)].map(|change| all.apply_kafka(change, 0)), [false; 2]);
        assert!(group(&all).has_native_members());
    }
}
