//! Why features are unreliable.

use serde::{Deserialize, Serialize};

/// The flags of a recording ([`arqon_audio::Flag`]), and one that only bowls have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Flag {
    Gap,
    Clipping,
    Late,
    Weak,
    /// The bowl was not at rest when the audio began.
    Ringing,
}

impl From<arqon_audio::Flag> for Flag {
    fn from(flag: arqon_audio::Flag) -> Self {
        match flag {
            arqon_audio::Flag::Gap => Self::Gap,
            arqon_audio::Flag::Clipping => Self::Clipping,
            arqon_audio::Flag::Late => Self::Late,
            arqon_audio::Flag::Weak => Self::Weak,
        }
    }
}
