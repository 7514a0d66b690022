//! The replay manifest: the parameters needed to repeat a replay, and its outcome.

use std::collections::{BTreeMap, BTreeSet};

use arqon_admin::Error;
use arqon_compare::{Counts, Job, Score, Verdict};
use arqon_proto::wire;
use arqon_sdk::{Client, ConsumerOptions, Event, NewEvent, ProducerOptions};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::Replay;
use super::diff::Diff;
use super::pipeline::{Plan, Trials};
use super::results::{read_jobs, with_artifact_names};

const SCHEMA: &str = "arqonbus.replay.manifest.v1";

/// The ranges, version and comparison settings of a replay, with digests of its jobs and results. A deterministic
/// operator reproduces the digests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The replay's ID, `NAME@NUMBER`.
    pub replay: String,
    /// The jobs topic.
    pub source: String,
    pub ranges: Vec<Range>,
    /// The replayed operator: `TYPE@VERSION` or `ID@VERSION`.
    pub operator: String,
    /// The versions that produced the original results.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub old_versions: BTreeSet<String>,
    /// The worker group of the original results, if one was specified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The version that ran the baseline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub filter: String,
    /// The sampled jobs per million; 0 for all jobs.
    #[serde(default)]
    pub sample: u32,
    #[serde(default)]
    pub limit_jobs: u64,
    #[serde(default)]
    pub allow_effects: bool,
    /// Whether only the last run of a retried job was replayed, and jobs with unmet needs were skipped.
    #[serde(default)]
    pub may_skip: bool,
    /// The comparison rules, in TOML.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub rules: String,
    /// The condition under which the version was promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The scorer, the requirement and the figures. It is only a record: repeating a replay runs no scorer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score: Option<Score>,
    /// The verdict of the comparison, including any reasons that `condition` accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// The plan of a pipeline replay, which has its selection of jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipeline: Option<serde_json::Value>,
    pub outcome: Counts,
    /// The digest of the jobs, in partition and offset order.
    pub inputs: String,
    /// The digest of the results, in the order of their jobs.
    pub outputs: String,
}

/// The offsets from `first` up to, but excluding, `end` in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Range {
    pub partition: u32,
    pub first: u64,
    pub end: u64,
}

impl Manifest {
    /// Builds the manifest of a compared replay. Reads its jobs and results again to compute the digests.
    ///
    /// # Errors
    /// A topic cannot be read.
    pub async fn of(client: &Client, compared: &Diff) -> Result<Self, Error> {
        let Diff { replay, options, summary, baseline, .. } = compared;
        let spec = &replay.spec;
        let (inputs, outputs) = match &compared.trials {
            Some(trials) => pipeline_digests(trials)?,
            None => digests(client, replay).await?,
        };
        let range =
            |range: &wire::ReplayRange| Range { partition: range.partition, first: range.first, end: range.end };
        Ok(Self {
            replay: replay.id(),
            source: spec.source.clone(),
            ranges: spec.ranges.iter().map(range).collect(),
            operator: replay.operator(),
            old_versions: compared.found.old_versions.clone(),
            group: options.group.clone(),
            baseline: baseline.clone(),
            filter: spec.filter.clone(),
            sample: spec.sample,
            limit_jobs: spec.job_count_max,
            allow_effects: spec.effects,
            may_skip: spec.may_skip,
            rules: options.rules.clone(),
            condition: None,
            score: summary.score.as_ref().map(Score::without_jobs),
            verdict: Some(summary.verdict.without_jobs()),
            pipeline: Plan::of(replay)?.map(|plan| serde_json::json!(plan)),
            outcome: summary.counts,
            inputs,
            outputs,
        })
    }

    /// Publishes the manifest to the topic `X.replays`, and returns its position as `TOPIC/PARTITION/OFFSET`.
    ///
    /// # Errors
    /// The topic cannot be written.
    pub async fn record(&self, client: &Client, replay: &Replay) -> Result<String, Error> {
        let topic = replay.spec.results.rsplit_once('.').map_or("", |(manifests, _)| manifests);
        let text = serde_json::to_string(self).map_err(Error::failed)?;
        let producer = client.producer(topic, ProducerOptions::default()).await?;
        let event = NewEvent::new(text).schema(SCHEMA).key(self.replay.clone());
        let receipt = producer.publish(event).await?;
        Ok(format!("{topic}/{}/{}", receipt.partition, receipt.offset))
    }

    /// The request that starts this replay again.
    ///
    /// # Errors
    /// `operator` is not `NAME@VERSION`, or it was a pipeline replay.
    pub fn request(&self) -> Result<wire::StartReplayRequest, Error> {
        if self.pipeline.is_some() {
            return Err(Error::failed(format!(
                "{} is a pipeline replay, which a manifest cannot repeat; run `arqon replay start` with --pipeline or \
                 --circuit, or keep its jobs with `arqon eval save`",
                self.replay
            )));
        }
        let (operator_type, version) = super::split_operator(&self.operator)?;
        let range =
            |range: &Range| wire::ReplayRange { partition: range.partition, first: range.first, end: range.end };
        let spec = wire::ReplaySpec {
            source: self.source.clone(),
            ranges: self.ranges.iter().map(range).collect(),
            operator_type,
            version,
            filter: self.filter.clone(),
            sample: self.sample,
            job_count_max: self.limit_jobs,
            effects: self.allow_effects,
            may_skip: self.may_skip,
            ..Default::default()
        };
        Ok(wire::StartReplayRequest { spec: Some(spec), ..Default::default() })
    }
}

/// The digest of the jobs that have a result, and the digest of those results.
async fn digests(client: &Client, replay: &Replay) -> Result<(String, String), Error> {
    let id = replay.id();
    let spec = &replay.spec;
    let mut outputs = BTreeMap::new();
    let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    // The reference to a large payload has its digest.
    let mut results = client.consumer(&spec.results, options).await?.with_payload_references();
    while let Some(event) = results.next().await? {
        if let Some(cause) = event.cause.as_deref().filter(|cause| cause.replay_id == id) {
            let job = Job { partition: cause.partition, offset: cause.offset };
            outputs.insert(job, digest(&event));
        }
    }
    let mut inputs = BTreeMap::new();
    let visit = |event: Event| {
        let job = Job { partition: event.partition, offset: event.offset };
        if outputs.contains_key(&job) {
            inputs.insert(job, digest(&event));
        }
    };
    read_jobs(client, spec, visit).await?;
    Ok((combined(inputs), combined(outputs)))
}

/// The digest of the jobs in a journal, and that of their final results.
fn pipeline_digests(trials: &Trials) -> Result<(String, String), Error> {
    let mut inputs = Vec::new();
    let mut outputs = Vec::new();
    for job in trials.jobs() {
        inputs.push((job, digest(&trials.input(job)?.event)));
        outputs.extend(trials.new_results(job)?.iter().map(|result| (job, digest(result))));
    }
    Ok((combined(inputs), combined(outputs)))
}

fn digest(event: &Event) -> ring::digest::Digest {
    let (payload, artifacts) = with_artifact_names(event, |_, digest| digest.to_owned());
    let mut hash = Context::new(&SHA256);
    hash.update(&(event.schema.len() as u64).to_le_bytes());
    hash.update(event.schema.as_bytes());
    hash.update(&payload);
    hash.update(artifacts.as_bytes());
    hash.finish()
}

fn combined(digests: impl IntoIterator<Item = (Job, ring::digest::Digest)>) -> String {
    let mut hash = Context::new(&SHA256);
    for (job, digest) in digests {
        hash.update(&job.partition.to_le_bytes());
        hash.update(&job.offset.to_le_bytes());
        hash.update(digest.as_ref());
    }
    digest_text(hash.finish())
}

pub(super) fn digest_text(digest: ring::digest::Digest) -> String {
    format!("sha256:{}", hex::encode(digest))
}
