//! Queue administration: settings, pause, resume and dead letters.

use arqon_sdk::wire;
use pyo3::prelude::*;

use crate::{client::Client, event::Event, pending::Pending, topic::Topic};

/// A count, and a period in milliseconds.
type Rate = (u32, u32);

/// As a change, `None` leaves a setting as it is. As the current settings, only an unlimited rate and the default `job_ids` are `None`.
#[derive(FromPyObject, IntoPyObject)]
#[pyo3(from_item_all)]
pub struct Settings {
    concurrency: Option<u32>,
    rate: Option<Rate>,
    key_concurrency: Option<u32>,
    key_rate: Option<Rate>,
    fair: Option<bool>,
    large_payloads: Option<bool>,
    require_silence: Option<bool>,
    require_idempotence: Option<bool>,
    job_ids: Option<u32>,
}

impl From<wire::QueueSettings> for Settings {
    fn from(settings: wire::QueueSettings) -> Self {
        let rate = |rate: wire::Rate| (rate.count, rate.period_ms);
        Self {
            concurrency: Some(settings.concurrency),
            rate: settings.rate.map(rate),
            key_concurrency: Some(settings.key_concurrency),
            key_rate: settings.key_rate.map(rate),
            fair: Some(settings.fair),
            large_payloads: Some(settings.large_payloads),
            require_silence: Some(settings.require_silence),
            require_idempotence: Some(settings.require_idempotence),
            job_ids: Some(settings.job_ids).filter(|count| *count > 0),
        }
    }
}

#[pyfunction]
pub fn queue_settings(client: &Client, topic: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { client.queue_settings(&topic).await.map(Settings::from) }))
}

impl From<Settings> for wire::QueueSettingsChange {
    fn from(change: Settings) -> Self {
        let rate = |(count, period_ms)| wire::Rate { count, period_ms };
        Self {
            concurrency: change.concurrency,
            rate: change.rate.map(rate),
            key_concurrency: change.key_concurrency,
            key_rate: change.key_rate.map(rate),
            fair: change.fair,
            large_payloads: change.large_payloads,
            require_silence: change.require_silence,
            require_idempotence: change.require_idempotence,
            job_ids: change.job_ids,
        }
    }
}

#[pyfunction]
pub fn configure_queue(client: &Client, topic: String, change: Settings) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move { client.configure_queue(&topic, change.into()).await.map(Settings::from) }))
}

#[pyfunction]
#[pyo3(signature = (client, topic, change = None, *, app = None, settings = None, cron = None, is_reserved = None))]
pub fn declare_queue(
    client: &Client,
    topic: String,
    change: Option<Settings>,
    app: Option<String>,
    settings: Option<String>,
    cron: Option<String>,
    is_reserved: Option<bool>,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let change = change.map(wire::QueueSettingsChange::from);
    let task =
        Some(wire::QueueTask { app, settings, cron, is_reserved }).filter(|task| *task != wire::QueueTask::default());
    Ok(Pending::new(async move { client.declare_queue(&topic, change, task).await.map(Topic::from) }))
}

#[pyfunction]
pub fn resolve_payload(client: &Client, event: &Event) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let event = event.inner().clone();
    Ok(Pending::new(async move { client.resolve_packed_payload(event).await.map(Event::from) }))
}

#[pyfunction]
pub fn pause_queue(client: &Client, topic: String, group: Option<String>, paused: bool) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        match paused {
            true => client.pause_queue(&topic, group.as_deref()).await,
            false => client.resume_queue(&topic, group.as_deref()).await,
        }
    }))
}

#[pyfunction]
pub fn dead_letters(client: &Client, topic: String, limit: Option<usize>, references: bool) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        let mut letters = client.dead_letters(&topic).await?.with_references_if_denied();
        let mut read = Vec::new();
        if references {
            letters = letters.with_payload_references();
        }
        while limit.is_none_or(|limit| read.len() < limit)
            && let Some(dead_letter) = letters.next().await?
        {
            read.push(Event::consumed(dead_letter, references));
        }
        Ok(read)
    }))
}

#[pyfunction]
pub fn handle_dead_letters(
    client: &Client,
    topic: String,
    letters: Vec<PyRef<'_, Event>>,
    retry: bool,
    refire: bool,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let letters: Vec<_> = letters.iter().map(|dead_letter| dead_letter.inner().clone()).collect();
    Ok(Pending::new(async move {
        match retry {
            true if refire => client.refire_dead_letters(&topic, &letters).await,
            true => client.retry_dead_letters(&topic, &letters).await,
            false => client.drop_dead_letters(&topic, &letters).await,
        }
    }))
}
