//! Jobs with crashing workers. Each job must get exactly one result.
//!
//! The workers use the wire protocol directly, so that every step is recorded: leasing a job (`take`), writing its
//! result (`result`), and `ack` or `nack`. The seed decides when a worker forgets a job, crashes with it, finishes
//! after its lease expired, nacks it, or crashes between the result and the ack. One worker per partition holds its
//! jobs for seconds under a long lease, which must not expire early.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Batch, BatchBuilder, Compression, DecodeError, RecordParts};
use arqon_queue_checks::ProgressDeadline;
use arqon_sdk::{Client, Error, frame::Body, wire};
use bytes::{Bytes, BytesMut};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{task::JoinSet, time::sleep};

use super::{
    JOBS_TOPIC, RESULTS_TOPIC, Shared, append,
    drain::{drain_all, read_leaders},
    error_text, finish, key, read,
};
use crate::{
    check::CONVERGE_SECONDS_MAX,
    history::{Kind, Line, Value},
    payload,
};

/// Maximum backlog of jobs before submission pauses.
pub(super) const WAITING_COUNT_MAX: u64 = 500;
/// Workers per partition.
const WORKER_COUNT: u32 = 4;
/// Maximum jobs per request.
const TAKE_COUNT_MAX: u32 = 4;
/// The normal lease duration.
const LEASE_TIME: Duration = Duration::from_secs(2);
/// The slow worker's lease duration. A lease whose response was lost must expire within the final wait for results.
const SLOW_LEASE_TIME: Duration = Duration::from_secs(20);
/// How long the slow worker holds each job, in ms.
const SLOW_HOLD_MS: (u64, u64) = (2_000, 15_000);
/// Long-poll time of a request for jobs.
const TAKE_WAIT_MS: u32 = 200;
/// The queue group.
const GROUP: &str = "jepsen";

/// What a worker does with a leased job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    Complete,
    /// The worker continues without settling the job.
    Forget,
    /// The worker's connections close.
    Die,
    /// The worker completes the job after its lease has expired.
    Stall,
    Nack,
    /// The worker writes the result and crashes before the ack.
    DieAfterResult,
}

impl Behavior {
    fn choose(random: &mut StdRng) -> Self {
        match random.random_range(0..100) {
            0..3 => Self::Forget,
            3..5 => Self::Die,
            5..6 => Self::Stall,
            6..9 => Self::Nack,
            9..13 => Self::DieAfterResult,
            _ => Self::Complete,
        }
    }
}

/// The workers, which keep running after the last job is submitted.
pub(super) struct Workers {
    tasks: JoinSet<()>,
    state: Arc<WorkerState>,
}

/// What the workers share.
struct WorkerState {
    shared: Arc<Shared>,
    stop: AtomicBool,
    /// Per partition: jobs whose result is stored.
    settled: Vec<Mutex<HashSet<u64>>>,
}

impl WorkerState {
    fn settle(&self, partition: u32, value: u64) {
        let mut settled = self.settled[partition as usize].lock();
        if settled.insert(value) {
            self.shared.settled_counts[partition as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    fn settled_count(&self, partition: usize) -> u64 {
        self.settled[partition].lock().len() as u64
    }
}

/// Starts submitters, workers, and readers of the results.
pub(super) fn start(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) -> Result<Workers, Error> {
    let partition_count = shared.setup.partition_count;
    let settled = (0..partition_count).map(|_| Mutex::default()).collect();
    let state = Arc::new(WorkerState { shared: shared.clone(), stop: AtomicBool::new(false), settled });
    let mut workers = JoinSet::new();
    for partition in 0..partition_count {
        append::producers(shared, partition, 1, tasks)?;
        read::start(shared, RESULTS_TOPIC, partition, tasks)?;
        for index in 0..=WORKER_COUNT {
            let seed = shared.setup.seed ^ (u64::from(partition) << 32) ^ (u64::from(index) << 20);
            let worker = Worker {
                state: state.clone(),
                random: StdRng::seed_from_u64(seed),
                partition,
                name: format!("worker-{partition}-{index}"),
                process: shared.history.new_process(),
                client: shared.setup.client("worker")?,
                is_slow: index == WORKER_COUNT,
            };
            workers.spawn(worker.run());
        }
    }
    Ok(Workers { tasks: workers, state })
}

impl Workers {
    /// Waits until every job has a result or results stop arriving, then performs the final read of both topics.
    pub(super) async fn finish(mut self, shared: &Arc<Shared>, ends: &[u64]) -> Result<(), super::Error> {
        let mut deadline = ProgressDeadline::new(Duration::from_secs(CONVERGE_SECONDS_MAX));
        let jobs = read_leaders(shared, JOBS_TOPIC, ends, deadline.at(), false).await?;
        let done = || jobs.iter().enumerate().all(|(index, jobs)| self.state.settled_count(index) >= jobs.count);
        while !done() && !deadline.is_expired() {
            sleep(Duration::from_millis(50)).await;
            deadline.observe((0..jobs.len()).map(|partition| self.state.settled_count(partition)).sum());
        }
        self.state.stop.store(true, Ordering::Release);
        finish(&mut self.tasks).await;
        let ends: Vec<u64> = jobs.iter().map(|jobs| jobs.end).collect();
        drain_all(shared, JOBS_TOPIC, &ends).await?;
        drain_all(shared, RESULTS_TOPIC, &vec![0; ends.len()]).await
    }
}

/// A leased job.
struct Job {
    offset: u64,
    attempt: u32,
    token: Bytes,
    value: Option<u64>,
}

struct Worker {
    state: Arc<WorkerState>,
    random: StdRng,
    partition: u32,
    name: String,
    process: u64,
    client: Client,
    /// Whether this is the slow worker, which holds each job under a long lease before completing it.
    is_slow: bool,
}

impl Worker {
    async fn run(mut self) {
        while !self.state.stop.load(Ordering::Acquire) {
            for job in self.take().await {
                let behavior = if self.is_slow { Behavior::Complete } else { Behavior::choose(&mut self.random) };
                if self.is_slow {
                    let kept = Duration::from_millis(self.random.random_range(SLOW_HOLD_MS.0..=SLOW_HOLD_MS.1));
                    // The pause ends early once submission stops.
                    self.state.shared.pause(kept).await;
                }
                if behavior == Behavior::Stall {
                    sleep(LEASE_TIME + Duration::from_millis(500)).await;
                }
                if !self.work(&job, behavior).await {
                    self.die();
                    break;
                }
            }
        }
    }

    /// Simulates a crash and restart: new connections and a new process, with the same random generator.
    fn die(&mut self) {
        self.process = self.state.shared.history.new_process();
        // The same options were accepted before. If they fail now, keep the old connections.
        if let Ok(client) = self.state.shared.setup.client("worker") {
            self.client = client;
        }
    }

    /// Handles a job according to `behavior`. Returns `false` if the worker crashed.
    async fn work(&mut self, job: &Job, behavior: Behavior) -> bool {
        // A corrupt payload gets no result; the checkers report it.
        let Some(value) = job.value else { return true };
        match behavior {
            Behavior::Forget => return true,
            Behavior::Die => return false,
            Behavior::Nack => {
                let delay_ms = self.random.random_range(0..500);
                let leases = vec![wire::LeaseRef { offset: job.offset, attempt: job.attempt }];
                let nack = wire::Nack {
                    topic: JOBS_TOPIC.to_owned(),
                    partition: self.partition,
                    group: GROUP.to_owned(),
                    leases,
                    delay_ms,
                    ..Default::default()
                };
                let line = Line {
                    offset: Some(job.offset),
                    attempt: Some(u64::from(job.attempt)),
                    ..self.line(Kind::Invoke, "nack", JOBS_TOPIC)
                };
                self.record(line.clone());
                // If the nack is lost, the lease expires anyway.
                match self.client.request(Body::Nack(nack), Vec::new()).await {
                    Ok(_) => self.record(Line { kind: Kind::Ok, ..line }),
                    Err(error) => self.unknown(line, error_text(&error)),
                }
                return true;
            }
            Behavior::Complete | Behavior::Stall | Behavior::DieAfterResult => {}
        }
        // Half of the jobs get their result and their ack in separate requests.
        let sends_ack = behavior != Behavior::DieAfterResult && job.offset.is_multiple_of(2);
        let stored = self.result(job, value, sends_ack).await;
        if behavior == Behavior::DieAfterResult {
            return false;
        }
        if let Some(stored) = stored {
            self.ack(job, value, stored.settled).await;
        }
        true
    }

    fn line(&self, kind: Kind, f: &str, topic: &str) -> Line {
        Line::client(self.process, kind, f, &key(topic, self.partition))
    }

    fn record(&self, line: Line) {
        self.state.shared.history.record(line);
    }

    /// Records an unknown outcome and retires the process.
    fn unknown(&mut self, line: Line, error: String) {
        self.record(Line { kind: Kind::Info, error: Some(error), ..line });
        self.process = self.state.shared.history.new_process();
    }

    async fn take(&mut self) -> Vec<Job> {
        let (lease, job_count_max) = if self.is_slow { (SLOW_LEASE_TIME, 1) } else { (LEASE_TIME, TAKE_COUNT_MAX) };
        let lease_ms = lease.as_millis() as u32;
        let work = wire::Work {
            topic: JOBS_TOPIC.to_owned(),
            partition: self.partition,
            group: GROUP.to_owned(),
            worker: self.name.clone(),
            jobs_max: self.random.random_range(1..=job_count_max),
            wait_ms: TAKE_WAIT_MS,
            lease_ms,
            ..Default::default()
        };
        let line = Line { lease_ms: Some(u64::from(lease_ms)), ..self.line(Kind::Invoke, "take", JOBS_TOPIC) };
        self.record(line.clone());
        let jobs = match self.client.request(Body::Work(work), Vec::new()).await {
            Ok((Body::Leased(leased), bytes)) => jobs(&key(JOBS_TOPIC, self.partition), leased, bytes),
            Ok(_) => Err("BAD_DATA: unexpected response to a request for jobs".to_owned()),
            Err(error) => Err(error_text(&error)),
        };
        match jobs {
            Ok(jobs) if jobs.is_empty() => {
                self.record(Line { kind: Kind::Ok, ..line });
                jobs
            }
            Ok(jobs) => {
                for job in &jobs {
                    self.record(Line {
                        kind: Kind::Ok,
                        value: job.value.map(Value::One),
                        offset: Some(job.offset),
                        attempt: Some(u64::from(job.attempt)),
                        ..line.clone()
                    });
                }
                jobs
            }
            Err(error) => {
                self.unknown(line, error);
                sleep(Duration::from_millis(100)).await;
                Vec::new()
            }
        }
    }

    /// Writes the result. `None` unless the job now has one.
    async fn result(&mut self, job: &Job, value: u64, sends_ack: bool) -> Option<wire::Completed> {
        let line = Line {
            value: Some(Value::One(value)),
            attempt: Some(u64::from(job.attempt)),
            ..self.line(Kind::Invoke, "result", RESULTS_TOPIC)
        };
        self.record(line.clone());
        let payload = payload::encode(&key(RESULTS_TOPIC, self.partition), value);
        let mut builder = BatchBuilder::new();
        let event_type = arqon_sdk::EventType::JobResult as u8;
        let id = self.random.random();
        let key = &[][..];
        let headers = &[][..];
        let _fits = builder.append(&RecordParts {
            id,
            event_type,
            schema: "",
            key,
            headers,
            extension: &[],
            payload: &payload,
        });
        let mut batch = BytesMut::new();
        builder.build(Compression::None, None).encode_into(&mut batch);
        let produce = wire::Produce {
            topic: RESULTS_TOPIC.to_owned(),
            partition: self.partition,
            lease_tokens: vec![job.token.clone()],
            ..Default::default()
        };
        let batch = vec![batch.freeze()];
        let complete = wire::Complete { produce: Some(produce.clone()), ack: Some(self.ack_of(job)), next: None };
        if sends_ack
            && let Ok((Body::Completed(completed), _)) =
                self.client.request(Body::Complete(complete.into()), batch.clone()).await
        {
            self.record(Line { kind: Kind::Ok, offset: completed.produced.as_ref().map(|it| it.base_offset), ..line });
            self.state.settle(self.partition, value);
            return Some(*completed);
        }
        match self.client.request(Body::Produce(produce), batch).await {
            Ok((Body::Produced(produced), _)) => {
                self.record(Line { kind: Kind::Ok, offset: Some(produced.base_offset), ..line });
            }
            Err(Error::Server { code: wire::ErrorCode::Duplicate, .. }) => {
                self.record(Line { kind: Kind::Ok, duplicate: Some(true), ..line });
            }
            Ok(_) => {
                self.unknown(line, "BAD_DATA: unexpected response to a result".to_owned());
                return None;
            }
            // Even a lost lease does not prove that an earlier attempt was not written.
            Err(error) => {
                self.unknown(line, error_text(&error));
                return None;
            }
        }
        self.state.settle(self.partition, value);
        Some(wire::Completed::default())
    }

    /// Sends the ack, unless it was `settled` with the result.
    async fn ack(&mut self, job: &Job, value: u64, settled: Option<wire::Settled>) {
        let line = Line {
            value: Some(Value::One(value)),
            offset: Some(job.offset),
            attempt: Some(u64::from(job.attempt)),
            ..self.line(Kind::Invoke, "ack", JOBS_TOPIC)
        };
        self.record(line.clone());
        let response = match settled {
            Some(settled) => Ok((Body::Settled(settled), Bytes::new())),
            None => self.client.request(Body::Ack(self.ack_of(job)), Vec::new()).await,
        };
        match response {
            Ok((Body::Settled(settled), _)) if settled.lost.is_empty() => {
                self.record(Line { kind: Kind::Ok, ..line });
            }
            // This also happens if an earlier attempt of this request succeeded and its response was lost.
            Ok((Body::Settled(_), _)) => {
                self.unknown(line, "LEASE_LOST: already settled or leased to another worker".to_owned())
            }
            Ok(_) => self.unknown(line, "BAD_DATA: unexpected response to an ack".to_owned()),
            Err(error) => self.unknown(line, error_text(&error)),
        }
    }

    fn ack_of(&self, job: &Job) -> wire::Ack {
        wire::Ack {
            topic: JOBS_TOPIC.to_owned(),
            partition: self.partition,
            group: GROUP.to_owned(),
            leases: vec![wire::LeaseRef { offset: job.offset, attempt: job.attempt }],
            ..Default::default()
        }
    }
}

/// Decodes the jobs in a response.
fn jobs(key: &str, leased: wire::Leased, mut bytes: Bytes) -> Result<Vec<Job>, String> {
    let mut values = std::collections::HashMap::new();
    while !bytes.is_empty() {
        let batch = Batch::split_from(&mut bytes).map_err(|error| format!("BAD_DATA: {error}"))?;
        arqon_proto::records::<DecodeError>(&batch, |index, record| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            values.insert(offset, payload::decode(key, record.payload));
            Ok(())
        })
        .map_err(|error| format!("BAD_DATA: {error}"))?;
    }
    let job = |lease: wire::Lease| {
        let wire::Lease { offset, attempt, token, .. } = lease;
        let value = values.get(&offset).copied().ok_or(format!("BAD_DATA: the job at offset {offset} is missing"))?;
        Ok(Job { offset, attempt, token, value })
    };
    leased.leases.into_iter().map(job).collect()
}
