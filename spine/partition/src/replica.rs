//! The core that all parts of a partition share: the Raft group, the state machine, the settings and the node's
//! services.

use std::{
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, atomic::AtomicU64},
};

use arqon_proto::{Offset, PartitionId, Term, TopicClass, limits, wire};
use arqon_raft::{Group, ProposeError, Status};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::{CompactedView, InFlight, PartitionMachine, PartitionState, Rejection},
};
use arqon_storage::ReadError;
use bytes::Bytes;
use futures_util::FutureExt;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::Instant,
};

use super::{
    Edges, PartitionMetrics, PartitionSpec, Replays, Services,
    canary::CanaryCounters,
    deletions::Deletions,
    depths::Depths,
    error::{DISK_RETRY_MS, NEW_LEADER_RETRY_MS, overloaded, unknown_outcome},
    queue::{FedJobs, RecentReports, WorkingGroups},
    settings::Settings,
};

/// State that only one part uses belongs to that part, not here.
pub(crate) struct Replica {
    pub group: Group,
    pub status: watch::Receiver<Status>,
    /// Whether this replica leads but cannot reach a quorum, so that clients must look for another leader.
    pub lacks_quorum: watch::Sender<bool>,
    /// The last term in which this replica led, and since when.
    pub elected: watch::Sender<Option<(Term, Instant)>>,
    /// The latest time in any lease token that was presented here. New batches get no earlier timestamp, because the
    /// search for a result starts at the time of its job, even if the clocks were wrong then.
    pub cause_time_ms: AtomicU64,
    /// Jobs without a producer sequence or a job id that this replica of an exclusive queue has accepted as leader.
    pub non_idempotent_count: AtomicU64,
    pub machine: PartitionMachine,
    /// Topic configuration when the replica was opened. Name and class never change; for the rest use `settings`.
    pub topic: Arc<wire::TopicConfig>,
    /// See [`PartitionSpec::topic_id`].
    pub topic_id: Bytes,
    pub class: TopicClass,
    pub partition: PartitionId,
    pub settings: watch::Sender<Settings>,
    /// The circuit edges configured to read this partition.
    pub edges: watch::Sender<Arc<Edges>>,
    /// Replays of this partition's jobs, and the operator versions that receive live jobs.
    pub replays: watch::Sender<Arc<Replays>>,
    /// The schedules that submit to this partition, by name.
    pub schedules: watch::Sender<Arc<Vec<wire::Schedule>>>,
    pub services: Arc<dyn Services>,
    pub metrics: Arc<PartitionMetrics>,
    /// Wakes the queue leader for jobs that it can grant before they are committed.
    pub jobs_appended: Notify,
    pub job_offers: super::job_offer::JobOffers,
    /// The most that the next compaction pass writes, in bytes.
    pub pass_size: AtomicU64,
    pub deletions: Deletions,
    pub depths: Depths,
    pub canary_counters: CanaryCounters,
    /// On the leader, by replay number: the unmet needs of the job at which it waits.
    pub replay_waits: watch::Sender<BTreeMap<u64, Arc<str>>>,
    pub fed_jobs: FedJobs,
    pub recent_reports: RecentReports,
    pub working_groups: WorkingGroups,
}

impl Replica {
    pub(super) fn new(
        group: Group,
        machine: PartitionMachine,
        facts: PartitionSpec,
        partition: PartitionId,
        services: Arc<dyn Services>,
        metrics: Arc<PartitionMetrics>,
    ) -> Self {
        let settings = watch::Sender::new(Settings::from(&facts));
        group
            .log()
            .limit_segment_size(settings.borrow().segment_size_max(class_of(&facts.topic), group.log().store_space()));
        let PartitionSpec { topic, topic_id, edges, replays, schedules, .. } = facts;
        let class = class_of(&topic);
        let status = group.watch();
        let edges = watch::Sender::new(edges);
        let replays = watch::Sender::new(replays);
        Self {
            group,
            status,
            lacks_quorum: watch::Sender::new(false),
            elected: watch::Sender::new(None),
            cause_time_ms: AtomicU64::new(0),
            non_idempotent_count: AtomicU64::new(0),
            machine,
            topic,
            topic_id,
            class,
            partition,
            settings,
            edges,
            replays,
            schedules: watch::Sender::new(schedules),
            services,
            metrics,
            jobs_appended: Notify::new(),
            job_offers: Default::default(),
            pass_size: AtomicU64::new(0),
            deletions: Deletions::default(),
            depths: Depths::default(),
            canary_counters: CanaryCounters::default(),
            replay_waits: watch::Sender::new(BTreeMap::new()),
            fed_jobs: FedJobs::default(),
            recent_reports: RecentReports::default(),
            working_groups: WorkingGroups::default(),
        }
    }

    /// Spawns a task of this replica. A panic in it halts this replica and nothing else. `activity` completes the
    /// phrase "panic while ...".
    pub(super) fn spawn(
        self: &Arc<Self>,
        activity: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let replica = self.clone();
        let task = Box::pin(task);
        tokio::spawn(async move {
            if let Err(payload) = AssertUnwindSafe(task).catch_unwind().await {
                replica.group.halt(activity, &*payload);
            }
        })
    }

    /// `topic/partition`, as error messages name it.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.topic.name, self.partition)
    }

    /// The current term, if this replica is the leader and accepts writes.
    pub(super) fn leading_term(&self) -> Option<Term> {
        leading_term_of(&self.status.borrow())
    }

    /// The term in which this replica leads, or an error that redirects the client to the leader.
    pub(super) fn require_leader(&self) -> Result<Term, Error> {
        self.leading_term().ok_or_else(|| self.not_leader())
    }

    /// As [`Self::require_leader`], for a request that another leader may be able to serve.
    pub(super) fn require_leader_with_quorum(&self) -> Result<Term, Error> {
        if *self.lacks_quorum.borrow() { Err(self.not_leader()) } else { self.require_leader() }
    }

    /// Waits until [`Self::lacks_quorum`] is set.
    pub(super) async fn quorum_lost(&self) {
        self.lacks_quorum.subscribe().wait_for(|lacks_quorum| *lacks_quorum).await.expect("self holds the sender");
    }

    /// Waits for the outcome of a write, which is unknown if the quorum is lost first.
    pub(super) async fn while_quorum_lasts<T>(
        &self,
        outcome: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            outcome = outcome => outcome,
            () = self.quorum_lost() => Err(unknown_outcome(format_args!("the leader of {} has lost its quorum", self.name()))),
        }
    }

    /// Confirms leadership with a quorum, then waits until all writes acknowledged by then are applied locally.
    pub(super) async fn confirm_leader(&self) -> Result<(), Error> {
        self.require_leader()?;
        let confirmed = Box::pin(self.group.confirm_leader()).await;
        confirmed.map_err(|_| self.not_leader())
    }

    /// Call it before reporting that `offset` does not exist: a new or deposed leader may not have applied it.
    pub(super) async fn confirm_leader_if_missing(&self, offset: u64) -> Result<(), Error> {
        let end = self.group.readable().borrow().next_offset.0;
        if offset < end { Ok(()) } else { self.confirm_leader().await }
    }

    /// First offset of the retained data entries. Segments are deleted shortly after the trim entry is applied, at different times on each
    /// replica, but this value never decreases across leader changes.
    pub(super) fn log_start(&self) -> Offset {
        let committed = (*self.machine.log_start().borrow()).map_or(Offset(0), |start| Offset(start.offset));
        let local = self.group.log().log_start();
        if local <= committed || self.is_archived() { committed } else { local }
    }

    /// The first offset that consumers can read. Unless the topic is compacted, that is the log start.
    pub(super) fn first_offset(&self) -> Offset {
        self.compacted().map_or_else(|| self.log_start(), |view| Offset(view.start))
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.topic.compaction.is_some()
    }

    /// The current base, if the topic is compacted. Only then does it lock the state.
    pub(super) fn compacted(&self) -> Option<CompactedView> {
        self.is_compacted().then(|| self.machine.lock().state.compacted().cloned().unwrap_or_default())
    }

    /// The first offset from which queues deliver.
    pub(super) fn queue_start(&self) -> Offset {
        if self.is_archived() || self.settings().strict_retention {
            self.log_start()
        } else {
            self.group.log().log_start()
        }
    }

    /// Whether the log may continue in the archive. A replica that is catching up knows that only from the metadata.
    pub(super) fn is_archived(&self) -> bool {
        self.settings.borrow().archive_id != 0 || self.machine.archive_index().is_some()
    }

    /// Calls `visit` with the applied state and with the entries that the leader of `term` has in flight.
    pub(super) fn with_in_flight<T>(&self, term: Term, visit: impl FnOnce(&PartitionState, &mut InFlight) -> T) -> T {
        // Read this before taking the state lock, because the log has its own lock.
        let next_offset = self.group.log().next_offset();
        let mut shared = self.machine.lock();
        let shared = &mut *shared;
        shared.in_flight.begin(term, next_offset);
        visit(&shared.state, &mut shared.in_flight)
    }

    /// The error for a write that is partitioned by a count that the log does not have yet.
    pub(super) fn partition_count_pending(&self) -> Error {
        super::error::overloaded(format_args!(
            "{} has not applied the new partition count yet; retry shortly, and if this lasts, resume the circuits \
             that write to the topic, check that all partitions have leaders, run a queue's earlier jobs, or \
             restart a producer that is older than a restore of the topic; see `arqon topic describe`",
            self.name()
        ))
    }

    /// Publishes changed metadata to the parts that watch it.
    pub(super) fn configure(&self, facts: &PartitionSpec) {
        let settings = Settings::from(facts);
        self.group.log().limit_segment_size(settings.segment_size_max(self.class, self.group.log().store_space()));
        let mut is_revised = self.edges.send_if_modified(|known| {
            let has_changed = *known != facts.edges;
            known.clone_from(&facts.edges);
            has_changed
        });
        // After the edges, so that a new partition count is never logged before an earlier change of an edge.
        is_revised |= self.settings.send_if_modified(|known| std::mem::replace(known, settings) != settings);
        self.schedules.send_if_modified(|known| std::mem::replace(known, facts.schedules.clone()) != facts.schedules);
        is_revised |= self.replays.send_if_modified(|known| {
            let has_changed = *known != facts.replays;
            // Readers detect changes by comparing pointers.
            if has_changed {
                known.clone_from(&facts.replays);
            }
            has_changed
        });
        if is_revised {
            self.deletions.revise();
        }
    }

    pub(super) fn settings(&self) -> Settings {
        *self.settings.borrow()
    }

    /// Whether anything may expire by age. With a wrong clock, or after a restore, everything could look old.
    pub(super) fn may_expire(&self) -> bool {
        self.services.is_clock_trusted() && !self.settings().is_held_by_restore
    }

    /// Whether the log has entries that were written under a clock that has since been set back. Takes the state lock.
    pub(super) fn has_future_timestamps(&self) -> bool {
        let last_ms = self.machine.lock().state.last_time_ms();
        last_ms.saturating_sub(self.services.now_ms()) > limits::CLOCK_SKEW_MS_MAX
    }

    /// Whether a new worker group skips the jobs that have ended, and waits while another one works. The groups of an
    /// exclusive queue share its jobs instead. Takes the state lock.
    pub(super) fn guards_new_groups(&self) -> bool {
        !self.topic.exclusive && self.machine.lock().state.format() >= arqon_proto::Feature::NewGroups.format()
    }

    /// Attempts before a job is dead-lettered.
    pub(super) fn attempts_max(&self) -> u32 {
        self.settings().attempts_max
    }

    /// Offsets and queues of this replica, whether it leads or not.
    pub(super) fn status(&self) -> wire::PartitionStatus {
        let status = self.group.status();
        let committed = self.group.readable().borrow().next_offset;
        let log = self.group.log();
        let log_start = self.first_offset();
        let shared = self.machine.lock();
        let queues = shared.state.queues().map(|(group, queue)| wire::QueueStatus {
            group: group.to_owned(),
            floor: queue.floor(),
            // Grants out of log order leave the cursor behind.
            next: if queue.any_order_end() > 0 { queue.next().max(queue.floor()) } else { queue.next() },
            leased: queue.leases().len() as u64,
            pending: queue.pending().len() as u64,
            held: queue.order().held().len() as u64,
            jobs: queue.job_count(),
            named: queue.is_named(),
            paused: shared.state.jobs().is_paused(group),
        });
        wire::PartitionStatus {
            partition: self.partition.0,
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
            artifacts_ms: shared.state.oldest_artifact_ms(|_| true).unwrap_or(0),
            rig: self.topic.exclusive.then(|| shared.state.rig().status().clone()),
            ..Default::default()
        }
    }
}

// Errors that name the partition.
impl Replica {
    pub(super) fn not_leader(&self) -> Error {
        let status = self.status.borrow();
        let lacks_quorum = status.is_leader && *self.lacks_quorum.borrow();
        // A leader that is cut off never hears of its successor, so a redirect to itself would keep the client here.
        let address =
            status.leader.filter(|_| !status.is_leader).and_then(|node| self.services.node_client_address(node));
        let message = match (&status.stopped, status.is_leader, &address) {
            (Some(reason), ..) => format!("the replica of {} on this node has stopped: {reason}", self.name()),
            (None, true, _) if lacks_quorum => format!("the leader of {} has lost its quorum", self.name()),
            (None, true, _) => format!("the leader of {} is not ready yet", self.name()),
            (None, false, Some(address)) => format!("the leader of {} is at {address}", self.name()),
            (None, false, None) => format!("{} has no known leader", self.name()),
        };
        // There is no other node to redirect to, so the client retries later.
        let retry_after_ms = if address.is_none() { NEW_LEADER_RETRY_MS } else { 0 };
        error(ErrorKind::NotLeader(address), message).retry_after(retry_after_ms)
    }

    /// The error for a node that is shutting down. The next leader is not known yet.
    pub(super) fn stopping_error(&self) -> Error {
        let message = format_args!("the leader of {} is shutting down", self.name());
        error(ErrorKind::NotLeader(None), message).retry_after(NEW_LEADER_RETRY_MS)
    }

    /// The error for a failed proposal. `is_submitted`: the entry may already be in some replica's log.
    pub(super) fn propose_error(&self, cause: &ProposeError, is_submitted: bool) -> Error {
        match cause {
            ProposeError::NotLeader { .. } => self.not_leader(),
            ProposeError::Overloaded => {
                overloaded(format_args!("{} has too many bytes waiting to be committed", self.name()))
            }
            ProposeError::UnknownOutcome(reason) => unknown_outcome(reason),
            ProposeError::Stopped(reason) if is_submitted => unknown_outcome(reason),
            ProposeError::Stopped(_) => self.not_leader(),
        }
    }

    pub(super) fn read_error(&self, cause: ReadError) -> Error {
        match cause {
            ReadError::OutOfRange { log_start } if log_start > self.first_offset() => self.moved_error(),
            ReadError::Purged { .. } if self.is_archived() => self.moved_error(),
            ReadError::Io(cause) if cause.get_ref().is_some_and(|inner| inner.is::<arqon_archive::Error>()) => cause
                .downcast::<arqon_archive::Error>()
                .map_or_else(|other| error(ErrorKind::Internal, other), Error::from),
            ReadError::OutOfRange { log_start } => error(
                ErrorKind::OutOfRange { log_start: log_start.0 },
                format_args!("{} starts at offset {log_start}; earlier records have been trimmed", self.name()),
            ),
            ReadError::Damaged { first, last, .. } if self.group.may_be_repaired() => {
                let name = self.name();
                let message = format_args!("offsets {first} to {last} of {name} are being repaired from other nodes");
                error(ErrorKind::Overloaded, message).retry_after(DISK_RETRY_MS)
            }
            ReadError::Damaged { first, last, .. } => error(
                ErrorKind::Damaged,
                format_args!("offsets {first} to {last} of {} do not match their checksum on this node", self.name()),
            )
            .about(self.name()),
            // The records are committed, so a later attempt or another leader can read them.
            ReadError::Io(cause) => {
                tracing::warn!(partition = self.name(), error = %cause, "reading the log failed");
                crate::metrics::add(&self.metrics.read_failure_count, 1);
                let message = format_args!("this node cannot read {} from its disk: {cause}", self.name());
                error(ErrorKind::Overloaded, message).retry_after(DISK_RETRY_MS)
            }
            other => error(ErrorKind::Internal, format_args!("reading {} failed: {other}", self.name())),
        }
    }

    /// The error for records that are retained, but not on this node at the moment.
    pub(super) fn moved_error(&self) -> Error {
        let reason =
            if self.is_compacted() { "were just moved by compaction" } else { "are being read from the archive" };
        overloaded(format_args!("these records of {} {reason}; retry shortly", self.name()))
    }

    /// The error for a rejected batch. Callers should wait on `Rejection::InFlight` instead of reporting it.
    pub(super) fn rejection_error(&self, cause: Rejection) -> Error {
        match cause {
            Rejection::Duplicate(duplicates) => {
                let message =
                    format!("{} of the batch's records are already stored in {}", duplicates.len(), self.name());
                error(ErrorKind::Duplicate(duplicates), message)
            }
            Rejection::InFlight => overloaded("an earlier write of the same records is still in flight"),
            Rejection::UnknownProducer => error(
                ErrorKind::UnknownProducer,
                format_args!("the producer is unknown to {} or has expired, and its sequence is above 0", self.name()),
            ),
            Rejection::Fenced { epoch } => error(
                ErrorKind::ProducerFenced,
                format_args!("the producer is fenced: it has written to {} with the newer epoch {epoch}", self.name()),
            ),
            Rejection::OutOfOrder { expected } => error(
                ErrorKind::OutOfOrder,
                format_args!("sequence is out of order: {} expects sequence {expected}", self.name()),
            ),
            Rejection::SequenceOverflow => invalid("base_sequence", "the batch's sequence numbers overflow 64 bits"),
            Rejection::OutOfSequence(_) => overloaded("the circuit's outputs are out of sequence"),
            Rejection::TooManyScopes => overloaded(format_args!(
                "{} has reached its limit of queue groups that may write results to it",
                self.name()
            )),
        }
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name())
    }
}

/// The term in which a replica of that status leads and takes writes, if it does.
pub(super) fn leading_term_of(status: &Status) -> Option<Term> {
    (status.is_leader && status.ready && status.stopped.is_none()).then_some(status.term)
}

/// The class that the topic was created with, or else the one implied by its name.
fn class_of(topic: &wire::TopicConfig) -> TopicClass {
    use TopicClass::{Dead, Events, Jobs, Results, Streams, System};
    let named = [Events, Jobs, Results, Streams, Dead, System].into_iter().find(|class| class.name() == topic.class);
    named.unwrap_or_else(|| TopicClass::of(&topic.name))
}
