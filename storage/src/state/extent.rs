//! The start and end of a log.

use arqon_proto::{BATCH_HEADER_SIZE, BatchKind, Header, Offset};

use crate::damage::Cursor;
use crate::position::{LogPosition, index_after};

/// The range of a log's entries. Indexes are consecutive, terms never decrease, and each entry continues the chain
/// value and offsets of the previous one.
///
/// ```text
///     purged │ first ...              last │ end
///   ─────────┼─────────────────────────────┼────────────
///            ▲                             ▲
///        log start                 next offset, chain
/// ```
#[derive(Default)]
pub(crate) struct Extent {
    purged: Option<LogPosition>,
    log_start: Offset,
    last: Option<LogPosition>,
    next_offset: Offset,
    chain: u64,
}

impl Extent {
    /// For an existing log whose next entry goes at `next`.
    pub fn new(purged: Option<LogPosition>, log_start: Offset, last: Option<LogPosition>, next: &Cursor) -> Self {
        Self { purged, log_start, last, next_offset: Offset(next.offset), chain: next.chain }
    }

    /// Last entry dropped from the front.
    pub fn purged(&self) -> Option<LogPosition> {
        self.purged
    }

    /// Index after the last entry dropped from the front.
    pub fn first_index(&self) -> u64 {
        index_after(self.purged)
    }

    /// Offset of the first record retained.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Last entry appended; the last one dropped when there is none.
    pub fn last(&self) -> Option<LogPosition> {
        self.last
    }

    /// Index that the next entry has.
    pub fn end_index(&self) -> u64 {
        index_after(self.last)
    }

    /// Offset that the next record takes.
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Chain value that the next entry carries.
    pub fn chain(&self) -> u64 {
        self.chain
    }

    /// Assigns the next entry its offset and chain value.
    ///
    /// # Panics
    /// If it does not follow the last entry.
    pub fn assign(&self, header: &mut Header) {
        assert_eq!(header.index.0, self.end_index(), "entries are appended without gap");
        assert!(self.last.is_none_or(|last| last.term <= header.term), "terms never decrease");
        assert!(
            header.kind == BatchKind::Data || header.record_count == 0,
            "only data batches have records that take offsets"
        );
        header.base_offset = self.next_offset;
        header.chain = self.chain;
    }

    /// Advances past the entry just passed to `assign`. `encoded` is its encoded header.
    pub fn push(&mut self, header: &Header, encoded: &[u8; BATCH_HEADER_SIZE]) {
        self.chain = Header::chain_value(encoded);
        self.next_offset = header.next_offset();
        self.last = Some(LogPosition::of(header));
    }

    /// Drops the entries after `last`. The next entry goes at `begin`.
    pub fn truncate(&mut self, last: Option<LogPosition>, begin: &Cursor) {
        (self.last, self.next_offset, self.chain) = (last, Offset(begin.offset), begin.chain);
    }

    /// Drops the entries through `position`. `log_start` is the new first offset.
    pub fn purge(&mut self, position: LogPosition, log_start: Offset) {
        (self.purged, self.log_start) = (Some(position), log_start);
    }

    /// Drops every entry; the next one comes after `position` and takes `next_offset`.
    pub fn reset(&mut self, position: LogPosition, next_offset: Offset) {
        (self.purged, self.last, self.next_offset) = (Some(position), Some(position), next_offset);
    }

    /// Starts a new hash chain in an empty log.
    pub fn begin_chain(&mut self, chain: u64) {
        (self.chain, self.log_start) = (chain, self.next_offset);
    }
}
