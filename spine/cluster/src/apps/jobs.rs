//! Asks the partition leaders about the jobs of an app's version.

use std::time::Duration;

use arqon_proto::wire::{AppObservation, AppVersion, ObserveAppRequest, Promotion};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::routing::{Router, leader_requests::ObserveApp};

const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The jobs of one version in all partitions of a queue. The fields are those of [`AppObservation`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueJobs {
    pub pinned_count: u64,
    pub running_count: u64,
    pub awaiting_answers: u64,
    /// By partition.
    pub pinned_ends: Vec<u64>,
    pub has_open_jobs: bool,
    pub gets_live_jobs: Option<bool>,
}

/// One entry for each queue of `version`. It is `None` if a leader does not respond, or routes by another record.
pub async fn observe_jobs(router: &Router, tenant: &str, version: &AppVersion) -> Vec<Option<QueueJobs>> {
    let calls = Vec::from_iter(version.queues.iter().map(|queue| observe_queue(router, tenant, version, queue)));
    join_all(calls).await
}

/// The joins of any version that wait for a question on `queue`. `None` if a leader does not respond.
pub async fn count_awaiting_answers(router: &Router, tenant: &str, queue: &Promotion) -> Option<u64> {
    Some(observe_partitions(router, tenant, queue).await?.iter().map(|seen| seen.awaiting_answers).sum())
}

async fn observe_partitions(router: &Router, tenant: &str, queue: &Promotion) -> Option<Vec<AppObservation>> {
    let topic = router.current_topic(tenant, &queue.topic).ok()?;
    let mut calls = Vec::new();
    for placement in &topic.partitions {
        let request = ObserveAppRequest { group: placement.group, queue: Some(queue.clone()) };
        calls.push(
            async move { timeout(OBSERVE_TIMEOUT, router.call_at_leader::<ObserveApp>(placement, &request)).await },
        );
    }
    join_all(calls).await.into_iter().map(|response| response.ok()?.ok()).collect()
}

async fn observe_queue(router: &Router, tenant: &str, version: &AppVersion, queue: &Promotion) -> Option<QueueJobs> {
    let mut jobs = QueueJobs::default();
    for seen in observe_partitions(router, tenant, queue).await? {
        if seen.phase != version.phase || seen.since_ms != version.since_ms {
            return None;
        }
        jobs.pinned_count += seen.pinned_jobs;
        jobs.running_count += seen.running_jobs;
        jobs.awaiting_answers += seen.awaiting_answers;
        jobs.pinned_ends.push(seen.pinned_end);
        jobs.has_open_jobs |= seen.has_open_jobs;
        jobs.gets_live_jobs = jobs.gets_live_jobs.max(seen.gets_live_jobs);
    }
    Some(jobs)
}
