//! The held time: the one time by which a node deletes and forgets.
//!
//! It advances with the monotonic clock, is saved on disk, and follows the wall clock while the two agree. Otherwise
//! the time is *in doubt*:
//!
//! | the wall clock | the held time follows it after |
//! |---|---|
//! | jumps by over 5 s while the node runs, or is earlier than the saved time at startup | ten minutes |
//! | is over an hour from the saved time at startup | a day |
//!
//! The doubt ends earlier if the wall clock is corrected, an administrator accepts it, or another node's held time
//! agrees with it. So a node that returns from a long repair follows the others at once, and accepting the time on one
//! node is enough.

use prost::Message;

use super::{ERROR_MS_MAX, STABLE_PERIOD};

/// The longest downtime that raises no doubt.
const GAP_MS_MAX: i64 = 3_600_000;
const GAP_HOLD_MS: u64 = 24 * 3_600_000;
const JUMP_HOLD_MS: u64 = STABLE_PERIOD.as_millis() as u64;
/// A node adopts another's hold only if that is longer by this much. Otherwise network delays would prolong it forever.
const HOLD_MARGIN_MS: u64 = 60_000;

/// A node's held time, as it is saved and sent to other nodes. The caller supplies all times.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HeldTime {
    /// Milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// False on a new disk, until the node has compared its time with the others'. They may be in doubt.
    #[prost(bool, tag = "2")]
    pub is_known: bool,
    #[prost(message, optional, tag = "3")]
    pub doubt: Option<Doubt>,
    /// How far it leapt ahead when it last followed a clock that it had doubted.
    #[prost(uint64, tag = "4")]
    pub leap_ms: u64,
}

/// A disagreement between the wall clock and the held time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Doubt {
    /// How far the wall clock is ahead of the held time.
    #[prost(sint64, tag = "1")]
    pub ahead_ms: i64,
    /// How much longer the nodes must run until the held time follows.
    #[prost(uint64, tag = "2")]
    pub left_ms: u64,
    /// Whether it was found at startup. The cluster may then really have been down for that long.
    #[prost(bool, tag = "3")]
    pub is_gap: bool,
}

fn agree(first_ms: i64, second_ms: i64) -> bool {
    first_ms.abs_diff(second_ms) <= ERROR_MS_MAX.unsigned_abs()
}

impl HeldTime {
    /// The held time of a node that starts at `wall_ms`.
    #[must_use]
    pub fn at_startup(saved: Option<Self>, wall_ms: u64) -> Self {
        let Some(saved) = saved else { return Self { time_ms: wall_ms, is_known: false, ..Self::default() } };
        let ahead_ms = saved.behind(wall_ms);
        let is_gap = ahead_ms.saturating_abs() > GAP_MS_MAX;
        let doubt = match saved.doubt {
            // A short restart does not begin the day again.
            Some(doubt) if doubt.is_gap && doubt.ahead_ms.abs_diff(ahead_ms) <= GAP_MS_MAX.unsigned_abs() => doubt,
            _ if is_gap => Doubt { ahead_ms, left_ms: GAP_HOLD_MS, is_gap },
            Some(doubt) if !doubt.is_gap => doubt,
            _ if ahead_ms < -ERROR_MS_MAX => Doubt { ahead_ms, left_ms: JUMP_HOLD_MS, is_gap },
            _ => return Self { time_ms: wall_ms, doubt: None, ..saved },
        };
        Self { is_known: true, doubt: Some(Doubt { ahead_ms, ..doubt }), ..saved }
    }

    /// The held time when the node has run for another `elapsed_ms`.
    #[must_use]
    pub fn after(self, elapsed_ms: u64) -> Self {
        let doubt = self.doubt.map(|doubt| Doubt { left_ms: doubt.left_ms.saturating_sub(elapsed_ms), ..doubt });
        Self { time_ms: self.time_ms.saturating_add(elapsed_ms), doubt, ..self }
    }

    /// Compares the held time with the wall clock and with the `others`' held times, all of the same moment.
    /// `is_verified`: most nodes have responded, and `wall_ms` is their time.
    pub fn observe(&mut self, wall_ms: u64, others: &[Self], is_verified: bool) {
        let others = others.iter().filter(|other| other.is_known);
        if !self.is_known {
            let first = Self { time_ms: wall_ms, is_known: is_verified, ..Self::default() };
            *self = others.clone().min_by_key(|other| other.time_ms).copied().unwrap_or(first);
        }
        let ahead_ms = self.behind(wall_ms);
        let ahead_ms_max = if self.doubt.is_some_and(|doubt| doubt.is_gap) { GAP_MS_MAX } else { ERROR_MS_MAX };
        let is_confirmed = others.clone().any(|other| agree(other.behind(wall_ms), 0));
        // The leap was a mistake, and the clock is corrected. It may have included a short downtime.
        let returned_ms = ahead_ms.saturating_add_unsigned(self.leap_ms);
        let is_taken_back = self.leap_ms > 0
            && (-ERROR_MS_MAX..=GAP_MS_MAX.min(self.leap_ms as i64 / 100).max(ERROR_MS_MAX)).contains(&returned_ms);
        if is_confirmed || is_taken_back || (-ERROR_MS_MAX..=ahead_ms_max).contains(&ahead_ms) {
            return self.follow(wall_ms);
        }
        let mut doubt = self.doubt.unwrap_or_default();
        if !agree(doubt.ahead_ms, ahead_ms) {
            doubt.left_ms = doubt.left_ms.max(JUMP_HOLD_MS);
        }
        let longest = others.filter_map(|other| other.doubt).max_by_key(|other| other.left_ms);
        doubt = longest.filter(|longest| longest.left_ms > doubt.left_ms + HOLD_MARGIN_MS).unwrap_or(doubt);
        match doubt.left_ms {
            0 => self.follow(wall_ms),
            _ => self.doubt = Some(Doubt { ahead_ms, ..doubt }),
        }
    }

    /// Ends the doubt.
    pub fn follow(&mut self, wall_ms: u64) {
        if !agree(self.behind(wall_ms), 0) {
            self.leap_ms = wall_ms.saturating_sub(self.time_ms);
        }
        self.time_ms = wall_ms;
        self.doubt = None;
    }

    /// How far the held time is behind `wall_ms`.
    fn behind(&self, wall_ms: u64) -> i64 {
        wall_ms.wrapping_sub(self.time_ms).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    const MONTH: u64 = 720 * HOUR;
    const START: u64 = 100 * MONTH;
    const RUNNING: HeldTime = HeldTime { time_ms: START, is_known: true, doubt: None, leap_ms: 0 };

    /// Runs a lone node from `wall_ms` on, and returns the minutes until its held time follows.
    fn minutes_held(mut held: HeldTime, wall_ms: u64) -> u64 {
        let follows = |minute: &u64| {
            held.observe(wall_ms + minute * MINUTE, &[], true);
            let has_followed = held.time_ms == wall_ms + minute * MINUTE;
            assert_eq!(held.doubt.is_none(), has_followed);
            held = held.after(MINUTE);
            has_followed
        };
        (0..).find(follows).unwrap()
    }

    fn restarted(held: HeldTime, wall_ms: u64) -> HeldTime {
        HeldTime::at_startup(Some(HeldTime::decode(&*held.encode_to_vec()).unwrap()), wall_ms)
    }

    #[test]
    fn a_jump_is_held_for_ten_minutes_and_a_gap_for_a_day() {
        for (wall_ms, running, at_startup) in [
            (START + 5_000, 0, 0),
            (START + HOUR, 10, 0),
            (START - MINUTE, 10, 10),
            (START + MONTH, 10, 1_440),
            (START - MONTH, 10, 1_440),
        ] {
            assert_eq!(minutes_held(RUNNING, wall_ms), running, "{wall_ms}");
            assert_eq!(minutes_held(restarted(RUNNING, wall_ms), wall_ms), at_startup, "{wall_ms}");
        }
    }

    #[test]
    fn a_correction_ends_the_doubt() {
        let mut jumped = RUNNING;
        jumped.observe(START + MONTH, &[], true);
        assert_eq!(minutes_held(jumped.after(MINUTE), START + MINUTE), 0);
        let booted = restarted(RUNNING, START + MONTH);
        assert_eq!(minutes_held(booted, START + 30 * MINUTE), 0, "the node was down for half an hour");
        assert_eq!(minutes_held(booted, START + 2 * HOUR), 1_440);
    }

    #[test]
    fn a_correction_after_a_mistaken_acceptance_is_followed_at_once() {
        let mut accepted = restarted(RUNNING, START + MONTH);
        accepted.follow(START + MONTH);
        assert_eq!(minutes_held(accepted.after(HOUR), START + HOUR + MINUTE), 0);
        assert_eq!(minutes_held(accepted.after(HOUR), START + MONTH / 2), 10);
    }

    #[test]
    fn a_restart_neither_ends_a_hold_nor_begins_it_again() {
        let mut jumped = RUNNING;
        jumped.observe(START + 30 * MINUTE, &[], true);
        assert_eq!(minutes_held(restarted(jumped.after(4 * MINUTE), START + 35 * MINUTE), START + 35 * MINUTE), 6);
        let booted = restarted(RUNNING, START + MONTH).after(23 * HOUR);
        let wall_ms = START + MONTH + 23 * HOUR + MINUTE;
        assert_eq!(minutes_held(restarted(booted, wall_ms), wall_ms), 60);
        assert_eq!(minutes_held(restarted(booted, wall_ms + MONTH), wall_ms + MONTH), 1_440, "another gap");
    }

    #[test]
    fn a_second_jump_is_held_as_long_as_the_first() {
        let mut held = RUNNING;
        held.observe(START + HOUR, &[], true);
        assert_eq!(minutes_held(held.after(9 * MINUTE), START + MONTH), 10);
    }

    #[test]
    fn a_node_follows_a_time_that_another_node_holds() {
        let wall_ms = START + MONTH;
        let mut returned = restarted(RUNNING, wall_ms);
        returned.observe(wall_ms, &[returned, HeldTime::at_startup(None, wall_ms)], true);
        assert_eq!(returned.time_ms, START, "neither a node in doubt nor a new one is evidence");
        returned.observe(wall_ms, &[RUNNING.after(MONTH)], true);
        assert_eq!((returned.time_ms, returned.doubt), (wall_ms, None));
    }

    #[test]
    fn new_and_running_nodes_join_the_longest_hold() {
        let wall_ms = START + MONTH;
        for mut held in [HeldTime::at_startup(None, wall_ms), RUNNING] {
            held.observe(wall_ms, &[restarted(RUNNING, wall_ms)], true);
            assert_eq!(minutes_held(held, wall_ms), 1_440);
        }
    }

    #[test]
    fn a_new_cluster_takes_its_first_verified_time() {
        let mut held = HeldTime::at_startup(None, START + MONTH);
        held.observe(START + MONTH, &[], false);
        assert!(!held.is_known);
        held.observe(START, &[], true);
        assert_eq!(held, RUNNING);
    }
}
