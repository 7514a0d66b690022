//! The consumer groups that this partition coordinates: their members, partition assignments and committed offsets.
//!
//! ```text
//!                 assigned                     returned, or the owner left
//!   unowned ─────────────────► owner ◄───────────────────────────────┐
//!                                │ assigned to another member        │
//!                                └───────────► being revoked ────────┘  the successor owns it in the next epoch
//! ```
//!
//! A commit carries the member id and epoch, so commits from a previous owner are fenced, whichever leader logged
//! them. All changes are idempotent.

pub(crate) mod kafka;

use std::{collections::BTreeMap, fmt};

use arqon_proto::{
    DecodeError, limits,
    planted::{self, Bug},
    wire,
};
use bytes::Bytes;

/// One session of one member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(u128);

impl MemberId {
    /// Returns `None` if `bytes` is not a valid id.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Identifies a group. It includes the topic id, because a topic may be re-created under the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupKey {
    pub tenant: String,
    pub topic_id: Bytes,
    pub name: String,
}

impl GroupKey {
    pub fn new(key: &wire::ConsumerGroupKey) -> Self {
        Self::of(&key.tenant, &key.topic_id, &key.name)
    }
}

/// Copies the bytes so that they do not keep the whole log entry in memory.
fn owned(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn own_position(position: &wire::ConsumerPosition) -> wire::ConsumerPosition {
    wire::ConsumerPosition { metadata: owned(&position.metadata), ..position.clone() }
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub client: String,
    pub session_ms: u32,
    protocol: String,
    metadata: Bytes,
    /// Incremented when the member's assignment changes.
    pub version: u64,
}

/// The owner and committed offset of one partition of the group's topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignment {
    pub owner: Option<MemberId>,
    pub epoch: u64,
    sequence: u64,
    /// The partition is being revoked: the owner must return it.
    pub ends: bool,
    successor: Option<MemberId>,
    pub position: Option<wire::ConsumerPosition>,
}

impl Assignment {
    /// The intended owner. `None` if the partition is unowned, or is being revoked without a successor.
    fn intended_owner(&self) -> Option<MemberId> {
        if self.ends { self.successor } else { self.owner }
    }

    fn transfer(&mut self) {
        self.owner = self.successor.take();
        self.ends = false;
        if self.owner.is_some() {
            self.epoch += 1;
            self.sequence = 0;
        }
    }
}

/// One group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerGroup {
    /// Name of its topic.
    pub topic: String,
    members: BTreeMap<MemberId, Member>,
    shares: BTreeMap<u32, Assignment>,
    pub empty_since_ms: u64,
    /// The topic's partition count when the group was created.
    pub first_partition_count: u32,
}

impl ConsumerGroup {
    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    pub fn members(&self) -> impl ExactSizeIterator<Item = (MemberId, &Member)> {
        self.members.iter().map(|(id, member)| (*id, member))
    }

    pub fn shares(&self) -> impl ExactSizeIterator<Item = (u32, &Assignment)> {
        self.shares.iter().map(|(partition, share)| (*partition, share))
    }

    /// One more than the highest partition that has an owner, or 0 if none has.
    pub fn assigned_count(&self) -> u32 {
        self.shares.iter().rfind(|(_, share)| share.owner.is_some()).map_or(0, |(last, _)| last + 1)
    }

    /// The committed offset of a partition.
    pub fn committed(&self, partition: u32) -> Option<u64> {
        Some(self.shares.get(&partition)?.position.as_ref()?.offset)
    }

    /// The highest count of recoveries among its positions.
    pub fn recoveries(&self) -> u32 {
        self.shares.values().filter_map(|share| Some(share.position.as_ref()?.recoveries)).max().unwrap_or(0)
    }

    /// Replaces all positions with those from a backup, unless the group has one in the restored log already.
    fn restore(&mut self, change: &wire::ConsumerChange, time_ms: u64) {
        if self.recoveries() < change.restored_recoveries {
            self.shares.values_mut().for_each(|share| share.position = None);
            self.first_partition_count = change.partition_count;
            self.reset(&change.resets, time_ms);
        }
    }

    fn reset(&mut self, resets: &[wire::ConsumerCommit], time_ms: u64) {
        for reset in resets {
            self.shares.entry(reset.partition).or_default().position = reset.position.as_ref().map(own_position);
        }
        self.empty_since_ms = time_ms;
    }

    /// Applies a change and returns, for each of its commits, whether it was rejected.
    pub fn apply(&mut self, change: &wire::ConsumerChange, time_ms: u64) -> Vec<bool> {
        let rejected = change.commits.iter().map(|commit| !self.commit(commit)).collect();
        for wire::ConsumerPartition { partition, epoch } in &change.returned {
            if self.shares.get(partition).is_some_and(|share| share.epoch == *epoch) {
                self.transfer(*partition);
            }
        }
        change.left.iter().filter_map(|id| MemberId::new(id)).for_each(|id| self.leave(id, time_ms));
        for joined in &change.joined {
            let Some(id) = MemberId::new(&joined.id) else { continue };
            self.members.entry(id).or_insert_with(|| Member {
                client: joined.client.clone(),
                session_ms: joined.session_ms,
                protocol: joined.protocol.clone(),
                metadata: owned(&joined.metadata),
                version: 1,
            });
        }
        for assign in &change.assigned {
            if let Some(id) = MemberId::new(&assign.member).filter(|id| self.members.contains_key(id)) {
                self.assign(assign.partition, id);
            }
        }
        if self.members.is_empty() && !change.resets.is_empty() && change.restored_recoveries == 0 {
            self.reset(&change.resets, time_ms);
        }
        rejected
    }

    /// Applies an offset commit. Returns whether the member owns the partition in that epoch.
    fn commit(&mut self, commit: &wire::ConsumerCommit) -> bool {
        let Some(share) = self.shares.get_mut(&commit.partition) else { return false };
        let is_owner = share.owner.is_some() && share.owner == MemberId::new(&commit.member);
        if !(is_owner && share.epoch == commit.epoch || planted::has(Bug::UnfencedCommit)) {
            return false;
        }
        // Ignore a retried commit that a later one has overtaken.
        if commit.sequence > share.sequence {
            share.sequence = commit.sequence;
            share.position = commit.position.as_ref().map(own_position);
        }
        true
    }

    fn leave(&mut self, id: MemberId, time_ms: u64) {
        if self.members.remove(&id).is_none() {
            return;
        }
        for share in self.shares.values_mut().filter(|share| share.successor == Some(id)) {
            share.successor = None;
        }
        let owned: Vec<u32> =
            self.shares().filter(|(_, share)| share.owner == Some(id)).map(|(partition, _)| partition).collect();
        owned.into_iter().for_each(|partition| self.transfer(partition));
        if self.members.is_empty() {
            self.empty_since_ms = time_ms;
        }
    }

    fn assign(&mut self, partition: u32, id: MemberId) {
        let share = self.shares.entry(partition).or_default();
        if share.intended_owner() == Some(id) {
            return;
        }
        share.successor = Some(id);
        if share.owner.is_none() {
            self.transfer(partition);
        } else {
            // Even if the partition is assigned back to its owner: a revocation that was announced is not undone.
            share.ends = true;
            let owner = share.owner;
            self.changed(owner);
        }
    }

    fn transfer(&mut self, partition: u32) {
        let Some(share) = self.shares.get_mut(&partition) else { return };
        let before = share.owner;
        share.transfer();
        let after = share.owner;
        self.changed(before);
        self.changed(after);
    }

    fn changed(&mut self, member: Option<MemberId>) {
        if let Some(member) = member.and_then(|id| self.members.get_mut(&id)) {
            member.version += 1;
        }
    }

    /// Plans a rebalance with the fewest moves, so that all `partition_count` partitions are assigned and the members'
    /// partition counts differ by at most one.
    pub fn plan(&self, partition_count: u32) -> Vec<wire::ConsumerAssign> {
        let count = self.assigned_count().max(partition_count);
        if self.members.is_empty() {
            return Vec::new();
        }
        let mut has: BTreeMap<MemberId, Vec<u32>> = self.members.keys().map(|id| (*id, Vec::new())).collect();
        let mut free = Vec::new();
        for partition in 0..count {
            let intended_owner = self.shares.get(&partition).and_then(Assignment::intended_owner);
            match intended_owner.and_then(|id| has.get_mut(&id)) {
                Some(partitions) => partitions.push(partition),
                None => free.push(partition),
            }
        }
        let mut by_count: Vec<(MemberId, Vec<u32>)> = has.into_iter().collect();
        // The members with the most partitions keep the remainder.
        by_count.sort_by_key(|(_, partitions)| std::cmp::Reverse(partitions.len()));
        let least = count as usize / by_count.len();
        let odd = count as usize % by_count.len();
        let quota = |rank: usize| least + usize::from(rank < odd);
        for (rank, (id, partitions)) in by_count.iter_mut().enumerate() {
            // Move first the partitions that the member is not reading yet.
            partitions.sort_by_key(|partition| self.shares.get(partition).and_then(|share| share.owner) != Some(*id));
            free.extend(partitions.drain(quota(rank).min(partitions.len())..));
        }
        free.sort_unstable_by(|one, other| other.cmp(one));
        let mut assigned = Vec::new();
        for (rank, (id, partitions)) in by_count.iter().enumerate() {
            for _ in partitions.len()..quota(rank) {
                let Some(partition) = free.pop() else { break };
                assigned.push(wire::ConsumerAssign { partition, member: id.to_bytes() });
            }
        }
        assigned
    }

    fn encode(&self, key: &GroupKey) -> wire::ConsumerGroupState {
        let id = |member: Option<MemberId>| member.map(MemberId::to_bytes).unwrap_or_default();
        let member = |(id, member): (&MemberId, &Member)| wire::ConsumerMember {
            id: id.to_bytes(),
            client: member.client.clone(),
            session_ms: member.session_ms,
            protocol: member.protocol.clone(),
            metadata: member.metadata.clone(),
            version: member.version,
        };
        let share = |(partition, share): (&u32, &Assignment)| wire::ConsumerShareState {
            partition: *partition,
            owner: id(share.owner),
            epoch: share.epoch,
            sequence: share.sequence,
            ends: share.ends,
            heir: id(share.successor),
            position: share.position.clone(),
        };
        wire::ConsumerGroupState {
            key: Some(wire::ConsumerGroupKey {
                tenant: key.tenant.clone(),
                topic: self.topic.clone(),
                topic_id: key.topic_id.clone(),
                name: key.name.clone(),
            }),
            members: self.members.iter().map(member).collect(),
            shares: self.shares.iter().map(share).collect(),
            empty_since_ms: self.empty_since_ms,
            first_partition_count: self.first_partition_count,
        }
    }

    fn decode(state: wire::ConsumerGroupState) -> Result<(GroupKey, Self), DecodeError> {
        let malformed = || DecodeError::Protobuf { what: "consumer group" };
        let id = |bytes: &Bytes| MemberId::new(bytes).ok_or_else(malformed);
        let maybe = |bytes: &Bytes| if bytes.is_empty() { Ok(None) } else { id(bytes).map(Some) };
        let key = state.key.ok_or_else(malformed)?;
        let members = state.members.into_iter().map(|member| {
            let wire::ConsumerMember { client, session_ms, protocol, metadata, version, .. } = member;
            Ok((id(&member.id)?, Member { client, session_ms, protocol, metadata: owned(&metadata), version }))
        });
        let shares = state.shares.into_iter().map(|share| {
            let wire::ConsumerShareState { partition, epoch, sequence, ends, .. } = share;
            let owner = maybe(&share.owner)?;
            let successor = maybe(&share.heir)?;
            let position = share.position.as_ref().map(own_position);
            Ok((partition, Assignment { owner, epoch, sequence, ends, successor, position }))
        });
        let group = Self {
            members: members.collect::<Result<_, _>>()?,
            shares: shares.collect::<Result<_, _>>()?,
            empty_since_ms: state.empty_since_ms,
            first_partition_count: state.first_partition_count,
            topic: key.topic.clone(),
        };
        Ok((GroupKey::new(&key), group))
    }
}

/// All groups that a partition coordinates.
#[derive(Debug, Default)]
pub struct Consumers {
    groups: BTreeMap<GroupKey, ConsumerGroup>,
    /// By tenant and name.
    kafka: BTreeMap<(String, String), wire::KafkaGroup>,
}

impl Consumers {
    pub fn get(&self, key: &GroupKey) -> Option<&ConsumerGroup> {
        self.groups.get(key)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&GroupKey, &ConsumerGroup)> {
        self.groups.iter()
    }

    /// Whether this many more groups and offsets are within the limits.
    pub fn has_room(&self, group_count: usize, position_count: usize) -> bool {
        let positions: usize = self.groups.values().map(|group| group.shares.len()).sum();
        self.groups.len().max(self.kafka.len()) + group_count <= limits::CONSUMER_GROUP_COUNT_MAX
            && positions + position_count <= limits::CONSUMER_POSITION_COUNT_MAX
    }

    fn get_or_create(&mut self, key: GroupKey, topic: &str, first_partition_count: u32) -> &mut ConsumerGroup {
        let new = || ConsumerGroup { topic: topic.to_owned(), first_partition_count, ..Default::default() };
        self.groups.entry(key).or_insert_with(new)
    }

    /// The groups of one topic, in their serialized form.
    pub fn of_topic(&self, tenant: &str, topic_id: &[u8]) -> Vec<wire::ConsumerGroupState> {
        let is_of = |key: &GroupKey| key.tenant == tenant && key.topic_id == topic_id;
        self.groups.iter().filter(|(key, _)| is_of(key)).map(|(key, group)| group.encode(key)).collect()
    }

    /// Applies the changes and returns, for each of their commits, whether it was rejected.
    pub(crate) fn apply(&mut self, changes: &[wire::ConsumerChange], time_ms: u64) -> Vec<bool> {
        let mut rejected = Vec::new();
        for change in changes {
            let Some(named) = &change.group else { continue };
            let key = GroupKey::new(named);
            let is_restore = change.restored_recoveries > 0;
            if is_restore {
                self.get_or_create(key.clone(), &named.topic, change.partition_count).restore(change, time_ms);
            }
            if self.get(&key).map_or(change.joined.is_empty(), ConsumerGroup::has_kafka_members) {
                rejected.extend(change.commits.iter().map(|_| true));
                continue;
            }
            let group = self.get_or_create(key.clone(), &named.topic, change.partition_count);
            rejected.extend(group.apply(change, time_ms));
            if change.forgotten && group.members.is_empty() {
                self.groups.remove(&key);
            } else if is_restore {
                self.remove_if_unused(&key);
            }
        }
        rejected
    }

    pub(crate) fn encode(&self) -> Vec<wire::ConsumerGroupState> {
        self.groups.iter().map(|(key, group)| group.encode(key)).collect()
    }

    pub(crate) fn decode(
        states: Vec<wire::ConsumerGroupState>,
        kafka: Vec<wire::KafkaGroup>,
    ) -> Result<Self, DecodeError> {
        let kafka = kafka.into_iter().map(|group| ((group.tenant.clone(), group.name.clone()), group)).collect();
        Ok(Self { kafka, groups: states.into_iter().map(ConsumerGroup::decode).collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn id(member: u8) -> Bytes {
        Bytes::from(vec![member; 16])
    }

    fn joined(members: impl IntoIterator<Item = u8>) -> wire::ConsumerChange {
        let member = |member| wire::ConsumerMember { id: id(member), ..Default::default() };
        wire::ConsumerChange { joined: members.into_iter().map(member).collect(), ..Default::default() }
    }

    fn commit(partition: u32, member: u8, epoch: u64, sequence: u64, offset: u64) -> wire::ConsumerCommit {
        let position = Some(wire::ConsumerPosition { offset, ..Default::default() });
        wire::ConsumerCommit { partition, member: id(member), epoch, sequence, position }
    }

    /// Changes the group as a leader does: with a plan in the same entry.
    fn change(group: &mut ConsumerGroup, mut change: wire::ConsumerChange, partition_count: u32) -> Vec<bool> {
        let mut next = group.clone();
        next.apply(&change, 5);
        change.assigned = next.plan(partition_count);
        group.apply(&change, 5)
    }

    fn owned_by(group: &ConsumerGroup, member: u8) -> Vec<(u32, u64, bool)> {
        let owner = MemberId::new(&id(member));
        group
            .shares()
            .filter(|(_, share)| share.owner == owner)
            .map(|(at, share)| (at, share.epoch, share.ends))
            .collect()
    }

    fn offset(group: &ConsumerGroup, partition: u32) -> Option<u64> {
        Some(group.shares[&partition].position.as_ref()?.offset)
    }

    /// A member's session expires, another member takes over its partition, and then the first one commits.
    #[test]
    fn a_commit_of_a_past_owner_has_no_effect() {
        let mut group = ConsumerGroup::default();
        change(&mut group, joined([1, 2]), 1);
        let first = if owned_by(&group, 1).is_empty() { 2 } else { 1 };
        let second = 3 - first;
        let commits = |commits| wire::ConsumerChange { commits, ..Default::default() };
        assert_eq!(group.apply(&commits(vec![commit(0, first, 1, 1, 10)]), 5), [false]);
        change(&mut group, wire::ConsumerChange { left: vec![id(first)], ..Default::default() }, 1);
        assert_eq!(owned_by(&group, second), [(0, 2, false)]);
        let late = vec![commit(0, first, 1, 2, 99), commit(0, first, 2, 2, 99), commit(0, second, 1, 1, 99)];
        assert_eq!(group.apply(&commits(late), 5), [true, true, true]);
        assert_eq!(offset(&group, 0), Some(10));
        assert_eq!(group.apply(&commits(vec![commit(0, second, 2, 2, 20)]), 5), [false]);
        assert_eq!(
            group.apply(&commits(vec![commit(0, second, 2, 1, 15)]), 5),
            [false],
            "an overtaken commit is accepted and ignored"
        );
        assert_eq!(offset(&group, 0), Some(20));
        let anonymous = wire::ConsumerCommit { member: Bytes::new(), ..commit(7, 0, 0, 1, 1) };
        assert_eq!(group.apply(&commits(vec![anonymous]), 5), [true]);
    }

    #[test]
    fn a_partition_moves_when_its_member_has_returned_it() {
        let mut group = ConsumerGroup::default();
        change(&mut group, joined([1]), 2);
        assert_eq!(owned_by(&group, 1), [(0, 1, false), (1, 1, false)]);
        let version =
            |group: &ConsumerGroup, member| group.member(MemberId::new(&id(member)).unwrap()).unwrap().version;
        let before = version(&group, 1);
        change(&mut group, joined([2]), 2);
        assert_eq!((owned_by(&group, 1), owned_by(&group, 2)), (vec![(0, 1, false), (1, 1, true)], vec![]));
        assert!(version(&group, 1) > before, "the owner is notified");
        let returned = |epoch| wire::ConsumerChange {
            commits: vec![commit(1, 1, 1, 1, 33)],
            returned: vec![wire::ConsumerPartition { partition: 1, epoch }],
            ..Default::default()
        };
        change(&mut group, returned(7), 2);
        assert_eq!(owned_by(&group, 2), [], "a return with another epoch has no effect");
        change(&mut group, returned(1), 2);
        assert_eq!((owned_by(&group, 2), offset(&group, 1)), (vec![(1, 2, false)], Some(33)));
        change(&mut group, returned(1), 2);
        assert_eq!(owned_by(&group, 2), [(1, 2, false)]);
    }

    #[test]
    fn the_owner_gets_a_new_epoch_if_its_successor_leaves() {
        let mut group = ConsumerGroup::default();
        change(&mut group, joined([1]), 2);
        change(&mut group, joined([2]), 2);
        change(&mut group, wire::ConsumerChange { left: vec![id(2)], ..Default::default() }, 2);
        assert_eq!(owned_by(&group, 1), [(0, 1, false), (1, 1, true)], "an announced revocation is not undone");
        let returned = vec![wire::ConsumerPartition { partition: 1, epoch: 1 }];
        change(&mut group, wire::ConsumerChange { returned, ..Default::default() }, 2);
        assert_eq!(owned_by(&group, 1), [(0, 1, false), (1, 2, false)]);
    }

    #[test]
    fn only_an_empty_group_can_be_reset_or_deleted() {
        let named = |change: wire::ConsumerChange| {
            let group = Some(wire::ConsumerGroupKey { name: "g".into(), ..Default::default() });
            [wire::ConsumerChange { group, ..change }]
        };
        let mut all = Consumers::default();
        let resets = || wire::ConsumerChange { resets: vec![commit(0, 0, 0, 0, 7)], ..Default::default() };
        let forget = || wire::ConsumerChange { forgotten: true, ..Default::default() };
        all.apply(&named(resets()), 1);
        assert_eq!(all.iter().len(), 0, "only a joining member creates a group");
        all.apply(&named(joined([1])), 1);
        all.apply(&named(resets()), 1);
        all.apply(&named(forget()), 1);
        let (key, group) = all.iter().next().unwrap();
        assert_eq!(group.shares().len(), 0);
        let key = key.clone();
        all.apply(&named(wire::ConsumerChange { left: vec![id(1)], ..Default::default() }), 2);
        all.apply(&named(resets()), 3);
        let group = all.get(&key).unwrap();
        assert_eq!((offset(group, 0), group.empty_since_ms), (Some(7), 3));
        let again = Consumers::decode(all.encode(), Vec::new()).unwrap();
        assert_eq!(again.get(&key), Some(group));
        all.apply(&named(forget()), 4);
        assert_eq!(all.iter().len(), 0);
    }

    #[test]
    fn a_restore_replaces_older_positions_and_rewinds_no_newer_one() {
        let key =
            wire::ConsumerGroupKey { tenant: "lab".into(), topic: "t".into(), topic_id: "id".into(), name: "g".into() };
        let restore = |recoveries: u32, offset: Option<u64>| {
            let position = offset.map(|offset| wire::ConsumerPosition { offset, recoveries, ..Default::default() });
            let resets = vec![wire::ConsumerCommit { partition: 1, position, ..Default::default() }];
            [wire::ConsumerChange {
                group: Some(key.clone()),
                resets,
                restored_recoveries: recoveries,
                ..Default::default()
            }]
        };
        let offsets = |all: &Consumers| all.iter().next().map(|(_, group)| [group.committed(0), group.committed(1)]);
        let mut all = Consumers::default();
        // A Kafka member has outlived the topic.
        all.apply_kafka(kafka::tests::store(1, 1), 0);
        all.apply_kafka(kafka::tests::commit(Some(1), 90), 0);
        all.apply(&restore(1, Some(7)), 0);
        all.apply_kafka(kafka::tests::store(2, 0), 0);
        all.apply(&restore(1, Some(3)), 0);
        all.apply(&restore(1, None), 0);
        assert_eq!(offsets(&all), Some([None, Some(7)]));
        all.apply(&restore(2, None), 0);
        assert_eq!(offsets(&all), None);
        all.apply(&restore(3, Some(5)), 0);
        assert_eq!(offsets(&all), Some([None, Some(5)]));
    }

    /// Members join, leave and return revoked partitions, and partitions are added.
    #[test]
    fn a_rebalance_is_even_and_moves_the_fewest_partitions() {
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut group = ConsumerGroup::default();
            let mut count = random.random_range(1..40);
            let mut next_member = 0;
            for step in 0..40 {
                let what = format!("seed {seed}, step {step}");
                let members: Vec<MemberId> = group.members.keys().copied().collect();
                let intended = |group: &ConsumerGroup| -> Vec<Option<MemberId>> {
                    (0..count).map(|at| group.shares.get(&at).and_then(Assignment::intended_owner)).collect()
                };
                let before = intended(&group);
                let mut event = wire::ConsumerChange::default();
                match random.random_range(0..4) {
                    0 if next_member < 250 => {
                        let coming = random.random_range(1..5);
                        event = joined(next_member..next_member + coming);
                        next_member += coming;
                    }
                    1 => {
                        let leaves = |_: &&MemberId| random.random_range(0..3) == 0;
                        event.left = members.iter().filter(leaves).map(|id| id.to_bytes()).collect();
                    }
                    2 => count += random.random_range(0..3),
                    _ => {
                        let returned = group.shares().filter(|(_, share)| share.ends);
                        event.returned = returned
                            .map(|(partition, share)| wire::ConsumerPartition { partition, epoch: share.epoch })
                            .collect();
                    }
                }
                change(&mut group, event, count);
                if group.members.is_empty() {
                    continue;
                }
                let after = (0..count).map(|at| group.shares[&at].intended_owner());
                let after: Vec<MemberId> = after.map(|id| id.expect(&what)).collect();
                let sizes = |of: &dyn Fn(MemberId) -> usize| group.members.keys().map(|id| of(*id)).collect::<Vec<_>>();
                let now = sizes(&|id| after.iter().filter(|owner| **owner == id).count());
                assert!(now.iter().max().unwrap() - now.iter().min().unwrap() <= 1, "{what}: {now:?}");
                // Each member can keep at most its quota. Those with the most partitions get the larger quotas.
                let mut kept = sizes(&|id| before.iter().filter(|owner| **owner == Some(id)).count());
                kept.sort_unstable_by(|one, other| other.cmp(one));
                let least = count as usize / kept.len();
                let odd = count as usize % kept.len();
                let could_keep: usize =
                    kept.iter().enumerate().map(|(rank, has)| (*has).min(least + usize::from(rank < odd))).sum();
                let stayed = before.iter().zip(&after).filter(|(before, after)| **before == Some(**after)).count();
                assert_eq!(stayed, could_keep, "{what}");
            }
        }
    }
}
