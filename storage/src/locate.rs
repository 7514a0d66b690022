//! Locates an entry, even if the entry itself is unreadable.
//!
//! Cutting a log between two entries requires the byte position, offset and chain value at that boundary. They come
//! from the entry's header or from something adjacent: the end of the log, a segment header or a known damaged range.

use std::io;
use std::sync::Arc;

use arqon_proto::{Header, Offset, limits};

use crate::damage::Cursor;
use crate::disk;
use crate::error::ReadError;
use crate::layout::SEGMENT_DATA_AT;
use crate::segment::{BatchError, Segment, Walk};
use crate::state::{LogCore, State};

/// Why an entry could not be located.
pub(crate) enum LocateError {
    /// It is inside a known damaged range, after the range's first entry.
    Damaged(ReadError),
    /// Data before it is corrupt and not yet recorded as damage.
    Corrupt {
        segment: Arc<Segment>,
        at: u64,
        reason: String,
    },
    Disk(io::Error),
}

impl From<LocateError> for io::Error {
    fn from(error: LocateError) -> Self {
        match error {
            LocateError::Damaged(error) => Self::new(io::ErrorKind::InvalidData, error),
            LocateError::Corrupt { segment, at, reason } => {
                Self::other(format!("{} byte {at}: {reason}", segment.path()))
            }
            LocateError::Disk(error) => error,
        }
    }
}

impl LogCore {
    /// Records any damage that prevents locating the entry at `index`.
    pub fn examine_before(&self, index: u64) {
        for _ in 0..limits::DAMAGE_COUNT_MAX {
            let state = self.lock();
            if index < state.extent.first_index() || index >= state.extent.end_index() {
                return;
            }
            let Err(LocateError::Corrupt { segment, at, .. }) = self.start_of(&state, index) else { return };
            drop(state);
            if self.examine(&segment, at).is_none() {
                return;
            }
        }
    }

    /// Start of the entry at `index`, which may be unreadable or the next to be appended. The term is not filled in.
    /// For an unreadable entry, the values come from the adjacent damaged range.
    pub fn start_of(&self, state: &State, index: u64) -> Result<Cursor, LocateError> {
        let cursor = |at, offset: Offset, chain| Ok(Cursor { at, index, offset: offset.0, chain, term: 0 });
        if index == state.extent.end_index() {
            return cursor(
                state.segments.back().map_or(SEGMENT_DATA_AT, |tail| tail.end),
                state.extent.next_offset(),
                state.extent.chain(),
            );
        }
        if let Some(recent) = state.recent.at_index(index) {
            return cursor(recent.at, recent.batch.header.base_offset, recent.batch.header.chain);
        }
        if let Some(starting) = state.segments.iter().rfind(|segment| segment.base_index() == index) {
            let header = &starting.segment.header;
            return cursor(SEGMENT_DATA_AT, header.base_offset, header.chain);
        }
        if let Some(damage) = state.damage.at_index(index) {
            if damage.first.0 != index {
                return Err(LocateError::Damaged(damage.read_error()));
            }
            return cursor(damage.bytes().map_or(0, |(at, _)| at), damage.first_offset, damage.chain_before);
        }
        if let Some(damage) = index.checked_sub(1).and_then(|before| state.damage.at_index(before))
            && let Some((_, end)) = damage.bytes()
        {
            return cursor(end, damage.next_offset, damage.chain_after);
        }
        let (at, header) = self.find(state, index)?;
        cursor(at, header.base_offset, header.chain)
    }

    /// The byte position and header of the entry at `index`, which must be in the log. Reads from memory if possible.
    ///
    /// # Errors
    /// Data before the entry is damaged, or the disk failed.
    pub fn locate(&self, state: &State, index: u64) -> io::Result<(u64, Header)> {
        Ok(self.find(state, index)?)
    }

    fn find(&self, state: &State, index: u64) -> Result<(u64, Header), LocateError> {
        if let Some(recent) = state.recent.at_index(index) {
            return Ok((recent.at, recent.batch.header.clone()));
        }
        let missing = || LocateError::Disk(io::Error::other(format!("entry {index} is not at its indexed position")));
        let segment = state.segments.last_starting_by(index).ok_or_else(missing)?;
        let file = segment.segment.file().map_err(LocateError::Disk)?;
        let mut walk = Walk::new(file.as_ref(), segment.point_for_index(index).at, segment.end);
        loop {
            let at = walk.at;
            let corrupt = |reason| LocateError::Corrupt { segment: Arc::clone(&segment.segment), at, reason };
            match walk.next() {
                Ok(Some((at, header))) if header.index.0 == index => return Ok((at, header)),
                Ok(Some((_, header))) if header.index.0 < index => {}
                Ok(Some(_)) => return Err(corrupt(format!("entry {index} is not at its indexed position"))),
                Ok(None) => return Err(missing()),
                Err(BatchError::Disk(error)) if !disk::is_unreadable(&error) => return Err(LocateError::Disk(error)),
                Err(error) => return Err(corrupt(error.to_string())),
            }
        }
    }
}
