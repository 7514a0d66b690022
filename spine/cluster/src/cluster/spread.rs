//! On the metadata leader: ends each attempt to spread a queue's keys. See docs/internals/adr/0050-key-order.md.
//!
//! ```text
//!   edges fenced --drained--> writes fenced --still drained--> committed
//!        '-------------------------'-----------timeout-------> aborted
//! ```

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::{
    is_fence_closed,
    wire::{self, SpreadStep, metadata_command::Command},
};
use arqon_spine_metadata::{MetadataState, Topic};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::routing::{
    growth::{FENCE_TIMEOUT, spread_blocker},
    statuses::PartitionStatuses,
};

const ROUND_INTERVAL: Duration = Duration::from_millis(50);

fn fenced_queues(state: &MetadataState) -> Vec<Arc<Topic>> {
    state.topics().filter(|topic| topic.closed_fence().is_some()).cloned().collect()
}

/// Runs until the node stops, and sleeps while no queue is fenced.
pub async fn run_key_spreads(statuses: PartitionStatuses) {
    let metadata = &statuses.router.metadata;
    let mut published = metadata.watch();
    // By queue and write fence, which differs for each phase of each attempt.
    let mut deadlines = BTreeMap::new();
    while published.wait_for(|now| !fenced_queues(&now.state).is_empty()).await.is_ok() {
        let queues = fenced_queues(&metadata.published().state);
        let earlier = std::mem::take(&mut deadlines);
        let mut steps = Vec::new();
        for queue in &queues {
            let phase = (queue.id, queue.growth.unwrap_or_default().write_fence);
            // Followers keep time too, so that a failover does not prolong the wait of producers.
            let deadline = earlier.get(&phase).copied().unwrap_or_else(|| Instant::now() + FENCE_TIMEOUT);
            deadlines.insert(phase, deadline);
            steps.push(advance(&statuses, queue, deadline));
        }
        if metadata.group().status().ready {
            join_all(steps).await;
        }
        sleep(ROUND_INTERVAL).await;
    }
}

async fn advance(statuses: &PartitionStatuses, queue: &Topic, deadline: Instant) {
    let growth = queue.growth.unwrap_or_default();
    let blocker = spread_blocker(statuses, queue).await;
    let step = match blocker {
        None if is_fence_closed(growth.write_fence) => SpreadStep::Commit,
        None => SpreadStep::FenceWrites,
        Some(_) if Instant::now() >= deadline => SpreadStep::Abort,
        Some(_) => return,
    };
    let config = &queue.config;
    let command = wire::UpdateGrowthCommand {
        tenant: config.tenant.clone(),
        name: config.name.clone(),
        topic_id: queue.id,
        fence: growth.edge_fence,
        spread_step: step.into(),
        ..Default::default()
    };
    // After a failure, the next round tries again.
    if statuses.router.metadata.submit_once(Command::UpdateGrowth(command)).await.is_ok() {
        tracing::info!(tenant = config.tenant, topic = config.name, ?step, blocker, "spreading keys");
    }
}
