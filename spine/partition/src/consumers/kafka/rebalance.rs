//! The classic rebalance protocol of one group. Time is passed in, and all effects go to the outbox.
//!
//! ```text
//!            a member comes, changes or goes            all have joined: next generation
//!   Stable ---------------------------------> Joining ----------------------------------> Syncing
//!      ^                                         ^------ a member comes, changes or goes ----|
//!      '------------------------------ the leader has sent the assignments ------------------'
//! ```
//!
//! A group's *owners* may read one of its stored topics. Others may use it as *guests* while it is idle.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_kafka::{
    Code, consumer,
    messages::{JoinGroupResponse, JoinedMember, MemberAssignment, SyncGroupResponse},
};
use arqon_proto::{
    Need, Verb, limits,
    wire::{self, kafka_group_change::Change},
};
use bytes::Bytes;
use prost::Message;
use tokio::time::Instant;

use super::{
    GroupCaller,
    outbox::{Name, Outbox, Reply},
};

/// The state of a group without members.
pub(super) const EMPTY: &str = "Empty";
/// From this version of JoinGroup, a new member first gets only its id, so that a lost response leaves no member behind.
const CONFIRMS_ID_VERSION: i16 = 4;
/// From this version, a restarted static leader learns that it leads, and so watches for added partitions (KIP-814).
const SKIPS_ASSIGNMENT_VERSION: i16 = 9;
/// Topics that an idle group remembers.
pub(super) const TOPIC_COUNT_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Stable,
    Joining,
    Syncing,
}

struct Member {
    stored: wire::KafkaMember,
    heard_at: Instant,
    join: Option<Reply<JoinGroupResponse>>,
    sync: Option<Reply<SyncGroupResponse>>,
}

impl Member {
    fn new(stored: wire::KafkaMember, now: Instant) -> Self {
        Self { stored, heard_at: now, join: None, sync: None }
    }

    fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.stored.protocols.iter().find(|it| it.name == protocol).map(|it| &it.metadata)
    }

    /// Whether it waits for a response, and so sends no heartbeats.
    fn is_waiting(&self) -> bool {
        self.join.as_ref().is_some_and(|it| !it.is_closed()) || self.sync.as_ref().is_some_and(|it| !it.is_closed())
    }

    fn fail_requests(&mut self, code: Code, out: &mut Outbox) {
        self.join.take().into_iter().for_each(|reply| out.respond(reply, Err(code)));
        self.sync.take().into_iter().for_each(|reply| out.respond(reply, Err(code)));
    }

    fn assign(&mut self, assignment: &Bytes) {
        self.stored.assignment = Bytes::copy_from_slice(assignment);
        let mut all: BTreeMap<_, _> =
            consumer::assigned_partitions(assignment).into_iter().map(|it| (it.name, it.partitions)).collect();
        for topic in &mut self.stored.topics {
            topic.assigned = all.remove(&topic.topic).unwrap_or_default();
            topic.assigned.retain(|partition| *partition < limits::PARTITION_COUNT_MAX);
        }
    }
}

pub(super) struct Group {
    /// Without its members.
    stored: wire::KafkaGroup,
    /// The first is the leader.
    members: Vec<Member>,
    /// Ids that were issued to clients that have yet to join, with their deadlines.
    issued: BTreeMap<String, Instant>,
    phase: Phase,
    phase_since: Instant,
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

fn topic_names(member: &wire::KafkaMember) -> impl Iterator<Item = &str> {
    member.topics.iter().map(|topic| &*topic.topic)
}

/// Checks that the caller may be a member with the subscription of `member`.
fn authorize(caller: &GroupCaller, protocol_type: &str, member: &wire::KafkaMember) -> Result<(), Code> {
    let topics = (protocol_type == consumer::PROTOCOL_TYPE).then(|| topic_names(member));
    let is_allowed = Need::of_kafka_member(&caller.group, topics).iter().all(|need| need.is_met_by(&caller.session));
    if is_allowed { Ok(()) } else { Err(Code::GroupAuthorizationFailed) }
}

impl Group {
    /// Restarts all sessions, and a rebalance that was not finished.
    pub(super) fn new(mut stored: wire::KafkaGroup, now: Instant) -> Self {
        let members = stored.members.drain(..).map(|member| Member::new(member, now)).collect();
        let phase = if stored.stable { Phase::Stable } else { Phase::Joining };
        Self { stored, members, issued: BTreeMap::new(), phase, phase_since: now }
    }

    pub(super) fn name(&self) -> Name {
        (self.stored.tenant.clone(), self.stored.name.clone())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.issued.is_empty()
    }

    /// The stored size of its members, in bytes.
    pub(super) fn size(&self) -> usize {
        self.members.iter().map(|member| member.stored.encoded_len()).sum()
    }

    /// Kafka's name for the phase of a group with members.
    pub(super) fn state(&self) -> &'static str {
        match self.phase {
            Phase::Stable => "Stable",
            Phase::Joining => "PreparingRebalance",
            Phase::Syncing => "CompletingRebalance",
        }
    }

    pub(super) fn to_wire(&self) -> wire::KafkaGroup {
        let members = self.members.iter().map(|member| member.stored.clone()).collect();
        wire::KafkaGroup { members, stable: self.phase == Phase::Stable, ..self.stored.clone() }
    }

    fn store(&self, out: &mut Outbox) {
        out.change(self.name(), Change::Store(self.to_wire()), None);
    }

    /// Makes the members its owners.
    fn adopt_topics(&mut self) {
        let subscribed = self.members.iter().flat_map(|member| &member.stored.topics);
        let topics: BTreeSet<_> = subscribed.filter(|it| !it.topic_id.is_empty()).map(|it| &it.topic).collect();
        if self.stored.protocol_type != consumer::PROTOCOL_TYPE {
            self.stored.topics = vec![Need::GROUPS.to_owned()];
        } else if !topics.is_empty() {
            self.stored.topics = topics.into_iter().take(TOPIC_COUNT_MAX).cloned().collect();
        }
    }

    fn reads_owner_topic(&self, protocol_type: &str, member: &wire::KafkaMember) -> bool {
        let is_stored = |name: &str| self.stored.topics.iter().any(|topic| topic == name);
        if protocol_type == consumer::PROTOCOL_TYPE {
            topic_names(member).any(is_stored)
        } else {
            is_stored(Need::GROUPS)
        }
    }

    fn has_owner(&self) -> bool {
        self.members.iter().any(|member| self.reads_owner_topic(&self.stored.protocol_type, &member.stored))
    }

    /// Ends the claim of owners that are absent.
    pub(super) fn pass_to_guests(&mut self, out: &mut Outbox) {
        if self.phase == Phase::Stable && !self.members.is_empty() && !self.has_owner() {
            self.adopt_topics();
            self.store(out);
        }
    }

    /// Guests would lock a returning owner out: it needs permission for their topics, and one of them assigns partitions.
    fn evict_guests(&mut self, owner: &GroupCaller, now: Instant, out: &mut Outbox) {
        if self.issued.len() >= limits::CONSUMER_COUNT_MAX {
            self.issued.retain(|id, _| *id == owner.member);
        }
        let count = self.members.len();
        for mut guest in self.members.extract_if(.., |member| member.stored.id != owner.member) {
            guest.fail_requests(Code::UnknownMemberId, out);
        }
        if self.members.len() < count {
            self.rebalance(now, out);
        }
    }

    /// Rebalances for a new or changed member. Only an owner changes the group's topics.
    fn admit(&mut self, caller: &GroupCaller, now: Instant, out: &mut Outbox) {
        let may_read = |topic: &String| Need::Group(Verb::Subscribe, topic, &caller.group).is_met_by(&caller.session);
        if self.stored.topics.is_empty() || self.stored.topics.iter().any(may_read) {
            self.adopt_topics();
        }
        self.rebalance(now, out);
    }

    /// The index of the caller's member. A static member may be named by its instance alone.
    fn find(&self, caller: &GroupCaller) -> Result<usize, Code> {
        let index = self.members.iter().position(|member| match caller.instance {
            Some(_) => member.stored.instance_id == caller.instance,
            None => member.stored.id == caller.member,
        });
        let index = index.ok_or(Code::UnknownMemberId)?;
        let member = &self.members[index].stored;
        if !caller.member.is_empty() && member.id != caller.member {
            return Err(Code::FencedInstanceId);
        }
        authorize(caller, &self.stored.protocol_type, member).map(|()| index)
    }

    /// Like [`Self::find`], for a request within a generation. Restarts the member's session.
    fn find_current(&mut self, caller: &GroupCaller, now: Instant) -> Result<usize, Code> {
        let index = if caller.member.is_empty() { Err(Code::UnknownMemberId) } else { self.find(caller) }?;
        if caller.generation != self.stored.generation {
            return Err(Code::IllegalGeneration);
        }
        self.members[index].heard_at = now;
        Ok(index)
    }

    pub(super) fn heartbeat(&mut self, caller: &GroupCaller, now: Instant) -> Result<(), Code> {
        self.find_current(caller, now)?;
        if self.phase == Phase::Joining { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    /// Members commit before they join again, but own nothing in a generation that has no assignments yet.
    pub(super) fn check_commit(&mut self, caller: &GroupCaller, now: Instant) -> Result<(), Code> {
        self.find_current(caller, now)?;
        if self.phase == Phase::Syncing { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    /// Returns the index of the member that `new` replaces, if any.
    fn check_join(
        &self,
        caller: &GroupCaller,
        protocol_type: &str,
        new: &wire::KafkaMember,
    ) -> Result<Option<usize>, Code> {
        authorize(caller, protocol_type, new)?;
        let index = match self.find(caller) {
            Err(Code::UnknownMemberId) if caller.member.is_empty() || self.issued.contains_key(&caller.member) => None,
            found => Some(found?),
        };
        let others = || self.members.iter().enumerate().filter(|(at, _)| Some(*at) != index).map(|(_, member)| member);
        if index.is_none() {
            // It may become the leader, which assigns the partitions of all members.
            others().try_for_each(|member| authorize(caller, &self.stored.protocol_type, &member.stored))?;
        }
        let is_common =
            |protocol: &wire::KafkaProtocol| others().all(|member| member.metadata(&protocol.name).is_some());
        if !new.protocols.iter().any(is_common)
            || !self.members.is_empty() && protocol_type != self.stored.protocol_type
        {
            return Err(Code::InconsistentGroupProtocol);
        }
        let size = others().map(|member| member.stored.encoded_len()).sum::<usize>() + new.encoded_len();
        let count = others().count() + if caller.member.is_empty() { self.issued.len() } else { 0 };
        if count >= limits::CONSUMER_COUNT_MAX || size > limits::KAFKA_GROUP_SIZE_MAX {
            return Err(Code::GroupMaxSizeReached);
        }
        Ok(index)
    }

    pub(super) fn join(
        &mut self,
        caller: &GroupCaller,
        (protocol_type, mut new): (String, wire::KafkaMember),
        version: i16,
        reply: Reply<JoinGroupResponse>,
        now: Instant,
        out: &mut Outbox,
    ) {
        if !self.has_owner()
            && self.reads_owner_topic(&protocol_type, &new)
            && authorize(caller, &protocol_type, &new).is_ok()
        {
            self.evict_guests(caller, now, out);
        }
        let index = match self.check_join(caller, &protocol_type, &new) {
            Ok(index) => index,
            Err(code) => return out.respond(reply, Err(code)),
        };
        if !caller.member.is_empty() {
            new.id.clone_from(&caller.member);
            self.issued.remove(&new.id);
        } else if version >= CONFIRMS_ID_VERSION && caller.instance.is_none() {
            self.issued.insert(new.id.clone(), now + millis(new.session_ms));
            let response = JoinGroupResponse { code: Code::MemberIdRequired, member: new.id, ..Default::default() };
            return out.respond(reply, Ok(response));
        }
        self.stored.protocol_type = protocol_type;
        let Some(index) = index else {
            self.members.push(Member { join: Some(reply), ..Member::new(new, now) });
            return self.admit(caller, now, out);
        };
        let leader = self.members[0].stored.id.clone();
        let member = &mut self.members[index];
        let has_restarted = member.stored.id != new.id;
        member.fail_requests(if has_restarted { Code::FencedInstanceId } else { Code::RebalanceInProgress }, out);
        member.heard_at = now;
        let names = |member: &wire::KafkaMember| member.protocols.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
        let keeps_generation = match (self.phase, has_restarted) {
            (Phase::Stable, true) => {
                let topic = |it: &wire::KafkaSubscription| (it.topic.clone(), it.topic_id.clone(), it.partition_count);
                names(&member.stored) == names(&new)
                    && member.stored.topics.iter().map(topic).eq(new.topics.iter().map(topic))
            }
            // A leader joins again to have the partitions reassigned.
            (Phase::Stable, false) => index > 0 && member.stored.protocols == new.protocols,
            (Phase::Syncing, false) => member.stored.protocols == new.protocols,
            (Phase::Syncing, true) | (Phase::Joining, _) => false,
        };
        if !keeps_generation {
            (member.stored, member.join) = (wire::KafkaMember { uuid: member.stored.uuid.clone(), ..new }, Some(reply));
            return self.admit(caller, now, out);
        }
        if has_restarted {
            let protocols = member.stored.protocols.clone();
            let topics = member.stored.topics.clone();
            member.stored =
                wire::KafkaMember { protocols, topics, assignment: member.stored.assignment.clone(), ..new };
            self.store(out);
        }
        let skip_assignment = has_restarted && index == 0 && version >= SKIPS_ASSIGNMENT_VERSION;
        // An older client gets its old id as the leader's, so that it does not assign.
        let leader = if skip_assignment { self.members[0].stored.id.clone() } else { leader };
        out.respond(reply, Ok(JoinGroupResponse { skip_assignment, ..self.joined(index, leader) }));
    }

    fn joined(&self, index: usize, leader: String) -> JoinGroupResponse {
        let wire::KafkaGroup { generation, protocol_type, protocol, .. } = self.stored.clone();
        let member = self.members[index].stored.id.clone();
        let describe = |it: &Member| JoinedMember {
            member: it.stored.id.clone(),
            instance: it.stored.instance_id.clone(),
            metadata: it.metadata(&protocol).cloned().unwrap_or_default(),
        };
        let members = if member == leader { self.members.iter().map(describe).collect() } else { Vec::new() };
        JoinGroupResponse {
            generation,
            protocol_type: Some(protocol_type),
            protocol,
            leader,
            member,
            members,
            ..Default::default()
        }
    }

    /// Asks all members to join, and starts the next generation if they have.
    fn rebalance(&mut self, now: Instant, out: &mut Outbox) {
        if self.phase != Phase::Joining {
            (self.phase, self.phase_since) = (Phase::Joining, now);
            let syncing = self.members.iter_mut().filter_map(|member| member.sync.take());
            syncing.for_each(|reply| out.respond(reply, Err(Code::RebalanceInProgress)));
        }
        if self.members.iter().all(|member| member.join.is_some()) {
            self.start_generation(now, out);
        }
    }

    fn start_generation(&mut self, now: Instant, out: &mut Outbox) {
        // The leader must be present.
        self.members.sort_by_key(|member| !member.is_waiting());
        self.members.iter_mut().for_each(|member| member.assign(&Bytes::new()));
        self.stored.generation = self.stored.generation.checked_add(1).unwrap_or(1);
        self.stored.protocol = self.elect_protocol();
        (self.phase, self.phase_since) = (if self.members.is_empty() { Phase::Stable } else { Phase::Syncing }, now);
        self.store(out);
        for index in 0..self.members.len() {
            if let Some(reply) = self.members[index].join.take() {
                out.respond(reply, Ok(self.joined(index, self.members[0].stored.id.clone())));
            }
        }
    }

    /// Each member votes for the first of its protocols that all support.
    fn elect_protocol(&self) -> String {
        let offered = self.members.iter().take(1).flat_map(|leader| &leader.stored.protocols).map(|it| &it.name);
        let common = offered.filter(|name| self.members.iter().all(|member| member.metadata(name).is_some()));
        let mut votes: BTreeMap<_, usize> = common.map(|name| (name, 0)).collect();
        for member in &self.members {
            if let Some(choice) = member.stored.protocols.iter().find(|it| votes.contains_key(&it.name)) {
                *votes.entry(&choice.name).or_default() += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, count)| *count).map(|(name, _)| name.clone()).unwrap_or_default()
    }

    pub(super) fn sync(
        &mut self,
        caller: &GroupCaller,
        assignments: &[MemberAssignment],
        reply: Reply<SyncGroupResponse>,
        now: Instant,
        out: &mut Outbox,
    ) {
        let index = match self.find_current(caller, now) {
            Ok(_) if self.phase == Phase::Joining => return out.respond(reply, Err(Code::RebalanceInProgress)),
            Ok(index) => index,
            Err(code) => return out.respond(reply, Err(code)),
        };
        self.members[index].sync = Some(reply);
        if self.phase == Phase::Syncing && index == 0 {
            let all: BTreeMap<_, _> = assignments.iter().map(|it| (&it.member, it.assignment.clone())).collect();
            self.members.iter_mut().for_each(|it| it.assign(&all.get(&it.stored.id).cloned().unwrap_or_default()));
            if self.size() > limits::KAFKA_GROUP_SIZE_MAX {
                self.members.iter_mut().for_each(|member| member.assign(&Bytes::new()));
                self.members[0].fail_requests(Code::GroupMaxSizeReached, out);
                return self.rebalance(now, out);
            }
            self.phase = Phase::Stable;
            self.store(out);
        }
        for member in self.members.iter_mut().filter(|_| self.phase == Phase::Stable) {
            let Some(reply) = member.sync.take() else { continue };
            let protocol_type = Some(self.stored.protocol_type.clone());
            let protocol = Some(self.stored.protocol.clone());
            let assignment = member.stored.assignment.clone();
            out.respond(reply, Ok(SyncGroupResponse { protocol_type, protocol, assignment, ..Default::default() }));
        }
    }

    pub(super) fn leave(&mut self, caller: &GroupCaller, now: Instant, out: &mut Outbox) -> Result<(), Code> {
        if self.issued.remove(&caller.member).is_none() {
            self.members.remove(self.find(caller)?).fail_requests(Code::UnknownMemberId, out);
            self.rebalance(now, out);
        }
        Ok(())
    }

    /// Removes the members whose session has ended, or that hold up a rebalance. The node has stalled for `pause`.
    pub(super) fn tick(&mut self, now: Instant, pause: Duration, out: &mut Outbox) {
        self.issued.retain(|_, deadline| *deadline > now);
        self.phase_since += pause;
        let timeout = millis(self.members.iter().map(|member| member.stored.rebalance_ms).max().unwrap_or(0));
        let phase = self.phase;
        let count = self.members.len();
        let is_late = phase != Phase::Stable && self.phase_since + timeout <= now;
        self.members.retain_mut(|member| {
            member.heard_at = if member.is_waiting() { now } else { member.heard_at + pause };
            // A static member that does not join keeps its partitions for its session.
            let may_be_late = member.is_waiting() || phase == Phase::Joining && member.stored.instance_id.is_some();
            member.heard_at + millis(member.stored.session_ms) > now && (!is_late || may_be_late)
        });
        if is_late && phase == Phase::Joining && self.members.iter().any(Member::is_waiting) {
            self.start_generation(now, out);
        } else if self.members.len() < count {
            self.rebalance(now, out);
        }
    }
}
