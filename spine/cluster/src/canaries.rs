//! The canary monitor, which runs on the metadata leader (ADR 45).
//!
//! ```text
//!   queue leaders --first attempts, workers--> watch.rs --------------------+--counts, rollback--> metadata
//!   results -------> pipelines.rs --final outcomes, scores--> outcomes.rs --'
//!
//!   counts.rs: the statistics    score.rs: validates and authorizes a score    baseline.rs: chooses the old version
//! ```

mod baseline;
mod counts;
mod outcomes;
mod pipelines;
mod score;
mod watch;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::wire::{self, metadata_command::Command};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    peer::{
        call,
        requests::{FailedResults, ReviewCanary},
    },
};
use futures_util::future::join_all;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

pub use self::{
    baseline::healthiest_version,
    score::{check_score_applies, checked_score},
    watch::add_pools,
};
use self::{
    counts::Counts,
    outcomes::OutcomeWatch,
    pipelines::Pipelines,
    watch::{KEY_HINT, Observed, Rollback, Watch},
};
use crate::{
    audit::AuditLog,
    cluster::Health,
    routing::{
        Router,
        leader_requests::{LeaderRequest, ObserveCanary, RelayFailedResults},
    },
};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often changed counts are stored. A new metadata leader continues from there.
const STORE_INTERVAL: Duration = Duration::from_secs(5);
/// How often a request tries to get a canary's current figures.
const REVIEW_ATTEMPT_COUNT: u32 = 4;

async fn ask<R: LeaderRequest>(
    router: &Router,
    placement: &wire::PartitionPlacement,
    request: &R::Request,
) -> Option<R::Outcome> {
    timeout(OBSERVE_TIMEOUT, router.call_at_leader::<R>(placement, request)).await.ok()?.ok()
}

/// Has a jobs partition count the failures in its results partition.
async fn relay_failures(
    router: &Router,
    canary_id: u64,
    results: &wire::PartitionPlacement,
    jobs: &wire::PartitionPlacement,
) -> Option<()> {
    let request = FailedResults { group: results.group, canary_id, ..Default::default() };
    let failed = ask::<RelayFailedResults>(router, results, &request).await?;
    if !failed.is_empty() {
        ask::<RelayFailedResults>(router, jobs, &FailedResults { group: jobs.group, failed, ..request }).await?;
    }
    Some(())
}

/// Asks the partition leaders about a canary. Its `id` is 0 before its start.
pub async fn observe(router: &Router, tenant: &str, id: u64, promotion: &wire::Promotion) -> Observed {
    let published = router.metadata.published();
    let jobs = published.state.topic(tenant, &promotion.topic);
    let results = jobs.and_then(|jobs| published.state.topic(tenant, &jobs.config.results_topic));
    let mut relays = Vec::new();
    let mut calls = Vec::new();
    for (index, placement) in jobs.into_iter().flat_map(|topic| &topic.partitions).enumerate() {
        if let Some(results) = results.and_then(|topic| topic.partitions.get(index)) {
            relays.push(relay_failures(router, id, results, placement));
        }
        let request = wire::ObserveCanaryRequest { group: placement.group, id, promotion: Some(promotion.clone()) };
        calls.push(async move { ask::<ObserveCanary>(router, placement, &request).await });
    }
    let is_relayed = join_all(relays).await.iter().all(Option::is_some);
    let responses = join_all(calls).await;
    let mut observed =
        Observed { is_complete: is_relayed && responses.iter().all(Option::is_some), ..Default::default() };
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
pub struct CanaryMonitor {
    router: Arc<Router>,
    health: Arc<Health>,
    audit: Arc<AuditLog>,
    require_approval: bool,
    /// By term and canary id. Locked for a whole round, so that no collected counts are in transit.
    watched: Mutex<BTreeMap<(u64, u64), Watched>>,
}

/// One running canary, in one term of the metadata leader.
struct Watched {
    watch: Watch,
    pipelines: Pipelines,
    outcomes: OutcomeWatch,
    observed_at: Instant,
    /// Whether the last round saw workers of the old version on this queue.
    has_old_workers: bool,
    /// The same for any queue of its app.
    app_has_old_workers: bool,
    /// `None` if changes are to be stored at once.
    stored_at: Option<Instant>,
}

impl Watched {
    fn new(canary: &wire::Canary, all: &[Arc<wire::Canary>]) -> Self {
        let app = &canary.promotion().app;
        let others = all.iter().filter(|it| it.id != canary.id && it.is_running() && it.tenant == canary.tenant);
        let sibling_count = others.filter(|it| !app.is_empty() && it.promotion().app == *app).count();
        let pipelines = Pipelines::new(canary);
        Self {
            watch: Watch::new(canary, sibling_count),
            outcomes: OutcomeWatch::new(pipelines.counts(), sibling_count),
            pipelines,
            observed_at: Instant::now(),
            has_old_workers: false,
            app_has_old_workers: false,
            stored_at: Some(Instant::now()),
        }
    }

    /// Adds a round. Returns why the canary must be rolled back, and why it must not get more jobs.
    fn update(&mut self, canary: &wire::Canary, observed: &Observed) -> (Option<Rollback>, Option<String>) {
        // Time in which this node was stalled says nothing about the workers.
        let elapsed = std::mem::replace(&mut self.observed_at, Instant::now()).elapsed().min(OBSERVE_TIMEOUT);
        let limits = canary.limits.unwrap_or_default();
        let total = self.pipelines.counts();
        self.has_old_workers =
            observed.pools.iter().any(|seen| !seen.canary && canary.pools.iter().any(|it| it.group == seen.group));
        let by_attempts = self.watch.update(&limits, observed, elapsed);
        let by_outcomes = self.outcomes.update(canary, &total, elapsed);
        let rollback = by_attempts.or(by_outcomes.map(|reason| Rollback::new(format!("{reason} ({KEY_HINT})"))));
        let objection = self.watch.objection(&limits, &observed.running).or(outcomes::objection(canary, &total));
        (rollback, objection.or(self.pipelines.objection(&limits)))
    }
}

impl CanaryMonitor {
    pub fn new(router: Arc<Router>, health: Arc<Health>, audit: Arc<AuditLog>, require_approval: bool) -> Self {
        Self { router, health, audit, require_approval, watched: Mutex::default() }
    }

    pub async fn run(self: Arc<Self>) {
        loop {
            sleep(ROUND_INTERVAL).await;
            let mut all = self.watched.lock().await;
            let Some(term) = self.leading_term() else {
                all.clear();
                continue;
            };
            let published = self.router.metadata.published();
            let monitor = &self;
            let mut rounds = Vec::new();
            let mut served_apps = BTreeSet::new();
            for canary in published.state.canaries() {
                if all.get(&(term, canary.id)).is_some_and(|watched| watched.has_old_workers) {
                    served_apps.insert((&canary.tenant, &canary.promotion().app));
                }
            }
            for canary in published.state.canaries().iter().filter(|canary| canary.is_running()) {
                let mut watched =
                    all.remove(&(term, canary.id)).unwrap_or_else(|| Watched::new(canary, published.state.canaries()));
                watched.app_has_old_workers = served_apps.contains(&(&canary.tenant, &canary.promotion().app));
                rounds.push(async move {
                    monitor.check(canary, &mut watched, term).await;
                    ((term, canary.id), watched)
                });
            }
            *all = join_all(rounds).await.into_iter().collect();
        }
    }

    /// Checks that a canary may get more jobs.
    ///
    /// # Errors
    /// VALIDATION_ERROR: its current figures are over one of `canary.limits`. OVERLOADED: they are unavailable.
    pub async fn require_within_limits(&self, canary: &wire::Canary) -> Result<(), Error> {
        let router = &self.router;
        let operator = canary.promotion().operator();
        for _ in 0..REVIEW_ATTEMPT_COUNT {
            let leader = router.metadata.group().status().leader.filter(|leader| *leader != router.node);
            let objection = match leader {
                Some(leader) => call::<ReviewCanary>(&router.host, leader, canary).await.ok(),
                None => self.review_here(canary).await.ok(),
            };
            match objection {
                Some(objection) if objection.is_empty() => return Ok(()),
                Some(objection) => {
                    let message = format!(
                        "the canary of {operator} is over a limit: {objection}; wait for more jobs, undo it, or pass a \
                         higher limit together with --canary"
                    );
                    return Err(invalid("promotion", message));
                }
                None => sleep(ROUND_INTERVAL).await,
            }
        }
        Err(error(ErrorKind::Overloaded, format!("cannot get the current figures of {operator}; retry shortly")))
    }

    /// Serves [`ReviewCanary`] with an extra round.
    pub async fn review_here(&self, asked: &wire::Canary) -> Result<String, &'static str> {
        let mut all = self.watched.lock().await;
        let term = self.leading_term().ok_or("this node does not lead the metadata")?;
        let published = self.router.metadata.published();
        let stored = published.state.canaries().iter().find(|it| it.id == asked.id).ok_or("the canary is unknown")?;
        if !stored.is_running() {
            // The state machine gives the better reason.
            return Ok(String::new());
        }
        let canary = wire::Canary { limits: asked.limits, ..(**stored).clone() };
        let watched = all.entry((term, canary.id)).or_insert_with(|| Watched::new(&canary, published.state.canaries()));
        watched.stored_at = None;
        self.check(&canary, watched, term).await.ok_or("some partition leaders did not respond")
    }

    fn leading_term(&self) -> Option<u64> {
        let status = self.router.metadata.group().status();
        status.ready.then_some(status.term.0)
    }

    /// Runs one round. Returns why the canary must not get more jobs: empty if it may, `None` if that is unknown.
    async fn check(&self, canary: &wire::Canary, watched: &mut Watched, term: u64) -> Option<String> {
        let tenant = &canary.tenant;
        let promotion = canary.promotion();
        // An added task of an app has no pools, and nothing to be compared with.
        let is_followed = !canary.pools.is_empty();
        // This comes first, because a cancelled round would lose what `observe` has taken.
        let is_current = !is_followed || watched.pipelines.collect(&self.router, canary).await;
        let mut observed = observe(&self.router, tenant, canary.id, promotion).await;
        observed.expects_workers = observed.is_complete && watched.app_has_old_workers && !self.is_stopped(canary);
        let (rollback, objection) = watched.update(canary, &observed);
        let rollback = self.lost_approval(canary).or(rollback);
        let pools = watched.watch.pools.clone();
        let outcomes = Some(watched.pipelines.to_wire());
        let counts = Some(wire::CanaryCounts { outcomes, ..watched.watch.total.to_wire() });
        let reason = objection.clone().unwrap_or_default();
        let verdict = objection.or_else(|| (observed.is_complete && is_current).then(String::new));
        // A new objection is stored at once, so that a failover does not lift it.
        let is_urgent = canary.reason.is_empty() && !reason.is_empty();
        let is_due = (counts != canary.counts || reason != canary.reason)
            && (is_urgent || watched.stored_at.is_none_or(|at| at.elapsed() >= STORE_INTERVAL));
        if self.leading_term() != Some(term) {
            return None;
        }
        if rollback.is_none() && pools == canary.pools && !is_due {
            return verdict;
        }
        let id = canary.id;
        let time_ms = self.health.clock.now_ms();
        let mut update = wire::UpdateCanaryCommand {
            tenant: tenant.clone(),
            id,
            pools,
            counts,
            reason,
            time_ms,
            ..Default::default()
        };
        if let Some(Rollback { reason, is_hung }) = &rollback {
            update.set_phase(wire::CanaryPhase::RolledBack);
            (update.reason, update.hung) = (reason.clone(), *is_hung);
        }
        match (self.router.metadata.submit_once(Command::UpdateCanary(update)).await, rollback) {
            (Err(error), _) => tracing::debug!(error = error.message, "cannot update a canary"),
            (Ok(()), None) => watched.stored_at = Some(Instant::now()),
            (Ok(()), Some(Rollback { reason, .. })) => {
                let topic = &promotion.topic;
                let operator = promotion.operator();
                tracing::warn!(tenant, topic, operator, reason, "canary rolled back");
                self.audit.record_rollback(canary, &reason).await;
            }
        }
        verdict
    }

    fn is_stopped(&self, canary: &wire::Canary) -> bool {
        let published = self.router.metadata.published();
        let mut stops = published.state.operator_stops();
        stops.any(|stop| stop.tenant == canary.tenant && stop.operator_type == canary.promotion().operator_type)
    }

    /// Approvals name a type. A canary that names an operator id is rolled back for having no approved workers.
    fn lost_approval(&self, canary: &wire::Canary) -> Option<Rollback> {
        let wire::Promotion { operator_type, version, matches_id, .. } = canary.promotion();
        let is_approved = self.router.metadata.published().state.is_approved(&canary.tenant, operator_type, version);
        let is_required = self.require_approval || self.router.metadata.published().state.requires_approval();
        (is_required && !matches_id && !is_approved)
            .then(|| Rollback::new("its approval for production was withdrawn".to_owned()))
    }
}
