//! A version that is about to be promoted, with its compared replays. An operator is an app with one queue.

use std::collections::BTreeMap;

use arqon_admin::{Control, Error, Progress, ProgressFn};
use arqon_proto::wire::{
    AppPhase, AppStatus, AppVersion, OperatorRegistration, OperatorStatus, Promotion, VersionVerdict,
};
use arqon_sdk::{Client, ConsumerOptions, Start};

use crate::app::{is_live_on, record, served_queues, version_in};
use crate::diff::compare;
use crate::live::LiveVersions;
use crate::pipeline::{NotRun, Plan};
use crate::{Diff, PromoteOptions, Replay, list_operators, safety};

pub(crate) struct Candidate {
    pub client: Client,
    /// Its name is empty for an operator without an app.
    pub app: AppStatus,
    pub version: String,
    pub phase: AppPhase,
    /// Empty if the token may not list operators.
    pub operators: Vec<OperatorStatus>,
    /// The queues on which it has a worker.
    pub queues: Vec<CandidateQueue>,
    /// All of these must pass.
    pub compared: Vec<Diff>,
    /// A release has chosen the replayed jobs, not the caller.
    pub is_release: bool,
    /// Its verdict before this check, or an empty one.
    pub last_verdict: VersionVerdict,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CandidateQueue {
    pub topic: String,
    pub operator_type: String,
    /// As in [`Promotion`].
    pub matches_id: bool,
    /// The app's live version serves it.
    pub is_live: bool,
    /// Why its task may not run in a replay.
    pub not_run: Option<NotRun>,
    /// The app has a live version, which lacks the task or says that it is not `replay_safe`.
    pub is_new: bool,
    /// Its task is `replay_safe` in the live version, and not in this one.
    pub is_newly_unsafe: bool,
    /// An earlier version has results to compare with.
    pub has_results: bool,
}

impl Candidate {
    /// A version of an app, without replays.
    pub(crate) async fn of_app(
        client: &Client,
        control: &mut Control,
        app: &AppStatus,
        version: &str,
    ) -> Result<Self, Error> {
        let known = app.versions.iter().map(record).find(|it| it.version == version);
        let mut candidate = Self {
            client: client.clone(),
            app: app.clone(),
            version: version.to_owned(),
            phase: known.map_or(AppPhase::NotPromoted, |it| it.phase()),
            operators: list_operators(control).await?,
            queues: Vec::new(),
            compared: Vec::new(),
            is_release: false,
            last_verdict: app.verdict(version).cloned().unwrap_or_else(|| VersionVerdict::of_app(&app.name, version)),
        };
        let live = version_in(app, AppPhase::Live);
        for queue in served_queues(app, version).unwrap_or_default() {
            let was_safe = |live: &AppVersion| {
                live.queues.iter().any(|it| it.topic == queue.topic && !it.replay_unsafe)
                    && !candidate.is_unsafe(&live.version, &queue.topic)
            };
            let is_new = live.is_some_and(|live| !was_safe(live));
            let is_unsafe = candidate.is_unsafe(version, &queue.topic);
            let was_declared =
                |live: &AppVersion| safety::undeclared(candidate.workers(&live.version, &queue.topic)).is_empty();
            let is_newly_unsafe = is_unsafe && !is_new && live.is_some_and(was_declared);
            candidate.queues.push(CandidateQueue {
                is_live: is_live_on(app, &queue.topic),
                not_run: is_unsafe.then_some(NotRun::NotReplaySafe),
                is_newly_unsafe,
                is_new,
                topic: queue.topic,
                operator_type: queue.operator_type,
                ..CandidateQueue::default()
            });
        }
        Ok(candidate)
    }

    /// The version of an operator that `target` promotes, without replays. `verdicts` are those of its queue.
    pub(crate) async fn of_operator(
        client: &Client,
        control: &mut Control,
        target: &Promotion,
        phase: AppPhase,
        verdicts: Vec<VersionVerdict>,
    ) -> Result<Self, Error> {
        let Promotion { topic, operator_type, version, matches_id, .. } = target.clone();
        let empty = VersionVerdict::of_promotion(target);
        Ok(Self {
            client: client.clone(),
            app: AppStatus::default(),
            version,
            phase,
            operators: list_operators(control).await?,
            queues: vec![CandidateQueue { topic, operator_type, matches_id, has_results: true, ..Default::default() }],
            compared: Vec::new(),
            is_release: false,
            last_verdict: verdicts.into_iter().find(|it| it.has_same_version(&empty)).unwrap_or(empty),
        })
    }

    pub(crate) fn is_app(&self) -> bool {
        !self.app.name.is_empty()
    }

    /// `APP@VERSION` or `TYPE@VERSION`.
    pub(crate) fn name(&self) -> String {
        self.last_verdict.name()
    }

    pub(crate) fn queue(&self, topic: &str) -> Option<&CandidateQueue> {
        self.queues.iter().find(|queue| queue.topic == topic)
    }

    /// This version and the rolled-back ones, whose results are no reference.
    pub(crate) fn never_live(&self) -> Vec<String> {
        let rolled_back = self.app.versions.iter().map(record).filter(|it| it.rolled_back).map(|it| &it.version);
        rolled_back.chain([&self.version]).cloned().collect()
    }

    /// The running workers of a version of the app on one queue.
    pub(crate) fn workers(&self, version: &str, topic: &str) -> impl Iterator<Item = &OperatorRegistration> {
        let own = safety::running(&self.operators).filter(move |it| it.app == self.app.name && it.version == version);
        own.filter(move |it| it.app_queues.iter().any(|queue| queue.topic == topic))
    }

    fn is_unsafe(&self, version: &str, topic: &str) -> bool {
        self.workers(version, topic).any(safety::is_unsafe)
    }

    /// Whether the queue is promoted without evidence: the caller waives that, or this version already serves it.
    pub(crate) fn is_exempt(&self, queue: &CandidateQueue, options: &PromoteOptions) -> bool {
        options.without_replay.contains(&queue.topic) || (queue.is_live && self.phase == AppPhase::Live)
    }

    /// Sets [`CandidateQueue::has_results`].
    pub(crate) async fn find_results(&mut self) -> Result<(), Error> {
        let ignored = self.never_live();
        for queue in &mut self.queues {
            let topic = self.client.describe_topic(&queue.topic).await?;
            let options = ConsumerOptions { from: Start::Earliest, stop_at_end: true, ..Default::default() };
            let mut results = self.client.consumer(&topic.results_topic, options).await?.with_payload_references();
            while !queue.has_results
                && let Some(result) = results.next().await?
            {
                let cause = result.cause.as_deref().filter(|cause| topic.is_named_by(&cause.topic, &cause.topic_id));
                queue.has_results =
                    cause.is_some_and(|it| !ignored.contains(&it.operator_version)) && result.outcome().is_success();
            }
        }
        Ok(())
    }

    /// Compares each replay with the rules and the score of its source.
    pub(crate) async fn compare(
        &mut self,
        control: &mut Control,
        replays: &[Replay],
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let live = LiveVersions::list(control).await?;
        for Replay { spec, .. } in replays {
            let rules = options.check_of(&spec.source).diff.clone();
            let diff = compare(&self.client, control, &spec.name, &live, rules, true, progress).await;
            let mut diff = diff.map_err(|error| error.at(&spec.source))?;
            diff.summary.rule_warnings.iter().for_each(|warning| progress(Progress::Warning(warning.to_string())));
            if self.is_release {
                diff.add_inputs(&self.client).await?;
            }
            self.compared.push(diff);
        }
        Ok(())
    }

    /// Compares the version's newest pipeline replay from each source, and the newest replay of each single queue.
    ///
    /// A later pipeline replay replaces that of a queue which it runs, unless the queue has a check of its own.
    pub(crate) async fn compare_newest(
        &mut self,
        control: &mut Control,
        options: &PromoteOptions,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let mut replays = Replay::list(control, progress).await?;
        replays.sort_by_key(|it| it.state.number);
        let mut pipelines = BTreeMap::new();
        let mut singles = BTreeMap::new();
        for replay in replays.iter().filter(|it| it.spec.baseline.is_empty()) {
            let source = replay.spec.source.as_str();
            let plan = Plan::of(replay)?;
            let tested = self.tested_queues(replay, plan.as_ref());
            if tested.iter().all(|queue| self.is_exempt(queue, options)) {
                continue;
            }
            if let Some(plan) = plan {
                let topics = tested.iter().map(|queue| queue.topic.as_str());
                for topic in topics.filter(|topic| *topic == source || !options.queue_checks.contains_key(*topic)) {
                    singles.remove(topic);
                }
                pipelines.insert((source, plan.shape.circuit), replay);
            } else {
                singles.insert(source, replay);
            }
        }
        let newest = Vec::from_iter(pipelines.into_values().chain(singles.into_values()).cloned());
        self.compare(control, &newest, options, progress).await
    }

    /// The queues on which a replay runs past jobs on this version. None if it mixes the app's versions, because that is
    /// not what would be promoted.
    fn tested_queues(&self, replay: &Replay, plan: Option<&Plan>) -> Vec<&CandidateQueue> {
        let spec = &replay.spec;
        let mut tested = Vec::new();
        for queue in &self.queues {
            let runs_on = match plan {
                Some(plan) => plan.runs_on(&queue.topic).filter(|_| plan.selection.is_some()),
                None => (spec.source == queue.topic && queue.has_results)
                    .then_some((spec.operator_type.as_str(), spec.version.as_str())),
            };
            let Some((operator, version)) = runs_on else { continue };
            let mut known = self.operators.iter().filter_map(|it| it.registration.as_ref());
            let is_own =
                operator == queue.operator_type || known.any(|it| it.app == self.app.name && it.is_named(operator));
            if !is_own || version != self.version {
                return Vec::new();
            }
            tested.push(queue);
        }
        tested
    }
}
