//! Shows pipelines to a client, as far as it could follow them with its own requests (ADR 58).

use std::time::Duration;

use arqon_proto::{
    Need, Session, Verb,
    limits::PIPELINE_COUNT_MAX,
    wire::{self, JobState, JobSummary, Outcome, Pipeline, PipelineState},
};
use arqon_spine_cluster::routing::Router;
use arqon_spine_core::error::{Error, invalid};
use arqon_spine_partition::{Follower, JobsPartition, Partition, Trail};

use super::authorize;

/// After this time, a pipeline is reported as incomplete.
const FOLLOW_TIME: Duration = Duration::from_secs(3);
/// Listed for each of several jobs. They may be the steps of one chain, which must not be followed once for each.
const BATCHED_STEP_COUNT_MAX: usize = 8;

/// Follows pipelines with a client's permissions.
pub(super) struct PipelineReader<'a> {
    router: &'a Router,
    session: &'a Session,
}

impl<'a> PipelineReader<'a> {
    pub(super) fn new(router: &'a Router, session: &'a Session) -> Self {
        Self { router, session }
    }

    /// See [`wire::PipelineQuery`]. The caller has authorized the request.
    pub(super) async fn describe(
        &self,
        partition: &Partition,
        request: &wire::DescribeJob,
        query: &wire::PipelineQuery,
    ) -> Result<wire::PipelineList, Error> {
        partition.require_queue()?;
        if let Some(from) = query.members_from {
            authorize(self.session, &Need::Read(&request.topic))?;
            return self.members(partition, request.offset, from).await;
        }
        let start = |offset: u64| Trail::new(&request.topic, request.partition, offset);
        let hold = query.hold && query.all_steps && query.jobs.is_empty();
        let trails = match query.jobs.len() {
            0 if query.all_steps => vec![start(request.offset).with_all_steps(PIPELINE_COUNT_MAX)],
            0 => vec![start(request.offset)],
            1..=PIPELINE_COUNT_MAX if query.all_steps => {
                query.jobs.iter().map(|job| start(*job).with_all_steps(BATCHED_STEP_COUNT_MAX)).collect()
            }
            1..=PIPELINE_COUNT_MAX => query.jobs.iter().copied().map(start).collect(),
            count => {
                let message = format!("jobs has {count} entries, the limit is {PIPELINE_COUNT_MAX}; split the request");
                return Err(invalid("jobs", message));
            }
        };
        Ok(wire::PipelineList { pipelines: self.follow(trails, hold).await, next_member: None })
    }

    async fn members(&self, partition: &Partition, offset: u64, from: u32) -> Result<wire::PipelineList, Error> {
        let (joined, ownership) = partition.members_of(offset).await?;
        authorize(self.session, &Need::AnyOfTopic(&joined.topic))?;
        let mut trails = Vec::new();
        for &(partition, offset) in joined.jobs.iter().skip(from as usize).take(PIPELINE_COUNT_MAX) {
            let at = JobsPartition { topic: joined.topic.clone(), topic_id: joined.topic_id.clone(), partition };
            trails.push(Trail::at(at, offset, ownership.clone()));
        }
        let next_member = Some(from + trails.len() as u32).filter(|next| (*next as usize) < joined.jobs.len());
        Ok(wire::PipelineList { pipelines: self.follow(trails, false).await, next_member })
    }

    /// Whether any job of the listed partition may have handed over.
    pub(super) async fn may_have_handovers(&self, request: &wire::ListJobs) -> bool {
        let at = JobsPartition { topic: request.topic.clone(), partition: request.partition, ..Default::default() };
        Follower::new(self.router, &self.session.tenant).handover_end(&at).await != Some(0)
    }

    /// Adds the pipelines to a page of jobs, and applies the filters on final outcomes.
    pub(super) async fn complete(&self, request: &wire::ListJobs, page: &mut wire::JobList) {
        let start = |job: &JobSummary| Trail::new(&request.topic, job.partition, job.offset);
        let trails: Vec<_> = page.jobs.iter().filter(|job| has_handed_over(job)).map(start).collect();
        let pipelines = self.follow(trails, false).await;
        for (job, mut pipeline) in page.jobs.iter_mut().filter(|job| has_handed_over(job)).zip(pipelines) {
            pipeline.steps = pipeline.steps.pop().into_iter().collect();
            job.pipeline = Some(pipeline);
        }
        let mut positions = std::mem::take(&mut page.positions).into_iter();
        for job in std::mem::take(&mut page.jobs) {
            let position = positions.next();
            let (state, outcome) = end_of(&job);
            if (request.final_states.is_empty() || request.final_states().any(|wanted| wanted == state))
                && (!request.final_outcomes || request.outcomes().any(|wanted| Some(wanted) == outcome))
            {
                page.jobs.push(job);
                page.positions.extend(position);
            } else {
                page.unknown_count += u32::from(state == PipelineState::Unknown);
            }
        }
        page.followed = true;
    }

    async fn follow(&self, mut trails: Vec<Trail>, hold: bool) -> Vec<Pipeline> {
        let access = |from: &str, to: &str| self.may_read_results(from) && Need::AnyOfTopic(to).is_met_by(self.session);
        let may_hold = |queue: &str| hold && self.session.allows(Verb::Publish, queue);
        let follower = Follower::new(self.router, &self.session.tenant).with_access(&access).with_holds(&may_hold);
        follower.advance(trails.iter_mut().collect(), FOLLOW_TIME).await;
        let mut pipelines: Vec<_> = trails.iter().map(Trail::describe).collect();
        let steps = pipelines.iter_mut().flat_map(|pipeline| &mut pipeline.steps);
        for step in steps.filter(|step| !Need::Read(&step.topic).is_met_by(self.session)) {
            step.member_count = 0;
            if !self.may_read_results(&step.topic) {
                step.result.iter_mut().for_each(|result| result.error.clear());
            }
        }
        pipelines
    }

    fn may_read_results(&self, queue: &str) -> bool {
        let queue = self.router.topic(self.session, queue);
        queue.is_ok_and(|queue| Need::Read(&queue.config.results_topic).is_met_by(self.session))
    }
}

fn has_handed_over(job: &JobSummary) -> bool {
    job.result.as_ref().is_some_and(|result| result.handover)
}

/// The state of a job's pipeline, and its final outcome if that is known.
fn end_of(job: &JobSummary) -> (PipelineState, Option<Outcome>) {
    match (&job.pipeline, &job.result) {
        (Some(pipeline), _) => {
            let result = pipeline.steps.last().and_then(|step| step.result.as_ref());
            (pipeline.state(), result.filter(|result| !result.handover).map(wire::ResultSummary::outcome))
        }
        (None, Some(result)) => (PipelineState::of(result.outcome()), Some(result.outcome())),
        (None, None) if job.state() == JobState::Done => (PipelineState::Unknown, None),
        (None, None) => (PipelineState::Open, None),
    }
}
