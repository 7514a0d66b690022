//! Single events: publishing one, and reading it, its payload, its artifacts and its lineage.

use std::time::{Duration, SystemTime};

use arqon_admin::trace::{EventPosition, Tree};
use arqon_admin::{is_packed, parse_time, payload_within};
use arqon_proto::limits::HEADER_VALUE_SIZE_MAX;
use arqon_proto::{JOB_ID_HEADER, JOB_OPTIONS, JobOption, quantity::parse_span, wire};
use arqon_sdk::{
    Artifact, ArtifactReader, Consumer, ConsumerOptions, Event, From, LARGE_PAYLOAD_SIZE_MAX, NewEvent, Receipt,
};
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::stream;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::Reply;
use super::documents::{self, int64};
use crate::call::Call;
use crate::error::Error;
use crate::protobuf::to_json;

const LINEAGE_LIMIT_DEFAULT: u64 = 200;
const LINEAGE_LIMIT_MAX: u64 = 2_000;
/// A larger payload is not put into a JSON document.
const INLINE_SIZE_MAX: u64 = 8 << 20;
/// A packed payload has at most this many times the size of its JSON: eight bytes for `0,`.
const PACKED_RATIO_MAX: u64 = 4;

/// One for each packed payload that is being expanded.
static EXPANSION_PERMITS: Semaphore = Semaphore::const_new(2);
/// One for each MiB of JSON that clients have yet to read.
static DOWNLOAD_PERMITS: Semaphore = Semaphore::const_new(2 << 10);

struct Unpacked {
    json: Bytes,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Unpacked {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// Reads a partition from `offset` to its current end, without loading large payloads.
pub(super) async fn consumer(
    call: &Call,
    topic: &str,
    partition: u32,
    offset: u64,
    bytes_max: u32,
) -> Result<Consumer, Error> {
    let from = From::Offset(offset);
    let partitions = Some(vec![partition]);
    let wait = Duration::ZERO;
    let options = ConsumerOptions { from, partitions, stop_at_end: true, bytes_max, wait, ..Default::default() };
    Ok(call.client().consumer(topic, options).await?.with_payload_references())
}

/// `None` if the next event is not written yet or no longer retained.
pub(super) async fn next(consumer: &mut Consumer) -> Result<Option<Event>, Error> {
    match consumer.next().await {
        Err(error) if error.code() == Some(wire::ErrorCode::OffsetOutOfRange) => Ok(None),
        event => Ok(event?),
    }
}

/// `None` if the event is not written yet or no longer retained.
pub(super) async fn read(call: &Call, position: &EventPosition) -> Result<Option<Event>, Error> {
    let mut consumer = consumer(call, &position.topic, position.partition, position.offset, 1).await?;
    Ok(next(&mut consumer).await?.filter(|event| event.offset == position.offset))
}

/// Loads a large payload, or adds a warning that says why the event has only its reference.
pub(super) async fn load_payload(call: &Call, event: &mut Event) {
    let Some(name) = event.payload_reference() else { return };
    let load = async {
        let size = call.client().artifact_reader(&name.parse().map_err(arqon_sdk::Error::from)?).await?.size();
        let may_fit = size <= INLINE_SIZE_MAX
            || (size <= PACKED_RATIO_MAX * INLINE_SIZE_MAX && is_packed(call.client(), event).await?);
        let payload = if may_fit { payload_within(call.client(), event, INLINE_SIZE_MAX).await? } else { None };
        payload.ok_or_else(|| {
            let path = format!("topics/{}/events/{}/{}/payload", event.topic, event.partition, event.offset);
            Error::with_code("FAILED", format!("it has more than {INLINE_SIZE_MAX} bytes; download it from {path}"))
        })
    };
    event.payload = call.warnings.ok("the large payload", load.await).unwrap_or_default();
}

async fn named(call: &Call) -> Result<Event, Error> {
    let position = call.position()?;
    if let Some(event) = read(call, &position).await? {
        return Ok(event);
    }
    let reason = position.why_missing(call.client(), "is not written yet, or is no longer retained").await;
    Err(Error::not_found(format!("event {position} {reason}")))
}

/// Takes the body as a payload. The query has the key, the headers and, for a job, its options.
pub(super) fn take_event(call: &mut Call) -> Result<NewEvent, Error> {
    let mut event = NewEvent::new(std::mem::take(&mut call.body)).key(call.text("key")).schema(call.text("schema"));
    for header in call.all("header") {
        let (name, value) = header.split_once('=').ok_or_else(|| Error::invalid("header", "expected NAME=VALUE"))?;
        event = event.header(name, value);
    }
    JOB_OPTIONS.iter().try_fold(with_trace_context(call, event), |job, spec| with_option(call, job, spec.option))
}

fn has_header(event: &NewEvent, wanted: &str) -> bool {
    event.headers.iter().any(|(name, _)| name == wanted)
}

/// Continues the request's W3C trace, unless the query names another. A context that cannot be stored is ignored.
fn with_trace_context(call: &Call, event: NewEvent) -> NewEvent {
    let text = |name: &str| {
        let value = call.headers.get(name)?.to_str().ok()?;
        (value.len() <= HEADER_VALUE_SIZE_MAX && !has_header(&event, name)).then_some(value)
    };
    match (text("traceparent"), text("tracestate")) {
        (Some(parent), Some(state)) => event.traceparent(parent).header("tracestate", state),
        (Some(parent), None) => event.traceparent(parent),
        (None, _) => event,
    }
}

/// The request's `Idempotency-Key` is the job's id. The query may repeat it, but not name another.
fn with_idempotency_key(call: &Call, job: NewEvent) -> Result<NewEvent, Error> {
    let Some(key) = call.headers.get("idempotency-key") else { return Ok(job) };
    let key = str::from_utf8(key.as_bytes()).map_err(|error| Error::invalid("Idempotency-Key", error))?;
    // The standard quotes the key, and most clients do not.
    let key = key.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(key);
    if let Some((_, id)) = job.headers.iter().find(|(name, id)| name == JOB_ID_HEADER && id != key) {
        let problem = format!("{key:?} differs from the job id {id:?} in the query; send only one of them");
        return Err(Error::invalid("Idempotency-Key", problem));
    }
    Ok(job.job_id(key))
}

fn with_option(call: &Call, job: NewEvent, option: JobOption) -> Result<NewEvent, Error> {
    Ok(match option {
        JobOption::Delay => call.parse("delay", parse_span)?.into_iter().fold(job, NewEvent::delay),
        JobOption::Due => call.parse("due", parse_timestamp)?.into_iter().fold(job, NewEvent::due),
        JobOption::Ttl => call.parse("ttl", parse_span)?.into_iter().fold(job, NewEvent::time_to_live),
        JobOption::Expires => call.parse("expires", parse_timestamp)?.into_iter().fold(job, NewEvent::expires),
        JobOption::Priority => call.parse("priority", str::parse)?.into_iter().fold(job, NewEvent::priority),
        JobOption::Id => call.get("id").into_iter().fold(job, NewEvent::job_id),
        JobOption::FairnessKey => call.get("fairness_key").into_iter().fold(job, NewEvent::fairness_key),
        JobOption::InOrder if call.flag("in_order")? => job.in_order(),
        JobOption::Needs if call.get("needs").is_some() => job.needs(call.all("needs")),
        JobOption::InOrder
        | JobOption::Needs
        | JobOption::After
        | JobOption::AfterTimeout
        | JobOption::RetryOf
        | JobOption::RerunSteps
        | JobOption::AppVersion => job,
    })
}

fn parse_timestamp(text: &str) -> Result<SystemTime, &'static str> {
    parse_time(text).map_err(|_| "expected a timestamp such as 2031-05-01T12:00:00Z, or Unix milliseconds")
}

pub(super) async fn write(call: &Call, topic: &str, event: NewEvent) -> Result<Receipt, Error> {
    let producer = call.connection.producer(topic).await?;
    let event = if producer.takes_jobs() { with_idempotency_key(call, event)? } else { event };
    let published = producer.publish(event).await;
    Ok(published.inspect_err(|_| call.connection.forget_producer(topic))?)
}

pub(super) async fn publish(mut call: Call) -> Result<Reply, Error> {
    let event = take_event(&mut call)?;
    let topic = call.required("topic")?;
    let (receipts, warning) = if call.flag("tombstone")? {
        if !event.payload.is_empty() {
            return Err(Error::invalid("tombstone", "the payload must be empty"));
        }
        arqon_admin::tombstone::publish(call.client(), topic, event.header(arqon_sdk::TOMBSTONE_HEADER, "true")).await?
    } else {
        (vec![write(&call, topic, event).await?], None)
    };
    let Receipt { topic, partition, offset, .. } = &receipts[0];
    warning.iter().for_each(|warning| call.warnings.add(warning));
    Ok(Reply::Json(StatusCode::CREATED, json!({ "position": format!("{topic}/{partition}/{offset}") })))
}

pub(super) async fn get(call: Call) -> Result<Value, Error> {
    let mut event = named(&call).await?;
    load_payload(&call, &mut event).await;
    Ok(documents::event(&event))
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
    let payload = match event.payload_reference() {
        Some(_) if is_packed(call.client(), &event).await? => unpack(&call, &event).await?,
        Some(name) => return stream_artifact(&call, name).await,
        None => event.payload,
    };
    let name = format!("{}-{}-{}", event.topic, event.partition, event.offset);
    Ok(download(&name, payload.len() as u64, payload.into()))
}

/// The JSON of a packed payload. It holds a permit until it is dropped.
async fn unpack(call: &Call, event: &Event) -> Result<Bytes, Error> {
    let _expanding = EXPANSION_PERMITS.acquire().await;
    let json = payload_within(call.client(), event, LARGE_PAYLOAD_SIZE_MAX).await?.ok_or_else(|| {
        let problem = format!("the payload has more than {LARGE_PAYLOAD_SIZE_MAX} bytes as JSON; read it with Python");
        Error::with_code("FAILED", problem)
    })?;
    let permit = DOWNLOAD_PERMITS.try_acquire_many(json.len().div_ceil(1 << 20) as u32).map_err(|_| {
        Error::with_code("RATE_LIMIT_EXCEEDED", "other downloads of packed payloads hold 2 GiB of memory; retry later")
    })?;
    Ok(Bytes::from_owner(Unpacked { json, _permit: permit }))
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
        "parent": event.parent.as_ref().map(|parent| parent.position.to_string()),
        "requested": is_requested,
        "effects": Vec::from_iter(effects.iter().map(tree_document)),
    })
}
