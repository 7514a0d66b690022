//! `arqon schedule set`.

use arqon_proto::wire::{self, ErrorCode, ScheduleCatchUp, ScheduleOverlap};
use arqon_sdk::{NewEvent, Schedule};

use super::status;
use crate::command::publish::{DeliveryOptions, with_headers};
use crate::connect::Connect;
use crate::{Failure, change, output};

/// Arguments of `arqon schedule set`.
#[derive(Clone, Debug, clap::Args)]
pub struct SetArgs {
    /// Name of the schedule
    name: String,
    /// The jobs topic
    #[arg(long)]
    topic: String,
    /// Cron expression: five fields, six with seconds first, or a nickname such as @daily
    #[arg(long, value_name = "EXPRESSION")]
    cron: String,
    /// IANA time zone, e.g. Europe/Berlin [default: UTC]
    #[arg(long)]
    zone: Option<String>,
    /// What to do if a run is due while the previous job has not ended
    #[arg(long, value_enum, default_value = "skip")]
    overlap: Overlap,
    /// Which missed runs are made up, for example after an outage
    #[arg(long, value_enum, default_value = "latest")]
    catch_up: CatchUp,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    /// Payload of each job
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, help_heading = "For jobs")]
    payload: String,
    /// Versioned schema name, e.g. example.job.v1
    #[arg(long, default_value = "", hide_default_value = true, help_heading = "For jobs")]
    schema: String,
    /// Header to set on each job; repeatable
    #[arg(long = "header", value_name = "NAME=VALUE", help_heading = "For jobs")]
    headers: Vec<String>,
    #[command(flatten, next_help_heading = "For jobs")]
    delivery: DeliveryOptions,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Overlap {
    /// Submit no job
    Skip,
    /// Submit the job once the previous one has ended
    Wait,
    /// Submit the job anyway
    Allow,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum CatchUp {
    /// Only the latest
    Latest,
    /// The last 1,000, oldest first
    All,
    /// None that is more than a minute late
    None,
}

/// Creates or replaces a schedule, and prints its next firings.
///
/// # Errors
/// The schedule is invalid, or the cluster is unreachable or rejects the request.
pub async fn set(args: SetArgs) -> Result<(), Failure> {
    let SetArgs { name, topic, cron, zone, .. } = args;
    let job = args.delivery.apply(with_headers(NewEvent::new(args.payload).schema(args.schema), &args.headers)?);
    let overlap = match args.overlap {
        Overlap::Skip => ScheduleOverlap::Skip,
        Overlap::Wait => ScheduleOverlap::Wait,
        Overlap::Allow => ScheduleOverlap::Allow,
    };
    let catch_up = match args.catch_up {
        CatchUp::Latest => ScheduleCatchUp::Latest,
        CatchUp::All => ScheduleCatchUp::All,
        CatchUp::None => ScheduleCatchUp::None,
    };
    let client = args.connect.client().await?;
    let before = match client.schedule(&name).await {
        Ok(before) => before.schedule,
        // Setting it gives the better error on a cluster without schedules.
        Err(error) if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::ValidationError)) => None,
        Err(error) => return Err(error.into()),
    };
    let after = client.set_schedule(&name, Schedule { topic, cron, zone, overlap, catch_up, job }).await?;
    let definition = |schedule: wire::Schedule| wire::Schedule { since_ms: 0, ..schedule };
    let verb = if before.is_some() { "replaced" } else { "created" };
    let changed = before.map(definition) != after.schedule.clone().map(definition);
    match changed {
        _ if args.json => change::json(status::document(&after), Some(changed)),
        true => output::line(format_args!("{verb} schedule {name}; {}", status::next_text(&after))),
        false => change::unchanged(format_args!("schedule {name} is already set; {}", status::next_text(&after))),
    }
}
