//! A node's limits on open files and allocator arenas.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::running::{Cluster, Role, arqon, eventually, fail, run, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node without a Shield, from the configuration that `arqon up` wrote.
struct Setup {
    config: PathBuf,
    token: String,
    greedy_token: String,
}

impl Setup {
    fn new(data: &Path) -> Self {
        let cluster = Cluster::start(1, data);
        let token = cluster.text("token");
        cluster.stop();
        let mut mint = arqon(&["token", "--tenant", "greedy", "--subject", "admin", "--role", "admin", "--key"]);
        let greedy_token = succeed(mint.arg(data.join("token.pem")), b"").trim().to_owned();
        Self { config: data.join("node-1.toml"), token, greedy_token }
    }

    /// Runs the node with a hard limit of `file_count`, and a soft limit that is too low for it.
    fn node(&self, file_count: u32) -> Command {
        let script = format!("ulimit -S -n 32 && ulimit -H -n {file_count} && exec \"$0\" node --config \"$1\"");
        let mut command = Command::new("sh");
        command.args(["-c", &script, env!("CARGO_BIN_EXE_arqon")]).arg(&self.config).stdin(Stdio::null());
        command
    }
}

fn client(node: &Value, token: &str, args: &[&str]) -> Command {
    let mut command = arqon(args);
    command.env("ARQON_SERVER", node["client"].as_str().unwrap()).env("ARQON_TOKEN", token);
    command
}

/// The response of the admin port, or an empty string while it is not listening.
pub fn get(node: &Value, path: &str) -> String {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(node["admin"].as_str().unwrap()) {
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        let _ = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
    }
    response
}

#[test]
fn a_node_rejects_replicas_over_its_file_limit_and_keeps_serving() {
    let folder = tempfile::tempdir().unwrap();
    let setup = Setup::new(folder.path());
    let (role, node) = Role::start(&mut setup.node(256));
    let own = |args: &[&str]| client(&node, &setup.token, args);
    let greedy = |args: &[&str]| client(&node, &setup.greedy_token, args);
    assert!(get(&node, "/metrics").contains("\narqon_replicas_max 27\n"));

    // Six replicas belong to system topics.
    succeed(&mut own(&["topic", "create", "mine"]), b"");
    succeed(&mut greedy(&["topic", "create", "many", "--partitions", "20"]), b"");
    for args in [&["topic", "create", "more"][..], &["topic", "alter", "many", "--partitions", "40"]] {
        let error = fail(&mut greedy(args), b"", 1);
        assert!(error.contains("can hold 27 under the open-file limit of 256") && error.contains("delete"), "{error}");
    }

    // Together these are more connections than the node has files.
    let silent = |port: &str| (0..90).map(|_| TcpStream::connect(node[port].as_str().unwrap()).unwrap()).collect();
    let flood: [Vec<TcpStream>; 4] = ["client", "control", "admin", "peer"].map(silent);
    succeed(&mut own(&["publish", "mine"]), b"still here\n");
    let status: Value = serde_json::from_str(&succeed(&mut own(&["cluster", "status", "--json"]), b"")).unwrap();
    assert_eq!(status["nodes"][0]["replica_count_max"], 27);
    assert_eq!(status["nodes"][0]["problems"], serde_json::json!([]));
    assert!(get(&node, "/readyz").ends_with("\r\nready\n"));
    drop((flood, role));

    // With a lower limit it opens the oldest replicas and reports the problem. It prints nothing, as it is not ready.
    let _role = Role::spawn(&mut setup.node(160));
    let complaint = "the node has 27 partition replicas but can hold 8 under the open-file limit of 160";
    eventually("the node reports the problem", TIMEOUT, || get(&node, "/readyz").contains(complaint));
    succeed(&mut own(&["publish", "mine"]), b"and again\n");
    assert!(run(&mut greedy(&["topic", "delete", "many", "--yes"]), b"").status.success());
    eventually("the node is ready", TIMEOUT, || get(&node, "/readyz").ends_with("\r\nready\n"));
}

#[test]
#[cfg(target_env = "gnu")]
fn blocking_threads_get_no_allocator_arenas_of_their_own() {
    // Except for the main thread's, an arena is an aligned region of this size whose unused end is inaccessible.
    const ARENA_BYTES: u64 = 64 << 20;
    let folder = tempfile::tempdir().unwrap();
    let setup = Setup::new(folder.path());
    let (role, node) = Role::start(setup.node(1024).env_remove("MALLOC_ARENA_MAX").env_remove("GLIBC_TUNABLES"));
    succeed(&mut client(&node, &setup.token, &["topic", "create", "events", "--partitions", "8"]), b"");

    let maps = std::fs::read_to_string(format!("/proc/{}/maps", role.pid())).unwrap();
    let address = |line: &str, index| u64::from_str_radix(line.split(['-', ' ']).nth(index).unwrap(), 16).unwrap();
    let is_arena = |(used, unused): &(&str, &str)| {
        let start = address(used, 0);
        start.is_multiple_of(ARENA_BYTES) && unused.contains("---p") && address(unused, 1) >= start + ARENA_BYTES
    };
    let arena_count = maps.lines().zip(maps.lines().skip(1)).filter(is_arena).count();
    assert!((1..=std::thread::available_parallelism().unwrap().get()).contains(&arena_count), "{maps}");
}
