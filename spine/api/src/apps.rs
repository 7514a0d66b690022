//! Promotes, canaries and undoes a version on all queues of an app (ADR 59).

mod labels;
mod release;
mod status;

use std::{collections::BTreeSet, time::Duration};

use arqon_proto::limits::APP_REQUEST_SIZE_MAX;
use arqon_proto::{
    Feature, Need, Session, Verb, check_tenant, limits,
    wire::{
        self, App, AppChange, AppPhase, AppVersion, Promotion, VerdictOutcome, VerdictSource, VersionVerdict,
        metadata_command::Command,
    },
};
use arqon_spine_cluster::apps::AppWorkers;
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid, not_found},
    state::truncated,
};
use arqon_spine_metadata::MetadataState;
use futures_util::future::join_all;
use prost::Message;
use tokio::time::{Instant, sleep, timeout};

use super::{authorize, canaries::REVIEW_TIMEOUT, operators::OperatorApi, verdicts::OVERRIDE};

const DRAIN_MS_DEFAULT: u64 = 24 * 3_600_000;
const DRAIN_GRACE_MS_DEFAULT: u64 = 30_000;
/// How long a change waits for a leader to be elected, or for workers to reach it.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

fn authorize_queues(session: &Session, queues: &[Promotion]) -> Result<(), Error> {
    queues.iter().try_for_each(|queue| authorize(session, &Need::Topic(Verb::Admin, &queue.topic)))
}

impl OperatorApi {
    /// # Errors
    /// VALIDATION_ERROR: a queue lacks a worker, evidence or an approval, or a canary is in the way or over a limit;
    /// TARGET_NOT_FOUND; OVERLOADED.
    pub async fn change_app(
        &self,
        session: &Session,
        request: wire::ChangeAppRequest,
    ) -> Result<wire::ChangeAppResponse, Error> {
        authorize(session, &request)?;
        authorize_queues(session, &request.queues)?;
        check_tenant("app", &request.app)?;
        let size = request.encoded_len();
        if size > APP_REQUEST_SIZE_MAX {
            return Err(invalid(
                "queues",
                format!("the request has {size} bytes, the limit is {APP_REQUEST_SIZE_MAX}"),
            ));
        }
        self.router.require_started()?;
        let metadata = &self.router.metadata;
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        while !metadata.refresh().await {
            if Instant::now() >= deadline {
                return Err(error(ErrorKind::Overloaded, "the cluster has no metadata leader; retry shortly"));
            }
            sleep(RETRY_DELAY).await;
        }
        let published = metadata.published();
        let state: &MetadataState = &published.state;
        let app = state.app_or_empty(&session.tenant, &request.app);
        app.versions.iter().try_for_each(|version| authorize_queues(session, &version.queues))?;
        let workers = AppWorkers::of(&self.operators, &session.tenant, &request.app);
        let change = Change { api: self, session, request: &request, state, app: &app, workers: &workers };
        let command = Box::pin(change.command()).await?;

        // The review of a canary has stored its latest counts in the meantime.
        let latest = metadata.published();
        let change = Change { state: &latest.state, ..change };
        let mut after = MetadataState::clone(change.state);
        after.apply(wire::MetadataCommand { command: Some(Command::ChangeApp(command.clone())) })?;
        let response = change.response(&after, &command);
        if !request.dry_run {
            metadata.submit(Command::ChangeApp(command)).await?;
            metadata.refresh().await;
        }
        Ok(response)
    }
}

/// One request, and what it is checked against.
struct Change<'a> {
    api: &'a OperatorApi,
    session: &'a Session,
    request: &'a wire::ChangeAppRequest,
    state: &'a MetadataState,
    app: &'a App,
    workers: &'a AppWorkers,
}

impl Change<'_> {
    async fn command(&self) -> Result<wire::ChangeAppCommand, Error> {
        let mut command = wire::ChangeAppCommand {
            tenant: self.app.tenant.clone(),
            app: self.app.name.clone(),
            change: self.request.change,
            drain_ms: self.request.drain_ms.unwrap_or(DRAIN_MS_DEFAULT),
            drain_grace_ms: self.request.drain_grace_ms.unwrap_or(DRAIN_GRACE_MS_DEFAULT),
            time_ms: self.api.health.clock.now_ms(),
            ..Default::default()
        };
        match self.request.change() {
            AppChange::Promote | AppChange::Canary => self.add_release(&mut command).await?,
            AppChange::Undo => self.add_undo(&mut command).await?,
            AppChange::Forget => self.check_forget()?,
            AppChange::Unspecified => {}
        }
        Ok(command)
    }

    fn check_forget(&self) -> Result<(), Error> {
        let App { tenant, name, versions } = self.app;
        let mut topics = self.state.claimed_queues(tenant, name);
        for verdict in self.state.verdicts_of(tenant).iter().filter(|verdict| verdict.app == *name) {
            if verdict.is_refusal() {
                authorize(self.session, &OVERRIDE)?;
            }
            topics.push(verdict.topic.clone());
        }
        if topics.is_empty() && versions.is_empty() {
            return Err(not_found("a release of the app", name));
        }
        topics.iter().try_for_each(|topic| authorize(self.session, &Need::Topic(Verb::Admin, topic)))
    }

    /// Refuses the version that is undone, so that a release that is under way cannot make it live, and no earlier pass or
    /// override can.
    fn add_refusal(&self, version: &AppVersion, command: &mut wire::ChangeAppCommand) -> Result<(), Error> {
        let Some(queue) = version.queues.first().filter(|_| self.keeps_verdicts()) else { return Ok(()) };
        let mut refusal = VersionVerdict { reason: command.reason.clone(), ..Default::default() };
        refusal.set_outcome(VerdictOutcome::Refused);
        refusal.set_source(VerdictSource::Undo);
        command.verdict = Some(self.api.checked_verdict(self.session, refusal, queue)?);
        Ok(())
    }

    /// The named version, which is not in the app's record.
    fn unpromoted(&self) -> Result<AppVersion, Error> {
        let name = &self.request.version;
        if name.is_empty() {
            let app = &self.app.name;
            let message = format!("{app} has no release to undo; to stop one, run `arqon app undo {app}@VERSION`");
            return Err(error(ErrorKind::NotFound, message).about(app));
        }
        let version = self.workers.version(name);
        authorize_queues(self.session, &version.queues)?;
        if version.queues.is_empty() {
            return Err(not_found("version", name));
        }
        self.state.require_feature(Feature::Verdicts)?;
        Ok(version)
    }

    async fn add_undo(&self, command: &mut wire::ChangeAppCommand) -> Result<(), Error> {
        let name = &self.request.version;
        command.reason = format!("undone by {:?}", truncated(&self.session.subject, limits::NAME_SIZE_MAX));
        // If the newest version has just been rolled back, the one before it is not meant.
        let recorded = if name.is_empty() { self.app.versions.last() } else { self.app.version(name) };
        let undone = recorded.cloned().map_or_else(|| self.unpromoted(), Ok)?;
        if !name.is_empty() || matches!(undone.phase(), AppPhase::Live | AppPhase::Canary) {
            self.add_refusal(&undone, command)?;
        }
        if let Some(earlier) = self.app.version(&undone.replaces).filter(|_| undone.phase() == AppPhase::Live) {
            self.check_approvals(earlier)?;
        }
        // The stored run times decide how long a canary may keep its jobs. An undo does not depend on getting them.
        let reviews =
            Vec::from_iter(self.running_canaries().into_iter().map(|it| self.api.canaries.require_within_limits(it)));
        let _ = timeout(REVIEW_TIMEOUT, join_all(reviews)).await;
        command.version = Some(AppVersion { version: undone.version.clone(), ..Default::default() });
        Ok(())
    }

    fn running_canaries(&self) -> Vec<&wire::Canary> {
        self.state.canaries_of_app(self.app).filter(|canary| canary.is_running()).collect()
    }

    fn check_approvals(&self, version: &AppVersion) -> Result<(), Error> {
        let check = |queue: &Promotion| {
            self.api.approvals.check_version(&self.app.tenant, &queue.operator_type, &queue.version).err()
        };
        let refusals = Vec::from_iter(version.queues.iter().filter_map(check).map(|refusal| refusal.message));
        if refusals.is_empty() { Ok(()) } else { Err(invalid("version", listed(&refusals, "; "))) }
    }

    fn response(&self, after: &MetadataState, command: &wire::ChangeAppCommand) -> wire::ChangeAppResponse {
        let app = after.app_or_empty(&self.app.tenant, &self.app.name);
        let concerned = status::serving(self.app).chain(&command.adopted).chain(status::serving(&app));
        let topics =
            BTreeSet::from_iter(concerned.flat_map(|version| &version.queues).map(|queue| queue.topic.clone()));
        let mut status = status::describe(after, &app, self.workers);
        status::retain_visible(&mut status, self.session);
        let claims = |state: &MetadataState| state.claimed_queues(&app.tenant, &app.name);
        // A repeated undo only renews its refusal.
        let outcomes = |state: &MetadataState| {
            let own = state.verdicts_of(&app.tenant).iter().filter(|it| it.app == app.name);
            BTreeSet::from_iter(own.map(|it| (it.version.clone(), it.outcome, it.source)))
        };
        wire::ChangeAppResponse {
            app: Some(status),
            changed: after.apps() != self.state.apps()
                || after.canaries() != self.state.canaries()
                || outcomes(after) != outcomes(self.state)
                || claims(after) != claims(self.state),
            version: command.version.as_ref().map(|it| it.version.clone()).unwrap_or_default(),
            unserved: status::unserved(&app, self.workers, topics),
        }
    }
}

/// A list for an error message, which gRPC sends in a header of limited size.
fn listed(items: &[String], separator: &str) -> String {
    let (shown, others) = items.split_at(items.len().min(10));
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    shown.join(separator) + more.as_str()
}
