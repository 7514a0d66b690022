//! Unfinished work: queues, dead letters, schedules, circuits and consumer groups. Only its leader reports each.

use std::{fmt, sync::Arc};

use arqon_proto::GroupId;
use arqon_spine_cluster::routing::{PARTITION_COUNT_MAX, Router, has_quorum, statuses::PartitionStatuses};
use arqon_spine_core::panics::catch_panic;
use arqon_spine_metadata::Topic;
use arqon_spine_partition::{Backlog, ConsumerOffsets, EdgeCondition, QueueDepth};
use futures_util::{StreamExt, stream};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};

use super::writer::MetricWriter;

const EDGE_CONDITIONS: [(EdgeCondition, &str); 4] = [
    (EdgeCondition::Running, "running"),
    (EdgeCondition::Paused, "paused"),
    (EdgeCondition::Blocked, "blocked"),
    (EdgeCondition::Stopped, "stopped"),
];

/// A partition that this node leads.
struct Led {
    topic: Arc<Topic>,
    partition: String,
    backlog: Backlog,
}

/// A consumer group that this node coordinates.
struct ConsumerLag {
    offsets: ConsumerOffsets,
    /// Partition and lag. Partitions without a commit or a leader are left out.
    lags: Vec<(String, u64)>,
}

/// The values of one scrape. Collecting them may need the disk and other nodes, so it precedes the encoding.
pub(super) struct Backlogs {
    led: Vec<Led>,
    consumers: Vec<ConsumerLag>,
}

impl Backlogs {
    pub(super) async fn collect(statuses: &PartitionStatuses) -> Self {
        let mut led = led_partitions(&statuses.router).await;
        let groups = led.iter_mut().flat_map(|led| std::mem::take(&mut led.backlog.consumer_groups)).collect();
        Self { consumers: consumer_lags(statuses, groups).await, led }
    }

    fn encode_queues(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let queues = || {
            self.led.iter().flat_map(|led| {
                let [tenant, topic, partition] = led.labels();
                led.backlog
                    .queues
                    .iter()
                    .map(move |depth| ([tenant, topic, partition, ("group", &*depth.group)], depth))
            })
        };
        type Read = fn(&QueueDepth) -> u64;
        let gauges: [(&str, &str, Read); 4] = [
            ("queue_ready_jobs", "Jobs that wait for a worker; `group` is empty until a group exists", |depth| {
                depth.ready_count
            }),
            ("queue_running_jobs", "Jobs that are leased to workers", |depth| depth.leased_count),
            ("queue_retrying_jobs", "Jobs that wait for their retry delay", |depth| depth.retrying_count),
            ("queue_paused", "1 while the queue is paused", |depth| depth.is_paused.into()),
        ];
        for (name, help, read) in gauges {
            out.gauges(name, help, queues().map(|(labels, depth)| (labels, read(depth))))?;
        }
        let ages = queues().map(|(labels, depth)| (labels, depth.age.as_secs_f64()));
        out.gauges("queue_oldest_ready_age_seconds", "How long the oldest ready job has been ready; 0 if none", ages)?;
        let scheduled = self.led.iter().filter_map(|led| Some((led.labels(), led.backlog.scheduled_count?)));
        out.gauges("queue_scheduled_jobs", "Delayed jobs that are not due yet", scheduled)?;
        let ids = || self.led.iter().filter_map(|led| Some((led.labels(), led.backlog.job_ids?)));
        let counts = ids().map(|(labels, (count, _))| (labels, count));
        out.gauges("queue_job_ids", "Job ids that callers submitted in the last day", counts)?;
        let limits = ids().map(|(labels, (_, count_max))| (labels, count_max));
        out.gauges("queue_job_ids_limit", "Number of job ids at which new ones are refused", limits)?;
        let dead = self.led.iter().filter_map(|led| {
            let [tenant, (_, topic), partition] = led.labels();
            let jobs_topic = ("topic", topic.strip_suffix(".dead").unwrap_or(topic));
            Some(([tenant, jobs_topic, partition], led.backlog.open_dead_letter_count?))
        });
        out.gauges("dead_letters_open", "Dead letters of the jobs topic that were neither retried nor dropped", dead)
    }

    fn encode_schedules(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let schedules = || {
            self.led.iter().flat_map(|led| {
                let [tenant, topic, _] = led.labels();
                led.backlog.schedules.iter().map(move |it| ([tenant, topic, ("schedule", &*it.name)], it))
            })
        };
        let jobs = schedules().map(|(labels, it)| (labels, it.state.job_count));
        out.counters("schedule_jobs", "Jobs that the schedule has submitted", jobs)?;
        let skipped = schedules().map(|(labels, it)| (labels, it.state.skipped_count));
        out.counters("schedule_skipped", "Runs that overlapped the previous job or were rejected", skipped)?;
        let times = schedules().map(|(labels, it)| (labels, it.state.job_time_ms / 1_000));
        out.gauges("schedule_last_job_timestamp_seconds", "Scheduled Unix time of the last job; 0 if none", times)?;
        let overdue = schedules().map(|(labels, it)| (labels, it.overdue_ms as f64 / 1e3));
        out.gauges("schedule_overdue_seconds", "How long the next run has been due; 0 while paused", overdue)?;
        let paused = schedules().map(|(labels, it)| (labels, u64::from(it.is_paused)));
        out.gauges("schedule_paused", "1 while the schedule is paused", paused)
    }

    fn encode_circuits(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let edges = || {
            self.led.iter().flat_map(|led| {
                let [tenant, _, partition] = led.labels();
                let edges = led.backlog.edges.iter();
                edges.map(move |lag| ([tenant, ("circuit", &*lag.circuit), ("edge", &*lag.edge), partition], lag))
            })
        };
        let lags = edges().map(|(labels, lag)| (labels, lag.event_count));
        out.gauges("circuit_lag_events", "Events of the source partition that the edge has not processed", lags)?;
        let states = edges().flat_map(|(labels, lag)| {
            EDGE_CONDITIONS.map(|(state, name)| ((labels, [("state", name)]), u64::from(lag.state == state)))
        });
        let help = "1 for the state of the edge: running, paused, blocked (a target rejects writes) or stopped";
        out.gauges("circuit_state", help, states)
    }

    fn encode_consumers(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let lags = self.consumers.iter().flat_map(|group| {
            group.lags.iter().map(|(partition, lag)| ((group.labels(), [("partition", partition)]), *lag))
        });
        let help = "Retained events after the consumer group's committed offset; absent until its first commit there";
        out.gauges("consumer_lag_events", help, lags)?;
        let members = self.consumers.iter().map(|group| (group.labels(), group.offsets.member_count));
        out.gauges("consumer_members", "Members of the consumer group", members)
    }
}

impl Led {
    fn labels(&self) -> [(&'static str, &str); 3] {
        [("tenant", &self.topic.config.tenant), ("topic", &self.topic.config.name), ("partition", &self.partition)]
    }
}

impl ConsumerLag {
    fn labels(&self) -> [(&'static str, &str); 3] {
        [("tenant", &self.offsets.tenant), ("topic", &self.offsets.topic), ("group", &self.offsets.group)]
    }
}

impl fmt::Debug for Backlogs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backlogs")
    }
}

impl Collector for Backlogs {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        let mut out = MetricWriter(encoder);
        self.encode_queues(&mut out)?;
        self.encode_schedules(&mut out)?;
        self.encode_circuits(&mut out)?;
        self.encode_consumers(&mut out)
    }
}

/// Starts from the metadata, so that deleted topics are left out. So are partitions without a reachable quorum: an
/// isolated leader does not step down, and would report next to its successor.
async fn led_partitions(router: &Router) -> Vec<Led> {
    let mut reads = Vec::new();
    for topic in router.metadata.published().state.topics() {
        for (index, placement) in topic.partitions.iter().enumerate() {
            if let Some(partition) = router.replicas.get(GroupId(placement.group))
                && partition.group().is_ready()
                && has_quorum(placement, |node| router.host.peer_reachable(node))
            {
                let topic = topic.clone();
                reads.push(catch_panic(async move {
                    Ok(Led { topic, partition: index.to_string(), backlog: partition.backlog().await })
                }));
            }
        }
    }
    let results: Vec<_> = stream::iter(reads).buffered(PARTITION_COUNT_MAX).collect().await;
    results.into_iter().flatten().collect()
}

async fn consumer_lags(statuses: &PartitionStatuses, groups: Vec<ConsumerOffsets>) -> Vec<ConsumerLag> {
    let published = statuses.router.metadata.published();
    // The groups of a deleted topic stay until they expire.
    let with_topic = |offsets: ConsumerOffsets| {
        let topic = published.state.topic(&offsets.tenant, &offsets.topic)?;
        (topic.uuid() == offsets.topic_id).then(|| (offsets, topic.clone()))
    };
    let groups: Vec<_> = groups.into_iter().filter_map(with_topic).collect();
    let raft_groups = groups.iter().flat_map(|(_, topic)| &topic.partitions).map(|at| at.group).collect();
    let leaders = statuses.by_raft_group(raft_groups).await;
    let with_lags = |(offsets, topic): (ConsumerOffsets, Arc<Topic>)| {
        let lags = offsets.committed.iter().filter_map(|&(partition, offset)| {
            let leader = leaders.get(&topic.partitions.get(partition as usize)?.group)?;
            Some((partition.to_string(), leader.committed.saturating_sub(offset.max(leader.log_start))))
        });
        ConsumerLag { lags: lags.collect(), offsets }
    };
    groups.into_iter().map(with_lags).collect()
}
