//! Whether this node can be stopped now without making any partition unavailable (`/may-stop`).
//!
//! A replica counts only on evidence: its node has just reported, and neither it nor its leader sees a fault.

use arqon_proto::{GroupId, NodeId, wire};
use arqon_raft::DIVERGED;
use arqon_spine_core::peer::status::Report;
use arqon_spine_metadata::replica_on;

use super::{Reports, ready::BEHIND_LEADER};

/// A one-line reason why this node must not be stopped now: partitions would lose their quorum of caught-up
/// replicas, other nodes would lose their link, or the node would not return. Partitions with one or two replicas always
/// lose their quorum, so they are ignored.
pub async fn stop_blocker(reports: &Reports) -> Option<String> {
    let Reports { router, readiness, health, trust, .. } = reports;
    if let Some(reason) = router.metadata.group().halted() {
        let effect = match reason.starts_with(DIVERGED) {
            true => "this node cannot tell what depends on it",
            false => "this version of the node would fail to restart",
        };
        return Some(format!("the metadata group has stopped ({reason}); {effect}"));
    }
    if let Some(reason) = readiness.cut_off().or_else(|| readiness.origin.problem(health.clock.now_seconds())) {
        return Some(reason);
    }
    let (is_current, distrusted, reports) = tokio::join!(router.metadata.refresh(), trust.check(), reports.collect());
    let view = View { node: router.node.0, reports: &reports };
    if let Some((_, problem)) = distrusted.into_iter().find(|(node, _)| view.report(node.0).is_some()) {
        return Some(problem);
    }
    let published = router.metadata.published();
    let nodes: Vec<u64> = published.state.nodes().iter().map(|info| info.node).collect();
    if view.needs_node(GroupId::METADATA.0, &nodes) {
        return Some("the metadata group would have no quorum without this node".to_owned());
    }
    if !is_current {
        return Some("no quorum has confirmed this node's metadata, so it cannot tell what depends on it".to_owned());
    }
    if let Some((from, to)) = view.relayed_pair() {
        return Some(format!(
            "node {from} reaches node {to} only through this node; repair the link between them first"
        ));
    }
    // A partition that is already unavailable must not block the restart that brings the fix.
    let may_be_available = |at: &wire::PartitionPlacement| {
        let may_work = |on: &&wire::ReplicaNode| match view.report(on.node) {
            Some(report) => !report.stopped.contains(&at.group) && replica_on(at, on.node) == Some(on.replica),
            None => router.host.peer_reachable(NodeId(on.node)),
        };
        view.is_led(at.group) || at.replicas.iter().filter(may_work).count() > at.replicas.len() / 2
    };
    let is_needed = |at: &wire::PartitionPlacement| {
        view.needs_node(at.group, &Vec::from_iter(at.replicas.iter().map(|on| on.node))) && may_be_available(at)
    };
    let mut needing = published.state.topics().flat_map(|topic| {
        let partitions = topic.partitions.iter().enumerate();
        partitions.filter(|(_, at)| is_needed(at)).map(|(index, _)| format!("{}/{index}", topic.config.name))
    });
    let first = needing.next()?;
    let others = match needing.count() {
        0 => String::new(),
        count => format!(" and {count} other partitions"),
    };
    Some(format!("{first}{others} would have no quorum without this node: other replicas are down or lagging"))
}

/// What the nodes have reported to the one that would stop.
struct View<'a> {
    node: u64,
    reports: &'a [(NodeId, Report)],
}

impl View<'_> {
    fn all(&self) -> impl Iterator<Item = &Report> {
        self.reports.iter().map(|(_, report)| report)
    }

    fn report(&self, node: u64) -> Option<&Report> {
        self.reports.iter().find(|(reporter, _)| reporter.0 == node).map(|(_, report)| report)
    }

    fn is_led(&self, group: u64) -> bool {
        self.all().any(|report| report.led.contains(&group))
    }

    /// Whether a group on `nodes`, or with the voters that its leader reports, has no quorum without this node.
    fn needs_node(&self, group: u64, nodes: &[u64]) -> bool {
        let lagging = self.all().flat_map(|report| &report.lagging).filter(|lagging| lagging.group == group);
        let lagging = Vec::from_iter(lagging.flat_map(|lagging| &lagging.nodes));
        let is_full = |node: &u64| group != GroupId::METADATA.0 && self.report(*node).is_some_and(|it| it.is_disk_low);
        let is_working =
            |report: &Report| !report.stopped.contains(&group) && !report.not_ready.contains(BEHIND_LEADER);
        let is_needed_by = |voters: &[u64]| {
            // If the group already rejects records, a restart may be what gives it space.
            let needs_space = voters.iter().filter(|node| !is_full(node)).count() > voters.len() / 2;
            let is_left = |node: &&u64| {
                **node != self.node
                    && self.report(**node).is_some_and(is_working)
                    && !lagging.contains(node)
                    && !(needs_space && is_full(node))
            };
            voters.len() > 2 && voters.contains(&self.node) && voters.iter().filter(is_left).count() <= voters.len() / 2
        };
        let mut changing = self.all().flat_map(|report| &report.changing_voters).filter(|it| it.group == group);
        is_needed_by(nodes) || changing.any(|voters| is_needed_by(&voters.nodes))
    }

    /// Two other nodes, of which the first has no route to the second except through this one.
    fn relayed_pair(&self) -> Option<(NodeId, NodeId)> {
        let is_linked = |from: u64, to: u64| self.report(from).is_some_and(|report| report.linked.contains(&to));
        let needs_relay = |from: u64, report: &Report, to: u64| {
            let has_other_relay = report.linked.iter().any(|relay| *relay != self.node && is_linked(*relay, to));
            !is_linked(from, to) && !has_other_relay
        };
        let others = || self.reports.iter().filter(|(node, _)| node.0 != self.node);
        others().find_map(|(from, report)| {
            let (to, _) = others().find(|(to, _)| to != from && needs_relay(from.0, report, to.0))?;
            Some((*from, *to))
        })
    }
}

#[cfg(test)]
mod tests {
    use arqon_spine_core::peer::status::Lagging;

    use super::*;

    /// The reports of `count` healthy nodes.
    fn reports(count: u64) -> Vec<(NodeId, Report)> {
        let report = |node| {
            let linked = (1..=count).filter(|other| *other != node).collect();
            (NodeId(node), Report { linked, ..Report::default() })
        };
        (1..=count).map(report).collect()
    }

    #[test]
    fn a_relay_is_needed_unless_another_node_can_take_over() {
        for (count, node, expected) in [(3, 1, Some((NodeId(2), NodeId(3)))), (3, 2, None), (4, 1, None)] {
            let mut reports = reports(count);
            reports[1].1.linked.retain(|node| *node != 3);
            assert_eq!(View { node, reports: &reports }.relayed_pair(), expected, "{count} nodes");
        }
    }

    #[test]
    fn only_replicas_without_a_fault_count() {
        type Fault = fn(&mut Vec<(NodeId, Report)>);
        let faults: [Fault; 6] = [
            |reports| drop(reports.remove(2)),
            |reports| reports[2].1.stopped.push(7),
            |reports| reports[2].1.is_disk_low = true,
            |reports| reports[2].1.not_ready = format!("t/0 is catching up: 9 {BEHIND_LEADER}"),
            |reports| reports[1].1.lagging.push(Lagging { group: 7, nodes: vec![3] }),
            |reports| reports[1].1.changing_voters.push(Lagging { group: 7, nodes: vec![1, 2, 9] }),
        ];
        assert!(!View { node: 1, reports: &reports(3) }.needs_node(7, &[1, 2, 3]));
        for (index, fault) in faults.into_iter().enumerate() {
            let mut reports = reports(3);
            fault(&mut reports);
            assert!(View { node: 1, reports: &reports }.needs_node(7, &[1, 2, 3]), "fault {index}");
        }
    }
}
