//! A cluster under load loses its leaders during uploads, then its object store, and finally all its nodes and disks.
//! It is restored into fewer nodes, and compared with what its clients saw.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::minio::Minio;
use super::processes::{Nodes, Recorder};
use super::{TIMEOUT, checksums, configure, now_ms, wait_for_backup};
use crate::running::{documents, eventually, run, succeed};

const CIRCUIT: &str = "apiVersion: arqonbus/v1
kind: Circuit
metadata: { name: even }
spec:
  edges:
    - { name: even, from: a.events, to: a.even, when: data.even, start: earliest }
";
/// Logs each run. A job whose number ends in 3 is dead-lettered, one that ends in 5 fails, and the others are echoed.
const WORKER: &str = r#"read job; echo $job >> runs; sleep $WORK_SECONDS
case $job in *3) exit 1 ;; *5) echo "{\"error\": \"$job\"}" ;; *) printf $job ;; esac"#;
/// The numbers of what is published after the restore.
const NEW: std::ops::Range<u64> = 1_000_000..1_000_100;

/// A partition and an offset.
type Position = (u64, u64);

fn position(event: &Value) -> Position {
    (event["partition"].as_u64().unwrap(), event["offset"].as_u64().unwrap())
}

fn job(number: u64) -> String {
    format!("job-{number}")
}

/// Large enough that segments fill, and leave the disks.
fn event(number: u64) -> String {
    json!({ "number": number, "even": number.is_multiple_of(2), "padding": "x".repeat(2_000) }).to_string()
}

fn worker(nodes: &Nodes, flags: &str, seconds: &str) -> Command {
    let mut command = nodes.arqon(&format!("work a.jobs --group g --lease 5s --retry-delay 10ms {flags}"));
    command.args(["--exec", WORKER]).env("WORK_SECONDS", seconds);
    command
}

/// The clients of the original cluster.
struct Load {
    jobs: Recorder,
    events: Recorder,
    results: Recorder,
    outputs: Recorder,
    group: Recorder,
    _worker: Recorder,
}

impl Load {
    fn start(nodes: &Nodes) -> Self {
        for topic in ["a.jobs --attempts-max 2", "a.events", "a.even"] {
            succeed(&mut nodes.arqon(&format!("topic create {topic} --partitions 2")), b"");
        }
        succeed(&mut nodes.arqon("circuit apply -f -"), CIRCUIT.as_bytes());
        let start = |line| Recorder::start(&mut nodes.arqon(line));
        let results = start("consume a.results --from earliest");
        let group = start("consume a.events --group billing --from earliest");
        Self {
            jobs: start("publish a.jobs").feed(Duration::from_millis(20), job, &results),
            events: start("publish a.events").feed(Duration::from_millis(10), event, &group),
            results,
            outputs: start("consume a.even --from earliest"),
            group,
            // Slower than the producer, so that there are waiting jobs to cancel and to restore.
            _worker: Recorder::start(&mut worker(nodes, "--parallelism 2", "0.04")),
        }
    }

    /// Cancels the newest job, and waits until every client has made progress.
    fn advance(&self, nodes: &Nodes) {
        if let Some((partition, offset)) = self.jobs.last().as_ref().map(position) {
            // It may have finished already.
            run(&mut nodes.arqon(&format!("job cancel a.jobs/{partition}/{offset}")), b"");
        }
        let clients = [&self.jobs, &self.events, &self.results, &self.outputs, &self.group];
        let targets = clients.map(|client| client.count() + 20);
        for (name, at) in ["jobs", "events", "results", "circuit outputs", "group reads"].into_iter().zip(0..) {
            eventually(&format!("progress of {name}"), TIMEOUT, || clients[at].count() >= targets[at]);
        }
    }
}

fn verify(nodes: &Nodes) {
    wait_for_backup(|| nodes.report("archive status"));
    succeed(&mut nodes.arqon("archive verify"), b"");
}

fn kill_leaders(nodes: &mut Nodes, minio: &Minio, load: &Load) {
    // A request without a body has less than 1 KiB, and one with two events more than 4 KiB.
    for (role, line, pointer, size_min) in [
        ("a.events/0", "topic describe a.events", "/partitions/0/leader_node", 4_096),
        ("a.jobs/1", "topic describe a.jobs", "/partitions/1/leader_node", 1_024),
        ("the metadata", "cluster status", "/metadata_leader", 1_024),
    ] {
        let mut leader = 0;
        eventually(&format!("{role} has a leader"), TIMEOUT, || {
            leader = nodes.report(line).pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
            leader > 0
        });
        minio.kill_during_upload(nodes.processes.remove(&leader).unwrap(), size_min);
        load.advance(nodes);
        verify(nodes);
        nodes.start(&[leader]);
        println!("killed node {leader}, leader of {role}, during an upload: backups resumed and verify is clean");
    }
}

fn kill_store(nodes: &Nodes, minio: &mut Minio, load: &Load) {
    minio.kill();
    let counts = || [&load.jobs, &load.events, &load.results].map(Recorder::count);
    let before = counts();
    eventually("the status reports the outage", TIMEOUT, || {
        load.advance(nodes);
        nodes.report("archive status")["problems"].as_array().is_some_and(|problems| !problems.is_empty())
    });
    load.advance(nodes);
    let [jobs, events, results] = [0, 1, 2].map(|at| counts()[at] - before[at]);
    minio.restart();
    verify(nodes);
    println!("killed MinIO: {jobs} jobs, {events} events and {results} results were stored while it was down");
    println!("restarted MinIO: uploads caught up and verify is clean");
}

/// The committed offset of the consumer group in each partition.
fn commits(nodes: &Nodes) -> [u64; 2] {
    let group = documents(&mut nodes.arqon("group describe a.events billing --json"), b"").remove(0);
    [0, 1].map(|partition| group["partitions"][partition]["committed"].as_u64().unwrap_or(0))
}

/// The offset after the last of `events` in each partition.
fn ends(events: &[Value]) -> [u64; 2] {
    let end = |partition| events.iter().map(position).filter(|at| at.0 == partition).map(|at| at.1 + 1).max();
    [0, 1].map(|partition| end(partition).unwrap_or(0))
}

/// Receipts as the events that they acknowledge.
fn acknowledged(producer: &Recorder, payload: fn(u64) -> String) -> Vec<Value> {
    let mut receipts = producer.documents();
    receipts.iter_mut().for_each(|receipt| receipt["payload"] = payload(receipt["line"].as_u64().unwrap()).into());
    receipts
}

/// Checks that `restored` is a prefix of each original partition, and has all that a client saw before the backup.
fn compare(topic: &str, seen: &[Value], restored: &[Value], backup_ms: u64) {
    let by_position: BTreeMap<_, _> = restored.iter().map(|event| (position(event), event)).collect();
    assert_eq!(ends(restored).iter().sum::<u64>(), by_position.len() as u64, "{topic} has a gap");
    let mut equal_count = 0;
    let mut required_count = 0;
    for original in seen {
        let at = position(original);
        let is_required = original["seen_ms"].as_u64().unwrap() < backup_ms;
        required_count += usize::from(is_required);
        let Some(event) = by_position.get(&at) else {
            assert!(!is_required, "{topic} lost {at:?}, which is older than the backup");
            continue;
        };
        assert_eq!((&event["payload"], &event["cause"]), (&original["payload"], &original["cause"]), "{topic} {at:?}");
        equal_count += 1;
    }
    assert!(required_count > 0, "{topic} was empty");
    let seen_count = seen.len();
    let unseen_count = restored.len() - equal_count;
    println!(
        "{topic}: clients saw {seen_count}; {equal_count} restored at the same offsets, including all {required_count} \
         from before the backup; {unseen_count} restored that no client had seen"
    );
}

/// Records by the job that caused them. No job may have two.
fn by_job(records: &[Value]) -> BTreeMap<Position, &Value> {
    let mut by_job = BTreeMap::new();
    for record in records {
        assert_eq!(by_job.insert(position(&record["cause"]), record), None, "the same job also has {record}");
    }
    by_job
}

fn publish_new(nodes: &Nodes, topic: &str, payload: fn(u64) -> String) {
    // Keys spread the events, so that offsets which the restore lost are used again in both partitions.
    for key in 0..10 {
        let lines: Vec<_> = NEW.skip(key * 10).take(10).map(payload).collect();
        succeed(&mut nodes.arqon(&format!("publish {topic} --key {key}")), lines.join("\n").as_bytes());
    }
}

fn check_queue(nodes: &Nodes, restored_results: &[Value], restored_dead: &[Value]) {
    publish_new(nodes, "a.jobs", job);
    succeed(&mut worker(nodes, "--parallelism 8 --until-empty", "0"), b"");
    let jobs = nodes.events("a.jobs");
    let mut results = Vec::new();
    eventually("every job has a result", TIMEOUT, || {
        results = nodes.events("a.results");
        results.len() >= jobs.len()
    });
    let results = by_job(&results);
    let finished = by_job(restored_results);
    let dead = by_job(restored_dead);
    assert_eq!(results.keys().copied().collect::<BTreeSet<_>>(), jobs.iter().map(position).collect());
    let runs = fs::read_to_string(nodes.data.join("runs")).unwrap();
    let runs: BTreeSet<_> = runs.lines().collect();
    for job in &jobs {
        let at = position(job);
        let name = job["payload"].as_str().unwrap();
        let outcome = results[&at]["outcome"].as_str().unwrap();
        let payload = results[&at]["payload"].as_str().unwrap();
        assert!(!["succeeded", "failed"].contains(&outcome) || payload.contains(name), "{name} has {}", results[&at]);
        // A job stays open until its dead letter is stored too.
        let was_finished = finished.contains_key(&at) && (outcome != "dead-lettered" || dead.contains_key(&at));
        assert!(!(was_finished && runs.contains(name)), "{name} ran again after {}", results[&at]);
    }
    assert!(NEW.map(job).all(|name| runs.contains(&*name)), "a new job did not run");
    let dead_lettered = results.iter().filter(|(_, result)| result["outcome"] == "dead-lettered").map(|(at, _)| at);
    assert!(dead_lettered.eq(by_job(&nodes.events("a.jobs.dead")).keys()), "dead letters and results differ");

    let counts = ["succeeded", "failed", "dead-lettered", "cancelled"].map(|outcome| {
        let count = restored_results.iter().filter(|result| result["outcome"] == outcome).count();
        assert!(count > 0, "no restored result is {outcome}");
        format!("{count} {outcome}")
    });
    let open_count = jobs.len() - finished.len() - NEW.count();
    println!("queue: no finished job ran again ({})", counts.join(", "));
    println!(
        "queue: {open_count} open and {} new jobs ran; all {} have one result, their own",
        NEW.count(),
        jobs.len()
    );
}

fn check_circuit(nodes: &Nodes, events: &[Value]) {
    let even = events.iter().filter(|event| event["payload"].as_str().unwrap().contains("\"even\":true"));
    let expected: BTreeMap<_, _> = even.map(|event| (position(event), event)).collect();
    let mut outputs = vec![];
    eventually("the circuit catches up", TIMEOUT, || {
        outputs = nodes.events("a.even");
        outputs.len() >= expected.len()
    });
    let outputs = by_job(&outputs);
    assert!(outputs.keys().eq(expected.keys()), "the circuit's outputs have other causes than its inputs");
    assert!(outputs.iter().all(|(at, output)| output["payload"] == expected[at]["payload"]));
    println!("circuit: one output for each of {} matching events, restored or new", expected.len());
}

fn check_group(nodes: &Nodes, events: &[Value], commits: [u64; 2]) {
    let unread = events.iter().map(position).filter(|(partition, offset)| *offset >= commits[*partition as usize]);
    let unread: BTreeSet<_> = unread.collect();
    let member = Recorder::start(&mut nodes.arqon("consume a.events --group billing"));
    eventually("the group reads to the end", TIMEOUT, || member.count() >= unread.len());
    assert_eq!(member.documents().iter().map(position).collect::<BTreeSet<_>>(), unread);
    println!("group: a new member read exactly the {} events from {commits:?} on", unread.len());
}

#[test]
#[ignore = "needs MinIO; ./test --full runs it"]
fn a_cluster_under_load_survives_faults_of_minio_and_is_restored_from_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut minio = Minio::start(&folder.path().join("minio"));
    let prepare = |name: &str, node_count, minio: &Minio| {
        configure(&folder.path().join(name), node_count, &Minio::url(name), &minio.settings());
        Nodes::new(&folder.path().join(name), minio.environment())
    };
    let mut original = prepare("original", 3, &minio);
    original.start(&[1, 2, 3]);
    let load = Load::start(&original);
    load.advance(&original);
    kill_leaders(&mut original, &minio, &load);
    kill_store(&original, &mut minio, &load);
    eventually("some events are only in the store", TIMEOUT, || {
        let status = original.report("archive status");
        status["topics"].as_array().into_iter().flatten().any(|topic| topic["remote_events"].as_u64() > Some(0))
    });
    let commits_min = commits(&original);
    wait_for_backup(|| original.report("archive status"));
    load.advance(&original);

    original.processes.values().for_each(|node| node.signal(Signal::KILL));
    original.processes.clear();
    let destroyed_ms = now_ms();
    let read_ends = ends(&load.group.documents());
    let seen = [
        ("a.jobs", acknowledged(&load.jobs, job)),
        ("a.events", acknowledged(&load.events, event)),
        ("a.results", load.results.documents()),
        ("a.even", load.outputs.documents()),
    ];
    drop(load);
    (1..=3).for_each(|node| fs::remove_dir_all(original.data.join(format!("node-{node}"))).unwrap());
    // No request of the dead nodes can complete after this.
    minio.restart();
    let objects = checksums(&minio.directory("original"));
    println!("killed all 3 nodes under load and deleted their disks");

    let mut nodes = prepare("restored", 2, &minio);
    let restore = |node| format!("cluster restore --from {} --config node-{node}.toml --json", Minio::url("original"));
    let reports = [1, 2].map(|node| documents(&mut nodes.arqon(&restore(node)), b"").remove(0));
    let backup_ms = reports[0]["backup"]["time_ms"].as_u64().unwrap();
    nodes.start(&[1, 2]);
    println!("restored into 2 nodes from a backup that began {} ms before the kill", destroyed_ms - backup_ms);
    // The circuit and the queue have already continued.
    let restored = |topic| {
        let events = nodes.events(topic).into_iter();
        events.filter(|event| event["time_ms"].as_u64().unwrap() <= destroyed_ms).collect::<Vec<_>>()
    };
    seen.iter().for_each(|(topic, seen)| compare(topic, seen, &restored(topic), backup_ms));
    let commits = commits(&nodes);
    let restored_ends = ends(&restored("a.events"));
    let is_safe = |at: usize| (commits_min[at]..=read_ends[at].min(restored_ends[at])).contains(&commits[at]);
    println!(
        "group: resumes at {commits:?}; it had committed {commits_min:?} before the backup and read to {read_ends:?}"
    );
    assert!(is_safe(0) && is_safe(1), "the restored partitions end at {restored_ends:?}");

    check_queue(&nodes, &restored("a.results"), &restored("a.jobs.dead"));
    publish_new(&nodes, "a.events", event);
    let events = nodes.events("a.events");
    check_circuit(&nodes, &events);
    check_group(&nodes, &events, commits);

    eventually("the old objects are copied", TIMEOUT, || nodes.report("archive status")["copying_from"] == json!([]));
    verify(&nodes);
    assert!(checksums(&minio.directory("original")) == objects, "the original's objects have changed");
    println!(
        "archive: the new one has its own copy and verify is clean; the original's {} files are unchanged",
        objects.len()
    );
}
