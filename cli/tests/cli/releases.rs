//! The data and the JSON output of earlier releases.
//!
//! `fixtures/COMMIT.tar.gz` is the data directory of a node of that release, which was killed. `fixtures/COMMIT.jsonl` has
//! what the release printed for it, without the fields that change over time.

use std::{fs, process::Command};

use serde_json::Value;

use crate::running::{Cluster, documents, prepare, succeed};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

/// Whether `new` equals `old`, apart from added fields.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| extends(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn a_node_of_release_0_3_0_keeps_its_data_and_continues_its_work() {
    keeps_its_data_and_continues_its_work("c14a577");
}

#[test]
fn a_node_of_release_0_4_0_keeps_its_data_and_continues_its_work() {
    keeps_its_data_and_continues_its_work("b09df795");
}

fn keeps_its_data_and_continues_its_work(commit: &str) {
    let data = tempfile::tempdir().unwrap();
    prepare(1, data.path());
    succeed(Command::new("tar").arg("-xzf").arg(format!("{FIXTURES}/{commit}.tar.gz")).current_dir(&data), b"");
    let cluster = Cluster::start(1, data.path());
    let arqon = |line: &str| cluster.arqon(&Vec::from_iter(line.split(' ')));
    for line in fs::read_to_string(format!("{FIXTURES}/{commit}.jsonl")).unwrap().lines() {
        let recorded: Value = serde_json::from_str(line).unwrap();
        let output = documents(arqon(recorded["command"].as_str().unwrap()).arg("--json"), b"").into();
        assert!(extends(&output, &recorded["output"]), "{recorded} is now {output}");
    }

    // Two jobs are finished, and two with priorities wait for a GPU.
    succeed(&mut arqon("work a.jobs --group g --label gpu --exec cat --limit 2"), b"");
    assert_eq!(succeed(&mut arqon("consume a.results --from earliest --stop-at-end"), b""), "ONE\nTWO\nhigh\nlow\n");
    succeed(&mut arqon("cluster finish-upgrade"), b"");
    succeed(&mut arqon("publish kept.events"), b"4\n");
    assert_eq!(succeed(&mut arqon("consume copy.events --from earliest --limit 4"), b""), "1\n2\n3\n4\n");
}
