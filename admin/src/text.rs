//! Text files, and wording that messages share.

use std::path::Path;

use crate::Error;

/// A count with its noun, such as "1 node" or "3 nodes".
pub fn counted<N: std::fmt::Display>(count: N, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

pub fn file_failed(path: &Path, error: &std::io::Error) -> Error {
    Error::failed(error).at(path.display())
}

/// Reads a text file in UTF-8 or UTF-16.
///
/// # Errors
/// It cannot be read, or is not text.
pub fn read_text(path: &Path) -> Result<String, Error> {
    let bytes = std::fs::read(path).map_err(|error| file_failed(path, &error))?;
    decode(&bytes).map_err(|problem| Error::failed(problem).at(path.display()))
}

/// Decodes a text file: UTF-8 with or without a byte order mark, or UTF-16 with one.
///
/// # Errors
/// The bytes are not text.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf_16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.ok()
            .filter(|_| bytes.len().is_multiple_of(2))
            .ok_or_else(|| "invalid UTF-16; save the file as UTF-8".to_owned())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => return utf_16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => return utf_16(rest, u16::from_be_bytes),
        _ => {}
    }
    let bytes = bytes.strip_prefix(&[0xef, 0xbb, 0xbf]).unwrap_or(bytes);
    if let Some(at) = bytes.iter().position(|byte| *byte == 0) {
        let line = line_of(bytes, at);
        return Err(format!("line {line} contains a zero byte, so the file is binary or UTF-16; save it as UTF-8"));
    }
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let at = error.valid_up_to();
        format!(
            "line {} contains the byte 0x{:02x}, which is not valid UTF-8; save the file as UTF-8",
            line_of(bytes, at),
            bytes[at]
        )
    })
}

fn line_of(bytes: &[u8], at: usize) -> usize {
    bytes[..at].iter().filter(|byte| **byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf_8_and_utf_16() {
        let text = "name: ä\n";
        let utf_16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(unit).collect()
        };
        for bytes in
            [text.into(), format!("\u{feff}{text}").into_bytes(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)]
        {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
        let error = decode(b"a: b\nname: \xe4\n").unwrap_err();
        assert!(error.contains("line 2") && error.contains("0xe4") && error.contains("UTF-8"), "{error}");
        assert!(decode(b"a\0:\0").unwrap_err().contains("UTF-16"));
    }
}
