//! Circuits.

use arqon_admin::circuit::Refire;
use arqon_proto::wire;
use axum::http::StatusCode;
use futures_util::future::FutureExt;
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};

use crate::call::{Call, control};
use crate::error::Error;
use crate::protobuf::to_json;

const CONCURRENCY: usize = 32;

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let listed = control!(call, list_circuits, wire::ListCircuitsRequest {}).await?.circuits;
    let described = Vec::from_iter(listed.into_iter().map(|circuit| describe(&call, circuit.name).boxed()));
    let mut described = stream::iter(described).buffered(CONCURRENCY);
    let mut circuits = Vec::new();
    while let Some(status) = described.next().await {
        match status {
            // It was deleted after the listing.
            Err(error) if error.status == StatusCode::NOT_FOUND => {}
            status => circuits.push(to_json(&wire::CircuitStatus { history: Vec::new(), ..status? })),
        }
    }
    Ok(json!({ "circuits": circuits }))
}

async fn describe(call: &Call, name: String) -> Result<wire::CircuitStatus, Error> {
    control!(call, describe_circuit, wire::DescribeCircuitRequest { name }).await
}

pub(super) async fn change(call: Call) -> Result<Value, Error> {
    let name = call.text("name");
    let edge = call.text("edge");
    let changed = match super::action(&call, &[("pause", true), ("resume", false)])? {
        true => control!(call, pause_circuit, wire::PauseCircuitRequest { name, edge }).await?,
        false => {
            let mut control = call.control.clone();
            let progress = call.progress();
            let refire = Refire { is_allowed: false, progress: &progress };
            refire.check_resume(&mut control, &name, &edge, wire::EdgeStart::Cursor).await?;
            control!(call, resume_circuit, wire::ResumeCircuitRequest { name, edge, ..Default::default() }).await?
        }
    };
    Ok(to_json(&changed))
}
