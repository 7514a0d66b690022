//! Consumers resume at their offsets when their Shield is killed and restarted.

use std::time::Duration;

use arqon_sdk::{Client, ConsumerOptions, From, NewEvent, Options, ProducerOptions};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{TIMEOUT, cluster::EdgeCluster, text};

const TOPIC: &str = "edge.readers";
const READER_COUNT: usize = 200;
const EVENT_COUNT: u64 = 1_000;
const PAUSE: Duration = Duration::from_millis(10);

/// Kills the Shield while a producer and many consumers use it. Reports the longest wait of any consumer.
///
/// # Errors
/// A consumer missed an event or received one twice.
pub(super) async fn outlive(cluster: &EdgeCluster) -> Result<String, String> {
    cluster.create_topic(TOPIC).await?;
    let mut readers = JoinSet::new();
    for _ in 0..READER_COUNT {
        let options = Options::new([cluster.addresses.shield.as_str()], cluster.addresses.token.as_str());
        readers.spawn(read(Client::connect(options).await.map_err(text)?));
    }
    let producer = cluster.client()?.producer(TOPIC, ProducerOptions::default()).await.map_err(text)?;
    for number in 0..EVENT_COUNT {
        if number == EVENT_COUNT / 2 {
            cluster.kill_shield()?;
        }
        producer.publish(NewEvent::new(number.to_string())).await.map_err(text)?;
        sleep(PAUSE).await;
    }
    let mut longest = Duration::ZERO;
    while let Some(wait) = readers.join_next().await {
        longest = longest.max(wait.map_err(text)??);
    }
    let longest = longest.as_millis();
    Ok(format!(
        "{READER_COUNT} consumers each read {EVENT_COUNT} events without duplicates across a Shield restart; the \
         longest wait was {longest} ms"
    ))
}

/// Reads all events. Returns the longest gap between two of them.
async fn read(client: Client) -> Result<Duration, String> {
    let options = ConsumerOptions { from: From::Earliest, ..Default::default() };
    let mut consumer = client.consumer(TOPIC, options).await.map_err(text)?;
    let mut longest = Duration::ZERO;
    let mut last = None;
    for expected in 0..EVENT_COUNT {
        let event =
            timeout(TIMEOUT, consumer.next()).await.map_err(|_| format!("timed out waiting for event {expected}"))?;
        let event = event.map_err(text)?.ok_or("a consumer stopped early")?;
        if event.payload != expected.to_string() {
            return Err(format!("a consumer got {:?}, expected {expected}", event.payload));
        }
        let now = Instant::now();
        longest = last.replace(now).map_or(longest, |last| longest.max(now - last));
    }
    Ok(longest)
}
