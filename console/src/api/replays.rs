//! Replays: running past jobs on a new operator version, comparing the results, and promoting it.

use arqon_admin::parse_point;
use arqon_proto::wire::{self, ReplayChange};
use arqon_proto::{Need, Verb, lifecycle::MILLION, quantity::parse_span};
use arqon_replay::pipeline::{FinalResult, Finals};
use arqon_replay::{CanaryOptions, Check, DiffOptions, PromoteOptions, Replay, ScoreSettings, Scoring};
use axum::http::StatusCode;
use serde_json::{Value, json};

use super::documents::{self, int64, optional};
use super::{Reply, events, jobs};
use crate::call::{Call, control};
use crate::error::{Error, without_flags};
use crate::protobuf::{all_to_json, to_json};

fn document(replay: &Replay, operators: &[wire::OperatorStatus]) -> Value {
    let Replay { spec, state, .. } = replay;
    let (jobs, completion) = replay.completion();
    let is_known = replay.unknown_partitions().is_empty();
    json!({
        "name": spec.name,
        "id": replay.id(),
        "phase": replay.phase(),
        "operator": replay.operator(),
        "spec": to_json(spec),
        "created_ms": int64(state.created_ms),
        "ended_ms": replay.has_ended().then(|| int64(state.ended_ms)),
        "jobs": is_known.then(|| int64(jobs)),
        "job_count": replay.job_count().map(int64),
        "completion": is_known.then_some(completion),
        "waiting": optional(&arqon_replay::waiting_reason(replay, operators).unwrap_or_default()),
    })
}

async fn named(call: &Call) -> Result<Replay, Error> {
    Ok(Replay::describe(&mut call.control.clone(), call.required("name")?).await?)
}

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let mut control = call.control.clone();
    let mut replays = Vec::new();
    for listed in Replay::list(&mut control, &call.progress()).await? {
        // The listing has no progress.
        let current =
            if listed.has_ended() { None } else { Replay::describe(&mut control, &listed.spec.name).await.ok() };
        replays.push(document(&current.unwrap_or(listed), &[]));
    }
    let request = wire::ListPromotionsRequest::default();
    let listed = control!(call, list_promotions, request).await?;
    let canaries = listed.canaries.iter().map(|canary| {
        let mut document = arqon_replay::canary_document(canary);
        document["app"] = optional(&canary.promotion().app);
        document
    });
    let canaries = Vec::from_iter(canaries);
    Ok(json!({ "replays": replays, "promotions": all_to_json(&listed.promotions), "canaries": canaries }))
}

/// The app that the replayed version belongs to. Such a version is released only with all of that app's queues.
fn app_of(replay: &Replay, canary: Option<&wire::Canary>) -> Option<String> {
    if let Some(plan) = replay.plan()
        && let Some((app, _)) = plan.app.split_once('@')
    {
        return Some(app.to_owned());
    }
    let of_workers = replay.operators.iter().filter_map(|it| it.registration.as_ref()).map(|it| &it.app);
    of_workers.chain(canary.map(|it| &it.promotion().app)).find(|app| !app.is_empty()).cloned()
}

pub(super) async fn describe(call: Call) -> Result<Value, Error> {
    let replay = named(&call).await?;
    let operators = arqon_replay::list_operators(&mut call.control.clone()).await?;
    let canary = arqon_replay::canary_of(&mut call.control.clone(), &replay.spec.name).await?;
    // A pipeline replay may be the evidence for a later queue.
    let topic = if replay.spec.is_pipeline() { "" } else { replay.spec.source.as_str() };
    let listed = control!(call, list_promotions, wire::ListPromotionsRequest { topic: topic.to_owned() }).await?;
    let app = app_of(&replay, canary.as_ref());
    let verdicts = match &app {
        Some(app) => {
            let apps = arqon_replay::app::list(&mut call.control.clone(), false, &call.progress()).await?;
            apps.into_iter().filter(|it| it.name == *app).flat_map(|it| it.verdicts).collect()
        }
        None => Vec::from_iter(listed.verdicts.into_iter().filter(|it| it.name() == replay.operator())),
    };
    let verdict = verdicts.iter().find(|it| it.version == replay.spec.version);
    Ok(json!({
        "replay": document(&replay, &operators),
        "app": app,
        "verdict": verdict.map(arqon_replay::verdict::document),
        "promotions": all_to_json(&listed.promotions),
        "canary": canary.as_ref().map(arqon_replay::canary_document),
    }))
}

/// For the version of an app: the operator type that serves `source`. Any other name is that of an operator.
async fn operator_type_on(call: &Call, source: &str, name: String, version: &str) -> Result<String, Error> {
    let apps = arqon_replay::app::list(&mut call.control.clone(), false, &call.progress()).await?;
    let Some(app) = apps.into_iter().find(|app| app.name == name) else { return Ok(name) };
    let own = app.versions.into_iter().filter(|it| it.record.as_ref().is_some_and(|it| it.version == version));
    let queue = own.flat_map(|it| it.queues).find(|queue| queue.topic == source);
    let problem = || Error::invalid("operator", format_args!("{name}@{version} has no worker on {source}; start one"));
    Ok(queue.ok_or_else(problem)?.operator_type)
}

pub(super) async fn start(call: Call) -> Result<Reply, Error> {
    let source = call.required("source")?;
    let operator = call.required("operator")?;
    let operators = arqon_replay::list_operators(&mut call.control.clone()).await?;
    let (mut operator_type, version) = arqon_replay::resolve_operator(operator, &operators)?;
    if !arqon_replay::live_versions(&operators, &operator_type).contains(&version) {
        operator_type = operator_type_on(&call, source, operator_type, &version).await?;
    }
    let sample = call.parse("sample_percent", |text| match text.trim().trim_end_matches('%').parse::<f64>() {
        Ok(percent) if percent > 0.0 && percent <= 100.0 => Ok(((percent * 1e4).round() as u32).max(1)),
        _ => Err("expected a number above 0 and up to 100"),
    })?;
    let spec = wire::ReplaySpec {
        name: call.text("name"),
        source: source.to_owned(),
        operator_type,
        version,
        filter: call.text("filter"),
        sample: sample.filter(|sample| *sample < MILLION).unwrap_or(0),
        rate: call.number("rate", 1..=u32::MAX.into())?.unwrap_or(0) as u32,
        job_count_max: call.number("limit_jobs", 1..=u64::MAX)?.unwrap_or(0),
        effects: call.flag("allow_effects")?,
        may_skip: true,
        ..Default::default()
    };
    arqon_replay::check_replay_safety(&operators, &spec, call.get("baseline"))?;
    let from = call.parse("from", parse_point)?;
    let to = call.parse("to", parse_point)?;
    let request = wire::StartReplayRequest { spec: Some(spec), from: from.map(Into::into), to: to.map(Into::into) };
    let replay = Replay::from(control!(call, start_replay, request).await?);
    if let Some(warning) = replay.effects_warning() {
        let baseline = if call.get("baseline").is_some() { ", and so does its baseline" } else { "" };
        call.warnings.add(format_args!("{warning}{baseline}"));
    }
    if !replay.trimmed.is_empty() {
        call.warnings.add(format_args!("retention has removed older jobs of {source}, so the range may be incomplete"));
    }
    if let Some(version) = call.get("baseline")
        && let Err(error) = control!(call, start_replay, replay.baseline_request(version.to_owned())).await
    {
        call.warnings.add(format_args!("the replay started, but its baseline did not: {error}"));
    }
    Ok(Reply::Json(StatusCode::CREATED, json!({ "replay": document(&replay, &operators) })))
}

pub(super) async fn change(call: Call) -> Result<Value, Error> {
    use ReplayChange::{Cancel, Delete, Pause, Resume};
    let change = super::action(&call, &[("pause", Pause), ("resume", Resume), ("cancel", Cancel), ("delete", Delete)])?;
    Replay::change(&mut call.control.clone(), call.required("name")?, change, &call.progress()).await?;
    Ok(json!({}))
}

/// The value of `name`. Without one, none of `dependents` may be set, because it would have no effect.
fn leading<'a>(call: &'a Call, name: &'static str, dependents: &[&'static str]) -> Result<Option<&'a str>, Error> {
    match (call.get(name), dependents.iter().copied().find(|dependent| call.get(dependent).is_some())) {
        (None, Some(dependent)) => Err(Error::invalid(dependent, format_args!("requires {name}"))),
        (value, _) => Ok(value),
    }
}

/// Only an expression: the console runs no command and reads no file for a caller.
fn scoring(call: &Call) -> Result<Option<Scoring>, Error> {
    let Some(scorer) = leading(call, "score", &["score_by", "not_worse_by", "lower_is_better"])? else {
        return Ok(None);
    };
    let settings = ScoreSettings {
        scorer: scorer.to_owned(),
        by: call.get("score_by").map(str::to_owned),
        not_worse_by: call.parse("not_worse_by", |text| text.trim().parse::<f64>())?,
        lower_is_better: call.flag("lower_is_better")?,
        ..ScoreSettings::default()
    };
    Ok(Some(Scoring::new(settings, None, None)?))
}

fn canary_options(call: &Call) -> Result<Option<CanaryOptions>, Error> {
    let limits = [
        "max_extra_failures_percent",
        "max_latency_ratio",
        "canary_min_jobs",
        "canary_grace",
        "canary_score",
        "canary_not_worse_by",
        "retry",
    ];
    leading(call, "canary_percent", &limits)?;
    let lower_is_better = call.flag("canary_lower_is_better")?;
    let score = leading(call, "canary_score", &["canary_score_queue", "canary_lower_is_better"])?.map(|expression| {
        let topic = call.text("canary_score_queue");
        wire::CanaryScore { expression: expression.to_owned(), lower_is_better, topic, ..Default::default() }
    });
    let fraction = |text: &str| text.trim().trim_end_matches('%').parse::<f64>().map(|percent| percent / 100.0);
    let Some(share) = call.parse("canary_percent", fraction)? else { return Ok(None) };
    Ok(Some(CanaryOptions {
        share,
        max_extra_failures: call.parse("max_extra_failures_percent", fraction)?,
        max_latency_ratio: call.parse("max_latency_ratio", |text| text.trim().parse::<f64>())?,
        min_jobs: call.number("canary_min_jobs", 0..=u64::MAX)?,
        grace: call.parse("canary_grace", parse_span)?,
        retry: call.flag("retry")?,
        score,
        not_worse_by: call.parse("canary_not_worse_by", |text| text.trim().parse::<f64>())?,
    }))
}

pub(super) fn options(call: &Call) -> Result<PromoteOptions, Error> {
    let text = |name| call.get(name).map(str::to_owned);
    let diff = DiffOptions {
        rules: call.text("rules"),
        rules_origin: "rules".to_owned(),
        group: text("group"),
        score: scoring(call)?,
    };
    diff.parse_rules().map_err(|error| Error::with_code("VALIDATION_ERROR", error.to_string()))?;
    Ok(PromoteOptions {
        check: Check { diff, condition: text("condition"), min_jobs: call.number("min_jobs", 0..=u64::MAX)? },
        accept: call.all("accept").map(str::to_owned).collect(),
        overrides: text("override"),
        retire: call.all("retire").map(str::to_owned).collect(),
        canary: canary_options(call)?,
        ..PromoteOptions::default()
    })
}

pub(super) async fn compare(call: Call) -> Result<Value, Error> {
    let options = options(&call)?;
    let name = call.required("name")?;
    let mut control = call.control.clone();
    let _permit = call.nodes.comparisons.acquire().await;
    let diff =
        arqon_replay::diff(call.client(), &mut control, name, options.check.diff.clone(), &call.progress()).await?;
    diff.summary.rule_warnings.iter().for_each(|warning| call.warnings.add(warning));
    let judgement = arqon_replay::preview_promotion(call.client(), &mut control, &diff, &options).await?;
    Ok(json!({
        "summary": diff.summary,
        "steps": diff.about.steps,
        "old_versions": diff.found.old_versions,
        "groups": diff.found.groups,
        "blocked": judgement.open().next().map(|_| without_flags(&judgement.to_string())),
        "findings": judgement.findings,
    }))
}

pub(super) async fn job(call: Call) -> Result<Value, Error> {
    let replay = named(&call).await?;
    let at = call.position()?;
    if replay.spec.is_pipeline() {
        return pipeline_job(&call, &replay, at.partition, at.offset).await;
    }
    let source = &replay.spec.source;
    let id = replay.id();
    let group = call.get("group");
    let job = jobs::origin(&call.client().job_at(source, at.partition, at.offset)?.describe().await?);
    let input = events::read(&call, &job).await?;
    let results_topic = call.client().describe_topic(source).await?.results_topic;
    let is_original = |source: &wire::StampSource| group.is_none_or(|group| source.group == group);
    let old = jobs::result(&call, &job, &results_topic, input.as_ref().map_or(0, |input| input.time_ms), &is_original);
    let is_replayed = |source: &wire::StampSource| source.replay_id == id;
    let new = jobs::result(&call, &job, &replay.spec.results, replay.state.created_ms, &is_replayed);
    let [input, old, new] = [input, old.await?, new.await?].map(|event| event.as_ref().map(documents::event));
    Ok(json!({ "position": job.to_string(), "input": input, "old": old, "new": new }))
}

/// `old` and `new` are those of the first final result.
async fn pipeline_job(call: &Call, replay: &Replay, partition: u32, offset: u64) -> Result<Value, Error> {
    let _permit = call.nodes.comparisons.acquire().await;
    let Finals { input, by_edge } = Finals::read(call.client(), replay, partition, offset).await?;
    let mut finals = Vec::new();
    for (edge, sides) in &by_edge {
        for index in 0..sides[0].len().max(sides[1].len()) {
            let [old, new] = sides.each_ref().map(|side| side.get(index).map(final_document));
            finals.push(json!({ "edge": optional(edge), "old": old, "new": new }));
        }
    }
    Ok(json!({
        "position": format!("{}/{partition}/{offset}", replay.spec.source),
        "input": input.as_ref().map(documents::event),
        "old": finals.first().map(|first| &first["old"]),
        "new": finals.first().map(|first| &first["new"]),
        "finals": finals,
    }))
}

fn final_document(FinalResult { event, failure }: &FinalResult) -> Value {
    let mut document = documents::event(event);
    document["outcome"] = json!(if failure.is_some() { "failed" } else { "succeeded" });
    document["error"] = json!(failure);
    document
}

pub(super) async fn promote(call: Call) -> Result<Value, Error> {
    let options = options(&call)?;
    let replay = named(&call).await?;
    call.require(Need::Topic(Verb::Admin, &replay.spec.source)).await?;
    if options.canary.is_none() {
        call.required("retire")?;
    }
    let _permit = call.nodes.comparisons.acquire().await;
    let mut control = call.control.clone();
    let promoted =
        arqon_replay::promote(call.client(), &mut control, &replay.spec.name, options, &call.progress()).await?;
    Ok(to_json(&promoted.promotion))
}

pub(super) async fn undo(call: Call) -> Result<Value, Error> {
    let name = call.required("name")?;
    let mut control = call.control.clone();
    let undone = arqon_replay::undo_promotion(&mut control, name).await?;
    if !undone.served_by.iter().flatten().any(|version| undone.promotion.retires.contains(version)) {
        call.warnings.add(&undone.message);
    }
    Ok(to_json(&undone.promotion))
}
