//! WAV files. Reading does not use `hound`, which rejects 64-bit floats and streamed files, and does not name the
//! encodings that it lacks.

use std::io::Cursor;

use crate::Sound;

const PCM: u16 = 1;
const FLOAT: u16 = 3;
const EXTENSIBLE: u16 = 0xfffe;
/// A program that writes to a pipe cannot know the size, and states 0 or at least this.
const STREAMED_SIZE_MIN: usize = 0x7fff_0000;
/// Far above full scale, and far below what would overflow in a convolution.
const MAGNITUDE_MAX: f64 = 1e6;

/// Why bytes cannot be read as a sound.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum WavError {
    /// No bytes, or no samples.
    #[error("the WAV file is empty")]
    Empty,
    /// An unknown kind of file.
    #[error("not a WAV file: it does not start with a RIFF/WAVE header")]
    NotWav,
    /// A known container or encoding.
    #[error("{0} is not supported; convert it to a PCM or float WAV file (sox INPUT -e signed -b 16 OUTPUT.wav)")]
    Unsupported(String),
    /// The file is shorter than its header says.
    #[error("the WAV file is truncated: it has {size} bytes and needs at least {needed}")]
    Truncated {
        /// Bytes in the file.
        size: usize,
        /// Where the incomplete chunk ends.
        needed: usize,
    },
    /// The header contradicts itself.
    #[error("the WAV header is invalid: {0}")]
    Header(&'static str),
    /// The sample rate is outside [`Sound::RATES`].
    #[error("the WAV sample rate is {0} Hz, the range is {min} to {max} Hz", min = Sound::RATES.start(), max = Sound::RATES.end())]
    Rate(u32),
    /// A float sample is NaN, infinite or absurdly large.
    #[error("WAV sample {index} is {value:e}; samples must be finite and within ±{MAGNITUDE_MAX:e} (full scale is 1)")]
    Sample {
        /// The frame, from 0.
        index: usize,
        /// Its value.
        value: f64,
    },
}

impl Sound {
    /// Reads PCM of 8 to 32 bits, or floats of 32 or 64 bits. Channels are averaged.
    ///
    /// # Errors
    /// Any other format, which is named if it is known, and empty or damaged files.
    pub fn from_wav(file: &[u8]) -> Result<Self, WavError> {
        check_container(file)?;
        let (format, data) = chunks(file)?;
        let Format { rate, channels, sample_size, decode } = Format::parse(format)?;
        let mix = |(index, frame): (usize, &[u8])| {
            // -0.0 is the identity of addition, which keeps a mono file's bits.
            frame.chunks_exact(sample_size).map(decode).try_fold(-0.0, |sum, value| {
                if value.abs() <= MAGNITUDE_MAX { Ok(sum + value) } else { Err(WavError::Sample { index, value }) }
            })
        };
        let sums = data.chunks_exact(channels * sample_size).enumerate().map(mix);
        let samples: Vec<f32> = sums.map(|sum| Ok((sum? / channels as f64) as f32)).collect::<Result<_, _>>()?;
        if samples.is_empty() { Err(WavError::Empty) } else { Ok(Self { rate, samples }) }
    }

    /// A mono WAV file of 32-bit floats, which loses nothing.
    #[must_use]
    pub fn to_wav(&self) -> Vec<u8> {
        let sample_format = hound::SampleFormat::Float;
        let spec = hound::WavSpec { channels: 1, sample_rate: self.rate, bits_per_sample: 32, sample_format };
        let mut file = Cursor::new(Vec::with_capacity(self.samples.len() * 4 + 68));
        let written = hound::WavWriter::new(&mut file, spec).and_then(|mut writer| {
            self.samples.iter().try_for_each(|&sample| writer.write_sample(sample))?;
            writer.finalize()
        });
        written.expect("hound supports this format, and writing to memory cannot fail");
        file.into_inner()
    }
}

fn check_container(file: &[u8]) -> Result<(), WavError> {
    let has = |offset: usize, magic: &[u8]| file.get(offset..).is_some_and(|rest| rest.starts_with(magic));
    let name = match file {
        [] => return Err(WavError::Empty),
        _ if has(0, b"RIFF") && (has(8, b"WAVE") || file.len() < 12) => return Ok(()),
        _ if has(0, b"RIFX") => "RIFX (big-endian WAV)",
        _ if has(0, b"RF64") || has(0, b"BW64") => "RF64",
        _ if has(0, b"riff") => "Wave64",
        _ if has(0, b"fLaC") => "FLAC",
        _ if has(0, b"OggS") => "Ogg",
        _ if has(0, b"FORM") => "AIFF",
        _ if has(0, b"caff") => "CAF",
        _ if has(0, b".snd") => "Sun AU",
        _ if has(0, b"\x1a\x45\xdf\xa3") => "WebM or Matroska",
        _ if has(4, b"ftyp") => "MP4 or M4A",
        [0xff, 0xf1 | 0xf9, ..] => "AAC",
        [b'I', b'D', b'3', ..] | [0xff, 0xe2 | 0xe3 | 0xf2 | 0xf3 | 0xfa | 0xfb, ..] => "MP3",
        _ => return Err(WavError::NotWav),
    };
    Err(WavError::Unsupported(name.to_owned()))
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes([bytes[offset], bytes[offset + 1]])
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from(u16_at(bytes, offset)) | u32::from(u16_at(bytes, offset + 2)) << 16
}

/// The contents of the `fmt ` and `data` chunks.
fn chunks(file: &[u8]) -> Result<(&[u8], &[u8]), WavError> {
    let slice = |start: usize, size: usize| {
        let needed = start.saturating_add(size);
        file.get(start..needed).ok_or(WavError::Truncated { size: file.len(), needed })
    };
    let mut offset = 12;
    let mut format = None;
    loop {
        let header = slice(offset, 8)?;
        let start = offset + 8;
        let size = u32_at(header, 4) as usize;
        if header.starts_with(b"data") {
            let is_finalized = (u32_at(file, 4) as usize).saturating_add(8) == file.len();
            let is_streamed = size >= STREAMED_SIZE_MIN || (size == 0 && !is_finalized);
            let data = if is_streamed { &file[start..] } else { slice(start, size)? };
            return Ok((format.ok_or(WavError::Header("no fmt chunk precedes the data"))?, data));
        }
        let content = slice(start, size)?;
        if header.starts_with(b"fmt ") {
            format = Some(content);
        }
        offset = start + size.next_multiple_of(2);
    }
}

struct Format {
    rate: u32,
    channels: usize,
    sample_size: usize,
    decode: fn(&[u8]) -> f64,
}

impl Format {
    /// ```text
    /// 0 tag   2 channels   4 rate   8 bytes per second   12 frame size   14 bits   ...   24 tag, if extensible
    /// ```
    fn parse(chunk: &[u8]) -> Result<Self, WavError> {
        let tag = match chunk.len() {
            16.. if u16_at(chunk, 0) != EXTENSIBLE => u16_at(chunk, 0),
            40.. => u16_at(chunk, 24),
            _ => return Err(WavError::Header("the fmt chunk is too short")),
        };
        let channels = usize::from(u16_at(chunk, 2));
        let rate = u32_at(chunk, 4);
        let bits = u16_at(chunk, 14);
        let sample_size = usize::from(bits.div_ceil(8));
        let decode: fn(&[u8]) -> f64 = match (tag, sample_size) {
            (PCM, 1) => |bytes| (f64::from(bytes[0]) - 128.0) / 128.0,
            (PCM, 2..=4) => |bytes| {
                let left_aligned = bytes.iter().fold(0, |word, &byte| word >> 8 | u32::from(byte) << 24);
                f64::from(left_aligned.cast_signed()) / 2_147_483_648.0
            },
            (FLOAT, 4) => |bytes| f64::from(f32::from_bits(u32_at(bytes, 0))),
            (FLOAT, 8) => |bytes| f64::from_bits(u64::from(u32_at(bytes, 0)) | u64::from(u32_at(bytes, 4)) << 32),
            _ => return Err(WavError::Unsupported(format!("the WAV encoding {}", encoding_name(tag, bits)))),
        };
        if channels == 0 {
            return Err(WavError::Header("it has 0 channels"));
        }
        if usize::from(u16_at(chunk, 12)) != channels * sample_size {
            return Err(WavError::Header("the frame size does not match the channels and bits"));
        }
        if !Sound::RATES.contains(&rate) {
            return Err(WavError::Rate(rate));
        }
        Ok(Self { rate, channels, sample_size, decode })
    }
}

fn encoding_name(tag: u16, bits: u16) -> String {
    match tag {
        PCM => format!("{bits}-bit PCM"),
        FLOAT => format!("{bits}-bit float"),
        0x02 => "Microsoft ADPCM".to_owned(),
        0x06 => "A-law".to_owned(),
        0x07 => "mu-law".to_owned(),
        0x11 => "IMA ADPCM".to_owned(),
        0x31 => "GSM 6.10".to_owned(),
        0x50 | 0x55 => "MP3".to_owned(),
        _ => format!("{tag:#06x}"),
    }
}
