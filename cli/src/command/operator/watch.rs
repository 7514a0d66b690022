//! `arqon operator watch`: a tenant's view of `system.control.operators`, whose log mixes all tenants.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use arqon_proto::limits::OPERATOR_EXPIRY_MS;
use arqon_proto::wire::{self, ListOperatorsResponse, OperatorStatus, OperatorStop};
use serde_json::{Value, json};
use tonic::Code;

use super::list::{operator_document, stop_document};
use crate::connect::ConnectControl;
use crate::time::{format_time, millis};
use crate::{Failure, output};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `arqon operator watch`.
#[derive(Clone, Debug, clap::Args)]
pub struct WatchArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per change
    #[arg(long)]
    json: bool,
}

struct Change {
    event: &'static str,
    text: String,
    document: Value,
}

impl Change {
    fn of_operator(event: &'static str, operator: &OperatorStatus) -> Self {
        let wire::OperatorRegistration { operator_id, operator_type, version, instance, .. } =
            operator.registration.clone().unwrap_or_default();
        let name = if instance.is_empty() { operator_id } else { instance };
        let text = format!("{name} ({operator_type}@{})", version.escape_debug());
        Self { event, text, document: json!({ "operator": operator_document(operator) }) }
    }

    fn of_stop(event: &'static str, stop: &OperatorStop) -> Self {
        let text = super::stop::subject(&stop.operator_type).to_owned();
        Self { event, text, document: json!({ "stop": stop_document(stop) }) }
    }

    fn print(mut self, is_json: bool) -> Result<(), Failure> {
        let time_ms = UNIX_EPOCH.elapsed().map_or(0, millis);
        if !is_json {
            return output::line(format_args!("{}  {:<10}  {}", format_time(time_ms), self.event, self.text));
        }
        self.document["event"] = self.event.into();
        self.document["time_ms"] = time_ms.into();
        output::json(&self.document)
    }
}

/// Prints changes until it is interrupted.
///
/// # Errors
/// The control plane is unreachable at the start, or rejects the token.
pub async fn watch(args: WatchArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let mut known = ListOperatorsResponse::default();
    let mut was_current = true;
    let mut settles_at = Instant::now();
    loop {
        let request = control.request(wire::ListOperatorsRequest {});
        let listed = match control.client().list_operators(request).await {
            Ok(response) if arqon_admin::is_stale(&response) => Err(arqon_admin::STALE_WARNING.to_owned()),
            Ok(response) => Ok(response.into_inner()),
            Err(status) if status.code() == Code::PermissionDenied => return Err(status.into()),
            Err(status) => {
                if status.code() == Code::Unauthenticated {
                    // A token file may have been renewed.
                    control = args.connect.control().await?;
                }
                Err(status.message().to_owned())
            }
        };
        if std::mem::replace(&mut was_current, listed.is_ok()) != listed.is_ok() {
            let (event, text) = match &listed {
                Ok(_) => ("current", "the cluster responds again".to_owned()),
                Err(problem) => (output::UNKNOWN, problem.clone()),
            };
            Change { event, document: json!({ "message": text }), text }.print(args.json)?;
        }
        if let Ok(mut listed) = listed {
            if Instant::now() < settles_at {
                keep_live(&known, &mut listed);
            }
            changes(&known, &listed).into_iter().try_for_each(|change| change.print(args.json))?;
            known = listed;
        } else {
            settles_at = Instant::now() + Duration::from_millis(OPERATOR_EXPIRY_MS);
        }
        if let Ok(closed) = tokio::time::timeout(POLL_INTERVAL, output::wait_closed()).await {
            return Err(closed);
        }
    }
}

fn key(operator: &OperatorStatus) -> Option<(&str, &str)> {
    operator.registration.as_ref().map(|it| (&*it.operator_id, &*it.instance))
}

/// Just after an outage of the cluster, a missing heartbeat says nothing about its operator.
fn keep_live(known: &ListOperatorsResponse, listed: &mut ListOperatorsResponse) {
    let live: BTreeMap<_, _> = known.operators.iter().filter(|it| it.live).map(|it| (key(it), it)).collect();
    listed.operators.retain(|operator| !live.contains_key(&key(operator)));
    listed.operators.extend(live.into_values().cloned());
}

fn changes(before: &ListOperatorsResponse, after: &ListOperatorsResponse) -> Vec<Change> {
    let mut earlier: BTreeMap<_, _> = before.operators.iter().map(|operator| (key(operator), operator)).collect();
    let mut changes = Vec::new();
    for operator in &after.operators {
        let same = earlier.remove(&key(operator)).filter(|known| known.registration == operator.registration);
        if same.is_none() {
            changes.push(Change::of_operator("registered", operator));
        }
        if same.is_none_or(|known| known.live) != operator.live {
            changes.push(Change::of_operator(if operator.live { "live" } else { "gone" }, operator));
        }
    }
    for replaced in earlier.into_values().filter(|operator| operator.live) {
        changes.push(Change::of_operator("gone", &OperatorStatus { live: false, ..replaced.clone() }));
    }
    let is_new = |stop: &&OperatorStop| before.stops.iter().all(|known| known.id != stop.id);
    changes.extend(after.stops.iter().filter(is_new).map(|stop| Change::of_stop("stopped", stop)));
    let is_lifted = |known: &&OperatorStop| after.stops.iter().all(|stop| stop.operator_type != known.operator_type);
    changes.extend(before.stops.iter().filter(is_lifted).map(|stop| Change::of_stop("resumed", stop)));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_an_instance_is_reported_once() {
        let list = |instance: &str, live| {
            let registration = Some(wire::OperatorRegistration { instance: instance.into(), ..Default::default() });
            let operators = vec![OperatorStatus { registration, live, ..Default::default() }];
            ListOperatorsResponse { operators, stops: Vec::new() }
        };
        let events = |before, after| Vec::from_iter(changes(&before, &after).into_iter().map(|change| change.event));
        assert_eq!(events(list("a", true), list("a", true)), [""; 0]);
        assert_eq!(events(list("a", true), list("a", false)), ["gone"]);
        assert_eq!(events(list("a", false), list("a", true)), ["live"]);
        assert_eq!(events(list("a", false), list("b", true)), ["registered"]);
        assert_eq!(events(list("a", true), list("b", false)), ["registered", "gone", "gone"]);
        let mut after_outage = list("a", false);
        keep_live(&list("a", true), &mut after_outage);
        assert_eq!(events(list("a", true), after_outage), [""; 0]);
    }
}
