//! Counts failures by kind, so that the old version's timeouts do not excuse a new exception (ADR 44).

mod kind;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::kind::{Kind, is_transient};
use crate::{
    Job, Outcome, PathStatus, PathVerdict,
    display::{count, counted},
    limits::{ERROR_RATE, KIND_ERROR_RATE, SUMMARY_PATH_COUNT_MAX},
    noise::binomial_tail,
};

/// A kind with fewer failures cannot fail its test, so it needs no share of the error rate.
const TESTED_COUNT_MIN: usize = 6;
/// An unchanged version can have this many failures of a kind that is too rare to occur in the other runs.
const RARE_COUNT_MAX: usize = 2;

/// A kind of error that the old version's intermittent failures do not explain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewError {
    /// An exception type, or the start of the error without numbers and quoted parts.
    pub kind: String,
    /// Jobs in which only the new version fails that way.
    pub jobs: u64,
    pub example: Job,
}

/// The jobs with one kind of error. Those that have it in every run show no flakiness, and are not counted.
#[derive(Debug, Default)]
struct Occurrences {
    old: usize,
    baseline: usize,
    /// Jobs in which no other run has it.
    new: usize,
    /// The lowest of those that succeeded in the old version.
    example: Option<Job>,
    /// The same by message, for a name.
    messages: Kinds,
}

type Kinds = BTreeMap<String, Occurrences>;

impl Occurrences {
    fn known(&self) -> usize {
        self.old + self.baseline
    }
}

struct Finding {
    error: NewError,
    known: usize,
    is_significant: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Errors {
    names: Kinds,
    job_count: usize,
    baseline_count: usize,
}

impl Errors {
    pub(crate) fn add(&mut self, job: Job, old: &Outcome, new: &Outcome, baseline: Option<&Outcome>) {
        self.job_count += 1;
        self.baseline_count += usize::from(baseline.is_some());
        let kinds = [Some(old), baseline, Some(new)].map(|run| run?.failure.as_deref().map(Kind::of));
        for (run, kind) in kinds.iter().enumerate().filter_map(|(run, kind)| Some((run, kind.as_ref()?))) {
            let add = |found: &mut Occurrences, [in_old, in_baseline, in_new]: [bool; 3]| match run {
                0 => found.old += usize::from(!(in_new && (in_baseline || baseline.is_none()))),
                1 => found.baseline += usize::from(!(in_old && in_new)),
                _ if in_old || in_baseline => {}
                _ => {
                    found.new += 1;
                    found.example = found.example.into_iter().chain(old.failure.is_none().then_some(job)).min();
                }
            };
            let named = self.names.entry(kind.name.clone()).or_default();
            add(named, kinds.each_ref().map(|other| other.as_ref().is_some_and(|other| other.name == kind.name)));
            let worded = named.messages.entry(kind.message.clone()).or_default();
            add(worded, kinds.each_ref().map(|other| other.as_ref() == Some(kind)));
        }
    }

    /// Returns the new kinds, the most frequent first, and a reason to fail the version. `failures` is the verdict on
    /// all intermittent failures. If there is none, each newly failing job fails the version already.
    pub(crate) fn finish(&self, failures: Option<&mut PathVerdict>) -> (Vec<NewError>, Option<String>) {
        let messages =
            self.names.values().filter(|name| name.messages.len() > 1).flat_map(|name| name.messages.values());
        let tested = self.names.values().chain(messages).filter(|kind| kind.new + kind.known() >= TESTED_COUNT_MIN);
        let mut findings = Vec::new();
        self.find(&self.names, "", tested.count().max(1) as f64, &mut findings);
        // More failures of a known kind are news only if the test of all failures has missed them.
        let is_excused = failures.as_ref().is_some_and(|path| path.status != PathStatus::Fail);
        findings.retain(|finding| finding.known == 0 || is_excused);
        findings.sort_by_key(|finding| std::cmp::Reverse((finding.is_significant, finding.error.jobs)));
        let mut reason = None;
        if let Some((path, Finding { error, known, is_significant })) = failures.zip(findings.first()) {
            let NewError { kind, jobs, example } = error;
            let before = format!("against {} in both runs of the old version", count(*known as u64));
            let jobs = counted(*jobs, "job");
            if *is_significant {
                reason = Some(format!("the new version fails with {kind:?} in {jobs}, such as {example}, {before}"));
            }
            if path.status <= PathStatus::Inconclusive {
                path.status = if *is_significant { PathStatus::Fail } else { PathStatus::Inconclusive };
                let remedy = if *is_significant { "" } else { "; check it, or replay more jobs" };
                path.message = format!("has an error in {jobs} that the baseline does not explain{remedy}");
            }
        }
        (findings.into_iter().take(SUMMARY_PATH_COUNT_MAX).map(|finding| finding.error).collect(), reason)
    }

    /// Checks the names of errors, and then the messages of each known name.
    fn find(&self, kinds: &Kinds, prefix: &str, tested_count: f64, findings: &mut Vec<Finding>) {
        let coverage = self.baseline_count as f64 / self.job_count.max(1) as f64;
        let lasting = || kinds.iter().filter(|(text, _)| !is_transient(text)).map(|(_, kind)| kind);
        // The kinds that were seen once estimate how many more a run finds (Good and Turing).
        let once = lasting().filter(|kind| kind.known() == 1).count();
        let is_variety_known = lasting().filter(|kind| kind.known() == 0 && kind.example.is_some()).count() <= 3 * once;
        for (text, kind) in kinds {
            let Some(example) = kind.example.or_else(|| kind.messages.values().find_map(|message| message.example))
            else {
                continue;
            };
            // Some errors occur only under the load of a replay, so the old results can only add to the baseline's rate.
            let expected = kind.old.max(kind.baseline * self.job_count / self.baseline_count.max(1));
            let p_value = binomial_tail(kind.new, kind.baseline + expected, 1.0 / (2.0 + coverage)) * tested_count;
            let is_unexplained = match kind.known() {
                0 => kind.new > RARE_COUNT_MAX || !(is_transient(text) || is_variety_known),
                _ => kind.new >= 3 * expected && p_value <= ERROR_RATE,
            };
            if is_unexplained {
                let name = format!("{prefix}{text}").trim_end_matches(": ").to_owned();
                let error = NewError { kind: name, jobs: kind.new as u64, example };
                findings.push(Finding { error, known: kind.known(), is_significant: p_value <= KIND_ERROR_RATE });
            } else if kind.known() > 0 {
                self.find(&kind.messages, &format!("{text}: "), tested_count, findings);
            }
        }
    }
}
