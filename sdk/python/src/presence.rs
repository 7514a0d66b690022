//! Registers an operator and sends its heartbeats, independently of the GIL.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::{
    Client, Error,
    heartbeat::{OperatorState, Registered},
    wire::OperatorRegistration,
};
use pyo3::prelude::*;
use uuid::Uuid;

use crate::{
    pending::{Pending, within},
    process::ProcessLocal,
    worker::{self, Worker},
};

/// Timeout for deregistering, so that an unavailable bus does not delay the shutdown.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// An operator's registration. The client's heartbeat includes it until `leave` is called or this is dropped.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Presence(ProcessLocal<Operator>);

struct Operator {
    registered: Arc<Registered>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// The number of jobs in handlers.
    running: AtomicU32,
    waits_for: Mutex<String>,
    /// Workers that the application drives itself. The jobs that it holds count as running.
    workers: Mutex<Vec<Weak<worker::Shared>>>,
    /// Announcements that were not written.
    failure_count: AtomicU32,
}

impl OperatorState for State {
    fn running_jobs(&self) -> u32 {
        let workers = self.workers.lock();
        let held_count: usize = workers.iter().filter_map(Weak::upgrade).map(|worker| worker.running_count()).sum();
        self.running.load(Ordering::Relaxed) + held_count as u32
    }

    fn waits_for(&self) -> String {
        self.waits_for.lock().clone()
    }

    fn announced(&self, is_written: bool) {
        self.failure_count.fetch_add(u32::from(!is_written), Ordering::Relaxed);
    }
}

impl Presence {
    /// Registers the operator. Generates a unique instance name if none is set.
    pub async fn begin(client: Client, mut registration: OperatorRegistration) -> Result<Self, Error> {
        if registration.instance.is_empty() {
            let start: String = registration.operator_id.chars().take(100).collect();
            registration.instance = format!("{start}-{}", &Uuid::new_v4().simple().to_string()[..12]);
        }
        let state = Arc::<State>::default();
        let registered = Arc::new(client.heartbeat().join(registration, state.clone()).await?);
        Ok(Self(ProcessLocal::new(Operator { registered, state })))
    }
}

#[pymethods]
impl Presence {
    #[getter]
    fn instance(&self) -> PyResult<&str> {
        Ok(self.0.get()?.registered.instance())
    }

    #[getter]
    fn failure_count(&self) -> PyResult<u32> {
        Ok(self.0.get()?.state.failure_count.load(Ordering::Relaxed))
    }

    fn set_running(&self, count: u32) -> PyResult<()> {
        self.0.get()?.state.running.store(count, Ordering::Relaxed);
        Ok(())
    }

    fn set_waits_for(&self, amounts: String) -> PyResult<()> {
        *self.0.get()?.state.waits_for.lock() = amounts;
        Ok(())
    }

    fn count_jobs_of(&self, worker: &Worker) -> PyResult<()> {
        let mut workers = self.0.get()?.state.workers.lock();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(worker.shared()?));
        Ok(())
    }

    /// Publishes the registration again, unconditionally. Call it when the bus no longer knows the operator.
    fn register(&self) -> PyResult<Pending> {
        let operator = self.0.get()?.registered.clone();
        Ok(Pending::new(async move { operator.register().await }))
    }

    fn leave(&self) -> PyResult<Pending> {
        let operator = self.0.get()?.registered.clone();
        Ok(Pending::new(async move {
            match within(LEAVE_TIMEOUT, operator.leave()).await {
                Some(Ok(())) => {}
                Some(Err(error)) => tracing::warn!(%error, "cannot deregister the operator"),
                None => tracing::warn!("deregistering the operator timed out"),
            }
            Ok(())
        }))
    }
}
