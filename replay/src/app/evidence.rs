//! The evidence for one queue of a release.

use std::collections::{BTreeMap, BTreeSet};

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_proto::wire::{self, AppPhase, AppQueueStatus, AppStatus, Promotion};
use arqon_sdk::{Client, ConsumerOptions, Start};

use super::ReleaseOptions;
use super::status::{record, served_queues, version_in};
use crate::pipeline::Plan;
use crate::{
    Blocked, Diff, DiffOptions, Manifest, PromoteOptions, Replay, check_replay, evidence_caveats, list_operators,
    list_promotions, replaced_versions, safety,
};

/// What the replay of a queue must show. The fields are as in [`PromoteOptions`].
#[derive(Clone, Debug, Default)]
pub struct Check {
    pub diff: DiffOptions,
    pub condition: Option<String>,
    pub min_jobs: Option<u64>,
}

/// A queue that may be promoted.
pub(super) struct Evidence {
    pub promotion: Promotion,
    /// To be recorded once all queues have passed.
    pub manifest: Option<(Manifest, Replay)>,
    /// It has side effects, so it relies on the evidence of other queues.
    pub is_waived: bool,
}

/// A replay that was compared for a promotion.
pub struct Compared {
    pub diff: Diff,
    /// Why it does not allow the promotion.
    pub blocker: Option<Blocked>,
    manifest: Manifest,
}

/// A version that is about to be released.
pub(super) struct Candidate {
    pub client: Client,
    pub app: AppStatus,
    pub version: String,
    pub operators: Vec<wire::OperatorStatus>,
    /// The replays that may be evidence for a single queue.
    replays: Vec<Replay>,
    /// The pipeline replays that must pass.
    pipelines: Vec<(Replay, Plan)>,
    /// Those that have been compared, by name.
    pub compared: BTreeMap<String, Compared>,
}

impl Candidate {
    /// A candidate without replays.
    pub(super) async fn new(
        client: &Client,
        control: &mut Control,
        app: &AppStatus,
        version: &str,
    ) -> Result<Self, Error> {
        Ok(Self {
            client: client.clone(),
            app: app.clone(),
            version: version.to_owned(),
            operators: list_operators(control).await?,
            replays: Vec::new(),
            pipelines: Vec::new(),
            compared: BTreeMap::new(),
        })
    }

    /// Adds the replays of single queues, and the newest pipeline replay of this version from each source.
    pub(super) async fn find_replays(&mut self, control: &mut Control, progress: ProgressFn<'_>) -> Result<(), Error> {
        self.replays = Replay::list(control, progress).await?;
        self.replays.sort_by_key(|it| it.state.number);
        let queues = served_queues(&self.app, &self.version)?;
        let mut newest = BTreeMap::new();
        for replay in &self.replays {
            if let Some(plan) = Plan::of(replay)?.filter(|plan| self.is_tested_by(plan, &queues)) {
                newest.insert((plan.shape.source.clone(), plan.shape.circuit.clone()), (replay.clone(), plan));
            }
        }
        self.pipelines = newest.into_values().collect();
        Ok(())
    }

    /// Adds a pipeline replay, and compares it.
    pub(super) async fn add_pipeline(
        &mut self,
        control: &mut Control,
        (replay, plan): (Replay, Plan),
        options: &ReleaseOptions,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let mut compared = self.compare(control, &replay, options, progress).await?;
        compared.diff.add_inputs(&self.client).await?;
        self.compared.insert(replay.spec.name.clone(), compared);
        self.pipelines.push((replay, plan));
        Ok(())
    }

    /// The running workers of a version of the app on one queue.
    pub(super) fn workers(&self, version: &str, topic: &str) -> impl Iterator<Item = &wire::OperatorRegistration> {
        let own = safety::running(&self.operators).filter(move |it| it.app == self.app.name && it.version == version);
        own.filter(move |it| it.app_queues.iter().any(|queue| queue.topic == topic))
    }

    pub(super) fn is_unsafe(&self, topic: &str) -> bool {
        self.workers(&self.version, topic).any(safety::is_unsafe)
    }

    /// The newest pipeline replay that has passed and is evidence for the queue, or why there is none.
    pub(super) fn pipeline_evidence(&self, topic: &str, options: &ReleaseOptions) -> Result<&Compared, String> {
        let running = self.pipelines.iter().filter(|(_, plan)| plan.runs_on(topic).is_some());
        let passed =
            running.filter_map(|(replay, _)| self.compared.get(&replay.spec.name)).filter(|it| it.blocker.is_none());
        let mut lack = "it has no replay".to_owned();
        let mut found = Vec::new();
        for compared in passed {
            let source = &compared.diff.replay.spec.source;
            if source != topic && options.queue_checks.contains_key(topic) {
                lack = format!(
                    "its own checks need its own replay, as a pipeline replay uses those of its source {source}"
                );
            } else if let Some(reason) = compared.diff.lack_of_evidence(topic, options.check_of(topic).min_jobs) {
                lack = reason;
            } else {
                found.push(compared);
            }
        }
        found.into_iter().max_by_key(|it| it.diff.replay.state.number).ok_or(lack)
    }

    /// Whether `plan` replays history on this version. A mix of the app's versions is not what would be released.
    fn is_tested_by(&self, plan: &Plan, queues: &[AppQueueStatus]) -> bool {
        let steps: Vec<_> = queues.iter().filter_map(|queue| Some((queue, plan.runs_on(&queue.topic)?))).collect();
        let is_own = |queue: &AppQueueStatus, operator: &str| {
            let mut known = self.operators.iter().filter_map(|it| it.registration.as_ref());
            operator == queue.operator_type || known.any(|it| it.app == self.app.name && it.is_named(operator))
        };
        plan.selection.is_some()
            && !steps.is_empty()
            && steps.iter().all(|(queue, (operator, version))| *version == self.version && is_own(queue, operator))
    }

    pub(super) fn is_pipeline_source(&self, topic: &str) -> bool {
        self.pipelines.iter().any(|(replay, _)| replay.spec.source == topic)
    }

    /// The promotion of `queue` without a replay. It retires the operators of its type that have no app.
    pub(super) fn unchecked(&self, queue: &AppQueueStatus) -> Evidence {
        let known = self.operators.iter().filter(|it| it.live).filter_map(|it| it.registration.as_ref());
        let unnamed = known.filter(|it| it.app.is_empty() && it.operator_type == queue.operator_type);
        let retires: BTreeSet<_> = unnamed.map(|it| it.version.clone()).filter(|it| *it != self.version).collect();
        let promotion = Promotion {
            topic: queue.topic.clone(),
            operator_type: queue.operator_type.clone(),
            version: self.version.clone(),
            retires: Vec::from_iter(retires),
            ..Default::default()
        };
        Evidence { promotion, manifest: None, is_waived: false }
    }

    /// Checks the replays of `queue`. The inner error says what blocks its promotion.
    ///
    /// All pipeline replays that run it must pass. They replace its own replay, unless that is newer, too few of their
    /// jobs reached it, or it has a check that they did not apply.
    pub(super) async fn check(
        &mut self,
        control: &mut Control,
        queue: &AppQueueStatus,
        options: &ReleaseOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Result<Evidence, String>, Error> {
        let topic = &queue.topic;
        let running = self.pipelines.iter().filter(|(_, plan)| plan.runs_on(topic).is_some());
        let pipelines: Vec<Replay> = running.map(|(replay, _)| replay.clone()).collect();
        if let Some(reason) = self.compare_pipelines(control, &pipelines, options, progress).await? {
            return Ok(Err(reason));
        }
        let own = self.newest_replay(queue);
        let is_newest = |it: &Compared| own.is_none_or(|own| own.state.number < it.diff.replay.state.number);
        let lack = match self.pipeline_evidence(topic, options) {
            Ok(passed) if is_newest(passed) => return Ok(Ok(self.evidence(control, queue, passed).await?)),
            found => found.err().unwrap_or_default(),
        };
        if own.is_none() && is_live_on(&self.app, topic) && self.is_unsafe(topic) {
            progress(Progress::Notice("it is not replay_safe, so its own code is not evaluated".to_owned()));
            return Ok(Ok(Evidence { is_waived: true, ..self.unchecked(queue) }));
        }
        let waiver = format!("pass --without-replay {topic}");
        if !has_earlier_results(&self.client, &self.app, &self.version, topic).await? {
            if is_live_on(&self.app, topic) {
                return Ok(Err(format!("it has no earlier results to compare with; {waiver}")));
            }
            progress(Progress::Notice("it is new and has no earlier results, so it needs no replay".to_owned()));
            return Ok(Ok(self.unchecked(queue)));
        }
        let Some(replay) = own else {
            return Ok(Err(format!("{lack}; run `arqon app replay {}@{}`, or {waiver}", self.app.name, self.version)));
        };
        let compared = self.compare(control, replay, options, progress).await?;
        Ok(match compared.refusal() {
            None => Ok(self.evidence(control, queue, &compared).await?),
            Some(reason) => Err(reason),
        })
    }

    /// Compares each replay once for all queues, and returns why one does not pass.
    async fn compare_pipelines(
        &mut self,
        control: &mut Control,
        pipelines: &[Replay],
        options: &ReleaseOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Option<String>, Error> {
        for replay in pipelines {
            let name = &replay.spec.name;
            let mut reason = format!("the pipeline replay {name} does not pass");
            if !self.compared.contains_key(name) {
                let compared = self.compare(control, replay, options, progress).await?;
                reason.extend(compared.refusal().map(|details| format!(": {details}")));
                self.compared.insert(name.clone(), compared);
            }
            if self.compared[name].blocker.is_some() {
                return Ok(Some(reason));
            }
        }
        Ok(None)
    }

    async fn compare(
        &self,
        control: &mut Control,
        replay: &Replay,
        options: &ReleaseOptions,
        progress: ProgressFn<'_>,
    ) -> Result<Compared, Error> {
        let wire::ReplaySpec { name, source, .. } = &replay.spec;
        let Check { diff, condition, min_jobs } = options.check_of(source).clone();
        let options = PromoteOptions { diff, condition, min_jobs, ..Default::default() };
        let (diff, blocker) = check_replay(&self.client, control, name, &options, progress).await?;
        if blocker.is_none() {
            evidence_caveats(&diff).into_iter().for_each(|warning| progress(Progress::Warning(warning)));
        }
        let manifest = Manifest { condition: options.condition, ..Manifest::of(&self.client, &diff).await? };
        Ok(Compared { diff, blocker, manifest })
    }

    async fn evidence(
        &self,
        control: &mut Control,
        queue: &AppQueueStatus,
        passed: &Compared,
    ) -> Result<Evidence, Error> {
        let mut promotion = Promotion { replay: passed.diff.replay.id(), ..self.unchecked(queue).promotion };
        if !is_live_on(&self.app, &queue.topic) {
            let earlier = list_promotions(control, &queue.topic).await?.promotions;
            let replaced = replaced_versions(&passed.diff, &promotion, &earlier);
            promotion.retires.extend(replaced);
            promotion.retires.sort();
            promotion.retires.dedup();
        }
        Ok(Evidence {
            promotion,
            manifest: Some((passed.manifest.clone(), passed.diff.replay.clone())),
            is_waived: false,
        })
    }

    fn newest_replay(&self, queue: &AppQueueStatus) -> Option<&Replay> {
        let is_own = |spec: &wire::ReplaySpec| {
            let mut known = self.operators.iter().filter_map(|it| it.registration.as_ref());
            spec.operator_type == queue.operator_type
                || known
                    .any(|it| it.app == self.app.name && spec.is_for(&it.operator_type, &it.operator_id, &it.version))
        };
        self.replays
            .iter()
            .filter(|it| it.spec.source == queue.topic && it.spec.version == self.version)
            .filter(|it| it.spec.baseline.is_empty() && !it.spec.is_pipeline() && is_own(&it.spec))
            .max_by_key(|it| it.state.number)
    }
}

impl Compared {
    fn refusal(&self) -> Option<String> {
        let wire::ReplaySpec { name, source, .. } = &self.diff.replay.spec;
        // The suggested condition must not loosen the checks of the other queues.
        let reason = self.blocker.as_ref()?.to_string().replace("--if '", &format!("--if '{source}:"));
        Some(format!("{reason} (see `arqon replay diff {name}`)"))
    }
}

pub(super) fn is_live_on(app: &AppStatus, topic: &str) -> bool {
    version_in(app, AppPhase::Live).is_some_and(|live| live.queues.iter().any(|it| it.topic == topic))
}

fn rolled_back(app: &AppStatus) -> Vec<String> {
    app.versions.iter().map(record).filter(|it| it.rolled_back).map(|it| it.version.clone()).collect()
}

/// Whether a job of `topic` has succeeded on a version that `version` can be compared with.
pub(super) async fn has_earlier_results(
    client: &Client,
    app: &AppStatus,
    version: &str,
    topic: &str,
) -> Result<bool, Error> {
    let mut ignored = rolled_back(app);
    ignored.push(version.to_owned());
    let queue = client.describe_topic(topic).await?;
    let options = ConsumerOptions { from: Start::Earliest, stop_at_end: true, ..Default::default() };
    let mut results = client.consumer(&queue.results_topic, options).await?.with_payload_references();
    while let Some(result) = results.next().await? {
        let cause = result.cause.as_deref().filter(|cause| queue.is_named_by(&cause.topic, &cause.topic_id));
        if cause.is_some_and(|cause| !ignored.contains(&cause.operator_version)) && result.outcome().is_success() {
            return Ok(true);
        }
    }
    Ok(false)
}
