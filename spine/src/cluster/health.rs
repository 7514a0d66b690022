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
use arqon_storage::{Space, SpaceState, Store};
use tokio::time::Instant;

use super::TokenKeys;
use crate::{
    clock::{Clock, ClockWatch, ERROR_MS_MAX},
    peer::status::Pulse,
};

/// How long a node's health report stays valid.
const NEWS_PATIENCE: Duration = Duration::from_secs(4);

/// The latest health report from another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct News {
    pub at: Instant,
    /// Its wall clock at that moment, in ms since 1970.
    pub wall_ms: u64,
    pub is_low: bool,
    pub is_off: bool,
    pub is_slow: bool,
}

impl News {
    /// How far its clock is now ahead of `wall_ms`, in ms, assuming that it has not jumped since the report.
    fn ahead_of(&self, wall_ms: u64) -> i64 {
        let passed_ms = u64::try_from(self.at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.wall_ms.saturating_add(passed_ms).wrapping_sub(wall_ms).cast_signed()
    }
}

/// Clocks and disks as this node knows them.
pub(crate) struct Health {
    node: NodeId,
    clock: Clock,
    store: Store,
    watch: Mutex<ClockWatch>,
    others: Mutex<HashMap<NodeId, News>>,
    is_off: AtomicBool,
    correction_ms: AtomicI64,
    /// See [`Judgement::other_ms`](crate::clock::Judgement::other_ms).
    other_ms: AtomicI64,
    /// The trusted time at the last clock check, minus the time then elapsed since `began`, in ms since 1970.
    base_ms: AtomicU64,
    began: Instant,
    /// Whether any other node's disk is nearly full. Usually false, which saves checking each node.
    is_any_low: AtomicBool,
    pub(super) lateness_ms: AtomicU64,
    pub(crate) token_keys: TokenKeys,
    /// Whether the disk here is slow; see `slow_disk.rs`.
    pub(super) is_slow: AtomicBool,
}

impl Health {
    pub(crate) fn new(node: NodeId, clock: Clock, store: Store, token_keys: TokenKeys) -> Self {
        let (wall_ms, began) = (clock.now_ms(), Instant::now());
        Self {
            node,
            clock,
            store,
            watch: ClockWatch::new(wall_ms, Duration::ZERO).into(),
            base_ms: wall_ms.into(),
            began,
            others: Mutex::default(),
            is_off: AtomicBool::new(false),
            correction_ms: AtomicI64::new(0),
            other_ms: AtomicI64::new(0),
            is_any_low: AtomicBool::new(false),
            lateness_ms: AtomicU64::new(0),
            token_keys,
            is_slow: AtomicBool::new(false),
        }
    }

    /// Milliseconds since 1970, from the local clock or, if that is wrong, from the other nodes' clocks. A jump since
    /// the last clock check is ignored.
    pub(crate) fn now_ms(&self) -> u64 {
        let (wall_ms, even_ms) = (self.clock.now_ms(), self.base_ms.load(Relaxed).saturating_add(self.passed_ms()));
        if wall_ms.abs_diff(even_ms) > ERROR_MS_MAX.unsigned_abs() { even_ms } else { wall_ms }
    }

    /// Lower and upper bounds on the current time, in the unit of [`Self::now_ms`]. They differ if another clock
    /// disagrees with the local one and it is unknown which is right.
    pub(crate) fn times_ms(&self) -> (u64, u64) {
        let (own_ms, other_ms) = (self.now_ms(), self.other_ms.load(Relaxed));
        let other_ms = own_ms.saturating_add_signed(other_ms);
        (own_ms.min(other_ms), own_ms.max(other_ms))
    }

    /// Milliseconds of the monotonic clock since the node began.
    fn passed_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Seconds since 1970, as [`Self::now_ms`].
    pub(crate) fn now_seconds(&self) -> u64 {
        self.now_ms() / 1_000
    }

    /// Whether the local clock is wrong.
    pub(crate) fn is_clock_off(&self) -> bool {
        self.is_off.load(Relaxed)
    }

    /// How far the local clock is ahead of the median, in ms.
    pub(crate) fn skew_ms(&self) -> i64 {
        self.correction_ms.load(Relaxed).saturating_neg()
    }

    /// How late the last clock check started, in ms.
    pub(crate) fn lateness_ms(&self) -> u64 {
        self.lateness_ms.load(Relaxed)
    }

    /// The disk of this node.
    pub(crate) fn space(&self) -> Space {
        self.store.space()
    }

    /// Whether `node` is eligible for leadership, according to its last report.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        !self.lock_others().get(&node).is_some_and(|news| news.is_off || news.is_low || news.is_slow)
    }

    /// Builds this node's health report.
    pub(crate) fn pulse(&self) -> Pulse {
        Pulse {
            wall_ms: self.clock.now_ms(),
            is_low: self.space().state != SpaceState::Enough,
            is_off: self.is_clock_off(),
            is_slow: self.is_slow.load(Relaxed) || self.token_keys.lacking() > 0,
            token_keys: self.token_keys.own(),
            ..Pulse::default()
        }
    }

    /// Why a partition led here, with replicas on `nodes`, must reject new records; `None` if it may accept them.
    pub(crate) fn storage_refusal(&self, nodes: &[NodeId]) -> Option<String> {
        let space = self.space();
        if space.state != SpaceState::Enough {
            return Some(self.space_problem(space));
        }
        if !self.is_any_low.load(Relaxed) {
            return None;
        }
        let others = self.lock_others();
        let is_low = |node: &&NodeId| **node != self.node && others.get(node).is_some_and(|news| news.is_low);
        let low: Vec<String> = nodes.iter().filter(is_low).map(ToString::to_string).collect();
        let is_majority_left = nodes.len() - low.len() > nodes.len() / 2;
        (!is_majority_left).then(|| format!("the disks of nodes {} are nearly full", low.join(", ")))
    }

    fn space_problem(&self, space: Space) -> String {
        format!(
            "node {} has {} bytes of disk left, and keeps {} in reserve",
            self.node, space.free_size, space.reserve_size
        )
    }

    /// One line for each thing that is wrong with this node's clock, disk or keys.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let space = self.space();
        if space.state != SpaceState::Enough {
            problems.push(format!("{}: no new records are taken", self.space_problem(space)));
        }
        if self.is_clock_off() {
            let skew_ms = self.skew_ms();
            let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
            problems.push(format!(
                "the clock of node {} is {} ms {direction} the others: it leads nothing that another node can lead",
                self.node,
                skew_ms.unsigned_abs()
            ));
        }
        problems.extend(self.token_keys.problem());
        problems
    }

    fn lock_others(&self) -> MutexGuard<'_, HashMap<NodeId, News>> {
        self.others.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the other nodes' reports and checks the local clock against them.
    pub(super) fn take(&self, news: Vec<(NodeId, News)>) {
        let (wall_ms, passed_ms) = (self.clock.now_ms(), self.passed_ms());
        let ahead_ms = {
            let mut others = self.lock_others();
            others.extend(news);
            others.retain(|_, news| news.at.elapsed() < NEWS_PATIENCE);
            self.is_any_low.store(others.values().any(|news| news.is_low), Relaxed);
            others.values().map(|news| news.ahead_of(wall_ms)).collect()
        };
        let judgement = {
            let mut watch = self.watch.lock().unwrap_or_else(PoisonError::into_inner);
            watch.observe(wall_ms, Duration::from_millis(passed_ms), ahead_ms)
        };
        let correction_ms = if judgement.is_off { judgement.correction_ms } else { 0 };
        let believed_ms = wall_ms.saturating_add_signed(correction_ms);
        self.base_ms.store(believed_ms.saturating_sub(passed_ms), Relaxed);
        self.correction_ms.store(judgement.correction_ms, Relaxed);
        self.other_ms.store(judgement.other_ms, Relaxed);
        let was_off = self.is_off.swap(judgement.is_off, Relaxed);
        if was_off != judgement.is_off {
            let skew_ms = self.skew_ms();
            match judgement.is_off {
                true => tracing::error!(skew_ms, "the clock of this node is wrong: it gives up leadership"),
                false => tracing::info!(skew_ms, "the clock of this node is right again"),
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

    /// From a node whose clock differs by so much from that of the machine.
    fn news(is_low: bool, skew_ms: i64) -> News {
        let wall_ms = Clock::default().now_ms().saturating_add_signed(skew_ms);
        News { at: Instant::now(), wall_ms, is_low, is_off: false, is_slow: false }
    }

    /// Both others have the clock of the machine.
    fn right() -> Vec<(NodeId, News)> {
        vec![(NodeId(2), news(false, 0)), (NodeId(3), news(false, 0))]
    }

    /// Seconds between the time that the node believes and that of the machine.
    fn error_seconds(health: &Health) -> u64 {
        health.now_ms().abs_diff(Clock::default().now_ms()) / 1_000
    }

    #[tokio::test]
    async fn a_majority_of_disks_with_space_is_enough_for_new_records() {
        let health = health();
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        assert_eq!(health.storage_refusal(&nodes), None);
        health.take(vec![(NodeId(2), news(true, 0)), (NodeId(3), news(false, 0))]);
        assert_eq!(health.storage_refusal(&nodes), None);
        assert!(health.storage_refusal(&nodes[..2]).unwrap().contains("nodes 2 are"), "of two both are needed");
        assert!(!health.may_lead(NodeId(2)) && health.may_lead(NodeId(3)));
        health.take(vec![(NodeId(3), news(true, 0))]);
        assert!(health.storage_refusal(&nodes).unwrap().contains("nodes 2, 3 are nearly full"));
        health.take(vec![(NodeId(2), news(false, 0))]);
        assert_eq!(health.storage_refusal(&nodes), None);
    }

    #[tokio::test]
    async fn a_clock_that_the_others_contradict_is_replaced_by_their_median() {
        let health = health();
        health.clock.set_ahead_ms(-100_000);
        health.take(right());
        assert!(health.is_clock_off());
        assert!(error_seconds(&health) < 4);
        assert!((-101_000..-99_000).contains(&health.skew_ms()), "{}", health.skew_ms());
        assert!(health.problems()[0].contains("ms behind the others"), "{:?}", health.problems());
        health.clock.set_ahead_ms(0);
        health.take(right());
        assert!(!health.is_clock_off() && health.problems().is_empty());
    }

    /// The story: the clock of a node is an hour ahead, it starts again, and only one other node is there.
    #[tokio::test]
    async fn of_two_clocks_that_contradict_each_other_either_may_be_right() {
        let health = health();
        health.take(vec![(NodeId(2), news(false, -3_600_000))]);
        let (first_ms, last_ms) = health.times_ms();
        assert!(!health.is_clock_off() && last_ms.abs_diff(health.now_ms()) < 4_000);
        assert_eq!((last_ms - first_ms) / 10_000, 360);
        health.take(right());
        let (first_ms, last_ms) = health.times_ms();
        assert_eq!(first_ms, last_ms, "most clocks agree");
    }

    /// A token must not outlive itself for the second that it takes to see a jump.
    #[tokio::test]
    async fn a_clock_that_jumps_between_two_looks_is_not_believed() {
        let health = health();
        health.take(right());
        for ahead_ms in [3_600_000, -3_600_000, 3_600_000] {
            health.clock.set_ahead_ms(ahead_ms);
            assert!(error_seconds(&health) < 4, "not yet judged, {ahead_ms}");
            health.take(right());
            assert!(health.is_clock_off() && error_seconds(&health) < 4, "{ahead_ms}");
        }
        // What the others said before the jump does not confirm it.
        health.clock.set_ahead_ms(0);
        health.take(right());
        health.clock.set_ahead_ms(-3_600_000);
        health.take(Vec::new());
        assert!(health.is_clock_off() && error_seconds(&health) < 4);
        // Who set all clocks to another time is believed.
        let set = |node| (NodeId(node), news(false, -3_600_000));
        health.take(vec![set(2), set(3)]);
        assert!(!health.is_clock_off());
        assert_eq!(error_seconds(&health).abs_diff(3_600) / 4, 0);
    }
}
