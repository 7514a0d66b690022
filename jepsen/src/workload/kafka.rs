//! An idempotent Kafka producer and a consumer group, from confluent-kafka in a Python process.
//!
//! An append is recorded before Python gets it and after Python reports it, so its recorded interval contains the real
//! one. The group's generation is the epoch in the history. The tail reads and the final read use the native protocol.

use std::{collections::HashMap, fs::File, io, path::PathBuf, process::Stdio, sync::Arc, time::Duration};

use serde::Deserialize;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{ChildStdin, ChildStdout, Command},
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};

use super::{Error, Setup, Shared, drain::drain_all, tail};
use crate::{
    check::CONVERGE_SECONDS_MAX,
    cluster::last_line,
    history::{Kind, Line, Value},
    payload,
};

const SCRIPT: &str = include_str!("kafka/clients.py");
/// Maximum unacknowledged appends per partition.
const WINDOW: usize = 16;

/// A member, its generation and one of its partitions.
type Owner = (u64, u64, u32);

/// A line of the script's output.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Report {
    Delivered { value: u64, outcome: Result<u64, String> },
    Assigned { member: u64 },
    Read { owner: Owner, offset: u64, payload: Vec<u8> },
    Committed { owner: Owner, offset: u64 },
}

/// The task that owns the Python process.
pub(super) struct Clients(JoinSet<io::Result<()>>);

/// Starts the Kafka clients and the tail readers.
pub(super) async fn start(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) -> Result<Clients, Error> {
    let clients = Clients::start(shared).await.map_err(|error| {
        Error(format!("the kafka workload needs python3 with confluent-kafka: {}", explain(&shared.setup, &error)))
    })?;
    for partition in 0..shared.setup.partition_count {
        tail::start(shared, partition, tasks)?;
    }
    Ok(clients)
}

/// The clients' log, next to those of the nodes.
fn log(setup: &Setup) -> PathBuf {
    setup.token_key.with_file_name("kafka-clients.log")
}

fn explain(setup: &Setup, error: &io::Error) -> String {
    format!("{error}: {}", last_line(&log(setup)))
}

fn exited() -> io::Error {
    io::Error::other("Python exited")
}

impl Clients {
    async fn start(shared: &Arc<Shared>) -> io::Result<Self> {
        let setup = &shared.setup;
        let mut config = json!({
            "bootstrap.servers": setup.kafka,
            "security.protocol": if setup.ca.is_some() { "SASL_SSL" } else { "SASL_PLAINTEXT" },
            "sasl.mechanism": "PLAIN", "sasl.username": "token", "sasl.password": setup.token,
        });
        if let Some(ca) = &setup.ca {
            config["ssl.ca.pem"] = json!(String::from_utf8_lossy(ca));
        }
        let mut command = Command::new("python3");
        command.args(["-c", SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(log(setup))?);
        let mut child = command.kill_on_drop(true).spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or_else(exited)?;
        let mut driver = Driver {
            shared: shared.clone(),
            input,
            output: BufReader::new(output).lines(),
            in_flight: HashMap::new(),
            readers: HashMap::new(),
            committed: vec![0; setup.partition_count as usize],
        };
        driver.send(json!([config, shared.topic, setup.seed])).await?;
        driver.output.next_line().await?.ok_or_else(exited)?;
        let mut task = JoinSet::new();
        task.spawn(async move {
            driver.run().await?;
            child.kill().await
        });
        Ok(Self(task))
    }

    /// Waits until everything is acknowledged and committed, then performs the final read.
    pub(super) async fn finish(self, shared: &Arc<Shared>) -> Result<(), Error> {
        // After a timeout, the checkers report what is missing.
        let ended = timeout(Duration::from_secs(CONVERGE_SECONDS_MAX), self.0.join_all()).await;
        if let Some(Err(error)) = ended.unwrap_or_default().pop() {
            return Err(Error(format!("the Kafka clients failed: {}", explain(&shared.setup, &error))));
        }
        drain_all(shared, &shared.topic, &shared.acked_ends()).await
    }
}

/// An append without a delivery report.
struct InFlight {
    partition: u32,
    line: Line,
    healed: bool,
}

/// Feeds the producer, and turns reports into history lines.
struct Driver {
    shared: Arc<Shared>,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    /// By value.
    in_flight: HashMap<u64, InFlight>,
    /// Each assignment is one process, which may neither skip nor repeat a record. `None` once it has ended.
    readers: HashMap<Owner, Option<u64>>,
    /// Per partition: the highest offset that was committed.
    committed: Vec<u64>,
}

impl Driver {
    async fn run(&mut self) -> io::Result<()> {
        let mut ticks = interval(self.shared.interval(self.committed.len()));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !self.is_done() {
            tokio::select! {
                _ = ticks.tick() => self.append().await?,
                line = self.output.next_line() => self.record(&line?.ok_or_else(exited)?)?,
            }
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.shared.stops()
            && self.in_flight.is_empty()
            && self.committed.iter().zip(self.shared.acked_ends()).all(|(committed, end)| *committed >= end)
    }

    async fn send(&mut self, line: serde_json::Value) -> io::Result<()> {
        self.input.write_all(format!("{line}\n").as_bytes()).await
    }

    /// Sends one record to each partition whose window is not full.
    async fn append(&mut self) -> io::Result<()> {
        for partition in 0..self.shared.setup.partition_count {
            let shared = &self.shared;
            if shared.stops() || self.in_flight.values().filter(|sent| sent.partition == partition).count() >= WINDOW {
                continue;
            }
            let key = shared.key(partition);
            let value = shared.new_value();
            let healed = shared.is_healed();
            let line = Line {
                value: Some(Value::One(value)),
                producer: Some(0),
                sequence: Some(value),
                ..Line::client(shared.history.new_process(), Kind::Invoke, "append", &key)
            };
            shared.history.record(line.clone());
            self.in_flight.insert(value, InFlight { partition, line, healed });
            self.send(json!([partition, value, payload::encode(&key, value)])).await?;
        }
        Ok(())
    }

    fn record(&mut self, report: &str) -> io::Result<()> {
        let shared = &self.shared;
        let history = &self.shared.history;
        let unexpected = || io::Error::other(format!("unexpected report {report:.100}"));
        let group = |f: &str, (member, generation, partition): Owner, offset: u64| {
            history.record(Line::group(f, &shared.key(partition), member, generation, offset));
        };
        match serde_json::from_str(report).map_err(|_| unexpected())? {
            Report::Delivered { value, outcome } => {
                let InFlight { partition, line, healed } = self.in_flight.remove(&value).ok_or_else(unexpected)?;
                match outcome {
                    Ok(offset) => {
                        history.record(Line { kind: Kind::Ok, offset: Some(offset), ..line });
                        shared.acked(partition, offset, healed);
                    }
                    // An earlier attempt may have been stored.
                    Err(error) => history.record(Line { kind: Kind::Info, error: Some(error), ..line }),
                }
            }
            // A member that rejoins an unchanged group keeps its generation, and restarts at the committed offset.
            Report::Assigned { member } => {
                self.readers.iter_mut().filter(|(owner, _)| owner.0 == member).for_each(|(_, process)| *process = None);
            }
            Report::Read { owner, offset, payload } => {
                let start = if self.readers.contains_key(&owner) { "group-restarts" } else { "group-begins" };
                let process = *self.readers.entry(owner).or_default().get_or_insert_with(|| {
                    group(start, owner, offset);
                    history.new_process()
                });
                let key = shared.key(owner.2);
                let value = Some(Value::Many(vec![(offset, payload::decode(&key, &payload))]));
                history.record(Line::client(process, Kind::Invoke, "read", &key));
                history.record(Line { value, ..Line::client(process, Kind::Ok, "read", &key) });
                group("group-reads", owner, offset + 1);
            }
            Report::Committed { owner, offset } => {
                group("group-commits", owner, offset);
                let committed = self.committed.get_mut(owner.2 as usize).ok_or_else(unexpected)?;
                *committed = offset.max(*committed);
            }
        }
        Ok(())
    }
}
