//! Pass, fail or inconclusive, with the reasons. Every report and every promotion uses this one decision.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strum::Display;

use crate::{
    Change, Counts,
    calls::is_call_path,
    display::{count, counted},
    limits::{ERROR_RATE, SUMMARY_PATH_COUNT_MAX},
};

/// The pseudo-path at which intermittent failures are tested.
pub const FAILURE_PATH: &str = "(failure)";
/// Paths of one status that get a reason of their own.
const REASON_COUNT_MAX: usize = 3;

/// Greater is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Decision {
    Pass,
    #[default]
    Inconclusive,
    Fail,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// The worst decision among the reasons, or a pass if there is none.
    pub decision: Decision,
    /// Failures first.
    pub reasons: Vec<Reason>,
    /// A sentence such as "This sample could have missed a change in under 1.2% of jobs." `None` if no job was
    /// compared, if a noisy path failed, or if there are too many paths.
    pub could_have_missed: Option<String>,
    /// The paths that vary in the baseline: [`FAILURE_PATH`], then the worst first. At most 100.
    pub paths: Vec<PathVerdict>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    pub kind: ReasonKind,
    pub decision: Decision,
    /// What was found and what to do, in the style of an error message. It may contain paths from the results, a
    /// group's value from the inputs, and a kind of error.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReasonKind {
    NewlyFailing,
    Missing,
    OnlyNewFailing,
    /// Results differ beyond the rules and the noise.
    Changed,
    /// A noisy path failed its test. Its jobs are also counted as changed, newly failing or newly fixed.
    TestFailed,
    NewlyFixed,
    /// A score is worse than its limit allows.
    ScoreWorse,
    /// No job succeeded in both versions.
    NothingCompared,
    /// Every value of most jobs is ignored.
    Unchecked,
    /// A path needs a rule or a score.
    Unjudgeable,
    /// The noise could hide a clear regression.
    TooFewJobs,
    /// More paths vary than can be tested.
    TooManyPaths,
    Skipped,
    Unreadable,
    /// The replay or its baseline has not run all of its jobs.
    Incomplete,
    /// A score does not show that its limit is met, or the scorer failed.
    ScoreUncertain,
    /// Jobs could not be run to their end, as when the input of a recorded step changed.
    Unjudged,
    /// A noisy path or a score is worse in one group of jobs. Inconclusive if a scored group is too small for a test.
    Subgroup,
    /// The old version's intermittent failures do not explain a kind of error.
    NewError,
    /// Results vary, and the inputs by which the jobs are grouped are gone.
    UntestedGroups,
    /// Jobs would have made other calls.
    ChangedCalls,
    /// The keys of an object were a ranking, and are no longer.
    Reordered,
    /// The condition of a promotion is not true. No comparison has this reason by itself.
    Condition,
    /// Results differ where the old version does not reproduce its own.
    BaselineNeeded,
    /// Jobs that had succeeded now fail on the old version too.
    Outage,
}

impl ReasonKind {
    pub fn decision(self) -> Decision {
        match self {
            Self::NewlyFailing
            | Self::Missing
            | Self::OnlyNewFailing
            | Self::Changed
            | Self::ChangedCalls
            | Self::Reordered
            | Self::TestFailed
            | Self::NewlyFixed
            | Self::Subgroup
            | Self::NewError
            | Self::Condition
            | Self::ScoreWorse => Decision::Fail,
            Self::NothingCompared
            | Self::Unchecked
            | Self::Unjudgeable
            | Self::TooFewJobs
            | Self::TooManyPaths
            | Self::Skipped
            | Self::Unreadable
            | Self::Unjudged
            | Self::Incomplete
            | Self::UntestedGroups
            | Self::BaselineNeeded
            | Self::Outage
            | Self::ScoreUncertain => Decision::Inconclusive,
        }
    }
}

/// The result for a path that varies in the baseline. A path has one for its values, and others if its length or type
/// varies too.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathVerdict {
    pub schema: String,
    pub path: String,
    pub status: PathStatus,
    /// What was found. It continues a sentence that starts with the path.
    pub message: String,
    /// Jobs in which the baseline differs from the old result.
    pub baseline_changed: u64,
    /// Jobs in which the new result differs from the old one, including those outside the baseline.
    pub new_changed: u64,
    /// The lowest p-value of its tests, adjusted for all tests of all paths. `None` if it was not tested.
    pub p_value: Option<f64>,
    /// The share of jobs, from 0 to 1, that could be wholly wrong here: an upper bound with 99% confidence.
    pub missed_rate: Option<f64>,
}

/// Greater is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum PathStatus {
    Pass,
    /// A timestamp or a UUID.
    Ignored,
    /// A score with a limit decides instead of the tests.
    Scored,
    Inconclusive,
    Unjudgeable,
    Fail,
}

impl Verdict {
    /// Decides on the counts and on the results for all noisy paths.
    pub fn new(counts: &Counts, mut paths: Vec<PathVerdict>) -> Self {
        let rank = |one: &PathVerdict| (one.path == FAILURE_PATH, one.status);
        paths.sort_by(|one, other| rank(other).cmp(&rank(one)).then_with(|| one.path.cmp(&other.path)));
        let is_flaky = paths.iter().any(|one| one.path == FAILURE_PATH && one.status != PathStatus::Fail);
        let could_have_missed = could_have_missed(counts, &paths);
        let mut verdict = Self { decision: Decision::Pass, reasons: Vec::new(), could_have_missed, paths };
        verdict.add_counts(counts, is_flaky);
        verdict.add_paths();
        verdict.paths.truncate(SUMMARY_PATH_COUNT_MAX);
        verdict
    }

    fn add_paths(&mut self) {
        let paths = std::mem::take(&mut self.paths);
        for (status, kind) in [
            (PathStatus::Fail, ReasonKind::TestFailed),
            (PathStatus::Unjudgeable, ReasonKind::Unjudgeable),
            (PathStatus::Inconclusive, ReasonKind::TooFewJobs),
        ] {
            let mut found = paths.iter().filter(|one| one.status == status);
            for one in found.by_ref().take(REASON_COUNT_MAX) {
                self.add(kind, format!("{} {}", one.path, one.message));
            }
            if let more @ 1.. = found.count() {
                self.add(kind, format!("{}: {status}", counted(more as u64, "more path")));
            }
        }
        self.paths = paths;
    }

    /// If the operator `is_flaky`, the result for [`FAILURE_PATH`] decides on its failures.
    fn add_counts(&mut self, counts: &Counts, is_flaky: bool) {
        let (failing, fixed) = if is_flaky { (0, 0) } else { (counts.newly_failing, counts.newly_fixed) };
        let only_new = "have no original result and failed in the new version";
        for (kind, jobs, what) in [
            (ReasonKind::NewlyFailing, failing, "are newly failing"),
            (ReasonKind::Missing, counts.missing, "have no result from the new version"),
            (ReasonKind::OnlyNewFailing, counts.only_new_failing, only_new),
            (
                ReasonKind::Changed,
                counts.changed - counts.undecided - counts.changed_calls_only,
                "have different results",
            ),
            (ReasonKind::NewlyFixed, fixed, "failed in the old version and succeed in the new one"),
            (ReasonKind::Unjudged, counts.unjudged, "are unjudged"),
            (ReasonKind::Skipped, counts.skipped, "were skipped, because the filter could not be evaluated on them"),
            (
                ReasonKind::Unreadable,
                counts.unreadable,
                "have a result that could not be read; replay more recent jobs",
            ),
        ] {
            if jobs > 0 {
                self.add(kind, format!("{} of {} {what}", count(jobs), counted(counts.selected(), "job")));
            }
        }
        if let Some(message) = counts.inconclusive() {
            match counts.both_succeeded() {
                0 if counts.only_new > 0 => {
                    let jobs = counted(counts.only_new, "job");
                    let cause = format!("the original results of {jobs} are missing and may have expired");
                    self.add(ReasonKind::NothingCompared, format!("{message}; {cause}; replay more recent jobs"));
                }
                0 => self.add(ReasonKind::NothingCompared, message + "; replay jobs that both versions can run"),
                _ => self.add(ReasonKind::Unchecked, message + "; narrow the rules, or add a score"),
            }
        }
    }

    /// Quotes the most common of `causes`, each of which has a job count.
    pub(crate) fn explain_unjudged(&mut self, causes: BTreeMap<String, u64>) {
        let Some(reason) = self.reasons.iter_mut().find(|reason| reason.kind == ReasonKind::Unjudged) else { return };
        let mut causes: Vec<_> = causes.into_iter().collect();
        causes.sort_by_key(|(_, jobs)| std::cmp::Reverse(*jobs));
        let quote = |(cause, jobs): &(String, u64)| format!("{cause} ({})", counted(*jobs, "job"));
        let quoted: Vec<_> = causes.iter().take(REASON_COUNT_MAX).map(quote).collect();
        reason.message = format!("{}: {}", reason.message, quoted.join("; "));
    }

    /// Says how the calls have changed, and where only a baseline can tell whether the new version is the cause.
    pub(crate) fn add_changes(&mut self, counts: &Counts, changes: &[Change]) {
        let all = counted(counts.selected(), "job");
        let describe = |change: &Change| format!("{} of {all} {}", count(change.jobs), change.subject);
        let (unreproduced, mut others): (Vec<_>, Vec<_>) = changes.iter().partition(|change| change.needs_baseline);
        if let Some(first) = unreproduced.first() {
            let message = format!(
                "a baseline is needed: {}, where the live version does not reproduce its own results",
                describe(first)
            );
            self.add(ReasonKind::BaselineNeeded, message);
            if others.iter().all(|change| change.subject.is_call()) {
                self.accept(ReasonKind::Changed);
            }
        }
        others.retain(|change| change.is_certain && change.subject.is_call());
        for change in others.iter().take(REASON_COUNT_MAX) {
            self.add(ReasonKind::ChangedCalls, describe(change));
        }
        if let more @ 1.. = others.len().saturating_sub(REASON_COUNT_MAX) {
            self.add(ReasonKind::ChangedCalls, format!("calls differ in {}", counted(more as u64, "more path")));
        }
    }

    /// Adds a reason, and updates the decision.
    pub fn add(&mut self, kind: ReasonKind, message: impl Into<String>) {
        self.insert(Reason { kind, decision: kind.decision(), message: message.into() });
    }

    pub(crate) fn insert(&mut self, reason: Reason) {
        let index = self.reasons.partition_point(|other| other.decision >= reason.decision);
        self.reasons.insert(index, reason);
        self.decision = self.reasons[0].decision;
    }

    /// The same verdict without values from inputs and without error texts, for readers who may not see the jobs.
    #[must_use]
    pub fn without_jobs(&self) -> Self {
        let mut verdict = self.clone();
        for reason in &mut verdict.reasons {
            match reason.kind {
                ReasonKind::Subgroup => reason.message = "a group of jobs is worse in the new version".to_owned(),
                ReasonKind::NewError => reason.message = "the new version has a new kind of error".to_owned(),
                _ => {}
            }
        }
        verdict
    }

    /// Removes the reasons of a kind, and updates the decision.
    pub fn accept(&mut self, kind: ReasonKind) {
        self.reasons.retain(|reason| reason.kind != kind);
        self.decision = self.reasons.first().map_or(Decision::Pass, |reason| reason.decision);
    }

    /// Leaves differences between results to a score with a limit, and those between calls if it `covers_calls`. Failures
    /// and explicit rules still count. The caller adds a reason if the limit is not met.
    pub fn cover_with_score(&mut self, counts: &Counts, covers_calls: bool) {
        use ReasonKind::{Changed, NewlyFixed, TestFailed, TooFewJobs, TooManyPaths, Unchecked, Unjudgeable};
        for kind in [Changed, NewlyFixed, TestFailed, TooFewJobs, TooManyPaths, Unchecked, Unjudgeable] {
            self.accept(kind);
        }
        if covers_calls {
            self.accept(ReasonKind::ChangedCalls);
        }
        let is_covered = |path: &PathVerdict| covers_calls || !is_call_path(&path.path);
        for path in self.paths.iter_mut().filter(|path| path.status > PathStatus::Scored && is_covered(path)) {
            if path.path != FAILURE_PATH || counts.newly_failing == 0 {
                (path.status, path.message) = (PathStatus::Scored, "is judged by the score".to_owned());
            }
        }
        self.add_paths();
        if counts.over_limit > 0 {
            let over = count(counts.over_limit);
            let jobs = counted(counts.selected(), "job");
            self.add(Changed, format!("{over} of {jobs} differ by more than a rule allows"));
        }
        if counts.changed > 0 {
            let missed = "This sample could have missed any change that the score does not measure.";
            self.could_have_missed = Some(missed.to_owned());
        }
    }
}

fn could_have_missed(counts: &Counts, paths: &[PathVerdict]) -> Option<String> {
    let compared = counts.both_succeeded() - counts.unchecked;
    if compared == 0 || paths.iter().any(|path| path.status == PathStatus::Fail) {
        return None;
    }
    // A change this frequent is absent from one sample in a hundred.
    let unsampled = 1.0 - ERROR_RATE.powf(1.0 / compared as f64);
    let rate = paths.iter().filter_map(|path| path.missed_rate).fold(unsampled, f64::max);
    let mut missed = vec![format!("a change in under {} of jobs", percent_above(rate))];
    if paths.iter().any(|path| path.missed_rate.is_some()) {
        missed[0].push_str(" per path");
        missed.push("a more frequent one up to about the size of the largest noise".to_owned());
    }
    if paths.iter().any(|path| path.status == PathStatus::Ignored) {
        missed.push("a wrong but plausible timestamp or UUID".to_owned());
    }
    if paths.iter().any(|path| path.status == PathStatus::Unjudgeable) {
        missed.push("any change in free text or binary data".to_owned());
    }
    Some(format!("This sample could have missed {}.", missed.join(", or ")))
}

/// Formats a positive fraction as a percentage, rounded up to two digits.
pub(crate) fn percent_above(rate: f64) -> String {
    let scale = 10f64.powf((1.0 - (100.0 * rate).log10().floor()).max(0.0));
    format!("{}%", (100.0 * rate * scale).ceil() / scale)
}
