//! One queue of an executor: its worker, and its slots for calls.

use std::{
    convert::Infallible,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::TopicDescription;
use tokio::{
    sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore, watch},
    time::sleep,
};

use super::{
    Call, Executor, Lane, Presence, QueueSettings, Stage,
    background::{self, Background},
    call::Ready,
    intake::{Intake, put_back},
    prefetch::Prefetch,
    timeouts::{self, Timeouts},
};
use crate::{
    client::Client,
    error::Error,
    silence::HookGuard,
    worker::{Worker, admission::Admission, approval::Approval, job::Job, turns::Turns},
};

/// A shorter pause is not reported to the bus.
const NOT_READY_DELAY: Duration = Duration::from_millis(500);

/// A queue that an executor serves. Cheap to clone.
#[derive(Clone)]
pub struct Queue(pub(super) Arc<Shared>);

pub(super) struct Shared {
    client: Client,
    pub executor: Weak<super::Shared>,
    pub settings: QueueSettings,
    description: TopicDescription,
    presence: Option<Arc<Presence>>,
    _hook: Option<HookGuard>,
    pub lane: Lane,
    slots: Arc<Semaphore>,
    pub intake: AsyncMutex<Intake>,
    /// Of the latest worker.
    status: Mutex<Status>,
    pub is_leasing: AtomicBool,
    pub prefetch: Prefetch,
    pub background: Background,
    pub timeouts: Timeouts,
    pub stuck_count: AtomicUsize,
    pub stage: watch::Sender<Stage>,
    /// Has one receiver for each attempt that the drain waits for.
    pub open: watch::Sender<()>,
    /// Has one receiver for each [`super::RequeueHold`].
    pub holds: watch::Sender<()>,
    /// Has one receiver for each earlier worker that is still returning its jobs.
    pub retiring: watch::Sender<()>,
}

struct Status {
    approval: Approval,
    admission: Admission,
    turns: Option<Turns>,
}

impl Status {
    fn of(worker: &Worker) -> Self {
        Self { approval: worker.approval(), admission: worker.admission(), turns: worker.turns() }
    }
}

async fn open_worker(client: &Client, settings: &QueueSettings) -> Result<Worker, Error> {
    let turn_size = settings.in_turns.then_some(settings.batch_size);
    let options = settings.worker_options();
    let schemas = settings.schemas.clone();
    let mut worker = client.turn_worker(&settings.topic, options, settings.replays, schemas, turn_size).await?;
    worker.set_labels(settings.labels.clone())?;
    worker.isolate_without_timeout();
    Ok(worker)
}

impl Queue {
    pub(super) async fn open(
        executor: &Executor,
        mut settings: QueueSettings,
        presence: Option<Arc<Presence>>,
    ) -> Result<Self, Error> {
        let client = executor.client.clone();
        if let Some(presence) = &presence {
            settings.worker.worker = presence.instance().to_owned();
            settings.worker.operator_id = Some(presence.operator_id().to_owned());
        }
        let hook = match settings.silence.take() {
            Some(hook) => Some(
                client.set_silence_hook(&settings.topic, &settings.worker_options(), settings.replays, hook).await?,
            ),
            None => None,
        };
        let description = client.describe_topic(&settings.topic).await?;
        let worker = open_worker(&client, &settings).await?;
        if let Some(presence) = &presence {
            worker.check_operator_limits(presence.limits.max_runs, presence.limits.max_energy_joules);
        }
        let status = Mutex::new(Status::of(&worker));
        let prefetch = Prefetch::new(&settings, &worker);
        let queue = Self(Arc::new(Shared {
            client,
            executor: Arc::downgrade(&executor.shared),
            lane: settings.lane.take().unwrap_or_else(|| executor.lane.clone()),
            slots: Arc::new(Semaphore::new(settings.worker.parallelism)),
            settings,
            description,
            presence,
            _hook: hook,
            intake: AsyncMutex::new(Intake::new(worker)),
            status,
            is_leasing: true.into(),
            prefetch,
            background: Background::default(),
            timeouts: Timeouts::default(),
            stuck_count: 0.into(),
            stage: watch::Sender::default(),
            open: watch::Sender::default(),
            holds: watch::Sender::default(),
            retiring: watch::Sender::default(),
        }));
        tokio::spawn(queue.clone().feed_and_close());
        tokio::spawn(queue.clone().settle_until_closed());
        Ok(queue)
    }

    pub(super) async fn open_worker(&self) -> Result<Worker, Error> {
        let worker = open_worker(&self.0.client, &self.0.settings).await?;
        *self.0.status.lock() = Status::of(&worker);
        self.0.prefetch.attach(&worker);
        Ok(worker)
    }

    async fn feed_and_close(self) {
        if !self.0.settings.in_turns {
            tokio::select! {
                () = self.0.lane.asked() => {}
                () = self.reached(Stage::Draining) => {}
            }
            while let Some(ready) = self.lease(usize::MAX).await {
                self.0.lane.add(ready, true);
            }
        }
        self.reached(Stage::Draining).await;
        self.close().await;
    }

    async fn settle_until_closed(self) {
        tokio::select! {
            () = background::run(&self) => {}
            () = timeouts::enforce(&self) => {}
            () = self.reached(Stage::Closed) => {}
        }
        self.0.background.close();
    }

    /// Waits for a free slot and for up to `count_max` jobs, bypassing the lane. `None` once it is stopping. Cancel-safe.
    pub async fn take(&self, count_max: usize) -> Option<Call> {
        self.lease(count_max).await.map(Ready::start)
    }

    async fn lease(&self, count_max: usize) -> Option<Ready> {
        self.until_stopped(self.try_lease(count_max.min(self.0.settings.batch_size))).await.flatten()
    }

    /// `None` at the stop, or after an error, which stops the executor.
    async fn until_stopped<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.reached(Stage::Draining) => None,
            done = work => done.map_err(|error| self.fail(error)).ok(),
        }
    }

    async fn try_lease(&self, count_max: usize) -> Result<Option<Ready>, Error> {
        let slot = self.0.slots.clone().acquire_owned().await.map_err(|_| Error::Closed)?;
        let mut intake = self.0.intake.lock().await;
        while intake.fill(self, count_max).await? {
            let shared_slot = match &self.0.settings.shared_slots {
                Some(slots) => intake.shared_slot(self, slots).await?,
                None => None,
            };
            if !intake.pending.is_empty() {
                return Ok(Some(self.ready(intake.next_call(&self.0.settings, count_max), slot, shared_slot)));
            }
        }
        Ok(None)
    }

    fn ready(&self, jobs: Vec<Job>, slot: OwnedSemaphorePermit, shared_slot: Option<OwnedSemaphorePermit>) -> Ready {
        Ready { queue: self.clone(), jobs, slot, shared_slot, _open: self.0.open.subscribe() }
    }

    /// Gives the slot of a finished call to a prefetched job, without waking the task that feeds the lane.
    pub(super) fn refill(&self, slot: OwnedSemaphorePermit, wakes_lane: bool) {
        if self.try_refill(slot, wakes_lane).is_none() {
            // Finished jobs keep the worker's slots until their results are stored.
            self.0.background.flush();
        }
    }

    fn try_refill(&self, slot: OwnedSemaphorePermit, wakes_lane: bool) -> Option<()> {
        let settings = &self.0.settings;
        if settings.batch_size > 1 || settings.in_turns || !self.0.lane.is_asked() {
            return None;
        }
        let mut intake = self.0.intake.try_lock().ok().filter(|_| self.stage() == Stage::Running)?;
        let shared_slot = settings.shared_slots.clone().map(Semaphore::try_acquire_owned).transpose().ok()?;
        // The worker repeats an error to the task that feeds the lane.
        let job = intake.worker.as_mut()?.try_next().ok()??;
        self.0.lane.add(self.ready(vec![job], slot, shared_slot), wakes_lane);
        Some(())
    }

    /// Holds no job, and reports `reason` for those that wait, until the future is dropped. [`Queue::take`] resumes.
    pub async fn pause(&self, reason: &str) -> Infallible {
        self.0.intake.lock().await.retire_worker(self);
        sleep(NOT_READY_DELAY).await;
        self.0.client.report_not_ready(&self.0.settings.topic, &self.0.settings.worker, reason).await
    }

    /// For a queue [in turns](QueueSettings::in_turns): waits until it has a free slot and probably a job. False once it is
    /// stopping.
    pub async fn wanted(&self) -> bool {
        let wanted = async {
            drop(self.0.slots.acquire().await);
            let mut intake = self.0.intake.lock().await;
            while intake.pending.is_empty() {
                let wanted = async { intake.worker(self).await?.wanted().await };
                match wanted.await {
                    Ok(is_wanted) => return Ok(is_wanted),
                    Err(error) => intake.recover(self, error).await?,
                }
            }
            Ok::<_, Error>(true)
        };
        self.until_stopped(wanted).await.unwrap_or(false)
    }

    /// For a queue in turns that has a free slot: what its worker knows of waiting jobs.
    #[must_use]
    pub fn turns(&self) -> Option<Turns> {
        self.0.status.lock().turns.clone().filter(|_| self.0.slots.available_permits() > 0)
    }

    /// Returns the jobs that no call has yet, for immediate redelivery.
    pub async fn put_back_unseen(&self) {
        let mut intake = self.0.intake.lock().await;
        put_back(intake.pending.make_contiguous()).await;
        intake.pending.clear();
        intake.worker.iter_mut().for_each(Worker::put_back_unseen);
    }

    pub(super) fn fail(&self, error: Error) {
        if let Some(executor) = self.0.executor.upgrade() {
            executor.fail(error);
        }
    }

    /// The topic as it was when the executor began to serve it.
    #[must_use]
    pub fn description(&self) -> &TopicDescription {
        &self.0.description
    }

    /// Where the results of live jobs go. Empty if they have none.
    #[must_use]
    pub fn results_topic(&self) -> &str {
        self.0.settings.results_topic.as_ref().unwrap_or(&self.0.description.results_topic)
    }

    /// The operator that serves it.
    #[must_use]
    pub fn presence(&self) -> Option<&Arc<Presence>> {
        self.0.presence.as_ref()
    }

    /// See [`Worker::approval`]. It is replaced after a pause.
    #[must_use]
    pub fn approval(&self) -> Approval {
        self.0.status.lock().approval.clone()
    }

    /// See [`Worker::admission`]. It is replaced after a pause.
    #[must_use]
    pub fn admission(&self) -> Admission {
        self.0.status.lock().admission.clone()
    }

    /// False while it is paused or stopping, and after a request for jobs has failed.
    #[must_use]
    pub fn is_leasing(&self) -> bool {
        self.0.is_leasing.load(Ordering::Relaxed) && self.stage() == Stage::Running
    }

    /// The number of calls that still run well after their timeout, and the number of slots that they leave.
    #[must_use]
    pub fn stuck_counts(&self) -> (usize, usize) {
        let stuck_count = self.0.stuck_count.load(Ordering::SeqCst);
        (stuck_count, self.0.settings.worker.parallelism.saturating_sub(stuck_count))
    }
}
