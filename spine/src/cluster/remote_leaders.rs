//! Tracks the leaders of partitions that have no local replica, so that requests can be routed to them.

use std::{sync::Arc, time::Duration};

use arqon_proto::{GroupId, wire};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Reports;

/// How often remote leaders are polled, while some partition has no local replica.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// While requests need a leader that is unknown or unreachable, the pause is a multiple of the time that a poll takes.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(15);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Tracks the leaders of partitions that have no local replica, until stopped.
pub(crate) async fn track_remote_leaders(reports: Arc<Reports>, mut stopping: watch::Receiver<bool>) {
    let router = &reports.router;
    loop {
        let started = Instant::now();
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
        sleep((started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        tokio::select! {
            _ = timeout(REPORT_INTERVAL, router.remote_leaders_stale.notified()) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}
