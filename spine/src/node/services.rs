//! What partitions need from the rest of the node, including writes to other partitions that may be led by any node.

use bytes::Bytes;
use roaring::RoaringTreemap;
use std::{
    sync::{Arc, Weak, atomic::AtomicUsize},
    time::Duration,
};

use arqon_proto::{Batch, BatchVerdict, Compression, LeaseKey, NodeId, PartitionId, wire};
use arqon_spine_cluster::{
    cluster::Health,
    policies::Policies,
    quotas::Quotas,
    routing::{
        Router,
        forward::{derive, produce_anywhere},
        growth::next_partition_count,
        leader_requests::{FindMovedKeys, FindResults, OpenJobs},
        placement,
        statuses::PartitionStatuses,
    },
};
use arqon_spine_core::{
    archive::NodeArchive,
    bound_policies::BoundPolicies,
    error::{Error, ErrorKind, error},
    operators::Operators,
    panics::catch_panic,
    replay_state::replay_spec,
    state::{Predecessor, to_bytes, to_offsets},
    tenants::Tenant,
    traces::Tracer,
};
use arqon_spine_metadata::{ExpectedTopic, Topic};
use arqon_spine_partition::{
    Alarms, ClockServices, Derived, JobsPartition, MetadataServices, NodeCompaction, PolicyServices, ReadAhead,
    RoutingServices, Services, StepSource,
};
use futures_util::future::BoxFuture;
use wire::metadata_command::Command;

/// The node's implementation of the services that partitions call.
pub(super) struct NodeServices {
    /// Weak, because the router owns the partitions.
    pub router: Weak<Router>,
    pub operators: Arc<Operators>,
    pub policies: Arc<Policies>,
    pub health: Arc<Health>,
    pub quotas: Arc<Quotas>,
    pub archive: Option<Arc<NodeArchive>>,
    pub alarms: Alarms,
    pub read_ahead: ReadAhead,
    pub compaction: NodeCompaction,
    pub fed_size: Arc<AtomicUsize>,
    pub tracer: Arc<Tracer>,
}

fn running(router: &Weak<Router>) -> Result<Arc<Router>, Error> {
    router.upgrade().ok_or_else(|| error(ErrorKind::Overloaded, "the node is shutting down"))
}

impl NodeServices {
    fn statuses_of(&self, tenant: &str, topic: &str) -> Option<(PartitionStatuses, Arc<Topic>)> {
        let router = self.router.upgrade()?;
        let topic = router.topic_of(tenant, topic).ok()?;
        Some((PartitionStatuses { router, operators: self.operators.clone() }, topic))
    }
}

impl ClockServices for NodeServices {
    fn now_ms(&self) -> u64 {
        self.health.clock.now_ms()
    }

    fn times_ms(&self) -> (u64, u64) {
        self.health.clock.times_ms()
    }

    fn held_time_ms(&self) -> u64 {
        self.health.clock.held_time_ms()
    }

    fn is_clock_trusted(&self) -> bool {
        self.health.clock.is_trusted()
    }

    fn alarms(&self) -> &Alarms {
        &self.alarms
    }
}

impl RoutingServices for NodeServices {
    fn node_client_address(&self, node: NodeId) -> Option<String> {
        self.router.upgrade()?.client_address(node)
    }

    fn leader_statuses(&self, tenant: &str, topic: &str) -> BoxFuture<'static, Vec<wire::PartitionStatus>> {
        let found = self.statuses_of(tenant, topic);
        Box::pin(async move {
            let Some((statuses, topic)) = found else { return Vec::new() };
            catch_panic(async { Ok(statuses.leader_statuses(&topic).await) }).await.unwrap_or_default()
        })
    }

    fn next_partition_count(
        &self,
        topic: &wire::TopicConfig,
        partition: PartitionId,
        logged: u32,
        wanted: u32,
    ) -> BoxFuture<'static, Option<u32>> {
        let found = self.statuses_of(&topic.tenant, &topic.name);
        Box::pin(async move {
            let (statuses, topic) = found?;
            let next = async { Ok(next_partition_count(&statuses, &topic, partition.0, logged, wanted).await) };
            catch_panic(next).await.unwrap_or_default()
        })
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

    fn derive(
        &self,
        tenant: String,
        target: wire::EdgeTarget,
        partition: u32,
        before: Predecessor,
        mut batch: Batch,
    ) -> BoxFuture<'static, Result<Derived, Error>> {
        let router = self.router.clone();
        let quotas = self.quotas.tenant(&tenant);
        Box::pin(async move {
            let router = running(&router)?;
            router.metadata.require_usable()?;
            let codec = router.metadata.published().state.topic(&tenant, &target.topic).map(|it| it.config.compression);
            batch.compress(codec.map(Compression::of_setting).unwrap_or_default());
            let header = batch.header.clone();
            let write = derive(&router, &tenant, &target, partition, before, batch);
            quotas.write_outputs(header, write, |derived| matches!(derived, Derived::Written(_))).await
        })
    }

    fn open_jobs(
        &self,
        tenant: String,
        topic: String,
        topic_id: Bytes,
        partition: u32,
        offsets: &RoaringTreemap,
        wait: arqon_spine_partition::JobsWait,
    ) -> BoxFuture<'static, Result<RoaringTreemap, Error>> {
        let router = self.router.clone();
        let offsets = to_bytes(offsets);
        Box::pin(async move {
            let router = running(&router)?;
            let state = &router.metadata.published().state;
            // Check only the topic id, not a partition.
            let expected = ExpectedTopic { topic_id: &topic_id, partition: u32::MAX, recoveries: 0 };
            match state.check_expected(&tenant, &topic, expected) {
                Err(cause) if cause.kind == ErrorKind::TopicRecreated => return Ok(RoaringTreemap::new()),
                checked => checked?,
            }
            let topic = router.current_topic(&tenant, &topic)?;
            let placement = placement(&topic, partition)?;
            let request = wire::OpenJobsRequest {
                group: placement.group,
                offsets,
                wait_ms: wait.settlement_ms,
                results_wait_ms: wait.results_ms,
            };
            let open = router.call_at_leader::<OpenJobs>(placement, &request).await?;
            to_offsets(&open, "open jobs").map_err(|cause| error(ErrorKind::Internal, cause))
        })
    }

    fn moved_keys(
        &self,
        jobs: Arc<wire::TopicConfig>,
        partition: u32,
        request: wire::MovedKeysRequest,
    ) -> BoxFuture<'static, Result<wire::MovedKeys, Error>> {
        let router = self.router.clone();
        Box::pin(async move {
            let router = running(&router)?;
            let topic = router.current_topic(&jobs.tenant, &jobs.name)?;
            let placement = placement(&topic, partition)?;
            let request = wire::MovedKeysRequest { group: placement.group, ..request };
            router.call_at_leader::<FindMovedKeys>(placement, &request).await
        })
    }

    fn find_results(
        &self,
        jobs: Arc<wire::TopicConfig>,
        partition: u32,
        request: wire::FindResultsRequest,
    ) -> BoxFuture<'static, Result<wire::FoundResults, Error>> {
        let router = self.router.clone();
        Box::pin(async move {
            let router = running(&router)?;
            let restores = placement(&*router.current_topic(&jobs.tenant, &jobs.name)?, partition)?.restores;
            let results = router.current_topic(&jobs.tenant, &jobs.results_topic)?;
            let placement = placement(&results, partition)?;
            let request = wire::FindResultsRequest { group: placement.group, restores, ..request };
            router.call_at_leader::<FindResults>(placement, &request).await
        })
    }

    fn spread_groups(&self, jobs: &wire::TopicConfig) {
        let Some(router) = self.router.upgrade() else { return };
        let Ok(topic) = router.current_topic(&jobs.tenant, &jobs.name) else { return };
        let statuses = PartitionStatuses { router, operators: self.operators.clone() };
        if topic.partitions.len() > 1 {
            tokio::spawn(async move { statuses.spread_groups(&topic).await });
        }
    }

    fn artifacts_needed_ms(&self, artifacts: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<u64>, Error>> {
        let router = self.router.clone();
        let operators = self.operators.clone();
        Box::pin(async move {
            let statuses = PartitionStatuses { router: running(&router)?, operators };
            // Without the jobs topic it is unknown where its results are.
            statuses.router.current_topic(&artifacts.tenant, &artifacts.artifacts_of)?;
            Ok(catch_panic(statuses.artifact_users(&artifacts)).await?.into_iter().map(|(_, time_ms)| time_ms).min())
        })
    }

    fn oldest_join(&self, topic: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<(u64, String)>, Error>> {
        let router = self.router.clone();
        let operators = self.operators.clone();
        Box::pin(async move {
            let statuses = PartitionStatuses { router: running(&router)?, operators };
            catch_panic(statuses.oldest_join(&topic)).await
        })
    }
}

impl StepSource for NodeServices {
    fn find_steps<'a>(
        &'a self,
        tenant: &'a str,
        at: &'a JobsPartition,
        request: wire::FindStepsRequest,
    ) -> BoxFuture<'a, Result<wire::FoundSteps, Error>> {
        Box::pin(async move { running(&self.router)?.find_steps(tenant, at, request).await })
    }
}

impl PolicyServices for NodeServices {
    fn policies(&self, tenant: &str, topic: &str) -> Option<BoundPolicies> {
        self.router.upgrade()?.metadata.published().state.policies_for(tenant, topic)
    }

    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict> {
        let policies = self.policies.clone();
        Box::pin(async move { policies.evaluate(policy, topic, batch).await })
    }

    fn evaluate_shadow(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        partition: PartitionId,
        batch: Batch,
    ) {
        self.policies.clone().evaluate_shadow(policy, topic, partition, batch);
    }

    fn record_verdicts(&self, tenant: &str, verdicts: Vec<wire::Verdicts>) {
        self.policies.verdicts.record_all(tenant, verdicts);
    }

    fn schemas(&self, topic: &wire::TopicConfig) -> Option<Arc<arqon_spine_core::schemas::TopicSchemas>> {
        self.router.upgrade()?.metadata.published().state.topic(&topic.tenant, &topic.name)?.schemas.clone()
    }
}

impl MetadataServices for NodeServices {
    fn lease_keys(&self) -> Arc<[LeaseKey]> {
        self.router.upgrade().map(|router| router.metadata.published().lease_keys.clone()).unwrap_or_default()
    }

    fn partition_count(&self, tenant: &str, topic: &str) -> Option<u32> {
        let published = self.router.upgrade()?.metadata.published();
        published.state.topic(tenant, topic).map(|topic| topic.partitions.len() as u32)
    }

    fn has_questions(&self, tenant: &str, topic: &str) -> bool {
        let published = self.router.upgrade().map(|router| router.metadata.published());
        published.is_some_and(|it| it.state.topic(tenant, topic).is_some_and(|topic| topic.config.has_questions()))
    }

    fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error> {
        running(&self.router)?.metadata.published().state.check_claims(claims)
    }

    fn restored_edge(
        &self,
        tenant: &str,
        source: &wire::StampSource,
    ) -> Result<Option<(wire::CircuitEdge, u32)>, Error> {
        running(&self.router)?.metadata.published().state.restored_edge(tenant, source)
    }

    fn is_edge_open(&self, edge: u64) -> Result<bool, Error> {
        running(&self.router)?.metadata.published().state.is_edge_open(edge)
    }

    fn has_storage_quota(&self, tenant: &str) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        router.metadata.published().state.quota(tenant).is_some_and(|quota| quota.stored_bytes.is_some())
    }

    fn require_usable_metadata(&self) -> Result<(), Error> {
        running(&self.router)?.metadata.require_usable()
    }

    fn are_settings_confirmed(&self) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        router.metadata.is_confirmed() && router.replicas.configured.is_current(&router.metadata)
    }

    fn is_topic_deleted(&self, tenant: &str, topic: &str, topic_id: &[u8]) -> bool {
        let Some(router) = self.router.upgrade() else { return false };
        // Check only the topic id, not a partition.
        let expected = ExpectedTopic { topic_id, partition: u32::MAX, recoveries: 0 };
        let checked = router.metadata.published().state.check_expected(tenant, topic, expected);
        checked.is_err_and(|error| error.kind == ErrorKind::TopicRecreated)
    }

    fn deleted_recoveries(&self) -> Option<u32> {
        self.router.upgrade()?.metadata.published().state.deleted_recoveries()
    }

    fn report_replay_progress(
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
            time_ms: self.health.clock.now_ms(),
        };
        let router = self.router.clone();
        Box::pin(async move { running(&router)?.metadata.submit(Command::FinishReplayPart(command)).await })
    }

    fn owns_artifacts(&self, topic: &wire::TopicConfig, artifacts: &str) -> Option<bool> {
        let state = &self.router.upgrade()?.metadata.published().state;
        let jobs = &state.topic(&topic.tenant, artifacts)?.config.artifacts_of;
        (!jobs.is_empty()).then(|| state.topics_of_queue(&topic.tenant, jobs).contains(&topic.name))
    }

    fn latency_target(&self, tenant: &str, operator_type: &str, version: &str) -> Option<Duration> {
        let published = self.router.upgrade()?.metadata.published();
        let latency_ms = published.state.operator_version(tenant, operator_type, version)?.slo?.latency_ms;
        (latency_ms > 0).then(|| Duration::from_millis(latency_ms))
    }
}

impl Services for NodeServices {
    fn quotas(&self, tenant: &str) -> Arc<Tenant> {
        self.quotas.tenant(tenant)
    }

    fn fed_size(&self) -> Arc<AtomicUsize> {
        self.fed_size.clone()
    }

    fn compaction(&self) -> &NodeCompaction {
        &self.compaction
    }

    fn disk_headroom(&self, nodes: &[NodeId]) -> i64 {
        self.health.disk_headroom(nodes)
    }

    fn read_ahead(&self) -> &ReadAhead {
        &self.read_ahead
    }

    fn archive(&self) -> Result<Option<&NodeArchive>, arqon_archive::Error> {
        if let (Some(archive), Some(router)) = (&self.archive, self.router.upgrade())
            && let Some(state) = router.metadata.published().state.archive()
        {
            archive.set_sources(&state.sources)?;
        }
        Ok(self.archive.as_deref())
    }

    fn storage_rejection(&self, nodes: &[NodeId]) -> Option<String> {
        self.health.storage_rejection(nodes)
    }

    fn job_id_memory(&self) -> Option<Arc<arqon_spine_core::job_id_memory::JobIdMemory>> {
        Some(self.health.job_id_memory.clone())
    }

    fn job_id_rejection(&self, nodes: &[NodeId]) -> Option<String> {
        self.health.job_id_rejection(nodes)
    }

    fn busy_operators(&self, queue: &wire::TopicConfig) -> Vec<arqon_spine_core::operators::BusyOperator> {
        self.operators.busy(queue)
    }

    fn worker_labels(&self, replay: &wire::ReplaySpec) -> Vec<wire::WorkerLabels> {
        self.operators.worker_labels(replay)
    }

    fn tracer(&self) -> Option<&Tracer> {
        self.tracer.is_enabled().then_some(&*self.tracer)
    }
}
