//! `arqon operator load-test`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use arqon_admin::Progress;
use arqon_operators::ExitSignals;
use arqon_proto::{check_schema, limits, wire};
use arqon_replay::lifecycle::{
    LoadTestOptions, LoadTestRun, Measured, Samples, VersionName, WorkerSearch, change_version, find_queue,
};
use arqon_replay::{Replay, waiting_reason};
use arqon_sdk::Client;
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::records::{document, load_test_text};
use crate::connect::{ConnectControl, Control};
use crate::time::{format_duration, parse_duration};
use crate::{Failure, files, output, progress};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often to print the progress when standard error is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `arqon operator load-test`.
#[derive(Clone, Debug, clap::Args)]
pub struct LoadTestArgs {
    /// Worker type and version, e.g. genesis@2
    #[arg(value_name = "TYPE@VERSION")]
    operator: VersionName,
    /// Queue to test on [default: the one from which the version's workers accept replays]
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Number of jobs: at most the newest N past jobs, or the samples repeated up to N [default: 1000 past jobs, or each
    /// sample once]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=limits::LOAD_TEST_JOB_COUNT_MAX))]
    count: Option<u64>,
    /// Jobs per second [default: unlimited, or 500 while live jobs arrive]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Sample payloads, one per line, to run if the queue has no past jobs
    #[arg(long, value_name = "FILE")]
    jobs: Option<PathBuf>,
    /// Schema name of the samples, e.g. example.job.v1
    #[arg(long, value_name = "SCHEMA", requires = "jobs")]
    schema: Option<String>,
    /// Run the samples even if the queue has past jobs
    #[arg(long, requires = "jobs")]
    samples_only: bool,
    /// Record the test of an app's task even if its jobs hand over. The later tasks do not run, so the outcome of the
    /// pipeline is unknown
    #[arg(long)]
    step_only: bool,
    /// Allow external side effects, such as email or payments; a job that hands over then starts a live job
    #[arg(long)]
    allow_effects: bool,
    /// Fail if no worker of the version accepts replays for this long
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    worker_timeout: Duration,
    /// Fail if the jobs take longer than this
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs a load test, and records it.
///
/// # Errors
/// No worker takes the jobs, none succeeds, their outcome is unknown, the test is interrupted, or the cluster is
/// unreachable or rejects a request.
pub async fn load_test(args: LoadTestArgs) -> Result<(), Failure> {
    let schema = args.schema.clone().unwrap_or_default();
    check_schema(&schema).map_err(Failure::usage)?;
    let payloads = args.jobs.as_deref().map(read_samples).transpose()?;
    let samples = payloads.map(|payloads| Samples { payloads, schema, is_forced: args.samples_only });
    let client = args.connect.client().await?;
    let mut control = args.connect.control().await?;
    // An empty change shows whether the record could be stored.
    change_version(&mut control, args.operator.change()).await?;
    let topic = wait_for_queue(&args, &mut control).await?;
    // Only the task of a named app needs --step-only to record a test with handovers.
    let allows_handovers = args.step_only || !is_part_of_app(&args.operator, &mut control).await?;
    if args.allow_effects && !allows_handovers {
        // Otherwise a handover would prevent the record only after the effects have happened.
        return Err(Failure::usage(format!(
            "{} is a task of an app, so --allow-effects needs --step-only; any task that its jobs hand over to runs as a \
             live job, and is not tested",
            args.operator
        )));
    }
    let operator = args.operator.clone();
    let job_count = args.count;
    let rate = args.rate.unwrap_or(0);
    let options = LoadTestOptions { operator, topic, job_count, rate, samples, allow_effects: args.allow_effects };
    let run = LoadTestRun::plan(&client, options, &progress::warn).await?;

    let mut signals = ExitSignals::listen().map_err(Failure::failed)?;
    // A signal must not interrupt the start, or the replay could appear after it was removed.
    let measured = match run.start(&client, &mut control).await {
        Ok(replay) => tokio::select! {
            measured = finish(&args, &client, &mut control, &run, replay) => measured,
            () = signals.wait() => Err(Failure::failed("the load test was interrupted; nothing was recorded")),
        },
        Err(error) => Err(error.into()),
    };
    // A new connection rereads the token file, and avoids a node that has failed meanwhile.
    let removed = async {
        control = args.connect.control().await?;
        Ok(run.remove(&mut control).await?)
    };
    let removed = tokio::select! {
        removed = removed => removed,
        () = signals.wait() => Err(Failure::failed("interrupted")),
    };
    if let Err(error) = removed {
        eprintln!("arqon: warning: {error}; remove the test with `arqon replay cancel {}`, then `delete`", run.name());
    }
    record(&args, &mut control, measured?, allows_handovers).await
}

async fn is_part_of_app(name: &VersionName, control: &mut Control) -> Result<bool, Failure> {
    let request = control.request(wire::ListOperatorsRequest {});
    let known = control.client().list_operators(request).await?.into_inner().operators;
    let mut workers = known.into_iter().filter_map(|status| status.registration);
    Ok(workers.any(|it| it.operator_type == name.operator_type && it.version == name.version && !it.app.is_empty()))
}

/// The non-blank lines of a text file.
fn read_samples(path: &Path) -> Result<Vec<Bytes>, Failure> {
    let invalid = |problem: String| Failure::usage(problem).at(format_args!("--jobs {}", path.display()));
    let mut bytes = Vec::new();
    let size_max = limits::SAMPLES_SIZE_MAX;
    let read = File::open(path).and_then(|file| file.take(size_max as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| files::file_failed(path, &error))? > size_max {
        return Err(invalid(format!(
            "the file exceeds {} KiB; keep fewer samples, and repeat them with --count",
            size_max >> 10
        )));
    }
    let text = arqon_proto::decode_text(&bytes).map_err(invalid)?;
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let samples: Vec<_> = lines.map(|line| Bytes::copy_from_slice(line.as_bytes())).collect();
    match samples.len() {
        1..=limits::SAMPLE_COUNT_MAX => Ok(samples),
        count => Err(invalid(format!(
            "the file has {count} samples; write 1 to {} payloads, one per line",
            limits::SAMPLE_COUNT_MAX
        ))),
    }
}

/// Waits for a worker, which a deployment may have started just now, and returns its queue.
async fn wait_for_queue(args: &LoadTestArgs, control: &mut Control) -> Result<String, Failure> {
    let started = Instant::now();
    let mut is_reported = false;
    loop {
        match find_queue(control, &args.operator, args.topic.as_deref(), args.allow_effects).await? {
            WorkerSearch::Found(topic) => return Ok(topic),
            WorkerSearch::Missing(reason) if started.elapsed() >= args.worker_timeout => {
                return Err(Failure::failed(reason));
            }
            WorkerSearch::Missing(_) if std::mem::replace(&mut is_reported, true) => {}
            WorkerSearch::Missing(_) => {
                eprintln!(
                    "arqon: waiting up to {} for a worker of {}",
                    format_duration(args.worker_timeout),
                    args.operator
                );
            }
        }
        sleep(POLL_INTERVAL * 2).await;
    }
}

async fn finish(
    args: &LoadTestArgs,
    client: &Client,
    control: &mut Control,
    run: &LoadTestRun,
    replay: Replay,
) -> Result<Measured, Failure> {
    let kind = if run.has_past_jobs() { "past job" } else { "sample job" };
    let offset_count = || replay.spec.ranges.iter().map(|range| range.end - range.first).sum();
    let job_count = replay.job_count().unwrap_or_else(offset_count);
    let jobs = output::counted(job_count, kind);
    let source = &replay.spec.source;
    eprintln!("arqon: running {jobs} of {source} on {}", args.operator);
    if let Some(warning) = replay.effects_warning() {
        progress::warn(Progress::Warning(warning));
    }
    let timed_out = |_| {
        let limit = format_duration(args.timeout);
        Failure::failed(format!("the load test did not finish within {limit}; lower --count, or raise --timeout"))
    };
    let (done, worker_count) =
        timeout(args.timeout, follow(args, control, replay, job_count)).await.map_err(timed_out)??;
    Ok(run.measure(client, &done, worker_count, &progress::warn).await?)
}

/// Shows the progress until the replay is done, and returns it with the highest number of workers seen. Tolerates node
/// failures.
async fn follow(
    args: &LoadTestArgs,
    control: &mut Control,
    mut replay: Replay,
    job_count: u64,
) -> Result<(Replay, u32), Failure> {
    let bar = progress::bar(job_count, "jobs").with_finish(indicatif::ProgressFinish::AndClear);
    let mut worker_count = 1;
    let mut served_at = Instant::now();
    let mut reported_at = Instant::now();
    while !replay.has_ended() {
        worker_count = worker_count.max(replay.worker_count.unwrap_or(0));
        match waiting_reason(&replay, &[]) {
            Some(reason) if served_at.elapsed() >= args.worker_timeout => return Err(Failure::failed(reason)),
            Some(_) => {}
            None => served_at = Instant::now(),
        }
        let unsettled: u64 = replay.progress.iter().map(|partition| partition.leased + partition.pending).sum();
        bar.set_position(replay.completion().0.saturating_sub(unsettled));
        if bar.is_hidden() && reported_at.elapsed() >= REPORT_INTERVAL {
            eprintln!("arqon: {} of {job_count} jobs are done", bar.position());
            reported_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
        let request =
            control.request(wire::DescribeReplayRequest { name: replay.spec.name.clone(), ..Default::default() });
        match control.client().describe_replay(request).await {
            Ok(response) => replay = response.into_inner().into(),
            Err(status) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => {
                return Err(status.into());
            }
            Err(status) => match args.connect.control().await {
                Ok(other) => *control = other,
                Err(error) if status.code() == Code::Unauthenticated => return Err(error),
                Err(_) => {}
            },
        }
    }
    if replay.state.phase() == wire::ReplayPhase::Cancelled {
        return Err(Failure::failed(format!("replay {} was cancelled; nothing was recorded", replay.spec.name)));
    }
    Ok((replay, worker_count))
}

async fn record(
    args: &LoadTestArgs,
    control: &mut Control,
    measured: Measured,
    allows_handovers: bool,
) -> Result<(), Failure> {
    let Measured { record: test, first_error } = measured;
    let summary = load_test_text(&test);
    let has_successes = test.succeeded_count() > 0;
    if let Some(error) = first_error {
        eprintln!("arqon: a job failed with {:?}", error.chars().take(500).collect::<String>());
    }
    if test.handover_count > 0 && !allows_handovers {
        return Err(Failure::failed(format!(
            "the outcome is unknown, because a load test runs no task that a job hands over to; test each task's \
             operator with --step-only. Not recorded: {summary}"
        )));
    }
    let change = wire::ChangeOperatorVersionRequest { load_test: Some(test), ..args.operator.change() };
    let not_recorded = |error| Failure::from(error).followed_by(format_args!("; not recorded: {summary}"));
    let (record, _) = change_version(control, change).await.map_err(not_recorded)?;
    if args.json {
        output::json(&document(&record))?;
    } else {
        output::line(format_args!("recorded a load test of {}: {summary}", args.operator))?;
    }
    if has_successes {
        Ok(())
    } else {
        Err(Failure::failed("every job failed, so this record does not allow an approval"))
    }
}
