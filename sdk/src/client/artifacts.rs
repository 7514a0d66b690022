//! Uploading and downloading artifacts.

use std::path::Path;

use super::Client;
use crate::{
    artifacts::{
        Artifact, ArtifactReader, ArtifactWriter, REUSE_AGE_MS_MAX,
        files::{download, upload},
        topic::ArtifactTopic,
    },
    error::Error,
};

impl Client {
    /// Finds an artifact uploaded for `jobs_topic` in the last few hours, so that it need not be uploaded again.
    /// `digest` is the SHA-256 of the content.
    ///
    /// # Errors
    /// Same as [`Client::artifact_writer`].
    pub async fn find_artifact(&self, jobs_topic: &str, digest: &[u8; 32]) -> Result<Option<Artifact>, Error> {
        ArtifactTopic::open(&self.session, jobs_topic).await?.find_sealed(digest, REUSE_AGE_MS_MAX).await
    }

    /// Starts uploading an artifact for jobs of `jobs_topic` or their results. The first upload creates the artifacts
    /// topic, such as `genesis.artifacts` for `genesis.jobs`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it is not a jobs topic. `AUTHORIZATION_DENIED` without permission to publish to the
    /// artifacts topic, or without `admin` if that topic does not exist yet.
    pub async fn artifact_writer(&self, jobs_topic: &str) -> Result<ArtifactWriter, Error> {
        ArtifactWriter::open(ArtifactTopic::open(&self.session, jobs_topic).await?).await
    }

    /// Opens an artifact attached to a job or result. Requires permission to subscribe to the artifact's topic.
    ///
    /// # Errors
    /// `TARGET_NOT_FOUND` if it was deleted, `DAMAGED` if its location holds other data, or `AUTHORIZATION_DENIED`.
    pub async fn artifact_reader(&self, artifact: &Artifact) -> Result<ArtifactReader, Error> {
        ArtifactReader::open(self.router().clone(), artifact).await
    }

    /// Uploads a file as an artifact for jobs of `jobs_topic`. If an artifact with the same content exists, returns it
    /// without uploading. `progress` is called periodically with the number of bytes written.
    ///
    /// # Errors
    /// [`Error::Invalid`] naming the file if it is unreadable or too large for the topic, or the errors of
    /// [`Client::artifact_writer`] and [`crate::ArtifactWriter::write`].
    pub async fn put_artifact(
        &self,
        jobs_topic: &str,
        file: &Path,
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<Artifact, Error> {
        upload(&self.session, jobs_topic, file, progress).await
    }

    /// Downloads an artifact to a file, which is replaced atomically after the digest is verified. An existing file
    /// keeps its mode, a symlink is followed, and a FIFO or device gets the bytes as they arrive. `progress` is called
    /// periodically with the bytes received and the total.
    ///
    /// # Errors
    /// [`Error::Invalid`] naming the file if it cannot be written, or the errors of [`Client::artifact_reader`] and
    /// [`crate::ArtifactReader::next`].
    pub async fn get_artifact(
        &self,
        artifact: &Artifact,
        file: &Path,
        progress: &(dyn Fn(u64, u64) + Send + Sync),
    ) -> Result<(), Error> {
        download(self.artifact_reader(artifact).await?, file, progress).await
    }
}
