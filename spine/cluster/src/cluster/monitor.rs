//! Polls the other nodes' health once a second, and gives up leadership while this node is unhealthy.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::NodeId;
use arqon_raft::Group;
use arqon_spine_core::{
    capacity::Capacity,
    peer::{call_with_timeout, requests::GetHealth, status::HealthReport},
};
use arqon_storage::SpaceState;
use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{Health, health::PeerHealth, time::PeerTime, uptime::Uptime};
use crate::routing::{Router, halted::record_local_halted};

const INTERVAL: Duration = Duration::from_secs(1);

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(900);

/// A replica with a wrong clock or outdated metadata campaigns only after this long without a leader.
/// Its log may be the only one that can win.
const UNFIT_ELECTION_DELAY: Duration = Duration::from_secs(3);

/// Maximum number of leadership transfers that a node makes at a time.
const TRANSFER_COUNT_MAX: usize = 64;

/// Reads count as failing once they have failed before this many of the last 64 checks.
const FAILED_CHECK_COUNT_MIN: u32 = 3;

/// The recent failures of reads from the local logs.
#[derive(Default)]
struct ReadFailures {
    count: u64,
    /// One bit for each check: whether the count had grown.
    checks: u64,
}

impl ReadFailures {
    /// Takes the number of failures so far, and returns whether reads keep failing.
    fn check(&mut self, count: u64) -> bool {
        self.checks = self.checks << 1 | u64::from(count > self.count);
        self.count = count;
        self.checks.count_ones() >= FAILED_CHECK_COUNT_MIN
    }
}

/// The background task that exchanges health reports with the other nodes.
pub struct HealthMonitor {
    pub router: Arc<Router>,
    pub health: Arc<Health>,
    pub capacity: Arc<Capacity>,
}

impl HealthMonitor {
    /// Polls the other nodes' clock and disk health and acts on it, until stopped.
    pub async fn run(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        let mut due = Instant::now();
        let mut was_unfit = false;
        let mut reads = ReadFailures::default();
        loop {
            tokio::select! {
                () = sleep_until(due) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let late = due.elapsed();
            self.health.lateness_ms.store(u64::try_from(late.as_millis()).unwrap_or(u64::MAX), Relaxed);
            due = Instant::now() + INTERVAL;
            record_local_halted(&self.router);
            self.capacity.divide_files();
            let (reports, token_keys) = self.poll_health().await.into_iter().unzip();
            self.health.record(reports, self.router.others().len() + 1);
            self.health.has_failing_reads.store(reads.check(self.router.replicas.read_failure_count()), Relaxed);
            self.health.token_keys.record(token_keys);
            let metadata = &self.router.metadata;
            let is_metadata_stale = metadata.is_outdated() || metadata.group().stopped().is_some();
            self.health.is_metadata_stale.store(is_metadata_stale, Relaxed);
            let is_unfit = self.health.clock.is_skewed() || metadata.is_outdated();
            if is_unfit || was_unfit {
                // Includes groups opened since the last check.
                for group in self.groups() {
                    group.set_elections_enabled(!is_unfit || group.leader_silence() > UNFIT_ELECTION_DELAY);
                }
            }
            was_unfit = is_unfit;
            // Followers with space commit without a leader whose own disk is nearly full.
            let is_disk_low = self.health.space().state != SpaceState::Enough;
            let has_bad_disk = is_disk_low || self.health.has_failing_reads.load(Relaxed);
            if is_unfit || has_bad_disk || is_metadata_stale || self.health.token_keys.lacking() > 0 {
                self.step_down().await;
            }
        }
    }

    /// Keeps the held time on the disk. This is not part of [`Self::run`], which a slow disk must not delay.
    pub async fn save_time(self: Arc<Self>) {
        loop {
            self.health.clock.save().await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// This node's health report.
    pub fn report(&self) -> HealthReport {
        let limit = self.capacity.replica_limit();
        HealthReport {
            halted: self.router.replicas.halted().into_keys().map(|group| group.0).collect(),
            replica_count_max: limit.count,
            replica_limit: limit.cause,
            metadata_committed: Some(self.router.metadata.reported_index().0),
            has_quarantined: Some(!self.router.replicas.quarantined().is_empty()),
            ..self.health.report()
        }
    }

    async fn poll_health(&self) -> Vec<((NodeId, PeerHealth), (NodeId, Vec<u64>))> {
        let others = self.router.others().into_iter().filter(|node| self.router.host.peer_reachable(*node));
        let calls = others.map(|node| async move {
            let started = Uptime::now();
            let report = call_with_timeout::<GetHealth>(RESPONSE_TIMEOUT, &self.router.host, node, &()).await.ok()?;
            self.router.halted.note(node, &report.halted);
            self.router.metadata.admission().note(node, &report);
            // Assume that the other node read its clock halfway through the round trip.
            let at = started.halfway_to_now();
            let peer = PeerHealth {
                time: PeerTime { at, wall_ms: report.wall_ms, held: report.held_time },
                is_disk_low: report.is_disk_low,
                disk_headroom: report.disk_headroom(),
                is_job_id_memory_full: report.is_job_id_memory_full,
                is_skewed: report.is_skewed,
                is_slow: report.is_slow,
                has_quarantined: report.has_quarantined,
            };
            self.router.metadata.note_committed(report.metadata_committed().into());
            Some(((node, peer), (node, report.token_keys)))
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    fn groups(&self) -> Vec<Group> {
        let open = self.router.replicas.open();
        std::iter::once(self.router.metadata.group())
            .chain(open.iter().map(|partition| partition.group()))
            .cloned()
            .collect()
    }

    /// Transfers leadership to caught-up replicas on nodes with a correct clock and a healthy disk.
    pub(crate) async fn step_down(&self) {
        let led = self.groups().into_iter().filter(|group| group.status().is_leader);
        let candidates = |group: &Group| {
            let mut candidates = group.status().voters;
            candidates.retain(|node| {
                *node != self.router.node
                    && self.router.host.peer_reachable(*node)
                    && self.health.may_lead(*node)
                    && !self.router.halted.is_halted_on(*node, group.id())
                    && group.is_caught_up(*node)
            });
            candidates
        };
        let with_candidates =
            led.map(|group| (candidates(&group), group)).filter(|(candidates, _)| !candidates.is_empty());
        for (group, successor) in spread(with_candidates.take(TRANSFER_COUNT_MAX)) {
            if let Err(cause) = group.transfer_leader(successor).await {
                tracing::debug!(group = group.id().0, %cause, "cannot transfer leadership");
            }
        }
    }
}

/// Picks a new leader for each group from its candidates, spreading the groups about evenly over the nodes.
fn spread<T>(groups: impl Iterator<Item = (Vec<NodeId>, T)>) -> Vec<(T, NodeId)> {
    let mut counts = BTreeMap::<NodeId, usize>::new();
    let mut given = Vec::new();
    for (candidates, group) in groups {
        let fewest = candidates.into_iter().min_by_key(|node| (counts.get(node).copied().unwrap_or_default(), *node));
        let Some(successor) = fewest else { continue };
        *counts.entry(successor).or_default() += 1;
        given.push((group, successor));
    }
    given
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_read_failures_count_and_only_for_a_while() {
        let mut reads = ReadFailures::default();
        assert_eq!([100, 100, 101, 102].map(|count| reads.check(count)), [false, false, false, true]);
        assert_eq!((0..100).take_while(|_| reads.check(102)).count(), 60);
    }

    /// Placement may give all groups of a node the same two candidates.
    #[test]
    fn transferred_leaderships_are_spread_over_all_candidates() {
        let nodes = |list: &[u64]| list.iter().copied().map(NodeId).collect::<Vec<_>>();
        let given_to = |groups: Vec<(Vec<NodeId>, u64)>| -> Vec<(u64, u64)> {
            spread(groups.into_iter()).into_iter().map(|(group, successor)| (group, successor.0)).collect()
        };
        let groups = [3, 7, 11, 15, 19].map(|group| (nodes(&[2, 3]), group));
        assert_eq!(given_to(groups.to_vec()), [(3, 2), (7, 3), (11, 2), (15, 3), (19, 2)]);
        // A node that is the only candidate for some groups gets fewer of the others.
        let groups =
            vec![(nodes(&[4]), 1), (nodes(&[4]), 2), (nodes(&[5, 4]), 3), (nodes(&[]), 4), (nodes(&[4, 5]), 5)];
        assert_eq!(given_to(groups), [(1, 4), (2, 4), (3, 5), (5, 5)]);
        assert!(given_to(Vec::new()).is_empty());
    }
}
