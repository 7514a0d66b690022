//! Waits until a change of the metadata is in effect on all nodes.

use std::time::Duration;

use arqon_proto::{
    NodeId, RaftIndex,
    planted::{self, Bug},
};
use arqon_spine_core::peer::{call, requests::RefreshMetadata};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Router;

/// By then, a reachable node that lacks the change has stopped serving clients.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Router {
    /// Waits until the reachable nodes act on the metadata that is committed now. Returns those that have not confirmed it.
    pub async fn propagate_metadata(&self) -> Vec<NodeId> {
        if planted::has(Bug::OutdatedSettings) {
            return Vec::new();
        }
        let nodes = Vec::from_iter(self.nodes().iter().map(|info| NodeId(info.node)));
        let Ok(index) = timeout(PROPAGATION_TIMEOUT, self.metadata.commit_index()).await else { return nodes };
        let confirmations = nodes.into_iter().map(|node| async move {
            let is_confirmed = timeout(PROPAGATION_TIMEOUT, self.propagate_to(node, index)).await == Ok(true);
            (!is_confirmed).then_some(node)
        });
        let unconfirmed = Vec::from_iter(join_all(confirmations).await.into_iter().flatten());
        if !unconfirmed.is_empty() {
            tracing::warn!(nodes = ?unconfirmed, index = index.0, "some nodes have not confirmed a change of the metadata");
        }
        unconfirmed
    }

    async fn propagate_to(&self, node: NodeId, index: RaftIndex) -> bool {
        while self.host.has_route(node) {
            match call::<RefreshMetadata>(&self.host, node, &index.0).await {
                Ok(is_applied) => return is_applied,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        false
    }

    /// Serves [`RefreshMetadata`]: waits until this node acts on the entries through `index`, and its deletions under
    /// older settings have ended. Returns whether that has happened.
    pub async fn apply_metadata(&self, index: RaftIndex) -> bool {
        self.metadata.note_committed(index);
        let applied = async {
            self.metadata.applied_through(index).await;
            // The change must also survive a power cut here.
            while self.metadata.group().log().flushed().is_none_or(|flushed| flushed.index < index) {
                sleep(FLUSH_POLL_INTERVAL).await;
            }
            self.replicas.configured.caught_up(&self.metadata).await;
            for partition in self.replicas.open() {
                partition.older_deletions_ended().await;
            }
        };
        tokio::select! {
            biased;
            applied = timeout(PROPAGATION_TIMEOUT, applied) => applied.is_ok(),
            _ = self.metadata.outdated() => false,
        }
    }

    /// Catches up with the metadata, and waits briefly until the local replicas act on it. Returns whether it
    /// has caught up.
    pub(crate) async fn refresh_replicas(&self) -> bool {
        let is_refreshed = self.metadata.refresh().await;
        timeout(PROPAGATION_TIMEOUT, self.replicas.configured.caught_up(&self.metadata)).await.ok();
        is_refreshed
    }
}
