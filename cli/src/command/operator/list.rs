//! `arqon operator list`.

use arqon_proto::wire;
use serde_json::{Value, json};

use crate::connect::{ConnectControl, warn_if_stale};
use crate::time::format_time;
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
    let wire::ListOperatorsResponse { operators, stops } = response.into_inner();
    if args.json {
        let operators: Vec<_> = operators.iter().map(operator_document).collect();
        let stops: Vec<_> = stops.iter().map(stop_document).collect();
        return output::json(&json!({ "operators": operators, "stops": stops, "stale": is_stale }));
    }
    let rows: Vec<Vec<String>> = operators
        .iter()
        .map(|operator| {
            let registration = operator.registration.clone().unwrap_or_default();
            let is_stopped = stops.iter().any(|stop| stop.operator_type == registration.operator_type);
            vec![
                registration.operator_id,
                registration.operator_type,
                registration.version,
                match operator.live {
                    _ if is_stale => output::UNKNOWN,
                    true if is_stopped => "stopped",
                    true => "live",
                    false => "expired",
                }
                .to_owned(),
                registration.stage,
                if registration.host.is_empty() {
                    "-".to_owned()
                } else {
                    registration.host.escape_debug().to_string()
                },
                if registration.pid == 0 { "-".to_owned() } else { registration.pid.to_string() },
                if is_stale { output::UNKNOWN.to_owned() } else { operator.running_jobs.to_string() },
                registration.supported_schemas.join(","),
            ]
        })
        .collect();
    output::table(&["OPERATOR", "TYPE", "VERSION", "STATE", "LABEL", "HOST", "PID", "RUNNING", "SCHEMAS"], &rows)?;
    for operator in operators.iter().filter(|it| !is_stale && !it.waits_for.is_empty()) {
        let wire::OperatorRegistration { operator_id, pid, .. } = operator.registration.clone().unwrap_or_default();
        output::line(format_args!("{operator_id} (process {pid}) waits for {}", operator.waits_for))?;
    }
    stops.iter().try_for_each(|wire::OperatorStop { operator_type, subject, time_ms, reason, queues, .. }| {
        let reason = if reason.is_empty() { String::new() } else { format!(": {reason:?}") };
        let held = if queues.is_empty() { String::new() } else { format!("; it holds {}", queues.join(", ")) };
        let stopped = super::stop::subject(operator_type);
        output::line(format_args!("{stopped} was stopped by {subject:?} at {}{reason}{held}", format_time(*time_ms)))
    })
}

pub(super) fn stop_document(stop: &wire::OperatorStop) -> Value {
    let wire::OperatorStop { operator_type, now, reason, subject, time_ms, queues, .. } = stop;
    json!({
        "operator_type": operator_type,
        "queues": queues,
        "now": now,
        "reason": reason,
        "subject": subject,
        "time_ms": time_ms,
    })
}

pub(super) fn operator_document(operator: &wire::OperatorStatus) -> Value {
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
        "host": Some(registration.host).filter(|host| !host.is_empty()),
        "pid": Some(registration.pid).filter(|pid| *pid > 0),
        "running_jobs": operator.running_jobs,
        "waits_for": Some(&operator.waits_for).filter(|amounts| !amounts.is_empty()),
        "live": operator.live,
        "last_heartbeat_ms": operator.last_heartbeat_ms,
    })
}
