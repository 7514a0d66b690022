//! Listing jobs and reading their logs and steps.

use std::sync::Arc;

use arqon_proto::{Need, Session, wire};
use arqon_spine_cluster::routing::Router;
use arqon_spine_core::error::Error;
use arqon_spine_partition::Partition;

use super::{authorize, pipelines::PipelineReader};

/// Serves client requests for lists and logs of jobs.
pub struct JobListingApi {
    pub(super) router: Arc<Router>,
}

impl JobListingApi {
    /// # Errors
    /// AUTHORIZATION_DENIED; NOT_LEADER; VALIDATION_ERROR naming the field.
    pub async fn list(&self, session: &Session, mut request: wire::ListJobs) -> Result<wire::JobList, Error> {
        authorize(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition)?;
        let may_read = may_read_output(session, &partition);
        if !request.filter.is_empty() || (request.key.is_some() && !may_read) {
            authorize(session, &Need::Read(&request.topic))?;
        }
        let follows = request.pipelines || request.final_outcomes || !request.final_states.is_empty();
        request.final_outcomes &= !request.outcomes.is_empty();
        let pipelines = PipelineReader::new(&self.router, session);
        if !request.states_without_handovers.is_empty() && !pipelines.may_have_handovers(&request).await {
            request.states = std::mem::take(&mut request.states_without_handovers);
        }
        let mut page = partition.query_jobs(&request)?.limited_to(partition.limited_to(session)).page().await?;
        if follows {
            pipelines.complete(&request, &mut page).await;
        }
        for job in page.jobs.iter_mut().filter(|_| !may_read) {
            job.key.clear();
            job.result.iter_mut().for_each(|result| result.error.clear());
        }
        Ok(page)
    }

    /// # Errors
    /// AUTHORIZATION_DENIED; NOT_LEADER; OFFSET_OUT_OF_RANGE if there is no such job.
    pub async fn read_log(&self, session: &Session, request: wire::ReadJobLog) -> Result<wire::JobLog, Error> {
        authorize(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition)?;
        if !may_read_output(session, &partition) {
            authorize(session, &Need::Read(&request.topic))?;
        }
        if request.with_items {
            authorize(session, &Need::Read(&partition.topic().results_topic))?;
        }
        partition.read_job_log(&request).await
    }

    /// # Errors
    /// AUTHORIZATION_DENIED; NOT_LEADER.
    pub async fn read_steps(&self, session: &Session, mut request: wire::ReadSteps) -> Result<wire::StepPage, Error> {
        authorize(session, &request)?;
        let partition = self.router.partition(session, &request.topic, request.partition)?;
        if !may_read_output(session, &partition) {
            authorize(session, &Need::Read(&request.topic))?;
        }
        request.omits_values |= !Need::Read(&request.topic).is_met_by(session);
        partition.read_steps(&request).await
    }
}

/// Keys, errors and logs are shown to a client that may read the jobs or their results.
fn may_read_output(session: &Session, jobs: &Partition) -> bool {
    let config = jobs.topic();
    [&config.name, &config.results_topic].into_iter().any(|topic| Need::Read(topic).is_met_by(session))
}
