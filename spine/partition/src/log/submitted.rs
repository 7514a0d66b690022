//! Waits for the outcome of a submitted batch and turns it into the producer's response.

use std::{pin::pin, sync::Arc, time::Duration};

use arqon_proto::{
    AUDIT_TOPIC, Batch, Offset, Term, TopicClass,
    wire::{self, Durability, Stamps},
};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    state::{JobsOutcome, Rejection},
};
use prost::Message;
use tokio::{sync::oneshot, time::Instant};

use super::{Author, NotProposed, PolicyGate, duplicates::DuplicateCheck, submit::Proposed};
use crate::jobs::failed_results::count_failed_results;
use crate::{
    Replica,
    error::{overloaded, unknown_outcome},
    metrics::add,
    spans,
};

/// How long a duplicate waits for the original batch that is still in flight.
const DUPLICATE_WAIT: Duration = Duration::from_secs(30);

/// What all submitted batches of a partition need to determine their outcome. It does not keep the proposer running.
pub(super) struct OutcomeContext {
    pub replica: Arc<Replica>,
    pub duplicates: DuplicateCheck,
    pub policies: Arc<PolicyGate>,
}

/// A queued batch. Its outcome can be awaited at any time. Dropping this does not cancel the write.
pub struct Submitted {
    pub(super) context: Arc<OutcomeContext>,
    pub(super) author: Author,
    pub(super) term: Term,
    pub(super) started: Instant,
    pub(super) durability: Durability,
    pub(super) batch: Batch,
    pub(super) stamps: Option<Arc<Stamps>>,
    pub(super) proposed: oneshot::Receiver<Result<Proposed, NotProposed>>,
}

impl Submitted {
    /// Waits until the batch has the requested durability.
    ///
    /// # Errors
    /// NOT_LEADER and OVERLOADED: nothing was written. UNKNOWN_OUTCOME: send the same batch
    /// again. DUPLICATE, OUT_OF_ORDER, UNKNOWN_PRODUCER, PRODUCER_FENCED: the sequences do not
    /// fit what is in the log.
    pub fn outcome(self) -> impl Future<Output = Result<wire::Produced, Error>> {
        self.outcome_with(|| ())
    }

    /// Like [`Self::outcome`]. Calls `on_proposed` once the batch is in the leader's log, where no other can overtake it.
    pub async fn outcome_with(self, on_proposed: impl FnOnce()) -> Result<wire::Produced, Error> {
        let replica = self.context.replica.clone();
        let result = replica.while_quorum_lasts(pin!(self.wait(on_proposed))).await;
        if let Err(cause) = &result {
            match cause.kind {
                ErrorKind::Duplicate(_) => add(&replica.metrics.duplicate_count, 1),
                ErrorKind::Overloaded => add(&replica.metrics.overloaded_count, 1),
                _ => {}
            }
        }
        result.map(|produced| wire::Produced { topic_id: replica.topic_id.clone(), ..produced })
    }

    async fn wait(mut self, on_proposed: impl FnOnce()) -> Result<wire::Produced, Error> {
        let replica = self.context.replica.clone();
        let proposed = match (&mut self.proposed).await {
            Ok(Ok(proposed)) => proposed,
            Ok(Err(NotProposed::Rejected(Rejection::InFlight))) => return Err(self.wait_for_original().await),
            Ok(Err(NotProposed::Rejected(cause))) => return Err(self.rejection_error(cause).await),
            Ok(Err(NotProposed::Failed(cause))) if !cause.blocked().is_empty() => {
                return Err(Box::pin(self.context.policies.quarantine.store(&self.batch, cause)).await);
            }
            Ok(Err(NotProposed::Blocked(cause, redacted))) => {
                return Err(Box::pin(self.context.policies.quarantine.store(&redacted, cause)).await);
            }
            Ok(Err(NotProposed::Failed(cause))) => return Err(cause),
            // The proposer drops what it has not proposed when it ends.
            Err(_) => return Err(replica.not_leader()),
        };
        on_proposed();
        if self.durability == Durability::LeaderReceived {
            self.count_written(proposed.base_offset);
            return Ok(produced(proposed.base_offset, proposed.time_ms, self.durability));
        }
        let applied = proposed.applied().await.map_err(|cause| replica.propose_error(&cause, true))?;
        self.count_written(applied.base_offset);
        let produced = produced(applied.base_offset, applied.time_ms, self.durability);
        if applied.outcome.is_empty() {
            return Ok(produced);
        }
        let outcome = JobsOutcome::decode(applied.outcome).expect("the state machine of this process encoded it");
        Ok(wire::Produced { known: outcome.known, ..produced })
    }

    fn count_written(&self, base_offset: Offset) {
        let replica = &self.context.replica;
        if replica.topic.name != AUDIT_TOPIC {
            replica.metrics.count_produced(&self.batch, self.started);
        }
        spans::record_stored(replica, &self.batch, base_offset, self.started);
        if let (TopicClass::Results, Some(stamps)) = (replica.class, &self.stamps) {
            count_failed_results(replica, self.author, &self.batch, stamps);
        }
    }

    async fn rejection_error(&self, cause: Rejection) -> Error {
        if !self.batch.header.has_producer() {
            return self.context.replica.rejection_error(cause);
        }
        // Boxed to keep this future small: the path is rare, and many batches wait at once.
        Box::pin(self.context.duplicates.rejection_error(&self.batch, self.term, cause)).await
    }

    /// Handles a retry of an in-flight batch: reports it as a duplicate once the original is committed.
    async fn wait_for_original(&self) -> Error {
        let replica = &self.context.replica;
        let mut readable = replica.group.readable();
        let mut status = replica.group.watch();
        let deadline = tokio::time::sleep(DUPLICATE_WAIT);
        tokio::pin!(deadline);
        loop {
            readable.borrow_and_update();
            status.borrow_and_update();
            if replica.leading_term() != Some(self.term) {
                return replica.not_leader();
            }
            let checked = {
                let shared = replica.machine.lock();
                shared.in_flight.check(&shared.state, &self.batch.header, self.stamps.as_deref())
            };
            match checked {
                Err(Rejection::InFlight) => {}
                Err(cause) => return self.rejection_error(cause).await,
                // The first one was not written after all.
                Ok(()) => return overloaded("the first attempt to write this batch failed"),
            }
            tokio::select! {
                _ = readable.changed() => {}
                changed = status.changed() => if changed.is_err() { return replica.not_leader() },
                () = &mut deadline => return unknown_outcome("an earlier write of this batch is still in flight"),
            }
        }
    }
}

fn produced(base_offset: Offset, time_ms: u64, durability: Durability) -> wire::Produced {
    wire::Produced { base_offset: base_offset.0, time_ms, durability: durability.into(), ..Default::default() }
}
