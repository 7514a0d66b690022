//! What the gate has found, and what it decides.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use arqon_admin::counted;
use arqon_compare::{Decision, ReasonKind};
use serde::Serialize;

/// The findings that one sentence quotes.
const QUOTED_COUNT_MAX: usize = 5;

/// Something that blocks a promotion while it is open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub kind: ReasonKind,
    pub decision: Decision,
    /// The task whose jobs show it: its queue without `.jobs`. For a pipeline, the first task.
    pub task: String,
    /// What accepts it. Findings may share a name. `None` if it cannot be accepted.
    pub name: Option<String>,
    /// Names no command, since the console shows it too.
    pub message: String,
    pub state: FindingState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingState {
    Open,
    /// By its name.
    Accepted,
    /// It is within a limit that the condition sets.
    Waived,
}

/// The gate's answer for a version. It is displayed as its open findings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    pub findings: Vec<Finding>,
    /// The jobs that were compared.
    pub job_count: u64,
    /// The jobs and the source of the largest replay that fails.
    pub failed_on: Option<(u64, String)>,
    /// For each queue of the version, the jobs that succeeded on it and are evidence.
    pub coverage: BTreeMap<String, u64>,
}

/// The task of a queue.
#[must_use]
pub fn task_of(topic: &str) -> &str {
    topic.strip_suffix(".jobs").unwrap_or(topic)
}

impl Finding {
    /// `what` is the part of its name after the task.
    pub(super) fn new(kind: ReasonKind, topic: &str, what: Option<&str>, message: String) -> Self {
        let task = task_of(topic).to_owned();
        let name = what.map(|what| format!("{}:{}", shell_safe(&task), shell_safe(what)));
        Self { kind, decision: kind.decision(), task, name, message, state: FindingState::Open }
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        self.state == FindingState::Open
    }
}

/// Writes `items[*].(schema)` as `items.N.@schema`, and percent-encodes what else a shell might interpret.
fn shell_safe(path: &str) -> String {
    let mut name = String::new();
    for character in path.replace(".[*]", ".N").replace("[*]", ".N").chars() {
        match character {
            '(' => name.push('@'),
            ')' => {}
            _ if character.is_alphanumeric() || "_-.".contains(character) => name.push(character),
            _ => name.extend(character.to_string().bytes().map(|byte| format!("%{byte:02X}"))),
        }
    }
    name
}

impl Judgement {
    pub(super) fn accept(&mut self, names: &[String]) {
        let names = BTreeSet::from_iter(names);
        for finding in self.findings.iter_mut().filter(|it| it.name.as_ref().is_some_and(|name| names.contains(name))) {
            finding.state = FindingState::Accepted;
        }
    }

    pub fn open(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.is_open())
    }

    /// Only a failure is a refusal of the version.
    #[must_use]
    pub fn decision(&self) -> Decision {
        self.open().map(|finding| finding.decision).max().unwrap_or(Decision::Pass)
    }

    /// The names that would make it pass. `None` if an open finding has no name.
    #[must_use]
    pub fn to_accept(&self) -> Option<Vec<&str>> {
        self.open().map(|finding| finding.name.as_deref()).collect::<Option<BTreeSet<_>>>().map(Vec::from_iter)
    }

    /// The names that have accepted a finding.
    #[must_use]
    pub fn accepted(&self) -> Vec<&str> {
        let accepted = self.findings.iter().filter(|finding| finding.state == FindingState::Accepted);
        Vec::from_iter(BTreeSet::from_iter(accepted.filter_map(|finding| finding.name.as_deref())))
    }

    /// The open findings in one sentence, without values from inputs and without error texts, as the cluster stores it.
    #[must_use]
    pub fn reason(&self) -> String {
        self.sentence(|finding| match finding.kind {
            ReasonKind::Subgroup => "a group of jobs is worse in the new version",
            ReasonKind::NewError => "the new version has a new kind of error",
            _ => &finding.message,
        })
    }

    fn sentence(&self, message: fn(&Finding) -> &str) -> String {
        let mut open = Vec::from_iter(self.open());
        open.sort_by_key(|finding| std::cmp::Reverse(finding.decision));
        let (quoted, more) = open.split_at(open.len().min(QUOTED_COUNT_MAX));
        let mut parts = Vec::from_iter(quoted.iter().map(|finding| format!("{}: {}", finding.task, message(finding))));
        parts.extend((!more.is_empty()).then(|| format!("and {}", counted(more.len(), "more finding"))));
        parts.join("; ")
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.sentence(|finding| &finding.message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_needs_no_quotes_in_a_shell() {
        for (path, expected) in [
            ("result.items[*].price", "result.items.N.price"),
            ("result.[*][*]", "result.N.N"),
            ("call.mail.(options).key", "call.mail.@options.key"),
            ("result.\"a $b\".é", "result.%22a%20%24b%22.é"),
        ] {
            assert_eq!(shell_safe(path), expected);
        }
    }
}
