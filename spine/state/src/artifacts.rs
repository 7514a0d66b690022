//! Tracks the age of the oldest artifact that the retained records of a partition reference.
//!
//! ```text
//!   offset      3   9      20        no later record references an older artifact,
//!   stored at   5h  7h     8h        so the first entry is the minimum over all retained records
//! ```

use std::collections::VecDeque;

use arqon_proto::wire::{JobStamp, NamedArtifacts};

/// Times are rounded down to this step to keep the number of entries small.
const STEP_MS: u64 = 3_600_000;

/// Sorted by both offset and time.
#[derive(Debug, Default, PartialEq)]
pub struct Artifacts {
    named: VecDeque<NamedArtifacts>,
}

impl Artifacts {
    /// Records the artifact references of committed records.
    pub(crate) fn record(&mut self, base_offset: u64, jobs: &[(u64, JobStamp)]) {
        for (index, job) in jobs.iter().filter(|(_, job)| job.artifacts_ms > 0) {
            let (offset, time_ms) = (base_offset + index, (job.artifacts_ms - job.artifacts_ms % STEP_MS).max(1));
            // This record is retained longer than earlier ones, so it supersedes them.
            while self.named.back().is_some_and(|last| last.time_ms >= time_ms) {
                self.named.pop_back();
            }
            self.named.push_back(NamedArtifacts { offset, time_ms });
        }
    }

    /// Drops the entries below `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        while self.named.front().is_some_and(|first| first.offset < offset) {
            self.named.pop_front();
        }
    }

    /// When the oldest referenced artifact was stored, rounded down to the hour.
    pub fn first_ms(&self) -> Option<u64> {
        self.named.front().map(|first| first.time_ms)
    }

    pub(crate) fn encode(&self) -> Vec<NamedArtifacts> {
        self.named.iter().copied().collect()
    }

    pub(crate) fn decode(named: Vec<NamedArtifacts>) -> Self {
        Self { named: named.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = STEP_MS;

    #[test]
    fn the_oldest_artifact_is_reported_until_its_last_reference_is_trimmed() {
        let mut artifacts = Artifacts::default();
        assert_eq!(artifacts.first_ms(), None);
        for (offset, time_ms) in [(0, 9 * HOUR), (1, 0), (2, 5 * HOUR + 7), (3, 6 * HOUR), (4, 5 * HOUR), (5, 8 * HOUR)]
        {
            artifacts.record(offset, &[(0, JobStamp { artifacts_ms: time_ms, ..Default::default() })]);
        }
        for (log_start, first_ms) in
            [(0, Some(5 * HOUR)), (3, Some(5 * HOUR)), (4, Some(5 * HOUR)), (5, Some(8 * HOUR)), (6, None)]
        {
            artifacts.trim(log_start);
            assert_eq!(artifacts.first_ms(), first_ms, "{log_start}");
            assert_eq!(Artifacts::decode(artifacts.encode()), artifacts);
        }
    }
}
