//! The standalone consumer.

use std::sync::Arc;

use antidote::{Mutex, MutexGuard};
use arqon_sdk::Position;
use futures_util::FutureExt;
use pyo3::prelude::*;

use crate::{
    error,
    event::Event,
    pending::Pending,
    preemptible::PreemptibleLock,
    process::{Process, ProcessLocal},
};

/// Waiting and taking are separate steps, so an event that arrives after a cancelled wait is not lost.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Consumer(ProcessLocal<Arc<Shared>>);

struct Shared {
    /// Whether large payloads are left unloaded.
    references: bool,
    reading: PreemptibleLock<Reading>,
    saved_position: Arc<SavedPosition>,
}

/// The position before the next event, from the start of a wait until Python takes that event.
type SavedPosition = Mutex<Option<Position>>;

fn locked(saved_position: &SavedPosition) -> MutexGuard<'_, Option<Position>> {
    saved_position.lock()
}

struct Reading {
    /// `None` when it is closed.
    consumer: Option<arqon_sdk::Consumer>,
    /// An event that Python does not have yet.
    next: Option<arqon_sdk::Event>,
    saved_position: Arc<SavedPosition>,
}

impl Consumer {
    pub fn new(consumer: arqon_sdk::Consumer, references: bool) -> Self {
        let consumer =
            if references { consumer.with_payload_references() } else { consumer.with_references_if_denied() };
        let saved_position = Arc::default();
        let reading = PreemptibleLock::new(Reading {
            consumer: Some(consumer),
            next: None,
            saved_position: Arc::clone(&saved_position),
        });
        Self(ProcessLocal::new(Arc::new(Shared { references, reading, saved_position })))
    }
}

#[pymethods]
impl Consumer {
    fn take(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        let shared = self.0.get()?;
        let Some(mut reading) = shared.reading.try_lock() else { return Ok(None) };
        let next = match reading.next.take() {
            Some(next) => Some(next),
            None => {
                let Some(consumer) = &mut reading.consumer else { return Ok(None) };
                let _runtime = Process::current().runtime.enter();
                let next = consumer.next().now_or_never().transpose();
                next.map_err(|failed| error::exception_for(py, &failed))?.flatten()
            }
        };
        if next.is_some() {
            *locked(&shared.saved_position) = None;
        }
        Ok(next.map(|event| Event::consumed(event, shared.references)))
    }

    #[pyo3(signature = (timeout = None))]
    fn ready(&self, timeout: Option<f64>) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Pending::ready(timeout, async move {
            let is_ready = shared.reading.wait(|reading| {
                async {
                    if reading.next.is_none()
                        && let Some(consumer) = &mut reading.consumer
                    {
                        *locked(&reading.saved_position) = Some(consumer.position().clone());
                        reading.next = consumer.next().await?;
                    }
                    Ok(reading.next.is_some())
                }
                .boxed()
            });
            is_ready.await
        })
    }

    fn position(&self, py: Python<'_>) -> PyResult<String> {
        let shared = self.0.get()?;
        if let Some(saved_position) = &*locked(&shared.saved_position) {
            return Ok(saved_position.to_string());
        }
        let reading = shared.reading.try_lock();
        let position = reading.and_then(|reading| Some(reading.consumer.as_ref()?.position().to_string()));
        position.ok_or_else(|| error::closed(py))
    }

    fn close(&self) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        shared.reading.close();
        Ok(Pending::new(async move {
            let mut reading = shared.reading.enter().await;
            if let Some(consumer) = reading.consumer.take() {
                locked(&shared.saved_position).get_or_insert_with(|| consumer.position().clone());
            }
            Ok(())
        }))
    }
}
