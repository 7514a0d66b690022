//! The in-memory state of one log. Each part maintains its own invariants:
//!
//! ```text
//!   extent.rs    start and end of the log    segments.rs  segment list
//!   flushed.rs   last durable entry          queue.rs     pending disk operations
//!   mark.rs      pending mark updates        history.rs   recent flush statistics
//!   gate.rs      closed or poisoned state    growth.rs    segment capacities
//! ```

pub(crate) mod extent;
pub(crate) mod flushed;
pub(crate) mod gate;
pub(crate) mod growth;
pub(crate) mod history;
pub(crate) mod mark;
pub(crate) mod queue;
pub(crate) mod segments;

use std::sync::{Arc, Mutex, MutexGuard};

use arqon_proto::{Batch, GroupId, Header, ReplicaId, Term};
use bytes::Bytes;

use self::extent::Extent;
use self::flushed::Flushed;
use self::gate::WriteGate;
use self::growth::Growth;
use self::history::FlushHistory;
use self::mark::MarkDue;
use self::queue::{Done, Op, Queue, Removed};
use self::segments::{SegmentState, Segments};
use crate::checkpoint::{CheckpointKind, Checkpoints};
use crate::damage::DamageList;
use crate::engine::{Engine, Writer};
use crate::flush::LogIo;
use crate::inline_flush::{INLINE_IDLE_MIN, INLINE_SIZE_MAX};
use crate::layout::{SEGMENT_DATA_AT, SegmentHeader};
use crate::pool::Owner;
use crate::position::{LogPosition, index_after};
use crate::recent::{Recent, RecentEntries};
use crate::segment::Segment;

/// The shared state of a log. Lives as long as any handle or pending operation.
pub(crate) struct LogCore {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// Random id of this replica placement, stored in its files.
    pub incarnation: u64,
    pub dir: String,
    pub engine: Arc<Engine>,
    state: Mutex<State>,
    /// Held by the one thread that runs an operation of this log.
    pub io: antidote::Mutex<LogIo>,
}

/// State protected by the log's lock.
#[derive(Default)]
pub(crate) struct State {
    pub extent: Extent,
    pub segments: Segments,
    pub growth: Growth,
    pub flushed: Flushed,
    /// Pending disk operations.
    pub queue: Queue,
    pub history: FlushHistory,
    pub mark: MarkDue,
    pub gate: WriteGate,
    /// The newest entries, in memory.
    pub recent: RecentEntries,
    /// Known damaged ranges.
    pub damage: DamageList,
    pub checkpoints: Checkpoints,
    /// The last durable vote.
    pub vote: Option<Bytes>,
    /// The owner with which this log shares recycled files. `None`: it reuses only its own.
    pub owner: Option<Arc<str>>,
}

impl State {
    /// Records that the entries through `last` are flushed.
    pub fn flush_through(&mut self, last: LogPosition) {
        self.flushed.advance(last);
        self.evict();
    }

    /// Evicts recent entries above the limit, except unflushed ones.
    pub fn evict(&mut self) {
        self.recent.evict(index_after(self.flushed.last()));
    }
}

impl LogCore {
    pub fn new(group: GroupId, replica: ReplicaId, dir: String, engine: Arc<Engine>, state: State, io: LogIo) -> Self {
        let incarnation = io.incarnation();
        Self { group, replica, incarnation, dir, engine, state: Mutex::new(state), io: antidote::Mutex::new(io) }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        // A panic under this lock means a violated invariant; the next caller must not continue from
        // half-updated state.
        match self.state.lock() {
            Ok(state) => state,
            Err(error) => {
                let mut state = error.into_inner();
                state.gate.poison("a thread panicked while changing the log");
                state
            }
        }
    }

    pub fn lock_io(&self) -> antidote::MutexGuard<'_, LogIo> {
        self.io.lock()
    }

    /// The owner whose recycled files this log may use.
    pub fn owner(&self) -> Owner {
        self.lock().owner.clone().map_or(Owner::Log(self.group, self.replica), Owner::Named)
    }

    /// Schedules the log on the engine, unless it is already scheduled.
    pub fn schedule(self: &Arc<Self>, state: &mut State) {
        if state.queue.schedule() {
            self.engine.schedule(Arc::clone(self), state.queue.next());
        }
    }

    /// Takes a writer for an inline flush, if the queue holds a single small entry, the previous flush was also a
    /// single entry, and no log is writing. Under higher load, the store's threads do group commit instead.
    pub fn try_inline_flush(&self, state: &mut State) -> Option<Box<Writer>> {
        let is_idle = state.history.is_idle(INLINE_IDLE_MIN);
        if !state.queue.is_lone_entry(INLINE_SIZE_MAX) || state.history.last_was_batched() || !is_idle {
            return None;
        }
        let writer = self.engine.begin_inline_flush()?;
        state.queue.schedule();
        Some(writer)
    }

    pub fn enqueue(self: &Arc<Self>, state: &mut State, op: Op) {
        state.queue.push(op);
        self.schedule(state);
    }

    /// Assigns `batch` its offset, chain value and segment.
    pub fn append_entry(&self, state: &mut State, mut batch: Batch) {
        state.extent.assign(&mut batch.header);
        let encoded = batch.header.encode();
        let size = batch.header.batch_size();
        self.roll_if_full(state, size, &batch.header);

        let (segment, at) = state.segments.push(&batch.header);
        state.extent.push(&batch.header, &encoded);
        let size_max = self.engine.options.flush_size_max;
        state.queue.push_entry((&segment, at), size_max, &encoded, &batch, state.extent.chain());
        state.recent.push(Recent { batch, segment, at });
    }

    /// Starts a new segment when the last one is closed or has no room for `size` bytes.
    fn roll_if_full(&self, state: &mut State, size: usize, header: &Header) {
        let size = size as u64;
        if state.segments.has_room(size) {
            return;
        }
        let options = &self.engine.options;
        let capacity = state.growth.take(options, self.group, SEGMENT_DATA_AT + size);
        let segment = Arc::new(Segment::new(
            &self.dir,
            SegmentHeader {
                group: self.group,
                replica: self.replica,
                incarnation: self.incarnation,
                generation: state.segments.generation(),
                base_index: header.index,
                base_offset: state.extent.next_offset(),
                chain: state.extent.chain(),
                term_before: state.extent.last().map_or(Term(0), |last| last.term),
                time_before_ms: state.segments.back().map_or(0, |tail| tail.last_time_ms),
                capacity,
            },
        ));
        state.segments.begin(SegmentState::new(Arc::clone(&segment), options.index_step));
        state.queue.push(Op::Roll(segment));
    }

    /// Builds the operation that restarts the log empty after the last position, with a new hash chain.
    pub fn restart(
        &self,
        state: &mut State,
        removed: Removed,
        checkpoints: Vec<(CheckpointKind, Bytes)>,
        done: Done,
    ) -> Op {
        state.extent.begin_chain(crate::store::random_number());
        state.segments.begin_generation();
        Op::Restart {
            generation: state.segments.generation(),
            purged: state.extent.last(),
            start_chain: state.extent.chain(),
            start_offset: state.extent.next_offset(),
            removed,
            checkpoints,
            done,
        }
    }
}
