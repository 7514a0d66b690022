//! Listing jobs and reading their logs. A listing combines a jobs partition with the same partition of its results.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Need, Session, wire};
use tokio::time::{Instant, timeout};

use super::authorize;
use crate::{
    error::Error,
    partition::{JobQuery, Partition, SCAN_TIME_MAX},
    routing::{Router, leader_requests::FindResults, placement},
};

/// How long to look for the results of the finished jobs of a page.
const LOOKUP_TIME_MAX: Duration = Duration::from_millis(200);
/// Results are optional in such a page, so it does not wait long for their partition.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Results that are fetched at a time at least, since filters on their jobs may drop most.
const RESULT_COUNT_MIN: usize = 256;

/// Serves client requests for lists and logs of jobs.
pub(crate) struct JobListingApi {
    pub(super) router: Arc<Router>,
}

impl JobListingApi {
    /// # Errors
    /// AUTHORIZATION_DENIED; NOT_LEADER; VALIDATION_ERROR naming the field.
    pub(crate) async fn list(&self, session: &Session, request: wire::ListJobs) -> Result<wire::JobList, Error> {
        authorize(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition)?;
        let may_read = may_read_output(session, &partition);
        if !request.filter.is_empty() || (request.key.is_some() && !may_read) {
            authorize(session, &Need::Read(&request.topic))?;
        }
        let query = partition.query_jobs(&request)?;
        let mut page = match request.outcomes.is_empty() {
            true => self.by_offset(&partition, &query).await?,
            false => self.by_outcome(&partition, &query, &request).await?,
        };
        page.filter_error = query.into_filter_error();
        for job in page.jobs.iter_mut().filter(|_| !may_read) {
            job.key.clear();
            job.result.iter_mut().for_each(|result| result.error.clear());
        }
        Ok(page)
    }

    /// # Errors
    /// AUTHORIZATION_DENIED; NOT_LEADER; OFFSET_OUT_OF_RANGE if there is no such job.
    pub(crate) async fn read_log(&self, session: &Session, request: wire::ReadJobLog) -> Result<wire::JobLog, Error> {
        authorize(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition)?;
        if !may_read_output(session, &partition) {
            authorize(session, &Need::Read(&request.topic))?;
        }
        partition.read_job_log(&request).await
    }

    async fn by_offset(&self, partition: &Partition, query: &JobQuery<'_>) -> Result<wire::JobList, Error> {
        let mut page = query.by_offset().await?;
        let done = page.jobs.iter().filter(|job| job.state() == wire::JobState::Done);
        let jobs: Vec<_> = done.map(|job| job.current_offset).collect();
        if jobs.is_empty() {
            return Ok(page);
        }
        let request =
            wire::FindResultsRequest { jobs, timeout_ms: LOOKUP_TIME_MAX.as_millis() as u32, ..Default::default() };
        let found = timeout(LOOKUP_TIMEOUT, self.find_results(partition, request)).await;
        for result in found.ok().and_then(Result::ok).unwrap_or_default().results {
            if let Some(job) = page.jobs.iter_mut().find(|job| job.current_offset == result.job) {
                (job.attempt, job.result) = (result.attempt, Some(result));
            }
        }
        Ok(page)
    }

    /// The cursor is an offset of the results partition.
    async fn by_outcome(
        &self,
        partition: &Partition,
        query: &JobQuery<'_>,
        request: &wire::ListJobs,
    ) -> Result<wire::JobList, Error> {
        let deadline = Instant::now() + SCAN_TIME_MAX;
        let mut page = wire::JobList { cursor: Some(request.cursor.unwrap_or(u64::MAX)), ..Default::default() };
        while let Some(before) = page.cursor
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            let search = wire::FindResultsRequest {
                outcomes: request.outcomes.clone(),
                operator_id: request.worker.clone(),
                before,
                since_ms: request.since_ms,
                limit: query.limit().max(RESULT_COUNT_MIN) as u32,
                timeout_ms: left.as_millis() as u32,
                ..Default::default()
            };
            let found = self.find_results(partition, search).await?;
            page.cursor = found.before;
            page.jobs.extend(query.of_results(found.results).await?);
            if let Some(surplus) = page.jobs.get(query.limit()) {
                page.cursor = surplus.result.as_ref().map(|result| result.offset + 1);
            }
            if page.jobs.len() >= query.limit() {
                page.jobs.truncate(query.limit());
                break;
            }
        }
        Ok(page)
    }

    async fn find_results(
        &self,
        jobs: &Partition,
        request: wire::FindResultsRequest,
    ) -> Result<wire::FoundResults, Error> {
        let config = jobs.topic();
        let results = self.router.current_topic(&config.tenant, &config.results_topic)?;
        let placement = placement(&results, jobs.partition().0)?;
        let (topic_id, recoveries) = jobs.identity();
        let (group, jobs_topic) = (placement.group, config.name.clone());
        let own = self.router.current_topic(&config.tenant, &config.name)?;
        let restores = own.partitions.get(jobs.partition().0 as usize).map_or(0, |at| at.restores);
        let request = wire::FindResultsRequest { group, jobs_topic, topic_id, recoveries, restores, ..request };
        self.router.call_at_leader::<FindResults>(placement, &request).await
    }
}

/// Keys, errors and logs are shown to a client that may read the jobs or their results.
fn may_read_output(session: &Session, jobs: &Partition) -> bool {
    let config = jobs.topic();
    [&config.name, &config.results_topic].into_iter().any(|topic| Need::Read(topic).is_met_by(session))
}
