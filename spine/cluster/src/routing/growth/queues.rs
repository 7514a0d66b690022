//! When a queue in use may get partitions, or spread its keys.

use std::time::Duration;

use arqon_proto::{
    is_fence_closed, spread_count_blocker,
    wire::{self, metadata_command::Command},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use arqon_spine_metadata::Topic;
use tokio::time::{Instant, sleep};

use super::{CATCH_UP_TIMEOUT, POLL_INTERVAL, has_logged, inbound_edges, settled_end};
use crate::routing::statuses::PartitionStatuses;

/// How long an attempt to spread keys waits behind each fence. Producers time out much later.
pub(crate) const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Polls for a limited time until all leaders respond and pass `check`, and returns their statuses.
async fn wait_for_leaders(
    statuses: &PartitionStatuses,
    queue: &Topic,
    check: impl Fn(&wire::PartitionStatus) -> Result<(), Error>,
) -> Result<Vec<wire::PartitionStatus>, Error> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let leaders = statuses.leader_statuses(queue).await;
        let checked = if leaders.len() < queue.partitions.len() {
            let message = format!("some partition leaders of {:?} did not respond; retry later", queue.config.name);
            Err(error(ErrorKind::Overloaded, message))
        } else {
            leaders.iter().try_for_each(&check)
        };
        if checked.is_ok() || Instant::now() >= deadline {
            return checked.map(|()| leaders);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that the last change of the queue's key count has ended, and returns the statuses of all its leaders.
pub async fn check_switched(statuses: &PartitionStatuses, queue: &Topic) -> Result<Vec<wire::PartitionStatus>, Error> {
    let name = &queue.config.name;
    let count = queue.key_partition_count();
    let check = |leader: &wire::PartitionStatus| {
        if has_logged(leader, count) {
            return Ok(());
        }
        let message =
            format!("{name:?} is still spreading its keys over {count} partitions; see `arqon topic describe {name}`");
        Err(error(ErrorKind::Overloaded, message))
    };
    wait_for_leaders(statuses, queue, check).await
}

/// Refuses an attempt that would block producers in vain. Only [`spread_blocker`] proves that the keys can move.
async fn check_spread(statuses: &PartitionStatuses, queue: &Topic, forget_job_ids: bool) -> Result<(), Error> {
    if let Some(problem) = spread_count_blocker(queue.key_partition_count(), queue.config.partitions) {
        return Err(refusal(queue, &problem));
    }
    let mut old = check_switched(statuses, queue).await?;
    old.truncate(queue.key_partition_count() as usize);
    if let Some(problem) = job_ids_blocker(&old).filter(|_| !forget_job_ids) {
        return Err(refusal(queue, &problem));
    }
    let check = |leader: &wire::PartitionStatus| {
        let blocker =
            old.get(leader.partition as usize).and_then(|before| jobs_blocker(queue, leader, before.committed));
        blocker.map_or(Ok(()), |problem| Err(refusal(queue, &problem)))
    };
    wait_for_leaders(statuses, queue, check).await.map(drop)
}

/// Starts an attempt to spread the keys, and waits until the metadata leader has ended it.
///
/// # Errors
/// VALIDATION_ERROR with the reason if the keys stay where they are; OVERLOADED if the outcome is unknown.
pub async fn spread_keys(statuses: &PartitionStatuses, queue: &Topic, forget_job_ids: bool) -> Result<(), Error> {
    let router = &statuses.router;
    let wire::TopicConfig { tenant, name, .. } = &*queue.config;
    check_spread(statuses, queue, forget_job_ids).await?;
    let command = wire::AlterTopicCommand {
        tenant: tenant.clone(),
        name: name.clone(),
        topic_id: queue.id,
        spread_keys: true,
        forget_job_ids,
        ..Default::default()
    };
    router.metadata.submit(Command::AlterTopic(command)).await?;
    let deadline = Instant::now() + 3 * FENCE_TIMEOUT;
    let mut problem = "the attempt timed out, or the queue has grown again; retry".to_owned();
    while Instant::now() < deadline {
        let is_current = router.metadata.refresh().await;
        let now = router.current_topic(tenant, name)?;
        if now.key_partition_count() > queue.key_partition_count() {
            return Ok(());
        }
        if now.closed_fence().is_some() {
            problem = spread_blocker(statuses, &now).await.unwrap_or(problem);
        } else if is_current {
            return Err(refusal(queue, &problem));
        }
        sleep(POLL_INTERVAL).await;
    }
    let message = format!("it is unknown whether {name:?} has spread its keys; see `arqon topic describe {name}`");
    Err(error(ErrorKind::Overloaded, message))
}

fn refusal(queue: &Topic, problem: &str) -> Error {
    invalid("spread_keys", format!("cannot spread the keys of {:?}: {problem}", queue.config.name))
}

/// What keeps the attempt to spread the keys of `queue` from its next step.
///
/// Behind the write fence, `None` rests on committed entries, so it also holds if a former leader has responded.
pub(crate) async fn spread_blocker(statuses: &PartitionStatuses, queue: &Topic) -> Option<String> {
    // The queue may have grown again during the attempt.
    if let Some(problem) = spread_count_blocker(queue.key_partition_count(), queue.config.partitions) {
        return Some(problem);
    }
    let growth = queue.growth.unwrap_or_default();
    let is_draining = !is_fence_closed(growth.write_fence);
    if is_draining && let Some(problem) = edges_blocker(statuses, queue, growth.edge_fence).await {
        return Some(problem);
    }
    let leaders = statuses.leader_statuses(queue).await;
    if leaders.len() < queue.partitions.len() {
        return Some("some partition leaders did not respond; retry later".to_owned());
    }
    let old = &leaders[..queue.key_partition_count() as usize];
    let open_job = old.iter().find_map(|leader| jobs_blocker(queue, leader, leader.log_end));
    if is_draining {
        return open_job;
    }
    let unfenced = old.iter().find(|leader| leader.write_fence != growth.write_fence);
    let unfenced =
        unfenced.map(|leader| format!("partition {} did not stop its writes in time; retry", leader.partition));
    job_ids_blocker(old).filter(|_| growth.awaits_job_ids).or(open_job).or(unfenced)
}

async fn edges_blocker(statuses: &PartitionStatuses, queue: &Topic, fence: u64) -> Option<String> {
    let edges = inbound_edges(statuses, queue).await;
    let behind = edges.iter().find(|edge| !edge.all(|_, progress| progress.reached_fence == fence))?;
    Some(format!(
        "edge {:?} of circuit {:?} writes to it and has not caught up; resume it if it is paused or stopped, and retry",
        behind.edge.name, behind.circuit
    ))
}

fn job_ids_blocker(leaders: &[wire::PartitionStatus]) -> Option<String> {
    let times_ms = leaders.iter().filter_map(|leader| leader.growth.as_ref()).map(|growth| growth.job_ids_ms);
    let minutes = times_ms.max().filter(|time_ms| *time_ms > 0)?.div_ceil(60_000);
    Some(format!(
        "its job ids are deduplicated for another {}h {}m; retry then, or pass --forget-job-ids if a job that is \
         submitted again may run twice",
        minutes / 60,
        minutes % 60
    ))
}

/// Says so if a job before `end` can still run in this partition.
fn jobs_blocker(queue: &Topic, leader: &wire::PartitionStatus, end: u64) -> Option<String> {
    let wire::PartitionStatus { partition, scheduled, .. } = *leader;
    if scheduled > 0 {
        return Some(format!(
            "partition {partition} has scheduled jobs ({scheduled}), which would escape the order and limits of keys that \
             move; retry when they have run, or cancel them"
        ));
    }
    let first = settled_end(leader);
    (first < end).then(|| {
        format!(
            "job {}/{partition}/{first} has not ended; retry when all groups have caught up, and stop the producers \
             first if jobs take several seconds",
            queue.config.name
        )
    })
}
