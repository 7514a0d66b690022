//! Decides whether a comparison allows a promotion: its verdict is a pass, or the condition accepts every reason why
//! it is not.

use arqon_admin::{Control, Error, ErrorKind};
use arqon_compare::{Decision, FAILURE_PATH, PathStatus, ReasonKind, Summary};
use arqon_expressions::{Event, Expression, ResultType};
use arqon_proto::wire::ReplayPhase;
use arqon_sdk::Client;
use serde_json::{Map, Value};

use super::candidate::Candidate;
use super::diff::compare;
use super::{Diff, PromoteOptions};

/// They are absent if a version's run times are unknown.
const RUN_TIME_FIGURES: [&str; 3] = ["run_time_ratio", "run_time_total_ratio", "run_time_p95_ms"];

/// Why a comparison does not allow a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    pub reason: String,
    /// The narrowest condition that would allow it, if a condition is all that it lacks.
    pub accepted_by: Option<String>,
}

impl std::fmt::Display for Blocked {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.reason)?;
        self.accepted_by.iter().try_for_each(|condition| write!(formatter, ". To accept this, use --if '{condition}'"))
    }
}

impl From<String> for Blocked {
    fn from(reason: String) -> Self {
        Self { reason, accepted_by: None }
    }
}

/// What the gate has decided about a version.
#[derive(Clone, Debug, Default)]
pub struct Judgement {
    pub(crate) findings: Vec<(Decision, String)>,
    /// The jobs that were compared.
    pub job_count: u64,
}

impl Judgement {
    pub fn decision(&self) -> Decision {
        self.findings.iter().map(|(decision, _)| *decision).max().unwrap_or(Decision::Pass)
    }

    /// The open findings.
    pub fn reason(&self) -> String {
        Vec::from_iter(self.findings.iter().map(|(_, reason)| reason.as_str())).join(". ")
    }

    /// The names with which it would pass.
    pub fn to_accept(&self) -> Option<Vec<&str>> {
        None
    }

    /// The names that were used.
    pub fn accepted(&self) -> Vec<&str> {
        Vec::new()
    }
}

impl std::fmt::Display for Judgement {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.reason())
    }
}

/// Judges the compared replays of a version, and whether each queue has evidence.
pub(crate) fn judge(candidate: &Candidate, options: &PromoteOptions) -> Result<Judgement, Error> {
    let mut judgement = Judgement::default();
    for diff in &candidate.compared {
        judgement.job_count += diff.summary.counts.selected();
        let decision = diff.summary.verdict.decision.max(Decision::Inconclusive);
        judgement.findings.extend(check(diff, options)?.map(|blocked| (decision, blocked.to_string())));
    }
    for queue in candidate.queues.iter().filter(|queue| !candidate.is_exempt(queue, options)) {
        let is_needed = !queue.is_unsafe && (queue.has_results || queue.is_live);
        if is_needed && !candidate.compared.iter().any(|diff| diff.has_run(&queue.topic)) {
            judgement.findings.push((Decision::Inconclusive, format!("{}: it has no replay", queue.topic)));
        }
    }
    Ok(judgement)
}

/// The reason why the promotion is blocked, if it is: the replay is incomplete, or its comparison does not meet
/// `options`. [`promote`](fn@super::promote) also checks the workers and their approval.
///
/// # Errors
/// The condition is not a valid expression.
pub fn promotion_blocker(diff: &Diff, options: &PromoteOptions) -> Result<Option<String>, Error> {
    Ok(check(diff, options)?.map(|blocked| blocked.to_string()))
}

/// What a promotion would decide about the replay of `diff`. Compares it again if a promotion would use other original
/// results.
///
/// # Errors
/// The condition is not a valid expression, or a topic cannot be read.
pub async fn preview_promotion(
    client: &Client,
    control: &mut Control,
    diff: &Diff,
    options: &PromoteOptions,
) -> Result<Option<Blocked>, Error> {
    if !diff.replay.has_ended() || (diff.own_count == 0 && diff.groups.len() <= 1) {
        return check(diff, options);
    }
    match compare(client, control, &diff.replay.spec.name, options.check.diff.clone(), true, &|_| {}).await {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidArgument) => Ok(Some(error.to_string().into())),
        compared => check(&compared?, options),
    }
}

pub(crate) fn check(diff: &Diff, options: &PromoteOptions) -> Result<Option<Blocked>, Error> {
    let Diff { replay, summary, .. } = diff;
    if !replay.has_ended() {
        return Ok(Some("its replay is not done".to_owned().into()));
    }
    if replay.has_trimmed_jobs() {
        return Ok(Some("its replay is incomplete: retention removed some of its jobs".to_owned().into()));
    }
    let is_cancelled = replay.state.phase() == ReplayPhase::Cancelled;
    let own = options.check_of(&replay.spec.source);
    let gate = Gate { condition: own.condition.as_deref(), min_jobs: own.min_jobs, is_cancelled };
    let left_out = diff.not_live_count;
    if let Some(lack) = gate.lack_of_jobs(summary).filter(|_| left_out > 0) {
        let cause = format!("the live version has too few results, and other versions ran {left_out} of the jobs");
        return Ok(Some(format!("{lack}: {cause}; {}", crate::live::REMEDY).into()));
    }
    gate.check(summary)
}

/// The requirements that a comparison must meet.
#[derive(Clone, Copy, Debug, Default)]
struct Gate<'a> {
    /// `--if`.
    condition: Option<&'a str>,
    /// `--min-jobs`.
    min_jobs: Option<u64>,
    is_cancelled: bool,
}

impl Gate<'_> {
    fn check(&self, summary: &Summary) -> Result<Option<Blocked>, Error> {
        if let Some(reason) = self.lack_of_jobs(summary) {
            return Ok(Some(reason.into()));
        }
        if let Some(condition) = self.condition {
            let figures = summary.figures();
            let is_unknown = |figure: &&str| self.mentions(figure) && figures.iter().all(|(name, _)| name != figure);
            if let Some(figure) = RUN_TIME_FIGURES.into_iter().find(is_unknown) {
                let reason =
                    format!("{figure} is unknown, because the results have no run times; replay more recent jobs");
                return Ok(Some(reason.into()));
            }
            if !is_true(condition, &figures)? {
                let named = figures.iter().filter(|(name, _)| condition.contains(*name));
                let shown: Vec<_> = named.map(|(name, figure)| format!("{name} is {figure}")).collect();
                let reason = format!("the condition {condition} is false: {}", shown.join(", "));
                return Ok(Some(reason.trim_end_matches(": ").to_owned().into()));
            }
        }
        let mut remaining = summary.verdict.clone();
        for reason in summary.verdict.reasons.iter().filter(|reason| self.accepts(reason.kind, summary)) {
            remaining.accept(reason.kind);
        }
        let blocked = || Blocked { reason: remaining.to_string(), accepted_by: self.accepting_condition(summary) };
        Ok((remaining.decision != Decision::Pass).then(blocked))
    }

    /// Why `--min-jobs` is not met.
    fn lack_of_jobs(&self, Summary { counts, score, .. }: &Summary) -> Option<String> {
        let succeeded = counts.both_succeeded();
        let all = counts.selected();
        let required = self.min_jobs.unwrap_or(0).max(1);
        let both_failed = counts.both_failed;
        let newly_failing = counts.newly_failing;
        let missing = counts.missing;
        let is_scored = score.as_ref().is_some_and(|score| score.check().is_some());
        let scored = score.as_ref().and_then(|score| score.overall).map_or(0, |overall| overall.jobs);
        if succeeded < required {
            let unjudged = if counts.unjudged > 0 { format!(", {} unjudged", counts.unjudged) } else { String::new() };
            Some(format!(
                "{succeeded} of {all} jobs succeeded in both versions, but --min-jobs is {required} \
                 ({newly_failing} newly failing, {both_failed} failed in both, {missing} missing{unjudged})"
            ))
        } else if succeeded - counts.unchecked < required && !is_scored && !self.mentions("unchecked") {
            Some(format!(
                "nothing was compared in {} of {succeeded} jobs, because every value is ignored; narrow the rules, \
                 or set a limit for data.unchecked in --if",
                counts.unchecked
            ))
        } else if is_scored && (1..required).contains(&scored) {
            Some(format!("{scored} of {all} jobs were scored, but --min-jobs is {required}"))
        } else if self.is_cancelled && self.min_jobs.is_none() {
            Some(format!(
                "its replay was cancelled after {succeeded} jobs; set --min-jobs to promote on a partial replay"
            ))
        } else {
            None
        }
    }

    /// Whether the condition, which is true, accepts the reasons of this kind.
    fn accepts(&self, kind: ReasonKind, summary: &Summary) -> bool {
        // A condition replaces "no result may differ", unless it is there to limit something else.
        let others = ["undecided", "skipped", "unreadable", "unjudged", "failed_groups", "new_errors", "changed_calls"];
        let has_other_purpose = others.iter().chain(&RUN_TIME_FIGURES).any(|figure| self.mentions(figure));
        match kind {
            ReasonKind::Incomplete => self.is_cancelled,
            _ if self.condition.is_none() => false,
            ReasonKind::Changed if !has_other_purpose => true,
            // A cancelled replay has not run the rest of its jobs.
            ReasonKind::Missing if self.is_cancelled => true,
            _ => figures_of(kind, summary).is_some_and(|figures| figures.iter().all(|figure| self.limits(figure))),
        }
    }

    /// The narrowest condition that accepts the verdict, if any does.
    fn accepting_condition(&self, summary: &Summary) -> Option<String> {
        let mut names = Vec::new();
        for reason in &summary.verdict.reasons {
            if reason.kind != ReasonKind::Incomplete || !self.is_cancelled {
                names.extend(figures_of(reason.kind, summary)?);
            }
        }
        // Undecided jobs are a part of the changed ones, and the condition needs one limit of the two.
        if names.contains(&"changed") || !names.contains(&"undecided") {
            names.retain(|name| *name != "undecided");
            names.push("changed");
        }
        let figures = summary.figures().into_iter().filter(|(name, _)| names.contains(name));
        Some(figures.map(|(name, count)| format!("data.{name} <= {count}")).collect::<Vec<_>>().join(" && "))
    }

    /// Whether the condition uses the figure, or one that includes it.
    fn limits(&self, figure: &str) -> bool {
        self.mentions(figure)
            || match figure {
                "newly_fixed" => true,
                "undecided" | "changed_calls" => self.limits("changed"),
                "changed" | "newly_failing" | "missing" | "only_new_failing" => self.mentions("equal_rate"),
                _ => false,
            }
    }

    /// Whether the condition uses the figure or its rate.
    fn mentions(&self, figure: &str) -> bool {
        let mut words = self.condition.unwrap_or_default().split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.any(|word| matches!(word.strip_prefix(figure), Some("" | "_rate")))
    }
}

/// The figures that a condition must limit to accept the reasons of this kind. `None` if it cannot accept them.
fn figures_of(kind: ReasonKind, Summary { verdict, counts, .. }: &Summary) -> Option<Vec<&'static str>> {
    let of_paths = |status: PathStatus, figure: &'static str| {
        let failures = if counts.newly_failing > 0 { "newly_failing" } else { "newly_fixed" };
        let paths = verdict.paths.iter().filter(|one| one.status == status);
        let figures: Vec<_> = paths.map(|one| if one.path == FAILURE_PATH { failures } else { figure }).collect();
        if figures.is_empty() { vec![figure] } else { figures }
    };
    Some(match kind {
        ReasonKind::NewlyFailing => vec!["newly_failing"],
        ReasonKind::Missing => vec!["missing"],
        ReasonKind::OnlyNewFailing => vec!["only_new_failing"],
        ReasonKind::NewlyFixed => vec!["newly_fixed"],
        ReasonKind::Changed | ReasonKind::BaselineNeeded => vec!["changed"],
        ReasonKind::ChangedCalls => vec!["changed_calls"],
        ReasonKind::TestFailed => of_paths(PathStatus::Fail, "changed"),
        ReasonKind::TooFewJobs => of_paths(PathStatus::Inconclusive, "undecided"),
        ReasonKind::Unjudgeable | ReasonKind::TooManyPaths => vec!["undecided"],
        ReasonKind::Unchecked => vec!["unchecked"],
        ReasonKind::Skipped => vec!["skipped"],
        ReasonKind::Unreadable => vec!["unreadable"],
        ReasonKind::Unjudged => vec!["unjudged"],
        ReasonKind::Subgroup => vec!["failed_groups"],
        ReasonKind::NewError => vec!["new_errors"],
        ReasonKind::NothingCompared
        | ReasonKind::Reordered
        | ReasonKind::Outage
        | ReasonKind::Incomplete
        | ReasonKind::ScoreWorse
        | ReasonKind::ScoreUncertain
        | ReasonKind::UntestedGroups => {
            return None;
        }
    })
}

/// # Errors
/// The condition is not a valid boolean expression.
fn is_true(condition: &str, figures: &[(&'static str, f64)]) -> Result<bool, Error> {
    let named = |problem: &dyn std::fmt::Display| Error::invalid_argument(format!("--if: {problem}"));
    let expression = Expression::compile(condition, ResultType::Bool).map_err(|error| named(&error))?;
    // Counts are integers in an expression.
    let number = |figure: f64| if figure.fract() == 0.0 { Value::from(figure as i64) } else { Value::from(figure) };
    let data: Map<String, Value> = figures.iter().map(|(name, figure)| ((*name).to_owned(), number(*figure))).collect();
    let payload = Value::Object(data).to_string();
    let event = Event { payload: payload.as_bytes(), ..Default::default() };
    expression.run(&event).and_then(|value| value.to_bool()).map_err(|error| named(&error))
}

#[cfg(test)]
mod tests {
    use arqon_compare::{Counts, PathVerdict, Verdict};

    use super::*;

    fn summary_of(counts: Counts, noisy: Option<(&str, PathStatus)>) -> Summary {
        let path = |(path, status): (&str, _)| PathVerdict {
            schema: String::new(),
            path: path.to_owned(),
            status,
            message: String::new(),
            baseline_changed: 1,
            new_changed: 2,
            p_value: None,
            missed_rate: None,
        };
        Summary { verdict: Verdict::new(&counts, noisy.into_iter().map(path).collect()), counts, ..Summary::default() }
    }

    #[test]
    fn a_condition_accepts_only_the_reasons_that_it_limits() {
        use PathStatus::{Fail, Inconclusive, Unjudgeable};
        let equal = Counts { jobs: 100, equal: 100, ..Counts::default() };
        let changed = Counts { equal: 98, changed: 2, ..equal };
        let flaky = Counts { equal: 98, newly_failing: 2, ..equal };
        let undecided = Counts { undecided: 2, ..changed };
        for (counts, noisy, unrelated, explicit) in [
            (changed, Some(("label", Fail)), "data.newly_failing == 0", "data.changed <= 2"),
            (changed, None, "data.unjudged == 0", "data.changed <= 2"),
            (changed, None, "data.new_errors == 0", "data.changed <= 2"),
            (changed, None, "data.undecided <= 2", "data.changed <= 2"),
            (undecided, Some(("label", Inconclusive)), "true", "data.undecided <= 2"),
            (undecided, Some(("text", Unjudgeable)), "data.unchecked == 0", "data.undecided <= 2"),
            (
                flaky,
                Some((FAILURE_PATH, Inconclusive)),
                "data.changed == 0",
                "data.changed <= 0 && data.newly_failing <= 2",
            ),
            (Counts { skipped: 1, ..changed }, None, "data.skipped <= 1", "data.changed <= 2 && data.skipped <= 1"),
            (
                Counts { unreadable: 1, ..equal },
                None,
                "data.equal_rate > 0.9",
                "data.changed <= 0 && data.unreadable <= 1",
            ),
        ] {
            let check = |summary: &Summary, condition| Gate { condition, ..Gate::default() }.check(summary).unwrap();
            let mut summary = summary_of(counts, noisy);
            for condition in [None, Some(unrelated)] {
                let accepted_by = check(&summary, condition).and_then(|blocked| blocked.accepted_by);
                assert_eq!(accepted_by.as_deref(), Some(explicit), "{condition:?}");
            }
            assert_eq!(check(&summary, Some(explicit)), None);
            summary.verdict.add(ReasonKind::ScoreUncertain, "no score");
            assert_eq!(check(&summary, Some(explicit)), Some("verdict inconclusive: no score".to_owned().into()));
        }
    }

    #[test]
    fn a_failing_version_is_blocked_even_if_the_condition_ignores_failures() {
        let none = Counts { jobs: 100, ..Counts::default() };
        let failing = Counts { equal: 1, newly_failing: 99, ..none };
        let unchecked = Counts { equal: 100, unchecked: 99, ..none };
        for (counts, condition, min_jobs, expected) in [
            (Counts { equal: 100, ..none }, None, Some(100), None),
            (Counts { equal: 60, both_failed: 40, ..none }, None, None, None),
            (Counts { equal: 60, both_failed: 40, ..none }, None, Some(61), Some("60 of 100 jobs succeeded in both")),
            (Counts { both_failed: 100, ..none }, None, None, Some("0 of 100 jobs succeeded in both")),
            (Counts { both_failed: 100, ..none }, Some("true"), Some(0), Some("100 failed in both")),
            (Counts { newly_fixed: 100, ..none }, Some("data.newly_failing == 0"), None, Some("0 of 100")),
            (failing, None, None, Some("99 of 100 jobs are newly failing")),
            (failing, Some("data.changed_rate < 0.01"), None, Some("newly failing")),
            (failing, Some("data.equal > 0"), None, Some("newly failing")),
            (failing, Some("data.equal_rate > 0.9"), None, Some("equal_rate is 0.01")),
            (Counts { equal: 99, newly_failing: 1, ..none }, Some("data.newly_failing_rate <= 0.01"), None, None),
            (Counts { equal: 99, missing: 1, ..none }, Some("data.equal_rate > 0.9"), None, None),
            (Counts { equal: 1, missing: 99, ..none }, Some("data.newly_failing == 0"), None, Some("have no result")),
            (Counts { equal: 1, only_new: 99, only_new_failing: 99, ..none }, None, None, Some("no original result")),
            (Counts { changed: 1, both_failed: 99, ..none }, Some("data.changed_rate < 0.05"), None, Some("is 1")),
            (Counts { equal: 99, changed: 1, ..none }, None, None, Some("1 of 100 jobs have different results")),
            (Counts { equal: 100, ..none }, Some("data.run_time_ratio < 2"), None, Some("run_time_ratio is unknown")),
            (unchecked, None, None, Some("nothing was compared in 99")),
            (unchecked, Some("data.changed == 0 && data.unchecked >= 0"), None, None),
        ] {
            let gate = Gate { condition, min_jobs, is_cancelled: false };
            let block_reason = gate.check(&summary_of(counts, None)).unwrap().map(|blocked| blocked.reason);
            let is_expected =
                block_reason.as_ref().zip(expected).is_some_and(|(block_reason, part)| block_reason.contains(part));
            assert!(
                is_expected || (block_reason.is_none() && expected.is_none()),
                "{gate:?} on {counts:?}: {block_reason:?}"
            );
        }
    }

    #[test]
    fn a_condition_is_evaluated_on_the_figures() {
        let figures = [("jobs", 1_000.0), ("changed", 4.0), ("changed_rate", 0.004), ("newly_failing", 0.0)];
        let holds = |condition: &str| is_true(condition, &figures).map_err(|error| error.to_string());
        assert_eq!(holds("data.newly_failing == 0 && data.changed_rate < 0.01"), Ok(true));
        assert_eq!(holds("data.changed < 4"), Ok(false));
        assert!(holds("data.changed <").unwrap_err().starts_with("--if: "));
        assert!(holds("data.unknown == 0").is_err());
    }
}
