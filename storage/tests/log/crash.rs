//! Cuts the power at every disk operation of a workload.
//!
//! In each case a replica appends, truncates, votes, purges, saves checkpoints and installs a snapshot, and power is
//! cut at operation n. Unsynced changes are all lost, all kept, all torn, or each one of these at random. Sometimes
//! power is cut again during recovery. The log is then opened and checked.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, Weak};

use crate::support::*;
use arqon_proto::{Batch, Offset, RaftIndex};
use arqon_storage::{BlockFile, CheckpointKind, Disk, File, Log, LogPosition, MemoryDisk, OpenError, Store, Unsynced};
use bytes::Bytes;

type Entry = (u64, u64, u32, Bytes);

/// What the workload requested, and what the log acknowledged.
#[derive(Default)]
struct History {
    /// The log in memory.
    live: BTreeMap<u64, Entry>,
    /// Flushed, and not asked to be dropped since.
    durable: BTreeMap<u64, Entry>,
    /// Every entry ever appended, by term and index.
    known: BTreeMap<(u64, u64), Entry>,
    /// Truncated by a call that returned.
    truncated: BTreeSet<(u64, u64)>,
    purged: Option<LogPosition>,
    purge_requested: Option<LogPosition>,
    vote: Option<Bytes>,
    vote_requested: Option<Bytes>,
    checkpoint: Option<LogPosition>,
    waiting: Vec<(Vec<Entry>, Receiver<io::Result<()>>)>,
    acknowledged_count: usize,
}

impl History {
    fn append(&mut self, log: &Log, batches: Vec<Batch>) {
        let entries: Vec<Entry> = batches.iter().map(caller_fields).collect();
        let (sender, receiver) = std::sync::mpsc::channel();
        if log.append(batches, Box::new(move |result| drop(sender.send(result)))).is_err() {
            return;
        }
        for entry in &entries {
            self.live.insert(entry.1, entry.clone());
            self.known.insert((entry.0, entry.1), entry.clone());
        }
        self.waiting.push((entries, receiver));
    }

    fn collect(&mut self) {
        for (entries, receiver) in std::mem::take(&mut self.waiting) {
            if receiver.recv().expect("every callback runs").is_err() {
                continue;
            }
            for entry in entries {
                self.acknowledged_count += 1;
                if self.live.get(&entry.1) == Some(&entry) {
                    self.durable.insert(entry.1, entry);
                }
            }
        }
    }

    fn truncate(&mut self, log: &Log, index: u64) {
        self.collect();
        let dropped = self.live.split_off(&index);
        self.durable.split_off(&index);
        if block_on(log.truncate_from(RaftIndex(index))).is_ok() {
            self.truncated.extend(dropped.values().map(|entry| (entry.0, entry.1)));
        }
    }

    fn purge(&mut self, log: &Log, position: LogPosition) {
        self.collect();
        self.durable = self.durable.split_off(&(position.index.0 + 1));
        self.live = self.live.split_off(&(position.index.0 + 1));
        self.request_purge(position);
        if block_on(log.purge_through(position)).is_ok() {
            self.purged = Some(position);
        }
    }

    fn install(&mut self, log: &Log, position: LogPosition) {
        self.collect();
        let dropped = std::mem::take(&mut self.live);
        self.durable.clear();
        self.request_purge(position);
        self.checkpoint = None;
        let checkpoint = vec![(CheckpointKind::Newest, Bytes::from("installed"))];
        if block_on(log.install(position, Offset(5_000), checkpoint)).is_ok() {
            self.purged = Some(position);
            self.checkpoint = Some(position);
            self.truncated.extend(dropped.values().map(|entry| (entry.0, entry.1)));
        }
    }

    fn save_vote(&mut self, log: &Log, vote: &'static str) {
        // After a failed vote, all later ones are rejected without touching the disk.
        if self.vote_requested == self.vote {
            self.vote_requested = Some(Bytes::from(vote));
        }
        if block_on(log.save_vote(Bytes::from(vote))).is_ok() {
            self.vote.clone_from(&self.vote_requested);
        }
    }

    fn request_purge(&mut self, position: LogPosition) {
        if self.purge_requested == self.purged {
            self.purge_requested = Some(position);
        }
    }

    fn save_checkpoint(&mut self, log: &Log) {
        let Some(position) = log.last() else { return };
        // Not tracked: it follows the log start, and losing it only costs a lagging replica time.
        drop(block_on(log.save_checkpoint(CheckpointKind::Retention, position, Bytes::from("state"))));
        let saved = block_on(log.save_checkpoint(CheckpointKind::Newest, position, Bytes::from("state")));
        if saved.is_ok() {
            self.checkpoint = Some(position);
        }
    }

    /// The whole workload. Errors are expected: they are how a power cut appears to the caller.
    fn run(&mut self, log: &Log) {
        let entries = |term: u64, log: &Log, count: u64, size: usize| -> Vec<Batch> {
            let start = next_index(log);
            (start..start + count).map(|index| data(term, index, 1 + index as u32 % 3, size, index)).collect()
        };
        self.append(log, vec![control(1, 0, "members")]);
        self.collect();
        self.save_vote(log, "vote 1");
        for step in 0..6 {
            self.append(log, entries(1, log, 1 + step, 300 + 100 * step as usize));
        }
        log.save_committed(position(1, 4));
        self.collect();
        self.save_checkpoint(log);
        self.append(log, entries(1, log, 12, 900));
        self.truncate(log, 20);
        self.append(log, entries(2, log, 3, 200));
        self.append(log, entries(2, log, 20, 1_000));
        self.save_vote(log, "vote 2");
        self.truncate(log, 9);
        self.append(log, entries(3, log, 30, 700));
        self.collect();
        self.save_checkpoint(log);
        self.append(log, entries(3, log, 2, 100));
        self.save_checkpoint(log);
        self.append(log, entries(3, log, 2, 100));
        self.save_checkpoint(log);
        if let Some(entry) = self.live.get(&12).cloned() {
            self.purge(log, LogPosition::new(entry.0, 12));
        }
        self.append(log, entries(3, log, 2, 6_000));
        if let Some(entry) = self.live.get(&35).cloned() {
            self.purge(log, LogPosition::new(entry.0, 35));
        }
        self.collect();
        self.save_vote(log, "vote 3");
        self.append(log, entries(3, log, 2, 100));
        self.install(log, LogPosition::new(4, 100));
        if log.last() == Some(LogPosition::new(4, 100)) {
            self.append(log, entries(4, log, 3, 500));
            self.truncate(log, 101);
            self.append(log, entries(5, log, 25, 500));
        }
        self.collect();
        // Entries of equal size, so that each recycled file has stale entries exactly where the new ones go.
        for _ in 0..3 {
            self.append(log, entries(5, log, 26, 700));
            self.collect();
            if let Some(boundary) = log.last_segment_boundary(RaftIndex(next_index(log))) {
                self.purge(log, boundary);
            }
            self.append(log, entries(5, log, 1, 700));
            self.collect();
        }
    }

    /// Checks the recovered log against the history.
    fn check(&self, log: &Log) -> Result<(), String> {
        let purged = log.purged();
        if purged != self.purged && purged != self.purge_requested {
            return Err(format!(
                "purged is {purged:?}, acknowledged {:?}, requested {:?}",
                self.purged, self.purge_requested
            ));
        }
        let start = purged.map_or(0, |purged| purged.index.0 + 1);
        let entries = try_read_entries(log, start, 3_000).map_err(|error| error.to_string())?;
        let found: BTreeMap<u64, Entry> =
            entries.iter().map(|batch| (batch.header.index.0, caller_fields(batch))).collect();
        if next_index(log) != start + found.len() as u64 {
            return Err(format!("{} entries for indexes {start}..{}", found.len(), next_index(log)));
        }
        for (index, entry) in &self.durable {
            if *index >= start && found.get(index) != Some(entry) {
                return Err(format!("flushed entry {}-{index} is lost", entry.0));
            }
        }
        for (index, entry) in &found {
            let key = (entry.0, *index);
            if self.known.get(&key) != Some(entry) {
                return Err(format!("entry {}-{index} was never appended with this content", entry.0));
            }
            if self.truncated.contains(&key) {
                return Err(format!("truncated entry {}-{index} came back", entry.0));
            }
        }
        if log.vote() != self.vote && log.vote() != self.vote_requested {
            return Err(format!(
                "vote is {:?}, acknowledged {:?}, requested {:?}",
                log.vote(),
                self.vote,
                self.vote_requested
            ));
        }
        if log.committed() > log.last() || log.flushed() != log.last() {
            return Err(format!("committed {:?}, flushed {:?}, last {:?}", log.committed(), log.flushed(), log.last()));
        }
        let checkpoints = log.checkpoints();
        if let Some(saved) = self.checkpoint.filter(|saved| Some(*saved) >= log.purged())
            && checkpoints.first().is_none_or(|(_, newest)| *newest < saved)
        {
            return Err(format!("checkpoint at {saved} is lost: {checkpoints:?}"));
        }
        for (kind, at) in checkpoints {
            if Some(at) > log.last() {
                return Err(format!("checkpoint at {at} is above the end"));
            }
            if kind == CheckpointKind::Newest && Some(at) < log.purged() {
                return Err(format!("checkpoint at {at} has outlived its entries"));
            }
            log.load_checkpoint(kind, at).map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// Which syncs the disk only pretends to do.
#[derive(Clone, Copy, PartialEq)]
enum SkippedSync {
    None,
    /// File syncs. Disk flushes are not used in this mode.
    Files,
    Names,
    /// The flush of the disk.
    Flush,
}

/// Skips some syncs, and counts the directory changes it is asked for.
struct SyncSkippingDisk(MemoryDisk, SkippedSync, Names);

/// Counts of directory changes, by operation and file type.
type Names = Arc<Mutex<BTreeMap<String, usize>>>;

impl SyncSkippingDisk {
    fn note(&self, what: &str, path: &str) {
        let name = path.rsplit('/').next().unwrap_or(path);
        let kind = name.trim_start_matches(|first: char| first.is_ascii_digit() || first == '-');
        let kind = kind.split("-0").next().unwrap_or(kind);
        *self.2.lock().unwrap().entry(format!("{what} {kind}")).or_default() += 1;
    }
}

struct SyncSkippingFile(Arc<dyn File>);
struct SyncSkippingBlockFile(Arc<dyn BlockFile>);

impl Disk for SyncSkippingDisk {
    fn name(&self) -> String {
        self.0.name()
    }
    fn lock(&self, path: &str) -> io::Result<()> {
        self.0.lock(path)
    }
    fn unlock(&self) {
        self.0.unlock();
    }
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        let file = self.0.open(path)?;
        Ok(if self.1 == SkippedSync::Files { Arc::new(SyncSkippingFile(file)) } else { file })
    }
    fn create(&self, path: &str) -> io::Result<Arc<dyn File>> {
        let file = self.0.create(path)?;
        self.note("create", path);
        Ok(if self.1 == SkippedSync::Files { Arc::new(SyncSkippingFile(file)) } else { file })
    }
    fn open_blocks(&self, path: &str) -> io::Result<Arc<dyn BlockFile>> {
        let file = self.0.open_blocks(path)?;
        Ok(if self.1 == SkippedSync::Files { Arc::new(SyncSkippingBlockFile(file)) } else { file })
    }
    fn flush(&self) -> io::Result<()> {
        if self.1 == SkippedSync::Flush { Ok(()) } else { self.0.flush() }
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.note("rename from", from);
        self.note("rename to", to);
        self.0.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.note("remove", path);
        self.0.remove(path)
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.0.create_dir(path)
    }
    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.0.remove_dir(path)
    }
    fn sync_dir(&self, path: &str) -> io::Result<()> {
        if self.1 == SkippedSync::Names { Ok(()) } else { self.0.sync_dir(path) }
    }
    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.0.list(path)
    }
}

impl File for SyncSkippingFile {
    fn users(&self) -> Weak<()> {
        self.0.users()
    }

    fn write_at(&self, pieces: &[Bytes], at: u64) -> io::Result<()> {
        self.0.write_at(pieces, at)
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        self.0.read_at(buffer, at)
    }
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
    fn view(&self, at: u64, size: usize, capacity: u64) -> io::Result<Bytes> {
        self.0.view(at, size, capacity)
    }
}

impl BlockFile for SyncSkippingBlockFile {
    fn write(&self, blocks: &[u8], at: u64) -> io::Result<()> {
        self.0.write(blocks, at)
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

fn open(disk: &MemoryDisk, skipped: SkippedSync, names: &Names) -> Result<(Store, Log), OpenError> {
    let options = arqon_storage::Options { thread_count: 1, ..small_options() };
    let disk = SyncSkippingDisk(disk.for_new_process(), skipped, Arc::clone(names));
    let store = Store::open_on(Arc::new(disk), identity(), options)?;
    let (log, _) = store.open_log(GROUP, REPLICA)?;
    Ok((store, log))
}

/// Runs the workload until power is cut at operation `at`. Also returns the number of operations.
fn run(disk: &MemoryDisk, at: Option<u64>, skipped: SkippedSync, names: &Names) -> (History, u64) {
    let mut history = History::default();
    let (store, log) = open(disk, SkippedSync::None, &Names::default()).expect("an empty disk opens");
    drop((store, log));
    let (store, log) = open(disk, skipped, names).expect("a closed log opens");
    let before = disk.operation_count();
    if let Some(at) = at {
        disk.power_off_at(before + at);
    }
    history.run(&log);
    drop((store, log));
    (history, disk.operation_count() - before)
}

/// When power is cut, and what happens to unsynced changes.
#[derive(Clone, Copy, Debug)]
struct PowerCut {
    at: u64,
    unsynced: Unsynced,
    seed: u64,
}

/// Returns the number of acknowledged entries, or the violated guarantee.
fn check_power_cut(cut: PowerCut, skipped: SkippedSync) -> Result<usize, String> {
    let disk = MemoryDisk::new();
    let seed = cut.seed;
    let (history, _) = run(&disk, Some(cut.at), skipped, &Names::default());
    let mut disk = disk.cut_with(cut.unsynced, seed);
    if seed % 2 == 1 {
        disk.power_off_at(disk.operation_count() + seed / 2 % 24);
        drop(open(&disk, skipped, &Names::default()));
        disk = disk.cut_with(cut.unsynced, seed ^ 0x5555);
    }
    check_recovery(&history, disk, skipped, seed).map_err(|reason| format!("{cut:?}: {reason}"))?;
    Ok(history.acknowledged_count)
}

/// Recovers the log, checks it, and continues writing to it.
fn check_recovery(history: &History, disk: MemoryDisk, skipped: SkippedSync, seed: u64) -> Result<(), String> {
    let names = Names::default();
    let (store, log) = open(&disk, skipped, &names).map_err(|error| error.to_string())?;
    history.check(&log)?;

    // Writes after recovery must be durable too.
    let term = log.last().map_or(9, |last| last.term.0 + 9);
    append_many(&log, term, 12, 800);
    let first = |log: &Log| log.purged().map_or(0, |purged| purged.index.0 + 1);
    let read = |log: &Log| try_read_entries(log, first(log), usize::MAX).map_err(|error| error.to_string());
    let expected = read(&log)?;
    drop((store, log));
    let disk = disk.cut(seed + 1);
    let (_store, log) = open(&disk, skipped, &names).map_err(|error| format!("second recovery: {error}"))?;
    if read(&log)? != expected {
        return Err("entries written after recovery are lost".to_owned());
    }
    Ok(())
}

#[test]
fn power_cut_at_any_operation_loses_nothing_acknowledged() {
    let names = Names::default();
    let (history, count) = run(&MemoryDisk::new(), None, SkippedSync::None, &names);
    assert!(history.acknowledged_count > 100 && count > 100, "the workload is too small to be meaningful");
    let names = names.lock().unwrap();
    println!("{count} disk operations, including {names:?}");
    let expected = [
        "create .seg.tmp",
        "rename to .seg",
        "rename to .idx",
        "rename to .spare",
        "rename from .spare",
        "rename to manifest",
        "rename to vote",
        "rename to checkpoint-newest",
        "rename to checkpoint-retention",
        "remove .seg",
        "remove .idx",
        "remove checkpoint-newest",
    ];
    for name in expected {
        assert!(names.contains_key(name), "the run never does this: {name}");
    }
    let seeds: u64 = std::env::var("CRASH_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let outcomes = [Unsynced::Lost, Unsynced::Kept, Unsynced::Torn].into_iter().zip(0..);
    let outcomes: Vec<_> = outcomes.chain((0..seeds).map(|seed| (Unsynced::Any, seed))).collect();
    let mut cut_count = 0;
    let mut acknowledged_count = 0;
    for at in 0..count + 20 {
        for (unsynced, seed) in &outcomes {
            let cut = PowerCut { at, unsynced: *unsynced, seed: at * 1_000 + seed };
            acknowledged_count +=
                check_power_cut(cut, SkippedSync::None).unwrap_or_else(|violation| panic!("{violation}"));
            cut_count += 1;
        }
    }
    println!("{cut_count} cuts, {acknowledged_count} entries acknowledged before them");
    assert!(acknowledged_count > 1_000, "the cuts came before anything was acknowledged");
}

/// Power is cut, and cut again at operation n of the recovery.
#[test]
fn power_cut_during_recovery_loses_nothing() {
    let (_, count) = run(&MemoryDisk::new(), None, SkippedSync::None, &Names::default());
    let mut cut_count = 0;
    for (number, at) in (0..count + 10).step_by(9).enumerate() {
        let first = MemoryDisk::new();
        let (history, _) = run(&first, Some(at), SkippedSync::None, &Names::default());
        let outcome = |number: usize| [Unsynced::Lost, Unsynced::Torn, Unsynced::Any, Unsynced::Kept][number % 4];
        let first = first.cut_with(outcome(number), at);
        let whole = MemoryDisk::copy_of(&first);
        let before = whole.operation_count();
        drop(open(&whole, SkippedSync::None, &Names::default()).expect("the log opens after a power cut"));
        for again in 0..whole.operation_count() - before {
            let disk = MemoryDisk::copy_of(&first);
            disk.power_off_at(before + again);
            drop(open(&disk, SkippedSync::None, &Names::default()));
            let found = disk.cut_with(outcome(number + 1 + again as usize), at + again);
            check_recovery(&history, found, SkippedSync::None, at).unwrap_or_else(|reason| {
                panic!("power cut at operation {at}, and again at operation {again} of recovery: {reason}")
            });
            cut_count += 1;
        }
    }
    println!("{cut_count} cuts while a log is opened");
    assert!(cut_count > 100, "recovery does too few operations to be meaningful");
}

/// Positive control: on a disk that skips syncs, the same power cuts must reveal data loss.
#[test]
fn skipped_syncs_are_detected() {
    for skipped in [SkippedSync::Files, SkippedSync::Names, SkippedSync::Flush] {
        let cuts = (0..60).map(|at| PowerCut { at: at * 2, unsynced: Unsynced::Any, seed: at * 1_000 });
        let violation_count = cuts.filter(|cut| check_power_cut(*cut, skipped).is_err()).count();
        assert!(violation_count > 0, "no cut showed that syncs are missing");
    }
}

#[test]
fn a_crash_of_the_process_alone_loses_nothing_that_was_written() {
    // The page cache stays: everything written is there, synced or not.
    let fixture = Fixture::memory();
    let (store, log, _) = fixture.open();
    append_many(&log, 1, 50, 700);
    drop((store, log));
    let (_store, log, recovery) = fixture.open();
    assert_eq!((log.last(), recovery.cut), (Some(position(1, 49)), None));
    assert_eq!(recovery.unmarked_count, 0, "the mark is written before the acknowledgement");
}
