//! Retries the failed jobs that match a filter.

mod resubmission;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use arqon_proto::{
    APP_VERSION_HEADER, DecodeError, EventType, IN_ORDER_HEADER, Outcome, RecordRef, limits, parse_retry_id,
    previous_sweep_id, records, wire,
};
use wire::{ErrorCode, frame::Body};

use self::resubmission::{Resubmission, must_follow_key};
use super::{Client, refusals::Retried};
use crate::{
    error::Error,
    event::{NewEvent, TOMBSTONE_HEADER},
    jobs::listing,
    jobs::listing::JobFilter,
    jobs::options::RerunSteps,
    jobs::pipeline::{Location, Skipped, location_of},
};

const OUTCOMES: [Outcome; 2] = [Outcome::Failed, Outcome::DeadLettered];
/// Jobs that one selection may have.
const JOB_COUNT_MAX: usize = 10_000_000;
const FETCH_SIZE: u32 = 256 << 10;

/// Failed jobs that are selected for a retry. Created by [`Client::failed_jobs`] and [`Client::failed_steps`].
#[derive(Clone, Debug)]
pub struct FailedJobs {
    client: Client,
    /// The follow-ups of joins come after their jobs, so that they wait for those retries.
    phases: Vec<Phase>,
    skipped: Skipped,
    refire: bool,
    live: bool,
    rerun_steps: RerunSteps,
    /// Cancelled and expired runs. Their delay may not have passed, and their expiry time still applies.
    timed: BTreeSet<Location>,
    filter_error: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct Phase {
    topic: String,
    has_follow_ups: bool,
    may_have_fired: bool,
    /// Whether its jobs are joins of members that may have fired.
    needs_refire: bool,
    /// By partition and current offset: the original offsets of the runs with a failed result.
    failed: BTreeMap<u32, BTreeMap<u64, u64>>,
    dead_topic: Arc<str>,
    dead_letters: Vec<DeadLetter>,
    /// How many of those are pinned to each app version.
    dead_pins: BTreeMap<String, u64>,
}

/// An open dead letter.
#[derive(Clone, Copy, Debug)]
struct DeadLetter {
    partition: u32,
    offset: u64,
    /// The partition and original offset of its run.
    run: (u32, u64),
    is_pinned: bool,
    is_ordered: bool,
    /// See [`must_follow_key`].
    must_follow_key: bool,
}

impl Phase {
    fn runs(&self) -> Vec<Location> {
        let mut runs = Vec::from_iter(self.dead_letters.iter().map(|letter| letter.run));
        for (partition, offsets) in &self.failed {
            runs.extend(offsets.values().map(|offset| (*partition, *offset)));
        }
        runs.into_iter().map(|(partition, offset)| (self.topic.clone(), partition, offset)).collect()
    }

    fn is_selected(&self, refire: bool) -> bool {
        refire || !(self.may_have_fired || self.needs_refire)
    }

    fn count(&self) -> u64 {
        (self.failed.values().map(BTreeMap::len).sum::<usize>() + self.dead_letters.len()) as u64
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

/// See [`Client::unlinked_retries`].
type UnlinkedRetries = BTreeMap<String, (u32, u64)>;

impl FailedRun {
    /// The retry of this run, which is at this partition and original offset.
    fn next(&self, (partition, offset): (u32, u64), unlinked: &UnlinkedRetries) -> Option<(u32, u64)> {
        let names = [format!("retry-{partition}-{}", self.current_offset), format!("retry-{partition}-{offset}")];
        let by_id = names
            .iter()
            .chain(parse_retry_id(&self.job_id).is_none().then_some(&self.job_id))
            .find_map(|name| unlinked.get(name));
        self.latest_run.map(|latest| (partition, latest)).or(by_id.copied())
    }
}

/// The filter with the outcomes that a retry selects.
pub(super) fn with_failed_outcomes(filter: &JobFilter) -> Result<JobFilter, Error> {
    if !filter.states.is_empty() || filter.outcomes.iter().any(|outcome| !OUTCOMES.contains(outcome)) {
        return Err(Error::invalid("state", "must be failed or dead; other jobs cannot be retried"));
    }
    let outcomes = if filter.outcomes.is_empty() { OUTCOMES.to_vec() } else { filter.outcomes.clone() };
    Ok(JobFilter { outcomes, ..filter.clone() })
}

pub(super) fn check_count(count: usize) -> Result<(), Error> {
    if count > JOB_COUNT_MAX {
        return Err(Error::invalid("filter", format!("matches more than {JOB_COUNT_MAX} jobs; narrow it")));
    }
    Ok(())
}

impl Client {
    /// Selects the jobs of `topic` that match `filter` and whose latest run has a failed result or an open dead letter.
    /// The filter's outcomes may narrow that to one of the two. Nothing changes until [`FailedJobs::retry`].
    /// Jobs that [may have fired](Client::may_have_fired) are left out, unless [`FailedJobs::refire`] adds them.
    ///
    /// For a job that has handed over, or is the follow-up of a join, it selects the [`Client::failed_steps`], unless the
    /// filter is [`JobFilter::ignores_handovers`].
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
        let (mut runs, filter_error) = self.latest_failed_runs(topic, filter).await?;
        let mut selected = FailedJobs::new(self.clone(), filter_error, Skipped::default());
        if !filter.ignores_handovers {
            selected = self.failed_pipelines(topic, filter).await?;
            // A pipeline may have steps in this queue.
            let steps: BTreeSet<Location> = selected.phases.iter().flat_map(Phase::runs).collect();
            runs.retain(|&(partition, offset), run| {
                !run.is_follow_up && !steps.contains(&(topic.to_owned(), partition, offset))
            });
        }
        let mut phases = Vec::from(self.phases_of(topic, runs).await?);
        phases.append(&mut selected.phases);
        Ok(FailedJobs { phases, ..selected })
    }

    /// The latest runs of the matching jobs, where those have failed themselves, and the first error of the filter.
    async fn latest_failed_runs(&self, topic: &str, filter: &JobFilter) -> Result<(FailedRuns, Option<String>), Error> {
        let filter = with_failed_outcomes(filter)?;
        let all = JobFilter {
            outcomes: filter.outcomes.clone(),
            ignores_handovers: filter.ignores_handovers,
            ..Default::default()
        };
        let (mut runs, filter_error) = self.failed_runs(topic, &filter).await?;
        let unlinked = if runs.is_empty() { BTreeMap::new() } else { self.unlinked_retries(topic, &filter).await? };
        let mut selected: Vec<_> = runs.keys().copied().collect();
        if filter != all && runs.iter().any(|(at, run)| run.next(*at, &unlinked).is_some()) {
            // A retry has another id and time than the job that the filter selects.
            (runs, _) = self.failed_runs(topic, &JobFilter { since: filter.since, ..all }).await?;
        }
        let mut latest = FailedRuns::new();
        while let Some(at) = selected.pop() {
            let Some(run) = runs.remove(&at) else { continue };
            match run.next(at, &unlinked) {
                Some(next) => selected.push(next),
                None => _ = latest.insert(at, run),
            }
        }
        Ok((latest, filter_error))
    }

    /// Sorts runs by how and when they are retried. Those whose dead letter is closed are left out.
    async fn phases_of(&self, topic: &str, runs: FailedRuns) -> Result<[Phase; 4], Error> {
        let jobs = self.describe_topic(topic).await?;
        let fired = self.fired_among(&jobs, runs.values().map(|run| run.current_offset).collect()).await?;
        let kinds = [(false, false), (false, true), (true, false), (true, true)];
        let mut phases = kinds.map(|(has_follow_ups, may_have_fired)| Phase {
            topic: topic.to_owned(),
            has_follow_ups,
            may_have_fired,
            ..Default::default()
        });
        let mut dead = BTreeMap::<(u32, u64), (usize, (u32, u64))>::new();
        for ((partition, offset), run) in runs {
            let phase = 2 * usize::from(run.is_follow_up) + usize::from(fired.contains(&run.current_offset));
            if run.is_dead {
                dead.insert((partition, run.current_offset), (phase, (partition, offset)));
            } else {
                phases[phase].failed.entry(partition).or_default().insert(run.current_offset, offset);
            }
        }
        if !dead.is_empty() {
            let mut letters = self.dead_letters(topic).await?.with_payload_references();
            while let Some(letter) = letters.next().await? {
                let cause = letter.cause.filter(|cause| jobs.is_named_by(&cause.topic, &cause.topic_id));
                if let Some(&(phase, run)) = cause.and_then(|cause| dead.get(&(cause.partition, cause.offset))) {
                    let phase = &mut phases[phase];
                    let is_ordered = letter.headers.contains_key(IN_ORDER_HEADER);
                    phase.dead_topic = letter.topic;
                    phase.dead_letters.push(DeadLetter {
                        partition: letter.partition,
                        offset: letter.offset,
                        run,
                        is_pinned: letter.headers.contains_key(APP_VERSION_HEADER),
                        is_ordered,
                        must_follow_key: must_follow_key(&letter.key, is_ordered, run.0, &jobs),
                    });
                    if let Some(pin) = letter.headers.get(APP_VERSION_HEADER) {
                        *phase.dead_pins.entry(pin.clone()).or_default() += 1;
                    }
                }
            }
        }
        Ok(phases)
    }

    /// For each [`cause`](crate::Event::cause) of a result or dead letter of `topic`: whether that job may have fired hardware.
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
            check_count(runs.len() + 1)?;
            let wire::JobSummary { current_offset, latest_run, job_id, follow_up: is_follow_up, .. } = job;
            let is_dead = job.result.is_some_and(|result| result.outcome() == wire::Outcome::DeadLettered);
            runs.insert(
                (job.partition, job.offset),
                FailedRun { current_offset, latest_run, job_id, is_dead, is_follow_up },
            );
            Ok(())
        };
        let (filter_error, _) =
            listing::for_each(self.router(), filter.request(topic, limits::JOB_LIST_COUNT_MAX)?, add).await?;
        Ok((runs, filter_error))
    }

    /// The newest retry of each run, among those that are not linked to it because they are in another partition or
    /// were stored without a link. The key is the retry's id, or for a sweep the id of the run.
    async fn unlinked_retries(&self, topic: &str, filter: &JobFilter) -> Result<UnlinkedRetries, Error> {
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
    pub(super) fn new(client: Client, filter_error: Option<String>, skipped: Skipped) -> Self {
        Self {
            client,
            phases: Vec::new(),
            skipped,
            refire: false,
            live: false,
            rerun_steps: RerunSteps::Safe,
            timed: BTreeSet::new(),
            filter_error,
        }
    }

    pub(super) fn skip(&mut self, step: &wire::PipelineStep, reason: &str) {
        self.skipped.add(Some(step), reason);
    }

    /// Adds failed steps in `topic`, to be retried after all that were added before. Returns those that can be retried,
    /// each with whether that needs [`Self::refire`]. For `resumes`, see [`Client::unfinished_steps`].
    pub(super) async fn add_steps(
        &mut self,
        topic: &str,
        steps: Vec<wire::PipelineStep>,
        needs_refire: bool,
        resumes: bool,
    ) -> Result<Vec<(Location, bool)>, Error> {
        let since = steps.iter().map(|step| UNIX_EPOCH + Duration::from_millis(step.time_ms)).min();
        let unlinked = self.client.unlinked_retries(topic, &JobFilter { since, ..Default::default() }).await?;
        let mut runs = FailedRuns::new();
        for step in steps {
            let Some(result) = &step.result else { continue };
            let is_dead = result.outcome() == wire::Outcome::DeadLettered && !(resumes && step.time_ms > 0);
            if matches!(result.outcome(), wire::Outcome::Cancelled | wire::Outcome::Expired) {
                self.timed.insert(location_of(&step));
            }
            let job_id = step.job_id.clone();
            let run = FailedRun {
                job_id,
                current_offset: result.job,
                latest_run: None,
                is_dead,
                is_follow_up: step.follow_up,
            };
            if step.time_ms == 0 && !is_dead {
                self.skipped.add(Some(&step), "the job is no longer retained");
            } else if run.next((step.partition, step.offset), &unlinked).is_some() {
                self.skipped.add(Some(&step), "it was retried as a separate job");
            } else {
                runs.insert((step.partition, step.offset), run);
            }
        }
        let run_count = runs.len() as u64;
        let phases = self.client.phases_of(topic, runs).await?;
        for _ in phases.iter().map(Phase::count).sum::<u64>()..run_count {
            self.skipped
                .add(None, format_args!("a job in {topic}: its dead letter was dropped or is no longer retained"));
        }
        let mut added = Vec::new();
        for mut phase in phases {
            phase.needs_refire = needs_refire;
            added.extend(phase.runs().into_iter().map(|run| (run, !phase.is_selected(false))));
            self.phases.push(phase);
        }
        Ok(added)
    }

    /// The number of selected jobs in each queue.
    #[must_use]
    pub fn counts_by_topic(&self) -> BTreeMap<&str, u64> {
        let mut counts = BTreeMap::<&str, u64>::new();
        for phase in self.selected() {
            *counts.entry(phase.topic.as_str()).or_default() += phase.count();
        }
        counts
    }

    /// The steps of pipelines that cannot be retried, such as those that were cancelled or whose outcome is unknown.
    #[must_use]
    pub fn skipped(&self) -> &Skipped {
        &self.skipped
    }

    /// The number of selected jobs.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.selected().into_iter().map(Phase::count).sum()
    }

    /// How many matching jobs [may have fired](Client::may_have_fired), whether they are selected or not.
    #[must_use]
    pub fn may_have_fired(&self) -> u64 {
        self.phases.iter().filter(|phase| phase.may_have_fired).map(Phase::count).sum()
    }

    /// Whether to select the jobs that may have fired too, so that they fire again.
    #[must_use]
    pub fn refire(self, refire: bool) -> Self {
        Self { refire, ..self }
    }

    /// Whether the retries lose their pins, so that they are routed like new jobs: to an app's live version or its canary.
    #[must_use]
    pub fn live(self, live: bool) -> Self {
        Self { live, ..self }
    }

    /// Which finished [recorded steps](crate::Steps) run again. It applies to these retries, and not to later ones.
    #[must_use]
    pub fn rerun_steps(self, rerun_steps: RerunSteps) -> Self {
        Self { rerun_steps, ..self }
    }

    /// How many of the selected jobs are pinned to each `APP@VERSION`. Without [`Self::live`], that version runs their
    /// retries until it is retired, even if a newer one is live. This reads the jobs.
    ///
    /// # Errors
    /// No permission to read their topics, or a timeout.
    pub async fn pins(&self) -> Result<BTreeMap<String, u64>, Error> {
        let mut counts = BTreeMap::<String, u64>::new();
        for phase in self.selected() {
            for (pin, count) in &phase.dead_pins {
                *counts.entry(pin.clone()).or_default() += *count;
            }
            for (partition, offsets) in &phase.failed {
                let mut next = 0;
                while let Some((first, _)) = offsets.range(next..).next() {
                    let jobs;
                    (jobs, next) = self.read(&phase.topic, *partition, *first, offsets).await?;
                    let pins =
                        jobs.iter().filter_map(|(_, job)| job.headers.iter().rfind(|it| it.0 == APP_VERSION_HEADER));
                    for (_, pin) in pins {
                        *counts.entry(pin.clone()).or_default() += 1;
                    }
                }
            }
        }
        Ok(counts)
    }

    fn selected(&self) -> Vec<&Phase> {
        self.phases.iter().filter(|phase| phase.count() > 0 && phase.is_selected(self.refire)).collect()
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
    /// No permission to read and publish to the topic, the errors of [`Client::retry_dead_letters`], or a timeout. If the
    /// queue refuses a job, the others are retried first, except the follow-ups of joins. Safe to call again.
    pub async fn retry(&self) -> Result<u64, Error> {
        self.retry_each().await?.into_count()
    }

    /// As [`Self::retry`], but returns the jobs that their queue refuses instead of failing.
    ///
    /// # Errors
    /// The other errors of [`Self::retry`].
    pub async fn retry_each(&self) -> Result<Retried, Error> {
        let mut retried = Retried::default();
        for phase in self.selected() {
            // A follow-up would run again with the failure of such a member.
            if phase.has_follow_ups && retried.refused_count + retried.separate_count > 0 {
                retried.left_out_count += phase.count();
                continue;
            }
            Resubmission::new(self, phase, &mut retried).await?.run().await?;
        }
        Ok(retried)
    }

    /// The wanted jobs in one fetch from `offset` with their offsets, and the offset at which to continue.
    async fn read<T>(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
        wanted: &BTreeMap<u64, T>,
    ) -> Result<(Vec<(u64, NewEvent)>, u64), Error> {
        let fetch =
            wire::Fetch { topic: topic.to_owned(), partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
        let batches = match self.client.fetch_raw(fetch).await {
            // Retention has deleted these jobs since they were selected.
            Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. }) if details.log_start > offset => {
                return Ok((Vec::new(), details.log_start));
            }
            fetched => fetched?.batches,
        };
        let bad = |source| Error::BadData { server: topic.to_owned(), source };
        let mut jobs = Vec::new();
        for batch in &batches {
            let read = records::<DecodeError>(batch, |index, record| {
                let at = batch.header.base_offset.0 + u64::from(index);
                if at >= offset && wanted.contains_key(&at) {
                    jobs.push((at, copy_of(&record)));
                }
                Ok(())
            });
            read.map_err(bad)?;
        }
        let last = batches.last().ok_or_else(|| Error::unexpected(topic))?;
        Ok((jobs, last.header.next_offset().0))
    }
}

/// Unlike an [`Event`](crate::Event), it keeps repeated headers and their order.
fn copy_of(record: &RecordRef<'_>) -> NewEvent {
    let stored = record.to_record();
    let event_type = EventType::try_from(i32::from(stored.event_type)).unwrap_or_default();
    let mut job = NewEvent::new(stored.payload).schema(stored.schema).key(stored.key).event_type(event_type);
    job.headers = stored.headers;
    job.headers.extend(record.excess_headers());
    if job.is_tombstone() {
        job.headers.retain(|(name, _)| name != TOMBSTONE_HEADER);
    }
    if record.is_tombstone() { job.header(TOMBSTONE_HEADER, "true") } else { job }
}
