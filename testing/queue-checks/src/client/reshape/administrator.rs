//! Grows the queue, changes its replication factor and rebalances the cluster, retrying through faults.

use std::{sync::Arc, time::Duration};

use arqon_proto::wire;
use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status};

use super::POLL_INTERVAL;
use crate::{
    Fact, Operation,
    client::{Control, Shared, authorized},
};

/// The queue's partitions at the end.
pub(super) const PARTITION_COUNT: u32 = 4;
/// The lowest factor. The faults that destroy data assume it.
const REPLICATION: u32 = 3;
/// Longer than a node waits for the open jobs before it spreads the keys.
const STEP_TIMEOUT: Duration = Duration::from_secs(16);
/// A raise is then reverted even if it is incomplete, because it may keep a node from leaving.
const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
/// Copy rates in bytes per second. The low one leaves moves to cancel.
const LOW_RATE: u64 = 64 << 10;
const HIGH_RATE: u64 = 8 << 20;

/// A state of the cluster that an administrator works towards.
#[derive(Clone, Copy, Debug)]
enum Goal {
    Partitions(u32),
    KeysSpread,
    Replication(u32),
    RebalanceStarted { bytes_per_second: u64 },
    RebalanceEnded { cancels: bool },
    NothingMoves,
}

pub(super) struct Administrator {
    shared: Arc<Shared>,
    client: u64,
    random: StdRng,
    /// The latest rebalance, as last reported.
    latest: wire::RebalanceStatus,
}

fn require(is_met: bool, state: impl std::fmt::Debug) -> Result<(), Status> {
    if is_met { Ok(()) } else { Err(Status::unavailable(format!("{state:?}"))) }
}

impl Administrator {
    pub(super) fn new(shared: Arc<Shared>, random: StdRng) -> Self {
        Self { client: shared.new_client(), shared, random, latest: wire::RebalanceStatus::default() }
    }

    /// Adds partitions twice, and then spreads the keys over them.
    pub(super) async fn grow(mut self) {
        for count in [self.shared.setup.partitions + 1, PARTITION_COUNT] {
            self.shared.pause(&mut self.random, 2_000..9_000).await;
            if !self.reach(Goal::Partitions(count)).await {
                return;
            }
            self.completed(Operation::Growth);
        }
        self.shared.pause(&mut self.random, 2_000..9_000).await;
        self.shared.note(self.client, 0, Fact::ForgetsIds);
        if self.reach(Goal::KeysSpread).await {
            self.completed(Operation::SpreadKeys);
        }
    }

    /// Raises the factor whenever there are enough nodes, and lowers it again.
    pub(super) async fn change_replication(mut self) {
        while !self.shared.stop_flag.is_set() {
            self.shared.pause(&mut self.random, 1_000..10_000).await;
            let deadline = Instant::now() + RAISE_TIMEOUT;
            let mut is_raised = false;
            while !is_raised && Instant::now() < deadline && !self.shared.stop_flag.is_set() {
                sleep(POLL_INTERVAL).await;
                is_raised = self.attempt(Goal::Replication(REPLICATION + 1)).await.is_ok();
            }
            if is_raised {
                self.completed(Operation::RaiseReplication);
                self.shared.pause(&mut self.random, 1..3_000).await;
            }
            if self.reach(Goal::Replication(REPLICATION)).await && is_raised {
                self.completed(Operation::LowerReplication);
            }
        }
    }

    /// Starts a rebalance whenever the cluster plans one, and cancels some.
    pub(super) async fn rebalance(mut self) {
        while !self.shared.stop_flag.is_set() {
            let number = self.latest.number;
            let cancels = self.random.random_bool(0.3);
            let bytes_per_second = if cancels { LOW_RATE } else { HIGH_RATE };
            // It may have started despite an error. The status shows that.
            let _ = self.attempt(Goal::RebalanceStarted { bytes_per_second }).await;
            self.shared.pause(&mut self.random, 200..2_500).await;
            if self.reach(Goal::RebalanceEnded { cancels }).await && self.latest.number > number {
                if self.latest.cancelled {
                    self.completed(Operation::CancelRebalance);
                } else if self.latest.done_count > 0 {
                    self.completed(Operation::Rebalance);
                }
            }
        }
    }

    /// Waits until nothing moves any more. A request that timed out may have taken effect late.
    pub(super) async fn settle(mut self) {
        if self.reach(Goal::Replication(REPLICATION)).await {
            self.reach(Goal::NothingMoves).await;
        }
    }

    fn completed(&self, operation: Operation) {
        self.shared.note(self.client, 0, Fact::Reshaped { operation });
    }

    /// Retries until the goal is met. The timeout starts only after the faults.
    async fn reach(&mut self, goal: Goal) -> bool {
        let mut deadline = None;
        let mut reason = String::new();
        while let Err(status) = self.attempt(goal).await {
            // A spare node refuses the connection, which says nothing about the goal.
            if !status.message().is_empty() {
                status.message().clone_into(&mut reason);
            }
            let now = Instant::now();
            if self.shared.stop_flag.is_set() && now >= *deadline.get_or_insert(now + self.shared.setup.timeout) {
                self.shared.note(self.client, 0, Fact::Unfinished { what: format!("{goal:?}: {reason}") });
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Takes one step at a random node. `Ok` means that the goal is met.
    async fn attempt(&mut self, goal: Goal) -> Result<(), Status> {
        let endpoint = self.shared.any_control(&mut self.random).clone();
        let Ok(Ok(channel)) = timeout(POLL_INTERVAL * 2, endpoint.connect()).await else {
            return Err(Status::unavailable(""));
        };
        let stepped = timeout(STEP_TIMEOUT, self.step(&mut Control::new(channel), goal)).await;
        let outcome = stepped.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
        outcome.inspect_err(|status| tracing::info!("{goal:?} is not reached yet: {}", status.message()))
    }

    async fn step(&mut self, control: &mut Control, goal: Goal) -> Result<(), Status> {
        let alter = wire::AlterTopicRequest { topic: self.shared.jobs.clone(), ..Default::default() };
        match goal {
            Goal::Partitions(count) => {
                let mut topic = self.describe(control, &alter.topic).await?.description.unwrap_or_default();
                if topic.partitions.len() < count as usize {
                    let request = self.request(wire::AlterTopicRequest { partitions: Some(count), ..alter });
                    topic = control.alter_topic(request).await?.into_inner();
                }
                require(topic.growth.as_ref().is_none_or(|growth| growth.spread_partitions == count), &topic.growth)
            }
            Goal::KeysSpread => {
                let status = self.describe(control, &alter.topic).await?;
                if status.description.is_some_and(|topic| topic.growth.is_some()) {
                    let request = wire::AlterTopicRequest { spread_keys: true, forget_job_ids: true, ..alter };
                    control.alter_topic(self.request(request)).await?;
                }
                let layouts = status.leaders.iter().filter_map(|leader| leader.layouts.last());
                let counts: Vec<u32> = layouts.map(|layout| layout.partition_count).collect();
                require(counts == [PARTITION_COUNT; PARTITION_COUNT as usize], &counts)
            }
            Goal::Replication(factor) => {
                let topic = self.describe(control, &alter.topic).await?.description.unwrap_or_default();
                if topic.replication != factor {
                    let request = wire::AlterTopicRequest { replication: Some(factor), ..alter };
                    control.alter_topic(self.request(request)).await?;
                }
                self.require_replicas(control, factor).await
            }
            Goal::RebalanceStarted { bytes_per_second } => {
                let plan = control.plan_rebalance(self.request(wire::PlanRebalanceRequest::default())).await?;
                let planned = plan.into_inner().rebalance.unwrap_or_default();
                require(!planned.moves.is_empty(), "the plan has no moves")?;
                let rebalance = Some(wire::Rebalance { bytes_per_second, ..planned });
                control.start_rebalance(self.request(wire::StartRebalanceRequest { rebalance })).await.map(drop)
            }
            Goal::RebalanceEnded { cancels } => {
                let moves = self.read_status(control).await?;
                if cancels && self.latest.running && !self.latest.cancelled {
                    control.cancel_rebalance(self.request(wire::CancelRebalanceRequest::default())).await?;
                }
                require(!self.latest.running, (&self.latest, moves))
            }
            Goal::NothingMoves => {
                let moves = self.read_status(control).await?;
                let is_settled = moves.is_empty() && !self.latest.running && !self.latest.balances_leaders;
                require(is_settled, (&self.latest, moves))
            }
        }
    }

    /// Every partition of the queue, its results and its dead letters must have exactly `factor` replicas.
    async fn require_replicas(&self, control: &mut Control, factor: u32) -> Result<(), Status> {
        for name in [self.shared.jobs.clone(), self.shared.results.clone(), format!("{}.dead", self.shared.jobs)] {
            let topic = self.describe(control, &name).await?.description.unwrap_or_default();
            let nodes: Vec<Vec<u64>> = topic.partitions.into_iter().map(|partition| partition.replica_nodes).collect();
            let is_met = topic.replication == factor && nodes.iter().all(|nodes| nodes.len() == factor as usize);
            require(is_met, (name, topic.replication, nodes))?;
        }
        Ok(())
    }

    /// Updates `latest`, and returns the moves in progress.
    async fn read_status(&mut self, control: &mut Control) -> Result<Vec<wire::MoveStatus>, Status> {
        let status = control.cluster_status(self.request(wire::ClusterStatusRequest::default())).await?.into_inner();
        let rebalance = status.rebalance.unwrap_or_default();
        require(status.metadata_leader != 0 && rebalance.number >= self.latest.number, "the node is behind")?;
        self.latest = rebalance;
        Ok(status.moves)
    }

    async fn describe(&self, control: &mut Control, topic: &str) -> Result<wire::TopicStatus, Status> {
        Ok(control.describe_topic(self.request(wire::DescribeTopic { topic: topic.to_owned() })).await?.into_inner())
    }

    fn request<Q>(&self, message: Q) -> Request<Q> {
        authorized(message, &self.shared.setup.bearer)
    }
}
