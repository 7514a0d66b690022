//! A problem appears in `cluster status --check` and `health`, and its next step ends it without losing data.

use std::process::Command;

use arqon_test_cluster::{Certificates, Cluster, until};

use crate::running::{
    administer, arqon, documents, fail, next_step, run, stored, succeed, wait_for_problem, wait_until_healthy,
};

async fn replace_disk(cluster: &mut Cluster, index: usize) {
    cluster.stop(index).await;
    std::fs::remove_dir_all(cluster.data(index)).unwrap();
    cluster.restart(index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_fails_without_a_quorum_and_with_check_for_any_problem() {
    let mut cluster = Cluster::start(3).await;
    wait_until_healthy(&cluster);
    cluster.stop(1).await;
    cluster.stop(2).await;
    wait_for_problem(&cluster, "quorum");
    let output = run(&mut administer(&cluster, "cluster status"), b"");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("start the nodes that are down"), "{output:?}");
    cluster.restart(1).await;
    until("status succeeds", async || run(&mut administer(&cluster, "cluster status"), b"").status.success()).await;
    assert_eq!(wait_for_problem(&cluster, "unreachable")["node"], 3);
    cluster.restart(2).await;
    wait_until_healthy(&cluster);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_partition_with_two_replicas_is_recovered_after_a_disk_replacement() {
    let mut cluster = Cluster::start(3).await;
    succeed(&mut administer(&cluster, "topic create a.events --replication 2"), b"");
    succeed(&mut administer(&cluster, "publish a.events"), b"1\n2\n");
    let refused = fail(&mut administer(&cluster, "cluster recover-partition a.events --yes"), b"", 1);
    assert!(refused.contains("needs no recovery"), "{refused}");
    let leader = cluster.leader_of(0, "a.events", 0).await;
    replace_disk(&mut cluster, leader).await;
    let problem = wait_for_problem(&cluster, "replication");
    let recover = |flags: &str| administer(&cluster, &format!("{} {flags}", next_step(&problem)));
    let plan = documents(&mut recover("--dry-run --json"), b"").remove(0);
    assert_eq!((&plan["log_end"], plan["lost_from"].is_null()), (&2.into(), true), "{plan}");
    assert!(fail(&mut recover("--json"), b"", 2).contains("--yes"));
    succeed(&mut recover("--yes"), b"");
    succeed(&mut administer(&cluster, "publish a.events"), b"3\n");
    wait_until_healthy(&cluster);
    assert_eq!(stored(&cluster, "a.events"), "1\n2\n3\n");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_recovery_from_one_of_three_replicas_says_what_may_be_lost() {
    let mut cluster = Cluster::start(5).await;
    succeed(&mut administer(&cluster, "topic create a.events --replication 3"), b"");
    succeed(&mut administer(&cluster, "publish a.events"), b"1\n2\n");
    let survivor = cluster.leader_of(0, "a.events", 0).await;
    let topic = cluster.connect(0, &cluster.admin()).await.describe("a.events").await.unwrap();
    let lost = Vec::from_iter(topic.partitions[0].replica_nodes.iter().filter(|node| **node != survivor as u64 + 1));
    for node in &lost {
        cluster.stop(**node as usize - 1).await;
    }
    let recover = |flags: &str| administer(&cluster, &format!("cluster recover-partition a.events --yes {flags}"));
    until("the metadata has a leader", async || cluster.status(survivor).await.metadata_leader != 0).await;
    assert!(fail(&mut recover("--json"), b"", 1).contains("--lost"));
    let done = documents(&mut recover(&format!("--json --lost {},{}", lost[0], lost[1])), b"").remove(0);
    assert_eq!(done["lost_from"], 2, "{done}");
    succeed(&mut administer(&cluster, "publish a.events"), b"3\n");
    for node in &lost {
        cluster.restart(**node as usize - 1).await;
    }
    wait_until_healthy(&cluster);
    assert_eq!(stored(&cluster, "a.events"), "1\n2\n3\n");
    cluster.shutdown().await;
}

/// Node 3 is rolled back to a snapshot, and forms a quorum with node 2, which was down. Only node 1 has event 2.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_replica_whose_history_is_contradicted_stops_and_keeps_its_events() {
    let mut cluster = Cluster::start(3).await;
    succeed(&mut administer(&cluster, "topic create a.events"), b"");
    succeed(&mut administer(&cluster, "publish a.events"), b"first\n");
    wait_until_healthy(&cluster);
    cluster.stop(1).await;
    cluster.stop(2).await;
    let snapshot = cluster.data(2).with_extension("snapshot");
    succeed(Command::new("cp").arg("-a").arg(cluster.data(2)).arg(&snapshot), b"");
    cluster.restart(2).await;
    succeed(&mut administer(&cluster, "publish a.events"), b"second\n");
    until("node 1 knows that it is committed", async || {
        let (_, metrics) = cluster.get(0, "/metrics").await;
        metrics.lines().any(|line| {
            line.starts_with("arqon_partition_committed") && line.contains("a.events") && line.ends_with(" 2")
        })
    })
    .await;
    cluster.stop(0).await;
    cluster.stop(2).await;
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    std::fs::rename(snapshot, cluster.data(2)).unwrap();
    cluster.restart(1).await;
    cluster.restart(2).await;
    succeed(&mut administer(&cluster, "publish a.events"), b"other\n");
    cluster.restart(0).await;
    let problem = wait_for_problem(&cluster, "diverged");
    assert_eq!((&problem["node"], next_step(&problem)), (&1.into(), "log dump"));
    assert!(cluster.data(0).join("logs").read_dir().unwrap().any(|log| log.unwrap().path().join("diverged").exists()));

    cluster.stop(0).await;
    let dump = succeed(arqon(&["log", "dump"]).arg(cluster.data(0)), b"");
    assert!(dump.contains("second"), "{dump}");
    std::fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.restart(0).await;
    wait_until_healthy(&cluster);
    cluster.shutdown().await;
}

/// Nodes 1 and 2 get certificates from a new CA, which node 3 has missed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_that_missed_the_new_ca_is_reported_before_a_restart_cuts_it_off() {
    let old = Certificates::generate();
    let mut new = old.replacement();
    new.ca += &old.ca;
    let mut cluster = Cluster::start_with(3, Some(&old)).await;
    let folder = tempfile::tempdir().unwrap();
    cluster.stop(2).await;
    cluster.configs[2].tls = Some(old.write(folder.path(), "missed"));
    cluster.restart(2).await;
    cluster.wait_ready().await;
    new.write(cluster.data(0).parent().unwrap(), "node");
    let health =
        |flag: &str| run(&mut arqon(&["health", flag, "--admin", &cluster.addresses[0].admin.to_string()]), b"");
    until("health warns", async || String::from_utf8_lossy(&health("--json").stdout).contains("current CA file")).await;
    assert!(health("--json").status.success(), "the node stays ready");
    assert!(!health("--may-stop").status.success());

    new.write(folder.path(), "missed");
    until("the node may stop", async || health("--may-stop").status.success()).await;
    cluster.shutdown().await;
}
