//! Plans the replays of a release: one for each queue at which pipelines start, with only the queues that they reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arqon_admin::Error;
use arqon_proto::wire::{AppPhase, OperatorRegistration, Promotion};

use super::{Release, ReleaseSettings, Stop, waiting_for};
use crate::app::status::version_in;
use crate::calls::sha256;
use crate::candidate::Candidate;
use crate::live::LiveVersions;
use crate::pipeline::{Action, NotRun, Operator, Picker, Plan, Queue, Shape, Step, missing_workers};
use crate::safety::{is_unsafe, running, undeclared};

/// How long the workers of a version may take to opt in to replays, after they have registered.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);
/// Every plan has this many of the added tasks. A replay that reaches any other queue outside its plan is repeated.
const ADDED_COUNT_MAX: usize = 8;

impl Release<'_> {
    /// Plans a replay from each queue at which pipelines start, and checks the workers that they need.
    pub(super) async fn sample(&mut self) -> Result<Vec<Plan>, Stop> {
        let plans = waiting_for("a sample of the retained jobs", self.progress, self.plan_replays()).await?;
        if self.settings.allow_unevaluated {
            let known = self.candidate.queues.iter().filter(|queue| !queue.is_new || queue.not_run.is_some());
            self.settings.promotion.without_replay.extend(known.map(|queue| queue.topic.clone()));
        }
        self.check_declarations()?;
        let runs = Vec::from_iter(BTreeSet::from_iter(plans.iter().flat_map(Plan::runs)));
        if let Some(missing) = missing_workers(self.connect, runs, WORKER_TIMEOUT).await?.first() {
            let next = format!("start the workers with `--replays also`, and run `{}`", self.settings.command);
            return Err(Stop::new(&missing.problem, next));
        }
        Ok(plans)
    }

    /// Empty before the first release.
    pub(super) fn live(&self) -> &str {
        version_in(&self.candidate.app, AppPhase::Live).map_or("", |live| &live.version)
    }

    fn live_queue(&self, topic: &str) -> Option<&Promotion> {
        version_in(&self.candidate.app, AppPhase::Live)?.queues.iter().find(|it| it.topic == topic)
    }

    /// The running workers of the replaced version, which may be from before the app had a name.
    fn old_workers(&self, topic: &str, queue: &Queue) -> impl Iterator<Item = &OperatorRegistration> {
        let unnamed = running(&self.candidate.operators).filter(|it| it.app.is_empty() && it.is_named(&queue.operator));
        unnamed.filter(|it| it.version == queue.version).chain(self.candidate.workers(&queue.version, topic))
    }

    /// Whether the replaced version has said that its task has side effects.
    fn was_unsafe(&self, topic: &str, queue: &Queue) -> bool {
        self.old_workers(topic, queue).any(is_unsafe) || self.live_queue(topic).is_some_and(|it| it.replay_unsafe)
    }

    /// Whether the replaced version may run jobs again, if it has workers.
    fn may_rerun(&self, topic: &str, queue: &Queue) -> bool {
        !queue.version.is_empty()
            && queue.version != self.candidate.version
            && !self.was_unsafe(topic, queue)
            && undeclared(self.old_workers(topic, queue)).is_empty()
    }

    /// The queue with its live version. The new version may call one that does not exist, or that only it may use.
    async fn describe_queue(&self, topic: &str) -> Result<Queue, Error> {
        if let Some(known) = self.queues.get(topic) {
            return Ok(known.clone());
        }
        let mut queue = Queue::describe(&self.candidate.client, topic).await?.unwrap_or_default();
        if let Some(promoted) = self.live_queue(topic) {
            queue.operator.clone_from(&promoted.operator_type);
            self.live().clone_into(&mut queue.version);
        }
        let declared = self.candidate.queue(topic).and_then(|it| it.not_run.clone());
        let listed = self.settings.recorded.iter().any(|it| it == topic).then_some(NotRun::Listed);
        Ok(Queue { not_run: queue.not_run.or(declared).or(listed), ..queue })
    }

    /// Chooses the sample. Without plans, no retained job reaches a task that may run.
    async fn plan_replays(&mut self) -> Result<Vec<Plan>, Error> {
        let mut own = BTreeMap::new();
        for queue in &self.candidate.queues {
            own.insert(queue.topic.clone(), self.describe_queue(&queue.topic).await?);
        }
        self.queues = own.clone();
        let never_live = self.candidate.never_live();
        // Without a live version of the task, only the results of an earlier one are a reference.
        let is_relevant = |step: &Step| {
            let is_earlier = step.result.as_ref().is_some_and(|result| match result.operator_version() {
                Some(version) => never_live.iter().all(|it| it != version),
                None => result.outcome().is_success(),
            });
            own.get(&*step.input.topic).is_some_and(|it| it.not_run.is_none() && (is_earlier || !it.version.is_empty()))
        };
        let ReleaseSettings { promotion, sample, baseline, .. } = &self.settings;
        let size = sample.unwrap_or(ReleaseSettings::sample_default(*baseline)) as usize;
        // A queue with a check of its own gets a replay even if its jobs are steps.
        let checked = Vec::from_iter(promotion.queue_checks.keys().cloned());
        let mut picker =
            Box::pin(Picker::pick(self.candidate.client.clone(), &own, &checked, size, &is_relevant)).await?;
        // A refusal must not end because the jobs that have failed are no longer sampled.
        if self.candidate.last_verdict.is_refusal() {
            let mut earlier = self.list(&mut self.connect.control().await?).await?;
            earlier.retain(|(replay, _)| replay.spec.version == self.candidate.version);
            for selection in Vec::from_iter(earlier.into_iter().filter_map(|(_, plan)| plan.selection)) {
                Box::pin(picker.add_earlier(&selection)).await?;
            }
        }
        let reached = BTreeSet::from_iter(picker.picked.values().flat_map(|picked| picked.queues.iter().cloned()));
        for queue in &mut self.candidate.queues {
            queue.not_run.clone_from(&own[&queue.topic].not_run);
            queue.has_results = reached.contains(&queue.topic);
        }
        let promoted = LiveVersions::list(&mut self.connect.control().await?).await?;
        let mut reruns = Vec::new();
        for topic in BTreeSet::from_iter(own.keys().chain(&reached).chain(&promotion.remove).cloned()) {
            let mut queue = self.describe_queue(&topic).await?;
            if queue.version.is_empty() {
                // The new version's declaration counts, and not that of the recorded one.
                let mut recorded = Queue::default();
                picker.set_operator(&topic, &mut recorded, &self.candidate.operators);
                queue.version = promoted.of(&topic, &recorded.operator).map_or(recorded.version, str::to_owned);
                queue.operator = recorded.operator;
            }
            if !own.contains_key(&topic) && self.was_unsafe(&topic, &queue) {
                queue.not_run.get_or_insert(NotRun::NotReplaySafe);
            }
            queue.can_rerun = (own.contains_key(&topic) || promotion.remove.contains(&topic))
                && queue.not_run.is_none()
                && !never_live.contains(&queue.version)
                && self.may_rerun(&topic, &queue);
            reruns.extend(queue.can_rerun.then(|| (topic.clone(), Operator::new(&queue.operator, &queue.version))));
            self.queues.insert(topic, queue);
        }
        for missing in missing_workers(self.connect, reruns, Duration::ZERO).await? {
            self.queues.entry(missing.topic).or_default().can_rerun = false;
        }
        let added = own.keys().filter(|topic| own[*topic].version.is_empty() && !reached.contains(*topic));
        let added = Vec::from_iter(added.take(ADDED_COUNT_MAX));
        let digest = self.workers_digest();
        let mut plans = Vec::new();
        for (source, picked) in &picker.picked {
            let (selection, job_count) = picker.selection(source);
            let mut plan = Plan {
                shape: Shape { source: source.clone(), job_count, ..Shape::default() },
                selection: Some(selection),
                app: self.candidate.name(),
                has_baseline: *baseline,
                workers: digest.clone(),
                live: Some(self.live().to_owned()),
                ..Plan::default()
            };
            for topic in picked.queues.iter().chain(added.iter().copied()) {
                self.add_step(&mut plan, topic).await?;
            }
            plan.set_step_rules(&self.settings.steps, &self.candidate.operators)?;
            plans.push(plan);
        }
        Ok(plans)
    }

    pub(super) async fn add_step(&self, plan: &mut Plan, topic: &str) -> Result<(), Error> {
        let queue = self.describe_queue(topic).await?;
        let action = match (queue.not_run.clone(), self.candidate.queue(topic)) {
            (Some(reason), _) => Action::Recorded { reason },
            (None, Some(task)) => Action::Run {
                operator: task.operator_type.clone(),
                version: self.candidate.version.clone(),
                baseline: (self.settings.baseline && self.may_rerun(topic, &queue)).then(|| queue.version.clone()),
            },
            (None, None) => {
                plan.removed.extend(self.settings.promotion.remove.iter().find(|removed| *removed == topic).cloned());
                Action::Recorded { reason: NotRun::NotInVersion }
            }
        };
        plan.steps.insert(topic.to_owned(), action);
        plan.shape.queues.insert(topic.to_owned(), queue);
        Ok(())
    }

    /// Identifies the processes that run the new version. A restarted one may have other code or settings.
    pub(super) fn workers_digest(&self) -> String {
        let Candidate { app, version, operators, .. } = &self.candidate;
        let own = running(operators).filter(|it| it.app == app.name && it.version == *version);
        let instances = BTreeSet::from_iter(own.map(|it| format!("{}/{}\n", it.operator_id, it.instance)));
        sha256(String::from_iter(instances).as_bytes())
    }
}
