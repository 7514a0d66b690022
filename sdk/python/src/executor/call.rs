//! The calls that Python takes from an executor.

use std::sync::Arc;

use antidote::Mutex;
use arqon_sdk::executor::{self as sdk, Singles};
use pyo3::prelude::*;

use super::{Attempt, Shared};
use crate::{pending::Pending, process::ProcessLocal};

/// The calls for a pool of threads, or for an event loop.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Lane(ProcessLocal<(sdk::Lane, Arc<Shared>)>);

impl Lane {
    pub(super) fn new(lane: sdk::Lane, executor: Arc<Shared>) -> Self {
        Self(ProcessLocal::new((lane, executor)))
    }

    pub(super) fn inner(&self) -> PyResult<&sdk::Lane> {
        Ok(&self.0.get()?.0)
    }
}

#[pymethods]
impl Lane {
    fn take(&self, py: Python<'_>) -> PyResult<Option<Call>> {
        let (lane, executor) = self.0.get()?;
        lane.try_next().map(|call| Call::new(py, call, None, executor.clone())).transpose()
    }

    #[pyo3(signature = (timeout = None))]
    fn ready(&self, timeout: Option<f64>) -> PyResult<Pending> {
        let lane = self.inner()?.clone();
        Pending::ready(timeout, async move { Ok(Some(lane.ready().await)) })
    }
}

/// A call on its way to a Python thread.
pub(super) struct Taken {
    pub call: sdk::Call,
    pub executor: Arc<Shared>,
}

impl<'py> IntoPyObject<'py> for Taken {
    type Target = Call;
    type Output = Bound<'py, Call>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Bound<'py, Call>> {
        Bound::new(py, Call::new(py, self.call, None, self.executor)?)
    }
}

/// One call of a handler.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Call {
    attempts: Vec<Py<Attempt>>,
    running: ProcessLocal<Mutex<Option<Running>>>,
}

struct Running {
    call: sdk::Call,
    /// The rest of the failed batch that its job comes from.
    singles: Option<Singles>,
    executor: Arc<Shared>,
}

impl Call {
    fn new(py: Python<'_>, call: sdk::Call, singles: Option<Singles>, executor: Arc<Shared>) -> PyResult<Self> {
        let rig = executor.rig_of(call.queue());
        let attempts = call.attempts().iter().map(|it| Py::new(py, Attempt::new(py, it, call.queue(), rig.clone())?));
        let attempts = attempts.collect::<PyResult<_>>()?;
        Ok(Self { attempts, running: ProcessLocal::new(Mutex::new(Some(Running { call, singles, executor }))) })
    }
}

#[pymethods]
impl Call {
    #[getter]
    fn attempts(&self, py: Python<'_>) -> Vec<Py<Attempt>> {
        self.attempts.iter().map(|attempt| attempt.clone_ref(py)).collect()
    }

    fn finish(&self, py: Python<'_>, splits: bool, lane: Option<&Lane>) -> PyResult<Option<Self>> {
        let lane = lane.map(Lane::inner).transpose()?;
        let running = self.running.get()?.lock().take();
        let Some(Running { call, mut singles, executor }) = running else { return Ok(None) };
        for attempt in &self.attempts {
            attempt.get().release()?;
        }
        if splits {
            singles = Some(call.split());
        } else if let (Some(lane), None) = (lane, &singles) {
            return lane.next_after(call).map(|next| Self::new(py, next, None, executor)).transpose();
        } else {
            drop(call);
        }
        if let Some(single) = singles.as_mut().and_then(Singles::next_call) {
            return Self::new(py, single, singles, executor).map(Some);
        }
        drop(singles);
        lane.and_then(sdk::Lane::try_next).map(|next| Self::new(py, next, None, executor)).transpose()
    }
}
