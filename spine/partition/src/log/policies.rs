//! Policy evaluation for writes to this partition, followed by the check of the topic's schemas.
//!
//! Batches are evaluated concurrently while they wait in the submission queue, and are still proposed in order.
//! Records that the broker writes about jobs and policies are exempt, except for retried jobs and answers.

use std::sync::Arc;

use arqon_proto::{
    Batch, BatchVerdict, TopicClass, chain_fingerprint, evaluate_chain, limits,
    wire::{Outcome, PolicyState, Produce, Verdicts},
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
    /// The policies' verdict, the policy that it is attributed to, and whether the allowed batch fits the schemas.
    outcome: JoinHandle<(BatchVerdict, String, Result<(), Error>)>,
}

/// A batch that may not be written.
pub(super) struct Refused {
    pub(super) cause: Error,
    /// The batch with the policies' redactions, which also hold for its quarantined events.
    pub(super) redacted: Option<Box<Batch>>,
}

impl From<Error> for Refused {
    fn from(cause: Error) -> Self {
        Self { cause, redacted: None }
    }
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
        let is_answer = request.outcomes().any(|outcome| outcome == Outcome::Succeeded);
        if author == Author::Broker && replica.class != TopicClass::Jobs && !is_answer {
            return None;
        }
        let policies = self.policies_to_enforce(batch, &request.judged_by);
        self.start_with(batch, policies, SchemaCheck::new(replica, author, &request.outcomes))
    }

    fn start_with(
        &self,
        batch: &Batch,
        policies: Vec<Arc<PolicyState>>,
        schemas: Option<SchemaCheck>,
    ) -> Option<Evaluation> {
        let replica = &self.replica;
        if policies.is_empty() && schemas.is_none() {
            return None;
        }
        let batch = batch.clone();
        let services = replica.services.clone();
        let topic = replica.topic.clone();
        let evaluate = move |policy: Arc<PolicyState>, batch: Batch| services.evaluate(policy, topic.clone(), batch);
        let outcome = tokio::spawn(async move {
            let (verdict, policy) = evaluate_chain(policies, batch.clone(), evaluate).await;
            // A policy may have changed the payloads.
            let check = schemas.map(|schemas| schemas.run(verdict.batch.clone().unwrap_or(batch)));
            (verdict, policy, OptionFuture::from(check).await.unwrap_or(Ok(())))
        });
        Some(Evaluation { outcome })
    }

    /// Starts any shadow evaluations. Returns the enforcing policies, unless a Shield has evaluated exactly those.
    fn policies_to_enforce(&self, batch: &Batch, evaluated: &str) -> Vec<Arc<PolicyState>> {
        let replica = &self.replica;
        let BoundPolicies { enforcing, shadowing } =
            replica.services.policies(&replica.topic.tenant, &replica.topic.name).unwrap_or_default();
        for policy in shadowing {
            replica.services.evaluate_shadow(policy, replica.topic.clone(), replica.partition, batch.clone());
        }
        if !evaluated.is_empty() && evaluated == chain_fingerprint(&enforcing) { Vec::new() } else { enforcing }
    }

    /// Waits for the evaluation and returns the batch to write.
    ///
    /// # Errors
    /// POLICY_BLOCKED with the offending events; OVERLOADED if the policy engine is busy or failed.
    pub(super) async fn finish(&self, evaluation: Evaluation, batch: Batch) -> Result<(Batch, Vec<Verdicts>), Refused> {
        let (verdict, policy, fits) = evaluation.outcome.await.map_err(|error| {
            let topic = &self.replica.topic;
            tracing::error!(tenant = topic.tenant, topic = topic.name, %error, "the check of a batch failed");
            overloaded(format_args!("cannot check the policies and schemas: {error}"))
        })?;
        let refusal = verdict.refusal(&policy);
        let verdicts = verdict.verdicts.into_iter();
        let verdicts: Vec<_> = verdicts.map(|verdicts| self.with_location(verdicts)).collect();
        if let Some(refusal) = refusal {
            self.replica.services.record_verdicts(&self.replica.topic.tenant, verdicts);
            return Err(Refused { cause: refusal.into(), redacted: verdict.batch.map(Box::new) });
        }
        fits?;
        let Some(mut changed) = verdict.batch else { return Ok((batch, verdicts)) };
        changed.set_stamps(batch.stamps);
        if changed.header.batch_size() > limits::BATCH_SIZE_MAX {
            let message = format!(
                "the batch exceeds the size limit after the changes of policy {policy:?}; send fewer records at a time"
            );
            return Err(invalid("batch", message).into());
        }
        Ok((changed, verdicts))
    }

    /// Evaluates the topic's policies on an edge's outputs.
    ///
    /// # Errors
    /// POLICY_BLOCKED with the offending events.
    pub(crate) async fn evaluate_outputs(&self, batch: Batch) -> Result<Batch, Error> {
        self.replica.services.require_usable_metadata()?;
        self.conclude(self.start(&batch, Author::Edge, &Produce::default()), batch).await
    }

    /// Like [`Self::evaluate_outputs`], for the values of recorded steps. The topic's schemas describe only its jobs.
    pub(crate) async fn evaluate_step_values(&self, batch: Batch) -> Result<Batch, Error> {
        self.replica.services.require_usable_metadata()?;
        self.conclude(self.start_with(&batch, self.policies_to_enforce(&batch, ""), None), batch).await
    }

    /// Waits for an evaluation, and records its verdicts.
    async fn conclude(&self, evaluation: Option<Evaluation>, batch: Batch) -> Result<Batch, Error> {
        let replica = &self.replica;
        let Some(evaluation) = evaluation else { return Ok(batch) };
        match self.finish(evaluation, batch.clone()).await {
            Ok((verdict, verdicts)) => {
                replica.services.record_verdicts(&replica.topic.tenant, verdicts);
                Ok(verdict)
            }
            Err(Refused { cause, redacted }) => {
                Err(self.quarantine.store(redacted.as_deref().unwrap_or(&batch), cause).await)
            }
        }
    }

    fn with_location(&self, verdicts: Verdicts) -> Verdicts {
        Verdicts { topic: self.replica.topic.name.clone(), partition: self.replica.partition.0, ..verdicts }
    }
}
