//! The terminal report of `arqon app release`. A pass fits on a screen, however many tasks the app has.

use std::collections::{BTreeMap, BTreeSet};

use arqon_admin::counted;
use arqon_compare::{Class, Decision, RuleProblem, RuleWarning};
use arqon_replay::{Diff, FindingState, Judgement, StepUses, task_of};

use crate::command::reports::{REASON_COUNT_MAX, Report, described};

const WIDTH: usize = 100;
const COVERAGE_LINE_COUNT_MAX: usize = 10;
/// How many replays are shown with their examples or their scores, and how many warnings.
const DETAILED_COUNT_MAX: usize = 3;

/// `not_run` says why a queue's task may not run.
pub(super) fn lines(
    judgement: &Judgement,
    diffs: &[Diff],
    reports: &[Report],
    not_run: &BTreeMap<&str, String>,
) -> Vec<String> {
    let mut lines = Vec::from_iter(totals(diffs));
    lines.extend(coverage(&judgement.coverage, not_run));
    lines.extend(scores(diffs));
    // A single comparison has these in what it could have missed.
    if diffs.len() > 1 {
        lines.extend(step_uses(diffs).sentences());
    }
    for (state, title) in [(FindingState::Accepted, "accepted"), (FindingState::Waived, "within the limits of `if`")] {
        let found = judgement.findings.iter().filter(|finding| finding.state == state);
        let mut names = Vec::from_iter(found.map(|it| it.name.clone().unwrap_or_else(|| it.message.clone())));
        names.dedup();
        lines.extend((!names.is_empty()).then(|| first_of(title, &names)));
    }
    if let count @ 1.. = unlisted_count(diffs) {
        let jobs = counted(count, "job");
        lines
            .push(format!("not evaluated: what {jobs} would do only with effects (has_effects, or no recorded calls)"));
    }
    let blocked = Vec::from_iter(reports.iter().rev().filter(|it| it.summary.verdict.decision != Decision::Pass));
    lines.extend(blocked.iter().take(DETAILED_COUNT_MAX).map(|report| format!("\n{}", report.terminal())));
    if blocked.len() == 1 && judgement.open().count() <= REASON_COUNT_MAX {
        return lines;
    }
    if !blocked.is_empty() {
        lines.push("\nall findings".to_owned());
    } else if let [only] = diffs {
        lines.extend(only.summary.verdict.could_have_missed.clone());
    }
    lines.push(format!("verdict: {}", judgement.decision()));
    lines.extend(judgement.open().map(|finding| format!("- {}", described(finding).replace(char::is_control, " "))));
    lines
}

/// The first few of `own` and of the warnings of all replays.
pub(super) fn warnings(own: impl Iterator<Item = String>, diffs: &[Diff]) -> Vec<String> {
    // A rule may be for one task only.
    let applies_elsewhere = |warning: &RuleWarning| {
        let has_rule = |other: &RuleWarning| other.schema == warning.schema && other.problem == warning.problem;
        warning.problem == RuleProblem::MatchedNothing
            && diffs.iter().any(|diff| !diff.summary.rule_warnings.iter().any(has_rule))
    };
    let of_rules = diffs.iter().flat_map(|diff| &diff.summary.rule_warnings).filter(|it| !applies_elsewhere(it));
    let mut warnings = Vec::from_iter(own.chain(BTreeSet::from_iter(of_rules.map(ToString::to_string))));
    for Diff { about, .. } in diffs {
        warnings.extend(about.warnings.iter().map(|warning| format!("{}: {warning}", task_of(&about.topic))));
    }
    if warnings.len() > DETAILED_COUNT_MAX + 1 {
        let more = warnings.drain(DETAILED_COUNT_MAX..).count();
        warnings.push(format!("and {}; --markdown lists them", counted(more, "more warning")));
    }
    warnings
}

/// The jobs that may make side calls which a replay does not show.
pub(super) fn unlisted_count(diffs: &[Diff]) -> u64 {
    diffs.iter().map(|diff| diff.summary.counts.unlisted_calls).sum()
}

pub(super) fn step_uses(diffs: &[Diff]) -> StepUses {
    let mut uses = StepUses::default();
    diffs.iter().for_each(|diff| uses.add(&diff.found.step_uses));
    uses
}

fn totals(diffs: &[Diff]) -> Option<String> {
    let sum = |count: &dyn Fn(&Diff) -> u64| diffs.iter().map(count).sum::<u64>();
    let classes = Class::ALL.map(|class| (sum(&|diff| diff.summary.counts.of(class)), class.to_string()));
    let others = [
        (sum(&|diff| diff.summary.counts.selected() - diff.summary.counts.jobs), "not evaluated".to_owned()),
        (sum(&|diff| diff.found.not_live_count as u64), "without a result of the live version".to_owned()),
    ];
    let parts = Vec::from_iter(classes.into_iter().chain(others).filter(|(count, _)| *count > 0));
    let jobs = counted(parts.iter().map(|(count, _)| count).sum::<u64>(), "job");
    let parts = Vec::from_iter(parts.iter().map(|(count, label)| format!("{count} {label}")));
    (!parts.is_empty()).then(|| format!("replayed {jobs}: {}", parts.join(", ")))
}

/// The tasks with the fewest jobs first, so that those are shown if not all fit.
fn coverage(job_counts: &BTreeMap<String, u64>, not_run: &BTreeMap<&str, String>) -> Vec<String> {
    let mut tasks = Vec::from_iter(job_counts);
    tasks.sort_by_key(|(_, count)| **count);
    let mut lines = vec!["jobs that ran on the new version, by task:".to_owned()];
    for (index, (topic, count)) in tasks.iter().enumerate() {
        let reason = not_run.get(topic.as_str()).map(|reason| format!(" ({reason})")).unwrap_or_default();
        let entry = format!("{}: {count}{reason}", task_of(topic));
        let is_packed = index > 0 && tasks.len() > COVERAGE_LINE_COUNT_MAX;
        if let Some(line) = lines.last_mut().filter(|line| is_packed && line.len() + entry.len() + 2 <= WIDTH) {
            line.extend([", ", &entry]);
        } else if lines.len() <= COVERAGE_LINE_COUNT_MAX {
            lines.push(format!("  {entry}"));
        } else {
            let more = counted(tasks.len() - index, "more task");
            lines.push(format!("  and {more} with at least {} each; --json lists them", counted(count, "job")));
            break;
        }
    }
    lines
}

fn scores(diffs: &[Diff]) -> Vec<String> {
    let lines = diffs.iter().filter_map(|diff| {
        let score = diff.summary.score.as_ref()?.overall?;
        let (task, jobs) = (task_of(&diff.replay.spec.source), counted(score.jobs, "job"));
        Some(format!("score of {task}: {:.4} → {:.4} on {jobs}", score.old_mean, score.new_mean))
    });
    lines.take(DETAILED_COUNT_MAX).collect()
}

/// As many of `names` as fit in a line.
fn first_of(title: &str, names: &[String]) -> String {
    let mut line = format!("{title}: {}", names[0]);
    for (index, name) in names.iter().enumerate().skip(1) {
        if line.len() + name.len() > WIDTH - 20 {
            return format!("{line}, and {} more", names.len() - index);
        }
        line.extend([", ", name]);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_of_200_tasks_fits_on_a_screen_and_shows_the_least_tested() {
        let coverage = (0..200).map(|task| (format!("billing_invoices_{task}.jobs"), 199 - task)).collect();
        let not_run = BTreeMap::from([("billing_invoices_199.jobs", "not replay_safe".to_owned())]);
        let lines = lines(&Judgement { coverage, ..Judgement::default() }, &[], &[], &not_run);
        assert!(lines.len() <= 13 && lines.iter().all(|line| line.len() <= WIDTH), "{lines:#?}");
        assert!(lines[1].starts_with("  billing_invoices_199: 0 (not replay_safe), billing_invoices_198: 1,"));
    }
}
