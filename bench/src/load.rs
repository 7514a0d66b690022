//! Load generators. Each function runs one round of one case and returns its measurements.

mod flow;
mod jobs;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_sdk::{
    Client, Consumer, ConsumerOptions, Delivery, Durability, From, NewEvent, Producer, ProducerOptions, Receipt,
};
use futures_util::{FutureExt, TryStreamExt, stream::FuturesUnordered};
use hdrhistogram::Histogram;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

pub use self::{
    flow::{Flow, Schedule, Timeline},
    jobs::{Jobs, submit_and_await},
};
use crate::payload::Payloads;

/// Maximum payload bytes per round, so that the disk does not fill up.
const ROUND_SIZE_MAX: u64 = 1 << 30;
/// A round fails if no message arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// More messages than a sustained load reaches.
pub const COUNT_MAX: u64 = 1 << 34;
/// A publisher polls for acknowledgements after this many messages.
const POLL_COUNT: u64 = 64;
/// A sender that is further behind schedule than this has stalled, and the stall counts as latency.
pub const STALL_THRESHOLD: Duration = Duration::from_millis(2);

/// What one round measured.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measured {
    /// Messages acknowledged, or read and checked.
    pub messages: u64,
    /// Elapsed time in seconds.
    pub seconds: f64,
    /// Median latency in microseconds; 0 if not measured.
    pub p50_us: f64,
    /// 99th percentile in microseconds.
    pub p99_us: f64,
}

/// Window, linger and duration of a round.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Maximum number of unacknowledged messages.
    pub window: usize,
    /// See `ProducerOptions::linger`.
    pub linger: Duration,
    /// Duration of a round.
    pub time: Duration,
}

/// For latencies from 1 us to 60 s, to three digits.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000, 3).expect("the bounds are valid")
}

/// The latencies of a round.
pub struct Latencies(Histogram<u64>, Option<Arc<Flow>>);

impl Latencies {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::of(None)
    }

    /// Passes the samples to `flow` instead, if there is one.
    pub fn of(flow: Option<&Arc<Flow>>) -> Self {
        Self(histogram(), flow.cloned())
    }

    /// Records one sample.
    pub fn record(&mut self, latency: Duration) {
        match &self.1 {
            Some(flow) => flow.acknowledged(latency),
            None => self.0.saturating_record((latency.as_micros() as u64).max(1)),
        }
    }

    /// Summarises a round of `messages` messages that took `seconds`.
    pub fn measured(&self, messages: u64, seconds: f64) -> Measured {
        let at = |quantile| self.0.value_at_quantile(quantile) as f64;
        Measured { messages, seconds, p50_us: at(0.5), p99_us: at(0.99) }
    }
}

async fn producer(client: &Client, topic: &str, linger: Duration) -> Result<Producer, String> {
    let options = ProducerOptions { linger, ..ProducerOptions::default() };
    client.producer(topic, options).await.map_err(|error| error.to_string())
}

/// Waits for the receipt and checks its durability.
///
/// # Errors
/// The message was not written, or was not fsynced on a quorum.
pub async fn acknowledged(delivery: Delivery) -> Result<(), String> {
    check_durability(&delivery.await.map_err(|error| format!("publish: {error}"))?)
}

/// # Errors
/// The receipt does not guarantee an fsync on a quorum.
pub fn check_durability(receipt: &Receipt) -> Result<(), String> {
    match receipt.durability {
        Durability::MajorityFsync => Ok(()),
        other => Err(format!("an acknowledgement has durability {other:?}, expected majority-fsync")),
    }
}

/// Parameters of one publishing round.
#[derive(Clone)]
pub struct Publish<'a> {
    /// Payload generator.
    pub payloads: &'a Payloads,
    /// Producer options.
    pub options: ProducerOptions,
    /// Maximum number of unacknowledged messages.
    pub window: usize,
    /// Duration of the round.
    pub time: Duration,
    /// Maximum number of messages.
    pub count_max: u64,
    /// The sustained load that this round is part of.
    pub flow: Option<&'a Arc<Flow>>,
}

impl<'a> Publish<'a> {
    /// Publishes at `pace`, up to the size limit of a round.
    pub fn at(pace: Pace, payloads: &'a Payloads, size: usize) -> Self {
        let options = ProducerOptions { linger: pace.linger, ..ProducerOptions::default() };
        Self {
            payloads,
            options,
            window: pace.window,
            time: pace.time,
            count_max: ROUND_SIZE_MAX / size as u64,
            flow: None,
        }
    }
}

/// Publishes with `work.window` messages in flight and measures acknowledgement latency.
///
/// # Errors
/// A message was not acknowledged as fsynced on a quorum.
pub async fn publish(client: &Client, topic: &str, work: &Publish<'_>) -> Result<Measured, String> {
    let producer = client.producer(topic, work.options.clone()).await.map_err(|error| error.to_string())?;
    let mut latencies = Latencies::of(work.flow);
    let mut waiting: VecDeque<(Instant, Delivery)> = VecDeque::with_capacity(work.window);
    let begin = Instant::now();
    let mut index = 0;
    while index < work.count_max {
        if let Some(flow) = work.flow {
            flow.admit(index).await?;
        }
        let now = Instant::now();
        if now - begin >= work.time {
            break;
        }
        let event = NewEvent::new(work.payloads.make(index));
        let delivery = producer.send(event).await.map_err(|error| error.to_string())?;
        waiting.push_back((now, delivery));
        index += 1;
        if waiting.len() >= work.window
            && let Some((sent_at, delivery)) = waiting.pop_front()
        {
            acknowledged(delivery).await?;
            latencies.record(sent_at.elapsed());
        }
        if index % POLL_COUNT == 0 {
            take_ready(&mut waiting, &mut latencies)?;
        }
    }
    for (sent_at, delivery) in waiting {
        acknowledged(delivery).await?;
        latencies.record(sent_at.elapsed());
    }
    Ok(latencies.measured(index, begin.elapsed().as_secs_f64()))
}

/// Records the acknowledgements that have already arrived.
fn take_ready(waiting: &mut VecDeque<(Instant, Delivery)>, latencies: &mut Latencies) -> Result<(), String> {
    while let Some((sent_at, delivery)) = waiting.front_mut() {
        let Some(outcome) = delivery.now_or_never() else { break };
        check_durability(&outcome.map_err(|error| format!("publish: {error}"))?)?;
        latencies.record(sent_at.elapsed());
        waiting.pop_front();
    }
    Ok(())
}

/// Publishes one message at a time to each of the first `partitions` partitions, waiting for each acknowledgement. So
/// every message is a Raft entry of its own.
///
/// # Errors
/// A message was not acknowledged.
pub async fn publish_one_at_a_time(
    client: &Client,
    topic: &str,
    partitions: u32,
    payloads: &Payloads,
    time: Duration,
    flow: Option<&Arc<Flow>>,
) -> Result<Measured, String> {
    let mut producers = Vec::new();
    for partition in 0..partitions {
        let options = ProducerOptions { linger: Duration::ZERO, partition: Some(partition), ..Default::default() };
        producers.push(client.producer(topic, options).await.map_err(|error| error.to_string())?);
    }
    let publish = async |producer: Producer, index| {
        let sent = Instant::now();
        let delivery = producer.send(NewEvent::new(payloads.make(index))).await.map_err(|error| error.to_string())?;
        acknowledged(delivery).await.map(|()| (producer, sent.elapsed()))
    };
    let mut latencies = Latencies::of(flow);
    let mut count = u64::from(partitions);
    let begin = Instant::now();
    let mut waiting: FuturesUnordered<_> = producers.into_iter().zip(0..).map(|(one, at)| publish(one, at)).collect();
    while let Some((producer, latency)) = waiting.try_next().await? {
        latencies.record(latency);
        if begin.elapsed() < time {
            waiting.push(publish(producer, count));
            count += 1;
        }
    }
    Ok(latencies.measured(count, begin.elapsed().as_secs_f64()))
}

/// A consumer of all partitions.
pub async fn consumer(client: &Client, topic: &str, from: From, stop_at_end: bool) -> Result<Consumer, String> {
    let options = ConsumerOptions { from, stop_at_end, ..ConsumerOptions::default() };
    client.consumer(topic, options).await.map_err(|error| error.to_string())
}

/// Verifies that each message arrives once, intact and in partition order.
pub struct Verifier {
    seen: Vec<bool>,
    /// The first index that is not expected.
    end: u64,
    /// The last index read from each partition.
    last: Vec<Option<u64>>,
    count: u64,
    is_ordered: bool,
}

impl Verifier {
    /// Expects messages `0..count` in partition order.
    pub fn new(count: u64) -> Self {
        Self { seen: Vec::new(), end: count, last: Vec::new(), count: 0, is_ordered: true }
    }

    /// Expects messages `0..count` in any order. A queue does not guarantee order to a worker with several requests in
    /// flight.
    pub fn in_any_order(count: u64) -> Self {
        Self { is_ordered: false, ..Self::new(count) }
    }

    /// Number of messages received so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Verifies one event and returns its index.
    ///
    /// # Errors
    /// As [`Verifier::verify_payload`].
    pub fn take(&mut self, payloads: &Payloads, event: &arqon_sdk::Event) -> Result<u64, String> {
        let position = || format!("partition {} offset {}", event.partition, event.offset);
        self.verify_payload(payloads, &event.payload, event.partition, position)
    }

    /// Verifies one payload and returns its index. `position` describes its position for error messages.
    ///
    /// # Errors
    /// The payload is corrupt, duplicated or out of order.
    pub fn verify_payload(
        &mut self,
        payloads: &Payloads,
        payload: &[u8],
        partition: u32,
        position: impl Fn() -> String,
    ) -> Result<u64, String> {
        let Some(index) = payloads.check(payload) else {
            return Err(format!("{}: the payload is corrupt", position()));
        };
        if (self.seen.len() as u64..self.end).contains(&index) {
            self.seen.resize(index as usize + 1, false);
        }
        match self.seen.get_mut(index as usize) {
            None => return Err(format!("{}: message {index} was never published", position())),
            Some(true) => return Err(format!("{}: message {index} was received twice", position())),
            Some(seen) => *seen = true,
        }
        let partition = partition as usize;
        if self.last.len() <= partition {
            self.last.resize(partition + 1, None);
        }
        if let Some(last) = self.last[partition].replace(index)
            && last > index
            && self.is_ordered
        {
            return Err(format!("{}: message {index} was received after {last}", position()));
        }
        self.count += 1;
        Ok(index)
    }
}

/// Reads the `count` messages of a topic from the start and verifies every byte.
///
/// # Errors
/// A message is missing, corrupt, duplicated or out of order.
pub async fn fetch(client: &Client, topic: &str, payloads: &Payloads, count: u64) -> Result<Measured, String> {
    let mut received = Verifier::new(count);
    let begin = Instant::now();
    let mut consumer = consumer(client, topic, From::Earliest, true).await?;
    while let Some(event) = consumer.next().await.map_err(|error| format!("fetch: {error}"))? {
        received.take(payloads, &event)?;
    }
    let seconds = begin.elapsed().as_secs_f64();
    if received.count != count {
        return Err(format!("fetch: {} of {count} acknowledged messages were read", received.count));
    }
    Ok(Measured { messages: count, seconds, ..Measured::default() })
}

/// Reads and verifies the messages of `flow` until it has ended.
///
/// # Errors
/// A message is missing, corrupt, duplicated or out of order.
pub async fn follow(mut consumer: Consumer, payloads: &Payloads, flow: &Flow) -> Result<(), String> {
    let mut received = Verifier::new(COUNT_MAX);
    let mut progress = (0, Instant::now());
    loop {
        let reading = async {
            while !flow.has_ended() {
                let event = consumer.next().await.map_err(|error| format!("consume: {error}"))?;
                flow.consumed(received.take(payloads, &event.ok_or("the consumer stopped")?)?);
            }
            Ok::<_, String>(())
        };
        // The load may end while the consumer waits.
        if let Ok(outcome) = timeout(Duration::from_millis(100), reading).await {
            return outcome;
        }
        if received.count > progress.0 {
            progress = (received.count, Instant::now());
        } else if progress.1.elapsed() > IDLE_TIMEOUT {
            return Err(format!("received {} messages, then none for 30 s", received.count));
        }
    }
}

/// Publishes `rate` messages per second while a consumer reads the same topic or one derived from it. Measures the
/// latency from `send` until the consumer has the event.
///
/// # Errors
/// A message is unacknowledged, missing, corrupt, duplicated or out of order.
pub async fn publish_to_consume(
    client: &Client,
    (topic, read): (&str, &str),
    payloads: &Arc<Payloads>,
    rate: u32,
    pace: Pace,
) -> Result<Measured, String> {
    let count = (f64::from(rate) * pace.time.as_secs_f64()) as u64;
    let mut consumer = consumer(client, read, From::Latest, false).await?;
    let producer = producer(client, topic, pace.linger).await?;
    let begin = Instant::now();
    let sent: Arc<Vec<AtomicU64>> = Arc::new((0..count).map(|_| AtomicU64::new(0)).collect());
    let sending = tokio::spawn(send_at_rate(producer, payloads.clone(), sent.clone(), rate, begin, pace.window));
    let mut received = Verifier::new(count);
    let mut latencies = Latencies::new();
    while received.count < count {
        let next = timeout(IDLE_TIMEOUT, consumer.next()).await;
        let next = next.map_err(|_| format!("received {} of {count} messages, then none for 30 s", received.count))?;
        let Some(event) = next.map_err(|error| format!("consume: {error}"))? else {
            return Err("the consumer stopped before it received all messages".to_owned());
        };
        let index = received.take(payloads, &event)?;
        let sent_at = Duration::from_nanos(sent[index as usize].load(Ordering::Acquire));
        latencies.record(begin.elapsed().saturating_sub(sent_at));
    }
    let seconds = begin.elapsed().as_secs_f64();
    sending.await.map_err(|error| error.to_string())??;
    Ok(latencies.measured(count, seconds))
}

/// Every millisecond, sends the messages that are due and records their send times.
async fn send_at_rate(
    producer: Producer,
    payloads: Arc<Payloads>,
    sent: Arc<Vec<AtomicU64>>,
    rate: u32,
    begin: Instant,
    window: usize,
) -> Result<(), String> {
    let (sender, mut deliveries) = mpsc::channel::<Delivery>(window);
    let acks = tokio::spawn(async move {
        while let Some(delivery) = deliveries.recv().await {
            acknowledged(delivery).await?;
        }
        Ok::<_, String>(())
    });
    let mut ticks = interval(Duration::from_millis(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut index = 0;
    'send: while index < sent.len() {
        ticks.tick().await;
        let due = ((begin.elapsed().as_secs_f64() * f64::from(rate)) as usize + 1).min(sent.len());
        while index < due {
            let planned = Duration::from_secs_f64(index as f64 / f64::from(rate));
            let now = begin.elapsed();
            // Avoid coordinated omission: after a stall, latency counts from the scheduled time.
            let from = if now > planned + STALL_THRESHOLD { planned } else { now };
            sent[index].store(from.as_nanos() as u64, Ordering::Release);
            let event = NewEvent::new(payloads.make(index as u64));
            let delivery = producer.send(event).await.map_err(|error| error.to_string())?;
            if sender.send(delivery).await.is_err() {
                break 'send;
            }
            index += 1;
        }
    }
    drop(sender);
    acks.await.map_err(|error| error.to_string())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use arqon_sdk::Event;

    fn event(payload: Vec<u8>, offset: u64) -> Event {
        Event { payload: payload.into(), offset, ..Event::default() }
    }

    #[test]
    fn a_bad_read_reports_its_partition_and_offset() {
        let payloads = Payloads::new(1, 64);
        let mut received = Verifier::new(3);
        assert_eq!(received.take(&payloads, &event(payloads.make(1), 0)), Ok(1));
        for (payload, problem) in [
            (payloads.make(1), "message 1 was received twice"),
            (payloads.make(0), "message 0 was received after 1"),
            (payloads.make(3), "message 3 was never published"),
            (vec![0; 64], "the payload is corrupt"),
        ] {
            let error = received.take(&payloads, &event(payload, 7)).unwrap_err();
            assert!(error.starts_with("partition 0 offset 7") && error.contains(problem), "{error}");
        }
    }
}
