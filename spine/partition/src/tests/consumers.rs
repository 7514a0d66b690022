//! Consumer groups while the coordinator moves and members join, leave and crash.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use arqon_proto::{CONSUMER_TOPIC, wire};
use bytes::Bytes;
use tokio::{sync::watch, task::JoinHandle, time::timeout};

use super::{cluster::*, failover::move_leader};

const PARTITION_COUNT: u32 = 7;

fn key() -> wire::ConsumerGroupKey {
    wire::ConsumerGroupKey {
        tenant: TENANT.into(),
        topic: EVENTS.into(),
        topic_id: Bytes::from_static(b"0123456789abcdef"),
        name: "g".into(),
    }
}

/// Retries on the current leader until it responds, as a node does.
async fn ask(shared: &Shared, sync: wire::ConsumerSync) -> wire::ConsumerAssignment {
    let request = wire::SyncConsumerRequest {
        group: 0,
        key: Some(key()),
        partition_count: PARTITION_COUNT,
        sync: Some(sync),
        ..Default::default()
    };
    loop {
        match shared.leader(CONSUMER_TOPIC).await.sync_consumer(&request).await {
            Ok(assignment) => return assignment,
            Err(failure) => assert_eq!(failure.code(), wire::ErrorCode::NotLeader, "{failure:?}"),
        }
        tokio::task::yield_now().await;
    }
}

/// Partition ownership and offsets, as the members see them.
#[derive(Default)]
struct World {
    readers: BTreeMap<u32, u8>,
    /// The committed offsets that the coordinator has confirmed.
    committed: BTreeMap<u32, u64>,
    /// Members with a short session, which may expire at any time.
    short_lived: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
enum End {
    None,
    Leaves,
    Dies,
}

struct Member {
    end: watch::Sender<End>,
    task: JoinHandle<()>,
}

/// Runs a member that consumes one event per request, and checks that no other member reads its partitions.
async fn live(shared: Arc<Shared>, world: Arc<Mutex<World>>, id: u8, session_ms: u32, end: watch::Receiver<End>) {
    let member = Bytes::from(vec![id; 16]);
    let mut known = 0;
    let mut sequence = 0;
    let is_short_lived = session_ms < 10_000;
    if is_short_lived {
        world.lock().unwrap().short_lived.push(id);
    }
    let mut own: BTreeMap<u32, (u64, u64)> = BTreeMap::new();
    loop {
        let end = *end.borrow();
        let mut sync =
            wire::ConsumerSync { member: member.clone(), session_ms, known, wait_ms: 50, ..Default::default() };
        if known == 0 {
            sync.joining = true;
        }
        let answer = ask(&shared, sync.clone()).await;
        if answer.expired {
            assert!(is_short_lived, "member {id} expired although it sent heartbeats in time");
            return;
        }
        (known, sync.joining) = (answer.version, false);
        if end == End::Dies {
            return;
        }
        let mut commits = Vec::new();
        for share in &answer.shares {
            let partition = share.partition;
            if !own.contains_key(&partition) && !share.ends {
                let mut world = world.lock().unwrap();
                let before = world.readers.insert(partition, id);
                assert!(
                    before.is_none_or(|before| world.short_lived.contains(&before)),
                    "{partition} is still read by {before:?}"
                );
                let offset = share.committed.as_ref().map_or(0, |position| position.offset);
                let confirmed = world.committed.get(&partition).copied().unwrap_or(0);
                assert!(offset >= confirmed, "{partition} begins at {offset}, and {confirmed} was committed");
                own.insert(partition, (share.epoch, offset));
            }
            if let Some((epoch, offset)) = own.get_mut(&partition) {
                assert_eq!(*epoch, share.epoch);
                *offset += 1;
                let position = Some(wire::ConsumerPosition { offset: *offset, ..Default::default() });
                commits.push(wire::ConsumerCommit { partition, epoch: *epoch, position, ..Default::default() });
            }
        }
        let is_over = |share: &&wire::ConsumerShare| share.ends || end == End::Leaves;
        let returned: Vec<_> = answer.shares.iter().filter(is_over).map(|share| share.partition).collect();
        {
            // Record this before returning the partitions, since the next owner may start immediately.
            let mut world = world.lock().unwrap();
            for partition in &returned {
                if own.remove(partition).is_some() && world.readers.get(partition) == Some(&id) {
                    world.readers.remove(partition);
                }
            }
        }
        sequence += 1;
        let epoch =
            |partition| answer.shares.iter().find(|share| share.partition == partition).map_or(0, |at| at.epoch);
        let confirmed = commits.clone();
        let act = wire::ConsumerSync {
            sequence,
            commits,
            returned: returned
                .iter()
                .map(|partition| wire::ConsumerPartition { partition: *partition, epoch: epoch(*partition) })
                .collect(),
            leaving: end == End::Leaves,
            wait_ms: 0,
            ..sync
        };
        let answer = ask(&shared, act).await;
        // A retried request may commit to a partition that it has already returned, which is rejected.
        let is_rejected = answer.refused.iter().any(|partition| !returned.contains(partition));
        if is_rejected || answer.expired && end != End::Leaves {
            assert!(is_short_lived, "{id}: {answer:?}");
            return;
        }
        let mut world = world.lock().unwrap();
        for commit in confirmed.into_iter().filter(|commit| !answer.refused.contains(&commit.partition)) {
            let offset = commit.position.map_or(0, |position| position.offset);
            let known = world.committed.entry(commit.partition).or_default();
            *known = offset.max(*known);
        }
        if end == End::Leaves {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_has_one_owner_and_keeps_its_offset_across_leader_changes() {
    let cluster = Cluster::start(3).await;
    let world = Arc::new(Mutex::new(World::default()));
    let start = |id: u8, session_ms: u32| {
        let (end, ended) = watch::channel(End::None);
        Member { end, task: tokio::spawn(live(cluster.shared.clone(), world.clone(), id, session_ms, ended)) }
    };
    let mut members = vec![start(1, 60_000)];
    for round in 0..4 {
        // The member that will crash has a short session. The other sessions outlast the test.
        let dying = start(10 + round, 1_000);
        let leaving = start(20 + round, 60_000);
        members.push(start(30 + round, 60_000));
        move_leader(&cluster, CONSUMER_TOPIC).await;
        dying.end.send(End::Dies).unwrap();
        leaving.end.send(End::Leaves).unwrap();
        timeout(TIMEOUT, async { (dying.task.await.unwrap(), leaving.task.await.unwrap()) }).await.expect("in time");
    }
    let request = wire::ListConsumersRequest {
        group: 0,
        tenant: TENANT.into(),
        topic_id: Bytes::from_static(b"0123456789abcdef"),
    };
    let settled = async {
        loop {
            let leader = cluster.leader(CONSUMER_TOPIC).await;
            let mut readable = leader.group().readable();
            readable.borrow_and_update();
            let Ok(known) = leader.list_consumers(&request).await else { continue };
            let group = &known.groups[0];
            let owned = group
                .members
                .iter()
                .map(|member| group.shares.iter().filter(|share| share.owner == member.id && !share.ends).count());
            let mut owned: Vec<usize> = owned.collect();
            owned.sort_unstable();
            if owned == [1, 1, 1, 2, 2] {
                return;
            }
            readable.changed().await.unwrap();
        }
    };
    timeout(TIMEOUT, settled).await.expect("the remaining members share all partitions");
    for member in &members {
        member.end.send(End::Leaves).unwrap();
    }
    for member in members {
        timeout(TIMEOUT, member.task).await.expect("in time").unwrap();
    }
    let leader = cluster.leader(CONSUMER_TOPIC).await;
    let known = leader.list_consumers(&request).await.unwrap();
    let committed = world.lock().unwrap().committed.clone();
    assert_eq!(committed.len(), PARTITION_COUNT as usize);
    for share in &known.groups[0].shares {
        assert!(share.position.as_ref().unwrap().offset >= committed[&share.partition], "{share:?}");
    }
    assert!(known.groups[0].members.is_empty());
}
