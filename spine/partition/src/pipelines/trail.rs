//! How far one pipeline has been followed. There is no I/O here.

use std::sync::Arc;

use arqon_proto::{
    RecordRef, limits,
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, JobLink},
    wire::{FoundStep, JobState, Pipeline, PipelineState, PipelineStep, StampSource},
};

use super::Ownership;
use crate::JobsPartition;

/// Enough for any queue, position and job id.
const LINK_SIZE_MAX: usize = 2 * limits::JOB_ID_SIZE_MAX;

const MISSING: &str = "its next job does not exist; that queue may have been deleted, re-created or restored";
const NO_RESULT: &str = "its last job has no result, or that has expired";
const BAD_LINK: &str = "its handover is malformed, or names a queue to which its worker may not publish";
const CYCLE: &str = "its jobs hand over in a cycle";
const DENIED: &str = "following it needs `read` on the results of its last job, and a permission on the next queue";
const INCOMPLETE: &str = "it has more jobs than one request follows, or a partition did not answer";

/// Whether a link from the first queue to the second may be followed.
pub(super) type Access<'a> = &'a (dyn Fn(&str, &str) -> bool + Sync);

/// A job to ask about. Those that fit in one request are adjacent in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub at: JobsPartition,
    pub search_from: u64,
    pub offset: u64,
    pub job_id: Option<String>,
}

impl From<JobLink<'_>> for Target {
    fn from(link: JobLink<'_>) -> Self {
        let at = JobsPartition { topic: link.topic.to_owned(), partition: link.partition, ..Default::default() };
        Self { at, search_from: 0, offset: link.offset, job_id: Some(link.id.to_owned()) }
    }
}

/// The position in one pipeline. Its size does not depend on the number of steps.
#[derive(Clone, Debug, Default)]
pub struct Trail {
    pub(super) target: Target,
    /// The rule for the target.
    ownership: Ownership,
    /// Whether the target is the last of `steps`.
    is_reached: bool,
    /// The first and the last step, or all, each with whether it is shared.
    steps: Vec<(Arc<FoundStep>, bool)>,
    /// If set, it keeps every step, and stops after this many.
    page_count: Option<usize>,
    step_count: u64,
    has_joins: bool,
    /// The last step whose number is a power of two. A cycle returns to it (Brent's algorithm).
    mark: Option<(String, u32, u64)>,
    /// The state, and why it is unknown.
    pub(super) answer: Option<(PipelineState, &'static str)>,
}

impl Trail {
    /// Starts at the job with this original offset.
    pub fn new(topic: &str, partition: u32, offset: u64) -> Self {
        Self::at(JobsPartition { topic: topic.to_owned(), partition, ..Default::default() }, offset, Ownership::Root)
    }

    pub fn at(at: JobsPartition, offset: u64, ownership: Ownership) -> Self {
        Self { target: Target { at, offset, ..Default::default() }, ownership, ..Default::default() }
    }

    /// The link of a result that is a handover. It is empty if it must not be followed.
    pub(crate) fn link_in(source: &StampSource, result: &RecordRef<'_>) -> Option<String> {
        let is_valid = |link: &&str| link.len() <= LINK_SIZE_MAX && source.handover_to.as_deref() != Some("");
        (result.schema == HANDOVER_SCHEMA)
            .then(|| result.header(HANDOVER_HEADER).filter(is_valid).unwrap_or("").to_owned())
    }

    /// Starts at the step that a job of `parent_topic` has handed over to. A malformed link leads to no job.
    pub fn from_link(parent_topic: &str, link: &str) -> Self {
        let target = JobLink::parse(link).map(Target::from).unwrap_or_default();
        Self { target, ownership: Ownership::Step { parent_topic: parent_topic.to_owned() }, ..Default::default() }
    }

    /// Keeps every step, and stops after `count_max` of them.
    pub fn with_all_steps(self, count_max: usize) -> Self {
        Self { page_count: Some(count_max), ..self }
    }

    /// `None` if the last advance did not get to the pipeline's current step.
    pub fn state(&self) -> Option<PipelineState> {
        self.answer.map(|(state, _)| state)
    }

    /// Whether there is nothing left to wait for, which includes an unknown outcome.
    pub(crate) fn has_ended(&self) -> bool {
        self.state().is_some_and(|state| state != PipelineState::Open)
    }

    /// Whether the target is unshared, as far as its link shows.
    pub(super) fn may_own_target(&self) -> bool {
        let step = PipelineStep { job_id: self.target.job_id.clone().unwrap_or_default(), ..Default::default() };
        !self.ownership.is_shared(&step, "")
    }

    /// The last step that was reached.
    pub fn last(&self) -> Option<&PipelineStep> {
        self.steps.last()?.0.step.as_ref()
    }

    pub fn describe(&self) -> Pipeline {
        let (state, reason) = self.answer.unwrap_or((PipelineState::Unknown, INCOMPLETE));
        let steps = self
            .steps
            .iter()
            .filter_map(|(found, shared)| Some(PipelineStep { shared: *shared, ..found.step.clone()? }));
        Pipeline {
            state: state.into(),
            steps: steps.collect(),
            step_count: self.step_count,
            reason: reason.to_owned(),
            incomplete: self.answer.is_none(),
            has_joins: self.has_joins,
            denied: reason == DENIED,
        }
    }

    /// Takes the answer about the target. Returns whether there is another target to ask about now.
    pub(super) fn visit(&mut self, found: &Arc<FoundStep>, access: Access<'_>) -> bool {
        self.answer = match self.pass(found, access) {
            Ok(state) => state.map(|state| (state, "")),
            Err(reason) => Some((PipelineState::Unknown, reason)),
        };
        self.answer.is_none() && self.page_count.is_none_or(|count| self.steps.len() < count)
    }

    /// The state if the pipeline stops at this step, or why that is unknown.
    fn pass(&mut self, found: &Arc<FoundStep>, access: Access<'_>) -> Result<Option<PipelineState>, &'static str> {
        if let Some(offset) = found.search_from {
            self.target.search_from = offset;
            return Ok(None);
        }
        let step = found.step.as_ref().ok_or(MISSING)?;
        let position = Some((step.topic.clone(), step.partition, step.offset));
        if position == self.mark {
            return Err(CYCLE);
        }
        let is_shared = self.ownership.is_shared(step, &found.parent_topic);
        if self.is_reached || (self.page_count.is_none() && self.steps.len() == 2) {
            self.steps.pop();
        }
        self.steps.push((found.clone(), is_shared));
        self.step_count += u64::from(!std::mem::replace(&mut self.is_reached, true));
        self.has_joins |= step.follow_up;
        let link = match &step.result {
            Some(result) if result.handover => JobLink::parse(&found.link).ok_or(BAD_LINK)?,
            Some(result) => return Ok(Some(PipelineState::of(result.outcome()))),
            None if matches!(step.state(), JobState::Done | JobState::Gone) => return Err(NO_RESULT),
            None => return Ok(Some(PipelineState::Open)),
        };
        if !access(&step.topic, link.topic) {
            return Err(DENIED);
        }
        if self.step_count.is_power_of_two() {
            self.mark = position;
        }
        self.ownership =
            if is_shared { Ownership::Shared } else { Ownership::Step { parent_topic: step.topic.clone() } };
        self.target = link.into();
        self.is_reached = false;
        Ok(None)
    }
}
