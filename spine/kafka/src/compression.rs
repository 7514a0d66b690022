//! Decompresses the records of a Kafka batch, up to the size limit of a native one.

use std::io::{self, Read};

use arqon_proto::{Compression, limits::BATCH_SIZE_MAX};
use bytes::Bytes;

use crate::{Code, Refusal};

/// Starts the block format of the Java library, and is followed by two version numbers. librdkafka sends one raw block.
const SNAPPY_JAVA_MAGIC: &[u8] = b"\x82SNAPPY\0";

/// Returns the records, and the native codec that is closest to `codec`.
pub(crate) fn decompress(codec: i16, packed: Bytes) -> Result<(Bytes, Compression), Refusal> {
    let (plain, native) = match codec {
        0 => return Ok((packed, Compression::None)),
        1 => (read(flate2::bufread::MultiGzDecoder::new(&packed[..])), Compression::Zstd),
        2 => (snappy(&packed), Compression::Lz4),
        3 => (read(lz4_flex::frame::FrameDecoder::new(&packed[..])), Compression::Lz4),
        // A frame may ask for a window of 128 MiB, but only the part that is written becomes resident.
        4 => (zstd::Decoder::with_buffer(&packed[..]).and_then(read), Compression::Zstd),
        _ => return Err(Code::InvalidRecord.because(format_args!("compression type {codec} is unknown"))),
    };
    match plain {
        Ok(plain) => Ok((plain.into(), native)),
        Err(cause) if cause.kind() == io::ErrorKind::FileTooLarge => Err(too_large()),
        Err(cause) => Err(Code::InvalidRecord.because(format_args!("the records do not decompress: {cause}"))),
    }
}

/// The refusal of a batch that exceeds the native limits.
#[must_use]
pub fn too_large() -> Refusal {
    let size = BATCH_SIZE_MAX >> 20;
    let count = arqon_proto::limits::BATCH_RECORD_COUNT_MAX;
    Code::MessageTooLarge
        .because(format_args!("the batch exceeds {size} MiB uncompressed or {count} records; lower batch.size"))
}

fn check_size(size: usize) -> io::Result<()> {
    if size > BATCH_SIZE_MAX { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
}

fn read(decoder: impl Read) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    check_size(decoder.take(BATCH_SIZE_MAX as u64 + 1).read_to_end(&mut plain)?)?;
    Ok(plain)
}

fn snappy(packed: &[u8]) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    let mut add = |block: &[u8]| {
        let start = plain.len();
        let size = snap::raw::decompress_len(block)?;
        check_size(start + size)?;
        plain.resize(start + size, 0);
        io::Result::Ok(snap::raw::Decoder::new().decompress(block, &mut plain[start..])?)
    };
    match packed.strip_prefix(SNAPPY_JAVA_MAGIC).and_then(|rest| rest.get(8..)) {
        None => _ = add(packed)?,
        Some(mut blocks) => {
            while let Some((size, rest)) = blocks.split_first_chunk() {
                blocks = rest;
                add(blocks.split_off(..u32::from_be_bytes(*size) as usize).ok_or(io::ErrorKind::UnexpectedEof)?)?;
            }
        }
    }
    Ok(plain)
}
