//! Consumer groups, tested with the SDK's consumers against real nodes.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use arqon_proto::wire;
use arqon_sdk::{Client, From, GroupConsumer, GroupOptions, NewEvent, Next, Options, ProducerOptions};
use arqon_test_cluster::{Cluster, authorized, until};
use tokio::{runtime::Runtime, task::JoinHandle};
use wire::{ErrorCode, reset_consumer_group_request::To};

const TOPIC: &str = "orders.events";
const GROUP: &str = "billing";

async fn client(cluster: &Cluster) -> Client {
    let servers = cluster.addresses.iter().map(|node| node.client.to_string());
    Client::connect(Options::new(servers, cluster.admin())).await.unwrap()
}

fn options() -> GroupOptions {
    let session = Duration::from_secs(3);
    let commit_interval = Some(Duration::from_millis(200));
    GroupOptions { session, commit_interval, ..Default::default() }
}

async fn publish(client: &Client, range: std::ops::Range<u32>) {
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
    for number in range {
        let event = NewEvent::new(number.to_string()).key(number.to_string());
        let delivery = producer.send(event).await.unwrap();
        // Produces several batches without waiting for each record, which would be slow on a busy machine.
        if number % 10 == 9 {
            delivery.await.unwrap();
        }
    }
    producer.flush().await.unwrap();
}

/// How often each payload was received.
type Seen = Arc<Mutex<BTreeMap<u32, usize>>>;

fn number(payload: &[u8]) -> u32 {
    std::str::from_utf8(payload).unwrap().parse().unwrap()
}

/// Consumes until it is dropped or `end` fires.
async fn read(client: Client, seen: Seen, mut end: tokio::sync::oneshot::Receiver<()>) -> GroupConsumer {
    let mut consumer = client.group_consumer(TOPIC, GROUP, options()).await.unwrap();
    loop {
        tokio::select! {
            _ = &mut end => return consumer,
            next = consumer.next() => if let Next::Event(event) = next.unwrap() {
                *seen.lock().unwrap().entry(number(&event.payload)).or_default() += 1;
            },
        }
    }
}

struct Reader {
    end: tokio::sync::oneshot::Sender<()>,
    task: JoinHandle<GroupConsumer>,
}

async fn start(cluster: &Cluster, seen: &Seen) -> Reader {
    let (end, ended) = tokio::sync::oneshot::channel();
    Reader { end, task: tokio::spawn(read(client(cluster).await, seen.clone(), ended)) }
}

impl Reader {
    async fn close(self) {
        self.end.send(()).unwrap();
        self.task.await.unwrap().close().await.unwrap();
    }
}

async fn group(cluster: &Cluster, via: usize) -> Option<wire::ConsumerGroupStatus> {
    let request = wire::ListConsumerGroupsRequest { topic: TOPIC.into(), group: GROUP.into() };
    let response = cluster.control(via).await.list_consumer_groups(authorized(request, &cluster.admin())).await;
    response.ok()?.into_inner().groups.pop()
}

fn offset(partition: &wire::ConsumerPartitionStatus) -> Option<u64> {
    partition.committed.as_ref().map(|position| position.offset)
}

/// Waits until the group has committed all `count` events, and checks that no offset goes backwards.
async fn follow(cluster: &Cluster, via: usize, count: u64) {
    let mut highest = BTreeMap::new();
    until("the group has committed everything", async || {
        let Some(status) = group(cluster, via).await else { return false };
        for partition in &status.partitions {
            let known = highest.entry(partition.partition).or_insert(0);
            let now = offset(partition).unwrap_or(0);
            assert!(now >= *known, "partition {} went from {known} back to {now}", partition.partition);
            *known = now;
        }
        highest.values().sum::<u64>() == count
    })
    .await;
}

fn assert_all(seen: &Seen, count: u32) {
    let seen = seen.lock().unwrap();
    let missing: Vec<u32> = (0..count).filter(|number| !seen.contains_key(number)).collect();
    assert!(missing.is_empty(), "lost: {missing:?}");
}

/// One of three consumers is killed and another one joins. Every event is consumed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_event_is_lost_when_a_consumer_is_killed_and_another_one_joins() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 6).await.unwrap();
    let seen = Seen::default();
    let publisher = client(&cluster).await;
    publish(&publisher, 0..200).await;
    let first = start(&cluster, &seen).await;
    let second = start(&cluster, &seen).await;
    // Shutting down its runtime kills the consumer abruptly, without leaving the group.
    let killed = Runtime::new().unwrap();
    let (_end, ended) = tokio::sync::oneshot::channel();
    killed.spawn(read(client(&cluster).await, seen.clone(), ended));
    until("three consumers share the partitions", async || {
        let owners = group(&cluster, 1).await.map(|status| {
            let settled = status.partitions.into_iter().filter(|partition| !partition.moves);
            settled.map(|partition| partition.owner).filter(|owner| !owner.is_empty()).collect::<Vec<_>>()
        });
        owners.is_some_and(|owners| owners.len() == 6 && owners.iter().collect::<BTreeSet<_>>().len() == 3)
    })
    .await;
    let more = tokio::spawn(async move { publish(&publisher, 200..1_000).await });
    killed.shutdown_background();
    let third = start(&cluster, &seen).await;
    more.await.unwrap();
    follow(&cluster, 2, 1_000).await;
    assert_all(&seen, 1_000);
    for reader in [first, second, third] {
        reader.close().await;
    }
    let status = group(&cluster, 0).await.unwrap();
    assert!(status.members.is_empty(), "all members have left or timed out: {status:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn consumers_survive_a_rolling_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 3).await.unwrap();
    let seen = Seen::default();
    let readers = [start(&cluster, &seen).await, start(&cluster, &seen).await];
    let publisher = client(&cluster).await;
    publish(&publisher, 0..100).await;
    for node in 0..3 {
        cluster.stop(node).await;
        let next = node as u32 * 100 + 100;
        publish(&publisher, next..next + 100).await;
        cluster.restart(node).await;
        cluster.wait_ready().await;
    }
    follow(&cluster, 0, 400).await;
    assert_all(&seen, 400);
    for reader in readers {
        reader.close().await;
    }
    cluster.shutdown().await;
}

/// The next event, skipping assignment changes.
async fn event(consumer: &mut GroupConsumer) -> u32 {
    loop {
        if let Next::Event(event) = consumer.next().await.unwrap() {
            return number(&event.payload);
        }
    }
}

async fn reset(cluster: &Cluster, to: To) -> Result<Vec<Option<u64>>, tonic::Status> {
    let request =
        wire::ResetConsumerGroupRequest { topic: TOPIC.into(), group: GROUP.into(), partition: None, to: Some(to) };
    let response = cluster.control(0).await.reset_consumer_group(authorized(request, &cluster.admin())).await?;
    Ok(response.into_inner().partitions.iter().map(offset).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_member_does_not_wait_for_a_heartbeat_or_a_session() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let client = client(&cluster).await;
    publish(&client, 0..1).await;
    let options = GroupOptions { session: Duration::from_secs(1_800), commit_interval: None, ..options() };
    let mut consumer = client.group_consumer(TOPIC, GROUP, options).await.unwrap();
    let half_a_heartbeat = Duration::from_millis(u64::from(arqon_proto::limits::POLL_WAIT_MS_MAX) / 2);
    assert_eq!(tokio::time::timeout(half_a_heartbeat, event(&mut consumer)).await, Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_resumes_from_its_committed_or_reset_offsets() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let client = client(&cluster).await;
    publish(&client, 0..10).await;
    let manual = || GroupOptions { commit_interval: None, ..options() };
    let mut consumer = client.group_consumer(TOPIC, GROUP, manual()).await.unwrap();
    assert_eq!(event(&mut consumer).await, 0);
    assert_eq!(event(&mut consumer).await, 1);
    consumer.commit().await.unwrap();
    assert_eq!(event(&mut consumer).await, 2);
    let error = reset(&cluster, To::Earliest(true)).await.unwrap_err();
    assert!(error.message().contains("in use by 1 members") && error.message().contains("stop"), "{error:?}");
    let delete = || {
        let request = wire::DeleteGroupRequest { topic: TOPIC.into(), group: GROUP.into(), force: false };
        authorized(request, &cluster.admin())
    };
    assert!(cluster.control(0).await.delete_group(delete()).await.unwrap_err().message().contains("in use"));
    consumer.close().await.unwrap();

    let mut consumer = client.group_consumer(TOPIC, GROUP, manual()).await.unwrap();
    assert_eq!(event(&mut consumer).await, 2, "uncommitted events are redelivered");
    consumer.seek(0, 7).unwrap();
    assert_eq!(event(&mut consumer).await, 7);
    consumer.commit().await.unwrap();
    assert_eq!(consumer.position().offset(0), Some(8));
    consumer.close().await.unwrap();
    assert_eq!(offset(&group(&cluster, 0).await.unwrap().partitions[0]), Some(8));

    assert_eq!(reset(&cluster, To::Offset(4)).await.unwrap(), [Some(4)]);
    assert_eq!(reset(&cluster, To::Offset(11)).await.unwrap_err().code(), tonic::Code::OutOfRange);
    let mut consumer = client.group_consumer(TOPIC, GROUP, manual()).await.unwrap();
    assert_eq!(event(&mut consumer).await, 4);
    consumer.close().await.unwrap();

    cluster.control(0).await.delete_group(delete()).await.unwrap();
    assert!(group(&cluster, 0).await.is_none());
    assert_eq!(reset(&cluster, To::Latest(true)).await.unwrap_err().code(), tonic::Code::NotFound);
    // "Latest" is resolved only once: events published while the group has no members are consumed later.
    let latest = || GroupOptions { from: From::Latest, ..manual() };
    let mut consumer = client.group_consumer(TOPIC, GROUP, latest()).await.unwrap();
    assert_eq!(consumer.next().await.unwrap(), Next::Assigned(vec![0]));
    until("the end is committed", async || {
        group(&cluster, 0).await.is_some_and(|now| offset(&now.partitions[0]) == Some(10))
    })
    .await;
    consumer.close().await.unwrap();
    publish(&client, 10..12).await;
    let mut consumer = client.group_consumer(TOPIC, GROUP, latest()).await.unwrap();
    assert_eq!(event(&mut consumer).await, 10);
    consumer.close().await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_group_requests_are_rejected_with_a_reason() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    cluster.create(0, "a.jobs", 1).await.unwrap();
    let client = client(&cluster).await;
    let error_of = async |topic: &str, group: &str| {
        let mut consumer = client.group_consumer(topic, group, options()).await?;
        consumer.next().await
    };
    let queue = error_of("a.jobs", GROUP).await.unwrap_err();
    assert!(queue.to_string().contains("arqon work"), "{queue}");
    assert_eq!(error_of("other", GROUP).await.unwrap_err().code(), Some(ErrorCode::TargetNotFound));
    assert!(error_of(TOPIC, "a b").await.unwrap_err().to_string().contains("group"));
    let token = cluster.token("acme", &["publish:orders.events"]);
    let stranger = Client::connect(Options::new([cluster.addresses[0].client.to_string()], token)).await.unwrap();
    let error = stranger.group_consumer(TOPIC, GROUP, options()).await.unwrap().next().await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::AuthorizationDenied));
    cluster.shutdown().await;
}

/// Each number is published twice under its own key: before the topic grows, and after.
#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_wait_until_the_group_has_committed_the_earlier_events() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, TOPIC, 2).await.unwrap();
    publish(&client(&cluster).await, 0..20).await;
    let grow = async |count| {
        let partitions = Some(count);
        let request = wire::AlterTopicRequest { topic: TOPIC.into(), partitions, ..Default::default() };
        cluster.control(0).await.alter_topic(authorized(request, &cluster.admin())).await
    };
    assert!(grow(3).await.unwrap_err().message().contains("multiple of 2"));
    grow(4).await.unwrap();
    let client = client(&cluster).await;
    publish(&client, 0..20).await;
    let options = GroupOptions { session: Duration::from_secs(120), commit_interval: None, ..Default::default() };
    // The second round follows a reset.
    for _ in 0..2 {
        let mut consumer = client.group_consumer(TOPIC, GROUP, options.clone()).await.unwrap();
        assert_eq!(consumer.next().await.unwrap(), Next::Assigned(vec![0, 1]));
        until("the wait is reported", async || {
            let partitions = group(&cluster, 0).await.unwrap_or_default().partitions;
            partitions.iter().map(|at| at.waiting).eq([false, false, true, true])
                && partitions.iter().map(|at| at.awaited_offset).sum::<u64>() == 20
        })
        .await;
        let mut seen = Vec::new();
        while seen.len() < 40 {
            let next = tokio::time::timeout(Duration::from_secs(120), consumer.next()).await.unwrap();
            let Next::Event(event) = next.unwrap() else { continue };
            assert!(event.partition < 2 || seen.contains(&event.key), "{event:?} overtook its predecessor");
            seen.push(event.key);
            consumer.commit().await.unwrap();
        }
        drop(consumer);
        let to = Some(To::Earliest(true));
        let reset = wire::ResetConsumerGroupRequest { topic: TOPIC.into(), group: GROUP.into(), partition: None, to };
        until("the group is reset", async || {
            cluster.control(0).await.reset_consumer_group(authorized(reset.clone(), &cluster.admin())).await.is_ok()
        })
        .await;
    }
    cluster.shutdown().await;
}
