//! A flush round: writes the ready groups of many logs, then makes them durable together.
//!
//! ```text
//!   group of log a ─┐            ┌─> write ─┐
//!   group of log b ─┼─> arena ───┼─> write ─┼─> one disk flush ─> marks, callbacks
//!   group of log c ─┘  (copied)  └─> write ─┘
//! ```
//!
//! The shared disk flush covers groups that overwrite durable blocks of a file for which
//! `BlockFile::flushed_with_disk` is true. Every other group needs a sync of its own file.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use memmap2::MmapMut;

use super::Engine;
use crate::disk::ring::{Job, Ring};
use crate::disk::{BLOCK_SIZE, BlockFile, Disk, blocks};
use crate::flush::{FlushedWith, copy};
use crate::state::LogCore;
use crate::state::queue::Group;
use arqon_proto::planted::{self, Bug};

/// Size of the staging buffer, whose parts are written concurrently. It is reused so that it stays in CPU cache.
const ARENA_SIZE: usize = 1 << 20;

/// The buffer and ring used by one round.
pub(crate) struct Writer {
    ring: Option<Ring>,
    arena: MmapMut,
    used: usize,
    staged: Vec<Staged>,
    /// One result per `InFlight` in the round.
    results: Vec<io::Result<()>>,
}

/// Part of the arena that is to be written.
struct Staged {
    /// Index of the group in the round.
    index: usize,
    from: usize,
    to: usize,
    at: u64,
}

/// A group that is being written.
struct InFlight {
    core: Arc<LogCore>,
    group: Group,
    started: Instant,
    blocks: Arc<dyn BlockFile>,
    /// Whether the shared disk flush makes it durable.
    flushed_with_disk: bool,
    /// Bytes before the group in its first block.
    partial_block: Vec<u8>,
}

impl InFlight {
    /// Takes the group at the front of a log's queue. `None` if the log has failed in the meantime.
    fn take(engine: &Engine, core: &Arc<LogCore>) -> Option<Self> {
        let started = Instant::now();
        let group = core.take_group()?;
        let segment = &group.segment;
        let opened = segment.blocks(engine.disk.as_ref());
        match opened.and_then(|blocks| Ok((blocks, segment.take_partial_block(group.at)?))) {
            Ok((blocks, partial_block)) => {
                let write_end = segment.write_end(group.end());
                let flushed_with_disk = segment.reserve(write_end) && blocks.flushed_with_disk();
                Some(Self { core: Arc::clone(core), group, started, blocks, flushed_with_disk, partial_block })
            }
            Err(error) => {
                core.finish_group(group, started, Err(error));
                None
            }
        }
    }
}

/// Runs a round over `cores`, each of which has a group at the front of its queue.
pub(super) fn run(engine: &Engine, cores: &[Arc<LogCore>], writer: &mut Writer) {
    let mut in_flight: Vec<InFlight> = cores.iter().filter_map(|core| InFlight::take(engine, core)).collect();
    writer.results = in_flight.iter().map(|_| Ok(())).collect();
    for index in 0..in_flight.len() {
        let partial_block = std::mem::take(&mut in_flight[index].partial_block);
        writer.stage(&in_flight, index, partial_block);
    }
    writer.write(&in_flight);
    writer.sync(engine.disk.as_ref(), &in_flight);
    for (write, result) in in_flight.into_iter().zip(std::mem::take(&mut writer.results)) {
        let flushed = if write.flushed_with_disk { FlushedWith::Disk } else { FlushedWith::File };
        write.core.finish_group(write.group, write.started, result.map(|()| flushed));
    }
}

impl Writer {
    pub fn new(ring: Option<Ring>) -> io::Result<Self> {
        let arena = blocks::buffer(ARENA_SIZE)?;
        Ok(Self { ring, arena, used: 0, staged: Vec::new(), results: Vec::new() })
    }

    /// Discards the state of an aborted round.
    pub fn reset(&mut self) {
        self.used = 0;
        self.staged.clear();
        self.results.clear();
    }

    /// Copies a group into the arena, zero-padded to whole blocks. Writes out the arena whenever it is full.
    fn stage(&mut self, in_flight: &[InFlight], index: usize, mut partial_block: Vec<u8>) {
        let group = &in_flight[index].group;
        let mut destination = Destination { index, at: blocks::round_down(group.at), from: self.used };
        for part in std::iter::once(partial_block.as_slice()).chain(group.parts()) {
            self.copy(in_flight, &mut destination, part);
        }
        partial_block.clear();
        let in_block = self.used % BLOCK_SIZE;
        if in_block > 0 {
            partial_block.extend_from_slice(&self.arena[self.used - in_block..self.used]);
            let end = self.used.next_multiple_of(BLOCK_SIZE);
            self.arena[self.used..end].fill(0);
            self.used = end;
        }
        if group.segment.write_end(group.end()) > blocks::round_up(group.end()) {
            self.copy(in_flight, &mut destination, &[0; BLOCK_SIZE]);
        }
        self.close(&mut destination);
        group.segment.put_partial_block(group.end(), partial_block);
    }

    fn copy(&mut self, in_flight: &[InFlight], destination: &mut Destination, mut part: &[u8]) {
        while !part.is_empty() {
            if self.used == ARENA_SIZE {
                self.close(destination);
                self.write(in_flight);
                destination.from = 0;
            }
            let size = part.len().min(ARENA_SIZE - self.used);
            self.arena[self.used..self.used + size].copy_from_slice(&part[..size]);
            self.used += size;
            part = &part[size..];
        }
    }

    /// Finishes the part of the arena that maps to one contiguous file range.
    fn close(&mut self, destination: &mut Destination) {
        if self.used > destination.from {
            self.staged.push(Staged {
                index: destination.index,
                from: destination.from,
                to: self.used,
                at: destination.at,
            });
            destination.at += (self.used - destination.from) as u64;
            destination.from = self.used;
        }
    }

    fn fail(&mut self, index: usize, error: io::Error) {
        if self.results[index].is_ok() {
            self.results[index] = Err(error);
        }
    }

    /// Writes the staged parts concurrently and waits for them, which frees the arena.
    fn write(&mut self, in_flight: &[InFlight]) {
        self.used = 0;
        let staged = std::mem::take(&mut self.staged);
        let mut written = vec![0; staged.len()];
        if staged.len() > 1 {
            self.write_through_ring(in_flight, &staged, &mut written);
        }
        // Fall back to plain writes for parts that the ring skipped or wrote only partly.
        for (part, written) in staged.iter().zip(written) {
            let size = part.to - part.from;
            if written == size || self.results[part.index].is_err() {
                continue;
            }
            let written = written - written % BLOCK_SIZE;
            let bytes = &self.arena[part.from + written..part.to];
            if let Err(error) = in_flight[part.index].blocks.write(bytes, part.at + written as u64) {
                self.fail(part.index, error);
            }
        }
    }

    fn write_through_ring(&mut self, in_flight: &[InFlight], staged: &[Staged], written: &mut [usize]) {
        let Some(ring) = &mut self.ring else { return };
        let fd = |part: &Staged| in_flight[part.index].blocks.descriptor();
        let jobs: Option<Vec<Job<'_>>> =
            staged.iter().map(|part| Some(Job::Write(fd(part)?, &self.arena[part.from..part.to], part.at))).collect();
        let Some(jobs) = jobs else { return };
        match ring.run(&jobs) {
            Ok(results) => {
                for (job, result) in results.into_iter().enumerate() {
                    match result {
                        Ok(size) => written[job] = size,
                        Err(error) if is_retryable(&error) => {}
                        Err(error) => self.fail(staged[job].index, error),
                    }
                }
            }
            Err(error) => self.disable_ring(&error),
        }
    }

    fn disable_ring(&mut self, error: &io::Error) {
        tracing::error!("io_uring failed, continuing with plain writes: {error}");
        self.ring = None;
    }

    /// Makes everything written durable.
    fn sync(&mut self, disk: &dyn Disk, in_flight: &[InFlight]) {
        let written_ok = |writer: &Self, with_disk: bool| -> Vec<usize> {
            let indexes = 0..in_flight.len();
            indexes.filter(|at| writer.results[*at].is_ok() && in_flight[*at].flushed_with_disk == with_disk).collect()
        };
        let shared_flush = written_ok(self, true);
        planted::crash_point("group-written");
        if planted::has(Bug::AckBeforeFlush) {
            return;
        }
        if !shared_flush.is_empty()
            && let Err(error) = disk.flush()
        {
            let error = with_context("disk flush", &error);
            shared_flush.into_iter().for_each(|index| self.fail(index, copy(&error)));
        }
        let own_sync = written_ok(self, false);
        let files: Vec<&dyn BlockFile> = own_sync.iter().map(|index| in_flight[*index].blocks.as_ref()).collect();
        for (index, result) in own_sync.into_iter().zip(self.sync_each(&files)) {
            let group = &in_flight[index].group;
            match result {
                Ok(()) => group.segment.synced_through(group.end()),
                Err(error) => self.fail(index, with_context("fdatasync", &error)),
            }
        }
        planted::crash_point("group-flushed");
    }

    /// Syncs each file, concurrently if there is a ring. A failed sync is never retried.
    fn sync_each(&mut self, files: &[&dyn BlockFile]) -> Vec<io::Result<()>> {
        let jobs: Option<Vec<Job<'_>>> = files.iter().map(|blocks| Some(Job::Sync(blocks.descriptor()?))).collect();
        if let Some(ring) = &mut self.ring
            && let Some(jobs) = jobs
            && jobs.len() > 1
        {
            return match ring.run(&jobs) {
                Ok(results) => results.into_iter().map(|result| result.map(drop)).collect(),
                Err(error) => {
                    self.disable_ring(&error);
                    jobs.iter().map(|_| Err(copy(&error))).collect()
                }
            };
        }
        files.iter().map(|blocks| blocks.sync()).collect()
    }
}

/// Prefixes an error with the operation that failed.
fn with_context(what: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{what}: {error}"))
}

/// The destination of the group that is being copied.
struct Destination {
    /// Index of the group in the round.
    index: usize,
    at: u64,
    from: usize,
}

fn is_retryable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock)
        || error.raw_os_error() == Some(rustix::io::Errno::CANCELED.raw_os_error())
}
