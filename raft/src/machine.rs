//! Adapts the Spine's [`StateMachine`] to openraft.
//!
//! The machine holds small derived state; the records stay in the log. Checkpoints only shorten restarts and trims. The snapshot
//! for followers is the checkpoint at the retention point, never at the last applied entry, because installing a
//! snapshot drops the follower's log up to its position.

use std::{fmt::Display, io};

use antidote::Mutex;
use arqon_proto::planted;
use arqon_proto::{Batch, BatchKind, DecodeError, Offset, RaftIndex, Term, limits, wire};
use arqon_storage::{CheckpointKind, Log, LogPosition, ReadError};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::{
    EntryPayload,
    storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine},
};
use prost::Message;
use tokio::sync::watch;

use crate::{
    panic_guard::HaltState,
    store::{Installed, InstalledSlot, LogStore, is_deferred},
    types::{
        Applied, Entry, LogId, Membership, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, from_wire_log_id,
        from_wire_membership, into_entry, log_id, position, wire_log_id, wire_membership,
    },
};

/// openraft's handle to one replica.
pub(crate) type Raft = openraft::Raft<TypeConfig, Machine>;

/// A checkpoint carries the format version of its state, so an older binary never loads one it only partly understands.
const CHECKPOINT_VERSIONS: std::ops::RangeInclusive<u32> = 1..=arqon_proto::FORMAT_NEWEST;
/// A checkpoint is saved after this many bytes of applied entries, or after twice the size of the last one if that is more.
const CHECKPOINT_INTERVAL_BYTES: usize = 16 << 20;
/// A clean shutdown skips the checkpoint if fewer bytes than this were applied since the last one.
const CHECKPOINT_STOP_BYTES: usize = 256 << 10;

/// A checkpoint is kept for the end of a segment if the segment is at least this many times as large.
const SEGMENT_CHECKPOINT_RATIO: u64 = 64;

/// A group's deterministic state: what the Spine derives from the entries, in order.
///
/// Replicas that applied the same entries must have equal checkpoints, so an implementation
/// may use no clock, no randomness and no iteration order that varies.
///
/// A panic in any method halts the replica, and no method is called again.
pub trait StateMachine: Send + 'static {
    /// Applies one committed entry and returns the result for its proposer. Also called for Raft's internal entries
    /// (kind `raft`).
    ///
    /// # Errors
    /// The entry was written by a newer version and is unknown to this one. The state is unchanged and the replica
    /// stops, because skipping the entry would make it diverge.
    fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError>;

    /// Serialises the whole state.
    fn checkpoint(&self) -> Bytes;

    /// The oldest format version that can represent the whole state.
    fn format(&self) -> u32 {
        1
    }

    /// Whether a leader with this state may serve requests. Until then it is not ready, and its owner must propose the
    /// entry that makes it so. No later entry may undo that.
    fn may_serve(&self) -> bool {
        true
    }

    /// Whether a checkpoint of the current state may be kept until the log is purged up to here.
    fn may_keep_checkpoint(&self) -> bool {
        false
    }

    /// Replaces the state. Empty bytes mean the initial state.
    ///
    /// # Errors
    /// The bytes were not produced by `checkpoint`.
    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeError>;

    /// Creates an independent machine of the same kind, in the initial state.
    fn fresh(&self) -> Box<dyn StateMachine>;
}

/// The read limit for consumers: min(applied, locally written). Applied entries were read from the local log, so they
/// are already written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Readable {
    /// Last applied entry.
    pub index: Option<RaftIndex>,
    /// Term of that entry.
    pub term: Term,
    /// Offset after the last readable record.
    pub next_offset: Offset,
    /// See [`StateMachine::may_serve`].
    pub may_serve: bool,
}

pub(crate) struct Machine {
    /// In a mutex only because openraft asks for `Sync`; it is never contended.
    inner: Mutex<Box<dyn StateMachine>>,
    log: Log,
    /// Reads deferred entries. Only a machine that openraft runs has it.
    reader: Option<LogStore>,
    installed: InstalledSlot,
    readable: watch::Sender<Readable>,
    applied: Option<LogId>,
    membership: StoredMembership,
    next_offset: Offset,
    may_serve: bool,
    unsaved_bytes: usize,
    checkpoint_size: usize,
    halt: HaltState,
}

impl Machine {
    /// Restores the newest readable checkpoint. Later entries are re-applied.
    ///
    /// # Errors
    /// `InvalidData` if no checkpoint is readable and the log alone is not enough; or the disk failed.
    pub(crate) fn open(
        inner: Box<dyn StateMachine>,
        log: Log,
        installed: InstalledSlot,
        readable: watch::Sender<Readable>,
        halt: HaltState,
    ) -> io::Result<Self> {
        let mut machine = Self { installed, readable, halt, ..Self::blank(inner, log) };
        machine.restore_newest(None)?;
        Ok(machine)
    }

    /// A detached machine whose progress is not published.
    fn blank(inner: Box<dyn StateMachine>, log: Log) -> Self {
        Self {
            inner: Mutex::new(inner),
            next_offset: Offset(0),
            may_serve: false,
            halt: HaltState::new(log.group()),
            log,
            reader: None,
            installed: InstalledSlot::default(),
            readable: watch::Sender::default(),
            applied: None,
            membership: StoredMembership::default(),
            unsaved_bytes: 0,
            checkpoint_size: 0,
        }
    }

    /// Restores the newest readable checkpoint at or before `limit`. Falls back to the initial state if nothing was
    /// purged.
    fn restore_newest(&mut self, limit: Option<LogPosition>) -> io::Result<()> {
        let mut checkpoints = self.log.checkpoints();
        checkpoints.sort_by_key(|(_, at)| std::cmp::Reverse(at.index));
        // The state cannot be rebuilt from a checkpoint before the log start.
        checkpoints.retain(|(_, at)| self.log.purged().is_none_or(|purged| at.index >= purged.index));
        checkpoints.retain(|(_, at)| limit.is_none_or(|limit| at.index <= limit.index));
        for (kind, at) in checkpoints {
            match self.log.load_checkpoint(kind, at).and_then(|bytes| self.restore(&bytes)) {
                Ok(()) => return Ok(()),
                // The read may succeed on a retry.
                Err(error) if !matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => {
                    return Err(error);
                }
                // Derived data: an older one, or the log itself, gives the same state.
                Err(error) => {
                    tracing::warn!(%error, group = self.log.group().0, index = at.index.0, "checkpoint does not open, falling back to an older one")
                }
            }
        }
        if self.log.purged().is_some() {
            let reason = "the start of the log was purged and no checkpoint that covers it is readable";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        self.with_inner("creating the empty state", |inner| inner.restore(&[]))?.map_err(io::Error::other)
    }

    /// The only access to the state, so that nothing reads or changes it after a panic.
    fn with_inner<T>(
        &mut self,
        activity: impl Display,
        work: impl FnOnce(&mut dyn StateMachine) -> T,
    ) -> io::Result<T> {
        let inner = self.inner.get_mut();
        self.halt.guard(activity, || work(inner.as_mut()))
    }

    pub(crate) fn read_deferred_from(&mut self, store: LogStore) {
        self.reader = Some(store);
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.applied.as_ref().map(position)
    }

    /// Encodes the current state as a checkpoint.
    ///
    /// # Errors
    /// The replica has halted.
    pub(crate) fn encode_checkpoint(&mut self) -> io::Result<Bytes> {
        let (state, version) = self.with_inner("writing a checkpoint", |inner| (inner.checkpoint(), inner.format()))?;
        let checkpoint = wire::Checkpoint {
            version,
            applied: self.applied.as_ref().map(wire_log_id),
            membership_id: self.membership.log_id().as_ref().map(wire_log_id),
            membership: Some(wire_membership(self.membership.membership())),
            state,
            next_offset: self.next_offset.0,
        };
        Ok(checkpoint.encode_to_vec().into())
    }

    /// Takes a checkpoint if enough was applied since the last one to slow down a restart.
    pub(crate) fn take_checkpoint(&mut self) -> Option<(LogPosition, Bytes)> {
        let at = self.applied.as_ref().map(position)?;
        if std::mem::take(&mut self.unsaved_bytes) < CHECKPOINT_STOP_BYTES {
            return None;
        }
        Some((at, self.encode_checkpoint().ok()?))
    }

    /// Saves a checkpoint if the next entry starts a segment. Without one, a trim to here reads and applies all that it
    /// deletes.
    fn save_at_segment_end(&mut self) -> io::Result<()> {
        // A large state, such as millions of job ids, would be written far more often than the log has grown by its size.
        if self.checkpoint_size > CHECKPOINT_INTERVAL_BYTES.max(self.unsaved_bytes) {
            return Ok(());
        }
        if let Some(size) = self.log.segment_size_before(RaftIndex(self.next_index()))
            && self.with_inner("writing a checkpoint", |inner| inner.may_keep_checkpoint())?
        {
            let bytes = self.encode_checkpoint()?;
            let is_small = bytes.len() as u64 * SEGMENT_CHECKPOINT_RATIO <= size;
            self.save(if is_small { CheckpointKind::Segment } else { CheckpointKind::Newest }, bytes);
        }
        Ok(())
    }

    /// Saves the current state, which `bytes` encodes, in the background.
    fn save(&mut self, kind: CheckpointKind, bytes: Bytes) {
        let (log, Some(at)) = (self.log.clone(), self.applied()) else { return };
        self.unsaved_bytes = 0;
        self.checkpoint_size = bytes.len();
        tokio::spawn(async move {
            if let Err(error) = log.save_checkpoint(kind, at, bytes).await {
                tracing::warn!(%error, index = at.index.0, "checkpoint not saved, a restart will take longer");
            }
        });
    }

    fn restore(&mut self, bytes: &Bytes) -> io::Result<()> {
        let checkpoint = decode_checkpoint(bytes)?;
        let membership = from_wire_membership(checkpoint.membership.unwrap_or_default())
            .ok_or_else(|| malformed("checkpoint holds a malformed membership".to_owned()))?;
        let restored = self.with_inner("restoring a checkpoint", |inner| inner.restore(&checkpoint.state))?;
        restored.map_err(|error| malformed(error.to_string()))?;
        self.applied = checkpoint.applied.map(from_wire_log_id);
        self.membership = StoredMembership::new(checkpoint.membership_id.map(from_wire_log_id), membership);
        self.next_offset = Offset(checkpoint.next_offset);
        self.publish()
    }

    fn publish(&mut self) -> io::Result<()> {
        self.may_serve = self.may_serve || self.with_inner("reading the state", |inner| inner.may_serve())?;
        self.readable.send_replace(Readable {
            index: self.applied.as_ref().map(|id| RaftIndex(id.index())),
            term: self.applied.as_ref().map_or(Term(0), |id| position(id).term),
            next_offset: self.next_offset,
            may_serve: self.may_serve,
        });
        Ok(())
    }

    /// Index of the entry that is applied next.
    pub(crate) fn next_index(&self) -> u64 {
        self.applied.as_ref().map_or(0, |applied| applied.index() + 1)
    }

    /// The newest applied membership.
    pub(crate) fn members(&self) -> &Membership {
        self.membership.membership()
    }

    /// # Errors
    /// The entry was written by a newer version, or the replica has halted. The entry does not count as applied.
    pub(crate) fn apply_entry(&mut self, entry: &Entry) -> io::Result<Applied> {
        let at = position(&entry.log_id);
        let next_index = self.next_index();
        let next_offset = self.next_offset;
        let outcome = self.with_inner(format_args!("applying entry {}-{}", at.term, at.index), |inner| {
            assert!(at.index.0 >= next_index, "entries are applied in order, each once");
            let EntryPayload::Normal(batch) = &entry.payload else { return Ok(Bytes::new()) };
            if batch.header.kind == BatchKind::Data {
                assert_eq!(batch.header.base_offset, next_offset, "offsets have no gap");
            }
            inner.apply(batch)
        })?;
        let outcome = outcome.map_err(|error| unknown_entry(at, &error))?;
        let mut applied_entry = Applied { position: at, base_offset: next_offset, time_ms: 0, outcome };
        match &entry.payload {
            EntryPayload::Normal(batch) => {
                if batch.header.kind == BatchKind::Data {
                    self.next_offset = batch.header.next_offset();
                }
                applied_entry.base_offset = batch.header.base_offset;
                applied_entry.time_ms = batch.header.time_ms;
                self.unsaved_bytes += batch.header.batch_size();
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            EntryPayload::Blank => {}
        }
        self.applied = Some(entry.log_id);
        Ok(applied_entry)
    }
}

/// A separate machine that replays the log up to a given entry, from the newest checkpoint before it.
pub(crate) struct Replay {
    machine: Machine,
    through: LogPosition,
}

impl Replay {
    /// Reads the checkpoint.
    ///
    /// # Errors
    /// `InvalidData` if no checkpoint that covers the purged entries is readable; or the disk failed.
    pub(crate) fn begin(blank: Box<dyn StateMachine>, log: Log, through: LogPosition) -> io::Result<Self> {
        let mut machine = Machine::blank(blank, log);
        machine.restore_newest(Some(through))?;
        Ok(Self { machine, through })
    }

    /// Applies the remaining entries and returns the checkpoint after the last one. Blocks while reading them. After an
    /// error it can be called again and resumes where it failed.
    ///
    /// # Errors
    /// Entries are damaged or missing, or the disk failed.
    pub(crate) fn run(&mut self) -> Result<Bytes, ReadError> {
        let machine = &mut self.machine;
        let through = self.through;
        while machine.next_index() <= through.index.0 {
            let next = machine.next_index();
            let batches = machine.log.entries(RaftIndex(next)..through.index.next(), limits::APPEND_SIZE_MAX)?;
            if batches.is_empty() {
                return Err(io::Error::other(format!("log has a hole at index {next}")).into());
            }
            for batch in batches {
                machine.apply_entry(&into_entry(batch).map_err(io::Error::other)?)?;
            }
        }
        if machine.applied.as_ref().map(position) != Some(through) {
            return Err(io::Error::other(format!("the log has no entry {}-{}", through.term, through.index)).into());
        }
        Ok(machine.encode_checkpoint()?)
    }
}

fn unknown_entry(at: LogPosition, error: &DecodeError) -> io::Error {
    let term = at.term;
    let index = at.index;
    let text = format!(
        "entry {term}-{index} cannot be applied: {error}; upgrade this node to the version that the other nodes run"
    );
    io::Error::new(io::ErrorKind::Unsupported, text)
}

fn malformed(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn decode_checkpoint(bytes: &Bytes) -> io::Result<wire::Checkpoint> {
    let checkpoint =
        wire::Checkpoint::decode(bytes.clone()).map_err(|_| malformed("checkpoint is malformed".to_owned()))?;
    if !CHECKPOINT_VERSIONS.contains(&checkpoint.version) {
        return Err(io::Error::other(format!("checkpoint has the unknown version {}", checkpoint.version)));
    }
    Ok(checkpoint)
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = RetentionSnapshot;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut read_ahead = Vec::new().into_iter();
        while let Some(item) = entries.next().await {
            let (mut entry, responder) = item?;
            let mut stored = read_ahead.next();
            if is_deferred(&entry) {
                let index = entry.log_id.index();
                if let (None, Some(reader)) = (&stored, &self.reader) {
                    read_ahead = reader.read_for_apply(index, 1 + entries.size_hint().0).await?.into_iter();
                    stored = read_ahead.next();
                }
                entry = stored.ok_or_else(|| io::Error::other(format!("log has a hole at index {index}")))?;
            }
            self.save_at_segment_end()?;
            let applied_entry = self.apply_entry(&entry).inspect_err(|error| {
                tracing::error!(group = self.log.group().0, %error, "stopping the replica");
            })?;
            // Publish before replying, so a client can read its acknowledged write.
            self.publish()?;
            if let Some(responder) = responder {
                responder.send(Some(applied_entry));
            }
        }
        if self.unsaved_bytes >= CHECKPOINT_INTERVAL_BYTES.max(2 * self.checkpoint_size) {
            let bytes = self.encode_checkpoint()?;
            self.save(CheckpointKind::Newest, bytes);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        RetentionSnapshot { log: self.log.clone(), membership: self.membership.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> Result<(), io::Error> {
        // At startup openraft installs the machine's own snapshot, which may be older than its state and may hold
        // only a position.
        if self.applied >= meta.last_log_id {
            return Ok(());
        }
        let checkpoint = decode_checkpoint(&snapshot)?;
        if checkpoint.applied.map(from_wire_log_id) != meta.last_log_id {
            return Err(io::Error::other("snapshot position does not match its metadata"));
        }
        planted::crash_point("snapshot-received");
        self.restore(&snapshot)?;
        let Some(last) = &meta.last_log_id else { return Ok(()) };
        // openraft purges the log next, which moves it to this position and saves the checkpoint. A crash in between
        // leaves the old log intact.
        let installed = Installed { position: position(last), next_offset: self.next_offset, checkpoint: snapshot };
        *self.installed.lock() = Some(installed);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        // openraft stops the group if a snapshot that it expects is missing.
        let snapshot = current_snapshot(&self.log)?;
        // openraft would tell a machine that is behind the log start to install the placeholder.
        let is_covered = self.applied.as_ref().map(position) >= self.log.purged();
        Ok(snapshot.or_else(|| lost_snapshot(&self.log, &self.membership).filter(|_| is_covered)))
    }
}

/// Returns the retention checkpoint as the snapshot. If there is none, either nothing was purged and no follower needs
/// a snapshot, or the file was lost. The current state must not be substituted, because a follower that installed it
/// would drop all retained entries. A lost snapshot is therefore reported as a position without data, which keeps
/// openraft's bookkeeping correct. Another replica must then serve lagging followers: see `Client::full_snapshot`.
pub(crate) struct RetentionSnapshot {
    log: Log,
    membership: StoredMembership,
}

impl RaftSnapshotBuilder<TypeConfig> for RetentionSnapshot {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        if let Some(snapshot) = current_snapshot(&self.log)? {
            return Ok(snapshot);
        }
        let lost = lost_snapshot(&self.log, &self.membership);
        lost.ok_or_else(|| io::Error::other("cannot build a snapshot: nothing was purged"))
    }
}

/// A position-only placeholder for a lost snapshot, if entries were purged and one should exist.
fn lost_snapshot(log: &Log, membership: &StoredMembership) -> Option<Snapshot> {
    let purged = log.purged()?;
    tracing::error!(
        group = log.group().0,
        index = purged.index.0,
        "retention checkpoint is lost: lagging replicas need a snapshot from another leader"
    );
    let meta = SnapshotMeta { last_log_id: Some(log_id(purged)), last_membership: membership.clone() };
    Some(Snapshot { meta, snapshot: Bytes::new() })
}

fn current_snapshot(log: &Log) -> io::Result<Option<Snapshot>> {
    let retention = log.checkpoints().into_iter().filter(|(kind, _)| *kind == CheckpointKind::Retention);
    let Some((kind, at)) = retention.max_by_key(|(_, at)| at.index) else {
        return Ok(None);
    };
    match log.load_checkpoint(kind, at).and_then(decode_snapshot) {
        Ok(snapshot) => Ok(Some(snapshot)),
        // Treated as lost: see `RetentionSnapshot`.
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => {
            let group = log.group().0;
            tracing::warn!(%error, group, index = at.index.0, "retention checkpoint does not open");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn decode_snapshot(bytes: Bytes) -> io::Result<Snapshot> {
    let checkpoint = decode_checkpoint(&bytes)?;
    let membership = from_wire_membership(checkpoint.membership.unwrap_or_default())
        .ok_or_else(|| malformed("checkpoint holds a malformed membership".to_owned()))?;
    let membership_id = checkpoint.membership_id.map(from_wire_log_id);
    let meta = SnapshotMeta {
        last_log_id: checkpoint.applied.map(from_wire_log_id),
        last_membership: StoredMembership::new(membership_id, membership),
    };
    Ok(Snapshot { meta, snapshot: bytes })
}
