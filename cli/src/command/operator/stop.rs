//! `arqon operator stop` and `arqon operator resume`.

use std::time::Duration;

use arqon_proto::{ALL_RIGS, wire, wire::frame::Body};
use arqon_sdk::Client;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::command::queue::pulses;
use crate::connect::Connect;
use crate::{Failure, change, output};

/// A node with a quorum responds to a stop within 2 s.
const WARNING_DELAY: Duration = Duration::from_secs(3);
/// An explanation must not delay the news that a stop is unconfirmed.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `arqon operator stop`.
#[derive(Clone, Debug, clap::Args)]
pub struct StopArgs {
    #[command(flatten)]
    target: TypeArgs,
    /// Emergency stop: also interrupt pulses in progress, and wait for evidence that they have ended
    #[arg(long)]
    now: bool,
    /// Reason for the stop, shown by `arqon operator list`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// Which operators or rigs.
#[derive(Clone, Debug, clap::Args)]
pub struct TypeArgs {
    /// Worker type, as in `arqon operator list`, or an exclusive queue
    #[arg(value_name = "TYPE|QUEUE", required_unless_present = "all_rigs")]
    name: Option<String>,
    /// All exclusive queues of the tenant, including future ones
    #[arg(long, conflicts_with = "name")]
    all_rigs: bool,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// How to refer to what the stop `name` applies to.
pub(super) fn subject(name: &str) -> &str {
    if name == ALL_RIGS { "every rig" } else { name }
}

/// Why the stop of what looks like a queue does not hold it. Any name is a valid operator type, so the stop succeeds.
async fn queue_problem(client: &Client, name: &str) -> Option<&'static str> {
    match timeout(LOOK_UP_TIMEOUT, client.describe_topic(name)).await.ok()? {
        Ok(topic) if !topic.exclusive => Some("it is not exclusive; use `arqon queue pause`"),
        Err(error) if error.code() == Some(wire::ErrorCode::TargetNotFound) => Some("it does not exist"),
        _ => None,
    }
}

async fn are_all_rigs_stopped(client: &Client) -> bool {
    let request = Body::WatchStop(wire::WatchStop { operator_type: ALL_RIGS.into(), ..Default::default() }.into());
    matches!(client.request(request, Vec::new()).await, Ok((Body::StopStatus(status), _)) if status.stop.is_some())
}

fn name(gateway: &wire::Gateway) -> &str {
    if gateway.instance.is_empty() { &gateway.operator_id } else { &gateway.instance }
}

fn names(gateways: &[wire::Gateway]) -> String {
    gateways.iter().map(name).collect::<Vec<_>>().join(", ")
}

fn pulse_document(open: &wire::QueuePulse) -> Value {
    let mut document = open.pulse.as_ref().map(pulses::document).unwrap_or_default();
    document["topic"] = open.topic.as_str().into();
    document
}

fn documents(gateways: &[wire::Gateway]) -> Vec<Value> {
    gateways.iter().map(|it| json!({ "operator_id": it.operator_id, "instance": it.instance })).collect()
}

async fn send_stop(client: &Client, name: &str, now: bool, reason: &str) -> Result<wire::StopStatus, Failure> {
    let mut request = std::pin::pin!(client.stop_operator(name, now, reason));
    let response = match timeout(WARNING_DELAY, &mut request).await {
        Ok(response) => response,
        Err(_) => {
            let advice = if now { "the hardware may be on, so switch it off yourself" } else { "jobs may still start" };
            eprintln!("NO CONFIRMATION YET; {advice}; still trying");
            request.await
        }
    };
    match response {
        Err(error) if now && error.is_transient() => {
            let unchecked =
                vec![format!("no node has answered, so {name} may not be stopped at all; run this again ({error})")];
            Ok(wire::StopStatus { unchecked, ..Default::default() })
        }
        Err(error)
            if error.code() == Some(wire::ErrorCode::ValidationError)
                || error.exact_code() == Some(wire::ErrorCode::UpgradeUnfinished) =>
        {
            Err(Failure::from(error)
                .followed_by("; NOTHING WAS STOPPED; name an operator type of `arqon operator list`"))
        }
        Err(error)
            if matches!(
                error.code(),
                Some(wire::ErrorCode::AuthorizationDenied | wire::ErrorCode::UnsupportedVersion)
            ) =>
        {
            Err(Failure::from(error).followed_by("; NOTHING WAS STOPPED"))
        }
        status => Ok(status?),
    }
}

/// Stops an operator type or rigs.
///
/// # Errors
/// The stop is not stored, or there is no evidence that an emergency stop has silenced the hardware.
pub async fn stop(StopArgs { target, now, reason }: StopArgs) -> Result<(), Failure> {
    let kind = target.name.as_deref().unwrap_or(ALL_RIGS);
    let client = target.connect.lazy_client()?;
    let status = send_stop(&client, kind, now, &reason).await?;
    let wire::StopStatus { stop, confirmed, unconfirmed, confirmed_ms, not_stored, silent, open, unchecked, .. } =
        &status;
    let is_stored = stop.is_some() && not_stored.is_empty();
    let now = stop.as_ref().map_or(now, |stop| stop.now);
    let queues = stop.as_ref().map_or(&[][..], |stop| &stop.queues);
    let problem =
        if is_stored && !silent && kind.ends_with(".jobs") { queue_problem(&client, kind).await } else { None };
    if let Some(problem) = problem {
        eprintln!("arqon: warning: the queue {kind} is NOT stopped, only an operator type of that name: {problem}");
    }
    if target.json {
        output::json(&json!({
            "operator_type": kind,
            "queues": queues,
            "now": now,
            "stored": is_stored,
            "silent": silent,
            "open_pulses": open.iter().map(pulse_document).collect::<Vec<_>>(),
            "unchecked": unchecked,
            "confirmed": documents(confirmed),
            "unconfirmed": documents(unconfirmed),
            "confirmed_ms": (!confirmed.is_empty()).then_some(confirmed_ms),
        }))?;
    } else {
        if is_stored && problem.is_none() {
            let rest = if now { "" } else { "; running jobs may finish" };
            let command = wire::OperatorStop::resume_command(kind);
            output::line(format_args!("{} is stopped until `{command}`{rest}", subject(kind)))?;
        }
        if *silent {
            let names = if confirmed.is_empty() { "no pulse is open".to_owned() } else { names(confirmed) };
            output::line(format_args!("silent after {confirmed_ms} ms: {names}"))?;
        } else if now {
            doubts(kind, &status).iter().try_for_each(|doubt| output::line(format_args!("unconfirmed: {doubt}")))?;
        }
    }
    if !queues.is_empty() && !target.json {
        eprintln!("the stop holds {} for workers of every type", queues.join(", "));
    }
    if *silent || !now {
        return Ok(());
    }
    // An entry without an instance stands for a doubt that concerns no known gateway.
    let by = if unconfirmed.iter().all(|gateway| gateway.instance.is_empty()) {
        format!(": {}", doubts(kind, &status).join("; "))
    } else {
        format!(" by {}", names(unconfirmed))
    };
    let advice = open
        .first()
        .map(|open| format!(", then run `arqon queue acknowledge {} --reason TEXT`", open.topic))
        .unwrap_or_default();
    Err(Failure::failed(format!("NOT CONFIRMED{by}; check that hardware yourself{advice}")))
}

/// Why an emergency stop is unconfirmed. Never empty.
fn doubts(kind: &str, status: &wire::StopStatus) -> Vec<String> {
    let wire::StopStatus { confirmed, unconfirmed, not_stored, open, unchecked, .. } = status;
    let open = open
        .iter()
        .filter_map(|it| Some(format!("{} has an open pulse: {}", it.topic, pulses::text(it.pulse.as_ref()?))));
    let mut doubts: Vec<_> = open.chain(unchecked.iter().cloned()).collect();
    if !not_stored.is_empty() {
        doubts.push(format!("the stop is not committed yet, and holds only where it was heard ({not_stored})"));
    }
    if doubts.is_empty() {
        doubts.push(match (confirmed.is_empty(), unconfirmed.is_empty()) {
            (_, false) => format!("no confirmation from {}", names(unconfirmed)),
            (true, true) if kind == ALL_RIGS => "the tenant has no exclusive queue; check the token".to_owned(),
            (true, true) if kind.ends_with(".jobs") => format!("{kind} is no exclusive queue"),
            (true, true) => format!("no operator of type {kind} is running; check the name with `arqon operator list`"),
            (false, true) => "the node did not check the log for open pulses".to_owned(),
        });
    }
    doubts
}

/// Lifts a stop.
///
/// # Errors
/// The cluster is unreachable or rejects the request.
pub async fn resume(args: TypeArgs) -> Result<(), Failure> {
    let kind = args.name.as_deref().unwrap_or(ALL_RIGS);
    let client = args.connect.client().await?;
    let lifted = client.resume_operator(kind).await?;
    if are_all_rigs_stopped(&client).await {
        eprintln!("arqon: warning: every rig stays stopped until `arqon operator resume --all-rigs`");
    }
    match lifted {
        _ if args.json => change::json(json!({ "operator_type": kind }), Some(lifted.is_some())),
        Some(_) if args.all_rigs => {
            output::line("lifted the stop of all rigs; stops of single types and queues remain")
        }
        None if args.all_rigs => {
            change::unchanged("there is no stop of all rigs; `arqon operator list` shows the others")
        }
        Some(_) => output::line(format_args!("resumed {kind}")),
        None => change::unchanged(format_args!("{kind} is not stopped")),
    }
}
