//! Distinguishes a worker outage from a poison job that crashes the worker.
//!
//! ```text
//!   no job gets a response       the worker is overloaded or restarting: jobs wait, and leasing pauses
//!   only one job never gets one  that job crashes the worker: it uses up its attempts, and the others continue
//! ```
//!
//! A crash fails every job running on the worker. So a job's first few crashes do not count as attempts, jobs are
//! redelivered at different times, and suspected jobs are sent one at a time.

use std::{collections::HashMap, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_sdk::Job;
use tokio::time::Instant;

/// Initial backoff if the worker requests no delay. It doubles while no job gets a response.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Longest retry delay that a worker may request.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// For this long after a job crashes the worker, failures of other jobs may be due to that crash.
const CRASH_WINDOW: Duration = Duration::from_secs(3);
/// If this many other jobs find the worker down and none gets a response, no single job is the cause.
const OUTAGE_JOB_COUNT: usize = 2;
/// A response older than this does not show that the worker is still running.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(5);
/// Number of times a job may appear to be at fault by coincidence.
const COINCIDENCE_COUNT_MAX: u32 = 2;
/// A job is blamed for capacity refusals once the probability that they are coincidence falls to this value.
const PROBABILITY_MIN: f64 = 1e-4;
/// Maximum number of jobs tracked. The table is cleared when it is full.
const JOB_COUNT_MAX: usize = 10_000;

/// The kind of transient failure that a response reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransientFailure {
    /// The worker is not accepting jobs right now.
    Busy,
    /// The worker lacks capacity, either temporarily for all jobs or permanently for this one.
    Full,
    /// A proxy or server in front of the worker got no response from it.
    Down,
    /// Like `Down`, but the worker may still be running the job.
    OutcomeUnknown,
}

/// The id of a job's event.
type Id = [u8; 16];

/// Tracks the worker's responses and failures to determine what is at fault.
#[derive(Default)]
pub(crate) struct OutageTracker(Mutex<State>);

#[derive(Default)]
struct State {
    /// End of the current backoff. No jobs are sent before it.
    backoff_end: Option<Instant>,
    /// The last backoff for which the worker requested no delay.
    backoff: Duration,
    response_count: u64,
    responded_at: Option<Instant>,
    /// Jobs that found the worker down since the last response, up to the number needed for a decision.
    failed_jobs: Vec<Id>,
    records: HashMap<Id, Record>,
    /// The job blamed for the last crash, if there has been no response since.
    culprit: Option<(Id, Instant)>,
    /// The suspected job that is in flight.
    suspect_in_flight: Option<Id>,
    /// Total number of capacity refusals.
    refusal_count: u64,
    refusals: HashMap<Id, Refusal>,
}

/// History of a job that was refused for lack of capacity and has had no response since.
#[derive(Default)]
struct Refusal {
    count: u32,
    /// Totals of responses to other jobs, and of all refusals, at this job's latest refusal.
    response_count: u64,
    refusal_count: u64,
    /// Log probability of its refusals after the first, assuming that all jobs are refused at the same rate.
    log_probability: f64,
}

/// History of a job that found the worker down.
struct Record {
    /// Failures blamed on the worker.
    outage_count: u32,
    /// Failures blamed on this job.
    fault_count: u32,
    /// Number of responses that came too long before its first failure to be evidence about the job.
    response_count: u64,
}

/// A job in flight to the worker.
pub(crate) struct InFlight<'a> {
    outages: &'a OutageTracker,
    job: Id,
    fault: Fault,
}

/// What to blame if the worker fails during this call.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// The worker, as far as is known.
    Worker,
    /// An earlier job.
    Other,
    /// This job: other jobs got responses around or after its previous failure.
    Job,
}

/// What happens to a job after a transient failure.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// The job is not at fault, and is redelivered after this delay.
    Postpone(Duration),
    /// The failure counts as an attempt.
    UseAttempt,
}

impl OutageTracker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The remaining backoff, during which no jobs should be leased.
    pub(crate) fn backoff(&self, now: Instant) -> Option<Duration> {
        self.state().backoff_left(now)
    }

    /// Admits `job` to the worker, or returns how long it must wait.
    pub(crate) fn admit(&self, job: Id, now: Instant) -> Result<InFlight<'_>, Duration> {
        let mut state = self.state();
        if let Some(backoff) = state.backoff_left(now) {
            return Err(backoff);
        }
        let mut fault = Fault::Worker;
        if let Some(record) = state.records.get(&job) {
            fault = state.fault(job, record, now);
            if record.fault_count > 0 {
                if state.suspect_in_flight.is_some() {
                    return Err(Job::pause_after(1));
                }
                state.suspect_in_flight = Some(job);
            }
        }
        Ok(InFlight { outages: self, job, fault })
    }
}

impl State {
    fn fault(&self, job: Id, record: &Record, now: Instant) -> Fault {
        let is_healthy = self.failed_jobs.iter().filter(|other| **other != job).count() < OUTAGE_JOB_COUNT;
        match self.culprit {
            _ if !is_healthy || self.response_count == record.response_count => Fault::Worker,
            Some((other, at)) if other != job && now < at + CRASH_WINDOW => Fault::Other,
            _ => Fault::Job,
        }
    }

    fn backoff_left(&self, now: Instant) -> Option<Duration> {
        let left = self.backoff_end?.saturating_duration_since(now);
        (!left.is_zero()).then_some(left)
    }

    /// Starts a backoff or continues the current one, and returns its duration.
    fn start_backoff(&mut self, retry_delay: Option<Duration>, now: Instant) -> Duration {
        let left = self.backoff_left(now);
        let backoff = match (retry_delay, left) {
            (Some(retry_delay), _) => retry_delay.clamp(BACKOFF_MIN, RETRY_DELAY_MAX),
            (None, Some(left)) => left,
            (None, None) => {
                self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                self.backoff
            }
        };
        if left.is_none_or(|left| left < backoff) {
            self.backoff_end = Some(now + backoff);
        }
        backoff
    }

    /// Records that the worker refused `job` for lack of capacity.
    fn record_refusal(&mut self, job: Id, retry_delay: Option<Duration>, now: Instant) -> RetryDecision {
        if self.refusals.len() >= JOB_COUNT_MAX {
            self.refusals.clear();
        }
        let refusal = self.refusals.entry(job).or_default();
        if refusal.count > 0 {
            let refused = (self.refusal_count - refusal.refusal_count + 1) as f64;
            let accepted = (self.response_count - refusal.response_count) as f64;
            refusal.log_probability += (refused / (refused + accepted)).ln();
        }
        self.refusal_count += 1;
        refusal.count += 1;
        (refusal.response_count, refusal.refusal_count) = (self.response_count, self.refusal_count);
        if refusal.log_probability < PROBABILITY_MIN.ln() {
            return RetryDecision::UseAttempt;
        }
        // Let other jobs go first, to see whether the worker has capacity for them.
        let pause = Job::pause_after(refusal.count);
        RetryDecision::Postpone(self.start_backoff(retry_delay, now) + pause)
    }
}

impl InFlight<'_> {
    /// Records a response, successful or not.
    pub(crate) fn record_response(self, now: Instant) {
        let mut state = self.outages.state();
        state.records.remove(&self.job);
        state.refusals.remove(&self.job);
        state.response_count += 1;
        state.responded_at = Some(now);
        state.failed_jobs.clear();
        (state.culprit, state.backoff) = (None, Duration::ZERO);
    }

    /// Records a transient failure. `retry_delay` is the retry delay that the worker requested.
    pub(crate) fn record_failure(
        self,
        failure: TransientFailure,
        retry_delay: Option<Duration>,
        now: Instant,
    ) -> RetryDecision {
        let mut state = self.outages.state();
        match failure {
            TransientFailure::Busy => return RetryDecision::Postpone(state.start_backoff(retry_delay, now)),
            TransientFailure::Full => return state.record_refusal(self.job, retry_delay, now),
            TransientFailure::OutcomeUnknown => return RetryDecision::UseAttempt,
            TransientFailure::Down => {}
        }
        if state.records.len() >= JOB_COUNT_MAX {
            state.records.clear();
        }
        let is_recent = state.responded_at.is_some_and(|at| now < at + RESPONSE_AGE_MAX);
        let response_count = state.response_count - u64::from(is_recent);
        let new = Record { outage_count: 0, fault_count: 0, response_count };
        let record = state.records.entry(self.job).or_insert(new);
        match self.fault {
            Fault::Worker => {
                record.outage_count += 1;
                // Let other jobs go first, to see whether the worker is at fault.
                let pause = Job::pause_after(record.outage_count);
                if state.failed_jobs.len() <= OUTAGE_JOB_COUNT && !state.failed_jobs.contains(&self.job) {
                    state.failed_jobs.push(self.job);
                }
                RetryDecision::Postpone(state.start_backoff(retry_delay, now) + pause)
            }
            Fault::Other => RetryDecision::Postpone(CRASH_WINDOW + Job::pause_after(1)),
            Fault::Job => {
                record.fault_count += 1;
                let count = record.fault_count;
                state.culprit = Some((self.job, now));
                if count <= COINCIDENCE_COUNT_MAX {
                    RetryDecision::Postpone(Job::pause_after(count))
                } else {
                    RetryDecision::UseAttempt
                }
            }
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut state = self.outages.state();
        if state.suspect_in_flight == Some(self.job) {
            state.suspect_in_flight = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(20);
    const ATTEMPTS_MAX: u32 = 5;

    /// A job of a simulated queue.
    struct QueuedJob {
        due: Duration,
        attempts: u32,
        done: Option<Duration>,
    }

    /// A simulated shim that runs four jobs at a time, and a worker that takes `work` for each.
    struct Scenario {
        job_count: u8,
        work: Duration,
        /// Jobs that crash the worker immediately. It takes a second to restart.
        poison: &'static [u8],
        /// Whether the worker is down, given the time and the request number.
        is_down: fn(Duration, u32) -> bool,
    }

    /// Runs the scenario. Returns, for each job, the attempts used and its completion time.
    fn simulate(scenario: &Scenario) -> Vec<(u32, Option<Duration>)> {
        let outages = OutageTracker::default();
        let start = Instant::now();
        let new = || QueuedJob { due: Duration::ZERO, attempts: 0, done: None };
        let mut jobs: Vec<QueuedJob> = (0..scenario.job_count).map(|_| new()).collect();
        let mut running: Vec<(u8, InFlight<'_>, Duration)> = Vec::new();
        let mut now = Duration::ZERO;
        let mut restarted = Duration::ZERO;
        let mut posted = 0;
        while now < Duration::from_secs(600) {
            let mut failed = Vec::new();
            while running.len() < 4 && outages.backoff(start + now).is_none() {
                let is_free = |job: &u8| running.iter().all(|(other, ..)| other != job);
                let is_open = |job: &QueuedJob| job.done.is_none() && job.attempts < ATTEMPTS_MAX && job.due <= now;
                let mut open = (0..scenario.job_count).filter(is_free).filter(|job| is_open(&jobs[usize::from(*job)]));
                let Some(job) = open.next() else { break };
                posted += 1;
                match outages.admit([job; 16], start + now) {
                    Err(pause) => jobs[usize::from(job)].due = now + pause,
                    Ok(in_flight) if now < restarted || (scenario.is_down)(now, posted) => {
                        failed.push((job, in_flight))
                    }
                    Ok(in_flight) if scenario.poison.contains(&job) => {
                        restarted = now + Duration::from_secs(1);
                        failed.push((job, in_flight));
                        failed.extend(running.drain(..).map(|(job, in_flight, _)| (job, in_flight)));
                    }
                    Ok(in_flight) => running.push((job, in_flight, now + scenario.work)),
                }
                for (job, in_flight) in failed.drain(..) {
                    let job = &mut jobs[usize::from(job)];
                    job.due = now
                        + match in_flight.record_failure(TransientFailure::Down, None, start + now) {
                            RetryDecision::Postpone(pause) => pause,
                            RetryDecision::UseAttempt => {
                                job.attempts += 1;
                                Job::pause_after(job.attempts)
                            }
                        };
                }
            }
            for (job, in_flight, _) in running.extract_if(.., |(.., end)| *end <= now) {
                in_flight.record_response(start + now);
                jobs[usize::from(job)].done = Some(now);
            }
            now += STEP;
        }
        jobs.into_iter().map(|job| (job.attempts, job.done)).collect()
    }

    #[test]
    fn an_outage_uses_no_attempts() {
        let is_down = |now, _| (Duration::from_secs(2)..Duration::from_secs(300)).contains(&now);
        let scenario = Scenario { job_count: 100, work: Duration::from_millis(200), poison: &[], is_down };
        for (attempts, done) in simulate(&scenario) {
            assert!(attempts == 0 && done.is_some_and(|done| done < Duration::from_secs(380)), "{attempts} {done:?}");
        }
    }

    #[test]
    fn all_jobs_survive_a_temporarily_flaky_worker() {
        let is_down = |now, posted| now < Duration::from_secs(15) && posted % 2 == 0;
        let scenario = Scenario { job_count: 200, work: Duration::from_millis(200), poison: &[], is_down };
        assert!(simulate(&scenario).iter().all(|(_, done)| done.is_some()));
    }

    /// Sends ten new jobs a second, plus due redeliveries, to a worker that may lack capacity. Returns, for each job,
    /// the attempts used and whether it completed.
    fn simulate_overload(has_capacity: impl Fn(usize, u32) -> bool) -> Vec<(u32, bool)> {
        let outages = OutageTracker::default();
        let start = Instant::now();
        let new = |count| QueuedJob { due: Duration::from_millis(100) * count, attempts: 0, done: None };
        let mut jobs: Vec<QueuedJob> = (0..500).map(new).collect();
        let mut now = Duration::ZERO;
        let mut posted = 0;
        while now < Duration::from_secs(900) {
            for (index, job) in jobs.iter_mut().enumerate() {
                if job.done.is_some() || job.attempts == ATTEMPTS_MAX || job.due > now {
                    continue;
                }
                let mut id = [0; 16];
                id[..8].copy_from_slice(&index.to_le_bytes());
                let Ok(in_flight) = outages.admit(id, start + now) else { break };
                posted += 1;
                if has_capacity(index, posted) {
                    in_flight.record_response(start + now);
                    job.done = Some(now);
                } else if let RetryDecision::Postpone(pause) =
                    in_flight.record_failure(TransientFailure::Full, None, start + now)
                {
                    job.due = now + pause;
                } else {
                    job.attempts += 1;
                    job.due = now + Job::pause_after(job.attempts);
                }
            }
            now += 5 * STEP;
        }
        jobs.into_iter().map(|job| (job.attempts, job.done.is_some())).collect()
    }

    #[test]
    fn random_capacity_refusals_use_no_attempts() {
        // Pseudo-randomly accepts half of the requests.
        let has_capacity = |_, posted: u32| posted.wrapping_mul(2_654_435_761) >> 31 == 0;
        assert!(simulate_overload(has_capacity).into_iter().all(|end| end == (0, true)));
    }

    #[test]
    fn only_jobs_that_never_fit_exhaust_their_attempts() {
        for (index, end) in simulate_overload(|index, _| index % 100 != 7).into_iter().enumerate() {
            // The last jobs have no later jobs to be compared with.
            if index < 400 {
                assert_eq!(end, if index % 100 == 7 { (ATTEMPTS_MAX, false) } else { (0, true) }, "{index}");
            }
        }
    }

    #[test]
    fn only_poison_jobs_exhaust_their_attempts() {
        for work in [20, 3_000].map(Duration::from_millis) {
            let scenario = Scenario { job_count: 60, work, poison: &[0, 30, 59], is_down: |_, _| false };
            for (job, (attempts, done)) in simulate(&scenario).into_iter().enumerate() {
                let is_poison = scenario.poison.contains(&(job as u8));
                assert_eq!((done.is_none(), attempts == ATTEMPTS_MAX), (is_poison, is_poison), "{job} of {work:?}");
            }
        }
    }
}
