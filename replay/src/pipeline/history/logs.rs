//! Finds the events of any topic by position and by cause, without a request for each.
//!
//! A topic is scanned once, from the oldest event that a look-up needs to its end. The scan keeps only the bounds of
//! each *block* of consecutive events, and the blocks in which each *bucket* of consecutive causes has effects. Look-ups
//! then fetch whole blocks, through a cache.
//!
//! A sample does not scan a long topic, and sends a request for each look-up instead. It sees no manual retries there.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use arqon_admin::{CLOCK_SKEW_MS, Error, stored_headers};
use arqon_proto::wire::{self, ErrorCode};
use arqon_proto::{Batch, DecodeError, TopicClass, decode_stamps, retried_run};
use arqon_sdk::{Client, Event, Start};
use bytes::Bytes;

use crate::pipeline::case::memory_size;

/// The most events in a block, and the offsets in a bucket.
const BLOCK_LENGTH: u64 = 256;
/// The size of a scan's fetches, each of which has whole blocks.
const FETCH_SIZE: usize = 1 << 20;
const CACHE_SIZE_MAX: usize = 64 << 20;
/// The most events of a topic that is scanned for a sample.
const SAMPLE_SCAN_COUNT_MAX: u64 = 10_000;

/// A block's partition and last offset.
type BlockId = (u32, u64);
type Block = Arc<[Stored]>;

/// An event, with what the log says about it.
#[derive(Clone)]
pub(super) struct Stored {
    pub event: Event,
    /// For the copy of a job that the broker writes when it is due: the job's original offset.
    pub rewritten_from: Option<u64>,
    /// For a manual retry: the offset of the run that it retries.
    pub retry_of: Option<u64>,
}

impl Stored {
    pub(super) fn is_first_run(&self) -> bool {
        self.rewritten_from.is_none() && self.retry_of.is_none()
    }

    /// Its live cause, and the original offset of that.
    fn cause(&self) -> Option<(&wire::Cause, u64)> {
        let cause =
            self.event.cause.as_deref().filter(|it| it.replay_id.is_empty() && self.rewritten_from.is_none())?;
        Some((cause, cause.first_offset.unwrap_or(cause.offset)))
    }
}

/// The index of one topic.
#[derive(Default)]
pub(super) struct Log {
    /// Empty if the topic does not exist.
    pub description: wire::TopicDescription,
    /// The groups that have results in the scanned part.
    pub groups: HashSet<String>,
    /// By partition. Empty if the topic is too long to scan.
    scanned: Vec<Range<u64>>,
    /// All events since this time have been scanned.
    since_ms: Option<u64>,
    /// The first offset and the size of each block.
    blocks: BTreeMap<BlockId, (u64, usize)>,
    /// By the cause's topic, and then by its partition and bucket.
    effects: HashMap<String, HashMap<(u32, u64), Vec<BlockId>>>,
    /// The offset of the retry of each run that has one.
    retries: HashMap<(u32, u64), u64>,
}

impl Log {
    pub(super) fn is_queue(&self) -> bool {
        self.description.class == TopicClass::Jobs.name()
    }

    /// The offsets of a job and of its manual retries, oldest first.
    pub(super) fn runs_of(&self, job: &Event) -> Vec<u64> {
        std::iter::successors(Some(job.offset), |run| self.retries.get(&(job.partition, *run)).copied()).collect()
    }

    fn is_too_long(&self) -> bool {
        self.scanned.len() < self.description.partitions.len()
    }

    fn request(&self, partition: u32, offset: u64, size: usize) -> wire::Fetch {
        wire::Fetch {
            topic: self.description.topic.clone(),
            partition,
            offset,
            bytes_max: size as u32,
            // Otherwise a new leader's empty response could pass for the end.
            linearizable: true,
            topic_id: self.description.topic_id.clone(),
            recoveries: self.description.partitions.get(partition as usize).map_or(0, |it| it.recoveries),
            accepts_gaps: true,
            ..Default::default()
        }
    }

    /// The first results of `job`, for which the broker searches.
    async fn search(&self, client: &Client, job: &Event) -> Result<Vec<Stored>, Error> {
        let since = Start::Time(job.time_ms.saturating_sub(CLOCK_SKEW_MS));
        let mut offset = client.list_offsets(&self.description.topic, job.partition, since).await?;
        loop {
            let fetch = wire::Fetch { jobs: vec![job.offset], ..self.request(job.partition, offset, FETCH_SIZE) };
            let fetched = client.fetch_raw(fetch).await?;
            let mut found =
                self.decode(client, job.partition, &fetched.batches, offset..u64::MAX).map_err(Error::failed)?;
            found.retain(|it| it.cause().is_some_and(|(cause, at)| *cause.topic == *job.topic && at == job.offset));
            if !found.is_empty() || fetched.next >= fetched.committed || fetched.next <= offset {
                return Ok(found);
            }
            offset = fetched.next;
        }
    }

    /// The next of the retained events at `offsets`, which it advances. Empty at the end.
    async fn fetch(
        &self,
        client: &Client,
        partition: u32,
        offsets: &mut Range<u64>,
        size: usize,
    ) -> Result<Vec<Stored>, Error> {
        while !offsets.is_empty() {
            let batches = match client.fetch_raw(self.request(partition, offsets.start, size)).await {
                Err(arqon_sdk::Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. })
                    if details.log_start > offsets.start =>
                {
                    offsets.start = details.log_start;
                    continue;
                }
                fetched => fetched?.batches,
            };
            let events = self.decode(client, partition, &batches, offsets.clone());
            let events = events.map_err(|error| Error::failed(error).at(&self.description.topic))?;
            offsets.start = events.last().map_or(offsets.end, |last| last.event.offset + 1);
            return Ok(events);
        }
        Ok(Vec::new())
    }

    fn decode(
        &self,
        client: &Client,
        partition: u32,
        batches: &[Batch],
        offsets: Range<u64>,
    ) -> Result<Vec<Stored>, DecodeError> {
        let topic = &self.description.topic;
        let mut events = Vec::new();
        for batch in batches.iter().take_while(|batch| batch.header.base_offset.0 < offsets.end) {
            let stamps = if self.is_queue() { decode_stamps(&batch.stamps, batch.header.record_count)? } else { None };
            for event in client.decode_batch(topic, partition, batch, offsets.clone())? {
                let options = stamps.as_ref().and_then(|it| it.at(event.offset - batch.header.base_offset.0)?.job);
                let rewritten_from = options.and_then(|options| options.origin.as_ref()).map(|origin| origin.first);
                let retried = options.and_then(|_| retried_run(topic, stored_headers(&event)));
                let retry_of = retried.filter(|run| run.0 == partition && run.1 < event.offset).map(|run| run.1);
                events.push(Stored { event, rewritten_from, retry_of });
            }
        }
        Ok(events)
    }

    /// Extends the scanned part of a partition to this offset.
    async fn scan_to(&mut self, client: &Client, partition: u32, offset: u64) -> Result<(), Error> {
        let Some(Range { start, end }) = self.scanned.get(partition as usize).cloned() else { return Ok(()) };
        let mut offsets = if offset < start { offset..start } else { end..offset };
        while !offsets.is_empty() {
            let events = self.fetch(client, partition, &mut offsets, FETCH_SIZE).await?;
            self.index(&events);
        }
        self.scanned[partition as usize] = start.min(offset)..end.max(offset);
        Ok(())
    }

    /// Extends the scanned part of each partition to this point.
    async fn scan_all_to(&mut self, client: &Client, point: Start) -> Result<(), Error> {
        for partition in 0..self.scanned.len() as u32 {
            let offset = client.list_offsets(&self.description.topic, partition, point).await?;
            self.scan_to(client, partition, offset).await?;
        }
        Ok(())
    }

    /// Divides consecutive events into blocks.
    fn index(&mut self, events: &[Stored]) {
        for events in events.chunks(BLOCK_LENGTH as usize) {
            let last = &events[events.len() - 1].event;
            let block = (last.partition, last.offset);
            let size = events.iter().map(|stored| memory_size(&stored.event)).sum();
            self.blocks.insert(block, (events[0].event.offset, size));
            events.iter().for_each(|stored| self.add(stored, block));
        }
    }

    fn add(&mut self, stored: &Stored, block: BlockId) {
        if let Some(run) = stored.retry_of.filter(|_| stored.rewritten_from.is_none()) {
            // A second retry of the same run is a duplicate.
            let retry = self.retries.entry((block.0, run)).or_insert(u64::MAX);
            *retry = stored.event.offset.min(*retry);
        }
        let Some((cause, offset)) = stored.cause() else { return };
        self.groups.insert(cause.group.clone());
        let buckets = self.effects.entry(cause.topic.clone()).or_default();
        let blocks = buckets.entry((cause.partition, offset / BLOCK_LENGTH)).or_default();
        if blocks.last() != Some(&block) {
            blocks.push(block);
        }
    }

    /// The blocks that may have an event with this cause.
    fn blocks_with_effects(&self, topic: &str, partition: u32, offset: u64) -> Vec<BlockId> {
        let blocks = self.effects.get(topic).and_then(|buckets| buckets.get(&(partition, offset / BLOCK_LENGTH)));
        blocks.cloned().unwrap_or_default()
    }
}

/// The topics that have been read.
pub(super) struct Logs {
    pub client: Client,
    by_topic: HashMap<String, Log>,
    cache: HashMap<(String, BlockId), Block>,
    /// The cached blocks with their sizes, oldest first. Cases are read in the order of their times.
    loaded: VecDeque<((String, BlockId), usize)>,
    cache_size: usize,
    is_sample: bool,
}

impl Logs {
    pub(super) fn new(client: Client, is_sample: bool) -> Self {
        Self {
            client,
            by_topic: HashMap::new(),
            cache: HashMap::new(),
            loaded: VecDeque::new(),
            cache_size: 0,
            is_sample,
        }
    }

    pub(super) async fn log(&mut self, topic: &str) -> Result<&mut Log, Error> {
        if !self.by_topic.contains_key(topic) {
            let log = Box::pin(self.open(topic)).await?;
            self.by_topic.insert(topic.to_owned(), log);
        }
        Ok(self.by_topic.get_mut(topic).expect("it was inserted above"))
    }

    async fn open(&self, topic: &str) -> Result<Log, Error> {
        let description = match self.client.describe_topic(topic).await {
            Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => return Ok(Log::default()),
            described => described?,
        };
        let mut scanned = Vec::new();
        let mut count = 0;
        for partition in 0..description.partitions.len() as u32 {
            let end = self.client.list_offsets(topic, partition, Start::Latest).await?;
            scanned.push(end..end);
            if self.is_sample {
                count += end.saturating_sub(self.client.list_offsets(topic, partition, Start::Earliest).await?);
            }
        }
        if count > SAMPLE_SCAN_COUNT_MAX {
            scanned.clear();
        }
        Ok(Log { description, scanned, ..Log::default() })
    }

    /// Scans what has been written since each topic was last scanned.
    pub(super) async fn catch_up(&mut self) -> Result<(), Error> {
        for log in self.by_topic.values_mut() {
            log.scan_all_to(&self.client, Start::Latest).await?;
        }
        Ok(())
    }

    /// The event at this position, if it is retained.
    pub(super) async fn at(&mut self, topic: &str, partition: u32, offset: u64) -> Result<Option<Stored>, Error> {
        self.first_in(topic, partition, offset..offset.saturating_add(1)).await
    }

    /// The first retained event at `offsets`.
    pub(super) async fn first_in(
        &mut self,
        topic: &str,
        partition: u32,
        mut offsets: Range<u64>,
    ) -> Result<Option<Stored>, Error> {
        let client = self.client.clone();
        let log = self.log(topic).await?;
        if log.is_too_long() {
            return Ok(Box::pin(log.fetch(&client, partition, &mut offsets, 1)).await?.into_iter().next());
        }
        if log.scanned.get(partition as usize).is_some_and(|scanned| offsets.start < scanned.start) {
            Box::pin(log.scan_to(&client, partition, offsets.start.saturating_sub(BLOCK_LENGTH))).await?;
        }
        while !offsets.is_empty() {
            let next = self.by_topic[topic].blocks.range((partition, offsets.start)..=(partition, u64::MAX)).next();
            let Some((&id, _)) = next else { break };
            let block = self.block(topic, id).await?;
            if let Some(stored) = block.iter().find(|stored| stored.event.offset >= offsets.start) {
                return Ok((stored.event.offset < offsets.end).then(|| stored.clone()));
            }
            offsets.start = id.1 + 1;
        }
        Ok(None)
    }

    /// The live events in `topic` whose cause is `source`.
    pub(super) async fn caused_by(&mut self, topic: &str, source: &Event) -> Result<Vec<Event>, Error> {
        self.log(&source.topic).await?;
        let client = self.client.clone();
        let log = self.log(topic).await?;
        let needed_ms = source.time_ms.saturating_sub(CLOCK_SKEW_MS);
        if log.since_ms.is_none_or(|since_ms| needed_ms < since_ms) {
            // With a margin, because causes are only roughly in order.
            let since_ms = needed_ms.saturating_sub(CLOCK_SKEW_MS);
            Box::pin(log.scan_all_to(&client, Start::Time(since_ms))).await?;
            log.since_ms = Some(since_ms);
        }
        let blocks = log.blocks_with_effects(&source.topic, source.partition, source.offset);
        let mut found = if log.is_too_long() { Box::pin(log.search(&client, source)).await? } else { Vec::new() };
        for id in blocks {
            let is_effect =
                |(cause, at): (&wire::Cause, u64)| cause.partition == source.partition && at == source.offset;
            found.extend(self.block(topic, id).await?.iter().filter(|it| it.cause().is_some_and(is_effect)).cloned());
        }
        let source_topic = &self.by_topic[&*source.topic].description;
        found.retain(|it| it.cause().is_some_and(|(cause, _)| source_topic.is_named_by(&cause.topic, &cause.topic_id)));
        Ok(found.into_iter().map(|stored| stored.event).collect())
    }

    async fn block(&mut self, topic: &str, id @ (partition, last): BlockId) -> Result<Block, Error> {
        let key = (topic.to_owned(), id);
        if let Some(block) = self.cache.get(&key) {
            return Ok(block.clone());
        }
        let log = &self.by_topic[topic];
        let (first, size) = log.blocks[&id];
        let mut offsets = first..last + 1;
        let mut events = Vec::new();
        while !offsets.is_empty() {
            events.extend(Box::pin(log.fetch(&self.client, partition, &mut offsets, size.min(FETCH_SIZE))).await?);
        }
        for Stored { event, .. } in &mut events {
            // A slice would keep its whole batch in memory.
            event.payload = Bytes::copy_from_slice(&event.payload);
            event.key = Bytes::copy_from_slice(&event.key);
        }
        self.cache_size += size;
        while self.cache_size > CACHE_SIZE_MAX
            && let Some((oldest, size)) = self.loaded.pop_front()
        {
            self.cache.remove(&oldest);
            self.cache_size -= size;
        }
        self.loaded.push_back((key.clone(), size));
        Ok(self.cache.entry(key).or_insert(events.into()).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(offset: u64) -> Stored {
        Stored { event: Event { offset, ..Event::default() }, rewritten_from: None, retry_of: None }
    }

    #[test]
    fn a_late_result_adds_its_block_only_to_the_bucket_of_its_job() {
        let mut results = Vec::from_iter((0..1_000).map(stored));
        for Stored { event, .. } in &mut results {
            let first_offset = (event.offset == 999).then_some(3);
            let cause =
                wire::Cause { topic: "a.jobs".into(), offset: event.offset, first_offset, ..Default::default() };
            event.cause = Some(Box::new(cause));
        }
        let mut log = Log::default();
        log.index(&results);
        assert_eq!(log.blocks_with_effects("a.jobs", 0, 3), [(0, 255), (0, 999)]);
        assert_eq!(log.blocks_with_effects("a.jobs", 0, 300), [(0, 511)]);
        assert!(log.blocks_with_effects("a.jobs", 1, 3).is_empty());
    }

    #[test]
    fn a_duplicate_retry_is_no_run_whichever_is_scanned_first() {
        let retry = |offset, run| Stored { retry_of: Some(run), ..stored(offset) };
        let mut log = Log::default();
        log.index(&[retry(3, 0), retry(4, 1)]);
        log.index(&[stored(0), retry(1, 0), retry(2, 0)]);
        assert_eq!(log.runs_of(&stored(0).event), [0, 1, 4]);
    }
}
