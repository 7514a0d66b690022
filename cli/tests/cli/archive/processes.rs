//! Nodes that stay down when they are killed, and clients whose output is recorded.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{TIMEOUT, now_ms};
use crate::running::{arqon, documents, eventually, run};

/// Keeps a slow machine from falling ever further behind.
const BACKLOG_MAX: u64 = 100;

/// Killed with SIGKILL when dropped.
pub struct Process(pub Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("{}: {error}", command.get_program().display())))
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The `arqon node` processes of a prepared directory.
pub struct Nodes {
    pub data: PathBuf,
    pub processes: BTreeMap<u64, Process>,
    environment: Vec<(&'static str, String)>,
}

impl Nodes {
    /// Starts nothing. `environment` is added to that of the client commands.
    pub fn new(data: &Path, mut environment: Vec<(&'static str, String)>) -> Self {
        let config: toml::Table = fs::read_to_string(data.join("node-1.toml")).unwrap().parse().unwrap();
        let peers = config["peers"].as_array().unwrap();
        let servers: Vec<_> = peers.iter().map(|peer| peer["client"].as_str().unwrap()).collect();
        let token = fs::read_to_string(data.join("token")).unwrap().trim().to_owned();
        environment.extend([("ARQON_SERVER", servers.join(",")), ("ARQON_TOKEN", token)]);
        Self { data: data.to_owned(), processes: BTreeMap::new(), environment }
    }

    /// Starts `nodes`, and waits until all nodes are ready.
    pub fn start(&mut self, nodes: &[u64]) {
        for node in nodes {
            let mut command = arqon(&["node", "--log-level", "warn", "--config", &format!("node-{node}.toml")]);
            self.processes.insert(*node, Process::spawn(command.current_dir(&self.data).stdout(Stdio::null())));
        }
        eventually("all nodes are ready", TIMEOUT, || {
            let status = self.report("cluster status");
            let is_ready = |node: &Value| node["reachable"] == true && node["not_ready"].is_null();
            status["leaderless_count"] == 0 && status["nodes"].as_array().unwrap().iter().all(is_ready)
        });
    }

    /// `arqon` with the words of `line`, in this cluster's directory.
    pub fn arqon(&self, line: &str) -> Command {
        let mut command = arqon(&line.split(' ').collect::<Vec<_>>());
        command.envs(self.environment.clone()).current_dir(&self.data);
        command
    }

    /// The JSON document of a command that may fail, or null.
    pub fn report(&self, line: &str) -> Value {
        serde_json::from_slice(&run(self.arqon(line).arg("--json"), b"").stdout).unwrap_or_default()
    }

    pub fn events(&self, topic: &str) -> Vec<Value> {
        documents(&mut self.arqon(&format!("consume {topic} --from earliest --stop-at-end --json")), b"")
    }
}

/// A client that prints JSON documents until it is dropped.
pub struct Recorder {
    process: Process,
    documents: Arc<Mutex<Vec<Value>>>,
}

impl Recorder {
    /// Adds to each document `seen_ms`, the time at which it was printed.
    pub fn start(command: &mut Command) -> Self {
        let mut process = Process::spawn(command.arg("--json").stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = BufReader::new(process.0.stdout.take().unwrap());
        let documents = Arc::<Mutex<Vec<_>>>::default();
        let recorded = documents.clone();
        thread::spawn(move || {
            // SIGKILL may cut the last line.
            for mut document in output.lines().map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok()) {
                document["seen_ms"] = now_ms().into();
                recorded.lock().unwrap().push(document);
            }
        });
        Self { process, documents }
    }

    /// Writes `line(1)`, `line(2)` and so on to the client's input, at most one per `interval`, and at most
    /// [`BACKLOG_MAX`] more than `reader` has printed.
    pub fn feed(mut self, interval: Duration, line: fn(u64) -> String, reader: &Self) -> Self {
        let mut input = self.process.0.stdin.take().unwrap();
        let read = Arc::downgrade(&reader.documents);
        thread::spawn(move || {
            let mut count = 0;
            while let Some(read_count) = read.upgrade().map(|read| read.lock().unwrap().len() as u64) {
                if count < read_count + BACKLOG_MAX {
                    count += 1;
                    let Ok(()) = writeln!(input, "{}", line(count)) else { return };
                }
                thread::sleep(interval);
            }
        });
        self
    }

    pub fn count(&self) -> usize {
        self.documents.lock().unwrap().len()
    }

    pub fn last(&self) -> Option<Value> {
        self.documents.lock().unwrap().last().cloned()
    }

    pub fn documents(&self) -> Vec<Value> {
        self.documents.lock().unwrap().clone()
    }
}
