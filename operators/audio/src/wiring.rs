//! How a sound card is connected.

use std::{num::NonZeroU16, ops::RangeInclusive, time::Duration};

/// The latency delays the confirmation of an emergency stop, which is awaited for 2 s.
const LATENCY_MS_MAX: u64 = 1_000;
pub(crate) const BUFFER_MS: RangeInclusive<u64> = 20..=400;

/// The channels of a sound card, counted from 1, and its latency.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wiring {
    /// Without one, all channels play.
    pub output_channel: Option<NonZeroU16>,
    /// Each gives one recording. `None` is the average of all channels.
    pub input_channels: Vec<Option<NonZeroU16>>,
    /// The longest time from playing a sample to receiving it.
    pub latency_ms: u64,
    /// How much sound is queued for the output. It is part of the latency, and plays on if the process freezes.
    pub buffer_ms: u64,
}

impl Default for Wiring {
    fn default() -> Self {
        Self { output_channel: None, input_channels: vec![None], latency_ms: 300, buffer_ms: 80 }
    }
}

impl Wiring {
    /// [`Self::latency_ms`] as a duration.
    #[must_use]
    pub fn latency(&self) -> Duration {
        Duration::from_millis(self.latency_ms)
    }

    pub(crate) fn check(&self, is_card: bool) -> Result<(), String> {
        assert!(!self.input_channels.is_empty(), "every exchange records");
        if self.latency_ms > LATENCY_MS_MAX {
            return Err(format!("settings.latency_ms: is {}, the limit is {LATENCY_MS_MAX}", self.latency_ms));
        }
        if !BUFFER_MS.contains(&self.buffer_ms) {
            let (min, max) = BUFFER_MS.into_inner();
            return Err(format!("settings.buffer_ms: is {}, expected {min} to {max}", self.buffer_ms));
        }
        if !is_card && *self != Self::default() {
            return Err("settings.device: channels, latency_ms and buffer_ms need a sound card (cpal)".into());
        }
        Ok(())
    }
}
