//! Describes a queue that got partitions while it was in use.

use std::time::Duration;

use arqon_proto::{spread_count_blocker, wire};

use crate::output::counted;
use crate::time::format_duration;

/// Which jobs use which partitions. Empty if all jobs use all of them.
pub(super) fn lines(topic: &wire::TopicDescription) -> Vec<String> {
    let Some(growth) = &topic.growth else { return Vec::new() };
    let count = topic.partitions.len() as u32;
    let cause = if growth.older_workers {
        ", because some workers, such as those in a Kafka share group, see no others"
    } else if growth.spread_partitions < count {
        "; the others are not ready yet"
    } else {
        ""
    };
    vec![
        format!(
            "jobs with a key or an id use {} of {count} partitions, until `arqon topic alter {} --spread-keys`",
            growth.key_partitions, topic.topic
        ),
        format!("other jobs use {} of {count} partitions{cause}", growth.spread_partitions),
    ]
}

/// Whether a leader accepts keys that are hashed to all partitions.
pub(super) fn has_switched(topic: &wire::TopicDescription, leader: &wire::PartitionStatus) -> bool {
    leader.layouts.last().is_some_and(|layout| layout.partition_count as usize >= topic.partitions.len())
}

/// What keeps a queue's keys from using all its partitions.
pub(super) fn blockers(topic: &wire::TopicDescription, leaders: &[wire::PartitionStatus]) -> Vec<String> {
    if topic.growth.is_none() {
        return Vec::new();
    }
    let mut blockers = Vec::from_iter(count_blocker(topic));
    blockers.extend(leaders_blocker(topic, leaders));
    blockers.extend(job_ids_blocker(topic, leaders));
    blockers.extend(job_blockers(topic, leaders));
    blockers
}

/// Says so if the queue needs more partitions first.
pub(super) fn count_blocker(topic: &wire::TopicDescription) -> Option<String> {
    spread_count_blocker(topic.key_partition_count(), topic.partitions.len() as u32)
}

/// Says so if the state of some partitions is unknown.
pub(super) fn leaders_blocker(topic: &wire::TopicDescription, leaders: &[wire::PartitionStatus]) -> Option<String> {
    let missing_count = topic.partitions.len().saturating_sub(leaders.len());
    (missing_count > 0).then(|| format!("no leader responded for {}", counted(missing_count, "partition")))
}

/// The open and scheduled jobs that must end before their keys move.
pub(super) fn job_blockers(topic: &wire::TopicDescription, leaders: &[wire::PartitionStatus]) -> Vec<String> {
    let mut blockers = Vec::new();
    let old = || leaders.iter().filter(|leader| leader.partition < topic.key_partition_count());
    let open = |leader: &wire::PartitionStatus| {
        let groups = leader.queues.iter().filter(|queue| !queue.group.starts_with("replay/"));
        let floor = groups.map(|queue| queue.floor).min().unwrap_or(0).max(leader.log_start);
        leader.committed.saturating_sub(floor)
    };
    let open_count: u64 = old().map(open).sum();
    if open_count > 0 {
        blockers.push(format!("up to {} must end first, in every group", counted(open_count, "job")));
    }
    let scheduled_count: u64 = old().map(|leader| leader.scheduled).sum();
    if scheduled_count > 0 {
        blockers.push(format!("{} must run or be cancelled first", counted(scheduled_count, "scheduled job")));
    }
    blockers
}

/// Says so if job ids that would move to another partition are still deduplicated.
pub(super) fn job_ids_blocker(topic: &wire::TopicDescription, leaders: &[wire::PartitionStatus]) -> Option<String> {
    let old = leaders.iter().filter(|leader| leader.partition < topic.key_partition_count());
    let reports = old.filter_map(|leader| leader.growth.as_ref());
    let times_ms = reports.map(|it| it.job_ids_ms);
    let time_ms = times_ms.max().filter(|time_ms| *time_ms > 0)?;
    Some(format!(
        "job ids are deduplicated for another {}; wait, or run `arqon topic alter {} --spread-keys --forget-job-ids`",
        format_duration(Duration::from_secs(time_ms.div_ceil(60_000) * 60)),
        topic.topic
    ))
}
