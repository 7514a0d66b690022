//! More partitions for a queue in use: `topic alter`, topic backups, and clients that were connected before.

use std::collections::BTreeSet;
use std::time::Duration;

use arqon_sdk::{Client, JobOutcome, NewEvent, Producer, WorkerOptions};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::running::{Cluster, documents, fail, run, succeed};

/// Submits eight jobs with ids, and returns their locations.
async fn submit_ids(producer: &Producer) -> Vec<(u32, u64)> {
    let mut locations = Vec::new();
    for id in 0..8 {
        let receipt = producer.publish(NewEvent::new("job").job_id(format!("id-{id}"))).await.unwrap();
        locations.push((receipt.partition, receipt.offset));
    }
    locations
}

async fn work(client: Client) {
    let mut worker = client.worker("a.jobs", WorkerOptions::default()).await.unwrap();
    loop {
        match worker.next().await {
            Ok(job) => drop(job.unwrap().complete("a.results", NewEvent::new("done")).await),
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    }
}

/// Runs jobs until both partitions have returned a result.
async fn run_in_both_partitions(producer: &Producer, job: fn(u32) -> NewEvent) {
    let mut used = BTreeSet::new();
    let mut count = 0;
    while used.len() < 2 {
        let handle = producer.submit(job(count)).await.unwrap();
        assert!(matches!(handle.result().await.unwrap(), JobOutcome::Result(_)));
        used.insert(handle.location().1);
        count += 1;
        sleep(Duration::from_millis(100)).await;
    }
}

async fn grow_under_a_client(address: &str) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    let arqon = |args: &str| {
        let mut command = cluster.arqon(&Vec::from_iter(args.split(' ')));
        command.current_dir(folder.path());
        command
    };
    succeed(&mut arqon("topic create a.jobs"), b"");
    let client =
        Client::connect(arqon_sdk::Options::new([cluster.text(address)], cluster.text("token"))).await.unwrap();
    let worker = tokio::spawn(work(client.clone()));
    let producer = client.producer("a.jobs", Default::default()).await.unwrap();
    let first = submit_ids(&producer).await;
    producer.submit(NewEvent::new("job")).await.unwrap().result().await.unwrap();

    succeed(&mut arqon("quota set --partitions 50"), b"");
    assert!(fail(&mut arqon("topic alter a.jobs --partitions 20 --dry-run"), b"", 1).contains("QUOTA_EXCEEDED"));
    let plan = succeed(&mut arqon("topic alter a.jobs --partitions 2 --dry-run"), b"");
    assert!(plan.contains("~ topic a.results") && plan.contains("keep to 1 of the 2 partitions"), "{plan}");
    let grown = documents(&mut arqon("topic alter a.jobs --partitions 2 --json"), b"").remove(0);
    assert!(grown["changed"] == true && grown["key_partitions"] == 1 && grown["spread_partitions"] == 2, "{grown}");
    run_in_both_partitions(&producer, |_| NewEvent::new("job")).await;
    assert_eq!(submit_ids(&producer).await, first);

    succeed(&mut arqon("topic backup a.jobs --out grown"), b"");
    succeed(&mut arqon("topic restore grown --as b.jobs"), b"");
    assert_eq!(submit_ids(&client.producer("b.jobs", Default::default()).await.unwrap()).await, first);

    assert!(succeed(&mut arqon("topic describe a.jobs"), b"").contains("cannot be spread yet: job ids"));
    assert!(fail(&mut arqon("topic alter a.jobs --spread-keys --dry-run"), b"", 1).contains("--forget-job-ids"));
    let plan = succeed(&mut arqon("topic alter a.jobs --spread-keys --forget-job-ids --dry-run"), b"");
    assert!(plan.contains("not checked: an unreachable node"), "{plan}");
    assert!(fail(&mut arqon("topic alter a.jobs --spread-keys"), b"", 2).contains("--yes"));
    assert!(fail(&mut arqon("topic alter a.jobs --spread-keys --yes"), b"", 1).contains("--forget-job-ids"));
    succeed(&mut arqon("topic alter a.jobs --spread-keys --forget-job-ids --yes"), b"");
    run_in_both_partitions(&producer, |key| NewEvent::new("job").key(key.to_string())).await;

    succeed(&mut arqon("topic backup a.jobs --out spread"), b"");
    assert!(fail(&mut arqon("topic restore spread --as c.jobs"), b"", 1).contains("to let keys and ids move"));
    assert!(!worker.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_grows_under_a_client_of_a_node() {
    timeout(Duration::from_secs(240), Box::pin(grow_under_a_client("server"))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_grows_under_a_client_of_a_shield() {
    timeout(Duration::from_secs(240), Box::pin(grow_under_a_client("shield"))).await.unwrap();
}

#[test]
fn a_dead_letter_whose_ordered_key_has_moved_does_not_hold_up_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    let arqon = |args: &str| cluster.arqon(&Vec::from_iter(args.split(' ')));
    succeed(&mut arqon("topic create a.jobs --attempts-max 1"), b"");
    // Of four partitions, "y" belongs to the first and "f" to the last.
    for key in ["f", "y", "f"] {
        succeed(&mut arqon(&format!("publish a.jobs --key {key} --in-order")), b"job");
    }
    succeed(&mut arqon("work a.jobs --group g --until-empty --exec false"), b"");
    succeed(&mut arqon("topic alter a.jobs --partitions 4"), b"");
    succeed(&mut arqon("topic alter a.jobs --spread-keys --yes"), b"");
    let output = run(&mut arqon("dead retry a.jobs --yes --json"), b"");
    let retried: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &retried["count"], &retried["refused"]), (Some(1), &1.into(), &2.into()));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("job a.jobs/0/0") && error.contains("job a.jobs/0/2"), "{error}");
    let open = succeed(&mut arqon("dead list a.jobs"), b"");
    assert!(open.contains("a.jobs/0/0") && !open.contains("a.jobs/0/1"), "{open}");

    assert_eq!(documents(&mut arqon("job retry a.jobs --yes --json"), b"")[0]["separate"], 2);
    assert!(!succeed(&mut arqon("dead list a.jobs"), b"").contains("a.jobs/0/"));
    assert_eq!(documents(&mut arqon("work a.jobs --group g --until-empty --exec cat --json"), b"").len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_job_whose_ordered_key_has_moved_is_retried_once_in_the_partition_of_its_key() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    let arqon = |args: &str| cluster.arqon(&Vec::from_iter(args.split(' ')));
    succeed(&mut arqon("topic create a.jobs --attempts-max 1"), b"");
    // Of four partitions, "y" belongs to the first and "f" to the last.
    for options in ["--key f --in-order", "--key y --in-order", "--key f"] {
        succeed(&mut arqon(&format!("publish a.jobs {options}")), b"job");
    }
    succeed(&mut arqon("work a.jobs --group g --until-empty --retry-on 75 --exec false"), b"");
    succeed(&mut arqon("topic alter a.jobs --partitions 4"), b"");
    succeed(&mut arqon("topic alter a.jobs --spread-keys --yes"), b"");
    let retried = documents(&mut arqon("job retry a.jobs --yes --json"), b"").remove(0);
    assert_eq!((&retried["count"], &retried["separate"]), (&3.into(), &1.into()), "{retried}");
    assert_eq!(documents(&mut arqon("job retry a.jobs --yes --json"), b"")[0]["matched"], 0);
    let leaders = &documents(&mut arqon("topic describe a.jobs --json"), b"")[0]["leaders"];
    assert_eq!((&leaders[0]["log_end"], &leaders[3]["log_end"]), (&5.into(), &1.into()));
}

/// Each new job overtakes the old one of its key, so the two partitions would deadlock if they waited for each other.
#[test]
fn a_group_that_starts_after_a_spread_runs_all_jobs_whatever_their_priority() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    let arqon = |args: &str| cluster.arqon(&Vec::from_iter(args.split(' ')));
    // These keys stay in partitions 1 and 0.
    let publish = |priority: &str| {
        for key in ["d", "b"] {
            succeed(&mut arqon(&format!("publish a.jobs --key {key} --in-order --priority {priority}")), b"job");
        }
    };
    succeed(&mut arqon("topic create a.jobs --partitions 2"), b"");
    publish("0");
    succeed(&mut arqon("work a.jobs --group old --until-empty --exec cat"), b"");
    succeed(&mut arqon("topic alter a.jobs --partitions 4"), b"");
    succeed(&mut arqon("topic alter a.jobs --spread-keys --yes"), b"");
    publish("high");
    succeed(&mut arqon("group create a.jobs new --all-jobs"), b"");
    assert_eq!(documents(&mut arqon("work a.jobs --group new --until-empty --exec cat --json"), b"").len(), 4);
}

#[test]
fn keys_spread_only_over_a_multiple_of_their_partitions() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    let arqon = |args: &str| cluster.arqon(&Vec::from_iter(args.split(' ')));
    let remedy = "from 3 to 4 partitions first";
    succeed(&mut arqon("topic create a.jobs --partitions 2"), b"");
    succeed(&mut arqon("publish a.jobs"), b"job");
    assert!(succeed(&mut arqon("topic alter a.jobs --partitions 3 --dry-run"), b"").contains(remedy));
    succeed(&mut arqon("topic alter a.jobs --partitions 3"), b"");
    assert!(succeed(&mut arqon("topic describe a.jobs"), b"").contains(remedy));
    for option in ["--dry-run", "--yes"] {
        assert!(fail(&mut arqon(&format!("topic alter a.jobs --spread-keys {option}")), b"", 1).contains(remedy));
    }
}

#[test]
fn a_follow_up_is_not_retried_after_its_member_became_a_separate_job() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("data"));
    let arqon = |args: &str| cluster.arqon(&Vec::from_iter(args.split(' ')));
    for queue in ["a.jobs", "b.jobs"] {
        succeed(&mut arqon(&format!("topic create {queue} --attempts-max 1")), b"");
    }
    succeed(&mut arqon("publish a.jobs --key f --in-order --then b.jobs"), b"job");
    for queue in ["a.jobs", "b.jobs"] {
        succeed(&mut arqon(&format!("work {queue} --group g --limit 1 --retry-on 75 --exec false")), b"");
    }
    succeed(&mut arqon("topic alter a.jobs --partitions 4"), b"");
    succeed(&mut arqon("topic alter a.jobs --spread-keys --forget-job-ids --yes"), b"");
    let log_end = || documents(&mut arqon("topic describe b.jobs --json"), b"")[0]["leaders"][0]["log_end"].as_u64();
    let before = log_end().unwrap();
    let output = run(&mut arqon("job retry b.jobs --yes"), b"");
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("separate jobs") && error.contains("may depend on those: 1"), "{error}");
    assert_eq!(log_end(), Some(before));
}
