//! `arqon replay status`.

use std::time::{Duration, SystemTime};

use arqon_replay::{Replay, Throughput, status_document, waiting_reason};

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::time::format_duration;
use crate::{Failure, output};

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
    let (replay, current) = arqon_replay::status(&args.connect, &args.name, args.wait, &warn).await?;
    let mut control = args.connect.control().await?;
    let canary = arqon_replay::canary_of(&mut control, &args.name).await?;
    if args.json {
        let mut document = status_document(&replay, current);
        document["canary"] = canary.as_ref().map(arqon_replay::canary_document).into();
        return output::json(&document);
    }
    print(&replay, current, false)?;
    canary.map_or(Ok(()), |canary| output::line(arqon_replay::canary_text(&canary)))
}

/// Prints the status, with the current rate if that is known and otherwise the mean rate.
pub(super) fn print(replay: &Replay, current: Option<Throughput>, json: bool) -> Result<(), Failure> {
    if !json {
        return output::line(text(replay, current, SystemTime::now()));
    }
    output::json(&status_document(replay, current))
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
        let count = match replay.plan() {
            Some(plan) => format!("{jobs} of {} jobs finished", plan.shape.job_count),
            None => format!("{jobs} jobs delivered"),
        };
        lines.push(format!("  {count}, {:.1}% done", done * 100.0));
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
    lines.extend(replay.skipped().and_then(|skipped| skipped.reason).map(|reason| format!("  incomplete: {reason}")));
    if let Some(plan) = replay.plan() {
        lines.extend(plan.lines().into_iter().chain(waiting_reason(replay, &[])).map(|line| format!("  {line}")));
    } else if !replay.has_ended() {
        let operator = replay.operator();
        let live_count = replay.operators.len();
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
    use std::time::UNIX_EPOCH;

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
        let part = ReplayPart { partition: 0, done: true, jobs: 100, cut_short: false, skips: None };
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
