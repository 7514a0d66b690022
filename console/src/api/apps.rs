//! Apps: operators that are released together, under one version.

use std::sync::Arc;
use std::time::Duration;

use arqon_proto::{Need, Verb, quantity::parse_span};
use arqon_replay::app::{self, Change, Release, ReleaseSettings};
use arqon_replay::{PromoteOptions, Replay};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::replays;
use crate::call::Call;
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let apps = app::list(&mut call.control.clone(), true, &call.progress()).await?;
    Ok(json!({ "apps": Vec::from_iter(apps.iter().map(app::document)) }))
}

/// The app and version of a command, if the token administers the queues of that version.
async fn authorized(call: &Call) -> Result<(&str, &str), Error> {
    let name = call.required("name")?;
    let version = call.required("version")?;
    let known = app::status(&mut call.control.clone(), name, &call.progress()).await?.versions;
    let found = known.into_iter().find(|it| it.record.as_ref().is_some_and(|record| record.version == version));
    for queue in found.unwrap_or_default().queues {
        call.require(Need::Topic(Verb::Admin, &queue.topic)).await?;
    }
    Ok((name, version))
}

/// Responds once a replay is running, or all have ended. The console continues to run them.
pub(super) async fn replay(call: Call) -> Result<Value, Error> {
    let call = Arc::new(call);
    let queue_of = |task: &str| format!("{}.jobs", arqon_replay::task_of(task));
    let settings = ReleaseSettings {
        sample: call.number("sample", 1..=u32::MAX.into())?,
        baseline: call.flag("baseline")?,
        recorded: call.all("recorded").map(queue_of).collect(),
        retry: call.flag("retry")?,
        ..ReleaseSettings::default()
    };
    let (name, version) = authorized(&call).await?;
    let candidate = format!("{name}@{version}");
    let mut running = tokio::spawn(run_replays(call.clone(), settings));
    loop {
        if let Ok(ended) = timeout(POLL_INTERVAL, &mut running).await {
            let count = ended.map_err(|error| Error::with_code("INTERNAL_ERROR", error.to_string()))??;
            return Ok(json!({ "replayed": count > 0 }));
        }
        let replays = Replay::list(&mut call.control.clone(), &call.progress()).await?;
        if replays.iter().any(|it| !it.has_ended() && it.plan().is_some_and(|plan| plan.app == candidate)) {
            return Ok(json!({ "replayed": true }));
        }
    }
}

/// Returns their number. It asks no gate: without the release file, a pass must not end the refusal of a release.
async fn run_replays(call: Arc<Call>, settings: ReleaseSettings) -> Result<usize, Error> {
    let is_busy = |_| Error::with_code("RATE_LIMIT_EXCEEDED", "the console runs too many replays; wait for one to end");
    let _permit = call.nodes.releases.try_acquire().map_err(is_busy)?;
    let name = call.required("name")?;
    let version = call.required("version")?;
    let progress = call.progress();
    let replayed = async { Release::open(&*call, name, version, settings, &progress).await?.replay().await };
    let replays = Box::pin(replayed).await.map_err(|stop| stop.error);
    Ok(replays.inspect_err(|error| tracing::warn!(app = name, version, %error, "the replays have stopped"))?.len())
}

pub(super) async fn findings(call: Call) -> Result<Value, Error> {
    let name = call.required("name")?;
    let version = call.required("version")?;
    let _permit = call.nodes.comparisons.acquire().await;
    let mut control = call.control.clone();
    let options = PromoteOptions::default();
    let judgement = app::preview(call.client(), &mut control, name, version, &options, &call.progress()).await?;
    Ok(json!({ "decision": judgement.decision(), "jobs": judgement.job_count, "findings": judgement.findings }))
}

pub(super) async fn promote(call: Call) -> Result<Value, Error> {
    let options = PromoteOptions {
        hotfix: call.get("hotfix").map(str::to_owned),
        retire: Vec::new(),
        queues: call.all("queue").map(str::to_owned).collect(),
        without_replay: call.all("without_replay").map(str::to_owned).collect(),
        remove: call.all("remove").map(str::to_owned).collect(),
        replaces: call.get("replaces").map(str::to_owned),
        drain: call.parse("drain", parse_span)?,
        drain_grace: call.parse("drain_grace", parse_span)?,
        ..replays::options(&call)?
    };
    let (name, version) = authorized(&call).await?;
    let _permit = call.nodes.comparisons.acquire().await;
    let mut control = call.control.clone();
    let change = app::promote(call.client(), &mut control, name, version, options, &call.progress()).await?;
    Ok(report(&call, &change))
}

pub(super) async fn undo(call: Call) -> Result<Value, Error> {
    let (name, version) = authorized(&call).await?;
    let change = app::undo(&mut call.control.clone(), name, Some(version)).await?;
    Ok(report(&call, &change))
}

fn report(call: &Call, change: &Change) -> Value {
    change.unconfirmed.iter().for_each(|warning| call.warnings.add(warning));
    change.document()
}
