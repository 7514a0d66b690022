//! Fan-out and join.

use std::sync::Arc;

use arqon_sdk::FollowUp;
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::{
    client::Client,
    error,
    event::{Event, NewEvent},
    handle::{Ended, JobHandle},
    pending::{Pending, seconds_of},
    process::ProcessLocal,
};

#[pyfunction]
pub fn submit_join(
    client: &Client,
    topic: String,
    jobs: Vec<PyRef<'_, NewEvent>>,
    then: String,
    follow_up: &NewEvent,
    id: Option<String>,
    timeout: Option<f64>,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let jobs: Vec<_> = jobs.iter().map(|job| job.event().clone()).collect();
    let timeout = timeout.map(|seconds| seconds_of("join_timeout", seconds)).transpose()?;
    let follow_up = FollowUp { topic: then, job: follow_up.event().clone(), id, timeout };
    Ok(Pending::new(async move {
        let mut writer = client.join_writer(&topic, follow_up).await?;
        for job in jobs {
            writer.add(job).await?;
            // Lets the waiting thread check for Ctrl-C.
            tokio::task::coop::consume_budget().await;
        }
        let join = writer.finish().await?;
        Ok((join.jobs.into_iter().map(JobHandle::from).collect::<Vec<_>>(), JobHandle::from(join.follow_up)))
    }))
}

#[pyclass(frozen, module = "arqonbus._core")]
pub struct JoinedOutcomes(ProcessLocal<Arc<Mutex<arqon_sdk::JoinedOutcomes>>>);

#[pymethods]
impl JoinedOutcomes {
    #[new]
    fn new(py: Python<'_>, client: &Client, follow_up: &Event, is_replayed: bool) -> PyResult<Self> {
        let outcomes = client.inner()?.joined_outcomes(follow_up.inner());
        // The Python package follows handovers, because it can wait for them.
        let outcomes = outcomes.map_err(|failed| error::exception_for(py, &failed))?.without_handovers();
        let outcomes = if is_replayed { outcomes.as_seen_by(follow_up.inner()) } else { outcomes };
        Ok(Self(ProcessLocal::new(Arc::new(Mutex::new(outcomes)))))
    }

    fn next(&self) -> PyResult<Pending> {
        let outcomes = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let next = outcomes.lock().await.next().await?;
            Ok(next.map(|joined| (JobHandle::from(joined.job), joined.outcome.map(Ended::from))))
        }))
    }
}
