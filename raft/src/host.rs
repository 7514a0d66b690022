//! Hosts all Raft groups of a node and their shared peer transport.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use antidote::Mutex;
use arqon_proto::{GroupId, NodeId, ReplicaId, wire};
use arqon_storage::Store;
use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream,
};
use openraft::storage::RaftLogReader;
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    task::JoinHandle,
    time::timeout,
};

use crate::{
    apply_delay::ApplyDelay,
    blocking::run_blocking,
    catch_up::catch_up,
    config::raft_config,
    damage::{DamageSummary, RegisteredLog},
    election,
    group::{Group, Parts},
    group_table::Replica,
    heartbeat,
    liveness::{Liveness, mix},
    machine::{Machine, Raft, Readable, StateMachine},
    network::Network,
    offline::Seeding,
    open_failures::OpenFailures,
    panic_guard::HaltState,
    peer::{
        Failure, PeerTls, Secret,
        framed::Body,
        outgoing::Outgoing,
        table::{Peer, PeerTable},
        tls,
    },
    repair, server,
    shared::{ForwardHandler, Shared},
    store::{InstalledSlot, LogStore, Start},
    supervisor::Supervisor,
    types::{ReplicaAt, voter_nodes},
};

/// Peer connections accepted at once.
const INCOMING_COUNT_MAX: usize = 1_024;
/// How long a replica other than the first waits for another replica to initialise a new group.
const INITIALISE_DELAY: Duration = Duration::from_secs(2);
/// Maximum delay before a passive follower is notified of a commit.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(250);
/// Timeout of a forwarded request, which may wait for a commit on the remote node.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(15);
/// Replicas stopped at the same time.
const STOP_COUNT_MAX: usize = 64;
/// How long a leader waits for a leadership transfer at shutdown.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Options for starting a [`Host`].
pub struct HostOptions {
    /// This node.
    pub node: NodeId,
    /// Cluster name. Peers from another cluster are rejected.
    pub cluster: String,
    /// The shared cluster secret.
    pub secret: Vec<u8>,
    /// A second secret that peers may authenticate with, during a rotation.
    pub alternate_secret: Option<Vec<u8>>,
    /// Mutual TLS for the peer port. Without it only the secret authenticates peers, which is safe on loopback only.
    pub tls: Option<PeerTls>,
    /// The bound peer port.
    pub peer_listener: TcpListener,
}

/// A replica to open.
#[derive(Clone, Debug)]
pub struct GroupSpec {
    /// The group.
    pub group: GroupId,
    /// Raft id of this replica placement. Ids are never reused.
    pub replica: ReplicaId,
    /// Initial voters of a new group and their nodes; all of them must get the same set. Empty for a replica that
    /// joins an existing group, because the leader adds it.
    pub initial: Vec<(ReplicaId, NodeId)>,
    /// The nodes that hold the group's replicas now. They count as the voters while the replica opens, because damage
    /// can prevent it from applying the latest membership entry.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the replica may start with an empty log. A replica that once had a log may have voted and acknowledged
    /// entries, so it is quarantined if that log is missing.
    pub may_create: bool,
    /// The first state of a restored group.
    pub seed: Seeding,
    /// Whether this replica initialises the group immediately and so becomes its first leader.
    pub first: bool,
    /// Whether followers act on applied entries and so must be notified of every commit immediately. Otherwise they
    /// learn of a commit with the next entries, or after 250 ms.
    pub followers_act: bool,
    /// Owner of the data. Log files are recycled only among logs of the same owner.
    pub owner: String,
}

impl GroupSpec {
    /// A log that is still empty has never been opened with Raft, so the seed overwrites no vote.
    async fn install_seed(&self, log: &arqon_storage::Log) -> Result<(), OpenError> {
        let Self { group, replica, .. } = *self;
        match &self.seed {
            Seeding::None => Ok(()),
            _ if log.purged().is_some() || log.last().is_some() => Ok(()),
            Seeding::Ready(seed) if self.may_create => {
                seed.clone().install(log).await.map_err(|source| OpenError::Io { group, replica, source })
            }
            _ => Err(OpenError::Unseeded(group)),
        }
    }
}

/// Error opening a replica.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its log cannot be trusted; it answers neither votes nor appends until it is replaced.
    #[error("replica {replica} of group {group} is quarantined: {reason}")]
    Quarantined {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// What is wrong.
        reason: String,
    },
    /// A disk operation failed.
    #[error("replica {replica} of group {group} does not open: {source}")]
    Io {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The underlying error.
        source: io::Error,
    },
    /// Restoring its state or applying its log panicked. Another attempt with the same binary would panic again.
    #[error("replica {replica} of group {group} is stopped: {reason}")]
    Halted {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// What the replica was doing when it panicked.
        reason: String,
    },
    /// Its log is empty, and it needs its seed.
    #[error("the log of group {0} lacks its restored state")]
    Unseeded(GroupId),
    /// The group is already open.
    #[error("group {0} is already open")]
    AlreadyOpen(GroupId),
}

/// Error of a forwarded request.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// No response. The request may have been executed.
    #[error("node {node}: {reason}")]
    Unreachable {
        /// The target node.
        node: NodeId,
        /// The cause.
        reason: String,
    },
    /// The node's handler answered with an error.
    #[error("{0}")]
    Refused(String),
}

/// State that only the [`Host`] uses.
struct HostInner {
    cluster: String,
    open_failures: Mutex<OpenFailures>,
    /// The task that holds the peer port.
    accepting: Mutex<Option<JoinHandle<()>>>,
    /// One permit for each peer connection that may still be accepted.
    incoming: Arc<Semaphore>,
    supervisor: Supervisor,
}

/// All groups of a node and its peer transport. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    shared: Arc<Shared>,
    inner: Arc<HostInner>,
}

impl Host {
    /// Starts the transport; groups are opened one by one.
    #[must_use]
    pub fn start(options: HostOptions, store: Store) -> Self {
        let supervisor = Supervisor::default();
        let secret = Secret::new(&options.cluster, &options.secret).or(options.alternate_secret.as_deref());
        let peers = PeerTable::new(options.node, secret, options.tls, supervisor.clone());
        let shared = Arc::new(Shared::new(options.node, store, peers));
        let incoming = Arc::new(Semaphore::new(INCOMING_COUNT_MAX));
        let accepting =
            supervisor.spawn("peer port", server::run(shared.clone(), options.peer_listener, incoming.clone()));
        supervisor.spawn("heartbeats", heartbeat::run(shared.clone()));
        supervisor.spawn("repair", repair::run(shared.clone()));
        let inner = HostInner {
            cluster: options.cluster,
            open_failures: Mutex::default(),
            accepting: Mutex::new(Some(accepting)),
            incoming,
            supervisor,
        };
        Self { shared, inner: Arc::new(inner) }
    }

    /// Watches the host's own tasks, and those that the node adds.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        &self.inner.supervisor
    }

    /// Accepts at most `count` peer connections at a time. Call it once, right after [`Host::start`].
    pub fn limit_incoming(&self, count: usize) {
        self.inner.incoming.forget_permits(INCOMING_COUNT_MAX.saturating_sub(count));
    }

    /// Uses new certificates for future connections. Existing connections are unaffected.
    pub fn set_tls(&self, tls: PeerTls) {
        self.shared.peers.tls.send_replace(Some(tls));
    }

    /// Sets the peer addresses of the other nodes.
    pub fn set_peers(&self, peers: impl IntoIterator<Item = (NodeId, String)>) {
        self.shared.peers.set_addresses(peers);
    }

    /// Whether the control connection to `node` is up. Always true for this node.
    #[must_use]
    pub fn peer_reachable(&self, node: NodeId) -> bool {
        self.shared.peers.is_reachable(node)
    }

    /// Whether `node` is reachable, or soon will be through a relay.
    #[must_use]
    pub fn has_route(&self, node: NodeId) -> bool {
        self.peer_reachable(node) || !self.shared.peers.relays_to(node).is_empty()
    }

    /// The nodes that this one reaches only through another node, each with that relay.
    #[must_use]
    pub fn relayed_peers(&self) -> Vec<(NodeId, NodeId)> {
        self.shared.peers.relayed()
    }

    /// The nodes that this one reaches without a relay.
    #[must_use]
    pub fn linked_peers(&self) -> Vec<u64> {
        self.shared.peers.linked()
    }

    /// Why a new connection to `node` is rejected, if it is. Open connections are never verified again, so they hide that.
    pub async fn trust_problem(&self, node: NodeId) -> Option<String> {
        let dialled = self.shared.peers.get(node).probe.dial().await;
        dialled.err().filter(tls::is_rejection).map(|error| error.to_string())
    }

    /// While a node abstains, its replicas neither vote nor campaign, except in the metadata group and as sole voters.
    pub fn set_abstaining(&self, abstains: bool) {
        self.shared.abstains.store(abstains, Relaxed);
    }

    /// The nodes that have authenticated with the cluster name and secret on an incoming connection since startup,
    /// including nodes not passed to [`Host::set_peers`].
    #[must_use]
    pub fn dialled_by(&self) -> BTreeSet<NodeId> {
        self.shared.peers.diallers()
    }

    /// Opens or creates a replica, recovers its log and starts Raft on it.
    ///
    /// # Errors
    /// [`OpenError`]. A quarantined replica stays registered, and requests from peers get the quarantine as an error.
    pub fn open(&self, spec: GroupSpec, machine: Box<dyn StateMachine>) -> BoxFuture<'_, Result<Group, OpenError>> {
        Box::pin(async move {
            let group = spec.group;
            let replica = spec.replica;
            let owner = spec.owner.clone();
            if self.shared.groups.read().contains_key(&group) {
                return Err(OpenError::AlreadyOpen(group));
            }
            let io = |source: io::Error| OpenError::Io { group, replica, source };
            // Reads and syncs files, so keep it off the async workers.
            let store = self.shared.store.clone();
            let open_log = move || {
                if !spec.may_create && !store.has_log(group, replica).unwrap_or(true) {
                    let reason = "its log is missing".to_owned();
                    return Err(arqon_storage::OpenError::Quarantined { group, replica, reason });
                }
                store.open_log(group, replica)
            };
            let log = match run_blocking(self.shared.store.has_threads(), open_log).await.map_err(io)? {
                Ok((log, recovery)) => {
                    tracing::debug!(group = group.0, replica = replica.0, ?recovery, "log opened");
                    log.set_owner(&owner);
                    log
                }
                Err(arqon_storage::OpenError::Quarantined { reason, .. }) => {
                    return Err(self.quarantine(group, replica, reason));
                }
                Err(error) if error.is_unreadable() => {
                    let is_alone = spec.initial.len() == 1 || spec.nodes.iter().eq([&self.shared.node]);
                    return Err(self.retry_or_abandon((group, replica), !is_alone, io::Error::other(error)));
                }
                Err(error) => return Err(io(io::Error::other(error))),
            };
            if self.shared.store.has_diverged(group, replica).map_err(io)? {
                return Err(OpenError::Halted { group, replica, reason: crate::panic_guard::diverged_reason() });
            }
            spec.install_seed(&log).await?;
            let installed = InstalledSlot::default();
            let (readable_tx, readable) = watch::channel(Readable::default());
            let blank = machine.fresh();
            let halt = HaltState::new(group);
            let open_error = |source| match halt.reason() {
                Some(reason) => OpenError::Halted { group, replica, reason },
                None => io(source),
            };
            let machine = match Machine::open(machine, log.clone(), installed.clone(), readable_tx, halt.clone()) {
                Ok(machine) => machine,
                // The state is lost and cannot be rebuilt from the retained log.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(self.quarantine(group, replica, error.to_string()));
                }
                Err(error) => return Err(open_error(error)),
            };
            let liveness = Arc::new(Liveness::new(self.shared.clock, spec.first));
            let commit_delay_max = if spec.followers_act { Duration::ZERO } else { COMMIT_DELAY_MAX };
            let network = Network::new(self.shared.clone(), log.clone(), liveness.clone(), commit_delay_max);
            let copy_limit = network.copy_limit.clone();
            let repairs = self.shared.repairs.clone();
            // Register for repair before openraft reads the log, since it may need damaged entries.
            let registered = repairs.add(log.clone(), voter_nodes(machine.members()), spec.nodes.clone());
            let mut store = LogStore::new(log.clone(), installed, spec.initial.len() == 1, repairs.clone());
            let appended = store.appended();
            let missing = store.missing();
            if let Err(error) = store.read_vote().await {
                repairs.remove(group);
                return Err(self.quarantine(group, replica, error.to_string()));
            }
            let started = self.start_raft(replica, store, machine, network).await;
            let raft = started.inspect_err(|_| repairs.remove(group)).map_err(|error| {
                match (registered.abandon_reason(), missing.get()) {
                    (Some(reason), _) => self.quarantine(group, replica, reason),
                    (None, Some(_)) => {
                        self.retry_or_abandon((group, replica), self.has_quorum_without_self(&registered), error)
                    }
                    (None, None) => open_error(error),
                }
            })?;
            self.inner.open_failures.lock().forget((group, replica));
            let apply_delay = ApplyDelay::new(commit_delay_max);
            let parts = Parts { raft: raft.clone(), liveness, apply_delay, copy_limit, appended, repairs };
            let handle = Group::new(group, replica, parts, log, readable, blank, halt);
            let running = Replica::Running(handle.clone());
            self.shared.groups.write().insert(group, running);
            if let Some(reason) = registered.abandon_reason() {
                // The replica was abandoned just as openraft finished starting.
                repair::abandon(&self.shared, group, reason.clone()).await;
                return Err(OpenError::Quarantined { group, replica, reason });
            }
            self.initialise(&spec, raft).await;
            Ok(handle)
        })
    }

    /// Applies the committed entries, then starts openraft.
    async fn start_raft(
        &self,
        replica: ReplicaId,
        store: LogStore,
        mut machine: Machine,
        network: Network,
    ) -> io::Result<Raft> {
        catch_up(&mut machine, &store).await?;
        let voters = voter_nodes(machine.members());
        let is_sole_voter = !voters.is_empty() && voters.iter().all(|nodes| nodes.iter().eq([&self.shared.node]));
        let mut store = store.starting(Start { next_index: machine.next_index(), is_sole_voter });
        let vote = store.read_vote().await?;
        machine.read_deferred_from(store.clone());
        let config = raft_config(&self.inner.cluster);
        let raft = Raft::new(replica.0, config, network, store, machine).await.map_err(io::Error::other)?;
        // openraft renews the last leader's lease at startup, which would only delay the election.
        if let Some(vote) = vote.filter(|vote| vote.committed && vote.leader_id.voted_for != replica.0) {
            election::end_lease(raft.clone(), vote).await;
        }
        Ok(raft)
    }

    /// Whether the replica failed to open, and will be quarantined if further attempts keep failing.
    #[must_use]
    pub fn is_failing_to_open(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.inner.open_failures.lock().contains((group, replica))
    }

    /// Whether the other reachable voters form a quorum.
    fn has_quorum_without_self(&self, registered: &RegisteredLog) -> bool {
        let others = self.shared.peers.nodes().into_iter().filter(|node| self.peer_reachable(*node)).collect();
        repair::is_quorum(&self.shared.groups, registered, &others)
    }

    /// Handles a replica that cannot open because of data lost on disk: it is either retried or abandoned.
    fn retry_or_abandon(
        &self,
        at: (GroupId, ReplicaId),
        has_quorum_without_self: bool,
        source: io::Error,
    ) -> OpenError {
        let (group, replica) = at;
        if self.inner.open_failures.lock().should_abandon(at, has_quorum_without_self, Instant::now()) {
            return self.quarantine(group, replica, format!("data needed to open it could not be repaired: {source}"));
        }
        OpenError::Io { group, replica, source }
    }

    /// Marks the replica as quarantined, for its peers and the administrator.
    fn quarantine(&self, group: GroupId, replica: ReplicaId, reason: String) -> OpenError {
        let quarantined = Replica::Quarantined { replica, reason: reason.clone() };
        self.shared.groups.write().insert(group, quarantined);
        OpenError::Quarantined { group, replica, reason }
    }

    /// Sets the initial membership of a new group. Any initial replica may do this, with the same set, so the group
    /// starts even if some replicas are down.
    async fn initialise(&self, spec: &GroupSpec, raft: Raft) {
        let members: BTreeMap<u64, ReplicaAt> =
            spec.initial.iter().map(|(replica, node)| (replica.0, ReplicaAt { node: node.0 })).collect();
        if members.is_empty() || raft.is_initialized().await.unwrap_or(true) {
            return;
        }
        if spec.first {
            log_initialise(raft.initialize(members).await.err());
            return;
        }
        let mut stopping = self.shared.stopping.subscribe();
        tokio::spawn(async move {
            let waited = timeout(INITIALISE_DELAY, stopping.wait_for(|stopping| *stopping)).await.is_err();
            if waited && !raft.is_initialized().await.unwrap_or(true) {
                log_initialise(raft.initialize(members).await.err());
            }
        });
    }

    /// Stops a replica; its log stays.
    pub fn close(&self, group: GroupId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let removed = self.shared.groups.write().remove(&group);
            self.shared.repairs.remove(group);
            if let Some(Replica::Running(running)) = removed {
                running.stop().await;
            }
        })
    }

    /// Stops a replica and removes its log.
    ///
    /// # Errors
    /// A disk operation failed.
    pub fn delete(&self, group: GroupId, replica: ReplicaId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.close(group).await;
            self.inner.open_failures.lock().forget((group, replica));
            self.shared.store.delete_log(group, replica)
        })
    }

    /// Quarantined replicas, with the reason. [`Self::delete`] removes their remaining data.
    #[must_use]
    pub fn quarantined(&self) -> Vec<(GroupId, String)> {
        self.shared.groups.quarantined()
    }

    /// Replicas whose logs are damaged, or were and have been repaired, by group.
    #[must_use]
    pub fn damage_summary(&self) -> Vec<DamageSummary> {
        self.shared.repairs.summary()
    }

    /// Sends a request to another node's [`ForwardHandler`].
    ///
    /// # Errors
    /// No response, or the handler's error. Fails as soon as the node stops answering heartbeats.
    pub fn forward<'a>(
        &'a self,
        node: NodeId,
        kind: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, ForwardError>> {
        Box::pin(self.forward_on(|peer| &peer.control, node, kind, body))
    }

    /// Like [`Host::forward`], but on a separate connection, so that large bodies do not delay votes, heartbeats and
    /// appends.
    ///
    /// # Errors
    /// [`ForwardError`].
    pub fn forward_large<'a>(
        &'a self,
        node: NodeId,
        kind: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, ForwardError>> {
        Box::pin(self.forward_on(|peer| &peer.large, node, kind, body))
    }

    async fn forward_on(
        &self,
        connection: impl Fn(&Peer) -> &Outgoing + Send,
        node: NodeId,
        kind: &str,
        body: Bytes,
    ) -> Result<Bytes, ForwardError> {
        if node == self.shared.node {
            return self.shared.handle_forward(node, kind.to_owned(), body).await.map_err(ForwardError::Refused);
        }
        let message = wire::peer_frame::Body::Forward(wire::ForwardedRequest { kind: kind.to_owned() });
        let frame = wire::PeerFrame { body: Some(message), ..Default::default() };
        let peer = self.shared.peers.get(node);
        let unreachable = |failure: Failure| ForwardError::Unreachable { node, reason: failure.to_string() };
        let connection = connection(&peer);
        let answer = tokio::select! {
            biased;
            answer = connection.call(frame, Body::Bytes(body), FORWARD_TIMEOUT) => answer,
            // Only the control connection has heartbeats, so it detects a frozen peer for the others too.
            failure = peer.control.down() => {
                connection.reset();
                Err(failure)
            }
        };
        match answer.map_err(unreachable)? {
            (wire::peer_frame::Body::ForwardReply(reply), body) if reply.ok => Ok(body),
            (wire::peer_frame::Body::ForwardReply(reply), _) => Err(ForwardError::Refused(reply.error)),
            _ => Err(unreachable(Failure::Protocol("an unexpected message instead of a forwarded reply"))),
        }
    }

    /// Sets the handler for forwarded requests.
    pub fn on_forward(&self, handler: ForwardHandler) {
        self.shared.set_forward_handler(Some(handler));
    }

    /// Transfers the leadership of each group led here to a voter that `may_lead`, and waits briefly for the new leaders.
    pub async fn transfer_leaderships(&self, may_lead: &(dyn Fn(&Group, NodeId) -> bool + Sync)) {
        let groups = self.shared.groups.running();
        join_all(groups.iter().map(|group| transfer_leadership(self, group, may_lead))).await;
    }

    /// Transfers leadership where another voter can take it, stops all groups and the transport, and closes the store.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let groups = self.shared.groups.running();
            self.transfer_leaderships(&|_, _| true).await;
            stream::iter(&groups).for_each_concurrent(STOP_COUNT_MAX, save_state).await;
            self.shared.stopping.send_replace(true);
            // Wait for the port to be released, so the node can be restarted immediately.
            let accepting = self.inner.accepting.lock().take();
            if let Some(accepting) = accepting {
                accepting.await.ok();
            }
            self.shared.repairs.clear();
            self.shared.groups.write().clear();
            join_all(groups.iter().map(Group::stop)).await;
            self.shared.peers.clear();
            self.shared.set_forward_handler(None);
            drop(groups);
            self.shared.store.clone().close().await;
        })
    }
}

fn log_initialise(error: Option<impl std::fmt::Display>) {
    if let Some(error) = error {
        // Another replica was faster: the usual case, not a failure.
        tracing::debug!(%error, "group was not initialised by this replica");
    }
}

/// Saves a checkpoint so that the next start has little to re-apply.
async fn save_state(group: &Group) {
    if group.halted().is_some() {
        return;
    }
    if !group.log().damaged().is_empty() {
        // Apply may be blocked on a repair, which would block the checkpoint too.
        return;
    }
    if let Err(error) = group.save_state().await {
        tracing::warn!(group = group.id().0, %error, "checkpoint not saved, a restart will take longer");
    }
}

async fn transfer_leadership(host: &Host, group: &Group, may_lead: &(dyn Fn(&Group, NodeId) -> bool + Sync)) {
    let status = group.status();
    let own = host.shared.node;
    let mut voters = status.voters.clone();
    voters.retain(|node| host.peer_reachable(*node));
    if !status.is_leader || 2 * voters.len() <= status.voters.len() {
        return;
    }
    voters.retain(|node| *node != own && may_lead(group, *node));
    // The hash spreads the groups over the nodes.
    let successor = voters.into_iter().max_by_key(|node| (group.is_caught_up(*node), mix(node.0 ^ mix(group.id().0))));
    let Some(successor) = successor else { return };
    let mut watch = group.watch();
    // A second transfer in one term could split the vote.
    if group.liveness().has_resigned(status.term.0) || group.transfer_leader(successor).await.is_ok() {
        // Best effort: if the transfer fails, the others elect a leader when this process has exited.
        let replaced = watch.wait_for(|now| now.term > status.term && now.leader.is_some());
        timeout(LEADER_TRANSFER_TIMEOUT, replaced).await.ok();
    }
}
