//! Reads the progress reports, log output and items of a job from the partition's control entries.

use std::time::Duration;

use arqon_proto::{Batch, BatchKind, limits, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::{PartitionState, REPLAY_GROUP},
};
use prost::Message;
use tokio::{
    sync::watch::error::RecvError,
    time::{Instant, sleep, sleep_until},
};

use super::listing::SCAN_TIME_MAX;
use crate::{Replica, replay::replay_number};

/// Entries read at a time, in bytes.
const READ_SIZE: usize = 1 << 20;
/// A page ends once its reports have this many bytes.
const PAGE_SIZE_MAX: usize = 256 << 10;
/// A follower that gets no report checks at most this often whether the job has ended.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Reads one page. See [`wire::ReadJobLog`].
pub(crate) async fn read(replica: &Replica, request: &wire::ReadJobLog) -> Result<wire::JobLog, Error> {
    let wait_until = Instant::now() + Duration::from_millis(request.wait_ms.min(limits::POLL_WAIT_MS_MAX).into());
    let replay_group = (!request.replay_id.is_empty()).then(|| format!("{REPLAY_GROUP}{}", request.replay_id));
    let mut applied = replica.group.readable();
    let mut reported = replica.recent_reports.follow(request.offset);
    let mut page = wire::JobLog { cursor: request.cursor, ..Default::default() };
    loop {
        replica.require_leader()?;
        applied.mark_unchanged();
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
        let select = |report: &wire::JobReport| {
            let is_live = !report.group.starts_with(REPLAY_GROUP);
            let has_items = request.with_items && report.items.is_some();
            // The log of a job expires with the job.
            let is_wanted = report.first == request.offset
                && report.offset >= log_start
                && replay_group.as_ref().map_or(is_live, |group| report.group == *group)
                && (has_items || !report.log.is_empty() || report.progress.is_some() || report.log_full);
            is_wanted.then(|| wire::JobReport { items: report.items.clone().filter(|_| has_items), ..report.clone() })
        };
        scan(replica, &mut page, end, select).await?;
        page.at_end = page.cursor >= end;
        page.ended = page.at_end && has_ended;
        if !page.at_end || page.ended || !page.reports.is_empty() || Instant::now() >= wait_until {
            return Ok(page);
        }
        let may_have_ended = async {
            applied.changed().await?;
            sleep(END_CHECK_INTERVAL).await;
            Ok::<_, RecvError>(())
        };
        tokio::select! {
            biased;
            Ok(()) = reported.changed() => {}
            Ok(()) = may_have_ended => {}
            () = sleep_until(wait_until) => return Ok(page),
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

/// Adds the selected reports from the page's cursor up to the entry `end`, until the page is full or time is up.
async fn scan(
    replica: &Replica,
    page: &mut wire::JobLog,
    end: u64,
    select: impl Fn(&wire::JobReport) -> Option<wire::JobReport>,
) -> Result<(), Error> {
    let deadline = Instant::now() + SCAN_TIME_MAX;
    let mut size = 0;
    while page.cursor < end && size < PAGE_SIZE_MAX && Instant::now() < deadline {
        let mut entries = replica.recent_reports.read(page.cursor..end);
        if entries.is_empty() {
            for entry in replica.read_entries(page.cursor..end, READ_SIZE).await? {
                let is_control = entry.header.kind == BatchKind::Control;
                let reports = if is_control { jobs_command_in(&entry)?.reports } else { Vec::new() };
                entries.push((entry.header.index.0, reports.into()));
            }
        }
        if entries.is_empty() {
            page.cursor = end;
        }
        for (index, reports) in entries {
            for report in reports.iter().filter_map(&select) {
                size += report.encoded_len();
                page.reports.push(report);
            }
            page.cursor = index + 1;
            if size >= PAGE_SIZE_MAX {
                break;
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
