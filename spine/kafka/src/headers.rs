//! Header values, which are nullable bytes in Kafka and text in the log, and the headers that carry broker metadata.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;

/// The event's schema.
pub const SCHEMA: &str = "arqonbus-schema";
/// The lease token of a job, which its result must carry.
pub const LEASE: &str = "arqonbus-lease";
/// The job of a result, as `TOPIC/PARTITION/OFFSET`.
pub const CAUSE: &str = "arqonbus-cause";

const NULL: &str = "arqonbus:null";
const BASE64_PREFIX: &str = "arqonbus:base64:";

/// The stored form of a value. Text that looks like a stored form is encoded too, so every value comes back as it was.
pub(crate) fn to_text(value: Option<&[u8]>) -> String {
    let Some(bytes) = value else { return NULL.to_owned() };
    match str::from_utf8(bytes) {
        Ok(text) if text != NULL && !text.starts_with(BASE64_PREFIX) => text.to_owned(),
        _ => format!("{BASE64_PREFIX}{}", BASE64_STANDARD.encode(bytes)),
    }
}

pub(crate) fn from_text(text: &str) -> Option<Cow<'_, [u8]>> {
    let decoded = text.strip_prefix(BASE64_PREFIX).and_then(|encoded| BASE64_STANDARD.decode(encoded).ok());
    (text != NULL).then(|| decoded.map_or(Cow::Borrowed(text.as_bytes()), Cow::Owned))
}

/// The value of [`LEASE`]. It is text, because frameworks often convert headers to strings.
#[must_use]
pub fn encode_lease(token: &[u8]) -> String {
    BASE64_STANDARD.encode(token)
}

/// The reverse of [`encode_lease`].
#[must_use]
pub fn decode_lease(text: &str) -> Option<Bytes> {
    BASE64_STANDARD.decode(text).ok().map(Bytes::from)
}
