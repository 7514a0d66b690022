//! Compares a replay's results with the reference results of the same jobs.
//!
//! ```text
//!   a queue's results ─► queue.rs ─────────────┐
//!                                              ├─► tally.rs admits and counts ─► arqon-compare ─► score, verdict
//!   a journal ─────────► pipeline/compare.rs ──┘
//! ```
//!
//! The replay of a queue counts as a pipeline of one step.

mod queue;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use arqon_admin::{Control, Error, Progress, ProgressFn, format_time, read_text};
use arqon_compare::{About, JobDifference, Jobs, ReasonKind, Rules, StepReport, Summary};
use arqon_proto::{TopicClass, wire::ReplayPhase};
use arqon_sdk::Client;

pub use self::tally::{Found, StepCoverage};
pub(crate) use self::tally::{Producer, Reference, Tally};
use super::inputs::Inputs;
use super::live::{LiveVersions, require_results};
use super::pipeline::{Action, NotRun, Plan, Selection, Shape, Trials};
use super::skipped::skipped_jobs;
use super::{Replay, list_operators, task_of};

/// How to compare the results.
#[derive(Clone, Debug, Default)]
pub struct DiffOptions {
    /// The comparison rules, in TOML. If empty, every difference counts.
    pub rules: String,
    /// Where the rules came from, such as a file name, for error messages.
    pub rules_origin: String,
    /// The worker group that produced the original results. By default, the group of the operators with the replay's
    /// type or ID.
    pub group: Option<String>,
    /// How to score the results.
    pub score: Option<super::Scoring>,
}

impl DiffOptions {
    /// Options with the rules in `file`, if any.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn read(file: Option<&Path>, group: Option<String>) -> Result<Self, Error> {
        let rules = file.map(read_text).transpose()?.unwrap_or_default();
        let rules_origin = file.map(|path| path.display().to_string()).unwrap_or_default();
        let options = Self { rules, rules_origin, group, score: None };
        options.parse_rules().map(|_| options)
    }

    /// Parses the rules.
    ///
    /// # Errors
    /// The rules are invalid.
    pub fn parse_rules(&self) -> Result<Rules, Error> {
        Rules::parse(&self.rules, &self.rules_origin).map_err(|error| Error::failed(error).with_code("INVALID"))
    }
}

/// The outcome of comparing a replay.
pub struct Diff {
    /// The replay that was compared.
    pub replay: Replay,
    /// The counts and examples of differences.
    pub summary: Summary,
    /// The heading and caveats of a report.
    pub about: About,
    pub found: Found,
    /// For the replay of a queue, it has one step.
    pub plan: Plan,
    pub(super) options: DiffOptions,
    /// The version that ran the baseline.
    pub(super) baseline: Option<String>,
    /// `None` for the replay of a queue, whose jobs are in their topic.
    pub(super) trials: Option<Trials>,
    jobs: Jobs,
}

impl Diff {
    /// The ID and version of each operator that produced original results of `topic`.
    pub(super) fn producers(&self, topic: &str) -> &BTreeSet<(String, String)> {
        static NONE: BTreeSet<(String, String)> = BTreeSet::new();
        self.found.steps.get(topic).map_or(&NONE, |step| &step.producers)
    }

    /// Whether its jobs have run `topic` on the new version.
    pub(crate) fn has_run(&self, topic: &str) -> bool {
        self.found.steps.get(topic).is_some_and(|step| step.run_count > 0)
    }

    /// Adds their references and inputs to the jobs that reports show.
    pub(crate) async fn add_inputs(&mut self, client: &Client) -> Result<(), Error> {
        let mut shown: Vec<_> = self.summary.shown_jobs().collect();
        shown.sort_by_key(|shown| shown.job);
        let mut inputs = Inputs::new(client, &self.replay.spec.source, self.trials.as_ref());
        for job in shown {
            inputs.fill(job).await?;
        }
        Ok(())
    }

    /// Calls `visit` with each compared job, its input and its largest difference, by partition and offset.
    ///
    /// # Errors
    /// The jobs cannot be read, or `visit` fails.
    pub async fn for_each_job<E: From<Error>>(
        &mut self,
        client: &Client,
        mut visit: impl FnMut(JobDifference) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut inputs = Inputs::new(client, &self.replay.spec.source, self.trials.as_ref());
        for job in &mut self.jobs {
            let mut job = job.map_err(Error::failed)?;
            inputs.fill(&mut job).await?;
            self.summary.score.iter().for_each(|score| score.annotate(&mut job));
            visit(job)?;
        }
        Ok(())
    }

    /// Says which code the comparison has not tested.
    fn add_untested(&mut self) {
        let skipped = self.found.steps.iter().filter(|(_, step)| step.skipped_count > 0 && step.run_count == 0);
        let skipped = Vec::from_iter(skipped.map(|(topic, _)| task_of(topic))).join(", ");
        if let Some(missed) = self.summary.verdict.could_have_missed.as_mut().filter(|_| !skipped.is_empty()) {
            *missed += &format!(" The code of {skipped} was not run, so only the calls to it were evaluated.");
        }
        for sentence in self.found.step_uses.sentences() {
            let missed = self.summary.verdict.could_have_missed.get_or_insert_default();
            missed.extend([if missed.is_empty() { "" } else { " " }, &sentence]);
        }
        // An app's version is new on all of its queues, and its promotion requires evidence for each.
        if self.plan.selection.is_none() || !self.plan.app.is_empty() || self.summary.counts.both_succeeded() == 0 {
            return;
        }
        let (tested, untested): (Vec<_>, Vec<_>) =
            self.plan.changed_queues().into_iter().partition(|topic| self.has_run(topic));
        if untested.is_empty() {
            return;
        }
        self.about.warnings.push(format!("no compared job ran the new version of {}", untested.join(", ")));
        if tested.is_empty() {
            let reason = format!("no job ran on a new version; replay jobs that reach {}", untested.join(" or "));
            self.summary.verdict.add(ReasonKind::NothingCompared, reason);
        }
    }
}

/// Compares all results of the replay `name` with the original results.
///
/// # Errors
/// The options are invalid, the replay does not exist, or a topic cannot be read.
pub async fn diff(
    client: &Client,
    control: &mut Control,
    name: &str,
    options: DiffOptions,
    progress: ProgressFn<'_>,
) -> Result<Diff, Error> {
    let live = LiveVersions::list(control).await?;
    let mut diff = compare(client, control, name, &live, options, false, progress).await?;
    diff.add_inputs(client).await?;
    Ok(diff)
}

/// As [`diff`]. For a promotion, the original results must come from another version.
pub(super) async fn compare(
    client: &Client,
    control: &mut Control,
    name: &str,
    live: &LiveVersions,
    options: DiffOptions,
    is_for_promotion: bool,
    progress: ProgressFn<'_>,
) -> Result<Diff, Error> {
    let replay = Replay::describe(control, name).await?;
    let (plan, baseline) = match Plan::of(&replay)? {
        Some(plan) => (plan, None),
        None => {
            let baseline = replay.baseline(&Replay::list(control, progress).await?).cloned();
            (one_step(&replay, baseline.as_ref()), baseline)
        }
    };
    let mut tally = Tally::new(&replay, &plan, live, &options, is_for_promotion)?;
    let mut trials = None;
    if replay.spec.is_pipeline() {
        trials = Some(Box::pin(super::pipeline::read_trials(client, &mut tally)).await?);
    } else {
        let operators = list_operators(control).await?;
        Box::pin(queue::read(client, baseline.as_ref(), &operators, &mut tally)).await?;
    }
    let skipped = skipped_jobs(client, &replay).await?;
    tally.comparison.add_skipped(skipped.count);
    tally.found.warnings.extend(skipped.reason.clone());
    let pairs = tally.comparison.take_pairs();
    let (mut summary, jobs, found) = tally.finish()?;
    if let Some((scoring, pairs)) = options.score.as_ref().zip(pairs) {
        let inputs = Inputs::new(client, &replay.spec.source, trials.as_ref());
        summary.set_score(scoring.run(inputs, pairs, found.labelled_count > 0).await?);
    }
    require_results(&mut summary, found.not_live_count);
    let incomplete = incomplete(&replay);
    for (kind, reason) in [(ReasonKind::Incomplete, &incomplete), (ReasonKind::Skipped, &skipped.reason)] {
        // These name the cause and the remedy, which the comparison does not know.
        if let Some(reason) = reason {
            summary.verdict.accept(kind);
            summary.verdict.add(kind, reason);
        }
    }
    let spec = &replay.spec;
    let old = found.old_versions.iter().map(|version| format!("{}@{version}", spec.operator_type));
    let [from, until] = found.times_ms.map(|time_ms| time_ms.map(format_time).unwrap_or_default());
    let about = About {
        replay: spec.name.clone(),
        topic: spec.source.clone(),
        old_version: Vec::from_iter(old).join(", "),
        new_version: replay.operator(),
        from,
        until,
        incomplete: incomplete.or(skipped.reason),
        warnings: found.warnings.clone(),
        steps: if spec.is_pipeline() { step_reports(&plan, &found.steps) } else { Vec::new() },
    };
    let baseline = baseline.map(|baseline| baseline.spec.version);
    let baseline = baseline.or_else(|| found.old_versions.last().filter(|_| plan.has_baseline).cloned());
    let mut diff = Diff { replay, summary, about, found, plan, options, baseline, trials, jobs };
    diff.add_untested();
    diff.about.warnings.iter().for_each(|warning| progress(Progress::Warning(warning.clone())));
    Ok(diff)
}

/// The plan of a queue's replay.
fn one_step(Replay { spec, .. }: &Replay, baseline: Option<&Replay>) -> Plan {
    let step = Action::Run {
        operator: spec.operator_type.clone(),
        version: spec.version.clone(),
        baseline: baseline.map(|baseline| baseline.spec.version.clone()),
    };
    Plan {
        shape: Shape { source: spec.source.clone(), ..Shape::default() },
        selection: Some(Selection { source: spec.source.clone(), ..Selection::default() }),
        steps: [(spec.source.clone(), step)].into(),
        has_baseline: baseline.is_some(),
        ..Plan::default()
    }
}

/// The source first.
fn step_reports(plan: &Plan, steps: &BTreeMap<String, StepCoverage>) -> Vec<StepReport> {
    let report = |(topic, step): (&String, &StepCoverage)| StepReport {
        topic: topic.clone(),
        action: match plan.steps.get(topic) {
            Some(action) => action.to_string(),
            // Only a question is followed although its queue is not in the plan.
            None if TopicClass::of(topic) == TopicClass::Jobs => {
                Action::Recorded { reason: NotRun::Question }.to_string()
            }
            None => "read by edges".to_owned(),
        },
        jobs: step.run_count,
        diverged: step.diverged_count,
    };
    let mut reports: Vec<_> = steps.iter().map(report).collect();
    reports.sort_by_key(|report| report.topic != plan.shape.source);
    reports
}

/// Why the comparison does not cover the whole replay, and what to do.
fn incomplete(replay: &Replay) -> Option<String> {
    if replay.has_trimmed_jobs() {
        return Some(
            "the replay is incomplete: retention removed some of its jobs; replay more recent ones".to_owned(),
        );
    }
    let remedy = if replay.has_ended() { "replay them again, or promote with --min-jobs" } else { "let it finish" };
    let is_partial = replay.state.phase() != ReplayPhase::Done;
    is_partial.then(|| format!("the replay is {} and has not run all of its jobs; {remedy}", replay.phase()))
}
