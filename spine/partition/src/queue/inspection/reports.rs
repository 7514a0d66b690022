//! Progress, log output and items of running jobs, on their way into the next entry.
//!
//! Reports precede all queue commands of their entry, so a lease that is valid in the applied state is valid for them.

use std::collections::VecDeque;

use arqon_proto::{limits, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::{PartitionState, truncated},
};
use tokio::sync::oneshot;

use crate::{Replica, error::overloaded, queue::entry::Entry};

/// Reports that may wait for an entry.
const QUEUED_COUNT_MAX: usize = 4_096;
/// An entry takes no more reports once they have this many bytes.
const ENTRY_SIZE_MAX: usize = 512 << 10;

pub(crate) type ReportReply = oneshot::Sender<Result<wire::JobReported, Error>>;

/// The reports that are not committed yet.
#[derive(Default)]
pub(crate) struct Reports {
    queued: VecDeque<(Box<wire::ReportJob>, u64, ReportReply)>,
    in_flight: Vec<(wire::JobReported, ReportReply)>,
}

impl Reports {
    pub(crate) fn push(&mut self, request: Box<wire::ReportJob>, first: u64, reply: ReportReply) {
        if self.queued.len() >= QUEUED_COUNT_MAX {
            return drop(reply.send(Err(overloaded("too many progress reports are waiting to be stored"))));
        }
        self.queued.push_back((request, first, reply));
    }

    /// Adds queued reports to the entry, or responds to those that have nothing to store.
    pub(crate) fn add_to(&mut self, replica: &Replica, entry: &mut Entry) {
        let mut size = 0;
        while size < ENTRY_SIZE_MAX
            && let Some((request, first, reply)) = self.queued.pop_front()
        {
            let now_ms = replica.services.now_ms();
            let earlier = entry.record.jobs.as_ref().map_or(&[][..], |jobs| &jobs.reports);
            let Some(report) = to_report(&replica.machine.lock().state, earlier, *request, first, now_ms) else {
                let _ = reply.send(Err(error(ErrorKind::LeaseLost, "the job's lease has ended")));
                continue;
            };
            // Even a repeated report waits for this entry, which may hold the original.
            self.in_flight.push((wire::JobReported { log_full: report.log_full, ..Default::default() }, reply));
            size += prost::Message::encoded_len(&report);
            entry.jobs().reports.push(report);
        }
    }

    /// Responds to the reports of the entry that was in flight.
    pub(crate) fn respond(&mut self, outcome: Result<(), &Error>) {
        for (reported, reply) in self.in_flight.drain(..) {
            let _ = reply.send(outcome.map(|()| reported).map_err(Error::clone));
        }
    }

    pub(crate) fn fail_all(&mut self, cause: &Error) {
        self.respond(Err(cause));
        self.queued.drain(..).for_each(|(.., reply)| drop(reply.send(Err(cause.clone()))));
    }
}

/// Drops the items of a request if a policy must see the result first, and returns whether it did. A policy cannot be
/// evaluated on single items, because what it looks for may span several.
pub(crate) fn withhold_items(replica: &Replica, request: &mut wire::ReportJob) -> Result<bool, Error> {
    let Some(size) = request.items.as_ref().map(|items| items.lines.len()) else { return Ok(false) };
    let size_max = limits::ITEM_PART_SIZE_MAX;
    if size > size_max {
        return Err(invalid("items", format_args!("items has {size} bytes, the limit for one request is {size_max}")));
    }
    replica.services.require_usable_metadata()?;
    let policies = replica.services.policies(&replica.topic.tenant, &replica.topic.results_topic);
    Ok(request.items.take_if(|_| policies.is_some_and(|bound| !bound.enforcing.is_empty())).is_some())
}

/// The report to store, without log output that is already stored or beyond the limit. `earlier` has the preceding
/// reports of the same entry. `None` if the lease has ended.
fn to_report(
    state: &PartitionState,
    earlier: &[wire::JobReport],
    request: wire::ReportJob,
    first: u64,
    time_ms: u64,
) -> Option<wire::JobReport> {
    let wire::ReportJob { group, queue_id, lease, progress, log, log_start, items, .. } = request;
    let wire::LeaseRef { offset, attempt: delivery } = lease?;
    let queue = state.queue(&group).filter(|queue| queue_id == 0 || queue_id == queue.id())?;
    let lease = queue.leases().get(offset).filter(|lease| lease.attempt == delivery)?;
    let is_own =
        |report: &&wire::JobReport| (report.offset, report.delivery) == (offset, delivery) && report.group == group;
    let last = earlier.iter().rfind(is_own).or_else(|| queue.report(offset).filter(is_own));
    let (stored, was_full) = last.map_or((0, false), |last| (last.log_end as usize, last.log_full));
    let new = if was_full { "" } else { log.get(stored.saturating_sub(log_start as usize)..).unwrap_or("") };
    let start = if new.is_empty() { stored } else { stored.max(log_start as usize).min(limits::JOB_LOG_SIZE_MAX) };
    let kept = truncated(new, limits::JOB_LOG_SIZE_MAX - start);
    let shortened = |progress: wire::Progress| wire::Progress {
        message: truncated(&progress.message, limits::PROGRESS_MESSAGE_SIZE_MAX).to_owned(),
        ..progress
    };
    Some(wire::JobReport {
        offset,
        first,
        attempt: delivery.saturating_sub(lease.history.unstarted()),
        delivery,
        worker: lease.owner.worker.clone(),
        log: kept.to_owned(),
        log_end: (start + kept.len()) as u32,
        log_full: was_full || kept.len() < new.len(),
        progress: progress.map(shortened),
        items: items.map(Box::new),
        time_ms,
        group,
    })
}
