//! Builds the next entry from all pending work.

use arqon_proto::Offset;
use arqon_raft::ProposeError;
use futures_util::FutureExt;
use prost::Message;
use tokio::{sync::oneshot, time::Instant};

use super::QueueLeader;
use crate::{
    job_offer::{Commands, JobOffer, Outcome},
    queue::{
        delivery::granter::Loaded,
        entry::{Entry, InFlightEntry},
    },
};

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
        self.step_writes.add_to(self.replica, &mut entry);
        let lingers = self.may_acks_linger(now);
        if !lingers {
            self.settlements.add_to(&mut entry, &mut self.timers, &mut self.rig, now);
        }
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
        self.add_grants(loaded, &mut entry, lingers);
        self.propose(entry);
    }

    /// Whether the queued acks may wait for a grant, because nothing else waits for them.
    fn may_acks_linger(&self, now: Instant) -> bool {
        let Some(deadline) = self.settlements.linger_deadline().filter(|deadline| now < *deadline) else {
            return false;
        };
        self.granter.workers.has_polls()
            && self.granter.ignores_leases()
            && !self.granter.slots.is_limited()
            && self.timers.first_deadline().is_none_or(|expiry| expiry > deadline)
            && self.replica.machine.lock().state.queues().all(|(_, queue)| queue.order().held().is_empty())
    }

    /// Whether new jobs could be granted in their own entry.
    pub(super) fn wants_offer(&self) -> bool {
        self.in_flight.is_empty()
            && self.retry_at.is_none()
            && self.rig.is_none()
            && self.granter.workers.has_polls()
            && self.granter.ignores_leases()
    }

    /// Grants offered jobs in their own entry, if they directly follow `seen_end`. Since the last build has dealt with
    /// the jobs before that offset, the commands are few.
    pub(super) fn accept_offer(&mut self, JobOffer { term, batch, reply }: JobOffer, seen_end: Offset) {
        let is_next = batch.header.base_offset == seen_end && self.replica.group.log().next_offset() == seen_end;
        let is_plain = || self.replica.machine.lock().state.delivers_in_log_order(&batch.stamps);
        if term != self.leading.term() || !is_next || !self.wants_offer() || !is_plain() {
            return;
        }
        let mut entry = Entry::default();
        let has_acks = self.settlements.linger_deadline().is_some();
        self.add_grants(Loaded { committed: Vec::new(), offered: Some(batch) }, &mut entry, has_acks);
        if entry.is_empty() {
            return;
        }
        let (proposed, outcome) = oneshot::channel();
        // If the proposer is gone, so is `proposed`.
        let _ = reply.send(Commands { record: entry.record.encode_to_vec(), proposed });
        let stopped = |_| ProposeError::Stopped("the partition is shutting down".into());
        self.track(entry, async move { outcome.await.map_err(stopped)??.await }.boxed());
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
        let mut entry = Entry::default();
        self.add_grants(loaded, &mut entry, false);
        self.propose(entry);
    }

    /// Lingering acks join the grants, unless the entry has other commands, which might end their leases first.
    fn add_grants(&mut self, loaded: Loaded, entry: &mut Entry, has_lingering_acks: bool) {
        let was_empty = entry.is_empty();
        self.granter.add_grants(loaded, entry, &mut self.timers, self.rig.as_mut());
        if has_lingering_acks && was_empty && !entry.is_empty() {
            self.settlements.add_to(entry, &mut self.timers, &mut self.rig, Instant::now());
        }
    }

    fn propose(&mut self, entry: Entry) {
        if !entry.is_empty() {
            let outcome = self.leading.propose(entry.record.clone()).boxed();
            self.track(entry, outcome);
        }
    }

    fn track(&mut self, Entry { record, waiters, pauses, .. }: Entry, outcome: Outcome) {
        self.outcomes.push_back(outcome);
        self.in_flight.push_back(InFlightEntry { record, waiters, pauses });
    }
}
