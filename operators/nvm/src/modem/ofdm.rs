//! OFDM with differential PSK: bits are the change of a carrier's phase from one symbol to the next, so the receiver
//! needs no estimate of the channel.
//!
//! Bits fill one carrier through all symbols before the next carrier. A room cancels single carriers for the whole
//! frame, and this order confines their errors to few bytes, which is what Reed-Solomon counts.

use std::f32::consts::TAU;

use realfft::{RealFftPlanner, num_complex::Complex32};

use super::{Format, pseudo_random_bytes};

/// Leaves 14 dB for peaks.
const RMS: f32 = 0.2;

/// The phase change for each value of one or two bits. Neighbours differ in one bit.
fn rotations(format: Format) -> &'static [Complex32] {
    const ONE: Complex32 = Complex32::ONE;
    const MINUS_ONE: Complex32 = Complex32::new(-1.0, 0.0);
    const MINUS_I: Complex32 = Complex32::new(0.0, -1.0);
    if format.bits_per_carrier == 1 { &[ONE, MINUS_ONE] } else { &[ONE, Complex32::I, MINUS_I, MINUS_ONE] }
}

/// Returns the reference symbol and the data symbols. `coded` fills a whole number of symbols.
pub(super) fn modulate(format: Format, coded: &[u8]) -> Vec<f32> {
    let symbol_count = coded.len() / format.symbol_size();
    let fft = RealFftPlanner::new().plan_fft_inverse(format.fft_length);
    let amplitude = RMS / (2.0 * format.carriers().len() as f32).sqrt();
    let reference = |byte| Complex32::from_polar(amplitude, TAU * f32::from(byte) / 256.0);
    let mut carriers: Vec<_> = pseudo_random_bytes().take(format.carriers().len()).map(reference).collect();

    let mut samples = Vec::new();
    let mut body = fft.make_output_vec();
    for symbol in 0..=symbol_count {
        if symbol > 0 {
            for (index, carrier) in carriers.iter_mut().enumerate() {
                let bit = (index * symbol_count + symbol - 1) * format.bits_per_carrier;
                let value = usize::from(coded[bit / 8] >> (bit % 8)) % (1 << format.bits_per_carrier);
                *carrier *= rotations(format)[value];
            }
        }
        let mut spectrum = fft.make_input_vec();
        spectrum[format.carriers()].copy_from_slice(&carriers);
        fft.process(&mut spectrum, &mut body).expect("the plan sized the buffers, and the outer bins are zero");
        let prefix = &body[format.fft_length - format.prefix_length..];
        samples.extend(prefix.iter().chain(&body).map(|sample| sample.clamp(-1.0, 1.0)));
    }
    samples
}

/// The inverse of [`modulate`], with a hard decision for each carrier.
pub(super) fn demodulate(format: Format, samples: &[f32]) -> Vec<u8> {
    let fft = RealFftPlanner::new().plan_fft_forward(format.fft_length);
    let transform = |symbol: &[f32]| {
        let mut body = symbol[format.prefix_length..].to_vec();
        let mut spectrum = fft.make_output_vec();
        fft.process(&mut body, &mut spectrum).expect("a symbol without its prefix has the planned length");
        spectrum
    };
    let spectra: Vec<_> = samples.chunks_exact(format.symbol_length()).map(transform).collect();

    let mut coded = vec![0; (spectra.len() - 1) * format.symbol_size()];
    let changes =
        format.carriers().flat_map(|bin| spectra.windows(2).map(move |pair| pair[1][bin] * pair[0][bin].conj()));
    for (index, change) in changes.enumerate() {
        let similarities = rotations(format).iter().map(|rotation| (change * rotation.conj()).re);
        let bit = index * format.bits_per_carrier;
        coded[bit / 8] |= (crate::signal::argmax(similarities) as u8) << (bit % 8);
    }
    coded
}
