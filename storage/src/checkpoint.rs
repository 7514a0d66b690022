//! State machine checkpoints: opaque bytes, each tied to a log position.
//!
//! A checkpoint is written only after the log is durable up to its position, so a power failure never leaves one past
//! the end of the log.

use std::io;
use std::sync::Arc;

use arqon_proto::planted;
use arqon_proto::{DecodeError, RaftIndex, Term};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::disk::{self, Disk, join};
use crate::index;
use crate::layout::{BlockType, PREFIX_SIZE, claims_newer, seal, unseal};
use crate::log::{Log, wait};
use crate::position::{LogPosition, index_after};
use crate::state::queue::Done;
use crate::state::{LogCore, State};

/// Largest checkpoint in bytes.
const CHECKPOINT_SIZE_MAX: usize = 1 << 30;
/// Largest checkpoint file, including framing.
const FILE_SIZE_MAX: usize = CHECKPOINT_SIZE_MAX + 4_096;
/// Number of `Newest` checkpoints kept. If the latest is corrupt, the previous one is used.
const NEWEST_COUNT: usize = 2;
const POSITION_SIZE: usize = 16;

/// What a checkpoint is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CheckpointKind {
    /// Keeps the restart short; the two newest are kept.
    Newest,
    /// The state at the log start, sent as a snapshot to a lagging replica. One is kept.
    Retention,
    /// The state at the end of a segment, so that retention need not replay the segment. Kept until that is purged.
    Segment,
}

impl CheckpointKind {
    const fn name(self) -> &'static str {
        match self {
            Self::Newest => "newest",
            Self::Retention => "retention",
            Self::Segment => "segment",
        }
    }
}

/// A checkpoint that waits for the log to be flushed up to its position.
pub(crate) struct CheckpointWrite {
    pub kind: CheckpointKind,
    pub position: LogPosition,
    pub bytes: Bytes,
    pub done: Done,
}

fn file_name(kind: CheckpointKind, position: LogPosition) -> String {
    format!("checkpoint-{}-{:020}-{:020}", kind.name(), position.index.0, position.term.0)
}

/// Kind and position of a file name made by [`file_name`].
pub(crate) fn parse_file_name(name: &str) -> Option<(CheckpointKind, LogPosition)> {
    let rest = name.strip_prefix("checkpoint-")?;
    let (kind, rest) = rest.split_once('-')?;
    let kind = [CheckpointKind::Newest, CheckpointKind::Retention, CheckpointKind::Segment]
        .into_iter()
        .find(|known| known.name() == kind)?;
    let (index, term) = rest.split_once('-')?;
    let position = LogPosition { term: Term(term.parse().ok()?), index: RaftIndex(index.parse().ok()?) };
    Some((kind, position))
}

/// Whether a checkpoint precedes the log start. It is useless then, and may quote deleted entries.
pub(crate) fn is_purged((kind, position): (CheckpointKind, LogPosition), purged: Option<LogPosition>) -> bool {
    kind != CheckpointKind::Retention && purged.is_some_and(|purged| position.index < purged.index)
}

/// Rejects an intact checkpoint of a newer format. Other errors are reported when it is loaded.
pub(crate) fn check_version(disk: &dyn Disk, path: &str) -> Result<(), DecodeError> {
    // Checkpoints are often large, so read the whole file only if it claims a newer version.
    let mut prefix = [0; PREFIX_SIZE];
    let read = disk.open(path).and_then(|file| file.read_at(&mut prefix, 0)).unwrap_or(0);
    if read < PREFIX_SIZE || !claims_newer(&prefix) {
        return Ok(());
    }
    let Ok(bytes) = disk::read_all(disk, path, FILE_SIZE_MAX) else { return Ok(()) };
    match unseal(BlockType::Checkpoint, &bytes) {
        Err(error @ DecodeError::Version { .. }) => Err(error),
        _ => Ok(()),
    }
}

/// A log's saved and pending checkpoints.
#[derive(Default)]
pub(crate) struct Checkpoints {
    saved: Vec<(CheckpointKind, LogPosition)>,
    waiting: Vec<CheckpointWrite>,
}

impl Checkpoints {
    pub fn new(saved: Vec<(CheckpointKind, LogPosition)>) -> Self {
        Self { saved, waiting: Vec::new() }
    }

    /// Takes a pending checkpoint whose position is at or before `flushed`.
    fn take_ready(&mut self, flushed: Option<LogPosition>) -> Option<CheckpointWrite> {
        let is_ready = |write: &CheckpointWrite| write.position.index.0 < index_after(flushed);
        let at = self.waiting.iter().position(is_ready)?;
        Some(self.waiting.swap_remove(at))
    }

    /// Takes all pending checkpoints, once the log will no longer be flushed.
    pub fn take_waiting(&mut self) -> Vec<CheckpointWrite> {
        std::mem::take(&mut self.waiting)
    }

    fn add(&mut self, kind: CheckpointKind, position: LogPosition) {
        self.saved.retain(|other| *other != (kind, position));
        self.saved.push((kind, position));
    }

    /// Removes and returns the checkpoints superseded by newer ones, or by a purge.
    fn take_superseded(&mut self, purged: Option<LogPosition>) -> Vec<(CheckpointKind, LogPosition)> {
        self.saved.sort_by_key(|(_, position)| std::cmp::Reverse(*position));
        let mut newest = 0;
        let mut retention = 0;
        let is_superseded = |(kind, position): &mut (CheckpointKind, LogPosition)| {
            let (count, limit) = match kind {
                _ if is_purged((*kind, *position), purged) => return true,
                CheckpointKind::Segment => return false,
                CheckpointKind::Newest => (&mut newest, NEWEST_COUNT),
                CheckpointKind::Retention => (&mut retention, 1),
            };
            *count += 1;
            *count > limit
        };
        self.saved.extract_if(.., is_superseded).collect()
    }
}

/// Passes the checkpoints whose position is flushed to the housekeeper.
pub(crate) fn start_ready(core: &Arc<LogCore>, state: &mut State) {
    while let Some(write) = state.checkpoints.take_ready(state.flushed.last()) {
        core.engine.request_checkpoint(core, write);
    }
}

/// Writes one checkpoint file; durable when it returns.
pub(crate) fn write(core: &LogCore, kind: CheckpointKind, position: LogPosition, bytes: &[u8]) -> io::Result<()> {
    let mut payload = Vec::with_capacity(POSITION_SIZE + bytes.len());
    payload.extend_from_slice(&position.term.0.to_le_bytes());
    payload.extend_from_slice(&position.index.0.to_le_bytes());
    payload.extend_from_slice(bytes);
    let sealed = seal(BlockType::Checkpoint, &payload);
    let disk = core.engine.disk.as_ref();
    let name = file_name(kind, position);
    disk::replace(disk, &core.dir, &name, sealed, disk::CHECKPOINT_POINTS)?;
    core.lock().checkpoints.add(kind, position);
    Ok(())
}

/// Removes the checkpoints that newer ones replace, and those before `purged`, which must be durable.
pub(crate) fn prune(core: &LogCore, purged: Option<LogPosition>) -> io::Result<()> {
    let superseded = core.lock().checkpoints.take_superseded(purged);
    for (kind, position) in superseded {
        core.engine.disk.remove(&join(&core.dir, &file_name(kind, position)))?;
        planted::crash_point("checkpoint-pruned");
    }
    Ok(())
}

pub(crate) fn prune_or_warn(core: &LogCore, purged: Option<LogPosition>) {
    if let Err(error) = prune(core, purged) {
        tracing::warn!(group = core.group.0, "cannot remove a superseded checkpoint: {error}");
    }
}

/// Writes a checkpoint whose position is flushed, and notifies the caller.
pub(crate) fn perform(core: &LogCore, request: CheckpointWrite) {
    let result = write(core, request.kind, request.position, &request.bytes);
    match &result {
        // The checkpoint is durable and supersedes the earlier ones, even if removing their files fails.
        Ok(()) => prune_or_warn(core, None),
        Err(error) => {
            tracing::warn!(group = core.group.0, "saving a checkpoint at {} failed: {error}", request.position);
        }
    }
    // Save the index too, so that the recovery scan can also resume from here.
    let tail = core.lock().segments.back().map(|tail| Arc::clone(&tail.segment));
    if let Some(tail) = tail {
        index::save(core, &tail);
    }
    request.done.send(result);
}

impl Log {
    /// Saves a checkpoint of the state after applying `position`. Waits until the log is flushed up to `position`.
    /// Durable on return.
    ///
    /// # Errors
    /// `InvalidInput` if the position is not in the log (see [`Log::install`]) or the checkpoint exceeds 1 GiB. Also
    /// fails if the log is closed for writing or the disk failed. Earlier checkpoints and the log are unaffected.
    pub async fn save_checkpoint(&self, kind: CheckpointKind, position: LogPosition, bytes: Bytes) -> io::Result<()> {
        if bytes.len() > CHECKPOINT_SIZE_MAX {
            let text = format!("checkpoint has {} bytes, the limit is {CHECKPOINT_SIZE_MAX}", bytes.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let (done, receiver) = oneshot::channel();
        {
            let mut state = self.core.lock();
            state.gate.check()?;
            if position.index.0 >= state.extent.end_index() {
                let text = format!("checkpoint position {position} is beyond the end of the log");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
            }
            state.checkpoints.waiting.push(CheckpointWrite { kind, position, bytes, done: Done::new(done) });
            start_ready(&self.core, &mut state);
        }
        wait(receiver).await
    }

    /// The checkpoints on disk, newest first.
    #[must_use]
    pub fn checkpoints(&self) -> Vec<(CheckpointKind, LogPosition)> {
        let mut checkpoints = self.core.lock().checkpoints.saved.clone();
        checkpoints.sort_by_key(|(_, position)| std::cmp::Reverse(*position));
        checkpoints
    }

    /// Loads a checkpoint.
    ///
    /// # Errors
    /// `NotFound`; `InvalidData` if it is corrupt or unreadable (fall back to the older one); or another disk failure.
    pub fn load_checkpoint(&self, kind: CheckpointKind, position: LogPosition) -> io::Result<Bytes> {
        let path = join(&self.core.dir, &file_name(kind, position));
        let damaged = |reason: String| io::Error::new(io::ErrorKind::InvalidData, format!("{path}: {reason}"));
        let bytes = match disk::read_all(self.core.engine.disk.as_ref(), &path, FILE_SIZE_MAX) {
            Err(error) if disk::is_unreadable(&error) => return Err(damaged(error.to_string())),
            bytes => Bytes::from(bytes?),
        };
        let payload =
            bytes.slice_ref(unseal(BlockType::Checkpoint, &bytes).map_err(|error| damaged(error.to_string()))?);
        if payload.len() < POSITION_SIZE
            || payload[..8] != position.term.0.to_le_bytes()
            || payload[8..POSITION_SIZE] != position.index.0.to_le_bytes()
        {
            return Err(damaged("the position in the file does not match its name".to_owned()));
        }
        Ok(payload.slice(POSITION_SIZE..))
    }
}
