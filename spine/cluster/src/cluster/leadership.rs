//! Returns leadership to the preferred leaders, which `balance.rs` chooses, and transfers it on request and at
//! shutdown. While a queue's preferred leader is unavailable, its results follow the leader of its jobs.

use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};

use arqon_proto::{GroupId, NodeId, wire};
use arqon_raft::Group;
use arqon_spine_core::peer::{
    Numbers, call_all,
    requests::{AnnounceShutdown, AnnounceTransfers},
};
use arqon_spine_metadata::wanted_replicas;
use arqon_spine_partition::Partition;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::Health;
use crate::routing::Router;

/// How often leadership is returned to the preferred leaders, and for how many partitions at a time.
const HAND_BACK_INTERVAL: Duration = Duration::from_secs(1);
const HAND_BACK_COUNT_MAX: usize = 32;
/// A node must have been reachable for this long before leadership returns to it.
const REACHABLE_TIME_MIN: Duration = Duration::from_secs(5);
/// The same for a node with a name in DNS, whose IP address may have changed. Kubernetes caches a pod's for up to 30 s.
const DNS_CACHE_TIME: Duration = Duration::from_secs(30);
/// A node must have been unable to lead for this long before its queues are brought together elsewhere, so that a
/// restart causes no extra transfers.
const UNAVAILABLE_TIME_MIN: Duration = Duration::from_secs(10);
/// How long an announcement waits for the other nodes.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(250);
/// How often a node that is shutting down repeats [`hand_over`].
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(250);

/// Returns leadership of each partition to its preferred leader (the first replica) once that has caught up.
/// Placement spreads the preferred leaders evenly. Transfers a few at a time, until stopped.
pub async fn restore_preferred_leaders(router: Arc<Router>, health: Arc<Health>, mut stopping: watch::Receiver<bool>) {
    let mut reachable_since: HashMap<NodeId, Instant> = HashMap::new();
    let mut unavailable_since: HashMap<NodeId, Instant> = HashMap::new();
    loop {
        tokio::select! {
            () = sleep(HAND_BACK_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        reachable_since.retain(|node, _| router.host.peer_reachable(*node) && !router.is_shutting_down(*node));
        for info in router.nodes().iter().filter(|info| router.host.peer_reachable(info.node.into())) {
            reachable_since.entry(info.node.into()).or_insert_with(Instant::now);
        }
        let awaiting_dns = router.others().into_iter().filter(|node| {
            reachable_since.get(node).is_none_or(|since| since.elapsed() < DNS_CACHE_TIME)
                && router.client_address(*node).is_some_and(|address| has_domain_name(&address))
        });
        let awaiting_dns = awaiting_dns.collect();
        *health.awaiting_dns.lock() = awaiting_dns;
        unavailable_since = router
            .others()
            .into_iter()
            .filter(|node| !reachable_since.contains_key(node) || !health.may_lead(*node))
            .map(|node| (node, unavailable_since.get(&node).copied().unwrap_or_else(Instant::now)))
            .collect();
        let transfers = plan_transfers(&router, &health, &reachable_since, &unavailable_since);
        if transfers.is_empty() {
            continue;
        }
        for (partition, successor) in transfers {
            if let Err(cause) = partition.group().transfer_leader(successor).await {
                tracing::debug!(group = partition.group_id().0, %cause, "cannot return leadership to the preferred leader");
            }
        }
        announce_transfers(&router).await;
    }
}

/// Whether `HOST:PORT` has a name with a domain. One without is usually in a hosts file, which is not cached.
fn has_domain_name(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, _)| host.contains('.') && host.parse::<IpAddr>().is_err())
}

fn awaits_dns(health: &Health, node: NodeId) -> bool {
    health.awaiting_dns.lock().contains(&node)
}

/// Makes the nodes without a replica look for the new leaders.
async fn announce_transfers(router: &Router) {
    call_all::<AnnounceTransfers>(ANNOUNCE_TIMEOUT, &router.host, router.others(), &()).await;
}

/// Transfers all leaderships that a healthy node can take, because this node is shutting down.
pub async fn hand_over(router: &Router, health: &Health) {
    call_all::<AnnounceShutdown>(ANNOUNCE_TIMEOUT, &router.host, router.others(), &Numbers([router.node.0])).await;
    router.replicas.stop_leasing().await;
    let may_lead = |group: &Group, node: NodeId| {
        group.is_caught_up(node)
            && health.may_lead(node)
            && !router.is_shutting_down(node)
            && !router.halted.is_halted_on(node, group.id())
    };
    if router.others().into_iter().any(|node| awaits_dns(health, node)) {
        router.host.transfer_leaderships(&|group, node| may_lead(group, node) && !awaits_dns(health, node)).await;
    }
    router.host.transfer_leaderships(&may_lead).await;
    announce_transfers(router).await;
}

/// Repeats [`hand_over`] until aborted: a successor may catch up, or this node may be elected again.
pub async fn keep_handing_over(router: Arc<Router>, health: Arc<Health>) {
    loop {
        sleep(HAND_OVER_INTERVAL).await;
        hand_over(&router, &health).await;
    }
}

// Partitions led here that another node should lead and could take over now.
fn plan_transfers(
    router: &Router,
    health: &Health,
    reachable_since: &HashMap<NodeId, Instant>,
    unavailable_since: &HashMap<NodeId, Instant>,
) -> Vec<(Partition, NodeId)> {
    let published = router.metadata.published();
    let is_stably_reachable =
        |node: NodeId| reachable_since.get(&node).is_some_and(|since| since.elapsed() >= REACHABLE_TIME_MIN);
    let is_out =
        |node: &NodeId| unavailable_since.get(node).is_some_and(|since| since.elapsed() >= UNAVAILABLE_TIME_MIN);
    let queues = if unavailable_since.keys().any(is_out) { published.state.queue_partitions() } else { Vec::new() };
    // The jobs stay where they are, so two leaders cannot swap their partitions.
    let following = queues.into_iter().filter_map(|queue| {
        let node = preferred_leader(queue.jobs).filter(is_out)?;
        let results = queue.results.filter(|results| preferred_leader(results) == Some(node))?;
        Some((results, router.leader(queue.jobs)?))
    });
    let placements = published.state.topics().flat_map(|topic| &topic.partitions);
    placements
        .filter_map(|placement| Some((placement, preferred_leader(placement)?)))
        .chain(following)
        .filter_map(|(placement, successor)| {
            if successor == router.node || !is_stably_reachable(successor) || !health.may_lead(successor) {
                return None;
            }
            if awaits_dns(health, successor) || router.halted.is_halted_on(successor, GroupId(placement.group)) {
                return None;
            }
            let partition = router.replicas.get(GroupId(placement.group))?;
            let may_move = partition.group().is_ready() && partition.group().is_caught_up(successor);
            may_move.then_some((partition, successor))
        })
        .take(HAND_BACK_COUNT_MAX)
        .collect()
}

fn preferred_leader(placement: &wire::PartitionPlacement) -> Option<NodeId> {
    wanted_replicas(placement).first().map(|at| NodeId(at.node))
}

/// Transfers leadership of a group led here to the node `to`, at the request of another node.
pub async fn transfer_leadership(router: &Router, Numbers([group, to]): Numbers<2>) -> Result<(), String> {
    let to = NodeId(to);
    let partition = router.replicas.get(GroupId(group)).ok_or("this node has no replica of the partition")?;
    if !partition.group().is_caught_up(to) {
        return Err(format!("node {to} has not caught up"));
    }
    partition.group().transfer_leader(to).await.map_err(|cause| cause.to_string())?;
    announce_transfers(router).await;
    Ok(())
}
