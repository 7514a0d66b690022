//! Readiness: whether this node should serve clients, and if not, why. A node is ready when:
//!
//! ```text
//!   a quorum responds             checked every second, through the metadata leader
//!   it is a cluster member        under its local node id and metadata replica id
//!   its replicas have caught up   with everything committed when it started, and replacement replicas are voters
//! ```
//!
//! A rolling restart or disk replacement can therefore move to the next node as soon as the previous one is ready. A
//! problem confined to another node does not make this one unready, because clients can be served without that node.
//! Whether this node can safely be stopped now is a separate check (safe_stop.rs).
//!
//! A partition halted by a panic does not count either: it would make every node unready at once.
//!
//! A node that cannot reach a quorum asks each peer and reports the answers: it may have been removed, or its
//! certificate may be rejected. The administrator will look for the cause here, since the peers only see a node down.

use std::{
    collections::HashMap,
    fmt::Write as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use arqon_proto::{GroupId, NodeId, RaftIndex, wire};
use arqon_raft::{ForwardError, Group};
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Reports;
use crate::{
    capacity::Capacity,
    config::{certificates::Certificates, keys::Origin},
    metadata::{MetadataState, replica_on},
    partition::Partition,
    peer::{
        Numbers, ask_within,
        requests::{Who, WhoIs},
        status::Report,
    },
    routing::Router,
};

/// Intervals between checks while the node is ready and while it is not.
const READY_INTERVAL: Duration = Duration::from_secs(1);
const UNREADY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeouts for a response from a quorum and from a single peer.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(3);
const ASK_PATIENCE: Duration = Duration::from_secs(1);
/// Peers are asked after this long without a quorum, which is longer than an election takes.
const SILENCE_MIN: Duration = Duration::from_secs(3);
/// How long a quorum's response stays valid, so that an election does not make the node unready.
const NEWS_PATIENCE: Duration = Duration::from_secs(5);

/// Checks whether this node should serve clients.
pub(crate) struct Readiness {
    router: Arc<Router>,
    capacity: Arc<Capacity>,
    pub(super) origin: Origin,
    stopping: watch::Receiver<bool>,
    seen: Mutex<Seen>,
}

/// The result of the last readiness check.
struct Seen {
    /// When a quorum last responded (or when the node started), and whether one ever has.
    answered_at: Instant,
    has_answered: bool,
    /// Why no quorum responds, according to the peers.
    alone: Option<String>,
    /// The index that each local replica must apply before the node first becomes ready: its leader's, when asked.
    goals: HashMap<GroupId, RaftIndex>,
    /// Whether the goals were reached. After that, ordinary follower lag does not affect readiness.
    has_come: bool,
    /// A one-line reason why the goals are not reached yet.
    lags: Option<String>,
}

impl Seen {
    fn is_answered(&self) -> bool {
        self.has_answered && self.answered_at.elapsed() < NEWS_PATIENCE
    }
}

impl Readiness {
    /// The state before the first check.
    pub(crate) fn new(
        router: Arc<Router>,
        capacity: Arc<Capacity>,
        origin: Origin,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let seen = Seen {
            answered_at: Instant::now(),
            has_answered: false,
            alone: None,
            goals: HashMap::new(),
            has_come: false,
            lags: None,
        };
        Self { router, capacity, origin, stopping, seen: seen.into() }
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The certificates of this node, if it has some.
    pub(crate) fn certificates(&self) -> Option<&Certificates> {
        self.origin.certificates.as_deref()
    }

    /// Why no quorum responds, if none does.
    fn alone(&self) -> Option<String> {
        let seen = self.lock();
        seen.alone.clone().filter(|_| !seen.is_answered())
    }

    /// Why this node is not ready, or `None`. While it is not, it should get no clients and no other node should be
    /// restarted.
    pub(crate) fn not_ready(&self) -> Option<String> {
        let status = self.router.metadata.group().status();
        if *self.stopping.borrow() {
            return Some("the node is shutting down".to_owned());
        }
        if let Some(reason) = self.router.host.supervisor().failure().or_else(|| self.capacity.refuses_clients()) {
            return Some(reason);
        }
        if let Some(reason) = status.stopped {
            return Some(format!("the metadata group has stopped: {reason}"));
        }
        if let Some(reason) = self.cut_off() {
            return Some(reason);
        }
        if status.leader.is_none() {
            return Some("the metadata group has no leader".to_owned());
        }
        let published = self.router.metadata.published();
        if published.state.nodes().is_empty() || published.lease_keys.is_empty() {
            return Some("the cluster is not formed yet".to_owned());
        }
        if !self.lock().is_answered() {
            return Some("no majority of the nodes has answered yet".to_owned());
        }
        if let Some(problem) = self.membership_problem() {
            return Some(problem);
        }
        if let Some(problem) = self.router.replicas.problems().into_iter().next() {
            return Some(problem);
        }
        if !self.router.replicas.complete(&published.state) {
            let shortage = self.capacity.shortage().filter(|_| self.router.replicas.is_over_limit());
            return Some(shortage.unwrap_or_else(|| "replicas are being opened".to_owned()));
        }
        if let Some(filling) = self.filling(&published.state) {
            return Some(filling);
        }
        let seen = self.lock();
        (!seen.has_come).then(|| seen.lags.clone().unwrap_or_else(|| "replicas catch up".to_owned()))
    }

    /// Why this node is cut off from the cluster: one line, including the remedy if known.
    pub(crate) fn cut_off(&self) -> Option<String> {
        if let Some(reason) = self.alone() {
            return Some(reason);
        }
        let published = self.router.metadata.published();
        let replica = published.state.metadata_replica_of(self.router.node.0).unwrap_or_default();
        let is_member = self.router.metadata.is_starting() || replica == self.router.metadata.group().replica().0;
        (!is_member).then(|| strayed(self.router.node, replica))
    }

    /// Why this node is not a full member yet.
    fn membership_problem(&self) -> Option<String> {
        if self.router.metadata.is_starting() {
            return Some("the node catches up with the metadata".to_owned());
        }
        let metadata = self.router.metadata.group();
        let votes = is_only(metadata, self.router.node, metadata.replica().0);
        (!votes).then(|| "the node does not vote on the metadata yet".to_owned())
    }

    /// Checks readiness periodically, until stopped.
    pub(crate) async fn run(self: Arc<Self>, reports: Arc<Reports>) {
        let mut stopping = self.stopping.clone();
        let look = async {
            loop {
                self.look(&reports).await;
                let is_ready = self.not_ready().is_none();
                sleep(if is_ready { READY_INTERVAL } else { UNREADY_INTERVAL }).await;
            }
        };
        tokio::select! {
            () = look => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn look(&self, reports: &Reports) {
        if timeout(MAJORITY_PATIENCE, self.router.metadata.refresh()).await == Ok(true) {
            let was_alone = {
                let mut seen = self.lock();
                (seen.answered_at, seen.has_answered) = (Instant::now(), true);
                seen.alone.take().is_some()
            };
            if was_alone {
                tracing::info!("a majority of the nodes answers again");
            }
            if !self.lock().has_come {
                self.look_at_replicas(reports).await;
            }
        } else if self.lock().answered_at.elapsed() >= SILENCE_MIN {
            let alone = self.ask_why().await;
            let is_new = alone.is_some() && self.lock().alone != alone;
            if let (true, Some(reason)) = (is_new, &alone) {
                tracing::error!(reason, "this node is cut off from the cluster");
            }
            self.lock().alone = alone;
        }
    }

    /// Compares the replicas here with what their leaders had when they were first asked.
    async fn look_at_replicas(&self, reports: &Reports) {
        let published = self.router.metadata.published();
        if self.router.metadata.is_starting() || !self.router.replicas.complete(&published.state) {
            return;
        }
        let reports = reports.collect().await;
        let open = self.router.replicas.open();
        let mut seen = self.lock();
        let lags = open.iter().find_map(|partition| self.lag(partition, &reports, &mut seen.goals));
        seen.has_come = lags.is_none() && self.filling(&published.state).is_none();
        if seen.has_come {
            seen.goals = HashMap::new();
        }
        seen.lags = lags;
    }

    /// What a replica here lacks, one line.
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
        let told = || reports.iter().find_map(|(_, report)| report.applied_in(group.id()));
        let Some(goal) = goals.get(&group.id()).copied().or_else(told) else {
            // Without a quorum of its nodes the partition cannot elect a leader, whatever this node does.
            let voters = group.status().voters;
            let there_count = voters.iter().filter(|node| can_vote(&self.router, **node, group)).count();
            return (there_count > voters.len() / 2).then(|| format!("{} has no leader", name()));
        };
        goals.insert(group.id(), goal);
        let applied = group.readable().borrow().index.map_or(0, |index| index.0);
        let behind = goal.0.saturating_sub(applied);
        (behind > 0).then(|| format!("{} lacks {behind} entries that were there when this node came", name()))
    }

    /// A one-line description of the local replacement replicas that are not voters yet.
    fn filling(&self, state: &MetadataState) -> Option<String> {
        let is_filling = |at: &&wire::PartitionPlacement| {
            let (settled, replica) =
                (at.replicas.iter().find(|at| at.node == self.router.node.0), replica_on(at, self.router.node.0));
            let (Some(settled), Some(replica)) = (settled, replica) else { return false };
            if self.router.halted.is_stopped(at) || self.router.halted.is_halted_on(self.router.node, GroupId(at.group))
            {
                return false;
            }
            let partition = self.router.replicas.get(GroupId(at.group));
            settled.replica != replica
                && !partition.is_some_and(|here| is_only(here.group(), self.router.node, replica))
        };
        let count = state.topics().flat_map(|topic| &topic.partitions).filter(is_filling).count();
        (count > 0).then(|| format!("{count} replicas are being copied from other nodes"))
    }

    /// Asks each other node what it knows of this one. `None` while that is not known, as in an election.
    async fn ask_why(&self) -> Option<String> {
        let nodes = self.router.nodes();
        let others: Vec<&wire::NodeInfo> = nodes.iter().filter(|info| info.node != self.router.node.0).collect();
        let asked = others.iter().map(|info| async {
            match ask_within::<WhoIs>(ASK_PATIENCE, &self.router.host, info.node.into(), &Numbers([self.router.node.0]))
                .await
            {
                Ok(who) => Ok(who),
                // It answers, and waits for others itself.
                Err(ForwardError::Refused(_)) => Ok(Who::default()),
                Err(ForwardError::Unreachable { reason, .. }) => {
                    let reason = reason.trim_start_matches("node is unreachable: ");
                    Err(certificate_problem(reason).unwrap_or_else(|| reason.to_owned()))
                }
            }
        });
        let answers = join_all(asked).await;
        let own = self.router.metadata.group().replica().0;
        let told = answers.iter().flatten().find(|who| who.formed);
        if let Some(who) = told.filter(|who| who.metadata_replica != own) {
            return Some(strayed(self.router.node, who.metadata_replica));
        }
        let away: Vec<_> =
            others.iter().zip(&answers).filter_map(|(info, answer)| Some((info, answer.as_ref().err()?))).collect();
        if nodes.len() - away.len() > nodes.len() / 2 {
            return None;
        }
        let mut reason = format!("no majority: of {} nodes {} answer", nodes.len(), nodes.len() - away.len());
        for (info, problem) in away {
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
fn strayed(node: NodeId, replica: u64) -> String {
    let anew = "stop it, move its data directory away, and start it with an empty one";
    match replica {
        0 => format!(
            "node {node} was removed from the cluster, which takes nothing from its data any more: to bring it back, {anew}; then \
             run `arqon cluster add-node {node}`"
        ),
        _ => format!("the cluster has given node {node} up and counts on other replicas in its place: {anew}"),
    }
}

/// Explains a certificate-related connection failure to the administrator.
fn certificate_problem(reason: &str) -> Option<String> {
    if reason.contains("invalid peer certificate") {
        return Some(format!("its certificate is refused here, see tls.ca_file: {reason}"));
    }
    let is_refused = reason.contains("received fatal alert");
    is_refused.then(|| format!("it refuses the certificate of this node, see tls.certificate_file: {reason}"))
}

/// Whether `replica` is the only voter on `node`. A lost replica counts as a voter until it is removed, although it
/// can no longer vote.
pub(super) fn is_only(group: &Group, node: NodeId, replica: u64) -> bool {
    let voters = group.voters();
    let there = voters.iter().filter(|(_, at)| **at == node);
    there.map(|(replica, _)| replica.0).eq([replica])
}
