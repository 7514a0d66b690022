//! Retention of a compacted partition. The topic's limits and explicit trims move only the first readable offset, and
//! the next pass drops those records. The log start follows the cuts of the passes.

use std::{sync::Arc, time::Duration};

use arqon_archive::extents;
use arqon_proto::{
    Term,
    planted::{self, Bug},
    wire::{self, Base, archive_command, compaction_command::Command},
};
use arqon_spine_core::error::Error;
use tokio::time::{Instant, sleep};

use super::{Retention, strict::EXPIRY_INTERVAL};
use crate::{
    deletions::Revision,
    error::overloaded,
    idle::{Idle, NEVER, NOW},
    log::{
        SubmitQueue,
        compaction::{CHECK_INTERVAL, current_grace_ms, grace_ms, record_of},
    },
    term::Leading,
};

/// An archived object with trimmed entries is replaced if no pass has followed for this many grace periods.
const QUIET_PERIOD_COUNT: u64 = 4;
/// The log can be this many times as large as its readable records before that counts toward a quota.
const UNCHARGED_FACTOR: u64 = 4;

impl Retention {
    /// The bytes that count toward a quota. The copies that a pass makes and leaves to be trimmed normally do not.
    pub(crate) fn charged_size(&self) -> u64 {
        let size = self.retained_size();
        self.replica
            .compacted()
            .map_or(size, |view| (view.base_size() + view.dirty_size).clamp(size / UNCHARGED_FACTOR, size))
    }

    /// Runs while this replica leads.
    pub(in crate::log) async fn follow_compaction(&self, leading: &Leading) {
        let mut awaited = None;
        let mut expired_at = Instant::now();
        let elected_ms = self.replica.services.now_ms();
        let mut idle = Idle::new(&self.replica);
        loop {
            idle.wait(if self.may_trim_compacted() { NOW } else { NEVER }).await;
            sleep(CHECK_INTERVAL).await;
            idle.begin_round();
            let mut result = self.trim_to_cut(leading, elected_ms, &mut awaited).await;
            if expired_at.elapsed() >= EXPIRY_INTERVAL.min(Duration::from_millis(self.replica.settings().retention_ms))
            {
                expired_at = Instant::now();
                result = result.and(self.apply_limits(leading).await);
            }
            if let Err(cause) = result {
                tracing::debug!(
                    partition = self.replica.name(),
                    error = cause.message,
                    "cannot apply retention; will retry"
                );
            }
        }
    }

    /// Whether a trim can become due without a new entry or new settings.
    fn may_trim_compacted(&self) -> bool {
        let settings = self.replica.settings();
        let view = self.replica.compacted().unwrap_or_default();
        view.trimmed_for < view.base.index
            || settings.retention_ms > 0
            || settings.retention_bytes > 0
            || self.replica.is_archived()
    }

    /// `awaited` is the oldest base whose trim is outstanding. Frequent passes would postpone that of the newest forever.
    async fn trim_to_cut(
        &self,
        leading: &Leading,
        elected_ms: u64,
        awaited: &mut Option<Arc<Base>>,
    ) -> Result<(), Error> {
        let replica = &self.replica;
        let view = self.replica.compacted().unwrap_or_default();
        if view.trimmed_for >= view.base.index {
            return self.drop_trimmed_from_archive(leading, &view.base).await;
        }
        let backup_index = self.backup_floor().min(self.holds.backup_index().unwrap_or(u64::MAX));
        let is_due = |base: &Arc<Base>| {
            // Producers can retry only while there is a leader.
            let age_ms = replica.services.now_ms().abs_diff(base.cut_time_ms.max(elected_ms));
            base.index <= backup_index && age_ms >= current_grace_ms(replica)
        };
        let oldest = awaited.get_or_insert_with(|| view.base.clone()).clone();
        let Some(base) = [view.base, oldest].into_iter().find(is_due) else { return Ok(()) };
        let mut log_start = base.cut;
        if planted::has(Bug::TrimPastBase) {
            let entries = replica.read_entries(base.index..base.index + 1, 1).await?;
            log_start = entries.first().map(|entry| super::strict::start_after(&entry.header));
        }
        *awaited = None;
        let record = wire::ControlRecord { log_start, ..record_of(Command::TrimFor(base.index)) };
        leading.propose(record).await.map(drop).map_err(|cause| replica.propose_error(&cause, true))
    }

    /// The object that spans the log start would keep removed values until the next pass, which may never come. Ending
    /// the archive's index makes the uploads begin again at the log start.
    async fn drop_trimmed_from_archive(&self, leading: &Leading, base: &Base) -> Result<(), Error> {
        let replica = &self.replica;
        let first_archived = replica.machine.archive_index().and_then(|index| Some(index.extents.first()?.first_index));
        if first_archived.is_none_or(|first| first >= extents::first_index(base.cut))
            || replica.services.now_ms().abs_diff(base.started_ms) < QUIET_PERIOD_COUNT * grace_ms(replica)
            || replica.has_remote_entries()
        {
            return Ok(());
        }
        let archive = Some(wire::ArchiveCommand { command: Some(archive_command::Command::End(true)) });
        let record = wire::ControlRecord { archive, ..Default::default() };
        leading.submissions().delete(leading.term(), Some(replica.revision()), record).await
    }

    /// The size limit applies to the base only, so that updates of some keys never push out the others.
    async fn apply_limits(&self, leading: &Leading) -> Result<(), Error> {
        let revision = self.replica.revision();
        let replica = &self.replica;
        let settings = self.replica.settings();
        let mut start = 0;
        if settings.retention_ms > 0 && replica.may_expire() {
            start = replica.offset_at_time(self.cutoff_ms(settings.retention_ms)).await?.0;
        }
        let view = replica.compacted().unwrap_or_default();
        // A gap is not worth an entry, and would put its readers out of range.
        if view.parts_from(view.start).first().is_some_and(|part| start < part.next_offset) && start > view.start {
            let first = replica.read_base(&view, view.start, 1).await?;
            start = if first.iter().any(|batch| batch.header.base_offset.0 < start) { start } else { 0 };
        }
        if settings.retention_bytes > 0 {
            let mut later_size = 0;
            let last_dropped = view.base.parts.iter().rfind(|part| {
                later_size += part.size;
                later_size - part.size >= settings.retention_bytes
            });
            start = start.max(last_dropped.map_or(0, |part| part.next_offset));
        }
        let floor = self.holds.lowest().map_or(u64::MAX, |hold| hold.floor.0);
        self.delete_before(leading.submissions(), leading.term(), Some(revision), start.min(floor)).await
    }

    /// Returns when the records before `offset` are unreadable here.
    pub(super) async fn delete_before(
        &self,
        submissions: &SubmitQueue,
        term: Term,
        revision: Option<Revision>,
        offset: u64,
    ) -> Result<(), Error> {
        let replica = &self.replica;
        if offset > replica.first_offset().0 {
            submissions.delete(term, revision, record_of(Command::Start(offset))).await?;
        }
        if offset > replica.first_offset().0 {
            return Err(overloaded(format_args!("a circuit has just started to read {}; retry later", replica.name())));
        }
        Ok(())
    }
}
