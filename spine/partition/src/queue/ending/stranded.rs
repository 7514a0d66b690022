//! Dead-letters the steps of a retired app version at a task that no other version has (ADR 59).

use std::{sync::Arc, time::Duration};

use arqon_proto::wire::{JobEnd, JobEndKind};
use futures_util::{StreamExt, stream};
use roaring::RoaringTreemap;
use tokio::time::sleep;

use crate::{queue::handle::QueueHandle, replica::Replica};

/// A job must be stranded in two rounds, so that workers have time to reach a new leader.
const INTERVAL: Duration = Duration::from_secs(5);
const CONCURRENT_COUNT: usize = 64;

/// Runs for as long as this replica leads.
pub(crate) async fn end_stranded_jobs(replica: Arc<Replica>, queue: QueueHandle) {
    let mut replays = replica.replays.subscribe();
    let mut seen = RoaringTreemap::new();
    while replays.wait_for(|now| !now.removed_queues.is_empty()).await.is_ok() {
        sleep(INTERVAL).await;
        let seen_before = std::mem::take(&mut seen);
        for (version, jobs) in queue.stranded_jobs().await {
            seen |= &jobs;
            stream::iter(jobs & &seen_before)
                .for_each_concurrent(CONCURRENT_COUNT, |job| dead_letter(&replica, &queue, &version, job))
                .await;
        }
    }
}

async fn dead_letter(replica: &Replica, queue: &QueueHandle, version: &str, job: u64) {
    // A version with this task may have been released since the round began.
    if !replica.services.are_settings_confirmed() || replica.replays.borrow().removed_queues.is_empty() {
        return;
    }
    let topic = &replica.topic.name;
    let reason = format!(
        "{version} is retired, and no live version serves {topic}; release one that does, then run \
         `arqon dead retry {topic}`"
    );
    // It fails while the job is running. The next round tries again.
    let _ = queue.end_job(job, JobEnd { kind: JobEndKind::Stranded.into(), reason }).await;
}
