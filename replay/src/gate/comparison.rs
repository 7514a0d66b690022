//! The findings of one comparison: its reasons, with one finding for each changed path, and what its check adds.

use arqon_admin::{Error, counted};
use arqon_compare::{Change, Decision, FAILURE_PATH, PathStatus, ReasonKind, Subject, Summary};

use super::condition::{Answer, Condition};
use super::{Finding, FindingState, TOO_FEW_JOBS, UNTESTED};
use crate::Check;

/// What the gate reads of a finished replay.
pub(super) struct Compared<'a> {
    pub source: &'a str,
    pub summary: &'a Summary,
    /// Jobs that ran and were compared up to a step that the new version cannot continue from.
    pub stale_count: u64,
    /// Most jobs were left out, because they have no result of the live version.
    pub lacks_references: bool,
    pub is_cancelled: bool,
}

/// A finding, and the figure that a condition must limit to waive it.
type Waivable = (Finding, Option<&'static str>);

impl Compared<'_> {
    /// The jobs that show what the new version does.
    fn evidence_count(&self) -> u64 {
        self.summary.counts.both_succeeded() + self.summary.counts.newly_fixed + self.stale_count
    }

    fn finding(&self, kind: ReasonKind, what: Option<&str>, message: String) -> Finding {
        Finding::new(kind, self.source, what, message)
    }

    /// # Errors
    /// The condition is not a valid boolean expression.
    pub(super) fn findings(&self, check: &Check) -> Result<Vec<Finding>, Error> {
        let mut found = Vec::from_iter(self.reasons().chain(self.failure_rate()).chain(self.changes()));
        if let Some(text) = &check.condition {
            let condition = Condition::new(text, self.summary)?;
            match self.unmet(text, condition.answer()?) {
                Some(finding) => found.insert(0, (finding, None)),
                None => {
                    let limited = found.iter_mut().filter(|(_, figure)| figure.is_some_and(|it| condition.limits(it)));
                    limited.for_each(|(finding, _)| finding.state = FindingState::Waived);
                }
            }
        }
        let mut findings = Vec::from_iter(found.into_iter().map(|(finding, _)| finding));
        findings.extend(self.lack_of_jobs(check.min_jobs, &findings));
        Ok(findings)
    }

    /// The reasons of the verdict that are not about a path.
    fn reasons(&self) -> impl Iterator<Item = Waivable> {
        use ReasonKind as Kind;
        self.summary.verdict.reasons.iter().filter_map(|reason| {
            let (what, figure) = match reason.kind {
                Kind::Changed | Kind::ChangedCalls | Kind::Reordered | Kind::BaselineNeeded => return None,
                Kind::TestFailed | Kind::TooFewJobs | Kind::Unjudgeable | Kind::TooManyPaths => return None,
                Kind::Incomplete | Kind::Missing if self.is_cancelled => return None,
                Kind::NothingCompared if self.lacks_references => (Some(TOO_FEW_JOBS), None),
                // All of them are repaired or stale, which is a finding of its own.
                Kind::NothingCompared if self.evidence_count() > 0 && self.summary.counts.both_succeeded() == 0 => {
                    return None;
                }
                Kind::NothingCompared => (Some(UNTESTED), None),
                Kind::NewlyFailing => (Some("newly-failing"), Some("newly_failing")),
                Kind::OnlyNewFailing => (Some("failing"), Some("only_new_failing")),
                Kind::NewlyFixed => (Some("repaired"), Some("newly_fixed")),
                Kind::NewError => (Some("new-errors"), Some("new_errors")),
                Kind::Subgroup => (Some("worse-groups"), Some("failed_groups")),
                Kind::UntestedGroups => (Some("untested-groups"), None),
                Kind::Unchecked => (Some("unchecked"), Some("unchecked")),
                Kind::Unjudged => (Some("not-evaluated"), Some("unjudged")),
                Kind::Skipped => (Some("skipped"), Some("skipped")),
                Kind::Unreadable => (Some("unreadable"), Some("unreadable")),
                Kind::ScoreUncertain => (Some("uncertain-score"), None),
                Kind::Outage => (Some("failing-on-both"), None),
                Kind::Missing => (None, Some("missing")),
                Kind::ScoreWorse | Kind::Incomplete | Kind::Condition => (None, None),
            };
            let finding = self.finding(reason.kind, what, reason.message.clone());
            Some((Finding { decision: reason.decision, ..finding }, figure))
        })
    }

    /// With a baseline, a test decides on intermittent failures.
    fn failure_rate(&self) -> Option<Waivable> {
        let mut tested = self.summary.verdict.paths.iter();
        let test = tested.find(|it| it.path == FAILURE_PATH && it.status > PathStatus::Scored)?;
        let kind = if test.status == PathStatus::Fail { ReasonKind::TestFailed } else { ReasonKind::TooFewJobs };
        let (what, figure) = match self.summary.counts.newly_failing {
            0 => ("repaired", "newly_fixed"),
            _ => ("newly-failing", "newly_failing"),
        };
        Some((self.finding(kind, Some(what), format!("{FAILURE_PATH} {}", test.message)), Some(figure)))
    }

    /// The changes that no score decides on.
    fn changes(&self) -> impl Iterator<Item = Waivable> {
        let Summary { changes, score, counts, paths_are_cut, .. } = self.summary;
        let score = score.as_ref().filter(|score| score.check().is_some());
        let is_scored = move |change: &&Change| match change.subject {
            _ if change.is_over_limit => false,
            Subject::Order { .. } => false,
            Subject::Result { .. } => score.is_some(),
            _ => score.is_some_and(|score| score.settings.covers_calls),
        };
        let has_unscored =
            score.is_none_or(|it| counts.over_limit > 0 || !it.settings.covers_calls && counts.changed_calls > 0);
        let unlisted = (*paths_are_cut && counts.changed > 0 && has_unscored).then(|| {
            let message = "too many paths differ to list them all".to_owned();
            (self.finding(ReasonKind::TooManyPaths, Some("more-paths"), message), Some("changed"))
        });
        changes.iter().filter(move |change| !is_scored(change)).map(|change| self.change(change)).chain(unlisted)
    }

    fn change(&self, change: &Change) -> Waivable {
        let Summary { verdict, counts, .. } = self.summary;
        let below = |start: &str, path: &str| if path == "$" { start.to_owned() } else { format!("{start}.{path}") };
        let what = match &change.subject {
            Subject::Result { path } => below("result", path),
            Subject::Order { path, .. } => below("order", path),
            Subject::Argument { target, path } => below(&format!("call.{target}"), path),
            Subject::MissingCall { target } => format!("call.{target}.(missing)"),
            Subject::ExtraCall { target } => format!("call.{target}.(extra)"),
        };
        let test =
            verdict.paths.iter().find(|it| it.status > PathStatus::Scored && Subject::at(&it.path) == change.subject);
        let is_call = change.subject.is_call();
        let (kind, figure) = match test.map(|test| test.status) {
            _ if matches!(change.subject, Subject::Order { .. }) => (ReasonKind::Reordered, None),
            _ if change.needs_baseline => (ReasonKind::BaselineNeeded, Some("changed")),
            Some(PathStatus::Unjudgeable) if !change.is_certain => (ReasonKind::Unjudgeable, Some("undecided")),
            _ if !change.is_certain => (ReasonKind::TooFewJobs, Some("undecided")),
            Some(PathStatus::Fail) => (ReasonKind::TestFailed, Some("changed")),
            _ if is_call => (ReasonKind::ChangedCalls, Some("changed_calls")),
            _ => (ReasonKind::Changed, Some("changed")),
        };
        let mut message = format!("{} of {} {}", change.jobs, counted(counts.selected(), "job"), change.subject);
        message.extend(test.map(|test| format!(": {} {}", test.path, test.message)));
        if change.needs_baseline {
            message += ", where the live version does not reproduce its own results, so a baseline is needed";
        }
        (self.finding(kind, Some(&what), message), figure)
    }

    fn unmet(&self, condition: &str, answer: Answer) -> Option<Finding> {
        let counts = &self.summary.counts;
        let (is_failure, message) = match answer {
            Answer::True => return None,
            Answer::False(figures) => {
                (counts.jobs > counts.both_failed, format!("the condition {condition} is false{figures}"))
            }
            Answer::Unknown(figure) => {
                (false, format!("{figure} is unknown, because the results have no run times; replay more recent jobs"))
            }
        };
        let decision = if is_failure { Decision::Fail } else { Decision::Inconclusive };
        Some(Finding { decision, ..self.finding(ReasonKind::Condition, Some("condition"), message) })
    }

    /// Counts the jobs that were scored, or else those in which something was compared.
    fn lack_of_jobs(&self, min_jobs: Option<u64>, findings: &[Finding]) -> Option<Finding> {
        let Summary { counts, score, .. } = self.summary;
        let has_waived = findings.iter().any(|it| it.kind == ReasonKind::Unchecked && it.state == FindingState::Waived);
        let (count, what) = match score.as_ref().filter(|score| score.check().is_some()).and_then(|score| score.overall)
        {
            Some(scored) => (scored.jobs, "were scored"),
            None if has_waived || counts.unchecked == 0 => (self.evidence_count(), "succeeded and were compared"),
            None => (self.evidence_count() - counts.unchecked, "succeeded and have a value that is not ignored"),
        };
        let jobs = format!("{count} of {} {what}", counted(counts.selected(), "job"));
        match min_jobs {
            Some(required) if count < required => {
                let message = format!("{jobs}, but the minimum is {required}");
                Some(self.finding(ReasonKind::TooFewJobs, Some(TOO_FEW_JOBS), message))
            }
            None if self.is_cancelled => {
                let message = format!("its replay was cancelled, and {jobs}; set a minimum number of jobs to use it");
                Some(self.finding(ReasonKind::Incomplete, None, message))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use arqon_compare::{Comparison, Job, Outcome, Rules};
    use serde_json::{Value, json};

    use super::*;
    use crate::Judgement;

    /// Compares 200 jobs. A result of null is a failure.
    fn summary(old: impl Fn(u64) -> Value, new: impl Fn(u64) -> Value) -> Summary {
        let outcome = |result: Value| Outcome {
            failure: result.is_null().then(|| "failed".to_owned()),
            payload: result.to_string().into(),
            ..Outcome::default()
        };
        let mut comparison = Comparison::new(Rules::default()).unwrap();
        let jobs = (0..200).map(|offset| Job { partition: 0, offset });
        jobs.clone().for_each(|job| comparison.put_new(job, &outcome(new(job.offset))).unwrap());
        for job in jobs {
            comparison.put_old(job, &outcome(old(job.offset))).unwrap();
        }
        comparison.finish().unwrap()
    }

    fn judge(summary: &Summary, condition: Option<&str>, min_jobs: Option<u64>) -> Judgement {
        let compared =
            Compared { source: "a.jobs", summary, stale_count: 0, lacks_references: false, is_cancelled: false };
        let check = Check { condition: condition.map(str::to_owned), min_jobs, ..Check::default() };
        Judgement { findings: compared.findings(&check).unwrap(), ..Judgement::default() }
    }

    #[test]
    fn a_condition_waives_only_what_it_limits() {
        let new = |job| match job {
            0 | 1 => json!({ "x": 2 }),
            2 => Value::Null,
            _ => json!({ "x": 1 }),
        };
        let summary = summary(|job| if job == 3 { Value::Null } else { json!({ "x": 1 }) }, new);
        let all = "a:newly-failing a:repaired a:result.x";
        for (condition, open) in [
            ("true", all),
            ("data.jobs >= 100 && data.equal > 0", all),
            ("data.changed <= 200 && data.newly_failing_rate <= 1.0", all),
            ("data.changed > 0", all),
            ("data.changed <= 2 || data.jobs > 0", all),
            ("data.changed_calls == 0 && data.undecided == 0", all),
            ("data.changed <= 2", "a:newly-failing a:repaired"),
            ("data.changed_rate < 0.02 && data.newly_failing <= 1", "a:repaired"),
            ("data.equal_rate > 0.9", ""),
            ("data.changed <= 1 && data.newly_failing <= 1", "a:condition a:newly-failing a:repaired a:result.x"),
        ] {
            assert_eq!(judge(&summary, Some(condition), None).to_accept().unwrap().join(" "), open, "{condition}");
        }
    }

    #[test]
    fn accepted_paths_hide_no_other_path_and_no_failure() {
        let result = |value: u64| Value::from_iter((0..150).map(|field| (format!("f{field}"), value)));
        let summary = summary(|_| result(1), |job| if job == 0 { Value::Null } else { result(2) });
        let mut judgement = judge(&summary, None, None);
        judgement.accept(&Vec::from_iter((0..149).map(|field| format!("a:result.f{field}"))));
        assert_eq!(judgement.to_accept().unwrap(), ["a:newly-failing", "a:result.f149"]);
        assert_eq!(judgement.accepted().len(), 149);
    }

    #[test]
    fn too_little_evidence_is_no_refusal_and_a_false_condition_is_one() {
        use Decision::{Fail, Inconclusive, Pass};
        let [failed, one] = [Value::Null, json!(1)];
        for (old, new, condition, min_jobs, decision, open) in [
            (&one, &one, None, Some(200), Pass, ""),
            (&one, &one, None, Some(201), Inconclusive, "a:too-few-jobs"),
            (&one, &one, Some("data.jobs > 200"), None, Fail, "a:condition"),
            (&one, &one, Some("data.run_time_ratio < 2"), None, Inconclusive, "a:condition"),
            (&failed, &failed, Some("true"), Some(0), Inconclusive, "a:untested"),
            (&failed, &one, None, Some(200), Fail, "a:repaired"),
        ] {
            let judgement = judge(&summary(|_| old.clone(), |_| new.clone()), condition, min_jobs);
            assert_eq!((judgement.decision(), &*judgement.to_accept().unwrap().join(" ")), (decision, open));
        }
    }
}
