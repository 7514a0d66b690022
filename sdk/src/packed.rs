//! Packed JSON: a JSON text whose arrays of numbers and Base64 strings are stored as their bytes (ADR 68).
//!
//! ```text
//!   MAGIC | size of the outline (varint) | outline (protobuf) | the bytes of each part, in order
//! ```
//!
//! The outline has the text without the parts, and says where each belongs. So nothing in the text has a special
//! meaning, and a reader that needs JSON gets exactly the text that Python's `json` would have written.

mod arrays;
mod element;
mod text;

use std::ops::Range;

use arqon_proto::limits::PAYLOAD_SIZE_MAX;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes};
use prost::Message;

use self::element::Element;
use crate::{
    error::Error,
    event::{Event, NewEvent},
    limits::LARGE_PAYLOAD_SIZE_MAX,
};

/// Marks an event in memory whose payload is packed. It is never stored: an artifact is packed if it has the magic.
pub const PACKED_HEADER: &str = "arqonbus-packed";
/// Like that of PNG, it is no valid text.
const MAGIC: &[u8] = b"\x89ARQPACK\r\n\x1a\x01";
/// numpy's limit.
const DIMENSION_COUNT_MAX: usize = 64;

#[derive(Clone, PartialEq, Message)]
struct Outline {
    #[prost(bytes = "bytes", tag = "1")]
    text: Bytes,
    #[prost(message, repeated, tag = "2")]
    parts: Vec<Part>,
}

/// One value of a [`Packed`] text.
#[derive(Clone, PartialEq, Message)]
pub struct Part {
    /// Where it belongs in the text that has no parts.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// numpy's name for the elements, which are little-endian and in C order. Empty for a Base64 string.
    #[prost(string, tag = "2")]
    pub dtype: String,
    /// For a Base64 string, the number of its bytes.
    #[prost(uint64, repeated, tag = "3")]
    pub shape: Vec<u64>,
}

impl Part {
    /// `None` if it is malformed.
    fn size(&self) -> Option<usize> {
        let element_size = if self.dtype.is_empty() { 1 } else { Element::named(&self.dtype)?.size() };
        let size = self.shape.iter().try_fold(element_size, |size, count| size.checked_mul((*count).try_into().ok()?));
        size.filter(|size| *size > 0 && self.shape.len() <= DIMENSION_COUNT_MAX)
    }
}

/// A valid packed text. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub struct Packed {
    encoded: Bytes,
    text: Bytes,
    /// Each with its range of `encoded`.
    parts: Vec<(Part, Range<usize>)>,
}

fn malformed() -> Error {
    Error::invalid("payload", "is not valid packed JSON")
}

impl Packed {
    /// Lays out `text` and `parts`. `fill` gets the index of each part, and the memory for its bytes.
    ///
    /// # Errors
    /// A part is empty, has an unknown type, or is out of order.
    pub fn new<E: From<Error>>(
        text: Bytes,
        parts: Vec<Part>,
        mut fill: impl FnMut(usize, &mut [u8]) -> Result<(), E>,
    ) -> Result<Self, E> {
        let sizes = parts.iter().map(Part::size).collect::<Option<Vec<_>>>().ok_or_else(malformed)?;
        let head = [MAGIC, &Outline { text, parts }.encode_length_delimited_to_vec()].concat();
        let mut encoded = vec![0; head.len() + sizes.iter().sum::<usize>()];
        let (start, mut rest) = encoded.split_at_mut(head.len());
        start.copy_from_slice(&head);
        for (index, size) in sizes.into_iter().enumerate() {
            let own;
            (own, rest) = rest.split_at_mut(size);
            fill(index, own)?;
        }
        Ok(Self::decode(encoded.into())?)
    }

    /// Packs the arrays that a JSON text has in the form `{"$array":…,"shape":…,"data":…}`, if they are as Python
    /// writes them. `None` if there is none.
    #[must_use]
    pub fn of_json(json: &[u8]) -> Option<Self> {
        let (text, found) = arrays::extract(json)?;
        let (parts, contents): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        let fill = |index: usize, bytes: &mut [u8]| {
            bytes.copy_from_slice(&contents[index]);
            Ok::<_, Error>(())
        };
        Self::new(text.into(), parts, fill).ok()
    }

    /// Whether these bytes start like a packed text.
    #[must_use]
    pub fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    /// # Errors
    /// [`Error::Invalid`] if the bytes are no packed text.
    pub fn decode(encoded: Bytes) -> Result<Self, Error> {
        let mut rest = encoded.slice(Self::has_magic(&encoded).then_some(MAGIC.len()).ok_or_else(malformed)?..);
        let Outline { text, parts } = Outline::decode_length_delimited(&mut rest).map_err(|_| malformed())?;
        let mut end = encoded.len() - rest.remaining();
        let mut ranges = Vec::new();
        for part in &parts {
            let start = end;
            end = part.size().and_then(|size| start.checked_add(size)).ok_or_else(malformed)?;
            ranges.push(start..end);
        }
        let positions = parts.iter().map(|part| part.position).chain([text.len() as u64]);
        if end != encoded.len() || !positions.is_sorted() {
            return Err(malformed());
        }
        Ok(Self { encoded, text, parts: parts.into_iter().zip(ranges).collect() })
    }

    /// The stored form.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The parts in order, each with its bytes.
    pub fn parts(&self) -> impl Iterator<Item = (&Part, &[u8])> {
        self.parts.iter().map(|(part, range)| (part, &self.encoded[range.clone()]))
    }

    /// The text, with what `write` appends for the part with each index. It stops if that returns `None`.
    pub fn text_with(&self, mut write: impl FnMut(usize, &mut Vec<u8>) -> Option<()>) -> Option<Vec<u8>> {
        let mut text = Vec::with_capacity(self.text.len());
        let mut start = 0;
        for (index, (part, _)) in self.parts.iter().enumerate() {
            text.extend_from_slice(&self.text[start..part.position as usize]);
            start = part.position as usize;
            write(index, &mut text)?;
        }
        text.extend_from_slice(&self.text[start..]);
        Some(text)
    }

    /// The JSON text.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it exceeds the limit of a large payload.
    pub fn json(&self) -> Result<Vec<u8>, Error> {
        let reason =
            || format!("has more than {LARGE_PAYLOAD_SIZE_MAX} bytes as JSON, so only a Python task can read it");
        self.to_json(LARGE_PAYLOAD_SIZE_MAX as usize).ok_or_else(|| Error::invalid("payload", reason()))
    }

    /// The JSON text. `None` if it has more than `size_max` bytes.
    #[must_use]
    pub fn to_json(&self, size_max: usize) -> Option<Vec<u8>> {
        let size_min = |(part, bytes): (&Part, &[u8])| match Element::named(&part.dtype) {
            Some(element) => element.text_size_min(bytes),
            None => bytes.len() / 3 * 4,
        };
        if self.parts().map(size_min).sum::<usize>() > size_max {
            return None;
        }
        let json = self.text_with(|index, json| {
            let (part, range) = &self.parts[index];
            let bytes = &self.encoded[range.clone()];
            match Element::named(&part.dtype) {
                Some(element) => arrays::write(element, &part.shape, bytes, size_max, json),
                None => write_base64(bytes, json),
            }
        });
        json.filter(|json| json.len() <= size_max)
    }
}

impl NewEvent {
    /// An event whose payload is stored as an artifact in this form, and read as JSON.
    #[doc(hidden)]
    #[must_use]
    pub fn packed(packed: &Packed) -> Self {
        Self::new(packed.encoded.clone()).header(PACKED_HEADER, "true")
    }

    /// The payload, if the event is from [`NewEvent::packed`].
    #[doc(hidden)]
    #[must_use]
    pub fn packed_payload(&self) -> Option<Packed> {
        let is_marked = Packed::has_magic(&self.payload) && self.headers.iter().any(|(name, _)| name == PACKED_HEADER);
        is_marked.then(|| Packed::decode(self.payload.clone()).ok())?
    }

    /// Whether the payload can only travel as an artifact.
    #[doc(hidden)]
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.payload.len() > PAYLOAD_SIZE_MAX || self.packed_payload().is_some()
    }
}

impl Event {
    /// The payload, if [`crate::Client::keep_payloads_packed`] has left it packed.
    #[doc(hidden)]
    #[must_use]
    pub fn packed_payload(&self) -> Option<Packed> {
        let is_marked = Packed::has_magic(&self.payload) && self.headers.contains_key(PACKED_HEADER);
        is_marked.then(|| Packed::decode(self.payload.clone()).ok())?
    }
}

fn write_base64(bytes: &[u8], json: &mut Vec<u8>) -> Option<()> {
    let start = json.len() + 1;
    json.resize(start + base64::encoded_len(bytes.len(), true)? + 1, b'"');
    STANDARD.encode_slice(bytes, &mut json[start..]).ok().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &str = concat!(
        r#"{"a":{"$array":"int16","shape":[2,2],"data":[[1,-2],[3,4]]},"text":"{\"$array\":\"int8\"","#,
        r#""b":[{"$array":"float32","shape":[3],"data":[0.10000000149011612,{"$float":"-Infinity"},-0.0]}]}"#
    );

    #[test]
    fn json_is_packed_and_comes_back_as_it_was() {
        let packed = Packed::of_json(JSON.as_bytes()).unwrap();
        assert_eq!(Vec::from_iter(packed.parts().map(|(_, bytes)| bytes.len())), [8, 12]);
        assert_eq!(Packed::decode(packed.encoded().clone()).unwrap().to_json(JSON.len()).unwrap(), JSON.as_bytes());
        assert_eq!(packed.to_json(JSON.len() - 1), None);
    }

    #[test]
    fn an_object_that_only_resembles_an_array_stays_text() {
        for rest in [
            r#""int8","shape":[2],"data":[1,300]}"#,
            r#""int8","shape":[2],"data":[1,2,3]}"#,
            r#""int8","shape":[2],"data":[1,2],"unit":"mm"}"#,
            r#""int8","shape":[2],"data":[1,02]}"#,
            r#""int8","shape":[99999999999999,99999999999],"data":[]}"#,
            r#""float32","shape":[1],"data":[0.1]}"#,
            r#""float64","shape":[1],"data":[inf]}"#,
            r#""<U1","shape":[1],"data":["a"]}"#,
        ] {
            assert_eq!(Packed::of_json(format!(r#"{{"$array":{rest}"#).as_bytes()), None, "{rest}");
        }
    }

    #[test]
    fn damaged_bytes_are_refused_or_expanded_without_a_panic() {
        let encoded = Packed::of_json(JSON.as_bytes()).unwrap().encoded().clone();
        for index in 0..encoded.len() {
            assert!(Packed::decode(encoded.slice(..index)).is_err());
            for bit in 0..8 {
                let mut changed = encoded.to_vec();
                changed[index] ^= 1 << bit;
                let json = Packed::decode(changed.into()).ok().and_then(|packed| packed.to_json(1 << 10));
                assert!(json.is_none_or(|json| index >= MAGIC.len() && json.len() <= 1 << 10));
            }
        }
    }
}
