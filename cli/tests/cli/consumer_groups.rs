//! Consumer groups: several processes that share the events of a topic.

use std::{
    process::{Child, Stdio},
    time::Duration,
};

use serde_json::{Value, json};

use crate::running::{Cluster, documents, eventually, fail, succeed};

const CONSUME: [&str; 4] = ["consume", "a.events", "--group", "g"];

fn lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(ToOwned::to_owned).collect();
    lines.sort();
    lines
}

fn describe(cluster: &Cluster) -> Value {
    documents(&mut cluster.arqon(&["group", "describe", "a.events", "g", "--json"]), b"").remove(0)
}

/// Waits until the group's description satisfies a condition.
fn until(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) {
    eventually(what, Duration::from_secs(60), || condition(&describe(cluster)));
}

/// Publishes events with distinct keys, so that every partition gets some.
fn publish(cluster: &Cluster, texts: &[String]) {
    for text in texts {
        succeed(&mut cluster.arqon(&["publish", "a.events", "--key", text]), text.as_bytes());
    }
}

/// A script prints a few events per run, each once. Then the group is reset to read them again.
#[test]
fn exactly_the_printed_events_are_committed_and_a_reset_redelivers_them() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    let consume = |limit: &str| {
        let args = [&CONSUME[..], &["--limit", limit]].concat();
        lines(&succeed(&mut cluster.arqon(&args), b""))
    };
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--partitions", "3"]), b"");
    let texts: Vec<String> = (10..40).map(|number| number.to_string()).collect();
    succeed(&mut cluster.arqon(&["publish", "a.events"]), texts.join("\n").as_bytes());
    let mut all = [consume("7"), consume("13"), consume("10")].concat();
    all.sort();
    assert_eq!(all, texts);
    let group = describe(&cluster);
    let lags: Vec<_> = group["partitions"].as_array().unwrap().iter().map(|at| at["lag"].clone()).collect();
    assert_eq!((lags, &group["members"]), (vec![json!(0); 3], &json!([])));

    succeed(&mut cluster.arqon(&["group", "reset", "a.events", "g", "--to", "earliest"]), b"");
    assert_eq!(consume("30"), texts);
    let error = fail(&mut cluster.arqon(&["group", "reset", "a.events", "h", "--to", "earliest"]), b"", 1);
    assert!(error.contains("TARGET_NOT_FOUND") && error.contains("\"h\""), "{error}");
    let error = fail(&mut cluster.arqon(&["group", "reset", "a.events", "g", "--to", "5"]), b"", 1);
    assert!(error.contains("specify the partition"), "{error}");
    let error = fail(&mut cluster.arqon(&["group", "describe", "a.events", "h"]), b"", 1);
    assert!(error.contains("its groups: g"), "{error}");
    succeed(&mut cluster.arqon(&["group", "delete", "a.events", "g", "--yes"]), b"");
    cluster.stop();
}

fn stop(process: Child) -> Vec<String> {
    let pid = process.id().to_string();
    succeed(std::process::Command::new("kill").args(["-INT", &pid]), b"");
    let output = process.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    lines(&String::from_utf8(output.stdout).unwrap())
}

#[test]
#[ignore = "slow"]
fn members_share_the_partitions_and_release_them_on_exit() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--partitions", "4"]), b"");
    let start = || cluster.arqon(&CONSUME).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let owners = |group: &Value| {
        let partitions = group["partitions"].as_array().unwrap().iter();
        let settled = partitions.filter(|at| at["moves"] == json!(false) && !at["lag"].is_null());
        settled.filter_map(|at| at["owner"].as_str().map(ToOwned::to_owned)).collect::<Vec<_>>()
    };
    let spread = |group: &Value, count: usize| {
        let owners = owners(group);
        owners.len() == 4 && owners.iter().collect::<std::collections::BTreeSet<_>>().len() == count
    };
    let first = start();
    let is_there = || succeed(&mut cluster.arqon(&["group", "list", "a.events"]), b"").contains("g ");
    eventually("the group is there", Duration::from_secs(60), is_there);
    let second = start();
    until(&cluster, "two share them", |group| spread(group, 2));
    let error = fail(&mut cluster.arqon(&["group", "reset", "a.events", "g", "--to", "latest"]), b"", 1);
    assert!(error.contains("in use by 2 members") && error.contains("stop them first"), "{error}");
    let texts: Vec<String> = (10..50).map(|number| number.to_string()).collect();
    publish(&cluster, &texts[..20]);
    let is_done = |group: &Value| group["partitions"].as_array().unwrap().iter().all(|at| at["lag"] == json!(0));
    until(&cluster, "all is committed", is_done);
    let mut printed = stop(first);
    assert!(!printed.is_empty() && printed.len() < 20, "{printed:?}");
    // The member left explicitly, so the group does not wait for its session to expire.
    assert!(spread(&describe(&cluster), 1));
    publish(&cluster, &texts[20..]);
    until(&cluster, "all is committed", is_done);
    printed.extend(stop(second));
    printed.sort();
    assert_eq!(printed, texts, "each was printed once");
    cluster.stop();
}
