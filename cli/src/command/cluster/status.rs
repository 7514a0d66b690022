//! `arqon cluster status`: shows the control plane's view of the cluster.

use std::time::{Duration, Instant, UNIX_EPOCH};

use arqon_proto::wire;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{describe, rebalance};
use crate::connect::{ConnectControl, Control};
use crate::{Failure, output};

/// How long a missing leader is taken for an election in progress.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `arqon cluster status`.
#[derive(Clone, Debug, clap::Args)]
pub struct StatusArgs {
    /// Exit with 1 unless the cluster is known to have no problem [default: only if a quorum is missing]
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the nodes, their leader and replica counts, and the changes in progress.
///
/// # Errors
/// The control plane is unreachable or rejects the request, a quorum is missing, or `--check` finds a problem.
pub async fn status(args: StatusArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let status = status_after_elections(&mut control).await?;
    let printed = if args.json { output::json(&cluster_document(&status)) } else { print(&status) };
    if !args.check && has_all_quorums(&status) {
        return printed;
    }
    output::ignore_closed(printed)?;
    match status.problems.as_ref().map(|list| &*list.problems) {
        Some([]) => Ok(()),
        Some(problems @ [first, ..]) => Err(Failure::failed(format!(
            "the cluster has {}: {}",
            output::counted(problems.len(), "problem"),
            first.message
        ))),
        None => Err(Failure::failed("the cluster's health is unknown, because the node's version lists no problems")),
    }
}

/// Whether the metadata and every partition have a leader with a quorum.
fn has_all_quorums(status: &wire::ClusterStatusResponse) -> bool {
    status.metadata_leader > 0 && status.leaderless_count == 0
}

async fn status_after_elections(control: &mut Control) -> Result<wire::ClusterStatusResponse, Failure> {
    let began = Instant::now();
    loop {
        let request = control.request(wire::ClusterStatusRequest {});
        let status = control.client().cluster_status(request).await?.into_inner();
        if has_all_quorums(&status) || began.elapsed() >= ELECTION_TIMEOUT {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn print(status: &wire::ClusterStatusResponse) -> Result<(), Failure> {
    let leader = match status.metadata_leader {
        0 => "no metadata leader".to_owned(),
        node => format!("metadata led by node {node}"),
    };
    output::line(format_args!(
        "{}: {} topics, {} partitions ({} without leader), {leader}; as seen by node {}",
        status.cluster, status.topic_count, status.partition_count, status.leaderless_count, status.answered_by
    ))?;
    let mut rows: Vec<Vec<String>> = status
        .nodes
        .iter()
        .map(|node| {
            let info = node.info.clone().unwrap_or_default();
            let count = |count: u32| if node.reachable { count.to_string() } else { "unknown".to_owned() };
            vec![
                info.node.to_string(),
                state(node).to_owned(),
                count(node.leader_count),
                count(node.replica_count),
                info.client_address,
                if node.program.is_empty() { "-".to_owned() } else { node.program.clone() },
                match (node.problems.is_empty(), node.not_ready.is_empty()) {
                    (false, _) => node.problems.join("; "),
                    (true, false) => format!("not ready: {}", node.not_ready),
                    (true, true) => "-".to_owned(),
                },
            ]
        })
        .collect();
    let mut header = vec!["NODE", "STATE", "LEADERS", "REPLICAS", "ADDRESS", "VERSION", "PROBLEMS"];
    if status.nodes.iter().any(|node| !node.zone.is_empty()) {
        header.insert(2, "ZONE");
        for (row, node) in rows.iter_mut().zip(&status.nodes) {
            row.insert(2, if node.zone.is_empty() { "-".to_owned() } else { node.zone.clone() });
        }
    }
    output::table(&header, &rows)?;
    // The table has the problems that the nodes report themselves.
    for problem in status.problems.iter().flat_map(|list| &list.problems) {
        if problem.node == 0 || problem.kind == "unreachable" {
            output::line(&problem.message)?;
        }
    }
    if let Some(message) = upgrade(status) {
        output::line(message)?;
    }
    if let Some(hold) = status.restore_hold {
        output::line(format_args!(
            "retention is held: nothing in the topics restored from the backup of {} expires by age until `arqon cluster \
             release-retention`",
            arqon_admin::format_time(hold.backup_time_ms)
        ))?;
    }
    for rig in &status.unguarded_rigs {
        output::line(format_args!(
            "the rig {rig} lacks a safeguard; `arqon queue set {rig} --require-silence --require-idempotence` sets both"
        ))?;
    }
    print_changes(status)
}

/// Prints the rebalance, the replica moves and past unsafe recoveries.
fn print_changes(status: &wire::ClusterStatusResponse) -> Result<(), Failure> {
    if let Some(running) = status.rebalance.filter(|latest| latest.running) {
        output::line(rebalance::summary(&running))?;
    }
    if status.unbalanced {
        output::line("replicas are spread unevenly; `arqon cluster rebalance` evens them out")?;
    }
    status.moves.iter().try_for_each(|change| output::line(describe(change)))?;
    status.unsafe_recoveries.iter().try_for_each(|recovery| {
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(recovery.time_ms));
        let lost = recovery.lost.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let scope = if lost.is_empty() { "from one replica".to_owned() } else { format!("without nodes {lost}") };
        output::line(format_args!(
            "{time}: unsafe recovery {scope}; {} partitions may have lost events",
            recovery.groups.len()
        ))
    })
}

/// For an unfinished upgrade, the next step or the nodes that block it.
fn upgrade(status: &wire::ClusterStatusResponse) -> Option<String> {
    if status.format >= status.format_newest {
        return None;
    }
    let blockers = status.nodes.iter().filter(|node| node.format_max < status.format_newest).map(|node| {
        let number = node.info.as_ref().map_or(0, |info| info.node);
        if node.reachable {
            format!("node {number} runs an older version")
        } else {
            format!("node {number} is unreachable")
        }
    });
    let blockers: Vec<_> = blockers.collect();
    Some(match blockers.is_empty() {
        true => {
            "the upgrade is not finished: all nodes run the new version; run `arqon cluster finish-upgrade`".to_owned()
        }
        false => format!("the upgrade is not finished: {}", blockers.join(", ")),
    })
}

fn state(node: &wire::NodeStatus) -> &'static str {
    match (node.reachable, node.info.as_ref().is_some_and(|info| info.leaving)) {
        (true, false) => "up",
        (true, true) => "leaving",
        (false, false) => "unreachable",
        (false, true) => "leaving, unreachable",
    }
}

pub(super) fn doubt_document(doubt: wire::TimeDoubt) -> Value {
    json!({ "clock_ms": doubt.clock_ms, "held_ms": doubt.held_ms, "left_ms": doubt.left_ms })
}

fn problem_document(problem: &wire::Problem) -> Value {
    json!({ "node": (problem.node > 0).then_some(problem.node), "kind": problem.kind, "message": problem.message })
}

fn cluster_document(status: &wire::ClusterStatusResponse) -> Value {
    let nodes: Vec<Value> = status
        .nodes
        .iter()
        .map(|node| {
            let info = node.info.clone().unwrap_or_default();
            json!({
                "node": info.node,
                "reachable": node.reachable,
                "leader_count": node.leader_count,
                "replica_count": node.replica_count,
                "replica_count_max": (node.replica_count_max > 0).then_some(node.replica_count_max),
                "client_address": info.client_address,
                "peer_address": info.peer_address,
                "control_address": info.control_address,
                "leaving": info.leaving,
                "metadata_voter": node.voter,
                "program": node.program,
                "peer_version_max": node.peer_version_max,
                "format_max": node.format_max.max(1),
                "problems": node.problems,
                "zone": (!node.zone.is_empty()).then_some(&node.zone),
                "differing_settings": node.settings_known.then_some(&node.differing_settings),
                "not_ready": if node.not_ready.is_empty() { Value::Null } else { node.not_ready.as_str().into() },
            })
        })
        .collect();
    let change = |change: &wire::MoveStatus| {
        json!({
            "tenant": change.tenant,
            "topic": change.topic,
            "partition": change.partition,
            "from": change.from,
            "to": change.to,
            "phase": change.phase,
            "behind": change.behind,
        })
    };
    let recovery = |recovery: &wire::UnsafeRecoveryCommand| {
        let group = |group: &wire::UnsafeGroup| json!({ "group": group.group, "node": group.node, "lost_from": group.kept_offset, "empty": group.empty });
        json!({
            "time_ms": recovery.time_ms,
            "lost_nodes": recovery.lost,
            "partitions": recovery.groups.iter().map(group).collect::<Vec<_>>(),
        })
    };
    json!({
        "cluster": status.cluster,
        "answered_by": status.answered_by,
        "metadata_leader": status.metadata_leader,
        "topic_count": status.topic_count,
        "partition_count": status.partition_count,
        "leaderless_count": status.leaderless_count,
        "format": status.format,
        "format_newest": status.format_newest,
        "nodes": nodes,
        "problems": status.problems.as_ref().map(|list| Value::from_iter(list.problems.iter().map(problem_document))),
        "time_doubt": status.time_doubt.map(doubt_document),
        "restore_hold": status.restore_hold.map(|hold| json!({ "backup_time_ms": hold.backup_time_ms })),
        "rebalance": status.rebalance.as_ref().map(rebalance::status_document),
        "unbalanced": status.unbalanced,
        "zone_risks": status.zone_risks,
        "unguarded_rigs": status.unguarded_rigs,
        "unsafe_recoveries": status.unsafe_recoveries.iter().map(recovery).collect::<Vec<_>>(),
        "moves": status.moves.iter().map(change).collect::<Vec<_>>(),
    })
}
