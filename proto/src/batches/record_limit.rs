//! How large a new record may be, given its topic's `message_size_max`. Readers accept every size up to
//! [`RecordLimit::LARGEST`], so the setting can be lowered at any time.

use crate::{
    RecordParts,
    limits::{
        KAFKA_MESSAGE_SIZE_DEFAULT, LARGE_RECORD_PAYLOAD_SIZE_MAX, LARGE_RECORD_SIZE_MAX, PAYLOAD_SIZE_MAX,
        RECORD_SIZE_MAX,
    },
};

/// A limit on the size of a record and of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordLimit {
    payload_size: usize,
}

impl RecordLimit {
    /// Of a topic without the setting. Clients of every version read such records.
    pub const DEFAULT: Self = Self { payload_size: PAYLOAD_SIZE_MAX };
    /// The most that any setting allows.
    pub const LARGEST: Self = Self { payload_size: LARGE_RECORD_PAYLOAD_SIZE_MAX };

    /// For native producers and circuits, where the setting limits each payload.
    #[must_use]
    pub fn of(message_size_max: u32) -> Self {
        match message_size_max {
            0 => Self::DEFAULT,
            size => Self::stored(size).min(Self { payload_size: size as usize }),
        }
    }

    /// For any producer. Kafka applies the setting to a compressed batch, whose records may be larger than it.
    #[must_use]
    pub fn stored(message_size_max: u32) -> Self {
        if message_size_max > KAFKA_MESSAGE_SIZE_DEFAULT { Self::LARGEST } else { Self::DEFAULT }
    }

    /// For a changed copy of `record`, which every client that reads the original must be able to read.
    #[must_use]
    pub fn of_stored(record: &RecordParts<'_>) -> Self {
        let is_large = record.payload.len() > PAYLOAD_SIZE_MAX || record.encoded_size() > RECORD_SIZE_MAX;
        if is_large { Self::LARGEST } else { Self::DEFAULT }
    }

    /// The largest payload, in bytes.
    #[must_use]
    pub const fn payload_size(self) -> usize {
        self.payload_size
    }

    /// The largest encoded record, in bytes.
    #[must_use]
    pub const fn record_size(self) -> usize {
        if self.payload_size > PAYLOAD_SIZE_MAX { LARGE_RECORD_SIZE_MAX } else { RECORD_SIZE_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, DecodeError, Record, check_each_record_within, check_records};

    #[test]
    fn only_a_setting_above_kafkas_default_allows_large_records() {
        let sizes = [0, 1_000, 1_048_588, 1_048_589, u32::MAX].map(|size| RecordLimit::of(size).payload_size());
        assert_eq!(sizes, [1 << 20, 1_000, 1 << 20, 1_048_589, 3 << 20]);
    }

    #[test]
    fn the_default_checks_refuse_a_record_that_readers_accept() {
        let by_payload = Record { payload: vec![1; LARGE_RECORD_PAYLOAD_SIZE_MAX].into(), ..Record::default() };
        let by_headers = Record { headers: vec![("a".to_owned(), "b".repeat(30_000)); 50], ..Record::default() };
        for record in [by_payload, by_headers] {
            let mut builder = BatchBuilder::new();
            assert!(builder.push(&record).is_err());
            builder.push_within(&record, RecordLimit::of_stored(&record.parts())).unwrap();
            let batch = builder.build(Compression::None, None);
            assert!(matches!(check_records(&batch), Err(DecodeError::TooLarge { .. })));
            check_each_record_within::<DecodeError>(&batch, RecordLimit::LARGEST, |_, _| Ok(())).unwrap();
        }
    }
}
