//! Sample rate conversion with a windowed sinc filter. The resampling crates choose SIMD code at run time and use the C
//! library's sine, so their results depend on the processor.

use std::f64::consts::PI;

use crate::Sound;

/// Length of the filter, in samples of the lower rate.
const TAPS: f64 = 96.0;
/// Tabulated offsets per sample of the lower rate. Offsets between them are interpolated.
const PHASES: f64 = 512.0;
/// As a share of the lower Nyquist frequency, at which the stop band then begins.
const CUTOFF: f64 = 1.0 - 8.0 / TAPS;
const LANES: usize = 8;

impl Sound {
    /// The same sound at `rate`, without delay. Frequencies up to 41 % of the lower rate are kept, and those above 50 % are
    /// removed. The result is the same on every processor.
    #[must_use]
    pub fn resample(&self, rate: u32) -> Self {
        Self { rate, samples: resample(&self.samples, f64::from(self.rate) / f64::from(rate)) }
    }
}

/// Reads `samples` at the positions 0, `step`, 2 `step` and so on.
pub(crate) fn resample(samples: &[f32], step: f64) -> Vec<f32> {
    if step == 1.0 {
        return samples.to_vec();
    }
    let stretch = step.max(1.0);
    let half = ((TAPS / 2.0 * stretch).ceil() as usize).next_multiple_of(LANES);
    let phases = (PHASES / stretch).ceil();
    let filter = |phase: usize| -> Vec<f32> {
        let center = (half - 1) as f64 + phase as f64 / phases;
        (0..2 * half).map(|tap| (kernel((tap as f64 - center) / stretch) / stretch) as f32).collect()
    };
    let filters: Vec<_> = (0..=phases as usize).map(filter).collect();
    let padded = [&vec![0.0; half - 1], samples, &vec![0.0; half + 1]].concat();
    let sample_at = |index: usize| {
        let position = index as f64 * step;
        let window = &padded[position as usize..][..2 * half];
        let phase = position.fract() * phases;
        let [before, after] = [0, 1].map(|next| dot(window, &filters[phase as usize + next]));
        before + (after - before) * phase.fract() as f32
    };
    (0..(samples.len() as f64 / step).round() as usize).map(sample_at).collect()
}

/// A sinc under the 4-term Blackman-Harris window.
fn kernel(time: f64) -> f64 {
    if time.abs() >= TAPS / 2.0 {
        return 0.0;
    }
    let cosine = |multiple: f64| libm::cos(2.0 * PI * multiple * time / TAPS);
    let window = 0.35875 + 0.48829 * cosine(1.0) + 0.14128 * cosine(2.0) + 0.01168 * cosine(3.0);
    window * if time == 0.0 { CUTOFF } else { libm::sin(PI * CUTOFF * time) / (PI * time) }
}

/// Separate sums let the compiler vectorise this without changing the order of additions.
fn dot(left: &[f32], right: &[f32]) -> f32 {
    let mut sums = [0.0; LANES];
    for (left, right) in left.as_chunks::<LANES>().0.iter().zip(right.as_chunks::<LANES>().0) {
        sums = std::array::from_fn(|lane| sums[lane] + left[lane] * right[lane]);
    }
    sums.iter().sum()
}
