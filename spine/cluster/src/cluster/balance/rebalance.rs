//! Starts the moves of a rebalance, a few at a time.

use std::collections::BTreeMap;

use arqon_proto::{NodeId, wire};
use arqon_spine_core::{
    error::ErrorKind,
    peer::status::{ReplicaStatus, Report},
};
use arqon_spine_metadata::MetadataState;
use wire::{metadata_command::Command, rebalance_command::Change};

use super::{Balancer, MOVE_COUNT_MAX, plan_changes, preferred};

/// Bounds a round in which moves are skipped, so that repairs do not wait for it.
const COMMAND_COUNT_MAX: usize = 32;

impl Balancer {
    /// Starts the next moves of the running rebalance. Runs on the metadata leader.
    pub(crate) async fn advance_rebalance(&self) {
        let metadata = &self.router.metadata;
        if due_move(&metadata.published().state).is_none() {
            return;
        }
        let statuses = self.statuses().await;
        for _ in 0..COMMAND_COUNT_MAX {
            let published = metadata.published();
            let Some((rebalance, planned)) = due_move(&published.state) else { return };
            if must_wait(&published.state, &statuses, planned) {
                return;
            }
            let wire::Rebalance { number, next, .. } = *rebalance;
            let command = |change| Command::Rebalance(wire::RebalanceCommand { number, change: Some(change) });
            let outcome = match metadata.submit_once(command(Change::Advance(next))).await {
                // The node is at its replica limit.
                Err(error) if error.kind == ErrorKind::Invalid => {
                    tracing::warn!(number, index = next, error = error.message, "skipping a move of the rebalance");
                    metadata.submit_once(command(Change::Skip(next))).await
                }
                outcome => outcome,
            };
            if let Err(error) = outcome {
                tracing::debug!(number, error = error.message, "cannot advance the rebalance");
                return;
            }
            tracing::info!(number, groups = ?planned.groups, from = planned.from, to = planned.to, "rebalance advanced");
        }
    }
}

fn due_move(state: &MetadataState) -> Option<(&wire::Rebalance, &wire::RebalanceMove)> {
    let rebalance = state.running_rebalance().filter(|rebalance| rebalance.in_flight.len() < MOVE_COUNT_MAX);
    rebalance.zip(state.next_rebalance_move())
}

/// Whether the move needs a node or a replica that is not healthy, or a group that is still moving. Only the receiving
/// node must be fit to lead: full disks on the others are a reason to rebalance.
fn must_wait(state: &MetadataState, statuses: &BTreeMap<u64, ReplicaStatus>, planned: &wire::RebalanceMove) -> bool {
    if state.nodes().iter().all(|info| info.node != planned.to || info.leaving) {
        // The state skips it.
        return false;
    }
    let is_ready = |at: &wire::PartitionPlacement| {
        let is_healthy = |node: u64| statuses.get(&node).is_some_and(|status| status.healthy.contains(&at.group));
        at.target.is_empty() && at.replicas.iter().all(|replica| is_healthy(replica.node))
    };
    let may_receive = statuses.get(&planned.to).is_some_and(|status| status.may_lead);
    !(may_receive && planned.groups.iter().filter_map(|group| state.group_placement(*group)).all(is_ready))
}

/// The progress of the latest rebalance. Leaders count as balanced once `reports` show them on their final nodes.
pub fn rebalance_status(state: &MetadataState, reports: &[(NodeId, Report)]) -> Option<wire::RebalanceStatus> {
    let status = state.rebalance_status()?;
    let leaders: BTreeMap<u64, u64> =
        reports.iter().flat_map(|(node, report)| report.led.iter().map(move |group| (*group, node.0))).collect();
    let mut placements = state.topics().flat_map(|topic| &topic.partitions);
    let balances_leaders = placements
        .any(|at| !at.target.is_empty() || leaders.get(&at.group).copied() != preferred(at))
        || !plan_changes(state, 1, |_| true).is_empty();
    Some(wire::RebalanceStatus { balances_leaders, ..status })
}
