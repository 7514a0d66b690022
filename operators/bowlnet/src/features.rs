//! Energy, spectral centroid and decay time of a signal.

use std::{f64::consts::PI, sync::Arc};

use rustfft::{Fft, FftPlannerScalar, num_complex::Complex32};

use crate::RATE_HZ;

const FRAME_LENGTH: usize = 2_048;
const HOP_LENGTH: usize = FRAME_LENGTH / 2;
const MINUS_5_DB: f64 = 0.316_227_766_016_837_94;
const MINUS_25_DB: f64 = MINUS_5_DB / 100.0;

fn square(sample: f32) -> f64 {
    f64::from(sample) * f64::from(sample)
}

pub(crate) fn sum_of_squares(samples: &[f32]) -> f64 {
    samples.iter().fold(0.0, |sum, &sample| sum + square(sample))
}

/// The mean square; zero for no samples.
pub(crate) fn power(samples: &[f32]) -> f64 {
    sum_of_squares(samples) / samples.len().max(1) as f64
}

pub(crate) fn peak(samples: &[f32]) -> f32 {
    samples.iter().fold(0.0, |peak, sample| peak.max(sample.abs()))
}

/// The time to fall by 60 dB, extrapolated from the -5 dB and -25 dB points of the remaining energy (Schroeder's
/// backward integration), less that of the noise. `None` for silence.
pub(crate) fn decay_seconds(ring_out: &[f32], noise_power: f64) -> Option<f64> {
    let total = Some(sum_of_squares(ring_out) - noise_power * ring_out.len() as f64).filter(|total| *total > 0.0)?;
    let remaining = ring_out.iter().rev().scan(0.0, |sum, &sample| {
        *sum += square(sample) - noise_power;
        Some(*sum)
    });
    let count = remaining.filter(|sum| *sum > total * MINUS_25_DB && *sum <= total * MINUS_5_DB).count();
    Some(3.0 * count as f64 / f64::from(RATE_HZ))
}

/// Estimates power spectra by Welch's method, with half-overlapping sine windows. Their squares add up to one, so all
/// samples have the same weight.
pub(crate) struct Welch {
    fft: Arc<dyn Fft<f32>>,
    window: Vec<f32>,
}

impl Welch {
    pub(crate) fn new() -> Self {
        let window = (0..FRAME_LENGTH).map(|index| libm::sin(PI * (index as f64 + 0.5) / FRAME_LENGTH as f64) as f32);
        Self { fft: FftPlannerScalar::new().plan_fft_forward(FRAME_LENGTH), window: window.collect() }
    }

    /// The mean frequency, weighted by power. `None` for silence.
    pub(crate) fn centroid_hz(&self, samples: &[f32]) -> Option<f64> {
        let mut power = vec![0.0; FRAME_LENGTH];
        let mut span = vec![0.0; FRAME_LENGTH + HOP_LENGTH];
        let mut bins = vec![Complex32::ZERO; FRAME_LENGTH];
        let mut scratch = vec![Complex32::ZERO; self.fft.get_inplace_scratch_len()];
        // Two frames share an FFT as its real and imaginary part. Their cross terms cancel between the positive and
        // the negative frequencies.
        for start in (0..samples.len() + HOP_LENGTH).step_by(FRAME_LENGTH) {
            let new = samples.get(start..samples.len().min(start + FRAME_LENGTH)).unwrap_or_default();
            span.copy_within(FRAME_LENGTH.., 0);
            span[HOP_LENGTH..][..new.len()].copy_from_slice(new);
            span[HOP_LENGTH + new.len()..].fill(0.0);
            let pairs = span.iter().zip(&span[HOP_LENGTH..]);
            for ((bin, weight), (first, second)) in bins.iter_mut().zip(&self.window).zip(pairs) {
                *bin = Complex32::new(first * weight, second * weight);
            }
            self.fft.process_with_scratch(&mut bins, &mut scratch);
            for (power, bin) in power.iter_mut().zip(&bins) {
                *power += square(bin.re) + square(bin.im);
            }
        }
        let total = Some(power.iter().sum::<f64>()).filter(|total| *total > 0.0)?;
        let moment: f64 = power.iter().enumerate().map(|(bin, power)| bin.min(FRAME_LENGTH - bin) as f64 * power).sum();
        Some(moment / total * f64::from(RATE_HZ) / FRAME_LENGTH as f64)
    }
}
