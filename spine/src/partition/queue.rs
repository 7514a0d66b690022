//! The job queues of a partition, on the leader. Worker requests are batched into control entries, with at most one
//! entry in flight.
//!
//! ```text
//!   handle.rs --requests.rs--> leader.rs --entry.rs--> Raft --commit--> responses, timers, then the next entry
//!
//!   Delivery                                           Leases
//!   waiting.rs         waiting workers, by group       settle.rs     acks, nacks and renewals
//!   grants.rs          assigns jobs to workers         timers.rs     lease expiry, retry delays, job metrics
//!   candidates.rs      the next jobs of a group        deadlines.rs  deadline maps
//!   job_batch.rs       batches read for grants         started.rs    started and unstarted jobs
//!   parked.rs          skips undeliverable offsets     receipts.rs   responses that were not delivered
//!   scheduler.rs       scheduled jobs                  resent.rs     requests resent after a lost response
//!   polling_groups.rs  warns of additional groups      claims.rs     writes under a lease, by the broker
//!
//!   Routing, fairness and limits                       Composition
//!   dispatch.rs  chooses jobs out of log order         schedules.rs  submits jobs by cron expression
//!   limits.rs    concurrency and rate limits           joins.rs      jobs that wait for other jobs
//!
//!   Inspection
//!   listing.rs   pages of jobs                         reports.rs    stores progress and logs
//!   explain.rs   why a job waits                       job_log.rs    reads them
//!   ends.rs      whether a job has ended               held.rs       the leases of one worker
//!
//!   Jobs that end without a worker's result            Replays
//!   cancel.rs              job cancellation            replays.rs          delivery, after live jobs
//!   notices.rs             notifies the job's worker   replay_jobs.rs      filter and sample
//!   finalizer.rs           removes ended jobs          replay_progress.rs  reports to the cluster metadata
//!   dead_letter_writer.rs  dead letters and results    scan_budget.rs      limits the scan per entry
//!   expiry.rs              jobs that wait past their TTL
//!
//!   Exclusive queues
//!   rig.rs  who has the hardware, and may fire         budget.rs  checks the cost of a pulse
//!
//!   Metrics
//!   runs.rs  run times and outcomes, by operator version
//!
//!   Administration
//!   admin.rs  pauses and deletes groups    describe.rs  job status    dead_letter_admin.rs  retries dead letters
//! ```
//!
//! Only this task creates queue commands during its term; it submits them through `log/proposer.rs`. The state that it
//! reads between two entries is therefore up to date, and no job can be granted twice.

mod admin;
mod attempt_spans;
mod budget;
mod cancel;
mod candidates;
mod claims;
mod dead_letter_admin;
mod dead_letter_writer;
mod deadlines;
mod describe;
mod dispatch;
mod ends;
mod entry;
mod expiry;
mod explain;
mod finalizer;
mod grants;
mod handle;
pub(super) mod held;
mod job_batch;
mod job_log;
mod joins;
mod known_workers;
mod leader;
mod limits;
mod listing;
mod notices;
mod parked;
mod polling_groups;
mod receipts;
mod replay_jobs;
mod replay_needs;
pub(super) mod replay_progress;
mod replays;
mod reports;
mod requests;
mod resent;
mod rig;
mod runs;
mod samples;
mod scan_budget;
mod scheduler;
mod schedules;
mod schema_routing;
mod settle;
mod started;
mod timers;
mod waiting;

use std::sync::Arc;

use tokio::sync::{mpsc, watch};

pub(super) use self::{
    dead_letter_admin::DeadLetterAdmin,
    expiry::expire_jobs,
    handle::QueueHandle,
    joins::{Joins, release_joins},
    rig::with_lost_pulse,
    scheduler::Scheduler,
    schedules::{ScheduleRunner, overdue_ms},
};
pub use self::{handle::Operator, receipts::Receipt};
use self::{
    leader::{Exit, QueueLeader},
    requests::Request,
};
pub(crate) use self::{listing::JobQuery, requests::WorkReply, rig::Clearance, schedules::job_of};
use super::{Replica, log::WeakSubmitQueue, term::Leading};

/// The queue task: runs a [`QueueLeader`] in each term in which this replica leads, and rejects requests in between.
/// Runs until `closing` turns true or the partition is dropped.
pub(super) async fn run(
    replica: Arc<Replica>,
    submissions: WeakSubmitQueue,
    mut requests: mpsc::Receiver<Request>,
    mut closing: watch::Receiver<bool>,
) {
    let mut status = replica.group.watch();
    let mut needs_barrier = None;
    let mut early_request = None;
    loop {
        status.borrow_and_update();
        if let Some(leading) = Leading::now(&replica, &submissions) {
            let term = leading.term();
            let mut leader = QueueLeader::new(&replica, leading);
            early_request.take().into_iter().for_each(|request| leader.accept(request));
            let needs_barrier_now = needs_barrier == Some(term);
            let end = tokio::select! {
                biased;
                _ = closing.wait_for(|is_closing| *is_closing) => Exit::Closed,
                end = leader.run(needs_barrier_now, &mut status, &mut requests) => end,
            };
            leader.step_down();
            match end {
                Exit::Closed => return,
                Exit::NotLeader => {}
                // The lost entry may still be applied, so commit a barrier before reading the state.
                Exit::Unknown => needs_barrier = Some(term),
            }
            continue;
        }
        if let Some(request) = early_request.take() {
            request.reject(replica.not_leader());
        }
        tokio::select! {
            biased;
            _ = closing.wait_for(|is_closing| *is_closing) => return,
            changed = status.changed() => if changed.is_err() { return },
            request = requests.recv() => match request {
                // Leadership may show here before its change wakes this task.
                Some(request) if replica.leading_term().is_some() => early_request = Some(request),
                Some(request) => request.reject(replica.not_leader()),
                None => return,
            },
        }
    }
}
