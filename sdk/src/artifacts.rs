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

mod files;
mod reader;
mod writer;

pub use arqon_proto::ArtifactName as Artifact;
pub use reader::ArtifactReader;
pub use writer::ArtifactWriter;

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{
    ARTIFACT_SEAL_SCHEMA, ARTIFACTS_HEADER, BadArtifactName, Batch, BatchBuilder, Compression, FORMAT_ARTIFACTS,
    ProducerStamp, TopicClass, artifacts_topic_of, digest_text, limits, named_artifacts, partition_of, wire,
};
use bytes::BytesMut;
use ring::digest::{Context, SHA256};
use serde_json::{Value, json};
use wire::{ErrorCode, frame::Body};

use crate::{
    Client, Error, Event, NewEvent, TopicOptions,
    router::{Patience, Target},
};

/// An artifact younger than this is reused instead of uploaded again, because there is still time to attach it.
const FRESH_MS: u64 = limits::ARTIFACT_NAMED_MS_MAX / 2;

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

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64)
}

/// Builds the seal for content uploaded in a given half-day, alone or after its manifest.
fn sealed(digest: &[u8; 32], half_day: u64, manifest: Option<NewEvent>) -> Result<Batch, Error> {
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

/// Where artifacts are put.
#[derive(Clone, Debug)]
struct Keeper {
    topic: String,
    partition_count: u32,
    /// What a partition holds, in bytes; 0: any size.
    size_max: u64,
}

impl Keeper {
    fn of(description: wire::TopicDescription) -> Self {
        let wire::TopicDescription { topic, partitions, retention_bytes, .. } = description;
        Self { topic, partition_count: partitions.len() as u32, size_max: retention_bytes }
    }

    /// Rejects an artifact that cannot fit: its chunks would block other uploads for a day.
    fn check_size(&self, size: u64) -> Result<(), Error> {
        let Self { topic, size_max, .. } = self;
        if *size_max == 0 || size <= *size_max {
            return Ok(());
        }
        let reason = format!(
            "is larger than the size limit of {topic}, which is {size_max} bytes a partition (it has at least {size} bytes)"
        );
        Err(Error::invalid("artifact", format!("{reason}: `arqon topic alter {topic} --retention-bytes` changes it")))
    }
}

impl Client {
    /// Finds an artifact uploaded for `jobs_topic` in the last few hours, so that it need not be uploaded again.
    /// `digest` is the SHA-256 of the content.
    ///
    /// # Errors
    /// Same as [`Client::artifact_writer`].
    pub async fn find_artifact(&self, jobs_topic: &str, digest: &[u8; 32]) -> Result<Option<Artifact>, Error> {
        let keeper = self.artifact_keeper(jobs_topic).await?;
        self.find_sealed(&keeper, digest, FRESH_MS).await
    }

    async fn find_sealed(
        &self,
        keeper: &Keeper,
        digest: &[u8; 32],
        age_ms_max: u64,
    ) -> Result<Option<Artifact>, Error> {
        let now_ms = now_ms();
        let half_day = now_ms / FRESH_MS;
        for half_day in [half_day, half_day.saturating_sub(1)] {
            let batch = sealed(digest, half_day, None)?;
            let Some(seal) = self.place_of_seal(keeper, digest, batch).await? else { continue };
            let partition = partition_of(digest_text(digest).as_bytes(), keeper.partition_count);
            let (topic, offset, digest) = (keeper.topic.clone(), seal.saturating_sub(1), *digest);
            let place = Artifact { topic, partition, offset, time_ms: 0, digest };
            let time_ms = match self.manifest(&place).await {
                Ok(manifest) => manifest.time_ms,
                // It is being deleted right now.
                Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => continue,
                Err(error) => return Err(error),
            };
            if now_ms.saturating_sub(time_ms) <= age_ms_max {
                return Ok(Some(Artifact { time_ms, ..place }));
            }
        }
        Ok(None)
    }

    async fn place_of_seal(&self, keeper: &Keeper, digest: &[u8; 32], batch: Batch) -> Result<Option<u64>, Error> {
        match self.write_sealed(keeper, digest, &batch).await {
            Ok(produced) => Ok(Some(produced.base_offset)),
            Err(Error::Server { code: ErrorCode::Duplicate, details, .. }) => {
                Ok(details.duplicates.first().and_then(|known| known.offset))
            }
            // It is not there, or too far back to be told.
            Err(error) if matches!(error.code(), Some(ErrorCode::UnknownProducer | ErrorCode::UnknownOutcome)) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn write_sealed(&self, keeper: &Keeper, digest: &[u8; 32], batch: &Batch) -> Result<wire::Produced, Error> {
        let partition = partition_of(digest_text(digest).as_bytes(), keeper.partition_count);
        let produce = wire::Produce { topic: keeper.topic.clone(), partition, ..Default::default() };
        let mut bytes = BytesMut::with_capacity(batch.header.batch_size());
        batch.encode_into(&mut bytes);
        self.submit(produce, bytes.freeze())
            .await?
            .outcome()
            .await
            .inspect_err(|error| self.router().artifact_failed(error))
    }

    /// The topic that keeps the artifacts of a jobs topic, which is made when there is none.
    async fn artifact_keeper(&self, jobs_topic: &str) -> Result<Keeper, Error> {
        self.find_or_create_keeper(jobs_topic).await.inspect_err(|error| self.router().artifact_failed(error))
    }

    async fn find_or_create_keeper(&self, jobs_topic: &str) -> Result<Keeper, Error> {
        let jobs = self.describe_topic(jobs_topic).await?;
        if jobs.class != TopicClass::Jobs.name() {
            let reason = format!("{jobs_topic:?} is of class {}: artifacts are put for a topic of jobs", jobs.class);
            return Err(Error::invalid("topic", reason));
        }
        if !jobs.artifacts_topic.is_empty() {
            return Ok(Keeper::of(self.describe_topic(&jobs.artifacts_topic).await?));
        }
        if jobs.format < FORMAT_ARTIFACTS {
            let message = "artifacts need a cluster whose upgrade is finished: `arqon cluster finish-upgrade`";
            return Err(Error::server(ErrorCode::UpgradeUnfinished, message));
        }
        // The first name may already be in use for an unrelated topic.
        for name in [artifacts_topic_of(jobs_topic), format!("{jobs_topic}.artifacts")] {
            let options = TopicOptions { partitions: 0, retention: None, ..Default::default() };
            let config = wire::TopicConfig { artifacts_of: jobs_topic.to_owned(), ..options.config(&name) };
            let create = Body::CreateTopic(wire::CreateTopic { config: Some(config) });
            let what = format!("make topic {name}");
            match self.router().request(&Target::Any, &create, &[], Patience::safe(0), &what).await? {
                (Body::TopicDescription(made), _) if made.artifacts_of == jobs_topic => {
                    return Ok(Keeper::of(made));
                }
                (Body::TopicDescription(_), _) => {}
                _ => return Err(Error::unexpected(&what)),
            }
        }
        Err(Error::invalid(
            "topic",
            format!("{jobs_topic:?} has no topic for artifacts, and the names for one are taken"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_names_its_artifacts_in_order() {
        let artifact =
            |offset| Artifact { topic: "a.artifacts".into(), partition: 1, offset, time_ms: 9, digest: [7; 32] };
        let job = NewEvent::new("x").header("lang", "en").artifact(&artifact(5)).artifact(&artifact(3));
        let event = Event { headers: job.headers.into_iter().collect(), ..Default::default() };
        assert_eq!(event.artifacts(), [artifact(5), artifact(3)]);
        assert!(Event::default().artifacts().is_empty());
    }

    #[test]
    fn a_manifest_is_read_as_it_was_written() {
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
