//! Whether the new version is better, by a score for each result. The caller computes the scores.

mod interval;
mod pairs;
pub(crate) mod report;
mod subgroups;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::{interval::Estimate, pairs::Pairs};
use crate::{
    Decision, GroupFinding, Job, JobDifference, Outcome, Reason, ReasonKind, Summary,
    display::{count, counted, number, printable},
    excerpt::{error_excerpt, excerpt},
    groups::Inputs,
    input,
    limits::EXAMPLE_COUNT_MAX,
};

/// Fewer jobs say too little about the range and variance of a score.
const JOB_COUNT_MIN: u64 = 30;
/// Further values of the breakdown's field share one group.
const GROUP_COUNT_MAX: usize = 1000;
/// Keeps sums of squares finite.
const SCORE_MAX: f64 = 1e100;

/// How results are scored, and what the scores must show.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScoreSettings {
    /// A CEL expression, or the description of a command or function.
    pub scorer: String,
    /// The field that the breakdown is by.
    pub by: Option<String>,
    /// The largest acceptable loss in the mean. Without it, the score is only reported.
    pub not_worse_by: Option<f64>,
    pub lower_is_better: bool,
    /// The scorer reads the calls, so its limit also decides on changed calls.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub covers_calls: bool,
}

impl ScoreSettings {
    /// Converts new minus old to a number of which more is better.
    fn gain(&self, difference: f64) -> f64 {
        if self.lower_is_better { -difference } else { difference }
    }
}

/// The scores of the jobs that succeeded in both versions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Score {
    #[serde(flatten)]
    pub settings: ScoreSettings,
    /// The digest of the file of expected values.
    pub expected: Option<String>,
    /// `None` if no job was scored.
    pub overall: Option<Estimate>,
    /// The lowest and the highest score of either version.
    pub range: [f64; 2],
    /// Jobs in which the new version scores better.
    pub better: u64,
    pub worse: u64,
    /// Jobs that were left out because they have no expected value.
    pub unlabelled: u64,
    /// Jobs for which the scorer failed.
    pub unjudged: u64,
    /// Jobs that were left out because they failed in either version.
    pub failed: u64,
    /// Jobs that were left out because a changed call leaves their result unknown.
    pub assumed: u64,
    /// The first unjudged jobs, each with its error.
    pub errors: Vec<String>,
    pub worst: Vec<Loss>,
    /// The breakdown, with the largest loss first.
    pub groups: Vec<ScoreGroup>,
    /// The old and the new score, in ascending order of jobs.
    #[serde(skip)]
    jobs: Vec<(Job, [f64; 2])>,
    /// Groups that are worse than the limit, the worst first.
    #[serde(skip)]
    failed_groups: Vec<GroupFinding>,
    /// The worst group that is beyond the limit, but too small for a test.
    #[serde(skip)]
    doubtful_group: Option<GroupFinding>,
}

/// A job in which the new version scores worse. The texts are excerpts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Loss {
    pub job: Job,
    pub id: Option<String>,
    pub input: String,
    pub old_score: f64,
    pub new_score: f64,
    pub old: String,
    pub new: String,
}

/// The jobs that have one value of the breakdown's field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScoreGroup {
    pub value: String,
    #[serde(flatten)]
    pub estimate: Estimate,
}

/// What the confidence interval shows about [`ScoreSettings::not_worse_by`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScoreCheck {
    Met,
    Worse,
    Unproven,
}

impl Score {
    /// Tests the requirement, if there is one, and explains the answer.
    pub fn check(&self) -> Option<(ScoreCheck, String)> {
        let margin = self.settings.not_worse_by?;
        let Estimate { jobs, low, high, .. } = self.overall.unwrap_or_default();
        let [one, other] = [low, high].map(|end| -self.settings.gain(end));
        let loss_min = one.min(other);
        let loss_max = one.max(other);
        if jobs >= JOB_COUNT_MIN && loss_min > margin {
            let worse = format!("the mean score is worse by at least {}, the limit is {margin}", number(loss_min));
            return Some((ScoreCheck::Worse, worse));
        }
        let [lowest, highest] = self.range;
        let perfect = f64::from(!self.settings.lower_is_better);
        // A job without a result of its own may have the largest loss.
        let assumed_rate = self.assumed as f64 / (jobs + self.assumed).max(1) as f64;
        let loss_with_assumed = loss_max + assumed_rate * (width(self.range) - loss_max);
        let doubt = if self.unjudged > 0 {
            // The scorer may have failed on exactly the bad results.
            let error = printable(self.errors.first().map_or("", String::as_str));
            format!("the scorer left {} unjudged, and every job needs a score ({error})", counted(self.unjudged, "job"))
        } else if self.assumed > 0 && (jobs < JOB_COUNT_MIN || loss_with_assumed > margin) {
            format!(
                "the result of {} is unknown, because a task that is not run got other arguments; score those \
                 instead, as in calls.TASK[0].ARGUMENT",
                counted(self.assumed, "job")
            )
        } else if jobs < JOB_COUNT_MIN {
            let remedy = match self.unlabelled {
                0 => "replay more jobs".to_owned(),
                more => format!("{} more have no expected value, so check the job ids in the file", count(more)),
            };
            format!("the score covers {}, and needs at least {JOB_COUNT_MIN}; {remedy}", counted(jobs, "job"))
        } else if lowest == highest && lowest != perfect {
            format!(
                "every result of both versions scored {}, so the score cannot tell them apart; check the scorer, and \
                 that it does not compare text with a number",
                number(lowest)
            )
        } else if loss_max > margin {
            format!("the mean score may be worse by up to {}, the limit is {margin}; score more jobs", number(loss_max))
        } else {
            return Some((ScoreCheck::Met, format!("the mean score is not worse by more than {margin}")));
        };
        Some((ScoreCheck::Unproven, doubt))
    }

    /// The settings and figures, without any data of the jobs.
    #[must_use]
    pub fn without_jobs(&self) -> Self {
        let settings = self.settings.clone();
        let expected = self.expected.clone();
        Self {
            settings,
            expected,
            errors: Vec::new(),
            worst: Vec::new(),
            groups: Vec::new(),
            jobs: Vec::new(),
            failed_groups: Vec::new(),
            doubtful_group: None,
            ..*self
        }
    }

    /// Sets the job's scores, if it has any.
    pub fn annotate(&self, job: &mut JobDifference) {
        if let Ok(index) = self.jobs.binary_search_by_key(&job.job, |(job, _)| *job) {
            [job.old_score, job.new_score] = self.jobs[index].1.map(Some);
        }
    }
}

/// Equal scores show no range. It is then that of true and false.
fn width([lowest, highest]: [f64; 2]) -> f64 {
    if lowest < highest { highest - lowest } else { 1.0 }
}

impl Summary {
    /// Adds a score. If it has a requirement, that decides on the changed results.
    pub fn set_score(&mut self, score: Score) {
        let failed = self.counts.newly_failing + self.counts.newly_fixed + self.counts.both_failed;
        let score = Score { failed, ..score };
        if let Some((check, message)) = score.check() {
            self.verdict.cover_with_score(&self.counts, score.settings.covers_calls);
            if score.settings.covers_calls || !self.changes.iter().any(|it| it.needs_baseline && it.subject.is_call()) {
                self.verdict.accept(ReasonKind::BaselineNeeded);
            }
            match check {
                ScoreCheck::Met => {}
                ScoreCheck::Worse => self.verdict.add(ReasonKind::ScoreWorse, message),
                ScoreCheck::Unproven => self.verdict.add(ReasonKind::ScoreUncertain, message),
            }
            self.set_score_groups(&score);
        }
        self.score = Some(score);
    }

    /// A group whose results differ may have improved, so the score decides on it. One that fails more often remains.
    fn set_score_groups(&mut self, score: &Score) {
        let had_reason = self.verdict.reasons.iter().any(|reason| reason.kind == ReasonKind::Subgroup);
        self.verdict.accept(ReasonKind::Subgroup);
        let failing = self.failed_groups.iter().filter(|group| group.is_about_failures());
        let failed: Vec<_> = score.failed_groups.iter().chain(failing).cloned().collect();
        let reason = failed.first().filter(|group| had_reason || !group.is_about_failures()).cloned();
        let doubtful = self.worst_group.take().filter(GroupFinding::is_about_failures);
        self.set_failed_groups(failed, reason);
        if let Some(group) = score.doubtful_group.as_ref().filter(|_| score.failed_groups.is_empty()) {
            let message = format!("{}; score more of these jobs", group.message);
            self.verdict.insert(Reason { kind: ReasonKind::Subgroup, decision: Decision::Inconclusive, message });
            self.failed_groups.push(group.clone());
        }
        self.worst_group = self.failed_groups.first().cloned().or(doubtful);
    }
}

/// A job with its old and its new result, and their scores.
#[derive(Clone, Copy, Debug)]
pub struct ScoredJob<'a> {
    pub job: Job,
    pub id: Option<&'a str>,
    pub input: &'a Outcome,
    /// The value of the breakdown's field.
    pub group: Option<&'a str>,
    pub results: &'a [Outcome; 2],
    pub scores: [f64; 2],
}

/// Builds a [`Score`] from jobs in ascending order.
#[derive(Debug)]
pub struct Scores {
    score: Score,
    groups: BTreeMap<String, Vec<[f64; 2]>>,
    inputs: Inputs,
}

impl Scores {
    /// `expected` is the digest of the file of expected values.
    pub fn new(settings: ScoreSettings, expected: Option<String>) -> Self {
        Self {
            score: Score { settings, expected, ..Score::default() },
            groups: BTreeMap::new(),
            inputs: Inputs::default(),
        }
    }

    /// A score that is not finite leaves the job unjudged.
    pub fn add(&mut self, ScoredJob { job, id, input, group, results, scores }: ScoredJob<'_>) {
        if let Some(wrong) = scores.iter().find(|score| !(-SCORE_MAX..=SCORE_MAX).contains(*score)) {
            return self.add_unjudged(job, &format!("the score is {wrong:e}, expected a number within ±{SCORE_MAX:e}"));
        }
        let score = &mut self.score;
        let [old_score, new_score] = scores;
        score.jobs.push((job, scores));
        if score.settings.not_worse_by.is_some() {
            self.inputs.add(Some(input), score.settings.by.as_deref().zip(group));
        }
        if score.settings.by.is_some() {
            let value = excerpt(group.unwrap_or("(none)"));
            let fits = self.groups.len() < GROUP_COUNT_MAX || self.groups.contains_key(&value);
            self.groups.entry(if fits { value } else { "(other)".to_owned() }).or_default().push(scores);
        }
        let gain = score.settings.gain(new_score - old_score);
        score.better += u64::from(gain > 0.0);
        score.worse += u64::from(gain < 0.0);
        let rank = score.worst.partition_point(|kept| score.settings.gain(kept.new_score - kept.old_score) <= gain);
        if gain < 0.0 && rank < EXAMPLE_COUNT_MAX {
            let [input, old, new] = [input, &results[0], &results[1]].map(input::excerpt);
            score.worst.insert(rank, Loss { job, id: id.map(str::to_owned), input, old_score, new_score, old, new });
            score.worst.truncate(EXAMPLE_COUNT_MAX);
        }
    }

    pub fn add_unjudged(&mut self, job: Job, error: &str) {
        self.score.unjudged += 1;
        if self.score.errors.len() < EXAMPLE_COUNT_MAX {
            self.score.errors.push(format!("job {job}: {}", error_excerpt(error)));
        }
    }

    pub fn add_unlabelled(&mut self) {
        self.score.unlabelled += 1;
    }

    pub fn add_assumed(&mut self) {
        self.score.assumed += 1;
    }

    pub fn finish(self) -> Score {
        let Self { score, groups, inputs } = self;
        let pairs = score.jobs.iter().map(|(_, scores)| *scores);
        let range = [f64::min, f64::max].map(|end| pairs.clone().flatten().reduce(end).unwrap_or(0.0));
        let width = width(range);
        let groups = groups.into_iter().filter_map(|(value, pairs)| {
            Some(ScoreGroup { value, estimate: Estimate::of(pairs.iter().copied(), width)? })
        });
        let mut groups: Vec<_> = groups.collect();
        let gain = |group: &ScoreGroup| score.settings.gain(group.estimate.difference);
        groups.sort_by(|one, other| gain(one).total_cmp(&gain(other)));
        let overall = Estimate::of(pairs, width);
        let mut score = Score { overall, range, groups, ..score };
        if let Some(margin) = score.settings.not_worse_by {
            score.test_groups(&inputs.into_fields(), margin);
        }
        score
    }
}
