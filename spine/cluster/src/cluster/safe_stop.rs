//! Whether this node can be stopped now without making any partition unavailable (`/may-stop`).

use arqon_proto::GroupId;

use super::Reports;

/// A one-line reason why this node must not be stopped now: partitions would lose their quorum of caught-up
/// replicas, or the node would not start again. Partitions with one or two replicas always lose their quorum, so
/// they are ignored.
pub async fn stop_blocker(reports: &Reports) -> Option<String> {
    let Reports { router, readiness, health, .. } = reports;
    if let Some(reason) = router.metadata.group().halted() {
        return Some(format!(
            "the metadata group has stopped ({reason}); this version of the node would fail to restart"
        ));
    }
    if let Some(reason) = readiness.cut_off().or_else(|| readiness.origin.problem(health.now_seconds())) {
        return Some(reason);
    }
    let reports = reports.collect().await;
    let published = router.metadata.published();
    let is_needed = |group: u64, nodes: &[u64]| {
        let reported = reports.iter().flat_map(|(_, report)| &report.lagging).find(|lagging| lagging.group == group);
        let lags = |node: &u64| reported.is_some_and(|reported| reported.nodes.contains(node));
        let left_count = nodes.iter().filter(|node| **node != router.node.0 && !lags(node)).count();
        nodes.len() > 2 && nodes.contains(&router.node.0) && left_count <= nodes.len() / 2
    };
    let nodes: Vec<u64> = published.state.nodes().iter().map(|info| info.node).collect();
    if is_needed(GroupId::METADATA.0, &nodes) {
        return Some("the metadata group would have no quorum without this node".to_owned());
    }
    let mut needing = published.state.topics().flat_map(|topic| {
        let name = |index: usize| format!("{}/{index}", topic.config.name);
        let partitions = topic.partitions.iter().enumerate();
        partitions.filter_map(move |(index, at)| {
            let nodes: Vec<u64> = at.replicas.iter().map(|at| at.node).collect();
            // A partition that is already stopped must not block the restart that brings the fix.
            (is_needed(at.group, &nodes) && !router.halted.is_stopped(at)).then(|| name(index))
        })
    });
    let first = needing.next()?;
    let others = match needing.count() {
        0 => String::new(),
        count => format!(" and {count} other partitions"),
    };
    Some(format!("{first}{others} would have no quorum without this node: other replicas are down or lagging"))
}
