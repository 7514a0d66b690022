//! Lanes: per-partition queues that send already encoded batches in submission order.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Batch, Header, wire};
use bytes::Bytes;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot},
    time::Instant,
};
use wire::{ErrorCode, frame::Body};

use super::{
    in_flight::{BatchWaiter, InFlight, Item, Payload},
    pipeline::{BatchSource, PipelineHandle, SendAt},
};
use crate::{
    error::Error,
    limits,
    transport::router::{Router, Target},
};

/// The lanes of one client, created on demand. Idle lanes are removed whenever one is created.
#[derive(Default)]
pub(crate) struct Lanes {
    open: Mutex<HashMap<(String, u32), Arc<Lane>>>,
}

struct Lane {
    pipeline: PipelineHandle<Queue>,
    /// Free slots in the queue.
    permits: Arc<Semaphore>,
}

/// Encoded batches waiting to be sent, each holding a queue permit.
#[derive(Default)]
struct Queue {
    items: VecDeque<(Item, OwnedSemaphorePermit)>,
}

impl BatchSource for Queue {
    type Batch = Item;

    fn next(&mut self, _in_flight: usize, _driver: &Arc<Notify>) -> Option<Item> {
        self.items.pop_front().map(|(item, _permit)| item)
    }

    fn finish(item: Item) -> Item {
        item
    }

    fn linger_deadline(&self) -> Option<Instant> {
        None
    }

    fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

impl Lanes {
    /// Queues one encoded batch behind all earlier ones.
    pub(crate) async fn submit(
        &self,
        router: &Arc<Router>,
        produce: wire::Produce,
        bytes: Bytes,
        is_relayed: bool,
    ) -> Result<Submitted, Error> {
        if bytes.is_empty() && !produce.producer_id.is_empty() {
            return Ok(open_producer(router.clone(), produce));
        }
        let header = Header::decode(&bytes).map_err(|error| Error::invalid("batch", error.to_string()))?;
        let is_idempotent = header.has_producer() || !produce.lease_tokens.is_empty();
        let (sender, receiver) = oneshot::channel();
        let lane = self.lane(router, &produce);
        let item = Item {
            produce,
            payload: Payload::Encoded { bytes, is_idempotent },
            deadline: Instant::now() + router.options.request_timeout,
            waiter: Box::new(Caller { sender, is_relayed }),
            buffer_pool: None,
        };
        let permit = lane.permits.clone().acquire_owned().await.map_err(|_| Error::Closed)?;
        lane.pipeline.add(|queue| {
            queue.items.push_back((item, permit));
            ((), SendAt::Now)
        });
        Ok(Submitted { receiver })
    }

    fn lane(&self, router: &Arc<Router>, produce: &wire::Produce) -> Arc<Lane> {
        let mut open = self.open.lock();
        let key = (produce.topic.clone(), produce.partition);
        if let Some(lane) = open.get(&key) {
            return lane.clone();
        }
        open.retain(|_, lane| Arc::strong_count(lane) > 1 || !lane.pipeline.is_empty());
        let pipeline = PipelineHandle::open(Queue::default(), tick(router), |sink| {
            InFlight::new(router.clone(), &key.0, key.1, limits::LANE_WINDOW, None, sink)
        });
        let lane = Arc::new(Lane { pipeline, permits: Arc::new(Semaphore::new(limits::LANE_QUEUE)) });
        open.insert(key, lane.clone());
        lane
    }
}

/// Requests a producer epoch from the leader, outside the lane so that no batch waits for it.
fn open_producer(router: Arc<Router>, produce: wire::Produce) -> Submitted {
    let (sender, receiver) = oneshot::channel();
    let target = Target::Leader { topic: produce.topic.clone(), partition: produce.partition };
    let what = format!("open a producer of {}/{}", produce.topic, produce.partition);
    tokio::spawn(async move {
        let response = router.request(&target, &Body::Produce(produce), &[], 0, &what).await;
        // The caller may be gone; an unused epoch is harmless.
        let _ = sender.send(match response {
            Ok((Body::Produced(produced), _)) => Ok(produced),
            Ok(_) => Err(Error::unexpected(&what)),
            Err(error) => Err(error),
        });
    });
    Submitted { receiver }
}

/// The caller that submitted an encoded batch.
struct Caller {
    sender: oneshot::Sender<Result<wire::Produced, Error>>,
    is_relayed: bool,
}

impl BatchWaiter for Caller {
    fn resolved(self: Box<Self>, outcome: Result<wire::Produced, Error>) {
        // The caller may be gone; that does not affect the write.
        let _ = self.sender.send(outcome);
    }

    fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    fn needs_repartition(self: Box<Self>, _batch: Batch) {
        self.resolved(Err(Error::server(ErrorCode::PartitionsAdded, "partitions were added to the topic")));
    }
}

/// How often a pipeline's driver checks for timeouts.
pub(crate) fn tick(router: &Router) -> Duration {
    let shortest = router.options.attempt_timeout.min(router.options.request_timeout);
    (shortest / 4).min(limits::TICK_MAX)
}

/// A batch queued for its partition. Dropping it does not cancel the write.
#[derive(Debug)]
pub struct Submitted {
    receiver: oneshot::Receiver<Result<wire::Produced, Error>>,
}

impl Submitted {
    /// Waits until the batch is written or has failed.
    ///
    /// # Errors
    /// Same as [`crate::Client::request`] for a produce request.
    pub async fn outcome(self) -> Result<wire::Produced, Error> {
        self.receiver.await.unwrap_or(Err(Error::Closed))
    }
}
