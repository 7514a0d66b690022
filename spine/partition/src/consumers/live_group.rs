//! In-memory state of one consumer group in this term: sessions, long polls and pending changes.

use std::{collections::BTreeMap, time::Duration};

use arqon_proto::{
    limits,
    planted::{self, Bug},
    wire,
};
use arqon_spine_core::{
    error::{Error, invalid},
    state::{
        ConsumerGroup, GroupKey, MemberId,
        layouts::{partition_count_at, readable_partition_count},
    },
};
use prost::Message;
use tokio::{sync::oneshot, time::Instant};

use super::ENTRY_SIZE_MAX;
use crate::error::overloaded;

/// How often a group with waiting partitions asks for the marks of its topic. A recovery can move them.
const LAYOUTS_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A member's session timeout and its current deadline.
struct Session {
    length: Duration,
    ends_at: Instant,
}

/// A member's long poll for assignment changes.
pub(super) struct Poll {
    pub(super) member: MemberId,
    /// The latest version that the member has seen.
    pub(super) known: u64,
    pub(super) due: Instant,
    pub(super) reply: Reply<wire::ConsumerAssignment>,
}

/// A request waiting for an entry to be applied.
pub(super) enum Waiter {
    Member {
        poll: Poll,
        /// The partitions that the member commits, in the entry's order.
        commits: Vec<u32>,
    },
    /// A request that resets or deletes `count` offsets.
    Change { count: u32, reply: Reply<u32> },
    /// A request that restores `count` offsets.
    Restore { count: u32, reply: Reply<u32> },
}

/// The part of a consumer group's state that is not replicated.
#[derive(Default)]
pub(super) struct LiveGroup {
    /// The topic's partition count, as reported by the members' nodes.
    partition_count: u32,
    /// Partitions from this one on wait for older ones, to keep key order. 0: none do.
    first_ordered_partition: u32,
    /// By partition, as last reported by its leader.
    layouts: BTreeMap<u32, Vec<wire::Layout>>,
    layouts_due: Option<Instant>,
    sessions: BTreeMap<MemberId, Session>,
    polls: BTreeMap<MemberId, Poll>,
    /// For the next entry.
    change: wire::ConsumerChange,
    change_size: usize,
    needs_plan: bool,
    pub(super) waiters: Vec<Waiter>,
}

impl LiveGroup {
    /// Restarts the session timers of all members.
    pub(super) fn new(group: &ConsumerGroup, now: Instant) -> Self {
        let session = |length_ms| {
            let length = Duration::from_millis(u64::from(length_ms));
            Session { length, ends_at: now + length }
        };
        let sessions = group.members().map(|(id, member)| (id, session(member.session_ms))).collect();
        Self { sessions, ..Self::default() }
    }

    /// Whether the group has no sessions and no pending work.
    pub(super) fn is_idle(&self) -> bool {
        // Members with expired sessions stay in the group until their removal is written.
        let has_change = self.change != wire::ConsumerChange::default();
        self.sessions.is_empty() && self.waiters.is_empty() && !has_change && !self.needs_plan
    }

    /// Handles a member's sync request. Returns `true` if there are changes to write.
    pub(super) fn sync(
        &mut self,
        request: &wire::SyncConsumerRequest,
        mut poll: Poll,
        group: Option<&ConsumerGroup>,
        now: Instant,
    ) -> bool {
        let Some(sync) = &request.sync else { return false };
        let rejection = self.check_limits(sync, group);
        if let Some(cause) = rejection {
            let _ = poll.reply.send(Err(cause));
            return false;
        }
        let id = poll.member;
        if sync.joining {
            let session_ms = sync.session_ms.clamp(limits::CONSUMER_SESSION_MS_MIN, limits::CONSUMER_SESSION_MS_MAX);
            let length = Duration::from_millis(u64::from(session_ms));
            self.sessions.insert(id, Session { length, ends_at: now + length });
            self.change.joined.push(wire::ConsumerMember {
                id: id.to_bytes(),
                client: sync.client.clone(),
                session_ms,
                protocol: sync.protocol.clone(),
                metadata: sync.metadata.clone(),
                version: 0,
            });
        }
        let Some(session) = self.sessions.get_mut(&id) else {
            if planted::has(Bug::UnfencedCommit) && !sync.commits.is_empty() {
                self.write(request, sync, poll);
                return true;
            }
            let _ = poll.reply.send(Ok(wire::ConsumerAssignment { expired: true, ..Default::default() }));
            return false;
        };
        session.ends_at = now + session.length;
        poll.due = poll.due.min(now + session.length / 3);
        if sync.leaving {
            self.sessions.remove(&id);
            self.leave([id]);
        }
        let reported = (request.partition_count, request.first_ordered_partition);
        if request.partition_count >= self.partition_count
            && reported != (self.partition_count, self.first_ordered_partition)
        {
            (self.partition_count, self.first_ordered_partition) = reported;
            self.check_plan(group);
        }
        let is_change = sync.joining || sync.leaving || !sync.commits.is_empty() || !sync.returned.is_empty();
        if !is_change {
            self.wait(poll, group, now);
            return self.needs_plan;
        }
        self.write(request, sync, poll);
        true
    }

    fn check_plan(&mut self, group: Option<&ConsumerGroup>) {
        self.needs_plan |= group.is_some_and(|group| !group.plan(self.assignable_count(group)).is_empty());
    }

    /// How many partitions may be assigned, given the offsets of `group`.
    fn assignable_count(&self, group: &ConsumerGroup) -> u32 {
        if self.first_ordered_partition == 0 {
            return self.partition_count;
        }
        readable_partition_count(self.partition_count, self.first_ordered_partition, |partition| {
            let committed = group.committed(partition).unwrap_or(0);
            self.layouts.get(&partition).map_or(0, |layouts| partition_count_at(layouts, committed))
        })
    }

    /// Whether some partitions are withheld from the members to keep key order.
    fn is_waiting(&self, group: &ConsumerGroup) -> bool {
        self.first_ordered_partition > 0 && !self.sessions.is_empty() && group.assigned_count() < self.partition_count
    }

    /// Whether to ask for the topic's layouts now.
    pub(super) fn take_layouts_due(&mut self, group: &ConsumerGroup, now: Instant) -> bool {
        let is_due = self.is_waiting(group) && self.layouts_due.is_none_or(|due| due <= now);
        if is_due {
            self.layouts_due = Some(now + LAYOUTS_POLL_INTERVAL);
        }
        is_due
    }

    /// Stores the layouts that the topic's leaders reported. Returns `true` if there are changes to write.
    pub(super) fn set_layouts(&mut self, leaders: Vec<wire::PartitionStatus>, group: Option<&ConsumerGroup>) -> bool {
        self.layouts.extend(leaders.into_iter().map(|leader| (leader.partition, leader.layouts)));
        self.check_plan(group);
        self.needs_plan
    }

    /// Removes members in the next entry. Leaves are applied before joins, so this also drops their pending joins.
    fn leave(&mut self, members: impl IntoIterator<Item = MemberId>) {
        for id in members.into_iter().map(MemberId::to_bytes) {
            self.change.joined.retain(|joined| joined.id != id);
            self.change.left.push(id);
        }
    }

    /// Adds a member's changes to the next entry, and makes the request wait for it.
    fn write(&mut self, request: &wire::SyncConsumerRequest, sync: &wire::ConsumerSync, poll: Poll) {
        self.change.group.clone_from(&request.key);
        self.change_size += sync.encoded_len();
        self.change.returned.extend_from_slice(&sync.returned);
        let commits = sync.commits.iter().map(|commit| wire::ConsumerCommit {
            member: poll.member.to_bytes(),
            sequence: sync.sequence,
            ..commit.clone()
        });
        self.change.commits.extend(commits);
        let commits = sync.commits.iter().map(|commit| commit.partition).collect();
        self.waiters.push(Waiter::Member { poll, commits });
    }

    fn check_limits(&self, sync: &wire::ConsumerSync, group: Option<&ConsumerGroup>) -> Option<Error> {
        if self.change_size + sync.encoded_len() > ENTRY_SIZE_MAX {
            return Some(overloaded(format_args!(
                "group {:?} has too many changes waiting to be committed",
                sync.group
            )));
        }
        let count = group.map_or(0, |group| group.members().len()).max(self.sessions.len());
        let is_new = || MemberId::new(&sync.member).is_none_or(|id| !self.sessions.contains_key(&id));
        if sync.joining && count >= limits::CONSUMER_COUNT_MAX && is_new() {
            let message = format_args!("group {:?} has reached the limit of {count} members", sync.group);
            return Some(invalid("group", message));
        }
        None
    }

    /// Responds when the assignment changes or the poll times out.
    fn wait(&mut self, poll: Poll, group: Option<&ConsumerGroup>, now: Instant) {
        if is_due(&poll, group, now) {
            let answer = assignment(poll.member, group);
            let _ = poll.reply.send(Ok(answer));
        } else if let Some(older) = self.polls.insert(poll.member, poll) {
            // The member has sent a new poll and no longer waits for the old one.
            let _ = older.reply.send(Ok(assignment(older.member, group)));
        }
    }

    /// Queues an offset reset, a restore or a group deletion.
    pub(super) fn change(&mut self, request: &wire::ChangeConsumersRequest, waiter: Waiter) {
        self.change.group.clone_from(&request.key);
        self.change.resets.extend_from_slice(&request.resets);
        self.change.restored_recoveries = request.restored_recoveries;
        self.change.partition_count = request.restored_partition_count.unwrap_or(0);
        self.change.forgotten |= request.resets.is_empty() && request.restored_recoveries == 0;
        if request.force {
            let all = std::mem::take(&mut self.sessions);
            self.leave(all.into_keys());
        }
        self.change_size += request.encoded_len();
        self.waiters.push(waiter);
    }

    /// Queues the removal of an unused group.
    pub(super) fn forget(&mut self, key: &GroupKey, topic: &str) {
        self.change.group = Some(to_wire(key, topic));
        self.change.forgotten = true;
        self.change_size += 1;
    }

    /// Takes the pending changes, with the resulting partition assignment.
    pub(super) fn take_change(&mut self, key: &GroupKey, group: Option<&ConsumerGroup>) -> wire::ConsumerChange {
        let mut change = std::mem::take(&mut self.change);
        change.group = change.group.or_else(|| Some(to_wire(key, &group?.topic)));
        self.change_size = 0;
        if group.is_none() && change.restored_recoveries == 0 {
            change.partition_count = self.partition_count;
        }
        let moves = !change.joined.is_empty() || !change.left.is_empty() || !change.returned.is_empty();
        if std::mem::take(&mut self.needs_plan) || moves || group.is_some_and(|group| self.is_waiting(group)) {
            let mut next = group.cloned().unwrap_or_default();
            next.apply(&change, 0);
            // A partition whose owner leaves does not wait again.
            let assigned_count = group.map_or(0, ConsumerGroup::assigned_count);
            change.assigned = next.plan(self.assignable_count(&next).max(assigned_count));
        }
        change
    }

    /// Completes `waiter` after its entry was applied.
    pub(super) fn settle(
        &mut self,
        waiter: Waiter,
        group: Option<&ConsumerGroup>,
        refused: &mut impl Iterator<Item = bool>,
        now: Instant,
    ) {
        match waiter {
            Waiter::Member { poll, commits } => {
                let refused: Vec<u32> = commits.into_iter().filter(|_| refused.next().unwrap_or(true)).collect();
                if refused.is_empty() {
                    return self.wait(poll, group, now);
                }
                let _ = poll.reply.send(Ok(wire::ConsumerAssignment { refused, ..assignment(poll.member, group) }));
            }
            Waiter::Restore { count, reply } => drop(reply.send(Ok(count))),
            Waiter::Change { count, reply } => drop(reply.send(in_use(group).map_or(Ok(count), Err))),
        }
    }

    /// Responds to polls that have an update or have timed out.
    pub(super) fn respond_to_polls(&mut self, group: Option<&ConsumerGroup>, now: Instant) {
        let due = self.polls.values().filter(|poll| is_due(poll, group, now));
        let due: Vec<MemberId> = due.map(|poll| poll.member).collect();
        for poll in due.iter().filter_map(|member| self.polls.remove(member)) {
            let _ = poll.reply.send(Ok(assignment(poll.member, group)));
        }
    }

    /// Expires polls and sessions. Sessions are first extended by `pause`, the time for which this node stalled.
    /// Returns `true` if there are changes to write.
    pub(super) fn tick(&mut self, group: Option<&ConsumerGroup>, now: Instant, pause: Duration) -> bool {
        self.respond_to_polls(group, now);
        self.sessions.values_mut().for_each(|session| session.ends_at += pause);
        let due = self.sessions.iter().filter(|(_, session)| session.ends_at <= now);
        let ended: Vec<MemberId> = due.map(|(id, _)| *id).collect();
        ended.iter().for_each(|id| _ = self.sessions.remove(id));
        let has_ended = !ended.is_empty();
        self.leave(ended);
        has_ended
    }
}

pub(super) fn to_wire(key: &GroupKey, topic: &str) -> wire::ConsumerGroupKey {
    wire::ConsumerGroupKey {
        tenant: key.tenant.clone(),
        topic: topic.to_owned(),
        topic_id: key.topic_id.clone(),
        name: key.name.clone(),
    }
}

/// The error for an operation that requires an empty group, if the group has members.
pub(super) fn in_use(group: Option<&ConsumerGroup>) -> Option<Error> {
    let group = group.filter(|group| group.members().len() > 0)?;
    let clients: std::collections::BTreeSet<_> = group.members().map(|(_, member)| member.client.as_str()).collect();
    let clients = clients.into_iter().take(3).collect::<Vec<_>>().join(", ");
    let message = format!("the group is in use by {} members ({clients}): stop them first", group.members().len());
    Some(invalid("group", message))
}

fn is_due(poll: &Poll, group: Option<&ConsumerGroup>, now: Instant) -> bool {
    poll.due <= now
        || group.and_then(|group| group.member(poll.member)).is_none_or(|member| member.version != poll.known)
}

/// The assignment to send to a member.
fn assignment(id: MemberId, group: Option<&ConsumerGroup>) -> wire::ConsumerAssignment {
    let Some((group, member)) = group.and_then(|group| Some((group, group.member(id)?))) else {
        return wire::ConsumerAssignment { expired: true, ..Default::default() };
    };
    let own = group.shares().filter(|(_, share)| share.owner == Some(id));
    let shares = own.map(|(partition, share)| wire::ConsumerShare {
        partition,
        epoch: share.epoch,
        ends: share.ends,
        committed: share.position.clone(),
        added: partition >= group.first_partition_count,
    });
    wire::ConsumerAssignment { expired: false, version: member.version, shares: shares.collect(), refused: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: [u8; 16] = [7; 16];

    fn key() -> GroupKey {
        GroupKey { tenant: "t".into(), topic_id: vec![1; 16].into(), name: "g".into() }
    }

    fn send_sync(live: &mut LiveGroup, sync: wire::ConsumerSync, now: Instant) {
        let (reply, _answer) = oneshot::channel();
        let member = MemberId::new(&ID).expect("16 bytes");
        let sync = Some(wire::ConsumerSync { member: member.to_bytes(), ..sync });
        let request = wire::SyncConsumerRequest { partition_count: 1, sync, ..Default::default() };
        assert!(live.sync(&request, Poll { member, known: 0, due: now, reply }, None, now));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_stays_live_until_its_last_member_is_removed_in_the_log() {
        let now = Instant::now();
        let mut live = LiveGroup::default();
        send_sync(&mut live, wire::ConsumerSync { joining: true, ..Default::default() }, now);
        assert_eq!(live.take_change(&key(), None).joined.len(), 1);
        live.waiters.clear();
        // The session expires while that entry is in flight.
        assert!(live.tick(None, now + Duration::from_secs(3_600), Duration::ZERO) && !live.is_idle());
        assert_eq!(live.take_change(&key(), None).left, [ID.to_vec()]);
        assert!(live.is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_joins_and_leaves_within_one_entry_is_not_added() {
        let now = Instant::now();
        let mut live = LiveGroup::default();
        send_sync(&mut live, wire::ConsumerSync { joining: true, ..Default::default() }, now);
        send_sync(&mut live, wire::ConsumerSync { leaving: true, ..Default::default() }, now);
        let change = live.take_change(&key(), None);
        let mut group = ConsumerGroup::default();
        group.apply(&change, 5);
        assert_eq!((group.members().len(), change.assigned.len()), (0, 0));
    }
}
