//! Plans the replays of a release: one for each queue at which pipelines start, with only the queues that they reach.

mod running;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arqon_admin::{Connector, Error, ProgressFn};
use arqon_proto::wire::{AppPhase, AppStatus, ErrorCode, OperatorRegistration, OperatorStatus, Promotion};
use arqon_sdk::Client;
use tokio::time::{Instant, sleep};

use super::status::{record, served_queues, version_in};
use crate::calls::sha256;
use crate::live::LiveVersions;
use crate::pipeline::{Action, MissingWorker, NotRun, Operator, Picker, Plan, Queue, Shape, Step, Workers};
use crate::safety::{is_unsafe, running, undeclared};

/// How long the workers of a version may take to opt in to replays, after they have registered.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Every plan has this many of the added tasks. A replay that reaches any other queue outside its plan is repeated.
const ADDED_COUNT_MAX: usize = 8;

/// What a release replays.
#[derive(Clone, Debug, Default)]
pub struct SampleSettings {
    /// The most pipelines that start at one queue, besides a few for each step that they seldom reach.
    pub size: u64,
    pub baseline: bool,
    /// The queues that are not run although they may be.
    pub recorded: Vec<String>,
    /// The queues whose tasks the version no longer has.
    pub removed: Vec<String>,
    /// The queues with their own checks. They get a replay even if their jobs are steps.
    pub own: Vec<String>,
    /// An earlier replay with fewer jobs is not continued, if there are more now.
    pub min_jobs: u64,
    /// Discards the version's earlier replays.
    pub starts_over: bool,
}

/// A queue of the new version.
#[derive(Clone, Debug)]
pub struct Task {
    pub not_run: Option<NotRun>,
    /// A sampled pipeline has reached it when it was recorded. Known after [`Sampler::plan`].
    pub has_jobs: bool,
    operator_type: String,
}

/// Plans and runs the replays of one release.
pub struct Sampler<'a> {
    connect: &'a dyn Connector,
    progress: ProgressFn<'a>,
    client: Client,
    app: AppStatus,
    version: String,
    settings: SampleSettings,
    operators: Vec<OperatorStatus>,
    pub tasks: BTreeMap<String, Task>,
    /// Those of both versions and of the sample, each with the operator that the new version replaces.
    queues: BTreeMap<String, Queue>,
}

impl<'a> Sampler<'a> {
    /// # Errors
    /// The version has no worker, or a queue cannot be described.
    pub async fn new(
        connect: &'a dyn Connector,
        app: &AppStatus,
        version: &str,
        operators: &[OperatorStatus],
        settings: SampleSettings,
        progress: ProgressFn<'a>,
    ) -> Result<Self, Error> {
        let mut sampler = Self {
            connect,
            progress,
            client: connect.client().await?,
            app: app.clone(),
            version: version.to_owned(),
            settings,
            operators: operators.to_vec(),
            tasks: BTreeMap::new(),
            queues: BTreeMap::new(),
        };
        for served in served_queues(app, version)? {
            let topic = served.topic;
            let mut queue = sampler.describe(&topic).await?;
            let is_declared_unsafe = sampler.workers(&topic, &served.operator_type, version).any(is_unsafe);
            let is_listed = sampler.settings.recorded.contains(&topic);
            queue.not_run = queue.not_run.or(is_declared_unsafe.then_some(NotRun::NotReplaySafe));
            queue.not_run = queue.not_run.or(is_listed.then_some(NotRun::Listed));
            let not_run = queue.not_run.clone();
            let task = Task { not_run, has_jobs: false, operator_type: served.operator_type };
            sampler.tasks.insert(topic.clone(), task);
            sampler.queues.insert(topic, queue);
        }
        Ok(sampler)
    }

    /// Empty before the first release.
    fn live(&self) -> &str {
        version_in(&self.app, AppPhase::Live).map_or("", |live| &live.version)
    }

    fn live_queues(&self) -> &[Promotion] {
        version_in(&self.app, AppPhase::Live).map_or(&[], |live| &live.queues)
    }

    /// The running workers of a version on one queue.
    fn workers(&self, topic: &str, name: &str, version: &str) -> impl Iterator<Item = &OperatorRegistration> {
        running(&self.operators).filter(move |it| {
            let is_own = it.app == self.app.name && it.app_queues.iter().any(|queue| queue.topic == topic);
            it.version == version && (is_own || (it.app.is_empty() && it.is_named(name)))
        })
    }

    /// Whether the replaced version has said that its task has side effects.
    fn was_unsafe(&self, topic: &str, queue: &Queue) -> bool {
        self.workers(topic, &queue.operator, &queue.version).any(is_unsafe)
            || self.live_queues().iter().any(|it| it.topic == topic && it.replay_unsafe)
    }

    /// Whether the replaced version may run jobs again, if it has workers.
    fn may_rerun(&self, topic: &str, queue: &Queue) -> bool {
        !queue.version.is_empty()
            && queue.version != self.version
            && !self.was_unsafe(topic, queue)
            && undeclared(self.workers(topic, &queue.operator, &queue.version)).is_empty()
    }

    /// The queue with its live version. The new version may call one that does not exist, or that only it may use.
    async fn describe(&self, topic: &str) -> Result<Queue, Error> {
        let mut queue = match self.client.describe_topic(topic).await {
            Err(error) if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::AuthorizationDenied)) => {
                Queue::default()
            }
            described => Queue::of(&described?),
        };
        if let Some(promoted) = self.live_queues().iter().find(|it| it.topic == topic) {
            queue.operator.clone_from(&promoted.operator_type);
            self.live().clone_into(&mut queue.version);
        }
        Ok(queue)
    }

    /// Chooses the sample, and changes nothing. Without plans, no retained job reaches a task that may run.
    ///
    /// # Errors
    /// A queue or its results cannot be read.
    pub async fn plan(&mut self) -> Result<Vec<Plan>, Error> {
        let own = self.queues.clone();
        let rolled_back = self.app.versions.iter().map(record).filter(|it| it.rolled_back).map(|it| it.version.clone());
        let never_live = Vec::from_iter(rolled_back.chain([self.version.clone()]));
        // Without a live version of the task, only the results of an earlier one are a reference.
        let is_relevant = |step: &Step| {
            let is_earlier = step.result.as_ref().is_some_and(|result| match result.operator_version() {
                Some(version) => never_live.iter().all(|it| it != version),
                None => result.outcome().is_success(),
            });
            own.get(&*step.input.topic).is_some_and(|it| it.not_run.is_none() && (is_earlier || !it.version.is_empty()))
        };
        let size = self.settings.size as usize;
        let picker = Box::pin(Picker::pick(self.client.clone(), &own, &self.settings.own, size, &is_relevant)).await?;
        if picker.picked.is_empty() {
            return Ok(Vec::new());
        }
        let reached = BTreeSet::from_iter(picker.picked.values().flat_map(|picked| picked.queues.iter().cloned()));
        let mut workers = Workers::list(self.connect).await?;
        let promoted = LiveVersions::list(&mut workers.control).await?;
        for topic in BTreeSet::from_iter(own.keys().chain(&reached).chain(&self.settings.removed).cloned()) {
            let mut queue = match own.get(&topic) {
                Some(queue) => queue.clone(),
                None => self.describe(&topic).await?,
            };
            if queue.version.is_empty() {
                // The new version's declaration counts, and not that of the recorded one.
                let mut recorded = Queue::default();
                picker.set_operator(&topic, &mut recorded, &self.operators);
                queue.version = promoted.of(&topic, &recorded.operator).map_or(recorded.version, str::to_owned);
                queue.operator = recorded.operator;
            }
            if !own.contains_key(&topic) && self.was_unsafe(&topic, &queue) {
                queue.not_run.get_or_insert(NotRun::NotReplaySafe);
            }
            let is_replaced = own.contains_key(&topic) || self.settings.removed.contains(&topic);
            if is_replaced
                && queue.not_run.is_none()
                && !never_live.contains(&queue.version)
                && self.may_rerun(&topic, &queue)
            {
                let old = (topic.clone(), Operator::new(&queue.operator, &queue.version));
                queue.can_rerun = workers.missing([old]).await?.is_empty();
            }
            if let Some(task) = self.tasks.get_mut(&topic) {
                task.has_jobs = reached.contains(&topic);
            }
            self.queues.insert(topic, queue);
        }
        let added = self.tasks.keys().filter(|topic| own[*topic].version.is_empty() && !reached.contains(*topic));
        let added = Vec::from_iter(added.take(ADDED_COUNT_MAX));
        let digest = self.workers_digest();
        let mut plans = Vec::new();
        for (source, picked) in &picker.picked {
            let (selection, job_count) = picker.selection(source);
            let mut plan = Plan {
                shape: Shape { source: source.clone(), job_count, ..Shape::default() },
                selection: Some(selection),
                app: format!("{}@{}", self.app.name, self.version),
                has_baseline: self.settings.baseline,
                workers: digest.clone(),
                live: Some(self.live().to_owned()),
                ..Plan::default()
            };
            for topic in picked.queues.iter().chain(added.iter().copied()) {
                self.add_step(&mut plan, topic).await?;
            }
            plans.push(plan);
        }
        Ok(plans)
    }

    async fn add_step(&self, plan: &mut Plan, topic: &str) -> Result<(), Error> {
        let queue = match self.queues.get(topic) {
            Some(queue) => queue.clone(),
            None => self.describe(topic).await?,
        };
        let action = match (queue.not_run.clone(), self.tasks.get(topic)) {
            (Some(reason), _) => Action::Recorded { reason },
            (None, Some(task)) => Action::Run {
                operator: task.operator_type.clone(),
                version: self.version.clone(),
                baseline: (self.settings.baseline && self.may_rerun(topic, &queue)).then(|| queue.version.clone()),
            },
            (None, None) => {
                plan.removed.extend(self.settings.removed.iter().find(|removed| *removed == topic).cloned());
                Action::Recorded { reason: NotRun::NotInVersion }
            }
        };
        plan.steps.insert(topic.to_owned(), action);
        plan.shape.queues.insert(topic.to_owned(), queue);
        Ok(())
    }

    /// The workers that the plans need and lack, after a short wait: the new version's, and those of a baseline.
    ///
    /// # Errors
    /// The cluster is unreachable.
    pub async fn missing_workers(&self, plans: &[Plan]) -> Result<Vec<MissingWorker>, Error> {
        let deadline = Instant::now() + WORKER_TIMEOUT;
        let runs = BTreeSet::from_iter(plans.iter().flat_map(Plan::runs));
        loop {
            let missing = Workers::list(self.connect).await?.missing(runs.clone()).await?;
            if missing.is_empty() || Instant::now() >= deadline {
                return Ok(missing);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Identifies the processes that run the new version. A restarted one may have other code or settings.
    fn workers_digest(&self) -> String {
        let own = running(&self.operators).filter(|it| it.app == self.app.name && it.version == self.version);
        let instances = BTreeSet::from_iter(own.map(|it| format!("{}/{}\n", it.operator_id, it.instance)));
        sha256(String::from_iter(instances).as_bytes())
    }
}
