//! A load test: a replay of past jobs or of samples that is measured and then removed.

use arqon_admin::{CLOCK_SKEW_MS, Control, Error, Progress, ProgressFn};
use arqon_proto::{TopicClass, payload_error, wire};
use arqon_sdk::{Client, From};
use bytes::Bytes;
use tonic::Code;
use uuid::Uuid;

use super::{
    Figures, VersionName, list_versions,
    results::{JobResult, Span, keep_newest, spans},
};
use crate::{Replay, listed_operators, safety};

/// Past jobs that a load test runs unless it is given a count.
const JOB_COUNT_DEFAULT: u64 = 1_000;

/// What to run.
#[derive(Clone, Debug)]
pub struct LoadTestOptions {
    /// The version under test.
    pub operator: VersionName,
    /// Its queue.
    pub topic: String,
    /// The number of jobs. By default the newest 1,000 past jobs, or each sample once.
    pub job_count: Option<u64>,
    /// Jobs per second; 0: as fast as the workers take them.
    pub rate: u32,
    /// What to run if the queue has no past jobs.
    pub samples: Option<Samples>,
    /// Whether the jobs may have external side effects.
    pub allow_effects: bool,
}

/// Sample jobs. They are never written to the queue.
#[derive(Clone, Debug)]
pub struct Samples {
    /// One per job.
    pub payloads: Vec<Bytes>,
    /// Their schema, or empty.
    pub schema: String,
    /// Run them even if the queue has past jobs.
    pub is_forced: bool,
}

/// The response of [`find_queue`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkerSearch {
    /// The queue on which to test.
    Found(String),
    /// Why no worker can be tested yet.
    Missing(String),
}

/// Checks that a worker of `operator` is running, and finds its queue unless `topic` names it.
///
/// # Errors
/// The control plane is unreachable or rejects a request, the type is stopped, the workers serve several queues, or
/// they are a Python task that has not declared `replay_safe` and effects are not allowed. With effects, the version
/// lacks a required approval.
pub async fn find_queue(
    control: &mut Control,
    operator: &VersionName,
    topic: Option<&str>,
    allow_effects: bool,
) -> Result<WorkerSearch, Error> {
    let VersionName { operator_type, version } = operator.clone();
    let request = control.request(wire::ListOperatorsRequest {});
    let wire::ListOperatorsResponse { operators: known, stops } =
        control.client().list_operators(request).await?.into_inner();
    if stops.iter().any(|stop| stop.operator_type == operator_type) {
        let message =
            format!("{operator_type} is stopped and gets no jobs; run `arqon operator resume {operator_type}`");
        return Err(Error::failed(message));
    }
    if !safety::running(&known).any(|one| one.operator_type == operator_type && one.version == version) {
        return Ok(WorkerSearch::Missing(format!("no worker of {operator} is running{}", listed_operators(&known))));
    }
    if allow_effects {
        check_approval(control, operator).await?;
    } else {
        safety::require_declared(&known, &[(operator_type.as_str(), version.as_str())], safety::ALLOW_EFFECTS)?;
    }
    if let Some(topic) = topic {
        return Ok(WorkerSearch::Found(topic.to_owned()));
    }
    let request = control.request(wire::ListOperatorVersionsRequest { operator_type, queues_of_version: version });
    match &control.client().list_operator_versions(request).await?.into_inner().queues[..] {
        [queue] => Ok(WorkerSearch::Found(queue.clone())),
        [] => Ok(WorkerSearch::Missing(format!(
            "{operator} is running, but takes no replays from any queue that the token may read; set \
             replays = \"also\" in its configuration (`arqon work`: --replays also), or name its queue with --topic"
        ))),
        queues => {
            Err(Error::invalid_argument(format!("{operator} serves {}; choose one with --topic", queues.join(", "))))
        }
    }
}

/// Where approvals are required, a replay with effects would wait for one until the test times out.
async fn check_approval(control: &mut Control, operator: &VersionName) -> Result<(), Error> {
    let listed = list_versions(control, &operator.operator_type).await?;
    let is_approved =
        |it: &wire::OperatorVersion| it.version == operator.version && it.stage() == wire::Stage::Production;
    if !listed.require_approval || listed.versions.iter().any(is_approved) {
        return Ok(());
    }
    Err(Error::failed(format!(
        "{operator} is not approved for production, and with auth.require_approval only an approved version may have \
         effects; declare replay_safe and omit --allow-effects, or test it on a staging cluster"
    )))
}

/// A load test. Once it is started, the caller must [remove](Self::remove) it, whatever happens.
#[derive(Clone, Debug)]
pub struct LoadTestRun {
    spec: wire::ReplaySpec,
}

/// What a load test has measured.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The record to store.
    pub record: wire::LoadTest,
    /// The error of one job that failed.
    pub first_error: Option<String>,
}

impl LoadTestRun {
    /// Chooses the jobs, and changes nothing.
    ///
    /// # Errors
    /// The topic is not a readable queue, has no past jobs and there are no samples, or is exclusive and effects are allowed.
    pub async fn plan(client: &Client, options: LoadTestOptions, progress: ProgressFn<'_>) -> Result<Self, Error> {
        let LoadTestOptions { operator, topic, job_count, rate, samples, allow_effects: effects } = options;
        let VersionName { operator_type, version } = operator;
        let queue = client.describe_topic(&topic).await?;
        if queue.class != TopicClass::Jobs.name() {
            return Err(Error::invalid_argument(format!("--topic: {topic} is not a jobs topic")));
        }
        if effects && queue.exclusive {
            return Err(Error::invalid_argument(format!(
                "--allow-effects: {topic} is exclusive, and a load test never fires hardware; omit the option, and \
                 test a worker that declares replay_safe and simulates"
            )));
        }
        let mut past = spans(client, &topic, From::Earliest).await?;
        let has_past_jobs = past.iter().any(|span| span.record_count() > 0);
        let name = format!("load-test-{}", Uuid::now_v7().simple());
        let mut spec = wire::ReplaySpec {
            name,
            source: topic.clone(),
            operator_type,
            version,
            rate,
            effects,
            ..Default::default()
        };
        match samples {
            Some(Samples { payloads, schema, is_forced }) if is_forced || !has_past_jobs => {
                (spec.samples, spec.sample_schema, spec.job_count_max) = (payloads, schema, job_count.unwrap_or(0));
            }
            _ if !has_past_jobs => {
                let message = format!("{topic} has no past jobs to replay; pass sample payloads with --jobs FILE");
                return Err(Error::failed(message));
            }
            unused => {
                if unused.is_some() {
                    let warning = format!("--jobs is not used, since {topic} has past jobs; --samples-only forces it");
                    progress(Progress::Warning(warning));
                }
                keep_newest(&mut past, job_count.unwrap_or(JOB_COUNT_DEFAULT));
                let range = |Span { partition, offsets, .. }| wire::ReplayRange {
                    partition,
                    first: offsets.start,
                    end: offsets.end,
                };
                spec.ranges = past.into_iter().map(range).collect();
            }
        }
        Ok(Self { spec })
    }

    /// The name of its replay.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Whether it runs past jobs rather than samples.
    #[must_use]
    pub fn has_past_jobs(&self) -> bool {
        self.spec.samples.is_empty()
    }

    /// Starts the replay.
    ///
    /// # Errors
    /// The control plane is unreachable or rejects the replay, or the token may not read its results.
    pub async fn start(&self, client: &Client, control: &mut Control) -> Result<Replay, Error> {
        let request = control.request(wire::StartReplayRequest { spec: Some(self.spec.clone()), ..Default::default() });
        let replay = Replay::from(control.client().start_replay(request).await?.into_inner());
        // Report a missing permission now rather than after the test. Other errors may pass: the topic is new.
        match client.list_offsets(&replay.spec.results, 0, From::Latest).await {
            Err(error) if error.code() == Some(wire::ErrorCode::AuthorizationDenied) => Err(error.into()),
            _ => Ok(replay),
        }
    }

    /// Reads the results of the finished replay.
    ///
    /// # Errors
    /// The results cannot be read, or no job ran.
    pub async fn measure(
        &self,
        client: &Client,
        done: &Replay,
        worker_count: u32,
        progress: ProgressFn<'_>,
    ) -> Result<Measured, Error> {
        let id = done.id();
        let topic = self.spec.source.clone();
        let mut figures = Figures::default();
        let mut first_error = None;
        let mut period_ms = None;
        let mut visit = |result: &JobResult<'_>| {
            if result.replay_id != id {
                return;
            }
            figures.add(result);
            if first_error.is_none() && !result.outcome.is_success() {
                first_error = payload_error(result.payload);
            }
            let started_ms = result.time_ms.saturating_sub(result.run_us.unwrap_or(0).div_ceil(1_000));
            let (from_ms, to_ms) = period_ms.unwrap_or((started_ms, result.time_ms));
            period_ms = Some((from_ms.min(started_ms), to_ms.max(result.time_ms)));
        };
        let from = From::Time(done.state.created_ms.saturating_sub(CLOCK_SKEW_MS));
        for span in spans(client, &done.spec.results, from).await? {
            span.read(client, u64::MAX, &mut visit).await?;
        }
        let job_count = done.completion().0.max(figures.job_count);
        if job_count == 0 {
            return Err(Error::failed(format!(
                "no past job of {topic} could be replayed, since they are cancelled, duplicates or not due; pass sample \
                 payloads with --jobs FILE --samples-only"
            )));
        }
        if figures.job_count < job_count {
            let count = job_count - figures.job_count;
            progress(Progress::Warning(format!(
                "{count} jobs were acknowledged without a result, and have no latency"
            )));
        }
        // Results of only some jobs, or only of dead letters, do not show when the work began and ended.
        let latency = figures.latency();
        let period_ms = period_ms.filter(|_| latency.is_some() && figures.job_count == job_count);
        let (from_ms, to_ms) = period_ms.unwrap_or((done.state.created_ms, done.state.ended_ms));
        let latency = latency.unwrap_or_default();
        let record = wire::LoadTest {
            topic,
            cluster: client.welcome().await?.cluster,
            time_ms: done.state.created_ms,
            replayed: self.has_past_jobs(),
            job_count,
            failed_count: figures.failed_count,
            handover_count: figures.handover_count,
            duration_ms: to_ms.saturating_sub(from_ms).max(1),
            worker_count,
            latency_p50_us: latency.p50_us,
            latency_p99_us: latency.p99_us,
            latency_max_us: latency.max_us,
        };
        Ok(Measured { record, first_error })
    }

    /// Cancels and deletes the replay, if it exists. Its results expire with their topic's retention.
    ///
    /// # Errors
    /// The control plane is unreachable or rejects the request.
    pub async fn remove(&self, control: &mut Control) -> Result<(), Error> {
        for change in [wire::ReplayChange::Cancel, wire::ReplayChange::Delete] {
            let request =
                control.request(wire::ChangeReplayRequest { name: self.spec.name.clone(), change: change.into() });
            match control.client().change_replay(request).await {
                Err(status) if status.code() == Code::NotFound => break,
                changed => drop(changed?),
            }
        }
        Ok(())
    }
}
