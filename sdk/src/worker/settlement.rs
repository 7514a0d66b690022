//! Batches a worker's acks and nacks.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use arqon_proto::wire::{self, LeaseRef, frame::Body};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::leases::{LostLeases, MERGED_COUNT_MAX, QueueName, QueuePartition};
use crate::{error::Error, transport::router::Router};

/// Concurrent settlement requests per partition. Further settlements are queued and merged.
const SETTLING_COUNT_MAX: usize = 2;

/// How a job is settled without a result.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Settlement {
    Ack,
    /// A failed attempt, with a human-readable reason.
    Nack {
        delay_ms: u32,
        reason: Arc<str>,
    },
    /// Returned without having been started.
    Unstarted {
        delay_ms: u32,
    },
}

/// Leases of one partition to be settled in the same way.
pub(crate) struct SettleRequest {
    pub(crate) queue_partition: QueuePartition,
    pub(crate) leases: Vec<LeaseRef>,
    pub(crate) settlement: Settlement,
    /// Receives the lost leases, which may include those of merged settlements.
    pub(crate) reply: Option<oneshot::Sender<Result<Arc<LostLeases>, Error>>>,
    /// Whether to release the dropped jobs' slots when the settlement completes.
    pub(crate) releases_slots: bool,
}

/// Sends settlements, merging concurrent ones for the same partition into one request.
pub(crate) async fn settle(
    router: Arc<Router>,
    queue: Arc<QueueName>,
    slots: Weak<Semaphore>,
    mut queued: mpsc::UnboundedReceiver<SettleRequest>,
) {
    let mut received = Vec::new();
    let mut waiting: HashMap<(QueuePartition, Settlement), Vec<SettleRequest>> = HashMap::new();
    let mut in_flight: HashMap<u32, usize> = HashMap::new();
    let mut requests = FuturesUnordered::new();
    let mut open = true;
    while open || !requests.is_empty() {
        tokio::select! {
            count = queued.recv_many(&mut received, MERGED_COUNT_MAX), if open => {
                open = count > 0;
                for request in received.drain(..) {
                    let key = (request.queue_partition.clone(), request.settlement.clone());
                    waiting.entry(key).or_default().push(request);
                }
            }
            Some(partition) = requests.next() => {
                in_flight.entry(partition).and_modify(|count| *count -= 1);
            }
        }
        for (key, queued) in &mut waiting {
            let count = in_flight.entry(key.0.partition).or_default();
            while *count < SETTLING_COUNT_MAX && !queued.is_empty() {
                *count += 1;
                requests.push(settle_batch(&router, &queue, &slots, key.clone(), merged(queued)));
            }
        }
        waiting.retain(|_, queued| !queued.is_empty());
        in_flight.retain(|_, count| *count > 0);
    }
}

/// Takes as many queued settlements as fit into one request.
fn merged(queued: &mut Vec<SettleRequest>) -> Vec<SettleRequest> {
    let mut lease_count = 0;
    let fits = |request: &&SettleRequest| {
        lease_count += request.leases.len();
        lease_count <= MERGED_COUNT_MAX
    };
    let count = queued.iter().take_while(fits).count();
    queued.drain(..count.max(1).min(queued.len())).collect()
}

async fn settle_batch(
    router: &Arc<Router>,
    queue: &QueueName,
    slots: &Weak<Semaphore>,
    key: (QueuePartition, Settlement),
    batch: Vec<SettleRequest>,
) -> u32 {
    let (QueuePartition { partition, queue_id, group }, settlement) = key;
    let topic = queue.topic.clone();
    let group = group.to_string();
    let leases = batch.iter().flat_map(|request| &request.leases).copied().collect();
    let nack = |delay_ms, unstarted, reason| wire::Nack {
        topic: topic.clone(),
        partition,
        group: group.clone(),
        leases: Vec::new(),
        delay_ms,
        unstarted,
        reason,
        queue_id,
    };
    let body = match settlement {
        Settlement::Ack => Body::Ack(wire::Ack { topic, partition, group, leases, queue_id }),
        Settlement::Nack { delay_ms, reason } => {
            Body::Nack(wire::Nack { leases, ..nack(delay_ms, false, reason.to_string()) })
        }
        Settlement::Unstarted { delay_ms } => Body::Nack(wire::Nack { leases, ..nack(delay_ms, true, String::new()) }),
    };
    let outcome = match router.dispatch(body, &[]).await {
        Ok((Body::Settled(settled), _)) => Ok(Arc::new(LostLeases::new(&settled.lost))),
        Ok(_) => Err(Error::unexpected("the leader")),
        Err(error) => Err(error),
    };
    for request in batch {
        if let Some(slots) = slots.upgrade().filter(|_| request.releases_slots) {
            slots.add_permits(request.leases.len());
        }
        match (request.reply, &outcome) {
            // The caller may have stopped waiting; the leases are settled regardless.
            (Some(reply), Ok(lost)) => _ = reply.send(Ok(lost.clone())),
            (Some(reply), Err(error)) => _ = reply.send(Err(error.clone())),
            (None, Ok(_)) => {}
            (None, Err(error)) => {
                tracing::debug!(topic = queue.topic, partition, %error, "cannot return jobs; they are redelivered when their leases expire");
            }
        }
    }
    partition
}
