//! The settings and status of a compacted topic, as flags and as output.

use std::time::Duration;

use arqon_proto::wire;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use crate::time::{format_duration, format_time, millis, parse_duration};
use crate::{Failure, output};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct CompactionArgs {
    /// Compacted topic: the longest time between compaction passes; 1d unless set
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    compaction_delay: Option<Duration>,
    /// Compacted topic: do not compact events newer than this; 0s unless set
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    compaction_lag: Option<Duration>,
    /// Compacted topic: how long a tombstone stays after its first pass; 1d unless set
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    tombstone_retention: Option<Duration>,
}

impl CompactionArgs {
    /// The first flag that is given.
    pub(super) fn first(&self) -> Option<&'static str> {
        let flags = [
            ("--compaction-delay", self.compaction_delay),
            ("--compaction-lag", self.compaction_lag),
            ("--tombstone-retention", self.tombstone_retention),
        ];
        flags.into_iter().find_map(|(flag, time)| time.map(|_| flag))
    }

    pub(super) fn applied_to(&self, current: wire::Compaction) -> wire::Compaction {
        // On the wire 0 selects a default.
        let stated = |time| millis(time).max(1);
        wire::Compaction {
            delay_ms: self.compaction_delay.map_or(current.delay_ms, stated),
            tombstone_ms: self.tombstone_retention.map_or(current.tombstone_ms, stated),
            lag_ms: self.compaction_lag.map_or(current.lag_ms, millis),
        }
    }
}

pub(super) fn print_settings(topic: &wire::TopicDescription) -> Result<(), Failure> {
    let Some(settings) = &topic.compaction else { return Ok(()) };
    let [delay, lag, tombstones] =
        [settings.delay_ms, settings.lag_ms, settings.tombstone_ms].map(Duration::from_millis).map(format_duration);
    let has_limit = topic.retention_ms > 0 || topic.retention_bytes > 0;
    let limit = if has_limit { "; retention also deletes the oldest keys" } else { "" };
    output::line(format_args!("compaction: delay {delay}, lag {lag}, tombstone retention {tombstones}{limit}"))
}

pub(super) fn settings_document(settings: &wire::Compaction) -> Value {
    json!({ "delay_ms": settings.delay_ms, "lag_ms": settings.lag_ms, "tombstone_ms": settings.tombstone_ms })
}

pub(super) fn print_status(partition: u32, status: &wire::CompactionStatus) -> Result<(), Failure> {
    let events = output::counted(status.record_count, "event");
    let size = HumanBytes(status.size);
    let pass = match status.pass_ms {
        0 => "no pass yet".to_owned(),
        time_ms => format!("the pass at {} kept {events} ({size}) before offset {}", format_time(time_ms), status.end),
    };
    output::line(format_args!("partition {partition}: {pass}; {} not compacted", HumanBytes(status.dirty_size)))?;
    if status.problem.is_empty() {
        return Ok(());
    }
    output::line(format_args!("partition {partition}: compaction failed: {}", status.problem))
}

pub(super) fn status_document(status: &wire::CompactionStatus) -> Value {
    json!({
        "end": status.end,
        "events": status.record_count,
        "bytes": status.size,
        "dirty_bytes": status.dirty_size,
        "pass_ms": (status.pass_ms > 0).then_some(status.pass_ms),
        "problem": (!status.problem.is_empty()).then_some(&status.problem),
    })
}
