//! Cancels the open steps of a pipeline, and those of the members of its joins.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arqon_proto::wire::{JobState, Pipeline, PipelineState, PipelineStep};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::{
    handle::{JobHandle, JobOutcome},
    pipeline::{Location, POLL_INTERVAL, Skipped, Steps, location_of},
};
use crate::{error::Error, job_scope::JobScope};

const CONCURRENT_COUNT: usize = 64;
/// A chain gets this many rounds even if following it takes longer than the request timeout.
const ROUND_COUNT_MIN: u32 = 4;
/// A join that was submitted this long after the cancellation began shows that a recursion outruns it.
const GROWTH_TIME_MAX: Duration = Duration::from_secs(60);

const NOT_STOPPED: &str = "the pipeline has not stopped; pause this queue, and cancel again";
const UNMARKED: &str = "it was cancelled, but whether it had submitted another job is unknown, because its jobs \
                        may have been stored without marks; check with `arqon trace`";

/// What [`JobHandle::cancel_pipeline`] has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CancelledPipeline {
    /// The jobs that this call cancelled.
    pub count: u64,
    /// Open jobs that keep running, because other callers may wait for them.
    pub shared_count: u64,
    /// Parts that could not be read or cancelled, and may still run.
    pub skipped: Skipped,
}

#[derive(Default)]
struct Progress {
    report: CancelledPipeline,
    /// Follow-ups that have ended, and whose members come next. In the other order, a follow-up would start.
    follow_ups: BTreeMap<Location, PipelineStep>,
}

impl Progress {
    fn merge(&mut self, other: Self) {
        self.report.count += other.report.count;
        self.report.shared_count += other.report.shared_count;
        self.report.skipped.merge(other.report.skipped);
        self.follow_ups.extend(other.follow_ups);
    }

    /// A permanent error, such as a missing permission, does not keep the other branches from being cancelled.
    fn skip(&mut self, step: &PipelineStep, error: Error) -> Result<(), Error> {
        if error.is_transient() {
            return Err(error);
        }
        self.report.skipped.add(Some(step), error);
        Ok(())
    }
}

impl JobHandle {
    /// Cancels this job or the step that it has handed over to, and likewise the members of all its joins. A step or
    /// member with a job id of the caller's choice keeps running, because other pipelines may share it.
    ///
    /// It needs permission to publish to the steps' queues, and to read them and their results. If
    /// [`CancelledPipeline::skipped`] is empty, no further unshared step or member is delivered to a worker.
    ///
    /// # Errors
    /// Same as [`JobHandle::pipeline`]. Safe to call again, which cancels the rest.
    pub async fn cancel_pipeline(&self, reason: &str) -> Result<CancelledPipeline, Error> {
        JobScope::require_effects("cancel a job")?;
        let latest = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + GROWTH_TIME_MAX;
        let mut progress = self.cancel_branch(self.pipeline().await?, reason).await?;
        let mut visited = BTreeSet::new();
        while let Some((location, follow_up)) = progress.follow_ups.pop_first() {
            if Duration::from_millis(follow_up.time_ms) > latest {
                progress.report.skipped.add(Some(&follow_up), NOT_STOPPED);
            } else if visited.insert(location)
                && let Err(error) = self.step(&follow_up).cancel_members(reason, &mut progress).await
            {
                progress.skip(&follow_up, error)?;
            }
        }
        Ok(progress.report)
    }

    async fn cancel_members(&self, reason: &str, progress: &mut Progress) -> Result<(), Error> {
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self.member_pipelines(from).await?;
            next = page.next_member.filter(|next| *next > from);
            let branches: Vec<_> =
                page.pipelines.into_iter().map(|member| self.cancel_branch(member, reason)).collect();
            let ended: Vec<Progress> = stream::iter(branches).buffer_unordered(CONCURRENT_COUNT).try_collect().await?;
            ended.into_iter().for_each(|branch| progress.merge(branch));
        }
        Ok(())
    }

    /// Cancels one chain of steps, without the members of its joins.
    async fn cancel_branch(&self, pipeline: Pipeline, reason: &str) -> Result<Progress, Error> {
        let mut progress = Progress::default();
        match pipeline.steps.first().cloned() {
            None => progress.report.skipped.add(None, &pipeline.reason),
            Some(first) if first.shared && first.time_ms == 0 && pipeline.state() == PipelineState::Unknown => {
                progress.report.skipped.add(Some(&first), &pipeline.reason);
            }
            Some(first) if first.shared => {
                progress.report.shared_count = u64::from(pipeline.state() == PipelineState::Open);
            }
            Some(first) => {
                if let Err(error) = self.step(&first).cancel_steps(pipeline, reason, &mut progress).boxed().await {
                    progress.skip(&first, error)?;
                }
            }
        }
        Ok(progress)
    }

    /// Cancels the last step until the broker reports none as open, since a step may hand over before it is cancelled.
    /// The broker holds the successor of a step that it reports, so this takes three rounds however short the steps are.
    async fn cancel_steps(&self, mut pipeline: Pipeline, reason: &str, progress: &mut Progress) -> Result<(), Error> {
        if pipeline.has_joins && pipeline.step_count > 2 {
            pipeline = self.pipeline_with(Steps::FollowUps).await?;
        }
        let deadline = Instant::now() + self.router.options.request_timeout;
        let mut cancelled = None;
        let mut is_unmarked = false;
        let mut round_count = 0;
        loop {
            if let [_, .., last] = &pipeline.steps[..] {
                is_unmarked = !last.marked;
            }
            let is_open = pipeline.state() == PipelineState::Open;
            let ended_count = pipeline.steps.len().saturating_sub(usize::from(is_open));
            for step in &pipeline.steps[..ended_count] {
                if step.follow_up && !step.shared {
                    progress.follow_ups.insert(location_of(step), step.clone());
                }
            }
            let last = match pipeline.steps.last() {
                Some(last) if last.shared => {
                    progress.report.shared_count += u64::from(is_open);
                    return Ok(());
                }
                Some(last) if is_open => last,
                Some(last) if pipeline.state() == PipelineState::Cancelled => {
                    if last.attempt > 0 && (is_unmarked || last.unmarked_worker) {
                        progress.report.skipped.add(Some(last), UNMARKED);
                    }
                    return Ok(());
                }
                last => {
                    if pipeline.state() == PipelineState::Unknown && !self.is_acknowledged(last).await {
                        progress.report.skipped.add(last, &pipeline.reason);
                    }
                    return Ok(());
                }
            };
            round_count += 1;
            if round_count > ROUND_COUNT_MIN && Instant::now() >= deadline {
                progress.report.skipped.add(Some(last), NOT_STOPPED);
                return Ok(());
            }
            let step = self.step(last);
            if cancelled.replace(location_of(last)) == Some(location_of(last)) {
                sleep(POLL_INTERVAL).await;
            } else {
                progress.report.count += u64::from(step.cancel(reason).await?);
            }
            pipeline = step.pipeline_with(Steps::FollowUps).await?;
        }
    }

    /// Whether the step has ended without a result, so that it cannot have handed over.
    async fn is_acknowledged(&self, step: Option<&PipelineStep>) -> bool {
        let Some(step) = step.filter(|step| step.state() == JobState::Done && step.result.is_none()) else {
            return false;
        };
        matches!(self.step(step).own_result().boxed().await, Ok(JobOutcome::Settled))
    }
}
