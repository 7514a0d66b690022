//! Tests operators against a real in-process node.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use arqon_operators::{
    AttemptError, BatchJob, BatchOperator, BatchResults, Batching, Error, HttpShim, HttpShimConfig, JobEnd, JobError,
    JobReporter, Operator, RunOptions, current_steps, result_id, run, run_batches, run_http,
};
use arqon_proto::{Claims, EventType, TokenAlgorithm, TokenKeyPair, TokenSigner, wire};
use arqon_sdk::{Client, ConsumerOptions, Event, From, NewEvent, Options, ProducerOptions, Step};
use arqon_spine::{Config, ListenAddresses, Node};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc, oneshot, watch},
    time::timeout,
};
use wire::control_client::ControlClient;

/// Generous timeout for operations that should succeed.
const TIMEOUT: Duration = Duration::from_secs(60);
const PARTITIONS: u32 = 2;

struct Bus {
    node: Node,
    addresses: ListenAddresses,
    signer: TokenSigner,
    _directory: TempDir,
}

impl Bus {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pair = TokenKeyPair::generate().unwrap();
        std::fs::write(directory.path().join("token.pem"), &pair.public_key_pem).unwrap();
        let text = format!(
            r#"
node = 1
cluster = "test"
bootstrap = true
data = "{directory}/data"
cluster_secret = "a secret for tests of 32 bytes or more"
[listen]
client = "127.0.0.1:0"
peer = "127.0.0.1:0"
control = "127.0.0.1:0"
admin = "127.0.0.1:0"
[[auth.keys]]
algorithm = "EdDSA"
public_key_file = "{directory}/token.pem"
"#,
            directory = directory.path().display()
        );
        let node = Node::start(Config::parse(&text).unwrap()).await.unwrap();
        let ready = async {
            while node.not_ready().is_some() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, ready).await.expect("the node is ready in time");
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes()).unwrap();
        let addresses = node.addresses();
        Self { node, addresses, signer, _directory: directory }
    }

    fn token(&self, role: &str, permissions: &[&str]) -> String {
        self.token_until(now_seconds() + 600, role, permissions)
    }

    fn token_until(&self, exp: u64, role: &str, permissions: &[&str]) -> String {
        let now = now_seconds();
        let claims = Claims {
            sub: "test".into(),
            tenant_id: "acme".into(),
            aud: "arqonbus".into(),
            exp,
            iat: now,
            role: role.into(),
            permissions: permissions.iter().map(|&text| text.to_owned()).collect(),
        };
        self.signer.mint(&claims).unwrap()
    }

    fn server(&self) -> String {
        self.addresses.client.to_string()
    }

    async fn client(&self, token: String) -> Client {
        Client::connect(Options::new([self.server()], token)).await.unwrap()
    }

    async fn create(&self, topic: &str) {
        self.create_with(topic, 5).await;
    }

    async fn create_with(&self, topic: &str, attempts_max: u32) {
        let address = format!("http://{}", self.addresses.control);
        let mut control = ControlClient::connect(address).await.unwrap();
        let config = wire::TopicConfig {
            name: topic.into(),
            partitions: PARTITIONS,
            retention_ms: 3_600_000,
            attempts_max,
            ..Default::default()
        };
        let mut request = tonic::Request::new(wire::CreateTopicRequest { config: Some(config) });
        let bearer = format!("Bearer {}", self.token("admin", &[]));
        request.metadata_mut().insert("authorization", bearer.parse().unwrap());
        control.create_topic(request).await.unwrap();
    }

    /// Publishes jobs with the ids `0..count`.
    async fn publish(&self, topic: &str, count: usize, payload: impl Fn(usize) -> String) {
        let client = self.client(self.token("admin", &[])).await;
        let producer = client.producer(topic, ProducerOptions::default()).await.unwrap();
        for index in 0..count {
            let job = NewEvent::new(payload(index)).key(index.to_string()).event_type(EventType::Job);
            drop(producer.send(job).await.unwrap());
        }
        producer.flush().await.unwrap();
    }

    async fn log_of(&self, job: &wire::Cause) -> String {
        let client = self.client(self.token("admin", &[])).await;
        let mut log = client.job_at(&job.topic, job.partition, job.offset).unwrap().log(false).await.unwrap();
        let mut text = String::new();
        while let Some(report) = log.next().await.unwrap() {
            text.push_str(&report.log);
        }
        text
    }

    /// Waits for `count` results, then rereads the whole topic to check that there are no more.
    async fn results(&self, topic: &str, count: usize) -> Vec<Event> {
        let client = self.client(self.token("admin", &[])).await;
        let options = ConsumerOptions { from: From::Earliest, ..Default::default() };
        let mut consumer = client.consumer(topic, options.clone()).await.unwrap();
        for seen in 0..count {
            let next = timeout(TIMEOUT, consumer.next()).await;
            next.unwrap_or_else(|_| panic!("result {seen} of {count} comes in time")).unwrap();
        }
        let options = ConsumerOptions { stop_at_end: true, ..options };
        let mut consumer = client.consumer(topic, options).await.unwrap();
        let mut all = Vec::new();
        while let Some(event) = consumer.next().await.unwrap() {
            all.push(event);
        }
        assert_eq!(all.len(), count, "one result per job");
        all
    }
}

fn now_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
}

fn payload(event: &Event) -> String {
    String::from_utf8(event.payload.to_vec()).unwrap()
}

struct Echo;

impl Operator for Echo {
    async fn run(&self, job: &Event, attempt: u32) -> Result<NewEvent, JobError> {
        JobReporter::current().log(&format!("attempt {attempt};"));
        match payload(job).as_str() {
            "1" => Err(JobError::failed("one is refused")),
            "2" if attempt == 1 => Err(JobError::retry(Duration::from_millis(50), "not yet")),
            "3" => panic!("three"),
            "4" => std::future::pending().await,
            "5" => Ok(NewEvent::new(vec![b'x'; 2 << 20])),
            "6" => Ok(NewEvent::new("echo 6").schema("own.result.v2")),
            text => Ok(NewEvent::new(format!("echo {text}"))),
        }
    }

    fn job_timeout(&self) -> Option<Duration> {
        Some(Duration::from_millis(100))
    }
}

fn registration(id: &str) -> wire::OperatorRegistration {
    wire::OperatorRegistration {
        operator_id: id.into(),
        operator_type: "generic".into(),
        version: "1.2.3".into(),
        hardware_profile: "cpu".into(),
        stage: "staging".into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_native_operator_stores_one_result_per_job() {
    let bus = Bus::start().await;
    bus.create("echo.jobs").await;
    let token = bus.token("", &["subscribe:echo.jobs", "publish:echo.results", "execute:generic"]);
    let client = bus.client(token).await;
    let (stop, stopped) = oneshot::channel::<()>();
    let options = RunOptions { result_schema: "echo.result.v1".into(), ..RunOptions::new("echo.jobs", "echo") };
    let metrics = options.metrics.clone();
    let running = tokio::spawn(async move {
        run(&client, registration("echo-1"), options, Echo, async { stopped.await.unwrap_or_default() }).await
    });
    bus.publish("echo.jobs", 20, |index| index.to_string()).await;
    let results = bus.results("echo.results", 20).await;
    stop.send(()).unwrap();
    timeout(TIMEOUT, running).await.expect("it stops in time").unwrap().unwrap();
    assert_eq!([JobEnd::Done, JobEnd::Failed, JobEnd::Retried].map(|end| metrics.jobs(end)), [16, 4, 1]);
    assert!(metrics.text().contains("arqon_operator_jobs_total{end=\"done\"} 16"), "{}", metrics.text());
    assert_eq!((metrics.running(), metrics.not_ready()), (0, Some("not registered")));

    let by_key: BTreeMap<String, &Event> =
        results.iter().map(|result| (String::from_utf8(result.key.to_vec()).unwrap(), result)).collect();
    assert_eq!(by_key.len(), 20);
    for (key, result) in &by_key {
        let cause = result.cause.as_ref().unwrap();
        assert_eq!((cause.operator_id.as_str(), cause.operator_version.as_str()), ("echo-1", "1.2.3"));
        assert_eq!(
            (cause.topic.as_str(), cause.partition, cause.group.as_str()),
            ("echo.jobs", result.partition, "echo")
        );
        assert_eq!(result.r#type, EventType::JobResult);
        assert_eq!(&*result.schema, if key == "6" { "own.result.v2" } else { "echo.result.v1" });
        let job = Event {
            tenant_id: "acme".into(),
            topic: "echo.jobs".into(),
            partition: cause.partition,
            offset: cause.offset,
            ..Event::default()
        };
        assert_eq!(result.id, result_id(&job, "echo"), "a second run would give the same id");
        match key.as_str() {
            "1" => assert!(payload(result).contains("\"error\":\"one is refused\""), "{}", payload(result)),
            "2" => {
                assert_eq!((payload(result).as_str(), cause.attempt), ("echo 2", 2));
                assert_eq!(bus.log_of(cause).await, "attempt 1;attempt 2;");
            }
            "3" => assert!(payload(result).contains("the operator panicked: three"), "{}", payload(result)),
            "4" => assert!(payload(result).contains("did not end within 0.1 s"), "{}", payload(result)),
            "5" => assert!(payload(result).contains("the result was rejected"), "{}", payload(result)),
            other => assert_eq!(payload(result), format!("echo {other}")),
        }
    }
    bus.node.shutdown().await;
}

/// Sends a mail, saves its progress, and fails to pay in its first attempt. Lists each run of a step with its key.
struct Order(Arc<Mutex<Vec<(&'static str, String)>>>);

impl Operator for Order {
    async fn run(&self, _: &Event, attempt: u32) -> Result<NewEvent, JobError> {
        let steps = current_steps()?;
        let step = |name, outcome: Result<u32, String>| {
            let steps = steps.clone();
            async move {
                let function = |key| {
                    self.0.lock().unwrap().push((name, key));
                    std::future::ready(outcome)
                };
                steps.run(Step::new(name), &BTreeMap::from([("order", 7)]), function).await.unwrap()
            }
        };
        let mail = step("mail", Ok(attempt)).await.unwrap();
        let restored = steps.restored().await.unwrap().map(|checkpoint| payload(&checkpoint));
        if restored.is_none() {
            steps.checkpoint(NewEvent::new("mailed")).await.unwrap();
        }
        let paid = step("pay", if attempt == 1 { Err("declined".to_owned()) } else { Ok(attempt) }).await;
        let paid = paid.map_err(|reason| JobError::retry(Duration::ZERO, reason))?;
        Ok(NewEvent::new(format!("{mail} {restored:?} {paid}")))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_attempt_resumes_from_its_steps_and_its_checkpoint() {
    let bus = Bus::start().await;
    bus.create("order.jobs").await;
    let client = bus.client(bus.token("", &["subscribe:order.jobs", "publish:order.results", "execute:generic"])).await;
    bus.publish("order.jobs", 1, |_| String::new()).await;
    let runs = Arc::default();
    let options = RunOptions::new("order.jobs", "g");
    let stop = async { assert_eq!(payload(&bus.results("order.results", 1).await[0]), r#"1 Some("mailed") 2"#) };
    run(&client, registration("order-1"), options, Order(Arc::clone(&runs)), stop).await.unwrap();
    let (names, keys): (Vec<_>, Vec<_>) = runs.lock().unwrap().iter().cloned().unzip();
    assert_eq!(names, ["mail", "pay", "pay"]);
    assert!(keys[0] != keys[1] && keys[1] == keys[2], "{keys:?}");
    assert!(current_steps().is_err());
    bus.node.shutdown().await;
}

/// Lets the test finish each job, and decide when it is ready.
struct Remote {
    started: mpsc::UnboundedSender<oneshot::Sender<()>>,
    is_ready: watch::Receiver<bool>,
}

impl Operator for Remote {
    async fn run(&self, _: &Event, _: u32) -> Result<NewEvent, JobError> {
        let (finish, finished) = oneshot::channel();
        self.started.send(finish).unwrap();
        finished.await.unwrap();
        Ok(NewEvent::new("done"))
    }

    async fn ready(&self) {
        self.is_ready.clone().wait_for(|is_ready| *is_ready).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_holds_jobs_only_for_its_free_slots_and_while_it_is_ready() {
    let bus = Bus::start().await;
    bus.create("echo.jobs").await;
    bus.publish("echo.jobs", 6, |index| index.to_string()).await;
    let client = bus.client(bus.token("admin", &[])).await;
    let (started, mut starts) = mpsc::unbounded_channel();
    let ready = watch::Sender::new(true);
    let options = RunOptions { parallelism: 2, ..RunOptions::new("echo.jobs", "echo") };
    let metrics = options.metrics.clone();
    let operator = Remote { started, is_ready: ready.subscribe() };
    let script = async {
        let running = [starts.recv().await.unwrap(), starts.recv().await.unwrap()];
        assert_eq!((metrics.running(), metrics.not_ready()), (2, None));
        ready.send_replace(false);
        running.into_iter().for_each(|finish| finish.send(()).unwrap());
        let others_done = async { drop(bus.results("echo.results", 6).await) };
        let other_options = RunOptions::new("echo.jobs", "echo");
        run(&client, registration("other"), other_options, Postponing(None), others_done).await.unwrap();
        assert!(starts.is_empty());
        assert_eq!(metrics.not_ready(), Some("not taking jobs"));

        ready.send_replace(true);
        bus.publish("echo.jobs", 1, |index| index.to_string()).await;
        starts.recv().await.unwrap().send(()).unwrap();
    };
    timeout(TIMEOUT, run(&client, registration("echo-1"), options, operator, script)).await.unwrap().unwrap();
    assert_eq!(metrics.jobs(JobEnd::Done), 3, "the last job ends during the drain");
    bus.node.shutdown().await;
}

/// Job 0 makes the result list too short, and job 5 panics. Job 10 fails on its own.
struct Batched;

impl BatchOperator for Batched {
    async fn run(&self, jobs: &[BatchJob<'_>]) -> BatchResults {
        jobs.iter().for_each(|job| job.reporter().log(&format!("{};", jobs.len())));
        let result = |job: &BatchJob<'_>| match payload(job.event()).as_str() {
            "0" => None,
            "5" => panic!("five"),
            "10" => Some(Err(JobError::failed("ten"))),
            text => Some(Ok(NewEvent::new(format!("echo {text}")))),
        };
        Ok(jobs.iter().filter_map(result).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_job_of_a_batch_has_its_own_result_and_uses_one_attempt() {
    let bus = Bus::start().await;
    bus.create("echo.jobs").await;
    // Three full batches, so none waits for the linger time.
    bus.publish("echo.jobs", 12, |index| index.to_string()).await;
    let client = bus.client(bus.token("admin", &[])).await;
    let options = RunOptions::new("echo.jobs", "echo");
    let batching = Batching::new(4, TIMEOUT / 2);
    let mut results = Vec::new();
    let shutdown = async { results = bus.results("echo.results", 12).await };
    run_batches(&client, registration("echo-1"), options, batching, Batched, shutdown).await.unwrap();

    assert_eq!(results.len(), 12);
    for result in &results {
        let key = std::str::from_utf8(&result.key).unwrap();
        let cause = result.cause.as_ref().unwrap();
        let expected = match key {
            "0" => "returned 0 results for 1 jobs".to_owned(),
            "5" => "panicked: five".to_owned(),
            "10" => r#""error":"ten""#.to_owned(),
            _ => format!("echo {key}"),
        };
        assert!(payload(result).contains(&expected), "job {key}: {}", payload(result));
        assert_eq!(cause.attempt, 1, "job {key}");
        if key == "0" {
            assert_eq!(bus.log_of(cause).await, "4;1;");
        }
    }
    bus.node.shutdown().await;
}

/// Submits one job for each batch.
struct Submitting(arqon_sdk::Producer);

impl BatchOperator for Submitting {
    async fn run(&self, jobs: &[BatchJob<'_>]) -> BatchResults {
        self.0.publish(NewEvent::new(jobs.len().to_string())).await.unwrap();
        Ok(jobs.iter().map(|_| Ok(NewEvent::new("done"))).collect())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_pins_the_jobs_that_it_submits() {
    let bus = Bus::start().await;
    bus.create("echo.jobs").await;
    bus.create("next.jobs").await;
    bus.publish("echo.jobs", 2, |index| index.to_string()).await;
    let client = bus.client(bus.token("admin", &[])).await;
    let operator = Submitting(client.producer("next.jobs", ProducerOptions::default()).await.unwrap());
    let registration = wire::OperatorRegistration { app: "s".into(), version: "7".into(), ..registration("echo-1") };
    let options = RunOptions::new("echo.jobs", "echo");
    let mut steps = Vec::new();
    let shutdown = async { steps = bus.results("next.jobs", 1).await };
    run_batches(&client, registration, options, Batching::new(2, TIMEOUT / 2), operator, shutdown).await.unwrap();

    assert_eq!(payload(&steps[0]), "2");
    assert_eq!(steps[0].headers[arqon_proto::APP_VERSION_HEADER], "s@7");
    bus.node.shutdown().await;
}

/// A worker that responds to every job and signals when the first one arrives. While `open` is false, it accepts jobs
/// but does not respond.
struct HttpWorker {
    address: SocketAddr,
    posts: Arc<AtomicU32>,
    first: Arc<Notify>,
    open: tokio::sync::watch::Sender<bool>,
}

impl HttpWorker {
    async fn start(open: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let posts = Arc::<AtomicU32>::default();
        let first = Arc::<Notify>::default();
        let open = tokio::sync::watch::Sender::new(open);
        let count = posts.clone();
        let notify = first.clone();
        let gate = open.clone();
        let distill = move |body: String| {
            let count = count.clone();
            let notify = notify.clone();
            let mut gate = gate.subscribe();
            async move {
                if count.fetch_add(1, Ordering::SeqCst) == 0 {
                    notify.notify_one();
                }
                gate.wait_for(|open| *open).await.unwrap();
                body.replace("job_id", "given")
            }
        };
        let router = axum::Router::new().route("/distill", axum::routing::post(distill));
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { address, posts, first, open }
    }
}

fn shim_config(bus: &Bus, worker: SocketAddr, id: &str, more: &str) -> HttpShimConfig {
    let token = bus.token("", &["subscribe:genesis.jobs", "publish:genesis.results", "execute:genesis"]);
    let server = bus.server();
    let text = format!(
        r#"
servers = ["{server}"]
token = "{token}"
operator_id = "{id}"
operator_type = "genesis"
version = "1"
jobs_topic = "genesis.jobs"
url = "http://{worker}/distill"
lease_ms = 1000
{more}
"#
    );
    HttpShimConfig::parse(&text).unwrap()
}

fn check_seeds(results: &[Event]) {
    let mut ids: Vec<u64> = Vec::new();
    for result in results {
        let json: serde_json::Value = serde_json::from_slice(&result.payload).unwrap();
        assert_eq!(json["seed"]["given"], json["job_id"], "{json}");
        assert_eq!(&*result.schema, "arqonbus.genesis.result.v1");
        ids.push(json["job_id"].as_u64().unwrap());
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), results.len(), "every job has its own result");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_of_a_shim_that_dies_are_done_by_another() {
    let bus = Bus::start().await;
    bus.create("genesis.jobs").await;
    let held = HttpWorker::start(false).await;
    let dying = HttpShim::bind(shim_config(&bus, held.address, "g-1", "")).await.unwrap();
    // Dropping a separate runtime simulates a killed process: no job is returned to the queue.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.spawn(dying.run(std::future::pending()));
    bus.publish("genesis.jobs", 30, |index| format!("{{\"job_id\":{index}}}")).await;
    timeout(TIMEOUT, held.first.notified()).await.expect("a job reaches the first worker");
    runtime.shutdown_background();

    let worker = HttpWorker::start(true).await;
    let config = shim_config(&bus, worker.address, "g-2", "admin_listen = \"127.0.0.1:0\"");
    let shim = HttpShim::bind(config).await.unwrap();
    let admin = shim.admin_address().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(shim.run(async { stopped.await.unwrap_or_default() }));
    check_seeds(&bus.results("genesis.results", 30).await);

    // A result is readable before the shim receives the ack and counts it.
    let counted = async { while !get(admin, "/metrics").await.contains("jobs_total{end=\"done\"} 30") {} };
    timeout(TIMEOUT, counted).await.expect("all are counted");
    assert!(get(admin, "/readyz").await.starts_with("HTTP/1.1 200"));
    assert!(get(admin, "/healthz").await.contains("ok"));
    stop.send(()).unwrap();
    timeout(TIMEOUT, running).await.expect("it stops in time").unwrap().unwrap();
    assert!(TcpStream::connect(admin).await.is_err(), "the admin port is closed");
    bus.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shim_returns_large_results_if_its_queue_allows_them() {
    let bus = Bus::start().await;
    let worker = HttpWorker::start(true).await;
    bus.create("genesis.jobs").await;
    let client = bus.client(bus.token("admin", &[])).await;
    let file = bus._directory.path().join("shim.token");
    std::fs::write(&file, bus.token("admin", &[])).unwrap();
    // The first response fits the limit, but the result around it does not.
    for (is_allowed, size) in [(false, (1 << 20) - 10), (true, 1_500_000)] {
        let change = wire::QueueSettingsChange { large_payloads: Some(is_allowed), ..Default::default() };
        client.configure_queue("genesis.jobs", change).await.unwrap();
        let input = format!(r#"{{"x":"{}"}}"#, "x".repeat(size));
        let producer = client.producer("genesis.jobs", ProducerOptions::default()).await.unwrap();
        let job = producer.submit(NewEvent::new(input.clone())).await.unwrap();
        let check = async {
            let outcome = timeout(TIMEOUT, job.result()).await.unwrap().unwrap();
            let result = payload(outcome.result().unwrap());
            assert!(result.contains(if is_allowed { &input } else { "the limit is 1048576" }), "{result:.300}");
        };
        let config = shim_config(&bus, worker.address, "g-1", "");
        run_http(HttpShimConfig { token: None, token_file: Some(file.clone()), ..config }, check).await.unwrap();
    }
    bus.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shim_reloads_its_token_file() {
    let bus = Bus::start().await;
    bus.create("genesis.jobs").await;
    let worker = HttpWorker::start(true).await;
    let file = bus._directory.path().join("shim.token");
    let ends = now_seconds() + 5;
    std::fs::write(&file, bus.token_until(ends, "admin", &[])).unwrap();
    let config = shim_config(&bus, worker.address, "g-1", "");
    let shim = HttpShim::bind(HttpShimConfig { token: None, token_file: Some(file.clone()), ..config }).await.unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(shim.run(async { stopped.await.unwrap_or_default() }));
    bus.publish("genesis.jobs", 5, |index| format!("{{\"job_id\":{index}}}")).await;
    bus.results("genesis.results", 5).await;
    std::fs::write(&file, bus.token("admin", &[])).unwrap();
    // Token expiry has a resolution of one second.
    while now_seconds() <= ends + 1 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    bus.publish("genesis.jobs", 5, |index| format!("{{\"job_id\":{}}}", index + 5)).await;
    check_seeds(&bus.results("genesis.results", 10).await);
    stop.send(()).unwrap();
    timeout(TIMEOUT, running).await.expect("it stops in time").unwrap().unwrap();
    bus.node.shutdown().await;
}

/// A job's partition and offset.
type JobPosition = (u32, u64);

/// Counts how often each job was started, and records attempt numbers that do not match.
#[derive(Clone, Default)]
struct StartLog(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// Without those that an orderly stop has ended.
    starts: BTreeMap<JobPosition, u32>,
    order: Vec<JobPosition>,
    wrong: Vec<String>,
}

impl StartLog {
    fn record_start(&self, job: JobPosition, attempt: u32) {
        let Seen { starts, order, wrong } = &mut *self.0.lock().unwrap();
        order.push(job);
        let count = starts.entry(job).or_default();
        *count += 1;
        if *count != attempt {
            wrong.push(format!("start number {count} of job {job:?} has attempt number {attempt}"));
        }
    }

    fn record_stop(&self) {
        let Seen { starts, order, .. } = &mut *self.0.lock().unwrap();
        *starts.get_mut(order.last().unwrap()).unwrap() -= 1;
    }

    fn total(&self) -> usize {
        self.0.lock().unwrap().order.len()
    }
}

/// Starts each job, and finishes none until the gate opens.
struct Holding(StartLog, tokio::sync::watch::Receiver<bool>);

impl Operator for Holding {
    async fn run(&self, job: &Event, attempt: u32) -> Result<NewEvent, JobError> {
        self.0.record_start((job.partition, job.offset), attempt);
        self.1.clone().wait_for(|open| *open).await.unwrap();
        Ok(NewEvent::new("done"))
    }
}

/// The HTTP equivalent of `Holding`.
async fn holding_worker(starts: StartLog, open: tokio::sync::watch::Receiver<bool>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let distill = move |headers: axum::http::HeaderMap| {
        let starts = starts.clone();
        let mut open = open.clone();
        async move {
            let number = |name: &str| headers[name].to_str().unwrap().parse::<u64>().unwrap();
            let job = (number("x-arqon-job-partition") as u32, number("x-arqon-job-offset"));
            starts.record_start(job, number("x-arqon-job-attempt") as u32);
            open.wait_for(|open| *open).await.unwrap();
            "{}"
        }
    };
    let router = axum::Router::new().route("/distill", axum::routing::post(distill));
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    address
}

/// A deployment restarts its operators repeatedly, and kills some of them. Only a job that is running at a kill uses
/// an attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_jobs_that_run_at_a_kill_use_an_attempt() {
    let bus = Bus::start().await;
    for (kind, is_shim) in [("native", false), ("genesis", true)] {
        let topic = format!("{kind}.jobs");
        bus.create(&topic).await;
        bus.publish(&topic, 16, |index| format!("{{\"job_id\":{index}}}")).await;
        let starts = StartLog::default();
        let gate = tokio::sync::watch::Sender::new(false);
        let worker = holding_worker(starts.clone(), gate.subscribe()).await;
        let start = |stopped: oneshot::Receiver<()>| {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            let stopped = async { stopped.await.unwrap_or_default() };
            let running = if is_shim {
                let config =
                    shim_config(&bus, worker, "one-name", "drain_ms = 0\ntimeout_ms = 600000\nparallelism = 1");
                runtime.spawn(run_http(config, stopped))
            } else {
                let lease = Duration::from_secs(1);
                let options =
                    RunOptions { drain: Duration::ZERO, lease, parallelism: 1, ..RunOptions::new(&*topic, "native") };
                let operator = Holding(starts.clone(), gate.subscribe());
                let server = bus.server();
                let token = bus.token("admin", &[]);
                runtime.spawn(async move {
                    let client = Client::connect(Options::new([server], token)).await?;
                    run(&client, registration("one-name"), options, operator, stopped).await
                })
            };
            (runtime, running)
        };
        for round in 1..=8 {
            let (stop, stopped) = oneshot::channel();
            let (runtime, running) = start(stopped);
            let all_started = async {
                while starts.total() < round {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(TIMEOUT, all_started).await.expect("a restarted operator gets a job immediately");
            if round % 2 == 0 {
                stop.send(()).unwrap();
                timeout(TIMEOUT, running).await.expect("it stops in time").unwrap().unwrap();
                starts.record_stop();
            }
            // In the other rounds the operator is killed, and returns no jobs.
            runtime.shutdown_background();
        }
        gate.send_replace(true);
        let (stop, stopped) = oneshot::channel();
        let (runtime, running) = start(stopped);
        let results = bus.results(&format!("{kind}.results"), 16).await;
        stop.send(()).unwrap();
        timeout(TIMEOUT, running).await.expect("it stops in time").unwrap().unwrap();
        runtime.shutdown_background();
        let wrong = &starts.0.lock().unwrap().wrong;
        assert!(wrong.is_empty(), "{kind}: {wrong:?}");
        for result in &results {
            assert!(!payload(result).contains("DEAD_LETTERED"), "{kind}: {}", payload(result));
        }
    }
    bus.node.shutdown().await;
}

/// Postpones every job while its service is down, so that leases are always in flight.
struct Postponing(Option<Arc<Notify>>);

impl Operator for Postponing {
    async fn run(&self, _: &Event, _: u32) -> Result<NewEvent, JobError> {
        Ok(NewEvent::new("done"))
    }

    async fn dispatch(
        &self,
        job: &Event,
        attempt: u32,
        _: Option<&arqon_sdk::Replay>,
    ) -> Result<NewEvent, AttemptError> {
        let Some(tried) = &self.0 else { return Ok(self.run(job, attempt).await?) };
        tried.notify_one();
        Err(AttemptError::postponed(Duration::ZERO, "the service is down"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_stop_during_an_outage_costs_no_attempt() {
    let bus = Bus::start().await;
    bus.create_with("native.jobs", 1).await;
    bus.publish("native.jobs", 8, |index| index.to_string()).await;
    let client = bus.client(bus.token("admin", &[])).await;
    let options = || RunOptions::new("native.jobs", "native");
    for _ in 0..30 {
        let tried = Arc::new(Notify::new());
        let stopped = run(&client, registration("one"), options(), Postponing(Some(tried.clone())), tried.notified());
        timeout(TIMEOUT, stopped).await.expect("no job is left").unwrap();
    }
    let all_done = async {
        assert!(bus.results("native.results", 8).await.iter().all(|result| payload(result) == "done"));
    };
    run(&client, registration("one"), options(), Postponing(None), all_done).await.unwrap();
    bus.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_that_reach_a_worker_twice_have_one_result() {
    let bus = Bus::start().await;
    bus.create("genesis.jobs").await;
    let held = HttpWorker::start(false).await;
    let mut stops = Vec::new();
    let mut running = Vec::new();
    for id in ["g-1", "g-2"] {
        let shim = HttpShim::bind(shim_config(&bus, held.address, id, "parallelism = 8")).await.unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        stops.push(stop);
        running.push(tokio::spawn(shim.run(async { stopped.await.unwrap_or_default() })));
    }
    bus.publish("genesis.jobs", 12, |index| format!("{{\"job_id\":{index}}}")).await;
    timeout(TIMEOUT, held.first.notified()).await.expect("a job reaches the worker");
    // Abort one shim while its jobs are at the worker, so their responses are lost.
    running.remove(0).abort();
    held.open.send_replace(true);
    check_seeds(&bus.results("genesis.results", 12).await);
    assert!(held.posts.load(Ordering::SeqCst) >= 12);
    stops.remove(1).send(()).unwrap();
    timeout(TIMEOUT, running.remove(0)).await.expect("it stops in time").unwrap().unwrap();
    bus.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_errors_are_one_line_and_name_the_cause() {
    let bus = Bus::start().await;
    let worker: SocketAddr = "127.0.0.1:9".parse().unwrap();
    let failure = async |config: HttpShimConfig| -> String {
        let ended = timeout(TIMEOUT, run_http(config, std::future::pending())).await.expect("it ends in time");
        let text = ended.unwrap_err().to_string();
        assert!(!text.contains('\n'), "{text}");
        text
    };
    let text = failure(shim_config(&bus, worker, "g-1", "")).await;
    assert!(text.contains("TARGET_NOT_FOUND") && text.contains("genesis.jobs"), "{text}");

    bus.create("genesis.jobs").await;
    let mut wrong = shim_config(&bus, worker, "g-1", "");
    wrong.token = Some(arqon_operators::Secret("not.a.token".into()));
    let text = failure(wrong).await;
    assert!(text.contains("AUTHENTICATION_FAILED") && !text.contains("not.a.token"), "{text}");

    let mut wrong = shim_config(&bus, worker, "g-1", "");
    let other = bus.token("", &["subscribe:genesis.jobs", "publish:genesis.results", "execute:nvm"]);
    wrong.token = Some(arqon_operators::Secret(other));
    let text = failure(wrong).await;
    assert!(text.contains("AUTHORIZATION_DENIED") && text.contains("execute:genesis"), "{text}");

    let mut wrong = shim_config(&bus, worker, "g-1", "");
    wrong.servers = vec!["127.0.0.1:9".into()];
    let text = failure(wrong).await;
    assert!(text.contains("127.0.0.1:9"), "{text}");

    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap().into_std().unwrap();
    let address = taken.local_addr().unwrap();
    let wrong = shim_config(&bus, worker, "g-1", &format!("admin_listen = \"{address}\""));
    let error = HttpShim::bind(wrong).await.unwrap_err();
    assert!(matches!(&error, Error::Listen { .. }) && error.to_string().contains(&address.to_string()), "{error}");
    bus.node.shutdown().await;
}

/// A proxy reports outages while its worker is redeployed. One poison job crashes the worker every time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_survive_a_deploy_and_a_poison_job_is_dead_lettered() {
    const OUTAGE_STATUSES: [u16; 8] = [503, 502, 522, 521, 429, 530, 502, 503];
    const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let bus = Bus::start().await;
    bus.create_with("genesis.jobs", 1).await;
    let client = bus.client(bus.token("admin", &[])).await;
    let producer = client.producer("genesis.jobs", ProducerOptions::default()).await.unwrap();
    for number in 0..20 {
        let job = NewEvent::new(format!("{{\"job_id\":{number}}}")).event_type(EventType::Job);
        producer.publish(job.traceparent(TRACE).header("tracestate", "a=1")).await.unwrap();
    }
    let posts = AtomicU32::default();
    let distill = move |headers: axum::http::HeaderMap, body: String| {
        let post = posts.fetch_add(1, Ordering::SeqCst) as usize;
        let failure = OUTAGE_STATUSES.get(post).copied().or(body.contains(":7}").then_some(502));
        let is_first = headers["x-arqon-job-attempt"] == "1" && headers["tracestate"] == "a=1";
        let status = if is_first { failure.unwrap_or(200) } else { 400 };
        std::future::ready((axum::http::StatusCode::from_u16(status).unwrap(), "{}"))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = shim_config(&bus, listener.local_addr().unwrap(), "g-1", "");
    let distill = Arc::new(distill);
    let route = axum::routing::post(move |headers, body| distill(headers, body));
    let router = axum::Router::new().route("/distill", route);
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    let running = tokio::spawn(run_http(config, std::future::pending()));
    let results = bus.results("genesis.results", 20).await;
    let (dead_lettered, done): (Vec<_>, _) = results.iter().partition(|result| payload(result).contains("error"));
    assert!(done.iter().all(|result| result.traceparent == TRACE && result.headers["tracestate"] == "a=1"));
    let [dead_lettered] = dead_lettered[..] else { panic!("{dead_lettered:?}") };
    assert!(
        payload(dead_lettered).contains("DEAD_LETTERED") && payload(dead_lettered).contains("502"),
        "{}",
        payload(dead_lettered)
    );
    running.abort();
    bus.node.shutdown().await;
}

async fn get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shim_is_ready_only_when_it_can_take_jobs() {
    let bus = Bus::start().await;
    let worker = HttpWorker::start(true).await;
    let becomes_ready = async || {
        let shim = HttpShim::bind(shim_config(&bus, worker.address, "g-1", "")).await.unwrap();
        let metrics = shim.metrics();
        tokio::select! {
            biased;
            () = metrics.wait_ready() => true,
            _ = shim.run(std::future::pending()) => false,
        }
    };
    assert!(!timeout(TIMEOUT, becomes_ready()).await.unwrap(), "the topic is missing");
    bus.create("genesis.jobs").await;
    assert!(timeout(TIMEOUT, becomes_ready()).await.unwrap());
    bus.node.shutdown().await;
}
