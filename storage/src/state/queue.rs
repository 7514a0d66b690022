//! A log's queue of pending disk operations.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use arqon_proto::{BATCH_HEADER_SIZE, Batch, Offset};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::checkpoint::CheckpointKind;
use crate::erase::Erasure;
use crate::log::OnFlushed;
use crate::position::LogPosition;
use crate::repair::Repair;
use crate::segment::Segment;

/// Pending operations, in the order they were applied in memory. They run one at a time: the log is scheduled once and
/// stays scheduled until the queue is empty.
#[derive(Default)]
pub(crate) struct Queue {
    ops: VecDeque<Op>,
    /// Whether the log is running or in the engine's run queue.
    is_scheduled: bool,
    /// Bytes of the groups that wait or are being written.
    pending_size: usize,
}

/// The kind of work at the front of a log's queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    Round,
    Operation,
}

impl Queue {
    pub fn push(&mut self, op: Op) {
        self.ops.push_back(op);
    }

    /// Adds an entry at byte `at` of `segment`. It joins the last group, unless that already has `size_max` bytes.
    pub fn push_entry(
        &mut self,
        (segment, at): (&Arc<Segment>, u64),
        size_max: usize,
        header: &[u8; BATCH_HEADER_SIZE],
        batch: &Batch,
        chain: u64,
    ) {
        let can_join = |group: &Group| Arc::ptr_eq(&group.segment, segment) && group.size < size_max;
        if !matches!(self.ops.back(), Some(Op::Append(group)) if can_join(group)) {
            self.ops.push_back(Op::Append(Group::new(Arc::clone(segment), at)));
        }
        if let Some(Op::Append(group)) = self.ops.back_mut() {
            group.push(header, batch, chain);
            self.pending_size += batch.header.batch_size();
        }
    }

    /// Calls `on_flushed` once everything queued is durable. With `has_entries`, it is attached to the last group.
    pub fn push_callback(&mut self, on_flushed: OnFlushed, has_entries: bool) {
        match self.ops.back_mut() {
            Some(Op::Append(group)) if has_entries => group.callbacks.push(on_flushed),
            _ => self.ops.push_back(Op::Barrier(on_flushed)),
        }
    }

    /// Bytes of entries that are not on the disk.
    pub fn pending_size(&self) -> usize {
        self.pending_size
    }

    /// Subtracts a group that was written or has failed from the pending bytes.
    pub fn subtract_pending(&mut self, group: &Group) {
        self.pending_size -= group.size;
    }

    /// The kind of work at the front of the queue.
    pub fn next(&self) -> Next {
        if matches!(self.ops.front(), Some(Op::Append(_))) { Next::Round } else { Next::Operation }
    }

    /// Whether the log is unscheduled and its queue holds only one entry, of at most `size_max` bytes.
    pub fn is_lone_entry(&self, size_max: usize) -> bool {
        let is_lone = |op: &Op| matches!(op, Op::Append(group) if group.entry_count == 1 && group.size <= size_max);
        !self.is_scheduled && self.ops.len() == 1 && is_lone(&self.ops[0])
    }

    /// Marks the log as scheduled. Returns false if it already was.
    pub fn schedule(&mut self) -> bool {
        !std::mem::replace(&mut self.is_scheduled, true)
    }

    /// The log's next work after a run. If there is none, the log is no longer scheduled.
    pub fn reschedule(&mut self) -> Option<Next> {
        self.is_scheduled = !self.ops.is_empty();
        self.is_scheduled.then(|| self.next())
    }

    pub fn take(&mut self) -> Option<Op> {
        self.ops.pop_front()
    }

    /// Pops the front of the queue if it is a group.
    pub fn take_group(&mut self) -> Option<Group> {
        match self.ops.pop_front()? {
            Op::Append(group) => Some(group),
            other => {
                self.ops.push_front(other);
                None
            }
        }
    }

    pub fn take_all(&mut self) -> VecDeque<Op> {
        std::mem::take(&mut self.ops)
    }
}

/// Reports an operation's result to its caller.
pub(crate) struct Done(oneshot::Sender<io::Result<()>>);

impl Done {
    pub fn new(sender: oneshot::Sender<io::Result<()>>) -> Self {
        Self(sender)
    }

    pub fn send(self, result: io::Result<()>) {
        // The caller may have stopped waiting; the operation still took effect.
        let _ = self.0.send(result);
    }
}

/// The segments that an operation drops, and the names of unusable files to remove with them.
pub(crate) type Removed = (Vec<Arc<Segment>>, Vec<String>);

/// A disk operation of a log. They run in the order in which the log was changed in memory.
pub(crate) enum Op {
    /// Create this segment.
    Roll(Arc<Segment>),
    Append(Group),
    /// Only report that all earlier operations are durable.
    Barrier(OnFlushed),
    /// End `segment` at `sealed_at`, remove the later ones.
    Truncate {
        segment: Arc<Segment>,
        sealed_at: u64,
        removed: Vec<Arc<Segment>>,
        keep: Option<LogPosition>,
        chain: u64,
        done: Done,
    },
    /// Raise the log start.
    Purge {
        position: LogPosition,
        start_chain: u64,
        start_offset: Offset,
        removed: Removed,
        done: Done,
    },
    /// Restart the log empty after `purged`.
    Restart {
        generation: u64,
        purged: Option<LogPosition>,
        start_chain: u64,
        start_offset: Offset,
        removed: Removed,
        checkpoints: Vec<(CheckpointKind, Bytes)>,
        done: Done,
    },
    Vote {
        vote: Bytes,
        done: Done,
    },
    /// Sync the durable mark.
    Mark(Option<Done>),
    /// Restore damaged entries.
    Repair {
        repair: Box<Repair>,
        done: Done,
    },
    /// Overwrite some data that is no longer in the log.
    Erase {
        segment: Arc<Segment>,
        erasure: Erasure,
        done: Done,
    },
    /// Remove the log.
    Delete(OnFlushed),
}

/// Entries that are written together and made durable together.
pub(crate) struct Group {
    pub segment: Arc<Segment>,
    pub at: u64,
    pub size: usize,
    pub callbacks: Vec<OnFlushed>,
    pub entry_count: usize,
    /// The last entry, and the chain value after it.
    pub last: LogPosition,
    pub chain: u64,
    headers: Vec<[u8; BATCH_HEADER_SIZE]>,
    /// Stamps and records of each header.
    bodies: Vec<[Bytes; 2]>,
    pub queued_at: Instant,
}

impl Group {
    fn new(segment: Arc<Segment>, at: u64) -> Self {
        Self {
            segment,
            at,
            size: 0,
            callbacks: Vec::new(),
            entry_count: 0,
            last: LogPosition::default(),
            chain: 0,
            headers: Vec::new(),
            bodies: Vec::new(),
            queued_at: Instant::now(),
        }
    }

    fn push(&mut self, header: &[u8; BATCH_HEADER_SIZE], batch: &Batch, chain: u64) {
        self.headers.push(*header);
        self.bodies.push([batch.stamps.clone(), batch.records.clone()]);
        self.size += batch.header.batch_size();
        self.entry_count += 1;
        self.last = LogPosition::of(&batch.header);
        self.chain = chain;
    }

    /// Everything to write from `at` on, in order.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let entries = self.headers.iter().zip(&self.bodies);
        entries.flat_map(|(header, [stamps, records])| [header.as_slice(), stamps.as_ref(), records.as_ref()])
    }

    pub fn end(&self) -> u64 {
        self.at + self.size as u64
    }
}
