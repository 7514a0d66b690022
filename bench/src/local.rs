//! `arqon-bench self`: runs every case for each payload size, on local clusters or on the user's own.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arqon_jepsen::{Cluster, parse_time};
use arqon_sdk::{Client, Credentials, Options};

use crate::{
    cpu,
    disk::DiskProbe,
    load::{self, Measured, Pace, Publish},
    payload::{self, Payloads},
    release,
    report::{Case, Report, Round},
    scale::publish::{self as keyed, Partitioning},
    topics::Topics,
};

/// Maximum payload size: the limit of an event.
const SIZE_MAX: usize = 1 << 20;
/// Duration of the unreported warm-up round.
const WARM_UP_TIME: Duration = Duration::from_millis(500);

/// Connects a client to `cluster`.
///
/// # Errors
/// No node is reachable.
pub async fn connect(cluster: &Cluster) -> Result<Client, String> {
    let mut options = Options::new([cluster.server()], cluster.token());
    options.client_name = "arqon-bench".to_owned();
    Client::connect(options).await.map_err(|error| error.to_string())
}

/// Arguments of `self`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon-bench self --nodes 3 --sizes 1024 --time 30s --json\n  \
    arqon-bench self --servers bus1:7700,bus2:7700,bus3:7700 --partitions 12\n\n\
    With --servers, the variables ARQON_TOKEN or ARQON_TOKEN_FILE, ARQON_CA and ARQON_CONTROL work as for arqon.\n\
    The run loads the cluster fully. It creates and deletes topics named bench.*, of up to 1 GiB.\n\
    docs/bench/method.md explains the results.")]
pub struct LocalArgs {
    /// Number of nodes [default: 1, then 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    nodes: Option<u32>,
    /// Measure this running cluster instead of starting one: comma-separated client addresses of its nodes
    #[arg(long, value_name = "ADDRESS,...", conflicts_with_all = ["nodes", "dir"])]
    servers: Option<String>,
    /// Payload sizes in bytes
    #[arg(long, value_name = "BYTES,...", value_delimiter = ',', default_value = "128,1024,16384", value_parser = parse_size)]
    sizes: Vec<usize>,
    /// Total time per case, split across the rounds
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    time: Duration,
    /// Rounds per case; medians are reported
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// Messages in flight when publishing
    #[arg(long, value_name = "N", default_value_t = 4096, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    window: u32,
    /// How long the producer waits to fill a batch; at most 5ms
    #[arg(long, value_name = "TIME", default_value = "1ms", value_parser = parse_time)]
    linger: Duration,
    /// Publish rate for publish-to-consume, in messages per second
    #[arg(long, value_name = "N", default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Partitions per topic; with more than one, keyed publishing is measured too
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    partitions: u32,
    /// Seed for the random payloads
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Data directory on the disk to measure; created if missing [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Path to the arqon binary [default: next to arqon-bench, or else built with cargo]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Print the results as JSON
    #[arg(long)]
    pub json: bool,
}

fn parse_size(text: &str) -> Result<usize, String> {
    match text.trim().parse() {
        Ok(size) if (payload::SIZE_MIN..=SIZE_MAX).contains(&size) => Ok(size),
        _ => Err(format!("must be {} to {SIZE_MAX} bytes", payload::SIZE_MIN)),
    }
}

/// Runs all cases.
///
/// # Errors
/// A case failed. A run that fails verification reports no figures.
pub async fn run(args: LocalArgs) -> Result<Report, String> {
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    if let Some(servers) = args.servers.clone() {
        return run_remote(&args, Topics { arqon, servers, token: None }).await;
    }
    let temporary = temporary_directory(args.dir.as_deref())?;
    let mut probe = DiskProbe::new(temporary.path())?;
    if probe.is_tmpfs() {
        note(&args, "warning: the data directory is on tmpfs, so no disk is measured; choose another with --dir");
    }
    let mut measurements = Vec::new();
    for node_count in args.nodes.map_or(vec![1, 3], |count| vec![count]) {
        let data = temporary.path().join(format!("nodes-{node_count}"));
        let cluster = Cluster::start(arqon.clone(), &data, node_count).await.map_err(|error| error.to_string())?;
        let servers = cluster.server().to_owned();
        let token = Some(cluster.token().to_owned());
        let topics = Topics { arqon: arqon.clone(), servers, token };
        let bench = Bench::new(&args, connect(&cluster).await?, topics, Some(cluster.pids()));
        bench.warm_up().await?;
        for size in &args.sizes {
            note(&args, &format!("{node_count} nodes, {size} bytes"));
            probe = measured(probe).await?;
            measurements.push((node_count, *size, bench.run_size(*size).await?));
        }
        drop(cluster);
        // Free the disk space for the next cluster. Leftovers are removed with the temporary directory.
        let _ = std::fs::remove_dir_all(&data);
    }
    // Sample the disk once more, so that the samples cover the start, middle and end of the run.
    let disk = measured(probe).await?.disk();
    let cases = measurements.iter().flat_map(|(node_count, size, run_size)| {
        run_size.iter().map(|(name, rounds)| Case::new(name, *size, *node_count, rounds, Some(&disk)))
    });
    Ok(Report::new(cases.collect(), Some(disk), args.window, args.linger, args.rounds))
}

/// Runs all cases on a cluster that is already running. Its disks and CPUs cannot be measured from here.
async fn run_remote(args: &LocalArgs, topics: Topics) -> Result<Report, String> {
    let bench = Bench::new(args, connect_remote(&topics.servers).await?, topics, None);
    let replica_count = bench.warm_up().await?;
    let mut cases = Vec::new();
    for size in &args.sizes {
        note(args, &format!("{size} bytes"));
        let rounds = bench.run_size(*size).await?;
        cases.extend(rounds.iter().map(|(name, rounds)| Case::new(name, *size, replica_count, rounds, None)));
    }
    Ok(Report::new(cases, None, args.window, args.linger, args.rounds))
}

/// Connects with the token and CA certificate that the environment names.
async fn connect_remote(servers: &str) -> Result<Client, String> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let token = variable("ARQON_TOKEN").or_else(|| variable("ARQONBUS_TOKEN"));
    let mut options = Options::new([servers], token.as_deref().unwrap_or_default().trim());
    options.client_name = "arqon-bench".to_owned();
    let read = |file: String| std::fs::read(&file).map_err(|error| format!("ARQON_CA {file}: {error}"));
    options.ca = variable("ARQON_CA").map(read).transpose()?;
    let client = match (token, variable("ARQON_TOKEN_FILE")) {
        (Some(_), _) => Client::connect(options).await,
        (None, Some(file)) => Client::connect_with(options, Credentials::token_file(file)).await,
        (None, None) => return Err("--servers needs a token in ARQON_TOKEN or ARQON_TOKEN_FILE".to_owned()),
    };
    client.map_err(|error| error.to_string())
}

/// The rounds of each case at one payload size, by case name.
type CaseRounds = Vec<(&'static str, Vec<Round>)>;

/// Samples the disk on a blocking thread.
async fn measured(mut probe: DiskProbe) -> Result<DiskProbe, String> {
    let measuring = tokio::task::spawn_blocking(move || probe.measure().map(|()| probe));
    measuring.await.map_err(|error| error.to_string())?
}

/// Creates a temporary directory under `dir`, creating `dir` if needed, or under the system default.
pub fn temporary_directory(dir: Option<&Path>) -> Result<tempfile::TempDir, String> {
    let mut builder = tempfile::Builder::new();
    let created = match dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(|error| format!("--dir {}: {error}", dir.display()))?;
            builder.prefix("arqon-bench-").tempdir_in(dir)
        }
        None => builder.prefix("arqon-bench-").tempdir(),
    };
    created.map_err(|error| format!("cannot create a temporary directory: {error}"))
}

fn note(args: &LocalArgs, text: &str) {
    if !args.json {
        eprintln!("{text}");
    }
}

/// Runs the cases on one cluster.
struct Bench<'a> {
    args: &'a LocalArgs,
    client: Client,
    topics: Topics,
    /// The nodes' process ids, if they run on this machine.
    pids: Option<Vec<u32>>,
    pace: Pace,
}

/// A topic that is deleted on drop, which includes a failed round and Ctrl-C.
struct TemporaryTopic<'a> {
    topics: &'a Topics,
    name: String,
}

impl Drop for TemporaryTopic<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.topics.delete_blocking(&self.name) {
            eprintln!("warning: {error}");
        }
    }
}

impl<'a> Bench<'a> {
    fn new(args: &'a LocalArgs, client: Client, topics: Topics, pids: Option<Vec<u32>>) -> Self {
        let pace = Pace { window: args.window as usize, linger: args.linger, time: args.time / args.rounds };
        Self { args, client, topics, pids, pace }
    }

    /// Returns the number of replicas that the cluster gives a topic.
    async fn warm_up(&self) -> Result<u32, String> {
        let warm = Payloads::new(self.args.seed, 1024);
        let work = Publish::at(Pace { time: WARM_UP_TIME, ..self.pace }, &warm, 1024);
        // Jobs need every permission, so a missing one ends the run here.
        let jobs = async |topic: &str| load::submit_and_await(&self.client, topic, &warm, self.pace, 1).await;
        self.with_topic("jobs", jobs).await?;
        self.with_topic("events", async |topic: &str| {
            load::publish(&self.client, topic, &work).await?;
            let description = self.client.describe_topic(topic).await.map_err(|error| error.to_string())?;
            Ok(description.partitions.first().map_or(0, |partition| partition.replica_nodes.len() as u32))
        })
        .await
    }

    async fn run_size(&self, size: usize) -> Result<CaseRounds, String> {
        let client = &self.client;
        let pace = self.pace;
        let payloads = &Arc::new(Payloads::new(self.args.seed, size));
        let work = Publish::at(pace, payloads, size);
        let mut cases = CaseRounds::new();
        let mut add = |name, round| match cases.iter_mut().find(|(known, _)| *known == name) {
            Some((_, rounds)) => rounds.push(round),
            None => cases.push((name, vec![round])),
        };
        for _ in 0..self.args.rounds {
            let write_and_read = async |topic: &str| {
                let written = self.measured(load::publish(client, topic, &work)).await?;
                Ok((written, self.measured(load::fetch(client, topic, payloads, written.measured.messages)).await?))
            };
            let (written, read) = self.with_topic("events", write_and_read).await?;
            add("publish", written);
            let one =
                async |topic: &str| load::publish_one_at_a_time(client, topic, 1, payloads, pace.time, None).await;
            add("publish-one-at-a-time", self.round("events", one).await?);
            add("fetch", read);
            let rate = self.args.rate;
            let through =
                async |topic: &str| load::publish_to_consume(client, (topic, topic), payloads, rate, pace).await;
            add("publish-to-consume", self.round("events", through).await?);
            // Each job is stored twice, as the job and as its result.
            let jobs =
                async |topic: &str| load::submit_and_await(client, topic, payloads, pace, work.count_max / 2).await;
            add("submit-and-await", self.round("jobs", jobs).await?);
            if self.args.partitions > 1 {
                let Pace { window, linger, time } = pace;
                let load = keyed::Load { spread: Partitioning::Keyed, window, linger, time, count_max: work.count_max };
                let keyed =
                    async |topic: &str| keyed::windowed(client, topic, payloads, load).await?.require_all_acked();
                add("publish-keyed", self.round("events", keyed).await?);
            }
        }
        Ok(cases)
    }

    /// Measures `work` on a fresh topic.
    async fn round(
        &self,
        class: &str,
        work: impl AsyncFnOnce(&str) -> Result<Measured, String>,
    ) -> Result<Round, String> {
        self.with_topic(class, async |topic: &str| self.measured(work(topic)).await).await
    }

    /// Runs `work` on a fresh topic whose name ends in `class`. Its random name keeps it apart from the user's topics
    /// and from other runs.
    async fn with_topic<T>(&self, class: &str, work: impl AsyncFnOnce(&str) -> Result<T, String>) -> Result<T, String> {
        let name = format!("bench.r{:016x}.{class}", rand::random::<u64>());
        // Blocks, so that Ctrl-C cannot come between the creation and the guard.
        self.topics.create_blocking(&name, self.args.partitions)?;
        let topic = TemporaryTopic { topics: &self.topics, name };
        work(&topic.name).await.map_err(|error| format!("{}: {error}", topic.name))
    }

    async fn measured(&self, work: impl Future<Output = Result<Measured, String>>) -> Result<Round, String> {
        let seconds = || self.pids.as_deref().map(cpu::seconds).transpose();
        let before = seconds()?;
        let measured = work.await?;
        Ok(Round { measured, cpu_seconds: seconds()?.zip(before).map(|(after, before)| after - before) })
    }
}
