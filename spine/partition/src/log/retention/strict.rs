//! Retention as an upper bound (ADR 47): the log start moves by batch, and what it has passed is erased from the disks.
//!
//! ```text
//!   expired --30 s--> unreadable --1 min--> purged --2 min--> erased
//!            leader                every replica
//! ```

use std::{sync::Arc, time::Duration};

use arqon_proto::{Header, Offset, RaftIndex, TopicClass, wire::LogStart};
use arqon_spine_core::error::{Error, ErrorKind};
use arqon_storage::{Eraser, LogPosition};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{CHECK_INTERVAL, Retention, start_record};
use crate::{
    idle::{Idle, NOW},
    log::records::read_batch_containing,
    term::Leading,
};

/// The pause after the log start has moved, since each move is an entry.
pub(super) const EXPIRY_INTERVAL: Duration = Duration::from_secs(15);
/// Archived batches that were written within this time expire together.
const ARCHIVED_STEP_MS: u64 = 5_000;
/// The interval of purges that delete no segment, each of which writes a checkpoint, and of erasing.
const ERASE_INTERVAL: Duration = Duration::from_secs(60);

/// What a leader remembers, so that a check usually reads neither the disk nor the archive.
#[derive(Default)]
struct Expiry {
    /// The next log starts, in order, each with a time that no record before it exceeds.
    upcoming: Vec<(u64, LogStart)>,
    /// The floor of a hold inside the first retained batch.
    reached_floor: Option<Offset>,
    /// The end of the log when the entries after its last job were dropped.
    cleared_end: Offset,
}

pub(super) fn start_after(header: &Header) -> LogStart {
    LogStart { term: header.term.0, index: header.index.0, offset: header.next_offset().0 }
}

impl Retention {
    /// Expires batches while this replica leads, and lists the follow-ups that hold batches in any partition.
    pub(crate) async fn expire_batches(self: Arc<Self>, leading: Leading) {
        futures_util::future::join(self.holds.joins.run(), self.expire_in_rounds(leading)).await;
    }

    async fn expire_in_rounds(&self, leading: Leading) {
        let mut expiry = Expiry::default();
        let mut settings = self.replica.settings.subscribe();
        let mut idle = Idle::new(&self.replica);
        while settings.wait_for(|settings| settings.strict_retention && settings.retention_ms > 0).await.is_ok() {
            idle.begin_round();
            Box::pin(self.holds.joins.poll()).await;
            let expired = Box::pin(self.expire(&leading, &mut expiry)).await;
            if let Err(cause) = &expired {
                tracing::debug!(
                    partition = self.replica.name(),
                    error = cause.message,
                    "cannot expire events; will retry"
                );
            }
            let is_deferred = expired.as_ref().is_err_and(|cause| cause.kind == ErrorKind::Overloaded);
            let pause = if is_deferred || matches!(expired, Ok(false)) { CHECK_INTERVAL } else { EXPIRY_INTERVAL };
            tokio::time::timeout(pause, settings.changed()).await.ok();
            let has_work = self.has_job_leftovers(&expiry) || self.holds.joins.name().is_some();
            idle.wait(if has_work { NOW } else { self.due_ms() }).await;
        }
    }

    /// Whether all jobs are dropped, but not yet the entries after the last one.
    fn has_job_leftovers(&self, expiry: &Expiry) -> bool {
        let end = self.replica.group.readable().borrow().next_offset;
        self.replica.class == TopicClass::Jobs && expiry.cleared_end < end && self.replica.log_start() >= end
    }

    /// Returns whether it moved the log start.
    async fn expire(&self, leading: &Leading, expiry: &mut Expiry) -> Result<bool, Error> {
        let revision = self.replica.revision();
        let replica = &self.replica;
        let settings = self.replica.settings();
        let held_since_ms = self.holds.results_held_since_ms();
        let Some(age_ms) = self.limits(&settings).0.filter(|_| settings.strict_retention) else { return Ok(false) };
        let cutoff_ms = self.cutoff_ms(age_ms);
        let readable = *replica.group.readable().borrow();
        if replica.log_start() >= readable.next_offset {
            // The logs and errors of the last jobs follow them.
            let is_due = replica.class == TopicClass::Jobs
                && expiry.cleared_end < readable.next_offset
                && replica.machine.lock().state.last_time_ms() < cutoff_ms
                && self.holds.backup_floor().is_none();
            let Some(index) = readable.index.filter(|index| is_due && index.0 <= self.backup_floor()) else {
                return Ok(false);
            };
            let start = LogStart { term: readable.term.0, index: index.0, offset: readable.next_offset.0 };
            leading.submissions().delete(leading.term(), Some(revision), start_record(start)).await?;
            expiry.cleared_end = readable.next_offset;
            return Ok(true);
        }
        let Some(start) = self.expired_start(cutoff_ms, expiry).await? else { return Ok(false) };
        // The holds may have changed during a download.
        if self.holds.results_held_since_ms() != held_since_ms || self.strict_floor().0 < start.offset {
            return Ok(false);
        }
        self.drop_before(leading.submissions(), leading.term(), revision, start).await.map(|()| true)
    }

    /// The offset that the holds and the running continuous backup need.
    fn strict_floor(&self) -> Offset {
        let log = self.replica.group.log();
        let floor = self.holds.strict_floor();
        match self.backup_floor() {
            u64::MAX => floor,
            index => floor.min(log.header(RaftIndex(index)).map_or(log.log_start(), |header| header.next_offset())),
        }
    }

    /// The log start that drops the batches from before `cutoff_ms` that are not held, if there are any.
    async fn expired_start(&self, cutoff_ms: u64, expiry: &mut Expiry) -> Result<Option<LogStart>, Error> {
        let floor = self.strict_floor();
        let log_start = self.replica.log_start();
        if floor <= log_start || expiry.reached_floor == Some(floor) {
            return Ok(None);
        }
        let count_expired = |expiry: &Expiry| expiry.upcoming.partition_point(|(time_ms, _)| *time_ms < cutoff_ms);
        if !(1..expiry.upcoming.len()).contains(&count_expired(expiry)) {
            expiry.upcoming = self.upcoming_starts(cutoff_ms).await?;
        }
        let start = expiry.upcoming[..count_expired(expiry)].last().map(|(_, start)| *start);
        if start.is_none_or(|start| start.offset <= floor.0) {
            return Ok(start.filter(|start| start.offset > log_start.0));
        }
        let start = self.batch_boundary_at_or_before(floor).await?;
        expiry.reached_floor = start.is_none().then_some(floor);
        Ok(start)
    }

    /// The log start for `cutoff_ms`, and those after the next batch, or within the rest of its archived object.
    async fn upcoming_starts(&self, cutoff_ms: u64) -> Result<Vec<(u64, LogStart)>, Error> {
        let replica = &self.replica;
        let kept = replica.offset_at_time(cutoff_ms).await?;
        let first = (cutoff_ms.saturating_sub(1), self.batch_boundary_at_or_before(kept).await?.unwrap_or_default());
        let end = replica.group.readable().borrow().next_offset;
        let batches = if kept >= end {
            Vec::new()
        } else if replica.is_remote(kept) {
            replica.archive_reader()?.read_data(kept.0, usize::MAX, false).await?
        } else {
            vec![read_batch_containing(replica, kept.0).await?]
        };
        let steps = batches.chunk_by(|a, b| a.header.time_ms / ARCHIVED_STEP_MS == b.header.time_ms / ARCHIVED_STEP_MS);
        let later = steps.filter_map(|step| step.last()).map(|last| (last.header.time_ms, start_after(&last.header)));
        Ok(std::iter::once(first).chain(later).collect())
    }

    /// The end of the last retained batch that ends at or before `offset`, which must be committed.
    pub(super) async fn batch_boundary_at_or_before(&self, mut offset: Offset) -> Result<Option<LogStart>, Error> {
        while offset > self.replica.log_start() {
            let header = read_batch_containing(&self.replica, offset.0 - 1).await?.header;
            if header.next_offset() <= offset {
                return Ok(Some(start_after(&header)));
            }
            offset = header.base_offset;
        }
        Ok(None)
    }

    /// Whether the log should be purged through `position` now, given when it was last purged.
    pub(super) fn is_purge_due(&self, position: LogPosition, purged_at: Option<Instant>) -> bool {
        let replica = &self.replica;
        !replica.settings().strict_retention
            || purged_at.is_none_or(|at| at.elapsed() >= ERASE_INTERVAL)
            || replica.group.log().last_segment_boundary(position.index).is_some()
            || replica.services.has_storage_quota(&replica.topic.tenant)
    }

    /// Runs on every replica until `closing` turns true. Any topic's recycled files may come from a strict one.
    pub(crate) async fn erase(self: Arc<Self>, mut closing: watch::Receiver<bool>) {
        let replica = &self.replica;
        let rounds = async {
            let mut eraser = Eraser::new(replica.group.log().clone());
            while replica.group.halted().is_none() {
                if !replica.services.are_settings_confirmed() {
                    sleep(CHECK_INTERVAL).await;
                    continue;
                }
                if let Err(error) = eraser.round(replica.settings().strict_retention).await {
                    tracing::warn!(partition = replica.name(), %error, "cannot erase expired events; will retry");
                }
                sleep(ERASE_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = closing.wait_for(|is_closing| *is_closing) => {}
            () = rounds => {}
        }
    }
}
