//! Finds the jobs that a job's handler submitted.
//!
//! They may be in any queue, and there is no index. So all queues are read for the time in which the job was open. Each
//! part is read once per trace, and what it says about other parents is kept for the deeper levels.

use std::collections::{HashMap, HashSet};

use arqon_proto::{Batch, DecodeError, JOB_ID_HEADER, decode_stamps, key_hash, records, wire};
use arqon_sdk::{Client, From};
use futures_util::{StreamExt, TryStreamExt, stream};
use uuid::Uuid;

use super::event::{self, Event, EventPosition, Parent, original_offset};
use crate::{CLOCK_SKEW_MS, Error, Progress, ProgressFn};

const FETCH_SIZE: u32 = 512 << 10;
/// One trace reads at most this many jobs, and this many bytes of them.
const SCAN_COUNT_MAX: u64 = 2_000_000;
const SCAN_SIZE_MAX: u64 = 512 << 20;
const CONCURRENT_COUNT: usize = 16;

pub(super) struct Children<'a> {
    client: &'a Client,
    progress: ProgressFn<'a>,
    cursors: Vec<Cursor>,
    /// By the event id of their parent.
    found: HashMap<Uuid, Vec<Child>>,
    scanned_count: u64,
    scanned_size: u64,
}

/// How far one partition has been read.
struct Cursor {
    topic: String,
    partition: u32,
    offset: Option<u64>,
    /// The time of the last batch; `u64::MAX` once nothing more is read.
    time_ms: u64,
}

struct Child {
    cursor: usize,
    offset: u64,
    /// The hash of its job id. Each attempt of the parent may have submitted that id, but only the first counts.
    job_id: Option<u64>,
}

impl<'a> Children<'a> {
    /// Prepares to search `queues` for the descendants of an event that was written at `since_ms`.
    pub(super) fn new(
        client: &'a Client,
        queues: &[&wire::TopicDescription],
        since_ms: u64,
        progress: ProgressFn<'a>,
    ) -> Self {
        let mut cursors = Vec::new();
        let time_ms = since_ms.saturating_sub(CLOCK_SKEW_MS);
        for queue in queues {
            let cursor = |partition| Cursor { topic: queue.topic.clone(), partition, offset: None, time_ms };
            cursors.extend((0..queue.partitions.len() as u32).map(cursor));
        }
        Self { client, progress, cursors, found: HashMap::new(), scanned_count: 0, scanned_size: 0 }
    }

    /// Up to `limit` children of `job`, which has the other `effects`. What cannot be searched is reported as a warning.
    pub(super) async fn of(&mut self, job: &Event, effects: &[Event], limit: usize) -> Result<Vec<Event>, Error> {
        let ended_ms = effects.iter().filter(|effect| effect.outcome.is_some()).map(|result| result.time_ms).max();
        self.scan(ended_ms.map_or(u64::MAX, |ended_ms| ended_ms + CLOCK_SKEW_MS)).await;
        let mut children = job.id.parse().ok().and_then(|id| self.found.remove(&id)).unwrap_or_default();
        let mut ids = HashSet::new();
        children.retain(|child| child.job_id.is_none_or(|id| ids.insert((child.cursor, id))));
        let client = self.client;
        let reads = Vec::from_iter(children.into_iter().take(limit).map(|Child { cursor, offset, .. }| {
            let Cursor { ref topic, partition, .. } = self.cursors[cursor];
            let position = EventPosition { topic: topic.clone(), partition, offset };
            async move { event::read(client, &position).await }
        }));
        let events: Vec<_> = stream::iter(reads).buffered(CONCURRENT_COUNT).try_collect().await?;
        Ok(events.into_iter().flatten().collect())
    }

    /// The partitions take turns, so that a busy one does not use up the limit before the others are read.
    async fn scan(&mut self, until_ms: u64) {
        loop {
            let behind =
                Vec::from_iter((0..self.cursors.len()).filter(|index| self.cursors[*index].time_ms < until_ms));
            if behind.is_empty() {
                return;
            }
            for index in behind {
                if self.cursors[index].time_ms < until_ms
                    && let Err(error) = self.advance(index).await
                {
                    let topic = self.cursors[index].topic.clone();
                    self.cursors
                        .iter_mut()
                        .filter(|cursor| cursor.topic == topic)
                        .for_each(|cursor| cursor.time_ms = u64::MAX);
                    (self.progress)(Progress::Warning(format!(
                        "jobs that handlers submitted to {topic} may be missing: {error}"
                    )));
                }
            }
        }
    }

    async fn advance(&mut self, index: usize) -> Result<(), Error> {
        if self.scanned_count > SCAN_COUNT_MAX || self.scanned_size > SCAN_SIZE_MAX {
            return Err(Error::failed(format!("the search stopped after {} jobs", self.scanned_count)));
        }
        let Cursor { ref topic, partition, offset, time_ms } = self.cursors[index];
        let offset = match offset {
            Some(offset) => offset,
            None => self.client.list_offsets(topic, partition, From::Time(time_ms)).await?,
        };
        let fetch =
            wire::Fetch { topic: topic.clone(), partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
        let fetched = self.client.fetch_raw(fetch).await?;
        fetched.batches.iter().try_for_each(|batch| self.collect(index, batch)).map_err(Error::failed)?;
        let last =
            fetched.batches.last().map(|batch| &batch.header).filter(|last| last.next_offset().0 < fetched.committed);
        let cursor = &mut self.cursors[index];
        (cursor.offset, cursor.time_ms) =
            last.map_or((None, u64::MAX), |last| (Some(last.next_offset().0), last.time_ms));
        Ok(())
    }

    fn collect(&mut self, cursor: usize, batch: &Batch) -> Result<(), DecodeError> {
        self.scanned_count += u64::from(batch.header.record_count);
        self.scanned_size += batch.header.batch_size() as u64;
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?;
        records(batch, |index, record| {
            let stamp = stamps.as_ref().and_then(|stamps| stamps.at(index.into()));
            if let Some(parent) = Parent::of(&record, stamp).filter(|_| original_offset(stamp).is_none()) {
                let offset = batch.header.base_offset.0 + u64::from(index);
                let job_id = record.header(JOB_ID_HEADER).and_then(|id| key_hash(id.as_bytes()));
                self.found.entry(parent.id).or_default().push(Child { cursor, offset, job_id });
            }
            Ok(())
        })
    }
}
