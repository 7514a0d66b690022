//! Evaluates policies on batches for the partitions led here. The API manages the policies themselves.

mod verdicts;

use std::sync::Arc;

use arqon_proto::{
    Batch, BatchVerdict, PartitionId, PolicyError,
    wire::{self, PolicyState},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    extensions::PolicyEngine,
};
use tokio::sync::Semaphore;

use self::verdicts::VerdictLog;
use crate::routing::Router;

/// Maximum number of concurrent batches evaluated only to report their verdicts.
const SHADOW_COUNT_MAX: usize = 64;

/// The error returned by a node that has no policy evaluator.
const NO_ENGINE: &str = "this node's binary has no policy engine";

/// Calls the policy engine that the binary has supplied, and logs its verdicts.
pub struct Policies {
    engine: Option<Arc<dyn PolicyEngine>>,
    pub verdicts: VerdictLog,
    /// Permits for batches that are evaluated only to report their verdicts.
    shadow_permits: Arc<Semaphore>,
}

impl Policies {
    pub fn new(engine: Option<Arc<dyn PolicyEngine>>) -> Self {
        Self { engine, verdicts: VerdictLog::default(), shadow_permits: Arc::new(Semaphore::new(SHADOW_COUNT_MAX)) }
    }

    /// Checks that the engine can run `policy`.
    ///
    /// # Errors
    /// POLICY_BLOCKED: the module is unusable, or there is no engine; OVERLOADED: the engine failed.
    pub async fn load(&self, policy: &Arc<PolicyState>) -> Result<(), Error> {
        let engine = self.engine.as_ref().ok_or_else(|| error(ErrorKind::Blocked(Vec::new()), NO_ENGINE))?;
        engine.load(policy.clone()).await.map_err(|cause| match cause {
            PolicyError::Module(reason) => {
                error(ErrorKind::Blocked(Vec::new()), format!("policy {:?} is unusable: {reason}", policy.name))
                    .about("module")
            }
            PolicyError::Engine(_) => {
                error(ErrorKind::Overloaded, format_args!("cannot load policy {:?}: {cause}", policy.name))
            }
        })
    }

    /// Preloads the policies that are bound now, and those that are bound later, one at a time.
    pub async fn preload_bound(&self, router: &Router) {
        let Some(engine) = &self.engine else { return std::future::pending().await };
        let mut published = router.metadata.watch();
        loop {
            let seen = published.borrow_and_update().clone();
            let (_, bindings) = seen.state.list_policies(None);
            for binding in bindings {
                let names: Vec<_> = binding.policies().collect();
                for name in names {
                    if let Ok(policy) = seen.state.policy(&binding.tenant, name) {
                        engine.preload(policy.clone()).await;
                    }
                }
            }
            if published.wait_for(|next| !next.state.has_same_policies(&seen.state)).await.is_err() {
                return;
            }
        }
    }

    /// Evaluates a policy on a batch, or reports that this node has no evaluator.
    pub async fn evaluate(
        &self,
        policy: Arc<PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BatchVerdict {
        match &self.engine {
            Some(engine) => engine.evaluate(policy, topic, batch).await,
            None => BatchVerdict::unevaluated(&policy, batch.header.record_count, NO_ENGINE),
        }
    }

    /// Evaluates a batch only to report its verdicts. Skips the batch if too many evaluations are in flight.
    pub fn evaluate_shadow(
        self: Arc<Self>,
        policy: Arc<PolicyState>,
        topic: Arc<wire::TopicConfig>,
        partition: PartitionId,
        batch: Batch,
    ) {
        let Ok(permit) = self.shadow_permits.clone().try_acquire_owned() else {
            tracing::debug!(
                topic = topic.name,
                policy = policy.name,
                "skipped the shadow evaluation of a batch: too many are in flight"
            );
            return;
        };
        tokio::spawn(async move {
            let verdict = self.evaluate(policy, topic.clone(), batch).await;
            let located = |verdicts| wire::Verdicts {
                topic: topic.name.clone(),
                partition: partition.0,
                shadow: true,
                ..verdicts
            };
            self.verdicts.record_all(&topic.tenant, verdict.verdicts.into_iter().map(located).collect());
            drop(permit);
        });
    }
}
