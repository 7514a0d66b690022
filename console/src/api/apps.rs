//! Apps: operators that are released together, under one version.

use arqon_proto::{Need, Verb, quantity::parse_span};
use arqon_replay::PromoteOptions;
use arqon_replay::app::{self, Change};
use serde_json::{Value, json};

use super::replays;
use crate::call::Call;
use crate::error::Error;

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
