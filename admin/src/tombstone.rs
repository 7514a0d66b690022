//! Publishes a tombstone by hand.

use arqon_sdk::{Client, Error, NewEvent, ProducerOptions, Receipt};

/// Publishes `tombstone` wherever its key is. Returns at least one receipt, and a warning if the topic is not compacted.
///
/// # Errors
/// As [`Client::delete_key`].
pub async fn publish(
    client: &Client,
    topic: &str,
    tombstone: NewEvent,
) -> Result<(Vec<Receipt>, Option<String>), Error> {
    if client.describe_topic(topic).await?.compaction.is_some() {
        return Ok((client.delete_key(topic, tombstone).await?, None));
    }
    let receipt = client.producer(topic, ProducerOptions::default()).await?.publish(tombstone).await?;
    let warning =
        format!("{topic} is not compacted, so the tombstone erases nothing; the key's events stay until they expire");
    Ok((vec![receipt], Some(warning)))
}
