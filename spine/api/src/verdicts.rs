//! Stores the verdicts on versions.

use arqon_proto::{
    Feature, Need, Session, Verb,
    limits::{NAME_SIZE_MAX, VERDICT_TEXT_SIZE_MAX},
    wire::{self, Promotion, VerdictOutcome, VersionVerdict, metadata_command::Command},
};
use arqon_spine_cluster::apps::AppWorkers;
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid, not_found},
    state::truncated,
};

use super::{
    authorize,
    operators::{OperatorApi, live_operators},
};

/// What it takes to end a refusal without evidence. Approvals need the same.
pub(super) const OVERRIDE: Need<'static> = Need::Topic(Verb::Admin, "operators");

impl OperatorApi {
    /// Returns the version's verdict after the change.
    ///
    /// # Errors
    /// VERSION_REFUSED: a pass does not end the stored refusal; VALIDATION_ERROR; TARGET_NOT_FOUND; UPGRADE_UNFINISHED.
    pub async fn record_verdict(
        &self,
        session: &Session,
        request: wire::RecordVerdictRequest,
    ) -> Result<VersionVerdict, Error> {
        authorize(session, &request)?;
        let mut asked = request.verdict.ok_or_else(|| invalid("verdict", "the verdict is missing"))?;
        let metadata = &self.router.metadata;
        metadata.refresh().await;
        let queues = self.queues_of(session, &asked);
        queues.iter().try_for_each(|queue| authorize(session, &Need::Topic(Verb::Admin, &queue.topic)))?;
        // A refusal counts the jobs of the queue that it names.
        let named = queues.iter().find(|queue| queue.topic == asked.topic);
        if named.is_none() && asked.is_refusal() {
            asked.job_count = 0;
        }
        let queue = named.or(queues.first()).ok_or_else(|| not_found("version", &asked.name()))?;
        if asked.outcome() == VerdictOutcome::Hotfix {
            return Err(invalid("outcome", "only a promotion can be a hotfix"));
        }
        let verdict = self.checked_verdict(session, asked, queue)?;
        metadata.published().state.require_feature(Feature::Verdicts)?;
        metadata.submit(Command::RecordVerdict(verdict.clone())).await?;
        metadata.refresh().await;
        let stored = metadata.published().state.verdict(&session.tenant, &verdict).cloned();
        stored.ok_or_else(|| error(ErrorKind::UnknownOutcome, "the verdict is not visible yet"))
    }

    /// The queues that a promotion of the version would change. Its workers may have stopped.
    fn queues_of(&self, session: &Session, about: &VersionVerdict) -> Vec<Promotion> {
        let VersionVerdict { app, operator_type, topic, version, .. } = about.clone();
        if app.is_empty() {
            return vec![Promotion { topic, operator_type, version, ..Default::default() }];
        }
        let tenant = &session.tenant;
        let published = self.router.metadata.published();
        let state = &published.state;
        let registered = AppWorkers::of(&self.operators, tenant, &app).version(&version);
        let recorded = state.app_or_empty(tenant, &app).versions;
        let topics = [registered].into_iter().chain(recorded).flat_map(|it| it.queues).map(|queue| queue.topic);
        let judged = state.verdict(tenant, about).map(|known| known.topic.clone());
        let topics = topics.chain(state.claimed_queues(tenant, &app)).chain(judged);
        topics
            .map(|topic| Promotion { topic, app: app.clone(), version: version.clone(), ..Default::default() })
            .collect()
    }

    /// `asked` as it is stored for the version that `queue` promotes.
    pub(super) fn checked_verdict(
        &self,
        session: &Session,
        mut asked: VersionVerdict,
        queue: &Promotion,
    ) -> Result<VersionVerdict, Error> {
        match asked.outcome() {
            VerdictOutcome::Overridden => authorize(session, &OVERRIDE)?,
            VerdictOutcome::Hotfix if asked.reason.trim().is_empty() => {
                return Err(invalid("reason", "a hotfix needs a reason"));
            }
            _ => {}
        }
        let mut own = VersionVerdict::of_promotion(queue);
        // An operator has one verdict, whether it is named by its type or by its id.
        let is_named = |it: &wire::OperatorRegistration| it.is_named(&own.operator_type) && it.version == own.version;
        let workers = live_operators(&self.operators, &session.tenant, is_named);
        let types = Vec::from_iter(workers.into_iter().filter_map(|it| Some(it.registration?.operator_type)));
        if let Some(by_id) = types.first().filter(|_| own.app.is_empty() && !types.contains(&own.operator_type)) {
            own.operator_type.clone_from(by_id);
        }
        let mut size = 0;
        asked.accepted.retain(|name| {
            size += name.len() + 1;
            size <= VERDICT_TEXT_SIZE_MAX
        });
        Ok(VersionVerdict {
            tenant: session.tenant.clone(),
            outcome: asked.outcome().into(),
            source: asked.source().into(),
            reason: truncated(&asked.reason, VERDICT_TEXT_SIZE_MAX).to_owned(),
            accepted: asked.accepted,
            job_count: asked.job_count,
            number: asked.number,
            subject: truncated(&session.subject, NAME_SIZE_MAX).to_owned(),
            time_ms: self.health.clock.now_ms(),
            ..own
        })
    }

    /// Stores the verdict that comes with the promotion or canary of an operator, and checks that no refusal remains.
    pub(super) async fn require_no_refusal(
        &self,
        session: &Session,
        asked: Option<VersionVerdict>,
        promotion: &Promotion,
    ) -> Result<(), Error> {
        let metadata = &self.router.metadata;
        let is_given = asked.is_some();
        let verdict = self.checked_verdict(session, asked.unwrap_or_default(), promotion)?;
        let by_type = Promotion { operator_type: verdict.operator_type.clone(), ..promotion.clone() };
        if is_given && metadata.published().state.require_feature(Feature::Verdicts).is_ok() {
            metadata.submit(Command::RecordVerdict(verdict)).await?;
            metadata.refresh().await;
        }
        metadata.published().state.check_not_refused(&session.tenant, &by_type)
    }
}
