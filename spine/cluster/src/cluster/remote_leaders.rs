//! Tracks the leaders of partitions that have no working local replica, so that requests can be routed to them.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{GroupId, wire};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Reports;

/// How often remote leaders are polled, while some partition has no working local replica.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// While requests need a leader that is unknown or unreachable, the pause is a multiple of the time that a poll takes.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(15);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Tracks the leaders of partitions that have no working local replica, until stopped.
pub async fn track_remote_leaders(reports: Arc<Reports>, mut stopping: watch::Receiver<bool>) {
    let router = &reports.router;
    loop {
        let started = Instant::now();
        let published = router.metadata.published();
        let is_remote = |at: &wire::PartitionPlacement| {
            (at.replicas.len() > 1 || !at.target.is_empty()) && !at.replicas.iter().any(|at| at.node == router.node.0)
        };
        let has_bad_disk = reports.health.is_slow.load(Ordering::Relaxed) || router.replicas.has_stopped();
        // A halted or closed replica does not know its leader either.
        if has_bad_disk
            || router.replicas.has_idle()
            || published.state.topics().any(|topic| topic.partitions.iter().any(is_remote))
        {
            let mut reports = reports.collect().await;
            // The last claim wins, and this node may not know that it was deposed.
            reports.sort_by_key(|(node, _)| *node != router.node);
            let leaders =
                reports.iter().flat_map(|(node, report)| report.led.iter().map(|group| (GroupId(*group), *node)));
            router.set_remote_leaders(leaders.collect());
        }
        router.prefers_remote_leaders.store(has_bad_disk, Ordering::Relaxed);
        sleep((started.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        tokio::select! {
            _ = timeout(REPORT_INTERVAL, router.remote_leaders_stale.notified()) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}
