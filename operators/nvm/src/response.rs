//! What a channel did to a sound: level, noise, delay and frequency response.

use std::{f64::consts::SQRT_2, ops::Range};

use arqon_audio::Flag;
use realfft::RealFftPlanner;
use serde::Serialize;

use crate::{
    modem::SAMPLE_RATE,
    signal::{argmax, correlate, power, spectrum},
};

/// Samples of silence that are played before every sound, to measure the noise.
pub(crate) const LEAD_LENGTH: usize = 4800;
/// The end of the silence is not measured, because the sound may begin before its strongest path.
const GUARD_LENGTH: usize = 480;
/// Decibels are limited to this magnitude, because a digital loopback has no noise and JSON has no infinity.
const DECIBELS_MAX: f64 = 120.0;
/// The sound counts as heard if its correlation with the capture is this many standard deviations above that of noise.
const DEVIATION_COUNT_MIN: f64 = 6.0;
/// A sound has an onset if it raises the power by this factor.
const ONSET_RISE_MIN: f64 = 1.1;
/// Stands in for the noise of a digital loopback, as a share of the sound's power.
const NOISE_SHARE_MIN: f64 = 1e-6;
const OCTAVE_CENTERS_HZ: [f64; 9] = [62.5, 125.0, 250.0, 500.0, 1000.0, 2000.0, 4000.0, 8000.0, 16000.0];
/// A band is only reported if it has this share of the sound's energy.
const BAND_SHARE_MIN: f64 = 1e-3;

/// The measurements of a waveform job. `result.schema.json` describes them.
#[derive(Debug, Serialize)]
pub(crate) struct Response {
    level_db: f64,
    pub(crate) peak_db: f64,
    pub(crate) snr_db: f64,
    pub(crate) delay_ms: Option<f64>,
    bands: Vec<Band>,
    #[serde(skip)]
    pub(crate) flag: Option<Flag>,
}

#[derive(Debug, Serialize)]
struct Band {
    center_hz: f64,
    gain_db: Option<f64>,
}

fn decibels(power_ratio: f64) -> f64 {
    (1000.0 * power_ratio.log10()).round().clamp(-100.0 * DECIBELS_MAX, 100.0 * DECIBELS_MAX) / 100.0
}

/// The part of `range` that `capture` has.
fn part(capture: &[f32], range: Range<usize>) -> &[f32] {
    &capture[range.start.min(capture.len())..range.end.min(capture.len())]
}

/// The start of the stretch whose power exceeds `threshold` by the most energy (Page's cumulative sum).
fn onset(samples: &[f32], threshold: f64) -> usize {
    let mut start = 0;
    let mut sum = 0.0;
    let mut best = (0, 0.0);
    for (index, sample) in samples.iter().enumerate() {
        sum += f64::from(*sample).powi(2) - threshold;
        if sum <= 0.0 {
            (start, sum) = (index + 1, 0.0);
        } else if sum > best.1 {
            best = (start, sum);
        }
    }
    best.0
}

/// A power between `level` and the noise with which `capture` begins. `None` if they are too close.
fn onset_threshold(capture: &[f32], level: f64) -> Option<f64> {
    let noise = power(part(capture, 0..LEAD_LENGTH - GUARD_LENGTH)).max(NOISE_SHARE_MIN * level);
    (level > ONSET_RISE_MIN * noise).then(|| (level * noise).sqrt())
}

/// Where the sound in `span` first arrives. Without direct sound, that is well before its strongest path.
fn first_arrival(capture: &[f32], span: &Range<usize>) -> usize {
    let threshold = onset_threshold(capture, power(part(capture, span.clone())));
    let plausible =
        span.start.saturating_sub(2 * LEAD_LENGTH).max(LEAD_LENGTH)..span.start.saturating_sub(GUARD_LENGTH);
    threshold.map(|threshold| onset(capture, threshold)).filter(|onset| plausible.contains(onset)).unwrap_or(span.start)
}

/// Where a periodic sound starts, from the rise in power. Its correlation has a peak for every period, and clock skew or
/// echoes can make any of them the `strongest`. `None` for other sounds.
fn periodic_start(played: &[f32], capture: &[f32], strongest: usize) -> Option<usize> {
    let similarity = correlate(played, played);
    similarity.iter().skip(GUARD_LENGTH).find(|value| value.abs() > similarity[0] / 2.0)?;
    let level_from = |start| power(part(capture, start..start + played.len()));
    let level = level_from(strongest).max(level_from(LEAD_LENGTH));
    let threshold = onset_threshold(capture, level)?;
    let start = onset(capture, threshold).saturating_sub(onset(played, threshold / level * power(played)));
    // Where both agree, the correlation is more precise.
    Some(if start.abs_diff(strongest) < GUARD_LENGTH / 10 { strongest } else { start })
}

fn silence_before(capture: &[f32], start: usize) -> &[f32] {
    part(capture, start.saturating_sub(LEAD_LENGTH)..start.saturating_sub(GUARD_LENGTH))
}

/// The SNR of the sound in `span` over the full band, against the noise just before it.
pub(crate) fn snr_db(capture: &[f32], span: Range<usize>) -> f64 {
    let noise = power(silence_before(capture, first_arrival(capture, &span)));
    decibels((power(part(capture, span)) - noise).max(0.0) / noise.max(f64::MIN_POSITIVE))
}

/// The energy in each octave band.
fn band_energies(samples: &[f32]) -> [f64; OCTAVE_CENTERS_HZ.len()] {
    let length = samples.len().max(SAMPLE_RATE as usize).next_power_of_two();
    let spectrum = spectrum(&mut RealFftPlanner::new(), samples, length);
    let bin = |hz: f64| (hz * length as f64 / f64::from(SAMPLE_RATE)) as usize;
    OCTAVE_CENTERS_HZ.map(|center| {
        let band = &spectrum[bin(center / SQRT_2)..bin(center * SQRT_2)];
        2.0 * band.iter().map(|value| f64::from(value.norm_sqr())).sum::<f64>() / length as f64
    })
}

/// Compares `capture` with `played`, which followed [`LEAD_LENGTH`] samples of silence.
pub(crate) fn measure(played: &[f32], capture: &[f32]) -> Response {
    let played_energy = power(played) * played.len() as f64;
    let correlation = correlate(capture, played);
    let strongest = argmax(correlation.iter().map(|value| value.abs()));
    let found = periodic_start(played, capture, strongest).unwrap_or(strongest);
    let arrival = first_arrival(capture, &(found..found + played.len()));
    let noise_power = power(silence_before(capture, arrival.max(LEAD_LENGTH)));
    let threshold = DEVIATION_COUNT_MIN * (noise_power * played_energy).sqrt();
    let is_heard = correlation.get(strongest).is_some_and(|peak| f64::from(peak.abs()) > threshold);
    let (start, arrival) = if is_heard { (found, arrival) } else { (LEAD_LENGTH, LEAD_LENGTH) };
    let span = start..start + played.len();

    // The gain includes the reverberation after the sound, and excludes the noise.
    let silence = silence_before(capture, arrival);
    let heard = part(capture, arrival.saturating_sub(GUARD_LENGTH)..capture.len());
    let noise = band_energies(silence).map(|energy| energy * heard.len() as f64 / silence.len().max(1) as f64);
    let input = band_energies(played);
    let output = band_energies(heard);
    let band = |index: usize| Band {
        center_hz: OCTAVE_CENTERS_HZ[index],
        gain_db: (is_heard && output[index] > 2.0 * noise[index])
            .then(|| decibels((output[index] - noise[index]) / input[index])),
    };
    Response {
        flag: if is_heard { (span.end > capture.len()).then_some(Flag::Late) } else { Some(Flag::Weak) },
        level_db: decibels(power(part(capture, span.clone()))),
        peak_db: decibels(capture.iter().map(|sample| f64::from(*sample).powi(2)).fold(0.0, f64::max)),
        snr_db: snr_db(capture, span),
        delay_ms: is_heard.then(|| (start as f64 - LEAD_LENGTH as f64) * 1000.0 / f64::from(SAMPLE_RATE)),
        bands: (0..input.len()).filter(|index| input[*index] > BAND_SHARE_MIN * played_energy).map(band).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::f64::consts::PI;

    use arqon_audio::{Room, Sound};

    use super::*;

    /// White, with a power of `amplitude² / 3`.
    fn noise(seed: u64, amplitude: f32, length: usize) -> Vec<f32> {
        // Neighbouring seeds give correlated sequences.
        let mut random = fastrand::Rng::with_seed(seed).fork();
        (0..length).map(|_| amplitude * (2.0 * random.f32() - 1.0)).collect()
    }

    #[test]
    fn a_known_filter_delay_and_noise_are_measured() {
        let played = noise(1, 0.5, 48_000);
        let mut capture = noise(2, 0.01, 60_000);
        for (index, sample) in played.iter().enumerate() {
            capture[LEAD_LENGTH + 960 + index] -= 0.4 * sample;
            capture[LEAD_LENGTH + 961 + index] -= 0.2 * sample;
        }
        let response = measure(&played, &capture);
        assert_eq!(response.delay_ms, Some(20.0));
        let signal_power = 0.25 / 3.0 * (0.16 + 0.04);
        assert!((response.level_db - decibels(signal_power)).abs() < 0.2, "{response:?}");
        assert!((response.snr_db - decibels(signal_power / (0.0001 / 3.0))).abs() < 0.3, "{response:?}");
        assert_eq!(response.bands.len(), 9);
        for band in &response.bands {
            let expected = decibels(0.2 + 0.16 * (2.0 * PI * band.center_hz / 48_000.0).cos());
            assert!((band.gain_db.unwrap() - expected).abs() < 0.6, "{band:?}, expected {expected}");
        }
    }

    #[test]
    fn clock_skew_and_echoes_do_not_hide_a_sound() {
        let tone = |hz: f64| (0..24_000).map(|index| (2.0 * PI * hz * f64::from(index) / 48e3).sin() as f32).collect();
        let cases: [(Vec<f32>, _, _); 4] = [
            (tone(8000.0), 250.0, 6.0),
            (tone(440.0), 0.0, 0.0),
            (tone(1000.0), 0.0, -40.0),
            (noise(1, 0.5, 24_000), 0.0, -40.0),
        ];
        for (played, skew_ppm, direct_db) in cases {
            let sound = Sound { rate: SAMPLE_RATE, samples: [&[0.0; LEAD_LENGTH][..], &played].concat() };
            let response =
                measure(&played, &Room { skew_ppm, direct_db, ..Room::default() }.transmit(&sound, 0).samples);
            assert!((response.snr_db - 30.0).abs() < 2.0, "{response:?}");
            assert!((9.0..50.0).contains(&response.delay_ms.unwrap()), "{response:?}");
            assert!(response.bands.iter().all(|band| band.gain_db.is_some()), "{response:?}");
        }
    }

    #[test]
    fn a_sound_that_was_not_heard_has_no_delay_or_gain() {
        for capture in [noise(2, 0.1, 20_000), vec![0.0; 20_000], vec![]] {
            let response = measure(&noise(1, 0.5, 9600), &capture);
            assert_eq!(response.delay_ms, None);
            assert!(
                response.snr_db < -10.0 && response.bands.iter().all(|band| band.gain_db.is_none()),
                "{response:?}"
            );
        }
    }
}
