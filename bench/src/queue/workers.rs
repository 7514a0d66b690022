//! Workers for one operator version. They run on a low-priority thread because they stand in for other machines: only
//! the nodes' work is under test.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
};

use arqon_operators::{JobError, Operator, RunOptions};
use arqon_proto::wire;
use arqon_sdk::{Client, Event, NewEvent, Options, Replays};
use tokio::sync::oneshot;

use super::{GROUP, text};

/// Operator type used by these benchmarks.
pub const TYPE: &str = "generic";
const NICENESS: i32 = 19;
const PARALLELISM: u32 = 1_000;

/// An operator that does almost no work.
struct NoopOperator {
    replays: Replays,
    done: Arc<AtomicU64>,
    make: fn(&Event) -> NewEvent,
}

impl Operator for NoopOperator {
    async fn run(&self, job: &Event, _: u32) -> Result<NewEvent, JobError> {
        self.done.fetch_add(1, Ordering::Relaxed);
        Ok((self.make)(job))
    }

    fn replays(&self) -> Replays {
        self.replays
    }

    fn replay_safe(&self) -> bool {
        true
    }
}

/// A running worker.
pub struct Workers {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<(), String>>,
    done: Arc<AtomicU64>,
}

impl Workers {
    /// Starts a worker of `version` for `topic`. `make` computes its results.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(
        (servers, token): (&str, &str),
        topic: &str,
        version: &str,
        replays: Replays,
        make: fn(&Event) -> NewEvent,
    ) -> Result<Self, String> {
        let (stop, stopped) = oneshot::channel::<()>();
        let done = Arc::new(AtomicU64::new(0));
        let operator = NoopOperator { replays, done: done.clone(), make };
        let registration = wire::OperatorRegistration {
            operator_id: format!("bench-{version}"),
            operator_type: TYPE.to_owned(),
            version: version.to_owned(),
            hardware_profile: "cpu".to_owned(),
            stage: "prototype".to_owned(),
            ..Default::default()
        };
        let options = RunOptions { parallelism: PARALLELISM, ..RunOptions::new(topic, GROUP) };
        let client = Options::new(servers.split(','), token);
        let work = move || {
            rustix::process::setpriority_process(None, NICENESS).map_err(text)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
            runtime.block_on(async move {
                let client = Client::connect(client).await.map_err(text)?;
                let shutdown = async {
                    // A dropped sender also means stop.
                    let _ = stopped.await;
                };
                arqon_operators::run(&client, registration, options, operator, shutdown).await.map_err(text)
            })
        };
        let thread = thread::Builder::new().name("workers".to_owned()).spawn(work).map_err(text)?;
        Ok(Self { stop, thread, done })
    }

    /// Jobs done so far.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// # Errors
    /// The worker failed.
    pub async fn stop(self) -> Result<(), String> {
        // The worker may have failed already.
        let _ended = self.stop.send(());
        let thread = self.thread;
        let joined = tokio::task::spawn_blocking(move || thread.join()).await.map_err(text)?;
        joined.map_err(|_| "the workers panicked".to_owned())?
    }
}
