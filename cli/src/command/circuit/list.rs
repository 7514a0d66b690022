//! `arqon circuit list`.

use arqon_admin::circuit::list_document;
use arqon_proto::wire;

use super::time;
use crate::connect::{ConnectControl, warn_if_stale};
use crate::{Failure, output};

/// Arguments of `arqon circuit list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the circuits of the token's tenant.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::ListCircuitsRequest {});
    let response = control.client().list_circuits(request).await?;
    let is_stale = warn_if_stale(&response);
    let circuits = response.into_inner().circuits;
    if args.json {
        return output::json(&list_document(&circuits, is_stale));
    }
    let row = |circuit: &wire::Circuit| {
        vec![
            circuit.name.clone(),
            circuit.revision.to_string(),
            time(circuit.time_ms),
            circuit.edges.len().to_string(),
            match circuit.paused.as_slice() {
                _ if is_stale => output::UNKNOWN.to_owned(),
                [] => "-".to_owned(),
                paused => paused.join(", "),
            },
        ]
    };
    let rows: Vec<Vec<String>> = circuits.iter().map(row).collect();
    output::table(&["CIRCUIT", "REVISION", "CHANGED", "EDGES", "PAUSED"], &rows)
}
