//! Prefetched jobs whose time to live ends before they start. The worker returns them, and the leader decides by its
//! own clock whether they have expired.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::{Batch, DecodeError, EXPIRES_HEADER, StampIndex, TTL_HEADER};
use tokio::time::Instant;

use crate::event::Event;

/// Grace period for a newly leased job. Without it, a worker whose clock runs ahead would return the job forever.
const GRACE_PERIOD: Duration = Duration::from_millis(100);

/// Computes the expiry times of the jobs in a newly received batch.
pub(crate) struct Expiries<'a> {
    batch: &'a Batch,
    /// Decoded lazily, because most batches have no job that expires.
    stamps: Option<StampIndex>,
}

impl<'a> Expiries<'a> {
    pub(crate) fn new(batch: &'a Batch) -> Self {
        Self { batch, stamps: None }
    }

    /// # Errors
    /// The broker metadata is malformed.
    pub(crate) fn of(&mut self, job: &Event) -> Result<Option<Instant>, DecodeError> {
        // The header's time counts from when the job was first written, which only its stamp knows.
        if !job.headers.keys().any(|name| name == TTL_HEADER || name == EXPIRES_HEADER) {
            return Ok(None);
        }
        if self.stamps.is_none() {
            self.stamps = StampIndex::new(&self.batch.stamps, self.batch.header.record_count)?;
        }
        let Some(stamps) = &self.stamps else { return Ok(None) };
        let index = job.offset - self.batch.header.base_offset.0;
        let expires_ms = stamps.read(index, |stamp| stamp.job.map_or(0, |job| job.expires_ms))?;
        let left = (UNIX_EPOCH + Duration::from_millis(expires_ms)).duration_since(SystemTime::now());
        Ok(Instant::now().checked_add(left.unwrap_or_default().max(GRACE_PERIOD)).filter(|_| expires_ms > 0))
    }
}
