//! Deleted topics that come back into the running cluster.

mod edges;

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::processes::{Nodes, Process};
use super::{TIMEOUT, configure, files, wait_for_backup};
use crate::running::{documents, eventually, fail, succeed};

const SHORT_RETENTION: &str = "backup_retention_ms = 2000";
const LONG_RETENTION: &str = "backup_retention_ms = 3600000";

fn edit_configs(data: &Path, nodes: &[u64], old: &str, new: &str) {
    for node in nodes {
        let file = data.join(format!("node-{node}.toml"));
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
    }
}

/// A cluster that keeps all of its backups.
fn start(folder: &Path, nodes: &[u64]) -> Nodes {
    let data = folder.join("bus");
    configure(&data, nodes.len() as u32, "../archive", "");
    edit_configs(&data, nodes, SHORT_RETENTION, LONG_RETENTION);
    let mut bus = Nodes::new(&data, Vec::new());
    bus.start(nodes);
    bus
}

fn text(bus: &Nodes, line: &str, input: &str) -> String {
    succeed(&mut bus.arqon(line), input.as_bytes())
}

fn one(bus: &Nodes, line: &str) -> Value {
    documents(bus.arqon(line).arg("--json"), b"").remove(0)
}

fn refused(bus: &Nodes, line: &str, reason: &str) {
    let error = fail(&mut bus.arqon(line), b"", 1);
    assert!(error.contains(reason), "{line}: {error}");
}

/// Returns the number of a backup that has everything so far.
fn back_up(bus: &Nodes) -> u64 {
    // The checkpoints of the first one may be older than its time.
    (0..2).for_each(|_| wait_for_backup(|| bus.report("archive status")));
    bus.report("archive status")["backup"]["number"].as_u64().unwrap()
}

#[test]
fn queues_return_paused_with_their_results_and_ids_and_no_rig_fires_again() {
    let folder = tempfile::tempdir().unwrap();
    let bus = start(folder.path(), &[1]);
    for (queue, flag) in [("a.jobs", "--partitions=1"), ("rig.jobs", "--exclusive")] {
        text(&bus, &format!("topic create {queue} {flag}"), "");
        text(&bus, &format!("publish {queue} --job-id first"), "done\n");
        text(&bus, &format!("work {queue} --group g --limit 1 --exec cat"), "");
        text(&bus, &format!("publish {queue}"), "open\n");
    }
    succeed(bus.arqon("schedule set yearly --topic a.jobs --cron").arg("0 0 1 1 *"), b"");
    let events = ["a.jobs", "a.results"].map(|topic| bus.events(topic));
    let backup = back_up(&bus);

    refused(&bus, "topic undelete a.jobs --yes", "ALREADY_EXISTS");
    assert_eq!(one(&bus, "topic delete a.jobs --yes")["undo"]["also_replaced"], json!(["a.results", "a.jobs.dead"]));
    let commands = "arqon topic delete a.results && arqon topic delete a.jobs.dead && arqon topic undelete a.jobs";
    refused(&bus, "topic undelete a.jobs --yes", commands);
    text(&bus, "topic delete a.results --yes", "");
    text(&bus, "topic delete a.jobs.dead --yes", "");
    let other = text(&bus, "token --tenant other --subject ada --key token.pem --permission admin:*", "");
    let error = fail(bus.arqon("topic undelete a.jobs --yes").env("ARQON_TOKEN", other.trim()), b"", 1);
    assert!(error.contains("TARGET_NOT_FOUND"), "{error}");
    let plan = one(&bus, "topic undelete a.jobs --dry-run");
    assert_eq!(plan["partitions"], 3);
    assert!(plan["warnings"].to_string().contains("the partition count (1) of the backup"), "{plan}");
    assert_eq!(one(&bus, "topic undelete a.jobs --yes")["state"], "restored");
    assert_eq!(["a.jobs", "a.results"].map(|topic| bus.events(topic)), events);
    assert_eq!(one(&bus, "schedule list")["schedules"][0]["paused"], true);
    text(&bus, "topic create copies", "");
    let circuit = "apiVersion: arqonbus/v1\nkind: Circuit\nmetadata: {name: c}\n\
                   spec: {edges: [{name: e, from: a.results, to: copies}]}\n";
    let plan = text(&bus, "apply -f - --dry-run --json", circuit);
    assert!(plan.contains("starts paused, because a.results was restored"), "{plan}");
    assert_eq!(one(&bus, "topic describe a.jobs")["leaders"][0]["paused"], json!([""]));
    assert_eq!(text(&bus, "publish a.jobs --job-id first --wait", "done\n"), "done\n");
    text(&bus, "queue resume a.jobs", "");
    assert_eq!(one(&bus, "work a.jobs --group g --limit 1 --exec cat")["offset"], 1);

    // The open job fires after the backup, and the stop is not in the backup either.
    text(&bus, "work rig.jobs --group g --limit 1 --exec cat", "");
    text(&bus, "operator stop rig.jobs", "");
    text(&bus, "topic delete rig.jobs --all --yes", "");
    text(&bus, &format!("topic undelete rig.jobs --backup {backup} --yes"), "");
    let results = text(&bus, "consume rig.results --from earliest --limit 2", "");
    assert!(results.starts_with("done\n") && results.contains("EFFECT_UNKNOWN"), "{results}");
    text(&bus, "queue acknowledge rig.jobs --reason off", "");
    text(&bus, "queue resume rig.jobs", "");
    text(&bus, "publish rig.jobs", "new\n");
    let _worker = Process::spawn(bus.arqon("work rig.jobs --group g --exec").arg("tee -a fired"));
    eventually("the stop holds", TIMEOUT, || text(&bus, "job show rig.jobs/0/2", "").contains("is stopped"));
    assert!(!bus.data.join("fired").exists());
    text(&bus, "operator resume rig.jobs", "");
    text(&bus, "consume rig.results --from earliest --limit 3", "");
    assert_eq!(fs::read_to_string(bus.data.join("fired")).unwrap().trim(), "new");
}

#[test]
#[ignore = "slow"]
fn a_compacted_topic_returns_twice_from_one_backup_with_its_group_positions() {
    let folder = tempfile::tempdir().unwrap();
    let bus = start(folder.path(), &[1]);
    text(&bus, "topic create table --compact", "");
    text(&bus, "publish table --key a", "replaced\nfirst\n");
    text(&bus, "publish table --key b", "second\n");
    text(&bus, "topic compact table --yes", "");
    assert_eq!(text(&bus, "consume table --group g --limit 1", ""), "first\n");
    let events = bus.events("table");
    let backup = back_up(&bus);
    for _ in 0..2 {
        text(&bus, "publish table --key c", "later\n");
        assert_eq!(text(&bus, "consume table --group g --limit 2", ""), "second\nlater\n");
        assert_eq!(text(&bus, "consume table --group newer --limit 3", ""), "first\nsecond\nlater\n");
        text(&bus, "topic delete table --yes", "");
        text(&bus, &format!("topic undelete table --backup {backup} --yes"), "");
        assert_eq!(bus.events("table"), events);
    }
    assert_eq!(text(&bus, "consume table --group g --limit 1", ""), "second\n");
}

/// The metadata leader dies as the restore starts, and returns when the objects of that time have been deleted.
#[test]
#[ignore = "slow"]
fn a_restore_survives_a_failover_and_the_expiry_of_its_backup() {
    let folder = tempfile::tempdir().unwrap();
    let mut bus = start(folder.path(), &[1, 2, 3]);
    text(&bus, "topic create events --partitions 1", "");
    text(&bus, "publish events", "before\n");
    back_up(&bus);
    let has_event = |path: &Path| fs::read(path).is_ok_and(|bytes| bytes.windows(6).any(|it| it == b"before"));
    let originals: Vec<_> = files(&folder.path().join("archive")).into_iter().filter(|it| has_event(it)).collect();
    text(&bus, "topic delete events --yes", "");
    let leader = bus.report("cluster status")["metadata_leader"].as_u64().unwrap();
    text(&bus, "topic undelete events --yes --no-wait", "");
    bus.processes.remove(&leader);
    eventually("the topic is back", TIMEOUT, || bus.report("topic undelete events")["state"] == "restored");
    assert_eq!(one(&bus, "topic undelete events")["topics"], json!(["events"]));
    text(&bus, "publish events", "after\n");

    bus.processes.clear();
    edit_configs(&bus.data, &[1, 2, 3], LONG_RETENTION, SHORT_RETENTION);
    for node in (1..=3).filter(|node| *node != leader) {
        let process = Process::spawn(&mut bus.arqon(&format!("node --log-level error --config node-{node}.toml")));
        bus.processes.insert(node, process);
    }
    eventually("the originals are deleted", TIMEOUT, || originals.iter().any(|path| !path.exists()));
    bus.start(&[leader]);
    assert_eq!(text(&bus, "consume events --from earliest --stop-at-end", ""), "before\nafter\n");
}
