//! Points the references of restored events at restored artifacts and jobs.
//!
//! | reference | if its target is restored | otherwise |
//! |---|---|---|
//! | an artifact | the name of a new upload | the old name, under another header |
//! | a large payload | the same | the job is expired |
//! | the jobs of a join | their new topic and offsets | unchanged if their topic still exists, or else the job is expired |
//! | the run that a job retries | its new topic and offset | no link, which would hide an unrelated job |

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use arqon_proto::{
    AFTER_HEADER, ARTIFACTS_HEADER, ArtifactName, DEAD_REASON_HEADER, EXPIRES_HEADER, JOB_ID_HEADER, JobOption,
    JobOptionSpec, JoinedJobs, LARGE_PAYLOAD_HEADER, PAST_ARTIFACTS_HEADER, RESTORED_ENDED_MS, RESTORED_EXPIRED_MS,
    RESTORED_ID_PREFIX, RETRY_OF_HEADER, Record, TopicClass, named_artifacts, parse_retry_id, retried_run,
    retry_headers, wire::ErrorCode,
};
use arqon_sdk::Client;
use bytes::Bytes;

use super::restored::Restored;
use super::rewrite::set;
use crate::Error;
use crate::backup::artifacts;

/// How long an upload's name is reused. A job may reference only a recent upload.
const UPLOAD_REUSE_TIME: Duration = Duration::from_secs(3_600);

pub(super) fn is_reference((name, value): (&str, &str)) -> bool {
    matches!(name, ARTIFACTS_HEADER | AFTER_HEADER) || (name == JOB_ID_HEADER && parse_retry_id(value).is_some())
}

pub(super) struct References<'a> {
    pub client: &'a Client,
    pub dir: &'a Path,
    pub target: Restored<'a>,
    /// Other restored queues, whose jobs the follow-ups may wait for.
    pub joined: Vec<Restored<'a>>,
    /// The queue for which artifacts are uploaded.
    pub artifacts_of: String,
    /// The current id of each topic that a join names. Empty if there is no such topic.
    pub topic_ids: HashMap<String, Bytes>,
    pub uploads: HashMap<[u8; 32], (String, Instant)>,
}

impl References<'_> {
    pub(super) fn is_queue(&self) -> bool {
        self.target.topic.class == TopicClass::Jobs.name()
    }

    /// Why a job cannot be restored with all that it references, if it cannot.
    pub(super) async fn problem(&mut self, job: &Record) -> Result<Option<String>, Error> {
        if is_expired(job) {
            return Ok(None);
        }
        let names = named_artifacts(headers(job)).unwrap_or_default();
        match names.iter().find(|name| !self.has(name)) {
            Some(name) => Ok(Some(format!("references {name}, which is not in the backup"))),
            None => self.join_problem(job).await,
        }
    }

    fn has(&self, artifact: &ArtifactName) -> bool {
        self.target.manifest.artifacts.contains(&artifact.sha256())
    }

    fn queue_of(&self, join: &JoinedJobs) -> Option<&Restored<'_>> {
        [&self.target]
            .into_iter()
            .chain(&self.joined)
            .find(|queue| queue.manifest.topic_id == hex::encode(&join.topic_id))
    }

    async fn join_problem(&mut self, job: &Record) -> Result<Option<String>, Error> {
        let Ok(Some(join)) = JoinedJobs::from_headers(headers(job)) else { return Ok(None) };
        let topic = &join.topic;
        if let Some(queue) = self.queue_of(&join) {
            let missing = join.jobs.iter().find(|job| queue.sequence(**job).is_none());
            return Ok(missing.map(|(partition, offset)| {
                format!("waits for {topic}/{partition}/{offset}, which is not in the backup")
            }));
        }
        if !self.topic_ids.contains_key(topic) {
            let id = match self.client.describe_topic(topic).await {
                Err(error)
                    if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::AuthorizationDenied)) =>
                {
                    Bytes::new()
                }
                described => described?.topic_id,
            };
            self.topic_ids.insert(topic.clone(), id);
        }
        let advice = "restore that queue first, and pass its backup with --joined";
        Ok((self.topic_ids[topic] != join.topic_id)
            .then(|| format!("waits for jobs of the original {topic} ({advice})")))
    }

    /// The record to write at `sequence` of `partition`, or `None` until the jobs that it refers to are written.
    pub(super) async fn rewrite(
        &mut self,
        mut record: Record,
        partition: u32,
        sequence: u64,
    ) -> Result<Option<Record>, Error> {
        if self.is_queue() {
            if is_expired(&record) || self.join_problem(&record).await?.is_some() {
                expire(&mut record, AFTER_HEADER);
            }
            if self.link_join(&mut record).and(self.link_retry(&mut record, partition, sequence)).is_none() {
                return Ok(None);
            }
        }
        self.link_artifacts(&mut record).await?;
        Ok(Some(record))
    }

    fn link_join(&self, job: &mut Record) -> Option<()> {
        if let Ok(Some(join)) = JoinedJobs::from_headers(headers(job))
            && let Some(queue) = self.queue_of(&join)
        {
            let jobs = join.jobs.iter().map(|job| Some((job.0, queue.offset(*job)?))).collect::<Option<_>>()?;
            let join = JoinedJobs { topic: queue.topic.topic.clone(), topic_id: queue.topic.topic_id.clone(), jobs };
            job.headers.retain(|(name, _)| JobOptionSpec::of(name).is_none_or(|spec| spec.option != JobOption::After));
            job.headers.extend(join.to_headers());
        }
        Some(())
    }

    /// In older records the id alone marks a retry, so it is rewritten even without the other header.
    fn link_retry(&self, job: &mut Record, partition: u32, sequence: u64) -> Option<()> {
        let Some(run) = header(job, JOB_ID_HEADER).and_then(parse_retry_id) else { return Some(()) };
        let Restored { manifest, topic, .. } = &self.target;
        let is_linked = manifest.settings.config.class == TopicClass::Jobs.name()
            && (header(job, RETRY_OF_HEADER).is_none() || retried_run(&manifest.topic, headers(job)).is_some())
            && self.target.sequence(run).is_some_and(|at| run.0 != partition || at < sequence);
        if is_linked {
            for (name, value) in retry_headers(&topic.topic, run.0, self.target.offset(run)?) {
                set(job, &name, &value);
            }
        } else {
            job.headers.retain(|(name, _)| name != RETRY_OF_HEADER);
            set(job, JOB_ID_HEADER, &format_args!("{RESTORED_ID_PREFIX}retry-{}-{}", run.0, run.1));
        }
        Some(())
    }

    pub(super) async fn link_artifacts(&mut self, record: &mut Record) -> Result<(), Error> {
        let mut kept = Vec::new();
        let mut lost = Vec::new();
        for name in named_artifacts(headers(record)).unwrap_or_default() {
            let old = name.to_string();
            if self.has(&name) {
                let new = self.upload(&name).await?;
                rename(record, &old, &new);
                kept.push(new);
                continue;
            }
            if self.is_queue() && header(record, LARGE_PAYLOAD_HEADER) == Some(&old) {
                expire(record, LARGE_PAYLOAD_HEADER);
            }
            lost.push(old);
        }
        // The references of plain events were never guaranteed to be valid, and stay as they are.
        if !lost.is_empty()
            && (self.is_queue() || self.target.manifest.settings.config.class != TopicClass::Events.name())
        {
            record.headers.retain(|(name, _)| name != ARTIFACTS_HEADER);
            record.headers.extend((!kept.is_empty()).then(|| (ARTIFACTS_HEADER.to_owned(), kept.join(" "))));
            set(record, PAST_ARTIFACTS_HEADER, &lost.join(" "));
        }
        Ok(())
    }

    async fn upload(&mut self, old: &ArtifactName) -> Result<String, Error> {
        if self.uploads.get(&old.digest).is_none_or(|(_, at)| at.elapsed() > UPLOAD_REUSE_TIME) {
            let file = artifacts::path(self.dir, &old.sha256());
            let new = self.client.put_artifact(&self.artifacts_of, &file, &|_| {}).await?;
            self.uploads.insert(old.digest, (new.to_string(), Instant::now()));
        }
        Ok(self.uploads[&old.digest].0.clone())
    }
}

/// Replaces an artifact's name in the headers, and in a payload that is JSON or just that name. Other formats may store
/// the name's length.
fn rename(record: &mut Record, old: &str, new: &str) {
    record.headers.iter_mut().for_each(|(_, value)| *value = value.replace(old, new));
    if let Ok(text) = str::from_utf8(&record.payload)
        && text.contains(old)
        && (text.trim() == old || serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok())
    {
        record.payload = text.replace(old, new).into();
    }
}

/// Keeps a job from running, and renames the headers with this prefix, which lead nowhere.
fn expire(job: &mut Record, prefix: &str) {
    let references = job.headers.iter_mut().filter(|(name, _)| name.starts_with(prefix));
    references.for_each(|(name, _)| name.insert_str(0, "restored-"));
    if !is_expired(job) {
        set(job, EXPIRES_HEADER, &RESTORED_EXPIRED_MS);
    }
}

/// Whether the job never runs. A dead letter does if it is retried.
fn is_expired(job: &Record) -> bool {
    match header(job, EXPIRES_HEADER).and_then(|time_ms| time_ms.parse().ok()) {
        Some(RESTORED_EXPIRED_MS) => header(job, DEAD_REASON_HEADER).is_none(),
        time_ms => time_ms == Some(RESTORED_ENDED_MS),
    }
}

fn headers(record: &Record) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    record.headers.iter().map(|(name, value)| (&**name, &**value))
}

pub(super) fn header<'a>(record: &'a Record, wanted: &str) -> Option<&'a str> {
    headers(record).rfind(|(name, _)| *name == wanted).map(|(_, value)| value)
}
