//! One compaction pass. It changes nothing that readers see until its last entry, so it can be dropped at any point.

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
use arqon_storage::SpaceState;
use tokio::time::{Instant, sleep};

use super::{
    base::{PART_SIZE, PartWriter},
    keys::{KeyMap, Marks, Replaced},
    record_of, tombstones,
};
use crate::{
    error::{Error, ErrorKind, error},
    partition::{Replica, error::overloaded, log::scan::Scanner, metrics::add, term::Leading},
    state::CompactedView,
};

/// The longest pause after a step. On a busy node a step mostly waits, and the pass must still keep up.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// This many bytes can always arrive during a pass without ending its pauses.
const UNHURRIED_SIZE: u64 = 64 << 20;
/// About what a batch header takes in a compressed part, in bytes.
const HEADER_SIZE: u64 = 32;

pub(super) struct Pass<'a> {
    pub replica: &'a Replica,
    pub leading: &'a Leading,
    /// The state that the pass starts from.
    pub view: CompactedView,
    pub cut: LogStart,
    pub started_ms: u64,
    /// The tombstones before this offset are dropped.
    pub tombstones_start: u64,
}

/// Selects the surviving records and packs them.
struct Survivors {
    /// The readable offsets before the cut.
    offsets: Range<u64>,
    tombstones_start: u64,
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
                return true;
            }
            self.last_tombstone = Some(offset);
            let has_expired = offset < self.tombstones_start || planted::has(Bug::TombstoneDroppedEarly);
            // Readers reach the cut only through the last record.
            !has_expired || offset + 1 == self.offsets.end
        };
        batch.filter(PART_SIZE, keep, |run| self.parts.push(run))
    }
}

impl Pass<'_> {
    pub(super) async fn run(self) -> Result<(), Error> {
        let (replica, old) = (self.replica, &self.view.base);
        let replaced = self.mark().await?;
        self.check_space(&replaced)?;
        let mut survivors = self.write(replaced).await?;
        let horizon = survivors.last_tombstone.filter(|offset| *offset >= self.view.end());
        let horizon =
            horizon.map(|_| wire::TombstoneHorizon { offset: self.cut.offset, time_ms: replica.services.now_ms() });
        let retention_ms = replica.settings().compaction.unwrap_or_default().tombstone_ms;
        let install = wire::InstallBase {
            previous_index: old.index,
            part_count: survivors.parts.flush(),
            cut: Some(self.cut),
            cut_time_ms: survivors.last_time_ms,
            start: survivors.offsets.start,
            started_ms: self.started_ms,
            tombstones_start: self.tombstones_start,
            horizons: tombstones::horizons(old, self.tombstones_start, horizon, retention_ms),
        };
        self.append(&mut survivors.parts).await?;
        self.propose(Command::Install(install)).await?;
        if replica.compacted().is_none_or(|now| now.base.cut != Some(self.cut)) {
            return Err(overloaded(format_args!("a circuit started to read {} during the pass", replica.name())));
        }
        planted::crash_point("base-installed");
        Ok(())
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
            let (started, batches) = (Instant::now(), self.read(&mut offsets).await?);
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

    /// Appends all parts but the last, which is still open.
    async fn write(&self, replaced: Replaced) -> Result<Survivors, Error> {
        let compression = match Compression::of_setting(self.replica.settings().compression) {
            Compression::None => Compression::Lz4,
            chosen => chosen,
        };
        let mut survivors = Survivors {
            offsets: self.view.start.min(self.cut.offset)..self.cut.offset,
            tombstones_start: self.tombstones_start,
            replaced: Marks::default(),
            number: 0,
            last_tombstone: None,
            last_time_ms: 0,
            parts: PartWriter::new(compression),
        };
        for (mut offsets, replaced) in [(self.old_offsets(), replaced.old), (self.new_offsets(), replaced.new)] {
            (survivors.replaced, survivors.number) = (replaced, 0);
            while !offsets.is_empty() {
                let (started, batches) = (Instant::now(), self.read(&mut offsets).await?);
                let step = move || batches.iter().try_for_each(|batch| survivors.add(batch)).map(|()| survivors);
                survivors = self.replica.decode(step).await?;
                self.pause_after(started).await;
                self.append(&mut survivors.parts).await?;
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

    /// A pass that fills the disk frees nothing. It may use half of the reserve, since it can be the only way to free space.
    fn check_space(&self, replaced: &Replaced) -> Result<(), Error> {
        let (replica, old, new) = (self.replica, self.view.status(), self.new_offsets());
        let log_end = replica.group.readable().borrow().next_offset.0;
        let new_count = new.end.saturating_sub(new.start).saturating_sub(replaced.new.count());
        let size = old.size / old.record_count.max(1) * old.record_count.saturating_sub(replaced.old.count())
            + self.view.dirty_size_before(self.view.end() + new_count, log_end)
            + HEADER_SIZE * new_count.min(replaced.new.count());
        let space = replica.group.log().store_space();
        let is_low = replica.services.storage_rejection(&replica.status.borrow().voters).is_some();
        let free_size = if is_low { space.free_size.min(space.reserve_size) } else { space.free_size };
        let available = free_size.saturating_sub(space.reserve_size / 2);
        if size > available {
            let message = format_args!(
                "compacting {} needs about {size} bytes, but {available} are available; free disk space",
                replica.name()
            );
            return Err(error(ErrorKind::StorageFull, message));
        }
        Ok(())
    }

    async fn append(&self, parts: &mut PartWriter) -> Result<(), Error> {
        for part in std::mem::take(&mut parts.ready) {
            if self.replica.group.log().store_space().state == SpaceState::Full {
                let message =
                    format_args!("the disk filled up while compacting {}; free disk space", self.replica.name());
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
                outcome => return outcome.map(drop).map_err(|_| self.replica.not_leader()),
            }
        }
    }
}
