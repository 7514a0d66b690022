//! `arqon-bench scale`: scaling with partition count, log size and misbehaving clients.
//!
//! | case | measures |
//! |---|---|
//! | `growth-N` | 3 nodes with N partitions: throughput, idle CPU and memory per replica |
//! | `restart-N` | 1 node with a large log: time until every partition serves after SIGTERM and SIGKILL |
//! | `reader` | the effect of a catch-up reader on publish latency |
//! | `greedy` | node memory at full load with misbehaving clients |
//! | `cgroup` | the same under a cgroup memory limit |

pub mod cgroup;
mod greedy;
mod growth;
pub mod process;
pub mod publish;
mod raw_client;
pub mod reader;
mod restart;
pub mod table;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use arqon_jepsen::Cluster;

use self::table::Line;
pub use self::table::Table;
use crate::{disk::DiskProbe, local::connect as client, release};

/// Partition counts of the `growth` cases.
const PARTITION_COUNTS: [u32; 4] = [1, 10, 100, 1_000];
/// Partition counts of the `restart` cases.
const RESTART_COUNTS: [u32; 2] = [1, 100];

/// Arguments of `scale`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Cases: growth-1, growth-10, growth-100, growth-1000, restart-1, restart-100, reader, greedy, \
    cgroup.\n\nExample:\n  arqon-bench scale --cases growth-10,growth-1000\n\n\
    docs/bench/method.md explains the results.")]
pub struct ScaleArgs {
    /// Run only these cases or case families, such as growth [default: all]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    cases: Vec<String>,
    /// Short run: a tenth of the log size and shorter rounds
    #[arg(long)]
    quick: bool,
    /// Log size for the restart cases
    #[arg(long, value_name = "BYTES", default_value = "10GB", value_parser = parse_bytes)]
    log_size: u64,
    /// Number of restarts to measure, each after SIGTERM and after SIGKILL
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=99))]
    restarts: u32,
    /// Data directory on the disk to measure; created if missing [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Path to the arqon binary [default: next to arqon-bench, or else built with cargo]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Seed for the random payloads
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Print the results as JSON
    #[arg(long)]
    pub json: bool,
}

/// Parses a size such as `10GB`.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "" | "B" => 1,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        _ => return Err("must be a number of bytes, optionally followed by MB or GB".to_owned()),
    };
    let size = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    size.filter(|size| *size >= 1_000_000).ok_or_else(|| "must be 1MB or more".to_owned())
}

impl ScaleArgs {
    fn wants(&self, case: &str) -> bool {
        self.cases.is_empty()
            || self.cases.iter().any(|wanted| case == wanted || case.starts_with(&format!("{wanted}-")))
    }

    fn time(&self, seconds: u64) -> Duration {
        Duration::from_secs(if self.quick { seconds.div_ceil(4) } else { seconds })
    }

    fn log_size(&self) -> u64 {
        if self.quick { self.log_size / 10 } else { self.log_size }
    }
}

/// State shared by the cases.
struct Bench<'a> {
    args: &'a ScaleArgs,
    arqon: PathBuf,
    dir: &'a Path,
}

impl Bench<'_> {
    fn note(&self, text: &str) {
        eprintln!("{text}");
    }

    /// Starts a new cluster and returns it with its data directory.
    async fn cluster(&self, nodes: u32) -> Result<(Cluster, tempfile::TempDir), String> {
        let data = tempfile::tempdir_in(self.dir).map_err(|error| error.to_string())?;
        let cluster = Cluster::start(self.arqon.clone(), data.path(), nodes).await.map_err(text)?;
        Ok((cluster, data))
    }
}

/// An error as text.
pub fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Runs the selected cases.
///
/// # Errors
/// A case failed.
pub async fn run(args: ScaleArgs) -> Result<Table, String> {
    let known =
        |wanted: &String| case_names().iter().any(|name| name == wanted || name.starts_with(&format!("{wanted}-")));
    if let Some(unknown) = args.cases.iter().find(|wanted| !known(wanted)) {
        return Err(format!("--cases {unknown}: no such case; the cases are {}", case_names().join(", ")));
    }
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    let temporary = crate::local::temporary_directory(args.dir.as_deref())?;
    if DiskProbe::new(temporary.path())?.is_tmpfs() {
        eprintln!("warning: the data directory is on tmpfs, so no disk is measured; choose another with --dir");
    }
    let bench = Bench { args: &args, arqon, dir: temporary.path() };
    let mut lines = Vec::new();
    for count in PARTITION_COUNTS {
        if args.wants(&format!("growth-{count}")) {
            lines.extend(growth::measure(&bench, count).await?);
        }
    }
    lines.extend(shown(growth::ratios(&lines)));
    for count in RESTART_COUNTS {
        if args.wants(&format!("restart-{count}")) {
            lines.extend(shown(restart::measure(&bench, count).await?));
        }
    }
    if args.wants("reader") {
        lines.extend(shown(reader::measure(&bench).await?));
    }
    if args.wants("greedy") {
        lines.extend(greedy::measure(&bench).await?);
    }
    if args.wants("cgroup") {
        lines.extend(shown(greedy::measure_in_cgroup(&bench).await?));
    }
    Ok(Table::new(lines))
}

fn case_names() -> Vec<String> {
    let growth = PARTITION_COUNTS.iter().map(|count| format!("growth-{count}"));
    let restart = RESTART_COUNTS.iter().map(|count| format!("restart-{count}"));
    growth.chain(restart).chain(["reader", "greedy", "cgroup"].map(str::to_owned)).collect()
}

fn shown(lines: Vec<Line>) -> Vec<Line> {
    for line in &lines {
        eprintln!("{}", line.text());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_their_units() {
        assert_eq!(parse_bytes("10GB"), Ok(10_000_000_000));
        assert_eq!(parse_bytes("250MB"), Ok(250_000_000));
        assert_eq!(parse_bytes("1048576"), Ok(1 << 20));
        for bad in ["", "GB", "10 GiB", "-1GB", "1", "99999999999999GB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_case_is_chosen_by_its_name_or_its_family() {
        #[derive(clap::Parser)]
        struct Parsed {
            #[command(flatten)]
            args: ScaleArgs,
        }
        let args = |cases: &str| <Parsed as clap::Parser>::parse_from(["scale", "--cases", cases]).args;
        assert!(args("growth-10").wants("growth-10") && !args("growth-10").wants("growth-100"));
        assert!(args("growth,reader").wants("growth-1000") && args("growth,reader").wants("reader"));
        assert!(!args("restart").wants("reader"));
    }
}
