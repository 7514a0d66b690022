//! Asks the broker for the state of a pipeline: a job and the steps that it has handed over to (ADR 58).

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fmt,
    time::Duration,
};

use arqon_proto::{
    limits::PIPELINE_COUNT_MAX,
    wire::{self, Pipeline, PipelineList, PipelineQuery, PipelineState, PipelineStep, frame::Body},
};
use tokio::time::{Instant, sleep};

use super::handle::JobHandle;
use crate::error::{Error, timed_out};

/// The pause before a question is repeated whose answer had not changed.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Following gives up after this time, since a pipeline may grow faster than it is followed.
const FOLLOW_TIME_MAX: Duration = Duration::from_secs(300);
const LISTED_STEP_COUNT_MAX: usize = 10_000;

/// The parts of pipelines that a retry or a cancellation could not handle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// How many there are.
    pub count: u64,
    /// One of them, with the reason.
    pub example: Option<String>,
}

impl Skipped {
    pub(crate) fn add(&mut self, step: Option<&PipelineStep>, reason: impl fmt::Display) {
        self.count += 1;
        self.example.get_or_insert_with(|| match step {
            Some(step) => format!("{}/{}/{}: {reason}", step.topic, step.partition, step.offset),
            None => reason.to_string(),
        });
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.example = self.example.take().or(other.example);
    }
}

/// A run's topic, partition and original offset.
pub(crate) type Location = (String, u32, u64);

pub(crate) fn location_of(step: &PipelineStep) -> Location {
    (step.topic.clone(), step.partition, step.offset)
}

/// Parts of pipelines with their first and last step, by the job that was asked about.
type Sections = BTreeMap<Location, Pipeline>;

/// Which steps are wanted besides the first and the last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Steps {
    Ends,
    /// For a cancellation, so the broker also holds the successors of the open step.
    FollowUps,
    All,
}

impl Steps {
    fn query(self) -> PipelineQuery {
        PipelineQuery { all_steps: self != Self::Ends, hold: self == Self::FollowUps, ..Default::default() }
    }

    fn includes(self, index: usize, step: &PipelineStep) -> bool {
        match self {
            Self::Ends => index == 0,
            Self::FollowUps => index == 0 || step.follow_up,
            Self::All => index < LISTED_STEP_COUNT_MAX,
        }
    }
}

impl JobHandle {
    /// Returns the state of the pipeline that starts at this job, with its first and last step. A step that was retried
    /// counts with its latest run. The state is unknown beyond a step whose result the token may not read.
    ///
    /// # Errors
    /// Same as [`JobHandle::describe`].
    pub async fn pipeline(&self) -> Result<Pipeline, Error> {
        self.pipeline_with(Steps::Ends).await
    }

    /// Like [`JobHandle::pipeline`], with the first 10,000 steps and the last.
    ///
    /// # Errors
    /// Same as [`JobHandle::pipeline`].
    pub async fn pipeline_steps(&self) -> Result<Pipeline, Error> {
        self.pipeline_with(Steps::All).await
    }

    /// For the follow-up of a join: one page of its members' pipelines, starting at the index `from`.
    ///
    /// # Errors
    /// Same as [`JobHandle::pipeline`], or no permission to read this job.
    pub async fn member_pipelines(&self, from: u32) -> Result<PipelineList, Error> {
        self.completed(PipelineQuery { members_from: Some(from), ..Default::default() }, Steps::Ends).await
    }

    /// A handle to a step of a pipeline.
    #[must_use]
    pub fn step(&self, step: &PipelineStep) -> Self {
        Self::new(self.router.clone(), self.results.clone(), step.topic.as_str().into(), step.partition, step.offset, 0)
    }

    /// The pipelines of these jobs of this job's partition. They are fetched in short sections, and each section once,
    /// so that the cost is linear even if the jobs are the steps of one chain.
    pub(crate) async fn pipelines_of(&self, jobs: &[u64]) -> Result<Vec<Pipeline>, Error> {
        let (topic, partition, _) = self.location();
        let starts = Vec::from_iter(jobs.iter().map(|job| (topic.to_owned(), partition, *job)));
        let mut sections = Sections::new();
        let mut unknown = BTreeSet::from_iter(starts.iter().cloned());
        let mut deadline = None;
        while !unknown.is_empty() {
            let asked = Vec::from_iter(unknown);
            self.fetch_sections(&asked, &mut sections).await?;
            let ends = asked.iter().filter_map(|start| continuation(&sections[start]));
            unknown = ends.filter(|end| !sections.contains_key(end)).collect();
            let is_late = Instant::now() >= *deadline.get_or_insert(Instant::now() + FOLLOW_TIME_MAX);
            if let Some(next) = unknown.first().filter(|_| is_late) {
                return Err(too_long(next));
            }
        }
        Ok(starts.iter().map(|start| splice(&mut sections, start)).collect())
    }

    /// `starts` is sorted.
    async fn fetch_sections(&self, starts: &[Location], sections: &mut Sections) -> Result<(), Error> {
        let mut pages = Vec::new();
        for same_partition in starts.chunk_by(|one, next| (&one.0, one.1) == (&next.0, next.1)) {
            pages.extend(same_partition.chunks(PIPELINE_COUNT_MAX));
        }
        for page in pages {
            let (topic, partition, offset) = page[0].clone();
            // This handle knows whether its topic has been re-created.
            let first = match self.location() {
                (own, own_partition, _) if (own, own_partition) == (&topic, partition) => self.clone(),
                _ => self.step(&PipelineStep { topic, partition, offset, ..Default::default() }),
            };
            let jobs = page.iter().map(|start| start.2).collect();
            let list = first.query(PipelineQuery { jobs, all_steps: true, ..Default::default() }, 1).await?;
            if list.pipelines.len() != page.len() {
                return Err(Error::unexpected(first.location().0));
            }
            for (start, mut section) in page.iter().zip(list.pipelines) {
                let last = section.steps.pop();
                section.steps = section.steps.into_iter().next().into_iter().chain(last).collect();
                sections.insert(start.clone(), section);
            }
        }
        Ok(())
    }

    pub(super) async fn pipeline_with(&self, wanted: Steps) -> Result<Pipeline, Error> {
        self.completed(wanted.query(), wanted)
            .await?
            .pipelines
            .pop()
            .ok_or_else(|| Error::unexpected(self.location().0))
    }

    /// The broker limits the steps and the time of one answer. This follows each pipeline to its end.
    async fn completed(&self, query: PipelineQuery, wanted: Steps) -> Result<PipelineList, Error> {
        let mut list = self.query(query, 0).await?;
        for pipeline in &mut list.pipelines {
            let deadline = Instant::now() + FOLLOW_TIME_MAX;
            let mut visited = HashSet::new();
            while let Some(last) = pipeline.steps.last().filter(|_| pipeline.incomplete) {
                if !visited.insert(location_of(last)) {
                    end_in_cycle(pipeline);
                    break;
                }
                if Instant::now() >= deadline {
                    return Err(too_long(&location_of(last)));
                }
                let mut query = wanted.query();
                query.hold &= !last.shared;
                let rest = self.step(last).query(query, 1).await?.pipelines.pop();
                append(pipeline, rest.ok_or_else(|| Error::unexpected(self.location().0))?, wanted);
            }
        }
        Ok(list)
    }

    /// Repeats the query until each pipeline is complete or has more than `known_count` steps.
    async fn query(&self, query: PipelineQuery, known_count: u64) -> Result<PipelineList, Error> {
        let (topic_id, recoveries) = self.topic_identity().await?;
        let (topic, partition, offset) = self.location();
        let request = wire::DescribeJob {
            topic: topic.to_owned(),
            partition,
            offset,
            topic_id,
            recoveries,
            pipeline: Some(query),
            ..Default::default()
        };
        let deadline = Instant::now() + self.router.options.request_timeout;
        loop {
            let (Body::JobDescription(answer), _) =
                self.router.dispatch(Body::DescribeJob(request.clone()), &[]).await?
            else {
                return Err(Error::unexpected(topic));
            };
            let list = answer.pipelines.ok_or_else(|| Error::unexpected(topic))?;
            let Some(stuck) = list.pipelines.iter().find(|it| it.incomplete && it.step_count <= known_count) else {
                return Ok(list);
            };
            if Instant::now() >= deadline {
                return Err(timed_out(&format!("follow the pipeline of {topic}/{partition}/{offset}"), &stuck.reason));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn too_long((topic, partition, offset): &Location) -> Error {
    let reason = format!("it is too long; pause {topic}, and continue at {topic}/{partition}/{offset}");
    timed_out("follow a pipeline", &reason)
}

fn end_in_cycle(pipeline: &mut Pipeline) {
    pipeline.set_state(PipelineState::Unknown);
    "its jobs hand over in a cycle".clone_into(&mut pipeline.reason);
    pipeline.incomplete = false;
}

/// Where the next section starts.
fn continuation(section: &Pipeline) -> Option<Location> {
    section.steps.last().filter(|_| section.incomplete).map(location_of)
}

/// The whole pipeline from `start`. Each section on the way is replaced by its whole pipeline, so it is passed once.
fn splice(sections: &mut Sections, start: &Location) -> Pipeline {
    let mut path = Vec::new();
    let mut next = Some(start.clone());
    // A section that is missing has been taken by this loop, so the steps form a cycle.
    while let Some((at, section)) = next.and_then(|at| sections.remove_entry(&at)) {
        next = continuation(&section);
        path.push((at, section));
    }
    let mut rest = None;
    for (at, mut section) in path.into_iter().rev() {
        match rest {
            Some(rest) => append(&mut section, rest, Steps::Ends),
            None if section.incomplete => end_in_cycle(&mut section),
            None => {}
        }
        sections.insert(at, section.clone());
        rest = Some(section);
    }
    rest.unwrap_or_default()
}

/// Continues `pipeline` with `rest`, which starts at its last step.
fn append(pipeline: &mut Pipeline, mut rest: Pipeline, wanted: Steps) {
    let mut steps = std::mem::take(&mut pipeline.steps);
    let is_shared = steps.last().is_some_and(|step| step.shared);
    if !rest.steps.is_empty() {
        steps.pop();
    }
    let last_index = rest.steps.len().saturating_sub(1);
    for (index, mut step) in rest.steps.drain(..).enumerate() {
        step.shared |= is_shared;
        if index == last_index || wanted.includes(steps.len(), &step) {
            steps.push(step);
        }
    }
    let step_count = pipeline.step_count + rest.step_count.saturating_sub(1);
    *pipeline = Pipeline { steps, step_count, has_joins: pipeline.has_joins || rest.has_joins, ..rest };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(offsets: std::ops::Range<u64>) -> Pipeline {
        let step = |offset| PipelineStep { offset, follow_up: offset == 2, ..Default::default() };
        Pipeline { step_count: offsets.end - offsets.start, steps: offsets.map(step).collect(), ..Default::default() }
    }

    #[test]
    fn sections_that_form_a_cycle_have_an_unknown_outcome() {
        let at = |offset| (String::new(), 0, offset);
        let mut back = part(2..4);
        back.steps[1].offset = 1;
        let sections = [(0, part(0..2)), (1, part(1..3)), (2, back)];
        let mut sections = Sections::from(sections.map(|(job, it)| (at(job), Pipeline { incomplete: true, ..it })));
        for job in 0..3 {
            let pipeline = splice(&mut sections, &at(job));
            assert!(!pipeline.incomplete && pipeline.reason.contains("cycle"), "{pipeline:?}");
        }
    }

    #[test]
    fn a_continued_pipeline_has_each_step_once_and_stays_shared() {
        let cases = [(Steps::Ends, vec![0, 4]), (Steps::FollowUps, vec![0, 2, 4]), (Steps::All, vec![0, 1, 2, 3, 4])];
        for (wanted, expected) in cases {
            let mut pipeline = Pipeline { incomplete: true, ..part(0..2) };
            pipeline.steps[1].shared = true;
            append(&mut pipeline, part(1..5), wanted);
            assert_eq!(Vec::from_iter(pipeline.steps.iter().map(|step| step.offset)), expected);
            assert!(pipeline.steps.iter().all(|step| step.shared == (step.offset > 0)));
            assert_eq!((pipeline.step_count, pipeline.incomplete), (5, false));
        }
    }
}
