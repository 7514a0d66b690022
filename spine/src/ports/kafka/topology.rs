//! The brokers and partition leaders that a node reports to Kafka clients.
//!
//! A client believes the one broker that it asks, and may well reach a node that this one cannot. Such a node is
//! therefore asked for its status through the others.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arqon_kafka::messages::Broker;
use arqon_proto::{NodeId, wire};
use arqon_spine_cluster::routing::{Router, has_quorum};
use arqon_spine_core::peer::{Numbers, call_all, requests::RelayReport, status::Report};
use arqon_spine_metadata::Topic;
use futures_util::future::join_all;

use super::reports::{self, LaggingReplica, ReportCache};

/// How long a client's request waits for relayed reports.
const RELAY_TIMEOUT: Duration = Duration::from_millis(500);

/// The cluster at the time of one request.
pub(super) struct Topology<'a> {
    router: &'a Router,
    /// The nodes that respond, directly or through another.
    live: Vec<NodeId>,
    /// The reports of those that respond only through another.
    relayed: Vec<(NodeId, Report)>,
    /// The reports that [`Self::find_leaders`] has fetched.
    direct: Arc<[(NodeId, Report)]>,
}

impl<'a> Topology<'a> {
    /// Sends no request while all nodes are reachable.
    pub(super) async fn of(router: &'a Router) -> Self {
        let (mut live, silent): (Vec<_>, Vec<_>) =
            router.nodes().iter().map(|info| NodeId(info.node)).partition(|node| router.host.peer_reachable(*node));
        let relayed = silent.into_iter().map(|node| async move {
            let request = Numbers([node.0]);
            let (_, report) =
                call_all::<RelayReport>(RELAY_TIMEOUT, &router.host, router.others(), &request).await.pop()?;
            Some((node, report))
        });
        let relayed: Vec<_> = join_all(relayed).await.into_iter().flatten().collect();
        live.extend(relayed.iter().map(|(node, _)| node));
        live.sort_unstable();
        Self { router, live, relayed, direct: Arc::default() }
    }

    /// Asks the other nodes if one of them may lead a partition that has no leader here. This node hears of a new leader
    /// only with a heartbeat or a periodic poll, and librdkafka does not retry an administration request that finds none.
    pub(super) async fn find_leaders(&mut self, topics: &[&Topic], cache: &ReportCache) {
        let may_lead = |node: NodeId| node != self.router.node && self.live.contains(&node);
        let mut placements = topics.iter().flat_map(|topic| &topic.partitions);
        if placements.any(|at| self.leader(at).is_none() && at.replicas.iter().any(|it| may_lead(NodeId(it.node)))) {
            self.direct = cache.fresh().await;
        }
    }

    /// The replicas that lag, also behind a leader that responds only through another node.
    pub(super) async fn lagging(&self, cache: &ReportCache) -> BTreeSet<LaggingReplica> {
        let mut lagging = cache.lagging().await;
        self.relayed.iter().for_each(|(leader, report)| reports::update(&mut lagging, leader.0, report));
        lagging
    }

    /// The live nodes that have a Kafka listener.
    pub(super) fn brokers(&self) -> Vec<Broker> {
        self.live.iter().filter_map(|node| self.broker(*node)).collect()
    }

    /// `None` if the node has no Kafka listener.
    pub(super) fn broker(&self, node: NodeId) -> Option<Broker> {
        let published = self.router.metadata.published();
        let settings = published.state.node_settings(node.0)?;
        let (host, port) = settings.kafka_address.rsplit_once(':')?;
        let rack = Some(settings.zone.clone()).filter(|zone| !zone.is_empty());
        Some(Broker {
            id: node.0 as i32,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
            rack,
        })
    }

    /// The partition's leader, if it is live. A relayed claim wins, because the local replica hears nothing from that
    /// leader, and may still name its predecessor.
    pub(super) fn leader(&self, placement: &wire::PartitionPlacement) -> Option<NodeId> {
        let claimed_in = |reports: &[(NodeId, Report)]| {
            reports.iter().find(|(_, report)| leads_quorum(report, placement)).map(|(node, _)| *node)
        };
        claimed_in(&self.relayed)
            .or_else(|| self.router.leader(placement).filter(|node| self.live.contains(node)))
            .or_else(|| claimed_in(&self.direct).filter(|_| !self.router.halted.is_stopped(placement)))
    }
}

/// A leader without a quorum may not know that it was deposed.
fn leads_quorum(report: &Report, placement: &wire::PartitionPlacement) -> bool {
    let lagging = report.lagging.iter().find(|lagging| lagging.group == placement.group);
    report.led.contains(&placement.group)
        && lagging.is_none_or(|lagging| has_quorum(placement, |node| !lagging.nodes.contains(&node.0)))
}
