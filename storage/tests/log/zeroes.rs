//! Zeroes over several batches of a full segment, which recovery skips because of the saved index.
//!
//! A range of a file, starting inside a batch's records, reads as zeroes, and the node starts. The log opens without
//! reading it. The first reader to reach it must get damage that is also listed, since only listed damage is repaired.
//! In production that reader is openraft, which looks for term boundaries.

use std::sync::Arc;

use crate::support::*;
use arqon_proto::{Batch, Offset, RaftIndex};
use arqon_storage::{Log, LogPosition, MemoryDisk, Options, ReadError, Recovery, Store};

const COUNT: u64 = 300;
const SIZE: usize = 700;
const ENTRY_SIZE: usize = SIZE + 128;
const ENTRIES_PER_TERM: u64 = 13;

/// Points of the index are some entries apart.
fn options() -> Options {
    Options {
        segment_size_first: 96 << 10,
        segment_size_max: 96 << 10,
        index_step: 4 << 10,
        recent_size_max: 1,
        ..one_thread()
    }
}

fn open(disk: &MemoryDisk) -> (Store, Log, Recovery) {
    open_on(Arc::new(disk.for_new_process()), options()).unwrap()
}

fn term(index: u64) -> u64 {
    1 + index / ENTRIES_PER_TERM
}

fn entry(index: u64) -> Batch {
    data(term(index), index, 1, SIZE, 1_000 + index)
}

fn term_ends() -> Vec<LogPosition> {
    let ends = (0..COUNT).filter(|index| index + 1 == COUNT || term(*index) != term(index + 1));
    ends.map(|index| position(term(index), index)).collect()
}

fn closed() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let (store, log, _) = open(&disk);
    append_flushed(&log, (0..COUNT).map(entry).collect());
    log.save_committed(position(term(COUNT - 1), COUNT - 1));
    close(store, log);
    disk
}

type Reader = fn(&Log, u64) -> Result<(), ReadError>;

/// The different ways to reach an entry.
const READERS: [Reader; 4] = [
    |log, _| {
        let found = log.term_ends(RaftIndex(0)..=RaftIndex(COUNT - 1))?;
        assert_eq!(found, term_ends());
        Ok(())
    },
    |log, index| {
        let found = log.entries(RaftIndex(index)..RaftIndex(index + 1), 1)?;
        assert_eq!(caller_fields(&found[0]), caller_fields(&entry(index)));
        Ok(())
    },
    |log, index| {
        let found = log.read_data(Offset(index), RaftIndex(COUNT), 1)?;
        assert_eq!(caller_fields(&found[0]), caller_fields(&entry(index)));
        Ok(())
    },
    |log, index| {
        assert_eq!(log.offset_at_time(1_000 + index, RaftIndex(COUNT - 1))?, Offset(index));
        Ok(())
    },
];

/// Repairs the damage that `read` reports, until it succeeds.
fn read_repaired(log: &Log, mut read: impl FnMut() -> Result<(), ReadError>, case: &str) {
    while let Err(error) = read() {
        let ReadError::Damaged { index, .. } = &error else { panic!("{case}: {error}") };
        let listed = log.damaged().into_iter().find(|damage| (damage.first..=damage.last).contains(index));
        let damage =
            listed.unwrap_or_else(|| panic!("{case}: {error}, which is not listed for repair: {:?}", log.damaged()));
        block_on(log.repair(&damage, from_peer(&damage, entry))).unwrap_or_else(|error| panic!("{case}: {error}"));
    }
}

#[test]
fn first_reader_of_zeroed_batches_gets_repairable_damage() {
    let disk = closed();
    assert!(files(&disk, ".idx").len() >= 2, "full segments have a saved index");
    let segments = files(&disk, ".seg");
    let mut number = 0;
    for path in &segments[..2] {
        let whole = disk.bytes(path).unwrap();
        let entry_count = (segment_base(&segments[1]) - segment_base(&segments[0])) as usize;
        for (first, count) in (0..entry_count).step_by(3).flat_map(|first| [(first, 1), (first, 6), (first, 40)]) {
            // From within records, within a header, or where a batch begins.
            let at = DATA_AT + first * ENTRY_SIZE + [300, 60, 0][number / READERS.len() % 3];
            let end = (at + count * ENTRY_SIZE).min(DATA_AT + entry_count * ENTRY_SIZE);
            let mut bytes = whole.clone();
            bytes[at..end].fill(0);
            let copy = MemoryDisk::copy_of(&disk);
            copy.set_bytes(path, &bytes).unwrap();
            let (store, log, _) = open(&copy);
            let case = format!("{path} zeroed from byte {at} to {end}, reader {}", number % READERS.len());
            let last = segment_base(path) + ((end - DATA_AT - 1) / ENTRY_SIZE) as u64;
            for reader in 0..READERS.len() {
                let read = READERS[(number + reader) % READERS.len()];
                read_repaired(&log, || read(&log, last), &case);
            }
            read_repaired(&log, || try_read_entries(&log, 0, 1 << 20).map(drop), &case);
            assert_eq!(log.damaged(), [], "{case}");
            close(store, log);
            number += 1;
        }
    }
}
