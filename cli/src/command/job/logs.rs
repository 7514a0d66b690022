//! `arqon job logs`.

use std::io::IsTerminal;
use std::time::Duration;

use arqon_replay::Replay;
use arqon_sdk::wire::JobReport;
use serde_json::json;
use tokio::{select, time::sleep};

use super::{JobArgs, escaped, progress_document, progress_text};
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
    /// Keep printing until the job has ended
    #[arg(long, short)]
    follow: bool,
    /// Print the job's attempts in this replay instead of the live ones; NAME@NUMBER also works for a deleted replay
    #[arg(long, value_name = "NAME")]
    replay: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per report
    #[arg(long)]
    json: bool,
}

/// Prints the log and progress of all attempts of a job.
///
/// # Errors
/// There is no such job, or the cluster is unreachable or rejects the request.
pub async fn logs(args: LogsArgs) -> Result<(), Failure> {
    let (_, job) = args.job.open(&args.connect.connect).await?;
    let mut log = job.log(args.follow).await?;
    if let Some(name) = &args.replay {
        log = log.of_replay(replay_id(&args.connect, name, job.location().0).await?);
    }
    let mut delivery = None;
    loop {
        let next = select! {
            next = log.next() => next,
            closed = output::wait_closed() => return Err(closed),
        };
        match next {
            Ok(None) => return Ok(()),
            Ok(Some(report)) if args.json => print_document(&report)?,
            Ok(Some(report)) => {
                let current = Some((report.group.clone(), report.delivery));
                if std::mem::replace(&mut delivery, current) != delivery {
                    let worker = escaped(&report.worker);
                    let time = format_time(report.time_ms);
                    eprintln!("--- attempt {} by {worker} of group {}, {time}", report.attempt, report.group);
                }
                print_text(report).await?;
            }
            Err(error) if args.follow && error.is_transient() => {
                eprintln!("arqon: {error}; retrying");
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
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

fn print_document(report: &JobReport) -> Result<(), Failure> {
    output::json(&json!({
        "time_ms": report.time_ms,
        "group": report.group,
        "attempt": report.attempt,
        "worker": report.worker,
        "log": report.log,
        "log_full": report.log_full,
        "progress": report.progress.as_ref().map(progress_document),
    }))
}
