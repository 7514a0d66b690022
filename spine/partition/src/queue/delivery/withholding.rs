//! Returns jobs to their queue after the grant, if a check finds that they may not start yet.

use arqon_proto::{Batch, wire};
use arqon_spine_core::error::Error;

use crate::{
    Replica,
    queue::{handle::QueueHandle, leases::receipts::GrantedLeases},
};

/// Redeliveries come first, so a fixed delay would let many withheld jobs starve the others.
const DELAY_MS_MIN: u64 = 20;
const DELAY_MS_MAX: u64 = 60_000;

/// A grant that has not been sent to its worker yet.
pub(crate) struct Unsent<'a> {
    pub replica: &'a Replica,
    pub queue: &'a QueueHandle,
    pub granted: &'a GrantedLeases,
    pub leases: &'a mut Vec<wire::Lease>,
    pub batches: &'a mut Vec<Batch>,
}

impl Unsent<'_> {
    /// The lease time of its jobs.
    pub(crate) fn lease_ms(&self) -> u32 {
        self.leases.first().map_or(0, |lease| lease.lease_ms)
    }

    /// Removes the jobs whose offsets `must_wait` selects, without using up an attempt. Their delay doubles with each
    /// delivery, up to `delay_ms_max`.
    ///
    /// # Errors
    /// None of the grant may be delivered.
    pub(crate) async fn withhold(&mut self, must_wait: impl Fn(u64) -> bool, delay_ms_max: u64) -> Result<(), Error> {
        self.queue.require_queue()?;
        let withheld: Vec<_> = {
            let shared = self.replica.machine.lock();
            let state = shared.state.queue(&self.granted.group);
            // A job may have been cancelled during the check. The nack frees its key and its slot.
            let is_withheld = |lease: &mut wire::Lease| {
                must_wait(lease.offset) || !state.is_some_and(|it| it.is_leased(lease.offset, lease.attempt))
            };
            let removed = self.leases.extract_if(.., is_withheld);
            removed.map(|it| wire::LeaseRef { offset: it.offset, attempt: it.attempt }).collect()
        };
        let Some(delivery_count) = withheld.iter().map(|lease| lease.attempt).min() else { return Ok(()) };
        // The first delay is short, because the check may only have met an election.
        let backoff_ms = 250_u64 << delivery_count.min(8);
        self.batches.retain(|batch| {
            let offsets = batch.header.base_offset.0..batch.header.next_offset().0;
            self.leases.iter().any(|lease| offsets.contains(&lease.offset))
        });
        let nack = wire::Nack {
            group: self.granted.group.clone(),
            queue_id: self.granted.queue_id,
            leases: withheld,
            delay_ms: delay_ms_max.min(backoff_ms).clamp(DELAY_MS_MIN, DELAY_MS_MAX) as u32,
            unstarted: true,
            ..Default::default()
        };
        self.queue.nack(nack).await.map(drop)
    }
}
