//! Collects a worker's results into batches, and decides when each is sent. No I/O.
//!
//! A result is encoded straight into the open batch of its partition, and all jobs of a batch wait for one reply. Results
//! that become ready while requests are in flight are sent together, because each request is a separate log entry.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{BatchBuilder, RecordParts, limits::WORK_JOB_COUNT_MAX, wire};
use bytes::Bytes;
use tokio::{
    sync::{Notify, SetOnce},
    time::Instant,
};

use super::{leases::QueuePartition, next_jobs::SlotTransfer};
use crate::{error::Error, limits};

/// In-flight requests per partition at which results start to be batched.
const IN_FLIGHT_COUNT: usize = 4;
/// Maximum batching delay, in case the in-flight requests stall.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// Maximum results per request, which may ask for as many new jobs.
const RESULT_COUNT_MAX: usize = WORK_JOB_COUNT_MAX as usize;

/// Where a batch goes. It covers one queue only, so its job offsets are unambiguous.
#[derive(Debug)]
pub(super) struct BatchKey {
    pub results_topic: String,
    pub queue_partition: QueuePartition,
}

/// What accompanies the record of a result.
pub(super) struct Completion {
    pub token: Bytes,
    pub lease: wire::LeaseRef,
    /// Unspecified unless the handler stated it.
    pub outcome: wire::Outcome,
    /// The time since the application got the job.
    pub run_time: Duration,
}

/// A result that has committed.
#[derive(Clone, Default)]
pub(super) struct Stored {
    pub offset: u64,
    /// Whether its job needs no ack any more.
    pub is_settled: bool,
    /// Gets the job's slot when the job is dropped.
    pub transfer: Option<Arc<SlotTransfer>>,
}

/// What has become of the results of a batch.
pub(super) enum Reply {
    /// They were written together, starting with this one, or failed together.
    All(Result<Stored, Error>),
    Each(Vec<Result<Stored, Error>>),
}

/// If dropped without a reply, it fails the batch with [`Error::Closed`].
#[derive(Default)]
pub(super) struct ReplySender(Arc<SetOnce<Reply>>);

impl ReplySender {
    pub(super) fn send(&self, reply: Reply) {
        let _was_sent = self.0.set(reply);
    }
}

impl Drop for ReplySender {
    fn drop(&mut self) {
        self.send(Reply::All(Err(Error::Closed)));
    }
}

/// A result in a batch. Dropping this does not cancel the write.
pub(super) struct QueuedResult {
    reply: Arc<SetOnce<Reply>>,
    index: usize,
}

impl QueuedResult {
    pub(super) async fn stored(&self) -> Result<Stored, Error> {
        match self.reply.wait().await {
            Reply::All(Ok(first)) => Ok(Stored { offset: first.offset + self.index as u64, ..first.clone() }),
            Reply::All(Err(error)) => Err(error.clone()),
            Reply::Each(outcomes) => outcomes[self.index].clone(),
        }
    }
}

/// The results for one request.
#[derive(Default)]
pub(super) struct ResultBatch {
    pub records: BatchBuilder,
    /// One for each record.
    pub completions: Vec<Completion>,
    pub reply: ReplySender,
}

/// A batch that is to be sent now. [`ResultQueue::finish`] must follow.
pub(super) struct ReadyBatch {
    pub key: Arc<BatchKey>,
    pub batch: ResultBatch,
    /// Whether no other batch with its key is in flight.
    pub is_alone: bool,
}

/// The batches of one key.
struct Lane {
    key: Arc<BatchKey>,
    /// Oldest first, each with the time at which it has waited too long.
    waiting: VecDeque<(Instant, ResultBatch)>,
    in_flight: usize,
    /// Whether the last batch had at least [`limits::BULK_COUNT`] results.
    is_bulk: bool,
}

impl Lane {
    fn next(&mut self, now: Instant) -> Option<ReadyBatch> {
        let limit = if self.is_bulk { 1 } else { IN_FLIGHT_COUNT };
        let (_, batch) = self.waiting.pop_front_if(|(due, _)| self.in_flight < limit || *due <= now)?;
        self.in_flight += 1;
        self.is_bulk = batch.completions.len() >= limits::BULK_COUNT;
        Some(ReadyBatch { key: self.key.clone(), batch, is_alone: self.in_flight == 1 })
    }
}

/// The results of one worker that are waiting or in flight. There is at most one for each job that it holds.
#[derive(Default)]
pub(super) struct ResultQueue {
    state: Mutex<State>,
    /// Notified when a batch is opened, or the queue is closed.
    pub changed: Notify,
}

#[derive(Default)]
struct State {
    lanes: Vec<Lane>,
    is_closed: bool,
}

impl ResultQueue {
    /// Adds a validated record.
    ///
    /// # Errors
    /// [`Error::Closed`] if the runtime is shutting down.
    pub(super) fn add(
        &self,
        results_topic: &str,
        queue_partition: &QueuePartition,
        record: &RecordParts<'_>,
        completion: Completion,
    ) -> Result<QueuedResult, Error> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(Error::Closed);
        }
        let is_own =
            |lane: &Lane| lane.key.queue_partition == *queue_partition && lane.key.results_topic == results_topic;
        let index = state.lanes.iter().position(is_own).unwrap_or_else(|| {
            let key = BatchKey { results_topic: results_topic.to_owned(), queue_partition: queue_partition.clone() };
            state.lanes.push(Lane { key: Arc::new(key), waiting: VecDeque::new(), in_flight: 0, is_bulk: false });
            state.lanes.len() - 1
        });
        let waiting = &mut state.lanes[index].waiting;
        let is_new = waiting.back().is_none_or(|(_, batch)| {
            batch.completions.len() == RESULT_COUNT_MAX
                || batch.records.size() + record.encoded_size() > limits::BATCH_SIZE
        });
        if is_new {
            waiting.push_back((Instant::now() + WAIT_MAX, ResultBatch::default()));
        }
        let (_, batch) = waiting.back_mut().expect("the lane has an open batch now");
        let queued = QueuedResult { reply: batch.reply.0.clone(), index: batch.completions.len() };
        assert!(batch.records.append(record), "a batch of results is far below the size limit");
        batch.completions.push(completion);
        drop(state);
        if is_new {
            self.changed.notify_one();
        }
        Ok(queued)
    }

    /// Takes the batches that may be sent now.
    pub(super) fn take_ready(&self) -> Vec<ReadyBatch> {
        let now = Instant::now();
        let lanes = &mut self.state.lock().lanes;
        let ready = lanes.iter_mut().flat_map(|lane| std::iter::from_fn(move || lane.next(now))).collect();
        lanes.retain(|lane| lane.in_flight > 0);
        ready
    }

    /// When a waiting batch must be sent at the latest.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.state.lock().lanes.iter().filter_map(|lane| Some(lane.waiting.front()?.0)).min()
    }

    /// Records that a batch is no longer in flight.
    pub(super) fn finish(&self, key: &Arc<BatchKey>) {
        if let Some(lane) = self.state.lock().lanes.iter_mut().find(|lane| Arc::ptr_eq(&lane.key, key)) {
            lane.in_flight -= 1;
        }
    }

    /// Refuses further results.
    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Also fails the results that are waiting.
    pub(super) fn abort(&self) {
        let closed = State { lanes: Vec::new(), is_closed: true };
        let _waiting = std::mem::replace(&mut *self.state.lock(), closed);
    }

    /// Whether it is closed, and all results have been written.
    pub(super) fn is_finished(&self) -> bool {
        let state = self.state.lock();
        state.is_closed && state.lanes.is_empty()
    }
}
