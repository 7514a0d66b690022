//! Tells a worker when its group is an additional one on the queue, because each group runs every job.
//!
//! A group enters the partition's state with its first job. On an empty queue only its requests show that it exists, so
//! the leader remembers those for a moment.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::wire::WorkReplays;

use crate::{
    Replica,
    queue::requests::{Presence, WorkRequest},
};

/// Groups beyond this many are not tracked.
const GROUP_COUNT_MAX: usize = 256;

/// Groups that are asking for jobs, each with the time at which it counts as gone.
#[derive(Default)]
pub(crate) struct PollingGroups(BTreeMap<String, Presence>);

impl PollingGroups {
    /// Records a request for jobs. If its group is new to this partition, returns the other live groups.
    pub(crate) fn record(&mut self, replica: &Replica, group: &str, request: &WorkRequest) -> Vec<String> {
        if request.replays == WorkReplays::Only {
            return Vec::new();
        }
        let now = request.since;
        if let Some(known) = self.0.get_mut(group).filter(|known| known.until() > now) {
            if known.until() < request.presence.until() {
                *known = request.presence.clone();
            }
            return Vec::new();
        }
        self.0.retain(|_, known| known.until() > now);
        let mut others: BTreeSet<String> = self.0.keys().cloned().collect();
        if self.0.len() < GROUP_COUNT_MAX {
            self.0.insert(group.to_owned(), request.presence.clone());
        }
        let shared = replica.machine.lock();
        if shared.state.queue(group).is_some() {
            return Vec::new();
        }
        others.extend(shared.state.live_queues().map(|(group, _)| group.to_owned()));
        others.into_iter().collect()
    }
}
