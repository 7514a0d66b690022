//! Bootstrap, join and rejoin: how a starting node determines its replica id in the metadata group.
//!
//! ```text
//!   situation                                              replica
//!   the node has its log                                   the existing one
//!   no data here or on any other configured node           new cluster: replica id = node id
//!   no data here, no other node configured
//!     bootstrap = true, and no peer connects               new single-node cluster
//!     otherwise                                            none: the node does not start
//!   no log; a cluster exists and the node was added to it
//!     and was never seen                                   the one assigned to it
//!     and was seen before: its data is lost                a new one, and new replicas of all its partitions
//!     and another node responds under its id               none: the node does not start
//!   its log cannot be trusted                              a new one
//!   no log; a cluster exists that does not know the node   wait until it is added
//!   no log; some node does not respond, or knows of a      wait: a node that lost its disk must not vote again
//!     cluster that currently has no leader
//! ```
//!
//! If a node that is not in the configuration connects with the cluster's name and secret, a cluster is assumed to
//! exist and none is bootstrapped. Nodes dial every member, so a node that lost both its disk and its configuration
//! still learns of the cluster.
//!
//! A cluster is bootstrapped once all configured nodes have opened their replicas. A node is *seen* once it has caught
//! up with the metadata; no partition log is created on it before then.
//!
//! A node's replicas are replaced only if the requesting process is the one that the cluster reaches under that node
//! id. A process given the id by mistake therefore cannot displace the real node, even a frozen or partitioned one.
//!
//! A replica that lost its log has also lost its votes and the entries it acknowledged. Rejoining under its old id
//! could violate Raft's safety guarantees, so it joins under a new id, as a learner that first copies the log.

use std::{sync::Arc, time::Duration};

use arqon_proto::{GroupId, NodeId, ReplicaId, limits, wire};
use arqon_raft::{Host, OpenError};
use arqon_spine_core::{
    error::StartError,
    peer::{
        Body, Numbers, Rpc, call_with_timeout,
        requests::{GetProcessId, LookUpNode, Lost, NodeLookup, Rejoin},
    },
};
use arqon_spine_metadata::{LocalReplica, MetadataGroup};
use arqon_storage::Store;
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A rejoin waits for a commit.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a node listens for an existing cluster before it bootstraps alone: two redial intervals, plus time for
/// the handshake.
const BOOTSTRAP_DELAY: Duration = Duration::from_millis(2 * limits::REDIAL_MS_MAX + 200);
/// How often a waiting node logs that it is waiting.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Determines and opens this node's metadata replica. Waits for as long as it cannot be determined.
///
/// # Errors
/// A disk error, or data written by a newer version; no configured peer can identify the replica; or another node
/// uses this node id.
pub async fn open_metadata(
    host: &Host,
    store: &Store,
    node: NodeId,
    nodes: &[wire::NodeInfo],
    bootstrap: bool,
    progress: &watch::Sender<String>,
) -> Result<MetadataGroup, StartError> {
    #[expect(clippy::disallowed_methods, reason = "process ids must be unique")]
    let process_id = uuid::Uuid::now_v7().as_u64_pair().1;
    let joiner = Joiner { host, node, nodes, process_id, progress };
    joiner.serve_peers(false);
    let io = |source| OpenError::Io { group: GroupId::METADATA, replica: ReplicaId(node.0), source };
    let logs = store.logs().map_err(io)?;
    let mut here: Vec<_> = logs.iter().filter(|(group, _)| *group == GroupId::METADATA).map(|(_, id)| *id).collect();
    let newest = here.pop();
    for older in here {
        store.delete_log(GroupId::METADATA, older).map_err(io)?;
    }
    let local = match newest {
        Some(replica) => LocalReplica { replica, may_bootstrap: replica.0 == node.0 },
        None => {
            // Without that file, it is unknown which logs this node should have.
            let all = !store.placed().is_ok_and(|bound| bound > ReplicaId(0));
            let may_bootstrap = all && logs.is_empty();
            let is_alone = nodes.iter().all(|info| info.node == node.0);
            if is_alone && !may_bootstrap {
                return Err(StartError::MetadataMissing);
            }
            if is_alone && !bootstrap {
                return Err(StartError::NoPeers);
            }
            joiner.serve_peers(may_bootstrap);
            let local = if is_alone {
                bootstrap_alone(host, node).await?
            } else {
                joiner.find_replica(Loss { replica: None, all, may_bootstrap }).await?
            };
            if !local.may_bootstrap && all {
                // Replicas with lower numbers that were placed here are lost, if they ever had a log.
                store.set_placed(local.replica).map_err(io)?;
            }
            local
        }
    };
    let opened = loop {
        match MetadataGroup::open(host, node, nodes, local).await {
            // An exit would reset the time after which the replica is replaced, so the node would never start.
            Err(error) if host.is_failing_to_open(GroupId::METADATA, local.replica) => {
                tracing::warn!(%error, "retrying; if the metadata replica still fails after a minute, it is replaced");
                progress.send_replace(error.to_string());
                sleep(REOPEN_INTERVAL).await;
            }
            opened => break opened,
        }
    };
    match opened {
        Err(lost @ OpenError::Quarantined { .. }) if nodes.len() < 2 => Err(StartError::MetadataLost(lost)),
        Err(OpenError::Quarantined { replica, reason, .. }) => {
            tracing::error!(
                replica = replica.0,
                reason,
                "the local metadata replica is quarantined: copying it from the other nodes"
            );
            let local = joiner.find_replica(Loss { replica: Some(replica), all: false, may_bootstrap: false }).await?;
            host.delete(GroupId::METADATA, replica).await.map_err(io)?;
            Ok(MetadataGroup::open(host, node, nodes, local).await?)
        }
        opened => Ok(opened?),
    }
}

/// Bootstraps a single-node cluster, unless another node connects first.
async fn bootstrap_alone(host: &Host, node: NodeId) -> Result<LocalReplica, StartError> {
    sleep(BOOTSTRAP_DELAY).await;
    match host.dialled_by().into_iter().find(|caller| *caller != node) {
        Some(caller) => Err(StartError::ClusterExists { node: caller.0 }),
        None => Ok(LocalReplica { replica: ReplicaId(node.0), may_bootstrap: true }),
    }
}

/// What a node has lost, if it had anything.
#[derive(Clone, Copy)]
struct Loss {
    /// The local metadata replica, if it cannot be trusted. Its presence proves that a cluster exists.
    replica: Option<ReplicaId>,
    /// Whether its partitions are lost too.
    all: bool,
    /// Whether the node may take part in bootstrapping a cluster, because it has no data at all.
    may_bootstrap: bool,
}

/// Determines a starting node's metadata replica by asking its peers.
struct Joiner<'a> {
    host: &'a Host,
    node: NodeId,
    nodes: &'a [wire::NodeInfo],
    /// Distinguishes this process from another one with the same node id.
    process_id: u64,
    /// Publishes what the node is waiting for.
    progress: &'a watch::Sender<String>,
}

impl Joiner<'_> {
    /// Serves peer requests until the broker takes over. If `may_bootstrap`, tells peers that this node would bootstrap.
    fn serve_peers(&self, may_bootstrap: bool) {
        let process_id = self.process_id;
        self.host.on_forward(Arc::new(move |_, kind, _| {
            Box::pin(async move {
                match kind.as_str() {
                    LookUpNode::KIND if may_bootstrap => {
                        Ok(NodeLookup { fresh: true, ..NodeLookup::default() }.to_bytes())
                    }
                    GetProcessId::KIND => Ok(Numbers([process_id]).to_bytes()),
                    _ => Err("node is starting".to_owned()),
                }
            })
        }));
    }

    async fn find_replica(&self, loss: Loss) -> Result<LocalReplica, StartError> {
        let Self { host, node, .. } = *self;
        let others: Vec<NodeId> =
            self.nodes.iter().map(|info| NodeId(info.node)).filter(|other| *other != node).collect();
        let mut log_due = Instant::now() + CALL_TIMEOUT;
        loop {
            let request = Numbers([node.0]);
            let calls =
                others.iter().map(|other| call_with_timeout::<LookUpNode>(CALL_TIMEOUT, host, *other, &request));
            let responses = join_all(calls).await;
            let responses: Vec<(NodeId, NodeLookup)> =
                others.iter().copied().zip(responses).filter_map(|(at, lookup)| Some((at, lookup.ok()?))).collect();
            let mut waits_for = format!("of {} other nodes, {} responded", others.len(), responses.len());
            if let Some((at, lookup)) = responses.iter().find(|(_, lookup)| lookup.formed) {
                let is_lost = lookup.seen || loss.replica.is_some();
                if lookup.metadata_replica == 0 {
                    waits_for = format!("node {node} is not in the cluster; run `arqon cluster add-node {node}`");
                } else if !lookup.running_at.is_empty() {
                    return Err(StartError::NodeIdTaken { node: node.0, address: lookup.running_at.clone() });
                } else if !is_lost {
                    return Ok(LocalReplica { replica: ReplicaId(lookup.metadata_replica), may_bootstrap: false });
                } else {
                    match self.rejoin(*at, lookup.metadata_replica, loss.all).await {
                        Ok(replica) => {
                            tracing::warn!(
                                replica = replica.0,
                                "the data of this node is lost: copying it from the other nodes"
                            );
                            return Ok(LocalReplica { replica, may_bootstrap: false });
                        }
                        Err(reason) => waits_for = reason,
                    }
                }
            }
            let fresh_count = responses.iter().filter(|(_, lookup)| lookup.fresh).count();
            let unlisted = host.dialled_by().into_iter().find(|caller| *caller != node && !others.contains(caller));
            if let Some(unlisted) = unlisted
                && loss.may_bootstrap
                && fresh_count == others.len()
            {
                waits_for = format!(
                    "cannot bootstrap: node {unlisted} connected with this cluster's name and secret but is not a \
                     configured peer; add it to [[peers]] on all nodes, or stop it during bootstrap"
                );
            } else if loss.may_bootstrap && fresh_count == others.len() {
                return Ok(LocalReplica { replica: ReplicaId(node.0), may_bootstrap: true });
            }
            if Instant::now() >= log_due {
                log_due = Instant::now() + WAIT_LOG_INTERVAL;
                tracing::warn!(node = node.0, reason = waits_for, "waiting for the cluster");
            }
            self.progress.send_replace(waits_for);
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn rejoin(&self, other: NodeId, metadata_replica: u64, all: bool) -> Result<ReplicaId, String> {
        let lost = Lost { node: self.node.0, metadata_replica, all, process_id: self.process_id };
        let response = call_with_timeout::<Rejoin>(REJOIN_TIMEOUT, self.host, other, &lost).await;
        response.map(|Numbers([replica])| ReplicaId(replica)).map_err(|cause| cause.to_string())
    }
}
