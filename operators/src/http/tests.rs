//! Tests the HTTP shim against a small worker.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use arqon_sdk::Event;
use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode, Uri},
    response::{IntoResponse, Redirect, Response},
    routing::{get, post},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    task::JoinHandle,
};

use super::{HttpShimConfig, HttpWorker};
use crate::{
    AttemptError, JobError, Operator,
    shim::{compression::compress, operator::ShimOperator},
};

type HttpOperator = ShimOperator<HttpWorker>;

const RESPONSE_LIMIT: usize = 10_000;
/// Generous timeout for operations that should succeed.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct Calls(Arc<AtomicU32>);

/// Responds as selected by the job's `ask` field.
async fn work(State(calls): State<Calls>, uri: Uri, headers: HeaderMap, body: Bytes) -> Response {
    calls.0.fetch_add(1, Ordering::SeqCst);
    if headers["content-type"] == "application/octet-stream" {
        return json!([headers["arqonbus-dtype"].to_str().unwrap(), body.to_vec()]).to_string().into_response();
    }
    let job: Value = serde_json::from_slice(&body).unwrap();
    match job["ask"].as_str().unwrap_or_default() {
        "refuse" => (StatusCode::UNPROCESSABLE_ENTITY, r#"{"error":"not a checkerboard"}"#).into_response(),
        "status" => {
            let status = StatusCode::from_u16(job["status"].as_u64().unwrap() as u16).unwrap();
            let named = |name: &'static str| job[name].as_str().map(|value| [(name, value.to_owned())]);
            match (named("date"), named("retry-after")) {
                (Some(date), Some(after)) => (status, date, after).into_response(),
                (None, Some(after)) => (status, after).into_response(),
                _ => status.into_response(),
            }
        }
        "nginx" => (StatusCode::BAD_REQUEST, "<html><title>400 The SSL certificate error</title>").into_response(),
        "login" => Redirect::to("https://login.invalid/start?token=secret").into_response(),
        "key" if headers["authorization"] != "good" => StatusCode::UNAUTHORIZED.into_response(),
        "gzip" => ([("content-encoding", "gzip")], compress("gzip", b"[1]")).into_response(),
        "crash" => (StatusCode::INTERNAL_SERVER_ERROR, "<html>Traceback</html>").into_response(),
        "sleep" => std::future::pending().await,
        "junk" => "{\"seed\":".into_response(),
        "empty" => StatusCode::OK.into_response(),
        "large" => vec![b' '; RESPONSE_LIMIT + 1].into_response(),
        "large-error" => (StatusCode::NOT_IMPLEMENTED, vec![b'x'; 1 << 20]).into_response(),
        "move" if uri.path() != "/moved" => Redirect::temporary(job["to"].as_str().unwrap()).into_response(),
        "circle" => Redirect::permanent("/distill").into_response(),
        "see-other" => Redirect::to("/moved").into_response(),
        "headers" => {
            let seen: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
            serde_json::to_string(&seen.into_iter().collect::<std::collections::BTreeMap<_, _>>())
                .unwrap()
                .into_response()
        }
        _ => format!(r#"{{"job_id":"other","seed":{{"echo":{}}},"error_rms":2.50}}"#, job["width"]).into_response(),
    }
}

/// A worker on a free port. Stops when dropped.
struct Worker {
    url: String,
    calls: Calls,
    task: JoinHandle<()>,
}

impl Worker {
    async fn start() -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn on(listener: TcpListener) -> Self {
        let url = format!("http://{}/distill", listener.local_addr().unwrap());
        let calls = Calls::default();
        let router = Router::new().route("/distill", post(work)).route("/moved", post(work));
        let router = router.route("/form", post(async || "<html>Sign in")).route("/page", get(async || "<html>"));
        let router = router.with_state(calls.clone());
        let task = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { url, calls, task }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// An address with no listener, which no other test can take in the meantime.
pub(crate) async fn free_address() -> SocketAddr {
    let listener = TcpListener::bind((arqon_test_support::own_loopback(), 0)).await.expect("a free port");
    listener.local_addr().expect("the address of a listener")
}

fn operator(url: &str, more: &str) -> HttpOperator {
    let text = format!(
        r#"
servers = ["127.0.0.1:7700"]
operator_id = "g-1"
operator_type = "genesis"
version = "1"
jobs_topic = "genesis.jobs"
url = "{url}"
max_response_bytes = {RESPONSE_LIMIT}
{more}
"#
    );
    HttpOperator::new(&HttpShimConfig::parse(&text).unwrap()).unwrap()
}

pub(crate) fn job(payload: &Value) -> Event {
    Event {
        id: [7; 16],
        topic: "genesis.jobs".into(),
        partition: 2,
        offset: 41,
        schema: "arqonbus.genesis.job.v1".into(),
        payload: payload.to_string().into(),
        ..Event::default()
    }
}

async fn failure(operator: &HttpOperator, ask: &str) -> String {
    match operator.run(&job(&json!({"job_id": "j", "ask": ask})), 1).await {
        Err(JobError::Failed(message)) => message,
        other => panic!("{ask}: {other:?}"),
    }
}

/// Expects the job to be postponed, and returns the delay.
async fn postponed(operator: &HttpOperator, payload: &Value) -> Duration {
    match operator.dispatch(&job(payload), 1, None).await {
        Err(AttemptError::Postponed { delay, .. }) => delay,
        other => panic!("{payload}: {other:?}"),
    }
}

#[tokio::test]
async fn outage_statuses_pause_leasing_and_use_no_attempts() {
    let worker = Worker::start().await;
    for status in [429, 502, 503, 520, 521, 522, 523, 525, 530] {
        let operator = operator(&worker.url, "");
        operator.ready().await;
        let before = worker.calls.0.load(Ordering::SeqCst);
        let delay = postponed(&operator, &json!({"ask": "status", "status": status})).await;
        assert!(delay >= Duration::from_millis(500) && delay < Duration::from_secs(3), "{status}: {delay:?}");
        let mut ready = std::pin::pin!(operator.ready());
        assert!(futures_util::poll!(&mut ready).is_pending(), "no more jobs are taken");
        postponed(&operator, &json!({"width": 1})).await;
        assert_eq!(worker.calls.0.load(Ordering::SeqCst), before + 1, "a job that was already leased is not sent");
        ready.await;
        operator.dispatch(&job(&json!({"width": 1})), 1, None).await.unwrap();
    }
}

#[tokio::test]
async fn a_gateway_timeout_uses_an_attempt() {
    let worker = Worker::start().await;
    for status in [504, 524] {
        let operator = operator(&worker.url, "");
        let error = operator.dispatch(&job(&json!({"ask": "status", "status": status})), 1, None).await.unwrap_err();
        assert!(!matches!(error, AttemptError::Postponed { .. }), "{status}: {error:?}");
    }
}

#[tokio::test]
async fn arrays_and_empty_payloads_reach_the_worker() {
    let worker = Worker::start().await;
    let operator = operator(&worker.url, "");
    operator.run(&Event { payload: Bytes::new(), ..job(&Value::Null) }, 1).await.unwrap();
    let mut array = Event { payload: vec![0, 255].into(), ..job(&Value::Null) };
    array.headers.insert("arqonbus-dtype".into(), "|u1".into());
    assert!(operator.run(&array, 1).await.unwrap().payload.ends_with(br#"["|u1",[0,255]]}"#));
}

#[tokio::test]
async fn retry_after_is_honoured() {
    let worker = Worker::start().await;
    for (after, date, seconds) in [
        ("7", None, 7),
        (" 120 ", None, 120),
        ("Wed, 21 Oct 2015 07:28:00 GMT", Some("Wed, 21 Oct 2015 07:27:20 GMT"), 40),
        ("Wednesday, 21-Oct-15 07:28:00 GMT", Some("Wed, 21 Oct 2015 07:27:20 GMT"), 40),
        ("999999999", None, 3_600),
    ] {
        let operator = operator(&worker.url, "");
        let mut busy = json!({"ask": "status", "status": 503, "retry-after": after});
        if let Some(date) = date {
            busy["date"] = date.into();
        }
        assert_eq!(postponed(&operator, &busy).await, Duration::from_secs(seconds), "{after}");
        let backoff = operator.outages.backoff(tokio::time::Instant::now()).unwrap();
        assert!(backoff > Duration::from_secs(seconds - 5), "{after}: {backoff:?}");
    }
    for past in ["0", "Wed, 21 Oct 2015 07:28:00 GMT", "soon", "-1"] {
        let busy = json!({"ask": "status", "status": 429, "retry-after": past});
        assert_eq!(postponed(&operator(&worker.url, ""), &busy).await, Duration::from_millis(500), "{past}");
    }
}

#[tokio::test]
async fn a_job_that_may_still_be_running_uses_an_attempt() {
    let worker = Worker::start().await;
    let operator = operator(&worker.url, "");
    let ended = operator.dispatch(&job(&json!({"ask": "status", "status": 524, "retry-after": "9"})), 1, None).await;
    let retry = JobError::retry(Duration::from_secs(9), "the worker answered 524");
    assert_eq!(ended.unwrap_err(), AttemptError::Ended(retry));
    operator.dispatch(&job(&json!({"width": 1})), 1, None).await.expect("other jobs still run");
}

#[tokio::test]
async fn an_empty_202_or_204_gives_a_null_result() {
    let worker = Worker::start().await;
    for status in [202, 204] {
        let job = job(&json!({"job_id": 7, "ask": "status", "status": status}));
        let result = operator(&worker.url, "").run(&job, 1).await.unwrap();
        assert_eq!(&result.payload[..], br#"{"job_id":7,"seed":null}"#);
    }
}

#[tokio::test]
async fn only_same_origin_redirects_are_followed() {
    let worker = Worker::start().await;
    let operator = operator(&worker.url, "headers = { authorization = \"Bearer b\" }");
    for to in ["/moved", &worker.url.replace("distill", "moved")] {
        let moved = operator.run(&job(&json!({"job_id": "j", "ask": "move", "to": to, "width": 5})), 1).await.unwrap();
        assert_eq!(&moved.payload[..], br#"{"job_id":"j","seed":{"echo":5},"error_rms":2.50}"#);
    }
    let other = Worker::start().await;
    postponed(&operator, &json!({"ask": "move", "to": other.url})).await;
    assert_eq!(other.calls.0.load(Ordering::SeqCst), 0, "the job and its headers are not sent to another origin");
    let operator = self::operator(&worker.url, "final_statuses = [303, 308]");
    assert_eq!(failure(&operator, "circle").await, "the worker answered 308");
    assert_eq!(failure(&operator, "see-other").await, "the worker answered 303");
}

#[tokio::test]
async fn the_response_becomes_the_result() {
    let worker = Worker::start().await;
    let operator = operator(&worker.url, "");
    operator.ready().await;
    let result = operator.run(&job(&json!({"job_id": "j-1", "width": 96})), 1).await.unwrap();
    assert_eq!(&result.payload[..], br#"{"job_id":"j-1","seed":{"echo":96},"error_rms":2.50}"#);
    let anonymous = operator.run(&job(&json!({"width": 1})), 1).await.unwrap();
    let anonymous: Value = serde_json::from_slice(&anonymous.payload).unwrap();
    assert_eq!(anonymous["job_id"], "07070707-0707-0707-0707-070707070707");
}

#[tokio::test]
async fn worker_errors_fail_the_job_with_a_reason() {
    let worker = Worker::start().await;
    let long_timeout = operator(&worker.url, "timeout_ms = 60000");
    let short_timeout = operator(&worker.url, "timeout_ms = 2000");
    for (ask, message) in [
        ("refuse", "the worker answered 422: not a checkerboard"),
        ("crash", "the worker answered 500"),
        ("large-error", "the worker answered 501"),
        ("sleep", "the worker did not answer within 2000 ms"),
        ("junk", "the worker's response is not JSON: "),
        ("empty", "the worker's response is not JSON: "),
        ("large", "the worker's response is larger than 10000 bytes"),
    ] {
        let found = failure(if ask == "sleep" { &short_timeout } else { &long_timeout }, ask).await;
        assert!(found.starts_with(message) && !found.contains('\n'), "{ask}: {found}");
    }
    assert_eq!(worker.calls.0.load(Ordering::SeqCst), 7, "none of them was tried twice");
}

#[tokio::test]
async fn invalid_jobs_fail_without_a_request() {
    let worker = Worker::start().await;
    let operator = operator(&worker.url, "pass_headers = [\"colour\"]");
    let good = job(&json!({}));
    for bad in [
        Event { payload: "[]".into(), ..good.clone() },
        Event { payload: "\u{0}".into(), ..good.clone() },
        Event { schema: "arqonbus.nvm.job.v1".into(), ..good.clone() },
        Event { headers: [("colour".into(), "red\r\nHost: evil".into())].into(), ..good.clone() },
    ] {
        assert!(matches!(operator.run(&bad, 1).await, Err(JobError::Failed(_))));
    }
    assert_eq!(worker.calls.0.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn requests_carry_job_metadata_and_configured_headers() {
    let worker = Worker::start().await;
    let more = "pass_headers = [\"colour\", \"shape\"]\nheaders = { authorization = \"Bearer b\", x-static = \"s\" }";
    let operator = operator(&worker.url, more);
    let mut event = job(&json!({"ask": "headers"}));
    event.traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into();
    event.headers = [("colour", "red"), ("secret", "x"), ("tracestate", "rojo=00f067aa0ba902b7")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    let result = operator.run(&event, 3).await.unwrap();
    let seen: Value = serde_json::from_slice(&result.payload).unwrap();
    let seen = &seen["seed"];
    for (name, value) in [
        ("content-type", "application/json"),
        ("traceparent", event.traceparent.as_str()),
        ("tracestate", "rojo=00f067aa0ba902b7"),
        ("x-arqon-job-topic", "genesis.jobs"),
        ("x-arqon-job-partition", "2"),
        ("x-arqon-job-offset", "41"),
        ("x-arqon-job-attempt", "3"),
        ("colour", "red"),
        ("authorization", "Bearer b"),
        ("x-static", "s"),
    ] {
        assert_eq!(seen[name], value, "{name}");
    }
    assert!(seen.get("secret").is_none() && seen.get("shape").is_none());
}

#[tokio::test]
async fn jobs_are_postponed_while_the_worker_is_unreachable() {
    let address = free_address().await;
    let operator = Arc::new(operator(&format!("http://{address}/distill"), "retries = 1\ndown_delay_ms = 1234"));
    match operator.dispatch(&job(&json!({"width": 1})), 1, None).await {
        Err(AttemptError::Postponed { delay, reason }) => {
            assert_eq!(delay, Duration::from_millis(1234));
            assert!(reason.starts_with("the worker cannot be reached: "), "{reason}");
        }
        other => panic!("{other:?}"),
    }
    let waiting = operator.clone();
    let ready = tokio::spawn(async move { waiting.ready().await });
    let watched = tokio::time::timeout(Duration::from_millis(300), async {
        while !ready.is_finished() {
            tokio::task::yield_now().await
        }
    });
    assert!(watched.await.is_err(), "not ready while the worker is unreachable");
    let worker = Worker::on(TcpListener::bind(address).await.unwrap());
    tokio::time::timeout(TIMEOUT, ready).await.expect("the worker is found").unwrap();
    assert_eq!(worker.calls.0.load(Ordering::SeqCst), 0, "a probe is not a job");
    operator.run(&job(&json!({"width": 1})), 2).await.unwrap();
}

#[tokio::test]
async fn a_worker_that_comes_up_during_the_retries_gets_the_job() {
    let address = free_address().await;
    let operator = operator(&format!("http://{address}/distill"), "retries = 10");
    let event = job(&json!({"width": 1}));
    let mut run = std::pin::pin!(operator.run(&event, 1));
    // The first attempts fail, because there is no listener yet.
    assert!(tokio::time::timeout(Duration::from_millis(250), &mut run).await.is_err());
    let _worker = Worker::on(TcpListener::bind(address).await.unwrap());
    run.await.unwrap();
}

#[tokio::test]
async fn a_dropped_connection_postpones_the_job_without_an_immediate_retry() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/distill", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        // Closes the connection before the response, and then in the middle of it.
        for part in ["", "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{"] {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 4096];
            let _ = stream.read(&mut request).await.unwrap();
            stream.write_all(part.as_bytes()).await.unwrap();
        }
        // Keep the listener open to detect a third connection.
        listener
    });
    for _ in 0..2 {
        // Use a new operator each time, since the previous one is backing off.
        match operator(&url, "retries = 3").dispatch(&job(&json!({})), 1, None).await {
            Err(AttemptError::Postponed { reason, .. }) => {
                assert!(reason.starts_with("the worker closed the"), "{reason}")
            }
            other => panic!("{other:?}"),
        }
    }
    let listener = server.await.unwrap();
    let third = tokio::time::timeout(Duration::from_millis(200), listener.accept()).await;
    assert!(third.is_err(), "a job with an unknown outcome is not resent immediately");
}

#[tokio::test]
async fn the_timeout_covers_a_slow_response_body() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/distill", listener.local_addr().unwrap());
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = [0; 4096];
        let _ = stream.read(&mut request).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
        while stream.write_all(b"1\r\n \r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let operator = operator(&url, "timeout_ms = 2000");
    let failed = tokio::time::timeout(TIMEOUT, failure(&operator, "")).await.expect("the request times out");
    assert_eq!(failed, "the worker did not answer within 2000 ms");
    server.abort();
}

#[tokio::test]
async fn a_rejected_credential_is_an_outage() {
    let worker = Worker::start().await;
    let statuses = [301, 302, 303, 401, 403, 407, 511].map(|status| json!({"ask": "status", "status": status}));
    let login_pages = ["/form", "/page"].map(|to| json!({"ask": "move", "to": to}));
    for payload in statuses.into_iter().chain(login_pages).chain([json!({"ask": "nginx"})]) {
        let operator = operator(&worker.url, "");
        postponed(&operator, &payload).await;
        assert!(operator.metrics.text().contains("arqon_operator_credential_rejected 1"), "{payload}");
    }
    let login = operator(&worker.url, "").dispatch(&job(&json!({"ask": "login"})), 1, None).await.unwrap_err();
    assert_eq!(login.to_string(), "the worker answered 303, a redirect to https://login.invalid/start");
}

#[tokio::test]
async fn work_resumes_when_the_credential_file_is_renewed() {
    let worker = Worker::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "expired").unwrap();
    let operator = operator(&worker.url, &format!("header_files = {{ authorization = {:?} }}", file.path()));
    postponed(&operator, &json!({"ask": "key"})).await;
    std::fs::write(&file, "good").unwrap();
    operator.dispatch(&job(&json!({"ask": "key"})), 1, None).await.unwrap();
    let metrics = operator.metrics.text();
    assert!(
        metrics.contains("credential_rejected 0") && metrics.contains("credential_rejections_total 1"),
        "{metrics}"
    );
}

#[tokio::test]
async fn a_job_that_is_forbidden_while_others_succeed_fails() {
    let worker = Worker::start().await;
    let forbidden = json!({"ask": "status", "status": 403});
    let failed = AttemptError::Ended(JobError::failed("the worker answered 403"));
    let strict = operator(&worker.url, "final_statuses = [403]");
    assert_eq!(strict.dispatch(&job(&forbidden), 1, None).await.unwrap_err(), failed);

    let operator = operator(&worker.url, "");
    postponed(&operator, &forbidden).await;
    operator.dispatch(&Event { id: [8; 16], ..job(&json!({})) }, 1, None).await.unwrap();
    for _ in 0..2 {
        postponed(&operator, &forbidden).await;
    }
    assert_eq!(operator.dispatch(&job(&forbidden), 1, None).await.unwrap_err(), failed);
    assert!(operator.metrics.text().contains("credential_rejected 0"));
}

#[tokio::test]
async fn a_compressed_response_is_decoded() {
    let worker = Worker::start().await;
    let result = operator(&worker.url, "").run(&job(&json!({"job_id": 7, "ask": "gzip"})), 1).await.unwrap();
    assert_eq!(&result.payload[..], br#"{"job_id":7,"seed":[1]}"#);
}
