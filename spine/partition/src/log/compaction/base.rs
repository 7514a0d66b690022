//! The parts of a base. Each holds data batches, compressed together because many have a single record.

use arqon_proto::{
    Batch, BatchKind, Compression, DecodeError,
    wire::{self, BasePart, BasePartRef, compaction_command::Command},
};
use arqon_raft::run_blocking;
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::CompactedView,
};
use bytes::BytesMut;
use prost::Message;

use crate::{Replica, log::read_ahead};

/// A part ends once it has this many bytes before compression. A publish may have to wait for one part.
pub(super) const PART_SIZE: usize = 256 << 10;
// An almost full part may get an almost full run that ends in the largest record, and the stamps of that run.
const _: () = assert!(3 * PART_SIZE + arqon_proto::limits::LARGE_RECORD_SIZE_MAX < arqon_proto::limits::BATCH_SIZE_MAX);

/// Packs batches into parts.
pub(super) struct PartWriter {
    compression: Compression,
    plain: BytesMut,
    open: BasePart,
    /// The parts that are complete.
    pub ready: Vec<BasePart>,
}

impl PartWriter {
    /// `open` is the next part, without its records.
    pub(super) fn new(compression: Compression, open: BasePart) -> Self {
        Self { compression, plain: BytesMut::new(), open, ready: Vec::new() }
    }

    pub(super) fn push(&mut self, mut batch: Batch) {
        // It is local to a replica, and would not compress.
        batch.header.chain = 0;
        batch.encode_into(&mut self.plain);
        (self.open.next_offset, self.open.last_time_ms) = (batch.header.next_offset().0, batch.header.time_ms);
        self.open.record_count += u64::from(batch.header.record_count);
        if self.plain.len() >= PART_SIZE {
            self.flush();
        }
    }

    /// Completes the open part, and returns how many parts there have been.
    pub(super) fn flush(&mut self) -> u64 {
        if !self.plain.is_empty() {
            let mut packed = Batch::internal(BatchKind::Control, self.plain.split().freeze());
            let mut data = BytesMut::new();
            packed.compress(self.compression);
            packed.encode_into(&mut data);
            let next = BasePart { number: self.open.number + 1, ..Default::default() };
            self.ready.push(BasePart { data: data.freeze(), ..std::mem::replace(&mut self.open, next) });
        }
        self.open.number
    }
}

pub(super) fn part_in(entry: &Batch) -> Option<BasePart> {
    match wire::ControlRecord::decode(entry.records.clone()).ok()?.compaction?.command? {
        Command::Part(part) => Some(part),
        _ => None,
    }
}

fn unpack(entry: Option<&Batch>) -> Result<Vec<Batch>, DecodeError> {
    let mut part = entry.and_then(part_in).ok_or(DecodeError::Protobuf { what: "part of a base" })?;
    let mut plain = Batch::split_from(&mut part.data)?.decompressed()?.records;
    std::iter::from_fn(|| (!plain.is_empty()).then(|| Batch::split_from(&mut plain))).collect()
}

impl Replica {
    /// About `size_max` bytes of the batches that have records from `offset` on. There is at least one if the offset is
    /// readable and before the cut.
    pub(crate) async fn read_base(
        &self,
        view: &CompactedView,
        offset: u64,
        size_max: usize,
    ) -> Result<Vec<Batch>, Error> {
        let mut batches = Vec::new();
        let mut size = 0;
        for part in view.parts_from(offset) {
            let mut more = self.read_part(view, part).await?;
            more.retain(|batch| batch.header.next_offset().0 > offset);
            size += more.iter().map(|batch| batch.header.batch_size()).sum::<usize>();
            batches.append(&mut more);
            if size + PART_SIZE > size_max {
                break;
            }
        }
        read_ahead::truncate(&mut batches, size_max);
        Ok(batches)
    }

    /// The offset of the first batch of the base at or after `time_ms`.
    pub(in crate::log) async fn base_offset_at_time(
        &self,
        view: &CompactedView,
        time_ms: u64,
    ) -> Result<Option<u64>, Error> {
        let Some(part) = view.parts_from(view.start).iter().find(|part| part.last_time_ms >= time_ms) else {
            return Ok(None);
        };
        let batches = self.read_part(view, part).await?;
        Ok(batches.iter().find(|batch| batch.header.time_ms >= time_ms).map(|batch| batch.header.base_offset.0))
    }

    pub(super) async fn read_part(&self, view: &CompactedView, part: &BasePartRef) -> Result<Vec<Batch>, Error> {
        let entries = self.read_entries(part.index..part.index + 1, 1).await.map_err(|cause| {
            // A pass has overtaken the read, or this replica has installed a snapshot and not yet applied the new base.
            let is_purged = self.group.log().purged().is_some_and(|purged| part.index <= purged.index.0);
            let is_current = self.compacted().is_some_and(|now| now.base.index == view.base.index);
            if !is_current || (is_purged && self.leading_term().is_none()) { self.moved_error() } else { cause }
        })?;
        self.decode(move || unpack(entries.first())).await
    }

    /// Decodes stored records off the runtime's threads.
    pub(in crate::log) async fn decode<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, DecodeError> + Send + 'static,
    ) -> Result<T, Error> {
        let decoded = run_blocking(self.group.log().store_has_threads(), work).await;
        decoded.map_err(|cause| error(ErrorKind::Internal, cause))?.map_err(|cause| {
            error(ErrorKind::Damaged, format_args!("cannot decode the records of {}: {cause}", self.name()))
        })
    }
}
