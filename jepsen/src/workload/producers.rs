//! Producers that set sequence numbers explicitly and deliberately resend batches: on another connection, while the
//! first attempt is in flight, and long after the response. Sometimes a producer goes idle and resends its last batch
//! after restarts and elections, when the broker's deduplication state comes from a checkpoint.
//!
//! Each batch must be stored once, however often it is sent. After an unknown outcome the producer moves to the next
//! epoch, which must fence off the previous epoch's requests.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{BatchBuilder, Compression, ProducerStamp, RecordParts};
use arqon_sdk::{Client, Error, wire};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{REQUEST_SECONDS_MAX, Shared, append::kind_of, error_text, read, tail};
use crate::{
    history::{Kind, Line, Value},
    payload,
};

/// Producers per partition.
const PRODUCER_COUNT: usize = 3;
/// Maximum records per batch.
const BATCH_COUNT_MAX: u64 = 4;
/// Probability that the first attempt is abandoned after a few milliseconds and resent at once.
const EARLY_RETRY_CHANCE: f64 = 0.2;
/// Maximum timeout of such an attempt, in ms.
const EARLY_RETRY_MS_MAX: u64 = 20;
/// Probability that an acknowledged batch is resent.
const RESEND_CHANCE: f64 = 0.05;
/// Probability that a producer goes idle after an acknowledged batch. A new producer replaces it.
const IDLE_CHANCE: f64 = 0.02;
/// How long it stays idle, in ms.
const IDLE_MS: (u64, u64) = (3_000, 30_000);
/// Maximum idle producers per task.
const IDLE_COUNT_MAX: usize = 16;
/// Number of low bits of a history sequence number that hold the sequence within its epoch.
const EPOCH_SHIFT: u32 = 40;

/// Starts producers and readers of each partition.
pub(super) fn start(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) -> Result<(), Error> {
    for partition in 0..shared.setup.partition_count {
        for index in 0..PRODUCER_COUNT as u64 {
            let seed = shared.setup.seed ^ (u64::from(partition) << 32) ^ (index << 48);
            let clients = [shared.setup.client("producer-a")?, shared.setup.client("producer-b")?];
            let producer = Producer::new(shared.clone(), clients, partition, seed);
            tasks.spawn(producer.run());
        }
        read::start(shared, &shared.topic, partition, tasks)?;
        tail::start(shared, partition, tasks)?;
    }
    Ok(())
}

struct Producer {
    shared: Arc<Shared>,
    clients: [Client; 2],
    partition: u32,
    random: StdRng,
    /// The number in the history, and the id on the wire.
    number: u64,
    id: [u8; 16],
    epoch: u32,
    sequence: u64,
    processes: Vec<u64>,
    /// The last batch of each idle producer, and when to resend it.
    idle: Vec<(Instant, bytes::Bytes)>,
}

/// A batch, and the lines of its records in the history.
struct Sent {
    batch: bytes::Bytes,
    lines: Vec<Line>,
}

impl Producer {
    fn new(shared: Arc<Shared>, clients: [Client; 2], partition: u32, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let number = shared.next_producer.fetch_add(1, Relaxed);
        let id = random.random();
        let (processes, idle) = Default::default();
        Self { shared, clients, partition, random, number, id, epoch: 0, sequence: 0, processes, idle }
    }

    /// Switches to a new producer identity.
    fn begin(&mut self) {
        self.number = self.shared.next_producer.fetch_add(1, Relaxed);
        self.id = self.random.random();
        (self.epoch, self.sequence) = (0, 0);
        self.processes.clear();
    }

    async fn run(mut self) {
        let process_count = self.shared.setup.partition_count as usize * PRODUCER_COUNT;
        // Scale the interval by the mean batch size.
        let interval = self.shared.interval(process_count) * (1 + BATCH_COUNT_MAX as u32) / 2;
        let mut next = Instant::now();
        while !self.shared.stops() {
            if self.batch().await != Kind::Ok {
                self.epoch += 1;
                self.sequence = 0;
                self.processes.clear();
            }
            let now = Instant::now();
            let due: Vec<_> = self.idle.extract_if(.., |(due, _)| *due <= now).collect();
            for (_, batch) in due {
                self.repeat(&batch).await;
            }
            next = (next + interval).max(Instant::now());
            self.shared.pause(next - Instant::now()).await;
        }
        for (_, batch) in std::mem::take(&mut self.idle) {
            self.repeat(&batch).await;
        }
    }

    /// Resends an acknowledged batch. The response is ignored: if it is stored again, the readers see a duplicate.
    async fn repeat(&self, batch: &bytes::Bytes) {
        let _ = self.submit(1, batch, Duration::from_secs(1)).await;
    }

    /// Sends one batch, and records the invocation and outcome of each record.
    async fn batch(&mut self) -> Kind {
        let count = self.random.random_range(1..=BATCH_COUNT_MAX);
        let healed = self.shared.is_healed();
        let sent = self.build(count);
        for line in &sent.lines {
            self.shared.history.record(line.clone());
        }
        let outcome = self.send(&sent.batch).await;
        self.sequence += count;
        let (kind, base, error) = match outcome {
            Ok(base) => (Kind::Ok, Some(base), None),
            Err(error) => (kind_of(&error), None, Some(error_text(&error))),
        };
        for (index, line) in (0..).zip(sent.lines) {
            let offset = base.map(|base| base + index);
            self.shared.history.record(Line { kind, offset, error: error.clone(), ..line });
            if let Some(offset) = offset {
                self.shared.acked(self.partition, offset, healed);
            }
        }
        if kind == Kind::Ok && self.random.random_bool(RESEND_CHANCE) {
            self.repeat(&sent.batch).await;
        }
        if kind == Kind::Ok && self.idle.len() < IDLE_COUNT_MAX && self.random.random_bool(IDLE_CHANCE) {
            let idle = Duration::from_millis(self.random.random_range(IDLE_MS.0..=IDLE_MS.1));
            self.idle.push((Instant::now() + idle, sent.batch));
            self.begin();
        }
        kind
    }

    fn build(&mut self, count: u64) -> Sent {
        let key = self.shared.key(self.partition);
        let mut builder = BatchBuilder::new();
        let mut lines = Vec::new();
        for index in 0..count {
            let value = self.shared.new_value();
            let payload = payload::encode(&key, value);
            let id = self.random.random();
            let _fits = builder.append(&RecordParts { id, payload: &payload, ..record() });
            if self.processes.len() <= index as usize {
                self.processes.push(self.shared.history.new_process());
            }
            lines.push(Line {
                value: Some(Value::One(value)),
                producer: Some(self.number),
                sequence: Some((u64::from(self.epoch) << EPOCH_SHIFT) + self.sequence + index),
                ..Line::client(self.processes[index as usize], Kind::Invoke, "append", &key)
            });
        }
        let stamp = ProducerStamp { id: self.id, epoch: self.epoch, base_sequence: self.sequence };
        let mut batch = bytes::BytesMut::new();
        builder.build(Compression::None, Some(stamp)).encode_into(&mut batch);
        Sent { batch: batch.freeze(), lines }
    }

    /// Retries the batch until its outcome is known or the deadline passes. Returns its first offset.
    async fn send(&mut self, batch: &bytes::Bytes) -> Result<u64, Error> {
        let deadline = Instant::now() + Duration::from_secs(REQUEST_SECONDS_MAX);
        let mut server = self.random.random_range(0..2);
        let mut time_limit = match self.random.random_bool(EARLY_RETRY_CHANCE) {
            true => Duration::from_millis(self.random.random_range(1..=EARLY_RETRY_MS_MAX)),
            false => Duration::from_secs(3),
        };
        let mut ambiguous = None;
        loop {
            let left = deadline - Instant::now();
            let error = match self.submit(server, batch, time_limit.min(left)).await {
                Ok(base) => return Ok(base),
                Err(error) => error,
            };
            if kind_of(&error) == Kind::Fail || !is_ambiguous(&error) || Instant::now() >= deadline {
                // The refusal of a later attempt says nothing about an earlier one.
                return Err(ambiguous.unwrap_or(error));
            }
            ambiguous = Some(error);
            // Retry on the other connection while the first attempt may still be in flight.
            server = 1 - server;
            time_limit = Duration::from_secs(3);
        }
    }

    /// Makes one attempt. A duplicate with a known offset counts as success.
    async fn submit(&self, server: usize, batch: &bytes::Bytes, time_limit: Duration) -> Result<u64, Error> {
        let produce =
            wire::Produce { topic: self.shared.topic.clone(), partition: self.partition, ..Default::default() };
        let tried = async { self.clients[server].submit(produce, batch.clone()).await?.outcome().await };
        match timeout(time_limit, tried).await {
            Ok(Ok(produced)) => Ok(produced.base_offset),
            Ok(Err(Error::Server { code: wire::ErrorCode::Duplicate, details, message, field })) => {
                match details.duplicates.first().and_then(|known| known.offset) {
                    Some(offset) => Ok(offset),
                    None => Err(Error::Server { code: wire::ErrorCode::Duplicate, details, message, field }),
                }
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::TimedOut { what: "produce".to_owned(), reason: "abandoned deliberately".to_owned() }),
        }
    }
}

/// Whether a retry could resolve the outcome.
fn is_ambiguous(error: &Error) -> bool {
    error.is_transient() || matches!(error, Error::TimedOut { .. } | Error::Lost { .. })
}

fn record() -> RecordParts<'static> {
    RecordParts {
        id: [0; 16],
        event_type: arqon_sdk::EventType::Event as u8,
        schema: "",
        key: &[],
        headers: &[],
        extension: &[],
        payload: &[],
    }
}
