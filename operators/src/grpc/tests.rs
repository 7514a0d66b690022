//! Tests the gRPC shim against a small service that does not know about the bus.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI32, AtomicU32, Ordering},
    },
    time::Duration,
};

use arqon_proto::provenance::REPLAY_REFUSED_HEADER;
use arqon_proto::wire::{RunRequest, RunResponse, operator_server};
use arqon_sdk::{Event, Replay};
use axum::{
    Router,
    http::{HeaderMap, Request as HttpRequest},
    routing::post,
};
use futures_util::FutureExt;
use prost::Message;
use prost_reflect::prost_types;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tonic::{
    Code, Request, Response, Status,
    body::Body,
    server::{Grpc, UnaryService},
    service::Routes,
    transport::{Certificate, Identity, Server, ServerTlsConfig, server::TcpIncoming},
};
use tonic_prost::ProstCodec;

use super::{
    GrpcShimConfig, GrpcWorker,
    wire::{HealthRequest, HealthResponse},
};
use crate::{
    AttemptError, JobError, Operator, RigKeys,
    http::tests::{free_address, job},
    shim::{
        compression::compress,
        operator::{CallError, ShimOperator, Worker as _},
    },
};

/// Generous timeout for operations that should succeed.
const TIMEOUT: Duration = Duration::from_secs(60);
const SERVING: i32 = 1;

const PROTO: &str = r#"
syntax = "proto3";
package genesis.v1;
import "google/protobuf/any.proto";
import "google/protobuf/duration.proto";
service Distiller {
  rpc Distill(Picture) returns (Seed);
  rpc Watch(Picture) returns (stream Seed);
}
message Picture { uint32 width = 1; int32 status = 2; string ask = 3; google.protobuf.Any extra = 4; }
message Seed {
  uint32 cell_px = 1; uint64 total = 2; google.protobuf.Duration took = 3; string note = 4;
  google.protobuf.Any extra = 5;
}
"#;
/// `PROTO` does not import this file.
const EXTRA_PROTO: &str = r#"syntax = "proto3"; package extra.v1; message Tag { string label = 1; }"#;

#[derive(Clone, PartialEq, prost::Message)]
struct Picture {
    #[prost(uint32, tag = "1")]
    width: u32,
    #[prost(int32, tag = "2")]
    status: i32,
    #[prost(string, tag = "3")]
    ask: String,
    #[prost(message, optional, tag = "4")]
    extra: Option<prost_types::Any>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Seed {
    #[prost(uint32, tag = "1")]
    cell_px: u32,
    #[prost(uint64, tag = "2")]
    total: u64,
    #[prost(message, optional, tag = "3")]
    took: Option<prost_types::Duration>,
    #[prost(string, tag = "4")]
    note: String,
    #[prost(message, optional, tag = "5")]
    extra: Option<prost_types::Any>,
}

/// The requests that the service received, and its health.
#[derive(Default)]
struct State {
    calls: AtomicU32,
    seen: Mutex<HeaderMap>,
    started: Notify,
    /// The `grpc.health.v1` status. 0 means that health checks are not implemented.
    health: AtomicI32,
}

#[derive(Clone)]
struct Distill(Arc<State>);

impl UnaryService<Picture> for Distill {
    type Response = Seed;
    type Future = futures_util::future::BoxFuture<'static, Result<Response<Seed>, Status>>;

    fn call(&mut self, request: Request<Picture>) -> Self::Future {
        let state = self.0.clone();
        async move {
            state.calls.fetch_add(1, Ordering::SeqCst);
            *state.seen.lock().unwrap() = request.metadata().clone().into_headers();
            state.started.notify_one();
            let picture = request.into_inner();
            if picture.status != 0 {
                let mut status = Status::new(Code::from_i32(picture.status), "not now: ä");
                if let Ok(after) = picture.ask.parse() {
                    status.metadata_mut().insert("grpc-retry-pushback-ms", after);
                }
                return Err(status);
            }
            match picture.ask.as_str() {
                "sleep" => std::future::pending().await,
                "echo" => Ok(Response::new(Seed { extra: picture.extra, ..Seed::default() })),
                url if url.contains('/') => {
                    let extra = Some(prost_types::Any { type_url: url.to_owned(), value: b"\n\x01x".to_vec() });
                    Ok(Response::new(Seed { extra, ..Seed::default() }))
                }
                "large" => Ok(Response::new(Seed { note: "x".repeat(20_000), ..Seed::default() })),
                _ => Ok(Response::new(Seed { cell_px: picture.width, total: 1 << 60, ..Seed::default() })),
            }
        }
        .boxed()
    }
}

#[derive(Clone)]
struct Check(Arc<State>);

impl UnaryService<HealthRequest> for Check {
    type Response = HealthResponse;
    type Future = std::future::Ready<Result<Response<HealthResponse>, Status>>;

    fn call(&mut self, request: Request<HealthRequest>) -> Self::Future {
        let status = self.0.health.load(Ordering::SeqCst);
        std::future::ready(match (status, request.into_inner().service.as_str()) {
            (0, _) => Err(Status::unimplemented("")),
            (_, "") => Ok(Response::new(HealthResponse { status })),
            _ => Err(Status::not_found("")),
        })
    }
}

/// The reflection version that the service supports.
#[derive(Clone, Copy, PartialEq)]
enum Reflection {
    None,
    V1,
    V1Alpha,
}

/// The descriptor set of `PROTO` and its imports.
fn descriptor_set(directory: &Path) -> Vec<u8> {
    std::fs::write(directory.join("genesis.proto"), PROTO).unwrap();
    std::fs::write(directory.join("extra.proto"), EXTRA_PROTO).unwrap();
    protox::compile(["genesis.proto", "extra.proto"], [directory]).unwrap().encode_to_vec()
}

/// A service on a free port. Stops when dropped.
struct Worker {
    address: SocketAddr,
    state: Arc<State>,
    task: JoinHandle<()>,
}

impl Worker {
    async fn start(reflection: Reflection) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").await.unwrap(), reflection, Server::builder())
    }

    fn on(listener: TcpListener, reflection: Reflection, mut server: Server) -> Self {
        let state = Arc::new(State::default());
        let distill = Distill(state.clone());
        let check = Check(state.clone());
        let routes = Routes::from(
            Router::new()
                .route(
                    "/genesis.v1.Distiller/Distill",
                    post(async move |request: HttpRequest<axum::body::Body>| {
                        let mut grpc = Grpc::new(ProstCodec::<Seed, Picture>::default());
                        grpc.unary(distill, request.map(Body::new)).await
                    }),
                )
                .route(
                    "/grpc.health.v1.Health/Check",
                    post(async move |request: HttpRequest<axum::body::Body>| {
                        let mut grpc = Grpc::new(ProstCodec::<HealthResponse, HealthRequest>::default());
                        grpc.unary(check, request.map(Body::new)).await
                    }),
                ),
        );
        let directory = tempfile::tempdir().unwrap();
        let set = descriptor_set(directory.path());
        let builder = || tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(&set);
        let v1 = (reflection == Reflection::V1).then(|| builder().build_v1().unwrap());
        let v1alpha = (reflection == Reflection::V1Alpha).then(|| builder().build_v1alpha().unwrap());
        let address = listener.local_addr().unwrap();
        let serving = server
            .add_routes(routes)
            .add_optional_service(v1)
            .add_optional_service(v1alpha)
            .serve_with_incoming(TcpIncoming::from(listener));
        Self { address, state, task: tokio::spawn(async move { serving.await.unwrap() }) }
    }

    fn calls(&self) -> u32 {
        self.state.calls.load(Ordering::SeqCst)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

type GrpcOperator = ShimOperator<GrpcWorker>;

fn config(address: SocketAddr, more: &str) -> GrpcShimConfig {
    let text = format!(
        r#"
servers = ["127.0.0.1:7700"]
operator_id = "g-1"
operator_type = "genesis"
version = "1"
jobs_topic = "genesis.jobs"
url = "http://{address}"
{more}
"#
    );
    GrpcShimConfig::parse(&text).unwrap()
}

fn operator(address: SocketAddr, more: &str) -> GrpcOperator {
    let more = format!("method = \"genesis.v1.Distiller/Distill\"\n{more}");
    GrpcOperator::new(&config(address, &more)).unwrap()
}

async fn failure(operator: &GrpcOperator, payload: &Value) -> String {
    match operator.run(&job(payload), 1).await {
        Err(JobError::Failed(message)) => message,
        other => panic!("{payload}: {other:?}"),
    }
}

#[tokio::test]
async fn the_response_becomes_the_result() {
    for reflection in [Reflection::V1, Reflection::V1Alpha] {
        let worker = Worker::start(reflection).await;
        let operator = operator(worker.address, "");
        operator.worker.check().await.unwrap();
        operator.ready().await;
        let result = operator.run(&job(&json!({"job_id": "j-1", "width": 96})), 1).await.unwrap();
        let expected = r#"{"job_id":"j-1","seed":{"cellPx":96,"total":"1152921504606846976","note":""}}"#;
        assert_eq!(std::str::from_utf8(&result.payload).unwrap(), expected);
    }
}

#[tokio::test]
async fn protobuf_payloads_are_forwarded_unchanged() {
    let worker = Worker::start(Reflection::V1).await;
    let operator = operator(worker.address, "payload = \"protobuf\"");
    let picture = Picture { width: 96, ..Picture::default() }.encode_to_vec();
    let result = operator.run(&Event { payload: picture.into(), ..job(&json!({})) }, 1).await.unwrap();
    assert_eq!(Seed::decode(result.payload).unwrap().cell_px, 96);
    let invalid_payload = failure(&operator, &json!({"width": 96})).await;
    assert!(invalid_payload.starts_with("the job's payload is not a valid genesis.v1.Picture: "), "{invalid_payload}");
    assert_eq!(worker.calls(), 1);
}

#[tokio::test]
async fn a_descriptor_file_replaces_reflection() {
    let worker = Worker::start(Reflection::None).await;
    let silent = operator(worker.address, "").worker.check().await.unwrap_err().to_string();
    assert!(silent.starts_with("method: ") && silent.contains("does not support reflection"), "{silent}");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("genesis.binpb");
    std::fs::write(&file, descriptor_set(directory.path())).unwrap();
    let operator = operator(worker.address, &format!("descriptor_file = {file:?}"));
    operator.worker.check().await.unwrap();
    operator.ready().await;
    operator.run(&job(&json!({"width": 96})), 1).await.unwrap();
}

#[tokio::test]
async fn unusable_methods_are_rejected_at_startup() {
    let worker = Worker::start(Reflection::V1).await;
    for (method, reason) in [
        (
            "method = \"genesis.v1.Distiller/Distil\"",
            "genesis.v1.Distiller has no method Distil; its methods are Distill, Watch",
        ),
        (
            "method = \"genesis.v1.Distiler/Distill\"",
            "service genesis.v1.Distiler not found; the available services are genesis.v1.Distiller",
        ),
        ("method = \"genesis.v1.Distiller/Watch\"", "genesis.v1.Distiller/Watch is a streaming method"),
        (
            "",
            "not set, and the default is unavailable: service arqonbus.v1.Operator not found; the available services are genesis.v1.Distiller",
        ),
    ] {
        let operator = GrpcOperator::new(&config(worker.address, method)).unwrap();
        let error = operator.worker.check().await.unwrap_err().to_string();
        assert!(error.starts_with(&format!("method: {reason}")), "{error}");
    }
}

#[tokio::test]
async fn the_status_determines_the_job_outcome() {
    let worker = Worker::start(Reflection::V1).await;
    for (status, after, waits) in [
        (Code::Unavailable, "", 500..3_000),
        (Code::ResourceExhausted, "", 500..3_000),
        (Code::Cancelled, "", 500..3_000),
        (Code::Unavailable, "20000", 20_000..25_000),
        (Code::ResourceExhausted, "20000", 20_000..25_000),
    ] {
        let operator = operator(worker.address, "");
        let ended = operator.dispatch(&job(&json!({"status": status as i32, "ask": after})), 1, None).await;
        let Err(AttemptError::Postponed { delay, .. }) = ended else { panic!("{status:?}: {ended:?}") };
        assert!(waits.contains(&delay.as_millis()), "{status:?}: {delay:?}");
        assert!(operator.ready().now_or_never().is_none(), "no more jobs are taken");
        assert!(operator.outages.backoff(Instant::now()).is_some());
    }
    let operator = operator(worker.address, "");
    for status in [Code::DeadlineExceeded, Code::Aborted] {
        let ended = operator.dispatch(&job(&json!({"status": status as i32})), 1, None).await;
        assert!(matches!(ended, Err(AttemptError::Ended(JobError::Retry { .. }))), "{status:?}: {ended:?}");
    }
    for (status, name) in [
        (Code::Unknown, "UNKNOWN"),
        (Code::InvalidArgument, "INVALID_ARGUMENT"),
        (Code::NotFound, "NOT_FOUND"),
        (Code::AlreadyExists, "ALREADY_EXISTS"),
        (Code::FailedPrecondition, "FAILED_PRECONDITION"),
        (Code::OutOfRange, "OUT_OF_RANGE"),
        (Code::Unimplemented, "UNIMPLEMENTED"),
        (Code::Internal, "INTERNAL"),
        (Code::DataLoss, "DATA_LOSS"),
    ] {
        let failed = failure(&operator, &json!({"status": status as i32})).await;
        assert_eq!(failed, format!("the worker answered {name}: not now: ä"));
    }
}

#[tokio::test]
async fn a_call_carries_a_deadline_and_job_metadata() {
    let worker = Worker::start(Reflection::V1).await;
    let more = "timeout_ms = 2000\nheaders = { authorization = \"Bearer b\" }\nreplays = \"also\"\nreplay_safe = true";
    let operator = operator(worker.address, more);
    let mut event = job(&json!({"ask": "sleep"}));
    event.traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".into();
    event.headers = [("tracestate".to_owned(), "rojo=00f067aa0ba902b7".to_owned())].into();
    let replay = Replay { id: "friday-1".into(), results_topic: "x".into(), effects: false };
    let ended = operator.dispatch(&event, 3, Some(&replay)).await;
    let Err(AttemptError::Ended(JobError::Retry { reason, .. })) = ended else { panic!("{ended:?}") };
    assert_eq!(reason, "the worker did not answer within 2000 ms");
    let seen = worker.state.seen.lock().unwrap().clone();
    for (name, value) in [
        ("grpc-timeout", "2000m"),
        ("traceparent", event.traceparent.as_str()),
        ("tracestate", "rojo=00f067aa0ba902b7"),
        ("x-arqon-job-topic", "genesis.jobs"),
        ("x-arqon-job-offset", "41"),
        ("x-arqon-job-attempt", "3"),
        ("x-arqon-replay", "friday-1"),
        ("authorization", "Bearer b"),
    ] {
        assert_eq!(seen[name], value, "{name}");
    }
}

#[tokio::test]
async fn replay_jobs_require_a_replay_safe_service() {
    let worker = Worker::start(Reflection::V1).await;
    let operator = operator(worker.address, "replays = \"also\"");
    let replay = Replay { id: "friday-1".into(), results_topic: "x".into(), effects: false };
    let result = operator.dispatch(&job(&json!({"width": 1})), 1, Some(&replay)).await.unwrap();
    assert!(result.headers.iter().any(|(name, _)| name == REPLAY_REFUSED_HEADER), "{result:?}");
    assert_eq!(worker.calls(), 0);
}

#[tokio::test]
async fn invalid_payloads_fail_without_a_call() {
    let worker = Worker::start(Reflection::V1).await;
    let operator = operator(worker.address, "max_response_bytes = 10000");
    for (payload, message) in [
        (json!([]), "the job's payload is not a JSON object"),
        (json!({"width": "wide"}), "the job's payload is not a valid genesis.v1.Picture: "),
        (json!({"wdth": 1}), "the job's payload is not a valid genesis.v1.Picture: unrecognized field name 'wdth'"),
    ] {
        let failed = failure(&operator, &payload).await;
        assert!(failed.starts_with(message) && !failed.contains(" at line "), "{failed}");
    }
    assert_eq!(worker.calls(), 0);
    assert_eq!(failure(&operator, &json!({"ask": "large"})).await, "the worker's response is larger than 10000 bytes");
}

#[tokio::test]
async fn a_service_that_is_not_serving_gets_no_jobs() {
    let worker = Worker::start(Reflection::V1).await;
    let operator = operator(worker.address, "down_delay_ms = 1234");
    worker.state.health.store(super::wire::NOT_SERVING, Ordering::SeqCst);
    let ended = operator.dispatch(&job(&json!({"width": 1})), 1, None).await;
    let Err(AttemptError::Postponed { delay, reason }) = ended else { panic!("{ended:?}") };
    assert_eq!(delay, Duration::from_millis(1_234));
    assert_eq!(reason, "the worker is unavailable: its health check reports NOT_SERVING");
    assert_eq!(worker.calls(), 0);
    let mut ready = std::pin::pin!(operator.ready());
    assert!(timeout(Duration::from_millis(300), &mut ready).await.is_err(), "no jobs are leased");
    worker.state.health.store(SERVING, Ordering::SeqCst);
    timeout(TIMEOUT, ready).await.expect("the health check is repeated");
    operator.run(&job(&json!({"width": 1})), 1).await.unwrap();
}

#[tokio::test]
async fn jobs_are_postponed_while_the_service_is_unreachable() {
    let address = free_address().await;
    let operator = operator(address, "retries = 0");
    operator.worker.check().await.expect("an unreachable worker does not fail startup");
    let ended = operator.dispatch(&job(&json!({"width": 1})), 1, None).await;
    assert!(matches!(ended, Err(AttemptError::Postponed { .. })), "{ended:?}");
    let mut ready = std::pin::pin!(operator.ready());
    assert!(
        timeout(Duration::from_millis(300), &mut ready).await.is_err(),
        "not ready while the worker is unreachable"
    );
    let _worker = Worker::on(TcpListener::bind(address).await.unwrap(), Reflection::V1, Server::builder());
    timeout(TIMEOUT, ready).await.expect("the service is found");
    operator.run(&job(&json!({"width": 1})), 2).await.unwrap();
}

#[tokio::test]
async fn a_job_is_postponed_when_the_connection_drops() {
    let worker = Worker::start(Reflection::V1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let front = listener.local_addr().unwrap();
    let target = worker.address;
    let state = worker.state.clone();
    // A proxy that drops the connection as soon as a job arrives.
    let proxy = tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut server = TcpStream::connect(target).await.unwrap();
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut server) => {}
                () = state.started.notified() => {}
            }
        }
    });
    let operator = operator(front, "retries = 3");
    let ended = operator.dispatch(&job(&json!({"ask": "sleep"})), 1, None).await;
    let Err(AttemptError::Postponed { reason, .. }) = ended else { panic!("{ended:?}") };
    assert!(reason.starts_with("the worker closed the connection: "), "{reason}");
    assert_eq!(worker.calls(), 1, "a job with an unknown outcome is not resent immediately");
    proxy.abort();
}

/// A service that implements `operator.proto`.
struct Upper;

#[tonic::async_trait]
impl operator_server::Operator for Upper {
    async fn run(&self, request: Request<RunRequest>) -> Result<Response<RunResponse>, Status> {
        let job = request.into_inner();
        let headers = [("attempt".to_owned(), job.attempt.to_string())].into();
        let payload = job.payload.to_ascii_uppercase().into();
        Ok(Response::new(RunResponse { payload, schema: "a.upper.v1".into(), headers }))
    }
}

#[tokio::test]
async fn the_default_service_accepts_any_payload() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = Server::builder().add_service(operator_server::OperatorServer::new(Upper));
    let server = tokio::spawn(service.serve_with_incoming(TcpIncoming::from(listener)));
    let operator = GrpcOperator::new(&config(address, "")).unwrap();
    operator.worker.check().await.expect("the default service needs no reflection");
    let result = operator.run(&Event { payload: "\0words".into(), ..job(&json!({})) }, 2).await.unwrap();
    assert_eq!((&result.payload[..], result.schema.as_str()), (&b"\0WORDS"[..], "a.upper.v1"));
    assert_eq!(result.headers, [("attempt".to_owned(), "2".to_owned())]);
    server.abort();
}

/// Generates a self-signed certificate for localhost, and writes it to `ca.pem` in a temporary directory.
fn certificate() -> (TempDir, Identity) {
    let directory = tempfile::tempdir().unwrap();
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(directory.path().join("ca.pem"), generated.cert.pem()).unwrap();
    (directory, Identity::from_pem(generated.cert.pem(), generated.signing_key.serialize_pem()))
}

#[tokio::test]
async fn tls_verifies_the_ca_and_header_files_are_reread() {
    let (directory, identity) = certificate();
    let server = Server::builder().tls_config(ServerTlsConfig::new().identity(identity)).unwrap();
    let worker = Worker::on(TcpListener::bind("127.0.0.1:0").await.unwrap(), Reflection::V1, server);
    let ca = directory.path().join("ca.pem");
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "Bearer first\n").unwrap();
    let files = format!("worker_ca_file = {ca:?}\nheader_files = {{ authorization = {secret:?} }}");
    let mut trusting = config(worker.address, &format!("method = \"genesis.v1.Distiller/Distill\"\n{files}"));
    trusting.shim.url = trusting.shim.url.replace("http:", "https:");
    let operator = GrpcOperator::new(&trusting).unwrap();
    for bearer in ["Bearer first", "Bearer second"] {
        std::fs::write(&secret, bearer).unwrap();
        operator.run(&job(&json!({"width": 1})), 1).await.unwrap();
        assert_eq!(worker.state.seen.lock().unwrap()["authorization"], bearer);
    }
    let (other, _) = certificate();
    trusting.shim.worker_ca_file = Some(other.path().join("ca.pem"));
    let operator = GrpcOperator::new(&trusting).unwrap();
    let rejected = operator.dispatch(&job(&json!({"width": 1})), 1, None).await;
    assert!(matches!(rejected, Err(AttemptError::Postponed { .. })), "{rejected:?}");
}

#[tokio::test]
async fn a_rejected_credential_is_an_outage_unless_its_status_is_final() {
    let worker = Worker::start(Reflection::V1).await;
    for (status, name) in [(Code::Unauthenticated, "UNAUTHENTICATED"), (Code::PermissionDenied, "PERMISSION_DENIED")] {
        let payload = json!({"status": status as i32});
        let waiting = operator(worker.address, "");
        let ended = waiting.dispatch(&job(&payload), 1, None).await;
        assert!(matches!(ended, Err(AttemptError::Postponed { .. })), "{name}: {ended:?}");
        assert!(waiting.metrics.text().contains("credential_rejected 1"));
        let strict = operator(worker.address, &format!("final_statuses = [{name:?}]"));
        assert_eq!(failure(&strict, &payload).await, format!("the worker answered {name}: not now: ä"));
    }
}

#[tokio::test]
async fn a_rejected_client_certificate_is_an_outage_until_its_files_are_replaced() {
    let (directory, identity) = certificate();
    let [trusted, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["shim".to_owned()]).unwrap());
    let tls = ServerTlsConfig::new().identity(identity).client_ca_root(Certificate::from_pem(trusted.cert.pem()));
    let server = Server::builder().tls_config(tls).unwrap();
    let worker = Worker::on(TcpListener::bind("127.0.0.1:0").await.unwrap(), Reflection::V1, server);
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| directory.path().join(name));
    let install = |pair: &rcgen::CertifiedKey<rcgen::KeyPair>| {
        std::fs::write(&cert, pair.cert.pem()).unwrap();
        std::fs::write(&key, pair.signing_key.serialize_pem()).unwrap();
    };
    install(&other);
    let files = format!("worker_ca_file = {ca:?}");
    let mut config = config(worker.address, &format!("method = \"genesis.v1.Distiller/Distill\"\n{files}"));
    config.shim.url = config.shim.url.replace("http:", "https:");
    (config.shim.worker_cert_file, config.shim.worker_key_file) = (Some(cert.clone()), Some(key.clone()));
    let operator = GrpcOperator::new(&config).unwrap();
    operator.worker.check().await.expect("the certificate may be renewed");
    let ended = operator.dispatch(&job(&json!({"width": 1})), 1, None).await;
    assert!(matches!(ended, Err(AttemptError::Postponed { .. })), "{ended:?}");
    install(&trusted);
    timeout(TIMEOUT, operator.ready()).await.expect("the files are read again");
    operator.run(&job(&json!({"width": 1})), 1).await.unwrap();
}

#[tokio::test]
async fn an_any_of_a_type_that_is_not_imported_is_looked_up_or_kept_as_bytes() {
    let worker = Worker::start(Reflection::V1).await;
    let extra = async |payload: Value| {
        let result = operator(worker.address, "").run(&job(&payload), 1).await.unwrap();
        let text = std::str::from_utf8(&result.payload).unwrap();
        assert_eq!(text.matches("@type").count(), 1, "{text}");
        serde_json::from_str::<Value>(text).unwrap()["seed"]["extra"].clone()
    };
    for (name, member, value) in [
        ("extra.v1.Tag", "label", "x"),
        ("google.protobuf.StringValue", "value", "x"),
        ("other.v1.Gone", "value", "CgF4"),
    ] {
        let url = format!("type.googleapis.com/{name}");
        assert_eq!(extra(json!({"ask": url})).await, json!({"@type": url, member: value}));
    }
    let tag = json!({"@type": "type.googleapis.com/extra.v1.Tag", "label": "sent"});
    assert_eq!(extra(json!({"ask": "echo", "extra": tag})).await, tag);
}

/// Serves `a.B/C`, which answers `hello` compressed with `encoding`, and denies everything else.
async fn guarded_service(encoding: &'static str) -> (SocketAddr, JoinHandle<()>) {
    let packed = compress(encoding, b"hello");
    let body = [&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat();
    let answer = post(async move || ([("grpc-status", "0"), ("grpc-encoding", encoding)], body));
    let routes = Routes::from(Router::new().route("/a.B/C", answer).fallback(async || [("grpc-status", "7")]));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = Server::builder().add_routes(routes).serve_with_incoming(TcpIncoming::from(listener));
    (address, tokio::spawn(async move { serving.await.unwrap() }))
}

#[tokio::test]
async fn denied_reflection_does_not_stop_the_start_and_compressed_answers_are_decoded() {
    for encoding in ["gzip", "deflate"] {
        let (address, server) = guarded_service(encoding).await;
        let [own, json, protobuf] = ["", "method = \"a.B/C\"", "method = \"a.B/C\"\npayload = \"protobuf\""]
            .map(|more| GrpcOperator::new(&config(address, more)).unwrap());
        for operator in [&own, &json, &protobuf] {
            operator.worker.check().await.unwrap();
        }
        own.worker.probe().await.unwrap();
        let Err(CallError::Rejected(reason)) = json.worker.probe().await else { panic!("JSON needs descriptors") };
        assert!(reason.contains("descriptor_file"), "{reason}");
        protobuf.worker.probe().await.unwrap();
        assert_eq!(protobuf.run(&job(&json!({})), 1).await.unwrap().payload, "hello");
        server.abort();
    }
}

#[tokio::test]
async fn the_silence_method_is_checked_at_startup_and_must_answer_ok() {
    let worker = Worker::start(Reflection::V1).await;
    let with_hook = async |method: &str, body: &str| {
        let mut shim = operator(worker.address, "headers.key = 'k'").worker;
        let silence_method = Some(format!("genesis.v1.Distiller/{method}"));
        let silence_body = Some(body.to_owned());
        shim.set_hook(&RigKeys { silence_method, silence_body, ..RigKeys::default() }).await.map(|()| shim)
    };
    assert_eq!(with_hook("Stop", "{}").await.err().unwrap().key, "silence_method");
    assert_eq!(with_hook("Distill", r#"{"height":1}"#).await.err().unwrap().key, "silence_body");
    with_hook("Distill", r#"{"width":1}"#).await.unwrap().silence().await.unwrap();
    let error = with_hook("Distill", r#"{"status":14}"#).await.unwrap().silence().await.unwrap_err();
    assert!(error.reason().contains("UNAVAILABLE"), "{error}");
    assert_eq!(worker.calls(), 2);
    assert_eq!(worker.state.seen.lock().unwrap()["key"], "k");
}
