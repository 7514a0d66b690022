//! Jobs that hand over between two queues, to single steps, and to joins of jobs or questions. Submitters and a schedule
//! start them.
//!
//! A job's name is its id. `NAME` hands over to `NAME.n`, and the members of the follow-up `NAME` are `NAME/INDEX`.

mod questions;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use arqon_proto::{
    SCHEDULE_TIME_HEADER,
    limits::PIPELINE_COUNT_MAX,
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA},
    wire::{self, PipelineState, change_schedule::Change, frame::Body},
};
use arqon_sdk::{
    Client, Error, FollowUp, Job, JobFilter, JobHandle, NewEvent, Outcome, ProducerOptions, WorkerOptions,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    GROUP, RETRY_DELAY, Shared,
    compose::{change_schedule, until_answered},
    finish,
};
use crate::{Fact, JobOptions, StepEnd};

/// More than faults can use up, so that only workers end jobs.
pub(super) const ATTEMPT_COUNT_MAX: u32 = 1_000;
const SUBMITTER_COUNT: u32 = 2;
const MEMBER_COUNT: usize = 2;
/// How many handovers and joins may lead to a job.
const DEPTH_MAX: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(400);

fn queues(shared: &Shared) -> [String; 2] {
    [shared.jobs.clone(), format!("{}.steps.jobs", shared.setup.name)]
}

/// Creates the other queues like the first, and a schedule that fires faster than most of its pipelines end.
pub(super) async fn set_up(shared: &Shared, first: wire::TopicConfig) {
    let Some(connection) = shared.connect() else { return };
    let [topic, name] = queues(shared);
    for (name, answer_schema) in [(name, ""), (questions::queue(shared), questions::ANSWER_SCHEMA)] {
        let config = Some(wire::TopicConfig { name, answer_schema: answer_schema.to_owned(), ..first.clone() });
        until_answered(&connection, Body::CreateTopic(wire::CreateTopic { config })).await;
    }
    let overlap = wire::ScheduleOverlap::Skip.into();
    let schedule = wire::Schedule { topic, cron: "* * * * * *".to_owned(), overlap, ..Default::default() };
    until_answered(&connection, change_schedule(shared, Change::Set(schedule))).await;
}

pub(super) async fn run(shared: Arc<Shared>, mut random: StdRng) {
    let Some(connection) = shared.connect() else { return };
    let mut actor = || Actor {
        shared: shared.clone(),
        connection: connection.clone(),
        client: shared.new_client(),
        random: StdRng::seed_from_u64(random.random()),
    };
    let mut submitters = JoinSet::new();
    let mut workers = JoinSet::new();
    for _ in 0..SUBMITTER_COUNT {
        submitters.spawn(actor().start_pipelines());
    }
    for topic in queues(&shared) {
        workers.spawn(actor().work(topic));
    }
    for _ in 0..questions::ANSWERER_COUNT {
        workers.spawn(actor().answer());
    }
    let reader = actor();
    finish(&mut submitters).await;
    let has_ended = timeout(shared.setup.timeout, reader.read_all()).await.is_ok();
    shared.over.set();
    finish(&mut workers).await;
    if has_ended && timeout(shared.setup.timeout, reader.read_answers()).await.is_ok() {
        reader.note(Fact::Closed);
    }
}

/// A submitter, a worker, an answerer or the final reader.
struct Actor {
    shared: Arc<Shared>,
    connection: Client,
    client: u64,
    random: StdRng,
}

impl Actor {
    fn note(&self, fact: Fact) {
        self.shared.note(self.client, 0, fact);
    }

    /// Records the write, because a fault test counts only if writes were acknowledged.
    async fn submit(&self, topic: &str, event: NewEvent) -> Result<JobHandle, Error> {
        let job = self.shared.next_job.fetch_add(1, Relaxed);
        self.note(Fact::Publishes { job, options: JobOptions::default() });
        let handle = self.connection.producer(topic, ProducerOptions::default()).await?.submit(event).await?;
        let (_, _, offset) = handle.location();
        self.note(Fact::Published { job, offset, known: None });
        Ok(handle)
    }

    /// Starts a pipeline whenever the broker says that the previous one has ended.
    async fn start_pipelines(self) {
        let mut count = 0_u64;
        while !self.shared.stop_flag.is_set() {
            count += 1;
            let name = format!("job-{}-{count}", self.client);
            let Ok(job) = self.submit(&self.shared.jobs, NewEvent::new("{}").job_id(&name)).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            while !self.shared.stop_flag.is_set() && !self.has_ended(&name, job.location()).await {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Asks the broker about a pipeline, and records its final outcome if it has one.
    async fn has_ended(&self, name: &str, location: (&str, u32, u64)) -> bool {
        self.pipelines(location, Vec::new()).await.pop().is_some_and(|pipeline| self.note_end(name, pipeline))
    }

    /// The pipelines of `jobs`, or else of the job at `offset`. Returns none if the request fails.
    async fn pipelines(&self, (topic, partition, offset): (&str, u32, u64), jobs: Vec<u64>) -> Vec<wire::Pipeline> {
        let pipeline = Some(wire::PipelineQuery { jobs, ..Default::default() });
        let request = wire::DescribeJob { topic: topic.to_owned(), partition, offset, pipeline, ..Default::default() };
        let answer = self.connection.request(Body::DescribeJob(request), Vec::new()).await;
        let Ok((Body::JobDescription(job), _)) = answer else { return Vec::new() };
        job.pipelines.unwrap_or_default().pipelines
    }

    /// Records the final outcome of a pipeline, and returns whether it has one.
    fn note_end(&self, name: &str, pipeline: wire::Pipeline) -> bool {
        let end = match pipeline.state() {
            PipelineState::Open => return false,
            PipelineState::Unknown if pipeline.incomplete => return false,
            PipelineState::Succeeded => Some(StepEnd::Succeeded),
            PipelineState::Failed => Some(StepEnd::Failed),
            PipelineState::Unknown | PipelineState::Cancelled => None,
        };
        let last = pipeline.steps.last().map(|step| step.job_id.clone()).unwrap_or_default();
        self.note(Fact::PipelineEnded { first: name.to_owned(), last, end, reason: pipeline.reason });
        true
    }

    /// Waits for the schedule to fire again, and then for the final outcome of every job that has an id.
    async fn read_all(&self) {
        let firing_ms = self.shared.last_firing_ms.load(Relaxed);
        while self.shared.last_firing_ms.load(Relaxed) == firing_ms {
            sleep(RETRY_DELAY).await;
        }
        until_answered(&self.connection, change_schedule(&self.shared, Change::Paused(true))).await;
        for topic in queues(&self.shared) {
            let mut open = self.list(&topic).await;
            open.retain(|job| !job.job_id.is_empty());
            while let Some(&wire::JobSummary { partition, .. }) = open.first() {
                let page = open.extract_if(.., |job| job.partition == partition).take(PIPELINE_COUNT_MAX).collect();
                self.await_ends(&topic, page).await;
            }
        }
    }

    /// Asks about these jobs of one partition together, until all their pipelines have ended.
    async fn await_ends(&self, topic: &str, mut open: Vec<wire::JobSummary>) {
        while let Some(first) = open.first() {
            let offsets = open.iter().map(|job| job.offset).collect();
            let mut pipelines = self.pipelines((topic, first.partition, first.offset), offsets).await.into_iter();
            open.retain(|job| !pipelines.next().is_some_and(|pipeline| self.note_end(&job.job_id, pipeline)));
            if !open.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn list(&self, topic: &str) -> Vec<wire::JobSummary> {
        let mut jobs = Vec::new();
        let mut cursor: Option<String> = None;
        let filter = JobFilter { ignores_handovers: true, ..Default::default() };
        loop {
            let Ok(page) = self.connection.list_jobs(topic, &filter, 500, cursor.as_deref()).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            jobs.extend(page.jobs);
            cursor = page.cursor;
            if cursor.is_none() {
                return jobs;
            }
        }
    }

    async fn work(mut self, topic: String) {
        let options = WorkerOptions { group: GROUP.to_owned(), lease: Duration::from_secs(3), ..Default::default() };
        let mut running = JoinSet::new();
        while !self.shared.over.is_set() {
            sleep(RETRY_DELAY).await;
            let Ok(mut worker) = self.connection.worker(&topic, options.clone()).await else { continue };
            while !self.shared.over.is_set() {
                let Ok(next) = timeout(POLL_INTERVAL, worker.next()).await else { continue };
                let Ok(Some(job)) = next else { break };
                let random = StdRng::seed_from_u64(self.random.random());
                let connection = self.connection.clone();
                running.spawn(Self { shared: self.shared.clone(), connection, client: self.client, random }.run(job));
            }
        }
        finish(&mut running).await;
    }

    /// Runs one attempt. Some attempts start the next step, and then fail to store the reference to it.
    async fn run(mut self, job: Job) {
        let firing_ms: Option<u64> = job.event.headers.get(SCHEDULE_TIME_HEADER).and_then(|time| time.parse().ok());
        let step = match firing_ms {
            Some(time_ms) => format!("firing-{time_ms}"),
            None => job.event.job_id().unwrap_or_default().to_owned(),
        };
        self.shared.last_firing_ms.fetch_max(firing_ms.unwrap_or(0), Relaxed);
        let member_count = job.event.joined_jobs().ok().flatten().map_or(0, |joined| joined.jobs.len());
        let members = (0..member_count).map(|index| format!("{step}/{index}")).collect();
        self.note(Fact::StepStarts { step: step.clone(), members, is_scheduled: firing_ms.is_some() });
        sleep(Duration::from_millis(self.random.random_range(1..600))).await;
        let stores_result = self.random.random_bool(0.9);
        if let Ok((end, result)) = self.result(&step).await
            && stores_result
        {
            self.note(Fact::StepEnds { step, end });
            if job.finish(result).await.is_ok() {
                return;
            }
        }
        // If the nack is lost, the lease expires anyway.
        let _ = job.nack(RETRY_DELAY).await;
    }

    /// Starts the next step, if there is one. Every attempt of a job makes the same choices.
    async fn result(&self, name: &str) -> Result<(StepEnd, NewEvent), Error> {
        let seed = name.bytes().fold(self.shared.setup.seed, |seed, byte| seed.wrapping_mul(257) ^ u64::from(byte));
        let mut plan = StdRng::seed_from_u64(seed);
        let depth = name.matches(['.', '/']).count();
        let empty = NewEvent::new("{}");
        if depth >= DEPTH_MAX || (depth > 0 && plan.random_bool(0.5)) {
            return Ok(match plan.random_bool(0.3) {
                true => (StepEnd::Failed, empty.outcome(Outcome::Failed)),
                false => (StepEnd::Succeeded, empty),
            });
        }
        let id = format!("{name}.n");
        let mut topics = queues(&self.shared);
        topics.rotate_left(plan.random_range(0..2));
        let [topic, other] = topics;
        let next = empty.clone().job_id(&id);
        let step = if depth + 2 <= DEPTH_MAX && plan.random_bool(if depth == 0 { 0.5 } else { 0.2 }) {
            let follow_up = FollowUp { topic, job: next, ..Default::default() };
            let members = if plan.random_bool(0.4) { questions::queue(&self.shared) } else { other };
            self.connection.submit_join(&members, vec![empty.clone(); MEMBER_COUNT], follow_up).await?.follow_up
        } else if plan.random_bool(0.3) {
            // A delay would count from the leader's clock, which may be an hour ahead.
            self.submit(&topic, next.due(SystemTime::now() + Duration::from_secs(1))).await?
        } else {
            self.submit(&topic, next).await?
        };
        let (topic, partition, offset) = step.location();
        let reference =
            empty.schema(HANDOVER_SCHEMA).header(HANDOVER_HEADER, format!("{topic}/{partition}/{offset}/{id}"));
        Ok((StepEnd::HandedOver(id), reference))
    }
}
