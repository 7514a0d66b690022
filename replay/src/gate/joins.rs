//! The joins that wait for an answer. They outlive their version, so the next one must accept their arguments (ADR 67).

use arqon_admin::{Control, Error, counted};
use arqon_compare::ReasonKind;
use arqon_proto::wire::{AppPhase, AppStatus, AwaitingAnswers, OperatorRegistration, OperatorStatus};

use super::{Finding, Judgement};
use crate::app::{record, status, version_in};
use crate::candidate::Candidate;
use crate::safety;

const WAITING_JOINS: &str = "waiting-joins";
/// Begins the task option that has a digest of each parameter's name and type. A required one ends in `!`.
const PARAMETERS_PREFIX: &str = "parameters:";

/// Why a version may be unable to run the joins that another has created on a queue.
#[derive(Clone, Copy)]
pub(crate) enum Mismatch {
    Removed,
    Changed,
    Unknown,
}

impl Mismatch {
    pub(crate) fn of(app: &AppStatus, operators: &[OperatorStatus], topic: &str, old: &str, new: &str) -> Option<Self> {
        let has_task = |version: &str| {
            let own = app.versions.iter().filter(|it| record(it).version == version);
            own.flat_map(|it| &it.queues).any(|queue| queue.topic == topic)
        };
        if !has_task(new) {
            return has_task(old).then_some(Self::Removed);
        }
        let registered = |version: &str| {
            let workers = safety::running(operators).filter(|it| it.app == app.name && it.version == version);
            let workers = workers.filter(|it| it.app_queues.iter().any(|queue| queue.topic == topic));
            workers.map(parameters_of).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
        };
        let Some((old, new)) = registered(old).zip(registered(new)) else { return Some(Self::Unknown) };
        old.iter().any(|old| new.iter().any(|new| !accepts(new, old))).then_some(Self::Changed)
    }

    pub(crate) fn text(self, joins: &AwaitingAnswers, new: &str) -> String {
        let problem = match self {
            Self::Removed => format!("version {new} lacks this task"),
            Self::Changed => format!("it has other parameters in version {new}"),
            Self::Unknown => format!("it is unknown whether its parameters are the same in version {new}"),
        };
        let count = joins.count.map_or_else(|| "an unknown number of pipelines".into(), |it| counted(it, "pipeline"));
        format!("{count} will run this task after an answer, but {problem}")
    }

    fn remedy(self) -> &'static str {
        match self {
            Self::Removed => "keep the task until the questions are answered",
            Self::Changed => {
                "give each new parameter a default and leave the others as they are, or answer the questions first"
            }
            Self::Unknown => "run Python workers of both versions for it, or answer the questions first",
        }
    }
}

fn parameters_of(worker: &OperatorRegistration) -> Option<Vec<&str>> {
    let digests = worker.task_options.iter().find_map(|option| option.strip_prefix(PARAMETERS_PREFIX))?;
    Some(digests.split_terminator(',').collect())
}

/// Whether `new` has each of the `old` parameters, and requires no further one.
fn accepts(new: &[&str], old: &[&str]) -> bool {
    old.iter().all(|old| new.iter().any(|new| new.trim_end_matches('!') == old.trim_end_matches('!')))
        && new.iter().all(|new| !new.ends_with('!') || old.contains(new))
}

impl Candidate {
    /// A finding for each queue whose waiting joins this version may be unable to run.
    pub(crate) fn judge_joins(&self, awaiting: &[AwaitingAnswers], accept: &[String]) -> Judgement {
        // Before an app's first release, any of its versions may have created joins.
        let live = version_in(&self.app, AppPhase::Live);
        let earlier = self.app.versions.iter().map(|it| &record(it).version);
        let earlier = earlier.filter(|it| **it != self.version && live.is_none_or(|live| live.version == **it));
        let mut judgement = Judgement::default();
        for joins in awaiting {
            let mismatch = |old: &String| Mismatch::of(&self.app, &self.operators, &joins.topic, old, &self.version);
            if let Some(mismatch) = earlier.clone().find_map(mismatch) {
                let message = format!("{} ({})", mismatch.text(joins, &self.version), mismatch.remedy());
                judgement.findings.push(Finding::new(ReasonKind::Unjudged, &joins.topic, Some(WAITING_JOINS), message));
            }
        }
        judgement.accept(accept);
        if self.phase == AppPhase::Canary {
            judgement.accept(&self.last_verdict.accepted);
        }
        judgement
    }

    /// As [`Self::judge_joins`], for the joins that wait now.
    pub(crate) async fn check_joins(&self, control: &mut Control, accept: &[String]) -> Result<Judgement, Error> {
        if !self.is_app() {
            return Ok(Judgement::default());
        }
        Ok(self.judge_joins(&status(control, &self.app.name, &|_| {}).await?.awaiting_answers, accept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_may_only_be_added_as_optional_or_become_optional() {
        let old = ["a!", "b"];
        for new in [&["a!", "b"][..], &["a!", "c", "b"], &["a", "b"]] {
            assert!(accepts(new, &old), "{new:?}");
        }
        for new in [&["a!"][..], &["a!", "b!"], &["a!", "b", "c!"], &["c", "b"]] {
            assert!(!accepts(new, &old), "{new:?}");
        }
    }
}
