//! One compaction pass. It changes nothing that readers see until its last entry, so it can be dropped at any point.
//!
//! Its parts stay in the log until a later pass ends, and the disk may have no space to write them again. So the first
//! part has the plan, from which any leader selects the same survivors and writes the rest.

use std::{
    hash::{BuildHasher, RandomState},
    ops::Range,
    time::Duration,
};

use arqon_proto::{
    Batch, Compression, DecodeError, RecordRef, limits,
    planted::{self, Bug},
    records,
    wire::{self, LogStart, compaction_command::Command},
};
use arqon_raft::ProposeError;
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::CompactedView,
};
use arqon_storage::SpaceState;
use tokio::time::{Instant, sleep};

use super::{
    CHECK_INTERVAL,
    base::{PART_SIZE, PartWriter, part_in},
    keys::{KeyMap, Marks, Replaced},
    record_of, tombstones,
};
use crate::{
    Replica,
    error::overloaded,
    log::{scan::Scanner, size_limits::space_remedy},
    metrics::add,
    term::Leading,
};

/// The longest pause after a step. On a busy node a step mostly waits, and the pass must still keep up.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// This many bytes can always arrive during a pass without ending its pauses.
const UNHURRIED_SIZE: u64 = 64 << 20;
/// About what a batch header takes in a compressed part, in bytes.
const HEADER_SIZE: u64 = 32;
/// How long a pass waits for an earlier one to free its space.
const SPACE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a complete pass waits for a quorum to confirm the node's metadata.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Pass<'a> {
    pub replica: &'a Replica,
    pub leading: &'a Leading,
    /// The state that the pass starts from.
    pub view: CompactedView,
    pub cut: LogStart,
    pub plan: wire::PassPlan,
    /// The parts from before an interruption.
    pub written: Vec<wire::BasePartRef>,
}

/// Selects the surviving records and packs them.
struct Survivors {
    /// The readable offsets before the cut.
    offsets: Range<u64>,
    tombstones_start: u64,
    /// The survivors before this offset are written already.
    written_end: u64,
    replaced: Marks,
    /// Of the next record, as in `replaced`.
    number: u64,
    last_tombstone: Option<u64>,
    last_time_ms: u64,
    parts: PartWriter,
}

impl Survivors {
    fn add(&mut self, batch: &Batch) -> Result<(), DecodeError> {
        self.last_time_ms = batch.header.time_ms;
        let keep = |offset: u64, record: &RecordRef<'_>| {
            self.number += 1;
            if offset < self.offsets.start || self.replaced.contains(self.number - 1) {
                return false;
            }
            if !record.is_tombstone() {
                return offset >= self.written_end;
            }
            self.last_tombstone = Some(offset);
            let has_expired = offset < self.tombstones_start || planted::has(Bug::TombstoneDroppedEarly);
            // Readers reach the cut only through the last record.
            (!has_expired || offset + 1 == self.offsets.end) && offset >= self.written_end
        };
        batch.filter(PART_SIZE, keep, |run| self.parts.push(run))
    }
}

impl<'a> Pass<'a> {
    /// The pass whose first parts are in the log, if it is still valid. Circuits need the records from `floor` on.
    pub(super) async fn interrupted(
        replica: &'a Replica,
        leading: &'a Leading,
        floor: u64,
    ) -> Result<Option<Self>, Error> {
        let written = replica.machine.lock().state.pending_parts().to_vec();
        let Some(first) = written.first() else { return Ok(None) };
        let entries = match replica.read_entries(first.index..first.index + 1, 1).await {
            // A new pass does not need that entry.
            Err(cause) if cause.kind == ErrorKind::Damaged => return Ok(None),
            entries => entries?,
        };
        let Some(plan) = entries.first().and_then(|entry| part_in(entry)?.plan) else { return Ok(None) };
        let view = replica.compacted().unwrap_or_default();
        let cut = plan.cut.filter(|cut| view.start < cut.offset && cut.offset <= floor);
        Ok(cut.map(|cut| Self { replica, leading, view, cut, plan, written }).filter(Self::is_allowed))
    }

    /// Whether the current settings would remove at least as much as those of the plan.
    fn is_allowed(&self) -> bool {
        let planned = self.plan.settings.unwrap_or_default();
        let current = self.replica.settings().compaction.unwrap_or_default();
        let drops_tombstones = self.plan.tombstones_start > self.view.base.tombstones_start;
        current.lag_ms <= planned.lag_ms
            && (!drops_tombstones || (current.tombstone_ms <= planned.tombstone_ms && self.replica.may_expire()))
    }

    pub(super) async fn run(self) -> Result<(), Error> {
        let replica = self.replica;
        let old = &self.view.base;
        let replaced = self.mark().await?;
        self.wait_for_space(&replaced).await?;
        let mut survivors = self.pack(replaced, None).await?;
        let horizon = survivors.last_tombstone.filter(|offset| *offset >= self.view.end());
        let horizon =
            horizon.map(|_| wire::TombstoneHorizon { offset: self.cut.offset, time_ms: replica.services.now_ms() });
        let retention_ms = replica.settings().compaction.unwrap_or_default().tombstone_ms;
        let install = wire::InstallBase {
            previous_index: old.index,
            part_count: survivors.parts.flush(),
            cut: Some(self.cut),
            cut_time_ms: survivors.last_time_ms,
            start: self.plan.start,
            started_ms: self.plan.started_ms,
            tombstones_start: self.plan.tombstones_start,
            horizons: tombstones::horizons(old, self.plan.tombstones_start, horizon, retention_ms),
        };
        self.append(&mut survivors.parts).await?;
        self.install(install).await?;
        if replica.compacted().is_none_or(|now| now.base.cut != Some(self.cut)) {
            return Err(overloaded(format_args!("a circuit started to read {} during the pass", replica.name())));
        }
        planted::crash_point("base-installed");
        Ok(())
    }

    async fn install(&self, install: wire::InstallBase) -> Result<(), Error> {
        let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
        loop {
            let revision = self.replica.revision();
            if !self.is_allowed() {
                return Err(overloaded(format_args!(
                    "the settings of {} changed during the pass",
                    self.replica.name()
                )));
            }
            let record = record_of(Command::Install(install.clone()));
            match self.leading.submissions().delete(self.leading.term(), Some(revision), record).await {
                Err(cause) if cause.kind == ErrorKind::Overloaded && Instant::now() < deadline => {
                    sleep(PAUSE_MAX).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Leaves half of the time to others, unless producers would outrun the passes.
    async fn pause_after(&self, step_started: Instant) {
        let arrived_size =
            self.replica.compacted().map_or(0, |now| now.dirty_size.saturating_sub(self.view.dirty_size));
        if arrived_size <= (self.view.dirty_size / 4).max(UNHURRIED_SIZE) {
            sleep(step_started.elapsed().min(PAUSE_MAX)).await;
        }
    }

    /// The readable offsets of the base.
    fn old_offsets(&self) -> Range<u64> {
        self.view.start..self.view.end()
    }

    /// Those from there to the cut.
    fn new_offsets(&self) -> Range<u64> {
        self.view.start.max(self.view.end())..self.cut.offset
    }

    async fn mark(&self) -> Result<Replaced, Error> {
        #[expect(clippy::disallowed_methods, reason = "the marks do not depend on the seed")]
        let mut keys = KeyMap::new(limits::COMPACTION_KEYS_SIZE_MAX, RandomState::new().hash_one(()));
        while !self.new_offsets().is_empty() {
            keys = self.add_keys(keys, self.new_offsets(), KeyMap::add_new).await?;
            keys = self.add_keys(keys, self.old_offsets(), KeyMap::add_old).await?;
            if !keys.next_round() {
                break;
            }
        }
        // Freeing the map takes milliseconds.
        self.replica.decode(move || Ok({ keys }.replaced)).await
    }

    async fn add_keys(
        &self,
        mut keys: KeyMap,
        mut offsets: Range<u64>,
        add: fn(&mut KeyMap, u64, &[u8]),
    ) -> Result<KeyMap, Error> {
        let mut number = 0;
        while !offsets.is_empty() && !keys.is_full {
            let started = Instant::now();
            let batches = self.read(&mut offsets).await?;
            let step = move || {
                let mut visit = |_, record: RecordRef<'_>| {
                    if record.has_key() {
                        add(&mut keys, number, record.key);
                    }
                    number += 1;
                    Ok::<_, DecodeError>(())
                };
                batches.iter().try_for_each(|batch| records(batch, &mut visit))?;
                Ok((keys, number))
            };
            (keys, number) = self.replica.decode(step).await?;
            self.pause_after(started).await;
        }
        Ok(keys)
    }

    /// Appends all parts but the last, which is still open. With `measured`, it only adds up their bytes there.
    async fn pack(&self, replaced: Replaced, mut measured: Option<&mut u64>) -> Result<Survivors, Error> {
        let compression = match Compression::of_setting(self.replica.settings().compression) {
            Compression::None => Compression::Lz4,
            chosen => chosen,
        };
        let next = wire::BasePart {
            number: self.written.len() as u64,
            plan: self.written.is_empty().then_some(self.plan),
            ..Default::default()
        };
        let mut survivors = Survivors {
            written_end: self.written.last().map_or(0, |part| part.next_offset),
            offsets: self.view.start.min(self.cut.offset)..self.cut.offset,
            tombstones_start: self.plan.tombstones_start,
            replaced: Marks::default(),
            number: 0,
            last_tombstone: None,
            last_time_ms: 0,
            parts: PartWriter::new(compression, next),
        };
        for (mut offsets, replaced) in [(self.old_offsets(), replaced.old), (self.new_offsets(), replaced.new)] {
            (survivors.replaced, survivors.number) = (replaced, 0);
            while !offsets.is_empty() {
                let started = Instant::now();
                let batches = self.read(&mut offsets).await?;
                let step = move || batches.iter().try_for_each(|batch| survivors.add(batch)).map(|()| survivors);
                survivors = self.replica.decode(step).await?;
                self.pause_after(started).await;
                match &mut measured {
                    Some(size) => **size += discard(&mut survivors.parts),
                    None => self.append(&mut survivors.parts).await?,
                }
            }
        }
        Ok(survivors)
    }

    /// Takes some batches off the front of `offsets`. Every scan of a range sees the same records, which may start
    /// before it.
    async fn read(&self, offsets: &mut Range<u64>) -> Result<Vec<Batch>, Error> {
        let mut batches = match self.view.parts_from(offsets.start).first() {
            Some(part) => self.replica.read_part(&self.view, part).await?,
            None => Scanner::new(self.replica, 1).read_from(offsets.start, PART_SIZE).await?,
        };
        batches.retain(|batch| batch.header.base_offset.0 < offsets.end);
        // The pass would make a hole permanent.
        let follows = |next: u64, batch: &Batch| {
            (next < self.view.end() || batch.header.base_offset.0 <= next).then(|| batch.header.next_offset().0)
        };
        offsets.start =
            batches.iter().try_fold(offsets.start, follows).filter(|next| *next > offsets.start).ok_or_else(|| {
                error(
                    ErrorKind::Damaged,
                    format_args!("{} lacks records from offset {} on", self.replica.name(), offsets.start),
                )
            })?;
        Ok(batches)
    }

    /// A pass that fills the disk frees nothing.
    async fn wait_for_space(&self, replaced: &Replaced) -> Result<(), Error> {
        let replica = self.replica;
        let new = self.new_offsets();
        let log_end = replica.group.readable().borrow().next_offset.0;
        let new_count = new.end.saturating_sub(new.start).saturating_sub(replaced.new.count());
        let unread_size = self.view.size_from(self.written.last().map_or(0, |part| part.next_offset), log_end);
        if unread_size + HEADER_SIZE * new_count.min(replaced.new.count()) <= replica.pass_size_max() {
            return Ok(());
        }
        // Records differ in size, so their number says little: a tombstone is far smaller than the value that it replaces.
        let mut size = 0;
        let mut parts = self.pack(replaced.clone(), Some(&mut size)).await?.parts;
        parts.flush();
        size += discard(&mut parts);
        let deadline = Instant::now() + SPACE_TIMEOUT;
        while let available = replica.pass_size_max()
            && size > available
        {
            if Instant::now() >= deadline {
                let message = format_args!(
                    "compacting {} needs about {size} bytes, but {available} are available; {}",
                    replica.name(),
                    space_remedy(replica)
                );
                return Err(error(ErrorKind::StorageFull, message));
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    async fn append(&self, parts: &mut PartWriter) -> Result<(), Error> {
        for part in std::mem::take(&mut parts.ready) {
            if self.replica.group.log().store_space().state == SpaceState::Full {
                let message = format_args!(
                    "the disk filled up while compacting {}; {}",
                    self.replica.name(),
                    space_remedy(self.replica)
                );
                return Err(error(ErrorKind::StorageFull, message));
            }
            add(&self.replica.metrics.compaction_size, part.data.len());
            let started = Instant::now();
            self.propose(Command::Part(part)).await?;
            planted::crash_point("base-part-written");
            self.pause_after(started).await;
        }
        Ok(())
    }

    async fn propose(&self, command: Command) -> Result<(), Error> {
        loop {
            match self.leading.propose(record_of(command.clone())).await {
                Err(ProposeError::Overloaded) => sleep(PAUSE_MAX).await,
                outcome => return outcome.map(drop).map_err(|cause| self.replica.propose_error(&cause, true)),
            }
        }
    }
}

/// Drops the finished parts, and returns their size in bytes.
fn discard(parts: &mut PartWriter) -> u64 {
    parts.ready.drain(..).map(|part| part.data.len() as u64).sum()
}
