//! Log retention by age and size, and explicit trims.
//!
//! The leader finds whole segments that have expired, or receives a trim request, and proposes a new log start. Each
//! replica trims its own log when it applies that entry. The log start is therefore the same on all replicas and never
//! moves backwards, even after a leader change. With strict retention it also moves within segments: see `strict.rs`.
//!
//! A tenant at its stored-bytes quota cannot write, so its active segments never fill. For tenants with that quota, the
//! active segment is therefore trimmed too, once none of its records is needed.
//!
//! Compacted topics have other rules: see `compacted.rs`.

mod archived;
mod compacted;
mod confirmed;
mod future_times;
mod preview;
mod strict;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{Offset, RaftIndex, Term, TopicClass, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use arqon_storage::LogPosition;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::{Holds, SubmitQueue, WeakSubmitQueue};
use crate::{
    Replica,
    deletions::Revision,
    idle::{Idle, NEVER, NOW},
    settings::Settings,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a trim response waits for the leader's own segments to be deleted.
const TRIM_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a trim waits for the batch at which it ends.
const BOUNDARY_TIMEOUT: Duration = Duration::from_secs(3);

/// The records that a trim deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimBefore {
    /// Records before this offset.
    Offset(Offset),
    /// Records before the first one with this time or a later one, in ms since 1970.
    TimeMs(u64),
}

/// How far a trim gets.
struct TrimPlan {
    start: Option<wire::LogStart>,
    /// Whether it frees local segments.
    frees_segments: bool,
    /// Why it stops short of the last batch boundary.
    failure: Option<Error>,
}

/// Advances the log start of one partition, and trims the local log to it.
pub(crate) struct Retention {
    replica: Arc<Replica>,
    pub(super) holds: Arc<Holds>,
    /// When this replica last purged its log.
    purged_at: Mutex<Option<Instant>>,
    dropped_unworked: AtomicU64,
    /// Bytes of expired entries that the archive's index still covers, because they share a page with others.
    expired_size: AtomicU64,
    /// The result of `Log::purged_size`, and the position that it was computed for.
    purged_size: Mutex<(Option<LogPosition>, u64)>,
    confirmed: watch::Sender<confirmed::Confirmed>,
    /// The last entry that may expire while a backup is in progress, and when that backup was last heard of.
    backup_hold: Mutex<Option<(u64, Instant)>>,
    future_times: Mutex<future_times::FutureTimes>,
}

impl Retention {
    pub(crate) fn new(replica: Arc<Replica>, holds: Arc<Holds>) -> Self {
        Self {
            replica,
            holds,
            purged_at: Mutex::default(),
            dropped_unworked: AtomicU64::new(0),
            expired_size: AtomicU64::new(0),
            purged_size: Mutex::default(),
            confirmed: watch::Sender::default(),
            backup_hold: Mutex::default(),
            future_times: Mutex::default(),
        }
    }

    /// Bytes of the entries from the log start on.
    pub(crate) fn retained_size(&self) -> u64 {
        let log = self.replica.group.log();
        let mut cached = self.purged_size.lock();
        let purged = log.purged();
        if cached.0 != purged {
            *cached = (purged, log.purged_size());
        }
        log.size_from(Offset(0)).saturating_sub(cached.1)
    }

    /// Number of *unworked* jobs that age or size retention dropped while this replica led: jobs in a partition that
    /// had no queue group yet. The term is that of `--unworked-jobs`.
    pub(crate) fn dropped_unworked(&self) -> u64 {
        self.dropped_unworked.load(Relaxed)
    }

    /// Runs until `closing` turns true or the replica halts.
    pub(crate) async fn run(self: Arc<Self>, submissions: WeakSubmitQueue, closing: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            () = self.run_rounds(submissions, closing) => {}
            () = self.confirm_objects() => {}
        }
    }

    async fn run_rounds(&self, submissions: WeakSubmitQueue, mut closing: watch::Receiver<bool>) {
        let replica = &self.replica;
        let mut log_start = replica.machine.log_start();
        let mut archive_index = replica.machine.watch_archive_index();
        let mut settings = replica.settings.subscribe();
        let mut confirmed = self.confirmed.subscribe();
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut idle = Idle::new(replica);
        let mut due_ms = NOW;
        loop {
            let tick = async {
                idle.wait(due_ms).await;
                ticks.tick().await;
            };
            let is_tick = tokio::select! {
                biased;
                _ = closing.wait_for(|is_closing| *is_closing) => return,
                _ = log_start.changed() => false,
                _ = archive_index.changed() => true,
                _ = settings.changed() => true,
                _ = confirmed.changed() => true,
                () = tick => true,
            };
            if replica.group.halted().is_some() {
                return;
            }
            idle.begin_round();
            let start = *log_start.borrow_and_update();
            let index = archive_index.borrow_and_update().clone();
            let target = index.map_or(start, |index| self.limit_to_confirmed(index.local_start));
            let round = async {
                if is_tick {
                    self.propose_log_start(&submissions).await;
                }
                self.trim_log(target).await;
            };
            tokio::select! {
                _ = closing.wait_for(|is_closing| *is_closing) => return,
                () = round => {}
            }
            let is_purged = replica.group.log().purged().map(|at| at.index.0) >= target.map(|start| start.index);
            due_ms = match replica.leading_term() {
                _ if !is_purged => NOW,
                None => NEVER,
                // Local retention also depends on the free space of other nodes.
                Some(_) if replica.is_archived() => NOW,
                Some(_) => self.due_ms(),
            };
        }
    }

    /// Until this time, no record or segment of the current log is past the topic's limits, even without any hold.
    fn due_ms(&self) -> u64 {
        let replica = &self.replica;
        let settings = replica.settings();
        let limit = |value: u64| (value > 0 && !replica.is_compacted()).then_some(value);
        let age_ms = limit(settings.retention_ms);
        let horizon_ms = replica.horizon_ms();
        let log = replica.group.log();
        if log.retention_point(horizon_ms, age_ms, limit(settings.retention_bytes), Offset(u64::MAX)).is_some() {
            return NOW;
        }
        let readable = *replica.group.readable().borrow();
        let Some((age_ms, through)) = age_ms.zip(readable.index) else { return NEVER };
        let start = replica.log_start();
        let cutoff_ms = self.timestamp_of(horizon_ms.saturating_sub(age_ms));
        let is_first_kept = || log.offset_at_time(cutoff_ms, through).is_ok_and(|kept| kept <= start);
        if start >= readable.next_offset || (!replica.is_remote(start) && is_first_kept()) { horizon_ms } else { NOW }
    }

    /// Moves the log start to the last segment boundary at or before `before`, or with strict retention to the last batch
    /// boundary. Returns the first retained offset. `only_check` makes this a dry run.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR naming the retention hold that still needs records before `before`;
    /// OFFSET_OUT_OF_RANGE if `before` is beyond the committed end; OVERLOADED and UNKNOWN_OUTCOME.
    pub(crate) async fn trim(
        &self,
        submissions: &SubmitQueue,
        before: TrimBefore,
        only_check: bool,
    ) -> Result<Offset, Error> {
        let replica = &self.replica;
        let term = replica.require_leader()?;
        let (before, inexact) = self.trim_offset(before).await?;
        if replica.is_compacted() {
            inexact.map_or(Ok(()), Err)?;
            if !only_check {
                self.delete_before(submissions, term, None, before.0).await?;
            }
            return Ok(replica.first_offset());
        }
        let log_start = replica.log_start();
        if only_check {
            return Ok(log_start);
        }
        let TrimPlan { start, frees_segments, failure } = self.plan_trim(before).await?;
        if let Some(start) = start.filter(|start| start.offset > log_start.0) {
            submissions.delete(term, None, start_record(start)).await?;
            if frees_segments {
                // Followers free their disks when they apply the entry.
                let position = LogPosition { term: Term(start.term), index: RaftIndex(start.index) };
                timeout(TRIM_TIMEOUT, replica.group.trimmed(position)).await.ok();
            }
        }
        // If the last batch cannot be read, the trim has gone as far as it could, but is not complete.
        let Some(cause) = failure.or(inexact).filter(|_| replica.settings().strict_retention) else {
            return Ok(replica.log_start());
        };
        let name = replica.name();
        let start = replica.log_start();
        let message = format!("{name} is trimmed only to offset {start}; repeat the trim later: {}", cause.message);
        Err(Error { message, ..cause })
    }

    async fn plan_trim(&self, before: Offset) -> Result<TrimPlan, Error> {
        let replica = &self.replica;
        let point = self.end_of_log().filter(|(_, end)| *end <= before);
        let point = point.or_else(|| self.segment_boundary_at_or_before(before));
        let local = point.map(|(at, offset)| wire::LogStart { term: at.term.0, index: at.index.0, offset: offset.0 });
        let is_archived = replica.machine.archive_index().is_some();
        let remote = if is_archived { self.object_boundary_at_or_before(before).await? } else { None };
        let whole = local.into_iter().chain(remote).max_by_key(|start| start.index);
        let mut batch = Ok(None);
        if replica.settings().strict_retention && whole.is_none_or(|start| start.offset < before.0) {
            let found = timeout(BOUNDARY_TIMEOUT, Box::pin(self.batch_boundary_at_or_before(before))).await;
            batch = found.unwrap_or_else(|_| Err(replica.moved_error()));
        }
        let start = whole.into_iter().chain(batch.clone().ok().flatten()).max_by_key(|start| start.index);
        Ok(TrimPlan { start, frees_segments: !is_archived && local.is_some(), failure: batch.err() })
    }

    /// The timestamp before which batches are older than `age_ms`, by the held time.
    pub(in crate::log) fn cutoff_ms(&self, age_ms: u64) -> u64 {
        self.timestamp_of(self.replica.services.held_time_ms().saturating_sub(age_ms))
    }

    /// Whether only holds keep a batch with this timestamp from expiring.
    pub(crate) fn is_past_age(&self, time_ms: u64) -> bool {
        let (age_ms, _) = self.limits(&self.replica.settings());
        age_ms.is_some_and(|age_ms| time_ms < self.cutoff_ms(age_ms))
    }

    /// The timestamp before which all batches were written before `time_ms`.
    fn timestamp_of(&self, time_ms: u64) -> u64 {
        let replica = &self.replica;
        // Joins and pipelines hold batches by their timestamps.
        if !replica.has_future_timestamps() || self.holds.joins.name().is_some() {
            return time_ms;
        }
        let last_ms = replica.machine.lock().state.last_time_ms();
        let now_ms = replica.services.now_ms();
        let mut times = self.future_times.lock();
        if times.mark(last_ms, now_ms, replica.settings().retention_ms) {
            replica.cause_time_ms.fetch_max(last_ms + 1, Relaxed);
        }
        times.timestamp_of(time_ms, now_ms)
    }

    /// The last segment boundary before `floor` that is past either limit.
    fn retention_point(&self, age_ms: Option<u64>, size: Option<u64>, floor: Offset) -> Option<(LogPosition, Offset)> {
        let cutoff_ms = age_ms.map_or(0, |age_ms| self.cutoff_ms(age_ms));
        self.replica.group.log().retention_point(cutoff_ms, age_ms.map(|_| 0), size, floor)
    }

    /// The last committed segment boundary at or before `offset`, as a trim position and the resulting log start.
    fn segment_boundary_at_or_before(&self, offset: Offset) -> Option<(LogPosition, Offset)> {
        // A size limit of 0 makes every segment eligible, so only `offset` limits the result.
        self.replica.group.log().retention_point(0, None, Some(0), offset)
    }

    /// The trim position that leaves no record, if there are records and the tenant has a stored-bytes quota.
    fn end_of_log(&self) -> Option<(LogPosition, Offset)> {
        let replica = &self.replica;
        let readable = *replica.group.readable().borrow();
        let position = LogPosition { term: readable.term, index: readable.index? };
        (readable.next_offset > replica.log_start() && replica.services.has_storage_quota(&replica.topic.tenant))
            .then_some((position, readable.next_offset))
    }

    /// Whether all records before the trim position `point` are older than `age_ms`.
    fn has_expired(&self, (position, end): (LogPosition, Offset), age_ms: u64) -> bool {
        self.replica.group.log().offset_at_time(self.cutoff_ms(age_ms), position.index).is_ok_and(|newer| newer >= end)
    }

    /// Resolves `before` to an offset, and checks that it is committed and that no hold blocks the trim. If the store does
    /// not deliver the object that holds a time, returns the start of that object and the error.
    async fn trim_offset(&self, before: TrimBefore) -> Result<(Offset, Option<Error>), Error> {
        let mut inexact = None;
        let readable = *self.replica.group.readable().borrow();
        let before = match before {
            TrimBefore::Offset(offset) => offset,
            TrimBefore::TimeMs(time_ms) => {
                let found = timeout(BOUNDARY_TIMEOUT, self.replica.offset_at_time(time_ms)).await;
                match found.unwrap_or_else(|_| Err(self.replica.moved_error())) {
                    Err(cause) if self.replica.is_remote(self.replica.log_start()) => {
                        inexact = Some(cause);
                        let (last, _) =
                            self.replica.archive_reader()?.last_expired(|it, _| it.last_time_ms < time_ms).await;
                        Offset(last.map_or(0, |last| last.next_offset))
                    }
                    found => found?,
                }
                .min(readable.next_offset)
            }
        };
        if before > readable.next_offset {
            let message = format_args!(
                "{} ends at offset {}, so it cannot be trimmed to {before}",
                self.replica.name(),
                readable.next_offset
            );
            return Err(
                error(ErrorKind::OutOfRange { log_start: self.replica.first_offset().0 }, message).about("before")
            );
        }
        match self.holds.lowest_blocking_trim() {
            Some(hold) if hold.floor < before => {
                let name = self.replica.name();
                let remedy = hold.remedy(&self.replica.topic.name);
                let message = format!("{name} cannot be trimmed to {before}: it is held by {hold}; {remedy}");
                Err(invalid("before", message))
            }
            _ => Ok((before, inexact)),
        }
    }

    /// On the leader, proposes a new log start if segments are past the age or size limit.
    pub(crate) async fn propose_log_start(&self, submissions: &WeakSubmitQueue) {
        let (Some(term), Some(submissions)) = (self.replica.leading_term(), submissions.upgrade()) else { return };
        let revision = self.replica.revision();
        if let Some(index) = self.replica.machine.archive_index() {
            if let Some(record) = self.next_local_start(&index) {
                // The next round retries.
                submissions.delete(term, Some(revision), record).await.ok();
            }
            Box::pin(self.expire_archived(&submissions, term)).await.ok();
        }
        let (age_ms, size) = self.limits(&self.replica.settings());
        // The local log does not show the age of events that are only in the archive.
        let age_ms = age_ms.filter(|_| !self.replica.is_remote(self.replica.log_start()));
        let floor = self.holds.lowest_blocking_expiry().map_or(Offset(u64::MAX), |hold| hold.floor);
        let point =
            self.end_of_log().filter(|end| end.1 <= floor && age_ms.is_some_and(|age| self.has_expired(*end, age)));
        let point = point.or_else(|| self.retention_point(age_ms, size, floor));
        let Some((position, offset)) = point.and_then(|point| self.limit_to_replay_holds(point)) else { return };
        let start = wire::LogStart { term: position.term.0, index: position.index.0, offset: offset.0 };
        let applied_start = *self.replica.machine.log_start().borrow();
        if applied_start.is_some_and(|applied_start| applied_start.index >= start.index)
            || start.index > self.backup_floor()
        {
            return;
        }
        if let Err(cause) = self.drop_before(&submissions, term, revision, start).await {
            // The next round retries.
            tracing::debug!(partition = self.replica.name(), error = cause.message, "cannot advance the log start");
        }
    }

    /// The limits on age and size that may move the log start now.
    fn limits(&self, settings: &Settings) -> (Option<u64>, Option<u64>) {
        let limit = |value: u64| (value > 0 && !self.replica.is_compacted()).then_some(value);
        let is_free = self.holds.allow_size_retention();
        let may_expire = self.replica.may_expire() && (is_free || !settings.strict_retention);
        let now_ms = self.replica.services.held_time_ms();
        // A hold that began in the future began under a wrong clock, so it may be as old as that error.
        let held_ms = self.holds.results_held_since_ms().map_or(0, |since_ms| now_ms.abs_diff(since_ms));
        let age_ms = limit(settings.retention_ms).map(|age_ms| age_ms.saturating_add(held_ms));
        (age_ms.filter(|_| may_expire && held_ms < now_ms), limit(settings.retention_bytes).filter(|_| is_free))
    }

    /// Moves the log start, and counts the jobs that no worker has received.
    async fn drop_before(
        &self,
        submissions: &SubmitQueue,
        term: Term,
        revision: Revision,
        start: wire::LogStart,
    ) -> Result<(), Error> {
        let count = start.offset.saturating_sub(self.replica.log_start().0);
        let has_no_groups = self.has_no_groups();
        submissions.delete(term, Some(revision), start_record(start)).await?;
        if has_no_groups && count > 0 {
            self.count_dropped(count);
        }
        Ok(())
    }

    /// Moves the trim position `point` back to keep what replays need, up to the limit on what they may retain.
    fn limit_to_replay_holds(&self, point: (LogPosition, Offset)) -> Option<(LogPosition, Offset)> {
        let holds = self.holds.replay_holds();
        let Some(floor) = holds.iter().map(|(_, floor)| *floor).min().filter(|floor| *floor < point.1) else {
            return Some(point);
        };
        let log = self.replica.group.log();
        let size_max = holds.iter().map(|(replay, _)| replay.spec().hold_bytes).max().unwrap_or(0);
        let kept = log.size_from(point.1);
        if log.size_from(floor) - kept <= size_max {
            return self.segment_boundary_at_or_before(floor);
        }
        log.retention_point(0, None, Some(kept + size_max), point.1)
    }

    /// Whether this is a jobs partition that has no queue group yet.
    fn has_no_groups(&self) -> bool {
        let is_for_workers = self.replica.class == TopicClass::Jobs && !self.replica.topic.has_questions();
        is_for_workers && self.replica.machine.lock().state.queues().next().is_none()
    }

    fn count_dropped(&self, count: u64) {
        self.dropped_unworked.fetch_add(count, Relaxed);
        self.replica.metrics.dropped_unworked_count.fetch_add(count, Relaxed);
        tracing::warn!(
            topic = self.replica.topic.name,
            partition = self.replica.partition.0,
            jobs = count,
            "retention dropped jobs that no worker had received"
        );
    }

    async fn trim_log(&self, start: Option<wire::LogStart>) {
        let Some(start) = start else { return };
        let through = LogPosition { term: Term(start.term), index: RaftIndex(start.index) };
        if self.replica.group.log().purged() >= Some(through) {
            return;
        }
        {
            let mut purged_at = self.purged_at.lock();
            if !self.is_purge_due(through, *purged_at) {
                return;
            }
            *purged_at = Some(Instant::now());
        }
        match self.replica.group.trim(through).await {
            Ok(()) => tracing::debug!(
                topic = self.replica.topic.name,
                partition = self.replica.partition.0,
                log_start = start.offset,
                "log trimmed"
            ),
            // Tried again with the next round.
            Err(error) => tracing::warn!(
                topic = self.replica.topic.name,
                partition = self.replica.partition.0,
                %error,
                "cannot trim the log"
            ),
        }
    }
}

fn start_record(start: wire::LogStart) -> wire::ControlRecord {
    wire::ControlRecord { log_start: Some(start), ..Default::default() }
}
