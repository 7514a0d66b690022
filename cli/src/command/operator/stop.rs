//! `arqon operator stop` and `arqon operator resume`.

use arqon_proto::{ALL_RIGS, Feature, wire};
use serde_json::{Value, json};

use crate::command::queue::pulses;
use crate::connect::Connect;
use crate::{Failure, change, output};

/// Arguments of `arqon operator stop`.
#[derive(Clone, Debug, clap::Args)]
pub struct StopArgs {
    #[command(flatten)]
    target: TypeArgs,
    /// Emergency stop: also interrupt pulses in progress, and wait for evidence that they have ended
    #[arg(long)]
    now: bool,
    /// Why; shown by `arqon operator list`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// Which operators or rigs.
#[derive(Clone, Debug, clap::Args)]
pub struct TypeArgs {
    /// Operator type, as in `arqon operator list`, or an exclusive queue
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

/// Any name is a valid operator type, so a stop of a misspelt or ordinary queue succeeds without holding a job.
async fn warn_unless_rig(client: &arqon_sdk::Client, name: &str) {
    let problem = match client.describe_topic(name).await {
        Ok(topic) if !topic.exclusive => "is not exclusive; use `arqon queue pause`",
        Ok(topic) if topic.format < Feature::RigStops.format() => "cannot be stopped before the cluster is upgraded",
        Err(error) if error.code() == Some(wire::ErrorCode::TargetNotFound) => "does not exist",
        _ => return,
    };
    eprintln!("arqon: warning: only an operator type of that name is stopped, because the queue {name} {problem}");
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

/// Stops an operator type or rigs.
///
/// # Errors
/// The stop is not stored, or there is no evidence that an emergency stop has silenced the hardware.
pub async fn stop(StopArgs { target, now, reason }: StopArgs) -> Result<(), Failure> {
    let kind = target.name.as_deref().unwrap_or(ALL_RIGS);
    let client = target.connect.lazy_client()?;
    let status = match client.stop_operator(kind, now, &reason).await {
        Err(error) if now && error.is_transient() => {
            let unchecked =
                vec![format!("no node has answered, so {kind} may not be stopped at all; run this again ({error})")];
            wire::StopStatus { unchecked, ..Default::default() }
        }
        status => status?,
    };
    let wire::StopStatus { stop, confirmed, unconfirmed, confirmed_ms, not_stored, silent, open, unchecked, .. } =
        &status;
    let is_stored = stop.is_some() && not_stored.is_empty();
    let now = stop.as_ref().map_or(now, |stop| stop.now);
    let queues = stop.as_ref().map_or(&[][..], |stop| &stop.queues);
    if is_stored && !now && kind.ends_with(".jobs") {
        warn_unless_rig(&client, kind).await;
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
        if is_stored {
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
        eprintln!("arqon: the stop holds {} for workers of every type", queues.join(", "));
    } else if *silent && queues.is_empty() && kind != ALL_RIGS && !kind.contains('.') {
        eprintln!(
            "arqon: warning: a gateway of another type can still fire these rigs; upgrade the cluster and gateways"
        );
    }
    if *silent || !now {
        return Ok(());
    }
    let by = if unconfirmed.is_empty() {
        format!(": {}", doubts(kind, &status).join("; "))
    } else {
        format!(" by {}", names(unconfirmed))
    };
    let advice =
        open.first().map(|open| format!(", then run `arqon queue acknowledge {}`", open.topic)).unwrap_or_default();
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
            (true, true) if kind.ends_with(".jobs") => {
                format!("{kind} is no exclusive queue, or the node is older than 0.5.0")
            }
            (true, true) => format!("no operator of type {kind} is running; check the name with `arqon operator list`"),
            (false, true) => "the node is too old to check the log for open pulses; upgrade the cluster".to_owned(),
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
    let lifted = args.connect.client().await?.resume_operator(kind).await?;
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
