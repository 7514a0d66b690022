//! `arqon cluster rebalance`.

use arqon_proto::{limits::REBALANCE_RATE_MIN, quantity::parse_size, wire};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::{CommonArgs, describe, print_change, watch};
use crate::connect::Control;
use crate::output::counted;
use crate::{Failure, confirm, output};

/// How many moves the plan lists without `--dry-run`.
const SHOWN_COUNT_MAX: usize = 20;

/// Arguments of `arqon cluster rebalance`.
#[derive(Clone, Debug, clap::Args)]
pub struct RebalanceArgs {
    /// Bytes per second that each node may copy to new replicas, at least 64KiB [default: 32MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Return once the change is committed; follow its progress with `arqon cluster status`
    #[arg(long, visible_alias = "detach")]
    no_wait: bool,
    /// Stop the running rebalance; replicas that have already moved stay on their new nodes
    #[arg(long, conflicts_with_all = ["rate", "dry_run"])]
    cancel: bool,
    #[command(flatten)]
    common: CommonArgs,
}

fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = parse_size(text)?;
    if rate < REBALANCE_RATE_MIN {
        return Err(format!("the rate is too low; use at least {}KiB", REBALANCE_RATE_MIN >> 10));
    }
    Ok(rate)
}

/// Plans and starts a rebalance, or follows or cancels the running one.
///
/// # Errors
/// The plan is refused or not confirmed, or the rebalance ends without making all of its moves.
pub async fn rebalance(args: RebalanceArgs) -> Result<(), Failure> {
    let mut control = args.common.connect.control().await?;
    let request = control.request(wire::ClusterStatusRequest {});
    let running = control.client().cluster_status(request).await?.into_inner().rebalance.filter(|it| it.running);
    if args.cancel {
        return cancel(&mut control, &args, running).await;
    }
    if let Some(running) = running.filter(|_| !args.dry_run) {
        if args.rate.is_some_and(|rate| rate != running.bytes_per_second) {
            return Err(Failure::failed(format!(
                "rebalance {} is running at {}/s; to change the rate, stop it with --cancel and start again",
                running.number,
                HumanBytes(running.bytes_per_second)
            )));
        }
        eprintln!("arqon: rebalance {} is already running", running.number);
        return follow(&mut control, &args, running.number, Value::Null).await;
    }
    let request = control.request(wire::PlanRebalanceRequest {});
    let mut plan = control.client().plan_rebalance(request).await?.into_inner();
    let mut rebalance = plan.rebalance.take().unwrap_or_default();
    rebalance.bytes_per_second = args.rate.unwrap_or(rebalance.bytes_per_second);
    if !args.common.json {
        print_plan(&plan, &rebalance, if args.dry_run { usize::MAX } else { SHOWN_COUNT_MAX })?;
    }
    for warning in &plan.warnings {
        eprintln!("arqon: warning: {warning}");
    }
    let document = plan_document(&plan, &rebalance);
    if args.dry_run || rebalance.moves.is_empty() {
        let reason = if rebalance.moves.is_empty() { "no replica needs to move" } else { "dry run" };
        return print_change(&args.common, Some(false), json!({ "plan": document, "rebalance": null }), "", reason);
    }
    if !args.yes {
        confirm::confirm(&format!("Start {}?", counted(rebalance.moves.len(), "move")))?;
    }
    let number = rebalance.number;
    let request = control.request(wire::StartRebalanceRequest { rebalance: Some(rebalance) });
    control.client().start_rebalance(request).await?;
    follow(&mut control, &args, number, document).await
}

async fn cancel(
    control: &mut Control,
    args: &RebalanceArgs,
    running: Option<wire::RebalanceStatus>,
) -> Result<(), Failure> {
    // The status may be stale, so the cluster is asked in any case.
    let request = control.request(wire::CancelRebalanceRequest {});
    control.client().cancel_rebalance(request).await?;
    let Some(running) = running else {
        let document = json!({ "plan": null, "rebalance": null });
        return print_change(&args.common, Some(false), document, "", "no rebalance is running");
    };
    let latest = wait(control, running.number, |it| !it.running || (args.no_wait && it.cancelled)).await?;
    let document = json!({ "plan": null, "rebalance": status_document(&latest) });
    let text = summary(&latest);
    print_change(&args.common, Some(latest.cancelled && !running.cancelled), document, &text, &text)
}

/// Reports the outcome of rebalance `number`. `plan` is null if another command started it.
async fn follow(control: &mut Control, args: &RebalanceArgs, number: u64, plan: Value) -> Result<(), Failure> {
    let latest =
        wait(control, number, |it| args.no_wait || (!it.running && (it.cancelled || !it.balances_leaders))).await?;
    let is_incomplete = !latest.running && (latest.cancelled || latest.skipped_count > 0);
    if args.common.json {
        output::json(&json!({ "changed": !plan.is_null(), "plan": plan, "rebalance": status_document(&latest) }))?;
    } else if !is_incomplete {
        output::line(summary(&latest))?;
    }
    if is_incomplete {
        return Err(Failure::failed(format!("{}; run `arqon cluster rebalance` for a new plan", summary(&latest))));
    }
    Ok(())
}

/// Polls until `is_over` holds for rebalance `number`, and returns that status.
async fn wait(
    control: &mut Control,
    number: u64,
    is_over: impl Fn(&wire::RebalanceStatus) -> bool,
) -> Result<wire::RebalanceStatus, Failure> {
    let mut latest = wire::RebalanceStatus::default();
    let remaining = |status: &wire::ClusterStatusResponse| {
        latest = status.rebalance.unwrap_or_default();
        if latest.number < number {
            return Some(format!("node {} has not applied the start of the rebalance", status.answered_by));
        }
        (latest.number == number && !is_over(&latest)).then(|| progress(status, &latest))
    };
    watch(control, remaining).await?;
    if latest.number > number {
        let message = format!(
            "the outcome of rebalance {number} is unknown, because rebalance {} has started since",
            latest.number
        );
        return Err(Failure::failed(message));
    }
    Ok(latest)
}

/// The summary, with what the rebalance may be waiting for.
fn progress(status: &wire::ClusterStatusResponse, rebalance: &wire::RebalanceStatus) -> String {
    let mut parts = vec![if rebalance.running { summary(rebalance) } else { "balancing the leaders".to_owned() }];
    parts.extend(status.moves.first().map(describe));
    for node in &status.nodes {
        let id = node.info.as_ref().map_or(0, |info| info.node);
        parts.extend((!node.reachable).then(|| format!("node {id} is unreachable")));
        parts.extend(node.problems.first().map(|problem| format!("node {id}: {problem}")));
    }
    parts.join("; ")
}

pub(super) fn summary(status: &wire::RebalanceStatus) -> String {
    let phase = match (status.running, status.cancelled) {
        (true, false) => "is running",
        (true, true) => "is being cancelled",
        (false, true) => "was cancelled",
        (false, false) => "has finished",
    };
    let skipped = if status.skipped_count > 0 && !status.cancelled {
        format!(", {} skipped because the cluster changed or a node is at its replica limit", status.skipped_count)
    } else {
        String::new()
    };
    format!(
        "rebalance {} {phase}: {} of {} done ({} of {}){skipped}",
        status.number,
        status.done_count,
        counted(status.move_count, "move"),
        HumanBytes(status.done_size),
        HumanBytes(status.size)
    )
}

fn print_plan(plan: &wire::RebalancePlan, rebalance: &wire::Rebalance, shown_count: usize) -> Result<(), Failure> {
    let row = |(before, after): (&wire::NodeLoad, &wire::NodeLoad)| {
        vec![
            before.node.to_string(),
            format!("{} -> {}", before.replica_count, after.replica_count),
            format!("{} -> {}", HumanBytes(before.size), HumanBytes(after.size)),
            before.leader_count.to_string(),
        ]
    };
    let rows: Vec<_> = plan.before.iter().zip(&plan.after).map(row).collect();
    output::table(&["NODE", "REPLICAS", "SIZE", "LEADERS NOW"], &rows)?;
    let moves = &rebalance.moves;
    if moves.is_empty() {
        return Ok(());
    }
    for (planned, name) in moves.iter().zip(&plan.names).take(shown_count) {
        let wire::RebalanceMove { groups, from, to, size } = planned;
        let companions =
            if groups.len() > 1 { format!(" and {}", counted(groups.len() - 1, "companion")) } else { String::new() };
        output::line(format_args!("{name}{companions} from node {from} to node {to}: {}", HumanBytes(*size)))?;
    }
    if moves.len() > shown_count {
        output::line(format_args!("and {} more, which --dry-run lists", moves.len() - shown_count))?;
    }
    output::line(format_args!(
        "{}, {} to copy at up to {}/s from each node; leaders are balanced afterwards",
        counted(moves.len(), "move"),
        HumanBytes(moves.iter().map(|planned| planned.size).sum()),
        HumanBytes(rebalance.bytes_per_second)
    ))
}

fn plan_document(plan: &wire::RebalancePlan, rebalance: &wire::Rebalance) -> Value {
    let node = |(before, after): (&wire::NodeLoad, &wire::NodeLoad)| {
        json!({
            "node": before.node,
            "before": { "replica_count": before.replica_count, "size": before.size, "leader_count": before.leader_count },
            "after": { "replica_count": after.replica_count, "size": after.size },
        })
    };
    let planned = |(planned, name): (&wire::RebalanceMove, &String)| {
        let wire::RebalanceMove { groups, from, to, size } = planned;
        json!({ "partition": name, "replica_count": groups.len(), "from": from, "to": to, "size": size })
    };
    json!({
        "nodes": plan.before.iter().zip(&plan.after).map(node).collect::<Vec<_>>(),
        "moves": rebalance.moves.iter().zip(&plan.names).map(planned).collect::<Vec<_>>(),
        "bytes_per_second": rebalance.bytes_per_second,
        "warnings": plan.warnings,
    })
}

pub(super) fn status_document(status: &wire::RebalanceStatus) -> Value {
    json!({
        "number": status.number,
        "running": status.running,
        "cancelled": status.cancelled,
        "balances_leaders": status.balances_leaders,
        "move_count": status.move_count,
        "done_count": status.done_count,
        "skipped_count": status.skipped_count,
        "size": status.size,
        "done_size": status.done_size,
        "bytes_per_second": status.bytes_per_second,
    })
}
