//! When the partitions of a topic switch to a higher partition count. See docs/internals/adr/0050-key-order.md.
//!
//! A partition accepts writes with a new count once it has logged it, so it logs it only after the writes with the old
//! count have ended. It waits only for upstream edges, lower partitions, workers and fences, which a waiting partition
//! logs at once, so the waits form no cycle.

mod queues;

use std::time::Duration;

use arqon_proto::{TopicClass, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::{
        REPLAY_GROUP,
        layouts::{earlier_partition_count, mark_above, partition_count_at},
    },
};
use arqon_spine_metadata::Topic;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

pub(crate) use self::queues::{FENCE_TIMEOUT, spread_blocker};
pub use self::queues::{check_switched, spread_keys};
use super::statuses::PartitionStatuses;

/// How long a request waits for the edges to catch up, and for the partitions to switch.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An edge that writes to the topic, and the reports of its source's leaders.
struct InboundEdge {
    circuit: String,
    edge: wire::CircuitEdge,
    source_partition_count: u32,
    leaders: Vec<wire::PartitionStatus>,
}

impl InboundEdge {
    /// Whether every source partition has reported the edge, and meets the condition.
    fn all(&self, condition: impl Fn(&wire::PartitionStatus, &wire::EdgeProgress) -> bool) -> bool {
        let meets = |leader: &wire::PartitionStatus| {
            leader.edges.iter().any(|progress| progress.edge_id == self.edge.edge_id && condition(leader, progress))
        };
        self.leaders.len() >= self.source_partition_count as usize && self.leaders.iter().all(meets)
    }

    /// Why `target` cannot get more partitions now.
    fn rejection(&self, target: &wire::TopicConfig) -> Option<Error> {
        let message = |state: &str, advice: &str| {
            format!(
                "cannot add partitions to {:?} and keep key order: edge {:?} of circuit {:?} writes to it and {state}; \
                 {advice}",
                target.name, self.edge.name, self.circuit
            )
        };
        let retry = |state: &str| Some(error(ErrorKind::Overloaded, message(state, "retry when it has caught up")));
        if !self.all(|_, _| true) {
            return retry("has not reported its progress");
        }
        // The target's other writers would be blocked until an administrator resumes the edge.
        let resume = |state: &str| {
            let advice = format!("run `arqon circuit resume {}` first", self.circuit);
            Some(invalid("partitions", message(state, &advice)))
        };
        if !self.all(|_, progress| !progress.stopped) {
            return resume("is stopped");
        }
        let has_backlog = !self.all(|leader, progress| progress.next >= leader.committed);
        if target.keep_key_order && self.edge.paused && has_backlog {
            return resume("is paused with a backlog, which would block the topic's other writers");
        }
        if is_queue(target) && has_backlog {
            return retry("has a backlog, which would block the queue's other writers");
        }
        None
    }

    /// The lowest count by which the edge may still partition an output; 0 if unknown.
    fn target_partition_count(&self) -> u32 {
        let reports = self.leaders.iter().flat_map(|leader| &leader.edges).filter(|it| it.edge_id == self.edge.edge_id);
        reports.map(|it| it.target_partition_count).min().filter(|_| self.all(|_, _| true)).unwrap_or(0)
    }
}

fn is_queue(topic: &wire::TopicConfig) -> bool {
    topic.class == TopicClass::Jobs.name()
}

async fn inbound_edges(statuses: &PartitionStatuses, target: &Topic) -> Vec<InboundEdge> {
    let state = &statuses.router.metadata.published().state;
    let mut calls = Vec::new();
    for circuit in state.circuits() {
        for edge in circuit.edges.iter().filter(|edge| edge.to_topic == target.id) {
            let Some(source) = state.topics_of(&circuit.tenant).find(|topic| topic.id == edge.from_topic) else {
                continue;
            };
            let circuit = circuit.name.clone();
            let edge = edge.clone();
            let source = source.clone();
            calls.push(async move {
                let leaders = statuses.leader_statuses(&source).await;
                InboundEdge { circuit, edge, source_partition_count: source.config.partitions, leaders }
            });
        }
    }
    join_all(calls).await
}

/// Checks that the edges that write to `target` can switch to a new partition count in order.
///
/// # Errors
/// VALIDATION_ERROR if one is stopped or, with `keep_key_order`, paused with a backlog; OVERLOADED if one has a backlog
/// for a queue, or its progress is unknown.
pub async fn check_inbound_edges(
    statuses: &PartitionStatuses,
    target: &Topic,
    keep_key_order: bool,
) -> Result<(), Error> {
    let config = wire::TopicConfig { keep_key_order, ..(*target.config).clone() };
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let rejection = inbound_edges(statuses, target).await.iter().find_map(|edge| edge.rejection(&config));
        match rejection {
            Some(cause) if cause.kind == ErrorKind::Overloaded && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            rejection => return rejection.map_or(Ok(()), Err),
        }
    }
}

/// Waits for a limited time until all partitions of `topic` accept writes with its partition count.
pub async fn wait_for_switch(statuses: &PartitionStatuses, topic: &Topic) {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while Instant::now() < deadline {
        let leaders = statuses.leader_statuses(topic).await;
        if leaders.iter().all(|leader| has_logged(leader, topic.key_partition_count())) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The partition count that a partition may log now, on its way from `logged` (0: none yet) to `wanted`.
pub async fn next_partition_count(
    statuses: &PartitionStatuses,
    topic: &Topic,
    partition: u32,
    logged: u32,
    wanted: u32,
) -> Option<u32> {
    let router = &statuses.router;
    let first_count = topic.first_partition_count.max(1);
    // No key moves to a partition that the topic was created with, or that is beyond the count.
    if logged == 0 && (partition < first_count || partition >= wanted) {
        return Some(wanted);
    }
    // After two increases, an edge reaches the second count only if its outputs with the first are accepted.
    let count =
        inbound_edges(statuses, topic).await.iter().map(InboundEdge::target_partition_count).fold(wanted, u32::min);
    if count <= logged.max(partition) {
        return None;
    }
    // A queue in use has ended its jobs before its count rose.
    let may_have_jobs = is_queue(&topic.config) && topic.growth.is_none();
    let switch = Switch { partition, first_count, logged, count, may_have_jobs };
    if !switch.is_safe(&statuses.leader_statuses(topic).await) {
        return None;
    }
    // The target of an edge from this topic may have grown meanwhile, which the caller must log first.
    let is_refreshed = router.refresh_replicas().await;
    (is_refreshed && router.replicas.configured.is_current(&router.metadata)).then_some(count)
}

/// One partition's step from the `logged` partition count (0: none yet) to `count`.
struct Switch {
    partition: u32,
    first_count: u32,
    logged: u32,
    count: u32,
    may_have_jobs: bool,
}

impl Switch {
    /// Whether the partitions of all earlier counts are done with the keys that move here.
    fn is_safe(&self, leaders: &[wire::PartitionStatus]) -> bool {
        let Self { partition, first_count, logged, count, may_have_jobs } = *self;
        let older_count = earlier_partition_count(leaders, first_count.max(logged), count);
        let is_added = logged <= partition;
        let waits_for_jobs = may_have_jobs && (is_added || !count.is_multiple_of(logged));
        let is_done = |leader: &wire::PartitionStatus| {
            // Keys can also move between old partitions, which cannot all log last. They wait for each other's fences.
            let rejects_old_count = match is_added && leader.partition < partition {
                true => has_logged(leader, count),
                false => leader.partition_count_min >= count,
            };
            rejects_old_count && !(waits_for_jobs && has_earlier_jobs(leader, count))
        };
        let mut others = (0..older_count).filter(|other| *other != partition);
        others.all(|other| leaders.iter().any(|leader| leader.partition == other && is_done(leader)))
    }
}

fn has_logged(leader: &wire::PartitionStatus, count: u32) -> bool {
    partition_count_at(&leader.layouts, u64::MAX) >= count
}

/// Whether a partition has unsettled jobs from before the change to `count` partitions. They can be written after the
/// check that the queue has none.
fn has_earlier_jobs(leader: &wire::PartitionStatus, count: u32) -> bool {
    settled_end(leader) < mark_above(&leader.layouts, count - 1).unwrap_or(leader.log_end)
}

/// The offset below which all groups have settled all jobs.
fn settled_end(leader: &wire::PartitionStatus) -> u64 {
    let groups = leader.queues.iter().filter(|queue| !queue.group.starts_with(REPLAY_GROUP));
    groups.map(|queue| queue.floor).min().unwrap_or(0).max(leader.log_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader that has logged `counts`, and a fence.
    fn leader(partition: u32, counts: &[u32], partition_count_min: u32) -> wire::PartitionStatus {
        let layouts = counts.iter().map(|&partition_count| wire::Layout { partition_count, offset: 1 }).collect();
        wire::PartitionStatus { partition, layouts, partition_count_min, log_end: 1, ..Default::default() }
    }

    fn switch(partition: u32, logged: u32, count: u32) -> Switch {
        Switch { partition, first_count: 2, logged, count, may_have_jobs: false }
    }

    /// An edge with a backlog in two source partitions, whose leaders report these target counts.
    fn inbound(counts: &[u32]) -> InboundEdge {
        let report = |&target_partition_count: &u32| {
            let edges = vec![wire::EdgeProgress { target_partition_count, ..Default::default() }];
            wire::PartitionStatus { edges, committed: 1, ..Default::default() }
        };
        let leaders = counts.iter().map(report).collect();
        InboundEdge { circuit: "c".into(), edge: wire::CircuitEdge::default(), source_partition_count: 2, leaders }
    }

    #[test]
    fn an_old_partition_waits_for_the_fences_of_the_others() {
        assert!(!switch(0, 2, 3).is_safe(&[]), "partition 1 is silent");
        assert!(!switch(0, 2, 3).is_safe(&[leader(1, &[2], 2)]), "its metadata lags");
        assert!(switch(0, 2, 3).is_safe(&[leader(1, &[2], 3)]));
        assert!(
            !switch(0, 2, 4).is_safe(&[leader(1, &[2, 3], 4), leader(2, &[], 3)]),
            "partition 0 has missed a count"
        );
        assert!(switch(0, 2, 4).is_safe(&[leader(1, &[2, 3], 4), leader(2, &[], 4)]));
    }

    #[test]
    fn an_added_partition_waits_for_the_marks_of_all_earlier_counts() {
        let leaders = |third: &[u32]| [leader(0, &[2, 3, 6], 6), leader(1, &[2, 6], 6), leader(2, third, 6)];
        assert!(!switch(5, 0, 6).is_safe(&leaders(&[3])));
        assert!(!switch(5, 0, 6).is_safe(&leaders(&[3, 6])[..2]));
        assert!(switch(5, 0, 6).is_safe(&leaders(&[3, 6])));
    }

    #[test]
    fn a_late_job_holds_back_the_partitions_that_its_key_can_move_to() {
        let is_safe = |partition, logged, count| {
            let leaders = [0, 1].map(|other| leader(other, &[2, count], count));
            Switch { may_have_jobs: true, ..switch(partition, logged, count) }.is_safe(&leaders)
        };
        assert_eq!([is_safe(2, 0, 4), is_safe(0, 2, 3), is_safe(0, 2, 4)], [false, false, true]);
    }

    #[test]
    fn the_slowest_source_partition_limits_the_count_of_the_target() {
        assert_eq!(inbound(&[4, 3]).target_partition_count(), 3);
        assert_eq!(inbound(&[4]).target_partition_count(), 0);
    }

    #[test]
    fn an_edge_that_would_block_other_writers_prevents_the_increase() {
        let refuses = |edge: &InboundEdge| {
            let config = |keep_key_order| wire::TopicConfig { keep_key_order, ..Default::default() };
            [false, true].map(|keep_key_order| edge.rejection(&config(keep_key_order)).is_some())
        };
        let mut edge = inbound(&[2, 2]);
        assert_eq!(refuses(&edge), [false, false]);
        edge.edge.paused = true;
        assert_eq!(refuses(&edge), [false, true]);
        edge.leaders[1].edges[0].stopped = true;
        assert_eq!(refuses(&edge), [true, true]);
    }

    #[test]
    fn a_queue_waits_until_all_groups_have_settled_the_jobs_before_the_mark() {
        let waits = |mark: u64, floors: &[u64]| {
            let layouts = [(1, 0), (2, mark)].map(|(partition_count, offset)| wire::Layout { partition_count, offset });
            let queues = floors.iter().map(|&floor| wire::QueueStatus { floor, ..Default::default() }).collect();
            let leader = wire::PartitionStatus { layouts: layouts.to_vec(), queues, log_end: 9, ..Default::default() };
            has_earlier_jobs(&leader, 2)
        };
        assert_eq!([waits(0, &[]), waits(1, &[]), waits(1, &[1, 0]), waits(1, &[1, 1])], [false, true, true, false]);
    }
}
