//! The evidence for one queue of a release.

use std::collections::BTreeSet;

use arqon_proto::wire::{self, AppPhase, AppQueueStatus, AppStatus, Promotion};
use arqon_sdk::{Client, ConsumerOptions, Start};

use super::status::{record, version_in};
use crate::replay::{
    DiffOptions, Manifest, PromoteOptions, Replay, check_replay, evidence_caveats, list_operators, list_promotions,
    replaced_versions,
};
use crate::{Control, Error, Progress, ProgressFn};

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
}

/// A version that is about to be released.
pub(super) struct Candidate<'a> {
    client: &'a Client,
    app: &'a AppStatus,
    version: &'a str,
    replays: Vec<Replay>,
    operators: Vec<wire::OperatorStatus>,
}

impl<'a> Candidate<'a> {
    pub(super) async fn new(
        client: &'a Client,
        control: &mut Control,
        app: &'a AppStatus,
        version: &'a str,
        progress: ProgressFn<'_>,
    ) -> Result<Self, Error> {
        let replays = Replay::list(control, progress).await?;
        Ok(Self { client, app, version, replays, operators: list_operators(control).await? })
    }

    /// The promotion of `queue` without a replay. It retires the operators of its type that have no app.
    pub(super) fn unchecked(&self, queue: &AppQueueStatus) -> Evidence {
        let known = self.operators.iter().filter(|it| it.live).filter_map(|it| it.registration.as_ref());
        let unnamed = known.filter(|it| it.app.is_empty() && it.operator_type == queue.operator_type);
        let retires: BTreeSet<_> = unnamed.map(|it| it.version.clone()).filter(|it| it != self.version).collect();
        let promotion = Promotion {
            topic: queue.topic.clone(),
            operator_type: queue.operator_type.clone(),
            version: self.version.to_owned(),
            retires: Vec::from_iter(retires),
            ..Default::default()
        };
        Evidence { promotion, manifest: None }
    }

    /// Checks the newest replay of `queue`. The inner error says what blocks its promotion.
    pub(super) async fn check(
        &self,
        control: &mut Control,
        queue: &AppQueueStatus,
        check: &Check,
        progress: ProgressFn<'_>,
    ) -> Result<Result<Evidence, String>, Error> {
        let topic = &queue.topic;
        let mut evidence = self.unchecked(queue);
        let is_added = !is_live_on(self.app, topic);
        let waiver = format!("pass --without-replay {topic}");
        if !has_earlier_results(self.client, self.app, self.version, topic).await? {
            if !is_added {
                return Ok(Err(format!("it has no earlier results to compare with; {waiver}")));
            }
            progress(Progress::Notice("it is new and has no earlier results, so it needs no replay".to_owned()));
            return Ok(Ok(evidence));
        }
        let Some(replay) = self.newest_replay(queue) else {
            return Ok(Err(format!(
                "it has no replay; run `arqon app replay {}@{}`, or {waiver}",
                self.app.name, self.version
            )));
        };
        let name = &replay.spec.name;
        let Check { diff, condition, min_jobs } = check.clone();
        let options = PromoteOptions { diff, condition, min_jobs, ..Default::default() };
        let compared =
            match check_replay(self.client, control, name, &options, &rolled_back(self.app), progress).await? {
                Ok(compared) => compared,
                Err(reason) => {
                    // The suggested condition must not loosen the checks of the other queues.
                    let reason = reason.replace("--if '", &format!("--if '{topic}:"));
                    return Ok(Err(format!("{reason} (see `arqon replay diff {name}`)")));
                }
            };
        evidence.promotion.replay = replay.id();
        if is_added {
            let earlier = list_promotions(control, topic).await?.promotions;
            let retires = &mut evidence.promotion.retires;
            retires.extend(replaced_versions(&compared, &earlier));
            retires.sort();
            retires.dedup();
        }
        evidence_caveats(&compared).into_iter().for_each(|warning| progress(Progress::Warning(warning)));
        let manifest = Manifest { condition: options.condition, ..Manifest::of(self.client, &compared).await? };
        evidence.manifest = Some((manifest, replay.clone()));
        Ok(Ok(evidence))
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
            .filter(|it| it.spec.baseline.is_empty() && is_own(&it.spec))
            .max_by_key(|it| it.state.number)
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
