//! Builds the next entry from all pending work.

use arqon_proto::Batch;
use futures_util::FutureExt;
use tokio::time::Instant;

use super::QueueLeader;
use crate::partition::queue::entry::{Entry, InFlightEntry};

impl QueueLeader<'_> {
    /// Collects all pending work, if any, into one entry and proposes it. Commands are applied in the order of these
    /// steps, but each step sees only the state before the entry.
    pub(super) async fn build(&mut self, now: Instant) {
        let mut entry = Entry::default();
        self.granter.wake_at = None;
        self.granter.add_new_groups(&mut entry);
        self.admin.add_deletes(&mut entry, &self.granter.workers);
        if !entry.waiters.is_empty() {
            // Other pending requests may concern these groups, so they wait for the next entry.
            return self.propose(entry);
        }
        // First, so that this entry expires the abandoned leases, and grants nothing to the abandoned requests.
        self.granter.revoke_abandoned(&mut self.timers, now);
        // The only step that waits. No request has left its queue yet, so none is lost if the task ends here.
        let loaded = self.granter.preload(&mut self.timers).await;
        // A report needs its lease, and a worker's ack or renewal wins against an expiry.
        self.reports.add_to(self.replica, &mut entry);
        self.settlements.add_to(&mut entry, &mut self.timers, &mut self.rig, now);
        self.runs.revoke_hung(&mut self.timers, now);
        self.timers.add_expired(&mut entry, now);
        // The rig and the cancellations look at the leases that the steps above end.
        self.rig.iter_mut().for_each(|rig| rig.add_to(&mut entry, now));
        self.finalizer.add_to(&mut entry, &self.timers);
        self.admin.add_pauses(&mut entry);
        self.cancellations.add_to(&mut entry, &self.timers, &self.finalizer, now);
        self.granter.replays.sync_with_metadata(&mut entry, now);
        self.granter.replays.drop_trimmed(&mut entry);
        // Late, because it starts an entry of its own only once a second.
        self.parked.add_to(&mut entry, now);
        // Last, so that grants skip the withdrawn jobs, and use the keys that the acks have freed.
        self.grant_and_propose(loaded, entry);
    }

    /// An ack cannot invalidate a grant, but a rig is free only once it is applied.
    pub(super) fn may_grant_behind_acks(&self) -> bool {
        self.in_flight.len() == 1
            && self.granter.workers.count() > 0
            && self.rig.is_none()
            && self.granter.ignores_leases()
            && self.in_flight[0].has_only_acks()
    }

    pub(super) async fn grant_behind_acks(&mut self) {
        let loaded = self.granter.preload(&mut self.timers).await;
        self.grant_and_propose(loaded, Entry::default());
    }

    fn grant_and_propose(&mut self, loaded: Vec<Batch>, mut entry: Entry) {
        self.granter.add_grants(loaded, &mut entry, &mut self.timers, self.rig.as_mut());
        if !entry.is_empty() {
            self.propose(entry);
        }
    }

    fn propose(&mut self, Entry { record, waiters, pauses, .. }: Entry) {
        self.outcomes.push_back(self.leading.propose(record.clone()).boxed());
        self.in_flight.push_back(InFlightEntry { record, waiters, pauses });
    }
}
