//! The features of a real bowl, from a recording of its response.
//!
//! The bowl's measured impulse response gives only the scale of the energy, and the position and length of the response
//! in the recording.

use std::{num::NonZeroU16, time::Duration};

use arqon_audio::{Flag, Recording, Sound, convolve};

use crate::{
    Bowl, Features, RATE_HZ,
    features::{Welch, decay_seconds, peak, power, sum_of_squares},
    network::excitation,
};

/// Samples of silence before the audio, in which the noise is measured.
const LEAD_LENGTH: usize = RATE_HZ as usize / 4;
const ENVELOPE_STEP: usize = RATE_HZ as usize / 1000;
/// A feature needs a signal this far above the noise (20 dB).
const SNR_MIN: f64 = 100.0;

#[derive(Clone)]
pub(crate) struct PhysicalBowl {
    pub(crate) channel: NonZeroU16,
    pub(crate) model: Bowl,
}

/// What the loudspeaker plays for `audio`. `None` for silence.
pub(crate) fn stimulus(audio: &[f32], volume: f64) -> Result<Option<Sound>, String> {
    let peak = f64::from(peak(audio));
    if peak * volume > 1.0 {
        return Err(format!("audio: its peak of {peak:.3} would clip at settings.volume {volume}; lower either"));
    }
    let scaled = excitation(audio).iter().map(|sample| sample * volume as f32);
    let samples = std::iter::repeat_n(0.0, LEAD_LENGTH).chain(scaled).collect();
    Ok((peak > 0.0).then_some(Sound { rate: RATE_HZ, samples }))
}

/// Where `expected` begins in `heard`. Envelopes are compared, because clock skew and detuning change the phase.
fn locate(heard: &[f32], expected: &[f32]) -> usize {
    let level = |block: &[f32]| libm::sqrt(power(block)) as f32;
    let heard: Vec<f32> = heard.chunks(ENVELOPE_STEP).map(level).collect();
    let reversed: Vec<f32> = expected.chunks(ENVELOPE_STEP).map(level).rev().collect();
    let correlation = convolve(&heard, &reversed).into_iter().skip(reversed.len() - 1);
    correlation.enumerate().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(lag, _)| lag * ENVELOPE_STEP)
}

impl PhysicalBowl {
    pub(crate) fn ring_time(&self) -> Duration {
        Duration::from_secs_f64(self.model.response.len() as f64 / f64::from(RATE_HZ))
    }

    /// `played` is the [`stimulus`] at `volume`. The noise is subtracted from every feature.
    pub(crate) fn analyze(&self, played: &Sound, volume: f64, recording: Recording) -> (Features, Vec<Flag>) {
        let (mut samples, mut flags) = (recording.sound.resample(RATE_HZ).samples, recording.flags);
        let offset = samples[..LEAD_LENGTH].iter().sum::<f32>() / LEAD_LENGTH as f32;
        samples.iter_mut().for_each(|sample| *sample -= offset);
        let ((silence, heard), audio) = (samples.split_at(LEAD_LENGTH), &played.samples[LEAD_LENGTH..]);
        let expected = convolve(audio, &self.model.response);
        let heard = &heard[locate(heard, &expected)..];
        let response = &heard[..expected.len().min(heard.len())];
        let ring_out = response.get(audio.len()..).unwrap_or_default();

        let (noise, total, welch) = (power(silence), power(response), Welch::new());
        let is_clear = |part| power(part) > SNR_MIN * noise;
        flags.extend((is_clear(response) && response.len() < expected.len()).then_some(Flag::Late));
        flags.extend((!is_clear(response) || !is_clear(ring_out)).then_some(Flag::Weak));
        let noise_moment = welch.centroid_hz(silence).unwrap_or(0.0) * noise;
        let centroid_hz = welch.centroid_hz(response).filter(|_| is_clear(response));
        let gain = volume * volume * sum_of_squares(&self.model.response);
        let features = Features {
            name: self.model.name.clone(),
            energy: (total - noise).max(0.0) * response.len() as f64 / f64::from(RATE_HZ) / gain,
            centroid_hz: centroid_hz.map(|hz| ((hz * total - noise_moment) / (total - noise)).max(0.0)),
            decay_seconds: decay_seconds(ring_out, noise).filter(|_| is_clear(ring_out)),
        };
        (features, flags)
    }
}

#[cfg(test)]
mod tests {
    use arqon_audio::Room;

    use super::*;
    use crate::{Mode, Network};

    #[test]
    fn features_come_from_the_recording_despite_noise_delay_and_skew() {
        let bowl = |hz, decay_seconds| Bowl::modelled("x", &[Mode { hz, decay_seconds, gain: 0.01 }]).unwrap();
        let physical = PhysicalBowl { channel: NonZeroU16::MIN, model: bowl(440.0, 0.3) };
        let audio: Vec<f32> = (0..2400).map(|index| libm::sinf(index as f32 * 0.058)).collect();
        let played = stimulus(&audio, 0.5).unwrap().unwrap();
        let run = |real: &Bowl, snr_db, length| {
            let mut samples = convolve(&played.samples, &real.response);
            samples.resize(length, 0.0);
            let room = Room { snr_db, delay: 0.1234, skew_ppm: 100.0, ..Room::CABLE };
            physical.analyze(&played, 0.5, room.transmit(&Sound { rate: RATE_HZ, samples }, 0).into())
        };
        // The second bowl has changed since it was measured.
        for (real, gain) in [(bowl(440.0, 0.3), 1.0), (bowl(450.0, 0.15), 0.5)] {
            let (found, flags) = run(&real, 30.0, 40_000);
            let model = Network::new(vec![real]).unwrap().analyze(&audio, &[0]).remove(0);
            let is_near = |a: Option<f64>, b: Option<f64>, share| (a.unwrap() / b.unwrap() - 1.0).abs() < share;
            assert!(is_near(Some(found.energy), Some(gain * model.energy), 0.02), "{found:?} {model:?}");
            assert!(is_near(found.centroid_hz, model.centroid_hz, 0.005), "{found:?} {model:?}");
            assert!(is_near(found.decay_seconds, model.decay_seconds, 0.05), "{found:?} {model:?}");
            assert_eq!(flags, []);
        }
        assert_eq!(run(&physical.model, 0.0, 40_000).1, [Flag::Weak]);
        assert_eq!(run(&physical.model, 30.0, 20_000).1, [Flag::Late]);
    }
}
