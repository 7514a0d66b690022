//! Detects ranges of missing or corrupt entries and finds their boundaries.
//!
//! ```text
//!   entry 6     entry 7      8      9        entry 10
//!   ──┬──────┬────────────┬──────┬───────┬───────────────
//!     │ good │ header bad │  ?   │   ?   │ header good, and the chain leads from it to the anchor
//!   ──┴──────┴────────────┴──────┴───────┴───────────────
//!            ▲ chain before              ▲ chain after
//! ```
//!
//! The *anchor* is a position after the break whose chain value is known independently: an index point, the next
//! segment's header or the durable mark. A header whose chain leads to the anchor belongs to the log, and its chain
//! value covers every earlier entry. Replacements for the lost entries can therefore be verified exactly.

use std::io;
use std::sync::Arc;

use arqon_proto::{BATCH_HEADER_SIZE, Header, Offset, RaftIndex, limits};

use crate::disk::{File, is_unreadable};
use crate::error::ReadError;
use crate::index::IndexPoint;
use crate::layout::SEGMENT_DATA_AT;
use crate::log::Log;
use crate::metrics::{self, Metrics};
use crate::resync::resync;
use crate::segment::{BatchError, Segment, Walk};
use crate::state::segments::SegmentState;
use crate::state::{LogCore, State};

/// A range of consecutive entries that this replica cannot read. The chain values at both ends are known, so
/// replacement entries can be verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// First entry lost.
    pub first: RaftIndex,
    /// Last entry lost.
    pub last: RaftIndex,
    /// Offset of the first record lost, if any is.
    pub first_offset: Offset,
    /// Offset after the last record lost; equal to `first_offset` when none is.
    pub next_offset: Offset,
    /// Segment file, and the first bad byte.
    pub location: String,
    /// What is wrong there.
    pub reason: String,
    /// Chain value that the first entry carries.
    pub(crate) chain_before: u64,
    /// Chain value that the entry after the last one carries.
    pub(crate) chain_after: u64,
    pub(crate) hole: Hole,
}

/// Location of the lost bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Hole {
    /// Bytes `at..end` of the segment that begins with entry `base`.
    Inside { base: u64, at: u64, end: u64 },
    /// Between two segments. `lost` lists any unusable files in the gap.
    Between { lost: Vec<String> },
}

impl Damage {
    /// The error returned to readers of this range.
    #[must_use]
    pub fn read_error(&self) -> ReadError {
        ReadError::Damaged {
            first: self.first_offset,
            last: Offset(self.next_offset.0.wrapping_sub(1)),
            index: self.first,
            reason: format!("{}: {}", self.location, self.reason),
        }
    }

    /// The byte range, if the damage is inside one segment.
    pub(crate) fn bytes(&self) -> Option<(u64, u64)> {
        match self.hole {
            Hole::Inside { at, end, .. } => Some((at, end)),
            Hole::Between { .. } => None,
        }
    }

    fn is_in_segment_of(&self, other: &Self) -> bool {
        let base_of = |damage: &Self| match damage.hole {
            Hole::Inside { base, .. } => Some(base),
            Hole::Between { .. } => None,
        };
        base_of(self).is_some_and(|base| base_of(other) == Some(base))
    }

    /// Merges `other`, an adjacent or overlapping range in the same segment.
    fn join(&mut self, other: &Self) {
        let (Hole::Inside { at, end, .. }, Some((other_at, other_end))) = (&mut self.hole, other.bytes()) else {
            return;
        };
        if other.first < self.first {
            (self.first, self.first_offset, self.chain_before) = (other.first, other.first_offset, other.chain_before);
            (self.location, self.reason) = (other.location.clone(), other.reason.clone());
            *at = other_at;
        }
        if other.last > self.last {
            (self.last, self.next_offset, self.chain_after) = (other.last, other.next_offset, other.chain_after);
            *end = other_end;
        }
    }

    /// The first damaged byte, if the damage is inside `segment`.
    pub(crate) fn inside(&self, segment: &SegmentState) -> Option<u64> {
        match self.hole {
            Hole::Inside { base, at, .. } if base == segment.base_index() => Some(at),
            _ => None,
        }
    }
}

/// A log's known damage, sorted and non-overlapping. The `damage_count` metric is the total over all logs.
#[derive(Default)]
pub(crate) struct DamageList {
    list: Vec<Damage>,
    metrics: Arc<Metrics>,
}

impl DamageList {
    pub fn new(metrics: Arc<Metrics>, found: Vec<Damage>) -> Self {
        metrics::add(&metrics.damage_found_count, found.len());
        metrics::add(&metrics.damage_count, found.len());
        Self { list: found, metrics }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Damage> {
        self.list.iter()
    }

    /// Adds `damage`, merging adjacent and overlapping ranges, so two ranges in a segment always have a readable
    /// entry between them. Returns false if it is already known or the list is full.
    pub fn insert(&mut self, mut damage: Damage) -> bool {
        let begin = self.list.partition_point(|known| known.last.next() < damage.first);
        let count = self.list[begin..].partition_point(|known| known.first <= damage.last.next());
        let neighbours = &self.list[begin..begin + count];
        if neighbours.iter().any(|known| known.first <= damage.first && known.last >= damage.last) {
            return false;
        }
        let joined: Vec<_> = neighbours.iter().filter(|known| damage.is_in_segment_of(known)).cloned().collect();
        let overlaps = |known: &Damage| known.first <= damage.last && known.last >= damage.first;
        if neighbours.iter().any(|known| overlaps(known) && !joined.contains(known))
            || self.list.len() - joined.len() >= limits::DAMAGE_COUNT_MAX
        {
            return false;
        }
        joined.iter().for_each(|known| damage.join(known));
        self.retain(|known| !joined.contains(known));
        let at = self.list.partition_point(|known| known.last < damage.first);
        self.list.insert(at, damage);
        metrics::add(&self.metrics.damage_found_count, 1);
        metrics::add(&self.metrics.damage_count, 1);
        true
    }

    pub fn at_index(&self, index: u64) -> Option<&Damage> {
        let at = self.list.partition_point(|known| known.last.0 < index);
        self.list.get(at).filter(|damage| damage.first.0 <= index)
    }

    pub fn at_offset(&self, offset: u64) -> Option<&Damage> {
        self.list.iter().find(|damage| (damage.first_offset.0..damage.next_offset.0).contains(&offset))
    }

    /// The first damage inside `segment` at or after byte `at`.
    pub fn inside_from(&self, segment: &SegmentState, at: u64) -> Option<(u64, &Damage)> {
        if self.list.is_empty() {
            return None;
        }
        let inside = self.list.iter().filter_map(|damage| Some((damage.inside(segment)?, damage)));
        inside.filter(|(damaged_at, _)| *damaged_at >= at).min_by_key(|(damaged_at, _)| *damaged_at)
    }

    /// The gap directly before the segment that starts with entry `base`.
    pub fn before_segment(&self, base: u64) -> Option<&Damage> {
        self.list.iter().find(|damage| matches!(damage.hole, Hole::Between { .. }) && damage.last.0 + 1 == base)
    }

    /// Returns whether the range was listed.
    pub fn remove(&mut self, damage: &Damage) -> bool {
        self.retain(|known| known != damage) > 0
    }

    /// Drops ranges entirely outside the entries `from..end`. Returns the names of files that are no longer needed.
    pub fn keep(&mut self, from: u64, end: u64) -> Vec<String> {
        let mut lost_files = Vec::new();
        self.retain(|damage| {
            let keeps = damage.last.0 >= from && damage.first.0 < end;
            if let Hole::Between { lost } = &damage.hole
                && !keeps
            {
                lost_files.extend(lost.iter().cloned());
            }
            keeps
        });
        lost_files
    }

    fn retain(&mut self, keep: impl FnMut(&Damage) -> bool) -> usize {
        let before = self.list.len();
        self.list.retain(keep);
        let removed = before - self.list.len();
        metrics::subtract(&self.metrics.damage_count, removed);
        removed
    }
}

impl Drop for DamageList {
    fn drop(&mut self) {
        metrics::subtract(&self.metrics.damage_count, self.list.len());
    }
}

/// The position of a scan along the hash chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub at: u64,
    pub index: u64,
    pub offset: u64,
    pub chain: u64,
    pub term: u64,
}

/// A position with a known chain value, and its byte position and offset if those are known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Anchor {
    pub at: Option<u64>,
    pub index: u64,
    pub offset: Option<u64>,
    pub chain: u64,
}

impl Anchor {
    pub fn matches(&self, cursor: &Cursor) -> bool {
        self.index == cursor.index
            && self.chain == cursor.chain
            && self.at.is_none_or(|at| at == cursor.at)
            && self.offset.is_none_or(|offset| offset == cursor.offset)
    }
}

impl Cursor {
    /// The cursor after the batch with `header`, which is at this cursor. `None` if the batch does not continue the
    /// chain.
    pub fn after(&self, bytes: &[u8; BATCH_HEADER_SIZE], header: &Header) -> Option<Self> {
        let actual = (header.index.0, header.base_offset.0, header.chain);
        if actual != (self.index, self.offset, self.chain) || header.term.0 < self.term {
            return None;
        }
        let index = header.index.0 + 1;
        let offset = header.next_offset().0;
        let at = self.at + header.batch_size() as u64;
        Some(Self { at, index, offset, chain: Header::chain_value(bytes), term: header.term.0 })
    }
}

/// A break of the chain, or a batch whose payload fails its checks.
pub(crate) struct Break {
    pub at: Cursor,
    /// The end of the batch, if its header is intact and continues the chain.
    pub batch_end: Option<Cursor>,
    pub reason: String,
}

/// Checks every batch from `from`, the position of `walk`, to byte `end`. `on_batch` receives the size of each batch
/// and returns whether to continue.
pub(crate) fn first_break(
    walk: &mut Walk<'_>,
    segment: &Segment,
    from: Cursor,
    end: u64,
    mut on_batch: impl FnMut(usize) -> bool,
) -> io::Result<(Cursor, Option<Break>)> {
    let mut cursor = from;
    let broken = |at: Cursor, batch_end: Option<Cursor>, reason: &str| {
        Ok((at, Some(Break { at, batch_end, reason: reason.to_owned() })))
    };
    while cursor.at < end {
        let bytes = match walk.bytes() {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return broken(cursor, None, "unexpected end of file"),
            Err(error) if is_unreadable(&error) => return broken(cursor, None, &error.to_string()),
            Err(error) => return Err(error),
        };
        let header = match Header::decode(&bytes) {
            Ok(header) => header,
            Err(error) => return broken(cursor, None, &error.to_string()),
        };
        let Some(next) = cursor.after(&bytes, &header) else {
            return broken(cursor, None, "the batch does not continue the chain");
        };
        if next.at > end {
            return broken(cursor, None, "the batch extends past the end of the segment's data");
        }
        match walk.batch(segment, cursor.at, &header) {
            Ok(_) => {}
            Err(BatchError::Disk(error)) if !BatchError::is_damage_of(&error) => return Err(error),
            Err(_) if header.index.0 < segment.intact_index.load(std::sync::atomic::Ordering::Relaxed) => {}
            Err(error) => return broken(cursor, Some(next), &error.to_string()),
        }
        walk.at = next.at;
        cursor = next;
        if !on_batch(header.batch_size()) {
            break;
        }
    }
    Ok((cursor, None))
}

/// A verifiable part of a segment: from a known position, through further known positions, to its end.
pub(crate) struct CheckRange {
    pub segment: Arc<Segment>,
    pub from: Cursor,
    /// In order; the last one is the end.
    anchors: Vec<Anchor>,
    pub end: u64,
    /// Term of the entry that follows in the same segment, if one does.
    next_term: Option<u64>,
}

impl CheckRange {
    /// Starts at the last index point at or before byte `at`, and ends at the end of the segment or at the first
    /// entry that may be unwritten. `None` if that range is empty.
    pub fn of(state: &State, number: usize, at: u64) -> Option<Self> {
        let known = state.segments.get(number)?;
        let header = &known.segment.header;
        let begin = Cursor {
            at: SEGMENT_DATA_AT,
            index: header.base_index.0,
            offset: header.base_offset.0,
            chain: header.chain,
            term: header.term_before.0,
        };
        let start_point = known.points().iter().rfind(|point| point.at <= at);
        let from = start_point.map_or(begin, |point| Cursor {
            at: point.at,
            index: point.index,
            offset: point.offset,
            chain: point.chain,
            // The previous entry's term is unknown here. 0 is a safe lower bound.
            term: 0,
        });
        let anchor = |at, index, offset, chain| Anchor { at: Some(at), index, offset: Some(offset), chain };
        let flushed_end = state.flushed.end_index();
        let unflushed = if known.next_index > flushed_end {
            let first = state.recent.at_index(flushed_end);
            Some(first.filter(|first| Arc::ptr_eq(&first.segment, &known.segment))?)
        } else {
            None
        };
        let last = match (unflushed, state.segments.get(number + 1)) {
            (Some(first), _) => {
                let header = &first.batch.header;
                anchor(first.at, header.index.0, header.base_offset.0, header.chain)
            }
            // A hole follows: only the bytes before it are known.
            (None, Some(next)) if next.base_index() != known.next_index => {
                let damage = state.damage.before_segment(next.base_index())?;
                anchor(known.end, known.next_index, known.next_offset, damage.chain_before)
            }
            (None, Some(next)) => anchor(known.end, known.next_index, known.next_offset, next.segment.header.chain),
            (None, None) => anchor(known.end, known.next_index, known.next_offset, state.extent.chain()),
        };
        let end = last.at?;
        let points = known.points().iter().filter(|point| point.at > from.at && point.at < end);
        let mut anchors: Vec<_> =
            points.map(|point| anchor(point.at, point.index, point.offset, point.chain)).collect();
        anchors.push(last);
        let next_term = unflushed.map(|first| first.batch.header.term.0);
        (from.at < end).then(|| Self { segment: Arc::clone(&known.segment), from, anchors, end, next_term })
    }

    /// The remainder, after everything before `from` was checked.
    pub fn starting_at(self, from: Cursor) -> Self {
        Self { from, ..self }
    }

    /// The damaged range at a break, and the index point at which reading can resume.
    pub fn damage(&self, broken: Break) -> io::Result<Option<(Damage, Option<IndexPoint>)>> {
        let file = self.segment.file()?;
        let Break { at: from, batch_end, reason } = broken;
        // The batch header gives the start of the next batch. If that one is lost too, both are one range,
        // because readers could not start between them.
        let end = match batch_end.filter(|end| self.continues_at(file.as_ref(), end)) {
            Some(end) => Some(end),
            None => self.resync(file.as_ref(), &from)?,
        };
        let Some(end) = end.filter(|end| end.index > from.index && end.at > from.at) else { return Ok(None) };
        let term = if end.at == self.end {
            self.next_term
        } else {
            Walk::new(file.as_ref(), end.at, self.end).next().ok().flatten().map(|(_, header)| header.term.0)
        };
        let resume_point = term.map(|term| IndexPoint {
            at: end.at,
            index: end.index,
            offset: end.offset,
            // The timestamps of the lost entries are unknown; see `SegmentState::add_point`.
            time_before_ms: 0,
            chain: end.chain,
            term,
        });
        let damage = Damage {
            first: RaftIndex(from.index),
            last: RaftIndex(end.index - 1),
            first_offset: Offset(from.offset),
            next_offset: Offset(end.offset),
            location: format!("{} byte {}", self.segment.path(), from.at),
            reason,
            chain_before: from.chain,
            chain_after: end.chain,
            hole: Hole::Inside { base: self.segment.header.base_index.0, at: from.at, end: end.at },
        };
        Ok(Some((damage, resume_point)))
    }

    /// Whether the range ends at the cursor, or a header there continues the chain.
    fn continues_at(&self, file: &dyn File, cursor: &Cursor) -> bool {
        let found = || Walk::growing(file, cursor.at, self.end).bytes().ok().flatten();
        cursor.at == self.end
            || found()
                .is_some_and(|bytes| Header::decode(&bytes).is_ok_and(|header| cursor.after(&bytes, &header).is_some()))
    }

    fn resync(&self, file: &dyn File, from: &Cursor) -> io::Result<Option<Cursor>> {
        for anchor in self.anchors.iter().filter(|anchor| anchor.at.is_some_and(|at| at > from.at)) {
            let (Some(at), Some(offset)) = (anchor.at, anchor.offset) else { continue };
            let reached = Cursor { at, index: anchor.index, offset, chain: anchor.chain, term: from.term };
            let is_anchor_intact = at == self.end
                || {
                    let found = Walk::new(file, at, self.end).next();
                    let expected = (anchor.index, offset, anchor.chain);
                    matches!(found, Ok(Some((_, header))) if (header.index.0, header.base_offset.0, header.chain) == expected)
                };
            if is_anchor_intact {
                return Ok(Some(resync(file, from, at, anchor)?.unwrap_or(reached)));
            }
        }
        Ok(None)
    }
}

impl LogCore {
    /// Finds and records the damaged range that a reader hit at byte `at`, and any others since the preceding index
    /// point. `None` if the data now passes its checks or the range's boundaries cannot be found.
    pub fn examine(&self, segment: &Arc<Segment>, at: u64) -> Option<Damage> {
        let mut last_start_at = 0;
        loop {
            let range = {
                let state = self.lock();
                let number = state.segments.position(segment)?;
                CheckRange::of(&state, number, at)?
            };
            // The next iteration skips recorded damage, unless the list was full.
            if range.from.at <= last_start_at {
                return None;
            }
            last_start_at = range.from.at;
            let found = self.first_damage(&range, at)?;
            if found.bytes().is_some_and(|(_, end)| end > at) {
                return Some(found);
            }
        }
    }

    /// Finds and records the first damage in `range`, up to the batch at byte `at`.
    fn first_damage(&self, range: &CheckRange, at: u64) -> Option<Damage> {
        let segment = &range.segment;
        let limit = at.max(range.from.at) + 1;
        let mut checked_end = range.from.at;
        let mut read_from = None;
        let found = segment.file().and_then(|file| {
            let file = read_from.insert(file);
            let mut walk = Walk::of_batches(file.as_ref(), range.from.at, range.end, usize::MAX >> 1);
            first_break(&mut walk, segment, range.from, range.end, |size| {
                checked_end += size as u64;
                checked_end < limit
            })
        });
        let damage = found.and_then(|(_, broken)| broken.map_or(Ok(None), |broken| range.damage(broken)));
        match damage {
            Ok(found) => found.map(|(damage, resume_point)| {
                if let Some(file) = &read_from {
                    self.record_damage((segment, file), &damage, resume_point);
                }
                damage
            }),
            Err(error) => {
                tracing::warn!(group = self.group.0, "{} cannot be read: {error}", segment.path());
                None
            }
        }
    }

    /// Records `damage`, found in the given segment file, so that it is repaired and not read. Reads of later entries
    /// resume at `resume_point`.
    pub fn record_damage(
        &self,
        (segment, file): (&Arc<Segment>, &Arc<dyn File>),
        damage: &Damage,
        resume_point: Option<IndexPoint>,
    ) {
        let mut state = self.lock();
        let Some(next_index) = state.segments.known(segment).map(|known| known.next_index) else { return };
        // A repair has replaced the file in the meantime.
        if !segment.file().is_ok_and(|now| Arc::ptr_eq(&now, file)) {
            return;
        }
        // The check ran without the lock; entries truncated since then are not damage.
        if damage.last.0 >= next_index {
            return;
        }
        segment.forbid_reuse();
        // Purged entries are not needed and no replica can supply them, so readers only have to skip them.
        let is_purged = damage.last.0 < state.extent.first_index();
        if is_purged || state.damage.insert(damage.clone()) {
            // The next entry may have been appended since the check.
            let appended = state.recent.at_index(damage.last.0 + 1).filter(|next| Arc::ptr_eq(&next.segment, segment));
            let resume_point =
                resume_point.or_else(|| appended.map(|next| IndexPoint::of(next.at, 0, &next.batch.header)));
            match (resume_point, state.segments.known_mut(segment)) {
                (Some(point), Some(known)) => known.add_point(point),
                (None, Some(known)) if damage.last.0 + 1 == next_index => known.index_next_entry(),
                _ => {}
            }
            drop(state);
            if is_purged {
                return;
            }
            let first = damage.first.0;
            let last = damage.last.0;
            tracing::warn!(
                group = self.group.0,
                replica = self.replica.0,
                "entries {first} to {last} are damaged, at {}: {}",
                damage.location,
                damage.reason
            );
        }
    }
}

impl Log {
    /// Known damaged ranges, in order, as found by recovery, readers or the scrubber. At most 256 are tracked; further
    /// ones are found once these are repaired.
    #[must_use]
    pub fn damaged(&self) -> Vec<Damage> {
        self.core.lock().damage.iter().cloned().collect()
    }
}
