//! Listing and finding jobs, and retrying those that failed.

use std::time::{Duration, UNIX_EPOCH};

use arqon_sdk::{Error, JobFilter, JobPage, wire};
use pyo3::prelude::*;

use crate::{
    client::Client,
    event::Event,
    handle::{JobHandle, Progress},
    pending::Pending,
    process::ProcessLocal,
};

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub struct Filter {
    states: Vec<String>,
    job_id: Option<String>,
    key: Option<Vec<u8>>,
    worker: Option<String>,
    since_ms: Option<u64>,
    until_ms: Option<u64>,
    expression: Option<String>,
}

impl Filter {
    fn checked(self) -> Result<JobFilter, Error> {
        let time = |time_ms| UNIX_EPOCH + Duration::from_millis(time_ms);
        let filter = JobFilter {
            job_id: self.job_id,
            key: self.key.map(Into::into),
            worker: self.worker,
            since: self.since_ms.map(time),
            until: self.until_ms.map(time),
            expression: self.expression,
            ..Default::default()
        };
        self.states.iter().try_fold(filter, |filter, name| filter.state(name))
    }
}

#[derive(IntoPyObject)]
struct ListedJob {
    partition: u32,
    offset: u64,
    state: &'static str,
    job_id: String,
    key: Vec<u8>,
    time_ms: u64,
    attempt: u32,
    worker: String,
    progress: Option<Progress>,
    ended_ms: Option<u64>,
    operator_version: String,
    error: String,
    latest_run: Option<u64>,
    retry_of: Option<u64>,
}

impl From<wire::JobSummary> for ListedJob {
    fn from(job: wire::JobSummary) -> Self {
        let (state, ended_ms) = (JobPage::state_name(&job), job.result.as_ref().map(|result| result.time_ms));
        let result = job.result.unwrap_or_default();
        Self {
            partition: job.partition,
            offset: job.offset,
            state,
            job_id: job.job_id,
            key: job.key.into(),
            time_ms: job.time_ms,
            attempt: job.attempt.max(result.attempt),
            worker: if job.worker.is_empty() { result.operator_id } else { job.worker },
            progress: job.progress.map(Progress),
            ended_ms,
            operator_version: result.operator_version,
            error: result.error,
            latest_run: job.latest_run,
            retry_of: job.retry_of,
        }
    }
}

#[pyfunction]
pub fn list_jobs(
    client: &Client,
    topic: String,
    filter: Filter,
    limit: u32,
    cursor: Option<String>,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        let page = client.list_jobs(&topic, &filter.checked()?, limit, cursor.as_deref()).await?;
        Ok((page.jobs.into_iter().map(ListedJob::from).collect::<Vec<_>>(), page.cursor, page.filter_error))
    }))
}

#[pyfunction]
pub fn job_by_id(client: &Client, topic: String, job_id: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { Ok(client.job_by_id(&topic, &job_id).await?.map(JobHandle::from)) }))
}

#[pyfunction]
pub fn failed_jobs(client: &Client, topic: String, filter: Filter, refire: bool) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        Ok(FailedJobs(ProcessLocal::new(client.failed_jobs(&topic, &filter.checked()?).await?.refire(refire))))
    }))
}

#[pyfunction]
pub fn may_have_fired(client: &Client, topic: String, ends: Vec<PyRef<'_, Event>>) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let causes: Vec<_> = ends.iter().map(|end| end.inner().cause.clone()).collect();
    Ok(Pending::new(async move { client.may_have_fired(&topic, &causes).await }))
}

#[pyclass(frozen, module = "arqonbus._core")]
pub struct FailedJobs(ProcessLocal<arqon_sdk::FailedJobs>);

#[pymethods]
impl FailedJobs {
    #[getter]
    fn count(&self) -> PyResult<u64> {
        Ok(self.0.get()?.count())
    }

    #[getter]
    fn may_have_fired(&self) -> PyResult<u64> {
        Ok(self.0.get()?.may_have_fired())
    }

    #[getter]
    fn filter_error(&self) -> PyResult<Option<String>> {
        Ok(self.0.get()?.filter_error().map(str::to_owned))
    }

    fn retry(&self) -> PyResult<Pending> {
        let failed = self.0.get()?.clone();
        Ok(Pending::new(async move { failed.retry().await }))
    }
}
