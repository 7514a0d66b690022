//! `arqon archive status`.

use std::time::Duration;

use arqon_admin::format_time;
use arqon_proto::wire::{ArchiveCheck, ArchiveStatusResponse, TopicArchiveStatus};
use humantime::format_duration;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use crate::connect::ConnectControl;
use crate::{Failure, output, time::unix_seconds};

/// Arguments of `arqon archive status`.
#[derive(Clone, Debug, clap::Args)]
pub struct StatusArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn status(args: StatusArgs) -> Result<(), Failure> {
    let status = super::fetch_status(&mut args.connect.control().await?).await?;
    let age_ms = (unix_seconds() * 1_000).saturating_sub(status.backup_time_ms);
    if args.json {
        output::json(&document(&status, age_ms))?;
    } else {
        show(&status, age_ms)?;
    }
    match status.problems.len() + status.stale_partitions.len() {
        0 => Ok(()),
        count => Err(Failure::failed(format!("the archive has {}", output::counted(count, "problem")))),
    }
}

fn is_enabled(status: &ArchiveStatusResponse) -> bool {
    status.archive.as_ref().is_some_and(|archive| archive.claimed)
}

fn sources(status: &ArchiveStatusResponse) -> &[String] {
    status.archive.as_ref().map_or(&[], |archive| &archive.sources)
}

pub(super) fn check_document(check: &ArchiveCheck) -> Value {
    json!({
        "time_ms": check.time_ms,
        "objects": check.object_count,
        "repaired": check.repaired_count,
        "lost": check.lost_count,
        "lost_objects": Vec::from_iter(check.lost.iter().map(|it| json!({ "name": it.name, "problem": it.problem }))),
    })
}

pub(super) fn check_summary(check: &ArchiveCheck) -> String {
    let objects = output::counted(check.object_count, "object");
    format!("{objects}, {} repaired, {} lost", check.repaired_count, check.lost_count)
}

fn document(status: &ArchiveStatusResponse, age_ms: u64) -> Value {
    let topic = |topic: &TopicArchiveStatus| {
        json!({
            "tenant": topic.tenant,
            "topic": topic.topic,
            "local_bytes": topic.local_size,
            "archived_bytes": topic.archived_size,
            "remote_events": topic.remote_events,
            "pending_bytes": topic.pending_size,
            "lag_ms": topic.lag_ms,
            "unavailable_partitions": topic.unavailable_partitions,
        })
    };
    let backup = json!({ "number": status.backup_number, "time_ms": status.backup_time_ms, "age_ms": age_ms });
    json!({
        "enabled": is_enabled(status),
        "url": (!status.url.is_empty()).then_some(&status.url),
        "backup": (status.backup_number > 0).then_some(backup),
        "check": status.check.as_ref().map(check_document),
        "checking": status.checking,
        "copying_from": sources(status),
        "stale_partitions": status.stale_partitions,
        "problems": status.problems,
        "topics": Vec::from_iter(status.topics.iter().map(topic)),
    })
}

fn show(status: &ArchiveStatusResponse, age_ms: u64) -> Result<(), Failure> {
    if status.url.is_empty() && status.archive.is_none() && status.problems.is_empty() {
        return output::line("the cluster has no archive; add an [archive] section to the configuration of all nodes");
    }
    let seconds = |ms: u64| format_duration(Duration::from_secs(ms / 1_000)).to_string();
    let url = if status.url.is_empty() { output::UNKNOWN } else { &status.url };
    output::line(format_args!("archive: {url}{}", if is_enabled(status) { "" } else { " (not in use yet)" }))?;
    output::line(match status.backup_number {
        0 if status.problems.is_empty() => "newest backup: none yet".to_owned(),
        0 => "newest backup: unknown".to_owned(),
        number => {
            format!("newest backup: {number}, of {} ({} ago)", format_time(status.backup_time_ms), seconds(age_ms))
        }
    })?;
    if is_enabled(status) {
        let last =
            status.check.as_ref().map(|check| format!("{}: {}", format_time(check.time_ms), check_summary(check)));
        let running = if status.checking { " (a check is running)" } else { "" };
        output::line(format_args!("last check: {}{running}", last.as_deref().unwrap_or("unknown")))?;
    }
    for source in sources(status) {
        output::line(format_args!("restored history is still being copied from {source}; do not delete it yet"))?;
    }
    let row = |topic: &TopicArchiveStatus| {
        let [local, archived, pending] =
            [topic.local_size, topic.archived_size, topic.pending_size].map(|it| HumanBytes(it).to_string());
        let lag = if topic.unavailable_partitions > 0 { output::UNKNOWN.to_owned() } else { seconds(topic.lag_ms) };
        vec![topic.tenant.clone(), topic.topic.clone(), local, archived, topic.remote_events.to_string(), pending, lag]
    };
    if is_enabled(status) {
        let heading = ["TENANT", "TOPIC", "LOCAL", "ARCHIVED", "EVENTS ONLY IN ARCHIVE", "PENDING", "LAG"];
        output::table(&heading, &Vec::from_iter(status.topics.iter().map(row)))?;
    }
    let stale = status
        .stale_partitions
        .iter()
        .map(|name| format!("{name} is stale: it was unavailable during the newest backup"));
    status
        .problems
        .iter()
        .cloned()
        .chain(stale)
        .try_for_each(|problem| output::line(format_args!("problem: {problem}")))
}
