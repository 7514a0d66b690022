//! Work requests that are retried because the response was lost. The jobs in the lost response are revoked and
//! redelivered. This also works across leader changes, because each lease records the id of its request.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::WorkRequestId;
use arqon_spine_core::state::LeaseOwner;
use tokio::time::Instant;

use super::timers::Timers;
use crate::{Replica, queue::delivery::waiting::WaitingWorkers};

/// Requests retried since the last entry, keyed by their base id, which all retries of a request share.
#[derive(Default)]
pub(crate) struct ResentRequests(BTreeMap<u64, Arc<LeaseOwner>>);

impl ResentRequests {
    pub(crate) fn add(&mut self, owner: &Arc<LeaseOwner>) {
        if !owner.request.is_retry() {
            return;
        }
        let latest = self.0.entry(owner.request.base_id()).or_insert_with(|| owner.clone());
        if latest.request.0 < owner.request.0 {
            *latest = owner.clone();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `owner` belongs to a request that its worker has abandoned.
    fn is_abandoned(&self, owner: &LeaseOwner) -> bool {
        let WorkRequestId(name) = owner.request;
        let latest = self.0.get(&owner.request.base_id());
        latest.is_some_and(|latest| latest.worker == owner.worker && name < latest.request.0)
    }

    /// Revokes the leases of abandoned requests. Must be called between two entries, when the grants of the previous
    /// one are known.
    pub(crate) fn revoke_abandoned(
        &mut self,
        replica: &Replica,
        workers: &mut WaitingWorkers,
        timers: &mut Timers<'_>,
        now: Instant,
    ) {
        let resent = std::mem::take(self);
        if resent.is_empty() {
            return;
        }
        remove_abandoned(workers, &resent);
        let shared = replica.machine.lock();
        for (group, queue) in shared.state.queues() {
            let mut lost = queue.leases().iter().filter(|(.., lease)| resent.is_abandoned(&lease.owner)).peekable();
            if lost.peek().is_some() {
                let group_timers = timers.by_group.entry(group.to_owned()).or_default();
                lost.for_each(|(first, end, _)| group_timers.revoke(first, end, now));
            }
        }
    }
}

/// Removes abandoned requests that are still waiting, since their responses would be lost too.
fn remove_abandoned(workers: &mut WaitingWorkers, resent: &ResentRequests) {
    let waiting = workers.by_group.values().flatten();
    let abandoned: Vec<_> =
        waiting.filter(|(_, waiting)| resent.is_abandoned(&waiting.owner)).map(|(at, _)| *at).collect();
    abandoned.into_iter().for_each(|ticket| drop(workers.remove(ticket)));
}
