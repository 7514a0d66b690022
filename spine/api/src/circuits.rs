//! Circuit operations: apply, list, describe, pause, resume and delete.

pub(crate) mod job_options;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_expressions::{Expression, ResultType};
use arqon_proto::{Need, Session, Verb, wire};
use arqon_spine_cluster::{
    cluster::Health,
    routing::{Router, statuses::PartitionStatuses},
};
use arqon_spine_core::{
    error::{Error, invalid},
    operators::Operators,
};
use arqon_spine_metadata::{current, is_broker_edge, pending_risk};
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use wire::{CircuitState, EdgeSpec, metadata_command::Command};

use super::{Listing, authorize, listing::has_current_metadata};

/// How long a circuit change waits for the leaders of its source topics to pick it up.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
const PROPAGATION_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Serves client requests for circuits.
pub struct CircuitApi {
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
    pub(super) operators: Arc<Operators>,
    pub(super) health: Arc<Health>,
}

impl CircuitApi {
    /// Creates a circuit or a new revision of it.
    ///
    /// # Errors
    /// VALIDATION_ERROR naming the edge and field; AUTHORIZATION_DENIED; ALREADY_EXISTS if the expected revision does
    /// not match; any error from the metadata group.
    pub async fn apply(
        &self,
        session: &Session,
        request: wire::ApplyCircuitRequest,
    ) -> Result<wire::ApplyCircuitResponse, Error> {
        authorize(session, &request)?;
        self.router.metadata.refresh().await;
        self.router.require_started()?;
        let wire::ApplyCircuitRequest {
            name,
            mut edges,
            dry_run,
            expected_revision,
            rollback_to,
            earlier,
            mut start_paused,
        } = request;
        let published = self.router.metadata.published();
        let known = published.state.circuit(&session.tenant, &name).ok();
        if !dry_run && !earlier.is_empty() {
            return Err(invalid("earlier", "earlier circuits can only be given in a dry run"));
        }
        start_paused.retain(|name| known.is_none_or(|known| known.edges.iter().all(|edge| edge.name != *name)));
        if !start_paused.is_empty() {
            // An earlier version would ignore them.
            published.state.require_feature(arqon_proto::Feature::PausedEdges)?;
        }
        if rollback_to > 0 {
            let known = published.state.circuit(&session.tenant, &name)?;
            let revision = known.revisions.iter().find(|revision| revision.revision == rollback_to);
            let missing = || {
                let first = known.revisions.first().map_or(0, |first| first.revision);
                let last = current(known).revision;
                let problem = format!(
                    "circuit {name:?} has no revision {rollback_to}; the stored revisions are {first} to {last}"
                );
                invalid("rollback_to", problem)
            };
            edges = revision.ok_or_else(missing)?.edges.clone();
        }
        for circuit in &earlier {
            authorize(session, &Need::Topic(Verb::Admin, &circuit.name))?;
        }
        let class_of = |topic: &str| published.state.topic(&session.tenant, topic).map(|it| it.config.class.clone());
        EdgeSpec::complete_job_options(&name, &mut edges, class_of);
        for edge in earlier.iter().flat_map(|circuit| &circuit.edges).chain(&edges) {
            check_expressions(edge)?;
            published.state.check_edge_deletions(&session.tenant, edge)?;
            published.state.check_edge_sizes(&session.tenant, edge)?;
            job_options::check(&published.state, &session.tenant, edge)?;
            if is_broker_edge(edge) {
                authorize(session, &Need::Topic(Verb::Subscribe, &edge.from))?;
                super::access::authorize_journal(&self.router, session, &edge.from)?;
                authorize(session, &Need::Topic(Verb::Publish, &edge.to))?;
            }
        }
        #[expect(clippy::disallowed_methods, reason = "request ids must be unique")]
        let request_id = Bytes::copy_from_slice(uuid::Uuid::now_v7().as_bytes());
        let command = wire::ApplyCircuitCommand {
            tenant: session.tenant.clone(),
            name: name.clone(),
            edges,
            // Compare-and-set: the revision read above must still be current.
            expected_revision: expected_revision
                .or((rollback_to > 0).then(|| known.map_or(0, |known| current(known).revision))),
            time_ms: self.health.clock.now_ms(),
            rollback_to,
            request_id,
            start_paused,
        };
        let before = known.map(to_circuit);
        let mut warnings = self.warnings(session, &command.edges);
        warnings.extend(already_started_warnings(known, &command.edges));
        warnings.extend(restore_warnings(&published.state, known, &command));
        let dropped = |edge| job_options::warning(&published.state, &session.tenant, edge);
        warnings.extend(command.edges.iter().filter_map(dropped));
        if dry_run {
            let tenant = &session.tenant;
            let earlier = earlier.into_iter().map(|circuit| wire::ApplyCircuitCommand {
                tenant: tenant.clone(),
                name: circuit.name,
                edges: circuit.edges,
                ..Default::default()
            });
            published.state.check_circuit(earlier, &command)?;
            let revision = before.as_ref().map_or(1, |before| before.revision + 1);
            let circuit = wire::Circuit { name, revision, edges: command.edges, ..Default::default() };
            return Ok(wire::ApplyCircuitResponse { circuit: Some(circuit), before, warnings });
        }
        self.router.metadata.submit(Command::ApplyCircuit(command)).await?;
        let circuit = self.circuit(session, &name).await?;
        let late = self.wait_for_propagation(session, &name).await;
        let warnings = warnings.into_iter().chain(late).collect();
        Ok(wire::ApplyCircuitResponse { circuit: Some(circuit), before, warnings })
    }

    pub async fn list(
        &self,
        session: &Session,
        request: wire::ListCircuitsRequest,
    ) -> Result<Listing<wire::ListCircuitsResponse>, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await;
        let published = self.router.metadata.published();
        let circuits = published.state.circuits_of(&session.tenant);
        let circuits =
            circuits.filter(|circuit| Need::Inspect(&circuit.name).is_met_by(session)).map(to_circuit).collect();
        Ok(Listing { response: wire::ListCircuitsResponse { circuits }, is_current })
    }

    /// Describes a circuit, with each edge's status as reported by its source's leaders.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND.
    pub async fn describe(
        &self,
        session: &Session,
        request: wire::DescribeCircuitRequest,
    ) -> Result<Listing<wire::CircuitStatus>, Error> {
        authorize(session, &request)?;
        let (status, is_current) =
            tokio::join!(self.status(session, &request.name), has_current_metadata(&self.router));
        Ok(Listing { response: status?, is_current })
    }

    pub async fn pause(
        &self,
        session: &Session,
        request: wire::PauseCircuitRequest,
    ) -> Result<wire::CircuitChangeResponse, Error> {
        authorize(session, &request)?;
        let tenant = session.tenant.clone();
        let name = request.name.clone();
        let edge = request.edge;
        let command = |circuit_id| {
            Command::PauseCircuit(wire::PauseCircuitCommand { tenant, name, circuit_id, edge, paused: true })
        };
        self.change(session, &request.name, command).await
    }

    pub async fn resume(
        &self,
        session: &Session,
        request: wire::ResumeCircuitRequest,
    ) -> Result<wire::CircuitChangeResponse, Error> {
        authorize(session, &request)?;
        let tenant = session.tenant.clone();
        let name = request.name.clone();
        let edge = request.edge;
        let from = request.from;
        let command =
            |circuit_id| Command::ResumeCircuit(wire::ResumeCircuitCommand { tenant, name, circuit_id, edge, from });
        self.change(session, &request.name, command).await
    }

    pub async fn delete(
        &self,
        session: &Session,
        request: wire::DeleteCircuitRequest,
    ) -> Result<wire::CircuitChangeResponse, Error> {
        authorize(session, &request)?;
        let tenant = session.tenant.clone();
        let name = request.name.clone();
        let command = |circuit_id| Command::DeleteCircuit(wire::DeleteCircuitCommand { tenant, name, circuit_id });
        self.change(session, &request.name, command).await
    }

    /// Changes an existing circuit and returns its new state.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND; any error from the metadata group.
    async fn change(
        &self,
        session: &Session,
        name: &str,
        command: impl FnOnce(u64) -> Command,
    ) -> Result<wire::CircuitChangeResponse, Error> {
        self.router.metadata.refresh().await;
        let circuit_id = self.router.metadata.published().state.circuit(&session.tenant, name)?.circuit_id;
        self.router.metadata.submit(command(circuit_id)).await?;
        self.wait_for_propagation(session, name).await;
        Ok(wire::CircuitChangeResponse { circuit: self.circuit(session, name).await.ok() })
    }

    async fn status(&self, session: &Session, name: &str) -> Result<wire::CircuitStatus, Error> {
        let published = self.router.metadata.published();
        let state = published.state.circuit(&session.tenant, name)?;
        let topics = self.topic_statuses(session, state, |spec| [&spec.from, &spec.to]).await;
        let edges = current(state).edges.iter().map(|spec| {
            let known = state.edges.iter().find(|edge| edge.name == spec.name);
            match known {
                Some(edge) => wire::EdgeStatus {
                    silent_targets: topics.get(&*spec.to).map(SourceStatus::silent).unwrap_or_default(),
                    ..edge_status(topics.get(&*spec.from), spec, edge)
                },
                None => self.operator_status(session, spec),
            }
        });
        let edges = edges.collect();
        Ok(wire::CircuitStatus { circuit: Some(to_circuit(state)), edges, history: state.revisions.clone() })
    }

    /// Waits until all source leaders have the circuit's current state, so that it applies to everything published
    /// afterwards. Returns a warning for each source that times out.
    async fn wait_for_propagation(&self, session: &Session, name: &str) -> Vec<String> {
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        loop {
            let published = self.router.metadata.published();
            let Ok(circuit) = published.state.circuit(&session.tenant, name) else { return Vec::new() };
            let sources = self.topic_statuses(session, circuit, |spec| [&spec.from]).await;
            let mut late = Vec::new();
            let mut stopped = Vec::new();
            for spec in current(circuit).edges.iter().filter(|spec| is_broker_edge(spec)) {
                let wanted = circuit.edges.iter().find(|edge| edge.name == spec.name);
                let (Some(wanted), Some(source)) = (wanted, sources.get(&*spec.from)) else { continue };
                let reported = source.leaders.iter().flat_map(|leader| &leader.edges);
                let reported: Vec<_> = reported.filter(|edge| edge.edge_id == wanted.edge_id).collect();
                let known =
                    reported.iter().filter(|edge| edge.revision >= wanted.revision && edge.resumes >= wanted.resumes);
                let missing = source.partition_count as usize - known.count();
                if missing > 0 {
                    late.push(format!(
                        "edge {:?}: {missing} of the {} partitions of {:?} have not applied the change yet, and \
                         use the previous revision until they do",
                        spec.name, source.partition_count, spec.from
                    ));
                }
                if reported.iter().any(|edge| edge.stopped) {
                    stopped.push(format!("edge {:?} has stopped; run `arqon circuit resume` to restart it", spec.name));
                }
            }
            if late.is_empty() || Instant::now() >= deadline {
                late.extend(stopped);
                return late;
            }
            sleep(PROPAGATION_POLL_INTERVAL).await;
        }
    }

    /// Fetches the leaders' statuses for the `topics` of each edge.
    async fn topic_statuses<'a, const N: usize>(
        &self,
        session: &Session,
        circuit: &'a CircuitState,
        topics: fn(&EdgeSpec) -> [&String; N],
    ) -> BTreeMap<&'a str, SourceStatus> {
        let edges = current(circuit).edges.iter().filter(|spec| is_broker_edge(spec));
        let names: BTreeSet<&str> = edges.flat_map(topics).map(String::as_str).collect();
        let calls = names.into_iter().map(|name| async move {
            let topic = self.router.current_topic(&session.tenant, name).ok()?;
            let leaders = self.statuses.leader_statuses(&topic).await;
            Some((name, SourceStatus { partition_count: topic.partitions.len() as u32, leaders }))
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Warnings about edges that are valid but may behave unexpectedly.
    fn warnings(&self, session: &Session, edges: &[EdgeSpec]) -> Vec<String> {
        let alive = self.operators.list(&session.tenant);
        let is_served = |edge: &&EdgeSpec| {
            is_broker_edge(edge) || alive.iter().any(|operator| operator.live && serves(operator, edge))
        };
        let idle = edges.iter().filter(|edge| !is_served(edge));
        let line = |edge: &EdgeSpec| {
            format!(
                "edge {:?}: no operator of type {:?} is running; its jobs wait in {:?}",
                edge.name, edge.operator, edge.from
            )
        };
        idle.map(line).collect()
    }

    async fn circuit(&self, session: &Session, name: &str) -> Result<wire::Circuit, Error> {
        self.router.metadata.refresh().await;
        self.router.metadata.published().state.circuit(&session.tenant, name).map(to_circuit)
    }

    fn operator_status(&self, session: &Session, spec: &EdgeSpec) -> wire::EdgeStatus {
        let operators = self.operators.list(&session.tenant).into_iter();
        let operators = operators.filter(|operator| serves(operator, spec)).collect();
        wire::EdgeStatus {
            name: spec.name.clone(),
            operators,
            problems: self.warnings(session, std::slice::from_ref(spec)),
            ..Default::default()
        }
    }
}

/// # Errors
/// VALIDATION_ERROR naming the edge, the field and the position of an invalid expression.
fn check_expressions(edge: &EdgeSpec) -> Result<(), Error> {
    let expressions = [
        ("when", &edge.when, ResultType::Bool),
        ("map", &edge.map, ResultType::Any),
        ("key", &edge.key, ResultType::Key),
    ];
    for (field, source, wants) in expressions.into_iter().filter(|(_, source, _)| !source.is_empty()) {
        let path = format!("edges.{}.{field}", edge.name);
        if !is_broker_edge(edge) {
            return Err(invalid(
                &path,
                format!("edge {:?} is run by an operator and cannot have expressions", edge.name),
            ));
        }
        Expression::compile(source, wants)
            .map_err(|rejection| invalid(&path, format!("edge {:?}, {field}: {rejection}", edge.name)))?;
    }
    Ok(())
}

fn to_circuit(state: &CircuitState) -> wire::Circuit {
    let revision = current(state);
    wire::Circuit {
        name: state.name.clone(),
        revision: revision.revision,
        time_ms: revision.time_ms,
        edges: revision.edges.clone(),
        paused: state.edges.iter().filter(|edge| edge.paused).map(|edge| edge.name.clone()).collect(),
    }
}

/// One warning for each new edge that is created paused.
pub(crate) fn restore_warnings(
    state: &arqon_spine_metadata::MetadataState,
    before: Option<&CircuitState>,
    command: &wire::ApplyCircuitCommand,
) -> Vec<String> {
    let warning = |edge: &EdgeSpec| {
        let is_same = |old: &EdgeSpec| (&old.name, &old.from, &old.to) == (&edge.name, &edge.from, &edge.to);
        let old = before.map_or(&[][..], |known| &current(known).edges);
        let is_renamed = !edge.earliest && state.renamed_edge(edge, old, &command.edges).is_some();
        let is_new = is_broker_edge(edge) && !old.iter().any(is_same) && !is_renamed;
        let topic = state.restored_topic_of(&command.tenant, edge).filter(|_| is_new)?;
        Some(format!(
            "edge {:?} starts paused, because {topic} was restored; run `arqon circuit resume {}`",
            edge.name, command.name
        ))
    };
    command.edges.iter().filter_map(warning).collect()
}

/// One warning for each edge that is set to start at the first event but has already started.
fn already_started_warnings(before: Option<&CircuitState>, edges: &[EdgeSpec]) -> Vec<String> {
    let is_late = |edge: &&EdgeSpec| {
        let is_same =
            |before: &&EdgeSpec| (&before.name, &before.from, &before.to) == (&edge.name, &edge.from, &edge.to);
        let before = before.and_then(|known| current(known).edges.iter().find(is_same));
        edge.earliest && before.is_some_and(|before| !before.earliest)
    };
    let line = |edge: &EdgeSpec| {
        format!(
            "edge {:?} has begun and continues from its current offset: `start: earliest` only applies to new \
             edges; also rename the edge to start over",
            edge.name
        )
    };
    edges.iter().filter(is_late).map(line).collect()
}

/// Status of one of a circuit's topics, as reported by its partition leaders.
struct SourceStatus {
    partition_count: u32,
    leaders: Vec<wire::PartitionStatus>,
}

impl SourceStatus {
    /// The partitions whose leader did not respond.
    fn silent(&self) -> Vec<u32> {
        let is_silent = |partition: &u32| self.leaders.iter().all(|leader| leader.partition != *partition);
        (0..self.partition_count).filter(is_silent).collect()
    }
}

/// Whether `operator` has the type that `edge` declares.
fn serves(operator: &wire::OperatorStatus, edge: &EdgeSpec) -> bool {
    operator.registration.as_ref().is_some_and(|known| known.operator_type == edge.operator)
}

/// Aggregates an edge's status from the leaders of its source topic.
fn edge_status(source: Option<&SourceStatus>, spec: &EdgeSpec, edge: &wire::CircuitEdge) -> wire::EdgeStatus {
    let mut status = wire::EdgeStatus { name: edge.name.clone(), paused: edge.paused, ..Default::default() };
    status.problems.extend(pending_risk(edge).map(|risk| format!("needs review after a restore: {risk}")));
    let Some(source) = source else { return status };
    for partition in 0..source.partition_count {
        let reported = source.leaders.iter().find(|leader| leader.partition == partition);
        let Some(leader) = reported else {
            status.silent.push(partition);
            continue;
        };
        // The leader has not written a new edge to its log yet, so its lag is unknown.
        let Some(progress) = leader.edges.iter().find(|known| known.edge_id == edge.edge_id) else {
            status.silent.push(partition);
            continue;
        };
        status.lag += leader.committed.saturating_sub(progress.next);
        status.derived += progress.derived;
        status.passed += progress.passed;
        status.failed += progress.failed;
        status.per_second += progress.per_second;
        status.stopped |= progress.stopped;
        let located = |problem: &String| format!("{}/{partition}: {problem}", spec.from);
        status.problems.extend(progress.problems.iter().map(located));
    }
    status
}
