//! The base of a compacted partition: where the log stores the records that survived the last pass (ADR 54).
//!
//! ```text
//!   offsets   start ............... cut ............ end
//!               |--- from the base --|--- from data entries ---|
//! ```
//!
//! The state accepts only a complete base that is made from the current one, and no log start beyond its cut. No
//! leader, however stale, can therefore lose a key.

use std::sync::Arc;

use arqon_archive::extents;
use arqon_proto::{
    Header,
    planted::{self, Bug},
    wire::{self, Base, BasePartRef, CompactionState, InstallBase, LogStart, compaction_command::Command},
};

/// The state of a partition that is compacted.
#[derive(Debug)]
pub struct Compacted {
    view: CompactedView,
    /// The parts of the next base.
    pending: Vec<BasePartRef>,
}

/// What readers and passes need of that state. It is cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct CompactedView {
    /// The survivors of the last pass.
    pub base: Arc<Base>,
    /// The first readable offset.
    pub start: u64,
    /// Estimated bytes of the data entries after the cut.
    pub dirty_size: u64,
    /// The entry that installed the base for which the log was last trimmed; 0: none.
    pub trimmed_for: u64,
}

impl CompactedView {
    /// The records before this offset are read from the base.
    pub fn end(&self) -> u64 {
        self.base.cut.map_or(0, |cut| cut.offset)
    }

    /// The parts that have records at or after `offset`.
    pub fn parts_from(&self, offset: u64) -> &[BasePartRef] {
        &self.base.parts[self.base.parts.partition_point(|part| part.next_offset <= offset)..]
    }

    /// Bytes of the parts that have readable records.
    pub fn base_size(&self) -> u64 {
        self.parts_from(self.start).iter().map(|part| part.size).sum()
    }

    /// Estimated bytes of the data entries between the cut and `offset`, in a log that ends at `log_end`.
    pub fn dirty_size_before(&self, offset: u64, log_end: u64) -> u64 {
        let count = |end: u64| u128::from(end.saturating_sub(self.end()));
        (u128::from(self.dirty_size) * count(offset.min(log_end)) / count(log_end).max(1)) as u64
    }

    /// Estimated bytes of the readable records from `offset` on, in a log that ends at `log_end`.
    pub fn size_from(&self, offset: u64, log_end: u64) -> u64 {
        let offset = offset.max(self.start);
        let base_size: u64 = self.parts_from(offset).iter().map(|part| part.size).sum();
        base_size + self.dirty_size - self.dirty_size_before(offset, log_end)
    }

    /// As clients see it.
    pub fn status(&self) -> wire::CompactionStatus {
        wire::CompactionStatus {
            end: self.end(),
            record_count: self.parts_from(self.start).iter().map(|part| part.record_count).sum(),
            size: self.base_size(),
            dirty_size: self.dirty_size,
            pass_ms: self.base.cut.map_or(0, |_| self.base.started_ms),
            problem: String::new(),
        }
    }
}

impl Compacted {
    pub(crate) fn begin(entry: &Header) -> Self {
        let base = Arc::new(Base { started_ms: entry.time_ms, ..Default::default() });
        Self { view: CompactedView { base, ..Default::default() }, pending: Vec::new() }
    }

    pub(crate) fn view(&self) -> &CompactedView {
        &self.view
    }

    pub(crate) fn pending(&self) -> &[BasePartRef] {
        &self.pending
    }

    pub(crate) fn record_data(&mut self, entry: &Header) {
        self.view.dirty_size += entry.batch_size() as u64;
    }

    /// Whether the base replaces all entries that this log start drops.
    pub(crate) fn allows(&self, start: LogStart) -> bool {
        self.view.base.cut.is_some_and(|cut| start.index <= cut.index) || planted::has(Bug::TrimPastBase)
    }

    /// Circuit edges need every record from `floor` on.
    pub(crate) fn apply(&mut self, command: Command, entry: &Header, floor: u64) {
        let floor = floor.min(entry.base_offset.0);
        match command {
            Command::Part(wire::BasePart { number, next_offset, last_time_ms, record_count, .. }) => {
                if number != self.pending.len() as u64 {
                    self.pending.clear();
                }
                if number == self.pending.len() as u64 {
                    let index = entry.index.0;
                    let size = entry.batch_size() as u64;
                    self.pending.push(BasePartRef { index, size, next_offset, last_time_ms, record_count });
                }
            }
            Command::Install(install) => self.install(install, entry, floor),
            Command::Start(start) => self.view.start = self.view.start.max(start.min(floor)),
            Command::TrimFor(index) => self.view.trimmed_for = self.view.trimmed_for.max(index),
        }
    }

    fn install(&mut self, install: InstallBase, entry: &Header, floor: u64) {
        let InstallBase { previous_index, part_count, cut, cut_time_ms, start, started_ms, tombstones_start, horizons } =
            install;
        let view = &mut self.view;
        let mut parts = std::mem::take(&mut self.pending);
        if part_count == 0 {
            // They are left from an interrupted pass.
            parts.clear();
        }
        let Some(LogStart { index, offset, .. }) = cut else { return };
        let is_complete = parts.len() as u64 == part_count
            && parts.last().map_or(start, |last| last.next_offset) == offset
            && parts.first().map_or(entry.index.0, |first| first.index) > index;
        let is_current = previous_index == view.base.index
            && start <= view.start
            && index >= extents::first_index(view.base.cut)
            && (view.end()..=floor).contains(&offset);
        if is_complete && is_current {
            view.dirty_size -= view.dirty_size_before(offset, entry.base_offset.0);
            let index = entry.index.0;
            view.base =
                Arc::new(Base { index, parts, cut, cut_time_ms, start, started_ms, tombstones_start, horizons });
        }
    }

    pub(crate) fn encode(&self) -> CompactionState {
        let CompactedView { ref base, start, dirty_size, trimmed_for } = self.view;
        CompactionState { base: Some((**base).clone()), pending: self.pending.clone(), start, dirty_size, trimmed_for }
    }

    pub(crate) fn decode(state: CompactionState) -> Self {
        let CompactionState { base, pending, start, dirty_size, trimmed_for } = state;
        Self {
            view: CompactedView { base: Arc::new(base.unwrap_or_default()), start, dirty_size, trimmed_for },
            pending,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use arqon_proto::{BatchKind, Offset, RaftIndex};

    use super::*;
    use crate::PartitionState;

    const CUT: LogStart = LogStart { term: 1, index: 9, offset: 50 };

    fn entry(index: u64) -> Header {
        Header { index: RaftIndex(index), base_offset: Offset(60), ..Header::new(BatchKind::Control) }
    }

    pub(crate) fn part(number: u64, next_offset: u64) -> Command {
        Command::Part(wire::BasePart { number, next_offset, last_time_ms: 7, record_count: 3, ..Default::default() })
    }

    pub(crate) fn install(previous_index: u64, part_count: u64) -> Command {
        let horizons = vec![wire::TombstoneHorizon { offset: 50, time_ms: 8 }];
        Command::Install(InstallBase { previous_index, part_count, cut: Some(CUT), horizons, ..Default::default() })
    }

    pub(crate) fn apply(state: &mut PartitionState, commands: impl IntoIterator<Item = Command>) {
        for (index, command) in (10..).zip(commands) {
            let compaction = Some(wire::CompactionCommand { command: Some(command) });
            state.apply_control(wire::ControlRecord { compaction, ..Default::default() }, &entry(index));
        }
    }

    #[test]
    fn only_a_complete_and_current_base_is_installed() {
        let cases = [
            (vec![part(0, 20), part(1, 50), install(0, 2)], 50, vec![10, 11]),
            (vec![part(0, 20), part(0, 50), install(0, 1)], 50, vec![11]),
            (vec![part(0, 20), part(1, 50), install(0, 2)], 49, vec![]),
            (vec![part(0, 20), part(2, 50), install(0, 2)], 50, vec![]),
            (vec![part(0, 20), install(0, 1)], 50, vec![]),
            (vec![install(0, 0)], 50, vec![]),
            (vec![part(0, 50), install(0, 1), part(0, 50), install(0, 1)], 50, vec![10]),
        ];
        for (commands, edge_cursor, expected) in cases {
            let mut state = Compacted::begin(&entry(1));
            (10..).zip(commands.clone()).for_each(|(index, command)| state.apply(command, &entry(index), edge_cursor));
            assert_eq!(state.view.end(), if expected.is_empty() { 0 } else { 50 }, "{commands:?}");
            assert_eq!(Vec::from_iter(state.view.base.parts.iter().map(|part| part.index)), expected, "{commands:?}");
        }
    }

    #[test]
    fn the_log_start_never_passes_the_cut() {
        let mut state = PartitionState::default();
        let trim = |state: &mut PartitionState, start| {
            state.apply_control(wire::ControlRecord { log_start: Some(start), ..Default::default() }, &entry(20));
            state.log_start()
        };
        apply(&mut state, [part(0, 50)]);
        assert_eq!(trim(&mut state, CUT), None);
        apply(&mut state, [part(0, 50), install(0, 1)]);
        assert_eq!(trim(&mut state, LogStart { index: 10, ..CUT }), None);
        assert_eq!(trim(&mut state, CUT), Some(CUT));
    }
}
