//! Lists pipelines, and selects their failed steps for a retry.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{
    limits,
    wire::{self, Pipeline, PipelineState, PipelineStep},
};

use super::{
    Client,
    retries::{FailedJobs, check_count, with_failed_outcomes},
};
use crate::{
    error::Error,
    jobs::{
        handle::JobHandle,
        listing::{self, JobFilter, JobPage},
        pipeline::{Location, Skipped, location_of},
    },
};

const BLOCKED_JOIN: &str = "one of its members cannot be retried";

/// The last steps of failed pipelines.
#[derive(Default)]
struct Failures {
    steps: BTreeMap<Location, PipelineStep>,
    /// Follow-ups whose members have not been read.
    unread: Vec<PipelineStep>,
    /// For the other follow-ups: the failed steps of their members.
    members: BTreeMap<Location, Vec<Location>>,
    /// Follow-ups with a member that has no successful result and cannot be retried.
    blocked: BTreeSet<Location>,
    skipped: Skipped,
    /// See [`Client::unfinished_steps`].
    resumes: bool,
}

impl Failures {
    /// Returns the pipeline's last step, if that is to be retried.
    fn add(&mut self, mut pipeline: Pipeline) -> Option<Location> {
        let is_retried = self.resumes
            || (pipeline.state() == PipelineState::Failed && final_outcome(&pipeline) != wire::Outcome::Expired);
        match (pipeline.state(), pipeline.steps.pop()) {
            // Members may have failed while the join waits for others.
            (PipelineState::Open, Some(step)) if step.follow_up && step.state() == wire::JobState::Scheduled => {
                self.unread.push(step);
            }
            (PipelineState::Open | PipelineState::Succeeded, _) => {}
            (PipelineState::Failed | PipelineState::Cancelled, Some(step)) if is_retried => {
                let location = location_of(&step);
                if step.follow_up {
                    self.unread.push(step.clone());
                }
                self.steps.insert(location.clone(), step);
                return Some(location);
            }
            (PipelineState::Failed, step) => self.skipped.add(step.as_ref(), "it has expired"),
            (PipelineState::Cancelled, step) => self.skipped.add(step.as_ref(), "it was cancelled"),
            (PipelineState::Unknown, step) => self.skipped.add(step.as_ref(), &pipeline.reason),
        }
        None
    }

    fn members_of(&self, step: &Location) -> &[Location] {
        self.members.get(step).map(Vec::as_slice).unwrap_or_default()
    }

    /// Removes the steps that wait for none of the others. A follow-up that was retried before its members would run at
    /// once, and fail again.
    fn take_ready(&mut self) -> Vec<PipelineStep> {
        let is_ready = |step: &&Location| !self.members_of(step).iter().any(|member| self.steps.contains_key(member));
        let ready = Vec::from_iter(self.steps.keys().filter(is_ready).cloned());
        ready.iter().filter_map(|step| self.steps.remove(step)).collect()
    }

    /// Whether one of a step's members needs [`FailedJobs::refire`], which `added` says for the steps that can be retried.
    /// `None` if one of them cannot be retried at all.
    fn needs_refire(&self, step: &Location, added: &BTreeMap<Location, bool>) -> Option<bool> {
        if self.blocked.contains(step) {
            return None;
        }
        self.members_of(step).iter().try_fold(false, |needs, member| added.get(member).map(|own| needs || *own))
    }
}

fn final_outcome(pipeline: &Pipeline) -> wire::Outcome {
    pipeline.steps.last().and_then(|step| step.result.as_ref()).map(wire::ResultSummary::outcome).unwrap_or_default()
}

/// Whether the pipeline is one job that has neither handed over nor waited for others.
fn is_single_job(pipeline: &Pipeline) -> bool {
    let first = pipeline.steps.first();
    first.is_some_and(|step| !step.follow_up && step.result.as_ref().is_none_or(|result| !result.handover))
}

impl Client {
    /// [`Client::list_jobs`] for a filter that follows handovers.
    pub(super) async fn list_pipelines(
        &self,
        topic: &str,
        filter: &JobFilter,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<JobPage, Error> {
        let mut cursor = cursor.map(str::to_owned);
        let mut unknown_count = 0;
        loop {
            let request = filter.pipeline_request(topic, limit)?;
            let mut page = listing::list(self.router(), request, cursor.as_deref()).await?;
            unknown_count += page.unknown_count;
            let is_full = page.jobs.len() >= limit as usize;
            // The broker only tells open pipelines from ended ones.
            page.jobs.retain(|job| {
                if filter.states.is_empty() {
                    return true;
                }
                if job.pipeline.as_ref().is_some_and(|pipeline| pipeline.state() == PipelineState::Unknown) {
                    unknown_count += 1;
                    return false;
                }
                let last = job.pipeline.as_ref().and_then(|pipeline| pipeline.steps.last());
                let state = last.map_or(job.state(), PipelineStep::state);
                let state = if state == wire::JobState::Gone { wire::JobState::Done } else { state };
                filter.states.contains(&state)
            });
            if !page.jobs.is_empty() || !is_full || page.cursor.is_none() {
                return Ok(JobPage { unknown_count, ..page });
            }
            cursor = page.cursor;
        }
    }

    /// Like [`JobHandle::pipeline`], for the jobs at these offsets of one partition.
    ///
    /// # Errors
    /// Same as [`JobHandle::pipeline`].
    pub async fn pipelines(&self, topic: &str, partition: u32, jobs: &[u64]) -> Result<Vec<Pipeline>, Error> {
        self.job_at(topic, partition, jobs.first().copied().unwrap_or_default())?.pipelines_of(jobs).await
    }

    /// Selects the step at which the pipeline of `job` has failed. If that is the follow-up of a join, the failed steps
    /// of its members are selected too, and retried first. So are those of a join that still waits. No step that
    /// succeeded is selected, and no join with a member that cannot be retried: see [`FailedJobs::skipped`].
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client, job: arqon_sdk::JobHandle) -> Result<(), arqon_sdk::Error> {
    /// println!("{} jobs are retried", client.failed_steps(&job).await?.retry().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of [`JobHandle::pipeline`], and of [`Client::failed_jobs`] for the steps' queues.
    pub async fn failed_steps(&self, job: &JobHandle) -> Result<FailedJobs, Error> {
        let mut failures = Failures::default();
        failures.add(job.pipeline().await?);
        self.select_failures(failures, None).await
    }

    /// Like [`Client::failed_steps`], for a caller that asks again for the jobs at these offsets of one partition. It also
    /// selects cancelled and expired steps, which keep their delay and expiry time. A dead letter stays open, unless it is
    /// all that remains of its step.
    ///
    /// # Errors
    /// Same as [`Client::failed_steps`].
    pub async fn unfinished_steps(&self, topic: &str, partition: u32, jobs: &[u64]) -> Result<FailedJobs, Error> {
        let mut failures = Failures { resumes: true, ..Default::default() };
        for pipeline in self.pipelines(topic, partition, jobs).await? {
            failures.add(pipeline);
        }
        self.select_failures(failures, None).await
    }

    /// Like [`Client::failed_steps`], for the matching jobs of `topic` that have handed over or are follow-ups.
    pub(super) async fn failed_pipelines(&self, topic: &str, filter: &JobFilter) -> Result<FailedJobs, Error> {
        let request = with_failed_outcomes(filter)?.pipeline_request(topic, limits::JOB_LIST_COUNT_MAX)?;
        let mut jobs = BTreeSet::new();
        let mut add = |job: wire::JobSummary| {
            // A retry may have handed over.
            if job.pipeline.is_some() || job.follow_up || job.latest_run.is_some() {
                jobs.insert((job.partition, job.latest_run.unwrap_or(job.offset)));
            }
            check_count(jobs.len())
        };
        let (filter_error, unknown_count) = listing::for_each(self.router(), request.clone(), &mut add).await?;
        if unknown_count > 0 {
            // They may only be too long for a listing to follow.
            let unknown = wire::ListJobs {
                outcomes: vec![wire::Outcome::Succeeded.into()],
                final_outcomes: false,
                final_states: vec![PipelineState::Unknown.into(), PipelineState::Failed.into()],
                ..request.clone()
            };
            listing::for_each(self.router(), unknown, &mut add).await?;
        }
        let mut by_partition = BTreeMap::<u32, Vec<u64>>::new();
        jobs.into_iter().for_each(|(partition, offset)| by_partition.entry(partition).or_default().push(offset));
        let mut failures = Failures::default();
        for (partition, offsets) in by_partition {
            for pipeline in self.pipelines(topic, partition, &offsets).await? {
                let is_wanted = request.outcomes.contains(&i32::from(final_outcome(&pipeline)));
                if !is_single_job(&pipeline) && (is_wanted || pipeline.state() == PipelineState::Unknown) {
                    failures.add(pipeline);
                }
            }
        }
        self.select_failures(failures, filter_error).await
    }

    async fn select_failures(&self, mut failures: Failures, filter_error: Option<String>) -> Result<FailedJobs, Error> {
        let mut visited = BTreeSet::new();
        while let Some(follow_up) = failures.unread.pop() {
            if !visited.insert(location_of(&follow_up)) {
                continue;
            }
            match self.add_members(&follow_up, &mut failures).await {
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => {
                    failures.steps.remove(&location_of(&follow_up));
                    failures.skipped.add(Some(&follow_up), error);
                }
                Ok(()) => check_count(failures.steps.len())?,
            }
        }
        let mut selected = FailedJobs::new(self.clone(), filter_error, std::mem::take(&mut failures.skipped));
        let mut added = BTreeMap::<Location, bool>::new();
        while !failures.steps.is_empty() {
            let ready = failures.take_ready();
            if ready.is_empty() {
                // Members may be shared, so joins can wait for each other.
                failures.members.clear();
            }
            let mut groups = BTreeMap::<(String, bool), Vec<PipelineStep>>::new();
            for step in ready {
                match failures.needs_refire(&location_of(&step), &added) {
                    Some(needs_refire) => groups.entry((step.topic.clone(), needs_refire)).or_default().push(step),
                    None => selected.skip(&step, BLOCKED_JOIN),
                }
            }
            for ((topic, needs_refire), steps) in groups {
                added.extend(selected.add_steps(&topic, steps, needs_refire, failures.resumes).await?);
            }
        }
        Ok(selected)
    }

    async fn add_members(&self, follow_up: &PipelineStep, failures: &mut Failures) -> Result<(), Error> {
        let job = self.job_at(&follow_up.topic, follow_up.partition, follow_up.offset)?;
        let mut failed = Vec::new();
        let mut next = Some(0);
        while let Some(from) = next {
            let page = job.member_pipelines(from).await?;
            next = page.next_member.filter(|next| *next > from);
            for member in page.pipelines {
                let may_succeed =
                    member.denied || matches!(member.state(), PipelineState::Open | PipelineState::Succeeded);
                match failures.add(member) {
                    Some(step) => failed.push(step),
                    None if may_succeed => {}
                    None => _ = failures.blocked.insert(location_of(follow_up)),
                }
            }
        }
        failures.members.insert(location_of(follow_up), failed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_is_retried_after_its_members_also_if_several_joins_share_one() {
        let step = |offset| PipelineStep { offset, ..Default::default() };
        let at = |offset| location_of(&step(offset));
        let mut failures = Failures {
            steps: (0..4).map(|offset| (at(offset), step(offset))).collect(),
            members: [(at(0), vec![at(1), at(2)]), (at(1), vec![at(3)]), (at(2), vec![at(1)])].into(),
            ..Default::default()
        };
        for expected in [3, 1, 2, 0] {
            assert_eq!(failures.take_ready(), [step(expected)]);
        }
    }

    #[test]
    fn a_join_is_retried_only_together_with_all_its_failed_members() {
        let at = |offset: u64| -> Location { (String::new(), 0, offset) };
        let failures = Failures { members: [(at(0), vec![at(1), at(2)])].into(), ..Default::default() };
        assert_eq!(failures.needs_refire(&at(0), &BTreeMap::from([(at(1), true)])), None);
        for has_fired in [false, true] {
            let added = BTreeMap::from([(at(1), has_fired), (at(2), false)]);
            assert_eq!(failures.needs_refire(&at(0), &added), Some(has_fired));
        }
    }
}
