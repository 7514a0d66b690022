//! Status reports that nodes exchange.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{FORMAT_NEWEST, GroupId, NodeId, PEER_VERSIONS, wire};
use arqon_raft::Group;
use arqon_spine_core::{
    capacity::Capacity,
    peer::{
        call_all,
        requests::GetReport,
        status::{Lagging, Report},
    },
};
use arqon_spine_metadata::{metadata_replica, replica_on};
use arqon_spine_partition::Partition;

use super::{
    Health, Membership, Readiness,
    ready::{can_vote, is_sole_voter_on},
    shortfall::{lost_quorums, under_replication},
};
use crate::routing::{Router, halted::halted_partitions};

/// Timeout for another node's status report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds this node's report and collects those of the others.
pub struct Reports {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
    pub capacity: Arc<Capacity>,
    pub readiness: Arc<Readiness>,
    pub membership: Arc<Membership>,
    /// Version of the binary that runs the node.
    pub program: String,
    pub settings: wire::NodeSettings,
}

impl Reports {
    fn problems(&self) -> Vec<String> {
        let mut problems =
            [self.router.replicas.problems(), self.router.replicas.damage(), self.health.problems()].concat();
        problems.extend(halted_partitions(&self.router).iter().map(ToString::to_string));
        problems.extend(self.capacity.shortage().into_iter().chain(self.capacity.connection_problem()));
        if let Some(reason) = self.router.metadata.group().status().stopped {
            problems.push(format!("the metadata group has stopped: {reason}"));
        }
        if self.health.is_slow.load(Ordering::Relaxed) {
            problems.push("slow disk: flushes take over 500 ms, so this node gives up leadership".to_owned());
        }
        let now = self.health.now_seconds();
        problems.extend(self.readiness.certificates().into_iter().flat_map(|certificates| certificates.problems(now)));
        problems.extend(self.readiness.cut_off());
        let metadata = &self.router.metadata;
        let published = metadata.published();
        problems.extend(metadata.freshness_problem());
        problems.extend(lost_quorums(&self.router, &published.state).into_iter().map(|lost| lost.problem));
        problems.extend(under_replication(&published.state).filter(|_| metadata.group().is_ready()));
        problems.extend(self.router.host.relayed_peers().into_iter().map(|(node, relay)| {
            format!("no direct link to node {node}, so its traffic goes through node {relay}; check the network")
        }));
        problems
    }

    /// This node's status report.
    pub fn own(&self) -> Report {
        let published = self.router.metadata.published();
        let open = self.router.replicas.open();
        let led = open.iter().filter(|it| it.group().is_ready() && !it.lacks_quorum()).map(Partition::group);
        let applied = |group: &Group| group.readable().borrow().index.map_or(0, |index| index.0);
        let metadata_applied = applied(self.router.metadata.group());
        let (led, applied) = led.map(|group| (group.id().0, applied(group))).unzip();
        Report {
            led,
            applied,
            lagging: self.lagging(),
            next_group: published.state.next_group(),
            complete: self.router.replicas.complete(&published.state),
            replica_count: open.len() as u32,
            problems: self.problems(),
            quarantined: self.router.replicas.quarantined(),
            moves: self.membership.moves(),
            slow: self.health.is_slow.load(Ordering::Relaxed),
            program: self.program.clone(),
            settings: Some(self.settings.clone()),
            peer_version_max: PEER_VERSIONS.max(),
            format_max: FORMAT_NEWEST,
            not_ready: self.readiness.not_ready().unwrap_or_default(),
            metadata_applied,
            replica_count_max: self.capacity.replica_limit().count,
        }
    }

    /// The reports of this node and of all others that respond within a second.
    pub async fn collect(&self) -> Vec<(NodeId, Report)> {
        let mut reports = call_all::<GetReport>(REPORT_TIMEOUT, &self.router.host, self.router.others(), &()).await;
        reports.push((self.router.node, self.own()));
        reports.sort_by_key(|(node, _)| node.0);
        reports
    }

    /// Fetches the report of `node` for a peer that cannot reach it.
    ///
    /// # Errors
    /// This node cannot reach it either.
    pub async fn relay(&self, node: NodeId) -> Result<Report, String> {
        let mut reports = call_all::<GetReport>(REPORT_TIMEOUT, &self.router.host, [node], &()).await;
        reports.pop().map(|(_, report)| report).ok_or_else(|| format!("node {node} does not respond"))
    }

    /// The groups led here with a replica that lags, does not respond, or replaces a lost one and is not a voter yet.
    fn lagging(&self) -> Vec<Lagging> {
        let published = self.router.metadata.published();
        let of = |group: &Group, wanted: Vec<(u64, u64)>| {
            if !group.is_ready() {
                return None;
            }
            let is_in_sync = |node: NodeId, replica: u64| {
                can_vote(&self.router, node, group)
                    && group.is_caught_up(node)
                    && is_sole_voter_on(group, node, replica)
            };
            let others = wanted.into_iter().filter(|(node, _)| *node != self.router.node.0);
            let nodes =
                others.filter(|(node, replica)| !is_in_sync(NodeId(*node), *replica)).map(|(node, _)| node).collect();
            Some(Lagging { group: group.id().0, nodes }).filter(|lagging| !lagging.nodes.is_empty())
        };
        let members = published.state.nodes().iter().map(|info| (info.node, metadata_replica(info))).collect();
        let mut all: Vec<Lagging> = of(self.router.metadata.group(), members).into_iter().collect();
        for at in published.state.topics().flat_map(|topic| &topic.partitions) {
            let Some(partition) = self.router.replicas.get(GroupId(at.group)) else { continue };
            let wanted = at.replicas.iter().map(|on| (on.node, replica_on(at, on.node).unwrap_or(on.replica)));
            all.extend(of(partition.group(), wanted.collect()));
        }
        all
    }
}
