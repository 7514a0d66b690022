//! Dead-lettering. A job with no attempts left goes to `<topic>.dead` and gets a result that says so. Cancelled and
//! expired jobs, and those that may have fired, get only the result.
//!
//! Both records are written under a lease on the job, so the dead-letter and results topics reject duplicates. A new
//! leader that does not know its predecessor's progress can safely write them again. The job is settled only
//! afterwards.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use arqon_proto::{
    DEAD_REASON_HEADER, DEAD_SCHEMA, EventType, RESTORED_EXPIRED_MS, Record,
    wire::{self, JobEndKind, Outcome},
};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    state::REPLAY_GROUP,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ring::digest::{Context, SHA256};
use serde_json::value::RawValue;

use crate::{
    Replica,
    jobs::job_stamps::read_job_stamp,
    log::records::read_record,
    metrics::add,
    queue::{
        inspection::ends,
        leases::claims::{claims, write_leased},
        replays::samples,
    },
    replay::Replay,
};

/// Longest `job_id` that is repeated in a result, in bytes.
const JOB_ID_SIZE_MAX: usize = 1_024;
/// Maximum number of jobs written concurrently.
const CONCURRENT_COUNT: usize = 16;

/// A job that will not run again: it was cancelled, has expired or has no attempts left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndedJob {
    pub group: String,
    pub offset: u64,
    /// Number of deliveries.
    pub attempt: u32,
}

/// Whether a job's final records are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finalized {
    /// Its result says that it was cancelled.
    Cancelled,
    /// It has another result: from a worker that finished first, or with another end reason.
    Ended,
    Unwritten,
}

/// Writes the dead letters and results of the jobs, concurrently.
pub(crate) async fn write_all(replica: Arc<Replica>, jobs: Vec<EndedJob>) -> Vec<(EndedJob, Finalized)> {
    let one = |job: EndedJob| {
        let replica = replica.clone();
        async move {
            let result = DeadLetterWriter { replica: &replica }.write_job(&job).await;
            if let Err(cause) = &result {
                tracing::warn!(
                    partition = replica.name(),
                    group = job.group,
                    offset = job.offset,
                    error = cause.message,
                    "cannot write the dead letter or result of an ended job; will retry"
                );
            }
            (job, result.unwrap_or(Finalized::Unwritten))
        }
    };
    stream::iter(jobs).map(one).buffer_unordered(CONCURRENT_COUNT).collect().await
}

/// The payload of a result that the Spine writes. It repeats the job's own `job_id` exactly, if that is a short string
/// or number.
fn result_payload(job: &[u8], reason: &str) -> String {
    let members = serde_json::from_slice::<BTreeMap<String, &RawValue>>(job).unwrap_or_default();
    let is_short = |id: &&str| match serde_json::from_str::<String>(id) {
        Ok(text) => text.len() <= JOB_ID_SIZE_MAX,
        Err(_) => id.len() <= JOB_ID_SIZE_MAX && id.starts_with(|first: char| first == '-' || first.is_ascii_digit()),
    };
    let error = serde_json::Value::from(reason);
    match members.get("job_id").map(|id| id.get()).filter(is_short) {
        Some(id) => format!(r#"{{"error":{error},"job_id":{id}}}"#),
        None => format!(r#"{{"error":{error}}}"#),
    }
}

/// Writes the final records of a job that no worker completed.
struct DeadLetterWriter<'a> {
    replica: &'a Replica,
}

impl DeadLetterWriter<'_> {
    async fn write_job(&self, job: &EndedJob) -> Result<Finalized, Error> {
        let replay = self.replay_of(&job.group);
        if replay.is_none() && job.group.starts_with(REPLAY_GROUP) {
            // The replay has ended, so its results are no longer needed.
            return Ok(Finalized::Ended);
        }
        let in_memory = replay.as_ref().and_then(|replay| {
            samples::record(replay, job.offset)
                .or_else(|| self.replica.fed_jobs.record(replay.state.number, job.offset))
        });
        // The state forgets where a job came from once all groups have settled it, but a later group can still get it.
        let (mut record, stamp) = match in_memory {
            Some(record) => (record, wire::JobStamp::default()),
            None => (read_record(self.replica, job.offset).await?, read_job_stamp(self.replica, job.offset).await?),
        };
        let first = stamp.origin.map(|origin| origin.first);
        let is_restored = stamp.expires_ms == RESTORED_EXPIRED_MS && replay.is_none();
        let restored_reason =
            record.headers.extract_if(.., |(name, _)| is_restored && name == DEAD_REASON_HEADER).last();
        let end = self.end_of(job);
        let (outcome, reason) = match end {
            _ if let Some((_, reason)) = restored_reason => {
                self.write_dead_letter(job, first, &record, &reason).await?;
                (Outcome::DeadLettered, format!("DEAD_LETTERED: {reason}"))
            }
            Some(end) => match end.kind() {
                JobEndKind::Stranded => {
                    if ends::has_result(self.replica, job.offset).await? {
                        return Ok(Finalized::Ended);
                    }
                    self.write_dead_letter(job, first, &record, &end.reason).await?;
                    (Outcome::DeadLettered, format!("DEAD_LETTERED: {}", end.reason))
                }
                JobEndKind::Expired => (Outcome::Expired, format!("EXPIRED: {}", end.reason)),
                JobEndKind::EffectUnknown if end.reason.is_empty() => (Outcome::Failed, self.effect_unknown(job)),
                JobEndKind::EffectUnknown => (
                    Outcome::Failed,
                    format!("EFFECT_UNKNOWN: the job may have run, and must not run twice: {}", end.reason),
                ),
                _ if end.reason.is_empty() => (Outcome::Cancelled, "CANCELLED".to_owned()),
                _ => (Outcome::Cancelled, format!("CANCELLED: {}", end.reason)),
            },
            // Only the ack is missing. Retrying a dead letter would repeat finished work.
            None if replay.is_none() && self.has_workers_result(job).await? => return Ok(Finalized::Ended),
            None => {
                let reason = self.reason(job);
                if replay.is_none() {
                    self.write_dead_letter(job, first, &record, &reason).await?;
                }
                (Outcome::DeadLettered, format!("DEAD_LETTERED: {reason}"))
            }
        };
        let (results_topic, replay_id) = match &replay {
            Some(replay) => (&replay.spec().results, &*replay.id),
            None => (&self.replica.topic.results_topic, ""),
        };
        let is_cancelled = if results_topic.is_empty() {
            self.count_withdrawn(outcome);
            outcome == Outcome::Cancelled
        } else {
            self.write(job, first, (results_topic, replay_id), &self.result_record(job, &record, &reason), outcome)
                .await?
        };
        if outcome == Outcome::DeadLettered && replay.is_none() {
            add(&self.replica.metrics.dead_count, 1);
        }
        Ok(if is_cancelled { Finalized::Cancelled } else { Finalized::Ended })
    }

    async fn write_dead_letter(
        &self,
        job: &EndedJob,
        first: Option<u64>,
        record: &Record,
        reason: &str,
    ) -> Result<(), Error> {
        let dead_topic = format!("{}.dead", self.replica.topic.name);
        let dead_letter = self.dead_record(job, record, reason);
        self.write(job, first, (&dead_topic, ""), &dead_letter, Outcome::Unspecified).await?;
        Ok(())
    }

    async fn has_workers_result(&self, job: &EndedJob) -> Result<bool, Error> {
        if self.replica.topic.results_topic.is_empty() {
            return Ok(false);
        }
        let result = ends::result_of_group(self.replica, &job.group, job.offset).await?;
        Ok(result.is_some_and(|result| matches!(result.outcome(), Outcome::Succeeded | Outcome::Failed)))
    }

    /// The running replay that owns this queue group, if any.
    fn replay_of(&self, group: &str) -> Option<Replay> {
        if !group.starts_with(REPLAY_GROUP) {
            return None;
        }
        let replays = self.replica.replays.borrow().clone();
        let mut running = replays.running.iter().filter_map(|state| Replay::new(state, self.replica.partition.0));
        running.find(|replay| replay.group == group)
    }

    /// The recorded reason why the job was ended, if any.
    fn end_of(&self, job: &EndedJob) -> Option<wire::JobEnd> {
        let shared = self.replica.machine.lock();
        if job.group.is_empty() {
            return shared.state.jobs().withdrawn().get(&job.offset)?.end.clone();
        }
        shared.state.queue(&job.group)?.pending().get(&job.offset)?.end.as_deref().cloned()
    }

    /// A human-readable failure reason that covers all attempts still on record.
    fn reason(&self, job: &EndedJob) -> String {
        let shared = self.replica.machine.lock();
        let pending = shared.state.queue(&job.group).and_then(|queue| queue.pending().get(&job.offset));
        let Some(pending) = pending else { return format!("{} attempts without an ack", job.attempt) };
        let started = pending.started();
        let reasons = pending.history.reasons();
        let mut out = format!("{started} attempts without an ack");
        for (before, reason) in (0..reasons.len() as u32).rev().zip(reasons) {
            let _ = write!(out, "; attempt {}: {reason}", started.saturating_sub(before));
        }
        out
    }

    /// The error of a job that may have fired.
    fn effect_unknown(&self, job: &EndedJob) -> String {
        let shared = self.replica.machine.lock();
        let pending = shared.state.queue(&job.group).and_then(|queue| queue.pending().get(&job.offset));
        let reason = pending.and_then(|pending| pending.history.reasons().last());
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("EFFECT_UNKNOWN: the job may have fired and is not repeatable, so it does not run again{reason}")
    }

    /// The original job, with the reason added as a header if it fits.
    fn dead_record(&self, job: &EndedJob, record: &Record, reason: &str) -> Record {
        let plain = Record { id: self.derived_id(job, "dead"), ..record.clone() };
        let mut marked = plain.clone();
        marked.headers.push((DEAD_REASON_HEADER.to_owned(), reason.to_owned()));
        if marked.check().is_ok() { marked } else { plain }
    }

    fn result_record(&self, job: &EndedJob, record: &Record, reason: &str) -> Record {
        Record {
            id: self.derived_id(job, "result"),
            event_type: EventType::JobResult as u8,
            schema: DEAD_SCHEMA.to_owned(),
            key: record.key.clone(),
            headers: record.trace_headers(),
            extension: Bytes::new(),
            payload: result_payload(&record.payload, reason).into(),
        }
    }

    /// A UUIDv8 derived from the job, so that a retry produces the same event.
    fn derived_id(&self, job: &EndedJob, kind: &str) -> [u8; 16] {
        let mut hash = Context::new(&SHA256);
        for text in [&self.replica.topic.tenant, &self.replica.topic.name, &job.group, kind] {
            hash.update(&(text.len() as u64).to_le_bytes());
            hash.update(text.as_bytes());
        }
        hash.update(&self.replica.partition.0.to_le_bytes());
        hash.update(&job.offset.to_le_bytes());
        // Empty for topics that are identified by name only.
        hash.update(&self.replica.topic_id);
        let mut id = [0; 16];
        id.copy_from_slice(&hash.finish().as_ref()[..16]);
        uuid::Uuid::new_v8(id).into_bytes()
    }

    /// Writes the result or the dead letter of a job. Returns whether the stored record, which may be an earlier one,
    /// cancels it. `first` is the original offset of a job that was appended again.
    async fn write(
        &self,
        job: &EndedJob,
        first: Option<u64>,
        (topic, replay_id): (&str, &str),
        record: &Record,
        outcome: Outcome,
    ) -> Result<bool, Error> {
        let cancels = outcome == Outcome::Cancelled;
        let (floor, started, operator) = {
            let shared = self.replica.machine.lock();
            let queue = shared.state.queue(&job.group);
            let pending = queue.and_then(|queue| queue.pending().get(&job.offset));
            let started = pending.map(|pending| pending.started());
            let operator = pending.map(|pending| pending.operator.to_string()).unwrap_or_default();
            (queue.map_or(0, |queue| queue.floor()), started.unwrap_or(job.attempt), operator)
        };
        let mut claims = claims(self.replica, &job.group, floor, job.offset, started, topic.to_owned());
        if let Some(replay) = self.replay_of(&job.group) {
            claims.log_time_ms = claims.log_time_ms.max(replay.state.created_ms);
        }
        let claims =
            wire::LeaseClaims { first, operator, replay_id: replay_id.to_owned(), cancelled: cancels, ..claims };
        match write_leased(self.replica, &claims, self.replica.partition.0, record, outcome).await {
            // An earlier attempt, or for a result the worker itself, wrote it first.
            Err(Error { kind: ErrorKind::Duplicate(known), .. }) => Ok(known.iter().any(|known| known.cancelled)),
            Err(cause) => Err(cause),
            Ok(_) => {
                self.count_withdrawn(outcome);
                Ok(cancels)
            }
        }
    }

    /// Counts a job that ended with `outcome` if it was cancelled or has expired.
    fn count_withdrawn(&self, outcome: Outcome) {
        match outcome {
            Outcome::Cancelled => add(&self.replica.metrics.cancelled_count, 1),
            Outcome::Expired => add(&self.replica.metrics.ttl_expired_count, 1),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_repeats_the_job_id_exactly() {
        for id in ["123456789012345678901234567890", "10.0", "-7", r#""order-17""#] {
            let payload = result_payload(format!(r#"{{"a": 1, "job_id": {id}}}"#).as_bytes(), "EXPIRED");
            assert_eq!(payload, format!(r#"{{"error":"EXPIRED","job_id":{id}}}"#));
        }
        let long = format!(r#"{{"job_id":"{}"}}"#, "x".repeat(JOB_ID_SIZE_MAX + 1));
        for job in ["no json", r#"{"job_id":[1]}"#, r#"{"job_id":null}"#, &long] {
            assert_eq!(result_payload(job.as_bytes(), "a \"b\""), r#"{"error":"a \"b\""}"#);
        }
    }
}
