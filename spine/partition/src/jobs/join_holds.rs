//! Keeps the jobs and results of a join from strict retention until its follow-up is settled (ADR 47).
//!
//! The leader of each jobs partition lists its follow-ups. A leader with something to expire asks them all, and measures
//! age from the oldest join's submission, or else from the time at which it asked. A stale answer only keeps more.
//! The same poll asks `pipeline_holds.rs`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{
    AFTER_HEADER, AFTER_TIMEOUT_HEADER, Batch, DecodeError, TopicClass, decode_stamps, limits, records, wire,
};
use arqon_spine_core::error::{Error, ErrorKind};
use tokio::{task::yield_now, time::sleep};

use super::pipeline_holds::PipelineHolds;
use crate::log::records::read_batch_containing;
use crate::{
    Replica,
    idle::{Idle, NEVER, NOW},
};

const LIST_INTERVAL: Duration = Duration::from_secs(2);
/// The shortest time between two polls. Each queries every jobs partition of the tenant.
const POLL_INTERVAL_MS: u64 = 10_000;
/// A held handover keeps the jobs that were submitted up to this long before it, or one retention period if that is less.
const JOB_MARGIN_MS_MAX: u64 = 3_600_000;

/// The follow-ups in one partition, and the hold that those in any partition have on it.
pub(crate) struct JoinHolds {
    replica: Arc<Replica>,
    pipelines: Arc<PipelineHolds>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The joined topic and the submission time of each follow-up here, by original offset.
    follow_ups: BTreeMap<u64, (String, u64)>,
    /// `follow_ups` is complete up to this offset and this time.
    listed_end: u64,
    listed_ms: u64,
    polled_ms: u64,
    /// No join that needs this partition was submitted before this time.
    since_ms: u64,
    /// What the last poll found to hold this partition.
    name: Option<(&'static str, String)>,
}

impl JoinHolds {
    pub(crate) fn new(replica: Arc<Replica>, pipelines: Arc<PipelineHolds>) -> Self {
        Self { replica, pipelines, known: Mutex::default() }
    }

    /// Keeps the list of follow-ups current while this replica leads.
    pub(crate) async fn run(&self) {
        if self.replica.class != TopicClass::Jobs {
            return;
        }
        let mut idle = Idle::new(&self.replica);
        loop {
            idle.begin_round();
            Box::pin(self.list()).await;
            sleep(LIST_INTERVAL).await;
            idle.wait(if self.next_unlisted().is_some() { NOW } else { NEVER }).await;
        }
    }

    /// Reads new follow-ups and drops settled ones. A batch that cannot be read is tried again in the next round.
    pub(crate) async fn list(&self) {
        let now_ms = self.replica.services.held_time_ms();
        while let Some(offset) = self.next_unlisted() {
            let Ok(batch) = read_batch_containing(&self.replica, offset).await else { return };
            if self.add(&batch).is_err() {
                return;
            }
            yield_now().await;
        }
        let mut known = self.known.lock();
        let state = &self.replica.machine.lock().state;
        known.follow_ups.retain(|first, _| !state.is_settled(*first));
        known.listed_ms = now_ms;
    }

    fn next_unlisted(&self) -> Option<u64> {
        let from = self.known.lock().listed_end;
        self.replica.machine.lock().state.jobs().next_possible_follow_up(from)
    }

    fn add(&self, batch: &Batch) -> Result<(), DecodeError> {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).ok().flatten().unwrap_or_default();
        let mut known = self.known.lock();
        records(batch, |index, record| {
            let header = |wanted: &str| record.headers().filter(|(name, _)| *name == wanted).last().map(|it| it.1);
            if let Some(topic) = header(AFTER_HEADER)
                && let Some(job) = stamps.at(u64::from(index)).and_then(|stamp| stamp.job.cloned())
            {
                // A re-appended follow-up has a new time, but keeps the end of its timeout.
                let own = (batch.header.base_offset.0 + u64::from(index), job.due_ms);
                let (first, due_ms) = job.origin.map_or(own, |origin| (origin.first, origin.due_ms));
                let timeout_ms = header(AFTER_TIMEOUT_HEADER).and_then(|ms| ms.parse::<u64>().ok());
                let submitted_ms = due_ms.saturating_sub(timeout_ms.unwrap_or(limits::JOB_DELAY_MS_MAX));
                known.follow_ups.insert(first, (topic.to_owned(), submitted_ms));
            }
            Ok::<_, DecodeError>(())
        })?;
        known.listed_end = batch.header.next_offset().0;
        Ok(())
    }

    /// No unsettled follow-up here that joins one of `topics` was submitted before this time. `None` if there is none.
    pub(crate) fn oldest_ms(&self, topics: &[String]) -> Option<u64> {
        let is_incomplete = self.next_unlisted().is_some();
        let known = self.known.lock();
        let joined = known.follow_ups.values().filter(|(topic, _)| topics.contains(topic));
        joined.map(|(_, time_ms)| *time_ms).chain(is_incomplete.then_some(known.listed_ms)).min()
    }

    /// Jobs are held as well as results, because they link a failed run to its retry.
    fn applies(&self) -> bool {
        let replica = &self.replica;
        let settings = self.replica.settings();
        let end = replica.group.readable().borrow().next_offset;
        matches!(replica.class, TopicClass::Jobs | TopicClass::Results)
            && settings.strict_retention
            && settings.retention_ms > 0
            && replica.log_start() < end
    }

    /// Asks for the joins that need this partition, if some of its records may have expired.
    pub(crate) async fn poll(&self) {
        let replica = &self.replica;
        let now_ms = self.replica.services.held_time_ms();
        let cutoff_ms = now_ms.saturating_sub(replica.settings().retention_ms);
        let log_start = replica.log_start();
        if !self.applies() || !replica.may_expire() || self.known.lock().polled_ms.abs_diff(now_ms) < POLL_INTERVAL_MS {
            return;
        }
        if !replica.is_remote(log_start)
            && !replica.has_future_timestamps()
            && replica.offset_at_time(cutoff_ms).await.is_ok_and(|kept| kept <= log_start)
        {
            self.known.lock().name = None;
            return;
        }
        let oldest = self.oldest_hold(now_ms).await;
        let mut known = self.known.lock();
        known.polled_ms = now_ms;
        match oldest {
            Ok(oldest) => {
                known.since_ms = oldest.as_ref().map_or(now_ms, |(time_ms, ..)| now_ms.min(*time_ms));
                known.name = oldest.map(|(_, kind, name)| (kind, name));
            }
            Err(cause) => known.name = Some(("join", format!("unknown ({})", cause.message))),
        }
    }

    /// The time from which the oldest hold has age measured, its kind and its name.
    async fn oldest_hold(&self, now_ms: u64) -> Result<Option<(u64, &'static str, String)>, Error> {
        let replica = &self.replica;
        let join = replica.services.oldest_join(replica.topic.clone()).await?;
        let join = join.map(|(time_ms, topic)| (time_ms, "join", topic));
        let age_ms = replica.settings().retention_ms;
        let is_jobs = replica.class == TopicClass::Jobs;
        let margin_ms = limits::CLOCK_SKEW_MS_MAX.max(if is_jobs { age_ms.min(JOB_MARGIN_MS_MAX) } else { 0 });
        let hold_until_ms =
            if replica.has_future_timestamps() { u64::MAX } else { now_ms.saturating_sub(age_ms) + margin_ms };
        let held_ms = if is_jobs {
            let request = wire::FindResultsRequest { hold_until_ms, ..Default::default() };
            match replica.services.find_results(replica.topic.clone(), replica.partition.0, request).await {
                Err(cause) if cause.kind == ErrorKind::NotFound => None,
                found => found?.held_ms,
            }
        } else {
            self.pipelines.held_ms(hold_until_ms).await?
        };
        let since_ms = held_ms.map(|time_ms| time_ms.saturating_add(age_ms).saturating_sub(margin_ms));
        Ok(join.into_iter().chain(since_ms.map(|since_ms| (since_ms, "pipeline", String::new()))).min())
    }

    /// The time from which age is measured, if joins can hold this partition. It is 0 while unknown.
    pub(crate) fn since_ms(&self) -> Option<u64> {
        self.applies().then(|| self.known.lock().since_ms)
    }

    /// The kind of the oldest hold on this partition. For a join, also its follow-up's topic, or why that is unknown.
    pub(crate) fn name(&self) -> Option<(&'static str, String)> {
        if self.applies() { self.known.lock().name.clone() } else { None }
    }
}
