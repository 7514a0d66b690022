//! Queues records and writes them to the audit topic, in order and at least once.

use std::{sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{AUDIT_TOPIC, Batch, BatchBuilder, Compression, Record, SYSTEM_TENANT, wire};
use arqon_spine_core::error::{Error, ErrorKind, error};
use prometheus_client::{metrics::gauge::Gauge, registry::Registry};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout_at},
};

use super::STORE_TIMEOUT;
use crate::routing::{Router, forward::produce_anywhere};

/// Maximum number of records that wait for the topic.
const QUEUED_COUNT_MAX: usize = 8_192;
/// This many of the largest records fit in a batch.
const BATCH_COUNT_MAX: usize = 32;
const RETRY_DELAY: Duration = Duration::from_millis(200);

type Queued = (Record, oneshot::Sender<()>);

pub(super) struct Writer {
    router: Arc<Router>,
    sender: mpsc::Sender<Queued>,
    /// Taken by [`Self::run`].
    receiver: Mutex<Option<mpsc::Receiver<Queued>>>,
    /// When the write in progress began.
    writing_since: Mutex<Option<Instant>>,
    pending: Gauge,
}

impl Writer {
    pub(super) fn new(router: Arc<Router>) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_COUNT_MAX);
        let receiver = Mutex::new(Some(receiver));
        Self { router, sender, receiver, writing_since: Mutex::default(), pending: Gauge::default() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.sender.capacity() == 0
    }

    /// Queues a record unless the queue is full, and returns whether it was stored within `wait`. Does not wait for a
    /// topic that has been unavailable for a while.
    pub(super) async fn write(&self, record: Record, wait: Duration) -> bool {
        let Ok(permit) = self.sender.try_reserve() else { return false };
        let now = Instant::now();
        let since = *self.writing_since.lock();
        let deadline = (now + wait).min(since.unwrap_or(now) + STORE_TIMEOUT);
        let (reply, stored) = oneshot::channel();
        self.pending.inc();
        permit.send((record, reply));
        timeout_at(deadline, stored).await.is_ok_and(|stored| stored.is_ok())
    }

    pub(super) async fn run(&self) {
        let Some(mut receiver) = self.receiver.lock().take() else { return };
        let set_since = |since| *self.writing_since.lock() = since;
        let mut queued = Vec::new();
        while receiver.recv_many(&mut queued, BATCH_COUNT_MAX).await > 0 {
            let mut builder = BatchBuilder::new();
            for (record, _) in &queued {
                builder.push(record).expect("every field of a record is truncated");
            }
            let batch = builder.build(Compression::None, None);
            set_since(Some(Instant::now()));
            while let Err(cause) = self.produce(batch.clone()).await {
                tracing::debug!(cause = cause.message, "cannot write to the audit topic; will retry");
                sleep(RETRY_DELAY).await;
            }
            set_since(None);
            self.pending.dec_by(queued.len() as i64);
            // The callers may have stopped waiting.
            queued.drain(..).for_each(|(_, reply)| _ = reply.send(()));
        }
    }

    /// Does nothing in a cluster whose format has no audit topic yet.
    async fn produce(&self, batch: Batch) -> Result<(), Error> {
        let metadata = &self.router.metadata;
        let has_topic = || metadata.published().state.topic(SYSTEM_TENANT, AUDIT_TOPIC).is_some();
        if !has_topic() && !metadata.refresh().await {
            return Err(error(ErrorKind::Overloaded, "the metadata is unavailable"));
        }
        if has_topic() {
            let request = wire::Produce { topic: AUDIT_TOPIC.to_owned(), ..Default::default() };
            produce_anywhere(&self.router, SYSTEM_TENANT.to_owned(), request, batch).await?;
        }
        Ok(())
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Audit records that this node has not stored in the audit topic yet";
        registry.register("audit_pending_records", help, self.pending.clone());
    }
}
