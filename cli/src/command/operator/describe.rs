//! `arqon operator describe`.

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{check_tenant, wire::OutcomeCounts};
use arqon_replay::lifecycle::{self, SloState, VersionName, VersionReport};
use serde_json::{Value, json};

use super::records::{self, latency_text, load_test_text, slo_text};
use crate::connect::ConnectControl;
use crate::time::{format_time, millis, parse_past_time};
use crate::{Failure, output, progress};

/// Arguments of `arqon operator describe`.
#[derive(Clone, Debug, clap::Args)]
pub struct DescribeArgs {
    /// Worker type, or one version of it [default: all types]
    #[arg(value_name = "TYPE[@VERSION]", value_parser = parse_selection)]
    operator: Option<String>,
    /// Start of the window for jobs, errors and latency: a duration ago, or a timestamp
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_past_time)]
    since: SystemTime,
    /// Read only the results topic of this queue [default: those of all queues]
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

fn parse_selection(text: &str) -> Result<String, String> {
    if text.contains('@') {
        text.parse::<VersionName>().map_err(|error| error.to_string())?;
    } else {
        check_tenant("type", text).map_err(|error| error.to_string())?;
    }
    Ok(text.to_owned())
}

/// Prints the stage, workers, figures and SLO state of operator versions.
///
/// # Errors
/// The named type or version is unknown, or the cluster is unreachable or rejects a request.
pub async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let client = args.connect.client().await?;
    let mut control = args.connect.control().await?;
    let selection = args.operator.as_deref().unwrap_or_default();
    let (operator_type, version) = selection.split_once('@').unwrap_or((selection, ""));
    let since_ms = millis(args.since.duration_since(UNIX_EPOCH).unwrap_or_default());
    let queue = args.topic.as_deref();
    let mut found = lifecycle::describe(&client, &mut control, operator_type, queue, since_ms, &progress::warn).await?;
    found.versions.retain(|report| version.is_empty() || report.record.version == version);
    if found.versions.is_empty() && !selection.is_empty() {
        return Err(Failure::failed(format!(
            "{selection} has no record, worker or recent result; `arqon operator describe` lists the versions"
        )));
    }
    if args.json {
        return output::json(&json!({
            "versions": found.versions.iter().map(document).collect::<Vec<_>>(),
            "require_approval": found.require_approval,
            "since_ms": since_ms,
            "partial": found.is_partial,
        }));
    }
    let rows: Vec<_> = found.versions.iter().map(row).collect();
    output::table(&["OPERATOR", "STAGE", "WORKERS", "JOBS", "ERRORS", "P50", "P99", "SLO"], &rows)?;
    let required = if found.require_approval { "required" } else { "not required" };
    output::line(format_args!("\nlive jobs since {}; approval is {required}", format_time(since_ms)))?;
    found.versions.iter().try_for_each(print_record)
}

fn row(report: &VersionReport) -> Vec<String> {
    let latency = report.figures.latency();
    let slo = match report.final_slo_state() {
        SloState::NoSlo => "none",
        SloState::NoJobs => "no jobs",
        SloState::Met => "met",
        SloState::Unknown => "unknown",
        SloState::Violated { success: true, latency: true } => "violated (success, latency)",
        SloState::Violated { success: true, .. } => "violated (success)",
        SloState::Violated { .. } => "violated (latency)",
    };
    vec![
        // A worker chooses its version, which may contain control characters.
        report.record.name().escape_debug().to_string(),
        report.record.stage().name().to_owned(),
        report.worker_count.to_string(),
        report.figures.job_count.to_string(),
        report.figures.failed_count.to_string(),
        latency.map_or_else(|| "-".to_owned(), |latency| latency_text(latency.p50_us)),
        latency.map_or_else(|| "-".to_owned(), |latency| latency_text(latency.p99_us)),
        slo.to_owned(),
    ]
}

fn print_record(VersionReport { record, figures, .. }: &VersionReport) -> Result<(), Failure> {
    let stage = record.stage().name();
    let subject = &record.changed_by;
    let time = format_time(record.changed_ms);
    let OutcomeCounts { succeeded, failed, open, unknown, handovers, .. } = figures.outcomes();
    let outcomes = format!("{succeeded} succeeded, {failed} failed, {open} open, {unknown} unknown");
    let lines = [
        (record.changed_ms > 0).then(|| format!("  stage      {stage}, set by {subject:?} at {time}")),
        record.slo.map(|slo| format!("  SLO        {}", slo_text(&slo))),
        (handovers > 0).then(|| format!("  outcomes   {outcomes}, counting the jobs after {handovers} handovers")),
        record.load_test.as_ref().map(|test| format!("  load test  {}", load_test_text(test))),
    ];
    let lines: Vec<_> = lines.into_iter().flatten().collect();
    if lines.is_empty() {
        Ok(())
    } else {
        output::line(format_args!("\n{}\n{}", record.name().escape_debug(), lines.join("\n")))
    }
}

fn document(report: &VersionReport) -> Value {
    let latency = report.figures.latency();
    let mut document = records::document(&report.record);
    document["workers"] = report.worker_count.into();
    document["jobs"] = report.figures.job_count.into();
    document["errors"] = report.figures.failed_count.into();
    document["handovers"] = report.figures.handover_count.into();
    document["latency_p50_us"] = latency.map(|latency| latency.p50_us).into();
    document["latency_p99_us"] = latency.map(|latency| latency.p99_us).into();
    document["latency_max_us"] = latency.map(|latency| latency.max_us).into();
    let OutcomeCounts { succeeded, failed, open, unknown, .. } = report.figures.outcomes();
    document["outcomes"] = json!({ "succeeded": succeeded, "failed": failed, "open": open, "unknown": unknown });
    let violated: Vec<&str> = match report.slo_state() {
        SloState::Violated { success, latency } => {
            success.then_some("success").into_iter().chain(latency.then_some("latency")).collect()
        }
        _ => Vec::new(),
    };
    document["slo_state"] = report.slo_state().to_string().into();
    document["slo_violated"] = violated.into();
    document["final_slo_state"] = report.final_slo_state().to_string().into();
    document
}
