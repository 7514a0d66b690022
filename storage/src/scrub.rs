//! The scrubber: repeatedly re-reads data on disk, to find corruption while other replicas can still repair it.
//!
//! ```text
//!   segment       segment       newest segment
//!   ├─────────────┼─────────────┼────────────────┬───────────
//!   │                 read                       │ being written
//!                                                ▲
//!                                             flushed
//! ```
//!
//! Reads are rate-limited and bypass the page cache where possible. Damage is recorded in the same way as damage
//! found by a reader. The scrubber does not keep logs open.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arqon_proto::{GroupId, ReplicaId};

use crate::damage::{CheckRange, Cursor, Hole, first_break};
use crate::engine::Engine;
use crate::metrics;
use crate::segment::{Segment, Walk};
use crate::state::LogCore;

/// Approximate bytes checked between two pauses.
const STEP_SIZE: usize = 1 << 20;
/// Minimum interval between rounds.
const ROUND_TIME_MIN: Duration = Duration::from_secs(60);
/// Delay before checking again when there was nothing to read.
const EMPTY_PAUSE: Duration = Duration::from_secs(1);

/// Progress of the current round.
#[derive(Default)]
struct Progress {
    /// Logs to read; the first one is being read.
    logs: VecDeque<(GroupId, ReplicaId)>,
    /// Segments starting at or after this index wait for the next round. Fixed when the log's scan starts, so that a
    /// fast-growing log cannot starve the others.
    end: Option<u64>,
    /// Segments of the current log that start before this index are done.
    base: u64,
    /// Resume position in a partly read segment. Holds the segment itself, since another may take its name.
    cursor: Option<(Weak<Segment>, Cursor)>,
}

/// What a step did.
enum Step {
    /// Bytes read, whether they were needed or not.
    Read(usize),
    RoundEnds,
}

/// The scrubber's state between steps.
pub(crate) struct Scrubber {
    progress: Progress,
    /// The next step begins a round.
    starts_round: bool,
    round_at: Instant,
    round_size: usize,
}

impl Scrubber {
    pub fn new(now: Instant) -> Self {
        Self { progress: Progress::default(), starts_round: true, round_at: now, round_size: 0 }
    }

    /// Checks some data, and returns how long to pause to stay within the rate limit.
    pub fn step(&mut self, engine: &Engine, now: impl Fn() -> Instant) -> Duration {
        let begin = now();
        if self.starts_round {
            self.progress.logs = engine.logs.keys();
        }
        self.starts_round = false;
        match engine.scrub_step(&mut self.progress) {
            Step::Read(size) => {
                self.round_size += size;
                let rate = engine.options.scrub_rate_max;
                Duration::from_secs_f64(size as f64 / rate as f64).saturating_sub(now() - begin)
            }
            Step::RoundEnds => {
                let is_empty = std::mem::take(&mut self.round_size) == 0;
                let pause = if is_empty { EMPTY_PAUSE } else { ROUND_TIME_MIN.saturating_sub(begin - self.round_at) };
                metrics::add(&engine.metrics.scrub_round_count, usize::from(!is_empty));
                (self.round_at, self.starts_round) = (begin + pause, true);
                pause
            }
        }
    }
}

impl Engine {
    /// Reads until the store stops.
    pub fn run_scrubber(&self) {
        let mut scrubber = Scrubber::new(Instant::now());
        while !self.stopped() {
            let pause = scrubber.step(self, Instant::now);
            self.sleep(pause);
        }
    }

    /// Checks about [`STEP_SIZE`] bytes, of one segment.
    fn scrub_step(&self, progress: &mut Progress) -> Step {
        while let Some(key) = progress.logs.front().copied() {
            let core = self.logs.get(key);
            let range = core.upgrade().and_then(|core| core.next_range(progress));
            if let Some(range) = range {
                return Step::Read(self.scrub(&core, &range, progress));
            }
            let logs = progress.logs.split_off(1);
            *progress = Progress { logs, ..Progress::default() };
        }
        Step::RoundEnds
    }

    /// Checks the start of `range`, and returns the number of bytes read.
    fn scrub(&self, core: &Weak<LogCore>, range: &CheckRange, progress: &mut Progress) -> usize {
        let mut checked_size = 0;
        let mut read_size = 0;
        let mut read_from = None;
        let result = range.segment.file().and_then(|file| {
            let file = read_from.insert(file);
            let mut walk = Walk::of_batches(file.as_ref(), range.from.at, range.end, STEP_SIZE);
            let found = first_break(&mut walk, &range.segment, range.from, range.end, |batch_size| {
                checked_size += batch_size;
                checked_size < STEP_SIZE
            });
            read_size = walk.read_size;
            found
        });
        metrics::add(&self.metrics.scrubbed_size, checked_size);
        let next = match result {
            Ok((cursor, None)) => Some(cursor),
            Ok((_, Some(broken))) => match range.damage(broken) {
                Ok(Some((damage, resume_point))) => {
                    if let (Some(core), Some(file)) = (core.upgrade(), &read_from) {
                        core.record_damage((&range.segment, file), &damage, resume_point);
                    }
                    let index = damage.last.0 + 1;
                    let offset = damage.next_offset.0;
                    let chain = damage.chain_after;
                    match damage.hole {
                        Hole::Inside { end, .. } => Some(Cursor { at: end, index, offset, chain, term: 0 }),
                        Hole::Between { .. } => None,
                    }
                }
                _ => None,
            },
            Err(error) => {
                tracing::warn!("{} cannot be read: {error}", range.segment.path());
                None
            }
        };
        let base = range.segment.header.base_index.0;
        match next.filter(|next| next.at < range.end) {
            Some(next) => (progress.base, progress.cursor) = (base, Some((Arc::downgrade(&range.segment), next))),
            None => (progress.base, progress.cursor) = (base + 1, None),
        }
        read_size
    }
}

impl LogCore {
    /// The next range to check in this log.
    fn next_range(&self, progress: &mut Progress) -> Option<CheckRange> {
        let state = self.lock();
        let end = *progress.end.get_or_insert(state.flushed.end_index());
        let retained = state.extent.first_index();
        state.segments.iter().enumerate().find_map(|(number, segment)| {
            if segment.base_index() < progress.base || segment.base_index() >= end {
                return None;
            }
            let resumed = progress.cursor.as_ref().filter(|(of, _)| of.as_ptr() == Arc::as_ptr(&segment.segment));
            let Some((_, cursor)) = resumed else {
                return CheckRange::of(&state, number, segment.point_for_index(retained).at);
            };
            let range = CheckRange::of(&state, number, cursor.at)?;
            (cursor.at < range.end).then(|| range.starting_at(*cursor))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::ops::Range;
    use std::task::{Context, Poll, Waker};

    use arqon_proto::{BATCH_HEADER_SIZE, Batch, BatchKind, NodeId, RaftIndex, Term};
    use bytes::Bytes;

    use super::*;
    use crate::disk::Disk;
    use crate::disk::memory::MemoryDisk;
    use crate::layout::{SEGMENT_DATA_AT, log_dir};
    use crate::log::Log;
    use crate::options::{Backend, Identity, Options};
    use crate::position::LogPosition;
    use crate::store::Store;

    const GROUP: GroupId = GroupId(7);
    const REPLICA: ReplicaId = ReplicaId(3);
    const SIZE: usize = 700;

    /// A store without threads, driven by [`flush`].
    fn open(disk: &MemoryDisk, segment_size: u64) -> Store {
        let identity = Identity { cluster: "test".to_owned(), node: NodeId(1) };
        let options = Options {
            backend: Backend::Plain,
            segment_size_first: segment_size,
            segment_size_max: segment_size,
            thread_count: 0,
            ..Options::default()
        };
        Store::open_on(Arc::new(disk.clone()), identity, options).unwrap()
    }

    fn entry(term: u64, index: u64, size: usize) -> Batch {
        let mut batch = Batch::internal(BatchKind::Control, Bytes::from(vec![index as u8; size]));
        (batch.header.term, batch.header.index) = (Term(term), RaftIndex(index));
        batch
    }

    fn append(log: &Log, term: u64, indexes: Range<u64>, size: usize) {
        log.append(indexes.map(|index| entry(term, index, size)).collect(), Box::new(|_| ())).unwrap();
    }

    fn flush(store: &Store, log: &Log) {
        while store.step() {}
        assert_eq!(log.flushed(), log.last());
    }

    /// Drives a log operation to completion.
    fn drive<T>(store: &Store, change: impl Future<Output = T>) -> T {
        let mut change = std::pin::pin!(change);
        let mut context = Context::from_waker(Waker::noop());
        loop {
            if let Poll::Ready(result) = change.as_mut().poll(&mut context) {
                return result;
            }
            store.step();
        }
    }

    /// Corrupts the records of an entry of [`SIZE`] bytes in the first segment.
    fn rot(disk: &MemoryDisk, index: u64) {
        let dir = log_dir(GROUP, REPLICA);
        let name = disk.list(&dir).unwrap().into_iter().find(|name| name.ends_with(".seg")).unwrap();
        let at = SEGMENT_DATA_AT + index * (BATCH_HEADER_SIZE + SIZE) as u64 + BATCH_HEADER_SIZE as u64 + 50;
        disk.rot(&format!("{dir}/{name}"), at, 0xff).unwrap();
    }

    /// Runs a full scrub round without pauses.
    fn round(log: &Log) {
        let now = Instant::now();
        let mut scrubber = Scrubber::new(now);
        scrubber.step(&log.core.engine, || now);
        while !scrubber.starts_round {
            scrubber.step(&log.core.engine, || now);
        }
    }

    fn damaged(log: &Log) -> Vec<(u64, u64)> {
        log.damaged().iter().map(|damage| (damage.first.0, damage.last.0)).collect()
    }

    /// A quiet log never fills its first segment and is entirely cached, so no reader touches the disk either.
    /// Unflushed entries do not count as damage.
    #[test]
    fn the_newest_segment_is_checked_up_to_what_is_flushed() {
        let disk = MemoryDisk::new();
        let store = open(&disk, 1 << 20);
        let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
        append(&log, 1, 0..20, SIZE);
        flush(&store, &log);
        append(&log, 1, 20..25, SIZE);
        round(&log);
        assert_eq!(damaged(&log), []);
        rot(&disk, 7);
        rot(&disk, 12);
        round(&log);
        assert_eq!(damaged(&log), [(7, 7), (12, 12)]);
        flush(&store, &log);
        rot(&disk, 22);
        round(&log);
        assert_eq!(damaged(&log), [(7, 7), (12, 12), (22, 22)]);
        for damage in log.damaged() {
            drive(&store, log.repair(&damage, vec![entry(1, damage.first.0, SIZE)])).unwrap();
        }
        append(&log, 1, 25..30, SIZE);
        flush(&store, &log);
        round(&log);
        assert_eq!(damaged(&log), []);
    }

    /// The start of the newest segment is purged, as happens in a log with checkpoints. No replica can supply those
    /// entries, and nothing needs them.
    #[test]
    fn purged_entries_are_not_damage() {
        let disk = MemoryDisk::new();
        let store = open(&disk, 1 << 20);
        let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
        append(&log, 1, 0..20, SIZE);
        flush(&store, &log);
        drive(&store, log.purge_through(LogPosition::new(1, 9))).unwrap();
        rot(&disk, 4);
        rot(&disk, 14);
        round(&log);
        assert_eq!(damaged(&log), [(14, 14)]);
    }

    /// The scrubber pauses inside the newest segment, and the log is truncated meanwhile. Other entries then take their
    /// place, under the same file name if the truncation was at the segment's start.
    #[test]
    fn a_segment_that_was_replaced_is_read_from_its_beginning() {
        for cut in [0, 5] {
            let disk = MemoryDisk::new();
            let store = open(&disk, 4 << 20);
            let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
            append(&log, 1, 0..30, 100_000);
            flush(&store, &log);
            let now = Instant::now();
            let mut scrubber = Scrubber::new(now);
            scrubber.step(&log.core.engine, || now);
            assert!(scrubber.progress.cursor.is_some(), "the scrubber paused inside the segment");
            drive(&store, log.truncate_from(RaftIndex(cut))).unwrap();
            append(&log, 2, cut..30, 90_000);
            flush(&store, &log);
            while !scrubber.starts_round {
                scrubber.step(&log.core.engine, || now);
            }
            assert_eq!(damaged(&log), [], "cut at {cut}");
        }
    }

    /// A log that grows faster than it is scrubbed does not starve the others.
    #[test]
    fn a_round_ends_while_a_log_grows() {
        let disk = MemoryDisk::new();
        let store = open(&disk, 64 << 10);
        let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
        let now = Instant::now();
        let mut scrubber = Scrubber::new(now);
        for part in 0..100 {
            // More than a segment.
            append(&log, 1, part * 100..(part + 1) * 100, SIZE);
            flush(&store, &log);
            scrubber.step(&log.core.engine, || now);
            if scrubber.starts_round {
                return;
            }
        }
        panic!("the round never ends");
    }

    /// Uses a fake clock and the disk's read counter. Covers large and small batches, full segments, and many tiny
    /// newest segments.
    #[test]
    fn scrubbing_respects_the_rate_limit() {
        let disk = MemoryDisk::new();
        let store = open(&disk, 2 << 20);
        let open_with = |group: u64, count: u64, size: usize| {
            let (log, _) = store.open_log(GroupId(group), REPLICA).unwrap();
            append(&log, 1, 0..count, size);
            flush(&store, &log);
            (log, count * (BATCH_HEADER_SIZE + size) as u64)
        };
        let mut logs = vec![open_with(1, 60, 100_000), open_with(2, 5, 900_000)];
        logs.extend((3..43).map(|group| open_with(group, 1, 300)));
        let content_size: u64 = logs.iter().map(|(_, size)| size).sum();
        let engine = &logs[0].0.core.engine;
        let rate = engine.options.scrub_rate_max;
        assert_eq!(rate, 4 << 20);

        let begin = Instant::now();
        let clock = Cell::new(begin);
        // Reading the clock advances it, and that time counts.
        let now = || {
            clock.set(clock.get() + Duration::from_millis(1));
            clock.get()
        };
        let mut scrubber = Scrubber::new(begin);
        let size_before = disk.read_size();
        for round in 1..=2 {
            loop {
                let step_before = disk.read_size();
                let pause = scrubber.step(engine, now);
                clock.set(clock.get() + pause);
                assert!(disk.read_size() - step_before <= 3 * STEP_SIZE as u64, "a step is small");
                let size = disk.read_size() - size_before;
                let took = clock.get() - begin;
                assert!(size as f64 <= rate as f64 * took.as_secs_f64() + 1.0, "{size} bytes in {took:?}");
                if scrubber.starts_round {
                    break;
                }
            }
            assert!(disk.read_size() - size_before >= round * content_size, "not all of it was read");
            assert!(clock.get() - begin >= ROUND_TIME_MIN * round as u32, "the rounds are too close together");
        }
    }
}
