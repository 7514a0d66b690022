//! Checks before a queue in use gets partitions or spreads its keys.

use arqon_proto::wire;
use tokio::time::{Instant, sleep};

use super::{CATCH_UP_TIMEOUT, POLL_INTERVAL, check_inbound_edges, has_logged, settled_end};
use crate::{
    error::{Error, ErrorKind, error, invalid},
    metadata::Topic,
    routing::statuses::PartitionStatuses,
};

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
pub(crate) async fn check_switched(
    statuses: &PartitionStatuses,
    queue: &Topic,
) -> Result<Vec<wire::PartitionStatus>, Error> {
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

/// Checks that spreading the keys would not block producers for long. The partitions themselves make it safe.
pub(crate) async fn check_spread(
    statuses: &PartitionStatuses,
    queue: &Topic,
    forget_job_ids: bool,
) -> Result<(), Error> {
    let name = &queue.config.name;
    let refusal = |problem: String| invalid("spread_keys", format!("cannot spread the keys of {name:?}: {problem}"));
    check_inbound_edges(statuses, queue, true).await?;
    let mut old = check_switched(statuses, queue).await?;
    old.truncate(queue.key_partition_count() as usize);
    let job_ids_ms = old.iter().filter_map(|leader| leader.growth).map(|it| it.job_ids_ms).max().unwrap_or(0);
    if job_ids_ms > 0 && !forget_job_ids {
        let minutes = job_ids_ms.div_ceil(60_000);
        return Err(refusal(format!(
            "its job ids are deduplicated for another {}h {}m; retry then, or pass --forget-job-ids if a job that is \
             submitted again may run twice",
            minutes / 60,
            minutes % 60
        )));
    }
    let check = |leader: &wire::PartitionStatus| {
        if leader.scheduled > 0 && leader.partition < queue.key_partition_count() {
            return Err(refusal(format!(
                "partition {} has scheduled jobs ({}), which would escape the order and limits of keys that move; retry \
                 when they have run, or cancel them",
                leader.partition, leader.scheduled
            )));
        }
        let end = old.get(leader.partition as usize).map_or(0, |before| before.committed);
        let first = settled_end(leader);
        if first >= end {
            return Ok(());
        }
        Err(refusal(format!(
            "job {name}/{}/{first} has not ended, and new jobs would wait for it; retry when all groups have caught up",
            leader.partition
        )))
    };
    wait_for_leaders(statuses, queue, check).await.map(drop)
}
