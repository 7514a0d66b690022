//! The history of each job of one topic, reconstructed from the clients' events.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
};

use crate::{Event, Fact, JobOptions, Outcome};

/// Tolerated error of a trusted clock. The harness sets all clocks, and a node that compares its clock with its peers'
/// is off by at most a second.
const CLOCK_ERROR_NS: u64 = 2_000_000_000;
pub(crate) const NANOS_PER_MS: u64 = 1_000_000;

/// Partition and offset.
pub(crate) type JobRef = (u32, u64);

/// The time from the backup to the restore, if there was one.
pub(crate) fn restore_window_ns(events: &[Event]) -> Option<Range<u64>> {
    events.iter().find_map(|event| match event.fact {
        Fact::Restored { complete_ns } => Some(complete_ns..event.at_ns),
        _ => None,
    })
}

/// A result of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JobResult {
    pub end: Outcome,
    /// The job that the result names.
    pub job: Option<u64>,
    /// The replay id; empty for a live result.
    pub replay: String,
    /// Whether it is in the live results topic.
    pub topic_is_live: bool,
    /// When the final read recorded it.
    pub found_ns: u64,
}

/// A job, identified by its original offset.
#[derive(Clone, Debug, Default)]
pub(crate) struct Job {
    pub value: Option<u64>,
    pub options: JobOptions,
    /// The dead letter that it retries.
    pub letter: Option<u64>,
    /// Lower bound and, if known, upper bound of its write time.
    pub written_ns: (u64, Option<u64>),
    /// The offsets at which it was stored, in order.
    pub offsets: Vec<u64>,
    /// The original offset of an earlier job with the same id.
    pub other: Option<u64>,
    /// The original offset of its retry.
    pub retry: Option<u64>,
    pub results: Vec<JobResult>,
    /// The earliest time at which a worker sent a result.
    pub completed_ns: Option<u64>,
    /// The earliest time at which it was acknowledged, settled by a restore, or asked to be cancelled.
    pub done_ns: Option<u64>,
    /// A worker may have acknowledged it without a result.
    pub is_acked_without_result: bool,
    pub is_cancelled: bool,
    /// By how much its due time and expiry may be off.
    pub clock_error_ns: u64,
}

/// One delivery of a job to a worker.
#[derive(Clone, Debug)]
pub(crate) struct Delivery<'a> {
    pub at_ns: u64,
    /// When the worker sent its request. The lease was granted later.
    pub asked_ns: u64,
    pub client: u64,
    pub job_ref: JobRef,
    pub job: Option<u64>,
    pub attempt: u32,
    pub replay: &'a str,
    pub version: u32,
    pub is_candidate: bool,
}

pub(crate) struct History<'a> {
    pub events: &'a [Event],
    pub jobs: BTreeMap<JobRef, Job>,
    pub deliveries: Vec<Delivery<'a>>,
    /// Maps every offset of a job to its original offset.
    first: HashMap<JobRef, u64>,
    /// Results without a matching job.
    pub orphans: Vec<(JobRef, JobResult)>,
}

impl<'a> History<'a> {
    pub fn new(events: &'a [Event], clock_jump_ns: u64) -> Self {
        let mut history =
            Self { events, jobs: BTreeMap::new(), deliveries: Vec::new(), first: HashMap::new(), orphans: Vec::new() };
        history.find_jobs();
        history.jobs.values_mut().for_each(|job| job.clock_error_ns = CLOCK_ERROR_NS + clock_jump_ns);
        history.link_retries();
        history.find_results();
        history.apply_events();
        history
    }

    /// Returns the job that is or was stored at `job_ref`.
    pub fn at(&self, job_ref: JobRef) -> Option<&Job> {
        self.jobs.get(&(job_ref.0, *self.first.get(&job_ref)?))
    }

    /// Resolves a duplicate to the first job with the same id.
    pub fn resolve_duplicate(&self, job_ref: JobRef) -> JobRef {
        let other = self.jobs.get(&job_ref).and_then(|job| job.other);
        other.map_or(job_ref, |other| (job_ref.0, other))
    }

    /// The run that was published at `job_ref`, and its retries in order.
    pub fn runs(&self, job_ref: JobRef) -> impl Iterator<Item = (&JobRef, &Job)> {
        let first = self.jobs.get_key_value(&job_ref);
        std::iter::successors(first, move |(_, run)| self.jobs.get_key_value(&(job_ref.0, run.retry?)))
    }

    fn at_mut(&mut self, job_ref: JobRef) -> Option<&mut Job> {
        self.jobs.get_mut(&(job_ref.0, *self.first.get(&job_ref)?))
    }

    fn find_jobs(&mut self) {
        let mut published = HashMap::new();
        let mut answered = HashMap::new();
        let mut asked = HashMap::new();
        let mut handled = HashMap::new();
        for event in self.events {
            match &event.fact {
                Fact::Publishes { job, options } => drop(published.insert(*job, (event.at_ns, options))),
                Fact::Published { job, .. } => drop(answered.insert(*job, event.at_ns)),
                Fact::Handles { letters, retry: true } => {
                    letters
                        .iter()
                        .for_each(|letter| _ = asked.entry((event.partition, *letter)).or_insert(event.at_ns));
                }
                Fact::Handled { letters, retry: true } => {
                    let answer = |letter: &u64| _ = handled.entry((event.partition, *letter)).or_insert(event.at_ns);
                    letters.iter().for_each(answer);
                }
                _ => {}
            }
        }
        let mut ids = HashMap::new();
        for event in self.events {
            let Fact::Stands { offset, job, first, letter } = event.fact else { continue };
            self.first.insert((event.partition, offset), first);
            let known = self.jobs.entry((event.partition, first)).or_default();
            known.offsets.push(offset);
            if offset != first {
                continue;
            }
            known.value = job;
            known.letter = letter;
            let Some((asked_ns, options)) = job.and_then(|job| published.get(&job)) else { continue };
            known.options = (*options).clone();
            known.written_ns = (*asked_ns, job.and_then(|job| answered.get(&job).copied()));
            if let Some(letter) = letter {
                // The delay and id apply only to the original job, not to its retry.
                (known.options.delay_ms, known.options.id) = (0, None);
                let job_ref = (event.partition, letter);
                known.written_ns = (asked.get(&job_ref).copied().unwrap_or(0), handled.get(&job_ref).copied());
            }
            if let Some(id) = known.options.id.clone() {
                known.other = Some(*ids.entry((event.partition, id)).or_insert(first)).filter(|other| *other != first);
            }
        }
    }

    fn link_retries(&mut self) {
        let mut next_retries = HashMap::new();
        for ((partition, first), job) in self.jobs.iter_mut().rev() {
            job.retry = next_retries.remove(&(*partition, job.value));
            next_retries.extend(job.letter.map(|_| ((*partition, job.value), *first)));
        }
    }

    fn find_results(&mut self) {
        for event in self.events {
            let Fact::Result { first, job, end, replay, topic_is_live } = &event.fact else { continue };
            let answer = JobResult {
                end: *end,
                job: *job,
                replay: replay.clone(),
                topic_is_live: *topic_is_live,
                found_ns: event.at_ns,
            };
            match self.jobs.get_mut(&(event.partition, *first)) {
                Some(job) => job.results.push(answer),
                None => self.orphans.push(((event.partition, *first), answer)),
            }
        }
    }

    /// Applies the leases, acknowledgements and cancellations.
    fn apply_events(&mut self) {
        let mut asked = HashMap::new();
        for event in self.events {
            let at_ns = event.at_ns;
            let partition = event.partition;
            match &event.fact {
                Fact::Asks { version, candidate } => {
                    asked.insert(event.client, (at_ns, *version, *candidate));
                }
                Fact::Takes { job, offset, attempt, replay } => {
                    let (asked_ns, version, is_candidate) = asked.get(&event.client).copied().unwrap_or_default();
                    self.deliveries.push(Delivery {
                        at_ns,
                        asked_ns,
                        client: event.client,
                        job_ref: (partition, *offset),
                        job: *job,
                        attempt: *attempt,
                        replay,
                        version,
                        is_candidate,
                    });
                }
                Fact::Settles { offset, alone, .. } => {
                    if let Some(job) = self.at_mut((partition, *offset)) {
                        job.done_ns.get_or_insert(at_ns);
                        job.is_acked_without_result |= alone;
                    }
                }
                Fact::Completes { offset } => {
                    if let Some(job) = self.at_mut((partition, *offset)) {
                        job.completed_ns.get_or_insert(at_ns);
                    }
                }
                Fact::Restored { .. } => {
                    // A restore settles the jobs that have a result, whether or not their workers acknowledged them.
                    let completed = self.jobs.values_mut().filter(|job| job.completed_ns.is_some());
                    completed.for_each(|job| _ = job.done_ns.get_or_insert(at_ns));
                }
                Fact::Cancels { offset } => {
                    // Cancelling a duplicate cancels whichever run is the latest by then.
                    let first = self.resolve_duplicate((partition, *offset));
                    let count = if first.1 == *offset { 1 } else { usize::MAX };
                    for run in self.runs(first).take(count).map(|(run, _)| *run).collect::<Vec<_>>() {
                        let Some(job) = self.at_mut(run) else { continue };
                        job.done_ns.get_or_insert(at_ns);
                        job.is_cancelled = true;
                    }
                }
                _ => {}
            }
        }
    }
}

impl Job {
    /// Whether the job is a duplicate of an earlier job with the same id.
    pub fn is_duplicate(&self) -> bool {
        self.other.is_some()
    }

    /// Its live results.
    pub fn live(&self) -> impl Iterator<Item = &JobResult> {
        self.results.iter().filter(|answer| answer.replay.is_empty())
    }

    /// The earliest time at which it may expire, in ns.
    pub fn expires_ns(&self) -> Option<u64> {
        let lasts_ns = self.options.ttl_ms * NANOS_PER_MS;
        (lasts_ns > 0).then(|| (self.written_ns.0 + lasts_ns).saturating_sub(self.clock_error_ns))
    }
}
