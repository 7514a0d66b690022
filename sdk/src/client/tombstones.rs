//! Deletes a key from whichever partitions have it.

use std::collections::BTreeSet;

use super::Client;
use crate::{
    consumer::ConsumerOptions,
    error::Error,
    event::NewEvent,
    producer::{ProducerOptions, delivery::Receipt},
};

impl Client {
    /// Publishes a [`NewEvent::tombstone`] to each partition of a compacted topic that has its key, or else to the
    /// partitioner's choice. Returns at least one receipt.
    ///
    /// A key may be in any partition of a topic that a Kafka client has created, so this first reads all of that.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the topic is not compacted, or the errors of reading and publishing. Safe to call again.
    pub async fn delete_key(&self, topic: &str, tombstone: NewEvent) -> Result<Vec<Receipt>, Error> {
        if !tombstone.is_tombstone() {
            return Err(Error::invalid("tombstone", "is an ordinary event; create it with NewEvent::tombstone"));
        }
        let description = self.describe_topic(topic).await?;
        if description.compaction.is_none() {
            return Err(Error::invalid("topic", format!("{topic} is not compacted, so a tombstone erases nothing")));
        }
        // Writing to all partitions would be wrong: a reader could meet such a tombstone after a later value of the key.
        let mut partitions = BTreeSet::new();
        if description.may_have_misplaced_keys() {
            let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
            let mut events = self.consumer(topic, options).await?.with_payload_references();
            while let Some(event) = events.next().await? {
                if event.key == tombstone.key {
                    partitions.insert(Some(event.partition));
                }
            }
        }
        if partitions.is_empty() {
            partitions.insert(None);
        }
        let mut receipts = Vec::new();
        for partition in partitions {
            let producer = self.producer(topic, ProducerOptions { partition, ..Default::default() }).await?;
            receipts.push(producer.publish(tombstone.clone()).await?);
        }
        Ok(receipts)
    }
}
