//! The replicas that are out of sync. Only a partition's leader knows them, and a client may ask any node.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::{sync::Mutex, time::Instant};

use crate::{
    cluster::Reports,
    peer::{
        call_all,
        requests::GetReport,
        status::{Lagging, Report},
    },
};

/// All clients share the nodes' reports for this long.
const LIFETIME: Duration = Duration::from_secs(2);
/// How long a client's request waits for them.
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

/// What each node last reported, and when the nodes were asked.
pub(super) struct LagCache {
    reports: Arc<Reports>,
    known: Mutex<(BTreeSet<LaggingReplica>, Option<Instant>)>,
}

impl LagCache {
    pub(super) fn new(reports: Arc<Reports>) -> Self {
        Self { reports, known: Mutex::default() }
    }

    /// Asks the nodes again if their reports are old. A node that does not respond keeps its last one.
    pub(super) async fn current(&self) -> BTreeSet<LaggingReplica> {
        let (lagging, asked_at) = &mut *self.known.lock().await;
        if asked_at.is_none_or(|at| at.elapsed() >= LIFETIME) {
            let router = &self.reports.router;
            let others = call_all::<GetReport>(REPORT_TIMEOUT, &router.host, router.others(), &()).await;
            for (leader, report) in others.into_iter().chain([(router.node, self.reports.own())]) {
                update(lagging, leader.0, &report);
            }
            *asked_at = Some(Instant::now());
        }
        lagging.clone()
    }
}
