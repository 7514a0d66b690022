//! Fires the schedules of a jobs topic, on the leader of its first partition.
//!
//! The job's stamp names the firing, and the partition accepts each firing once (`spine/state/src/firings.rs`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{
    BatchBuilder, Compression, EventType, NEEDS_HEADER, Record, SCHEDULE_HEADER, SCHEDULE_TIME_HEADER, labels_in,
    limits,
    wire::{self, Schedule, ScheduleCatchUp, ScheduleFiring, ScheduleOverlap},
};
use arqon_spine_core::{
    cron::Cron,
    error::{Error, ErrorKind, bad_batch},
    state::truncated,
};
use futures_util::{StreamExt, stream};
use ring::digest::{SHA256, digest};
use tokio::time::{sleep, timeout};

use crate::{
    Follower, JobsPartition, Replica, Trail,
    jobs::job_stamps::Submitter,
    log::Writer,
    queue::{handle::QueueHandle, inspection::ends},
    term::Leading,
};

/// Without catch-up, a firing that is later than this is dropped.
const LATE_MS_MAX: u64 = 60_000;
/// How often to look for clock jumps.
const CHECK_INTERVAL_MS: u64 = 1_000;
/// The pause after a failed write, and between looks at a job that a firing waits for.
const RETRY_DELAY_MS: u64 = 100;
const CONCURRENT_COUNT: usize = 32;
/// The last firing of a deleted schedule is kept this long, in case a later leader has not learnt of the deletion.
const FORGET_AFTER_MS: u64 = 7 * 24 * 3_600_000;
const REASON_SIZE_MAX: usize = 256;
/// How long one look follows the last job's pipeline. The other schedules wait meanwhile.
const FOLLOW_TIME: Duration = Duration::from_millis(200);

/// What a schedule does next.
enum Plan {
    /// Nothing until this time.
    Wait(u64),
    Fire(u64),
    Skip(u64),
    /// Its last firing was under a fast clock, so it continues from this time.
    Rewind(u64),
}

/// Fires schedules during one term.
pub(crate) struct ScheduleRunner {
    pub replica: Arc<Replica>,
    pub leading: Leading,
    pub writer: Writer,
    pub queue: QueueHandle,
    /// For each schedule, the last run that has handed over, and how far its pipeline has been followed.
    pub trails: Mutex<BTreeMap<String, (u64, Trail)>>,
}

impl ScheduleRunner {
    /// Runs for as long as this replica leads.
    pub(crate) async fn run(self) {
        let mut changes = self.replica.schedules.subscribe();
        loop {
            let schedules = changes.borrow_and_update().clone();
            self.forget_deleted(&schedules).await;
            self.trails.lock().retain(|name, _| schedules.iter().any(|schedule| schedule.name == *name));
            let active: Vec<_> = schedules.iter().filter(|schedule| !schedule.paused).filter_map(parse).collect();
            while !active.is_empty() && changes.has_changed().is_ok_and(|has_changed| !has_changed) {
                let pause = self.fire_due(&active).await;
                let _ = timeout(pause, changes.clone().changed()).await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Makes one firing of each schedule that is due. Returns how long nothing more is to do.
    async fn fire_due(&self, schedules: &[(&Schedule, Cron)]) -> Duration {
        // Use the lower bound, so that nothing fires early whichever clock is right.
        let (now_ms, _) = self.replica.services.times_ms();
        let steps: Vec<_> = schedules.iter().map(|(schedule, cron)| self.step(schedule, cron, now_ms)).collect();
        let next_ms: Vec<u64> = stream::iter(steps).buffer_unordered(CONCURRENT_COUNT).collect().await;
        let pause_ms = next_ms.into_iter().min().unwrap_or(0).saturating_sub(self.replica.services.times_ms().0);
        Duration::from_millis(pause_ms.min(CHECK_INTERVAL_MS))
    }

    /// Returns when to look at the schedule again.
    async fn step(&self, schedule: &Schedule, cron: &Cron, now_ms: u64) -> u64 {
        let firing = |time_ms| ScheduleFiring { schedule: schedule.name.clone(), time_ms };
        let outcome = match self.plan(schedule, cron, now_ms).await {
            Plan::Wait(until_ms) => return until_ms,
            Plan::Skip(time_ms) => self.skip(firing(time_ms), "the previous job had not ended").await,
            Plan::Rewind(time_ms) => {
                self.propose(wire::JobsCommand { rewound_firings: vec![firing(time_ms)], ..Default::default() }).await
            }
            Plan::Fire(time_ms) => match self.submit(schedule, firing(time_ms)).await {
                Err(cause) if matches!(cause.kind, ErrorKind::Blocked(_) | ErrorKind::Invalid) => {
                    self.skip(firing(time_ms), truncated(&cause.message, REASON_SIZE_MAX)).await
                }
                outcome => outcome,
            },
        };
        let Err(cause) = outcome else { return now_ms };
        tracing::debug!(schedule = schedule.name, error = cause.message, "cannot fire a schedule; will retry");
        // A repeated firing would be ignored, but its record would still be visible to consumers.
        while cause.kind == ErrorKind::UnknownOutcome && self.leading.barrier().await.is_err() {
            sleep(Duration::from_millis(RETRY_DELAY_MS)).await;
        }
        now_ms + RETRY_DELAY_MS.max(cause.retry_after_ms.into())
    }

    async fn plan(&self, schedule: &Schedule, cron: &Cron, now_ms: u64) -> Plan {
        let last =
            self.replica.machine.lock().state.jobs().firings().get(&schedule.name).map(|last| (last.time_ms, last.job));
        let (last_ms, last_job) = last.unwrap_or_default();
        if last_ms > now_ms && self.has_fired_ahead(cron, last_ms) {
            return Plan::Rewind(now_ms);
        }
        let (after_ms, count) = catch_up(schedule, last_ms, now_ms);
        let next_ms = cron.after(after_ms).next().unwrap_or(u64::MAX);
        if next_ms > now_ms {
            return Plan::Wait(next_ms);
        }
        let time_ms = || cron.oldest_of_last(count, after_ms, now_ms).unwrap_or(next_ms);
        let is_running = match last_job.filter(|_| schedule.overlap() != ScheduleOverlap::Allow) {
            Some(job) => self.is_blocked_by(schedule, job).await,
            None => Some(false),
        };
        let Some(is_running) = is_running else { return Plan::Wait(now_ms + RETRY_DELAY_MS) };
        match schedule.overlap() {
            ScheduleOverlap::Wait if is_running => Plan::Wait(now_ms + RETRY_DELAY_MS),
            ScheduleOverlap::Skip if is_running => Plan::Skip(time_ms()),
            _ => Plan::Fire(time_ms()),
        }
    }

    /// Whether waiting for the time of the last firing would miss a firing. If only the next one has run early, it must
    /// not run again.
    fn has_fired_ahead(&self, cron: &Cron, last_ms: u64) -> bool {
        let services = &self.replica.services;
        let (_, now_ms) = services.times_ms();
        last_ms.saturating_sub(now_ms) > limits::CLOCK_SKEW_MS_MAX
            && cron.after(now_ms).next().is_some_and(|next_ms| next_ms < last_ms)
            && services.is_clock_trusted()
            && !services.is_time_in_doubt()
    }

    /// Whether the schedule's last job or its pipeline is open, if that is known yet. A job that waits for labels which
    /// the schedule no longer needs is expired.
    async fn is_blocked_by(&self, schedule: &Schedule, job: u64) -> Option<bool> {
        if ends::open_jobs(&self.replica, [job].into()).await.is_empty() {
            return Box::pin(self.has_open_step(schedule, job)).await;
        }
        let (run, needs) = {
            let state = &self.replica.machine.lock().state;
            let run = state.jobs().latest_run(job);
            (run, state.jobs().lanes().needs_of(run))
        };
        let headers = schedule.headers.iter().filter(|header| header.name == NEEDS_HEADER);
        let current: Vec<_> = headers.flat_map(|header| labels_in(&header.value)).collect();
        let reason = format!("its schedule no longer needs {needs}");
        let end = wire::JobEnd { kind: wire::JobEndKind::Expired.into(), reason };
        Some(labels_in(&needs).all(|need| current.contains(&need)) || self.queue.end_job(run, end).await.is_err())
    }

    /// Whether a job that has ended has handed over to a step that has not.
    async fn has_open_step(&self, schedule: &Schedule, job: u64) -> Option<bool> {
        let replica = &self.replica;
        let follower = Follower::new(&*replica.services, &replica.topic.tenant);
        let at =
            JobsPartition { topic: replica.topic.name.clone(), partition: replica.partition.0, ..Default::default() };
        if job >= follower.handover_end(&at).await? {
            return Some(false);
        }
        let run = replica.machine.lock().state.jobs().latest_run(job);
        let known = self.trails.lock().remove(&schedule.name).filter(|(known, _)| *known == run);
        let mut trail = known.map_or_else(|| Trail::new(&at.topic, at.partition, run), |(_, trail)| trail);
        follower.advance(vec![&mut trail], FOLLOW_TIME).await;
        let state = trail.state();
        self.trails.lock().insert(schedule.name.clone(), (run, trail));
        state.map(|state| state == wire::PipelineState::Open)
    }

    async fn submit(&self, schedule: &Schedule, firing: ScheduleFiring) -> Result<(), Error> {
        let mut builder = BatchBuilder::new();
        let record = Record { id: self.event_id(&firing), ..job_of(schedule, firing.time_ms) };
        builder.push(&record).map_err(|cause| bad_batch(&cause))?;
        let request = wire::Produce::default();
        let batch = builder.build(Compression::None, None);
        let quotas = self.replica.services.quotas(&self.replica.topic.tenant);
        let header = batch.header.clone();
        let write = async { self.writer.submit(Submitter::Schedule(firing), request, batch, None)?.outcome().await };
        quotas.write_outputs(header, write, |_| true).await.map(drop)
    }

    /// A UUIDv8 derived from the firing, so that a retry produces the same event.
    fn event_id(&self, firing: &ScheduleFiring) -> [u8; 16] {
        let parts = [&firing.time_ms.to_le_bytes()[..], &self.replica.topic_id, firing.schedule.as_bytes()];
        let hash = digest(&SHA256, &parts.concat());
        uuid::Uuid::new_v8(hash.as_ref().first_chunk().copied().unwrap_or_default()).into_bytes()
    }

    async fn skip(&self, firing: ScheduleFiring, reason: &str) -> Result<(), Error> {
        let skipped_firings = vec![wire::ScheduleSkip { firing: Some(firing), reason: reason.to_owned() }];
        self.propose(wire::JobsCommand { skipped_firings, ..Default::default() }).await
    }

    async fn forget_deleted(&self, schedules: &[Schedule]) {
        let now_ms = self.replica.services.held_time_ms();
        let states = self.replica.machine.lock().state.jobs().firings().encode();
        let is_deleted = |name: &String| schedules.binary_search_by(|schedule| schedule.name.cmp(name)).is_err();
        let old = states.into_iter().filter(|state| state.time_ms + FORGET_AFTER_MS < now_ms);
        let forgotten_schedules: Vec<_> = old.map(|state| state.schedule).filter(is_deleted).collect();
        if !forgotten_schedules.is_empty() {
            // After a failure, the next change or leader tries again.
            let _ = self.propose(wire::JobsCommand { forgotten_schedules, ..Default::default() }).await;
        }
    }

    async fn propose(&self, jobs: wire::JobsCommand) -> Result<(), Error> {
        let proposed = self.leading.propose(wire::ControlRecord { jobs: Some(jobs), ..Default::default() }).await;
        proposed.map(drop).map_err(|cause| self.replica.propose_error(&cause, true))
    }
}

/// The time after which firings are still to be made, and how many of the latest are.
fn catch_up(schedule: &Schedule, last_ms: u64, now_ms: u64) -> (u64, usize) {
    // If it was set or resumed under a fast clock, it is unknown since when it has missed firings.
    let is_from_future = schedule.since_ms.saturating_sub(now_ms) > LATE_MS_MAX;
    let last_ms =
        last_ms.max(if is_from_future { now_ms.saturating_sub(limits::CLOCK_SKEW_MS_MAX) } else { schedule.since_ms });
    match schedule.catch_up() {
        ScheduleCatchUp::Latest => (last_ms, 1),
        ScheduleCatchUp::All => (last_ms, limits::CATCH_UP_COUNT_MAX),
        ScheduleCatchUp::None => (last_ms.max(now_ms.saturating_sub(LATE_MS_MAX)), 1),
    }
}

/// How long the next firing has been due. A schedule that this version cannot parse is overdue since its last firing.
pub(crate) fn overdue_ms(schedule: &Schedule, last_ms: u64, now_ms: u64) -> u64 {
    let due_ms = match Cron::parse(&schedule.cron, &schedule.zone) {
        _ if schedule.paused => None,
        Ok(cron) => cron.after(catch_up(schedule, last_ms, now_ms).0).next(),
        Err(_) => Some(last_ms.max(schedule.since_ms)),
    };
    due_ms.map_or(0, |due_ms| now_ms.saturating_sub(due_ms))
}

/// The schedule with its parsed expression. It was valid for the node that accepted it, which may be a newer version.
fn parse(schedule: &Schedule) -> Option<(&Schedule, Cron)> {
    let warn =
        |cause: &Error| tracing::warn!(schedule = schedule.name, error = cause.message, "a schedule cannot fire");
    Some((schedule, Cron::parse(&schedule.cron, &schedule.zone).inspect_err(warn).ok()?))
}

/// The job that a schedule submits for the firing at `time_ms`, without its event id.
pub fn job_of(schedule: &Schedule, time_ms: u64) -> Record {
    let own = [(SCHEDULE_HEADER, schedule.name.clone()), (SCHEDULE_TIME_HEADER, time_ms.to_string())];
    let given = schedule.headers.iter().map(|header| (header.name.clone(), header.value.clone()));
    Record {
        event_type: EventType::Job as u8,
        schema: schedule.schema.clone(),
        headers: given.chain(own.map(|(name, value)| (name.to_owned(), value))).collect(),
        payload: schedule.payload.clone(),
        ..Default::default()
    }
}
