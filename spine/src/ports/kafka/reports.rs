//! The nodes' reports, shared by all clients. A client may ask any node, also for what only a partition's leader knows.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arqon_proto::NodeId;
use arqon_spine_cluster::cluster::Reports;
use arqon_spine_core::peer::{
    call_all,
    requests::GetReport,
    status::{Lagging, Report},
};
use tokio::{sync::Mutex, time::Instant};

/// How long the reports on lagging replicas are cached.
const LIFETIME: Duration = Duration::from_secs(2);
/// How long a client's request waits for a node's report.
const REPORT_TIMEOUT: Duration = Duration::from_millis(250);

/// A replica that its leader reports as lagging or unresponsive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LaggingReplica {
    pub leader: u64,
    pub group: u64,
    pub node: u64,
}

/// Replaces what `leader` has reported before.
pub(super) fn update(lagging: &mut BTreeSet<LaggingReplica>, leader: u64, report: &Report) {
    lagging.retain(|replica| replica.leader != leader);
    for Lagging { group, nodes } in &report.lagging {
        lagging.extend(nodes.iter().map(|node| LaggingReplica { leader, group: *group, node: *node }));
    }
}

#[derive(Default)]
struct Known {
    /// When the last poll started.
    polled_at: Option<Instant>,
    /// The responses to that poll.
    reports: Arc<[(NodeId, Report)]>,
    /// A node that does not respond keeps its entries.
    lagging: BTreeSet<LaggingReplica>,
}

/// Runs one poll at a time, however many clients ask.
pub(super) struct ReportCache {
    reports: Arc<Reports>,
    known: Mutex<Known>,
}

impl ReportCache {
    pub(super) fn new(reports: Arc<Reports>) -> Self {
        Self { reports, known: Mutex::default() }
    }

    /// Asks the nodes again if their reports are old.
    pub(super) async fn lagging(&self) -> BTreeSet<LaggingReplica> {
        let mut known = self.known.lock().await;
        if known.polled_at.is_none_or(|at| at.elapsed() >= LIFETIME) {
            self.poll(&mut known).await;
        }
        known.lagging.clone()
    }

    /// The responses to a poll that started after this call.
    pub(super) async fn fresh(&self) -> Arc<[(NodeId, Report)]> {
        let called_at = Instant::now();
        let mut known = self.known.lock().await;
        if known.polled_at.is_none_or(|at| at <= called_at) {
            self.poll(&mut known).await;
        }
        known.reports.clone()
    }

    async fn poll(&self, known: &mut Known) {
        let router = &self.reports.router;
        let started_at = Instant::now();
        let others = call_all::<GetReport>(REPORT_TIMEOUT, &router.host, router.others(), &()).await;
        known.reports = others.into_iter().chain([(router.node, self.reports.own())]).collect();
        for (leader, report) in known.reports.iter() {
            update(&mut known.lagging, leader.0, report);
        }
        known.polled_at = Some(started_at);
    }
}
