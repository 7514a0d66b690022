//! `arqon replay status`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_admin::replay::{Replay, waiting_reason};
use arqon_proto::wire::ReplayPhase;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{document, wait::until_done};
use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::format_duration;
use crate::{Failure, output};

/// How long a running replay is observed to measure its rate.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// With fewer jobs in that time, the measured rate is too imprecise.
const SAMPLE_JOB_COUNT_MIN: u64 = 10;

/// Arguments of `arqon replay status`.
#[derive(Clone, Debug, clap::Args)]
pub struct StatusArgs {
    /// Name of the replay
    name: String,
    /// Wait for the replay and its baseline to finish; exit with 1 if it is cancelled
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints a replay's progress, rate and estimated remaining time.
///
/// # Errors
/// The replay does not exist, or the control plane is unreachable.
pub async fn status(args: StatusArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let first = Replay::describe(&mut control, &args.name).await?;
    if args.wait {
        let baseline = first.baseline(&Replay::list(&mut control, &warn).await?).cloned();
        let replays: Vec<_> = [first].into_iter().chain(baseline).collect();
        return print(&until_done(&args.connect, &replays).await?[0], None, args.json);
    }
    if first.state.phase() != ReplayPhase::Running || !first.has_workers() {
        return print(&first, None, args.json);
    }
    let began = Instant::now();
    sleep(SAMPLE_TIME).await;
    let replay = Replay::describe(&mut control, &args.name).await?;
    print(&replay, Throughput::between(&first, &replay, began.elapsed()), args.json)
}

/// The throughput of a replay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throughput {
    jobs_per_second: f64,
    /// The fraction of the whole replay that is completed per second.
    fraction_per_second: f64,
}

impl Throughput {
    /// The current rate. It predicts the remaining time better than the mean, which includes pauses and time without
    /// workers.
    fn between(before: &Replay, now: &Replay, time: Duration) -> Option<Self> {
        let ((jobs_before, done_before), (jobs, done)) = (before.completion(), now.completion());
        let (count, seconds) = (jobs.saturating_sub(jobs_before), time.as_secs_f64());
        let is_known = before.unknown_partitions().is_empty() && now.unknown_partitions().is_empty();
        let is_measurable = is_known && count >= SAMPLE_JOB_COUNT_MIN && done > done_before && !now.has_ended();
        is_measurable.then(|| Self {
            jobs_per_second: count as f64 / seconds,
            fraction_per_second: (done - done_before) / seconds,
        })
    }

    fn mean(replay: &Replay, now: SystemTime) -> Self {
        let now_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let until_ms = if replay.has_ended() { replay.state.ended_ms } else { now_ms };
        let seconds = until_ms.saturating_sub(replay.state.created_ms).max(1) as f64 / 1e3;
        let (jobs, done) = replay.completion();
        Self { jobs_per_second: jobs as f64 / seconds, fraction_per_second: done / seconds }
    }

    /// `None` if the replay is not making progress.
    fn seconds_left(self, replay: &Replay) -> Option<u64> {
        let is_advancing = replay.state.phase() == ReplayPhase::Running
            && replay.has_workers()
            && replay.unknown_partitions().is_empty();
        let left = || ((1.0 - replay.completion().1) / self.fraction_per_second).ceil() as u64;
        (is_advancing && self.fraction_per_second > 0.0).then(left)
    }
}

/// Prints the status, with the current rate if that is known and otherwise the mean rate.
pub(super) fn print(replay: &Replay, current: Option<Throughput>, json: bool) -> Result<(), Failure> {
    if !json {
        return output::line(text(replay, current, SystemTime::now()));
    }
    let throughput = current.unwrap_or_else(|| Throughput::mean(replay, SystemTime::now()));
    let mut document = document(replay);
    document["jobs_per_second"] = json!(throughput.jobs_per_second);
    document["seconds_left"] = json!(throughput.seconds_left(replay));
    output::json(&document)
}

fn text(replay: &Replay, current: Option<Throughput>, now: SystemTime) -> String {
    let (jobs, done) = replay.completion();
    let throughput = current.unwrap_or_else(|| Throughput::mean(replay, now));
    let when = if current.is_some() { "now" } else { "on average" };
    let digits = if throughput.jobs_per_second < 10.0 { 2 } else { 0 };
    let mut lines =
        vec![format!("{} ({}): {} on {}", replay.spec.name, replay.phase(), replay.spec.source, replay.operator())];
    let unknown = replay.unknown_partitions();
    if unknown.is_empty() {
        lines.push(format!("  {jobs} jobs delivered, {:.1}% done", done * 100.0));
        lines.push(format!("  {:.digits$} jobs/s {when}", throughput.jobs_per_second));
    } else if replay.has_ended() {
        lines.push(format!(
            "  progress unknown: the replay was cancelled; `arqon replay diff {}` counts its results",
            replay.spec.name
        ));
    } else {
        lines.push(format!("  progress unknown: no leader responded for partitions {unknown:?}"));
    }
    if let Some(left) = throughput.seconds_left(replay) {
        lines.push(format!("  about {} left", format_duration(Duration::from_secs(left))));
    }
    if replay.has_trimmed_jobs() {
        lines.push("  incomplete: retention removed some of its jobs; use a larger --hold-bytes".to_owned());
    }
    if !replay.has_ended() {
        let (operator, live_count) = (replay.operator(), replay.operators.len());
        lines.push(match (waiting_reason(replay, &[]), replay.worker_count) {
            (Some(reason), _) => format!("  {reason}"),
            (None, Some(count)) => format!("  {count} live workers of {operator}"),
            (None, None) => {
                format!(
                    "  {live_count} processes of {operator} are running; it is unknown how many accept this \
                 replay's jobs"
                )
            }
        });
    } else if jobs == 0 && unknown.is_empty() && !replay.spec.filter.is_empty() {
        lines.push(format!("  no job matched the filter: {}", replay.spec.filter));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::{self, ReplayPart, ReplayProgress, ReplayRange, ReplaySpec, ReplayState};

    use super::*;

    /// A replay of two partitions with 100 jobs each. The first is finished, and the second has completed `done` jobs.
    fn replay(done: u64, job_count_max: u64) -> Replay {
        let range = |partition| ReplayRange { partition, first: 100, end: 200 };
        let spec = ReplaySpec {
            operator_type: "genesis".into(),
            version: "2".into(),
            ranges: vec![range(0), range(1)],
            job_count_max,
            ..Default::default()
        };
        let part = ReplayPart { partition: 0, done: true, jobs: 100, cut_short: false };
        let state = ReplayState { spec: Some(spec), parts: vec![part], created_ms: 1_000, ..Default::default() };
        let progress = ReplayProgress { partition: 1, floor: 100 + done, jobs: done, ..Default::default() };
        Replay::from(wire::Replay {
            state: Some(state),
            progress: vec![progress],
            operators: vec![Default::default()],
            ..Default::default()
        })
    }

    #[test]
    fn progress_includes_finished_and_running_partitions() {
        let message = |replay: &Replay| text(replay, None, UNIX_EPOCH + Duration::from_secs(31));
        let text = message(&replay(50, 0));
        assert!(text.contains("150 jobs delivered, 75.0% done"), "{text}");
        assert!(text.contains("5.00 jobs/s on average") && text.contains("about 10s left"), "{text}");
        let text = message(&Replay { operators: Vec::new(), ..replay(50, 0) });
        assert!(text.contains("no worker of genesis@2 is running") && !text.contains("left"), "{text}");
    }

    #[test]
    fn an_unresponsive_partition_makes_the_progress_unknown() {
        let text = text(&Replay { progress: Vec::new(), ..replay(50, 0) }, None, UNIX_EPOCH + Duration::from_secs(31));
        assert!(text.contains("progress unknown: no leader responded for partitions [1]"), "{text}");
        assert!(!text.contains("% done") && !text.contains("left"), "{text}");
    }

    #[test]
    fn progress_is_relative_to_the_job_limit() {
        assert_eq!(replay(10, 40).completion().1, 0.75);
    }

    #[test]
    fn idle_time_does_not_affect_the_estimate() {
        let now = replay(50, 0);
        let current = Throughput::between(&replay(25, 0), &now, Duration::from_secs(1));
        let text = text(&now, current, UNIX_EPOCH + Duration::from_secs(3_600));
        assert!(text.contains("25 jobs/s now") && text.contains("about 2s left"), "{text}");
    }
}
