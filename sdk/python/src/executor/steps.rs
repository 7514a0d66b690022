//! The recorded steps of an attempt.

use std::sync::Arc;

use antidote::Mutex;
use arqon_sdk::{CallSpec, Error, wire::CallSite};
use pyo3::{prelude::*, types::PyBytes};

use crate::{
    event::{Event, NewEvent},
    pending::Pending,
    process::ProcessLocal,
};

/// The fields of [`CallSite`].
type Site = (String, u64, u32, bool, bool);

/// See [`arqon_sdk::Steps`].
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Steps(ProcessLocal<arqon_sdk::Steps>);

impl Steps {
    pub(super) fn new(steps: arqon_sdk::Steps) -> Self {
        Self(ProcessLocal::new(steps))
    }
}

#[pymethods]
impl Steps {
    #[expect(clippy::too_many_arguments, reason = "they are the fields of `CallSpec`")]
    fn call(
        &self,
        name: String,
        replay_safe: bool,
        code: String,
        returns_nothing: bool,
        arguments: &[u8],
        parent: &[u8],
        after: &[u8],
        site: Option<Site>,
    ) -> PyResult<Pending> {
        let site = site.map(|(function, code, line, is_sequential, follows_failure)| CallSite {
            function,
            code,
            line,
            is_sequential,
            follows_failure,
        });
        let [arguments, parent, after] = [arguments, parent, after].map(|bytes| bytes.to_vec().into());
        let spec = CallSpec { name, replay_safe, code, returns_nothing, arguments, parent, after, site };
        let steps = self.0.get()?.clone();
        Ok(Pending::new(async move { steps.call(spec).await.map(StepCall::new) }))
    }

    fn checkpoint(&self, value: &NewEvent) -> PyResult<Pending> {
        let steps = self.0.get()?.clone();
        let value = value.result();
        Ok(Pending::uncancellable(async move { steps.checkpoint(value).await }))
    }

    fn restored(&self) -> PyResult<Pending> {
        let steps = self.0.get()?.clone();
        Ok(Pending::new(async move { Ok(steps.restored().await?.map(Event::from)) }))
    }

    fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.0.get()?.check().map_err(|error| crate::error::exception_for(py, &error))
    }
}

/// See [`arqon_sdk::StepCall`]. Each operation holds the call while it runs, so one that is cancelled interrupts it.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct StepCall {
    call: ProcessLocal<Arc<Mutex<Option<arqon_sdk::StepCall>>>>,
    #[pyo3(get)]
    idempotency_key: String,
    scope: Vec<u8>,
    stored: Option<(arqon_sdk::Event, bool)>,
}

impl StepCall {
    fn new(call: arqon_sdk::StepCall) -> Self {
        Self {
            idempotency_key: call.idempotency_key().to_owned(),
            scope: call.scope().to_vec(),
            stored: call.stored().map(|(value, is_failure)| (value.clone(), is_failure)),
            call: ProcessLocal::new(Arc::new(Mutex::new(Some(call)))),
        }
    }

    fn take(&self) -> PyResult<Result<arqon_sdk::StepCall, Error>> {
        Ok(self.call.get()?.lock().take().ok_or(Error::Closed))
    }
}

#[pymethods]
impl StepCall {
    #[getter]
    fn scope<'py>(&self, py: Python<'py>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.scope)
    }

    #[getter]
    fn stored(&self) -> Option<(Event, bool)> {
        self.stored.clone().map(|(value, is_failure)| (value.into(), is_failure))
    }

    fn reuse(&self) -> PyResult<Pending> {
        let call = self.take()?;
        Ok(Pending::new(async move { call?.reuse().await }))
    }

    fn start(&self) -> PyResult<Pending> {
        let call = self.take()?;
        let slot = self.call.get()?.clone();
        Ok(Pending::new(async move {
            let mut call = call?;
            let runs = call.start().await?;
            *slot.lock() = runs.then_some(call);
            Ok(runs)
        }))
    }

    /// Without a value, `problem` says why there is none.
    fn end(&self, is_failure: bool, value: Option<&NewEvent>, problem: String) -> PyResult<Pending> {
        let call = self.take()?;
        let value = value.map(NewEvent::result).ok_or(problem);
        Ok(Pending::uncancellable(async move { call?.end(is_failure, value).await }))
    }

    /// Interrupts the call, unless it has ended.
    fn close(&self) {
        // A forked child has nothing to interrupt.
        drop(self.take());
    }
}
