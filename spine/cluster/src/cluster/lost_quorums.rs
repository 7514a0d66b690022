//! Sends clients away from leaders that cannot reach a quorum of their partition.
//!
//! Such a leader does not step down, and never hears of its successor. Clients leave an isolated node by themselves. But
//! with more nodes than replicas, a node can reach a majority of the cluster and none of a partition's followers.
//!
//! Only routing and responses change. The replica stays the Raft leader, so it continues if its quorum returns.

use std::{sync::Arc, time::Duration};

use arqon_proto::NodeId;
use tokio::time::sleep;

use crate::routing::{Router, is_majority};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until it is aborted.
pub async fn track_lost_quorums(router: Arc<Router>) {
    let is_reachable = |node| router.host.peer_reachable(node);
    let mut was_partial = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let is_partial = !router.is_isolated() && !router.nodes().iter().all(|info| is_reachable(NodeId(info.node)));
        if is_partial || was_partial {
            for partition in router.replicas.open() {
                let lacks_quorum = is_partial && {
                    let status = partition.group().status();
                    status.is_leader && !is_majority(status.voters.into_iter(), is_reachable)
                };
                partition.set_lacks_quorum(lacks_quorum);
            }
        }
        was_partial = is_partial;
    }
}
