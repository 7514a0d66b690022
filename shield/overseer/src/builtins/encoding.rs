//! `hex.*` and `base64url.encode_no_pad`.

use base64::Engine;
use base64::alphabet;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::Value;

/// Like Go, ignores the unused bits of the last character.
const CONFIG: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::RequireCanonical);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, CONFIG);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, CONFIG);

/// Decodes base64url as used in JWTs. Padding is optional, and line breaks are ignored.
pub(super) fn decode_base64url(text: &str) -> Option<Vec<u8>> {
    let padding = match text.len() % 4 {
        _ if text.ends_with('=') => "",
        0 => "",
        2 => "==",
        3 => "=",
        _ => return None,
    };
    URL_SAFE.decode([text, padding].concat().replace(['\r', '\n'], "")).ok()
}

/// Decodes padded base64, ignoring line breaks.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text.replace(['\r', '\n'], "")).ok()
}

pub(super) fn encode_hex(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    Some(hex::encode(text.as_bytes()).into())
}

/// Undefined if the bytes are not valid UTF-8, because they cannot be passed to the module.
pub(super) fn decode_hex(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    String::from_utf8(hex::decode(text.as_bytes()).ok()?).ok().map(Value::from)
}

pub(super) fn encode_base64url(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    Some(URL_SAFE_NO_PAD.encode(text).into())
}

pub(super) fn encode_standard(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

pub(super) fn encode_url_safe(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
