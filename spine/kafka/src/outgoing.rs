//! Builds a Kafka record batch from native records. `incoming.rs` has the layout.

use arqon_proto::{
    ArtifactName, LARGE_PAYLOAD_HEADER, RecordRef,
    headers::{decode_excess, from_text},
    wire::RecordExtension,
};
use bytes::{BufMut, Bytes};
use prost::{Message, encoding::encoded_len_varint};

use crate::headers;

const HEADER_SIZE: usize = 61;
const CHECKED_FROM: usize = 21;
const LOG_APPEND_TIME_BIT: i16 = 0x08;
/// Replaces a payload that is stored as an artifact, which would otherwise pass for an empty one.
const LARGE_PAYLOAD: &[u8] =
    br#"{"error":"LARGE_PAYLOAD: the value is the artifact in the header arqonbus-large-payload"}"#;

/// An uncompressed batch that is being built.
#[derive(Default)]
pub struct OutgoingBatch {
    /// Overrides the timestamps of all records. Set it before adding any.
    pub log_append_time_ms: Option<i64>,
    bytes: Vec<u8>,
    /// The encoded headers of the current record.
    headers: Vec<u8>,
    record_count: i32,
    base_offset: u64,
    last_delta: i64,
    base_time_ms: i64,
    highest_time_ms: i64,
}

impl OutgoingBatch {
    /// An empty batch with room for `size` bytes.
    #[must_use]
    pub fn with_capacity(size: usize) -> Self {
        Self { bytes: Vec::with_capacity(size), ..Self::default() }
    }

    /// Adds a record, unless it is not the first and the batch would exceed `size_max` bytes or 2^31 offsets.
    /// Returns whether it did. Offsets must ascend, and may have gaps. The `added` headers replace the record's own of
    /// the same names.
    pub fn push(
        &mut self,
        offset: u64,
        append_time_ms: u64,
        record: &RecordRef<'_>,
        added: &[(&str, &str)],
        size_max: usize,
    ) -> bool {
        // A native client may have stored anything here.
        let extension = RecordExtension::decode(record.extension).unwrap_or_default();
        let time_ms = self.log_append_time_ms.or(extension.create_time_ms).unwrap_or(append_time_ms as i64);
        if self.record_count == 0 {
            self.bytes.resize(HEADER_SIZE, 0);
            (self.base_offset, self.base_time_ms, self.highest_time_ms) = (offset, time_ms, time_ms);
        }
        let key = Some(record.key).filter(|key| !key.is_empty() || extension.empty_key);
        let payload = Some(record.payload).filter(|payload| !payload.is_empty() || !extension.null_payload);
        let is_large = record.payload.is_empty()
            && record.header(LARGE_PAYLOAD_HEADER).is_some_and(|name| name.parse::<ArtifactName>().is_ok());
        let payload = if is_large { Some(LARGE_PAYLOAD) } else { payload };
        let header_count = self.encode_headers(record, extension.excess_headers.as_deref(), added);
        let time_delta = time_ms.wrapping_sub(self.base_time_ms);
        let offset_delta = (offset - self.base_offset) as i64;
        let numbers = [time_delta, offset_delta, length(key), length(payload), header_count];
        let size = 1 + numbers.into_iter().map(varint_size).sum::<usize>();
        let size = size + record.key.len() + payload.unwrap_or_default().len() + self.headers.len();
        let is_full = self.record_count > 0 && self.bytes.len() + varint_size(size as i64) + size > size_max;
        if is_full || i32::try_from(offset_delta).is_err() {
            return false;
        }
        let out = &mut self.bytes;
        [size as i64, 0, time_delta, offset_delta].into_iter().for_each(|number| put_varint(number, out));
        put_varbytes(key, out);
        put_varbytes(payload, out);
        put_varint(header_count, out);
        out.extend_from_slice(&self.headers);
        self.record_count += 1;
        (self.last_delta, self.highest_time_ms) = (offset_delta, self.highest_time_ms.max(time_ms));
        true
    }

    /// Returns their count.
    fn encode_headers(&mut self, record: &RecordRef<'_>, excess: Option<&[u8]>, added: &[(&str, &str)]) -> i64 {
        self.headers.clear();
        let mut count = 0;
        let mut put = |name: &[u8], value: Option<&[u8]>| {
            put_varbytes(Some(name), &mut self.headers);
            put_varbytes(value, &mut self.headers);
            count += 1;
        };
        let is_kept = |name: &[u8]| added.iter().all(|(other, _)| other.as_bytes() != name);
        for (name, value) in record.headers().filter(|(name, _)| is_kept(name.as_bytes())) {
            put(name.as_bytes(), from_text(value).as_deref());
        }
        if let Some(excess) = excess {
            decode_excess(excess).filter(|(name, _)| is_kept(name)).for_each(|(name, value)| put(name, value));
        }
        let schema = (!record.schema.is_empty()).then_some((headers::SCHEMA, record.schema));
        for (name, value) in schema.iter().chain(added) {
            put(name.as_bytes(), from_text(value).as_deref());
        }
        count
    }

    /// The encoded batch; nothing if it has no records.
    #[must_use]
    pub fn finish(mut self, leader_epoch: i32) -> Bytes {
        let size = self.bytes.len();
        let Some(mut header) = self.bytes.get_mut(..HEADER_SIZE) else { return Bytes::new() };
        header.put_u64(self.base_offset);
        header.put_u32(size as u32 - 12);
        header.put_i32(leader_epoch);
        header.put_i8(2);
        // The CRC follows below.
        header.put_u32(0);
        header.put_i16(self.log_append_time_ms.map_or(0, |_| LOG_APPEND_TIME_BIT));
        header.put_i32(self.last_delta as i32);
        header.put_i64(self.base_time_ms);
        header.put_i64(self.highest_time_ms);
        // Producer id, epoch and sequence are -1.
        header.put_bytes(0xff, 14);
        header.put_i32(self.record_count);
        let crc = crc32c::crc32c(&self.bytes[CHECKED_FROM..]);
        self.bytes[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&crc.to_be_bytes());
        self.bytes.into()
    }
}

fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63) as u64
}

fn varint_size(number: i64) -> usize {
    encoded_len_varint(zigzag(number))
}

fn length(bytes: Option<&[u8]>) -> i64 {
    bytes.map_or(-1, |bytes| bytes.len() as i64)
}

pub(crate) fn put_varint(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(zigzag(number), out);
}

pub(crate) fn put_varbytes(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    put_varint(length(bytes), out);
    out.extend_from_slice(bytes.unwrap_or_default());
}
