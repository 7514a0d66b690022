//! Releases of an app: which version gets which job, and when the old one can stop.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use arqon_proto::{
    APP_VERSION_HEADER, OPERATOR_TOPIC,
    operator::REGISTRATION_SCHEMA,
    wire::{self, AppChange, AppPhase, ChangeAppRequest, LiveJobs, WorkReplays, frame::Body},
};
use arqon_sdk::{NewEvent, Options, ProducerOptions};
use arqon_test_cluster::{Client, Cluster, authorized, batch_of, until};
use bytes::Bytes;
use prost::Message;

/// A task and a version. Only version 1 takes live jobs without a promotion.
type Worker = (&'static str, &'static str);

const A1: Worker = ("a", "1");
const A2: Worker = ("a", "2");
const A3: Worker = ("a", "3");
const B1: Worker = ("b", "1");
const B2: Worker = ("b", "2");

fn work((task, version): Worker) -> wire::Work {
    let replays = if version == "1" { WorkReplays::None } else { WorkReplays::Only };
    wire::Work {
        topic: format!("{task}.jobs"),
        group: "g".into(),
        worker: format!("{task}-{version}"),
        operator_id: format!("{task}-{version}"),
        jobs_max: 1,
        lease_ms: 600_000,
        replays: replays.into(),
        ..Default::default()
    }
}

fn registration(worker: Worker) -> Bytes {
    let wire::Work { topic, group, operator_id, .. } = work(worker);
    let registration = wire::OperatorRegistration {
        operator_id,
        operator_type: worker.0.into(),
        version: worker.1.into(),
        app: "search".into(),
        app_queues: vec![wire::AppQueue { topic, group }],
        ..Default::default()
    };
    registration.encode_to_vec().into()
}

/// A change of version 2.
fn request(change: AppChange, topics: &[&str]) -> ChangeAppRequest {
    let queues = topics.iter().map(|topic| wire::Promotion { topic: (*topic).into(), ..Default::default() }).collect();
    ChangeAppRequest { app: "search".into(), version: "2".into(), change: change.into(), queues, ..Default::default() }
}

fn step(name: &'static str, version: &str) -> NewEvent {
    NewEvent::new(name).header(APP_VERSION_HEADER, format!("search@{version}"))
}

/// One node with the queues and workers of the app `search`.
struct App {
    cluster: Cluster,
    client: Client,
    workers: Vec<Worker>,
}

impl App {
    async fn start(workers: &[Worker]) -> Self {
        let cluster = Cluster::start(1).await;
        for topic in ["a.jobs", "b.jobs"] {
            cluster.create(0, topic, 1).await.unwrap();
        }
        let client = cluster.connect(0, &cluster.admin()).await;
        let mut app = Self { cluster, client, workers: workers.to_vec() };
        for &worker in workers {
            app.gets_nothing(worker, if worker.1 == "1" { LiveJobs::All } else { LiveJobs::NotPromoted }).await;
        }
        app
    }

    /// Stands in for the heartbeats. The callers repeat it.
    async fn register(&mut self) {
        let batch = batch_of(REGISTRATION_SCHEMA, self.workers.iter().copied().map(registration), None);
        self.client.produce(OPERATOR_TOPIC, 0, batch).await.ok();
    }

    async fn sdk(&self) -> arqon_sdk::Client {
        let options = Options::new([self.cluster.addresses[0].client.to_string()], self.cluster.admin());
        arqon_sdk::Client::connect(options).await.unwrap()
    }

    async fn submit(&self, topic: &str, job: NewEvent) {
        self.sdk().await.producer(topic, ProducerOptions::default()).await.unwrap().submit(job).await.unwrap();
    }

    async fn poll_until(
        &mut self,
        work: wire::Work,
        is_done: impl Fn(&wire::Leased) -> bool,
    ) -> (wire::Leased, Vec<String>) {
        let mut response = None;
        until(&format!("{} gets its response", work.worker), async || {
            self.register().await;
            response = self.client.work(work.clone()).await.ok();
            response.as_ref().is_some_and(|(leased, _)| is_done(leased) || !leased.leases.is_empty())
        })
        .await;
        response.unwrap()
    }

    /// Asserts that the worker gets no job, and returns the reason that it is given.
    async fn gets_nothing(&mut self, worker: Worker, live_jobs: LiveJobs) -> String {
        let (leased, jobs) = self.poll_until(work(worker), |leased| leased.live_jobs() == live_jobs).await;
        assert!(jobs.is_empty(), "{worker:?} got {jobs:?}");
        leased.live_jobs_reason
    }

    async fn takes(&mut self, work: wire::Work, expected: &str) -> wire::Ack {
        let group = work.group.clone();
        let (leased, jobs) = self.poll_until(work, |_| false).await;
        assert_eq!(jobs, [expected]);
        let leases = leased.leases.iter().map(|it| wire::LeaseRef { offset: it.offset, attempt: it.attempt }).collect();
        wire::Ack { topic: leased.topic, group, leases, ..Default::default() }
    }

    async fn runs(&mut self, worker: Worker, expected: &str) {
        let ack = self.takes(work(worker), expected).await;
        self.client.request(Body::Ack(ack), &[]).await.unwrap();
    }

    async fn fails(&mut self, worker: Worker, expected: &str) {
        let wire::Ack { topic, group, leases, .. } = self.takes(work(worker), expected).await;
        self.client.request(Body::Nack(wire::Nack { topic, group, leases, ..Default::default() }), &[]).await.unwrap();
    }

    async fn change(&self, request: ChangeAppRequest) -> Result<wire::ChangeAppResponse, String> {
        let response = self.cluster.control(0).await.change_app(authorized(request, &self.cluster.admin())).await;
        response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    }

    async fn status_when(&mut self, what: &str, holds: impl Fn(&wire::AppStatus) -> bool) -> wire::AppStatus {
        let mut control = self.cluster.control(0).await;
        let mut status = wire::AppStatus::default();
        until(what, async || {
            self.register().await;
            let request =
                authorized(wire::ListAppsRequest { app: String::new(), with_jobs: true }, &self.cluster.admin());
            status = control.list_apps(request).await.unwrap().into_inner().apps.remove(0);
            holds(&status)
        })
        .await;
        status
    }

    /// Waits until a job of `b.jobs` is dead-lettered because `version` is retired.
    async fn is_stranded(&mut self, offset: u64, version: &str) {
        let job = self.sdk().await.job_at("b.jobs", 0, offset).unwrap();
        until("the step ends", async || {
            self.register().await;
            job.describe().await.unwrap().state() == wire::JobState::Done
        })
        .await;
        let outcome = job.result().await.unwrap();
        let error = String::from_utf8_lossy(&outcome.result().unwrap().payload);
        assert!(error.contains(&format!("DEAD_LETTERED: search@{version} is retired")), "{error}");
    }

    /// Waits until version 1 can stop, and returns why it was retired.
    async fn retirement(&mut self) -> String {
        let status = self.status_when("version 1 can stop", |app| app.versions[0].can_stop == Some(true)).await;
        status.versions[0].record.clone().unwrap().reason
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_finishes_on_its_version_which_can_then_stop() {
    let mut app = App::start(&[A1, B1, A2, B2, A3]).await;
    app.submit("a.jobs", NewEvent::new("first")).await;
    let first = app.takes(work(A1), "first").await;
    assert!(app.change(request(AppChange::Promote, &["a.jobs", "b.jobs"])).await.unwrap().changed);
    app.gets_nothing(B1, LiveJobs::Draining).await;
    let status = app.status_when("its job is counted", |app| app.versions[0].queues[0].running_jobs == Some(1)).await;
    assert_eq!(status.versions[0].can_stop, Some(false));
    app.submit("b.jobs", step("second", "1").delay(Duration::from_millis(50))).await;
    app.client.request(Body::Ack(first), &[]).await.unwrap();

    app.cluster.stop(0).await;
    app.cluster.restart(0).await;
    app.cluster.wait_ready().await;
    app.client = app.cluster.connect(0, &app.cluster.admin()).await;
    app.submit("a.jobs", NewEvent::new("new")).await;
    app.gets_nothing(A1, LiveJobs::Draining).await;
    assert!(app.gets_nothing(A3, LiveJobs::NotPromoted).await.contains("`arqon app release search@3`"));
    app.runs(A2, "new").await;
    for group in ["g", "logger"] {
        app.cluster.create_group("b.jobs", group).await;
    }
    app.takes(wire::Work { group: "logger".into(), operator_id: String::new(), ..work(B1) }, "second").await;
    app.gets_nothing(B2, LiveJobs::All).await;
    app.fails(B1, "second").await;
    app.gets_nothing(B2, LiveJobs::All).await;
    app.runs(B1, "second").await;
    assert_eq!(app.retirement().await, "all of its pipelines have ended");

    app.submit("b.jobs", step("late", "1")).await;
    assert!(app.gets_nothing(B1, LiveJobs::Retired).await.contains("`arqon app undo search`"));
    app.runs(B2, "late").await;
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_a_promotion_since_the_last_poll() {
    let mut app = App::start(&[A1, A2]).await;
    app.change(request(AppChange::Promote, &["a.jobs"])).await.unwrap();
    app.gets_nothing(A2, LiveJobs::All).await;

    let watch = |id, known: LiveJobs| {
        let work = wire::Work { known_live_jobs: known.into(), ..work(A2) };
        wire::WorkWatch { id, work: work.encode_to_vec().into(), partition_count: 1 }
    };
    let add = vec![watch(1, LiveJobs::All), watch(2, LiveJobs::Unspecified), watch(3, LiveJobs::NotPromoted)];
    let watches = wire::WatchWork { add, wait_ms: 5_000, ..Default::default() };
    let (ended, _) = app.client.request(Body::WatchWork(watches), &[]).await.unwrap();
    assert_eq!(ended, Body::WorkReady(wire::WorkReady { interrupted: vec![3], ..Default::default() }));
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_order_holds_across_versions_and_an_undo_moves_pinned_jobs() {
    let mut app = App::start(&[A1, A2]).await;
    for (name, version) in [("one", "1"), ("two", "2"), ("three", "1"), ("four", "2")] {
        app.submit("a.jobs", step(name, version).key("k").in_order()).await;
    }
    app.change(request(AppChange::Promote, &["a.jobs"])).await.unwrap();
    app.gets_nothing(A2, LiveJobs::All).await;
    app.runs(A1, "one").await;
    app.gets_nothing(A1, LiveJobs::Draining).await;
    app.runs(A2, "two").await;
    assert!(app.change(request(AppChange::Undo, &[])).await.unwrap().changed);
    assert!(!app.change(request(AppChange::Undo, &[])).await.unwrap().changed);
    app.gets_nothing(A2, LiveJobs::Retired).await;
    app.runs(A1, "three").await;
    app.runs(A1, "four").await;
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_keeps_its_steps_whatever_its_share_and_serves_an_added_task() {
    let mut app = App::start(&[A1, A2, B2]).await;
    let limits = Some(wire::CanaryLimits { grace_ms: Some(600_000), ..Default::default() });
    let start = ChangeAppRequest { share: 999_999, limits, ..request(AppChange::Canary, &["a.jobs", "b.jobs"]) };
    until("the canary finds both versions asking for jobs", async || {
        app.poll_until(work(A1), |_| true).await;
        app.poll_until(work(A2), |_| true).await;
        app.change(start.clone()).await.is_ok()
    })
    .await;
    app.submit("a.jobs", step("old", "1")).await;
    app.gets_nothing(A2, LiveJobs::Canary).await;
    app.runs(A1, "old").await;
    app.change(ChangeAppRequest { share: 1, ..start }).await.unwrap();
    app.submit("a.jobs", step("new", "2")).await;
    app.fails(A2, "new").await;
    app.gets_nothing(A1, LiveJobs::All).await;
    app.submit("b.jobs", step("added", "2")).await;
    app.runs(B2, "added").await;

    assert_eq!(app.change(request(AppChange::Undo, &[])).await.unwrap().unserved, ["b.jobs"]);
    app.runs(A1, "new").await;
    assert!(app.gets_nothing(A2, LiveJobs::Retired).await.contains("--retry"));
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_removed_task_must_be_confirmed_and_its_jobs_are_reported_after_the_deadline() {
    let mut app = App::start(&[A1, B1, A2]).await;
    app.submit("b.jobs", NewEvent::new("unpinned")).await;
    app.submit("b.jobs", step("left", "1")).await;
    let promote = request(AppChange::Promote, &["a.jobs"]);
    assert!(app.change(promote.clone()).await.unwrap_err().contains("would leave b.jobs without a worker"));
    let promotion = wire::Promotion { operator_type: "a".into(), version: "2".into(), ..promote.queues[0].clone() };
    let alone = authorized(
        wire::PromoteOperatorRequest { promotion: Some(promotion), ..Default::default() },
        &app.cluster.admin(),
    );
    let refusal = app.cluster.control(0).await.promote_operator(alone).await.unwrap_err();
    assert!(refusal.message().contains("`arqon app promote search@2`"));

    let promote = ChangeAppRequest { removes: vec!["b.jobs".into()], drain_ms: Some(1), ..promote };
    assert_eq!(app.change(ChangeAppRequest { dry_run: true, ..promote.clone() }).await.unwrap().unserved, ["b.jobs"]);
    assert!(app.change(promote).await.unwrap().changed);
    assert!(app.retirement().await.contains("deadline"));
    app.status_when("the queue is named", |app| app.unserved == ["b.jobs"]).await;
    let job = app.sdk().await.job_at("b.jobs", 0, 0).unwrap();
    until("the job says why it waits", async || {
        app.gets_nothing(B1, LiveJobs::Retired).await;
        job.describe().await.unwrap().wait.is_some_and(|wait| wait.message.contains("search@1 is retired"))
    })
    .await;
    app.is_stranded(1, "1").await;
    assert_eq!(job.describe().await.unwrap().state(), wire::JobState::Waiting);
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_move_to_the_live_version_after_a_grace_period_without_workers() {
    let mut app = App::start(&[A1, A2]).await;
    app.submit("a.jobs", step("stranded", "1")).await;
    let promote = ChangeAppRequest { drain_grace_ms: Some(0), ..request(AppChange::Promote, &["a.jobs"]) };
    let status = app.change(promote).await.unwrap().app.unwrap();
    assert_eq!(status.versions[0].record.as_ref().unwrap().phase(), AppPhase::Draining);
    app.workers = vec![A2];
    let leaving = wire::OperatorHeartbeat { operator_id: "a-1".into(), leaving: true, ..Default::default() };
    let batch = batch_of(arqon_proto::operator::HEARTBEAT_SCHEMA, [Bytes::from(leaving.encode_to_vec())], None);
    app.client.produce(OPERATOR_TOPIC, 0, batch).await.unwrap();
    app.runs(A2, "stranded").await;
    assert!(app.retirement().await.contains("no worker on a.jobs"));
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undo_dead_letters_the_steps_of_an_added_task_unless_they_run_or_are_not_due() {
    let mut app = App::start(&[A1, A2, B2]).await;
    app.change(request(AppChange::Promote, &["a.jobs", "b.jobs"])).await.unwrap();
    app.submit("b.jobs", step("running", "2")).await;
    app.takes(work(B2), "running").await;
    app.submit("b.jobs", step("retrying", "2")).await;
    app.fails(B2, "retrying").await;
    app.submit("b.jobs", step("tomorrow", "2").delay(Duration::from_secs(86_400))).await;
    app.change(request(AppChange::Undo, &[])).await.unwrap();
    app.submit("b.jobs", step("late", "2").delay(Duration::from_millis(50))).await;
    app.is_stranded(1, "2").await;
    app.is_stranded(3, "2").await;
    for (offset, state) in [(0, wire::JobState::Running), (2, wire::JobState::Scheduled)] {
        let job = app.sdk().await.job_at("b.jobs", 0, offset).unwrap();
        assert_eq!(job.describe().await.unwrap().state(), state);
    }
    assert!(app.gets_nothing(B2, LiveJobs::Retired).await.contains("release a fixed version"));
    app.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_tasks_step_is_left_to_a_worker_outside_the_app() {
    let mut app = App::start(&[A1, B1, A2]).await;
    app.submit("b.jobs", step("seen", "1")).await;
    app.submit("b.jobs", step("held", "1")).await;
    app.submit("b.jobs", step("waiting", "1")).await;
    // This creates the app's group, so that a job has not ended once the other group has settled it.
    app.fails(B1, "seen").await;
    app.cluster.create_group("b.jobs", "other").await;
    let outsider = wire::Work { group: "other".into(), operator_id: String::new(), ..work(B1) };
    let seen = app.takes(outsider.clone(), "seen").await;
    app.client.request(Body::Ack(seen), &[]).await.unwrap();
    app.takes(outsider.clone(), "held").await;
    let promote = request(AppChange::Promote, &["a.jobs"]);
    app.change(ChangeAppRequest { removes: vec!["b.jobs".into()], drain_ms: Some(0), ..promote }).await.unwrap();
    app.is_stranded(0, "1").await;
    app.takes(outsider, "waiting").await;
    app.cluster.shutdown().await;
}
