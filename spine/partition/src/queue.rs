//! The job queues of a partition, on the leader. Worker requests are batched into control entries.
//!
//! ```text
//!   handle.rs --requests.rs--> leader.rs --entry.rs--> Raft --commit--> responses, timers, then the next entry
//!
//!   delivery/     which worker gets which job               replays/     past jobs, after the live ones
//!   dispatch/     routing, fairness and limits              rig/         exclusive queues
//!   leases/       acks, renewals and expiry                 inspection/  status, listings and logs
//!   ending/       cancellation, expiry and dead letters     admin/       pauses, deletions and retried dead letters
//!   composition/  delays, schedules and joins               telemetry/   metrics and spans
//!   questions.rs  jobs that a person answers
//! ```
//!
//! # Why a job is never granted twice
//!
//! A grant is chosen from the applied state, so that state must contain every earlier grant.
//!
//! 1. Only this task proposes grants, and Raft rejects a proposal from another term. A new leader has applied the
//!    entries of earlier terms before it starts.
//! 2. Up to two entries are in flight, but at most one of them has grants: the second is proposed only while the first
//!    has nothing but acks, and no third follows until both are applied.
//! 3. Those acks are missing from the state that the second entry is built from. That state still shows their jobs as
//!    leased, so they are no candidates, and their keys count as busy. The same holds if the acks are never written.
//! 4. Within an entry, a selector offers each job once, and the jobs that the entry withdraws are skipped.
//! 5. A job may be granted before it is committed. Its grant is in the same entry, or follows it in this term's log, and
//!    so commits only if it does. An entry that the two share is proposed only while no other is in flight.
//! 6. After an unknown outcome, the task discards its memory and commits a barrier before it reads the state again.
//! 7. The state machine checks each grant again, and a worker gets only the leases that were applied.

mod admin;
mod composition;
mod delivery;
mod dispatch;
mod ending;
mod entry;
mod handle;
mod inspection;
mod leader;
mod leases;
pub(super) mod questions;
mod replays;
mod requests;
mod rig;
mod telemetry;

use std::sync::Arc;

use tokio::sync::{mpsc, watch};

pub(super) use self::{
    admin::{
        dead_letter_mover::DeadLetterMover,
        dead_letters::{DeadLetterAdmin, open_dead_letters},
    },
    composition::{
        joins::{Joins, release_joins},
        question_watch::watch_questions,
        scheduler::Scheduler,
        schedules::{ScheduleRunner, overdue_ms},
    },
    delivery::working_groups::WorkingGroups,
    dispatch::{limits::Limits, replayed_count},
    ending::{expiry::expire_jobs, stranded::end_stranded_jobs},
    handle::QueueHandle,
    inspection::{describe::duplicate_of, recent_reports::RecentReports, steps::members_of},
    replays::{fed::FedJobs, progress as replay_progress},
    rig::{unrecorded_pulse, with_lost_pulse},
};
pub use self::{
    composition::schedules::job_of,
    delivery::new_groups::has_parallel_groups,
    handle::Operator,
    inspection::{held::HeldLeases, listing::JobQuery},
    leases::receipts::Receipt,
    requests::{PollKind, WorkReply},
    rig::Clearance,
};
use self::{
    leader::{Exit, QueueLeader},
    requests::Request,
};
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
