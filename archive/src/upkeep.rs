//! Work on all the objects of a backup: deleting those that no backup needs, copying those of a restored cluster, and
//! verifying them.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::wire::{ArchiveObject, ClusterBackup, Extent, PartitionBackup};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use crate::{
    Archive, Error, ErrorKind, Listed,
    archive::{PARTITIONS, parse_partition_object},
    backup::METADATA,
    extents::{self, object_of},
};

const DELETE_COUNT_MAX: usize = 16;
const TRANSFER_COUNT_MAX: usize = 4;

/// The retained extents of a partition, of all levels. Each page precedes its extents.
///
/// # Errors
/// A page is missing or damaged, or the store failed.
pub async fn retained_extents(archive: &Archive, partition: &PartitionBackup) -> Result<Vec<Extent>, Error> {
    let first_index = extents::first_index(partition.log_start);
    let mut unvisited: Vec<_> = partition.index.iter().flat_map(|index| &index.extents).rev().cloned().collect();
    let mut retained = Vec::new();
    while let Some(extent) = unvisited.pop() {
        if extent.last_index < first_index {
            continue;
        }
        if extent.level > 0 {
            unvisited.extend(archive.page(&extent).await?.into_iter().rev());
        }
        retained.push(extent);
    }
    Ok(retained)
}

/// Deletes the backups that a later one has superseded for `retention_ms`, and the objects that no remaining or future
/// backup can need. Returns how many objects that were.
///
/// The oldest remaining backup decides alone. An object that it does not name is garbage if it was written earlier and
/// ends no later than that backup, because a partition accepts only uploads that extend its index. That covers expired
/// and merged objects, abandoned uploads and deleted topics, and depends on no node's clock. A backup with a stale
/// partition supersedes nothing, so the last consistent one is always kept.
///
/// # Errors
/// The first failure. Other partitions are still swept. `may_delete` is asked before each deletion, and can end the sweep.
pub async fn sweep(
    archive: &Archive,
    retention_ms: u64,
    may_delete: &(dyn Fn() -> bool + Sync),
) -> Result<usize, Error> {
    let permit = || match may_delete() {
        true => Ok(()),
        false => {
            Err(Error::new(crate::ErrorKind::Unavailable, "no quorum has confirmed the cluster's archive settings"))
        }
    };
    let backups = archive.backups().await?;
    let newest_ms = backups.last().map_or(0, |newest| newest.modified_ms);
    let Some(cutoff_ms) = newest_ms.checked_sub(retention_ms) else { return Ok(0) };
    // A backup that was written under a slow clock looks old, and must not supersede the recent ones before it.
    let is_recent = |modified_ms: u64| cutoff_ms < modified_ms && modified_ms <= newest_ms;
    let before_recent = backups.iter().take_while(|backup| !is_recent(backup.modified_ms)).count();
    let position = backups[..before_recent].iter().rposition(|backup| backup.modified_ms <= cutoff_ms);
    let Some(position) = position else { return Ok(0) };
    let oldest = archive.backup(backups[position].number).await?;
    let written_ms = backups[position].modified_ms;
    if oldest.partitions.iter().any(|partition| partition.stale) {
        return Ok(0);
    }
    for superseded in &backups[..position] {
        permit()?;
        archive.delete_backup(superseded.number).await?;
    }
    let is_older = |object: &Listed| object.modified_ms < written_ms;
    let metadata = oldest.metadata.clone().unwrap_or_default();
    let is_unused = |object: &Listed| is_older(object) && object.name < metadata.name;
    let mut garbage: Vec<_> = archive.store.list(METADATA).await?.into_iter().filter(is_unused).collect();
    let mut by_group = BTreeMap::<u64, Vec<(u64, Listed)>>::new();
    for object in archive.store.list(PARTITIONS).await?.into_iter().filter(is_older) {
        if let Some((group, index)) = parse_partition_object(&object.name) {
            by_group.entry(group).or_default().push((index, object));
        }
    }
    let mut failure = None;
    for partition in &oldest.partitions {
        let Some(objects) = by_group.remove(&partition.group) else { continue };
        match retained_extents(archive, partition).await {
            Ok(retained) => {
                let needed = retained.iter().map(object_of).chain(&partition.checkpoint);
                let needed: BTreeSet<_> = needed.map(|object| &object.name).collect();
                let next_index = partition.index.as_ref().map_or(0, |index| index.next_index);
                let is_final = |index: u64| index < next_index.max(partition.checkpoint_index);
                let unused = objects.into_iter().filter(|(index, it)| is_final(*index) && !needed.contains(&it.name));
                garbage.extend(unused.map(|(_, object)| object));
            }
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    let deleted_topics = by_group.into_iter().filter(|(group, _)| *group < oldest.next_group);
    garbage.extend(deleted_topics.flat_map(|(_, objects)| objects).map(|(_, object)| object));
    let deletions: Vec<_> = garbage
        .iter()
        .map(|object| async {
            permit()?;
            archive.store.delete(&object.name).await
        })
        .collect();
    stream::iter(deletions).buffer_unordered(DELETE_COUNT_MAX).try_collect::<()>().await?;
    permit()?;
    archive.store.delete_partial_writes(written_ms).await?;
    failure.map_or(Ok(garbage.len()), Err)
}

/// Copies the objects of `backup` that are only in the archive's sources, newest first, since a running source soon
/// merges its newest objects away.
///
/// # Errors
/// The first failure. Other objects are still copied.
pub async fn copy_from_sources(archive: &Archive, backup: &ClusterBackup) -> Result<(), Error> {
    let present: BTreeSet<_> = archive.store.list(PARTITIONS).await?.into_iter().map(|object| object.name).collect();
    let mut absent = Vec::new();
    let mut failure = None;
    for partition in &backup.partitions {
        match retained_extents(archive, partition).await {
            Ok(retained) => absent.extend(retained.into_iter().filter(|it| !present.contains(&object_of(it).name))),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    absent.sort_by_key(|extent| std::cmp::Reverse(extent.last_time_ms));
    let copies = stream::iter(absent).map(|extent| copy(archive, object_of(&extent).clone()));
    let mut copies = copies.buffer_unordered(TRANSFER_COUNT_MAX);
    while let Some(copied) = copies.next().await {
        match copied {
            Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
            copied => failure = failure.or(copied.err()),
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Copies what any kept backup needs from the archive's sources. Restored objects only ever leave an index, so the oldest
/// backup names them all. A loss that does not affect the newest backup is left for the check to report.
///
/// # Errors
/// As [`copy_from_sources`] for the newest backup, or a store failed.
pub async fn copy_kept_from_sources(archive: &Archive) -> Result<(), Error> {
    copy_from_sources(archive, &archive.backup_before(u64::MAX).await?).await?;
    for listed in archive.backups().await? {
        let oldest = match archive.backup(listed.number).await {
            Err(error) if error.is_loss() => continue,
            oldest => oldest?,
        };
        return copy_from_sources(archive, &oldest)
            .await
            .or_else(|error| if error.is_loss() { Ok(()) } else { Err(error) });
    }
    Ok(())
}

async fn copy(archive: &Archive, object: ArchiveObject) -> Result<(), Error> {
    archive.put(&object, archive.get(&object).await?).await
}

/// What [`verify`] found in one partition.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Objects that are intact.
    pub object_count: u64,
    /// Their bytes.
    pub size: u64,
    /// One for each missing or damaged object, and for a gap.
    pub problems: Vec<Error>,
    /// The names of the damaged entries and checkpoints.
    pub damaged: Vec<String>,
}

/// Reads every object of a partition, and checks that together they hold all its retained entries.
///
/// # Errors
/// The store failed.
pub async fn verify(archive: &Archive, partition: &PartitionBackup) -> Result<Verified, Error> {
    let mut verified = Verified::default();
    let retained = match retained_extents(archive, partition).await {
        Ok(retained) => retained,
        Err(error) => return verified.record(None, Err(error)).map(|()| verified),
    };
    if let Some(checkpoint) = &partition.checkpoint {
        verified.record(Some(checkpoint), archive.get(checkpoint).await.map(drop))?;
    }
    let leaves: Vec<_> = retained.into_iter().filter(|extent| extent.level == 0).collect();
    let late_start = leaves.first().filter(|first| first.first_index > extents::first_index(partition.log_start));
    if let Some(extent) = late_start.or(extents::first_gap(&leaves)) {
        let name = &object_of(extent).name;
        verified.problems.push(Error::of_object(ErrorKind::Missing, archive.url(), name, "follows a gap in the index"));
    }
    let read = |extent: Extent| async move { (archive.entries(&extent).await.map(drop), extent) };
    let mut reads = stream::iter(leaves).map(read).buffered(TRANSFER_COUNT_MAX);
    while let Some((read, extent)) = reads.next().await {
        verified.record(extent.object.as_ref(), read)?;
    }
    Ok(verified)
}

impl Verified {
    fn record(&mut self, object: Option<&ArchiveObject>, read: Result<(), Error>) -> Result<(), Error> {
        let size = object.map_or(0, |object| object.size);
        match read {
            Ok(()) => (self.object_count, self.size) = (self.object_count + 1, self.size + size),
            Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
            Err(error) => {
                self.damaged.extend(object.filter(|_| error.kind == ErrorKind::Damaged).map(|it| it.name.clone()));
                self.problems.push(error);
            }
        }
        Ok(())
    }
}
