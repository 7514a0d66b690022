//! Playing and capturing, on any kind of device.

use std::{
    fmt,
    num::NonZeroU16,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use arqon_sdk::SilenceHook;
use tokio::sync::mpsc::UnboundedSender;

use crate::{
    DeviceConfig, Flag, Recording, Room, Sound, Wiring, files::Files, meter::Meter, recording::CLIPPING_LEVEL,
    sound::sample_count,
};

/// How often a running exchange checks whether it must stop.
pub(crate) const STOP_INTERVAL: Duration = Duration::from_millis(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// The rate of a simulated capture without playback.
const SIMULATED_RATE: u32 = 48_000;

/// Takes the rate and the new samples of a running capture. It must not block.
pub(crate) type Sink<'a> = &'a dyn Fn(u32, &[f32]);

/// Why an exchange did not complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    /// No sound was made: the device is unplugged, busy or not supported, or the stop came first.
    #[error("{0}")]
    NotStarted(String),
    /// The device failed after it had started.
    #[error("the audio device failed during the pulse: {0}")]
    Failed(String),
    /// `should_stop` returned `true` after the start.
    #[error("the sound was interrupted")]
    Interrupted,
    /// The exchange ended early, and the sound system did not close the output.
    #[error("{0}; the output did not close, so sound may still be queued")]
    NotClosed(String),
}

#[derive(Debug)]
enum Backend {
    #[cfg(feature = "cpal")]
    Card(Arc<crate::card::Card>),
    Files(Files),
    Room {
        room: Room,
        realtime: bool,
        exchange_count: AtomicU64,
    },
}

/// A loudspeaker and a microphone. Clones use the same device.
#[derive(Clone, Debug)]
pub struct Device {
    backend: Arc<Backend>,
    needs_output: bool,
    meter: Option<Meter>,
    wiring: Wiring,
    listener: Option<UnboundedSender<Sound>>,
}

impl Device {
    /// Does not open the device, which may be plugged in later. Paths are relative to `base_directory`.
    ///
    /// # Errors
    /// `config` names a sound card, and this build lacks the feature `cpal`.
    pub fn new(config: DeviceConfig, base_directory: &Path) -> Result<Self, DeviceError> {
        let backend = match config {
            #[cfg(feature = "cpal")]
            DeviceConfig::Cpal { output, input } => Backend::Card(Arc::new(crate::card::Card::new(output, input))),
            #[cfg(not(feature = "cpal"))]
            DeviceConfig::Cpal { .. } => return Err(no_cpal()),
            DeviceConfig::Wav(path) => Backend::Files(Files::new(base_directory.join(path))),
            DeviceConfig::Room { room, realtime } => Backend::Room { room, realtime, exchange_count: 0.into() },
        };
        Ok(Self {
            backend: Arc::new(backend),
            needs_output: true,
            meter: None,
            wiring: Wiring::default(),
            listener: None,
        })
    }

    /// Selects the channels and the latency allowance.
    ///
    /// # Errors
    /// A time is out of range, or the device is no sound card and `wiring` is not the default.
    pub fn with_wiring(self, wiring: Wiring) -> Result<Self, String> {
        wiring.check(self.is_hardware())?;
        Ok(Self { wiring, ..self })
    }

    /// The same sound card, recording `channels`.
    ///
    /// # Errors
    /// As [`Self::with_wiring`].
    pub fn with_inputs(&self, channels: impl Iterator<Item = NonZeroU16>) -> Result<Self, String> {
        self.clone().with_wiring(Wiring { input_channels: channels.map(Some).collect(), ..self.wiring.clone() })
    }

    /// See [`Self::with_wiring`].
    #[must_use]
    pub fn wiring(&self) -> &Wiring {
        &self.wiring
    }

    /// Sends the first recording to `listener` in parts, while it is captured.
    #[must_use]
    pub fn with_listener(self, listener: UnboundedSender<Sound>) -> Self {
        Self { listener: Some(listener), ..self }
    }

    /// For a sound card, a hook that succeeds once the card has played silence. Other devices have none, because they know
    /// nothing about the loudspeaker of another gateway.
    #[must_use]
    pub fn silence_hook(&self) -> Option<SilenceHook> {
        let device = self.is_hardware().then(|| self.clone())?;
        Some(SilenceHook::new(move || {
            let device = device.clone();
            async move { tokio::task::spawn_blocking(move || device.probe()).await.map_err(|panic| panic.to_string())? }
        }))
    }

    /// As [`Self::check`], but a sound card must also run: it plays silence and records. Blocks for a few seconds at most.
    ///
    /// # Errors
    /// What is wrong with the device.
    pub fn probe(&self) -> Result<(), String> {
        #[cfg(feature = "cpal")]
        if let Backend::Card(card) = &*self.backend {
            return card.silence(&self.wiring, self.needs_output).map_err(|error| error.to_string());
        }
        self.check().map_err(|error| error.to_string())
    }

    /// If `show`, draws level and spectrum of every capture on stderr.
    #[must_use]
    pub fn with_show(self, show: bool) -> Self {
        Self { meter: show.then(Meter::start), ..self }
    }

    /// For a daemon that never plays: [`Self::check`] then needs no output.
    #[must_use]
    pub fn capture_only(self) -> Self {
        Self { needs_output: false, ..self }
    }

    /// Whether it is a sound card.
    #[must_use]
    pub fn is_hardware(&self) -> bool {
        !matches!(*self.backend, Backend::Files(_) | Backend::Room { .. })
    }

    /// Checks that the device is there and free. Blocks, and makes no sound.
    ///
    /// # Errors
    /// [`DeviceError::NotStarted`], with the reason.
    pub fn check(&self) -> Result<(), DeviceError> {
        match &*self.backend {
            #[cfg(feature = "cpal")]
            Backend::Card(card) => card.check(&self.wiring, self.needs_output),
            Backend::Files(files) => files.check(self.needs_output),
            Backend::Room { .. } => Ok(()),
        }
    }

    /// Resolves when [`Self::check`] succeeds. Until then it logs a warning every 30 s.
    pub async fn wait_until_available(&self) {
        let mut warned_at: Option<Instant> = None;
        loop {
            let device = self.clone();
            let mut check = tokio::task::spawn_blocking(move || device.check());
            let checked = loop {
                match tokio::time::timeout(WARNING_INTERVAL, &mut check).await {
                    Ok(checked) => break checked,
                    Err(_) => tracing::warn!("the sound system does not respond; jobs wait"),
                }
            };
            let error = match checked {
                Ok(Ok(())) => break,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => panic.to_string(),
            };
            if warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
                tracing::warn!(%error, "the audio device is unavailable; jobs wait");
                warned_at = Some(Instant::now());
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        if warned_at.is_some() {
            tracing::info!("the audio device is available");
        }
    }

    /// Plays `play` and records, and blocks until both are done.
    ///
    /// `capture` is the whole length of the recording, from the start of the playback: pass the duration of `play` plus the
    /// time for the echo. It is raised to the duration of `play`. With playback, a sound card also records for its latency
    /// allowance. A WAV file may be shorter or longer.
    ///
    /// Returns one recording for each of [`Wiring::input_channels`].
    ///
    /// # Errors
    /// See [`DeviceError`]. The device is silent when this returns, except after [`DeviceError::NotClosed`].
    pub fn exchange(
        &self,
        play: Option<&Sound>,
        capture: Duration,
        should_stop: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Result<Vec<Recording>, DeviceError> {
        if should_stop() {
            return Err(stopped_before_start());
        }
        let length = length(play, capture);
        let feed = self.meter.as_ref().map(Meter::feed).unwrap_or_default();
        let sink = |rate, samples: &[f32]| {
            feed.push(rate, samples);
            if let Some(listener) = &self.listener {
                drop(listener.send(Sound { rate, samples: samples.to_vec() }));
            }
        };
        let recording = match &*self.backend {
            #[cfg(feature = "cpal")]
            Backend::Card(card) => return card.exchange(&self.wiring, play, length, Box::new(should_stop), &sink),
            Backend::Files(files) => {
                let sound = files.exchange(play, length)?;
                let is_clipped = sound.samples.iter().any(|sample| sample.abs() >= CLIPPING_LEVEL);
                Recording { sound, flags: is_clipped.then_some(Flag::Clipping).into_iter().collect() }
            }
            Backend::Room { room, realtime, exchange_count } => {
                let start = Instant::now();
                let sound = simulate(room, play, length, exchange_count.fetch_add(1, Ordering::Relaxed));
                if *realtime {
                    return Ok(vec![pace(sound, start, should_stop, &sink)?.into()]);
                }
                sound.into()
            }
        };
        sink(recording.sound.rate, &recording.sound.samples);
        Ok(vec![recording])
    }

    /// As [`Self::exchange`], without touching the device: in the configured room, or else in the default one. The same
    /// arguments always give the same recording.
    #[must_use]
    pub fn simulate(&self, play: Option<&Sound>, capture: Duration) -> Sound {
        let room = if let Backend::Room { room, .. } = *self.backend { room } else { Room::default() };
        simulate(&room, play, length(play, capture), 0)
    }
}

/// How long an exchange lasts.
pub(crate) fn length(play: Option<&Sound>, capture: Duration) -> Duration {
    play.map_or(capture, |play| play.duration().max(capture))
}

pub(crate) fn stopped_before_start() -> DeviceError {
    DeviceError::NotStarted("the pulse was interrupted before it made a sound".to_owned())
}

fn simulate(room: &Room, play: Option<&Sound>, length: Duration, seed: u64) -> Sound {
    room.record(play.unwrap_or(&Sound { rate: SIMULATED_RATE, samples: Vec::new() }), Some(length), seed)
}

/// Returns `sound` when a real recording that began at `start` would have ended.
fn pace(sound: Sound, start: Instant, should_stop: impl Fn() -> bool, sink: Sink<'_>) -> Result<Sound, DeviceError> {
    let mut position = 0;
    while position < sound.samples.len() {
        if should_stop() {
            return Err(DeviceError::Interrupted);
        }
        std::thread::sleep(STOP_INTERVAL);
        let end = sample_count(start.elapsed(), sound.rate).min(sound.samples.len());
        sink(sound.rate, &sound.samples[position..end]);
        position = end;
    }
    Ok(sound)
}

/// One direction of a sound card. It displays as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceInfo {
    /// The name for `"cpal:OUTPUT|INPUT"`.
    pub name: String,
    /// The name for people.
    pub description: String,
    /// Whether it captures.
    pub is_input: bool,
    /// Whether `"cpal"` selects it.
    pub is_default: bool,
    /// Rate, channels and sample format, or why it cannot be opened.
    pub format: String,
}

impl fmt::Display for DeviceInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.is_input { "input" } else { "output" };
        let default = if self.is_default { ", default" } else { "" };
        write!(f, "{direction:6}  {:24}  {} ({}{default})", self.name, self.description, self.format)
    }
}

/// The outputs and inputs of PulseAudio if it runs, or else those of ALSA.
///
/// # Errors
/// This build lacks the feature `cpal`, or the sound system fails.
pub fn list_devices() -> Result<Vec<DeviceInfo>, DeviceError> {
    #[cfg(feature = "cpal")]
    return crate::card::list();
    #[cfg(not(feature = "cpal"))]
    Err(no_cpal())
}

#[cfg(not(feature = "cpal"))]
fn no_cpal() -> DeviceError {
    let reason = "this build cannot use sound cards; install libasound2-dev and build with `--features cpal`";
    DeviceError::NotStarted(reason.to_owned())
}
