//! A delayed job is appended again when it becomes due, and so moves past a listing that reads backwards. Such a job is
//! listed at the offset that it had when the listing began.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use arqon_proto::{
    Batch, DecodeError, StampIndex,
    wire::{self, JobSummary},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use tokio::time::timeout;

use super::JobQuery;
use crate::log::scan::Scanner;

const READ_SIZE: usize = 1 << 20;
/// Bounds the search of the jobs that were written since the first page.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(4);

impl JobQuery<'_> {
    pub(super) async fn with_moved_jobs(&self) -> Result<wire::JobList, Error> {
        let end = self.request.end.filter(|end| *end > 0).unwrap_or_else(|| self.log_end());
        let page = self.by_state(end).await?;
        let covered = page.cursor.unwrap_or(0)..self.request.cursor.unwrap_or(end).min(end);
        if !self.replica.machine.lock().state.jobs().has_parked_in(covered.clone()) {
            return Ok(wire::JobList { end, ..page });
        }
        let too_old = |_| invalid("cursor", "too many jobs were written since the first page; start the listing again");
        let mut listed = timeout(SEARCH_TIMEOUT, self.moved_from(covered, end)).await.map_err(too_old)??;
        listed.extend(page.jobs.into_iter().map(|job| (job.current_offset, job)));
        let cursor = listed.keys().nth_back(self.limit()).map(|surplus| surplus + 1).or(page.cursor);
        let (positions, jobs) = listed.into_iter().rev().take(self.limit()).unzip();
        Ok(wire::JobList { jobs, cursor, end, positions, ..Default::default() })
    }

    fn log_end(&self) -> u64 {
        self.replica.group.readable().borrow().next_offset.0
    }

    /// The matching jobs that have moved from `covered` to `end` or beyond, by their earlier offset.
    async fn moved_from(&self, covered: Range<u64>, end: u64) -> Result<BTreeMap<u64, JobSummary>, Error> {
        let mut earlier_offsets = BTreeMap::new();
        let mut jobs = Vec::new();
        let mut next = end.max(self.replica.log_start().0);
        while next < self.log_end() {
            for batch in Scanner::new(self.replica, 1).read_from(next, READ_SIZE).await? {
                next = batch.header.next_offset().0;
                let moves = moves_in(&batch).map_err(|cause| error(ErrorKind::Internal, cause))?;
                for &(from, to) in &moves {
                    let earlier = earlier_offsets.get(&from).copied().unwrap_or(from);
                    earlier_offsets.extend(covered.contains(&earlier).then_some((to, earlier)));
                }
                if !moves.is_empty() {
                    jobs.extend(self.matches_in(&batch, |offset| earlier_offsets.contains_key(&offset))?);
                }
            }
            tokio::task::yield_now().await;
        }
        let found = self.with_results(wire::JobList { jobs, ..Default::default() }).await;
        Ok(found.jobs.into_iter().map(|job| (earlier_offsets[&job.current_offset], job)).collect())
    }
}

/// The previous and the new offset of each job that `batch` appends again.
fn moves_in(batch: &Batch) -> Result<Vec<(u64, u64)>, DecodeError> {
    let Some(stamps) = StampIndex::new(&batch.stamps, batch.header.record_count)? else { return Ok(Vec::new()) };
    let mut moves = Vec::new();
    for index in 0..u64::from(batch.header.record_count) {
        let origin = stamps.read(index, |stamp| stamp.job.and_then(|job| job.origin))?;
        moves.extend(origin.map(|origin| (origin.offset, batch.header.base_offset.0 + index)));
    }
    Ok(moves)
}
