//! Node metrics in Prometheus text format. Offsets and queue state are read at scrape time.

mod archive;
mod backlogs;
mod cluster;
mod operators;
mod process;
mod rigs;
mod writer;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use arqon_proto::{CLIENT_VERSIONS, PEER_VERSIONS, wire};
use arqon_spine_cluster::{
    audit::AuditLog,
    backup::Backups,
    cluster::{Health, Reports},
    quotas::QuotaMetrics,
    routing::{Router, halted::halted_partitions, statuses::PartitionStatuses},
    stops::Stops,
};
use arqon_spine_core::{
    capacity::Capacity, config::certificates::Certificates, operators::Operators, panics::catch_panic_sync,
    traces::Tracer,
};
use arqon_spine_partition::PartitionMetrics;
use arqon_storage::{LogPosition, Store};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, text},
    metrics::{MetricType, gauge::ConstGauge, info::Info},
    registry::Registry,
};

use self::{backlogs::Backlogs, process::Process, writer::MetricWriter};
use crate::ports::client::metrics::Metrics;

/// The components whose state is read at scrape time.
pub(crate) struct MetricSources {
    /// Version of the binary that runs the node.
    pub program: String,
    pub router: Arc<Router>,
    pub store: Store,
    pub health: Arc<Health>,
    pub reports: Arc<Reports>,
    pub capacity: Arc<Capacity>,
    pub certificates: Option<Arc<Certificates>>,
    pub operators: Arc<Operators>,
    pub stops: Arc<Stops>,
    pub clients: Arc<Metrics>,
    pub partitions: Arc<PartitionMetrics>,
    pub quotas: QuotaMetrics,
    pub tracer: Arc<Tracer>,
    pub audit: Arc<AuditLog>,
    pub backups: Option<Arc<Backups>>,
}

const PREFIX: &str = "arqon";

/// Renders the metrics of a node.
pub(super) struct Exporter {
    registry: Registry,
    statuses: PartitionStatuses,
}

impl Exporter {
    pub(super) fn new(node: MetricSources) -> Self {
        let statuses = PartitionStatuses { router: node.router.clone(), operators: node.operators.clone() };
        Self { registry: registry(node), statuses }
    }

    pub(super) fn statuses(&self) -> &PartitionStatuses {
        &self.statuses
    }

    /// All metrics in the OpenMetrics format. Waits at most a second for other nodes.
    pub(super) async fn render(&self) -> Result<String, fmt::Error> {
        let backlogs = Backlogs::collect(&self.statuses).await;
        let mut rest = Registry::default();
        rest.register_collector(Box::new(Process));
        rest.sub_registry_with_prefix(PREFIX).register_collector(Box::new(backlogs));
        let mut out = String::new();
        text::encode_registry(&mut out, &self.registry)?;
        text::encode(&mut out, &rest)?;
        Ok(out)
    }
}

/// The metrics that can be read without waiting.
fn registry(node: MetricSources) -> Registry {
    let mut registry = Registry::with_prefix(PREFIX);
    node.clients.register(&mut registry);
    node.tracer.register(&mut registry);
    node.audit.register(&mut registry);
    let labels = [
        ("program", node.program.clone()),
        ("peer_protocol", PEER_VERSIONS.to_string()),
        ("client_protocol", CLIENT_VERSIONS.to_string()),
    ];
    registry.register(
        "build",
        "Version of the binary, and the protocol versions that it supports",
        Info::new(labels.to_vec()),
    );
    registry.register_collector(Box::new(node.quotas.clone()));
    registry.register_collector(Box::new(node));
    registry
}

impl fmt::Debug for MetricSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MetricSources")
    }
}

impl Collector for MetricSources {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let mut out = MetricWriter(encoder);
        out.storage(self)?;
        out.partitions(&self.partitions)?;
        out.positions(self)?;
        out.metadata(self)?;
        out.archive(self)?;
        out.health(self)?;
        out.capacity(self)?;
        out.halted(self)?;
        operators::encode(&mut out, self)?;
        cluster::encode(&mut out, &self.router)?;
        out.stops(self)?;
        out.non_idempotent_jobs(self)?;
        out.gauge("operators_live", "Worker instances with a recent heartbeat", self.operators.live_count() as i64)
    }
}

type PartitionLabels = [(&'static str, String); 3];

impl MetricWriter<'_> {
    fn storage(&mut self, node: &MetricSources) -> fmt::Result {
        let metrics = node.store.metrics();
        self.counter("log_appended_entries", "Entries appended to logs", &metrics.appended_count)?;
        self.counter("log_written_bytes", "Bytes of entries written to segments", &metrics.written_size)?;
        self.counter("log_flushes", "Flush groups made durable", &metrics.flush_count)?;
        self.counter("log_segments_created", "Segments created", &metrics.roll_count)?;
        self.counter(
            "log_segments_recycled",
            "Segments created by reusing the file of a purged segment",
            &metrics.recycled_count,
        )?;
        self.gauge("log_cache_bytes", "Memory used by recent entries", load(&metrics.recent_size))?;
        self.gauge("log_pool_bytes", "Size of purged segment files kept for reuse", load(&metrics.pool_size))?;
        self.counter("log_damaged_reads", "Reads that hit damaged entries", &metrics.damaged_read_count)?;
        self.gauge("log_damage", "Ranges of damaged entries that are not repaired yet", load(&metrics.damage_count))?;
        self.counter("log_damage_found", "Ranges of damaged entries found", &metrics.damage_found_count)?;
        self.counter("log_damage_repaired", "Ranges of damaged entries repaired", &metrics.repaired_count)?;
        self.counter("log_erase_failures", "Failed attempts to erase expired events", &metrics.erase_failure_count)?;
        self.counter("log_scrubbed_bytes", "Bytes checked by the scrubber", &metrics.scrubbed_size)?;
        self.counter("log_scrub_rounds", "Scrubber passes over all segments", &metrics.scrub_round_count)?;
        self.gauge("log_queue_entries", "Entries waiting to be flushed", load(&metrics.queue_depth))?;
        self.gauge("log_queue_bytes", "Bytes waiting to be flushed", load(&metrics.queue_size))?;
        self.gauge("log_poisoned", "Logs closed for writing by a failed write or sync", load(&metrics.poisoned_count))?;
        self.histogram(
            "log_flush",
            "Time from the write of a flush group to the end of its fdatasync",
            &metrics.flush_latency,
        )?;
        self.histogram(
            "log_append",
            "Time from the first append of a flush group to the end of its fdatasync",
            &metrics.append_latency,
        )
    }

    fn health(&mut self, node: &MetricSources) -> fmt::Result {
        let health = &node.health;
        let space = health.space();
        let ids = &health.job_id_memory;
        self.gauge("job_id_memory_bytes", "Memory that the job ids of all replicas take", ids.size() as i64)?;
        self.gauge("job_id_memory_limit_bytes", "Job id memory at which new ids are refused", ids.size_max() as i64)?;
        let size = |size: u64| i64::try_from(size).unwrap_or(i64::MAX);
        self.gauge("disk_free_bytes", "Free space on the disk of the data directory", size(space.free_size))?;
        self.gauge(
            "disk_reserve_bytes",
            "Free disk space below which new records are rejected",
            size(space.reserve_size),
        )?;
        let help = "Expiry time of this node's TLS certificate, in Unix seconds; no value without TLS";
        let expiry = self.0.encode_descriptor("certificate_expiry_timestamp_seconds", help, None, MetricType::Gauge)?;
        if let Some(expires_at) = node.certificates.as_ref().and_then(|certificates| certificates.expires_at()) {
            ConstGauge::new(size(expires_at)).encode(expiry)?;
        }
        self.gauge(
            "token_keys_lacking",
            "Token keys that most nodes have and this node lacks",
            health.token_keys.lacking() as i64,
        )?;
        self.time_gauge(
            "clock_skew",
            "How far this node's clock is ahead of the cluster median",
            health.clock.skew_ms(),
        )?;
        self.gauge(
            "clock_off",
            "1 while clock skew makes this node give up leadership",
            health.clock.is_skewed().into(),
        )?;
        let held_back_ms = health.clock.doubt().map_or(0, |doubt| size(doubt.clock_ms) - size(doubt.held_ms));
        let help = "After a suspected clock jump: how far the clock is ahead of the held time, which expiry uses";
        self.gauge("clock_doubt_seconds", help, held_back_ms / 1_000)?;
        let problems = node.reports.problems().map(|(kind, lines)| ([("kind", kind)], lines.len()));
        self.gauges("problems", "Problems of this node, as `arqon cluster status` lists them", problems)?;
        self.time_gauge("clock_lateness", "How late the last clock check started", size(health.lateness_ms()))
    }

    fn capacity(&mut self, node: &MetricSources) -> fmt::Result {
        let capacity = &node.capacity;
        let gauges = [
            ("replicas", "Partition replicas placed on this node", capacity.replica_count()),
            ("replicas_max", "Partition replicas that this node can hold", capacity.replica_limit().count),
            ("connections_max", "Maximum number of client connections", capacity.clients.count_max()),
            ("log_open_files", "File descriptors held by logs", capacity.log_file_count()),
        ];
        gauges
            .into_iter()
            .try_for_each(|(name, help, value)| self.gauge(name, help, value.try_into().unwrap_or(i64::MAX)))
    }

    fn halted(&mut self, node: &MetricSources) -> fmt::Result {
        let mut halted = halted_partitions(&node.router);
        halted.retain(|halted| !halted.reason.starts_with(arqon_raft::DIVERGED));
        self.gauge("replicas_stopped", "Local replicas stopped by a panic", halted.len() as i64)?;
        let help = "1 for each partition that a panic has stopped on this node";
        let mut encoder = self.0.encode_descriptor("partition_stopped", help, None, MetricType::Gauge)?;
        for halted in halted {
            let labels: PartitionLabels =
                [("tenant", halted.tenant), ("topic", halted.topic), ("partition", halted.partition.to_string())];
            ConstGauge::new(1_i64).encode(encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn partitions(&mut self, metrics: &PartitionMetrics) -> fmt::Result {
        self.counter("produce_batches", "Batches committed", &metrics.batch_count)?;
        self.counter("produce_records", "Records committed", &metrics.record_count)?;
        self.counter("produce_bytes", "Bytes committed", &metrics.batch_size)?;
        self.counter("produce_duplicates", "Batches rejected as duplicates", &metrics.duplicate_count)?;
        self.counter("schema_refusals", "Events that did not fit a JSON Schema", &metrics.schema_refusal_count)?;
        self.counter("overloaded", "Batches and requests rejected by backpressure", &metrics.overloaded_count)?;
        self.counter("log_read_failures", "Reads of a log that failed with an I/O error", &metrics.read_failure_count)?;
        self.counter("jobs_granted", "Jobs leased to workers", &metrics.granted_count)?;
        self.counter("jobs_redelivered", "Jobs delivered again after an earlier attempt", &metrics.redelivered_count)?;
        self.counter("jobs_expired", "Leases that expired", &metrics.expired_count)?;
        self.counter("jobs_dead", "Jobs moved to a dead-letter topic", &metrics.dead_count)?;
        self.counter("jobs_cancelled", "Jobs that ended by cancellation", &metrics.cancelled_count)?;
        self.counter(
            "jobs_ttl_expired",
            "Jobs whose time to live ended while they waited",
            &metrics.ttl_expired_count,
        )?;
        self.counter(
            "jobs_dropped_unworked",
            "Jobs dropped by retention before any worker processed them",
            &metrics.dropped_unworked_count,
        )?;
        self.counter("compaction_passes", "Compaction passes that this node completed", &metrics.compaction_count)?;
        self.counter("compaction_failures", "Compaction passes that failed", &metrics.compaction_failure_count)?;
        self.counter("compaction_written_bytes", "Bytes that compaction passes appended", &metrics.compaction_size)?;
        self.gauge(
            "jobs_leased",
            "Jobs currently leased on partitions led by this node",
            load_signed(&metrics.leased_count),
        )?;
        self.histogram("produce_commit", "Time from receiving a batch to committing it", &metrics.produce_latency)?;
        self.histogram("work", "Time from a worker's request to the lease of its jobs", &metrics.work_latency)
    }

    fn metadata(&mut self, node: &MetricSources) -> fmt::Result {
        let member_count = node.router.metadata.published().state.nodes().len();
        self.gauge("member_nodes", "Nodes that belong to the cluster, whether up or down", member_count as i64)?;
        let log = node.router.metadata.group().log();
        let after = |position: Option<LogPosition>| position.map_or(0, |position| position.index.0 + 1) as i64;
        self.gauge("metadata_log_start", "Index of the first retained entry of the metadata log", after(log.purged()))?;
        self.gauge("metadata_log_end", "Index after the last entry of the metadata log", after(log.last()))
    }

    fn positions(&mut self, node: &MetricSources) -> fmt::Result {
        let quarantined = node.router.replicas.quarantined().len() as i64;
        self.gauge(
            "replicas_quarantined",
            "Local replicas that are quarantined because their data cannot be trusted",
            quarantined,
        )?;
        let open = node.router.replicas.open();
        // A re-created topic may briefly appear twice; the newer one wins.
        let statuses: BTreeMap<PartitionLabels, wire::PartitionStatus> = open
            .iter()
            .filter_map(|partition| {
                let topic = partition.topic();
                let labels = [
                    ("tenant", topic.tenant.clone()),
                    ("topic", topic.name.clone()),
                    ("partition", partition.partition().to_string()),
                ];
                Some((labels, catch_panic_sync(|| Ok(partition.status())).ok()?))
            })
            .collect();
        let rigs = statuses.iter().filter_map(|(labels, status)| Some((&labels[..2], status.rig.as_ref()?)));
        self.rigs(&rigs.collect::<Vec<_>>())?;
        type Read = fn(&wire::PartitionStatus) -> u64;
        let gauges: [(&str, &str, Read); 5] = [
            ("partition_leader", "1 if this node leads the partition", |status| u64::from(status.leader)),
            ("partition_log_start", "First offset retained", |status| status.log_start),
            ("partition_log_end", "Offset after the last record in the log", |status| status.log_end),
            ("partition_bytes", "Bytes of entries in the local log", |status| status.size),
            ("partition_committed", "Offset after the last committed record (high watermark)", |status| {
                status.committed
            }),
        ];
        for (name, help, read) in gauges {
            let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, status) in &statuses {
                ConstGauge::new(read(status) as i64).encode(encoder.encode_family(labels)?)?;
            }
        }
        type ReadQueue = fn(&wire::QueueStatus) -> u64;
        let queue_gauges: [(&str, &str, ReadQueue); 2] = [
            ("queue_leased", "Jobs currently leased", |queue| queue.leased),
            ("queue_pending", "Jobs waiting for a retry", |queue| queue.pending),
        ];
        for (name, help, read) in queue_gauges {
            let mut encoder = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, status) in &statuses {
                for queue in &status.queues {
                    let [tenant, topic, partition] = labels.clone();
                    let labels = [tenant, topic, partition, ("group", queue.group.clone())];
                    ConstGauge::new(read(queue) as i64).encode(encoder.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}

fn load(value: &AtomicU64) -> i64 {
    i64::try_from(value.load(Ordering::Relaxed)).unwrap_or(i64::MAX)
}

fn load_signed(value: &AtomicI64) -> i64 {
    value.load(Ordering::Relaxed)
}
