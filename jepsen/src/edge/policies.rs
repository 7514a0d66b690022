//! A policy that loops, exhausts memory, traps, or returns an invalid verdict or none must block every event that it
//! evaluates, without affecting other topics or tenants.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::{Claims, pack_module, wire};
use arqon_sdk::{Client, ConsumerOptions, NewEvent, Options, ProducerOptions, TopicOptions, wire::ErrorCode};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};
use tonic::Request;
use wire::control_client::ControlClient;

use super::{Passed, cluster::EdgeCluster, text};

const BUSY: &[u8] = include_bytes!("../../../shield/overseer/tests/policies/busy.wasm");
const PULSES: &[u8] = include_bytes!("../../../shield/overseer/tests/policies/pulse_limits.wasm");
const PULSE: &str = r#"{"device":"speaker","volts":1,"amperes":0.1,"seconds":1}"#;
/// Each failure mode, and the event that triggers it.
const FAILURE_MODES: [(&str, &str); 5] = [
    ("loops", "{}"),
    ("grows", r#"{"does":"grow"}"#),
    ("fails", r#"{"does":"fail"}"#),
    ("lies", r#"{"does":"lie"}"#),
    ("abstains", r#"{"does":"nothing"}"#),
];
/// Events per failure mode. They come from several producers, so that batches wait for the policy concurrently.
const EVENT_COUNT: usize = 2_000;
const PRODUCER_COUNT: usize = 20;

/// Publishes to five tenants with failing policies at once. Each tenant also publishes to a topic without a policy, and
/// a sixth tenant to a topic with a working policy.
///
/// # Errors
/// A failing policy let an event through, or another event was blocked.
pub(super) async fn misbehave(cluster: &EdgeCluster) -> Result<Passed, String> {
    let (stop, stopping) = watch::channel(false);
    let calm = tenant(cluster, "calm", PULSES).await?;
    let mut beside = JoinSet::new();
    let mut blocked = JoinSet::new();
    beside.spawn(publish(calm, "guarded", stopping.clone()));
    for (mode, event) in FAILURE_MODES {
        let client = tenant(cluster, mode, BUSY).await?;
        client.create_topic("free", TopicOptions::default()).await.map_err(text)?;
        beside.spawn(publish(client.clone(), "free", stopping.clone()));
        blocked.spawn(block(client, mode, event));
    }
    while let Some(done) = blocked.join_next().await {
        done.map_err(text)??;
    }
    stop.send_replace(true);
    let mut times = Vec::new();
    while let Some(done) = beside.join_next().await {
        times.append(&mut done.map_err(text)??);
    }
    times.sort_unstable();
    let [median, most, all] = [50, 99, 100].map(|percent| times[(times.len() - 1) * percent / 100].as_millis());
    let blocked = FAILURE_MODES.len() * EVENT_COUNT;
    let others = times.len();
    let summary = format!(
        "policies: {blocked} events blocked, 0 written; {others} unaffected events acknowledged in p50 {median} \
         ms, p99 {most} ms, max {all} ms"
    );
    Ok(Passed { refused: blocked as u64, summary })
}

/// Publishes events that the policy must block.
async fn block(client: Client, mode: &str, event: &'static str) -> Result<(), String> {
    let mut producers = Vec::new();
    for _ in 0..PRODUCER_COUNT {
        producers.push(client.producer("guarded", ProducerOptions::default()).await.map_err(text)?);
    }
    let mut deliveries = Vec::new();
    for producer in producers.iter().cycle().take(EVENT_COUNT) {
        deliveries.push(producer.send(NewEvent::new(event)).await.map_err(text)?);
    }
    for delivery in deliveries {
        match delivery.await {
            Err(error) if error.code() == Some(ErrorCode::PolicyBlocked) => {}
            other => return Err(format!("expected POLICY_BLOCKED from a policy that {mode}, got {other:?}")),
        }
    }
    let options = ConsumerOptions { stop_at_end: true, ..ConsumerOptions::default() };
    let written = client.consumer("guarded", options).await.map_err(text)?.next().await.map_err(text)?;
    written.map_or(Ok(()), |event| Err(format!("{event:?} was written")))
}

/// Sets up a new tenant with a topic that has the policy `module` attached, and returns an admin client.
async fn tenant(cluster: &EdgeCluster, name: &str, module: &[u8]) -> Result<Client, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(text)?.as_secs();
    let token = cluster.signer.mint(&Claims { tenant_id: name.to_owned(), ..cluster.claims(now) }).map_err(text)?;
    let mut control = ControlClient::connect(cluster.control()?).await.map_err(text)?;
    let module = pack_module(module).ok_or("the module is too large")?;
    let input = wire::PolicyInput::Payload.into();
    let policy = wire::PolicyState { name: name.to_owned(), module, input, ..Default::default() };
    control.add_policy(authorized(wire::AddPolicyRequest { policy: Some(policy) }, &token)?).await.map_err(text)?;
    let binding = wire::PolicyBinding { pattern: "guarded".into(), policy: name.to_owned(), ..Default::default() };
    control
        .bind_policy(authorized(wire::BindPolicyRequest { binding: Some(binding), replace: true }, &token)?)
        .await
        .map_err(text)?;
    let client = Client::lazy(Options::new([cluster.addresses.server.as_str()], token)).map_err(text)?;
    client.create_topic("guarded", TopicOptions::default()).await.map_err(text)?;
    Ok(client)
}

fn authorized<T>(message: T, token: &str) -> Result<Request<T>, String> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().map_err(text)?);
    Ok(request)
}

/// Publishes events one at a time until stopped. Returns the latency of each.
async fn publish(client: Client, topic: &str, stopping: watch::Receiver<bool>) -> Result<Vec<Duration>, String> {
    let producer = client.producer(topic, ProducerOptions::default()).await.map_err(text)?;
    let mut times = Vec::new();
    while !*stopping.borrow() || times.is_empty() {
        let began = Instant::now();
        producer.publish(NewEvent::new(PULSE)).await.map_err(|error| format!("{topic}: {error}"))?;
        times.push(began.elapsed());
        sleep(Duration::from_millis(20)).await;
    }
    Ok(times)
}
