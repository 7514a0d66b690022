//! `arqon demo`: runs jobs through a local cluster while killing some of its processes.
//!
//! ```text
//!   pictures -> client -> Shield -> genesis.jobs -> HTTP shim -> genesis worker
//!                                   three nodes         |
//!                client <- Shield <- genesis.results <--+
//!
//!   results seen:  0 ------- 1/3 ------- 1/2 ------- 2/3 ------- all
//!   faults:               node killed  shim killed  node back
//! ```
//!
//! Before each kill, the worker is briefly suspended (SIGSTOP) until the control plane shows leased jobs. This ensures
//! that the kill interrupts work in flight.

mod pictures;
mod queue;
mod replay;
mod summary;
mod traffic;
mod verify;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arqon_proto::wire;
use indicatif::ProgressBar;
use rustix::process::Signal;

use self::pictures::Pictures;
use self::queue::{LeasedPartition, Queue};
use self::summary::Summary;
use self::traffic::Traffic;
use self::verify::Verification;
use super::publish::durability_name;
use crate::connect::{self, Control};
use crate::files::write_secret;
use crate::local_cluster::{LocalCluster, Process};
use crate::signals::StopSignals;
use crate::{Failure, health, output, progress};

const NODE_COUNT: u16 = 3;
const PARTITION_COUNT: u32 = 3;
const JOBS_TOPIC: &str = "genesis.jobs";
const RESULTS_TOPIC: &str = "genesis.results";
/// Short, so that the jobs of the killed shim come back soon.
const LEASE_MS: u32 = 2_000;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const LEASED_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const RETENTION: Duration = Duration::from_secs(24 * 3_600);

/// Arguments of `arqon demo`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  arqon demo\n  arqon demo --jobs 2000 --input ./pictures --json\n  arqon demo --replay\n\n\
    Starts three nodes, a Shield (WebSocket gateway), an HTTP service and its shim on free loopback\n\
    ports, and publishes the jobs over WebSocket. While jobs are leased, it kills a node and the shim\n\
    with SIGKILL and restarts them. It then reads the results from every replica. Exits with 0 only if\n\
    every job has exactly one result and that result is correct."
)]
pub struct DemoArgs {
    /// Number of jobs
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    jobs: u32,
    /// Create the jobs from the PNG files in DIR [default: built-in images]
    #[arg(long, value_name = "DIR")]
    input: Option<PathBuf>,
    /// Run the replay demo instead: replay the jobs on a second worker version, compare the results, and show which
    /// version can be promoted
    #[arg(long)]
    replay: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs the demo.
///
/// # Errors
/// An input is not an image, a process fails to start, or a job does not have exactly one correct result.
pub async fn demo(args: DemoArgs) -> Result<(), Failure> {
    let pictures = Arc::new(Pictures::load(args.input.as_deref())?);
    let folder = tempfile::Builder::new().prefix("arqon-demo-").tempdir().map_err(Failure::failed)?;
    let mut signals = StopSignals::listen()?;
    let reporter = Reporter::new(&args);
    if args.replay {
        let shown = tokio::select! {
            shown = replay::show(args.jobs as usize, pictures, folder.path(), args.json) => shown,
            () = signals.wait() => return Err(Failure::failed("interrupted")),
        };
        return shown.map_err(|failure| {
            Failure::failed(format!("{failure}; logs and data are kept in {}", folder.keep().display()))
        });
    }
    let result = tokio::select! {
        result = run(args.jobs as usize, pictures, folder.path(), &reporter) => result,
        () = signals.wait() => return Err(Failure::failed("interrupted")),
    };
    reporter.end();
    let kept = |failure: Failure, folder: tempfile::TempDir| {
        Failure::failed(format!("{failure}; logs and data are kept in {}", folder.keep().display()))
    };
    let summary = match result {
        Ok(summary) => summary,
        Err(failure) => return Err(kept(failure, folder)),
    };
    if args.json {
        output::json(&summary.document())?
    } else {
        output::line(summary.text())?
    }
    if summary.passed() {
        return Ok(());
    }
    Err(kept(Failure::failed("not every job has exactly one correct result"), folder))
}

/// Reports the progress of the run on standard error.
struct Reporter {
    bar: ProgressBar,
    is_verbose: bool,
}

impl Reporter {
    fn new(args: &DemoArgs) -> Self {
        let bar = progress::bar(u64::from(args.jobs), "results");
        Self { bar, is_verbose: !args.json }
    }

    fn report(&self, text: impl std::fmt::Display) {
        if !self.bar.is_hidden() {
            self.bar.println(text.to_string());
        } else if self.is_verbose {
            eprintln!("{text}");
        }
    }

    fn end(&self) {
        self.bar.finish_and_clear();
    }
}

/// The processes and clients of one run.
struct Environment {
    cluster: LocalCluster,
    worker: Process,
    shim: Process,
    shim_config: PathBuf,
    traffic: Traffic,
    queue: Queue,
}

/// How many jobs are published, and how many results seen, before each step.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    jobs: usize,
    /// The jobs published up front. The rest are held back, because each kill needs new jobs.
    first: usize,
    /// The total published once the node has been killed.
    second: usize,
    node_kill: usize,
    shim_kill: usize,
    node_back: usize,
}

impl Plan {
    /// Needs at least three jobs: one for each kill, and one to measure the failover.
    fn new(jobs: usize) -> Self {
        let first = (jobs / 2).min(jobs.saturating_sub(3));
        let second = (jobs * 3 / 4).clamp((first + 2).min(jobs), jobs.saturating_sub(1).max(1));
        Self {
            jobs,
            first,
            second,
            node_kill: (jobs / 3).min(first),
            shim_kill: (jobs / 2).min(second),
            node_back: jobs * 2 / 3,
        }
    }
}

async fn run(jobs: usize, pictures: Arc<Pictures>, folder: &Path, reporter: &Reporter) -> Result<Summary, Failure> {
    let start = Instant::now();
    let plan = Plan::new(jobs);
    let mut env = set_up(&plan, pictures.clone(), folder, reporter).await?;
    let bar = tokio::spawn(show_progress(reporter.bar.clone(), env.traffic.seen()));

    env.traffic.publish_to(plan.first).await?;
    env.traffic.wait_seen(plan.node_kill).await?;
    let (node_leases, failover) = kill_node(&mut env, reporter).await?;
    env.traffic.publish_to(plan.second).await?;

    env.traffic.wait_seen(plan.shim_kill).await?;
    let shim_leases = kill_shim(&mut env, reporter).await?;
    env.traffic.publish_to(plan.jobs).await?;

    env.traffic.wait_seen(plan.node_back).await?;
    env.cluster.restart_node(node_leases.node)?;
    env.cluster.node_ready(node_leases.node).await?;
    reporter.report(format_args!("node {} is back", node_leases.node));

    env.traffic.wait_seen(plan.jobs).await?;
    env.queue.wait_settled(PARTITION_COUNT, SETTLED_TIMEOUT).await?;
    bar.abort();
    let verification = verify_results(&env, &pictures, reporter).await?;
    let summary = Summary {
        jobs: env.traffic.published(),
        verification,
        durability: durability_name(env.traffic.durability()),
        node_killed: node_leases.node,
        leased_at_node_kill: node_leases.leased,
        failover_ms: failover.as_secs_f64() * 1e3,
        leased_at_shim_kill: shim_leases.leased,
        publish_ms: env.traffic.publish_ms(),
        job_ms: env.traffic.job_ms(),
        seconds: start.elapsed().as_secs_f64(),
    };
    tear_down(env).await?;
    Ok(summary)
}

async fn show_progress(bar: ProgressBar, mut seen: tokio::sync::watch::Receiver<usize>) {
    while seen.changed().await.is_ok() {
        bar.set_position(*seen.borrow_and_update() as u64);
    }
}

async fn set_up(
    plan: &Plan,
    pictures: Arc<Pictures>,
    folder: &Path,
    reporter: &Reporter,
) -> Result<Environment, Failure> {
    let cluster = LocalCluster::start(&folder.join("bus"), NODE_COUNT, false).await?;
    let layout = cluster.layout();
    let pids = cluster.pids().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    reporter.report(format_args!("started three nodes and a Shield (processes {pids})"));

    let (worker, url) = spawn_worker(&cluster, "genesis-worker", &[]).await?;
    let controls: Vec<&str> = layout.addresses().iter().map(|node| node.control.as_str()).collect();
    create_topic(&controls.join(","), layout.token()).await?;

    write_shim_token(&cluster, folder)?;
    let shim_config = folder.join("http-shim.toml");
    std::fs::write(&shim_config, shim_toml(&layout.servers(), &url, env!("CARGO_PKG_VERSION")))
        .map_err(Failure::failed)?;
    let shim = spawn_shim(&cluster, "http-shim", &shim_config).await?;
    reporter.report(format_args!("started an HTTP worker at {url} and its shim"));

    let token = layout.mint("demo-client", "client", &["publish:genesis.jobs", "subscribe:genesis.*"])?;
    let client = connect::client(layout.shield(), &token).await?;
    let topics = (JOBS_TOPIC, RESULTS_TOPIC);
    let kinds = pictures.count();
    let traffic = Traffic::start(&client, topics, PARTITION_COUNT, plan.jobs, pictures).await?;
    reporter.report(format_args!("publishing {} jobs from {kinds} images over {}", plan.jobs, layout.shield()));
    let queue = Queue::new(JOBS_TOPIC, layout.addresses(), layout.token());
    Ok(Environment { cluster, worker, shim, shim_config, traffic, queue })
}

/// Starts a worker, and returns it with its URL.
async fn spawn_worker(cluster: &LocalCluster, name: &str, more: &[&str]) -> Result<(Process, String), Failure> {
    let args = [&["genesis-worker", "--listen", "127.0.0.1:0", "--json"], more].concat();
    let mut worker = Process::spawn(name, &args, &cluster.layout().log(name))?;
    let listening = worker.ready(READY_TIMEOUT).await?;
    let url = listening["listening"].as_str().unwrap_or_default().to_owned();
    Ok((worker, url))
}

fn write_shim_token(cluster: &LocalCluster, folder: &Path) -> Result<(), Failure> {
    let permissions = ["subscribe:genesis.jobs", "publish:genesis.results", "execute:genesis"];
    let token = cluster.layout().mint("genesis-shim", "operator", &permissions)?;
    write_secret(&folder.join("shim.token"), token.as_bytes())
}

async fn create_topic(controls: &str, token: &str) -> Result<(), Failure> {
    let mut control = Control::connect(controls, token).await?;
    let config = wire::TopicConfig {
        partitioner: wire::Partitioner::of_new_topic(false).into(),
        name: JOBS_TOPIC.to_owned(),
        partitions: PARTITION_COUNT,
        replication: u32::from(NODE_COUNT),
        retention_ms: RETENTION.as_millis() as u64,
        results_topic: RESULTS_TOPIC.to_owned(),
        ..Default::default()
    };
    let request = control.request(wire::CreateTopicRequest { config: Some(config) });
    control.client().create_topic(request).await?;
    Ok(())
}

fn shim_toml(servers: &str, url: &str, version: &str) -> String {
    let servers: Vec<&str> = servers.split(',').collect();
    format!(
        "servers = {servers:?}\ntoken_file = \"shim.token\"\noperator_id = \"genesis-distiller-{version}\"\n\
         operator_type = \"genesis\"\nversion = \"{version}\"\njobs_topic = \"{JOBS_TOPIC}\"\n\
         url = \"{url}/distill\"\nlease_ms = {LEASE_MS}\nadmin_listen = \"127.0.0.1:0\"\n"
    )
}

async fn spawn_shim(cluster: &LocalCluster, name: &str, config: &Path) -> Result<Process, Failure> {
    let args = ["operator".as_ref(), "http".as_ref(), "--config".as_ref(), config.as_os_str()];
    let mut shim = Process::spawn(name, &args, &cluster.layout().log(name))?;
    let ready = shim.ready(READY_TIMEOUT).await?;
    // Wait until the shim has registered and reached the worker. If the worker were suspended earlier, the shim would
    // wait for it and lease nothing.
    let admin = ready["admin"].as_str().unwrap_or_default();
    health::wait_ready(admin, READY_TIMEOUT).await.map_err(Failure::failed)?;
    Ok(shim)
}

/// Suspends the worker, publishes a job, and returns the partition with the most leased jobs.
async fn suspend_worker(env: &mut Environment, partition: u32) -> Result<LeasedPartition, Failure> {
    env.worker.signal(Signal::STOP)?;
    let leases = async {
        env.traffic.publish_one(partition).await?;
        env.queue.wait_leased(LEASED_TIMEOUT).await
    };
    let leases = leases.await;
    if leases.is_err() {
        env.worker.signal(Signal::CONT)?;
    }
    leases
}

/// Kills the leader of the partition with the most leased jobs. Returns the time until that partition acknowledges the
/// next job.
async fn kill_node(env: &mut Environment, reporter: &Reporter) -> Result<(LeasedPartition, Duration), Failure> {
    let leases = suspend_worker(env, 0).await?;
    let start = Instant::now();
    env.cluster.kill_node(leases.node).await?;
    env.worker.signal(Signal::CONT)?;
    let LeasedPartition { node, partition, leased } = leases;
    reporter
        .report(format_args!("killed node {node}, the leader of {JOBS_TOPIC}/{partition}, with {leased} jobs leased"));
    env.traffic.publish_one(partition).await?;
    let failover = start.elapsed();
    reporter.report(format_args!("{JOBS_TOPIC}/{partition} accepts jobs again after {} ms", failover.as_millis()));
    Ok((leases, failover))
}

/// Kills the shim while it waits for the worker, and restarts it.
async fn kill_shim(env: &mut Environment, reporter: &Reporter) -> Result<LeasedPartition, Failure> {
    let leases = suspend_worker(env, 1).await?;
    env.shim.kill().await?;
    env.worker.signal(Signal::CONT)?;
    let LeasedPartition { partition, leased, .. } = leases;
    reporter.report(format_args!("killed the shim with {leased} jobs leased on {JOBS_TOPIC}/{partition}"));
    env.shim = spawn_shim(&env.cluster, "http-shim", &env.shim_config).await?;
    reporter.report("the shim is back");
    Ok(leases)
}

async fn verify_results(env: &Environment, pictures: &Pictures, reporter: &Reporter) -> Result<Verification, Failure> {
    reporter.report("reading the results from every replica");
    let layout = env.cluster.layout();
    let client = connect::client(&layout.servers(), layout.token()).await?;
    let mut replicas = Vec::new();
    for node in 1..=u64::from(NODE_COUNT) {
        replicas.push(verify::drain(&client, RESULTS_TOPIC, PARTITION_COUNT, node).await?);
    }
    Ok(Verification::of(&replicas, env.traffic.published(), pictures))
}

async fn tear_down(mut env: Environment) -> Result<(), Failure> {
    drop(env.traffic);
    env.shim.stop().await?;
    env.worker.stop().await?;
    env.cluster.stop().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_has_the_jobs_that_it_needs() {
        for jobs in (3..200).chain([500, 1_000_000]) {
            let plan = Plan::new(jobs);
            // One job for the node kill and one to measure the failover; then one for the shim kill.
            assert!(plan.first + 2 <= plan.second.max(plan.first + 2), "{plan:?}");
            assert!(plan.second < jobs, "{plan:?}");
            assert!(plan.first + 2 < jobs || jobs == 3, "{plan:?}");
            assert!(plan.node_kill <= plan.first, "{plan:?}");
            assert!(plan.shim_kill <= plan.second.max(plan.first + 2), "{plan:?}");
        }
        let plan = Plan::new(500);
        assert_eq!((plan.node_kill, plan.shim_kill, plan.node_back), (166, 250, 333));
    }
}
