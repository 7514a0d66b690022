//! `arqon trace --calibration`, `--instrument` and `--commit`: prints the matching results and what derives from them.

use std::ops::ControlFlow;

use arqon_admin::trace::{Coverage, Found, ProvenanceQuery, Trimmed, Unsearched, find_by_provenance};
use serde_json::{Value, json};

use super::{TraceArgs, render};
use crate::time::format_time;
use crate::{Failure, output};

/// Prints events as they are found, or collects them for the JSON document.
#[derive(Default)]
struct Report {
    result_count: u64,
    derived_count: u64,
    /// JSON objects separated by commas. As text they take a fraction of the memory of values.
    documents: String,
    is_at_limit: bool,
}

impl Report {
    fn add(&mut self, Found { event, origin }: &Found, json: bool) -> Result<(), Failure> {
        *(if origin.is_some() { &mut self.derived_count } else { &mut self.result_count }) += 1;
        if json {
            let mut document = render::event_document(event);
            document["event"] = json!(event.position.to_string());
            document["derived_from"] = json!(origin.as_ref().map(ToString::to_string));
            self.documents += if self.documents.is_empty() { "" } else { "," };
            self.documents += &document.to_string();
            return Ok(());
        }
        let mut parts = vec![format!("{}{}", event.position, if origin.is_none() { " *" } else { "" })];
        parts.push(render::time(event.time_ms));
        parts.extend(origin.as_ref().map(|origin| format!("derived from {origin}")));
        parts.extend(render::details(event));
        output::line(parts.join("  "))
    }

    fn print_document(&self, coverage: &Coverage) -> Result<(), Failure> {
        let unsearched = |it: &Unsearched| json!({ "topic": it.topic, "partition": it.partition, "error": it.error });
        let trimmed = |it: &Trimmed| {
            let Trimmed { topic, partition, log_start, first_time_ms } = it;
            json!({ "topic": topic, "partition": partition, "log_start": log_start, "first_time_ms": first_time_ms })
        };
        let summary = json!({
            "results": self.result_count,
            "derived": self.derived_count,
            "complete": coverage.unsearched.is_empty() && !self.is_at_limit,
            "searched": coverage.searched,
            "unsearched": coverage.unsearched.iter().map(unsearched).collect::<Value>(),
            "trimmed": coverage.trimmed.iter().map(trimmed).collect::<Value>(),
            "compacted": coverage.compacted,
            "token_limited": coverage.is_token_limited,
        })
        .to_string();
        output::line(format_args!("{{\"events\":[{}],{}", self.documents, summary.trim_start_matches('{')))
    }

    fn print_summary(&self, coverage: &Coverage) -> Result<(), Failure> {
        output::line(format_args!(
            "found {} and {} in {}",
            output::counted(self.result_count, "result"),
            output::counted(self.derived_count, "derived event"),
            output::counted(coverage.searched.len(), "searched topic"),
        ))
    }
}

/// Prints the matching results and the events derived from them, oldest first.
///
/// # Errors
/// The cluster is unreachable, or a topic could not be searched. What was found is printed all the same.
pub(super) async fn list(args: &TraceArgs) -> Result<(), Failure> {
    let since_ms = args.since_ms().unwrap_or(0);
    let query = ProvenanceQuery { provenance: args.provenance(), topics: args.topic.clone(), since_ms };
    let client = args.connect.client().await?;
    let mut control = args.connect.control().await?;
    let mut report = Report::default();
    let mut printed = Ok(());
    let visit = |found: Found| {
        report.is_at_limit = args.limit.map(u64::from) == Some(report.result_count + report.derived_count);
        if !report.is_at_limit {
            printed = report.add(&found, args.json);
        }
        if report.is_at_limit || printed.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let coverage = find_by_provenance(&client, &mut control, &query, visit).await?;
    printed?;
    if args.json { report.print_document(&coverage) } else { report.print_summary(&coverage) }?;
    if let Some(limit) = args.limit.filter(|_| report.is_at_limit) {
        eprintln!("arqon: stopped after {}; raise --limit to see more", output::counted(limit, "event"));
    }
    warn_about(&coverage);
    let mut topics: Vec<&str> = coverage.unsearched.iter().map(|unsearched| &*unsearched.topic).collect();
    topics.dedup();
    match topics.as_slice() {
        [] => Ok(()),
        topics => Err(Failure::failed(format!("the answer is incomplete: could not search {}", topics.join(", ")))),
    }
}

fn warn_about(coverage: &Coverage) {
    for Trimmed { topic, partition, log_start, first_time_ms } in &coverage.trimmed {
        let time = first_time_ms.map(|time_ms| format!(" ({})", format_time(time_ms))).unwrap_or_default();
        eprintln!(
            "arqon: warning: {topic}/{partition} is no longer retained before offset {log_start}{time}; \
             earlier events and what was derived from them cannot be found"
        );
    }
    for Unsearched { topic, partition, error } in &coverage.unsearched {
        let partition = partition.map(|partition| format!("/{partition}")).unwrap_or_default();
        eprintln!("arqon: warning: cannot search {topic}{partition}: {error}");
    }
    for topic in &coverage.compacted {
        eprintln!(
            "arqon: warning: {topic} is compacted; replaced events and what was derived from them cannot be found"
        );
    }
    if coverage.is_token_limited {
        eprintln!("arqon: warning: only the topics that this token can see were searched; read:* covers all");
    }
}
