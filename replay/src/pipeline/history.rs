//! Reads cases from the topics of a live pipeline. It needs only read permission.
//!
//! ```text
//!   history.rs  selects the source events
//!   picker.rs   chooses the sample of a release
//!   tracer.rs   follows one of them through results, retries, handovers, joins and edges
//!   logs.rs     finds events by position and by cause, with a coarse index and a cache
//!   shape.rs    finds the pipeline's queues, and the versions that ran them
//! ```

mod logs;
mod picker;
mod shape;
mod tracer;

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use arqon_admin::{Error, Point, expression_input};
use arqon_compare::Job;
use arqon_expressions::{Expression, ResultType};
use arqon_proto::wire;
use arqon_sdk::{Client, Event, Start};
use futures_util::{StreamExt, TryStreamExt, stream};

pub(crate) use self::picker::Picker;
use self::tracer::Tracer;
use super::{Case, Cases, Selection, Shape};

/// Spreads a small seed over all bits of an offset.
const SEED_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

impl Selection {
    /// Sets the ranges to the events that the source now has from `from` up to `to`.
    ///
    /// # Errors
    /// The source does not exist or cannot be read.
    pub async fn within(mut self, client: &Client, from: Option<Point>, to: Option<Point>) -> Result<Self, Error> {
        self.ranges.clear();
        for partition in 0..client.describe_topic(&self.source).await?.partitions.len() as u32 {
            let at = |start| client.list_offsets(&self.source, partition, start);
            let mut offsets = [0; 2];
            for (offset, (point, default)) in offsets.iter_mut().zip([(from, Start::Earliest), (to, Start::Latest)]) {
                *offset = match point {
                    Some(Point::Offset(offset)) => offset.max(at(Start::Earliest).await?).min(at(Start::Latest).await?),
                    Some(Point::Time(time_ms)) => at(Start::Time(time_ms)).await?,
                    None => at(default).await?,
                };
            }
            let [first, end] = offsets;
            self.ranges.push((partition, first, end.max(first)));
        }
        Ok(self)
    }
}

/// The selected cases, oldest first. The same selection gives the same cases for as long as they are retained.
#[must_use]
pub fn history(client: Client, shape: Shape, selection: Selection) -> Cases {
    let cases = |history: History| {
        stream::try_unfold(history, |mut history: History| async move {
            let case = Box::pin(history.next_case()).await?;
            Ok::<_, Error>(case.map(|case| (case, history)))
        })
    };
    stream::once(History::open(client, shape, selection)).map_ok(cases).try_flatten().boxed()
}

struct History {
    tracer: Tracer,
    /// The source, its ranges, the sample and the limit, which mean the same as in a replay of one queue.
    spec: wire::ReplaySpec,
    seed: u64,
    filter: Option<Expression>,
    /// Partitions are merged by time, so that consecutive cases need the same blocks of the other topics.
    cursors: BinaryHeap<Reverse<Cursor>>,
}

/// The next sampled event of a source partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    time_ms: u64,
    partition: u32,
    offset: u64,
    end: u64,
    /// What is left of the partition's share of the limit.
    remaining_count: u64,
}

impl History {
    async fn open(client: Client, shape: Shape, selection: Selection) -> Result<Self, Error> {
        let Selection { source, ranges, filter, sample, seed, limit_jobs, group, picked } = selection;
        let tracer = Tracer::new(client, shape, group, !picked.is_empty())?;
        let (ranges, limit_jobs) =
            if picked.is_empty() { (ranges, limit_jobs) } else { (picker::ranges(&picked), None) };
        let filter = (!filter.is_empty()).then(|| Expression::compile(&filter, ResultType::Bool)).transpose();
        let filter = filter.map_err(|error| Error::invalid_argument(error).at("--filter"))?;
        let spec = wire::ReplaySpec {
            source,
            ranges: ranges.iter().map(|&(partition, first, end)| wire::ReplayRange { partition, first, end }).collect(),
            sample: sample.unwrap_or(0),
            job_count_max: limit_jobs.unwrap_or(0),
            ..Default::default()
        };
        let mut history = Self { tracer, spec, seed, filter, cursors: BinaryHeap::new() };
        for (partition, offset, end) in ranges {
            let remaining_count = history.spec.job_count_max_of(partition).unwrap_or(u64::MAX);
            history.seek(Cursor { time_ms: 0, partition, offset, end, remaining_count }).await?;
        }
        Ok(history)
    }

    /// Queues the cursor at the first sampled event from its offset on, if there is one.
    async fn seek(&mut self, mut cursor: Cursor) -> Result<(), Error> {
        let Cursor { partition, end, .. } = cursor;
        let salt = self.seed.wrapping_mul(SEED_MULTIPLIER);
        while cursor.remaining_count > 0 && cursor.offset < end {
            if !self.spec.is_sampled(partition, cursor.offset ^ salt) {
                cursor.offset += 1;
                continue;
            }
            let found = self.tracer.logs.first_in(&self.spec.source, partition, cursor.offset..end).await?;
            let Some(found) = found else { break };
            if found.event.offset == cursor.offset {
                self.cursors.push(Reverse(Cursor { time_ms: found.event.time_ms, ..cursor }));
                break;
            }
            cursor.offset = found.event.offset;
        }
        Ok(())
    }

    async fn next_case(&mut self) -> Result<Option<Case>, Error> {
        while let Some(Reverse(mut cursor)) = self.cursors.pop() {
            let case = self.case_at(Job { partition: cursor.partition, offset: cursor.offset }).await?;
            cursor.offset += 1;
            cursor.remaining_count -= u64::from(case.is_some());
            self.seek(cursor).await?;
            // Cached blocks never make this wait, and the driver has a lease to renew.
            tokio::task::coop::consume_budget().await;
            if case.is_some() {
                return Ok(case);
            }
        }
        Ok(None)
    }

    async fn case_at(&mut self, job: Job) -> Result<Option<Case>, Error> {
        let stored = self.tracer.logs.at(&self.spec.source, job.partition, job.offset).await?;
        let Some(stored) = stored.filter(|stored| stored.is_first_run()) else { return Ok(None) };
        let is_wanted = self.passes_filter(&stored.event);
        if is_wanted == Some(false) {
            return Ok(None);
        }
        // The picker has decided which steps are cases.
        if !self.tracer.is_sample && Box::pin(self.tracer.is_covered_step(&stored.event)).await? {
            return Ok(None);
        }
        let Some(mut recorded) = Box::pin(self.tracer.trace(&stored.event)).await? else { return Ok(None) };
        if is_wanted.is_none() {
            let remedy = "guard a field with has(data.FIELD); filter large payloads by key or header";
            recorded.unjudged = Some(format!("the filter cannot be evaluated ({remedy})"));
        }
        Ok(Some(Case { job, recorded, is_imported: false, expected: None }))
    }

    /// `None` if the filter fails on the event.
    fn passes_filter(&self, event: &Event) -> Option<bool> {
        let Some(filter) = &self.filter else { return Some(true) };
        filter.run(&expression_input(event)).and_then(|value| value.to_bool()).ok()
    }
}
