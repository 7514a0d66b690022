//! `arqon circuit pause`.

use arqon_admin::circuit::{self, circuit_document};

use crate::connect::ConnectControl;
use crate::{Failure, change, output};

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
    let (circuit, is_changed) = circuit::pause(&mut control, args.circuit, edge).await?;
    if args.json {
        return change::json(circuit_document(&circuit), Some(is_changed));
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
