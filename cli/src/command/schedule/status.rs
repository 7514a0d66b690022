//! A schedule's status as text and as JSON.

use arqon_proto::wire::ScheduleStatus;
use serde_json::{Value, json};

use crate::command::job::escaped;
use crate::output;
use crate::time::format_time;

pub(super) const HEADING: [&str; 8] = ["NAME", "TOPIC", "CRON", "ZONE", "NEXT", "JOBS", "SKIPPED", "LAST"];

pub(super) fn row(status: &ScheduleStatus) -> Vec<String> {
    let schedule = status.schedule.clone().unwrap_or_default();
    let next = match schedule.paused {
        true => "paused".to_owned(),
        false => status.next_ms.first().map_or_else(|| "never".to_owned(), |next_ms| format_time(*next_ms)),
    };
    let history = status.state.as_ref().map_or([output::UNKNOWN; 3].map(str::to_owned), |state| {
        let last = match (state.time_ms, last_job(status)) {
            (0, _) => "-".to_owned(),
            (time_ms, Some(job)) if state.skip_reason.is_empty() => format!("{} {job}", format_time(time_ms)),
            (time_ms, _) => format!("{} skipped: {}", format_time(time_ms), escaped(&state.skip_reason)),
        };
        [state.job_count.to_string(), state.skipped_count.to_string(), last]
    });
    let zone = zone(&schedule.zone).to_owned();
    [schedule.name, schedule.topic, escaped(&schedule.cron), zone, next].into_iter().chain(history).collect()
}

pub(super) fn next_text(status: &ScheduleStatus) -> String {
    if status.schedule.as_ref().is_some_and(|schedule| schedule.paused) {
        return "it is paused".to_owned();
    }
    format!("next at {}", status.next_ms.iter().map(|next_ms| format_time(*next_ms)).collect::<Vec<_>>().join(", "))
}

pub(super) fn document(status: &ScheduleStatus) -> Value {
    let schedule = status.schedule.clone().unwrap_or_default();
    let state = status.state.as_ref();
    let policy = |name: &str, prefix: &str| name.trim_start_matches(prefix).to_lowercase();
    json!({
        "name": schedule.name,
        "topic": schedule.topic,
        "cron": schedule.cron,
        "zone": zone(&schedule.zone),
        "overlap": policy(schedule.overlap().as_str_name(), "SCHEDULE_OVERLAP_"),
        "catch_up": policy(schedule.catch_up().as_str_name(), "SCHEDULE_CATCH_UP_"),
        "paused": schedule.paused,
        "next_ms": status.next_ms,
        "last_ms": state.map(|state| state.time_ms).filter(|time_ms| *time_ms > 0),
        "last_job": last_job(status),
        "skip_reason": state.map(|state| &state.skip_reason).filter(|reason| !reason.is_empty()),
        "jobs": state.map(|state| state.job_count),
        "skipped": state.map(|state| state.skipped_count),
    })
}

fn zone(zone: &str) -> &str {
    if zone.is_empty() { "UTC" } else { zone }
}

fn last_job(status: &ScheduleStatus) -> Option<String> {
    Some(format!("{}/0/{}", status.schedule.as_ref()?.topic, status.state.as_ref()?.job?))
}
