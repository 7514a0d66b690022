//! Takes jobs from a queue's worker, and forms calls of them.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::{Queue, QueueSettings, drain::LAST_REQUESTS_TIMEOUT, is_fatal, is_rejection};
use crate::{
    error::Error,
    worker::{Worker, job::Job},
};

/// The pause after an outage. The worker has a backoff of its own.
const OUTAGE_PAUSE: Duration = Duration::from_millis(50);
/// The pause before a worker that has failed is replaced.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// How long a job waits while other queues fill the shared slots. It then returns to its queue.
const SHARED_SLOT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Intake {
    /// A worker prefetches for as long as it exists, so a paused queue has none.
    pub worker: Option<Worker>,
    /// Jobs that the worker has delivered, and that no call has yet.
    pub pending: VecDeque<Job>,
    /// The partitions and offsets of the jobs that were last returned for lack of a shared slot.
    returned: Vec<(u32, u64)>,
}

impl Intake {
    pub(super) fn new(worker: Worker) -> Self {
        Self { worker: Some(worker), pending: VecDeque::new(), returned: Vec::new() }
    }

    pub(super) async fn worker(&mut self, queue: &Queue) -> Result<&mut Worker, Error> {
        let worker = match self.worker.take() {
            Some(worker) => worker,
            None => queue.open_worker().await?,
        };
        queue.0.is_leasing.store(true, Relaxed);
        Ok(self.worker.insert(worker))
    }

    /// Waits until jobs are pending, through outages. False if a turn has found none.
    pub(super) async fn fill(&mut self, queue: &Queue, count_max: usize) -> Result<bool, Error> {
        let settings = &queue.0.settings;
        // A batch of a turn has filled up in its queue.
        let linger = if settings.in_turns { Duration::ZERO } else { settings.linger };
        while self.pending.is_empty() {
            let leased = async { self.worker(queue).await?.next_batch_or_outage(count_max, linger).await };
            match leased.await {
                Ok(Some(jobs)) => self.pending = jobs.into(),
                Ok(None) => return Ok(false),
                Err(error) => self.recover(queue, error).await?,
            }
        }
        Ok(true)
    }

    /// Prepares for another request, or returns the error if it is permanent.
    pub(super) async fn recover(&mut self, queue: &Queue, error: Error) -> Result<(), Error> {
        queue.0.is_leasing.store(false, Relaxed);
        if is_fatal(&error) || is_rejection(&error) {
            return Err(error);
        }
        tracing::warn!(topic = queue.0.settings.topic, %error, "cannot lease jobs; retrying");
        if error.is_transient() {
            sleep(OUTAGE_PAUSE).await;
        } else {
            self.retire_worker(queue);
            sleep(REOPEN_PAUSE).await;
        }
        Ok(())
    }

    /// Stops leasing, and returns the prefetched jobs in the background.
    pub(super) fn retire_worker(&mut self, queue: &Queue) {
        queue.0.is_leasing.store(false, Relaxed);
        if let Some(mut worker) = self.worker.take() {
            let retiring = queue.0.retiring.subscribe();
            tokio::spawn(async move {
                worker.stop(Duration::MAX).await;
                drop(retiring);
            });
        }
    }

    /// The jobs of the next call, of which at least one must be pending.
    pub(super) fn next_call(&mut self, settings: &QueueSettings, count_max: usize) -> Vec<Job> {
        let runs_alone = |job: &Job| settings.retries_alone && job.attempt > 1;
        let mut jobs = Vec::from_iter(self.pending.pop_front());
        let Some(route) = jobs.first().filter(|job| !runs_alone(job)).map(|job| settings.route(&job.event)) else {
            return jobs;
        };
        for job in std::mem::take(&mut self.pending) {
            if jobs.len() < count_max && !runs_alone(&job) && settings.route(&job.event) == route {
                jobs.push(job);
            } else {
                self.pending.push_back(job);
            }
        }
        jobs
    }

    /// Waits for a shared slot for the pending jobs. If that takes long, it leaves them to other workers, and returns
    /// `None` once a slot is free.
    pub(super) async fn shared_slot(
        &mut self,
        queue: &Queue,
        slots: &Arc<Semaphore>,
    ) -> Result<Option<OwnedSemaphorePermit>, Error> {
        let position = |job: &Job| (job.event.partition, job.event.offset);
        let mut free = pin!(slots.clone().acquire_owned());
        // No other worker was idle. The job waits here now, or a busy queue would starve it.
        if self.pending.iter().any(|job| self.returned.contains(&position(job))) {
            return Ok(free.await.ok());
        }
        if let Ok(slot) = timeout(SHARED_SLOT_TIMEOUT, &mut free).await {
            return Ok(slot.ok());
        }
        self.returned.clear();
        // While these have the worker's slots, it leases no others.
        let mut held = Vec::new();
        loop {
            put_back(self.pending.make_contiguous()).await;
            self.returned.extend(self.pending.iter().map(position));
            held.extend(self.pending.drain(..));
            tokio::select! {
                _ = &mut free => return Ok(None),
                filled = self.fill(queue, 1) => if !filled? { return Ok(None) },
            }
        }
    }
}

/// Returns jobs that user code has not seen. If the bus does not answer, they are retried when their leases expire.
pub(super) async fn put_back(jobs: &[Job]) {
    let _timed_out = timeout(LAST_REQUESTS_TIMEOUT, join_all(jobs.iter().map(Job::put_back))).await;
}
