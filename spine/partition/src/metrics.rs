//! Partition metrics, read by the metrics exporter. Many partitions can share one instance.

mod versions;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use arqon_proto::Batch;
use arqon_storage::Histogram;
use tokio::time::Instant;

use self::versions::VersionMetrics;
pub use self::versions::{RUN_TIME_BOUNDS_MS, VersionCounters, VersionLabels};

/// Counters and histograms of partitions.
#[derive(Debug, Default)]
pub struct PartitionMetrics {
    /// Time from receiving a batch to its commit, or to its submission if the producer asked only for that.
    pub produce_latency: Histogram,
    /// Batches committed.
    pub batch_count: AtomicU64,
    /// Records in them.
    pub record_count: AtomicU64,
    /// Bytes of them, with headers and stamps.
    pub batch_size: AtomicU64,
    /// Batches rejected because they contained duplicates.
    pub duplicate_count: AtomicU64,
    /// Events that did not fit their topic's JSON Schemas.
    pub schema_refusal_count: AtomicU64,
    /// Batches and requests rejected by backpressure.
    pub overloaded_count: AtomicU64,
    /// Reads of a local log that failed with an I/O error.
    pub read_failure_count: AtomicU64,
    /// Jobs leased at this moment on partitions led here.
    pub leased_count: AtomicI64,
    /// Jobs handed out, first attempts and later ones.
    pub granted_count: AtomicU64,
    /// Jobs handed out again after a nack or an expiry.
    pub redelivered_count: AtomicU64,
    /// Leases that expired.
    pub expired_count: AtomicU64,
    /// Jobs moved to a dead-letter topic.
    pub dead_count: AtomicU64,
    /// Jobs that ended by cancellation.
    pub cancelled_count: AtomicU64,
    /// Jobs whose time to live ended while they waited.
    pub ttl_expired_count: AtomicU64,
    /// Jobs that a topic's limits dropped before any group had seen one.
    pub dropped_unworked_count: AtomicU64,
    /// Compaction passes that installed a base.
    pub compaction_count: AtomicU64,
    /// Compaction passes that failed.
    pub compaction_failure_count: AtomicU64,
    /// Bytes that compaction passes wrote.
    pub compaction_size: AtomicU64,
    /// Latency of work requests that returned jobs.
    pub work_latency: Histogram,
    /// Outcomes and run times of jobs, by operator version.
    pub versions: VersionMetrics,
}

impl PartitionMetrics {
    /// Counts a written batch that was received at `started`.
    pub(super) fn count_produced(&self, batch: &Batch, started: Instant) {
        self.produce_latency.record(started.elapsed());
        add(&self.batch_count, 1);
        add(&self.record_count, batch.header.record_count as usize);
        add(&self.batch_size, batch.header.batch_size());
    }
}

pub(super) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
