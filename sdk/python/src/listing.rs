//! Listing and finding jobs, and retrying those that failed.

use std::time::{Duration, UNIX_EPOCH};

use arqon_sdk::{Error, JobFilter, JobPage, wire};
use pyo3::prelude::*;

use crate::{
    client::Client,
    event::Event,
    handle::{JobHandle, Progress},
    pending::Pending,
    pipeline::Step,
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
    pipeline: bool,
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
            ignores_handovers: !self.pipeline,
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
    final_state: Option<&'static str>,
    last_step: Option<Step>,
}

impl ListedJob {
    fn new(job: wire::JobSummary, is_followed: bool) -> Self {
        let final_state = is_followed.then(|| JobPage::final_state_name(&job));
        let state = JobPage::state_name(&job);
        let ended_ms = JobPage::result(&job).map(|result| result.time_ms);
        let error = JobPage::result(&job).map(|result| result.error.clone()).unwrap_or_default();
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
            error,
            latest_run: job.latest_run,
            retry_of: job.retry_of,
            final_state,
            last_step: job.pipeline.and_then(|mut pipeline| pipeline.steps.pop()).map(Step::from),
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
        let follows = filter.pipeline;
        let page = client.list_jobs(&topic, &filter.checked()?, limit, cursor.as_deref()).await?;
        let jobs: Vec<_> = page.jobs.into_iter().map(|job| ListedJob::new(job, follows)).collect();
        Ok((jobs, page.cursor, page.filter_error, page.unknown_count))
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
        let failed = client.failed_jobs(&topic, &filter.checked()?).await?;
        Ok(FailedJobs(ProcessLocal::new(failed.refire(refire))))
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
    #[staticmethod]
    fn of_pipeline(client: &Client, job: &JobHandle, refire: bool) -> PyResult<Pending> {
        let client = client.inner()?.clone();
        let job = job.0.get()?.clone();
        Ok(Pending::new(async move { Ok(Self(ProcessLocal::new(client.failed_steps(&job).await?.refire(refire)))) }))
    }

    #[staticmethod]
    fn unfinished(client: &Client, topic: String, partition: u32, jobs: Vec<u64>, refire: bool) -> PyResult<Pending> {
        let client = client.inner()?.clone();
        Ok(Pending::new(async move {
            Ok(Self(ProcessLocal::new(client.unfinished_steps(&topic, partition, &jobs).await?.refire(refire))))
        }))
    }

    fn pins(&self) -> PyResult<Pending> {
        let failed = self.0.get()?.clone();
        Ok(Pending::new(async move { failed.pins().await }))
    }

    #[getter]
    fn skipped(&self) -> PyResult<(u64, Option<String>)> {
        let skipped = self.0.get()?.skipped();
        Ok((skipped.count, skipped.example.clone()))
    }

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

    #[pyo3(signature = (live, rerun_steps = "safe"))]
    fn retry(&self, live: bool, rerun_steps: &str) -> PyResult<Pending> {
        let rerun_steps = rerun_steps.parse().map_err(|problem| crate::error::invalid("rerun_steps", problem))?;
        let failed = self.0.get()?.clone().live(live).rerun_steps(rerun_steps);
        Ok(Pending::new(async move { failed.retry().await }))
    }
}
