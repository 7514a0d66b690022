//! Builds the status of a job from the log and the applied state.

use arqon_proto::{
    JOB_ID_HEADER, RESTORED_EXPIRED_MS, limits,
    wire::{JobDescription, JobProgress, JobStamp, JobState},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::{Jobs, PartitionState, Queue},
};

use crate::{Replica, jobs::job_stamps::read_job_stamp, log::records::read_record};

/// Describes the job that was published at `first`.
pub(crate) async fn describe(replica: &Replica, first: u64) -> Result<JobDescription, Error> {
    replica.confirm_leader_if_missing(first).await?;
    let end = replica.group.readable().borrow().next_offset.0;
    if first >= end {
        let message = format_args!("no such job: {} ends at offset {end}", replica.name());
        return Err(error(ErrorKind::OutOfRange { log_start: replica.log_start().0 }, message));
    }
    // A scheduled job that was rewritten when it became due is still the same job.
    let origin = read_job_stamp(replica, first).await?.origin;
    let first = origin.map_or(first, |origin| origin.first);
    let current_offset = || replica.machine.lock().state.jobs().current_offset(first);
    loop {
        let current = current_offset();
        let described = describe_at(replica, first, current).await;
        // The job may have become due and moved meanwhile. At its old offset, it looks as if it had ended.
        if current_offset() == current {
            return described;
        }
    }
}

async fn describe_at(replica: &Replica, first: u64, current: u64) -> Result<JobDescription, Error> {
    let mut out = JobDescription {
        topic: replica.topic.name.clone(),
        partition: replica.partition.0,
        offset: first,
        ..Default::default()
    };
    if current < replica.log_start().0 {
        return Ok(out);
    }
    let stamp = read_job_stamp(replica, current).await?;
    if !stamp.id.is_empty() {
        let other = {
            let state = &replica.machine.lock().state;
            duplicate_of(state.jobs(), first, &stamp).map(|other| state.jobs().latest_run(other))
        };
        // Only the first submission of a job id counts as a job.
        if let Some(other) = other {
            return Box::pin(describe(replica, other)).await;
        }
        let record = read_record(replica, current).await?;
        let id = record.headers.into_iter().find(|(name, _)| name == JOB_ID_HEADER);
        out.job_id = id.map(|(_, id)| id).unwrap_or_default();
    }
    let shared = replica.machine.lock();
    out.groups = progress_in(&shared.state, current);
    out.state = state_of(&shared.state, current, &out.groups).into();
    (out.due_ms, out.expires_ms, out.priority) = (stamp.due_ms, stamp.expires_ms, stamp.priority);
    if stamp.join && out.state() != JobState::Scheduled {
        // This was its timeout.
        out.due_ms = 0;
    }
    (out.latest_run, out.retry_of) =
        (Some(shared.state.jobs().latest_run(first)).filter(|run| *run != first), stamp.retry_of);
    out.needs = arqon_proto::labels_in(&stamp.needs).map(str::to_owned).collect();
    Ok(out)
}

/// Those of these jobs, by current offset, of which the log shows that they never fired. Any other may have (ADR 42).
pub(crate) async fn unfired(replica: &Replica, jobs: &[u64]) -> Result<Vec<u64>, Error> {
    replica.confirm_leader().await?;
    let retained = replica.log_start().0..replica.group.readable().borrow().next_offset.0;
    let recoveries = replica.settings().recoveries;
    let mut unfired = Vec::new();
    for &job in jobs.iter().take(limits::JOB_LIST_COUNT_MAX as usize) {
        if retained.contains(&job) && read_job_stamp(replica, job).await?.expires_ms != RESTORED_EXPIRED_MS {
            unfired.push(job);
        }
    }
    let state = &replica.machine.lock().state;
    unfired.retain(|job| state.rig().status().recoveries >= recoveries && !state.may_have_fired(*job));
    Ok(unfired)
}

/// The earlier job that has the same id as the record at `offset`, or retries the same run.
pub(crate) fn duplicate_of(jobs: &Jobs, offset: u64, stamp: &JobStamp) -> Option<u64> {
    let first = stamp.retry_of.and_then(|run| jobs.retry_of(run)).or_else(|| jobs.offset_of_id(&stamp.id));
    first.filter(|first| *first < offset && stamp.origin.is_none())
}

/// Each group's progress on the job at `offset`.
pub(crate) fn progress_in(state: &PartitionState, offset: u64) -> Vec<JobProgress> {
    let is_parked = state.jobs().is_parked(offset);
    // A scheduled job is never delivered from the offset where it waits.
    let seen = state.live_queues().filter(|_| !state.jobs().is_scheduled(offset));
    seen.map(|(group, queue)| progress(group, queue, offset, is_parked)).collect()
}

/// A group's progress on the job at `offset`. `is_parked`: groups that have not received the job never will.
fn progress(group: &str, queue: &Queue, offset: u64, is_parked: bool) -> JobProgress {
    let is_latest = |report: &&arqon_proto::wire::JobReport| {
        queue.leases().get(offset).is_none_or(|lease| lease.attempt == report.delivery)
    };
    let reported =
        queue.report(offset).filter(is_latest).and_then(|report| Some((report.progress.clone()?, report.time_ms)));
    let (progress, progress_ms) = reported.unzip();
    let out =
        JobProgress { group: group.to_owned(), progress, progress_ms: progress_ms.unwrap_or(0), ..Default::default() };
    if let Some(lease) = queue.leases().get(offset) {
        let reasons = lease.history.reasons().iter().map(ToString::to_string).collect();
        let attempt = lease.attempt.saturating_sub(lease.history.unstarted());
        let worker = lease.owner.worker.clone();
        return JobProgress { state: JobState::Running.into(), attempt, worker, reasons, ..out };
    }
    if let Some(pending) = queue.pending().get(&offset) {
        let state = if pending.end.is_some() { JobState::Ending } else { JobState::Retrying };
        let reasons = pending.history.reasons().iter().map(ToString::to_string).collect();
        return JobProgress {
            state: state.into(),
            attempt: pending.started(),
            reasons,
            awaits_release: pending.hold_ms > 0,
            ..out
        };
    }
    let state = if is_parked || queue.is_settled(offset) { JobState::Done } else { JobState::Waiting };
    JobProgress { state: state.into(), awaits_key: state == JobState::Waiting && queue.order().is_held(offset), ..out }
}

/// The job's overall state. If groups differ, active states take precedence, and it is done only if all are.
pub(crate) fn state_of(state: &PartitionState, offset: u64, groups: &[JobProgress]) -> JobState {
    let jobs = state.jobs();
    if jobs.is_scheduled(offset) {
        return JobState::Scheduled;
    }
    if jobs.withdrawn().contains_key(&offset) {
        return JobState::Ending;
    }
    let order = [JobState::Running, JobState::Ending, JobState::Retrying, JobState::Waiting, JobState::Done];
    let is_any = |state: &JobState| groups.iter().any(|group| group.state() == *state);
    let is_over = jobs.is_parked(offset) || state.is_settled_by_groups(offset);
    let untouched = if is_over { JobState::Done } else { JobState::Waiting };
    order.into_iter().find(is_any).unwrap_or(untouched)
}
