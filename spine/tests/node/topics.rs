//! Creating, altering and trimming topics on real nodes.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::wire;
use arqon_sdk::{Client, NewEvent, Options, ProducerOptions, TopicOptions};
use arqon_test_cluster::{Cluster, authorized, batch_of, fetch_from, until};
use rand::{Rng, SeedableRng, rngs::StdRng};
use wire::{ErrorCode, frame::Body, trim_topic_request::Before};

const RECORD_SIZE: usize = 200_000;

async fn alter(
    cluster: &Cluster,
    via: usize,
    change: wire::AlterTopicRequest,
) -> Result<wire::TopicDescription, tonic::Status> {
    let request = authorized(change, &cluster.admin());
    cluster.control(via).await.alter_topic(request).await.map(tonic::Response::into_inner)
}

async fn trim(cluster: &Cluster, via: usize, request: wire::TrimTopicRequest) -> Result<Vec<u64>, tonic::Status> {
    let request = authorized(request, &cluster.admin());
    let response = cluster.control(via).await.trim_topic(request).await?.into_inner();
    Ok(response.partitions.iter().map(|at| at.log_start).collect())
}

/// The status of partition 0, from its leader.
async fn status(cluster: &Cluster, via: usize, topic: &str) -> wire::PartitionStatus {
    let request = authorized(wire::DescribeTopic { topic: topic.into() }, &cluster.admin());
    let response = cluster.control(via).await.describe_topic(request).await.unwrap().into_inner();
    response.leaders.into_iter().find(|status| status.partition == 0).expect("the leader answers")
}

/// Writes `count` incompressible events to a partition, one per batch.
async fn fill(cluster: &Cluster, topic: &str, partition: usize, count: u64) {
    fill_from(cluster, 0, topic, partition, count).await;
}

async fn fill_from(cluster: &Cluster, via: usize, topic: &str, partition: usize, count: u64) {
    let leader = cluster.leader_of(via, topic, partition).await;
    let mut client = cluster.connect(leader, &cluster.admin()).await;
    let mut random = StdRng::seed_from_u64(7);
    for _ in 0..count {
        let mut payload = vec![0; RECORD_SIZE];
        random.fill_bytes(&mut payload);
        client.produce(topic, partition as u32, batch_of("", [payload.into()], None)).await.unwrap();
    }
}

fn assert_rejected<T: std::fmt::Debug>(response: Result<T, tonic::Status>, code: tonic::Code, part: &str) {
    let error = response.unwrap_err();
    assert_eq!(error.code(), code, "{error:?}");
    assert!(error.message().contains(part), "{error:?} should say {part:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn creating_a_topic_from_the_sdk_is_idempotent() {
    let cluster = Cluster::start(3).await;
    let client = async |index: usize, token: String| {
        let servers = [cluster.addresses[index].client.to_string()];
        Client::connect(Options::new(servers, token)).await.unwrap()
    };
    let programs = [client(0, cluster.admin()).await, client(1, cluster.admin()).await];
    let options = TopicOptions { partitions: 3, attempts_max: Some(2), ..Default::default() };
    // Two instances of a service start at the same time.
    let (one, other) =
        tokio::join!(programs[0].create_topic("a.jobs", options.clone()), programs[1].create_topic("a.jobs", options));
    let one = one.unwrap();
    let other = other.unwrap();
    assert_eq!((one.partitions.len(), one.replication, one.attempts_max), (3, 3, 2));
    assert_eq!((one.topic_id, one.results_topic.as_str()), (other.topic_id, "a.results"));
    let month = Some(std::time::Duration::from_secs(30 * 86_400));
    for (option, unmet) in [
        ("retention", TopicOptions { retention: month, ..Default::default() }),
        ("attempts_max", TopicOptions { attempts_max: Some(1), ..Default::default() }),
        ("partitions", TopicOptions { partitions: 4, ..Default::default() }),
    ] {
        let error = programs[0].create_topic("a.jobs", unmet).await.unwrap_err();
        assert!(error.to_string().contains(&format!("a.jobs exists with {option} ")), "{error}");
    }
    let hour = Some(std::time::Duration::from_secs(3_600));
    programs[0].create_topic("a.jobs", TopicOptions { retention: hour, ..Default::default() }).await.unwrap();
    let again = programs[0].create_topic("a.jobs", TopicOptions::default()).await.unwrap();
    assert_eq!((again.partitions.len(), again.attempts_max), (3, 2));
    let producer = programs[1].producer("a.jobs", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("ready to be written to")).await.unwrap();
    let endless = TopicOptions { retention: None, ..Default::default() };
    let error = programs[0].create_topic("b.events", endless).await.unwrap_err();
    assert!(error.to_string().contains("retention"), "{error}");
    let worker = client(2, cluster.token("acme", &["publish:a.*", "subscribe:a.*"])).await;
    let error = worker.create_topic("a.events", TopicOptions::default()).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::AuthorizationDenied), "{error}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn added_partitions_are_immediately_writable_and_existing_ones_keep_their_data() {
    let cluster = Cluster::start(3).await;
    cluster.create(0, "a.events", 1).await.unwrap();
    fill(&cluster, "a.events", 0, 1).await;
    let change = wire::AlterTopicRequest { topic: "a.events".into(), partitions: Some(4), ..Default::default() };
    let description = alter(&cluster, 1, change).await.unwrap();
    assert_eq!(description.partitions.len(), 4);
    for partition in 0..4 {
        fill(&cluster, "a.events", partition, 1).await;
    }
    assert_eq!(status(&cluster, 2, "a.events").await.committed, 2);
    // A jobs topic grows with its companions. Its keys move at once only before the first job.
    cluster.create(0, "a.jobs", 1).await.unwrap();
    let grow =
        |count| wire::AlterTopicRequest { topic: "a.jobs".into(), partitions: Some(count), ..Default::default() };
    alter(&cluster, 0, grow(2)).await.unwrap();
    for topic in ["a.jobs", "a.results", "a.jobs.dead"] {
        let mut client = cluster.connect(2, &cluster.admin()).await;
        until("the node sees the new partitions", async || client.describe(topic).await.unwrap().partitions.len() == 2)
            .await;
    }
    fill(&cluster, "a.jobs", 1, 1).await;
    assert_eq!(alter(&cluster, 2, grow(3)).await.unwrap().growth.unwrap().key_partitions, 2);
    assert_rejected(alter(&cluster, 2, grow(1)).await, tonic::Code::InvalidArgument, "never fewer");
    // Altering and trimming require the admin permission.
    let token = cluster.token("acme", &["publish:a.*", "subscribe:a.*"]);
    let mut control = cluster.control(0).await;
    let error = control.alter_topic(authorized(grow(3), &token)).await;
    assert_rejected(error, tonic::Code::PermissionDenied, "admin:a.jobs");
    let request = wire::TrimTopicRequest { topic: "a.jobs".into(), ..Default::default() };
    let error = control.trim_topic(authorized(request, &token)).await;
    assert_rejected(error, tonic::Code::PermissionDenied, "admin:a.jobs");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_size_limit_applies_without_a_restart() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "a.events", 1).await.unwrap();
    fill(&cluster, "a.events", 0, 40).await;
    assert_eq!(status(&cluster, 0, "a.events").await.log_start, 0);
    let change =
        wire::AlterTopicRequest { topic: "a.events".into(), retention_bytes: Some(2 << 20), ..Default::default() };
    alter(&cluster, 0, change).await.unwrap();
    until("old segments are dropped", async || status(&cluster, 0, "a.events").await.log_start > 0).await;
    let status = status(&cluster, 0, "a.events").await;
    assert!(status.size >= 2 << 20, "retention keeps at least the configured size: {status:?}");
    cluster.shutdown().await;
}

/// Checks that a node's replica has every record from `start` to `end`, and none before.
async fn check_replica(cluster: &Cluster, node: usize, topic: &str, start: u64, end: u64) {
    let mut client = cluster.connect(node, &cluster.admin()).await;
    until("the replica is trimmed and has caught up", async || {
        let fetch = wire::Fetch { any_replica: true, ..fetch_from(topic, end - 1) };
        match client.request(Body::Fetch(fetch), &[]).await {
            Ok((Body::Fetched(fetched), _)) => fetched.log_start == start && fetched.committed == end,
            _ => false,
        }
    })
    .await;
    let gone = wire::Fetch { any_replica: true, ..fetch_from(topic, start - 1) };
    let error = client.request(Body::Fetch(gone), &[]).await.unwrap_err();
    assert_eq!((error.code(), error.log_start), (ErrorCode::OffsetOutOfRange, start));
    let mut next = start;
    while next < end {
        let fetch = wire::Fetch { any_replica: true, ..fetch_from(topic, next) };
        let (_, mut body) = client.request(Body::Fetch(fetch), &[]).await.unwrap();
        assert!(!body.is_empty(), "record {next} of {topic} is on node {node}");
        while !body.is_empty() {
            let header = arqon_proto::Batch::split_from(&mut body).unwrap().header;
            assert_eq!(header.base_offset.0, next);
            next = header.next_offset().0;
        }
    }
}

/// The administrator trims two topics while a node is down. The node lacks all retained events of one topic, and has
/// most of the other. The trimmed events, and no others, are gone from every replica and stay gone after a leader
/// change.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_trim_is_durable_and_ends_at_the_same_offset_on_all_replicas() {
    let mut cluster = Cluster::start(3).await;
    for (topic, count) in [("far.events", 3), ("near.events", 35)] {
        cluster.create(0, topic, 1).await.unwrap();
        fill(&cluster, topic, 0, count).await;
    }
    let away = (cluster.leader_of(0, "far.events", 0).await + 1) % 3;
    for topic in ["far.events", "near.events"] {
        until("the node to be stopped has caught up", async || {
            let mut client = cluster.connect(away, &cluster.admin()).await;
            let fetch = wire::Fetch { any_replica: true, ..fetch_from(topic, 2) };
            client.request(Body::Fetch(fetch), &[]).await.is_ok_and(|(_, body)| !body.is_empty())
        })
        .await;
    }
    cluster.stop(away).await;
    let via = (away + 1) % 3;
    let request = |topic: &str, before| wire::TrimTopicRequest {
        topic: topic.into(),
        partition: Some(0),
        before: Some(Before::BeforeOffset(before)),
    };
    let mut starts = Vec::new();
    for (topic, count) in [("far.events", 37), ("near.events", 5)] {
        fill_from(&cluster, via, topic, 0, count).await;
        let start = trim(&cluster, via, request(topic, 30)).await.unwrap()[0];
        assert_eq!(start, 30, "{topic}");
        assert_eq!(status(&cluster, via, topic).await.log_start, start);
        // Trimming to an earlier offset changes nothing, and trimming beyond the end is an error.
        assert_eq!(trim(&cluster, via, request(topic, 1)).await.unwrap(), [start]);
        let beyond = trim(&cluster, via, request(topic, 41)).await;
        assert_rejected(beyond, tonic::Code::OutOfRange, "ends at offset 40");
        starts.push((topic, start));
    }
    let no_partition = wire::TrimTopicRequest { partition: None, ..request("far.events", 1) };
    assert_rejected(trim(&cluster, via, no_partition).await, tonic::Code::InvalidArgument, "specify the partition");
    cluster.restart(away).await;
    cluster.wait_ready().await;
    for (topic, start) in &starts {
        for node in 0..3 {
            check_replica(&cluster, node, topic, *start, 40).await;
        }
    }
    // A new leader has the same log start.
    let leader = cluster.leader_of(via, "far.events", 0).await;
    cluster.stop(leader).await;
    let left = (0..3).find(|node| *node != leader).unwrap();
    for (topic, start) in &starts {
        until("a leader answers", async || {
            let request = authorized(wire::DescribeTopic { topic: (*topic).into() }, &cluster.admin());
            let response = cluster.control(left).await.describe_topic(request).await.unwrap().into_inner();
            response.leaders.iter().any(|status| status.log_start == *start && status.committed == 40)
        })
        .await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_by_time_is_rejected_if_any_partition_has_unsettled_jobs() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "a.jobs", 2).await.unwrap();
    for partition in 0..2 {
        fill(&cluster, "a.jobs", partition, 20).await;
    }
    let request = wire::TrimTopicRequest {
        topic: "a.jobs".into(),
        partition: None,
        before: Some(Before::BeforeTimeMs(u64::MAX)),
    };
    let mut client = cluster.connect(0, &cluster.admin()).await;
    let work = wire::Work {
        topic: "a.jobs".into(),
        partition: 1,
        group: "slow".into(),
        worker: "w".into(),
        jobs_max: 1,
        wait_ms: 10_000,
        ..Default::default()
    };
    client.request(Body::Work(work), &[]).await.unwrap();
    // Partition 0 could be trimmed, but the request is rejected as a whole.
    assert_rejected(
        trim(&cluster, 0, request.clone()).await,
        tonic::Code::InvalidArgument,
        "a.jobs/1 cannot be trimmed",
    );
    assert_rejected(trim(&cluster, 0, request.clone()).await, tonic::Code::InvalidArgument, "\"slow\"");
    assert_eq!(status(&cluster, 0, "a.jobs").await.log_start, 0);
    let ack = wire::Ack {
        topic: "a.jobs".into(),
        partition: 1,
        group: "slow".into(),
        leases: vec![wire::LeaseRef { offset: 0, attempt: 1 }],
        ..Default::default()
    };
    client.request(Body::Ack(ack), &[]).await.unwrap();
    let one = wire::TrimTopicRequest { partition: Some(0), ..request };
    let starts = trim(&cluster, 0, one).await.unwrap();
    assert!(starts[0] > 0, "{starts:?}");
    cluster.shutdown().await;
}

/// The source and the target each grow twice under a paused edge, to counts that also move keys between old partitions.
#[tokio::test(flavor = "multi_thread")]
async fn a_circuit_keeps_key_order_when_its_source_and_target_grow() {
    const KEY_COUNT: usize = 20;
    let cluster = Cluster::start(1).await;
    cluster.create(0, "from", 2).await.unwrap();
    cluster.create(0, "to", 2).await.unwrap();
    let mut control = cluster.control(0).await;
    let admin = cluster.admin();
    let name = || "copy".to_owned();
    let edge =
        wire::EdgeSpec { name: name(), from: "from".into(), to: "to".into(), earliest: true, ..Default::default() };
    let apply = wire::ApplyCircuitRequest { name: name(), edges: vec![edge], ..Default::default() };
    control.apply_circuit(authorized(apply, &admin)).await.unwrap();
    let pause = wire::PauseCircuitRequest { name: name(), ..Default::default() };
    control.pause_circuit(authorized(pause, &admin)).await.unwrap();
    let client = Client::connect(Options::new([cluster.addresses[0].client.to_string()], admin.clone())).await.unwrap();
    let producer = client.producer("from", ProducerOptions::default()).await.unwrap();
    let publish = async |round: u32| {
        for key in 0..KEY_COUNT {
            drop(producer.send(NewEvent::new(round.to_string()).key(key.to_string())).await.unwrap());
        }
        producer.flush().await.unwrap();
    };
    let grow = async |topic: &str, count| {
        let change = wire::AlterTopicRequest {
            topic: topic.into(),
            partitions: Some(count),
            keep_key_order: Some(false),
            ..Default::default()
        };
        alter(&cluster, 0, change).await
    };
    for round in 0..3 {
        grow("from", 2 + round).await.unwrap();
        until("the target has grown", async || grow("to", 2 + round).await.is_ok()).await;
        publish(round).await;
    }
    until("the target is fenced", async || status(&cluster, 0, "to").await.partition_count_min == 4).await;
    assert!(status(&cluster, 0, "to").await.layouts.len() < 3, "the target waits for the backlog");
    let resume = wire::ResumeCircuitRequest { name: name(), ..Default::default() };
    control.resume_circuit(authorized(resume, &admin)).await.unwrap();
    publish(3).await;
    let mut consumer = client.consumer("to", arqon_sdk::ConsumerOptions::default()).await.unwrap();
    let mut rounds = std::collections::BTreeMap::<Vec<u8>, Vec<u8>>::new();
    for _ in 0..4 * KEY_COUNT {
        let next = tokio::time::timeout(std::time::Duration::from_secs(120), consumer.next()).await.unwrap();
        let event = next.unwrap().unwrap();
        rounds.entry(event.key.to_vec()).or_default().extend_from_slice(&event.payload);
    }
    assert!(rounds.values().all(|rounds| rounds == b"0123"), "{rounds:?}");
    cluster.shutdown().await;
}
