//! A job's events as server-sent events.

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use arqon_proto::{Need, provenance::ITEMS_HEADER, wire};
use arqon_sdk::{EventsPosition, JobEvent, JobEventKind, JobEvents, JobOutcome};
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use super::{Reply, documents, events, jobs};
use crate::call::Call;
use crate::error::Error;
use crate::protobuf::to_json;
use crate::server::{CONNECTION_COUNT_MAX, EVENT_STREAM};

/// Each stream occupies a connection, and the other half stays free for requests.
const STREAM_COUNT_MAX: usize = CONNECTION_COUNT_MAX / 2;
static STREAM_PERMITS: Semaphore = Semaphore::const_new(STREAM_COUNT_MAX);
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Browsers ignore a message without data. The first one makes proxies pass on the response's head.
const KEEP_ALIVE: &str = ":\n\n";

pub(super) async fn follow(call: Call) -> Result<Reply, Error> {
    let after = resumed_after(&call)?;
    if after.as_ref().is_some_and(EventsPosition::is_end) {
        return Ok(Reply::Download(StatusCode::NO_CONTENT.into_response()));
    }
    let permit = STREAM_PERMITS.try_acquire().map_err(|_| {
        let message = format!("the console serves {STREAM_COUNT_MAX} event streams, which is its limit; retry later");
        Error::with_code("RATE_LIMIT_EXCEEDED", message)
    })?;
    let job = jobs::named(&call)?;
    job.describe().await?;
    let results_topic = call.client().describe_topic(job.location().0).await?.results_topic;
    if !results_topic.is_empty() {
        call.require(Need::Read(&results_topic)).await?;
    }

    let call = Arc::new(call);
    let follower =
        Follower { events: job.events(after), interruption: interruption(call.clone()).boxed(), call, _permit: permit };
    let body = stream::iter([KEEP_ALIVE.to_owned()]).chain(stream::unfold(Some(follower), |follower| async {
        let mut follower = follower?;
        match follower.next_message().await {
            Ok(message) => Some((message?, Some(follower))),
            Err(error) => Some((message("failure", None, error.document()), None)),
        }
    }));
    let headers = [
        (header::CONTENT_TYPE, EVENT_STREAM),
        (header::CACHE_CONTROL, "no-store, no-transform"),
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok(Reply::Download((headers, Body::from_stream(body.map(Ok::<_, Infallible>))).into_response()))
}

/// A browser that reconnects repeats the query, so the header takes precedence.
fn resumed_after(call: &Call) -> Result<Option<EventsPosition>, Error> {
    let (name, id) = match call.headers.get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => ("Last-Event-ID", Some(id.to_str().unwrap_or_default())),
        None => ("after", call.get("after")),
    };
    id.map(|id| id.parse().map_err(|_| Error::invalid(name, "is not the id of a job's event"))).transpose()
}

/// Returns when the console stops, and fails when the nodes reject the token. An outage does neither.
async fn interruption(call: Arc<Call>) -> Result<(), Error> {
    let checks = async {
        loop {
            sleep(TOKEN_CHECK_INTERVAL).await;
            match call.nodes.authenticate(&call.token).await {
                Err(error) if error.status == StatusCode::UNAUTHORIZED => return Err(error),
                // Marks the token's client as in use, so that later requests share it.
                _ => _ = call.nodes.connection(&call.token),
            }
        }
    };
    tokio::select! {
        rejected = checks => rejected,
        () = call.stopped() => Ok(()),
    }
}

struct Follower {
    call: Arc<Call>,
    events: JobEvents,
    interruption: BoxFuture<'static, Result<(), Error>>,
    _permit: SemaphorePermit<'static>,
}

impl Follower {
    async fn next_message(&mut self) -> Result<Option<String>, Error> {
        let event = tokio::select! {
            biased;
            interrupted = &mut self.interruption => return interrupted.map(|()| None),
            event = self.events.next() => event?,
            () = sleep(KEEP_ALIVE_INTERVAL) => return Ok(Some(KEEP_ALIVE.to_owned())),
        };
        match event {
            Some(event) => messages(&self.call, event).await.map(Some),
            None => Ok(None),
        }
    }
}

fn message(name: &str, id: Option<&EventsPosition>, data: impl Display) -> String {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    // Some clients split lines at these too. In JSON they occur only inside strings.
    let data =
        data.to_string().replace('\u{85}', r"\u0085").replace('\u{2028}', r"\u2028").replace('\u{2029}', r"\u2029");
    format!("{id}event: {name}\ndata: {data}\n\n")
}

async fn messages(call: &Call, JobEvent { position, kind }: JobEvent) -> Result<String, Error> {
    let (topic, partition, offset) = position.step();
    let job = Value::from(format!("{topic}/{partition}/{offset}"));
    let id = Some(&position);
    Ok(match kind {
        JobEventKind::Job => message("job", id, json!({ "job": job })),
        JobEventKind::Restart => message("restart", id, json!({ "job": job })),
        JobEventKind::Report(report) => report_messages(&report, &job, &position),
        JobEventKind::Item(item) => {
            serde_json::from_slice::<Value>(&item)
                .map_err(|error| Error::with_code("BAD_DATA", format!("an item of {job} is not JSON: {error}")))?;
            // The worker's own text keeps the precision of numbers and the order of members.
            let item = String::from_utf8_lossy(&item).replace(['\r', '\n'], " ");
            message("item", id, format_args!(r#"{{"job":{job},"item":{item}}}"#))
        }
        JobEventKind::End(outcome) => {
            let (state, mut result) = match outcome {
                JobOutcome::Result(result) => (wire::JobState::Done, Some(*result)),
                JobOutcome::Settled => (wire::JobState::Done, None),
                JobOutcome::Gone => (wire::JobState::Gone, None),
            };
            // The reader has the items already.
            if let Some(result) = result.as_mut().filter(|result| !result.headers.contains_key(ITEMS_HEADER)) {
                events::load_payload(call, result).await;
            }
            let state = jobs::state_name(state, result.as_ref());
            message("end", id, json!({ "job": job, "state": state, "result": result.as_ref().map(documents::event) }))
        }
    })
}

/// Only the last message has the id, so a client that resumes between the two loses neither.
fn report_messages(report: &wire::JobReport, job: &Value, id: &EventsPosition) -> String {
    let message = |name, id, mut data: Value| {
        data["job"] = job.clone();
        data["group"] = report.group.as_str().into();
        data["attempt"] = report.attempt.into();
        data["worker"] = report.worker.as_str().into();
        data["time_ms"] = documents::int64(report.time_ms);
        message(name, id, data)
    };
    let log = (!report.log.is_empty() || report.log_full).then(|| {
        message("log", report.progress.is_none().then_some(id), json!({ "text": report.log, "full": report.log_full }))
    });
    let progress = report.progress.as_ref().map(|progress| message("progress", Some(id), to_json(progress)));
    log.into_iter().chain(progress).collect()
}
