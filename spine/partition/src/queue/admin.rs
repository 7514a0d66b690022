//! Administrative requests that wait for the next entry: deleting, pausing and resuming groups.

pub(super) mod dead_letter_mover;
pub(super) mod dead_letters;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use arqon_proto::wire::{self, queue_command::Command};
use arqon_spine_core::error::{Error, invalid};

use super::{
    delivery::waiting::WaitingWorkers,
    entry::{Entry, Waiter},
    requests::{DeleteGroup, Pause},
};
use crate::Replica;

/// Queued requests to delete, pause or resume groups.
pub(crate) struct AdminRequests<'a> {
    replica: &'a Replica,
    deleting: VecDeque<DeleteGroup>,
    pausing: Vec<Pause>,
}

impl<'a> AdminRequests<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, deleting: VecDeque::new(), pausing: Vec::new() }
    }

    pub(crate) fn push_delete(&mut self, delete: DeleteGroup) {
        self.deleting.push_back(delete);
    }

    pub(crate) fn push_pause(&mut self, pause: Pause) {
        self.pausing.push(pause);
    }

    pub(crate) fn add_pauses(&mut self, entry: &mut Entry) {
        for pause in self.pausing.drain(..) {
            entry.jobs().pauses.push(pause.pause.clone());
            entry.pauses.push(pause);
        }
    }

    /// Adds one delete command per deletable group. Responds to the other delete requests immediately.
    pub(crate) fn add_deletes(&mut self, entry: &mut Entry, workers: &WaitingWorkers) {
        let mut going = BTreeSet::new();
        for delete in std::mem::take(&mut self.deleting) {
            if going.contains(&delete.group) {
                // Defer it to the next entry, where it sees the effect of this one.
                self.deleting.push_back(delete);
                continue;
            }
            let known = {
                let shared = self.replica.machine.lock();
                shared.state.queue(&delete.group).map(|queue| queue.leases().len())
            };
            let waiting = workers.by_group.get(&delete.group).into_iter().flat_map(BTreeMap::values);
            let waiting_count = waiting.filter(|request| request.is_wanted()).count();
            let Some(leased_count) = known else {
                let _ = delete.reply.send(Ok(false));
                continue;
            };
            if !delete.force && leased_count + waiting_count > 0 {
                let message = format!(
                    "group {:?} of {} is in use: {leased_count} jobs are leased and {waiting_count} workers are \
                     waiting; stop its workers first, or force the deletion",
                    delete.group,
                    self.replica.name()
                );
                let _ = delete.reply.send(Err(invalid("group", message)));
            } else if delete.only_check {
                let _ = delete.reply.send(Ok(true));
            } else {
                let group = delete.group.clone();
                going.insert(group.clone());
                entry.add(&group, Command::Delete(wire::QueueDelete {}), Waiter::Delete(delete));
            }
        }
    }

    pub(crate) fn fail_all(&mut self, error: &Error) {
        for delete in self.deleting.drain(..) {
            let _ = delete.reply.send(Err(error.clone()));
        }
        for pause in self.pausing.drain(..) {
            let _ = pause.reply.send(Err(error.clone()));
        }
    }
}
