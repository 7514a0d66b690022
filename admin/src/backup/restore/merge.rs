//! Merges small batches, because each write costs a round trip and an fsync regardless of its size.

use arqon_proto::{Batch, BatchBuilder, Compression, DecodeError, records};

/// The largest merged batch, in bytes of records. A larger batch is sent as it is.
const SIZE_MAX: usize = 256 << 10;
const RECORD_COUNT_MAX: u32 = 10_000;

/// Merges consecutive batches. The grouping depends only on where it starts, so a rerun of a restore forms the same
/// batches as those that may still be in flight.
#[derive(Default)]
pub(super) struct Merger {
    compression: Compression,
    records: BatchBuilder,
}

impl Merger {
    /// Adds the next batch, and returns the batches that are ready to send, in order.
    ///
    /// # Errors
    /// Its records cannot be read.
    pub(super) fn add(&mut self, batch: Batch) -> Result<Vec<Batch>, DecodeError> {
        let header = &batch.header;
        let size = header.records_size_plain as usize;
        let count = header.record_count;
        let has_room =
            self.records.size() + size <= SIZE_MAX && self.records.record_count() + count <= RECORD_COUNT_MAX;
        let mut ready = Vec::new();
        if !has_room || header.compression != self.compression {
            ready.extend(self.finish());
        }
        if size > SIZE_MAX || count > RECORD_COUNT_MAX {
            ready.push(batch);
            return Ok(ready);
        }
        self.compression = header.compression;
        records::<DecodeError>(&batch, |_, record| self.records.push(&record.to_record()))?;
        Ok(ready)
    }

    /// Returns the records that are still buffered.
    pub(super) fn finish(&mut self) -> Option<Batch> {
        let records = std::mem::take(&mut self.records);
        (records.record_count() > 0).then(|| records.build(self.compression, None))
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{Record, RecordRef, limits};

    use super::*;

    fn batch(numbers: std::ops::Range<u32>, size: usize, compression: Compression) -> Batch {
        let mut builder = BatchBuilder::new();
        for number in numbers {
            let mut payload = number.to_le_bytes().to_vec();
            payload.resize(size, 7);
            let extension = vec![8, 1].into();
            let headers = vec![("traceparent".into(), "x".into())];
            builder.push(&Record { payload: payload.into(), extension, headers, ..Record::default() }).unwrap();
        }
        builder.build(compression, None)
    }

    fn all(batches: &[Batch]) -> Vec<Record> {
        let mut out = Vec::new();
        for batch in batches {
            let take = |_, record: RecordRef<'_>| {
                out.push(record.to_record());
                Ok(())
            };
            records::<DecodeError>(batch, take).unwrap();
        }
        out
    }

    #[test]
    fn single_event_batches_are_merged_without_changing_the_events() {
        let large = limits::PAYLOAD_SIZE_MAX;
        let mut written: Vec<_> = (0..5_000).map(|number| batch(number..number + 1, 100, Compression::None)).collect();
        written.push(batch(5_000..5_001, large, Compression::None));
        written.extend((5_001..6_000).map(|number| batch(number..number + 1, 5_000, Compression::Zstd)));
        let mut merger = Merger::default();
        let mut merged: Vec<_> = written.iter().flat_map(|batch| merger.add(batch.clone()).unwrap()).collect();
        merged.extend(merger.finish());
        assert_eq!(all(&merged), all(&written));
        assert!(merged.len() < 50, "{} batches", merged.len());
        assert!(merged.iter().all(|batch| batch.header.records_size_plain as usize <= large + 1_000));
    }
}
