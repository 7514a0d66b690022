//! Publishes a tombstone by hand.

use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Error, NewEvent, ProducerOptions, Receipt};

/// Publishes `tombstone` wherever its key is. Returns at least one receipt, and a warning if the key may remain.
///
/// # Errors
/// As [`Client::delete_key`].
pub async fn publish(
    client: &Client,
    topic: &str,
    tombstone: NewEvent,
) -> Result<(Vec<Receipt>, Option<String>), Error> {
    let warning = if client.describe_topic(topic).await?.compaction.is_none() {
        format!("{topic} is not compacted, so the tombstone erases nothing; the key's events stay until they expire")
    } else {
        match client.delete_key(topic, tombstone.clone()).await {
            Err(error) if error.code() == Some(ErrorCode::AuthorizationDenied) => format!(
                "it is unknown whether the key is deleted: a Kafka producer may have put it in another partition, and \
                 finding it needs the permission read:{topic}"
            ),
            deleted => return Ok((deleted?, None)),
        }
    };
    let receipt = client.producer(topic, ProducerOptions::default()).await?.publish(tombstone).await?;
    Ok((vec![receipt], Some(warning)))
}
