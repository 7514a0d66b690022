//! Finds gaps from the times of a stream's callbacks, because cpal reports none of PulseAudio's underruns and overruns.
//!
//! A stream that was only delayed catches up with the clock. One that has lost samples stays behind.

/// How long a stream must run after a gap for it to be found.
pub(super) const FOLLOW_UP_SECONDS: f64 = 0.3;
/// Smaller steps could be scheduling jitter.
const GAP_SECONDS_MIN: f64 = 0.01;
/// Short enough that a fast clock does not make up for a gap.
const CATCH_UP_SECONDS: f64 = 2.0;

struct Callback {
    /// Seconds of sound so far.
    position: f64,
    /// Seconds by which the position is behind the clock.
    lag: f64,
}

#[derive(Default)]
pub(super) struct Timeline(Vec<Callback>);

impl Timeline {
    /// Notes a callback at `time` that carried `seconds` of sound.
    pub(super) fn push(&mut self, time: f64, seconds: f64) {
        let position = self.position() + seconds;
        self.0.push(Callback { position, lag: time - position });
    }

    pub(super) fn position(&self) -> f64 {
        self.0.last().map_or(0.0, |callback| callback.position)
    }

    /// Whether the first `seconds` of the sound have a gap.
    pub(super) fn has_gap(&self, seconds: f64) -> bool {
        let end = seconds.min(self.position() - FOLLOW_UP_SECONDS);
        self.0.iter().enumerate().take_while(|(_, before)| before.position < end).any(|(index, before)| {
            let later = self.0[index + 1..].iter();
            later
                .take_while(|after| after.position < before.position + CATCH_UP_SECONDS)
                .all(|after| after.lag > before.lag + GAP_SECONDS_MIN)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Timeline;

    #[test]
    fn lost_samples_are_a_gap_but_delays_and_clock_skew_are_not() {
        for speed in [0.999, 1.0, 1.001] {
            let has_gap = |clock: fn(f64) -> f64| {
                let mut timeline = Timeline::default();
                (1..1200).for_each(|index| timeline.push(clock(f64::from(index) * 0.1 * speed), 0.1));
                timeline.has_gap(119.0)
            };
            assert!(!has_gap(|time| if time > 5.0 { time.max(5.8) } else { time }));
            assert!(has_gap(|time| if time > 5.0 { time + 0.015 } else { time }));
        }
    }
}
