//! Tracks the leaders of partitions that have no local replica, so that requests can be routed to them.

use std::{sync::Arc, time::Duration};

use arqon_proto::{GroupId, wire};
use tokio::{sync::watch, time::sleep};

use super::Reports;

/// How often remote leaders are polled, while some partition has no local replica.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks the leaders of partitions that have no local replica, until stopped.
pub(crate) async fn track_remote_leaders(reports: Arc<Reports>, mut stopping: watch::Receiver<bool>) {
    let router = &reports.router;
    loop {
        let published = router.metadata.published();
        let is_remote = |at: &wire::PartitionPlacement| {
            (at.replicas.len() > 1 || !at.target.is_empty()) && !at.replicas.iter().any(|at| at.node == router.node.0)
        };
        // A halted or closed replica does not know its leader either.
        if router.replicas.has_idle() || published.state.topics().any(|topic| topic.partitions.iter().any(is_remote)) {
            let reports = reports.collect().await;
            let leaders =
                reports.iter().flat_map(|(node, report)| report.led.iter().map(|group| (GroupId(*group), *node)));
            router.set_remote_leaders(leaders.collect());
        }
        tokio::select! {
            () = sleep(REPORT_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}
