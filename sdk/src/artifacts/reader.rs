//! Downloads one artifact in chunks.

use std::{collections::VecDeque, sync::Arc};

use arqon_proto::{
    ARTIFACT_CHUNK_SCHEMA, ARTIFACT_MANIFEST_SCHEMA, EventType,
    wire::{self, ErrorCode},
};
use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::{Artifact, Manifest};
use crate::{
    consumer::{Consumer, ConsumerOptions, offsets::From},
    error::Error,
    event::{Event, Events, Origin},
    transport::{fetch::fetch_raw, router::Router},
};

/// Maximum unrelated events to skip between two chunks. Beyond that, the reader seeks to the next chunk.
const SKIPPED_COUNT_MAX: u64 = 16;

/// Downloads an artifact in chunks, buffering a few megabytes. The last chunk is returned only after the digest of the
/// whole content is verified.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client, job: arqon_sdk::Event) -> Result<(), arqon_sdk::Error> {
/// for artifact in job.artifacts() {
///     let mut reader = client.artifact_reader(&artifact).await?;
///     println!("{} bytes", reader.size());
///     while let Some(bytes) = reader.next().await? {
///         println!("{} of them", bytes.len());
///     }
/// }
/// # Ok(()) }
/// ```
pub struct ArtifactReader {
    router: Arc<Router>,
    artifact: Artifact,
    size: u64,
    read_size: u64,
    content: Context,
    partition: u32,
    /// Ranges of chunks that are not read yet: next offset and count.
    chunks: VecDeque<(u64, u64)>,
    /// The consumer and its next offset.
    consumer: Option<(Consumer, u64)>,
    failed: Option<Error>,
}

impl std::fmt::Debug for ArtifactReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ArtifactReader({}, {} of {} bytes)", self.artifact, self.read_size, self.size)
    }
}

/// Rewords an error that means that the artifact was deleted.
fn missing(artifact: &Artifact, error: Error) -> Error {
    match error.code() {
        Some(ErrorCode::OffsetOutOfRange | ErrorCode::TargetNotFound) => {
            let reason = "no retained job or result references it, or its topic was deleted";
            Error::server(ErrorCode::TargetNotFound, format!("{artifact} no longer exists: {reason}"))
        }
        _ => error,
    }
}

fn damaged(artifact: &Artifact, problem: &str) -> Error {
    Error::server(ErrorCode::Damaged, format!("{artifact} is damaged: {problem}"))
}

/// Reads the manifest at the location that `artifact` names.
pub(super) async fn read_manifest(router: &Router, artifact: &Artifact) -> Result<Manifest, Error> {
    let Artifact { topic, partition, offset, .. } = artifact;
    let fetch = wire::Fetch {
        topic: topic.clone(),
        partition: *partition,
        offset: *offset,
        bytes_max: 1,
        ..Default::default()
    };
    let fetched = fetch_raw(router, fetch, None).await.inspect_err(|error| router.artifact_failed(error));
    let fetched = fetched.map_err(|error| missing(artifact, error))?;
    let nothing = || damaged(artifact, "there is no manifest at its offset");
    let batch = fetched.batches.first().ok_or_else(nothing)?;
    let origin = Origin { topic: topic.as_str().into(), tenant: "".into(), partition: *partition };
    let event = Events::new(origin, batch).and_then(|mut events| events.next(|at| at == *offset));
    let event = event.map_err(|cause| damaged(artifact, &cause.to_string()))?.ok_or_else(nothing)?;
    let is_manifest = |event: &Event| *event.schema == *ARTIFACT_MANIFEST_SCHEMA && event.r#type == EventType::Event;
    let manifest = is_manifest(&event).then(|| Manifest::decode(&event.payload)).flatten().ok_or_else(nothing)?;
    if manifest.digest != artifact.sha256() {
        return Err(damaged(artifact, "the manifest at its offset belongs to another artifact"));
    }
    Ok(manifest)
}

impl ArtifactReader {
    pub(crate) async fn open(router: Arc<Router>, artifact: &Artifact) -> Result<Self, Error> {
        let manifest = read_manifest(&router, artifact).await?;
        Ok(Self {
            router,
            artifact: artifact.clone(),
            size: manifest.size,
            read_size: 0,
            content: Context::new(&SHA256),
            partition: manifest.partition,
            chunks: manifest.chunks.into(),
            consumer: None,
            failed: None,
        })
    }

    /// Bytes of the whole content.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// `DAMAGED` if the content differs from the upload, `TARGET_NOT_FOUND` if part of it was deleted. Safe to call
    /// again after a transient error ([`Error::is_transient`]).
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let Some((wanted, count)) = self.chunks.front().copied() else { return Ok(None) };
        let chunk = self.chunk(wanted).await?;
        let read_size = self.read_size + chunk.len() as u64;
        let is_last = count == 1 && self.chunks.len() == 1;
        self.content.update(&chunk);
        let is_whole = || read_size == self.size && self.content.clone().finish().as_ref() == self.artifact.digest;
        if is_last && !is_whole() {
            let error = damaged(&self.artifact, "the SHA-256 of its content does not match");
            self.failed = Some(error.clone());
            return Err(error);
        }
        self.read_size = read_size;
        match self.chunks.front_mut() {
            Some(range) if count > 1 => *range = (wanted + 1, count - 1),
            _ => drop(self.chunks.pop_front()),
        }
        Ok(if is_last && chunk.is_empty() { None } else { Some(chunk) })
    }

    /// The chunk at an offset.
    async fn chunk(&mut self, wanted: u64) -> Result<Bytes, Error> {
        let is_near = |next: u64| (next..=next + SKIPPED_COUNT_MAX).contains(&wanted);
        if !self.consumer.as_ref().is_some_and(|(_, next)| is_near(*next)) {
            let options = ConsumerOptions {
                from: From::Offset(wanted),
                partitions: Some(vec![self.partition]),
                stop_at_end: true,
                // Otherwise each small artifact would fetch many of its neighbours.
                bytes_max: self.size.saturating_sub(self.read_size).clamp(4 << 10, 4 << 20) as u32,
                ..Default::default()
            };
            let consumer = Consumer::open(self.router.clone(), &self.artifact.topic, options).await;
            self.consumer = Some((consumer.map_err(|error| missing(&self.artifact, error))?, wanted));
        }
        while let Some((consumer, next)) = &mut self.consumer {
            let event = consumer.next().await.map_err(|error| missing(&self.artifact, error))?;
            let Some(event) = event else { break };
            *next = event.offset + 1;
            if event.offset == wanted && *event.schema == *ARTIFACT_CHUNK_SCHEMA {
                return Ok(event.payload);
            }
            if event.offset >= wanted {
                break;
            }
        }
        Err(damaged(&self.artifact, &format!("there is no chunk at offset {wanted}")))
    }
}
