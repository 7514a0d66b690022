//! Runs a consumer's partition readers, and starts new ones when partitions are added.

use std::{sync::Arc, time::Duration};

use arqon_proto::wire;
use tokio::{task::JoinSet, time::sleep};

use super::{
    position::Cursor,
    reader::{Reader, ReaderMessage, Source},
};
use crate::limits;

/// Retry delay for a server that does not know the new partitions yet.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reads several partitions at once.
pub(crate) struct Feed {
    source: Arc<Source>,
    readers: JoinSet<()>,
    /// The last known partition count.
    partition_count: usize,
}

impl Feed {
    pub(crate) fn new(source: Arc<Source>, partition_count: usize) -> Self {
        Self { source, readers: JoinSet::new(), partition_count }
    }

    /// Starts a reader for each partition, from its cursor up to its end offset, if any. See [`Reader::run`].
    pub(crate) fn read(&mut self, partitions: Vec<(u32, Cursor, Option<u64>)>, is_at_oldest: bool) {
        // Register all partitions before starting any reader, because they may have to wait for each other.
        self.source.order.send_modify(|order| {
            partitions.iter().for_each(|(partition, cursor, _)| order.begin(*partition, *cursor));
        });
        for (partition, cursor, end) in partitions {
            self.readers.spawn(Reader::new(self.source.clone(), partition, cursor, end).run(is_at_oldest));
        }
    }

    /// Runs until all readers have finished.
    pub(crate) async fn run(mut self) {
        while self.readers.join_next().await.is_some() {}
    }

    /// Runs until a reader fails or the consumer is gone; partitions that are added are read from their start.
    pub(crate) async fn run_and_grow(mut self) {
        let mut order = self.source.order.subscribe();
        loop {
            let known = self.partition_count;
            let reported = async { order.wait_for(|order| order.partition_count() as usize > known).await.is_ok() };
            let is_notified = tokio::select! {
                is_notified = reported => is_notified,
                () = sleep(limits::METADATA_REFRESH_INTERVAL) => false,
                _ = self.readers.join_next() => return,
            };
            // If the lookup fails, the readers report the outage.
            if let Ok(topic) = self.source.router.refresh_topic(&self.source.topic).await
                && topic.topic_id == self.source.topic_id
                && topic.partitions.len() > known
            {
                if !self.add(&topic.partitions[known..]).await {
                    return;
                }
            } else if is_notified {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Starts reading added partitions. Returns `false` if the consumer is gone.
    async fn add(&mut self, partitions: &[wire::PartitionDescription]) -> bool {
        let cursor = |at: &wire::PartitionDescription| (at.partition, Cursor { offset: 0, recoveries: at.recoveries });
        let added: Vec<_> = partitions.iter().map(cursor).collect();
        // Notify the consumer first, so that its position includes these partitions before their first event.
        if self.source.messages.send(Ok(ReaderMessage::Starts(added.clone()))).await.is_err() {
            return false;
        }
        self.partition_count += added.len();
        self.read(added.into_iter().map(|(partition, cursor)| (partition, cursor, None)).collect(), false);
        true
    }
}
