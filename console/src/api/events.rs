//! Single events: publishing one, and reading it, its payload, its artifacts and its lineage.

use std::time::Duration;

use arqon_admin::trace::{EventPosition, Tree};
use arqon_proto::{quantity::parse_span, wire};
use arqon_sdk::{Artifact, ArtifactReader, ConsumerOptions, Event, From, NewEvent, Receipt};
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use futures_util::stream;
use serde_json::{Value, json};

use super::Reply;
use super::documents::{self, int64};
use crate::call::Call;
use crate::error::Error;
use crate::protobuf::to_json;

const LINEAGE_LIMIT_DEFAULT: u64 = 200;
const LINEAGE_LIMIT_MAX: u64 = 2_000;

/// `None` if the event is not written yet or no longer retained.
pub(super) async fn read(call: &Call, position: &EventPosition) -> Result<Option<Event>, Error> {
    let (from, partitions) = (From::Offset(position.offset), Some(vec![position.partition]));
    let options = ConsumerOptions {
        from,
        partitions,
        stop_at_end: true,
        bytes_max: 1,
        wait: Duration::ZERO,
        ..Default::default()
    };
    match async { call.client().consumer(&position.topic, options).await?.next().await }.await {
        Err(error) if error.code() == Some(wire::ErrorCode::OffsetOutOfRange) => Ok(None),
        event => Ok(event?.filter(|event| event.offset == position.offset)),
    }
}

async fn named(call: &Call) -> Result<Event, Error> {
    let position = call.position()?;
    let missing = || Error::not_found(format!("event {position} is not written yet, or is no longer retained"));
    read(call, &position).await?.ok_or_else(missing)
}

/// Publishes the body. The query has the key, the headers and, for a job, its options.
pub(super) async fn write(call: &Call) -> Result<Receipt, Error> {
    let mut event = NewEvent::new(call.body.clone()).key(call.text("key")).schema(call.text("schema"));
    for header in call.all("header") {
        let (name, value) = header.split_once('=').ok_or_else(|| Error::invalid("header", "expected NAME=VALUE"))?;
        event = event.header(name, value);
    }
    event = call.get("id").into_iter().fold(event, NewEvent::job_id);
    event = call.parse("delay", parse_span)?.into_iter().fold(event, NewEvent::delay);
    event = call.parse("priority", str::parse)?.into_iter().fold(event, NewEvent::priority);
    let topic = call.required("topic")?;
    let published = call.connection.producer(topic).await?.publish(event).await;
    Ok(published.inspect_err(|_| call.connection.forget_producer(topic))?)
}

pub(super) async fn publish(call: Call) -> Result<Reply, Error> {
    let Receipt { topic, partition, offset, .. } = write(&call).await?;
    Ok(Reply::Json(StatusCode::CREATED, json!({ "position": format!("{topic}/{partition}/{offset}") })))
}

pub(super) async fn get(call: Call) -> Result<Value, Error> {
    Ok(documents::event(&named(&call).await?))
}

/// Users' bytes are never served with a type that a browser would render. `name` needs no escaping.
fn download(name: &str, size: u64, body: Body) -> Reply {
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
        (header::CONTENT_LENGTH, size.to_string()),
    ];
    Reply::Download((headers, body).into_response())
}

pub(super) async fn payload(call: Call) -> Result<Reply, Error> {
    let event = named(&call).await?;
    if let Some(name) = event.headers.get(arqon_proto::LARGE_PAYLOAD_HEADER) {
        return stream_artifact(&call, name).await;
    }
    let name = format!("{}-{}-{}", event.topic, event.partition, event.offset);
    Ok(download(&name, event.payload.len() as u64, event.payload.into()))
}

pub(super) async fn artifact(call: Call) -> Result<Reply, Error> {
    stream_artifact(&call, call.required("name")?).await
}

async fn stream_artifact(call: &Call, name: &str) -> Result<Reply, Error> {
    let artifact: Artifact = name.parse().map_err(arqon_sdk::Error::from)?;
    let reader = call.client().artifact_reader(&artifact).await?;
    let size = reader.size();
    // The reader verifies the digest after the last chunk. That chunk is held back until then, so that a damaged
    // artifact never looks like a complete download.
    let chunks = stream::try_unfold((reader, 0), move |(mut reader, sent): (ArtifactReader, u64)| async move {
        let Some(chunk) = reader.next().await? else { return Ok::<_, arqon_sdk::Error>(None) };
        let sent = sent + chunk.len() as u64;
        if sent >= size {
            reader.next().await?;
        }
        Ok(Some((chunk, (reader, sent))))
    });
    Ok(download(&artifact.sha256(), size, Body::from_stream(chunks)))
}

pub(super) async fn lineage(call: Call) -> Result<Value, Error> {
    let limit = call.number("limit", 1..=LINEAGE_LIMIT_MAX)?.unwrap_or(LINEAGE_LIMIT_DEFAULT) as usize;
    named(&call).await?;
    let mut tree = Tree::read(call.client(), &call.position()?).await?;
    let effects = tree.add_effects(call.client(), &mut call.control.clone(), limit, &call.progress()).await;
    call.warnings.ok("the derived events", effects);
    let tree = tree.with_causes(call.client()).await;
    tree.notes().into_iter().for_each(|note| call.warnings.add(note));
    Ok(json!({ "root": tree_document(&tree) }))
}

fn tree_document(Tree { event, is_requested, effects, .. }: &Tree) -> Value {
    json!({
        "position": event.position.to_string(),
        "time_ms": int64(event.time_ms),
        "schema": event.schema,
        "payload_size": event.size,
        "outcome": event.outcome.map(|outcome| outcome.as_str()),
        "cause": event.cause.as_ref().map(to_json),
        "requested": is_requested,
        "effects": Vec::from_iter(effects.iter().map(tree_document)),
    })
}
