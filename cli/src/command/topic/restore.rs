//! `arqon topic restore`.

use std::path::{Path, PathBuf};

use arqon_admin::backup::{Restore, RestoreOptions, RestoreReport};
use serde_json::json;

use crate::connect::ConnectControl;
use crate::progress::Bars;
use crate::{Failure, output};

/// Arguments of `arqon topic restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    /// Backup directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Name of the topic to create [default: the original name]
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Replication factor [default: that of the original topic]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    replication: Option<u32>,
    /// Accept an incomplete backup; each partition is restored from its beginning up to where the backup stopped
    #[arg(long)]
    unfinished: bool,
    /// If this queue's joins wait for jobs of another, already restored queue: the backup of that queue, and its new
    /// name if it was restored with --as; repeatable
    #[arg(long, value_name = "DIR[=NAME]")]
    joined: Vec<String>,
    /// Accept jobs whose artifacts or joined jobs are not in the backup; those that cannot run are restored as expired
    #[arg(long)]
    allow_missing: bool,
    /// Also run the jobs that had finished or were dead-lettered before the backup
    #[arg(long)]
    all_jobs: bool,
    /// Run the jobs of an exclusive queue that may have fired, instead of restoring them as expired
    #[arg(long)]
    refire: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Verifies the whole backup, creates the topic and writes the events.
///
/// # Errors
/// The backup is damaged, or the topic holds other events or cannot be created or written.
pub(crate) async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let joined = args.joined.iter().map(|text| match text.rsplit_once('=') {
        Some((dir, name)) if !Path::new(text).exists() => (dir.into(), Some(name.to_owned())),
        _ => (text.into(), None),
    });
    let options = RestoreOptions {
        topic: args.name,
        replication: args.replication,
        allow_unfinished: args.unfinished,
        allow_missing: args.allow_missing,
        refire: args.refire,
        all_jobs: args.all_jobs,
        joined: joined.collect(),
    };
    let bars = Bars::new();
    let progress = |progress| bars.show(progress);
    let restore = Restore::verify(&args.dir, options, &progress)?;
    let client = args.connect.client().await?;
    let mut control = args.connect.control().await?;
    let report = restore.run(&client, &mut control, &progress).await?;
    warn_about_hardware(&report);
    output::warn_of_fired(report.may_have_fired, args.refire, "restored as expired");
    for name in &report.schedules {
        eprintln!("arqon: schedule {name} is restored paused; start it with `arqon schedule resume {name}`");
    }
    let RestoreReport {
        topic, events, events_written, partition_count, retention_bytes, original_retention_bytes, ..
    } = report;
    if args.json {
        return output::json(&json!({
            "topic": topic,
            "events": events,
            "written": events_written,
            "partitions": partition_count,
            "exclusive": report.is_exclusive,
            "paused": report.has_paused,
            "may_have_fired": report.may_have_fired,
            "paused_schedules": report.schedules,
        }));
    }
    let present = match events - events_written {
        0 => String::new(),
        count => format!(" ({count} were already present)"),
    };
    if retention_bytes > original_retention_bytes {
        output::line(format_args!(
            "{topic} retains {retention_bytes} bytes per partition, because the backup exceeds the original limit of \
             {original_retention_bytes}"
        ))?;
    }
    let events = output::counted(events, "event");
    let partitions = output::counted(partition_count, "partition");
    output::line(format_args!("restored {topic}: {events} in {partitions}{present}"))
}

fn warn_about_hardware(RestoreReport { topic, is_exclusive, has_paused, .. }: &RestoreReport) {
    if *is_exclusive {
        eprintln!(
            "arqon: warning: a backup does not record what was spent; check the budget with `arqon queue budget {topic}`"
        );
    }
    if *has_paused {
        eprintln!("arqon: warning: {topic} is paused; check the hardware, then run `arqon queue resume {topic}`");
    }
}
