//! Fetch requests, and parsing of the batches in their responses.

use arqon_proto::{Batch, Header, wire};
use bytes::Bytes;
use wire::frame::Body;

use super::router::{Router, Target};
use crate::error::Error;

/// The response to one fetch.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// Offset after the last record that can be read.
    pub committed: u64,
    /// The earliest retained offset.
    pub log_start: u64,
    /// Data batches in order; the first may begin before the offset asked for.
    pub batches: Vec<Batch>,
    /// Where a search for the results of `jobs` continues.
    pub next: u64,
}

pub(crate) async fn fetch_raw(router: &Router, fetch: wire::Fetch, node: Option<u64>) -> Result<Fetched, Error> {
    let what = format!("fetch from {}/{}", fetch.topic, fetch.partition);
    let (fetched, payload) = fetch_bytes(router, fetch, node).await?;
    let batches = split_batches(payload, &what)?;
    Ok(Fetched { committed: fetched.committed, log_start: fetched.log_start, batches, next: fetched.next })
}

/// Like [`fetch_raw`], without parsing the batches.
pub(crate) async fn fetch_bytes(
    router: &Router,
    mut fetch: wire::Fetch,
    node: Option<u64>,
) -> Result<(wire::Fetched, Bytes), Error> {
    let (target, any_replica) = read_target(&fetch.topic, fetch.partition, node, fetch.any_replica);
    fetch.any_replica = any_replica;
    let what = format!("fetch from {}/{}", fetch.topic, fetch.partition);
    let wait_ms = fetch.wait_ms;
    match router.request(&target, &Body::Fetch(fetch), &[], wait_ms, &what).await? {
        (Body::Fetched(fetched), payload) => Ok((fetched, payload)),
        _ => Err(Error::unexpected(&what)),
    }
}

/// Splits a response payload into batches and verifies their checksums.
pub(crate) fn split_batches(mut payload: Bytes, what: &str) -> Result<Vec<Batch>, Error> {
    let mut batches = Vec::new();
    while !payload.is_empty() {
        let batch = Batch::split_from(&mut payload)
            .map_err(|source| Error::BadData { server: format!("the response to {what}"), source })?;
        batches.push(batch);
    }
    Ok(batches)
}

/// The offset after the last batch, read from the headers only. `None` if they are malformed, which
/// [`split_batches`] reports.
pub(crate) fn offset_after(mut payload: &[u8]) -> Option<u64> {
    let mut after = None;
    while !payload.is_empty() {
        let header = Header::decode(payload).ok()?;
        payload = payload.get(header.batch_size()..)?;
        after = Some(header.next_offset().0);
    }
    after
}

/// The target and the `any_replica` flag of a read.
pub(crate) fn read_target(topic: &str, partition: u32, node: Option<u64>, any_replica: bool) -> (Target, bool) {
    let topic = topic.to_owned();
    match node {
        Some(node) => (Target::Node { topic, partition, node }, true),
        None if any_replica => (Target::Replica { topic, partition }, true),
        None => (Target::Leader { topic, partition }, false),
    }
}
