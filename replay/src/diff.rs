//! Compares a replay's results with the original results of the same jobs.

use std::collections::BTreeSet;
use std::path::Path;

use arqon_admin::{Control, Error, Progress, ProgressFn, format_time, read_text};
use arqon_compare::{About, Comparison, JobDifference, Jobs, ReasonKind, Rules, Summary};
use arqon_proto::wire::{OperatorStatus, ReplayPhase};
use arqon_sdk::Client;

use super::inputs::{ExpiredInputs, Inputs};
use super::live::{LiveVersions, require_results};
use super::original::{OriginalResults, OriginalsInfo};
use super::pipeline::{Findings, PipelineComparison, Plan};
use super::results::{Replayed, Side, add_replayed};
use super::{Replay, list_operators, publish_times};

/// The most operator IDs that a warning lists.
const ID_COUNT_MAX: usize = 5;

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
    /// The number of jobs that succeeded in the new version.
    pub success_count: u64,
    /// The worker groups that produced the original results.
    pub groups: BTreeSet<String>,
    pub(super) options: DiffOptions,
    pub(super) originals_info: OriginalsInfo,
    /// Empty if the token may not list operators.
    pub(super) operators: Vec<OperatorStatus>,
    /// The version that ran the baseline.
    pub(super) baseline: Option<String>,
    pub(crate) pipeline: Option<Box<Findings>>,
    pub(super) jobs: Jobs,
}

impl Diff {
    /// The versions that produced the original results.
    pub fn old_versions(&self) -> BTreeSet<String> {
        self.originals_info.versions()
    }

    /// The ID and version of each operator that produced original results of `topic`.
    pub(super) fn producers(&self, topic: &str) -> &BTreeSet<(String, String)> {
        let step = self.pipeline.as_ref().and_then(|pipeline| pipeline.steps.get(topic));
        step.map_or(&self.originals_info.producers, |step| &step.producers)
    }

    /// Whether its jobs have run `topic` on the new version.
    pub(crate) fn has_run(&self, topic: &str) -> bool {
        (self.pipeline.is_some() || self.replay.spec.source == topic) && self.lack_of_evidence(topic, None).is_none()
    }

    /// Why a pipeline replay that passes is no evidence for its step `topic`.
    pub(crate) fn lack_of_evidence(&self, topic: &str, min_jobs: Option<u64>) -> Option<String> {
        let count = self.pipeline.as_ref()?.steps.get(topic).map_or(0, |step| step.evidence_count);
        let required = min_jobs.unwrap_or(0).max(1);
        (count < required).then(|| {
            let name = &self.replay.spec.name;
            format!("{count} successful jobs of the replay {name} ran {topic} on the new version, but --min-jobs is {required}")
        })
    }

    /// Adds their references and inputs to the jobs that reports show.
    pub(crate) async fn add_inputs(&mut self, client: &Client) -> Result<(), Error> {
        let mut shown: Vec<_> = self.summary.shown_jobs().collect();
        shown.sort_by_key(|shown| shown.job);
        let mut inputs = Inputs::new(client, &self.replay.spec.source, self.pipeline.as_deref());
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
        let mut inputs = Inputs::new(client, &self.replay.spec.source, self.pipeline.as_deref());
        for job in &mut self.jobs {
            let mut job = job.map_err(Error::failed)?;
            inputs.fill(&mut job).await?;
            self.summary.score.iter().for_each(|score| score.annotate(&mut job));
            visit(job)?;
        }
        Ok(())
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
    let mut diff = compare(client, control, name, options, false, progress).await?;
    diff.add_inputs(client).await?;
    Ok(diff)
}

/// As [`diff`]. For a promotion, the original results must be unambiguous and come from another version.
pub(super) async fn compare(
    client: &Client,
    control: &mut Control,
    name: &str,
    options: DiffOptions,
    is_for_promotion: bool,
    progress: ProgressFn<'_>,
) -> Result<Diff, Error> {
    let mut comparison = Comparison::new(options.parse_rules()?).map_err(Error::failed)?;
    if options.score.is_some() {
        comparison.keep_pairs().map_err(Error::failed)?;
    }
    let replay = Replay::describe(control, name).await?;
    let operators = list_operators(control).await?;
    let live = &LiveVersions::list(control).await?;
    if let Some(plan) = Plan::of(&replay)? {
        let pipeline = PipelineComparison { client, replay, options, operators, is_for_promotion, live };
        let compared = Box::pin(pipeline.run(plan, comparison)).await?;
        compared.about.warnings.iter().for_each(|warning| progress(Progress::Warning(warning.clone())));
        return Ok(compared);
    }
    let all = Replay::list(control, progress).await?;
    let baseline = replay.baseline(&all);
    let [first, last] = publish_times(client, &replay.spec).await?;
    let originals = OriginalResults::new(client, &replay, first).await?;
    let producers = originals.producers(options.group.as_deref(), &operators).await?;
    let mut warnings = Vec::new();
    if producers.groups.len() > 1 {
        let groups = Vec::from_iter(&producers.groups);
        let ambiguous =
            format!("the groups {groups:?} all have results for these jobs; choose the original ones with --group");
        if baseline.is_some() || is_for_promotion {
            // Differences between the groups would be taken for noise, and another group's failures would hide new
            // ones.
            return Err(Error::invalid_argument(ambiguous));
        }
        warnings.push(format!("{ambiguous} (by default, the first result of each job is used)"));
    }
    let replayed = add_replayed(client, &replay, Side::New, &mut comparison).await?;
    let mut expired = ExpiredInputs::default();
    if let Some(baseline) = baseline {
        add_replayed(client, baseline, Side::Baseline, &mut comparison).await?;
        let inputs = Inputs::new(client, &replay.spec.source, None);
        let jobs = Vec::from_iter(replayed.jobs.iter().copied());
        expired = inputs.add_to(&mut comparison, jobs, options.score.as_ref()).await?;
    }
    let baseline_version = baseline.map(|baseline| baseline.spec.version.clone());
    let originals_info = originals
        .add(&producers, &replayed, baseline_version.as_deref(), is_for_promotion, live, &mut comparison)
        .await?;
    // Only the Spine knows which jobs a filter, sample or limit selected, but it reports how many.
    if !replay.selects_all_jobs() && replay.state.phase() == ReplayPhase::Done {
        comparison.add_missing(replay.completion().0.saturating_sub(replayed.jobs.len() as u64));
    }
    warnings.extend(caveats(&replay, baseline, &originals_info, &replayed));
    let skipped = super::skipped_jobs(client, &replay).await?;
    comparison.add_skipped(skipped.count);
    warnings.extend(skipped.reason.clone());
    let pairs = comparison.take_pairs();
    let (mut summary, mut jobs) = comparison.finish_with_jobs().map_err(Error::failed)?;
    expired.add_reason(&mut summary, &mut jobs)?;
    if let Some((scoring, pairs)) = options.score.as_ref().zip(pairs) {
        summary.set_score(scoring.run(Inputs::new(client, &replay.spec.source, None), pairs).await?);
    }
    require_results(&mut summary, originals_info.not_live_count);
    let incomplete = incomplete(&replay);
    for (kind, reason) in [(ReasonKind::Incomplete, &incomplete), (ReasonKind::Skipped, &skipped.reason)] {
        // These name the cause and the remedy, which the comparison does not know.
        if let Some(reason) = reason {
            summary.verdict.accept(kind);
            summary.verdict.add(kind, reason);
        }
    }
    if let Some(baseline) = baseline.filter(|_| 2 * summary.noise.failing_once > summary.noise.jobs) {
        let operator = baseline.operator();
        let results = &baseline.spec.results;
        warnings.push(format!(
            "for most jobs, {operator} failed in only one of its two runs; check that it is replay_safe (the \
             baseline's results are in {results})"
        ));
    }
    warnings.iter().for_each(|warning| progress(Progress::Warning(warning.clone())));
    let time = |time_ms: Option<u64>| time_ms.map(format_time).unwrap_or_default();
    let old: Vec<_> =
        originals_info.versions().iter().map(|version| format!("{}@{version}", replay.spec.operator_type)).collect();
    let about = About {
        replay: replay.spec.name.clone(),
        topic: replay.spec.source.clone(),
        old_version: old.join(", "),
        new_version: replay.operator(),
        from: time(first),
        until: time(last),
        incomplete: incomplete.or(skipped.reason),
        warnings,
        steps: Vec::new(),
    };
    Ok(Diff {
        replay,
        options,
        summary,
        about,
        originals_info,
        success_count: replayed.success_count,
        groups: producers.groups,
        operators,
        baseline: baseline_version,
        pipeline: None,
        jobs,
    })
}

/// Why the comparison does not cover the whole replay, and what to do.
pub(super) fn incomplete(replay: &Replay) -> Option<String> {
    if replay.has_trimmed_jobs() {
        return Some(
            "the replay is incomplete: retention removed some of its jobs; replay more recent ones".to_owned(),
        );
    }
    let remedy = if replay.has_ended() { "replay them again, or promote with --min-jobs" } else { "let it finish" };
    let is_partial = replay.state.phase() != ReplayPhase::Done;
    is_partial.then(|| format!("the replay is {} and has not run all of its jobs; {remedy}", replay.phase()))
}

/// Warnings about what the figures of a comparison do not show.
fn caveats(
    replay: &Replay,
    baseline: Option<&Replay>,
    originals_info: &OriginalsInfo,
    replayed: &Replayed,
) -> Vec<String> {
    let OriginalsInfo { skipped_count, baseline_mismatch_count, own_count, not_live_count, .. } = originals_info;
    let operator = replay.operator();
    let ids = Vec::from_iter(replayed.operators.iter().take(ID_COUNT_MAX));
    let baseline_operator = baseline.map(Replay::operator).unwrap_or_default();
    let caveats = [
        (
            *own_count > 0,
            format!(
                "{operator} itself produced the original results of {own_count} jobs; a promotion ignores those jobs"
            ),
        ),
        (
            ids.len() > 1,
            format!("{operator} matches several operators, such as {ids:?}; select one with --operator ID@VERSION"),
        ),
        (
            *not_live_count > 0,
            format!("{not_live_count} jobs that a retired or rolled-back version ran were not compared"),
        ),
        (*skipped_count > 0, format!("{skipped_count} cancelled or expired jobs were not compared")),
        (
            *baseline_mismatch_count > 0,
            format!(
                "the baseline does not apply to {baseline_mismatch_count} jobs: their original results were \
                 not produced by {baseline_operator}"
            ),
        ),
        (!replay.has_ended(), "the replay is not done yet; these are partial results".to_owned()),
        (
            replay.state.phase() == ReplayPhase::Cancelled,
            "the replay was cancelled; these are partial results".to_owned(),
        ),
        (
            baseline.is_some_and(|baseline| !baseline.has_ended()),
            format!(
                "the baseline is not done yet, so noise may be reported as a change; it needs workers of \
                 {baseline_operator} that accept replays"
            ),
        ),
        (replay.has_trimmed_jobs(), "the replay is incomplete: retention removed some of its jobs".to_owned()),
    ];
    caveats.into_iter().filter_map(|(applies, caveat)| applies.then_some(caveat)).collect()
}
