//! The metadata's Raft group: one replica on every node of the cluster.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    Batch, BatchKind, DecodeError, FORMAT_NEWEST, GroupId, LEASE_KEY_SIZE, LeaseKey, NodeId, RaftIndex, ReplicaId,
    SYSTEM_TENANT, wire,
};
use arqon_raft::{Checkpoint, Group, GroupSpec, Host, OpenError, ProposeError, Seeding, StateMachine};
use arqon_spine_core::{
    clock,
    error::{Error, ErrorKind, error, starting},
    peer::{
        Numbers, Opaque, call, call_with_timeout,
        requests::{GetCommitted, GetReport, SubmitCommand},
        rpc_error,
    },
};
use arqon_storage::LogPosition;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use wire::metadata_command::Command;

use super::{
    MetadataState,
    admission::{Admission, adds_replicas, changes_placement},
    freshness::Freshness,
    migration::precedes_migration,
};

/// How long a command may take, elections included.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(10);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new cluster waits for all its nodes to report their format.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A leader rotates the lease key after leading for this long.
const LEASE_KEY_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A trim of the log that failed is tried again after this time.
const TRIM_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Read size, in bytes, when scanning the log for a command.
const FRESH_READ_SIZE: usize = 64 << 10;

const OUTCOME_OK: u8 = 0;
const OUTCOME_REJECTED: u8 = 1;

/// The applied state, and what is derived from it once for all readers.
#[derive(Default)]
pub struct Published {
    /// The state.
    pub state: MetadataState,
    /// Its lease keys, the newest last.
    pub lease_keys: Arc<[LeaseKey]>,
    /// The cluster's nodes, by id. Addresses in this node's configuration override those in the metadata. Before
    /// bootstrap, these are the configured nodes.
    pub nodes: Arc<[wire::NodeInfo]>,
}

/// The Raft state machine of the metadata group. It publishes snapshots of the state to the rest of the node.
struct Machine {
    state: MetadataState,
    configured: Arc<[wire::NodeInfo]>,
    published: watch::Sender<Arc<Published>>,
}

impl Machine {
    fn publish(&self) {
        let lease_keys = self.state.lease_keys().into();
        let nodes = self.nodes();
        self.published.send_replace(Arc::new(Published { state: self.state.clone(), lease_keys, nodes }));
    }

    fn nodes(&self) -> Arc<[wire::NodeInfo]> {
        if self.state.nodes().is_empty() {
            return self.configured.clone();
        }
        let reached = |known: &wire::NodeInfo| match self.configured.iter().find(|info| info.node == known.node) {
            Some(configured) => wire::NodeInfo {
                metadata_replica: known.metadata_replica,
                leaving: known.leaving,
                seen: known.seen,
                ..configured.clone()
            },
            None => known.clone(),
        };
        self.state.nodes().iter().map(reached).collect()
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError> {
        if batch.header.kind != BatchKind::Control {
            return Ok(Bytes::new());
        }
        let outcome = match wire::MetadataCommand::decode(batch.records.clone()) {
            Ok(command) => self.state.apply(known(command)?),
            // Deterministic: every replica sees the same bytes and rejects them.
            Err(_) => Err(error(ErrorKind::Invalid, "the command is not valid protobuf")),
        };
        if outcome.is_ok() {
            self.publish();
        }
        Ok(encode_outcome(outcome.map(|_| ())))
    }

    fn format(&self) -> u32 {
        self.state.format()
    }

    fn checkpoint(&self) -> Bytes {
        self.state.encode()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeError> {
        self.state = MetadataState::decode(state)?;
        self.publish();
        Ok(())
    }

    fn fresh(&self) -> Box<dyn StateMachine> {
        let configured = self.configured.clone();
        let published = watch::Sender::default();
        Box::new(Self { state: MetadataState::default(), configured, published })
    }
}

/// Applies a metadata log outside its Raft group and publishes the state on a watch channel.
pub struct MetadataReader(watch::Sender<MetadataState>);

impl MetadataReader {
    /// Returns a reader and a receiver for the state that it builds.
    pub fn new() -> (Self, watch::Receiver<MetadataState>) {
        let (sender, state) = watch::channel(MetadataState::default());
        (Self(sender), state)
    }
}

impl StateMachine for MetadataReader {
    fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError> {
        if batch.header.kind == BatchKind::Control
            && let Ok(command) = wire::MetadataCommand::decode(batch.records.clone())
        {
            // A rejected command changes nothing.
            let command = known(command)?;
            self.0.send_modify(|state| drop(state.apply(command)));
        }
        Ok(Bytes::new())
    }

    fn format(&self) -> u32 {
        self.0.borrow().format()
    }

    fn checkpoint(&self) -> Bytes {
        self.0.borrow().encode()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeError> {
        self.0.send_replace(MetadataState::decode(state)?);
        Ok(())
    }

    fn fresh(&self) -> Box<dyn StateMachine> {
        Box::new(Self::new().0)
    }
}

/// Returns the command if this binary supports it.
fn known(command: wire::MetadataCommand) -> Result<wire::MetadataCommand, DecodeError> {
    match &command.command {
        Some(Command::RaiseFormat(raise)) if raise.format > FORMAT_NEWEST => {
            Err(DecodeError::Unknown { what: "cluster format" })
        }
        Some(_) => Ok(command),
        None => Err(DecodeError::Unknown { what: "metadata command" }),
    }
}

fn encode_outcome(outcome: Result<(), Error>) -> Bytes {
    let mut out = BytesMut::new();
    match outcome {
        Ok(()) => out.put_u8(OUTCOME_OK),
        Err(error) => {
            out.put_u8(OUTCOME_REJECTED);
            out.extend_from_slice(&wire::Error::from(error).encode_to_vec());
        }
    }
    out.freeze()
}

fn decode_outcome(outcome: &[u8]) -> Result<(), Error> {
    let malformed = || error(ErrorKind::Internal, "the metadata leader sent a malformed response");
    match outcome.split_first() {
        Some((&OUTCOME_OK, _)) => Ok(()),
        Some((&OUTCOME_REJECTED, error)) => Err(wire::Error::decode(error).map_or_else(|_| malformed(), Error::from)),
        _ => Err(malformed()),
    }
}

/// The metadata replica that a node opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalReplica {
    /// Its Raft id.
    pub replica: ReplicaId,
    /// Whether the node may take part in bootstrapping the cluster.
    pub may_bootstrap: bool,
}

/// Handle of the local replica.
#[derive(Clone)]
pub struct MetadataGroup {
    node: NodeId,
    host: Host,
    group: Group,
    published: watch::Receiver<Arc<Published>>,
    /// Keeps the last state available to its watchers after the group has stopped.
    _publisher: watch::Sender<Arc<Published>>,
    admission: Arc<Admission>,
    pub(super) freshness: Arc<Freshness>,
    may_bootstrap: bool,
    /// Whether this node has applied everything that was committed when it started.
    caught_up: Arc<watch::Sender<bool>>,
}

impl MetadataGroup {
    /// Opens the local replica. If `may_bootstrap`, the configured nodes are the first voters of a new cluster.
    pub async fn open(
        host: &Host,
        node: NodeId,
        nodes: &[wire::NodeInfo],
        LocalReplica { replica, may_bootstrap }: LocalReplica,
    ) -> Result<Self, OpenError> {
        let first = Published { nodes: nodes.into(), ..Published::default() };
        let (sender, published) = watch::channel(Arc::new(first));
        let machine = Machine { state: MetadataState::default(), configured: nodes.into(), published: sender.clone() };
        let initial =
            nodes.iter().filter(|_| may_bootstrap).map(|info| (ReplicaId(info.node), NodeId(info.node))).collect();
        let spec = GroupSpec {
            group: GroupId::METADATA,
            replica,
            first: nodes.iter().map(|info| info.node).min() == Some(node.0),
            initial,
            nodes: nodes.iter().map(|info| NodeId(info.node)).collect(),
            // Whether it may start with an empty log was decided when its `LocalReplica` was chosen.
            may_create: true,
            seed: Seeding::None,
            followers_act: true,
            owner: SYSTEM_TENANT.to_owned(),
        };
        let group = host.open(spec, Box::new(machine)).await?;
        Ok(Self {
            node,
            may_bootstrap,
            host: host.clone(),
            group,
            published,
            _publisher: sender,
            admission: Arc::default(),
            freshness: Arc::default(),
            caught_up: Arc::default(),
        })
    }

    /// The Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Whether this replica may bootstrap a cluster and its log contains no metadata command yet.
    pub fn is_fresh(&self) -> bool {
        // Each start of a node that waits for others leaves an entry or two of its elections.
        self.may_bootstrap && self.published().state.nodes().is_empty() && !self.may_have_command_from(RaftIndex(0))
    }

    /// Whether the local log has a command or an unreadable entry from `first` on.
    pub(super) fn may_have_command_from(&self, first: RaftIndex) -> bool {
        let log = self.group.log();
        let end = log.last().map_or(0, |last| last.index.0 + 1);
        let mut next = first.0;
        while next < end {
            let entries = log.entries(RaftIndex(next)..RaftIndex(end), FRESH_READ_SIZE).unwrap_or_default();
            if entries.is_empty() || entries.iter().any(|entry| entry.header.kind != BatchKind::Raft) {
                return true;
            }
            next += entries.len() as u64;
        }
        false
    }

    /// Refuses a planned change from `state` to `next` that would overfill a node.
    pub async fn check_capacity(&self, state: &MetadataState, next: &MetadataState) -> Result<(), Error> {
        Box::pin(self.admission.refresh(&self.host, self.node, state)).await;
        self.admission.check_capacity(state, next)
    }

    /// The checks that this node makes while it leads.
    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// All groups of this node.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// What has been applied here.
    pub fn published(&self) -> Arc<Published> {
        self.published.borrow().clone()
    }

    /// Whether a topic missing from [`MetadataGroup::published`] may still exist, because this node has not caught up
    /// since it started or the cluster is not bootstrapped or migrated.
    pub fn is_starting(&self) -> bool {
        !*self.caught_up.borrow() || !self.may_serve()
    }

    /// See [`MetadataState::may_serve`].
    pub(super) fn may_serve(&self) -> bool {
        self.published.borrow().state.may_serve()
    }

    /// Resolves when this node has caught up after its start.
    pub async fn caught_up(&self) {
        let mut status = self.caught_up.subscribe();
        // The sender is in this handle.
        let _ = status.wait_for(|caught_up| *caught_up).await;
        self.migrated().await;
    }

    /// Resolves when the cluster is bootstrapped, and has a format at which it serves clients.
    pub async fn migrated(&self) {
        let _ = self.watch().wait_for(|published| published.state.may_serve()).await;
    }

    /// As [`Self::migrated`], for a client's request.
    ///
    /// # Errors
    /// OVERLOADED if that takes more than a few seconds.
    pub async fn require_migrated(&self) -> Result<(), Error> {
        timeout(REFRESH_TIMEOUT, self.migrated()).await.map_err(|_| starting(self.node))
    }

    /// Watches the locally applied state.
    pub fn watch(&self) -> watch::Receiver<Arc<Published>> {
        self.published.clone()
    }

    /// Executes a command on the metadata leader, with a timeout of ten seconds.
    ///
    /// # Errors
    /// The state machine's rejection; OVERLOADED if no leader was found in time; UNKNOWN_OUTCOME if the leader did
    /// not respond.
    pub async fn submit(&self, command: Command) -> Result<(), Error> {
        let duplicate_error = error_if_repeated(&command);
        // `Promote` is not idempotent: each execution adds or undoes one more promotion.
        let is_repeatable = !matches!(command, Command::Promote(_));
        let bytes = Bytes::from(wire::MetadataCommand { command: Some(command) }.encode_to_vec());
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        let mut may_be_applied = false;
        loop {
            let response = self.attempt(bytes.clone()).await;
            match response {
                Err(Error { kind: ErrorKind::NotLeader(_), .. }) => {}
                Err(error) if error.kind == ErrorKind::UnknownOutcome && is_repeatable => may_be_applied = true,
                // An earlier attempt succeeded, but its response was lost.
                Err(error) if may_be_applied && duplicate_error.as_ref() == Some(&error.kind) => return Ok(()),
                response => return response,
            }
            if Instant::now() >= deadline {
                return Err(if may_be_applied {
                    error(
                        ErrorKind::UnknownOutcome,
                        "the metadata leader did not respond; the change may or may not have been applied",
                    )
                } else {
                    error(ErrorKind::Overloaded, "the cluster has no metadata leader; retry later")
                });
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Executes a command without retries. Use it for commands that are valid only for the state the caller has seen.
    ///
    /// # Errors
    /// As [`Self::submit`]; and NOT_LEADER.
    pub async fn submit_once(&self, command: Command) -> Result<(), Error> {
        self.attempt(wire::MetadataCommand { command: Some(command) }.encode_to_vec().into()).await
    }

    async fn attempt(&self, command: Bytes) -> Result<(), Error> {
        if let Some(reason) = self.group.halted() {
            return Err(error(
                ErrorKind::Internal,
                format_args!("the metadata on node {} is stopped: {reason}", self.node),
            ));
        }
        let status = self.group.status();
        let leader = status.leader.filter(|leader| *leader != self.node && self.host.peer_reachable(*leader));
        match leader {
            Some(leader) if !status.is_leader => {
                let outcome = call::<SubmitCommand>(&self.host, leader, &Opaque(command)).await.map_err(rpc_error)?;
                decode_outcome(&outcome.0)
            }
            _ => self.propose(command).await,
        }
    }

    /// Executes a command forwarded by another node, if this node is the leader.
    pub async fn execute(&self, command: Opaque) -> Opaque {
        Opaque(encode_outcome(self.propose(command.0).await))
    }

    async fn propose(&self, command: Bytes) -> Result<(), Error> {
        let status = self.group.status();
        if !status.ready {
            return Err(error(ErrorKind::NotLeader(None), "this node does not lead the metadata group"));
        }
        if command.len() > arqon_proto::limits::RECORD_SIZE_MAX {
            return Err(error(ErrorKind::Invalid, "the metadata command is too large"));
        }
        // A newer node may have forwarded it. A command that this leader does not know must not enter the log.
        let Some(decoded) = wire::MetadataCommand::decode(command.clone()).ok().and_then(|command| known(command).ok())
        else {
            let message = "the metadata leader runs an older version that does not support this command";
            return Err(error(ErrorKind::Invalid, message));
        };
        if !self.may_serve() && !precedes_migration(&decoded) {
            return Err(starting(self.node));
        }
        if adds_replicas(&decoded) {
            Box::pin(self.admission.refresh(&self.host, self.node, &self.published().state)).await;
        }
        let _placing = if changes_placement(&decoded) { Some(self.admission.placing.lock().await) } else { None };
        self.admission.check(&self.published().state, decoded)?;
        let mut batch = Batch::internal(BatchKind::Control, command);
        batch.header.time_ms = clock::now_ms();
        let proposal = self.group.propose(status.term, batch).await.map_err(propose_error)?;
        let applied = proposal.await.map_err(propose_error)?;
        // A leader that has committed an entry of its term has applied all that came before.
        self.caught_up.send_replace(true);
        decode_outcome(&applied.outcome)
    }

    /// Returns the commit index to a node that is catching up, if this node is the leader.
    ///
    /// # Errors
    /// The reason why this node cannot answer.
    pub async fn serve_commit_index(&self) -> Result<Numbers<1>, ProposeError> {
        self.committed().await.map(|index| Numbers([index.0]))
    }

    async fn committed(&self) -> Result<RaftIndex, ProposeError> {
        self.group.confirm_leader().await?;
        // A leader that a majority confirmed has applied an entry of its own term.
        Ok(self.group.readable().borrow().index.unwrap_or_default())
    }

    // The leader's commit index, if a leader is reachable.
    async fn fetch_commit_index(&self) -> Option<RaftIndex> {
        let status = self.group.status();
        if status.is_leader {
            return self.committed().await.ok();
        }
        let Numbers([index]) = call::<GetCommitted>(&self.host, status.leader?, &()).await.ok()?;
        self.note_committed(RaftIndex(index));
        Some(RaftIndex(index))
    }

    /// The leader's commit index. Waits for as long as no leader is reachable.
    pub async fn commit_index(&self) -> RaftIndex {
        loop {
            match self.fetch_commit_index().await {
                Some(committed) => return committed,
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Waits until this node has applied everything committed so far. Returns false if the commit index is unavailable.
    pub async fn refresh(&self) -> bool {
        let requested_at = Instant::now();
        let known = self.known_index();
        let Some(committed) = self.fetch_commit_index().await else { return false };
        if committed < known {
            self.freshness.reset_committed(committed);
        }
        let mut readable = self.group.readable();
        let applied = readable.wait_for(|readable| readable.index >= Some(committed));
        let is_current = timeout(REFRESH_TIMEOUT, applied).await.is_ok_and(|applied| applied.is_ok());
        if is_current {
            self.freshness.confirm(requested_at);
        }
        is_current
    }

    // Returns when everything is applied here that was committed at some time after the start.
    async fn catch_up(&self) {
        let committed = self.commit_index().await;
        let mut readable = self.group.readable();
        if readable.wait_for(|readable| readable.index >= Some(committed)).await.is_ok() {
            self.caught_up.send_replace(true);
        }
    }

    /// Marks this replica as `seen` in the metadata, so that a later loss of its data is detected.
    async fn mark_seen(&self) {
        let mut published = self.watch();
        loop {
            let node = self.node.0;
            let metadata_replica = self.group.replica().0;
            let is_missing = |info: &wire::NodeInfo| info.node == node && !info.seen;
            let current = published.borrow_and_update().clone();
            if current.state.nodes().iter().any(is_missing) {
                let command = Command::NodeSeen(wire::NodeSeenCommand { node, metadata_replica });
                if self.submit(command).await.is_err() {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            } else if !current.state.nodes().is_empty() {
                return;
            }
            if published.changed().await.is_err() {
                return;
            }
        }
    }

    /// Keeps this node's settings recorded in the metadata.
    pub async fn record_settings(self, settings: wire::NodeSettings) {
        self.caught_up().await;
        let mut published = self.watch();
        while published.wait_for(|now| now.state.lacks_settings(&settings)).await.is_ok() {
            let command = wire::RecordSettingsCommand { nodes: vec![settings.clone()] };
            if let Err(error) = self.submit(Command::RecordSettings(command)).await {
                tracing::debug!(error = error.message, "cannot record the settings of this node");
            }
            timeout(Duration::from_secs(1), published.changed()).await.ok();
        }
    }

    /// Trims the older half of the local log whenever it has more than `entries_max` applied entries, until the group
    /// stops. Each replica does this independently: the state includes the trimmed entries, and a follower that lacks
    /// some gets the snapshot at the leader's log start.
    async fn trim_log(&self, entries_max: u64) {
        let log = self.group.log();
        let mut readable = self.group.readable();
        // A checkpoint at the middle of the log. It is small, and rebuilding it later would mean reading the log.
        let mut middle: Option<Checkpoint> = None;
        loop {
            let next = readable.borrow_and_update().index.map_or(0, |index| index.0 + 1);
            let behind = |at: Option<LogPosition>| next - at.map_or(0, |at| at.index.0 + 1).min(next);
            let count = behind(log.purged());
            // Do not trim before bootstrap: peers ask whether this log ever held anything but election entries.
            let is_formed = !self.published().state.nodes().is_empty();
            let is_due = |middle: &mut Checkpoint| behind(Some(middle.position())) >= entries_max / 2;
            let done = if count > entries_max
                && let Some(middle) = middle.take_if(is_due)
            {
                self.group.trim_to(middle).await
            } else if is_formed && count > entries_max / 2 && middle.is_none() {
                self.group.checkpoint().await.map(|taken| middle = taken)
            } else {
                Ok(())
            };
            if let Err(error) = done {
                tracing::warn!(%error, "cannot trim the metadata log");
                sleep(TRIM_RETRY_DELAY).await;
            }
            if readable.changed().await.is_err() {
                return;
            }
        }
    }

    /// Runs until the group stops: catches up with the cluster, migrates it, and keeps the log within `entries_max`
    /// entries. On the leader, it also bootstraps the cluster and rotates the lease keys.
    pub async fn run_duties(self, nodes: Vec<wire::NodeInfo>, entries_max: u64) {
        let caught_up = async {
            self.catch_up().await;
            self.mark_seen().await;
            if let Err(reason) = self.migrate().await {
                self.host.supervisor().fail(reason);
            }
            std::future::pending().await
        };
        tokio::select! {
            () = self.follow_leadership(&nodes) => {}
            () = self.trim_log(entries_max) => {}
            () = caught_up => {}
        }
    }

    async fn follow_leadership(&self, nodes: &[wire::NodeInfo]) {
        let mut status = self.group.watch();
        while status.wait_for(|status| status.ready).await.is_ok() {
            let lost = tokio::select! {
                () = self.lead(nodes) => continue,
                lost = status.wait_for(|status| !status.ready) => lost,
            };
            if lost.is_err() {
                return;
            }
        }
    }

    /// The next command towards the newest format, if the cluster has stored nothing yet and all nodes support it. The
    /// nodes' settings come first, so that they apply to the internal topics and to the first request.
    async fn start_with_newest_format(&self, state: &MetadataState) -> Option<Command> {
        if state.format() >= FORMAT_NEWEST || state.had_topics() {
            return None;
        }
        if state.node_settings(self.node.0).is_some() {
            return Some(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST }));
        }
        let deadline = Instant::now() + BOOTSTRAP_TIMEOUT;
        let mut nodes = Vec::new();
        for info in state.nodes() {
            // Each has opened its replica and may not take requests yet.
            let report = loop {
                match call_with_timeout::<GetReport>(REFRESH_TIMEOUT, &self.host, NodeId(info.node), &()).await {
                    Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                    report => break report.ok()?,
                }
            };
            nodes.push(report.settings.filter(|_| report.format_max >= FORMAT_NEWEST)?);
        }
        Some(Command::RecordSettings(wire::RecordSettingsCommand { nodes }))
    }

    // Returns when something went wrong and should be tried again.
    async fn lead(&self, nodes: &[wire::NodeInfo]) {
        let mut key_due = Instant::now() + LEASE_KEY_LIFETIME;
        loop {
            let published = self.published();
            let command = if published.state.nodes().is_empty() {
                // Wait until every node has opened its replica, so that none is later mistaken for a lost one.
                if !nodes.iter().all(|info| info.node == self.node.0 || self.group.is_caught_up(NodeId(info.node))) {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Command::FormCluster(wire::FormClusterCommand { nodes: nodes.to_vec() })
            } else if published.lease_keys.is_empty()
                && let Some(command) = self.start_with_newest_format(&published.state).await
            {
                command
            } else if published.lease_keys.is_empty() || Instant::now() >= key_due {
                match new_lease_key(&published.state) {
                    Ok(command) => command,
                    Err(reason) => {
                        tracing::error!(reason, "cannot generate a lease key");
                        sleep(Duration::from_secs(1)).await;
                        return;
                    }
                }
            } else {
                tokio::time::sleep_until(key_due).await;
                continue;
            };
            let is_key = matches!(command, Command::AddLeaseKey(_));
            let is_settings = matches!(command, Command::RecordSettings(_));
            match self.submit(command).await {
                Ok(()) if is_settings => {}
                Ok(()) if is_key => key_due = Instant::now() + LEASE_KEY_LIFETIME,
                Ok(()) => {
                    tracing::info!(
                        nodes = nodes.len(),
                        format = self.published().state.format(),
                        "cluster bootstrapped"
                    )
                }
                // Another leader was faster; its change is applied here soon.
                Err(error) => {
                    tracing::debug!(error = error.message, "a command of the metadata leader failed");
                    let mut published = self.watch();
                    timeout(Duration::from_secs(1), published.changed()).await.ok();
                    return;
                }
            }
        }
    }
}

/// The error that a command gets if it has already been executed.
fn error_if_repeated(command: &Command) -> Option<ErrorKind> {
    match command {
        Command::DeleteTopic(_) | Command::RemoveNode(_) | Command::RestoreTokens(_) => Some(ErrorKind::NotFound),
        Command::MovePartition(_) => Some(ErrorKind::AlreadyExists),
        Command::RaiseFormat(_) => Some(ErrorKind::Invalid),
        _ => None,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "keys must be unpredictable; all replicas get the same key from the log entry"
)]
fn new_lease_key(state: &MetadataState) -> Result<Command, &'static str> {
    let mut secret = [0; LEASE_KEY_SIZE];
    SystemRandom::new().fill(&mut secret).map_err(|_| "the system's random number generator failed")?;
    let secret = Bytes::copy_from_slice(&secret);
    Ok(Command::AddLeaseKey(wire::AddLeaseKeyCommand { key_id: state.next_lease_key_id(), secret }))
}

fn propose_error(cause: ProposeError) -> Error {
    match cause {
        ProposeError::NotLeader { .. } => error(ErrorKind::NotLeader(None), cause),
        ProposeError::UnknownOutcome(_) => error(ErrorKind::UnknownOutcome, cause),
        ProposeError::Overloaded => error(ErrorKind::Overloaded, cause),
        ProposeError::Stopped(_) => error(ErrorKind::Internal, cause),
    }
}

#[cfg(test)]
mod tests;
