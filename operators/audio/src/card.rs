//! Sound cards, through cpal.
//!
//! cpal's calls can block forever when a sound server hangs or a device disappears. So a thread of its own opens and closes
//! the streams, while the caller only watches the [`Session`] that it shares with the callbacks.

mod claim;
mod session;
mod timeline;

use std::{
    fmt,
    num::NonZeroU16,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    time::Duration,
};

use antidote::Mutex;
use cpal::{
    BufferSize, ErrorKind, FromSample, Host, HostId, SampleFormat, SizedSample, Stream, StreamConfig,
    SupportedBufferSize, SupportedStreamConfig,
    traits::{DeviceTrait, HostTrait, StreamTrait},
};

use self::{
    claim::Claim,
    session::{Purpose, Session},
};
use crate::{DeviceError, DeviceInfo, Recording, Sound, Wiring, device::Sink, sound::sample_count, wiring::BUFFER_MS};

/// PulseAudio drops what exceeds one period, so a short one loses samples on a busy machine.
const INPUT_PERIOD_MIN: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the queued output plays.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(600);
const PRESENCE_INTERVAL: Duration = Duration::from_millis(50);
/// Not 24 bits, whose negative samples PulseAudio delivers without the sign extension that cpal assumes.
const FORMATS: [SampleFormat; 3] = [SampleFormat::F32, SampleFormat::I32, SampleFormat::I16];
/// PulseAudio's stand-in when no sound card is left.
const DUMMY_SINK: &str = "auto_null";

type ShouldStop = Box<dyn Fn() -> bool + Send + Sync>;

/// An output and an input, by name. An empty name selects the default.
pub(crate) struct Card {
    output: String,
    input: String,
    /// For the output and the input. They share no connection, because the PulseAudio client writes nothing while it has
    /// something to read. Kept, because it does not close its connection when it is dropped.
    hosts: [Mutex<Option<Arc<Host>>>; 2],
    /// Whether the last exchange has left no sound queued. Locked during an exchange.
    is_drained: Mutex<bool>,
}

impl fmt::Debug for Card {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cpal:{}|{}", self.output, self.input)
    }
}

impl Card {
    pub(crate) fn new(output: String, input: String) -> Self {
        Self { output, input, hosts: Default::default(), is_drained: Mutex::new(true) }
    }

    /// PulseAudio, or else ALSA. An outage of PulseAudio does not switch to ALSA, whose default may be another device.
    fn host(&self, is_input: bool) -> Result<Arc<Host>, String> {
        let slot = &self.hosts[usize::from(is_input)];
        let kept = slot.lock().clone().filter(|host| host.id() == HostId::PulseAudio);
        let host = Arc::new(match kept {
            Some(host) if host.devices().is_ok() => return Ok(host),
            Some(_) => cpal::host_from_id(HostId::PulseAudio)
                .map_err(|error| format!("cannot reconnect to PulseAudio: {error}"))?,
            None => cpal::default_host(),
        });
        *slot.lock() = Some(host.clone());
        Ok(host)
    }

    fn ports(&self, wiring: &Wiring, will_play: bool) -> Result<(Option<Port>, Port), String> {
        let output =
            will_play.then(|| Port::find(self.host(false)?, &self.output, false, wiring.output_channel)).transpose()?;
        let highest_input = wiring.input_channels.iter().copied().max().flatten();
        Ok((output, Port::find(self.host(true)?, &self.input, true, highest_input)?))
    }

    pub(crate) fn check(&self, wiring: &Wiring, will_play: bool) -> Result<(), DeviceError> {
        self.ports(wiring, will_play).map(drop).map_err(DeviceError::NotStarted)
    }

    /// Returns once no sound of an interrupted or abandoned pulse is left.
    ///
    /// A card plays only what a process keeps writing. Once no pulse has the output open, what remains is the sound queued
    /// in the server and the card. That has left when silence, written after it, has been played.
    pub(crate) fn silence(self: &Arc<Self>, wiring: &Wiring, will_play: bool) -> Result<(), DeviceError> {
        // An exchange that is in progress sees the interruption itself.
        let is_exchanging = self.is_drained.try_lock().is_err();
        if is_exchanging && *self.is_drained.lock() {
            return Ok(());
        }
        let rate = *Sound::RATES.start();
        let length = Duration::from_millis(BUFFER_MS.end() + wiring.buffer_ms);
        let zeros = will_play.then(|| Sound { rate, samples: vec![0.0; sample_count(length, rate)] });
        let session = Session::new(Purpose::Silence, wiring.clone(), Box::new(|| false));
        self.run(session, zeros.as_ref(), length, &|_, _| ()).map(drop)
    }

    pub(crate) fn exchange(
        self: &Arc<Self>,
        wiring: &Wiring,
        play: Option<&Sound>,
        length: Duration,
        should_stop: ShouldStop,
        sink: Sink<'_>,
    ) -> Result<Vec<Recording>, DeviceError> {
        self.run(Session::new(Purpose::Pulse, wiring.clone(), should_stop), play, length, sink)
    }

    fn run(
        self: &Arc<Self>,
        session: Session,
        play: Option<&Sound>,
        length: Duration,
        sink: Sink<'_>,
    ) -> Result<Vec<Recording>, DeviceError> {
        let session = Arc::new(session);
        let wiring = &session.wiring;
        let mut is_drained = self.is_drained.lock();
        let will_play = play.is_some();
        let length = if will_play { length + wiring.latency() } else { length };
        let (close, closing) = mpsc::channel::<()>();
        let (closed_sender, closed) = mpsc::channel::<()>();
        let card = self.clone();
        let shared = session.clone();
        let play = play.cloned();
        std::thread::spawn(move || {
            if let Err(error) = card.stream(&shared, play.as_ref(), length, &closing, closed_sender) {
                shared.fail(error);
            }
        });
        let recordings = session.watch(sink);
        drop(close);
        let is_closed = closed.recv_timeout(CLOSE_TIMEOUT) != Err(RecvTimeoutError::Timeout);
        *is_drained = is_closed;
        // Also after a timeout: cpal never finishes closing a stream that the server has removed.
        session.release_claim();
        match recordings {
            Err(error @ (DeviceError::Failed(_) | DeviceError::Interrupted)) if will_play => {
                // Sound that has left the stream, for example over Bluetooth, still plays.
                std::thread::sleep(wiring.latency());
                Err(if is_closed { error } else { DeviceError::NotClosed(error.to_string()) })
            }
            recordings => recordings,
        }
    }

    /// Runs the streams until `closing` is disconnected. Drops `closed` once the output has closed.
    fn stream(
        &self,
        session: &Arc<Session>,
        play: Option<&Sound>,
        length: Duration,
        closing: &Receiver<()>,
        closed: Sender<()>,
    ) -> Result<(), String> {
        let (output, input) = self.ports(&session.wiring, play.is_some())?;
        let host = output.as_ref().unwrap_or(&input).host.clone();
        let rate = input.config.sample_rate();
        let play = output.as_ref().zip(play).map(|(output, play)| play.resample(output.config.sample_rate()));
        session.prepare(play, rate, length, host.id() != HostId::PulseAudio);
        let sink = output.as_ref().map(|output| name(&output.device));
        let channel = session.wiring.output_channel;
        match (sink, session.purpose) {
            (Some(sink), Purpose::Pulse) => session.keep_claim(Claim::new(host.id(), &sink, channel)?),
            (Some(sink), Purpose::Silence) => claim::check_unclaimed(host.id(), &sink, channel)?,
            (None, _) => {}
        }
        // The output comes first, so that it is also closed first.
        let ports: Vec<Port> = output.into_iter().chain([input]).collect();
        let mut streams = ports.iter().map(|port| port.start(session)).collect::<Result<Vec<_>, _>>()?;
        session.set_open();
        while closing.recv_timeout(PRESENCE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // PulseAudio moves the streams of an unplugged device to another one, and reports no error.
            if host.id() == HostId::PulseAudio {
                let present: Vec<_> = host.devices().map_err(|error| error.to_string())?.collect();
                if let Some(port) = ports.iter().find(|port| !present.contains(&port.device)) {
                    session.fail(format!("{} was unplugged", port.label));
                }
            }
        }
        drop(streams.remove(0));
        drop(closed);
        Ok(())
    }
}

/// One direction of a device, in its own format.
struct Port {
    host: Arc<Host>,
    device: cpal::Device,
    config: SupportedStreamConfig,
    is_input: bool,
    /// For messages.
    label: String,
}

fn name(device: &cpal::Device) -> String {
    device.id().map(|id| id.id().to_owned()).unwrap_or_default()
}

fn description(device: &cpal::Device) -> String {
    device.description().map(|description| description.name().to_owned()).unwrap_or_default()
}

fn default_device(host: &Host, is_input: bool) -> Option<cpal::Device> {
    let device = if is_input { host.default_input_device() } else { host.default_output_device() };
    device.filter(|device| !name(device).starts_with(DUMMY_SINK))
}

fn supports(device: &cpal::Device, is_input: bool) -> bool {
    if is_input { device.supports_input() } else { device.supports_output() }
}

/// The device's own rate and channels, in one of [`FORMATS`]. On ALSA this opens the device, and so fails if it is busy.
fn default_config(device: &cpal::Device, is_input: bool) -> Result<SupportedStreamConfig, cpal::Error> {
    let own = if is_input { device.default_input_config() } else { device.default_output_config() }?;
    if FORMATS.contains(&own.sample_format()) {
        return Ok(own);
    }
    let ranges: Vec<_> = if is_input {
        device.supported_input_configs()?.collect()
    } else {
        device.supported_output_configs()?.collect()
    };
    let configs = ranges.into_iter().filter_map(|range| range.try_with_sample_rate(own.sample_rate()));
    let usable =
        configs.filter(|config| config.channels() == own.channels() && FORMATS.contains(&config.sample_format()));
    usable.max_by_key(|config| config.sample_format().sample_size()).ok_or_else(|| {
        let reason = format!("the sample format {} is not supported; use its plughw: device", own.sample_format());
        cpal::Error::with_message(ErrorKind::UnsupportedConfig, reason)
    })
}

impl Port {
    fn find(
        host: Arc<Host>,
        wanted: &str,
        is_input: bool,
        highest_channel: Option<NonZeroU16>,
    ) -> Result<Self, String> {
        let direction = if is_input { "input" } else { "output" };
        let (label, device) = if wanted.is_empty() {
            (format!("the default {direction}"), default_device(&host, is_input))
        } else {
            let mut devices = host.devices().map_err(|error| format!("cannot list the audio devices: {error}"))?;
            let is_named = |device: &cpal::Device| name(device) == wanted || description(device) == wanted;
            (
                format!("the {direction} {wanted:?}"),
                devices.find(|device| is_named(device) && supports(device, is_input)),
            )
        };
        let system = host.id().name();
        let device = device.ok_or_else(|| format!("{system} does not have {label}; see --list-devices"))?;
        let config = default_config(&device, is_input).map_err(|error| format!("cannot open {label}: {error}"))?;
        if !Sound::RATES.contains(&config.sample_rate()) {
            return Err(format!("{label} runs at {} Hz, the range is {:?}", config.sample_rate(), Sound::RATES));
        }
        if let Some(channel) = highest_channel.filter(|channel| channel.get() > config.channels()) {
            return Err(format!("{direction}_channel is {channel}, but {label} has {} channels", config.channels()));
        }
        Ok(Self { host, device, config, is_input, label })
    }

    fn start(&self, session: &Arc<Session>) -> Result<Stream, String> {
        let stream = match self.config.sample_format() {
            SampleFormat::I16 => self.build::<i16>(session),
            SampleFormat::I32 => self.build::<i32>(session),
            _ => self.build::<f32>(session),
        };
        let started = stream.and_then(|stream| stream.play().map(|()| stream));
        started.map_err(|error| format!("cannot open {}: {error}", self.label))
    }

    fn build<T: SizedSample + FromSample<f32>>(&self, session: &Arc<Session>) -> Result<Stream, cpal::Error>
    where
        f32: FromSample<T>,
    {
        // Two periods are queued.
        let period = Duration::from_millis(session.wiring.buffer_ms / 2);
        let period = if self.is_input { period.max(INPUT_PERIOD_MIN) } else { period };
        let mut frame_count = sample_count(period, self.config.sample_rate()) as u32;
        if let SupportedBufferSize::Range { min, max } = *self.config.buffer_size() {
            frame_count = frame_count.min(max).max(min);
        }
        let config = StreamConfig { buffer_size: BufferSize::Fixed(frame_count), ..self.config.config() };
        let channels = usize::from(config.channels);
        let session = session.clone();
        let failing = session.clone();
        let label = self.label.clone();
        let on_error = move |error: cpal::Error| match error.kind() {
            ErrorKind::RealtimeDenied => {}
            ErrorKind::Xrun => failing.note_xrun(),
            _ => failing.fail(format!("{label}: {error}")),
        };
        if self.is_input {
            let record = move |buffer: &[T], _: &_| session.record::<T>(buffer, channels);
            self.device.build_input_stream(config, record, on_error, Some(START_TIMEOUT))
        } else {
            let fill = move |buffer: &mut [T], _: &_| session.fill(buffer, channels);
            self.device.build_output_stream(config, fill, on_error, Some(START_TIMEOUT))
        }
    }
}

pub(crate) fn list() -> Result<Vec<DeviceInfo>, DeviceError> {
    let host = cpal::default_host();
    let unlisted = |error| DeviceError::NotStarted(format!("cannot list the audio devices: {error}"));
    let devices: Vec<_> = host.devices().map_err(unlisted)?.collect();
    let mut list = Vec::new();
    for is_input in [false, true] {
        let default = default_device(&host, is_input).as_ref().map(name);
        list.extend(devices.iter().filter(|device| supports(device, is_input)).map(|device| {
            let format = default_config(device, is_input).map_or_else(
                |error| error.to_string(),
                |config| format!("{} Hz, {} ch, {}", config.sample_rate(), config.channels(), config.sample_format()),
            );
            let name = name(device);
            let description = description(device);
            DeviceInfo { is_default: default.as_ref() == Some(&name), name, description, is_input, format }
        }));
    }
    Ok(list)
}
