//! Jobs that wait for their time, while this replica leads: each is written again at the end of the log when it has come, and is
//! handed out from there.
//!
//! One that waits long must not keep the log from being trimmed: it is written again before its segment is wanted, and goes on
//! waiting. The entry that has the job at its new place is what takes it away from the old one, so there is one at any time.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    BatchBuilder, Compression, EncodedRecord, Offset, RecordCursor, StampIndex, TopicClass, encode_job_stamps, limits,
    wire::{JobOrigin, JobStamp},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    Replica,
    submit::{Submission, Unplaced},
    term::Leading,
};
use crate::error::{Error, Why, error};

/// Jobs that are written again in one entry.
const MOVED_COUNT_MAX: usize = 5_000;
/// Size of such an entry, in bytes, unless a single job is larger.
const MOVED_SIZE_MAX: usize = 1 << 20;
/// Jobs that come due one after the other share an entry for so long: it costs every node the same, however few it has.
const ENTRY_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often is looked at what scheduled jobs keep from being trimmed, and at a clock that may have jumped.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for as long as this replica leads.
pub(super) async fn run(replica: Arc<Replica>, leading: Leading) {
    if replica.class != TopicClass::Jobs {
        return;
    }
    let mut scheduled = replica.machine.scheduled();
    loop {
        let (count, due_ms) = *scheduled.borrow_and_update();
        if count == 0 {
            match scheduled.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        // No job comes before its time, whichever clock is right.
        let (now_ms, _) = replica.services.times_ms();
        let (jobs, is_due) = match replica.due_jobs(now_ms) {
            due if due.is_empty() => (replica.jobs_in_the_way(now_ms), false),
            due => (due, true),
        };
        if jobs.is_empty() {
            let pause = Duration::from_millis(due_ms.saturating_sub(now_ms)).min(LOOK_INTERVAL);
            // Either way it is looked again.
            let _ = timeout(pause, scheduled.changed()).await;
            continue;
        }
        let began = Instant::now();
        if let Err(refused) = replica.write_again(&leading, &jobs, is_due).await {
            tracing::debug!(
                partition = replica.name(),
                refused = refused.message,
                "scheduled jobs stay where they are"
            );
            sleep(RETRY_DELAY).await;
            if refused.why == Why::UnknownOutcome && leading.see_past().await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        } else if is_due && replica.machine.lock().state.jobs().due(now_ms).next().is_none() {
            sleep_until(began + ENTRY_INTERVAL).await;
        }
    }
}

impl Replica {
    /// Offsets of jobs whose time has come, in the order of their times.
    fn due_jobs(&self, now_ms: u64) -> Vec<u64> {
        let shared = self.machine.lock();
        shared.state.jobs().due(now_ms).map(|(_, offset)| offset).take(MOVED_COUNT_MAX).collect()
    }

    /// Scheduled jobs, lowest first, in front of which the log would soon be trimmed but for them.
    fn jobs_in_the_way(&self, now_ms: u64) -> Vec<u64> {
        let settings = self.settings();
        let half = |limit: u64| (limit > 0).then_some(limit / 2);
        let age_ms = half(settings.retention_ms).filter(|_| self.services.clock_is_sound());
        let size = half(settings.retention_bytes);
        let (log, end) = (self.group.log(), self.group.readable().borrow().next_offset.0);
        let Some((_, wanted)) = log.retention_point(now_ms, age_ms, size, Offset(u64::MAX)) else { return Vec::new() };
        let shared = self.machine.lock();
        let jobs = shared.state.jobs();
        let Some(first) = jobs.scheduled_offsets().next().filter(|first| *first < wanted.0) else { return Vec::new() };
        // Somebody else holds more, or nearly all that is there are scheduled jobs: nothing would be won.
        let is_held = shared.state.queues().any(|(_, queue)| queue.floor() < first);
        if is_held || (end - first) < 2 * jobs.scheduled_count() as u64 {
            return Vec::new();
        }
        jobs.scheduled_offsets().take_while(|offset| *offset < wanted.0).take(MOVED_COUNT_MAX).collect()
    }

    /// Writes jobs at the end of the log, in this order, as many as fit one entry.
    async fn write_again(&self, leading: &Leading, jobs: &[u64], is_due: bool) -> Result<(), Error> {
        let (mut builder, mut stamps) = (BatchBuilder::new(), Vec::with_capacity(jobs.len()));
        for (offset, found) in jobs.iter().zip(self.scheduled_records(jobs)?) {
            let Some((record, stamp)) = found else { continue };
            let is_full = !stamps.is_empty() && builder.size() + record.size() > MOVED_SIZE_MAX;
            if is_full || !builder.append_encoded(&record) {
                break;
            }
            let first = stamp.origin.as_ref().map_or(*offset, |origin| origin.first);
            let origin = Some(JobOrigin { first, offset: *offset, due_ms: stamp.due_ms });
            let due_ms = if is_due { 0 } else { stamp.due_ms };
            stamps.push(Some(JobStamp { due_ms, origin, ..stamp }));
        }
        let mut batch = builder.build(Compression::None, None);
        let stamps = self.put_stamps(&mut batch, encode_job_stamps(stamps))?;
        let size = batch.header.batch_size();
        self.reserve(size)?;
        let (reply, placed) = oneshot::channel();
        let submission = Submission::Data { batch, stamps, partition_count: 0, judging: None, derived: None, reply };
        if leading.submissions().send(submission).await.is_err() {
            self.release(size);
            return Err(self.not_leader());
        }
        match placed.await.map_err(|_| self.not_leader())? {
            Ok(placed) => placed.applied().await.map(drop).map_err(|cause| self.propose_error(&cause, true)),
            Err(Unplaced::Refused(refused)) => Err(self.refused(refused)),
            Err(Unplaced::Failed(refused)) => Err(refused),
        }
    }

    /// The jobs at these offsets, each with its stamp; none of those that are more than a batch holds.
    fn scheduled_records(&self, jobs: &[u64]) -> Result<Vec<Option<(EncodedRecord, JobStamp)>>, Error> {
        let mut wanted: Vec<(u64, usize)> = jobs.iter().copied().zip(0..).collect();
        wanted.sort_unstable();
        let (mut out, mut size) = (vec![None; jobs.len()], 0);
        let mut wanted = wanted.into_iter().peekable();
        while let Some((first, _)) = wanted.peek().copied()
            && size < limits::BATCH_SIZE_MAX
        {
            let batch = self.batch_with(first)?;
            let (base, end) = (batch.header.base_offset.0, batch.header.next_offset().0);
            let unreadable = |cause| error(Why::Internal, cause);
            let stamps = StampIndex::new(&batch.stamps, batch.header.record_count).map_err(unreadable)?;
            let (mut records, mut next) = (RecordCursor::new(&batch).map_err(unreadable)?, base);
            while let Some((offset, index)) = wanted.next_if(|(offset, _)| *offset < end) {
                (next..offset).try_for_each(|_| records.skip()).map_err(unreadable)?;
                next = offset + 1;
                let record = records.read_encoded().map_err(unreadable)?;
                let job = stamps.as_ref().map_or(Ok(None), |all| all.read(offset - base, |stamp| stamp.job.cloned()));
                // What has no stamp is no scheduled job; the state says otherwise, and there is nothing to write.
                if let (Some(record), Some(job)) = (record, job.map_err(unreadable)?) {
                    size += record.size();
                    out[index] = Some((record, job));
                }
            }
        }
        Ok(out)
    }
}
