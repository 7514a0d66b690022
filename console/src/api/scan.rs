//! Reads one page of a topic. Browsing, searching and tailing are the same request with different cursors.
//!
//! A cursor lists the offsets that remain in each partition, as `PARTITION:START-END` separated by commas. A tail's
//! cursor omits the ends, which then are the current ones. A tail reads only the newest events of its range, so its cost
//! does not depend on the topic's rate.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use arqon_admin::{Point, parse_point};
use arqon_expressions::{Expression, ResultType};
use arqon_proto::wire;
use arqon_sdk::{Event, From};
use futures_util::future::FutureExt;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use memchr::memmem::Finder;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::documents::{self, int64};
use super::{events, topics};
use crate::call::Call;
use crate::error::Error;

const LIMIT_DEFAULT: u64 = 50;
const LIMIT_MAX: u64 = 500;
/// No partition starts another read after this time, so a page may be short or empty.
const SCAN_TIME: Duration = Duration::from_millis(500);
/// Backward reads double in length while they take less than this.
const READ_TIME: Duration = Duration::from_millis(100);
const CONCURRENCY: usize = 8;
const FETCH_SIZE: u32 = 256 << 10;

type Ranges = BTreeMap<u32, Range<u64>>;

struct Scan<'a> {
    call: &'a Call,
    topic: &'a str,
    is_newest_first: bool,
    is_compacted: bool,
    limit: usize,
    payload_size: usize,
    text: Option<Finder<'a>>,
    expression: Option<Expression>,
    deadline: Instant,
}

struct Match {
    time_ms: u64,
    partition: u32,
    offset: u64,
    summary: Value,
}

/// What one partition contributes to a page.
struct Part {
    partition: u32,
    rest: Range<u64>,
    matches: Vec<Match>,
    filter_error: Option<String>,
}

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let order = |text: &str| match text {
        "newest" | "oldest" => Ok(text == "newest"),
        _ => Err("expected newest or oldest"),
    };
    let mut scan = Scan {
        call: &call,
        topic: call.required("topic")?,
        is_newest_first: call.parse("order", order)?.unwrap_or(true),
        is_compacted: false,
        limit: call.number("limit", 1..=LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT) as usize,
        payload_size: call
            .number("payload_size", 0..=documents::PREVIEW_SIZE_MAX)?
            .map_or(documents::PREVIEW_SIZE, |it| it as usize),
        text: call.get("contains").map(Finder::new),
        expression: call.parse("where", |text| Expression::compile(text, ResultType::Bool))?,
        deadline: Instant::now(),
    };
    let (mut ranges, ends) = scan.ranges().await?;
    let size = |ranges: &Ranges| ranges.values().map(|range| range.end - range.start).sum::<u64>();
    let total = size(&ranges);
    scan.deadline = Instant::now() + SCAN_TIME;
    let (matches, filter_error) = scan.page(&mut ranges).await?;
    ranges.retain(|_, range| !range.is_empty());
    let rest = ranges.iter().map(|(partition, range)| format!("{partition}:{}-{}", range.start, range.end));
    Ok(json!({
        "events": Vec::from_iter(matches.into_iter().map(|found| found.summary)),
        "cursor": documents::optional(&Vec::from_iter(rest).join(",")),
        "tail": Vec::from_iter(ends.iter().map(|(partition, end)| format!("{partition}:{end}-"))).join(","),
        "scanned": int64(total - size(&ranges)),
        "remaining": int64(size(&ranges)),
        "filter_error": filter_error,
    }))
}

/// An omitted end becomes `u64::MAX`.
fn parse_cursor(text: &str) -> Result<Ranges, &'static str> {
    let range = |text: &str| {
        let (partition, range) = text.split_once(':')?;
        let (start, end) = range.split_once('-')?;
        Some((partition.parse().ok()?, start.parse().ok()?..if end.is_empty() { u64::MAX } else { end.parse().ok()? }))
    };
    text.split(',').map(range).collect::<Option<_>>().ok_or("expected the cursor or tail of an earlier page")
}

impl Scan<'_> {
    /// The offsets to read, and where a tail would continue.
    async fn ranges(&mut self) -> Result<(Ranges, BTreeMap<u32, u64>), Error> {
        let call = self.call;
        let only = call.partition()?;
        let cursor = call.parse("cursor", parse_cursor)?;
        let from = call.parse("from", parse_point)?;
        let until = call.parse("until", parse_point)?;
        let wire::TopicStatus { description, leaders, .. } = topics::status(call, self.topic).await?;
        self.is_compacted = description.as_ref().is_some_and(|topic| topic.compaction.is_some());
        let count = description.unwrap_or_default().partitions.len() as u32;
        if only.is_some_and(|only| only >= count) {
            return Err(Error::invalid("partition", format_args!("{} has partitions 0 to {}", self.topic, count - 1)));
        }
        let is_tail = cursor.iter().flatten().any(|(_, range)| range.end == u64::MAX);
        let mut ranges = Ranges::new();
        let mut ends = BTreeMap::new();
        for partition in (0..count).filter(|partition| only.is_none_or(|only| only == *partition)) {
            let known = cursor.as_ref().and_then(|cursor| cursor.get(&partition));
            if cursor.is_some() && known.is_none() && !is_tail {
                continue;
            }
            let Some(leader) = leaders.iter().find(|leader| leader.partition == partition) else {
                call.warnings.add(format_args!("partition {partition} has no leader, so its events are missing"));
                ends.extend(known.map(|range| (partition, range.start)));
                continue;
            };
            let wanted = match known {
                Some(range) => range.clone(),
                None => self.offset(partition, from, 0).await?..self.offset(partition, until, u64::MAX).await?,
            };
            let end = wanted.end.min(leader.committed);
            ranges.insert(partition, wanted.start.max(leader.log_start).min(end)..end);
            ends.insert(partition, leader.committed);
        }
        Ok((ranges, ends))
    }

    async fn offset(&self, partition: u32, point: Option<Point>, default: u64) -> Result<u64, Error> {
        Ok(match point {
            Some(Point::Time(time_ms)) => {
                self.call.client().list_offsets(self.topic, partition, From::Time(time_ms)).await?
            }
            Some(Point::Offset(offset)) => offset,
            None => default,
        })
    }

    /// The first matches of all partitions, by time. Shrinks `ranges` to what later pages must read.
    async fn page(&self, ranges: &mut Ranges) -> Result<(Vec<Match>, Option<String>), Error> {
        let parts =
            Vec::from_iter(ranges.iter().map(|(partition, range)| self.part(*partition, range.clone()).boxed()));
        let mut parts = stream::iter(parts).buffer_unordered(CONCURRENCY);
        let mut matches = Vec::<Match>::new();
        let mut filter_error = None;
        while let Some(part) = parts.try_next().await? {
            ranges.insert(part.partition, part.rest);
            filter_error = filter_error.or(part.filter_error);
            matches.extend(part.matches);
            matches.sort_by_key(|found| (found.time_ms, found.partition, found.offset));
            if self.is_newest_first {
                matches.reverse();
            }
            for surplus in matches.split_off(self.limit.min(matches.len())) {
                self.put_back(ranges.entry(surplus.partition).or_default(), surplus.offset);
            }
        }
        Ok((matches, filter_error))
    }

    /// Extends `rest` so that the next page reads `offset` again.
    fn put_back(&self, rest: &mut Range<u64>, offset: u64) {
        *rest = rest.start.min(offset)..rest.end.max(offset + 1);
    }

    /// Reads a partition from the end of `rest` that comes first, until it has enough matches or the time is up.
    async fn part(&self, partition: u32, rest: Range<u64>) -> Result<Part, Error> {
        let mut part = Part { partition, rest, matches: Vec::new(), filter_error: None };
        let mut length = self.limit as u64;
        while !part.rest.is_empty() && part.matches.len() < self.limit {
            let began = Instant::now();
            let Range { start, end } = part.rest.clone();
            let range = match self.is_newest_first {
                true if self.is_compacted => self.last_events(partition, start..end, length).await?,
                true => end - length.min(end - start)..end,
                false => start..end,
            };
            part.rest = if self.is_newest_first { start..range.start } else { end..end };
            length = (range.end - range.start).max(self.limit as u64);
            self.read(&mut part, range).await?;
            if Instant::now() >= self.deadline {
                break;
            }
            length = if self.is_compacted || began.elapsed() < READ_TIME { length * 2 } else { length };
        }
        Ok(part)
    }

    /// Narrows `range` to its last events, at most one fetch of them, starting with a guess of `length` offsets. The
    /// steps grow through a gap, and halve once one has gone too far.
    async fn last_events(&self, partition: u32, mut range: Range<u64>, mut length: u64) -> Result<Range<u64>, Error> {
        let mut is_bisecting = false;
        while !range.is_empty() {
            let width = range.end - range.start;
            let offset = range.end - if is_bisecting { width.div_ceil(2) } else { length.min(width) };
            let topic = self.topic.to_owned();
            let bytes_max = FETCH_SIZE;
            let fetch = wire::Fetch { topic, partition, offset, bytes_max, accepts_gaps: true, ..Default::default() };
            let batches = match self.call.client().fetch_raw(fetch).await {
                Err(error) if error.code() == Some(wire::ErrorCode::OffsetOutOfRange) => Vec::new(),
                fetched => fetched?.batches,
            };
            match (batches.first(), batches.last().map(|last| last.header.next_offset().0)) {
                (Some(first), _) if first.header.base_offset.0 >= range.end => {
                    (range.end, length) = (offset, length.saturating_mul(8));
                }
                (_, Some(next)) if next < range.end => (range.start, is_bisecting) = (next - 1, true),
                _ => return Ok(offset..range.end),
            }
        }
        Ok(range)
    }

    /// Adds the matches in `range` that come first, up to the limit. The log can only be read forwards.
    async fn read(&self, part: &mut Part, range: Range<u64>) -> Result<(), Error> {
        let mut consumer = events::consumer(self.call, self.topic, part.partition, range.start, FETCH_SIZE).await?;
        let mut found = VecDeque::new();
        let mut count = 0;
        while let Some(event) = events::next(&mut consumer).await?.filter(|event| range.contains(&event.offset)) {
            let Event { time_ms, partition, offset, .. } = event;
            if self.matches(&event, &mut part.filter_error) {
                found.push_back(Match {
                    time_ms,
                    partition,
                    offset,
                    summary: documents::summary(&event, self.payload_size),
                });
            }
            count += 1;
            let is_late = || count >= self.limit && Instant::now() >= self.deadline;
            if !self.is_newest_first && (found.len() == self.limit || is_late()) {
                part.rest.start = offset + 1;
                break;
            }
            if found.len() > self.limit {
                self.put_back(&mut part.rest, found.pop_front().map_or(offset, |surplus| surplus.offset));
            }
            if offset + 1 == range.end {
                break;
            }
        }
        part.matches.extend(found);
        Ok(())
    }

    fn matches(&self, event: &Event, filter_error: &mut Option<String>) -> bool {
        if self.text.as_ref().is_some_and(|text| text.find(&event.payload).or_else(|| text.find(&event.key)).is_none())
        {
            if event.payload_reference().is_some() {
                self.call.warnings.add("the text search skips large payloads");
            }
            return false;
        }
        let Some(expression) = &self.expression else { return true };
        expression.run(&arqon_admin::expression_input(event)).and_then(|value| value.to_bool()).unwrap_or_else(
            |error| {
                filter_error.get_or_insert_with(|| format!("{}/{}: {error}", event.partition, event.offset));
                false
            },
        )
    }
}
