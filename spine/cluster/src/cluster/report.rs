//! Status reports that nodes exchange.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::{FORMAT_NEWEST, GroupId, NodeId, PEER_VERSIONS, wire};
use arqon_raft::Group;
use arqon_spine_core::{
    capacity::Capacity,
    peer::{
        call_all,
        requests::{GetLedGroups, GetReport},
        status::{Lagging, Report},
    },
};
use arqon_spine_metadata::{metadata_replica, replica_on};
use arqon_spine_partition::Partition;
use arqon_storage::SpaceState;

use super::{
    Health, Membership, Readiness, Trust,
    ready::{can_vote, is_sole_voter_on},
};
use crate::routing::Router;

/// Timeout for another node's status report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A replica that lacks an older entry is lagging.
const LAG_MS_MAX: u64 = 2_000;

/// Builds this node's report and collects those of the others.
pub struct Reports {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
    pub capacity: Arc<Capacity>,
    pub readiness: Arc<Readiness>,
    pub membership: Arc<Membership>,
    pub trust: Arc<Trust>,
    pub archive_problems: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    /// Version of the binary that runs the node.
    pub program: String,
    pub settings: wire::NodeSettings,
}

impl Reports {
    /// This node's status report.
    pub fn own(&self) -> Report {
        let published = self.router.metadata.published();
        let open = self.router.replicas.open();
        let led = open.iter().filter(|it| is_led(it)).map(Partition::group);
        let applied = |group: &Group| group.readable().borrow().index.map_or(0, |index| index.0);
        let metadata_applied = applied(self.router.metadata.group());
        let (led, applied) = led.map(|group| (group.id().0, applied(group))).unzip();
        let stopped_metadata = self.router.metadata.group().stopped().map(|_| GroupId::METADATA.0);
        let (lagging, changing_voters) = self.lagging();
        let problems = self.problems().into_iter();
        let (problem_kinds, problems) =
            problems.flat_map(|(kind, lines)| lines.into_iter().map(move |line| (kind.to_owned(), line))).unzip();
        Report {
            led,
            applied,
            lagging,
            changing_voters,
            linked: self.router.host.linked_peers(),
            stopped: self.router.replicas.stopped().chain(stopped_metadata).collect(),
            is_disk_low: self.health.space().state != SpaceState::Enough,
            next_group: published.state.next_group(),
            complete: self.router.replicas.complete(&published.state),
            replica_count: open.len() as u32,
            problems,
            problem_kinds,
            quarantined: self.router.replicas.quarantined(),
            moves: self.membership.moves(),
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

    /// This node's response to [`GetLedGroups`].
    pub fn own_led(&self, groups: &[u64]) -> Report {
        let leads = |group: &u64| self.router.replicas.get(GroupId(*group)).is_some_and(|it| is_led(&it));
        let next_group = self.router.metadata.published().state.next_group();
        Report { led: groups.iter().copied().filter(leads).collect(), next_group, ..Default::default() }
    }

    /// Like [`Self::collect`], but see [`GetLedGroups`]. Its cost does not grow with the number of other partitions.
    pub async fn collect_led(&self, groups: Vec<u64>) -> Vec<Report> {
        let request = wire::StatusRequest { groups, ..Default::default() };
        let others = call_all::<GetLedGroups>(REPORT_TIMEOUT, &self.router.host, self.router.others(), &request).await;
        others.into_iter().map(|(_, report)| report).chain([self.own_led(&request.groups)]).collect()
    }

    /// Fetches the report of `node` for a peer that cannot reach it.
    ///
    /// # Errors
    /// This node cannot reach it either.
    pub async fn relay(&self, node: NodeId) -> Result<Report, String> {
        let mut reports = call_all::<GetReport>(REPORT_TIMEOUT, &self.router.host, [node], &()).await;
        reports.pop().map(|(_, report)| report).ok_or_else(|| format!("node {node} does not respond"))
    }

    /// Of the groups led here: the replicas that lag, do not respond, or replace a lost one and are not voters yet; and
    /// the voters where they are not the nodes that the metadata lists.
    fn lagging(&self) -> (Vec<Lagging>, Vec<Lagging>) {
        let published = self.router.metadata.published();
        let mut lagging = Vec::new();
        let mut changing = Vec::new();
        let mut check = |group: &Group, mut wanted: BTreeMap<u64, u64>| {
            if !group.is_ready() {
                return;
            }
            let of_group = |nodes: Vec<u64>| Lagging { group: group.id().0, nodes };
            let voter_sets = group.voter_nodes().into_iter().map(|set| Vec::from_iter(set.iter().map(|node| node.0)));
            changing.extend(voter_sets.filter(|nodes| !nodes.iter().eq(wanted.keys())).map(of_group));
            for (replica, node) in group.voters() {
                wanted.entry(node.0).or_insert(replica.0);
            }
            let is_in_sync = |node: NodeId, replica: u64| {
                can_vote(&self.router, node, group)
                    && group.is_caught_up(node)
                    && group.has_entries_before(node, self.health.clock.now_ms().saturating_sub(LAG_MS_MAX))
                    && is_sole_voter_on(group, node, replica)
            };
            wanted.retain(|node, replica| *node != self.router.node.0 && !is_in_sync(NodeId(*node), *replica));
            lagging.extend((!wanted.is_empty()).then(|| of_group(wanted.into_keys().collect())));
        };
        let members = published.state.nodes().iter().map(|info| (info.node, metadata_replica(info)));
        check(self.router.metadata.group(), members.collect());
        for at in published.state.topics().flat_map(|topic| &topic.partitions) {
            let Some(partition) = self.router.replicas.get(GroupId(at.group)) else { continue };
            let wanted = at.replicas.iter().map(|on| (on.node, replica_on(at, on.node).unwrap_or(on.replica)));
            check(partition.group(), wanted.collect());
        }
        (lagging, changing)
    }
}

fn is_led(partition: &Partition) -> bool {
    partition.group().is_ready() && !partition.lacks_quorum()
}
