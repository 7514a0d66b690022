//! Bytes to sound and back, at 48 kHz.
//!
//! ```text
//!   | chirp | gap | reference symbol | data symbol | ... | data symbol | gap | chirp |
//! ```
//!
//! There is no header. The distance between the chirps, rounded to whole symbols, gives the size of the frame, and the
//! remainder is the skew between the two clocks.

mod coding;
mod ofdm;
mod sync;

use std::ops::Range;

use arqon_audio::Room;
use serde::{Deserialize, Serialize};

/// Samples per second of everything that the modem produces and reads.
pub const SAMPLE_RATE: u32 = 48_000;
/// The largest payload of a frame, in bytes.
pub const PAYLOAD_SIZE_MAX: usize = 4096;
const BAND_HZ: Range<usize> = 1500..9000;

/// A trade between speed and tolerance of reverberation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// A wire or a loopback device.
    Cable,
    /// A microphone close to the speaker.
    Near,
    /// A microphone that hears as much of the room as of the speaker.
    #[default]
    Room,
}

/// The parameters of a [`Profile`]. Lengths are in samples.
#[derive(Clone, Copy)]
struct Format {
    fft_length: usize,
    /// The cyclic prefix. Echoes that arrive within it do not disturb the next symbol.
    prefix_length: usize,
    bits_per_carrier: usize,
    /// Reed-Solomon parity bytes per block.
    parity_size: usize,
}

impl Profile {
    /// The simulated channel that this profile is designed for.
    #[must_use]
    pub fn channel(self) -> Room {
        match self {
            Self::Cable => Room::CABLE,
            Self::Near => Room { rt60: 0.3, direct_db: 6.0, ..Room::default() },
            Self::Room => Room { rt60: 0.3, direct_db: 0.0, ..Room::default() },
        }
    }

    fn format(self) -> Format {
        match self {
            Self::Cable => Format { fft_length: 1024, prefix_length: 480, bits_per_carrier: 2, parity_size: 32 },
            Self::Near => Format { fft_length: 4096, prefix_length: 2048, bits_per_carrier: 2, parity_size: 64 },
            Self::Room => Format { fft_length: 8192, prefix_length: 8192, bits_per_carrier: 1, parity_size: 128 },
        }
    }
}

impl Format {
    /// The FFT bins that carry data.
    fn carriers(self) -> Range<usize> {
        let bin = |hz| hz * self.fft_length / SAMPLE_RATE as usize;
        bin(BAND_HZ.start)..bin(BAND_HZ.end)
    }

    fn symbol_length(self) -> usize {
        self.prefix_length + self.fft_length
    }

    /// Coded bytes per symbol.
    fn symbol_size(self) -> usize {
        self.carriers().len() * self.bits_per_carrier / 8
    }

    /// The number of data symbols for a payload of `size` bytes.
    fn symbol_count(self, size: usize) -> usize {
        let mut count = 1;
        while coding::capacity(count * self.symbol_size(), self.parity_size).is_none_or(|capacity| capacity < size) {
            count += 1;
        }
        count
    }

    /// From the start of the first chirp to the start of the reference symbol.
    fn preamble_length(self) -> usize {
        sync::CHIRP_LENGTH + self.prefix_length
    }

    /// From the start of the first chirp to the start of the second.
    fn chirp_distance(self, symbol_count: usize) -> usize {
        self.preamble_length() + (1 + symbol_count) * self.symbol_length() + self.prefix_length
    }
}

/// A frame that is ready to be played.
#[derive(Clone, Debug)]
pub struct Transmission {
    /// The sound, within -1 to 1.
    pub samples: Vec<f32>,
    coded: Vec<u8>,
}

/// A frame that was found in a capture.
#[derive(Clone, Debug)]
pub struct Reception {
    /// Where it is in the capture, in samples.
    pub span: Range<usize>,
    /// How much faster the receiver's clock runs than the sender's, in parts per million.
    pub clock_skew_ppm: f64,
    /// `None` if there were too many errors to correct, or the checksum is wrong.
    pub decoded: Option<Decoded>,
    coded: Vec<u8>,
}

/// The content of a frame whose checksum is right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The bytes.
    pub payload: Vec<u8>,
    /// The number of bytes that Reed-Solomon decoding corrected.
    pub corrected_count: usize,
}

impl Transmission {
    /// The share of this frame's bits that are wrong in `reception` before error correction. `None` if the two frames
    /// differ in size.
    #[must_use]
    pub fn bit_error_rate(&self, reception: &Reception) -> Option<f64> {
        let wrong: u32 = self.coded.iter().zip(&reception.coded).map(|(sent, heard)| (sent ^ heard).count_ones()).sum();
        (self.coded.len() == reception.coded.len()).then(|| f64::from(wrong) / (8 * self.coded.len()) as f64)
    }
}

/// Encodes and modulates `payload`.
///
/// # Panics
/// `payload` is larger than [`PAYLOAD_SIZE_MAX`].
#[must_use]
pub fn transmit(profile: Profile, payload: &[u8]) -> Transmission {
    assert!(payload.len() <= PAYLOAD_SIZE_MAX);
    let format = profile.format();
    let coded = coding::encode(payload, format.symbol_count(payload.len()) * format.symbol_size(), format.parity_size);
    let chirp = sync::chirp();
    let gap = vec![0.0; format.prefix_length];
    let samples = [&chirp[..], &gap, &ofdm::modulate(format, &coded), &gap, &chirp].concat();
    Transmission { samples, coded }
}

/// Finds one frame in `capture` and decodes it. `None` if there is no pair of chirps at a possible distance.
#[must_use]
pub fn receive(profile: Profile, capture: &[f32]) -> Option<Reception> {
    let format = profile.format();
    let timing = sync::locate(format, capture)?;
    // Starting early leaves part of the prefix for paths that arrive before the strongest one.
    let offset = format.preamble_length() - format.prefix_length / 16;
    let symbols = timing.resample(capture, offset..offset + (1 + timing.symbol_count) * format.symbol_length());
    let coded = ofdm::demodulate(format, &symbols);
    let end = timing.start + format.chirp_distance(timing.symbol_count) + sync::CHIRP_LENGTH;
    Some(Reception {
        span: timing.start..end.min(capture.len()),
        clock_skew_ppm: (timing.clock_ratio - 1.0) * 1e6,
        decoded: coding::decode(&coded, format.parity_size),
        coded,
    })
}

/// A fixed pseudo-random sequence (xorshift32), which is part of the format.
fn pseudo_random_bytes() -> impl Iterator<Item = u8> {
    let mut state = 0x9e37_79b9_u32;
    std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        state.to_be_bytes()[0]
    })
}
