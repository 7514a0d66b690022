//! Brings each partition to its topic's replication factor, one replica at a time.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::wire::{self, metadata_command::Command};
use arqon_spine_core::error::ErrorKind;

use super::Balancer;

/// Maximum number of replicas that one round adds, and that it removes.
const CHANGE_COUNT_MAX: usize = 8;

impl Balancer {
    /// Adds and removes a few replicas. Runs on the metadata leader, which keeps `last_refused` between rounds.
    pub(crate) async fn adjust_replication(&self, last_refused: &mut u64) {
        self.add_replicas(last_refused).await;
        self.remove_replicas().await;
    }

    /// Starts after the group `last_refused`, so that a node at its capacity holds up no other partition.
    async fn add_replicas(&self, last_refused: &mut u64) {
        let metadata = &self.router.metadata;
        let mut groups = metadata.published().state.to_extend();
        groups.sort_unstable_by_key(|group| (*group <= *last_refused, *group));
        for group in groups.into_iter().take(CHANGE_COUNT_MAX) {
            match metadata.submit_once(Command::ExtendPartition(wire::ExtendPartitionCommand { group })).await {
                Ok(()) => tracing::info!(group, "adding a replica to an under-replicated partition"),
                Err(error) if error.kind == ErrorKind::Invalid => {
                    tracing::warn!(error = error.message, "cannot add a replica to an under-replicated partition");
                    *last_refused = group;
                }
                Err(error) => {
                    tracing::debug!(group, error = error.message, "cannot add a replica now");
                    return;
                }
            }
        }
    }

    async fn remove_replicas(&self) {
        let metadata = &self.router.metadata;
        // These placements predate the poll, which would report a later replica as unhealthy.
        let before = metadata.published();
        let partitions = before.state.to_shrink();
        if partitions.is_empty() {
            return;
        }
        let mut healthy = BTreeSet::new();
        let mut sizes = BTreeMap::<u64, u64>::new();
        for (node, status) in self.statuses().await {
            for (group, size) in status.healthy.iter().zip(status.sizes) {
                let largest = sizes.entry(*group).or_default();
                *largest = size.max(*largest);
            }
            healthy.extend(status.healthy.into_iter().map(|group| (group, node)));
        }
        let mut removed_count = 0;
        for at in partitions {
            let group = at.group;
            let surplus = metadata.published().state.surplus_node(at, &sizes, |node| healthy.contains(&(group, node)));
            let Some(node) = surplus else { continue };
            match metadata.submit_once(Command::ShrinkPartition(wire::ShrinkPartitionCommand { group, node })).await {
                Ok(()) => tracing::info!(group, node, "removing a replica above the replication factor"),
                Err(error) => {
                    tracing::debug!(group, error = error.message, "cannot remove a replica now");
                    return;
                }
            }
            removed_count += 1;
            if removed_count == CHANGE_COUNT_MAX {
                return;
            }
        }
    }
}
