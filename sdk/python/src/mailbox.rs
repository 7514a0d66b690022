//! Delivers outcomes to a Python event loop, which watches a socket for them.

use std::{
    collections::HashMap,
    io::{ErrorKind, Read, Write},
    sync::Arc,
};

use antidote::Mutex;
use arqon_sdk::Error;
use futures_util::FutureExt;
use pyo3::prelude::*;
use tokio::{sync::Notify, task::AbortHandle, time::sleep};

use crate::{
    error,
    pending::{Pending, ToPython, Work, seconds_of},
    process::{Process, ProcessLocal},
    wakeup::{self, Socket},
};

/// One per event loop. Bounded by the number of operations that the loop has started.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Mailbox {
    shared: ProcessLocal<Arc<Shared>>,
    /// Readable while there are outcomes.
    wakeup_reader: Socket,
}

struct Shared {
    state: Mutex<State>,
    wakeup_writer: Socket,
    /// For a thread that waits in [`Mailbox::ready`].
    filled: Notify,
}

#[derive(Default)]
struct State {
    running: HashMap<u64, AbortHandle>,
    done: Vec<(u64, Result<ToPython, Error>)>,
}

impl Shared {
    fn is_empty(&self) -> bool {
        self.state.lock().done.is_empty()
    }

    fn deliver(&self, number: u64, outcome: Result<ToPython, Error>) {
        let mut state = self.state.lock();
        if state.running.remove(&number).is_some() {
            self.push(&mut state, number, outcome);
        }
    }

    fn push(&self, state: &mut State, number: u64, outcome: Result<ToPython, Error>) {
        state.done.push((number, outcome));
        if state.done.len() == 1 {
            // If the socket is full, a wakeup is already pending.
            let _may_be_full = (&self.wakeup_writer).write(&[1]);
            self.filled.notify_one();
        }
    }
}

/// Adds outcomes to a mailbox, for a task that runs many operations itself.
pub struct Poster(Arc<Shared>);

impl Poster {
    pub fn post(&self, number: u64, outcome: Result<ToPython, Error>) {
        self.0.push(&mut self.0.state.lock(), number, outcome);
    }
}

impl Mailbox {
    pub fn poster(&self) -> PyResult<Poster> {
        Ok(Poster(self.shared.get()?.clone()))
    }

    /// Starts `work`, and returns its outcome if that is ready immediately.
    pub fn start(&self, number: u64, mut work: Work) -> PyResult<Option<Outcome>> {
        let shared = self.shared.get()?;
        let runtime = &Process::current().runtime;
        let _runtime = runtime.enter();
        if let Some(outcome) = (&mut work).now_or_never() {
            return Ok(Some(outcome.into()));
        }
        // Hold the lock, so that the task cannot deliver before its handle is recorded.
        let mut state = shared.state.lock();
        let mailbox = shared.clone();
        let task = runtime.spawn(async move {
            let outcome = work.await;
            mailbox.deliver(number, outcome);
        });
        state.running.insert(number, task.abort_handle());
        Ok(None)
    }
}

#[pymethods]
impl Mailbox {
    #[new]
    fn new() -> PyResult<Self> {
        let (wakeup_writer, wakeup_reader) = wakeup::pair()?;
        let shared = Shared { state: Mutex::default(), wakeup_writer, filled: Notify::new() };
        Ok(Self { shared: ProcessLocal::new(Arc::new(shared)), wakeup_reader })
    }

    fn fileno(&self) -> i64 {
        wakeup::fileno(&self.wakeup_reader)
    }

    #[pyo3(signature = (timeout = None, linger = 0.0))]
    fn ready(&self, timeout: Option<f64>, linger: f64) -> PyResult<Pending> {
        let linger = seconds_of("linger", linger)?;
        let shared = self.shared.get()?.clone();
        Pending::ready(timeout, async move {
            if !linger.is_zero() {
                sleep(linger).await;
            }
            while shared.is_empty() {
                shared.filled.notified().await;
            }
            Ok(Some(true))
        })
    }

    fn take(&self) -> PyResult<Vec<(u64, Outcome)>> {
        // Check for a fork first: a child shares the socket and must not consume its parent's wakeup.
        let shared = self.shared.get()?;
        let mut bytes = [0; 64];
        loop {
            match (&self.wakeup_reader).read(&mut bytes) {
                Ok(64) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => break,
            }
        }
        let done = std::mem::take(&mut shared.state.lock().done);
        Ok(done.into_iter().map(|(number, outcome)| (number, outcome.into())).collect())
    }

    fn cancel(&self, number: u64) {
        if let Some(task) = self.shared.ours().and_then(|shared| shared.state.lock().running.remove(&number)) {
            task.abort();
        }
    }
}

/// The result of a finished operation.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Outcome(Mutex<Option<Result<ToPython, Error>>>);

impl From<Result<ToPython, Error>> for Outcome {
    fn from(outcome: Result<ToPython, Error>) -> Self {
        Self(Mutex::new(Some(outcome)))
    }
}

#[pymethods]
impl Outcome {
    fn get(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match self.0.lock().take() {
            Some(Ok(to_python)) => to_python(py),
            Some(Err(failed)) => Err(error::exception_for(py, &failed)),
            None => Err(error::invalid("outcome", "was already taken")),
        }
    }
}
