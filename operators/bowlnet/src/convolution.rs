//! Uniformly partitioned convolution: the spectra of an impulse response are computed once, and those of the audio are
//! shared by all bowls.
//!
//! Each block is weighted with `exp(iπn / 2B)` before its FFT of size `B`. The product of two such spectra is a
//! convolution modulo `t^B - i`, so its real part is one block of output and its imaginary part overlaps the next
//! (the right-angle convolution). No zero padding is needed. `arqon_audio::convolve` would transform both signals again
//! for every bowl.

use std::{f64::consts::FRAC_PI_2, sync::Arc};

use rustfft::{Fft, FftPlannerScalar, num_complex::Complex32};

/// A power of two up to 2^18: for those, a test of `arqon-audio` shows that the FFT's twiddle factors are the same with
/// every C library.
const BLOCK_LENGTH: usize = 16_384;

/// A signal as the spectra of its blocks.
pub(crate) struct Spectra {
    bins: Vec<Complex32>,
    /// The number of samples in the signal.
    pub(crate) length: usize,
}

pub(crate) struct Convolver {
    forward: Arc<dyn Fft<f32>>,
    inverse: Arc<dyn Fft<f32>>,
    weights: Vec<Complex32>,
}

impl Convolver {
    pub(crate) fn new() -> Self {
        let mut planner = FftPlannerScalar::new();
        let weight = |index| {
            let (sin, cos) = libm::sincos(FRAC_PI_2 * index as f64 / BLOCK_LENGTH as f64);
            Complex32::new(cos as f32, sin as f32)
        };
        Self {
            forward: planner.plan_fft_forward(BLOCK_LENGTH),
            inverse: planner.plan_fft_inverse(BLOCK_LENGTH),
            weights: (0..BLOCK_LENGTH).map(weight).collect(),
        }
    }

    /// The spectra of `samples` multiplied by `gain`.
    pub(crate) fn transform(&self, samples: &[f32], gain: f64) -> Spectra {
        let mut bins = Vec::with_capacity(samples.len().next_multiple_of(BLOCK_LENGTH));
        for block in samples.chunks(BLOCK_LENGTH) {
            let weighted = |(&sample, weight): (&f32, &Complex32)| weight * (f64::from(sample) * gain) as f32;
            bins.extend(block.iter().zip(&self.weights).map(weighted));
        }
        bins.resize(samples.len().next_multiple_of(BLOCK_LENGTH), Complex32::ZERO);
        if !bins.is_empty() {
            self.forward.process(&mut bins);
        }
        Spectra { bins, length: samples.len() }
    }

    /// The full convolution of two signals that are not empty, from sample `start` on.
    pub(crate) fn convolve(&self, audio: &Spectra, response: &Spectra, start: usize) -> Vec<f32> {
        let end = audio.length + response.length - 1;
        // The block before `start` overlaps it.
        let blocks = (start / BLOCK_LENGTH).saturating_sub(1)..end.div_ceil(BLOCK_LENGTH);
        let offset = blocks.start * BLOCK_LENGTH;
        let mut output = vec![0.0; (blocks.len() + 1) * BLOCK_LENGTH];
        let mut sum = vec![Complex32::ZERO; BLOCK_LENGTH];
        let mut scratch = vec![Complex32::ZERO; self.inverse.get_inplace_scratch_len()];
        for block in blocks {
            sum.fill(Complex32::ZERO);
            for (delay, partition) in response.bins.chunks(BLOCK_LENGTH).enumerate().take(block + 1) {
                let Some(input) = audio.bins.chunks(BLOCK_LENGTH).nth(block - delay) else { continue };
                multiply_add(&mut sum, input, partition);
            }
            self.inverse.process_with_scratch(&mut sum, &mut scratch);
            let (this, next) = output[block * BLOCK_LENGTH - offset..].split_at_mut(BLOCK_LENGTH);
            for ((this, next), (sum, weight)) in this.iter_mut().zip(next).zip(sum.iter().zip(&self.weights)) {
                let value = sum * weight.conj() / BLOCK_LENGTH as f32;
                *this += value.re;
                *next = value.im;
            }
        }
        output.truncate(end - offset);
        output.drain(..start - offset);
        output
    }
}

fn multiply_add(sums: &mut [Complex32], left: &[Complex32], right: &[Complex32]) {
    for (sum, (left, right)) in sums.iter_mut().zip(left.iter().zip(right)) {
        sum.re += left.re * right.re - left.im * right.im;
        sum.im += left.re * right.im + left.im * right.re;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equals_direct_convolution_around_block_boundaries() {
        let convolver = Convolver::new();
        let mut random = fastrand::Rng::with_seed(1);
        let lengths = [1, 2, BLOCK_LENGTH - 1, BLOCK_LENGTH, BLOCK_LENGTH + 1, 2 * BLOCK_LENGTH + 7];
        for (audio_length, response_length) in lengths.into_iter().flat_map(|a| lengths.map(|b| (a, b))) {
            let audio: Vec<f32> = (0..audio_length).map(|_| random.f32() - 0.5).collect();
            let mut response = vec![0.0; response_length];
            let mut expected = vec![0.0; audio_length + response_length - 1];
            for delay in [0, random.usize(..response_length), response_length - 1] {
                let gain = random.f32() - 0.5;
                response[delay] += gain;
                expected[delay..].iter_mut().zip(&audio).for_each(|(sum, sample)| *sum += gain * sample);
            }
            let audio = convolver.transform(&audio, 1.0);
            let response = convolver.transform(&response, 1.0);
            for start in [0, audio_length] {
                let output = convolver.convolve(&audio, &response, start);
                assert_eq!(output.len(), expected.len() - start);
                let error = output.iter().zip(&expected[start..]).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max);
                assert!(error < 1e-6, "{audio_length} by {response_length} from {start}: {error}");
            }
        }
    }
}
