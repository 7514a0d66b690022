//! `arqon-jepsen edge`: sends large amounts of bad input to a local cluster while a well-behaved client keeps working.
//!
//! ```text
//!   arqon up ─┬─ witness   publishes through the Shield throughout, then reads it all back
//!             ├─ frames    thousands of connections: slow, byte by byte, malformed, oversized, flooding
//!             ├─ tokens    every request with every invalid token, at the node, Shield and control plane
//!             ├─ policies  policies that loop, exhaust memory, trap, or return an invalid verdict or none
//!             └─ readers   hundreds of consumers whose Shield is killed
//! ```

mod cluster;
mod frames;
mod policies;
mod readers;
mod tokens;
mod websocket;
mod witness;

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use cluster::EdgeCluster;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use witness::Witness;

use crate::{
    cluster::find_arqon,
    ledger::{self, Entry},
    run::ledger_commit,
};

/// The tests. Each runs on its own cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Send every request with every kind of invalid token
    Tokens,
    /// Publish to topics with failing policies
    Policies,
    /// Send malformed frames over many connections
    Frames,
    /// Kill the Shield while consumers read through it
    Readers,
}

impl Part {
    /// The name used in the ledger.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tokens => "edge-tokens",
            Self::Policies => "edge-policies",
            Self::Frames => "edge-frames",
            Self::Readers => "edge-readers",
        }
    }
}

/// The result of a part that passed.
struct Passed {
    /// Number of rejected requests, blocked events, or frames answered with an error.
    refused: u64,
    summary: String,
}

/// Arguments of `edge`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Exit code 1: bad input was accepted, got no response, or blocked a well-behaved client.\n\nExamples:\n  \
     arqon-jepsen edge\n  arqon-jepsen edge --connections 200 --frames 20000"
)]
pub struct EdgeArgs {
    /// Tests to run, comma-separated
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "tokens,policies,frames,readers")]
    parts: Vec<Part>,
    /// Record each test in this ledger
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Concurrent connections; the well-behaved client needs one more, and a Shield accepts 10,000
    #[arg(long, value_name = "COUNT", default_value_t = 9_999, value_parser = clap::value_parser!(u64).range(10..=9_999))]
    connections: u64,
    /// Total number of malformed frames
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    frames: u64,
    /// Path to arqon [default: next to this binary; built if missing]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
}

/// Timeout for any step. The slowest expected one is the Shield dropping a client after 30 s.
const TIMEOUT: Duration = Duration::from_secs(60);

/// File descriptors needed in addition to the connections.
const OTHER_FILE_COUNT: u64 = 500;

/// Runs the parts in order and returns a summary.
///
/// # Errors
/// The first failure.
pub async fn edge(args: EdgeArgs) -> Result<String, String> {
    raise_file_limit(args.connections + OTHER_FILE_COUNT)?;
    let arqon = find_arqon(args.arqon.clone()).await.map_err(text)?;
    let noted = match &args.ledger {
        Some(path) => Some((path, ledger_commit(path, &arqon).await?)),
        None => None,
    };
    let mut lines = Vec::new();
    for part in &args.parts {
        let cluster = EdgeCluster::start(&arqon, None).await?;
        let began = Instant::now();
        let outcome = try_part(*part, &cluster, &args).await;
        if let Some((path, commit)) = &noted {
            let entry = Entry {
                unix_seconds: ledger::now(),
                commit: commit.clone(),
                faults_asked: part.name().to_owned(),
                nodes: 1,
                seconds: began.elapsed().as_secs_f64(),
                refused: outcome.as_ref().ok().map(|passed| passed.refused),
                valid: outcome.is_ok(),
                anomaly_counts: outcome.is_err().then(|| (part.name().to_owned(), 1)).into_iter().collect(),
                ..Entry::default()
            };
            ledger::append(path, &entry)?;
        }
        lines.push(outcome?.summary);
    }
    Ok(lines.join("\n"))
}

async fn try_part(part: Part, cluster: &EdgeCluster, args: &EdgeArgs) -> Result<Passed, String> {
    cluster.create_topic(witness::TOPIC).await?;
    match part {
        Part::Tokens => {
            let refused = tokens::try_all(cluster).await?;
            let summary = format!("tokens: {refused} requests with invalid tokens rejected, 0 accepted");
            Ok(Passed { refused, summary })
        }
        Part::Policies => policies::misbehave(cluster).await,
        Part::Frames => {
            let witness = Witness::start(cluster)?;
            let Passed { refused, summary } = frames::send(cluster, args.connections, args.frames).await?;
            Ok(Passed { refused, summary: format!("{summary}\nwell-behaved client: {}", witness.end().await?) })
        }
        Part::Readers => Ok(Passed { refused: 0, summary: format!("readers: {}", readers::outlive(cluster).await?) }),
    }
}

/// Runs the `policies` part with an optional planted `bug`, and returns the failure, if any.
///
/// # Errors
/// The cluster does not start.
pub(crate) async fn policies_anomaly(arqon: &Path, bug: Option<&str>) -> Result<Option<String>, String> {
    Ok(policies::misbehave(&EdgeCluster::start(arqon, bug).await?).await.err())
}

/// Raises the open file limit of this process and its children to the hard limit, which must be at least `count`.
fn raise_file_limit(count: u64) -> Result<(), String> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Some(maximum) = maximum.filter(|maximum| *maximum < count) {
        return Err(format!(
            "{count} open files are needed, the limit is {maximum}; raise `ulimit -Hn`, or try --connections 500"
        ));
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(text)
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
