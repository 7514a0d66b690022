//! `arqon job logs`.

use std::io::IsTerminal;
use std::time::Duration;

use arqon_replay::Replay;
use arqon_sdk::wire::{ErrorCode, JobReport};
use arqon_sdk::{Event, JobEventKind, JobHandle, JobOutcome};
use serde_json::{Value, json};
use tokio::{select, time::sleep};

use super::{JobArgs, escaped, position, progress_document, progress_text};
use crate::command::consume::event_document;
use crate::connect::ConnectControl;
use crate::time::format_time;
use crate::{Failure, output};

/// The pause before following again after an outage.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Arguments of `arqon job logs`.
#[derive(Clone, Debug, clap::Args)]
pub struct LogsArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Keep printing until the job and those that it hands over to have ended
    #[arg(long, short)]
    follow: bool,
    /// Print the job's attempts in this replay instead of the live ones; NAME@NUMBER also works for a deleted replay
    #[arg(long, value_name = "NAME")]
    replay: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per event
    #[arg(long)]
    json: bool,
}

/// Prints the log and progress of all attempts of a job.
///
/// # Errors
/// There is no such job, or the cluster is unreachable or rejects the request.
pub async fn logs(args: LogsArgs) -> Result<(), Failure> {
    let (_, job) = args.job.open(&args.connect.connect).await?;
    let mut printer = Printer { is_json: args.json, job: position(&job).to_string(), delivery: None };
    let print = async {
        if args.follow && args.replay.is_none() && follow_pipeline(&job, &mut printer).await? {
            return Ok(());
        }
        print_log(&job, &args, &mut printer).await
    };
    select! {
        printed = print => printed,
        closed = output::wait_closed() => Err(closed),
    }
}

/// Returns `false`, before any report, if the token may not read the job's results.
async fn follow_pipeline(job: &JobHandle, printer: &mut Printer) -> Result<bool, Failure> {
    let mut events = job.events(None);
    let mut is_first = true;
    let mut has_printed = false;
    loop {
        let event = match events.next().await {
            Ok(Some(event)) => event,
            Ok(None) => return Ok(true),
            Err(error) if error.code() == Some(ErrorCode::AuthorizationDenied) => {
                if has_printed {
                    eprintln!("arqon: cannot follow the pipeline further: {error}");
                }
                return Ok(has_printed);
            }
            Err(error) => return Err(error.into()),
        };
        let (topic, partition, offset) = event.position.step();
        printer.job = format!("{topic}/{partition}/{offset}");
        // The first event announces the job itself.
        if !std::mem::take(&mut is_first) {
            has_printed = true;
            printer.event(event.kind).await?;
        }
    }
}

/// Prints the reports of this job alone.
async fn print_log(job: &JobHandle, args: &LogsArgs, printer: &mut Printer) -> Result<(), Failure> {
    let mut log = job.log(args.follow).await?;
    if let Some(name) = &args.replay {
        log = log.of_replay(replay_id(&args.connect, name, job.location().0).await?);
    }
    loop {
        match log.next().await {
            Ok(None) => return Ok(()),
            Ok(Some(report)) => printer.report(report).await?,
            Err(error) if args.follow && error.is_transient() => {
                eprintln!("arqon: {error}; retrying");
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

struct Printer {
    is_json: bool,
    /// The step that the events belong to.
    job: String,
    /// The group and delivery of that step's last report.
    delivery: Option<(String, u32)>,
}

impl Printer {
    async fn event(&mut self, kind: JobEventKind) -> Result<(), Failure> {
        let (mut document, text) = match kind {
            JobEventKind::Report(report) => return self.report(*report).await,
            JobEventKind::Job => {
                self.delivery = None;
                (json!({ "event": "job" }), format!("job {}", self.job))
            }
            JobEventKind::Item(item) => (
                json!({ "event": "item", "item": serde_json::from_slice::<Value>(&item).unwrap_or_default() }),
                format!("item: {}", String::from_utf8_lossy(&item)),
            ),
            JobEventKind::Restart => {
                (json!({ "event": "restart" }), "the job has started over; discard its items so far".to_owned())
            }
            JobEventKind::End(outcome) => ending(&outcome),
        };
        if !self.is_json {
            eprintln!("--- {}", escaped(&text));
            return Ok(());
        }
        // A reader that expects only reports finds an empty one.
        document["log"] = json!("");
        document["log_full"] = json!(false);
        document["progress"] = Value::Null;
        document["job"] = json!(self.job);
        output::json(&document)
    }

    async fn report(&mut self, report: JobReport) -> Result<(), Failure> {
        if self.is_json {
            return print_document(&self.job, &report);
        }
        let current = Some((report.group.clone(), report.delivery));
        if std::mem::replace(&mut self.delivery, current) != self.delivery {
            let worker = escaped(&report.worker);
            let time = format_time(report.time_ms);
            eprintln!("--- attempt {} by {worker} of group {}, {time}", report.attempt, report.group);
        }
        print_text(report).await
    }
}

/// The end of a pipeline, as a document and as text.
fn ending(outcome: &JobOutcome) -> (Value, String) {
    let result = outcome.result();
    let name = result.map(|result| result.outcome().as_str());
    let error = result.and_then(Event::job_error);
    let text = match (name, &error) {
        (Some(name), Some(error)) => format!("{name}: {error}"),
        (Some(name), None) => name.to_owned(),
        (None, _) if *outcome == JobOutcome::Settled => "done".to_owned(),
        (None, _) => "ended, outcome unknown".to_owned(),
    };
    (json!({ "event": "end", "outcome": name, "error": error, "result": result.map(event_document) }), text)
}

async fn replay_id(connect: &ConnectControl, name: &str, topic: &str) -> Result<String, Failure> {
    if name.contains('@') {
        return Ok(name.to_owned());
    }
    let mut control = connect.control().await?;
    let replay = Replay::describe(&mut control, name).await?;
    if replay.spec.source != topic {
        return Err(Failure::failed(format!(
            "--replay {name} runs the jobs of {}, not of {topic}",
            replay.spec.source
        )));
    }
    Ok(replay.id())
}

async fn print_text(report: JobReport) -> Result<(), Failure> {
    let mut text = report.log;
    if std::io::stdout().is_terminal() {
        let shown = |c: char| if "\n\r\t".contains(c) { c.to_string() } else { escaped(&c.to_string()) };
        text = text.chars().map(shown).collect();
    }
    output::bytes(text.into()).await?;
    if let Some(progress) = &report.progress {
        eprintln!("--- progress: {}", progress_text(progress));
    }
    if report.log_full {
        eprintln!("--- the log of this attempt is full; some output was dropped");
    }
    Ok(())
}

fn print_document(job: &str, report: &JobReport) -> Result<(), Failure> {
    output::json(&json!({
        "event": "report",
        "job": job,
        "time_ms": report.time_ms,
        "group": report.group,
        "attempt": report.attempt,
        "worker": report.worker,
        "log": report.log,
        "log_full": report.log_full,
        "progress": report.progress.as_ref().map(progress_document),
    }))
}
