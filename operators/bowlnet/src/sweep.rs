//! Measures an impulse response with an exponential sine sweep (Farina, AES Convention 108, 2000).

use std::f64::consts::{FRAC_PI_2, TAU};

use arqon_audio::{Flag, Sound, convolve};

use crate::{
    RATE_HZ,
    features::{peak, power},
    limits,
};

const RATE: usize = RATE_HZ as usize;
const LENGTH: usize = 4 * RATE;
const FADE_LENGTH: usize = RATE / 20;
const BLOCK_LENGTH: usize = RATE / 20;
/// Kept before the onset, because a band-limited response begins gradually.
const PRE_ROLL_LENGTH: usize = RATE / 500;
/// The response must fall by 40 dB, because the decay time is read down to -25 dB.
const FLOOR_SHARE_MAX: f64 = 1e-4;
/// Without noise, the response is cut at -70 dB.
const END_SHARE_MIN: f64 = 1e-7;

pub(crate) struct Sweep {
    pub(crate) sound: Sound,
    /// Convolved with the sweep, it gives a unit impulse.
    inverse: Vec<f32>,
}

pub(crate) struct Measured {
    /// From the onset until it meets the noise, with the gain of the whole signal path.
    pub(crate) response: Vec<f32>,
    pub(crate) delay_ms: u64,
}

impl Sweep {
    pub(crate) fn new(amplitude: f64) -> Self {
        let (low_hz, high_hz) = limits::MODE_HZ.into_inner();
        let low = low_hz / RATE as f64;
        let growth = libm::log(high_hz / low_hz) / LENGTH as f64;
        let sample = |index: usize| {
            let frequency = low * libm::exp(growth * index as f64);
            let fade = libm::sin(FRAC_PI_2 * index.min(LENGTH - index).min(FADE_LENGTH) as f64 / FADE_LENGTH as f64);
            let value = fade * libm::sin(TAU * (frequency - low) / growth);
            // A chirp whose frequency rises by k per sample has the power spectrum 1 / 4k.
            ((value * amplitude) as f32, (value / amplitude * 4.0 * growth * frequency) as f32)
        };
        let (samples, mut inverse): (Vec<_>, Vec<_>) = (0..LENGTH).map(sample).unzip();
        inverse.reverse();
        Self { sound: Sound { rate: RATE_HZ, samples }, inverse }
    }

    /// `recording` begins with the sweep, and lasts longer.
    pub(crate) fn deconvolve(&self, recording: &[f32]) -> Result<Measured, String> {
        // Harmonic distortion comes before this range.
        let whole = &convolve(recording, &self.inverse)[LENGTH - 1..recording.len()];
        let loudest = whole.chunks_exact(BLOCK_LENGTH).map(power).fold(0.0, f64::max);
        let floor = power(&whole[whole.len() * 9 / 10..]);
        if floor >= loudest * FLOOR_SHARE_MAX {
            return Err(format!("{}; if the bowl was still ringing, raise --ring-seconds", Flag::Weak));
        }
        let onset_level = peak(whole) / 10.0;
        let end_power = (3.0 * floor).max(loudest * END_SHARE_MIN);
        let onset = whole.iter().take_while(|sample| sample.abs() < onset_level).count();
        let ringing = &whole[onset.saturating_sub(PRE_ROLL_LENGTH)..];
        let last_block = ringing.chunks_exact(BLOCK_LENGTH).rposition(|block| power(block) > end_power).unwrap_or(0);
        let length = ((last_block + 1) * BLOCK_LENGTH).min(limits::RESPONSE_SECONDS_MAX as usize * RATE);
        Ok(Measured {
            response: ringing.iter().copied().take(length).collect(),
            delay_ms: (onset * 1000 / RATE) as u64,
        })
    }
}
