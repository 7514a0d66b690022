//! One job from start to end: validate, fire, capture, analyze, store.

use std::{path::Path, time::Duration};

use arqon_audio::{Device, DeviceConfig, Flag, Recording, fire_and_exchange, worst_case};
use arqon_daemon::{Artifacts, Config, Daemon, Failure, Kind, json_result};
use arqon_operators::{AttemptError, JobError, Rig, RigJob};
use arqon_sdk::{Client, NewEvent, SilenceHook};
use serde::Serialize;

use crate::{
    job::{Input, Job},
    modem::Profile,
    report::{Report, Stimulus},
    settings::Settings,
    stream::{LiveStream, OpenStreams},
};

/// The operator type and hardware profile of this daemon.
pub const KIND: Kind = Kind { operator_type: "nvm", hardware_profile: "audio" };

/// Captured after the sound, for its delay and reverberation.
const TAIL: Duration = Duration::from_millis(500);

struct Gateway {
    device: Device,
    is_simulator: bool,
    watts: f64,
    artifacts: Artifacts,
    client: Client,
    streams_topic: String,
    streams: OpenStreams,
}

#[derive(Serialize)]
struct JobResult {
    mode: &'static str,
    #[serde(flatten)]
    report: Report,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    flags: Vec<Flag>,
    capture: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    capture_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<String>,
    simulated: bool,
    cost: Spent,
}

#[derive(Serialize)]
struct Spent {
    runs: u64,
    joules: f64,
    seconds: f64,
}

/// Runs the daemon until a signal ends it. If `show`, it draws every capture on stderr.
///
/// # Errors
/// The configuration is invalid, the bus rejects the daemon, or its queue is missing or not exclusive.
pub async fn serve(config_file: Option<&Path>, show: bool) -> Result<(), Failure> {
    let config = Config::<Settings>::load(KIND, config_file)?;
    let watts = config.settings.watts;
    let is_simulator = matches!(config.settings.device, DeviceConfig::Room { .. });
    let device = config.settings.device(&config.directory)?.with_show(show);
    let daemon = Daemon::connect(KIND, &config).await?;
    daemon.require_exclusive()?;
    let artifacts = daemon.artifacts();
    let client = daemon.client.clone();
    let topic = &daemon.queue.topic;
    artifacts.check().await?;
    let streams_topic = format!("{}.streams", topic.strip_suffix(".jobs").unwrap_or(topic));
    let streams = OpenStreams::default();
    let gateway = Gateway { device, is_simulator, watts, artifacts, client, streams_topic, streams: streams.clone() };
    let outcome = daemon.run(gateway).await;
    streams.finish().await;
    outcome
}

/// Keeps signal processing off the threads that renew the lease.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JobError> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|panic| JobError::failed(format!("signal processing failed: {panic}")))
}

impl Rig for Gateway {
    fn replay_safe(&self) -> bool {
        true
    }

    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        let Job { input, limits } = Job::read(job.event(), &self.artifacts).await?;
        let device = match &input {
            Input::Message(message) if !job.has_effects() && !self.is_simulator => simulator(message.profile)?,
            _ => self.device.clone(),
        };
        let stimulus = compute(|| Stimulus::new(input)).await?;
        let sound = stimulus.sound();
        let length = sound.duration() + TAIL;
        limits.check(worst_case(Some(&sound), length, self.watts))?;

        let simulated = !job.has_effects() || !device.is_hardware();
        let (stream, listener) = LiveStream::start(
            &self.streams,
            self.client.clone(),
            self.streams_topic.clone(),
            job.event().offset,
            length,
            simulated,
        );
        let (mut recordings, cost) =
            fire_and_exchange(job, &device.clone().with_listener(listener), Some(sound), length, self.watts).await?;
        let Recording { sound: capture, mut flags } = recordings.remove(0);
        let analysis = compute(move || (stimulus.analyze(&capture), capture.to_wav()));
        let (analysis, stream) = tokio::join!(analysis, stream.end(flags.contains(&Flag::Gap)));
        let (report, file) = analysis?;
        if let Report::Waveform(response) = &report {
            flags.extend(response.flag);
        }
        let stored = self.artifacts.store(&file).await;
        let stored = stored.inspect_err(|error| tracing::warn!(%error, "cannot store the capture"));
        let result = JobResult {
            mode: "audio",
            report,
            flags,
            capture: stored.as_ref().ok().map(ToString::to_string),
            capture_error: stored.as_ref().err().map(ToString::to_string),
            stream,
            simulated,
            cost: Spent {
                runs: cost.runs,
                joules: (cost.joules * 1e6).round() / 1e6,
                seconds: cost.time.as_micros() as f64 / 1e6,
            },
        };
        Ok(stored.iter().fold(json_result(job.event(), &result)?, NewEvent::artifact))
    }

    fn silence_hook(&self) -> Option<SilenceHook> {
        self.device.silence_hook()
    }

    async fn ready(&self) {
        self.device.wait_until_available().await;
    }
}

/// The device for a replay. One room for all profiles would fail the frames that were sent through a cable.
fn simulator(profile: Profile) -> Result<Device, JobError> {
    Device::new(DeviceConfig::Room { room: profile.channel(), realtime: false }, Path::new(""))
        .map_err(|error| JobError::failed(error.to_string()))
}
