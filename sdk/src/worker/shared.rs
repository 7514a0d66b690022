//! The state that a worker shares with its jobs.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::{self, WorkReplays};
use tokio::sync::{Semaphore, mpsc, watch};

use super::{
    denial::Denial,
    exclusive::Gateway,
    idle_limits::IdleLimits,
    isolation::Isolation,
    job::Job,
    leases::{Leases, QueueName, QueuePartition},
    next_jobs::NextJobs,
    options::{Replays, WorkerOptions},
    reporter::Destination,
    result_queue::ResultQueue,
    settlement::{SettleRequest, Settlement},
};
use crate::{error::Error, session::Session, silence::Silencer};

/// A job that fails this soon after a quota refused one of its client's requests is taken to fail for that reason. It is
/// postponed without consuming an attempt, so that a quota dead-letters nothing.
const QUOTA_WINDOW: Duration = Duration::from_secs(1);
const QUOTA_DELAY_MS: u32 = 5_000;

/// State shared by a worker and its jobs.
pub(crate) struct Shared {
    pub(super) session: Session,
    pub(super) options: WorkerOptions,
    /// The default topic for results.
    pub(super) results_topic: String,
    pub(super) denial: Denial,
    pub(super) approval: super::approval::Approval,
    pub(super) admission: super::admission::Admission,
    pub(super) queue: Arc<QueueName>,
    pub(super) leases: Arc<Leases>,
    /// Job slots. Each job holds one until it is dropped.
    pub(super) slots: Arc<Semaphore>,
    pub(super) settlements: mpsc::UnboundedSender<SettleRequest>,
    pub(super) results: Arc<ResultQueue>,
    pub(super) isolation: Arc<Isolation>,
    /// Set for an exclusive queue.
    pub(super) gateway: Option<Arc<Gateway>>,
    /// Whether the queue is exclusive or allows one attempt. A job that has started must then use its attempt.
    pub(super) runs_at_most_once: bool,
    pub(super) idle_limits: IdleLimits,
    /// Queue partitions to watch for cancellations.
    pub(super) watched: mpsc::UnboundedSender<QueuePartition>,
    pub(super) reports: Arc<Destination>,
    /// The labels that the application gave the worker.
    pub(super) labels: Mutex<Vec<String>>,
    /// The schemas that it declares; empty for those of its operator.
    pub(super) schemas: Vec<String>,
    pub(super) replays: Replays,
    /// The names of `queue`, to share with jobs.
    pub(super) topic: Arc<str>,
    pub(super) group: Arc<str>,
    /// To the application. Open for as long as the poller runs.
    pub(super) jobs: mpsc::WeakUnboundedSender<Result<Vec<Job>, Error>>,
    /// Whether the server of the latest jobs takes their results and acks in one request.
    pub(super) can_complete: AtomicBool,
    /// The leased jobs whose large payloads are being downloaded.
    pub(super) download_count: Arc<std::sync::atomic::AtomicUsize>,
    pub(super) next_jobs: NextJobs,
    /// Ends the poller's current watches.
    pub(super) watches_cancelled: watch::Sender<()>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.results.close();
    }
}

impl Shared {
    /// See [`WorkerOptions::request`].
    pub(super) fn request(&self) -> wire::Work {
        let labels = self.labels.lock().clone();
        wire::Work { schemas: self.schemas.clone(), ..self.options.request(&self.queue.topic, labels) }
    }

    /// A request for jobs, without a name.
    pub(super) fn poll(&self, partition: u32, jobs_max: usize, wait: Duration) -> wire::Work {
        let replays = match self.replays {
            Replays::No => WorkReplays::None,
            Replays::Also => WorkReplays::Also,
            Replays::Only => WorkReplays::Only,
        };
        wire::Work {
            partition,
            jobs_max: jobs_max as u32,
            wait_ms: wait.as_millis() as u32,
            replays: replays.into(),
            isolates: !self.isolation.is_suspended(),
            reports_isolated_starts: true,
            ..self.request()
        }
    }

    pub(super) fn silencer(&self) -> Arc<Silencer> {
        self.session.silencers.open(&self.session.router, self.request())
    }

    /// See [`Leases::report_starts`].
    pub(super) async fn report_starts(&self, starting: &VecDeque<Job>, count: usize) -> Result<(), Error> {
        self.leases.report_starts(&self.session.router, &self.queue, starting.range(..count).map(Job::lease)).await
    }

    /// Queues a settlement; there are never more than jobs held.
    pub(crate) fn settle(&self, mut settle: SettleRequest) {
        if matches!(settle.settlement, Settlement::Nack { .. }) && self.denial.explains_failure().is_some() {
            settle.settlement = Settlement::Unstarted { delay_ms: 0 };
        }
        if matches!(settle.settlement, Settlement::Nack { .. })
            && self.session.router.was_refused_by_quota(QUOTA_WINDOW)
        {
            settle.settlement = Settlement::Unstarted { delay_ms: QUOTA_DELAY_MS };
        }
        // The receiver outlives this state, unless the runtime is shutting down.
        if let Err(mpsc::error::SendError(unsent)) = self.settlements.send(settle)
            && unsent.releases_slots
        {
            self.slots.add_permits(unsent.leases.len());
        }
    }
}
