//! `arqon replay start`.

use arqon_proto::quantity::parse_size;
use arqon_replay::pipeline::{self, MissingWorker, PipelineOptions, PlanOptions, Selection};
use arqon_replay::{Rate, Replay, StartOptions, document, parse_filter, parse_rate, until_done};

use super::status;
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::{Point, parse_point};
use crate::{Failure, output};

/// Arguments of `arqon replay start`.
#[derive(Clone, Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("steps").args(["pipeline", "circuit"]).multiple(true)))]
pub struct StartArgs {
    /// Jobs topic to replay, e.g. genesis.jobs
    #[arg(long, value_name = "TOPIC", required_unless_present = "circuit")]
    source: Option<String>,
    /// Worker to run the jobs, by type or ID, e.g. genesis@2; the version is optional if only one is running. For a
    /// pipeline, it is repeatable and may start with QUEUE=; the other queues run on their recorded versions
    #[arg(long, value_name = "NAME[@VERSION]", required = true)]
    operator: Vec<String>,
    /// Follow each job's handovers and joins to the end, and compare the final results
    #[arg(long)]
    pipeline: bool,
    /// As --pipeline, and also follow the edges of this circuit; --source defaults to the circuit's source
    #[arg(long, value_name = "NAME")]
    circuit: Option<String>,
    /// Do not run this queue, task or worker of the pipeline, and use its recorded results; repeatable
    #[arg(long, value_name = "TASK", requires = "steps")]
    recorded: Vec<String>,
    /// Worker group whose recorded results are used, if a queue of the pipeline has several groups
    #[arg(long, value_name = "NAME", requires = "steps")]
    group: Option<String>,
    /// Seed of a pipeline's --sample [default: 0]
    #[arg(long, value_name = "N", requires_all = ["steps", "sample"])]
    seed: Option<u64>,
    /// List the pipeline's queues and missing workers, and start nothing
    #[arg(long, requires = "steps")]
    dry_run: bool,
    /// Start of the range: a timestamp (2026-01-31T12:00:00Z, or Unix seconds as @1798000000), a duration ago (3d), or
    /// an offset applied to every partition [default: the oldest retained job]
    #[arg(long, value_name = "TIME|OFFSET", value_parser = parse_point)]
    from: Option<Point>,
    /// End of the range, in the same formats as --from [default: now]
    #[arg(long, value_name = "TIME|OFFSET", value_parser = parse_point)]
    to: Option<Point>,
    /// Name of the replay [default: derived from the worker's name and version]
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Replay only jobs that match this expression, e.g. 'data.width > 64'
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true, value_parser = parse_filter)]
    filter: String,
    /// Replay a deterministic sample of the jobs, e.g. 5%
    #[arg(long, value_name = "PERCENT", value_parser = parse_sample)]
    sample: Option<u32>,
    /// Jobs per second: a number, `original` for the original publish rate, or `max`
    #[arg(long, value_name = "N|original|max", default_value = "max", value_parser = parse_rate)]
    rate: Rate,
    /// Stop after N jobs, split across the partitions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit_jobs: Option<u64>,
    /// Data to retain per partition for the replay beyond the topic's retention, e.g. 10GB [default: 1 GiB]
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true, value_parser = parse_size)]
    hold_bytes: u64,
    /// Allow external side effects, such as email, payments or hardware
    #[arg(long)]
    allow_effects: bool,
    /// Also replay the jobs on the old version, to measure how much its results vary [default: the other running
    /// version]
    #[arg(long, value_name = "[NAME@]VERSION")]
    baseline: Option<Option<String>>,
    /// Wait for the replay to finish; exit with 1 if it is cancelled
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per replay
    #[arg(long)]
    json: bool,
}

/// Parses a percentage into jobs per million.
pub(crate) fn parse_sample(text: &str) -> Result<u32, String> {
    let percent = text.trim().trim_end_matches('%').trim_end().parse::<f64>().ok();
    if let Some(percent) = percent.filter(|percent| *percent > 0.0 && *percent <= 1.0 && !text.contains('%')) {
        eprintln!("arqon: --sample {text} is interpreted as {percent}% of the jobs");
    }
    let share = percent.filter(|percent| *percent > 0.0 && *percent <= 100.0).map(|percent| (percent * 1e4).round());
    share
        .map(|share| (share as u32).max(1))
        .ok_or_else(|| "expected a percentage above 0 and up to 100, such as 5%".to_owned())
}

/// Starts a replay, and its baseline if requested.
///
/// # Errors
/// The control plane rejects the request.
pub async fn start(args: StartArgs) -> Result<(), Failure> {
    if args.pipeline || args.circuit.is_some() {
        return Box::pin(start_pipeline(args)).await;
    }
    let Ok([operator]) = <[String; 1]>::try_from(args.operator) else {
        return Err(Failure::usage("--operator can be repeated only with --pipeline or --circuit"));
    };
    let source = args.source.unwrap_or_default();
    let StartArgs { from, to, name, filter, sample, rate, .. } = args;
    let StartArgs { limit_jobs, hold_bytes, allow_effects, baseline, .. } = args;
    let options = StartOptions {
        source,
        operator,
        from,
        to,
        name,
        filter,
        sample,
        rate,
        limit_jobs,
        hold_bytes,
        allow_effects,
        baseline,
    };
    let (request, baseline) = options.resolve(&args.connect).await?;
    // With `--wait`, JSON is only printed at the end.
    let started = |replay: &_| if args.json && args.wait { Ok(()) } else { print_started(replay, args.json) };
    let replays = arqon_replay::start(&args.connect, request, baseline, started, &warn).await?;
    if !args.wait {
        return Ok(());
    }
    until_done(&args.connect, &replays, &warn)
        .await?
        .iter()
        .try_for_each(|replay| status::print(replay, None, args.json))
}

async fn start_pipeline(args: StartArgs) -> Result<(), Failure> {
    let refusals = [
        (args.allow_effects, "--allow-effects, because it may run a job twice; pass --recorded TASK"),
        (args.hold_bytes > 0, "--hold-bytes; raise the retention of its topics instead"),
        (args.rate == Rate::Original, "--rate original; pass the jobs per second of each queue"),
        (matches!(args.baseline, Some(Some(_))), "a version for --baseline, because it reruns the recorded versions"),
    ];
    if let Some((_, refusal)) = refusals.into_iter().find(|(applies, _)| *applies) {
        return Err(Failure::usage(format!("a pipeline replay does not accept {refusal}")));
    }
    let StartArgs { circuit, from, to, filter, sample, limit_jobs, group, recorded, connect, .. } = args;
    let source = args.source.unwrap_or_default();
    let seed = args.seed.unwrap_or(0);
    let selection = Selection { source, filter, sample, seed, limit_jobs, group, ..Default::default() };
    let steps =
        PlanOptions { operators: args.operator, recorded, baseline: args.baseline.is_some(), ..Default::default() };
    let plan = PipelineOptions { selection, circuit, from, to, steps }.plan(&connect).await?;
    if args.dry_run {
        pipeline::check_declarations(&connect, &plan).await?;
        let missing = Vec::from_iter(plan.missing_workers(&connect).await?.iter().map(MissingWorker::with_advice));
        if args.json {
            return output::json(&serde_json::json!({
                "source": plan.shape.source,
                "jobs_total": plan.shape.job_count,
                "steps": arqon_replay::steps_document(&plan),
                "missing_workers": missing,
            }));
        }
        let heading =
            format!("would replay {} from {}", output::counted(plan.shape.job_count, "job"), plan.shape.source);
        return output::line([vec![heading], plan.lines(), missing].concat().join("\n  "));
    }
    let rate = if let Rate::PerSecond(rate) = args.rate { rate } else { 0 };
    let spec = arqon_proto::wire::ReplaySpec { name: args.name, rate, ..Default::default() };
    let replay = pipeline::start(&connect, &plan, spec, &warn).await?;
    if !args.json {
        print_started(&replay, false)?;
    }
    let done = until_done(&connect, &[replay], &warn).await?;
    done.iter().try_for_each(|replay| status::print(replay, None, args.json))
}

pub(super) fn print_started(replay: &Replay, json: bool) -> Result<(), Failure> {
    if json {
        let mut document = document(replay);
        document["trimmed_partitions"] = replay.trimmed.clone().into();
        return output::ignore_closed(output::json(&document));
    }
    let is_selective = !replay.has_ended() && (!replay.spec.filter.is_empty() || replay.spec.sample > 0);
    let (some, count) = match replay.job_count() {
        Some(count) if is_selective => ("up to ", count),
        Some(count) => ("", count),
        // Offsets include duplicates, and a scheduled job has several.
        None => ("up to ", replay.spec.ranges.iter().map(|range| range.end - range.first).sum()),
    };
    output::ignore_closed(output::line(format_args!(
        "replay {} started: {some}{count} jobs from {} on {}",
        replay.spec.name,
        replay.spec.source,
        replay.operator()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_percentages_and_rates() {
        assert_eq!(
            [parse_sample("5%"), parse_sample("0.5"), parse_sample("100 %")],
            [Ok(50_000), Ok(5_000), Ok(1_000_000)]
        );
        assert!(parse_sample("0").is_err() && parse_sample("101%").is_err() && parse_sample("half").is_err());
        assert_eq!([parse_rate("max"), parse_rate("40")], [Ok(Rate::Max), Ok(Rate::PerSecond(40))]);
        assert!(parse_rate("0").is_err());
    }
}
