//! Finds topics, partitions and their leaders, and sends requests to those leaders.
//!
//! ```text
//!   api/, cluster/ --> Router --> metadata/                     (topics and their placement)
//!                         |-----> replicas.rs --> Partition     (a local leader or follower)
//!                         '-----> peer.rs                       (a leader on another node)
//! ```

mod consumer_groups;
pub mod forward;
pub mod growth;
pub mod halted;
pub mod leader_requests;
mod propagation;
pub mod statuses;
mod steps;

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{GroupId, NodeId, OPERATOR_TOPIC, SYSTEM_TENANT, Session, TokenError, wire};
use arqon_raft::Host;
use arqon_spine_core::{
    error::{Error, ErrorKind, error, malformed, not_found, not_leader, starting},
    panics::catch_panic,
    peer::{call, call_bulk, rpc_error},
};
use arqon_spine_metadata::{ExpectedTopic, MetadataGroup, Topic};
use arqon_spine_partition::Partition;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

pub use self::consumer_groups::coordinator;
pub(crate) use self::consumer_groups::restore_consumer_groups;
use self::{halted::HaltedReplicas, leader_requests::LeaderRequest};
use crate::replicas::Replicas;

/// Timeout for finding a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

const LEADER_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a node counts as shutting down after it last announced that.
const SHUTDOWN_NOTICE_LIFETIME: Duration = Duration::from_secs(1);

/// Maximum concurrent requests to a topic's partition leaders.
pub const PARTITION_COUNT_MAX: usize = 16;

/// This node's view of where every partition is, and its connections to the other nodes.
pub struct Router {
    pub node: NodeId,
    pub host: Host,
    pub metadata: MetadataGroup,
    pub replicas: Arc<Replicas>,
    pub halted: HaltedReplicas,
    /// Leaders as the nodes report them, for groups with no working local replica.
    remote_leaders: Mutex<HashMap<GroupId, NodeId>>,
    /// Set while this node's disk is slow or has failed. Its replicas then learn of new leaders late, or never.
    pub prefers_remote_leaders: AtomicBool,
    /// Wakes the task that polls for `remote_leaders`.
    pub remote_leaders_stale: Notify,
    /// When each node last announced that it is shutting down.
    shutdowns: Mutex<HashMap<NodeId, Instant>>,
}

impl Router {
    pub fn new(node: NodeId, host: Host, metadata: MetadataGroup, replicas: Arc<Replicas>) -> Self {
        Self {
            node,
            host,
            metadata,
            replicas,
            halted: HaltedReplicas::default(),
            remote_leaders: Mutex::default(),
            prefers_remote_leaders: AtomicBool::new(false),
            remote_leaders_stale: Notify::new(),
            shutdowns: Mutex::default(),
        }
    }

    /// Looks up the topic `name` for `session`.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND naming the topic; OVERLOADED while this node's metadata may be incomplete.
    pub fn topic(&self, session: &Session, name: &str) -> Result<Arc<Topic>, Error> {
        self.topic_of(tenant_of(session, name), name)
    }

    pub fn topic_of(&self, tenant: &str, name: &str) -> Result<Arc<Topic>, Error> {
        let published = self.metadata.published();
        published.state.topic(tenant, name).cloned().ok_or_else(|| match self.require_started() {
            Ok(()) => not_found("topic", name),
            Err(starting) => starting,
        })
    }

    /// Like [`Self::topic_of`], but fails while this node catches up, because the topic may be out of date.
    pub fn current_topic(&self, tenant: &str, name: &str) -> Result<Arc<Topic>, Error> {
        self.require_started()?;
        self.metadata.published().state.topic(tenant, name).cloned().ok_or_else(|| not_found("topic", name))
    }

    /// Checks that this node has caught up with the cluster's metadata.
    ///
    /// # Errors
    /// OVERLOADED, with a retry delay, while the node catches up after startup.
    pub fn require_started(&self) -> Result<(), Error> {
        if self.metadata.is_starting() { Err(starting(self.node)) } else { Ok(()) }
    }

    /// The local replica of a partition.
    ///
    /// # Errors
    /// As [`Self::topic`]; TARGET_NOT_FOUND naming the partition; NOT_LEADER with the leader's address if there is no
    /// working local replica; INTERNAL_ERROR if panics have halted the partition.
    pub fn partition(&self, session: &Session, name: &str, partition: u32) -> Result<Partition, Error> {
        let topic = self.topic(session, name)?;
        self.local_partition(&topic, partition)
    }

    /// Like [`Self::partition`], but also checks the topic id that the client expects.
    ///
    /// # Errors
    /// Also TOPIC_RECREATED.
    pub fn expected_partition(
        &self,
        session: &Session,
        name: &str,
        expected: ExpectedTopic<'_>,
    ) -> Result<Partition, Error> {
        loop {
            let topic = self.topic(session, name)?;
            if topic.is_expected(expected) {
                return self.local_partition(&topic, expected.partition);
            }
            // If the topic has changed in the meantime, the next iteration detects it.
            self.metadata.published().state.check_expected(tenant_of(session, name), name, expected)?;
        }
    }

    pub fn local_partition(&self, topic: &Topic, partition: u32) -> Result<Partition, Error> {
        let placement = placement(topic, partition)?;
        self.require_running(placement)?;
        self.replicas.get(GroupId(placement.group)).ok_or_else(|| {
            let elsewhere = self.leader(placement).filter(|leader| *leader != self.node);
            not_leader(elsewhere.and_then(|leader| self.client_address(leader)))
        })
    }

    /// The last known leader of a partition.
    pub fn leader(&self, placement: &wire::PartitionPlacement) -> Option<NodeId> {
        let group = GroupId(placement.group);
        if self.halted.is_stopped(placement) {
            return None;
        }
        if let Some(partition) = self.replicas.get(group) {
            if self.prefers_remote_leaders.load(Ordering::Relaxed)
                && let Some(leader) = self.remote_leader(group).filter(|leader| *leader != self.node)
            {
                return Some(leader);
            }
            return partition.group().leader().filter(|leader| *leader != self.node || !partition.lacks_quorum());
        }
        if let [only] = placement.replicas.as_slice()
            && placement.target.is_empty()
        {
            return Some(NodeId(only.node));
        }
        self.remote_leader(group)
    }

    fn remote_leader(&self, group: GroupId) -> Option<NodeId> {
        let leader = self.remote_leaders.lock().get(&group).copied();
        if !leader.is_some_and(|leader| self.host.peer_reachable(leader)) {
            self.remote_leaders_stale.notify_one();
        }
        leader
    }

    pub fn record_shutdown(&self, node: NodeId) {
        self.shutdowns.lock().insert(node, Instant::now());
    }

    /// Whether `node` has announced that it is shutting down.
    pub(crate) fn is_shutting_down(&self, node: NodeId) -> bool {
        let shutdowns = self.shutdowns.lock();
        shutdowns.get(&node).is_some_and(|at| at.elapsed() < SHUTDOWN_NOTICE_LIFETIME)
    }

    pub(crate) fn set_remote_leaders(&self, leaders: HashMap<GroupId, NodeId>) {
        *self.remote_leaders.lock() = leaders;
    }

    /// The cluster's nodes, ordered by id.
    pub fn nodes(&self) -> Arc<[wire::NodeInfo]> {
        self.metadata.published().nodes.clone()
    }

    /// All cluster nodes except this one.
    pub fn others(&self) -> Vec<NodeId> {
        self.nodes().iter().map(|info| NodeId(info.node)).filter(|node| *node != self.node).collect()
    }

    /// Whether this node does not hear from a majority of the nodes.
    pub fn is_isolated(&self) -> bool {
        !is_majority(self.nodes().iter().map(|info| NodeId(info.node)), |node| self.host.peer_reachable(node))
    }

    /// Whether clients should prefer another node, because this one's view of the cluster may be stale.
    pub fn may_be_stale(&self) -> bool {
        self.is_isolated() || self.metadata.is_outdated()
    }

    /// The error for a rejected token. Clients try no other node after the exact code TOKEN_REVOKED, so a node leaves it
    /// out if it may have missed that the token was restored.
    pub fn token_error(&self, cause: TokenError) -> wire::Error {
        // With a stopped replica, the revocations come from the metadata leader.
        let is_behind = || self.metadata.is_outdated() && self.metadata.group().stopped().is_none();
        let is_doubtful = cause == TokenError::Revoked && (self.is_isolated() || is_behind());
        let error = wire::Error::from(cause);
        if is_doubtful { wire::Error { exact: 0, ..error } } else { error }
    }

    /// `host:port` of a node's client port.
    pub fn client_address(&self, node: NodeId) -> Option<String> {
        self.nodes().iter().find(|info| info.node == node.0).map(|info| info.client_address.clone())
    }

    /// # Errors
    /// [`ErrorKind::Halted`] if panics have left the partition without a quorum.
    pub(crate) fn require_running(&self, placement: &wire::PartitionPlacement) -> Result<(), Error> {
        if !self.halted.is_stopped(placement) {
            return Ok(());
        }
        let published = self.metadata.published();
        let index_in = |topic: &Topic| topic.partitions.iter().position(|at| at.group == placement.group);
        // Without the topic, the caller is about to find that it was deleted.
        let Some((topic, index)) = published.state.topics().find_map(|topic| Some((topic, index_in(topic)?))) else {
            return Ok(());
        };
        let name = format!("{}/{index}", topic.config.name);
        let message = format!(
            "partition {name} is stopped by an internal error (a panic) or a diverged history; its data is kept, \
             and `arqon cluster status` tells an administrator the next step"
        );
        let is_whole_topic = topic.partitions.iter().all(|at| self.halted.is_stopped(at));
        Err(error(ErrorKind::Halted { is_whole_topic }, message).about(name))
    }

    /// Calls the current leader of a partition. Retries for ten seconds if the leader is unknown or unresponsive.
    ///
    /// # Errors
    /// Any error from the leader; NOT_LEADER or UNKNOWN_OUTCOME on timeout.
    pub async fn call_at_leader<R: LeaderRequest>(
        &self,
        placement: &wire::PartitionPlacement,
        request: &R::Request,
    ) -> Result<R::Outcome, Error> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            self.require_running(placement)?;
            let response = match self.leader(placement) {
                None => Err(not_leader(None)),
                Some(leader) if leader == self.node => self.execute::<R>(request).await,
                Some(leader) => self.call_leader::<R>(leader, request).await,
            };
            match response {
                Err(last) if matches!(last.kind, ErrorKind::NotLeader(_) | ErrorKind::UnknownOutcome) => {
                    if Instant::now() >= deadline {
                        let message = format!(
                            "no partition leader responded within {} s; the partition may have lost its quorum (see `arqon \
             cluster status`): {}",
                            LEADER_TIMEOUT.as_secs(),
                            last.message
                        );
                        return Err(Error { message, ..last });
                    }
                    sleep(LEADER_RETRY_DELAY).await;
                }
                response => return response,
            }
        }
    }

    /// Executes a request on the local replica of its partition.
    pub async fn execute<R: LeaderRequest>(&self, request: &R::Request) -> Result<R::Outcome, Error> {
        let partition = self.replicas.get(R::group(request)).ok_or_else(|| not_leader(None))?;
        catch_panic(R::execute(&partition, request)).await
    }

    async fn call_leader<R: LeaderRequest>(&self, leader: NodeId, request: &R::Request) -> Result<R::Outcome, Error> {
        let response = match R::IS_BULK {
            true => call_bulk::<R>(&self.host, leader, request).await.map_err(rpc_error)?,
            false => call::<R>(&self.host, leader, request).await.map_err(rpc_error)?,
        };
        Ok(R::from_response(response).ok_or_else(|| malformed(leader))??)
    }
}

/// The placement of one partition of `topic`.
///
/// # Errors
/// TARGET_NOT_FOUND naming the partition.
pub fn placement(topic: &Topic, partition: u32) -> Result<&wire::PartitionPlacement, Error> {
    let missing = || not_found("partition", &format!("{}/{partition}", topic.config.name));
    topic.partitions.get(partition as usize).ok_or_else(missing)
}

/// Whether more than half of `nodes` are up.
pub fn is_majority(nodes: impl ExactSizeIterator<Item = NodeId>, is_up: impl Fn(NodeId) -> bool) -> bool {
    let count = nodes.len();
    2 * nodes.filter(|node| is_up(*node)).count() > count
}

/// Whether a quorum of the partition's replicas, or of those that it is moving to, is up. A leader that has lost its
/// quorum does not step down, so its word alone does not show that the partition works.
pub fn has_quorum(placement: &wire::PartitionPlacement, is_up: impl Fn(NodeId) -> bool) -> bool {
    [&placement.replicas, &placement.target]
        .into_iter()
        .any(|replicas| is_majority(replicas.iter().map(|replica| NodeId(replica.node)), &is_up))
}

/// The tenant that owns topic `name`: the session's tenant, except for the shared operator topic.
fn tenant_of<'a>(session: &'a Session, name: &str) -> &'a str {
    if name == OPERATOR_TOPIC { SYSTEM_TENANT } else { &session.tenant }
}
