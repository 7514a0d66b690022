//! Leader lease, election timeout and leadership transfer state of one replica. `heartbeat.rs` drives the timers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use tokio::sync::Notify;

use crate::{
    clock::Clock,
    config::{ELECTION_MS_MAX, ELECTION_MS_MIN, LEADER_LEASE_MS},
};

/// How long a newly opened replica waits for a leader if it is the preferred leader.
const STARTUP_PREFERRED_MS: u64 = 200;
/// The same for other replicas.
const STARTUP_MS: u64 = 700;
/// Maximum jitter added to both.
const STARTUP_JITTER_MS: u64 = 300;
/// Time for the other followers to notice that the leader's process has exited. Until then they reject pre-votes.
const EXIT_NOTICE_MS: u64 = 60;
/// Interval of openraft's own heartbeats (probes), unless triggered earlier.
pub(crate) const PROBE_MS: u64 = 2_000;
/// A group is idle after this many probes without activity.
const ACTIVE_PROBE_COUNT: u64 = 5;
/// An idle group sends one probe in this many intervals.
const IDLE_PROBE_FACTOR: u64 = 30;

/// Liveness of one group's leader. Times are on the host's clock.
pub(crate) struct Liveness {
    clock: Clock,
    /// Whether this replica should be the group's first leader.
    is_preferred_leader: bool,
    /// When the leader was last heard from; on the leader, when a quorum was. 0 means never.
    pub heard_ms: AtomicU64,
    /// The election timeout runs from here, or from `heard_ms` when that is later.
    pub timer_start_ms: AtomicU64,
    /// When the leader's process was found to have exited. A later heartbeat overrides it.
    exited_ms: AtomicU64,
    /// Whether this replica may start elections.
    pub may_campaign: AtomicBool,
    /// When this replica was last due to start a pre-vote.
    pub campaigned_ms: AtomicU64,
    /// When openraft last sent a heartbeat of its own or completed an append, or an idle group skipped a heartbeat.
    pub openraft_heartbeat_sent_ms: AtomicU64,
    /// When an openraft heartbeat was last triggered or skipped.
    pub openraft_heartbeat_triggered_ms: AtomicU64,
    /// Probe intervals since the last activity.
    quiet_count: AtomicU64,
    /// The term in which this replica was last seen to lead.
    pub led_term: AtomicU64,
    /// The term in which this replica started a leadership transfer. openraft then accepts no more proposals, so the
    /// others must hold an election if the target does not take over.
    resigned_term: AtomicU64,
    /// Wakes the task that publishes the status.
    resigned: Notify,
    /// A follower did not recognise the coalesced heartbeat.
    pub is_heartbeat_rejected: AtomicBool,
    /// Whether openraft's election timer is on.
    pub is_ticking: AtomicBool,
}

impl Liveness {
    pub(crate) fn new(clock: Clock, is_preferred_leader: bool) -> Self {
        Self {
            timer_start_ms: AtomicU64::new(clock.now_ms()),
            clock,
            is_preferred_leader,
            heard_ms: AtomicU64::default(),
            exited_ms: AtomicU64::default(),
            may_campaign: AtomicBool::new(true),
            campaigned_ms: AtomicU64::default(),
            openraft_heartbeat_sent_ms: AtomicU64::default(),
            openraft_heartbeat_triggered_ms: AtomicU64::default(),
            quiet_count: AtomicU64::default(),
            led_term: AtomicU64::default(),
            resigned_term: AtomicU64::default(),
            resigned: Notify::new(),
            is_heartbeat_rejected: AtomicBool::default(),
            is_ticking: AtomicBool::default(),
        }
    }

    /// Records that openraft has sent a heartbeat, or that a follower has accepted an append, for which openraft skips one.
    pub(crate) fn record_openraft_heartbeat(&self) {
        self.openraft_heartbeat_sent_ms.store(self.clock.now_ms(), Relaxed);
    }

    /// Ends the group's idleness, because it has a request, or a follower may have missed something.
    pub(crate) fn record_activity(&self) {
        self.quiet_count.store(0, Relaxed);
    }

    /// Whether the leader must trigger an openraft heartbeat now.
    pub(crate) fn take_probe(
        &self,
        replica: u64,
        now_ms: u64,
        is_rejected: bool,
        is_replicated: impl FnOnce() -> bool,
    ) -> bool {
        // Each group has its own phase, which spreads the probes over time.
        let phase_ms = mix(replica) % (IDLE_PROBE_FACTOR * PROBE_MS);
        let period = |at_ms: u64| (at_ms + phase_ms) / PROBE_MS;
        let triggered_ms = self.openraft_heartbeat_triggered_ms.load(Relaxed);
        if !is_rejected && period(triggered_ms) == period(now_ms) {
            return false;
        }
        self.openraft_heartbeat_triggered_ms.store(now_ms, Relaxed);
        // If openraft has not sent the last probe, its task may hang. Skipping the next would hide that.
        if is_rejected || self.openraft_heartbeat_sent_ms.load(Relaxed) < triggered_ms || !is_replicated() {
            self.record_activity();
        }
        let is_active = self.quiet_count.fetch_add(1, Relaxed) < ACTIVE_PROBE_COUNT;
        if is_active || period(now_ms).is_multiple_of(IDLE_PROBE_FACTOR) {
            return true;
        }
        self.openraft_heartbeat_sent_ms.store(now_ms, Relaxed);
        false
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

    /// Records that the leader's process was not running at `at_ms`. Returns whether this ends the leader lease.
    pub(crate) fn record_leader_exit(&self, at_ms: u64) -> bool {
        if self.has_leader_exited() {
            return false;
        }
        self.exited_ms.store(at_ms, Relaxed);
        self.has_leader_exited()
    }

    fn has_leader_exited(&self) -> bool {
        self.exited_ms.load(Relaxed) > self.heard_ms.load(Relaxed)
    }

    /// When the first follower should start a pre-vote. `None` if this replica has not heard from a leader yet.
    pub(crate) fn election_start_ms(&self) -> Option<u64> {
        if self.has_leader_exited() {
            return Some(self.exited_ms.load(Relaxed) + EXIT_NOTICE_MS);
        }
        (self.heard_ms.load(Relaxed) > 0).then(|| self.silent_since_ms() + LEADER_LEASE_MS + ELECTION_MS_MIN)
    }

    /// Whether a leader was heard from in the last `time_ms`.
    pub(crate) fn has_heard_within(&self, time_ms: u64) -> bool {
        self.heard_ms.load(Relaxed) > 0 && self.silence_ms() < time_ms
    }

    /// Whether the leader lease is still valid.
    pub(crate) fn has_lease(&self, now_ms: u64) -> bool {
        let heard_ms = self.heard_ms.load(Relaxed);
        heard_ms > 0 && now_ms < heard_ms + LEADER_LEASE_MS && !self.has_leader_exited()
    }

    /// Time since a leader was last heard from, or since the host started.
    pub(crate) fn silence_ms(&self) -> u64 {
        self.clock.now_ms().saturating_sub(self.heard_ms.load(Relaxed))
    }

    /// When the current election timeout started to run.
    pub(crate) fn silent_since_ms(&self) -> u64 {
        self.heard_ms.load(Relaxed).max(self.timer_start_ms.load(Relaxed))
    }

    /// Whether the election timeout has expired.
    pub(crate) fn is_overdue(&self, replica: u64, now_ms: u64) -> bool {
        let timer_start_ms = self.silent_since_ms();
        let jitter = |span_ms: u64| mix(replica ^ timer_start_ms.rotate_left(32)) % span_ms;
        let timeout_ms = match (self.heard_ms.load(Relaxed), self.is_preferred_leader) {
            (0, true) => STARTUP_PREFERRED_MS + jitter(STARTUP_JITTER_MS),
            (0, false) => STARTUP_MS + jitter(STARTUP_JITTER_MS),
            _ => LEADER_LEASE_MS + ELECTION_MS_MIN + jitter(ELECTION_MS_MAX - ELECTION_MS_MIN),
        };
        now_ms >= timer_start_ms + timeout_ms || self.has_leader_exited()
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

    fn liveness(is_preferred_leader: bool, timer_start_ms: u64, heard_ms: u64) -> Liveness {
        Liveness {
            heard_ms: heard_ms.into(),
            timer_start_ms: timer_start_ms.into(),
            ..Liveness::new(Clock::start(), is_preferred_leader)
        }
    }

    fn timeout_ms(liveness: &Liveness, replica: u64) -> u64 {
        (0..10_000).find(|ms| liveness.is_overdue(replica, liveness.silent_since_ms() + ms)).unwrap()
    }

    /// The probes in one minute. A hanging openraft task sends none of them.
    fn probe_count(liveness: &Liveness, minute: u64, is_replicated: bool, hangs: bool) -> u64 {
        let mut count = 0;
        for now_ms in (1..=240).map(|round| minute * 60_000 + round * 250) {
            if liveness.take_probe(7, now_ms, false, || is_replicated) {
                count += 1;
                liveness.openraft_heartbeat_sent_ms.fetch_max(if hangs { 0 } else { now_ms }, Relaxed);
            }
        }
        count
    }

    #[test]
    fn an_idle_group_probes_once_a_minute_unless_a_follower_lags_or_objects() {
        let liveness = liveness(true, 1, 0);
        assert!(probe_count(&liveness, 0, true, false) >= ACTIVE_PROBE_COUNT);
        assert_eq!(probe_count(&liveness, 1, true, false), 1);
        assert!(liveness.take_probe(7, 120_000, true, || true));
        assert_eq!(probe_count(&liveness, 2, false, false), 30);
    }

    #[test]
    fn a_request_exposes_the_hanging_task_of_an_idle_group() {
        let liveness = liveness(true, 1, 0);
        probe_count(&liveness, 0, true, false);
        liveness.record_activity();
        assert_eq!(probe_count(&liveness, 1, true, true), 30);
        assert!(liveness.openraft_heartbeat_sent_ms.load(Relaxed) <= 60_000);
    }

    #[test]
    fn a_recent_start_does_not_count_as_a_heartbeat() {
        assert!(!liveness(false, 1, 0).has_heard_within(u64::MAX));
        assert!(liveness(false, 1, 1).has_heard_within(u64::MAX));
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
        let first = liveness(true, 1, 0);
        let other = liveness(false, 1, 0);
        for replica in 1..=100 {
            assert!(timeout_ms(&first, replica) < timeout_ms(&other, replica + 1_000));
        }
    }

    #[test]
    fn an_exit_ends_the_lease_unless_a_heartbeat_follows_it() {
        let liveness = liveness(false, 1, 100);
        assert!(!liveness.record_leader_exit(90) && liveness.has_lease(110));
        assert!(liveness.record_leader_exit(120) && !liveness.has_lease(130));
        assert!(!liveness.record_leader_exit(170));
        assert_eq!(liveness.election_start_ms(), Some(120 + EXIT_NOTICE_MS));
        liveness.heard_ms.store(200, Relaxed);
        assert!(liveness.has_lease(210));
        assert_eq!(liveness.election_start_ms(), Some(1_800));
    }

    #[test]
    fn lease_runs_from_the_last_heartbeat_and_needs_one() {
        assert!(!liveness(true, 1, 0).has_lease(2));
        let heard = liveness(false, 1, 100);
        assert!(heard.has_lease(100 + LEADER_LEASE_MS - 1));
        assert!(!heard.has_lease(100 + LEADER_LEASE_MS));
    }
}
