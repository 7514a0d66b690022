//! Adding partitions to a topic that circuits write to. See docs/internals/adr/0050-key-order.md.
//!
//! An edge partitions its backlog by the old count, so the topic logs its new count only once that backlog is written.
//! Producers wait meanwhile, which is why the change is refused unless the backlog is short.

use std::time::Duration;

use arqon_proto::{FORMAT_ZONES, TopicClass, wire};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::statuses::PartitionStatuses;
use crate::{
    error::{Error, ErrorKind, error, invalid},
    metadata::Topic,
    state::layouts::partition_count_at,
};

/// How many events an edge may be behind in one source partition when its target gets more partitions.
const LAG_MAX: u64 = 20_000;
/// How long a request waits for the edges to catch up.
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
        // A queue must stay empty until the change, because it orders jobs only within a partition.
        let lag_max = if target.config.class == TopicClass::Jobs.name() { 0 } else { LAG_MAX };
        if !self.all(|_, _| true) {
            return retry("has not reported its progress");
        }
        if self.edge.paused || !self.all(|_, progress| !progress.stopped) {
            let advice = format!("run `arqon circuit resume {}` first", self.circuit);
            return Some(invalid("partitions", message("is paused or stopped", &advice)));
        }
        if !self.all(|_, progress| progress.problems.is_empty()) {
            return retry("is blocked");
        }
        if !self.all(|leader, progress| leader.committed.saturating_sub(progress.next) <= lag_max) {
            return retry(&format!("is more than {lag_max} events behind"));
        }
        let is_current = self.all(|leader, progress| {
            progress.target_partition_count >= target.config.partitions
                && partition_count_at(&leader.layouts, u64::MAX) >= self.source_partition_count
        });
        if is_current { None } else { retry("has not finished an earlier change of partitions") }
    }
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

/// Checks that the edges that write to `target` can switch to a new partition count promptly.
///
/// # Errors
/// VALIDATION_ERROR if one is paused or stopped; OVERLOADED if one stays behind, or its progress is unknown.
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

/// Whether all outputs that edges have partitioned by fewer than `count` partitions are written to `target`.
pub(crate) async fn have_edges_switched(statuses: &PartitionStatuses, target: &Topic, count: u32) -> bool {
    let edges = inbound_edges(statuses, target).await;
    edges.iter().all(|edge| edge.all(|_, progress| progress.target_partition_count >= count))
}
