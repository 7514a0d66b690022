//! Apache Kafka as a system to compare with: its brokers in KRaft mode, and its own Java client.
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
    sync::{Mutex, PoisonError},
};

pub use jars::Jars;

use self::brokers::Brokers;
use crate::{
    load::Measured,
    process::{Process, last_line},
};

/// The client. It stays up for the whole run, so that it keeps its compiled code.
const CLIENT: &str = include_str!("kafka/Client.java");

/// A running cluster with its client.
pub struct Kafka {
    client: Process,
    pipes: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
    log: PathBuf,
    brokers: Brokers,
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
        let (source, log) = (dir.join("Client.java"), dir.join("client.log"));
        std::fs::write(&source, CLIENT).map_err(failed)?;
        let mut command = jars.java();
        command.arg(&source).args([brokers.addresses(), count.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(std::fs::File::create(&log).map_err(failed)?);
        let mut client = Process::start(&mut command)?;
        let pipes = client.0.stdin.take().zip(client.0.stdout.take().map(BufReader::new));
        let kafka = Self { pipes: Mutex::new(pipes.ok_or("the Kafka client has no pipes")?), client, log, brokers };
        kafka.request("ready").map(|_| kafka)
    }

    /// Process ids of the brokers.
    pub fn pids(&self) -> Vec<u32> {
        self.brokers.pids()
    }

    /// Process id of the client.
    pub fn client_pid(&self) -> u32 {
        self.client.0.id()
    }

    /// Each broker's directory of partitions.
    pub fn logs(&self) -> Vec<PathBuf> {
        self.brokers.logs()
    }

    /// Runs one command of `Client.java`. Blocks the thread.
    ///
    /// # Errors
    /// The command fails, which includes failed verification.
    pub fn request(&self, command: &str) -> Result<Measured, String> {
        let (input, output) = &mut *self.pipes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut line = String::new();
        match writeln!(input, "{command}").and_then(|()| output.read_line(&mut line)) {
            Ok(1..) => parse(line.trim_end()).ok_or_else(|| format!("Kafka: {command}: {}", line.trim_end())),
            _ => Err(format!("the Kafka client exited; it needs a JDK 17 or later: {}", last_line(&self.log))),
        }
    }
}

/// Parses `ok MESSAGES NANOSECONDS P50_US P99_US`.
fn parse(line: &str) -> Option<Measured> {
    let numbers: Option<Vec<u64>> = line.strip_prefix("ok ")?.split(' ').map(|word| word.parse().ok()).collect();
    let [messages, nanoseconds, p50_us, p99_us] = numbers?.try_into().ok()?;
    Some(Measured { messages, seconds: nanoseconds as f64 / 1e9, p50_us: p50_us as f64, p99_us: p99_us as f64 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_result_line_is_a_measurement() {
        let measured = parse("ok 500 2500000000 70 900").unwrap();
        assert_eq!((measured.messages, measured.seconds, measured.p50_us, measured.p99_us), (500, 2.5, 70.0, 900.0));
        assert!(parse("ok 500 25").is_none() && parse("java.lang.Exception: 1 2 3 4").is_none());
    }
}
