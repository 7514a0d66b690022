//! A segment file, and sequential scans of its batches.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use antidote::{Condvar, Mutex, RwLock};
use arqon_proto::planted;
use arqon_proto::{BATCH_HEADER_SIZE, Batch, DecodeError, Header};
use bytes::Bytes;

use crate::disk::blocks::{self, READ_SIZE_MAX};
use crate::disk::{BlockFile, Disk, File, is_unreadable, join};
use crate::layout::{BLOCK_SIZE, MARK_AT, Mark, SEGMENT_DATA_AT, SegmentHeader};
use crate::options::INDEX_STEP;
use crate::pool::Spare;
use crate::views::Views;

/// Read size when scanning headers, in bytes.
const WINDOW_SIZE: usize = 64 << 10;
/// Initial read size for a scan that is likely to be short.
const WINDOW_SIZE_MIN: usize = 2 * BATCH_HEADER_SIZE;
/// Smaller reads go through the page cache, since other readers may want the same data.
const CHUNK_SIZE_MIN: usize = 256 << 10;

/// If a log uses up one zero-fill step within this time, the next step is larger.
const FILL_STEP_TIME: Duration = Duration::from_millis(100);
/// Largest zero-fill step, in bytes.
const FILL_STEP_MAX: u64 = 1 << 20;
/// Zeroes in a new segment, at most. The log's appends wait while they are written.
const FILL_SIZE_FIRST: u64 = 64 << 10;

/// A segment that exists, or that a queued roll will create before anything is written to it.
///
/// ```text
///          end of the batches   durable_end    zeroes being written
///   ───────────────┼─────────────────┼────────────────┤
///     batches      │ zeroes, durable │                │
/// ```
///
/// Blocks up to `durable_end` are allocated and durably written, at least with zeroes, so overwriting them changes no
/// file metadata. A recycled file has stale data instead of those zeroes, except directly after the batches, where
/// each write adds zeroes.
pub(crate) struct Segment {
    pub dir: String,
    pub header: SegmentHeader,
    /// Replaced by a repair, or to erase bytes that a reader holds.
    file: RwLock<Option<Arc<dyn File>>>,
    tail: Mutex<Tail>,
    fill: Mutex<Fill>,
    filled: Condvar,
    /// Which of the two slots holds the newest mark; the next one goes to the other.
    slot: AtomicUsize,
    /// The file has no data of an earlier segment from this byte on.
    pub stale_end: AtomicU64,
    /// The first entry that is not known to be erased, and its byte.
    pub erased_index: AtomicU64,
    pub erased_end: AtomicU64,
    /// The entries before this one may be erased, so a wrong checksum of their records is not damage.
    pub intact_index: AtomicU64,
    pub views: Views,
}

/// Write state, kept while the segment accepts batches.
#[derive(Default)]
struct Tail {
    blocks: Option<Arc<dyn BlockFile>>,
    /// End of the last written batch, and the contents of its partial block, with which the next write starts.
    end: u64,
    partial_block: Vec<u8>,
}

/// State of zero-filling ahead of the batches.
#[derive(Default)]
struct Fill {
    allowed: bool,
    /// A separate handle for zero-fill. The kernel reports a write-back failure once per handle, and a failure seen
    /// here must still be reported when the batches are synced.
    blocks: Option<Arc<dyn BlockFile>>,
    durable_end: u64,
    /// The file may be recycled: every block up to `durable_end` was written in this run, and the segment was neither
    /// truncated nor found damaged.
    reusable: bool,
    /// Byte after the last write of batches, finished or not.
    reserved_end: u64,
    /// A zero-fill (write and sync) is in progress.
    running: bool,
    /// Zeroes are being written right now.
    writing: bool,
    /// A batch write is waiting for the zeroes to finish.
    has_waiter: bool,
    step: u64,
    stepped_at: Option<Instant>,
}

impl Segment {
    pub fn new(dir: &str, header: SegmentHeader) -> Self {
        Self {
            dir: dir.to_owned(),
            stale_end: AtomicU64::new(0),
            erased_index: AtomicU64::new(header.base_index.0),
            erased_end: AtomicU64::new(SEGMENT_DATA_AT),
            intact_index: AtomicU64::new(0),
            views: Views::default(),
            header,
            file: RwLock::new(None),
            tail: Mutex::default(),
            fill: Mutex::default(),
            filled: Condvar::new(),
            slot: AtomicUsize::new(0),
        }
    }

    /// A segment from an earlier run. Its zero-filled blocks are not trusted: a copy of the file may have holes there.
    pub fn opened(dir: &str, header: SegmentHeader, file: Arc<dyn File>, slot: usize) -> Self {
        let segment = Self::new(dir, header);
        segment.slot.store(slot, Ordering::Relaxed);
        segment.stale_end.store(u64::MAX, Ordering::Relaxed);
        segment.set_file(file);
        segment
    }

    pub fn path(&self) -> String {
        join(&self.dir, &self.header.file_name())
    }

    pub fn file(&self) -> io::Result<Arc<dyn File>> {
        let file = self.file.read().clone();
        file.ok_or_else(|| io::Error::other(format!("{} was not created", self.path())))
    }

    fn set_file(&self, file: Arc<dyn File>) -> Option<Arc<dyn File>> {
        self.file.write().replace(file)
    }

    /// Switches to `file`, a copy. Only the log's queued operations call this. Data already read from the
    /// old file stays valid.
    pub fn replace_file(&self, file: Arc<dyn File>) {
        let mut fill = self.fill.lock();
        let allowed = std::mem::replace(&mut fill.allowed, false);
        while fill.running {
            fill = self.filled.wait(fill);
        }
        // As with a newly opened segment, the state of its blocks is unknown.
        *fill = Fill { allowed, ..Fill::default() };
        drop(fill);
        *self.tail.lock() = Tail::default();
        self.views.replace_file(|| self.set_file(file));
        // The repair may have brought back entries that were purged meanwhile.
        self.erased_index.store(self.header.base_index.0, Ordering::Relaxed);
        self.erased_end.store(SEGMENT_DATA_AT, Ordering::Relaxed);
    }

    /// Creates the file with its header, first mark and zeroes. Durable on return. No batch may be written earlier,
    /// so that a file with this name always has a complete header.
    pub fn create(&self, disk: &dyn Disk, mark: &Mark, fill_size: u64) -> io::Result<()> {
        let front = self.front(mark)?;
        let fresh = format!("{}.tmp", self.path());
        let file = disk.create(&fresh)?;
        file.write_at(&[Bytes::from(front)], 0)?;
        let blocks = disk.open_blocks(&fresh)?;
        let fill_blocks = disk.open_blocks(&fresh)?;
        let end = blocks::round_up(SEGMENT_DATA_AT + fill_size.min(FILL_SIZE_FIRST)).min(self.header.capacity);
        let mut at = SEGMENT_DATA_AT;
        while at < end {
            let zeroes = blocks::zeroes(end - at)?;
            blocks.write(zeroes, at)?;
            at += zeroes.len() as u64;
        }
        file.sync()?;
        planted::crash_point("segment-written");
        disk.rename(&fresh, &self.path())?;
        planted::crash_point("segment-named");
        disk.sync_dir(&self.dir)?;
        self.begin(file, [blocks, fill_blocks], at, fill_size);
        Ok(())
    }

    /// Like `create`, but reuses the file of `spare`. Durable on return. The file is initialized before the rename,
    /// so a crash leaves it either in the pool or valid in the log. Its old marks are erased, and the position of the
    /// first batch is zeroed.
    pub fn recycle(&self, disk: &dyn Disk, mark: &Mark, spare: &Spare, fill_size: u64) -> io::Result<()> {
        assert!(spare.durable_end <= self.header.capacity, "a spare file is no larger than its next segment may be");
        let file = disk.open(&spare.path)?;
        file.write_at(&[Bytes::from(self.front(mark)?)], 0)?;
        let handles = [disk.open_blocks(&spare.path)?, disk.open_blocks(&spare.path)?];
        handles[0].write(blocks::zeroes(BLOCK_SIZE as u64)?, SEGMENT_DATA_AT)?;
        file.sync()?;
        planted::crash_point("recycle-written");
        disk.rename(&spare.path, &self.path())?;
        planted::crash_point("recycle-named");
        disk.sync_dir(&self.dir)?;
        self.stale_end.store(spare.durable_end, Ordering::Relaxed);
        self.begin(file, handles, spare.durable_end, fill_size);
        Ok(())
    }

    /// The blocks before the batches: the header, the first mark and an empty second slot.
    fn front(&self, mark: &Mark) -> io::Result<Vec<u8>> {
        let mut front = vec![0; usize::try_from(SEGMENT_DATA_AT).map_err(io::Error::other)?];
        for (at, block) in [(0, self.header.encode()), (MARK_AT[0], mark.encode())] {
            let at = usize::try_from(at).map_err(io::Error::other)?;
            front[at..at + block.len()].copy_from_slice(&block);
        }
        Ok(front)
    }

    /// Starts accepting batches, in a file whose blocks up to `durable_end` are durable.
    fn begin(&self, file: Arc<dyn File>, blocks: [Arc<dyn BlockFile>; 2], durable_end: u64, step: u64) {
        let [blocks, fill_blocks] = blocks;
        *self.fill.lock() =
            Fill { allowed: true, blocks: Some(fill_blocks), durable_end, reusable: true, step, ..Fill::default() };
        self.tail.lock().blocks = Some(blocks);
        assert!(self.set_file(file).is_none(), "a segment is created once");
    }

    /// Zeroes the rest of a full recycled file, which is smaller than a batch. Otherwise old data could pass from segment
    /// to segment, each too short-lived for the [`Eraser`](crate::Eraser).
    pub fn erase_stale_tail(&self) {
        let Fill { reusable, reserved_end, .. } = *self.fill.lock();
        let size = usize::try_from(self.stale_end.load(Ordering::Relaxed).saturating_sub(reserved_end)).unwrap_or(0);
        if !reusable || reserved_end < SEGMENT_DATA_AT || size == 0 {
            return;
        }
        // No sync is needed, because the tails of all segments are checked after a restart.
        match self.file().and_then(|file| file.write_at(&[vec![0; size].into()], reserved_end)) {
            Ok(()) => self.stale_end.store(0, Ordering::Relaxed),
            Err(_) => self.forbid_reuse(),
        }
    }

    /// Prevents recycling of the file, because it was truncated or the disk may be failing.
    pub fn forbid_reuse(&self) {
        self.fill.lock().reusable = false;
    }

    /// Consumes a purged segment. Returns its `durable_end` if the file can be recycled, which requires that no
    /// handle, mapping or mapped slice remains.
    pub fn into_reusable(this: Arc<Self>) -> Option<u64> {
        // Readers, zero-fill and index saves each hold a reference while they run.
        let Self { file, tail, fill, .. } = Arc::into_inner(this)?;
        let users = file.into_inner().map(|file| file.users());
        drop(tail);
        let Fill { reusable, durable_end, .. } = fill.into_inner();
        let is_unused = users.is_some_and(|users| users.strong_count() == 0);
        (reusable && is_unused).then_some(durable_end)
    }

    /// Writes the next mark, without syncing it. A torn write leaves the other slot whole.
    pub fn write_mark(&self, mark: &Mark) -> io::Result<()> {
        let slot = 1 - self.slot.load(Ordering::Relaxed);
        self.file()?.write_at(&[Bytes::from(mark.encode())], MARK_AT[slot])?;
        self.slot.store(slot, Ordering::Relaxed);
        Ok(())
    }

    /// The handle for writing batches. Only the log's queued operations may call this, because a later operation may
    /// remove the file and reuse its name.
    pub fn blocks(&self, disk: &dyn Disk) -> io::Result<Arc<dyn BlockFile>> {
        let mut tail = self.tail.lock();
        if let Some(blocks) = &tail.blocks {
            return Ok(Arc::clone(blocks));
        }
        let blocks = disk.open_blocks(&self.path())?;
        tail.blocks = Some(Arc::clone(&blocks));
        self.fill.lock().blocks = Some(disk.open_blocks(&self.path())?);
        Ok(blocks)
    }

    /// The part of the current block before `at`, which the next write has to include.
    pub fn take_partial_block(&self, at: u64) -> io::Result<Vec<u8>> {
        let mut tail = self.tail.lock();
        if tail.end == at {
            return Ok(std::mem::take(&mut tail.partial_block));
        }
        let from = blocks::round_down(at);
        let mut partial_block = vec![0; usize::try_from(at - from).map_err(io::Error::other)?];
        if self.file()?.read_at(&mut partial_block, from)? < partial_block.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(partial_block)
    }

    /// Saves the partial last block, which ends at byte `end`.
    pub fn put_partial_block(&self, end: u64, partial_block: Vec<u8>) {
        let mut tail = self.tail.lock();
        (tail.end, tail.partial_block) = (end, partial_block);
    }

    /// The block-aligned end of a write whose batches end at `end`. It leaves room for trailing zeroes, which mark the
    /// end of the batches even in a recycled file.
    pub fn write_end(&self, end: u64) -> u64 {
        let block_end = blocks::round_up(end);
        let has_room = block_end - end >= BATCH_HEADER_SIZE as u64;
        let more = block_end + BLOCK_SIZE as u64;
        if has_room || more > self.header.capacity { block_end } else { more }
    }

    /// Reserves the blocks up to `end` for a batch write. Returns whether they are already durable, in which case
    /// overwriting them changes no file metadata.
    pub fn reserve(&self, end: u64) -> bool {
        let end = blocks::round_up(end);
        let mut fill = self.fill.lock();
        while fill.writing && end > fill.durable_end {
            fill.has_waiter = true;
            fill = self.filled.wait(fill);
        }
        fill.reserved_end = fill.reserved_end.max(end);
        end <= fill.durable_end
    }

    /// Records that the batches up to `end` were written and synced.
    pub fn synced_through(&self, end: u64) {
        let mut fill = self.fill.lock();
        fill.durable_end = fill.durable_end.max(blocks::round_up(end));
    }

    /// Enables zero-fill for a segment from an earlier run.
    pub fn allow_fill(&self) {
        self.fill.lock().allowed = true;
    }

    /// Stops accepting batches: the segment is full or was truncated.
    pub fn end_writes(&self) {
        {
            let mut fill = self.fill.lock();
            (fill.allowed, fill.blocks) = (false, None);
        }
        *self.tail.lock() = Tail::default();
    }

    /// Whether few zero bytes follow `end` and there is room for more.
    pub fn wants_fill(&self, end: u64, ahead_min: u64) -> bool {
        let fill = self.fill.lock();
        // The replicas of a log are at the same position. A random distance keeps them from filling at the same time.
        let ahead = fill.step.max(ahead_min) / 2 + self.header.incarnation % fill.step.max(1);
        fill.allowed && !fill.running && fill.durable_end < self.header.capacity && fill.durable_end < end + ahead
    }

    /// Zero-fills past the written data: at least `size_min` bytes, and more for a busier log. Durable on return.
    /// Returns the number of bytes written.
    ///
    /// A write that extends a file blocks all other writes to it, so the zeroes are written `write_size` at a time.
    pub fn fill(&self, size_min: u64, write_size: u64) -> io::Result<u64> {
        let (blocks, from, to) = {
            let mut fill = self.fill.lock();
            let from = fill.durable_end.max(fill.reserved_end);
            let end = blocks::round_down(self.header.capacity);
            // For a segment from an earlier run, the end of the batches is unknown until the first write.
            if !fill.allowed || fill.running || from < SEGMENT_DATA_AT || from >= end {
                return Ok(0);
            }
            let Some(blocks) = fill.blocks.clone() else { return Ok(0) };
            fill.grow_step(size_min);
            (fill.running, fill.has_waiter) = (true, false);
            (blocks, from, blocks::round_up(from + fill.step).min(end))
        };
        let result = self.write_zeroes(blocks.as_ref(), from, to, blocks::round_up(write_size));
        let mut fill = self.fill.lock();
        fill.running = false;
        self.filled.notify_all();
        let end = result?;
        fill.durable_end = fill.durable_end.max(end);
        Ok(end - from)
    }

    fn write_zeroes(&self, blocks: &dyn BlockFile, from: u64, to: u64, write_size: u64) -> io::Result<u64> {
        let mut at = from;
        let mut result = Ok(());
        while at < to && result.is_ok() {
            {
                let mut fill = self.fill.lock();
                // A batch write that has reserved these blocks in the meantime will sync the file itself.
                if std::mem::take(&mut fill.has_waiter) || fill.reserved_end > at {
                    break;
                }
                fill.writing = true;
            }
            result = blocks::zeroes(write_size.min(to - at)).and_then(|zeroes| {
                at += zeroes.len() as u64;
                blocks.write(zeroes, at - zeroes.len() as u64)
            });
            self.fill.lock().writing = false;
            self.filled.notify_all();
        }
        result?;
        if at == from {
            return Ok(from);
        }
        blocks.sync()?;
        Ok(at)
    }

    /// One batch whose header was found at `at`, CRCs checked.
    pub fn batch_at(&self, at: u64, header: &Header) -> Result<Batch, BatchError> {
        split(self.views.read(|| self.file(), at, header.batch_size(), self.header.capacity)?, header)
    }
}

impl Fill {
    fn grow_step(&mut self, size_min: u64) {
        let now = Instant::now();
        let step = self.step.max(size_min);
        let busy = self.stepped_at.replace(now).is_some_and(|before| now - before < FILL_STEP_TIME);
        self.step = if busy { (step * 2).min(FILL_STEP_MAX.max(size_min)) } else { step };
    }
}

/// Why a batch could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BatchError {
    #[error("{0}")]
    Bytes(#[from] DecodeError),
    #[error("{0}")]
    Disk(#[from] io::Error),
}

impl BatchError {
    /// Whether a disk error means that the data is lost rather than temporarily unavailable.
    pub fn is_damage_of(error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::UnexpectedEof || is_unreadable(error)
    }
}

/// Scans batch headers sequentially through a read buffer. Payloads are read only on request.
pub(crate) struct Walk<'a> {
    file: &'a dyn File,
    window: Vec<u8>,
    window_at: u64,
    /// Buffer for bulk reads with direct I/O.
    chunk: Bytes,
    chunk_at: u64,
    /// Approximate end of the range to read in bulk; 0 disables bulk reads.
    chunk_end: u64,
    /// Size of the next read, in bytes.
    window_size: usize,
    /// Byte of the next header.
    pub at: u64,
    end: u64,
    /// Bytes read so far, whether they were needed or not.
    pub read_size: usize,
}

impl<'a> Walk<'a> {
    pub fn new(file: &'a dyn File, at: u64, end: u64) -> Self {
        let window = Vec::new();
        let chunk = Bytes::new();
        let window_at = 0;
        let chunk_at = 0;
        let chunk_end = 0;
        let window_size = WINDOW_SIZE;
        let read_size = 0;
        Self { file, window, window_at, chunk, chunk_at, chunk_end, window_size, at, end, read_size }
    }

    /// For a scan that is likely to be short: starts with small reads.
    pub fn growing(file: &'a dyn File, at: u64, end: u64) -> Self {
        Self { window_size: WINDOW_SIZE_MIN, ..Self::new(file, at, end) }
    }

    /// For about `size` bytes of whole batches from `at` on.
    pub fn of_batches(file: &'a dyn File, at: u64, end: u64, size: usize) -> Self {
        // The first batch may be up to one index step after `at`.
        let wanted_end = at.saturating_add(INDEX_STEP).saturating_add(size as u64);
        let chunk_end = if size >= CHUNK_SIZE_MIN { wanted_end.min(end) } else { 0 };
        Self { chunk_end, ..Self::new(file, at, end) }
    }

    /// Returns `size` bytes at `at` from the chunk, refilling it if necessary.
    fn in_chunk(&mut self, at: u64, size: usize) -> io::Result<Option<Bytes>> {
        for fresh in [false, true] {
            if fresh {
                let from = blocks::round_down(at);
                let needed = at + size as u64 - from;
                let wanted = (blocks::round_up(self.chunk_end).max(from) - from).max(needed);
                let wanted = usize::try_from(wanted).unwrap_or(usize::MAX).min(READ_SIZE_MAX);
                if needed > wanted as u64 {
                    return Ok(None);
                }
                let read = match self.file.read_past_cache(at, wanted) {
                    // The unreadable sector may be outside the requested range.
                    Err(error) if is_unreadable(&error) => None,
                    read => read?,
                };
                let Some((from, bytes)) = read else {
                    self.chunk_end = 0;
                    return Ok(None);
                };
                self.read_size += bytes.len();
                (self.chunk_at, self.chunk) = (from, bytes);
            }
            if let Some(from) = at.checked_sub(self.chunk_at)
                && let Ok(from) = usize::try_from(from)
                && from + size <= self.chunk.len()
            {
                return Ok(Some(self.chunk.slice(from..from + size)));
            }
        }
        Ok(None)
    }

    /// The next 128 bytes; `None` when fewer are left before the end.
    pub fn bytes(&mut self) -> io::Result<Option<[u8; BATCH_HEADER_SIZE]>> {
        if self.at + BATCH_HEADER_SIZE as u64 > self.end {
            return Ok(None);
        }
        if self.chunk_end > 0
            && let Some(bytes) = self.in_chunk(self.at, BATCH_HEADER_SIZE)?
            && let Some(bytes) = bytes.first_chunk()
        {
            return Ok(Some(*bytes));
        }
        for _ in 0..2 {
            if let Some(from) = self.at.checked_sub(self.window_at)
                && let Ok(from) = usize::try_from(from)
                && let Some(bytes) = self.window.get(from..).and_then(|rest| rest.first_chunk())
            {
                return Ok(Some(*bytes));
            }
            self.read_window()?;
        }
        Ok(None)
    }

    fn read_window(&mut self) -> io::Result<()> {
        let size = usize::try_from(self.end - self.at).unwrap_or(usize::MAX).min(self.window_size);
        self.window_size = (self.window_size * 4).min(WINDOW_SIZE);
        // If the window includes an unreadable sector, the header alone may still be readable.
        for size in [size, BATCH_HEADER_SIZE] {
            self.window.resize(size, 0);
            match self.file.read_at(&mut self.window, self.at) {
                Ok(read) => {
                    self.read_size += read;
                    self.window.truncate(read);
                    self.window_at = self.at;
                    return Ok(());
                }
                Err(error) => {
                    self.window.clear();
                    if size == BATCH_HEADER_SIZE || !is_unreadable(&error) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// Decodes the next header and advances past its batch.
    pub fn next(&mut self) -> Result<Option<(u64, Header)>, BatchError> {
        let Some(bytes) = self.bytes()? else { return Ok(None) };
        let header = Header::decode(&bytes)?;
        let at = self.at;
        self.at += header.batch_size() as u64;
        Ok(Some((at, header)))
    }

    /// The batch whose header was found at `at`, CRCs checked.
    pub fn batch(&mut self, segment: &Segment, at: u64, header: &Header) -> Result<Batch, BatchError> {
        if self.chunk_end > 0
            && let Some(bytes) = self.in_chunk(at, header.batch_size())?
        {
            return split(bytes, header);
        }
        self.read_size += header.batch_size();
        segment.batch_at(at, header)
    }
}

fn split(mut bytes: Bytes, header: &Header) -> Result<Batch, BatchError> {
    let batch = Batch::split_from(&mut bytes)?;
    if batch.header != *header {
        return Err(DecodeError::Crc { what: "batch header" }.into());
    }
    Ok(batch)
}

/// A segment file's header and newest mark, and the error of any mark slot that is neither valid nor empty.
pub(crate) struct SegmentPreamble {
    pub header: Result<SegmentHeader, DecodeError>,
    pub mark: Option<Mark>,
    /// The slot of that mark.
    pub slot: usize,
    pub slot_error: Option<DecodeError>,
}

/// Reads the blocks in front of a segment's batches.
pub(crate) fn read_preamble(file: &dyn File) -> io::Result<SegmentPreamble> {
    let mut block = vec![0; BLOCK_SIZE];
    let read = file.read_at(&mut block, 0)?;
    let header = SegmentHeader::decode(&block[..read]);
    let mut front = SegmentPreamble { header, mark: None, slot: 0, slot_error: None };
    for (slot, at) in MARK_AT.into_iter().enumerate() {
        let read = file.read_at(&mut block, at)?;
        match Mark::decode(&block[..read]) {
            Ok(mark) if front.mark.as_ref().is_none_or(|other| other.sequence < mark.sequence) => {
                (front.mark, front.slot) = (Some(mark), slot);
            }
            Ok(_) => {}
            Err(error) => {
                if block[..read].iter().any(|byte| *byte != 0) {
                    front.slot_error = Some(error);
                }
            }
        }
    }
    Ok(front)
}
