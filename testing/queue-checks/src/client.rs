//! Clients of one topic of jobs. Each notes what it asks for before it does, and what it was told.
//!
//! | | |
//! |---|---|
//! | `submit.rs` | jobs with times, priorities, keys and ids, and somebody who thinks better of it |
//! | `work.rs` | workers that forget a job, die with it, sleep over its lease, or give it back |
//! | `clerk.rs` | pauses the queue, and has dead letters tried again |
//! | `replay.rs` | old jobs for another version, and operators that say that they are there |
//! | `closing.rs` | waits until every job has come to its end, and reads all that there is |

mod clerk;
mod closing;
mod replay;
mod submit;
mod work;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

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

use crate::Fact;

/// Patience with one call of the control plane.
const CALL_PATIENCE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longer than clocks jump.
const RETENTION_MS: u64 = 24 * 3_600_000;
/// So few that some jobs die of their workers alone.
pub(crate) const ATTEMPT_COUNT_MAX: u32 = 4;
const SUBMITTER_COUNT: u32 = 2;
const CANCELLER_COUNT: u32 = 2;
const WORKER_COUNT: u32 = 3;
/// The queue group of all workers.
const GROUP: &str = "promises";

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Jobs with all that their authors may want, cancelled ones, pauses, dead letters.
    Jobs,
    /// Plain jobs, and replays of them for another version.
    Replay,
}

/// What the clients of one topic need. Clones are the same.
#[derive(Clone)]
pub struct Setup {
    /// What they do.
    pub kind: Kind,
    /// The topic is `NAME.jobs`.
    pub name: String,
    /// Of each topic.
    pub partitions: u32,
    /// Copies of each partition; 0: as many as the cluster sees fit.
    pub replication: u32,
    /// Of every connection.
    pub options: Options,
    /// The control planes of the nodes.
    pub controls: Vec<Endpoint>,
    /// What goes into a call's `authorization`.
    pub bearer: String,
    /// Chooses what each client does.
    pub seed: u64,
    /// Mean time between two batches of one submitter.
    pub pace: Duration,
    /// How long the remaining work may go without progress once no more jobs come.
    pub patience: Duration,
    /// Takes who did or learned something, on which partition, and what.
    pub note: Arc<dyn Fn(u64, u32, Fact) + Send + Sync>,
}

/// Tells the clients that no more jobs are to come.
#[derive(Clone, Default)]
pub struct Ending(Arc<AtomicBool>);

impl Ending {
    /// From now on nothing new is begun.
    pub fn set(&self) {
        self.0.store(true, Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// What all clients share.
struct Desk {
    setup: Setup,
    jobs: String,
    results: String,
    /// No more jobs are published.
    ending: Ending,
    /// All jobs have ended.
    over: Ending,
    next_client: AtomicU64,
    next_job: AtomicU64,
    next_id: AtomicU64,
    /// By partition: jobs that somebody may cancel.
    doubtful: Vec<Mutex<Vec<u64>>>,
    /// Partition and offset of jobs that workers have settled without a result, or tried to.
    alone: Mutex<BTreeSet<(u32, u64)>>,
    /// A replay was started, and the topic of its results is there.
    has_replays: AtomicBool,
}

type Control = ControlClient<Channel>;

impl Desk {
    fn note(&self, client: u64, partition: u32, fact: Fact) {
        (self.setup.note)(client, partition, fact);
    }

    fn new_client(&self) -> u64 {
        self.next_client.fetch_add(1, Relaxed)
    }

    fn doubtful(&self, partition: u32) -> std::sync::MutexGuard<'_, Vec<u64>> {
        self.doubtful[partition as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// New connections; `None` for options that the SDK refuses.
    fn connect(&self) -> Option<Client> {
        Client::lazy(self.setup.options.clone()).ok()
    }

    /// Waits for a random time, less when no more jobs are to come.
    async fn pause(&self, random: &mut StdRng, ms: std::ops::Range<u64>) {
        let mut left = Duration::from_millis(random.random_range(ms));
        while !left.is_zero() && !self.ending.is_set() {
            let step = left.min(RETRY_PAUSE);
            sleep(step).await;
            left -= step;
        }
    }

    /// One call of the control plane of some node.
    async fn call<Q, A>(
        &self,
        random: &mut StdRng,
        message: Q,
        call: impl AsyncFnOnce(Control, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Status> {
        let endpoint = &self.setup.controls[random.random_range(0..self.setup.controls.len())];
        let mut request = Request::new(message);
        if let Ok(bearer) = self.setup.bearer.parse() {
            request.metadata_mut().insert("authorization", bearer);
        }
        let asked = async {
            let channel = endpoint.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
            call(ControlClient::new(channel), request).await
        };
        let late = |_| Err(Status::deadline_exceeded("no answer in time"));
        timeout(CALL_PATIENCE, asked).await.unwrap_or_else(late).map(Response::into_inner)
    }
}

/// Creates the topics, however often that takes.
pub async fn set_up(setup: &Setup) {
    let desk = Desk::new(setup.clone(), Ending::default());
    let mut random = StdRng::seed_from_u64(setup.seed);
    let config = wire::TopicConfig {
        name: desk.jobs.clone(),
        partitions: setup.partitions,
        replication: setup.replication,
        retention_ms: RETENTION_MS,
        attempts_max: ATTEMPT_COUNT_MAX,
        ..Default::default()
    };
    loop {
        let request = wire::CreateTopicRequest { config: Some(config.clone()) };
        match desk.call(&mut random, request, async |mut control, request| control.create_topic(request).await).await {
            Ok(_) => return,
            Err(status) if status.code() == Code::AlreadyExists => return,
            Err(status) => tracing::debug!("creating {}: {}", desk.jobs, status.message()),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Runs all clients until `ending` is set, then waits until every job has come to its end, and reads all that there is.
pub async fn run(setup: Setup, ending: Ending) {
    let desk = Arc::new(Desk::new(setup, ending));
    let mut random = StdRng::seed_from_u64(desk.setup.seed);
    let mut fork = || StdRng::seed_from_u64(random.random());
    let (mut authors, mut workers) = (JoinSet::new(), JoinSet::new());
    for partition in 0..desk.setup.partitions {
        for _ in 0..SUBMITTER_COUNT {
            authors.spawn(submit::submit(desk.clone(), partition, fork()));
        }
        match desk.setup.kind {
            Kind::Jobs => {
                for _ in 0..CANCELLER_COUNT {
                    authors.spawn(submit::cancel(desk.clone(), partition, fork()));
                }
                for _ in 0..WORKER_COUNT {
                    workers.spawn(work::work(desk.clone(), partition, work::Role::PLAIN, fork()));
                }
            }
            Kind::Replay => {
                for role in work::Role::ALL {
                    workers.spawn(work::work(desk.clone(), partition, role, fork()));
                }
            }
        }
    }
    match desk.setup.kind {
        Kind::Jobs => {
            authors.spawn(clerk::pause(desk.clone(), fork()));
            authors.spawn(clerk::try_again(desk.clone(), fork()));
        }
        Kind::Replay => {
            workers.spawn(replay::register(desk.clone()));
            authors.spawn(replay::replay(desk.clone(), fork()));
        }
    }
    finish(&mut authors).await;
    closing::close(&desk).await;
    desk.over.set();
    finish(&mut workers).await;
}

impl Desk {
    fn new(setup: Setup, ending: Ending) -> Self {
        let (jobs, results) = (format!("{}.jobs", setup.name), format!("{}.results", setup.name));
        let doubtful = (0..setup.partitions).map(|_| Mutex::default()).collect();
        let counter = || AtomicU64::new(1);
        Self {
            setup,
            jobs,
            results,
            ending,
            over: Ending::default(),
            next_client: counter(),
            next_job: counter(),
            next_id: counter(),
            doubtful,
            alone: Mutex::default(),
            has_replays: AtomicBool::new(false),
        }
    }
}

/// Waits for all; a panic in one is a panic here, as what it would have noted is missing.
async fn finish(tasks: &mut JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
    }
}
