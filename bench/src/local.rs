//! `arqon-bench self`: runs every case for each payload size and cluster size.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arqon_jepsen::{Cluster, find_arqon, parse_time};
use arqon_sdk::{Client, Options};

use crate::{
    cpu,
    disk::DiskProbe,
    load::{self, Measured, Pace, Publish},
    payload::{self, Payloads},
    report::{Case, Report, Round},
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
#[command(after_help = "Example:\n  arqon-bench self --nodes 3 --sizes 1024 --time 30s --json\n\n\
    docs/bench/method.md explains the results.")]
pub struct LocalArgs {
    /// Number of nodes [default: 1, then 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    nodes: Option<u32>,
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
    /// Partitions per topic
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
    let arqon = find_arqon(args.arqon.clone()).await.map_err(|error| error.to_string())?;
    let temporary = temporary_directory(args.dir.as_deref())?;
    let mut probe = DiskProbe::new(temporary.path())?;
    if probe.is_tmpfs() {
        note(&args, "warning: the data directory is on tmpfs, so no disk is measured; choose another with --dir");
    }
    let mut measurements = Vec::new();
    for node_count in args.nodes.map_or(vec![1, 3], |count| vec![count]) {
        let data = temporary.path().join(format!("nodes-{node_count}"));
        let cluster = Cluster::start(arqon.clone(), &data, node_count).await.map_err(|error| error.to_string())?;
        let bench = Bench::new(&args, &cluster).await?;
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
        run_size.iter().map(|(name, rounds)| Case::new(name, *size, *node_count, rounds, &disk))
    });
    Ok(Report::new(cases.collect(), disk, args.window, args.linger, args.rounds))
}

/// The rounds of each case at one payload size, by case name.
type CaseRounds = [(&'static str, Vec<Round>); 4];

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
    cluster: &'a Cluster,
    client: Client,
    pace: Pace,
}

impl<'a> Bench<'a> {
    async fn new(args: &'a LocalArgs, cluster: &'a Cluster) -> Result<Self, String> {
        let client = connect(cluster).await?;
        let pace = Pace { window: args.window as usize, linger: args.linger, time: args.time / args.rounds };
        Ok(Self { args, cluster, client, pace })
    }

    async fn warm_up(&self) -> Result<(), String> {
        let warm = Arc::new(Payloads::new(self.args.seed, 1024));
        let pace = Pace { time: WARM_UP_TIME, ..self.pace };
        let work = Publish::at(pace, &warm, 1024);
        let publish = async |topic: &str| load::publish(&self.client, topic, &work).await;
        self.with_topic("warm-up", publish).await.map(|_| ())
    }

    async fn run_size(&self, size: usize) -> Result<CaseRounds, String> {
        let payloads = Arc::new(Payloads::new(self.args.seed, size));
        let (mut publish, mut fetch, mut single, mut consume) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for round in 0..self.args.rounds {
            let name = |case: &str| format!("{case}-{size}-{round}");
            let work = Publish::at(self.pace, &payloads, size);
            let (written, read) = self
                .with_topic(&name("publish"), async |topic: &str| {
                    let written = self.measured(load::publish(&self.client, topic, &work)).await?;
                    let count = written.measured.messages;
                    let read = self.measured(load::fetch(&self.client, topic, &payloads, count, 0)).await?;
                    Ok((written, read))
                })
                .await?;
            publish.push(written);
            fetch.push(read);
            let one = async |topic: &str| {
                let time = self.pace.time;
                self.measured(load::publish_one_at_a_time(&self.client, topic, &payloads, time)).await
            };
            single.push(self.with_topic(&name("single"), one).await?);
            let through = async |topic: &str| {
                let rate = self.args.rate;
                self.measured(load::publish_to_consume(&self.client, (topic, topic), &payloads, rate, self.pace)).await
            };
            consume.push(self.with_topic(&name("consume"), through).await?);
        }
        Ok([("publish", publish), ("publish-one-at-a-time", single), ("fetch", fetch), ("publish-to-consume", consume)])
    }

    /// Runs `work` on a fresh topic, which is deleted afterwards so that disks do not fill up.
    async fn with_topic<T>(&self, name: &str, work: impl AsyncFnOnce(&str) -> Result<T, String>) -> Result<T, String> {
        let topic = format!("bench.{name}");
        self.cluster.create_topic(&topic, self.args.partitions).await.map_err(|error| error.to_string())?;
        let result = work(&topic).await.map_err(|error| format!("{topic}: {error}"))?;
        self.cluster.delete_topic(&topic).await.map_err(|error| error.to_string())?;
        Ok(result)
    }

    async fn measured(&self, work: impl Future<Output = Result<Measured, String>>) -> Result<Round, String> {
        let pids = self.cluster.pids();
        let before = cpu::seconds(&pids)?;
        let measured = work.await?;
        Ok(Round { measured, cpu_seconds: cpu::seconds(&pids)? - before })
    }
}
