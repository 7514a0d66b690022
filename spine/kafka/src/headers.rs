//! Reads the headers of a Kafka record, and names those that carry broker metadata.

use arqon_proto::{
    EventType, check_schema,
    headers::{FORMAT_MAX, RESERVED_PREFIX, to_text},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;

use crate::{
    Malformed,
    decode::{Decoder, NULL},
};

/// The event's schema.
pub const SCHEMA: &str = "arqonbus-schema";
/// The lease token of a job, which its result must carry.
pub const LEASE: &str = "arqonbus-lease";
/// The job of a result, as `TOPIC/PARTITION/OFFSET`.
pub const CAUSE: &str = "arqonbus-cause";

/// Later headers are excess headers, which take less space and memory.
const ORDINARY_COUNT_MAX: usize = 4_096;
/// The sizes in front of an ordinary header, in bytes.
const PREFIX_SIZE: usize = 6;

/// The headers of one record, as they are stored; see [`arqon_proto::headers`].
#[derive(Default)]
pub(crate) struct StoredHeaders {
    pub schema: String,
    pub ordinary: Vec<(String, String)>,
    pub excess: Vec<u8>,
}

impl StoredHeaders {
    /// Replaces them with those at the front of `input`. Their text form may be `spare_size` bytes larger than Kafka's.
    pub(crate) fn read(
        &mut self,
        input: &mut Decoder<'_>,
        event_type: EventType,
        mut spare_size: usize,
    ) -> Result<(), Malformed> {
        self.schema.clear();
        self.ordinary.clear();
        self.excess.clear();
        let count = usize::try_from(input.varint()?).map_err(|_| Malformed("a header count is negative"))?;
        for _ in 0..count {
            let start = input.rest;
            let name = input.varbytes()?.ok_or(NULL)?;
            let value = input.varbytes()?;
            if name.starts_with(RESERVED_PREFIX.as_bytes()) {
                self.add_reserved(name, to_text(value), event_type)?;
                continue;
            }
            let encoded = &start[..start.len() - input.rest.len()];
            // All headers after an excess header are excess headers, which keeps their order.
            if self.excess.is_empty()
                && self.ordinary.len() < ORDINARY_COUNT_MAX
                && name.len() <= FORMAT_MAX
                && let Ok(name) = str::from_utf8(name)
                && let text = to_text(value)
                && let Some(left) = (spare_size + encoded.len()).checked_sub(PREFIX_SIZE + name.len() + text.len())
            {
                spare_size = left;
                self.ordinary.push((name.to_owned(), text));
            } else {
                self.excess.extend_from_slice(encoded);
            }
        }
        Ok(())
    }

    fn add_reserved(&mut self, name: &[u8], value: String, event_type: EventType) -> Result<(), Malformed> {
        let name = str::from_utf8(name).map_err(|_| Malformed("a reserved header name is not UTF-8"))?;
        // Workers are chosen by schema, so a job with an invalid one must be refused.
        if name == SCHEMA && (event_type != EventType::Event || !value.is_empty() && check_schema(&value).is_ok()) {
            self.schema = value;
        } else {
            self.ordinary.push((name.to_owned(), value));
        }
        Ok(())
    }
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
