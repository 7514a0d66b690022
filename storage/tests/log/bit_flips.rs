//! Damages every byte of every file of a small log, one at a time.
//!
//! In each case one file of a stopped node is damaged: a bit flips, the file is truncated, is partly or fully zeroed,
//! goes missing, or is replaced by an old copy. Then the node starts. It must not serve a wrong byte, panic or silently
//! lose acknowledged data, and if it starts, it must keep working. Damage that a read reports must also be listed,
//! since only listed damage is repaired.
//!
//! There are too many cases to run them all. The most informative ones always run, and then others in seeded order,
//! up to a fixed number. `FLIP_SECONDS` (for all tests here together) continues beyond it, and `FLIP_SEED` sets the order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::*;
use arqon_proto::{Batch, GroupId, Offset, RaftIndex, ReplicaId};
use arqon_storage::{
    Backend, CheckpointKind, Disk, Log, LogPosition, MemoryDisk, OpenError, Options, ReadError, RealDisk, Store,
    inspect_on,
};
use bytes::Bytes;

/// Every file of a data directory by its path.
type Files = BTreeMap<String, Vec<u8>>;

const SECTOR_SIZE: usize = 512;
const BLOCK_SIZE: usize = 4_096;
const CHECKPOINTS: [(CheckpointKind, u64); 3] =
    [(CheckpointKind::Newest, 20), (CheckpointKind::Newest, 60), (CheckpointKind::Retention, 30)];

fn options(backend: Backend) -> Options {
    Options {
        backend,
        thread_count: 1,
        segment_size_first: 20 << 10,
        segment_size_max: 20 << 10,
        // Enough points for segments of this size to have a saved index, and more than one entry between two.
        index_step: 300,
        // A power cut must find the newest mark unsynced, however busy the machine is.
        mark_delay_ms: 60_000,
        ..small_options()
    }
}

fn open_on(disk: Arc<dyn Disk>, backend: Backend) -> Result<(Store, Log), OpenError> {
    let (store, log, _) = crate::support::open_on(disk, options(backend))?;
    Ok((store, log))
}

fn files_of(disk: &dyn Disk, dir: &str, into: &mut Files) {
    for name in disk.list(dir).unwrap() {
        let path = if dir == "." { name } else { format!("{dir}/{name}") };
        if disk.list(&path).is_ok() {
            files_of(disk, &path, into);
            continue;
        }
        let file = disk.open(&path).unwrap();
        let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), bytes.len());
        into.insert(path, bytes);
    }
}

fn all_files(disk: &dyn Disk) -> Files {
    let mut files = Files::new();
    files_of(disk, ".", &mut files);
    files.remove("lock");
    // No start reads pooled or temporary files.
    files.retain(|path, _| !path.starts_with("pool/") && !path.ends_with(".tmp"));
    files
}

fn put_files(disk: &dyn Disk, files: &Files) {
    for (path, bytes) in files {
        for (at, _) in path.match_indices('/') {
            disk.create_dir(&path[..at]).unwrap();
        }
        let file = disk.create(path).unwrap();
        file.write_at(&[Bytes::copy_from_slice(bytes)], 0).unwrap();
        file.sync().unwrap();
    }
}

fn memory_of(files: &Files) -> MemoryDisk {
    let disk = MemoryDisk::new();
    put_files(&disk, files);
    disk
}

fn kind_of(path: &str) -> &'static str {
    let name = path.rsplit('/').next().unwrap();
    match name {
        "identity" | "manifest" | "vote" => {
            ["identity", "manifest", "vote"].into_iter().find(|kind| *kind == name).unwrap()
        }
        _ if name.ends_with(".seg") => "segment",
        _ if name.ends_with(".idx") => "index",
        _ if name.starts_with("checkpoint-") => "checkpoint",
        _ => panic!("unknown file type: {path}"),
    }
}

/// Whether the file holds only derived data.
fn is_derived(path: &str) -> bool {
    ["index", "checkpoint"].contains(&kind_of(path))
}

/// The expected contents of a log.
struct Expected {
    entries: BTreeMap<u64, Batch>,
    purged: Option<LogPosition>,
    vote: Bytes,
    committed: Option<LogPosition>,
    /// The files themselves show that everything below this index is durable.
    marked: u64,
}

/// A directory with every type of file, and its expected contents.
struct Scenario {
    name: &'static str,
    files: Files,
    expected: Expected,
    /// The same directory at earlier moments.
    past: Vec<Files>,
}

fn state_at(index: u64) -> Bytes {
    Bytes::from(format!("the state at {index}"))
}

/// The next `count` entries for the log, both data and control.
fn next_entries(log: &Log, term: u64, count: u64) -> Vec<Batch> {
    let next = next_index(log);
    let entry = |index| match index % 5 {
        3 => control(term, index, &format!("control {index}")),
        _ => data(term, index, 1 + index as u32 % 3, 40 + index as usize % 90, 1_000 + index),
    };
    (next..next + count).map(entry).collect()
}

/// Fills the pool with at least three segment files of another log, full of its entries.
fn fill_pool(store: &Store, log: &Log) {
    let (other, _) = store.open_log(GroupId(99), REPLICA).unwrap();
    [log, &other].into_iter().for_each(|log| log.set_owner("alpha"));
    let pool_size = || store.metrics().pool_size.load(Ordering::Relaxed);
    while pool_size() < 3 * (20 << 10) {
        append_flushed(&other, next_entries(&other, 1, 200));
        if let Some(boundary) = other.last_segment_boundary(RaftIndex(next_index(&other))) {
            block_on(other.purge_through(boundary)).unwrap();
        }
    }
    drop(other);
    store.delete_log(GroupId(99), REPLICA).unwrap();
}

/// Runs a log through every operation that leaves a trace in its files. With `recycled`, it reuses another log's files.
fn run(recycled: bool) -> (MemoryDisk, Store, Log, Vec<Files>) {
    let disk = MemoryDisk::new();
    let mut past = Vec::new();
    let (store, log) = open_on(Arc::new(disk.for_new_process()), Backend::Plain).unwrap();
    if recycled {
        fill_pool(&store, &log);
    }
    let before = store.metrics().recycled_count.load(Ordering::Relaxed);
    past.push(files_now(&disk));
    append_flushed(&log, next_entries(&log, 1, 25));
    block_on(log.save_vote(Bytes::from("vote 1"))).unwrap();
    log.save_committed(position(1, 10));
    past.push(files_now(&disk));
    append_flushed(&log, next_entries(&log, 1, 45));
    block_on(log.truncate_from(RaftIndex(62))).unwrap();
    past.push(files_now(&disk));
    append_flushed(&log, next_entries(&log, 2, 30));
    // Indexes are saved in the background. The following checkpoints make their names durable.
    let begin = Instant::now();
    while !files_now(&disk).keys().any(|path| path.ends_with(".idx")) {
        assert!(begin.elapsed() < Duration::from_secs(60), "no index is saved");
        std::thread::yield_now();
    }
    for (kind, index) in CHECKPOINTS {
        block_on(log.save_checkpoint(kind, position(1, index), state_at(index))).unwrap();
    }
    block_on(log.save_vote(Bytes::from("vote 2"))).unwrap();
    past.push(files_now(&disk));
    block_on(log.purge_through(position(1, 5))).unwrap();
    log.save_committed(position(1, 50));
    past.push(files_now(&disk));
    append_flushed(&log, next_entries(&log, 2, 4));
    let taken = store.metrics().recycled_count.load(Ordering::Relaxed) - before;
    assert_eq!(taken, if recycled { 3 } else { 0 }, "number of recycled segments");
    (disk, store, log, past)
}

/// The files of a running store, which renames some in the background.
fn files_now(disk: &MemoryDisk) -> Files {
    all_files(&MemoryDisk::copy_of(disk))
}

fn scenario(name: &'static str, files: Files, past: Vec<Files>) -> Scenario {
    let disk = memory_of(&files);
    assert!(!inspection_finds_damage(&disk), "{name}: an inspection finds damage where there is none");
    let inspection = inspect_on(&disk).unwrap();
    let marked = inspection.logs[0].marked_next_index.unwrap();
    let (store, log) = open_on(Arc::new(disk.for_new_process()), Backend::Plain).unwrap();
    let purged = log.purged();
    let start = purged.map_or(0, |purged| purged.index.0 + 1);
    let read = read_entries(&log, start, usize::MAX);
    let entries = read.into_iter().map(|batch| (batch.header.index.0, batch)).collect();
    let expected = Expected { entries, purged, vote: log.vote().unwrap(), committed: log.committed(), marked };
    drop((store, log));
    for kind in ["identity", "manifest", "vote", "segment", "index", "checkpoint"] {
        assert!(files.keys().any(|path| kind_of(path) == kind), "{name}: no {kind} in {:?}", files.keys());
    }
    assert!(files.keys().filter(|path| kind_of(path) == "segment").count() >= 3, "{:?}", files.keys());
    Scenario { name, files, expected, past }
}

/// The same workload after a clean stop, after a power cut, and in recycled files.
fn scenarios() -> [Scenario; 3] {
    let (disk, store, log, past) = run(false);
    let cut = cut(&disk, next_index(&log), past.clone());
    drop(log);
    block_on(store.close());
    let stop = scenario("a clean stop", all_files(&disk), past);
    let (disk, store, log, past) = run(true);
    drop(log);
    block_on(store.close());
    [stop, cut, scenario("a clean stop, in recycled files", all_files(&disk), past)]
}

/// After a power cut: intact entries above the mark, followed by a torn one.
fn cut(disk: &MemoryDisk, acknowledged: u64, past: Vec<Files>) -> Scenario {
    for seed in 0..200 {
        let found = MemoryDisk::copy_of(disk).cut(seed);
        let marked = inspect_on(&found).unwrap().logs[0].marked_next_index.unwrap();
        if marked >= acknowledged {
            continue;
        }
        let mut files = all_files(&found);
        let (_, tail) = files.iter_mut().rfind(|(path, _)| kind_of(path) == "segment").unwrap();
        let end = tail.iter().rposition(|byte| *byte != 0).unwrap();
        tail[end - 10..=end].fill(0);
        let scenario = scenario("a power cut", files, past);
        let last = *scenario.expected.entries.keys().last().unwrap();
        assert_eq!(last + 2, acknowledged, "one entry is torn");
        assert!(scenario.expected.marked <= last, "some are above the mark");
        return scenario;
    }
    panic!("no cut lost the newest mark");
}

/// The outcome of a case, in order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Everything is there.
    Intact,
    /// The log opened. Some entries are reported as damaged, and the rest are correct.
    Damaged,
    /// An old copy of a file is self-consistent, and everything it contains is correct.
    RolledBack,
    /// The directory or the log failed to open, with a reason.
    Rejected,
}

/// Reads one entry. Returns whether it was readable, or the violation.
fn read_one(log: &Log, index: u64, expected: &Expected) -> Result<bool, String> {
    match log.entries(RaftIndex(index)..RaftIndex(index + 1), 1) {
        Ok(found) if found.len() == 1 => {
            let known = expected.entries.get(&index).ok_or_else(|| format!("entry {index} was never there"))?;
            if found[0] != *known {
                return Err(format!("entry {index} reads {:?} and was {known:?}", found[0]));
            }
            Ok(true)
        }
        Ok(found) => Err(format!("entry {index} gives {} entries", found.len())),
        Err(error) => is_listed(log, &error).map(|()| false).map_err(|reason| format!("entry {index}: {reason}")),
    }
}

/// Reported damage must be listed, so that it can be repaired.
fn is_listed(log: &Log, error: &ReadError) -> Result<(), String> {
    let ReadError::Damaged { index, .. } = error else { return Err(error.to_string()) };
    let is_listed = log.damaged().iter().any(|damage| (damage.first..=damage.last).contains(index));
    is_listed.then_some(()).ok_or_else(|| format!("{error}, which is not listed: {:?}", log.damaged()))
}

/// Reads all records by offset, skipping ranges reported as damaged.
fn read_by_offset(log: &Log, expected: &Expected) -> Result<(), String> {
    let mut next = log.log_start().0;
    while next < log.next_offset().0 {
        match log.read_data(Offset(next), RaftIndex(u64::MAX - 1), 700) {
            Ok(found) if found.is_empty() => return Err(format!("nothing at offset {next}, and no error")),
            Ok(found) => {
                for batch in found {
                    if expected.entries.get(&batch.header.index.0) != Some(&batch) {
                        return Err(format!("offset {next} gives {batch:?}"));
                    }
                    next = batch.header.next_offset().0;
                }
            }
            Err(error) => {
                is_listed(log, &error).map_err(|reason| format!("offset {next}: {reason}"))?;
                if let ReadError::Damaged { last, .. } = error {
                    next = next.max(last.0) + 1;
                }
            }
        }
    }
    Ok(())
}

/// Lookups by time and of term ends must be correct or report damage.
fn check_lookups(log: &Log, expected: &Expected, next: u64) -> Result<(), String> {
    let last = RaftIndex(next.saturating_sub(1));
    for time in [0, 1_030, 1_070, 5_000] {
        let known =
            expected.entries.values().filter(|batch| batch.header.record_count > 0 && batch.header.index <= last);
        let mut known = known.filter(|batch| batch.header.time_ms >= time);
        let correct = known.next().map(|batch| batch.header.base_offset);
        match log.offset_at_time(time, last) {
            Ok(found) if correct.is_none_or(|correct| correct == found) => {}
            Ok(found) => return Err(format!("time {time} is at {correct:?}, not at {found}")),
            Err(error) => is_listed(log, &error).map_err(|reason| format!("time {time}: {reason}"))?,
        }
    }
    let first = expected.entries.keys().next().copied().unwrap_or(0);
    let mut correct: Vec<LogPosition> = Vec::new();
    for batch in expected.entries.values().filter(|batch| batch.header.index <= last) {
        let at = LogPosition { term: batch.header.term, index: batch.header.index };
        match correct.last_mut() {
            Some(before) if before.term == at.term => *before = at,
            _ => correct.push(at),
        }
    }
    match log.term_ends(RaftIndex(first)..=last) {
        Ok(found) if found == correct => Ok(()),
        Ok(found) => Err(format!("terms end at {found:?}, not at {correct:?}")),
        Err(error) => is_listed(log, &error).map_err(|reason| format!("ends of terms: {reason}")),
    }
}

/// Appends, restarts, and checks that nothing has changed.
fn check_continued_use(
    disk: Arc<dyn Disk>,
    again: Arc<dyn Disk>,
    backend: Backend,
    opened: (Store, Log),
    readable: &[u64],
    next: u64,
) -> Result<(), String> {
    let (store, log) = opened;
    let term = log.last().map_or(3, |last| last.term.0 + 1);
    append(&log, next_entries(&log, term, 3))
        .recv()
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?;
    let read = |log: &Log, index: u64| {
        log.entries(RaftIndex(index)..RaftIndex(index + 1), 1).map_err(|error| error.to_string())
    };
    let mut before = Vec::new();
    for index in readable.iter().copied().chain(next..next + 3) {
        before.push((index, read(&log, index)?));
    }
    drop((log, store, disk));
    let (_store, log) = open_on(again, backend).map_err(|error| format!("after more appends: {error}"))?;
    if log.poisoned().is_some() || next_index(&log) != next + 3 {
        return Err(format!("after more appends the log ends at {}, not at {}", next_index(&log), next + 3));
    }
    for (index, batches) in before {
        if read(&log, index)? != batches {
            return Err(format!("entry {index} changed after more appends"));
        }
    }
    Ok(())
}

/// Whether an offline inspection finds damage.
fn inspection_finds_damage(disk: &dyn Disk) -> bool {
    let Ok(inspection) = inspect_on(disk) else { return true };
    let damaged = |log: &arqon_storage::LogInspection| {
        let check = log.check(|_, _| std::ops::ControlFlow::Continue(()));
        !log.damage.is_empty() || check.faults.iter().any(|fault| fault.is_damage)
    };
    inspection.identity.is_err() || inspection.logs.iter().any(damaged)
}

/// One kind of damage to one file.
#[derive(Clone)]
struct Case {
    path: String,
    what: String,
    /// The damaged file's contents; `None` if it is missing.
    bytes: Option<Vec<u8>>,
    /// Whether it is a complete older copy.
    old: bool,
    /// Whether to also test appends and a restart, if the log opens.
    checks_continued_use: bool,
}

impl Case {
    fn new(path: &str, what: String, bytes: Option<Vec<u8>>) -> Self {
        Self { path: path.to_owned(), what, bytes, old: false, checks_continued_use: true }
    }
}

/// Where the files of a case are put.
enum Medium {
    Memory,
    Real(Backend),
}

impl Medium {
    fn put(&self, files: &Files) -> (Arc<dyn Disk>, Arc<dyn Disk>, Option<tempfile::TempDir>) {
        match self {
            Self::Memory => {
                let disk = memory_of(files);
                (Arc::new(disk.for_new_process()), Arc::new(disk.for_new_process()), None)
            }
            Self::Real(_) => {
                let dir = tempfile::tempdir().unwrap();
                let disk = || Arc::new(RealDisk::create(dir.path()).unwrap().with_direct_writes(true));
                put_files(disk().as_ref(), files);
                (disk(), disk(), Some(dir))
            }
        }
    }

    fn backend(&self) -> Backend {
        match self {
            Self::Memory => Backend::Plain,
            Self::Real(backend) => *backend,
        }
    }
}

impl Scenario {
    /// Opens the damaged directory. Returns the outcome, or the violated guarantee.
    fn check(&self, medium: &Medium, case: Case) -> Result<Outcome, String> {
        let Case { path, bytes, old, checks_continued_use, .. } = case;
        let mut files = self.files.clone();
        match bytes {
            Some(bytes) => files.insert(path, bytes),
            None => files.remove(&path),
        };
        let expected = &self.expected;
        let (disk, again, _dir) = medium.put(&files);
        let is_detected = inspection_finds_damage(again.as_ref());
        let (store, log) = match open_on(Arc::clone(&disk), medium.backend()) {
            Ok(opened) => opened,
            Err(OpenError::InUse { .. } | OpenError::LogOpen { .. } | OpenError::NoUring { .. }) => {
                return Err("the open failed before reading the files".to_owned());
            }
            Err(OpenError::NewerFormat { what, .. }) => return Err(format!("{what} was mistaken for a newer format")),
            Err(error) => {
                if all_files(again.as_ref()) != files {
                    return Err(format!("the open failed ({error}) but changed the files"));
                }
                if !is_detected && !old {
                    return Err(format!("the open failed ({error}) but an inspection finds nothing"));
                }
                return Ok(Outcome::Rejected);
            }
        };
        let next = next_index(&log);
        let mut outcome = Outcome::Intact;
        let past = |condition: bool, what: &str| match (condition, old) {
            (true, _) => Ok(Outcome::Intact),
            (false, true) => Ok(Outcome::RolledBack),
            (false, false) => Err(what.to_owned()),
        };
        outcome = outcome.max(past(log.purged() == expected.purged, "the log start moved")?);
        outcome = outcome.max(past(log.vote().as_ref() == Some(&expected.vote), "it has another vote")?);
        outcome = outcome
            .max(past(next >= expected.marked, &format!("it ends at {next}, {} were durable", expected.marked))?);
        if log.committed() > log.last() || log.committed() > expected.committed || log.flushed() != log.last() {
            return Err(format!("committed {:?}, flushed {:?}, last {:?}", log.committed(), log.flushed(), log.last()));
        }
        let mut readable = Vec::new();
        let start = log.purged().map_or(0, |purged| purged.index.0 + 1);
        for index in start.max(expected.purged.map_or(0, |purged| purged.index.0 + 1))..next {
            if read_one(&log, index, expected)? {
                readable.push(index);
            } else {
                outcome = outcome.max(Outcome::Damaged);
            }
        }
        if outcome == Outcome::Damaged && !is_detected {
            return Err("entries are damaged and an inspection finds nothing".to_owned());
        }
        if start == expected.purged.map_or(0, |purged| purged.index.0 + 1) {
            read_by_offset(&log, expected)?;
            check_lookups(&log, expected, next)?;
        }
        for (kind, at) in log.checkpoints() {
            match log.load_checkpoint(kind, at) {
                Ok(bytes) if bytes == state_at(at.index.0) => {}
                Ok(bytes) => return Err(format!("checkpoint at {at} reads {bytes:?}")),
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {}
                Err(error) => return Err(format!("checkpoint at {at}: {error}")),
            }
        }
        if checks_continued_use {
            check_continued_use(disk, again, medium.backend(), (store, log), &readable, next)?;
        }
        Ok(outcome)
    }
}

/// Outcome counts by file type.
type Tally = BTreeMap<(&'static str, Outcome), usize>;

/// Default for `FLIP_SEED`. It is fixed, so that a run does not randomly hit a bug unrelated to the change under test.
const SEED: u64 = 1;

fn number_of(name: &str, otherwise: u64) -> u64 {
    std::env::var(name)
        .map_or(otherwise, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// Minimum number of cases, however long they take.
const CASE_COUNT_MIN: usize = 220;

/// Selects a scenario's cases: the first ones always, the rest in seeded order while time remains.
struct Search {
    seed: u64,
    seconds: u64,
    until: Instant,
}

impl Search {
    /// Starts a search with `percent` of the total time budget.
    fn begin(percent: u32) -> Self {
        let seed = number_of("FLIP_SEED", SEED);
        let seconds = number_of("FLIP_SECONDS", 0);
        Self { seed, seconds, until: Instant::now() + Duration::from_secs(seconds) * percent / 100 }
    }

    /// Maps `number` to one of `count` cases, so that even a few cases are spread widely.
    fn case(&self, number: usize, count: usize) -> usize {
        let mut step = (count as f64 * 0.618) as usize;
        while step > 1 && greatest_common_divisor(step, count) > 1 {
            step -= 1;
        }
        let begin = self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) as usize % count;
        (begin + number * step.max(1)) % count
    }
}

fn greatest_common_divisor(a: usize, b: usize) -> usize {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

/// Runs cases on all cores: the first `always`, then more while time remains. Returns the outcome counts.
fn check_all(
    search: &Search,
    scenario: &Scenario,
    medium: &Medium,
    (always, count): (usize, usize),
    case: impl Fn(usize) -> Case + Sync,
) -> Tally {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut tally = Tally::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count || number >= always.max(CASE_COUNT_MIN) && Instant::now() >= search.until {
                return tally;
            }
            let number = if number < always { number } else { always + search.case(number - always, count - always) };
            let case = case(number);
            let label = format!("{}, {}: {}", scenario.name, case.path, case.what);
            let kind = kind_of(&case.path);
            let derived = is_derived(&case.path);
            let outcome = scenario.check(medium, case).unwrap_or_else(|violation| {
                let seed = search.seed;
                let seconds = search.seconds;
                panic!("{label}: {violation}\nreplay with: FLIP_SEED={seed} FLIP_SECONDS={seconds}")
            });
            if derived {
                assert_eq!(outcome, Outcome::Intact, "{label}: the file holds only derived data");
            }
            *tally.entry((kind, outcome)).or_default() += 1;
        }
    };
    let thread_count = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..thread_count).map(|_| scope.spawn(work)).collect();
        let mut sum = Tally::new();
        for thread in threads {
            let tally = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            for (key, count) in tally {
                *sum.entry(key).or_default() += count;
            }
        }
        sum
    })
}

fn print(what: &str, scenario: &Scenario, tally: &Tally) {
    println!("{what} of {}: {} cases", scenario.name, tally.values().sum::<usize>());
    for ((kind, outcome), count) in tally {
        println!("  {kind:10} {outcome:?}: {count}");
    }
}

/// Whether byte `at` is in the most informative part of a file: a sealed block, or the first batch header.
fn is_critical(path: &str, at: usize) -> bool {
    kind_of(path) != "segment" && !is_derived(path) || kind_of(path) == "segment" && at < DATA_AT + 128
}

/// Flips single bits in `files`: first in `always` critical bytes, then in any byte.
fn flip_all(search: &Search, scenario: &Scenario, files: &Files, medium: &Medium, always: usize) -> Tally {
    // Sample the many zero bytes.
    let counts = |path: &String, at: &usize| files[path][*at] != 0 || at.is_multiple_of(64);
    let of_file = |(path, bytes): (&String, &Vec<u8>)| {
        let path = path.clone();
        (0..bytes.len()).filter(|at| counts(&path, at)).map(|at| (path.clone(), at)).collect::<Vec<_>>()
    };
    let all: Vec<_> = files.iter().flat_map(of_file).collect();
    let critical: Vec<_> = all.iter().filter(|(path, at)| files[path][*at] != 0 && is_critical(path, *at)).collect();
    let step = critical.len().div_ceil(always).max(1);
    let first: Vec<_> = critical.into_iter().step_by(step).collect();
    check_all(search, scenario, medium, (first.len(), first.len() + all.len() * 8), |number| {
        let (path, at, bit) = match number.checked_sub(first.len()) {
            // Vary the bit across neighbouring bytes.
            None => (&first[number].0, first[number].1, (first[number].1 + first[number].1 / 8) % 8),
            Some(number) => (&all[number / 8].0, all[number / 8].1, number % 8),
        };
        let mut bytes = files[path].clone();
        bytes[at] ^= 1 << bit;
        Case::new(path, format!("bit {bit} of byte {at} flipped"), Some(bytes))
    })
}

fn sum(tally: &Tally, outcome: Outcome) -> usize {
    tally.iter().filter(|((_, other), _)| *other == outcome).map(|(_, count)| count).sum()
}

#[test]
fn bit_flip_in_any_file_causes_no_wrong_read_or_silent_loss() {
    let [stopped, cut, recycled] = scenarios();
    // Skip the files that are the same after the power cut as after the clean stop.
    let others = cut.files.iter().filter(|(path, bytes)| stopped.files.get(*path) != Some(bytes));
    let others = others.map(|(path, bytes)| (path.clone(), bytes.clone())).collect();
    for (scenario, files) in [(&stopped, &stopped.files), (&cut, &others), (&recycled, &recycled.files)] {
        let tally = flip_all(&Search::begin(15), scenario, files, &Medium::Memory, 400);
        print("one bit flipped", scenario, &tally);
        for path in files.keys().filter(|path| !is_derived(path)) {
            assert!(tally.contains_key(&(kind_of(path), Outcome::Rejected)), "no flip in {path} was noticed");
        }
        assert!(sum(&tally, Outcome::Damaged) + sum(&tally, Outcome::Rejected) > 50, "few were noticed: {tally:?}");
    }
}

/// The `placed` file, which records which replicas have had a log here, yields either its value or an error.
#[test]
fn damaged_placed_file_never_yields_a_wrong_value() {
    let disk = MemoryDisk::new();
    let open = |disk: &MemoryDisk| Store::open_on(Arc::new(disk.for_new_process()), identity(), small_options());
    let store = open(&disk).unwrap();
    assert_eq!(store.placed().unwrap(), ReplicaId(0));
    store.set_placed(ReplicaId(0x0102_0304_0506)).unwrap();
    drop(store);
    let whole = disk.bytes("placed").unwrap();
    let flips = (0..whole.len() * 8).map(|bit| {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    for bytes in flips.chain((0..whole.len()).map(|size| whole[..size].to_vec())) {
        disk.set_bytes("placed", &bytes).unwrap();
        let store = open(&disk).unwrap();
        assert_eq!(store.placed().unwrap_err().kind(), std::io::ErrorKind::InvalidData, "{bytes:?}");
        // The caller can overwrite the damaged file.
        store.set_placed(ReplicaId(7)).unwrap();
        assert_eq!(store.placed().unwrap(), ReplicaId(7));
    }
}

/// The same on real files, with mmap, direct I/O and io_uring.
#[test]
fn flipped_bits_are_found_on_files_too() {
    let [stopped, _, recycled] = scenarios();
    for (scenario, backend) in [(stopped, Backend::Plain), (recycled, Backend::Auto)] {
        let tally = flip_all(&Search::begin(10), &scenario, &scenario.files, &Medium::Real(backend), 60);
        print(&format!("one bit flipped on files ({backend:?})"), &scenario, &tally);
        assert!(sum(&tally, Outcome::Damaged) + sum(&tally, Outcome::Rejected) > 10, "{tally:?}");
    }
}

/// Truncates at every sector boundary, and zeroes blocks, sectors and ranges from inside one batch to inside another.
#[test]
fn truncated_and_zeroed_files_are_detected() {
    for scenario in scenarios() {
        let mut cases = Vec::new();
        for (path, bytes) in &scenario.files {
            let ends = (0..bytes.len()).step_by(SECTOR_SIZE).chain([1, bytes.len().saturating_sub(1)]);
            for end in ends.filter(|end| *end < bytes.len()) {
                cases.push(Case::new(path, format!("cut to {end} bytes"), Some(bytes[..end].to_vec())));
            }
            for size in [SECTOR_SIZE, BLOCK_SIZE, bytes.len()] {
                for at in (0..bytes.len()).step_by(size.max(1)) {
                    let mut zeroed = bytes.clone();
                    zeroed[at..(at + size).min(bytes.len())].fill(0);
                    cases.push(Case::new(path, format!("{size} bytes from {at} on zeroed"), Some(zeroed)));
                }
            }
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            for (at, size) in (DATA_AT..end).step_by(97).flat_map(|at| [(at, 300), (at, 1_100), (at, 3_000)]) {
                let mut zeroed = bytes.clone();
                zeroed[at..(at + size).min(end)].fill(0);
                cases.push(Case::new(path, format!("up to {size} bytes from {at} on zeroed"), Some(zeroed)));
            }
        }
        let search = Search::begin(10);
        let tally = check_all(&search, &scenario, &Medium::Memory, (0, cases.len()), |number| cases[number].clone());
        print("files cut short or zeroed", &scenario, &tally);
        assert!(sum(&tally, Outcome::Damaged) + sum(&tally, Outcome::Rejected) > 30, "few were noticed: {tally:?}");
    }
}

#[test]
fn a_missing_file_is_noticed_unless_it_is_derived() {
    for scenario in scenarios() {
        let cases: Vec<_> = scenario.files.keys().map(|path| Case::new(path, "is gone".to_owned(), None)).collect();
        let all = (cases.len(), cases.len());
        let tally = check_all(&Search::begin(0), &scenario, &Medium::Memory, all, |number| cases[number].clone());
        print("one file gone", &scenario, &tally);
        for kind in ["identity", "manifest", "vote", "segment"] {
            assert!(!tally.contains_key(&(kind, Outcome::Intact)), "a missing {kind} was not detected");
        }
    }
}

/// Restores old copies of whole files, and of single blocks and sectors. An old vote, manifest or newest segment can be
/// intact and self-consistent, in which case its contents must be correct. Everything else must be detected.
#[test]
fn old_copies_of_files_and_blocks_are_detected_or_correct() {
    for scenario in scenarios() {
        let mut cases = Vec::new();
        for (age, past) in scenario.past.iter().enumerate() {
            for (path, old) in past {
                let Some(now) = scenario.files.get(path).filter(|now| *now != old) else { continue };
                let what = format!("as it was at moment {age}");
                cases.push(Case { old: true, ..Case::new(path, what, Some(old.clone())) });
                let size_both = now.len().min(old.len());
                for size in [SECTOR_SIZE, BLOCK_SIZE] {
                    for at in (0..size_both).step_by(size) {
                        let end = (at + size).min(size_both);
                        if now[at..end] == old[at..end] {
                            continue;
                        }
                        let mut bytes = now.clone();
                        bytes[at..end].copy_from_slice(&old[at..end]);
                        let what = format!("bytes {at}..{end} as at moment {age}");
                        // A file that is one block is as old as the block.
                        let old = at == 0 && end == size_both;
                        cases.push(Case { old, ..Case::new(path, what, Some(bytes)) });
                    }
                }
            }
        }
        let search = Search::begin(5);
        let tally = check_all(&search, &scenario, &Medium::Memory, (0, cases.len()), |number| cases[number].clone());
        print("old copies of files and blocks", &scenario, &tally);
        assert!(sum(&tally, Outcome::Rejected) + sum(&tally, Outcome::Damaged) > 5, "{tally:?}");
    }
}
