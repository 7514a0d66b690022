//! Crash recovery: validates a log when it is opened.
//!
//! Recovery follows the hash chain from the log start. In each segment it skips ahead to the last saved index point
//! below the mark (see `index.rs`); damage in the skipped part is detected when it is read. The table gives the
//! action where the chain breaks. "Mark" is the newest durable mark in any segment of the log.
//!
//! ```text
//!   found at the first break            | above the mark     | at or below it | and committed
//!   ------------------------------------+--------------------+----------------+--------------
//!   zeroes, or the end of the file      | the end of the log | quarantine     | skip
//!   bytes that fail checks or the chain | cut there          | quarantine     | skip
//!   bytes that the device cannot read   | refuse             | quarantine     | skip
//!   a segment that does not continue    | cut there          | quarantine     | skip
//!   a valid batch of a newer format     | refuse             | refuse         | refuse
//!   ------------------------------------+--------------------+----------------+--------------
//!   an older segment is missing, belongs to another log or position, or has a bad header or
//!   two bad mark slots: treated as a break where its entries should be
//!   the same for the newest segment, or its last entry is damaged: quarantine
//!   manifest or vote bad or missing, segment of a newer generation, log marked incomplete: quarantine
//!   any valid sealed block of a newer format: refuse
//!   segment of an older generation, or entirely purged: leftover, removed
//!   segment after the newest mark, if that mark records a cut: leftover, removed
//!   checkpoint before the start or past the end of the log: removed
//!   index file bad or missing: the segment is scanned
//! ```
//!
//! "Quarantine" and "refuse" fail the open and change nothing on disk. "Cut" seals the segment at the break, so that
//! later bytes are ignored permanently, and appends continue in a new segment.
//!
//! "Skip" resumes at the next header whose chain leads to a known point: the next segment's header or the durable
//! mark. The mark must show that every skipped entry is committed, and therefore stored on a quorum. The log opens
//! with the range recorded as damaged and unreadable, and the range is repaired online (see `repair.rs`).

mod apply;
mod walk;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use arqon_proto::planted::{self, Bug};
use arqon_proto::{DecodeError, GroupId, RaftIndex, ReplicaId};
use bytes::Bytes;

use crate::checkpoint::{self, Checkpoints};
use crate::damage::{Anchor, Cursor, Damage, DamageList, Hole};
use crate::disk::{self, Disk, File, is_unreadable, join};
use crate::engine::Engine;
use crate::error::OpenError;
use crate::flush::LogIo;
use crate::index;
use crate::layout::{
    BlockType, INCOMPLETE_FILE, MANIFEST_FILE, Manifest, Mark, REWRITE_FILE, SEGMENT_DATA_AT, SegmentHeader, VOTE_FILE,
    log_dir, parse_file_name, unseal,
};
use crate::position::{LogPosition, index_after};
use crate::recent::RecentEntries;
use crate::segment::read_preamble;
use crate::state::State;
use crate::state::extent::Extent;
use crate::state::flushed::Flushed;
use crate::state::growth::Growth;
use crate::state::mark::MarkDue;
use crate::state::segments::{SegmentState, Segments};

/// Largest manifest or vote file read, in bytes.
const SMALL_SIZE_MAX: usize = 1 << 20;

/// The result of recovering a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The log was not there and was created.
    pub created: bool,
    /// Last entry kept.
    pub last: Option<LogPosition>,
    /// Number of intact entries above the durable mark that were kept.
    pub unmarked_count: u64,
    /// The torn tail that was cut off.
    pub cut: Option<Cut>,
    /// Number of segment files removed: after the cut, purged, or left over.
    pub removed_segment_count: usize,
    /// Checkpoints before the start or above the end of the log, removed.
    pub removed_checkpoint_count: usize,
    /// Whether the tail was rewritten because a sync failed in the previous run.
    pub rewritten: bool,
    /// Committed entries that cannot be read; see [`Log::damaged`](crate::Log::damaged).
    pub damaged: Vec<Damage>,
}

/// A torn tail: writes that were never acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Index of the first entry that is gone.
    pub index: RaftIndex,
    /// Segment file and byte of the first bad byte or batch.
    pub location: String,
    /// What is wrong there.
    pub reason: String,
}

/// Why the walk stopped in a segment.
enum Stop {
    Sealed,
    Zeroes,
    Bad(String),
    Newer(u32),
}

/// One segment file as found.
struct SegmentFile {
    name: String,
    header: SegmentHeader,
    mark: Mark,
    slot: usize,
    file: Arc<dyn File>,
}

/// The segment files of a directory.
struct SegmentFiles {
    /// Those of this generation, by index.
    found: Vec<SegmentFile>,
    lost: Vec<LostSegment>,
    /// Names of those of older generations.
    stale: Vec<String>,
}

/// An unusable segment file.
struct LostSegment {
    name: String,
    base_index: u64,
    reason: String,
}

/// The bounds given by the manifest and the mark.
struct Bounds<'a> {
    manifest: &'a Manifest,
    mark: &'a Mark,
    /// Index after the last entry known to be on a quorum.
    committed_end: u64,
}

impl Bounds<'_> {
    /// Index after the last entry that recovery may skip as damaged.
    fn known_end(&self) -> u64 {
        if planted::has(Bug::CutAtDamage) {
            return 0;
        }
        self.committed_end.min(self.mark.next_index)
    }

    /// The nearest point with a known chain value after a segment. `next` is the following segment, if any.
    fn anchor(&self, next: Option<&SegmentHeader>) -> Anchor {
        match next.filter(|next| next.base_index.0 <= self.mark.next_index) {
            Some(next) => {
                Anchor { at: None, index: next.base_index.0, offset: Some(next.base_offset.0), chain: next.chain }
            }
            None => Anchor { at: None, index: self.mark.next_index, offset: None, chain: self.mark.chain },
        }
    }
}

struct Opener<'a> {
    disk: &'a dyn Disk,
    dir: String,
    index_step: u64,
    group: GroupId,
    replica: ReplicaId,
}

/// The result of the scan. Nothing on disk has been modified yet.
struct ScanResult {
    segments: VecDeque<SegmentState>,
    /// Why the last segment ended, and the byte.
    stop: Stop,
    stop_location: String,
    end: Cursor,
    damaged: Vec<Damage>,
    /// Segment and byte at which the entries above the mark begin.
    marked_at: Option<(usize, u64)>,
    last: Option<LogPosition>,
    /// Files that do not belong to the log any more.
    leftover: Vec<String>,
    unmarked_count: u64,
}

/// Opens the log of a directory that exists.
pub(crate) fn recover(
    engine: &Arc<Engine>,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(State, LogIo, Recovery), OpenError> {
    let index_step = engine.options.index_step;
    let opener = Opener { disk: engine.disk.as_ref(), dir: log_dir(group, replica), index_step, group, replica };
    let mut manifest = opener.manifest()?;
    let vote = opener.vote()?;
    let names = opener.disk.list(&opener.dir).map_err(|error| opener.io(&opener.dir, error))?;
    if names.iter().any(|name| name == INCOMPLETE_FILE) {
        return Err(opener.quarantine("it has lost acknowledged entries".to_owned()));
    }
    let SegmentFiles { mut found, lost, stale: mut leftover } = opener.segments(&names, &manifest)?;
    let newest = found.iter().map(|found| &found.mark).max_by_key(|mark| mark.sequence);
    let mark = newest.cloned().unwrap_or(Mark {
        sequence: 0,
        next_index: index_after(manifest.purged),
        chain: manifest.start_chain,
        sealed_at: None,
        committed: None,
    });
    let tail_exists = manifest.tail.is_none_or(|tail| found.iter().any(|found| found.header.base_index == tail));
    // A truncation may have left segment files behind. They can even continue the chain, if the cut is on a segment
    // boundary. A segment created after the cut has a newer mark.
    if mark.sealed_at.is_some() {
        let is_dropped =
            |found: &SegmentFile| found.header.base_index.0 >= mark.next_index && found.mark.sequence < mark.sequence;
        leftover.extend(found.extract_if(.., |found| is_dropped(found)).map(|found| found.name));
    }
    let committed_end = mark.committed.map_or(0, |committed| committed.index.0 + 1);
    let mut walked = opener.walk(&Bounds { manifest: &manifest, mark: &mark, committed_end }, found)?;
    opener.assign_lost(lost, index_after(manifest.purged), &mut walked)?;
    let cut = opener.decide(&mark, &walked, manifest.tail.filter(|_| !tail_exists))?;

    let mut recovery = Recovery {
        last: walked.last,
        unmarked_count: walked.unmarked_count,
        rewritten: names.iter().any(|name| name == REWRITE_FILE),
        damaged: std::mem::take(&mut walked.damaged),
        ..Recovery::default()
    };
    leftover.append(&mut walked.leftover);
    recovery.removed_segment_count = leftover.len();
    let kept_checkpoints = opener.sort_checkpoints(&names, manifest.purged, walked.last, &mut leftover)?;
    recovery.removed_checkpoint_count = leftover.len() - recovery.removed_segment_count;
    let segments = || walked.segments.iter().map(|segment| &segment.segment.header);
    let orphans = names.iter().filter(|name| name.ends_with(".tmp") || index::is_orphan(name, segments()));
    leftover.extend(orphans.cloned());

    if let Some(cut) = &cut {
        tracing::warn!(
            group = group.0,
            replica = replica.0,
            "truncated a torn tail from entry {}, at {}: {}",
            cut.index,
            cut.location,
            cut.reason
        );
    }
    for damage in &recovery.damaged {
        tracing::warn!(
            group = group.0,
            replica = replica.0,
            "entries {} to {} are damaged, at {}: {}",
            damage.first,
            damage.last,
            damage.location,
            damage.reason
        );
    }
    recovery.cut = cut;
    let (mark, sealed) = opener
        .apply(&mut manifest, mark, &mut walked, &recovery, &leftover, &vote)
        .map_err(|error| opener.io(&opener.dir, error))?;
    let marked = walked.segments.back().map(|tail| Arc::clone(&tail.segment));
    let tail_open = !sealed && !walked.segments.is_empty();
    let state = State {
        growth: Growth { last_capacity: marked.as_ref().map(|tail| tail.header.capacity), limit: None },
        extent: Extent::new(manifest.purged, manifest.start_offset, walked.last, &walked.end),
        flushed: Flushed::new(walked.last),
        mark: MarkDue::new(mark.committed.and_then(|committed| clamp(committed, walked.last))),
        vote,
        segments: Segments::new(walked.segments, tail_open, manifest.generation),
        damage: DamageList::new(Arc::clone(&engine.metrics), recovery.damaged.clone()),
        checkpoints: Checkpoints::new(kept_checkpoints),
        recent: RecentEntries::new(Arc::clone(&engine.recent)),
        ..State::default()
    };
    Ok((state, LogIo::new(manifest, mark, marked), recovery))
}

/// Clamps a committed position to the end of the log.
fn clamp(committed: LogPosition, last: Option<LogPosition>) -> Option<LogPosition> {
    if committed.index.0 < index_after(last) { Some(committed) } else { last }
}

impl Opener<'_> {
    fn io(&self, what: &str, source: io::Error) -> OpenError {
        OpenError::Io { what: join(&self.disk.name(), what), source }
    }

    fn quarantine(&self, reason: String) -> OpenError {
        OpenError::Quarantined { group: self.group, replica: self.replica, reason }
    }

    /// The error for a file that does not decode: a newer format, or corruption.
    fn decode_error(&self, name: &str, error: &DecodeError) -> OpenError {
        match error {
            DecodeError::Version { version, .. } => {
                OpenError::NewerFormat { what: join(&self.disk.name(), &join(&self.dir, name)), version: *version }
            }
            error => self.quarantine(format!("{name}: {error}")),
        }
    }

    fn read_small_file(&self, name: &str) -> Result<Vec<u8>, OpenError> {
        let path = join(&self.dir, name);
        disk::read_all(self.disk, &path, SMALL_SIZE_MAX).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.quarantine(format!("{name} is missing")),
            io::ErrorKind::InvalidData => self.quarantine(error.to_string()),
            _ => self.io(&path, error),
        })
    }

    fn manifest(&self) -> Result<Manifest, OpenError> {
        let bytes = self.read_small_file(MANIFEST_FILE)?;
        let manifest = Manifest::decode(&bytes).map_err(|error| self.decode_error(MANIFEST_FILE, &error))?;
        if (manifest.group, manifest.replica) != (self.group, self.replica) {
            let reason = format!("its manifest belongs to group {} replica {}", manifest.group, manifest.replica);
            return Err(self.quarantine(reason));
        }
        Ok(manifest)
    }

    fn vote(&self) -> Result<Option<Bytes>, OpenError> {
        let bytes = Bytes::from(self.read_small_file(VOTE_FILE)?);
        let payload = unseal(BlockType::Vote, &bytes).map_err(|error| self.decode_error(VOTE_FILE, &error))?;
        match payload.split_first() {
            Some((0, [])) => Ok(None),
            Some((1, vote)) => Ok(Some(bytes.slice_ref(vote))),
            _ => Err(self.quarantine(format!("{VOTE_FILE}: invalid presence flag"))),
        }
    }

    /// The segment files.
    fn segments(&self, names: &[String], manifest: &Manifest) -> Result<SegmentFiles, OpenError> {
        let mut found = Vec::new();
        let mut lost = Vec::new();
        let mut stale = Vec::new();
        for name in names.iter().filter(|name| name.ends_with(".seg")) {
            let path = join(&self.dir, name);
            let file = self.disk.open(&path).map_err(|error| self.io(&path, error))?;
            let front = read_preamble(file.as_ref());
            let mut lose = |reason: String| match parse_file_name(name) {
                Some((_, base_index)) => {
                    lost.push(LostSegment { name: name.clone(), base_index: base_index.0, reason });
                    Ok(())
                }
                None => Err(self.quarantine(format!("{name}: {reason}"))),
            };
            let is_tail = || parse_file_name(name).map(|(_, base)| base) == manifest.tail;
            let front = match front {
                Ok(front) => front,
                // For the newest segment, fail instead: a retry may succeed, and without it the replica is lost.
                Err(error) if is_unreadable(&error) && !is_tail() => {
                    lose(error.to_string())?;
                    continue;
                }
                Err(error) => return Err(self.io(&path, error)),
            };
            let header = match front.header {
                Ok(header) => header,
                Err(error @ DecodeError::Version { .. }) => return Err(self.decode_error(name, &error)),
                Err(error) => {
                    lose(error.to_string())?;
                    continue;
                }
            };
            // Header and marks are written before the file is named. If they are missing, so may be the newest mark.
            let size = file.size().map_err(|error| self.io(&path, error))?;
            if size < SEGMENT_DATA_AT {
                lose(format!("it is truncated at byte {size}"))?;
                continue;
            }
            let owner = (header.group, header.replica, header.incarnation);
            if owner != (manifest.group, manifest.replica, manifest.incarnation) || header.file_name() != *name {
                lose("it belongs to another log or position".to_owned())?;
                continue;
            }
            if header.generation < manifest.generation {
                stale.push(name.clone());
                continue;
            }
            if header.generation > manifest.generation {
                return Err(self.quarantine(format!("{name}: it is newer than the manifest")));
            }
            // One slot may be torn. But an intact slot of a newer format was written after the other.
            let slot_error = front.slot_error.unwrap_or(DecodeError::Magic { what: "durable mark" });
            if matches!(slot_error, DecodeError::Version { .. }) {
                return Err(self.decode_error(name, &slot_error));
            }
            match front.mark {
                Some(mark) => found.push(SegmentFile { name: name.clone(), header, mark, slot: front.slot, file }),
                None => lose(slot_error.to_string())?,
            }
        }
        found.sort_by_key(|found| found.header.base_index);
        Ok(SegmentFiles { found, lost, stale })
    }

    /// Assigns each lost segment to the gap it left. One whose entries exist elsewhere was replaced and not yet
    /// removed.
    fn assign_lost(&self, lost: Vec<LostSegment>, start: u64, walked: &mut ScanResult) -> Result<(), OpenError> {
        for LostSegment { name, base_index, reason } in lost {
            let is_empty = walked.end.index == start;
            let was_purged = base_index < start;
            // It may begin with entries that were purged.
            let base_index = base_index.max(start);
            let hole = walked.damaged.iter_mut().find_map(|damage| match &mut damage.hole {
                Hole::Between { lost } if (damage.first.0..=damage.last.0).contains(&base_index) => Some(lost),
                _ => None,
            });
            let covers = |segment: &SegmentState| (segment.base_index()..segment.next_index).contains(&base_index);
            match hole {
                Some(files) => files.push(name),
                // If the log is empty (the mark is checked next), all of this segment's entries were purged.
                None if is_empty && was_purged => walked.leftover.push(name),
                None if walked.segments.iter().any(covers) => walked.leftover.push(name),
                None => return Err(self.quarantine(format!("{name}: {reason}"))),
            }
        }
        Ok(())
    }

    /// Applies the table in the module documentation.
    fn decide(&self, mark: &Mark, walked: &ScanResult, missing: Option<RaftIndex>) -> Result<Option<Cut>, OpenError> {
        let index = walked.end.index;
        if let Stop::Newer(version) = walked.stop {
            let what = format!("{}/{}/{}", self.disk.name(), self.dir, walked.stop_location);
            return Err(OpenError::NewerFormat { what, version });
        }
        let reason = match &walked.stop {
            Stop::Bad(reason) => Some(reason.as_str()),
            Stop::Sealed | Stop::Zeroes | Stop::Newer(_) => None,
        };
        if index < mark.next_index && !planted::has(Bug::CutAtDamage) {
            return Err(self.quarantine(format!(
                "entries {index} to {} were durable and are lost or damaged, at {}: {}",
                mark.next_index - 1,
                walked.stop_location,
                reason.unwrap_or("the log ends there")
            )));
        }
        if let Some(base) = missing {
            return Err(self.quarantine(format!("the segment that starts at entry {base} is missing")));
        }
        Ok(reason.map(|reason| Cut {
            index: RaftIndex(index),
            location: walked.stop_location.clone(),
            reason: reason.to_owned(),
        }))
    }

    fn sort_checkpoints(
        &self,
        names: &[String],
        purged: Option<LogPosition>,
        last: Option<LogPosition>,
        leftover: &mut Vec<String>,
    ) -> Result<Vec<(checkpoint::CheckpointKind, LogPosition)>, OpenError> {
        let mut kept = Vec::new();
        for name in names {
            let Some(found) = checkpoint::parse_file_name(name) else { continue };
            checkpoint::check_version(self.disk, &join(&self.dir, name))
                .map_err(|error| self.decode_error(name, &error))?;
            if found.1.index.0 < index_after(last) && !checkpoint::is_purged(found, purged) {
                kept.push(found);
            } else {
                leftover.push(name.clone());
            }
        }
        Ok(kept)
    }
}
