//! Pausing queues; their budgets, open pulses and schedules.

use std::time::UNIX_EPOCH;

use arqon_proto::{Need, SCHEDULE_HEADER, SCHEDULE_TIME_HEADER, wire};
use arqon_sdk::NewEvent;
use serde_json::{Value, json};

use crate::call::{Call, control};
use crate::error::Error;
use crate::protobuf::{all_to_json, to_json};

pub(super) async fn change(call: Call) -> Result<Value, Error> {
    let paused = super::action(&call, &[("pause", true), ("resume", false)])?;
    let request = wire::PauseQueueRequest { topic: call.text("topic"), group: call.text("group"), paused };
    Ok(to_json(&control!(call, pause_queue, request).await?))
}

pub(super) async fn budget(call: Call) -> Result<Value, Error> {
    Ok(to_json(&call.client().budget(call.required("topic")?, None).await?))
}

pub(super) async fn change_budget(call: Call) -> Result<Value, Error> {
    // On the wire, the highest number removes a limit.
    let limit =
        |name| if call.get(name) == Some("none") { Ok(Some(u64::MAX)) } else { call.number(name, 0..=u64::MAX - 1) };
    let limits =
        wire::Budget { runs: limit("runs")?, microjoules: limit("microjoules")?, microseconds: limit("microseconds")? };
    // Any new value other than 0 resets it.
    let reset = if call.flag("reset")? { uuid::Uuid::new_v4().as_u64_pair().1 } else { 0 };
    let change = wire::BudgetChange { limits: Some(limits), reset };
    Ok(to_json(&call.client().budget(call.required("topic")?, Some(change)).await?))
}

pub(super) async fn acknowledge(call: Call) -> Result<Value, Error> {
    let through = call.number("through", 1..=u64::MAX)?.ok_or_else(|| Error::invalid("through", "is required"))?;
    let topic = call.required("topic")?;
    let reason = call.required("reason")?;
    Ok(to_json(&call.client().acknowledge_pulses(topic, through, reason).await?))
}

pub(super) async fn schedules(call: Call) -> Result<Value, Error> {
    Ok(json!({ "schedules": all_to_json(&call.client().schedules().await?) }))
}

pub(super) async fn change_schedule(call: Call) -> Result<Value, Error> {
    let client = call.client();
    let name = call.required("name")?;
    match super::action(&call, &[("pause", Some(true)), ("resume", Some(false)), ("delete", None)])? {
        Some(true) => _ = client.pause_schedule(name).await?,
        Some(false) => _ = client.resume_schedule(name).await?,
        None => client.delete_schedule(name).await?,
    }
    Ok(json!({}))
}

pub(super) async fn run_schedule(call: Call) -> Result<Value, Error> {
    let wire::Schedule { name, topic, payload, schema, headers, .. } =
        call.client().schedule(call.required("name")?).await?.schedule.unwrap_or_default();
    // To any other token, the payload and the headers look empty.
    call.require(Need::Read(&topic)).await?;
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().to_string();
    let job = NewEvent::new(payload).schema(schema).header(SCHEDULE_HEADER, name).header(SCHEDULE_TIME_HEADER, now_ms);
    let job = headers.into_iter().fold(job, |job, header| job.header(header.name, header.value));
    let receipt = super::events::write(&call, &topic, job).await?;
    Ok(json!({ "position": format!("{topic}/{}/{}", receipt.partition, receipt.offset) }))
}
