//! The ArqonBus side: nodes, Shield and SDK clients.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use arqon_jepsen::Cluster;
use arqon_sdk::{Client, Job, Options, WorkerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::{Instant, timeout},
};

use super::cases::Setting;
use crate::{
    load::{self, Latencies, Measured, Verifier},
    payload::Payloads,
    topics::Topics,
};

/// Timeout for the Shield to report that it is ready.
const SHIELD_START_TIMEOUT: Duration = Duration::from_secs(20);
/// A round fails if no job arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// What an ArqonBus side runs.
#[derive(Clone)]
pub struct Build {
    /// Label in reports.
    pub name: &'static str,
    /// The `arqon` binary.
    pub arqon: PathBuf,
    /// Whether the nodes write without io_uring.
    pub plain_io: bool,
}

impl Build {
    /// `arqon` with its default backend.
    pub fn new(name: &'static str, arqon: PathBuf) -> Self {
        Self { name, arqon, plain_io: false }
    }
}

/// A running cluster with a connected client.
pub struct ArqonBus {
    name: &'static str,
    cluster: Cluster,
    topics: Topics,
    data: PathBuf,
    client: Client,
    shield: Option<Shield>,
}

struct Shield {
    child: Child,
    url: String,
    client: Client,
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl ArqonBus {
    /// Starts `nodes` nodes with their data under `dir`, and optionally a Shield.
    ///
    /// # Errors
    /// A server fails to start.
    pub async fn start(build: Build, dir: &Path, nodes: usize, with_shield: bool) -> Result<Self, String> {
        let Build { name, arqon, plain_io } = build;
        let cluster = Cluster::start_with_backend(arqon.clone(), dir, nodes as u32, plain_io).await.map_err(text)?;
        let data = newest_cluster(dir)?;
        let client = connect(cluster.server(), cluster.token()).await?;
        let shield = match with_shield {
            true => Some(Shield::start(&arqon, &data, &cluster).await?),
            false => None,
        };
        let topics = Topics { arqon, servers: cluster.server().to_owned(), token: Some(cluster.token().to_owned()) };
        Ok(Self { name, cluster, topics, data, client, shield })
    }

    /// Label in reports.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The nodes.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The address for clients: the Shield if there is one, otherwise the nodes.
    pub fn client_address(&self) -> &str {
        self.shield.as_ref().map_or(self.cluster.server(), |shield| &shield.url)
    }

    /// Process ids of the nodes and the Shield.
    pub fn pids(&self) -> Vec<u32> {
        let mut pids = self.cluster.pids();
        pids.extend(self.shield.as_ref().and_then(|shield| shield.child.id()));
        pids
    }

    /// Each node's log root.
    pub fn logs(&self) -> Vec<PathBuf> {
        self.cluster.nodes().iter().map(|number| self.data.join(format!("node-{number}/logs"))).collect()
    }

    /// Returns the Shield's client if requested and available, otherwise the direct client.
    pub fn client(&self, through_shield: bool) -> &Client {
        match &self.shield {
            Some(shield) if through_shield => &shield.client,
            _ => &self.client,
        }
    }

    /// Creates and deletes topics.
    pub fn topics(&self) -> &Topics {
        &self.topics
    }
}

async fn connect(server: &str, token: &str) -> Result<Client, String> {
    let mut options = Options::new([server], token);
    options.client_name = "arqon-bench".to_owned();
    Client::connect(options).await.map_err(text)
}

impl Shield {
    /// Starts a Shield with the configuration of `arqon up`, but without rate limits.
    async fn start(arqon: &Path, data: &Path, cluster: &Cluster) -> Result<Self, String> {
        let given = data.join("shield.toml");
        let config = data.join("shield-bench.toml");
        let mut settings = std::fs::read_to_string(&given).map_err(|error| format!("{}: {error}", given.display()))?;
        settings.push_str("\n[limits]\n");
        for limit in ["connection_rate", "connection_burst", "tenant_rate", "tenant_burst"] {
            settings.push_str(&format!("{limit} = {}\n", u32::MAX));
        }
        std::fs::write(&config, settings).map_err(|error| format!("{}: {error}", config.display()))?;
        let mut command = Command::new(arqon);
        command.args(["--parent-pid", &std::process::id().to_string(), "shield", "--config"]).arg(&config);
        let log = std::fs::File::create(data.join("shield-bench.log")).map_err(text)?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).process_group(0).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| format!("cannot start the Shield: {error}"))?;
        let stdout = child.stdout.take().ok_or("the Shield's stdout is not piped")?;
        let mut lines = BufReader::new(stdout).lines();
        let line =
            timeout(SHIELD_START_TIMEOUT, lines.next_line()).await.map_err(|_| "the Shield did not start in time")?;
        let line = line.map_err(text)?.ok_or("the Shield exited during startup")?;
        let ready: serde_json::Value = serde_json::from_str(&line).map_err(text)?;
        let url = ready["shield"].as_str().ok_or("the Shield did not report its address")?;
        Ok(Self { child, url: url.to_owned(), client: connect(url, cluster.token()).await? })
    }
}

/// Finds the cluster's directory. `Cluster` uses a numbered directory for each start attempt.
fn newest_cluster(dir: &Path) -> Result<PathBuf, String> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let clusters = entries.filter_map(|entry| entry.ok().map(|entry| entry.path()));
    let newest = clusters.filter(|path| path.join("node-1.toml").is_file()).max();
    newest.ok_or_else(|| format!("no cluster directory in {}", dir.display()))
}

/// Reads and verifies the `count` messages of a topic from the start, repeating until `time` is up.
///
/// # Errors
/// A message is missing, corrupt, duplicated or out of order.
pub async fn fetch(
    client: &Client,
    topic: &str,
    payloads: &Payloads,
    count: u64,
    setting: Setting,
    time: Duration,
) -> Result<Measured, String> {
    let begin = Instant::now();
    let mut all = Measured::default();
    while all.messages == 0 || begin.elapsed() < time {
        let pass = load::fetch(client, topic, payloads, count, setting.batch_size as u32).await?;
        all.messages += pass.messages;
        all.seconds += pass.seconds;
    }
    Ok(all)
}

/// Leases jobs for at most `time` and acknowledges each without a result. Only confirmed acknowledgements count, and
/// each job's latency is that of its batch's confirmation.
///
/// # Errors
/// A payload is corrupt, or an acknowledgement is not confirmed.
pub async fn queue(
    client: &Client,
    topic: &str,
    payloads: &Payloads,
    count: u64,
    setting: Setting,
    time: Duration,
) -> Result<Measured, String> {
    let group = format!("g{:08x}", rand::random::<u32>());
    let options = WorkerOptions { group, parallelism: setting.window, ..WorkerOptions::default() };
    let mut worker = client.worker(topic, options).await.map_err(text)?;
    let mut latencies = Latencies::new();
    let mut received = Verifier::in_any_order(count);
    let mut acks = FuturesUnordered::new();
    let mut confirmed = 0;
    let begin = Instant::now();
    let mut taking = true;
    while taking || !acks.is_empty() {
        tokio::select! {
            jobs = timeout(IDLE_TIMEOUT, worker.next_many(setting.window)), if taking => {
                let jobs = jobs.map_err(|_| format!("timed out after {} jobs", received.count()))?.map_err(text)?;
                let jobs = jobs.ok_or("the worker stopped before it received all jobs")?;
                for job in &jobs {
                    received.take(payloads, &job.event)?;
                }
                acks.push(acknowledge(jobs, Instant::now()));
            }
            Some(acknowledged) = acks.next() => {
                let (count, latency) = acknowledged?;
                latencies.record_many(latency, count);
                confirmed += count;
            }
        }
        taking = taking && received.count() < count && begin.elapsed() < time;
    }
    let seconds = begin.elapsed().as_secs_f64();
    worker.stop(IDLE_TIMEOUT).await;
    Ok(latencies.measured(confirmed, seconds))
}

/// Acknowledges `jobs` and returns their number and the time from `begin` to the confirmation.
async fn acknowledge(jobs: Vec<Job>, begin: Instant) -> Result<(u64, Duration), String> {
    let count = jobs.len() as u64;
    match Job::ack_all(jobs).await.first() {
        Some((job, error)) => Err(format!("cannot acknowledge {job:?}: {error}")),
        None => Ok((count, begin.elapsed())),
    }
}
