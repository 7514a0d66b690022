use std::{sync::Arc, time::Duration};

use arqon_proto::{
    Batch, BatchBuilder, BatchKind, Compression, Offset, RaftIndex, Record,
    wire::{ArchiveIndex, ClusterBackup, Extent, PartitionBackup},
};
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{
    Archive, BackupKey, Cache, Connector, Encoded, Error, ErrorKind, Listed, MemoryStore, ObjectStore, PutMode, Reader,
    check::{Check, Findings},
    extents, upkeep,
};

const GROUP: u64 = 7;

/// Even entries hold one record each, and odd ones none. Entry `n` is written at time `10 * n`.
fn entry(index: u64) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(&Record { payload: index.to_string().into(), ..Record::default() }).unwrap();
    let mut batch = match index % 2 {
        0 => builder.build(Compression::None, None),
        _ => Batch::internal(BatchKind::Control, Bytes::new()),
    };
    (batch.header.index, batch.header.base_offset) = (RaftIndex(index), Offset(index.div_ceil(2)));
    batch.header.time_ms = 10 * index;
    batch
}

async fn append(archive: &Archive, known: Vec<Extent>, entries: std::ops::Range<u64>) -> Vec<Extent> {
    let encoded = Encoded::new(GROUP, &entries.map(entry).collect::<Vec<_>>()).unwrap();
    archive.append(GROUP, known, &[encoded]).await.unwrap()
}

/// `count` objects of three entries each.
async fn filled(archive: &Archive, count: u64) -> ArchiveIndex {
    let mut extents = Vec::new();
    for number in 0..count {
        extents = append(archive, extents, 3 * number..3 * number + 3).await;
    }
    index_of(extents)
}

fn index_of(extents: Vec<Extent>) -> ArchiveIndex {
    let last = extents.last().unwrap().clone();
    ArchiveIndex { extents, next_index: last.last_index + 1, next_offset: last.next_offset, ..Default::default() }
}

fn partition(index: ArchiveIndex) -> PartitionBackup {
    PartitionBackup { group: GROUP, index: Some(index), ..Default::default() }
}

fn reader(archive: &Archive, index: &ArchiveIndex) -> Reader {
    Reader::new(archive.clone(), Arc::new(Cache::new(1 << 20)), Arc::new(index.clone()))
}

#[tokio::test]
async fn a_short_index_finds_every_offset_and_time_among_thousands_of_objects() {
    let archive = Archive::new(Arc::new(MemoryStore::new("memory://a")));
    let index = filled(&archive, 4_096 + 2 * 64 + 5).await;
    assert_eq!(Vec::from_iter(index.extents.iter().map(|extent| extent.level)), [2, 1, 1, 0, 0, 0, 0, 0]);
    let cache = Arc::new(Cache::new(1 << 20));
    let reader = Reader::new(archive.clone(), cache.clone(), Arc::new(index.clone()));
    for offset in 0..index.next_offset {
        assert_eq!(reader.read_data(offset, 1, true).await.unwrap(), [entry(2 * offset)]);
        assert_eq!(reader.offset_at_time(20 * offset).await.unwrap(), offset);
        assert!(cache.size() <= 1 << 20);
    }
    assert_eq!(reader.read_entries(301..303, 1 << 20).await.unwrap(), [entry(301), entry(302)]);
    assert_eq!(reader.read_data(index.next_offset, 1, true).await.unwrap_err().kind, ErrorKind::Unavailable);

    let (last, size) = reader.last_expired(|extent, _| extent.last_index < 1_000).await;
    assert_eq!(last.unwrap().last_index, 998);
    assert_eq!(size, (999..index.next_index).map(|index| entry(index).header.batch_size() as u64).sum::<u64>());
}

#[tokio::test]
async fn a_missing_or_damaged_object_is_an_error_that_names_it() {
    let store = Arc::new(MemoryStore::new("memory://a"));
    let archive = Archive::new(store.clone());
    let index = filled(&archive, 4).await;
    let name = |at: usize| extents::object_of(&index.extents[at]).name.clone();
    store.delete(&name(1)).await.unwrap();
    // Valid entries, but those of another object.
    store.put(&name(2), store.get(&name(0)).await.unwrap(), PutMode::Overwrite).await.unwrap();

    for (offset, at, kind) in [(2, 1, ErrorKind::Missing), (3, 2, ErrorKind::Damaged)] {
        let error = reader(&archive, &index).read_data(offset, 1, false).await.unwrap_err();
        assert!(error.kind == kind && error.message.contains(&format!("memory://a/{}", name(at))), "{error}");
    }
    let verified = upkeep::verify(&archive, &partition(index.clone())).await.unwrap();
    assert_eq!((verified.object_count, verified.problems.len()), (2, 2));

    let gapped = index_of(vec![index.extents[0].clone(), index.extents[3].clone()]);
    assert!(!extents::continues(&gapped.extents[..1], 3, &gapped.extents[1..]));
    assert_eq!(reader(&archive, &gapped).read_data(2, 1, false).await.unwrap_err().kind, ErrorKind::Missing);
    assert!(upkeep::verify(&archive, &partition(gapped)).await.unwrap().problems[0].message.contains("gap"));
}

#[tokio::test]
async fn a_quiet_partition_is_merged_into_few_objects_without_uploading_much() {
    let archive = Archive::new(Arc::new(MemoryStore::new("memory://a")));
    let mut known = Vec::new();
    for next in (0..2_000).step_by(2) {
        let size = (next..next + 2).map(|index| entry(index).header.batch_size() as u64).sum();
        let first = extents::first_to_merge(&known, size, 0).map_or(next, |extent| extent.first_index);
        known = append(&archive, known, first..next + 2).await;
    }
    assert!(known.len() <= 10 && extents::first_gap(&known).is_none(), "{known:?}");
    let uploaded = archive.counters().uploaded_size.load(std::sync::atomic::Ordering::Relaxed);
    assert!(uploaded < 12 * extents::size(&known), "{uploaded}");
}

/// Gives each write a later time than the one before.
struct Ticking(MemoryStore, std::sync::Mutex<Vec<String>>);

impl ObjectStore for Ticking {
    fn url(&self) -> &str {
        self.0.url()
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, mode: PutMode) -> BoxFuture<'a, Result<(), Error>> {
        self.1.lock().unwrap().push(name.to_owned());
        self.0.put(name, bytes, mode)
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        self.0.get(name)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, Error>> {
        Box::pin(async move {
            let time = |name: &str| self.1.lock().unwrap().iter().rposition(|it| it == name).unwrap() as u64;
            Ok(self.0.list(prefix).await?.into_iter().map(|it| Listed { modified_ms: time(&it.name), ..it }).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        self.0.delete(name)
    }
}

#[tokio::test]
async fn a_sweep_deletes_only_what_no_backup_can_need() {
    let store = Arc::new(Ticking(MemoryStore::new("memory://a"), Default::default()));
    let archive = Archive::new(store.clone());
    let index = filled(&archive, 66).await;
    let name = |extents: Vec<Extent>| extents::object_of(&extents[0]).name.clone();
    let abandoned = name(append(&archive, Vec::new(), 195..197).await);
    let uncommitted = name(append(&archive, Vec::new(), 198..200).await);
    let deleted_topic = archive.put_checkpoint(3, 1, Bytes::new()).await.unwrap().name;
    let new_topic = archive.put_checkpoint(9, 1, Bytes::new()).await.unwrap().name;
    let expired = archive.page(&index.extents[0]).await.unwrap()[9].clone();
    let partition = PartitionBackup { log_start: Some(extents::start_after(&expired)), ..partition(index) };
    let mut backup = ClusterBackup { next_group: 8, partitions: vec![partition.clone()], ..Default::default() };
    for number in 1..=2 {
        backup.number = number;
        archive.put_backup(&mut backup, number.to_string().into(), None, None).await.unwrap();
    }
    assert_eq!(archive.put_backup(&mut backup, "2".into(), None, None).await.unwrap_err().kind, ErrorKind::Exists);
    assert_eq!(upkeep::sweep(&archive, Duration::from_secs(60).as_millis() as u64, &|| true).await, Ok(0));
    assert!(upkeep::sweep(&archive, 0, &|| false).await.is_err());

    assert_eq!(
        upkeep::sweep(&archive, 0, &|| true).await,
        Ok(10 + 3),
        "expired objects, two others, and the old metadata"
    );
    for (name, is_kept) in [(abandoned, false), (uncommitted, true), (deleted_topic, false), (new_topic, true)] {
        assert_eq!(store.get(&name).await.is_ok(), is_kept, "{name}");
    }
    assert_eq!(archive.backups().await.unwrap().len(), 1);
    assert_eq!(archive.metadata(&archive.backup(2).await.unwrap(), None).await.unwrap(), "2");
    assert_eq!(upkeep::verify(&archive, &partition).await.unwrap().problems, []);

    (backup.number, backup.partitions[0].stale) = (3, true);
    archive.put_backup(&mut backup, "3".into(), None, None).await.unwrap();
    assert_eq!(upkeep::sweep(&archive, 0, &|| true).await, Ok(0));
    assert_eq!(archive.backups().await.unwrap().len(), 2, "the last consistent backup is kept");
}

#[tokio::test]
async fn a_restored_archive_reads_and_copies_its_source_but_cannot_claim_it() {
    let stores = MemoryStore::new("memory://original");
    let original = Archive::new(Arc::new(stores.clone()));
    original.claim(1).await.unwrap();
    let partition = partition(filled(&original, 70).await);
    assert_eq!(original.claim(2).await.unwrap_err().kind, ErrorKind::Invalid);

    let own = Archive::new(stores.open("memory://restored").unwrap());
    let restored = own.with_sources(&stores, &[original.url().to_owned()]).unwrap();
    assert_eq!(upkeep::verify(&restored, &partition).await.unwrap().object_count, 70);
    assert_eq!(upkeep::verify(&own, &partition).await.unwrap().object_count, 0);
    let backup = ClusterBackup { partitions: vec![partition.clone()], ..Default::default() };
    upkeep::copy_from_sources(&restored, &backup).await.unwrap();
    assert_eq!(upkeep::verify(&own, &partition).await.unwrap().object_count, 70);
}

#[tokio::test]
async fn encrypted_metadata_needs_its_key() {
    let archive = Archive::new(Arc::new(MemoryStore::new("memory://a")));
    let key = |text: &str| BackupKey::new(text.as_bytes()).unwrap();
    let secret = "0123456789abcdef0123456789abcdef";
    let mut backup = ClusterBackup { number: 1, ..Default::default() };
    archive.put_backup(&mut backup, "api-token".into(), Some(&key(secret)), None).await.unwrap();
    let stored = archive.get(backup.metadata.as_ref().unwrap()).await.unwrap();
    assert!(!stored.windows(9).any(|part| part == b"api-token"));
    let saved_on_windows = key(&format!("\u{feff}{secret}\r\n"));
    assert_eq!(archive.metadata(&backup, Some(&saved_on_windows)).await.unwrap(), "api-token");
    for wrong in [None, Some(&key(&secret.replace('0', "1")))] {
        assert_eq!(archive.metadata(&backup, wrong).await.unwrap_err().kind, ErrorKind::Invalid);
    }
}

/// Checks `archive`, whose replicas have the entries from `local_index` on.
async fn check(archive: &Archive, local_index: u64, suspects: &[String]) -> Findings {
    let upload_again = Box::new(move |_: u64, extent: Extent| {
        futures_util::FutureExt::boxed(async move {
            let entries = extent.first_index..extent.last_index + 1;
            entries.start >= local_index && !append(archive, Vec::new(), entries).await.is_empty()
        })
    });
    let suspects = suspects.iter().cloned().collect();
    Check { archive, retention_ms: u64::MAX, suspects, is_paced: false, upload_again }.run().await.unwrap()
}

#[tokio::test]
async fn a_check_repairs_pages_and_local_entries_and_reports_the_losses_of_all_backups() {
    let store = Arc::new(MemoryStore::new("memory://a"));
    let archive = Archive::new(store.clone());
    let index = filled(&archive, 2 * 64 + 3).await;
    let first = archive.page(&index.extents[0]).await.unwrap().remove(0);
    let checkpoint = archive.put_checkpoint(GROUP, 390, "state".into()).await.unwrap();
    for number in 1..=3 {
        // Only the oldest backup has the first object.
        let log_start = (number > 1).then(|| extents::start_after(&first));
        let partition = PartitionBackup { log_start, checkpoint: Some(checkpoint.clone()), ..partition(index.clone()) };
        let mut backup = ClusterBackup { number, partitions: vec![partition], ..Default::default() };
        archive.put_backup(&mut backup, "metadata".into(), None, None).await.unwrap();
    }
    let intact = check(&archive, 0, &[]).await;
    assert_eq!((intact.result.object_count, intact.result.lost_count, intact.needs_full_backup), (137, 0, false));

    let [page, missing, short, flipped] = [1, 2, 3, 4].map(|at| extents::object_of(&index.extents[at]).clone());
    let lost = [checkpoint.name, crate::backup::manifest_name(2), extents::object_of(&first).name.clone()];
    for name in lost.iter().chain([&page.name, &missing.name]) {
        store.delete(name).await.unwrap();
    }
    store.put(&short.name, "short".into(), PutMode::Overwrite).await.unwrap();
    store.put(&flipped.name, vec![0; flipped.size as usize].into(), PutMode::Overwrite).await.unwrap();
    let Findings { result, needs_full_backup } = check(&archive, 384, std::slice::from_ref(&flipped.name)).await;
    assert_eq!(Vec::from_iter(result.lost.iter().map(|it| it.name.clone())), lost);
    assert_eq!((result.repaired_count, result.lost_count, needs_full_backup), (4, 3, true));
    for object in [page, missing, short, flipped] {
        archive.get(&object).await.unwrap();
    }
}

#[tokio::test]
async fn backups_taken_while_copying_are_completed_and_checked() {
    let source: Arc<dyn ObjectStore> = Arc::new(MemoryStore::new("memory://old"));
    let index = filled(&Archive::new(source.clone()), 3).await;
    let archive = Archive::new(Arc::new(MemoryStore::new("memory://new")));
    for number in 1..=2 {
        // The first object expires before it is copied.
        let log_start = (number > 1).then(|| extents::start_after(&index.extents[0]));
        let partitions = vec![PartitionBackup { log_start, ..partition(index.clone()) }];
        let mut backup =
            ClusterBackup { number, partitions, sources: vec![source.url().to_owned()], ..Default::default() };
        archive.put_backup(&mut backup, "metadata".into(), None, None).await.unwrap();
    }
    assert_eq!(check(&archive, u64::MAX, &[]).await.result.lost_count, 3);
    let mut copying = archive.clone();
    copying.sources = vec![source].into();
    upkeep::copy_kept_from_sources(&copying).await.unwrap();
    assert_eq!(check(&archive, u64::MAX, &[]).await.result.lost_count, 0);
}
