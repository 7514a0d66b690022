//! Policy evaluation for writes to this partition, followed by the check of the topic's schemas.
//!
//! Batches are evaluated concurrently while they wait in the submission queue, and are still proposed in order.
//! Records that the broker writes about jobs and policies are exempt, except for retried jobs.

use std::sync::Arc;

use arqon_proto::{
    Batch, BatchVerdict, TopicClass, limits, policy_fingerprint,
    wire::{PolicyState, Produce, Verdicts},
};
use arqon_spine_core::{
    bound_policies::BoundPolicies,
    error::{Error, invalid},
};
use futures_util::future::OptionFuture;
use tokio::task::JoinHandle;

use super::{quarantine::Quarantine, schemas::SchemaCheck};
use crate::{Replica, error::overloaded};

/// Who writes a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    Client,
    /// The broker itself, writing about a job or a policy.
    Broker,
    /// A circuit.
    Edge,
}

/// An evaluation in progress.
pub(crate) struct Evaluation {
    /// `None` if there are only schemas to check.
    policy: Option<Arc<PolicyState>>,
    /// The policy's verdict, and whether the batch that it allows fits the schemas.
    outcome: JoinHandle<(BatchVerdict, Result<(), Error>)>,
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

    /// Starts evaluating the topic's policies and schemas on the batch of `request`, if it has any.
    pub(super) fn start(&self, batch: &Batch, author: Author, request: &Produce) -> Option<Evaluation> {
        let replica = &self.replica;
        if author == Author::Broker && replica.class != TopicClass::Jobs {
            return None;
        }
        let policy = self.policy_to_enforce(batch, &request.judged_by);
        let schemas = SchemaCheck::new(replica, author, &request.outcomes);
        if policy.is_none() && schemas.is_none() {
            return None;
        }
        let batch = batch.clone();
        let evaluation =
            policy.clone().map(|policy| replica.services.evaluate(policy, replica.topic.clone(), batch.clone()));
        let outcome = tokio::spawn(async move {
            let verdict = OptionFuture::from(evaluation).await.unwrap_or_default();
            // A policy may have changed the payloads.
            let check = schemas.map(|schemas| schemas.run(verdict.batch.clone().unwrap_or(batch)));
            (verdict, OptionFuture::from(check).await.unwrap_or(Ok(())))
        });
        Some(Evaluation { policy, outcome })
    }

    /// Starts any shadow evaluation. Returns the enforcing policy, unless it is the one that a Shield has evaluated.
    fn policy_to_enforce(&self, batch: &Batch, evaluated_policy: &str) -> Option<Arc<PolicyState>> {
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
        enforcing.filter(|policy| evaluated_policy.is_empty() || evaluated_policy != policy_fingerprint(policy))
    }

    /// Waits for the evaluation and returns the batch to write.
    ///
    /// # Errors
    /// POLICY_BLOCKED with the offending events; OVERLOADED if the policy engine is busy or failed.
    pub(super) async fn finish(&self, evaluation: Evaluation, batch: Batch) -> Result<(Batch, Vec<Verdicts>), Error> {
        let outcome = evaluation.outcome.await;
        let Some(policy) = evaluation.policy else {
            let (_, fits) = outcome.map_err(|cause| overloaded(format_args!("cannot check the schemas: {cause}")))?;
            return fits.map(|()| (batch, Vec::new()));
        };
        let (verdict, fits) = outcome.unwrap_or_else(|error| {
            tracing::error!(tenant = policy.tenant, policy = policy.name, %error, "the policy engine failed");
            (BatchVerdict::engine_failed("the evaluation ended unexpectedly"), Ok(()))
        });
        let refusal = verdict.refusal(&policy.name);
        let verdicts = verdict.verdicts.into_iter();
        let verdicts: Vec<_> = verdicts.map(|verdicts| self.with_location(verdicts)).collect();
        if let Some(refusal) = refusal {
            self.replica.services.record_verdicts(&self.replica.topic.tenant, verdicts);
            return Err(refusal.into());
        }
        fits?;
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
        let Some(evaluation) = self.start(&batch, Author::Edge, &Produce::default()) else { return Ok(batch) };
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
