//! Tracks the age of the oldest artifact that the retained records of a partition reference.
//!
//! ```text
//!   offset      3   9      20        no later record references an older artifact,
//!   stored at   5h  7h     8h        so the first entry is the minimum over all retained records
//! ```

use std::collections::{BTreeMap, VecDeque};

use arqon_proto::wire::{ArtifactHold, JobStamp, NamedArtifacts};

/// Times are rounded down to this step to keep the number of entries small.
const STEP_MS: u64 = 3_600_000;

/// By [`ArtifactHold::topic`] and [`ArtifactHold::until_derived`]: offsets with times, sorted by both.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Artifacts {
    named: BTreeMap<(String, bool), VecDeque<(u64, u64)>>,
}

impl Artifacts {
    /// Records the artifact references of committed records.
    pub(crate) fn record(&mut self, base_offset: u64, jobs: &[(u64, JobStamp)]) {
        for (index, job) in jobs.iter().filter(|(_, job)| job.artifacts_ms > 0) {
            let unnamed =
                job.holds.is_empty().then(|| ArtifactHold { time_ms: job.artifacts_ms, ..Default::default() });
            for hold in job.holds.iter().cloned().chain(unnamed) {
                let time_ms = (hold.time_ms - hold.time_ms % STEP_MS).max(1);
                let named = self.named.entry((hold.topic, hold.until_derived)).or_default();
                // This record is retained longer than earlier ones, so it supersedes them.
                while named.back().is_some_and(|(_, last_ms)| *last_ms >= time_ms) {
                    named.pop_back();
                }
                named.push_back((base_offset + index, time_ms));
            }
        }
    }

    /// Drops the entries below `start`.
    pub(crate) fn trim(&mut self, start: u64) {
        self.named.values_mut().for_each(|named| named.retain(|(offset, _)| *offset >= start));
        self.named.retain(|_, named| !named.is_empty());
    }

    /// The oldest time in the selected topics, given that all edges have processed the records before `underived`.
    pub(crate) fn first_ms(&self, is_selected: impl Fn(&str) -> bool, underived: u64) -> Option<u64> {
        let selected = self.named.iter().filter(|((topic, _), _)| is_selected(topic));
        let first = selected.filter_map(|((_, until_derived), named)| {
            named.iter().find(|(offset, _)| !until_derived || *offset >= underived)
        });
        first.map(|(_, time_ms)| *time_ms).min()
    }

    pub(crate) fn encode(&self) -> Vec<NamedArtifacts> {
        let all = self.named.iter().flat_map(|(key, named)| named.iter().map(move |entry| (key.clone(), *entry)));
        all.map(|((topic, until_derived), (offset, time_ms))| NamedArtifacts { offset, time_ms, topic, until_derived })
            .collect()
    }

    pub(crate) fn decode(all: Vec<NamedArtifacts>) -> Self {
        let mut artifacts = Self::default();
        for NamedArtifacts { offset, time_ms, topic, until_derived } in all {
            artifacts.named.entry((topic, until_derived)).or_default().push_back((offset, time_ms));
        }
        artifacts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = STEP_MS;

    #[test]
    fn the_oldest_artifact_is_reported_until_its_last_reference_is_trimmed() {
        let mut artifacts = Artifacts::default();
        assert_eq!(artifacts.first_ms(|_| true, 0), None);
        for (offset, time_ms) in [(0, 9 * HOUR), (1, 0), (2, 5 * HOUR + 7), (3, 6 * HOUR), (4, 5 * HOUR), (5, 8 * HOUR)]
        {
            artifacts.record(offset, &[(0, JobStamp { artifacts_ms: time_ms, ..Default::default() })]);
        }
        for (log_start, first_ms) in
            [(0, Some(5 * HOUR)), (3, Some(5 * HOUR)), (4, Some(5 * HOUR)), (5, Some(8 * HOUR)), (6, None)]
        {
            artifacts.trim(log_start);
            assert_eq!(artifacts.first_ms(|_| true, 0), first_ms, "{log_start}");
            assert_eq!(Artifacts::decode(artifacts.encode()), artifacts);
        }
    }

    #[test]
    fn holds_are_by_topic_and_some_end_with_the_edges() {
        let mut artifacts = Artifacts::default();
        for (offset, topic, until_derived) in [(1, "a", true), (2, "b", false), (3, "a", false)] {
            let holds = vec![ArtifactHold { topic: topic.into(), time_ms: offset * HOUR, until_derived }];
            artifacts.record(offset, &[(0, JobStamp { artifacts_ms: offset * HOUR, holds, ..Default::default() })]);
        }
        let hours = |wanted, underived| artifacts.first_ms(|topic| topic == wanted, underived).map(|ms| ms / HOUR);
        assert_eq!([hours("a", 1), hours("a", 2), hours("b", 9), hours("", 0)], [Some(1), Some(3), Some(2), None]);
    }
}
