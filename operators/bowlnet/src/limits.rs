//! The limits of jobs and of the configuration.

use std::{fmt::Display, ops::RangeInclusive};

use arqon_audio::Sound;

pub(crate) const AUDIO_SECONDS_MAX: f64 = 120.0;
pub(crate) const WAV_SIZE_MAX: u64 = 64 << 20;
/// As for the samples of a WAV file. The resampler would overflow near the largest floats.
pub(crate) const STREAM_SAMPLE: RangeInclusive<f32> = -1e6..=1e6;
pub(crate) const CAPTURE_SECONDS: RangeInclusive<f64> = 0.01..=AUDIO_SECONDS_MAX;
pub(crate) const RESPONSE_SECONDS_MAX: f64 = 30.0;
pub(crate) const RING_SECONDS: RangeInclusive<f64> = 1.0..=RESPONSE_SECONDS_MAX;
pub(crate) const VOLUME: RangeInclusive<f64> = 0.001..=1.0;
pub(crate) const WATTS: RangeInclusive<f64> = 0.0..=10_000.0;
pub(crate) const BOWL_COUNT: RangeInclusive<usize> = 1..=32;
pub(crate) const NAME_SIZE: RangeInclusive<usize> = 1..=64;
pub(crate) const MODE_COUNT: RangeInclusive<usize> = 1..=64;
pub(crate) const MODE_HZ: RangeInclusive<f64> = 20.0..=20_000.0;
pub(crate) const MODE_DECAY_SECONDS: RangeInclusive<f64> = 0.01..=20.0;
pub(crate) const MODE_GAIN: RangeInclusive<f64> = 0.000_001..=1_000.0;

pub(crate) fn check<T: Display + PartialOrd>(what: &str, value: T, range: RangeInclusive<T>) -> Result<(), String> {
    if range.contains(&value) {
        return Ok(());
    }
    Err(format!("{what} is {value}, it must be from {} to {}", range.start(), range.end()))
}

pub(crate) fn check_duration(sound: &Sound, seconds_max: f64) -> Result<(), String> {
    let seconds = sound.duration().as_secs_f64();
    if seconds <= seconds_max {
        return Ok(());
    }
    Err(format!("the sound lasts {seconds} s, the limit is {seconds_max} s; use a shorter part"))
}
