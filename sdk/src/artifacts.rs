//! Artifacts: blobs of any size that jobs and results reference instead of embedding.
//!
//! ```text
//!   random partition          | chunk | chunk | ... | chunk |
//!                                 ^---- chunk locations
//!   partition chosen by digest          | manifest | seal |      one batch, written after all chunks
//!                                             ^ the artifact's name points here
//! ```
//!
//! Equal content has the same seal, whose producer id is derived from the digest and the time. To look up an artifact,
//! the client writes the seal without the manifest: the broker returns its location if it exists, or else rejects it.

pub(crate) mod files;
mod reader;
pub(crate) mod topic;
mod writer;

pub use arqon_proto::ArtifactName as Artifact;
pub use reader::ArtifactReader;
pub use writer::ArtifactWriter;

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{
    ARTIFACT_SEAL_SCHEMA, ARTIFACTS_HEADER, BadArtifactName, Batch, BatchBuilder, Compression, ProducerStamp,
    digest_text, limits, named_artifacts,
};
use ring::digest::{Context, SHA256};
use serde_json::{Value, json};

use crate::{
    error::Error,
    event::{Event, NewEvent},
};

/// An artifact younger than this is reused instead of uploaded again, because there is still time to attach it.
pub(crate) const REUSE_AGE_MS_MAX: u64 = limits::ARTIFACT_REFERENCE_MS_MAX / 2;

impl NewEvent {
    /// Attaches an artifact to a job or result. The artifact is retained as long as the event, and workers find it with
    /// [`Event::artifacts`]. If it was uploaded more than a day ago, the event is rejected with `VALIDATION_ERROR`;
    /// upload it again.
    #[must_use]
    pub fn artifact(mut self, artifact: &Artifact) -> Self {
        match self.headers.iter_mut().find(|(name, _)| name == ARTIFACTS_HEADER) {
            Some((_, names)) => *names = format!("{names} {artifact}"),
            None => self.headers.push((ARTIFACTS_HEADER.to_owned(), artifact.to_string())),
        }
        self
    }
}

impl Event {
    /// The artifacts attached to this job or result, in the order of the [`NewEvent::artifact`] calls.
    #[must_use]
    pub fn artifacts(&self) -> Vec<Artifact> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        named_artifacts(headers).unwrap_or_default()
    }
}

impl From<BadArtifactName> for Error {
    fn from(problem: BadArtifactName) -> Self {
        Self::invalid("artifact", problem.to_string())
    }
}

/// Where the chunks of an artifact are, as JSON on the wire.
#[derive(Debug, PartialEq, Eq)]
struct Manifest {
    digest: String,
    size: u64,
    /// When the first chunk was written.
    time_ms: u64,
    partition: u32,
    /// First offset and count.
    chunks: Vec<(u64, u64)>,
}

impl Manifest {
    fn encode(&self) -> Vec<u8> {
        let Self { digest, size, time_ms, partition, chunks } = self;
        let document =
            json!({"sha256": digest, "size": size, "time_ms": time_ms, "partition": partition, "chunks": chunks});
        document.to_string().into_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let document: Value = serde_json::from_slice(bytes).ok()?;
        let number = |name: &str| document.get(name)?.as_u64();
        let range = |range: &Value| Some((range.get(0)?.as_u64()?, range.get(1)?.as_u64()?));
        Some(Self {
            digest: document.get("sha256")?.as_str()?.to_owned(),
            size: number("size")?,
            time_ms: number("time_ms")?,
            partition: number("partition")?.try_into().ok()?,
            chunks: document.get("chunks")?.as_array()?.iter().map(range).collect::<Option<_>>()?,
        })
    }
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64)
}

/// Builds the seal for content uploaded in a given half-day, alone or after its manifest.
fn seal_batch(digest: &[u8; 32], half_day: u64, manifest: Option<NewEvent>) -> Result<Batch, Error> {
    let mut producer = Context::new(&SHA256);
    producer.update(digest);
    producer.update(&half_day.to_le_bytes());
    let first_16 = |bytes: &[u8]| bytes.first_chunk::<16>().copied().unwrap_or_default();
    let stamp = ProducerStamp {
        id: first_16(producer.finish().as_ref()),
        epoch: 0,
        base_sequence: u64::from(manifest.is_none()),
    };
    let id = uuid::Builder::from_custom_bytes(first_16(digest)).into_uuid().into_bytes();
    let seal = NewEvent::new(digest_text(digest)).schema(ARTIFACT_SEAL_SCHEMA).key(digest_text(digest)).id(id);
    let mut builder = BatchBuilder::new();
    for event in manifest.into_iter().chain([seal]) {
        event.checked(|record| builder.append(&record))?;
    }
    Ok(builder.build(Compression::None, Some(stamp)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_lists_its_artifacts_in_order() {
        let artifact =
            |offset| Artifact { topic: "a.artifacts".into(), partition: 1, offset, time_ms: 9, digest: [7; 32] };
        let job = NewEvent::new("x").header("lang", "en").artifact(&artifact(5)).artifact(&artifact(3));
        let event = Event { headers: job.headers.into_iter().collect(), ..Default::default() };
        assert_eq!(event.artifacts(), [artifact(5), artifact(3)]);
        assert!(Event::default().artifacts().is_empty());
    }

    #[test]
    fn manifest_round_trips() {
        let manifest = Manifest {
            digest: digest_text(&[1; 32]),
            size: 1 << 40,
            time_ms: 5,
            partition: 2,
            chunks: vec![(7, 3), (12, 1)],
        };
        assert_eq!(Manifest::decode(&manifest.encode()), Some(manifest));
        assert_eq!(Manifest::decode(br#"{"sha256": "x", "size": 1}"#), None);
    }
}
