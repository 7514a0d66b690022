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
use arqon_storage::Store;
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{
    error::StartError,
    metadata::{MetadataGroup, Place},
    peer::{
        Body, Numbers, Request, ask_within,
        requests::{Life, Lost, Rejoin, Who, WhoIs},
    },
};

const ASK_INTERVAL: Duration = Duration::from_millis(100);
const ASK_PATIENCE: Duration = Duration::from_secs(2);
/// A rejoin waits for a commit.
const REJOIN_PATIENCE: Duration = Duration::from_secs(12);
/// How long a node listens for an existing cluster before it bootstraps alone: two redial intervals, plus time for
/// the handshake.
const ALONE_PATIENCE: Duration = Duration::from_millis(2 * limits::REDIAL_MS_MAX + 200);
/// How often a waiting node reports that it is waiting.
const WAIT_NEWS_INTERVAL: Duration = Duration::from_secs(30);

/// Determines and opens this node's metadata replica. Waits for as long as it cannot be determined.
///
/// # Errors
/// A disk error, or data written by a newer version; no configured peer can identify the replica; or another node
/// uses this node id.
pub(crate) async fn open_metadata(
    host: &Host,
    store: &Store,
    node: NodeId,
    nodes: &[wire::NodeInfo],
    bootstrap: bool,
    news: &watch::Sender<String>,
) -> Result<MetadataGroup, StartError> {
    #[expect(clippy::disallowed_methods, reason = "no two processes may take themselves for the same")]
    let life = uuid::Uuid::now_v7().as_u64_pair().1;
    let seeker = Seeker { host, node, nodes, life, news };
    seeker.answer(false);
    let io = |source| OpenError::Io { group: GroupId::METADATA, replica: ReplicaId(node.0), source };
    let logs = store.logs().map_err(io)?;
    let mut here: Vec<_> = logs.iter().filter(|(group, _)| *group == GroupId::METADATA).map(|(_, id)| *id).collect();
    let newest = here.pop();
    for older in here {
        store.delete_log(GroupId::METADATA, older).map_err(io)?;
    }
    let place = match newest {
        Some(replica) => Place { replica, forms: replica.0 == node.0 },
        None => {
            // Without that file, it is unknown which logs this node should have.
            let all = !store.placed().is_ok_and(|bound| bound > ReplicaId(0));
            let forms = all && logs.is_empty();
            let is_alone = nodes.iter().all(|info| info.node == node.0);
            if is_alone && !forms {
                return Err(StartError::MetadataMissing);
            }
            if is_alone && !bootstrap {
                return Err(StartError::Alone);
            }
            seeker.answer(forms);
            let place = if is_alone {
                form_alone(host, node).await?
            } else {
                seeker.find_place(Loss { replica: None, all, forms }).await?
            };
            if !place.forms && all {
                // Replicas with lower numbers that were placed here are lost, if they ever had a log.
                store.set_placed(place.replica).map_err(io)?;
            }
            place
        }
    };
    match MetadataGroup::open(host, node, nodes, place).await {
        Err(lost @ OpenError::Quarantined { .. }) if nodes.len() < 2 => Err(StartError::MetadataLost(lost)),
        Err(OpenError::Quarantined { replica, reason, .. }) => {
            tracing::error!(replica = replica.0, reason, "the metadata here may not be trusted: copying it anew");
            let place = seeker.find_place(Loss { replica: Some(replica), all: false, forms: false }).await?;
            host.delete(GroupId::METADATA, replica).await.map_err(io)?;
            Ok(MetadataGroup::open(host, node, nodes, place).await?)
        }
        opened => Ok(opened?),
    }
}

/// Bootstraps a single-node cluster, unless another node connects first.
async fn form_alone(host: &Host, node: NodeId) -> Result<Place, StartError> {
    sleep(ALONE_PATIENCE).await;
    match host.dialled_by().into_iter().find(|caller| *caller != node) {
        Some(caller) => Err(StartError::ClusterStands { node: caller.0 }),
        None => Ok(Place { replica: ReplicaId(node.0), forms: true }),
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
    forms: bool,
}

/// A node that does not know which replica it is.
struct Seeker<'a> {
    host: &'a Host,
    node: NodeId,
    nodes: &'a [wire::NodeInfo],
    /// Distinguishes this process from another one with the same node id.
    life: u64,
    /// Publishes what the node is waiting for.
    news: &'a watch::Sender<String>,
}

impl Seeker<'_> {
    /// Answers peer requests until the broker takes over. If `forms`, tells peers that this node would bootstrap.
    fn answer(&self, forms: bool) {
        let life = self.life;
        self.host.on_forward(Arc::new(move |_, kind, _| {
            Box::pin(async move {
                match kind.as_str() {
                    WhoIs::KIND if forms => Ok(Who { fresh: true, ..Who::default() }.to_bytes()),
                    Life::KIND => Ok(Numbers([life]).to_bytes()),
                    _ => Err("node is starting".to_owned()),
                }
            })
        }));
    }

    async fn find_place(&self, loss: Loss) -> Result<Place, StartError> {
        let Self { host, node, .. } = *self;
        let others: Vec<NodeId> =
            self.nodes.iter().map(|info| NodeId(info.node)).filter(|other| *other != node).collect();
        let mut news_due = Instant::now() + ASK_PATIENCE;
        loop {
            let question = Numbers([node.0]);
            let asked = others.iter().map(|other| ask_within::<WhoIs>(ASK_PATIENCE, host, *other, &question));
            let answers = join_all(asked).await;
            let answers: Vec<(NodeId, Who)> =
                others.iter().copied().zip(answers).filter_map(|(at, who)| Some((at, who.ok()?))).collect();
            let mut waits_for = format!("of {} other nodes, {} answer", others.len(), answers.len());
            if let Some((at, who)) = answers.iter().find(|(_, who)| who.formed) {
                let is_lost = who.seen || loss.replica.is_some();
                if who.metadata_replica == 0 {
                    waits_for = format!("node {node} is not in the cluster: run `arqon cluster add-node {node}`");
                } else if !who.held_at.is_empty() {
                    return Err(StartError::NumberTaken { node: node.0, address: who.held_at.clone() });
                } else if !is_lost {
                    return Ok(Place { replica: ReplicaId(who.metadata_replica), forms: false });
                } else {
                    match self.rejoin(*at, who.metadata_replica, loss.all).await {
                        Ok(replica) => {
                            tracing::warn!(
                                replica = replica.0,
                                "data of this node is lost: it copies it from the others"
                            );
                            return Ok(Place { replica, forms: false });
                        }
                        Err(reason) => waits_for = reason,
                    }
                }
            }
            let fresh_count = answers.iter().filter(|(_, who)| who.fresh).count();
            let stranger = host.dialled_by().into_iter().find(|caller| *caller != node && !others.contains(caller));
            if let Some(stranger) = stranger
                && loss.forms
                && fresh_count == others.len()
            {
                waits_for = format!(
                    "node {stranger}, which is not among the peers, called under this cluster's name and secret: no \
                     cluster is formed beside it; name it in [[peers]] of all nodes, or stop it while the cluster is formed"
                );
            } else if loss.forms && fresh_count == others.len() {
                return Ok(Place { replica: ReplicaId(node.0), forms: true });
            }
            if Instant::now() >= news_due {
                news_due = Instant::now() + WAIT_NEWS_INTERVAL;
                tracing::warn!(node = node.0, reason = waits_for, "waiting for the cluster");
            }
            self.news.send_replace(waits_for);
            sleep(ASK_INTERVAL).await;
        }
    }

    async fn rejoin(&self, other: NodeId, metadata_replica: u64, all: bool) -> Result<ReplicaId, String> {
        let lost = Lost { node: self.node.0, metadata_replica, all, life: self.life };
        let answer = ask_within::<Rejoin>(REJOIN_PATIENCE, self.host, other, &lost).await;
        answer.map(|Numbers([replica])| ReplicaId(replica)).map_err(|cause| cause.to_string())
    }
}
