//! Recycling of purged segment files.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::support::*;
use arqon_proto::{Batch, BatchKind, GroupId, Header, Offset, RaftIndex, ReplicaId, Term};
use arqon_storage::{
    Backend, BatchInspection, Disk, DiskSpace, Eraser, FaultyDisk, Log, MemoryDisk, Operation, Options, SpaceState,
    Store, inspect_on,
};

const SEGMENT_SIZE: u64 = 32 << 10;
const TIMEOUT: Duration = Duration::from_secs(30);
const BLOCK_SIZE: u64 = 4_096;
const HEADER_SIZE: usize = 128;

/// All segments have the full size, so all can be recycled.
fn options() -> Options {
    Options { segment_size_first: SEGMENT_SIZE, ..small_options() }
}

/// All disks and backends.
fn fixtures() -> Vec<Fixture> {
    let mut all = Fixture::all();
    all.iter_mut().for_each(|fixture| fixture.options.segment_size_first = SEGMENT_SIZE);
    all
}

fn open_on(disk: &MemoryDisk) -> (Store, Log) {
    let (store, log, _) = crate::support::open_on(Arc::new(disk.for_new_process()), options()).unwrap();
    (store, log)
}

/// Repeats `work` while `condition` holds, up to a timeout.
fn repeat_while(mut condition: impl FnMut() -> bool, mut work: impl FnMut()) {
    let begin = Instant::now();
    while condition() {
        assert!(begin.elapsed() < TIMEOUT, "timed out");
        work();
    }
}

fn recycled_count(store: &Store) -> u64 {
    store.metrics().recycled_count.load(Ordering::Relaxed)
}

fn pool_size(store: &Store) -> u64 {
    store.metrics().pool_size.load(Ordering::Relaxed)
}

/// Purges all full segments.
fn purge(log: &Log) {
    if let Some(boundary) = log.last_segment_boundary(RaftIndex(next_index(log))) {
        block_on(log.purge_through(boundary)).unwrap();
    }
}

/// Appends and purges until the pool holds `count` files. A file whose index is being saved is removed instead, so the
/// number of rounds varies.
fn fill_pool(store: &Store, log: &Log, count: u64) {
    let is_short = || pool_size(store) < count * SEGMENT_SIZE;
    repeat_while(is_short, || {
        append_many(log, 1, 60, 900);
        purge(log);
    });
}

fn first_index(log: &Log) -> u64 {
    log.purged().map_or(0, |purged| purged.index.0 + 1)
}

/// Path of the newest segment, and the byte after its last batch.
fn tail_of(disk: &dyn Disk) -> (String, u64) {
    let inspection = inspect_on(disk).unwrap();
    let segment = inspection.logs[0].segments.last().unwrap();
    let mut end = DATA_AT as u64;
    for batch in segment.batches() {
        if let BatchInspection::Whole { at, batch } = batch {
            end = at + batch.header.batch_size() as u64;
        }
    }
    (segment.path.clone(), end)
}

/// A log with size-based retention keeps recycling its files. Wherever the last entry ends within its block, recovery
/// finds that end and no torn tail.
#[test]
fn recovery_finds_the_log_end_in_recycled_files() {
    for fixture in fixtures() {
        // The first sizes end an entry at a block's end and right before it.
        for size in
            [BLOCK_SIZE as usize - HEADER_SIZE, BLOCK_SIZE as usize - HEADER_SIZE - 64, 1_024 - HEADER_SIZE, 700]
        {
            let (store, log, _) = fixture.open();
            fill_pool(&store, &log, 2);
            let before = recycled_count(&store);
            repeat_while(|| recycled_count(&store) < before + 2, || append_many(&log, 1, 1, size));
            append_many(&log, 1, 1, size);
            let kept = read_entries(&log, first_index(&log), 10_000);
            let last = log.last();
            drop((log, store));
            let (store, log, recovery) = fixture.open();
            assert_eq!((recovery.cut, log.last()), (None, last), "entries of {size} bytes");
            assert_eq!(read_entries(&log, first_index(&log), 10_000), kept);
            // Appends continue in that file, and survive another restart.
            append_many(&log, 1, 3, size);
            block_on(store.close());
            drop(log);
            let (_store, log, recovery) = fixture.open();
            assert_eq!((recovery.cut, next_index(&log)), (None, last.unwrap().index.0 + 4), "entries of {size} bytes");
        }
    }
}

/// A slow consumer still holds bytes of a segment that retention purges.
#[test]
fn bytes_held_by_a_reader_never_change() {
    for fixture in fixtures() {
        let (store, log, _) = fixture.open();
        append_many(&log, 1, 100, 900);
        // One entry at a time: larger reads are copies.
        let read = |index: u64| log.entries(RaftIndex(index)..RaftIndex(index + 1), 1).unwrap().remove(0);
        let held: Vec<Batch> = (0..20).map(read).collect();
        let copies: Vec<Vec<u8>> = held.iter().map(|batch| batch.records.to_vec()).collect();
        purge(&log);
        // Append more than the pool can hold, so that every pooled file is reused.
        append_many(&log, 1, 200, 900);
        assert!(recycled_count(&store) > 0);
        for (batch, copy) in held.iter().zip(&copies) {
            assert_eq!(batch.records, *copy, "entry {}", batch.header.index);
        }
    }
}

#[test]
fn a_file_that_is_mapped_or_of_an_earlier_run_is_removed() {
    let fixture = Fixture { options: options(), ..Fixture::real(Backend::Plain) };
    let (store, log, _) = fixture.open();
    append_many(&log, 1, 60, 900);
    let held = read_entries(&log, 0, 1);
    purge(&log);
    assert_eq!(pool_size(&store), 0, "all files are still mapped");
    drop(held);
    fill_pool(&store, &log, 1);
    append_many(&log, 1, 60, 900);
    drop((log, store));

    let (store, log, _) = fixture.open();
    purge(&log);
    assert_eq!(pool_size(&store), 0, "the state of the blocks is unknown");
    fill_pool(&store, &log, 1);
}

/// A whole segment is truncated, so its successor starts at the same entry and continues the same chain. If the old
/// file were reused, its truncated entries would look valid.
#[test]
fn truncated_segment_is_never_recycled() {
    let disk = MemoryDisk::new();
    let (store, log) = open_on(&disk);
    append_many(&log, 1, 70, 900);
    let boundary = log.last_segment_boundary(RaftIndex(40)).unwrap();
    block_on(log.truncate_from(boundary.index.next())).unwrap();
    assert_eq!(pool_size(&store), 0, "truncated whole");

    block_on(log.truncate_from(RaftIndex(10))).unwrap();
    append_many(&log, 2, 25, 900);
    block_on(log.purge_through(position(1, 9))).unwrap();
    assert_eq!(pool_size(&store), 0, "truncated in part, and purged later");
    assert_eq!(recycled_count(&store), 0);
}

/// A batch that is valid except for its chain value, like a stale batch at exactly this position.
fn forged(index: u64, offset: u64, term: u64, chain: u64) -> Vec<u8> {
    let batch = data(term, index, 1, 900, 1_000 + index);
    let header = Header { base_offset: Offset(offset), chain, term: Term(term), ..batch.header };
    [header.encode().as_slice(), &batch.records].concat()
}

/// The last write to a recycled file is torn. After the last intact entry lies a stale one with the same group, term,
/// index and offset, and valid checksums.
#[test]
fn stale_batch_at_the_same_position_is_rejected() {
    for seed in 0..64 {
        let disk = MemoryDisk::new();
        let (store, log) = open_on(&disk);
        fill_pool(&store, &log, 1);
        let before = recycled_count(&store);
        repeat_while(|| recycled_count(&store) == before, || append_many(&log, 1, 1, 900));
        append_many(&log, 1, seed % 5, 900);
        let kept = read_entries(&log, first_index(&log), 10_000);
        let next = next_index(&log);
        let offset = log.next_offset().0;
        let term = 1;
        let last_chain = Header::chain_value(&kept.last().unwrap().header.encode());
        block_on(store.close());
        drop(log);
        let (path, end) = tail_of(&disk);
        let mut bytes = disk.bytes(&path).unwrap();
        let chain = if seed < 32 { last_chain ^ (1 << seed) } else { seed };
        let old = [forged(next, offset, term, chain), forged(next + 1, offset + 1, term, chain)].concat();
        let at = usize::try_from(end).unwrap();
        bytes[at..at + old.len()].copy_from_slice(&old);
        disk.set_bytes(&path, &bytes).unwrap();

        let inspection = inspect_on(&disk).unwrap();
        let check = inspection.logs[0].check(|_, _| ControlFlow::Continue(()));
        assert!(check.faults.iter().all(|fault| !fault.is_damage), "{:?}", check.faults);
        let (_store, log) = open_on(&disk);
        assert_eq!(next_index(&log), next, "chain {chain:x}");
        assert_eq!(read_entries(&log, first_index(&log), 10_000), kept);
        assert!(log.damaged().is_empty());
        append_many(&log, 2, 3, 900);
    }
}

/// Positive control: with the right chain value, the same batch is accepted.
#[test]
fn batch_that_continues_the_chain_is_accepted() {
    let disk = MemoryDisk::new();
    let (store, log) = open_on(&disk);
    append_many(&log, 1, 3, 900);
    let chain = Header::chain_value(&read_entries(&log, 0, 10_000).last().unwrap().header.encode());
    block_on(store.close());
    drop(log);
    let (path, end) = tail_of(&disk);
    let mut bytes = disk.bytes(&path).unwrap();
    let record = forged(3, 3, 1, chain);
    let at = usize::try_from(end).unwrap();
    bytes.resize(bytes.len().max(at + record.len()), 0);
    bytes[at..at + record.len()].copy_from_slice(&record);
    disk.set_bytes(&path, &bytes).unwrap();
    let (_store, log) = open_on(&disk);
    assert_eq!(next_index(&log), 4);
}

/// The log rolls into a recycled file, and power is cut or the disk fails before or during the header write. The log
/// ends where it did before, and the file is either gone or intact.
#[test]
fn interrupted_roll_into_a_recycled_file_leaves_the_log_unchanged() {
    for operation in [Operation::Write, Operation::Sync, Operation::Name, Operation::SyncDir] {
        for (skip, seed) in (0..6).flat_map(|skip| (0..8).map(move |seed| (skip, seed))) {
            let memory = MemoryDisk::new();
            let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
            let store = Store::open_on(Arc::new(disk.clone()), identity(), options()).unwrap();
            let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
            fill_pool(&store, &log, 1);
            // Fill the segment up to the last entry that fits.
            let pool = pool_size(&store);
            let has_room = || pool_size(&store) == pool && tail_of(&memory).1 + 1_028 <= SEGMENT_SIZE;
            repeat_while(has_room, || append_many(&log, 1, 1, 900));
            let acknowledged = next_index(&log);
            let kept = read_entries(&log, first_index(&log), 10_000);
            disk.fail(operation, skip, ErrorKind::Other);
            let result = try_append(&log, vec![data(1, acknowledged, 1, 900, 5_000)]);
            drop((log, store));
            let (_store, log) = open_on(&memory.cut(seed));
            let found = read_entries(&log, first_index(&log), 10_000);
            assert_eq!(found[..kept.len()], kept, "{operation:?} {skip} {seed}");
            assert!(found.len() <= kept.len() + 1);
            assert!(result.is_err() || found.len() == kept.len() + 1, "{operation:?} {skip} {seed}");
        }
    }
}

#[test]
fn files_are_shared_only_between_logs_of_one_owner() {
    let disk = MemoryDisk::new();
    let (store, log) = open_on(&disk);
    let open = |group: u64| store.open_log(GroupId(group), ReplicaId(1)).unwrap().0;
    let same = open(20);
    let other = open(21);
    let unowned = open(22);
    log.set_owner("alpha");
    same.set_owner("alpha");
    other.set_owner("beta");
    fill_pool(&store, &log, 2);
    let before = recycled_count(&store);
    append_many(&other, 1, 1, 900);
    append_many(&unowned, 1, 1, 900);
    assert_eq!(recycled_count(&store), before, "files are not shared between owners");
    append_many(&same, 1, 1, 900);
    assert_eq!(recycled_count(&store), before + 1);
    assert_eq!(read_entries(&same, 0, 10_000).len(), 1);

    // A log that is deleted leaves nothing.
    let size = pool_size(&store);
    append_many(&same, 1, 60, 900);
    let size = size.min(pool_size(&store));
    store.delete_log(GroupId(20), ReplicaId(1)).unwrap();
    assert_eq!(pool_size(&store), size);
    fill_pool(&store, &unowned, 1);
    let with_its_own = pool_size(&store);
    drop(unowned);
    store.delete_log(GroupId(22), ReplicaId(1)).unwrap();
    assert!(pool_size(&store) < with_its_own, "the deleted log's pooled files are removed");
}

#[test]
fn startup_empties_the_pool_and_inspection_ignores_it() {
    let disk = MemoryDisk::new();
    let (store, log) = open_on(&disk);
    fill_pool(&store, &log, 2);
    block_on(store.close());
    drop(log);
    assert!(disk.list("pool").unwrap().len() >= 2);
    let inspection = inspect_on(&disk).unwrap();
    assert_eq!(inspection.logs.len(), 1);
    let check = inspection.logs[0].check(|_, _| ControlFlow::Continue(()));
    assert!(check.faults.is_empty() && inspection.logs[0].damage.is_empty(), "{:?}", check.faults);
    let (store, _log) = open_on(&disk);
    assert_eq!((disk.list("pool").unwrap(), pool_size(&store)), (Vec::new(), 0));
}

#[test]
fn pool_is_emptied_before_low_space_rejects_writes() {
    let memory = MemoryDisk::new();
    let disk = FaultyDisk::new(Arc::new(memory.for_new_process()));
    let options = Options { reserve_size_max: 1 << 20, reserve_percent_max: 10, ..options() };
    let total_size = 100 << 20;
    disk.set_space(Some(DiskSpace { free_size: total_size, total_size }));
    let store = Store::open_on(Arc::new(disk.clone()), identity(), options).unwrap();
    let (log, _) = store.open_log(GROUP, REPLICA).unwrap();
    fill_pool(&store, &log, 2);
    // More than the reserve is free, less than twice as much.
    disk.set_space(Some(DiskSpace { free_size: (2 << 20) - 1, total_size }));
    repeat_while(|| pool_size(&store) > 0, std::thread::yield_now);
    assert_eq!(store.space().state, SpaceState::Enough);
    repeat_while(|| !memory.list("pool").unwrap().is_empty(), std::thread::yield_now);
    append_many(&log, 1, 60, 900);
    purge(&log);
    assert_eq!(pool_size(&store), 0, "no files are pooled while space is short");
}

#[test]
fn control_entries_work_in_recycled_files() {
    let disk = MemoryDisk::new();
    let (store, log) = open_on(&disk);
    fill_pool(&store, &log, 1);
    let before = recycled_count(&store);
    let start = next_index(&log);
    repeat_while(
        || recycled_count(&store) == before,
        || append_flushed(&log, vec![control(1, next_index(&log), &"control ".repeat(100))]),
    );
    drop((log, store));
    let (_store, log) = open_on(&disk);
    let entries = read_entries(&log, start, 10_000);
    assert!(entries.iter().all(|batch| batch.header.kind == BatchKind::Control));
    assert_eq!(read_data(&log, log.log_start().0, 10_000).last().unwrap().header.index.0, start - 1);
}

/// The lowest index whose payload is in any of the log's files.
fn oldest_payload(disk: &dyn Disk) -> Option<u64> {
    let inspection = inspect_on(disk).unwrap();
    let oldest = inspection.logs[0].segments.iter().filter_map(|segment| {
        let mut bytes = vec![0; SEGMENT_SIZE as usize];
        disk.open(&segment.path).unwrap().read_at(&mut bytes, 0).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        text.split("entry 1-").skip(1).filter_map(|rest| rest.strip_suffix(' ')?.parse::<u64>().ok()).min()
    });
    oldest.min()
}

#[test]
fn purged_entries_and_stale_tails_are_erased() {
    for fixture in fixtures() {
        for restarts in [false, true] {
            let (mut store, mut log, _) = fixture.open();
            fill_pool(&store, &log, 2);
            let before = recycled_count(&store);
            repeat_while(|| recycled_count(&store) == before, || append_many(&log, 1, 1, 900));
            append_many(&log, 1, 2, 200);
            let first = next_index(&log) - 1;
            block_on(log.purge_through(position(1, first - 1))).unwrap();
            if restarts {
                close(store, log);
                (store, log, _) = fixture.open();
            }
            let mut eraser = Eraser::new(log.clone());
            block_on(eraser.round(true)).unwrap();
            assert!(oldest_payload(&*fixture.disk()).unwrap() < first - 2, "the file has a stale tail");
            block_on(eraser.round(false)).unwrap();
            assert_eq!(oldest_payload(&*fixture.disk()), Some(first - 2));
            block_on(eraser.round(true)).unwrap();
            // This entry shares its block with the erased ones.
            append_many(&log, 1, 1, 200);
            assert_eq!(oldest_payload(&*fixture.disk()), Some(first));
            drop(eraser);
            close(store, log);
            let check = inspect_on(&*fixture.disk()).unwrap().logs[0].check(|_, _| ControlFlow::Continue(()));
            let (_store, log, recovery) = fixture.open();
            assert_eq!((check.faults, recovery.cut, recovery.damaged), (vec![], None, vec![]));
            assert_eq!(read_entries(&log, first, 10_000).len(), 2);
        }
    }
}

#[test]
fn erasing_passes_a_damaged_header_and_leaves_held_batches_intact() {
    for fixture in fixtures() {
        let (store, log, _) = fixture.open();
        append_many(&log, 1, 2, 200);
        let (path, damaged_at) = tail_of(&*fixture.disk());
        append_many(&log, 1, 4, 200);
        log.save_committed(position(1, 5));
        close(store, log);
        // After a restart, reads come from the file.
        let (store, log, _) = fixture.open();
        let held = read_entries(&log, 0, 10_000);
        let held = held.into_iter().next().unwrap();
        block_on(log.purge_through(position(1, 3))).unwrap();
        let file = fixture.disk().open(&path).unwrap();
        file.write_at(&[vec![0xff_u8; 8].into()], damaged_at + 32).unwrap();
        file.sync().unwrap();
        let mut eraser = Eraser::new(log.clone());
        block_on(eraser.round(true)).unwrap();
        block_on(eraser.round(true)).unwrap();
        held.check_crcs().unwrap();
        append_many(&log, 1, 1, 200);
        assert_eq!(oldest_payload(&*fixture.disk()), Some(4));
        drop((eraser, file, held));
        close(store, log);
        let (_store, log, recovery) = fixture.open();
        assert_eq!((recovery.cut, recovery.damaged), (None, vec![]));
        assert_eq!(read_entries(&log, 4, 10_000).len(), 3);
    }
}

#[test]
fn a_failed_round_of_erasing_is_counted() {
    for fixture in fixtures() {
        let (store, log, _) = fixture.open();
        append_many(&log, 1, 2, 200);
        let (path, damaged_at) = tail_of(&*fixture.disk());
        append_many(&log, 1, 3, 200);
        let (_, damaged_end) = tail_of(&*fixture.disk());
        append_many(&log, 1, 1, 200);
        log.save_committed(position(1, 5));
        close(store, log);
        let (store, log, _) = fixture.open();
        block_on(log.purge_through(position(1, 2))).unwrap();
        // The damage covers both purged and retained entries.
        let file = fixture.disk().open(&path).unwrap();
        file.write_at(&[vec![0xff_u8; (damaged_end - damaged_at) as usize].into()], damaged_at).unwrap();
        file.sync().unwrap();
        let mut eraser = Eraser::new(log);
        block_on(eraser.round(true)).unwrap();
        block_on(eraser.round(true)).unwrap_err();
        assert_eq!(store.metrics().erase_failure_count.load(std::sync::atomic::Ordering::Relaxed), 1);
    }
}
