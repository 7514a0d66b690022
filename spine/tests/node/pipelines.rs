//! Handovers, as joins, schedules, retention and clients see them.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::{
    BatchBuilder, Compression, Record,
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, PARENT_HEADER, STEP_OF_HEADER},
    results_topic_of,
    wire::{self, JobState, Pipeline, PipelineQuery, PipelineState, frame::Body},
};
use arqon_sdk::{Client, FollowUp, JobFilter, JobPage, NewEvent, Options, ProducerOptions, TopicOptions};
use arqon_test_cluster::{Cluster, authorized, until};
use bytes::BytesMut;

const STEP_ID: &str = "step-0123456789abcdef0123456789abcdef";

async fn connect(cluster: &Cluster, token: String) -> Client {
    let servers: Vec<String> = cluster.addresses.iter().map(|node| node.client.to_string()).collect();
    Client::connect(Options::new(servers, token)).await.unwrap()
}

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(1).await;
    let client = connect(&cluster, cluster.admin()).await;
    for queue in ["a.jobs", "b.jobs", "c.jobs"] {
        client.create_topic(queue, TopicOptions { partitions: 1, ..Default::default() }).await.unwrap();
    }
    (cluster, client)
}

fn plain() -> NewEvent {
    NewEvent::new("{}")
}

fn reference(link: &str) -> Record {
    Record {
        schema: HANDOVER_SCHEMA.into(),
        headers: vec![(HANDOVER_HEADER.into(), link.into())],
        ..Default::default()
    }
}

async fn submit(client: &Client, queue: &str, job: NewEvent) -> u64 {
    client.producer(queue, ProducerOptions::default()).await.unwrap().publish(job).await.unwrap().offset
}

/// Stores the result of the queue's next job.
async fn finish(client: &Client, queue: &str, result: Record) {
    let work = wire::Work {
        topic: queue.into(),
        group: "g".into(),
        worker: "w".into(),
        jobs_max: 1,
        wait_ms: 1_000,
        ..Default::default()
    };
    let mut lease = None;
    until("a job is leased", async || {
        let (answer, _) = client.request(Body::Work(work.clone()), Vec::new()).await.unwrap();
        let Body::Leased(mut leased) = answer else { panic!("{answer:?}") };
        lease = leased.leases.pop();
        lease.is_some()
    })
    .await;
    let wire::Lease { offset, attempt, token, .. } = lease.unwrap();
    let mut builder = BatchBuilder::new();
    builder.push(&result).unwrap();
    let mut batch = BytesMut::new();
    builder.build(Compression::None, None).encode_into(&mut batch);
    let produce = wire::Produce { topic: results_topic_of(queue), lease_tokens: vec![token], ..Default::default() };
    client.request(Body::Produce(produce), vec![batch.freeze()]).await.unwrap();
    let leases = vec![wire::LeaseRef { offset, attempt }];
    let ack = wire::Ack { topic: queue.into(), group: "g".into(), leases, ..Default::default() };
    client.request(Body::Ack(ack), Vec::new()).await.unwrap();
}

async fn hand_over(client: &Client, from: &str, to: &str, id: &str) {
    let offset = submit(client, to, plain().job_id(id).header(PARENT_HEADER, format!("{from}/0/0/00"))).await;
    finish(client, from, reference(&format!("{to}/0/{offset}/{id}"))).await;
}

async fn join(client: &Client, members: Vec<NewEvent>, id: &str) {
    let follow_up = FollowUp { topic: "c.jobs".into(), job: plain(), id: Some(id.into()), timeout: None };
    client.submit_join("a.jobs", members, follow_up).await.unwrap();
}

async fn query(client: &Client, queue: &str, offset: u64, query: PipelineQuery) -> Vec<Pipeline> {
    let request = wire::DescribeJob { topic: queue.into(), offset, pipeline: Some(query), ..Default::default() };
    let mut pipelines: Vec<Pipeline> = Vec::new();
    until("the answer is complete", async || {
        let (answer, _) = client.request(Body::DescribeJob(request.clone()), Vec::new()).await.unwrap();
        let Body::JobDescription(job) = answer else { panic!("{answer:?}") };
        pipelines = job.pipelines.unwrap().pipelines;
        pipelines.iter().all(|pipeline| !pipeline.incomplete)
    })
    .await;
    pipelines
}

async fn pipeline(client: &Client, queue: &str, offset: u64) -> Pipeline {
    query(client, queue, offset, PipelineQuery { all_steps: true, ..Default::default() }).await.remove(0)
}

async fn with_final_outcome(client: &Client, outcome: wire::Outcome) -> Vec<u64> {
    let outcomes = vec![outcome.into()];
    let request = wire::ListJobs { topic: "a.jobs".into(), outcomes, final_outcomes: true, ..Default::default() };
    let mut jobs = Vec::new();
    until("the listing is complete", async || {
        let (answer, _) = client.request(Body::ListJobs(Box::new(request.clone())), Vec::new()).await.unwrap();
        let Body::JobList(page) = answer else { panic!("{answer:?}") };
        jobs = page.jobs.iter().map(|job| job.offset).collect();
        page.followed && page.unknown_count == 0 && page.cursor.is_none()
    })
    .await;
    jobs
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_follows_a_handover_unless_it_is_asked_for_one_step() {
    let (_cluster, client) = start().await;
    join(&client, vec![plain()], "run").await;
    hand_over(&client, "a.jobs", "b.jobs", STEP_ID).await;
    let states = async |filter: &JobFilter| {
        let page = client.list_jobs("a.jobs", filter, 10, None).await.unwrap();
        Vec::from_iter(page.jobs.iter().map(JobPage::state_name))
    };
    let own = JobFilter { ignores_handovers: true, ..Default::default() };
    assert_eq!(states(&JobFilter::default().state("open").unwrap()).await, ["waiting"]);
    assert_eq!(states(&own).await, ["succeeded"]);

    finish(&client, "b.jobs", Record { payload: r#"{"error": "broken"}"#.into(), ..Default::default() }).await;
    let job = client.job_at("a.jobs", 0, 0).unwrap();
    assert_eq!(job.result().await.unwrap().result().unwrap().job_error().unwrap(), "broken");
    assert!(job.own_result().await.unwrap().result().unwrap().handover().is_some());
    assert_eq!(states(&JobFilter::default().state("failed").unwrap()).await, ["failed"]);
    assert_eq!(client.failed_jobs("a.jobs", &own).await.unwrap().count(), 0);
    let failed = client.failed_jobs("a.jobs", &JobFilter::default()).await.unwrap();
    assert_eq!(Vec::from_iter(failed.counts_by_topic()), [("b.jobs", 1)]);

    let mut worker = client.worker("c.jobs", Default::default()).await.unwrap();
    let follow_up = worker.next().await.unwrap().unwrap();
    let member = client.joined_outcomes(&follow_up.event).unwrap().next().await.unwrap().unwrap();
    assert_eq!(member.last_step.location(), ("b.jobs", 0, 0));
    assert_eq!(member.outcome.unwrap().result().unwrap().job_error().unwrap(), "broken");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_steps_of_one_chain_are_not_each_followed_to_its_end() {
    let (cluster, client) = start().await;
    submit(&client, "a.jobs", plain()).await;
    for step in 0..40 {
        let [from, to] = [step, step + 1].map(|step| ["a.jobs", "b.jobs"][step % 2]);
        let id = if step == 20 { "shared".to_owned() } else { format!("step-{step:032}") };
        hand_over(&client, from, to, &id).await;
    }
    finish(&client, "a.jobs", Record::default()).await;
    let jobs = Vec::from_iter(0..=20);
    let whole = query(&client, "a.jobs", 0, PipelineQuery { jobs: jobs.clone(), ..Default::default() }).await;
    assert_eq!((whole[0].state(), whole[0].step_count), (PipelineState::Succeeded, 41));

    let before = cluster.metric(0, "arqon_requests_total").await;
    assert_eq!(client.pipelines("a.jobs", 0, &jobs).await.unwrap(), whole);
    // One for each queue, and at most as many to describe them.
    assert!(cluster.metric(0, "arqon_requests_total").await - before <= 4);

    let pipeline = Some(PipelineQuery { jobs, all_steps: true, ..Default::default() });
    let request = wire::DescribeJob { topic: "a.jobs".into(), pipeline, ..Default::default() };
    let (answer, _) = client.request(Body::DescribeJob(request), Vec::new()).await.unwrap();
    let Body::JobDescription(job) = answer else { panic!("{answer:?}") };
    assert!(job.pipelines.unwrap().pipelines.iter().all(|section| section.step_count <= 8));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_with_too_many_members_submits_none() {
    let (_cluster, client) = start().await;
    let members = std::iter::repeat_n(plain(), arqon_proto::limits::JOINED_COUNT_MAX + 1);
    let follow_up = FollowUp { topic: "c.jobs".into(), ..Default::default() };
    let error = client.submit_join("a.jobs", members, follow_up).await.unwrap_err();
    assert!(error.to_string().contains("limited to 200000"), "{error}");
    assert_eq!(submit(&client, "a.jobs", plain()).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_has_the_outcome_of_its_last_steps_latest_run() {
    let (cluster, client) = start().await;
    submit(&client, "a.jobs", plain()).await;
    hand_over(&client, "a.jobs", "b.jobs", STEP_ID).await;
    hand_over(&client, "b.jobs", "c.jobs", "chosen").await;
    let open = pipeline(&client, "a.jobs", 0).await;
    assert_eq!(open.state(), PipelineState::Open);
    assert_eq!(Vec::from_iter(open.steps.iter().map(|step| step.shared)), [false, false, true]);

    finish(&client, "c.jobs", Record { payload: r#"{"error": "secret"}"#.into(), ..Default::default() }).await;
    assert_eq!(with_final_outcome(&client, wire::Outcome::Failed).await, [0]);
    assert!(with_final_outcome(&client, wire::Outcome::Succeeded).await.is_empty());
    let permissions = ["publish:a.jobs", "read:a.results", "publish:b.jobs", "read:b.results", "publish:c.jobs"];
    for count in 1..=permissions.len() {
        let reader = connect(&cluster, cluster.token("acme", &permissions[..count])).await;
        let seen = pipeline(&reader, "a.jobs", 0).await;
        assert_eq!((seen.steps.len(), seen.denied), (count.div_ceil(2), count < permissions.len()));
        assert!(!format!("{seen:?}").contains("secret"));
    }

    submit(&client, "c.jobs", plain().retry_of(("c.jobs", 0, 0))).await;
    assert_eq!(pipeline(&client, "a.jobs", 0).await.state(), PipelineState::Open);
    finish(&client, "c.jobs", Record::default()).await;
    assert_eq!(with_final_outcome(&client, wire::Outcome::Succeeded).await, [0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_counts_only_with_its_jobs_id_and_its_workers_permission() {
    let (cluster, client) = start().await;
    let limited = connect(&cluster, cluster.token("acme", &["subscribe:a.jobs", "publish:a.results"])).await;
    submit(&client, "b.jobs", plain().job_id("id")).await;
    for (worker, link, reason) in [
        (&client, "a.jobs/0/0/", "cycle"),
        (&client, "nonsense", "malformed"),
        (&client, "b.jobs/0/0/other", "does not exist"),
        (&client, "b.jobs/9/0/id", "does not exist"),
        (&client, "deleted.jobs/0/0/id", "does not exist"),
        (&client, "a.results/0/0/", "does not exist"),
        (&limited, "b.jobs/0/0/id", "may not publish"),
    ] {
        let offset = submit(&client, "a.jobs", plain()).await;
        finish(worker, "a.jobs", reference(link)).await;
        let seen = pipeline(&client, "a.jobs", offset).await;
        assert_eq!((seen.state(), seen.steps.len()), (PipelineState::Unknown, 1), "{link}");
        assert!(seen.reason.contains(reason), "{link}: {}", seen.reason);
    }
    // A topic restore changes offsets.
    let offset = submit(&client, "a.jobs", plain()).await;
    finish(&client, "a.jobs", reference("b.jobs/0/7/id")).await;
    assert_eq!(pipeline(&client, "a.jobs", offset).await.state(), PipelineState::Open);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_waits_for_its_members_steps_across_a_restart() {
    let (mut cluster, client) = start().await;
    join(&client, vec![plain(), plain().job_id("chosen")], "first").await;
    finish(&client, "a.jobs", Record::default()).await;
    hand_over(&client, "a.jobs", "b.jobs", STEP_ID).await;
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_ready().await;

    // The release of a later join shows that the leader has looked at the first.
    join(&client, vec![plain()], "second").await;
    finish(&client, "a.jobs", Record::default()).await;
    finish(&client, "c.jobs", Record::default()).await;
    assert_eq!(pipeline(&client, "c.jobs", 0).await.steps[0].state(), JobState::Scheduled);
    let members = query(&client, "c.jobs", 0, PipelineQuery { members_from: Some(0), ..Default::default() }).await;
    let seen = Vec::from_iter(members.iter().map(|member| (member.state(), member.steps.last().unwrap().shared)));
    assert_eq!(seen, [(PipelineState::Succeeded, false), (PipelineState::Open, true)]);

    finish(&client, "b.jobs", Record::default()).await;
    finish(&client, "c.jobs", Record::default()).await;
    assert_eq!(pipeline(&client, "c.jobs", 0).await.state(), PipelineState::Succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_does_not_overlap_its_own_pipeline() {
    let (_cluster, client) = start().await;
    let schedule = wire::Schedule {
        name: "sync".into(),
        topic: "a.jobs".into(),
        cron: "* * * * * *".into(),
        ..Default::default()
    };
    let change =
        wire::ChangeSchedule { name: "sync".into(), change: Some(wire::change_schedule::Change::Set(schedule)) };
    client.request(Body::ChangeSchedule(Box::new(change)), Vec::new()).await.unwrap();
    let state = async || client.schedules().await.unwrap().remove(0).state.unwrap_or_default();
    hand_over(&client, "a.jobs", "b.jobs", STEP_ID).await;
    let skipped_count = state().await.skipped_count;
    until("firings are skipped", async || state().await.skipped_count >= skipped_count + 2).await;
    assert_eq!(state().await.job_count, 1);
    finish(&client, "b.jobs", Record::default()).await;
    until("the schedule fires again", async || state().await.job_count == 2).await;
}

/// The schedule `clock` shows that firings are due, and that the leader looks at them.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_schedule_fires_once_its_pipeline_has_ended_even_after_a_restart() {
    let (mut cluster, client) = start().await;
    let set = async |name: &str, overlap: wire::ScheduleOverlap| {
        let schedule = wire::Schedule {
            name: name.into(),
            topic: "a.jobs".into(),
            cron: "* * * * * *".into(),
            overlap: overlap.into(),
            ..Default::default()
        };
        let change =
            wire::ChangeSchedule { name: name.into(), change: Some(wire::change_schedule::Change::Set(schedule)) };
        client.request(Body::ChangeSchedule(Box::new(change)), Vec::new()).await.unwrap();
    };
    let state = async |name: &str| {
        let mut schedules = client.schedules().await.unwrap().into_iter();
        schedules.find(|it| it.schedule.as_ref().unwrap().name == name).unwrap().state.unwrap_or_default()
    };
    set("sync", wire::ScheduleOverlap::Wait).await;
    hand_over(&client, "a.jobs", "b.jobs", STEP_ID).await;
    hand_over(&client, "b.jobs", "c.jobs", STEP_ID).await;
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_ready().await;

    set("clock", wire::ScheduleOverlap::Allow).await;
    until("firings are due", async || state("clock").await.job_count >= 2).await;
    let waiting = state("sync").await;
    assert_eq!((waiting.job_count, waiting.skipped_count), (1, 0));
    finish(&client, "c.jobs", Record::default()).await;
    until("the schedule fires again", async || state("sync").await.job_count == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn open_pipelines_hold_their_handovers_and_joins_hold_later_steps() {
    let (cluster, client) = start().await;
    join(&client, vec![plain()], "join").await;
    hand_over(&client, "a.jobs", "b.jobs", STEP_ID).await;
    finish(&client, "b.jobs", Record::default()).await;
    for queue in ["d.jobs", "e.jobs"] {
        client.create_topic(queue, TopicOptions { partitions: 1, ..Default::default() }).await.unwrap();
    }
    submit(&client, "d.jobs", plain()).await;
    hand_over(&client, "d.jobs", "e.jobs", STEP_ID).await;
    let status = async |topic: &str| {
        let request = authorized(wire::DescribeTopic { topic: topic.into() }, &cluster.admin());
        cluster.control(0).await.describe_topic(request).await.unwrap().into_inner().partitions.remove(0)
    };
    let held = [("b.jobs", "join"), ("b.results", "join"), ("d.jobs", "pipeline"), ("d.results", "pipeline")];
    for (topic, _) in held {
        let request = wire::AlterTopicRequest { topic: topic.into(), retention_ms: Some(2_000), ..Default::default() };
        cluster.control(0).await.alter_topic(authorized(request, &cluster.admin())).await.unwrap();
    }
    for (topic, kind) in held {
        until(topic, async || status(topic).await.holders.iter().any(|holder| holder.kind == kind)).await;
        assert_eq!(status(topic).await.log_start, 0, "{topic}");
    }
    finish(&client, "c.jobs", Record::default()).await;
    finish(&client, "e.jobs", Record::default()).await;
    for (topic, _) in held {
        until(topic, async || status(topic).await.log_start == 1).await;
    }
}

/// Asks once for jobs, and returns their offsets.
async fn take(client: &Client, queue: &str, marks_steps: bool) -> Vec<u64> {
    let work = wire::Work {
        topic: queue.into(),
        group: "g".into(),
        worker: "w".into(),
        jobs_max: 9,
        wait_ms: 1_000,
        lease_ms: 600_000,
        marks_steps,
        ..Default::default()
    };
    let (answer, _) = client.request(Body::Work(work), Vec::new()).await.unwrap();
    let Body::Leased(leased) = answer else { panic!("{answer:?}") };
    leased.leases.iter().map(|lease| lease.offset).collect()
}

/// Submits the first job of a.jobs, and returns a step that waits for it.
async fn submit_parent(client: &Client) -> NewEvent {
    let mut parent = plain();
    parent.id = Some([0x77; 16]);
    submit(client, "a.jobs", parent).await;
    let id = "7".repeat(32);
    plain().job_id(STEP_ID).header(PARENT_HEADER, format!("a.jobs/0/0/{id}")).header(STEP_OF_HEADER, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_step_of_a_crashed_worker_never_starts_after_a_cancellation_and_a_restart() {
    let (mut cluster, client) = start().await;
    let step = submit_parent(&client).await;
    until("the parent runs", async || take(&client, "a.jobs", true).await == [0]).await;
    submit(&client, "b.jobs", step).await;
    // Without the parent's event id, a job learns nothing about it.
    submit(&client, "b.jobs", plain().header(PARENT_HEADER, "a.jobs/0/0/1").header(STEP_OF_HEADER, "1")).await;
    until("only the other job runs", async || take(&client, "b.jobs", true).await == [1]).await;
    let report = client.job_at("a.jobs", 0, 0).unwrap().cancel_pipeline("").await.unwrap();
    assert_eq!((report.count, report.skipped.count), (1, 0));

    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_ready().await;
    until("the step is cancelled", async || {
        assert!(!take(&client, "b.jobs", true).await.contains(&0));
        pipeline(&client, "b.jobs", 0).await.state() == PipelineState::Cancelled
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_step_starts_late_and_its_cancellation_is_unproven_with_an_older_worker() {
    let (_cluster, client) = start().await;
    submit(&client, "b.jobs", submit_parent(&client).await).await;
    let held_at = std::time::Instant::now();
    query(&client, "a.jobs", 0, PipelineQuery { all_steps: true, hold: true, ..Default::default() }).await;
    finish(&client, "a.jobs", reference(&format!("b.jobs/0/0/{STEP_ID}"))).await;
    until("the hold ends", async || take(&client, "b.jobs", false).await == [0]).await;
    assert!(held_at.elapsed().as_secs() >= 5);
    assert_eq!(pipeline(&client, "b.jobs", 0).await.steps[0].attempt, 1);
    for count in [1, 0] {
        let report = client.job_at("a.jobs", 0, 0).unwrap().cancel_pipeline("").await.unwrap();
        assert_eq!((report.count, report.skipped.count), (count, 1));
    }
}
