//! Tenant quotas: the commands, and what clients experience at each limit.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use arqon_sdk::{Client, Error, Job, NewEvent, Options, ProducerOptions, WorkerOptions, wire::ErrorCode};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::outcomes::{one, text};
use crate::permissions::token;
use crate::running::{Cluster, Role, arqon, eventually, fail, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);

fn command(cluster: &Cluster, line: &str) -> Command {
    cluster.arqon(&line.split(' ').collect::<Vec<_>>())
}

fn used(cluster: &Cluster, quota: &str) -> Value {
    one(cluster, "quota show")["quotas"][quota]["used"].clone()
}

fn other_tenant(data: &Path) -> String {
    let mut command = arqon(&["token", "--tenant", "other", "--subject", "bo", "--role", "admin", "--key"]);
    succeed(command.arg(data.join("token.pem")), b"").trim().to_owned()
}

fn options(cluster: &Cluster, port: &str) -> Options {
    Options::new([cluster.text(port)], cluster.text("token"))
}

fn assert_quota(error: &Error, code: ErrorCode, quota: &str) {
    let is_expected = matches!(error, Error::Server { field, .. } if field == quota);
    assert!(is_expected && error.is_quota_exceeded() && error.code() == Some(code), "{error}");
}

/// Writes a circuit that copies `in` to `out`.
fn circuit(folder: &Path, name: &str) -> String {
    let file = folder.join(format!("{name}.yaml"));
    let spec = "{edges: [{name: copy, from: in, to: out}]}";
    fs::write(&file, format!("apiVersion: arqonbus/v1\nkind: Circuit\nmetadata: {{name: {name}}}\nspec: {spec}\n"))
        .unwrap();
    format!("circuit apply -f {}", file.display())
}

#[test]
fn counted_quotas_cover_every_path_and_only_cluster_administrators_set_them() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let cluster = Cluster::start(1, &data);
    let refused = |line: &str, part: &str| {
        let error = fail(&mut command(&cluster, line), b"x\n", 1);
        assert!(error.contains("QUOTA_EXCEEDED") && error.contains(part), "{line}: {error}");
    };
    text(&cluster, "quota set --partitions 5 --circuits 1", "");
    let set = one(&cluster, "quota set --policies 0");
    assert_eq!(set["quotas"]["partitions"], json!({ "used": 0, "limit": 5 }), "other limits are kept");
    refused("topic create a.jobs --partitions 2", "partitions quota: it uses 0 and this would add 6, the limit is 5");
    for topic in ["a.jobs", "in", "out"] {
        text(&cluster, &format!("topic create {topic} --partitions 1"), "");
    }
    refused("topic alter in --partitions 2", "it uses 5 and this would add 1");
    refused(&circuit(folder.path(), "first"), "partitions quota");
    let module = Path::new(env!("CARGO_MANIFEST_DIR")).join("../shield/overseer/tests/policies/minimal.wasm");
    refused(&format!("artifact put a.jobs {}", module.display()), "partitions quota");
    refused(&format!("overseer add {}", module.display()), "policies quota");
    assert_eq!((used(&cluster, "partitions"), used(&cluster, "circuits")), (json!(5), json!(0)));

    text(&cluster, "quota set --partitions none", "");
    text(&cluster, &circuit(folder.path(), "first"), "");
    refused(&circuit(folder.path(), "second"), "circuits quota: it uses 1 and this would add 1, the limit is 1");
    assert!(text(&cluster, "quota set --partitions 1", "").contains("over the limit"));
    text(&cluster, "topic alter in --retention 1h", "");
    text(&cluster, "topic delete a.jobs --yes", "");

    let other = other_tenant(&data);
    let with = |token: &str, line: &str| {
        let mut command = command(&cluster, line);
        command.env("ARQON_TOKEN", token);
        command
    };
    succeed(&mut with(&other, "topic create many --partitions 7"), b"");
    assert!(succeed(&mut with(&other, "quota show"), b"").starts_with("tenant other"));
    succeed(&mut with(&token(&data, "read:*"), "quota show"), b"");
    assert!(fail(&mut with(&token(&data, "publish:*"), "quota show"), b"", 1).contains("read:quotas"));
    for line in ["quota set --partitions 99", "quota show --tenant local", "tenant list"] {
        assert!(fail(&mut with(&other, line), b"", 1).contains("admin:cluster"), "{line}");
    }
    let tenants = one(&cluster, "tenant list")["tenants"].clone();
    assert_eq!(
        [&tenants[0]["tenant"], &tenants[1]["tenant"], &tenants[2]],
        [&json!("local"), &json!("other"), &json!(null)]
    );
    assert_eq!(tenants[1]["quotas"]["partitions"], json!({ "used": 7, "limit": null }));
    for (line, code, part) in [
        ("quota set", 2, "--partitions"),
        ("quota set --connections -1", 2, "whole number"),
        ("quota set --stored-bytes much", 2, "64MiB"),
        ("quota set --tenant a/b --circuits 1", 2, "a/b"),
        ("quota set --publish-events 0 --circuits 9", 1, "at least 1"),
        ("quota set --tenant system --circuits 1", 1, "cannot have a quota"),
    ] {
        let output = command(&cluster, line).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && errors.contains(part), "{line}: {errors}");
    }
    assert_eq!(one(&cluster, "quota show")["quotas"]["circuits"]["limit"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_tenant_finishes_its_jobs_and_its_circuits_wait() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    for topic in ["a.jobs --attempts-max 1", "b.jobs --attempts-max 1", "in", "out"] {
        text(&cluster, &format!("topic create {topic} --partitions 1"), "");
    }
    text(&cluster, &circuit(folder.path(), "copy"), "");
    text(&cluster, "circuit pause copy", "");
    text(&cluster, "publish in", "1\n2\n");
    text(&cluster, "publish a.jobs", "good\nbad\n");
    text(&cluster, "publish b.jobs", "writes\n");
    text(&cluster, "quota set --stored-bytes 100", "");
    text(&cluster, "circuit resume copy", "");

    let refused = async |port| {
        let client = Client::connect(options(&cluster, port)).await.unwrap();
        let producer = client.producer("in", ProducerOptions::default()).await.unwrap();
        assert_quota(&producer.publish(NewEvent::new("3")).await.unwrap_err(), ErrorCode::TopicFull, "stored_bytes");
    };
    tokio::join!(refused("server"), refused("shield"));
    let client = Client::connect(options(&cluster, "server")).await.unwrap();
    let mut worker = client.worker("b.jobs", WorkerOptions::default()).await.unwrap();
    let job = worker.next().await.unwrap().unwrap();
    let refusal = client.producer("in", ProducerOptions::default()).await.unwrap().publish(NewEvent::new("3")).await;
    job.fail(refusal.unwrap_err().to_string()).await.unwrap();
    assert_eq!(one(&cluster, "job show b.jobs/0/0")["state"], "retrying", "its only attempt is not used up");
    let work = ["work", "a.jobs", "--group", "g", "--operator", "check@1", "--until-empty", "--exec", "grep good"];
    succeed(&mut cluster.arqon(&work), b"");
    assert_eq!(text(&cluster, "consume a.results --from earliest --limit 2", "").matches("good").count(), 1);
    assert_eq!(text(&cluster, "consume a.jobs.dead --from earliest --limit 1", ""), "bad\n");

    eventually("the circuit reports the quota", TIMEOUT, || {
        text(&cluster, "circuit describe copy", "").contains("stored_bytes")
    });
    text(&cluster, "quota set --stored-bytes 1MiB", "");
    text(&cluster, "publish in", "4\n");
    assert_eq!(text(&cluster, "consume out --from earliest --limit 3", ""), "1\n2\n4\n");
}

#[test]
fn trimming_and_retention_free_the_quota_although_no_segment_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(1, folder.path());
    let events: String = (0..100).map(|number| format!("{number:0>500}\n")).collect();
    let stored = |cluster: &Cluster| used(cluster, "stored_bytes").as_u64().unwrap();
    text(&cluster, "topic create e --partitions 1", "");
    text(&cluster, "publish e", &events);
    let full = stored(&cluster);
    text(&cluster, &format!("quota set --stored-bytes {}", full / 2), "");
    text(&cluster, "topic trim e --partition 0 --before 100 --yes", "");
    assert!(stored(&cluster) < full / 2);

    cluster.stop();
    cluster = Cluster::start(1, folder.path());
    text(&cluster, "publish e", "kept\n");
    assert_eq!(text(&cluster, "consume e --from earliest --stop-at-end", ""), "kept\n");
    assert!(stored(&cluster) < full / 2, "the trimmed part of the segment does not count after a restart");
    text(&cluster, "topic alter e --retention 1s --yes", "");
    eventually("the event expires", TIMEOUT, || one(&cluster, "topic describe e")["leaders"][0]["log_start"] == 101);
}

#[test]
fn work_waits_for_a_slot_and_keeps_the_attempt_that_a_quota_fails() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &folder.path().join("bus"));
    text(&cluster, "topic create a.jobs --partitions 1 --attempts-max 1", "");
    text(&cluster, "publish a.jobs", "1\n");
    text(&cluster, "quota set --running-jobs 0 --partitions 3", "");
    let log = folder.path().join("log");
    let exec = format!("{} topic create more", env!("CARGO_BIN_EXE_arqon"));
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--until-empty", "--pass-token", "--exec", &exec]);
    let _worker = Role::spawn(work.stderr(fs::File::create(&log).unwrap()));
    eventually("the worker waits", TIMEOUT, || fs::read_to_string(&log).unwrap().contains("running_jobs quota is 0"));
    text(&cluster, "quota set --running-jobs 1", "");
    eventually("the job is postponed", TIMEOUT, || one(&cluster, "job show a.jobs/0/0")["state"] == "retrying");
}

#[test]
fn work_does_not_take_a_commands_own_text_for_a_refusal() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create a.jobs --partitions 1 --attempts-max 1", "");
    let errors = "QUOTA_EXCEEDED: mailbox is full\nAUTHORIZATION_DENIED: the token does not allow read:a.artifacts\n";
    text(&cluster, "publish a.jobs", errors);
    let mut work = cluster.arqon(&["work", "a.jobs", "--group", "g", "--limit", "2", "--pass-token"]);
    let printed = succeed(work.args(["--exec", "cat >&2; exit 1"]), b"");
    assert_eq!(printed.matches("the job is dead-lettered").count(), 2, "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_delays_events_without_failing_or_reordering_them() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    text(&cluster, "topic create e --partitions 1", "");
    // Connecting first leaves the client without advice on batch sizes, so that its batches run into refusals.
    let client = Client::connect(options(&cluster, "shield")).await.unwrap();
    text(&cluster, "quota set --publish-events 1000", "");
    let producer = client.producer("e", ProducerOptions::default()).await.unwrap();
    let started = Instant::now();
    let mut deliveries = Vec::new();
    for number in 0..3_500 {
        deliveries.push(producer.send(NewEvent::new(number.to_string())).await.unwrap());
    }
    for (offset, delivery) in (0..).zip(deliveries) {
        assert_eq!(delivery.await.unwrap().offset, offset);
    }
    // The first second's worth is the burst.
    assert!(started.elapsed() >= Duration::from_millis(2_500), "{:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_and_running_jobs_are_limited_across_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, folder.path());
    text(&cluster, "topic create a.jobs --partitions 3", "");
    text(&cluster, "quota set --connections 2 --running-jobs 2", "");
    let direct = Client::connect(options(&cluster, "server")).await.unwrap();
    let shielded = Client::connect(options(&cluster, "shield")).await.unwrap();
    // Each client reaches all three leaders, and still counts once.
    for (client, partition) in [&direct, &shielded].into_iter().flat_map(|client| (0..3).map(move |it| (client, it))) {
        let options = ProducerOptions { partition: Some(partition), ..Default::default() };
        client.producer("a.jobs", options).await.unwrap().publish(NewEvent::new("job")).await.unwrap();
    }
    assert_eq!(used(&cluster, "connections"), 2);
    for port in ["server", "shield"] {
        assert_quota(
            &Client::connect(options(&cluster, port)).await.unwrap_err(),
            ErrorCode::Overloaded,
            "connections",
        );
    }
    assert!(text(&cluster, "operator stop laser", "").contains("laser is stopped"));

    let (sender, mut leased) = mpsc::unbounded_channel::<(&str, Job)>();
    for group in ["one", "two"] {
        text(&cluster, &format!("group create a.jobs {group}"), "");
    }
    for (group, client) in [("one", &direct), ("two", &shielded)] {
        let options = WorkerOptions { group: group.to_owned(), parallelism: 12, ..Default::default() };
        let mut worker = client.worker("a.jobs", options).await.unwrap();
        let sender = sender.clone();
        tokio::spawn(async move { while sender.send((group, worker.next().await.unwrap().unwrap())).is_ok() {} });
    }
    let mut next = async || tokio::time::timeout(TIMEOUT, leased.recv()).await.unwrap().unwrap();
    let mut held = next().await;
    let mut done = BTreeSet::new();
    for _ in 1..12 {
        let second = next().await;
        assert_eq!(used(&cluster, "running_jobs"), 2);
        let (group, job) = std::mem::replace(&mut held, second);
        done.insert((group, job.event.partition));
        job.ack().await.unwrap();
    }
    assert_eq!(done.len(), 6, "{done:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_tenant_learns_that_a_resent_batch_is_stored() {
    let (cluster, _folder) = crate::composing::queues();
    let client = crate::composing::connect(&cluster).await;
    let mut batch = bytes::BytesMut::new();
    let producer = arqon_proto::ProducerStamp { id: [7; 16], epoch: 0, base_sequence: 0 };
    arqon_test_cluster::batch_of("", ["job".into()], Some(producer)).encode_into(&mut batch);
    let produce = arqon_sdk::wire::Produce { topic: "b.jobs".into(), ..Default::default() };
    let send = async || client.submit(produce.clone(), batch.clone().freeze()).await?.outcome().await;
    send().await.unwrap();
    text(&cluster, "quota set --stored-bytes 1", "");
    let is_refused = || !crate::running::run(&mut command(&cluster, "publish a.jobs"), b"job").status.success();
    eventually("the quota applies", Duration::from_secs(60), is_refused);
    assert_eq!(send().await.unwrap_err().code(), Some(ErrorCode::Duplicate));
    cluster.stop();
}
