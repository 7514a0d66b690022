//! The features of a real bowl, from a recording of its response.
//!
//! The bowl's measured impulse response gives only the scale of the energy, and the position and length of the response
//! in the recording.

use std::{collections::BTreeMap, num::NonZeroU16, time::Duration};

use arqon_audio::{Recording, Sound, convolve};

use crate::{
    Bowl, Features, RATE_HZ,
    background::{Background, LEAD_LENGTH, with_lead},
    features::{Welch, decay_seconds, peak, power, sum_of_squares},
    flag::Flag,
    network::excitation,
};

const ENVELOPE_STEP: usize = RATE_HZ as usize / 1000;
/// A feature needs a signal this far above the noise (20 dB).
const SNR_MIN: f64 = 100.0;

#[derive(Clone)]
pub(crate) struct PhysicalBowl {
    pub(crate) channel: NonZeroU16,
    pub(crate) model: Bowl,
}

/// The physical bowls that one pulse records.
pub(crate) struct Selection {
    /// With their indexes in the network.
    pub(crate) bowls: Vec<(usize, PhysicalBowl)>,
    /// How long the pulse lasts after the audio. The loudspeaker also excites the bowls that are not selected, and the next
    /// job needs them at rest.
    pub(crate) ring_time: Duration,
}

impl Selection {
    pub(crate) fn new(physical: &BTreeMap<usize, PhysicalBowl>, indexes: &[usize]) -> Self {
        Self {
            bowls: indexes.iter().filter_map(|index| Some((*index, physical.get(index)?.clone()))).collect(),
            ring_time: physical.values().map(PhysicalBowl::ring_time).max().unwrap_or_default(),
        }
    }
}

/// What the loudspeaker plays for `audio`. `None` for silence.
pub(crate) fn stimulus(audio: &[f32], volume: f64) -> Result<Option<Sound>, String> {
    let peak = f64::from(peak(audio));
    if peak * volume > 1.0 {
        return Err(format!("audio: its peak of {peak:.3} would clip at settings.volume {volume}; lower either"));
    }
    let scaled = excitation(audio).iter().map(|sample| sample * volume as f32);
    Ok((peak > 0.0).then(|| with_lead(scaled)))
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
    fn ring_time(&self) -> Duration {
        Duration::from_secs_f64(self.model.response.len() as f64 / f64::from(RATE_HZ))
    }

    /// `played` is the [`stimulus`] at `volume`. The noise is subtracted from every feature.
    pub(crate) fn analyze(&self, played: &Sound, volume: f64, recording: Recording) -> (Features, Vec<Flag>) {
        let mut samples = recording.sound.resample(RATE_HZ).samples;
        let mut flags: Vec<Flag> = recording.flags.into_iter().map(Flag::from).collect();
        let background = Background::of(&samples);
        samples.iter_mut().for_each(|sample| *sample -= background.offset);
        let heard = &samples[LEAD_LENGTH..];
        let audio = &played.samples[LEAD_LENGTH..];
        let expected = convolve(audio, &self.model.response);
        let heard = &heard[locate(heard, &expected)..];
        let response = &heard[..expected.len().min(heard.len())];
        let ring_out = response.get(audio.len()..).unwrap_or_default();

        let noise = power(&background.noise);
        let total = power(response);
        let welch = Welch::new();
        let is_clear = |part| power(part) > SNR_MIN * noise;
        flags.extend((is_clear(response) && response.len() < expected.len()).then_some(Flag::Late));
        flags.extend((!is_clear(response) || !is_clear(ring_out)).then_some(Flag::Weak));
        flags.extend(background.is_ringing.then_some(Flag::Ringing));
        let noise_moment = welch.centroid_hz(&background.noise).unwrap_or(0.0) * noise;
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

    fn physical(decay_seconds: f64) -> PhysicalBowl {
        let model = Bowl::modelled("x", &[Mode { hz: 440.0, decay_seconds, gain: 0.001 }]).unwrap();
        PhysicalBowl { channel: NonZeroU16::MIN, model }
    }

    #[test]
    fn a_pulse_also_waits_for_the_bowls_that_are_not_selected() {
        let bowls = BTreeMap::from([(8, physical(0.1)), (9, physical(1.0))]);
        let selection = Selection::new(&bowls, &[0, 8]);
        assert!(matches!(selection.bowls[..], [(8, _)]));
        assert_eq!(selection.ring_time, bowls[&9].ring_time());
    }

    #[test]
    fn earlier_ringing_is_flagged_and_not_subtracted_as_noise() {
        let bowl = physical(1.0);
        let audio: Vec<f32> = (0..2400).map(|index| libm::sinf(index as f32 * 0.0576)).collect();
        let played = stimulus(&audio, 0.5).unwrap().unwrap();
        let response = convolve(&played.samples, &bowl.model.response);
        let ring_out = &response[played.samples.len()..];
        // The amplitudes of the earlier ringing, relative to the response, and of a steady hum.
        for (ringing, hum, is_flagged) in
            [(0.3_f32, 0.0_f32, true), (0.03, 0.0, true), (0.005, 0.0, false), (0.0, 0.0, false), (0.0, 0.005, false)]
        {
            let mut samples = response.clone();
            samples.resize(response.len() + LEAD_LENGTH, 0.0);
            for (index, sample) in samples.iter_mut().enumerate() {
                *sample += ringing * ring_out.get(index).unwrap_or(&0.0) + hum * libm::sinf(index as f32 * 0.006_545);
            }
            let recording = Room { snr_db: 60.0, ..Room::CABLE }.transmit(&Sound { rate: RATE_HZ, samples }, 0);
            let (found, flags) = bowl.analyze(&played, 0.5, recording.into());
            assert_eq!(flags, Vec::from_iter(is_flagged.then_some(Flag::Ringing)), "{ringing} {hum}");
            assert!((found.decay_seconds.unwrap() - 1.0).abs() < 0.02, "{ringing} {hum}: {found:?}");
        }
    }
}
