//! A daemon's life: start-up, the run loop, and its exit.

use std::{
    io::{IsTerminal, Write},
    path::PathBuf,
    pin::pin,
    process::ExitCode,
};

use arqon_operators::{Admin, AttemptError, ExitSignals, Metrics, Rig, RigJob, RunOptions, run_rig};
use arqon_proto::wire;
use arqon_sdk::{Client, NewEvent, Options, Replays, SilenceHook};
use serde_json::json;
use tracing_subscriber::EnvFilter;

use crate::{Artifacts, Config, Kind};

/// Why a daemon exits with code 1. Printed as one line.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The flags of every daemon.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Configuration file (TOML); without one, ARQON_SERVER and ARQON_TOKEN select the bus
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Log one JSON document per line; RUST_LOG sets the level
    #[arg(long)]
    pub log_json: bool,
}

/// Starts logging and a runtime, runs `daemon`, and reports its failure.
pub fn main(kind: Kind, args: &Args, daemon: impl Future<Output = Result<(), Failure>>) -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Reporting a failed write would panic once the terminal is gone.
    let logs = logs.log_internal_errors(false).with_ansi(std::io::stderr().is_terminal());
    if args.log_json {
        logs.json().init()
    } else {
        logs.init()
    }
    match tokio::runtime::Runtime::new().map_err(Failure::from).and_then(|runtime| runtime.block_on(daemon)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            drop(writeln!(std::io::stderr(), "{}-operator: {failure}", kind.operator_type));
            ExitCode::FAILURE
        }
    }
}

/// A daemon that is connected to the bus and knows its queue.
pub struct Daemon {
    /// The connection, for streams.
    pub client: Client,
    /// The jobs topic.
    pub queue: wire::TopicDescription,
    registration: wire::OperatorRegistration,
    options: RunOptions,
    replays: Replays,
    provenance: Box<dyn Fn(NewEvent, bool) -> NewEvent + Send + Sync>,
    admin: Option<Admin>,
}

impl Daemon {
    /// Connects, and looks up the queue. Results go to the queue's own results topic.
    ///
    /// # Errors
    /// The credentials are missing or rejected, no server is reachable, or the queue does not exist.
    pub async fn connect<S: 'static>(kind: Kind, config: &Config<S>) -> Result<Self, Failure> {
        let registration = config.registration(kind);
        let mut options = config.options(kind, Metrics::new());
        let admin = config.admin_keys().bind(options.metrics.clone()).await?;
        let mut connection = Options::new(config.servers.clone(), "");
        connection.client_name = format!("{}-operator/{}", kind.operator_type, env!("CARGO_PKG_VERSION"));
        let client = Client::connect_with(connection, config.credentials()?).await?;
        let queue = client.describe_topic(&options.jobs_topic).await?;
        options.results_topic.clone_from(&queue.results_topic);
        let replays = config.replays.into();
        let provenance = Box::new(config.provenance());
        Ok(Self { client, queue, registration, options, replays, provenance, admin })
    }

    /// # Errors
    /// The queue is not exclusive, so its jobs could not fire.
    pub fn require_exclusive(&self) -> Result<(), Failure> {
        if self.queue.exclusive {
            return Ok(());
        }
        let topic = &self.queue.topic;
        Err(format!("{topic} is not exclusive; hardware needs a queue from `arqon topic create {topic} --exclusive`")
            .into())
    }

    /// Reads and stores the artifacts of this queue.
    #[must_use]
    pub fn artifacts(&self) -> Artifacts {
        Artifacts::new(self.client.clone(), self.queue.topic.clone())
    }

    /// Runs jobs until a signal arrives, and then lets the running ones finish. Prints `{"ready": true, ...}` when it first
    /// takes jobs. The configuration decides about replays and provenance, not `rig`.
    ///
    /// # Errors
    /// The bus permanently rejects the operator.
    pub async fn run(self, rig: impl Rig) -> Result<(), Failure> {
        let Self { client, registration, options, replays, provenance, admin, .. } = self;
        let mut signals = ExitSignals::listen()?;
        let shutdown = signals.wait();
        let address = admin.as_ref().map(|admin| admin.address.to_string());
        let ready = json!({ "ready": true, "operator": registration.operator_id, "admin": address });
        let _admin = admin.map(|admin| tokio::spawn(admin.serve()));
        let metrics = options.metrics.clone();
        let mut running =
            pin!(run_rig(&client, registration, options, Configured { rig, replays, provenance }, shutdown));
        tokio::select! {
            ended = &mut running => return Ok(ended?),
            // A closed pipe is no reason to stop.
            () = metrics.wait_ready() => drop(writeln!(std::io::stdout(), "{ready}")),
        }
        Ok(running.await?)
    }
}

/// A rig with the settings that all daemons have.
struct Configured<R> {
    rig: R,
    replays: Replays,
    provenance: Box<dyn Fn(NewEvent, bool) -> NewEvent + Send + Sync>,
}

impl<R: Rig> Rig for Configured<R> {
    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        Ok((self.provenance)(self.rig.run(job).await?, job.has_effects()))
    }

    fn replays(&self) -> Replays {
        self.replays
    }

    fn replay_safe(&self) -> bool {
        self.rig.replay_safe()
    }

    fn silence_hook(&self) -> Option<SilenceHook> {
        self.rig.silence_hook()
    }

    async fn ready(&self) {
        self.rig.ready().await;
    }
}
