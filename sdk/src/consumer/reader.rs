//! Reads one partition for a consumer.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    DecodeError,
    wire::{self, ErrorCode},
};
use bytes::Bytes;
use futures_util::future::{FutureExt, join};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep},
};

use super::{
    fetch_size::FetchSize,
    order::{Blocker, ReadOrder},
    position::Cursor,
};
use crate::{
    error::Error,
    event::{Event, Events, Origin},
    transport::{
        fetch::{fetch_bytes, offset_after, split_batches},
        router::Router,
    },
};

/// A partition at its end reports a new layout only when its long poll returns. Wait this long before asking it.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// State shared by the readers of one consumer.
pub(crate) struct Source {
    pub(crate) router: Arc<Router>,
    pub(crate) topic: Arc<str>,
    pub(crate) tenant: Arc<str>,
    /// Empty if the servers do not report one.
    pub(crate) topic_id: Bytes,
    /// Read the replica on this node.
    pub(crate) node: Option<u64>,
    pub(crate) first_fetch_size: FetchSize,
    pub(crate) wait_ms: u32,
    pub(crate) order: watch::Sender<ReadOrder>,
    pub(crate) messages: mpsc::Sender<Result<ReaderMessage, Error>>,
}

impl Source {
    async fn fetch(
        &self,
        partition: u32,
        cursor: Cursor,
        bytes_max: u32,
        wait_ms: u32,
    ) -> Result<(wire::Fetched, Bytes), Error> {
        let fetch = wire::Fetch {
            topic: self.topic.to_string(),
            partition,
            offset: cursor.offset,
            bytes_max,
            wait_ms,
            any_replica: self.node.is_some(),
            linearizable: false,
            topic_id: self.topic_id.clone(),
            recoveries: cursor.recoveries,
            jobs: Vec::new(),
            accepts_gaps: true,
        };
        fetch_bytes(&self.router, fetch, self.node).await
    }
}

/// A message from the readers to the consumer.
pub(crate) enum ReaderMessage {
    /// Events of one partition.
    Events(Vec<Chunk>),
    /// Where reading starts in partitions that were added, or whose log start has moved. Their events follow.
    Starts(Vec<(u32, Cursor)>),
}

/// The events of one batch, from offset `from` on.
#[derive(Debug)]
pub(crate) struct Chunk {
    origin: Origin,
    batch: arqon_proto::Batch,
    /// Decoded on first use, so that prefetched batches stay compressed.
    events: Option<Events>,
    from: u64,
    end: Option<u64>,
}

impl Chunk {
    pub(crate) fn next(&mut self) -> Result<Option<Event>, Error> {
        let from = self.from;
        let events = match &mut self.events {
            Some(events) => events,
            slot => {
                let events = Events::new(self.origin.clone(), &self.batch);
                let mut events = events.map_err(|source| bad_data(&self.origin, source))?;
                if let Some(end) = self.end {
                    events.end_at(end);
                }
                slot.insert(events)
            }
        };
        events.next(|offset| offset >= from).map_err(|source| bad_data(events.origin(), source))
    }
}

fn bad_data(origin: &Origin, source: DecodeError) -> Error {
    Error::BadData { server: format!("the leader of {}/{}", origin.topic, origin.partition), source }
}

/// Reads one partition, prefetching the next response while the consumer processes the current one.
pub(crate) struct Reader {
    source: Arc<Source>,
    partition: u32,
    fetch_size: FetchSize,
    recoveries: u32,
    next: u64,
    end: Option<u64>,
}

/// The decoded response to one fetch.
struct Answer {
    chunks: Vec<Chunk>,
    /// The offset after them.
    next: u64,
}

impl Reader {
    /// Reads from `cursor` on, up to the offset `end` if there is one.
    pub(crate) fn new(source: Arc<Source>, partition: u32, cursor: Cursor, end: Option<u64>) -> Self {
        let fetch_size = source.first_fetch_size;
        Self { source, partition, fetch_size, recoveries: cursor.recoveries, next: cursor.offset, end }
    }

    /// Runs until the end offset or a permanent error, which is first reported to the consumer.
    /// With `is_at_oldest`, the consumer has asked for the oldest retained events, and not for a particular offset.
    pub(crate) async fn run(mut self, is_at_oldest: bool) {
        let looked_up = self.next;
        let first = if is_at_oldest { self.fetch_oldest().await } else { None };
        if self.next != looked_up {
            let start = (self.partition, Cursor { offset: self.next, recoveries: self.recoveries });
            if self.source.messages.send(Ok(ReaderMessage::Starts(vec![start]))).await.is_err() {
                return;
            }
        }
        self.fetch_loop(first).await;
        self.source.order.send_modify(|order| order.end(self.partition));
    }

    /// The first fetch. Retention may have moved the log start since it was looked up.
    async fn fetch_oldest(&mut self) -> Option<Result<(wire::Fetched, Bytes), Error>> {
        loop {
            match self.fetch(self.wanted(self.next)?, 0).await {
                Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. })
                    if details.log_start > self.next =>
                {
                    self.next = details.log_start;
                    self.source.order.send_if_modified(|order| order.advance(self.partition, self.next));
                }
                answer => return Some(answer),
            }
        }
    }

    async fn fetch_loop(&mut self, mut fetched: Option<Result<(wire::Fetched, Bytes), Error>>) {
        // Do not long-poll on the first fetch: other readers may be waiting for this partition's layouts.
        let mut wait_ms = 0;
        while let Some(offset) = self.wanted(self.next) {
            let answer = match fetched.take() {
                Some(answer) => answer,
                None => self.fetch(offset, wait_ms).await,
            };
            wait_ms = self.source.wait_ms;
            // A pass may have removed an unread event in favour of one beyond the end.
            if let (Some(end), Ok((fetched, _))) = (&mut self.end, &answer) {
                *end = fetched.compacted_end.max(*end);
            }
            // Start the next fetch before decoding, to keep the server busy.
            let after = answer.as_ref().ok().and_then(|(_, payload)| offset_after(payload));
            if let (Some(after), Ok((fetched, _))) = (after, &answer) {
                self.fetch_size.record(Instant::now(), fetched.committed.saturating_sub(after));
            }
            let mut ahead = after.and_then(|after| self.wanted(after)).map(|after| self.fetch(after, wait_ms).boxed());
            let early = ahead.as_mut().and_then(|ahead| ahead.now_or_never());
            let answer = answer.and_then(|(fetched, payload)| self.read(&fetched, payload));
            let next = answer.as_ref().map_or(self.next, |answer| answer.next);
            let ends = answer.as_ref().is_err_and(|error| !error.is_transient());
            let delivered = self.deliver(answer);
            let (has_consumer, later) = match (ahead, early) {
                (Some(ahead), None) if !ends => join(delivered, ahead.map(Some)).await,
                (_, early) => (delivered.await, early),
            };
            if ends || !has_consumer {
                break;
            }
            fetched = later;
            self.next = next;
        }
    }

    /// `offset`, unless reading ends there.
    fn wanted(&self, offset: u64) -> Option<u64> {
        self.end.is_none_or(|end| offset < end).then_some(offset)
    }

    async fn fetch(&self, offset: u64, wait_ms: u32) -> Result<(wire::Fetched, Bytes), Error> {
        let cursor = Cursor { offset, recoveries: self.recoveries };
        self.source.fetch(self.partition, cursor, self.fetch_size.get(), wait_ms).await
    }

    /// Decodes a response into its events and the offset after them.
    fn read(&self, fetched: &wire::Fetched, payload: Bytes) -> Result<Answer, Error> {
        let source = &self.source;
        source.order.send_if_modified(|order| order.learn(self.partition, &fetched.layouts));
        let what = format!("fetch from {}/{}", source.topic, self.partition);
        let origin = Origin { topic: source.topic.clone(), tenant: source.tenant.clone(), partition: self.partition };
        let mut chunks = Vec::new();
        let mut next = self.next;
        for batch in split_batches(payload, &what)? {
            let base = batch.header.base_offset.0;
            let after = batch.header.next_offset().0;
            if base > next.max(fetched.compacted_end) {
                return Err(self.gap(next, base));
            }
            if after <= next {
                continue;
            }
            chunks.push(Chunk { origin: origin.clone(), batch, events: None, from: next, end: self.end });
            next = after;
        }
        Ok(Answer { chunks, next })
    }

    fn gap(&self, expected: u64, found: u64) -> Error {
        Error::Gap { topic: self.source.topic.to_string(), partition: self.partition, expected, found }
    }

    /// Delivers events as soon as ordering allows. Returns `false` if the consumer is gone.
    async fn deliver(&self, answer: Result<Answer, Error>) -> bool {
        let Answer { mut chunks, next } = match answer {
            Ok(answer) => answer,
            Err(error) => return self.source.messages.send(Err(error)).await.is_ok(),
        };
        while let Some(first) = chunks.first().map(|chunk| chunk.from) {
            // No chunk spans a mark, because a mark is a separate log entry.
            let mark = self.source.order.borrow().mark_after(self.partition, first);
            let ahead = chunks.iter().take_while(|chunk| mark.is_none_or(|mark| chunk.from < mark)).count();
            let later = chunks.split_off(ahead);
            self.wait_until_unblocked(first).await;
            if self.source.messages.send(Ok(ReaderMessage::Events(chunks))).await.is_err() {
                return false;
            }
            chunks = later;
            let next = chunks.first().map_or(next, |chunk| chunk.from);
            self.source.order.send_if_modified(|order| order.advance(self.partition, next));
        }
        true
    }

    /// Waits until the events from `offset` on may be delivered.
    async fn wait_until_unblocked(&self, offset: u64) {
        let mut order = self.source.order.subscribe();
        loop {
            let blocker = order.borrow_and_update().blocker(self.partition, offset);
            let Some(blocker) = blocker else { break };
            tracing::debug!(topic = %self.source.topic, partition = self.partition, offset, ?blocker, "waiting for other partitions to preserve key order");
            tokio::select! {
                _ = order.changed() => {}
                () = self.fetch_layouts(blocker) => {}
            }
        }
        self.source.order.send_if_modified(|order| {
            order.pass(self.partition, offset);
            false
        });
    }

    /// Fetches another partition's layouts directly, because its own reader may be in a long poll.
    async fn fetch_layouts(&self, blocker: Blocker) {
        let Blocker::UnknownMark { partition, next } = blocker else { return std::future::pending().await };
        sleep(RETRY_DELAY).await;
        // That partition's own reader reports any errors.
        if let Ok((fetched, _)) = self.source.fetch(partition, next, 1, 0).await {
            self.source.order.send_if_modified(|order| order.learn(partition, &fetched.layouts));
        }
    }
}
