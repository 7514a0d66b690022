//! A log's segment list, protected by the log's lock.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use arqon_proto::{BatchKind, Header};

use crate::damage::Cursor;
use crate::index::IndexPoint;
use crate::layout::SEGMENT_DATA_AT;
use crate::position::LogPosition;
use crate::segment::Segment;

/// A segment, and the byte where it ends.
type Tail = (Arc<Segment>, u64);

/// The segments, oldest first; dereferences to the list. They never overlap, and only the last one accepts batches.
#[derive(Default)]
pub(crate) struct Segments {
    list: VecDeque<SegmentState>,
    /// Whether the last segment accepts more batches.
    is_open: bool,
    /// Raised when the log restarts empty: files of earlier ones are left over.
    generation: u64,
}

impl Deref for Segments {
    type Target = VecDeque<SegmentState>;

    fn deref(&self) -> &Self::Target {
        &self.list
    }
}

impl Segments {
    pub fn new(list: VecDeque<SegmentState>, is_open: bool, generation: u64) -> Self {
        Self { list, is_open, generation }
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The segment that holds entry `index`.
    pub fn of_index(&self, index: u64) -> Option<&SegmentState> {
        self.last_starting_by(index).filter(|segment| index < segment.next_index)
    }

    /// The last segment that starts at or before entry `index`.
    pub fn last_starting_by(&self, index: u64) -> Option<&SegmentState> {
        let count = self.list.partition_point(|segment| segment.base_index() <= index);
        self.list.get(count.checked_sub(1)?)
    }

    /// The first segment with a record at or after `offset`.
    pub fn of_offset(&self, offset: u64) -> Option<&SegmentState> {
        let count = self.list.partition_point(|segment| segment.next_offset <= offset);
        self.list.get(count)
    }

    /// The position of `segment` in the list, if it is still there.
    pub fn position(&self, segment: &Arc<Segment>) -> Option<usize> {
        self.list.iter().rposition(|known| Arc::ptr_eq(&known.segment, segment))
    }

    /// The state of `segment`, if it is still in the list.
    pub fn known(&self, segment: &Arc<Segment>) -> Option<&SegmentState> {
        self.list.get(self.position(segment)?)
    }

    /// Like [`Self::known`], but mutable.
    pub fn known_mut(&mut self, segment: &Arc<Segment>) -> Option<&mut SegmentState> {
        let at = self.position(segment)?;
        self.list.get_mut(at)
    }

    /// Whether a batch of `size` bytes fits in the last segment.
    pub fn has_room(&self, size: u64) -> bool {
        let tail = self.list.back().filter(|_| self.is_open);
        tail.is_some_and(|tail| tail.end + size <= tail.segment.header.capacity)
    }

    /// Adds a segment, which receives all further batches.
    pub fn begin(&mut self, segment: SegmentState) {
        // A segment truncated at its first entry has the same file name. The new one replaces it on disk, so
        // purging the old one would delete the new file.
        if self.list.back().is_some_and(|tail| tail.base_index() == segment.base_index()) {
            self.list.pop_back();
        }
        self.list.push_back(segment);
        self.is_open = true;
    }

    /// Adds a batch to the last segment, which must have room. Returns the segment and byte position.
    pub fn push(&mut self, header: &Header) -> (Arc<Segment>, u64) {
        let tail = self.list.back_mut().expect("the caller has rolled the log if necessary");
        let location = (Arc::clone(&tail.segment), tail.end);
        tail.push(header);
        location
    }

    /// Removes the entries from `index` on. That entry starts at `begin` and follows one of `last_term`. Returns the
    /// emptied segments, newest first, and the new last segment with its end position.
    pub fn truncate(&mut self, index: u64, begin: &Cursor, last_term: u64) -> (Vec<Arc<Segment>>, Option<Tail>) {
        let mut removed = Vec::new();
        while self.list.back().is_some_and(|later| later.base_index() >= index) {
            removed.extend(self.list.pop_back().map(|later| later.segment));
        }
        let survivor = self.list.back_mut().map(|tail| {
            if tail.next_index > index {
                tail.cut(begin, last_term);
            }
            (Arc::clone(&tail.segment), tail.end)
        });
        self.is_open = false;
        (removed, survivor)
    }

    /// Removes and returns the segments that hold only entries before `start`, except the last segment.
    pub fn purge(&mut self, start: u64) -> Vec<Arc<Segment>> {
        let mut removed = Vec::new();
        while self.list.len() > 1 && self.list.front().is_some_and(|first| first.next_index <= start) {
            removed.extend(self.list.pop_front().map(|first| first.segment));
        }
        removed
    }

    /// Removes and returns all segments, newest first.
    pub fn clear(&mut self) -> Vec<Arc<Segment>> {
        self.is_open = false;
        self.list.drain(..).rev().map(|segment| segment.segment).collect()
    }

    /// Starts a new generation, when the log restarts empty.
    pub fn begin_generation(&mut self) {
        self.generation += 1;
    }

    /// Reinserts a lost segment, replacing any segment of the same name, which had no readable entries.
    pub fn reinsert(&mut self, segment: SegmentState) {
        self.list.retain(|known| known.base_index() != segment.base_index());
        let at = self.list.partition_point(|known| known.base_index() < segment.base_index());
        self.list.insert(at, segment);
    }
}

/// The in-memory state of one segment, protected by the log's lock.
pub(crate) struct SegmentState {
    pub segment: Arc<Segment>,
    /// Byte after the last batch.
    pub end: u64,
    /// Index after the last entry.
    pub next_index: u64,
    /// Offset after the last record.
    pub next_offset: u64,
    pub last_term: u64,
    /// Newest time of a data batch in it or before it.
    pub last_time_ms: u64,
    index_step: u64,
    points: Vec<IndexPoint>,
    /// The last entry is unreadable, so the next one gets an index point.
    ends_damaged: bool,
}

impl SegmentState {
    pub fn new(segment: Arc<Segment>, index_step: u64) -> Self {
        let header = &segment.header;
        let next_index = header.base_index.0;
        let next_offset = header.base_offset.0;
        let last_term = header.term_before.0;
        let last_time_ms = header.time_before_ms;
        Self {
            end: SEGMENT_DATA_AT,
            next_index,
            next_offset,
            last_term,
            last_time_ms,
            index_step,
            points: Vec::new(),
            ends_damaged: false,
            segment,
        }
    }

    pub fn base_index(&self) -> u64 {
        self.segment.header.base_index.0
    }

    pub fn last(&self) -> Option<LogPosition> {
        (self.next_index > self.base_index()).then(|| LogPosition::new(self.last_term, self.next_index - 1))
    }

    /// Accounts for a batch at `self.end`.
    pub fn push(&mut self, header: &Header) {
        assert_eq!(header.index.0, self.next_index, "entries of a segment are consecutive");
        let is_far = self.points.last().is_none_or(|point| self.end - point.at >= self.index_step);
        if std::mem::take(&mut self.ends_damaged) || is_far {
            self.points.push(IndexPoint::of(self.end, self.last_time_ms, header));
        }
        self.end += header.batch_size() as u64;
        self.next_index += 1;
        self.next_offset = header.next_offset().0;
        self.last_term = header.term.0;
        if header.kind == BatchKind::Data {
            self.last_time_ms = self.last_time_ms.max(header.time_ms);
        }
    }

    /// Skips ahead using saved index `points` instead of a `push` per batch. The batch at the last point comes next.
    pub fn jump(&mut self, points: &[IndexPoint]) {
        let Some((next, before)) = points.split_last() else { return };
        // Keep the points that the scan has added after damaged ranges.
        self.points.extend_from_slice(before);
        self.points.retain(|point| point.at < next.at);
        self.points.sort_by_key(|point| point.at);
        self.points.dedup_by_key(|point| point.at);
        (self.end, self.next_index, self.next_offset) = (next.at, next.index, next.offset);
        self.last_time_ms = next.time_before_ms;
    }

    /// Resumes at `point`, after unreadable entries.
    pub fn skip_to(&mut self, point: IndexPoint) {
        (self.end, self.next_index, self.next_offset) = (point.at, point.index, point.offset);
        self.points.push(point);
    }

    /// Gives the next entry an index point, because the data before it is unreadable.
    pub fn index_next_entry(&mut self) {
        self.ends_damaged = true;
    }

    /// Adds a point, unless one is there.
    pub fn add_point(&mut self, mut point: IndexPoint) {
        let at = self.points.partition_point(|known| known.at < point.at);
        if self.points.get(at).is_none_or(|known| known.at > point.at) {
            // The time must be an upper bound, or a search by time would skip the records before the point.
            point.time_before_ms = self.points.get(at).map_or(self.last_time_ms, |next| next.time_before_ms);
            self.points.insert(at, point);
        }
    }

    /// Updates the index after a repair that ends at byte `end`, with the repaired entries' `points` and newest time.
    pub fn fill_in(&mut self, points: Vec<IndexPoint>, end: u64, time_ms: u64) {
        for point in self.points.iter_mut().filter(|point| point.at >= end) {
            point.time_before_ms = point.time_before_ms.max(time_ms);
        }
        self.points.extend(points);
        self.points.sort_unstable_by_key(|point| point.at);
        self.points.dedup_by_key(|point| point.at);
        self.last_time_ms = self.last_time_ms.max(time_ms);
    }

    pub fn points(&self) -> &[IndexPoint] {
        &self.points
    }

    /// Forgets everything from the entry that begins at `begin`.
    pub fn cut(&mut self, begin: &Cursor, last_term: u64) {
        self.points.retain(|point| point.at < begin.at);
        self.end = begin.at;
        self.next_index = begin.index;
        self.next_offset = begin.offset;
        self.last_term = last_term;
        // Keep the timestamp: it is an upper bound, and timestamps never decrease.
    }

    /// The last point for which `before` holds, or the first byte of data.
    fn last_point(&self, before: impl Fn(&IndexPoint) -> bool) -> IndexPoint {
        let count = self.points.partition_point(before);
        let header = &self.segment.header;
        count.checked_sub(1).map_or(
            IndexPoint {
                at: SEGMENT_DATA_AT,
                index: header.base_index.0,
                offset: header.base_offset.0,
                time_before_ms: header.time_before_ms,
                chain: header.chain,
                term: header.term_before.0,
            },
            |last| self.points[last],
        )
    }

    pub fn point_for_index(&self, index: u64) -> IndexPoint {
        self.last_point(|point| point.index <= index)
    }

    pub fn point_for_offset(&self, offset: u64) -> IndexPoint {
        self.last_point(|point| point.offset <= offset)
    }

    pub fn point_for_time(&self, time_ms: u64) -> IndexPoint {
        self.last_point(|point| point.time_before_ms < time_ms)
    }

    /// Offset of the first index point after byte `at`, or of the end.
    pub fn offset_after(&self, at: u64) -> u64 {
        let point = self.points.iter().find(|point| point.at > at);
        point.map_or(self.next_offset, |point| point.offset)
    }
}
