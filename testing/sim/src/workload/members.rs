//! An administrator's membership changes, retried until they succeed.

use std::time::Duration;

use arqon_proto::wire;
use tokio::time::sleep;
use tonic::Code;

use super::{authorized, call_control};
use crate::{cluster::Access, random::Random};

const RETRY_DELAY: Duration = Duration::from_millis(300);
/// Requests go to a random node. Stopped nodes refuse the connection immediately.
const INDEX_MAX: u64 = 64;

/// Adds a node and waits until it is a voter in the metadata group.
pub async fn add(access: Access, info: wire::NodeInfo, mut random: Random) {
    let is_voter = |status: &wire::NodeStatus| {
        status.voter && status.reachable && status.info.as_ref().is_some_and(|known| known.node == info.node)
    };
    while !status(&access, &mut random).await.iter().any(is_voter) {
        let request = wire::AddNodeRequest { info: Some(info.clone()) };
        let index = random.range(0..INDEX_MAX) as usize;
        let done =
            call_control(&access, index, async |mut control| control.add_node(authorized(&access, request)).await);
        if let Err(status) = done.await {
            tracing::debug!("node {} is not added yet: {}", info.node, status.message());
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Drains and removes a node. Returns once the cluster has confirmed the removal.
pub async fn remove(access: Access, node: u64, mut random: Random) {
    let known = |status: &wire::NodeStatus| status.info.clone().filter(|info| info.node == node);
    loop {
        let index = random.range(0..INDEX_MAX) as usize;
        let all = status(&access, &mut random).await;
        let own = all.iter().find(|status| known(status).is_some());
        let is_leaving = own.and_then(known).is_some_and(|info| info.leaving);
        let is_empty = own.is_some_and(|status| status.reachable && status.replica_count == 0);
        let done = if is_leaving && is_empty {
            let request = wire::RemoveNodeRequest { node };
            call_control(&access, index, async |mut control| control.remove_node(authorized(&access, request)).await)
                .await
        } else {
            let request = wire::DrainNodeRequest { node, cancel: false };
            call_control(&access, index, async |mut control| control.drain_node(authorized(&access, request)).await)
                .await
        };
        match done {
            Ok(_) if is_leaving && is_empty => return,
            // An earlier response was lost, and the node is already removed.
            Err(status) if status.code() == Code::NotFound => return,
            Err(status) => tracing::debug!("node {node} is not removed yet: {}", status.message()),
            Ok(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn status(access: &Access, random: &mut Random) -> Vec<wire::NodeStatus> {
    let index = random.range(0..INDEX_MAX) as usize;
    let request = wire::ClusterStatusRequest::default();
    let call =
        call_control(access, index, async |mut control| control.cluster_status(authorized(access, request)).await);
    call.await.map(|response| response.into_inner().nodes).unwrap_or_default()
}
