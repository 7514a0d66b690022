//! `arqon circuit`: manages circuits (declarative pipelines), and shows their progress and revisions.

mod apply;
mod delete;
mod describe;
mod graph;
mod history;
mod list;
pub(super) mod manifest;
mod pause;
pub(super) mod plan;
mod resume;
mod rollback;
pub(super) mod source;

use arqon_proto::wire;
use serde_json::{Map, Value, json};

use self::apply::ApplyArgs;
use self::delete::DeleteArgs;
use self::describe::DescribeArgs;
use self::graph::GraphArgs;
use self::history::HistoryArgs;
use self::list::ListArgs;
use self::pause::PauseArgs;
use self::resume::ResumeArgs;
use self::rollback::RollbackArgs;
use crate::Failure;
use crate::connect::Control;
use crate::time::format_time as time;

/// Subcommands of `arqon circuit`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum CircuitCommand {
    /// Create or update circuits from a file
    #[command(
        after_help = "Examples:\n  arqon circuit apply -f audio.yaml --dry-run\n  arqon circuit apply -f audio.yaml\n\n\
        Prints the changes. All circuits are validated before any is changed. A circuit that another client\n\
        modifies concurrently is not overwritten. See docs/guides/circuits.md for the file format."
    )]
    Apply(ApplyArgs),
    /// List the circuits of the token's tenant
    #[command(after_help = "Example: arqon circuit list --json")]
    List(ListArgs),
    /// Show the progress of each edge (step) of a circuit, and what is blocking it
    #[command(after_help = "Example: arqon circuit describe audio\n\n\
        LAG is the number of source events not yet processed. DERIVED and FAILED count events since the\n\
        current partition leaders took over. All three are unknown while a source partition has no reachable\n\
        leader.")]
    Describe(DescribeArgs),
    /// Pause a circuit or edge; events that arrive meanwhile are processed after `resume`
    #[command(after_help = "Examples:\n  arqon circuit pause audio\n  arqon circuit pause audio transcribe")]
    Pause(PauseArgs),
    /// Resume paused or stopped edges
    #[command(
        after_help = "Examples:\n  arqon circuit resume audio\n  arqon circuit resume audio transcribe --from latest"
    )]
    Resume(ResumeArgs),
    /// Delete a circuit, keeping its topics and their events
    #[command(after_help = "Example: arqon circuit delete audio")]
    Delete(DeleteArgs),
    /// Show the revisions of a circuit and the changes in each
    #[command(after_help = "Example: arqon circuit history audio")]
    History(HistoryArgs),
    /// Roll a circuit back to an earlier revision
    #[command(after_help = "Example: arqon circuit rollback audio --to 3")]
    Rollback(RollbackArgs),
    /// Draw the data flow of circuits as a graph
    #[command(after_help = "Examples:\n  arqon circuit graph\n  arqon circuit graph audio --format svg > audio.svg")]
    Graph(GraphArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// A file is invalid, or the control plane is unreachable or rejects the request.
pub async fn circuit(command: CircuitCommand) -> Result<(), Failure> {
    match command {
        CircuitCommand::Apply(args) => apply::apply(args).await,
        CircuitCommand::List(args) => list::list(args).await,
        CircuitCommand::Describe(args) => describe::describe(args).await,
        CircuitCommand::Pause(args) => pause::pause(args).await,
        CircuitCommand::Resume(args) => resume::resume(args).await,
        CircuitCommand::Delete(args) => delete::delete(args).await,
        CircuitCommand::History(args) => history::history(args).await,
        CircuitCommand::Rollback(args) => rollback::rollback(args).await,
        CircuitCommand::Graph(args) => graph::graph(args).await,
    }
}

/// The fields of an edge under their manifest names. Omitted fields are empty.
pub(super) fn fields(edge: &wire::EdgeSpec) -> [(&'static str, &str); 17] {
    let job = |field: fn(&wire::EdgeJobOptions) -> &str| edge.job.as_ref().map_or("", field);
    [
        ("from", &edge.from),
        ("to", &edge.to),
        ("operator", &edge.operator),
        ("when", &edge.when),
        ("map", &edge.map),
        ("key", &edge.key),
        ("schema", &edge.schema),
        ("results", &edge.results),
        ("start", if edge.earliest { "earliest" } else { "" }),
        ("job_options", job(|job| &job.others)),
        ("order", job(|job| &job.order)),
        ("priority", job(|job| &job.priority)),
        ("delay", job(|job| &job.delay)),
        ("ttl", job(|job| &job.ttl)),
        ("job_id", job(|job| &job.id)),
        ("needs", job(|job| &job.needs)),
        ("fairness_key", job(|job| &job.fairness_key)),
    ]
}

fn edge_document(edge: &wire::EdgeSpec) -> Value {
    let given = fields(edge).into_iter().filter(|(_, value)| !value.is_empty());
    let name = std::iter::once(("name", &*edge.name));
    Value::Object(name.chain(given).map(|(field, value)| (field.to_owned(), json!(value))).collect::<Map<_, _>>())
}

/// The status of the edges that `pause` or `resume` is about to change: the named one, or all that the Spine runs.
async fn edges_before(control: &mut Control, circuit: &str, edge: &str) -> Result<Vec<wire::EdgeStatus>, Failure> {
    let request = control.request(wire::DescribeCircuitRequest { name: circuit.to_owned() });
    let status = control.client().describe_circuit(request).await?.into_inner();
    let edges = status.circuit.unwrap_or_default().edges.into_iter().zip(status.edges);
    let named = edges.filter(|(spec, _)| spec.operator.is_empty() && (edge.is_empty() || spec.name == edge));
    Ok(named.map(|(_, status)| status).collect())
}

fn circuit_document(circuit: &wire::Circuit) -> Value {
    json!({
        "circuit": circuit.name,
        "revision": circuit.revision,
        "time_ms": circuit.time_ms,
        "edges": circuit.edges.iter().map(edge_document).collect::<Vec<_>>(),
        "paused": circuit.paused,
    })
}
