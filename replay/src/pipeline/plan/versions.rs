//! Chooses the version that runs each queue's steps.
//!
//! The first that applies: the one that the user names, the app's, for a set the only one that accepts replays, and the
//! recorded one.

use std::collections::{BTreeMap, BTreeSet};

use arqon_admin::{Control, Error};
use arqon_proto::wire::OperatorRegistration;

use super::workers::replay_queues;
use super::{Action, NotRun, Operator, PlanOptions, Queue, Shape};
use crate::{list_operators, resolve_operator, safety, task_of};

/// The candidates, by queue.
#[derive(Default)]
pub(super) struct Versions {
    live: Vec<OperatorRegistration>,
    named: BTreeMap<String, Operator>,
    of_app: BTreeMap<String, Operator>,
    /// For a set: the versions that accept replays.
    local: Option<BTreeMap<String, Vec<Operator>>>,
}

impl Versions {
    pub(super) async fn find(
        control: &mut Control,
        shape: &Shape,
        options: &PlanOptions,
        is_set: bool,
    ) -> Result<Self, Error> {
        let known = list_operators(control).await?;
        let mut versions = Self { live: safety::running(&known).cloned().collect(), ..Self::default() };
        if let Some((app, version)) = &options.app {
            versions.add_app(app, version)?;
        }
        for text in &options.operators {
            let (queue, reference) = text.split_once('=').unwrap_or(("", text));
            let (name, version) = resolve_operator(reference, &known)?;
            versions.add_named(control, shape, queue, Operator { name, version }).await?;
        }
        if !is_set {
            versions.require_recorded_step(shape)?;
            return Ok(versions);
        }
        let running: BTreeSet<_> =
            versions.live.iter().map(|it| Operator::new(&it.operator_type, &it.version)).collect();
        let mut local = BTreeMap::<String, Vec<Operator>>::new();
        for operator in running {
            for topic in replay_queues(control, &operator).await?.unwrap_or_default() {
                local.entry(topic).or_default().push(operator.clone());
            }
        }
        Ok(Self { local: Some(local), ..versions })
    }

    fn add_app(&mut self, app: &str, version: &str) -> Result<(), Error> {
        for worker in self.live.iter().filter(|it| it.app == app && it.version == version) {
            // A task whose worker has yet to start must wait for it, and not run on the old version.
            for topic in worker.app_topics.split(',').filter(|topic| !topic.is_empty()) {
                self.of_app.entry(topic.to_owned()).or_insert_with(|| Operator::new(task_of(topic), version));
            }
            for queue in &worker.app_queues {
                self.of_app.insert(queue.topic.clone(), Operator::new(&worker.operator_type, version));
            }
        }
        if self.of_app.is_empty() {
            return Err(Error::failed(format!(
                "no worker of {app}@{version} is running, or the token may not list operators; start one first"
            )));
        }
        Ok(())
    }

    async fn add_named(
        &mut self,
        control: &mut Control,
        shape: &Shape,
        queue: &str,
        new: Operator,
    ) -> Result<(), Error> {
        let mut topics = match queue {
            "" => replay_queues(control, &new).await?.unwrap_or_default(),
            queue if shape.queues.contains_key(queue) => vec![queue.to_owned()],
            task => vec![format!("{}.jobs", task_of(task))],
        };
        if topics.is_empty() {
            let own = shape.queues.iter().filter(|(topic, queue)| self.is_step(&new.name, topic, queue));
            topics = own.map(|(topic, _)| topic.clone()).collect();
        }
        if topics.is_empty() {
            return Err(Error::invalid_argument(format!(
                "--operator {new} serves no queue of the pipeline ({}); name its queue, as in QUEUE={new}",
                listed(shape)
            )));
        }
        for topic in topics {
            if let Some(other) = self.named.insert(topic.clone(), new.clone()).filter(|other| *other != new) {
                let message = format!("--operator names both {other} and {new} for {topic}; choose one");
                return Err(Error::invalid_argument(message));
            }
        }
        Ok(())
    }

    /// Without a new version at a recorded step, the replay would compare the old versions with themselves.
    fn require_recorded_step(&self, shape: &Shape) -> Result<(), Error> {
        let topics: Vec<&str> = self.named.keys().chain(self.of_app.keys()).map(String::as_str).collect();
        if topics.is_empty() || topics.iter().any(|topic| shape.queues.contains_key(*topic)) {
            return Ok(());
        }
        Err(Error::invalid_argument(format!(
            "the new versions work on {}, but the selected jobs reach only {}; choose another source or range",
            topics.join(", "),
            listed(shape)
        )))
    }

    pub(super) fn queues_outside(&self, shape: &Shape) -> BTreeSet<String> {
        let local = self.local.iter().flat_map(BTreeMap::keys);
        let topics = self.named.keys().chain(self.of_app.keys()).chain(local);
        topics.filter(|topic| !shape.queues.contains_key(*topic)).cloned().collect()
    }

    /// Whether `name` is the queue, its task or its recorded operator.
    fn is_step(&self, name: &str, topic: &str, queue: &Queue) -> bool {
        // Only from an ID to its type: many operators have the type `generic`.
        let is_its_type = self.live.iter().any(|it| it.operator_id == queue.operator && it.operator_type == name);
        !name.is_empty() && (name == topic || name == task_of(topic) || name == queue.operator || is_its_type)
    }

    fn is_unsafe(&self, operator: &Operator, topic: &str) -> bool {
        let mut own: Vec<_> =
            self.live.iter().filter(|it| it.is_named(&operator.name) && it.version == operator.version).collect();
        own.retain(|it| it.app_queues.is_empty() || it.app_queues.iter().any(|queue| queue.topic == topic));
        // If only some are, they may serve another queue. Those that serve this one refuse their jobs.
        !own.is_empty() && own.into_iter().all(safety::is_unsafe)
    }

    pub(super) fn actions(&self, shape: &Shape, options: &PlanOptions) -> Result<BTreeMap<String, Action>, Error> {
        for name in &options.recorded {
            if !shape.queues.iter().any(|(topic, queue)| self.is_step(name, topic, queue)) {
                let message = format!("--recorded {name:?} is not a task of the pipeline, which has {}", listed(shape));
                return Err(Error::invalid_argument(message));
            }
        }
        let mut actions = BTreeMap::new();
        for (topic, queue) in &shape.queues {
            actions.insert(topic.clone(), self.action(topic, queue, options)?);
        }
        self.require_runs(&actions, options)?;
        Ok(actions)
    }

    fn action(&self, topic: &str, queue: &Queue, options: &PlanOptions) -> Result<Action, Error> {
        let recorded = |reason| Ok(Action::Recorded { reason });
        let chosen = self.named.get(topic).or(self.of_app.get(topic));
        match &queue.not_run {
            // The new version may be safe although the recorded one is not.
            Some(NotRun::NotReplaySafe) if chosen.is_some() => {}
            Some(reason) => return recorded(reason.clone()),
            None => {}
        }
        if options.recorded.iter().any(|name| self.is_step(name, topic, queue)) {
            return recorded(NotRun::Named);
        }
        let is_known = !queue.operator.is_empty() && !queue.version.is_empty();
        let operator = match (chosen, &self.local) {
            (Some(chosen), _) => chosen.clone(),
            (None, Some(local)) => only_local(topic, queue, local.get(topic).cloned().unwrap_or_default(), options)?,
            (None, None) if is_known => Operator::new(&queue.operator, &queue.version),
            (None, None) => return recorded(NotRun::UnknownOperator),
        };
        if self.is_unsafe(&operator, topic) {
            return recorded(NotRun::NotReplaySafe);
        }
        let baseline = (options.baseline && is_known && queue.not_run.is_none()).then(|| queue.version.clone());
        Ok(Action::Run { operator: operator.name, version: operator.version, baseline })
    }

    /// The steps of a set that the user has named as recorded, and that no worker has.
    pub(super) fn removed(&self, shape: &Shape, actions: &BTreeMap<String, Action>) -> Vec<String> {
        let is_removed = |(topic, queue): &(&String, &Queue)| {
            self.local.is_some()
                && matches!(actions[*topic], Action::Recorded { reason: NotRun::Named })
                && !self.live.iter().any(|it| self.is_step(&it.operator_type, topic, queue))
        };
        shape.queues.iter().filter(is_removed).map(|(topic, _)| topic.clone()).collect()
    }

    /// Refuses a plan that does not test what the user asks for.
    fn require_runs(&self, actions: &BTreeMap<String, Action>, options: &PlanOptions) -> Result<(), Error> {
        let is_run = |topic: &String| matches!(actions.get(topic), Some(Action::Run { .. }));
        for (topic, operator) in &self.named {
            if !self.named.iter().any(|(topic, other)| other == operator && is_run(topic)) {
                let action = actions.get(topic).map_or_else(|| "no such queue".to_owned(), Action::to_string);
                let message = format!("--operator {operator} would not run: {topic}: {action}; name another queue");
                return Err(Error::invalid_argument(message));
            }
        }
        if !actions.keys().any(is_run) {
            let steps: String = actions.iter().map(|(topic, action)| format!("; {topic}: {action}")).collect();
            return Err(Error::invalid_argument(format!("the pipeline has no task that a replay may run{steps}")));
        }
        let has_other_baseline =
            |action: &Action| matches!(action, Action::Run { version, baseline: Some(old), .. } if old != version);
        if options.baseline && self.local.is_some() && !actions.values().any(has_other_baseline) {
            return Err(Error::invalid_argument(
                "--baseline needs workers of the set's recorded versions and of a new one; start both, with different \
                 versions",
            ));
        }
        Ok(())
    }
}

/// The version that runs a set's steps of `topic`. It is empty while no worker accepts them.
fn only_local(topic: &str, queue: &Queue, mut found: Vec<Operator>, options: &PlanOptions) -> Result<Operator, Error> {
    if options.baseline && found.len() > 1 {
        found.retain(|operator| operator.version != queue.version);
    }
    if let [one, other, ..] = &found[..] {
        return Err(Error::invalid_argument(format!(
            "both {one} and {other} accept replays of {topic}; choose one, as in --operator {topic}={other}"
        )));
    }
    Ok(found.pop().unwrap_or_default())
}

fn listed(shape: &Shape) -> String {
    let topics: Vec<&str> = shape.queues.keys().map(String::as_str).collect();
    if topics.is_empty() { "no queue".to_owned() } else { topics.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape() -> Shape {
        let queue = |name: &str| {
            let not_run = (name == "rig").then_some(NotRun::Exclusive);
            (format!("{name}.jobs"), Queue { operator: name.into(), version: "1".into(), not_run, ..Queue::default() })
        };
        Shape { queues: ["chunk", "embed", "rig"].map(queue).into(), ..Shape::default() }
    }

    fn naming(name: &str) -> Versions {
        Versions { named: [(format!("{name}.jobs"), Operator::new(name, "2"))].into(), ..Versions::default() }
    }

    fn planned(versions: &Versions, recorded: &[&str], baseline: bool) -> String {
        let recorded = recorded.iter().map(ToString::to_string).collect();
        match versions.actions(&shape(), &PlanOptions { recorded, baseline, ..PlanOptions::default() }) {
            Ok(actions) => actions.values().map(Action::to_string).collect::<Vec<_>>().join(", "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn other_steps_run_on_their_recorded_version() {
        let expected = "runs on chunk@2, runs on embed@1, recorded results (exclusive)";
        assert_eq!(planned(&naming("chunk"), &[], false), expected);
        assert!(planned(&naming("chunk"), &["embed"], false).contains("recorded results (--recorded)"));
    }

    #[test]
    fn a_plan_that_would_not_run_the_new_version_is_refused() {
        assert!(planned(&naming("rig"), &[], false).contains("rig@2 would not run"));
        assert!(planned(&naming("chunk"), &["chunk.jobs"], false).contains("chunk@2 would not run"));
        assert!(planned(&naming("chunk"), &["embd"], false).contains("\"embd\" is not a task"));
        assert!(planned(&Versions::default(), &["chunk", "embed"], false).contains("no task that a replay may run"));
        assert!(naming("other").require_recorded_step(&shape()).is_err());
    }

    #[test]
    fn a_declared_task_waits_for_the_apps_version() {
        let worker = OperatorRegistration {
            app: "search".into(),
            version: "2".into(),
            app_topics: "chunk.jobs,embed.jobs".into(),
            ..Default::default()
        };
        let mut versions = Versions { live: vec![worker], ..Versions::default() };
        versions.add_app("search", "2").unwrap();
        assert!(planned(&versions, &[], false).starts_with("runs on chunk@2, runs on embed@2"));
    }

    #[test]
    fn a_set_runs_on_the_only_local_version_besides_its_baseline() {
        let local = |versions: &[&str]| {
            let found: Vec<_> = versions.iter().map(|version| Operator::new("chunk", version)).collect();
            Versions { local: Some([("chunk.jobs".to_owned(), found)].into()), ..Versions::default() }
        };
        assert!(planned(&local(&["2"]), &[], false).starts_with("runs on chunk@2, has no worker"));
        assert!(planned(&local(&["1", "2"]), &[], false).starts_with("both chunk@1 and chunk@2"));
        assert!(planned(&local(&["1", "2"]), &[], true).starts_with("runs on chunk@2 (baseline: version 1)"));
        assert!(planned(&local(&["1"]), &["embed"], true).starts_with("--baseline needs"));
    }
}
