//! Finds the queues of a pipeline, and the versions that ran them.

use std::collections::{BTreeMap, BTreeSet};

use arqon_admin::{Connector, Error, circuit};
use arqon_proto::{TopicClass, wire};
use futures_util::TryStreamExt;

use super::history;
use crate::list_operators;
use crate::pipeline::{Edge, Edges, NotRun, Queue, Selection, Shape, Trace};
use crate::safety::is_unsafe;

type Topics = BTreeMap<String, wire::TopicDescription>;

impl Shape {
    /// The circuit's edges, and the queues that they lead to from `source`. An empty `source` means the circuit's only
    /// source. Reads no history.
    ///
    /// # Errors
    /// The source is ambiguous or starts no pipeline, or the circuit or one of its topics cannot be described.
    pub async fn describe(connect: &dyn Connector, source: &str, circuit: Option<&str>) -> Result<Self, Error> {
        let client = connect.client().await?;
        let mut shape = Self { source: source.to_owned(), ..Self::default() };
        if let Some(name) = circuit {
            let (described, _) = circuit::describe(&mut connect.control().await?, name).await?;
            shape.edges = described.edges.iter().map(Edge::from).collect();
            shape.circuit = described.name;
        }
        let mut topics = Topics::new();
        for name in shape.named_topics() {
            let topic = client.describe_topic(&name).await?;
            topics.insert(name, topic);
        }
        for edge in &mut shape.edges {
            edge.is_compacted = topics[&edge.to].compaction.is_some();
            edge.message_size_max = topics[&edge.to].message_size_max;
        }
        if source.is_empty() {
            shape.source = shape.only_source(&topics)?;
        }
        shape.add_reachable_queues(&topics);
        if shape.queues.is_empty() {
            return Err(Error::invalid_argument(match circuit {
                Some(name) => {
                    format!(
                        "circuit {name} leads from {} to no queue; name the first queue with --source",
                        shape.source
                    )
                }
                None => format!("--source {source} is not a queue; name the circuit that reads it with --circuit"),
            }));
        }
        Edges::compile(&shape)?;
        Ok(shape)
    }

    fn named_topics(&self) -> BTreeSet<String> {
        let ends = self.edges.iter().flat_map(|edge| [&edge.from, &edge.to]);
        ends.chain([&self.source]).filter(|name| !name.is_empty()).cloned().collect()
    }

    fn only_source(&self, topics: &Topics) -> Result<String, Error> {
        let mut written: BTreeSet<_> = self.edges.iter().map(|edge| edge.to.clone()).collect();
        written.extend(topics.values().flat_map(|it| [it.results_topic.clone(), format!("{}.dead", it.topic)]));
        written.insert(format!("{}.failed", self.circuit));
        match &Vec::from_iter(topics.keys().filter(|name| !written.contains(*name)).map(String::as_str))[..] {
            [source] => Ok((*source).to_owned()),
            [] => Err(Error::invalid_argument("--source is missing")),
            sources => Err(Error::invalid_argument(format!(
                "circuit {} has the sources {}; choose one with --source",
                self.circuit,
                sources.join(", ")
            ))),
        }
    }

    fn add_reachable_queues(&mut self, topics: &Topics) {
        let mut reached = BTreeSet::new();
        let mut next = vec![self.source.clone(), format!("{}.failed", self.circuit)];
        while let Some(name) = next.pop() {
            let Some(topic) = topics.get(&name).filter(|_| reached.insert(name.clone())) else { continue };
            self.add_queue(topic);
            next.push(topic.results_topic.clone());
            next.extend(self.edges.iter().filter(|edge| edge.from == name).map(|edge| edge.to.clone()));
        }
    }

    /// Adds the topic if it is a queue.
    fn add_queue(&mut self, topic: &wire::TopicDescription) {
        if topic.class != TopicClass::Jobs.name() {
            return;
        }
        let declared = self.edges.iter().find(|edge| edge.from == topic.topic && !edge.operator.is_empty());
        let operator = declared.map(|edge| edge.operator.clone()).unwrap_or_default();
        self.queues.insert(topic.topic.clone(), Queue { operator, ..Queue::of(topic) });
    }

    /// Counts the cases, and adds the queues that they reach, each with the version of its newest result.
    ///
    /// # Errors
    /// The selection is empty, its group has no results, or a topic cannot be read.
    pub async fn survey(mut self, connect: &dyn Connector, selection: &Selection) -> Result<Self, Error> {
        let client = connect.client().await?;
        let mut survey = Survey::default();
        let mut cases = history(client.clone(), self.clone(), selection.clone());
        while let Some(case) = cases.try_next().await? {
            self.job_count += 1;
            survey.add(&case.recorded);
        }
        if self.job_count == 0 {
            let remedy = "widen --from, --to, --filter or --sample";
            return Err(Error::invalid_argument(format!("no job of {} is selected; {remedy}", selection.source)));
        }
        if let Some(group) = selection.group.as_ref().filter(|group| !survey.groups.contains(*group)) {
            return Err(Error::invalid_argument(format!("--group {group:?} has no results for these jobs")));
        }
        let operators = list_operators(&mut connect.control().await?).await?;
        for name in survey.newest.keys() {
            if !self.queues.contains_key(name) {
                self.add_queue(&client.describe_topic(name).await?);
            }
            if let Some(queue) = self.queues.get_mut(name) {
                survey.set_operator(name, queue, &operators);
            }
        }
        Ok(self)
    }
}

/// What one pass over the cases shows.
#[derive(Default)]
pub(super) struct Survey {
    groups: BTreeSet<String>,
    /// For each queue with results: the time and cause of the newest one that a registered operator has produced.
    newest: BTreeMap<String, Option<(u64, Box<wire::Cause>)>>,
}

impl Survey {
    pub(super) fn add(&mut self, recorded: &Trace) {
        for result in recorded.steps.iter().filter_map(|step| step.result.as_ref()) {
            let Some(cause) = &result.cause else { continue };
            self.groups.insert(cause.group.clone());
            let newest = self.newest.entry(cause.topic.clone()).or_default();
            if !cause.operator_version.is_empty() && newest.as_ref().is_none_or(|known| known.0 <= result.time_ms) {
                *newest = Some((result.time_ms, cause.clone()));
            }
        }
    }

    /// Gives the queue the operator of its newest result.
    pub(super) fn set_operator(&self, topic: &str, queue: &mut Queue, operators: &[wire::OperatorStatus]) {
        let Some(Some((_, cause))) = self.newest.get(topic) else { return };
        let known = operators.iter().filter_map(|status| Some((status, status.registration.as_ref()?)));
        let closest = known.filter(|(_, it)| it.operator_id == cause.operator_id).max_by_key(|(status, it)| {
            (it.version == cause.operator_version, status.live, status.live && is_unsafe(it), status.last_heartbeat_ms)
        });
        queue.version.clone_from(&cause.operator_version);
        if let Some((_, registration)) = closest {
            queue.operator.clone_from(&registration.operator_type);
            if registration.version == queue.version && is_unsafe(registration) {
                queue.not_run.get_or_insert(NotRun::NotReplaySafe);
            }
        } else if queue.operator.is_empty() {
            queue.operator.clone_from(&cause.operator_id);
        }
    }
}
