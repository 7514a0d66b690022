//! `arqon circuit history`.

use arqon_admin::circuit::{Change, changes, edge_document};
use arqon_proto::wire::{self, CircuitRevision};
use serde_json::{Value, json};

use super::time;
use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Arguments of `arqon circuit history`.
#[derive(Clone, Debug, clap::Args)]
pub struct HistoryArgs {
    /// Name of the circuit
    circuit: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the retained revisions, newest first, each with its changes.
///
/// # Errors
/// There is no such circuit, or the control plane is unreachable or rejects the request.
pub async fn history(args: HistoryArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DescribeCircuitRequest { name: args.circuit.clone() });
    let response = control.client().describe_circuit(request).await?;
    crate::connect::warn_if_stale(&response);
    let revisions = response.into_inner().history;
    if args.json {
        let all: Vec<Value> = revisions.iter().rev().map(document).collect();
        return output::json(&json!({ "circuit": args.circuit, "revisions": all }));
    }
    let predecessors = std::iter::once(None).chain(revisions.iter().map(Some));
    let pairs: Vec<_> = predecessors.zip(&revisions).collect();
    pairs.into_iter().rev().flat_map(|(before, after)| lines(before, after)).try_for_each(output::line)
}

fn lines(before: Option<&CircuitRevision>, after: &CircuitRevision) -> Vec<String> {
    let origin = match after.rollback_to {
        0 => String::new(),
        older => format!(", rollback to revision {older}"),
    };
    let title = format!("revision {}, applied {}{origin}", after.revision, time(after.time_ms));
    let changes = changes(before.map_or(&[], |before| &before.edges), &after.edges);
    let changes = changes.iter().flat_map(Change::lines).map(|line| format!("  {line}"));
    std::iter::once(title).chain(changes).collect()
}

fn document(revision: &CircuitRevision) -> Value {
    json!({
        "revision": revision.revision,
        "time_ms": revision.time_ms,
        "rollback_to": (revision.rollback_to > 0).then_some(revision.rollback_to),
        "edges": revision.edges.iter().map(edge_document).collect::<Vec<_>>(),
    })
}
