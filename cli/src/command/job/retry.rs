//! `arqon job retry`.

use std::collections::BTreeMap;
use std::time::Duration;

use arqon_proto::wire::{AppPhase, AppStatus};
use arqon_sdk::{FailedJobs, JobFilter, RerunSteps};
use serde_json::json;

use super::filter::{FilterArgs, naming_flag, warn_of};
use super::pipeline::PipelineArgs;
use super::{EventPosition, escaped};
use crate::connect::ConnectControl;
use crate::{Failure, change, confirm, output};

/// A retry does not need the control plane, so it does not wait long for it.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `arqon job retry`.
#[derive(Clone, Debug, clap::Args)]
pub struct RetryArgs {
    /// Name of the jobs topic, or one job as TOPIC/PARTITION/OFFSET
    topic: String,
    /// Also retry the jobs of an exclusive queue that may have fired
    #[arg(long)]
    refire: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pipeline: PipelineArgs,
    /// Run the retries on their app's live version or canary, instead of the version that started their pipeline
    #[arg(long)]
    live: bool,
    /// Which finished recorded steps run again: `safe` for the replay_safe ones; `all`, which repeats their side
    /// effects; or `none`, which also restores the checkpoint
    #[arg(long, value_name = "safe|all|none", default_value = "safe")]
    rerun_steps: RerunSteps,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Retries the failed and dead-lettered jobs that match.
///
/// # Errors
/// The user did not confirm, the filter is invalid, a step cannot be retried, or the cluster is unreachable or rejects the
/// request. It is safe to run the command again.
pub async fn retry(args: RetryArgs) -> Result<(), Failure> {
    let topic = &args.topic;
    let failed = select(&args).await?.refire(args.refire).live(args.live).rerun_steps(args.rerun_steps);
    warn_of(failed.filter_error());
    let fired = failed.may_have_fired();
    output::warn_of_fired(fired, args.refire, "left out");
    let skipped = failed.skipped();
    if let Some(example) = &skipped.example {
        eprintln!("arqon: {} cannot be retried, such as {}", output::counted(skipped.count, "job"), escaped(example));
    }
    let pins = if args.live { BTreeMap::new() } else { failed.pins().await? };
    warn_of_pins(&args.connect, &pins).await;
    let matched = failed.count();
    let has_other_queues = failed.counts_by_topic().keys().any(|queue| Some(*queue) != topic.split('/').next());
    let mut counted = output::counted(matched, "failed job");
    if has_other_queues {
        let queues =
            Vec::from_iter(failed.counts_by_topic().into_iter().map(|(queue, count)| format!("{count} in {queue}")));
        counted = format!("{counted} ({})", queues.join(", "));
    }
    if matched > 0 && !args.yes {
        let effects =
            if args.rerun_steps == RerunSteps::All { ", and repeat the side effects of finished steps" } else { "" };
        confirm::confirm(&format!("Retry {counted} of {topic}{effects}?")).map_err(|error| error.at(&counted))?;
    }
    let retried = failed.retry_each().await?;
    let count = retried.count;
    let refusals = Vec::from_iter(retried.refusals.iter().map(ToString::to_string));
    if retried.separate_count > 0 {
        eprintln!(
            "arqon: warning: {} of the retries became separate jobs, because their keys have moved to other partitions; the \
             failed jobs and their pipelines keep their outcome",
            retried.separate_count
        );
    }
    if args.json {
        let mut document = json!({ "topic": topic, "matched": matched, "count": count, "may_have_fired": fired });
        document["queues"] = json!(failed.counts_by_topic());
        document["pins"] = json!(pins);
        document["skipped"] = json!(skipped.count);
        document["separate"] = json!(retried.separate_count);
        document["refused"] = json!(retried.refused_count);
        document["refusals"] = json!(refusals);
        document["left_out"] = json!(retried.left_out_count);
        change::json(document, Some(count > 0))?;
    }
    // The error names the first.
    refusals.iter().skip(1).for_each(|refusal| eprintln!("arqon: {}", escaped(refusal)));
    retried.into_count()?;
    match (count, matched.saturating_sub(count)) {
        _ if skipped.count > 0 => Err(Failure::failed(format!(
            "retried {} of {topic}, and left out {}; submit those pipelines again under new job ids, or retry a \
             follow-up without its members with --pipeline=false. A job that a restore has expired may have succeeded",
            output::counted(count, "job"),
            skipped.count
        ))),
        _ if args.json => Ok(()),
        (0, 0) if fired > 0 => change::unchanged(format_args!("all matching jobs of {topic} may have fired")),
        (0, 0) => change::unchanged(format_args!("{topic} has no matching failed jobs or open dead letters")),
        (0, _) => change::unchanged(format_args!("already retried {counted} of {topic}")),
        (_, 0) => output::line(format_args!("retried {counted} of {topic}")),
        (_, earlier) => {
            output::line(format_args!("retried {count} of {counted} of {topic}; {earlier} already retried"))
        }
    }
}

/// Names the versions that will run retries although they are not live.
async fn warn_of_pins(connect: &ConnectControl, pins: &BTreeMap<String, u64>) {
    if pins.is_empty() {
        return;
    }
    let apps = tokio::time::timeout(CONTROL_TIMEOUT, list_apps(connect)).await.ok().flatten().unwrap_or_default();
    for (pin, count) in pins {
        let detail = match phase_of(&apps, pin) {
            Some(AppPhase::Draining) => "which was replaced and is draining",
            None => "unless that version is retired",
            Some(_) => continue,
        };
        eprintln!(
            "arqon: warning: {} will run on {}, {detail}; pass --live to retry on the live version",
            output::counted(*count, "job"),
            escaped(pin)
        );
    }
}

async fn list_apps(connect: &ConnectControl) -> Option<Vec<AppStatus>> {
    let mut control = connect.control().await.ok()?;
    arqon_replay::app::list(&mut control, false, &|_| ()).await.ok()
}

/// `None` if the app is not listed.
fn phase_of(apps: &[AppStatus], pin: &str) -> Option<AppPhase> {
    let (name, version) = pin.split_once('@')?;
    let app = apps.iter().find(|app| app.name == name)?;
    let record = app.versions.iter().filter_map(|it| it.record.as_ref()).find(|it| it.version == version);
    Some(record.map_or(AppPhase::Retired, arqon_proto::wire::AppVersion::phase))
}

async fn select(args: &RetryArgs) -> Result<FailedJobs, Failure> {
    let filter = args.filter.clone().filter(&args.pipeline)?;
    let job = args.topic.parse::<EventPosition>().ok();
    if job.is_some() && filter != JobFilter::default() {
        return Err(Failure::usage(format!(
            "{} is a single job; name its topic to use filters or --pipeline=false",
            args.topic
        )));
    }
    let client = args.connect.client().await?;
    let failed = match job {
        Some(job) => client.failed_steps(&client.job_at(&job.topic, job.partition, job.offset)?).await,
        None => client.failed_jobs(&args.topic, &filter).await,
    };
    failed.map_err(naming_flag)
}
