//! Recorded steps on their way into the next entry.
//!
//! Like reports, they precede all queue commands of their entry. So a lease that is valid in the applied state is valid
//! for them, and the job's next lease is granted only after they have committed.

use std::collections::VecDeque;

use arqon_proto::{
    planted::{self, Bug},
    wire,
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::PartitionState,
};
use prost::Message;
use tokio::sync::oneshot;

use crate::{Replica, error::overloaded, jobs::step_values::CheckedSteps, queue::entry::Entry};

/// The bytes that may wait for an entry.
const QUEUED_SIZE_MAX: usize = 32 << 20;
/// An entry takes no more steps once they have this many bytes.
const ENTRY_SIZE_MAX: usize = 256 << 10;

type Reply = oneshot::Sender<Result<(), Error>>;

/// The steps of one request.
pub(crate) struct StepWrite {
    /// Without its steps.
    pub request: wire::StoreSteps,
    pub checked: CheckedSteps,
    /// The job's original offset.
    pub job: u64,
    pub reply: Reply,
}

impl StepWrite {
    fn size(&self) -> usize {
        size_of::<Self>() + self.checked.steps.iter().map(Message::encoded_len).sum::<usize>()
    }

    /// Says in each step who has stored it. Returns false if the lease has ended.
    fn stamp(&mut self, state: &PartitionState, time_ms: u64) -> bool {
        let wire::StoreSteps { group, queue_id, lease, .. } = &self.request;
        let Some(reference) = lease else { return true };
        let queue = state.queue(group).filter(|queue| *queue_id == 0 || *queue_id == queue.id());
        let lease = queue.and_then(|queue| queue.leases().get(reference.offset));
        let is_own = |delivery| delivery == reference.attempt || planted::has(Bug::UnfencedStep);
        let Some(lease) = lease.filter(|lease| is_own(lease.attempt)) else { return false };
        for step in &mut self.checked.steps {
            step.job = self.job;
            step.group.clone_from(group);
            step.attempt = reference.attempt.saturating_sub(lease.history.unstarted());
            step.worker.clone_from(&lease.owner.worker);
            step.time_ms = time_ms;
        }
        true
    }
}

/// The steps that are not committed yet.
#[derive(Default)]
pub(crate) struct StepWrites {
    queued: VecDeque<StepWrite>,
    queued_size: usize,
    in_flight: Vec<Reply>,
}

impl StepWrites {
    pub(crate) fn push(&mut self, write: StepWrite) {
        if self.queued_size >= QUEUED_SIZE_MAX {
            return drop(write.reply.send(Err(overloaded("too many steps are waiting to be stored"))));
        }
        self.queued_size += write.size();
        self.queued.push_back(write);
    }

    /// Adds queued steps to the entry, or refuses those whose lease has ended.
    pub(crate) fn add_to(&mut self, replica: &Replica, entry: &mut Entry) {
        if self.queued.is_empty() {
            return;
        }
        let now_ms = replica.services.now_ms();
        let state = &replica.machine.lock().state;
        let mut size = 0;
        while size < ENTRY_SIZE_MAX
            && let Some(mut write) = self.queued.pop_front()
        {
            let own_size = write.size();
            self.queued_size -= own_size;
            if !write.stamp(state, now_ms) {
                let _ = write.reply.send(Err(error(ErrorKind::LeaseLost, "the job's lease has ended")));
                continue;
            }
            size += own_size;
            entry.jobs().steps.extend(write.checked.steps);
            entry.jobs().step_holds.extend(write.checked.holds);
            self.in_flight.push(write.reply);
        }
        if size > 0 {
            entry.jobs().step_index = state.step_index().due();
        }
    }

    /// Responds to the requests of the entry that was in flight.
    pub(crate) fn respond(&mut self, outcome: Result<(), &Error>) {
        for reply in self.in_flight.drain(..) {
            let _ = reply.send(outcome.map_err(Error::clone));
        }
    }

    pub(crate) fn fail_all(&mut self, cause: &Error) {
        self.in_flight.extend(self.queued.drain(..).map(|write| write.reply));
        self.queued_size = 0;
        self.respond(Err(cause));
    }
}
