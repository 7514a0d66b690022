//! Follows a pipeline as one sequence of events, which a reader can resume (ADR 67).
//!
//! A position counts the events of one step. To resume, that step's reports are read again and the counted ones skipped.

mod follower;
mod position;

use std::collections::VecDeque;

use arqon_proto::wire;
use bytes::Bytes;
use tokio::{sync::mpsc, task::JoinSet};

use self::follower::Follower;
pub use self::position::EventsPosition;
use super::handle::{JobHandle, JobOutcome};
use crate::error::Error;

/// The events of about one page. The follower reads one such batch ahead of the caller.
type Batch = Vec<Result<JobEvent, Error>>;

/// Something that has happened in a pipeline.
#[derive(Clone, Debug, PartialEq)]
pub struct JobEvent {
    /// Names the job that it belongs to, and resumes [`JobHandle::events`] after it.
    pub position: EventsPosition,
    /// What has happened.
    pub kind: JobEventKind,
}

/// See [`JobEvent`].
#[derive(Clone, Debug, PartialEq)]
pub enum JobEventKind {
    /// The pipeline has reached its first job or a later one, which may still be waiting.
    Job,
    /// Log output, a progress report or both, of any attempt.
    Report(Box<wire::JobReport>),
    /// The next item, as JSON text.
    Item(Bytes),
    /// The items so far belong to an attempt that does not count. The next item is the first.
    Restart,
    /// The outcome of the last step. A large payload stays a reference, for [`crate::Client::resolve_payload`].
    End(JobOutcome),
}

/// Created by [`JobHandle::events`].
#[derive(Debug)]
pub struct JobEvents {
    batches: mpsc::Receiver<Batch>,
    received: VecDeque<Result<JobEvent, Error>>,
    /// Dropping it ends the task.
    _follower: JoinSet<()>,
}

impl JobHandle {
    /// Follows this job and the steps that it hands over to, from the start or `after` an event of an earlier call.
    /// It needs a Tokio runtime, and permission to read the results of each step.
    ///
    /// ```no_run
    /// # async fn example(job: arqon_sdk::JobHandle) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::JobEventKind;
    /// let mut events = job.events(None);
    /// let mut items = Vec::new();
    /// while let Some(event) = events.next().await? {
    ///     match event.kind {
    ///         JobEventKind::Item(json) => items.push(json),
    ///         JobEventKind::Restart => items.clear(),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn events(&self, after: Option<EventsPosition>) -> JobEvents {
        let (sender, batches) = mpsc::channel(1);
        JobEvents {
            batches,
            received: VecDeque::new(),
            _follower: JoinSet::from_iter([Follower::new(self.clone(), after, sender).run()]),
        }
    }
}

impl JobEvents {
    /// Waits for the next event, through outages. Returns `None` after [`JobEventKind::End`]. Cancel-safe.
    ///
    /// # Errors
    /// As [`JobHandle::result`]. [`Error::Invalid`] if the position is that of another pipeline. No event follows.
    pub async fn next(&mut self) -> Result<Option<JobEvent>, Error> {
        self.receive().await;
        self.received.pop_front().transpose()
    }

    /// Like [`JobEvents::next`], with the further events that have arrived. Empty after the end.
    ///
    /// # Errors
    /// As [`JobEvents::next`], once the events before the error have been returned.
    pub async fn next_batch(&mut self) -> Result<Vec<JobEvent>, Error> {
        self.receive().await;
        let count = self.received.iter().position(Result::is_err).map_or(self.received.len(), |index| index.max(1));
        self.received.drain(..count).collect()
    }

    async fn receive(&mut self) {
        if self.received.is_empty() {
            self.received = self.batches.recv().await.unwrap_or_default().into();
        }
    }
}
