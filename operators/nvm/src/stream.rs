//! Publishes a capture while it is recorded.
//!
//! The device never waits for the bus: samples queue in memory, at most one capture per stream.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_audio::Sound;
use arqon_sdk::{Client, Error, JobScope, StreamOptions, wire::ErrorCode};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::timeout,
};

/// Chunks are mono, 32-bit little-endian floats.
const CHUNK_SCHEMA: &str = "arqonbus.nvm.chunk.v1";
const CHUNKS_PER_SECOND: usize = 10;
/// The longest that a stream may delay a result, or the daemon's exit.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// A stream times out this long after the planned end of its capture.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(30);

/// Tracks the streams that are still being written. Each holds a receiver.
#[derive(Clone, Default)]
pub(crate) struct OpenStreams(watch::Sender<()>);

impl OpenStreams {
    /// Waits until all have written their end, which their readers wait for.
    pub(crate) async fn finish(self) {
        if timeout(END_TIMEOUT, self.0.closed()).await.is_err() {
            tracing::warn!("a capture's stream is behind, and is left without an end");
        }
    }
}

/// A stream in progress. Dropping it aborts the stream.
pub(crate) struct LiveStream {
    has_gap: oneshot::Sender<bool>,
    task: JoinHandle<Option<String>>,
}

impl LiveStream {
    /// Streams what the returned sender gets, if `topic` exists. `offset` is the job's, and `length` the capture's.
    pub(crate) fn start(
        open: &OpenStreams,
        client: Client,
        topic: String,
        offset: u64,
        length: Duration,
        is_simulated: bool,
    ) -> (Self, mpsc::UnboundedSender<Sound>) {
        // The time tells apart the captures of a job that fires again.
        let time_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let id = format!("job-{offset}-{time_ms}");
        let (listener, parts) = mpsc::unbounded_channel();
        let (has_gap, outcome) = oneshot::channel();
        let scope = JobScope::current();
        let open = open.0.subscribe();
        let task = tokio::spawn(async move {
            let _open = open;
            if scope == JobScope::ReplayWithoutEffects {
                return None;
            }
            let writing = write(&client, &topic, &id, is_simulated, parts, outcome);
            let error = match timeout(length + BACKLOG_TIMEOUT, writing).await {
                Ok(Ok(is_complete)) => return is_complete.then_some(id),
                Ok(Err(error)) if error.code() == Some(ErrorCode::TargetNotFound) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(timeout) => timeout.to_string(),
            };
            tracing::warn!(topic, %error, "cannot stream the capture; the result is not affected");
            None
        });
        (Self { has_gap, task }, listener)
    }

    /// Call it after the sender was dropped. Returns the id of the stream if it is complete.
    pub(crate) async fn end(self, has_gap: bool) -> Option<String> {
        self.has_gap.send(has_gap).ok()?;
        let ended = timeout(END_TIMEOUT, self.task).await;
        ended.inspect_err(|_| tracing::warn!("the capture's stream is behind; the result omits it")).ok()?.ok()?
    }
}

/// Returns whether the stream is complete.
async fn write(
    client: &Client,
    topic: &str,
    id: &str,
    is_simulated: bool,
    mut parts: mpsc::UnboundedReceiver<Sound>,
    has_gap: oneshot::Receiver<bool>,
) -> Result<bool, Error> {
    let Some(Sound { rate, samples: mut pending }) = parts.recv().await else { return Ok(false) };
    let mut headers = vec![("sample-rate".to_owned(), rate.to_string())];
    if is_simulated {
        headers.push(("simulated".to_owned(), "true".to_owned()));
    }
    let mut writer = client.begin_stream(topic, id, StreamOptions { schema: CHUNK_SCHEMA.to_owned(), headers }).await?;
    let chunk_length = rate as usize / CHUNKS_PER_SECOND;
    let mut is_last = false;
    while !is_last {
        match parts.recv().await {
            Some(part) => pending.extend(part.samples),
            None => is_last = true,
        }
        let count = if is_last { pending.len() } else { pending.len() / chunk_length * chunk_length };
        for chunk in pending[..count].chunks(chunk_length) {
            let bytes: Vec<u8> = chunk.iter().flat_map(|sample| sample.to_le_bytes()).collect();
            writer.write(bytes).await?;
        }
        pending.drain(..count);
    }
    match has_gap.await {
        Ok(false) => writer.end().await.map(|()| true),
        Ok(true) => writer.abort("the capture has a gap").await.map(|()| false),
        Err(_) => writer.abort("the pulse did not complete").await.map(|()| false),
    }
}
