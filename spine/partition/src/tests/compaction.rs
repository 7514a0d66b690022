//! Compacted partitions keep the last record of each key, through trims, restarts and backups.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use arqon_proto::{
    BatchBuilder, Compression, Offset, Record, TOMBSTONE_EXTENSION,
    wire::{self, ErrorCode, list_offsets::At, read_backup_request::Step},
};
use arqon_spine_core::state::CompactedView;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::time::timeout;

use super::cluster::{Cluster, TABLE, TIMEOUT, batch_of, code, drain, facts, payloads, produce_to, topic};
use crate::{Partition, TrimBefore};

/// Writes one batch. `None` is a tombstone.
async fn put(table: &Partition, values: &[(u8, Option<&str>)]) {
    let mut builder = BatchBuilder::new();
    for (key, value) in values {
        let extension = if value.is_none() { TOMBSTONE_EXTENSION } else { &[] }.into();
        let payload = value.unwrap_or_default().to_owned().into();
        builder.push(&Record { key: vec![*key].into(), payload, extension, ..Default::default() }).unwrap();
    }
    table.produce(produce_to(TABLE), builder.build(Compression::Lz4, None)).await.unwrap();
}

/// Runs a pass, and returns the offsets that remain.
pub(super) async fn compact(table: &Partition) -> Vec<u64> {
    let mut progress = wire::CompactTopicResponse::default();
    while !progress.done {
        progress = table.compact(&wire::CompactRequest { group: 0, ticket: progress.ticket }).await.unwrap();
    }
    assert_eq!(progress.held_by, "");
    let fetch = wire::Fetch { offset: table.log_start().0, accepts_gaps: true, ..Default::default() };
    payloads(&table.fetch(fetch).await.unwrap().1).into_iter().map(|(offset, _)| offset).collect()
}

async fn wait_until(table: &Partition, is_reached: impl Fn(CompactedView) -> bool) {
    let mut readable = table.group().readable();
    while !is_reached(table.replica().compacted().unwrap()) {
        timeout(TIMEOUT, readable.changed()).await.expect("the state is reached in time").unwrap();
    }
}

pub(super) async fn trim_to_cut(cluster: &Cluster, table: &Partition) {
    cluster.shared.now_ms.fetch_add(60_001, Relaxed);
    wait_until(table, |view| view.trimmed_for == view.base.index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_keep_the_last_value_of_each_key_at_its_offset() {
    let mut cluster = Cluster::start(1).await;
    let mut random = StdRng::seed_from_u64(1);
    let mut model = BTreeMap::new();
    let mut offsets = 0..;
    for _ in 0..3 {
        let table = cluster.leader(TABLE).await;
        for _ in 0..20 {
            let values = [(); 10].map(|()| (random.next_u32() as u8, random.next_u64().to_string().repeat(300)));
            put(&table, &values.each_ref().map(|(key, value)| (*key, Some(value.as_str())))).await;
            model.extend(values.map(|(key, value)| (key, (offsets.next().unwrap(), value))));
        }
        compact(&table).await;
        trim_to_cut(&cluster, &table).await;
        assert_eq!(table.replica().log_start().0, offsets.start);
        assert!(table.replica().compacted().unwrap().base.parts.len() > 1);
        drop(table);
        cluster.restart().await;
        let mut expected: Vec<_> = model.values().cloned().collect();
        expected.sort();
        assert!(payloads(&drain(&cluster.leader(TABLE).await).await) == expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tombstone_stays_for_its_retention_and_while_it_is_the_last_record() {
    let cluster = Cluster::start(1).await;
    let table = cluster.leader(TABLE).await;
    put(&table, &[(1, Some("a")), (2, Some("")), (1, None), (3, None)]).await;
    cluster.shared.now_ms.fetch_add(700_000, Relaxed);
    assert_eq!(compact(&table).await, [1, 2, 3]);
    cluster.shared.now_ms.fetch_add(599_000, Relaxed);
    assert_eq!(compact(&table).await, [1, 2, 3]);
    cluster.shared.now_ms.fetch_add(1_000, Relaxed);
    assert_eq!(compact(&table).await, [1, 3]);
    put(&table, &[(4, Some("b"))]).await;
    cluster.shared.now_ms.fetch_add(3_600_000, Relaxed);
    wait_until(&table, |view| view.end() == 5).await;
    assert_eq!(payloads(&drain(&table).await), [(1, String::new()), (4, "b".to_owned())]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn times_trims_and_age_limits_apply_inside_the_base() {
    let cluster = Cluster::start(1).await;
    let table = cluster.leader(TABLE).await;
    put(&table, &[(1, Some("a")), (2, Some("b")), (3, Some("c"))]).await;
    let earlier_ms = cluster.shared.now_ms.fetch_add(10_000, Relaxed);
    put(&table, &[(3, Some("d")), (3, Some("e"))]).await;
    assert_eq!(compact(&table).await, [0, 1, 4]);
    let at = Some(At::TimeMs(earlier_ms + 1));
    assert_eq!(table.list_offsets(wire::ListOffsets { at, ..Default::default() }).await.unwrap().offset, 4);
    assert_eq!(table.trim(TrimBefore::Offset(Offset(1)), false).await.unwrap(), Offset(1));
    assert_eq!(
        code(table.fetch(wire::Fetch { accepts_gaps: true, ..Default::default() }).await),
        ErrorCode::OffsetOutOfRange
    );
    assert_eq!(compact(&table).await, [1, 4]);
    table.configure(&facts(wire::TopicConfig { retention_ms: 100, ..topic(TABLE) }));
    wait_until(&table, |view| view.start == 4).await;
    assert_eq!(compact(&table).await, [4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_without_keys_and_older_readers_are_refused() {
    let cluster = Cluster::start(1).await;
    let table = cluster.leader(TABLE).await;
    assert_eq!(table.produce(produce_to(TABLE), batch_of(["a".to_owned()], None)).await.unwrap_err().field, "key");
    assert_eq!(table.fetch(wire::Fetch::default()).await.unwrap_err().field, "accepts_gaps");
}

/// A new leader does not know of a running backup, and trims the base that the backup's checkpoint names.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_fails_if_the_log_was_trimmed_for_a_later_base() {
    let cluster = Cluster::start(1).await;
    let table = cluster.leader(TABLE).await;
    put(&table, &[(1, Some("a"))]).await;
    compact(&table).await;
    trim_to_cut(&cluster, &table).await;
    let installed = table.replica().compacted().unwrap().base.index;
    for (needed_index, is_accepted) in [(None, false), (Some(installed), false), (Some(installed + 1), true)] {
        let step = Some(Step::Entries(wire::EntryRange { first: 0, last: installed }));
        assert_eq!(table.back_up(&wire::ReadBackupRequest { group: 0, step, needed_index }).await.is_ok(), is_accepted);
    }
}

/// Writes 200 keys with values that do not compress.
async fn put_all(table: &Partition, random: &mut StdRng) {
    for key in 0..200 {
        put(table, &[(key, Some(&String::from_iter((0..500).map(|_| format!("{:016x}", random.next_u64())))))]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_pass_continues_with_its_parts_and_its_cut() {
    let mut cluster = Cluster::start(1).await;
    let mut random = StdRng::seed_from_u64(1);
    let table = cluster.leader(TABLE).await;
    put_all(&table, &mut random).await;
    put_all(&table, &mut random).await;
    // This keeps the pass from ending.
    cluster.shared.is_unconfirmed.store(true, Relaxed);
    let written = || table.replica().machine.lock().state.pending_parts().to_vec();
    tokio::select! {
        _ = compact(&table) => panic!("the pass has ended without a confirmation"),
        () = wait_until(&table, |_| written().len() >= 2) => {}
    }
    let parts = written();
    put(&table, &[(0, None)]).await;
    drop(table);
    cluster.restart().await;
    cluster.shared.is_unconfirmed.store(false, Relaxed);
    let table = cluster.leader(TABLE).await;
    wait_until(&table, |view| view.end() > 0).await;
    let view = table.replica().compacted().unwrap();
    assert!(view.end() == 400 && view.base.parts.starts_with(&parts), "{view:?}");
    assert!(payloads(&drain(&table).await).iter().map(|(offset, _)| *offset).eq(200..=400));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_wait_for_a_pass_when_it_needs_the_free_space_but_tombstones_do_not() {
    let cluster = Cluster::start(1).await;
    let mut random = StdRng::seed_from_u64(1);
    let table = cluster.leader(TABLE).await;
    put_all(&table, &mut random).await;
    put_all(&table, &mut random).await;
    // More than the live data, and less than the log.
    cluster.shared.disk_headroom.store(2_400_000, Relaxed);
    let wait_for_backpressure = async |is_wanted: bool| {
        let is_reached = async || table.parts.size_limits.disk_rejection().is_some() == is_wanted;
        timeout(TIMEOUT, async {
            while !is_reached().await {
                tokio::task::yield_now().await;
            }
        })
        .await
        .unwrap();
    };
    wait_for_backpressure(true).await;
    let refusal = table.parts.size_limits.disk_rejection().unwrap().message;
    assert!(refusal.contains("next compaction pass needs") && refusal.contains("tombstones"), "{refusal}");
    put(&table, &[(0, None)]).await;
    // Far less than the usual grace period.
    cluster.shared.now_ms.fetch_add(2_000, Relaxed);
    wait_for_backpressure(false).await;
    put(&table, &[(1, Some("a"))]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pass_needs_only_the_space_of_its_survivors() {
    let cluster = Cluster::start(1).await;
    let table = cluster.leader(TABLE).await;
    put_all(&table, &mut StdRng::seed_from_u64(1)).await;
    put(&table, &Vec::from_iter((1..200).map(|key| (key, None)))).await;
    let reserve_size = table.replica().group.log().store_space().reserve_size;
    cluster.shared.disk_headroom.store(100_000 - (reserve_size / 2) as i64, Relaxed);
    compact(&table).await;
    assert_eq!(table.replica().compacted().unwrap().status().record_count, 200);
}
