//! Opening stream readers and writers.

use super::Client;
use crate::{
    error::Error,
    streams::{StreamOptions, StreamReader, StreamReaderOptions, StreamWriter},
};

impl Client {
    /// Opens a reader for one or all streams of `topic`.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an invalid id or topic, or the errors of [`Client::consumer`].
    pub async fn stream_reader(&self, topic: &str, options: StreamReaderOptions) -> Result<StreamReader, Error> {
        StreamReader::open(self.router().clone(), topic, options).await
    }

    /// Starts the stream `id` in the streams topic `topic`. An existing stream with that id ends, and its writer is
    /// fenced with `PRODUCER_FENCED`.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an invalid id, header or topic, or the error from writing the first event.
    pub async fn begin_stream(&self, topic: &str, id: &str, options: StreamOptions) -> Result<StreamWriter, Error> {
        StreamWriter::begin(&self.session, topic, id, options).await
    }

    /// Resumes the stream `id` after its last stored chunk, following a restart or an error. Fences the previous
    /// writer, like [`Client::begin_stream`].
    ///
    /// # Errors
    /// Same as [`Client::begin_stream`], and [`Error::Invalid`] if the stream has ended or is not found in the last
    /// 256 MiB of its partition.
    pub async fn resume_stream(&self, topic: &str, id: &str, options: StreamOptions) -> Result<StreamWriter, Error> {
        StreamWriter::resume(&self.session, topic, id, options).await
    }
}
