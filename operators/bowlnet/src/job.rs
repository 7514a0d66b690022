//! The job. `job.schema.json` describes its fields.

use std::time::Duration;

use arqon_daemon::parse_job;
use arqon_operators::JobError;
use arqon_sdk::Event;
use serde::{Deserialize, de::IgnoredAny};

use crate::{KIND, Network, flag::Flag, limits, stream::StreamRange};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    #[serde(rename = "job_id")]
    _job_id: Option<IgnoredAny>,
    #[serde(rename = "repeatable")]
    _repeatable: Option<bool>,
    audio: Option<String>,
    stream: Option<StreamRange>,
    capture: Option<Capture>,
    bowls: Option<Vec<String>>,
    #[serde(default)]
    input_simulated: bool,
    #[serde(default)]
    input_flags: Vec<Flag>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with seconds")]
struct Capture {
    seconds: f64,
}

/// Where the audio comes from.
pub(crate) enum Source {
    Artifact(String),
    Stream(StreamRange),
    Capture(Duration),
}

pub(crate) struct Job {
    pub(crate) source: Source,
    /// Indexes into the network.
    pub(crate) bowls: Vec<usize>,
    /// Whether the audio comes from a simulation. The result inherits this and the flags.
    pub(crate) input_simulated: bool,
    pub(crate) input_flags: Vec<Flag>,
}

impl Job {
    pub(crate) fn parse(event: &Event, network: &Network) -> Result<Self, JobError> {
        let Fields { audio, stream, capture, bowls, input_simulated, input_flags, .. } = parse_job(KIND, event)?;
        let bowls =
            network.select(bowls.as_deref()).map_err(|problem| JobError::failed(format!("bowls: {problem}")))?;
        let source = match (audio, stream, capture) {
            (Some(name), None, None) => Source::Artifact(name),
            (None, Some(range), None) => Source::Stream(range),
            (None, None, Some(Capture { seconds })) => {
                limits::check("capture.seconds:", seconds, limits::CAPTURE_SECONDS).map_err(JobError::failed)?;
                Source::Capture(Duration::from_secs_f64(seconds))
            }
            (None, None, None) => match event.artifacts().as_slice() {
                [artifact] => Source::Artifact(artifact.to_string()),
                attached => {
                    return Err(JobError::failed(format!(
                        "audio: is missing and the job has {} artifacts; set audio, stream or capture, or attach one WAV file",
                        attached.len()
                    )));
                }
            },
            _ => return Err(JobError::failed("payload: set only one of audio, stream and capture")),
        };
        Ok(Self { source, bowls, input_simulated, input_flags })
    }
}
