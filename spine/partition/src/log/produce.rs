//! The produce path: validates a batch, adds broker metadata (stamps) and submits it.

use std::sync::Arc;

use arqon_proto::{
    Batch, TopicClass,
    wire::{self, Durability},
};
use arqon_spine_core::error::{Error, invalid};
use tokio::{sync::oneshot, time::Instant};

use super::{
    Chain, PolicyGate, Submission, SubmitQueue, Submitted, duplicates::DuplicateCheck, submitted::OutcomeContext,
};
use crate::{
    Replica,
    jobs::{admission::check_and_stamp, job_stamps::Submitter},
};

/// Accepts the batches of producers, workers and the broker itself.
pub(crate) struct Writer {
    context: Arc<OutcomeContext>,
    submissions: SubmitQueue,
}

impl Writer {
    pub(crate) fn new(replica: Arc<Replica>, submissions: SubmitQueue, policies: Arc<PolicyGate>) -> Self {
        let duplicates = DuplicateCheck::new(replica.clone());
        Self { context: Arc::new(OutcomeContext { replica, duplicates, policies }), submissions }
    }

    /// Validates a batch and queues it. Batches are proposed in call order, and the outcome need not be awaited before
    /// the next call.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR for an invalid batch or lease token; OVERLOADED when the submission queue is full.
    /// Nothing was written in any of these cases.
    pub(crate) fn submit(
        &self,
        submitter: Submitter<'_>,
        request: wire::Produce,
        mut batch: Batch,
        chain: Option<Chain>,
    ) -> Result<Submitted, Error> {
        let replica = &self.context.replica;
        let term = replica.require_leader_with_quorum()?;
        if replica.class != TopicClass::System {
            replica.services.require_usable_metadata()?;
        }
        let durability =
            Durability::try_from(request.durability).map_err(|_| invalid("durability", "unknown durability level"))?;
        if !batch.stamps.is_empty() {
            return Err(invalid("stamps", "stamps are set by the broker; send the batch without them"));
        }
        let author = submitter.author();
        let stamps = check_and_stamp(replica, &mut batch, &request, submitter)?;
        let size = batch.header.batch_size();
        let (reply, proposed) = oneshot::channel();
        let submitted = Submitted {
            context: self.context.clone(),
            author,
            term,
            started: Instant::now(),
            durability,
            batch: batch.clone(),
            stamps: stamps.clone(),
            proposed,
        };
        self.submissions.reserve(size)?;
        let partition_count = request.partition_count;
        let evaluation = self.context.policies.start(&batch, author, &request);
        self.submissions.try_push(
            size,
            Submission::Data { batch, stamps, partition_count, evaluation, predecessor: None, chain, reply },
        )?;
        Ok(submitted)
    }

    /// Assigns an unused epoch to a starting or restarting producer.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR for an invalid producer id, or a topic that producers cannot write to.
    pub(crate) fn open_producer(&self, request: &wire::Produce) -> Result<wire::Produced, Error> {
        let replica = &self.context.replica;
        let term = replica.require_leader_with_quorum()?;
        let id = <[u8; 16]>::try_from(&request.producer_id[..]).ok().filter(|id| *id != [0; 16]);
        let Some(id) = id else {
            return Err(invalid("producer_id", "a producer id must be a non-zero UUID of 16 bytes"));
        };
        if matches!(replica.class, TopicClass::Results | TopicClass::Dead) {
            return Err(invalid("producer_id", "results are deduplicated by job, so they must not have a producer id"));
        }
        let now_ms = replica.services.now_ms();
        let epoch = replica.with_in_flight(term, |state, in_flight| in_flight.open(state, id, now_ms));
        let Some(producer_epoch) = epoch else {
            return Err(invalid("producer_id", "the producer has used up its epochs; use a new producer id"));
        };
        Ok(wire::Produced { producer_epoch, ..Default::default() })
    }
}
