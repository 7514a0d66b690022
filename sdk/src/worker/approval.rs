//! Whether the cluster withholds live jobs from a worker for lack of approval.

use std::{collections::BTreeMap, sync::Arc};

use antidote::Mutex;

/// A worker's approval, according to the last response of each partition. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Approval {
    /// The reason of each partition that withholds jobs.
    refusals: Arc<Mutex<BTreeMap<u32, String>>>,
}

impl Approval {
    /// Why the worker gets no live jobs. `None` if it is approved, needs no approval, or asks only for replays.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        self.refusals.lock().values().next().cloned()
    }

    /// Records a partition's `reason`, which is empty if there is none. Logs a change once, however many partitions
    /// report it.
    pub(super) fn update(&self, topic: &str, partition: u32, reason: &str) {
        let mut refusals = self.refusals.lock();
        if reason.is_empty() {
            if refusals.remove(&partition).is_some() && refusals.is_empty() {
                tracing::info!(topic, "the worker is approved");
            }
            return;
        }
        if refusals.values().all(|known| known != reason) {
            tracing::warn!(topic, "NOT_APPROVED: {reason}; waiting for live jobs until then");
        }
        refusals.insert(partition, reason.to_owned());
    }
}
