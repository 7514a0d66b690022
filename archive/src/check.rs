//! Finds the lost objects of all kept backups, and repairs those that it can. ADR 46 has the design.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::wire::{ArchiveCheck, ArchiveObject, ClusterBackup, Extent, ExtentPage, LostObject, PartitionBackup};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::{
    Archive, Encoded, Error, ErrorKind, PutMode,
    archive::{PARTITIONS, parse_partition_object, partition_object},
    backup::{METADATA, manifest_name},
    extents::{self, object_of},
};

/// Lost objects that a result names. The others are only counted.
pub const NAMED_COUNT_MAX: usize = 1_000;
const RESULT: &str = "check";
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// One check of an archive.
pub struct Check<'a> {
    /// With its current sources.
    pub archive: &'a Archive,
    /// As for [`crate::upkeep::sweep`].
    pub retention_ms: u64,
    /// Names of objects that are downloaded, because their size does not show their damage.
    pub suspects: BTreeSet<String>,
    /// Pauses for at least half of the time.
    pub is_paced: bool,
    /// Has a replica of the group upload the extent again, and returns whether one did.
    pub upload_again: Box<dyn Fn(u64, Extent) -> BoxFuture<'a, bool> + Send + Sync + 'a>,
}

/// What a check found.
#[derive(Debug, Default)]
pub struct Findings {
    /// Without its time.
    pub result: ArchiveCheck,
    /// The newest backup has lost a checkpoint or its metadata, so the next one must not reuse them.
    pub needs_full_backup: bool,
}

struct Pass<'a> {
    check: Check<'a>,
    /// The listing of the store.
    sizes: BTreeMap<String, u64>,
    /// The objects checked so far. A page has the first entry that it was followed from.
    checked: BTreeMap<String, u64>,
    /// What the current backup has lost.
    lost: Vec<LostObject>,
    repaired_count: u64,
    resumed_at: Instant,
}

/// Separates the loss of an object from a failure of the store, which proves nothing.
fn loss<T>(result: Result<T, Error>) -> Result<Result<T, Error>, Error> {
    match result {
        Err(error) if !error.is_loss() => Err(error),
        result => Ok(result),
    }
}

impl Check<'_> {
    /// Compares the manifests with a listing of the store, newest first.
    ///
    /// # Errors
    /// The store failed.
    pub async fn run(self) -> Result<Findings, Error> {
        let archive = self.archive;
        let mut findings = Findings::default();
        let backups = archive.backups().await?;
        let Some(newest) = backups.last() else { return Ok(findings) };
        // A sweep may be deleting older backups, in any order, so only a gap after this one is a loss.
        let last_expired =
            backups.iter().rfind(|it| it.modified_ms.saturating_add(self.retention_ms) <= newest.modified_ms);
        let kept_from = last_expired.unwrap_or(&backups[0]).number;
        let mut sizes = BTreeMap::new();
        for prefix in [METADATA, PARTITIONS] {
            sizes.extend(archive.store.list(prefix).await?.into_iter().map(|object| (object.name, object.size)));
        }
        let (checked, lost) = Default::default();
        let mut pass = Pass { check: self, sizes, checked, lost, repaired_count: 0, resumed_at: Instant::now() };
        let mut next_number = newest.number + 1;
        for listed in backups.iter().rev() {
            let number = listed.number;
            if number >= kept_from && number + 1 < next_number {
                let name = manifest_name(number + 1);
                let what = format!("backups {} to {}", number + 1, next_number - 1);
                pass.record(&name, &what, &Error::missing(archive.url(), &name));
            }
            next_number = number;
            pass.pause().await;
            match loss(archive.backup(number).await)? {
                Ok(backup) => findings.needs_full_backup |= !pass.backup(&backup).await? && number == newest.number,
                Err(cause) => pass.record(&manifest_name(number), &format!("backup {number}"), &cause),
            }
            // A sweep deletes a manifest before its objects.
            if !pass.lost.is_empty() && loss(archive.store.size(&manifest_name(number)).await)?.is_err() {
                if number == newest.number {
                    return Err(Error::new(
                        ErrorKind::Unavailable,
                        "the check took longer than archive.backup_retention_ms",
                    ));
                }
                pass.lost.clear();
            }
            findings.result.lost_count += pass.lost.len() as u64;
            findings.result.lost.append(&mut pass.lost);
            findings.result.lost.truncate(NAMED_COUNT_MAX);
        }
        (findings.result.object_count, findings.result.repaired_count) =
            (pass.checked.len() as u64, pass.repaired_count);
        Ok(findings)
    }
}

impl Pass<'_> {
    async fn pause(&mut self) {
        if self.check.is_paced {
            sleep(self.resumed_at.elapsed().max(PAUSE_MIN)).await;
            self.resumed_at = Instant::now();
        }
    }

    fn record(&mut self, name: &str, what: &str, cause: &Error) {
        self.lost.push(LostObject { name: name.to_owned(), problem: format!("{what}: {cause}") });
    }

    /// Returns whether the backup's metadata and checkpoints are intact, or were checked before.
    async fn backup(&mut self, backup: &ClusterBackup) -> Result<bool, Error> {
        let mut states = vec![("the cluster", &backup.metadata)];
        for partition in &backup.partitions {
            self.entries(partition, backup.number).await?;
            states.push((&partition.name, &partition.checkpoint));
        }
        let count = self.lost.len();
        for (owner, object) in states {
            let Some(object) = object else { continue };
            if let Some(cause) = self.object(object).await? {
                self.record(&object.name, &format!("the state of {owner} in backup {}", backup.number), &cause);
            }
        }
        Ok(self.lost.len() == count)
    }

    /// Why the object is lost, unless it is intact or was checked before.
    async fn object(&mut self, object: &ArchiveObject) -> Result<Option<Error>, Error> {
        let archive = self.check.archive;
        let is_suspect = self.check.suspects.contains(&object.name);
        if self.checked.insert(object.name.clone(), 0).is_some()
            || (!is_suspect && self.sizes.get(&object.name) == Some(&object.size))
        {
            return Ok(None);
        }
        self.pause().await;
        Ok(loss(if is_suspect { archive.get(object).await.map(drop) } else { archive.confirm(object).await })?.err())
    }

    async fn entries(&mut self, partition: &PartitionBackup, number: u64) -> Result<(), Error> {
        let group = partition.group;
        let first_index = extents::first_index(partition.log_start);
        let mut unvisited = partition.index.as_ref().map(|index| index.extents.clone()).unwrap_or_default();
        while let Some(extent) = unvisited.pop().filter(|extent| extent.last_index >= first_index) {
            let object = object_of(&extent);
            let from = first_index.max(extent.first_index);
            let (cause, is_repaired) = if extent.level == 0 {
                let Some(cause) = self.object(object).await? else { continue };
                (cause, (self.check.upload_again)(group, extent.clone()).await)
            } else {
                // An older backup may retain more of the same page.
                if self.checked.get(&object.name).is_some_and(|followed| *followed <= from) {
                    continue;
                }
                self.checked.insert(object.name.clone(), from);
                self.pause().await;
                let page = loss(self.check.archive.page(&extent).await)?;
                let Err(cause) = page.map(|children| unvisited.extend(children)) else { continue };
                let rebuilt = self.rebuild_page(group, &extent).await?;
                (cause, rebuilt.map(|children| unvisited.extend(children)).is_some())
            };
            if is_repaired {
                self.repaired_count += 1;
            } else {
                self.checked.insert(object.name.clone(), 0);
                let name = &partition.name;
                let first = extent.first_offset;
                let next = extent.next_offset;
                self.record(&object.name, &format!("{name}, offsets {first}..{next}, in backup {number}"), &cause);
            }
        }
        Ok(())
    }

    /// Derives a lost page from the objects that it listed, from the last one backwards, and stores it if its checksum
    /// is that of the original.
    async fn rebuild_page(&mut self, group: u64, page: &Extent) -> Result<Option<Vec<Extent>>, Error> {
        let mut found = Vec::new();
        let mut end = page.last_index + 1;
        while end > page.first_index {
            let Some(child) = self.find_extent(group, end - 1, page.level - 1).await? else { return Ok(None) };
            end = child.first_index;
            found.push(child);
        }
        let mut rebuilt = ExtentPage::default();
        found.into_iter().rev().for_each(|child| extents::push(&mut rebuilt.extents, child));
        let bytes = Bytes::from(rebuilt.encode_to_vec());
        if partition_object(group, page.last_index, "page", &bytes) != *object_of(page) {
            return Ok(None);
        }
        self.check.archive.put(object_of(page), bytes).await.map(|()| Some(rebuilt.extents))
    }

    /// The extent of a stored object of this level that ends with `last_index`.
    async fn find_extent(&mut self, group: u64, last_index: u64, level: u32) -> Result<Option<Extent>, Error> {
        let extension = if level == 0 { "log" } else { "page" };
        let names: Vec<String> = (self.sizes.range(format!("{PARTITIONS}/{group}/{last_index:020}")..))
            .map(|(name, _)| name.clone())
            .take_while(|name| parse_partition_object(name) == Some((group, last_index)))
            .filter(|name| name.ends_with(extension))
            .collect();
        for name in names {
            self.pause().await;
            let Ok(mut bytes) = loss(self.check.archive.store.get(&name).await)? else { continue };
            let object = partition_object(group, last_index, extension, &bytes);
            let extent = if object.name != name {
                None
            } else if level == 0 {
                let entries = std::iter::from_fn(|| arqon_proto::Batch::split_from(&mut bytes).ok());
                extents::of_entries(&entries.collect::<Vec<_>>(), object)
            } else {
                ExtentPage::decode(bytes).ok().and_then(|page| extents::of_page(&page.extents, object))
            };
            if extent.as_ref().is_some_and(|extent| extent.level == level && extent.first_index <= last_index) {
                return Ok(extent);
            }
        }
        Ok(None)
    }
}

/// The object that an administrator creates to accept the loss of `object`. Sweeps do not list it.
#[must_use]
pub fn loss_marker(object: &ArchiveObject) -> String {
    format!("lost-{}", object.name.replace('/', "-"))
}

impl Archive {
    /// Whether the store has the [`loss_marker`] of `object`.
    ///
    /// # Errors
    /// The store failed.
    pub async fn is_loss_accepted(&self, object: &ArchiveObject) -> Result<bool, Error> {
        Ok(loss(self.store.size(&loss_marker(object)).await)?.is_ok())
    }

    /// Uploads an object even if the store has one of its name and size, which may be damaged.
    ///
    /// # Errors
    /// The store failed.
    pub async fn replace(&self, encoded: &Encoded) -> Result<(), Error> {
        self.put(object_of(&encoded.extent), encoded.bytes.clone()).await
    }

    /// The result of the last check, unless it is missing or damaged.
    ///
    /// # Errors
    /// The store failed.
    pub async fn last_check(&self) -> Result<Option<ArchiveCheck>, Error> {
        let bytes = loss(self.store.get(RESULT).await)?.unwrap_or_default();
        let intact = bytes.split_last_chunk::<4>().filter(|(body, crc)| crc32fast::hash(body).to_le_bytes() == **crc);
        Ok(intact.and_then(|(body, _)| ArchiveCheck::decode(body).ok()))
    }

    /// Replaces the result of the last check.
    ///
    /// # Errors
    /// The store failed.
    pub async fn put_check(&self, result: &ArchiveCheck) -> Result<(), Error> {
        let mut bytes = result.encode_to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        self.store.put(RESULT, bytes.into(), PutMode::Overwrite).await
    }
}
