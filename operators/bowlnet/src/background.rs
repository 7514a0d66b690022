//! Separates the noise of a recording from the ringing that an earlier sound has left.
//!
//! Noise is as strong at the end of a recording as at its start, whereas ringing has died away by then. A gateway cannot
//! rule out ringing by waiting: an interrupted pulse, another gateway or a knock may have caused it.

use arqon_audio::Sound;

use crate::{RATE_HZ, features::power};

/// Samples of silence before the audio.
pub(crate) const LEAD_LENGTH: usize = RATE_HZ as usize / 4;
/// Steady noise varies by less than this (6 dB).
const NOISE_RATIO_MAX: f64 = 4.0;
/// Ringing this far below the response (-40 dB) changes its energy by about 2 % at most.
const RINGING_SHARE_MAX: f64 = 1e-4;

/// `audio` after [`LEAD_LENGTH`] samples of silence.
pub(crate) fn with_lead(audio: impl Iterator<Item = f32>) -> Sound {
    Sound { rate: RATE_HZ, samples: std::iter::repeat_n(0.0, LEAD_LENGTH).chain(audio).collect() }
}

/// What a recording contains besides the response.
pub(crate) struct Background {
    /// The DC offset.
    pub(crate) offset: f32,
    /// The quieter end of the recording, less the offset.
    pub(crate) noise: Vec<f32>,
    /// Whether an earlier sound was still strong enough to distort the response.
    pub(crate) is_ringing: bool,
}

impl Background {
    /// `recording` is that of a sound from [`with_lead`], and lasts until the bowl is at rest.
    pub(crate) fn of(recording: &[f32]) -> Self {
        let (lead, heard) = recording.split_at(LEAD_LENGTH);
        let tail = &recording[recording.len() - LEAD_LENGTH..];
        let quieter = if variance(tail) < variance(lead) { tail } else { lead };
        let loudest = heard.chunks(LEAD_LENGTH).map(variance).fold(0.0, f64::max);
        let lead_power_max = f64::max(NOISE_RATIO_MAX * variance(tail), RINGING_SHARE_MAX * loudest);
        Self { offset: mean(quieter), noise: centered(quieter), is_ringing: variance(lead) > lead_power_max }
    }
}

fn mean(samples: &[f32]) -> f32 {
    samples.iter().sum::<f32>() / samples.len() as f32
}

fn centered(samples: &[f32]) -> Vec<f32> {
    let offset = mean(samples);
    samples.iter().map(|sample| sample - offset).collect()
}

fn variance(samples: &[f32]) -> f64 {
    power(&centered(samples))
}
