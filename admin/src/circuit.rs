//! Circuits: their manifests, changes to them, and their JSON form.

pub(crate) mod backlog;
mod files;
pub(crate) mod manifest;
pub(crate) mod plan;
mod refire;
pub(crate) mod source;

use std::sync::LazyLock;

use arqon_proto::wire;
use serde_json::{Map, Value, json};

pub use self::files::Files;
pub use self::plan::{Change, Plan, changes};
pub use self::refire::Refire;
pub use self::source::Source;
use crate::{Control, Error};

/// The fields of an edge under their manifest names. Omitted fields are empty.
pub fn fields(edge: &wire::EdgeSpec) -> Vec<(&'static str, &str)> {
    static NO_OPTIONS: LazyLock<wire::EdgeJobOptions> = LazyLock::new(Default::default);
    let job = edge.job.as_ref().unwrap_or(&NO_OPTIONS);
    let own: [(_, &str); 10] = [
        ("from", &edge.from),
        ("to", &edge.to),
        ("operator", &edge.operator),
        ("when", &edge.when),
        ("map", &edge.map),
        ("key", &edge.key),
        ("schema", &edge.schema),
        ("results", &edge.results),
        ("start", if edge.earliest { "earliest" } else { "" }),
        ("job_options", &job.others),
    ];
    own.into_iter().chain(job.fields().map(|(field, _, text)| (field, text))).collect()
}

/// The fields of an edge that are set, as JSON.
pub fn edge_document(edge: &wire::EdgeSpec) -> Value {
    let given = fields(edge).into_iter().filter(|(_, value)| !value.is_empty());
    let name = std::iter::once(("name", &*edge.name));
    Value::Object(name.chain(given).map(|(field, value)| (field.to_owned(), json!(value))).collect::<Map<_, _>>())
}

/// A circuit, and the status of each of its edges.
///
/// # Errors
/// It does not exist, or the control plane is unreachable or rejects the request.
pub async fn describe(control: &mut Control, name: &str) -> Result<(wire::Circuit, Vec<wire::EdgeStatus>), Error> {
    let request = control.request(wire::DescribeCircuitRequest { name: name.to_owned() });
    let status = control.client().describe_circuit(request).await?.into_inner();
    Ok((status.circuit.unwrap_or_default(), status.edges))
}

/// Pauses an edge, or all if `edge` is empty. Returns the circuit, and whether it changed.
///
/// # Errors
/// It does not exist, or the control plane is unreachable or rejects the request.
pub async fn pause(control: &mut Control, name: String, edge: String) -> Result<(wire::Circuit, bool), Error> {
    let is_changed = edges_before(control, &name, &edge).await?.iter().any(|(_, edge)| !edge.paused);
    let request = control.request(wire::PauseCircuitRequest { name, edge });
    let circuit = control.client().pause_circuit(request).await?.into_inner().circuit.unwrap_or_default();
    Ok((circuit, is_changed))
}

/// The outcome of [`resume`].
#[derive(Debug)]
pub struct Resumed {
    pub circuit: wire::Circuit,
    pub is_changed: bool,
    /// If not, `from` had no effect.
    pub may_have_stopped: bool,
}

/// Resumes an edge, or all if `edge` is empty. Stopped edges restart at `from`.
///
/// # Errors
/// It does not exist, or the control plane is unreachable or rejects the request.
pub async fn resume(
    control: &mut Control,
    name: String,
    edge: String,
    from: wire::EdgeStart,
    refire: Refire<'_>,
) -> Result<Resumed, Error> {
    let before = edges_before(control, &name, &edge).await?;
    refire.check_resume(control, &name, &edge, from).await?;
    // An edge may have stopped in a partition whose leader does not respond.
    let may_have_stopped = before.iter().any(|(_, edge)| edge.stopped || !edge.silent.is_empty());
    let is_changed = may_have_stopped || before.iter().any(|(_, edge)| edge.paused);
    let request = control.request(wire::ResumeCircuitRequest { name, edge, from: from.into() });
    let circuit = control.client().resume_circuit(request).await?.into_inner().circuit.unwrap_or_default();
    Ok(Resumed { circuit, is_changed, may_have_stopped })
}

/// The status of the edges that `pause` or `resume` is about to change: the named one, or all that the Spine runs.
async fn edges_before(
    control: &mut Control,
    circuit: &str,
    edge: &str,
) -> Result<Vec<(wire::EdgeSpec, wire::EdgeStatus)>, Error> {
    let (circuit, edges) = describe(control, circuit).await?;
    let edges = circuit.edges.into_iter().zip(edges);
    let named = edges.filter(|(spec, _)| spec.operator.is_empty() && (edge.is_empty() || spec.name == edge));
    Ok(named.collect())
}

/// A circuit as JSON.
pub fn circuit_document(circuit: &wire::Circuit) -> Value {
    json!({
        "circuit": circuit.name,
        "revision": circuit.revision,
        "time_ms": circuit.time_ms,
        "edges": circuit.edges.iter().map(edge_document).collect::<Vec<_>>(),
        "paused": circuit.paused,
    })
}

/// A listing as JSON.
pub fn list_document(circuits: &[wire::Circuit], is_stale: bool) -> Value {
    json!({ "circuits": circuits.iter().map(circuit_document).collect::<Vec<_>>(), "stale": is_stale })
}

/// A circuit with the state of its edges, as JSON.
pub fn status_document(circuit: &wire::Circuit, edges: &[wire::EdgeStatus]) -> Value {
    let mut document = circuit_document(circuit);
    document["edges"] = circuit.edges.iter().zip(edges).map(|(spec, edge)| edge_status_document(spec, edge)).collect();
    document
}

/// The state of an edge in one word.
pub fn state(edge: &wire::EdgeStatus) -> &'static str {
    match edge.problems.is_empty() && edge.silent_targets.is_empty() {
        _ if edge.stopped => "stopped",
        _ if edge.paused => "paused",
        _ if !edge.silent.is_empty() => "unknown",
        true => "running",
        false => "blocked",
    }
}

/// An edge with its state, as JSON.
pub fn edge_status_document(spec: &wire::EdgeSpec, edge: &wire::EdgeStatus) -> Value {
    let mut document = edge_document(spec);
    document["problems"] = json!(edge.problems);
    if !spec.operator.is_empty() {
        let operator = |operator: &wire::OperatorStatus| {
            let known = operator.registration.clone().unwrap_or_default();
            json!({ "operator_id": known.operator_id, "version": known.version, "live": operator.live })
        };
        document["operators"] = edge.operators.iter().map(operator).collect();
        return document;
    }
    document["paused"] = json!(edge.paused);
    document["stopped"] = json!(edge.stopped);
    document["lag"] = json!(edge.lag);
    document["per_second"] = json!(edge.per_second);
    document["derived"] = json!(edge.derived);
    document["passed"] = json!(edge.passed);
    document["failed"] = json!(edge.failed);
    document["partitions_without_answer"] = json!(edge.silent);
    document["target_partitions_without_answer"] = json!(edge.silent_targets);
    document["state"] = json!(state(edge));
    document
}
