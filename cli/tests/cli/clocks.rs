//! Wrong clocks on all nodes delete and forget nothing, and everything resumes once they are corrected or accepted.

use arqon_test_cluster::{Cluster, TIMEOUT, now_seconds};

use crate::running::{
    administer, documents, eventually, fail, next_step, stored, succeed, wait_for_problem, wait_until_healthy,
};

const MONTH_MS: i64 = 30 * 86_400_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_cluster_that_was_off_for_a_month_serves_at_once_and_deletes_when_the_time_is_accepted() {
    let mut cluster = Cluster::start(3).await;
    succeed(&mut administer(&cluster, "topic create a.events --retention 1h"), b"");
    succeed(&mut administer(&cluster, "publish a.events"), b"1\n2\n");
    cluster.reboot_with_clocks_ahead(MONTH_MS).await;
    let problem = wait_for_problem(&cluster, "time");
    succeed(&mut administer(&cluster, "publish a.events"), b"3\n");
    assert!(cluster.metric(0, "arqon_clock_doubt_seconds").await > 0);
    let accept = |flags: &str| administer(&cluster, &format!("{} {flags}", next_step(&problem)));
    let preview = documents(&mut accept("--dry-run --json"), b"").remove(0);
    let topics = preview["deletes"]["topics"].as_array().unwrap();
    assert!(topics.contains(&serde_json::json!({ "topic": "acme/a.events", "events": 2 })), "{preview}");
    assert!(fail(&mut accept("--json"), b"", 2).contains("up to 2 events of acme/a.events"));
    assert_eq!(stored(&cluster, "a.events"), "1\n2\n3\n");

    succeed(&mut accept("--yes"), b"");
    wait_until_healthy(&cluster);
    eventually("the old events expire", TIMEOUT, || stored(&cluster, "a.events") == "3\n");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn events_job_ids_revocations_and_schedules_survive_wrong_clocks() {
    let mut cluster = Cluster::start(1).await;
    for line in [
        "topic create a.jobs --retention 1h",
        "topic create a.events --retention 1h",
        "topic create tick.jobs",
        &format!("token revoke --id first --expires @{}", now_seconds() + 7_200),
    ] {
        succeed(&mut administer(&cluster, line), b"");
    }
    succeed(
        administer(&cluster, "schedule set tick --topic tick.jobs --payload tick --overlap allow --cron")
            .arg("* * * * * *"),
        b"",
    );
    succeed(&mut administer(&cluster, "publish a.events"), b"1");
    let is_known = |cluster: &Cluster, id: &str| {
        documents(&mut administer(cluster, &format!("publish a.jobs --json --job-id {id}")), b"job")[0]["was_there"]
            == true
    };
    let wait_for_tick = |cluster: &Cluster| {
        let before = stored(cluster, "tick.jobs");
        eventually("the schedule runs", TIMEOUT, || stored(cluster, "tick.jobs").len() > before.len());
    };
    assert!(!is_known(&cluster, "first"));
    for (ahead_ms, is_at_boot) in [(MONTH_MS, false), (-MONTH_MS, false), (MONTH_MS, true), (-MONTH_MS, true)] {
        match is_at_boot {
            true => cluster.reboot_with_clocks_ahead(ahead_ms).await,
            false => cluster.clocks[0].set_ahead_ms(ahead_ms),
        }
        wait_for_problem(&cluster, "time");
        let id = format!("id{ahead_ms}-{is_at_boot}");
        assert!(!is_known(&cluster, &id) && is_known(&cluster, "first"), "{id}");
        succeed(&mut administer(&cluster, &format!("token revoke --id {id}")), b"");
        wait_for_tick(&cluster);
        cluster.clocks[0].set_ahead_ms(0);
        wait_until_healthy(&cluster);
        wait_for_tick(&cluster);
        assert!(is_known(&cluster, &id) && is_known(&cluster, "first"), "{id}");
        assert_eq!(stored(&cluster, "a.events"), "1\n", "{id}");
        assert!(succeed(&mut administer(&cluster, "token revoked"), b"").contains("first"), "{id}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_skips_a_duplicate_whose_id_the_queue_has_forgotten() {
    let mut cluster = Cluster::start(1).await;
    for line in ["topic create a.jobs --partitions 1", "topic create log --partitions 1"] {
        succeed(&mut administer(&cluster, line), b"");
    }
    let manifest = "apiVersion: arqonbus/v1\nkind: Circuit\nmetadata: {name: c}\n\
                    spec: {edges: [{name: e, from: a.jobs, to: log, start_paused: true}]}\n";
    succeed(&mut administer(&cluster, "circuit apply -f -"), manifest.as_bytes());
    let is_known = |cluster: &Cluster, id: &str| {
        let line = format!("publish a.jobs --json --job-id {id}");
        documents(&mut administer(cluster, &line), id.as_bytes())[0]["was_there"] == true
    };
    assert!(!is_known(&cluster, "first") && is_known(&cluster, "first"));

    cluster.reboot_with_clocks_ahead(MONTH_MS / 15).await;
    let problem = wait_for_problem(&cluster, "time");
    succeed(&mut administer(&cluster, &format!("{} --yes", next_step(&problem))), b"");
    assert!(!is_known(&cluster, "second") && !is_known(&cluster, "first") && !is_known(&cluster, "last"));
    assert_eq!(stored(&cluster, "log"), "");
    succeed(&mut administer(&cluster, "circuit resume c"), b"");
    eventually("the edge catches up", TIMEOUT, || stored(&cluster, "log").contains("last"));
    assert_eq!(stored(&cluster, "log"), "first\nsecond\nfirst\nlast\n");
    cluster.shutdown().await;
}
