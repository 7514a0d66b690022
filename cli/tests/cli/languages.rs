//! Interoperability with other languages: the client in `examples/python-client`, `/metrics` as parsed by Prometheus,
//! and the `.proto` files as compiled by protoc.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::running::{Cluster, Role, arqon, eventually, succeed};

fn project() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// `python3`, if it has the module. `./test --ci` installs the modules that these tests need.
fn python(module: &str) -> Option<Command> {
    let found = Command::new("python3").args(["-c", &format!("import {module}")]).output();
    if found.is_ok_and(|output| output.status.success()) {
        return Some(Command::new("python3"));
    }
    arqon_test_support::skip(&format!("tests that need python3 with the module {module}"));
    None
}

/// The samples of a metrics page, keyed by name and labels. Fails on a duplicate series.
fn samples(url: &str) -> BTreeMap<(String, BTreeMap<String, String>), f64> {
    let mut python = Command::new("python3");
    let text = succeed(python.arg(project().join("cli/tests/cli/metrics.py")).arg(url), b"");
    let read: Vec<(String, BTreeMap<String, String>, f64)> = serde_json::from_str(&text).unwrap();
    let count = read.len();
    let samples: BTreeMap<_, _> = read.into_iter().map(|(name, labels, value)| ((name, labels), value)).collect();
    assert_eq!(samples.len(), count, "{url} has a duplicate series");
    samples
}

/// Dashboards read these names.
const NAMES: &str = include_str!("metric-names.txt");

#[test]
fn prometheus_reads_the_metrics_of_every_role() {
    if python("prometheus_client").is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_new(1, folder.path());
    let node = format!("{}/metrics", cluster.text("console"));
    // The histogram buckets are the same before and after the first observation.
    let buckets =
        |url: &str| -> BTreeSet<_> { samples(url).into_keys().filter(|(name, _)| name.ends_with("_bucket")).collect() };
    succeed(&mut cluster.arqon(&["topic", "create", "a.jobs"]), b"");
    let empty = buckets(&node);
    succeed(&mut cluster.arqon(&["publish", "a.jobs"]), b"job\n");
    assert_eq!(buckets(&node), empty);

    // A worker that accepts the job and never responds.
    let worker = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = folder.path().join("shim.toml");
    std::fs::write(folder.path().join("shim.token"), cluster.text("token")).unwrap();
    let shim = format!(
        "servers = [{:?}]\ntoken_file = \"shim.token\"\noperator_id = \"a\"\noperator_type = \"generic\"\nversion = \"1\"\n\
         jobs_topic = \"a.jobs\"\nurl = \"http://{}/\"\nadmin_listen = \"127.0.0.1:0\"\n",
        cluster.text("server"),
        worker.local_addr().unwrap()
    );
    std::fs::write(&config, shim).unwrap();
    let (_shim, ready) = Role::start(arqon(&["operator", "http", "--config"]).arg(&config));
    let shield = std::fs::read_to_string(folder.path().join("shield.toml")).unwrap();
    let shield: toml::Table = toml::from_str(&shield).unwrap();
    let pages = [
        node,
        format!("http://{}/metrics", shield["admin"].as_str().unwrap()),
        format!("http://{}/metrics", ready["admin"].as_str().unwrap()),
    ];
    let all: Vec<_> = pages.iter().flat_map(|page| samples(page)).collect();
    let value = |name: &str| all.iter().find(|((known, _), _)| known == name).map(|(_, value)| *value);
    assert!(value("arqon_produce_commit_seconds_count") >= Some(1.0));
    let missing: Vec<_> = NAMES.lines().filter(|name| value(name).is_none()).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn protoc_compiles_the_proto_files() {
    let run = |mut protoc: Command| {
        let folder = project().join("proto/proto");
        let mut files: Vec<_> =
            std::fs::read_dir(folder.join("arqonbus/v1")).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        assert!(files.len() >= 5);
        succeed(protoc.arg("-I").arg(&folder).arg("--descriptor_set_out=/dev/null").args(files), b"");
    };
    if Command::new("protoc").arg("--version").output().is_ok() {
        run(Command::new("protoc"));
    } else if let Some(mut python) = python("grpc_tools.protoc") {
        python.args(["-m", "grpc_tools.protoc"]);
        run(python);
    }
}

/// The Python client, connected to a cluster.
struct Client {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStdout>>,
}

impl Client {
    fn start(cluster: &Cluster, action: &str) -> Self {
        let mut command = Command::new("python3");
        command.arg(project().join("examples/python-client/arqonbus_client.py")).args([action, "a.events"]);
        command
            .env("ARQON_SERVER", cluster.text("server"))
            .env("ARQON_TOKEN", cluster.text("token"))
            .env_remove("ARQON_CA");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("the client is still running").unwrap()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Each node is killed while the client writes and reads. Writes in flight are retried, and must be stored once.
#[test]
#[ignore = "slow"]
fn the_python_client_writes_and_reads_once_and_in_order_through_killed_nodes() {
    const ROUND: usize = 50;
    if python("zlib").is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, folder.path());
    succeed(&mut cluster.arqon(&["topic", "create", "a.events", "--replication", "3"]), b"");
    let are_up = || {
        // There is no output while the queried node is down.
        let output = cluster.arqon(&["cluster", "status", "--json"]).output().unwrap();
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        nodes.len() == 3 && nodes.iter().all(|node| node["reachable"] == true && node["not_ready"].is_null())
    };
    let mut publisher = Client::start(&cluster, "publish");
    let mut reader = Client::start(&cluster, "read");
    let mut input = publisher.child.stdin.take().unwrap();
    let mut written = 0;
    for pid in &cluster.pids()[..3] {
        for number in written..written + 2 * ROUND {
            writeln!(input, "{number}").unwrap();
        }
        for number in written..written + 2 * ROUND {
            if number == written + ROUND {
                kill_process(Pid::from_raw(*pid).unwrap(), Signal::KILL).unwrap();
            }
            assert_eq!(publisher.line(), number.to_string());
        }
        written += 2 * ROUND;
        eventually("the node rejoins", Duration::from_secs(60), are_up);
    }
    for number in 0..written {
        assert_eq!(reader.line(), format!("{number} {number}"));
    }
    cluster.stop();
}
