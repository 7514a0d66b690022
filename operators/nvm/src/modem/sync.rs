//! Timing and clock skew, from the chirps around a frame.

use std::{
    f64::consts::{PI, TAU},
    ops::Range,
};

use super::{BAND_HZ, Format, PAYLOAD_SIZE_MAX, SAMPLE_RATE};
use crate::signal::{argmax, correlate, power};

pub(super) const CHIRP_LENGTH: usize = 4800;
const CHIRP_AMPLITUDE: f64 = 0.4;
const FADE_LENGTH: f64 = 240.0;
/// A chirp's correlation peak is at least this many times the RMS of the correlation. Noise alone reaches about 5.
const PEAK_RATIO_MIN: f64 = 6.0;
/// Sound cards are usually within 100 ppm of each other.
const SKEW_MAX: f64 = 1000e-6;
/// How much of the impulse response, on each side of its peak, is compared between the two chirps.
const RESPONSE_RADIUS: usize = 256;
const LANCZOS_RADIUS: usize = 4;

/// A linear sweep over the modem's band.
pub(super) fn chirp() -> Vec<f32> {
    let sample = |index: usize| {
        let mean_hz = BAND_HZ.start as f64 + (BAND_HZ.len() * index) as f64 / (2 * CHIRP_LENGTH) as f64;
        let fade = (index.min(CHIRP_LENGTH - index) as f64 / FADE_LENGTH).min(1.0);
        (CHIRP_AMPLITUDE * fade * (TAU * mean_hz * index as f64 / f64::from(SAMPLE_RATE)).sin()) as f32
    };
    (0..CHIRP_LENGTH).map(sample).collect()
}

/// Where a frame is in a capture.
pub(super) struct Timing {
    /// The first sample of the first chirp.
    pub(super) start: usize,
    pub(super) symbol_count: usize,
    /// Captured samples per sent sample.
    pub(super) clock_ratio: f64,
}

/// `None` unless the two strongest chirps stand out from the noise, and are as far apart as those of a frame.
pub(super) fn locate(format: Format, capture: &[f32]) -> Option<Timing> {
    // The padding keeps the response to a chirp whole if the capture starts with it.
    let response = correlate(&[&[0.0; RESPONSE_RADIUS][..], capture].concat(), &chirp());
    let distance_min = format.chirp_distance(0);
    let strongest = argmax(response.iter().map(|value| value.abs()));
    let distant =
        |(index, value): (usize, &f32)| if index.abs_diff(strongest) > distance_min { value.abs() } else { 0.0 };
    let other = argmax(response.iter().enumerate().map(distant));
    if f64::from(response.get(other)?.abs()) <= PEAK_RATIO_MIN * power(&response).sqrt() {
        return None;
    }

    let data_length = strongest.abs_diff(other).checked_sub(distance_min)?;
    let symbol_count = (data_length + format.symbol_length() / 2) / format.symbol_length();
    if !(1..=format.symbol_count(PAYLOAD_SIZE_MAX)).contains(&symbol_count) {
        return None;
    }
    let first = strongest.min(other);
    let nominal = format.chirp_distance(symbol_count);
    let clock_ratio = distance(&response, first, nominal) / nominal as f64;
    Some(Timing { start: first.saturating_sub(RESPONSE_RADIUS), symbol_count, clock_ratio })
}

/// The distance between the chirps, to a fraction of a sample. It aligns the two impulse responses as a whole, because
/// their highest peaks may belong to different echoes.
fn distance(response: &[f32], start: usize, nominal: usize) -> f64 {
    let first = start.saturating_sub(RESPONSE_RADIUS)..start + RESPONSE_RADIUS;
    let similarity = |lag: usize| -> f32 {
        first.clone().filter_map(|index| Some(response.get(index)? * response.get(index + lag)?)).sum()
    };
    let radius = (nominal as f64 * SKEW_MAX).ceil() as usize;
    let lag = nominal - radius + argmax((nominal - radius..=nominal + radius).map(similarity));
    // The vertex of the parabola through the peak and its neighbours.
    let [before, peak, after] = [lag - 1, lag, lag + 1].map(|lag| f64::from(similarity(lag)));
    let curvature = before - 2.0 * peak + after;
    lag as f64 + if curvature < 0.0 { (0.5 * (before - after) / curvature).clamp(-0.5, 0.5) } else { 0.0 }
}

impl Timing {
    /// The samples at `offsets` from the start of the frame, on the sender's clock.
    pub(super) fn resample(&self, capture: &[f32], offsets: Range<usize>) -> Vec<f32> {
        const PHASE_COUNT: usize = 256;
        let sinc = |x: f64| if x == 0.0 { 1.0 } else { (PI * x).sin() / (PI * x) };
        let kernel = |phase: usize| -> [f32; 2 * LANCZOS_RADIUS] {
            std::array::from_fn(|tap| {
                let x = (tap + 1) as f64 - LANCZOS_RADIUS as f64 - phase as f64 / PHASE_COUNT as f64;
                (sinc(x) * sinc(x / LANCZOS_RADIUS as f64)) as f32
            })
        };
        let kernels: Vec<_> = (0..PHASE_COUNT).map(kernel).collect();
        let sample = |offset: usize| {
            let position = self.start as f64 + offset as f64 * self.clock_ratio;
            let taps = capture.iter().skip((position as usize + 1).saturating_sub(LANCZOS_RADIUS));
            taps.zip(&kernels[(position.fract() * PHASE_COUNT as f64) as usize]).map(|(tap, weight)| tap * weight).sum()
        };
        offsets.map(sample).collect()
    }
}
