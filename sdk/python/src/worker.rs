//! The worker, shared by any number of threads or tasks.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    time::Duration,
};

use arqon_proto::wire::TopicDescription;
use arqon_sdk::executor::Presence;
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use pyo3::prelude::*;
use tokio::{sync::watch, time::Instant};

use crate::{
    error,
    gateway::{Gateway, Rig},
    job::Job,
    pending::{Pending, seconds_of, within},
    preemptible::PreemptibleLock,
    prefetch::Prefetch,
    process::{Process, ProcessLocal},
};

/// How long a worker without running jobs waits for its last requests. A reachable bus answers a request for jobs within 1 s.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long a closing worker waits for Python to end the subprocesses of its running jobs.
const SUBPROCESSES_TIMEOUT: Duration = Duration::from_secs(5);

/// Leases jobs from a queue.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Worker(ProcessLocal<Arc<Shared>>);

/// A worker's state, shared with its pending calls and with shutdown.
pub struct Shared {
    taking: PreemptibleLock<Taking>,
    /// Where the results of its jobs go.
    results_topic: Arc<str>,
    /// Whether a settled job keeps its slot until the application releases it.
    keeps_slots: bool,
    /// Has one receiver for each job that Python holds.
    running: watch::Sender<()>,
    /// Whether the grace period of `close` is over. Setting it ends that period early.
    pub is_overdue: watch::Sender<bool>,
    /// The number of handler calls with subprocesses. Python ends those once the worker is overdue.
    requeue_holds: watch::Sender<i32>,
    approval: arqon_sdk::Approval,
    admission: arqon_sdk::Admission,
    turns: Option<arqon_sdk::Turns>,
    pub prefetch: Prefetch,
    /// Set for an exclusive queue.
    gateway: Option<Arc<Gateway>>,
    /// The operator whose heartbeats count its jobs.
    pub presence: OnceLock<Arc<Presence>>,
}

/// Counts a job as running until it is dropped.
pub struct Running {
    _awaited: watch::Receiver<()>,
    presence: Option<Arc<Presence>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.presence.iter().for_each(|presence| presence.add_running(-1));
    }
}

impl Rig for Shared {
    fn gateway(&self) -> Option<&Arc<Gateway>> {
        self.gateway.as_ref()
    }

    fn close_now(&self) -> BoxFuture<'_, ()> {
        self.close(Duration::ZERO, false).map(drop).boxed()
    }
}

struct Taking {
    worker: arqon_sdk::Worker,
    /// Jobs that Python does not have yet.
    next: VecDeque<arqon_sdk::Job>,
}

impl Shared {
    /// Stops leasing, waits up to `grace` for running jobs, and requeues the rest. Returns the number requeued.
    ///
    /// That interrupts their pulses, so it also waits for the silence hooks. Unless the stop `is_orderly`, each requeued
    /// job uses an attempt, because it may be the cause.
    pub async fn close(&self, grace: Duration, is_orderly: bool) -> usize {
        let mut deadline = Instant::now() + grace;
        self.taking.close();
        let mut taking = self.taking.enter().await;
        taking.stop().await;
        let mut is_overdue = self.is_overdue.subscribe();
        tokio::select! {
            _ = within(grace, self.running.closed()) => {}
            _ = is_overdue.wait_for(|is_overdue| *is_overdue) => deadline = Instant::now(),
            () = Process::current().gateways.exiting(), if self.gateway.is_some() => deadline = Instant::now(),
        }
        self.is_overdue.send_replace(true);
        let mut holds = self.requeue_holds.subscribe();
        within(SUBPROCESSES_TIMEOUT, async move { holds.wait_for(|count| *count == 0).await.is_ok() }).await;
        let remaining = deadline.saturating_duration_since(Instant::now()).min(LAST_REQUESTS_TIMEOUT);
        let requeued_count = match is_orderly {
            true => taking.worker.close_within(remaining).await,
            false => taking.worker.abort_within(remaining).await,
        };
        drop(taking);
        if let Some(gateway) = &self.gateway {
            gateway.close().await;
        }
        requeued_count
    }

    pub fn is_closed(&self) -> bool {
        self.taking.is_closed()
    }

    /// Whether a handler is waiting for a job.
    pub fn is_awaited(&self) -> bool {
        self.taking.try_lock().is_none()
    }

    /// Returns prefetched jobs for immediate redelivery.
    pub async fn put_back_unseen(&self) {
        self.taking.enter().await.worker.put_back_unseen();
    }

    fn hold(self: &Arc<Self>, py: Python<'_>, job: arqon_sdk::Job) -> PyResult<Job> {
        let presence = self.presence.get().cloned().inspect(|presence| presence.add_running(1));
        let running = Running { _awaited: self.running.subscribe(), presence };
        let worker = self.gateway.is_some().then(|| self.clone() as Arc<dyn Rig>);
        Job::new(py, job, self.results_topic.clone(), self.keeps_slots, running, worker)
    }

    /// Stops leasing jobs.
    fn stop(self: &Arc<Self>) {
        self.taking.close();
        let shared = self.clone();
        Process::current().runtime.spawn(async move { shared.taking.enter().await.stop().await });
    }
}

impl Taking {
    /// Stops leasing, and returns the jobs that Python has not received.
    async fn stop(&mut self) {
        self.put_back_next().await;
        self.worker.stop(Duration::ZERO).await;
    }

    async fn put_back_next(&mut self) {
        let unseen = std::mem::take(&mut self.next);
        // If the bus does not answer, the jobs are retried when their leases expire.
        within(LAST_REQUESTS_TIMEOUT, join_all(unseen.iter().map(arqon_sdk::Job::put_back))).await;
    }
}

impl Worker {
    pub fn new(
        worker: arqon_sdk::Worker,
        queue: &TopicDescription,
        keeps_slots: bool,
        gateway: Option<Arc<Gateway>>,
    ) -> Self {
        let prefetch = Prefetch::new(worker.slots().clone());
        let approval = worker.approval();
        let admission = worker.admission();
        let turns = worker.turns();
        let taking = PreemptibleLock::new(Taking { worker, next: VecDeque::new() });
        let results_topic = queue.results_topic.as_str().into();
        let running = watch::Sender::new(());
        let shared = Arc::new(Shared {
            taking,
            is_overdue: watch::Sender::new(false),
            requeue_holds: watch::Sender::new(0),
            results_topic,
            keeps_slots,
            running,
            approval,
            admission,
            turns,
            prefetch,
            gateway,
            presence: OnceLock::new(),
        });
        if shared.gateway.is_some() {
            Process::current().gateways.add(&(shared.clone() as Arc<dyn Rig>));
        }
        Self(ProcessLocal::new(shared))
    }

    pub fn shared(&self) -> PyResult<&Arc<Shared>> {
        self.0.get()
    }
}

#[pymethods]
impl Worker {
    #[getter]
    fn not_approved(&self) -> PyResult<Option<String>> {
        Ok(self.shared()?.approval.refusal())
    }

    #[getter]
    fn is_overdue(&self) -> PyResult<bool> {
        Ok(*self.shared()?.is_overdue.borrow())
    }

    fn add_requeue_holds(&self, change: i32) -> PyResult<()> {
        self.shared()?.requeue_holds.send_modify(|count| *count += change);
        Ok(())
    }

    #[getter]
    fn live_jobs(&self) -> PyResult<&'static str> {
        Ok(self.shared()?.admission.live_jobs().as_str_name().trim_start_matches("LIVE_JOBS_"))
    }

    fn take(&self, py: Python<'_>) -> PyResult<Option<Job>> {
        let shared = self.0.get()?;
        if shared.taking.is_closed() {
            return Ok(None);
        }
        let Some(mut taking) = shared.taking.try_lock() else { return Ok(None) };
        let next = match taking.next.pop_front() {
            Some(next) => Some(next),
            None => {
                let _runtime = Process::current().runtime.enter();
                taking.worker.try_next().map_err(|failed| error::exception_for(py, &failed))?
            }
        };
        if let Some(job) = &next {
            shared.prefetch.took(job.event.payload.len());
        }
        next.map(|job| shared.hold(py, job)).transpose()
    }

    /// Takes the jobs that `ready` has gathered, and no others. A job with a failed attempt is taken alone, so that it
    /// cannot use up the attempts of other jobs.
    fn take_batch(&self, py: Python<'_>) -> PyResult<Vec<Job>> {
        let shared = self.0.get()?;
        let Some(mut taking) = shared.taking.try_lock().filter(|_| !shared.is_closed()) else { return Ok(Vec::new()) };
        let count = taking.next.iter().take_while(|job| job.attempt == 1).count().max(1).min(taking.next.len());
        taking.next.drain(..count).map(|job| shared.hold(py, job)).collect()
    }

    fn prefetch(&self, count: usize) -> PyResult<()> {
        self.0.get()?.prefetch.set_count(count);
        Ok(())
    }

    #[getter]
    fn has_demand(&self) -> PyResult<bool> {
        Ok(self.shared()?.turns.as_ref().is_some_and(arqon_sdk::Turns::has_demand))
    }

    #[getter]
    fn is_demand_confirmed(&self) -> PyResult<bool> {
        Ok(self.shared()?.turns.as_ref().is_some_and(arqon_sdk::Turns::is_demand_confirmed))
    }

    fn wanted(&self) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Pending::ready(None, async move {
            shared
                .taking
                .wait(|taking| async move { Ok(!taking.next.is_empty() || taking.worker.wanted().await?) }.boxed())
                .await
        })
    }

    fn put_back(&self) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let mut taking = shared.taking.enter().await;
            taking.put_back_next().await;
            taking.worker.put_back_unseen();
            Ok(())
        }))
    }

    /// Waits until up to `count_max` jobs can be taken. With `linger`, they form one batch.
    #[pyo3(signature = (timeout = None, count_max = 1, linger = None))]
    fn ready(&self, timeout: Option<f64>, count_max: usize, linger: Option<f64>) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        let linger = linger.map(|seconds| seconds_of("linger", seconds)).transpose()?;
        Pending::ready(timeout, async move {
            let is_ready = shared.taking.wait(move |taking| {
                async move {
                    if taking.next.is_empty() {
                        let jobs = match linger {
                            Some(linger) => taking.worker.next_batch(count_max, linger).await?,
                            None => taking.worker.next_many(count_max).await?,
                        };
                        taking.next = jobs.unwrap_or_default().into();
                    }
                    Ok(!taking.next.is_empty())
                }
                .boxed()
            });
            is_ready.await
        })
    }

    fn stop(&self) -> PyResult<()> {
        self.0.get()?.stop();
        Ok(())
    }

    #[pyo3(signature = (grace, is_orderly = false))]
    fn close(&self, grace: f64, is_orderly: bool) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        let grace = seconds_of("grace", grace)?;
        Ok(Pending::uncancellable(async move { Ok(shared.close(grace, is_orderly).await) }))
    }
}
