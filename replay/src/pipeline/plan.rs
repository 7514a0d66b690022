//! What a pipeline replay runs: its cases, its queues and edges, and the version at each queue.

mod step_rules;
mod versions;
mod workers;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use arqon_admin::{Connector, Error};
use arqon_proto::wire::{ErrorCode, TopicDescription};
use arqon_sdk::{Client, Event};
use serde::{Deserialize, Serialize};

pub use self::step_rules::{StepOptions, StepRule};
use self::versions::Versions;
pub use self::workers::MissingWorker;
pub(crate) use self::workers::missing_workers;
use super::Step;
use crate::live::LiveVersions;
use crate::{Replay, list_operators};

/// Why the steps of a queue are not run. Plans and sets store these names, and reports show them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotRun {
    #[serde(rename = "exclusive")]
    Exclusive,
    #[serde(rename = "question")]
    Question,
    #[serde(rename = "not replay_safe")]
    NotReplaySafe,
    /// By an option of the command, or of the one that saved the set.
    #[serde(rename = "--recorded", alias = "named with --recorded")]
    Named,
    /// In the release file.
    #[serde(rename = "listed as recorded")]
    Listed,
    #[serde(rename = "not part of this version")]
    NotInVersion,
    #[serde(rename = "its operator is unknown; name one with --operator")]
    UnknownOperator,
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for NotRun {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// Which events of the source are cases.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Selection {
    pub source: String,
    /// Partition, first offset and end.
    pub ranges: Vec<(u32, u64, u64)>,
    pub filter: String,
    /// In events per million.
    pub sample: Option<u32>,
    pub seed: u64,
    pub limit_jobs: Option<u64>,
    /// Preferred where several groups have results.
    pub group: Option<String>,
    /// The sample of a release. By partition: from offset 0 on, how many jobs to skip and to take, in turn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub picked: Vec<(u32, Vec<u64>)>,
}

/// A pipeline as it was recorded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Shape {
    pub source: String,
    /// Empty if no circuit is followed.
    pub circuit: String,
    pub edges: Vec<Edge>,
    pub queues: BTreeMap<String, Queue>,
    /// The number of cases.
    pub job_count: u64,
}

/// A queue of a [`Shape`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Queue {
    pub results_topic: String,
    /// The type or ID of the operator of its newest result. Empty if unknown.
    pub operator: String,
    /// That operator's version. Empty if unknown.
    pub version: String,
    pub not_run: Option<NotRun>,
    /// In a release: that version is live, and its workers can run the steps again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_rerun: bool,
}

impl Queue {
    pub(crate) fn of(topic: &TopicDescription) -> Self {
        let not_run =
            topic.exclusive.then_some(NotRun::Exclusive).or(topic.has_questions().then_some(NotRun::Question));
        Self { results_topic: topic.results_topic.clone(), not_run, ..Self::default() }
    }

    /// `None` if it does not exist, or the token may not use it.
    pub(crate) async fn describe(client: &Client, topic: &str) -> Result<Option<Self>, Error> {
        match client.describe_topic(topic).await {
            Err(it) if matches!(it.code(), Some(ErrorCode::TargetNotFound | ErrorCode::AuthorizationDenied)) => {
                Ok(None)
            }
            described => Ok(Some(Self::of(&described?))),
        }
    }
}

/// An edge of the circuit, with the fields of its manifest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Edge {
    pub name: String,
    pub from: String,
    pub to: String,
    pub when: String,
    pub map: String,
    pub key: String,
    pub schema: String,
    pub results: String,
    pub operator: String,
    pub job: BTreeMap<String, String>,
    /// Whether its target is a compacted topic, where a null payload deletes the key.
    pub is_compacted: bool,
    /// The maximum message size of its target; 0 for the default.
    pub message_size_max: u32,
}

/// All that a driver needs. The replay stores it as JSON, from which the Spine learns who may read the journal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    pub shape: Shape,
    /// `None` if the cases come from an evaluation set.
    pub selection: Option<Selection>,
    /// `APP@VERSION`, or empty.
    pub app: String,
    /// By queue.
    pub steps: BTreeMap<String, Action>,
    pub has_baseline: bool,
    /// The queues whose tasks the new version no longer has. Leaving their steps out is no missing call.
    #[serde(default)]
    pub removed: Vec<String>,
    /// Only in the replay of a release: a digest of the processes that it tests.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub workers: String,
    /// Only in the replay of a release: the app's live version, which is empty before the first release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<String>,
    /// By the name of a recorded step.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub step_rules: BTreeMap<String, StepRule>,
    /// How often the earlier replays of its release have run each step that has a cap.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_calls: BTreeMap<String, u64>,
}

/// Where the steps of a queue get their results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// From opted-in workers. In a plan for a set, an empty `version` means that none has started yet.
    Run { operator: String, version: String, baseline: Option<String> },
    /// From the case. The step's input is compared as a call.
    Recorded { reason: NotRun },
}

/// The user's choices for a [`Plan`].
#[derive(Clone, Debug, Default)]
pub struct PlanOptions {
    /// Name and version.
    pub app: Option<(String, String)>,
    /// Each is `[QUEUE=]NAME[@VERSION]`.
    pub operators: Vec<String>,
    /// The queues, tasks or operators that are not run.
    pub recorded: Vec<String>,
    pub baseline: bool,
    /// By the name of a recorded step.
    pub step_options: BTreeMap<String, StepOptions>,
}

/// A version of an operator, which is named by its type or ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Operator {
    pub name: String,
    pub version: String,
}

impl Operator {
    pub(crate) fn new(name: &str, version: &str) -> Self {
        Self { name: name.to_owned(), version: version.to_owned() }
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}@{}", self.name, self.version)
    }
}

/// Which run of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    New,
    /// The version that the new one would replace.
    Old,
}

impl Plan {
    /// Chooses an action for each queue of `shape`, and for the queues that only the new versions have.
    ///
    /// # Errors
    /// A name is unknown, a version is ambiguous, no step would run, or the cluster is unreachable.
    pub async fn new(
        connect: &dyn Connector,
        mut shape: Shape,
        selection: Option<Selection>,
        options: &PlanOptions,
    ) -> Result<Self, Error> {
        let mut control = connect.control().await?;
        if selection.is_some() {
            // The newest result may be that of a canary, or of a version that was rolled back.
            let live = LiveVersions::list(&mut control).await?;
            let candidate = options.app.as_ref().map(|(_, version)| version.as_str());
            for (topic, queue) in &mut shape.queues {
                if let Some(version) = live.of(topic, &queue.operator).filter(|it| Some(*it) != candidate) {
                    version.clone_into(&mut queue.version);
                }
            }
        }
        let versions = Versions::find(&mut control, &shape, options, selection.is_none()).await?;
        let client = connect.client().await?;
        for topic in versions.queues_outside(&shape) {
            // An app also has tasks that this pipeline never calls. A case that does is unjudged.
            shape.queues.extend(Queue::describe(&client, &topic).await?.map(|queue| (topic, queue)));
        }
        let steps = versions.actions(&shape, options)?;
        let app = options.app.as_ref().map(|(name, version)| format!("{name}@{version}")).unwrap_or_default();
        let removed = versions.removed(&shape, &steps);
        let mut plan =
            Self { shape, selection, app, steps, has_baseline: options.baseline, removed, ..Self::default() };
        plan.set_step_rules(&options.step_options, &list_operators(&mut control).await?)?;
        Ok(plan)
    }

    /// The plan that a replay was started with. `None` for a replay of one queue.
    ///
    /// # Errors
    /// The plan is malformed.
    pub fn of(replay: &Replay) -> Result<Option<Self>, Error> {
        if replay.spec.pipeline.is_empty() {
            return Ok(None);
        }
        serde_json::from_str(&replay.spec.pipeline).map(Some).map_err(|error| {
            let name = &replay.spec.name;
            Error::failed(format!("cannot read the plan of replay {name}: {error}; use the client that started it"))
        })
    }

    /// A line for each queue, such as `bowlnet.jobs: runs on bowlnet@2`, and for each edge that is not followed.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.steps.iter().map(|(topic, action)| format!("{topic}: {action}")).collect();
        for Edge { name, from, .. } in &self.shape.edges {
            if from.ends_with(".dead") && *from != self.shape.source {
                lines.push(format!("{from}: edge {name} is not followed, because a replay writes no dead letters"));
            }
        }
        lines
    }

    /// The versions without a worker that accepts replays of their queue, as far as the token may know.
    ///
    /// # Errors
    /// The cluster is unreachable.
    pub async fn missing_workers(&self, connect: &dyn Connector) -> Result<Vec<MissingWorker>, Error> {
        missing_workers(connect, self.runs(), Duration::ZERO).await
    }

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

    /// The shape, in which each queue says whether it is run.
    pub(super) fn traced_shape(&self) -> Shape {
        let mut shape = self.shape.clone();
        for (topic, queue) in &mut shape.queues {
            queue.not_run =
                if let Some(Action::Recorded { reason }) = self.steps.get(topic) { Some(reason.clone()) } else { None };
        }
        shape
    }

    /// Who runs the steps of `topic` on this side, if they run.
    pub(super) fn operator_at(&self, topic: &str, side: Side) -> Option<Operator> {
        let queue = self.shape.queues.get(topic);
        match (side, self.steps.get(topic)?) {
            (Side::New, Action::Run { operator, version, .. }) => Some(Operator::new(operator, version)),
            (Side::New, Action::Recorded { .. }) => None,
            (Side::Old, Action::Run { baseline: Some(version), .. }) => Some(Operator::new(&queue?.operator, version)),
            (Side::Old, _) => queue.filter(|it| it.can_rerun).map(|it| Operator::new(&it.operator, &it.version)),
        }
    }

    /// Whether the step's recorded result can stand for the old version: that has produced it, or neither version runs it.
    pub(super) fn is_old_result(&self, step: &Step) -> bool {
        let topic = &*step.input.topic;
        let is_compared = matches!(self.steps.get(topic), Some(Action::Run { .. }))
            || self.removed.iter().any(|removed| removed == topic);
        let old = self.shape.queues.get(topic).map(|queue| queue.version.as_str());
        !is_compared || (!step.has_assumed_result() && step.result.as_ref().and_then(Event::operator_version) == old)
    }

    /// Each queue with each version that runs on it.
    pub(crate) fn runs(&self) -> Vec<(String, Operator)> {
        let mut runs = Vec::new();
        for topic in self.steps.keys() {
            for side in [Side::New, Side::Old] {
                runs.extend(self.operator_at(topic, side).map(|operator| (topic.clone(), operator)));
            }
        }
        runs.dedup();
        runs
    }
}

impl fmt::Display for Action {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run { version, .. } if version.is_empty() => write!(formatter, "has no worker"),
            Self::Run { operator, version, baseline: Some(baseline) } if baseline != version => {
                write!(formatter, "runs on {operator}@{version} (baseline: version {baseline})")
            }
            Self::Run { operator, version, .. } => write!(formatter, "runs on {operator}@{version}"),
            Self::Recorded { reason } => write!(formatter, "recorded results ({reason})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stored_reason_is_read_and_shown() {
        for text in ["exclusive", "question", "not replay_safe", "--recorded", "not part of this version", "a paid API"]
        {
            let reason: NotRun = serde_json::from_value(text.into()).unwrap();
            assert_eq!(reason.to_string(), text);
            assert_eq!(matches!(reason, NotRun::Other(_)), text == "a paid API");
        }
        assert_eq!(serde_json::from_value::<NotRun>("named with --recorded".into()).unwrap(), NotRun::Named);
    }

    #[test]
    fn an_edge_from_dead_letters_is_listed_as_not_followed() {
        let mut plan = Plan::default();
        plan.shape.edges.push(Edge { name: "rescue".into(), from: "a.jobs.dead".into(), ..Edge::default() });
        assert!(plan.lines()[0].starts_with("a.jobs.dead: edge rescue is not followed"));
        plan.shape.source = "a.jobs.dead".into();
        assert!(plan.lines().is_empty());
    }
}
