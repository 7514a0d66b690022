//! The queue worker: leases jobs from all partitions round-robin, up to its concurrency limit.

pub(crate) mod admission;
pub(crate) mod approval;
mod cancellations;
mod delivery;
mod denial;
mod exclusive;
mod expiry;
mod idle_limits;
mod isolation;
pub(crate) mod job;
mod large_payloads;
mod leases;
mod log;
mod next_jobs;
pub(crate) mod not_ready;
pub(crate) mod options;
mod orphans;
mod pace;
mod poller;
pub(crate) mod pulse;
mod replay_safety;
pub(crate) mod reporter;
mod result_queue;
mod result_writer;
mod settlement;
mod shared;
pub(crate) mod slots;
pub(crate) mod steps;
pub(crate) mod turns;

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{check_label, limits::WORKER_LABEL_COUNT_MAX, wire};
use futures_util::future::join_all;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use self::{
    admission::Admission,
    approval::Approval,
    denial::Denial,
    exclusive::Gateway,
    isolation::Isolation,
    job::Job,
    leases::{Leases, QueueName, renew},
    next_jobs::NextJobs,
    options::{Replays, WorkerOptions},
    pace::Pace,
    poller::Poller,
    reporter::Destination,
    result_writer::ResultWriter,
    settlement::{SettleRequest, Settlement, settle},
    shared::Shared,
    slots::Slots,
    turns::Turns,
};
use crate::{error::Error, session::Session};

/// Timeout for returning the remaining jobs on shutdown.
const RETURN_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The reason of an attempt that a stop has used.
pub(crate) const STOPPED: &str = "dropped by its worker, which stopped";

/// Leases jobs from all partitions of a topic round-robin, holding at most [`WorkerOptions::parallelism`] at once.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{NewEvent, WorkerOptions};
/// use std::time::Duration;
/// let options = WorkerOptions { group: "shouters".into(), parallelism: 8, ..Default::default() };
/// let mut worker = client.worker("shout.jobs", options).await?;
/// while let Some(job) = worker.next().await? {
///     let loud = job.event.payload.to_ascii_uppercase();
///     job.complete("shout.results", NewEvent::new(loud)).await?;
/// }
/// worker.close_within(Duration::from_secs(10)).await;
/// # Ok(()) }
/// ```
pub struct Worker {
    jobs: mpsc::UnboundedReceiver<Result<Vec<Job>, Error>>,
    ready: VecDeque<Job>,
    failed: Option<Error>,
    shared: Arc<Shared>,
    /// Whether the topic allows more than one attempt.
    may_retry: bool,
    pace: Pace,
    /// How long a job is withheld to isolate a suspect; `None`: for as long as it takes.
    isolation_timeout: Option<Duration>,
    /// Since when the next job is withheld.
    withheld_since: Option<Instant>,
    /// Since when the first job of the next batch has been waiting for others.
    lingering_since: Option<Instant>,
    slots: Slots,
    /// Set if it leases only on request.
    turns: Option<Turns>,
    stop: watch::Sender<bool>,
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker").field("parallelism", &self.slots.wanted()).finish_non_exhaustive()
    }
}

impl Worker {
    pub(crate) fn open(
        session: Session,
        description: &wire::TopicDescription,
        options: WorkerOptions,
        replays: Replays,
        schemas: Vec<String>,
        registration: Option<&wire::OperatorRegistration>,
        turn_size: Option<usize>,
    ) -> Result<Self, Error> {
        options.check()?;
        let is_in_app = registration.is_some_and(|it| !it.app.is_empty());
        let router = session.router.clone();
        let queue = Arc::new(QueueName { topic: description.topic.clone(), group: options.group.clone() });
        let (settlements, settle_queue) = mpsc::unbounded_channel();
        let slots = Slots::new(options.parallelism);
        let (watched, watch_queue) = mpsc::unbounded_channel();
        let leases = Arc::default();
        let gateway = description.exclusive.then(|| {
            let interlock = options
                .operator_id
                .as_ref()
                .map(|id| session.interlocks.open(&router, description, id, &options.worker));
            let operator_id = options.operator_id.clone().unwrap_or_default();
            let worker = options.worker.clone();
            let servers = router.servers_of(description);
            Arc::new(Gateway { lease: options.lease, operator_id, worker, servers, interlock })
        });
        // A late renewal interrupts a pulse, so leave more time for a change of leader.
        let renewal_pause = options.lease / if description.exclusive { 6 } else { 3 };
        // At most one entry per held job, and one per partition that failed.
        let (sender, jobs) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared {
            gateway,
            runs_at_most_once: description.exclusive || description.attempts_max == 1,
            options: options.clone(),
            approval: Approval::default(),
            admission: Admission::new(replays == Replays::Only && !is_in_app),
            session: session.clone(),
            results_topic: description.results_topic.clone(),
            denial: Denial::new(router.clone(), description),
            queue: queue.clone(),
            leases,
            slots: slots.free().clone(),
            settlements,
            results: Arc::default(),
            isolation: Arc::new(Isolation::new(router.suspect_slot.clone())),
            idle_limits: Default::default(),
            watched,
            reports: Arc::new(Destination {
                router: router.clone(),
                queue: queue.clone(),
                runtime: Handle::current(),
                withheld_items: std::sync::Once::new(),
            }),
            labels: Default::default(),
            schemas,
            replays,
            topic: queue.topic.as_str().into(),
            group: queue.group.as_str().into(),
            jobs: sender.downgrade(),
            can_complete: false.into(),
            download_count: Arc::default(),
            next_jobs: NextJobs::new(slots.clone()),
            watches_cancelled: watch::Sender::new(()),
        });
        let name = options.worker.clone();
        let leases = Arc::downgrade(&shared.leases);
        tokio::spawn(cancellations::watch(router.clone(), queue.clone(), name, leases, watch_queue));
        tokio::spawn(ResultWriter(shared.results.clone()).run(session, Arc::downgrade(&shared)));
        tokio::spawn(settle(router.clone(), queue.clone(), Arc::downgrade(slots.free()), settle_queue));
        tokio::spawn(renew(router, queue, Arc::downgrade(&shared.leases), options.lease, renewal_pause));
        let (stop, stopped) = watch::channel(false);
        let isolation_timeout = Some(options.lease);
        let (turns, gate) = turn_size.map(turns::channel).unzip();
        let poller = Poller::new(shared.clone(), description, slots.clone(), sender, registration.is_some(), gate);
        tokio::spawn(poller.run(stopped));
        let ready = VecDeque::new();
        let may_retry = description.attempts_max != 1;
        Ok(Self {
            jobs,
            ready,
            failed: None,
            shared,
            may_retry,
            pace: Pace::default(),
            isolation_timeout,
            withheld_since: None,
            lingering_since: None,
            slots,
            turns,
            stop,
        })
    }

    /// Sets what this worker offers, such as `gpu` or `model=llama-3`. A job that needs labels goes only to a worker
    /// that has them all. The hardware profile and capabilities of the worker's operator count as labels too.
    ///
    /// Applies from the next lease request, which is sent within [`WorkerOptions::wait`].
    ///
    /// # Errors
    /// [`Error::Invalid`] for an invalid label or more than 63.
    pub fn set_labels(&mut self, labels: Vec<String>) -> Result<(), Error> {
        // The worker adds one label of its own.
        let count = labels.len();
        let count_max = WORKER_LABEL_COUNT_MAX - 1;
        if count > count_max {
            return Err(Error::invalid("labels", format!("has {count} entries, the limit is {count_max}")));
        }
        labels.iter().try_for_each(|label| check_label(label)).map_err(|problem| Error::invalid("labels", problem))?;
        *self.shared.labels.lock() = labels;
        self.shared.watches_cancelled.send_replace(());
        Ok(())
    }

    /// Logs a warning, once per process, if the limits that the worker's operator has registered have no effect: now if the
    /// queue is not exclusive, or else when a job succeeds without [`Job::fire`]. 0 means no limit.
    pub fn check_operator_limits(&self, max_runs: u64, max_energy_joules: f64) {
        let is_exclusive = self.shared.gateway.is_some();
        self.shared.idle_limits.declare(&self.shared.queue.topic, is_exclusive, max_runs, max_energy_joules);
    }

    /// Removes the timeout on isolating crash suspects.
    ///
    /// A job that was running when its worker died is retried alone: [`Worker::next`] withholds it until the other jobs
    /// have ended, and withholds the others while it runs. By default that wait ends after one lease period, because
    /// the application may need more jobs before it settles any. Call this if no job depends on later ones to finish.
    pub fn isolate_without_timeout(&mut self) {
        self.isolation_timeout = None;
    }

    /// Returns the next job, or `None` after [`Worker::stop`]. Waits while the worker is at its concurrency limit.
    /// Cancel-safe: dropping the future loses no job.
    ///
    /// Waits through outages of any length, logging them with `tracing`.
    ///
    /// # Errors
    /// These errors are fatal, and later calls repeat them: missing permission, unknown topic, unregistered operator.
    pub async fn next(&mut self) -> Result<Option<Job>, Error> {
        self.prepare_with_retries(1).await?;
        self.take_first()
    }

    /// Like [`Worker::next`], but also returns outages, for applications that report their health.
    ///
    /// # Errors
    /// Same as [`Worker::next`], plus a transient error ([`Error::is_transient`]) if a partition stays unreachable for
    /// the request timeout. The worker keeps retrying; call again.
    pub async fn next_or_outage(&mut self) -> Result<Option<Job>, Error> {
        self.prepare(1).await?;
        self.take_first()
    }

    /// Returns the next job if that needs no request. Polling [`Worker::next`] once would send one and drop the response.
    #[doc(hidden)]
    pub fn try_next(&mut self) -> Result<Option<Job>, Error> {
        self.stop_if_denied()?;
        self.pace.asked(Instant::now());
        if self.is_next_started() { self.take_first() } else { Ok(None) }
    }

    fn is_next_started(&self) -> bool {
        self.ready.front().is_some_and(|job| job.is_started() && !is_expired(job))
    }

    fn take_first(&mut self) -> Result<Option<Job>, Error> {
        let now = Instant::now();
        self.pace.delivered(1, now);
        self.withheld_since = None;
        self.ready.front_mut().into_iter().for_each(|job| job.mark_delivered(now));
        Ok(self.ready.pop_front())
    }

    /// Like [`Worker::next`], but returns the available jobs, between 1 and `count_max`. Combined with
    /// [`Job::ack_all`], this is the cheapest way to process many small jobs.
    ///
    /// # Errors
    /// Same as [`Worker::next`], or [`Error::Invalid`] if `count_max` is 0.
    pub async fn next_many(&mut self, count_max: usize) -> Result<Option<Vec<Job>>, Error> {
        if count_max == 0 {
            return Err(Error::invalid("count_max", "is 0"));
        }
        let count = self.prepare_with_retries(count_max).await?;
        Ok(self.take(count))
    }

    /// Like [`Worker::next_many`], but waits up to `linger` after the first job for the batch to fill. Cancel-safe.
    ///
    /// Each job has its own lease and needs its own result. A batch never exceeds [`WorkerOptions::parallelism`], and
    /// never mixes live and replayed jobs. A job that was running when its worker died forms a batch of its own.
    ///
    /// # Errors
    /// Same as [`Worker::next_many`].
    pub async fn next_batch(&mut self, count_max: usize, linger: Duration) -> Result<Option<Vec<Job>>, Error> {
        loop {
            match self.next_batch_or_outage(count_max, linger).await {
                Err(error) if error.is_transient() => self.warn_of_outage(&error),
                batch => return batch,
            }
        }
    }

    /// Like [`Worker::next_batch`], but also returns outages.
    ///
    /// # Errors
    /// Same as [`Worker::next_or_outage`], or [`Error::Invalid`] if `count_max` is 0.
    pub async fn next_batch_or_outage(
        &mut self,
        count_max: usize,
        linger: Duration,
    ) -> Result<Option<Vec<Job>>, Error> {
        if count_max == 0 {
            return Err(Error::invalid("count_max", "is 0"));
        }
        self.stop_if_denied()?;
        if count_max > 1 && self.fill().await? {
            self.linger(count_max.min(self.slots.wanted()), linger).await?;
        }
        let count = self.prepare(count_max).await?;
        Ok(self.take(count))
    }

    /// Waits until `count` jobs are ready, no more can join the first, or it has waited for `linger`.
    async fn linger(&mut self, count: usize, linger: Duration) -> Result<(), Error> {
        let since = *self.lingering_since.get_or_insert_with(Instant::now);
        while self.ready.len() < count && !self.ready.iter().any(is_suspect) {
            // Jobs that have already arrived are received even if no time is left.
            let Ok(Some(received)) = timeout(linger.saturating_sub(since.elapsed()), self.jobs.recv()).await else {
                break;
            };
            self.accept(received)?;
        }
        self.ready.retain(|job| !job.is_lost());
        Ok(())
    }

    fn take(&mut self, count: usize) -> Option<Vec<Job>> {
        let now = Instant::now();
        self.pace.delivered(count, now);
        self.withheld_since = None;
        let is_all = count == self.ready.len();
        let mut jobs: Vec<_> =
            if is_all { std::mem::take(&mut self.ready).into() } else { self.ready.drain(..count).collect() };
        jobs.iter_mut().for_each(|job| job.mark_delivered(now));
        (!jobs.is_empty()).then_some(jobs)
    }

    /// Shows whether the cluster withholds live jobs because this worker is not approved.
    #[must_use]
    pub fn approval(&self) -> Approval {
        self.shared.approval.clone()
    }

    /// Shows which live jobs this worker gets because of its version.
    #[doc(hidden)]
    #[must_use]
    pub fn admission(&self) -> Admission {
        self.shared.admission.clone()
    }

    /// The concurrency limit, which can be changed while the worker runs.
    #[doc(hidden)]
    #[must_use]
    pub fn slots(&self) -> &Slots {
        &self.slots
    }

    /// Whether its queue is exclusive, or has a single attempt.
    pub(crate) fn runs_at_most_once(&self) -> bool {
        self.shared.runs_at_most_once
    }

    /// Set for a [`crate::Client::turn_worker`].
    #[doc(hidden)]
    #[must_use]
    pub fn turns(&self) -> Option<Turns> {
        self.turns.clone()
    }

    /// For a [`crate::Client::turn_worker`]: waits until asking for a job will probably get one. False once it has stopped.
    #[doc(hidden)]
    pub async fn wanted(&mut self) -> Result<bool, Error> {
        let Some(mut turns) = self.turns() else { return Ok(true) };
        let slots = self.slots.free().clone();
        while self.ready.is_empty() {
            self.stop_if_denied()?;
            self.failed.clone().map_or(Ok(()), Err)?;
            let demand = async { slots.acquire().await.is_ok() && turns.demand().await };
            let received = tokio::select! {
                biased;
                received = self.jobs.recv() => received,
                true = demand => break,
            };
            match received.map(|received| self.accept(received)) {
                None => return Ok(false),
                Some(Err(error)) if error.is_transient() => self.warn_of_outage(&error),
                Some(accepted) => accepted?,
            }
        }
        Ok(true)
    }

    /// Returns prefetched jobs that the application has not received, for immediate redelivery.
    #[doc(hidden)]
    pub fn put_back_unseen(&mut self) {
        self.ready.clear();
        while let Ok(undelivered) = self.jobs.try_recv() {
            // Keep a fatal error for the next call.
            self.failed = undelivered.err().filter(|error| !error.is_transient()).or(self.failed.take());
        }
    }

    async fn prepare_with_retries(&mut self, count_max: usize) -> Result<usize, Error> {
        loop {
            match self.prepare(count_max).await {
                Err(error) if error.is_transient() => self.warn_of_outage(&error),
                prepared => return prepared,
            }
        }
    }

    fn warn_of_outage(&self, error: &Error) {
        tracing::warn!(topic = self.shared.queue.topic, %error, "cannot lease jobs; retrying");
    }

    /// How many of the first `count_max` ready jobs may run together.
    fn compatible_count(&self, count_max: usize) -> usize {
        let Some(first) = self.ready.front() else { return 0 };
        let may_join = |job: &&Job| !is_suspect(first) && !is_suspect(job) && job.replay() == first.replay();
        self.ready.iter().take(count_max).take_while(may_join).count().max(1)
    }

    /// Waits until jobs may start and returns how many: at most `count_max`, or 0 if the worker is stopped. By then the
    /// leaders know which jobs have started and which are only prefetched, so a job that crashes this process consumes
    /// only its own attempt.
    async fn prepare(&mut self, count_max: usize) -> Result<usize, Error> {
        self.stop_if_denied()?;
        self.pace.asked(Instant::now());
        if count_max == 1 && self.is_next_started() {
            return Ok(1);
        }
        loop {
            self.withhold(false).await;
            if !self.fill().await? {
                return Ok(0);
            }
            if self.ready.front().is_some_and(is_suspect) {
                // If another job kills the process during the wait, this one must keep its attempt.
                self.shared.report_starts(&self.ready, 0).await?;
                self.withhold(true).await;
            }
            self.stop_if_denied()?;
            if self.ready.iter().take(count_max).any(is_expired) {
                // Dropping unstarted jobs returns them without consuming an attempt.
                self.ready.retain(|job| !is_expired(job));
                continue;
            }
            if self.shared.gateway.is_some() {
                // This starts the worker's own clock. The request for the job may have waited for any time.
                self.shared.leases.renew_now(&self.shared.session.router, &self.shared.queue).await?;
            }
            let count = self.compatible_count(count_max);
            // An application that takes jobs back to back will soon have them all, so report them as started in one
            // request. Exclude jobs that failed before, because one of them may crash the process.
            let is_back_to_back = self.may_retry && self.pace.is_back_to_back(Instant::now());
            let fresh_count = self.ready.iter().take_while(|job| is_back_to_back && job.attempt == 1).count();
            self.shared.report_starts(&self.ready, count.max(fresh_count)).await?;
            if self.ready.front().is_some_and(|job| !job.is_lost()) {
                return Ok(count);
            }
            // The jobs that follow may need their own checks.
            while self.ready.front().is_some_and(Job::is_lost) {
                self.ready.pop_front();
            }
        }
    }

    /// Waits until no suspect runs in this worker; before a suspect starts, until no job does.
    async fn withhold(&mut self, is_suspect_next: bool) {
        let Shared { isolation, leases, .. } = &*self.shared;
        if !isolation.is_active() {
            self.withheld_since = None;
            return;
        }
        let may_start = || !leases.is_running(!is_suspect_next);
        if !is_suspect_next && may_start() {
            return;
        }
        let turn = async {
            isolation.wait_until(may_start).await;
            if is_suspect_next && isolation.is_active() {
                isolation.take_client_slot().await;
            }
        };
        let since = *self.withheld_since.get_or_insert_with(Instant::now);
        match self.isolation_timeout {
            Some(limit) => timeout_at(since + limit, turn).await.unwrap_or_else(|_| isolation.suspend()),
            None => turn.await,
        }
        self.withheld_since = None;
    }

    /// After a permission error, stops leasing, returns the prefetched jobs and fails with that error.
    fn stop_if_denied(&mut self) -> Result<(), Error> {
        let Some(error) = self.shared.denial.error().cloned() else { return Ok(()) };
        self.stop.send_replace(true);
        self.jobs.close();
        self.put_back_unseen();
        Err(error)
    }

    /// Waits until a job is ready; `false` when the worker is stopped.
    async fn fill(&mut self) -> Result<bool, Error> {
        let mut has_had_turn = false;
        while self.ready.is_empty() {
            if let Some(error) = &self.failed {
                return Err(error.clone());
            }
            let awaited = Awaited::new(&self.shared.leases);
            if let Some(turns) = &self.turns
                && self.shared.download_count.load(Ordering::SeqCst) == 0
                && self.jobs.is_empty()
            {
                if std::mem::replace(&mut has_had_turn, true) {
                    return Ok(false);
                }
                turns.take().await;
                continue;
            }
            let received = self.jobs.recv().await;
            drop(awaited);
            let Some(received) = received else { return Ok(false) };
            self.lingering_since = None;
            self.accept(received)?;
        }
        Ok(true)
    }

    /// Adds jobs from the poller to the ready ones, or returns its error.
    fn accept(&mut self, received: Result<Vec<Job>, Error>) -> Result<(), Error> {
        match received {
            Ok(jobs) if *self.stop.borrow() => drop(jobs),
            Ok(jobs) if self.ready.is_empty() => self.ready = jobs.into(),
            Ok(jobs) => self.ready.extend(jobs),
            Err(error) => {
                if !error.is_transient() {
                    self.failed = Some(error.clone());
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Shuts down gracefully: stops leasing, waits up to `grace` for running jobs to be settled or dropped, then
    /// returns the rest to the queue for immediate redelivery. That consumes no attempt, unless the queue is exclusive
    /// or allows only one. Their [`Job::lost`] resolves. Returns their number.
    ///
    /// If no server responds, this takes up to 1.5 s longer, and the jobs are redelivered when their leases expire.
    pub async fn close_within(&mut self, grace: Duration) -> usize {
        self.close(grace, self.shared.runs_at_most_once).await
    }

    /// Like [`Worker::close_within`], after an error that a running job may have caused: each consumes an attempt.
    #[doc(hidden)]
    pub async fn abort_within(&mut self, grace: Duration) -> usize {
        self.close(grace, true).await
    }

    async fn close(&mut self, grace: Duration, consumes_attempts: bool) -> usize {
        if self.stop(grace).await == 0 {
            return 0;
        }
        // A pending long poll would immediately lease the jobs that are returned here.
        let deadline = Instant::now() + RETURN_TIMEOUT;
        let _has_stopped_polling = timeout_at(deadline, self.stop.closed()).await;
        let mut count = 0;
        let mut outcomes = Vec::new();
        for (queue_partition, leases) in self.shared.leases.end_all() {
            count += leases.len();
            let (reply, outcome) = oneshot::channel();
            let settlement = if consumes_attempts {
                Settlement::Nack { delay_ms: 0, reason: STOPPED.into() }
            } else {
                Settlement::Unstarted { delay_ms: 0 }
            };
            self.shared.settle(SettleRequest {
                queue_partition,
                leases,
                settlement,
                reply: Some(reply),
                releases_slots: false,
            });
            outcomes.push(outcome);
        }
        let _timed_out = timeout_at(deadline, join_all(outcomes)).await;
        count
    }

    /// Stops leasing, returns prefetched jobs to the queue, and waits up to `grace` for the others to be settled or
    /// dropped. Returns the number still held; their leases are renewed until they are dropped.
    pub async fn stop(&mut self, grace: Duration) -> usize {
        self.stop.send_replace(true);
        self.jobs.close();
        self.ready.clear();
        let slots = self.slots.free().clone();
        let slot_count = self.slots.close();
        let all = async {
            while let Some(undelivered) = self.jobs.recv().await {
                drop(undelivered);
            }
            // The poller and each job release their slots when they finish.
            let _ = slots.acquire_many(slot_count as u32).await;
            // Its watches hold no slots.
            self.stop.closed().await;
        };
        match timeout(grace, all).await {
            Ok(()) => 0,
            Err(_) => slot_count - slots.available_permits().min(slot_count),
        }
    }
}

fn is_suspect(job: &Job) -> bool {
    job.lease().0.is_suspect
}

fn is_expired(job: &Job) -> bool {
    job.expires_at.is_some_and(|at| at <= Instant::now())
}

/// Guard that is held while the application waits for jobs.
struct Awaited<'a>(&'a Leases);

impl<'a> Awaited<'a> {
    fn new(leases: &'a Leases) -> Self {
        leases.is_awaited.store(true, Ordering::SeqCst);
        Self(leases)
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.0.is_awaited.store(false, Ordering::SeqCst);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}
