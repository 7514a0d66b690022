//! The versions of an app, and their workers.

use std::sync::LazyLock;

use arqon_admin::{Control, Error, Progress, ProgressFn, STALE_WARNING, counted, format_time, is_stale};
use arqon_proto::wire::{self, AppPhase, AppQueueStatus, AppStatus, AppVersion, AppVersionStatus, VersionVerdict};
use serde_json::{Value, json};

use crate::gate::task_of;
use crate::{canary_document, verdict};

/// The apps on whose queues the token has a permission. `with_jobs` asks the partition leaders for job counts.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list(control: &mut Control, with_jobs: bool, progress: ProgressFn<'_>) -> Result<Vec<AppStatus>, Error> {
    fetch(control, "", with_jobs, progress).await
}

/// An empty name stands for all apps.
async fn fetch(
    control: &mut Control,
    app: &str,
    with_jobs: bool,
    progress: ProgressFn<'_>,
) -> Result<Vec<AppStatus>, Error> {
    let request = control.request(wire::ListAppsRequest { app: app.to_owned(), with_jobs });
    let response = control.client().list_apps(request).await?;
    if is_stale(&response) {
        progress(Progress::Warning(STALE_WARNING.to_owned()));
    }
    Ok(response.into_inner().apps)
}

/// One app, with its job counts.
///
/// # Errors
/// As [`list`], or the app has neither a release nor a worker.
pub async fn status(control: &mut Control, app: &str, progress: ProgressFn<'_>) -> Result<AppStatus, Error> {
    describe(control, app, true, progress).await
}

pub(super) async fn describe(
    control: &mut Control,
    app: &str,
    with_jobs: bool,
    progress: ProgressFn<'_>,
) -> Result<AppStatus, Error> {
    let apps = fetch(control, app, with_jobs, progress).await?;
    apps.into_iter().find(|it| it.name == app).ok_or_else(|| {
        Error::failed(format!("app {app:?} has no release and no running worker; see `arqon app list`"))
            .with_code("TARGET_NOT_FOUND")
    })
}

pub(crate) fn record(version: &AppVersionStatus) -> &AppVersion {
    static NONE: LazyLock<AppVersion> = LazyLock::new(AppVersion::default);
    version.record.as_ref().unwrap_or(&NONE)
}

pub(crate) fn record_of<'a>(app: &'a AppStatus, version: &str) -> Option<&'a AppVersion> {
    app.versions.iter().map(record).find(|it| it.version == version)
}

/// The app's live version, or its canary.
pub fn version_in(app: &AppStatus, phase: AppPhase) -> Option<&AppVersion> {
    app.versions.iter().map(record).find(|it| it.phase() == phase)
}

pub(crate) fn is_live_on(app: &AppStatus, topic: &str) -> bool {
    version_in(app, AppPhase::Live).is_some_and(|live| live.queues.iter().any(|it| it.topic == topic))
}

/// The version's queues that have a worker.
///
/// # Errors
/// There is none.
pub(crate) fn served_queues(app: &AppStatus, version: &str) -> Result<Vec<AppQueueStatus>, Error> {
    let running = || app.versions.iter().filter(|it| has_workers(it));
    if let Some(found) = running().find(|it| record(it).version == version) {
        return Ok(found.queues.iter().filter(|queue| queue.worker_count > 0).cloned().collect());
    }
    let others: Vec<_> = running().map(|it| &record(it).version).collect();
    Err(Error::failed(format!(
        "no worker of {}@{version} is running (running versions: {others:?}); start one first",
        app.name
    )))
}

/// Refuses options for `topics` that are not among `queues`, since a misspelt name would silently have no effect.
pub(super) fn require_known(queues: &[AppQueueStatus], topics: &[String]) -> Result<(), Error> {
    let known: Vec<_> = queues.iter().map(|queue| queue.topic.clone()).collect();
    match topics.iter().find(|topic| !known.contains(topic)) {
        Some(topic) => Err(Error::invalid_argument(format!(
            "{topic:?} is not a queue of this version, which has {}",
            known.join(", ")
        ))),
        None => Ok(()),
    }
}

pub(super) fn has_workers(version: &AppVersionStatus) -> bool {
    version.queues.iter().any(|queue| queue.worker_count > 0)
}

fn open_jobs(queue: &AppQueueStatus) -> Option<u64> {
    Some(queue.pinned_jobs?.max(queue.running_jobs?))
}

/// How many pipelines wait for an answer, and whether the live version has their next task. `None` if none is known to.
pub(super) fn awaiting_text(app: &AppStatus) -> Option<String> {
    let live = version_in(app, AppPhase::Live)?;
    let known = || app.awaiting_answers.iter().filter_map(|joins| Some((joins.topic.as_str(), joins.count?)));
    let count = known().map(|(_, count)| count).reduce(|sum, count| sum + count)?;
    let lacking = Vec::from_iter(known().map(|(topic, _)| topic).filter(|it| live.queue(it).is_none()).map(task_of));
    let lacking = if lacking.is_empty() { String::new() } else { format!(", which lacks {}", lacking.join(", ")) };
    let verb = if count == 1 { "waits" } else { "wait" };
    Some(format!("{} {verb} for an answer, and will continue on the live version{lacking}", counted(count, "pipeline")))
}

/// A sentence about a version: which jobs it gets, and when its workers can stop.
pub fn summary(app: &AppStatus, version: &AppVersionStatus) -> String {
    let record = record(version);
    let name = format!("{}@{}", app.name, record.version);
    let jobs = |count: fn(&AppQueueStatus) -> Option<u64>| {
        let sum: Option<u64> = version.queues.iter().map(count).sum();
        sum.map_or_else(|| "jobs".to_owned(), |sum| counted(sum, "job"))
    };
    match record.phase() {
        AppPhase::NotPromoted if app.verdict(&record.version).is_some_and(VersionVerdict::is_refusal) => {
            format!("{name} is refused, and cannot be promoted")
        }
        AppPhase::NotPromoted => format!("{name} is not promoted; release it with `arqon app release {name}`"),
        AppPhase::Live => {
            format!("{name} is live{}", awaiting_text(app).map(|it| format!("; {it}")).unwrap_or_default())
        }
        AppPhase::Canary => {
            let share = app.canaries.iter().find(|it| it.is_running()).map_or(0, |it| it.share);
            format!("{name} is a canary, and gets {}% of the new pipelines", f64::from(share) / 1e4)
        }
        AppPhase::Draining if version.queues.iter().all(|queue| open_jobs(queue) == Some(0)) => {
            format!(
                "{name} is draining, and has no open job; it retires in a few seconds, and then its workers can stop"
            )
        }
        AppPhase::Draining => format!(
            "{name} is draining; keep its workers running for its {}, until {} at the latest",
            jobs(open_jobs),
            format_time(record.deadline_ms)
        ),
        AppPhase::Retired => {
            let workers = match version.can_stop {
                Some(true) if !has_workers(version) => "it has no workers".to_owned(),
                Some(true) => "its workers can stop".to_owned(),
                Some(false) => format!("its workers are finishing {}", jobs(|queue| queue.running_jobs)),
                None => "whether its workers still run jobs is unknown".to_owned(),
            };
            format!("{name} is retired ({}); {workers}", record.reason)
        }
    }
}

/// An app as JSON.
pub fn document(app: &AppStatus) -> Value {
    json!({
        "name": app.name,
        "live": version_in(app, AppPhase::Live).map(|it| &it.version),
        "canary": version_in(app, AppPhase::Canary).map(|it| &it.version),
        "unserved": app.unserved,
        "awaiting_answers": Value::from_iter(app.awaiting_answers.iter().map(|it| (it.topic.clone(), it.count))),
        "versions": app.versions.iter().map(|version| version_document(app, version)).collect::<Vec<_>>(),
        "verdicts": app.verdicts.iter().map(verdict::document).collect::<Vec<_>>(),
        "canaries": app.canaries.iter().map(canary_document).collect::<Vec<_>>(),
    })
}

fn version_document(app: &AppStatus, version: &AppVersionStatus) -> Value {
    let record = record(version);
    let queue_document = |queue: &AppQueueStatus| {
        let promotion = record.queues.iter().find(|it| it.topic == queue.topic);
        json!({
            "topic": queue.topic,
            "operator_type": queue.operator_type,
            "workers": queue.worker_count,
            "pinned_jobs": queue.pinned_jobs,
            "running_jobs": queue.running_jobs,
            "replay": promotion.and_then(|it| non_empty(&it.replay)),
            "manifest": promotion.and_then(|it| non_empty(&it.manifest)),
        })
    };
    json!({
        "version": record.version,
        "phase": record.phase().name(),
        "summary": summary(app, version),
        "since_ms": (record.since_ms > 0).then_some(record.since_ms),
        "deadline_ms": (record.phase() == AppPhase::Draining).then_some(record.deadline_ms),
        "replaces": non_empty(&record.replaces),
        "reason": non_empty(&record.reason),
        "rolled_back": record.rolled_back,
        "verdict": app.verdict(&record.version).map(verdict::document),
        "can_stop": version.can_stop,
        "queues": version.queues.iter().map(queue_document).collect::<Vec<_>>(),
    })
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_told_to_stop_only_on_evidence() {
        for (phase, can_stop, expected) in [
            (AppPhase::Draining, Some(false), "keep its workers running"),
            (AppPhase::Retired, Some(false), "are finishing 2 jobs"),
            (AppPhase::Retired, None, "unknown"),
            (AppPhase::Retired, Some(true), "can stop"),
        ] {
            let record = Some(AppVersion { phase: phase.into(), ..Default::default() });
            let queues = vec![AppQueueStatus { worker_count: 1, running_jobs: Some(2), ..Default::default() }];
            let text =
                summary(&AppStatus::default(), &AppVersionStatus { record, queues, can_stop, ..Default::default() });
            assert!(text.contains(expected), "{text}");
        }
    }
}
