//! Publishers for the scaling cases: windowed across many partitions, or at a fixed rate.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{Client, Delivery, NewEvent, ProducerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinHandle,
    time::{Instant, MissedTickBehavior, interval},
};

use crate::{
    load::{Flow, Latencies, Measured, STALL_THRESHOLD, check_durability},
    payload::Payloads,
};

/// A fixed-rate publisher sends the due messages together at this interval.
const TICK: Duration = Duration::from_millis(1);
/// A fixed-rate publisher has at most this many seconds' worth of messages in flight.
const STEADY_SECONDS_MAX: usize = 30;

/// Which partition a message goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partitioning {
    /// A different key for each message, which writes to all partitions at once.
    Keyed,
    /// No key: batches go to the partitions round-robin.
    Unkeyed,
}

/// Parameters of a windowed publisher.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub spread: Partitioning,
    /// Maximum number of unacknowledged messages.
    pub window: usize,
    pub linger: Duration,
    pub time: Duration,
    /// Maximum number of messages.
    pub count_max: u64,
}

/// A publisher's results.
#[derive(Debug)]
pub struct Published {
    /// The acknowledged messages.
    pub measured: Measured,
    /// Messages that were rejected or whose outcome is unknown.
    pub failed_count: u64,
    /// The first error.
    pub first_failure: Option<String>,
}

impl Published {
    /// # Errors
    /// A message was not acknowledged.
    pub fn require_all_acked(self) -> Result<Measured, String> {
        self.first_failure.map_or(Ok(self.measured), Err)
    }
}

/// Publishes with `load.window` messages in flight and measures acknowledgement latency. A failed message releases its
/// slot in the window.
///
/// # Errors
/// The producer fails, or an acknowledgement does not guarantee an fsync on a quorum.
pub async fn windowed(client: &Client, topic: &str, payloads: &Payloads, load: Load) -> Result<Published, String> {
    windowed_in(None, client, topic, payloads, load).await
}

/// Like [`windowed`], as part of a sustained load.
pub async fn windowed_in(
    flow: Option<&Arc<Flow>>,
    client: &Client,
    topic: &str,
    payloads: &Payloads,
    load: Load,
) -> Result<Published, String> {
    let options = ProducerOptions { linger: load.linger, buffer_size: 256 << 20, ..ProducerOptions::default() };
    let producer = client.producer(topic, options).await.map_err(super::text)?;
    let window = Arc::new(Semaphore::new(load.window));
    let (sender, acks) = collector(Latencies::of(flow));
    let begin = Instant::now();
    for index in 0..load.count_max {
        if let Some(flow) = flow {
            flow.admit(index).await?;
        }
        let now = Instant::now();
        if now - begin >= load.time {
            break;
        }
        let permit = tokio::select! {
            permit = Arc::clone(&window).acquire_owned() => permit.map_err(super::text)?,
            // The collector task reports the error.
            () = sender.closed() => break,
        };
        let mut event = NewEvent::new(payloads.make(index));
        if load.spread == Partitioning::Keyed {
            event = event.key(index.to_le_bytes().to_vec());
        }
        let begin = Instant::now();
        let delivery = producer.send(event).await.map_err(super::text)?;
        if sender.send(Sent { begin, delivery, permit }).is_err() {
            break;
        }
    }
    drop(sender);
    let acks = acks.await.map_err(super::text)??;
    Ok(acks.published(begin.elapsed().as_secs_f64()))
}

/// Publishes `rate` messages per second for `time` and measures acknowledgement latency. If the sender stalls, latency
/// counts from the scheduled send time.
///
/// # Errors
/// A message was not acknowledged.
pub async fn steady(
    client: &Client,
    topic: &str,
    payloads: &Payloads,
    rate: u32,
    time: Duration,
) -> Result<Measured, String> {
    let count = (f64::from(rate) * time.as_secs_f64()) as u64;
    steady_from(client, topic, payloads, rate, count, |_, _| {}).await
}

/// Like [`steady`], for `count` messages. Before each send, `note` receives the index and the instant from which
/// latency counts.
///
/// # Errors
/// As [`steady`].
pub async fn steady_from(
    client: &Client,
    topic: &str,
    payloads: &Payloads,
    rate: u32,
    count: u64,
    note: impl Fn(u64, Instant),
) -> Result<Measured, String> {
    let producer = client.producer(topic, ProducerOptions::default()).await.map_err(super::text)?;
    let window = Arc::new(Semaphore::new(rate as usize * STEADY_SECONDS_MAX));
    let (sender, acks) = collector(Latencies::new());
    let begin = Instant::now();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut index = 0;
    while index < count && !sender.is_closed() {
        ticks.tick().await;
        let due_count = ((begin.elapsed().as_secs_f64() * f64::from(rate)) as u64 + 1).min(count);
        while index < due_count {
            let due = begin + Duration::from_secs_f64(index as f64 / f64::from(rate));
            let now = Instant::now();
            let from = if now.saturating_duration_since(due) > STALL_THRESHOLD { due } else { now };
            let permit = Arc::clone(&window).acquire_owned().await.map_err(super::text)?;
            note(index, from);
            let delivery = producer.send(NewEvent::new(payloads.make(index))).await.map_err(super::text)?;
            if sender.send(Sent { begin: from, delivery, permit }).is_err() {
                break;
            }
            index += 1;
        }
    }
    drop(sender);
    let acks = acks.await.map_err(super::text)??;
    acks.published(begin.elapsed().as_secs_f64()).require_all_acked()
}

/// A message in flight, with its window permit.
struct Sent {
    begin: Instant,
    delivery: Delivery,
    permit: OwnedSemaphorePermit,
}

/// Acknowledgements so far.
struct Acks {
    latencies: Latencies,
    count: u64,
    failed_count: u64,
    first_failure: Option<String>,
}

impl Acks {
    fn published(self, seconds: f64) -> Published {
        let measured = self.latencies.measured(self.count, seconds);
        Published { measured, failed_count: self.failed_count, first_failure: self.first_failure }
    }
}

/// Awaits deliveries in completion order, so that a slow partition does not delay the others.
fn collector(latencies: Latencies) -> (mpsc::UnboundedSender<Sent>, JoinHandle<Result<Acks, String>>) {
    // Bounded by the window, because each message holds a permit.
    let (sender, mut sent) = mpsc::unbounded_channel::<Sent>();
    let collecting = tokio::spawn(async move {
        let mut acks = Acks { latencies, count: 0, failed_count: 0, first_failure: None };
        let mut waiting = FuturesUnordered::new();
        let mut open = true;
        while open || !waiting.is_empty() {
            tokio::select! {
                next = sent.recv(), if open => match next {
                    Some(Sent { begin, delivery, permit }) => {
                        waiting.push(async move { (delivery.await, begin.elapsed(), permit) });
                    }
                    None => open = false,
                },
                Some((outcome, latency, permit)) = waiting.next(), if !waiting.is_empty() => {
                    drop(permit);
                    match outcome {
                        Ok(receipt) => {
                            check_durability(&receipt)?;
                            acks.latencies.record(latency);
                            acks.count += 1;
                        }
                        Err(error) => {
                            acks.failed_count += 1;
                            acks.first_failure.get_or_insert_with(|| {
                                format!("after {} ms: {error}", latency.as_millis())
                            });
                        }
                    }
                }
            }
        }
        Ok(acks)
    });
    (sender, collecting)
}
