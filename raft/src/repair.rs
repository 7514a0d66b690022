//! Repairs damaged log entries by fetching them from other replicas.
//!
//! ```text
//!   log reader hits damage ──────── waits ────┐
//!   scrubber, opening                         ▼
//!        └──► Log::damaged() ──► one task per node: asks peers ──► Log::repair() ──► readers resume
//!                                                  │
//!   any replica of the group ◄── EntriesRequest ───┘ returns only committed, readable entries
//! ```
//!
//! Fetched entries are not trusted: the log's chain verifies that they are the lost ones (see storage).
//!
//! If this replica needs entries that a quorum has purged, repair is impossible, so the replica is abandoned and
//! replaced by a fresh copy. This cannot affect a quorum at once: every abandoned replica has a log start below that
//! of a quorum, and if they formed a quorum themselves, that could not hold for the one with the highest log start.
//! A range can be verified only as a whole, so the same holds if a quorum has purged its start and still retains its end.
//! A replica is also abandoned if it needs entries that only it had and that a later leader overwrote. A quorum has
//! all committed entries without it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use arqon_proto::{
    Batch, GroupId, NodeId, RaftIndex, limits,
    wire::{self, PeerFrame, peer_frame::Body as Message},
};
use arqon_storage::{Damage, Log, ReadError};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};

use crate::{
    blocking::run_blocking,
    damage::{POLL_INTERVAL, RegisteredLog, span},
    group::Group,
    group_table::{GroupTable, Replica},
    peer::{Failure, framed::Body, table::PeerTable},
    shared::Shared,
};

/// The pause between attempts to mark a log as incomplete.
const MARK_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of logs repaired concurrently.
const CONCURRENT_REPAIRS_MAX: usize = 4;
/// Timeout of a request to one peer.
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Repairs the logs of a node until it stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut stopping = shared.stopping.subscribe();
    // Repairs run concurrently, so an unresponsive node delays only the logs that need it.
    let mut in_flight = FuturesUnordered::<BoxFuture<'_, ()>>::new();
    let mut pause = POLL_INTERVAL;
    loop {
        tokio::select! {
            () = shared.repairs.wake.notified() => {}
            Some(()) = in_flight.next() => {}
            () = tokio::time::sleep(pause) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        pause = POLL_INTERVAL;
        if shared.store.metrics().damage_count.load(Relaxed) == 0 {
            continue;
        }
        let logs: Vec<_> = shared.repairs.logs().values().cloned().collect();
        for registered in &logs {
            if in_flight.len() < CONCURRENT_REPAIRS_MAX && !registered.log.damaged().is_empty() && registered.begin() {
                in_flight.push(Box::pin(attempt(&shared, registered.clone())));
            }
        }
        // A waiter whose attempt was not yet due has already woken this task.
        let now = Instant::now();
        let due = logs.iter().filter_map(|registered| registered.state().attempts.due_at());
        let next = due.map(|at| at.saturating_duration_since(now)).filter(|pause| !pause.is_zero()).min();
        pause = next.map_or(POLL_INTERVAL, |next| next.min(POLL_INTERVAL));
    }
}

/// Runs an attempt already marked as started.
async fn attempt(shared: &Shared, registered: Arc<RegisteredLog>) {
    repair_log(shared, &registered).await;
    registered.state().is_running = false;
}

/// One attempt to repair all damaged ranges of a log.
async fn repair_log(shared: &Shared, registered: &RegisteredLog) {
    let mut problem = None;
    let mut abandon_reason = None;
    for damage in registered.log.damaged() {
        let mut log_starts = BTreeMap::new();
        let mut is_overwritten = false;
        let result = match fetch(&shared.peers, &registered.log, &damage, &mut log_starts).await {
            Ok(batches) => registered.log.repair(&damage, batches).await.map_err(|error| {
                is_overwritten = error.kind() == io::ErrorKind::InvalidData && !is_committed(&registered.log, &damage);
                error.to_string()
            }),
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => {
                registered.repaired_count.fetch_add(1, Relaxed);
                shared.repairs.changed.send_modify(|count| *count += 1);
            }
            Err(error) => {
                let text = format!("entries {} to {}: {error}", damage.first, damage.last);
                let is_needed = registered.state().attempts.is_needed(span(&damage));
                let is_purged = is_quorum(&shared.groups, registered, &log_starts.keys().copied().collect());
                // Retained entries need their copy back even if no reader waits for them.
                let is_end_retained = log_starts.values().all(|start| *start <= damage.last);
                if is_purged && (is_needed || is_end_retained) {
                    abandon_reason = Some(format!("it needs damaged entries that a quorum has purged: {text}"));
                } else if is_needed && is_overwritten {
                    abandon_reason = Some(format!("it needs damaged entries that a later leader overwrote: {text}"));
                }
                problem = Some(text);
            }
        }
    }
    if record_attempt(registered, problem) {
        transfer_leadership(shared, registered, "entries in the local log are damaged").await;
    }
    if let Some(reason) = abandon_reason {
        abandon(shared, registered.log.group(), reason).await;
    }
}

/// Permanently stops a replica that can no longer work. Records the reason for its peers and for the caller that
/// replaces it.
pub(crate) async fn abandon(shared: &Shared, group: GroupId, reason: String) {
    tracing::error!(group = group.0, "replica abandoned: {reason}");
    let running = {
        let mut groups = shared.groups.write();
        match groups.get(&group) {
            Some(Replica::Running(running)) => {
                let running = running.clone();
                let reason = reason.clone();
                groups.insert(group, Replica::Quarantined { replica: running.replica(), reason });
                Some(running)
            }
            // The replica is still opening; `open` will fail with this reason.
            _ => None,
        }
    };
    shared.repairs.abandon(group, reason);
    if let Some(running) = running {
        running.stop().await;
    }
}

/// Abandons a replica that has lost acknowledged entries. Its log looks intact, so it is marked for the next start.
pub(crate) async fn abandon_incomplete(shared: Arc<Shared>, running: Group, reason: String) {
    let group = running.id();
    let replica = running.replica();
    drop(running);
    let mark = async || {
        let store = shared.store.clone();
        run_blocking(store.has_threads(), move || store.mark_incomplete(group, replica)).await.flatten()
    };
    let mut marked = mark().await;
    // An earlier heartbeat may have led to its replacement by now.
    if !matches!(shared.groups.read().get(&group), Some(Replica::Running(it)) if it.replica() == replica) {
        return;
    }
    abandon(&shared, group, reason).await;
    if let Err(error) = &marked {
        tracing::warn!(group = group.0, %error, "cannot mark the log as incomplete; will retry");
    }
    let is_here =
        || matches!(shared.groups.read().get(&group), Some(Replica::Quarantined { replica: it, .. }) if *it == replica);
    while marked.is_err() && is_here() {
        tokio::time::sleep(MARK_RETRY_DELAY).await;
        marked = mark().await;
    }
}

/// Whether the entries are known locally to be committed. Peers return only committed entries. If those differ from
/// damaged, uncommitted ones, a later leader overwrote them and no replica has the originals.
fn is_committed(log: &Log, damage: &Damage) -> bool {
    log.committed().is_some_and(|committed| committed.index >= damage.last)
}

/// Records why damage remains. Returns whether a reader is waiting for an unrepaired entry.
fn record_attempt(registered: &RegisteredLog, problem: Option<String>) -> bool {
    let damaged = registered.log.damaged();
    let mut state = registered.state();
    if let Some(text) = problem.as_deref().filter(|text| state.attempts.problem() != Some(text)) {
        tracing::warn!(group = registered.log.group().0, "damage repair failed: {text}");
    }
    let is_repaired = problem.is_none();
    state.attempts.end(problem, Instant::now());
    !is_repaired && damaged.iter().any(|damage| state.attempts.is_needed(span(damage)))
}

/// Whether `nodes` form a quorum of the group's voters, according to the local replica.
pub(crate) fn is_quorum(groups: &GroupTable, registered: &RegisteredLog, nodes: &BTreeSet<NodeId>) -> bool {
    let is_majority = |voters: &BTreeSet<NodeId>| voters.intersection(nodes).count() * 2 > voters.len();
    let is_quorum_of = |configs: &[BTreeSet<NodeId>]| !configs.is_empty() && configs.iter().all(is_majority);
    match groups.read().get(&registered.log.group()) {
        Some(Replica::Running(running)) => is_quorum_of(&running.voter_nodes()),
        _ => is_quorum_of(&registered.voters_at_open) || is_majority(&registered.placement),
    }
}

/// Transfers leadership away from a replica that has lost its retention checkpoint: only another leader can send the
/// snapshot to a follower that needs it.
pub(crate) async fn resign(shared: &Shared, group: GroupId) {
    if let Some(registered) = shared.repairs.registered(group) {
        transfer_leadership(shared, &registered, "the local retention checkpoint is lost").await;
    }
}

/// Transfers leadership when this replica cannot serve a follower, unless it did so recently.
async fn transfer_leadership(shared: &Shared, registered: &RegisteredLog, reason: &str) {
    let group = registered.log.group();
    let running = match shared.groups.read().get(&group) {
        Some(Replica::Running(running)) => running.clone(),
        _ => return,
    };
    let status = running.status();
    let successor = status.voters.iter().copied().find(|node| *node != shared.node && running.is_caught_up(*node));
    let (true, Some(successor)) = (status.is_leader, successor) else { return };
    if !registered.state().attempts.try_transfer(status.term, Instant::now()) {
        return;
    }
    tracing::warn!(group = group.0, "transferring leadership to node {successor}: {reason}");
    if let Err(error) = running.transfer_leader(successor).await {
        tracing::warn!(group = group.0, %error, "leadership transfer failed");
    }
}

/// The entries of `damage`, each from any peer that has it. Records the first index of each peer that has purged some
/// in `log_starts`.
async fn fetch(
    peers: &PeerTable,
    log: &Log,
    damage: &Damage,
    log_starts: &mut BTreeMap<NodeId, RaftIndex>,
) -> Result<Vec<Batch>, String> {
    let mut batches = Vec::new();
    let mut size = 0;
    let mut next = damage.first;
    let mut reasons: BTreeMap<u64, String> = BTreeMap::new();
    while next <= damage.last {
        let mut part = Vec::new();
        for node in peers.nodes() {
            match request_entries(peers, node, log.group(), next, damage.last).await {
                Ok(Fetched { batches, .. }) if !batches.is_empty() => {
                    part = batches;
                    break;
                }
                Ok(Fetched { log_first, .. }) if log_first > next => {
                    log_starts.insert(node, log_first);
                    let reason = format!("node {node} has purged entry {next}, its log begins with entry {log_first}");
                    reasons.insert(node.0, reason);
                }
                Ok(_) => drop(reasons.insert(node.0, format!("node {node} cannot supply entry {next}"))),
                Err(failure) => drop(reasons.insert(node.0, format!("node {node}: {failure}"))),
            }
        }
        if part.is_empty() {
            let reasons: Vec<_> = reasons.into_values().collect();
            return Err(if reasons.is_empty() { "there is no other node".to_owned() } else { reasons.join("; ") });
        }
        size += part.iter().map(|batch| batch.header.batch_size()).sum::<usize>();
        if size > limits::REPAIR_SIZE_MAX {
            return Err(format!("the damaged range exceeds the repair limit of {} bytes", limits::REPAIR_SIZE_MAX));
        }
        next = RaftIndex(next.0 + part.len() as u64);
        batches.append(&mut part);
    }
    Ok(batches)
}

/// A peer's response to a request for entries.
struct Fetched {
    batches: Vec<Batch>,
    /// The peer's first retained index; 0 if not reported.
    log_first: RaftIndex,
}

/// Requests entries starting at `first`. The peer decides how many to return.
async fn request_entries(
    peers: &PeerTable,
    node: NodeId,
    group: GroupId,
    first: RaftIndex,
    last: RaftIndex,
) -> Result<Fetched, Failure> {
    let message = Message::Entries(wire::EntriesRequest { first: first.0, last: last.0 });
    let frame = PeerFrame { group: group.0, body: Some(message), ..Default::default() };
    let (reply, mut body) = peers.get(node).bulk.call(frame, Body::EMPTY, ENTRIES_TIMEOUT).await?;
    let Message::EntriesReply(reply) = reply else {
        return Err(Failure::Protocol("an unexpected message instead of entries"));
    };
    let mut batches = Vec::new();
    for index in (first.0..=last.0).take(reply.entry_count as usize) {
        let batch = Batch::split_from(&mut body).map_err(|_| Failure::Protocol("malformed entries"))?;
        if batch.header.index.0 != index {
            return Err(Failure::Protocol("entries that were not requested"));
        }
        // After this check, a mismatch means different entries, not corruption in transit.
        batch.check_crcs().map_err(|_| Failure::Protocol("entries that were corrupted in transit"))?;
        batches.push(batch);
    }
    Ok(Fetched { batches, log_first: RaftIndex(reply.log_first) })
}

/// Serves a peer's repair request with entries that are committed locally and pass their checksums.
pub(crate) async fn serve_entries(shared: &Shared, group: GroupId, request: wire::EntriesRequest) -> (Message, Body) {
    let reject = |message: String| {
        let code = wire::peer_error::Code::NoReplica.into();
        (Message::Error(wire::PeerError { code, message }), Body::EMPTY)
    };
    let Some(registered) = shared.repairs.registered(group) else {
        return reject(format!("group {group} has no replica on node {}", shared.node));
    };
    let log = registered.log.clone();
    let committed_end = log.committed().map_or(0, |committed| committed.index.0 + 1);
    let end = request.last.saturating_add(1).min(committed_end);
    let first = RaftIndex(request.first);
    let end = RaftIndex(end.max(request.first));
    // Reads the disk, so keep it off the async workers.
    let has_threads = log.store_has_threads();
    let read = match run_blocking(has_threads, move || log.entries(first..end, limits::FETCH_SIZE_MAX)).await {
        Ok(Ok(batches)) => Ok(batches),
        // Distinct from local damage: a replica that hears "purged" from a quorum stops asking.
        Ok(Err(ReadError::Purged { .. })) => Ok(Vec::new()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    match read {
        Ok(batches) => {
            let entry_count = batches.len() as u32;
            let log_first = registered.log.purged().map_or(0, |purged| purged.index.0 + 1);
            (Message::EntriesReply(wire::EntriesReply { entry_count, log_first }), Body::Batches(batches))
        }
        Err(reason) => reject(format!("entry {first} cannot be read on node {} either: {reason}", shared.node)),
    }
}
