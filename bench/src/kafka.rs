//! Apache Kafka as a system to compare with: its brokers in KRaft mode, and its own Java client, which can also
//! drive ArqonBus's Kafka listener.
//!
//! ```text
//!   Kafka ─┬─ brokers ── java kafka.Kafka, one for each node
//!          └─ one command per line ── java Client.java
//! ```

mod brokers;
mod jars;

use std::{
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{ChildStdin, ChildStdout, Stdio},
};

use antidote::Mutex;
use arqon_jepsen::Cluster;
pub use jars::Jars;
use serde::de::DeserializeOwned;

use self::brokers::Brokers;
use crate::process::{Process, last_line};

/// The client. It stays up as long as the brokers, so that it keeps its compiled code.
const CLIENT: &str = include_str!("kafka/Client.java");

/// A running cluster with its client.
pub struct Kafka {
    client: Process,
    pipes: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
    log: PathBuf,
    servers: Servers,
}

enum Servers {
    Kafka(Brokers),
    ArqonBus(Box<Cluster>),
}

impl Kafka {
    /// Starts `count` brokers with their data in `dir`, and waits until all have joined.
    ///
    /// # Errors
    /// Java cannot be run, or a broker does not start.
    pub fn start(jars: &Jars, dir: &Path, count: usize) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("{}: {error}", dir.display());
        std::fs::create_dir_all(dir).map_err(failed)?;
        let mut brokers = Brokers::start(jars, dir, count)?;
        brokers.wait_ready()?;
        Self::connect(jars, dir, brokers.addresses(), Servers::Kafka(brokers))
    }

    /// Starts the same client on the Kafka listeners of `cluster`.
    ///
    /// # Errors
    /// Java cannot be run, or does not find all nodes.
    pub fn on_arqon(jars: &Jars, dir: &Path, cluster: Cluster) -> Result<Self, String> {
        Self::connect(jars, dir, cluster.kafka(), Servers::ArqonBus(Box::new(cluster)))
    }

    fn connect(jars: &Jars, dir: &Path, addresses: String, servers: Servers) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("{}: {error}", dir.display());
        let source = dir.join("Client.java");
        let log = dir.join("client.log");
        std::fs::write(&source, CLIENT).map_err(failed)?;
        let mut command = jars.java();
        command.arg(&source).arg(addresses);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(std::fs::File::create(&log).map_err(failed)?);
        let mut client = Process::start(&mut command)?;
        let pipes = client.0.stdin.take().zip(client.0.stdout.take().map(BufReader::new));
        let kafka = Self { pipes: Mutex::new(pipes.ok_or("the Kafka client has no pipes")?), client, log, servers };
        kafka.request::<u64>("ready").map(|_| kafka)
    }

    /// Process ids of the brokers.
    pub fn pids(&self) -> Vec<u32> {
        match &self.servers {
            Servers::Kafka(brokers) => brokers.pids(),
            Servers::ArqonBus(cluster) => cluster.pids(),
        }
    }

    /// Process id of the client.
    pub fn client_pid(&self) -> u32 {
        self.client.0.id()
    }

    /// Runs one command of `Client.java`. Blocks the thread.
    ///
    /// # Errors
    /// The command fails, which includes failed verification.
    pub fn request<T: DeserializeOwned>(&self, command: &str) -> Result<T, String> {
        let (input, output) = &mut *self.pipes.lock();
        let mut line = String::new();
        match writeln!(input, "{command}").and_then(|()| output.read_line(&mut line)) {
            Ok(1..) => serde_json::from_str(&line).map_err(|_| format!("Kafka: {command}: {}", line.trim_end())),
            _ => Err(format!("the Kafka client exited; it needs a JDK 17 or later: {}", last_line(&self.log))),
        }
    }
}
