//! Stream writers and readers.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_sdk::{Error, Start, StreamItem, StreamOptions, StreamReaderOptions};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use pyo3::{IntoPyObjectExt, prelude::*, types::PyBytes};
use tokio::sync::Mutex;

use crate::{
    client::{Client, start_of},
    error,
    exit::Buffer,
    pending::{Pending, within},
    preemptible::PreemptibleLock,
    process::{Process, ProcessLocal},
    producer::finish,
};

#[pyclass(frozen, module = "arqonbus._core")]
pub struct StreamWriter(ProcessLocal<Arc<Writing>>);

struct Writing {
    /// `None` when it is closed.
    writer: Mutex<Option<arqon_sdk::StreamWriter>>,
    next_number: AtomicU64,
}

#[pyfunction]
#[pyo3(signature = (client, topic, stream, *, schema = String::new(), headers = HashMap::new(), resumes = false))]
pub fn write_stream(
    client: &Client,
    topic: String,
    stream: String,
    schema: String,
    headers: HashMap<String, String>,
    resumes: bool,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let options = StreamOptions { schema, headers: headers.into_iter().collect() };
    Ok(Pending::new(async move {
        let writer = match resumes {
            true => client.resume_stream(&topic, &stream, options).await?,
            false => client.begin_stream(&topic, &stream, options).await?,
        };
        let next_number = AtomicU64::new(writer.next_number());
        let writing = Arc::new(Writing { writer: Mutex::new(Some(writer)), next_number });
        Process::current().buffers.add(&writing);
        Ok(StreamWriter(ProcessLocal::new(writing)))
    }))
}

impl Writing {
    async fn with<T>(
        &self,
        work: impl for<'a> FnOnce(&'a mut arqon_sdk::StreamWriter) -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut writer = self.writer.lock().await;
        let writer = writer.as_mut().ok_or(Error::Closed)?;
        let worked = work(writer).await;
        self.next_number.store(writer.next_number(), Ordering::Relaxed);
        worked
    }

    async fn close(&self) -> Result<(), Error> {
        match self.writer.lock().await.take() {
            Some(mut writer) => writer.flush().await,
            None => Ok(()),
        }
    }
}

impl Buffer for Writing {
    fn flush_and_close(&self, timeout: Duration) -> BoxFuture<'_, Option<String>> {
        let lost = |closed| (!matches!(closed, Some(Ok(())))).then(|| "the last chunks of a stream".to_owned());
        within(timeout, self.close()).map(lost).boxed()
    }
}

#[pymethods]
impl StreamWriter {
    #[getter]
    fn next_number(&self) -> PyResult<u64> {
        Ok(self.0.get()?.next_number.load(Ordering::Relaxed))
    }

    fn write(&self, chunk: &[u8]) -> PyResult<Pending> {
        let writing = self.0.get()?.clone();
        let chunk = Bytes::copy_from_slice(chunk);
        Ok(Pending::new(async move { writing.with(|writer| writer.write(chunk).boxed()).await }))
    }

    fn skip_to(&self, number: u64) -> PyResult<Pending> {
        let writing = self.0.get()?.clone();
        Ok(Pending::new(async move { writing.with(|writer| async move { writer.skip_to(number) }.boxed()).await }))
    }

    fn flush(&self) -> PyResult<Pending> {
        let writing = self.0.get()?.clone();
        Ok(Pending::uncancellable(async move { writing.with(|writer| writer.flush().boxed()).await }))
    }

    #[pyo3(signature = (error = None))]
    fn end(&self, error: Option<String>) -> PyResult<Pending> {
        let writing = self.0.get()?.clone();
        Ok(Pending::uncancellable(async move {
            let mut slot = writing.writer.lock().await;
            let writer = slot.as_mut().ok_or(Error::Closed)?;
            match error {
                Some(reason) => writer.abort(&reason).await?,
                None => writer.end().await?,
            }
            *slot = None;
            Ok(())
        }))
    }

    fn close(&self) -> PyResult<Pending> {
        let writing = self.0.get()?.clone();
        Ok(Pending::uncancellable(async move { writing.close().await }))
    }
}

/// Dropping a writer does not cancel the chunks that it has accepted.
impl Drop for StreamWriter {
    fn drop(&mut self) {
        if let Some(writing) = self.0.ours().cloned() {
            finish(async move { writing.close().await });
        }
    }
}

/// Like [`crate::consumer::Consumer`], for streams.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct StreamReader(ProcessLocal<Arc<PreemptibleLock<Reading>>>);

struct Reading {
    /// `None` when it is closed.
    reader: Option<arqon_sdk::StreamReader>,
    /// An item that Python does not have yet.
    next: Option<StreamItem>,
}

#[pyfunction]
#[pyo3(signature = (client, topic, start, *, stream = None, stop_at_end = false))]
pub fn read_streams(
    client: &Client,
    topic: String,
    start: Option<&Bound<'_, PyAny>>,
    stream: Option<String>,
    stop_at_end: bool,
) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let from = match start.map(|start| start_of(&topic, start)).transpose()? {
        // For one stream, the default means its newest recording.
        Some(Start::Earliest) if stream.is_some() => Start::Time(0),
        from => from.unwrap_or_default(),
    };
    let options = StreamReaderOptions { stream, from, stop_at_end };
    Ok(Pending::new(async move {
        let reader = Some(client.stream_reader(&topic, options).await?);
        Ok(StreamReader(ProcessLocal::new(Arc::new(PreemptibleLock::new(Reading { reader, next: None })))))
    }))
}

/// The name of a class in `streams.py`, and its fields.
fn to_python(py: Python<'_>, item: StreamItem) -> PyResult<Option<Py<PyAny>>> {
    let to_python = match item {
        StreamItem::Start { stream, schema, headers } => ("start", (stream, schema, headers)).into_py_any(py),
        StreamItem::Chunk { stream, number, payload, time_ms } => {
            ("chunk", (stream, number, PyBytes::new(py, &payload), time_ms)).into_py_any(py)
        }
        StreamItem::Gap { stream, from, to } => ("gap", (stream, from, to)).into_py_any(py),
        StreamItem::End { stream, count, error } => ("end", (stream, count, error)).into_py_any(py),
        _ => return Ok(None),
    };
    to_python.map(Some)
}

#[pymethods]
impl StreamReader {
    fn take(&self, py: Python<'_>) -> PyResult<Option<Py<PyAny>>> {
        let Some(mut reading) = self.0.get()?.try_lock() else { return Ok(None) };
        let next = match reading.next.take() {
            Some(next) => Some(next),
            None => {
                let Some(reader) = &mut reading.reader else { return Ok(None) };
                let _runtime = Process::current().runtime.enter();
                let next = reader.next().now_or_never().transpose();
                next.map_err(|failed| error::exception_for(py, &failed))?.flatten()
            }
        };
        next.map_or(Ok(None), |next| to_python(py, next))
    }

    #[pyo3(signature = (timeout = None))]
    fn ready(&self, timeout: Option<f64>) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Pending::ready(timeout, async move {
            let is_ready = shared.wait(|reading| {
                async {
                    if reading.next.is_none()
                        && let Some(reader) = &mut reading.reader
                    {
                        reading.next = reader.next().await?;
                    }
                    Ok(reading.next.is_some())
                }
                .boxed()
            });
            is_ready.await
        })
    }

    fn close(&self) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        shared.close();
        Ok(Pending::new(async move {
            shared.enter().await.reader = None;
            Ok(())
        }))
    }
}
