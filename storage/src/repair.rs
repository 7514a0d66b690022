//! Repairs damaged ranges with entries from another replica.
//!
//! An entry is identical on all replicas except for its chain value and header CRC, which are recomputed. The known
//! chain value after the damaged range then verifies the received entries. The whole segment is written to a new
//! file, synced and renamed over the old one, so a crash leaves either the old file or the new one.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use arqon_proto::planted;
use arqon_proto::{Batch, BatchKind, Header, RaftIndex, Term};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::damage::{Damage, Hole};
use crate::disk::{File, blocks, join, read_around};
use crate::index::IndexPoint;
use crate::layout::{MARK_AT, Mark, SEGMENT_DATA_AT, SegmentHeader};
use crate::log::{Log, wait};
use crate::metrics;
use crate::segment::Segment;
use crate::space::SpaceState;
use crate::state::queue::{Done, Op};
use crate::state::segments::SegmentState;
use crate::state::{LogCore, State};

/// Bytes copied at once.
const COPY_SIZE: usize = 1 << 20;

/// Entries verified to be the lost ones.
pub(crate) struct Repair {
    damage: Damage,
    headers: Vec<Header>,
    /// The bytes to write: header, stamps and records of each entry.
    pieces: Vec<Bytes>,
    size: u64,
}

impl Repair {
    /// Recomputes the replica-specific fields of `batches` and verifies them against the chain.
    fn verify(damage: &Damage, batches: Vec<Batch>) -> io::Result<Self> {
        let reject = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        let mut index = damage.first;
        let mut offset = damage.first_offset;
        let mut chain = damage.chain_before;
        let mut headers = Vec::new();
        let mut pieces = Vec::new();
        let mut size = 0;
        for mut batch in batches {
            if batch.header.index != index {
                return reject(format!("received entry {} instead of entry {index}", batch.header.index));
            }
            if let Err(error) = batch.check_crcs() {
                return reject(format!("entry {index}: {error}"));
            }
            (batch.header.base_offset, batch.header.chain) = (offset, chain);
            let encoded = batch.header.encode();
            (index, offset, chain) = (index.next(), batch.header.next_offset(), Header::chain_value(&encoded));
            size += batch.header.batch_size() as u64;
            pieces.extend([Bytes::copy_from_slice(&encoded), batch.stamps, batch.records]);
            headers.push(batch.header);
        }
        let reached = (RaftIndex(index.0.wrapping_sub(1)), offset, chain);
        if reached != (damage.last, damage.next_offset, damage.chain_after) {
            return reject(format!("received entries {} to {} do not match the lost ones", damage.first, damage.last));
        }
        if let Hole::Inside { at, end, .. } = damage.hole
            && size != end - at
        {
            return reject(format!("received {size} bytes to replace {} lost bytes", end - at));
        }
        Ok(Self { damage: damage.clone(), headers, pieces, size })
    }

    /// Newest time of a data batch, ms since 1970.
    fn time_ms(&self) -> u64 {
        let data = self.headers.iter().filter(|header| header.kind == BatchKind::Data);
        data.map(|header| header.time_ms).max().unwrap_or_default()
    }

    /// Index points for the repaired entries, about `step` bytes apart.
    fn points(&self, mut at: u64, step: u64) -> Vec<IndexPoint> {
        let mut points = Vec::new();
        let mut last_at = at;
        let mut time_before_ms = 0;
        for header in &self.headers {
            // Earlier timestamps are unknown until the first batch that has one.
            if at - last_at >= step && time_before_ms > 0 {
                last_at = at;
                let index = header.index.0;
                let offset = header.base_offset.0;
                points.push(IndexPoint { at, index, offset, time_before_ms, chain: header.chain, term: header.term.0 });
            }
            at += header.batch_size() as u64;
            if header.kind == BatchKind::Data {
                time_before_ms = time_before_ms.max(header.time_ms);
            }
        }
        points
    }
}

/// Copies a segment file, skipping some of its bytes.
struct Copy<'a> {
    old: &'a dyn File,
    new: &'a dyn File,
    /// Sorted byte ranges that are not needed: purged entries, other damage, and everything after the entries.
    unneeded: Vec<(u64, u64)>,
    /// The position of a needed range that the device could not read.
    unread_at: Cell<Option<u64>>,
}

impl Copy<'_> {
    /// Copies bytes `from..end` to the same position. Unneeded ranges that are unreadable become zeroes.
    fn run(&self, from: u64, end: u64) -> io::Result<()> {
        let mut at = from;
        while at < end {
            let size = usize::try_from(end - at).unwrap_or(usize::MAX).min(COPY_SIZE);
            let mut bytes = vec![0; size];
            let read = read_around(self.old, &mut bytes, at, |part| {
                let is_unneeded = self.is_unneeded(part.start, part.end);
                if !is_unneeded {
                    self.unread_at.set(Some(part.start));
                }
                is_unneeded
            })?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            bytes.truncate(read);
            self.new.write_at(&[Bytes::from(bytes)], at)?;
            at += read as u64;
        }
        Ok(())
    }

    fn is_unneeded(&self, from: u64, to: u64) -> bool {
        let ranges = self.unneeded.iter();
        ranges.fold(from, |at, (begin, end)| if *begin <= at { at.max(*end) } else { at }) >= to
    }
}

/// The segment that fills the hole at `first`.
fn segment_header(core: &LogCore, state: &State, repair: &Repair) -> SegmentHeader {
    let first = repair.damage.first;
    let count = state.segments.partition_point(|segment| segment.base_index() < first.0);
    let before = count.checked_sub(1).and_then(|at| state.segments.get(at));
    SegmentHeader {
        group: core.group,
        replica: core.replica,
        incarnation: core.incarnation,
        generation: state.segments.generation(),
        base_index: first,
        base_offset: repair.damage.first_offset,
        chain: repair.damage.chain_before,
        term_before: before.map_or_else(
            || state.extent.purged().map_or(Term(0), |purged| purged.term),
            |before| Term(before.last_term),
        ),
        time_before_ms: before.map_or(0, |before| before.last_time_ms),
        capacity: blocks::round_up(SEGMENT_DATA_AT + repair.size),
    }
}

impl LogCore {
    /// Writes the repaired entries. Runs from the log's queue, so there are no concurrent writes.
    pub fn repair(self: &Arc<Self>, repair: &Repair) -> io::Result<()> {
        let _io = self.lock_io();
        if !self.lock().damage.iter().any(|known| *known == repair.damage) {
            // Purged, truncated or repaired meanwhile.
            return Ok(());
        }
        match &repair.damage.hole {
            Hole::Inside { base, at, end } => self.repair_inside(repair, *base, *at, *end)?,
            Hole::Between { lost } => self.repair_between(repair, lost)?,
        }
        metrics::add(&self.engine.metrics.repaired_count, 1);
        let first = repair.damage.first;
        let last = repair.damage.last;
        tracing::warn!(group = self.group.0, replica = self.replica.0, "entries {first} to {last} are repaired");
        Ok(())
    }

    fn repair_inside(self: &Arc<Self>, repair: &Repair, base: u64, at: u64, end: u64) -> io::Result<()> {
        let missing = || io::Error::other(format!("segment {base} no longer exists"));
        let (segment, unneeded) = {
            let state = self.lock();
            let known = state.segments.iter().find(|segment| segment.base_index() == base).ok_or_else(missing)?;
            (Arc::clone(&known.segment), self.unneeded_ranges(&state, known))
        };
        let old = segment.file()?;
        let size = old.size()?;
        let mut unread_at = None;
        let written = self.write_atomically(&segment.path(), |file| {
            let copy = Copy { old: old.as_ref(), new: file, unneeded, unread_at: Cell::default() };
            // Never read the damaged range: the read may fail.
            let copied = copy
                .run(0, at)
                .and_then(|()| file.write_at(&repair.pieces, at))
                .and_then(|()| copy.run(end, size.max(end)));
            unread_at = copy.unread_at.get();
            copied
        });
        let file = match (written, unread_at) {
            (Err(error), Some(unread_at)) => {
                // Once recorded as damage, this range no longer blocks the repair.
                self.examine(&segment, unread_at);
                return Err(io::Error::new(error.kind(), format!("{} byte {unread_at}: {error}", segment.path())));
            }
            (written, _) => written?,
        };
        segment.replace_file(file);
        {
            let mut state = self.lock();
            let points = repair.points(at, self.engine.options.index_step);
            let known = state.segments.known_mut(&segment).map(|known| (known.end >= end, known));
            match known {
                // Purged or truncated while the file was written: these entries are not in the log any more.
                None | Some((false, _)) => {}
                Some((true, known)) => known.fill_in(points, end, repair.time_ms()),
            }
            state.damage.remove(&repair.damage);
        }
        self.engine.request_index(self, &segment);
        self.sync_rename()
    }

    fn unneeded_ranges(&self, state: &State, known: &SegmentState) -> Vec<(u64, u64)> {
        let first = state.extent.first_index();
        let start = if known.base_index() < first { self.start_of(state, first).ok() } else { None };
        let purged = start.map(|start| (SEGMENT_DATA_AT, start.at));
        let inside = state.damage.iter().filter(|damage| damage.inside(known).is_some());
        purged.into_iter().chain(inside.filter_map(Damage::bytes)).chain([(known.end, u64::MAX)]).collect()
    }

    /// Replaces a segment's file with a copy, which has no readers and no bad sectors. Runs from the log's queue.
    pub fn replace_with_copy(self: &Arc<Self>, segment: &Arc<Segment>) -> io::Result<()> {
        let _io = self.lock_io();
        let unneeded = {
            let state = self.lock();
            let Some(known) = state.segments.known(segment) else { return Ok(()) };
            self.unneeded_ranges(&state, known)
        };
        let old = segment.file()?;
        let size = old.size()?;
        let file = self.write_atomically(&segment.path(), |file| {
            let copy = Copy { old: old.as_ref(), new: file, unneeded, unread_at: Cell::default() };
            copy.run(0, size)
        })?;
        segment.replace_file(file);
        self.sync_rename()
    }

    /// Makes the rename durable. Later appends go to the new file, so none may be acknowledged if a power failure
    /// could undo the rename.
    fn sync_rename(self: &Arc<Self>) -> io::Result<()> {
        let synced = self.engine.disk.sync_dir(&self.dir);
        if let Err(error) = &synced {
            self.poison(&format!("syncing the directory after a repair failed: {error}"));
        }
        synced
    }

    fn repair_between(self: &Arc<Self>, repair: &Repair, lost: &[String]) -> io::Result<()> {
        let disk = self.engine.disk.as_ref();
        let header = segment_header(self, &self.lock(), repair);
        // Sequence 0, so that this mark is never the current one.
        let mark = Mark {
            sequence: 0,
            next_index: header.base_index.0,
            chain: header.chain,
            sealed_at: None,
            committed: None,
        };
        let path = join(&self.dir, &header.file_name());
        let name = header.file_name();
        let file = self.write_atomically(&path, |file| {
            file.write_at(&[Bytes::from(header.encode())], 0)?;
            file.write_at(&[Bytes::from(mark.encode())], MARK_AT[0])?;
            file.write_at(&repair.pieces, SEGMENT_DATA_AT)
        })?;
        let segment = Arc::new(Segment::opened(&self.dir, header, file, 0));
        let mut fresh = SegmentState::new(Arc::clone(&segment), self.engine.options.index_step);
        repair.headers.iter().for_each(|header| fresh.push(header));
        {
            let mut state = self.lock();
            if !state.damage.iter().any(|known| *known == repair.damage) {
                // Purged or dropped while the file was written.
                drop(state);
                disk.remove(&path)?;
                return self.sync_rename();
            }
            state.segments.reinsert(fresh);
            state.damage.remove(&repair.damage);
        }
        self.engine.request_index(self, &segment);
        self.sync_rename()?;
        for other in lost.iter().filter(|other| **other != name) {
            match disk.remove(&join(&self.dir, other)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        disk.sync_dir(&self.dir)
    }

    /// Writes a temporary file, syncs it and renames it to `path`.
    fn write_atomically(
        &self,
        path: &str,
        fill: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> io::Result<Arc<dyn File>> {
        let disk = self.engine.disk.as_ref();
        let fresh = format!("{path}.tmp");
        let written = disk.create(&fresh).and_then(|file| {
            fill(file.as_ref())?;
            file.sync()?;
            planted::crash_point("repair-written");
            disk.rename(&fresh, path)?;
            planted::crash_point("repair-named");
            Ok(file)
        });
        if written.is_err() {
            // The old file is intact. Any remains of the new one are removed by the next start at the latest.
            let _ = disk.remove(&fresh);
        }
        written
    }
}

impl Log {
    /// Replaces the range `damage` with `batches` from another replica. On return the entries are durable and
    /// readable, and the range is no longer listed. Appends to this log wait while one segment is copied.
    ///
    /// # Errors
    /// `InvalidData` if the batches are not exactly the lost entries; nothing is changed. `StorageFull` if there is no
    /// space for a copy of a segment. Also fails if the log is closed for writing or the disk failed; the range then
    /// stays listed, unless the new file is already in place.
    pub async fn repair(&self, damage: &Damage, batches: Vec<Batch>) -> io::Result<()> {
        let repair = Box::new(Repair::verify(damage, batches)?);
        self.require_space_for_copy(repair.size)?;
        let (done, receiver) = oneshot::channel();
        {
            let mut state = self.core.lock();
            state.gate.check()?;
            self.core.enqueue(&mut state, Op::Repair { repair, done: Done::new(done) });
        }
        wait(receiver).await
    }

    /// Checks that a copy of a segment fits, without using the reserve for votes and marks.
    pub(crate) fn require_space_for_copy(&self, size_min: u64) -> io::Result<()> {
        let space = self.store_space();
        let size = size_min.max(self.core.engine.options.segment_size_max);
        if space.state == SpaceState::Full || space.free_size < size.saturating_add(space.reserve_size / 4) {
            let text =
                format!("only {} bytes are free, not enough to rewrite a segment; free disk space", space.free_size);
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(())
    }
}
