//! Chooses the backup to restore.

use arqon_archive::{Archive, BackupKey};
use arqon_proto::wire::ClusterBackup;

use super::{RestoreError, failed};

/// The backup to restore.
pub struct RestoreSource {
    /// An archive, or the target of `arqon cluster backup`.
    pub url: String,
    /// The newest backup that began before this time is restored.
    pub before_ms: u64,
    /// What to do if that backup has stale partitions.
    pub if_stale: IfStale,
    /// The key of the backup, if it is not that of the new cluster.
    pub key: Option<BackupKey>,
    /// The only tenant to restore; `None`: all.
    pub tenant: Option<String>,
    /// Whether to restore a backup that has lost objects.
    pub allows_missing: bool,
}

/// A partition that was unavailable during a backup is older than the others, and no cut can make them consistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfStale {
    /// Fails, and describes the other two choices.
    Refuse,
    /// Restores the last backup without stale partitions.
    Earlier,
    /// Restores the backup anyway.
    Accept,
}

fn stale_names(backup: &ClusterBackup) -> impl Iterator<Item = &str> {
    backup.partitions.iter().filter(|partition| partition.stale).map(|partition| partition.name.as_str())
}

impl RestoreSource {
    /// All of the newest backup at `url`.
    #[must_use]
    pub fn newest(url: &str, if_stale: IfStale) -> Self {
        Self { url: url.to_owned(), before_ms: u64::MAX, if_stale, key: None, tenant: None, allows_missing: false }
    }

    fn select(&self, mut backup: ClusterBackup) -> ClusterBackup {
        self.tenant.iter().for_each(|tenant| super::tenant::filter_partitions(&mut backup, tenant));
        backup
    }

    /// The backup, and a warning if a newer one was passed over.
    pub(super) async fn choose(&self, archive: &Archive) -> Result<(ClusterBackup, Option<String>), RestoreError> {
        let newest = self.select(archive.backup_before(self.before_ms).await?);
        let Some(name) = stale_names(&newest).next().filter(|_| self.if_stale != IfStale::Accept) else {
            return Ok((newest, None));
        };
        let number = newest.number;
        let count = stale_names(&newest).count();
        let others = if count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        let problem = format!("backup {number} has stale partitions ({name}{others})");
        let accept = "`arqon cluster restore --if-stale accept` restores it, but results and derived events may be \
                      missing or repeated";
        let Some(earlier) = archive.last_consistent(newest.clone(), |backup| self.select(backup)).await? else {
            return Err(failed(format_args!("{problem}, and no earlier one is consistent; {accept}")));
        };
        let seconds = newest.time_ms.saturating_sub(earlier.time_ms) / 1_000;
        let choice = format!("the consistent backup {}, which is {seconds} s older", earlier.number);
        match self.if_stale {
            IfStale::Earlier => Ok((earlier, Some(format!("{problem}, so this is {choice}")))),
            _ => Err(failed(format_args!("{problem}; {accept}. `--if-stale earlier` restores {choice}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arqon_archive::MemoryStore;
    use arqon_proto::wire::PartitionBackup;

    use super::*;

    #[tokio::test]
    async fn a_backup_with_a_stale_partition_is_restored_only_on_request() {
        let archive = Archive::new(Arc::new(MemoryStore::new("memory://a")));
        for (number, stale) in [(1, true), (2, false), (3, true), (4, true)] {
            let time_ms = if number == 1 { 0 } else { 60_000 };
            let partitions =
                vec![PartitionBackup { name: "lab/a.jobs/0".into(), stale, time_ms, ..Default::default() }];
            let mut backup = ClusterBackup { number, time_ms: number * 30_000, partitions, ..Default::default() };
            archive.put_backup(&mut backup, "metadata".into(), None, None).await.unwrap();
        }
        let choose = async |before_ms, if_stale| {
            let source = RestoreSource { before_ms, ..RestoreSource::newest("", if_stale) };
            source.choose(&archive).await.map(|(backup, warning)| (backup.number, warning.is_some()))
        };
        assert_eq!(choose(u64::MAX, IfStale::Accept).await.unwrap(), (4, false));
        assert_eq!(choose(u64::MAX, IfStale::Earlier).await.unwrap(), (2, true));
        assert_eq!(choose(70_000, IfStale::Refuse).await.unwrap(), (2, false));
        let refusal = choose(u64::MAX, IfStale::Refuse).await.unwrap_err().to_string();
        assert!(refusal.contains("(lab/a.jobs/0)") && refusal.contains("backup 2, which is 60 s older"), "{refusal}");
        let refusal = choose(40_000, IfStale::Earlier).await.unwrap_err().to_string();
        assert!(refusal.contains("no earlier one is consistent"), "{refusal}");
    }
}
