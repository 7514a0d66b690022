//! Promotes or undoes a version on all queues of an app.
//!
//! As for a single queue, the replays are checked here. The server checks workers, labels, approvals and a canary's limits.

use std::collections::BTreeMap;
use std::time::Duration;

use arqon_admin::{Control, Error, Progress, ProgressFn, millis, unconfirmed_warning};
use arqon_proto::wire::{self, AppChange, AppPhase, AppStatus, Canary, ChangeAppRequest};
use arqon_sdk::Client;
use serde_json::{Value, json};

use super::evidence::{Candidate, Check, is_live_on};
use super::queues::ExpectedQueues;
use super::status::{document, record, require_known, served_queues, summary, version_in};
use crate::{CanaryOptions, evidence_warnings};

/// What a release must show, and what becomes of the version that it replaces.
#[derive(Clone, Debug, Default)]
pub struct ReleaseOptions {
    /// Gives the version only a share of the new pipelines, or changes that share.
    pub canary: Option<CanaryOptions>,
    /// For the queues that are not in `queue_checks`.
    pub check: Check,
    pub queue_checks: BTreeMap<String, Check>,
    /// The version's queues that its workers do not declare. A first release needs them all.
    pub queues: Vec<String>,
    /// The queues to release without evidence.
    pub without_replay: Vec<String>,
    /// The queues that the version may leave without a worker.
    pub remove: Vec<String>,
    /// For the first release: the version that has served so far. Defaults to the only other running one.
    pub replaces: Option<String>,
    /// How long the replaced version may finish its pipelines. Defaults to 24 hours.
    pub drain: Option<Duration>,
    /// How long their jobs may be without workers meanwhile. Defaults to 30 seconds.
    pub drain_grace: Option<Duration>,
    /// Checks everything, and changes nothing.
    pub dry_run: bool,
}

impl ReleaseOptions {
    pub(super) fn check_of(&self, topic: &str) -> &Check {
        self.queue_checks.get(topic).unwrap_or(&self.check)
    }

    pub(super) fn expected<'a>(&'a self, version: &'a str) -> ExpectedQueues<'a> {
        ExpectedQueues { version, named: &self.queues, removed: &self.remove }
    }
}

/// The outcome of a command that changes an app.
#[derive(Clone, Debug)]
pub struct Change {
    /// The app afterwards, without job counts.
    pub status: AppStatus,
    /// The version that was promoted or undone.
    pub version: String,
    /// `false` for a repeat and for a dry run.
    pub changed: bool,
    /// The queues that have no worker now.
    pub unserved: Vec<String>,
    /// The outcome as a sentence.
    pub message: String,
    /// A warning if some nodes have not confirmed the change. It is also logged.
    pub unconfirmed: Option<String>,
}

impl Change {
    fn new(
        response: tonic::Response<wire::ChangeAppResponse>,
        message: impl FnOnce(&AppStatus, &str) -> String,
    ) -> Self {
        let unconfirmed = unconfirmed_warning(&response);
        let wire::ChangeAppResponse { app, changed, version, unserved } = response.into_inner();
        let status = app.unwrap_or_default();
        let mut message = message(&status, &version);
        let (live, former): (Vec<_>, Vec<_>) = unserved.iter().cloned().partition(|topic| is_live_on(&status, topic));
        if !live.is_empty() {
            message += &format!(
                "; the live version has no worker on {}, so those jobs wait until you start one",
                live.join(", ")
            );
        }
        if !former.is_empty() {
            message += &format!("; new jobs of {} have no worker", former.join(", "));
        }
        Self { status, version, changed, unserved, message, unconfirmed }
    }

    /// As JSON, with the fields of the app.
    pub fn document(&self) -> Value {
        let mut document = document(&self.status);
        document["version"] = json!(self.version);
        document["changed"] = json!(self.changed);
        document["unserved"] = json!(self.unserved);
        document["message"] = json!(self.message);
        document
    }
}

/// Makes `version` the app's live version or its canary, if every queue's evidence allows it.
///
/// # Errors
/// A queue lacks evidence, an approval or a worker, or the control plane rejects the request. The error names all queues
/// whose evidence is insufficient.
pub async fn promote(
    client: &Client,
    control: &mut Control,
    app: &str,
    version: &str,
    options: ReleaseOptions,
    progress: ProgressFn<'_>,
) -> Result<Change, Error> {
    let app = options.expected(version).wait(control, app, progress).await?;
    let mut candidate = Candidate::new(client, control, &app, version).await?;
    // A running canary has had its replays checked.
    if version_in(&app, AppPhase::Canary).is_none_or(|canary| canary.version != version)
        && served_queues(&app, version).is_ok()
    {
        candidate.find_replays(control, progress).await?;
    }
    promote_candidate(control, &mut candidate, &options, progress).await
}

/// As [`promote`], with the replays that `candidate` has.
pub(super) async fn promote_candidate(
    control: &mut Control,
    candidate: &mut Candidate,
    options: &ReleaseOptions,
    progress: ProgressFn<'_>,
) -> Result<Change, Error> {
    let app = candidate.app.clone();
    let version = &*candidate.version.clone();
    let name = format!("{}@{version}", app.name);
    let mut request = request_for(&app.name, version, options)?;
    let is_trial = request.change() == AppChange::Canary;
    let phase = app.versions.iter().map(record).find(|it| it.version == version).map(wire::AppVersion::phase);
    let prepared = match phase {
        Some(AppPhase::Canary) => {
            warn_of_unused_checks(options, progress);
            Ok(())
        }
        Some(AppPhase::Live) if options.canary.is_some() => {
            let unserved = app.unserved.clone();
            let version = version.to_owned();
            return Ok(Change::new(
                tonic::Response::new(wire::ChangeAppResponse { app: Some(app), changed: false, version, unserved }),
                released_text,
            ));
        }
        _ if options.canary.is_some() && !is_trial => {
            Err(Error::failed("it has no canary to complete; start with a smaller share"))
        }
        _ => add_evidence(control, candidate, &mut request, options, progress).await,
    };
    prepared.map_err(|error| error.at(format!("cannot promote {name}")))?;
    let response = submit(control, request).await?;
    if options.dry_run {
        let response = response.map(|it| wire::ChangeAppResponse { app: Some(app), changed: false, ..it });
        let passed = Change::new(response, released_text);
        return Ok(Change { message: format!("{name} passes all checks"), ..passed });
    }
    let change = Change::new(response, released_text);
    if phase == Some(AppPhase::Canary) && !is_trial {
        for canary in change.status.canaries.iter().filter(|it| it.promotion().version == version) {
            for warning in evidence_warnings(canary) {
                progress(about(&canary.promotion().topic, Progress::Warning(warning)));
            }
        }
    }
    Ok(change)
}

/// The request without its queues.
fn request_for(app: &str, version: &str, options: &ReleaseOptions) -> Result<ChangeAppRequest, Error> {
    let canary = options.canary.as_ref().map(|canary| canary.request(None)).transpose()?;
    let is_trial = canary.as_ref().is_some_and(|canary| canary.share < Canary::SHARE_ALL);
    if is_trial && options.drain.or(options.drain_grace).is_some() {
        return Err(Error::invalid_argument(
            "--drain and --drain-grace apply when a canary is completed; pass them with --canary 100%",
        ));
    }
    let canary = canary.unwrap_or_default();
    let change = if is_trial { AppChange::Canary } else { AppChange::Promote };
    Ok(ChangeAppRequest {
        app: app.to_owned(),
        version: version.to_owned(),
        change: change.into(),
        queues: Vec::new(),
        removes: options.remove.clone(),
        replaces: options.replaces.clone(),
        share: canary.share,
        limits: canary.limits,
        score: canary.score,
        retry: options.canary.as_ref().is_some_and(|canary| canary.retry),
        drain_ms: options.drain.map(millis),
        drain_grace_ms: options.drain_grace.map(millis),
        dry_run: options.dry_run,
        verdict: None,
    })
}

/// Checks the version's queues and adds them to `request`. Manifests imply a promotion, so they are recorded last.
async fn add_evidence(
    control: &mut Control,
    candidate: &mut Candidate,
    request: &mut ChangeAppRequest,
    options: &ReleaseOptions,
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let version = request.version.clone();
    let app = &candidate.app.clone();
    let queues = served_queues(app, &version)?;
    options.expected(&version).check(app)?;
    require_known(&queues, &options.without_replay)?;
    let checked: Vec<_> = options.queue_checks.keys().filter(|it| !candidate.is_pipeline_source(it)).cloned().collect();
    require_known(&queues, &checked)?;
    let is_live = version_in(app, AppPhase::Live).is_some_and(|live| live.version == version);
    let mut manifests = Vec::new();
    let mut problems = Vec::new();
    let mut waived = Vec::new();
    for queue in &queues {
        let topic = &queue.topic;
        let report = |it: Progress| progress(about(topic, it));
        let mut evidence = candidate.unchecked(queue);
        if options.without_replay.contains(topic) {
            report(Progress::Warning("its results are not checked".to_owned()));
        } else if !(is_live && is_live_on(app, topic)) {
            match candidate.check(control, queue, options, &report).await.map_err(|error| error.at(topic))? {
                Ok(checked) => evidence = checked,
                Err(reason) => problems.push(format!("{topic}: {reason}")),
            }
        }
        waived.extend(evidence.is_waived.then_some(topic));
        request.queues.push(evidence.promotion);
        manifests.push(evidence.manifest);
    }
    if problems.is_empty() && manifests.iter().all(Option::is_none) {
        let lack = |topic| {
            format!("{topic}: it is not replay_safe, and no other queue has a replay; pass --without-replay {topic}")
        };
        problems.extend(waived.into_iter().map(lack));
    }
    let tried = submit(control, ChangeAppRequest { dry_run: true, ..request.clone() }).await;
    if !problems.is_empty() {
        problems.extend(tried.err().map(|error| error.to_string()));
        return Err(Error::failed(problems.join(". ")));
    }
    tried?;
    let mut recorded = BTreeMap::<String, String>::new();
    for (promotion, manifest) in request.queues.iter_mut().zip(manifests) {
        if !options.dry_run
            && let Some((manifest, replay)) = manifest
        {
            promotion.manifest = match recorded.get(&manifest.replay) {
                Some(position) => position.clone(),
                None => manifest.record(&candidate.client, &replay).await?,
            };
            recorded.insert(manifest.replay, promotion.manifest.clone());
        }
    }
    Ok(())
}

fn warn_of_unused_checks(options: &ReleaseOptions, progress: ProgressFn<'_>) {
    if options.check.condition.is_some() || options.check.min_jobs.is_some() || !options.queue_checks.is_empty() {
        progress(Progress::Warning("the canary is already running, so its replays are not compared again".to_owned()));
    }
}

/// Aborts the app's canary, or else returns from its live version to the one before. With a `version`, only that is undone.
///
/// # Errors
/// There is nothing to undo, or the control plane is unreachable or rejects the request.
pub async fn undo(control: &mut Control, app: &str, version: Option<&str>) -> Result<Change, Error> {
    let request = ChangeAppRequest {
        app: app.to_owned(),
        version: version.unwrap_or_default().to_owned(),
        change: AppChange::Undo.into(),
        ..Default::default()
    };
    let response = submit(control, request).await?;
    if let (None, wire::ChangeAppResponse { changed: false, version: newest, app: Some(status), .. }) =
        (version, response.get_ref())
    {
        let live = version_in(status, AppPhase::Live).filter(|live| !live.replaces.is_empty());
        let further = live.map(|live| format!("; to go back further, run `arqon app undo {app}@{}`", live.version));
        let further = further.unwrap_or_default();
        return Err(Error::failed(format!("{app}@{newest} is already undone, and nothing changed{further}")));
    }
    Ok(Change::new(response, |status, version| match version_in(status, AppPhase::Live) {
        _ if status.verdict(version).is_some_and(|it| it.is_refusal() && it.source() == wire::VerdictSource::Undo) => {
            format!("{app}@{version} was not promoted, and is now refused; a running release will not make it live")
        }
        Some(live) => format!("{app}@{version} is undone; {app}@{} is live", live.version),
        None => format!(
            "{app}@{version} is undone; no version of {app} is live, so its queues need the workers that served them before, \
             or another release"
        ),
    }))
}

/// Deletes the app's releases, so that all its versions take live jobs, except workers that ask only for replays.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn forget(control: &mut Control, app: &str) -> Result<Change, Error> {
    let request = ChangeAppRequest { app: app.to_owned(), change: AppChange::Forget.into(), ..Default::default() };
    Ok(Change::new(submit(control, request).await?, |_, _| format!("{app} has no releases")))
}

async fn submit(
    control: &mut Control,
    request: ChangeAppRequest,
) -> Result<tonic::Response<wire::ChangeAppResponse>, Error> {
    let request = control.request(request);
    Ok(control.client().change_app(request).await?)
}

fn released_text(app: &AppStatus, version: &str) -> String {
    let mut parts =
        Vec::from_iter(app.versions.iter().find(|it| record(it).version == version).map(|it| summary(app, it)));
    if version_in(app, AppPhase::Draining).is_some() {
        parts.push(format!("keep the old workers until `arqon app status {}` says that they can stop", app.name));
    }
    parts.join("; ")
}

/// Names the queue in a warning or notice.
fn about(topic: &str, progress: Progress) -> Progress {
    match progress {
        Progress::Warning(text) => Progress::Warning(format!("{topic}: {text}")),
        Progress::Notice(text) => Progress::Notice(format!("{topic}: {text}")),
        other => other,
    }
}
