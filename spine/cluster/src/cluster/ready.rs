//! Readiness: whether this node should serve clients, and if not, why. A node is ready when:
//!
//! ```text
//!   a quorum responds             checked every second, through the metadata leader
//!   the leader reaches it         it receives the metadata leader's heartbeats; connections are per direction
//!   it is a cluster member        under its local node id and metadata replica id
//!   its replicas have caught up   with everything committed when it started, and replacement replicas are voters
//!   it can serve                  not shutting down, no failed task or replica, not at its connection limit
//! ```
//!
//! A rolling restart or disk replacement can therefore move to the next node as soon as the previous one is ready. A
//! problem confined to another node does not make this one unready, because clients can be served without that node.
//! Whether this node can safely be stopped now is a separate check (safe_stop.rs).
//!
//! A partition halted by a panic does not count either: it would make every node unready at once.
//!
//! A node that cannot reach a quorum asks each peer and reports the results: it may have been removed, or its
//! certificate may be rejected. The administrator will look for the cause here, since the peers only see a node down.

use std::{collections::HashMap, fmt::Write as _, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{GroupId, NodeId, RaftIndex, wire};
use arqon_raft::{ForwardError, Group};
use arqon_spine_core::{
    capacity::Capacity,
    config::{certificates::Certificates, keys::Origin},
    peer::{
        Numbers, call_with_timeout,
        requests::{LookUpNode, NodeLookup},
        status::Report,
    },
};
use arqon_spine_metadata::{MetadataState, replica_on};
use arqon_spine_partition::Partition;
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{Reports, shortfall::lost_quorums};
use crate::routing::Router;

/// Intervals between checks while the node is ready and while it is not.
const READY_INTERVAL: Duration = Duration::from_secs(1);
const UNREADY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeouts for a response from a quorum and from a single peer.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Peers are asked after this long without a quorum, which is longer than an election takes.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(3);
/// How long a quorum's response or a heartbeat stays valid, so that an election does not make the node unready.
const REPORT_TTL: Duration = Duration::from_secs(5);

const CATCHING_UP: &str = "the node is catching up with the metadata";
/// Part of the reason of a node that has restarted and still receives what it missed.
pub(super) const BEHIND_LEADER: &str = "entries behind its leader's position at startup";

/// Checks whether this node should serve clients.
pub struct Readiness {
    router: Arc<Router>,
    capacity: Arc<Capacity>,
    pub(super) origin: Origin,
    stopping: watch::Receiver<bool>,
    last_check: Mutex<LastCheck>,
}

/// The result of the last readiness check.
struct LastCheck {
    /// When a quorum last responded (or when the node started), and whether one ever has.
    quorum_at: Instant,
    has_had_quorum: bool,
    /// Why no quorum responds, according to the peers.
    isolation: Option<String>,
    /// The index that each local replica must apply before the node first becomes ready: its leader's, when asked.
    goals: HashMap<GroupId, RaftIndex>,
    /// Whether the goals were reached. After that, ordinary follower lag does not affect readiness.
    has_caught_up: bool,
    /// A one-line reason why the goals are not reached yet.
    lags: Option<String>,
}

impl LastCheck {
    /// Whether a check has succeeded in full since `time`, so that another cannot make the node ready.
    fn has_passed_since(&self, time: Instant) -> bool {
        self.has_caught_up && self.quorum_at >= time
    }

    fn has_quorum(&self) -> bool {
        self.has_had_quorum && self.quorum_at.elapsed() < REPORT_TTL
    }
}

impl Readiness {
    /// The state before the first check.
    pub fn new(router: Arc<Router>, capacity: Arc<Capacity>, origin: Origin, stopping: watch::Receiver<bool>) -> Self {
        let last_check = LastCheck {
            quorum_at: Instant::now(),
            has_had_quorum: false,
            isolation: None,
            goals: HashMap::new(),
            has_caught_up: false,
            lags: None,
        };
        Self { router, capacity, origin, stopping, last_check: Mutex::new(last_check) }
    }

    /// This node's TLS certificates, if configured.
    pub(crate) fn certificates(&self) -> Option<&Certificates> {
        self.origin.certificates.as_deref()
    }

    /// Why no quorum responds, if none does.
    fn isolation(&self) -> Option<String> {
        let last_check = self.last_check.lock();
        last_check.isolation.clone().filter(|_| !last_check.has_quorum())
    }

    /// Why this node is not ready, or `None`. While it is not, it should get no clients and no other node should be
    /// restarted.
    pub fn not_ready(&self) -> Option<String> {
        let status = self.router.metadata.group().status();
        if *self.stopping.borrow() {
            return Some("the node is shutting down".to_owned());
        }
        if let Some(reason) = self.router.host.supervisor().failure().or_else(|| self.capacity.connection_problem()) {
            return Some(reason);
        }
        if let Some(reason) = status.stopped {
            return Some(format!("the metadata group has stopped: {reason}"));
        }
        if let Some(reason) = self.cut_off() {
            return Some(reason);
        }
        if self.router.metadata.is_outdated() {
            return self.router.metadata.freshness_problem().or_else(|| Some(CATCHING_UP.to_owned()));
        }
        let Some(leader) = status.leader else {
            return Some("the metadata group has no leader".to_owned());
        };
        let published = self.router.metadata.published();
        if published.state.nodes().is_empty() || published.lease_keys.is_empty() {
            return Some("the cluster is not bootstrapped yet".to_owned());
        }
        if !self.last_check.lock().has_quorum() {
            return Some("waiting for a response from a quorum".to_owned());
        }
        if let Some(problem) = self.membership_problem() {
            return Some(problem);
        }
        if let Some(problem) =
            self.router.replicas.problems_except(&self.lost_groups(&published.state)).into_iter().next()
        {
            return Some(problem);
        }
        if !self.router.replicas.settled(&published.state) {
            let shortage = self.capacity.shortage().filter(|_| self.router.replicas.is_over_limit());
            return Some(shortage.unwrap_or_else(|| "opening replicas".to_owned()));
        }
        if let Some(replacements_in_progress) = self.replacements_in_progress(&published.state) {
            return Some(replacements_in_progress);
        }
        self.startup_lag().or_else(|| self.missing_heartbeats(leader))
    }

    /// What the replicas still lack of what was committed at the start.
    fn startup_lag(&self) -> Option<String> {
        let last_check = self.last_check.lock();
        (!last_check.has_caught_up)
            .then(|| last_check.lags.clone().unwrap_or_else(|| "replicas are catching up".to_owned()))
    }

    /// Reports a node that reaches the metadata leader, but would not receive its next entry.
    fn missing_heartbeats(&self, leader: NodeId) -> Option<String> {
        let is_follower = leader != self.router.node;
        let has_heartbeat = self.router.metadata.group().has_heard_leader_within(REPORT_TTL);
        (is_follower && !has_heartbeat).then(|| {
            format!(
                "waiting for a heartbeat from node {leader}, the metadata leader; if none arrives, check that the \
                 other nodes can connect to this node's peer address"
            )
        })
    }

    /// Why this node is cut off from the cluster: one line, including the remedy if known.
    pub(crate) fn cut_off(&self) -> Option<String> {
        if let Some(reason) = self.isolation() {
            return Some(reason);
        }
        let published = self.router.metadata.published();
        let replica = published.state.metadata_replica_of(self.router.node.0).unwrap_or_default();
        let is_member = self.router.metadata.is_starting() || replica == self.router.metadata.group().replica().0;
        (!is_member).then(|| removal_advice(self.router.node, replica))
    }

    /// Why this node is not a full member yet.
    fn membership_problem(&self) -> Option<String> {
        if self.router.metadata.is_starting() || self.router.metadata.require_usable().is_err() {
            return Some(CATCHING_UP.to_owned());
        }
        let metadata = self.router.metadata.group();
        let votes = is_sole_voter_on(metadata, self.router.node, metadata.replica().0);
        (!votes).then(|| "the node is not a metadata voter yet".to_owned())
    }

    /// Checks readiness periodically, until stopped.
    pub async fn run(self: Arc<Self>, reports: Arc<Reports>) {
        let mut stopping = self.stopping.clone();
        let check = async {
            loop {
                let started = Instant::now();
                self.check(&reports).await;
                // `not_ready` visits every replica.
                let may_pause = self.last_check.lock().has_passed_since(started) || self.not_ready().is_none();
                sleep(if may_pause { READY_INTERVAL } else { UNREADY_INTERVAL }).await;
            }
        };
        tokio::select! {
            () = check => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn check(&self, reports: &Reports) {
        if timeout(QUORUM_TIMEOUT, self.router.metadata.refresh()).await == Ok(true) {
            let was_isolated = {
                let mut last_check = self.last_check.lock();
                (last_check.quorum_at, last_check.has_had_quorum) = (Instant::now(), true);
                last_check.isolation.take().is_some()
            };
            if was_isolated {
                tracing::info!("a quorum is reachable again");
            }
            if !self.last_check.lock().has_caught_up {
                self.check_replicas(reports).await;
            }
        } else if self.last_check.lock().quorum_at.elapsed() >= DIAGNOSIS_DELAY {
            let isolation = self.diagnose_isolation().await;
            let is_new = isolation.is_some() && self.last_check.lock().isolation != isolation;
            if let (true, Some(reason)) = (is_new, &isolation) {
                tracing::error!(reason, "this node is cut off from the cluster");
            }
            self.last_check.lock().isolation = isolation;
        }
    }

    /// Compares the local replicas with the applied indexes that their leaders first reported.
    async fn check_replicas(&self, reports: &Reports) {
        let published = self.router.metadata.published();
        if self.router.metadata.is_starting() || !self.router.replicas.settled(&published.state) {
            return;
        }
        if published.state.lacks_settings(&reports.settings) {
            self.last_check.lock().lags = Some("the node's settings are not recorded in the metadata yet".to_owned());
            return;
        }
        let reports = reports.collect().await;
        let lost = self.lost_groups(&published.state);
        if self.router.replicas.quarantined().iter().any(|replica| !lost.contains(&GroupId(replica.group))) {
            return;
        }
        let open = self.router.replicas.open();
        let mut last_check = self.last_check.lock();
        let lags = open.iter().find_map(|partition| self.lag(partition, &reports, &mut last_check.goals));
        last_check.has_caught_up = lags.is_none() && self.replacements_in_progress(&published.state).is_none();
        if last_check.has_caught_up {
            last_check.goals = HashMap::new();
        }
        last_check.lags = lags;
    }

    /// A one-line description of a local replica's lag, if it has not reached its goal.
    fn lag(
        &self,
        partition: &Partition,
        reports: &[(NodeId, Report)],
        goals: &mut HashMap<GroupId, RaftIndex>,
    ) -> Option<String> {
        let group = partition.group();
        if group.is_ready() {
            return None;
        }
        let name = || format!("{}/{}", partition.topic().name, partition.partition());
        let reported = || reports.iter().find_map(|(_, report)| report.applied_in(group.id()));
        let Some(goal) = goals.get(&group.id()).copied().or_else(reported) else {
            // Without a quorum of its nodes the partition cannot elect a leader, whatever this node does.
            let voters = group.status().voters;
            let available_count = voters.iter().filter(|node| can_vote(&self.router, **node, group)).count();
            return (available_count > voters.len() / 2).then(|| format!("{} has no leader", name()));
        };
        goals.insert(group.id(), goal);
        let applied = group.readable().borrow().index.map_or(0, |index| index.0);
        let behind = goal.0.saturating_sub(applied);
        (behind > 0).then(|| format!("{} is catching up: {behind} {BEHIND_LEADER}", name()))
    }

    fn lost_groups(&self, state: &MetadataState) -> Vec<GroupId> {
        lost_quorums(&self.router, state).into_iter().map(|lost| lost.group).collect()
    }

    /// A one-line description of the local replacement replicas that are not voters yet.
    fn replacements_in_progress(&self, state: &MetadataState) -> Option<String> {
        let lost = self.lost_groups(state);
        let is_copying = |at: &&wire::PartitionPlacement| {
            let settled = at.replicas.iter().find(|at| at.node == self.router.node.0);
            let replica = replica_on(at, self.router.node.0);
            let (Some(settled), Some(replica)) = (settled, replica) else { return false };
            if self.router.halted.is_stopped(at) || self.router.halted.is_halted_on(self.router.node, GroupId(at.group))
            {
                return false;
            }
            let partition = self.router.replicas.get(GroupId(at.group));
            settled.replica != replica
                && !partition.is_some_and(|here| is_sole_voter_on(here.group(), self.router.node, replica))
        };
        let count = state
            .topics()
            .flat_map(|topic| &topic.partitions)
            .filter(|at| is_copying(at) && !lost.contains(&GroupId(at.group)))
            .count();
        (count > 0).then(|| format!("{count} replicas are being copied from other nodes"))
    }

    /// Asks the peers why no quorum responds. `None` while that is unknown, as during an election.
    async fn diagnose_isolation(&self) -> Option<String> {
        let nodes = self.router.nodes();
        let others: Vec<&wire::NodeInfo> = nodes.iter().filter(|info| info.node != self.router.node.0).collect();
        let calls = others.iter().map(|info| async {
            match call_with_timeout::<LookUpNode>(
                CALL_TIMEOUT,
                &self.router.host,
                info.node.into(),
                &Numbers([self.router.node.0]),
            )
            .await
            {
                Ok(lookup) => Ok(lookup),
                // The peer is up, but is itself waiting for others.
                Err(ForwardError::Refused(_)) => Ok(NodeLookup::default()),
                Err(ForwardError::Unreachable { reason, .. }) => {
                    let reason = reason.trim_start_matches("node is unreachable: ");
                    Err(certificate_problem(reason).unwrap_or_else(|| reason.to_owned()))
                }
            }
        });
        let responses = join_all(calls).await;
        let own = self.router.metadata.group().replica().0;
        let reported = responses.iter().flatten().find(|lookup| lookup.formed);
        if let Some(lookup) = reported.filter(|lookup| lookup.metadata_replica != own) {
            return Some(removal_advice(self.router.node, lookup.metadata_replica));
        }
        let unreachable: Vec<_> = others
            .iter()
            .zip(&responses)
            .filter_map(|(info, response)| Some((info, response.as_ref().err()?)))
            .collect();
        if nodes.len() - unreachable.len() > nodes.len() / 2 {
            return None;
        }
        let mut reason = format!("no quorum: of {} nodes, {} responded", nodes.len(), nodes.len() - unreachable.len());
        for (info, problem) in unreachable {
            // Writing to a String cannot fail.
            let _ = write!(reason, "; node {} at {}: {problem}", info.node, info.peer_address);
        }
        Some(reason)
    }
}

pub(super) fn can_vote(router: &Router, node: NodeId, group: &Group) -> bool {
    router.host.peer_reachable(node) && !router.halted.is_halted_on(node, group.id())
}

/// Instructions for a node whose data the cluster no longer uses. `replica` is its replacement, or 0 if there is none.
fn removal_advice(node: NodeId, replica: u64) -> String {
    let remedy = "stop it, move its data directory away, and start it with an empty one";
    match replica {
        0 => format!(
            "node {node} was removed from the cluster and its data is no longer used; to add it back, {remedy}; \
             then run `arqon cluster add-node {node}`"
        ),
        _ => format!("the cluster has replaced the replicas of node {node} and no longer uses its data; {remedy}"),
    }
}

/// Explains a certificate-related connection failure to the administrator.
pub(super) fn certificate_problem(reason: &str) -> Option<String> {
    if reason.contains("invalid peer certificate") {
        return Some(format!("this node rejects its certificate, see tls.ca_file: {reason}"));
    }
    let is_rejected = reason.contains("received fatal alert");
    is_rejected.then(|| format!("it rejects this node's certificate, see tls.certificate_file: {reason}"))
}

/// Whether `replica` is the only voter on `node`. A lost replica counts as a voter until it is removed, although it
/// can no longer vote.
pub(super) fn is_sole_voter_on(group: &Group, node: NodeId, replica: u64) -> bool {
    let voters = group.voters();
    let there = voters.iter().filter(|(_, at)| **at == node);
    there.map(|(replica, _)| replica.0).eq([replica])
}
