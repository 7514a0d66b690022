//! Distinguishes a rejected credential from a job that the worker forbids. A single response looks the same for both.
//!
//! | observed | conclusion | the job |
//! |---|---|---|
//! | a job is rejected | the credential is bad: an outage | waits without using an attempt |
//! | it is rejected again, although a job sent since has succeeded | this job is forbidden | fails the third time |
//! | a previously rejected job is accepted | the credential was at fault | no job is suspected any more |
//!
//! Only real jobs can test a credential, so a few are sent during an outage. Jobs that were never rejected go first, so
//! that a run of forbidden jobs cannot hide the good ones behind it.

use std::{collections::HashMap, time::Duration};

use arqon_sdk::Job;
use tokio::time::Instant;

/// After this many rejections in a row, requests are spaced by [`TRIAL_INTERVAL`].
const STREAK_MIN: u32 = 3;
const TRIAL_INTERVAL: Duration = Duration::from_secs(2);
/// Rejections while other jobs succeed, after which a job fails.
const STRIKE_COUNT_MAX: u32 = 3;
/// A rejected job waits at most this long, plus [`DELAY_PER_JOB`] for each one that is waiting.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Keeps the rate at which rejected jobs are leased and returned at about 50 a second.
const DELAY_PER_JOB: Duration = Duration::from_millis(20);
/// Maximum number of rejected jobs tracked. The table is cleared when it is full.
const JOB_COUNT_MAX: usize = 10_000;

/// The id of a job's event.
type Id = [u8; 16];

/// The rejections that one shim has seen.
#[derive(Default)]
pub(crate) struct Rejections {
    /// The number of requests so far, which orders them.
    sequence: u64,
    /// The latest request that succeeded.
    succeeded: u64,
    /// The value of `sequence` when the credential was last proved to have been at fault.
    recovered: u64,
    /// Rejections since the last answer that cannot be blamed on their jobs.
    streak: u32,
    /// No request is sent before this time.
    paused_until: Option<Instant>,
    /// During an outage, no job that was rejected before is sent before this time.
    repeat_at: Option<Instant>,
    jobs: HashMap<Id, Rejected>,
}

struct Rejected {
    /// The value of `Rejections::sequence` at the job's first rejection since the last recovery.
    since: u64,
    delay_count: u32,
    strike_count: u32,
}

/// One request for a job.
#[derive(Clone, Copy)]
pub(crate) struct Request {
    job: Id,
    sequence: u64,
    /// A job sent after this one's rejection had succeeded when this request was sent.
    is_suspect: bool,
}

/// What happens to a rejected job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait(Duration),
    Fail,
}

impl Rejections {
    /// Whether the credential is considered invalid.
    pub(crate) fn is_outage(&self) -> bool {
        self.streak > 0
    }

    /// How long no jobs should be leased.
    pub(crate) fn pause(&self, now: Instant) -> Option<Duration> {
        Some(self.paused_until?.saturating_duration_since(now)).filter(|left| !left.is_zero())
    }

    /// Allows a request for `job`, or returns how long the job waits.
    pub(crate) fn admit(&mut self, job: Id, now: Instant) -> Result<Request, Duration> {
        let since = self.jobs.get(&job).map(|rejected| rejected.since);
        if since.is_some() && self.streak >= STREAK_MIN {
            if self.repeat_at.is_some_and(|at| now < at) {
                return Err(self.delay(job));
            }
            self.repeat_at = Some(now + TRIAL_INTERVAL);
        } else if let Some(pause) = self.pause(now) {
            return Err(pause);
        }
        self.sequence += 1;
        let is_suspect = since.is_some_and(|since| self.recovered < since && since < self.succeeded);
        Ok(Request { job, sequence: self.sequence, is_suspect })
    }

    /// The worker accepted the credential. Only a success counts against other jobs: a request may fail before it is
    /// authorized.
    pub(crate) fn accepted(&mut self, request: Request, is_success: bool) {
        if self.jobs.remove(&request.job).is_some() {
            self.recovered = self.sequence;
            self.sequence += 1;
        }
        if is_success {
            self.succeeded = self.succeeded.max(request.sequence);
        }
        (self.streak, self.paused_until, self.repeat_at) = (0, None, None);
    }

    /// The worker rejected `request`.
    pub(crate) fn rejected(&mut self, request: Request, now: Instant) -> Decision {
        if self.jobs.len() >= JOB_COUNT_MAX {
            self.jobs.clear();
        }
        let is_new = !self.jobs.contains_key(&request.job);
        let rejected = self.jobs.entry(request.job).or_insert(Rejected { since: 0, delay_count: 0, strike_count: 0 });
        if rejected.since <= self.recovered {
            (rejected.since, rejected.strike_count) = (self.sequence, 0);
        } else if request.is_suspect && self.streak == 0 {
            rejected.strike_count += 1;
            if rejected.strike_count < STRIKE_COUNT_MAX {
                return Decision::Wait(Job::pause_after(rejected.strike_count));
            }
            self.jobs.remove(&request.job);
            return Decision::Fail;
        }
        self.streak = self.streak.saturating_add(1);
        if is_new && self.streak >= STREAK_MIN {
            self.paused_until = Some(now + TRIAL_INTERVAL);
        }
        Decision::Wait(self.delay(request.job))
    }

    fn delay(&mut self, job: Id) -> Duration {
        let delay_max = DELAY_MAX + DELAY_PER_JOB * self.jobs.len() as u32;
        let Some(rejected) = self.jobs.get_mut(&job) else { return TRIAL_INTERVAL };
        rejected.delay_count = rejected.delay_count.saturating_add(1);
        Job::pause_after(rejected.delay_count).min(delay_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(50);

    struct Run {
        /// For each job, whether it succeeded and when it ended.
        ends: Vec<Option<(bool, Duration)>>,
        request_count: u32,
    }

    /// Simulates ten minutes of a queue that delivers its oldest due jobs first, four at a time.
    fn run(job_count: u8, is_rejected: impl Fn(u8, Duration, u32) -> bool) -> Run {
        let mut rejections = Rejections::default();
        let start = Instant::now();
        let mut run = Run { ends: vec![None; job_count.into()], request_count: 0 };
        let mut due = vec![Duration::ZERO; job_count.into()];
        for now in (0..12_000).map(|step| STEP * step) {
            if rejections.pause(start + now).is_some() {
                continue;
            }
            let open = (0..usize::from(job_count)).filter(|job| run.ends[*job].is_none() && due[*job] <= now);
            let leased: Vec<_> =
                open.take(4).map(|job| (job, rejections.admit([job as u8; 16], start + now))).collect();
            for (job, request) in leased {
                run.request_count += u32::from(request.is_ok());
                match request {
                    Err(delay) => due[job] = now + delay,
                    Ok(request) if is_rejected(job as u8, now, run.request_count) => {
                        match rejections.rejected(request, start + now) {
                            Decision::Wait(delay) => due[job] = now + delay,
                            Decision::Fail => run.ends[job] = Some((false, now)),
                        }
                    }
                    Ok(request) => {
                        rejections.accepted(request, true);
                        run.ends[job] = Some((true, now));
                    }
                }
            }
        }
        run
    }

    #[test]
    fn an_outage_fails_no_job_and_work_resumes_soon() {
        for job_count in [1, 3, 250] {
            let run = run(job_count, |job, now, _| (job_count < 10 || job > 20) && now.as_secs() < 300);
            assert!(run.ends.iter().all(|end| end.is_some_and(|(is_success, at)| is_success && at.as_secs() < 320)));
            assert!(run.request_count < 1_000, "{} requests", run.request_count);
        }
    }

    #[test]
    fn a_credential_that_works_only_sometimes_fails_no_job() {
        let run = run(250, |_, now, _| now.as_secs() % 40 != 20 && now.as_secs() < 400);
        assert!(run.ends.iter().all(|end| matches!(end, Some((true, _)))));
    }

    #[test]
    fn forbidden_jobs_fail_and_the_others_succeed() {
        let patterns: [fn(u8) -> bool; 3] = [|job| job == 7, |job| job % 10 == 3, |job| job < 100];
        for is_forbidden in patterns {
            for (job, end) in (0..).zip(run(200, |job, _, _| is_forbidden(job)).ends) {
                assert!(end.is_some_and(|(is_success, at)| is_success != is_forbidden(job) && at.as_secs() < 120));
            }
        }
    }
}
