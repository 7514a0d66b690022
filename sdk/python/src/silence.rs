//! Calls a silence hook that is written in Python.

use std::time::Duration;

use antidote::{Mutex, MutexGuard};
use arqon_sdk::{PulseSignal, SilenceHook};
use pyo3::prelude::*;
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot};

use crate::{
    pending::within,
    process::{Process, ProcessLocal},
};

/// The same as for a [`SilenceHook`].
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);

struct Call {
    reply: oneshot::Sender<Result<(), String>>,
    /// The pulse that must still hold the rig when the hook starts.
    pulse: Option<PulseSignal>,
}

/// The Rust end of a hook. Its Python thread ends when all clones are dropped.
#[derive(Clone)]
pub struct Hook(mpsc::Sender<Call>);

impl Hook {
    /// `None` if the hook was not started.
    async fn call(&self, pulse: Option<PulseSignal>) -> Option<Result<(), String>> {
        let (reply, outcome) = oneshot::channel();
        self.0.send(Call { reply, pulse }).await.ok()?;
        outcome.await.ok()
    }

    /// Runs the hook; `None` if `pulse` no longer holds the rig.
    pub async fn run(&self, pulse: &PulseSignal) -> Option<Result<(), String>> {
        let timed_out = || Some(Err(format!("silence did not return within {} s", HOOK_TIMEOUT.as_secs())));
        within(HOOK_TIMEOUT, self.call(Some(pulse.clone()))).await.unwrap_or_else(timed_out)
    }
}

impl From<Hook> for SilenceHook {
    fn from(hook: Hook) -> Self {
        Self::new(move || {
            let hook = hook.clone();
            async move { hook.call(None).await.unwrap_or_else(|| Err("the hook's thread has stopped".to_owned())) }
        })
    }
}

/// Calls of one hook, which a Python thread answers one at a time.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct SilenceCalls(ProcessLocal<Calls>);

struct Calls {
    waiting: AsyncMutex<mpsc::Receiver<Call>>,
    current: Mutex<Option<Call>>,
}

/// Carries a [`Hook`] to the worker or pulse that takes it.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Silence(ProcessLocal<Mutex<Option<Hook>>>);

impl Silence {
    pub fn take(&self) -> Option<Hook> {
        self.0.ours()?.lock().take()
    }
}

#[pyfunction]
pub fn silence_channel() -> (Silence, SilenceCalls) {
    let (caller, waiting) = mpsc::channel(1);
    let calls = Calls { waiting: AsyncMutex::new(waiting), current: Mutex::default() };
    (Silence(ProcessLocal::new(Mutex::new(Some(Hook(caller))))), SilenceCalls(ProcessLocal::new(calls)))
}

impl SilenceCalls {
    fn current(&self) -> PyResult<MutexGuard<'_, Option<Call>>> {
        Ok(self.0.get()?.current.lock())
    }
}

#[pymethods]
impl SilenceCalls {
    fn wait(&self, py: Python<'_>) -> PyResult<bool> {
        let waiting = &self.0.get()?.waiting;
        let call = py.detach(|| Process::current().runtime.block_on(async { waiting.lock().await.recv().await }));
        let is_open = call.is_some();
        *self.current()? = call;
        Ok(is_open)
    }

    fn begin(&self) -> PyResult<bool> {
        let mut current = self.current()?;
        current.take_if(|call| call.reply.is_closed() || call.pulse.as_ref().is_some_and(|pulse| !pulse.holds_rig()));
        Ok(current.is_some())
    }

    fn end(&self, error: Option<String>) -> PyResult<()> {
        let _may_have_timed_out = self.current()?.take().map(|call| call.reply.send(error.map_or(Ok(()), Err)));
        Ok(())
    }
}
