//! The largest difference of each job, and the jobs whose differences are the worst.

use std::{cmp::Ordering, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use strum::Display;

use crate::{ChangedCall, Class, Job, Outcome, excerpt::excerpt, input, limits::EXAMPLE_COUNT_MAX};

/// How a difference is measured. Of two measures, the greater one is ranked as worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Measure {
    /// Another string, boolean or binary value. It has no magnitude.
    Content,
    /// The absolute difference between two numbers.
    #[strum(to_string = "absolute difference")]
    Absolute,
    /// The fraction of bits that differ, from 0 to 1.
    #[strum(to_string = "bit-error rate")]
    BitErrorRate,
    /// One minus the cosine similarity, from 0 to 2.
    #[strum(to_string = "cosine distance")]
    CosineDistance,
    /// A value is missing, empty or NaN, or has another type or length. It has no magnitude.
    Structure,
}

/// A measure and its value, if it has a magnitude. Greater is worse.
pub(crate) type Size = (Measure, Option<f64>);

/// One job and its largest difference. For an equal job, that is the largest one that a rule or noise allows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobDifference {
    pub job: Job,
    /// `TOPIC/PARTITION/OFFSET`. Set by the caller, who knows the topic.
    pub reference: Option<String>,
    /// The id that the job was submitted with, if any.
    pub id: Option<String>,
    /// An excerpt of the job's payload. `None` if the job is no longer retained.
    pub input: Option<String>,
    pub kind: Class,
    /// The schema of the old result, if the results differ.
    pub schema: Option<String>,
    pub path: Option<String>,
    pub measure: Option<Measure>,
    pub value: Option<f64>,
    /// Excerpts of the values at `path`, for a changed job. `None` if the path is absent.
    pub old: Option<String>,
    pub new: Option<String>,
    pub note: Option<String>,
    /// The job's error. If it failed in both versions, that of the new one.
    pub failure: Option<String>,
    /// Number of paths that changed.
    pub changed_paths: u64,
    /// Set if the job was scored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_score: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_score: Option<f64>,
    /// In a pipeline replay: the topic of the first step that had the recorded input and gave another output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub diverged_at: Option<String>,
    /// At most 10 of its changed, missing and extra calls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<ChangedCall>,
}

impl JobDifference {
    pub(crate) fn new(job: Job, kind: Class) -> Self {
        Self { job, kind, ..Self::default() }
    }

    /// Stores an excerpt of the job's payload. Only `payload` and `layout` of `input` are used.
    pub fn set_input(&mut self, input: &Outcome) {
        self.input = Some(input::excerpt(input));
    }

    /// The job's position, followed by its id.
    pub(crate) fn name(&self) -> String {
        self.id.as_ref().map_or_else(|| self.job.to_string(), |id| format!("{} {}", self.job, excerpt(id)))
    }

    /// Orders jobs of the same class and measure, the worst first.
    fn rank(&self, other: &Self) -> Ordering {
        let size = |job: &Self| (job.measure, job.value, job.changed_paths);
        size(other).partial_cmp(&size(self)).unwrap_or(Ordering::Equal).then(self.job.cmp(&other.job))
    }

    /// Jobs are ranked within their group, and greater groups are worse. `None` if the job did not get worse or change.
    fn group(&self) -> Option<(u8, Option<Measure>)> {
        let severity = match self.kind {
            Class::NewlyFailing => 4,
            Class::OnlyNew if self.failure.is_some() => 3,
            Class::Changed => 2,
            Class::Missing => 1,
            Class::NewlyFixed => 0,
            Class::Equal | Class::BothFailed | Class::OnlyNew => return None,
        };
        Some((severity, self.measure))
    }
}

/// The worst [`EXAMPLE_COUNT_MAX`] jobs of each group, so that many failures do not hide the changed results.
#[derive(Debug, Default)]
pub(crate) struct Worst(BTreeMap<(u8, Option<Measure>), Vec<JobDifference>>);

impl Worst {
    pub(crate) fn add(&mut self, job: JobDifference) {
        let Some(group) = job.group() else { return };
        let jobs = self.0.entry(group).or_default();
        jobs.insert(jobs.partition_point(|kept| kept.rank(&job).is_lt()), job);
        jobs.truncate(EXAMPLE_COUNT_MAX);
    }

    pub(crate) fn into_sorted(self) -> Vec<JobDifference> {
        self.0.into_values().rev().flatten().collect()
    }
}

/// Selects `count` of the sorted jobs for a report: the worst of each group, then the second worst, and so on. Missing
/// and newly fixed jobs say less, and get fewer rows.
pub(crate) fn selection(worst: &[JobDifference], count: usize) -> Vec<&JobDifference> {
    let rounds = worst.chunk_by(|one, other| one.group() == other.group()).flat_map(|group| {
        let step = if matches!(group[0].kind, Class::Missing | Class::NewlyFixed) { 4 } else { 1 };
        (0..group.len()).map(move |rank| rank * step)
    });
    let mut chosen: Vec<_> = rounds.zip(0..).collect();
    chosen.sort_unstable();
    chosen.truncate(count);
    chosen.sort_unstable_by_key(|(_, index)| *index);
    chosen.into_iter().map(|(_, index): (_, usize)| &worst[index]).collect()
}
