//! What the archive holds of this partition, and how much of the log the replicas must therefore keep.
//!
//! ```text
//!   log start           local start                    next index
//!       |--- archive only ---|--- archive and disks ---|--- disks only ---|
//! ```
//!
//! The state accepts only uploads that leave no gap, and only a local start that is uploaded. No leader, however stale,
//! can therefore make the replicas delete an entry that the archive lacks.

use std::sync::Arc;

use arqon_archive::extents;
use arqon_proto::{
    Feature, Header,
    planted::{self, Bug},
    wire::{ArchiveBegin, ArchiveIndex, ArchiveState, Extent, LogStart},
};

/// The state of a partition that is archived.
#[derive(Debug)]
pub struct Archived {
    /// Replaced on each change, because readers keep it while they download.
    pub index: Arc<ArchiveIndex>,
    /// The last entry that is worth an upload. Recording an upload must not cause another.
    pub changed_index: u64,
    pub pending_size: u64,
    pub pending_since_ms: u64,
}

impl Archived {
    /// Starts with the entries that all replicas still have.
    pub(crate) fn begin(begin: ArchiveBegin, log_start: Option<LogStart>, entry: &Header) -> Self {
        let index = ArchiveIndex {
            archive_id: begin.archive_id,
            extents: Vec::new(),
            next_index: extents::first_index(log_start),
            next_offset: log_start.map_or(0, |start| start.offset),
            local_start: log_start,
        };
        let changed_index = entry.index.0;
        let pending_since_ms = entry.time_ms;
        Self { index: Arc::new(index), changed_index, pending_size: begin.size, pending_since_ms }
    }

    /// Whether the archive has every entry through `index` that changed anything.
    pub fn has_uploaded(&self, index: u64) -> bool {
        index.min(self.changed_index) < self.index.next_index
    }

    pub(crate) fn record_change(&mut self, entry: &Header) {
        if self.has_uploaded(u64::MAX) {
            self.pending_since_ms = entry.time_ms;
        }
        self.changed_index = entry.index.0;
        self.pending_size += entry.batch_size() as u64;
    }

    pub(crate) fn append(&mut self, tail: Vec<Extent>, format: u32) {
        if format >= Feature::ExtentChecks.format() && !tail.iter().all(extents::is_well_formed) {
            return;
        }
        let (Some(first), Some(last)) = (tail.first(), tail.last()) else { return };
        if !extents::continues(&self.index.extents, self.index.next_index, &tail) && !planted::has(Bug::ArchiveGap) {
            return;
        }
        let index = Arc::make_mut(&mut self.index);
        let replaced = index.extents.split_off(index.extents.partition_point(|it| it.first_index < first.first_index));
        let added_size = extents::size(&tail).saturating_sub(extents::size(&replaced));
        (index.next_index, index.next_offset) = (last.last_index + 1, last.next_offset);
        (self.pending_size, self.pending_since_ms) = match self.changed_index < index.next_index {
            true => (0, 0),
            false => (self.pending_size.saturating_sub(added_size), last.last_time_ms.max(self.pending_since_ms)),
        };
        index.extents.extend(tail);
    }

    pub(crate) fn set_local_start(&mut self, start: LogStart) {
        let is_uploaded = start.index < self.index.next_index || planted::has(Bug::TrimBeforeUpload);
        if is_uploaded && start.index >= extents::first_index(self.index.local_start) {
            Arc::make_mut(&mut self.index).local_start = Some(start);
        }
    }

    /// Drops the extents before `log_start`.
    pub(crate) fn trim(&mut self, log_start: Option<LogStart>) {
        let first_index = extents::first_index(log_start);
        if self.index.extents.first().is_some_and(|first| first.last_index < first_index) {
            Arc::make_mut(&mut self.index).extents.retain(|extent| extent.last_index >= first_index);
        }
    }

    pub(crate) fn encode(&self) -> ArchiveState {
        let Self { changed_index, pending_size, pending_since_ms, .. } = *self;
        ArchiveState { index: Some((*self.index).clone()), changed_index, pending_size, pending_since_ms }
    }

    pub(crate) fn decode(state: ArchiveState) -> Self {
        let ArchiveState { index, changed_index, pending_size, pending_since_ms } = state;
        Self { index: Arc::new(index.unwrap_or_default()), changed_index, pending_size, pending_since_ms }
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{BatchKind, RaftIndex};

    use super::*;

    fn extent(first_index: u64, last_index: u64) -> Extent {
        Extent { first_index, last_index, size: last_index + 1 - first_index, ..Default::default() }
    }

    #[test]
    fn uploads_leave_no_gap_and_the_disks_keep_what_is_not_uploaded() {
        let entry = Header { index: RaftIndex(30), ..Header::new(BatchKind::Control) };
        let mut state = Archived::begin(ArchiveBegin { archive_id: 1, size: 31 }, None, &entry);
        let start = |index| LogStart { term: 1, index, offset: 0 };
        state.append(vec![extent(0, 4), extent(5, 9)], Feature::ExtentChecks.format());
        // A gap before, a gap within, a start inside an extent, and a former leader's upload that adds nothing.
        for tail in
            [vec![extent(11, 20)], vec![extent(10, 12), extent(14, 20)], vec![extent(7, 20)], vec![extent(5, 9)]]
        {
            state.append(tail, Feature::ExtentChecks.format());
        }
        // Indexes that run backwards, offsets that do, and an end that no entry can follow.
        for tail in [
            vec![Extent { last_index: 2, ..extent(10, 10) }, extent(3, 20)],
            vec![Extent { first_offset: 1, ..extent(10, 20) }],
            vec![Extent { last_index: u64::MAX, ..extent(10, 20) }],
        ] {
            state.append(tail, Feature::ExtentChecks.format());
        }
        state.set_local_start(start(10));
        assert_eq!((state.index.next_index, state.index.local_start, state.pending_size), (10, None, 21));

        state.append(vec![extent(5, 30)], Feature::ExtentChecks.format());
        state.set_local_start(start(10));
        state.set_local_start(start(4));
        assert_eq!(state.index.extents, [extent(0, 4), extent(5, 30)]);
        assert_eq!((state.index.local_start, state.has_uploaded(u64::MAX)), (Some(start(10)), true));
    }
}
