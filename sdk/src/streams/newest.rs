//! Finds where the newest recording of a stream starts.

use std::ops::Range;

use arqon_proto::{
    EventType,
    wire::{self, ErrorCode},
};

use super::RESUMED_HEADER;
use crate::{
    consumer::offsets::{ExpectedTopic, From, list_offsets},
    error::Error,
    event::{Event, Events, Origin},
    transport::{fetch::fetch_raw, router::Router},
};

/// The last event that has started the stream `id` in any of `partitions`, if one is retained.
pub(super) async fn newest_start(
    router: &Router,
    topic: &str,
    id: &str,
    partitions: &[u32],
) -> Result<Option<Event>, Error> {
    let mut starts = Vec::new();
    for &partition in partitions {
        let origin = Origin { topic: topic.into(), tenant: "".into(), partition };
        starts.extend(search_backwards(router, &origin, id).await?);
    }
    Ok(starts.into_iter().max_by_key(|start| start.time_ms))
}

async fn search_backwards(router: &Router, origin: &Origin, id: &str) -> Result<Option<Event>, Error> {
    let offset_at =
        |from: From| list_offsets(router, &origin.topic, origin.partition, from, None, ExpectedTopic::default());
    let mut log_start = offset_at(From::Earliest).await?;
    let mut end = offset_at(From::Latest).await?;
    let mut count: u64 = 64;
    while end > log_start {
        let from = end.saturating_sub(count).max(log_start);
        match last_start(router, origin, id, from..end).await {
            Ok(None) => (end, count) = (from, count.saturating_mul(2)),
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                log_start = offset_at(From::Earliest).await?.max(from + 1);
            }
            found => return found,
        }
    }
    Ok(None)
}

async fn last_start(router: &Router, origin: &Origin, id: &str, part: Range<u64>) -> Result<Option<Event>, Error> {
    let Origin { topic, partition, .. } = origin;
    let bad = |source| Error::BadData { server: format!("the leader of {topic}/{partition}"), source };
    let mut offset = part.start;
    let mut last = None;
    while offset < part.end {
        let fetch = wire::Fetch {
            topic: topic.to_string(),
            partition: *partition,
            offset,
            bytes_max: 1 << 20,
            ..Default::default()
        };
        let batches = fetch_raw(router, fetch, None).await?.batches;
        let Some(end) = batches.last().map(|batch| batch.header.next_offset().0) else { break };
        for batch in batches.iter() {
            let mut events = Events::new(origin.clone(), batch).map_err(bad)?;
            while let Some(event) = events.next(|offset| part.contains(&offset)).map_err(bad)? {
                let is_start = event.r#type == EventType::StreamStart && !event.headers.contains_key(RESUMED_HEADER);
                if is_start && event.key == id.as_bytes() {
                    last = Some(event);
                }
            }
        }
        offset = end;
    }
    Ok(last)
}
