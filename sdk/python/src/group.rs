//! The group consumer.

use std::sync::Arc;

use arqon_sdk::{Error, Next};
use futures_util::FutureExt;
use pyo3::{IntoPyObjectExt, prelude::*};

use crate::{
    error,
    event::Event,
    pending::Pending,
    preemptible::PreemptibleLock,
    process::{Process, ProcessLocal},
};

/// Like [`crate::consumer::Consumer`], as a member of a consumer group.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct GroupConsumer {
    reading: ProcessLocal<Arc<PreemptibleLock<Reading>>>,
    /// Whether large payloads are left unloaded.
    references: bool,
}

/// `None` when it is closed.
type Reading = Option<arqon_sdk::GroupConsumer>;

impl GroupConsumer {
    pub fn new(consumer: arqon_sdk::GroupConsumer, references: bool) -> Self {
        let consumer =
            if references { consumer.with_payload_references() } else { consumer.with_references_if_denied() };
        Self { reading: ProcessLocal::new(Arc::new(PreemptibleLock::new(Some(consumer)))), references }
    }
}

fn to_python(py: Python<'_>, next: Next, references: bool) -> PyResult<Py<PyAny>> {
    match next {
        Next::Event(event) => Event::consumed(event, references).into_py_any(py),
        Next::Assigned(partitions) => ("assigned", partitions).into_py_any(py),
        Next::Revoked(partitions) => ("revoked", partitions).into_py_any(py),
        Next::Lost(partitions) => ("lost", partitions).into_py_any(py),
    }
}

#[pymethods]
impl GroupConsumer {
    fn take(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let Some(mut reading) = self.reading.get()?.try_lock() else { return Ok(None) };
        let Some(consumer) = &mut *reading else { return Ok(None) };
        let _runtime = Process::current().runtime.enter();
        let next = consumer.next().now_or_never().transpose();
        let next = next.map_err(|failed| error::exception_for(py, &failed))?;
        next.map(|next| to_python(py, next, self.references)).transpose()
    }

    #[pyo3(signature = (timeout = None))]
    fn ready(&self, timeout: Option<f64>) -> PyResult<Pending> {
        let shared = self.reading.get()?.clone();
        Pending::ready(timeout, async move {
            let is_ready = shared.wait(|reading| {
                async {
                    reading.as_mut().ok_or(Error::Closed)?.ready().await?;
                    Ok(true)
                }
                .boxed()
            });
            is_ready.await
        })
    }

    fn commit(&self) -> PyResult<Pending> {
        let shared = self.reading.get()?.clone();
        Ok(Pending::new(async move { shared.enter().await.as_mut().ok_or(Error::Closed)?.commit().await }))
    }

    fn seek(&self, partition: u32, offset: u64) -> PyResult<Pending> {
        let shared = self.reading.get()?.clone();
        Ok(Pending::new(async move { shared.enter().await.as_mut().ok_or(Error::Closed)?.seek(partition, offset) }))
    }

    fn position(&self) -> PyResult<Pending> {
        let shared = self.reading.get()?.clone();
        Ok(Pending::new(async move { Ok(shared.enter().await.as_mut().ok_or(Error::Closed)?.position().to_string()) }))
    }

    fn close(&self) -> PyResult<Pending> {
        let shared = self.reading.get()?.clone();
        shared.close();
        Ok(Pending::uncancellable(async move {
            let consumer = shared.enter().await.take();
            match consumer {
                Some(consumer) => consumer.close().await,
                None => Ok(()),
            }
        }))
    }
}
