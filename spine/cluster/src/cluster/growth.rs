//! On the metadata leader: opens the partitions that a queue got while in use, for jobs without a key or id.
//! See docs/internals/adr/0050-key-order.md.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arqon_proto::wire::{self, metadata_command::Command};
use arqon_spine_core::state::REPLAY_GROUP;
use arqon_spine_metadata::{MetadataState, Topic};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::routing::{Router, leader_requests::PauseQueue, statuses::PartitionStatuses};

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
const ROUND_TIMEOUT: Duration = Duration::from_secs(20);

fn grown_queues(state: &MetadataState) -> Vec<Arc<Topic>> {
    state.topics().filter(|topic| !topic.added_partitions().is_empty()).cloned().collect()
}

/// Runs until the node stops, and sleeps while no queue has added partitions.
pub async fn run_queue_growth(statuses: PartitionStatuses) {
    let metadata = &statuses.router.metadata;
    let mut published = metadata.watch();
    while published.wait_for(|now| !grown_queues(&now.state).is_empty()).await.is_ok() {
        sleep(ROUND_INTERVAL).await;
        if !metadata.group().status().ready {
            continue;
        }
        let queues = grown_queues(&metadata.published().state);
        // All workers poll partition 0.
        let groups: BTreeSet<u64> = queues.iter().map(|queue| queue.partitions[0].group).collect();
        let leaders = statuses.by_raft_group(groups).await;
        let mut updates = Vec::new();
        for queue in &queues {
            if let Some(report) = leaders.get(&queue.partitions[0].group).and_then(|leader| leader.growth) {
                updates.push(update_queue(&statuses, queue, report.older_workers));
            }
        }
        timeout(ROUND_TIMEOUT, join_all(updates)).await.ok();
    }
}

async fn update_queue(statuses: &PartitionStatuses, queue: &Topic, older_workers: Option<bool>) {
    let growth = queue.growth.unwrap_or_default();
    let older_workers = older_workers.filter(|now| *now != growth.older_workers);
    let opens = queue.has_unready_partitions() && prepare_partitions(statuses, queue).await;
    if !opens && older_workers.is_none() {
        return;
    }
    let config = &queue.config;
    let ready_partitions = if opens { config.partitions } else { growth.ready_partitions };
    let command = wire::UpdateGrowthCommand {
        tenant: config.tenant.clone(),
        name: config.name.clone(),
        topic_id: queue.id,
        ready_partitions,
        older_workers,
        ..Default::default()
    };
    // After a failure, the next round tries again.
    if statuses.router.metadata.submit_once(Command::UpdateGrowth(command)).await.is_ok() {
        tracing::info!(
            tenant = config.tenant,
            topic = config.name,
            ready_partitions,
            older_workers,
            "queue growth updated"
        );
    }
}

/// Gives the added partitions the queue's pauses and groups. Returns whether they had them, and may get jobs.
async fn prepare_partitions(statuses: &PartitionStatuses, queue: &Topic) -> bool {
    let router = &statuses.router;
    let leaders = statuses.leader_statuses(queue).await;
    if leaders.len() < queue.partitions.len() || leaders.iter().any(|leader| leader.layouts.is_empty()) {
        return false;
    }
    let groups = live_groups(&leaders);
    let ready_count = queue.growth.unwrap_or_default().ready_partitions as usize;
    let mut has_pauses = true;
    let mut has_groups = true;
    for (placement, leader) in queue.partitions.iter().zip(&leaders).skip(ready_count) {
        // The only group of a queue is added with its first grant.
        has_groups &= groups.len() < 2 || live_groups(std::slice::from_ref(leader)) == groups;
        if leader.paused != leaders[0].paused {
            has_pauses = false;
            copy_pauses(router, placement, &leader.paused, &leaders[0].paused).await;
        }
    }
    if !has_groups {
        statuses.spread_groups(queue).await;
    }
    let count = queue.config.partitions;
    let is_within_limits = leaders.iter().all(|leader| leader.growth.is_some_and(|it| it.limited_for >= count));
    if !has_pauses || !has_groups || !is_within_limits {
        return false;
    }
    let Ok(results) = router.current_topic(&queue.config.tenant, &queue.config.results_topic) else { return false };
    // A worker may ask any node for the added results partitions.
    router.propagate_metadata().await;
    statuses.leader_statuses(&results).await.len() >= count as usize
}

fn live_groups(leaders: &[wire::PartitionStatus]) -> BTreeSet<&str> {
    let names = leaders.iter().flat_map(|leader| &leader.queues).map(|queue| queue.group.as_str());
    names.filter(|name| !name.starts_with(REPLAY_GROUP)).collect()
}

async fn copy_pauses(router: &Router, to: &wire::PartitionPlacement, current: &[String], wanted: &[String]) {
    // Resumes go first, because resuming all groups also lifts the pauses of single ones.
    for (groups, unless_in, paused) in [(current, wanted, false), (wanted, current, true)] {
        for group in groups {
            if !unless_in.contains(group) {
                let pause = Some(wire::QueuePause { group: group.clone(), paused });
                // The next round compares again.
                router.call_at_leader::<PauseQueue>(to, &wire::PauseRequest { group: to.group, pause }).await.ok();
            }
        }
    }
}
