//! The events of a job's pipeline.

use std::{collections::VecDeque, sync::Arc};

use arqon_sdk::{Error, EventsPosition, JobEvent, JobEventKind};
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::{
    handle::{Ended, Progress},
    pending::{Pending, seconds_of, within},
    process::{Process, ProcessLocal},
};

#[pyclass(frozen, module = "arqonbus._core")]
pub struct JobEvents(ProcessLocal<Arc<Mutex<Reader>>>);

struct Reader {
    events: arqon_sdk::JobEvents,
    /// An error waits here until the caller has the events before it.
    received: VecDeque<Result<JobEvent, Error>>,
}

/// What an event has besides its kind.
#[derive(IntoPyObject)]
enum Content {
    Report((String, Option<Progress>, u32)),
    Item(Vec<u8>),
    End(Ended),
}

impl JobEvents {
    pub fn new(job: &arqon_sdk::JobHandle, after: Option<EventsPosition>) -> Self {
        let _runtime = Process::current().runtime.enter();
        Self(ProcessLocal::new(Arc::new(Mutex::new(Reader { events: job.events(after), received: VecDeque::new() }))))
    }
}

#[pymethods]
impl JobEvents {
    fn next(&self, timeout: Option<f64>) -> PyResult<Pending> {
        let reader = self.0.get()?.clone();
        let timeout = seconds_of("timeout", timeout.unwrap_or(f64::INFINITY))?;
        Ok(Pending::new(async move {
            let Reader { events, received } = &mut *reader.lock().await;
            if received.is_empty() {
                let Some(batch) = within(timeout, events.next_batch()).await else { return Ok(None) };
                *received = batch.into();
            }
            let count = received.iter().position(Result::is_err).map_or(received.len(), |index| index.max(1));
            received.drain(..count).map(|event| event.map(fields)).collect::<Result<Vec<_>, _>>().map(Some)
        }))
    }
}

fn fields(event: JobEvent) -> (&'static str, String, Option<Content>) {
    let (kind, content) = match event.kind {
        JobEventKind::Step => ("step", None),
        JobEventKind::Report(it) => ("report", Some(Content::Report((it.log, it.progress.map(Progress), it.attempt)))),
        JobEventKind::Item(json) => ("item", Some(Content::Item(json.into()))),
        JobEventKind::Restart => ("restart", None),
        JobEventKind::End(outcome) => ("end", Some(Content::End(outcome.into()))),
    };
    (kind, event.position.to_string(), content)
}
