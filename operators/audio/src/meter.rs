//! Level and spectrum of a capture, on stderr.
//!
//! A terminal gets a bar graph that moves at the speed of the sound, also after an instant simulation. A file or pipe gets
//! only the line that sums up each capture. Drawing has its own thread, so that a blocked terminal cannot delay a stop.

use std::{
    f32::consts::PI,
    io::{IsTerminal, Write},
    sync::mpsc::{self, Receiver, Sender, SyncSender, TryRecvError},
    time::{Duration, Instant},
};

use rustfft::num_complex::Complex32;

use crate::{
    Sound,
    convolve::transforms,
    sound::{energy, sample_count},
};

const FRAME_INTERVAL: Duration = Duration::from_millis(50);
const WINDOW: usize = 2048;
/// Six bands per octave, from 62.5 Hz to 16 kHz.
const BANDS: usize = 48;
const AXIS: &str = "63 Hz       250         1k          4k       16k";
const ROWS: usize = 8;
const FLOOR_DB: f32 = -80.0;
const BLOCKS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The drawing thread. It ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Meter(SyncSender<Receiver<Sound>>);

/// Takes the samples of one capture. The default discards them.
#[derive(Default)]
pub(crate) struct Feed(Option<Sender<Sound>>);

impl Feed {
    pub(crate) fn push(&self, rate: u32, samples: &[f32]) {
        if let Some(sender) = &self.0 {
            drop(sender.send(Sound { rate, samples: samples.to_vec() }));
        }
    }
}

impl Meter {
    pub(crate) fn start() -> Self {
        let (sender, captures) = mpsc::sync_channel(4);
        let is_terminal = std::io::stderr().is_terminal() && std::env::var("TERM").is_ok_and(|name| name != "dumb");
        std::thread::spawn(move || {
            let mut captures = Captures { receiver: captures, next: None };
            while let Some(parts) = captures.next.take().or_else(|| captures.receiver.recv().ok()) {
                let Ok(mut sound) = parts.recv() else { continue };
                if is_terminal {
                    animate(&mut sound, &parts, &mut captures);
                }
                sound.samples.extend(parts.iter().flat_map(|part| part.samples));
                print(&summary(&sound));
            }
        });
        Self(sender)
    }

    /// Starts a capture. It is not shown if the display is too far behind.
    pub(crate) fn feed(&self) -> Feed {
        let (sender, parts) = mpsc::channel();
        Feed(self.0.try_send(parts).is_ok().then_some(sender))
    }
}

struct Captures {
    receiver: Receiver<Receiver<Sound>>,
    next: Option<Receiver<Sound>>,
}

fn print(text: &str) {
    drop(std::io::stderr().write_all(text.as_bytes()));
}

/// Draws `sound` while `parts` extend it, until it ends or the next capture starts.
fn animate(sound: &mut Sound, parts: &Receiver<Sound>, captures: &mut Captures) {
    let start = Instant::now();
    while captures.next.is_none() {
        let is_complete = loop {
            match parts.try_recv() {
                Ok(part) => sound.samples.extend(part.samples),
                Err(error) => break error == TryRecvError::Disconnected,
            }
        };
        let end = sample_count(start.elapsed(), sound.rate).min(sound.samples.len());
        if is_complete && end == sound.samples.len() {
            break;
        }
        let graph = graph(&sound.samples[end.saturating_sub(WINDOW)..end], sound.rate, start.elapsed());
        // Long lines are clipped. The cursor returns to an empty line above the graph, where a log line can appear.
        print(&format!("\x1b[?7l\x1b[J\n{graph}\r\x1b[{}A\x1b[?7h", graph.lines().count()));
        std::thread::sleep(FRAME_INTERVAL);
        captures.next = captures.receiver.try_recv().ok();
    }
    print("\x1b[J");
}

fn graph(samples: &[f32], rate: u32, time: Duration) -> String {
    let level = level_db(samples);
    let bands = spectrum_db(samples, rate);
    let mut text = String::new();
    for row in (0..ROWS).rev() {
        let bars: String = bands.iter().map(|&band| block(height(band) * ROWS as f32 - row as f32)).collect();
        text += &format!("{:4.0} dB │{bars}\n", FLOOR_DB - FLOOR_DB * (row + 1) as f32 / ROWS as f32);
    }
    let bar = "█".repeat((height(level) * BANDS as f32) as usize);
    text + &format!("{:9}{AXIS}\n  level │{bar:BANDS$}│{level:4.0} dB {:5.1} s", "", time.as_secs_f32())
}

fn summary(sound: &Sound) -> String {
    let bars: String = spectrum_db(&sound.samples, sound.rate).iter().map(|&band| block(height(band))).collect();
    let clipped = if sound.samples.iter().any(|sample| sample.abs() >= 0.999) { " clipped" } else { "" };
    let seconds = sound.duration().as_secs_f32();
    let level = level_db(&sound.samples);
    format!("{seconds:5.1} s {level:4.0} dB  63 Hz │{bars}│ 16 kHz{clipped}\n")
}

/// From 0 at the floor to 1 at full scale.
fn height(decibels: f32) -> f32 {
    (1.0 - decibels / FLOOR_DB).clamp(0.0, 1.0)
}

fn block(fill: f32) -> char {
    BLOCKS[(fill.clamp(0.0, 1.0) * 8.0).round() as usize]
}

fn decibels(power: f32) -> f32 {
    (10.0 * power.log10()).max(-120.0)
}

fn level_db(samples: &[f32]) -> f32 {
    decibels(energy(samples) as f32 / samples.len().max(1) as f32)
}

/// The power in each band, averaged over Hann windows.
fn spectrum_db(samples: &[f32], rate: u32) -> [f32; BANDS] {
    let mut powers = [0.0; WINDOW / 2];
    let scale = 16.0 / 3.0 / (WINDOW * WINDOW) as f32 / samples.len().div_ceil(WINDOW) as f32;
    for chunk in samples.chunks(WINDOW) {
        let mut buffer = [Complex32::ZERO; WINDOW];
        for (index, sample) in chunk.iter().enumerate() {
            buffer[index].re = sample * (PI * index as f32 / WINDOW as f32).sin().powi(2);
        }
        transforms(WINDOW)[0].process(&mut buffer);
        powers.iter_mut().zip(buffer).for_each(|(power, value)| *power += value.norm_sqr() * scale);
    }
    let bin = |band: usize| (62.5 * (band as f32 / 6.0).exp2() * WINDOW as f32 / rate as f32).round() as usize;
    std::array::from_fn(|band| decibels(powers.iter().skip(bin(band)).take((bin(band + 1) - bin(band)).max(1)).sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tone_appears_in_its_band_at_its_level() {
        let tone: Vec<f32> = (0..8192).map(|index| 0.1 * (2.0 * PI * 4200.0 * index as f32 / 48e3).sin()).collect();
        let bands = spectrum_db(&tone, 48_000);
        let band = AXIS.find("4k").unwrap();
        assert!((level_db(&tone) + 23.0).abs() < 0.1 && (bands[band] + 23.0).abs() < 0.1, "{bands:?}");
        assert!(bands[band - 2] < FLOOR_DB && bands[band + 2] < FLOOR_DB, "{bands:?}");
    }
}
