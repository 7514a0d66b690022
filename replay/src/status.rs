//! The progress of a replay, and the JSON form of replays and promotions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_admin::{Connector, Error, ProgressFn};
use arqon_proto::wire::{self, ReplayPhase};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::pipeline::Plan;
use super::{Replay, until_done, waiting_reason};

/// How long a running replay is observed to measure its rate.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// With fewer jobs in that time, the measured rate is too imprecise.
const SAMPLE_JOB_COUNT_MIN: u64 = 10;

/// A replay, with its current rate if that is known. With `wait`, once it and its baseline are done.
///
/// # Errors
/// The replay does not exist or is cancelled during the wait, or the control plane is unreachable.
pub async fn status(
    connect: &dyn Connector,
    name: &str,
    wait: bool,
    progress: ProgressFn<'_>,
) -> Result<(Replay, Option<Throughput>), Error> {
    let mut control = connect.control().await?;
    let first = Replay::describe(&mut control, name).await?;
    if wait {
        let baseline = first.baseline(&Replay::list(&mut control, progress).await?).cloned();
        let replays: Vec<_> = [first].into_iter().chain(baseline).collect();
        return Ok((until_done(connect, &replays, progress).await?.remove(0), None));
    }
    // A pipeline replay's driver reports too rarely for a sample.
    if first.spec.is_pipeline() || first.state.phase() != ReplayPhase::Running || !first.has_workers() {
        return Ok((first, None));
    }
    let began = Instant::now();
    sleep(SAMPLE_TIME).await;
    let replay = Replay::describe(&mut control, name).await?;
    let current = Throughput::between(&first, &replay, began.elapsed());
    Ok((replay, current))
}

/// The throughput of a replay.
#[derive(Clone, Copy, Debug)]
pub struct Throughput {
    pub jobs_per_second: f64,
    /// The fraction of the whole replay that is completed per second.
    fraction_per_second: f64,
}

impl Throughput {
    /// The current rate. It predicts the remaining time better than the mean, which includes pauses and time without
    /// workers.
    pub fn between(before: &Replay, now: &Replay, time: Duration) -> Option<Self> {
        let (jobs_before, done_before) = before.completion();
        let (jobs, done) = now.completion();
        let count = jobs.saturating_sub(jobs_before);
        let seconds = time.as_secs_f64();
        let is_known = before.unknown_partitions().is_empty() && now.unknown_partitions().is_empty();
        let is_measurable = is_known && count >= SAMPLE_JOB_COUNT_MIN && done > done_before && !now.has_ended();
        is_measurable.then(|| Self {
            jobs_per_second: count as f64 / seconds,
            fraction_per_second: (done - done_before) / seconds,
        })
    }

    pub fn mean(replay: &Replay, now: SystemTime) -> Self {
        let now_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let until_ms = if replay.has_ended() { replay.state.ended_ms } else { now_ms };
        let seconds = until_ms.saturating_sub(replay.state.created_ms).max(1) as f64 / 1e3;
        let (jobs, done) = replay.completion();
        Self { jobs_per_second: jobs as f64 / seconds, fraction_per_second: done / seconds }
    }

    /// `None` if the replay is not making progress.
    pub fn seconds_left(self, replay: &Replay) -> Option<u64> {
        let is_advancing = replay.state.phase() == ReplayPhase::Running
            && replay.has_workers()
            && replay.waits_for().is_none()
            && replay.unknown_partitions().is_empty();
        let left = || ((1.0 - replay.completion().1) / self.fraction_per_second).ceil() as u64;
        (is_advancing && self.fraction_per_second > 0.0).then(left)
    }
}

/// As [`document`], with the `current` rate or else the mean rate, and the remaining time.
pub fn status_document(replay: &Replay, current: Option<Throughput>) -> Value {
    let throughput = current.unwrap_or_else(|| Throughput::mean(replay, SystemTime::now()));
    let mut document = document(replay);
    document["jobs_per_second"] = json!(throughput.jobs_per_second);
    document["waiting_reason"] = json!(waiting_reason(replay, &[]));
    document["seconds_left"] = json!(throughput.seconds_left(replay));
    document
}

/// A replay as `--json` shows it.
pub fn document(replay: &Replay) -> Value {
    let (jobs, done) = replay.completion();
    let ranges = replay.spec.ranges.iter();
    let ranges = ranges.map(|range| json!({ "partition": range.partition, "first": range.first, "end": range.end }));
    let mut document = json!({
        "name": replay.spec.name,
        "id": replay.id(),
        "phase": replay.phase(),
        "source": replay.spec.source,
        "results": replay.spec.results,
        "operator": replay.operator(),
        "filter": replay.spec.filter,
        "sample": if replay.spec.sample == 0 { 1.0 } else { f64::from(replay.spec.sample) / 1e6 },
        "ranges": ranges.collect::<Vec<_>>(),
        "jobs": jobs,
        "jobs_total": replay.job_count(),
        "done": done,
        "unknown_partitions": replay.unknown_partitions(),
        "cut_short": replay.has_trimmed_jobs(),
        "skipped": replay.skipped().map(|skipped| skipped.count),
        "skipped_reason": replay.skipped().and_then(|skipped| skipped.reason),
        "created_ms": replay.state.created_ms,
        "ended_ms": replay.state.ended_ms,
        "live_operators": replay.worker_count.map_or(replay.operators.len(), |count| count as usize),
        "workers": replay.worker_count,
    });
    if let Some(plan) = replay.plan() {
        document["steps"] = steps_document(&plan);
        if let Some(selection) = plan.selection {
            let ranges = selection.ranges.iter();
            document["ranges"] = ranges
                .map(|(partition, first, end)| json!({ "partition": partition, "first": first, "end": end }))
                .collect();
            document["filter"] = json!(selection.filter);
            document["sample"] = json!(selection.sample.map_or(1.0, |sample| f64::from(sample) / 1e6));
        }
    }
    document
}

/// The steps of a pipeline replay as JSON.
pub fn steps_document(plan: &Plan) -> Value {
    plan.steps.iter().map(|(topic, action)| json!({ "topic": topic, "action": action.to_string() })).collect()
}

/// A promotion as JSON.
pub fn promotion_document(promotion: &wire::Promotion) -> Value {
    json!({
        "topic": promotion.topic,
        "operator": format!("{}@{}", promotion.operator_type, promotion.version),
        "retires": promotion.retires,
        "retired_operators": retired_operators(promotion),
        "replay": promotion.replay,
        "manifest": promotion.manifest,
        "time_ms": promotion.time_ms,
    })
}

pub fn retired_operators(promotion: &wire::Promotion) -> Vec<String> {
    promotion.retired_operators.iter().map(|one| format!("{}@{}", one.operator_id, one.version)).collect()
}
