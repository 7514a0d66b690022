//! The canary monitor, which runs on the metadata leader (ADR 45).
//!
//! ```text
//!   leaders of the jobs and results partitions --observe--> watch.rs --counts, workers, rollback--> metadata
//!                                                           counts.rs: the statistics
//! ```

mod counts;
mod watch;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::wire::{self, metadata_command::Command};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::watch::add_pools;
use self::{
    counts::Counts,
    watch::{Observed, Rollback, Watch},
};
use crate::{
    audit::AuditLog,
    cluster::Health,
    routing::{Router, leader_requests::ObserveCanary},
};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often changed counts are stored. A new metadata leader continues from there.
const STORE_INTERVAL: Duration = Duration::from_secs(5);

/// Asks the partition leaders about a canary. Its `id` is 0 before its start.
pub(crate) async fn observe(router: &Router, tenant: &str, id: u64, promotion: &wire::Promotion) -> Observed {
    let published = router.metadata.published();
    let jobs = published.state.topic(tenant, &promotion.topic);
    let results = jobs.and_then(|jobs| published.state.topic(tenant, &jobs.config.results_topic));
    let mut calls = Vec::new();
    for placement in jobs.into_iter().chain(results).flat_map(|topic| &topic.partitions) {
        let request = wire::ObserveCanaryRequest { group: placement.group, id, promotion: Some(promotion.clone()) };
        calls.push(async move {
            timeout(OBSERVE_TIMEOUT, router.call_at_leader::<ObserveCanary>(placement, &request)).await.ok()?.ok()
        });
    }
    let responses = join_all(calls).await;
    let mut observed = Observed { is_complete: responses.iter().all(Option::is_some), ..Default::default() };
    for response in responses.into_iter().flatten() {
        observed.finished.add(&Counts::from(response.finished));
        observed.running.add(&Counts::from(response.running));
        observed.pools.extend(response.pools);
    }
    observed.pools.sort_by(|a, b| {
        (&a.group, a.canary, a.labels_unknown, &a.labels).cmp(&(&b.group, b.canary, b.labels_unknown, &b.labels))
    });
    observed.pools.dedup();
    observed
}

/// The background task that rolls back bad canaries.
pub(crate) struct CanaryMonitor {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
    pub audit: Arc<AuditLog>,
    pub require_approval: bool,
}

/// One running canary, in one term of the metadata leader.
struct Watched {
    watch: Watch,
    observed_at: Instant,
    stored_at: Instant,
}

impl CanaryMonitor {
    pub(crate) async fn run(self) {
        let (mut by_id, mut term) = (BTreeMap::<u64, Watched>::new(), None);
        loop {
            sleep(ROUND_INTERVAL).await;
            if term != self.leading_term() {
                term = self.leading_term();
                by_id.clear();
            }
            let (published, now, mut rounds) = (self.router.metadata.published(), Instant::now(), Vec::new());
            for canary in published.state.canaries().iter().filter(|canary| term.is_some() && canary.is_running()) {
                let new = || Watched { watch: Watch::new(canary), observed_at: now, stored_at: now };
                let (mut watched, monitor) = (by_id.remove(&canary.id).unwrap_or_else(new), &self);
                rounds.push(async move {
                    monitor.check(canary, &mut watched, term).await;
                    (canary.id, watched)
                });
            }
            by_id = join_all(rounds).await.into_iter().collect();
        }
    }

    fn leading_term(&self) -> Option<u64> {
        let status = self.router.metadata.group().status();
        status.ready.then_some(status.term.0)
    }

    async fn check(&self, canary: &wire::Canary, watched: &mut Watched, term: Option<u64>) {
        let (tenant, promotion) = (&canary.tenant, canary.promotion());
        let observed = observe(&self.router, tenant, canary.id, promotion).await;
        // Time in which this node was stalled says nothing about the workers.
        let elapsed = std::mem::replace(&mut watched.observed_at, Instant::now()).elapsed().min(OBSERVE_TIMEOUT);
        let rollback = watched.watch.update(&canary.limits.unwrap_or_default(), &observed, elapsed);
        let rollback = self.lost_approval(canary).or(rollback);
        let (pools, counts) = (watched.watch.pools.clone(), Some(watched.watch.total.to_wire()));
        let is_due = counts != canary.counts && watched.stored_at.elapsed() >= STORE_INTERVAL;
        if (rollback.is_none() && pools == canary.pools && !is_due) || self.leading_term() != term {
            return;
        }
        let (id, time_ms) = (canary.id, self.health.now_ms());
        let mut update =
            wire::UpdateCanaryCommand { tenant: tenant.clone(), id, pools, counts, time_ms, ..Default::default() };
        if let Some(Rollback { reason, is_hung }) = &rollback {
            update.set_phase(wire::CanaryPhase::RolledBack);
            (update.reason, update.hung) = (reason.clone(), *is_hung);
        }
        match (self.router.metadata.submit_once(Command::UpdateCanary(update)).await, rollback) {
            (Err(error), _) => tracing::debug!(error = error.message, "cannot update a canary"),
            (Ok(()), None) => watched.stored_at = Instant::now(),
            (Ok(()), Some(Rollback { reason, .. })) => {
                let (topic, operator) = (&promotion.topic, promotion.operator());
                tracing::warn!(tenant, topic, operator, reason, "canary rolled back");
                self.audit.record_rollback(canary, &reason).await;
            }
        }
    }

    /// Approvals name a type. A canary that names an operator id is rolled back for having no approved workers.
    fn lost_approval(&self, canary: &wire::Canary) -> Option<Rollback> {
        let wire::Promotion { operator_type, version, matches_id, .. } = canary.promotion();
        let is_approved = self.router.metadata.published().state.is_approved(&canary.tenant, operator_type, version);
        (self.require_approval && !matches_id && !is_approved)
            .then(|| Rollback::new("its approval for production was withdrawn".to_owned()))
    }
}
