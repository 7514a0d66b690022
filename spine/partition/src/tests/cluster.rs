//! A small cluster: every node has a replica of every partition.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_proto::{
    Batch, BatchBuilder, BatchVerdict, CONSUMER_TOPIC, Compression, DecodeError, GroupId, LeaseKey, NodeId,
    PartitionId, ProducerStamp, Record, ReplicaId, SYSTEM_TENANT, TopicClass, records, wire, wire::ErrorCode,
};
use arqon_raft::{GroupSpec, Host, HostOptions, Seeding};
use arqon_spine_core::{
    bound_policies::BoundPolicies,
    error::{Error, ErrorKind, error},
    state::Predecessor,
};
use arqon_storage::{Identity, Options, Store};
use bytes::Bytes;
use futures_util::future::{BoxFuture, select_all};
use tokio::net::TcpListener;

use crate::{
    Alarms, ClockServices, Derived, JobsPartition, MetadataServices, Partition, PartitionMetrics, PartitionSpec,
    PolicyServices, ReadAhead, RoutingServices, Services, StepSource,
};

pub const JOBS: &str = "a.jobs";
pub const RESULTS: &str = "a.results";
pub const DEAD: &str = "a.jobs.dead";
pub const TABLE: &str = "table";
pub const EVENTS: &str = "a.events";
pub const ARTIFACTS: &str = "a.artifacts";
pub const TENANT: &str = "acme";
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The fake node services that all nodes of a test share. It also routes requests between them.
pub struct Shared {
    pub partitions: Mutex<HashMap<String, Vec<(NodeId, Partition)>>>,
    pub now_ms: AtomicU64,
    /// How far the upper bound on the time is ahead of `now_ms`, as when clocks disagree.
    pub clock_uncertainty_ms: AtomicU64,
    /// How far the held time is behind.
    pub held_back_ms: AtomicU64,
    /// Number of upcoming routed writes that succeed but report an unknown outcome, as if the response were lost.
    pub lost_response_count: AtomicU64,
    pub alarms: Alarms,
    pub read_ahead: ReadAhead,
    pub compaction: crate::NodeCompaction,
    pub fed_size: Arc<std::sync::atomic::AtomicUsize>,
    pub disk_headroom: std::sync::atomic::AtomicI64,
    pub is_unconfirmed: std::sync::atomic::AtomicBool,
    /// Whether disks are nearly full.
    pub is_disk_low: AtomicBool,
    pub is_job_id_memory_full: AtomicBool,
    /// Whether clocks are wrong.
    pub is_clock_wrong: AtomicBool,
    /// Edges that were deleted from the metadata.
    pub closed_edges: Mutex<Vec<u64>>,
    /// The replay progress that leaders have reported.
    pub replay_parts: Mutex<Vec<wire::ReplayPart>>,
}

impl Shared {
    pub async fn leader(&self, topic: &str) -> Partition {
        let replicas = self.partitions.lock().unwrap()[topic].clone();
        let leads = replicas.into_iter().map(|(_, partition)| {
            Box::pin(async move {
                let mut status = partition.group().watch();
                loop {
                    status.borrow_and_update();
                    if partition.replica().leading_term().is_some() {
                        return partition;
                    }
                    // A stopped replica never leads.
                    if status.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
            })
        });
        tokio::time::timeout(TIMEOUT, select_all(leads)).await.expect("a leader in time").0
    }
}

impl ClockServices for Shared {
    fn times_ms(&self) -> (u64, u64) {
        let now_ms = self.now_ms.load(Ordering::Relaxed);
        (now_ms, now_ms + self.clock_uncertainty_ms.load(Ordering::Relaxed))
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn held_time_ms(&self) -> u64 {
        self.now_ms() - self.held_back_ms.load(Ordering::Relaxed)
    }

    fn is_clock_trusted(&self) -> bool {
        !self.is_clock_wrong.load(Ordering::Relaxed)
    }

    fn alarms(&self) -> &Alarms {
        &self.alarms
    }
}

impl RoutingServices for Shared {
    fn leader_statuses(&self, _: &str, _: &str) -> BoxFuture<'static, Vec<wire::PartitionStatus>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    fn next_partition_count(
        &self,
        _: &wire::TopicConfig,
        _: PartitionId,
        _: u32,
        wanted: u32,
    ) -> BoxFuture<'static, Option<u32>> {
        Box::pin(std::future::ready(Some(wanted)))
    }

    fn node_client_address(&self, node: NodeId) -> Option<String> {
        Some(format!("node-{node}:7700"))
    }

    fn produce_routed(
        &self,
        tenant: String,
        request: wire::Produce,
        batch: Batch,
    ) -> BoxFuture<'static, Result<wire::Produced, Error>> {
        assert_eq!(tenant, TENANT);
        let replicas = self.partitions.lock().unwrap()[&request.topic].clone();
        let is_lost = self
            .lost_response_count
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1))
            .is_ok();
        Box::pin(async move {
            let leader = replicas.iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            let Some((_, leader)) = leader else {
                return Err(error(ErrorKind::NotLeader(None), ""));
            };
            let produced = leader.produce(request, batch).await;
            if is_lost {
                return Err(error(ErrorKind::UnknownOutcome, ""));
            }
            produced
        })
    }

    fn open_jobs(
        &self,
        _tenant: String,
        topic: String,
        _topic_id: bytes::Bytes,
        _partition: u32,
        offsets: &roaring::RoaringTreemap,
        wait: crate::JobsWait,
    ) -> BoxFuture<'static, Result<roaring::RoaringTreemap, Error>> {
        // During a restart, the topic has no replicas.
        let replicas = self.partitions.lock().unwrap().get(&topic).cloned().unwrap_or_default();
        let offsets = offsets.clone();
        Box::pin(async move {
            let leader = replicas.iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            leader.ok_or_else(|| error(ErrorKind::NotLeader(None), ""))?.1.open_jobs(offsets, wait).await
        })
    }

    fn moved_keys(
        &self,
        _jobs: Arc<wire::TopicConfig>,
        _partition: u32,
        _request: wire::MovedKeysRequest,
    ) -> BoxFuture<'static, Result<wire::MovedKeys, Error>> {
        unreachable!("these queues have one partition")
    }

    fn find_results(
        &self,
        _jobs: Arc<wire::TopicConfig>,
        _partition: u32,
        request: wire::FindResultsRequest,
    ) -> BoxFuture<'static, Result<wire::FoundResults, Error>> {
        let replicas = self.partitions.lock().unwrap().get(RESULTS).cloned().unwrap_or_default();
        Box::pin(async move {
            let leader = replicas.iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            leader.ok_or_else(|| error(ErrorKind::NotLeader(None), ""))?.1.find_results(&request).await
        })
    }

    fn derive(
        &self,
        tenant: String,
        target: wire::EdgeTarget,
        partition: u32,
        before: Predecessor,
        batch: Batch,
    ) -> BoxFuture<'static, Result<Derived, Error>> {
        assert_eq!((&tenant[..], partition), (TENANT, 0));
        let replicas = self.partitions.lock().unwrap()[&target.topic].clone();
        Box::pin(async move {
            let leader = replicas.iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            let not_leader = || error(ErrorKind::NotLeader(None), "");
            leader.ok_or_else(not_leader)?.1.derive(before, batch).await
        })
    }

    fn artifacts_needed_ms(&self, artifacts: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<u64>, Error>> {
        assert_eq!(artifacts.artifacts_of, JOBS);
        let first_ms = |topic: &str| {
            // There are none while the cluster restarts.
            let replicas = self.partitions.lock().unwrap().get(topic)?.clone();
            let leader = replicas.into_iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            leader.map(|(_, leader)| leader.full_status().artifacts_ms)
        };
        let reported: Option<Vec<u64>> = [JOBS, RESULTS, DEAD].into_iter().map(first_ms).collect();
        let no_leader = || error(ErrorKind::Overloaded, "");
        let first_ms =
            reported.ok_or_else(no_leader).map(|reported| reported.into_iter().filter(|time_ms| *time_ms > 0).min());
        Box::pin(async { first_ms })
    }

    fn oldest_join(&self, _: Arc<wire::TopicConfig>) -> BoxFuture<'static, Result<Option<(u64, String)>, Error>> {
        let replicas = self.partitions.lock().unwrap().get(JOBS).cloned().unwrap_or_default();
        Box::pin(async move {
            let leader = replicas.iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            let (_, leader) = leader.ok_or_else(|| error(ErrorKind::NotLeader(None), ""))?;
            leader.parts.holds.joins.list().await;
            Ok(leader.joins_status(&[JOBS.to_owned()]).joins_ms.map(|time_ms| (time_ms, JOBS.to_owned())))
        })
    }
}

impl StepSource for Shared {
    fn find_steps<'a>(
        &'a self,
        _tenant: &'a str,
        at: &'a JobsPartition,
        request: wire::FindStepsRequest,
    ) -> BoxFuture<'a, Result<wire::FoundSteps, Error>> {
        let replicas = self.partitions.lock().unwrap().get(&at.topic).cloned().unwrap_or_default();
        Box::pin(async move {
            let leader = replicas.iter().find(|(_, partition)| partition.replica().leading_term().is_some());
            leader.ok_or_else(|| error(ErrorKind::NotLeader(None), ""))?.1.find_steps(&request).await
        })
    }
}

impl PolicyServices for Shared {
    fn policies(&self, _tenant: &str, _topic: &str) -> Option<BoundPolicies> {
        None
    }

    fn evaluate(
        &self,
        _policy: Arc<wire::PolicyState>,
        _topic: Arc<wire::TopicConfig>,
        _batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict> {
        unreachable!("there are no policies")
    }

    fn evaluate_shadow(
        &self,
        _policy: Arc<wire::PolicyState>,
        _topic: Arc<wire::TopicConfig>,
        _partition: PartitionId,
        _batch: Batch,
    ) {
    }

    fn record_verdicts(&self, _tenant: &str, _verdicts: Vec<wire::Verdicts>) {}
}

impl MetadataServices for Shared {
    fn lease_keys(&self) -> Arc<[LeaseKey]> {
        keys()
    }

    fn partition_count(&self, _tenant: &str, topic: &str) -> Option<u32> {
        self.partitions.lock().unwrap().contains_key(topic).then_some(1)
    }

    fn has_questions(&self, _tenant: &str, _topic: &str) -> bool {
        false
    }

    fn check_claims(&self, _claims: &wire::LeaseClaims) -> Result<(), Error> {
        Ok(())
    }

    fn has_storage_quota(&self, _tenant: &str) -> bool {
        false
    }

    fn is_edge_open(&self, edge: u64) -> Result<bool, Error> {
        Ok(!self.closed_edges.lock().unwrap().contains(&edge))
    }

    fn require_usable_metadata(&self) -> Result<(), Error> {
        Ok(())
    }

    fn are_settings_confirmed(&self) -> bool {
        !self.is_unconfirmed.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn is_topic_deleted(&self, _tenant: &str, topic: &str, _topic_id: &[u8]) -> bool {
        !self.partitions.lock().unwrap().contains_key(topic)
    }

    fn report_replay_progress(
        &self,
        _replay: Arc<wire::ReplayState>,
        part: wire::ReplayPart,
    ) -> BoxFuture<'static, Result<(), Error>> {
        self.replay_parts.lock().unwrap().push(part);
        Box::pin(async { Ok(()) })
    }

    fn owns_artifacts(&self, _topic: &wire::TopicConfig, artifacts: &str) -> Option<bool> {
        (artifacts == ARTIFACTS).then_some(true)
    }

    fn latency_target(&self, _tenant: &str, _operator_type: &str, version: &str) -> Option<Duration> {
        (version == "slow").then_some(Duration::ZERO)
    }
}

impl Services for Shared {
    fn quotas(&self, _tenant: &str) -> Arc<arqon_spine_core::tenants::Tenant> {
        Arc::default()
    }

    fn fed_size(&self) -> Arc<std::sync::atomic::AtomicUsize> {
        self.fed_size.clone()
    }

    fn compaction(&self) -> &crate::NodeCompaction {
        &self.compaction
    }

    fn disk_headroom(&self, _: &[NodeId]) -> i64 {
        self.disk_headroom.load(std::sync::atomic::Ordering::Relaxed)
    }

    fn read_ahead(&self) -> &ReadAhead {
        &self.read_ahead
    }

    fn job_id_rejection(&self, _nodes: &[NodeId]) -> Option<String> {
        self.is_job_id_memory_full.load(Ordering::Relaxed).then(|| "the node is full".to_owned())
    }

    fn storage_rejection(&self, nodes: &[NodeId]) -> Option<String> {
        assert!(!nodes.is_empty(), "a leader knows its voters");
        self.is_disk_low.load(Ordering::Relaxed).then(|| "the disk is nearly full".to_owned())
    }
}

pub fn keys() -> Arc<[LeaseKey]> {
    Arc::new([LeaseKey::new(1, &[1; 32]), LeaseKey::new(2, &[2; 32])])
}

pub struct Cluster {
    pub shared: Arc<Shared>,
    pub hosts: Vec<Host>,
    pub metrics: Arc<PartitionMetrics>,
    dirs: Vec<tempfile::TempDir>,
    facts: fn(wire::TopicConfig) -> PartitionSpec,
}

impl Cluster {
    pub async fn start(node_count: u64) -> Self {
        Self::start_with(node_count, facts).await
    }

    pub async fn start_with(node_count: u64, facts: fn(wire::TopicConfig) -> PartitionSpec) -> Self {
        let shared = Arc::new(Shared {
            partitions: Mutex::default(),
            now_ms: AtomicU64::new(1_000_000),
            clock_uncertainty_ms: AtomicU64::new(0),
            held_back_ms: AtomicU64::new(0),
            lost_response_count: AtomicU64::new(0),
            alarms: Alarms::default(),
            read_ahead: ReadAhead::start(true).unwrap(),
            compaction: Default::default(),
            fed_size: Default::default(),
            disk_headroom: i64::MAX.into(),
            is_unconfirmed: false.into(),
            is_disk_low: AtomicBool::new(false),
            is_job_id_memory_full: AtomicBool::new(false),
            is_clock_wrong: AtomicBool::new(false),
            closed_edges: Mutex::default(),
            replay_parts: Mutex::default(),
        });
        tokio::spawn(Alarms::run(shared.clone()));
        let dirs = (0..node_count).map(|_| tempfile::tempdir().unwrap()).collect();
        let mut cluster = Self { shared, hosts: Vec::new(), metrics: Arc::default(), dirs, facts };
        cluster.open().await;
        cluster
    }

    async fn open(&mut self) {
        let nodes: Vec<_> = (1..=self.dirs.len() as u64).map(NodeId).collect();
        let mut addresses = Vec::new();
        for (node, dir) in nodes.iter().zip(&self.dirs) {
            let peer_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push((*node, peer_listener.local_addr().unwrap().to_string()));
            let identity = Identity { cluster: "test".into(), node: *node };
            let store = Store::open(dir.path(), identity, Options::default()).unwrap();
            let secret = vec![7; 32];
            self.hosts.push(Host::start(
                HostOptions {
                    node: *node,
                    cluster: "test".into(),
                    secret,
                    alternate_secret: None,
                    tls: None,
                    peer_listener,
                },
                store,
            ));
        }
        for host in &self.hosts {
            host.set_peers(addresses.clone());
        }
        for (group, name) in (1..).zip([JOBS, RESULTS, DEAD, EVENTS, CONSUMER_TOPIC, ARTIFACTS, TABLE]) {
            let replica_of = |node: NodeId| ReplicaId(group * 10 + node.0);
            let initial: Vec<_> = nodes.iter().map(|node| (replica_of(*node), *node)).collect();
            for (node, host) in nodes.iter().zip(&self.hosts) {
                let spec = GroupSpec {
                    group: GroupId(group),
                    replica: replica_of(*node),
                    initial: initial.clone(),
                    nodes: nodes.iter().copied().collect(),
                    may_create: true,
                    seed: Seeding::None,
                    first: node.0 == 1,
                    followers_act: false,
                    owner: "test".to_owned(),
                };
                let facts = (self.facts)(topic(name));
                let services = self.shared.clone();
                let metrics = self.metrics.clone();
                let partition = Partition::open(host, spec, facts, PartitionId(0), services, metrics).await.unwrap();
                self.shared.partitions.lock().unwrap().entry(name.into()).or_default().push((*node, partition));
            }
        }
    }

    pub async fn leader(&self, topic: &str) -> Partition {
        self.shared.leader(topic).await
    }

    pub fn replicas(&self, topic: &str) -> Vec<Partition> {
        self.shared.partitions.lock().unwrap()[topic].iter().map(|(_, partition)| partition.clone()).collect()
    }

    /// Stops everything and opens it again from the disks.
    pub async fn restart(&mut self) {
        let partitions = std::mem::take(&mut *self.shared.partitions.lock().unwrap());
        for (_, partition) in partitions.into_values().flatten() {
            partition.shutdown().await;
        }
        for host in self.hosts.drain(..) {
            host.shutdown().await;
        }
        self.open().await;
    }
}

/// The metadata of a topic with one partition.
pub fn facts(topic: wire::TopicConfig) -> PartitionSpec {
    PartitionSpec {
        archive_id: 0,
        queue: Default::default(),
        schedules: Arc::default(),
        topic: Arc::new(topic),
        topic_id: Bytes::from_static(b"0123456789abcdef"),
        partition_count: 1,
        first_partition_count: 1,
        growth: None,
        recoveries: 0,
        keeps_unworked: false,
        strict_retention: false,
        is_held_by_restore: false,
        restored_end: 0,
        format: arqon_proto::FORMAT_NEWEST,
        edges: Arc::default(),
        replays: Arc::default(),
    }
}

pub fn topic(name: &str) -> wire::TopicConfig {
    let class = TopicClass::of(name);
    wire::TopicConfig {
        tenant: if class == TopicClass::System { SYSTEM_TENANT } else { TENANT }.into(),
        name: name.into(),
        class: class.name().into(),
        partitions: 1,
        attempts_max: 2,
        retention_bytes: if name == TABLE { 0 } else { 1 << 20 },
        compaction: (name == TABLE).then_some(wire::Compaction {
            delay_ms: 3_600_000,
            tombstone_ms: 600_000,
            lag_ms: 0,
        }),
        results_topic: if class == TopicClass::Jobs { RESULTS.into() } else { String::new() },
        artifacts_of: if name == ARTIFACTS { JOBS.into() } else { String::new() },
        ..Default::default()
    }
}

pub fn batch_of(payloads: impl IntoIterator<Item = String>, producer: Option<(u8, u64)>) -> Batch {
    let mut builder = BatchBuilder::new();
    for payload in payloads {
        builder.push(&Record { payload: payload.into(), ..Default::default() }).unwrap();
    }
    let stamp = producer.map(|(id, base_sequence)| ProducerStamp { id: [id; 16], epoch: 0, base_sequence });
    builder.build(Compression::Lz4, stamp)
}

pub fn produce_to(topic: &str) -> wire::Produce {
    wire::Produce { topic: topic.into(), ..Default::default() }
}

pub fn with_tokens(topic: &str, tokens: impl IntoIterator<Item = bytes::Bytes>) -> wire::Produce {
    wire::Produce { lease_tokens: tokens.into_iter().collect(), ..produce_to(topic) }
}

/// Payloads of the batches as text, with their offsets.
pub fn payloads(batches: &[Batch]) -> Vec<(u64, String)> {
    let mut out = Vec::new();
    for batch in batches {
        records(batch, |index, record| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            out.push((offset, String::from_utf8(record.payload.to_vec()).unwrap()));
            Ok::<_, DecodeError>(())
        })
        .unwrap();
    }
    out
}

/// Fetches all committed batches from a partition's leader.
pub async fn drain(partition: &Partition) -> Vec<Batch> {
    let mut out: Vec<Batch> = Vec::new();
    loop {
        let offset = out.last().map_or(0, |batch| batch.header.next_offset().0);
        let request = wire::Fetch { offset, linearizable: true, accepts_gaps: true, ..Default::default() };
        let (_, batches) = partition.fetch(request).await.unwrap();
        if batches.is_empty() {
            return out;
        }
        out.extend(batches);
    }
}

/// An error as a client receives it.
pub trait Received {
    fn to_wire(&self) -> wire::Error;

    fn code(&self) -> ErrorCode {
        self.to_wire().code()
    }
}

impl Received for Error {
    fn to_wire(&self) -> wire::Error {
        self.clone().into()
    }
}

pub fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorCode {
    result.unwrap_err().code()
}
