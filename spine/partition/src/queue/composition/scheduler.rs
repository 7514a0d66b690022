//! Scheduled jobs. When one becomes due, the leader rewrites it at the end of the log and delivers it from there.
//!
//! A job with a long delay must not block retention, so it is also rewritten, still scheduled, before its segment is
//! due for deletion. The entry that adds the new copy also retires the old one, so exactly one copy is live at a time.
//! This stops when such jobs make up half of the log after the first of them, since they would be rewritten endlessly.

use std::{ops::Range, sync::Arc, time::Duration};

use arqon_proto::{
    BatchBuilder, Compression, EncodedRecord, Offset, RecordCursor, StampIndex, encode_job_stamps, limits,
    wire::{JobOrigin, JobStamp},
};
use arqon_spine_core::error::{Error, ErrorKind, error};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    Replica,
    log::{NotProposed, SizeLimits, Submission, records::read_batch_containing, stamps::put_stamps},
    term::Leading,
};

/// Maximum number of jobs rewritten in one entry.
const ENTRY_JOB_COUNT_MAX: usize = 5_000;
/// Size of such an entry, in bytes, unless a single job is larger.
const ENTRY_SIZE_MAX: usize = 1 << 20;
/// Jobs that become due within this interval share an entry, because an entry has a fixed cost on every node.
const ENTRY_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often to check for scheduled jobs that block retention, and for clock jumps.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Offsets and sizes in bytes of the entries in which this leader rewrote jobs that are not due yet.
///
/// The state does not track job sizes. This is a lower bound on the total size of scheduled jobs, and is exact once all
/// have been rewritten.
#[derive(Default)]
struct RewrittenJobs(Vec<(Range<u64>, u64)>);

impl RewrittenJobs {
    /// Whether these jobs are at most half of `log_size`. Beyond that, rewriting them costs more than it frees.
    /// `waiting_count` returns how many jobs in a range of offsets are still scheduled.
    fn are_at_most_half(&mut self, log_size: u64, waiting_count: impl Fn(Range<u64>) -> u64) -> bool {
        let mut all = 0;
        self.0.retain(|(offsets, size)| {
            let count = waiting_count(offsets.clone());
            all += size * count / (offsets.end - offsets.start).max(1);
            count > 0
        });
        2 * all <= log_size
    }
}

/// Rewrites scheduled jobs during one term.
pub(crate) struct Scheduler {
    replica: Arc<Replica>,
    leading: Leading,
    size_limits: Arc<SizeLimits>,
    rewritten: RewrittenJobs,
}

impl Scheduler {
    pub(crate) fn new(replica: Arc<Replica>, leading: Leading, size_limits: Arc<SizeLimits>) -> Self {
        Self { replica, leading, size_limits, rewritten: RewrittenJobs::default() }
    }

    /// Runs for as long as this replica leads.
    pub(crate) async fn run(mut self) {
        let replica = self.replica.clone();
        let mut scheduled = replica.machine.scheduled();
        loop {
            let (count, due_ms) = *scheduled.borrow_and_update();
            if count == 0 {
                match scheduled.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }
            // Use the lower bound, so that no job runs early whichever clock is right.
            let (now_ms, _) = replica.services.times_ms();
            let (jobs, is_due) = match self.due_jobs(now_ms) {
                due if due.is_empty() => (self.jobs_blocking_retention(now_ms), false),
                due => (due, true),
            };
            if jobs.is_empty() {
                let pause = Duration::from_millis(due_ms.saturating_sub(now_ms)).min(CHECK_INTERVAL);
                tokio::select! {
                    biased;
                    _ = scheduled.changed() => {}
                    () = self.size_limits.wait_for_growth() => {}
                    () = sleep(pause) => {}
                }
                continue;
            }
            let started_at = Instant::now();
            match self.rewrite(&jobs, is_due).await {
                Ok(written) if !is_due => self.rewritten.0.push(written),
                Ok(_) if replica.machine.lock().state.jobs().due(now_ms).next().is_some() => {}
                Ok(_) => sleep_until(started_at + ENTRY_INTERVAL).await,
                Err(cause) => self.recover_from(&cause).await,
            }
        }
    }

    /// Makes as many of these scheduled jobs due as fit in one entry. After a failure they are still scheduled.
    pub(crate) async fn make_due(&self, jobs: &[u64]) {
        if let Err(cause) = self.rewrite(&jobs[..jobs.len().min(ENTRY_JOB_COUNT_MAX)], true).await {
            self.recover_from(&cause).await;
        }
    }

    async fn recover_from(&self, cause: &Error) {
        let partition = self.replica.name();
        tracing::debug!(partition, error = cause.message, "cannot rewrite scheduled jobs; will retry");
        sleep(RETRY_DELAY).await;
        if cause.kind == ErrorKind::UnknownOutcome && self.leading.barrier().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Offsets of the jobs that are due, ordered by due time.
    fn due_jobs(&self, now_ms: u64) -> Vec<u64> {
        let shared = self.replica.machine.lock();
        shared.state.jobs().due(now_ms).map(|(_, offset)| offset).take(ENTRY_JOB_COUNT_MAX).collect()
    }

    /// Scheduled jobs that will soon block retention, lowest offset first.
    fn jobs_blocking_retention(&mut self, now_ms: u64) -> Vec<u64> {
        let settings = self.replica.settings();
        let half = |limit: u64| (limit > 0).then_some(limit / 2);
        let age_ms = half(settings.retention_ms).filter(|_| self.replica.may_expire());
        let size = half(settings.retention_bytes);
        let log = self.replica.group.log();
        let end = self.replica.group.readable().borrow().next_offset.0;
        let Some((_, wanted)) = log.retention_point(now_ms, age_ms, size, Offset(u64::MAX)) else { return Vec::new() };
        let first = self.replica.machine.lock().state.jobs().scheduled_offsets().next();
        let Some(first) = first.filter(|first| *first < wanted.0) else { return Vec::new() };
        // Read this before taking the state lock, because the log has its own lock.
        let log_size = log.size_from(Offset(first));
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        // Rewriting gains nothing if a group holds an earlier offset or the log is mostly scheduled jobs.
        let is_held = shared.state.live_queues().any(|(_, queue)| queue.floor() < first);
        let are_all_scheduled = end.saturating_sub(first) <= jobs.scheduled_count() as u64;
        if is_held
            || are_all_scheduled
            || !self.rewritten.are_at_most_half(log_size, |offsets| jobs.scheduled_count_in(offsets))
        {
            return Vec::new();
        }
        jobs.scheduled_offsets().take_while(|offset| *offset < wanted.0).take(ENTRY_JOB_COUNT_MAX).collect()
    }

    /// Rewrites as many of `jobs` as fit in one entry, in order. Returns their new offsets and the entry's size.
    async fn rewrite(&self, jobs: &[u64], is_due: bool) -> Result<(Range<u64>, u64), Error> {
        let mut builder = BatchBuilder::new();
        let mut stamps = Vec::with_capacity(jobs.len());
        for (offset, found) in jobs.iter().zip(self.scheduled_records(jobs).await?) {
            let Some((record, stamp)) = found else { continue };
            let is_full = !stamps.is_empty() && builder.size() + record.size() > ENTRY_SIZE_MAX;
            if is_full || !builder.append_encoded(&record) {
                break;
            }
            let first = stamp.origin.as_ref().map_or(*offset, |origin| origin.first);
            let origin = Some(JobOrigin { first, offset: *offset, due_ms: stamp.due_ms });
            let due_ms = if is_due { 0 } else { stamp.due_ms };
            stamps.push(Some(JobStamp { due_ms, origin, ..stamp }));
        }
        // Jobs that stay scheduled may have arrived compressed, and must not fill the topic now.
        let mut batch = builder.build(if is_due { Compression::None } else { Compression::Lz4 }, None);
        let stamps = put_stamps(&mut batch, encode_job_stamps(stamps))?;
        let size = batch.header.batch_size();
        let count = u64::from(batch.header.record_count);
        self.leading.submissions().reserve(size)?;
        let (reply, proposed) = oneshot::channel();
        let submission = Submission::Data {
            batch,
            stamps,
            partition_count: 0,
            evaluation: None,
            predecessor: None,
            chain: None,
            reply,
        };
        self.leading.submissions().push(size, submission).await?;
        match proposed.await.map_err(|_| self.replica.not_leader())? {
            Ok(proposed) => {
                let first =
                    proposed.applied().await.map_err(|cause| self.replica.propose_error(&cause, true))?.base_offset.0;
                Ok((first..first + count, size as u64))
            }
            Err(NotProposed::Rejected(cause)) => Err(self.replica.rejection_error(cause)),
            Err(NotProposed::Failed(cause) | NotProposed::Blocked(cause, _)) => Err(cause),
        }
    }

    /// Reads the jobs at these offsets with their stamps. Yields `None` for those that do not fit in one batch.
    async fn scheduled_records(&self, jobs: &[u64]) -> Result<Vec<Option<(EncodedRecord, JobStamp)>>, Error> {
        let mut wanted: Vec<(u64, usize)> = jobs.iter().copied().zip(0..).collect();
        wanted.sort_unstable();
        let mut out = vec![None; jobs.len()];
        let mut size = 0;
        let mut wanted = wanted.into_iter().peekable();
        while let Some((first, _)) = wanted.peek().copied()
            && size < limits::BATCH_SIZE_MAX
        {
            let batch = read_batch_containing(&self.replica, first).await?;
            let base = batch.header.base_offset.0;
            let end = batch.header.next_offset().0;
            let unreadable = |cause| error(ErrorKind::Internal, cause);
            let stamps = StampIndex::new(&batch.stamps, batch.header.record_count).map_err(unreadable)?;
            let mut records = RecordCursor::new(&batch).map_err(unreadable)?;
            let mut next = base;
            while let Some((offset, index)) = wanted.next_if(|(offset, _)| *offset < end) {
                (next..offset).try_for_each(|_| records.skip()).map_err(unreadable)?;
                next = offset + 1;
                let record = records.read_encoded().map_err(unreadable)?;
                let job = stamps.as_ref().map_or(Ok(None), |all| all.read(offset - base, |stamp| stamp.job.cloned()));
                // A record without a stamp is not a scheduled job, whatever the state says, so there is nothing to
                // write.
                if let (Some(record), Some(job)) = (record, job.map_err(unreadable)?) {
                    size += record.size();
                    out[index] = Some((record, job));
                }
            }
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_are_rewritten_only_while_they_are_at_most_half_of_the_log() {
        let mut rewritten = RewrittenJobs::default();
        let from = |first: u64| move |offsets: Range<u64>| offsets.end.saturating_sub(offsets.start.max(first));
        assert!(rewritten.are_at_most_half(1_000_000, from(0)), "their size is unknown before the first rewrite");
        rewritten.0.extend([(100..110, 600_000), (110..120, 400_000)]);
        assert!(!rewritten.are_at_most_half(1_000_100, from(0)));
        assert!(rewritten.are_at_most_half(2_000_000, from(0)));
        assert!(!rewritten.are_at_most_half(1_000_100, from(105)));
        assert!(rewritten.are_at_most_half(1_000_100, from(110)));
    }
}
