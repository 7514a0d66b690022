//! Reads the streams of a topic, or one of them.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use arqon_proto::{EventType, wire::ErrorCode};
use bytes::Bytes;

use super::{
    ERROR_HEADER, NUMBER_HEADER, PREFIX, RESUMED_HEADER, candidate_partitions, check, check_topic, newest::newest_start,
};
use crate::{
    consumer::{
        Consumer, ConsumerOptions,
        offsets::{ExpectedTopic, From, list_offsets},
        position::Cursor,
    },
    error::Error,
    event::Event,
    limits::STREAM_COUNT_MAX,
    transport::router::Router,
};

/// What a [`StreamReader`] reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamReaderOptions {
    /// One stream, by its id; all of the topic when `None`.
    pub stream: Option<String>,
    /// Where to start in each partition. The reader joins streams that started earlier midway.
    ///
    /// With `stream`, the default is the start of its newest recording, and `From::Time(0)` selects its oldest.
    pub from: From,
    /// Stop at the end offsets that the topic had when the reader started.
    pub stop_at_end: bool,
}

/// An item from a [`StreamReader`]. Each stream yields a start, then chunks and gaps in number order, then an end.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamItem {
    /// A stream starts, or the reader sees it for the first time.
    Start {
        /// Its id.
        stream: String,
        /// Schema of its chunks, or empty.
        schema: String,
        /// The headers set by the writer.
        headers: HashMap<String, String>,
    },
    /// Content.
    Chunk {
        /// Id of the stream.
        stream: String,
        /// The chunk number, starting at 0.
        number: u64,
        /// The content.
        payload: Bytes,
        /// Append time in ms since the Unix epoch.
        time_ms: u64,
    },
    /// Missing chunks: deleted before they were read, or never written.
    Gap {
        /// Id of the stream.
        stream: String,
        /// Number of the first one that is missing.
        from: u64,
        /// Number after the last one that is missing.
        to: u64,
    },
    /// The stream is over.
    End {
        /// Its id.
        stream: String,
        /// Total number of chunks, including those in gaps.
        count: u64,
        /// Why it ended early: the writer aborted, or another writer restarted the stream.
        error: Option<String>,
    },
}

/// Reads one or all streams of a topic. Streams in the same partition are interleaved in write order.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{StreamItem, StreamReaderOptions};
/// let options = StreamReaderOptions { stream: Some("microphone-1".to_owned()), ..Default::default() };
/// let mut reader = client.stream_reader("lab.streams", options).await?;
/// while let Some(item) = reader.next().await? {
///     match item {
///         StreamItem::Chunk { number, payload, .. } => println!("{number}: {} bytes", payload.len()),
///         StreamItem::Gap { from, to, .. } => println!("{} chunks are missing", to - from),
///         other => println!("{other:?}"),
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct StreamReader {
    router: Arc<Router>,
    options: StreamReaderOptions,
    consumer: Consumer,
    streams: Streams,
    ready: VecDeque<StreamItem>,
    is_over: bool,
}

impl StreamReader {
    pub(crate) async fn open(router: Arc<Router>, topic: &str, options: StreamReaderOptions) -> Result<Self, Error> {
        let description = router.describe_topic(topic).await?;
        let mut from = options.from;
        let partitions = match &options.stream {
            Some(id) => {
                check(&description, id)?;
                let mut partitions = candidate_partitions(&description, id);
                if from == From::Earliest
                    && let Some(start) = newest_start(&router, topic, id, &partitions).await?
                {
                    (partitions, from) = (vec![start.partition], From::Offset(start.offset));
                }
                Some(partitions)
            }
            None => {
                check_topic(&description)?;
                None
            }
        };
        let reads = ConsumerOptions { partitions, from, stop_at_end: options.stop_at_end, ..Default::default() };
        let consumer = Consumer::open(router.clone(), topic, reads).await?;
        Ok(Self { router, options, consumer, streams: Streams::default(), ready: VecDeque::new(), is_over: false })
    }

    /// Returns the next item. Returns `None` after the end of the selected stream, or with `stop_at_end` at the end of
    /// the topic. A stream whose writer died never ends, so apply your own timeout. Cancel-safe.
    ///
    /// # Errors
    /// Same as [`Consumer::next`], except that deleted records are reported as a gap.
    pub async fn next(&mut self) -> Result<Option<StreamItem>, Error> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                self.is_over =
                    self.options.stream.is_some() && self.ready.is_empty() && matches!(item, StreamItem::End { .. });
                return Ok(Some(item));
            }
            if self.is_over {
                return Ok(None);
            }
            match self.consumer.next().await {
                Ok(Some(event)) => {
                    let is_wanted = self.options.stream.as_ref().is_none_or(|id| event.key == id.as_bytes());
                    if is_wanted {
                        self.ready.extend(self.streams.on_event(event));
                    }
                }
                Ok(None) => return Ok(None),
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => self.resume_at_log_start().await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Reopens the consumer after the deleted records.
    async fn resume_at_log_start(&mut self) -> Result<(), Error> {
        let mut position = self.consumer.position().clone();
        let mut partitions = Vec::new();
        for partition in 0..position.partition_count() as u32 {
            let Some(cursor) = position.cursor(partition) else { continue };
            let log_start =
                list_offsets(&self.router, position.topic(), partition, From::Earliest, None, ExpectedTopic::default())
                    .await?;
            position.set(partition, Cursor { offset: cursor.offset.max(log_start), ..cursor });
            partitions.push(partition);
        }
        let partitions = self.options.stream.is_some().then_some(partitions);
        let reads = ConsumerOptions { partitions, stop_at_end: self.options.stop_at_end, ..Default::default() };
        self.consumer = Consumer::resume(self.router.clone(), &position, reads).await?;
        Ok(())
    }
}

/// The streams that have begun and not ended, and the number of the next chunk of each.
#[derive(Debug, Default)]
struct Streams {
    next: HashMap<String, u64>,
}

impl Streams {
    /// Converts one event of a streams topic into items.
    fn on_event(&mut self, event: Event) -> Vec<StreamItem> {
        let Ok(stream) = String::from_utf8(event.key.to_vec()) else { return Vec::new() };
        let number = event.headers.get(NUMBER_HEADER).and_then(|number| number.parse::<u64>().ok());
        let known = self.next.get(&stream).copied();
        let mut out = Vec::new();
        let is_new = event.r#type == EventType::StreamStart && !event.headers.contains_key(RESUMED_HEADER);
        match (event.r#type, number) {
            (EventType::StreamStart, _) => {}
            (EventType::StreamChunk | EventType::StreamEnd, Some(number)) if number >= known.unwrap_or(0) => {}
            // No writer of this library produces such an event.
            _ => {
                tracing::warn!(topic = %event.topic, offset = event.offset, stream, "skipping an event that is not part of a stream");
                return out;
            }
        }
        if let Some(count) = known.filter(|_| is_new) {
            let error = Some("another writer restarted the stream".to_owned());
            out.push(StreamItem::End { stream: stream.clone(), count, error });
        }
        if known.is_none() || is_new {
            let own = event.headers.iter().filter(|(name, _)| !name.starts_with(PREFIX));
            let headers = own.map(|(name, value)| (name.clone(), value.clone())).collect();
            out.push(StreamItem::Start { stream: stream.clone(), schema: event.schema.to_string(), headers });
        }
        let next = if is_new { 0 } else { known.unwrap_or(0) };
        let number = if event.r#type == EventType::StreamStart { next } else { number.unwrap_or(next) };
        if number > next {
            out.push(StreamItem::Gap { stream: stream.clone(), from: next, to: number });
        }
        match event.r#type {
            EventType::StreamEnd => {
                self.next.remove(&stream);
                out.push(StreamItem::End { stream, count: number, error: event.headers.get(ERROR_HEADER).cloned() });
            }
            EventType::StreamChunk => {
                self.remember(&stream, number + 1);
                out.push(StreamItem::Chunk { stream, number, payload: event.payload, time_ms: event.time_ms });
            }
            _ => self.remember(&stream, next),
        }
        out
    }

    fn remember(&mut self, stream: &str, next: u64) {
        if let Some(known) = self.next.get_mut(stream) {
            *known = next;
            return;
        }
        // Streams whose writers died are never removed. An evicted stream that continues starts again, with a gap.
        if self.next.len() >= STREAM_COUNT_MAX
            && let Some(forgotten) = self.next.keys().next().cloned()
        {
            self.next.remove(&forgotten);
        }
        self.next.insert(stream.to_owned(), next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(event_type: EventType, headers: &[(&str, &str)]) -> Event {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Event { key: "m".into(), r#type: event_type, headers, ..Default::default() }
    }

    /// The items that a reader yields for `events`, in short form.
    fn summarize(events: &[Event]) -> Vec<String> {
        let mut streams = Streams::default();
        let items = events.iter().flat_map(|event| streams.on_event(event.clone()));
        let short = |item| match item {
            StreamItem::Start { .. } => "start".to_owned(),
            StreamItem::Chunk { number, .. } => number.to_string(),
            StreamItem::Gap { from, to, .. } => format!("{from}..{to}"),
            StreamItem::End { count, error, .. } => {
                format!("end {count} {}", error.unwrap_or_default()).trim().to_owned()
            }
        };
        items.map(short).collect()
    }

    #[test]
    fn missing_chunks_are_reported_as_gaps() {
        let stream_start = EventType::StreamStart;
        let stream_chunk = EventType::StreamChunk;
        let stream_end = EventType::StreamEnd;
        let start = event(stream_start, &[]);
        let resumed = event(stream_start, &[(RESUMED_HEADER, "1")]);
        let chunk = |number: &str| event(stream_chunk, &[(NUMBER_HEADER, number)]);
        let end = |count: &str| event(stream_end, &[(NUMBER_HEADER, count)]);
        let cases: [(&[Event], &[&str]); 7] = [
            (&[start.clone(), chunk("0"), chunk("1"), end("2")], &["start", "0", "1", "end 2"]),
            (&[chunk("7"), chunk("8")], &["start", "0..7", "7", "8"]),
            (&[start.clone(), chunk("0"), resumed.clone(), chunk("1")], &["start", "0", "1"]),
            (
                &[start.clone(), chunk("0"), resumed, chunk("5"), end("9")],
                &["start", "0", "1..5", "5", "6..9", "end 9"],
            ),
            (
                &[start.clone(), chunk("0"), start.clone(), chunk("0")],
                &["start", "0", "end 1 another writer restarted the stream", "start", "0"],
            ),
            (
                &[start.clone(), chunk("4"), chunk("4"), chunk("x"), event(EventType::Event, &[])],
                &["start", "0..4", "4"],
            ),
            (&[end("3")], &["start", "0..3", "end 3"]),
        ];
        for (events, expected) in cases {
            assert_eq!(summarize(events), expected);
        }
        let aborted = event(stream_end, &[(NUMBER_HEADER, "0"), (ERROR_HEADER, "no power")]);
        assert_eq!(summarize(&[start, aborted]), ["start", "end 0 no power"]);
    }
}
