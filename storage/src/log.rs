//! The [`Log`] handle and its write operations.

use std::io;
use std::sync::Arc;

use arqon_proto::{Batch, GroupId, Offset, RaftIndex, ReplicaId};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::checkpoint::CheckpointKind;
use crate::error::Error;
use crate::inline_flush::InlineFlush;
use crate::metrics;
use crate::position::{LogPosition, index_after};
use crate::space::Space;
use crate::state::queue::{Done, Op};
use crate::state::{LogCore, State};
use crate::store::StoreHandle;

/// Called once, when this append and all earlier ones are durable or have failed permanently.
pub type OnFlushed = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A generous limit: a vote is only a few integers.
const VOTE_SIZE_MAX: usize = 64 << 10;

/// The log of one replica of one Raft group. Clones refer to the same log.
///
/// A single task must issue the writes, in order. Any task may read.
#[derive(Clone)]
pub struct Log {
    pub(crate) core: Arc<LogCore>,
    /// Keeps the store's threads running and its directory locked.
    pub(crate) _store: Arc<StoreHandle>,
}

/// Waits for the result of an operation queued on the engine.
pub(crate) async fn wait(receiver: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    receiver.await.unwrap_or_else(|_| Err(Error::Closed.into()))
}

impl Log {
    /// Raft group of this log.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.core.group
    }

    /// Replica placement of this log.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.core.replica
    }

    /// Shares recycled segment files with all other logs of the same `owner`. A recycled file holds the previous
    /// log's data until it is overwritten. Without an owner, a log reuses only its own files.
    pub fn set_owner(&self, owner: &str) {
        self.core.lock().owner = Some(owner.into());
    }

    /// Keeps new segments within `size` bytes, down to an eighth of [`Options::segment_size_max`](crate::Options).
    pub fn limit_segment_size(&self, size: Option<u64>) {
        self.core.lock().growth.limit = size;
    }

    /// The size of the segment that ends directly before entry `index`, if that entry starts a new one.
    #[must_use]
    pub fn segment_size_before(&self, index: RaftIndex) -> Option<u64> {
        let state = self.core.lock();
        let before = state.segments.of_index(index.0.checked_sub(1)?)?;
        (before.next_index == index.0 && index.0 < state.extent.end_index()).then_some(before.end)
    }

    /// Last entry removed from the front, by a purge or by installing a snapshot.
    #[must_use]
    pub fn purged(&self) -> Option<LogPosition> {
        self.core.lock().extent.purged()
    }

    /// Last entry appended, durable or not; otherwise [`Log::purged`].
    #[must_use]
    pub fn last(&self) -> Option<LogPosition> {
        self.core.lock().extent.last()
    }

    /// Last entry known to be durable; otherwise [`Log::purged`].
    #[must_use]
    pub fn flushed(&self) -> Option<LogPosition> {
        self.core.lock().flushed.last()
    }

    /// Entry bytes written by all logs since the store was opened. Lets a reader detect concurrent appends.
    #[must_use]
    pub fn store_written_size(&self) -> u64 {
        self.core.engine.metrics.written_size.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether the store runs its own threads; see [`Store::has_threads`](crate::Store::has_threads).
    #[must_use]
    pub fn store_has_threads(&self) -> bool {
        self.core.engine.has_threads()
    }

    /// Free disk space; see [`Store::space`](crate::Store::space).
    #[must_use]
    pub fn store_space(&self) -> Space {
        self.core.engine.space()
    }

    /// Offset of the first retained record, or the next offset if there is none.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.core.lock().extent.log_start()
    }

    /// Offset that will be assigned to the next record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.core.lock().extent.next_offset()
    }

    /// The write or sync failure that made this log read-only, if any.
    #[must_use]
    pub fn poisoned(&self) -> Option<String> {
        self.core.lock().gate.poisoned().map(str::to_owned)
    }

    /// Like [`Log::append`], but may return an [`InlineFlush`], a permit to flush inline. That requires that no other write
    /// is in progress and that this log's previous flush was also a single entry. `on_flushed`, and the callbacks of
    /// appends that arrive in the meantime, may then run on the thread that runs the flush.
    ///
    /// # Errors
    /// As [`Log::append`].
    ///
    /// # Panics
    /// As [`Log::append`].
    pub fn append_with_inline_flush(
        &self,
        batches: Vec<Batch>,
        on_flushed: OnFlushed,
    ) -> Result<Option<InlineFlush>, Error> {
        self.append_inner(batches, on_flushed, true)
    }

    /// Appends entries without waiting for the disk. They are readable on return.
    ///
    /// The caller sets term and index in the headers; this method assigns offset and chain value. `on_flushed` runs
    /// once all the entries are durable, or with an error if the log fails or closes. Callbacks run in append order,
    /// on a store thread or on the thread of an [`InlineFlush`], and must be quick.
    ///
    /// # Errors
    /// The log is closed for writing, or too many bytes are unflushed (backpressure). Nothing is appended, and
    /// `on_flushed` is dropped without being called.
    ///
    /// # Panics
    /// If an index does not directly follow [`Log::last`], or a term is lower than that entry's term.
    pub fn append(&self, batches: Vec<Batch>, on_flushed: OnFlushed) -> Result<(), Error> {
        self.append_inner(batches, on_flushed, false).map(drop)
    }

    fn append_inner(
        &self,
        batches: Vec<Batch>,
        on_flushed: OnFlushed,
        may_flush_inline: bool,
    ) -> Result<Option<InlineFlush>, Error> {
        let core = &self.core;
        let count = batches.len();
        let size: usize = batches.iter().map(|batch| batch.header.batch_size()).sum();
        let mut state = core.lock();
        state.gate.check()?;
        let limit = core.engine.options.pending_size_max;
        let pending_size = state.queue.pending_size();
        if pending_size > 0 && pending_size + size > limit {
            return Err(Error::Overloaded { pending_size, limit });
        }
        // Increment the gauges before a flush can decrement them.
        let metrics = &core.engine.metrics;
        metrics::add(&metrics.appended_count, count);
        metrics::add(&metrics.queue_depth, count);
        metrics::add(&metrics.queue_size, size);
        for batch in batches {
            core.append_entry(&mut state, batch);
        }
        state.queue.push_callback(on_flushed, count > 0);
        let writer = if may_flush_inline { core.try_inline_flush(&mut state) } else { None };
        let inline_flush = writer.map(|writer| InlineFlush::new(self.clone(), writer));
        if inline_flush.is_none() {
            core.schedule(&mut state);
        }
        drop(state);
        Ok(inline_flush)
    }

    /// Removes the entries from `index` on and rewinds the offsets. The truncation is durable on return, and before
    /// any later append is. Does nothing if `index` is past the end.
    ///
    /// # Errors
    /// The log is closed for writing, or the disk failed, which poisons the log.
    ///
    /// # Panics
    /// If `index` was purged.
    pub async fn truncate_from(&self, index: RaftIndex) -> io::Result<()> {
        wait(self.start_truncate(index.0, None)?).await
    }

    /// Removes the entries after `last`, or all entries for `None`; see [`Log::truncate_from`]. `last` itself need
    /// not be readable.
    ///
    /// # Errors
    /// As [`Log::truncate_from`]. Wraps a [`ReadError::Damaged`](crate::ReadError::Damaged) if the truncation point
    /// is inside a damaged range; the log is unchanged in that case.
    ///
    /// # Panics
    /// As [`Log::truncate_from`].
    pub async fn truncate_after(&self, last: Option<LogPosition>) -> io::Result<()> {
        wait(self.start_truncate(index_after(last), last)?).await
    }

    fn start_truncate(&self, index: u64, last: Option<LogPosition>) -> io::Result<oneshot::Receiver<io::Result<()>>> {
        let core = &self.core;
        let (done, receiver) = oneshot::channel();
        core.examine_before(index);
        let mut state = core.lock();
        state.gate.check()?;
        assert!(index >= state.extent.first_index(), "entry {index} was purged and cannot be truncated");
        if index >= state.extent.end_index() {
            core.enqueue(&mut state, Op::Barrier(Box::new(move |result| drop(done.send(result)))));
            return Ok(receiver);
        }
        let begin = core.start_of(&state, index).map_err(io::Error::from)?;
        let last = match index.checked_sub(1) {
            Some(before) if before >= state.extent.first_index() => match last {
                Some(last) => Some(last),
                None => {
                    let (_, header) = core.locate(&state, before)?;
                    Some(LogPosition::of(&header))
                }
            },
            _ => state.extent.purged(),
        };

        let (removed, survivor) = state.segments.truncate(index, &begin, last.map_or(0, |last| last.term.0));
        state.recent.keep_below(index);
        // Lost files held committed entries, which are not truncated.
        state.damage.keep(0, index);
        state.extent.truncate(last, &begin);
        state.flushed.begin_truncation(index, last);
        let done = Done::new(done);
        let op = match survivor {
            Some((segment, sealed_at)) => {
                Op::Truncate { segment, sealed_at, removed, keep: last, chain: begin.chain, done }
            }
            None => core.restart(&mut state, (removed, Vec::new()), Vec::new(), done),
        };
        core.enqueue(&mut state, op);
        Ok(receiver)
    }

    /// Removes the entries up to and including `position`, and deletes the segments that hold no others. Durable on
    /// return. If `position` is past the end, the log restarts empty after it and keeps its next offset; use
    /// [`Log::reset`] to set a different one.
    ///
    /// # Errors
    /// The log is closed for writing, or the disk failed, which poisons the log. Wraps a
    /// [`ReadError::Damaged`](crate::ReadError::Damaged) if `position` is inside a damaged range, because the chain
    /// value after it is unknown; the log is unchanged in that case.
    pub async fn purge_through(&self, position: LogPosition) -> io::Result<()> {
        let core = &self.core;
        let (done, receiver) = oneshot::channel();
        core.examine_before(position.index.0 + 1);
        {
            let mut state = core.lock();
            state.gate.check()?;
            if position.index.0 >= state.extent.end_index() {
                let next_offset = state.extent.next_offset();
                self.restart_at(&mut state, position, next_offset, Vec::new(), done);
            } else if position.index.0 < state.extent.first_index() {
                core.enqueue(&mut state, Op::Barrier(Box::new(move |result| drop(done.send(result)))));
            } else {
                self.start_purge(&mut state, position, done)?;
            }
        }
        wait(receiver).await
    }

    fn start_purge(
        &self,
        state: &mut State,
        position: LogPosition,
        done: oneshot::Sender<io::Result<()>>,
    ) -> io::Result<()> {
        let start = position.index.0 + 1;
        let begin = self.core.start_of(state, start).map_err(io::Error::from)?;
        let start_chain = begin.chain;
        let start_offset = Offset(begin.offset);
        let removed = state.segments.purge(start);
        state.recent.keep_from(start);
        let lost = state.damage.keep(start, u64::MAX);
        state.extent.purge(position, start_offset);
        let done = Done::new(done);
        self.core.enqueue(state, Op::Purge { position, start_chain, start_offset, removed: (removed, lost), done });
        Ok(())
    }

    /// Removes all entries and restarts the log after `position`, at `next_offset`. Durable on return. To install a
    /// snapshot, use [`Log::install`].
    ///
    /// # Errors
    /// The log is closed for writing, or the disk failed, which poisons the log.
    pub async fn reset(&self, position: LogPosition, next_offset: Offset) -> io::Result<()> {
        self.install(position, next_offset, Vec::new()).await
    }

    /// Installs a snapshot: saves `checkpoints` at `position`, then restarts the log like [`Log::reset`]. After a
    /// crash between the two steps, the old log is intact and these checkpoints are discarded.
    ///
    /// # Errors
    /// The log is closed for writing, or the disk failed, which poisons the log.
    pub async fn install(
        &self,
        position: LogPosition,
        next_offset: Offset,
        checkpoints: Vec<(CheckpointKind, Bytes)>,
    ) -> io::Result<()> {
        let (done, receiver) = oneshot::channel();
        {
            let mut state = self.core.lock();
            state.gate.check()?;
            self.restart_at(&mut state, position, next_offset, checkpoints, done);
        }
        wait(receiver).await
    }

    fn restart_at(
        &self,
        state: &mut State,
        position: LogPosition,
        next_offset: Offset,
        checkpoints: Vec<(CheckpointKind, Bytes)>,
        done: oneshot::Sender<io::Result<()>>,
    ) {
        let removed = state.segments.clear();
        state.recent.clear();
        let lost = state.damage.keep(0, 0);
        state.extent.reset(position, next_offset);
        state.flushed.begin_restart();
        let op = self.core.restart(state, (removed, lost), checkpoints, Done::new(done));
        self.core.enqueue(state, op);
    }

    /// Flushes all earlier appends, then makes `vote` durable.
    ///
    /// # Errors
    /// The log is closed for writing, or the disk failed, which poisons the log.
    ///
    /// # Panics
    /// If the vote exceeds 64 KiB.
    pub async fn save_vote(&self, vote: Bytes) -> io::Result<()> {
        assert!(vote.len() <= VOTE_SIZE_MAX, "a vote is at most 64 KiB");
        let (done, receiver) = oneshot::channel();
        {
            let mut state = self.core.lock();
            state.gate.check()?;
            self.core.enqueue(&mut state, Op::Vote { vote, done: Done::new(done) });
        }
        wait(receiver).await
    }

    /// The last durable vote.
    #[must_use]
    pub fn vote(&self) -> Option<Bytes> {
        self.core.lock().vote.clone()
    }

    /// Records the committed position. It is persisted with a later flush, or on its own within about 100 ms.
    pub fn save_committed(&self, position: LogPosition) {
        let mut state = self.core.lock();
        if state.mark.commit(position) {
            self.core.engine.watch_mark(&self.core, &mut state);
        }
    }

    /// The last recorded committed position, clamped between [`Log::purged`] and [`Log::last`].
    #[must_use]
    pub fn committed(&self) -> Option<LogPosition> {
        let state = self.core.lock();
        state.mark.committed().max(state.extent.purged()).min(state.extent.last())
    }
}
