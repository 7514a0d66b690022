//! Work requests that are retried because the response was lost. The jobs in the lost response are revoked and
//! redelivered. This also works across leader changes, because each lease records the name of its request.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::RequestName;
use tokio::time::Instant;

use super::{timers::Timers, waiting::Lines};
use crate::{partition::Replica, state::Holder};

/// Requests retried since the last entry, keyed by the common part of their names.
#[derive(Default)]
pub(super) struct Unheard(BTreeMap<u64, Arc<Holder>>);

impl Unheard {
    pub(super) fn add(&mut self, holder: &Arc<Holder>) {
        if !holder.request.is_again() {
            return;
        }
        let latest = self.0.entry(holder.request.common()).or_insert_with(|| holder.clone());
        if latest.request.0 < holder.request.0 {
            *latest = holder.clone();
        }
    }

    /// Whether `holder` belongs to a request that its worker has abandoned.
    fn has(&self, holder: &Holder) -> bool {
        let RequestName(name) = holder.request;
        let latest = self.0.get(&holder.request.common());
        latest.is_some_and(|latest| latest.worker == holder.worker && name < latest.request.0)
    }

    /// Revokes the leases of abandoned requests. Must be called between two entries, when the grants of the previous
    /// one are known.
    pub(super) fn revoke_abandoned(
        &mut self,
        replica: &Replica,
        lines: &mut Lines,
        timers: &mut Timers<'_>,
        now: Instant,
    ) {
        let unheard = std::mem::take(self);
        if unheard.0.is_empty() {
            return;
        }
        leave(lines, &unheard);
        let shared = replica.machine.lock();
        for (group, queue) in shared.state.queues() {
            let mut lost = queue.leases().iter().filter(|(.., lease)| unheard.has(&lease.holder)).peekable();
            if lost.peek().is_some() {
                let clock = timers.by_group.entry(group.to_owned()).or_default();
                lost.for_each(|(first, end, _)| clock.take_back(first, end, now));
            }
        }
    }
}

/// Removes abandoned requests that are still waiting, since their responses would be lost too.
fn leave(lines: &mut Lines, unheard: &Unheard) {
    let waiting = lines.by_group.values().flatten();
    let given_up: Vec<_> = waiting.filter(|(_, waiting)| unheard.has(&waiting.holder)).map(|(at, _)| *at).collect();
    given_up.into_iter().for_each(|ticket| drop(lines.leave(ticket)));
}
