//! Finds a backup without listing or reading all manifests.

use arqon_proto::wire::{ClusterBackup, PartitionBackup};

use crate::{
    Archive, Error, ErrorKind, PutMode,
    backup::{BACKUPS, manifest_name, manifest_number},
};

/// Only a hint: an absent, old or wrong number costs a longer listing.
const NEWEST: &str = "newest";
/// Backups are taken at a steady rate, so a few estimates usually find a time. If not, the search bisects.
const ESTIMATE_COUNT_MAX: usize = 5;
/// Names that S3 lists in one request.
const PAGE_NAME_COUNT: usize = 1_000;

impl Archive {
    pub(crate) async fn note_newest(&self, number: u64) {
        self.store.put(NEWEST, format!("{number}\n").into(), PutMode::Overwrite).await.ok();
    }

    /// The number of the newest backup, if there is any.
    ///
    /// # Errors
    /// The store failed.
    pub async fn newest_number(&self) -> Result<Option<u64>, Error> {
        let hint = match self.store.get(NEWEST).await {
            Err(error) if error.kind == ErrorKind::Missing => 0,
            hint => String::from_utf8_lossy(&hint?).trim().parse().unwrap_or(0),
        };
        match self.numbers_from(hint, usize::MAX).await?.pop() {
            None if hint > 0 => Ok(self.numbers_from(0, usize::MAX).await?.pop()),
            newest => Ok(newest),
        }
    }

    /// The newest backup that began before `time_ms`.
    ///
    /// # Errors
    /// `Missing` if there is none; otherwise as [`Self::backup`].
    pub async fn backup_before(&self, time_ms: u64) -> Result<ClusterBackup, Error> {
        let none =
            |which: &str| Error::new(ErrorKind::Missing, format!("{} has no complete backup{which}", self.url()));
        let number = self.newest_number().await?.ok_or_else(|| none(""))?;
        let newest = self.backup(number).await?;
        if newest.time_ms < time_ms {
            return Ok(newest);
        }
        let found = self.last_early(&newest, time_ms, |backup| backup.time_ms < time_ms).await?;
        found.ok_or_else(|| none(" from before that time"))
    }

    /// `backup`, or else the last one before it, that has no stale partition among those that `select` keeps.
    ///
    /// # Errors
    /// As [`Self::backup`].
    pub async fn last_consistent(
        &self,
        mut backup: ClusterBackup,
        select: impl Fn(ClusterBackup) -> ClusterBackup,
    ) -> Result<Option<ClusterBackup>, Error> {
        loop {
            backup = select(backup);
            let stale = backup.partitions.iter().filter(|it| it.stale).map(|it| (it.time_ms, it.group)).min();
            let Some((time_ms, group)) = stale else { return Ok(Some(backup)) };
            // All backups during a partition's outage repeat its last copy.
            let is_repeated = |it: &PartitionBackup| it.stale && (it.time_ms, it.group) == (time_ms, group);
            let earlier = self.last_early(&backup, time_ms, |it| !it.partitions.iter().any(is_repeated)).await?;
            let Some(earlier) = earlier else { return Ok(None) };
            backup = earlier;
        }
    }

    /// The last backup before `late` that satisfies `is_early`, which should hold up to about `time_ms` and not later.
    async fn last_early(
        &self,
        late: &ClusterBackup,
        time_ms: u64,
        is_early: impl Fn(&ClusterBackup) -> bool,
    ) -> Result<Option<ClusterBackup>, Error> {
        let mut end = late.number;
        let mut end_ms = late.time_ms;
        let mut step_count = 0;
        let oldest = self.first_intact(1, end).await?;
        let Some(mut early) = oldest.filter(&is_early) else { return Ok(None) };
        while early.number + 1 < end {
            let count = end - early.number;
            let span_ms = end_ms.saturating_sub(early.time_ms);
            let estimate = time_ms.saturating_sub(early.time_ms).saturating_mul(count).checked_div(span_ms);
            let step = estimate.filter(|_| step_count < ESTIMATE_COUNT_MAX).unwrap_or(count / 2);
            let number = early.number + step.clamp(1, count - 1);
            match self.first_intact(number, end).await? {
                Some(backup) if is_early(&backup) => early = backup,
                later => (end, end_ms) = (number, later.map_or(end_ms, |later| later.time_ms)),
            }
            step_count += 1;
        }
        // If the next manifest is damaged, it may have been the right one.
        match self.backup(end).await {
            Err(error) if error.kind != ErrorKind::Missing => Err(error),
            _ => Ok(Some(early)),
        }
    }

    /// The first backup in `number..end` whose manifest is neither deleted nor damaged.
    async fn first_intact(&self, mut number: u64, end: u64) -> Result<Option<ClusterBackup>, Error> {
        while number < end {
            match self.backup(number).await {
                Err(error) if matches!(error.kind, ErrorKind::Missing | ErrorKind::Damaged) => {}
                backup => return Ok(Some(ClusterBackup { number, ..backup? })),
            }
            number = self.numbers_from(number + 1, PAGE_NAME_COUNT).await?.first().copied().unwrap_or(end);
        }
        Ok(None)
    }

    async fn numbers_from(&self, first: u64, count_max: usize) -> Result<Vec<u64>, Error> {
        let names = self.store.names_after(BACKUPS, &manifest_name(first.saturating_sub(1)), count_max).await?;
        Ok(names.iter().filter_map(|name| manifest_number(name)).filter(|number| *number >= first).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{MemoryStore, ObjectStore};

    #[tokio::test]
    async fn a_search_is_exact_despite_pauses_deleted_manifests_and_wrong_hints() {
        let store = Arc::new(MemoryStore::new("memory://a"));
        let archive = Archive::new(store.clone());
        let time_of = |number: u64| 30 * number + number % 7 + 100_000 * (number / 90);
        let numbers = Vec::from_iter((20..200).filter(|number| !(50..60).contains(number)));
        for &number in &numbers {
            let outage = |group, first: u64, last: u64| {
                let stale = (first..=last).contains(&number);
                PartitionBackup {
                    group,
                    stale,
                    time_ms: time_of(if stale { first - 1 } else { number }),
                    ..Default::default()
                }
            };
            let partitions = vec![outage(1, 30, 40), outage(2, 100, 150), outage(3, 140, 199)];
            let mut backup = ClusterBackup { number, time_ms: time_of(number), partitions, ..Default::default() };
            archive.put_backup(&mut backup, "metadata".into(), None, None).await.unwrap();
        }
        let before = async |time_ms| archive.backup_before(time_ms).await.map(|it| it.number).map_err(|it| it.kind);
        for time_ms in (0..210).map(time_of) {
            let expected = numbers.iter().copied().rfind(|number| time_of(*number) < time_ms);
            assert_eq!(before(time_ms).await, expected.ok_or(ErrorKind::Missing));
        }
        for (skipped_count, expected) in [(0, 99), (2, 139)] {
            let select =
                |mut it: ClusterBackup| ClusterBackup { partitions: it.partitions.split_off(skipped_count), ..it };
            let found = archive.last_consistent(archive.backup(199).await.unwrap(), select).await.unwrap();
            assert_eq!(found.unwrap().number, expected);
        }
        for hint in ["3", "150", "999", "text"] {
            store.put(NEWEST, hint.into(), PutMode::Overwrite).await.unwrap();
            assert_eq!(archive.newest_number().await, Ok(Some(199)));
        }
        store.put(&manifest_name(70), "damaged".into(), PutMode::Overwrite).await.unwrap();
        assert_eq!(before(time_of(71)).await, Err(ErrorKind::Damaged));
        assert_eq!(before(time_of(72)).await, Ok(71));
    }
}
