//! Decompresses worker responses.

use std::io::Read;

use flate2::read::{MultiGzDecoder, ZlibDecoder};

/// Decodes `data` as an HTTP `content-encoding` or a `grpc-encoding` says. In both, `deflate` is the zlib format.
///
/// # Errors
/// Why the job fails: the encoding is unknown, the data is damaged, or it expands to more than `size_max` bytes.
pub(crate) fn decompress(encoding: &str, data: &[u8], size_max: usize) -> Result<Vec<u8>, String> {
    let decoder: Box<dyn Read + '_> = match encoding.trim().to_ascii_lowercase().as_str() {
        "gzip" | "x-gzip" => Box::new(MultiGzDecoder::new(data)),
        "deflate" => Box::new(ZlibDecoder::new(data)),
        "identity" => Box::new(data),
        _ => {
            return Err(format!("the worker's response has the encoding {encoding:?}; gzip and deflate are supported"));
        }
    };
    let mut plain = Vec::new();
    match decoder.take(size_max as u64 + 1).read_to_end(&mut plain) {
        Err(error) => Err(format!("the worker's response is not valid {encoding}: {error}")),
        Ok(size) if size > size_max => Err(format!("the worker's response is larger than {size_max} bytes")),
        Ok(_) => Ok(plain),
    }
}

#[cfg(test)]
pub(crate) fn compress(encoding: &str, data: &[u8]) -> Vec<u8> {
    use flate2::read::{GzEncoder, ZlibEncoder};
    let mut packed = Vec::new();
    let level = flate2::Compression::fast();
    match encoding {
        "gzip" => GzEncoder::new(data, level).read_to_end(&mut packed).unwrap(),
        _ => ZlibEncoder::new(data, level).read_to_end(&mut packed).unwrap(),
    };
    packed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_limit_applies_after_decompression() {
        for encoding in ["gzip", "deflate"] {
            let packed = compress(encoding, &[7; 10_000]);
            assert_eq!(decompress(encoding, &packed, 10_000).unwrap(), [7; 10_000]);
            assert!(decompress(encoding, &packed, 9_999).unwrap_err().contains("larger than 9999"));
            assert!(decompress(encoding, b"not compressed", 100).unwrap_err().contains("not valid"));
        }
        assert!(decompress("snappy", b"", 1).unwrap_err().contains("snappy"));
    }
}
