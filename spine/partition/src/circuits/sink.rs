//! Writes the outputs of circuit edges to this partition, on the leader.

use std::sync::Arc;

use arqon_proto::{Batch, Offset, TopicClass, decode_stamps, wire, wire::Stamps};
use arqon_spine_core::{
    error::{Error, bad_batch, invalid},
    state::{Inherited, OutOfSequence, Predecessor, Rejection},
};
use tokio::{
    sync::oneshot,
    time::{Duration, Instant, timeout_at},
};

use crate::{
    Replica,
    error::{overloaded, unknown_outcome},
    jobs::job_stamps,
    log::{NotProposed, PolicyGate, Submission, SubmitQueue},
    spans,
};

/// How long an out-of-order batch waits for its predecessor.
const REORDER_TIMEOUT: Duration = Duration::from_millis(100);

/// The result of writing an edge's outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Derived {
    /// The outputs were written, starting at this offset.
    Written(Offset),
    /// The outputs are out of sequence and were not written.
    Rejected(OutOfSequence),
}

/// Accepts the outputs of the edges that target this partition.
pub(crate) struct EdgeSink {
    replica: Arc<Replica>,
    submissions: SubmitQueue,
    policies: Arc<PolicyGate>,
}

impl EdgeSink {
    pub(crate) fn new(replica: Arc<Replica>, submissions: SubmitQueue, policies: Arc<PolicyGate>) -> Self {
        Self { replica, submissions, policies }
    }

    /// Writes one edge's outputs from one source partition, if they directly follow those already stored.
    ///
    /// # Errors
    /// As for any other write. An error does not say whether the outputs were in sequence.
    pub(crate) async fn write(&self, mut before: Predecessor, mut batch: Batch) -> Result<Derived, Error> {
        let replica = &self.replica;
        let started = Instant::now();
        replica.require_leader()?;
        let mut stamps = self.check_outputs(&batch)?;
        job_stamps::stamp_outputs(replica, &mut batch, &mut stamps)?;
        let stamps = Arc::new(stamps);
        if !replica.services.is_edge_open(stamps.sources[0].edge_id)? {
            return Ok(Derived::Rejected(OutOfSequence::Closed));
        }
        if let Some(end) = self.inherited_end(&stamps.sources[0])? {
            if stamps.stamps.first().is_some_and(|first| first.offset < end) {
                return Ok(Derived::Rejected(OutOfSequence::Known(end)));
            }
            before.is_first |= before.previous <= end;
        }
        let batch = self.policies.evaluate_outputs(spans::continue_traces(replica, batch)).await?;
        let mut readable = replica.group.readable();
        let mut edge_batches = self.submissions.watch_edge_batches();
        loop {
            readable.borrow_and_update();
            edge_batches.borrow_and_update();
            let size = batch.header.batch_size();
            self.submissions.reserve(size)?;
            let (reply, proposed) = oneshot::channel();
            let stamps = Some(stamps.clone());
            let predecessor = Some(before);
            let submission = Submission::Data {
                batch: batch.clone(),
                stamps,
                partition_count: 0,
                evaluation: None,
                predecessor,
                chain: None,
                reply,
            };
            self.submissions.try_push(size, submission)?;
            match proposed.await.map_err(|_| unknown_outcome("the partition is shutting down"))? {
                Ok(proposed) => {
                    let applied = proposed.applied().await.map_err(|cause| replica.propose_error(&cause, true))?;
                    replica.metrics.count_produced(&batch, started);
                    spans::record_stored(replica, &batch, applied.base_offset, started);
                    return Ok(Derived::Written(applied.base_offset));
                }
                // This batch may have overtaken its predecessor.
                Err(NotProposed::Rejected(Rejection::OutOfSequence(OutOfSequence::Lost(_))))
                    if !before.is_first && Instant::now() < started + REORDER_TIMEOUT =>
                {
                    // Either way it is tried again.
                    let _ = timeout_at(started + REORDER_TIMEOUT, edge_batches.changed()).await;
                }
                Err(NotProposed::Rejected(Rejection::OutOfSequence(reason))) => return Ok(Derived::Rejected(reason)),
                // The in-flight entry that they depend on is either applied soon or lost when this term ends.
                Err(NotProposed::Rejected(Rejection::InFlight)) => {
                    replica.require_leader()?;
                    readable.changed().await.map_err(|_| replica.not_leader())?;
                }
                Err(NotProposed::Rejected(cause)) => return Err(replica.rejection_error(cause)),
                Err(NotProposed::Failed(cause) | NotProposed::Blocked(cause, _)) => return Err(cause),
            }
        }
    }

    /// For a restored edge that has not written here yet: the source offset that its predecessors have reached.
    fn inherited_end(&self, source: &wire::StampSource) -> Result<Option<u64>, Error> {
        let replica = &self.replica;
        if replica.machine.lock().state.derived().has_outputs(source) {
            return Ok(None);
        }
        let Some((edge, recoveries_min)) = replica.services.restored_edge(&replica.topic.tenant, source)? else {
            return Ok(None);
        };
        match replica.machine.lock().state.derived().inherited(&edge, source.partition, recoveries_min) {
            Inherited::Before(end) => Ok(Some(end)),
            Inherited::Pending => Err(overloaded("the edge that this one continues is not closed yet; retry shortly")),
            Inherited::Forgotten => Err(invalid(
                "edge",
                "the target no longer knows which outputs it had before the restore; rename the edge and set \
                 `start: earliest` to start over",
            )),
        }
    }

    /// Checks that a batch holds one edge's outputs from one partition, in order, and returns its stamps.
    fn check_outputs(&self, batch: &Batch) -> Result<Stamps, Error> {
        if !matches!(self.replica.class, TopicClass::Events | TopicClass::Streams | TopicClass::Jobs) {
            return Err(invalid(
                "topic",
                format_args!("{} cannot be the target of a circuit edge", self.replica.topic.name),
            ));
        }
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(|cause| bad_batch(&cause))?;
        let is_one_edge = |stamps: &Stamps| {
            let origin = |source: &wire::StampSource| (source.edge_id, source.partition, source.recoveries);
            let first = stamps.sources.first().map(origin);
            first.is_some_and(|(edge, ..)| edge > 0)
                && stamps.sources.iter().all(|source| Some(origin(source)) == first)
                && stamps.stamps.is_sorted_by(|one, next| one.offset < next.offset)
        };
        stamps
            .filter(is_one_edge)
            .ok_or_else(|| invalid("stamps", "the stamps must come from one edge and one source partition, in order"))
    }
}
