//! Decides when a replay stops waiting for a worker with the labels that a job needs.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::wire::WorkReplays;

use crate::{Replica, queue::requests::Labels, replay::Replay};

/// How long such a worker may take to start, or to find a new leader.
const GRACE_MS: u64 = 30_000;

/// The needs that no live worker of a replay's version meets.
#[derive(Default)]
pub(crate) struct UnmetNeeds {
    since_ms: BTreeMap<Arc<str>, u64>,
    checked_ms: u64,
    /// The unmet needs of the job at which the replay has just stopped.
    pub(crate) waits_for: Option<Arc<str>>,
}

impl UnmetNeeds {
    /// A worker with these labels is asking for the replay's jobs.
    pub(crate) fn on_worker(&mut self, labels: &Labels) {
        self.since_ms.retain(|needs, _| !labels.meet(needs));
        self.waits_for = None;
    }

    /// Whether `needs` have been unmet for too long. `None` if a worker meets them, though it may be busy.
    pub(crate) fn is_overdue(
        &mut self,
        replica: &Replica,
        replay: &Replay,
        needs: &Arc<str>,
        now_ms: u64,
    ) -> Option<bool> {
        if std::mem::replace(&mut self.checked_ms, now_ms) != now_ms || !self.since_ms.contains_key(needs) {
            let spec = replay.spec();
            let mut workers = replica.services.worker_labels(spec);
            workers.retain(|worker| {
                worker.live
                    && worker.replays() != WorkReplays::None
                    && spec.is_for(&worker.operator_type, &worker.operator_id, &worker.version)
            });
            // The grace periods of all needs run at the same time.
            let mut all: Vec<_> = replica.machine.lock().state.jobs().lanes().routes().keys().cloned().collect();
            all.push(needs.clone());
            all.retain(|needs| !workers.iter().any(|worker| worker.meet(needs)));
            let with_time = |needs: &Arc<str>| (needs.clone(), self.since_ms.get(needs).copied().unwrap_or(now_ms));
            self.since_ms = all.iter().map(with_time).collect();
        }
        self.since_ms.get(needs).map(|since_ms| now_ms.saturating_sub(*since_ms) >= GRACE_MS)
    }
}
