//! The submission queue: batches and control entries that wait for the proposer, bounded in count and in bytes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use arqon_proto::{Batch, Offset, Term, limits, planted, wire, wire::Stamps};
use arqon_raft::{Applied, Proposal, ProposeError};
use arqon_spine_core::{
    error::Error,
    state::{Predecessor, Rejection},
};
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
};

use super::policies::Evaluation;
use crate::{Replica, deletions::Revision, error::overloaded, metrics::add};

/// Maximum number of batches and control entries queued for the proposer.
const SUBMISSION_COUNT_MAX: usize = 4_096;

/// Batches without sequences that must keep their order. Once one of them is not proposed, the rest get OUT_OF_ORDER.
#[derive(Clone, Default)]
pub struct Chain(Arc<AtomicBool>);

impl Chain {
    pub fn has_failed(&self) -> bool {
        self.0.load(Relaxed)
    }

    pub fn fail(&self) {
        self.0.store(true, Relaxed);
    }
}

/// Something to propose.
pub(crate) enum Submission {
    /// A checked data batch.
    Data {
        batch: Batch,
        stamps: Option<Arc<Stamps>>,
        /// The partition count that the client used to choose the partition; 0 if not given.
        partition_count: u32,
        /// The policy evaluation in progress, if any.
        evaluation: Option<Evaluation>,
        /// For a batch from a circuit edge: what the edge expects to precede it.
        predecessor: Option<Predecessor>,
        chain: Option<Chain>,
        reply: oneshot::Sender<Result<Proposed, NotProposed>>,
    },
    /// Queue commands that are valid only in `term`.
    Control { term: Term, record: Box<wire::ControlRecord>, reply: oneshot::Sender<Result<Proposal, ProposeError>> },
    /// A control entry that deletes data, and is valid only for `revision` of the settings.
    Deletion {
        term: Term,
        revision: Revision,
        record: Box<wire::ControlRecord>,
        reply: oneshot::Sender<Result<Proposal, Error>>,
    },
}

/// A batch that was proposed.
pub(crate) struct Proposed {
    pub(super) proposal: Option<BoxFuture<'static, Result<Applied, ProposeError>>>,
    /// Offset and time that it gets if this node stays leader.
    pub base_offset: Offset,
    pub time_ms: u64,
}

impl Proposed {
    /// Waits until the batch is applied.
    pub(crate) async fn applied(mut self) -> Result<Applied, ProposeError> {
        let outcome = self.proposal.as_mut().expect("the proposal is taken only when this value is consumed").await;
        self.proposal = None;
        outcome
    }

    /// For a merged batch: returns a function that takes the next part of it, given that part's record count.
    pub(super) fn into_parts(self) -> impl FnMut(u32) -> Self {
        let first = self.base_offset;
        let time_ms = self.time_ms;
        let applied = self.applied().shared();
        let mut taken = 0;
        move |record_count| {
            let shift = move |offset: Offset| Offset(offset.0 + taken);
            taken += u64::from(record_count);
            let own = applied.clone().map_ok(move |all| Applied { base_offset: shift(all.base_offset), ..all });
            Self { proposal: Some(own.boxed()), base_offset: shift(first), time_ms }
        }
    }
}

impl Drop for Proposed {
    /// A proposal counts toward the in-flight bytes until it is dropped. The batch stays in flight even if the caller
    /// stops waiting for the outcome.
    fn drop(&mut self) {
        if let (Some(proposal), Ok(runtime)) = (self.proposal.take(), Handle::try_current()) {
            runtime.spawn(proposal);
        }
    }
}

/// Why a batch was not proposed.
#[derive(Debug)]
pub(crate) enum NotProposed {
    Rejected(Rejection),
    Failed(Error),
    /// Refused after a policy has redacted it. Its events are quarantined in this form.
    Blocked(Error, Box<Batch>),
}

/// Counters that the queue's senders share with the proposer.
#[derive(Default)]
pub(super) struct Counters {
    /// Bytes of the queued batches.
    queued_size: AtomicUsize,
    /// Counts the edge batches proposed so far. Batches that arrived out of order wait for it to change.
    pub edge_batch_count: watch::Sender<u64>,
}

impl Counters {
    /// Frees the bytes that were reserved for a batch.
    pub(super) fn release(&self, size: usize) {
        self.queued_size.fetch_sub(size, Relaxed);
    }
}

/// The sending end of the submission queue.
#[derive(Clone)]
pub(crate) struct SubmitQueue {
    replica: Arc<Replica>,
    sender: mpsc::Sender<Submission>,
    pub(super) counters: Arc<Counters>,
}

/// A [`SubmitQueue`] that does not keep the proposer running. The replica's own tasks hold this form.
pub(crate) struct WeakSubmitQueue {
    replica: Arc<Replica>,
    sender: mpsc::WeakSender<Submission>,
    counters: Arc<Counters>,
}

impl WeakSubmitQueue {
    /// Returns `None` once the partition has been dropped.
    pub(crate) fn upgrade(&self) -> Option<SubmitQueue> {
        let sender = self.sender.upgrade()?;
        Some(SubmitQueue { replica: self.replica.clone(), sender, counters: self.counters.clone() })
    }
}

impl SubmitQueue {
    /// Creates the queue, and the receiver for the proposer.
    pub(crate) fn new(replica: Arc<Replica>) -> (Self, mpsc::Receiver<Submission>) {
        let (sender, receiver) = mpsc::channel(SUBMISSION_COUNT_MAX);
        (Self { replica, sender, counters: Arc::default() }, receiver)
    }

    pub(crate) fn downgrade(&self) -> WeakSubmitQueue {
        let sender = self.sender.downgrade();
        WeakSubmitQueue { replica: self.replica.clone(), sender, counters: self.counters.clone() }
    }

    /// Watches the number of edge batches proposed so far.
    pub(crate) fn watch_edge_batches(&self) -> watch::Receiver<u64> {
        self.counters.edge_batch_count.subscribe()
    }

    /// Reserves `size` bytes in the submission queue.
    pub(crate) fn reserve(&self, size: usize) -> Result<(), Error> {
        let before = self.counters.queued_size.fetch_add(size, Relaxed);
        if before > 0 && before + size > limits::UNCOMMITTED_SIZE_MAX {
            self.counters.release(size);
            add(&self.replica.metrics.overloaded_count, 1);
            return Err(overloaded(format_args!("{} has too many bytes queued for writing", self.replica.name())));
        }
        Ok(())
    }

    /// Queues a batch whose `size` was already reserved. Fails with OVERLOADED if the queue is full.
    pub(crate) fn try_push(&self, size: usize, submission: Submission) -> Result<(), Error> {
        self.sender.try_send(submission).map_err(|_| {
            let replica = &self.replica;
            self.counters.release(size);
            add(&replica.metrics.overloaded_count, 1);
            overloaded(format_args!("{} has too many batches queued for writing", replica.name()))
        })
    }

    /// Like [`Self::try_push`], but waits while the queue is full.
    pub(crate) async fn push(&self, size: usize, submission: Submission) -> Result<(), Error> {
        self.sender.send(submission).await.map_err(|_| {
            self.counters.release(size);
            self.replica.not_leader()
        })
    }

    /// Queues a control entry. The returned proposal reports whether it was written.
    ///
    /// # Errors
    /// OVERLOADED and NOT_LEADER: nothing was written.
    pub(crate) async fn try_push_control(&self, term: Term, record: wire::ControlRecord) -> Result<Proposal, Error> {
        let (reply, proposed) = oneshot::channel();
        self.sender
            .try_send(Submission::Control { term, record: Box::new(record), reply })
            .map_err(|_| overloaded(format_args!("{} has too many batches queued for writing", self.replica.name())))?;
        // The proposer drops what it has not proposed when it ends.
        let proposal = proposed.await.map_err(|_| self.replica.not_leader())?;
        proposal.map_err(|cause| self.replica.propose_error(&cause, false))
    }

    /// Commits an entry that deletes data. `revision` is that of the settings which allow it, or `None` if an administrator
    /// has asked for it. Resolves when the entry is applied locally.
    ///
    /// # Errors
    /// OVERLOADED, also if the settings have changed or are unconfirmed; NOT_LEADER; UNKNOWN_OUTCOME.
    pub(crate) async fn delete(
        &self,
        term: Term,
        revision: Option<Revision>,
        record: wire::ControlRecord,
    ) -> Result<(), Error> {
        let has_log_start = record.log_start.is_some();
        let proposal = match revision {
            None => self.try_push_control(term, record).await?,
            Some(revision) => {
                let (reply, proposed) = oneshot::channel();
                self.push(0, Submission::Deletion { term, revision, record: Box::new(record), reply }).await?;
                proposed.await.map_err(|_| self.replica.not_leader())??
            }
        };
        if has_log_start {
            planted::crash_point("retention-proposed");
        }
        proposal.await.map(drop).map_err(|cause| self.replica.propose_error(&cause, true))
    }

    /// Queues a control entry, waiting while the queue is full. Resolves when the entry is applied locally.
    pub(crate) fn propose_control(
        &self,
        term: Term,
        record: wire::ControlRecord,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send + use<> {
        let sender = self.sender.clone();
        async move {
            let stopped = || ProposeError::Stopped("the partition is shutting down".into());
            let (reply, proposed) = oneshot::channel();
            let submission = Submission::Control { term, record: Box::new(record), reply };
            sender.send(submission).await.map_err(|_| stopped())?;
            proposed.await.map_err(|_| stopped())??.await
        }
    }
}
