//! zstd. Uses the C library with the feature `zstd`. Otherwise uses a Rust implementation, which builds faster but is
//! slower and compresses less.
//!
//! `decompress` returns `None` if the input is corrupt or expands to more than `size` bytes.

#[cfg(feature = "zstd")]
pub(crate) use in_c::{compress, decompress};
#[cfg(not(feature = "zstd"))]
pub(crate) use in_rust::{compress, decompress};

#[cfg(feature = "zstd")]
mod in_c {
    use std::cell::Cell;

    use zstd::bulk::{Compressor, Decompressor};

    const LEVEL: i32 = 1;

    // Setting up a context can take longer than a small batch does.
    thread_local! {
        static COMPRESSOR: Cell<Option<Compressor<'static>>> = const { Cell::new(None) };
        static DECOMPRESSOR: Cell<Option<Decompressor<'static>>> = const { Cell::new(None) };
    }

    // In-memory compression fails only if allocation does.
    pub(crate) fn compress(plain: &[u8]) -> Option<Vec<u8>> {
        let mut context = COMPRESSOR.take().or_else(|| Compressor::new(LEVEL).ok())?;
        let packed = context.compress(plain).ok()?;
        COMPRESSOR.set(Some(context));
        Some(packed)
    }

    pub(crate) fn decompress(packed: &[u8], size: usize) -> Option<Vec<u8>> {
        let mut context = DECOMPRESSOR.take().or_else(|| Decompressor::new().ok())?;
        let plain = context.decompress(packed, size).ok()?;
        DECOMPRESSOR.set(Some(context));
        Some(plain)
    }
}

#[cfg(any(test, not(feature = "zstd")))]
mod in_rust {
    use ruzstd::{decoding::FrameDecoder, encoding};

    pub(crate) fn compress(plain: &[u8]) -> Option<Vec<u8>> {
        Some(encoding::compress_to_vec(plain, encoding::CompressionLevel::Fastest))
    }

    pub(crate) fn decompress(packed: &[u8], size: usize) -> Option<Vec<u8>> {
        let mut plain = vec![0; size];
        let written = FrameDecoder::new().decode_all(packed, &mut plain).ok()?;
        plain.truncate(written);
        Some(plain)
    }
}

#[cfg(all(test, feature = "zstd"))]
mod tests {
    use super::*;

    #[test]
    fn libraries_decompress_each_others_output() {
        let mut state = 7_u32;
        let noise = std::iter::repeat_with(|| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        });
        let plains = [Vec::new(), b"a".to_vec(), b"order 17 ".repeat(100_000), noise.take(300_000).collect()];
        for plain in &plains {
            let size = plain.len();
            assert!(in_rust::decompress(&in_c::compress(plain).unwrap(), size).as_ref() == Some(plain), "{size}");
            assert!(in_c::decompress(&in_rust::compress(plain).unwrap(), size).as_ref() == Some(plain), "{size}");
        }
    }

    #[test]
    fn both_libraries_reject_corrupt_or_oversized_input() {
        let packed = in_c::compress(&b"order 17 ".repeat(1_000)).unwrap();
        for decompress in [in_c::decompress, in_rust::decompress] {
            assert!(decompress(&packed, 9_000).is_some());
            assert_eq!(decompress(&packed, 8_999), None);
            assert_eq!(decompress(&packed[..packed.len() - 3], 9_000), None);
            assert_eq!(decompress(b"no frame at all", 9_000), None);
        }
    }
}
