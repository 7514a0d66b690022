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

use arqon_proto::{
    Batch, BatchBuilder, Compression, EventType, ProducerStamp, RecordParts, limits, wire::RecordExtension,
};
use bytes::{Bytes, BytesMut};
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Code, Malformed, Refusal,
    compression::{decompress, too_large},
    decode::{Decoder, NULL},
    headers,
};

const CODEC_BITS: i16 = 0x07;
const TRANSACTION_BITS: i16 = 0x30;
/// Sequences wrap to 0 at this value.
const SEQUENCE_END: u64 = 1 << 31;
/// About how much larger a native record is, in bytes.
const RECORD_GROWTH: usize = 36;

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
        let (_base_offset, size): (i64, u32) = (input.read()?, input.read()?);
        let is_one_batch = size as usize == input.rest.len();
        let (_leader_epoch, magic): (i32, i8) = (input.read()?, input.read()?);
        if magic != 2 || !is_one_batch {
            return Err(Malformed("a partition takes exactly one batch, in message format 2").into());
        }
        if input.read::<u32>()? != crc32c::crc32c(input.rest) {
            return Err(Code::CorruptMessage.because("the batch does not match its checksum"));
        }
        let (attributes, _last_delta): (i16, i32) = (input.read()?, input.read()?);
        let (base_time_ms, _highest_time_ms): (i64, i64) = (input.read()?, input.read()?);
        let (id, epoch, sequence): (i64, i16, i32) = (input.read()?, input.read()?, input.read()?);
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
            // No UUID of a native producer starts like this, because its version would be 0.
            id: (u128::from(u64::from_be_bytes(*b"kafka\0\0\0")) << 64 | id as u128).to_be_bytes(),
            epoch: epoch as u32,
            base_sequence: sequence as u64,
        });
        let (records, compression) = decompress(attributes & CODEC_BITS, bytes.slice_ref(input.rest))?;
        Ok(Self { producer, compression, base_time_ms, record_count, records })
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
        let (mut input, mut headers, mut extension) = (Decoder::new(&self.records), Vec::new(), Vec::new());
        for index in 0..self.record_count {
            let (size, left) = (input.varint()?, input.rest.len());
            let (_attributes, time_delta, _offset_delta) = (input.take(1)?, input.varint()?, input.varint()?);
            let (key, payload) = (input.varbytes()?, input.varbytes()?);
            let schema = read_headers(&mut input, &mut headers)?;
            if (left - input.rest.len()) as i64 != size {
                return Err(Malformed("a record has the wrong size").into());
            }
            let time_ms = self.base_time_ms.wrapping_add(time_delta);
            let (null_payload, empty_key) = (payload.is_none(), key.is_some_and(<[u8]>::is_empty));
            extension.clear();
            RecordExtension { create_time_ms: Some(time_ms), null_payload, empty_key }.encode_raw(&mut extension);
            let record = RecordParts {
                id: event_id(time_ms, origin.wrapping_add(u128::from(base_sequence + u64::from(index)))),
                event_type: event_type as u8,
                schema: &schema,
                key: key.unwrap_or_default(),
                headers: &headers,
                extension: &extension,
                payload: payload.unwrap_or_default(),
            };
            if let Err(cause) = record.check() {
                let is_large = record.payload.len() > limits::PAYLOAD_SIZE_MAX;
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

/// Replaces `out` with a record's headers, and returns its schema.
fn read_headers(input: &mut Decoder<'_>, out: &mut Vec<(String, String)>) -> Result<String, Refusal> {
    out.clear();
    let (count, count_max, mut schema) = (input.varint()?, limits::HEADER_COUNT_MAX, String::new());
    if !(0..=count_max as i64).contains(&count) {
        return Err(Code::InvalidRecord.because(format_args!("a record has {count} headers, the limit is {count_max}")));
    }
    for _ in 0..count {
        let name =
            str::from_utf8(input.varbytes()?.ok_or(NULL)?).map_err(|_| Malformed("a header name is not UTF-8"))?;
        match headers::to_text(input.varbytes()?) {
            value if name == headers::SCHEMA => schema = value,
            value => out.push((name.to_owned(), value)),
        }
    }
    Ok(schema)
}

/// A UUIDv7 with 74 bits of `unique`.
fn event_id(time_ms: i64, unique: u128) -> [u8; 16] {
    const UNIQUE_BITS: u128 = 0x0fff_3fff_ffff_ffff_ffff;
    const VERSION_AND_VARIANT: u128 = 0x7000_8000_0000_0000_0000;
    ((time_ms.max(0) as u128) << 80 | VERSION_AND_VARIANT | unique & UNIQUE_BITS).to_be_bytes()
}
