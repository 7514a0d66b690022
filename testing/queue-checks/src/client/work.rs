//! Workers that record every step. Some abandon a job, crash after writing its result, respond after the lease has
//! expired, nack the job, or acknowledge it without a result. Half of them use `Complete` and `WatchWork`.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Batch, BatchBuilder, Compression, DecodeError, EventType, Record, decode_stamps};
use arqon_sdk::{Client, Error, frame::Body, wire};
use bytes::{Bytes, BytesMut};
use rand::{RngExt, rngs::StdRng};
use tokio::time::{sleep, timeout};
use wire::{ErrorCode, WorkReplays};

use super::{GROUP, RETRY_DELAY, Shared, steps::Steps};
use crate::{Fact, payload};

const LEASE_MS: u32 = 2_000;
const TAKE_WAIT_MS: u32 = 300;
const WATCH_TIME: Duration = Duration::from_secs(2);
const TAKE_COUNT_MAX: u32 = 3;
/// One job in this many is a poison job, which fails until it is retried as a dead letter.
const POISON_EVERY: u64 = 13;
/// One job in this many has two recorded steps.
const STEPS_EVERY: u64 = 3;

/// The labels of the workers of a composed queue, which are also what its jobs need.
pub(super) const LABELS: [&[&str]; 3] = [&[], &["gpu"], &["gpu", "big"]];
/// No worker has this label, so a job that needs it must expire without one.
pub(super) const MISSING_LABEL: &str = "missing";

/// Which jobs a worker accepts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Role {
    /// The operator id; empty for none.
    pub operator: &'static str,
    pub version: u32,
    pub replays: WorkReplays,
    pub labels: &'static [&'static str],
}

impl Role {
    pub const PLAIN: Self = Self { operator: "", version: 1, replays: WorkReplays::None, labels: &[] };
    const OLD: Self = Self { operator: "old", version: 1, replays: WorkReplays::Also, ..Self::PLAIN };
    const NEW: Self = Self { operator: "new", version: 2, replays: WorkReplays::Also, ..Self::PLAIN };
    const CANDIDATE: Self = Self { operator: "candidate", version: 2, replays: WorkReplays::Only, ..Self::PLAIN };
    pub const ALL: [Self; 4] = [Self::PLAIN, Self::OLD, Self::NEW, Self::CANDIDATE];
}

/// What the worker does with a leased job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behaviour {
    Complete,
    /// Never respond.
    Abandon,
    Nack,
    /// Complete the job after its lease has expired.
    Overrun,
    /// Write the result but do not acknowledge.
    CrashAfterResult,
    /// Acknowledge without a result.
    AckWithoutResult,
}

impl Behaviour {
    fn draw(random: &mut StdRng) -> Self {
        match random.random_range(0..100) {
            0..4 => Self::Abandon,
            4..8 => Self::Nack,
            8..10 => Self::Overrun,
            10..14 => Self::CrashAfterResult,
            14..16 => Self::AckWithoutResult,
            _ => Self::Complete,
        }
    }
}

/// A job that this worker holds, or held.
struct Job {
    lease: wire::LeaseRef,
    token: Bytes,
    value: Option<u64>,
    /// The job is a retried dead letter.
    is_retry: bool,
}

/// The jobs from one lease request, and where to send their responses.
struct LeasedJobs {
    jobs: Vec<Job>,
    group: String,
    queue_id: u64,
    results: String,
    is_replay: bool,
    can_complete: bool,
}

struct Worker {
    shared: Arc<Shared>,
    connection: Client,
    client: u64,
    partition: u32,
    role: Role,
    random: StdRng,
    /// The jobs that its last `Complete` request has leased.
    next: Option<LeasedJobs>,
}

/// Processes the jobs of one partition until all have finished.
pub(super) async fn work(shared: Arc<Shared>, partition: u32, role: Role, random: StdRng) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    let mut worker = Worker { shared, connection, client, partition, role, random, next: None };
    if !role.labels.is_empty() {
        worker.note(Fact::Offers { labels: role.labels.iter().map(ToString::to_string).collect() });
    }
    while !worker.shared.over.is_set() {
        match worker.take().await {
            Ok(taken) => {
                for job in &taken.jobs {
                    worker.finish(&taken, job).await;
                }
            }
            Err(error) => {
                tracing::debug!("cannot lease jobs from {}/{partition}: {error}", worker.shared.jobs);
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl Worker {
    fn note(&self, fact: Fact) {
        self.shared.note(self.client, self.partition, fact);
    }

    /// Whether it does without `Complete` and `WatchWork`, as a minimal client may.
    fn is_minimal(&self) -> bool {
        self.client.is_multiple_of(2)
    }

    async fn take(&mut self) -> Result<LeasedJobs, Error> {
        if let Some(next) = self.next.take() {
            return Ok(next);
        }
        let work = self.ask();
        let (leased, bytes) = match self.connection.request(Body::Work(work.clone()), Vec::new()).await? {
            (Body::Leased(leased), bytes) => (leased, bytes),
            _ => (wire::Leased::default(), Bytes::new()),
        };
        if leased.can_watch && !self.is_minimal() {
            timeout(WATCH_TIME, self.connection.watch_work(work, u32::MAX)).await.ok();
        }
        Ok(self.taken(leased, bytes))
    }

    /// Records a request for jobs, and returns it.
    fn ask(&mut self) -> wire::Work {
        let Role { operator, version, replays, labels } = self.role;
        let work = wire::Work {
            topic: self.shared.jobs.clone(),
            partition: self.partition,
            group: GROUP.to_owned(),
            worker: format!("worker-{}", self.client),
            operator_id: operator.to_owned(),
            jobs_max: self.random.random_range(1..=TAKE_COUNT_MAX),
            wait_ms: TAKE_WAIT_MS,
            lease_ms: LEASE_MS,
            replays: replays.into(),
            labels: labels.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        self.note(Fact::Asks { version, candidate: replays == WorkReplays::Only });
        work
    }

    fn taken(&self, leased: wire::Leased, bytes: Bytes) -> LeasedJobs {
        let records = records(bytes).unwrap_or_default();
        let replay = leased.replay.clone().unwrap_or_default();
        let mut jobs = Vec::new();
        for wire::Lease { offset, attempt, token, .. } in leased.leases {
            let (value, is_retry) = records
                .iter()
                .find(|(at, ..)| *at == offset)
                .map_or((None, false), |(_, value, again)| (*value, *again));
            self.note(Fact::Takes { job: value, offset, attempt, replay: replay.id.clone() });
            self.shared.leased.lock().extend(value);
            jobs.push(Job { lease: wire::LeaseRef { offset, attempt }, token, value, is_retry });
        }
        let is_replay = !replay.id.is_empty();
        let (group, results) = if is_replay {
            (replay.group, replay.results_topic)
        } else {
            (GROUP.to_owned(), self.shared.results.clone())
        };
        LeasedJobs { jobs, group, queue_id: leased.queue_id, results, is_replay, can_complete: leased.can_complete }
    }

    async fn finish(&mut self, taken: &LeasedJobs, job: &Job) {
        sleep(Duration::from_millis(self.random.random_range(1..60))).await;
        let text = format!("job {:?} ran\n", job.value);
        if self.shared.setup.kind == super::Kind::Composed && self.log(taken, job, &text, 0).await {
            self.note(Fact::Logged { offset: job.lease.offset, attempt: job.lease.attempt, text });
        }
        let has_steps = self.shared.setup.has_steps()
            && !taken.is_replay
            && job.value.is_some_and(|value| value % STEPS_EVERY == 0);
        let finished = if has_steps { self.steps(taken, job).finished().await } else { None };
        if let Some(finished) = &finished {
            self.steps(taken, job).run(0, finished).await;
            if job.lease.attempt > 1 {
                self.steps(taken, job).store_late(job.lease.attempt - 1).await;
            }
        }
        let is_poison = job.value.is_some_and(|value| value % POISON_EVERY == 0) && !job.is_retry;
        let behaviour = if is_poison && !taken.is_replay { Behaviour::Nack } else { Behaviour::draw(&mut self.random) };
        match behaviour {
            Behaviour::Abandon => return,
            Behaviour::Nack => return self.nack(taken, job).await,
            Behaviour::AckWithoutResult if !taken.is_replay => return self.settle(taken, job, true).await,
            Behaviour::Overrun => sleep(Duration::from_millis(u64::from(LEASE_MS) + 500)).await,
            Behaviour::Complete | Behaviour::CrashAfterResult | Behaviour::AckWithoutResult => {}
        }
        if let Some(finished) = &finished {
            self.steps(taken, job).run(1, finished).await;
        }
        let Some((produce, batch)) = self.result(taken, job) else { return };
        let settles = behaviour != Behaviour::CrashAfterResult;
        if settles && taken.can_complete && !self.is_minimal() && self.complete(taken, job, &produce, &batch).await {
            return;
        }
        let answer = self.connection.request(Body::Produce(produce), vec![batch]).await;
        if settles && matches!(answer, Ok(_) | Err(Error::Server { code: ErrorCode::Duplicate, .. })) {
            self.settle(taken, job, false).await;
        }
    }

    fn steps(&self, taken: &LeasedJobs, job: &Job) -> Steps<'_> {
        let Self { shared, connection, client, partition, .. } = self;
        Steps { shared, connection, client: *client, partition: *partition, queue_id: taken.queue_id, lease: job.lease }
    }

    /// Sends the result with its ack, and after the last job asks for more. Returns whether the job is settled.
    async fn complete(&mut self, taken: &LeasedJobs, job: &Job, produce: &wire::Produce, batch: &Bytes) -> bool {
        let ack = Some(self.ack(taken, job, false));
        let next = taken.jobs.last().is_some_and(|last| last.lease == job.lease).then(|| self.ask());
        let request = Body::Complete(wire::Complete { produce: Some(produce.clone()), ack, next }.into());
        let Ok((Body::Completed(completed), bytes)) = self.connection.request(request, vec![batch.clone()]).await
        else {
            return false;
        };
        self.next = completed.leased.map(|leased| self.taken(leased, bytes));
        completed.settled.is_some()
    }

    async fn nack(&mut self, taken: &LeasedJobs, job: &Job) {
        let nack = wire::Nack {
            topic: self.shared.jobs.clone(),
            partition: self.partition,
            group: taken.group.clone(),
            leases: vec![job.lease],
            delay_ms: self.random.random_range(0..500),
            reason: "it cannot be done".to_owned(),
            queue_id: taken.queue_id,
            ..Default::default()
        };
        let wire::LeaseRef { offset, attempt } = job.lease;
        self.note(Fact::Nacks { offset, attempt });
        // If the nack is lost, the lease expires anyway.
        let has_ended = self.connection.request(Body::Nack(nack), Vec::new()).await.is_ok();
        if has_ended && self.shared.setup.kind == super::Kind::Composed && self.log(taken, job, "late", 1_000).await {
            self.note(Fact::LoggedLate { offset, attempt });
        }
    }

    /// Adds to the job's log, and returns whether that was acknowledged.
    async fn log(&self, taken: &LeasedJobs, job: &Job, text: &str, log_start: u32) -> bool {
        let report = wire::ReportJob {
            topic: self.shared.jobs.clone(),
            partition: self.partition,
            group: taken.group.clone(),
            queue_id: taken.queue_id,
            lease: Some(job.lease),
            log: text.to_owned(),
            log_start,
            ..Default::default()
        };
        self.connection.request(Body::ReportJob(Box::new(report)), Vec::new()).await.is_ok()
    }

    async fn settle(&self, taken: &LeasedJobs, job: &Job, alone: bool) {
        let _ = self.connection.request(Body::Ack(self.ack(taken, job, alone)), Vec::new()).await;
    }

    /// Records an ack, and returns it.
    fn ack(&self, taken: &LeasedJobs, job: &Job, alone: bool) -> wire::Ack {
        if !taken.is_replay {
            let wire::LeaseRef { offset, attempt } = job.lease;
            self.note(Fact::Settles { offset, attempt, alone });
            if alone {
                self.shared.acked_without_result.lock().insert((self.partition, offset, job.value));
            }
        }
        wire::Ack {
            topic: self.shared.jobs.clone(),
            partition: self.partition,
            group: taken.group.clone(),
            leases: vec![job.lease],
            queue_id: taken.queue_id,
        }
    }

    /// Records the job's result, and returns its request.
    fn result(&mut self, taken: &LeasedJobs, job: &Job) -> Option<(wire::Produce, Bytes)> {
        let value = job.value?;
        let mut builder = BatchBuilder::new();
        // A small record always fits in the batch.
        let _ = builder.push(&Record {
            id: self.random.random(),
            event_type: EventType::JobResult as u8,
            payload: payload::of_job(value).into(),
            ..Default::default()
        });
        let mut batch = BytesMut::new();
        builder.build(Compression::None, None).encode_into(&mut batch);
        let produce = wire::Produce {
            topic: taken.results.clone(),
            partition: self.partition,
            lease_tokens: vec![job.token.clone()],
            ..Default::default()
        };
        if !taken.is_replay {
            self.note(Fact::Completes { offset: job.lease.offset });
        }
        Some((produce, batch.freeze()))
    }
}

/// Returns each record's offset, its job, and whether it is a retried dead letter.
fn records(mut bytes: Bytes) -> Result<Vec<(u64, Option<u64>, bool)>, DecodeError> {
    let mut out = Vec::new();
    while !bytes.is_empty() {
        let batch = Batch::split_from(&mut bytes)?;
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?;
        arqon_proto::records::<DecodeError>(&batch, |index, record| {
            let stamp = stamps.as_ref().and_then(|stamps| stamps.at(u64::from(index)));
            let is_retry = stamp.is_some_and(|stamp| stamp.has_cause());
            out.push((batch.header.base_offset.0 + u64::from(index), payload::job_of(record.payload), is_retry));
            Ok(())
        })?;
    }
    Ok(out)
}
