//! Deletes a key from whichever partitions have it.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use arqon_proto::wire::ErrorCode;
use tokio::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::Client;
use crate::{
    consumer::{Consumer, ConsumerOptions, position::Position},
    error::Error,
    event::{Event, NewEvent},
    producer::{DeleteMisplaced, Producer, ProducerOptions, delivery::Receipt},
    session::Session,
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
            let visit = |event: &Event| {
                if event.key == tombstone.key {
                    partitions.insert(Some(event.partition));
                }
            };
            read_to_end(&self.session, topic, None, visit).await?;
        }
        if partitions.is_empty() {
            partitions.insert(None);
        }
        let mut receipts = Vec::new();
        for partition in partitions {
            let producer =
                self.session.producer(topic, ProducerOptions { partition, ..Default::default() }, false).await?;
            receipts.push(producer.publish(tombstone.clone()).await?);
        }
        Ok(receipts)
    }
}

/// What a producer of `topic` calls before it sends a tombstone.
pub(super) fn delete_misplaced(session: Session, topic: &str) -> DeleteMisplaced {
    let keys = Arc::new(Mutex::new(MisplacedKeys {
        session,
        topic: topic.to_owned(),
        position: None,
        values: BTreeSet::new(),
        producers: BTreeMap::new(),
    }));
    Arc::new(move |tombstone| {
        let keys = keys.clone();
        Box::pin(async move { keys.lock().await.delete(tombstone).await })
    })
}

/// The keys of a compacted topic that are outside the partitioner's partition. The topic is read only once.
struct MisplacedKeys {
    session: Session,
    topic: String,
    /// The end of the last complete read.
    position: Option<Position>,
    /// The key's hash and the partition of each value that no tombstone has followed.
    values: BTreeSet<(u64, u32)>,
    producers: BTreeMap<u32, Producer>,
}

impl MisplacedKeys {
    async fn delete(&mut self, tombstone: NewEvent) -> Result<(), Error> {
        // Retention, a restore or a re-creation of the topic may have invalidated the position.
        if self.position.is_none() || self.catch_up().await.is_err() {
            self.values.clear();
            self.catch_up().await?;
        }
        let hash = xxh3_64(&tombstone.key);
        let partitions: Vec<u32> = self.values.range((hash, 0)..=(hash, u32::MAX)).map(|value| value.1).collect();
        for partition in partitions {
            let producer = match self.producers.entry(partition) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let options = ProducerOptions { partition: Some(partition), ..Default::default() };
                    new.insert(self.session.producer(&self.topic, options, false).await?)
                }
            };
            producer.publish(tombstone.clone()).await?;
        }
        Ok(())
    }

    /// Reads the events after `position`, which is `None` after a failure.
    async fn catch_up(&mut self) -> Result<(), Error> {
        let from = self.position.take();
        let description = self.session.router.describe_topic(&self.topic).await?;
        let partitioner = description.partitioner();
        let partition_count = description.key_partition_count();
        let values = &mut self.values;
        let visit = |event: &Event| {
            let value = (xxh3_64(&event.key), event.partition);
            if event.is_tombstone() {
                values.remove(&value);
            } else if partitioner.partition_of(&event.key, partition_count) != event.partition {
                values.insert(value);
            }
        };
        self.position = Some(read_to_end(&self.session, &self.topic, from, visit).await?);
        Ok(())
    }
}

/// Visits the events after `from`, or all, and returns their end.
async fn read_to_end(
    session: &Session,
    topic: &str,
    from: Option<Position>,
    mut visit: impl FnMut(&Event) + Send,
) -> Result<Position, Error> {
    let router = session.router.clone();
    let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    let opened = match &from {
        Some(position) => Consumer::resume(router, position, options).await,
        None => Consumer::open(router, topic, options).await,
    };
    let mut events = opened.map_err(explain_denial)?;
    while let Some(event) = events.next().await.map_err(explain_denial)? {
        visit(&event);
    }
    Ok(events.position().clone())
}

fn explain_denial(mut error: Error) -> Error {
    if let Error::Server { code: ErrorCode::AuthorizationDenied, message, .. } = &mut error {
        message
            .push_str("; a tombstone must find its key, which Kafka producers may put in any partition of this topic");
    }
    error
}
