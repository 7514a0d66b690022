//! Promotes or undoes a version on all queues of an app, in one metadata change.

use std::time::Duration;

use arqon_admin::{Control, Error, Progress, ProgressFn, millis, unconfirmed_warning};
use arqon_proto::wire::{self, AppChange, AppPhase, AppStatus, ChangeAppRequest};
use arqon_sdk::Client;
use serde_json::{Value, json};

use super::status::{describe, document, is_live_on, record, record_of, summary, version_in};
use crate::candidate::Candidate;
use crate::gate::{Mismatch, task_of};
use crate::promote::Admission;
use crate::{Judgement, PromoteError, PromoteOptions, evidence_warnings, gate, list_operators};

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

/// Makes `version` the app's live version or its canary, if its newest replays allow it.
///
/// # Errors
/// The version does not pass or was refused, a queue lacks an approval or a worker, or the control plane rejects the
/// request.
pub async fn promote(
    client: &Client,
    control: &mut Control,
    app: &str,
    version: &str,
    options: PromoteOptions,
    progress: ProgressFn<'_>,
) -> Result<Change, PromoteError> {
    let candidate = with_newest_replays(client, control, app, version, &options, progress).await?;
    candidate.promote(control, &options, progress).await
}

/// What the gate would find in a promotion. It stores no verdict.
///
/// # Errors
/// The app is unknown, or a replay cannot be compared.
pub async fn preview(
    client: &Client,
    control: &mut Control,
    app: &str,
    version: &str,
    options: &PromoteOptions,
    progress: ProgressFn<'_>,
) -> Result<Judgement, Error> {
    let candidate = with_newest_replays(client, control, app, version, options, progress).await?;
    gate::judge(&candidate, control, options).await
}

async fn with_newest_replays(
    client: &Client,
    control: &mut Control,
    app: &str,
    version: &str,
    options: &PromoteOptions,
    progress: ProgressFn<'_>,
) -> Result<Candidate, Error> {
    let app = options.wait_for_workers(control, app, version, progress).await?;
    let mut candidate = Candidate::of_app(client, control, &app, version).await?;
    // A running canary has had its replays checked.
    if candidate.phase != AppPhase::Canary && options.hotfix.is_none() {
        candidate.find_results().await?;
        candidate.compare_newest(control, options, progress).await?;
    }
    Ok(candidate)
}

impl Candidate {
    /// Promotes the version of an app on the replays that have been compared, or changes or completes its canary.
    pub(crate) async fn promote(
        &self,
        control: &mut Control,
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Change, PromoteError> {
        let unchanged = |unserved| {
            let (app, version) = (Some(self.app.clone()), self.version.clone());
            Change::new(
                tonic::Response::new(wire::ChangeAppResponse { app, changed: false, version, unserved }),
                released_text,
            )
        };
        if self.phase == AppPhase::Live && options.canary.is_some() {
            return Ok(unchanged(self.app.unserved.clone()));
        }
        let admission = self.admit(control, options, progress).await?;
        let has_verdict = admission.verdict.is_some();
        let change = Change::new(self.change_app(control, admission, options, options.dry_run).await?, released_text);
        if has_verdict && change.status.verdict(&self.version).is_none() {
            progress(crate::verdict::not_kept(&self.last_verdict));
        }
        if options.dry_run {
            return Ok(Change { message: format!("{} passes all checks", self.name()), ..unchanged(change.unserved) });
        }
        if self.phase == AppPhase::Canary && !options.is_trial() {
            for canary in change.status.canaries.iter().filter(|it| it.promotion().version == self.version) {
                for warning in evidence_warnings(canary) {
                    progress(Progress::Warning(format!("{}: {warning}", canary.promotion().topic)));
                }
            }
        }
        Ok(change)
    }

    pub(crate) async fn change_app(
        &self,
        control: &mut Control,
        Admission { queues, verdict }: Admission,
        options: &PromoteOptions,
        dry_run: bool,
    ) -> Result<tonic::Response<wire::ChangeAppResponse>, Error> {
        if options.is_trial() && options.drain.or(options.drain_grace).is_some() {
            return Err(Error::invalid_argument(
                "a drain begins when a canary is completed; set it with a share of 100%",
            ));
        }
        let canary = options.canary.as_ref().map(|canary| canary.request(None)).transpose()?.unwrap_or_default();
        let request = ChangeAppRequest {
            app: self.app.name.clone(),
            version: self.version.clone(),
            change: if options.is_trial() { AppChange::Canary } else { AppChange::Promote }.into(),
            queues,
            removes: options.remove.clone(),
            replaces: options.replaces.clone(),
            share: canary.share,
            limits: canary.limits,
            score: canary.score,
            retry: options.canary.as_ref().is_some_and(|canary| canary.retry),
            drain_ms: options.hotfix.as_ref().map(|_| Duration::ZERO).or(options.drain).map(millis),
            drain_grace_ms: options.drain_grace.map(millis),
            dry_run,
            verdict,
        };
        submit(control, request).await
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
    let mut change = Change::new(response, |status, version| match version_in(status, AppPhase::Live) {
        _ if status.verdict(version).is_some() && !record_of(status, version).is_some_and(|it| it.rolled_back) => {
            format!("{app}@{version} was not live, and is now refused; a running release will not make it live")
        }
        Some(live) => format!("{app}@{version} is undone; {app}@{} is live", live.version),
        None => format!(
            "{app}@{version} is undone; no version of {app} is live, so its jobs wait for another release, or for \
             workers without an app"
        ),
    });
    change.message += &joins_at_risk(control, &change).await.unwrap_or_default();
    Ok(change)
}

/// The waiting joins of an undone version that the live one may be unable to run. They must not hold up an undo.
async fn joins_at_risk(control: &mut Control, Change { status, version, .. }: &Change) -> Option<String> {
    let undone = record_of(status, version).filter(|it| it.rolled_back)?;
    let live = &version_in(status, AppPhase::Live)?.version;
    let mut awaiting = describe(control, &status.name, true, &|_| {}).await.ok()?.awaiting_answers;
    awaiting.retain(|joins| undone.queue(&joins.topic).is_some());
    let operators = list_operators(control).await.unwrap_or_default();
    let risks = awaiting.iter().filter_map(|joins| {
        let mismatch = Mismatch::of(status, &operators, &joins.topic, version, live)?;
        Some(format!("; {}: {}", task_of(&joins.topic), mismatch.text(joins, live)))
    });
    Some(risks.collect())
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
