//! Counts the events that a trim or other limits would delete.

use arqon_proto::Offset;
use arqon_spine_core::error::Error;

use super::{Retention, TrimBefore};

/// Events that expire within this time are counted too, since a change takes a while to confirm and to apply.
const LOOKAHEAD_MS: u64 = 60_000;

impl Retention {
    /// The log start after a trim, which has the errors of [`Self::trim`].
    pub(crate) async fn start_after_trim(&self, before: TrimBefore) -> Result<Offset, Error> {
        self.replica.require_leader()?;
        let (before, inexact) = self.trim_offset(before).await?;
        inexact.map_or(Ok(()), Err)?;
        if self.replica.is_compacted() {
            return Ok(before);
        }
        let plan = self.plan_trim(before).await?;
        plan.failure.map_or(Ok(Offset(plan.start.map_or(0, |start| start.offset))), Err)
    }

    /// The first offset within these limits by the wall clock, as if nothing held events. A limit of 0 is none.
    pub(crate) async fn start_within(&self, age_ms: u64, size: u64) -> Result<Offset, Error> {
        let replica = &self.replica;
        replica.require_leader()?;
        let mut start = Offset(0);
        if age_ms > 0 {
            let cutoff_ms = (replica.services.now_ms() + LOOKAHEAD_MS).saturating_sub(age_ms);
            start = replica.offset_at_time(self.timestamp_of(cutoff_ms)).await?;
        }
        if size == 0 {
            return Ok(start);
        }
        if let Some(view) = replica.compacted() {
            // Which keys remain depends on the next pass.
            return Ok(if view.base_size() + view.dirty_size > size { Offset(u64::MAX) } else { start });
        }
        if replica.machine.archive_index().is_some() {
            let (last, _) = replica.archive_reader()?.last_expired(|_, later_size| later_size >= size).await;
            start = start.max(Offset(last.map_or(0, |last| last.next_offset)));
        }
        let local = replica.group.log().retention_point(0, None, Some(size), Offset(u64::MAX));
        Ok(local.map_or(start, |(_, end)| end.max(start)))
    }
}
