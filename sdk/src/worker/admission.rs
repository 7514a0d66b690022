//! Logs which live jobs a worker gets because of its version and its group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use antidote::Mutex;
use arqon_proto::wire::{self, LiveJobs};

/// Which live jobs the cluster gives to a worker's version. Clones share their state.
#[derive(Clone, Debug)]
pub struct Admission {
    /// The worker asks only for replays and has no app, so that an earlier promotion may give it live jobs by accident.
    warns_of_live_jobs: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    by_partition: BTreeMap<u32, LiveJobs>,
    current: LiveJobs,
    /// The partitions in which the group waits to be created.
    waiting: BTreeSet<u32>,
}

impl Admission {
    pub(super) fn new(warns_of_live_jobs: bool) -> Self {
        Self { warns_of_live_jobs, state: Arc::default() }
    }

    /// The latest change that a partition has reported. Unspecified before the first response.
    #[must_use]
    pub fn live_jobs(&self) -> LiveJobs {
        self.state.lock().current
    }

    /// Whether the worker's group is new, and waits because another group has workers.
    #[must_use]
    pub fn is_group_waiting(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    fn update_group(&self, topic: &str, partition: u32, reason: &str) {
        let waiting = &mut self.state.lock().waiting;
        if reason.is_empty() {
            if waiting.remove(&partition) && waiting.is_empty() {
                tracing::info!("this worker's group no longer waits for {topic}");
            }
        } else if waiting.insert(partition) && waiting.len() == 1 {
            tracing::warn!("no live jobs from {topic}: {reason}");
        }
    }

    pub(super) fn update(&self, topic: &str, partition: u32, response: &wire::Leased) {
        self.update_group(topic, partition, &response.group_wait);
        let reported = response.live_jobs();
        let reason = &response.live_jobs_reason;
        let change = self.state.lock().record(partition, reported);
        let Some(before) = change else { return };
        match reported {
            LiveJobs::NotPromoted | LiveJobs::Retired => tracing::warn!("no live jobs from {topic}: {reason}"),
            LiveJobs::Draining => tracing::info!("no new jobs from {topic}: {reason}"),
            _ if self.warns_of_live_jobs => tracing::warn!(
                "this worker takes live jobs from {topic} although replays is \"only\", because its version is promoted \
                 or a canary; to try unreleased code, give it another version"
            ),
            _ if before == LiveJobs::Unspecified => {}
            _ => tracing::info!("this worker now takes live jobs from {topic}"),
        }
    }
}

impl State {
    /// Returns the earlier value if `reported` is a change. A partition that repeats its answer may only be lagging.
    fn record(&mut self, partition: u32, reported: LiveJobs) -> Option<LiveJobs> {
        let is_new =
            reported != LiveJobs::Unspecified && self.by_partition.insert(partition, reported) != Some(reported);
        (is_new && self.current != reported).then(|| std::mem::replace(&mut self.current, reported))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reported_once_although_partitions_learn_of_it_at_different_times() {
        use LiveJobs::{All, Retired, Unspecified};
        let mut state = State::default();
        for (partition, reported, before) in [
            (0, All, Some(Unspecified)),
            (1, All, None),
            (0, Retired, Some(All)),
            (1, All, None),
            (1, Retired, None),
            (0, Unspecified, None),
            (1, All, Some(Retired)),
            (0, Retired, None),
        ] {
            assert_eq!(state.record(partition, reported), before);
        }
    }
}
