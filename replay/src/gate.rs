//! The one gate: turns comparisons and their coverage into findings, and decides whether a version may be promoted.
//!
//! ```text
//!   comparison  the findings of one replay      condition  what `--if` requires, and what it waives
//!   judgement   findings, their names, and the decision      joins  those that wait for an answer
//! ```

mod comparison;
mod condition;
mod joins;
mod judgement;

use arqon_admin::{Control, Error, counted};
use arqon_compare::{Decision, ReasonKind};
use arqon_proto::wire::{AppPhase, ReplayPhase, VersionVerdict};
use arqon_sdk::Client;

use self::comparison::Compared;
pub(crate) use self::joins::Mismatch;
pub use self::judgement::{Finding, FindingState, Judgement, task_of};
use crate::candidate::{Candidate, CandidateQueue};
use crate::diff::compare;
use crate::live::LiveVersions;
use crate::{Diff, PromoteOptions};

/// The names for no evidence and for too little. A comparison and the coverage of its source share them.
const UNTESTED: &str = "untested";
const TOO_FEW_JOBS: &str = "too-few-jobs";

impl PromoteOptions {
    /// What the gate finds in one comparison.
    ///
    /// # Errors
    /// The condition is not a valid boolean expression.
    pub fn judge(&self, diff: &Diff) -> Result<Judgement, Error> {
        let Diff { replay, summary, found, .. } = diff;
        let source = &replay.spec.source;
        let compared = Compared {
            source,
            summary,
            stale_count: found.steps.values().map(|step| step.stale_count).sum(),
            lacks_references: found.not_live_count as u64 > summary.counts.selected(),
            is_cancelled: replay.state.phase() == ReplayPhase::Cancelled,
        };
        let incomplete = |why: &str| vec![Finding::new(ReasonKind::Incomplete, source, None, why.to_owned())];
        let findings = if !replay.has_ended() {
            incomplete("its replay is not done")
        } else if replay.has_trimmed_jobs() {
            incomplete("its replay is incomplete: retention removed some of its jobs")
        } else if found.groups.len() > 1 {
            // Another group's failures would hide new ones.
            incomplete(&format!("the groups {:?} all have results for its jobs; choose one with --group", found.groups))
        } else {
            compared.findings(self.check_of(source))?
        };
        let mut judgement = Judgement { findings, job_count: summary.counts.selected(), ..Judgement::default() };
        judgement.accept(&self.accept);
        Ok(judgement)
    }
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
) -> Result<Judgement, Error> {
    if diff.found.own_count == 0 {
        return options.judge(diff);
    }
    let (name, live) = (&diff.replay.spec.name, LiveVersions::list(control).await?);
    options.judge(&compare(client, control, name, &live, options.check.diff.clone(), true, &|_| {}).await?)
}

/// What the gate finds in all comparisons of a version, in what they have not run, and in the joins that wait.
///
/// # Errors
/// A condition is not a valid boolean expression, or the control plane is unreachable.
pub(crate) async fn judge(
    candidate: &Candidate,
    control: &mut Control,
    options: &PromoteOptions,
) -> Result<Judgement, Error> {
    let mut all = Judgement::default();
    for diff in &candidate.compared {
        let one = options.judge(diff)?;
        if one.decision() == Decision::Fail {
            let job_count = one.job_count.min(sample_limit(diff).unwrap_or(u64::MAX));
            all.failed_on = all.failed_on.max(Some((job_count, diff.replay.spec.source.clone())));
        }
        all.findings.extend(one.findings);
        all.job_count += one.job_count;
    }
    if let Some(finding) = weaker_than_refusal(candidate).filter(|_| options.overrides.is_none()) {
        all.findings.push(finding);
        all.failed_on = Some((candidate.last_verdict.job_count, candidate.last_verdict.topic.clone()));
    }
    for queue in &candidate.queues {
        let count = evidence_count(candidate, &queue.topic, options);
        all.coverage.insert(queue.topic.clone(), count);
        let lack = lack_of_jobs(queue, count, options).filter(|_| !candidate.is_exempt(queue, options));
        let is_known = |lack: &Finding| all.findings.iter().any(|it| it.name == lack.name);
        all.findings.extend(lack.filter(|lack| !is_known(lack)));
    }
    let has_history =
        |queue: &CandidateQueue| (queue.is_live || queue.has_results) && !candidate.is_exempt(queue, options);
    if all.findings.is_empty() && candidate.compared.is_empty() && candidate.queues.iter().any(has_history) {
        let message = "nothing was evaluated, because no retained job reaches a task that may run in a replay";
        all.findings.push(Finding::new(
            ReasonKind::NothingCompared,
            &candidate.app.name,
            Some(UNTESTED),
            message.into(),
        ));
    }
    all.accept(&options.accept);
    all.findings.extend(candidate.check_joins(control, &options.accept).await?.findings);
    Ok(all)
}

/// The size of a sample that has left out jobs.
fn sample_limit(Diff { plan, .. }: &Diff) -> Option<u64> {
    plan.selection.as_ref()?.limit_jobs.filter(|limit| plan.shape.job_count >= *limit)
}

/// The refusal of an app ends only by as many jobs of the queue that has failed, or by a release of all that are retained.
fn weaker_than_refusal(candidate: &Candidate) -> Option<Finding> {
    let VersionVerdict { topic, job_count, .. } = &candidate.last_verdict;
    let diffs = candidate.compared.iter().filter(|diff| diff.replay.spec.source == *topic || diff.has_run(topic));
    let count = match candidate.is_release {
        true => diffs.map(|diff| sample_limit(diff).unwrap_or(u64::MAX)).min().unwrap_or(0),
        false => diffs.map(|diff| diff.summary.counts.selected()).max().unwrap_or(0),
    };
    let is_refused = candidate.is_app() && candidate.last_verdict.is_refusal() && candidate.phase != AppPhase::Live;
    let (name, jobs) = (candidate.name(), counted(job_count, "job"));
    let message = format!("{name} was refused on {jobs} of this task, and a sample of {count} cannot end that");
    (is_refused && count < *job_count).then(|| Finding::new(ReasonKind::Incomplete, topic, None, message))
}

/// A pipeline is checked with the options of its source, so it is no evidence for a later step that has its own.
fn evidence_count(candidate: &Candidate, topic: &str, options: &PromoteOptions) -> u64 {
    let has_own_check = options.queue_checks.contains_key(topic);
    let diffs = candidate.compared.iter().filter(|diff| !has_own_check || diff.replay.spec.source == topic);
    let counts = diffs.filter_map(|diff| diff.found.steps.get(topic)).map(|step| step.evidence_count);
    // Only the replays of a release are known to have no job in common.
    if candidate.is_release { counts.sum() } else { counts.max().unwrap_or(0) }
}

/// A task that may run needs evidence if it is new, or if it has had jobs.
fn lack_of_jobs(queue: &CandidateQueue, count: u64, options: &PromoteOptions) -> Option<Finding> {
    let required = options.check_of(&queue.topic).min_jobs.unwrap_or(1);
    let (kind, what, message) = match count {
        0 if queue.is_newly_unsafe => (ReasonKind::NothingCompared, UNTESTED, "it is no longer replay_safe".to_owned()),
        0 if queue.not_run.is_some() => return None,
        0 if queue.is_new => {
            let message = "it is new, renamed or newly replay_safe, and no replayed job has succeeded on it";
            (ReasonKind::NothingCompared, UNTESTED, message.to_owned())
        }
        0 if queue.has_results => {
            let message = "it has had jobs, but no replayed job has succeeded on it and been compared";
            (ReasonKind::NothingCompared, UNTESTED, message.to_owned())
        }
        1.. if count < required => {
            let message = format!("{} ran it on the new version, but the minimum is {required}", counted(count, "job"));
            (ReasonKind::TooFewJobs, TOO_FEW_JOBS, message)
        }
        _ => return None,
    };
    Some(Finding::new(kind, &queue.topic, Some(what), message))
}
