//! `arqon circuit delete`.

use arqon_proto::wire;
use serde_json::json;

use crate::connect::ConnectControl;
use crate::{Failure, confirm, output};

/// Arguments of `arqon circuit delete`.
#[derive(Clone, Debug, clap::Args)]
pub struct DeleteArgs {
    /// Name of the circuit
    circuit: String,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Deletes a circuit.
///
/// # Errors
/// The user did not confirm, or the control plane is unreachable or rejects the request.
pub async fn delete(args: DeleteArgs) -> Result<(), Failure> {
    if !args.yes {
        let prompt = "This deletes the circuit's revisions and offsets, and keeps its topics.\nType the name of the \
         circuit to delete it";
        let typed = confirm::ask(prompt, "--yes")?;
        if typed != args.circuit {
            let problem = format!("not confirmed: {typed:?} is not the name of the circuit; nothing was changed");
            return Err(Failure::failed(problem));
        }
    }
    let mut control = args.connect.control().await?;
    let request = control.request(wire::DeleteCircuitRequest { name: args.circuit.clone() });
    control.client().delete_circuit(request).await?;
    if args.json {
        return output::json(&json!({ "circuit": args.circuit, "deleted": true }));
    }
    output::line(format_args!("deleted {}; its topics, including {0}.failed, were kept", args.circuit))
}
