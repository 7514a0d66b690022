//! The records of compacted topics: keys and tombstones.

use prost::Message;

use crate::{
    RecordRef,
    wire::{Partitioner, RecordExtension, TopicDescription},
};

/// The extension that makes a record with an empty payload a tombstone. It can be appended to another extension.
pub const TOMBSTONE_EXTENSION: &[u8] = &[0x88, 0x01, 0x01];

/// Whether a record has a null payload, which in a compacted topic deletes its key. An empty payload is a value.
#[must_use]
pub fn is_tombstone(extension: &[u8], payload: &[u8]) -> bool {
    payload.is_empty() && RecordExtension::decode(extension).is_ok_and(|extension| extension.null_payload)
}

impl RecordRef<'_> {
    /// See [`is_tombstone`].
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        is_tombstone(self.extension, self.payload)
    }

    /// Whether the record has a key. Only Kafka clients can write an empty one.
    #[must_use]
    pub fn has_key(&self) -> bool {
        !self.key.is_empty() || RecordExtension::decode(self.extension).is_ok_and(|extension| extension.empty_key)
    }
}

impl TopicDescription {
    /// Whether a tombstone in the partitioner's partition may miss its key, because Kafka producers may choose any other.
    #[must_use]
    pub fn may_have_misplaced_keys(&self) -> bool {
        let accepts_any_partition = self.partitioner() == Partitioner::Murmur2 && !self.places_keys;
        self.compaction.is_some() && self.partitions.len() > 1 && accepts_any_partition
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_null_payload_is_a_tombstone() {
        assert_eq!(RecordExtension { null_payload: true, ..Default::default() }.encode_to_vec(), TOMBSTONE_EXTENSION);
        assert!(is_tombstone(TOMBSTONE_EXTENSION, b""));
        assert!(!is_tombstone(TOMBSTONE_EXTENSION, b"value") && !is_tombstone(b"", b"") && !is_tombstone(b"\xff", b""));
    }
}
