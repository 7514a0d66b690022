//! Schedules.

use arqon_sdk::wire::{ScheduleCatchUp, ScheduleOverlap, ScheduleStatus};
use pyo3::prelude::*;

use crate::{client::Client, error, event::NewEvent, pending::Pending};

const OVERLAP_PREFIX: &str = "SCHEDULE_OVERLAP_";
const CATCH_UP_PREFIX: &str = "SCHEDULE_CATCH_UP_";

#[derive(IntoPyObject)]
struct Schedule {
    name: String,
    topic: String,
    cron: String,
    zone: String,
    overlap: String,
    catch_up: String,
    paused: bool,
    next_ms: Vec<u64>,
    job_count: Option<u64>,
    skipped_count: Option<u64>,
    skip_reason: String,
    last_offset: Option<u64>,
}

impl From<ScheduleStatus> for Schedule {
    fn from(status: ScheduleStatus) -> Self {
        let schedule = status.schedule.unwrap_or_default();
        let state = status.state;
        Self {
            overlap: schedule.overlap().as_str_name().trim_start_matches(OVERLAP_PREFIX).to_lowercase(),
            catch_up: schedule.catch_up().as_str_name().trim_start_matches(CATCH_UP_PREFIX).to_lowercase(),
            name: schedule.name,
            topic: schedule.topic,
            cron: schedule.cron,
            zone: if schedule.zone.is_empty() { "UTC".to_owned() } else { schedule.zone },
            paused: schedule.paused,
            next_ms: status.next_ms,
            job_count: state.as_ref().map(|state| state.job_count),
            skipped_count: state.as_ref().map(|state| state.skipped_count),
            last_offset: state.as_ref().and_then(|state| state.job),
            skip_reason: state.map(|state| state.skip_reason).unwrap_or_default(),
        }
    }
}

#[pyfunction]
#[expect(clippy::too_many_arguments, reason = "they are the fields of a schedule")]
pub fn set_schedule(
    client: &Client,
    name: String,
    topic: String,
    job: &NewEvent,
    cron: String,
    zone: Option<String>,
    overlap: &str,
    catch_up: &str,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let overlap = ScheduleOverlap::from_str_name(&format!("{OVERLAP_PREFIX}{}", overlap.to_uppercase()))
        .ok_or_else(|| error::invalid("overlap", &format!("is {overlap:?}; expected skip, wait or allow")))?;
    let catch_up = ScheduleCatchUp::from_str_name(&format!("{CATCH_UP_PREFIX}{}", catch_up.to_uppercase()))
        .ok_or_else(|| error::invalid("catch_up", &format!("is {catch_up:?}; expected latest, all or none")))?;
    let schedule = arqon_sdk::Schedule { topic, cron, zone, overlap, catch_up, job: job.event().clone() };
    Ok(Pending::new(async move { client.set_schedule(&name, schedule).await.map(Schedule::from) }))
}

#[pyfunction]
pub fn schedules(client: &Client) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { Ok(client.schedules().await?.into_iter().map(Schedule::from).collect::<Vec<_>>()) }))
}

#[pyfunction]
pub fn pause_schedule(client: &Client, name: String, paused: bool) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        match paused {
            true => client.pause_schedule(&name).await.map(Schedule::from),
            false => client.resume_schedule(&name).await.map(Schedule::from),
        }
    }))
}

#[pyfunction]
pub fn delete_schedule(client: &Client, name: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { client.delete_schedule(&name).await }))
}
