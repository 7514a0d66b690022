//! Merges the queued results of several workers into one log entry (ADR 51).
//!
//! An entry costs each replica far more than a record does, and a worker with one job sends one result at a time.

use std::collections::BTreeSet;

use arqon_proto::{Batch, Compression, wire::Stamps};
use prost::Message;

use crate::log::Submission;

/// A larger batch is worth an entry of its own.
const PART_SIZE_MAX: usize = 4 << 10;
const PART_COUNT_MAX: usize = 64;

/// Results of different jobs, in submission order.
#[derive(Default)]
pub(crate) struct MergedResults {
    pub parts: Vec<Submission>,
    jobs: BTreeSet<u64>,
}

impl MergedResults {
    /// Adds a submission to a results topic, or returns it if it needs another entry.
    pub(crate) fn add(&mut self, submission: Submission) -> Option<Submission> {
        let Some((_, stamps)) = mergeable(&submission) else { return Some(submission) };
        let jobs = || stamps.stamps.iter().map(|stamp| stamp.offset);
        // Admission compares an entry with earlier entries, not with itself.
        if self.parts.len() == PART_COUNT_MAX || jobs().any(|job| self.jobs.contains(&job)) {
            return Some(submission);
        }
        self.jobs.extend(jobs());
        self.parts.push(submission);
        None
    }

    /// The entry for all parts.
    pub(crate) fn build(&self) -> (Batch, Stamps) {
        let parts = self.parts.iter().filter_map(mergeable);
        let mut merged = Stamps::default();
        for (_, stamps) in parts.clone() {
            for stamp in &stamps.stamps {
                merged.push(stamps.sources[stamp.source as usize].clone(), stamp.clone());
            }
        }
        let mut batch = Batch::concat(parts.map(|(batch, _)| batch));
        batch.set_stamps(merged.encode_to_vec().into());
        (batch, merged)
    }
}

/// The batch and stamps of small results that need no check besides admission.
fn mergeable(submission: &Submission) -> Option<(&Batch, &Stamps)> {
    let Submission::Data {
        batch, stamps: Some(stamps), partition_count: 0, evaluation: None, predecessor: None, ..
    } = submission
    else {
        return None;
    };
    let is_plain = batch.header.compression == Compression::None && stamps.stamps.iter().all(|at| at.job.is_none());
    (is_plain && batch.header.batch_size() <= PART_SIZE_MAX).then_some((batch, &**stamps))
}
