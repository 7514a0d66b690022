//! What a result says about a capture. `result.schema.json` describes the fields.

use arqon_audio::Sound;
use base64::{Engine, prelude::BASE64_STANDARD};
use serde::Serialize;

use crate::{
    job::{Input, Message},
    modem::{self, Profile, SAMPLE_RATE, Transmission},
    response::{self, LEAD_LENGTH, Response},
};

const ADVICE: &str = "turn off echo cancellation, noise suppression and automatic gain, check the volume, or use a \
                      slower profile";

/// What a job plays.
pub(crate) enum Stimulus {
    Frame(Message, Transmission),
    Waveform(Vec<f32>),
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Report {
    Frame(FrameReport),
    Waveform(Response),
}

#[derive(Serialize)]
pub(crate) struct FrameReport {
    profile: Profile,
    decoded: bool,
    #[serde(flatten)]
    content: Content,
    snr_db: f64,
    bit_error_rate: Option<f64>,
    corrected_errors: Option<usize>,
    clock_skew_ppm: Option<f64>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Content {
    Text(String),
    Data(String),
    Error(String),
}

impl FrameReport {
    pub(crate) fn summary(self) -> Result<String, String> {
        match self.content {
            Content::Error(error) => Err(error),
            _ => Ok(format!("decoded, with a clock skew of {} ppm", self.clock_skew_ppm.unwrap_or_default())),
        }
    }
}

impl Stimulus {
    pub(crate) fn new(input: Input) -> Self {
        match input {
            Input::Message(message) => {
                let transmission = modem::transmit(message.profile, &message.bytes);
                Self::Frame(message, transmission)
            }
            // Resampling may overshoot.
            Input::Waveform(sound) => Self::Waveform(
                sound.resample(SAMPLE_RATE).samples.iter().map(|sample| sample.clamp(-1.0, 1.0)).collect(),
            ),
        }
    }

    /// The sound to play, which begins with silence.
    pub(crate) fn sound(&self) -> Sound {
        let (Self::Frame(_, Transmission { samples, .. }) | Self::Waveform(samples)) = self;
        Sound { rate: SAMPLE_RATE, samples: [&[0.0; LEAD_LENGTH][..], samples].concat() }
    }

    pub(crate) fn analyze(&self, capture: &Sound) -> Report {
        let capture = capture.resample(SAMPLE_RATE).samples;
        match self {
            Self::Frame(message, transmission) => Report::Frame(report_frame(message, transmission, &capture)),
            Self::Waveform(played) => Report::Waveform(response::measure(played, &capture)),
        }
    }
}

/// The sent bytes are only used to check what the decoder returned.
fn report_frame(message: &Message, transmission: &Transmission, capture: &[f32]) -> FrameReport {
    let reception = modem::receive(message.profile, capture);
    let reception = reception.as_ref();
    let expected_span = LEAD_LENGTH..LEAD_LENGTH + transmission.samples.len();
    let snr_db = response::snr_db(capture, reception.map_or(expected_span, |reception| reception.span.clone()));
    let failure = |reason: &str| (Content::Error(format!("{reason} (SNR {snr_db:.1} dB); {ADVICE}")), None);
    let (content, corrected_errors) = match reception.map(|reception| &reception.decoded) {
        None => failure("no frame was found in the capture"),
        Some(None) => failure("the frame has too many errors to decode"),
        Some(Some(decoded)) if decoded.payload != message.bytes => {
            let reason = "the capture has a valid frame with other bytes; it is from a recording or another sender";
            (Content::Error(reason.to_owned()), None)
        }
        Some(Some(decoded)) if message.is_text => {
            (Content::Text(String::from_utf8_lossy(&decoded.payload).into_owned()), Some(decoded.corrected_count))
        }
        Some(Some(decoded)) => (Content::Data(BASE64_STANDARD.encode(&decoded.payload)), Some(decoded.corrected_count)),
    };
    FrameReport {
        profile: message.profile,
        decoded: corrected_errors.is_some(),
        content,
        snr_db,
        bit_error_rate: reception.and_then(|reception| transmission.bit_error_rate(reception)),
        corrected_errors,
        // Adding zero turns -0.0 into 0.0.
        clock_skew_ppm: reception.map(|reception| (reception.clock_skew_ppm * 10.0).round() / 10.0 + 0.0),
    }
}
