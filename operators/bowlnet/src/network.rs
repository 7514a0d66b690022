//! Passes audio through a set of bowls.

use serde::Serialize;

use crate::{
    Bowl, RATE_HZ,
    convolution::{Convolver, Spectra},
    features::{Welch, decay_seconds, peak, sum_of_squares},
    limits,
};

/// The excitation ends with the last sample that reaches this share of the peak (-40 dB). Otherwise the decay time of a
/// recording would describe the noise at its end.
const EXCITATION_LEVEL_MIN: f32 = 0.01;

/// `audio` without its quiet end. Empty for silence.
pub(crate) fn excitation(audio: &[f32]) -> &[f32] {
    let level_min = peak(audio) * EXCITATION_LEVEL_MIN;
    let last = audio.iter().rposition(|sample| *sample != 0.0 && sample.abs() >= level_min);
    &audio[..last.map_or(0, |last| last + 1)]
}

/// How one bowl responds to some audio.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Features {
    /// The bowl.
    pub name: String,
    /// The integral of the squared response over time, in seconds at full scale.
    pub energy: f64,
    /// The mean frequency of the response, weighted by power. `None` for silence.
    pub centroid_hz: Option<f64>,
    /// The time in which the response falls by 60 dB once the excitation ends. `None` if nothing rings.
    pub decay_seconds: Option<f64>,
}

/// Bowls that are ready for convolution. Each impulse response is scaled so that white noise keeps its energy.
pub struct Network {
    convolver: Convolver,
    welch: Welch,
    names: Vec<String>,
    responses: Vec<Spectra>,
}

impl Network {
    /// # Errors
    /// There are no bowls or too many, or a name is empty, too long or used twice.
    pub fn new(bowls: Vec<Bowl>) -> Result<Self, String> {
        limits::check("the number of bowls", bowls.len(), limits::BOWL_COUNT)?;
        let convolver = Convolver::new();
        let mut names = Vec::new();
        let mut responses = Vec::new();
        for Bowl { name, response } in bowls {
            limits::check(&format!("the length of the name {name:?}"), name.len(), limits::NAME_SIZE)?;
            if names.contains(&name) {
                return Err(format!("two bowls are named {name:?}"));
            }
            names.push(name);
            responses.push(convolver.transform(&response, 1.0 / libm::sqrt(sum_of_squares(&response))));
        }
        Ok(Self { convolver, welch: Welch::new(), names, responses })
    }

    /// The indexes of the bowls with these names, or of all bowls.
    ///
    /// # Errors
    /// The list is empty or too long, or a name is unknown or repeated.
    pub fn select(&self, names: Option<&[String]>) -> Result<Vec<usize>, String> {
        let names = names.unwrap_or(&self.names);
        limits::check("the number of names", names.len(), limits::BOWL_COUNT)?;
        let find = |(position, name): (usize, &String)| {
            if names[..position].contains(name) {
                return Err(format!("{name:?} is listed twice"));
            }
            let index = self.names.iter().position(|known| known == name);
            index.ok_or_else(|| format!("{name:?} is unknown; the bowls are {}", self.names.join(", ")))
        };
        names.iter().enumerate().map(find).collect()
    }

    /// The features of the bowls from [`Self::select`], for finite samples at [`RATE_HZ`]. The bits of a bowl's features
    /// depend neither on the processor nor on the other bowls.
    #[must_use]
    pub fn analyze(&self, audio: &[f32], bowls: &[usize]) -> Vec<Features> {
        let silent = |bowl: usize| Features {
            name: self.names[bowl].clone(),
            energy: 0.0,
            centroid_hz: None,
            decay_seconds: None,
        };
        let Some(last) = excitation(audio).len().checked_sub(1) else {
            return bowls.iter().copied().map(silent).collect();
        };
        // Floating-point files can have any level. At a peak of one, nothing overflows or underflows.
        let peak = f64::from(peak(audio));
        let whole = self.convolver.transform(audio, 1.0 / peak);
        // Earlier samples no longer ring in any bowl.
        let earliest = last.saturating_sub((limits::RESPONSE_SECONDS_MAX * f64::from(RATE_HZ)) as usize);
        let excitation = self.convolver.transform(&audio[earliest..=last], 1.0 / peak);
        let analyze = |&bowl: &usize| {
            let output = self.convolver.convolve(&whole, &self.responses[bowl], 0);
            let ring_out = self.convolver.convolve(&excitation, &self.responses[bowl], excitation.length);
            Features {
                energy: sum_of_squares(&output) * peak * peak / f64::from(RATE_HZ),
                centroid_hz: self.welch.centroid_hz(&output),
                decay_seconds: decay_seconds(&ring_out, 0.0),
                ..silent(bowl)
            }
        };
        bowls.iter().map(analyze).collect()
    }
}
