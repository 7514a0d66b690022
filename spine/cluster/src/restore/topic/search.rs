//! Finds the backup from which a topic is restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_archive::{Archive, BackupKey, ErrorKind};
use arqon_proto::wire::ClusterBackup;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::TopicBackup;
use crate::restore::{RestoreError, failed};

/// No index says which backups have a topic, so the manifests are read from the newest on, for at most this long.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// The search for earlier topics of the same name only adds a hint, so it ends sooner.
const HINT_TIME_MAX: Duration = Duration::from_secs(3);
/// Manifests that are read at a time.
const READ_COUNT: usize = 4;

/// A search for one topic among the backups of an archive.
pub struct TopicSearch<'a> {
    pub archive: &'a Archive,
    pub key: Option<&'a BackupKey>,
    pub tenant: &'a str,
    pub name: &'a str,
}

impl TopicSearch<'_> {
    /// The Raft group of the topic's first partition, if the backup has the topic.
    pub fn first_group(&self, manifest: &ClusterBackup) -> Option<u64> {
        let name = format!("{}/{}/0", self.tenant, self.name);
        manifest.partitions.iter().find(|partition| partition.name == name).map(|partition| partition.group)
    }

    /// The newest backup from before `before_ms` that has the topic. An application may have created the topic again
    /// since it was deleted, so the one with `live_group` does not count.
    pub async fn newest(
        &self,
        before_ms: u64,
        live_group: Option<u64>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<ClusterBackup>, RestoreError> {
        let deadline = Instant::now() + SEARCH_TIME_MAX;
        let mut listed = self.archive.backups().await?;
        if before_ms < u64::MAX {
            let last = self.archive.backup_before(before_ms).await?.number;
            listed.retain(|backup| backup.number <= last);
        }
        listed.reverse();
        for chunk in listed.chunks(READ_COUNT) {
            if Instant::now() >= deadline {
                return Err(failed(format_args!(
                    "the search for a deleted topic {:?} timed out at backup {}; give the time of its deletion with \
                     --before, or a backup with --backup",
                    self.name, chunk[0].number
                )));
            }
            let reads: Vec<_> = chunk.iter().map(|backup| self.archive.backup(backup.number)).collect();
            for read in join_all(reads).await {
                match read {
                    Ok(found) if self.first_group(&found).is_some_and(|group| Some(group) != live_group) => {
                        return Ok(Some(found));
                    }
                    Err(cause) if cause.kind == ErrorKind::Damaged => {
                        warnings.push(format!("a backup that may have the topic was skipped: {cause}"));
                    }
                    Err(cause) if cause.kind != ErrorKind::Missing => return Err(cause.into()),
                    _ => {}
                }
            }
        }
        Ok(None)
    }

    /// One warning for each time that a topic of this name was deleted before the one in `chosen` was created or restored.
    pub async fn earlier_incarnations(&self, chosen: &ClusterBackup) -> Result<Vec<String>, RestoreError> {
        let deadline = Instant::now() + HINT_TIME_MAX;
        let name = self.name;
        let mut last_backups = BTreeMap::new();
        let mut warnings = Vec::new();
        for listed in self.archive.backups().await? {
            if Instant::now() >= deadline {
                let number = listed.number;
                warnings.push(format!("the search for earlier topics named {name} timed out at backup {number}"));
                break;
            }
            let group = match self.archive.backup(listed.number).await {
                Err(cause) if cause.kind != ErrorKind::Unavailable => continue,
                manifest => self.first_group(&manifest?),
            };
            if listed.number >= chosen.number || group == self.first_group(chosen) {
                break;
            }
            last_backups.extend(group.map(|group| (group, listed.number)));
        }
        warnings.extend(last_backups.values().rev().map(|number| {
            format!(
                "an earlier topic named {name} was deleted too; to restore that one instead, pass --backup {number}"
            )
        }));
        Ok(warnings)
    }

    /// The topic in `manifest`, or else in the last backup before it in which none of its partitions is stale.
    pub async fn consistent(&self, mut manifest: ClusterBackup) -> Result<TopicBackup, RestoreError> {
        let first_group = self.first_group(&manifest);
        loop {
            let backup = TopicBackup::read(self.archive.clone(), self.key, manifest, self.tenant, self.name).await?;
            let partitions = backup.partitions()?;
            let Some(stale) = partitions.iter().find(|partition| partition.stale) else { return Ok(backup) };
            let groups: BTreeSet<u64> = partitions.iter().map(|partition| partition.group).collect();
            let select = |mut earlier: ClusterBackup| {
                earlier.partitions.retain(|partition| groups.contains(&partition.group));
                earlier
            };
            let number = backup.manifest.number;
            let earlier = self.archive.last_consistent(backup.manifest, select).await?;
            let Some(earlier) = earlier.filter(|earlier| self.first_group(earlier) == first_group) else {
                return Err(failed(format_args!(
                    "{} was unavailable during backup {number}, and no earlier backup has all partitions; only `arqon \
                     cluster restore --if-stale accept` can restore it",
                    stale.name
                )));
            };
            manifest = self.archive.backup(earlier.number).await?;
        }
    }
}
