//! Policies apply to every write to a topic, from any source. A fake evaluator matches words in the payload.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use arqon_proto::{Batch, BatchBuilder, BatchVerdict, Record, records, wire};
use arqon_sdk::{Client, ConsumerOptions, NewEvent, Options, ProducerOptions, wire::ErrorCode};
use arqon_spine::{Extensions, Node, PolicyEngine};
use arqon_test_cluster::{Cluster, authorized, until};
use futures_util::{FutureExt, future::BoxFuture};

/// A batch with more events takes too long.
const BATCH_COUNT_MAX: u32 = 50;

/// Blocks `bad`, quarantines `odd` and masks `secret`.
#[derive(Default)]
struct Words {
    preload_count: AtomicU32,
    too_slow_count: AtomicU32,
}

impl PolicyEngine for Words {
    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        _topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict> {
        if batch.header.record_count > BATCH_COUNT_MAX {
            self.too_slow_count.fetch_add(1, Ordering::Relaxed);
            let verdict = BatchVerdict::unevaluated(&policy, batch.header.record_count, "too slow".to_owned());
            return async move { BatchVerdict { is_too_slow: true, ..verdict } }.boxed();
        }
        let mut blocked = Vec::new();
        let mut builder = BatchBuilder::new();
        let mut count = 0;
        records(&batch, |index, record| {
            let mut record = record.to_record();
            match &*record.payload {
                b"bad" | b"odd" => blocked.push(wire::BlockedRecord {
                    code: 0,
                    record: index,
                    reasons: vec!["a bad word".to_owned()],
                    quarantined: &*record.payload == b"odd",
                }),
                b"secret" => record = Record { payload: "******".into(), ..record },
                _ => {}
            }
            count += 1;
            builder.push(&record)
        })
        .unwrap();
        let header = &batch.header;
        let producer = header.has_producer().then_some(arqon_proto::ProducerStamp {
            id: header.producer_id,
            epoch: header.producer_epoch,
            base_sequence: header.base_sequence,
        });
        let verdict = if blocked.is_empty() { wire::Verdict::Allow } else { wire::Verdict::Block };
        let entry = wire::Verdicts {
            policy: policy.name.clone(),
            verdict: verdict.into(),
            count: if blocked.is_empty() { count } else { blocked.len() as u32 },
            ..Default::default()
        };
        let batch = blocked.is_empty().then(|| builder.build(header.compression, producer));
        async move { BatchVerdict { batch, blocked, verdicts: vec![entry], ..BatchVerdict::default() } }.boxed()
    }

    fn load(&self, policy: Arc<wire::PolicyState>) -> BoxFuture<'static, Result<(), arqon_proto::PolicyError>> {
        let is_good = policy.module_size > 3;
        async move { if is_good { Ok(()) } else { Err(arqon_proto::PolicyError::Module("it is too short".to_owned())) } }.boxed()
    }

    fn preload(&self, _policy: Arc<wire::PolicyState>) -> BoxFuture<'static, ()> {
        self.preload_count.fetch_add(1, Ordering::Relaxed);
        async {}.boxed()
    }
}

async fn cluster_with_evaluator() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    restart_with_evaluator(&mut cluster).await;
    cluster
}

async fn restart_with_evaluator(cluster: &mut Cluster) -> Arc<Words> {
    let words = Arc::<Words>::default();
    cluster.stop(0).await;
    let extensions = Extensions { policy_engine: Some(words.clone()), ..Extensions::default() };
    cluster.nodes[0] = Some(Node::start_extended(cluster.configs[0].clone(), extensions).await.unwrap());
    cluster.wait_ready().await;
    words
}

async fn add(cluster: &Cluster, module: &'static [u8]) -> Result<(), tonic::Status> {
    let policy = wire::PolicyState { name: "words".into(), module: module.into(), ..Default::default() };
    let request = wire::AddPolicyRequest { policy: Some(policy) };
    cluster.control(0).await.add_policy(authorized(request, &cluster.admin())).await.map(drop)
}

async fn bind(cluster: &Cluster, pattern: &str, shadow: bool) {
    let binding = wire::PolicyBinding { pattern: pattern.into(), policy: "words".into(), shadow, ..Default::default() };
    let request = wire::BindPolicyRequest { binding: Some(binding), replace: false };
    cluster.control(0).await.bind_policy(authorized(request, &cluster.admin())).await.unwrap();
}

async fn client(cluster: &Cluster) -> Client {
    let server = cluster.addresses[0].client.to_string();
    Client::connect(Options::new([server], cluster.admin())).await.unwrap()
}

async fn payloads(client: &Client, topic: &str) -> Vec<String> {
    let options = ConsumerOptions { stop_at_end: true, ..ConsumerOptions::default() };
    let mut consumer = client.consumer(topic, options).await.unwrap();
    let mut found = Vec::new();
    while let Some(event) = consumer.next().await.unwrap() {
        found.push(String::from_utf8(event.payload.to_vec()).unwrap());
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_events_are_not_written_but_the_rest_of_their_batch_is() {
    let mut cluster = cluster_with_evaluator().await;
    cluster.create(0, "words", 1).await.unwrap();
    assert!(add(&cluster, b"abc").await.unwrap_err().message().contains("too short"));
    add(&cluster, b"a module").await.unwrap();
    bind(&cluster, "wor*", false).await;
    let client = client(&cluster).await;
    let producer = client.producer("words", ProducerOptions::default()).await.unwrap();
    let mut deliveries = Vec::new();
    for payload in ["one", "bad", "secret", "odd", "two"] {
        deliveries.push(producer.send(NewEvent::new(payload)).await.unwrap());
    }
    let mut codes = Vec::new();
    for delivery in deliveries {
        codes.push(delivery.await.err().and_then(|error| error.code()));
    }
    let blocked = Some(ErrorCode::PolicyBlocked);
    assert_eq!(codes, [None, blocked, None, blocked, None]);
    assert_eq!(payloads(&client, "words").await, ["one", "******", "two"]);
    assert_eq!(payloads(&client, "overseer.quarantine").await, ["odd"]);
    for _ in 0..3 {
        let same = NewEvent { id: Some([7; 16]), ..NewEvent::new("odd") };
        assert_eq!(producer.publish(same).await.unwrap_err().code(), blocked);
    }
    assert_eq!(payloads(&client, "overseer.quarantine").await, ["odd"; 2], "a resent event is quarantined once");
    until("verdicts are published", async || {
        let reported = payloads(&client, "overseer.verdicts").await;
        reported.iter().any(|entry| entry.contains("BLOCK")) && reported.iter().any(|entry| entry.contains("ALLOW"))
    })
    .await;
    // A node without an evaluator rejects writes to that topic, and accepts all others.
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_ready().await;
    let error = producer.publish(NewEvent::new("three")).await.unwrap_err();
    assert_eq!(error.code(), blocked, "{error}");
    cluster.create(0, "others", 1).await.unwrap();
    let others = client.producer("others", ProducerOptions::default()).await.unwrap();
    others.publish(NewEvent::new("bad")).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_circuit_reports_blocked_events_and_a_shadow_policy_changes_nothing() {
    let cluster = cluster_with_evaluator().await;
    for topic in ["from", "to"] {
        cluster.create(0, topic, 1).await.unwrap();
    }
    add(&cluster, b"a module").await.unwrap();
    bind(&cluster, "to", false).await;
    bind(&cluster, "from", true).await;
    let edges =
        vec![wire::EdgeSpec { name: "copy".into(), from: "from".into(), to: "to".into(), ..Default::default() }];
    let request = wire::ApplyCircuitRequest { name: "copies".into(), edges, ..Default::default() };
    cluster.control(0).await.apply_circuit(authorized(request, &cluster.admin())).await.unwrap();
    let client = client(&cluster).await;
    let producer = client.producer("from", ProducerOptions::default()).await.unwrap();
    for payload in ["bad", "one", "bad", "two"] {
        producer.publish(NewEvent::new(payload)).await.unwrap();
    }
    until("the circuit has processed all events", async || payloads(&client, "to").await.contains(&"two".to_owned()))
        .await;
    assert_eq!(payloads(&client, "to").await, ["one", "two"]);
    assert_eq!(payloads(&client, "from").await, ["bad", "one", "bad", "two"]);
    assert_eq!(payloads(&client, "copies.failed").await, [r#"{"event":"from/0/0"}"#, r#"{"event":"from/0/2"}"#]);
    until("the shadow policy's verdict is published", async || {
        payloads(&client, "overseer.verdicts").await.iter().any(|entry| entry.contains("\"shadow\":true"))
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_is_compiled_when_it_is_bound_and_when_its_node_starts() {
    let mut cluster = Cluster::start(1).await;
    let words = restart_with_evaluator(&mut cluster).await;
    add(&cluster, b"a module").await.unwrap();
    bind(&cluster, "words", false).await;
    until("the binding is preloaded", async || words.preload_count.load(Ordering::Relaxed) > 0).await;
    let words = restart_with_evaluator(&mut cluster).await;
    until("the start preloads it", async || words.preload_count.load(Ordering::Relaxed) > 0).await;
    cluster.shutdown().await;
}

// On one thread, all events of a round are sent before the producer's task forms a batch.
#[tokio::test]
async fn a_batch_that_is_too_large_for_the_time_limit_is_written_in_parts() {
    let mut cluster = Cluster::start(1).await;
    let words = restart_with_evaluator(&mut cluster).await;
    cluster.create(0, "words", 1).await.unwrap();
    add(&cluster, b"a module").await.unwrap();
    bind(&cluster, "words", false).await;
    let client = client(&cluster).await;
    let producer = client.producer("words", ProducerOptions::default()).await.unwrap();
    let mut written = Vec::new();
    let mut refusal_counts = Vec::new();
    for round in 0..2 {
        let mut deliveries = Vec::new();
        for number in 0..600 {
            let payload = if number % 170 == 99 { "bad".to_owned() } else { format!("{round}-{number}") };
            deliveries.push((payload.clone(), producer.send(NewEvent::new(payload)).await.unwrap()));
        }
        let _blocked = producer.flush().await;
        assert_eq!(payloads(&client, "words").await.len(), written.len() + 597, "a flush waits for every part");
        for (payload, delivery) in deliveries {
            match delivery.await {
                Ok(receipt) => {
                    assert_eq!(receipt.offset, written.len() as u64);
                    written.push(payload);
                }
                Err(error) => assert_eq!((payload.as_str(), error.code()), ("bad", Some(ErrorCode::PolicyBlocked))),
            }
        }
        refusal_counts.push(words.too_slow_count.load(Ordering::Relaxed));
    }
    assert_eq!(payloads(&client, "words").await, written);
    assert!(refusal_counts[0] > 0 && refusal_counts[1] == refusal_counts[0], "{refusal_counts:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_id_is_refused_for_another_payload_as_it_was_sent() {
    let mut cluster = cluster_with_evaluator().await;
    cluster.create(0, "a.jobs", 1).await.unwrap();
    add(&cluster, b"a module").await.unwrap();
    bind(&cluster, "a.jobs", false).await;
    let submit = async |cluster: &Cluster, jobs: &[(&'static str, &'static str)]| {
        let client = client(cluster).await;
        let producer = client.producer("a.jobs", ProducerOptions::default()).await.unwrap();
        let mut deliveries = Vec::new();
        for (id, payload) in jobs {
            deliveries.push(producer.send(NewEvent::new(*payload).job_id(*id)).await.unwrap());
        }
        let outcomes = futures_util::future::join_all(deliveries).await.into_iter();
        Vec::from_iter(outcomes.map(|outcome| outcome.map(|receipt| receipt.offset).map_err(|error| error.code_name())))
    };
    let refused = Err("ALREADY_EXISTS");
    let outcomes = submit(&cluster, &[("a", "secret"), ("a", "******"), ("b", "other")]).await;
    assert_eq!(outcomes, [Ok(0), refused, Ok(1)]);
    restart_with_evaluator(&mut cluster).await;
    let outcomes = submit(&cluster, &[("a", "******"), ("a", "secret"), ("b", "secret")]).await;
    assert_eq!(outcomes, [refused, Ok(0), refused]);
    assert_eq!(payloads(&client(&cluster).await, "a.jobs").await, ["******", "other", "******"]);
    cluster.shutdown().await;
}
