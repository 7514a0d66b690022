//! One attempt of a job that a handler runs. Any thread may use it.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use antidote::Mutex;
use arqon_sdk::{
    Error, Outcome,
    executor::{self as sdk, End, Interrupt, Stage, failed_result},
};
use pyo3::prelude::*;

use super::{Steps, queue::Served};
use crate::{
    event::{Event, NewEvent},
    gateway::Rig,
    pending::{Pending, seconds_of},
    process::ProcessLocal,
    pulse::{Pulse, PythonCost, cost_of},
    receipt::Receipt,
    silence::Silence,
};

/// An attempt. Python may keep it long after it has ended, so the job is released separately.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Attempt {
    event: Py<Event>,
    attempt: u32,
    #[pyo3(get)]
    is_last_attempt: bool,
    replay: Option<(String, String, bool)>,
    was_lost: AtomicBool,
    held: ProcessLocal<Held>,
}

struct Held {
    attempt: Mutex<Option<sdk::Attempt>>,
    queue: sdk::Queue,
    rig: Option<Arc<Served>>,
}

impl Attempt {
    pub(super) fn new(
        py: Python<'_>,
        attempt: &sdk::Attempt,
        queue: &sdk::Queue,
        rig: Option<Arc<Served>>,
    ) -> PyResult<Self> {
        let job = attempt.job();
        Ok(Self {
            event: Py::new(py, Event::from(job.event.clone()))?,
            attempt: job.attempt,
            is_last_attempt: job.is_last_attempt,
            replay: job.replay().cloned().map(|replay| (replay.id, replay.results_topic, replay.effects)),
            was_lost: false.into(),
            held: ProcessLocal::new(Held { attempt: Mutex::new(Some(attempt.clone())), queue: queue.clone(), rig }),
        })
    }

    /// `None` once it is released.
    fn inner(&self) -> PyResult<Option<sdk::Attempt>> {
        Ok(self.held.get()?.attempt.lock().clone())
    }

    pub(super) fn release(&self) -> PyResult<Option<sdk::Attempt>> {
        let mut held = self.held.get()?.attempt.lock();
        self.was_lost.fetch_or(held.as_ref().is_some_and(sdk::Attempt::is_lost), Ordering::Relaxed);
        Ok(held.take())
    }

    fn end(&self, end: End) -> PyResult<()> {
        if let Some(attempt) = self.release()? {
            attempt.end_in_background(end);
        }
        Ok(())
    }
}

#[pymethods]
impl Attempt {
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
    fn is_lost(&self) -> PyResult<bool> {
        Ok(self.inner()?.map_or_else(|| self.was_lost.load(Ordering::Relaxed), |attempt| attempt.is_lost()))
    }

    #[getter]
    fn is_stopping(&self) -> PyResult<bool> {
        Ok(self.held.get()?.queue.stage() != Stage::Running)
    }

    fn progress(&self, done: u64, total: u64, message: &str) -> PyResult<()> {
        self.inner()?.inspect(|attempt| attempt.job().progress(done, total, message));
        Ok(())
    }

    fn log(&self, text: &str) -> PyResult<()> {
        self.inner()?.inspect(|attempt| attempt.job().log(text));
        Ok(())
    }

    fn item(&self, py: Python<'_>, json: &[u8]) -> PyResult<()> {
        let added = self.inner()?.map_or(Ok(()), |attempt| attempt.job().item(json));
        added.map_err(|failed| crate::error::exception_for(py, &failed))
    }

    fn items_result(&self) -> PyResult<Option<NewEvent>> {
        Ok(self.inner()?.map(|attempt| attempt.job().items_result().into()))
    }

    fn fire(&self, worst_case: PythonCost, repeatable: bool, silence: Option<&Silence>) -> PyResult<Pending> {
        let worst_case = cost_of(worst_case)?;
        let attempt = self.inner()?;
        let rig = self.held.get()?.rig.clone().map(|served| served as Arc<dyn Rig>);
        let request = async move { attempt.ok_or(Error::LeaseLost)?.job().fire(worst_case, repeatable).await };
        Pulse::request(request, rig, silence)
    }

    fn steps(&self, py: Python<'_>) -> PyResult<Steps> {
        let attempt = self.inner()?.ok_or_else(|| crate::error::exception_for(py, &Error::LeaseLost))?;
        Ok(Steps::new(attempt.job().steps().clone()))
    }

    fn set_calls(&self, header: String) -> PyResult<()> {
        if let Some(attempt) = self.inner()? {
            attempt.set_calls(header);
        }
        Ok(())
    }

    fn publish(&self, result: &NewEvent) -> PyResult<Pending> {
        let attempt = self.inner()?;
        let topic = self.held.get()?.queue.results_topic().to_owned();
        let result = result.result();
        Ok(Pending::uncancellable(async move {
            let attempt = attempt.ok_or(Error::LeaseLost)?;
            let completed = attempt.publish(result).await?;
            Ok(Receipt::of_result(topic, attempt.job().event.partition, &completed))
        }))
    }

    fn conclude(&self, result: &NewEvent) -> PyResult<()> {
        self.end(End::Result(result.result()))
    }

    #[pyo3(signature = (message, headers = None))]
    fn fail(&self, message: &str, headers: Option<HashMap<String, String>>) -> PyResult<()> {
        let mut result = failed_result(self.event.get().inner(), message).outcome(Outcome::Failed);
        result.headers.extend(headers.unwrap_or_default());
        self.end(End::Result(result))
    }

    fn retry(&self, delay: Option<f64>, reason: String) -> PyResult<()> {
        self.end(End::Retry { delay: delay.map(|delay| seconds_of("delay", delay)).transpose()?, reason })
    }

    fn postpone(&self, delay: f64) -> PyResult<()> {
        self.end(End::Postponed(seconds_of("delay", delay)?))
    }

    fn pause_queue(&self, pause: f64, reason: Option<String>) -> PyResult<()> {
        self.end(End::Unavailable { pause: seconds_of("retry_in", pause)?, reason })
    }

    fn stop(&self) -> PyResult<()> {
        self.end(End::Interrupted(Interrupt::Stopped))
    }

    fn discard(&self) -> PyResult<()> {
        self.end(End::Interrupted(Interrupt::Lost))
    }
}
