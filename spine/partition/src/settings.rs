//! Partition settings from the cluster metadata. They can change while the replicas are running.

use std::sync::Arc;

use arqon_proto::{TopicClass, limits, wire};
use arqon_storage::Space;
use bytes::Bytes;

use super::Replays;

/// The current metadata of one partition.
#[derive(Clone, Debug)]
pub struct PartitionSpec {
    /// The settings of its topic.
    pub topic: Arc<wire::TopicConfig>,
    /// Identifies the topic in state that outlives it. Empty for topics created before topic ids existed.
    pub topic_id: Bytes,
    /// Partitions that the topic has.
    pub partition_count: u32,
    /// Partitions that the topic was created with; 1 if that is not known.
    pub first_partition_count: u32,
    /// Jobs topics only: how it uses the partitions that it got while in use.
    pub growth: Option<wire::QueueGrowth>,
    /// How many times this partition has permanently lost its quorum.
    pub recoveries: u32,
    /// Jobs topics only: whether size retention keeps jobs that no group has worked on.
    pub keeps_unworked: bool,
    /// Whether retention is also an upper bound.
    pub strict_retention: bool,
    /// Whether a restore keeps everything from expiring by age.
    pub is_held_by_restore: bool,
    /// The events before this offset come from the backup of the last recovery.
    pub restored_end: u64,
    /// The format version enabled for the cluster.
    pub format: u32,
    /// The id of the archive that the partition is uploaded to; 0: none.
    pub archive_id: u64,
    /// The circuits that derive from the topic.
    pub edges: Arc<Edges>,
    /// Replays, canaries, and the operator versions that receive live jobs.
    pub replays: Arc<Replays>,
    /// Jobs topics only: limits and other delivery settings.
    pub queue: wire::QueueSettings,
    /// The schedules that submit to this partition, by name.
    pub schedules: Arc<Vec<wire::Schedule>>,
}

/// The edges of circuits that derive from a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Edges {
    /// All edges below this id have existed.
    pub next_id: u64,
    /// The edges that read this topic.
    pub edges: Vec<EdgeSettings>,
}

/// The desired state of an edge.
#[derive(Clone, Debug, PartialEq)]
pub struct EdgeSettings {
    /// Unique id, never reused.
    pub id: u64,
    /// How the edge transforms events.
    pub definition: wire::EdgeDefinition,
    /// Whether the edge starts at the earliest retained event in partitions below `first_partition_count`. In
    /// partitions added later it always does.
    pub is_earliest: bool,
    /// Partitions that the source had when the edge was made.
    pub first_partition_count: u32,
    /// Events that were written with up to this many partitions never wait for the source's other partitions.
    pub ungated_partition_count: u32,
    /// For a restored edge: the offset at which it starts in each partition.
    pub starts: Vec<u64>,
    /// Whether it stops at `starts`, so that its first resume can choose another offset.
    pub starts_stopped: bool,
    /// Whether the edge is paused.
    pub is_paused: bool,
    /// How many times the edge has been resumed.
    pub resumes: u64,
    /// Where the latest resume started.
    pub resume_from: wire::EdgeStart,
    /// How many times a source or target partition has permanently lost its quorum.
    pub losses: u64,
}

/// The settings that can change at runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub retention_ms: u64,
    pub retention_bytes: u64,
    pub local_retention_ms: u64,
    pub local_retention_bytes: u64,
    pub compression: u32,
    pub message_size_max: u32,
    /// Kafka's `message.timestamp.type` is `LogAppendTime`.
    pub is_append_time: bool,
    pub compaction: Option<wire::Compaction>,
    pub archive_id: u64,
    pub attempts_max: u32,
    pub partition_count: u32,
    pub first_partition_count: u32,
    /// The count that producers hash by, and that the log records. A queue that has grown may have more partitions.
    pub key_partition_count: u32,
    pub growth: Option<wire::QueueGrowth>,
    pub recoveries: u32,
    pub keeps_unworked: bool,
    pub strict_retention: bool,
    pub is_held_by_restore: bool,
    pub restored_end: u64,
    pub format: u32,
    pub queue: wire::QueueSettings,
}

impl Settings {
    /// Size retention deletes whole segments, so a small limit needs small ones. A queue keeps large ones, because it
    /// refuses jobs as soon as a hold keeps a segment over the limit.
    ///
    /// A compaction pass leaves up to one segment of replaced records, which must be small beside a small disk.
    pub(crate) fn segment_size_max(&self, class: TopicClass, space: Space) -> Option<u64> {
        let is_limited = self.strict_retention && self.retention_bytes > 0 && class != TopicClass::Jobs;
        let for_compaction = self.compaction.map(|_| space.total_size / 64);
        is_limited.then_some(self.retention_bytes).into_iter().chain(for_compaction).min()
    }
}

impl From<&PartitionSpec> for Settings {
    fn from(facts: &PartitionSpec) -> Self {
        let topic = &facts.topic;
        let attempts_max = if topic.attempts_max == 0 { limits::ATTEMPT_COUNT_DEFAULT } else { topic.attempts_max };
        Self {
            retention_ms: topic.retention_ms,
            retention_bytes: topic.retention_bytes,
            local_retention_ms: topic.local_retention_ms,
            local_retention_bytes: topic.local_retention_bytes,
            compression: topic.compression,
            message_size_max: topic.message_size_max,
            is_append_time: topic.kafka_timestamps().is_append_time,
            compaction: topic.compaction,
            archive_id: facts.archive_id,
            attempts_max,
            partition_count: facts.partition_count,
            first_partition_count: facts.first_partition_count,
            key_partition_count: facts.growth.map_or(facts.partition_count, |growth| growth.key_partitions),
            growth: facts.growth,
            recoveries: facts.recoveries,
            keeps_unworked: facts.keeps_unworked,
            strict_retention: facts.strict_retention,
            is_held_by_restore: facts.is_held_by_restore,
            restored_end: facts.restored_end,
            format: facts.format,
            queue: facts.queue,
        }
    }
}
