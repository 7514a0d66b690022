//! The ArqonBus side: nodes, Shield and SDK clients.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use arqon_jepsen::{Cluster, ClusterOptions};
use arqon_sdk::{Client, NewEvent, Options, ProducerOptions, Start, WorkerOptions};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use super::{
    cases::{Case, Work},
    text,
};
use crate::{
    load::{self, COUNT_MAX, Flow, Jobs, Pace},
    payload::{JOB_SCHEMA, Payloads},
    scale::publish::{Load, Partitioning, windowed_in},
    topics::Topics,
};

/// Timeout for the Shield to report that it is ready.
const SHIELD_START_TIMEOUT: Duration = Duration::from_secs(20);
const EVENTS: &str = "bench.events";
const JOBS: &str = "bench.jobs";
/// Limits that are checked for every job but never reached, so that only their cost is measured.
const LIMITS: &str = "--fair --concurrency 10000 --key-concurrency 100 --rate 1000000/s";
const LABELS: [&str; 4] = ["gpu", "cpu", "eu", "us"];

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
    cluster: Cluster,
    topics: Topics,
    client: Client,
    /// One connection for each worker.
    workers: Vec<Client>,
    shield: Option<Shield>,
}

struct Shield {
    child: Child,
    url: String,
    client: Client,
}

impl ArqonBus {
    /// Starts `nodes` nodes with their data under `dir`, and optionally a Shield.
    ///
    /// # Errors
    /// A server fails to start.
    pub async fn start(build: Build, dir: &Path, nodes: usize, with_shield: bool) -> Result<Self, String> {
        let Build { arqon, plain_io, .. } = build;
        let options = ClusterOptions { plain_io, ..ClusterOptions::local(arqon.clone(), dir, nodes as u32) };
        let cluster = Cluster::start_on(&options).await.map_err(text)?;
        let data = newest_cluster(dir)?;
        let client = connect(cluster.server(), cluster.token()).await?;
        let shield = match with_shield {
            true => Some(Shield::start(&arqon, &data, &cluster).await?),
            false => None,
        };
        let topics = Topics { arqon, servers: cluster.server().to_owned(), token: Some(cluster.token().to_owned()) };
        Ok(Self { cluster, topics, client, workers: Vec::new(), shield })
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

    /// Returns the Shield's client if requested and available, otherwise the direct client.
    pub fn client(&self, through_shield: bool) -> &Client {
        match &self.shield {
            Some(shield) if through_shield => &shield.client,
            _ => &self.client,
        }
    }

    /// Creates the topic of `case` with `retention_size` bytes per partition, and connects its workers.
    pub(super) async fn prepare(&mut self, case: Case, retention_size: u64) -> Result<(), String> {
        let arqon = |command: String| self.topics.output(&command.split(' ').collect::<Vec<_>>());
        let topic = if case.is_queue() { JOBS } else { EVENTS };
        arqon(format!("topic create {topic} --partitions {} --retention-bytes {retention_size}", case.partitions))?;
        if case.has_schema {
            let file = tempfile::NamedTempFile::new().map_err(text)?;
            std::fs::write(file.path(), JOB_SCHEMA).map_err(text)?;
            let path = file.path().display().to_string();
            self.topics.output(&["schema", "add", topic, "bench.job.v1", path.as_str()])?;
        }
        let worker_count = match case.work {
            Work::Jobs(count) => count,
            Work::LimitedJobs => arqon(format!("queue set {JOBS} {LIMITS}")).map(|_| 1)?,
            _ => return Ok(()),
        };
        arqon(format!("topic alter bench.results --retention-bytes {retention_size}"))?;
        for _ in 0..worker_count {
            self.workers.push(connect(self.cluster.server(), self.cluster.token()).await?);
        }
        Ok(())
    }

    /// Runs one load with the SDK's default linger and batch size.
    pub(super) async fn run(&self, case: Case, payloads: &Arc<Payloads>, flow: &Arc<Flow>) -> Result<(), String> {
        let pace = Pace { window: case.window, linger: ProducerOptions::default().linger, time: flow.schedule.time() };
        match case.work {
            Work::Publish | Work::Load(_) => self.publish(case, pace, payloads, flow).await,
            Work::OneAtATime => {
                load::publish_one_at_a_time(&self.client, EVENTS, case.partitions, payloads, pace.time, Some(flow))
                    .await
                    .map(drop)
            }
            Work::Jobs(_) | Work::LimitedJobs => {
                let mut jobs = Jobs { workers: Vec::new(), with_options: |event, _| event, flow: Some(flow) };
                // A spare slot keeps a lease request waiting for the next job.
                let parallelism = case.window.max(2) / self.workers.len();
                for client in &self.workers {
                    let options = WorkerOptions { parallelism, ..WorkerOptions::default() };
                    jobs.workers.push(client.worker(JOBS, options).await.map_err(text)?);
                }
                if case.work == Work::LimitedJobs {
                    jobs.workers[0].set_labels(LABELS.map(str::to_owned).to_vec()).map_err(text)?;
                    jobs.with_options = with_key_fairness_and_label;
                }
                jobs.run(&self.client, JOBS, payloads, pace, COUNT_MAX).await.map(drop)
            }
        }
    }

    async fn publish(&self, case: Case, pace: Pace, payloads: &Arc<Payloads>, flow: &Arc<Flow>) -> Result<(), String> {
        let reader = connect(self.client_address(), self.cluster.token()).await?;
        let consumer = load::consumer(&reader, EVENTS, Start::Latest, false).await?;
        let reading = tokio::spawn({
            let payloads = payloads.clone();
            let flow = flow.clone();
            async move { load::follow(consumer, &payloads, &flow).await.inspect_err(|_| flow.end_at(0)) }
        });
        let client = self.client(case.is_websocket);
        let Pace { window, linger, time } = pace;
        let published = if case.partitions > 1 {
            let load = Load { spread: Partitioning::Keyed, window, linger, time, count_max: COUNT_MAX };
            windowed_in(Some(flow), client, EVENTS, payloads, load).await.and_then(|all| all.require_all_acked())
        } else {
            // The buffer is so large that the window is the limit.
            let options =
                ProducerOptions { compression: case.compression(), buffer_size: 256 << 20, ..Default::default() };
            let work = load::Publish { payloads, options, window, time, count_max: COUNT_MAX, flow: Some(flow) };
            load::publish(client, EVENTS, &work).await
        };
        flow.end_at(published.as_ref().map_or(0, |measured| measured.messages));
        reading.await.map_err(text)?.and(published).map(drop)
    }
}

/// The counts are coprime, so that all combinations occur.
fn with_key_fairness_and_label(event: NewEvent, index: u64) -> NewEvent {
    let event = event.key((index % 997).to_le_bytes().to_vec()).fairness_key(format!("team-{}", index % 11));
    event.needs([LABELS[index as usize % LABELS.len()]])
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
