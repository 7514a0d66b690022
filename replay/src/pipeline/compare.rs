//! Compares the final results in a pipeline replay's journal.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use arqon_admin::{Error, counted, format_time};
use arqon_compare::{About, Class, Comparison, Job, Jobs, Outcome, ReasonKind, StepReport};
use arqon_proto::wire::{OperatorStatus, ReplayPhase};
use arqon_sdk::{Client, Event};

use super::calls::Claim;
use super::journal::Trials;
use super::trial::{Final, StepProducer, Trial};
use super::{Action, Plan};
use crate::diff::incomplete;
use crate::inputs::{ExpiredInputs, Input, Inputs};
use crate::live::{LiveVersions, require_results};
use crate::original::OriginalsInfo;
use crate::{Diff, DiffOptions, Replay};

/// Reading the local copy never waits, so the task yields after this many jobs.
const YIELD_JOB_COUNT: usize = 256;

/// The trials of a pipeline replay, and what they show about each step.
pub(crate) struct Findings {
    pub plan: Plan,
    trials: Trials,
    /// By topic.
    pub steps: BTreeMap<String, StepFindings>,
    /// Whether any case has expected values.
    pub is_labelled: bool,
}

#[derive(Default)]
pub(crate) struct StepFindings {
    run_count: u64,
    diverged_count: u64,
    /// The jobs that ran the step on a new version, and succeeded in both runs.
    pub evidence_count: u64,
    /// The compared jobs that have the step, and did not run it.
    pub skipped_count: u64,
    /// The ID and version of each operator that produced recorded results.
    pub producers: BTreeSet<(String, String)>,
}

impl Plan {
    /// The operator and version on which the replay runs a queue.
    pub(crate) fn runs_on(&self, topic: &str) -> Option<(&str, &str)> {
        match self.steps.get(topic)? {
            Action::Run { operator, version, .. } => Some((operator.as_str(), version.as_str())),
            Action::Recorded { .. } => None,
        }
    }

    /// The queues that run on another version than the recorded one.
    pub(crate) fn changed_queues(&self) -> Vec<&str> {
        let is_changed = |topic: &&str| {
            let recorded = self.shape.queues.get(*topic).map(|queue| queue.version.as_str());
            self.runs_on(topic).is_some_and(|(_, version)| Some(version) != recorded)
        };
        self.steps.keys().map(String::as_str).filter(is_changed).collect()
    }
}

impl Findings {
    pub(crate) fn jobs(&self) -> Vec<Job> {
        self.trials.jobs()
    }

    pub(crate) fn input(&self, job: Job) -> Result<Input, Error> {
        Ok(input_of(&self.trials.get(job)?))
    }

    pub(crate) fn new_results(&self, job: Job) -> Result<Vec<Event>, Error> {
        Ok(self.trials.get(job)?.new.unwrap_or_default().finals.iter().map(Final::to_event).collect())
    }

    /// Whether the replayed version of `topic` produced none of the trial's recorded results.
    fn is_new_in(&self, trial: &Trial, topic: &str) -> bool {
        let version = self.plan.runs_on(topic).map(|(_, version)| version);
        !trial.producers.iter().any(|one| one.topic == topic && Some(one.version.as_str()) == version)
    }

    /// If the baseline ran other versions than the recorded ones, their differences would count as noise.
    fn has_baseline(&self, trial: &Trial) -> bool {
        let is_repeated = |one: &StepProducer| matches!(self.plan.steps.get(&one.topic), Some(Action::Run { baseline: Some(it), .. }) if *it == one.version);
        trial.baseline.is_some() && trial.producers.iter().all(is_repeated)
    }

    fn count_steps(&mut self, jobs: &mut Jobs) -> Result<(), Error> {
        for (job, class) in jobs.classes().map_err(Error::failed)? {
            let trial = self.trials.get(job)?;
            for topic in &trial.ran {
                let is_evidence = matches!(class, Class::Equal | Class::Changed) && self.is_new_in(&trial, topic);
                let step = self.steps.entry(topic.clone()).or_default();
                step.run_count += 1;
                step.evidence_count += u64::from(is_evidence);
            }
            for topic in trial.not_run {
                self.steps.entry(topic).or_default().skipped_count += 1;
            }
            for one in trial.producers {
                self.steps.entry(one.topic).or_default().producers.insert((one.operator_id, one.version));
            }
            if let Some(topic) = trial.diverged_at.filter(|_| !matches!(class, Class::Equal | Class::BothFailed)) {
                self.steps.entry(topic).or_default().diverged_count += 1;
            }
        }
        Ok(())
    }

    /// The source first.
    fn reports(&self) -> Vec<StepReport> {
        let report = |(topic, step): (&String, &StepFindings)| StepReport {
            topic: topic.clone(),
            action: self.plan.steps.get(topic).map_or_else(|| "read by edges".to_owned(), ToString::to_string),
            jobs: step.run_count,
            diverged: step.diverged_count,
        };
        let mut reports: Vec<_> = self.steps.iter().map(report).collect();
        reports.sort_by_key(|report| report.topic != self.plan.shape.source);
        reports
    }

    /// The queues whose steps were compared only as calls, because of the plan or because their workers refuse replays.
    pub(crate) fn skipped_queues(&self) -> impl Iterator<Item = &String> {
        self.steps.iter().filter(|(_, step)| step.skipped_count > 0 && step.run_count == 0).map(|(topic, _)| topic)
    }

    /// The queues with a new version that no compared job ran.
    fn untested_queues(&self) -> Vec<&str> {
        let mut queues = self.plan.changed_queues();
        queues.retain(|topic| self.steps.get(*topic).is_none_or(|step| step.run_count == 0));
        queues
    }

    /// Whether a replay of history has new versions, and no compared job ran any of them.
    fn is_untested(&self, replay: &Replay) -> bool {
        let untested = self.untested_queues();
        // After a canary, the recorded version of an app's queue may be the new one.
        let has_run_app = !self.plan.app.is_empty()
            && !self.named_producers(replay).is_empty()
            && self.steps.values().any(|step| step.evidence_count > 0);
        self.plan.selection.is_some() && !has_run_app && !untested.is_empty() && untested == self.plan.changed_queues()
    }

    /// The producers of the recorded results in the queues that the replay is named after.
    fn named_producers(&self, replay: &Replay) -> BTreeSet<(String, String)> {
        let is_named = |(operator, version): (&str, &str)| {
            version == replay.spec.version && (!self.plan.app.is_empty() || operator == replay.spec.operator_type)
        };
        let named = self.steps.iter().filter(|(topic, _)| self.plan.runs_on(topic).is_some_and(is_named));
        named.flat_map(|(_, step)| step.producers.iter().cloned()).collect()
    }
}

fn input_of(trial: &Trial) -> Input {
    Input {
        event: trial.input.clone().unwrap_or_default().into(),
        expected: trial.expected(),
        is_imported: trial.old.is_none(),
        diverged_at: trial.diverged_at.clone(),
    }
}

/// The comparison of one pipeline replay. The fields are the arguments of `diff::compare`.
pub(crate) struct PipelineComparison<'a> {
    pub client: &'a Client,
    pub replay: Replay,
    pub options: DiffOptions,
    pub operators: Vec<OperatorStatus>,
    pub is_for_promotion: bool,
    pub live: &'a LiveVersions,
}

/// What the comparison itself does not count.
#[derive(Default)]
struct Tally {
    originals: OriginalsInfo,
    /// Jobs that reached no step that the plan runs.
    unaffected_count: usize,
    /// Recorded jobs that have expected values.
    labelled_count: usize,
    /// By edge: the jobs whose recorded output it no longer derives.
    edited_counts: BTreeMap<String, usize>,
    expired: ExpiredInputs,
    /// By queue and explicit job id: the input of the first step that has it.
    claims: HashMap<(String, String), u64>,
    success_count: u64,
    first_ms: Option<u64>,
    last_ms: Option<u64>,
}

impl PipelineComparison<'_> {
    pub(crate) async fn run(self, plan: Plan, mut comparison: Comparison) -> Result<Diff, Error> {
        let group = plan.selection.as_ref().and_then(|selection| selection.group.as_ref());
        if self.options.group.as_ref().is_some_and(|named| Some(named) != group) {
            return Err(Error::invalid_argument(
                "a pipeline replay chooses its original results when it starts; pass --group to `arqon replay start`",
            ));
        }
        let trials = Trials::download(self.client, &self.replay).await?;
        let steps = plan.steps.keys().map(|topic| (topic.clone(), StepFindings::default())).collect();
        let mut findings = Findings { plan, trials, steps, is_labelled: false };
        let mut tally = self.add_all(&findings, &mut comparison).await?;
        findings.is_labelled = tally.labelled_count > 0;
        let pairs = comparison.take_pairs();
        let (mut summary, mut jobs) = comparison.finish_with_jobs().map_err(Error::failed)?;
        findings.count_steps(&mut jobs)?;
        tally.expired.add_reason(&mut summary, &mut jobs)?;
        tally.originals.producers = findings.named_producers(&self.replay);
        if let Some((scoring, pairs)) = self.options.score.as_ref().zip(pairs) {
            let inputs = Inputs::new(self.client, &self.replay.spec.source, Some(&findings));
            summary.set_score(scoring.run(inputs, pairs).await?);
        }
        require_results(&mut summary, tally.originals.not_live_count);
        let skipped = Vec::from_iter(findings.skipped_queues().map(|topic| topic.trim_end_matches(".jobs"))).join(", ");
        if let Some(missed) = summary.verdict.could_have_missed.as_mut().filter(|_| !skipped.is_empty()) {
            *missed += &format!(" The code of {skipped} was not run, so only the calls to it were evaluated.");
        }
        let about = self.about(&findings, &tally);
        if let Some(reason) = &about.incomplete {
            summary.verdict.add(ReasonKind::Incomplete, reason);
        }
        if summary.counts.both_succeeded() > 0 && findings.is_untested(&self.replay) {
            let queues = findings.untested_queues().join(" or ");
            let reason = format!("no job ran on a new version; replay jobs that reach {queues}");
            summary.verdict.add(ReasonKind::NothingCompared, reason);
        }
        Ok(Diff {
            replay: self.replay,
            summary,
            about,
            success_count: tally.success_count,
            groups: BTreeSet::new(),
            options: self.options,
            baseline: tally.originals.versions().pop_last().filter(|_| findings.plan.has_baseline),
            originals_info: tally.originals,
            operators: self.operators,
            pipeline: Some(Box::new(findings)),
            jobs,
        })
    }

    async fn add_all(&self, findings: &Findings, comparison: &mut Comparison) -> Result<Tally, Error> {
        let jobs = findings.jobs();
        let mut tally = Tally::default();
        let mut compared = Vec::new();
        for chunk in jobs.chunks(YIELD_JOB_COUNT) {
            tokio::task::yield_now().await;
            for job in chunk {
                let trial = findings.trials.get(*job)?;
                for edge in &trial.edited_edges {
                    *tally.edited_counts.entry(edge.clone()).or_default() += 1;
                }
                if let Some(reason) = trial.reason_without_runs() {
                    comparison.put_unjudged(*job, reason);
                } else if trial.old.is_none() && trial.expected_json.is_none() {
                    comparison.put_unjudged(*job, "the case has no expected value");
                } else if self.admit(findings, &trial, &mut tally) {
                    self.add_replayed(findings, &trial, &mut tally, comparison).await?;
                    compared.push(*job);
                }
            }
        }
        if findings.plan.has_baseline {
            let inputs = Inputs::new(self.client, &self.replay.spec.source, Some(findings));
            tally.expired = inputs.add_to(comparison, compared.clone(), self.options.score.as_ref()).await?;
        }
        for chunk in compared.chunks(YIELD_JOB_COUNT) {
            tokio::task::yield_now().await;
            for job in chunk {
                match findings.trials.get(*job)?.old_outcome(self.client).await? {
                    Some(old) => comparison.put_old(*job, &old).map_err(Error::failed)?,
                    None => comparison.put_unreadable(*job),
                }
            }
        }
        if self.replay.state.phase() == ReplayPhase::Done {
            comparison.add_missing(findings.plan.shape.job_count.saturating_sub(jobs.len() as u64));
        }
        Ok(tally)
    }

    /// Counts a trial, and returns whether to compare it.
    fn admit(&self, findings: &Findings, trial: &Trial, tally: &mut Tally) -> bool {
        let plan = &findings.plan;
        let time_ms = trial.input.as_ref().map(|input| input.time_ms).filter(|_| trial.old.is_some());
        tally.first_ms = tally.first_ms.into_iter().chain(time_ms).min();
        tally.last_ms = tally.last_ms.max(time_ms);
        tally.labelled_count += usize::from(trial.old.is_some() && trial.expected_json.is_some());
        if trial.ran.is_empty() {
            tally.unaffected_count += 1;
            return false;
        }
        let is_reference = |one: &StepProducer| {
            let producer = (&*one.operator_id, &*one.version);
            plan.runs_on(&one.topic).is_none_or(|candidate| self.live.is_reference(&one.topic, candidate, producer))
        };
        // The versions of a set are not those of the bus that runs it.
        if plan.selection.is_some() && !trial.producers.iter().all(is_reference) {
            tally.originals.not_live_count += 1;
            return false;
        }
        let is_own = plan.selection.is_some() && !trial.ran.iter().any(|topic| findings.is_new_in(trial, topic));
        tally.originals.own_count += usize::from(is_own);
        !(is_own && self.is_for_promotion)
    }

    async fn add_replayed(
        &self,
        findings: &Findings,
        trial: &Trial,
        tally: &mut Tally,
        comparison: &mut Comparison,
    ) -> Result<(), Error> {
        let job = trial.job();
        let replay_created_ms = self.replay.state.created_ms;
        let Some(mut new) = trial.outcome(self.client, trial.new.as_ref()).await? else {
            comparison.put_unreadable(job);
            return Ok(());
        };
        for Claim { topic, job_id, input_hash } in &trial.claims {
            if tally.claims.entry((topic.clone(), job_id.clone())).or_insert(*input_hash) != input_hash {
                new.failure = Some(format!(
                    "its step in {topic} would not run: an earlier step with other arguments has the job id {job_id:?}"
                ));
            }
        }
        tally.success_count += u64::from(new.failure.is_none());
        comparison.put_new(job, &Outcome { replay_created_ms, ..new }).map_err(Error::failed)?;
        if !findings.has_baseline(trial) {
            tally.originals.baseline_mismatch_count += usize::from(findings.plan.has_baseline);
        } else if let Some(baseline) = trial.outcome(self.client, trial.baseline.as_ref()).await? {
            comparison.put_baseline(job, &Outcome { replay_created_ms, ..baseline }).map_err(Error::failed)?;
        }
        Ok(())
    }

    fn about(&self, findings: &Findings, tally: &Tally) -> About {
        let Tally { originals, unaffected_count, labelled_count, .. } = tally;
        let caveats = [
            (*unaffected_count, "reached no step that this replay runs, and did not count"),
            (originals.own_count, "ran only on the recorded versions; a promotion ignores such jobs"),
            (originals.not_live_count, "had results of a retired or rolled-back version, and did not count"),
            (originals.baseline_mismatch_count, "had no baseline: the recorded versions did not run all steps again"),
            (
                if self.options.score.is_none() { *labelled_count } else { 0 },
                "had expected values, which only a score uses; pass --score",
            ),
        ];
        let caveats = caveats.into_iter().filter(|(count, _)| *count > 0);
        let mut warnings: Vec<_> = caveats.map(|(count, what)| format!("{} {what}", counted(count, "job"))).collect();
        // A release replays such queues by themselves.
        let selection = findings.plan.selection.as_ref();
        if selection.is_some_and(|it| it.finished_on.is_none()) && !findings.untested_queues().is_empty() {
            warnings.push(format!("no compared job ran the new version of {}", findings.untested_queues().join(", ")));
        }
        for (edge, count) in &tally.edited_counts {
            warnings.push(format!(
                "edge {edge} no longer derives the recorded output of {}, so differences may come from an edit of \
                 the circuit and not from the new version; select jobs from after the edit with --from",
                counted(*count, "job")
            ));
        }
        let spec = &self.replay.spec;
        let old: Vec<_> =
            originals.versions().iter().map(|version| format!("{}@{version}", spec.operator_type)).collect();
        About {
            replay: spec.name.clone(),
            topic: spec.source.clone(),
            old_version: old.join(", "),
            new_version: self.replay.operator(),
            from: tally.first_ms.map(format_time).unwrap_or_default(),
            until: tally.last_ms.map(format_time).unwrap_or_default(),
            incomplete: incomplete(&self.replay),
            warnings,
            steps: findings.reports(),
        }
    }
}
