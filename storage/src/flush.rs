//! The disk side of a log's operations. The engine runs them one at a time, in order.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arqon_proto::Offset;
use arqon_proto::planted::{self, Bug};
use bytes::Bytes;

use crate::checkpoint::{self, CheckpointKind};
use crate::disk::{self, Disk};
use crate::engine::Engine;
use crate::index;
use crate::layout::{BlockType, MANIFEST_FILE, Manifest, Mark, REWRITE_FILE, VOTE_FILE, seal};
use crate::log::OnFlushed;
use crate::metrics;
use crate::pool;
use crate::position::{LogPosition, index_after};
use crate::segment::Segment;
use crate::space::SpaceState;
use crate::state::queue::{Done, Group, Op, Removed};
use crate::state::{LogCore, State};

/// The on-disk state of a log, as seen by its operations. Held by one thread at a time.
pub(crate) struct LogIo {
    manifest: Manifest,
    mark: Mark,
    /// Segment that holds the newest mark.
    marked: Option<Arc<Segment>>,
    /// When the oldest unsynced mark was written to that segment.
    unsynced_since: Option<Instant>,
}

/// What made a group durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlushedWith {
    /// A flush of the disk, which leaves the durable mark in the page cache.
    Disk,
    /// A sync of its file, which also persists the previous group's mark.
    File,
}

impl LogIo {
    /// For a log whose files are synced.
    pub fn new(manifest: Manifest, mark: Mark, marked: Option<Arc<Segment>>) -> Self {
        Self { manifest, mark, marked, unsynced_since: None }
    }

    /// Random id of the replica placement that owns these files.
    pub fn incarnation(&self) -> u64 {
        self.manifest.incarnation
    }

    fn save_manifest(&mut self, disk: &dyn Disk, dir: &str, manifest: Manifest) -> io::Result<()> {
        disk::replace(disk, dir, MANIFEST_FILE, manifest.encode(), disk::MANIFEST_POINTS)?;
        self.manifest = manifest;
        Ok(())
    }

    /// Writes the next mark without syncing it. It survives a process crash, and the segment's next sync makes it
    /// durable.
    fn write_mark(&mut self, segment: &Arc<Segment>, mark: Mark) -> io::Result<()> {
        segment.write_mark(&mark)?;
        self.mark = mark;
        self.marked = Some(Arc::clone(segment));
        self.unsynced_since.get_or_insert_with(Instant::now);
        Ok(())
    }

    fn next_mark(&self, state: &State) -> Mark {
        let committed = state.mark.committed().max(self.mark.committed);
        Mark { sequence: self.mark.sequence + 1, sealed_at: None, committed, ..self.mark.clone() }
    }
}

fn call(callback: OnFlushed, result: io::Result<()>) {
    // A panicking callback must not stop writes to the other logs.
    if catch_unwind(AssertUnwindSafe(|| callback(result))).is_err() {
        tracing::error!("an append callback panicked");
    }
}

/// Copies an error's kind and message, since `io::Error` is not `Clone`.
pub(crate) fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

fn remove_segments(disk: &dyn Disk, dir: &str, segments: &[Arc<Segment>], lost: &[String]) -> io::Result<()> {
    let of_segment = |segment: &Arc<Segment>| [segment.path(), disk::join(dir, &index::file_name(&segment.header))];
    let lost = lost.iter().map(|name| disk::join(dir, name));
    let paths: Vec<String> = segments.iter().flat_map(of_segment).chain(lost).collect();
    if paths.is_empty() {
        return Ok(());
    }
    remove_files(disk, &paths)?;
    disk.sync_dir(dir)
}

/// Removes those of `paths` that exist.
fn remove_files(disk: &dyn Disk, paths: &[String]) -> io::Result<()> {
    for path in paths {
        match disk.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

impl LogCore {
    /// Pops the front of the queue if it is a group.
    pub fn take_group(&self) -> Option<Group> {
        self.lock().queue.take_group()
    }

    /// Runs one operation on the calling thread.
    pub fn run(self: &Arc<Self>, op: Op) {
        match op {
            // The engine writes groups in flush rounds and never passes one here.
            Op::Append(_) => unreachable!("a group is written in a round"),
            Op::Barrier(callback) => call(callback, Ok(())),
            Op::Roll(segment) => {
                if let Err(error) = self.roll(&segment) {
                    self.poison(&format!("creating {} failed: {error}", segment.path()));
                }
            }
            Op::Truncate { segment, sealed_at, removed, keep, chain, done } => {
                let result = self.truncate(&segment, sealed_at, &removed, keep, chain);
                self.finish("truncation", done, result);
            }
            Op::Purge { position, start_chain, start_offset, removed, done } => {
                let result = self.purge(position, start_chain, start_offset, removed);
                self.finish("purge", done, result);
            }
            Op::Restart { generation, purged, start_chain, start_offset, removed, checkpoints, done } => {
                let result = self.restart_on_disk(generation, purged, start_chain, start_offset, &removed, checkpoints);
                self.finish("log restart", done, result);
            }
            Op::Vote { vote, done } => {
                let result = self.write_vote(vote);
                self.finish("saving the vote", done, result);
            }
            Op::Mark(done) => {
                let result = self.sync_mark();
                match done {
                    Some(done) => self.finish("sync of the durable mark", done, result),
                    None => {
                        if let Err(error) = result {
                            self.poison(&format!("sync of the durable mark failed: {error}"));
                        }
                    }
                }
            }
            // On failure the log is either unchanged or closed for writing.
            Op::Repair { repair, done } => done.send(self.repair(&repair)),
            Op::Erase { segment, erasure, done } => done.send(self.erase(&segment, &erasure)),
            Op::Delete(done) => {
                self.lock().gate.close();
                self.fail_queue("the log was deleted");
                call(done, crate::store::delete_dir(self.engine.disk.as_ref(), self.group, self.replica));
            }
        }
    }

    fn finish(self: &Arc<Self>, what: &str, done: Done, result: io::Result<()>) {
        if let Err(error) = &result {
            self.poison(&format!("{what} failed: {error}"));
        }
        done.send(result);
    }

    /// Completes a group that was flushed or has failed: writes the mark, then runs the callbacks.
    pub fn finish_group(self: &Arc<Self>, group: Group, started: Instant, result: io::Result<FlushedWith>) {
        let engine = &self.engine;
        let result = result.and_then(|flushed| self.mark_group(&group, flushed));
        metrics::subtract(&engine.metrics.queue_depth, group.entry_count);
        metrics::subtract(&engine.metrics.queue_size, group.size);
        if let Err(error) = result {
            self.lock().queue.subtract_pending(&group);
            let reason = format!("writing {} failed: {error}", group.segment.path());
            self.close_for_writing(&reason);
            for callback in group.callbacks {
                call(callback, Err(copy(&error)));
            }
            self.fail_queue(&reason);
            return;
        }
        let now = Instant::now();
        engine.metrics.flush_latency.record(now - started);
        engine.metrics.append_latency.record(now - group.queued_at);
        metrics::add(&engine.metrics.flush_count, 1);
        metrics::add(&engine.metrics.written_size, group.size);
        let wants_fill;
        {
            let mut state = self.lock();
            state.queue.subtract_pending(&group);
            state.flush_through(group.last);
            state.mark.note_written();
            state.history.push(now, group.entry_count, group.size);
            wants_fill = state.history.wants_fill();
            engine.watch_mark(self, &mut state);
            checkpoint::start_ready(self, &mut state);
        }
        if wants_fill && group.segment.wants_fill(group.end(), engine.options.fill_size) {
            engine.request_fill(self, &group.segment);
        }
        for callback in group.callbacks {
            call(callback, Ok(()));
        }
    }

    fn mark_group(&self, group: &Group, flushed: FlushedWith) -> io::Result<()> {
        let mut io = self.lock_io();
        if flushed == FlushedWith::File {
            io.unsynced_since = None;
        }
        let mark = Mark { next_index: group.last.index.0 + 1, chain: group.chain, ..io.next_mark(&self.lock()) };
        io.write_mark(&group.segment, mark)?;
        planted::crash_point("mark-written");
        Ok(())
    }

    /// Creates a segment, whose first mark records that all earlier entries are flushed. Then records the segment in
    /// the manifest as required.
    fn roll(self: &Arc<Self>, segment: &Arc<Segment>) -> io::Result<()> {
        let engine = &self.engine;
        let mut io = self.lock_io();
        let base = segment.header.base_index;
        let mark = Mark { next_index: base.0, chain: segment.header.chain, ..io.next_mark(&self.lock()) };
        let fill_size = if engine.space().state == SpaceState::Enough { engine.options.fill_size } else { 0 };
        let disk = engine.disk.as_ref();
        match engine.files.take(&self.owner(), segment.header.capacity) {
            Some(spare) => {
                segment.recycle(disk, &mark, &spare, fill_size)?;
                metrics::add(&engine.metrics.recycled_count, 1);
            }
            None => segment.create(disk, &mark, fill_size)?,
        }
        planted::crash_point("segment-begun");
        engine.refresh_space();
        io.mark = mark;
        io.unsynced_since = None;
        if let Some(before) = io.marked.replace(Arc::clone(segment)) {
            before.end_writes();
            before.erase_stale_tail();
            engine.request_index(self, &before);
        }
        let manifest = Manifest { tail: Some(base), ..io.manifest.clone() };
        io.save_manifest(engine.disk.as_ref(), &self.dir, manifest)?;
        planted::crash_point("segment-in-manifest");
        metrics::add(&engine.metrics.roll_count, 1);
        Ok(())
    }

    /// Truncates on disk. The commit point is the single-block write of the lowered mark, which is durable before any
    /// later segment is removed.
    fn truncate(
        &self,
        segment: &Arc<Segment>,
        sealed_at: u64,
        removed: &[Arc<Segment>],
        keep: Option<LogPosition>,
        chain: u64,
    ) -> io::Result<()> {
        let disk = self.engine.disk.as_ref();
        segment.end_writes();
        // The file holds truncated entries, and identical ones may be appended again.
        segment.forbid_reuse();
        removed.iter().for_each(|segment| segment.end_writes());
        let mut io = self.lock_io();
        let mark = io.next_mark(&self.lock());
        io.write_mark(segment, Mark { next_index: index_after(keep), chain, sealed_at: Some(sealed_at), ..mark })?;
        segment.file()?.sync()?;
        io.unsynced_since = None;
        planted::crash_point("truncate-marked");
        if !removed.is_empty() {
            let manifest = Manifest { tail: Some(segment.header.base_index), ..io.manifest.clone() };
            io.save_manifest(disk, &self.dir, manifest)?;
            planted::crash_point("truncate-in-manifest");
            remove_segments(disk, &self.dir, removed, &[])?;
            planted::crash_point("truncate-removed");
        }
        self.finish_truncation(keep);
        Ok(())
    }

    fn finish_truncation(&self, last: Option<LogPosition>) {
        let mut state = self.lock();
        state.flushed.end_truncation(last);
    }

    fn purge(
        &self,
        position: LogPosition,
        start_chain: u64,
        start_offset: Offset,
        (removed, lost): Removed,
    ) -> io::Result<()> {
        let disk = self.engine.disk.as_ref();
        let mut io = self.lock_io();
        let manifest = Manifest { purged: Some(position), start_chain, start_offset, ..io.manifest.clone() };
        io.save_manifest(disk, &self.dir, manifest)?;
        planted::crash_point("purge-in-manifest");
        self.retire(removed, &lost)?;
        planted::crash_point("purge-removed");
        checkpoint::prune_or_warn(self, Some(position));
        Ok(())
    }

    /// Removes purged segments or moves their files to the pool. Every entry ever stored in a pooled file is below the
    /// log start and was never truncated, so none can be appended to this log again.
    fn retire(&self, segments: Vec<Arc<Segment>>, lost: &[String]) -> io::Result<()> {
        let Engine { disk, files, .. } = self.engine.as_ref();
        let disk = disk.as_ref();
        let capacity = self.lock().growth.full_capacity(&self.engine.options);
        let has_space = self.engine.space().allows_spares() && files.takes(capacity);
        let mut spares = Vec::new();
        let mut removed: Vec<String> = lost.iter().map(|name| disk::join(&self.dir, name)).collect();
        for segment in segments {
            let path = segment.path();
            let header = segment.header.clone();
            removed.push(disk::join(&self.dir, &index::file_name(&header)));
            let reusable =
                if has_space && header.capacity == capacity { Segment::into_reusable(segment) } else { None };
            let spare = reusable.map(|durable_end| (files.next_path(), durable_end));
            // The rename fails if the pool is on another file system; remove the file then.
            match spare.filter(|(spare, _)| disk.rename(&path, spare).is_ok()) {
                Some(spare) => spares.push(spare),
                None => removed.push(path),
            }
        }
        if removed.is_empty() {
            return Ok(());
        }
        if !spares.is_empty() {
            planted::crash_point("retire-renamed");
        }
        remove_files(disk, &removed)?;
        planted::crash_point("retire-removed");
        disk.sync_dir(&self.dir)?;
        // Only after the sync: a reused file must not reappear under its old name after a crash.
        let owner = self.owner();
        for (path, durable_end) in spares {
            pool::remove(disk, &files.put(path, durable_end, capacity, owner.clone()));
            planted::crash_point("retire-pooled");
        }
        Ok(())
    }

    fn restart_on_disk(
        self: &Arc<Self>,
        generation: u64,
        purged: Option<LogPosition>,
        start_chain: u64,
        start_offset: Offset,
        (removed, lost): &Removed,
        checkpoints: Vec<(CheckpointKind, Bytes)>,
    ) -> io::Result<()> {
        let disk = self.engine.disk.as_ref();
        removed.iter().for_each(|segment| segment.end_writes());
        for (kind, bytes) in checkpoints {
            let position = purged.ok_or_else(|| io::Error::other("a checkpoint needs a position"))?;
            checkpoint::write(self, kind, position, &bytes)?;
        }
        planted::crash_point("install-checkpoint");
        let mut io = self.lock_io();
        let manifest = Manifest { generation, purged, start_chain, start_offset, tail: None, ..io.manifest.clone() };
        io.save_manifest(disk, &self.dir, manifest)?;
        planted::crash_point("install-in-manifest");
        io.mark = Mark { next_index: index_after(purged), chain: start_chain, ..io.mark.clone() };
        io.marked = None;
        remove_segments(disk, &self.dir, removed, lost)?;
        planted::crash_point("install-removed");
        drop(io);
        self.finish_truncation(purged);
        checkpoint::prune(self, purged)
    }

    fn write_vote(&self, vote: Bytes) -> io::Result<()> {
        if !planted::has(Bug::VoteNotSaved) {
            let disk = self.engine.disk.as_ref();
            let bytes = encode_vote(Some(&vote));
            disk::replace(disk, &self.dir, VOTE_FILE, bytes, disk::VOTE_POINTS)?;
        }
        self.lock().vote = Some(vote);
        metrics::add(&self.engine.metrics.vote_count, 1);
        Ok(())
    }

    fn sync_mark(&self) -> io::Result<()> {
        let mut io = self.lock_io();
        let Some(segment) = io.marked.clone() else { return Ok(()) };
        let mark = {
            let mut state = self.lock();
            if !state.mark.take() {
                return Ok(());
            }
            Mark { sealed_at: io.mark.sealed_at, ..io.next_mark(&state) }
        };
        if mark.committed != io.mark.committed {
            io.write_mark(&segment, mark)?;
        }
        io.unsynced_since = None;
        segment.file()?.sync()
    }

    /// Syncs a busy log's mark if no flush has done so within `delay`. Does not block appends.
    pub fn sync_old_mark(self: &Arc<Self>, delay: Duration) {
        let segment = {
            // The current lock holder will either sync the mark or write a newer one.
            let Ok(mut io) = self.io.try_lock() else { return };
            if io.unsynced_since.is_none_or(|since| since.elapsed() < delay) {
                return;
            }
            io.unsynced_since = None;
            io.marked.clone()
        };
        let Some(segment) = segment else { return };
        if let Err(error) = segment.file().and_then(|file| file.sync()) {
            self.poison(&format!("sync of the durable mark failed: {error}"));
        }
    }

    /// Permanently closes the log for writing: a failed sync may have dropped data that a retry would report as
    /// durable.
    pub fn poison(self: &Arc<Self>, reason: &str) {
        self.close_for_writing(reason);
        self.fail_queue(reason);
    }

    fn close_for_writing(&self, reason: &str) {
        if !self.lock().gate.poison(reason) {
            return;
        }
        tracing::error!(group = self.group.0, replica = self.replica.0, "log is closed for writing: {reason}");
        metrics::add(&self.engine.metrics.poisoned_count, 1);
        // Best effort: leave a marker that makes the next recovery rewrite the tail.
        let disk = self.engine.disk.as_ref();
        let marker = disk.create(&disk::join(&self.dir, REWRITE_FILE)).and_then(|file| file.sync());
        if let Err(error) = marker.and_then(|()| disk.sync_dir(&self.dir)) {
            tracing::warn!("cannot write the failure marker in {}: {error}", self.dir);
        }
    }

    /// Fails all pending operations.
    pub fn fail_queue(self: &Arc<Self>, reason: &str) {
        let (queue, checkpoints) = {
            let mut state = self.lock();
            (state.queue.take_all(), state.checkpoints.take_waiting())
        };
        let error = || io::Error::other(reason.to_owned());
        for op in queue {
            match op {
                Op::Append(group) => {
                    self.lock().queue.subtract_pending(&group);
                    metrics::subtract(&self.engine.metrics.queue_depth, group.entry_count);
                    metrics::subtract(&self.engine.metrics.queue_size, group.size);
                    group.callbacks.into_iter().for_each(|callback| call(callback, Err(error())));
                }
                Op::Barrier(callback) | Op::Delete(callback) => call(callback, Err(error())),
                Op::Truncate { done, .. }
                | Op::Purge { done, .. }
                | Op::Restart { done, .. }
                | Op::Vote { done, .. }
                | Op::Repair { done, .. }
                | Op::Erase { done, .. }
                | Op::Mark(Some(done)) => done.send(Err(error())),
                Op::Roll(_) | Op::Mark(None) => {}
            }
        }
        for write in checkpoints {
            write.done.send(Err(error()));
        }
    }
}

/// Encodes the vote file. It is created with the log, so a missing file indicates damage.
pub(crate) fn encode_vote(vote: Option<&Bytes>) -> Vec<u8> {
    let mut payload = vec![u8::from(vote.is_some())];
    payload.extend_from_slice(vote.map_or(&[], |vote| vote));
    seal(BlockType::Vote, &payload)
}
