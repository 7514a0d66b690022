//! Retention of an archived partition, which has two limits. The topic's retention moves the log start through the
//! archive, one object at a time. The local retention only frees the disks, and never passes what is uploaded.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use arqon_archive::extents;
use arqon_proto::{
    Offset, RaftIndex, Term,
    planted::{self, Bug},
    wire::{self, ArchiveIndex, Extent, LogStart, archive_command::Command},
};
use arqon_spine_core::error::Error;
use arqon_storage::LogPosition;
use tokio::time::Instant;

use super::Retention;
use crate::log::SubmitQueue;

/// A backup that has not been heard of for this long has failed.
const BACKUP_HOLD_LIFETIME: Duration = Duration::from_secs(20);

impl Retention {
    /// The entry that lets the replicas delete more segments, if they may.
    pub(super) fn next_local_start(&self, index: &ArchiveIndex) -> Option<wire::ControlRecord> {
        let start = self
            .limit_to_confirmed(self.local_start(index))
            .filter(|start| start.index >= extents::first_index(index.local_start))?;
        let archive = Some(wire::ArchiveCommand { command: Some(Command::LocalStart(start)) });
        Some(wire::ControlRecord { archive, ..Default::default() })
    }

    /// How far the local retention would free the disks.
    pub(super) fn local_start(&self, index: &ArchiveIndex) -> Option<LogStart> {
        let replica = &self.replica;
        let log = self.replica.group.log();
        if replica.is_compacted() {
            return (*replica.machine.log_start().borrow()).filter(|start| start.index < index.next_index);
        }
        let settings = replica.settings();
        let defaults = &replica.services.archive().ok()??.config;
        let limit = |own: u64, default: u64| [own, default].into_iter().find(|limit| *limit > 0);
        let age_ms = limit(settings.local_retention_ms, defaults.local_retention_ms);
        let size = limit(settings.local_retention_bytes, defaults.local_retention_bytes);
        let point = if replica.services.storage_rejection(&replica.status.borrow().voters).is_some() {
            // Reading open jobs from the archive is better than rejecting new ones.
            self.segment_boundary_at_or_before(Offset(u64::MAX))
        } else {
            let old = self.retention_point(age_ms, size, self.holds.local_floor());
            old.max(self.segment_boundary_at_or_before(replica.log_start()).filter(|_| replica.log_start().0 > 0))
        };
        let uploaded = RaftIndex(index.next_index.checked_sub(1)?);
        let point = point.and_then(|(position, offset)| {
            if position.index <= uploaded || planted::has(Bug::TrimBeforeUpload) {
                return Some((position, offset));
            }
            let position = log.last_segment_boundary(uploaded)?;
            Some((position, log.header(position.index).ok()?.next_offset()))
        });
        let point = point.map(|(at, offset)| LogStart { term: at.term.0, index: at.index.0, offset: offset.0 });
        // As without an archive, a quota also frees the part of the active segment that is past either retention.
        let has_quota = replica.services.has_storage_quota(&replica.topic.tenant);
        let expired = (*replica.machine.log_start().borrow())
            .filter(|start| (has_quota || settings.strict_retention) && start.index <= uploaded.0);
        let header = has_quota.then(|| log.header(uploaded).ok()).flatten();
        let archived = header
            .map(|header| (LogPosition { term: header.term, index: uploaded }, header.next_offset()))
            .filter(|&(at, end)| {
                let is_over = || {
                    age_ms.is_some_and(|age_ms| self.has_expired((at, end), age_ms))
                        || size.is_some_and(|size| self.retained_size() > size)
                };
                log.log_start() < end && end <= self.holds.local_floor() && is_over()
            });
        let archived = archived.map(|(at, end)| LogStart { term: at.term.0, index: at.index.0, offset: end.0 });
        point.into_iter().chain(expired).chain(archived).max_by_key(|start| start.index)
    }

    /// Sets, renews or releases the hold of a backup, which needs the entries after its checkpoint.
    pub(crate) fn hold_for_backup(&self, change: impl FnOnce(Option<u64>) -> Option<u64>) {
        let mut hold = self.backup_hold.lock();
        *hold = change(hold.map(|(index, _)| index)).map(|index| (index, Instant::now()));
    }

    /// The last entry that can expire without failing a backup.
    pub(super) fn backup_floor(&self) -> u64 {
        let hold = *self.backup_hold.lock();
        hold.filter(|(_, at)| at.elapsed() < BACKUP_HOLD_LIFETIME).map_or(u64::MAX, |(index, _)| index)
    }

    /// Applies the topic's retention to the archive.
    pub(crate) async fn expire_archived(&self, submissions: &SubmitQueue, term: Term) -> Result<(), Error> {
        let revision = self.replica.revision();
        let replica = &self.replica;
        let settings = self.replica.settings();
        let reader = replica.archive_reader()?;
        let (age_ms, size_max) = self.limits(&settings);
        let cutoff_ms = age_ms.map_or(0, |age_ms| self.cutoff_ms(age_ms));
        let first_index = extents::first_index(*replica.machine.log_start().borrow());
        let floor = self.holds.lowest_blocking_expiry().map_or(u64::MAX, |hold| hold.floor.0);
        let backup_floor = self.backup_floor();
        let is_expired = |extent: &Extent, later_size: u64| {
            (extent.last_time_ms < cutoff_ms || size_max.is_some_and(|size_max| later_size >= size_max))
                && extent.next_offset <= floor
                && extent.last_index <= backup_floor
        };
        let is_dropped = |extent: &Extent| extent.last_index < first_index;
        let (mut last, mut size) =
            reader.last_expired(|extent, later| is_dropped(extent) || is_expired(extent, later)).await;
        let replays = self.holds.replay_holds();
        if let Some(replay_floor) = replays.iter().map(|(_, floor)| floor.0).min() {
            let held_max = replays.iter().map(|(replay, _)| replay.spec().hold_bytes).max().unwrap_or(0);
            let kept_max = size.saturating_add(held_max);
            let is_free = |extent: &Extent, later| extent.next_offset <= replay_floor || later >= kept_max;
            (last, size) =
                reader.last_expired(|it, later| is_dropped(it) || (is_expired(it, later) && is_free(it, later))).await;
        }
        if let Some(last) = last.filter(|last| !is_dropped(last)) {
            self.drop_before(submissions, term, revision, extents::start_after(&last)).await?;
        }
        let whole_size = replica.machine.archive_index().map_or(0, |index| extents::size(&index.extents));
        self.expired_size.store(whole_size.saturating_sub(size), Relaxed);
        Ok(())
    }

    /// The last end of an archived object at or before `offset`.
    pub(super) async fn object_boundary_at_or_before(&self, offset: Offset) -> Result<Option<LogStart>, Error> {
        let (last, _) = self.replica.archive_reader()?.last_expired(|extent, _| extent.next_offset <= offset.0).await;
        Ok(last.as_ref().map(extents::start_after))
    }

    /// Bytes of the retained entries in the archive.
    pub(crate) fn archived_size(&self, index: &ArchiveIndex) -> u64 {
        extents::size(&index.extents).saturating_sub(self.expired_size.load(Relaxed))
    }
}
