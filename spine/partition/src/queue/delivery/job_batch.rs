//! A batch of jobs read for grants: looks up each job's stamp and extracts the parts to send to a worker.

use std::sync::{Arc, OnceLock};

use arqon_proto::{Batch, DecodeError, Offset, StampIndex, StampView, records};

use crate::queue::requests::Labels;

/// A batch smaller than this many bytes is sent whole, even if the worker gets only some of its jobs.
const WHOLE_SIZE_MAX: usize = 4 << 10;

/// A batch of jobs and the index of its stamps.
pub(crate) struct JobBatch {
    pub batch: Batch,
    /// Decoded lazily, because many batches are read but never inspected.
    stamps: OnceLock<Option<StampIndex>>,
    /// The hash of each job's key. Only limits per key need them.
    keys: OnceLock<Vec<Option<u64>>>,
    /// The index of each job whose schema differs from that of the job before, with that schema.
    schemas: OnceLock<Vec<(u32, String)>>,
    /// Only uncompressed records can be sliced.
    plain: OnceLock<Option<Batch>>,
}

/// The fields of a job's stamp that a grant needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct GrantStamp {
    pub expires_ms: u64,
    pub order: u64,
    pub hops: u32,
    pub is_step: bool,
    /// The offset at which the job was first published, if it has been rewritten since.
    pub first: Option<u64>,
}

impl JobBatch {
    pub(crate) fn new(mut batch: Batch) -> Arc<Self> {
        batch.clear_control();
        Arc::new(Self {
            batch,
            stamps: OnceLock::new(),
            keys: OnceLock::new(),
            schemas: OnceLock::new(),
            plain: OnceLock::new(),
        })
    }

    /// The size of the batch without compression, in bytes.
    pub(crate) fn plain_size(&self) -> usize {
        let header = &self.batch.header;
        header.batch_size() - header.records_size as usize + header.records_size_plain as usize
    }

    pub(crate) fn holds(&self, offset: u64) -> bool {
        (self.batch.header.base_offset..self.batch.header.next_offset()).contains(&Offset(offset))
    }

    pub(crate) fn grant_stamp(&self, offset: u64) -> GrantStamp {
        let read = |StampView { source, job, .. }: StampView<'_>| GrantStamp {
            expires_ms: job.map_or(0, |job| job.expires_ms),
            order: job.map_or(0, |job| job.order),
            hops: source.hops,
            is_step: job.is_some_and(|job| job.step),
            first: job.and_then(|job| Some(job.origin?.first)),
        };
        let index = offset - self.batch.header.base_offset.0;
        self.stamps().and_then(|stamps| stamps.read(index, read).ok()).unwrap_or_default()
    }

    /// The job's needs, if a worker with these labels does not meet them.
    pub(crate) fn unmet_needs(&self, offset: u64, labels: &Labels) -> Option<Arc<str>> {
        let read = |StampView { job, .. }: StampView<'_>| {
            job.filter(|job| !labels.meet(&job.needs)).map(|job| Arc::<str>::from(job.needs.as_str()))
        };
        self.stamps()?.read(offset - self.batch.header.base_offset.0, read).ok()?
    }

    /// The hash of the job's key, if it has one.
    pub(crate) fn key_hash(&self, offset: u64) -> Option<u64> {
        let hash_all = || {
            let mut hashes = Vec::new();
            // Invalid records are reported by the code that reads the jobs.
            let _ = records::<DecodeError>(&self.batch, |_, record| {
                hashes.push(arqon_proto::key_hash(record.key));
                Ok(())
            });
            hashes
        };
        *self.keys.get_or_init(hash_all).get((offset - self.batch.header.base_offset.0) as usize)?
    }

    /// The schema that the job names.
    pub(crate) fn schema(&self, offset: u64) -> &str {
        let read_all = || {
            let mut runs: Vec<(u32, String)> = Vec::new();
            // Invalid records are reported by the code that reads the jobs.
            let _ = records::<DecodeError>(self.plain().unwrap_or(&self.batch), |index, record| {
                if runs.last().is_none_or(|(_, schema)| schema != record.schema) {
                    runs.push((index, record.schema.to_owned()));
                }
                Ok(())
            });
            runs
        };
        let runs = self.schemas.get_or_init(read_all);
        let index = offset - self.batch.header.base_offset.0;
        runs[..runs.partition_point(|(first, _)| u64::from(*first) <= index)].last().map_or("", |(_, schema)| schema)
    }

    fn plain(&self) -> Option<&Batch> {
        self.plain.get_or_init(|| self.batch.decompressed().ok()).as_ref()
    }

    /// The parts of this batch that contain any of `jobs`, which must be in ascending order.
    pub(crate) fn parts_with(&self, jobs: &[Offset]) -> Vec<Batch> {
        let header = &self.batch.header;
        let before = |offset| jobs.partition_point(|job| *job < offset);
        let own = &jobs[before(header.base_offset)..before(header.next_offset())];
        // Slices must be smaller than half of the stored batch, which may be compressed.
        let own_size = own.len() * self.plain_size() / (header.record_count as usize).max(1);
        let is_few = own_size * 2 <= header.batch_size() && header.batch_size() > WHOLE_SIZE_MAX;
        let parts = is_few.then(|| self.plain()?.slices(own.iter().copied(), self.stamps()));
        parts.flatten().unwrap_or_else(|| vec![self.batch.clone()])
    }

    fn stamps(&self) -> Option<&StampIndex> {
        // Invalid stamps are reported by the code that reads the jobs.
        let index = || StampIndex::new(&self.batch.stamps, self.batch.header.record_count).ok().flatten();
        self.stamps.get_or_init(index).as_ref()
    }
}
