//! The final read: waits until every job has finished, then records all jobs and results.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arqon_proto::{Batch, DecodeError, decode_stamps, wire};
use arqon_sdk::{Client, Error};
use tokio::time::{Instant, sleep, timeout_at};

use super::{GROUP, Shared, gateway::SECOND_GROUP, submit::cancel_one, work::MISSING_LABEL};
use crate::{Fact, Outcome, ProgressDeadline, payload};

const FETCH_SIZE: u32 = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Extra time for the final read after the progress deadline has expired.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Jobs that are due further ahead than this are cancelled instead of awaited.
const FAR_MS: u64 = 60_000;

/// A job or result record.
struct StoredRecord {
    offset: u64,
    job: Option<u64>,
    end: Outcome,
    is_of_restore: bool,
    /// The record that caused it.
    cause: wire::Cause,
    stamp: wire::JobStamp,
}

/// Incrementally reads one partition up to its current end.
struct Reader {
    topic: String,
    partition: u32,
    next: u64,
    found: Vec<StoredRecord>,
}

impl Reader {
    fn new(topic: &str, partition: u32) -> Self {
        Self { topic: topic.to_owned(), partition, next: 0, found: Vec::new() }
    }

    async fn read(&mut self, connection: &Client) -> Result<(), Error> {
        loop {
            let fetch = wire::Fetch {
                topic: self.topic.clone(),
                partition: self.partition,
                offset: self.next,
                bytes_max: FETCH_SIZE,
                linearizable: true,
                ..Default::default()
            };
            let fetched = connection.fetch_raw(fetch).await?;
            for batch in &fetched.batches {
                if let Err(source) = self.take(batch) {
                    return Err(Error::BadData { server: format!("{}/{}", self.topic, self.partition), source });
                }
            }
            if self.next >= fetched.committed {
                return Ok(());
            }
        }
    }

    fn take(&mut self, batch: &Batch) -> Result<(), DecodeError> {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?;
        let base = batch.header.base_offset.0;
        let next = self.next;
        arqon_proto::records::<DecodeError>(batch, |index, record| {
            // The first batch may start before the requested offset.
            if base + u64::from(index) < next {
                return Ok(());
            }
            let stamp = stamps.as_ref().and_then(|stamps| stamps.at(u64::from(index)));
            self.found.push(StoredRecord {
                offset: base + u64::from(index),
                job: payload::job_of(record.payload),
                end: payload::outcome_of(record.payload),
                is_of_restore: payload::is_of_restore(record.payload),
                cause: stamp.map(|stamp| stamp.cause()).unwrap_or_default(),
                stamp: stamp.and_then(|stamp| stamp.job.cloned()).unwrap_or_default(),
            });
            Ok(())
        })?;
        self.next = batch.header.next_offset().0;
        Ok(())
    }
}

/// Waits until every job has a result, then records all jobs and results.
pub(super) async fn close(shared: &Arc<Shared>) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    let mut deadline = ProgressDeadline::new(shared.setup.timeout);
    let mut topics = vec![shared.jobs.clone(), shared.results.clone()];
    topics.extend(shared.has_replays.load(Relaxed).then(|| format!("{}.replays.results", shared.setup.name)));
    let mut all: Vec<Vec<Reader>> = (0..shared.setup.partitions)
        .map(|partition| topics.iter().map(|topic| Reader::new(topic, partition)).collect())
        .collect();
    let mut cancelled = BTreeSet::new();
    loop {
        let mut is_read = true;
        let mut is_over = true;
        for readers in &mut all {
            for reader in readers.iter_mut() {
                let read = timeout_at(deadline.at() + READ_TIMEOUT, reader.read(&connection)).await;
                if let Ok(Err(error)) = &read {
                    tracing::debug!("cannot read {}/{}: {error}", reader.topic, reader.partition);
                }
                is_read &= matches!(read, Ok(Ok(())));
            }
            let partition = readers[0].partition;
            let mut waiting = waiting(&readers[0].found, &readers[1].found);
            waiting.retain(|offset| !shared.is_acked_without_result(partition, &readers[0].found, *offset));
            for offset in waiting {
                is_over = false;
                if is_far(&readers[0].found, offset) && cancelled.insert((partition, offset)) {
                    // Retry the cancellation in the next pass.
                    if !cancel_one(shared, &connection, client, partition, offset).await {
                        cancelled.remove(&(partition, offset));
                    }
                }
            }
        }
        let answered =
            |readers: &Vec<Reader>| readers[1].found.iter().map(job_offset).collect::<BTreeSet<_>>().len() as u64;
        deadline.observe(all.iter().map(answered).sum());
        if is_read && (is_over || deadline.is_expired()) {
            break;
        }
        if Instant::now() >= deadline.at() + READ_TIMEOUT {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    for readers in &all {
        record_all(shared, client, readers);
        let reading = super::steps::read_all(shared, &connection, client, readers[0].partition);
        if shared.setup.has_steps() && tokio::time::timeout(shared.setup.timeout, reading).await.is_err() {
            return;
        }
        let logged = readers[0].found.iter().filter(|_| shared.setup.kind == super::Kind::Composed);
        for job in logged.filter(|found| found.stamp.origin.is_none()) {
            let reading = super::compose::read_log(shared, &connection, client, (readers[0].partition, job.offset));
            if tokio::time::timeout(shared.setup.timeout, reading).await.is_err() {
                return;
            }
        }
    }
    for partition in 0..shared.setup.partitions {
        shared.note(client, partition, Fact::Closed);
    }
}

impl Shared {
    /// Whether a worker may have acknowledged the job without a result, at any of its offsets.
    fn is_acked_without_result(&self, partition: u32, jobs: &[StoredRecord], first: u64) -> bool {
        let acked_without_result = self.acked_without_result.lock();
        jobs.iter().any(|found| {
            original_offset(found) == first && acked_without_result.contains(&(partition, found.offset, found.job))
        })
    }
}

fn original_offset(found: &StoredRecord) -> u64 {
    found.stamp.origin.as_ref().map_or(found.offset, |origin| origin.first)
}

/// Returns the original offsets of the jobs that have no result yet.
fn waiting(jobs: &[StoredRecord], results: &[StoredRecord]) -> Vec<u64> {
    let answered: BTreeSet<u64> = results.iter().map(job_offset).collect();
    let mut ids = BTreeSet::new();
    let mut out = Vec::new();
    for found in jobs.iter().filter(|found| found.stamp.origin.is_none()) {
        let is_first = found.stamp.id.is_empty() || ids.insert(&found.stamp.id);
        if is_first && !answered.contains(&found.offset) {
            out.push(found.offset);
        }
    }
    out
}

/// Returns the original offset of the job that this result belongs to.
fn job_offset(found: &StoredRecord) -> u64 {
    found.cause.first_offset.unwrap_or(found.cause.offset)
}

/// Whether the job is due, or expires for lack of a worker, too far in the future to wait for.
fn is_far(jobs: &[StoredRecord], first: u64) -> bool {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let is_far = |StoredRecord { stamp, .. }: &StoredRecord| {
        // A join must become due by itself.
        (stamp.due_ms > now_ms + FAR_MS && !stamp.join)
            || (stamp.needs == MISSING_LABEL && stamp.expires_ms > now_ms + FAR_MS)
    };
    jobs.iter().rfind(|found| original_offset(found) == first).is_some_and(is_far)
}

fn record_all(shared: &Shared, client: u64, readers: &[Reader]) {
    let partition = readers[0].partition;
    for found in &readers[0].found {
        let letter = (!found.cause.topic.is_empty()).then_some(found.cause.offset);
        let fact = Fact::Stands { offset: found.offset, job: found.job, first: original_offset(found), letter };
        shared.note(client, partition, fact);
    }
    for (index, reader) in readers.iter().enumerate().skip(1) {
        let own: BTreeSet<u64> =
            reader.found.iter().filter(|found| found.cause.group == GROUP).map(job_offset).collect();
        // Each group may write a result, and a restore may write one for both. The second group's counts only if there is no
        // other, because the first group passes over a job that the second has fired.
        let is_by_second = |found: &StoredRecord| found.cause.group == SECOND_GROUP && !found.is_of_restore;
        let others: BTreeSet<u64> = reader.found.iter().filter(|found| !is_by_second(found)).map(job_offset).collect();
        let is_for_second_group = |found: &StoredRecord| {
            let is_restored = shared.setup.has_second_group() && found.is_of_restore && found.cause.group != GROUP;
            (is_restored && own.contains(&job_offset(found)))
                || (is_by_second(found) && others.contains(&job_offset(found)))
        };
        for found in reader.found.iter().filter(|found| !is_for_second_group(found)) {
            let fact = Fact::Result {
                first: job_offset(found),
                job: found.job,
                end: found.end,
                replay: found.cause.replay_id.clone(),
                topic_is_live: index == 1,
            };
            shared.note(client, partition, fact);
        }
    }
}
