//! `arqon schedule`: jobs that the cluster submits at the times of a cron expression.

mod set;
mod status;

use serde_json::{Value, json};

use crate::connect::Connect;
use crate::{Failure, change, output};

/// Subcommands of `arqon schedule`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ScheduleCommand {
    /// Create or replace a schedule
    #[command(after_help = "Examples:\n  \
        arqon schedule set nightly --topic eval.jobs --cron '30 2 * * *' --zone Europe/Berlin --payload '{\"set\": \"dev\"}'\n  \
        arqon schedule set poll --topic feeds.jobs --cron '*/10 * * * * *' --catch-up none\n\n\
        Each job has the headers arqonbus-schedule (the name) and arqonbus-schedule-ms (the time that matched).")]
    Set(Box<set::SetArgs>),
    /// List schedules with their last and next runs
    #[command(after_help = "Example: arqon schedule list")]
    List(ListArgs),
    /// Pause a schedule; the runs that it misses are not made up
    #[command(after_help = "Example: arqon schedule pause nightly")]
    Pause(NameArgs),
    /// Resume a paused schedule
    #[command(after_help = "Example: arqon schedule resume nightly")]
    Resume(NameArgs),
    /// Delete a schedule; the jobs that it has submitted still run
    #[command(after_help = "Example: arqon schedule delete nightly")]
    Delete(NameArgs),
}

/// Arguments of `arqon schedule list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Which schedule.
#[derive(Clone, Debug, clap::Args)]
pub struct NameArgs {
    /// Name of the schedule
    name: String,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
///
/// # Errors
/// There is no such schedule, or the cluster is unreachable or rejects the request.
pub async fn schedule(command: ScheduleCommand) -> Result<(), Failure> {
    match command {
        ScheduleCommand::Set(args) => set::set(*args).await,
        ScheduleCommand::List(args) => list(args).await,
        ScheduleCommand::Pause(args) => set_paused(args, true).await,
        ScheduleCommand::Resume(args) => set_paused(args, false).await,
        ScheduleCommand::Delete(args) => delete(args).await,
    }
}

async fn list(args: ListArgs) -> Result<(), Failure> {
    let schedules = args.connect.client().await?.schedules().await?;
    if args.json {
        return output::json(&json!({ "schedules": schedules.iter().map(status::document).collect::<Vec<Value>>() }));
    }
    output::table(&status::HEADING, &schedules.iter().map(status::row).collect::<Vec<_>>())
}

async fn set_paused(args: NameArgs, paused: bool) -> Result<(), Failure> {
    let client = args.connect.client().await?;
    let name = &args.name;
    let changed = client.schedule(name).await?.schedule.is_none_or(|before| before.paused != paused);
    let after = if paused { client.pause_schedule(name).await? } else { client.resume_schedule(name).await? };
    match (changed, paused) {
        _ if args.json => change::json(status::document(&after), Some(changed)),
        (false, true) => change::unchanged(format_args!("schedule {name} is already paused")),
        (false, false) => change::unchanged(format_args!("schedule {name} is not paused")),
        (true, true) => output::line(format_args!("paused schedule {name}")),
        (true, false) => output::line(format_args!("resumed schedule {name}; {}", status::next_text(&after))),
    }
}

async fn delete(args: NameArgs) -> Result<(), Failure> {
    args.connect.client().await?.delete_schedule(&args.name).await?;
    if args.json {
        return change::json(json!({ "name": args.name }), Some(true));
    }
    output::line(format_args!("deleted schedule {}", args.name))
}
