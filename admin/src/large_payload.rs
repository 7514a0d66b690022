//! Reads large payloads whose artifact may be packed, so that its size and digest are not those of the payload.

use arqon_sdk::{Client, Error, Event, Packed};
use bytes::Bytes;
use tokio::task::spawn_blocking;

/// Whether the event references a packed artifact. It downloads only the first chunk.
///
/// # Errors
/// The artifact cannot be read.
pub async fn is_packed(client: &Client, event: &Event) -> Result<bool, Error> {
    let Some(name) = event.payload_reference() else { return Ok(false) };
    let first = client.artifact_reader(&name.parse()?).await?.next().await?;
    Ok(first.is_some_and(|chunk| Packed::has_magic(&chunk)))
}

/// The payload that [`Client::resolve_payload`] gives, or `None` if that has more than `size_max` bytes. It writes the
/// JSON of a packed one on a blocking thread.
///
/// # Errors
/// The artifact cannot be read.
pub async fn payload_within(client: &Client, event: &Event, size_max: u64) -> Result<Option<Bytes>, Error> {
    let event = client.resolve_packed_payload(event.clone()).await?;
    let Some(packed) = event.packed_payload() else {
        return Ok(Some(event.payload).filter(|payload| payload.len() as u64 <= size_max));
    };
    spawn_blocking(move || packed.to_json(size_max as usize).map(Bytes::from)).await.map_err(|_| Error::Closed)
}
