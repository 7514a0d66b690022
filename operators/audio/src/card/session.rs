//! The state that one exchange shares with the callbacks of its streams.

use std::{
    num::NonZeroU16,
    ops::Range,
    time::{Duration, Instant},
};

use antidote::Mutex;
use cpal::{FromSample, SizedSample};

use super::{
    START_TIMEOUT, ShouldStop,
    claim::Claim,
    timeline::{FOLLOW_UP_SECONDS, Timeline},
};
use crate::{
    DeviceError, Flag, Recording, Sound, Wiring,
    device::{STOP_INTERVAL, Sink, stopped_before_start},
    recording::CLIPPING_LEVEL,
    sound::sample_count,
};

const STALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Pulse,
    /// Plays zeros, to confirm that earlier pulses have ended.
    Silence,
}

/// One exchange.
pub(super) struct Session {
    pub(super) purpose: Purpose,
    pub(super) wiring: Wiring,
    should_stop: ShouldStop,
    start: Instant,
    state: Mutex<State>,
}

/// The samples of one of [`Wiring::input_channels`].
struct Track {
    samples: Vec<f32>,
    is_clipped: bool,
}

#[derive(Default)]
struct State {
    /// At the rate of the output.
    play: Option<Sound>,
    played_count: usize,
    rate: u32,
    tracks: Vec<Track>,
    capture_count: usize,
    input: Timeline,
    output: Timeline,
    /// Whether the sound system reports underruns and overruns. If not, the timelines are searched for gaps.
    reports_xruns: bool,
    has_xrun: bool,
    /// Both streams were started.
    is_open: bool,
    /// The input has delivered samples since then, so it cannot miss the start of the playback.
    is_listening: bool,
    /// Playback and recording have begun.
    has_started: bool,
    claim: Option<Claim>,
    /// Once set, the output is silent.
    end: Option<Result<(), DeviceError>>,
}

impl State {
    fn capture_seconds(&self) -> f64 {
        self.capture_count as f64 / f64::from(self.rate)
    }

    fn take_recordings(&mut self) -> Vec<Recording> {
        let play_seconds = self.play.as_ref().map_or(0.0, |play| play.duration().as_secs_f64());
        let is_behind = || self.input.has_gap(self.capture_seconds()) || self.output.has_gap(play_seconds);
        let has_gap = self.has_xrun || (!self.reports_xruns && is_behind());
        let is_overdriven = self.play.iter().flat_map(|play| &play.samples).any(|sample| sample.abs() > 1.0);
        let recording = |Track { samples, is_clipped }| {
            let flags = [has_gap.then_some(Flag::Gap), (is_clipped || is_overdriven).then_some(Flag::Clipping)];
            Recording { sound: Sound { rate: self.rate, samples }, flags: flags.into_iter().flatten().collect() }
        };
        self.tracks.drain(..).map(recording).collect()
    }

    fn fail(&mut self, reason: String) {
        let error = if self.has_started { DeviceError::Failed(reason) } else { DeviceError::NotStarted(reason) };
        self.end.get_or_insert(Err(error));
    }

    fn interrupt(&mut self) {
        let error = if self.has_started { DeviceError::Interrupted } else { stopped_before_start() };
        self.end.get_or_insert(Err(error));
    }
}

impl Session {
    pub(super) fn new(purpose: Purpose, wiring: Wiring, should_stop: ShouldStop) -> Self {
        Self { purpose, wiring, should_stop, start: Instant::now(), state: Mutex::default() }
    }

    /// Call it before the streams start. `play` has the rate of the output, and `rate` is that of the input.
    pub(super) fn prepare(&self, play: Option<Sound>, rate: u32, length: Duration, reports_xruns: bool) {
        let state = &mut *self.state.lock();
        let count = sample_count(length, rate);
        (state.play, state.rate, state.capture_count, state.reports_xruns) = (play, rate, count, reports_xruns);
        let track = |_| Track { samples: Vec::with_capacity(count), is_clipped: false };
        state.tracks = self.wiring.input_channels.iter().map(track).collect();
    }

    /// Keeps `claim` until [`Self::release_claim`], unless the exchange has already ended.
    pub(super) fn keep_claim(&self, claim: Claim) {
        let state = &mut *self.state.lock();
        state.claim = state.end.is_none().then_some(claim);
    }

    pub(super) fn release_claim(&self) {
        self.state.lock().claim = None;
    }

    pub(super) fn set_open(&self) {
        self.state.lock().is_open = true;
    }

    /// Notes an underrun or overrun.
    pub(super) fn note_xrun(&self) {
        let state = &mut *self.state.lock();
        state.has_xrun |= state.has_started && state.end.is_none();
    }

    pub(super) fn fail(&self, reason: String) {
        self.state.lock().fail(reason);
    }

    /// Waits for the end of the exchange.
    pub(super) fn watch(&self, sink: Sink<'_>) -> Result<Vec<Recording>, DeviceError> {
        let mut shown_count = 0;
        let mut deadline = Instant::now() + START_TIMEOUT;
        loop {
            std::thread::sleep(STOP_INTERVAL);
            let mut state = self.state.lock();
            if let Some(track) = state.tracks.first().filter(|track| track.samples.len() > shown_count) {
                sink(state.rate, &track.samples[shown_count..]);
                (shown_count, deadline) = (track.samples.len(), Instant::now() + STALL_TIMEOUT);
            }
            if (self.should_stop)() {
                state.interrupt();
            } else if Instant::now() > deadline {
                state.fail("the audio device delivers no samples".to_owned());
            }
            if let Some(end) = state.end.clone() {
                return end.map(|()| state.take_recordings());
            }
        }
    }

    /// The output callback. It checks for a stop itself, so a process that wakes from a freeze fills no more periods.
    pub(super) fn fill<T: SizedSample + FromSample<f32>>(&self, buffer: &mut [T], channels: usize) {
        buffer.fill(T::EQUILIBRIUM);
        let state = &mut *self.state.lock();
        if (self.should_stop)() {
            state.interrupt();
        }
        let Some(play) = state.play.as_ref().filter(|_| state.is_listening && state.end.is_none()) else { return };
        state.has_started = true;
        state.output.push(self.start.elapsed().as_secs_f64(), (buffer.len() / channels) as f64 / f64::from(play.rate));
        for (frame, sample) in buffer.chunks_exact_mut(channels).zip(&play.samples[state.played_count..]) {
            frame[select(self.wiring.output_channel, channels)].fill(T::from_sample(sample.clamp(-1.0, 1.0)));
            state.played_count += 1;
        }
    }

    /// The input callback.
    pub(super) fn record<T: SizedSample>(&self, buffer: &[T], channels: usize)
    where
        f32: FromSample<T>,
    {
        let state = &mut *self.state.lock();
        state.is_listening = state.is_open;
        if state.end.is_some() {
            return;
        }
        state.has_started |= state.is_listening && state.play.is_none();
        if !state.has_started {
            return;
        }
        state.input.push(self.start.elapsed().as_secs_f64(), (buffer.len() / channels) as f64 / f64::from(state.rate));
        for (track, &channel) in state.tracks.iter_mut().zip(&self.wiring.input_channels) {
            for frame in buffer.chunks_exact(channels).take(state.capture_count - track.samples.len()) {
                let selected = &frame[select(channel, channels)];
                let values = selected.iter().map(|&sample| sample.to_sample::<f32>());
                track.is_clipped |= values.clone().any(|value| value.abs() >= CLIPPING_LEVEL);
                track.samples.push(values.sum::<f32>() / selected.len() as f32);
            }
        }
        if state.input.position() < state.capture_seconds() + FOLLOW_UP_SECONDS {
            return;
        }
        if state.play.as_ref().is_some_and(|play| state.played_count < play.samples.len()) {
            state.fail("the output stalled before the end of the sound".to_owned());
        }
        state.end.get_or_insert(Ok(()));
    }
}

/// The positions of `channel`, or else of all channels, in a frame of `count` samples.
fn select(channel: Option<NonZeroU16>, count: usize) -> Range<usize> {
    channel.map_or(0..count, |channel| usize::from(channel.get()) - 1..usize::from(channel.get()))
}
