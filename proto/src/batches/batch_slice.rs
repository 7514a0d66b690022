//! Slices a batch into smaller batches, for a worker that gets only some of its jobs, and for compaction.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use crate::{Batch, BatchKind, Compression, DecodeError, Offset, RecordCursor, RecordRef, StampIndex};

/// The overhead of an extra batch is about that of sending this many unwanted bytes.
const GAP_SIZE_MIN: usize = 2 << 10;

/// Consecutive records: their indexes and their byte range in the records section.
struct Run {
    records: Range<usize>,
    bytes: Range<usize>,
}

impl Batch {
    /// Slices out the records at `offsets` (ascending) without copying them. Nearby records share a slice, which then
    /// includes the records between them. `stamps` must be the index of this batch's stamps.
    ///
    /// Returns `None` if the batch is compressed or not a data batch, if an offset is not in it, or if the slices would
    /// hold more than half of its record bytes.
    #[must_use]
    pub fn slices(&self, offsets: impl IntoIterator<Item = Offset>, stamps: Option<&StampIndex>) -> Option<Vec<Self>> {
        let is_plain = self.header.kind == BatchKind::Data && self.header.compression == Compression::None;
        if !is_plain || stamps.is_none() != self.stamps.is_empty() {
            return None;
        }
        let runs = self.runs(offsets, GAP_SIZE_MIN + stamps.map_or(0, StampIndex::shared_size))?;
        if runs.iter().map(|run| run.bytes.len()).sum::<usize>() * 2 > self.records.len() {
            return None;
        }
        let mut encoded = BytesMut::new();
        Some(runs.into_iter().map(|run| self.slice(run, stamps, &mut encoded)).collect())
    }

    /// Calls `emit` with the records that `keep` selects by offset, as uncompressed batches of consecutive records. A
    /// batch ends once it has `size` bytes of records. Records keep their offsets, times, sequences and stamps.
    ///
    /// # Errors
    /// The records or stamps are malformed.
    pub fn filter(
        &self,
        size: usize,
        mut keep: impl FnMut(u64, &RecordRef<'_>) -> bool,
        emit: impl FnMut(Self),
    ) -> Result<(), DecodeError> {
        let plain = self.decompressed()?;
        let stamps = StampIndex::new(&self.stamps, self.header.record_count)?;
        let mut cursor = RecordCursor::new(&plain)?;
        let mut runs = Vec::<Run>::new();
        for index in 0.. {
            let begin = cursor.position();
            let Some((record, _)) = cursor.read()? else { break };
            if !keep(self.header.base_offset.0 + index as u64, &record) {
                continue;
            }
            match runs.last_mut().filter(|last| last.records.end == index && last.bytes.len() < size) {
                Some(last) => (last.records.end, last.bytes.end) = (index + 1, cursor.position()),
                None => runs.push(Run { records: index..index + 1, bytes: begin..cursor.position() }),
            }
        }
        let mut encoded = BytesMut::new();
        runs.into_iter().map(|run| plain.slice(run, stamps.as_ref(), &mut encoded)).for_each(emit);
        Ok(())
    }

    /// `encoded` is a buffer for the stamps.
    fn slice(&self, run: Run, stamps: Option<&StampIndex>, encoded: &mut BytesMut) -> Self {
        let records = self.records.slice(run.bytes);
        let mut header = self.header.clone();
        header.base_offset.0 += run.records.start as u64;
        header.base_sequence += if header.has_producer() { run.records.start as u64 } else { 0 };
        header.record_count = run.records.len() as u32;
        header.records_size = records.len() as u32;
        header.records_size_plain = header.records_size;
        header.records_crc = crc32fast::hash(&records);
        let mut part = Self { header, stamps: Bytes::new(), records };
        if let Some(stamps) = stamps {
            stamps.encode_part(run.records, encoded);
            part.set_stamps(encoded.split().freeze());
        }
        part
    }

    /// The runs that cover the records at `offsets`. Gaps of less than `gap_size_min` bytes are included.
    fn runs(&self, offsets: impl IntoIterator<Item = Offset>, gap_size_min: usize) -> Option<Vec<Run>> {
        let mut cursor = RecordCursor::new(self).ok()?;
        let mut runs = Vec::<Run>::new();
        let mut next = 0;
        for offset in offsets {
            let index = offset.0.checked_sub(self.header.base_offset.0)? as usize;
            if !(next..self.header.record_count as usize).contains(&index) {
                return None;
            }
            (next..index).try_for_each(|_| cursor.skip()).ok()?;
            let begin = cursor.position();
            cursor.skip().ok()?;
            next = index + 1;
            match runs.last_mut().filter(|last| begin - last.bytes.end < gap_size_min) {
                Some(last) => (last.records.end, last.bytes.end) = (next, cursor.position()),
                None => runs.push(Run { records: index..next, bytes: begin..cursor.position() }),
            }
        }
        Some(runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, ProducerStamp, Record, decode_stamps, encode_stamps, wire::StampSource};

    /// Slices a batch with offsets 100 to 119, whose payloads and causes count from 0.
    fn slices(offsets: &[u64]) -> Option<Vec<Batch>> {
        let mut builder = BatchBuilder::new();
        for number in 0..20 {
            builder.push(&Record { payload: vec![number; 1_000].into(), ..Record::default() }).unwrap();
        }
        let producer = ProducerStamp { id: [1; 16], epoch: 1, base_sequence: 40 };
        let mut batch = builder.build(Compression::None, Some(producer));
        batch.header.base_offset = Offset(100);
        let source = |number| StampSource { topic: format!("{}.jobs", number % 2), ..Default::default() };
        batch.set_stamps(encode_stamps((0..20).map(|number| (source(number), number, 1))));
        batch.slices(offsets.iter().copied().map(Offset), StampIndex::new(&batch.stamps, 20).unwrap().as_ref())
    }

    #[test]
    fn slices_hold_their_records_with_sequences_and_stamps() {
        let mut held = Vec::new();
        for part in slices(&[102, 104, 111, 119]).unwrap() {
            let mut encoded = BytesMut::new();
            part.encode_into(&mut encoded);
            let read = Batch::split_from(&mut encoded.freeze()).unwrap();
            let numbers = read.header.base_offset.0 - 100..read.header.next_offset().0 - 100;
            assert_eq!(read.header.base_sequence, 40 + numbers.start);
            let stamps = decode_stamps(&read.stamps, read.header.record_count).unwrap().unwrap();
            let mut records = RecordCursor::new(&read).unwrap();
            for (number, stamp) in numbers.clone().zip(stamps.iter()) {
                assert_eq!(u64::from(records.read().unwrap().unwrap().0.payload[0]), number);
                assert_eq!((stamp.offset, &stamp.source.topic), (number, &format!("{}.jobs", number % 2)));
            }
            held.push(numbers);
        }
        assert_eq!(held, [2..5, 11..12, 19..20]);
    }

    #[test]
    fn no_slices_for_invalid_offsets_or_for_most_of_the_batch() {
        let most: Vec<_> = (100..115).collect();
        for offsets in [&[99][..], &[103, 120], &[105, 103], &most] {
            assert!(slices(offsets).is_none(), "{offsets:?}");
        }
    }
}
