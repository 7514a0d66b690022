//! Chooses the sample of a release among all retained jobs of an app's queues.
//!
//! A case starts at the first job of its pipeline in these queues. So a step is sampled through the pipelines that reach
//! it, and gets the input that the new version gives it.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;

use arqon_admin::{Error, Point};
use arqon_compare::Job;
use arqon_proto::limits::JOB_LIST_COUNT_MAX;
use arqon_proto::wire::{JobSummary, OperatorStatus};
use arqon_sdk::{Client, Event, JobFilter, Outcome};

use super::shape::Survey;
use super::tracer::Tracer;
use crate::pipeline::{Queue, Selection, Shape, Step};

/// The parts of a sample that are set aside for the newest successes, and for failures or a rare step.
const NEWEST_DIVISOR: usize = 4;
const RARE_DIVISOR: usize = 10;
/// How many jobs are examined for each one that is wanted.
const ATTEMPT_FACTOR: usize = 5;
/// The broker searches for less than a second for each page.
const PAGE_COUNT_MAX: usize = 10;
/// A larger sample takes consecutive jobs, to keep its plan small.
const RUN_COUNT_MAX: usize = 500;

/// The cases that start at one queue.
#[derive(Default)]
pub(crate) struct Picked {
    jobs: BTreeSet<Job>,
    /// The queues of their recorded steps.
    pub queues: BTreeSet<String>,
}

pub(crate) struct Picker<'a> {
    tracer: Tracer,
    queues: &'a BTreeMap<String, Queue>,
    /// Whether a recorded step makes its case worth a replay.
    is_relevant: &'a (dyn Fn(&Step) -> bool + Sync),
    size: usize,
    /// By source.
    pub picked: BTreeMap<String, Picked>,
    /// By queue: the cases with a step that has succeeded there.
    success_counts: BTreeMap<String, usize>,
    survey: Survey,
}

/// The finished jobs of a queue. The lists have the newest first.
struct Candidates {
    failed: Vec<Job>,
    succeeded: Vec<Job>,
    /// Without the jobs that have come after those.
    selection: Selection,
}

impl<'a> Picker<'a> {
    /// Takes up to `size` cases from each of `queues`, and then a few for each step that they seldom reach. In the `own`
    /// queues, steps start cases too.
    pub(crate) async fn pick(
        client: Client,
        queues: &'a BTreeMap<String, Queue>,
        own: &[String],
        size: usize,
        is_relevant: &'a (dyn Fn(&Step) -> bool + Sync),
    ) -> Result<Self, Error> {
        let tracer = Tracer::new(client.clone(), Shape { queues: queues.clone(), ..Shape::default() }, None, true)?;
        let (picked, success_counts, survey) = Default::default();
        let mut picker = Self { tracer, queues, is_relevant, size, picked, success_counts, survey };
        let mut steps = Vec::new();
        for (topic, queue) in queues {
            let candidates = Candidates::list(&client, topic, size).await?;
            let has_steps = Box::pin(picker.add_sources(topic, &candidates, own.contains(topic))).await?;
            steps.extend((has_steps && queue.not_run.is_none()).then_some((topic, candidates)));
        }
        for (topic, candidates) in steps {
            Box::pin(picker.add_steps(topic, &candidates)).await?;
        }
        Ok(picker)
    }

    /// Adds the cases of an earlier sample that are still retained.
    pub(crate) async fn add_earlier(&mut self, Selection { source, picked, .. }: &Selection) -> Result<(), Error> {
        for (partition, first, end) in ranges(picked) {
            for offset in first..end {
                if let Some(event) = self.first_run(source, Job { partition, offset }).await? {
                    self.add(&event).await?;
                }
            }
        }
        Ok(())
    }

    /// The cases that start at `source`.
    pub(crate) fn selection(&self, source: &str) -> (Selection, u64) {
        let jobs = Vec::from_iter(self.picked[source].jobs.iter().copied());
        let partitions = jobs.chunk_by(|one, next| one.partition == next.partition);
        let selection = Selection {
            source: source.to_owned(),
            ranges: partitions.clone().map(|it| (it[0].partition, it[0].offset, it[it.len() - 1].offset + 1)).collect(),
            picked: partitions.map(|it| (it[0].partition, run_lengths(it))).collect(),
            limit_jobs: Some(self.size as u64),
            ..Selection::default()
        };
        (selection, jobs.len() as u64)
    }

    /// Gives the queue the operator of its newest result in the sample.
    pub(crate) fn set_operator(&self, topic: &str, queue: &mut Queue, operators: &[OperatorStatus]) {
        self.survey.set_operator(topic, queue, operators);
    }

    /// Adds the jobs that start a pipeline, and returns whether it has met any others.
    async fn add_sources(&mut self, topic: &str, candidates: &Candidates, is_own: bool) -> Result<bool, Error> {
        let Candidates { failed, succeeded, .. } = candidates;
        // If most jobs of the range are still open, the lists make up for them.
        let newest = succeeded.iter().take(self.size.div_ceil(NEWEST_DIVISOR));
        let first = newest.chain(failed.iter().take(self.size.div_ceil(RARE_DIVISOR))).copied();
        let jobs = first.chain(candidates.spread(self.size)).chain(succeeded.iter().chain(failed).copied());
        let queues = self.queues;
        let mut seen = BTreeSet::new();
        let mut has_steps = false;
        for job in jobs.filter(|job| seen.insert(*job)) {
            if self.picked.get(topic).is_some_and(|picked| picked.jobs.len() >= self.size) {
                break;
            }
            let Some(event) = self.first_run(topic, job).await? else { continue };
            let is_covering = |queue: &str| if is_own { queue == topic } else { queues.contains_key(queue) };
            match self.tracer.ancestor(&event, is_covering).await? {
                Some(_) => has_steps = true,
                None => _ = self.add(&event).await?,
            }
        }
        Ok(has_steps)
    }

    /// Adds pipelines that have failed at this queue, and others until enough of them reach it.
    async fn add_steps(&mut self, topic: &str, candidates: &Candidates) -> Result<(), Error> {
        let count = self.size.div_ceil(RARE_DIVISOR);
        for job in candidates.failed.iter().take(count) {
            self.add_step(topic, *job).await?;
        }
        let (newest, rest) = candidates.succeeded.split_at(candidates.succeeded.len().min(1));
        for job in newest.iter().copied().chain(candidates.spread(count)).chain(rest.iter().copied()) {
            if self.success_counts.get(topic).is_some_and(|reached| *reached >= count) {
                break;
            }
            self.add_step(topic, job).await?;
        }
        Ok(())
    }

    /// Adds the step's pipeline. If that is incomplete, the step starts a case of its own.
    async fn add_step(&mut self, topic: &str, job: Job) -> Result<(), Error> {
        let Some(step) = self.first_run(topic, job).await? else { return Ok(()) };
        let queues = self.queues;
        let mut source = step.clone();
        while let Some(ancestor) = self.tracer.ancestor(&source, |queue| queues.contains_key(queue)).await? {
            source = ancestor;
        }
        if !self.add(&source).await? {
            self.add(&step).await?;
        }
        Ok(())
    }

    async fn first_run(&mut self, topic: &str, job: Job) -> Result<Option<Event>, Error> {
        let stored = self.tracer.logs.at(topic, job.partition, job.offset).await?;
        Ok(stored.filter(|stored| stored.is_first_run()).map(|stored| stored.event))
    }

    /// Returns whether the job's case is in the sample.
    async fn add(&mut self, source: &Event) -> Result<bool, Error> {
        let job = Job { partition: source.partition, offset: source.offset };
        if self.picked.get(&*source.topic).is_some_and(|picked| picked.jobs.contains(&job)) {
            return Ok(true);
        }
        // The driver starts at the first run, and finds its retries.
        let Some(source) = self.first_run(&source.topic, job).await? else { return Ok(false) };
        let recorded = Box::pin(self.tracer.trace(&source)).await?;
        let Some(recorded) = recorded.filter(|it| it.steps.iter().any(self.is_relevant)) else { return Ok(false) };
        self.survey.add(&recorded);
        let picked = self.picked.entry(source.topic.to_string()).or_default();
        picked.jobs.insert(job);
        picked.queues.extend(recorded.steps.iter().map(|step| step.input.topic.to_string()));
        let succeeded =
            recorded.steps.iter().filter(|it| it.result.as_ref().is_some_and(|it| it.outcome().is_success()));
        for topic in BTreeSet::from_iter(succeeded.map(|step| &*step.input.topic)) {
            *self.success_counts.entry(topic.to_owned()).or_default() += 1;
        }
        Ok(true)
    }
}

impl Candidates {
    async fn list(client: &Client, topic: &str, size: usize) -> Result<Self, Error> {
        let failed = newest(client, topic, vec![Outcome::Failed, Outcome::DeadLettered], size).await?;
        let succeeded = newest(client, topic, vec![Outcome::Succeeded], size).await?;
        let mut selection = Selection { source: topic.to_owned(), ..Selection::default() };
        if let Some(last_ms) = failed.iter().chain(&succeeded).map(|job| job.time_ms).max() {
            selection = selection.within(client, None, Some(Point::Time(last_ms + 1))).await?;
        }
        let jobs =
            |jobs: Vec<JobSummary>| jobs.iter().map(|it| Job { partition: it.partition, offset: it.offset }).collect();
        Ok(Self { failed: jobs(failed), succeeded: jobs(succeeded), selection })
    }

    /// Positions for a sample of `size`, in an order of which every beginning is spread over all partitions and times.
    fn spread(&self, size: usize) -> impl Iterator<Item = Job> + Send {
        let ranges = &self.selection.ranges;
        let count: u64 = ranges.iter().map(|(_, first, end)| end - first).sum();
        let length = size.div_ceil(RUN_COUNT_MAX).max(1) as u64;
        let indexes = scattered(count.div_ceil(length)).flat_map(move |run| run * length..(run + 1) * length);
        let job_at = |mut index: u64| {
            ranges.iter().find_map(|&(partition, first, end)| {
                let offset = first + index;
                index = index.saturating_sub(end - first);
                (offset < end).then_some(Job { partition, offset })
            })
        };
        indexes.filter_map(job_at).take(size.saturating_mul(ATTEMPT_FACTOR))
    }
}

async fn newest(client: &Client, topic: &str, outcomes: Vec<Outcome>, count: usize) -> Result<Vec<JobSummary>, Error> {
    let filter = JobFilter { outcomes, ignores_handovers: true, ..JobFilter::default() };
    let count = count.clamp(1, JOB_LIST_COUNT_MAX as usize);
    let mut jobs = Vec::new();
    let mut cursor: Option<String> = None;
    for _ in 0..PAGE_COUNT_MAX {
        let page = client.list_jobs(topic, &filter, (count - jobs.len()) as u32, cursor.as_deref()).await?;
        jobs.extend(page.jobs);
        cursor = page.cursor;
        if cursor.is_none() || jobs.len() >= count {
            break;
        }
    }
    Ok(jobs)
}

/// Each number below `count` once. Steps of the golden ratio leave no large gap, and follow no period of the jobs.
fn scattered(count: u64) -> impl Iterator<Item = u64> {
    let is_coprime = |step: &u64| {
        let remainders = iter::successors(Some((count, *step)), |&(one, other)| Some((other, one.checked_rem(other)?)));
        remainders.last().is_some_and(|(divisor, _)| divisor == 1)
    };
    let step = ((count as f64 * 0.618_034) as u64..).find(is_coprime).unwrap_or(1);
    iter::successors(Some(0), move |index| Some((index + step) % count.max(1))).take(count as usize)
}

/// Encodes ascending jobs of one partition for [`Selection::picked`].
fn run_lengths(jobs: &[Job]) -> Vec<u64> {
    let mut lengths = Vec::new();
    let mut end = 0;
    for run in jobs.chunk_by(|one, next| one.offset + 1 == next.offset) {
        lengths.extend([run[0].offset - end, run.len() as u64]);
        end = run[0].offset + run.len() as u64;
    }
    lengths
}

/// Decodes [`Selection::picked`].
pub(super) fn ranges(picked: &[(u32, Vec<u64>)]) -> Vec<(u32, u64, u64)> {
    let mut ranges = Vec::new();
    for (partition, lengths) in picked {
        let mut end = 0;
        for [skipped, taken] in lengths.as_chunks().0 {
            ranges.push((*partition, end + skipped, end + skipped + taken));
            end += skipped + taken;
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spread_has_each_job_once_and_begins_without_large_gaps() {
        let spread = |ranges: &[(u32, u64, u64)], size| {
            let selection = Selection { ranges: ranges.to_vec(), ..Selection::default() };
            Vec::from_iter(Candidates { failed: Vec::new(), succeeded: Vec::new(), selection }.spread(size))
        };
        for (count, size) in [(0, 200), (1, 200), (300, 200), (1_999, 2_000)] {
            let jobs = spread(&[(0, 7, 7 + count), (1, 3, 3), (2, 0, 1)], size);
            assert_eq!([jobs.len(), BTreeSet::from_iter(&jobs).len()], [count as usize + 1; 2]);
        }
        let tenths = spread(&[(0, 0, 10_000_000)], 200).into_iter().take(20).map(|job| job.offset / 1_000_000);
        assert_eq!(BTreeSet::from_iter(tenths).len(), 10);
    }

    #[test]
    fn picked_jobs_are_stored_as_runs() {
        let lengths = run_lengths(&[5, 6, 7, 20].map(|offset| Job { partition: 1, offset }));
        assert_eq!(lengths, [5, 3, 12, 1]);
        assert_eq!(ranges(&[(1, lengths)]), [(1, 5, 8), (1, 20, 21)]);
    }
}
