//! `arqon replay start`.

use std::time::Duration;

use arqon_admin::CLOCK_SKEW_MS;
use arqon_admin::replay::{Replay, list_operators, live_versions, publish_times, resolve_operator, waiting_reason};
use arqon_expressions::{Expression, ResultType};
use arqon_proto::quantity::parse_size;
use arqon_proto::wire::{self};
use arqon_sdk::{Client, From};
use tokio::time::sleep;

use super::wait::until_done;
use super::{document, status};
use crate::connect::ConnectControl;
use crate::time::{Point, format_time, parse_point};
use crate::{Failure, output};

/// How long a node may take to learn of a worker that has just registered.
const REGISTRATION_LAG: Duration = Duration::from_millis(500);

/// Arguments of `arqon replay start`.
#[derive(Clone, Debug, clap::Args)]
pub struct StartArgs {
    /// Jobs topic to replay, e.g. genesis.jobs
    #[arg(long, value_name = "TOPIC")]
    source: String,
    /// Operator to run the jobs, by type or ID, e.g. genesis@2; the version is optional if only one is running
    #[arg(long, value_name = "NAME[@VERSION]")]
    operator: String,
    /// Start of the range: a timestamp (2026-01-31T12:00:00Z, or Unix seconds as @1798000000), a duration ago (3d), or
    /// an offset applied to every partition [default: the oldest retained job]
    #[arg(long, value_name = "TIME|OFFSET", value_parser = parse_point)]
    from: Option<Point>,
    /// End of the range, in the same formats as --from [default: now]
    #[arg(long, value_name = "TIME|OFFSET", value_parser = parse_point)]
    to: Option<Point>,
    /// Name of the replay [default: derived from the operator and version]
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
    /// Also replay the jobs on the old version, and ignore fields that vary between its two runs [default: the other
    /// running version]
    #[arg(long, value_name = "VERSION")]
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

fn parse_filter(text: &str) -> Result<String, String> {
    if !text.is_empty() {
        Expression::compile(text, ResultType::Bool).map_err(|error| error.to_string())?;
    }
    Ok(text.to_owned())
}

/// Parses a percentage into jobs per million.
fn parse_sample(text: &str) -> Result<u32, String> {
    let percent = text.trim().trim_end_matches('%').trim_end().parse::<f64>().ok();
    if let Some(percent) = percent.filter(|percent| *percent > 0.0 && *percent <= 1.0 && !text.contains('%')) {
        eprintln!("arqon: --sample {text} is interpreted as {percent}% of the jobs");
    }
    let share = percent.filter(|percent| *percent > 0.0 && *percent <= 100.0).map(|percent| (percent * 1e4).round());
    share
        .map(|share| (share as u32).max(1))
        .ok_or_else(|| "expected a percentage above 0 and up to 100, such as 5%".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rate {
    Max,
    Original,
    PerSecond(u32),
}

fn parse_rate(text: &str) -> Result<Rate, String> {
    match text {
        "max" => Ok(Rate::Max),
        "original" => Ok(Rate::Original),
        number => match number.parse() {
            Ok(rate) if rate > 0 => Ok(Rate::PerSecond(rate)),
            _ => Err("expected a whole number of jobs per second, `original` or `max`".to_owned()),
        },
    }
}

/// Starts a replay, and its baseline if requested.
///
/// # Errors
/// The control plane rejects the request.
pub async fn start(args: StartArgs) -> Result<(), Failure> {
    let known = list_operators(&mut *args.connect.control().await?).await?;
    let (operator_type, version) = resolve_operator(&args.operator, &known)?;
    let rate = match args.rate {
        Rate::Max => 0,
        Rate::PerSecond(rate) => rate,
        Rate::Original => original_rate(&args).await?,
    };
    let baseline = match args.baseline {
        Some(None) => Some(other_version(&known, &operator_type, &version)?),
        named => named.flatten(),
    };
    let spec = wire::ReplaySpec {
        name: args.name,
        source: args.source,
        operator_type,
        version,
        filter: args.filter,
        sample: args.sample.filter(|sample| *sample < 1_000_000).unwrap_or(0),
        rate,
        job_count_max: args.limit_jobs.unwrap_or(0),
        hold_bytes: args.hold_bytes,
        effects: args.allow_effects,
        ..Default::default()
    };
    let request =
        wire::StartReplayRequest { spec: Some(spec), from: args.from.map(Into::into), to: args.to.map(Into::into) };
    // With `--wait`, JSON is only printed at the end.
    let replays = start_all(&args.connect, request, baseline, |replay| match (args.json, args.wait) {
        (true, true) => Ok(()),
        (json, _) => print_started(replay, json),
    });
    let replays = replays.await?;
    if let (Some(Point::Time(from_ms)), true) = (args.from, replays[0].trimmed.is_empty()) {
        warn_about_retention(&args.connect, &replays[0], from_ms).await;
    }
    if !replays[0].spec.filter.is_empty() {
        warn_about_large_jobs(&args.connect, &replays[0].spec).await;
    }
    if !args.wait {
        return Ok(());
    }
    until_done(&args.connect, &replays).await?.iter().try_for_each(|replay| status::print(replay, None, args.json))
}

/// The only other version of an operator that has live workers.
fn other_version(known: &[wire::OperatorStatus], operator_type: &str, version: &str) -> Result<String, Failure> {
    let mut others = live_versions(known, operator_type);
    others.remove(version);
    let found = match others.len() {
        0 => format!("no other running version of {operator_type} was found"),
        1 => return Ok(others.pop_first().unwrap_or_default()),
        _ => format!("versions {:?} of {operator_type} are running", Vec::from_iter(others)),
    };
    Err(Failure::usage(format!("--baseline needs the old version, such as --baseline 1: {found}")))
}

/// Starts the replay and then its baseline, and passes each to `started`.
pub(super) async fn start_all(
    connect: &ConnectControl,
    request: wire::StartReplayRequest,
    baseline: Option<String>,
    started: impl Fn(&Replay) -> Result<(), Failure>,
) -> Result<Vec<Replay>, Failure> {
    let mut control = connect.control().await?;
    let mut start = async |request| {
        let request = control.request(request);
        let mut replay: Replay = control.client().start_replay(request).await?.into_inner().into();
        if !replay.has_workers() && !replay.has_ended() {
            sleep(REGISTRATION_LAG).await;
            if let Ok(refreshed) = Replay::describe(&mut control, &replay.spec.name).await {
                replay = Replay { trimmed: replay.trimmed, ..refreshed };
            }
        }
        if !replay.has_workers()
            && let Some(reason) = waiting_reason(&replay, &list_operators(&mut control).await.unwrap_or_default())
        {
            eprintln!("arqon: replay {} is waiting: {reason}", replay.spec.name);
        }
        if !replay.trimmed.is_empty() {
            eprintln!("arqon: {}", incomplete_range(connect, &replay).await);
        }
        started(&replay).map(|()| replay)
    };
    let replay = start(request).await?;
    let Some(version) = baseline else { return Ok(vec![replay]) };
    let baseline = start(replay.baseline_request(version)).await;
    let context =
        |error: Failure| error.at(format_args!("replay {} started, but its baseline did not", replay.spec.name));
    let baseline = baseline.map_err(context)?;
    Ok(vec![replay, baseline])
}

/// This reads the whole range, so it is limited to queues that allow large payloads. A diff always checks.
async fn warn_about_large_jobs(connect: &ConnectControl, spec: &wire::ReplaySpec) {
    let Ok(client) = connect.client().await else { return };
    if client.queue_settings(&spec.source).await.is_ok_and(|settings| settings.large_payloads) {
        match arqon_admin::replay::skipped_large_jobs(&client, spec).await {
            Ok(skipped) => skipped.iter().for_each(|skipped| eprintln!("arqon: {skipped}")),
            Err(error) => eprintln!("arqon: cannot count the large jobs that the filter skips: {error}"),
        }
    }
}

/// Points out a `--from` that the topic will not be able to serve once retention removes its first jobs.
async fn warn_about_retention(connect: &ConnectControl, replay: &Replay, from_ms: u64) {
    let source = &replay.spec.source;
    let Some(topic) = async { connect.client().await.ok()?.describe_topic(source).await.ok() }.await else { return };
    if topic.retention_ms > 0
        && replay.state.created_ms.saturating_sub(from_ms) > topic.retention_ms.saturating_add(CLOCK_SKEW_MS)
    {
        let kept_from = format_time(replay.state.created_ms - topic.retention_ms);
        eprintln!(
            "arqon: --from is beyond the retention of {source}, which reaches back to {kept_from}; no job has been \
             removed yet"
        );
    }
}

/// The warning for a range that starts before the oldest retained job.
async fn incomplete_range(connect: &ConnectControl, replay: &Replay) -> String {
    // Reading the topic needs a permission that starting a replay does not.
    let oldest = async { publish_times(&connect.client().await.ok()?, &replay.spec).await.ok()?[0] }.await;
    let start = oldest.map_or_else(|| "the oldest retained job".to_owned(), format_time);
    let (source, partitions) = (&replay.spec.source, &replay.trimmed);
    format!(
        "the range may be incomplete: retention has removed older jobs of {source} (partitions {partitions:?}); the \
         replay starts at {start}"
    )
}

pub(super) fn print_started(replay: &Replay, json: bool) -> Result<(), Failure> {
    if json {
        let mut document = document(replay);
        document["trimmed_partitions"] = replay.trimmed.clone().into();
        return output::json(&document);
    }
    let is_selective = !replay.has_ended() && (!replay.spec.filter.is_empty() || replay.spec.sample > 0);
    let (some, count) = match replay.job_count() {
        Some(count) if is_selective => ("up to ", count),
        Some(count) => ("", count),
        // Offsets include duplicates, and a scheduled job has several.
        None => ("up to ", replay.spec.ranges.iter().map(|range| range.end - range.first).sum()),
    };
    output::line(format_args!(
        "replay {} started: {some}{count} jobs from {} on {}",
        replay.spec.name,
        replay.spec.source,
        replay.operator()
    ))
}

/// The mean rate, in jobs per second, at which the jobs in the range were published.
async fn original_rate(args: &StartArgs) -> Result<u32, Failure> {
    let client = args.connect.client().await?;
    let mut spec = wire::ReplaySpec { source: args.source.clone(), ..Default::default() };
    for partition in 0..client.describe_topic(&args.source).await?.partitions.len() as u32 {
        let first = offset(&client, &args.source, partition, args.from, From::Earliest).await?;
        let end = offset(&client, &args.source, partition, args.to, From::Latest).await?;
        spec.ranges.push(wire::ReplayRange { partition, first, end: end.max(first) });
    }
    let count: u64 = spec.ranges.iter().map(|range| range.end - range.first).sum();
    let [first_ms, last_ms] = publish_times(&client, &spec).await?.map(Option::unwrap_or_default);
    let seconds = (last_ms.saturating_sub(first_ms) as f64 / 1e3).max(1.0);
    Ok((count as f64 / seconds).ceil().clamp(1.0, f64::from(u32::MAX)) as u32)
}

async fn offset(
    client: &Client,
    topic: &str,
    partition: u32,
    point: Option<Point>,
    default: From,
) -> Result<u64, Failure> {
    let from = match point {
        Some(Point::Offset(offset)) => {
            let first = client.list_offsets(topic, partition, From::Earliest).await?;
            return Ok(offset.max(first).min(client.list_offsets(topic, partition, From::Latest).await?));
        }
        Some(Point::Time(time_ms)) => From::Time(time_ms),
        None => default,
    };
    Ok(client.list_offsets(topic, partition, from).await?)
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
