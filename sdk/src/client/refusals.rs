//! Lets a retry of many jobs continue after the queue has refused some of them.

use arqon_proto::wire::{self, ErrorCode};

use crate::error::Error;

/// Refusals whose messages are kept.
const NAMED_COUNT_MAX: usize = 100;

/// What became of the jobs of a retry; see [`FailedJobs::retry_each`](crate::FailedJobs::retry_each).
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Retried {
    /// The number of new jobs.
    pub count: u64,
    /// How many of those are separate jobs in another partition, because their key has moved there. The handle and the
    /// pipeline of the failed job do not follow such a retry.
    pub separate_count: u64,
    /// Jobs that their queue has refused, for example because of a schema or a policy.
    pub refused_count: u64,
    /// The first 100 refusals.
    pub refusals: Vec<Error>,
    /// Follow-ups of joins that were not retried, because they may depend on a refused or separate job.
    pub left_out_count: u64,
}

impl Retried {
    /// Counts the outcome of publishing one retry.
    ///
    /// # Errors
    /// Any error other than a refusal.
    pub(super) fn add(&mut self, outcome: Result<u64, Error>) -> Result<(), Error> {
        match outcome {
            Ok(count) => self.count += count,
            Err(error @ Error::Server { code: ErrorCode::ValidationError | ErrorCode::PolicyBlocked, .. }) => {
                self.refuse(error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// As [`Self::add`], for a request about several dead letters.
    pub(super) fn add_dead_letters(
        &mut self,
        outcome: Result<wire::HandleDeadLettersResponse, Error>,
    ) -> Result<(), Error> {
        let handled = match outcome {
            Ok(handled) => handled,
            Err(error) => return self.add(Err(error)),
        };
        self.count += u64::from(handled.count);
        handled.refusals.into_iter().for_each(|refusal| self.refuse(refusal.into()));
        Ok(())
    }

    fn refuse(&mut self, error: Error) {
        self.refused_count += 1;
        if self.refusals.len() < NAMED_COUNT_MAX {
            self.refusals.push(error);
        }
    }

    /// The number of new jobs.
    ///
    /// # Errors
    /// The first refusal, with what became of the other jobs.
    pub fn into_count(self) -> Result<u64, Error> {
        let Self { count, refused_count, left_out_count, .. } = self;
        let left_out = match left_out_count {
            0 => String::new(),
            count => format!("; follow-ups left out because they may depend on those: {count}"),
        };
        let Some(mut first) = self.refusals.into_iter().next() else {
            let message = format!("jobs whose key has moved were retried as separate jobs{left_out}");
            let error = wire::Error { code: ErrorCode::ValidationError.into(), message, ..Default::default() };
            return if left_out_count == 0 { Ok(count) } else { Err(error.into()) };
        };
        if let Error::Server { message, .. } = &mut first {
            *message = format!("{message} ({count} retried, {refused_count} refused{left_out})");
        }
        Err(first)
    }
}
