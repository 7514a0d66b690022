//! The one list of what is wrong. `cluster status`, `health`, the console and the metric `arqon_problems` all show it.
//!
//! Each line ends with a next step that keeps the data. A problem does not make a node unready unless `ready.rs` says so.

use arqon_proto::{NodeId, wire};
use arqon_raft::DIVERGED;
use arqon_spine_core::peer::status::Report;

use super::{
    Reports,
    shortfall::{lost_quorums, under_replication},
};
use crate::routing::halted::halted_partitions;

/// The kind of a line that only informs.
const REPAIRED: &str = "repaired";

const DIVERGED_STEP: &str = "stop this node and keep its data directory, from which `arqon log dump` reads those events; \
                             then start it with an empty one";

fn with_step(lines: impl IntoIterator<Item = impl std::fmt::Display>, step: &str) -> Vec<String> {
    lines.into_iter().map(|line| format!("{line}; {step}")).collect()
}

impl Reports {
    /// This node's problems. Every kind is listed, with one line for each occurrence.
    pub fn problems(&self) -> [(&'static str, Vec<String>); 16] {
        let Self { router, health, capacity, readiness, .. } = self;
        let metadata = &router.metadata;
        let state = &metadata.published().state;
        let is_diverged = |line: &String| line.contains(DIVERGED);
        let halted = halted_partitions(router).into_iter().map(|halted| halted.to_string());
        let (mut diverged, panicked): (Vec<_>, Vec<_>) = halted.partition(is_diverged);
        let mut stopped = metadata.group().status().stopped.map(|it| format!("the metadata group has stopped: {it}"));
        diverged.extend(stopped.take_if(|line| is_diverged(line)));
        let stopped = with_step(stopped, "fix the cause that this node's log names, and restart it");
        let now = health.clock.now_seconds();
        let certificates = readiness.certificates().into_iter().flat_map(|certificates| certificates.problems(now));
        let relayed = router.host.relayed_peers().into_iter();
        let relayed = relayed
            .map(|(node, relay)| format!("no direct link to node {node}, so its traffic goes through node {relay};"));
        let (damaged, repaired) = router.replicas.damage();
        let failed = router.replicas.problems();
        let archive = (self.archive_problems)();
        [
            ("replica", with_step(failed, "unless the cluster replaces it, fix the cause and restart this node")),
            ("damage", with_step(damaged, "keep the other nodes up, so that it can be repaired from them")),
            (REPAIRED, repaired),
            ("disk", health.disk_problems()),
            ("clock", Vec::from_iter(health.clock.skew_problem())),
            ("time", Vec::from_iter(health.clock.doubt_problem())),
            ("token_keys", Vec::from_iter(health.token_keys.problem())),
            ("panic", with_step(panicked, "keep its data, and restart this node with a version that has the fix")),
            ("diverged", with_step(diverged, DIVERGED_STEP)),
            ("capacity", capacity.shortage().into_iter().chain(capacity.connection_problem()).collect()),
            ("certificate", with_step(certificates, "install valid files, which the node reloads without a restart")),
            ("trust", self.trust.problems()),
            ("metadata", stopped.into_iter().chain(readiness.cut_off()).chain(metadata.freshness_problem()).collect()),
            (
                "replication",
                (lost_quorums(router, state).into_iter().map(|lost| lost.problem))
                    .chain(under_replication(state).filter(|_| metadata.group().is_ready()))
                    .collect(),
            ),
            ("archive", with_step(archive, "see `arqon archive status`")),
            ("link", relayed.map(|line| format!("{line} check the network")).collect()),
        ]
    }
}

/// The problems of all nodes, and those that only their combined `reports` show.
pub fn cluster_problems(status: &wire::ClusterStatusResponse, reports: &[(NodeId, Report)]) -> wire::ProblemList {
    let mut problems = Vec::new();
    let mut add = |node: u64, kind: &str, message: String| {
        problems.push(wire::Problem { node, kind: kind.to_owned(), message });
    };
    if status.metadata_leader == 0 {
        add(0, "quorum", "the metadata has no leader with a quorum; start the nodes that are down".to_owned());
    }
    if let count @ 1.. = status.leaderless_count {
        add(0, "quorum", format!("partitions without a leader and quorum: {count}; fix the problems of their nodes"));
    }
    status.zone_risks.iter().for_each(|risk| add(0, "zone", risk.clone()));
    for node in &status.nodes {
        let id = node.info.as_ref().map_or(0, |info| info.node);
        let report = reports.iter().find(|(reporter, _)| reporter.0 == id).map(|(_, report)| report);
        match report {
            None => add(id, "unreachable", format!("node {id} is unreachable; start it, or check the network")),
            Some(report) if !report.not_ready.is_empty() && !report.problems.contains(&report.not_ready) => {
                add(id, "not_ready", format!("node {id} is not ready: {}; wait, or see its log", report.not_ready));
            }
            Some(_) => {}
        }
        for (index, line) in node.problems.iter().enumerate() {
            let kind = report.and_then(|report| report.problem_kinds.get(index)).map_or("settings", String::as_str);
            if kind != REPAIRED {
                add(id, kind, line.clone());
            }
        }
    }
    wire::ProblemList { problems }
}
