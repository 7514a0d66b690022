//! The timestamps of Kafka's look-ups: the producer's if a record has a plausible one, and otherwise the time of its batch.

use prost::{Message, encoding::decode_varint};

use crate::{Batch, DecodeError, Header, RecordRef, records, wire::RecordExtension};

/// Kafka's value for a missing timestamp. No look-up finds a negative one.
pub const NO_TIMESTAMP: i64 = -1;
/// A later timestamp is in the wrong unit, such as microseconds. It would match every look-up, so it is not used.
const YEAR_3000_MS: i64 = 32_503_680_000_000;
/// The protobuf key of `RecordExtension::create_time_ms`.
const CREATE_TIME_KEY: &[u8] = &[0x80, 0x01];

/// What a batch header says about the timestamps of its records, so that replicas index them without decoding any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchTimestamps {
    /// The batch has not reached a leader, or was stored before format 18.
    Unknown,
    /// Kafka's `CreateTime`. A slice keeps the values of its whole batch.
    Created {
        /// No plausible timestamp of a producer is higher.
        highest_ms: i64,
        /// Whether any record lacks such a timestamp.
        has_batch_time: bool,
    },
    /// Kafka's `LogAppendTime`: the batch time overrides the producers' timestamps.
    Appended,
}

impl BatchTimestamps {
    /// Of no records.
    pub const EMPTY: Self = Self::Created { highest_ms: NO_TIMESTAMP, has_batch_time: false };

    /// Reads all records of a batch. Unknown if they are malformed.
    #[must_use]
    pub fn of(batch: &Batch) -> Self {
        let mut timestamps = Self::EMPTY;
        let read = records::<DecodeError>(batch, |_, record| {
            timestamps.add(&record);
            Ok(())
        });
        read.map_or(Self::Unknown, |()| timestamps)
    }

    /// Includes one more record.
    #[inline]
    pub fn add(&mut self, record: &RecordRef<'_>) {
        let Self::Created { highest_ms, has_batch_time } = self else { return };
        match plausible_time_ms(record) {
            Some(time_ms) => *highest_ms = time_ms.max(*highest_ms),
            None => *has_batch_time = true,
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        *self = match (*self, other) {
            (
                Self::Created { highest_ms: own_ms, has_batch_time: own },
                Self::Created { highest_ms, has_batch_time },
            ) => Self::Created { highest_ms: highest_ms.max(own_ms), has_batch_time: has_batch_time || own },
            _ => Self::Unknown,
        };
    }

    pub(crate) fn encode(self) -> (u8, i64) {
        match self {
            Self::Unknown => (0, 0),
            Self::Created { highest_ms, has_batch_time } => (1 + u8::from(has_batch_time), highest_ms),
            Self::Appended => (3, 0),
        }
    }

    pub(crate) fn decode(kind: u8, highest_ms: i64) -> Self {
        match kind {
            1 | 2 => Self::Created { highest_ms, has_batch_time: kind == 2 },
            3 => Self::Appended,
            _ => Self::Unknown,
        }
    }
}

impl Header {
    /// An upper bound on the timestamps of a stored batch, if its header has one.
    #[must_use]
    pub fn highest_timestamp_ms(&self) -> Option<i64> {
        match self.timestamps {
            BatchTimestamps::Unknown => None,
            BatchTimestamps::Created { highest_ms, has_batch_time: false } => Some(highest_ms),
            BatchTimestamps::Created { highest_ms, has_batch_time: true } => Some(highest_ms.max(self.time_ms as i64)),
            BatchTimestamps::Appended => Some(self.time_ms as i64),
        }
    }

    /// The timestamp of all records, if the batch was stored under `LogAppendTime`.
    #[must_use]
    pub fn log_append_time_ms(&self) -> Option<i64> {
        (self.timestamps == BatchTimestamps::Appended).then_some(self.time_ms as i64)
    }

    /// The timestamp by which a look-up finds a record of this batch.
    #[must_use]
    pub fn timestamp_ms_of(&self, record: &RecordRef<'_>) -> i64 {
        self.log_append_time_ms().or_else(|| plausible_time_ms(record)).unwrap_or(self.time_ms as i64)
    }
}

#[inline]
fn plausible_time_ms(record: &RecordRef<'_>) -> Option<i64> {
    create_time_ms(record.extension).filter(|time_ms| *time_ms < YEAR_3000_MS)
}

#[inline]
fn create_time_ms(extension: &[u8]) -> Option<i64> {
    // Nearly every extension is empty, or has only the timestamp.
    if extension.is_empty() {
        return None;
    }
    if let Some(mut rest) = extension.strip_prefix(CREATE_TIME_KEY)
        && let Ok(zigzag) = decode_varint(&mut rest)
        && rest.is_empty()
    {
        return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
    }
    RecordExtension::decode(extension).ok()?.create_time_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, Record};

    fn batch(create_time_ms: Option<i64>, null_payload: bool) -> Batch {
        let extension = RecordExtension { create_time_ms, null_payload, ..Default::default() }.encode_to_vec().into();
        let mut builder = BatchBuilder::new();
        builder.push(&Record { extension, ..Default::default() }).unwrap();
        let mut batch = builder.build(Compression::None, None);
        batch.header.timestamps = BatchTimestamps::of(&batch);
        batch
    }

    #[test]
    fn the_header_stores_the_highest_timestamp_in_fixed_bytes() {
        let cases = [
            ([Some(7), Some(3)], 1, 7_i64, 7),
            ([Some(7), None], 2, 7, 50),
            ([None, Some(90)], 2, 90, 90),
            ([Some(7), Some(YEAR_3000_MS)], 2, 7, 50),
            ([Some(i64::MIN), Some(-9)], 1, -1, -1),
        ];
        for ([first, second], kind, stored_ms, highest_ms) in cases {
            let both = Batch::concat([&batch(first, false), &batch(second, true)]);
            let bytes = Header { time_ms: 50, ..both.header }.encode();
            assert_eq!((bytes[112], &bytes[104..112]), (kind, &stored_ms.to_le_bytes()[..]));
            assert_eq!(Header::decode(&bytes).unwrap().highest_timestamp_ms(), Some(highest_ms));
        }
    }
}
