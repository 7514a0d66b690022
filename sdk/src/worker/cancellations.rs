//! Long-polls the leaders of the partitions where a worker holds jobs, so that it learns of a cancellation at once.
//!
//! This only saves time: the next lease renewal reports a cancelled job as well.

use std::{
    collections::HashSet,
    sync::{Arc, Weak},
    time::Duration,
};

use arqon_proto::wire::{self, frame::Body};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

use super::leases::{Leases, LostLeases, QueueName, QueuePartition};
use crate::transport::router::Router;

/// Jobs that finish within this time cost no poll.
const START_DELAY: Duration = Duration::from_millis(50);
const WAIT_MS: u32 = 10_000;
/// Minimum interval between empty polls.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after a server rejects the poll with a permanent error.
const REJECTED_BACKOFF: Duration = Duration::from_secs(60);

/// Polls each queue partition that arrives on `granted` while jobs of it are held. Ends when the worker and its jobs are gone.
pub(crate) async fn watch(
    router: Arc<Router>,
    queue: Arc<QueueName>,
    worker: String,
    leases: Weak<Leases>,
    mut granted: mpsc::UnboundedReceiver<QueuePartition>,
) {
    let is_held =
        |queue_partition: &QueuePartition| leases.upgrade().is_some_and(|leases| leases.has_jobs_of(queue_partition));
    let step = |queue_partition: QueuePartition, is_first: bool| {
        let router = &router;
        let queue = &queue;
        let worker = &worker;
        let leases = &leases;
        async move {
            if is_first {
                sleep(START_DELAY).await;
            } else if let Some(lost) = poll(router, queue, worker, &queue_partition).await
                && let Some(leases) = leases.upgrade()
            {
                leases.lose(&queue_partition, &lost);
            }
            queue_partition
        }
    };
    let mut watched = HashSet::new();
    let mut steps = FuturesUnordered::new();
    loop {
        tokio::select! {
            queue_partition = granted.recv() => match queue_partition {
                Some(queue_partition) if watched.insert(queue_partition.clone()) => steps.push(step(queue_partition, true)),
                Some(_) => {}
                None => return,
            },
            Some(queue_partition) = steps.next() => match is_held(&queue_partition) {
                true => steps.push(step(queue_partition, false)),
                false => _ = watched.remove(&queue_partition),
            },
        }
    }
}

/// The leases of cancelled jobs, if there are any within the wait.
async fn poll(
    router: &Arc<Router>,
    queue: &QueueName,
    worker: &str,
    queue_partition: &QueuePartition,
) -> Option<LostLeases> {
    let request = wire::Renew {
        topic: queue.topic.clone(),
        partition: queue_partition.partition,
        group: queue_partition.group.to_string(),
        queue_id: queue_partition.queue_id,
        only_tells: true,
        worker: worker.to_owned(),
        wait_ms: WAIT_MS,
        ..Default::default()
    };
    let started = Instant::now();
    let pause = match router.dispatch(Body::Renew(request), &[]).await {
        Ok((Body::Settled(settled), _)) if !settled.lost.is_empty() => return Some(LostLeases::new(&settled.lost)),
        Err(error) if !error.is_transient() => {
            tracing::debug!(topic = queue.topic, %error, "cancellations are noticed only at the next lease renewal");
            REJECTED_BACKOFF
        }
        _ => IDLE_INTERVAL,
    };
    sleep_until(started + pause).await;
    None
}
