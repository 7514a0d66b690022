//! Joins the jobs of a queue with their results, in bounded memory (ADR 52).
//!
//! Results are in no particular order. For each partition, one pass notes which jobs each block of results answers. The
//! jobs are then read in chunks, each with the blocks that it needs. Only the leader knows whether a record without a
//! result is a job or a duplicate, so those are looked up in the listing.

mod pipelines;
mod row;

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::Arc,
};

use arqon_proto::{Batch, DecodeError, RecordRef, StampView, decode_stamps, limits, records};
use arqon_sdk::{
    Error, Start,
    wire::{self, ErrorCode, JobState, frame::Body},
};
use pyo3::{prelude::*, types::PyString};
use roaring::RoaringTreemap;
use tokio::sync::Mutex;

use self::row::{Columns, Row};
use crate::{client::Client, handle::StepList, pending::Pending, process::ProcessLocal};

const FETCH_SIZE: u32 = 1 << 20;
/// A chunk of jobs ends at this count or payload size, and so does a batch of rows.
const CHUNK_COUNT: usize = 32_768;
const CHUNK_SIZE: usize = 16 << 20;

#[pyclass(frozen, module = "arqonbus._core")]
pub struct History(ProcessLocal<Arc<Mutex<PartitionHistory>>>);

#[pymethods]
impl History {
    #[staticmethod]
    fn open(client: &Client, topic: String, partition: u32, since_ms: u64, until_ms: Option<u64>) -> PyResult<Pending> {
        let client = client.inner()?.clone();
        Ok(Pending::new(async move {
            let history = PartitionHistory::open(client, &topic, partition, since_ms, until_ms).await?;
            Ok(Self(ProcessLocal::new(Arc::new(Mutex::new(history)))))
        }))
    }

    #[staticmethod]
    fn steps(client: &Client, topic: String, partition: u32, jobs: Vec<u64>) -> PyResult<Pending> {
        let client = client.inner()?.clone();
        Ok(Pending::new(async move {
            let lists = client.list_steps((&topic, partition), &jobs.into_iter().collect(), true).await?;
            Ok(BTreeMap::from_iter(lists.into_iter().map(|(job, steps)| (job, StepList::from(steps)))))
        }))
    }

    #[staticmethod]
    fn json_text<'py>(
        py: Python<'py>,
        payload: &[u8],
        headers: HashMap<String, String>,
    ) -> Option<Bound<'py, PyString>> {
        row::json_text(payload, |name| headers.contains_key(name)).map(|text| PyString::new(py, text))
    }

    fn next(&self, follows: bool) -> PyResult<Pending> {
        let history = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let mut history = history.lock().await;
            let rows = if follows { history.next_followed().await? } else { history.next().await? };
            Ok(rows.map(Columns::from_iter))
        }))
    }
}

/// One partition of a topic.
struct Log {
    client: arqon_sdk::Client,
    topic: wire::TopicDescription,
    partition: u32,
}

/// A record with its broker metadata.
struct Stored<'a> {
    log: &'a Log,
    offset: u64,
    time_ms: u64,
    record: RecordRef<'a>,
    stamp: Option<StampView<'a>>,
    run_us: Option<u64>,
}

impl Log {
    async fn offset_at(&self, start: Start) -> Result<u64, Error> {
        self.client.list_offsets(&self.topic.topic, self.partition, start).await
    }

    /// Visits the records of one fetch, and removes them from `offsets`.
    async fn read(&self, offsets: &mut Range<u64>, mut visit: impl FnMut(Stored<'_>)) -> Result<(), Error> {
        let fetch = wire::Fetch {
            topic: self.topic.topic.clone(),
            topic_id: self.topic.topic_id.clone(),
            partition: self.partition,
            recoveries: self.topic.partitions.get(self.partition as usize).map_or(0, |it| it.recoveries),
            offset: offsets.start,
            bytes_max: FETCH_SIZE,
            // A new leader may not have applied these offsets yet.
            wait_ms: 1_000,
            ..Default::default()
        };
        let batches = match self.client.fetch_raw(fetch).await {
            Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. })
                if details.log_start > offsets.start =>
            {
                offsets.start = details.log_start;
                return Ok(());
            }
            fetched => fetched?.batches,
        };
        let mut size = 0;
        for batch in &batches {
            let malformed = |source| Error::BadData { server: format!("the leader of {}", self.topic.topic), source };
            size += self.visit_batch(batch, offsets, &mut visit).map_err(malformed)?;
            offsets.start = batch.header.next_offset().0;
            // A fetch of compressed batches may hold far more than a chunk.
            if size >= CHUNK_SIZE {
                break;
            }
        }
        Ok(())
    }

    /// Returns the size of the visited payloads.
    fn visit_batch(
        &self,
        batch: &Batch,
        offsets: &Range<u64>,
        visit: &mut impl FnMut(Stored<'_>),
    ) -> Result<usize, DecodeError> {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?;
        let mut size = 0;
        records::<DecodeError>(batch, |index, record| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            if offsets.contains(&offset) {
                size += record.payload.len();
                let stamp = stamps.as_ref().and_then(|stamps| stamps.at(index.into()));
                let run_us = stamps.as_ref().and_then(|stamps| stamps.stamps.get(index as usize)?.run_us);
                visit(Stored { log: self, offset, time_ms: batch.header.time_ms, record, stamp, run_us });
            }
            Ok(())
        })?;
        Ok(size)
    }

    /// The stamp of `result`, if that answers a live job of this partition.
    fn own_stamp<'a>(&self, result: &Stored<'a>) -> Option<StampView<'a>> {
        result.stamp.filter(|StampView { source, .. }| {
            self.topic.is_named_by(&source.topic, &source.topic_id)
                && (source.partition, source.edge_id) == (self.partition, 0)
                && source.replay_id.is_empty()
        })
    }
}

struct PartitionHistory {
    jobs: Log,
    results: Log,
    unread: Range<u64>,
    /// Ranges of results, each with the offsets from which their jobs were delivered.
    blocks: Vec<(Range<u64>, RoaringTreemap)>,
    /// The original offsets of the jobs that have a result or a row.
    accounted: RoaringTreemap,
    /// The chunk's jobs that have no result so far, by current offset.
    chunk: BTreeMap<u64, Row>,
    /// The results that the chunk still needs, last first.
    needed: Vec<Range<u64>>,
    /// Scheduled jobs that have moved to a later offset, which has not been read. `None` with an end time.
    moved: Option<RoaringTreemap>,
    /// Whether the jobs that existed at the start have been read, and only moved ones are still wanted.
    is_past_end: bool,
    /// Rows that wait for the results of their last steps.
    followed: pipelines::Followed,
}

impl PartitionHistory {
    async fn open(
        client: arqon_sdk::Client,
        topic: &str,
        partition: u32,
        since_ms: u64,
        until_ms: Option<u64>,
    ) -> Result<Self, Error> {
        let jobs = Log { topic: client.describe_topic(topic).await?, client: client.clone(), partition };
        let results = Log { topic: client.describe_topic(&jobs.topic.results_topic).await?, client, partition };
        let unread = jobs.offset_at(Start::Time(since_ms)).await?
            ..jobs.offset_at(until_ms.map_or(Start::Latest, Start::Time)).await?;
        let first = results.offset_at(Start::Time(since_ms.saturating_sub(limits::CLOCK_SKEW_MS_MAX))).await?;
        let mut unscanned = first..results.offset_at(Start::Latest).await?;
        let mut blocks = Vec::new();
        let mut accounted = RoaringTreemap::new();
        let mut unanswered = RoaringTreemap::new();
        unanswered.insert_range(unread.clone());
        while !unscanned.is_empty() && !unanswered.is_empty() {
            let start = unscanned.start;
            let mut answered = RoaringTreemap::new();
            let note = |result: Stored<'_>| {
                if let Some(stamp) = jobs.own_stamp(&result)
                    && unanswered.remove(stamp.offset)
                    && accounted.insert(stamp.first.unwrap_or(stamp.offset))
                {
                    answered.insert(stamp.offset);
                }
            };
            results.read(&mut unscanned, note).await?;
            blocks.extend((!answered.is_empty()).then_some((start..unscanned.start, answered)));
        }
        let chunk = BTreeMap::new();
        let needed = Vec::new();
        let moved = until_ms.is_none().then(RoaringTreemap::new);
        Ok(Self {
            jobs,
            results,
            unread,
            blocks,
            accounted,
            chunk,
            needed,
            moved,
            is_past_end: false,
            followed: Default::default(),
        })
    }

    /// The next rows, which may be none, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<Row>>, Error> {
        if self.chunk.is_empty() {
            self.read_chunk().await?;
        }
        if self.chunk.is_empty() {
            return Ok(None);
        }
        let mut rows = Vec::new();
        let mut size = 0;
        while let Some(offsets) = self.needed.last_mut().filter(|_| size < CHUNK_SIZE) {
            let join = |result: Stored<'_>| {
                if let Some(job) = self.jobs.own_stamp(&result).and_then(|stamp| self.chunk.remove(&stamp.offset)) {
                    size += result.record.payload.len();
                    rows.push(job.with_result(&result));
                }
            };
            self.results.read(offsets, join).await?;
            self.needed.pop_if(|offsets| offsets.is_empty());
        }
        if self.needed.is_empty() {
            self.add_unanswered(&mut rows).await?;
        }
        rows.sort_unstable_by_key(|row| row.offset);
        Ok(Some(rows))
    }

    async fn read_chunk(&mut self) -> Result<(), Error> {
        if let Some(moved) = self.moved.as_mut().filter(|_| self.unread.is_empty() && !self.is_past_end) {
            *moved -= &self.accounted;
            self.is_past_end = true;
            if !moved.is_empty() {
                self.unread = self.unread.end..self.jobs.offset_at(Start::Latest).await?;
            }
        }
        let mut size = 0;
        let only = self.moved.as_ref().filter(|_| self.is_past_end);
        while !self.unread.is_empty() && self.chunk.len() < CHUNK_COUNT && size < CHUNK_SIZE {
            let add = |job: Stored<'_>| {
                let row = Row::new(&job);
                if only.is_none_or(|only| only.contains(row.offset)) {
                    size += job.record.payload.len();
                    self.chunk.insert(job.offset, row);
                }
            };
            self.jobs.read(&mut self.unread, add).await?;
        }
        let offsets: RoaringTreemap = self.chunk.keys().collect();
        let blocks = self.blocks.iter().rev().filter(|(_, answered)| !answered.is_disjoint(&offsets));
        self.needed = blocks.map(|(results, _)| results.clone()).collect();
        Ok(())
    }

    /// Empties the chunk, and adds to `rows` the records that the leader lists as jobs.
    async fn add_unanswered(&mut self, rows: &mut Vec<Row>) -> Result<(), Error> {
        self.chunk.retain(|_, job| !self.accounted.contains(job.offset));
        while let Some((last, _)) = self.chunk.last_key_value() {
            let nearby = self.chunk.range(last.saturating_sub(u64::from(limits::JOB_LIST_COUNT_MAX) - 1)..).next();
            let limit = nearby.map_or(0, |(first, _)| last - first) as u32 + 1;
            let topic = self.jobs.topic.topic.clone();
            let partition = self.jobs.partition;
            let request = wire::ListJobs { topic, partition, limit, cursor: Some(last + 1), ..Default::default() };
            let (Body::JobList(page), _) = self.jobs.client.request(Body::ListJobs(request.into()), Vec::new()).await?
            else {
                return Err(wire::Error {
                    message: "unexpected response to a job listing".into(),
                    ..Default::default()
                }
                .into());
            };
            let mut covered = self.chunk.split_off(&page.cursor.unwrap_or(0));
            for listed in page.jobs {
                if let Some(job) =
                    covered.remove(&listed.current_offset).filter(|job| self.accounted.insert(job.offset))
                {
                    // A listed result was written after the results were scanned.
                    let has_ended = listed.state() == JobState::Done && listed.result.is_none();
                    rows.push(job.without_result(has_ended, listed.attempt));
                }
            }
            if let Some(moved) = &mut self.moved {
                moved.extend(covered.values().filter(|job| job.is_scheduled).map(|job| job.offset));
            }
        }
        Ok(())
    }
}
