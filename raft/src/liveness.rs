//! Leader lease and election timeout of one replica. `heartbeat.rs` updates them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use tokio::sync::Notify;

use crate::{
    clock::Clock,
    config::{ELECTION_MS_MAX, ELECTION_MS_MIN},
};

/// How long a newly opened replica waits for a leader if it is the preferred leader.
const STARTUP_PREFERRED_MS: u64 = 200;
/// The same for other replicas.
const STARTUP_MS: u64 = 700;
/// Maximum jitter added to both.
const STARTUP_JITTER_MS: u64 = 300;

/// Liveness of one group's leader. Times are on the host's clock.
pub(crate) struct Liveness {
    clock: Clock,
    /// Whether this replica should be the group's first leader.
    is_first: bool,
    /// When the leader was last heard from; on the leader, when a quorum was. 0 means never.
    pub heard_ms: AtomicU64,
    /// Silence counts from here, or from `heard_ms` when that is later.
    pub since_ms: AtomicU64,
    /// When openraft last sent a heartbeat of its own.
    pub own_heartbeat_ms: AtomicU64,
    /// When an openraft heartbeat was last triggered.
    pub probed_ms: AtomicU64,
    /// The term in which this replica was last seen to lead.
    pub led_term: AtomicU64,
    /// The term in which this replica started a leadership transfer. openraft then accepts no more proposals, so the
    /// others must hold an election if the target does not take over.
    resigned_term: AtomicU64,
    /// Wakes the task that publishes the status.
    resigned: Notify,
    /// A follower did not recognise the coalesced heartbeat.
    pub is_unrecognised: AtomicBool,
    /// Whether openraft's timer is on.
    pub is_ticking: AtomicBool,
}

impl Liveness {
    pub(crate) fn new(clock: Clock, is_first: bool) -> Self {
        Self {
            since_ms: AtomicU64::new(clock.now_ms()),
            clock,
            is_first,
            heard_ms: AtomicU64::default(),
            own_heartbeat_ms: AtomicU64::default(),
            probed_ms: AtomicU64::default(),
            led_term: AtomicU64::default(),
            resigned_term: AtomicU64::default(),
            resigned: Notify::new(),
            is_unrecognised: AtomicBool::default(),
            is_ticking: AtomicBool::default(),
        }
    }

    /// Records that openraft has sent a heartbeat.
    pub(crate) fn record_own_heartbeat(&self) {
        self.own_heartbeat_ms.store(self.clock.now_ms(), Relaxed);
    }

    /// Marks a leadership transfer: this replica stops sending heartbeats as the leader of `term`.
    pub(crate) fn resign(&self, term: u64) {
        self.resigned_term.store(term, Relaxed);
        self.resigned.notify_one();
    }

    /// Whether this replica started a leadership transfer in `term`. It may still lead, but accepts no proposals.
    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        self.resigned_term.load(Relaxed) == term
    }

    /// Waits until this replica resigns.
    pub(crate) async fn resigned(&self) {
        self.resigned.notified().await;
    }

    /// Whether the leader lease is still valid.
    pub(crate) fn has_lease(&self, now_ms: u64) -> bool {
        let heard_ms = self.heard_ms.load(Relaxed);
        heard_ms > 0 && now_ms < heard_ms + ELECTION_MS_MAX
    }

    /// Start of the current silence.
    pub(crate) fn silent_since_ms(&self) -> u64 {
        self.heard_ms.load(Relaxed).max(self.since_ms.load(Relaxed))
    }

    /// Whether the election timeout has expired.
    pub(crate) fn is_overdue(&self, replica: u64, now_ms: u64) -> bool {
        let since_ms = self.silent_since_ms();
        let jitter = |span_ms: u64| mix(replica ^ since_ms.rotate_left(32)) % span_ms;
        let timeout_ms = match (self.heard_ms.load(Relaxed), self.is_first) {
            (0, true) => STARTUP_PREFERRED_MS + jitter(STARTUP_JITTER_MS),
            (0, false) => STARTUP_MS + jitter(STARTUP_JITTER_MS),
            _ => ELECTION_MS_MAX + ELECTION_MS_MIN + jitter(ELECTION_MS_MAX - ELECTION_MS_MIN),
        };
        now_ms >= since_ms + timeout_ms
    }
}

/// Scatters similar inputs (the splitmix64 finaliser).
pub(crate) fn mix(seed: u64) -> u64 {
    let seed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let seed = (seed ^ (seed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    seed ^ (seed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn liveness(is_first: bool, since_ms: u64, heard_ms: u64) -> Liveness {
        Liveness {
            clock: Clock::start(),
            is_first,
            heard_ms: heard_ms.into(),
            since_ms: since_ms.into(),
            own_heartbeat_ms: 0.into(),
            probed_ms: 0.into(),
            led_term: 0.into(),
            resigned_term: 0.into(),
            resigned: Notify::new(),
            is_unrecognised: false.into(),
            is_ticking: false.into(),
        }
    }

    fn timeout_ms(liveness: &Liveness, replica: u64) -> u64 {
        (0..10_000).find(|ms| liveness.is_overdue(replica, liveness.silent_since_ms() + ms)).unwrap()
    }

    #[test]
    fn election_timeout_is_spread_between_1600_and_2000_ms() {
        let liveness = liveness(false, 5, 10_000);
        let times: std::collections::BTreeSet<u64> = (1..=100).map(|replica| timeout_ms(&liveness, replica)).collect();
        assert!(times.iter().all(|ms| (1_600..2_000).contains(ms)), "{times:?}");
        assert!(times.len() > 70, "{times:?}");
    }

    #[test]
    fn preferred_leader_times_out_first_after_startup() {
        let (first, other) = (liveness(true, 1, 0), liveness(false, 1, 0));
        for replica in 1..=100 {
            assert!(timeout_ms(&first, replica) < timeout_ms(&other, replica + 1_000));
        }
    }

    #[test]
    fn lease_runs_from_the_last_heartbeat_and_needs_one() {
        assert!(!liveness(true, 1, 0).has_lease(2));
        let heard = liveness(false, 1, 100);
        assert!(heard.has_lease(100 + ELECTION_MS_MAX - 1));
        assert!(!heard.has_lease(100 + ELECTION_MS_MAX));
    }
}
