//! `arqon app replay`.

use arqon_replay::app::{self, ReplayOptions};
use arqon_replay::document;
use serde_json::json;

use super::parse_version;
use crate::command::replay::parse_sample;
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::{Point, parse_point};
use crate::{Failure, output};

/// Arguments of `arqon app replay`.
#[derive(Clone, Debug, clap::Args)]
pub struct ReplayArgs {
    /// The app and its new version, e.g. search@2
    #[arg(value_name = "APP@VERSION", value_parser = parse_version)]
    target: (String, String),
    /// Start of the range: a timestamp, or a duration ago (3d) [default: the oldest retained job]
    #[arg(long, value_name = "TIME", value_parser = parse_point)]
    from: Option<Point>,
    /// Replay a deterministic sample of the jobs, e.g. 5%
    #[arg(long, value_name = "PERCENT", value_parser = parse_sample)]
    sample: Option<u32>,
    /// Stop after N jobs of each queue
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit_jobs: Option<u64>,
    /// Also replay the jobs on the live version, to measure how much its results vary
    #[arg(long)]
    baseline: bool,
    /// Leave this queue out; repeatable
    #[arg(long, value_name = "QUEUE")]
    skip: Vec<String>,
    /// Replay whole pipelines from this task or queue, and compare their final results; repeatable
    #[arg(long = "pipeline", value_name = "TASK", conflicts_with = "skip")]
    pipelines: Vec<String>,
    /// Do not run this task or queue, and use its recorded results; repeatable
    #[arg(long, value_name = "TASK", requires = "pipelines", conflicts_with = "skip")]
    recorded: Vec<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn replay(args: ReplayArgs) -> Result<(), Failure> {
    let ReplayArgs { target: (name, version), from, sample, limit_jobs, baseline, skip, connect, json, .. } = args;
    let options =
        ReplayOptions { from, sample, limit_jobs, baseline, skip, pipelines: args.pipelines, recorded: args.recorded };
    let replays = app::replay(&connect, &name, &version, options, &warn).await?;
    if json {
        return output::json(&json!({ "replays": replays.iter().map(document).collect::<Vec<_>>() }));
    }
    replays.iter().try_for_each(|replay| {
        let jobs = output::counted(replay.completion().0, "job");
        output::line(format_args!("replay {} is done: {jobs} from {}", replay.spec.name, replay.spec.source))
    })
}
