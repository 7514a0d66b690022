//! Runs the built `arqon`, and clusters of it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// `arqon`, without the environment variables that it would inherit and read.
pub fn arqon(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_arqon"));
    for name in [
        "ARQON_SERVER",
        "ARQONBUS_URL",
        "ARQON_TOKEN",
        "ARQONBUS_TOKEN",
        "ARQON_TOKEN_FILE",
        "ARQON_CONTROL",
        "RUST_LOG",
    ] {
        command.env_remove(name);
    }
    command.args(args).stdin(Stdio::null());
    command
}

/// `arqon` as the administrator of nodes that run in this process. The words of `line` are its arguments.
pub fn administer(cluster: &arqon_test_cluster::Cluster, line: &str) -> Command {
    let list = |address: fn(&arqon_spine::ListenAddresses) -> std::net::SocketAddr| {
        Vec::from_iter(cluster.addresses.iter().map(|at| address(at).to_string())).join(",")
    };
    let mut command = arqon(&Vec::from_iter(line.split(' ')));
    command.env("ARQON_SERVER", list(|at| at.client)).env("ARQON_CONTROL", list(|at| at.control));
    command.env("ARQON_TOKEN", cluster.lasting_token());
    command
}

/// The payloads of a topic, one on each line.
pub fn stored(cluster: &arqon_test_cluster::Cluster, topic: &str) -> String {
    succeed(&mut administer(cluster, &format!("consume {topic} --from earliest --stop-at-end")), b"")
}

/// Waits until `cluster status --check` succeeds.
pub fn wait_until_healthy(cluster: &arqon_test_cluster::Cluster) {
    let is_healthy = || run(&mut administer(cluster, "cluster status --check"), b"").status.success();
    eventually("the cluster has no problem", arqon_test_cluster::TIMEOUT, is_healthy);
}

/// Waits for a problem of this kind, and returns it.
pub fn wait_for_problem(cluster: &arqon_test_cluster::Cluster, kind: &str) -> Value {
    let mut found = None;
    eventually(&format!("a {kind} problem is reported"), arqon_test_cluster::TIMEOUT, || {
        let output = run(&mut administer(cluster, "cluster status --check --json"), b"");
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        found = status["problems"].as_array().and_then(|all| all.iter().find(|it| it["kind"] == kind)).cloned();
        found.is_some() && !output.status.success()
    });
    found.unwrap()
}

/// The `arqon` command that a problem names as its next step.
pub fn next_step(problem: &Value) -> &str {
    problem["message"].as_str().unwrap().split('`').find_map(|quoted| quoted.strip_prefix("arqon ")).unwrap()
}

/// Runs to completion with `input` on standard input.
pub fn run(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    // A command that rejects its arguments never reads, so the pipe may break.
    let feed = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    feed.join().unwrap();
    output
}

/// Standard output of a run that must succeed.
pub fn succeed(command: &mut Command, input: &[u8]) -> String {
    let output = run(command, input);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{stderr}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

/// The lines of JSON on standard output of a run that must succeed.
pub fn documents(command: &mut Command, input: &[u8]) -> Vec<Value> {
    succeed(command, input).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The one-line error of a run that must fail with `code`.
pub fn fail(command: &mut Command, input: &[u8], code: i32) -> String {
    let output = run(command, input);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {stderr}");
    let lines: Vec<&str> = stderr.lines().filter(|line| line.starts_with("arqon: ")).collect();
    assert_eq!(lines.len(), 1, "{command:?} should print one line of error: {stderr}");
    assert!(!stderr.contains("panicked"), "{command:?}: {stderr}");
    lines[0].to_owned()
}

/// A role that runs until the end of the test.
pub struct Role(Child);

impl Role {
    /// Does not wait until it is ready.
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.stdout(Stdio::null()).spawn().unwrap())
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Waits until it is ready, and returns the JSON document that it prints then.
    pub fn start(command: &mut Command) -> (Self, Value) {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        (Self(child), serde_json::from_str(&line).unwrap_or_else(|_| panic!("it printed {line:?}")))
    }
}

impl Drop for Role {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Listening on this port reserves a loopback address. No server in these tests uses the port.
const HOST_PORT: u16 = 7699;

/// A loopback address that no other test uses, even in another process. Outgoing connections do not take its ports
/// either, because they use 127.0.0.1.
pub fn own_host() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let found = (0..1_000).find_map(|_| {
        // Each process starts at a different address, between 127.1.0.0 and 127.254.255.255.
        let number = std::process::id().wrapping_mul(64).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let [_, high, middle, low] = (number % (254 << 16) + (1 << 16)).to_be_bytes();
        let host = Ipv4Addr::new(127, high, middle, low);
        let held = TcpListener::bind((host, HOST_PORT)).ok()?;
        // Hold the reservation until this process exits.
        std::mem::forget(held);
        Some(host)
    });
    found.unwrap()
}

/// Writes the configuration of a new cluster, on its own loopback address. On 127.0.0.1, another test could take a port
/// before a process is restarted.
pub fn prepare(node_count: u32, data: &Path) {
    let mut command = arqon(&["up", "--prepare", "--json", "--nodes", &node_count.to_string(), "--data"]);
    succeed(command.arg(data), b"");
    let host = own_host();
    for entry in fs::read_dir(data).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            let text = fs::read_to_string(&path).unwrap();
            fs::write(&path, text.replace("127.0.0.1:", &format!("{host}:"))).unwrap();
        }
    }
}

/// `arqon up` in a directory; stopped when dropped.
pub struct Cluster {
    child: Child,
    /// What it printed when it was ready.
    pub document: Value,
}

impl Cluster {
    /// Starts `node_count` nodes in `data`, where they may have run before.
    pub fn start(node_count: u32, data: &Path) -> Self {
        if !data.join("node-1.toml").exists() {
            prepare(node_count, data);
        }
        Self::up(node_count, data)
    }

    /// Starts the nodes as a user does, on the default ports if they are free. Another test may take the ports of a
    /// process that has exited, so this is only for tests that restart nothing.
    pub fn start_new(node_count: u32, data: &Path) -> Self {
        Self::up(node_count, data)
    }

    fn up(node_count: u32, data: &Path) -> Self {
        Self::up_with(arqon(&[]), node_count, data)
    }

    /// `command` is an `arqon` binary without arguments.
    pub fn up_with(mut command: Command, node_count: u32, data: &Path) -> Self {
        command.args(["up", "--json", "--nodes", &node_count.to_string(), "--data"]);
        let mut child = command.arg(data).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let document = serde_json::from_str(&line).unwrap_or_else(|_| panic!("arqon up printed {line:?}"));
        Self { child, document }
    }

    /// `arqon` with this cluster's address and token in its environment.
    pub fn arqon(&self, args: &[&str]) -> Command {
        let mut command = arqon(args);
        command.env("ARQON_SERVER", self.text("server")).env("ARQON_TOKEN", self.text("token"));
        command
    }

    /// A string field of the ready document.
    pub fn text(&self, name: &str) -> String {
        self.document[name].as_str().unwrap().to_owned()
    }

    /// The processes of nodes and Shield.
    pub fn pids(&self) -> Vec<i32> {
        self.document["pids"].as_array().unwrap().iter().map(|pid| pid.as_i64().unwrap() as i32).collect()
    }

    /// Stops with SIGTERM; the exit must be clean.
    pub fn stop(mut self) {
        self.signal(Signal::TERM);
        let status = self.child.wait().unwrap();
        assert!(status.success(), "arqon up exited with {status}");
    }

    /// Kills `arqon up` itself.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Already waited for after `stop` and `kill`.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Polls until `condition` holds.
pub fn eventually(what: &str, limit: Duration, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + limit;
    while !condition() {
        assert!(Instant::now() < deadline, "{what} did not happen within {limit:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Whether a process runs (a zombie does not).
pub fn is_running(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}
