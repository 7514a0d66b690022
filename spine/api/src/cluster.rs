//! Cluster administration: status, membership, partition moves, leadership transfers and upgrades.

use std::{collections::HashSet, sync::Arc, time::Duration};

use arqon_proto::{FORMAT_NEWEST, NodeId, Session, wire};
use arqon_spine_cluster::{
    cluster::{Reports, cluster_problems, rebalance_status},
    routing::{Router, has_quorum, is_majority, placement, statuses::PartitionStatuses},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    peer::{
        Numbers, call,
        requests::{TransferLeader, format_max},
        status::Report,
    },
};
use arqon_spine_metadata::{MetadataState, Topic};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use wire::metadata_command::Command;

use super::authorize;

/// How long a node removal waits for the node to stop being a voter.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a transfer of leadership may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Serves client requests for cluster administration.
pub struct ClusterApi {
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) reports: Arc<Reports>,
    pub(super) cluster: String,
}

impl ClusterApi {
    pub async fn status(
        &self,
        session: &Session,
        request: wire::ClusterStatusRequest,
    ) -> Result<wire::ClusterStatusResponse, Error> {
        authorize(session, &request)?;
        let mut reports = self.reports.collect().await;
        let published = self.router.metadata.published();
        let responded: Vec<NodeId> = reports.iter().map(|(node, _)| *node).collect();
        let is_reachable = |node: NodeId| responded.contains(&node) || self.router.host.peer_reachable(node);

        let placements = published.state.topics().flat_map(|topic| &topic.partitions);
        let served = placements.filter(|at| has_quorum(at, is_reachable));
        let served: HashSet<u64> = served.map(|at| at.group).collect();
        reports.iter_mut().for_each(|(_, report)| report.led.retain(|group| served.contains(group)));
        let (topic_count, partition_count, leaderless_count) = count_partitions(&published.state, &reports);
        let voters = self.router.metadata.group().voters();
        let metadata_leader = self.router.metadata.group().status().leader;
        let metadata_leader = metadata_leader
            .filter(|leader| is_reachable(*leader) && is_majority(voters.values().copied(), is_reachable));
        let node = |info: &wire::NodeInfo| {
            let report = reports.iter().find(|(node, _)| node.0 == info.node).map(|(_, report)| report.clone());
            let reachable = is_reachable(NodeId(info.node));
            let report = report.unwrap_or_default();
            let settings = published.state.node_settings(info.node);
            let differences = published.state.differences(info.node);
            wire::NodeStatus {
                info: Some(info.clone()),
                reachable,
                leader_count: report.led.len() as u32,
                replica_count: report.replica_count,
                zone: settings.map(|settings| settings.zone.clone()).unwrap_or_default(),
                settings_known: settings.is_some(),
                differing_settings: differences.iter().map(|difference| difference.key.to_owned()).collect(),
                problems: report.problems.into_iter().chain(differences.into_iter().map(|it| it.text)).collect(),
                voter: voters.values().any(|node| node.0 == info.node),
                program: report.program,
                peer_version_max: report.peer_version_max,
                format_max: report.format_max,
                not_ready: report.not_ready,
                replica_count_max: report.replica_count_max,
            }
        };
        let status = wire::ClusterStatusResponse {
            cluster: self.cluster.clone(),
            answered_by: self.router.node.0,
            metadata_leader: metadata_leader.map_or(0, |leader| leader.0),
            nodes: self.router.nodes().iter().map(node).collect(),
            topic_count,
            partition_count,
            leaderless_count,
            // Only cluster administrators may see other tenants' names.
            moves: if session.administers_cluster() {
                move_statuses(published.state.topics(), &reports)
            } else {
                move_statuses(published.state.topics_of(&session.tenant), &reports)
            },
            unsafe_recoveries: published.state.unsafe_recoveries().to_vec(),
            zone_risks: zone_risks(&published.state, voters.values().copied()),
            format: published.state.format(),
            format_newest: FORMAT_NEWEST,
            restore_hold: published.state.restore_hold(),
            rebalance: rebalance_status(&published.state, &reports),
            unbalanced: published.state.nodes().iter().all(|info| responded.contains(&NodeId(info.node)))
                && published.state.is_unbalanced(),
            caller: Some(wire::Caller {
                tenant: session.tenant.clone(),
                admin: session.admin,
                permissions: session.permissions.iter().map(ToString::to_string).collect(),
            }),
            problems: None,
            time_doubt: self.reports.health.clock.doubt(),
            unguarded_rigs: (published.state.topics_of(&session.tenant))
                .filter(|topic| {
                    topic.config.exclusive && !(topic.queue.require_silence && topic.queue.require_idempotence)
                })
                .map(|topic| topic.config.name.clone())
                .collect(),
        };
        let mut problems = cluster_problems(&status, &reports);
        if session.administers_cluster() || arqon_proto::Need::Inspect("policies").is_met_by(session) {
            let tenant = (!session.administers_cluster()).then_some(session.tenant.as_str());
            let problem = |message| wire::Problem { node: 0, kind: "policy".to_owned(), message };
            problems.problems.extend(published.state.unconfirmed_overrides(tenant).into_iter().map(problem));
        }
        Ok(wire::ClusterStatusResponse { problems: Some(problems), ..status })
    }

    /// Lets deletions follow the clocks again.
    pub async fn accept_time(
        &self,
        session: &Session,
        request: wire::AcceptTimeRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        self.reports.health.clock.accept(request.clock_ms).await.map(|()| wire::ClusterChangeResponse {})
    }

    pub async fn add_node(
        &self,
        session: &Session,
        request: wire::AddNodeRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        self.change(Command::AddNode(wire::AddNodeCommand { info: request.info })).await
    }

    /// Removes a node, and waits until it is safe to stop.
    pub async fn remove_node(
        &self,
        session: &Session,
        request: wire::RemoveNodeRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        let node = NodeId(request.node);
        if node == self.router.node {
            return Err(invalid(
                "node",
                format!("node {node} cannot remove itself; send the request to another node with --server"),
            ));
        }
        let response = self.change(Command::RemoveNode(wire::RemoveNodeCommand { node: node.0 })).await?;
        if timeout(LEAVE_TIMEOUT, self.wait_until_not_voter(node)).await.is_err() {
            let message = format!(
                "node {node} was removed from the node list but is still a metadata voter, because no quorum has committed \
         the change; keep it running, and bring back the nodes that are down"
            );
            return Err(error(ErrorKind::UnknownOutcome, message).about("node"));
        }
        Ok(response)
    }

    pub async fn drain_node(
        &self,
        session: &Session,
        request: wire::DrainNodeRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        self.change(Command::DrainNode(wire::DrainNodeCommand { node: request.node, cancel: request.cancel })).await
    }

    /// Starts or cancels the move of a replica to another node.
    pub async fn move_partition(
        &self,
        session: &Session,
        request: wire::MovePartitionRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        let wire::MovePartitionRequest { tenant, topic, partition, from, to, cancel } = request;
        let topic = self.router.current_topic(if tenant.is_empty() { &session.tenant } else { &tenant }, &topic)?;
        let group = placement(&topic, partition)?.group;
        let command = if cancel {
            Command::CancelMove(wire::CancelMoveCommand { group })
        } else {
            Command::MovePartition(wire::MovePartitionCommand { group, from, to })
        };
        self.change(command).await
    }

    /// Makes `to` the partition's preferred leader and transfers leadership to it.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND, VALIDATION_ERROR naming `to`, or NOT_LEADER if it did not take over in time.
    pub async fn transfer_leader(
        &self,
        session: &Session,
        request: wire::TransferLeaderRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        let partition = request.partition;
        let to = NodeId(request.to);
        let tenant = if request.tenant.is_empty() { &session.tenant } else { &request.tenant };
        let topic = self.router.current_topic(tenant, &request.topic)?;
        let name = format!("{}/{partition}", topic.config.name);
        let placement = placement(&topic, partition)?;
        if self.router.nodes().iter().all(|info| info.node != to.0) {
            return Err(invalid("to", format!("node {to} is not in the cluster")));
        }
        if !self.router.host.peer_reachable(to) {
            return Err(invalid("to", format!("node {to} is unreachable")));
        }
        let command = wire::PreferLeaderCommand { group: placement.group, node: to.0, pinned: true };
        self.router.metadata.submit(Command::PreferLeader(command)).await?;
        // A new leader that had not applied this would hand leadership back to the previous preferred leader.
        self.router.propagate_metadata().await;
        let request = Numbers([placement.group, to.0]);
        let moved = async {
            loop {
                let leader =
                    self.reports.collect().await.into_iter().find(|(_, report)| report.led.contains(&placement.group));
                match leader {
                    Some((leader, _)) if leader == to => return,
                    // The transfer is rejected while the target lags, so it is retried.
                    Some((leader, _)) => drop(call::<TransferLeader>(&self.router.host, leader, &request).await),
                    None => {}
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let late = || format!("node {to} is not the leader of {name} yet; leadership moves once it has caught up");
        timeout(TRANSFER_TIMEOUT, moved).await.map_err(|_| error(ErrorKind::NotLeader(None), late()))?;
        Ok(wire::ClusterChangeResponse {})
    }

    /// Raises the cluster to the newest format, which enables its features.
    ///
    /// # Errors
    /// UPGRADE_UNFINISHED, naming the nodes that run an older version or do not respond; or any error from changing
    /// the metadata.
    pub async fn finish_upgrade(
        &self,
        session: &Session,
        request: wire::FinishUpgradeRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        if self.router.metadata.published().state.format() >= FORMAT_NEWEST {
            return Ok(wire::ClusterChangeResponse {});
        }
        let calls = self
            .router
            .others()
            .into_iter()
            .map(|node| async move { (node, format_max(&self.router.host, node).await) });
        let blockers = join_all(calls).await.into_iter().filter_map(|(node, format)| match format {
            Some(format) if format >= FORMAT_NEWEST => None,
            Some(_) => Some(format!("node {node} runs an older version")),
            None => Some(format!("node {node} is not responding")),
        });
        let blockers: Vec<_> = blockers.collect();
        if !blockers.is_empty() {
            let message = format!("the upgrade cannot be finished yet: {}", blockers.join(", "));
            return Err(error(ErrorKind::UpgradeUnfinished, message));
        }
        let raised = self.change(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST })).await;
        if raised.is_err()
            && self.router.metadata.refresh().await
            && self.router.metadata.published().state.format() >= FORMAT_NEWEST
        {
            // A concurrent request has already raised it.
            return Ok(wire::ClusterChangeResponse {});
        }
        raised
    }

    pub(super) async fn change(&self, command: Command) -> Result<wire::ClusterChangeResponse, Error> {
        self.router.metadata.submit(command).await?;
        // Make the change visible to the next request to this node.
        self.router.metadata.refresh().await;
        Ok(wire::ClusterChangeResponse {})
    }

    /// Waits until `node` is no longer a metadata voter. Only then is it safe to stop, because shrinking from two nodes
    /// to one needs both votes.
    async fn wait_until_not_voter(&self, node: NodeId) {
        while self.router.metadata.group().voters().values().any(|voter| *voter == node) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// One line for each reason why the cluster may not survive the loss of a zone.
fn zone_risks(state: &MetadataState, voters: impl Iterator<Item = NodeId>) -> Vec<String> {
    let unknown = |node| format!("node {node} has no zone; replicas move between zones only once all nodes have one");
    let mut lines: Vec<_> = state.nodes_without_zone().into_iter().map(unknown).collect();
    let mut placements = state.topics().flat_map(|topic| &topic.partitions);
    let remedy = if !lines.is_empty() {
        "give every node a zone"
    } else if placements.any(|at| !at.target.is_empty()) || !state.zone_moves(|_| true).is_empty() {
        "replicas are moved while their nodes are healthy and others have capacity"
    } else {
        "add nodes in other zones"
    };
    for risk in state.zone_risks(voters) {
        let zone = risk.zone;
        let count = risk.partition_count;
        if risk.metadata {
            lines.push(format!(
                "if zone {zone} fails, the metadata loses its quorum; keep fewer than half of the nodes in each zone"
            ));
        }
        if count > 0 {
            lines.push(format!("if zone {zone} fails, {count} of the partitions lose their quorum; {remedy}"));
        }
    }
    lines
}

/// Counts topics, partitions, and the partitions that are leaderless according to `reports`.
fn count_partitions(state: &MetadataState, reports: &[(NodeId, Report)]) -> (u32, u32, u32) {
    let led: HashSet<u64> = reports.iter().flat_map(|(_, report)| report.led.iter().copied()).collect();
    let groups = || state.topics().flat_map(|topic| &topic.partitions);
    let leaderless = groups().filter(|at| !led.contains(&at.group)).count();
    (state.topics().count() as u32, groups().count() as u32, leaderless as u32)
}

/// The replica changes in progress, according to `reports`.
fn move_statuses<'a>(
    topics: impl Iterator<Item = &'a Arc<Topic>>,
    reports: &[(NodeId, Report)],
) -> Vec<wire::MoveStatus> {
    let mut statuses = Vec::new();
    for topic in topics {
        for (partition, at) in topic.partitions.iter().enumerate().filter(|(_, at)| !at.target.is_empty()) {
            let nodes = |list: &[wire::ReplicaNode], other: &[wire::ReplicaNode]| {
                let is_new = |at: &&wire::ReplicaNode| other.iter().all(|known| known.replica != at.replica);
                list.iter().filter(is_new).map(|at| at.node).collect()
            };
            // Replicas of an earlier target, which may have joined already, are removed as well.
            let previous = [at.replicas.as_slice(), &at.extra].concat();
            let mut reported = reports.iter().flat_map(|(_, report)| &report.moves);
            let progress = reported.find(|progress| progress.group == at.group).cloned().unwrap_or_default();
            statuses.push(wire::MoveStatus {
                tenant: topic.config.tenant.clone(),
                topic: topic.config.name.clone(),
                partition: partition as u32,
                from: nodes(&previous, &at.target),
                to: nodes(&at.target, &at.replicas),
                phase: progress.phase,
                behind: progress.behind,
            });
        }
    }
    statuses
}
