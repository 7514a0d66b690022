//! Workloads: client activity during the faults, and the final read of every replica.
//!
//! ```text
//!   append     SDK producers, each shared by several processes   ─┐
//!   producers  explicit sequence numbers and deliberate retries   ├─ polls of the leader and every replica,
//!   queue      jobs, crashing workers, results                   ─┤  and linearizable tail reads
//!   expiry     a topic with a retention shorter than clock jumps ─┤  (append, producers, expiry)
//!   group      a consumer group whose members join and leave     ─┤
//!   kafka      a Kafka producer and consumer group, in Python    ─┤
//!   archive    appends, reread from the archive                  ─┤
//!   shield     appends and leader reads through a Shield         ─┤
//!   circuit    events, and a circuit that derives from them      ─┤
//!   jobs       delays, priorities, keys, ids, pauses, retries     │  (checked by testing/queue-checks/)
//!   replay     past jobs rerun on another version                 │
//!   rig        an exclusive queue: dying gateways, budget, stops  │
//!   compaction keyed writes, tombstones and frequent passes       │
//!   reshape    queue growth, replication changes, rebalances      │
//!   pipelines  jobs that hand over, joins and a schedule          │
//!   metadata   topics created, altered, moved, deleted, listed    │
//!                                                                 └─ drain: reads every replica to its end
//! ```
//!
//! Each workload has one [`Kind`].

mod append;
mod archived;
mod circuit;
mod control;
mod drain;
mod expiry;
mod gateways;
mod group;
mod jobs;
mod kafka;
mod metadata;
mod producers;
mod queue;
mod read;
mod tail;
mod tokens;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_sdk::{Client, Event, Options};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    check::KAFKA_TOPIC,
    history::{Line, Writer},
    payload,
};
use control::Control;

/// Timeout for one client operation, including retries.
const REQUEST_SECONDS_MAX: u64 = 10;
/// Poll interval while waiting for writes to resume.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A one-line error that prevents a workload from running.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl std::convert::From<arqon_sdk::Error> for Error {
    fn from(error: arqon_sdk::Error) -> Self {
        Self(error_text(&error))
    }
}

/// A kind of workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    /// Append unique values and read them back.
    Append,
    /// Idempotent producers that deliberately resend batches.
    Producers,
    /// Jobs and results, with crashing workers.
    Queue,
    /// Create, alter, move, delete and list topics.
    Metadata,
    /// Requests with invalid tokens.
    Tokens,
    /// A topic whose retention is shorter than the clock jumps.
    Expiry,
    /// Events, and a circuit that derives from them.
    Circuit,
    /// A consumer group whose members join and leave.
    Group,
    /// Jobs with delays, priorities, keys and ids, plus cancellations, pauses and retries.
    Jobs,
    /// The same with routing, fairness, limits, joins, job logs and a schedule.
    Composed,
    /// Replay past jobs on another version.
    Replay,
    /// An exclusive queue with dying gateways, a budget and stops.
    Rig,
    /// An idempotent Kafka producer and a consumer group; needs python3 with confluent-kafka.
    Kafka,
    /// A compacted topic with tombstones, frequent passes and a lagging reader.
    Compaction,
    /// Appends that are reread from the archive, which is on for all topics of the run.
    Archive,
    /// Appends and leader reads through a Shield (the WebSocket gateway).
    Shield,
    /// Changes of retention, tokens, policies and approvals, each of which must take effect.
    Settings,
    /// Jobs on a queue that grows, changes its replication factor and is rebalanced.
    Reshape,
    /// Jobs that hand over between two queues, with joins and a schedule.
    Pipelines,
}

impl Kind {
    /// All workloads.
    pub const ALL: [Self; 19] = [
        Self::Append,
        Self::Producers,
        Self::Queue,
        Self::Metadata,
        Self::Tokens,
        Self::Expiry,
        Self::Circuit,
        Self::Group,
        Self::Jobs,
        Self::Composed,
        Self::Replay,
        Self::Rig,
        Self::Kafka,
        Self::Compaction,
        Self::Archive,
        Self::Shield,
        Self::Settings,
        Self::Reshape,
        Self::Pipelines,
    ];

    /// The name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Producers => "producers",
            Self::Queue => "queue",
            Self::Metadata => "metadata",
            Self::Tokens => "tokens",
            Self::Expiry => "expiry",
            Self::Circuit => "circuit",
            Self::Group => "group",
            Self::Jobs => "jobs",
            Self::Composed => "composed",
            Self::Replay => "replay",
            Self::Rig => "rig",
            Self::Kafka => "kafka",
            Self::Compaction => "compaction",
            Self::Shield => "shield",
            Self::Archive => "archive",
            Self::Settings => "settings",
            Self::Reshape => "reshape",
            Self::Pipelines => "pipelines",
        }
    }

    /// A one-line description.
    #[must_use]
    pub fn purpose(self) -> &'static str {
        match self {
            Self::Append => "append unique values and read them from the leader and every replica",
            Self::Producers => "idempotent producers that deliberately resend batches",
            Self::Queue => "jobs with crashing workers; each job must get exactly one result",
            Self::Metadata => "create, alter, move, delete and list topics under load",
            Self::Tokens => "every kind of request with expired, forged and other tenants' tokens",
            Self::Expiry => "a topic with 30 minutes of retention, which must lose nothing when clocks jump",
            Self::Circuit => "a circuit that is repeatedly updated while its output is checked against a model",
            Self::Group => "a consumer group whose members crash, leave, and commit after losing their partitions",
            Self::Jobs => {
                "jobs with delays, priorities, keys and ids, plus cancellations, pauses and dead-letter retries"
            }
            Self::Composed => "the jobs workload with routing, fairness, limits, joins, job logs and a schedule",
            Self::Replay => "replay past jobs on another version of their operator, alongside live jobs",
            Self::Rig => "an exclusive queue with a budget, stops, and gateways that die in mid-pulse",
            Self::Kafka => "an idempotent Kafka producer and a consumer group; needs python3 with confluent-kafka",
            Self::Compaction => "a compacted topic with tombstones, frequent passes and a lagging reader",
            Self::Settings => "changes of retention, tokens, policies and approvals, each of which must take effect",
            Self::Reshape => "jobs on a queue that grows, changes its replication factor and is rebalanced",
            Self::Pipelines => "jobs that hand over between two queues, with joins, questions and a schedule",
            Self::Shield => "appends and leader reads through a Shield (the WebSocket gateway)",
            Self::Archive => "appends that are reread from the archive, which is on for all topics of the run",
        }
    }

    /// Its counterpart in `testing/queue-checks`, if its clients are there.
    fn shared(self) -> Option<arqon_queue_checks::Kind> {
        match self {
            Self::Jobs => Some(arqon_queue_checks::Kind::Jobs),
            Self::Composed => Some(arqon_queue_checks::Kind::Composed),
            Self::Replay => Some(arqon_queue_checks::Kind::Replay),
            Self::Rig => Some(arqon_queue_checks::Kind::Rig),
            Self::Compaction => Some(arqon_queue_checks::Kind::Compaction),
            Self::Settings => Some(arqon_queue_checks::Kind::Settings),
            Self::Reshape => Some(arqon_queue_checks::Kind::Reshape),
            Self::Pipelines => Some(arqon_queue_checks::Kind::Pipelines),
            _ => None,
        }
    }
}

/// The topic of [`Kind::Append`].
const APPEND_TOPIC: &str = "jepsen.append";
/// The topic of [`Kind::Producers`].
const PRODUCERS_TOPIC: &str = "jepsen.producers";
/// The topics of [`Kind::Queue`].
const JOBS_TOPIC: &str = "jepsen.queue.jobs";
pub(crate) const RESULTS_TOPIC: &str = "jepsen.queue.results";
/// The topic of [`Kind::Tokens`].
const TOKENS_TOPIC: &str = "jepsen.tokens";
/// The topic of [`Kind::Expiry`].
const EXPIRY_TOPIC: &str = "jepsen.expiry";
/// The topics of [`Kind::Circuit`].
pub(crate) const SOURCE_TOPIC: &str = "jepsen.circuit";
const DERIVED_TOPIC: &str = "jepsen.circuit.derived";
/// The topic of [`Kind::Group`].
const GROUP_TOPIC: &str = "jepsen.group";
/// The topic of [`Kind::Archive`].
const ARCHIVE_TOPIC: &str = "jepsen.archive";
/// The topic of [`Kind::Shield`].
const SHIELD_TOPIC: &str = "jepsen.shield";
/// The topic of [`Kind::Compaction`].
pub(crate) const COMPACTED_TOPIC: &str = "jepsen.compacted";
/// The topic of [`Kind::Reshape`].
pub(crate) const RESHAPED_TOPIC: &str = "jepsen.reshaped.jobs";

/// The topics of [`Kind::Jobs`], [`Kind::Composed`], [`Kind::Replay`] and [`Kind::Rig`].
const JOB_OPTIONS_TOPIC: &str = "jepsen.promised.jobs";
const COMPOSED_TOPIC: &str = "jepsen.composed.jobs";
const REPLAYED_TOPIC: &str = "jepsen.replayed.jobs";
const RIG_TOPIC: &str = "jepsen.rig.jobs";

/// The cluster and settings for the workloads.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Comma-separated client addresses of the nodes.
    pub server: String,
    /// The same for their Kafka listeners.
    pub kafka: String,
    /// The URL of the Shield, for [`Kind::Shield`].
    pub shield: String,
    /// Addresses of the nodes' control planes, `host:port`, in the order of `nodes`.
    pub controls: Vec<String>,
    /// The CA certificate in PEM, if the nodes use TLS.
    pub ca: Option<Vec<u8>>,
    /// The access token.
    pub token: String,
    /// The private key in PEM that signs tokens, for [`Kind::Tokens`].
    pub token_key: std::path::PathBuf,
    /// The tenant that the token is for.
    pub tenant: String,
    /// Numbers of the nodes.
    pub nodes: Vec<u64>,
    /// Replicas of each partition.
    pub replication: u32,
    /// Partitions of each topic.
    pub partition_count: u32,
    /// Target appends per second, summed over a workload's processes.
    pub rate: u32,
    /// Seed for worker crashes and resends.
    pub seed: u64,
}

impl Setup {
    /// The topics of a workload that hold data.
    #[must_use]
    pub fn topics(&self, kind: Kind) -> Vec<String> {
        let topics: &[&str] = match kind {
            Kind::Append => &[APPEND_TOPIC],
            Kind::Producers => &[PRODUCERS_TOPIC],
            Kind::Queue => &[JOBS_TOPIC, RESULTS_TOPIC],
            Kind::Metadata => &[],
            Kind::Tokens => &[TOKENS_TOPIC],
            Kind::Expiry => &[EXPIRY_TOPIC],
            Kind::Circuit => &[SOURCE_TOPIC, DERIVED_TOPIC],
            Kind::Group => &[GROUP_TOPIC],
            Kind::Jobs => &[JOB_OPTIONS_TOPIC],
            Kind::Composed => &[COMPOSED_TOPIC],
            Kind::Replay => &[REPLAYED_TOPIC],
            Kind::Rig => &[RIG_TOPIC],
            Kind::Kafka => &[KAFKA_TOPIC],
            Kind::Compaction => &[COMPACTED_TOPIC],
            Kind::Shield => &[SHIELD_TOPIC],
            Kind::Archive => &[ARCHIVE_TOPIC],
            Kind::Settings => &["jepsen.settings.jobs"],
            Kind::Reshape => &[RESHAPED_TOPIC],
            Kind::Pipelines => {
                &["jepsen.pipelines.jobs", "jepsen.pipelines.steps.jobs", "jepsen.pipelines.questions.jobs"]
            }
        };
        topics.iter().map(|topic| (*topic).to_owned()).collect()
    }

    /// The keys of a workload in the history.
    #[must_use]
    pub fn keys(&self, kind: Kind) -> Vec<String> {
        // Their clients record queue facts instead.
        if kind.shared().is_some() {
            return Vec::new();
        }
        let of_topic = |topic: String| (0..self.partition_count).map(move |partition| key(&topic, partition));
        self.topics(kind).into_iter().flat_map(of_topic).collect()
    }

    /// A client that retries for a limited time and then reports an unknown outcome.
    ///
    /// # Errors
    /// The SDK rejects the options.
    fn client(&self, name: &str) -> Result<Client, arqon_sdk::Error> {
        self.client_with(name, &self.token)
    }

    /// As [`Setup::client`], with another token.
    fn client_with(&self, name: &str, token: &str) -> Result<Client, arqon_sdk::Error> {
        Client::lazy(self.options(name, token))
    }

    fn options(&self, name: &str, token: &str) -> Options {
        let mut options = Options::new([self.server.as_str()], token);
        options.ca.clone_from(&self.ca);
        options.client_name = format!("arqon-jepsen/{name}");
        options.request_timeout = Duration::from_secs(REQUEST_SECONDS_MAX);
        options.attempt_timeout = Duration::from_secs(3);
        options.connect_timeout = Duration::from_secs(2);
        options.backoff_max = Duration::from_millis(500);
        options
    }
}

/// The key of a partition in the history.
fn key(topic: &str, partition: u32) -> String {
    format!("{topic}/{partition}")
}

/// Decodes the value of an event read from the partition `key`. A derived event's payload is still encoded for its
/// source partition.
fn value(key: &str, event: &Event) -> Option<u64> {
    match &event.cause {
        Some(cause) if !cause.circuit.is_empty() => {
            payload::decode(&self::key(&cause.topic, cause.partition), &event.payload)
        }
        _ => payload::decode(key, &event.payload),
    }
}

/// What all processes of a workload share.
struct Shared {
    setup: Setup,
    /// The topic that the counters below refer to.
    topic: String,
    history: Arc<Writer>,
    stop: AtomicBool,
    stopped: Notify,
    healed: AtomicBool,
    next_producer: AtomicU64,
    next_value: AtomicU64,
    /// Per partition: the offset after the highest acknowledged one.
    ends: Vec<AtomicU64>,
    /// Per partition: acknowledged appends that started after the heal.
    acked_after_heal: Vec<AtomicU64>,
    /// Per partition: appends acknowledged.
    acked_counts: Vec<AtomicU64>,
    /// Per partition: jobs whose result is stored.
    settled_counts: Vec<AtomicU64>,
    /// Maximum backlog of jobs before submission pauses.
    waiting_count_max: u64,
    /// Each partition is written at full speed up to this offset.
    fill_count: u64,
}

impl Shared {
    fn new(kind: Kind, setup: Setup, topic: &str, history: Arc<Writer>) -> Arc<Self> {
        let counters = || (0..setup.partition_count).map(|_| AtomicU64::new(0)).collect();
        Arc::new(Self {
            topic: topic.to_owned(),
            history,
            stop: AtomicBool::new(false),
            stopped: Notify::new(),
            healed: AtomicBool::new(false),
            next_producer: AtomicU64::new(0),
            next_value: AtomicU64::new(1),
            ends: counters(),
            acked_after_heal: counters(),
            acked_counts: counters(),
            settled_counts: counters(),
            waiting_count_max: if kind == Kind::Queue { queue::WAITING_COUNT_MAX } else { u64::MAX },
            fill_count: if matches!(kind, Kind::Expiry | Kind::Archive) { expiry::FILL_COUNT } else { 0 },
            setup,
        })
    }

    fn key(&self, partition: u32) -> String {
        key(&self.topic, partition)
    }

    /// A client for requests to leaders, which [`Kind::Shield`] sends through the Shield.
    fn leader_client(&self, name: &str) -> Result<Client, arqon_sdk::Error> {
        match self.topic.as_str() {
            SHIELD_TOPIC => Setup { server: self.setup.shield.clone(), ca: None, ..self.setup.clone() }.client(name),
            _ => self.setup.client(name),
        }
    }

    fn new_value(&self) -> u64 {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    fn acked_ends(&self) -> Vec<u64> {
        self.ends.iter().map(|end| end.load(Ordering::Acquire)).collect()
    }

    fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Acquire)
    }

    /// Records an acknowledgement, and whether its append started after the heal.
    fn acked(&self, partition: u32, offset: u64, healed: bool) {
        self.ends[partition as usize].fetch_max(offset + 1, Ordering::AcqRel);
        self.acked_after_heal[partition as usize].fetch_add(u64::from(healed), Ordering::Relaxed);
        self.acked_counts[partition as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Whether a partition's backlog is at its limit. Each has its own, so that one without a leader throttles no other.
    fn is_backlog_full(&self, partition: u32) -> bool {
        let [acked, settled] =
            [&self.acked_counts, &self.settled_counts].map(|counts| counts[partition as usize].load(Ordering::Relaxed));
        acked.saturating_sub(settled) > self.waiting_count_max / u64::from(self.setup.partition_count)
    }

    fn stops(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Sleeps for `pause`, or until the workload stops.
    async fn pause(&self, pause: Duration) {
        let stopped = self.stopped.notified();
        if !self.stops() {
            // It does not matter which happens first.
            let _ = timeout(pause, stopped).await;
        }
    }

    /// The delay before the next operation on a partition: `interval`, or zero during the initial fill.
    fn pace(&self, partition: u32, interval: Duration) -> Duration {
        let is_filled = self.ends[partition as usize].load(Ordering::Acquire) >= self.fill_count;
        if is_filled { interval } else { Duration::ZERO }
    }

    /// The interval between one process's operations at which `process_count` processes reach the target rate.
    fn interval(&self, process_count: usize) -> Duration {
        Duration::from_secs_f64(process_count as f64 / f64::from(self.setup.rate.max(1)))
    }
}

/// Formats an error for the history as `CODE: message`.
fn error_text(error: &arqon_sdk::Error) -> String {
    match error {
        // Its message already starts with the code.
        arqon_sdk::Error::Server { .. } => error.to_string(),
        _ => format!("{}: {error}", error.code_name()),
    }
}

/// Waits for all tasks. Propagates panics, because the history would be missing that task's operations.
async fn finish<T: 'static>(tasks: &mut JoinSet<T>) {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
    }
}

/// Tasks that keep running after the last append until everything is processed.
enum Consumers {
    Workers(queue::Workers),
    Members(group::Members),
    Clients(jobs::Clients),
    Kafka(kafka::Clients),
}

/// A running workload. Dropping it aborts its tasks.
pub struct Workload {
    kind: Kind,
    shared: Arc<Shared>,
    /// Producers and readers, which stop first.
    tasks: JoinSet<()>,
    consumers: Option<Consumers>,
}

impl Workload {
    /// Creates the topics and starts all processes.
    ///
    /// # Errors
    /// The topics cannot be created, or the SDK rejects an option.
    pub async fn start(kind: Kind, setup: Setup, history: Arc<Writer>) -> Result<Self, Error> {
        let control = Control::new(&setup);
        if let Some(shared_kind) = kind.shared() {
            let partition_count =
                if matches!(kind, Kind::Rig | Kind::Settings | Kind::Reshape) { 1 } else { setup.partition_count };
            let shared = Shared::new(kind, Setup { partition_count, ..setup }, "", history);
            let consumers = Some(Consumers::Clients(jobs::start(&shared, kind, shared_kind).await?));
            return Ok(Self { kind, shared, tasks: JoinSet::new(), consumers });
        }
        for topic in setup.topics(kind) {
            control.create_at_start(&topic).await?;
            let retention_ms = control::retention_ms(&topic);
            let keys = (0..setup.partition_count).map(|partition| key(&topic, partition));
            keys.for_each(|key| history.record(Line::retention(&key, retention_ms)));
        }
        let topic = setup.topics(kind).into_iter().next().unwrap_or_default();
        let shared = Shared::new(kind, setup, &topic, history);
        let mut tasks = JoinSet::new();
        let mut consumers = None;
        match kind {
            Kind::Append | Kind::Shield => append::start(&shared, &mut tasks)?,
            Kind::Archive => archived::start(&shared, &mut tasks)?,
            Kind::Producers => producers::start(&shared, &mut tasks)?,
            Kind::Queue => consumers = Some(Consumers::Workers(queue::start(&shared, &mut tasks)?)),
            Kind::Metadata => metadata::start(&shared, &control, &mut tasks),
            Kind::Tokens => tokens::start(&shared, &mut tasks)?,
            Kind::Expiry => expiry::start(&shared, &control, &mut tasks)?,
            Kind::Circuit => circuit::start(&shared, &control, &mut tasks).await?,
            Kind::Group => consumers = Some(Consumers::Members(group::start(&shared, &mut tasks)?)),
            Kind::Kafka => consumers = Some(Consumers::Kafka(kafka::start(&shared, &mut tasks).await?)),
            Kind::Jobs
            | Kind::Composed
            | Kind::Replay
            | Kind::Rig
            | Kind::Compaction
            | Kind::Settings
            | Kind::Reshape
            | Kind::Pipelines => {}
        }
        Ok(Self { kind, shared, tasks, consumers })
    }

    /// Marks the faults as healed, then waits up to `limit` for each partition to acknowledge a new append. The history
    /// shows whether they did.
    pub async fn resume(&self, limit: Duration) {
        self.shared.healed.store(true, Ordering::Release);
        let deadline = Instant::now() + limit;
        let recorded_count = match self.kind {
            Kind::Settings => 0,
            // It records all writes for partition 0.
            Kind::Pipelines => 1,
            _ => self.shared.acked_after_heal.len(),
        };
        let missing =
            || self.shared.acked_after_heal[..recorded_count].iter().any(|count| count.load(Ordering::Relaxed) == 0);
        while missing() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Why the final read would not test what this workload is for, if the history cannot show that.
    pub async fn inconclusive_reason(&self) -> Option<String> {
        match self.kind {
            Kind::Archive => archived::inconclusive_reason(&self.shared).await,
            _ => None,
        }
    }

    /// Stops new operations, waits for outstanding operations and jobs, and reads every replica to its end.
    ///
    /// # Errors
    /// The final read cannot start. An incomplete read of a replica is not an error here; it is recorded in the
    /// history.
    pub async fn finish(mut self) -> Result<(), Error> {
        self.shared.stop.store(true, Ordering::Release);
        self.shared.stopped.notify_waiters();
        // Every operation has a timeout, so every task ends.
        finish(&mut self.tasks).await;
        let shared = &self.shared;
        let ends = shared.acked_ends();
        match self.consumers {
            Some(Consumers::Workers(workers)) => workers.finish(shared, &ends).await,
            Some(Consumers::Members(members)) => members.finish(shared, &ends).await,
            Some(Consumers::Kafka(clients)) => clients.finish(shared).await,
            Some(Consumers::Clients(clients)) => {
                clients.finish().await;
                Ok(())
            }
            None if self.kind == Kind::Metadata => {
                metadata::finish(shared).await;
                Ok(())
            }
            None if self.kind == Kind::Circuit => circuit::finish(shared, &ends).await,
            None => drain::drain_all(shared, &shared.topic, &ends).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arqon_sdk::{Error, wire};

    #[test]
    fn errors_are_prefixed_with_their_code_once() {
        let damaged: Error =
            wire::Error { code: wire::ErrorCode::Damaged.into(), message: "t/0 at 5".to_owned(), ..Default::default() }
                .into();
        assert_eq!(error_text(&damaged), "DAMAGED: t/0 at 5");
        assert_eq!(error_text(&Error::Closed), "CLOSED: closed");
    }
}
