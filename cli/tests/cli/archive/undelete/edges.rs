//! Circuit edges that return with their topics.

use std::fs;

use serde_json::json;

use super::{Nodes, TIMEOUT, back_up, one, refused, start, text};
use crate::running::eventually;

/// Applies the circuit `x`, which leads through `topics`. Each edge has the name of its source.
fn apply(bus: &Nodes, topics: &[&str]) {
    let edges: Vec<_> = topics.windows(2).map(|it| json!({"name": it[0], "from": it[0], "to": it[1]})).collect();
    let manifest =
        json!({"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": "x"}, "spec": {"edges": edges}});
    fs::write(bus.data.join("x.json"), manifest.to_string()).unwrap();
    text(bus, "circuit apply -f x.json", "");
}

fn run(bus: &Nodes, lines: &[&str]) {
    for line in lines {
        text(bus, line, "");
    }
}

fn create(bus: &Nodes, topics: &[&str]) {
    for topic in topics {
        text(bus, &format!("topic create {topic} --partitions 2"), "");
    }
    apply(bus, topics);
}

/// Publishes a digit to `a`, and checks the digits in `topic` once it is there. One key keeps them in order.
fn pass(bus: &Nodes, digit: &str, topic: &str, expected: &str) {
    text(bus, "publish a --key k", digit);
    let read = || text(bus, &format!("consume {topic} --from earliest --stop-at-end"), "").replace('\n', "");
    eventually("the event is derived", TIMEOUT, || read().contains(digit));
    assert_eq!(read(), expected);
}

fn undelete(bus: &Nodes, arguments: &str, warning: &str) {
    for flag in ["--dry-run", "--yes"] {
        let warnings = one(bus, &format!("topic undelete {arguments} {flag}"))["warnings"].to_string();
        assert!(warnings.contains(warning), "{warnings}");
    }
}

#[test]
fn a_live_target_gets_no_duplicates_and_all_events_at_reused_offsets() {
    let folder = tempfile::tempdir().unwrap();
    let bus = start(folder.path(), &[1]);
    create(&bus, &["a", "b"]);
    run(&bus, &["circuit pause x"]);
    text(&bus, "publish a --key k", "1\n2\n");
    let backup = format!("a --backup {}", back_up(&bus));
    run(&bus, &["circuit resume x"]);
    pass(&bus, "3", "b", "123");
    for (digit, expected) in [("4", "1234"), ("5", "12345")] {
        run(&bus, &["circuit delete x --yes", "topic delete a --yes"]);
        undelete(&bus, &backup, "x/a (a -> b) returns paused");
        apply(&bus, &["a", "b"]);
        assert_eq!(one(&bus, "circuit describe x")["paused"], json!(["a"]));
        run(&bus, &["circuit resume x"]);
        pass(&bus, digit, "b", expected);
    }
    run(&bus, &["circuit delete x --yes", "topic delete a --yes", "topic alter b --partitions 4 --yes"]);
    undelete(&bus, &backup, "changed after the backup");
}

#[test]
#[ignore = "slow"]
fn a_whole_circuit_continues_after_a_failover_although_the_backup_is_newer_than_its_deletion() {
    let folder = tempfile::tempdir().unwrap();
    let mut bus = start(folder.path(), &[1, 2, 3]);
    create(&bus, &["a", "b", "c", "d"]);
    back_up(&bus);
    pass(&bus, "1", "d", "1");
    run(&bus, &["circuit delete x --yes"]);
    back_up(&bus);
    run(&bus, &["topic delete b --yes"]);
    text(&bus, "publish c --key k", "2");
    text(&bus, "publish a --key k", "3");
    let leader = bus.report("cluster status")["metadata_leader"].as_u64().unwrap();
    run(&bus, &["topic undelete b --yes --no-wait"]);
    bus.processes.remove(&leader);
    eventually("the topic is back", TIMEOUT, || bus.report("topic undelete b")["state"] == "restored");
    run(&bus, &["circuit resume x"]);
    pass(&bus, "4", "d", "1234");
}

#[test]
#[ignore = "slow"]
fn an_edge_returns_with_its_second_end_and_derives_what_the_target_has_lost() {
    for is_source_first in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let bus = start(folder.path(), &[1]);
        create(&bus, &["a", "b"]);
        pass(&bus, "1", "b", "1");
        let target = format!("b --backup {}", back_up(&bus));
        pass(&bus, "2", "b", "12");
        let source = format!("a --backup {}", back_up(&bus));
        pass(&bus, "3", "b", "123");
        run(&bus, &["circuit delete x --yes", "topic delete a --yes", "topic delete b --yes"]);
        let order = if is_source_first { [source, target] } else { [target, source] };
        undelete(&bus, &order[0], "is deleted too");
        undelete(&bus, &order[1], "returns paused");
        run(&bus, &["circuit resume x"]);
        pass(&bus, "4", "b", "124");
    }
}

#[test]
#[ignore = "slow"]
fn an_edge_that_would_repeat_events_is_resumed_only_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let bus = start(folder.path(), &[1]);
    create(&bus, &["a", "b", "c"]);
    let backup = format!("b --backup {}", back_up(&bus));
    pass(&bus, "1", "c", "1");
    run(&bus, &["circuit delete x --yes", "topic delete b --yes"]);
    undelete(&bus, &backup, "c has outputs of events that b has lost");
    refused(&bus, "circuit resume x", "arqon circuit resume x b");
    run(&bus, &["circuit resume x a"]);
    pass(&bus, "2", "b", "12");
    run(&bus, &["circuit resume x b --from latest", "circuit resume x"]);
    pass(&bus, "3", "c", "13");
}

#[test]
#[ignore = "slow"]
fn a_restored_rig_gets_no_job_again() {
    let folder = tempfile::tempdir().unwrap();
    let bus = start(folder.path(), &[1]);
    run(&bus, &["topic create a", "topic create rig.jobs --exclusive"]);
    apply(&bus, &["a", "rig.jobs"]);
    let backup = format!("rig.jobs --backup {}", back_up(&bus));
    pass(&bus, "1", "rig.jobs", "1");
    run(&bus, &["circuit delete x --yes", "topic delete rig.jobs --all --yes", "quota set --partitions 1"]);
    refused(&bus, "topic undelete rig.jobs --dry-run", "quota");
    run(&bus, &["quota set --partitions 100"]);
    undelete(&bus, &backup, "its next outputs reach rig.jobs");
    refused(&bus, "circuit resume x", "--refire");
    refused(&bus, "circuit resume x a", "--refire");
    run(&bus, &["circuit resume x a --from latest"]);
    pass(&bus, "2", "rig.jobs", "2");
}
