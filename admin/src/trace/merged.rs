//! Reads many partitions as one sequence of batches, ordered by timestamp.

use std::collections::{BTreeMap, VecDeque};

use arqon_proto::{Batch, wire};
use arqon_sdk::{Client, From, wire::ErrorCode};
use futures_util::{StreamExt, stream};

/// The bytes that are fetched ahead, over all partitions. Each gets at least one batch.
const BUFFER_SIZE: usize = 64 << 20;
const FETCH_SIZE_MAX: usize = 1 << 20;
/// Partitions that are opened concurrently, so that those without a leader time out together.
const OPEN_COUNT_MAX: usize = 256;

/// A topic, or a part of one, that could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsearched {
    pub topic: String,
    /// `None` for the whole topic.
    pub partition: Option<u32>,
    pub error: String,
}

impl Unsearched {
    fn new(topic: &str, partition: u32, error: &arqon_sdk::Error) -> Self {
        // Permissions apply to all partitions alike.
        let partition = (error.code() != Some(ErrorCode::AuthorizationDenied)).then_some(partition);
        Self { topic: topic.to_owned(), partition, error: error.to_string() }
    }
}

/// A partition from which retention has dropped events that the search would have read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trimmed {
    pub topic: String,
    pub partition: u32,
    /// The first retained offset.
    pub log_start: u64,
    /// The time of the first retained event; `None` if none is left.
    pub first_time_ms: Option<u64>,
}

/// The read position in one partition.
struct Cursor {
    topic: u32,
    partition: u32,
    /// The next offset to fetch.
    offset: u64,
    /// The end of the partition at the first fetch.
    end: u64,
    batches: VecDeque<Batch>,
}

pub(super) struct MergedReader<'a> {
    client: &'a Client,
    topics: &'a [wire::TopicDescription],
    fetch_size: u32,
    /// By the time of their next batch, then by topic and partition.
    cursors: BTreeMap<(u64, u32, u32), Cursor>,
    pub unsearched: Vec<Unsearched>,
    pub trimmed: Vec<Trimmed>,
}

impl<'a> MergedReader<'a> {
    /// Reads nothing until [`MergedReader::open`] adds some of `topics`.
    pub(super) fn new(client: &'a Client, topics: &'a [wire::TopicDescription]) -> Self {
        let partition_count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        let fetch_size = (BUFFER_SIZE / partition_count.max(1)).clamp(1, FETCH_SIZE_MAX) as u32;
        Self { client, topics, fetch_size, cursors: BTreeMap::new(), unsearched: Vec::new(), trimmed: Vec::new() }
    }

    /// Adds the topics with these indexes, from `since_ms` to their current end.
    pub(super) async fn open(&mut self, indexes: &[u32], since_ms: u64) {
        let mut partitions = Vec::new();
        for &topic in indexes {
            partitions.extend((0..self.topics[topic as usize].partitions.len() as u32).map(|at| (topic, at)));
        }
        let reader = &*self;
        let start = |(topic, partition)| async move {
            let mut cursor = Cursor { topic, partition, offset: 0, end: u64::MAX, batches: VecDeque::new() };
            let trimmed = reader.seek(&mut cursor, since_ms).await;
            (cursor, trimmed)
        };
        let opened: Vec<_> = stream::iter(partitions).map(start).buffered(OPEN_COUNT_MAX).collect().await;
        for (cursor, trimmed) in opened {
            match trimmed {
                Ok(trimmed) => {
                    self.trimmed.extend(trimmed);
                    self.insert(cursor);
                }
                Err(unsearched) => self.report(unsearched),
            }
        }
    }

    /// The oldest unread batch, with its topic index and partition. A partition that fails is reported and skipped.
    pub(super) async fn next(&mut self) -> Option<(u32, u32, Batch)> {
        let (_, mut cursor) = self.cursors.pop_first()?;
        let next = (cursor.topic, cursor.partition, cursor.batches.pop_front()?);
        if cursor.batches.is_empty()
            && cursor.offset < cursor.end
            && let Err(unsearched) = self.fill(&mut cursor).await
        {
            self.report(unsearched);
        }
        self.insert(cursor);
        Some(next)
    }

    fn insert(&mut self, cursor: Cursor) {
        if let Some(batch) = cursor.batches.front() {
            self.cursors.insert((batch.header.time_ms, cursor.topic, cursor.partition), cursor);
        }
    }

    async fn seek(&self, cursor: &mut Cursor, since_ms: u64) -> Result<Option<Trimmed>, Unsearched> {
        let topic = &self.topics[cursor.topic as usize].topic;
        let partition = cursor.partition;
        let start = self.client.list_offsets(topic, partition, From::Time(since_ms)).await;
        let start = start.map_err(|error| Unsearched::new(topic, partition, &error))?;
        cursor.offset = start;
        let log_start = self.fill(cursor).await?;
        let first_time_ms = cursor.batches.front().map(|batch| batch.header.time_ms);
        let is_trimmed = log_start > 0 && start <= log_start;
        Ok(is_trimmed.then(|| Trimmed { topic: topic.clone(), partition, log_start, first_time_ms }))
    }

    /// Fetches the next batches, and returns the first retained offset.
    async fn fill(&self, cursor: &mut Cursor) -> Result<u64, Unsearched> {
        let topic = &self.topics[cursor.topic as usize];
        let partition = cursor.partition;
        let fetch = wire::Fetch {
            topic: topic.topic.clone(),
            partition,
            offset: cursor.offset,
            bytes_max: self.fetch_size,
            accepts_gaps: true,
            // A deposed leader would report an end that is too early.
            linearizable: cursor.end == u64::MAX,
            topic_id: topic.topic_id.clone(),
            recoveries: topic.partitions[partition as usize].recoveries,
            ..Default::default()
        };
        let fetched =
            self.client.fetch_raw(fetch).await.map_err(|error| Unsearched::new(&topic.topic, partition, &error))?;
        cursor.end = cursor.end.min(fetched.committed);
        match fetched.batches.last() {
            Some(last) => cursor.offset = last.header.next_offset().0,
            None if cursor.offset >= cursor.end => {}
            None => {
                let error = format!("the leader returned no events at offset {}, before the end", cursor.offset);
                return Err(Unsearched { topic: topic.topic.clone(), partition: Some(partition), error });
            }
        }
        cursor.batches.extend(fetched.batches);
        Ok(fetched.log_start)
    }

    fn report(&mut self, unsearched: Unsearched) {
        if !self.unsearched.contains(&unsearched) {
            self.unsearched.push(unsearched);
        }
    }
}
