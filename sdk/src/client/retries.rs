//! Retries the failed jobs that match a filter.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{Outcome, limits, parse_retry_id, previous_sweep_id, wire};
use wire::{ErrorCode, frame::Body};

use super::Client;
use crate::{
    error::Error,
    event::{Event, Events, NewEvent, Origin},
    jobs::listing,
    jobs::listing::JobFilter,
    large_payload,
    producer::{Producer, ProducerOptions},
};

const OUTCOMES: [Outcome; 2] = [Outcome::Failed, Outcome::DeadLettered];
/// Jobs that one selection may have.
const JOB_COUNT_MAX: usize = 10_000_000;
const FETCH_SIZE: u32 = 256 << 10;

/// Failed jobs that are selected for a retry. Created by [`Client::failed_jobs`].
#[derive(Clone, Debug)]
pub struct FailedJobs {
    client: Client,
    topic: String,
    /// The follow-ups of joins come second, so that they wait for the retries of their jobs.
    phases: [Phase; 2],
    /// The same for the jobs that may have fired.
    fired: [Phase; 2],
    refire: bool,
    filter_error: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct Phase {
    /// By partition and current offset: the original offsets of the runs with a failed result.
    failed: BTreeMap<u32, BTreeMap<u64, u64>>,
    /// By partition of the dead-letter topic: the offsets of open dead letters.
    dead_letters: BTreeMap<u32, Vec<u64>>,
}

impl Phase {
    fn count(&self) -> u64 {
        self.failed.values().map(BTreeMap::len).chain(self.dead_letters.values().map(Vec::len)).sum::<usize>() as u64
    }
}

/// The runs that ended with a failure or a dead letter, by partition and original offset.
type FailedRuns = BTreeMap<(u32, u64), FailedRun>;

struct FailedRun {
    job_id: String,
    current_offset: u64,
    latest_run: Option<u64>,
    is_dead: bool,
    is_follow_up: bool,
}

impl Client {
    /// Selects the jobs of `topic` that match `filter` and whose latest run has a failed result or an open dead letter.
    /// The filter's outcomes may narrow that to one of the two. Nothing changes until [`FailedJobs::retry`].
    /// Jobs that [may have fired](Client::may_have_fired) are left out, unless [`FailedJobs::refire`] adds them.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// let failed = client.failed_jobs("demo.jobs", &Default::default()).await?;
    /// println!("{} jobs failed, {} are retried now", failed.count(), failed.retry().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] if the filter has states or other outcomes, or the errors of [`Client::list_jobs`] and, if a job
    /// was dead-lettered, of [`Client::dead_letters`].
    pub async fn failed_jobs(&self, topic: &str, filter: &JobFilter) -> Result<FailedJobs, Error> {
        if !filter.states.is_empty() || filter.outcomes.iter().any(|outcome| !OUTCOMES.contains(outcome)) {
            return Err(Error::invalid("state", "must be failed or dead; other jobs cannot be retried"));
        }
        let outcomes = if filter.outcomes.is_empty() { OUTCOMES.to_vec() } else { filter.outcomes.clone() };
        let all = JobFilter { outcomes: outcomes.clone(), ..Default::default() };
        let filter = JobFilter { outcomes, ..filter.clone() };
        let (mut runs, filter_error) = self.failed_runs(topic, &filter).await?;
        let unlinked = if runs.is_empty() { BTreeMap::new() } else { self.unlinked_retries(topic, &filter).await? };
        let next_run = |(partition, offset): (u32, u64), run: &FailedRun| {
            let names = [format!("retry-{partition}-{}", run.current_offset), format!("retry-{partition}-{offset}")];
            let by_id = names
                .iter()
                .chain(parse_retry_id(&run.job_id).is_none().then_some(&run.job_id))
                .find_map(|name| unlinked.get(name));
            run.latest_run.map(|latest| (partition, latest)).or(by_id.copied())
        };
        let mut selected: Vec<_> = runs.keys().copied().collect();
        if filter != all && runs.iter().any(|(at, run)| next_run(*at, run).is_some()) {
            // A retry has another id and time than the job that the filter selects.
            (runs, _) = self.failed_runs(topic, &JobFilter { since: filter.since, ..all }).await?;
        }
        let jobs = self.describe_topic(topic).await?;
        let fired = self.fired_among(&jobs, runs.values().map(|run| run.current_offset).collect()).await?;
        let (mut phases, mut dead) = (<[[Phase; 2]; 2]>::default(), BTreeMap::new());
        while let Some((partition, offset)) = selected.pop() {
            let Some(run) = runs.remove(&(partition, offset)) else { continue };
            let (kind, phase) = (usize::from(fired.contains(&run.current_offset)), usize::from(run.is_follow_up));
            match next_run((partition, offset), &run) {
                Some(next) => selected.push(next),
                None if run.is_dead => _ = dead.insert((partition, run.current_offset), (kind, phase)),
                None => _ = phases[kind][phase].failed.entry(partition).or_default().insert(run.current_offset, offset),
            }
        }
        if !dead.is_empty() {
            let mut letters = self.dead_letters(topic).await?.with_payload_references();
            while let Some(letter) = letters.next().await? {
                let cause = letter.cause.filter(|cause| jobs.is_named_by(&cause.topic, &cause.topic_id));
                if let Some(&(kind, phase)) = cause.and_then(|cause| dead.get(&(cause.partition, cause.offset))) {
                    phases[kind][phase].dead_letters.entry(letter.partition).or_default().push(letter.offset);
                }
            }
        }
        let [phases, fired] = phases;
        Ok(FailedJobs { client: self.clone(), topic: topic.to_owned(), phases, fired, refire: false, filter_error })
    }

    /// For each [`Event::cause`] of a result or dead letter of `topic`: whether that job may have fired hardware.
    ///
    /// In an exclusive queue, every job may have, however it ended and even if it is repeatable, unless the log shows that
    /// it never had a pulse. In other queues, none has.
    ///
    /// # Errors
    /// No permission to describe the topic's jobs, or a timeout.
    pub async fn may_have_fired(&self, topic: &str, causes: &[Option<Box<wire::Cause>>]) -> Result<Vec<bool>, Error> {
        let jobs = self.describe_topic(topic).await?;
        let offset_of = |cause: &Option<Box<wire::Cause>>| {
            cause.as_ref().filter(|cause| jobs.is_named_by(&cause.topic, &cause.topic_id)).map(|cause| cause.offset)
        };
        let offsets: Vec<_> = causes.iter().map(offset_of).collect();
        let known = offsets.iter().flatten().copied().collect();
        let fired = self.fired_among(&jobs, known).await?;
        Ok(offsets.iter().map(|offset| offset.map_or(jobs.exclusive, |offset| fired.contains(&offset))).collect())
    }

    /// Those of these current offsets whose jobs may have fired. An exclusive queue has one partition.
    async fn fired_among(&self, queue: &wire::TopicDescription, jobs: Vec<u64>) -> Result<BTreeSet<u64>, Error> {
        if !queue.exclusive {
            return Ok(BTreeSet::new());
        }
        let mut fired: BTreeSet<_> = jobs.iter().copied().collect();
        for page in jobs.chunks(limits::JOB_LIST_COUNT_MAX as usize) {
            let request =
                wire::DescribeJob { topic: queue.topic.clone(), unfired_of: page.to_vec(), ..Default::default() };
            let (Body::JobDescription(answer), _) = self.router().dispatch(Body::DescribeJob(request), &[]).await?
            else {
                return Err(Error::unexpected(&queue.topic));
            };
            answer.unfired.iter().for_each(|job| _ = fired.remove(job));
        }
        Ok(fired)
    }

    async fn failed_runs(&self, topic: &str, filter: &JobFilter) -> Result<(FailedRuns, Option<String>), Error> {
        let mut runs = FailedRuns::new();
        let add = |job: wire::JobSummary| {
            if runs.len() == JOB_COUNT_MAX {
                return Err(Error::invalid("filter", format!("matches more than {JOB_COUNT_MAX} jobs; narrow it")));
            }
            let wire::JobSummary { current_offset, latest_run, job_id, follow_up: is_follow_up, .. } = job;
            let is_dead = job.result.is_some_and(|result| result.outcome() == wire::Outcome::DeadLettered);
            runs.insert(
                (job.partition, job.offset),
                FailedRun { current_offset, latest_run, job_id, is_dead, is_follow_up },
            );
            Ok(())
        };
        let filter_error =
            listing::for_each(self.router(), filter.request(topic, limits::JOB_LIST_COUNT_MAX)?, add).await?;
        Ok((runs, filter_error))
    }

    /// The newest retry of each run, among those that an older client or cluster has not linked to it. The key is the
    /// retry's id, or for a sweep the id of the run.
    async fn unlinked_retries(&self, topic: &str, filter: &JobFilter) -> Result<BTreeMap<String, (u32, u64)>, Error> {
        let request =
            JobFilter { since: filter.since, ..Default::default() }.request(topic, limits::JOB_LIST_COUNT_MAX)?;
        let mut retries = BTreeMap::new();
        let add = |job: wire::JobSummary| {
            if let Some(run) =
                parse_retry_id(&job.job_id).map(|_| job.job_id.clone()).or(previous_sweep_id(&job.job_id))
            {
                retries.entry(run).or_insert((job.partition, job.offset));
            }
            Ok(())
        };
        listing::for_each(self.router(), wire::ListJobs { unlinked_retries: true, ..request }, add).await?;
        Ok(retries)
    }
}

impl FailedJobs {
    /// The number of selected jobs.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.selected().into_iter().map(Phase::count).sum()
    }

    /// How many matching jobs [may have fired](Client::may_have_fired), whether they are selected or not.
    #[must_use]
    pub fn may_have_fired(&self) -> u64 {
        self.fired.iter().map(Phase::count).sum()
    }

    /// Whether to select the jobs that may have fired too, so that they fire again.
    #[must_use]
    pub fn refire(self, refire: bool) -> Self {
        Self { refire, ..self }
    }

    fn selected(&self) -> Vec<&Phase> {
        let both = self.phases.iter().zip(&self.fired);
        both.flat_map(|(unfired, fired)| std::iter::once(unfired).chain(self.refire.then_some(fired))).collect()
    }

    /// See [`crate::JobPage::filter_error`].
    #[must_use]
    pub fn filter_error(&self) -> Option<&str> {
        self.filter_error.as_deref()
    }

    /// Submits each job again as a new job with the same payload, key and headers, but without its delay, expiry time
    /// and id. Returns the number of new jobs.
    ///
    /// Each run is retried only once; see [`NewEvent::retry_of`].
    ///
    /// # Errors
    /// No permission to read and publish to the topic, the errors of [`Client::retry_dead_letters`], or a timeout. Safe to
    /// call again.
    pub async fn retry(&self) -> Result<u64, Error> {
        let (producer, mut count) = (self.client.producer(&self.topic, ProducerOptions::default()).await?, 0);
        for phase in self.selected() {
            count += self.client.handle_dead_letters_at(&self.topic, &phase.dead_letters, true).await?;
            for (partition, offsets) in &phase.failed {
                let mut next = 0;
                while let Some((first, _)) = offsets.range(next..).next() {
                    let jobs;
                    (jobs, next) = self.read(*partition, *first, offsets).await?;
                    count += self.resubmit(&producer, jobs, offsets).await?;
                }
            }
        }
        Ok(count)
    }

    /// The wanted jobs in one fetch from `offset`, and the offset at which to continue.
    async fn read(&self, partition: u32, offset: u64, wanted: &BTreeMap<u64, u64>) -> Result<(Vec<Event>, u64), Error> {
        let topic = self.topic.clone();
        let fetch = wire::Fetch { topic, partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
        let batches = match self.client.fetch_raw(fetch).await {
            // Retention has deleted these jobs since they were selected.
            Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. }) if details.log_start > offset => {
                return Ok((Vec::new(), details.log_start));
            }
            fetched => fetched?.batches,
        };
        let bad = |source| Error::BadData { server: self.topic.clone(), source };
        let origin = Origin { topic: self.topic.as_str().into(), tenant: self.client.router().tenant(), partition };
        let mut jobs = Vec::new();
        for batch in &batches {
            let mut events = Events::new(origin.clone(), batch).map_err(bad)?;
            while let Some(job) = events.next(|at| at >= offset && wanted.contains_key(&at)).map_err(bad)? {
                jobs.push(job);
            }
        }
        let last = batches.last().ok_or_else(|| Error::unexpected(&self.topic))?;
        Ok((jobs, last.header.next_offset().0))
    }

    async fn resubmit(
        &self,
        producer: &Producer,
        jobs: Vec<Event>,
        originals: &BTreeMap<u64, u64>,
    ) -> Result<u64, Error> {
        let mut deliveries = Vec::new();
        for job in jobs {
            let Event { schema, key, payload, r#type: event_type, traceparent, .. } = job;
            let (schema, headers) = (schema.to_string(), job.headers.into_iter().collect());
            let again = NewEvent { id: None, schema, key, payload, headers, event_type, traceparent };
            let again = large_payload::renew_artifacts(&self.client.session, &self.topic, again).await?;
            deliveries.push(producer.send(again.retry_of((&self.topic, job.partition, originals[&job.offset]))).await?);
        }
        let mut count = 0;
        for delivery in deliveries {
            count += u64::from(!delivery.await?.is_duplicate());
        }
        Ok(count)
    }
}
