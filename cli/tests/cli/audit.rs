//! `arqon audit`. `deploy/tests/test_audit.py` covers an audit topic without a leader.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::running::{Cluster, arqon, documents, fail, succeed};

fn token(data: &Path, args: &str) -> String {
    succeed(arqon(&["token", "--key"]).arg(data.join("token.pem")).args(args.split(' ')), b"").trim().to_owned()
}

fn with(cluster: &Cluster, token: &str, args: &str) -> Command {
    let mut command = cluster.arqon(&args.split(' ').collect::<Vec<_>>());
    command.env("ARQON_TOKEN", token);
    command
}

/// `SUBJECT OUTCOME OPERATION OBJECT` of each record.
fn brief(records: &[Value]) -> Vec<String> {
    let line = |record: &Value| {
        ["subject", "outcome", "operation", "object"].map(|name| record[name].as_str().unwrap()).join(" ")
    };
    records.iter().map(line).collect()
}

#[test]
fn changes_on_every_port_are_recorded_for_their_tenant() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("bus");
    let cluster = Cluster::start(1, &data);
    let root = cluster.text("token");
    let ada = token(&data, "--tenant acme --subject ada --role admin");
    let bob = token(&data, "--tenant acme --subject bob\u{1b}[2J --permission read:*");
    let ada_does = |args: &str| succeed(&mut with(&cluster, &ada, args), b"the payload\n");
    let shield = cluster.text("shield");

    succeed(&mut with(&cluster, &root, "topic create other.events"), b"");
    ada_does("topic create a.jobs --partitions 1");
    ada_does("publish a.jobs");
    ada_does("topic list");
    ada_does("queue pause a.jobs");
    ada_does("operator stop lasers");
    ada_does(&format!("job cancel a.jobs/0/0 --reason obsolete --server {shield}"));
    fail(&mut with(&cluster, &bob, &format!("job cancel a.jobs/0/0 --server {shield}")), b"", 1);
    fail(&mut with(&cluster, &bob, "topic create b.events"), b"", 1);

    let records = documents(&mut with(&cluster, &ada, "audit --json"), b"");
    assert_eq!(
        brief(&records),
        [
            "ada succeeded CreateTopic a.jobs",
            "ada succeeded PauseQueue a.jobs",
            "ada succeeded StopOperator lasers",
            "ada succeeded CancelJob a.jobs/0/0",
            "bob\u{1b}[2J denied CancelJob a.jobs/0/0",
            "bob\u{1b}[2J denied CreateTopic b.events",
        ]
    );
    for record in &records {
        assert!(record["tenant"] == "acme" && record["token_id"].is_string(), "{record}");
        assert!(record["client"].as_str().is_some_and(|address| address.starts_with("127.")), "{record}");
        assert_eq!(record["shield"].is_string(), record["operation"] == "CancelJob", "{record}");
    }
    assert_eq!(
        (&records[1]["parameters"]["paused"], &records[3]["parameters"]["reason"]),
        (&json!(true), &json!("obsolete"))
    );
    assert!(records[5]["error"].as_str().unwrap().contains("admin:b.events"), "{}", records[5]);
    let table = ada_does("audit");
    assert!(table.lines().count() == 7 && table.contains(r"bob\u{1b}[2J") && !table.contains("payload"), "{table}");

    let count =
        |token: &str, args: &str| documents(&mut with(&cluster, token, &format!("audit --json {args}")), b"").len();
    assert_eq!([count(&root, "--since 1h"), count(&root, "--all"), count(&root, "--all --subject ada")], [1, 7, 4]);
    assert_eq!(count(&ada, "--since 2200-01-01"), 0);
    assert!(fail(&mut with(&cluster, &ada, "audit --all"), b"", 1).contains("admin:cluster"));
    assert!(fail(&mut with(&cluster, &bob, "audit"), b"", 1).contains("admin:audit"));

    let mut follower = with(&cluster, &root, "audit --follow --json").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("other.events"));
    succeed(&mut with(&cluster, &root, "topic delete other.events --yes"), b"");
    assert!(lines.next().unwrap().unwrap().contains("DeleteTopic"));
    follower.kill().unwrap();
    follower.wait().unwrap();

    for args in [
        "publish system.audit",
        "consume system.audit",
        "topic delete system.audit --yes",
        "topic alter system.audit --retention 1s --yes",
    ] {
        fail(&mut with(&cluster, &root, args), b"forged\n", 1);
    }

    check_that_denials_are_limited(cluster, &data);
}

fn check_that_denials_are_limited(cluster: Cluster, data: &Path) {
    let eve = token(data, "--tenant local --subject eve --permission read:*");
    for _ in 0..23 {
        fail(&mut with(&cluster, &eve, "topic create a.events"), b"", 1);
    }
    // A stopping node records the sum of the other attempts.
    cluster.stop();
    let cluster = Cluster::start(1, data);
    let records = documents(&mut cluster.arqon(&["audit", "--json", "--subject", "eve"]), b"");
    assert_eq!(brief(&records), [&["eve denied CreateTopic a.events"; 20][..], &["eve denied Summary "]].concat());
    assert_eq!(records[20]["parameters"]["count"], 3);
}
