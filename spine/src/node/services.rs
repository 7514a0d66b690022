//! What partitions need from the rest of the node, including writes to other partitions that may be led by any node.

use std::sync::{Arc, Weak};

use arqon_proto::{Batch, Judged, LeaseKey, NodeId, PartitionId, wire};
use futures_util::future::BoxFuture;
use wire::metadata_command::Command;

use crate::{
    cluster::Health,
    error::{Error, Why, error},
    metadata::{BoundPolicies, Meant, replay_spec},
    operators::Operators,
    panics::contained,
    partition::{Ahead, Derived, Services},
    policies::Policies,
    routing::{
        Router,
        forward::{derive, produce_anywhere},
        statuses::PartitionStatuses,
    },
    state::Before,
};

pub(super) struct NodeServices {
    /// Weak, because the router owns the partitions.
    pub router: Weak<Router>,
    pub operators: Arc<Operators>,
    pub policies: Arc<Policies>,
    pub health: Arc<Health>,
    pub ahead: Ahead,
}

fn running(router: &Weak<Router>) -> Result<Arc<Router>, Error> {
    router.upgrade().ok_or_else(|| error(Why::Overloaded, "the node is shutting down"))
}

impl Services for NodeServices {
    fn lease_keys(&self) -> Arc<[LeaseKey]> {
        self.router.upgrade().map(|router| router.metadata.published().lease_keys.clone()).unwrap_or_default()
    }

    fn node_client_address(&self, node: NodeId) -> Option<String> {
        self.router.upgrade()?.client_address(node)
    }

    fn partition_count(&self, tenant: &str, topic: &str) -> Option<u32> {
        let published = self.router.upgrade()?.metadata.published();
        published.state.topic(tenant, topic).map(|topic| topic.partitions.len() as u32)
    }

    fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error> {
        running(&self.router)?.metadata.published().state.check_claims(claims)
    }

    fn produce_routed(
        &self,
        tenant: String,
        request: wire::Produce,
        batch: Batch,
    ) -> BoxFuture<'static, Result<wire::Produced, Error>> {
        let router = self.router.clone();
        Box::pin(async move { produce_anywhere(&*running(&router)?, tenant, request, batch).await })
    }

    fn is_edge_open(&self, edge: u64) -> Result<bool, Error> {
        running(&self.router)?.metadata.published().state.is_edge_open(edge)
    }

    fn derive(
        &self,
        tenant: String,
        target: wire::EdgeTarget,
        partition: u32,
        before: Before,
        batch: Batch,
    ) -> BoxFuture<'static, Result<Derived, Error>> {
        let router = self.router.clone();
        Box::pin(async move { derive(&*running(&router)?, &tenant, &target, partition, before, batch).await })
    }

    fn now_ms(&self) -> u64 {
        self.health.now_ms()
    }

    fn times_ms(&self) -> (u64, u64) {
        self.health.times_ms()
    }

    fn ahead(&self) -> &Ahead {
        &self.ahead
    }

    fn storage_refusal(&self, nodes: &[NodeId]) -> Option<String> {
        self.health.storage_refusal(nodes)
    }

    fn is_topic_gone(&self, tenant: &str, topic: &str, topic_id: &[u8]) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        // Check only the topic id, not a partition.
        let expected = Meant { topic_id, partition: u32::MAX, recoveries: 0 };
        let checked = router.metadata.published().state.check_expected(tenant, topic, expected);
        checked.is_err_and(|error| error.why == Why::TopicRecreated)
    }

    fn tell_replay(
        &self,
        replay: Arc<wire::ReplayState>,
        part: wire::ReplayPart,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let spec = replay_spec(&replay);
        let command = wire::FinishReplayPartCommand {
            tenant: spec.tenant.clone(),
            name: spec.name.clone(),
            number: replay.number,
            part: Some(part),
            time_ms: self.health.now_ms(),
        };
        let router = self.router.clone();
        Box::pin(async move { running(&router)?.metadata.submit(Command::FinishReplayPart(command)).await })
    }

    fn keeps_artifacts(&self, tenant: &str, topic: &str, named_in: &str) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        let published = router.metadata.published();
        let Some(keeper) = published.state.topic(tenant, topic) else { return false };
        let named = published.state.topics_with_artifacts(tenant, &keeper.config.artifacts_of);
        named.is_ok_and(|named| named.iter().any(|topic| topic.config.name == named_in))
    }

    fn artifacts_needed_ms(&self, tenant: String, jobs: String) -> BoxFuture<'static, Result<Option<u64>, Error>> {
        let (router, operators) = (self.router.clone(), self.operators.clone());
        Box::pin(async move {
            let statuses = PartitionStatuses { router: running(&router)?, operators };
            contained(statuses.artifacts_needed_ms(&tenant, &jobs)).await
        })
    }

    fn policies(&self, tenant: &str, topic: &str) -> Option<BoundPolicies> {
        self.router.upgrade()?.metadata.published().state.policies_for(tenant, topic)
    }

    fn judge(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, Judged> {
        let policies = self.policies.clone();
        Box::pin(async move { policies.judge(policy, topic, batch).await })
    }

    fn watch(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        partition: PartitionId,
        batch: Batch,
    ) {
        self.policies.clone().watch(policy, topic, partition, batch);
    }

    fn tell_verdicts(&self, tenant: &str, verdicts: Vec<wire::Verdicts>) {
        self.policies.verdicts.record_all(tenant, verdicts);
    }

    fn clock_is_sound(&self) -> bool {
        !self.health.is_clock_skewed()
    }
}
