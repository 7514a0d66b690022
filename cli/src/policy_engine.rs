//! Connects the Overseer (policy engine) to a node, to check events published to topics that have a policy.

use std::sync::Arc;

use arqon_overseer::Court;
use arqon_proto::{Batch, Judged, PolicyError, wire};
use arqon_spine::Judge;
use futures_util::future::BoxFuture;

/// The policy evaluator of one node.
#[derive(Default)]
pub(crate) struct Overseer(Arc<Court>);

impl Judge for Overseer {
    fn judge(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, Judged> {
        let evaluator = self.0.clone();
        Box::pin(async move { evaluator.judge(policy, &topic.name, batch).await })
    }

    fn check(&self, policy: Arc<wire::PolicyState>) -> BoxFuture<'static, Result<(), String>> {
        let loaded = self.load(policy);
        Box::pin(async move { loaded.await.map_err(|error| error.to_string()) })
    }

    fn load(&self, policy: Arc<wire::PolicyState>) -> BoxFuture<'static, Result<(), PolicyError>> {
        let evaluator = self.0.clone();
        Box::pin(async move { evaluator.check(policy).await })
    }
}
