//! Log reads, served from the in-memory cache of recent entries or else from the segments.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arqon_proto::{Batch, BatchKind, Header, Offset, RaftIndex, Term};

use crate::damage::Damage;
use crate::disk::is_unreadable;
use crate::error::ReadError;
use crate::index::IndexPoint;
use crate::log::Log;
use crate::position::LogPosition;
use crate::recent::Recent;
use crate::segment::{BatchError, Segment, Walk};
use crate::state::segments::SegmentState;
use crate::state::{LogCore, State};

/// A segment range to scan. Determined under the lock and read without it.
struct Span {
    segment: Arc<Segment>,
    at: u64,
    end: u64,
    /// Offset after the last record before `end`.
    next_offset: u64,
    /// Index and offset of the next entry to walk.
    index: u64,
    offset: u64,
}

/// What a walk does with a header.
enum Step {
    Skip,
    Take,
    Stop,
}

impl Span {
    /// From `from` to the end of `segment`, or to the first cached entry, since cached entries may not be written yet.
    fn of(state: &State, segment: &SegmentState, from: IndexPoint) -> Self {
        let mut end = segment.end;
        let mut next_offset = segment.next_offset;
        if let Some(oldest) = state.recent.front()
            && Arc::ptr_eq(&oldest.segment, &segment.segment)
        {
            (end, next_offset) = (oldest.at, oldest.batch.header.base_offset.0);
        }
        let segment = Arc::clone(&segment.segment);
        Self { segment, at: from.at, end, next_offset, index: from.index, offset: from.offset }
    }

    /// Like `of`, but stops at the first known damage.
    fn until_damage(state: &State, segment: &SegmentState, from: IndexPoint) -> Self {
        let mut span = Self::of(state, segment, from);
        if let Some((at, damage)) = state.damage.inside_from(segment, from.at)
            && at < span.end
        {
            (span.end, span.next_offset) = (at, damage.first_offset.0);
        }
        span
    }
}

/// A run of entries through `until`. All have its term, unless `span` or `recent` supplies the earlier ones.
struct TermChange {
    /// Term of the first entry.
    term: Term,
    /// The entries on disk.
    span: Option<Span>,
    /// The cached entries, which may not be written yet.
    recent: Vec<LogPosition>,
    until: LogPosition,
}

impl LogCore {
    /// Splits the whole log at its index points. With `presumes`, lost entries are assumed to have the term of the
    /// entry that follows them.
    fn term_changes(&self, presumes: bool) -> Result<Vec<TermChange>, ReadError> {
        let state = self.lock();
        let first_recent = state.recent.first_index().unwrap_or(u64::MAX);
        let mut changes: Vec<TermChange> = Vec::new();
        let mut term = state.extent.purged().map_or(Term(0), |purged| purged.term);
        for segment in state.segments.iter() {
            if let Some(damage) = state.damage.before_segment(segment.base_index()) {
                let until = LogPosition { term: segment.segment.header.term_before, index: damage.last };
                if until.term != term && !presumes {
                    return Err(damage.read_error());
                }
                changes.push(TermChange { term, span: None, recent: Vec::new(), until });
            }
            // Damage at the start of a segment has no index point.
            if !presumes
                && let Some(first) = segment.points().first()
                && first.index > segment.base_index()
                && Term(first.term) != segment.segment.header.term_before
                && let Some(damage) = state.damage.at_index(segment.base_index())
            {
                return Err(damage.read_error());
            }
            term = Term(segment.last_term);
            let Some(last) = segment.last() else { continue };
            let position = |point: &IndexPoint| LogPosition::new(point.term, point.index);
            for (number, from) in segment.points().iter().enumerate() {
                let until = segment.points().get(number + 1).map_or(last, position);
                let differs = from.term != until.term.0;
                let within = |recent: &&Recent| (from.index..until.index.0).contains(&recent.batch.header.index.0);
                let recent = state.recent.iter().filter(within).map(|recent| &recent.batch.header);
                let recent = recent.map(LogPosition::of);
                changes.push(TermChange {
                    term: Term(from.term),
                    span: (differs && from.index < first_recent).then(|| Span::of(&state, segment, *from)),
                    recent: if differs { recent.collect() } else { Vec::new() },
                    until,
                });
            }
        }
        Ok(changes)
    }

    /// Scans the headers of `span` and reads about `size` bytes of the batches that `choose` selects. Skips damage for
    /// which `is_before` is true. Returns whether it reached the end of the span.
    fn walk(
        &self,
        mut span: Span,
        size: usize,
        is_before: impl Fn(&Damage) -> bool,
        mut choose: impl FnMut(&Header) -> Step,
        mut take: impl FnMut(Batch),
    ) -> Result<bool, ReadError> {
        let segment = Arc::clone(&span.segment);
        let file = segment.file()?;
        let mut walk = Walk::of_batches(file.as_ref(), span.at, span.end, size);
        let mut at = span.at;
        loop {
            let found = match walk.next() {
                Ok(Some((_, header))) if header.index.0 == span.index => Ok(header),
                Ok(Some((_, header))) => Err(format!("found entry {} instead of entry {}", header.index, span.index)),
                Ok(None) if walk.at >= span.end => return Ok(true),
                Ok(None) => Err("unexpected end of file".to_owned()),
                Err(BatchError::Disk(error)) if !is_unreadable(&error) => return Err(error.into()),
                Err(error) => Err(error.to_string()),
            };
            let header = match found {
                Ok(header) => header,
                Err(reason) => {
                    let known = self.examine(&segment, at).filter(&is_before);
                    let Some((known, (_, end))) = known.and_then(|known| Some((known.clone(), known.bytes()?))) else {
                        return Err(self.damage(&span, at, None, reason));
                    };
                    (walk.at, at) = (end, end);
                    (span.index, span.offset) = (known.last.0 + 1, known.next_offset.0);
                    continue;
                }
            };
            match choose(&header) {
                Step::Skip => {}
                Step::Stop => return Ok(false),
                Step::Take => match walk.batch(&segment, at, &header) {
                    Ok(batch) => take(batch),
                    Err(BatchError::Disk(error)) if !BatchError::is_damage_of(&error) => return Err(error.into()),
                    Err(error) => return Err(self.damage(&span, at, Some(&header), error.to_string())),
                },
            }
            (span.index, span.offset) = (header.index.0 + 1, header.next_offset().0);
            at = walk.at;
        }
    }

    /// A predicate for damage that affects only purged entries and can be ignored.
    fn is_purged(&self) -> impl Fn(&Damage) -> bool {
        let first = self.lock().extent.first_index();
        move |damage| damage.last.0 < first
    }

    /// Offset after the last record at or before index `through`.
    fn offset_after(&self, state: &State, through: RaftIndex) -> Result<Offset, ReadError> {
        if through.0 + 1 >= state.extent.end_index() {
            return Ok(state.extent.next_offset());
        }
        if through.0 < state.extent.first_index() {
            return Ok(state.extent.log_start());
        }
        Ok(self.locate(state, through.0)?.1.next_offset())
    }

    /// The header of the batch that holds the record before `offset`, unless that is purged.
    fn header_before(&self, offset: Offset) -> Result<Option<Header>, ReadError> {
        let holds_it = |header: &Header| header.next_offset() >= offset;
        let span = {
            let state = self.lock();
            if offset <= state.extent.log_start() {
                return Ok(None);
            }
            if state.recent.front().is_some_and(|oldest| oldest.batch.header.base_offset < offset) {
                let mut gathered = Gathered::new(0);
                state.gather_recent(offset.0 - 1, RaftIndex(u64::MAX), &mut gathered);
                return Ok(gathered.batches.pop().map(|batch| batch.header));
            }
            if let Some(damage) = state.damage.at_offset(offset.0 - 1).filter(|damage| damage.bytes().is_none()) {
                return Err(self.damaged_read(damage));
            }
            let Some(segment) = state.segments.of_offset(offset.0 - 1) else { return Ok(None) };
            Span::of(&state, segment, segment.point_for_offset(offset.0 - 1))
        };
        let mut found = None;
        let choose = |header: &Header| {
            found = holds_it(header).then(|| header.clone());
            if found.is_some() { Step::Stop } else { Step::Skip }
        };
        match self.walk(span, 0, |damage| damage.next_offset < offset, choose, drop) {
            // Purged and erased during the read.
            Err(_) if offset <= self.lock().extent.log_start() => Ok(None),
            walked => walked.map(|_| found),
        }
    }

    /// Counts a read of known damage and returns its error.
    fn damaged_read(&self, damage: &Damage) -> ReadError {
        self.engine.metrics.damaged_read_count.fetch_add(1, Ordering::Relaxed);
        damage.read_error()
    }

    fn damage(&self, span: &Span, at: u64, header: Option<&Header>, reason: String) -> ReadError {
        self.engine.metrics.damaged_read_count.fetch_add(1, Ordering::Relaxed);
        let known = self.examine(&span.segment, at);
        if let Some(damage) = known.filter(|damage| (damage.first.0..=damage.last.0).contains(&span.index)) {
            return damage.read_error();
        }
        let (index, first, next) = match header {
            Some(header) => (header.index.0, header.base_offset.0, header.next_offset().0),
            // Without a header, assume that everything up to the next index point is lost.
            None => {
                let state = self.lock();
                let known = state.segments.known(&span.segment);
                let next = known.map_or(span.offset, |known| known.offset_after(at));
                (span.index, span.offset, next)
            }
        };
        tracing::warn!(group = self.group.0, index, "damaged bytes in {} at {at}: {reason}", span.segment.path());
        ReadError::Damaged { first: Offset(first), last: Offset(next.wrapping_sub(1)), index: RaftIndex(index), reason }
    }
}

fn at_or_after(header: &Header, time_ms: u64) -> bool {
    header.kind == BatchKind::Data && header.time_ms >= time_ms
}

/// Batches collected up to a size limit. The first one is always accepted.
struct Gathered {
    batches: Vec<Batch>,
    size: usize,
    size_max: usize,
}

impl Gathered {
    fn new(size_max: usize) -> Self {
        Self { batches: Vec::new(), size: 0, size_max }
    }

    /// The collected batches, or the error if there are none.
    fn or(self, error: impl FnOnce() -> ReadError) -> Result<Vec<Batch>, ReadError> {
        if self.batches.is_empty() { Err(error()) } else { Ok(self.batches) }
    }

    fn fits(&mut self, header: &Header) -> bool {
        let size = self.size + header.batch_size();
        if !self.batches.is_empty() && size > self.size_max || self.size > self.size_max {
            return false;
        }
        self.size = size;
        true
    }
}

impl Log {
    /// Reads consecutive entries in `range`, up to about `size_max` bytes but at least one entry if any exists.
    ///
    /// # Errors
    /// The start was purged, the data is damaged, or the disk failed. Entries before a damaged one are returned first.
    pub fn entries(&self, range: Range<RaftIndex>, size_max: usize) -> Result<Vec<Batch>, ReadError> {
        let mut next = range.start.0;
        let mut gathered = Gathered::new(size_max);
        loop {
            let span = {
                let state = self.core.lock();
                let first = state.extent.first_index();
                if range.start.0 < first && range.start < range.end {
                    return Err(ReadError::Purged { first: RaftIndex(first) });
                }
                let end = range.end.0.min(state.extent.end_index());
                while next < end
                    && let Some(recent) = state.recent.at_index(next)
                {
                    if !gathered.fits(&recent.batch.header) {
                        return Ok(gathered.batches);
                    }
                    gathered.batches.push(recent.batch.clone());
                    next += 1;
                }
                if next >= end {
                    return Ok(gathered.batches);
                }
                if let Some(damage) = state.damage.at_index(next) {
                    return gathered.or(|| self.core.damaged_read(damage));
                }
                let Some(segment) = state.segments.of_index(next) else { return Ok(gathered.batches) };
                Span::until_damage(&state, segment, segment.point_for_index(next))
            };
            let Gathered { batches, size, size_max } = &mut gathered;
            let wanted = size_max.saturating_sub(*size);
            let start = next;
            let choose = |header: &Header| {
                if header.index.0 < start {
                    return Step::Skip;
                }
                let new_size = *size + header.batch_size();
                if header.index >= range.end || *size > 0 && new_size > *size_max {
                    return Step::Stop;
                }
                *size = new_size;
                Step::Take
            };
            let is_before = |damage: &Damage| damage.last.0 < start;
            let result = self.core.walk(span, wanted, is_before, choose, |batch| {
                next = batch.header.index.0 + 1;
                batches.push(batch);
            });
            match result {
                Ok(true) if next > start => {}
                Ok(true) if gathered.batches.is_empty() => {
                    return Err(io::Error::other(format!("entry {next} is not at its indexed position")).into());
                }
                Ok(_) => return Ok(gathered.batches),
                Err(_) if !gathered.batches.is_empty() => return Ok(gathered.batches),
                // Purged and erased during the read, which the next iteration reports.
                Err(_) if range.start.0 < self.core.lock().extent.first_index() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads data batches from offset `from` through index `through`, up to about `size_max` bytes but at least one
    /// batch if any exists. The first batch may start before `from`.
    ///
    /// # Errors
    /// The offset is below the log start, the data is damaged, or the disk failed. Batches before a damaged one are
    /// returned first.
    pub fn read_data(&self, from: Offset, through: RaftIndex, size_max: usize) -> Result<Vec<Batch>, ReadError> {
        let mut gathered = Gathered::new(size_max);
        let mut next = from.0;
        loop {
            let span = {
                let state = self.core.lock();
                if from < state.extent.log_start() {
                    return Err(ReadError::OutOfRange { log_start: state.extent.log_start() });
                }
                if next >= state.extent.next_offset().0 {
                    return Ok(gathered.batches);
                }
                if state.recent.front().is_some_and(|oldest| oldest.batch.header.base_offset.0 <= next) {
                    state.gather_recent(next, through, &mut gathered);
                    return Ok(gathered.batches);
                }
                if let Some(damage) = state.damage.at_offset(next) {
                    return if damage.first > through {
                        Ok(gathered.batches)
                    } else {
                        gathered.or(|| self.core.damaged_read(damage))
                    };
                }
                let Some(segment) = state.segments.of_offset(next) else { return Ok(gathered.batches) };
                Span::until_damage(&state, segment, segment.point_for_offset(next))
            };
            let span_next = span.next_offset;
            let Gathered { batches, size, size_max } = &mut gathered;
            let wanted = size_max.saturating_sub(*size);
            let start = next;
            let choose = |header: &Header| {
                if header.index > through {
                    return Step::Stop;
                }
                if header.kind != BatchKind::Data || header.next_offset().0 <= start {
                    return Step::Skip;
                }
                let new_size = *size + header.batch_size();
                if *size > 0 && new_size > *size_max {
                    return Step::Stop;
                }
                *size = new_size;
                Step::Take
            };
            let is_before = |damage: &Damage| damage.next_offset.0 <= start;
            match self.core.walk(span, wanted, is_before, choose, |batch| batches.push(batch)) {
                Ok(true) if span_next > next => next = span_next,
                // Damage was recorded after the index lookup. The next read repeats the lookup.
                Ok(true) if gathered.batches.is_empty() => {
                    return Err(io::Error::other(format!("offset {next} is not at its indexed position")).into());
                }
                Ok(true) => return Ok(gathered.batches),
                Ok(false) => return Ok(gathered.batches),
                Err(_) if !gathered.batches.is_empty() => return Ok(gathered.batches),
                // Purged and erased during the read, which the next iteration reports.
                Err(_) if from < self.core.lock().extent.log_start() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether a read from `offset` needs no disk access: the offset is cached or past the end.
    #[must_use]
    pub fn is_recent(&self, offset: Offset) -> bool {
        let state = self.core.lock();
        let oldest = state.recent.front().map(|oldest| oldest.batch.header.base_offset);
        offset >= state.extent.next_offset() || oldest.is_some_and(|oldest| oldest <= offset)
    }

    /// Offset of the first record whose batch time is at or after `time_ms` (ms since 1970), searching through index
    /// `through`. If there is none, the offset after the last record searched.
    ///
    /// # Errors
    /// A scanned header is damaged, or the disk failed.
    pub fn offset_at_time(&self, time_ms: u64, through: RaftIndex) -> Result<Offset, ReadError> {
        let mut offset = self.indexed_offset_at_time(time_ms, through)?;
        // The index lacks the times of entries that were damaged when it was built, so the log has to confirm it.
        while let Some(header) = self.core.header_before(offset)?.filter(|header| header.time_ms >= time_ms) {
            offset = header.base_offset;
        }
        Ok(offset)
    }

    fn indexed_offset_at_time(&self, time_ms: u64, through: RaftIndex) -> Result<Offset, ReadError> {
        let mut next_index = 0;
        loop {
            let span = {
                let state = self.core.lock();
                let through = through.min(state.extent.last().map_or(RaftIndex(0), |last| last.index));
                let first_recent = state.recent.first_index().unwrap_or(u64::MAX);
                let found = state.segments.iter().find(|segment| {
                    let on_disk = segment.base_index() < first_recent && segment.next_index > next_index;
                    on_disk && segment.last_time_ms >= time_ms
                });
                match found {
                    Some(segment) if segment.base_index() <= through.0 => {
                        let hole = state.damage.before_segment(segment.base_index());
                        if let Some(damage) = hole.filter(|_| segment.segment.header.time_before_ms >= time_ms) {
                            return Err(self.core.damaged_read(damage));
                        }
                        next_index = segment.next_index;
                        let from = segment.point_for_time(time_ms);
                        // The timestamps of the damaged entries are unknown.
                        if let Some(damage) = from.index.checked_sub(1).and_then(|before| state.damage.at_index(before))
                        {
                            return Err(self.core.damaged_read(damage));
                        }
                        Span::of(&state, segment, from)
                    }
                    Some(_) => return self.core.offset_after(&state, through),
                    None => {
                        let mut recent = state.recent.iter().map(|recent| &recent.batch.header);
                        let mut recent = recent.by_ref().take_while(|header| header.index <= through);
                        return match recent.find(|header| at_or_after(header, time_ms)) {
                            Some(header) => Ok(header.base_offset.max(state.extent.log_start())),
                            None => self.core.offset_after(&state, through),
                        };
                    }
                }
            };
            let mut found = None;
            let choose = |header: &Header| {
                if header.index > through || at_or_after(header, time_ms) {
                    found = Some(header.base_offset);
                    return Step::Stop;
                }
                Step::Skip
            };
            self.core.walk(span, 0, self.core.is_purged(), choose, drop)?;
            if let Some(offset) = found {
                return Ok(offset.max(self.log_start()));
            }
        }
    }

    /// The last entry of each term in `range`, in order. Damage causes an error only if a term may have ended inside
    /// the damaged range.
    ///
    /// # Errors
    /// Headers at a term change are damaged, or the disk failed.
    pub fn term_ends(&self, range: RangeInclusive<RaftIndex>) -> Result<Vec<LogPosition>, ReadError> {
        let mut failed_at = None;
        loop {
            match self.find_term_ends(&range, false) {
                // Retry: now that the damage is recorded, the entries after it may determine the term.
                Err(ReadError::Damaged { index, .. }) if failed_at < Some(index) => failed_at = Some(index),
                found => return found,
            }
        }
    }

    /// Like [`Log::term_ends`], but assumes that lost entries have the term of the entry after them. That may be wrong,
    /// so use it only for a log without another replica.
    ///
    /// # Errors
    /// The disk failed.
    pub fn presumed_term_ends(&self, range: RangeInclusive<RaftIndex>) -> Result<Vec<LogPosition>, ReadError> {
        self.find_term_ends(&range, true)
    }

    /// The header of an entry, whose records may be damaged.
    ///
    /// # Errors
    /// It is damaged or not in the log, or the disk failed.
    pub fn header(&self, index: RaftIndex) -> io::Result<Header> {
        let state = self.core.lock();
        Ok(self.core.locate(&state, index.0)?.1)
    }

    fn find_term_ends(&self, range: &RangeInclusive<RaftIndex>, presumes: bool) -> Result<Vec<LogPosition>, ReadError> {
        let mut ends: Vec<LogPosition> = Vec::new();
        let mut visit = |found: LogPosition| {
            if found.index < *range.start() || ends.last().is_some_and(|last| last.index == *range.end()) {
                return;
            }
            let found = LogPosition { index: found.index.min(*range.end()), ..found };
            match ends.last_mut() {
                Some(last) if last.term == found.term => *last = found,
                _ => ends.push(found),
            }
        };
        for change in self.core.term_changes(presumes)? {
            let mut term = change.term;
            if let Some(span) = change.span {
                let inspect_header = |header: &Header| {
                    if header.index >= change.until.index {
                        return Step::Stop;
                    }
                    term = header.term;
                    visit(LogPosition { term, index: header.index });
                    Step::Skip
                };
                match self.core.walk(span, 0, self.core.is_purged(), inspect_header, drop) {
                    // Terms never decrease, so if both neighbors have the same term, the lost entries do too.
                    Err(ReadError::Damaged { .. }) if presumes || term == change.until.term => {}
                    walked => drop(walked?),
                }
            }
            change.recent.into_iter().for_each(&mut visit);
            visit(change.until);
        }
        Ok(ends)
    }

    /// The last entry of the last full segment that ends at or before index `at_most`. This is a valid position for a
    /// retention checkpoint.
    #[must_use]
    pub fn last_segment_boundary(&self, at_most: RaftIndex) -> Option<LogPosition> {
        let state = self.core.lock();
        let full_count = state.segments.len().saturating_sub(1);
        let full = state.segments.iter().take(full_count);
        full.filter_map(SegmentState::last)
            .rfind(|last| last.index <= at_most)
            .filter(|last| Some(*last) > state.extent.purged())
    }

    /// Finds how far retention may purge, in whole segments. Returns the position to purge through and the resulting
    /// log start, or `None` if nothing has expired. A segment expires if its newest batch is older than `retention_ms`
    /// or the later segments hold `retention_size` bytes. Never passes `floor` or the committed position, and keeps
    /// the last segment. May read the disk.
    #[must_use]
    pub fn retention_point(
        &self,
        now_ms: u64,
        retention_ms: Option<u64>,
        retention_size: Option<u64>,
        floor: Offset,
    ) -> Option<(LogPosition, Offset)> {
        let state = self.core.lock();
        let committed = state.mark.committed().max(state.extent.purged());
        let sizes = state.segments.iter().map(|segment| segment.end - crate::layout::SEGMENT_DATA_AT);
        let mut size: u64 = sizes.sum();
        let is_old = |time_ms: u64| retention_ms.is_some_and(|age| time_ms.saturating_add(age) < now_ms);
        let mut points = Vec::new();
        for segment in state.segments.iter().take(state.segments.len().saturating_sub(1)) {
            let Some(last) = segment.last() else { break };
            size -= segment.end - crate::layout::SEGMENT_DATA_AT;
            let large = retention_size.is_some_and(|limit| size >= limit);
            let free = segment.next_offset <= floor.0 && Some(last.index) <= committed.map(|committed| committed.index);
            if !(is_old(segment.last_time_ms) || large) || !free {
                break;
            }
            if Some(last) > state.extent.purged() {
                points.push((last, Offset(segment.next_offset), large));
            }
        }
        drop(state);
        // As in `offset_at_time`, the log has to confirm the index.
        let has_expired = |end| self.core.header_before(end).is_ok_and(|last| last.is_none_or(|it| is_old(it.time_ms)));
        points.into_iter().rfind(|(_, end, large)| *large || has_expired(*end)).map(|(last, end, _)| (last, end))
    }

    /// Bytes of entries in the segments from the one that holds `offset` on.
    #[must_use]
    pub fn size_from(&self, offset: Offset) -> u64 {
        let state = self.core.lock();
        let kept = state.segments.iter().filter(|segment| segment.next_offset > offset.0);
        kept.map(|segment| segment.end - crate::layout::SEGMENT_DATA_AT).sum()
    }

    /// Bytes of purged entries that are still in the first segment, or 0 if damage hides where they end. May read the
    /// disk.
    #[must_use]
    pub fn purged_size(&self) -> u64 {
        let state = self.core.lock();
        let first = state.extent.first_index();
        if state.segments.iter().next().is_none_or(|segment| segment.base_index() >= first) {
            return 0;
        }
        self.core.start_of(&state, first).map_or(0, |start| start.at.saturating_sub(crate::layout::SEGMENT_DATA_AT))
    }
}

impl State {
    /// Data batches in memory from offset `from` on.
    fn gather_recent(&self, from: u64, through: RaftIndex, gathered: &mut Gathered) {
        let at = self.recent.partition_point(|recent| recent.batch.header.next_offset().0 <= from);
        for recent in self.recent.iter().skip(at) {
            let header = &recent.batch.header;
            if header.index > through {
                return;
            }
            if header.kind != BatchKind::Data {
                continue;
            }
            if !gathered.fits(header) {
                return;
            }
            gathered.batches.push(recent.batch.clone());
        }
    }
}
