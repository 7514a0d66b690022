//! Serves the join requests of starting nodes. `join.rs` is the client side.

use std::{sync::Arc, time::Duration};

use arqon_proto::{NodeId, wire};
use arqon_raft::ForwardError;
use arqon_spine_core::peer::{
    Numbers, call, call_with_timeout,
    requests::{GetHealth, GetProcessId, LookUpNodeOnLeader, Lost, NodeLookup},
};
use arqon_spine_metadata::{MetadataGroup, Published};
use wire::metadata_command::Command;

/// Timeout for a response from the node that currently uses a node id.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers the lookups and rejoin requests of starting nodes.
pub struct JoinHandler {
    pub metadata: MetadataGroup,
}

impl JoinHandler {
    /// Returns what the cluster knows about `node`, or that no cluster exists. Asks the leader if necessary.
    ///
    /// # Errors
    /// A one-line reason why the lookup is not possible right now.
    pub async fn look_up_node(&self, request: Numbers<1>, may_forward: bool) -> Result<NodeLookup, String> {
        let Numbers([node]) = request;
        let status = self.metadata.group().status();
        let lookup = match status.leader {
            Some(_) if status.is_leader => {
                self.metadata.group().confirm_leader().await.map_err(|cause| cause.to_string())?;
                let published = self.metadata.published();
                if published.state.nodes().is_empty() && self.metadata.is_fresh() {
                    return Ok(NodeLookup { fresh: true, ..NodeLookup::default() });
                }
                let info = published.state.nodes().iter().find(|info| info.node == node);
                let is_running = info.is_some_and(|info| info.seen) && self.is_running(node.into()).await;
                NodeLookup {
                    fresh: false,
                    formed: !published.state.nodes().is_empty(),
                    metadata_replica: published.state.metadata_replica_of(node).unwrap_or_default(),
                    seen: info.is_some_and(|info| info.seen),
                    running_at: if is_running { self.address(node) } else { String::new() },
                }
            }
            Some(leader) if may_forward => {
                let lookup = call::<LookUpNodeOnLeader>(self.metadata.host(), leader, &request).await;
                let lookup = lookup.map_err(|cause| cause.to_string())?;
                // The leader answers for the cluster, but only this node knows whether it is fresh itself.
                return if lookup.fresh && !self.metadata.is_fresh() {
                    Err("a cluster already exists".to_owned())
                } else {
                    Ok(lookup)
                };
            }
            None if self.metadata.is_fresh() => NodeLookup { fresh: true, ..NodeLookup::default() },
            _ => return Err("the metadata group has no leader".to_owned()),
        };
        Ok(lookup)
    }

    /// Whether a running node responds under this id. A node that is still starting does not handle this request.
    async fn is_running(&self, node: NodeId) -> bool {
        call_with_timeout::<GetHealth>(PROBE_TIMEOUT, self.metadata.host(), node, &()).await.is_ok()
    }

    /// The peer address that the cluster has for `node`.
    fn address(&self, node: u64) -> String {
        let published = self.metadata.published();
        let info = published.nodes.iter().find(|info| info.node == node);
        info.map(|info| info.peer_address.clone()).unwrap_or_default()
    }

    /// Checks that the process requesting the replicas of `node` is the one that the cluster reaches under that id.
    async fn check_process_id(&self, node: u64, process_id: u64) -> Result<(), String> {
        let taken = || format!("node id {node} is already used by the node at {}", self.address(node));
        if process_id == 0 {
            return if self.is_running(node.into()).await { Err(taken()) } else { Ok(()) };
        }
        match call_with_timeout::<GetProcessId>(PROBE_TIMEOUT, self.metadata.host(), node.into(), &()).await {
            Ok(response) if response == Numbers([process_id]) => Ok(()),
            Ok(_) | Err(ForwardError::Refused(_)) => Err(taken()),
            Err(ForwardError::Unreachable { .. }) => {
                let address = self.address(node);
                Err(format!("the cluster expects node {node} at {address}, but cannot reach this node there"))
            }
        }
    }

    /// Replaces a node's lost replicas and returns the id of its new metadata replica.
    ///
    /// # Errors
    /// A one-line reason why the request was rejected.
    pub async fn rejoin(&self, lost: Lost) -> Result<Numbers<1>, String> {
        let Lost { node, metadata_replica, all, process_id } = lost;
        self.check_process_id(node, process_id).await?;
        let command = wire::RejoinNodeCommand { node, metadata_replica, all };
        self.metadata.submit(Command::RejoinNode(command)).await.map_err(|error| error.message)?;
        let mut published = self.metadata.watch();
        let is_new = |published: &Arc<Published>| {
            published.state.metadata_replica_of(node).is_none_or(|replica| replica != metadata_replica)
        };
        let now = published.wait_for(is_new).await.map_err(|cause| cause.to_string())?;
        let replica = now.state.metadata_replica_of(node).ok_or("the node was removed")?;
        Ok(Numbers([replica]))
    }
}
