//! Listing jobs, reading their logs and retrying them.

use std::collections::BTreeSet;
use std::time::Duration;

use arqon_sdk::NewEvent;
use serde_json::{Value, json};

use crate::composing::{connect, json_of, queues, worker};
use crate::running::{Cluster, eventually, fail, succeed};

fn list(cluster: &Cluster, filter: &str) -> Vec<Value> {
    json_of(cluster, &format!("job list a.jobs {filter}"), "")["jobs"].as_array().unwrap().clone()
}

#[test]
fn pages_cover_all_partitions_through_a_shield() {
    let (cluster, _folder) = queues();
    let server = format!("--server {}", cluster.text("shield"));
    for number in 0..10 {
        json_of(&cluster, &format!("publish a.jobs --job-id j{number} {server}"), &format!("{{\"n\":{number}}}"));
    }
    json_of(&cluster, &format!("job cancel a.jobs --id j4 {server}"), "");
    json_of(&cluster, "work a.jobs --group g --limit 9 --exec cat", "");
    for (state, count) in [("done", 10), ("succeeded", 9), ("cancelled", 1), ("open", 0)] {
        let mut jobs = Vec::new();
        let mut cursor = Some(String::new());
        while let Some(flag) = cursor {
            let page = json_of(&cluster, &format!("job list a.jobs --state {state} --limit 3 {server}{flag}"), "");
            jobs.extend(page["jobs"].as_array().unwrap().clone());
            cursor = page["cursor"].as_str().map(|cursor| format!(" --cursor {cursor}"));
        }
        let ids: BTreeSet<_> = jobs.iter().map(|job| job["job_id"].as_str()).collect();
        assert_eq!((jobs.len(), ids.len()), (count, count), "{state}");
        let time = if state == "done" { "time_ms" } else { "ended_ms" };
        assert!(jobs.iter().rev().is_sorted_by_key(|job| job[time].as_u64()), "{jobs:?}");
    }
    assert_eq!(list(&cluster, "--where data.n==7")[0]["job_id"], "j7");
    let misspelled = cluster.arqon(&["job", "list", "a.jobs", "--where", "data.m == 7"]).output().unwrap();
    assert!(String::from_utf8_lossy(&misspelled.stderr).contains("--where failed are left out, such as a.jobs/"));
    assert_eq!((list(&cluster, "--since 1h").len(), list(&cluster, "--until 1h").len()), (10, 0));
    for (flag, value) in [("--state", "open,failed"), ("--cursor", "j9-0"), ("--key", ""), ("--where", "data.n ==")] {
        assert!(fail(&mut cluster.arqon(&["job", "list", "a.jobs", flag, value]), b"", 2).contains(flag));
    }
    cluster.stop();
}

#[test]
#[ignore = "slow"]
fn a_listing_scans_until_its_limit_however_long_that_takes() {
    let (cluster, _folder) = queues();
    let job = |n: u32| format!("{}\n", json!({"n": n, "items": Vec::from_iter(0..100)}));
    let input: String = (0..2_000).map(job).collect();
    succeed(&mut cluster.arqon(&["publish", "b.jobs"]), input.as_bytes());
    // This filter takes longer than one page may scan.
    let filter = "data.items.all(a,data.items.all(b,a>=0))?data.n<2:false";
    let listed = json_of(&cluster, &format!("job list b.jobs --where {filter}"), "");
    assert_eq!((listed["jobs"].as_array().unwrap().len(), &listed["cursor"]), (2, &Value::Null));
    cluster.stop();
}

#[test]
fn failed_and_dead_jobs_are_retried_once() {
    let (cluster, _folder) = queues();
    let exec = r#"read job; [ $job != dead ] && echo "{\"error\": \"$job\"}""#;
    json_of(&cluster, "publish a.jobs --key k --job-id first --delay 1ms --priority 3", "failed");
    json_of(&cluster, "publish a.jobs --key k --delay 1ms", "dead");
    json_of(&cluster, "publish a.jobs --key other", "failed");
    succeed(&mut cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "3", "--exec", exec]), b"");
    eventually("all have results", Duration::from_secs(60), || list(&cluster, "--state failed,dead").len() == 3);

    let error = fail(&mut cluster.arqon(&["job", "retry", "a.jobs", "--key", "k"]), b"", 2);
    assert!(error.contains("2 failed jobs") && error.contains("--yes"), "{error}");
    assert_eq!(json_of(&cluster, "job retry a.jobs --key k --yes", "")["count"], 2);
    assert_eq!(json_of(&cluster, "job retry a.jobs --key k --yes", "")["count"], 0);
    let open = list(&cluster, "--state open");
    assert_eq!(open.iter().map(|job| &job["key"]).collect::<Vec<_>>(), ["k", "k"]);
    let again = open.iter().find(|job| job["job_id"].is_string()).unwrap()["job"].as_str().unwrap();
    assert_eq!(json_of(&cluster, &format!("job show {again}"), "")["priority"], 3);
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_shows_why_it_waits_and_then_its_progress_and_log() {
    let (cluster, _folder) = queues();
    let client = connect(&cluster).await;
    let shield = cluster.text("shield");
    let show = || json_of(&cluster, &format!("job show a.jobs --id train --server {shield}"), "");
    json_of(&cluster, "publish a.jobs --job-id train --needs cuda --hardware-profile gpu --delay 1ms", "x");
    eventually("it is due", Duration::from_secs(60), || show()["state"] == "waiting");
    assert_eq!((&show()["needs"], &show()["wait"]["reason"]), (&json!(["cuda", "gpu"]), &json!("no_workers")));

    let mut follow = cluster.arqon(&["job", "logs", "a.jobs", "--id", "train", "--follow", "--server", &shield]);
    let following = std::thread::spawn(move || succeed(&mut follow, b""));
    let mut worker = worker(&client, "a.jobs", 1).await;
    worker.set_labels(vec!["gpu".into(), "cuda".into()]).unwrap();
    let job = worker.next().await.unwrap().unwrap();
    job.log("epoch 1\n");
    job.progress(1, 4, "training");
    let progress = json!({"done": 1, "total": 4, "message": "training"});
    eventually("the progress is stored", Duration::from_secs(60), || show()["groups"][0]["progress"] == progress);
    assert!(succeed(&mut cluster.arqon(&["job", "list", "a.jobs"]), b"").contains("1/4 (25%) training"));
    assert_eq!(succeed(&mut cluster.arqon(&["job", "logs", "a.jobs", "--id", "train"]), b""), "epoch 1\n");
    job.log("epoch 2\n");
    job.finish(NewEvent::new("trained")).await.unwrap();
    assert_eq!(following.join().unwrap(), "epoch 1\nepoch 2\n");
    cluster.stop();
}
