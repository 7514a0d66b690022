//! `--until-empty`: detects that no more jobs are currently pending.

use std::time::Duration;

use arqon_proto::wire;
use arqon_sdk::{Client, From};
use tokio::time::{Instant, sleep_until};

use super::{WorkArgs, operator::ReplayMode};
use crate::Failure;

/// The queue counts as empty after this long without a job.
const IDLE_TIME: Duration = Duration::from_secs(2);
/// Servers that take longer than this to respond may have jobs that they could not deliver.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// A worker finds added partitions within this time.
const DISCOVERY_TIME: Duration = Duration::from_secs(6);

/// How often to print what the worker is waiting for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Tracks when the queue counts as empty, unless a job arrives first.
pub(super) struct IdleTimer {
    at: Instant,
    /// [`IDLE_TIME`], plus the time that a job may wait for its batch.
    idle_time: Duration,
    /// When the worker last printed what it is waiting for.
    reported_at: Option<Instant>,
    /// The queue's partition count, once it has grown.
    grown_count: u32,
}

impl IdleTimer {
    pub(super) fn new(linger: Duration) -> Self {
        let idle_time = IDLE_TIME + linger;
        Self { at: Instant::now() + idle_time, idle_time, reported_at: None, grown_count: 0 }
    }

    /// Restarts the timer after an attempt. `retry_in` is the delay before the job's retry, if there is one.
    pub(super) fn ended(&mut self, retry_in: Option<Duration>) {
        self.at = self.at.max(Instant::now() + retry_in.unwrap_or_default() + self.idle_time);
    }

    /// Waits for the timer, then returns whether the queue is empty. It is not if more jobs may arrive or the cluster
    /// is unavailable.
    pub(super) async fn wait_empty(&mut self, client: &Client, args: &WorkArgs, partition_count: u32) -> bool {
        sleep_until(self.at).await;
        let started = Instant::now();
        let Ok(topic) = client.describe_topic(&args.topic).await else { return false };
        let partition_count = partition_count.max(self.grown_count);
        if topic.partitions.len() as u32 > partition_count {
            self.grown_count = topic.partitions.len() as u32;
            self.at = Instant::now() + DISCOVERY_TIME + self.idle_time;
            return false;
        }
        for partition in 0..partition_count {
            if client.list_offsets(&args.topic, partition, From::Latest).await.is_err() {
                return false;
            }
        }
        if started.elapsed() >= RESPONSE_TIME_MAX {
            return false;
        }
        let remaining = match remaining(args, partition_count).await {
            Ok(remaining) => remaining,
            Err(failure) => {
                eprintln!("arqon: not waiting for jobs that other workers may have leased: {failure}");
                return true;
            }
        };
        if let Some(remaining) = &remaining
            && self.reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL)
        {
            eprintln!("arqon: waiting for {remaining}");
            self.reported_at = Some(Instant::now());
        }
        remaining.is_none()
    }
}

/// Describes the jobs that may still be delivered to this worker, according to the partition leaders.
async fn remaining(args: &WorkArgs, partition_count: u32) -> Result<Option<String>, Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DescribeTopic { topic: args.topic.clone() });
    let wire::TopicStatus { leaders, running_jobs_quota, .. } =
        control.client().describe_topic(request).await?.into_inner();
    if leaders.len() < partition_count as usize {
        return Ok(Some("a partition without a leader".to_owned()));
    }
    let ready: u64 = leaders.iter().map(|leader| ready_count(leader, &args.group)).sum();
    let takes_live_jobs = !matches!(args.replays, Some(ReplayMode::Only));
    if let Some(limit) = running_jobs_quota.filter(|_| takes_live_jobs && ready > 0) {
        return Ok(Some(format!("{ready} ready jobs; the tenant's running_jobs quota is {limit}")));
    }
    let queues = leaders.iter().flat_map(|leader| &leader.queues);
    let queues = queues.filter(|queue| queue.group == args.group && !queue.paused);
    let (leased, pending) =
        queues.fold((0, 0), |(leased, pending), queue| (leased + queue.leased, pending + queue.pending));
    Ok(match (leased, pending) {
        (0, 0) => None,
        (0, pending) => Some(format!("{pending} jobs awaiting a retry")),
        (leased, 0) => Some(format!("{leased} jobs leased to other workers")),
        (leased, pending) => Some(format!("{leased} jobs leased to other workers and {pending} awaiting a retry")),
    })
}

/// The jobs of one partition that are ready for `group`, unless it is paused.
fn ready_count(leader: &wire::PartitionStatus, group: &str) -> u64 {
    let is_paused = leader.paused.iter().any(|paused| paused.is_empty() || paused == group);
    // A group without a queue in this partition has the backlog without a name.
    let backlog = [group, ""].into_iter().find_map(|name| leader.backlogs.iter().find(|known| known.group == name));
    backlog.filter(|_| !is_paused).map_or(0, |backlog| backlog.ready)
}
