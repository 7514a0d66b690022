//! Look-ups by Kafka timestamp give the same answers as reading every record.

use std::cmp::Reverse;

use arqon_proto::{Batch, BatchBuilder, BatchTimestamps, Compression, Offset, Record, wire};
use prost::Message;
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::{
    cluster::{Cluster, TABLE, produce_to},
    compaction::{compact, trim_to_cut},
};
use crate::{Partition, SearchPermits, TimeTarget, TrimBefore};

/// A batch of keys with timestamps, 60 kB each.
fn batch_of(records: &[(u8, Option<i64>)]) -> Batch {
    let mut builder = BatchBuilder::new();
    for &(key, create_time_ms) in records {
        let extension = wire::RecordExtension { create_time_ms, ..Default::default() }.encode_to_vec().into();
        let payload = vec![b'x'; 60_000].into();
        builder.push(&Record { key: vec![key].into(), payload, extension, ..Default::default() }).unwrap();
    }
    builder.build(Compression::None, None)
}

/// Writes a batch. Returns the offsets of its records, and the timestamps that Kafka clients see.
async fn put(table: &Partition, records: &[(u8, Option<i64>)]) -> Vec<(u64, i64)> {
    let mut batch = batch_of(records);
    // The leader must not believe a client.
    batch.header.timestamps = BatchTimestamps::EMPTY;
    let produced = table.produce(produce_to(TABLE), batch).await.unwrap();
    (produced.base_offset..)
        .zip(records.iter().map(|(_, time_ms)| time_ms.unwrap_or(produced.time_ms as i64)))
        .collect()
}

async fn find(table: &Partition, target: TimeTarget) -> Option<(u64, i64)> {
    table.find_timestamp(target, &SearchPermits::default()).await.unwrap()
}

async fn check(table: &Partition, model: &[(u64, i64)]) {
    let highest = model.iter().copied().max_by_key(|(offset, time_ms)| (*time_ms, Reverse(*offset)));
    assert_eq!(find(table, TimeTarget::Highest).await, highest);
    for wanted_ms in model.iter().step_by(5).chain(&highest).flat_map(|(_, time_ms)| [*time_ms, time_ms + 1]) {
        let expected = model.iter().copied().find(|(_, time_ms)| *time_ms >= wanted_ms);
        assert_eq!(find(table, TimeTarget::AtOrAfter(wanted_ms)).await, expected, "at {wanted_ms}");
    }
}

/// How many of the first `end` records have been read by look-ups.
fn scanned_count(table: &Partition, end: u64) -> usize {
    let scanned = table.parts.time_search.scanned();
    scanned.bounds(0..end).filter(|(_, bound)| *bound < i64::MAX).flat_map(|(range, _)| range).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_exact_through_compaction_trims_and_restarts() {
    let mut cluster = Cluster::start(1).await;
    let mut random = StdRng::seed_from_u64(1);
    let mut model = Vec::new();
    for round in 0..3 {
        let table = cluster.leader(TABLE).await;
        check(&table, &model).await;
        for step in 0..10 {
            let earliest_ms = 100 * round + 10 * step;
            let records =
                [(); 5].map(|()| (random.next_u32() as u8 % 40, Some(earliest_ms + i64::from(random.next_u32() % 50))));
            model.extend(put(&table, &records).await);
        }
        // Compaction removes the highest timestamps.
        model.extend(put(&table, &[(99, None), (99, Some(1 << 44)), (99, Some(1 << 44)), (99, Some(1))]).await);
        check(&table, &model).await;
        let kept = compact(&table).await;
        model.retain(|(offset, _)| kept.contains(offset));
        check(&table, &model).await;
        trim_to_cut(&cluster, &table).await;
        model.drain(..3);
        table.trim(TrimBefore::Offset(Offset(model[0].0)), false).await.unwrap();
        check(&table, &model).await;
        drop(table);
        cluster.restart().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_records_stored_without_timestamps_are_scanned() {
    let mut cluster = Cluster::start(1).await;
    let table = cluster.leader(TABLE).await;
    // As a leader before format 18 stored it.
    let mut stored = batch_of(&[(200, Some(5)), (201, Some(3))]);
    stored.header.timestamps = BatchTimestamps::Unknown;
    table.group().propose(table.require_leader().unwrap(), stored).await.unwrap().await.unwrap();
    drop(table);
    cluster.restart().await;
    let table = cluster.leader(TABLE).await;
    let mut model = vec![(0, 5), (1, 3)];
    check(&table, &model).await;
    for key in 0..60 {
        model.extend(put(&table, &[(key, Some(key.into()))]).await);
    }
    drop(table);
    cluster.restart().await;
    let table = cluster.leader(TABLE).await;
    assert_eq!(find(&table, TimeTarget::AtOrAfter(60)).await, None);
    assert_eq!(scanned_count(&table, 62), 2);
    // A span has 18 of these records, so the last has 6.
    assert_eq!(find(&table, TimeTarget::Highest).await, Some((61, 59)));
    assert_eq!(scanned_count(&table, 62), 2 + 6);
    check(&table, &model).await;
}
