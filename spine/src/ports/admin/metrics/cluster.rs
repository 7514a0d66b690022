//! Gauges of this node's contact with the cluster, and of the whole cluster, which only the metadata leader reports.

use std::fmt;

use arqon_proto::{SYSTEM_TENANT, wire};
use arqon_spine_cluster::routing::{Router, has_quorum, is_majority};

use super::writer::MetricWriter;

pub(super) fn encode(out: &mut MetricWriter<'_>, router: &Router) -> fmt::Result {
    let is_up = |node| router.host.peer_reachable(node);
    let status = router.metadata.group().status();
    let leads = status.ready && is_majority(status.voters.iter().copied(), is_up);
    out.gauge("metadata_leader", "1 if this node leads the cluster metadata and reaches a quorum", leads.into())?;
    encode_shortfalls(out, router, leads)?;

    let published = router.metadata.published();
    let leaderless = published.state.topics().filter(|_| leads).map(|topic| {
        let is_led = |at: &wire::PartitionPlacement| router.leader(at).is_some_and(is_up) && has_quorum(at, is_up);
        let labels = [("tenant", &topic.config.tenant), ("topic", &topic.config.name)];
        (labels, topic.partitions.iter().filter(|at| !is_led(at)).count())
    });
    out.gauges("partitions_leaderless", "Partitions of the topic without a leader that has a quorum", leaderless)?;

    let state = &published.state;
    let differing = state.nodes().iter().filter(|_| leads).flat_map(|info| {
        let differences = state.differences(info.node);
        state.node_settings(info.node).into_iter().flat_map(|settings| &settings.shared).map(move |setting| {
            let differs = differences.iter().any(|difference| difference.key == setting.key);
            ([("member", info.node.to_string()), ("setting", setting.key.clone())], u64::from(differs))
        })
    });
    let without_zone = state.nodes_without_zone().into_iter().filter(|_| leads);
    let without_zone = without_zone.map(|node| ([("member", node.to_string()), ("setting", "zone".to_owned())], 1));
    let help = "1 if the node `member` differs from the others in a safety setting, or lacks a zone";
    out.gauges("settings_differing", help, differing.chain(without_zone))?;
    let risks = if leads { state.zone_risks(status.voters.iter().copied()) } else { Vec::new() };
    let risks = risks.iter().map(|it| ([("failed_zone", &it.zone)], it.partition_count + usize::from(it.metadata)));
    out.gauges("zone_groups_at_risk", "Raft groups that would lose their quorum if the zone failed", risks)?;

    let canaries = published.state.canaries().iter().filter(|_| leads).map(|canary| {
        let wire::Promotion { topic, operator_type, version, .. } = canary.promotion();
        ([("tenant", &canary.tenant), ("topic", topic), ("operator_type", operator_type), ("version", version)], canary)
    });
    let running = canaries.clone().filter(|(_, canary)| canary.is_running());
    let shares = running.map(|(labels, canary)| (labels, f64::from(canary.share) / 1e6));
    out.gauges("canary_share_ratio", "The share of live jobs that a running canary gets", shares)?;
    let rollbacks = canaries.map(|(labels, it)| (labels, u64::from(it.phase() == wire::CanaryPhase::RolledBack)));
    out.gauges("canary_rolled_back", "1 if the cluster has rolled back the version's last canary", rollbacks)?;

    let phases = published.state.apps().iter().filter(|_| leads).flat_map(|app| {
        app.versions.iter().map(move |it| {
            let names = [("tenant", &app.tenant), ("app", &app.name), ("version", &it.version)];
            ((names, [("phase", it.phase().name())]), 1_u64)
        })
    });
    out.gauges("app_phase", "1 for the phase of an app's version: live, canary, draining or retired", phases)?;

    let versions = || published.state.operator_versions().filter(|_| leads);
    let stages = versions().map(|version| ((labels(version), [("stage", version.stage().name())]), 1_u64));
    out.gauges("operator_stage", "1 for the stage of the version: prototype, staging or production", stages)?;
    // A target of 0 is not set.
    type Target = fn(&wire::Slo) -> f64;
    let targets: [(&str, &str, Target); 3] = [
        ("operator_slo_success_ratio", "SLO: the share of live jobs that must succeed", |slo| {
            f64::from(slo.success_ppm) / 1e6
        }),
        ("operator_slo_latency_seconds", "SLO: the latency target", |slo| slo.latency_ms as f64 / 1e3),
        ("operator_slo_latency_ratio", "SLO: the share of live jobs that must meet the latency target", |slo| {
            if slo.latency_ms > 0 { f64::from(slo.latency_ppm) / 1e6 } else { 0.0 }
        }),
    ];
    for (name, help, target) in targets {
        let values = versions().filter_map(|version| Some((labels(version), target(version.slo.as_ref()?))));
        out.gauges(name, help, values.filter(|(_, value)| *value > 0.0))?;
    }
    Ok(())
}

fn encode_shortfalls(out: &mut MetricWriter<'_>, router: &Router, leads: bool) -> fmt::Result {
    let metadata = &router.metadata;
    let help = "1 while this node has missed a change of the metadata, and serves no clients";
    out.gauge("metadata_outdated", help, metadata.is_outdated().into())?;
    let help = "Time since a quorum confirmed this node's metadata; above 5 s, retention and compaction wait";
    out.gauge("metadata_unconfirmed_seconds", help, metadata.unconfirmed_time().as_secs() as i64)?;
    let help = "Nodes that this node reaches only through another node";
    out.gauge("peers_relayed", help, router.host.relayed_peers().len() as i64)?;
    let published = metadata.published();
    let topics = published.state.topics().filter(|topic| leads && topic.config.tenant != SYSTEM_TENANT);
    let missing = topics.flat_map(|topic| {
        topic.partitions.iter().map(|at| (i64::from(topic.config.replication) - at.replicas.len() as i64).max(0))
    });
    out.gauge(
        "replicas_unplaced",
        "On the metadata leader: replicas that topics should have, and no node holds",
        missing.sum(),
    )
}

fn labels(version: &wire::OperatorVersion) -> [(&'static str, &str); 3] {
    [("tenant", &version.tenant), ("operator_type", &version.operator_type), ("version", &version.version)]
}
