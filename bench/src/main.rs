//! `arqon-bench`: benchmarks for ArqonBus.
//!
//! | command | measures |
//! |---|---|
//! | `self` | a local cluster of 1 or 3 nodes compared with the raw disk, or the user's cluster (module `local`) |
//! | `compare`, `nats`, `kafka` | sustained workloads on ArqonBus, NATS JetStream and Kafka (module `compare`) |
//! | `builds`, `backends`, `control`, `run` | the same on two binaries, two I/O backends, or one binary twice or once |
//! | `failover` | how long a producer waits when its leader fails, compared with NATS and Kafka |
//! | `circuits` | circuits, compared with a NATS client that copies one stream to another |
//! | `queue` | job options, scheduled jobs and replays |
//! | `shield` | the cost of policy evaluation |
//! | `quotas` | one tenant's latency while another floods the cluster |
//! | `python` | the Python SDK, compared with the Rust SDK, nats-py and Celery |
//! | `scale` | many partitions, restarts, catch-up readers and misbehaving clients |
//! | `archive` | the cost of archiving to MinIO, and of reading from it |
//! | `compaction` | the size of a compacted topic, and the cost of a pass |
//!
//! The commands share `load` (load generators), `payload`, `cpu`, `disk`, `machine`, `process`, `topics` and
//! `report`.

mod archive;
mod circuits;
mod compaction;
mod compare;
mod cpu;
mod disk;
mod failover;
mod kafka;
mod load;
mod local;
mod machine;
mod nats;
mod payload;
mod process;
mod python;
mod queue;
mod quotas;
mod release;
mod report;
mod scale;
mod shield;
mod sync;
mod topics;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Benchmarks for ArqonBus
#[derive(Parser)]
#[command(name = "arqon-bench", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Accept development builds, to try a case or to read its counts; their rates and times mean nothing
    #[arg(long, global = true)]
    development_build: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Measure throughput, latency and CPU of a local cluster, or of your own with --servers
    #[command(name = "self")]
    Local(local::LocalArgs),
    #[command(flatten)]
    Comparison(compare::Comparison),
    /// Measure scaling with partition count, log size and misbehaving clients
    Scale(scale::ScaleArgs),
    /// Measure the cost of archiving to a local MinIO, and of reading from it
    Archive(archive::ArchiveArgs),
    /// Measure the size of a compacted topic, and the memory and publish latency during a pass
    Compaction(compaction::CompactionArgs),
    /// Measure how long a producer waits when its leader freezes, dies or shuts down, beside NATS and Kafka
    Failover(failover::FailoverArgs),
    /// Measure throughput, latency and idle cost of circuits
    Circuits(circuits::CircuitsArgs),
    /// Measure job options, scheduled jobs and the effect of replays on live jobs
    Queue(queue::QueueArgs),
    /// Measure the cost of policy evaluation
    Shield(shield::ShieldArgs),
    /// Measure one tenant's latency while another floods the cluster, with and without a quota
    Quotas(quotas::QuotasArgs),
    /// Compare the Python SDK with the Rust SDK, nats-py and Celery
    Python(python::PythonArgs),
}

impl Command {
    /// Runs the benchmark and returns its report.
    async fn run(self) -> Result<String, String> {
        // Failover times and compacted sizes do not depend on this binary's speed. Their reports label development builds.
        // The comparison with Kafka checks later, because its chosen sides may all use the Java client.
        if !matches!(self, Self::Failover(_) | Self::Compaction(_) | Self::Comparison(compare::Comparison::Kafka(_))) {
            release::check_self()?;
        }
        match self {
            Self::Local(args) => {
                let as_json = args.json;
                local::run(args).await.map(|report| if as_json { report.json() } else { report.table() })
            }
            Self::Archive(args) => {
                let as_json = args.json;
                archive::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Compaction(args) => {
                let as_json = args.json;
                compaction::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Comparison(comparison) => compare::run(comparison).await,
            Self::Failover(args) => {
                let as_json = args.json;
                failover::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Circuits(args) => {
                let as_json = args.json;
                circuits::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Queue(args) => {
                let as_json = args.json;
                queue::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Shield(args) => {
                let as_json = args.json;
                shield::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Quotas(args) => {
                let as_json = args.json;
                quotas::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Python(args) => {
                let as_json = args.json;
                python::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
            Self::Scale(args) => {
                let as_json = args.json;
                scale::run(args).await.map(|table| if as_json { table.json() } else { table.table() })
            }
        }
    }
}

fn main() -> ExitCode {
    let Arguments { command, development_build } = Arguments::parse();
    if development_build {
        release::allow_development();
    }
    // A comparison prints its finished cases when it is stopped.
    let handles_signals = matches!(command, Command::Comparison(_));
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&format!("cannot start the async runtime: {error}")),
    };
    // A signal drops the benchmark future and with it the cluster, which kills the nodes.
    let output = runtime.block_on(async {
        tokio::select! {
            output = command.run() => output,
            stopped = process::stop_signal(), if !handles_signals => Err(stopped),
        }
    });
    match output {
        Ok(output) => {
            println!("{output}");
            ExitCode::SUCCESS
        }
        Err(error) => failed(&error),
    }
}

fn failed(error: &str) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::FAILURE
}
