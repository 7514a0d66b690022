//! An operator's registration. Its heartbeats do not need the GIL.

use std::sync::Arc;

use arqon_sdk::{Client, Error, executor as sdk, wire::OperatorRegistration};
use pyo3::prelude::*;

use crate::{pending::Pending, process::ProcessLocal, worker::Worker};

/// The client's heartbeat includes the operator until `leave` is called, or this and its queues are dropped.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Presence(ProcessLocal<Arc<sdk::Presence>>);

impl Presence {
    pub async fn begin(client: Client, registration: OperatorRegistration) -> Result<Self, Error> {
        Ok(Self(ProcessLocal::new(sdk::Presence::start(&client, registration).await?)))
    }

    pub fn inner(&self) -> PyResult<&Arc<sdk::Presence>> {
        self.0.get()
    }
}

#[pymethods]
impl Presence {
    #[getter]
    fn instance(&self) -> PyResult<&str> {
        Ok(self.inner()?.instance())
    }

    #[getter]
    fn failure_count(&self) -> PyResult<u32> {
        Ok(self.inner()?.failure_count())
    }

    fn set_waits_for(&self, amounts: String) -> PyResult<()> {
        self.inner()?.set_waits_for(amounts);
        Ok(())
    }

    fn count_jobs_of(&self, worker: &Worker) -> PyResult<()> {
        let presence = self.inner()?;
        worker.shared()?.presence.get_or_init(|| presence.clone());
        Ok(())
    }

    fn leave(&self) -> PyResult<Pending> {
        let presence = self.inner()?.clone();
        Ok(Pending::new(async move {
            presence.leave().await;
            Ok(())
        }))
    }
}
