//! The clients of one jobs topic. Each records a request before sending it, and then the response.
//!
//! | module | clients |
//! |---|---|
//! | `submit` | submit jobs with delays, TTLs, priorities, keys and ids, and cancel some |
//! | `backlog` | submit a backlog, and then jobs with ever new fairness keys |
//! | `work` | workers that sometimes abandon, crash on, overrun or nack a job |
//! | `steps` | the recorded steps of those workers |
//! | `admin` | pause the queue and retry dead letters |
//! | `compose` | set limits and a schedule |
//! | `replay` | replay old jobs on another version |
//! | `gateway` | workers of an exclusive queue, which the harness runs as separate processes |
//! | `rig_admin` | raise the budget, stop and resume the gateways, and acknowledge open pulses |
//! | `compaction` | write and read a compacted topic, instead of all the others |
//! | `settings` | change retention, tokens, policies and approvals, instead of all the others |
//! | `pipelines` | submit, run and follow jobs that hand over, and answer their questions, instead of all the others |
//! | `reshape` | submit, run and await jobs while the queue grows and moves, instead of all the others |
//! | `registration` | keep the operators registered |
//! | `restore` | continue on a restored cluster |
//! | `final_read` | wait until every job has finished, then read all jobs and results |

mod admin;
mod backlog;
mod compaction;
mod compose;
mod final_read;
mod gateway;
mod pipelines;
mod registration;
mod replay;
mod reshape;
mod restore;
mod rig_admin;
mod settings;
mod steps;
mod submit;
mod work;

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::wire::{self, control_client::ControlClient};
use arqon_sdk::{Client, Options};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{
    Code, Request, Response, Status,
    transport::{Channel, Endpoint},
};

pub use self::gateway::Gateway;
use crate::{Event, Fact, Mix, Usage};

/// Timeout of a control plane call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Longer than any clock jump.
const RETENTION_MS: u64 = 24 * 3_600_000;
/// Low enough that worker failures alone dead-letter some jobs.
pub(crate) const ATTEMPT_COUNT_MAX: u32 = 4;
const SUBMITTER_COUNT: u32 = 2;
const CANCELLER_COUNT: u32 = 2;
const WORKER_COUNT: u32 = 3;
/// The queue group of all workers.
const GROUP: &str = "promises";

/// The workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Jobs with all options, plus recorded steps, cancellations, pauses and dead letters.
    Jobs,
    /// The same with routing, fairness, limits, joins, job logs and a schedule.
    Composed,
    /// Plain jobs, and replays of them on another version.
    Replay,
    /// An exclusive queue with a budget, stops, and either cancellations or a second group. It needs one partition, and
    /// the harness must run its [`Gateway`]s.
    Rig,
    /// One worker, and a backlog that competes with ever new fairness keys.
    Backlog,
    /// No queue, but a compacted topic with keyed writes, tombstones and frequent passes.
    Compaction,
    /// No jobs, but changes of retention, tokens, policies and approvals.
    Settings,
    /// Jobs that hand over between two queues, with joins, questions and a schedule that skips overlaps.
    Pipelines,
    /// A queue that grows from one or two partitions to four, changes its replication factor, and is rebalanced together
    /// with all other topics. It needs at least three nodes.
    Reshape,
}

/// Configuration of one topic's clients.
#[derive(Clone)]
pub struct Setup {
    /// The workload.
    pub kind: Kind,
    /// Replaces the workload's usual job options and queue settings.
    pub mix: Option<Mix>,
    /// See [`Setup::topic`].
    pub name: String,
    /// Partitions per topic.
    pub partitions: u32,
    /// Replication factor; 0 selects the cluster's default.
    pub replication: u32,
    /// Options for every connection.
    pub options: Options,
    /// The nodes' control plane endpoints.
    pub controls: Vec<Endpoint>,
    /// The value of the `authorization` header.
    pub bearer: String,
    /// Signs an administrator's token with the given id.
    pub mint: Arc<dyn Fn(&str) -> String + Send + Sync>,
    /// Seed for the clients' random choices.
    pub seed: u64,
    /// Mean time between two batches of one submitter.
    pub pace: Duration,
    /// How long the remaining work may go without progress once submission has stopped.
    pub timeout: Duration,
    /// Records an event: the client id, the partition and the fact.
    pub note: Arc<dyn Fn(u64, u32, Fact) + Send + Sync>,
}

impl Setup {
    /// The topic: `NAME.jobs`, or `NAME` if it is compacted.
    #[must_use]
    pub fn topic(&self) -> String {
        if self.kind == Kind::Compaction { self.name.clone() } else { format!("{}.jobs", self.name) }
    }

    /// Whether two groups share the rig. Such a run cancels no jobs, because a response does not say for which group.
    fn has_second_group(&self) -> bool {
        self.kind == Kind::Rig && self.seed.is_multiple_of(3)
    }

    /// How many of the gateways have a silence hook: from none to all.
    fn hook_count(&self) -> usize {
        (self.seed % (gateway::GATEWAYS.len() as u64 + 1)) as usize
    }

    fn requires_silence(&self) -> bool {
        (self.seed / 4).is_multiple_of(2)
    }

    fn has_steps(&self) -> bool {
        matches!(self.kind, Kind::Jobs | Kind::Composed | Kind::Replay)
    }

    fn has_cancellations(&self) -> bool {
        !matches!(self.kind, Kind::Replay | Kind::Backlog) && !self.has_second_group()
    }
}

/// Signals the clients to stop submitting jobs.
#[derive(Clone, Default)]
pub struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    /// Sets the flag. Clients start no new work.
    pub fn set(&self) {
        self.0.store(true, Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// State shared by all clients.
struct Shared {
    setup: Setup,
    jobs: String,
    results: String,
    /// Set when submission stops.
    stop_flag: StopFlag,
    /// Set when all jobs have finished.
    over: StopFlag,
    next_client: AtomicU64,
    next_job: AtomicU64,
    next_id: AtomicU64,
    /// Offsets of jobs to cancel, by partition.
    to_cancel: Vec<Mutex<Vec<u64>>>,
    /// Partition, offset and value of jobs that a worker tried to acknowledge without a result.
    acked_without_result: Mutex<BTreeSet<(u32, u64, Option<u64>)>>,
    /// The values of the jobs that a worker has received.
    leased: Mutex<BTreeSet<u64>>,
    /// Partition and original offset of recent jobs that a join may wait for.
    to_join: Mutex<Vec<(u32, u64)>>,
    /// The time of the newest firing whose pipeline has started.
    last_firing_ms: AtomicU64,
    /// A replay was started, so its results topic exists.
    has_replays: AtomicBool,
    /// How many replays a restored cluster may have already.
    earlier_replay_count: u64,
    /// Later budgets of the exclusive queue are no lower.
    first_budget: Usage,
}

fn authorized<Q>(message: Q, bearer: &str) -> Request<Q> {
    let mut request = Request::new(message);
    if let Ok(bearer) = bearer.parse() {
        request.metadata_mut().insert("authorization", bearer);
    }
    request
}

type Control = ControlClient<Channel>;

impl Shared {
    fn note(&self, client: u64, partition: u32, fact: Fact) {
        (self.setup.note)(client, partition, fact);
    }

    fn new_client(&self) -> u64 {
        self.next_client.fetch_add(1, Relaxed)
    }

    fn to_cancel(&self, partition: u32) -> MutexGuard<'_, Vec<u64>> {
        self.to_cancel[partition as usize].lock()
    }

    /// Creates a client, or returns `None` if the SDK rejects the options.
    fn connect(&self) -> Option<Client> {
        Client::lazy(self.setup.options.clone()).ok()
    }

    /// Sleeps for a random time, or until submission stops.
    async fn pause(&self, random: &mut StdRng, ms: std::ops::Range<u64>) {
        let mut left = Duration::from_millis(random.random_range(ms));
        while !left.is_zero() && !self.stop_flag.is_set() {
            let step = left.min(RETRY_DELAY);
            sleep(step).await;
            left -= step;
        }
    }

    fn any_control(&self, random: &mut StdRng) -> &Endpoint {
        &self.setup.controls[random.random_range(0..self.setup.controls.len())]
    }

    /// Calls the control plane of a random node.
    async fn call<Q, A>(
        &self,
        random: &mut StdRng,
        message: Q,
        call: impl AsyncFnOnce(Control, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Status> {
        let endpoint = self.any_control(random);
        let request = authorized(message, &self.setup.bearer);
        let asked = async {
            let channel = endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
            call(ControlClient::new(channel), request).await
        };
        let late = |_| Err(Status::deadline_exceeded("timed out"));
        timeout(CALL_TIMEOUT, asked).await.unwrap_or_else(late).map(Response::into_inner)
    }
}

/// Creates the topics, retrying until that succeeds.
pub async fn set_up(setup: &Setup) {
    let shared = Shared::new(setup.clone(), StopFlag::default());
    let mut random = StdRng::seed_from_u64(setup.seed);
    let queue = wire::TopicConfig {
        name: shared.jobs.clone(),
        partitions: setup.partitions,
        replication: setup.replication,
        retention_ms: RETENTION_MS,
        attempts_max: match setup.kind {
            Kind::Pipelines | Kind::Reshape => pipelines::ATTEMPT_COUNT_MAX,
            _ => ATTEMPT_COUNT_MAX,
        },
        exclusive: setup.kind == Kind::Rig,
        ..Default::default()
    };
    let config = if setup.kind == Kind::Compaction { compaction::topic_config(setup) } else { queue };
    loop {
        let request = wire::CreateTopicRequest { config: Some(config.clone()) };
        match shared.call(&mut random, request, async |mut control, request| control.create_topic(request).await).await
        {
            Ok(_) => break,
            Err(status) if status.code() == Code::AlreadyExists => break,
            Err(status) => tracing::debug!("cannot create {}: {}", shared.jobs, status.message()),
        }
        sleep(RETRY_DELAY).await;
    }
    compose::set_settings(&shared).await;
    match setup.kind {
        Kind::Rig => rig_admin::set_up(&shared).await,
        Kind::Composed => compose::set_schedule(&shared).await,
        Kind::Compaction => compaction::fill(Arc::new(shared), &mut random).await,
        Kind::Settings => settings::set_up(&shared, &mut random).await,
        Kind::Pipelines => pipelines::set_up(&shared, config).await,
        Kind::Jobs | Kind::Replay | Kind::Backlog | Kind::Reshape => {}
    }
}

/// Runs all clients until `stop_flag` is set, waits until every job has finished, and reads all jobs and results.
pub async fn run(setup: Setup, stop_flag: StopFlag) {
    let random = StdRng::seed_from_u64(setup.seed);
    run_clients(Arc::new(Shared::new(setup, stop_flag)), random).await;
}

/// Like [`run`], on a restored cluster. `earlier` is the history so far, up to [`Fact::Restored`].
pub async fn run_restored(setup: Setup, stop_flag: StopFlag, earlier: &[Event]) {
    let mut random = StdRng::seed_from_u64(setup.seed.wrapping_add(1));
    let mut shared = Shared::new(setup, stop_flag);
    restore::recall(&mut shared, earlier);
    if shared.setup.kind != Kind::Compaction {
        restore::resume(&shared, &mut random).await;
    }
    run_clients(Arc::new(shared), random).await;
}

async fn run_clients(shared: Arc<Shared>, mut random: StdRng) {
    match shared.setup.kind {
        Kind::Compaction => return compaction::run(shared, random).await,
        Kind::Settings => return settings::run(shared, random).await,
        Kind::Pipelines => return pipelines::run(shared, random).await,
        Kind::Reshape => return reshape::run(shared, random).await,
        _ => {}
    }
    let mut fork = || StdRng::seed_from_u64(random.random());
    let mut producers = JoinSet::new();
    let mut workers = JoinSet::new();
    for partition in 0..shared.setup.partitions {
        let submitter_count = if shared.setup.kind == Kind::Backlog { 0 } else { SUBMITTER_COUNT };
        for _ in 0..submitter_count {
            producers.spawn(submit::submit(shared.clone(), partition, fork()));
        }
        if shared.setup.has_cancellations() {
            for _ in 0..CANCELLER_COUNT {
                producers.spawn(submit::cancel(shared.clone(), partition, fork()));
            }
        }
        match shared.setup.kind {
            Kind::Rig | Kind::Compaction | Kind::Settings | Kind::Pipelines | Kind::Reshape => {}
            Kind::Backlog => {
                producers.spawn(backlog::submit(shared.clone(), partition, fork()));
                workers.spawn(work::work(shared.clone(), partition, work::Role::PLAIN, fork()));
            }
            Kind::Jobs => {
                for _ in 0..WORKER_COUNT {
                    workers.spawn(work::work(shared.clone(), partition, work::Role::PLAIN, fork()));
                }
            }
            Kind::Composed => {
                for labels in work::LABELS {
                    workers.spawn(work::work(
                        shared.clone(),
                        partition,
                        work::Role { labels, ..work::Role::PLAIN },
                        fork(),
                    ));
                }
            }
            Kind::Replay => {
                for role in work::Role::ALL {
                    workers.spawn(work::work(shared.clone(), partition, role, fork()));
                }
            }
        }
    }
    match shared.setup.kind {
        Kind::Backlog | Kind::Compaction | Kind::Settings | Kind::Pipelines | Kind::Reshape => {}
        Kind::Jobs | Kind::Composed => {
            if shared.setup.kind == Kind::Composed {
                producers.spawn(compose::change_limits(shared.clone(), fork()));
            }
            producers.spawn(admin::pause(shared.clone(), fork()));
            producers.spawn(admin::retry_dead_letters(shared.clone(), fork()));
        }
        Kind::Replay => {
            let roles = work::Role::ALL.iter().filter(|role| !role.operator.is_empty());
            let operators = roles.map(|role| (role.operator, role.version)).collect();
            workers.spawn(registration::register(shared.clone(), replay::OPERATOR_TYPE, operators));
            producers.spawn(replay::replay(shared.clone(), fork()));
        }
        Kind::Rig => {
            let operators = gateway::GATEWAYS.map(|(operator, _)| (operator, 1)).into();
            workers.spawn(registration::register(shared.clone(), gateway::OPERATOR_TYPE, operators));
            producers.spawn(rig_admin::raise_budget(shared.clone(), fork()));
            producers.spawn(rig_admin::stop(shared.clone(), fork()));
            workers.spawn(rig_admin::acknowledge(shared.clone(), fork()));
        }
    }
    finish(&mut producers).await;
    if shared.setup.kind == Kind::Rig {
        workers.spawn(rig_admin::let_drain(shared.clone()));
    }
    if shared.setup.kind == Kind::Composed {
        compose::read_firings(&shared).await;
    }
    final_read::close(&shared).await;
    if shared.setup.kind == Kind::Rig {
        rig_admin::read_spent(&shared).await;
    }
    shared.over.set();
    finish(&mut workers).await;
}

impl Shared {
    fn new(setup: Setup, stop_flag: StopFlag) -> Self {
        let jobs = setup.topic();
        let results = format!("{}.results", setup.name);
        let to_cancel = (0..setup.partitions).map(|_| Mutex::default()).collect();
        let counter = || AtomicU64::new(1);
        Self {
            setup,
            jobs,
            results,
            stop_flag,
            over: StopFlag::default(),
            next_client: counter(),
            next_job: counter(),
            next_id: counter(),
            to_cancel,
            acked_without_result: Mutex::default(),
            to_join: Mutex::default(),
            last_firing_ms: AtomicU64::new(0),
            has_replays: AtomicBool::new(false),
            leased: Mutex::default(),
            earlier_replay_count: 0,
            first_budget: rig_admin::FIRST_BUDGET,
        }
    }
}

/// Waits for all tasks and propagates panics, because a panicked client leaves the history incomplete.
async fn finish(tasks: &mut JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
    }
}
