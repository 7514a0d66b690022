//! Plans, starts and cancels a rebalance.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::{Session, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use arqon_spine_metadata::{MetadataState, Published};
use tokio::time::{Instant, sleep};
use wire::{metadata_command::Command, rebalance_command::Change};

use super::{authorize, cluster::ClusterApi};

/// How long planning waits for an election, or for a node that has just joined.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(300);

impl ClusterApi {
    pub async fn plan_rebalance(
        &self,
        session: &Session,
        request: wire::PlanRebalanceRequest,
    ) -> Result<wire::RebalancePlan, Error> {
        authorize(session, &request)?;
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            match self.try_plan().await {
                Err(error) if error.kind == ErrorKind::Overloaded && Instant::now() < deadline => {}
                outcome => return outcome,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    pub async fn start_rebalance(
        &self,
        session: &Session,
        request: wire::StartRebalanceRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        let plan =
            request.rebalance.ok_or_else(|| invalid("rebalance", "the plan is missing; get one from PlanRebalance"))?;
        let command = wire::RebalanceCommand { number: plan.number, change: Some(Change::Start(plan)) };
        self.change(Command::Rebalance(command)).await
    }

    /// Succeeds without a change if no rebalance is running.
    pub async fn cancel_rebalance(
        &self,
        session: &Session,
        request: wire::CancelRebalanceRequest,
    ) -> Result<wire::ClusterChangeResponse, Error> {
        authorize(session, &request)?;
        let published = self.latest_metadata().await?;
        let Some(running) = published.state.running_rebalance() else { return Ok(wire::ClusterChangeResponse {}) };
        let command = wire::RebalanceCommand { number: running.number, change: Some(Change::Cancel(true)) };
        self.change(Command::Rebalance(command)).await
    }

    async fn latest_metadata(&self) -> Result<Arc<Published>, Error> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while !self.router.metadata.refresh().await {
            if Instant::now() >= deadline {
                return Err(error(ErrorKind::Overloaded, "this node cannot reach a metadata leader; retry later"));
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(self.router.metadata.published())
    }

    async fn try_plan(&self) -> Result<wire::RebalancePlan, Error> {
        let published = self.latest_metadata().await?;
        published.state.check_rebalance()?;
        let reports: BTreeMap<_, _> = self.reports.collect().await.into_iter().map(|(node, it)| (node.0, it)).collect();
        if let Some(info) = published.state.nodes().iter().find(|info| !reports.contains_key(&info.node)) {
            let message = format!(
                "cannot plan a rebalance: node {} is unreachable; start it, or decommission and remove it",
                info.node
            );
            return Err(error(ErrorKind::Overloaded, message));
        }
        let sizes = self.partition_sizes(&published.state).await?;
        let mut plan = self.search(published, sizes).await?;
        for (before, after) in plan.before.iter_mut().zip(&plan.after) {
            let report = &reports[&before.node];
            before.leader_count = report.led.len() as u32;
            let limit = report.replica_count_max;
            if limit > 0 && u64::from(after.replica_count) > limit {
                plan.warnings.push(format!(
                    "node {} can hold only {limit} replicas, so further moves to it will be skipped; raise its limits first",
                    before.node
                ));
            }
        }
        Ok(plan)
    }

    /// The bytes of each Raft group on its leader's disk.
    async fn partition_sizes(&self, state: &MetadataState) -> Result<BTreeMap<u64, u64>, Error> {
        let groups = state.topics().flat_map(|topic| &topic.partitions).map(|at| at.group).collect();
        let statuses = self.statuses.by_raft_group(groups).await;
        for topic in state.topics() {
            if let Some(index) = topic.partitions.iter().position(|at| !statuses.contains_key(&at.group)) {
                let message = format!(
                    "cannot plan a rebalance: no leader reported the size of {}/{}/{index}; check `arqon cluster status`",
                    topic.config.tenant, topic.config.name
                );
                return Err(error(ErrorKind::Overloaded, message));
            }
        }
        Ok(statuses.into_iter().map(|(group, status)| (group, status.size)).collect())
    }

    /// The search in a large cluster would hold up the other tasks of a runtime thread.
    #[expect(clippy::disallowed_methods, reason = "no thread is started under simulation, where the store has none")]
    async fn search(&self, published: Arc<Published>, sizes: BTreeMap<u64, u64>) -> Result<wire::RebalancePlan, Error> {
        let search = move || published.state.plan_rebalance(&sizes);
        if !self.router.metadata.group().log().store_has_threads() {
            return Ok(search());
        }
        let planned = tokio::task::spawn_blocking(search).await;
        planned.map_err(|_| error(ErrorKind::Internal, "planning the rebalance failed; see this node's log"))
    }
}
