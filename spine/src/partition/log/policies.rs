//! Policy evaluation for writes to this partition.
//!
//! Batches are evaluated concurrently while they wait in the submission queue, and are still proposed in order.
//! Records that the broker writes about jobs and policies are exempt, except for retried jobs.

use std::sync::Arc;

use arqon_proto::{
    Batch, BatchVerdict, TopicClass, limits, policy_fingerprint,
    wire::{PolicyState, Verdicts},
};
use tokio::task::JoinHandle;

use super::quarantine::Quarantine;
use crate::{
    error::{Error, invalid},
    metadata::BoundPolicies,
    partition::Replica,
};

/// Who writes a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    Client,
    /// The broker itself, writing about a job or a policy.
    Broker,
    /// A circuit.
    Edge,
}

/// A policy evaluation in progress.
pub(crate) struct Evaluation {
    policy: Arc<PolicyState>,
    verdict: JoinHandle<BatchVerdict>,
}

/// Applies the topic's policies to the batches that are written to this partition.
pub(crate) struct PolicyGate {
    replica: Arc<Replica>,
    pub(super) quarantine: Quarantine,
}

impl PolicyGate {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { quarantine: Quarantine::new(replica.clone()), replica }
    }

    /// Starts evaluating the topic's policies on a batch, unless there are none or a Shield has already done so.
    /// `evaluated_policy` identifies the policy that the Shield evaluated.
    pub(super) fn start(&self, batch: &Batch, author: Author, evaluated_policy: &str) -> Option<Evaluation> {
        if author == Author::Broker && self.replica.class != TopicClass::Jobs {
            return None;
        }
        let BoundPolicies { enforcing, shadowing } =
            self.replica.services.policies(&self.replica.topic.tenant, &self.replica.topic.name)?;
        if let Some(policy) = shadowing {
            self.replica.services.evaluate_shadow(
                policy,
                self.replica.topic.clone(),
                self.replica.partition,
                batch.clone(),
            );
        }
        let policy = enforcing?;
        if !evaluated_policy.is_empty() && evaluated_policy == policy_fingerprint(&policy) {
            return None;
        }
        let evaluation = self.replica.services.evaluate(policy.clone(), self.replica.topic.clone(), batch.clone());
        Some(Evaluation { policy, verdict: tokio::spawn(evaluation) })
    }

    /// Waits for the evaluation and returns the batch to write.
    ///
    /// # Errors
    /// POLICY_BLOCKED with the offending events; OVERLOADED if the policy engine is busy or failed.
    pub(super) async fn finish(&self, evaluation: Evaluation, batch: Batch) -> Result<(Batch, Vec<Verdicts>), Error> {
        let Evaluation { policy, verdict } = evaluation;
        let verdict = verdict.await.unwrap_or_else(|error| {
            tracing::error!(tenant = policy.tenant, policy = policy.name, %error, "the policy engine failed");
            BatchVerdict::engine_failed("the evaluation ended unexpectedly")
        });
        let refusal = verdict.refusal(&policy.name);
        let verdicts = verdict.verdicts.into_iter();
        let verdicts: Vec<_> = verdicts.map(|verdicts| self.with_location(verdicts)).collect();
        if let Some(refusal) = refusal {
            self.replica.services.record_verdicts(&self.replica.topic.tenant, verdicts);
            return Err(refusal.into());
        }
        let Some(mut changed) = verdict.batch else { return Ok((batch, verdicts)) };
        changed.set_stamps(batch.stamps);
        if changed.header.batch_size() > limits::BATCH_SIZE_MAX {
            let message = format!(
                "the batch exceeds the size limit after the changes of policy {:?}; send fewer records at a time",
                policy.name
            );
            return Err(invalid("batch", message));
        }
        Ok((changed, verdicts))
    }

    /// Evaluates the topic's policies on an edge's outputs.
    ///
    /// # Errors
    /// POLICY_BLOCKED with the offending events.
    pub(crate) async fn evaluate_outputs(&self, batch: Batch) -> Result<Batch, Error> {
        let replica = &self.replica;
        replica.services.require_usable_metadata()?;
        let Some(evaluation) = self.start(&batch, Author::Edge, "") else { return Ok(batch) };
        match self.finish(evaluation, batch.clone()).await {
            Ok((verdict, verdicts)) => {
                replica.services.record_verdicts(&replica.topic.tenant, verdicts);
                Ok(verdict)
            }
            Err(refusal) => Err(self.quarantine.store(&batch, refusal).await),
        }
    }

    fn with_location(&self, verdicts: Verdicts) -> Verdicts {
        Verdicts { topic: self.replica.topic.name.clone(), partition: self.replica.partition.0, ..verdicts }
    }
}
