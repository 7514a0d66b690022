//! The topic that stores the artifacts of a queue: finds or creates it, and looks up artifacts by digest.

use arqon_proto::{Batch, Feature, TopicClass, artifacts_topic_of, digest_text, partition_of, wire};
use bytes::BytesMut;
use wire::{ErrorCode, frame::Body};

use super::{Artifact, REUSE_AGE_MS_MAX, now_ms, reader::read_manifest, seal_batch};
use crate::{
    error::{Error, invalid_name},
    session::Session,
    topic::TopicOptions,
    transport::router::Target,
};

/// The topic that stores the artifacts of one jobs topic.
pub(crate) struct ArtifactTopic {
    pub(super) session: Session,
    pub(super) topic: String,
    pub(super) partition_count: u32,
    /// The size limit of a partition in bytes; 0 means unlimited.
    pub(super) size_max: u64,
    /// Not while clients of an earlier release may be running, or a policy must read the numbers.
    pub(crate) takes_packed: bool,
}

impl ArtifactTopic {
    fn new(session: &Session, description: &wire::TopicDescription) -> Self {
        Self {
            session: session.clone(),
            topic: description.topic.clone(),
            partition_count: description.partitions.len() as u32,
            size_max: description.retention_bytes,
            takes_packed: description.format >= Feature::PackedJson.format() && !description.has_policy,
        }
    }

    /// Rejects an artifact that cannot fit: its chunks would block other uploads for a day.
    pub(super) fn check_size(&self, size: u64) -> Result<(), Error> {
        let Self { topic, size_max, .. } = self;
        if *size_max == 0 || size <= *size_max {
            return Ok(());
        }
        let reason = format!("has at least {size} bytes, the size limit of {topic} is {size_max} bytes per partition");
        Err(Error::invalid(
            "artifact",
            format!("{reason}; raise it with `arqon topic alter {topic} --retention-bytes`"),
        ))
    }

    /// Finds the artifacts topic of `jobs_topic`, or creates it.
    pub(crate) async fn open(session: &Session, jobs_topic: &str) -> Result<Self, Error> {
        Self::find_or_create(session, jobs_topic).await.inspect_err(|error| session.router.artifact_failed(error))
    }

    async fn find_or_create(session: &Session, jobs_topic: &str) -> Result<Self, Error> {
        arqon_proto::check_topic(jobs_topic).map_err(invalid_name)?;
        let jobs = session.router.describe_fresh(jobs_topic).await?;
        if jobs.class != TopicClass::Jobs.name() {
            let reason = format!("{jobs_topic:?} has class {}; artifacts need a jobs topic", jobs.class);
            return Err(Error::invalid("topic", reason));
        }
        if !jobs.artifacts_topic.is_empty() {
            return Ok(Self::new(session, &*session.router.describe_fresh(&jobs.artifacts_topic).await?));
        }
        // The first name may already be in use for an unrelated topic.
        for name in [artifacts_topic_of(jobs_topic), format!("{jobs_topic}.artifacts")] {
            let options = TopicOptions { partitions: 0, retention: None, ..Default::default() };
            let partitioner = wire::Partitioner::of_new_topic(true).into();
            let config =
                wire::TopicConfig { artifacts_of: jobs_topic.to_owned(), partitioner, ..options.config(&name) };
            let create = Body::CreateTopic(wire::CreateTopic { config: Some(config) });
            let what = format!("create topic {name}");
            match session.router.request(&Target::Any, &create, &[], 0, &what).await? {
                (Body::TopicDescription(created), _) if created.artifacts_of == jobs_topic => {
                    return Ok(Self::new(session, &created));
                }
                (Body::TopicDescription(_), _) => {}
                _ => return Err(Error::unexpected(&what)),
            }
        }
        Err(Error::invalid(
            "topic",
            format!("{jobs_topic:?} has no artifacts topic, and unrelated topics use both names for one"),
        ))
    }

    pub(crate) async fn find_sealed(&self, digest: &[u8; 32], age_ms_max: u64) -> Result<Option<Artifact>, Error> {
        let now_ms = now_ms();
        let half_day = now_ms / REUSE_AGE_MS_MAX;
        let seal_of = async |half_day| self.seal_offset(digest, seal_batch(digest, half_day, None)?).await;
        let (later, earlier) = tokio::try_join!(seal_of(half_day), seal_of(half_day.saturating_sub(1)))?;
        for seal in later.into_iter().chain(earlier) {
            let partition = partition_of(digest_text(digest).as_bytes(), self.partition_count);
            let topic = self.topic.clone();
            let offset = seal.saturating_sub(1);
            let digest = *digest;
            let location = Artifact { topic, partition, offset, time_ms: 0, digest };
            let time_ms = match read_manifest(&self.session.router, &location).await {
                Ok(manifest) => manifest.time_ms,
                // It is being deleted right now.
                Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => continue,
                Err(error) => return Err(error),
            };
            if now_ms.saturating_sub(time_ms) <= age_ms_max {
                return Ok(Some(Artifact { time_ms, ..location }));
            }
        }
        Ok(None)
    }

    async fn seal_offset(&self, digest: &[u8; 32], batch: Batch) -> Result<Option<u64>, Error> {
        match self.write_sealed(digest, &batch).await {
            Ok(produced) => Ok(Some(produced.base_offset)),
            Err(Error::Server { code: ErrorCode::Duplicate, details, .. }) => {
                Ok(details.duplicates.first().and_then(|known| known.offset))
            }
            // The seal does not exist, or is too old for the broker to find.
            Err(error) if matches!(error.code(), Some(ErrorCode::UnknownProducer | ErrorCode::UnknownOutcome)) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn write_sealed(&self, digest: &[u8; 32], batch: &Batch) -> Result<wire::Produced, Error> {
        let partition = partition_of(digest_text(digest).as_bytes(), self.partition_count);
        let produce = wire::Produce { topic: self.topic.clone(), partition, ..Default::default() };
        let mut bytes = BytesMut::with_capacity(batch.header.batch_size());
        batch.encode_into(&mut bytes);
        self.session
            .submit(produce, bytes.freeze())
            .await?
            .outcome()
            .await
            .inspect_err(|error| self.session.router.artifact_failed(error))
    }
}
