//! `arqon circuit pause`.

use arqon_proto::wire;

use super::{circuit_document, edges_before};
use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Arguments of `arqon circuit pause`.
#[derive(Clone, Debug, clap::Args)]
pub struct PauseArgs {
    /// Name of the circuit
    circuit: String,
    /// Name of an edge [default: all]
    edge: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Pauses a circuit, or one of its edges.
///
/// # Errors
/// There is no such circuit or edge, or the control plane is unreachable or rejects the request.
pub async fn pause(args: PauseArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let edge = args.edge.unwrap_or_default();
    let is_changed = edges_before(&mut control, &args.circuit, &edge).await?.iter().any(|edge| !edge.paused);
    let request = control.request(wire::PauseCircuitRequest { name: args.circuit, edge });
    let circuit = control.client().pause_circuit(request).await?.into_inner().circuit.unwrap_or_default();
    if args.json {
        let mut document = circuit_document(&circuit);
        document["changed"] = is_changed.into();
        return output::json(&document);
    }
    if !is_changed {
        return output::line(format_args!(
            "{}: nothing changed, already paused {}",
            circuit.name,
            circuit.paused.join(", ")
        ));
    }
    output::line(format_args!("{}: paused {}", circuit.name, circuit.paused.join(", ")))
}
