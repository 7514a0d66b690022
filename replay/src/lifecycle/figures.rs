//! Jobs, errors and latency of a set of results.
//!
//! A job is an error if its result is failed or dead-lettered. Cancelled and expired jobs do not count. Its latency is the
//! duration of the attempt that produced its result, without time in the queue or in the worker's prefetch buffer.

use arqon_proto::{
    Outcome,
    wire::{OutcomeCounts, PipelineState},
};

use super::results::JobResult;

/// The figures of a set of results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Finished jobs.
    pub job_count: u64,
    /// Those that failed or were dead-lettered.
    pub failed_count: u64,
    /// Those that handed over.
    pub handover_count: u64,
    /// Of the handovers that were followed.
    pub(super) followed: Vec<PipelineState>,
    /// Of the jobs with a worker's result, in any order.
    latencies_us: Vec<u64>,
}

/// Latency percentiles by nearest rank, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// The median.
    pub p50_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The maximum.
    pub max_us: u64,
}

impl Figures {
    pub(super) fn add(&mut self, result: &JobResult<'_>) {
        if matches!(result.outcome, Outcome::Cancelled | Outcome::Expired) {
            return;
        }
        self.job_count += 1;
        self.failed_count += u64::from(!result.outcome.is_success());
        self.handover_count += u64::from(result.is_handover && result.outcome.is_success());
        self.latencies_us.extend(result.run_us);
    }

    /// How the jobs ended, counting the steps that they handed over to. A cancelled step is unknown, as in a canary.
    #[must_use]
    pub fn outcomes(&self) -> OutcomeCounts {
        let [succeeded, failed, open] = [PipelineState::Succeeded, PipelineState::Failed, PipelineState::Open]
            .map(|state| self.followed.iter().filter(|it| **it == state).count() as u64);
        OutcomeCounts {
            succeeded: self.job_count.saturating_sub(self.failed_count + self.handover_count) + succeeded,
            failed: self.failed_count + failed,
            open,
            unknown: self.handover_count.saturating_sub(succeeded + failed + open),
            handovers: self.handover_count,
            ..Default::default()
        }
    }

    /// `None` if no job has a worker's result.
    #[must_use]
    pub fn latency(&self) -> Option<Latency> {
        let mut sorted = self.latencies_us.clone();
        sorted.sort_unstable();
        let max_us = *sorted.last()?;
        let at = |percent: usize| sorted[(sorted.len() * percent).div_ceil(100) - 1];
        Some(Latency { p50_us: at(50), p99_us: at(99), max_us })
    }

    /// The number of jobs that took longer than `latency_ms`, and the number of jobs that have a latency.
    #[must_use]
    pub fn slow_jobs(&self, latency_ms: u64) -> (u64, u64) {
        let slow = self.latencies_us.iter().filter(|run_us| **run_us > latency_ms.saturating_mul(1_000));
        (slow.count() as u64, self.latencies_us.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancelled_jobs_do_not_count_and_dead_letters_have_no_latency() {
        let mut figures = Figures::default();
        assert_eq!(figures.latency(), None);
        let succeeded = (1..=200).rev().map(|ms| (Outcome::Succeeded, Some(ms * 1_000)));
        let others = [Outcome::Cancelled, Outcome::Expired, Outcome::DeadLettered].map(|outcome| (outcome, None));
        for (outcome, run_us) in succeeded.chain(others) {
            figures.add(&JobResult {
                operator: "a@1",
                replay_id: "",
                offset: 0,
                job: ("a.jobs", 0, 0),
                outcome,
                is_handover: false,
                run_us,
                time_ms: 0,
                payload: b"",
            });
        }
        assert_eq!((figures.job_count, figures.failed_count, figures.slow_jobs(190)), (201, 1, (10, 200)));
        assert_eq!(figures.latency(), Some(Latency { p50_us: 100_000, p99_us: 198_000, max_us: 200_000 }));
    }
}
