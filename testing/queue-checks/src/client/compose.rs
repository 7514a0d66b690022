//! What [`Kind::Composed`] adds to a queue: limits, a schedule, and the final read of its firings
//! and of the jobs' logs.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use arqon_proto::{
    DecodeError, SCHEDULE_TIME_HEADER,
    wire::{self, change_schedule::Change, frame::Body},
};
use arqon_sdk::Client;
use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{Kind, RETENTION_MS, RETRY_DELAY, Shared};
use crate::{Fact, check::FIRING_INTERVAL_MS, mix::Settings};

impl Shared {
    /// Whether the limits stay as they were set up, so that they can be checked. Otherwise they keep changing.
    pub(super) fn has_fixed_limits(&self) -> bool {
        self.setup.seed.is_multiple_of(2)
    }

    /// The settings that the queue starts with, if any.
    fn settings(&self) -> Option<Settings> {
        let usual = if self.has_fixed_limits() { Settings::ALL } else { Settings::default() };
        self.setup.mix.as_ref().map(|mix| mix.settings).or((self.setup.kind == Kind::Composed).then_some(usual))
    }

    /// The topic of the schedule. It has no workers.
    fn ticks(&self) -> String {
        format!("{}.ticks.jobs", self.setup.name)
    }
}

pub(super) async fn until_answered(connection: &Client, request: Body) -> Body {
    loop {
        match connection.request(request.clone(), Vec::new()).await {
            Ok((answer, _)) => return answer,
            Err(error) => tracing::debug!("a request of the composed workload failed: {error}"),
        }
        sleep(RETRY_DELAY).await;
    }
}

fn configure(shared: &Shared, settings: Settings) -> Body {
    let change = settings.change(shared.setup.partitions);
    Body::ConfigureQueue(wire::ConfigureQueue {
        answer_schema: String::new(),
        topic: shared.jobs.clone(),
        change: Some(change),
        task: None,
    })
}

pub(super) fn change_schedule(shared: &Shared, change: Change) -> Body {
    Body::ChangeSchedule(Box::new(wire::ChangeSchedule { name: shared.setup.name.clone(), change: Some(change) }))
}

/// Sets the queue's settings, retrying until that succeeds.
pub(super) async fn set_settings(shared: &Shared) {
    let Some(settings) = shared.settings() else { return };
    let Some(connection) = shared.connect() else { return };
    until_answered(&connection, configure(shared, settings)).await;
}

/// Resumes the schedule, retrying until that succeeds.
pub(super) async fn resume_schedule(shared: &Shared, connection: &Client) {
    until_answered(connection, change_schedule(shared, Change::Paused(false))).await;
}

/// Sets the schedule, retrying until that succeeds.
pub(super) async fn set_schedule(shared: &Shared) {
    let Some(connection) = shared.connect() else { return };
    let replication = shared.setup.replication;
    let config =
        wire::TopicConfig { name: shared.ticks(), replication, retention_ms: RETENTION_MS, ..Default::default() };
    until_answered(&connection, Body::CreateTopic(wire::CreateTopic { config: Some(config) })).await;
    let schedule = wire::Schedule {
        topic: shared.ticks(),
        cron: format!("*/{} * * * * *", FIRING_INTERVAL_MS / 1_000),
        overlap: wire::ScheduleOverlap::Allow.into(),
        catch_up: wire::ScheduleCatchUp::All.into(),
        ..Default::default()
    };
    until_answered(&connection, change_schedule(shared, Change::Set(schedule))).await;
}

/// Records fixed limits, or switches limits and fairness on and off, so that the queue changes how it grants jobs.
pub(super) async fn change_limits(shared: Arc<Shared>, mut random: StdRng) {
    let (Some(connection), client) = (shared.connect(), shared.new_client()) else { return };
    if shared.has_fixed_limits() {
        let Settings { concurrency, key_concurrency, .. } = shared.settings().unwrap_or_default();
        let limits = Fact::Limits { concurrency, key_concurrency };
        return (0..shared.setup.partitions).for_each(|partition| shared.note(client, partition, limits.clone()));
    }
    while !shared.stop_flag.is_set() {
        shared.pause(&mut random, 500..6_000).await;
        let limits = if random.random_bool(0.4) { Settings::ALL } else { Settings::default() };
        let request = configure(&shared, Settings { fair: random.random_bool(0.3), ..limits });
        // Either outcome is valid.
        let _ = connection.request(request, Vec::new()).await;
    }
}

/// Waits until the schedule has caught up with the present, records its firings, and deletes it.
pub(super) async fn read_firings(shared: &Shared) {
    let (Some(connection), client) = (shared.connect(), shared.new_client()) else { return };
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let deadline = Instant::now() + shared.setup.timeout;
    let mut times_ms = Vec::<u64>::new();
    let is_current = |times_ms: &[u64]| times_ms.last().is_some_and(|last| last + 2 * FIRING_INTERVAL_MS > now_ms);
    while !is_current(&times_ms) && Instant::now() < deadline {
        let offset = times_ms.len() as u64;
        let fetch = wire::Fetch { topic: shared.ticks(), offset, wait_ms: 500, ..Default::default() };
        let Ok(fetched) = connection.fetch_raw(fetch).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        for batch in &fetched.batches {
            // A firing that cannot be read shows as missed.
            let _ = arqon_proto::records::<DecodeError>(batch, |_, record| {
                times_ms.push(record.header(SCHEDULE_TIME_HEADER).and_then(|time| time.parse().ok()).unwrap_or(0));
                Ok(())
            });
        }
    }
    shared.note(client, 0, Fact::Firings { is_current: is_current(&times_ms), times_ms });
    let _ = connection.request(change_schedule(shared, Change::Delete(true)), Vec::new()).await;
}

/// Records the log of the job that was published at `first`.
pub(super) async fn read_log(shared: &Shared, connection: &Client, client: u64, (partition, first): (u32, u64)) {
    let mut request = wire::ReadJobLog { topic: shared.jobs.clone(), partition, offset: first, ..Default::default() };
    loop {
        let Body::JobLog(page) = until_answered(connection, Body::ReadJobLog(request.clone())).await else { return };
        // A duplicate submission shows the log of the first one.
        for report in page.reports.into_iter().filter(|report| report.first == first) {
            let fact = Fact::LogFound { offset: report.offset, attempt: report.delivery, text: report.log };
            shared.note(client, partition, fact);
        }
        if page.at_end {
            return;
        }
        request.cursor = page.cursor;
    }
}
