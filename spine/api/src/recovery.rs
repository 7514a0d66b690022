//! Recovery of one partition from its surviving replica, while the rest of the cluster runs.

use std::{collections::BTreeSet, time::Duration};

use arqon_proto::{NodeId, Session, wire};
use arqon_spine_cluster::routing::placement;
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    peer::{Numbers, call_with_timeout, requests::GetReplicaLog, status::ReplicaLog},
};
use arqon_spine_metadata::all_replicas;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use wire::metadata_command::Command;

use super::{authorize, cluster::ClusterApi};

const LOG_TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ClusterApi {
    /// Returns the plan of a recovery, and carries it out if the request has the same plan.
    ///
    /// # Errors
    /// VALIDATION_ERROR if the partition has a quorum or no replica, or a node that is not given up does not respond.
    pub async fn recover_partition(
        &self,
        session: &Session,
        request: wire::RecoverPartitionRequest,
    ) -> Result<wire::PartitionRecovery, Error> {
        authorize(session, &request)?;
        if !self.router.metadata.refresh().await {
            let message = "the metadata has no quorum; if that is lost for good, use `arqon cluster recover`";
            return Err(error(ErrorKind::Overloaded, message));
        }
        let tenant = if request.tenant.is_empty() { &session.tenant } else { &request.tenant };
        let topic = self.router.current_topic(tenant, &request.topic)?;
        let name = format!("{}/{}", request.topic, request.partition);
        let at = placement(&topic, request.partition)?;
        let logs = self.replica_logs(&name, at, &request.lost).await?;
        let position = |log: &ReplicaLog| (log.last.map(|last| (last.term, last.index)), log.damaged_from.is_none());
        let longest = logs.iter().filter(|(_, log)| !log.voters.is_empty()).max_by_key(|(_, log)| position(log));
        let Some((node, survivor)) = longest else {
            return Err(invalid(
                "partition",
                format!("{name} has no surviving replica; restore its topic from a backup"),
            ));
        };
        let voting_count = logs.iter().filter(|(_, log)| survivor.voters.contains(&log.replica)).count();
        if 2 * voting_count > survivor.voters.len() && (!survivor.is_joint || self.has_leader(at.group).await) {
            return Err(invalid("partition", format!("{name} has a quorum of its replicas, so it needs no recovery")));
        }
        let plan = wire::PartitionRecovery {
            node: node.0,
            replica: survivor.replica,
            log_start: survivor.log_start,
            log_end: survivor.damaged_from.unwrap_or(survivor.log_end),
            is_complete: survivor.is_in_every_quorum && survivor.damaged_from.is_none(),
        };
        match request.plan {
            None => return Ok(plan),
            Some(confirmed) if confirmed == plan => {}
            Some(_) => {
                return Err(invalid("plan", format!("the replicas of {name} have changed; check the plan again")));
            }
        }
        let kept = wire::UnsafeGroup {
            group: at.group,
            kept_offset: plan.log_end,
            empty: false,
            node: plan.node,
            replica: plan.replica,
        };
        let command = wire::RecoverPartitionCommand {
            kept: Some(kept),
            replicas: all_replicas(at).map(|on| on.replica).collect(),
            lost_voters: survivor.voters.iter().copied().filter(|voter| *voter != plan.replica).collect(),
            is_complete: plan.is_complete,
            time_ms: self.reports.health.clock.now_ms(),
        };
        self.change(Command::RecoverPartition(command)).await?;
        let elected = async {
            while !self.has_leader(at.group).await {
                sleep(POLL_INTERVAL).await;
            }
        };
        let late = format!("the recovery of {name} is stored, but it has no leader yet; see the log of node {node}");
        timeout(ELECTION_TIMEOUT, elected).await.map(|()| plan).map_err(|_| error(ErrorKind::NotLeader(None), late))
    }

    async fn has_leader(&self, group: u64) -> bool {
        self.reports.collect().await.iter().any(|(_, report)| report.led.contains(&group))
    }

    /// What each node of the partition has. A node that is listed as `lost` but responds still counts.
    async fn replica_logs(
        &self,
        name: &str,
        at: &wire::PartitionPlacement,
        lost: &[u64],
    ) -> Result<Vec<(NodeId, ReplicaLog)>, Error> {
        let nodes = BTreeSet::from_iter(all_replicas(at).map(|on| NodeId(on.node)));
        let ask = async |node| {
            (node, call_with_timeout::<GetReplicaLog>(LOG_TIMEOUT, &self.router.host, node, &Numbers([at.group])).await)
        };
        let mut logs = Vec::new();
        for (node, response) in join_all(nodes.into_iter().map(ask)).await {
            match response {
                Ok(log) => logs.push((node, log)),
                Err(_) if lost.contains(&node.0) => {}
                Err(cause) => {
                    let problem = format!(
                        "node {node} may still have a replica of {name} ({cause}); bring it back, or if it is lost for \
                         good, add `--lost {node}`"
                    );
                    return Err(invalid("lost", problem));
                }
            }
        }
        Ok(logs)
    }
}
