//! Retrying and dropping dead letters. A dead letter is *open* until it is retried or dropped, then *handled*.
//!
//! A retry creates a new job in the original job's partition, with the dead letter as its source. The queue accepts
//! one job per dead letter, just as a results topic accepts one result per job, so retries are idempotent.

use std::sync::Arc;

use arqon_proto::{
    DEAD_REASON_HEADER, IN_ORDER_HEADER, Record, TopicClass, decode_stamps, is_kept_by_retries,
    limits::DEAD_LETTER_COUNT_MAX,
    retry_headers,
    wire::{self, DeadLetters, HandleDeadLettersResponse, LeaseClaims, OffsetRange},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::{push_range, ranges_of},
};
use futures_util::future::join_all;
use ring::digest::{Context, SHA256};
use roaring::RoaringTreemap;
use tokio::sync::Mutex;

use crate::{
    Replica,
    log::{
        SubmitQueue,
        records::{read_batch_containing, read_record},
    },
    queue::leases::claims::{claims, write_leased},
};

/// Maximum number of concurrent job writes.
const CONCURRENT_COUNT: usize = 16;

/// The outcome of retrying some dead letters.
#[derive(Default)]
struct Retried {
    /// The dead letters that are no longer open.
    closed: Vec<u64>,
    /// The offsets of the new jobs.
    jobs: Vec<u64>,
    /// How many of the closed ones had another retry already.
    replaced_count: usize,
    refusals: Vec<Error>,
}

/// The offsets of the open dead letters in a partition of a dead-letter topic. Takes the state lock.
pub(crate) fn open_dead_letters(replica: &Replica) -> RoaringTreemap {
    let start = replica.log_start().0;
    let end = replica.group.readable().borrow().next_offset.0;
    let mut open = RoaringTreemap::new();
    open.insert_range(start..end.max(start));
    open -= replica.machine.lock().state.jobs().handled_dead_letters();
    open
}

/// The operations on a partition of a dead-letter topic.
pub(crate) struct DeadLetterAdmin {
    replica: Arc<Replica>,
    submissions: SubmitQueue,
    /// Serializes retrying, dropping and moving dead letters, so that each is handled by only one request.
    handling: Arc<Mutex<()>>,
}

impl DeadLetterAdmin {
    pub(crate) fn new(replica: Arc<Replica>, submissions: SubmitQueue, handling: Arc<Mutex<()>>) -> Self {
        Self { replica, submissions, handling }
    }

    /// Lists the dead letters in this partition, and which of them are no longer open.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a dead-letter topic.
    pub(crate) fn list(&self) -> Result<DeadLetters, Error> {
        let replica = &self.replica;
        self.require_dead_letter_leader()?;
        let mut handled: Vec<OffsetRange> = Vec::new();
        for offset in replica.machine.lock().state.jobs().handled_dead_letters() {
            push_range(&mut handled, offset, 1, 0);
        }
        Ok(DeadLetters {
            partition: replica.partition.0,
            log_start: replica.log_start().0,
            end: replica.group.readable().borrow().next_offset.0,
            handled,
        })
    }

    /// Retries the open dead letters among `offsets` as new jobs in `jobs_topic`, or drops them.
    ///
    /// # Errors
    /// As [`Self::list`], or any error from writing a job. Some jobs may have been written by then; repeating
    /// the request does not duplicate them.
    pub(crate) async fn retry_or_drop(
        &self,
        offsets: &[u64],
        jobs_topic: Option<&str>,
    ) -> Result<(HandleDeadLettersResponse, Option<Error>), Error> {
        let replica = &self.replica;
        let term = self.require_dead_letter_leader()?;
        if offsets.len() > DEAD_LETTER_COUNT_MAX {
            return Err(invalid(
                "offsets",
                format_args!("{} offsets were given, the limit is {DEAD_LETTER_COUNT_MAX}", offsets.len()),
            ));
        }
        let _guard = self.handling.lock().await;
        // A deposed leader would pass over the dead letters that it does not know, and report success.
        replica.confirm_leader().await?;
        let mut wanted = RoaringTreemap::new();
        for mut offset in offsets.iter().copied() {
            // It may have been moved since the caller listed it.
            let state = &replica.machine.lock().state;
            while state.jobs().current_offset(offset) > offset {
                offset = state.jobs().current_offset(offset);
            }
            wanted.insert(offset);
        }
        let open = Vec::from_iter(wanted & open_dead_letters(replica));
        let Retried { closed, jobs, replaced_count, refusals } = match jobs_topic {
            None => Retried { closed: open, ..Retried::default() },
            Some(topic) => self.retry_all(open, topic).await?,
        };
        if !closed.is_empty() {
            let handled = ranges_of(closed.iter().map(|offset| (*offset, 0)));
            let jobs = Some(wire::JobsCommand { handled, ..Default::default() });
            let record = wire::ControlRecord { jobs, ..Default::default() };
            let proposal = self.submissions.try_push_control(term, record).await?;
            proposal.await.map_err(|cause| replica.propose_error(&cause, true))?;
        }
        let count = (closed.len() - replaced_count) as u32;
        let first = refusals.first().cloned();
        let refusals = refusals.into_iter().map(wire::Error::from).collect();
        Ok((HandleDeadLettersResponse { count, jobs, refusals }, first))
    }

    /// An ordered job is written only after the earlier ones of its key.
    async fn retry_all(&self, offsets: Vec<u64>, topic: &str) -> Result<Retried, Error> {
        let mut retried = Retried::default();
        let mut pending: Vec<(u64, Record)> = Vec::new();
        for offset in offsets {
            let dead_letter = read_record(&self.replica, offset).await?;
            let is_ordered = dead_letter.headers.iter().any(|(name, _)| name == IN_ORDER_HEADER);
            let must_wait = is_ordered && pending.iter().any(|(_, earlier)| earlier.key == dead_letter.key);
            if must_wait || pending.len() == CONCURRENT_COUNT {
                self.retry_concurrently(std::mem::take(&mut pending), topic, &mut retried).await?;
            }
            pending.push((offset, dead_letter));
        }
        self.retry_concurrently(pending, topic, &mut retried).await?;
        Ok(retried)
    }

    /// A job that its queue, a schema or a policy refuses does not hold up the others.
    async fn retry_concurrently(
        &self,
        dead_letters: Vec<(u64, Record)>,
        topic: &str,
        retried: &mut Retried,
    ) -> Result<(), Error> {
        let retries = dead_letters
            .into_iter()
            .map(|(offset, dead_letter)| async move { (offset, self.retry(offset, dead_letter, topic).await) });
        for (offset, outcome) in join_all(retries).await {
            match outcome {
                Ok(Some(produced)) if produced.known.is_empty() => retried.jobs.push(produced.base_offset),
                Ok(Some(_)) => retried.replaced_count += 1,
                Ok(None) => {}
                Err(mut cause) if matches!(cause.kind, ErrorKind::Invalid | ErrorKind::Blocked(_)) => {
                    cause.message = format!("dead letter {}/{offset}: {}", self.replica.partition.0, cause.message);
                    retried.refusals.push(cause);
                    continue;
                }
                Err(cause) => return Err(cause),
            }
            retried.closed.push(offset);
        }
        Ok(())
    }

    fn require_dead_letter_leader(&self) -> Result<arqon_proto::Term, Error> {
        if self.replica.class != TopicClass::Dead {
            return Err(invalid("topic", format_args!("{} is not a dead-letter topic", self.replica.topic.name)));
        }
        self.replica.require_leader()
    }

    /// Creates a job from a dead letter. Returns `None` if an earlier request has done that.
    async fn retry(&self, offset: u64, dead_letter: Record, topic: &str) -> Result<Option<wire::Produced>, Error> {
        let batch = read_batch_containing(&self.replica, offset).await?;
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)
            .map_err(|cause| error(ErrorKind::Internal, cause))?;
        let stamp = stamps.as_ref().and_then(|stamps| stamps.at(offset - batch.header.base_offset.0));
        let (partition, hops) = stamp.map_or((0, 0), |stamp| (stamp.source.partition, stamp.source.hops));
        let mut record = Record { id: self.retry_id(offset), ..dead_letter };
        record.headers.retain(|(name, _)| name != DEAD_REASON_HEADER && is_kept_by_retries(name));
        let tenant = &self.replica.topic.tenant;
        let services = &self.replica.services;
        if let Some(stamp) = stamp.filter(|stamp| !services.is_topic_deleted(tenant, topic, &stamp.source.topic_id)) {
            let count = record.headers.len();
            record.headers.extend(retry_headers(topic, partition, stamp.first.unwrap_or(stamp.offset)));
            if record.check().is_err() {
                record.headers.truncate(count);
            }
        }
        let claims = LeaseClaims { hops, ..claims(&self.replica, "", 0, offset, 0, topic.to_owned()) };
        match write_leased(&self.replica, &claims, partition, &record, wire::Outcome::Unspecified).await {
            Ok(produced) => Ok(Some(produced)),
            Err(Error { kind: ErrorKind::Duplicate(_), .. }) => Ok(None),
            Err(cause) => Err(cause),
        }
    }

    /// A UUIDv8 derived from the dead letter, so that a retry produces the same event.
    fn retry_id(&self, offset: u64) -> [u8; 16] {
        let mut hash = Context::new(&SHA256);
        hash.update(self.replica.topic.tenant.as_bytes());
        hash.update(&self.replica.topic_id);
        hash.update(self.replica.topic.name.as_bytes());
        hash.update(&self.replica.partition.0.to_le_bytes());
        hash.update(&offset.to_le_bytes());
        let mut id = [0; 16];
        id.copy_from_slice(&hash.finish().as_ref()[..16]);
        uuid::Uuid::new_v8(id).into_bytes()
    }
}
