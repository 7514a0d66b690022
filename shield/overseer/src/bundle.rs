//! Reads `opa build` bundles: gzipped tar archives that contain a module and its data.
//!
//! Each file in the archive follows a 512-byte header and is padded to a multiple of 512 bytes:
//!
//! | header bytes | content |
//! |---|---|
//! | 0 to 99 | file name, NUL-terminated |
//! | 124 to 135 | file size, in octal |

use std::io::Read;

use flate2::read::GzDecoder;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const BLOCK_SIZE: usize = 512;
/// Maximum size of a bundle's contents, including its source files.
const BUNDLE_SIZE_MAX: u64 = 16 << 20;

/// A policy's module and data.
pub(crate) struct Bundle {
    pub(crate) module: Vec<u8>,
    /// JSON.
    pub(crate) data: Vec<u8>,
}

impl Bundle {
    /// Unpacks a bundle, or accepts a bare module unchanged.
    pub(crate) fn open(bytes: &[u8]) -> Result<Self, String> {
        let mut bundle = Self { module: Vec::new(), data: b"{}".to_vec() };
        if !bytes.starts_with(&GZIP_MAGIC) {
            bundle.module = bytes.to_vec();
            return Ok(bundle);
        }
        let mut archive = Vec::new();
        let unpacked = GzDecoder::new(bytes).take(BUNDLE_SIZE_MAX + 1).read_to_end(&mut archive);
        unpacked.map_err(|error| format!("cannot decompress the bundle: {error}"))?;
        if archive.len() as u64 > BUNDLE_SIZE_MAX {
            return Err(format!("the unpacked bundle exceeds the limit of {} MiB", BUNDLE_SIZE_MAX >> 20));
        }
        let mut rest = archive.as_slice();
        while let Some((name, content, remaining)) = file(rest) {
            match name.trim_start_matches(['.', '/']) {
                "policy.wasm" => bundle.module = content.to_vec(),
                "data.json" => bundle.data = content.to_vec(),
                // Without its data, a policy might allow events that it should block.
                name if name.ends_with("/data.json") || name.ends_with("data.yaml") || name.ends_with("data.yml") => {
                    return Err(format!(
                        "the bundle has data in {name}, which is not supported; rebuild it with opa build"
                    ));
                }
                _ => {}
            }
            rest = remaining;
        }
        if bundle.module.is_empty() {
            return Err("the bundle has no policy.wasm; build it with opa build -t wasm -e PACKAGE/RULE".to_owned());
        }
        Ok(bundle)
    }
}

/// Returns the name and content of the archive's first file, and the rest of the archive.
fn file(archive: &[u8]) -> Option<(&str, &[u8], &[u8])> {
    let (header, rest) = archive.split_at_checked(BLOCK_SIZE)?;
    let size = usize::from_str_radix(text(&header[124..136])?.trim(), 8).ok()?;
    Some((text(&header[..100])?, rest.get(..size)?, rest.get(size.next_multiple_of(BLOCK_SIZE)..)?))
}

fn text(field: &[u8]) -> Option<&str> {
    std::str::from_utf8(field).ok()?.split('\0').next()
}
