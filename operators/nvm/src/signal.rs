//! Power, spectrum and correlation of sampled signals.

use realfft::{RealFftPlanner, num_complex::Complex32};

/// The mean square; zero for no samples.
pub(crate) fn power(samples: &[f32]) -> f64 {
    samples.iter().map(|sample| f64::from(*sample).powi(2)).sum::<f64>() / samples.len().max(1) as f64
}

/// The index of the largest value; zero for no values.
pub(crate) fn argmax(values: impl Iterator<Item = f32>) -> usize {
    values.enumerate().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(index, _)| index)
}

/// The unnormalised spectrum of `samples`, padded with zeros to `length`.
pub(crate) fn spectrum(planner: &mut RealFftPlanner<f32>, samples: &[f32], length: usize) -> Vec<Complex32> {
    let fft = planner.plan_fft_forward(length);
    let mut padded = fft.make_input_vec();
    let mut spectrum = fft.make_output_vec();
    padded[..samples.len()].copy_from_slice(samples);
    fft.process(&mut padded, &mut spectrum).expect("the plan sized the buffers");
    spectrum
}

/// For each position in `signal`, the dot product of `pattern` with the samples that start there.
pub(crate) fn correlate(signal: &[f32], pattern: &[f32]) -> Vec<f32> {
    let length = (signal.len() + pattern.len()).next_power_of_two();
    let mut planner = RealFftPlanner::new();
    let mut product = spectrum(&mut planner, signal, length);
    for (bin, other) in product.iter_mut().zip(spectrum(&mut planner, pattern, length)) {
        *bin *= other.conj() / length as f32;
    }
    // These are zero already, unless a sample was not finite.
    (product[0].im, product[length / 2].im) = (0.0, 0.0);
    let mut correlation = vec![0.0; length];
    let fft = planner.plan_fft_inverse(length);
    fft.process(&mut product, &mut correlation).expect("the lengths are as planned, and the outer bins are real");
    correlation.truncate(signal.len());
    correlation
}
