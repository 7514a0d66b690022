//! The worker of `bus.worker`, shared by any number of threads or tasks.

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
    process::{Process, ProcessLocal},
};

/// How long a worker without running jobs waits for its last requests. A reachable bus answers a request for jobs within 1 s.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Leases jobs from a queue.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Worker(ProcessLocal<Arc<Shared>>);

/// A worker's state, shared with its pending calls.
pub struct Shared {
    taking: PreemptibleLock<Taking>,
    /// Where the results of its jobs go.
    results_topic: Arc<str>,
    /// Has one receiver for each job that Python holds.
    running: watch::Sender<()>,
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
    async fn close(&self, grace: Duration, is_orderly: bool) -> usize {
        let mut deadline = Instant::now() + grace;
        self.taking.close();
        let mut taking = self.taking.enter().await;
        taking.stop().await;
        tokio::select! {
            _ = within(grace, self.running.closed()) => {}
            () = Process::current().gateways.exiting(), if self.gateway.is_some() => deadline = Instant::now(),
        }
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

    fn hold(self: &Arc<Self>, py: Python<'_>, job: arqon_sdk::Job) -> PyResult<Job> {
        let presence = self.presence.get().cloned().inspect(|presence| presence.add_running(1));
        let running = Running { _awaited: self.running.subscribe(), presence };
        let worker = self.gateway.is_some().then(|| self.clone() as Arc<dyn Rig>);
        Job::new(py, job, self.results_topic.clone(), running, worker)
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
        let unseen = std::mem::take(&mut self.next);
        // If the bus does not answer, the jobs are retried when their leases expire.
        within(LAST_REQUESTS_TIMEOUT, join_all(unseen.iter().map(arqon_sdk::Job::put_back))).await;
        self.worker.stop(Duration::ZERO).await;
    }
}

impl Worker {
    pub fn new(worker: arqon_sdk::Worker, queue: &TopicDescription, gateway: Option<Arc<Gateway>>) -> Self {
        let taking = PreemptibleLock::new(Taking { worker, next: VecDeque::new() });
        let results_topic = queue.results_topic.as_str().into();
        let running = watch::Sender::new(());
        let shared = Arc::new(Shared { taking, results_topic, running, gateway, presence: OnceLock::new() });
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
        next.map(|job| shared.hold(py, job)).transpose()
    }

    /// Waits until up to `count_max` jobs can be taken.
    #[pyo3(signature = (timeout = None, count_max = 1))]
    fn ready(&self, timeout: Option<f64>, count_max: usize) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Pending::ready(timeout, async move {
            let is_ready = shared.taking.wait(move |taking| {
                async move {
                    if taking.next.is_empty() {
                        taking.next = taking.worker.next_many(count_max).await?.unwrap_or_default().into();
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

    fn close(&self, grace: f64, is_orderly: bool) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        let grace = seconds_of("grace", grace)?;
        Ok(Pending::uncancellable(async move { Ok(shared.close(grace, is_orderly).await) }))
    }
}
