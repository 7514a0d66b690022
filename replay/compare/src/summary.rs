//! The result of a comparison. The same outcomes give identical JSON, regardless of their order.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Change, Class, Distribution, GroupFinding, Job, JobDifference, NewError, RunTime, Verdict, display::counted,
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub verdict: Verdict,
    pub counts: Counts,
    /// The paths that differ, excluding noise. At most 100, sorted by job count, highest first.
    pub paths: Vec<PathDifference>,
    /// Number of paths omitted. A lower bound if `paths_are_cut` is set.
    pub paths_left_out: u64,
    /// There were over 1,000 paths, and the deepest were not counted.
    pub paths_are_cut: bool,
    /// Every changed path, the most frequent first, and then the lost rankings. It is complete unless `paths_are_cut` is set.
    pub changes: Vec<Change>,
    pub noise: Noise,
    /// Rules that did not have the intended effect.
    pub rule_warnings: Vec<RuleWarning>,
    /// The worst jobs first: newly failing, failing without an old result, changed (by
    /// [`Measure`](crate::Measure), then by value), missing, newly fixed. At most 10 for each class and measure.
    pub worst: Vec<JobDifference>,
    /// At most 10 jobs with their change of a label or other content, which in `worst` any change of a number hides.
    pub changed_content: Vec<JobDifference>,
    /// The first 10 jobs that failed in both versions.
    pub both_failed: Vec<JobDifference>,
    /// At most 100, sorted by the number of changed jobs, highest first.
    pub distributions: Vec<Distribution>,
    /// Set by the caller, if it scored the results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score: Option<crate::Score>,
    /// The first of `failed_groups`, or else a group that leaves a path inconclusive.
    pub worst_group: Option<GroupFinding>,
    /// Groups of jobs that failed a test or the limit of a score, the worst first. They may overlap. At most 100.
    pub failed_groups: Vec<GroupFinding>,
    /// At most 100, the most frequent first.
    pub new_errors: Vec<NewError>,
    /// `None` if no new result has a run time.
    pub run_time: Option<RunTime>,
}

/// A rule, or an entry of one, that matched nothing, could not be applied, or accepts too much.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleWarning {
    /// The `schema` of the rule.
    pub schema: String,
    /// The key in the rules file, such as `cosine`; `schema` for the rule as a whole.
    pub key: String,
    pub path: Option<String>,
    pub problem: RuleProblem,
    /// Jobs to which it could not be applied, or in which a length changed.
    pub jobs: u64,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleProblem {
    MatchedNothing,
    NotApplicable,
    AcceptsEverything,
    /// A `cosine` entry accepted vectors whose Euclidean length changed.
    LengthChanged,
}

impl fmt::Display for RuleWarning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { schema, key, path, problem, jobs, reason } = self;
        let entry = path.as_ref().map(|path| format!("{key} {path:?} in ")).unwrap_or_default();
        let problem = match problem {
            RuleProblem::MatchedNothing => "matched nothing".to_owned(),
            RuleProblem::NotApplicable => format!("could not be applied to {}", counted(*jobs, "job")),
            RuleProblem::AcceptsEverything => "accepts everything".to_owned(),
            RuleProblem::LengthChanged => format!("accepts vectors of another length in {}", counted(*jobs, "job")),
        };
        write!(formatter, "{entry}the rule for schema {schema:?} {problem}: {reason}")
    }
}

/// Jobs by [`Class`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The total of all classes.
    pub jobs: u64,
    pub equal: u64,
    /// Equal jobs whose payloads differ, and in which rules or noise left no value to compare.
    pub unchecked: u64,
    pub both_failed: u64,
    pub changed: u64,
    /// Changed jobs that differ only in paths whose test is inconclusive, or that cannot be judged.
    pub undecided: u64,
    /// Changed jobs that break an explicit rule: `tolerance`, `cosine`, `bits` or `exact`.
    pub over_limit: u64,
    /// Changed jobs with a changed, missing or extra call.
    pub changed_calls: u64,
    /// Those of them whose result has not changed.
    pub changed_calls_only: u64,
    /// Jobs with a recorded call that was not compared, because the new version may make it outside a replay.
    pub unchecked_calls: u64,
    /// Jobs whose new run may do more than it lists: it has tested whether it has effects, or records no calls.
    #[serde(skip)]
    pub unlisted_calls: u64,
    pub newly_failing: u64,
    pub newly_fixed: u64,
    pub missing: u64,
    pub only_new: u64,
    /// Jobs without an old result that failed in the new version.
    pub only_new_failing: u64,
    /// Jobs that were not replayed because the filter could not be evaluated on them. They have no class.
    pub skipped: u64,
    /// Jobs whose old or new result could not be read. They have no class.
    pub unreadable: u64,
    /// Jobs that could not be run to their end. They have no class.
    pub unjudged: u64,
}

impl Counts {
    pub fn of(mut self, class: Class) -> u64 {
        *self.of_mut(class)
    }

    pub(crate) fn add(&mut self, class: Class) {
        self.jobs += 1;
        *self.of_mut(class) += 1;
    }

    fn of_mut(&mut self, class: Class) -> &mut u64 {
        match class {
            Class::Equal => &mut self.equal,
            Class::BothFailed => &mut self.both_failed,
            Class::Changed => &mut self.changed,
            Class::NewlyFailing => &mut self.newly_failing,
            Class::NewlyFixed => &mut self.newly_fixed,
            Class::Missing => &mut self.missing,
            Class::OnlyNew => &mut self.only_new,
        }
    }

    /// All jobs, including the skipped, unreadable and unjudged ones.
    pub fn selected(&self) -> u64 {
        self.jobs + self.skipped + self.unreadable + self.unjudged
    }

    /// Jobs that succeeded in both versions.
    pub fn both_succeeded(&self) -> u64 {
        self.equal + self.changed
    }

    /// Why these counts cannot show that the new version works, even if nothing differs.
    pub fn inconclusive(&self) -> Option<String> {
        let succeeded = self.both_succeeded();
        if succeeded == 0 {
            return Some("no job succeeded in both versions, so nothing was compared".to_owned());
        }
        (2 * self.unchecked > succeeded).then(|| {
            let unchecked = self.unchecked;
            let jobs = counted(succeeded, "job");
            format!("nothing was compared in {unchecked} of {jobs}: every value is ignored by the rules or is noise")
        })
    }
}

/// The largest differences at a path, over all jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extremes {
    /// Largest absolute difference between numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub absolute_max: Option<f64>,
    /// Largest difference between numbers relative to the larger magnitude: 0 to 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relative_max: Option<f64>,
    /// Lowest cosine similarity between vectors: -1 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cosine_min: Option<f64>,
    /// Highest bit-error rate: 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bit_error_rate_max: Option<f64>,
}

impl Extremes {
    pub(crate) fn join(&mut self, other: &Extremes) {
        let furthest = |one: &mut Option<f64>, other: Option<f64>, choose: fn(f64, f64) -> f64| {
            *one = one.zip(other).map(|(one, other)| choose(one, other)).or(*one).or(other);
        };
        furthest(&mut self.absolute_max, other.absolute_max, f64::max);
        furthest(&mut self.relative_max, other.relative_max, f64::max);
        furthest(&mut self.cosine_min, other.cosine_min, f64::min);
        furthest(&mut self.bit_error_rate_max, other.bit_error_rate_max, f64::max);
    }
}

/// A path in which results differ.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathDifference {
    /// The schema of the old results.
    pub schema: String,
    /// Such as `items[*].price`; `$` is the whole payload, `(schema)` the schema.
    pub path: String,
    /// Number of jobs that differ at this path.
    pub jobs: u64,
    pub extremes: Extremes,
    pub example: Example,
    /// The job with the largest change at this path. `None` for noise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worst: Option<JobDifference>,
}

impl PathDifference {
    /// The values that reports show.
    pub(crate) fn worst_example(&self) -> Example {
        match self.worst.clone() {
            Some(JobDifference { job, old, new, note, .. }) => Example { job, old, new, note },
            None => self.example.clone(),
        }
    }
}

/// The old and new value at a path, from the lowest job that differs there, shortened to the differing part.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Example {
    pub job: Job,
    /// JSON if the payload is JSON. `None` if the path is absent.
    pub old: Option<String>,
    pub new: Option<String>,
    /// Further detail about the difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The differences between two runs of the old version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Noise {
    /// Number of baseline jobs. If zero, no noise was measured.
    pub jobs: u64,
    /// Baseline jobs that failed in only one of the two runs. They are still compared.
    pub failing_once: u64,
    /// Jobs that count as equal because they differ only by noise.
    pub jobs_excused: u64,
    /// The paths that vary in the baseline. At most 100, sorted by job count, highest first.
    pub paths: Vec<NoisyPath>,
    pub paths_left_out: u64,
    /// There were over 1,000 paths. The deepest were not counted.
    pub paths_are_cut: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NoisyPath {
    /// The differences between two runs of the old version.
    #[serde(flatten)]
    pub noise: PathDifference,
    /// Jobs in which the new version differs there.
    pub new_jobs: u64,
    /// The differences between the versions. Values far above the baseline's deserve a look.
    pub new_extremes: Extremes,
}

impl Summary {
    /// The jobs that reports show, so that the caller can add their references, ids and inputs.
    pub fn shown_jobs(&mut self) -> impl Iterator<Item = &mut JobDifference> {
        self.worst
            .iter_mut()
            .chain(&mut self.changed_content)
            .chain(self.paths.iter_mut().filter_map(|path| path.worst.as_mut()))
    }

    /// The worst jobs of a class.
    pub fn examples_of(&self, class: Class) -> impl Iterator<Item = &JobDifference> {
        self.worst.iter().chain(&self.both_failed).filter(move |job| job.kind == class)
    }

    /// All counts and rates by name, for conditions such as `changed_rate < 0.01`. Rates are 0 to 1.
    pub fn figures(&self) -> Vec<(&'static str, f64)> {
        let counts = &self.counts;
        // The denominators are chosen so that jobs that were not compared neither dilute bad rates nor inflate good
        // ones.
        let all = counts.jobs;
        let compared = counts.jobs - counts.missing - counts.only_new;
        let succeeded = counts.both_succeeded();
        let with_rate = [
            ("both_succeeded", "both_succeeded_rate", succeeded, counts.selected()),
            ("equal", "equal_rate", counts.equal, counts.selected()),
            ("unchecked", "unchecked_rate", counts.unchecked, succeeded),
            ("both_failed", "both_failed_rate", counts.both_failed, compared),
            ("changed", "changed_rate", counts.changed, succeeded),
            ("changed_calls", "changed_calls_rate", counts.changed_calls, succeeded),
            ("newly_failing", "newly_failing_rate", counts.newly_failing, succeeded + counts.newly_failing),
            ("newly_fixed", "newly_fixed_rate", counts.newly_fixed, all),
            ("missing", "missing_rate", counts.missing, all - counts.only_new),
            ("only_new", "only_new_rate", counts.only_new, all),
            ("only_new_failing", "only_new_failing_rate", counts.only_new_failing, counts.only_new),
            ("undecided", "undecided_rate", counts.undecided, succeeded),
            ("skipped", "skipped_rate", counts.skipped, counts.selected()),
            ("unreadable", "unreadable_rate", counts.unreadable, counts.selected()),
            ("unjudged", "unjudged_rate", counts.unjudged, counts.selected()),
        ];
        let mut figures = vec![("jobs", counts.jobs as f64)];
        for (name, rate_name, count, of) in with_rate {
            figures.extend([(name, count as f64), (rate_name, count as f64 / of.max(1) as f64)]);
        }
        figures.extend([
            ("rule_warnings", self.rule_warnings.len() as f64),
            ("changed_paths", self.paths.len() as f64 + self.paths_left_out as f64),
            ("noise_jobs", self.noise.jobs as f64),
            ("noise_failing_once", self.noise.failing_once as f64),
            ("noise_jobs_excused", self.noise.jobs_excused as f64),
            ("noise_paths", self.noise.paths.len() as f64 + self.noise.paths_left_out as f64),
            ("failed_groups", self.failed_groups.len() as f64),
            ("new_errors", self.new_errors.len() as f64),
        ]);
        // An unknown run time has no figure, so that no condition on it can be true.
        if let Some(time) = self.run_time {
            figures.extend(time.ratio.map(|ratio| ("run_time_ratio", ratio)));
            figures.extend(time.total_ratio.map(|ratio| ("run_time_total_ratio", ratio)));
            figures.push(("run_time_p95_ms", time.new_p95_ms));
        }
        figures
    }
}
