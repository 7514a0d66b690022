//! Converts a Kafka record batch to native records. Equal input gives equal output, so that retries are recognised.
//!
//! ```text
//!   batch, big-endian:                                 record, in zigzag varints:
//!     0  8  base offset       27  8  base timestamp      size of the rest
//!     8  4  size of the rest  35  8  highest timestamp   attributes (one byte)
//!    12  4  leader epoch      43  8  producer id         timestamp delta, offset delta
//!    16  1  magic, 2          51  2  producer epoch      key and value, each after its size; -1: null
//!    17  4  CRC-32C from 21   53  4  base sequence       header count
//!    21  2  attributes        57  4  record count        name and value of each, likewise
//!    23  4  last offset delta 61  .  records
//! ```

use std::ops::RangeInclusive;

use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, EventType, NO_TIMESTAMP, ProducerStamp, RecordLimit, RecordParts,
    limits, wire::RecordExtension,
};
use bytes::{Bytes, BytesMut};
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Code, Malformed, Refusal,
    compression::{decompress, too_large},
    decode::Decoder,
    headers::StoredHeaders,
};

const CODEC_BITS: i16 = 0x07;
const TRANSACTION_BITS: i16 = 0x30;
/// Sequences wrap to 0 at this value.
const SEQUENCE_END: u64 = 1 << 31;
/// About how much larger a native record is, in bytes.
const RECORD_GROWTH: usize = 36;
/// The part of a record's limit that is kept for that growth and for reserved headers, in bytes.
const RESERVED_SIZE: usize = 1 << 10;
/// No UUID of a native producer starts like this, because its version would be 0.
const PRODUCER_PREFIX: [u8; 8] = *b"kafka\0\0\0";

/// Whether a native producer id stands for a Kafka producer.
#[must_use]
pub fn is_kafka_producer(id: &[u8; 16]) -> bool {
    id.starts_with(&PRODUCER_PREFIX)
}

/// The 64-bit sequence that is closest to `expected` and has the 31 bits of `sequence`.
#[must_use]
pub fn widen_sequence(sequence: u64, expected: u64) -> u64 {
    sequence + (expected + SEQUENCE_END / 2).saturating_sub(sequence) / SEQUENCE_END * SEQUENCE_END
}

/// A producer's batch, checked against its CRC and decompressed.
pub struct IncomingBatch {
    /// For an idempotent producer. Its sequence has 31 bits.
    pub producer: Option<ProducerStamp>,
    /// The native codec that is closest to the producer's.
    pub compression: Compression,
    /// The timestamps that [`Self::convert`] accepts; at first, all.
    pub allowed_times_ms: RangeInclusive<i64>,
    /// The size limit of each record.
    pub limit: RecordLimit,
    base_time_ms: i64,
    record_count: u32,
    records: Bytes,
}

impl IncomingBatch {
    /// The most that the native form of `bytes` can take, in bytes.
    #[must_use]
    pub fn converted_size_max(bytes: &[u8]) -> usize {
        let is_compressed = bytes.get(22).is_some_and(|attributes| i16::from(*attributes) & CODEC_BITS != 0);
        // A null header grows the most, from 2 bytes to 19.
        if is_compressed { limits::BATCH_SIZE_MAX } else { limits::BATCH_SIZE_MAX.min(10 * bytes.len()) }
    }

    /// # Errors
    /// `bytes` is not exactly one valid batch, is too large, or belongs to a transaction.
    pub fn decode(bytes: &Bytes) -> Result<Self, Refusal> {
        let mut input = Decoder::new(bytes);
        let _base_offset: i64 = input.read()?;
        let size: u32 = input.read()?;
        let is_one_batch = size as usize == input.rest.len();
        let _leader_epoch: i32 = input.read()?;
        let magic: i8 = input.read()?;
        if magic != 2 || !is_one_batch {
            return Err(Malformed("a partition takes exactly one batch, in message format 2").into());
        }
        if input.read::<u32>()? != crc32c::crc32c(input.rest) {
            return Err(Code::CorruptMessage.because("the batch does not match its checksum"));
        }
        let attributes: i16 = input.read()?;
        let _last_delta: i32 = input.read()?;
        let base_time_ms: i64 = input.read()?;
        let _highest_time_ms: i64 = input.read()?;
        let id: i64 = input.read()?;
        let epoch: i16 = input.read()?;
        let sequence: i32 = input.read()?;
        let record_count: u32 = input.read()?;
        if attributes & TRANSACTION_BITS != 0 {
            return Err(Code::InvalidRecord.because("transactions are not supported"));
        }
        if record_count == 0 || id >= 0 && (epoch < 0 || sequence < 0) {
            return Err(Malformed("it is empty, or has a negative epoch or sequence").into());
        }
        if record_count as usize > limits::BATCH_RECORD_COUNT_MAX || bytes.len() > limits::BATCH_SIZE_MAX {
            return Err(too_large());
        }
        let producer = (id >= 0).then(|| ProducerStamp {
            id: (u128::from(u64::from_be_bytes(PRODUCER_PREFIX)) << 64 | id as u128).to_be_bytes(),
            epoch: epoch as u32,
            base_sequence: sequence as u64,
        });
        let (records, compression) = decompress(attributes & CODEC_BITS, bytes.slice_ref(input.rest))?;
        Ok(Self {
            allowed_times_ms: i64::MIN..=i64::MAX,
            limit: RecordLimit::DEFAULT,
            producer,
            compression,
            base_time_ms,
            record_count,
            records,
        })
    }

    /// The native batch, uncompressed. `salt` makes the event ids unique: it identifies the partition, or is random if
    /// the batch has no producer.
    ///
    /// # Errors
    /// A record is malformed or exceeds a limit.
    pub fn convert(&self, event_type: EventType, salt: u64) -> Result<Batch, Refusal> {
        let capacity = self.records.len() + self.record_count as usize * RECORD_GROWTH;
        let mut builder = BatchBuilder::in_buffer(BytesMut::with_capacity(capacity));
        let ProducerStamp { id, epoch, base_sequence } =
            self.producer.unwrap_or(ProducerStamp { id: [0; 16], epoch: 0, base_sequence: 0 });
        let origin = xxh3_128(&[&id[..], &epoch.to_le_bytes(), &salt.to_le_bytes()].concat());
        let mut input = Decoder::new(&self.records);
        let mut headers = StoredHeaders::default();
        let mut extension = Vec::new();
        for index in 0..self.record_count {
            let size = input.varint()?;
            let left = input.rest.len();
            let _attributes = input.take(1)?;
            let time_delta = input.varint()?;
            let _offset_delta = input.varint()?;
            let content_size = (size as usize).saturating_sub(left - input.rest.len());
            let key = input.varbytes()?;
            let payload = input.varbytes()?;
            headers.read(&mut input, event_type, spare_size(content_size))?;
            if (left - input.rest.len()) as i64 != size {
                return Err(Malformed("a record has the wrong size").into());
            }
            let time_ms = self.base_time_ms.wrapping_add(time_delta);
            if !self.allowed_times_ms.contains(&time_ms) && time_ms != NO_TIMESTAMP {
                return Err(invalid_timestamp(index, time_ms, &self.allowed_times_ms));
            }
            let null_payload = payload.is_none();
            let empty_key = key.is_some_and(<[u8]>::is_empty);
            let mut record = RecordParts {
                id: event_id(time_ms, origin.wrapping_add(u128::from(base_sequence + u64::from(index)))),
                event_type: event_type as u8,
                schema: &headers.schema,
                key: key.unwrap_or_default(),
                headers: &headers.ordinary,
                extension: &[],
                payload: payload.unwrap_or_default(),
            };
            let is_wide = !headers.excess.is_empty() || record.exceeds_native_limits();
            let excess_headers = is_wide.then(|| Bytes::copy_from_slice(&headers.excess));
            extension.clear();
            RecordExtension { create_time_ms: Some(time_ms), null_payload, empty_key, excess_headers }
                .encode_raw(&mut extension);
            record.extension = &extension;
            if let Err(cause) = record.check_within(self.limit) {
                let is_large = matches!(cause, DecodeError::TooLarge { field: "payload" | "event", .. });
                let code = if is_large { Code::MessageTooLarge } else { Code::InvalidRecord };
                return Err(code.because(format_args!("record {index}: {cause}")));
            }
            if !builder.append(&record) {
                return Err(too_large());
            }
        }
        if !input.rest.is_empty() {
            return Err(Malformed("it has more records than its header says").into());
        }
        Ok(builder.build(Compression::None, self.producer))
    }
}

fn invalid_timestamp(index: u32, time_ms: i64, allowed: &RangeInclusive<i64>) -> Refusal {
    let (side, limit) = if time_ms > *allowed.end() { ("after", allowed.end()) } else { ("before", allowed.start()) };
    Code::InvalidTimestamp.because(format_args!(
        "record {index}: timestamp {time_ms} is {side} the limit of {limit}; send milliseconds since 1970, or raise the \
         topic's message.timestamp.{side}.max.ms"
    ))
}

/// How much the headers of a record may grow as text, given the size of its key, value and headers. It depends on neither
/// the timestamp nor the topic's limit, which may both differ in a retry.
fn spare_size(content_size: usize) -> usize {
    let is_large = content_size > limits::PAYLOAD_SIZE_MAX.midpoint(limits::RECORD_SIZE_MAX);
    let limit = if is_large { RecordLimit::LARGEST } else { RecordLimit::DEFAULT };
    (limit.record_size() - RESERVED_SIZE).saturating_sub(content_size)
}

/// A UUIDv7 with 74 bits of `unique`.
fn event_id(time_ms: i64, unique: u128) -> [u8; 16] {
    const UNIQUE_BITS: u128 = 0x0fff_3fff_ffff_ffff_ffff;
    const VERSION_AND_VARIANT: u128 = 0x7000_8000_0000_0000_0000;
    ((time_ms.max(0) as u128) << 80 | VERSION_AND_VARIANT | unique & UNIQUE_BITS).to_be_bytes()
}
