//! A well-behaved client that must keep working through the Shield while others misbehave.

use std::time::Duration;

use arqon_sdk::{Client, ConsumerOptions, From, NewEvent, ProducerOptions};
use tokio::{
    runtime::Builder,
    sync::watch,
    task::{JoinHandle, spawn_blocking},
    time::Instant,
};

use super::{cluster::EdgeCluster, text};

pub(super) const TOPIC: &str = "edge.events";
const PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Witness {
    client: Client,
    stop: watch::Sender<bool>,
    task: JoinHandle<Result<Vec<Duration>, String>>,
}

impl Witness {
    /// Runs on its own thread, so that the load in this process does not inflate its latency.
    pub(super) fn start(cluster: &EdgeCluster) -> Result<Self, String> {
        let client = cluster.client()?;
        let working = cluster.client()?;
        let (stop, stopping) = watch::channel(false);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(text)?;
        let task = spawn_blocking(move || runtime.block_on(publish(working, stopping)));
        Ok(Self { client, stop, task })
    }

    /// Stops the client and returns a summary, or an error if any event was rejected or lost.
    pub(super) async fn end(self) -> Result<String, String> {
        self.stop.send_replace(true);
        let mut times = self.task.await.map_err(text)??;
        let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
        let mut consumer = self.client.consumer(TOPIC, options).await.map_err(text)?;
        let mut count = 0;
        while let Some(event) = consumer.next().await.map_err(text)? {
            if event.payload != count.to_string() {
                return Err(format!(
                    "event {count} of the well-behaved client has the wrong payload {:?}",
                    event.payload
                ));
            }
            count += 1;
        }
        if count != times.len() {
            return Err(format!("{} events were acknowledged, but {count} are stored", times.len()));
        }
        times.sort_unstable();
        let at = |percent: usize| times[(times.len() - 1) * percent / 100].as_millis();
        Ok(format!(
            "{count} events, none lost; acknowledged in p50 {} ms, p99 {} ms, max {} ms",
            at(50),
            at(99),
            at(100)
        ))
    }
}

async fn publish(client: Client, stopping: watch::Receiver<bool>) -> Result<Vec<Duration>, String> {
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.map_err(text)?;
    let mut times = Vec::new();
    while !*stopping.borrow() || times.is_empty() {
        let begin = Instant::now();
        producer.publish(NewEvent::new(times.len().to_string())).await.map_err(|error| format!("witness: {error}"))?;
        times.push(begin.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    Ok(times)
}
