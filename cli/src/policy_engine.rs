//! Connects the Overseer (policy engine) to a node, to check events published to topics that have a policy.

use std::sync::Arc;

use arqon_overseer::Evaluator;
use arqon_proto::{Batch, BatchVerdict, PolicyError, wire};
use arqon_spine::PolicyEngine;
use futures_util::future::BoxFuture;

/// The policy evaluator of one node.
#[derive(Default)]
pub(crate) struct Overseer(Arc<Evaluator>);

impl PolicyEngine for Overseer {
    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict> {
        let evaluator = self.0.clone();
        Box::pin(async move { evaluator.evaluate(policy, &topic.name, batch).await })
    }

    fn load(&self, policy: Arc<wire::PolicyState>) -> BoxFuture<'static, Result<(), PolicyError>> {
        let evaluator = self.0.clone();
        Box::pin(async move { evaluator.check(policy).await })
    }

    fn preload(&self, policy: Arc<wire::PolicyState>) -> BoxFuture<'static, ()> {
        let evaluator = self.0.clone();
        Box::pin(async move { evaluator.preload(policy).await })
    }
}
