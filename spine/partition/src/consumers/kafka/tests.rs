//! The rebalance protocol, with simulated time and without a log.

use std::{sync::Arc, time::Duration};

use arqon_kafka::{
    Code,
    messages::{JoinGroupResponse, MemberAssignment, SyncGroupResponse},
};
use arqon_proto::{Permission, Session, wire};
use tokio::{sync::oneshot, time::Instant};

use super::{GroupCaller, outbox::Outbox, rebalance::Group};

type Response<T> = oneshot::Receiver<Result<T, Code>>;

struct Fixture {
    group: Group,
    out: Outbox,
    now: Instant,
    /// Of JoinGroup.
    version: i16,
}

fn caller(member: &str, generation: i32) -> GroupCaller {
    let session = Arc::new(Session { admin: true, ..Default::default() });
    GroupCaller { session, group: "g".into(), member: member.into(), instance: None, generation }
}

fn of_instance(caller: GroupCaller) -> GroupCaller {
    GroupCaller { instance: Some("i".into()), ..caller }
}

/// A new member whose token has only this topic.
fn reader_of(topic: &str) -> GroupCaller {
    let permissions = vec![Permission::parse(&format!("subscribe:{topic}")).unwrap()];
    GroupCaller { session: Arc::new(Session { permissions, ..Default::default() }), ..caller("", -1) }
}

impl Fixture {
    /// The member "a" has left, and "b" reads the topic "u" in generation 3.
    fn reused_by(second: &GroupCaller) -> Self {
        let mut it = Self::new(reader_of("t"));
        it.wait(11);
        let _joined = it.join(second, "b", "u");
        let synced = it.sync(&caller("b", 3));
        assert_eq!(it.take(synced).unwrap().assignment, "b");
        it
    }

    /// A stable group in generation 1, with the member "a".
    fn new(first: GroupCaller) -> Self {
        let now = Instant::now();
        let group = Group::new(wire::KafkaGroup { stable: true, ..Default::default() }, now);
        let mut it = Self { group, out: Outbox::default(), now, version: 3 };
        let _responses = (it.join(&first, "a", "t"), it.sync(&caller("a", 1)));
        it
    }

    fn join(&mut self, caller: &GroupCaller, id: &str, topic: &str) -> Response<JoinGroupResponse> {
        let member = wire::KafkaMember {
            id: id.into(),
            instance_id: caller.instance.clone(),
            session_ms: 10_000,
            rebalance_ms: 15_000,
            protocols: vec![wire::KafkaProtocol { name: "range".into(), ..Default::default() }],
            topics: vec![wire::KafkaSubscription { topic: topic.into(), topic_id: "id".into(), ..Default::default() }],
            ..Default::default()
        };
        let (reply, response) = oneshot::channel();
        self.group.join(caller, ("consumer".into(), member), self.version, reply, self.now, &mut self.out);
        response
    }

    /// As the leader, assigns each member its own name.
    fn sync(&mut self, caller: &GroupCaller) -> Response<SyncGroupResponse> {
        let all = ["a", "b"].map(|name| MemberAssignment { member: name.into(), assignment: name.into() });
        let (reply, response) = oneshot::channel();
        self.group.sync(caller, &all, reply, self.now, &mut self.out);
        response
    }

    fn wait(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        self.group.tick(self.now, Duration::ZERO, &mut self.out);
    }

    /// Applies all changes, and takes a response.
    fn take<T>(&mut self, mut response: Response<T>) -> Result<T, Code> {
        self.out.take_changes().iter().for_each(|_| assert!(self.out.applied(true)));
        response.try_recv().unwrap()
    }
}

#[test]
fn a_generation_is_announced_only_once_it_is_stored() {
    let mut it = Fixture::new(caller("", -1));
    let mut second = it.join(&caller("", -1), "b", "t");
    assert_eq!(it.group.heartbeat(&caller("a", 1), it.now), Err(Code::RebalanceInProgress));
    assert_eq!(it.group.check_commit(&caller("a", 1), it.now), Ok(()));
    let first = it.join(&caller("a", -1), "", "t");
    assert!(second.try_recv().is_err());
    let first = it.take(first).unwrap();
    let second = it.take(second).unwrap();
    assert_eq!((first.generation, first.members.len(), second.members.len(), &*second.leader), (2, 2, 0, "a"));
    assert_eq!(it.group.check_commit(&caller("a", 1), it.now), Err(Code::IllegalGeneration));
    let second = it.sync(&caller("b", 2));
    let _first = it.sync(&caller("a", 2));
    assert_eq!(it.take(second).unwrap().assignment, "b");
}

#[test]
fn a_member_that_sends_heartbeats_but_does_not_join_is_removed() {
    let mut it = Fixture::new(caller("", -1));
    let second = it.join(&caller("", -1), "b", "t");
    it.wait(8);
    assert_eq!(it.group.heartbeat(&caller("a", 1), it.now), Err(Code::RebalanceInProgress));
    it.wait(8);
    assert_eq!(it.take(second).unwrap().leader, "b");
    assert_eq!(it.group.check_commit(&caller("a", 1), it.now), Err(Code::UnknownMemberId));
    it.wait(11);
    assert!(it.group.is_idle());
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let mut it = Fixture::new(of_instance(caller("", -1)));
    let joined = it.join(&of_instance(caller("", -1)), "b", "t");
    assert_eq!(it.take(joined).unwrap().generation, 1);
    let synced = it.sync(&of_instance(caller("b", 1)));
    assert_eq!(it.take(synced).unwrap().assignment, "a");
    assert_eq!(it.group.check_commit(&of_instance(caller("a", 1)), it.now), Err(Code::FencedInstanceId));
    let joined = it.join(&of_instance(caller("", -1)), "c", "other");
    assert_eq!(it.take(joined).unwrap().generation, 2);
}

#[test]
fn a_token_for_another_topic_cannot_disturb_the_group() {
    let mut it = Fixture::new(caller("", -1));
    let session =
        Arc::new(Session { permissions: vec![Permission::parse("subscribe:u").unwrap()], ..Default::default() });
    let joined = it.join(&GroupCaller { session: session.clone(), ..caller("", -1) }, "b", "u");
    assert_eq!(it.take(joined).err(), Some(Code::GroupAuthorizationFailed));
    let left = it.group.leave(&GroupCaller { session, ..caller("a", 1) }, it.now, &mut it.out);
    assert_eq!((left, it.group.state()), (Err(Code::GroupAuthorizationFailed), "Stable"));
}

#[test]
fn a_restarted_static_leader_learns_that_it_leads_if_it_can_skip_the_assignment() {
    for (version, expected) in [(8, ("a", false, 0)), (9, ("b", true, 1))] {
        let mut it = Fixture { version, ..Fixture::new(of_instance(caller("", -1))) };
        let joined = it.join(&of_instance(caller("", -1)), "b", "t");
        let joined = it.take(joined).unwrap();
        assert_eq!((&*joined.leader, joined.skip_assignment, joined.members.len()), expected);
        let synced = it.sync(&of_instance(caller("b", 1)));
        assert_eq!(it.take(synced).unwrap().assignment, "a");
        // It has seen added partitions.
        let joined = it.join(&of_instance(caller("b", -1)), "", "t");
        let joined = it.take(joined).unwrap();
        assert_eq!((joined.generation, joined.skip_assignment), (2, false));
    }
}

#[test]
fn an_owner_evicts_guests_even_after_a_failover() {
    for owner in [reader_of("t"), caller("", -1)] {
        let mut it = Fixture::reused_by(&reader_of("u"));
        it.group = Group::new(it.group.to_wire(), it.now);
        let joined = it.join(&reader_of("v"), "c", "t");
        assert_eq!(it.take(joined).err(), Some(Code::GroupAuthorizationFailed));
        assert_eq!(it.group.heartbeat(&caller("b", 3), it.now), Ok(()));
        let joined = it.join(&owner, "a", "t");
        assert_eq!(it.take(joined).unwrap().leader, "a");
        assert_eq!(it.group.check_commit(&caller("b", 3), it.now), Err(Code::UnknownMemberId));
        let joined = it.join(&reader_of("u"), "b", "u");
        assert_eq!(it.take(joined).err(), Some(Code::GroupAuthorizationFailed));
    }
}

#[test]
fn a_former_owner_evicts_no_member() {
    let moved = Fixture::reused_by(&caller("", -1));
    let mut expired = Fixture::reused_by(&reader_of("u"));
    expired.group.pass_to_guests(&mut expired.out);
    for mut it in [moved, expired] {
        let joined = it.join(&reader_of("t"), "a", "t");
        assert_eq!(it.take(joined).err(), Some(Code::GroupAuthorizationFailed));
        assert_eq!(it.group.heartbeat(&caller("b", 3), it.now), Ok(()));
    }
}
