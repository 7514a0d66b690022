//! Overwrites the purged data that deleting whole segments leaves behind (ADR 47).
//!
//! ```text
//!   | purged entries | retained entries | stale tail of a recycled file |
//!     zeroed, except                      zeroed
//!     for headers
//! ```
//!
//! Headers stay, so the hash chain and all positions remain valid wherever a crash interrupts this. Each step is an
//! operation in the log's queue, and small enough not to hold up appends.
//!
//! Bytes that a reader holds are never overwritten. The log switches to a copy of the file, and erases that.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use arqon_proto::BATCH_HEADER_SIZE;
use tokio::sync::oneshot;

use crate::disk::{blocks, is_unreadable};
use crate::log::{Log, wait};
use crate::segment::{Segment, Walk};
use crate::state::queue::{Done, Op};
use crate::state::{LogCore, State};

/// Bytes of one step, unless a batch is larger.
const STEP_SIZE: u64 = 1 << 20;
/// Files that one round may copy.
const COPY_COUNT_MAX: u32 = 2;

/// What a step erases some of.
pub(crate) enum Erasure {
    /// The entries before this index.
    Purged(u64),
    /// Everything from this byte on.
    Tail(u64),
    /// Nothing yet: the file is in use or has a bad sector, and is replaced with a copy.
    ReplaceFile,
}

/// Erases one log in rounds. Each handles what the previous round found: by then few readers hold it, and a busy
/// log has deleted or overwritten it anyway.
pub struct Eraser {
    log: Log,
    /// The log's entries at the previous round.
    seen: Range<u64>,
}

impl Eraser {
    /// An eraser whose first round changes nothing.
    #[must_use]
    pub fn new(log: Log) -> Self {
        Self { log, seen: 0..0 }
    }

    /// Erases stale tails, and with `includes_purged` the purged entries, which older versions then report as faults.
    ///
    /// # Errors
    /// The log is closed for writing, damage extends from purged entries to retained ones, there is no space for a
    /// copy of the file, or the disk failed. A failed sync poisons the log.
    pub async fn round(&mut self, includes_purged: bool) -> io::Result<()> {
        let result = self.steps(includes_purged).await;
        self.log.core.engine.metrics.erase_failure_count.fetch_add(u64::from(result.is_err()), Relaxed);
        result
    }

    async fn steps(&mut self, includes_purged: bool) -> io::Result<()> {
        let core = &self.log.core;
        let seen = {
            let state = core.lock();
            std::mem::replace(&mut self.seen, state.extent.first_index()..state.extent.end_index())
        };
        let mut is_blocked = false;
        let mut copies_left = COPY_COUNT_MAX;
        loop {
            let (done, receiver) = oneshot::channel();
            {
                let mut state = core.lock();
                let Some((segment, erasure)) = next_step(&state, &seen, includes_purged) else { return Ok(()) };
                let erasure = if is_blocked { Erasure::ReplaceFile } else { erasure };
                state.gate.check()?;
                core.enqueue(&mut state, Op::Erase { segment, erasure, done: Done::new(done) });
            }
            let result = wait(receiver).await;
            is_blocked = copies_left > 0
                && result
                    .as_ref()
                    .is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy || is_unreadable(error));
            if is_blocked {
                self.log.require_space_for_copy(0)?;
                copies_left -= 1;
            } else {
                result?;
            }
        }
    }
}

fn next_step(state: &State, seen: &Range<u64>, includes_purged: bool) -> Option<(Arc<Segment>, Erasure)> {
    // Damage can hide where a segment ends.
    let is_intact = state.damage.iter().next().is_none();
    let mut known =
        state.segments.iter().take_while(|known| is_intact && known.base_index() <= seen.end && seen.end > 0);
    if let Some(stale) = known.find(|known| known.segment.stale_end.load(Relaxed) > blocks::round_up(known.end)) {
        return Some((Arc::clone(&stale.segment), Erasure::Tail(blocks::round_up(stale.end))));
    }
    let first = state.segments.front().filter(|_| includes_purged)?;
    let before = seen.start.min(state.extent.first_index()).min(first.next_index);
    (first.segment.erased_index.load(Relaxed) < before).then(|| (Arc::clone(&first.segment), Erasure::Purged(before)))
}

impl LogCore {
    /// Runs one step. Only the log's queued operations may call this.
    pub fn erase(self: &Arc<Self>, segment: &Arc<Segment>, erasure: &Erasure) -> io::Result<()> {
        let file = segment.file()?;
        match *erasure {
            Erasure::ReplaceFile => self.replace_with_copy(segment)?,
            Erasure::Tail(from) => {
                let end = segment.stale_end.load(Relaxed).min(file.size()?).max(from);
                let start = end.saturating_sub(STEP_SIZE).max(from);
                self.zero(segment, std::slice::from_ref(&(start..end)))?;
                segment.stale_end.store(start, Relaxed);
            }
            Erasure::Purged(before) => {
                let start = segment.erased_end.load(Relaxed);
                let mut index = segment.erased_index.load(Relaxed);
                let mut walk = Walk::new(file.as_ref(), start, segment.header.capacity);
                let mut bodies = Vec::new();
                segment.intact_index.fetch_max(before, Relaxed);
                while index < before && walk.at - start < STEP_SIZE {
                    let at = walk.at;
                    if matches!(walk.next(), Ok(Some((_, header))) if header.index.0 == index) {
                        index += 1;
                    } else {
                        // The hash chain shows where the entries continue after a damaged header.
                        let damage = self.examine(segment, at).filter(|damage| damage.last.0 < before);
                        let next = damage.and_then(|damage| Some((damage.bytes()?.1, damage.last.0 + 1)));
                        (walk.at, index) = match next {
                            Some(next) => next,
                            None if bodies.is_empty() => {
                                return Err(io::Error::other(format!("entry {index} is damaged")));
                            }
                            None => {
                                walk.at = at;
                                break;
                            }
                        };
                    }
                    bodies.push((at + BATCH_HEADER_SIZE as u64).min(walk.at)..walk.at);
                }
                // Otherwise the next append would write the old bytes again.
                segment.put_partial_block(0, Vec::new());
                self.zero(segment, &bodies)?;
                segment.erased_end.store(walk.at, Relaxed);
                segment.erased_index.store(index, Relaxed);
            }
        }
        Ok(())
    }

    /// Zeroes `ranges`, which are in order, with one durable write; or with none if they are zero already.
    fn zero(self: &Arc<Self>, segment: &Segment, ranges: &[Range<u64>]) -> io::Result<()> {
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(()) };
        let position = |at: u64| usize::try_from(at - first.start).map_err(io::Error::other);
        let file = segment.file()?;
        let mut bytes = vec![0; position(last.end)?];
        let mut is_changed = false;
        if !bytes.is_empty() && file.read_at(&mut bytes, first.start)? < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for range in ranges {
            let part = &mut bytes[position(range.start)?..position(range.end)?];
            is_changed |= part.iter().any(|byte| *byte != 0);
            part.fill(0);
        }
        if !is_changed {
            return Ok(());
        }
        // Even a failed write may leave dirty pages, which must not meet the direct writes of appends.
        let written = segment.views.overwrite(first.start..last.end, || file.write_at(&[bytes.into()], first.start));
        let written = written.ok_or_else(|| io::Error::new(io::ErrorKind::ResourceBusy, "a reader holds the bytes"))?;
        file.sync().inspect_err(|error| self.poison(&format!("erasing {} failed: {error}", segment.path())))?;
        written
    }
}
