//! Operations on the records of operator versions: stage, SLO and load test.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{Need, Session, TopicClass, limits, wire};
use arqon_spine_cluster::{
    cluster::Health,
    routing::{Router, statuses::PartitionStatuses},
};
use arqon_spine_core::{error::Error, operators::Operators, state::truncated};
use arqon_spine_metadata::Topic;
use futures_util::{StreamExt, stream};
use wire::metadata_command::Command;

use super::{Listing, approvals::Approvals, authorize, listing::has_current_metadata, operators::live_operators};

/// Queues whose leaders are asked for a version's workers: in total, and concurrently.
const SEARCHED_QUEUE_COUNT_MAX: usize = 256;
const CONCURRENT_QUEUE_COUNT: usize = 32;

/// The result of changing a version.
pub struct ChangedVersion {
    pub record: wire::OperatorVersion,
    /// Set if a queue is left without workers, because the version is promoted there and has lost its approval.
    pub warning: Option<String>,
}

/// Serves client requests for the records of operator versions.
pub struct LifecycleApi {
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) operators: Arc<Operators>,
    pub(super) health: Arc<Health>,
    pub(super) approvals: Arc<Approvals>,
}

impl LifecycleApi {
    /// Changes a version's record and returns it. A version without a record is returned as a prototype.
    ///
    /// # Errors
    /// VALIDATION_ERROR naming the field, or listing what production requires; UPGRADE_UNFINISHED.
    pub async fn change(
        &self,
        session: &Session,
        request: wire::ChangeOperatorVersionRequest,
    ) -> Result<ChangedVersion, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let metadata = &self.router.metadata;
        metadata.refresh().await;
        let tenant = session.tenant.clone();
        let operator_type = request.operator_type.clone();
        let version = request.version.clone();
        let may_withdraw = request.delete || (request.stage.is_some() && request.stage() != wire::Stage::Production);
        let command = wire::ChangeOperatorVersionCommand {
            tenant: tenant.clone(),
            change: Some(request),
            subject: truncated(&session.subject, limits::NAME_SIZE_MAX).to_owned(),
            time_ms: self.health.clock.now_ms(),
        };
        metadata.submit(Command::ChangeOperatorVersion(command)).await?;
        metadata.refresh().await;
        let warning = may_withdraw.then(|| self.promotion_warning(&tenant, &operator_type, &version)).flatten();
        let record = metadata.published().state.operator_version(&tenant, &operator_type, &version).cloned();
        let record =
            record.unwrap_or_else(|| wire::OperatorVersion { tenant, operator_type, version, ..Default::default() });
        Ok(ChangedVersion { record, warning })
    }

    /// Names the queues on which an unapproved version is the last one promoted.
    fn promotion_warning(&self, tenant: &str, operator_type: &str, version: &str) -> Option<String> {
        let published = self.router.metadata.published();
        let of_type =
            published.state.promotions().filter(|(of, it)| *of == tenant && it.operator_type == operator_type);
        let last: BTreeMap<_, _> = of_type.map(|(_, promotion)| (&*promotion.topic, &promotion.version)).collect();
        let queues: Vec<_> =
            last.into_iter().filter(|(_, promoted)| *promoted == version).map(|(queue, _)| queue).collect();
        let mut released = published.state.app_queues(wire::AppPhase::Live);
        let undo = match released
            .find(|(of, it)| *of == tenant && it.operator_type == operator_type && it.version == version)
        {
            Some((_, queue)) => format!("app undo {}", queue.app),
            None => "replay promote REPLAY --undo".to_owned(),
        };
        (self.approvals.is_required() && !queues.is_empty()).then(|| {
            format!(
                "this version is promoted on {}, so the versions that it retired get no jobs either; undo that with \
                 `arqon {undo}`, or promote another version",
                truncated(&queues.join(", "), limits::NAME_SIZE_MAX)
            )
        })
    }

    pub async fn list(
        &self,
        session: &Session,
        request: wire::ListOperatorVersionsRequest,
    ) -> Result<Listing<wire::ListOperatorVersionsResponse>, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await;
        let wire::ListOperatorVersionsRequest { operator_type, queues_of_version } = request;
        let published = self.router.metadata.published();
        let all = published.state.operator_versions_of(&session.tenant);
        let versions = all.filter(|known| operator_type.is_empty() || known.operator_type == operator_type);
        let versions = versions.cloned().collect();
        let queues = match queues_of_version.is_empty() {
            true => Vec::new(),
            false => self.replay_queues(session, operator_type, queues_of_version).await,
        };
        let require_approval = self.approvals.is_required();
        Ok(Listing { response: wire::ListOperatorVersionsResponse { versions, require_approval, queues }, is_current })
    }

    /// The queues whose leaders have been asked for replay jobs by a live worker of this version.
    async fn replay_queues(&self, session: &Session, operator_type: String, version: String) -> Vec<String> {
        let published = self.router.metadata.published();
        let tenant = session.tenant.clone();
        let spec = wire::ReplaySpec { tenant, operator_type, version, matches_id: true, ..Default::default() };
        let workers = live_operators(&self.operators, &session.tenant, |known| {
            spec.is_for(&known.operator_type, &known.operator_id, &known.version)
        });
        // The workers of an app list their queues.
        let may_serve = |topic: &str| {
            let mut known = workers.iter().filter_map(|worker| worker.registration.as_ref());
            workers.is_empty()
                || known.any(|it| it.app_queues.is_empty() || it.app_queues.iter().any(|queue| queue.topic == topic))
        };
        let is_visible_queue = |topic: &&Arc<Topic>| {
            let name = &topic.config.name;
            topic.config.class == TopicClass::Jobs.name()
                && may_serve(name)
                && Need::AnyOfTopic(name).is_met_by(session)
        };
        let queues = published.state.topics_of(&session.tenant).filter(is_visible_queue);
        let calls = queues.take(SEARCHED_QUEUE_COUNT_MAX).cloned().map(|topic| {
            let spec = wire::ReplaySpec { source: topic.config.name.clone(), ..spec.clone() };
            async move {
                let leaders = self.statuses.leader_statuses_for(&topic, Some(spec)).await;
                let has_workers =
                    leaders.into_iter().filter_map(|leader| leader.replay).any(|it| !it.workers.is_empty());
                has_workers.then(|| topic.config.name.clone())
            }
        });
        let calls: Vec<_> = calls.collect();
        let found: Vec<_> = stream::iter(calls).buffered(CONCURRENT_QUEUE_COUNT).collect().await;
        found.into_iter().flatten().collect()
    }
}
