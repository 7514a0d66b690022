//! Implements openraft's log storage on one [`arqon_storage::Log`].
//!
//! The segment log does the work. This module converts entries to batches and upholds openraft's contract: `append`
//! returns once entries are readable and reports the flush later, a vote is a barrier, `read_committed` never exceeds
//! the log end, and reads are bounded in bytes.
//!
//! ## What openraft reads at startup
//!
//! ```text
//!   data                            | if it is damaged
//!   --------------------------------+-----------------------------------------------------------------------
//!   vote                            | quarantine
//!   checkpoints (machine.rs)        | use an older one and apply more; if there is none, quarantine
//!   committed entries to apply      | wait; then start openraft and apply them once repaired (catch_up.rs)
//!   later entries, for membership   | skip a committed entry whose header shows no membership change;
//!                                   | otherwise wait, then fail to open
//!   term of the first entry         | as for the other terms
//!   last entry of each term         | not needed if the term is the same on both sides of the damage; otherwise
//!                                   | wait, then fail to open. A sole replica assumes the later term began there
//! ```
//!
//! "Wait" means waiting up to [`REPAIR_TIMEOUT`] for a repair from peers. A failed open is retried, and the replica is
//! abandoned once the group has had a quorum without it for a minute (open_failures.rs).

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds, RangeInclusive},
    sync::{Arc, OnceLock},
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{Batch, BatchKind, Offset, RaftIndex, Term, limits, wire};
use arqon_storage::{CheckpointKind, Log, LogPosition, ReadError};
use bytes::Bytes;
use futures_util::{Stream, stream};
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use prost::Message;
use tokio::sync::oneshot;

use crate::damage::{REPAIR_TIMEOUT, Repairs};
use crate::types::{
    Entry, LogId, TypeConfig, Vote, from_wire_vote, into_batch, into_entry, log_id, position, wire_vote,
};

const DEFERRED_TERM: Term = Term(u64::MAX);

/// Whether `entry` has only its index, and must be read with [`LogStore::read_for_apply`].
pub(crate) fn is_deferred(entry: &Entry) -> bool {
    position(&entry.log_id).term == DEFERRED_TERM
}

/// A snapshot that the state machine has installed. The log must still advance to its position.
pub(crate) struct Installed {
    pub position: LogPosition,
    pub next_offset: Offset,
    pub checkpoint: Bytes,
}

/// Hands an installed snapshot from the state machine to the purge that openraft runs after it.
pub(crate) type InstalledSlot = Arc<Mutex<Option<Installed>>>;

/// Notifies the term's single proposer that its entry is in the local log.
#[derive(Default)]
pub(crate) struct Appended(Mutex<Option<(u64, oneshot::Sender<()>)>>);

impl Appended {
    /// Resolves when the next proposal in `term` is appended. Only the proposer appends data or control entries in a
    /// term in which this replica leads.
    pub(crate) fn expect(&self, term: u64) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        *self.lock() = Some((term, sender));
        receiver
    }

    fn is_expected(&self, term: u64) -> bool {
        self.lock().as_ref().is_some_and(|(expected, _)| *expected == term)
    }

    fn notify(&self, term: u64) {
        if let Some((_, sender)) = self.lock().take_if(|(expected, _)| *expected == term) {
            // The proposer may be gone; the entry is appended regardless.
            let _ = sender.send(());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(u64, oneshot::Sender<()>)>> {
        self.0.lock()
    }
}

/// The log of one group as openraft sees it; also its own reader.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Log,
    installed: InstalledSlot,
    appended: Arc<Appended>,
    /// Whether the group began with this replica alone.
    started_alone: bool,
    repairs: Arc<Repairs>,
    start: Option<Start>,
    missing: Missing,
}

/// Describes the data that openraft needed at startup and could not read, if any.
pub(crate) type Missing = Arc<OnceLock<String>>;

/// State reached before openraft starts.
#[derive(Clone, Copy)]
pub(crate) struct Start {
    /// Index of the first unapplied entry. openraft applies none of the entries that it reads at startup.
    pub next_index: u64,
    /// This replica is the only voter, so no other copy counts.
    pub is_sole_voter: bool,
}

impl LogStore {
    pub(crate) fn new(log: Log, installed: InstalledSlot, started_alone: bool, repairs: Arc<Repairs>) -> Self {
        let (appended, missing) = Default::default();
        Self { log, installed, appended, started_alone, repairs, start: None, missing }
    }

    /// Records how far the state machine got before openraft starts.
    pub(crate) fn starting(self, start: Start) -> Self {
        Self { start: Some(start), ..self }
    }

    pub(crate) fn missing(&self) -> Missing {
        self.missing.clone()
    }

    /// Some committed entries starting at `next`. Empty if there are none, or if the next one is damaged and is not
    /// repaired in time.
    pub(crate) async fn committed_from(&self, next: u64) -> io::Result<Vec<Entry>> {
        let end = self.log.committed().min(self.log.last()).map_or(0, |committed| committed.index.0 + 1);
        match self.read_repaired(RaftIndex(next)..RaftIndex(end.max(next)), Some(self.repair_timeout())).await {
            Err(ReadError::Damaged { .. }) => Ok(Vec::new()),
            entries => entries.map_err(io::Error::other),
        }
    }

    /// Some of the `count` committed entries from `first` on. A repair has no timeout here: votes and appends continue,
    /// but apply cannot proceed without the entry.
    pub(crate) async fn read_for_apply(&self, first: u64, count: usize) -> io::Result<Vec<Entry>> {
        self.read_repaired(RaftIndex(first)..RaftIndex(first + count as u64), None).await.map_err(io::Error::other)
    }

    /// How long to wait for a repair from peers.
    fn repair_timeout(&self) -> Duration {
        if self.start.is_some_and(|start| start.is_sole_voter) { Duration::ZERO } else { REPAIR_TIMEOUT }
    }

    /// A placeholder for a damaged entry, with all that openraft needs at startup: its position, and that it is not a
    /// membership change. An entry not known to be committed was acknowledged to a leader and is never skipped.
    fn placeholder(&self, index: RaftIndex) -> Option<Entry> {
        let is_applied = index.0 < self.start?.next_index;
        self.log.committed().filter(|committed| committed.index >= index)?;
        let term = match self.log.header(index) {
            Ok(header) if is_applied || header.kind != BatchKind::Raft => header.term,
            _ if is_applied => self.term_ends(index..=index).ok()?.first()?.term,
            _ => return None,
        };
        Some(Entry { log_id: log_id(LogPosition { term, index }), payload: EntryPayload::Blank })
    }

    fn term_ends(&self, range: RangeInclusive<RaftIndex>) -> Result<Vec<LogPosition>, ReadError> {
        match self.log.term_ends(range.clone()) {
            Err(ReadError::Damaged { .. }) if self.start.is_some_and(|start| start.is_sole_voter) => {
                self.log.presumed_term_ends(range)
            }
            ends => ends,
        }
    }

    /// Converts the error for openraft, which then fails to start.
    fn startup_error(&self, error: ReadError) -> io::Error {
        if let ReadError::Damaged { .. } = &error {
            self.missing.get_or_init(|| error.to_string());
        }
        io::Error::other(error)
    }

    /// The notifier for this store's appends.
    pub(crate) fn appended(&self) -> Arc<Appended> {
        self.appended.clone()
    }

    /// `range`, clamped to the entries in the log.
    fn clamp(&self, range: &impl RangeBounds<u64>) -> std::ops::Range<RaftIndex> {
        let start = start_of(range).unwrap_or(0);
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let first = self.log.purged().map_or(0, |purged| purged.index.0 + 1);
        let next = self.log.last().map_or(0, |last| last.index.0 + 1);
        let start = start.max(first);
        RaftIndex(start)..RaftIndex(end.min(next).max(start))
    }

    /// Whether the log contains the committed entry at `position`.
    async fn holds(&self, position: LogPosition) -> io::Result<bool> {
        let read = || self.log.entries(position.index..position.index.next(), 0);
        match self.repaired(read(), Some(REPAIR_TIMEOUT), read).await {
            Ok(found) => Ok(found.first().is_some_and(|batch| batch.header.term == position.term)),
            Err(ReadError::Purged { .. }) => Ok(false),
            // If it is committed locally too, it must be the same entry.
            Err(ReadError::Damaged { .. }) if self.log.committed() >= Some(position) => Ok(true),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Runs `change`, and retries it after any damage that blocks it is repaired.
    async fn retry_after_repair<F: Future<Output = io::Result<()>>>(&self, change: impl Fn() -> F) -> io::Result<()> {
        let mut result = change().await;
        while let Err(error) = &result
            && let Some(ReadError::Damaged { index, .. }) = error.get_ref().and_then(|error| error.downcast_ref())
            && self.repairs.repaired(&self.log, *index, Some(REPAIR_TIMEOUT)).await
        {
            result = change().await;
        }
        result
    }

    /// Entries from `start`, at most `size_max` bytes of them, at least one.
    fn read(&self, range: std::ops::Range<RaftIndex>, size_max: usize) -> Result<Vec<Entry>, ReadError> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let batches = self.log.entries(range, size_max)?;
        let entries = batches.into_iter().map(|batch| into_entry(batch).map_err(io::Error::other));
        Ok(entries.collect::<io::Result<_>>()?)
    }

    /// Like `read`, but waits up to `wait_max` for damaged entries to be repaired.
    async fn read_repaired(
        &self,
        range: std::ops::Range<RaftIndex>,
        wait_max: Option<Duration>,
    ) -> Result<Vec<Entry>, ReadError> {
        let read = self.read(range.clone(), limits::APPEND_SIZE_MAX);
        self.repaired(read, wait_max, || self.read(range.clone(), limits::APPEND_SIZE_MAX)).await
    }

    /// Returns `read`, or reads again after the damage it hit is repaired.
    async fn repaired<T>(
        &self,
        mut read: Result<T, ReadError>,
        wait_max: Option<Duration>,
        reread: impl Fn() -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        while let Err(ReadError::Damaged { index, .. }) = &read {
            let index = *index;
            let repaired = self.repairs.repaired(&self.log, index, wait_max).await;
            // It may also have been repaired between the read and the wait.
            let next = reread();
            if !repaired && matches!(next, Err(ReadError::Damaged { index: failed_at, .. }) if failed_at == index) {
                return next;
            }
            read = next;
        }
        read
    }
}

/// The first index of `range`.
fn start_of(range: &impl RangeBounds<u64>) -> Option<u64> {
    match range.start_bound() {
        Bound::Included(start) => Some(*start),
        Bound::Excluded(start) => Some(start + 1),
        Bound::Unbounded => None,
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    // openraft's default would read entries from all over the log, more with each term.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> Result<Vec<LogId>, io::Error> {
        let (first, last) = range.into_inner();
        let read = || self.term_ends(RaftIndex(first.index())..=RaftIndex(last.index()));
        let ends =
            self.repaired(read(), Some(REPAIR_TIMEOUT), read).await.map_err(|error| self.startup_error(error))?;
        Ok(ends.into_iter().map(log_id).collect())
    }

    /// openraft calls this only at startup: for entries to apply (unless already applied), for memberships in later
    /// entries, and for positions.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let mut range = self.clamp(&range);
        let mut out = Vec::new();
        while !range.is_empty() {
            let read = || self.read(range.clone(), limits::APPEND_SIZE_MAX);
            let mut found = read();
            if matches!(found, Err(ReadError::Damaged { .. })) {
                found = match self.placeholder(range.start) {
                    Some(entry) => Ok(vec![entry]),
                    None => self.repaired(found, Some(self.repair_timeout()), read).await,
                };
            }
            let part = found.map_err(|error| self.startup_error(error))?;
            if part.is_empty() {
                return Err(io::Error::other(format!("log has a hole at index {}", range.start)));
            }
            range.start = RaftIndex(range.start.0 + part.len() as u64);
            out.extend(part);
        }
        Ok(out)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let Some(bytes) = self.log.vote() else { return Ok(None) };
        let vote = wire::Vote::decode(bytes).map_err(|_| io::Error::other("stored vote is malformed"))?;
        Ok(Some(from_wire_vote(&vote).ok_or_else(|| io::Error::other("stored vote has no candidate"))?))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        // Do not clamp the start, or the append would have a gap.
        let range = RaftIndex(start)..self.clamp(&(start..end)).end;
        match self.read_repaired(range, Some(REPAIR_TIMEOUT)).await {
            Ok(entries) => Ok(entries),
            // An error would stop the group. openraft treats an empty result as a heartbeat and retries. The
            // follower waits, and this replica transfers leadership if it can.
            Err(ReadError::Damaged { .. }) => Ok(Vec::new()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// openraft collects the whole stream before it applies any of it. So only the first part is read here, and the
    /// state machine reads the rest (see [`is_deferred`]). That bounds memory, and a damaged entry delays no earlier one.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let mut indexes = self.clamp(&range);
        // Do not clamp the start, or apply would skip purged entries. The read rejects them instead.
        indexes.start = start_of(&range).map_or(indexes.start, RaftIndex).min(indexes.start);
        // The state machine repeats a failed read, and handles its error.
        let first = self.read(indexes.clone(), limits::APPEND_SIZE_MAX).unwrap_or_default();
        let deferred = (indexes.start.0 + first.len() as u64..indexes.end.0).map(|index| Entry {
            log_id: log_id(LogPosition { term: DEFERRED_TERM, index: RaftIndex(index) }),
            payload: EntryPayload::Blank,
        });
        stream::iter(first.into_iter().chain(deferred).map(Ok))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState { last_purged_log_id: self.log.purged().map(log_id), last_log_id: self.log.last().map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.log.save_vote(wire_vote(vote).encode_to_vec().into()).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.save_committed(position(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        if self.start.is_some() {
            // openraft treats applied entries as committed, and must not try to apply the rest.
            return Ok(None);
        }
        // openraft refuses to start if this is past the log end, which is possible: the log may have lost an unflushed
        // tail that a quorum had committed. A purged position adds nothing, because the state machine's checkpoint
        // covers it.
        let committed = self.log.committed().min(self.log.last());
        Ok(committed.filter(|committed| Some(*committed) > self.log.purged()).map(log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let batches: Vec<Batch> = entries.into_iter().map(into_batch).collect();
        let proposed = batches.iter().rfind(|batch| batch.header.kind != BatchKind::Raft);
        let proposed_term = proposed.map(|batch| batch.header.term.0);
        let flushed = Box::new(move |result: io::Result<()>| callback.io_completed(result));
        // The leader still has to replicate the entries, which takes longer than the disk write.
        let sends_next = !self.started_alone && proposed_term.is_some_and(|term| self.appended.is_expected(term));
        let inline_flush = if sends_next {
            self.log.append(batches, flushed).map(|()| None)
        } else {
            self.log.append_with_inline_flush(batches, flushed)
        };
        let inline_flush = inline_flush.map_err(io::Error::other)?;
        proposed_term.into_iter().for_each(|term| self.appended.notify(term));
        if let Some(inline_flush) = inline_flush {
            inline_flush.run();
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(position);
        self.retry_after_repair(|| self.log.truncate_after(last)).await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), io::Error> {
        let through = position(&through);
        let installed = self.installed.lock().take();
        match installed {
            // Keep the entries after the snapshot: a quorum may depend on this copy.
            Some(snapshot) if snapshot.position == through && self.holds(through).await? => {
                self.log.save_checkpoint(CheckpointKind::Retention, through, snapshot.checkpoint).await?;
                self.retry_after_repair(|| self.log.purge_through(through)).await
            }
            Some(snapshot) if snapshot.position == through => {
                let checkpoints = vec![(CheckpointKind::Retention, snapshot.checkpoint)];
                self.log.install(through, snapshot.next_offset, checkpoints).await
            }
            _ => self.retry_after_repair(|| self.log.purge_through(through)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use arqon_proto::{BatchBuilder, Compression, GroupId, NodeId, Record, ReplicaId};
    use arqon_storage::{Identity, MemoryDisk, Options, Store};
    use openraft::{EntryPayload, async_runtime::oneshot::Oneshot};

    use super::*;
    use crate::types::CommittedLeaderId;

    fn open(disk: &MemoryDisk) -> (Store, LogStore) {
        let identity = Identity { cluster: "test".into(), node: NodeId(1) };
        let store = Store::open_on(Arc::new(disk.clone()), identity, Options::default()).unwrap();
        let (log, _) = store.open_log(GroupId(1), ReplicaId(1)).unwrap();
        (store, LogStore::new(log, InstalledSlot::default(), true, Arc::default()))
    }

    fn entry(index: u64, payload_size: usize) -> Entry {
        let mut builder = BatchBuilder::new();
        builder.push(&Record { payload: vec![1; payload_size].into(), ..Default::default() }).unwrap();
        let batch = builder.build(Compression::None, None);
        Entry { log_id: LogId::new(CommittedLeaderId::new(1), index), payload: EntryPayload::Normal(batch) }
    }

    /// Appends and returns the flush notification that openraft waits for.
    async fn append(store: &mut LogStore, entries: Vec<Entry>) -> impl Future<Output = io::Result<()>> + use<> {
        type Channel = <crate::runtime::Runtime as openraft::AsyncRuntime>::Oneshot;
        let (flushed, notification) = <Channel as Oneshot>::channel();
        RaftLogStorage::append(store, entries, IOFlushed::signal(flushed)).await.unwrap();
        async { notification.await.unwrap() }
    }

    /// If `save_vote` returned earlier, openraft's flush watermark would move past appends that are still in flight.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn save_vote_waits_for_all_earlier_appends() {
        let (_guard, mut store) = open(&MemoryDisk::new());
        let flushed = Arc::new(AtomicUsize::new(0));
        for round in 0..50 {
            for at in 0..4 {
                let batch = into_batch(entry(round * 4 + at, 5_000));
                let flushed = flushed.clone();
                let count = move |result: io::Result<()>| {
                    result.unwrap();
                    flushed.fetch_add(1, SeqCst);
                };
                store.log.append(vec![batch], Box::new(count)).unwrap();
            }
            let vote = Vote::new(round + 1, 7);
            store.save_vote(&vote).await.unwrap();
            assert_eq!(flushed.load(SeqCst) as u64, (round + 1) * 4);
            assert_eq!(store.read_vote().await.unwrap(), Some(vote));
        }
    }

    #[tokio::test]
    async fn entries_are_readable_before_they_are_flushed_and_flushes_are_reported_in_order() {
        let (_guard, mut store) = open(&MemoryDisk::new());
        let mut notifications = Vec::new();
        for index in 0..20 {
            notifications.push(append(&mut store, vec![entry(index, 100)]).await);
            let read = store.try_get_log_entries(index..=index).await.unwrap();
            assert_eq!(read[0].log_id.index(), index);
        }
        // Once the last entry is durable, all are.
        notifications.pop().unwrap().await.unwrap();
        assert_eq!(store.log.flushed().unwrap().index, RaftIndex(19));
    }

    #[tokio::test]
    async fn reads_are_bounded_in_bytes_and_never_empty() {
        let (_guard, mut store) = open(&MemoryDisk::new());
        let sizes = [300 << 10, 300 << 10, 300 << 10, 300 << 10, 1 << 20, 10];
        let entries = (0..).zip(sizes).map(|(index, size)| entry(index, size)).collect();
        append(&mut store, entries).await.await.unwrap();
        let counts = async |store: &mut LogStore| {
            let mut start = 0;
            let mut counts = Vec::new();
            while start < 6 {
                let part = store.limited_get_log_entries(start, 6).await.unwrap();
                assert_eq!(part[0].log_id.index(), start);
                start += part.len() as u64;
                counts.push(part.len());
            }
            counts
        };
        assert_eq!(counts(&mut store).await, [3, 1, 1, 1]);
        // An unlimited read returns everything.
        assert_eq!(store.try_get_log_entries(..).await.unwrap().len(), 6);
    }

    #[tokio::test]
    async fn a_replication_stream_never_skips_purged_entries() {
        let (_guard, mut store) = open(&MemoryDisk::new());
        append(&mut store, (0..6).map(|index| entry(index, 10)).collect()).await.await.unwrap();
        store.purge(LogId::new(CommittedLeaderId::new(1), 2)).await.unwrap();
        assert!(store.limited_get_log_entries(2, 6).await.is_err());
        assert_eq!(store.limited_get_log_entries(3, 6).await.unwrap().len(), 3);
    }

    #[tokio::test]
    async fn a_long_apply_holds_only_its_first_part_in_memory() {
        use futures_util::TryStreamExt;
        let (_guard, mut store) = open(&MemoryDisk::new());
        append(&mut store, (0..5).map(|index| entry(index, 400 << 10)).collect()).await.await.unwrap();
        let entries: Vec<Entry> = store.entries_stream(0..5).await.try_collect().await.unwrap();
        let found = Vec::from_iter(entries.iter().map(|entry| (entry.log_id.index(), is_deferred(entry))));
        assert_eq!(found, [(0, false), (1, false), (2, true), (3, true), (4, true)]);
    }

    /// openraft refuses to start when the committed position lies past the log.
    #[tokio::test]
    async fn the_committed_position_never_passes_the_end_of_the_log() {
        let disk = MemoryDisk::new();
        let (guard, mut store) = open(&disk.for_new_process());
        append(&mut store, (0..6).map(|index| entry(index, 10)).collect()).await.await.unwrap();
        store.save_committed(Some(LogId::new(CommittedLeaderId::new(1), 5))).await.unwrap();
        assert_eq!(store.read_committed().await.unwrap().unwrap().index(), 5);
        store.truncate_after(Some(LogId::new(CommittedLeaderId::new(1), 2))).await.unwrap();
        assert_eq!(store.read_committed().await.unwrap().unwrap().index(), 2);
        drop(store);
        guard.close().await;
        let (_guard, mut store) = open(&disk.for_new_process());
        assert_eq!(store.read_committed().await.unwrap().unwrap().index(), 2);
    }

    /// openraft may install a snapshot when the log already has later entries, and keeps relying on them: they may have
    /// been counted towards a quorum.
    #[tokio::test]
    async fn snapshot_drops_later_entries_only_if_the_log_conflicts() {
        let (_guard, mut store) = open(&MemoryDisk::new());
        append(&mut store, (0..6).map(|index| entry(index, 10)).collect()).await.await.unwrap();
        for (term, index, kept) in [(1, 2, 3), (2, 4, 0)] {
            let position = LogPosition { term: Term(term), index: RaftIndex(index) };
            let checkpoint = Bytes::from_static(b"state");
            let installed = Installed { position, next_offset: Offset(index + 1), checkpoint };
            *store.installed.lock() = Some(installed);
            store.purge(log_id(position)).await.unwrap();
            assert_eq!(store.log.purged(), Some(position));
            assert_eq!(store.try_get_log_entries(..).await.unwrap().len(), kept);
            assert_eq!(store.log.log_start(), Offset(index + 1));
            assert!(store.log.checkpoints().contains(&(CheckpointKind::Retention, position)));
        }
    }
}
