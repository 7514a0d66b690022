//! The submitter's handle to a job.

use std::sync::Arc;

use arqon_sdk::{Error, JobOutcome, wire};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::{
    error,
    event::Event,
    finalization::call_python,
    job_events::JobEvents,
    pending::{Pending, seconds_of, within},
    pipeline::Pipeline,
    process::ProcessLocal,
};

#[pyclass(frozen, module = "arqonbus._core")]
pub struct JobHandle(pub ProcessLocal<arqon_sdk::JobHandle>);

/// A job's result, or why it has none.
#[derive(IntoPyObject)]
#[expect(clippy::large_enum_variant, reason = "it is turned into a Python value at once")]
pub enum Ended {
    Result(Event),
    Without(&'static str),
}

impl From<JobOutcome> for Ended {
    fn from(outcome: JobOutcome) -> Self {
        match outcome {
            JobOutcome::Result(result) => Self::Result((*result).into()),
            JobOutcome::Settled => Self::Without("settled"),
            JobOutcome::Gone => Self::Without("gone"),
        }
    }
}

impl From<arqon_sdk::JobHandle> for JobHandle {
    fn from(job: arqon_sdk::JobHandle) -> Self {
        Self(ProcessLocal::new(job))
    }
}

impl JobHandle {
    pub fn new(client: &arqon_sdk::Client, topic: &str, partition: u32, offset: u64, time_ms: u64) -> PyResult<Self> {
        let receipt = arqon_sdk::Receipt {
            topic: topic.into(),
            partition,
            offset,
            time_ms,
            durability: arqon_sdk::Durability::MajorityFsync,
        };
        // Called only to validate the topic name.
        client
            .job_at(topic, partition, offset)
            .map_err(|failed| Python::attach(|py| error::exception_for(py, &failed)))?;
        Ok(client.job(&receipt).into())
    }
}

#[pymethods]
impl JobHandle {
    #[getter]
    fn location(&self) -> PyResult<(&str, u32, u64)> {
        Ok(self.0.get()?.location())
    }

    fn log(&self, follow: bool, replay_id: String) -> PyResult<Pending> {
        if !replay_id.is_empty() && !replay_id.contains('@') {
            return Err(crate::error::invalid("replay_id", "must be NAME@NUMBER, the id in the replay's status"));
        }
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move {
            Ok(JobLog(ProcessLocal::new(Arc::new(Mutex::new(job.log(follow).await?.of_replay(replay_id))))))
        }))
    }

    fn events(&self, py: Python<'_>, after: Option<&str>) -> PyResult<JobEvents> {
        let after = after.map(str::parse).transpose().map_err(|failed| error::exception_for(py, &failed))?;
        Ok(JobEvents::new(self.0.get()?, after))
    }

    fn answer(&self, json: Vec<u8>) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.answer(json).await }))
    }

    fn describe(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.describe().await.map(JobState::from) }))
    }

    fn steps(&self, with_values: bool) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let mut steps = job.list_steps(with_values).await?;
            for step in steps.calls.iter_mut().chain(&mut steps.checkpoint) {
                for value in step.arguments.iter_mut().chain(&mut step.value) {
                    *value = job.resolve_payload(std::mem::take(value)).await?;
                }
            }
            Ok(StepList::from(steps))
        }))
    }

    fn cancel(&self, reason: String) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.cancel(reason).await }))
    }

    fn pipeline(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.pipeline_steps().await.map(Pipeline::from) }))
    }

    fn cancel_pipeline(&self, reason: String) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let report = job.cancel_pipeline(&reason).await?;
            Ok((report.count, report.shared_count, report.skipped.count, report.skipped.example))
        }))
    }

    fn result(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { Ok(final_outcome(&job).await?.0) }))
    }

    fn own_result(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.own_result().await.map(Ended::from) }))
    }

    fn sweep_result(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { final_outcome(&job).await }))
    }

    fn follow(&self, result: Option<&Event>, timeout: f64) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        let timeout = seconds_of("timeout", timeout)?;
        let known = result.map(|result| JobOutcome::Result(result.inner().clone().into()));
        Ok(Pending::new(async move {
            let own = match known {
                Some(own) => own,
                None => job.own_result().await?,
            };
            let waited = if timeout.is_zero() { None } else { within(timeout, job.follow(own.clone(), true)).await };
            let (step, outcome) = match waited {
                Some(followed) => followed?,
                None => job.follow(own, false).await?,
            };
            Ok((Self::from(step), outcome.map(Ended::from)))
        }))
    }
}

/// How a job ended after any handovers, and the operator version of its own result.
pub async fn final_outcome(job: &arqon_sdk::JobHandle) -> Result<(Ended, Option<String>), Error> {
    let mut outcome = job.own_result().await?;
    let version = outcome.result().and_then(|result| result.operator_version()).map(str::to_owned);
    if outcome.result().is_some_and(|result| result.handover().is_some()) {
        outcome = Box::pin(job.follow(outcome, true)).await?.1.unwrap_or(JobOutcome::Gone);
    }
    Ok((outcome.into(), version))
}

#[pyclass(frozen, module = "arqonbus._core")]
pub struct JobLog(ProcessLocal<Arc<Mutex<arqon_sdk::JobLog>>>);

#[pymethods]
impl JobLog {
    fn next(&self) -> PyResult<Pending> {
        let log = self.0.get()?.clone();
        let fields = |report: wire::JobReport| {
            (report.log, report.progress.map(Progress), report.attempt, report.worker, report.group, report.time_ms)
        };
        Ok(Pending::new(async move { Ok(log.lock().await.next().await?.map(fields)) }))
    }
}

/// Becomes a `JobProgress` in Python.
#[derive(Clone)]
pub struct Progress(pub wire::Progress);

impl<'py> IntoPyObject<'py> for Progress {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let wire::Progress { done, total, message } = self.0;
        let fields = (done, (total > 0).then_some(total), message);
        call_python(|| py.import("arqonbus.client.reports")?.call_method1("JobProgress", fields))
    }
}

/// The fields of Python's `JobState`.
#[derive(IntoPyObject)]
struct JobState {
    state: String,
    job_id: String,
    priority: i32,
    due_ms: u64,
    expires_ms: u64,
    attempt: u32,
    worker: String,
    reasons: Vec<String>,
    progress: Option<Progress>,
    needs: Vec<String>,
    wait_reason: Option<String>,
    wait_message: Option<String>,
    latest_run: Option<u64>,
    retry_of: Option<u64>,
}

impl From<wire::JobDescription> for JobState {
    fn from(known: wire::JobDescription) -> Self {
        let state = known.state().as_str_name().trim_start_matches("JOB_STATE_").to_lowercase();
        // With several groups, report the one with the most attempts.
        let progress = known.groups.into_iter().max_by_key(|group| group.attempt).unwrap_or_default();
        let reason =
            |wait: &wire::JobWait| wait.reason().as_str_name().trim_start_matches("WAIT_REASON_").to_lowercase();
        Self {
            state,
            job_id: known.job_id,
            priority: known.priority,
            due_ms: known.due_ms,
            expires_ms: known.expires_ms,
            attempt: progress.attempt,
            worker: progress.worker,
            reasons: progress.reasons,
            progress: progress.progress.map(Progress),
            needs: known.needs,
            wait_reason: known.wait.as_ref().map(reason),
            wait_message: known.wait.map(|wait| wait.message),
            latest_run: known.latest_run,
            retry_of: known.retry_of,
        }
    }
}

/// The fields of Python's `JobSteps`.
#[derive(IntoPyObject)]
pub struct StepList {
    calls: Vec<ListedStep>,
    checkpoint: Option<ListedStep>,
    has_values: bool,
}

/// The fields of Python's `RecordedStep`, with values that are not decoded yet.
#[derive(IntoPyObject)]
struct ListedStep {
    name: String,
    state: &'static str,
    replay_safe: bool,
    group: String,
    attempt: u32,
    worker: String,
    time_ms: u64,
    run_seconds: Option<f64>,
    arguments: Option<Event>,
    value: Option<Event>,
    error: Option<String>,
}

impl From<arqon_sdk::StepList> for StepList {
    fn from(steps: arqon_sdk::StepList) -> Self {
        let fields = |step: arqon_sdk::ListedStep| ListedStep {
            name: step.name,
            state: step.state,
            replay_safe: step.replay_safe,
            group: step.group,
            attempt: step.attempt,
            worker: step.worker,
            time_ms: step.time_ms,
            run_seconds: step.run_us.map(|run_us| run_us as f64 / 1e6),
            arguments: step.arguments.map(Event::from),
            value: step.value.map(Event::from),
            error: step.error,
        };
        Self {
            calls: steps.calls.into_iter().map(fields).collect(),
            checkpoint: steps.checkpoint.map(fields),
            has_values: steps.has_values,
        }
    }
}
