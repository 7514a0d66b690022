//! `arqon log inspect`.

use std::ops::ControlFlow;

use arqon_proto::{BatchKind, Header};
use arqon_storage::{BatchInspection, LogCheck, LogInspection, SegmentInspection};
use serde_json::{Value, json};

use super::{DirArgs, corruptions, fault_document, fault_name, finish, kind_name, log_name, open};
use crate::{Failure, output};

/// Arguments of `arqon log inspect`.
#[derive(Clone, Debug, clap::Args)]
pub struct InspectArgs {
    #[command(flatten)]
    dir: DirArgs,
    /// Also list every batch
    #[arg(long)]
    batches: bool,
}

/// The totals of one segment, and the lines or documents of its batches.
#[derive(Default)]
struct Totals {
    batches: u64,
    records: u64,
    size: u64,
    damaged: Vec<String>,
    first_bad: Option<(u64, String)>,
    listed: Vec<Value>,
}

impl Totals {
    fn add(&mut self, batch: &BatchInspection) {
        match batch {
            BatchInspection::Whole { batch, .. } => {
                self.batches += 1;
                self.size += batch.header.batch_size() as u64;
                if batch.header.kind == BatchKind::Data {
                    self.records += u64::from(batch.header.record_count);
                }
            }
            BatchInspection::Erased { .. } => self.batches += 1,
            BatchInspection::DamagedRecords { at, header, reason } => {
                self.batches += 1;
                self.damaged.push(format!("byte {at}, index {}: {reason}", header.index));
                self.first_bad.get_or_insert_with(|| (*at, reason.clone()));
            }
            BatchInspection::FirstBadByte { at, reason } => {
                self.first_bad.get_or_insert_with(|| (*at, reason.clone()));
            }
        }
    }
}

/// Lists what a data directory holds.
///
/// # Errors
/// The directory is not a node's data directory, or acknowledged data in it is corrupt.
pub fn inspect(args: &InspectArgs) -> Result<(), Failure> {
    let (cluster, node, inspection) = open(&args.dir)?;
    let json = args.dir.json;
    if !json {
        output::line(format_args!("node {node} of cluster {cluster}, {} logs", inspection.logs.len()))?;
    }
    let mut logs = Vec::new();
    let mut corruption_count = 0;
    for log in &inspection.logs {
        let mut totals: Vec<_> = log.segments.iter().map(|_| Totals::default()).collect();
        let check = log.check(|number, batch| {
            let totals = &mut totals[number];
            totals.add(batch);
            if args.batches {
                totals.listed.push(if json { batch_document(batch) } else { json!(batch_line(batch)) });
            }
            ControlFlow::Continue(())
        });
        corruption_count += corruptions(log, &check).len();
        let segments = log.segments.iter().zip(&totals);
        if json {
            let documents: Vec<_> = segments.map(|(segment, totals)| segment_document(segment, totals)).collect();
            logs.push(log_document(log, &check, &documents));
            continue;
        }
        output::line(format_args!("\n{}{}", log_name(log), log_summary(log)))?;
        for (segment, totals) in segments {
            output::line(segment_line(segment, totals))?;
            for line in totals.listed.iter().filter_map(Value::as_str) {
                output::line(format_args!("    {line}"))?;
            }
        }
        for span in &check.terms {
            output::line(format_args!("  term {}: entries {} to {}", span.term, span.first, span.last))?;
        }
        for fault in &check.faults {
            output::line(format_args!("  {}: {fault}", fault_name(fault)))?;
        }
    }
    if json {
        output::json(&json!({ "cluster": cluster, "node": node, "logs": logs }))?;
    }
    finish(&args.dir, corruption_count)
}

fn log_summary(log: &LogInspection) -> String {
    let mut text = String::new();
    if let Some(purged) = log.purged {
        text.push_str(&format!(", starts after index {}", purged.index));
    }
    if let Some(next) = log.marked_next_index {
        text.push_str(&format!(", flushed to index {next}"));
    }
    if let Some(committed) = log.committed {
        text.push_str(&format!(", committed {} in term {}", committed.index, committed.term));
    }
    for problem in &log.damage {
        text.push_str(&format!("; corrupt: {problem}"));
    }
    if log.sync_failed {
        text.push_str("; an fsync failed");
    }
    text
}

fn log_document(log: &LogInspection, check: &LogCheck, segments: &[Value]) -> Value {
    let terms = check
        .terms
        .iter()
        .map(|span| json!({ "term": span.term.0, "first_index": span.first.0, "last_index": span.last.0 }));
    json!({
        "group": log.group.0,
        "replica": log.replica.0,
        "purged_index": log.purged.map(|purged| purged.index.0),
        "committed_index": log.committed.map(|committed| committed.index.0),
        "flushed_next_index": log.marked_next_index,
        "sync_failed": log.sync_failed,
        "damage": log.damage,
        "terms": terms.collect::<Vec<_>>(),
        "faults": check.faults.iter().map(fault_document).collect::<Vec<_>>(),
        "segments": segments,
    })
}

fn segment_line(segment: &SegmentInspection, totals: &Totals) -> String {
    let (index, offset, _) = segment.base;
    let mut text = format!(
        "  {}: from index {index}, offset {offset}: {} batches, {} records, {} of {} bytes",
        segment.path, totals.batches, totals.records, totals.size, segment.capacity
    );
    if segment.is_stale {
        text.push_str(", stale");
    }
    if let Some((at, reason)) = &totals.first_bad {
        text.push_str(&format!("; first bad byte {at}: {reason}"));
    }
    text
}

fn segment_document(segment: &SegmentInspection, totals: &Totals) -> Value {
    let mut document = json!({
        "path": segment.path,
        "size": segment.size,
        "capacity": segment.capacity,
        "stale": segment.is_stale,
        "base_index": segment.base.0,
        "base_offset": segment.base.1,
        "batch_count": totals.batches,
        "record_count": totals.records,
        "bytes": totals.size,
        "damaged": totals.damaged,
        "first_bad_byte": totals.first_bad.as_ref().map(|(at, _)| at),
        "first_bad_reason": totals.first_bad.as_ref().map(|(_, reason)| reason),
    });
    if !totals.listed.is_empty() {
        document["batches"] = json!(totals.listed);
    }
    document
}

/// The byte position, header and corruption of a batch. The error is for a position at which no batch starts.
fn parts(batch: &BatchInspection) -> Result<(u64, &Header, Option<&str>), (u64, &str)> {
    match batch {
        BatchInspection::Whole { at, batch } => Ok((*at, &batch.header, None)),
        BatchInspection::Erased { at, header } => Ok((*at, header, None)),
        BatchInspection::DamagedRecords { at, header, reason } => Ok((*at, header, Some(reason))),
        BatchInspection::FirstBadByte { at, reason } => Err((*at, reason)),
    }
}

fn batch_line(batch: &BatchInspection) -> String {
    match parts(batch) {
        Ok((at, header, reason)) => format!(
            "byte {at}: {} term {} index {} offset {} records {} bytes {} time {}{}",
            kind_name(header.kind),
            header.term,
            header.index,
            header.base_offset,
            header.record_count,
            header.batch_size(),
            header.time_ms,
            reason.map(|reason| format!("  CORRUPT: {reason}")).unwrap_or_default(),
        ),
        Err((at, reason)) => format!("byte {at}: {reason}"),
    }
}

fn batch_document(batch: &BatchInspection) -> Value {
    match parts(batch) {
        Ok((at, header, reason)) => json!({
            "at": at,
            "kind": kind_name(header.kind),
            "term": header.term.0,
            "index": header.index.0,
            "base_offset": header.base_offset.0,
            "record_count": header.record_count,
            "size": header.batch_size(),
            "time_ms": header.time_ms,
            "damaged": reason,
        }),
        Err((at, reason)) => json!({ "first_bad_byte": at, "reason": reason }),
    }
}
