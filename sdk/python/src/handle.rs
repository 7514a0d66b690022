//! The submitter's handle to a job.

use arqon_sdk::{JobOutcome, wire};
use pyo3::prelude::*;

use crate::{error, event::Event, pending::Pending, process::ProcessLocal};

#[pyclass(frozen, module = "arqonbus._core")]
pub struct JobHandle(ProcessLocal<arqon_sdk::JobHandle>);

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
    fn describe(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.describe().await.map(JobState::from) }))
    }

    fn cancel(&self, reason: String) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.cancel(reason).await }))
    }

    fn result(&self) -> PyResult<Pending> {
        let job = self.0.get()?.clone();
        Ok(Pending::new(async move { job.result().await.map(Ended::from) }))
    }
}

/// The status of a job.
#[pyclass(frozen, get_all, module = "arqonbus._core")]
pub struct JobState {
    state: String,
    job_id: String,
    priority: i32,
    due_ms: u64,
    expires_ms: u64,
    attempt: u32,
    worker: String,
    reasons: Vec<String>,
}

impl From<wire::JobDescription> for JobState {
    fn from(known: wire::JobDescription) -> Self {
        let state = known.state().as_str_name().trim_start_matches("JOB_STATE_").to_lowercase();
        // With several groups, report the one with the most attempts.
        let progress = known.groups.into_iter().max_by_key(|group| group.attempt).unwrap_or_default();
        Self {
            state,
            job_id: known.job_id,
            priority: known.priority,
            due_ms: known.due_ms,
            expires_ms: known.expires_ms,
            attempt: progress.attempt,
            worker: progress.worker,
            reasons: progress.reasons,
        }
    }
}

#[pymethods]
impl JobState {
    fn __repr__(&self) -> String {
        format!("JobState({:?}, attempt={}, reasons={:?})", self.state, self.attempt, self.reasons)
    }
}
