//! Reads length-prefixed frames, within the node's memory budget.

use std::{sync::Arc, time::Duration};

use arqon_proto::FrameBuffer;
use bytes::{BufMut, Bytes};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    sync::OwnedSemaphorePermit,
    time::timeout,
};

use crate::ports::client::{
    budget::Budget,
    reader::{PROGRESS_TICK, Progress, Reader},
};

/// As in Kafka. Its clients close idle connections a minute earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a connection ends, for logging only.
pub(super) type End = &'static str;
pub(super) const CLOSED: End = "the client closed the connection";

pub(super) struct Frames {
    stream: BufReader<Reader>,
    budget: Arc<Budget>,
}

impl Frames {
    pub(super) fn new(stream: Reader, budget: Arc<Budget>) -> Self {
        Self { stream: BufReader::new(stream), budget }
    }

    /// Resolves if the client closes the connection before it sends more.
    pub(super) async fn closed(&mut self) {
        if self.stream.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty()) {
            std::future::pending().await
        }
    }

    /// The next frame, with its memory permit if it is large. A frame over `size_max` bytes is not received.
    pub(super) async fn next(&mut self, size_max: usize) -> Result<(Bytes, Option<OwnedSemaphorePermit>), End> {
        let size =
            timeout(IDLE_TIMEOUT, self.stream.read_u32()).await.or(Err("idle timeout"))?.or(Err(CLOSED))? as usize;
        if size > size_max {
            tracing::warn!(size, size_max, "a Kafka request is too large, or its client expects TLS");
            return Err("the request is too large");
        }
        let memory = if size > FrameBuffer::SMALL_SIZE_MAX { self.budget.frame(size).await } else { None };
        let (mut frame, mut progress) = (Vec::with_capacity(size).limit(size), Progress::begin());
        while frame.has_remaining_mut() {
            match timeout(PROGRESS_TICK, self.stream.read_buf(&mut frame)).await {
                Ok(Ok(0) | Err(_)) => return Err(CLOSED),
                Ok(Ok(count)) => progress.grow(count),
                Err(_) => {}
            }
            if progress.is_stalled(self.budget.frame_stall_max()) {
                return Err("the client stalled in the middle of a frame");
            }
        }
        Ok((frame.into_inner().into(), memory))
    }
}
