//! The limits on headers and keys, and how Kafka's headers are stored.
//!
//! A *wide* record is exempt from the native limits, which only writers check. Its mark is in the extension, so every
//! copy is exempt too. Headers that the record format cannot hold are its *excess headers*, and are in the extension.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use prost::{Message, encoding::decode_varint};

use crate::{
    DecodeError, EventType, Record, RecordParts, RecordRef, batches::record::at_most, limits, wire::RecordExtension,
};

/// Starts the names that the bus interprets. They are never excess headers, which the broker does not validate.
pub const RESERVED_PREFIX: &str = "arqonbus-";
/// Appended to an extension, marks a record as wide.
pub const WIDE_EXTENSION: &[u8] = &[0x9a, 0x01, 0x00];
/// The longest name, and the most headers, that the record format can hold.
pub const FORMAT_MAX: usize = u16::MAX as usize;

const NULL: &str = "arqonbus:null";
const BASE64_PREFIX: &str = "arqonbus:base64:";

/// The stored form of a value. Text that looks like a stored form is encoded too, so every value comes back as it was.
#[inline]
#[must_use]
pub fn to_text(value: Option<&[u8]>) -> String {
    let Some(bytes) = value else { return NULL.to_owned() };
    match str::from_utf8(bytes) {
        Ok(text) if text != NULL && !text.starts_with(BASE64_PREFIX) => text.to_owned(),
        _ => format!("{BASE64_PREFIX}{}", BASE64_STANDARD.encode(bytes)),
    }
}

/// The reverse of [`to_text`].
#[inline]
#[must_use]
pub fn from_text(text: &str) -> Option<Cow<'_, [u8]>> {
    let decoded = text.strip_prefix(BASE64_PREFIX).and_then(|encoded| BASE64_STANDARD.decode(encoded).ok());
    (text != NULL).then(|| decoded.map_or(Cow::Borrowed(text.as_bytes()), Cow::Owned))
}

/// The names and values in [`RecordExtension::excess_headers`], up to the first malformed one.
pub fn decode_excess(mut rest: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    std::iter::from_fn(move || {
        // Sizes are zigzag varints, so an odd one is negative, which means null.
        let name_size = decode_varint(&mut rest).ok()?;
        let name = rest.split_off(..(name_size / 2) as usize)?;
        let size = decode_varint(&mut rest).ok()?;
        let value = if size & 1 == 0 { Some(rest.split_off(..(size / 2) as usize)?) } else { None };
        (!name.starts_with(RESERVED_PREFIX.as_bytes())).then_some((name, value))
    })
}

/// `None` unless the record is wide.
#[inline]
fn excess_of(extension: &[u8]) -> Option<Bytes> {
    // Most extensions lack even the first byte of the field's tag.
    if !extension.contains(&WIDE_EXTENSION[0]) {
        return None;
    }
    RecordExtension::decode(extension).ok()?.excess_headers
}

/// The sizes of a record that are limited unless it is wide.
pub(crate) struct Widths {
    key: usize,
    count: usize,
    name: usize,
    value: usize,
}

impl Widths {
    #[inline]
    pub(crate) fn of<'a>(key: &[u8], headers: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut widths = Self { key: key.len(), count: 0, name: 0, value: 0 };
        for (name, value) in headers {
            widths.count += 1;
            widths.name = widths.name.max(name.len());
            widths.value = widths.value.max(value.len());
        }
        widths
    }

    #[inline]
    fn check_native(&self) -> Result<(), DecodeError> {
        at_most("key", self.key, limits::KEY_SIZE_MAX)?;
        at_most("headers", self.count, limits::HEADER_COUNT_MAX)?;
        at_most("header name", self.name, limits::HEADER_NAME_SIZE_MAX)?;
        at_most("header value", self.value, limits::HEADER_VALUE_SIZE_MAX)
    }

    #[inline]
    pub(crate) fn check(&self, event_type: u8, extension: &[u8]) -> Result<(), DecodeError> {
        self.check_native().or_else(|cause| {
            excess_of(extension).ok_or(cause)?;
            // A worker copies the key of its job to the result.
            let is_event = event_type == EventType::Event as u8;
            at_most("key", self.key, if is_event { limits::KAFKA_KEY_SIZE_MAX } else { limits::KEY_SIZE_MAX })?;
            at_most("headers", self.count, FORMAT_MAX)?;
            at_most("header name", self.name, FORMAT_MAX)
        })
    }
}

impl RecordParts<'_> {
    #[inline]
    pub(crate) fn widths(&self) -> Widths {
        Widths::of(self.key, self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())))
    }

    /// Whether only a wide record may have this key and these headers.
    #[inline]
    #[must_use]
    pub fn exceeds_native_limits(&self) -> bool {
        self.widths().check_native().is_err()
    }
}

impl Record {
    /// For a copy of a stored record that has lost its extension: marks it as wide if it has to be.
    #[must_use]
    pub fn widened(mut self) -> Self {
        if self.parts().exceeds_native_limits() {
            self.extension = [WIDE_EXTENSION, &self.extension[..]].concat().into();
        }
        self
    }

    /// The headers of a result that the broker writes for this job: its trace context, within the native limits.
    #[must_use]
    pub fn trace_headers(&self) -> Vec<(String, String)> {
        let all = self
            .headers
            .iter()
            .filter(|(name, value)| name == "traceparent" && value.len() <= limits::HEADER_VALUE_SIZE_MAX);
        all.take(limits::HEADER_COUNT_MAX).cloned().collect()
    }
}

impl RecordRef<'_> {
    /// Whether the record is exempt from the native limits on keys and headers.
    #[must_use]
    pub fn is_wide(&self) -> bool {
        excess_of(self.extension).is_some()
    }

    /// The headers that follow [`Self::headers`], as text.
    #[inline]
    #[must_use]
    pub fn excess_headers(&self) -> Vec<(String, String)> {
        let Some(excess) = excess_of(self.extension) else { return Vec::new() };
        decode_excess(&excess)
            .map(|(name, value)| (String::from_utf8_lossy(name).into_owned(), to_text(value)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wide_record_may_exceed_the_native_limits() {
        let many = Record { headers: vec![Default::default(); limits::HEADER_COUNT_MAX + 1], ..Record::default() };
        let long = Record { key: vec![0; limits::KAFKA_KEY_SIZE_MAX].into(), ..Record::default() };
        for record in [&many, &long] {
            assert!(record.check().is_err());
            assert_eq!(record.clone().widened().check(), Ok(()));
        }
        assert!(Record { event_type: EventType::Job as u8, ..long }.widened().check().is_err());
        assert!(Record { headers: vec![Default::default(); FORMAT_MAX + 1], ..many }.widened().check().is_err());
        assert_eq!(Record::default().widened(), Record::default());
    }

    #[test]
    fn excess_headers_end_at_a_reserved_name_or_a_wrong_size() {
        assert_eq!(decode_excess(b"\x02a\x01\x02b\x00").count(), 2);
        assert_eq!(decode_excess(b"\x02a\x01\x14arqonbus-x\x00").count(), 1);
        assert_eq!(decode_excess(b"\x02a\x01\x02b\x7e").count(), 1);
    }
}
