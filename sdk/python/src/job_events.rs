//! The events of a job's pipeline.

use std::sync::Arc;

use arqon_sdk::{EventsPosition, JobEvent, JobEventKind};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::{
    handle::{Ended, Progress},
    pending::{Pending, seconds_of, within},
    process::{Process, ProcessLocal},
};

#[pyclass(frozen, module = "arqonbus._core")]
pub struct JobEvents(ProcessLocal<Arc<Mutex<arqon_sdk::JobEvents>>>);

/// What an event has besides its kind.
#[derive(IntoPyObject)]
#[expect(clippy::large_enum_variant, reason = "it is converted at once")]
enum Content {
    Report((String, Option<Progress>, u32)),
    Item(Vec<u8>),
    End(Ended),
}

impl JobEvents {
    pub fn new(job: &arqon_sdk::JobHandle, after: Option<EventsPosition>) -> Self {
        let _runtime = Process::current().runtime.enter();
        Self(ProcessLocal::new(Arc::new(Mutex::new(job.events(after)))))
    }
}

#[pymethods]
impl JobEvents {
    fn next(&self, timeout: Option<f64>) -> PyResult<Pending> {
        let reader = self.0.get()?.clone();
        let timeout = seconds_of("timeout", timeout.unwrap_or(f64::INFINITY))?;
        Ok(Pending::new(async move {
            let batch = within(timeout, reader.lock().await.next_batch()).await.transpose()?;
            Ok(batch.map(|batch| Vec::from_iter(batch.into_iter().map(fields))))
        }))
    }
}

fn fields(event: JobEvent) -> (&'static str, String, Option<Content>) {
    let (kind, content) = match event.kind {
        JobEventKind::Job => ("job", None),
        JobEventKind::Report(it) => ("report", Some(Content::Report((it.log, it.progress.map(Progress), it.attempt)))),
        JobEventKind::Item(json) => ("item", Some(Content::Item(json.into()))),
        JobEventKind::Restart => ("restart", None),
        JobEventKind::End(outcome) => ("end", Some(Content::End(outcome.into()))),
    };
    (kind, event.position.to_string(), content)
}
