//! Operators: their processes, their versions, and stops.

use arqon_proto::{Need, Verb, wire};
use arqon_replay::lifecycle::{self, VersionReport};
use serde_json::{Value, json};

use super::documents::int64;
use super::statistics::window_ms;
use crate::call::{Call, control};
use crate::error::Error;
use crate::protobuf::to_json;

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    Ok(to_json(&control!(call, list_operators, wire::ListOperatorsRequest {}).await?))
}

pub(super) async fn versions(call: Call) -> Result<Value, Error> {
    let (since_ms, _) = window_ms(&call)?;
    let mut control = call.control.clone();
    let found = lifecycle::describe(call.client(), &mut control, "", None, since_ms, &call.progress()).await?;
    let versions = Vec::from_iter(found.versions.iter().map(version));
    Ok(json!({ "versions": versions, "require_approval": found.require_approval }))
}

fn version(report: &VersionReport) -> Value {
    let wire::OutcomeCounts { succeeded, failed, open, unknown, .. } = report.figures.outcomes();
    let latency = report.figures.latency();
    json!({
        "record": to_json(&report.record),
        "workers": report.worker_count,
        "jobs": report.figures.job_count,
        "errors": report.figures.failed_count,
        "latency_p50_us": latency.map(|latency| int64(latency.p50_us)),
        "latency_p99_us": latency.map(|latency| int64(latency.p99_us)),
        "slo_state": report.slo_state().to_string(),
        "final_slo_state": report.final_slo_state().to_string(),
        "outcomes": { "succeeded": succeeded, "failed": failed, "open": open, "unknown": unknown },
    })
}

pub(super) async fn stop(call: Call) -> Result<Value, Error> {
    let operator_type = call.required("type")?;
    let now = call.flag("now")?;
    let reason = call.text("reason");
    Ok(to_json(&call.client().stop_operator(operator_type, now, &reason).await?))
}

pub(super) async fn resume(call: Call) -> Result<Value, Error> {
    call.require(Need::Topic(Verb::Admin, "operators")).await?;
    call.client().resume_operator(call.required("type")?).await?;
    Ok(json!({}))
}
