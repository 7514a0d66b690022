//! Unreadable sectors, and truncations and purges next to damage.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::*;
use arqon_proto::{Batch, Offset, RaftIndex};
use arqon_storage::{CheckpointKind, Disk, FaultyDisk, Log, MemoryDisk, Options, ReadError, RealDisk, Store};
use bytes::Bytes;

const COUNT: u64 = 60;
const COMMITTED: u64 = 55;
const SIZE: usize = 700;
const ENTRY_SIZE: u64 = SIZE as u64 + 128;
/// Byte at which the batches of a segment begin.
const BATCHES_AT: u64 = DATA_AT as u64;

fn entry(index: u64) -> Batch {
    data(1 + index / 20, index, 1, SIZE, 1_000 + index)
}

fn position_at(index: u64) -> arqon_storage::LogPosition {
    position(1 + index / 20, index)
}

/// A closed log of several segments without saved indexes.
fn closed() -> MemoryDisk {
    closed_log((0..COUNT).map(entry), position_at(COMMITTED))
}

/// The segment of an entry, and the byte at which it begins there.
fn find(disk: &MemoryDisk, index: u64) -> (String, u64) {
    let path = files(disk, ".seg").into_iter().rfind(|path| segment_base(path) <= index).unwrap();
    let at = BATCHES_AT + (index - segment_base(&path)) * ENTRY_SIZE;
    (path, at)
}

fn flip(disk: &MemoryDisk, index: u64, at: u64) {
    let (path, begin) = find(disk, index);
    let mut bytes = disk.bytes(&path).unwrap();
    bytes[(begin + at) as usize] ^= 4;
    disk.set_bytes(&path, &bytes).unwrap();
}

fn flip_header(disk: &MemoryDisk, index: u64) {
    flip(disk, index, 40);
}

/// The entries of `range` that read back intact. The others must be reported as damaged.
fn readable(log: &Log, range: Range<u64>) -> Vec<u64> {
    let read = |index: &u64| match log.entries(RaftIndex(*index)..RaftIndex(index + 1), 1) {
        Ok(found) => {
            assert_eq!(caller_fields(&found[0]), caller_fields(&entry(*index)));
            true
        }
        Err(ReadError::Damaged { .. }) => false,
        Err(error) => panic!("entry {index}: {error}"),
    };
    range.filter(read).collect()
}

/// Repairs until no damage is left. A repair may find more.
fn repair_all(log: &Log) {
    let begin = Instant::now();
    while let Some(damage) = log.damaged().first() {
        let repaired = block_on(log.repair(damage, from_peer(damage, entry)));
        assert!(repaired.is_ok() || begin.elapsed() < Duration::from_secs(20), "{damage:?}: {repaired:?}");
    }
}

fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|error| matches!(error.downcast_ref(), Some(ReadError::Damaged { .. })))
}

/// A sector goes bad under an open log. Its entries are reported as damaged, all others are served, and a peer's copy
/// is written to other sectors.
#[test]
fn bad_sector_is_reported_as_damage_and_rewritten() {
    for (sectors, opened_before) in [(vec![1], true), (vec![1], false), (vec![0, 3, 4], true), (vec![1, 4], false)] {
        let memory = closed();
        let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
        let path = files(&memory, ".seg").remove(1);
        let corrupt = || {
            for sector in &sectors {
                let at = BATCHES_AT + sector * 4_096;
                disk.make_unreadable(&path, at..at + 4_096);
            }
        };
        if !opened_before {
            corrupt();
        }
        let (store, log, recovery) = open_on(Arc::new(disk.clone()), one_thread()).unwrap();
        assert_eq!(recovery.damaged.is_empty(), opened_before, "{sectors:?}");
        if opened_before {
            corrupt();
        }
        let is_touched = |index: &u64| {
            let (of, at) = find(&memory, *index);
            let overlaps =
                |sector: &u64| at < BATCHES_AT + (sector + 1) * 4_096 && at + ENTRY_SIZE > BATCHES_AT + sector * 4_096;
            of == path && sectors.iter().any(overlaps)
        };
        let lost: Vec<u64> = (0..COUNT).filter(is_touched).collect();
        assert!(lost.len() >= 5 * sectors.len() - 1, "{lost:?}");
        let read = readable(&log, 0..COUNT);
        let unread: Vec<u64> = (0..COUNT).filter(|index| !read.contains(index)).collect();
        if opened_before {
            assert_eq!(unread, lost, "{sectors:?}");
        } else {
            // With only one anchor after the damage, everything between the first and the last break is suspect.
            assert!(lost.iter().all(|index| unread.contains(index)), "{unread:?} and not {lost:?}");
            assert!(unread.iter().all(|index| (lost[0]..=lost[lost.len() - 1]).contains(index)), "{unread:?}");
        }
        repair_all(&log);
        assert_eq!(readable(&log, 0..COUNT).len() as u64, COUNT, "{sectors:?}");
        close(store, log);
        drop(disk);
        let (_store, log, recovery) = open(&memory);
        assert_eq!((recovery.damaged.len(), recovery.cut), (0, None));
        assert_eq!(readable(&log, 0..COUNT).len() as u64, COUNT, "{sectors:?}");
    }
}

/// Only the scrubber reads the sector.
#[test]
fn the_scrubber_finds_a_bad_sector() {
    let memory = closed();
    let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
    disk.make_unreadable(&files(&memory, ".seg")[1], BATCHES_AT + 8_192..BATCHES_AT + 12_288);
    let options = Options { scrub_rate_max: 1 << 30, ..one_thread() };
    let store = Store::open_on(Arc::new(disk), identity(), options).unwrap();
    let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
    let begin = Instant::now();
    while log.damaged().is_empty() {
        assert!(begin.elapsed() < Duration::from_secs(30));
        std::thread::yield_now();
    }
    repair_all(&log);
    assert_eq!(readable(&log, 0..COUNT).len() as u64, COUNT);
    close(store, log);
}

/// A segment with an unreadable header is treated as lost. For the newest segment the open fails instead, so that it is
/// retried.
#[test]
fn segment_with_an_unreadable_header_is_rewritten() {
    let memory = closed();
    let segments = files(&memory, ".seg");
    let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
    disk.make_unreadable(&segments[1], 0..4_096);
    let (store, log, recovery) = open_on(Arc::new(disk), one_thread()).unwrap();
    assert_eq!(recovery.damaged.len(), 1, "{recovery:?}");
    repair_all(&log);
    assert_eq!(readable(&log, 0..COUNT).len() as u64, COUNT);
    close(store, log);

    let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
    disk.make_unreadable(segments.last().unwrap(), 0..4_096);
    let store = Store::open_on(Arc::new(disk), identity(), one_thread()).unwrap();
    let error = store.open_log(GROUP, REPLICA).err().expect("it cannot be opened");
    assert!(matches!(error, arqon_storage::OpenError::Io { .. }), "{error}");
}

/// An unreadable page must produce an error, not kill the process. An externally truncated file behaves the same way.
#[test]
fn view_past_the_end_of_the_file_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::create(dir.path()).unwrap();
    let file = disk.create("file").unwrap();
    file.write_at(&[Bytes::from(vec![7; 64 << 10])], 0).unwrap();
    assert_eq!(file.view(8_200, 100, 1 << 20).unwrap(), vec![7; 100]);
    let other = std::fs::File::options().write(true).open(dir.path().join("file")).unwrap();
    other.set_len(4_096).unwrap();
    assert_eq!(file.view(40_000, 100, 1 << 20).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert_eq!(file.view(100, 100, 1 << 20).unwrap(), vec![7; 100]);
}

/// The log start can be set on either side of damage, known or not, without reading it.
#[test]
fn purge_next_to_damage_does_not_read_it() {
    for opened_before in [false, true] {
        for through in [19, 20] {
            let memory = closed();
            let opened = opened_before.then(|| open(&memory));
            flip_header(&memory, 20);
            let (store, log, _) = opened.unwrap_or_else(|| open(&memory));
            block_on(log.purge_through(position_at(through))).unwrap();
            assert_eq!(log.log_start(), Offset(through + 1));
            assert_eq!(readable(&log, through + 1..COUNT), (21..COUNT).collect::<Vec<_>>());
            close(store, log);
            let (_store, log, recovery) = open(&memory);
            assert_eq!((log.purged(), recovery.damaged.len() as u64), (Some(position_at(through)), 20 - through));
            repair_all(&log);
            assert_eq!(readable(&log, through + 1..COUNT), (through + 1..COUNT).collect::<Vec<_>>());
        }
    }
}

/// The chain value inside a damaged range is unknown. The purge leaves the log unchanged, and succeeds after the
/// repair.
#[test]
fn purge_inside_damage_fails_until_it_is_repaired() {
    let memory = closed();
    [20, 21].into_iter().for_each(|index| flip_header(&memory, index));
    let (store, log, recovery) = open(&memory);
    assert_eq!(recovery.damaged.len(), 1);
    let error = block_on(log.purge_through(position_at(20))).unwrap_err();
    assert!(is_damage(&error), "{error}");
    assert_eq!((log.poisoned(), log.purged()), (None, None));
    repair_all(&log);
    block_on(log.purge_through(position_at(20))).unwrap();
    assert_eq!(readable(&log, 21..COUNT), (21..COUNT).collect::<Vec<_>>());
    close(store, log);
}

/// The entry before a truncation point, or the first entry after it, is unreadable.
#[test]
fn truncation_next_to_damage_does_not_read_it() {
    for (damaged, last) in [(55, 55), (57, 56), (57, 57), (58, 55)] {
        let memory = closed();
        let (store, log, _) = open(&memory);
        flip_header(&memory, damaged);
        block_on(log.truncate_after(Some(position_at(last))))
            .unwrap_or_else(|error| panic!("{damaged} {last}: {error}"));
        assert_eq!((log.last(), log.next_offset()), (Some(position_at(last)), Offset(last + 1)));
        append_flushed(&log, (last + 1..COUNT).map(entry).collect());
        let kept: Vec<u64> = (0..COUNT).filter(|index| *index != damaged || damaged > last).collect();
        assert_eq!(readable(&log, 0..COUNT), kept, "{damaged} {last}");
        repair_all(&log);
        assert_eq!(readable(&log, 0..COUNT).len() as u64, COUNT);
        close(store, log);
        let (_store, log, recovery) = open(&memory);
        assert_eq!((recovery.damaged.len(), recovery.cut), (0, None), "{damaged} {last}");
        assert_eq!(readable(&log, 0..COUNT).len() as u64, COUNT);
    }
}

/// The last entry is damaged, and then more are appended after it.
#[test]
fn entries_appended_after_a_damaged_end_are_served() {
    let memory = closed();
    let options = Options { index_step: 64 << 10, recent_size_max: 1, ..one_thread() };
    let store = Store::open_on(Arc::new(memory.for_new_process()), identity(), options).unwrap();
    let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
    flip_header(&memory, COUNT - 1);
    assert!(readable(&log, COUNT - 1..COUNT).is_empty());
    let end = COUNT + 8;
    (COUNT..end).for_each(|index| append_flushed(&log, vec![entry(index)]));
    assert_eq!(readable(&log, 0..end), (0..end).filter(|index| *index != COUNT - 1).collect::<Vec<_>>());
    repair_all(&log);
    assert_eq!(readable(&log, 0..end).len() as u64, end);
    close(store, log);
}

/// The log start comes after damage, with no saved index point between them.
#[test]
fn damage_before_the_log_start_does_not_affect_reads() {
    let memory = MemoryDisk::new();
    let large = Options {
        segment_size_first: 256 << 10,
        segment_size_max: 256 << 10,
        index_step: 4 << 10,
        recent_size_max: 1,
        ..one_thread()
    };
    let open = || {
        let store = Store::open_on(Arc::new(memory.for_new_process()), identity(), large.clone()).unwrap();
        let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
        (store, log)
    };
    let (store, log) = open();
    let end = 700;
    append_flushed(&log, (0..end).map(entry).collect());
    log.save_committed(position_at(end - 1));
    // The preceding index point is several entries away.
    block_on(log.purge_through(position_at(12))).unwrap();
    close(store, log);
    assert!(!files(&memory, ".idx").is_empty());
    flip_header(&memory, 12);
    let (store, log) = open();
    assert_eq!(log.damaged(), []);
    assert_eq!(readable(&log, 13..end), (13..end).collect::<Vec<_>>());
    close(store, log);
}

/// An unusable file stands in for a lost segment, and then the log drops all of that segment's entries.
#[test]
fn lost_files_are_removed_with_their_entries() {
    for resets in [false, true] {
        let memory = closed();
        let lost = files(&memory, ".seg").remove(1);
        let garbage = vec![1; 20_000];
        memory.set_bytes(&lost, &garbage).unwrap();
        let (store, log, recovery) = open(&memory);
        assert_eq!(recovery.damaged.len(), 1);
        let through = if resets { position(9, 200) } else { position_at(COMMITTED) };
        if resets {
            block_on(log.reset(through, Offset(300))).unwrap();
        } else {
            block_on(log.purge_through(through)).unwrap();
        }
        assert!(!files(&memory, ".seg").contains(&lost), "the file was not removed");
        close(store, log);
        // As after a crash before it was removed.
        let file = memory.create(&lost).unwrap();
        file.write_at(&[Bytes::from(garbage)], 0).unwrap();
        file.sync().unwrap();
        memory.sync_dir(&log_dir()).unwrap();
        let (store, log, _) = open(&memory);
        assert_eq!(log.purged(), Some(through));
        assert!(!files(&memory, ".seg").contains(&lost), "it came back");
        close(store, log);
    }
}

/// The caller then falls back to an older checkpoint, instead of waiting for the device to recover.
#[test]
fn a_checkpoint_that_cannot_be_read_is_damaged() {
    let memory = MemoryDisk::new();
    let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
    let (store, log, _) = open_on(Arc::new(disk.clone()), one_thread()).unwrap();
    append_many(&log, 1, 5, SIZE);
    for index in [2, 4] {
        let state = Bytes::from(format!("the state at {index}"));
        block_on(log.save_checkpoint(CheckpointKind::Newest, position(1, index), state)).unwrap();
    }
    let newest = files(&memory, "").into_iter().rfind(|path| path.contains("checkpoint")).unwrap();
    disk.make_unreadable(&newest, 0..4_096);
    let load = |index| log.load_checkpoint(CheckpointKind::Newest, position(1, index));
    assert_eq!(load(4).unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(load(2).unwrap(), "the state at 2");
    close(store, log);
}
