//! `arqon job retry`.

use serde_json::json;

use super::filter::{FilterArgs, naming_flag, warn_of};
use crate::connect::Connect;
use crate::{Failure, change, confirm, output};

/// Arguments of `arqon job retry`.
#[derive(Clone, Debug, clap::Args)]
pub struct RetryArgs {
    /// Name of the jobs topic
    topic: String,
    /// Also retry the jobs of an exclusive queue that may have fired
    #[arg(long)]
    refire: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Retries the failed and dead-lettered jobs that match.
///
/// # Errors
/// The user did not confirm, the filter is invalid, or the cluster is unreachable or rejects the request. It is safe to
/// run the command again.
pub async fn retry(args: RetryArgs) -> Result<(), Failure> {
    let (topic, filter) = (&args.topic, args.filter.filter()?);
    let failed =
        args.connect.client().await?.failed_jobs(topic, &filter).await.map_err(naming_flag)?.refire(args.refire);
    warn_of(failed.filter_error());
    let fired = failed.may_have_fired();
    output::warn_of_fired(fired, args.refire, "left out");
    let (matched, counted) = (failed.count(), output::counted(failed.count(), "failed job"));
    if matched > 0 && !args.yes {
        confirm::confirm(&format!("Retry {counted} of {topic}?")).map_err(|error| error.at(&counted))?;
    }
    let count = failed.retry().await?;
    if args.json {
        return change::json(
            json!({ "topic": topic, "matched": matched, "count": count, "may_have_fired": fired }),
            Some(count > 0),
        );
    }
    match (count, matched - count) {
        (0, 0) if fired > 0 => change::unchanged(format_args!("all matching jobs of {topic} may have fired")),
        (0, 0) => change::unchanged(format_args!("{topic} has no matching failed jobs or open dead letters")),
        (0, _) => change::unchanged(format_args!("already retried {counted} of {topic}")),
        (_, 0) => output::line(format_args!("retried {counted} of {topic}")),
        (_, earlier) => {
            output::line(format_args!("retried {count} of {counted} of {topic}; {earlier} already retried"))
        }
    }
}
