//! Clock and disk health, which nodes exchange once a second.
//!
//! A node with a wrong clock, or a slow or nearly full disk, gives up every leadership that a healthier node can take.
//! A node with a wrong clock also suspends time-based retention and uses the median time of the other nodes. Between
//! clock checks, time follows the monotonic clock: a wall clock jump is trusted only once a check has confirmed it.
//!
//! A partition rejects new records while its leader's disk is nearly full, or while so many replicas have nearly full
//! disks that the rest are not a quorum.

use std::{
    collections::HashMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_proto::NodeId;
use arqon_spine_core::{
    clock::{Clock, ClockWatch, ERROR_MS_MAX},
    peer::status::HealthReport,
};
use arqon_storage::{Space, SpaceState, Store};
use tokio::time::Instant;

use super::TokenKeys;

/// How long a node's health report stays valid.
const REPORT_TTL: Duration = Duration::from_secs(4);

/// The latest health report from another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerHealth {
    pub at: Instant,
    /// Its wall clock at that moment, in ms since 1970.
    pub wall_ms: u64,
    pub is_disk_low: bool,
    pub disk_headroom: i64,
    pub is_skewed: bool,
    pub is_slow: bool,
    pub has_quarantined: Option<bool>,
}

impl PeerHealth {
    /// How far its clock is now ahead of `wall_ms`, in ms, assuming that it has not jumped since the report.
    fn ahead_of(&self, wall_ms: u64) -> i64 {
        let elapsed_ms = u64::try_from(self.at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.wall_ms.saturating_add(elapsed_ms).wrapping_sub(wall_ms).cast_signed()
    }
}

/// Clocks and disks as this node knows them.
pub struct Health {
    node: NodeId,
    clock: Clock,
    store: Store,
    watch: Mutex<ClockWatch>,
    others: Mutex<HashMap<NodeId, PeerHealth>>,
    is_skewed: AtomicBool,
    correction_ms: AtomicI64,
    /// See [`ClockAssessment::other_ms`](arqon_spine_core::clock::ClockAssessment::other_ms).
    other_ms: AtomicI64,
    /// The trusted time at the last clock check, minus the time then elapsed since `started`, in ms since 1970.
    base_ms: AtomicU64,
    /// As `base_ms`, but from the local clock without its recent jumps.
    settled_base_ms: AtomicU64,
    started: Instant,
    /// Whether any other node's disk is nearly full. Usually false, which saves checking each node.
    is_any_disk_low: AtomicBool,
    pub(super) lateness_ms: AtomicU64,
    pub token_keys: TokenKeys,
    /// Whether the disk here is slow; see `slow_disk.rs`.
    pub(super) is_slow: AtomicBool,
    /// Whether the local metadata is outdated or its replica has stopped, so that this node misses new policies and settings.
    pub(super) is_metadata_stale: AtomicBool,
}

impl Health {
    pub fn new(node: NodeId, clock: Clock, store: Store, token_keys: TokenKeys) -> Self {
        let wall_ms = clock.now_ms();
        let started = Instant::now();
        Self {
            node,
            clock,
            store,
            watch: ClockWatch::new(wall_ms, Duration::ZERO).into(),
            base_ms: wall_ms.into(),
            settled_base_ms: wall_ms.into(),
            started,
            others: Mutex::default(),
            is_skewed: AtomicBool::new(false),
            correction_ms: AtomicI64::new(0),
            other_ms: AtomicI64::new(0),
            is_any_disk_low: AtomicBool::new(false),
            lateness_ms: AtomicU64::new(0),
            token_keys,
            is_slow: AtomicBool::new(false),
            is_metadata_stale: AtomicBool::new(false),
        }
    }

    /// Milliseconds since 1970, from the local clock or, if that is wrong, from the other nodes' clocks. A jump since
    /// the last clock check is ignored.
    pub fn now_ms(&self) -> u64 {
        let wall_ms = self.clock.now_ms();
        let monotonic_ms = self.base_ms.load(Relaxed).saturating_add(self.elapsed_ms());
        if wall_ms.abs_diff(monotonic_ms) > ERROR_MS_MAX.unsigned_abs() { monotonic_ms } else { wall_ms }
    }

    /// As [`Self::now_ms`], but without a forward jump that most clocks have made recently.
    pub fn retention_time_ms(&self) -> u64 {
        let now_ms = self.now_ms();
        let settled_ms = self.settled_base_ms.load(Relaxed).saturating_add(self.elapsed_ms());
        if now_ms.saturating_sub(settled_ms) > ERROR_MS_MAX.unsigned_abs() { settled_ms } else { now_ms }
    }

    /// Lower and upper bounds on the current time, in the unit of [`Self::now_ms`]. They differ if another clock
    /// disagrees with the local one and it is unknown which is right.
    pub fn times_ms(&self) -> (u64, u64) {
        let own_ms = self.now_ms();
        let other_ms = self.other_ms.load(Relaxed);
        let other_ms = own_ms.saturating_add_signed(other_ms);
        (own_ms.min(other_ms), own_ms.max(other_ms))
    }

    /// Milliseconds of the monotonic clock since the node began.
    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Seconds since 1970, as [`Self::now_ms`].
    pub fn now_seconds(&self) -> u64 {
        self.now_ms() / 1_000
    }

    /// Whether the local clock is wrong.
    pub fn is_clock_skewed(&self) -> bool {
        self.is_skewed.load(Relaxed)
    }

    /// How far the local clock is ahead of the median, in ms.
    pub fn skew_ms(&self) -> i64 {
        self.correction_ms.load(Relaxed).saturating_neg()
    }

    /// How late the last clock check started, in ms.
    pub fn lateness_ms(&self) -> u64 {
        self.lateness_ms.load(Relaxed)
    }

    /// The disk of this node.
    pub fn space(&self) -> Space {
        self.store.space()
    }

    /// Whether `node` is eligible for leadership, according to its last report.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        !self.lock_others().get(&node).is_some_and(|peer| peer.is_skewed || peer.is_disk_low || peer.is_slow)
    }

    /// False only if `node` has recently reported that none of its replicas is quarantined.
    pub(super) fn may_have_quarantined(&self, node: NodeId) -> bool {
        self.lock_others().get(&node).and_then(|peer| peer.has_quarantined).unwrap_or(true)
    }

    /// Builds this node's health report.
    pub(crate) fn report(&self) -> HealthReport {
        HealthReport {
            wall_ms: self.clock.now_ms(),
            is_disk_low: self.space().state != SpaceState::Enough,
            is_skewed: self.is_clock_skewed(),
            is_slow: self.is_slow.load(Relaxed)
                || self.token_keys.lacking() > 0
                || self.is_metadata_stale.load(Relaxed),
            token_keys: self.token_keys.own(),
            disk_headroom: Some(self.store.headroom()),
            ..HealthReport::default()
        }
    }

    /// Why a partition led here, with replicas on `nodes`, must reject new records; `None` if it may accept them.
    pub fn storage_rejection(&self, nodes: &[NodeId]) -> Option<String> {
        let space = self.space();
        if space.state != SpaceState::Enough {
            return Some(self.space_problem(space));
        }
        if !self.is_any_disk_low.load(Relaxed) {
            return None;
        }
        let others = self.lock_others();
        let is_disk_low = |node: &&NodeId| **node != self.node && others.get(node).is_some_and(|peer| peer.is_disk_low);
        let low: Vec<String> = nodes.iter().filter(is_disk_low).map(ToString::to_string).collect();
        // A node that is down stores nothing either.
        let up_count = nodes.iter().filter(|node| **node == self.node || others.contains_key(node)).count();
        let is_majority_left = low.is_empty() || up_count - low.len() > nodes.len() / 2;
        (!is_majority_left).then(|| format!("the disks of nodes {} are nearly full", low.join(", ")))
    }

    /// The bytes above the reserve that this node and a quorum of `nodes` can still store, without nodes that are down.
    pub fn disk_headroom(&self, nodes: &[NodeId]) -> i64 {
        let own = self.store.headroom();
        let others = self.lock_others();
        let mut sizes = Vec::from_iter(nodes.iter().filter_map(|node| Some(others.get(node)?.disk_headroom)));
        sizes.sort_unstable();
        sizes.into_iter().rev().take(nodes.len() / 2).fold(own, i64::min)
    }

    fn space_problem(&self, space: Space) -> String {
        format!(
            "node {} has only {} bytes of free disk space (reserve: {} bytes)",
            self.node, space.free_size, space.reserve_size
        )
    }

    /// One line for each thing that is wrong with this node's clock, disk or keys.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let space = self.space();
        if space.state != SpaceState::Enough {
            problems.push(format!("{}: new records are rejected; free disk space", self.space_problem(space)));
        }
        if self.is_clock_skewed() {
            let skew_ms = self.skew_ms();
            let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
            problems.push(format!(
                "the clock of node {} is {} ms {direction} the others, so it gives up leadership where possible; \
                 correct the clock",
                self.node,
                skew_ms.unsigned_abs()
            ));
        }
        problems.extend(self.token_keys.problem());
        problems
    }

    fn lock_others(&self) -> MutexGuard<'_, HashMap<NodeId, PeerHealth>> {
        self.others.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the other nodes' reports and checks the local clock against them.
    pub(super) fn record(&self, reports: Vec<(NodeId, PeerHealth)>) {
        let wall_ms = self.clock.now_ms();
        let elapsed_ms = self.elapsed_ms();
        let ahead_ms = {
            let mut others = self.lock_others();
            others.extend(reports);
            others.retain(|_, peer| peer.at.elapsed() < REPORT_TTL);
            self.is_any_disk_low.store(others.values().any(|peer| peer.is_disk_low), Relaxed);
            others.values().map(|peer| peer.ahead_of(wall_ms)).collect()
        };
        let assessment = {
            let mut watch = self.watch.lock().unwrap_or_else(PoisonError::into_inner);
            watch.observe(wall_ms, Duration::from_millis(elapsed_ms), ahead_ms)
        };
        let correction_ms = if assessment.is_skewed { assessment.correction_ms } else { 0 };
        let trusted_ms = wall_ms.saturating_add_signed(correction_ms);
        let base_ms = trusted_ms.saturating_sub(elapsed_ms);
        let settled_ms = wall_ms.saturating_sub_signed(assessment.unsettled_ms);
        self.settled_base_ms.store(settled_ms.saturating_sub(elapsed_ms), Relaxed);
        let jump_ms = base_ms.wrapping_sub(self.base_ms.swap(base_ms, Relaxed)).cast_signed();
        if !assessment.is_skewed && jump_ms.min(assessment.unsettled_ms) > ERROR_MS_MAX {
            tracing::error!(jump_ms, "most clocks have jumped ahead; retention follows them in ten minutes");
        }
        self.correction_ms.store(assessment.correction_ms, Relaxed);
        self.other_ms.store(assessment.other_ms, Relaxed);
        let was_skewed = self.is_skewed.swap(assessment.is_skewed, Relaxed);
        if was_skewed != assessment.is_skewed {
            let skew_ms = self.skew_ms();
            match assessment.is_skewed {
                true => tracing::error!(skew_ms, "clock skew detected: this node gives up leadership"),
                false => tracing::info!(skew_ms, "the clock of this node is correct again"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arqon_storage::{Identity, MemoryDisk, Options};

    use super::*;

    fn health() -> Health {
        let disk = MemoryDisk::new();
        let identity = Identity { cluster: "test".into(), node: NodeId(1) };
        let store = Store::open_on(Arc::new(disk), identity, Options::default()).unwrap();
        Health::new(NodeId(1), Clock::default(), store, TokenKeys::new(&[1]))
    }

    /// A report from a node whose clock is `skew_ms` ahead of the system clock.
    fn peer(is_disk_low: bool, skew_ms: i64) -> PeerHealth {
        let wall_ms = Clock::default().now_ms().saturating_add_signed(skew_ms);
        PeerHealth {
            at: Instant::now(),
            wall_ms,
            is_disk_low,
            disk_headroom: 0,
            is_skewed: false,
            is_slow: false,
            has_quarantined: None,
        }
    }

    /// Reports from two nodes with correct clocks.
    fn correct_peers() -> Vec<(NodeId, PeerHealth)> {
        vec![(NodeId(2), peer(false, 0)), (NodeId(3), peer(false, 0))]
    }

    /// Seconds between the node's trusted time and the system clock.
    fn error_seconds(health: &Health) -> u64 {
        health.now_ms().abs_diff(Clock::default().now_ms()) / 1_000
    }

    #[tokio::test]
    async fn records_are_accepted_while_a_quorum_has_disk_space() {
        let health = health();
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        assert_eq!(health.storage_rejection(&nodes), None);
        health.record(vec![(NodeId(2), peer(true, 0)), (NodeId(3), peer(false, 0))]);
        assert_eq!(health.storage_rejection(&nodes), None);
        assert!(
            health.storage_rejection(&nodes[..2]).unwrap().contains("nodes 2 are"),
            "a quorum of two needs both disks"
        );
        assert!(!health.may_lead(NodeId(2)) && health.may_lead(NodeId(3)));
        health.record(vec![(NodeId(3), peer(true, 0))]);
        assert!(health.storage_rejection(&nodes).unwrap().contains("nodes 2, 3 are nearly full"));
        health.record(vec![(NodeId(2), peer(false, 0))]);
        assert_eq!(health.storage_rejection(&nodes), None);
    }

    #[tokio::test]
    async fn a_node_that_is_down_does_not_count_as_free_space() {
        let health = health();
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        health.record(vec![(NodeId(2), PeerHealth { disk_headroom: -5, ..peer(true, 0) })]);
        assert!(health.storage_rejection(&nodes).is_some());
        assert_eq!(health.disk_headroom(&nodes), -5);
        health.record(vec![(NodeId(3), PeerHealth { disk_headroom: 7, ..peer(false, 0) })]);
        assert_eq!(health.storage_rejection(&nodes), None);
        assert_eq!(health.disk_headroom(&nodes), 7);
    }

    #[tokio::test]
    async fn retention_ignores_a_jump_of_most_clocks() {
        for own_ms in [3_600_000, 0] {
            let health = health();
            health.record(correct_peers());
            health.clock.set_ahead_ms(own_ms);
            health.record([2, 3].map(|node| (NodeId(node), peer(false, 3_600_000))).into());
            assert!(error_seconds(&health) > 3_590);
            assert!(health.retention_time_ms().abs_diff(Clock::default().now_ms()) < 4_000, "{own_ms}");
        }
    }

    #[tokio::test]
    async fn a_skewed_clock_is_replaced_by_the_median() {
        let health = health();
        health.clock.set_ahead_ms(-100_000);
        health.record(correct_peers());
        assert!(health.is_clock_skewed());
        assert!(error_seconds(&health) < 4);
        assert!((-101_000..-99_000).contains(&health.skew_ms()), "{}", health.skew_ms());
        assert!(health.problems()[0].contains("ms behind the others"), "{:?}", health.problems());
        health.clock.set_ahead_ms(0);
        health.record(correct_peers());
        assert!(!health.is_clock_skewed() && health.problems().is_empty());
    }

    /// A node restarts with its clock an hour ahead, and only one other node is up.
    #[tokio::test]
    async fn two_conflicting_clocks_give_a_range_of_times() {
        let health = health();
        health.record(vec![(NodeId(2), peer(false, -3_600_000))]);
        let (first_ms, last_ms) = health.times_ms();
        assert!(!health.is_clock_skewed() && last_ms.abs_diff(health.now_ms()) < 4_000);
        assert_eq!((last_ms - first_ms) / 10_000, 360);
        health.record(correct_peers());
        let (first_ms, last_ms) = health.times_ms();
        assert_eq!(first_ms, last_ms, "most clocks agree");
    }

    /// An expired token must not be accepted during the second that it takes to detect a jump.
    #[tokio::test]
    async fn a_clock_jump_between_checks_is_ignored() {
        let health = health();
        health.record(correct_peers());
        for ahead_ms in [3_600_000, -3_600_000, 3_600_000] {
            health.clock.set_ahead_ms(ahead_ms);
            assert!(error_seconds(&health) < 4, "before the next check, {ahead_ms}");
            health.record(correct_peers());
            assert!(health.is_clock_skewed() && error_seconds(&health) < 4, "{ahead_ms}");
        }
        // Reports from before the jump do not confirm it.
        health.clock.set_ahead_ms(0);
        health.record(correct_peers());
        health.clock.set_ahead_ms(-3_600_000);
        health.record(Vec::new());
        assert!(health.is_clock_skewed() && error_seconds(&health) < 4);
        // If all clocks are changed, the new time is trusted.
        let set = |node| (NodeId(node), peer(false, -3_600_000));
        health.record(vec![set(2), set(3)]);
        assert!(!health.is_clock_skewed());
        assert_eq!(error_seconds(&health).abs_diff(3_600) / 4, 0);
    }
}
