//! Key compaction (ADR 54): decides on the leader when a pass runs, and how far.
//!
//! ```text
//!   pass.rs        one pass: marks the replaced records, writes the others, and installs them as the base
//!   keys.rs        the last record of each key, in bounded memory
//!   tombstones.rs  when tombstones expire
//!   base.rs        writes and reads the parts of a base
//!   space.rs       keeps disk space free for the next pass
//! ```
//!
//! `retention/compacted.rs` trims the log afterwards.

mod base;
mod keys;
mod pass;
mod space;
mod tombstones;

use std::{sync::Arc, time::Duration};

use arqon_archive::extents;
use arqon_proto::wire::{self, LogStart, compaction_command::Command};
use arqon_spine_core::{
    error::{Error, ErrorKind, invalid},
    state::CompactedView,
};
use futures_util::future::join;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use self::pass::Pass;
pub use self::space::NodeCompaction;
use super::{Retention, WeakSubmitQueue, records::read_batch_containing};
use crate::{
    Replica,
    idle::{Idle, NOW},
    metrics::add,
    term::Leading,
};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Fewer new bytes than this wait for the topic's delay.
const DIRTY_SIZE_MIN: u64 = 1 << 20;
/// From this share of its stored-bytes quota on, a tenant's passes start at a fraction of the base's size.
const TIGHT_QUOTA_PERCENT: u64 = 75;
const TIGHT_QUOTA_DIVISOR: u64 = 8;
const GRACE_MS_MAX: u64 = 60_000;
const URGENT_GRACE_MS: u64 = 1_000;
/// A failed pass may leave parts in the log, so the pause after it doubles up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
/// The pause after a pass that lacked disk space, for which writers may be waiting.
const FULL_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long one request waits for its pass. It is shorter than the timeout of requests between nodes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a requested pass waits for circuit edges to log their cursors.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a data entry stays in the log, so that a producer's retry can be compared with it. Automatic passes also
/// leave it alone, so that consumers at the tail see every update.
pub(super) fn grace_ms(replica: &Replica) -> u64 {
    GRACE_MS_MAX.min(replica.settings().compaction.unwrap_or_default().delay_ms / 2)
}

/// Whether a full quota or disk holds up writers. The usual amount of new data may then never arrive.
fn is_urgent(replica: &Replica) -> bool {
    replica.lacks_space() || replica.services.quotas(&replica.topic.tenant).stores_at_least(100)
}

/// [`grace_ms`], but short while writers wait for the space.
pub(super) fn current_grace_ms(replica: &Replica) -> u64 {
    if is_urgent(replica) { grace_ms(replica).min(URGENT_GRACE_MS) } else { grace_ms(replica) }
}

pub(super) fn record_of(command: Command) -> wire::ControlRecord {
    wire::ControlRecord { compaction: Some(wire::CompactionCommand { command: Some(command) }), ..Default::default() }
}

/// Compacts one partition.
///
/// A request's *ticket* is the index of an entry that was committed for it, so it is also valid on the next leader.
pub(crate) struct Compactor {
    replica: Arc<Replica>,
    retention: Arc<Retention>,
    /// The highest ticket that was presented.
    requested: watch::Sender<u64>,
    /// The highest ticket whose pass has ended, and what held that pass back.
    served: watch::Sender<(u64, Result<String, Error>)>,
    /// Why the last attempt failed, if it did.
    problem: watch::Sender<String>,
}

impl Compactor {
    pub(crate) fn new(replica: Arc<Replica>, retention: Arc<Retention>) -> Self {
        let served = watch::Sender::new((0, Ok(String::new())));
        Self { replica, retention, requested: watch::Sender::default(), served, problem: watch::Sender::default() }
    }

    /// `None` unless the topic is compacted.
    pub(crate) fn status(&self) -> Option<wire::CompactionStatus> {
        let status = self.replica.compacted()?.status();
        let problem = self.replica.leading_term().map(|_| self.problem.borrow().clone()).unwrap_or_default();
        Some(wire::CompactionStatus { problem, ..status })
    }

    /// Waits for some seconds for the pass of `ticket`. A ticket of 0 asks for a new pass.
    pub(crate) async fn request(
        &self,
        submissions: &WeakSubmitQueue,
        mut ticket: u64,
    ) -> Result<wire::CompactTopicResponse, Error> {
        let replica = &self.replica;
        let leading = Leading::now(replica, submissions).ok_or_else(|| replica.not_leader())?;
        let applied = || replica.group.readable().borrow().index.unwrap_or_default().0;
        if ticket == 0 {
            leading.barrier().await.map_err(|cause| replica.propose_error(&cause, true))?;
            ticket = applied();
        }
        replica.confirm_leader().await?;
        if ticket > applied() {
            return Err(invalid("ticket", format_args!("{} has not issued the ticket {ticket}", replica.name())));
        }
        self.requested.send_modify(|requested| *requested = ticket.max(*requested));
        let mut served = self.served.subscribe();
        let ended = timeout(WAIT_TIMEOUT, served.wait_for(|(served, _)| *served >= ticket)).await;
        let held_by = ended.ok().and_then(Result::ok).map(|ended| ended.1.clone()).transpose()?;
        let done = held_by.is_some();
        let held_by = held_by.unwrap_or_default();
        Ok(wire::CompactTopicResponse { ticket, done, status: self.status(), held_by })
    }

    /// Runs while this replica leads.
    pub(crate) async fn run(self: Arc<Self>, leading: Leading) {
        let mut readable = self.replica.group.readable();
        while self.replica.machine.lock().state.compacted().is_none() {
            let mark = wire::ControlRecord { compaction: Some(Default::default()), ..Default::default() };
            if leading.propose(mark).await.is_err() {
                timeout(CHECK_INTERVAL, readable.changed()).await.ok();
            }
        }
        join(self.retention.follow_compaction(&leading), self.run_passes(&leading)).await;
    }

    async fn run_passes(&self, leading: &Leading) {
        let mut requested = self.requested.subscribe();
        let mut pause = CHECK_INTERVAL;
        let mut idle = Idle::new(&self.replica);
        loop {
            idle.begin_round();
            let ticket = *requested.borrow_and_update();
            let is_requested = ticket > self.served.borrow().0;
            let result = match is_requested {
                true => self.compact_all(leading).await,
                false => self.compact(leading, false).await.map(|()| String::new()),
            };
            // The term is ending, and the next leader serves the ticket.
            if result.as_ref().is_err_and(|cause| leading.is_over() || matches!(cause.kind, ErrorKind::NotLeader(_))) {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            if let Err(cause) = &result {
                add(&self.replica.metrics.compaction_failure_count, 1);
                tracing::warn!(partition = self.replica.name(), error = cause.message, "cannot compact; will retry");
            }
            pause = match &result {
                Ok(_) => CHECK_INTERVAL,
                Err(cause) if cause.kind == ErrorKind::StorageFull => FULL_RETRY_DELAY,
                Err(_) => RETRY_DELAY_MAX.min(pause * 2),
            };
            self.problem.send_replace(result.as_ref().err().map(|cause| cause.message.clone()).unwrap_or_default());
            let due_ms = if result.is_ok() { self.due_ms() } else { NOW };
            if is_requested {
                self.served.send_modify(|served| *served = (ticket, result));
            }
            tokio::select! {
                _ = requested.changed() => {}
                _ = join(sleep(pause), idle.wait(due_ms)) => {}
            }
        }
    }

    /// Until this time, a pass over the current log would change nothing.
    fn due_ms(&self) -> u64 {
        let replica = &self.replica;
        let view = replica.compacted().unwrap_or_default();
        let log_end = replica.group.readable().borrow().next_offset.0;
        let horizon_ms = replica.horizon_ms();
        let expiry_ms = horizon_ms.saturating_sub(replica.settings().compaction.unwrap_or_default().tombstone_ms);
        let has_work = log_end > view.end()
            || view.start > view.base.start
            || tombstones::first_kept(&view.base, expiry_ms) > view.base.tombstones_start
            || replica.has_remote_entries()
            || !replica.machine.lock().state.pending_parts().is_empty();
        if has_work { NOW } else { horizon_ms }
    }

    /// Compacts the committed records, and returns what held some of them back.
    async fn compact_all(&self, leading: &Leading) -> Result<String, Error> {
        let end = self.replica.group.readable().borrow().next_offset;
        let started = Instant::now();
        let blocking_hold = || self.retention.holds.lowest().filter(|hold| hold.floor < end);
        while blocking_hold().is_some() && started.elapsed() < HOLD_TIMEOUT {
            sleep(CHECK_INTERVAL).await;
        }
        let hold = blocking_hold();
        self.compact(leading, true).await?;
        let view = self.replica.compacted().unwrap_or_default();
        Ok(match hold.or_else(blocking_hold) {
            _ if view.end() >= end.0 => String::new(),
            Some(hold) => format!("{hold}; {}", hold.remedy(&self.replica.topic.name)),
            None => "the topic's compaction lag".to_owned(),
        })
    }

    /// Runs a pass if one is due.
    async fn compact(&self, leading: &Leading, is_requested: bool) -> Result<(), Error> {
        if let Some(pass) = Pass::interrupted(&self.replica, leading, self.hold_floor()).await? {
            let _running = self.replica.services.compaction().running.lock().await;
            Box::pin(pass.run()).await?;
            add(&self.replica.metrics.compaction_count, 1);
        }
        if self.plan(leading, is_requested).await?.is_none() {
            return Ok(());
        }
        if !is_requested && is_urgent(&self.replica) {
            // Lets the pass cover the last writes too.
            sleep(Duration::from_millis(URGENT_GRACE_MS)).await;
        }
        let _running = self.replica.services.compaction().running.lock().await;
        // The wait may have been long.
        let Some(pass) = self.plan(leading, is_requested).await? else { return Ok(()) };
        Box::pin(pass.run()).await?;
        add(&self.replica.metrics.compaction_count, 1);
        Ok(())
    }

    fn hold_floor(&self) -> u64 {
        self.retention.holds.lowest().map_or(u64::MAX, |hold| hold.floor.0)
    }

    async fn plan<'a>(&'a self, leading: &'a Leading, is_requested: bool) -> Result<Option<Pass<'a>>, Error> {
        let replica = &*self.replica;
        let now_ms = self.replica.services.now_ms();
        let view = replica.compacted().unwrap_or_default();
        let settings = replica.settings().compaction.unwrap_or_default();
        let base = &*view.base;
        let log_end = replica.group.readable().borrow().next_offset.0;
        let idle_ms = now_ms.abs_diff(base.started_ms);
        // Until the last pass has freed its space, another one only adds a copy.
        let is_early = view.trimmed_for < base.index || idle_ms < current_grace_ms(replica);
        if !is_requested && (is_early || !replica.services.are_settings_confirmed()) {
            return Ok(None);
        }
        let expiry_ms =
            replica.may_expire().then(|| replica.services.held_time_ms().saturating_sub(settings.tombstone_ms));
        let tombstones_start = tombstones::first_kept(base, expiry_ms.unwrap_or(0));
        let has_expired_records = view.start > base.start || tombstones_start > base.tombstones_start;
        // After a restore, a pass brings the records back to the disks.
        let remote =
            replica.machine.archive_index().filter(|_| replica.has_remote_entries()).and_then(|it| it.local_start);
        let tenant = replica.services.quotas(&replica.topic.tenant);
        let is_overdue = is_requested || idle_ms >= settings.delay_ms || is_urgent(replica);
        let due_size = match tenant.stores_at_least(TIGHT_QUOTA_PERCENT) {
            true => view.base_size() / TIGHT_QUOTA_DIVISOR + 1,
            false => view.base_size().max(DIRTY_SIZE_MIN),
        };
        let is_due = |cut: LogStart| {
            let has_work = cut.offset > view.end() || (has_expired_records && cut.index >= base.index);
            let dirty_size = view.dirty_size_before(cut.offset, log_end);
            (has_work && is_overdue) || dirty_size >= due_size || remote.is_some_and(|remote| cut.index >= remote.index)
        };
        // Finding the cut reads the log.
        if !is_due(LogStart { term: 0, index: u64::MAX, offset: log_end }) {
            return Ok(None);
        }
        let lag_ms = settings.lag_ms.max(if is_requested { 0 } else { current_grace_ms(replica) });
        let cutoff_ms = (lag_ms > 0).then(|| self.retention.cutoff_ms(lag_ms));
        let cut = self.find_cut(&view, cutoff_ms).await?;
        // A cut before the old base leaves it on the disk, so there must be space for yet another pass.
        let fits = |cut: &LogStart| {
            cut.index >= base.index || replica.pass_size_max() >= replica.reserved_size() + view.base_size()
        };
        let Some(cut) = cut.filter(|cut| is_due(*cut) && fits(cut)) else { return Ok(None) };
        let start = view.start.min(cut.offset);
        let plan =
            wire::PassPlan { cut: Some(cut), start, started_ms: now_ms, tombstones_start, settings: Some(settings) };
        Ok(Some(Pass { replica, leading, view, cut, plan, written: Vec::new() }))
    }

    /// The position before the first batch that is held, or was written from `time_ms` on. `None` unless it is after
    /// the last cut.
    async fn find_cut(&self, view: &CompactedView, time_ms: Option<u64>) -> Result<Option<LogStart>, Error> {
        let replica = &self.replica;
        let readable = *self.replica.group.readable().borrow();
        let mut limit = self.hold_floor();
        if let Some(time_ms) = time_ms {
            limit = limit.min(replica.offset_at_time(time_ms).await?.0);
        }
        if limit >= readable.next_offset.0 {
            let offset = readable.next_offset.0;
            return Ok(readable.index.map(|index| LogStart { term: readable.term.0, index: index.0, offset }));
        }
        if limit < view.end() {
            return Ok(None);
        }
        let kept = read_batch_containing(replica, limit).await?.header;
        if kept.index.0 <= extents::first_index(view.base.cut.or(*replica.machine.log_start().borrow())) {
            return Ok(None);
        }
        let index = kept.index.0 - 1;
        let offset = kept.base_offset.0;
        let before = replica.read_entries(index..index + 1, 1).await?;
        Ok(before.first().map(|entry| LogStart { term: entry.header.term.0, index, offset }))
    }
}
