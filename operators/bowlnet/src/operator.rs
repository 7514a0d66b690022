//! One job from start to end: validate, get the audio, analyze, store.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use arqon_audio::{Device, DeviceConfig, Recording, Sound, fire_and_exchange};
use arqon_daemon::{Artifacts, Config, Daemon, Failure, Kind, json_result};
use arqon_operators::{AttemptError, JobError, Rig, RigJob};
use arqon_sdk::{Client, NewEvent, SilenceHook};
use serde::Serialize;
use tokio::sync::watch;

use crate::{
    Features, Network, RATE_HZ,
    flag::Flag,
    job::{Job, Source},
    limits,
    physical::{PhysicalBowl, Selection, stimulus},
    settings::Settings,
};

/// The operator type and hardware profile of this daemon. Without a device, its profile is `cpu`.
pub const KIND: Kind = Kind { operator_type: "bowlnet", hardware_profile: "audio" };

struct BowlNet {
    network: Arc<Network>,
    device: Option<Device>,
    /// By index in the network.
    physical: BTreeMap<usize, PhysicalBowl>,
    volume: f64,
    watts: f64,
    /// The device as wired for a pulse that could not start. Only then is it polled, so that no other job ever opens it.
    suspect: watch::Sender<Option<Device>>,
    artifacts: Artifacts,
    client: Client,
}

#[derive(Serialize)]
struct BowlResult {
    #[serde(flatten)]
    features: Features,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    physical: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    flags: Vec<Flag>,
}

#[derive(Default, Serialize)]
struct JobResult {
    seconds: f64,
    bowls: Vec<BowlResult>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    flags: BTreeSet<Flag>,
    simulated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    capture: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    capture_error: Option<String>,
}

/// Runs the daemon until a signal ends it.
///
/// # Errors
/// The configuration is invalid, the bus rejects the daemon, or its queue is missing. With a device, the queue must be
/// exclusive.
pub async fn serve(config_file: Option<&Path>) -> Result<(), Failure> {
    let config = Config::<Settings>::load(KIND, config_file)?;
    let device = config.settings.device(&config.directory)?;
    let (network, physical) = config.settings.network(&config.directory)?;
    let network = Arc::new(network);
    let volume = config.settings.volume;
    let watts = config.settings.watts;
    let kind = if device.is_some() { KIND } else { Kind { hardware_profile: "cpu", ..KIND } };
    let daemon = Daemon::connect(kind, &config).await?;
    let artifacts = daemon.artifacts();
    let client = daemon.client.clone();
    if device.is_some() {
        daemon.require_exclusive()?;
        artifacts.check().await?;
    }
    daemon
        .run(BowlNet { network, device, physical, volume, watts, suspect: watch::Sender::new(None), artifacts, client })
        .await
}

/// Keeps signal processing off the threads that renew the lease.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JobError> {
    let ended = tokio::task::spawn_blocking(work).await;
    ended.map_err(|panic| JobError::failed(format!("signal processing failed: {panic}")))
}

impl Rig for BowlNet {
    fn replay_safe(&self) -> bool {
        true
    }

    async fn run(&self, job: RigJob<'_>) -> Result<NewEvent, AttemptError> {
        let Job { source, bowls, input_simulated, input_flags } = Job::parse(job.event(), &self.network)?;
        let mut result = JobResult { simulated: input_simulated, ..JobResult::default() };
        result.flags.extend(input_flags);
        let mut artifact = None;
        let sound = match source {
            Source::Artifact(name) => self.read_wav(&name).await?,
            Source::Stream(range) => {
                let (sound, is_simulated) = range.read(&self.client, job.attempt()).await?;
                result.simulated |= is_simulated;
                sound
            }
            Source::Capture(duration) => {
                let Recording { sound, flags } = self.capture(job, duration).await?;
                result.flags.extend(flags.into_iter().map(Flag::from));
                let (file, sound) = compute(|| (sound.to_wav(), sound)).await?;
                let stored = self.artifacts.store(&file).await;
                let stored = stored.inspect_err(|error| tracing::warn!(%error, "cannot store the capture"));
                result.simulated |= !job.has_effects() || !self.device.as_ref().is_some_and(Device::is_hardware);
                result.capture = stored.as_ref().ok().map(ToString::to_string);
                result.capture_error = stored.as_ref().err().map(ToString::to_string);
                artifact = stored.ok();
                sound
            }
        };
        result.seconds = sound.samples.len() as f64 / f64::from(sound.rate);
        result.simulated |= !job.has_effects() && bowls.iter().any(|bowl| self.physical.contains_key(bowl));
        let network = self.network.clone();
        let audio = compute(move || sound.resample(RATE_HZ).samples).await?;
        let audio = Arc::new(audio);
        let mut found = self.play(job, audio.clone(), &bowls).await?;
        let modelled: Vec<usize> = bowls.iter().copied().filter(|bowl| !found.contains_key(bowl)).collect();
        for (features, bowl) in compute(move || network.analyze(&audio, &modelled).into_iter().zip(modelled)).await? {
            found.insert(bowl, BowlResult { features, physical: false, flags: Vec::new() });
        }
        result.bowls = bowls.iter().filter_map(|bowl| found.remove(bowl)).collect();
        result.flags.extend(result.bowls.iter().flat_map(|bowl| &bowl.flags));
        Ok(artifact.iter().fold(json_result(job.event(), &result)?, NewEvent::artifact))
    }

    fn silence_hook(&self) -> Option<SilenceHook> {
        self.device.as_ref()?.silence_hook()
    }

    async fn ready(&self) {
        let suspect = self.suspect.borrow().clone();
        if let Some(device) = suspect {
            device.wait_until_available().await;
            self.suspect.send_replace(None);
        }
    }
}

impl BowlNet {
    async fn read_wav(&self, name: &str) -> Result<Sound, AttemptError> {
        let file = self.artifacts.read("audio", name, limits::WAV_SIZE_MAX).await?;
        let failed = |problem| JobError::failed(format!("audio: {problem}"));
        let sound = compute(move || Sound::from_wav(&file)).await?.map_err(|error| failed(error.to_string()))?;
        limits::check_duration(&sound, limits::AUDIO_SECONDS_MAX).map_err(failed)?;
        Ok(sound)
    }

    async fn capture(&self, job: RigJob<'_>, duration: Duration) -> Result<Recording, AttemptError> {
        let device = match &self.device {
            Some(device) => device.clone(),
            None if job.has_effects() => {
                let problem =
                    "capture: this operator has no device; configure settings.device, or give audio or stream";
                return Err(JobError::failed(problem).into());
            }
            None => Device::new(DeviceConfig::default(), Path::new(""))
                .map_err(|error| JobError::failed(error.to_string()))?,
        };
        Ok(self.fire(job, device, None, duration).await?.remove(0))
    }

    /// Plays `audio` to the physical ones among `bowls`, in one pulse. Returns nothing for silence or a job without effects.
    async fn play(
        &self,
        job: RigJob<'_>,
        audio: Arc<Vec<f32>>,
        bowls: &[usize],
    ) -> Result<BTreeMap<usize, BowlResult>, AttemptError> {
        let Selection { bowls, ring_time } = Selection::new(&self.physical, bowls);
        let Some(device) = self.device.as_ref().filter(|_| !bowls.is_empty()) else { return Ok(BTreeMap::new()) };
        let volume = self.volume;
        let played = compute(move || stimulus(&audio, volume)).await?.map_err(JobError::failed)?;
        let Some(played) = played.filter(|_| job.has_effects()) else { return Ok(BTreeMap::new()) };
        let device = device.with_inputs(bowls.iter().map(|(_, bowl)| bowl.channel)).map_err(JobError::failed)?;
        let recordings = self.fire(job, device, Some(played.clone()), played.duration() + ring_time).await?;
        let analyze = move |((index, bowl), recording): ((usize, PhysicalBowl), Recording)| {
            let (features, flags) = bowl.analyze(&played, volume, recording);
            (index, BowlResult { features, physical: true, flags })
        };
        Ok(compute(move || bowls.into_iter().zip(recordings).map(analyze).collect()).await?)
    }

    async fn fire(
        &self,
        job: RigJob<'_>,
        device: Device,
        play: Option<Sound>,
        length: Duration,
    ) -> Result<Vec<Recording>, AttemptError> {
        let captured = fire_and_exchange(job, &device, play, length, self.watts).await;
        if matches!(captured, Err(AttemptError::Postponed { .. })) {
            self.suspect.send_replace(Some(device));
        }
        Ok(captured?.0)
    }
}
