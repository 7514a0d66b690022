//! Decides which jobs are compared and with what, and counts them for each step.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use arqon_admin::{Error, counted};
use arqon_compare::{Class, Comparison, Job, Jobs, Outcome, ReasonKind, Summary};

use crate::inputs::Inputs;
use crate::live::LiveVersions;
use crate::pipeline::{Action, Plan};
use crate::results::payload_of;
use crate::{DiffOptions, Replay, StepUses};

const ERROR_LENGTH_MAX: usize = 200;

/// What the compared jobs show about one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepCoverage {
    /// The jobs in which a worker ran it.
    pub run_count: u64,
    /// Those of them that succeeded, and were compared with another version.
    pub evidence_count: u64,
    /// The jobs that reached it, and did not run it.
    pub skipped_count: u64,
    /// The jobs that are not evaluated, because an old version's recorded step produced its input, and the new version
    /// fails on that input or lacks the task.
    pub stale_count: u64,
    /// The jobs whose results differ, and which first diverged here.
    pub diverged_count: u64,
    /// The ID and version of each operator that produced recorded results.
    pub producers: BTreeSet<(String, String)>,
}

/// The worker of a recorded step. Its ID and version are empty without an operator, and for a dead letter.
pub(crate) struct Producer<'a> {
    pub topic: &'a str,
    pub id: &'a str,
    pub version: &'a str,
    /// It is the version that the replay runs.
    pub is_own: bool,
}

/// The old side of a job, and the steps that its new run reached.
#[derive(Default)]
pub(crate) struct Reference<'a> {
    /// `None` if it is unreadable.
    pub recorded: Option<Outcome>,
    pub producers: Vec<Producer<'a>>,
    /// A fresh run of the live version.
    pub rerun: Option<Outcome>,
    /// The new version has run recorded steps, and so has seen other data than the recorded run.
    pub has_new_data: bool,
    pub ran: &'a [String],
    pub not_run: &'a [String],
    pub diverged_at: Option<&'a str>,
    /// As in [`StepCoverage::stale_count`]: the step, and the new outcome.
    pub stale: Option<(&'a str, Outcome)>,
}

/// What the comparison itself does not show.
#[derive(Default)]
pub struct Found {
    /// By topic, for the source and the steps that the compared jobs reached.
    pub steps: BTreeMap<String, StepCoverage>,
    /// The versions that produced the reference results, in the queues that the replay is named after.
    pub old_versions: BTreeSet<String>,
    /// The worker groups that produced the original results of a queue.
    pub groups: BTreeSet<String>,
    /// When the first and the last job were published.
    pub times_ms: [Option<u64>; 2],
    /// The jobs that succeeded in the new version.
    pub success_count: u64,
    /// The jobs whose original results come from the replayed version itself.
    pub own_count: usize,
    /// The jobs that were left out, because the live version did not produce their original results.
    pub not_live_count: usize,
    /// Recorded jobs that have expected values.
    pub labelled_count: usize,
    /// The recorded steps inside tasks.
    pub step_uses: StepUses,
    pub warnings: Vec<String>,
}

/// A reader adds all new outcomes and those of the baseline, then the inputs, and then the references.
pub(crate) struct Tally<'a> {
    pub replay: &'a Replay,
    pub plan: &'a Plan,
    pub options: &'a DiffOptions,
    pub comparison: Comparison,
    pub found: Found,
    is_for_promotion: bool,
    live: &'a LiveVersions,
    baseline_mismatch_count: usize,
    /// Recorded successes that now fail in both versions: those of earlier versions, and those of the live one.
    outage_counts: [u64; 2],
    /// The other successes of the live version.
    intact_count: u64,
    /// The jobs that differ from a recorded run, which has seen other data.
    outdated_count: usize,
    diverged_at: HashMap<Job, String>,
    /// The jobs that belong to no group, because retention has removed their inputs.
    expired: HashSet<Job>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(
        replay: &'a Replay,
        plan: &'a Plan,
        live: &'a LiveVersions,
        options: &'a DiffOptions,
        is_for_promotion: bool,
    ) -> Result<Self, Error> {
        let mut comparison = Comparison::new(options.parse_rules()?).map_err(Error::failed)?;
        if options.score.is_some() {
            comparison.keep_pairs().map_err(Error::failed)?;
        }
        Ok(Self {
            replay,
            plan,
            options,
            is_for_promotion,
            comparison,
            found: Found { steps: [(plan.shape.source.clone(), StepCoverage::default())].into(), ..Found::default() },
            live,
            baseline_mismatch_count: 0,
            outage_counts: [0; 2],
            intact_count: 0,
            outdated_count: 0,
            diverged_at: HashMap::new(),
            expired: HashSet::new(),
        })
    }

    /// `None` is an unreadable outcome.
    pub(crate) fn put_new(&mut self, job: Job, outcome: Option<Outcome>) -> Result<(), Error> {
        let Some(outcome) = outcome else {
            self.comparison.put_unreadable(job);
            return Ok(());
        };
        self.found.success_count += u64::from(outcome.failure.is_none());
        let replay_created_ms = self.replay.state.created_ms;
        self.comparison.put_new(job, &Outcome { replay_created_ms, ..outcome }).map_err(Error::failed)
    }

    /// `of` is the replay that has run the baseline.
    pub(crate) fn put_baseline(&mut self, job: Job, outcome: Option<Outcome>, of: &Replay) -> Result<(), Error> {
        let outcome = outcome.map(|outcome| Outcome { replay_created_ms: of.state.created_ms, ..outcome });
        outcome.map_or(Ok(()), |outcome| self.comparison.put_baseline(job, &outcome).map_err(Error::failed))
    }

    /// Adds the inputs by whose fields the tests of noise group the `jobs`.
    pub(crate) async fn put_inputs(&mut self, mut inputs: Inputs<'_>, mut jobs: Vec<Job>) -> Result<(), Error> {
        jobs.sort_unstable();
        for job in jobs {
            let Some(input) = inputs.load(job).await?.filter(|input| input.event.payload_reference().is_none()) else {
                self.expired.insert(job);
                continue;
            };
            let scoring = self.options.score.as_ref();
            let named = scoring.and_then(|scoring| scoring.group(&input, format!("{}/{job}", inputs.topic)));
            let named = named.as_ref().map(|(field, value)| (*field, value.as_str()));
            self.comparison.put_input(job, &payload_of(&input.event), named);
        }
        Ok(())
    }

    /// Compares the job, unless the versions that recorded it are no reference for the new one.
    pub(crate) fn put_reference(&mut self, job: Job, reference: &Reference<'_>) -> Result<(), Error> {
        let Reference { recorded, producers, rerun, .. } = reference;
        let has_failed = recorded.as_ref().is_some_and(|outcome| outcome.failure.is_some());
        // The broker writes the result of a dead letter, so that has no version.
        let is_dead_letter = |producer: &Producer<'_>| has_failed && producer.version.is_empty();
        let is_live = producers.iter().all(|producer| is_dead_letter(producer) || self.is_live(producer));
        // The versions of a set are not those of the bus that runs it.
        if self.plan.selection.is_some() {
            let counts =
                if rerun.is_some() { reference.ran.iter().all(|topic| self.reruns_live(topic)) } else { is_live };
            if !counts {
                self.found.not_live_count += usize::from(self.comparison.forget(job));
                return Ok(());
            }
            if !reference.ran.iter().any(|topic| reference.is_new_in(topic)) {
                self.found.own_count += 1;
                if self.is_for_promotion {
                    self.comparison.forget(job);
                    return Ok(());
                }
            }
        }
        // Differences from another version than the baseline's would count as noise.
        if rerun.is_none() && !producers.iter().all(|producer| self.has_baseline_of(producer)) {
            self.baseline_mismatch_count += usize::from(self.comparison.forget_baseline(job));
        }
        let is_success = !has_failed && !producers.iter().any(|producer| producer.is_own);
        let is_live_success = is_live && is_success;
        let class = self.compare(job, reference, is_live_success).map_err(Error::failed)?;
        self.outage_counts[usize::from(is_live)] += u64::from(is_success && class == Some(Class::BothFailed));
        self.intact_count += u64::from(is_live_success && class != Some(Class::BothFailed));
        self.outdated_count += usize::from(
            reference.has_new_data && rerun.is_none() && matches!(class, Some(Class::Changed | Class::NewlyFailing)),
        );
        self.count_steps(job, reference, class);
        Ok(())
    }

    fn is_live(&self, Producer { topic, id, version, is_own }: &Producer<'_>) -> bool {
        let is_reference = |candidate| self.live.is_reference(topic, candidate, (id, version));
        *is_own || self.plan.runs_on(topic).is_none_or(is_reference)
    }

    /// False if another version has gone live since the replay started.
    fn reruns_live(&self, topic: &str) -> bool {
        let old = self.plan.shape.queues.get(topic).filter(|old| !old.version.is_empty());
        old.is_none_or(|old| self.is_live(&Producer { topic, id: &old.operator, version: &old.version, is_own: false }))
    }

    fn has_baseline_of(&self, Producer { topic, version, .. }: &Producer<'_>) -> bool {
        matches!(self.plan.steps.get(*topic), Some(Action::Run { baseline: Some(it), .. }) if it == version)
    }

    fn compare(
        &mut self,
        job: Job,
        Reference { recorded, rerun, has_new_data, stale, ran, .. }: &Reference<'_>,
        is_live_success: bool,
    ) -> Result<Option<Class>, arqon_compare::Error> {
        let Some(old) = rerun.as_ref().or(recorded.as_ref()) else {
            self.comparison.put_unreadable(job);
            return Ok(None);
        };
        match (stale, rerun.as_ref().and(recorded.as_ref())) {
            (Some((topic, new @ Outcome { failure: Some(error), .. })), _) => {
                // A verdict is stored, so its reasons quote no errors.
                if self.step(topic).run_count == 0 {
                    let error =
                        String::from_iter(error.lines().last().unwrap_or_default().chars().take(ERROR_LENGTH_MAX));
                    self.found.warnings.push(format!("{topic} fails on the recorded input of job {job}: {error:?}"));
                }
                let reason = format!(
                    "{topic} fails on an input that the old version recorded, because the task before it is not run"
                );
                self.comparison.put_partial(job, calls_before(topic, ran, old, new).each_ref(), &reason)
            }
            (Some((topic, new)), _) => {
                let reason = format!("the job is handed over to {topic}, which the new version does not have");
                self.comparison.put_partial(job, [old, new].map(only_calls).each_ref(), &reason)
            }
            (None, Some(recorded)) if is_live_success && (!has_new_data || old.failure.is_some()) => {
                self.comparison.put_rerun(job, old, recorded)
            }
            (None, _) => self.comparison.put_old(job, old),
        }
    }

    /// `class` is `None` if the job was not evaluated.
    fn count_steps(&mut self, job: Job, reference: &Reference<'_>, class: Option<Class>) {
        let stale_at = reference.stale.as_ref().map(|(topic, _)| *topic);
        let has_succeeded = match (stale_at, class) {
            (None, None) => return,
            (None, Some(class)) => matches!(class, Class::Equal | Class::NewlyFixed),
            // The other steps have done what they did before, or their differences are reported.
            (Some(topic), _) => class.is_some() || reference.diverged_at.is_none_or(|first| first == topic),
        };
        for topic in reference.ran.iter().filter(|_| class != Some(Class::Missing)) {
            let step = self.step(topic);
            step.run_count += 1;
            step.evidence_count += u64::from(has_succeeded && stale_at != Some(topic) && reference.is_new_in(topic));
        }
        for topic in reference.not_run {
            self.step(topic).skipped_count += 1;
        }
        if let Some(topic) = stale_at.filter(|_| class.is_none()) {
            self.step(topic).stale_count += 1;
        }
        for producer in &reference.producers {
            self.add_producer(producer, reference.rerun.is_some());
        }
        self.diverged_at.extend(reference.diverged_at.map(|topic| (job, topic.to_owned())));
    }

    fn add_producer(&mut self, &Producer { topic, id, version, .. }: &Producer<'_>, is_rerun: bool) {
        let producers = &mut self.step(topic).producers;
        if !producers.iter().any(|known| known.0 == id && known.1 == version) {
            producers.insert((id.to_owned(), version.to_owned()));
        }
        let (plan, spec) = (self.plan, &self.replay.spec);
        let is_named = |(operator, version): (&str, &str)| {
            version == spec.version && (!plan.app.is_empty() || operator == spec.operator_type)
        };
        let version = plan.shape.queues.get(topic).filter(|_| is_rerun).map_or(version, |live| &live.version);
        if !version.is_empty()
            && !self.found.old_versions.contains(version)
            && plan.runs_on(topic).is_some_and(is_named)
        {
            self.found.old_versions.insert(version.to_owned());
        }
    }

    fn step(&mut self, topic: &str) -> &mut StepCoverage {
        self.found.steps.entry(topic.to_owned()).or_default()
    }

    /// Adds a warning about `count` jobs, if there are any.
    pub(crate) fn warn(&mut self, count: usize, what: &str) {
        self.found.warnings.extend((count > 0).then(|| format!("{} {what}", counted(count, "job"))));
    }

    pub(super) fn finish(mut self) -> Result<(Summary, Jobs, Found), Error> {
        let operator = self.replay.operator();
        self.warn(self.found.own_count, &format!("had results of {operator} itself, which a promotion ignores"));
        self.warn(self.found.not_live_count, "had results of a retired or rolled-back version, and did not count");
        self.warn(self.baseline_mismatch_count, "had no baseline, because it ran on another version than the original");
        self.warn(
            self.outdated_count,
            "ran steps that the old version did not run again, so differences may come from changed or missing data",
        );
        // If a quarter of the jobs are intact successes of the live version, the earlier ones only have outdated inputs.
        let [earlier, live] = self.outage_counts;
        let outage_count = live + if 3 * self.intact_count >= earlier { 0 } else { earlier };
        self.warn(
            (earlier + live - outage_count) as usize,
            "had succeeded on earlier versions, and now failed in both",
        );
        if self.options.score.is_none() {
            self.warn(self.found.labelled_count, "had expected values, which only a score uses; pass --score");
        }
        if !self.replay.has_ended() {
            self.found.warnings.push("the replay is not done yet; these are partial results".to_owned());
        }
        let Self { plan, comparison, mut found, diverged_at, mut expired, .. } = self;
        for (name, rule) in plan.step_rules.iter().filter(|(_, rule)| !rule.code.is_empty()) {
            found.step_uses.declare(name, &rule.code, rule.old_code.as_deref());
        }
        let (mut summary, mut jobs) = comparison.finish_with_jobs().map_err(Error::failed)?;
        // Without noise, the groups are not tested.
        expired.retain(|_| !summary.verdict.paths.is_empty());
        let mut ungrouped_count = 0;
        if !diverged_at.is_empty() || !expired.is_empty() {
            for (job, class) in jobs.classes().map_err(Error::failed)? {
                let is_grouped = matches!(class, Class::Equal | Class::Changed | Class::NewlyFailing);
                ungrouped_count += usize::from(is_grouped && expired.contains(&job));
                if let Some(topic) =
                    diverged_at.get(&job).filter(|_| !matches!(class, Class::Equal | Class::BothFailed))
                {
                    found.steps.entry(topic.clone()).or_default().diverged_count += 1;
                }
            }
        }
        if ungrouped_count > 0 {
            let reason = format!(
                "retention has removed the inputs of {ungrouped_count} of the jobs, so their groups were not tested; \
                 replay newer jobs, and compare them within an hour"
            );
            summary.verdict.add(ReasonKind::UntestedGroups, reason);
        }
        if outage_count > 0 {
            let jobs = counted(outage_count, "job");
            let reason = format!("{jobs} had succeeded, and now failed on the live version too; remove the cause");
            summary.verdict.add(ReasonKind::Outage, reason);
        }
        if 2 * summary.noise.failing_once > summary.noise.jobs {
            let warning =
                "for most jobs, the old version failed in only one of its two runs; check that it is replay_safe";
            found.warnings.push(warning.to_owned());
        }
        Ok((summary, jobs, found))
    }
}

impl Reference<'_> {
    /// Whether the step is compared with another version than the one that the replay runs.
    fn is_new_in(&self, topic: &str) -> bool {
        self.rerun.is_some() || !self.producers.iter().any(|producer| producer.is_own && producer.topic == topic)
    }
}

fn only_calls(outcome: &Outcome) -> Outcome {
    Outcome { calls: outcome.calls.clone(), ..Outcome::default() }
}

/// The calls that both runs can have made, if the new one `ran` some steps and failed at `topic`.
fn calls_before(topic: &str, ran: &[String], old: &Outcome, new: &Outcome) -> [Outcome; 2] {
    let [mut old, mut new] = [old, new].map(only_calls);
    new.calls.made.retain(|call| call.caller.as_deref() != Some(topic));
    let mut targets: Vec<_> = new.calls.made.iter().map(|call| &call.target).collect();
    old.calls.made.retain(|call| match &call.caller {
        Some(caller) => caller != topic && ran.contains(caller),
        None => targets.iter().position(|it| **it == call.target).map(|index| targets.swap_remove(index)).is_some(),
    });
    [old, new]
}
