//! Operator operations: list the registered operators, and promote the version that takes a queue's live jobs.

use std::sync::Arc;

use arqon_proto::{Need, OPERATOR_TOPIC, SYSTEM_TENANT, Session, Verb, wire};
use arqon_spine_cluster::{
    apps::DrainMonitor,
    canaries::CanaryMonitor,
    cluster::Health,
    routing::{Router, statuses::PartitionStatuses},
    stops::Stops,
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    operators::Operators,
};
use arqon_spine_metadata::has_same_topic_and_operator;
use wire::metadata_command::Command;

use super::{Listing, approvals::Approvals, authorize};

/// Serves client requests for operators and their promotions.
pub struct OperatorApi {
    pub canaries: Arc<CanaryMonitor>,
    pub drains: Arc<DrainMonitor>,
    pub(super) stops: Arc<Stops>,
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) operators: Arc<Operators>,
    pub(super) health: Arc<Health>,
    pub(super) approvals: Arc<Approvals>,
}

impl OperatorApi {
    pub async fn list(
        &self,
        session: &Session,
        request: wire::ListOperatorsRequest,
    ) -> Result<Listing<wire::ListOperatorsResponse>, Error> {
        authorize(session, &request)?;
        let is_current = self.receives_heartbeats().await;
        let operators = self.operators.list(&session.tenant);
        let stops = self.stops.of_tenant(&session.tenant);
        Ok(Listing { response: wire::ListOperatorsResponse { operators, stops }, is_current })
    }

    /// Promotes an operator version to take over from other versions, or undoes the last promotion.
    ///
    /// # Errors
    /// VALIDATION_ERROR: that version lacks a live worker, labels or a required approval, or there is no promotion to undo;
    /// TARGET_NOT_FOUND; UPGRADE_UNFINISHED.
    pub async fn promote(
        &self,
        session: &Session,
        request: wire::PromoteOperatorRequest,
    ) -> Result<wire::PromoteOperatorResponse, Error> {
        authorize(session, &request)?;
        self.router.metadata.refresh().await;
        let wire::PromoteOperatorRequest { promotion, undo, verdict } = request;
        let mut promotion = promotion.ok_or_else(|| invalid("promotion", "the promotion is missing"))?;
        authorize(session, &Need::Topic(Verb::Admin, &promotion.topic))?;
        self.router.current_topic(&session.tenant, &promotion.topic)?;
        self.require_single_queue(session, &mut promotion)?;
        let published = self.router.metadata.published();
        let of_tenant =
            published.state.promotions().filter(|(tenant, _)| *tenant == session.tenant).map(|(_, known)| known);
        let last = of_tenant.filter(|known| has_same_topic_and_operator(known, &promotion)).last().cloned();
        if !undo {
            self.check_workers(session, &mut promotion)?;
            if !last.as_ref().is_some_and(|last| last.has_effect_of(&promotion)) {
                Box::pin(self.check_labels(&session.tenant, &promotion, &[])).await?;
            }
            if let Some(running) = published.state.canary(&session.tenant, &promotion).filter(|it| it.is_running()) {
                self.canaries.require_within_limits(running).await?;
            }
            self.require_no_refusal(session, verdict, &promotion).await?;
        }
        if let Some(undone) = last.as_ref().filter(|last| undo && !last.matches_id) {
            // The versions that take over again need approval as well. One is enough to serve the queue.
            let check =
                |version: &String| self.approvals.check_version(&session.tenant, &undone.operator_type, version);
            if let Some(Err(refusal)) = undone.retires.iter().map(check).min_by_key(Result::is_err) {
                return Err(invalid("promotion", refusal.message));
            }
        }
        // Idempotent: a repeated request adds no second promotion, so one undo still reverts it.
        let is_same = |last: &&wire::Promotion| last.has_effect_of(&promotion);
        if let Some(existing) = last.as_ref().filter(is_same).filter(|_| !undo) {
            return Ok(wire::PromoteOperatorResponse { promotion: Some(existing.clone()) });
        }
        // At the limit, a new promotion evicts the oldest. If that is an operator's only promotion, it is submitted
        // again first, or the operator would fall back to its retired versions.
        let resubmitted = if undo { Vec::new() } else { published.state.promotions_to_resubmit(&session.tenant)? };
        let promotion = wire::Promotion { time_ms: self.health.clock.now_ms(), ..promotion };
        for promotion in resubmitted.into_iter().chain([promotion.clone()]) {
            let command = wire::PromoteCommand { tenant: session.tenant.clone(), promotion: Some(promotion), undo };
            self.router.metadata.submit(Command::Promote(command)).await?;
        }
        self.router.metadata.refresh().await;
        let promotion = if undo { last.unwrap_or(promotion) } else { promotion };
        Ok(wire::PromoteOperatorResponse { promotion: Some(promotion) })
    }

    /// Refuses to change a queue alone that an app has released.
    pub(super) fn require_single_queue(&self, session: &Session, promotion: &mut wire::Promotion) -> Result<(), Error> {
        promotion.app.clear();
        promotion.groups.clear();
        promotion.replay_unsafe = false;
        self.router.metadata.published().state.check_queue_owner(&session.tenant, promotion)
    }

    /// Checks that the promoted version has live and approved workers, and sets `matches_id`.
    pub(super) fn check_workers(&self, session: &Session, promotion: &mut wire::Promotion) -> Result<(), Error> {
        let name = &promotion.operator_type;
        let version = &promotion.version;
        let is_promoted = |known: &wire::OperatorRegistration| known.is_named(name) && known.version == *version;
        let workers = live_operators(&self.operators, &session.tenant, is_promoted);
        if workers.is_empty() {
            let message = format!(
                "no worker of {name}@{version} is running; start one before promoting it, or the jobs \
                     will not be processed"
            );
            return Err(error(ErrorKind::Invalid, message));
        }
        promotion.matches_id = matches_id(&self.operators, &session.tenant, name, version);
        let workers = workers.into_iter().filter_map(|worker| worker.registration);
        for worker in workers.filter(|worker| promotion.names(&worker.operator_type, &worker.operator_id)) {
            if !worker.app.is_empty() && worker.app_queues.iter().any(|queue| queue.topic == promotion.topic) {
                let app = &worker.app;
                let message = format!(
                    "{name}@{version} belongs to the app {app}, whose queues are released together; use \
                     `arqon app promote {app}@{version}`"
                );
                return Err(invalid("promotion", message));
            }
            // The promotion may name the operator by its id.
            let by_type = wire::Promotion { operator_type: worker.operator_type.clone(), ..promotion.clone() };
            self.router.metadata.published().state.check_queue_owner(&session.tenant, &by_type)?;
            let approved = self.approvals.check_version(&session.tenant, &worker.operator_type, version);
            approved.map_err(|refusal| invalid("promotion", refusal.message))?;
        }
        Ok(())
    }

    pub fn list_promotions(
        &self,
        session: &Session,
        request: wire::ListPromotionsRequest,
    ) -> Result<wire::ListPromotionsResponse, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let topic = request.topic;
        let published = self.router.metadata.published();
        let is_listed = |tenant: &str, queue: &str| {
            tenant == session.tenant
                && (topic.is_empty() || queue == topic)
                && Need::AnyOfTopic(queue).is_met_by(session)
        };
        let promotions = published.state.promotions().filter(|(tenant, promotion)| is_listed(tenant, &promotion.topic));
        let canaries = published.state.canaries().iter().filter(|it| is_listed(&it.tenant, &it.promotion().topic));
        let verdicts = published.state.verdicts_of(&session.tenant).iter().filter(|it| it.app.is_empty());
        Ok(wire::ListPromotionsResponse {
            promotions: promotions.map(|(_, promotion)| promotion.clone()).collect(),
            canaries: canaries.map(|canary| (**canary).clone()).collect(),
            verdicts: verdicts.filter(|it| is_listed(&it.tenant, &it.topic)).cloned().collect(),
        })
    }

    /// Whether heartbeats can be written. Otherwise live operators look expired.
    pub(super) async fn receives_heartbeats(&self) -> bool {
        let Ok(topic) = self.router.current_topic(SYSTEM_TENANT, OPERATOR_TOPIC) else { return false };
        self.statuses.leader_statuses(&topic).await.len() == topic.partitions.len()
    }
}

/// Whether `name` may be an operator id. A live operator of that type and version takes precedence, so that no other
/// one gets its jobs by choosing the type as its id.
pub(super) fn matches_id(operators: &Operators, tenant: &str, name: &str, version: &str) -> bool {
    let named = live_operators(operators, tenant, |known| known.is_named(name) && known.version == version);
    !named.iter().filter_map(|operator| operator.registration.as_ref()).any(|known| known.operator_type == name)
}

pub(super) fn live_operators(
    operators: &Operators,
    tenant: &str,
    is_match: impl Fn(&wire::OperatorRegistration) -> bool,
) -> Vec<wire::OperatorStatus> {
    operators.list_where(tenant, is_match).into_iter().filter(|operator| operator.live).collect()
}
