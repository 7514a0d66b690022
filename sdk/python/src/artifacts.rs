//! Artifacts: data too large for an event, referenced by name.

use std::{path::PathBuf, sync::Arc};

use arqon_sdk::{Artifact, Error};
use bytes::Bytes;
use pyo3::{prelude::*, types::PyBytes};
use tokio::sync::Mutex;

use crate::{client::Client, error, pending::Pending, process::ProcessLocal};

/// Maximum memory to preallocate based on the size in a manifest.
const PREALLOCATED_SIZE_MAX: u64 = 1 << 30;

/// # Errors
/// `Invalid` if `name` is not an artifact name.
pub fn artifact_of(name: &str) -> PyResult<Artifact> {
    name.parse().map_err(|problem| error::invalid("artifact", &format!("{name:?}: {problem}")))
}

#[pyfunction]
pub fn put_artifact(client: &Client, jobs_topic: String, file: PathBuf) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        client.put_artifact(&jobs_topic, &file, &|_| {}).await.map(|artifact| artifact.to_string())
    }))
}

#[pyfunction]
pub fn find_artifact(client: &Client, jobs_topic: String, digest: [u8; 32]) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        Ok(client.find_artifact(&jobs_topic, &digest).await?.map(|artifact| artifact.to_string()))
    }))
}

#[pyfunction]
pub fn get_artifact(client: &Client, artifact: &str, file: PathBuf) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let artifact = artifact_of(artifact)?;
    Ok(Pending::new(async move { client.get_artifact(&artifact, &file, &|_, _| {}).await }))
}

/// Converts to Python `bytes`.
struct Content(Vec<u8>);

impl<'py> IntoPyObject<'py> for Content {
    type Target = PyBytes;
    type Output = Bound<'py, PyBytes>;
    type Error = std::convert::Infallible;

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(PyBytes::new(py, &self.0))
    }
}

#[pyfunction]
pub fn read_artifact(client: &Client, artifact: &str) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    let artifact = artifact_of(artifact)?;
    Ok(Pending::new(async move {
        let mut reader = client.artifact_reader(&artifact).await?;
        let mut content = Vec::with_capacity(reader.size().min(PREALLOCATED_SIZE_MAX) as usize);
        while let Some(bytes) = reader.next().await? {
            content.extend_from_slice(&bytes);
        }
        Ok(Content(content))
    }))
}

/// Uploads an artifact in pieces. An interrupted write aborts the upload, because part of it may have been written.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct ArtifactWriter(ProcessLocal<Arc<Mutex<Option<arqon_sdk::ArtifactWriter>>>>);

#[pyfunction]
pub fn write_artifact(client: &Client, jobs_topic: String) -> PyResult<Pending> {
    let client = client.inner()?.clone();
    Ok(Pending::new(async move {
        let writer = client.artifact_writer(&jobs_topic).await?;
        Ok(ArtifactWriter(ProcessLocal::new(Arc::new(Mutex::new(Some(writer))))))
    }))
}

#[pymethods]
impl ArtifactWriter {
    fn write(&self, piece: &[u8]) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        let piece = Bytes::copy_from_slice(piece);
        Ok(Pending::new(async move {
            let mut slot = shared.lock().await;
            let mut writer = slot.take().ok_or(Error::Closed)?;
            writer.write(&piece).await?;
            *slot = Some(writer);
            Ok(())
        }))
    }

    fn finish(&self) -> PyResult<Pending> {
        let shared = self.0.get()?.clone();
        Ok(Pending::new(async move {
            let writer = shared.lock().await.take().ok_or(Error::Closed)?;
            writer.finish().await.map(|artifact| artifact.to_string())
        }))
    }
}
