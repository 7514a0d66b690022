//! The clients of a compacted topic: writers, readers of any replica, and an administrator who requests passes.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{BatchBuilder, Compression, Record, TOMBSTONE_EXTENSION};
use arqon_sdk::{Client, ConsumerOptions, Error, Start, frame::Body, wire};
use bytes::{Bytes, BytesMut};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{CALL_TIMEOUT, RETENTION_MS, RETRY_DELAY, SUBMITTER_COUNT, Setup, Shared, finish};
use crate::{Fact, JobOptions};

/// With [`SIZE_MAX`], enough for a base of about three parts.
const KEY_COUNT: u64 = 64;
/// The other keys are written only at the start, so every pass must carry them over.
const UPDATED_KEY_COUNT: u64 = 52;
const SIZE_MAX: u64 = 26_000;
const DELAY_MS: u64 = 2_000;
const SHORT_TOMBSTONE_MS: u64 = 3_000;
/// The set-up numbers its writes from here, apart from those of the writers.
const FIRST_SETUP_NUMBER: u64 = 1 << 32;

fn expires_tombstones(setup: &Setup) -> bool {
    setup.seed.is_multiple_of(3)
}

pub(super) fn topic_config(setup: &Setup) -> wire::TopicConfig {
    let tombstone_ms = if expires_tombstones(setup) { SHORT_TOMBSTONE_MS } else { RETENTION_MS };
    wire::TopicConfig {
        name: setup.topic(),
        partitions: setup.partitions,
        replication: setup.replication,
        compaction: Some(wire::Compaction { delay_ms: DELAY_MS, tombstone_ms, lag_ms: 0 }),
        ..Default::default()
    }
}

/// Builds the record of a write: a tombstone, an empty value, or mostly an incompressible one. Its id holds both
/// arguments, so that a reader can verify the rest.
fn record(number: u64, key: u64) -> Record {
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut xorshift = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    let (extension, size) = match xorshift() % 100 {
        0..20 => (Bytes::from_static(TOMBSTONE_EXTENSION), 0),
        20..25 => (Bytes::new(), 0),
        _ => (Bytes::new(), xorshift() % SIZE_MAX),
    };
    let words: Vec<[u8; 8]> = (0..size / 8).map(|_| xorshift().to_le_bytes()).collect();
    let id = ((u128::from(number) << 64) | u128::from(key)).to_be_bytes();
    Record { id, key: key.to_string().into(), extension, payload: words.into_flattened().into(), ..Default::default() }
}

/// The number of the write that an event came from; `None` if it differs from that write.
fn number_of(event: &arqon_sdk::Event) -> Option<u64> {
    let id = u128::from_be_bytes(event.id);
    let number = (id >> 64) as u64;
    let written = record(number, id as u64);
    let is_tombstone = !written.extension.is_empty();
    (event.key == written.key && event.payload == written.payload && event.is_tombstone() == is_tombstone)
        .then_some(number)
}

/// Writes every key, and one of them twice so that a pass has something to remove.
pub(super) async fn fill(shared: Arc<Shared>, random: &mut StdRng) {
    shared.next_job.store(FIRST_SETUP_NUMBER, Relaxed);
    let keys: Vec<u64> = (0..KEY_COUNT).chain([0]).collect();
    for partition in 0..shared.setup.partitions {
        shared.note(0, partition, Fact::Compacts { expires_tombstones: expires_tombstones(&shared.setup) });
        let Some(mut client) = PartitionClient::new(&shared, partition, random) else { return };
        for keys in keys.chunks(16) {
            while !client.publish(keys).await {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Runs all clients until the stop flag is set, and then reads every replica.
pub(super) async fn run(shared: Arc<Shared>, mut random: StdRng) {
    let mut writers = JoinSet::new();
    let mut readers = JoinSet::new();
    for partition in 0..shared.setup.partitions {
        let clients = std::iter::from_fn(|| PartitionClient::new(&shared, partition, &mut random));
        for (index, client) in (0..2 + SUBMITTER_COUNT).zip(clients) {
            match index {
                0 => readers.spawn(client.follow()),
                1 => writers.spawn(client.compact_and_reread()),
                _ => writers.spawn(client.write()),
            };
        }
    }
    finish(&mut writers).await;
    shared.over.set();
    if timeout(shared.setup.timeout, finish(&mut readers)).await.is_ok() {
        shared.note(0, 0, Fact::Closed);
    }
}

/// A reader's position. The checker rebuilds its copy of the keys from the reads of its client id.
struct Reader {
    client: u64,
    next: u64,
}

struct PartitionClient {
    shared: Arc<Shared>,
    connection: Client,
    client: u64,
    partition: u32,
    random: StdRng,
}

impl PartitionClient {
    fn new(shared: &Arc<Shared>, partition: u32, random: &mut StdRng) -> Option<Self> {
        let random = StdRng::seed_from_u64(random.random());
        Some(Self {
            shared: shared.clone(),
            connection: shared.connect()?,
            client: shared.new_client(),
            partition,
            random,
        })
    }

    fn note(&self, fact: Fact) {
        self.shared.note(self.client, self.partition, fact);
    }

    fn new_reader(&self) -> Reader {
        Reader { client: self.shared.new_client(), next: 0 }
    }

    /// Updates low keys more often than high ones.
    async fn write(mut self) {
        while !self.shared.stop_flag.is_set() {
            let count = self.random.random_range(1..=4);
            let bound = self.random.random_range(1..=UPDATED_KEY_COUNT);
            let keys: Vec<u64> = (0..count).map(|_| self.random.random_range(0..bound)).collect();
            self.publish(&keys).await;
            self.shared.pause(&mut self.random, 1..2 * self.shared.setup.pace.as_millis() as u64).await;
        }
    }

    /// Publishes one batch, and returns whether it was acknowledged.
    async fn publish(&mut self, keys: &[u64]) -> bool {
        let first = self.shared.next_job.fetch_add(keys.len() as u64, Relaxed);
        let mut builder = BatchBuilder::new();
        for (job, key) in (first..).zip(keys) {
            let record = record(job, *key);
            builder.push(&record).expect("a few records fit in a batch");
            self.note(Fact::Publishes {
                job,
                options: JobOptions { key: Some(key.to_string()), ..Default::default() },
            });
            if !record.extension.is_empty() {
                self.note(Fact::Deletes { job });
            }
        }
        let compression = [Compression::None, Compression::Lz4, Compression::Zstd].choose(&mut self.random).copied();
        let mut batch = BytesMut::new();
        builder.build(compression.unwrap_or_default(), None).encode_into(&mut batch);
        let produce =
            wire::Produce { topic: self.shared.jobs.clone(), partition: self.partition, ..Default::default() };
        let response = self.connection.request(Body::Produce(produce), vec![batch.freeze()]).await;
        let Ok((Body::Produced(produced), _)) = response else { return false };
        for index in 0..keys.len() as u64 {
            self.note(Fact::Published { job: first + index, offset: produced.base_offset + index, known: None });
        }
        true
    }

    /// Reads random replicas from the start, and sometimes requests a pass.
    async fn compact_and_reread(mut self) {
        while !self.shared.stop_flag.is_set() {
            if self.random.random_bool(0.3) {
                // Faults may prevent it.
                let _ = timeout(CALL_TIMEOUT, self.compact()).await;
            }
            self.read_any_replica(&mut self.new_reader()).await;
            self.shared.pause(&mut self.random, 200..4_000).await;
        }
    }

    /// Keeps a copy that lags by several passes. Once the writers have ended, it runs the last pass and the final reads.
    async fn follow(mut self) {
        let mut lagging = self.new_reader();
        while !self.shared.stop_flag.is_set() {
            self.read_any_replica(&mut lagging).await;
            self.shared.pause(&mut self.random, DELAY_MS..5 * DELAY_MS).await;
        }
        while !self.shared.over.is_set() {
            sleep(RETRY_DELAY).await;
        }
        let end = self.compact().await;
        self.note(Fact::Compacted { end });
        while self.read_finals(&mut lagging).await.is_none() {
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Requests a pass until one completes, and returns the offset before which it compacted.
    async fn compact(&mut self) -> u64 {
        let mut ticket = 0;
        loop {
            let request =
                wire::CompactTopicRequest { topic: self.shared.jobs.clone(), partition: self.partition, ticket };
            let call = self
                .shared
                .call(&mut self.random, request, async |mut control, request| control.compact_topic(request).await);
            match call.await {
                Ok(response) if response.done => return response.status.unwrap_or_default().end,
                Ok(response) => ticket = response.ticket,
                Err(status) => tracing::info!("cannot compact {}: {}", self.shared.jobs, status.message()),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn replicas(&self) -> Option<Vec<u64>> {
        let description = self.connection.describe_topic(&self.shared.jobs).await.ok()?;
        Some(description.partitions.get(self.partition as usize)?.replica_nodes.clone())
    }

    async fn read_any_replica(&mut self, reader: &mut Reader) {
        let node = self.replicas().await.unwrap_or_default().choose(&mut self.random).copied();
        self.read(reader, node).await;
    }

    /// Brings the lagging reader to the end, and reads every replica from the start. `None` if one is behind.
    async fn read_finals(&mut self, lagging: &mut Reader) -> Option<()> {
        let end = self.connection.list_offsets(&self.shared.jobs, self.partition, Start::Latest).await.ok()?;
        let mut reads = vec![(lagging.client, true)];
        (self.read(lagging, None).await >= end).then_some(())?;
        for node in self.replicas().await? {
            let mut reader = self.new_reader();
            (self.read(&mut reader, Some(node)).await >= end).then_some(())?;
            reads.push((reader.client, false));
        }
        for (client, has_lagged) in reads {
            self.shared.note(client, self.partition, Fact::CaughtUp { has_lagged });
        }
        Some(())
    }

    /// Reads a replica, or else the leader, until its end or an error. Returns the reader's next offset.
    async fn read(&mut self, reader: &mut Reader, node: Option<u64>) -> u64 {
        let options = ConsumerOptions {
            from: Start::Offset(reader.next),
            partitions: Some(vec![self.partition]),
            any_replica_of: node,
            stop_at_end: true,
            bytes_max: self.random.random_range(50_000..500_000),
            ..Default::default()
        };
        let mut records = Vec::new();
        let reading = async {
            let mut consumer = self.connection.consumer(&self.shared.jobs, options).await?;
            while let Some(event) = consumer.next().await? {
                records.push((event.offset, number_of(&event)));
                reader.next = event.offset + 1;
            }
            Ok::<_, Error>(())
        };
        match reading.await {
            Ok(()) => {}
            Err(error @ (Error::Gap { .. } | Error::BadData { .. })) => {
                self.note(Fact::ReadFailed { error: error.to_string() });
            }
            Err(error) => tracing::info!("cannot read {}/{} on {node:?}: {error}", self.shared.jobs, self.partition),
        }
        self.shared.note(reader.client, self.partition, Fact::Read { node, records });
        reader.next
    }
}
