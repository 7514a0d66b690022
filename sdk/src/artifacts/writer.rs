//! Uploads one artifact incrementally.

use std::collections::VecDeque;

use arqon_proto::{
    ARTIFACT_CHUNK_SCHEMA, ARTIFACT_MANIFEST_SCHEMA, BatchBuilder, Compression, digest_text, limits, wire,
    wire::ErrorCode,
};
use bytes::{Bytes, BytesMut};
use ring::digest::{Context, SHA256};
use tokio::time::{Duration, Instant};

use super::{Artifact, Manifest, REUSE_AGE_MS_MAX, now_ms, seal_batch, topic::ArtifactTopic};
use crate::{
    error::Error,
    event::NewEvent,
    job_scope::JobScope,
    limits::ARTIFACT_BUFFER_SIZE,
    producer::{
        Producer, ProducerOptions,
        delivery::{Delivery, Receipt},
    },
    transport::fetch::fetch_raw,
};

/// Bytes of one event.
const CHUNK_SIZE: usize = limits::PAYLOAD_SIZE_MAX;

/// Uploads an artifact of any size incrementally, buffering a few megabytes. The artifact exists only once
/// [`ArtifactWriter::finish`] returns. If the writer is dropped before that, its space is reclaimed a day later.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client, mut pieces: impl Iterator<Item = Vec<u8>>) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{NewEvent, ProducerOptions};
/// let mut writer = client.artifact_writer("genesis.jobs").await?;
/// while let Some(piece) = pieces.next() {
///     writer.write(&piece).await?;
/// }
/// let artifact = writer.finish().await?;
/// let jobs = client.producer("genesis.jobs", ProducerOptions::default()).await?;
/// jobs.publish(NewEvent::new("distil it").artifact(&artifact)).await?;
/// # Ok(()) }
/// ```
pub struct ArtifactWriter {
    store: ArtifactTopic,
    partition: u32,
    producer: Producer,
    started: Instant,
    content: Context,
    size: u64,
    /// Buffered bytes that do not fill a chunk yet.
    rest: BytesMut,
    in_flight: VecDeque<Delivery>,
    first: Option<Receipt>,
    chunks: Vec<(u64, u64)>,
    failed: Option<Error>,
}

impl std::fmt::Debug for ArtifactWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ArtifactWriter({}/{}, {} bytes)", self.store.topic, self.partition, self.size)
    }
}

impl ArtifactWriter {
    pub(crate) async fn open(store: ArtifactTopic) -> Result<Self, Error> {
        let partition = rand::random_range(0..store.partition_count.max(1));
        let options =
            ProducerOptions { partition: Some(partition), buffer_size: ARTIFACT_BUFFER_SIZE, ..Default::default() };
        let producer = store.session.producer(&store.topic, options, false).await?;
        Ok(Self {
            store,
            partition,
            producer,
            started: Instant::now(),
            content: Context::new(&SHA256),
            size: 0,
            rest: BytesMut::new(),
            in_flight: VecDeque::new(),
            first: None,
            chunks: Vec::new(),
            failed: None,
        })
    }

    /// The number of bytes passed to the writer so far.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Appends any number of bytes.
    ///
    /// # Errors
    /// A failed write, such as `TOPIC_FULL`, after which the writer accepts no more data. The same applies if the
    /// upload takes over 12 hours. [`Error::Invalid`] if the content is too large for the topic.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        if let Err(error) = self.store.check_size(self.size + bytes.len() as u64) {
            return Err(self.failed.get_or_insert(error).clone());
        }
        while !bytes.is_empty() {
            let (taken, left) = bytes.split_at(bytes.len().min(CHUNK_SIZE - self.rest.len()));
            self.rest.reserve(CHUNK_SIZE - self.rest.len());
            self.rest.extend_from_slice(taken);
            self.content.update(taken);
            self.size += taken.len() as u64;
            bytes = left;
            if self.rest.len() == CHUNK_SIZE {
                self.send_rest().await?;
            }
        }
        Ok(())
    }

    /// Uploads content that is not empty and whose digest is known, without copying or hashing it.
    pub(crate) async fn write_whole(mut self, mut content: Bytes, digest: [u8; 32]) -> Result<Artifact, Error> {
        self.size = content.len() as u64;
        self.store.check_size(self.size)?;
        while !content.is_empty() {
            self.send(content.split_to(content.len().min(CHUNK_SIZE))).await?;
        }
        self.seal(digest).await
    }

    async fn send_rest(&mut self) -> Result<(), Error> {
        let chunk = self.rest.split().freeze();
        self.send(chunk).await
    }

    async fn send(&mut self, chunk: Bytes) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let sent = self.try_send(chunk).await;
        self.failed = sent.as_ref().err().cloned();
        sent
    }

    async fn try_send(&mut self, chunk: Bytes) -> Result<(), Error> {
        if self.started.elapsed() > Duration::from_millis(REUSE_AGE_MS_MAX) {
            return Err(Error::TimedOut {
                what: "artifact upload".to_owned(),
                reason: format!(
                    "not finished after 12 hours ({} bytes written); retention may soon delete the first chunks",
                    self.size
                ),
            });
        }
        let event = NewEvent::new(chunk).schema(ARTIFACT_CHUNK_SCHEMA).id(uuid::Uuid::now_v7().into_bytes());
        // Artifacts are part of a result, so a replayed job may upload them.
        let delivery = JobScope::Live.run(self.producer.send(event)).await?;
        self.in_flight.push_back(delivery);
        // Limit the number of chunks in flight.
        while self.in_flight.len() > crate::limits::IN_FLIGHT_COUNT_MAX {
            self.await_oldest_chunk().await?;
        }
        Ok(())
    }

    /// Waits for the receipt of the oldest in-flight chunk.
    async fn await_oldest_chunk(&mut self) -> Result<(), Error> {
        let Some(delivery) = self.in_flight.pop_front() else { return Ok(()) };
        let receipt = delivery.await.inspect_err(|error| self.store.session.router.artifact_failed(error))?;
        match self.chunks.last_mut() {
            Some((first, count)) if *first + *count == receipt.offset => *count += 1,
            _ => self.chunks.push((receipt.offset, 1)),
        }
        self.first.get_or_insert(receipt);
        Ok(())
    }

    /// Completes the upload and returns the artifact's reference.
    ///
    /// # Errors
    /// Same as [`ArtifactWriter::write`]. No artifact is created then.
    pub async fn finish(mut self) -> Result<Artifact, Error> {
        // An empty artifact gets a chunk too, which provides its timestamp.
        if !self.rest.is_empty() || self.size == 0 {
            self.send_rest().await?;
        }
        let mut digest = [0; 32];
        digest.copy_from_slice(self.content.clone().finish().as_ref());
        self.seal(digest).await
    }

    /// Writes the manifest, once all chunks are stored.
    async fn seal(mut self, digest: [u8; 32]) -> Result<Artifact, Error> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        while !self.in_flight.is_empty() {
            self.await_oldest_chunk().await?;
        }
        let time_ms = self.first_time_ms().await?;
        let manifest = Manifest {
            digest: digest_text(&digest),
            size: self.size,
            time_ms,
            partition: self.partition,
            chunks: self.chunks,
        };
        let key = manifest.digest.clone();
        let id = uuid::Uuid::now_v7().into_bytes();
        let event = NewEvent::new(manifest.encode()).schema(ARTIFACT_MANIFEST_SCHEMA).key(key.clone()).id(id);
        let batch = seal_batch(&digest, now_ms() / REUSE_AGE_MS_MAX, Some(event.clone()))?;
        let store = &self.store;
        let produced = match store.write_sealed(&digest, &batch).await {
            Ok(produced) => produced,
            // Another client may have just uploaded the same content.
            Err(error) => {
                match store.find_sealed(&digest, limits::ARTIFACT_REFERENCE_MS_MAX - REUSE_AGE_MS_MAX / 4).await {
                    Ok(Some(artifact)) => return Ok(artifact),
                    // The earlier copy cannot be read, so this one does without a seal.
                    _ if matches!(error.code(), Some(ErrorCode::UnknownOutcome | ErrorCode::UnknownProducer)) => {
                        let mut builder = BatchBuilder::new();
                        event.checked(|record| builder.append(&record))?;
                        store.write_sealed(&digest, &builder.build(Compression::None, None)).await?
                    }
                    _ => return Err(error),
                }
            }
        };
        let partition = arqon_proto::partition_of(key.as_bytes(), store.partition_count);
        Ok(Artifact { topic: store.topic.clone(), partition, offset: produced.base_offset, time_ms, digest })
    }

    async fn first_time_ms(&self) -> Result<u64, Error> {
        let lost = || Error::unexpected(&format!("the leader of {}/{}", self.store.topic, self.partition));
        let first = self.first.as_ref().ok_or_else(lost)?;
        if first.time_ms > 0 {
            return Ok(first.time_ms);
        }
        // The first response was lost, and the response to the retry has no time.
        let topic = self.store.topic.clone();
        let partition = self.partition;
        let offset = first.offset;
        let fetch = wire::Fetch { topic, partition, offset, bytes_max: 1, ..Default::default() };
        let fetched = fetch_raw(&self.store.session.router, fetch, None).await?;
        fetched.batches.first().map(|batch| batch.header.time_ms).ok_or_else(lost)
    }
}
