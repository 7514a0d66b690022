//! Lets a retry of many jobs continue after the queue has refused some of them.

use arqon_proto::{IN_ORDER_HEADER, wire};

use crate::{error::Error, event::NewEvent};

/// Counts the retried jobs, and keeps the first refusal until all others have been tried.
#[derive(Default)]
pub(super) struct Tally {
    count: u64,
    refusal: Option<Error>,
}

impl Tally {
    /// # Errors
    /// Any error other than a refusal.
    pub(super) fn add(&mut self, outcome: Result<u64, Error>) -> Result<(), Error> {
        match outcome {
            Ok(count) => self.count += count,
            Err(
                error @ Error::Server {
                    code: wire::ErrorCode::ValidationError | wire::ErrorCode::PolicyBlocked, ..
                },
            ) => {
                self.refusal.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn has_refusal(&self) -> bool {
        self.refusal.is_some()
    }

    /// Adds to the refusal, if there is one, what became of the other jobs.
    pub(super) fn describe_progress(&mut self, selected_count: u64, skipped_follow_up_count: u64) {
        let Some(Error::Server { message, .. }) = &mut self.refusal else { return };
        let skipped = match skipped_follow_up_count {
            0 => String::new(),
            count => format!("; follow-ups left out because they may depend on it: {count}"),
        };
        // A request for dead letters that is partly refused returns no count.
        *message = format!("{message} (at least {} of {selected_count} jobs were retried{skipped})", self.count);
    }

    /// # Errors
    /// The first refusal.
    pub(super) fn finish(self) -> Result<u64, Error> {
        self.refusal.map_or(Ok(self.count), Err)
    }
}

/// The broker refuses whole batches, so retries that it may treat differently must not share one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RetryKind {
    /// Its key, if any, still belongs to the partition of its run.
    InPlace,
    /// Refused if the queue has key limits.
    Moved,
    /// Always refused.
    MovedInOrder,
}

impl RetryKind {
    /// The kind of `job`, which repeats a run in `partition` of `queue`.
    pub(super) fn of(job: &NewEvent, partition: u32, queue: &wire::TopicDescription) -> Self {
        if job.key.is_empty() || queue.partitioner().partition_of(&job.key, queue.key_partition_count()) == partition {
            Self::InPlace
        } else if job.headers.iter().any(|(name, _)| name == IN_ORDER_HEADER) {
            Self::MovedInOrder
        } else {
            Self::Moved
        }
    }
}
