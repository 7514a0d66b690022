//! Answers starting nodes that ask for their place in the cluster. `join.rs` is the other side.

use std::{sync::Arc, time::Duration};

use arqon_proto::{NodeId, wire};
use arqon_raft::ForwardError;
use wire::metadata_command::Command;

use crate::{
    metadata::{MetadataGroup, Published},
    peer::{
        Numbers, ask, ask_within,
        requests::{GetPulse, Life, Lost, Who, WhoIsByLeader},
    },
};

/// Timeout for a response from the node that currently uses a node id.
const HOLDER_PATIENCE: Duration = Duration::from_secs(1);

pub(crate) struct JoinHandler {
    pub metadata: MetadataGroup,
}

impl JoinHandler {
    /// Returns what the cluster knows about `node`, or that no cluster exists. Asks the leader if necessary.
    ///
    /// # Errors
    /// A one-line reason why the answer is unavailable right now.
    pub(crate) async fn who_is(&self, question: Numbers<1>, may_ask: bool) -> Result<Who, String> {
        let Numbers([node]) = question;
        let status = self.metadata.group().status();
        let who = match status.leader {
            Some(_) if status.is_leader => {
                self.metadata.group().confirm_leader().await.map_err(|cause| cause.to_string())?;
                let published = self.metadata.published();
                if published.state.nodes().is_empty() && self.metadata.is_fresh() {
                    return Ok(Who { fresh: true, ..Who::default() });
                }
                let info = published.state.nodes().iter().find(|info| info.node == node);
                let is_held = info.is_some_and(|info| info.seen) && self.is_held(node.into()).await;
                Who {
                    fresh: false,
                    formed: !published.state.nodes().is_empty(),
                    metadata_replica: published.state.metadata_replica_of(node).unwrap_or_default(),
                    seen: info.is_some_and(|info| info.seen),
                    held_at: if is_held { self.address(node) } else { String::new() },
                }
            }
            Some(leader) if may_ask => {
                let who = ask::<WhoIsByLeader>(self.metadata.host(), leader, &question).await;
                let who = who.map_err(|cause| cause.to_string())?;
                // The leader answers for the cluster, but only this node knows whether it is fresh itself.
                return if who.fresh && !self.metadata.is_fresh() {
                    Err("a cluster stands".to_owned())
                } else {
                    Ok(who)
                };
            }
            None if self.metadata.is_fresh() => Who { fresh: true, ..Who::default() },
            _ => return Err("no leader of the metadata group is known".to_owned()),
        };
        Ok(who)
    }

    /// Whether a running node responds under this id. A node that is still starting does not handle this request.
    async fn is_held(&self, node: NodeId) -> bool {
        ask_within::<GetPulse>(HOLDER_PATIENCE, self.metadata.host(), node, &()).await.is_ok()
    }

    /// Where the cluster reaches a node.
    fn address(&self, node: u64) -> String {
        let published = self.metadata.published();
        let info = published.nodes.iter().find(|info| info.node == node);
        info.map(|info| info.peer_address.clone()).unwrap_or_default()
    }

    /// Checks that the process requesting the replicas of `node` is the one that the cluster reaches under that id.
    async fn check_life(&self, node: u64, life: u64) -> Result<(), String> {
        let taken = || format!("node {node} is another one, which runs at {}", self.address(node));
        if life == 0 {
            return if self.is_held(node.into()).await { Err(taken()) } else { Ok(()) };
        }
        match ask_within::<Life>(HOLDER_PATIENCE, self.metadata.host(), node.into(), &()).await {
            Ok(answer) if answer == Numbers([life]) => Ok(()),
            Ok(_) | Err(ForwardError::Refused(_)) => Err(taken()),
            Err(ForwardError::Unreachable { .. }) => {
                let address = self.address(node);
                Err(format!("the others do not reach this node at {address}, where node {node} is for them"))
            }
        }
    }

    /// Replaces a node's lost replicas and returns the id of its new metadata replica.
    ///
    /// # Errors
    /// A one-line reason why the request was rejected.
    pub(crate) async fn rejoin(&self, lost: Lost) -> Result<Numbers<1>, String> {
        let Lost { node, metadata_replica, all, life } = lost;
        self.check_life(node, life).await?;
        let command = wire::RejoinNodeCommand { node, metadata_replica, all };
        self.metadata.submit(Command::RejoinNode(command)).await.map_err(|refused| refused.message)?;
        let mut published = self.metadata.watch();
        let is_new = |published: &Arc<Published>| {
            published.state.metadata_replica_of(node).is_none_or(|replica| replica != metadata_replica)
        };
        let now = published.wait_for(is_new).await.map_err(|cause| cause.to_string())?;
        let replica = now.state.metadata_replica_of(node).ok_or("the node was removed")?;
        Ok(Numbers([replica]))
    }
}
