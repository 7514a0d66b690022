//! When the partitions of a topic switch to a higher partition count. See docs/internals/adr/0050-key-order.md.
//!
//! A partition accepts writes with a new count once it has logged it, so it logs it only after the writes with the old
//! count have ended. It waits only for upstream edges, lower partitions and workers, so the waits form no cycle.

use std::{sync::Arc, time::Duration};

use arqon_proto::{FORMAT_ZONES, TopicClass, wire};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::statuses::PartitionStatuses;
use crate::{
    error::{Error, ErrorKind, error, invalid},
    metadata::Topic,
    state::{
        REPLAY_GROUP,
        layouts::{mark_above, partition_count_at},
    },
};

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
    fn rejection(&self, target: &Topic) -> Option<Error> {
        let message = |state: &str, advice: &str| {
            format!(
                "cannot add partitions to {:?} and keep key order: edge {:?} of circuit {:?} writes to it and {state}; \
                 {advice}",
                target.config.name, self.edge.name, self.circuit
            )
        };
        let retry = |state: &str| Some(error(ErrorKind::Overloaded, message(state, "retry when it has caught up")));
        if !self.all(|_, _| true) {
            return retry("has not reported its progress");
        }
        // Resuming it can repartition the backlog of one source partition, but not of the others.
        if !self.all(|_, progress| !progress.stopped) {
            let advice = format!("run `arqon circuit resume {}` first", self.circuit);
            return Some(invalid("partitions", message("is stopped", &advice)));
        }
        if is_queue(target) && !self.all(|leader, progress| progress.next >= leader.committed) {
            return retry("has a backlog, but a queue must be empty");
        }
        None
    }

    /// The lowest count by which the edge may still partition an output; 0 if unknown.
    fn target_partition_count(&self) -> u32 {
        let reports = self.leaders.iter().flat_map(|leader| &leader.edges).filter(|it| it.edge_id == self.edge.edge_id);
        reports.map(|it| it.target_partition_count).min().filter(|_| self.all(|_, _| true)).unwrap_or(0)
    }
}

fn is_queue(topic: &Topic) -> bool {
    topic.config.class == TopicClass::Jobs.name()
}

async fn inbound_edges(statuses: &PartitionStatuses, target: &Topic) -> Vec<InboundEdge> {
    let state = &statuses.router.metadata.published().state;
    // Older nodes do not report an edge's partition counts.
    if state.format() < FORMAT_ZONES {
        return Vec::new();
    }
    let mut calls = Vec::new();
    for circuit in state.circuits() {
        for edge in circuit.edges.iter().filter(|edge| edge.to_topic == target.id) {
            let Some(source) = state.topics_of(&circuit.tenant).find(|topic| topic.id == edge.from_topic) else {
                continue;
            };
            let (circuit, edge, source) = (circuit.name.clone(), edge.clone(), source.clone());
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
/// VALIDATION_ERROR if one is stopped; OVERLOADED if one has a backlog for a queue, or its progress is unknown.
pub(crate) async fn check_inbound_edges(statuses: &PartitionStatuses, target: &Topic) -> Result<(), Error> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let rejection = inbound_edges(statuses, target).await.iter().find_map(|edge| edge.rejection(target));
        match rejection {
            Some(cause) if cause.kind == ErrorKind::Overloaded && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            rejection => return rejection.map_or(Ok(()), Err),
        }
    }
}

/// Waits for a limited time until all partitions of `topic` accept writes with its partition count.
pub(crate) async fn wait_for_switch(statuses: &PartitionStatuses, topic: &Topic) {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    while statuses.router.metadata.published().state.format() >= FORMAT_ZONES && Instant::now() < deadline {
        let leaders = statuses.leader_statuses(topic).await;
        if leaders.iter().all(|leader| has_logged(leader, topic.config.partitions)) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The partition count that a partition may log now, on its way from `logged` (0: none yet) to `wanted`.
pub(crate) async fn next_partition_count(
    statuses: &PartitionStatuses,
    topic: &Topic,
    partition: u32,
    logged: u32,
    wanted: u32,
) -> Option<u32> {
    let (router, first_count) = (&statuses.router, topic.first_partition_count.max(1));
    if router.metadata.published().state.format() < FORMAT_ZONES || (logged == 0 && partition < first_count) {
        return Some(wanted);
    }
    // After two increases, an edge reaches the second count only if its outputs with the first are accepted.
    let count =
        inbound_edges(statuses, topic).await.iter().map(InboundEdge::target_partition_count).fold(wanted, u32::min);
    if count <= logged.max(partition) {
        return None;
    }
    let mut older = Vec::new();
    if logged == 0 {
        // Keys move here, so the partitions of all earlier counts must reject them first.
        let mut older_count = first_count;
        while older.len() < older_count as usize {
            older = leaders_below(statuses, topic, older_count).await?;
            let counts = older.iter().flat_map(|leader| &leader.layouts).map(|layout| layout.partition_count);
            older_count = counts.filter(|earlier| *earlier < count).fold(older_count, u32::max).min(partition);
        }
        if !older.iter().all(|leader| has_logged(leader, count)) {
            return None;
        }
    } else if !count.is_multiple_of(logged) {
        // Keys move between old partitions, which cannot all log last. A node that knows the count rejects the old one.
        router.propagate_metadata().await;
        if is_queue(topic) {
            older = leaders_below(statuses, topic, logged).await?;
        }
    }
    if is_queue(topic) && older.iter().any(|leader| has_earlier_jobs(leader, count)) {
        return None;
    }
    // The target of an edge from this topic may have grown meanwhile, which the caller must log first.
    let is_refreshed = router.refresh_replicas().await;
    let configured = router.replicas.configured.borrow().clone();
    (is_refreshed && configured.as_ptr() == Arc::as_ptr(&router.metadata.published())).then_some(count)
}

/// The statuses of the first `count` partitions, if all their leaders respond.
async fn leaders_below(statuses: &PartitionStatuses, topic: &Topic, count: u32) -> Option<Vec<wire::PartitionStatus>> {
    let mut topic = topic.clone();
    topic.partitions.truncate(count as usize);
    let leaders = statuses.leader_statuses(&topic).await;
    (leaders.len() == count as usize).then_some(leaders)
}

fn has_logged(leader: &wire::PartitionStatus, count: u32) -> bool {
    partition_count_at(&leader.layouts, u64::MAX) >= count
}

/// Whether a partition has unsettled jobs from before the change to `count` partitions. They can be written after the
/// check that the queue is empty.
fn has_earlier_jobs(leader: &wire::PartitionStatus, count: u32) -> bool {
    let groups = leader.queues.iter().filter(|queue| !queue.group.starts_with(REPLAY_GROUP));
    let floor = groups.map(|queue| queue.floor).min().unwrap_or(0).max(leader.log_start);
    floor < mark_above(&leader.layouts, count - 1).unwrap_or(leader.log_end)
}

#[cfg(test)]
mod tests {
    use super::*;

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
