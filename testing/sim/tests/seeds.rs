//! Complete runs, each in its own `arqon-sim` process.
#![expect(clippy::unwrap_used, reason = "tests may panic")]

use std::process::Command;

use arqon_queue_checks::Operation;
use arqon_sim::{Cost, FailoverReport, MayStopReport, Report};

/// `ARQON_SIM_PROGRAM` names a release build for the slow tests.
fn simulator() -> Command {
    Command::new(std::env::var_os("ARQON_SIM_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_arqon-sim").into()))
}

/// Runs without the drawn features, which are slow in an unoptimised build.
fn run(seed: u64, arguments: &[&str]) -> Report {
    run_with_drawn_features(seed, &[arguments, &["--basic"]].concat())
}

fn run_with_drawn_features(seed: u64, arguments: &[&str]) -> Report {
    let mut command = simulator();
    let length = arguments.iter().find(|argument| argument.starts_with("--length")).unwrap_or(&"--length=6s");
    let rest = arguments.iter().filter(|argument| !argument.starts_with("--length"));
    let output = command.args(["one", length, "--seed", &seed.to_string()]).args(rest).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

fn fingerprint(report: &Report) -> (u64, u64, u64) {
    (report.hash, report.event_count, report.acked_count)
}

#[test]
fn the_seed_determines_the_run() {
    let first = run(11, &[]);
    assert!(first.acked_count > 0 && first.completed_count > 0, "{first:?}");
    assert_eq!(fingerprint(&first), fingerprint(&run(11, &[])));
    assert_ne!(first.hash, run(12, &[]).hash);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn tracing_does_not_change_a_run() {
    assert_eq!(fingerprint(&run(13, &[])), fingerprint(&run(13, &["--trace", "--trace"])));
}

#[test]
fn acknowledged_writes_survive_power_loss_on_all_nodes() {
    let report = run(14, &["--faults", "PowerOfAll"]);
    assert!(report.faults.contains_key("Power"), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

/// Positive control: with disks that ignore syncs, the simulation must report lost acknowledged writes.
#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn disks_that_ignore_syncs_are_detected() {
    let caught = (1..=5).map(|seed| run(seed, &["--faults", "PowerOfAll", "--lying-disks"]));
    let names: Vec<String> = caught.flat_map(|report| report.violation).map(|(name, _)| name).collect();
    assert!(names.iter().any(|name| name == "acked-is-never-lost"), "{names:?}");
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn nothing_is_lost_when_all_clocks_are_wrong() {
    let report = run(3, &["--faults", "ClockOfAll,BootClock", "--nodes=3", "--length=15s"]);
    assert!(report.faults.contains_key("ClockOfAll") && report.faults.contains_key("BootClock"), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn every_available_group_survives_an_approved_stop() {
    let output = simulator().args(["may-stop", "--rounds=5"]).output().unwrap();
    let report: MayStopReport = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report.approved_count > 0 && report.refused_count > 0 && report.violations.is_empty(), "{report:?}");
}

fn failover(scenario: &str, nodes: u64, seed: u64) -> FailoverReport {
    let arguments = ["failover", scenario, &format!("--nodes={nodes}"), &format!("--seed={seed}")];
    let output = simulator().args(arguments).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

fn assert_failover_within(limit_ms: u64, scenario: &str, nodes: u64, seed: u64) {
    let report = failover(scenario, nodes, seed);
    let is_fast = report.longest_ms.values().max().is_some_and(|ms| *ms < limit_ms);
    assert!(is_fast && report.election_count > 0, "{scenario}, {nodes} nodes, seed {seed}: {report:?}");
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn clients_continue_soon_after_a_node_freezes_dies_or_stops() {
    for (scenario, limit_ms) in [("freeze", 2_500), ("kill", 1_000), ("stop", 100)] {
        assert_failover_within(limit_ms, scenario, 3, 1);
    }
}

/// The seed selects the link.
#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn a_cut_link_causes_a_short_stall_and_no_election() {
    for (scenario, seed) in [("link", 0), ("link-back", 1)] {
        let report = failover(scenario, 3, seed);
        let is_short = report.longest_ms.values().max().is_some_and(|ms| *ms < 4_000);
        assert!(is_short && report.election_count == 0, "{scenario}: {report:?}");
    }
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn changed_settings_take_effect_during_partitions() {
    let report = run(14, &["--settings", "--nodes=3", "--length=15s", "--faults", "Partition,OneWay"]);
    assert!(report.features.contains(&"settings".to_owned()) && !report.faults.is_empty(), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn clients_leave_a_leader_that_reaches_most_nodes_but_not_its_followers() {
    assert_failover_within(2_500, "cut", 5, 1);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn failover_is_as_fast_through_nodes_without_a_replica() {
    for (scenario, limit_ms) in [("power", 2_500), ("kill", 1_000), ("restart", 100)] {
        assert_failover_within(limit_ms, scenario, 5, 1);
    }
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn slow_links_and_stalls_cause_no_election() {
    assert_eq!(failover("slow", 3, 1).election_count, 0);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn a_cluster_grows_and_shrinks_under_load() {
    let report = run(15, &["--faults", "Members", "--length=20s"]);
    assert!(report.faults.get("Members").is_some_and(|count| *count >= 2), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn a_queue_grows_and_moves_while_nodes_crash() {
    // The queue grows and spreads its keys in every run, after the faults if need be. This seed has little other load.
    let report = run(93, &["--reshape", "--nodes=3", "--faults", "Kill"]);
    assert!(report.features.contains(&"reshape".to_owned()) && report.faults.contains_key("Kill"), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn every_change_of_partitions_and_replicas_completes_during_faults() {
    use Operation::{CancelRebalance, Growth, LowerReplication, RaiseReplication, Rebalance, SpreadKeys};
    let mut missing = vec![Growth, SpreadKeys, RaiseReplication, LowerReplication, Rebalance, CancelRebalance];
    for seed in 1..=30 {
        let report = run(seed, &["--reshape", "--faults", "Kill,Partition", "--length=40s"]);
        assert!(report.violation.is_empty(), "seed {seed}: {:?}", report.violation);
        missing.retain(|operation| !report.operations.contains_key(operation));
        if missing.is_empty() {
            return;
        }
    }
    panic!("never completed: {missing:?}");
}

#[test]
fn an_exclusive_queue_survives_dying_gateways_and_nodes() {
    let report = run(16, &["--rigs", "--faults", "Kill,Partition", "--length=12s"]);
    assert!(report.cut_pulse_count > 0 && report.pulse_count > report.cut_pulse_count, "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn an_emergency_stop_silences_the_rig_within_a_second_while_nodes_crash() {
    let reports = (1..=20).map(|seed| run(seed, &["--rigs", "--nodes=3", "--faults", "Kill", "--length=40s"]));
    let delays_ms: Vec<u64> = reports.flat_map(|report| report.stop_delays_ms).take(6).collect();
    assert!(delays_ms.len() == 6 && delays_ms.iter().all(|delay_ms| *delay_ms < 1_000), "{delays_ms:?}");
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn archived_events_survive_faults_of_nodes_and_store() {
    let arguments = ["--archive", "--store-faults=5", "--faults", "Kill,Partition", "--length=12s"];
    let report = run(17, &arguments);
    assert!(report.remote_count > 0 && report.store_fault_count > 0, "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
    assert_eq!(fingerprint(&report), fingerprint(&run(17, &arguments)));
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn a_cluster_that_is_destroyed_under_load_is_restored() {
    let report = run(18, &["--restore", "--faults", "Kill"]);
    assert!(report.remote_count > 0 && report.completed_count > 0, "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn all_queues_run_across_a_restore_under_a_quota() {
    let arguments = ["--queues", "--rigs", "--restore", "--length=15s"];
    let report = run_with_drawn_features(4, &arguments);
    for name in ["archive", "restore", "running-jobs-quota", "composed(", "replay(", "rig(", "backlog("] {
        assert!(report.features.iter().any(|feature| feature.starts_with(name)), "{name}: {report:?}");
    }
    assert!(report.pulse_count > 0 && report.violation.is_empty(), "{report:?}");
    assert_eq!(fingerprint(&report), fingerprint(&run_with_drawn_features(4, &arguments)));
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn a_compacted_topic_keeps_its_keys_across_a_crash() {
    let report = run(14, &["--compaction", "--nodes=3", "--faults", "Kill"]);
    assert!(report.features.contains(&"compaction".to_owned()) && report.faults.contains_key("Kill"), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn pipelines_end_as_one_across_crashes_and_a_restore() {
    let report = run(14, &["--pipelines", "--restore", "--nodes=3", "--faults", "Kill"]);
    assert!(
        report.pipeline_join_count > 0 && report.answer_count > 0 && report.faults.contains_key("Kill"),
        "{report:?}"
    );
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

/// Clients do not notice a replica that fails to open, because the others keep serving. The readiness check at the end
/// of a run catches it.
#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn replicas_recover_from_zeroed_old_entries() {
    let report = run(22, &["--faults", "Hole", "--length=20s"]);
    assert!(report.faults.get("Hole").is_some_and(|count| *count >= 2), "{report:?}");
    assert!(report.violation.is_empty(), "{:?}", report.violation);
}

/// A seed may no longer trigger its bug. `testing/sim/found.jsonl` names the regression tests that do.
#[test]
#[ignore = "slow, or tests the harness; ./test --full runs it"]
fn seeds_that_found_bugs_now_pass() {
    let mut command = simulator();
    let output = command.args(["found", "--newest", "4", "--json"]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let reports: Vec<Report> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(!reports.is_empty() && reports.len() <= 4, "{text}");
    for report in &reports {
        assert!(report.acked_count > 0 && report.violation.is_empty(), "seed {}: {:?}", report.seed, report.violation);
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn jobs_events_and_idle_workers_stay_within_their_requests_entries_and_allocations() {
    let output = simulator().arg("costs").output().unwrap();
    let costs: std::collections::BTreeMap<String, Cost> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    for (case, requests) in [
        ("round-trip", 3.0),
        ("round-trip-with-id", 3.0),
        ("round-trip-with-spare-slots", 3.0),
        ("backlog", 1.0),
        ("backlog-in-one-of-8-partitions", 1.0),
    ] {
        // The margin is for starting and stopping.
        assert!((costs[case].requests - requests).abs() < 0.25, "{case}: {costs:#?}");
        assert!((costs[case].entries - 2.0).abs() < 0.15, "{case}: {costs:#?}");
    }
    assert!(costs["backlog-in-one-of-8-partitions"].ms < 1.2 * costs["backlog"].ms, "{costs:#?}");
    // Each node gets a liveness check every second, and a long poll every five.
    assert!(costs["idle"].requests < 5.0 && costs["idle"].entries == 0.0, "{costs:#?}");
    // One more allocation for each job or event exceeds these limits. Three of a job's are the test's own tasks, and those of
    // the nodes are all for entries and requests, in the simulated disks and network too.
    for (case, client, nodes) in [("batched-job", 9.5, 6.2), ("batched-publish", 0.5, 0.9)] {
        assert!(costs[case].client_allocations < client, "{case}: {costs:#?}");
        assert!(costs[case].node_allocations < nodes, "{case}: {costs:#?}");
    }
}
