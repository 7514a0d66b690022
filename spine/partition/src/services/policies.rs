//! The checks that a batch must pass before it is written.

use std::sync::Arc;

use arqon_proto::{Batch, BatchVerdict, PartitionId, wire};
use arqon_spine_core::bound_policies::BoundPolicies;
use futures_util::future::BoxFuture;

/// Finds a topic's schemas and policies, and evaluates the policies.
pub trait PolicyServices {
    /// The JSON Schemas of a topic, if it has any.
    fn schemas(&self, _topic: &wire::TopicConfig) -> Option<Arc<arqon_spine_core::schemas::TopicSchemas>> {
        None
    }

    /// The policies attached to a topic, if any.
    fn policies(&self, tenant: &str, topic: &str) -> Option<BoundPolicies>;

    /// Evaluates a policy on a batch. The batch must not be written unless the evaluation completes.
    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict>;

    /// Evaluates a policy on a batch only to report the verdicts, without enforcing them.
    fn evaluate_shadow(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        partition: PartitionId,
        batch: Batch,
    );

    /// Publishes policy verdicts to a tenant.
    fn record_verdicts(&self, tenant: &str, verdicts: Vec<wire::Verdicts>);
}
