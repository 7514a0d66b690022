//! The recorded steps of jobs as tools show them: in the order of their calls, with their states and times.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use arqon_proto::{
    Feature, limits, payload_error,
    wire::{self, JobDescription, JobState, StepRecord, StepSource, StepState},
};

use super::{
    handle::JobHandle,
    steps::{JobSteps, read_pages},
};
use crate::{error::Error, event::Event, transport::router::Router};

/// The steps of one run of a job. Returned by [`JobHandle::list_steps`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StepList {
    /// By attempt, and then in the order of the calls. A result from an earlier attempt is listed only there.
    pub calls: Vec<ListedStep>,
    /// The latest checkpoint.
    pub checkpoint: Option<ListedStep>,
    /// False if the values were not asked for, or the token may not read the queue.
    pub has_values: bool,
}

/// One call of a step, or a checkpoint.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ListedStep {
    /// Empty for a checkpoint.
    pub name: String,
    /// `returned`, `raised`, `running`, `interrupted`, `reused` (from the run that this job retries) or `checkpoint`.
    /// A `replay_safe` step is listed only once it has ended.
    pub state: &'static str,
    /// Whether a replay may run it.
    pub replay_safe: bool,
    /// The group of the attempt.
    pub group: String,
    /// From 1.
    pub attempt: u32,
    /// The worker of the attempt.
    pub worker: String,
    /// When it started, by the broker's clock.
    pub time_ms: u64,
    /// How long it ran, if it has returned or raised.
    pub run_us: Option<u64>,
    /// A JSON object.
    pub arguments: Option<Event>,
    /// The result, the failure or the checkpoint. [`crate::Client::resolve_payload`] loads a large one.
    pub value: Option<Event>,
    /// The message of the failure, if that has one.
    pub error: Option<String>,
}

impl ListedStep {
    fn new(record: StepRecord, job: &JobDescription) -> Self {
        let state = match record.state() {
            StepState::Started if is_interrupted(&record, job) => "interrupted",
            StepState::Started => "running",
            StepState::Returned if record.source() != StepSource::Ran => "reused",
            StepState::Returned => "returned",
            StepState::Raised | StepState::Refused => "raised",
            StepState::Checkpoint => "checkpoint",
        };
        let StepRecord { name, replay_safe, group, attempt, worker, time_ms, run_us, arguments, value, .. } = record;
        Self {
            name,
            state,
            replay_safe,
            group,
            attempt,
            worker,
            time_ms: time_ms.saturating_sub(run_us / 1_000),
            run_us: matches!(state, "returned" | "raised").then_some(run_us),
            error: value.as_ref().filter(|_| state == "raised").and_then(|value| payload_error(&value.payload)),
            arguments: arguments.map(|arguments| Event::from(*arguments)),
            value: value.map(|value| Event::from(*value)),
        }
    }
}

/// Whether a call has no end, and its attempt was over when the job was described.
fn is_interrupted(call: &StepRecord, job: &JobDescription) -> bool {
    let may_run = |group: &wire::JobProgress| match group.state() {
        JobState::Running => group.attempt <= call.attempt,
        JobState::Waiting | JobState::Retrying => group.attempt < call.attempt,
        _ => false,
    };
    call.state() == StepState::Started && !job.groups.iter().any(|group| group.group == call.group && may_run(group))
}

/// False until the cluster's upgrade is finished. Until then, a node may not know the request for steps.
pub(crate) async fn can_have_steps(router: &Router, topic: &str) -> Result<bool, Error> {
    let format = Feature::RecordedSteps.format();
    let is_known = router.cached_topic(topic).is_some_and(|cached| cached.format >= format);
    Ok(is_known || router.describe_fresh(topic).await?.format >= format)
}

impl JobHandle {
    /// Like [`Self::steps`], with the state and the start of each call.
    ///
    /// # Errors
    /// Same as [`JobHandle::describe`].
    pub async fn list_steps(&self, with_values: bool) -> Result<StepList, Error> {
        self.list_of(self.steps(with_values).await?).await
    }

    /// Like [`crate::Client::resolve_payload`], for the values of this job's steps.
    ///
    /// # Errors
    /// The artifact cannot be read.
    #[doc(hidden)]
    pub async fn resolve_payload(&self, value: Event) -> Result<Event, Error> {
        (self.results.resolve_payload)(self.router.clone(), value).await
    }

    async fn list_of(&self, mut steps: JobSteps) -> Result<StepList, Error> {
        let has_open_calls = steps.calls.iter().any(|call| call.state() == StepState::Started);
        let job = if has_open_calls { self.describe().await? } else { JobDescription::default() };
        // Such a call may have ended between the two requests.
        if steps.calls.iter().any(|call| is_interrupted(call, &job)) {
            steps = self.steps(steps.has_values).await?;
        }
        steps.calls.sort_by_cached_key(|call| (call.group.clone(), call.attempt, call.number));
        Ok(StepList {
            calls: steps.calls.into_iter().map(|call| ListedStep::new(call, &job)).collect(),
            checkpoint: steps.checkpoint.map(|checkpoint| ListedStep::new(checkpoint, &job)),
            has_values: steps.has_values,
        })
    }

    /// The steps of those of `jobs` that have any. They are original offsets in this job's partition.
    pub(crate) async fn list_steps_of(
        &self,
        jobs: &BTreeSet<u64>,
        with_values: bool,
    ) -> Result<BTreeMap<u64, StepList>, Error> {
        let (topic, partition, _) = self.location();
        let mut lists = BTreeMap::new();
        let mut next = can_have_steps(&self.router, topic).await?.then_some(0);
        while let Some(&offset) = next.and_then(|next| jobs.range(next..).next()) {
            let nearby = jobs.range(offset..=offset.saturating_add(u64::from(limits::STEP_JOB_COUNT_MAX) - 1));
            let count = nearby.last().map_or(0, |last| last - offset) as u32 + 1;
            let request = wire::ReadSteps { topic: topic.to_owned(), partition, offset, count, ..Default::default() };
            let mut found = BTreeMap::<u64, (JobSteps, HashMap<_, _>)>::new();
            let add = |record: StepRecord| {
                if jobs.contains(&record.job) {
                    let (steps, positions) = found.entry(record.job).or_default();
                    steps.add(record, positions);
                }
            };
            let page = read_pages(&self.router, wire::ReadSteps { omits_values: !with_values, ..request }, add).await?;
            for (offset, (steps, _)) in found {
                let job = Self::new(self.router.clone(), self.results.clone(), topic.into(), partition, offset, 0);
                lists.insert(offset, job.list_of(JobSteps { has_values: page.has_values, ..steps }).await?);
            }
            next = page.next_job.map(|job| job.max(offset.saturating_add(count.into())));
        }
        Ok(lists)
    }
}
