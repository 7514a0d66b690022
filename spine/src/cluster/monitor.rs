//! Polls the other nodes' health once a second, and gives up leadership while this node is unhealthy.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::NodeId;
use arqon_raft::Group;
use arqon_storage::SpaceState;
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{Health, health::News};
use crate::{
    capacity::Capacity,
    peer::{ask_within, requests::GetPulse, status::Pulse},
    routing::{Router, halted::note_own_halted},
};

const INTERVAL: Duration = Duration::from_secs(1);

const ANSWER_PATIENCE: Duration = Duration::from_millis(900);

/// Maximum number of leadership transfers that a node makes at a time.
const HAND_OVER_COUNT_MAX: usize = 64;

pub(crate) struct HealthMonitor {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
    pub capacity: Arc<Capacity>,
}

impl HealthMonitor {
    /// Polls the other nodes' clock and disk health and acts on it, until stopped.
    pub(crate) async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        let mut due = Instant::now();
        let mut was_off = false;
        loop {
            tokio::select! {
                () = sleep_until(due) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let late = due.elapsed();
            self.health.lateness_ms.store(u64::try_from(late.as_millis()).unwrap_or(u64::MAX), Relaxed);
            due = Instant::now() + INTERVAL;
            note_own_halted(&self.router);
            self.capacity.divide_files();
            let (news, token_keys) = self.ask_health().await.into_iter().unzip();
            self.health.take(news);
            self.health.token_keys.take(token_keys);
            let is_off = self.health.is_clock_off();
            if is_off || was_off {
                // Includes groups opened since the last check. A sole voter must remain a candidate.
                let is_alone = |group: &Group| group.status().voters.len() <= 1;
                self.groups().iter().for_each(|group| group.stand_for_election(!is_off || is_alone(group)));
            }
            was_off = is_off;
            // Followers with space commit without a leader whose own disk is nearly full.
            let is_low = self.health.space().state != SpaceState::Enough;
            if is_off || is_low || self.health.token_keys.lacking() > 0 {
                self.hand_over().await;
            }
        }
    }

    /// This node's health report.
    pub(crate) fn pulse(&self) -> Pulse {
        let limit = self.capacity.replica_limit();
        Pulse {
            halted: self.router.replicas.halted().into_keys().map(|group| group.0).collect(),
            replica_count_max: Some(limit.count),
            replica_limit: limit.cause,
            ..self.health.pulse()
        }
    }

    async fn ask_health(&self) -> Vec<((NodeId, News), (NodeId, Vec<u64>))> {
        let others = self.router.others().into_iter().filter(|node| self.router.host.peer_reachable(*node));
        let asked = others.map(|node| async move {
            let began = Instant::now();
            let pulse = ask_within::<GetPulse>(ANSWER_PATIENCE, &self.router.host, node, &()).await.ok()?;
            self.router.halted.note(node, &pulse.halted);
            self.router.metadata.admission().note(node, &pulse);
            let news = News {
                // Assume that the other node read its clock halfway through the round trip.
                at: began + began.elapsed() / 2,
                wall_ms: pulse.wall_ms,
                is_low: pulse.is_low,
                is_off: pulse.is_off,
                is_slow: pulse.is_slow,
            };
            Some(((node, news), (node, pulse.token_keys)))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn groups(&self) -> Vec<Group> {
        let open = self.router.replicas.open();
        std::iter::once(self.router.metadata.group())
            .chain(open.iter().map(|partition| partition.group()))
            .cloned()
            .collect()
    }

    /// Transfers leadership to caught-up replicas on nodes with a correct clock and a healthy disk.
    pub(crate) async fn hand_over(&self) {
        let led = self.groups().into_iter().filter(|group| group.status().is_leader);
        let heirs = |group: &Group| {
            let mut heirs = group.status().voters;
            heirs.retain(|node| {
                *node != self.router.node
                    && self.router.host.peer_reachable(*node)
                    && self.health.may_lead(*node)
                    && !self.router.halted.is_halted_on(*node, group.id())
                    && group.is_caught_up(*node)
            });
            heirs
        };
        let with_heirs = led.map(|group| (heirs(&group), group)).filter(|(heirs, _)| !heirs.is_empty());
        for (group, heir) in spread(with_heirs.take(HAND_OVER_COUNT_MAX)) {
            if let Err(cause) = group.transfer_leader(heir).await {
                tracing::debug!(group = group.id().0, %cause, "leadership not handed over");
            }
        }
    }
}

/// Picks a new leader for each group from its candidates, spreading the groups about evenly over the nodes.
fn spread<T>(groups: impl Iterator<Item = (Vec<NodeId>, T)>) -> Vec<(T, NodeId)> {
    let mut counts = BTreeMap::<NodeId, usize>::new();
    let mut given = Vec::new();
    for (heirs, group) in groups {
        let fewest = heirs.into_iter().min_by_key(|node| (counts.get(node).copied().unwrap_or_default(), *node));
        let Some(heir) = fewest else { continue };
        *counts.entry(heir).or_default() += 1;
        given.push((group, heir));
    }
    given
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of what a node leads by its placement every group may have the same two heirs.
    #[test]
    fn what_a_node_hands_over_goes_to_all_that_may_have_it() {
        let nodes = |list: &[u64]| list.iter().copied().map(NodeId).collect::<Vec<_>>();
        let given_to = |groups: Vec<(Vec<NodeId>, u64)>| -> Vec<(u64, u64)> {
            spread(groups.into_iter()).into_iter().map(|(group, heir)| (group, heir.0)).collect()
        };
        let groups = [3, 7, 11, 15, 19].map(|group| (nodes(&[2, 3]), group));
        assert_eq!(given_to(groups.to_vec()), [(3, 2), (7, 3), (11, 2), (15, 3), (19, 2)]);
        // Who may have all of them gets what nobody else may have.
        let groups =
            vec![(nodes(&[4]), 1), (nodes(&[4]), 2), (nodes(&[5, 4]), 3), (nodes(&[]), 4), (nodes(&[4, 5]), 5)];
        assert_eq!(given_to(groups), [(1, 4), (2, 4), (3, 5), (5, 5)]);
        assert!(given_to(Vec::new()).is_empty());
    }
}
