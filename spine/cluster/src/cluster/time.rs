//! The times that a node works with. They are equal unless a clock is wrong.
//!
//! | time | used for | while the held time is in doubt |
//! |---|---|---|
//! | [`NodeClock::now_seconds`] | tokens, certificates | the wall clock |
//! | [`NodeClock::now_ms`] | timestamps | the later of the two, so that new data never looks old |
//! | [`NodeClock::times_ms`] | due times, schedules | the held time after a jump, and as `now_ms` after a gap |
//! | [`NodeClock::held_time_ms`] | all that deletes or forgets | the earlier of the two |
//!
//! The wall clock here is the median of all nodes' clocks if the local one is wrong. Between clock checks it follows
//! the [`Uptime`]: a jump is trusted only once a check has confirmed it, and a suspension is no jump.

use std::time::Duration;

use antidote::{Mutex, RwLock};
use arqon_proto::{
    NodeId,
    planted::{self, Bug},
    wire,
};
use arqon_raft::run_blocking;
use arqon_spine_core::{
    clock::{Clock, ClockAssessment, ClockWatch, ERROR_MS_MAX, HeldTime},
    error::{Error, invalid},
};
use arqon_storage::Store;
use prost::Message;

use super::uptime::Uptime;

/// How often the held time is saved while nothing else about it changes.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// How long an administrator may take to confirm the time that was shown.
const ACCEPT_MS_MAX: u64 = 600_000;

/// Another node's times at the moment `at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerTime {
    pub at: Uptime,
    pub wall_ms: u64,
    pub held: Option<HeldTime>,
}

/// The result of the last clock check.
#[derive(Clone, Copy)]
struct Reading {
    at: Uptime,
    /// The wall clock, or the median if that was wrong.
    trusted_ms: u64,
    held: HeldTime,
    assessment: ClockAssessment,
}

/// The times of one moment.
struct Times {
    wall_ms: u64,
    held: HeldTime,
    other_ms: i64,
}

/// A node's clock, checked against the others and against its own past.
pub struct NodeClock {
    node: NodeId,
    clock: Clock,
    store: Store,
    started: Uptime,
    /// Locked for the whole of a change of `reading`.
    watch: Mutex<ClockWatch>,
    reading: RwLock<Reading>,
    /// What was saved last, and when.
    saved: tokio::sync::Mutex<Option<(HeldTime, Uptime)>>,
}

fn elapsed_ms(since: Uptime) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl NodeClock {
    pub fn new(node: NodeId, clock: Clock, store: Store) -> Self {
        let saved = store.held_time().inspect_err(|error| tracing::warn!(%error, "cannot read the held time")).ok();
        let saved = saved.filter(|bytes| !bytes.is_empty() && !planted::has(Bug::TimeNotHeld));
        let saved = saved.and_then(|bytes| HeldTime::decode(&*bytes).ok());
        let wall_ms = clock.now_ms();
        let started = Uptime::now();
        let held = HeldTime::at_startup(saved, wall_ms);
        let reading = Reading { at: started, trusted_ms: wall_ms, held, assessment: ClockAssessment::default() };
        let watch = Mutex::new(ClockWatch::new(wall_ms, Duration::ZERO));
        let this = Self { node, clock, store, started, watch, reading: RwLock::new(reading), saved: None.into() };
        this.doubt_problem().inspect(|problem| tracing::warn!("{problem}"));
        this
    }

    fn reading(&self) -> Reading {
        *self.reading.read()
    }

    fn times(&self) -> Times {
        let Reading { at, trusted_ms, held, assessment } = self.reading();
        let elapsed_ms = elapsed_ms(at);
        let monotonic_ms = trusted_ms.saturating_add(elapsed_ms);
        let own_ms = self.clock.now_ms();
        let wall_ms = if own_ms.abs_diff(monotonic_ms) > ERROR_MS_MAX.unsigned_abs() { monotonic_ms } else { own_ms };
        let held = if held.doubt.is_some() { held.after(elapsed_ms) } else { HeldTime { time_ms: wall_ms, ..held } };
        Times { wall_ms, held, other_ms: assessment.other_ms }
    }

    /// The wall clock in seconds since 1970.
    pub fn now_seconds(&self) -> u64 {
        self.times().wall_ms / 1_000
    }

    /// The time for timestamps, in ms since 1970.
    pub fn now_ms(&self) -> u64 {
        let Times { wall_ms, held, .. } = self.times();
        wall_ms.max(held.time_ms)
    }

    /// Lower and upper bounds on the time by which jobs are due. They differ if another clock disagrees with the local
    /// one and it is unknown which is right.
    pub fn times_ms(&self) -> (u64, u64) {
        let Times { wall_ms, held, other_ms } = self.times();
        let has_jumped = held.doubt.is_some_and(|doubt| !doubt.is_gap);
        let own_ms = if has_jumped { held.time_ms } else { wall_ms.max(held.time_ms) };
        let other_ms = if other_ms == 0 { own_ms } else { wall_ms.saturating_add_signed(other_ms) };
        (own_ms.min(other_ms), own_ms.max(other_ms))
    }

    /// The time by which anything is deleted or forgotten.
    pub fn held_time_ms(&self) -> u64 {
        let Times { wall_ms, held, other_ms } = self.times();
        wall_ms.saturating_add_signed(other_ms.min(0)).min(held.time_ms)
    }

    /// Whether the local clock is wrong.
    pub fn is_skewed(&self) -> bool {
        self.reading().assessment.is_skewed
    }

    /// Whether this node may delete by age at all.
    pub fn is_trusted(&self) -> bool {
        let reading = self.reading();
        reading.held.is_known && !reading.assessment.is_skewed
    }

    /// How far the local clock is ahead of the median, in ms.
    pub fn skew_ms(&self) -> i64 {
        self.reading().assessment.correction_ms.saturating_neg()
    }

    /// The local clock and the held time, for other nodes.
    pub(super) fn report(&self) -> (u64, HeldTime) {
        (self.clock.now_ms(), self.times().held)
    }

    /// The two times, if they disagree.
    pub fn doubt(&self) -> Option<wire::TimeDoubt> {
        let held = self.times().held;
        let doubt = held.doubt?;
        let clock_ms = held.time_ms.saturating_add_signed(doubt.ahead_ms);
        Some(wire::TimeDoubt { clock_ms, held_ms: held.time_ms, left_ms: doubt.left_ms })
    }

    /// One line, with the next step, while the time is in doubt.
    pub(super) fn doubt_problem(&self) -> Option<String> {
        let wire::TimeDoubt { clock_ms, held_ms, left_ms } = self.doubt()?;
        let direction = if clock_ms > held_ms { "ahead of" } else { "behind" };
        Some(format!(
            "the time is in doubt: the clock is {} {direction} the time that this node last knew, so nothing is deleted \
             by the new time for {}; correct the clocks, or if they are right, run `arqon cluster accept-time`",
            rounded(clock_ms.abs_diff(held_ms)),
            rounded(left_ms)
        ))
    }

    /// One line if the local clock disagrees with the others.
    pub(super) fn skew_problem(&self) -> Option<String> {
        let ClockAssessment { is_skewed, correction_ms, other_ms, .. } = self.reading().assessment;
        let node = self.node;
        if is_skewed {
            let direction = if correction_ms < 0 { "ahead of" } else { "behind" };
            return Some(format!(
                "the clock of node {node} is {} ms {direction} the others, so it gives up leadership where possible; \
                 correct the clock",
                correction_ms.unsigned_abs()
            ));
        }
        (other_ms != 0).then(|| {
            format!(
                "the clock of node {node} differs from another by {} ms, and no majority shows which is right; compare \
                 both with a time server, and correct the wrong one",
                other_ms.unsigned_abs()
            )
        })
    }

    /// Checks the local clock against the `others`. With this node they are a majority if `has_majority`.
    pub(super) fn check(&self, others: &[PeerTime], has_majority: bool) {
        let mut watch = self.watch.lock();
        let before = self.reading();
        let own_ms = self.clock.now_ms();
        let ahead_ms =
            |peer: &PeerTime| peer.wall_ms.saturating_add(elapsed_ms(peer.at)).wrapping_sub(own_ms).cast_signed();
        let mut assessment = watch.observe(own_ms, self.started.elapsed(), others.iter().map(ahead_ms).collect());
        let trusted_ms = own_ms.saturating_add_signed(if assessment.is_skewed { assessment.correction_ms } else { 0 });
        // A lone node is about to adopt its own clock, so that is what the held time must doubt.
        let wall_ms = if others.is_empty() { own_ms } else { trusted_ms };
        let held_times = Vec::from_iter(others.iter().filter_map(|peer| Some(peer.held?.after(elapsed_ms(peer.at)))));
        let mut held = before.held.after(elapsed_ms(before.at));
        held.observe(wall_ms, &held_times, has_majority && assessment.other_ms == 0);
        let has_doubt_ended = before.held.doubt.is_some() && held.doubt.is_none();
        if has_doubt_ended && others.is_empty() {
            *watch = ClockWatch::new(own_ms, self.started.elapsed());
            assessment = ClockAssessment::default();
        }
        let trusted_ms = if assessment.is_skewed { trusted_ms } else { own_ms };
        self.publish(&before, Reading { at: Uptime::now(), trusted_ms, held, assessment });
    }

    fn publish(&self, before: &Reading, reading: Reading) {
        *self.reading.write() = reading;
        match (before.held.doubt, self.doubt_problem()) {
            (None, Some(problem)) => tracing::error!("the clock has jumped; {problem}"),
            (Some(_), None) => tracing::info!("the time is no longer in doubt"),
            _ => {}
        }
        let skew_ms = self.skew_ms();
        match (before.assessment.is_skewed, reading.assessment.is_skewed) {
            (false, true) => tracing::error!(skew_ms, "clock skew detected: this node gives up leadership"),
            (true, false) => tracing::info!(skew_ms, "the clock of this node is correct again"),
            _ => {}
        }
    }

    /// Ends the doubt about a clock that has shown `shown_ms`. The other nodes follow at their next check.
    ///
    /// # Errors
    /// VALIDATION_ERROR if the clock shows another time now.
    pub async fn accept(&self, shown_ms: u64) -> Result<(), Error> {
        {
            let mut watch = self.watch.lock();
            let before = self.reading();
            let Some(wire::TimeDoubt { clock_ms, .. }) = self.doubt() else { return Ok(()) };
            if clock_ms.abs_diff(shown_ms) > ACCEPT_MS_MAX {
                return Err(invalid("clock_ms", "the clocks have moved since that time was shown; check them again"));
            }
            let mut reading = Reading { at: Uptime::now(), trusted_ms: clock_ms, ..before };
            reading.held.follow(clock_ms);
            if clock_ms.abs_diff(self.clock.now_ms()) <= ERROR_MS_MAX.unsigned_abs() {
                *watch = ClockWatch::new(self.clock.now_ms(), self.started.elapsed());
                reading.assessment = ClockAssessment::default();
            }
            self.publish(&before, reading);
        }
        self.save().await;
        Ok(())
    }

    /// Saves the held time if that is due. After a failure the saved time is older, which only holds deletions longer.
    pub(super) async fn save(&self) {
        let mut saved = self.saved.lock().await;
        let held = self.times().held;
        let is_current = |(saved, at): (HeldTime, Uptime)| {
            let kind = |held: HeldTime| (held.is_known, held.doubt.map(|doubt| doubt.is_gap));
            let drift_ms = saved.after(elapsed_ms(at)).time_ms.abs_diff(held.time_ms);
            at.elapsed() < SAVE_INTERVAL && kind(saved) == kind(held) && drift_ms <= ERROR_MS_MAX.unsigned_abs()
        };
        if saved.is_some_and(is_current) {
            return;
        }
        *saved = Some((held, Uptime::now()));
        let store = self.store.clone();
        let written = run_blocking(store.has_threads(), move || store.set_held_time(&held.encode_to_vec())).await;
        if let Err(error) = written.flatten() {
            tracing::warn!(%error, "cannot save the held time");
        }
    }
}

/// A duration in its largest unit.
fn rounded(duration_ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit_ms, name) =
        units.into_iter().find(|(unit_ms, _)| duration_ms >= 2 * unit_ms).unwrap_or((1_000, "seconds"));
    format!("{} {name}", (duration_ms + unit_ms / 2) / unit_ms)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arqon_storage::{Identity, MemoryDisk, Options};

    use super::*;

    const HOUR: i64 = 3_600_000;

    fn node_clock() -> NodeClock {
        let identity = Identity { cluster: "test".into(), node: NodeId(1) };
        let store = Store::open_on(Arc::new(MemoryDisk::new()), identity, Options::default()).unwrap();
        NodeClock::new(NodeId(1), Clock::default(), store)
    }

    /// Reports of nodes whose clocks are this far ahead of the system clock.
    fn peers<const N: usize>(ahead_ms: [i64; N]) -> [PeerTime; N] {
        let now_ms = Clock::default().now_ms();
        ahead_ms.map(|ms| PeerTime { at: Uptime::now(), wall_ms: now_ms.saturating_add_signed(ms), held: None })
    }

    /// How many hours the times of tokens, timestamps, due jobs and deletions are ahead of the system clock.
    fn hours_ahead(clock: &NodeClock) -> [i64; 4] {
        let hours = |time_ms: u64| {
            (time_ms.cast_signed() - Clock::default().now_ms().cast_signed() + HOUR / 2).div_euclid(HOUR)
        };
        [clock.now_seconds() * 1_000, clock.now_ms(), clock.times_ms().0, clock.held_time_ms()].map(hours)
    }

    #[tokio::test]
    async fn only_tokens_and_timestamps_follow_a_jump_of_most_clocks() {
        for (own_ms, jump_ms, expected) in
            [(HOUR, HOUR, [1, 1, 0, 0]), (0, HOUR, [1, 1, 0, 0]), (-HOUR, -HOUR, [-1, 0, 0, -1])]
        {
            let clock = node_clock();
            clock.check(&peers([0, 0]), true);
            clock.clock.set_ahead_ms(own_ms);
            clock.check(&peers([jump_ms, jump_ms]), true);
            assert_eq!(hours_ahead(&clock), expected);
            clock.accept(Clock::default().now_ms()).await.unwrap_err();
            clock.accept(clock.doubt().unwrap().clock_ms).await.unwrap();
            assert_eq!(hours_ahead(&clock), [jump_ms / HOUR; 4]);
        }
    }

    #[tokio::test]
    async fn a_lone_node_that_starts_with_a_wrong_clock_serves_by_it_and_takes_a_correction_at_once() {
        let first = node_clock();
        first.check(&[], true);
        first.save().await;
        first.clock.set_ahead_ms(5 * HOUR);
        let clock = NodeClock::new(NodeId(1), first.clock.clone(), first.store.clone());
        clock.check(&[], true);
        assert_eq!(hours_ahead(&clock), [5, 5, 5, 0]);
        assert!(clock.doubt_problem().unwrap().contains("5 hours ahead of"), "{:?}", clock.doubt_problem());
        clock.clock.set_ahead_ms(0);
        clock.check(&[], true);
        assert_eq!((hours_ahead(&clock), clock.doubt(), clock.is_trusted()), ([0; 4], None, true));
    }

    #[tokio::test]
    async fn a_skewed_clock_is_replaced_by_the_median() {
        let clock = node_clock();
        clock.clock.set_ahead_ms(-HOUR);
        clock.check(&peers([0, 0]), true);
        assert_eq!((hours_ahead(&clock), clock.is_trusted(), clock.doubt()), ([0; 4], false, None));
        assert!((clock.skew_ms() + HOUR).abs() < 1_000, "{}", clock.skew_ms());
        assert!(clock.skew_problem().unwrap().contains("ms behind the others"));
        clock.clock.set_ahead_ms(0);
        clock.check(&peers([0, 0]), true);
        assert!(clock.is_trusted() && clock.skew_problem().is_none());
    }

    /// A node restarts with its clock an hour ahead, and only one other node is up.
    #[tokio::test]
    async fn two_conflicting_clocks_give_a_range_of_times() {
        let clock = node_clock();
        clock.check(&peers([-HOUR]), true);
        let (first_ms, last_ms) = clock.times_ms();
        assert_eq!((hours_ahead(&clock), (last_ms - first_ms + 5_000) / 10_000), ([0, 0, -1, -1], 360));
        assert!(!clock.is_skewed() && clock.skew_problem().unwrap().contains("no majority"));
        clock.check(&peers([0, 0]), true);
        let (first_ms, last_ms) = clock.times_ms();
        assert_eq!(first_ms, last_ms, "most clocks agree");
    }

    /// An expired token must not be accepted during the second that it takes to detect a jump.
    #[tokio::test]
    async fn a_clock_jump_between_checks_is_ignored() {
        let clock = node_clock();
        clock.check(&peers([0, 0]), true);
        for ahead_ms in [HOUR, -HOUR, HOUR] {
            clock.clock.set_ahead_ms(ahead_ms);
            assert_eq!(hours_ahead(&clock), [0; 4], "before the next check, {ahead_ms}");
            clock.check(&peers([0, 0]), true);
            assert_eq!((hours_ahead(&clock), clock.is_skewed()), ([0; 4], true), "{ahead_ms}");
        }
    }
}
