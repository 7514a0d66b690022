//! `arqon topic backup`.

use std::path::PathBuf;

use arqon_admin::Progress;
use arqon_admin::backup::{self, BackupOptions, BackupReport};
use arqon_proto::quantity::parse_size;
use serde_json::json;

use crate::connect::Connect;
use crate::progress::Bars;
use crate::{Failure, output};

/// With much smaller segments, rewriting the manifest would cost more than writing the events.
const SEGMENT_SIZE_MIN: u64 = 4 << 10;

/// Arguments of `arqon topic backup`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// Name of the topic
    topic: String,
    /// Backup directory; an existing backup of this topic is continued incrementally
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Start a new file when a partition's current file reaches this size, e.g. 1GB
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_segment_size)]
    segment_size: u64,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

fn parse_segment_size(text: &str) -> Result<u64, String> {
    let size = parse_size(text)?;
    if size < SEGMENT_SIZE_MIN {
        Err(format!("{size} bytes is less than the minimum of {SEGMENT_SIZE_MIN} bytes"))
    } else {
        Ok(size)
    }
}

/// Backs up a topic, and prints what the directory now contains.
///
/// # Errors
/// The directory holds another backup or cannot be written, or the topic cannot be read.
pub(crate) async fn backup(args: BackupArgs) -> Result<(), Failure> {
    crate::files::restrict_new_files();
    let client = args.connect.client().await?;
    let options = BackupOptions { topic: args.topic.clone(), dir: args.out.clone(), segment_size: args.segment_size };
    let bars = Bars::new();
    let progress = |progress| match progress {
        // If standard output is closed, the backup still finishes, and printing the report fails.
        Progress::RewritingSegment(problem) if !args.json => drop(output::line(format_args!("rewriting {problem}"))),
        progress => bars.show(progress),
    };
    let BackupReport { events, bytes, artifacts, segments_kept, segments_written, damaged_files, partitions } =
        backup::backup(&client, &options, &progress).await?;
    if args.json {
        return output::json(&json!({
            "topic": args.topic,
            "directory": args.out.display().to_string(),
            "events": events,
            "bytes": bytes,
            "artifacts": artifacts,
            "segments_kept": segments_kept,
            "segments_written": segments_written,
            "damaged": damaged_files,
            "partitions": partitions,
        }));
    }
    let artifacts = if artifacts > 0 { format!("; artifacts: {artifacts}") } else { String::new() };
    let count = partitions.len();
    let dir = args.out.display();
    output::line(format_args!(
        "{dir} contains {events} events in {count} partitions ({bytes} bytes); \
         segments: {segments_kept} kept, {segments_written} written{artifacts}"
    ))
}
