//! `arqon operator list`.

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::connect::{ConnectControl, warn_if_stale};
use crate::{Failure, output};

/// Arguments of `arqon operator list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the operators that have registered.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let request = control.request(wire::ListOperatorsRequest {});
    let response = control.client().list_operators(request).await?;
    let is_stale = warn_if_stale(&response);
    let operators = response.into_inner().operators;
    if args.json {
        return output::json(
            &json!({ "operators": operators.iter().map(operator_document).collect::<Vec<_>>(), "stale": is_stale }),
        );
    }
    let rows: Vec<Vec<String>> = operators
        .iter()
        .map(|operator| {
            let registration = operator.registration.clone().unwrap_or_default();
            vec![
                registration.operator_id,
                registration.operator_type,
                registration.version,
                match operator.live {
                    _ if is_stale => output::UNKNOWN,
                    true => "live",
                    false => "expired",
                }
                .to_owned(),
                registration.stage,
                registration.supported_schemas.join(","),
            ]
        })
        .collect();
    output::table(&["OPERATOR", "TYPE", "VERSION", "STATE", "STAGE", "SCHEMAS"], &rows)
}

fn operator_document(operator: &wire::OperatorStatus) -> Value {
    let registration = operator.registration.clone().unwrap_or_default();
    let limits = registration.resource_limits.unwrap_or_default();
    json!({
        "operator_id": registration.operator_id,
        "instance": registration.instance,
        "operator_type": registration.operator_type,
        "version": registration.version,
        "supported_schemas": registration.supported_schemas,
        "hardware_profile": registration.hardware_profile,
        "stage": registration.stage,
        "capabilities": registration.capabilities,
        "max_parallel_jobs": limits.max_parallel_jobs,
        "live": operator.live,
        "last_heartbeat_ms": operator.last_heartbeat_ms,
    })
}
