//! Detects a leader whose history contradicts what this replica knows to be committed.
//!
//! Raft rules that out, unless a node forgets what it has acknowledged, as when its disk is rolled back to a snapshot.
//! It can then form a quorum with a node that was down. openraft would overwrite the entries here, which may be the
//! only copy of acknowledged events, so the replica stops instead.
//!
//! Such a node may also vote twice in one term, and two histories then have different entries under the same id. So a
//! leader's first appends carry a digest of the entry that they follow.

use arqon_proto::{Header, RaftIndex, wire};
use arqon_storage::{Log, LogPosition};
use openraft::{EntryPayload, raft::AppendEntriesRequest};
use prost::Message;

use crate::{
    liveness::mix,
    types::{TypeConfig, position},
};

/// Identifies the entry at `at`, if the log has it. It is the same on all replicas.
pub(crate) fn digest(log: &Log, at: LogPosition) -> Option<u64> {
    header(log, at).map(|header| mix(header.next_offset().0) ^ header.time_ms)
}

fn header(log: &Log, at: LogPosition) -> Option<Header> {
    log.header(at.index).ok().filter(|header| header.term == at.term)
}

/// The index of an entry at which `request` proves that the histories differ.
pub(crate) fn find(
    log: &Log,
    request: &AppendEntriesRequest<TypeConfig>,
    prev_digest: Option<u64>,
) -> Option<RaftIndex> {
    let prev = request.prev_log_id.as_ref().map(position);
    if let Some((prev, theirs)) = prev.zip(prev_digest)
        && digest(log, prev).is_some_and(|own| own != theirs)
    {
        return Some(prev.index);
    }
    let committed = log.committed().min(log.last())?;
    let leader_commit = request.leader_commit.as_ref().map(position);
    let resent = request.entries.iter().take_while(|entry| entry.log_id.index() <= committed.index.0);
    let mut resent_batches = resent.clone().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => Some((position(&entry.log_id), batch.header.time_ms)),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    if let Some((at, _)) =
        resent_batches.find(|(at, time_ms)| header(log, *at).is_some_and(|it| it.time_ms != *time_ms))
    {
        return Some(at.index);
    }
    let positions = prev.into_iter().chain(resent.map(|entry| position(&entry.log_id))).chain(leader_commit);
    // A deposed leader may have other entries, but has not committed them.
    let is_binding = |at: &LogPosition| {
        leader_commit.is_some_and(|commit| at.index <= commit.index) || request.vote.leader_id.term >= own_term(log)
    };
    positions.filter(|at| contradicts(log, committed, *at)).find(is_binding).map(|at| at.index)
}

/// Whether no log can have both the entries up to `committed` here and an entry at `at`.
fn contradicts(log: &Log, committed: LogPosition, at: LogPosition) -> bool {
    match at.index.cmp(&committed.index) {
        std::cmp::Ordering::Greater => at.term < committed.term,
        std::cmp::Ordering::Equal => at.term != committed.term,
        std::cmp::Ordering::Less => {
            at.term > committed.term || log.header(at.index).is_ok_and(|own| own.term != at.term)
        }
    }
}

/// The saved vote is never older than the commit position, as openraft's metrics can be.
fn own_term(log: &Log) -> u64 {
    log.vote().and_then(|bytes| wire::Vote::decode(bytes).ok()).map_or(u64::MAX, |vote| vote.term)
}
