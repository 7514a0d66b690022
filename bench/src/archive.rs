//! `arqon-bench archive`: the cost of archiving to a local MinIO, and of reading from it.
//!
//! | case | measures |
//! |---|---|
//! | `publish-N` | throughput of N-byte messages on 3 nodes, with and without an archive |
//! | `cold-read` | reading events that are only in the store, and the effect on publish latency |
//! | `growth` | checkpoint size, manifest size and restart time as the archive grows tenfold |

mod cold_read;
mod growth;
mod minio;
mod publish;
mod testbed;

use std::{path::PathBuf, time::Duration};

use arqon_jepsen::parse_time;

use crate::{
    local::temporary_directory,
    release,
    scale::{Table, parse_bytes, table::Lines},
};

/// Arguments of `archive`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  arqon-bench archive --minio /usr/local/bin/minio\n\n\
    Needs curl 7.75 or later, and free disk space of about 25 times --size.\n\
    docs/bench/method.md explains the results.")]
pub struct ArchiveArgs {
    /// Path to the MinIO server binary
    #[arg(long, value_name = "FILE")]
    minio: PathBuf,
    /// Run only these cases
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', default_value = "publish,cold-read,growth")]
    cases: Vec<Case>,
    /// Size of the smaller archive in growth; a publishing round writes at most twice this, and cold-read four times
    #[arg(long, value_name = "BYTES", default_value = "200MB", value_parser = parse_bytes)]
    size: u64,
    /// Maximum duration of a publishing round
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_time)]
    time: Duration,
    /// Rounds per figure; medians are reported
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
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

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Case {
    Publish,
    ColdRead,
    Growth,
}

/// State shared by the cases.
struct Bench {
    args: ArchiveArgs,
    arqon: PathBuf,
    dir: tempfile::TempDir,
}

/// Runs the selected cases.
///
/// # Errors
/// A case failed.
pub async fn run(args: ArchiveArgs) -> Result<Table, String> {
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    let bench = Bench { arqon, dir: temporary_directory(args.dir.as_deref())?, args };
    let mut lines = Lines::default();
    for case in &bench.args.cases {
        match case {
            Case::Publish => {
                for size in publish::SIZES {
                    lines.extend(publish::measure(&bench, size).await?);
                }
            }
            Case::ColdRead => lines.extend(cold_read::measure(&bench).await?),
            Case::Growth => lines.extend(growth::measure(&bench).await?),
        }
    }
    Ok(Table::new(lines.into_lines()))
}
