//! Checksum, error correction, interleaving and scrambling.
//!
//! ```text
//!   | payload size: u16 LE | payload | zeros | CRC-32 of all that precedes it: u32 LE |
//! ```
//!
//! This message is cut into Reed-Solomon blocks of nearly equal size. Of `n` blocks, block `b` occupies the coded bytes
//! `b`, `b + n`, `b + 2n` and so on, so that all blocks share a burst of errors. Scrambling keeps regular payloads from
//! adding up to peaks that clip.

use reed_solomon::{Decoder, Encoder};

use super::{Decoded, pseudo_random_bytes};

const BLOCK_SIZE_MAX: usize = 255;
const HEADER_SIZE: usize = size_of::<u16>();
const CHECKSUM_SIZE: usize = size_of::<u32>();

/// The largest payload that fits in `coded_size` bytes, if any does.
pub(super) fn capacity(coded_size: usize, parity_size: usize) -> Option<usize> {
    let block_count = coded_size.div_ceil(BLOCK_SIZE_MAX);
    coded_size.checked_sub(block_count * parity_size + HEADER_SIZE + CHECKSUM_SIZE)
}

/// For each block, the positions of its bytes.
fn blocks(coded_size: usize) -> impl Iterator<Item = impl ExactSizeIterator<Item = usize>> {
    let count = coded_size.div_ceil(BLOCK_SIZE_MAX);
    (0..count).map(move |block| (block..coded_size).step_by(count))
}

/// Its own inverse.
fn scramble(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().zip(pseudo_random_bytes()).map(|(byte, mask)| byte ^ mask).collect()
}

/// Returns `coded_size` bytes, which must have the [`capacity`] for `payload`.
pub(super) fn encode(payload: &[u8], coded_size: usize, parity_size: usize) -> Vec<u8> {
    let capacity = capacity(coded_size, parity_size).filter(|capacity| *capacity >= payload.len());
    let mut message = [&(payload.len() as u16).to_le_bytes(), payload].concat();
    message.resize(HEADER_SIZE + capacity.expect("the caller chose a size that fits"), 0);
    message.extend(crc32fast::hash(&message).to_le_bytes());

    let encoder = Encoder::new(parity_size);
    let mut rest = &message[..];
    let mut coded = vec![0; coded_size];
    for positions in blocks(coded_size) {
        let data;
        (data, rest) = rest.split_at(positions.len() - parity_size);
        for (position, byte) in positions.zip(encoder.encode(data).iter()) {
            coded[position] = *byte;
        }
    }
    scramble(&coded)
}

/// `None` if a block has too many errors, or the checksum is wrong.
pub(super) fn decode(coded: &[u8], parity_size: usize) -> Option<Decoded> {
    capacity(coded.len(), parity_size)?;
    let coded = scramble(coded);
    let decoder = Decoder::new(parity_size);
    let mut message = Vec::new();
    let mut corrected_count = 0;
    for positions in blocks(coded.len()) {
        let block: Vec<u8> = positions.map(|position| coded[position]).collect();
        let (block, count) = decoder.correct_err_count(&block, None).ok()?;
        message.extend_from_slice(block.data());
        corrected_count += count;
    }
    let (content, checksum) = message.split_last_chunk()?;
    let (size, padded) = content.split_first_chunk()?;
    let payload = padded.get(..usize::from(u16::from_le_bytes(*size)))?.to_vec();
    (crc32fast::hash(content) == u32::from_le_bytes(*checksum)).then_some(Decoded { payload, corrected_count })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_corrected_up_to_half_the_parity_of_all_blocks() {
        let payload = [7; 512];
        for (burst_size, is_corrected) in [(0, true), (3 * 32, true), (3 * 32 + 1, false)] {
            let mut coded = encode(&payload, 760, 64);
            coded[100..100 + burst_size].iter_mut().for_each(|byte| *byte ^= 0x5a);
            let expected = Decoded { payload: payload.to_vec(), corrected_count: burst_size };
            assert_eq!(decode(&coded, 64), is_corrected.then_some(expected));
        }
    }

    #[test]
    fn the_checksum_rejects_valid_blocks_from_two_frames() {
        let mut mixed = encode(&[1; 300], 400, 32);
        let other = encode(&[2; 300], 400, 32);
        blocks(400).next().unwrap().for_each(|position| mixed[position] = other[position]);
        assert_eq!(decode(&mixed, 32), None);
    }

    #[test]
    fn random_bytes_never_decode() {
        let mut random = pseudo_random_bytes().skip(1);
        for (step, parity_size) in [(40, 32), (160, 64), (160, 128)] {
            for count in (0..200).map(|round| round % 6) {
                let coded: Vec<u8> = random.by_ref().take(count * step).collect();
                assert_eq!(decode(&coded, parity_size), None);
            }
        }
    }
}
