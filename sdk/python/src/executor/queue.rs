//! One queue of an executor.

use std::sync::Arc;

use arqon_sdk::{
    Error,
    executor::{self as sdk, RequeueHold, Stage},
};
use futures_util::future::{BoxFuture, FutureExt};
use pyo3::prelude::*;

use super::{Shared, call::Taken};
use crate::{
    gateway::{Gateway, Rig},
    pending::Pending,
    process::{Process, ProcessLocal},
};

pub(super) struct Served {
    pub queue: sdk::Queue,
    /// Set for an exclusive queue.
    pub gateway: Option<Arc<Gateway>>,
}

impl Served {
    /// Returning a job interrupts its pulse, so this also waits for the silence hooks.
    pub(super) async fn closed(&self) {
        self.queue.reached(Stage::Closed).await;
        if let Some(gateway) = &self.gateway {
            gateway.close().await;
        }
    }
}

impl Rig for Served {
    fn gateway(&self) -> Option<&Arc<Gateway>> {
        self.gateway.as_ref()
    }

    fn close_now(&self) -> BoxFuture<'_, ()> {
        self.queue.advance(Stage::Overdue);
        self.closed().boxed()
    }
}

/// A queue that an executor serves.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Queue(ProcessLocal<Handle>);

struct Handle {
    served: Arc<Served>,
    executor: Arc<Shared>,
    holds: antidote::Mutex<Vec<RequeueHold>>,
}

impl Queue {
    pub(super) fn new(served: Arc<Served>, executor: Arc<Shared>) -> Self {
        Self(ProcessLocal::new(Handle { served, executor, holds: Default::default() }))
    }

    pub(super) fn inner(&self) -> PyResult<&sdk::Queue> {
        Ok(&self.0.get()?.served.queue)
    }
}

#[pymethods]
impl Queue {
    #[getter]
    fn not_approved(&self) -> PyResult<Option<String>> {
        Ok(self.inner()?.approval().refusal())
    }

    #[getter]
    fn live_jobs(&self) -> PyResult<&'static str> {
        Ok(self.inner()?.admission().live_jobs().as_str_name().trim_start_matches("LIVE_JOBS_"))
    }

    #[getter]
    fn is_stopping(&self) -> PyResult<bool> {
        Ok(self.inner()?.stage() != Stage::Running)
    }

    #[getter]
    fn is_overdue(&self) -> PyResult<bool> {
        Ok(self.inner()?.stage() >= Stage::Overdue)
    }

    fn hold_requeue(&self) -> PyResult<()> {
        self.0.get()?.holds.lock().push(self.inner()?.hold_requeue());
        Ok(())
    }

    fn release_requeue(&self) -> PyResult<()> {
        self.0.get()?.holds.lock().pop();
        Ok(())
    }

    #[getter]
    fn has_demand(&self) -> PyResult<bool> {
        Ok(self.inner()?.turns().is_some_and(|turns| turns.has_demand()))
    }

    #[getter]
    fn is_demand_confirmed(&self) -> PyResult<bool> {
        Ok(self.inner()?.turns().is_some_and(|turns| turns.is_demand_confirmed()))
    }

    fn take_turn(&self) -> PyResult<Pending> {
        let queue = self.inner()?.clone();
        let executor = self.0.get()?.executor.clone();
        Ok(Pending::new(async move { Ok(queue.take(usize::MAX).await.map(|call| Taken { call, executor })) }))
    }

    fn put_back(&self) -> PyResult<Pending> {
        let queue = self.inner()?.clone();
        Ok(Pending::new(async move {
            queue.put_back_unseen().await;
            Ok(())
        }))
    }

    fn stop(&self) -> PyResult<Pending> {
        let Handle { served, executor, .. } = self.0.get()?;
        served.queue.advance(Stage::Draining);
        if executor.queues().iter().all(|other| other.queue.stage() != Stage::Running) {
            executor.executor.stop();
        }
        let retired = Process::current().runtime.spawn(retire(served.clone(), executor.clone()));
        Ok(Pending::new(async move { retired.await.map_err(|_| Error::Closed) }))
    }
}

/// Waits for the drain of one queue, and deregisters its operator unless that has other queues.
async fn retire(served: Arc<Served>, executor: Arc<Shared>) {
    served.closed().await;
    let Some(presence) = served.queue.presence() else { return };
    let is_shared = |other: &Arc<Served>| {
        !Arc::ptr_eq(other, &served) && other.queue.presence().is_some_and(|own| Arc::ptr_eq(own, presence))
    };
    if !executor.queues().iter().any(is_shared) {
        presence.leave().await;
    }
}
