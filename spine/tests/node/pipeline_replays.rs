//! The Spine's part in a pipeline replay. The tests act as its driver.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::ops::Range;

use arqon_proto::{
    OPERATOR_TOPIC, limits,
    operator::REGISTRATION_SCHEMA,
    wire::{self, frame::Body},
};
use arqon_sdk::{Client, ConsumerOptions, Options, Start};
use arqon_test_cluster::{Cluster, authorized, batch, batch_of, until};
use prost::Message;
use tonic::{Code, Status};

const JOBS: &str = "a.jobs";
const RESULTS: &str = "a.replays.results";
const DRIVER: u64 = 7;

/// A cluster with the replay `p` and its child `c`. Its first node is never stopped.
struct Driven {
    cluster: Cluster,
    client: Client,
    /// The offset of the child's first job.
    first: u64,
}

fn job(index: u64) -> wire::Event {
    wire::Event { id: vec![1; 16].into(), payload: format!(r#"{{"job_id":{index}}}"#).into(), ..Default::default() }
}

impl Driven {
    async fn start(node_count: u64) -> Self {
        let cluster = Cluster::start(node_count).await;
        let config =
            wire::TopicConfig { name: JOBS.into(), retention_ms: 3_600_000, attempts_max: 2, ..Default::default() };
        let request = authorized(wire::CreateTopicRequest { config: Some(config) }, &cluster.admin());
        cluster.control(0).await.create_topic(request).await.unwrap();
        let options = Options::new([cluster.addresses[0].client.to_string()], cluster.admin());
        let mut driven = Self { client: Client::connect(options).await.unwrap(), cluster, first: 0 };
        driven.start_replay(wire::ReplaySpec { name: "p".into(), pipeline: "{}".into(), ..Default::default() }).await;
        driven.drive(false).await;
        let child = wire::ReplaySpec { name: "c".into(), parent: "p".into(), driver: DRIVER, ..Default::default() };
        driven.first = driven.start_replay(child).await.ranges[0].first;
        driven
    }

    async fn start_replay(&self, spec: wire::ReplaySpec) -> wire::ReplaySpec {
        let spec =
            Some(wire::ReplaySpec { source: JOBS.into(), operator_type: "a".into(), version: "2".into(), ..spec });
        let request = authorized(wire::StartReplayRequest { spec, ..Default::default() }, &self.cluster.admin());
        self.cluster.control(0).await.start_replay(request).await.unwrap().into_inner().state.unwrap().spec.unwrap()
    }

    async fn drive(&self, done: bool) {
        until("the lease is renewed", async || {
            let driver = Some(wire::ReplayDriver { id: DRIVER, done, ..Default::default() });
            let request = wire::DriveReplayRequest { name: "p".into(), number: 1, driver };
            self.cluster.control(0).await.drive_replay(authorized(request, &self.cluster.admin())).await.is_ok()
        })
        .await;
    }

    /// Returns the leader's window. All positions count from the child's first job.
    async fn feed(&self, first: u64, jobs: Vec<wire::Event>) -> Result<Range<u64>, Box<Status>> {
        let request =
            wire::FeedReplayRequest { name: "c".into(), number: 2, partition: 0, first: self.first + first, jobs };
        let mut response = Err(Status::unavailable(""));
        until("the leader responds", async || {
            response =
                self.cluster.control(0).await.feed_replay(authorized(request.clone(), &self.cluster.admin())).await;
            !response.as_ref().is_err_and(|status| status.code() == Code::Unavailable)
        })
        .await;
        let window = response?.into_inner();
        Ok(window.floor - self.first..window.end - self.first)
    }

    /// Feeds the jobs before `end` until a worker gets one, which must be `index`.
    async fn take(&self, index: u64, end: u64) -> wire::Lease {
        let registration = wire::OperatorRegistration {
            operator_id: "a-2".into(),
            operator_type: "a".into(),
            version: "2".into(),
            ..Default::default()
        };
        let work = wire::Work {
            topic: JOBS.into(),
            group: "g".into(),
            worker: "w".into(),
            operator_id: "a-2".into(),
            jobs_max: 1,
            lease_ms: 600_000,
            replays: wire::WorkReplays::Only.into(),
            ..Default::default()
        };
        let mut lease = None;
        until("the worker gets a job", async || {
            // Stands in for the heartbeats.
            let batch = batch_of(REGISTRATION_SCHEMA, [registration.encode_to_vec().into()], None);
            self.produce(wire::Produce { topic: OPERATOR_TOPIC.into(), ..Default::default() }, batch).await;
            self.feed(0, (0..end).map(job).collect()).await.unwrap();
            if let Ok((Body::Leased(mut leased), _)) = self.client.request(Body::Work(work.clone()), Vec::new()).await {
                lease = leased.leases.pop();
            }
            lease.is_some()
        })
        .await;
        let lease = lease.unwrap();
        assert_eq!(lease.offset - self.first, index);
        lease
    }

    /// Tries each node until the batch is stored.
    async fn produce(&self, request: wire::Produce, batch: arqon_proto::Batch) {
        let mut nodes = (0..self.cluster.nodes.len()).filter(|node| self.cluster.nodes[*node].is_some()).cycle();
        until("the batch is stored", async || {
            let mut client = self.cluster.connect(nodes.next().unwrap(), &self.cluster.admin()).await;
            let response = client.request(Body::Produce(request.clone()), std::slice::from_ref(&batch)).await;
            response.err().is_none_or(|error| error.code() == wire::ErrorCode::Duplicate)
        })
        .await;
    }

    async fn settle(&self, lease: wire::Lease, result: Option<&str>) {
        let leases = vec![wire::LeaseRef { offset: lease.offset, attempt: lease.attempt }];
        let group = "replay/c@2".to_owned();
        let body = if let Some(result) = result {
            let request =
                wire::Produce { topic: RESULTS.into(), lease_tokens: vec![lease.token], ..Default::default() };
            self.produce(request, batch(&[result])).await;
            Body::Ack(wire::Ack { topic: JOBS.into(), group, leases, ..Default::default() })
        } else {
            Body::Nack(wire::Nack { topic: JOBS.into(), group, leases, ..Default::default() })
        };
        until("the job is settled", async || self.client.request(body.clone(), Vec::new()).await.is_ok()).await;
    }
}

/// The leader stops while job 0 is done, job 1 is in its last attempt, job 2 waits for a retry and job 3 has not begun.
/// Job 1 fails before the new leader is fed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_fed_job_gets_one_result_across_a_failover() {
    let mut driven = Driven::start(3).await;
    driven.cluster.pin_leader(JOBS, 0, 2).await;
    driven.settle(driven.take(0, 1).await, Some("zero")).await;
    driven.settle(driven.take(1, 2).await, None).await;
    let last_attempt = driven.take(1, 2).await;
    driven.settle(driven.take(2, 4).await, None).await;

    driven.cluster.stop(2).await;
    driven.settle(last_attempt, None).await;
    assert_eq!(driven.feed(4, Vec::new()).await.unwrap(), 1..1);
    let retry = driven.take(2, 3).await;
    assert_eq!(retry.attempt, 2);
    driven.settle(retry, Some("two")).await;
    driven.settle(driven.take(3, 4).await, Some("three")).await;
    until("all are settled", async || driven.feed(0, (0..4).map(job).collect()).await.unwrap() == (4..4)).await;

    let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    let mut consumer = driven.client.consumer(RESULTS, options).await.unwrap();
    let mut results = Vec::new();
    while let Some(result) = consumer.next().await.unwrap() {
        let cause = result.cause.unwrap();
        results.push((cause.offset - driven.first, cause.run_us.is_some(), result.payload));
    }
    results.sort();
    let (.., failed) = results.remove(1);
    assert!(failed.starts_with(br#"{"error":"DEAD_LETTERED"#) && failed.ends_with(br#""job_id":1}"#), "{failed:?}");
    let expected = [(0, "zero"), (2, "two"), (3, "three")].map(|(index, text)| (index, true, bytes::Bytes::from(text)));
    assert_eq!(results, expected);
    for live in [JOBS, "a.results", "a.jobs.dead"] {
        assert_eq!(driven.client.list_offsets(live, 0, Start::Latest).await.unwrap(), 0, "{live}");
    }
    driven.drive(true).await;
    assert_eq!(driven.feed(4, Vec::new()).await.unwrap_err().code(), Code::NotFound);
    driven.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fed_jobs_are_validated_and_obey_the_quotas() {
    let driven = Driven::start(1).await;
    let mut control = driven.cluster.control(0).await;
    let listed = control.list_replays(authorized(wire::ListReplaysRequest {}, &driven.cluster.admin())).await.unwrap();
    assert_eq!(listed.into_inner().replays.len(), 1, "children are not listed");
    let sized = |size| wire::Event { payload: vec![0; size].into(), ..job(0) };
    for invalid in [sized(limits::PAYLOAD_SIZE_MAX + 1), wire::Event::default()] {
        assert_eq!(driven.feed(0, vec![invalid]).await.unwrap_err().code(), Code::InvalidArgument);
    }
    assert_eq!(driven.feed(0, vec![sized(limits::PAYLOAD_SIZE_MAX)]).await.unwrap(), 0..1);

    let mut set_quota = async |quota: wire::Quota| {
        let request =
            wire::SetQuotaRequest { quota: Some(wire::Quota { tenant: "acme".into(), ..quota }), ..Default::default() };
        control.set_quota(authorized(request, &driven.cluster.operator())).await.unwrap();
    };
    set_quota(wire::Quota { publish_bytes_per_second: Some(1), ..Default::default() }).await;
    let mut end = 1;
    until("the rate holds a job back", async || {
        let before = end;
        end = driven.feed(end, vec![job(end)]).await.unwrap().end;
        end == before
    })
    .await;
    set_quota(wire::Quota { stored_bytes: Some(0), ..Default::default() }).await;
    until("the quota is named", async || {
        driven.feed(end, vec![job(end)]).await.is_err_and(|status| status.code() == Code::ResourceExhausted)
    })
    .await;
    driven.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_journal_is_readable_only_with_the_results_of_every_queue() {
    let driven = Driven::start(1).await;
    let queues = r#""shape": {"queues": {"bank.jobs": {"results_topic": "bank.results"}}}"#;
    for (name, rest, needed) in [
        ("live", r#""selection": {}"#, "read:bank.results"),
        ("set", r#""selection": null, "steps": {"bank.jobs": {"run": {}}}"#, "read:bank.replays.results"),
    ] {
        let spec =
            wire::ReplaySpec { name: name.into(), pipeline: format!("{{{queues}, {rest}}}"), ..Default::default() };
        let journal = driven.start_replay(spec).await.results;
        let cluster = &driven.cluster;
        let mut outsider = cluster.connect(0, &cluster.token("acme", &["read:a.*"])).await;
        let refusal = outsider.fetch(arqon_test_cluster::fetch_from(&journal, 0)).await.unwrap_err();
        assert!(
            refusal.code() == wire::ErrorCode::AuthorizationDenied && refusal.message.contains(needed),
            "{refusal:?}"
        );
        let mut reader = cluster.connect(0, &cluster.token("acme", &["read:a.*", needed])).await;
        until("the journal is read", async || reader.fetch(arqon_test_cluster::fetch_from(&journal, 0)).await.is_ok())
            .await;
    }
    driven.cluster.shutdown().await;
}
