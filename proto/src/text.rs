//! Decodes the text files that people write.

use std::borrow::Cow;

/// Decodes UTF-8 with or without a byte order mark, or UTF-16 with one.
///
/// # Errors
/// The bytes are not text. The message names the line.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // Binary data can be valid UTF-8, but text has no zero bytes.
    let invalid = if is_malformed { char::REPLACEMENT_CHARACTER } else { '\0' };
    let Some(at) = text.find(invalid) else { return Ok(text) };
    let line = text[..at].matches('\n').count() + 1;
    Err(format!("line {line} is not {} text; save the file as UTF-8", encoding.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let text = "name: ä \u{fffd}\r\n";
        let marked = format!("\u{feff}{text}");
        let utf_16 = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(unit));
        for bytes in [text.into(), marked.clone().into_bytes(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            assert_eq!(decode_text(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn invalid_text_is_rejected_with_its_line() {
        for (bytes, problem) in [
            (&b"a: b\nname: \xe4\n"[..], "line 2 is not UTF-8 text"),
            (b"a\0:\0", "line 1 is not UTF-8 text"),
            (b"\xff\xfe\n\0a", "line 2 is not UTF-16LE text"),
            (b"\xfe\xff\xd8\0", "line 1 is not UTF-16BE text"),
        ] {
            assert_eq!(decode_text(bytes).unwrap_err(), format!("{problem}; save the file as UTF-8"));
        }
    }
}
