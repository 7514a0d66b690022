//! Reports the versions of apps, with their workers and remaining jobs.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{
    Need, Session,
    wire::{self, App, AppPhase, AppQueueStatus, AppStatus, AppVersion, AppVersionStatus, AwaitingAnswers, Promotion},
};
use arqon_spine_cluster::apps::{AppWorkers, count_awaiting_answers, observe_jobs};
use arqon_spine_core::error::Error;
use arqon_spine_metadata::MetadataState;
use futures_util::future::{join, join_all};

use crate::{Listing, authorize, listing::has_current_metadata, operators::OperatorApi};

/// The versions that get unpinned jobs.
pub(super) fn serving(app: &App) -> impl Iterator<Item = &AppVersion> {
    app.versions.iter().filter(|version| matches!(version.phase(), AppPhase::Live | AppPhase::Canary))
}

/// Those of `topics` on which some unpinned jobs have no worker of the app. Unknown, and so empty, without a live version.
pub(super) fn unserved(app: &App, workers: &AppWorkers, topics: BTreeSet<String>) -> Vec<String> {
    let Some(live) = app.in_phase(AppPhase::Live) else { return Vec::new() };
    let registered = workers.version(&live.version);
    let is_served = |topic: &str| {
        let added =
            app.in_phase(AppPhase::Canary).and_then(|it| it.queue(topic)).filter(|_| live.queue(topic).is_none());
        registered.queue(topic).is_some() || added.is_some_and(|queue| workers.count(queue) > 0)
    };
    topics.into_iter().filter(|topic| !is_served(topic)).collect()
}

/// The status without job counts.
pub(super) fn describe(state: &MetadataState, app: &App, workers: &AppWorkers) -> AppStatus {
    let unrecorded = workers.versions().into_iter().filter(|version| app.version(version).is_none());
    let records = app.versions.iter().cloned().chain(unrecorded.map(|version| workers.version(version)));
    let topics = serving(app).flat_map(|version| &version.queues).map(|queue| queue.topic.clone()).collect();
    AppStatus {
        name: app.name.clone(),
        versions: records.map(|record| describe_version(record, workers)).collect(),
        canaries: state.canaries_of_app(app).cloned().collect(),
        unserved: unserved(app, workers, topics),
        verdicts: state.verdicts_of(&app.tenant).iter().filter(|it| it.app == app.name).cloned().collect(),
        awaiting_answers: Vec::new(),
    }
}

fn describe_version(record: AppVersion, workers: &AppWorkers) -> AppVersionStatus {
    let registered = workers.version(&record.version);
    let added = registered.queues.iter().filter(|queue| record.queue(&queue.topic).is_none());
    let mut queues = Vec::from_iter(record.queues.iter().chain(added).map(|queue| AppQueueStatus {
        topic: queue.topic.clone(),
        operator_type: queue.operator_type.clone(),
        worker_count: workers.count(queue),
        ..Default::default()
    }));
    queues.sort_by(|one, other| one.topic.cmp(&other.topic));
    let is_needed = matches!(record.phase(), AppPhase::Live | AppPhase::Canary | AppPhase::Draining);
    let declared = workers.declared_topics(&record.version);
    AppVersionStatus { record: Some(record), queues, declared, can_stop: is_needed.then_some(false) }
}

/// Removes the queues on which the token has no permission.
pub(super) fn retain_visible(status: &mut AppStatus, session: &Session) {
    let is_visible = |topic: &str| Need::AnyOfTopic(topic).is_met_by(session);
    status.versions.retain_mut(|version| {
        version.queues.retain(|queue| is_visible(&queue.topic));
        version.record.iter_mut().for_each(|record| record.queues.retain(|queue| is_visible(&queue.topic)));
        version.declared.retain(|topic| is_visible(topic));
        !version.queues.is_empty()
    });
    status.canaries.retain(|canary| is_visible(&canary.promotion().topic));
    status.verdicts.retain(|verdict| is_visible(&verdict.topic));
    status.unserved.retain(|topic| is_visible(topic));
}

impl OperatorApi {
    pub async fn list_apps(
        &self,
        session: &Session,
        request: wire::ListAppsRequest,
    ) -> Result<Listing<wire::ListAppsResponse>, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await && self.receives_heartbeats().await;
        let with_jobs = request.with_jobs && is_current;
        let published = self.router.metadata.published();
        let mut by_app = AppWorkers::of_tenant(&self.operators, &session.tenant);
        for app in published.state.apps().iter().filter(|app| app.tenant == session.tenant) {
            by_app.entry(app.name.clone()).or_default();
        }
        for verdict in published.state.verdicts_of(&session.tenant).iter().filter(|it| !it.app.is_empty()) {
            by_app.entry(verdict.app.clone()).or_default();
        }
        by_app.retain(|name, _| request.app.is_empty() || *name == request.app);
        let has_questions = published.state.topics_of(&session.tenant).any(|topic| topic.config.has_questions());
        let mut calls = Vec::new();
        for (name, workers) in by_app {
            let app = published.state.app_or_empty(&session.tenant, &name);
            let mut status = describe(&published.state, &app, &workers);
            retain_visible(&mut status, session);
            if status.versions.is_empty() && status.verdicts.is_empty() {
                continue;
            }
            let records =
                status.versions.iter().filter(|_| request.with_jobs && has_questions).flat_map(|it| &it.record);
            let queues = records.flat_map(|record| &record.queues);
            let queues = queues.filter(|queue| published.state.topic(&session.tenant, &queue.topic).is_some());
            let queues = BTreeMap::from_iter(queues.map(|queue| (queue.topic.clone(), queue.clone())));
            calls.push(async move {
                let counts = Vec::from_iter(queues.values().map(|queue| self.awaiting_answers(&app.tenant, queue)));
                let jobs = async {
                    if with_jobs {
                        self.add_jobs(&app, &workers, &mut status).await;
                    }
                };
                let (counts, ()) = join(join_all(counts), jobs).await;
                status.awaiting_answers = counts.into_iter().filter(|it| it.count != Some(0)).collect();
                status
            });
        }
        Ok(Listing { response: wire::ListAppsResponse { apps: join_all(calls).await }, is_current })
    }

    async fn awaiting_answers(&self, tenant: &str, queue: &Promotion) -> AwaitingAnswers {
        AwaitingAnswers { topic: queue.topic.clone(), count: count_awaiting_answers(&self.router, tenant, queue).await }
    }

    async fn add_jobs(&self, app: &App, workers: &AppWorkers, status: &mut AppStatus) {
        let calls = Vec::from_iter(status.versions.iter_mut().map(|version| self.add_jobs_of(app, workers, version)));
        let with_open_jobs = join_all(calls).await;
        let topics = with_open_jobs.into_iter().flatten().chain(std::mem::take(&mut status.unserved)).collect();
        status.unserved = unserved(app, workers, topics);
    }

    /// Adds the jobs of a canary, or of a draining or retired version. Returns its queues that have open jobs of any version.
    async fn add_jobs_of(&self, app: &App, workers: &AppWorkers, status: &mut AppVersionStatus) -> Vec<String> {
        let record = status.record.as_ref().and_then(|shown| app.version(&shown.version));
        let Some(mut record) = record
            .filter(|it| matches!(it.phase(), AppPhase::Canary | AppPhase::Draining | AppPhase::Retired))
            .cloned()
        else {
            return Vec::new();
        };
        let is_retired = record.phase() == AppPhase::Retired;
        let mut added = workers.version(&record.version).queues;
        added.retain(|queue| record.queue(&queue.topic).is_none());
        record.queues.extend(added);
        let is_former = |queue: &Promotion| serving(app).all(|version| version.queue(&queue.topic).is_none());
        record.queues.retain(|queue| !is_retired || workers.count(queue) > 0 || is_former(queue));
        let observed = observe_jobs(&self.router, &app.tenant, &record).await;
        if is_retired {
            let is_busy = observed.iter().flatten().any(|jobs| jobs.running_count > 0);
            status.can_stop = (is_busy || observed.iter().all(Option::is_some)).then_some(!is_busy);
        }
        let mut with_open_jobs = Vec::new();
        for shown in &mut status.queues {
            match record.queues.iter().position(|queue| queue.topic == shown.topic).map(|index| &observed[index]) {
                // Leases end with their workers.
                None => shown.running_jobs = Some(0),
                Some(None) => {}
                Some(Some(jobs)) => {
                    shown.pinned_jobs = (!is_retired).then_some(jobs.pinned_count);
                    shown.running_jobs = Some(jobs.running_count);
                    with_open_jobs.extend(jobs.has_open_jobs.then(|| shown.topic.clone()));
                }
            }
        }
        with_open_jobs
    }
}
