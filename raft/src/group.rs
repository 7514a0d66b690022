//! Handle to the local replica of a Raft group.

use std::{
    any::Any,
    collections::BTreeSet,
    future::Future,
    io,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use arqon_proto::planted::{self, Bug};
use arqon_proto::{Batch, GroupId, NodeId, RaftIndex, ReplicaId, Term, limits};
use arqon_storage::{CheckpointKind, Log, LogPosition, ReadError};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use openraft::{
    LinearizerOption, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver as _,
    errors::{ClientWriteError, ForwardReason, ForwardToLeader},
    metrics::RaftServerMetrics,
    raft::ClientWriteResult,
};
use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::timeout,
};

use crate::{
    apply_delay::ApplyDelay,
    blocking::run_blocking,
    config::{ELECTION_MS_MAX, HEARTBEAT_MS, LEADER_LEASE_MS},
    copy_limit::CopyLimit,
    damage::{REPAIR_TIMEOUT, Repairs},
    liveness::Liveness,
    machine::{Machine, Raft, Readable, Replay, StateMachine},
    panic_guard::HaltState,
    store::Appended,
    types::{Applied, CommittedLeaderId, Reply, TypeConfig, voter_nodes},
};

/// Maximum lag, in entries, at which a replica counts as caught up.
pub(crate) const CAUGHT_UP_LAG_MAX: u64 = 256;

/// Why a proposal got no result from the state machine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This replica is not the leader, or no longer in that term. The batch was not written.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The leader's node, when known.
        leader: Option<NodeId>,
    },
    /// The batch may have been written, or may still be. Retry with the same sequence number.
    #[error("the write may or may not have been committed: {0}")]
    UnknownOutcome(String),
    /// Backpressure: too many uncommitted bytes. The batch was not written.
    #[error("backpressure: too many uncommitted bytes; retry later")]
    Overloaded,
    /// The replica has stopped. The batch was not written.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// A replica's view of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Current term.
    pub term: Term,
    /// Node of the leader, when known.
    pub leader: Option<NodeId>,
    /// Whether this replica leads.
    pub is_leader: bool,
    /// Whether this replica is the leader, has applied an entry of its own term (so its state is complete), has a
    /// state that [may serve](StateMachine::may_serve), and has not started a leadership transfer. Requests may be accepted
    /// only while this is true.
    pub ready: bool,
    /// Last applied entry.
    pub applied: Option<RaftIndex>,
    /// Last entry of the local log.
    pub last: Option<RaftIndex>,
    /// Nodes of the voters.
    pub voters: Vec<NodeId>,
    /// Why the replica has stopped, if it has.
    pub stopped: Option<String>,
}

/// The state right after one entry of the log.
pub struct Checkpoint {
    at: LogPosition,
    bytes: Bytes,
}

impl Checkpoint {
    /// The encoded `wire::Checkpoint`.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Position of the last entry that the checkpoint includes.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        self.at
    }
}

/// A cheaply cloneable handle to one local replica.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

/// What a handle shares with the replica's store and network.
pub(crate) struct Parts {
    pub raft: Raft,
    pub liveness: Arc<Liveness>,
    pub apply_delay: ApplyDelay,
    pub copy_limit: Arc<CopyLimit>,
    pub appended: Arc<Appended>,
    pub repairs: Arc<Repairs>,
}

struct Inner {
    id: GroupId,
    replica: ReplicaId,
    raft: Raft,
    liveness: Arc<Liveness>,
    apply_delay: ApplyDelay,
    copy_limit: Arc<CopyLimit>,
    halt: HaltState,
    log: Log,
    repairs: Arc<Repairs>,
    readable: watch::Receiver<Readable>,
    status: watch::Receiver<Status>,
    server_metrics: ServerMetrics,
    uncommitted: Arc<Semaphore>,
    /// Held while a proposal is being appended to the log.
    proposing: tokio::sync::Mutex<Arc<Appended>>,
    /// Creates the state machines used to compute retention checkpoints. In a mutex because machines are not `Sync`.
    /// Held for the whole of a trim, which serialises trims.
    blank: tokio::sync::Mutex<Box<dyn StateMachine>>,
}

type ServerMetrics = openraft::type_config::alias::WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Group({}, replica {})", self.inner.id, self.inner.replica)
    }
}

/// A batch appended to the leader's log. Resolves when it is applied or has failed.
#[must_use = "the batch counts as in flight until the proposal is dropped"]
pub struct Proposal {
    reply: oneshot::Receiver<ClientWriteResult<TypeConfig>>,
    raft: Raft,
}

impl Future for Proposal {
    type Output = Result<Applied, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Poll::Ready(reply) = Pin::new(&mut self.reply).poll(cx) else { return Poll::Pending };
        Poll::Ready(match reply {
            Ok(Ok(response)) => response.data.ok_or_else(|| unknown("the entry was applied but returned no result")),
            Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(not_leader(&to)),
            Ok(Err(ClientWriteError::LogEntryDiscarded(_))) => Err(unknown("the leader changed")),
            Ok(Err(other)) => Err(unknown(&other.to_string())),
            Err(_) => Err(unknown(&stopped(&self.raft).unwrap_or_else(|| "the replica stopped".into()))),
        })
    }
}

fn not_leader(to: &ForwardToLeader<TypeConfig>) -> ProposeError {
    ProposeError::NotLeader { leader: to.leader_node.map(|at| NodeId(at.node)) }
}

fn unknown(reason: &str) -> ProposeError {
    ProposeError::UnknownOutcome(reason.to_owned())
}

fn stopped(raft: &Raft) -> Option<String> {
    raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
}

impl Group {
    pub(crate) fn new(
        id: GroupId,
        replica: ReplicaId,
        Parts { raft, liveness, apply_delay, copy_limit, appended, repairs }: Parts,
        log: Log,
        readable: watch::Receiver<Readable>,
        blank: Box<dyn StateMachine>,
        halt: HaltState,
    ) -> Self {
        let first = read_status(&raft, &liveness, &halt, &log, *readable.borrow());
        let (status_tx, status) = watch::channel(first);
        tokio::spawn(publish_status(
            raft.clone(),
            liveness.clone(),
            halt.clone(),
            log.clone(),
            readable.clone(),
            status_tx,
        ));
        let uncommitted = Arc::new(Semaphore::new(limits::UNCOMMITTED_SIZE_MAX));
        let blank = blank.into();
        Self {
            inner: Arc::new(Inner {
                id,
                replica,
                server_metrics: raft.server_metrics(),
                raft,
                liveness,
                apply_delay,
                copy_limit,
                halt,
                log,
                repairs,
                readable,
                status,
                uncommitted,
                proposing: appended.into(),
                blank,
            }),
        }
    }

    /// The group.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// This replica's Raft id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.inner.replica
    }

    /// The group's segment log. Consumers read from it directly, up to [`Self::readable`].
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.inner.log
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Cheaper than the receiver that openraft creates for each caller.
    pub(crate) fn server_metrics(&self) -> &ServerMetrics {
        &self.inner.server_metrics
    }

    /// Whether this replica leads, and every other member has acknowledged its whole log.
    pub(crate) fn is_replicated(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(targets) = &metrics.replication else { return false };
        targets.values().all(|matching| matching.as_ref().map(|id| id.index()) == metrics.last_log_index)
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.inner.liveness
    }

    pub(crate) fn apply_delay(&self) -> &ApplyDelay {
        &self.inner.apply_delay
    }

    pub(crate) fn copy_limit(&self) -> &CopyLimit {
        &self.inner.copy_limit
    }

    /// Call for each read that a follower may serve. It then applies entries as soon as it learns of their commit,
    /// instead of in batches.
    pub fn note_follower_read(&self) {
        self.inner.apply_delay.note_read();
    }

    /// Shuts down Raft on this replica.
    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft().shutdown().await {
            tracing::warn!(group = self.id().0, %error, "group did not stop cleanly");
        }
        // An append that still waits would keep the log open.
        self.inner.copy_limit.clear();
    }

    /// Saves a checkpoint, so that applied entries are not re-applied at the next open.
    pub(crate) async fn save_state(&self) -> io::Result<()> {
        let checkpoint_result = self.inner.raft.with_state_machine(|machine: &mut Machine| {
            let checkpoint = machine.take_checkpoint();
            Box::pin(std::future::ready(checkpoint))
        });
        match checkpoint_result.await.map_err(io::Error::other)? {
            Some((at, bytes)) => self.inner.log.save_checkpoint(CheckpointKind::Newest, at, bytes).await,
            None => Ok(()),
        }
    }

    /// Appends a batch to the log, in call order, and returns once it is in the local log. `term` is the term in which
    /// the caller validated its state. If a new term has begun, the result is [`ProposeError::NotLeader`].
    ///
    /// Proposals are serialised, so a rejected batch is never followed in the log by a later batch of the same term,
    /// unless that one was proposed after the rejection. This matters because openraft rejects proposals while no
    /// quorum has responded recently, and accepts them again as soon as one has.
    ///
    /// # Errors
    /// [`ProposeError`]; all but `UnknownOutcome` mean that the batch was not written.
    pub async fn propose(&self, term: Term, batch: Batch) -> Result<Proposal, ProposeError> {
        self.inner.liveness.record_activity();
        let proposing = self.inner.proposing.lock().await;
        match self.try_propose(&proposing, term, batch.clone()).await? {
            Ok(proposal) => Ok(proposal),
            Err(to) if to.reason == ForwardReason::LeaseExpired => {
                // Either the group was idle or the quorum is lost. Check which.
                self.confirm_leader().await?;
                let retried = self.try_propose(&proposing, term, batch).await?;
                retried.map_err(|to| not_leader(&to))
            }
            Err(to) => Err(not_leader(&to)),
        }
    }

    /// The inner error means that openraft rejected the batch.
    async fn try_propose(
        &self,
        appended: &Appended,
        term: Term,
        batch: Batch,
    ) -> Result<Result<Proposal, ForwardToLeader<TypeConfig>>, ProposeError> {
        let size = batch.header.batch_size() as u32;
        let permit =
            self.inner.uncommitted.clone().try_acquire_many_owned(size).map_err(|_| ProposeError::Overloaded)?;
        let (outcome, mut reply) = oneshot::channel();
        let appended = appended.expect(term.0);
        let raft = &self.inner.raft;
        raft.write(batch)
            .with_leader(CommittedLeaderId::new(term.0))
            .responder(Reply { outcome, permit })
            .await
            .map_err(|fatal| ProposeError::Stopped(fatal.to_string()))?;
        tokio::select! {
            biased;
            Ok(()) = appended => Ok(Ok(Proposal { reply, raft: raft.clone() })),
            rejection = &mut reply => match rejection {
                Ok(Err(ClientWriteError::ForwardToLeader(to))) => Ok(Err(to)),
                Ok(Err(other)) => Err(unknown(&other.to_string())),
                // Other threads can append and apply the entry between the polls of the two branches.
                Ok(applied @ Ok(_)) => {
                    let (outcome, reply) = oneshot::channel();
                    outcome.send(applied).ok();
                    Ok(Ok(Proposal { reply, raft: raft.clone() }))
                }
                Err(_) => Err(unknown(&stopped(raft).unwrap_or_else(|| "the replica stopped".into()))),
            },
        }
    }

    /// The replica's current status.
    #[must_use]
    pub fn status(&self) -> Status {
        read_status(
            &self.inner.raft,
            &self.inner.liveness,
            &self.inner.halt,
            &self.inner.log,
            *self.inner.readable.borrow(),
        )
    }

    /// Whether this replica is the leader and has applied an entry of its own term. Returns the value from
    /// [`Self::watch`], which is cheaper than [`Self::status`].
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.inner.status.borrow().ready
    }

    /// The leader's node, if known. Returns the value from [`Self::watch`], which is cheaper than [`Self::status`].
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.status.borrow().leader
    }

    /// Why the replica has stopped, if it has.
    #[must_use]
    pub fn stopped(&self) -> Option<String> {
        self.halted().or_else(|| self.inner.log.poisoned()).or_else(|| stopped(&self.inner.raft))
    }

    /// Why a panic or a diverged history has stopped the replica, if one has.
    #[must_use]
    pub fn halted(&self) -> Option<String> {
        self.inner.halt.reason()
    }

    /// Stops the replica until the process restarts, after a panic during `activity` ("running retention"). The other
    /// replicas elect a leader without it.
    pub fn halt(&self, activity: &str, payload: &(dyn Any + Send)) {
        self.inner.halt.set(activity, payload);
    }

    pub(crate) fn halt_diverged(&self, index: RaftIndex) {
        self.inner.halt.set_diverged(index);
    }

    /// Whether other replicas may have the entries that are damaged here: some exist, and no repair has failed yet.
    #[must_use]
    pub fn may_be_repaired(&self) -> bool {
        let registered = self.inner.repairs.registered(self.id());
        self.inner.status.borrow().voters.len() > 1
            && registered.is_some_and(|registered| registered.state().attempts.failed_count() == 0)
    }

    /// The write or sync failure that closed the local log for writing, if any. A process restart reopens the log.
    #[must_use]
    pub fn closed(&self) -> Option<String> {
        self.inner.log.poisoned()
    }

    /// Whether this replica leads and the voter on `node` has everything but the last few entries.
    #[must_use]
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        self.progress_of(node).is_some_and(|(matching, last)| last.saturating_sub(matching) <= CAUGHT_UP_LAG_MAX)
    }

    /// Whether this replica leads and the voter on `node` has every entry from before `time_ms`. A few entries can be a
    /// large backlog.
    #[must_use]
    pub fn has_entries_before(&self, node: NodeId, time_ms: u64) -> bool {
        let is_recent = |index| self.inner.log.header(RaftIndex(index)).is_ok_and(|header| header.time_ms >= time_ms);
        self.progress_of(node).is_some_and(|(matching, last)| matching >= last || is_recent(matching + 1))
    }

    /// The last index that the voter on `node` is known to have, and that of this leader.
    fn progress_of(&self, node: NodeId) -> Option<(u64, u64)> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let is_on_node = |id: &u64| membership.get_node(id).is_some_and(|at| at.node == node.0);
        let target = membership.voter_ids().find(is_on_node)?;
        let matching = metrics.replication.as_ref()?.get(&target)?.as_ref()?;
        Some((matching.index(), metrics.last_log_index.unwrap_or_default()))
    }

    /// The voters' nodes; two sets during joint consensus.
    #[must_use]
    pub fn voter_nodes(&self) -> Vec<BTreeSet<NodeId>> {
        voter_nodes(self.inner.raft.server_metrics().borrow_watched().membership_config.membership())
    }

    /// Watches leadership, term and readiness. Log positions in the status are as of the last such change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Watches the position up to which consumers may read.
    #[must_use]
    pub fn readable(&self) -> watch::Receiver<Readable> {
        self.inner.readable.clone()
    }

    /// Confirms leadership with a quorum, and waits until everything acknowledged before the call is readable locally
    /// (ReadIndex).
    ///
    /// # Errors
    /// `NotLeader` if this replica is not the leader or no quorum responds.
    pub async fn confirm_leader(&self) -> Result<(), ProposeError> {
        if planted::has(Bug::StaleLeaderRead) {
            return Ok(());
        }
        self.inner.liveness.record_activity();
        let raft = &self.inner.raft;
        // Until the followers' election timeout has passed, the caller would find no other leader.
        let wait_ms = LEADER_LEASE_MS + ELECTION_MS_MAX.saturating_sub(self.inner.liveness.silence_ms());
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(Duration::from_millis(wait_ms));
        let mut read = pin!(raft.ensure_linearizable(option));
        loop {
            match timeout(Duration::from_millis(HEARTBEAT_MS), &mut read).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) => break,
                // openraft sends a single heartbeat, which is lost if a timeout of any group resets the connection.
                Err(_) => drop(raft.trigger().heartbeat().now_or_never()),
            }
        }
        match stopped(raft) {
            Some(reason) => Err(ProposeError::Stopped(reason)),
            None => Err(ProposeError::NotLeader { leader: self.status().leader }),
        }
    }

    /// The replica's current state, for [`Group::trim_to`]. `None` if nothing is applied yet.
    ///
    /// # Errors
    /// The replica has stopped.
    pub async fn checkpoint(&self) -> io::Result<Option<Checkpoint>> {
        let checkpoint_result = self.inner.raft.with_state_machine(|machine: &mut Machine| {
            let checkpoint =
                machine.applied().map(|at| machine.encode_checkpoint().map(|bytes| Checkpoint { at, bytes }));
            Box::pin(std::future::ready(checkpoint.transpose()))
        });
        checkpoint_result.await.map_err(io::Error::other)?
    }

    /// Like [`Group::trim`], through the entry at which `checkpoint` was taken. Does not read the log, so damaged
    /// entries cannot block it.
    ///
    /// # Errors
    /// The disk failed, or the replica has stopped.
    pub async fn trim_to(&self, checkpoint: Checkpoint) -> io::Result<()> {
        let _trim_lock = self.inner.blank.lock().await;
        if self.inner.log.purged() >= Some(checkpoint.at) {
            return Ok(());
        }
        self.purge_through(checkpoint).await
    }

    async fn purge_through(&self, Checkpoint { at, bytes }: Checkpoint) -> io::Result<()> {
        self.inner.log.save_checkpoint(CheckpointKind::Retention, at, bytes).await?;
        planted::crash_point("retention-checkpoint");
        self.inner.raft.trigger().snapshot().await.map_err(io::Error::other)
    }

    /// Drops this replica's log up to `through`: saves the state after that entry as the snapshot for lagging
    /// followers, then purges. Entries that a follower still needs are purged once it has them. Does nothing if the
    /// entries are already purged. Waits up to ten seconds for the repair of each damaged entry it reads.
    ///
    /// # Errors
    /// `through` is not applied here, the log cannot be read, or the replica has stopped.
    pub fn trim(&self, through: LogPosition) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let inner = &self.inner;
            let blank = inner.blank.lock().await;
            if inner.log.purged() >= Some(through) {
                return Ok(());
            }
            if inner.readable.borrow().index < Some(through.index) {
                return Err(io::Error::other(format!(
                    "entry {} is not applied yet and cannot be trimmed",
                    through.index
                )));
            }
            let bytes = self.compute_checkpoint(blank.fresh(), through).await?;
            self.purge_through(Checkpoint { at: through, bytes }).await
        })
    }

    /// The checkpoint of the state right after the entry `through`.
    async fn compute_checkpoint(&self, blank: Box<dyn StateMachine>, through: LogPosition) -> io::Result<Bytes> {
        let log = &self.inner.log;
        let repairs = &self.inner.repairs;
        let has_threads = log.store_has_threads();
        let replay_log = log.clone();
        let mut replay = run_blocking(has_threads, move || Replay::begin(blank, replay_log, through)).await??;
        let mut unrepaired = None;
        loop {
            let result;
            (replay, result) = run_blocking(has_threads, move || {
                let result = replay.run();
                (replay, result)
            })
            .await?;
            match result {
                // The entry may have been repaired before the wait began; the next read will show that.
                Err(ReadError::Damaged { index, .. }) if unrepaired != Some(index) => {
                    let is_repaired = repairs.repaired(log, index, Some(REPAIR_TIMEOUT)).await;
                    unrepaired = (!is_repaired).then_some(index);
                }
                result => return result.map_err(io::Error::other),
            }
        }
    }

    /// Waits until `through` is no longer in the log of this replica.
    pub async fn trimmed(&self, through: LogPosition) {
        let mut metrics = self.inner.raft.data_metrics();
        while self.inner.log.purged() < Some(through) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Time since this replica last heard from a leader or, if it leads, from a quorum.
    #[must_use]
    pub fn leader_silence(&self) -> Duration {
        Duration::from_millis(self.inner.liveness.silence_ms())
    }

    /// Whether [`Self::leader_silence`] is shorter than `time`. False until the first heartbeat after the start.
    #[must_use]
    pub fn has_heard_leader_within(&self, time: Duration) -> bool {
        self.inner.liveness.has_heard_within(time.as_millis() as u64)
    }

    /// Sets whether this replica starts elections when it does not hear from a leader. It always votes.
    pub fn set_elections_enabled(&self, is_enabled: bool) {
        self.inner.liveness.may_campaign.store(is_enabled, Relaxed);
    }

    /// Transfers leadership to the replica on `to`. Resolves when the transfer completes or times out.
    ///
    /// # Errors
    /// `NotLeader` if this replica is not the leader or `to` hosts no voter of the group.
    pub fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let raft = &self.inner.raft;
            let target = {
                let metrics = raft.server_metrics();
                let metrics = metrics.borrow_watched();
                let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
                let mut nodes = metrics.membership_config.membership().nodes();
                nodes.find(|(id, at)| at.node == to.0 && voters.contains(id)).map(|(id, _)| *id)
            };
            let not_leader = || ProposeError::NotLeader { leader: self.status().leader };
            self.transfer_to(target.ok_or_else(not_leader)?).await
        })
    }

    /// As [`Self::transfer_leader`], to a voter by its id.
    pub(crate) async fn transfer_to(&self, target: u64) -> Result<(), ProposeError> {
        let status = self.status();
        if !status.is_leader {
            return Err(ProposeError::NotLeader { leader: status.leader });
        }
        self.inner.liveness.resign(status.term.0);
        let raft = &self.inner.raft;
        raft.trigger().transfer_leader(target).await.map_err(|fatal| ProposeError::Stopped(fatal.to_string()))
    }
}

fn read_status(raft: &Raft, liveness: &Liveness, halt: &HaltState, log: &Log, readable: Readable) -> Status {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let term = Term(metrics.vote.leader_id.term);
    let halted = halt.reason();
    let is_leader = metrics.state == ServerState::Leader && halted.is_none();
    let node_of = |replica: u64| membership.get_node(&replica).map(|at| NodeId(at.node));
    let stopped = halted.or_else(|| log.poisoned()).or_else(|| stopped(raft));
    Status {
        term,
        // A stopped replica never learns of a new leader, so callers would retry a stale one forever.
        leader: metrics.current_leader.and_then(node_of).filter(|_| stopped.is_none()),
        is_leader,
        ready: is_leader && readable.term == term && readable.may_serve && !liveness.has_resigned(term.0),
        applied: readable.index,
        last: log.last().map(|last| last.index),
        voters: membership.voter_ids().filter_map(node_of).collect(),
        stopped,
    }
}

/// Publishes a status whenever leadership, term, readiness or membership change.
async fn publish_status(
    raft: Raft,
    liveness: Arc<Liveness>,
    halt: HaltState,
    log: Log,
    mut readable: watch::Receiver<Readable>,
    out: watch::Sender<Status>,
) {
    let mut server = raft.server_metrics();
    // On a follower, the metrics also change with each append.
    let role_of =
        |it: &RaftServerMetrics<TypeConfig>| (it.vote, it.state, it.current_leader, *it.membership_config.log_id());
    loop {
        let role = role_of(&server.borrow_and_update());
        let status = read_status(&raft, &liveness, &halt, &log, *readable.borrow_and_update());
        let is_becoming_ready = status.is_leader && !status.ready && !liveness.has_resigned(status.term.0);
        out.send_if_modified(|old| {
            let changed = (old.term, old.leader, old.is_leader, old.ready, &old.voters, &old.stopped)
                != (status.term, status.leader, status.is_leader, status.ready, &status.voters, &status.stopped);
            *old = status;
            changed
        });
        let ended = tokio::select! {
            changed = server.wait_until(|metrics| role_of(metrics) != role) => changed.is_err(),
            // Publish before openraft processes the transfer, which is slow on a slow disk.
            () = liveness.resigned() => false,
            // Every commit changes this: watched only until the leader is ready.
            changed = readable.changed(), if is_becoming_ready => changed.is_err(),
            () = halt.halted() => true,
            () = out.closed() => return,
        };
        if ended {
            if stopped(&raft).is_none() && server.changed().now_or_never().is_some_and(|changed| changed.is_err()) {
                // openraft reports every end of its core task except a panic.
                halt.set("running Raft", &"see the panic reported before this line");
            }
            let status = read_status(&raft, &liveness, &halt, &log, *readable.borrow());
            out.send_replace(Status { is_leader: false, ready: false, ..status });
            if halt.reason().is_some() {
                // After a panic outside the state machine, Raft still runs.
                raft.shutdown().await.ok();
            }
            return;
        }
    }
}
