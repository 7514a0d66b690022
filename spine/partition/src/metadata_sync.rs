//! Records metadata changes in the partition's own log, so that readers and state rebuilds know the position from
//! which each change applies. Covers the partition count, the circuits that read this partition,
//! and the deletion of sources that have written to it.

use std::sync::Arc;

use arqon_proto::wire::{self, edge_command::Command as EdgeCommand};
use arqon_spine_core::{
    error::ErrorKind,
    state::{PartitionState, is_newer},
};
use tokio::time::{Duration, sleep};

use super::{Replica, term::Leading};

const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often a partition of a grown topic asks whether it may log the new partition count.
const SWITCH_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Once a partition has results from more queues than this, it forgets those of deleted topics and replays.
const CLEANUP_QUEUE_COUNT: usize = 1_024;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of edge definitions per entry. Each has up to three expressions.
const EDGE_COUNT_MAX: usize = 32;

/// Compares the cluster metadata with the log for one term.
pub(super) struct MetadataSync {
    replica: Arc<Replica>,
    leading: Leading,
}

impl MetadataSync {
    pub(super) fn new(replica: Arc<Replica>, leading: Leading) -> Self {
        Self { replica, leading }
    }

    /// Proposes metadata changes that the log lacks, while this replica leads.
    pub(super) async fn run(self) {
        let mut settings = self.replica.settings.subscribe();
        let mut edges = self.replica.edges.subscribe();
        loop {
            let current = *settings.borrow_and_update();
            edges.borrow_and_update();
            let mut record = self.unrecorded();
            let replica = &self.replica;
            let wanted = current.key_partition_count;
            let logged = replica.machine.lock().state.partition_count();
            let has_grown = logged < wanted;
            if record.is_none() && has_grown {
                let next =
                    replica.services.next_partition_count(&replica.topic, replica.partition, logged, wanted).await;
                let mark = next.map(|partition_count| wire::ControlRecord { partition_count, ..Default::default() });
                // Edges go first. Otherwise a key that moves here could go back to a target's old partition count.
                record = self.unrecorded().or(mark).or_else(|| self.fence(wanted));
            }
            if let Some(record) = record {
                if self.leading.propose(record).await.is_err() {
                    sleep(RETRY_DELAY).await;
                }
                continue;
            }
            tokio::select! {
                changed = settings.changed() => if changed.is_err() { return },
                changed = edges.changed() => if changed.is_err() { return },
                () = sleep(if has_grown { SWITCH_POLL_INTERVAL } else { CLEANUP_INTERVAL }) => {}
            }
        }
    }

    /// The entry that ends writes with fewer than `count` partitions, also under a later leader whose metadata lags.
    fn fence(&self, count: u32) -> Option<wire::ControlRecord> {
        let shared = self.replica.machine.lock();
        let is_due = shared.state.partition_count_min() < count;
        is_due.then(|| wire::ControlRecord { partition_count_min: count, ..Default::default() })
    }

    /// The metadata changes that are not in the log yet, except the partition count.
    fn unrecorded(&self) -> Option<wire::ControlRecord> {
        let settings = self.replica.settings();
        let shared = self.replica.machine.lock();
        if let Some(growth) = settings.growth.filter(|growth| growth.write_fence > shared.state.write_fence()) {
            // A later leader whose metadata lags must not take an open fence to mean that the keys have stayed.
            return Some(wire::ControlRecord {
                write_fence: growth.write_fence,
                partition_count_min: growth.key_partitions,
                ..Default::default()
            });
        }
        let queues = shared.state.result_queues_if_over(CLEANUP_QUEUE_COUNT);
        let edges = self.unrecorded_edges(&shared.state);
        let writers: Vec<u64> = shared.state.derived().edges().collect();
        drop(shared);
        let forgotten: Vec<_> = queues.into_iter().filter(|queue| self.is_deleted(queue)).collect();
        let is_closed = |edge: &u64| matches!(self.replica.services.is_edge_open(*edge), Ok(false));
        let closed_edges: Vec<u64> = writers.into_iter().filter(is_closed).collect();
        let has_changes = !forgotten.is_empty() || !edges.is_empty() || !closed_edges.is_empty();
        has_changes.then(|| wire::ControlRecord { forgotten, edges, closed_edges, ..Default::default() })
    }

    /// The edge changes that are not in the log yet, or as many as fit in one entry.
    fn unrecorded_edges(&self, state: &PartitionState) -> Vec<wire::EdgeCommand> {
        let wanted = self.replica.edges.borrow().clone();
        let mut commands = Vec::new();
        for facts in &wanted.edges {
            let recorded = state.edges().get(facts.id);
            let start = facts.starts.get(self.replica.partition.0 as usize).copied();
            // An edge stops at losses that it has not accounted for. A resume that is already due follows as usual.
            let starts_stopped = facts.starts_stopped && start.is_some();
            let command = match recorded {
                Some(recorded) if facts.resumes > recorded.resumes() => EdgeCommand::Resume(wire::EdgeResume {
                    resumes: facts.resumes,
                    // An edge that was only paused, or is running, must not skip its backlog.
                    from: match recorded.stopped().is_some() || facts.losses > recorded.losses() {
                        true => facts.resume_from.into(),
                        false => wire::EdgeStart::Cursor.into(),
                    },
                    losses: facts.losses,
                }),
                Some(recorded) if !is_newer(&facts.definition, recorded.definition()) => continue,
                _ => EdgeCommand::Apply(wire::EdgeApply {
                    definition: Some(facts.definition.clone()),
                    earliest: facts.is_earliest || self.replica.partition.0 >= facts.first_partition_count,
                    start,
                    losses: if starts_stopped { 0 } else { facts.losses },
                    resumes: if starts_stopped { 0 } else { facts.resumes },
                }),
            };
            commands.push(wire::EdgeCommand { edge_id: facts.id, command: Some(command) });
            if commands.len() >= EDGE_COUNT_MAX {
                return commands;
            }
        }
        let is_deleted = |id: &u64| *id < wanted.next_id && wanted.edges.iter().all(|facts| facts.id != *id);
        let deleted = state.edges().iter().map(|(id, _)| id).filter(is_deleted);
        commands.extend(deleted.take(EDGE_COUNT_MAX).map(|edge_id| {
            let command = Some(EdgeCommand::End(wire::EdgeEnd {}));
            wire::EdgeCommand { edge_id, command }
        }));
        commands
    }

    /// Whether no job of that queue can get a result any more, as its topic or its replay was deleted.
    fn is_deleted(&self, queue: &wire::StampSource) -> bool {
        let claims = wire::LeaseClaims {
            tenant: self.replica.topic.tenant.clone(),
            topic: queue.topic.clone(),
            partition: queue.partition,
            topic_id: queue.topic_id.clone(),
            recoveries: queue.recoveries,
            replay_id: queue.replay_id.clone(),
            ..Default::default()
        };
        self.replica.services.check_claims(&claims).is_err_and(|cause| cause.kind == ErrorKind::LeaseLost)
    }
}
