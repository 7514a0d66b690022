//! Finds the last stored chunk of a stream, so that a writer can resume after it.

use arqon_proto::{Batch, EventType, wire};

use super::{NUMBER_HEADER, RESUMED_HEADER, producer_id};
use crate::{
    consumer::offsets::{ExpectedTopic, From, list_offsets},
    error::Error,
    event::{Event, Events, Origin},
    limits::STREAM_SEARCH_SIZE_MAX,
    transport::{fetch::fetch_raw, router::Router},
};

/// Returns the stream's partition, the end offset that was searched, and the next chunk number.
pub(super) async fn find_stream(
    router: &Router,
    topic: &str,
    id: &str,
    partitions: &[u32],
) -> Result<(u32, u64, u64), Error> {
    for &partition in partitions {
        let log_start = list_offsets(router, topic, partition, From::Earliest, None, ExpectedTopic::default()).await?;
        let end = list_offsets(router, topic, partition, From::Latest, None, ExpectedTopic::default()).await?;
        let mut before = end;
        let mut count = 64;
        let mut left = STREAM_SEARCH_SIZE_MAX;
        while before > log_start && left > 0 {
            let from = before.saturating_sub(count).max(log_start);
            let last = last_of_stream(router, topic, partition, id, from..before, &mut left).await?;
            if let Some(next) = next_number(id, last.as_ref())? {
                return Ok((partition, end, next));
            }
            (before, count) = (from, count * 2);
        }
    }
    let size = STREAM_SEARCH_SIZE_MAX >> 20;
    Err(Error::invalid(
        "stream",
        format!("{id:?} is not in the last {size} MiB of its partition of {topic}; start it with begin_stream"),
    ))
}

/// The last event of a stream in an offset range. Subtracts the bytes read from the budget `left`.
pub(super) async fn last_of_stream(
    router: &Router,
    topic: &str,
    partition: u32,
    id: &str,
    part: std::ops::Range<u64>,
    left: &mut usize,
) -> Result<Option<Event>, Error> {
    let origin = Origin { topic: topic.into(), tenant: "".into(), partition };
    let writer = producer_id(id);
    let mut offset = part.start;
    let mut last = None;
    while offset < part.end {
        let fetch =
            wire::Fetch { topic: topic.to_owned(), partition, offset, bytes_max: 1 << 20, ..Default::default() };
        let batches = fetch_raw(router, fetch, None).await?.batches;
        let Some(end) = batches.last().map(|batch| batch.header.next_offset().0) else { break };
        *left = left.saturating_sub(batches.iter().map(|batch| batch.header.batch_size()).sum());
        for batch in batches.iter().filter(|batch| batch.header.producer_id == writer) {
            last = last_event(&origin, batch, &part, id)?.or(last);
        }
        offset = end;
    }
    Ok(last)
}

/// The last event that shows the stream's progress. Resume markers do not count.
fn last_event(origin: &Origin, batch: &Batch, part: &std::ops::Range<u64>, id: &str) -> Result<Option<Event>, Error> {
    let bad =
        |source| Error::BadData { server: format!("the leader of {}/{}", origin.topic, origin.partition), source };
    let mut events = Events::new(origin.clone(), batch).map_err(bad)?;
    let mut last = None;
    while let Some(event) = events.next(|offset| part.contains(&offset)).map_err(bad)? {
        if event.key == id.as_bytes() && !event.headers.contains_key(RESUMED_HEADER) {
            last = Some(event);
        }
    }
    Ok(last)
}

/// The number after the last event of a stream; `None` where there is none.
///
/// # Errors
/// The stream has ended.
pub(super) fn next_number(id: &str, last: Option<&Event>) -> Result<Option<u64>, Error> {
    let Some(last) = last else { return Ok(None) };
    let number = last.headers.get(NUMBER_HEADER).and_then(|number| number.parse::<u64>().ok());
    match last.r#type {
        EventType::StreamEnd => {
            Err(Error::invalid("stream", format!("{id:?} has ended; restart it with begin_stream, or use another id")))
        }
        EventType::StreamChunk => Ok(number.map(|number| number + 1)),
        _ => Ok(Some(number.unwrap_or(0))),
    }
}
