//! The local replica of one partition, and the operations that it offers to clients.
//!
//! ```text
//!   sessions --> Partition --submit--> submission task --propose--> Raft --apply--> state/
//!                    |   \                   ^
//!                  fetch  '--work, ack--> queue task (active on the leader only)
//!                    |                       |--> dead letters --> Services (other partitions)
//!                    v
//!             the log, up to the readable offset
//!
//!   produce.rs    batch and lease token validation        error.rs      wire errors
//!   repeat.rs     duplicate detection for retried batches term.rs       leader-only tasks
//!   submit.rs     the task that proposes, in order        queue/        job queues: leases, results, dead letters
//!   fetch.rs      reads and long polls                    ahead.rs      read-ahead
//!   retention.rs  retention and explicit trims            holders.rs    retention holds
//!   full.rs       topic and disk size limits              settings.rs   settings from the cluster metadata
//!   decided.rs    metadata changes recorded in the log    consumers/    consumer group coordinator
//!   circuits/     circuit edges that read this partition  derive.rs     writes from circuit edges
//!   jobs.rs       job options, describe and cancel        schedule.rs   scheduled jobs
//!   letters.rs    retrying and dropping dead letters      replays.rs    replays of past jobs
//!   leases.rs     records the broker writes about a job   artifacts.rs  artifact retention
//!   judging.rs    policy evaluation on writes             tasks.rs      panic handling
//! ```
//!
//! All waiting and clock reads happen in this module. The state machine in `state/` defines what each command does.

mod ahead;
mod artifacts;
mod circuits;
mod consumers;
mod decided;
mod derive;
mod error;
mod fetch;
mod full;
mod holders;
mod jobs;
mod judging;
mod leases;
mod letters;
mod metrics;
mod produce;
mod quarantine;
mod queue;
mod repeat;
mod replays;
mod retention;
mod schedule;
mod settings;
mod submit;
mod tasks;
mod term;
#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "they assert what clients hear")]
mod tests;

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering},
};

use arqon_proto::{Batch, GroupId, Judged, LeaseKey, NodeId, Offset, PartitionId, Term, TopicClass, wire};
use arqon_raft::{Group, GroupSpec, Host, OpenError, Status};
use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, join, join5},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use crate::{
    error::Error,
    metadata::BoundPolicies,
    state::{Before, PartitionMachine},
};

pub use ahead::Ahead;
pub(crate) use circuits::{JobOptions, LANGUAGE};
pub use derive::Derived;
pub use metrics::PartitionMetrics;
pub use produce::Submitted;
pub use queue::Receipt;
pub use replays::Replays;
pub use retention::TrimBefore;
pub use settings::{EdgeFacts, Edges, Facts};

use full::Fullness;
use settings::Settings;

/// Maximum number of batches and control entries queued for the submission task.
const SUBMISSION_COUNT_MAX: usize = 4_096;
/// Maximum number of worker requests queued for the queue task.
const REQUEST_COUNT_MAX: usize = 4_096;
/// Retry delay sent to clients with OVERLOADED, in milliseconds.
const RETRY_AFTER_MS: u32 = 50;

/// Node services that a partition depends on. Methods never block; those that have to wait return a future.
pub trait Services: Send + Sync + 'static {
    /// The cluster's lease keys, oldest first: the last one signs, all verify.
    fn lease_keys(&self) -> Arc<[LeaseKey]>;

    /// `host:port` at which clients reach `node`, when it is known.
    fn node_client_address(&self, node: NodeId) -> Option<String>;

    /// Partitions of a topic, when it exists.
    fn partition_count(&self, tenant: &str, topic: &str) -> Option<u32>;

    /// Checks that the job in a lease token can still get a result. Its topic may have been deleted or re-created.
    ///
    /// # Errors
    /// LEASE_LOST; OVERLOADED while the node cannot determine the answer.
    fn check_claims(&self, claims: &wire::LeaseClaims) -> Result<(), Error>;

    /// Produces to a partition that may be led by any node. `request` names topic and
    /// partition and carries the lease tokens.
    fn produce_routed(
        &self,
        tenant: String,
        request: wire::Produce,
        batch: Batch,
    ) -> BoxFuture<'static, Result<wire::Produced, Error>>;

    /// Whether a circuit edge may still write.
    ///
    /// # Errors
    /// OVERLOADED while the node cannot determine the answer.
    fn is_edge_open(&self, edge: u64) -> Result<bool, Error>;

    /// Writes outputs of an edge to a partition that any node may lead.
    fn derive(
        &self,
        tenant: String,
        target: wire::EdgeTarget,
        partition: u32,
        before: Before,
        batch: Batch,
    ) -> BoxFuture<'static, Result<Derived, Error>>;

    /// The wall clock in ms since 1970.
    fn now_ms(&self) -> u64;

    /// Lower and upper bounds on the current time. They are equal unless clocks disagree and it is unknown which is
    /// right.
    fn times_ms(&self) -> (u64, u64);

    /// The node's read-ahead cache for consumers of old data.
    fn ahead(&self) -> &Ahead;

    /// A one-line reason to reject new records if the disks of the replicas on `nodes` are nearly full.
    fn storage_refusal(&self, nodes: &[NodeId]) -> Option<String>;

    /// Whether a topic is known to be deleted, so that its remaining state can be removed.
    fn is_topic_gone(&self, tenant: &str, topic: &str, topic_id: &[u8]) -> bool;

    /// Reports a replay's progress on a partition to the cluster metadata.
    fn tell_replay(
        &self,
        replay: Arc<wire::ReplayState>,
        part: wire::ReplayPart,
    ) -> BoxFuture<'static, Result<(), Error>>;

    /// Whether `topic` stores the artifacts referenced by records in `named_in`.
    fn keeps_artifacts(&self, tenant: &str, topic: &str, named_in: &str) -> bool;

    /// Upload time of the oldest artifact referenced by a topic's jobs or their results, if there is one.
    fn artifacts_needed_ms(&self, tenant: String, jobs: String) -> BoxFuture<'static, Result<Option<u64>, Error>>;

    /// The policies attached to a topic, if any.
    fn policies(&self, tenant: &str, topic: &str) -> Option<BoundPolicies>;

    /// Evaluates a policy on a batch. The batch must not be written unless the evaluation completes.
    fn judge(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, Judged>;

    /// Evaluates a policy on a batch only to report the verdicts, without enforcing them.
    fn watch(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        partition: PartitionId,
        batch: Batch,
    );

    /// Publishes policy verdicts to a tenant.
    fn tell_verdicts(&self, tenant: &str, verdicts: Vec<wire::Verdicts>);

    /// Whether the wall clock can be trusted to compute the age of records.
    fn clock_is_sound(&self) -> bool;
}

/// An operator (a worker service), as registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    /// Its id.
    pub id: String,
    /// Its version, stamped into the results.
    pub version: String,
    /// Its type: the kind of work it does.
    pub operator_type: String,
}

/// What the handle and the tasks of one replica share.
pub(crate) struct Replica {
    group: Group,
    status: watch::Receiver<Status>,
    machine: PartitionMachine,
    /// Topic configuration when the replica was opened. Name and class never change; for the rest use `settings`.
    topic: Arc<wire::TopicConfig>,
    /// See [`Facts::topic_id`].
    topic_id: Bytes,
    settings: watch::Sender<Settings>,
    /// The circuit edges configured to read this partition.
    edges: watch::Sender<Arc<Edges>>,
    /// Replays of this partition's jobs, and the operator versions that receive live jobs.
    replays: watch::Sender<Arc<Replays>>,
    /// Progress of the running edges, while this replica leads.
    edge_progress: Mutex<Vec<wire::EdgeProgress>>,
    /// Counts the edge batches proposed so far. Batches that arrived out of order wait for it to change.
    placed_outputs: watch::Sender<u64>,
    /// Channel to the current consumer group coordinator task, if any.
    consumers: watch::Sender<Option<mpsc::Sender<consumers::Request>>>,
    /// The highest partition count that this replica has proposed.
    layout: AtomicU32,
    fullness: Fullness,
    /// Artifacts below this offset are no longer needed. Used only in artifact topics.
    artifacts_floor: AtomicU64,
    /// Jobs dropped by age or size retention before any group had seen a job, while this replica led.
    dropped_unworked: AtomicU64,
    class: TopicClass,
    partition: PartitionId,
    services: Arc<dyn Services>,
    metrics: Arc<PartitionMetrics>,
    queued_size: AtomicUsize,
    quarantined: Mutex<quarantine::Quarantined>,
    /// Serializes retrying and dropping dead letters, so that each is handled by only one request.
    handling_letters: tokio::sync::Mutex<()>,
    /// Serializes log searches for retried batches.
    searching: tokio::sync::Mutex<()>,
}

impl Replica {
    /// The current term, if this replica is the leader and accepts writes.
    fn leading_term(&self) -> Option<Term> {
        term::led_in(&self.status.borrow())
    }

    /// The term in which this replica leads, or an error that redirects the client to the leader.
    fn require_leader(&self) -> Result<Term, Error> {
        self.leading_term().ok_or_else(|| self.not_leader())
    }

    /// Confirms leadership with a quorum, then waits until all writes acknowledged by then are applied locally.
    async fn confirm_leader(&self) -> Result<(), Error> {
        self.require_leader()?;
        let confirmed = Box::pin(self.group.confirm_leader()).await;
        confirmed.map_err(|_| self.not_leader())
    }
}

/// Handle to a local replica. Clones refer to the same replica.
#[derive(Clone)]
pub struct Partition {
    replica: Arc<Replica>,
    submissions: mpsc::Sender<submit::Submission>,
    requests: mpsc::Sender<queue::Request>,
    closing: Arc<watch::Sender<bool>>,
    tasks: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl Partition {
    /// Opens the replica in `host`, creating it if needed, and starts its tasks.
    ///
    /// # Errors
    /// The host cannot open it, for example because the log is quarantined or the disk is failing.
    pub async fn open(
        host: &Host,
        spec: GroupSpec,
        facts: Facts,
        partition: PartitionId,
        services: Arc<dyn Services>,
        metrics: Arc<PartitionMetrics>,
    ) -> Result<Self, OpenError> {
        let machine = PartitionMachine::default();
        let group = host.open(spec, Box::new(machine.clone())).await?;
        let settings = watch::Sender::new(Settings::from(&facts));
        let Facts { topic, topic_id, edges, replays, .. } = facts;
        let class = class_of(&topic);
        let (status, queued_size) = (group.watch(), AtomicUsize::new(0));
        let fullness = Fullness::default();
        let replica = Arc::new(Replica {
            group,
            status,
            machine,
            topic,
            topic_id,
            settings,
            edges: watch::Sender::new(edges),
            replays: watch::Sender::new(replays),
            edge_progress: Mutex::default(),
            placed_outputs: watch::Sender::new(0),
            consumers: watch::Sender::new(None),
            layout: AtomicU32::new(0),
            fullness,
            artifacts_floor: AtomicU64::new(0),
            dropped_unworked: AtomicU64::new(0),
            class,
            partition,
            services,
            metrics,
            queued_size,
            quarantined: Mutex::default(),
            handling_letters: tokio::sync::Mutex::default(),
            searching: tokio::sync::Mutex::default(),
        });
        let (submissions, submitted) = mpsc::channel(SUBMISSION_COUNT_MAX);
        let (requests, requested) = mpsc::channel(REQUEST_COUNT_MAX);
        let (closing, closed) = watch::channel(false);
        let mut tasks = vec![
            replica.spawn("proposing entries", submit::run(replica.clone(), submitted, closed.clone())),
            replica
                .spawn("running retention", retention::run(replica.clone(), submissions.downgrade(), closed.clone())),
            replica.spawn(
                "running circuits, consumer groups, schedules or replays",
                term::in_each_term(replica.clone(), submissions.downgrade(), closed.clone(), {
                    let replica = replica.clone();
                    move |leading| {
                        let circuits = circuits::run(replica.clone(), leading.clone());
                        let consumers = consumers::run(replica.clone(), leading.clone());
                        let schedule = schedule::run(replica.clone(), leading.clone());
                        let replays = replays::run(replica.clone());
                        let artifacts = artifacts::run(replica.clone());
                        let decided = decided::decide(replica.clone(), leading);
                        Box::pin(join5(join(decided, artifacts), circuits, consumers, schedule, replays).map(drop))
                    }
                }),
            ),
        ];
        if class == TopicClass::Jobs {
            // The task holds a weak handle of the channel, or it would keep itself alive.
            let queue = queue::run(replica.clone(), submissions.downgrade(), requested, closed);
            tasks.push(replica.spawn("running the queue leader", queue));
        }
        let tasks = Arc::new(Mutex::new(tasks));
        Ok(Self { replica, submissions, requests, closing: Arc::new(closing), tasks })
    }

    /// The Raft group of the replica.
    #[must_use]
    pub fn group(&self) -> &Group {
        &self.replica.group
    }

    /// The Raft group's id.
    #[must_use]
    pub fn group_id(&self) -> GroupId {
        self.replica.group.id()
    }

    /// Topic as configured when the replica was opened.
    #[must_use]
    pub fn topic(&self) -> &Arc<wire::TopicConfig> {
        &self.replica.topic
    }

    /// The partition's number within its topic.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.replica.partition
    }

    /// Positions and queues of this replica, whether it leads or not.
    #[must_use]
    pub fn status(&self) -> wire::PartitionStatus {
        let replica = &self.replica;
        let status = replica.group.status();
        let committed = replica.group.readable().borrow().next_offset;
        let (log, log_start) = (replica.group.log(), replica.log_start());
        let shared = replica.machine.lock();
        let queues = shared.state.queues().map(|(group, queue)| wire::QueueStatus {
            group: group.to_owned(),
            floor: queue.floor(),
            next: queue.next(),
            leased: queue.leases().len() as u64,
            pending: queue.pending().len() as u64,
            held: queue.order().held().len() as u64,
            jobs: queue.job_count(),
            paused: shared.state.jobs().is_paused(group),
        });
        wire::PartitionStatus {
            partition: replica.partition.0,
            log_start: log_start.0,
            log_end: log.next_offset().0,
            committed: committed.0,
            term: status.term.0,
            leader: status.is_leader,
            queues: queues.collect(),
            size: log.size_from(Offset(0)),
            holders: Vec::new(),
            refuses: String::new(),
            scheduled: shared.state.jobs().scheduled_count() as u64,
            due_ms: shared.state.jobs().first_due_ms().unwrap_or(0),
            paused: shared.state.jobs().paused().cloned().collect(),
            artifacts_ms: shared.state.artifacts().first_ms().unwrap_or(0),
            ..Default::default()
        }
    }

    /// Like [`Self::status`], plus retention holds and whether new records are rejected.
    #[must_use]
    pub fn full_status(&self) -> wire::PartitionStatus {
        let status = self.status();
        let refuses = self.replica.refusal().map(|refused| refused.message).unwrap_or_default();
        let dropped_unworked = self.replica.dropped_unworked.load(Ordering::Relaxed);
        let holders = self.replica.holder_statuses(status.committed);
        let edges = self.replica.edge_statuses();
        wire::PartitionStatus { holders, refuses, dropped_unworked, edges, ..status }
    }

    /// Stops the replica's tasks. Pending requests fail with NOT_LEADER or UNKNOWN_OUTCOME. The Raft group keeps
    /// running until the host closes it.
    pub async fn shutdown(&self) {
        self.closing.send_replace(true);
        let tasks = std::mem::take(&mut *self.tasks.lock().expect("nothing panics while holding the list"));
        for task in tasks {
            // A task that panicked has already reported it.
            let _ = task.await;
        }
    }
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Partition({} {})", self.replica.topic.name, self.replica.partition)
    }
}

/// The class that the topic was created with, or else the one implied by its name.
fn class_of(topic: &wire::TopicConfig) -> TopicClass {
    use TopicClass::{Dead, Events, Jobs, Results, Streams, System};
    let named = [Events, Jobs, Results, Streams, Dead, System].into_iter().find(|class| class.name() == topic.class);
    named.unwrap_or_else(|| TopicClass::of(&topic.name))
}
