//! Reads the progress reports and log output of a job from the partition's control entries.

use std::time::Duration;

use arqon_proto::{Batch, BatchKind, limits, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::{PartitionState, REPLAY_GROUP},
};
use prost::Message;
use tokio::time::{Instant, timeout_at};

use super::listing::SCAN_TIME_MAX;
use crate::{Replica, replay::replay_number};

/// Entries read at a time, in bytes.
const READ_SIZE: usize = 1 << 20;
/// A page ends once its reports have this many bytes.
const PAGE_SIZE_MAX: usize = 256 << 10;

/// Reads one page. See [`wire::ReadJobLog`].
pub(crate) async fn read(replica: &Replica, request: &wire::ReadJobLog) -> Result<wire::JobLog, Error> {
    let wait_until = Instant::now() + Duration::from_millis(request.wait_ms.min(limits::POLL_WAIT_MS_MAX).into());
    let replay_group = (!request.replay_id.is_empty()).then(|| format!("{REPLAY_GROUP}{}", request.replay_id));
    let mut applied = replica.group.readable();
    let mut page = wire::JobLog { cursor: request.cursor, ..Default::default() };
    loop {
        replica.require_leader()?;
        applied.borrow_and_update();
        let number = replay_group.as_deref().and_then(replay_number);
        let is_replaying = replica.replays.borrow().running.iter().any(|replay| Some(replay.number) == number);
        let (entries, has_ended) = {
            let state = &replica.machine.lock().state;
            (
                state.report_zones().entries_of(request.offset),
                has_ended(state, request.offset, replay_group.as_deref(), is_replaying),
            )
        };
        let (first, end) = entries.map_or((0, 0), |entries| (*entries.start(), *entries.end() + 1));
        page.cursor = page.cursor.max(first);
        let log_start = replica.log_start().0;
        let is_wanted = |report: &wire::JobReport| {
            let is_live = !report.group.starts_with(REPLAY_GROUP);
            // The log of a job expires with the job.
            report.offset >= log_start
                && report.first == request.offset
                && replay_group.as_ref().map_or(is_live, |group| report.group == *group)
        };
        scan(replica, &mut page, end, is_wanted).await?;
        page.at_end = page.cursor >= end;
        page.ended = page.at_end && has_ended;
        let is_news = !page.at_end || page.ended || !page.reports.is_empty();
        if is_news
            || Instant::now() >= wait_until
            || !matches!(timeout_at(wait_until, applied.changed()).await, Ok(Ok(())))
        {
            return Ok(page);
        }
    }
}

fn has_ended(state: &PartitionState, job: u64, replay_group: Option<&str>, is_replaying: bool) -> bool {
    let current = state.jobs().current_offset(job);
    match replay_group {
        // A replay has no queue before its first grant. It passes a parked offset before it reaches the rewritten job.
        Some(_) if state.jobs().is_parked(current) => !is_replaying,
        Some(group) => !is_replaying || state.queue(group).is_some_and(|queue| queue.is_settled(current)),
        None => {
            (state.is_settled(job) || state.live_queues().any(|(_, queue)| queue.is_settled(current)))
                && state.live_queues().all(|(_, queue)| !queue.is_outstanding(current))
        }
    }
}

/// Adds the wanted reports from the page's cursor up to the entry `end`, until the page is full or time is up.
async fn scan(
    replica: &Replica,
    page: &mut wire::JobLog,
    end: u64,
    is_wanted: impl Fn(&wire::JobReport) -> bool,
) -> Result<(), Error> {
    let deadline = Instant::now() + SCAN_TIME_MAX;
    let mut size = 0;
    while page.cursor < end && size < PAGE_SIZE_MAX && Instant::now() < deadline {
        let entries = replica.read_entries(page.cursor..end, READ_SIZE).await?;
        page.cursor = entries.last().map_or(end, |last| last.header.index.0 + 1);
        for entry in entries.iter().filter(|entry| entry.header.kind == BatchKind::Control) {
            let has_news =
                |report: &wire::JobReport| !report.log.is_empty() || report.progress.is_some() || report.log_full;
            for report in
                jobs_command_in(entry)?.reports.into_iter().filter(|report| is_wanted(report) && has_news(report))
            {
                size += report.encoded_len();
                page.reports.push(report);
            }
        }
    }
    Ok(())
}

pub(super) fn jobs_command_in(entry: &Batch) -> Result<wire::JobsCommand, Error> {
    let record =
        wire::ControlRecord::decode(entry.records.clone()).map_err(|cause| error(ErrorKind::Internal, cause))?;
    Ok(record.jobs.unwrap_or_default())
}
