//! What an exchange returns.

use serde::Serialize;

use crate::Sound;

/// Converters saturate slightly below full scale.
pub(crate) const CLIPPING_LEVEL: f32 = 0.999;

/// One input channel, or the average of all.
#[derive(Clone, Debug, PartialEq)]
pub struct Recording {
    /// At the device's rate.
    pub sound: Sound,
    /// Empty if nothing went wrong.
    pub flags: Vec<Flag>,
}

/// Why a measurement is unreliable. It displays as advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, thiserror::Error)]
#[serde(rename_all = "lowercase")]
pub enum Flag {
    /// The output ran empty, or the input lost samples.
    #[error("the sound has a gap; raise settings.buffer_ms, or reduce the machine's load")]
    Gap,
    /// The input reached full scale, or the output exceeded it.
    #[error("the sound is clipped; lower the volume or the input gain")]
    Clipping,
    /// The recording ended before the response did.
    #[error("the sound arrives later than settings.latency_ms allows; raise it")]
    Late,
    /// The response is too close to the noise.
    #[error("the sound is missing or too weak; check the cables and channels, and raise the volume or the input gain")]
    Weak,
}

impl Recording {
    /// The sound, unless it is flagged.
    ///
    /// # Errors
    /// The advice of the first flag.
    pub fn clean(&self) -> Result<&Sound, String> {
        self.flags.first().map_or(Ok(&self.sound), |flag| Err(flag.to_string()))
    }
}

impl From<Sound> for Recording {
    fn from(sound: Sound) -> Self {
        Self { sound, flags: Vec::new() }
    }
}
