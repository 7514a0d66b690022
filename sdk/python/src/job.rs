//! One leased job, which any thread may settle.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use antidote::{Mutex, MutexGuard};
use arqon_sdk::Error;
use futures_util::future::{BoxFuture, FutureExt};
use pyo3::prelude::*;

use crate::{
    error,
    event::{Event, NewEvent},
    gateway::Rig,
    pending::{Pending, seconds_of},
    process::ProcessLocal,
    pulse::{Pulse, PythonCost, cost_of},
    receipt::Receipt,
    silence::Silence,
    worker,
};

/// A leased job.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Job {
    event: Py<Event>,
    attempt: u32,
    replay: Option<(String, String, bool)>,
    results_topic: Arc<str>,
    held: ProcessLocal<Arc<Held>>,
}

/// The part of a job that holds its slot. Python may keep a job object long after it is settled, so this is released
/// separately.
struct Held {
    job: Mutex<Option<Arc<arqon_sdk::Job>>>,
    /// Dropped with the job; a worker that closes waits for that.
    running: Mutex<Option<worker::Running>>,
    /// Its worker if the queue is exclusive, which an exit closes to interrupt a pulse.
    worker: Mutex<Option<Arc<dyn Rig>>>,
    is_settled: AtomicBool,
    was_lost: AtomicBool,
}

impl Held {
    fn job(&self) -> MutexGuard<'_, Option<Arc<arqon_sdk::Job>>> {
        self.job.lock()
    }

    fn is_lost(&self) -> bool {
        self.was_lost.load(Ordering::Relaxed) || self.job().as_ref().is_some_and(|job| job.is_lost())
    }

    fn release(&self) {
        self.was_lost.store(self.is_lost(), Ordering::Relaxed);
        self.job().take();
        self.running.lock().take();
        self.worker.lock().take();
    }

    /// Records the outcome of an attempt to settle the job.
    fn settled<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if matches!(outcome, Ok(_) | Err(Error::LeaseLost)) {
            self.is_settled.store(true, Ordering::Relaxed);
            self.release();
        }
        outcome
    }
}

impl Job {
    pub fn new(
        py: Python<'_>,
        job: arqon_sdk::Job,
        results_topic: Arc<str>,
        running: worker::Running,
        worker: Option<Arc<dyn Rig>>,
    ) -> PyResult<Self> {
        let replay = job.replay().cloned();
        Ok(Self {
            event: Py::new(py, Event::from(job.event.clone()))?,
            attempt: job.attempt,
            results_topic: replay.as_ref().map_or(results_topic, |replay| replay.results_topic.as_str().into()),
            replay: replay.map(|replay| (replay.id, replay.results_topic, replay.effects)),
            held: ProcessLocal::new(Arc::new(Held {
                job: Mutex::new(Some(Arc::new(job))),
                running: Mutex::new(Some(running)),
                worker: Mutex::new(worker),
                is_settled: AtomicBool::new(false),
                was_lost: AtomicBool::new(false),
            })),
        })
    }

    /// Adds to the job's progress or log, unless it has been released.
    fn report(&self, add: impl FnOnce(&arqon_sdk::Job)) -> PyResult<()> {
        if let Some(job) = &*self.held.get()?.job() {
            add(job);
        }
        Ok(())
    }

    /// Settles the job in the background, so that it cannot be interrupted halfway.
    fn settle<T>(
        &self,
        settle: impl for<'a> FnOnce(&'a arqon_sdk::Job) -> BoxFuture<'a, Result<T, Error>> + Send + 'static,
    ) -> PyResult<Pending>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let held = self.held.get()?.clone();
        Ok(Pending::uncancellable(async move {
            let job = held.job().clone().ok_or(Error::LeaseLost)?;
            let outcome = settle(&job).await;
            drop(job);
            held.settled(outcome)
        }))
    }
}

#[pymethods]
impl Job {
    #[getter]
    fn event(&self, py: Python<'_>) -> Py<Event> {
        self.event.clone_ref(py)
    }

    #[getter]
    fn attempt(&self) -> u32 {
        self.attempt
    }

    #[getter]
    fn replay(&self) -> Option<(String, String, bool)> {
        self.replay.clone()
    }

    #[getter]
    fn results_topic(&self) -> &str {
        &self.results_topic
    }

    #[getter]
    fn is_lost(&self) -> PyResult<bool> {
        Ok(self.held.get()?.is_lost())
    }

    #[getter]
    fn is_settled(&self) -> PyResult<bool> {
        Ok(self.held.get()?.is_settled.load(Ordering::Relaxed))
    }

    #[pyo3(signature = (result, results_topic = None))]
    fn complete(&self, result: &NewEvent, results_topic: Option<String>) -> PyResult<Pending> {
        let topic = results_topic.unwrap_or_else(|| self.results_topic.to_string());
        let result = result.result();
        if topic.is_empty() {
            return Err(error::invalid("results_topic", "is required, because the job's topic has no results topic"));
        }
        self.settle(move |job| {
            async move {
                let completed = job.complete(&topic, result).await?;
                Ok(Receipt::of_result(topic, job.event.partition, &completed))
            }
            .boxed()
        })
    }

    fn fire(&self, worst_case: PythonCost, repeatable: bool, silence: Option<&Silence>) -> PyResult<Pending> {
        let held = self.held.get()?;
        let worst_case = cost_of(worst_case)?;
        let job = held.job().clone();
        let worker = held.worker.lock().clone();
        let request = async move { job.ok_or(Error::LeaseLost)?.fire(worst_case, repeatable).await };
        Pulse::request(request, worker, silence)
    }

    fn ack(&self) -> PyResult<Pending> {
        self.settle(|job| job.ack().boxed())
    }

    fn fail(&self, reason: String) -> PyResult<Pending> {
        self.settle(|job| job.fail(reason).boxed())
    }

    fn retry(&self, delay: f64, reason: String) -> PyResult<Pending> {
        let delay = seconds_of("delay", delay)?;
        self.settle(move |job| job.retry(delay, reason).boxed())
    }

    fn postpone(&self, delay: f64) -> PyResult<Pending> {
        let delay = seconds_of("delay", delay)?;
        self.settle(move |job| job.postpone(delay).boxed())
    }

    fn progress(&self, done: u64, total: u64, message: &str) -> PyResult<()> {
        self.report(|job| job.progress(done, total, message))
    }

    fn log(&self, text: &str) -> PyResult<()> {
        self.report(|job| job.log(text))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("Job({}, attempt={})", self.event.bind(py).repr()?, self.attempt))
    }
}

/// Acknowledges `jobs` in as few requests as possible. Returns the indexes of those whose lease was lost.
#[pyfunction]
pub fn ack_all(jobs: Vec<Bound<'_, Job>>) -> PyResult<Pending> {
    let held = jobs.iter().map(|job| job.get().held.get().cloned()).collect::<PyResult<Vec<_>>>()?;
    Ok(Pending::uncancellable(async move {
        let jobs: Vec<_> = held.iter().map(|held| held.job().clone()).collect();
        let held_jobs: Vec<_> = jobs.iter().flatten().cloned().collect();
        let mut outcomes = arqon_sdk::Job::ack_each(&held_jobs).await.into_iter();
        drop(held_jobs);
        let settled = held.iter().zip(jobs).map(|(held, job)| {
            let outcome = job.and_then(|_| outcomes.next());
            held.settled(outcome.unwrap_or(Err(Error::LeaseLost)))
        });
        let settled: Vec<_> = settled.collect();
        let mut lost = Vec::new();
        for (number, outcome) in settled.into_iter().enumerate() {
            match outcome {
                Ok(()) => {}
                Err(Error::LeaseLost) => lost.push(number),
                Err(error) => return Err(error),
            }
        }
        Ok(lost)
    }))
}
