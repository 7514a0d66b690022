//! Adding partitions to a queue in use. The raw client stands for a release that does not see them.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use arqon_proto::{
    BatchBuilder, Compression, JOB_ID_HEADER, Record, is_fence_closed,
    provenance::PARENT_HEADER,
    wire::{self, ErrorCode, frame::Body, list_offsets::At},
};
use arqon_sdk::{Client, JobFilter, NewEvent, Options, Producer, ProducerOptions};
use arqon_test_cluster::{Cluster, authorized, fetch_from, until};

const JOBS: &str = "a.jobs";
const PARENT: &str = "a.jobs/0/0/parent";

struct Queue {
    cluster: Cluster,
    sdk: Client,
    /// A node that is running.
    via: usize,
}

impl Queue {
    async fn start(node_count: u64, partition_count: u32) -> Self {
        let cluster = Cluster::start(node_count).await;
        cluster.create(0, JOBS, partition_count).await.unwrap();
        let servers = Vec::from_iter(cluster.addresses.iter().map(|it| it.client.to_string()));
        let sdk = Client::connect(Options::new(servers, cluster.admin())).await.unwrap();
        Self { cluster, sdk, via: 0 }
    }

    /// Retries while leaders are missing.
    async fn alter(&self, change: wire::AlterTopicRequest) -> Result<(), String> {
        let change = wire::AlterTopicRequest { topic: JOBS.into(), ..change };
        let mut refusal = None;
        until("the change is decided", async || {
            let request = authorized(change.clone(), &self.cluster.admin());
            refusal = self.cluster.control(self.via).await.alter_topic(request).await.err();
            refusal.as_ref().is_none_or(|status| status.code() == tonic::Code::InvalidArgument)
        })
        .await;
        refusal.map_or(Ok(()), |status| Err(status.message().to_owned()))
    }

    async fn add_partitions(&self, count: u32) {
        self.alter(wire::AlterTopicRequest { partitions: Some(count), ..Default::default() }).await.unwrap();
    }

    async fn grow(&self, count: u32) {
        self.add_partitions(count).await;
        self.wait_for_spread(count).await;
    }

    async fn wait_for_spread(&self, count: u32) {
        until("plain jobs use that many partitions", async || self.spread_count().await == count).await;
    }

    async fn spread_count(&self) -> u32 {
        self.status().await.description.unwrap().growth.map_or(0, |growth| growth.spread_partitions)
    }

    async fn spread_keys(&self, forget_job_ids: bool) -> Result<(), String> {
        self.alter(wire::AlterTopicRequest { spread_keys: true, forget_job_ids, ..Default::default() }).await
    }

    async fn status(&self) -> wire::TopicStatus {
        self.status_of(JOBS).await
    }

    async fn status_of(&self, topic: &str) -> wire::TopicStatus {
        let request = authorized(wire::DescribeTopic { topic: topic.into() }, &self.cluster.admin());
        self.cluster.control(self.via).await.describe_topic(request).await.unwrap().into_inner()
    }

    /// Submits with a new producer, and returns the partition and offset.
    async fn submit(&self, job: NewEvent) -> (u32, u64) {
        let producer = self.sdk.producer(JOBS, ProducerOptions::default()).await.unwrap();
        let receipt = producer.publish(job).await.unwrap();
        (receipt.partition, receipt.offset)
    }

    /// Writes a job to the only node, as a producer that hashes by `partition_count`.
    async fn write(&self, partition: u32, partition_count: u32, job: Record) -> Result<(), ErrorCode> {
        let mut builder = BatchBuilder::new();
        builder.push(&Record { id: *uuid::Uuid::now_v7().as_bytes(), ..job }).unwrap();
        let request = wire::Produce { topic: JOBS.into(), partition, partition_count, ..Default::default() };
        let mut client = self.cluster.connect(0, &self.cluster.admin()).await;
        let response = client.request(Body::Produce(request), &[builder.build(Compression::None, None)]).await;
        response.map(drop).map_err(|error| error.code())
    }

    /// Leases the ready jobs of a partition, and returns the request that settles them.
    async fn lease(&self, partition: u32, group: &str) -> wire::Ack {
        let request = wire::Work { partition, wait_ms: 20_000, sees_added_partitions: true, ..work(group) };
        let (Body::Leased(leased), _) = self.sdk.request(Body::Work(request), Vec::new()).await.unwrap() else {
            panic!()
        };
        let leases = leased.leases.iter().map(|it| wire::LeaseRef { offset: it.offset, attempt: it.attempt }).collect();
        wire::Ack { topic: JOBS.into(), partition, group: group.into(), leases, ..Default::default() }
    }

    /// Adds an edge from the new topic `a.events`.
    async fn add_edge(&self) -> Producer {
        self.cluster.create(0, "a.events", 2).await.unwrap();
        let edge = wire::EdgeSpec {
            name: "e".into(),
            from: "a.events".into(),
            to: JOBS.into(),
            earliest: true,
            ..Default::default()
        };
        let circuit = wire::ApplyCircuitRequest { name: "c".into(), edges: vec![edge], ..Default::default() };
        self.cluster.control(0).await.apply_circuit(authorized(circuit, &self.cluster.admin())).await.unwrap();
        self.sdk.producer("a.events", ProducerOptions::default()).await.unwrap()
    }

    /// Grows the queue from 1 to 2 partitions, and gives it a paused edge with one event to write.
    async fn with_paused_edge() -> (Self, Producer) {
        let queue = Self::start(1, 1).await;
        let events = queue.add_edge().await;
        queue.submit(NewEvent::new("")).await;
        queue.ack(queue.lease(0, "g").await).await;
        let pause = wire::PauseCircuitRequest { name: "c".into(), ..Default::default() };
        queue.cluster.control(0).await.pause_circuit(authorized(pause, &queue.cluster.admin())).await.unwrap();
        queue.grow(2).await;
        events.publish(NewEvent::new("{}")).await.unwrap();
        (queue, events)
    }

    /// With 1, returns when a spread has passed its first checks, and waits for the paused edge.
    async fn wait_for_edge_fence(&self, source_count: usize) {
        until("that many source partitions are at their fence", async || {
            let source = self.status_of("a.events").await;
            let edges = source.leaders.iter().flat_map(|leader| &leader.edges);
            edges.filter(|edge| edge.reached_fence > 0).count() >= source_count
        })
        .await;
    }

    /// Resumes the edge, and returns when it has written its job.
    async fn drain_edge(&self) {
        let resume = wire::ResumeCircuitRequest { name: "c".into(), ..Default::default() };
        self.cluster.control(0).await.resume_circuit(authorized(resume, &self.cluster.admin())).await.unwrap();
        self.wait_for_edge_fence(2).await;
    }

    async fn ack(&self, ack: wire::Ack) {
        self.sdk.request(Body::Ack(ack), Vec::new()).await.unwrap();
    }
}

fn work(group: &str) -> wire::Work {
    wire::Work {
        topic: JOBS.into(),
        group: group.into(),
        worker: "w".into(),
        jobs_max: 100,
        lease_ms: 300_000,
        ..Default::default()
    }
}

fn keyed() -> Record {
    Record { key: "key".into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ids_and_keys_keep_their_partitions_through_two_growths_and_a_failover() {
    let mut queue = Queue::start(3, 2).await;
    let submit_all = async |queue: &Queue| {
        let mut positions = Vec::new();
        for name in ["a", "b", "c", "d", "e", "f"] {
            let with_id = queue.submit(NewEvent::new("").job_id(name)).await;
            positions.push((with_id, queue.submit(NewEvent::new("").key(name).in_order()).await.0));
        }
        positions
    };
    let before = submit_all(&queue).await;
    queue.grow(3).await;
    assert_eq!(submit_all(&queue).await, before);
    let leader = queue.cluster.status(0).await.metadata_leader.saturating_sub(1) as usize;
    queue.cluster.stop(leader).await;
    queue.via = (leader + 1) % 3;
    queue.grow(4).await;
    assert_eq!(submit_all(&queue).await, before);
    assert!(queue.sdk.job_by_id(JOBS, "c").await.unwrap().is_some());
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partitions_open_with_the_pauses_and_groups_once_the_concurrency_limit_holds() {
    let queue = Queue::start(1, 1).await;
    let limit = wire::QueueSettingsChange { concurrency: Some(2), ..Default::default() };
    queue.sdk.configure_queue(JOBS, limit).await.unwrap();
    queue.submit(NewEvent::new("1")).await;
    queue.submit(NewEvent::new("2")).await;
    for group in ["g", "h"] {
        queue.cluster.create_group(JOBS, group).await;
    }
    let running = [queue.lease(0, "g").await, queue.lease(0, "h").await];
    assert_eq!(running[0].leases.len(), 2);
    queue.sdk.pause_queue(JOBS, Some("h")).await.unwrap();
    let finish = async {
        let is_prepared = |added: &wire::PartitionStatus| added.paused == ["h"] && added.queues.len() == 2;
        until("the partition is prepared", async || queue.status().await.leaders.get(1).is_some_and(is_prepared)).await;
        assert_eq!(queue.status().await.leaders[0].growth.unwrap().limited_for, 0);
        assert_eq!(queue.spread_count().await, 1, "a third job could start");
        for ack in running {
            queue.ack(ack).await;
        }
    };
    tokio::join!(queue.grow(2), finish);
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_spread_only_after_the_earlier_jobs_and_their_ids() {
    let queue = Queue::start(1, 2).await;
    let (partition, _) = queue.submit(NewEvent::new("").job_id("a")).await;
    queue.grow(3).await;
    assert!(queue.spread_keys(true).await.unwrap_err().contains("from 3 to 4 partitions first"));
    queue.grow(4).await;
    assert_eq!(queue.write(2, 4, keyed()).await, Err(ErrorCode::Overloaded));
    assert!(queue.spread_keys(false).await.unwrap_err().contains("--forget-job-ids"));
    assert!(queue.spread_keys(true).await.unwrap_err().contains("has not ended"));
    queue.ack(queue.lease(partition, "g").await).await;
    queue.spread_keys(true).await.unwrap();
    for partition in 0..4 {
        until("the new count is accepted", async || queue.write(partition, 4, keyed()).await.is_ok()).await;
        assert_eq!(queue.write(partition, 2, keyed()).await, Err(ErrorCode::PartitionsAdded));
    }
    let described = queue.cluster.connect(0, &queue.cluster.admin()).await.describe(JOBS).await.unwrap();
    assert_eq!((described.partitions.len(), described.growth), (4, None));
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_starts_after_the_spread_runs_the_jobs_of_a_moved_key_in_order() {
    let queue = Queue::start(1, 1).await;
    // Of four partitions, this key belongs to the last.
    let ordered = || NewEvent::new("").key("a").in_order();
    queue.submit(ordered()).await;
    queue.grow(4).await;
    queue.ack(queue.lease(0, "g").await).await;
    queue.spread_keys(false).await.unwrap();
    assert_eq!(queue.submit(ordered().header(PARENT_HEADER, PARENT)).await, (3, 0));
    assert_eq!(queue.lease(3, "g").await.leases.len(), 1, "this group has run the earlier job");

    queue.cluster.create_group(JOBS, "late").await;
    let earlier = queue.lease(0, "late").await;
    assert_eq!(queue.lease(3, "late").await.leases, [], "even a child waits for its key");
    // The earlier job could be waiting for either of these.
    let neighbour = (0..).map(|n| format!("key{n}")).find(|key| arqon_proto::partition_of(key.as_bytes(), 4) == 3);
    assert_eq!(queue.submit(NewEvent::new("").key(neighbour.unwrap()).in_order()).await, (3, 1));
    queue.write(3, 0, Record::default()).await.unwrap();
    let others = queue.lease(3, "late").await;
    assert_eq!(Vec::from_iter(others.leases.iter().map(|lease| lease.offset)), [1, 2]);

    queue.ack(earlier).await;
    assert_eq!(queue.lease(3, "late").await.leases.len(), 1);
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_keeps_to_the_earlier_partitions_until_keys_are_spread() {
    let queue = Queue::start(1, 1).await;
    let events = queue.add_edge().await;
    let counts = async || Vec::from_iter(queue.status().await.leaders.iter().map(|leader| leader.committed));
    let publish = async |total: u64| {
        for key in 0..10 {
            events.publish(NewEvent::new("{}").key(key.to_string())).await.unwrap();
        }
        until("the edge has caught up", async || counts().await.iter().sum::<u64>() == total).await;
    };
    publish(10).await;
    queue.grow(2).await;
    publish(20).await;
    assert_eq!(counts().await, [20, 0]);
    queue.ack(queue.lease(0, "g").await).await;
    queue.spread_keys(false).await.unwrap();
    until("keys have spread", async || queue.write(1, 2, keyed()).await.is_ok()).await;
    publish(31).await;
    assert!(counts().await[1] > 1);
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_ignores_added_partitions_reads_all_jobs_or_is_refused_and_still_submits_and_works() {
    let queue = Queue::start(1, 1).await;
    queue.submit(NewEvent::new("")).await;
    queue.grow(4).await;
    let mut older = queue.cluster.connect(0, &queue.cluster.admin()).await;
    let described = older.describe(JOBS).await.unwrap();
    assert_eq!((described.partitions.len(), described.growth.unwrap().added.len()), (1, 3));
    let list = |request: wire::ListJobs| Body::ListJobs(Box::new(wire::ListJobs { topic: JOBS.into(), ..request }));
    let offset = |at| Body::ListOffsets(wire::ListOffsets { topic: JOBS.into(), at: Some(at), ..Default::default() });
    let scans = [
        Body::Fetch(wire::Fetch { topic_id: described.topic_id, ..fetch_from(JOBS, 0) }),
        offset(At::Earliest(true)),
        offset(At::Latest(true)),
        list(wire::ListJobs::default()),
    ];
    for scan in &scans {
        older.request(scan.clone(), &[]).await.unwrap();
    }
    queue.write(3, 1, Record::default()).await.unwrap();
    let mut stranger = queue.cluster.connect(0, &queue.cluster.token("acme", &["subscribe:b"])).await;
    for scan in &scans {
        let error = older.request(scan.clone(), &[]).await.unwrap_err();
        assert!(error.code() == ErrorCode::UpgradeUnfinished && error.message.contains("1 of the 4"), "{error:?}");
        assert_eq!(stranger.request(scan.clone(), &[]).await.unwrap_err().code(), ErrorCode::AuthorizationDenied);
    }
    assert_eq!(queue.sdk.list_jobs(JOBS, &JobFilter::default(), 10, None).await.unwrap().jobs.len(), 2);

    let headers = vec![(JOB_ID_HEADER.to_owned(), "a".to_owned())];
    queue.write(0, 1, Record { headers, ..Default::default() }).await.unwrap();
    assert_eq!(older.work(wire::Work { wait_ms: 20_000, ..work("g") }).await.unwrap().0.leases.len(), 2);
    queue.wait_for_spread(1).await;
    let refusal = older.work(wire::Work { partition: 3, ..work("g") }).await.unwrap_err();
    assert!(refusal.code() == ErrorCode::UpgradeUnfinished && refusal.message.contains("upgrade it"), "{refusal:?}");
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_arrives_during_a_spread_aborts_it_and_producers_continue() {
    let ordered = || NewEvent::new("").key("key").in_order();
    let aborts = async |late: NewEvent, reason: &str| {
        let (queue, _events) = Queue::with_paused_edge().await;
        let interfere = async {
            queue.wait_for_edge_fence(1).await;
            queue.submit(late.header(PARENT_HEADER, PARENT)).await;
            queue.drain_edge().await;
            assert_eq!(queue.write(0, 1, keyed()).await, Err(ErrorCode::Overloaded));
            queue.submit(ordered()).await
        };
        let (spread, position) = tokio::join!(queue.spread_keys(false), interfere);
        assert!(spread.as_ref().is_err_and(|message| message.contains(reason)), "{spread:?}");
        assert_eq!(position, (0, 3));
        assert_eq!(queue.status().await.description.unwrap().key_partition_count(), 1);
        queue.cluster.shutdown().await;
    };
    tokio::join!(
        Box::pin(aborts(ordered(), "has not ended")),
        Box::pin(aborts(ordered().delay(Duration::from_secs(3_600)), "scheduled jobs")),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_arrive_during_a_spread_become_jobs_in_the_new_partitions_of_their_keys() {
    let (queue, events) = Queue::with_paused_edge().await;
    assert!(queue.spread_keys(false).await.unwrap_err().contains("has not caught up"));
    let interfere = async {
        queue.wait_for_edge_fence(1).await;
        queue.drain_edge().await;
        for key in 0..10 {
            events.publish(NewEvent::new("{}").key(key.to_string())).await.unwrap();
        }
        queue.ack(queue.lease(0, "g").await).await;
    };
    tokio::join!(queue.spread_keys(false), interfere).0.unwrap();
    let mut expected = [2, 0];
    for key in 0..10 {
        expected[queue.submit(NewEvent::new("").key(key.to_string())).await.0 as usize] += 2;
    }
    let counts = async || Vec::from_iter(queue.status().await.leaders.iter().map(|leader| leader.committed));
    until("the edge has caught up", async || counts().await.iter().sum::<u64>() >= 22).await;
    assert_eq!(counts().await, expected);
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_job_is_not_retried_in_a_partition_that_its_key_has_left() {
    let queue = Queue::start(1, 1).await;
    let job = |key: u64| NewEvent::new("").key(key.to_string());
    for key in 0..10 {
        queue.submit(job(key).in_order()).await;
        queue.ack(queue.lease(0, "g").await).await;
    }
    queue.grow(2).await;
    queue.spread_keys(false).await.unwrap();
    let mut moved_count = 0;
    for key in 0..10 {
        let producer = queue.sdk.producer(JOBS, ProducerOptions::default()).await.unwrap();
        let retried = producer.publish(job(key).in_order().retry_of((JOBS, 0, key))).await;
        if queue.submit(job(key)).await.0 == 0 {
            retried.unwrap();
        } else {
            moved_count += 1;
            assert!(retried.unwrap_err().to_string().contains("its key has moved"));
            assert_eq!(
                queue.submit(job(key).retry_of((JOBS, 0, key))).await.0,
                0,
                "without an order, it can run anywhere"
            );
        }
    }
    assert!((1..10).contains(&moved_count));
    queue.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_fence_also_holds_children_and_a_late_job_id_aborts_the_spread() {
    let (queue, _events) = Queue::with_paused_edge().await;
    let child = || NewEvent::new("").header(PARENT_HEADER, PARENT).job_id("a");
    let interfere = async {
        queue.wait_for_edge_fence(1).await;
        let position = queue.submit(child()).await;
        queue.drain_edge().await;
        queue.ack(queue.lease(0, "g").await).await;
        until("writes are fenced", async || is_fence_closed(queue.status().await.leaders[0].write_fence)).await;
        let headers = vec![(PARENT_HEADER.to_owned(), PARENT.to_owned())];
        assert_eq!(queue.write(0, 1, Record { headers, ..keyed() }).await, Err(ErrorCode::Overloaded));
        assert_eq!(queue.submit(child()).await, position);
    };
    assert!(tokio::join!(queue.spread_keys(false), interfere).0.unwrap_err().contains("--forget-job-ids"));
    queue.cluster.shutdown().await;
}
