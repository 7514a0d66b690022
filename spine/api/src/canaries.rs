//! Starts, changes and undoes canaries. A promotion completes one.

use std::{collections::BTreeSet, time::Duration};

use arqon_proto::limits::PROMOTION_SIZE_MAX;
use arqon_proto::{Need, Session, Verb, limits, wire};
use arqon_spine_cluster::canaries::{add_pools, check_score_applies, checked_score, healthiest_version, observe};
use arqon_spine_core::{
    error::{Error, ErrorKind, Unready, error, invalid, not_found},
    state::truncated,
};
use arqon_spine_metadata::complete_limits;
use prost::Message;
use tokio::time::{Instant, sleep};
use wire::metadata_command::Command;

use super::{
    authorize,
    operators::{OperatorApi, live_operators},
};

/// How long an undo waits for the current figures.
pub(super) const REVIEW_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the start of a canary waits for workers that have registered to ask for jobs.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Repeats `attempt` while it lacks workers, because a leader learns of a worker only from its first request.
pub(super) async fn once_workers_poll<T, F: Future<Output = Result<T, Error>>>(
    attempt: impl Fn() -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + POLL_TIMEOUT;
    loop {
        match attempt().await {
            Err(cause) if cause.kind == ErrorKind::Unready(Unready::Workers) && Instant::now() < deadline => {}
            ended => return ended,
        }
        sleep(RETRY_DELAY).await;
    }
}

impl OperatorApi {
    /// Returns the canary after the change.
    ///
    /// # Errors
    /// VALIDATION_ERROR: a limit is invalid or exceeded, the version was rolled back or lacks workers or an approval,
    /// the queue is exclusive or has another canary; TARGET_NOT_FOUND; UPGRADE_UNFINISHED.
    pub async fn change_canary(
        &self,
        session: &Session,
        request: wire::ChangeCanaryRequest,
    ) -> Result<wire::Canary, Error> {
        authorize(session, &request)?;
        let wire::ChangeCanaryRequest { promotion, share, limits, retry_of, undo, score, verdict } = request;
        let mut promotion = promotion.ok_or_else(|| invalid("promotion", "the promotion is missing"))?;
        authorize(session, &Need::Topic(Verb::Admin, &promotion.topic))?;
        if promotion.encoded_len() > PROMOTION_SIZE_MAX {
            return Err(invalid("promotion", format!("the promotion is over its limit of {PROMOTION_SIZE_MAX} bytes")));
        }
        let metadata = &self.router.metadata;
        let tenant = session.tenant.clone();
        metadata.refresh().await;
        self.router.current_topic(&tenant, &promotion.topic)?;
        self.require_single_queue(session, &mut promotion)?;
        let published = metadata.published();
        promotion.time_ms = self.health.clock.now_ms();
        if let Some(running) = published.state.canary(&tenant, &promotion).filter(|it| undo && it.is_running()) {
            // The stored run times decide how long it may keep its jobs. An undo does not depend on getting them.
            let _ = tokio::time::timeout(REVIEW_TIMEOUT, self.canaries.require_within_limits(running)).await;
        }
        let published = metadata.published();
        let command = match (published.state.canary(&tenant, &promotion), undo) {
            (None, true) => return Err(not_found("canary", &promotion.operator())),
            (Some(known), true) if known.is_aborted() => return Ok((**known).clone()),
            (Some(known), true) => Command::UpdateCanary(wire::UpdateCanaryCommand {
                tenant,
                id: known.id,
                phase: wire::CanaryPhase::Undone.into(),
                reason: format!("undone by {:?}", truncated(&session.subject, limits::NAME_SIZE_MAX)),
                time_ms: promotion.time_ms,
                ..Default::default()
            }),
            (_, false) => {
                let promotion = Some(promotion.clone());
                let asked = wire::Canary { tenant, promotion, share, limits, score, ..Default::default() };
                let canary = self.checked_canary(session, asked, retry_of).await?;
                check_score_applies(&canary)?;
                let last = published.state.canary(&canary.tenant, canary.promotion());
                if last.is_none_or(|last| !last.is_running() || share > last.share) {
                    self.require_no_refusal(session, verdict, canary.promotion()).await?;
                }
                Command::SetCanary(wire::SetCanaryCommand { canary: Some(canary), retry_of })
            }
        };
        metadata.submit(command).await?;
        self.router.metadata.refresh().await;
        let changed = metadata.published().state.canary(&session.tenant, &promotion).map(|it| (**it).clone());
        changed
            .ok_or_else(|| error(ErrorKind::UnknownOutcome, "the canary is not visible yet; see `arqon replay list`"))
    }

    /// Checks that a canary may start or change as `asked`, and fills in the rest of its record.
    async fn checked_canary(
        &self,
        session: &Session,
        asked: wire::Canary,
        retry_of: u64,
    ) -> Result<wire::Canary, Error> {
        let published = self.router.metadata.published();
        let tenant = &session.tenant;
        let mut promotion = asked.promotion().clone();
        let running = published.state.canary(tenant, &promotion).filter(|it| it.is_running()).map(|it| &**it);
        let records = running.as_ref().map(std::slice::from_ref);
        let topics = [promotion.topic.as_str()];
        let score = checked_score(&published.state, session, asked.score.clone(), &topics, records)?;
        if let Some(running) = running {
            if asked.share > running.share {
                let limits = Some(complete_limits(asked.limits, running.limits)?);
                self.canaries.require_within_limits(&wire::Canary { limits, ..running.clone() }).await?;
            }
            return Ok(wire::Canary {
                pools: running.pools.clone(),
                baseline: running.baseline.clone(),
                score,
                ..asked
            });
        }
        published.state.check_canary_start(tenant, &promotion, retry_of)?;
        self.check_workers(session, &mut promotion)?;
        let pools = once_workers_poll(|| self.find_pools(tenant, &promotion)).await?;
        let baseline = self.find_baseline(tenant, &promotion, &pools).await?;
        Ok(wire::Canary { promotion: Some(promotion), pools, baseline, score, ..asked })
    }

    /// The one to compare with, if `promotion` retires several versions. A broken one must not lower the bar.
    pub(super) async fn find_baseline(
        &self,
        tenant: &str,
        promotion: &wire::Promotion,
        pools: &[wire::WorkerPool],
    ) -> Result<String, Error> {
        let mut versions = self.baseline_candidates(tenant, promotion);
        if versions.len() < 2 {
            return Ok(versions.pop().unwrap_or_default());
        }
        let canary = wire::Canary {
            tenant: tenant.to_owned(),
            promotion: Some(promotion.clone()),
            pools: pools.to_vec(),
            ..Default::default()
        };
        Box::pin(healthiest_version(&self.router, &canary, versions)).await
    }

    /// Of the running versions that `promotion` retires, the last that was promoted, or else all.
    fn baseline_candidates(&self, tenant: &str, promotion: &wire::Promotion) -> Vec<String> {
        let published = self.router.metadata.published();
        if promotion.retires.len() < 2 {
            return Vec::new();
        }
        let earlier = published.state.promotions().filter(|(of, it)| *of == tenant && it.topic == promotion.topic);
        let earlier: Vec<_> = earlier.map(|(_, it)| it.clone()).collect();
        let is_replaced = |it: &wire::OperatorRegistration| {
            promotion.replaces(&it.operator_type, &it.operator_id, &it.version)
                && wire::Promotion::admit(&earlier, &it.operator_type, &it.operator_id, &it.version, true)
        };
        let workers = live_operators(&self.operators, tenant, is_replaced);
        let versions: BTreeSet<_> = workers.into_iter().filter_map(|it| Some(it.registration?.version)).collect();
        match earlier.iter().rfind(|it| versions.contains(&it.version)) {
            Some(promoted) => vec![promoted.version.clone()],
            None => versions.into_iter().collect(),
        }
    }

    /// Checks that an app's canary has run enough jobs to be completed. Call it after the review of its `running`
    /// records, which stores their counts. One queue is enough, since a task may run only once a month.
    pub(super) async fn require_canary_jobs(
        &self,
        running: &[&wire::Canary],
        limits: Option<wire::CanaryLimits>,
    ) -> Result<(), Error> {
        let Some(first) = running.first() else { return Ok(()) };
        let count_min = complete_limits(limits, first.limits)?.min_jobs();
        self.router.metadata.refresh().await;
        let published = self.router.metadata.published();
        let latest = published.state.canaries().iter().filter(|it| running.iter().any(|known| known.id == it.id));
        let count = latest.filter_map(|it| Some(it.counts.as_ref()?.canary.as_ref()?.jobs)).max().unwrap_or(0);
        if count >= count_min {
            return Ok(());
        }
        let wire::Promotion { app, version, .. } = first.promotion();
        let message = format!(
            "it is unknown whether {app}@{version} works: its canary has run {count} jobs on its busiest queue, and \
             needs {count_min}; wait for more, raise its share, or pass --canary-min-jobs {count} together with --canary"
        );
        Err(error(ErrorKind::Unready(Unready::CanaryJobs), message).about("min_jobs"))
    }

    /// The workers of the groups that have both versions.
    pub(super) async fn find_pools(
        &self,
        tenant: &str,
        promotion: &wire::Promotion,
    ) -> Result<Vec<wire::WorkerPool>, Error> {
        let observed = observe(&self.router, tenant, 0, promotion).await;
        let mut pools = Vec::new();
        add_pools(&mut pools, &observed.pools);
        if !pools.is_empty() {
            return Ok(pools);
        }
        let operator = promotion.operator();
        let topic = &promotion.topic;
        if !observed.is_complete {
            return Err(error(ErrorKind::Overloaded, format!("some partition leaders of {topic} did not respond")));
        }
        let message = match observed.pools.iter().find(|pool| pool.canary) {
            None => format!(
                "no worker of {operator} can take live jobs from {topic}; it must be ready, approved and not stopped"
            ),
            Some(wire::WorkerPool { group, .. }) => format!(
                "no other version takes jobs from {topic} in the group {group:?} of {operator}; a canary needs both \
                 versions in one group"
            ),
        };
        Err(error(ErrorKind::Unready(Unready::Workers), message).about("promotion"))
    }
}
