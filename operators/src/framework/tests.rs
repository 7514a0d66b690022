//! Tests the run loop against a scripted bus.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arqon_proto::{
    Record,
    wire::{self, ErrorCode},
};
use arqon_sdk::{
    Error, Event, JobScope, NewEvent, Replay,
    heartbeat::{Heartbeat, OperatorTopic, Written},
};
use futures_util::{FutureExt, future::BoxFuture};
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

use super::{
    bus::{Bus, Lease, Queue},
    run_loop::run_on,
    *,
};

/// Generous timeout for operations that should succeed.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait when checking that something does not happen.
const QUIET_PERIOD: Duration = Duration::from_millis(300);
const HEARTBEAT: Duration = Duration::from_millis(20);

fn server_error(code: ErrorCode) -> Error {
    wire::Error { code: code.into(), message: "as scripted".into(), ..Default::default() }.into()
}

/// How a lease ended.
#[derive(Debug, PartialEq)]
enum End {
    Completed(String),
    Nacked(Duration, String),
    Postponed(Duration),
    Dropped,
}

struct FakeLease {
    replay: Option<Replay>,
    event: Event,
    settled: AtomicBool,
    ends: mpsc::UnboundedSender<(u64, End)>,
    publish_errors: Mutex<VecDeque<Error>>,
    lost: watch::Receiver<bool>,
}

impl FakeLease {
    fn end(&self, end: End) {
        self.settled.store(true, Ordering::SeqCst);
        let _ = self.ends.send((self.event.offset, end));
    }
}

impl Drop for FakeLease {
    fn drop(&mut self) {
        if !self.settled.load(Ordering::SeqCst) {
            let _ = self.ends.send((self.event.offset, End::Dropped));
        }
    }
}

impl Lease for FakeLease {
    fn replay(&self) -> Option<&Replay> {
        self.replay.as_ref()
    }

    fn job(&self) -> &Event {
        &self.event
    }

    fn attempt(&self) -> u32 {
        1
    }

    async fn lost(&self) {
        if self.lost.clone().wait_for(|lost| *lost).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn complete(&self, topic: &str, result: NewEvent) -> Result<(), Error> {
        assert_eq!(topic, "echo.results");
        assert_eq!(result.id, Some(result_id(&self.event, "echo")));
        if let Some(error) = self.publish_errors.lock().unwrap().pop_front() {
            return Err(error);
        }
        self.end(End::Completed(String::from_utf8(result.payload.to_vec()).unwrap()));
        Ok(())
    }

    async fn nack(&self, delay: Duration, reason: &str) -> Result<(), Error> {
        self.end(End::Nacked(delay, reason.to_owned()));
        Ok(())
    }

    async fn postpone(&self, delay: Duration) -> Result<(), Error> {
        self.end(End::Postponed(delay));
        Ok(())
    }
}

struct FakeQueue {
    script: mpsc::UnboundedReceiver<Result<FakeLease, Error>>,
    paused: Arc<AtomicBool>,
}

impl Queue for FakeQueue {
    type Lease = FakeLease;

    async fn next(&mut self) -> Result<Vec<FakeLease>, Error> {
        self.paused.store(false, Ordering::SeqCst);
        match self.script.recv().await {
            Some(next) => next.map(|lease| vec![lease]),
            None => std::future::pending().await,
        }
    }

    fn pause(&mut self) {
        self.paused.store(true, Ordering::SeqCst);
    }
}

#[derive(Clone)]
struct FakeBus {
    announced: mpsc::UnboundedSender<Record>,
    interval: Duration,
    down: Arc<AtomicBool>,
    unknown: Arc<Mutex<Option<&'static str>>>,
}

impl OperatorTopic for FakeBus {
    fn append(&self, records: Vec<Record>) -> BoxFuture<'_, Result<Written, Error>> {
        Box::pin(async move {
            if self.down.load(Ordering::SeqCst) {
                return Err(server_error(ErrorCode::Overloaded));
            }
            records.into_iter().for_each(|record| self.announced.send(record).unwrap());
            Ok(std::future::ready(Ok(())).boxed())
        })
    }
}

impl Bus for FakeBus {
    fn heartbeat(&self) -> Arc<Heartbeat> {
        Heartbeat::new(self.clone(), self.interval)
    }

    async fn check_topic(&self, topic: &str) -> Result<(), Error> {
        match *self.unknown.lock().unwrap() {
            Some(unknown) if unknown == topic => Err(server_error(ErrorCode::TargetNotFound)),
            _ => Ok(()),
        }
    }
}

/// An operator whose behaviour is selected by the payload.
struct Scripted {
    started: mpsc::UnboundedSender<u64>,
    release: watch::Receiver<bool>,
    ready: watch::Receiver<bool>,
}

impl Operator for Scripted {
    async fn run(&self, job: &Event, _attempt: u32) -> Result<NewEvent, JobError> {
        let _ = self.started.send(job.offset);
        match std::str::from_utf8(&job.payload).unwrap() {
            "fail" => Err(JobError::failed("no such colour")),
            "retry" => Err(JobError::retry(Duration::from_secs(7), "busy")),
            "scope" | "replayed scope" => Ok(NewEvent::new(format!("{:?}", JobScope::current()))),
            "panic" => panic!("out of paint"),
            "wait" => {
                self.release.clone().wait_for(|open| *open).await.unwrap();
                Ok(NewEvent::new("waited"))
            }
            text => Ok(NewEvent::new(text.to_uppercase())),
        }
    }

    async fn dispatch(&self, job: &Event, attempt: u32, _: Option<&Replay>) -> Result<NewEvent, AttemptError> {
        if &job.payload[..] == b"closed" {
            return Err(AttemptError::postponed(Duration::from_secs(8), "the shop is closed"));
        }
        Ok(self.run(job, attempt).await?)
    }

    async fn ready(&self) {
        self.ready.clone().wait_for(|ready| *ready).await.unwrap();
    }
}

/// An operator that runs on a scripted bus.
struct Harness {
    bus: FakeBus,
    announced: mpsc::UnboundedReceiver<Record>,
    script: mpsc::UnboundedSender<Result<FakeLease, Error>>,
    paused: Arc<AtomicBool>,
    ends_sender: mpsc::UnboundedSender<(u64, End)>,
    ends: mpsc::UnboundedReceiver<(u64, End)>,
    started: mpsc::UnboundedReceiver<u64>,
    release: watch::Sender<bool>,
    ready: watch::Sender<bool>,
    lost: watch::Sender<bool>,
    metrics: Metrics,
    shutdown: oneshot::Sender<()>,
    running: JoinHandle<Result<(), crate::Error>>,
}

impl Harness {
    fn open() -> Self {
        Self::open_with(None, TIMEOUT, HEARTBEAT)
    }

    fn open_with(unknown: Option<&'static str>, drain: Duration, heartbeat: Duration) -> Self {
        let (announce, announced) = mpsc::unbounded_channel();
        let bus = FakeBus {
            announced: announce,
            interval: heartbeat,
            down: Arc::default(),
            unknown: Arc::new(Mutex::new(unknown)),
        };
        let (script, receiver) = mpsc::unbounded_channel();
        let paused = Arc::<AtomicBool>::default();
        let queue = FakeQueue { script: receiver, paused: paused.clone() };
        let (ends_sender, ends) = mpsc::unbounded_channel();
        let (starts, started) = mpsc::unbounded_channel();
        let (release, released) = watch::channel(false);
        let (ready, is_ready) = watch::channel(true);
        let lost = watch::Sender::new(false);
        let (shutdown, stopped) = oneshot::channel::<()>();
        let options = RunOptions { parallelism: 2, drain, ..RunOptions::new("echo.jobs", "echo") };
        let metrics = options.metrics.clone();
        let registration = wire::OperatorRegistration {
            operator_id: "echo-1".into(),
            operator_type: "generic".into(),
            version: "1".into(),
            hardware_profile: "cpu".into(),
            stage: "staging".into(),
            ..Default::default()
        };
        let operator = Scripted { started: starts, release: released, ready: is_ready };
        let on = bus.clone();
        let running = tokio::spawn(async move {
            let shutdown = async move { stopped.await.unwrap_or_default() };
            run_on(on, queue, registration, options, operator, shutdown).await
        });
        Self {
            bus,
            announced,
            script,
            paused,
            ends_sender,
            ends,
            started,
            release,
            ready,
            lost,
            metrics,
            shutdown,
            running,
        }
    }

    fn job(&self, offset: u64, payload: &str) {
        self.job_with(offset, payload, []);
    }

    fn job_with(&self, offset: u64, payload: &str, publish_errors: impl IntoIterator<Item = Error>) {
        let event = Event { offset, topic: "echo.jobs".into(), payload: payload.to_owned().into(), ..Event::default() };
        let replay = Replay { id: "again@1".into(), results_topic: "echo.replays.results".into(), effects: false };
        let _ = self.script.send(Ok(FakeLease {
            replay: (payload == "replayed scope").then_some(replay),
            event,
            settled: AtomicBool::new(false),
            ends: self.ends_sender.clone(),
            publish_errors: Mutex::new(publish_errors.into_iter().collect()),
            lost: self.lost.subscribe(),
        }));
    }

    async fn end(&mut self) -> (u64, End) {
        tokio::time::timeout(TIMEOUT, self.ends.recv()).await.expect("a job ends").unwrap()
    }

    /// The schema of the next announcement, and whether it deregisters the operator.
    async fn announcement(&mut self) -> (String, bool) {
        let event =
            tokio::time::timeout(TIMEOUT, self.announced.recv()).await.expect("an announcement arrives").unwrap();
        assert_eq!(&event.key[..], b"echo-1");
        let leaving = match event.schema.as_str() {
            HEARTBEAT_SCHEMA => wire::OperatorHeartbeat::decode(event.payload).unwrap().leaving,
            _ => {
                let registration = wire::OperatorRegistration::decode(event.payload).unwrap();
                assert_eq!(registration.resource_limits.unwrap().max_parallel_jobs, 2);
                false
            }
        };
        (event.schema, leaving)
    }

    async fn until_not_ready(&self, reason: Option<&str>) {
        let reached = async {
            while self.metrics.not_ready() != reason {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, reached).await.expect("readiness changes");
    }

    async fn stop(self) -> Result<(), crate::Error> {
        let _ = self.shutdown.send(());
        self.running.await.unwrap()
    }
}

fn failure(message: &str) -> End {
    End::Completed(format!("{{\"job_id\":\"00000000-0000-0000-0000-000000000000\",\"error\":\"{message}\"}}"))
}

#[tokio::test(start_paused = true)]
async fn the_operator_decides_how_each_job_ends() {
    let mut harness = Harness::open();
    for (offset, payload, end) in [
        (0, "hello", End::Completed("HELLO".into())),
        (1, "fail", failure("no such colour")),
        (2, "panic", failure("the operator panicked: out of paint")),
        (3, "retry", End::Nacked(Duration::from_secs(7), "busy".into())),
        (4, "closed", End::Postponed(Duration::from_secs(8))),
        (5, "again", End::Completed("AGAIN".into())),
    ] {
        harness.job(offset, payload);
        assert_eq!(harness.end().await, (offset, end));
    }
    let metrics = harness.metrics.clone();
    harness.stop().await.unwrap();
    assert_eq!(metrics.jobs(JobEnd::Done), 2);
    assert_eq!(metrics.jobs(JobEnd::Failed), 2);
    assert_eq!(metrics.jobs(JobEnd::Retried), 2);
    assert!(metrics.text().contains("arqon_operator_jobs_total{end=\"done\"} 2"), "{}", metrics.text());
}

#[tokio::test(start_paused = true)]
async fn parallelism_is_limited() {
    let mut harness = Harness::open();
    (0..3).for_each(|offset| harness.job(offset, "wait"));
    assert_eq!(harness.started.recv().await, Some(0));
    assert_eq!(harness.started.recv().await, Some(1));
    assert!(tokio::time::timeout(QUIET_PERIOD, harness.started.recv()).await.is_err());
    assert_eq!(harness.metrics.running(), 2);
    harness.release.send(true).unwrap();
    assert_eq!(harness.started.recv().await, Some(2));
    for _ in 0..3 {
        assert_eq!(harness.end().await.1, End::Completed("waited".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_result_fails_the_job_and_a_publish_error_returns_it() {
    let mut harness = Harness::open();
    let too_large = Error::Invalid { field: "payload".into(), reason: "has 2 bytes, the limit is 1".into() };
    harness.job_with(0, "x", [too_large]);
    assert_eq!(harness.end().await, (0, failure("the result was rejected: payload has 2 bytes, the limit is 1")));
    harness.job_with(1, "x", [server_error(ErrorCode::PolicyBlocked), server_error(ErrorCode::PolicyBlocked)]);
    assert_eq!(harness.end().await, (1, End::Dropped));
    harness.job_with(2, "x", [server_error(ErrorCode::Overloaded)]);
    assert_eq!(harness.end().await, (2, End::Dropped));
    harness.job_with(3, "x", [Error::LeaseLost]);
    assert_eq!(harness.end().await, (3, End::Dropped));
    assert_eq!(harness.metrics.jobs(JobEnd::Returned), 2);
    assert_eq!(harness.metrics.jobs(JobEnd::Lost), 1);
    harness.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_keeps_its_attempt_when_the_policy_engine_fails_on_its_result() {
    let mut harness = Harness::open();
    let refusal = arqon_proto::BatchVerdict::engine_failed("out of memory").refusal("results").unwrap();
    let delay = Duration::from_millis(refusal.retry_after_ms.into());
    harness.job_with(0, "x", [refusal.into()]);
    assert_eq!(harness.end().await, (0, End::Postponed(delay)));
    harness.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn work_whose_lease_is_lost_is_abandoned() {
    let mut harness = Harness::open();
    harness.job(0, "wait");
    assert_eq!(harness.started.recv().await, Some(0));
    harness.lost.send(true).unwrap();
    assert_eq!(harness.end().await, (0, End::Dropped));
    assert_eq!(harness.metrics.jobs(JobEnd::Lost), 1);
}

#[tokio::test(start_paused = true)]
async fn shutdown_drains_running_jobs_before_deregistering() {
    let mut harness = Harness::open();
    assert_eq!(harness.announcement().await, (REGISTRATION_SCHEMA.into(), false));
    harness.job(0, "wait");
    harness.started.recv().await;
    let release = std::mem::replace(&mut harness.release, watch::Sender::new(false));
    let mut ends = harness.ends;
    let mut announced = harness.announced;
    harness.shutdown.send(()).unwrap();
    // The queue is dropped, so leasing has stopped.
    harness.script.closed().await;
    release.send(true).unwrap();
    harness.running.await.unwrap().unwrap();
    assert_eq!(ends.recv().await, Some((0, End::Completed("waited".into()))));
    drop(harness.bus);
    let mut last = None;
    while let Some(event) = announced.recv().await {
        last = Some(event);
    }
    assert!(wire::OperatorHeartbeat::decode(last.unwrap().payload).unwrap().leaving);
}

#[tokio::test(start_paused = true)]
async fn shutdown_returns_jobs_that_outlast_the_drain_time() {
    let mut harness = Harness::open_with(None, QUIET_PERIOD, HEARTBEAT);
    harness.job(0, "wait");
    harness.started.recv().await;
    let started = tokio::time::Instant::now();
    let mut ends = harness.ends;
    let script = harness.script.clone();
    harness.shutdown.send(()).unwrap();
    harness.running.await.unwrap().unwrap();
    let nacked = End::Nacked(Duration::ZERO, "its operator stopped".into());
    assert_eq!(ends.recv().await, Some((0, nacked)));
    assert!(started.elapsed() >= QUIET_PERIOD, "the drain time");
    assert!(script.is_closed(), "no more jobs are leased");
    assert_eq!(harness.metrics.not_ready(), Some("not taking jobs"));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_operator_registers_again() {
    // The interval is long enough that no heartbeat interferes.
    let mut harness = Harness::open_with(None, TIMEOUT, 2 * TIMEOUT);
    assert_eq!(harness.announcement().await.0, REGISTRATION_SCHEMA);
    for _ in 0..6 {
        harness.script.send(Err(server_error(ErrorCode::TargetNotFound))).map_err(|_| ()).unwrap();
    }
    harness.job(0, "still here");
    assert_eq!(harness.announcement().await.0, REGISTRATION_SCHEMA);
    assert_eq!(harness.end().await, (0, End::Completed("STILL HERE".into())));
    harness.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn permanent_errors_stop_the_operator() {
    let harness = Harness::open_with(Some("echo.results"), TIMEOUT, HEARTBEAT);
    assert!(harness.running.await.unwrap().unwrap_err().to_string().contains("TARGET_NOT_FOUND"));

    let harness = Harness::open();
    harness.script.send(Err(server_error(ErrorCode::AuthorizationDenied))).map_err(|_| ()).unwrap();
    assert!(harness.running.await.unwrap().unwrap_err().to_string().contains("AUTHORIZATION_DENIED"));

    let harness = Harness::open();
    harness.job_with(0, "x", [server_error(ErrorCode::AuthorizationDenied)]);
    assert!(harness.running.await.unwrap().unwrap_err().to_string().contains("AUTHORIZATION_DENIED"));

    let mut harness = Harness::open();
    harness.announcement().await;
    *harness.bus.unknown.lock().unwrap() = Some("echo.jobs");
    harness.script.send(Err(server_error(ErrorCode::TargetNotFound))).map_err(|_| ()).unwrap();
    assert!(harness.running.await.unwrap().unwrap_err().to_string().contains("TARGET_NOT_FOUND"));
}

#[tokio::test(start_paused = true)]
async fn transient_errors_are_retried() {
    let mut harness = Harness::open();
    for code in [ErrorCode::Overloaded, ErrorCode::InternalError, ErrorCode::NotLeader] {
        harness.script.send(Err(server_error(code))).map_err(|_| ()).unwrap();
    }
    harness.job(0, "after");
    assert_eq!(harness.end().await, (0, End::Completed("AFTER".into())));
}

#[tokio::test(start_paused = true)]
async fn a_failed_heartbeat_is_followed_by_a_registration() {
    let mut harness = Harness::open();
    assert_eq!(harness.announcement().await.0, REGISTRATION_SCHEMA);
    for _ in 0..3 {
        assert_eq!(harness.announcement().await.0, HEARTBEAT_SCHEMA);
    }
    harness.bus.down.store(true, Ordering::SeqCst);
    harness.until_not_ready(Some("not registered")).await;
    while harness.announced.try_recv().is_ok() {}
    harness.bus.down.store(false, Ordering::SeqCst);
    assert_eq!(harness.announcement().await.0, REGISTRATION_SCHEMA);
    assert_eq!(harness.announcement().await.0, HEARTBEAT_SCHEMA);
    harness.until_not_ready(None).await;
    let mut later = Vec::new();
    for _ in 0..13 {
        later.push(harness.announcement().await.0);
    }
    assert!(later.iter().any(|schema| schema == REGISTRATION_SCHEMA), "repeated for nodes that never saw it");
}

#[tokio::test(start_paused = true)]
async fn an_operator_that_is_not_ready_holds_no_jobs() {
    let mut harness = Harness::open();
    harness.job(0, "first");
    harness.end().await;
    harness.ready.send(false).unwrap();
    // The lease request for this job was already pending.
    harness.job(1, "second");
    harness.end().await;
    harness.job(2, "third");
    assert!(tokio::time::timeout(QUIET_PERIOD, harness.ends.recv()).await.is_err());
    assert!(harness.paused.load(Ordering::SeqCst));
    assert_eq!(harness.metrics.not_ready(), Some("not taking jobs"));
    harness.ready.send(true).unwrap();
    assert_eq!(harness.end().await, (2, End::Completed("THIRD".into())));
}

#[tokio::test]
async fn a_handler_runs_in_the_scope_of_its_job() {
    let mut harness = Harness::open();
    for (offset, payload, scope) in [(0, "replayed scope", "ReplayWithoutEffects"), (1, "scope", "Live")] {
        harness.job(offset, payload);
        assert_eq!(harness.end().await, (offset, End::Completed(scope.into())));
    }
}

#[tokio::test]
async fn work_that_exceeds_its_timeout_fails() {
    let endless = std::future::pending::<Result<(), JobError>>();
    let ended = super::handler::within(Some(Duration::from_millis(1)), endless).await;
    assert_eq!(ended, Err(JobError::failed("the operator did not end within 0.001 s")));
}
