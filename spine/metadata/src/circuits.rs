//! The circuits of all tenants: which topics derive from which. The source logs record the offsets that each edge
//! applies to.
//!
//! An edge keeps its id while its topics are unchanged, also under a new name unless it has `start: earliest`. If a new
//! revision removes or reroutes an edge, the edge ends and its id is never reused.

pub(super) mod removals;

use std::collections::{BTreeMap, BTreeSet};

use arqon_expressions::{Expression, ResultType};
use arqon_proto::limits::{EDGE_COUNT_MAX, EDGE_TOTAL_MAX, REVISION_COUNT_MAX};
use arqon_proto::{
    Feature, RecordLimit, TopicClass, check_schema, check_tenant, check_topic,
    wire::{self, CircuitEdge, CircuitRevision, CircuitState, EdgeSpec},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};

use super::{MetadataState, Topic};

/// Retention of events on which an expression failed.
const FAILED_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
const FAILED_RETENTION_SIZE: u64 = 1 << 30;
/// Retry delay, in milliseconds, when this node does not know an edge yet.
const RETRY_AFTER_MS: u32 = 50;

/// All circuits, by tenant and name.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Circuits {
    by_tenant: BTreeMap<String, BTreeMap<String, CircuitState>>,
    /// Ids of the edges that may still write derived events.
    open_edges: BTreeSet<u64>,
    next_circuit: u64,
    next_edge: u64,
}

impl Default for Circuits {
    fn default() -> Self {
        Self { by_tenant: BTreeMap::new(), open_edges: BTreeSet::new(), next_circuit: 1, next_edge: 1 }
    }
}

impl Circuits {
    pub(super) fn new(states: Vec<CircuitState>, next_circuit: u64, next_edge: u64) -> Self {
        let mut circuits = Self { next_circuit: next_circuit.max(1), next_edge: next_edge.max(1), ..Self::default() };
        for circuit in states {
            circuits.put(circuit);
        }
        circuits
    }

    fn put(&mut self, circuit: CircuitState) {
        let of_tenant = self.by_tenant.entry(circuit.tenant.clone()).or_default();
        let edges: Vec<u64> = circuit.edges.iter().map(|edge| edge.edge_id).collect();
        if let Some(before) = of_tenant.insert(circuit.name.clone(), circuit) {
            self.close(&before);
        }
        self.open_edges.extend(edges);
    }

    /// Closes the circuit's edges, so that their further outputs are rejected.
    fn close(&mut self, circuit: &CircuitState) {
        for edge in &circuit.edges {
            self.open_edges.remove(&edge.edge_id);
        }
    }

    fn iter(&self) -> impl Iterator<Item = &CircuitState> {
        self.by_tenant.values().flat_map(BTreeMap::values)
    }

    /// States, next circuit, next edge; the numbers are 0 before the first circuit.
    pub(super) fn encode(&self) -> (Vec<CircuitState>, u64, u64) {
        let number = |next: u64| if next > 1 { next } else { 0 };
        (self.iter().cloned().collect(), number(self.next_circuit), number(self.next_edge))
    }
}

/// The current revision.
pub fn current(circuit: &CircuitState) -> &CircuitRevision {
    circuit.revisions.last().expect("a circuit always has a revision")
}

/// The topic that receives the events on which an expression of the circuit fails.
pub fn failed_topic(circuit: &str) -> String {
    format!("{circuit}.failed")
}

/// Whether the broker evaluates the edge itself. Other edges are run by an operator's workers.
pub fn is_broker_edge(edge: &EdgeSpec) -> bool {
    edge.operator.is_empty()
}

fn about(edge: &EdgeSpec, field: &str, problem: impl std::fmt::Display) -> Error {
    invalid(&format!("edges.{}.{field}", edge.name), format!("edge {:?}: {problem}", edge.name))
}

impl MetadataState {
    /// The circuits of `tenant`, by name.
    pub fn circuits_of(&self, tenant: &str) -> impl Iterator<Item = &CircuitState> {
        self.circuits.by_tenant.get(tenant).into_iter().flat_map(BTreeMap::values)
    }

    /// All circuits.
    pub fn circuits(&self) -> impl Iterator<Item = &CircuitState> {
        self.circuits.iter()
    }

    /// # Errors
    /// TARGET_NOT_FOUND.
    pub fn circuit(&self, tenant: &str, name: &str) -> Result<&CircuitState, Error> {
        let known = self.circuits.by_tenant.get(tenant).and_then(|circuits| circuits.get(name));
        known.ok_or_else(|| not_found("circuit", name))
    }

    /// Every edge below this id has existed.
    pub fn next_edge(&self) -> u64 {
        self.circuits.next_edge
    }

    /// Whether an edge may still write.
    ///
    /// # Errors
    /// OVERLOADED: this node has not heard of it yet.
    pub fn is_edge_open(&self, edge: u64) -> Result<bool, Error> {
        if edge >= self.circuits.next_edge {
            let message = "this node does not know the circuit yet; retry shortly";
            return Err(error(ErrorKind::Overloaded, message).retry_after(RETRY_AFTER_MS));
        }
        Ok(self.circuits.open_edges.contains(&edge))
    }

    /// The circuit that needs the topic `name`.
    pub(super) fn circuit_using_topic(&self, tenant: &str, name: &str) -> Option<&CircuitState> {
        self.circuits_of(tenant).find(|circuit| {
            failed_topic(&circuit.name) == name
                || current(circuit).edges.iter().any(|edge| edge.from == name || edge.to == name)
        })
    }

    /// Rejects an edge between compacted topics that cannot compute a tombstone's key, and so would lose every deletion.
    pub fn check_edge_deletions(&self, tenant: &str, edge: &EdgeSpec) -> Result<(), Error> {
        let is_compacted = |name: &str| self.topic(tenant, name).is_some_and(|topic| topic.config.compaction.is_some());
        if !is_compacted(&edge.from) || !is_compacted(&edge.to) || edge.key.is_empty() {
            return Ok(());
        }
        let [key, when] = [&edge.key, &edge.when].map(|text| Expression::compile(text, ResultType::Any).ok());
        if !key.iter().any(Expression::uses_payload) || key.iter().chain(&when).any(Expression::uses_tombstone) {
            return Ok(());
        }
        let problem = format!(
            "edge {:?} computes its key from the payload, which a tombstone lacks, so deleted keys would stay in the \
             compacted topic {:?}; use `event.key`, or accept that with `when: \"!event.tombstone\"`",
            edge.name, edge.to
        );
        Err(invalid(&format!("edges.{}.key", edge.name), problem))
    }

    /// Rejects an edge that copies every event of a topic with large records to a topic that cannot take them.
    pub fn check_edge_sizes(&self, tenant: &str, edge: &EdgeSpec) -> Result<(), Error> {
        let limit = |name: &str| self.topic(tenant, name).map(|topic| RecordLimit::of(topic.config.message_size_max));
        let Some((from, to)) = limit(&edge.from).zip(limit(&edge.to)) else { return Ok(()) };
        if from <= to.max(RecordLimit::DEFAULT) || !edge.when.is_empty() || !edge.map.is_empty() {
            return Ok(());
        }
        let size = to.payload_size();
        let problem = format!(
            "{:?} takes payloads of {} bytes, but {:?} only of {size}; raise --max-message-size of an events topic, \
             shorten them with `map`, or skip them with `when: \"size(event.payload) <= {size}\"`",
            edge.from,
            from.payload_size(),
            edge.to
        );
        Err(about(edge, "to", problem))
    }

    /// Makes the edges into `target` record a new definition, because their outputs depend on its size limit.
    pub(super) fn count_limit_change(&mut self, target: &Topic) {
        let Some(circuits) = self.circuits.by_tenant.get_mut(&target.config.tenant) else { return };
        for edge in circuits.values_mut().flat_map(|circuit| &mut circuit.edges) {
            edge.limit_changes += u64::from(edge.to_topic == target.id);
        }
    }

    /// Rejects a compacted topic as the destination of `records`, which may lack keys and must all be kept.
    pub(super) fn check_uncompacted(&self, tenant: &str, name: &str, field: &str, records: &str) -> Result<(), Error> {
        if self.topic(tenant, name).is_some_and(|topic| topic.config.compaction.is_some()) {
            let advice = "re-create it without compaction";
            return Err(invalid(field, format!("topic {name:?} would receive {records}, but is compacted; {advice}")));
        }
        Ok(())
    }

    /// Validates a circuit as if it were applied after the `earlier` ones.
    ///
    /// # Errors
    /// The errors that applying it would return.
    pub fn check_circuit(
        &self,
        earlier: impl IntoIterator<Item = wire::ApplyCircuitCommand>,
        command: &wire::ApplyCircuitCommand,
    ) -> Result<(), Error> {
        let mut state = self.clone();
        for before in earlier {
            // Clear the field name, which would be taken to refer to the wrong circuit.
            state.apply_circuit(before).map_err(|error| error.about(""))?;
        }
        state.within_quotas(|state| state.apply_circuit(command.clone()))
    }

    pub(super) fn apply_circuit(&mut self, command: wire::ApplyCircuitCommand) -> Result<(), Error> {
        self.require_feature(Feature::Circuits)?;
        let wire::ApplyCircuitCommand {
            tenant,
            name,
            edges,
            expected_revision,
            time_ms,
            rollback_to,
            request_id,
            start_paused,
        } = command;
        if !start_paused.is_empty() {
            self.require_feature(Feature::PausedEdges)?;
        }
        if edges.iter().any(|edge| edge.job.is_some()) {
            self.require_feature(Feature::EdgeOptions)?;
        }
        let named = |problem: arqon_proto::NameError| invalid("name", problem);
        check_tenant("name", &name).map_err(named)?;
        check_topic(&failed_topic(&name)).map_err(named)?;
        let known = self.circuit(&tenant, &name).ok().cloned();
        let known_revision = known.as_ref().map_or(0, |known| current(known).revision);
        if let Some(known) = &known
            && !request_id.is_empty()
            && current(known).request_id == request_id
        {
            return Ok(());
        }
        if expected_revision.is_some_and(|expected| expected != known_revision) {
            let message = match known_revision {
                0 => format!("circuit {name:?} does not exist"),
                _ => format!("circuit {name:?} is now at revision {known_revision}, not the expected one"),
            };
            return Err(error(ErrorKind::AlreadyExists, message).about("expected_revision"));
        }
        self.check_edges(&tenant, &name, &edges)?;
        let failed = failed_topic(&name);
        match self.topic(&tenant, &failed) {
            Some(topic) if topic.config.class != TopicClass::Events.name() => {
                let problem = format!(
                    "topic {failed:?} would receive the circuit's failed events, but has class {} instead of events",
                    topic.config.class
                );
                return Err(invalid("name", problem));
            }
            Some(_) => self.check_uncompacted(&tenant, &failed, "name", "the circuit's failed events")?,
            None => {
                let config = wire::TopicConfig {
                    tenant: tenant.clone(),
                    name: failed,
                    partitions: 1,
                    retention_ms: FAILED_RETENTION_MS,
                    retention_bytes: FAILED_RETENTION_SIZE,
                    ..Default::default()
                };
                let config = self.complete(config)?;
                self.place(config, &request_id);
            }
        }
        let revision = known_revision + 1;
        let derived = edges.iter().filter(|edge| is_broker_edge(edge));
        let first_new_edge = self.circuits.next_edge;
        let mut derived: Vec<_> =
            derived.map(|edge| self.existing_or_new_edge(&tenant, known.as_ref(), &edges, edge, revision)).collect();
        for edge in derived.iter_mut().filter(|edge| edge.edge_id >= first_new_edge) {
            edge.paused |= start_paused.contains(&edge.name);
        }
        let circuit_id = known.as_ref().map_or(self.circuits.next_circuit, |known| known.circuit_id);
        self.circuits.next_circuit = self.circuits.next_circuit.max(circuit_id + 1);
        self.record_removal(known.as_ref(), &edges, &derived);
        let mut revisions = known.map_or_else(Vec::new, |known| known.revisions);
        revisions.push(CircuitRevision { revision, time_ms, edges, rollback_to, request_id });
        let surplus = revisions.len().saturating_sub(REVISION_COUNT_MAX);
        revisions.drain(..surplus);
        self.circuits.put(CircuitState { circuit_id, tenant, name, revisions, edges: derived });
        Ok(())
    }

    /// The existing edge if it continues in this revision, or else a new one.
    fn existing_or_new_edge(
        &mut self,
        tenant: &str,
        known: Option<&CircuitState>,
        specs: &[EdgeSpec],
        spec: &EdgeSpec,
        revision: u64,
    ) -> CircuitEdge {
        let number = |name: &str| self.topic(tenant, name).map_or(0, |topic| topic.id);
        let from_topic = number(&spec.from);
        let to_topic = number(&spec.to);
        let before = known.map_or(&[][..], |known| &current(known).edges);
        let renamed = self.renamed_edge(spec, before, specs);
        let old_name = &renamed.unwrap_or(spec).name;
        let old = known.and_then(|known| known.edges.iter().find(|edge| edge.name == *old_name));
        let starts_over = renamed.is_some() && spec.earliest;
        if let Some(edge) = old.filter(|old| (old.from_topic, old.to_topic) == (from_topic, to_topic) && !starts_over) {
            let revision = if before.contains(spec) { edge.revision } else { revision };
            return CircuitEdge { revision, name: spec.name.clone(), ..edge.clone() };
        }
        let first_partition_count = self.topic(tenant, &spec.from).map_or(0, |topic| topic.partitions.len() as u32);
        let edge_id = self.circuits.next_edge;
        self.circuits.next_edge += 1;
        let name = spec.name.clone();
        let stays_paused = self.format() >= Feature::EdgeRenames.format() && old.is_some_and(|old| old.paused);
        let paused = stays_paused || self.restored_topic_of(tenant, spec).is_some();
        CircuitEdge {
            edge_id,
            name,
            from_topic,
            to_topic,
            revision,
            first_partition_count,
            paused,
            ..Default::default()
        }
    }

    /// As [`EdgeSpec::renamed_from`], if the cluster's format knows renames.
    pub fn renamed_edge<'a>(
        &self,
        edge: &EdgeSpec,
        before: &'a [EdgeSpec],
        after: &[EdgeSpec],
    ) -> Option<&'a EdgeSpec> {
        edge.renamed_from(before, after).filter(|_| self.format() >= Feature::EdgeRenames.format())
    }

    /// The restored topic, if any, because of which `edge` would be created paused.
    pub fn restored_topic_of<'a>(&self, tenant: &str, edge: &'a EdgeSpec) -> Option<&'a str> {
        [&*edge.from, &*edge.to].into_iter().find(|name| self.topic(tenant, name).is_some_and(|it| it.restore_hold))
    }

    fn check_edges(&self, tenant: &str, circuit: &str, edges: &[EdgeSpec]) -> Result<(), Error> {
        if edges.is_empty() {
            return Err(invalid("edges", "a circuit needs at least one edge"));
        }
        let others = self.circuits().filter(|other| (&*other.tenant, &*other.name) != (tenant, circuit));
        let total = edges.len() + others.map(|other| other.edges.len()).sum::<usize>();
        if edges.len() > EDGE_COUNT_MAX || total > EDGE_TOTAL_MAX {
            let problem = match edges.len() {
                count if count > EDGE_COUNT_MAX => {
                    format!("the circuit has {count} edges, the limit is {EDGE_COUNT_MAX}")
                }
                _ => format!("all circuits together would have {total} edges, the limit is {EDGE_TOTAL_MAX}"),
            };
            return Err(invalid("edges", problem));
        }
        let mut names = BTreeSet::new();
        for edge in edges {
            check_tenant("name", &edge.name).map_err(|problem| about(edge, "name", problem))?;
            if !names.insert(&edge.name) {
                return Err(about(edge, "name", "another edge of the circuit has the same name"));
            }
            self.check_edge(tenant, edge)?;
        }
        self.check_cycles(tenant, circuit, edges)
    }

    fn check_edge(&self, tenant: &str, edge: &EdgeSpec) -> Result<(), Error> {
        let topic = |field: &str, name: &str| {
            let missing = || match name {
                "" => format!("{field:?} must name a topic"),
                name => format!("topic {name:?} does not exist; create it with `arqon topic create {name}`"),
            };
            self.topic(tenant, name).ok_or_else(|| about(edge, field, missing()))
        };
        let from = topic("from", &edge.from)?;
        let to = topic("to", &edge.to)?;
        if !is_broker_edge(edge) {
            let is_served = from.config.class == TopicClass::Jobs.name() && from.config.results_topic == edge.to;
            let problem = format!(
                "an operator edge must lead from a jobs topic to its results topic, but {:?} is not the results \
                 topic of {:?}",
                edge.to, edge.from
            );
            return if is_served { Ok(()) } else { Err(about(edge, "to", problem)) };
        }
        check_schema(&edge.schema).map_err(|problem| about(edge, "schema", problem))?;
        if edge.schema.len() > arqon_proto::limits::NAME_SIZE_MAX {
            // Older nodes reject it.
            self.require_feature(Feature::EdgeOptions)?;
        }
        if ![TopicClass::Events, TopicClass::Streams, TopicClass::Jobs]
            .iter()
            .any(|class| class.name() == to.config.class)
        {
            let problem = format!(
                "topic {:?} has class {} and only accepts the outcomes of jobs; the target must be an events, \
                 streams or jobs topic",
                edge.to, to.config.class
            );
            return Err(about(edge, "to", problem));
        }
        let reads_results = from.config.class == TopicClass::Results.name();
        match edge.results.as_str() {
            "" => Ok(()),
            "good" | "failed" | "all" if reads_results => Ok(()),
            "good" | "failed" | "all" => Err(about(
                edge,
                "results",
                format!(
                    "`results` only applies to a results topic, but {:?} has class {}",
                    edge.from, from.config.class
                ),
            )),
            other => Err(about(edge, "results", format!("{other:?} is not valid; use good, failed or all"))),
        }
    }

    /// Checks for cycles across all circuits of the tenant. A jobs topic leads to its results and dead-letter topics.
    fn check_cycles(&self, tenant: &str, circuit: &str, edges: &[EdgeSpec]) -> Result<(), Error> {
        let mut graph = BTreeMap::<String, BTreeSet<String>>::new();
        let mut add = |from: &str, to: &str| graph.entry(from.to_owned()).or_default().extend([to.to_owned()]);
        for topic in self.topics_of(tenant).filter(|topic| topic.config.class == TopicClass::Jobs.name()) {
            let Topic { config, .. } = &**topic;
            add(&config.name, &config.results_topic);
            add(&config.name, &super::state::dead_topic(&config.name));
        }
        let others = self.circuits_of(tenant).filter(|other| other.name != circuit);
        let others = others.flat_map(|other| current(other).edges.iter().map(|edge| (&*other.name, edge)));
        let own = edges.iter().map(|edge| (circuit, edge));
        for (circuit, edge) in others.chain(own).filter(|(_, edge)| is_broker_edge(edge)) {
            add(&edge.from, &edge.to);
            add(&edge.from, &failed_topic(circuit));
        }
        for edge in edges.iter().filter(|edge| is_broker_edge(edge)) {
            for start in [edge.to.clone(), failed_topic(circuit)] {
                if let Some(path) = path(&graph, &start, &edge.from) {
                    let path = path.join(" -> ");
                    return Err(about(
                        edge,
                        "to",
                        format!("the circuit would contain a cycle: {} -> {path}", edge.from),
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) fn delete_circuit(&mut self, command: &wire::DeleteCircuitCommand) -> Result<(), Error> {
        let wire::DeleteCircuitCommand { tenant, name, circuit_id } = command;
        self.expected_circuit(tenant, name, *circuit_id)?;
        let Some(of_tenant) = self.circuits.by_tenant.get_mut(tenant) else { return Ok(()) };
        let removed = of_tenant.remove(name);
        if of_tenant.is_empty() {
            self.circuits.by_tenant.remove(tenant);
        }
        if let Some(removed) = removed {
            self.circuits.close(&removed);
            self.record_removal(Some(&removed), &[], &[]);
        }
        Ok(())
    }

    pub(super) fn pause_circuit(&mut self, command: &wire::PauseCircuitCommand) -> Result<(), Error> {
        let wire::PauseCircuitCommand { tenant, name, circuit_id, edge, paused } = command;
        self.change_edges((tenant, name, *circuit_id), edge, |edge| edge.paused = *paused)
    }

    pub(super) fn resume_circuit(&mut self, command: &wire::ResumeCircuitCommand) -> Result<(), Error> {
        let wire::ResumeCircuitCommand { tenant, name, circuit_id, edge, from } = command;
        if edge.is_empty() {
            removals::check_no_risk(self.expected_circuit(tenant, name, *circuit_id)?)?;
        }
        self.change_edges((tenant, name, *circuit_id), edge, |edge| {
            edge.paused = false;
            edge.resumes += 1;
            edge.resume_from = *from;
        })
    }

    fn change_edges(
        &mut self,
        (tenant, name, id): (&str, &str, u64),
        edge: &str,
        change: impl Fn(&mut CircuitEdge),
    ) -> Result<(), Error> {
        let mut circuit = self.expected_circuit(tenant, name, id)?.clone();
        let mut edges = circuit.edges.iter_mut().filter(|known| edge.is_empty() || known.name == edge).peekable();
        if edges.peek().is_none() {
            let is_declared = current(&circuit).edges.iter().any(|spec| spec.name == edge);
            let workers = || {
                invalid(
                    "edge",
                    format!("edge {edge:?} is run by operators and cannot be paused or resumed as part of the circuit"),
                )
            };
            return Err(if is_declared { workers() } else { not_found("edge", edge).about("edge") });
        }
        edges.for_each(change);
        self.circuits.put(circuit);
        Ok(())
    }

    fn expected_circuit(&self, tenant: &str, name: &str, id: u64) -> Result<&CircuitState, Error> {
        let circuit = self.circuit(tenant, name)?;
        if circuit.circuit_id != id {
            let message = format!("circuit {name:?} was deleted and re-created in the meantime");
            return Err(error(ErrorKind::NotFound, message).about(name));
        }
        Ok(circuit)
    }
}

/// A path from `start` to `end`, including both.
fn path(graph: &BTreeMap<String, BTreeSet<String>>, start: &str, end: &str) -> Option<Vec<String>> {
    let mut before = BTreeMap::from([(start, None)]);
    let mut next = vec![start];
    while let Some(at) = next.pop() {
        if at == end {
            let mut path: Vec<String> = std::iter::successors(Some(at), |at| before[at]).map(str::to_owned).collect();
            path.reverse();
            return Some(path);
        }
        for to in graph.get(at).into_iter().flatten() {
            if !before.contains_key(to.as_str()) {
                before.insert(to, Some(at));
                next.push(to);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::metadata_command::Command;
    use bytes::Bytes;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn state(topics: &[&str]) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Circuits.format() })).unwrap();
        for name in topics {
            let config = wire::TopicConfig {
                tenant: "acme".into(),
                name: (*name).into(),
                retention_ms: 1,
                ..Default::default()
            };
            let command = wire::CreateTopicCommand { config: Some(config), request_id: Bytes::new() };
            run(&mut state, Command::CreateTopic(command)).unwrap();
        }
        state
    }

    fn edge(name: &str, from: &str, to: &str) -> EdgeSpec {
        EdgeSpec { name: name.into(), from: from.into(), to: to.into(), ..Default::default() }
    }

    fn apply(state: &mut MetadataState, name: &str, edges: Vec<EdgeSpec>) -> Result<(), Error> {
        let command =
            wire::ApplyCircuitCommand { tenant: "acme".into(), name: name.into(), edges, ..Default::default() };
        run(state, Command::ApplyCircuit(command))
    }

    fn rejection(state: &mut MetadataState, name: &str, edges: Vec<EdgeSpec>) -> (String, String) {
        let before = state.clone();
        let error = apply(state, name, edges).unwrap_err();
        assert_eq!(*state, before, "a rejected circuit changes nothing");
        (error.field, error.message)
    }

    #[test]
    fn an_edge_keeps_its_id_while_its_name_and_topics_are_unchanged() {
        let mut state = state(&["a", "b", "c"]);
        let ids = |state: &MetadataState| -> Vec<(u64, u64)> {
            let circuit = state.circuit("acme", "x").unwrap();
            circuit.edges.iter().map(|edge| (edge.edge_id, edge.revision)).collect()
        };
        apply(&mut state, "x", vec![edge("one", "a", "b"), edge("two", "a", "c")]).unwrap();
        assert_eq!(ids(&state), [(1, 1), (2, 1)]);
        let changed = EdgeSpec { when: "data.ok".into(), ..edge("two", "a", "c") };
        apply(&mut state, "x", vec![edge("one", "a", "b"), changed]).unwrap();
        assert_eq!(ids(&state), [(1, 1), (2, 2)]);
        apply(&mut state, "x", vec![edge("one", "a", "c")]).unwrap();
        assert_eq!(ids(&state), [(3, 3)], "the edge has a new target");
        assert_eq!([1, 2, 3].map(|id| state.is_edge_open(id).unwrap()), [false, false, true]);
        state.is_edge_open(4).unwrap_err();
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        assert!(state.topic("acme", "x.failed").is_some());
    }

    #[test]
    fn a_renamed_edge_keeps_its_id_and_pause_from_its_format_on() {
        let format = Feature::EdgeRenames.format();
        for (format, earliest, expected) in
            [(format - 1, false, (2, false)), (format, false, (1, true)), (format, true, (2, true))]
        {
            let mut state = state(&["a", "b"]);
            run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format })).unwrap();
            apply(&mut state, "x", vec![edge("old", "a", "b")]).unwrap();
            state.change_edges(("acme", "x", 1), "", |edge| edge.paused = true).unwrap();
            apply(&mut state, "x", vec![EdgeSpec { earliest, ..edge("new", "a", "b") }]).unwrap();
            let renamed = &state.circuit("acme", "x").unwrap().edges[0];
            assert_eq!((&*renamed.name, renamed.revision), ("new", 2));
            assert_eq!((renamed.edge_id, renamed.paused), expected);
        }
    }

    #[test]
    fn invalid_circuits_are_rejected_naming_the_edge_and_field() {
        let mut state = state(&["a", "b", "w.jobs"]);
        let (field, message) = rejection(&mut state, "x", vec![edge("one", "a", "nowhere")]);
        assert_eq!(field, "edges.one.to");
        assert!(message.contains("arqon topic create nowhere"), "{message}");
        assert_eq!(
            rejection(&mut state, "x", vec![edge("one", "a", "b"), edge("one", "b", "w.jobs")]).0,
            "edges.one.name"
        );
        assert!(
            rejection(&mut state, "x", vec![edge("one", "a", "w.results")])
                .1
                .contains("only accepts the outcomes of jobs")
        );
        let results = EdgeSpec { results: "all".into(), ..edge("one", "a", "b") };
        assert_eq!(rejection(&mut state, "x", vec![results]).0, "edges.one.results");
        assert_eq!(rejection(&mut state, "x", Vec::new()).0, "edges");
        let operator = |to: &str| EdgeSpec { operator: "nvm".into(), ..edge("one", "w.jobs", to) };
        assert_eq!(rejection(&mut state, "x", vec![operator("b")]).0, "edges.one.to");
        apply(&mut state, "x", vec![operator("w.results")]).unwrap();
    }

    #[test]
    fn cycles_are_rejected() {
        let mut state = state(&["a", "b", "w.jobs"]);
        let (field, message) = rejection(&mut state, "x", vec![edge("one", "a", "a")]);
        assert_eq!((field.as_str(), message.contains("a -> a")), ("edges.one.to", true), "{message}");
        apply(&mut state, "x", vec![edge("in", "a", "w.jobs")]).unwrap();
        apply(&mut state, "y", vec![edge("out", "w.results", "b")]).unwrap();
        let (_, message) = rejection(&mut state, "z", vec![edge("back", "b", "a")]);
        assert!(message.contains("b -> a -> w.jobs -> w.results -> b"), "{message}");
        // The topic for failed events can be part of a cycle too.
        assert!(rejection(&mut state, "z", vec![edge("again", "x.failed", "a")]).1.contains("cycle"));
    }

    #[test]
    fn topics_used_by_a_circuit_cannot_be_deleted() {
        let mut state = state(&["a", "b"]);
        apply(&mut state, "x", vec![edge("one", "a", "b")]).unwrap();
        let delete = |state: &mut MetadataState, name: &str| {
            let command = wire::DeleteTopicCommand { tenant: "acme".into(), name: name.into(), topic_id: 0, group: 0 };
            run(state, Command::DeleteTopic(command))
        };
        assert!(delete(&mut state, "b").unwrap_err().message.contains("circuit"));
        let command = |circuit_id| wire::DeleteCircuitCommand { tenant: "acme".into(), name: "x".into(), circuit_id };
        run(&mut state, Command::DeleteCircuit(command(7))).unwrap_err();
        run(&mut state, Command::DeleteCircuit(command(1))).unwrap();
        delete(&mut state, "b").unwrap();
        assert!(!state.is_edge_open(1).unwrap());
    }
}
