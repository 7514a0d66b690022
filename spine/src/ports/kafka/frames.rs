//! Reads length-prefixed frames, within the node's memory budget.
//!
//! A produce request is received in steps. Its start needs no permit, so a client that a quota holds back takes no memory
//! from others. The rest is received at once, or in windows if it is larger than any other frame may be.

use std::{sync::Arc, time::Duration};

use arqon_proto::{FrameBuffer, limits};
use bytes::{Buf, BufMut, Bytes};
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
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
const PRODUCE_KEY: [u8; 2] = [0, 0];
/// Any batch that can be stored fits in a window.
const WINDOW_SIZE: usize = limits::BATCH_SIZE_MAX;

/// Why a connection ends, for logging only.
pub(super) type End = &'static str;
pub(super) const CLOSED: End = "the client closed the connection";
pub(super) const MALFORMED: End = "malformed request";

pub(super) struct Frames {
    stream: BufReader<Reader>,
    budget: Arc<Budget>,
    // The other fields describe the current frame.
    unreceived_size: usize,
    progress: Progress,
    memory: Option<OwnedSemaphorePermit>,
    /// Held if the frame is received in windows.
    windowed: Option<OwnedSemaphorePermit>,
}

fn check_size(size: usize, size_max: usize) -> Result<(), End> {
    if size > size_max {
        tracing::warn!(size, size_max, "a Kafka request is too large, or its client expects TLS");
        return Err("the request is too large");
    }
    Ok(())
}

impl Frames {
    pub(super) fn new(stream: Reader, budget: Arc<Budget>) -> Self {
        let stream = BufReader::new(stream);
        Self { stream, budget, unreceived_size: 0, progress: Progress::begin(), memory: None, windowed: None }
    }

    /// Resolves if the client closes the connection before it sends more.
    pub(super) async fn closed(&mut self) {
        if self.stream.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty()) {
            std::future::pending().await
        }
    }

    /// The next frame, with its memory permit if it is large. A frame over `size_max` bytes is not received.
    ///
    /// Of a large produce request this is only the start, and the caller must call [`Self::finish`].
    pub(super) async fn next(&mut self, size_max: usize) -> Result<(Bytes, Option<OwnedSemaphorePermit>), End> {
        let size =
            timeout(IDLE_TIMEOUT, self.stream.read_u32()).await.or(Err("idle timeout"))?.or(Err(CLOSED))? as usize;
        check_size(size, size_max)?;
        self.unreceived_size = size;
        self.progress = Progress::begin();
        let mut frame = Bytes::new();
        self.receive(&mut frame, size.min(FrameBuffer::SMALL_SIZE_MAX)).await?;
        if !self.is_complete() && !frame.starts_with(&PRODUCE_KEY) {
            check_size(size, limits::FRAME_SIZE_MAX)?;
            self.extend(&mut frame).await?;
        }
        Ok((frame, self.memory.take()))
    }

    /// Whether the whole frame has been received.
    pub(super) fn is_complete(&self) -> bool {
        self.unreceived_size == 0
    }

    pub(super) fn holds_memory(&self) -> bool {
        self.memory.is_some()
    }

    /// Appends more of the frame to `input`, the part that is not consumed yet. Returns false at the end of the frame, and
    /// if `input` fills a window.
    pub(super) async fn extend(&mut self, input: &mut Bytes) -> Result<bool, End> {
        if self.is_complete() || input.len() >= WINDOW_SIZE {
            return Ok(false);
        }
        let mut size = input.len() + self.unreceived_size;
        if self.memory.is_none() && size > limits::FRAME_SIZE_MAX {
            self.windowed = self.budget.windowed_frame().await;
            // The end of one window is copied to the next.
            self.memory = self.budget.frame(2 * WINDOW_SIZE).await;
        } else if self.memory.is_none() {
            self.memory = self.budget.frame(size).await;
        }
        if self.windowed.is_some() {
            size = size.min(WINDOW_SIZE);
        }
        self.progress.resume();
        self.receive(input, size).await.map(|()| true)
    }

    /// Consumes the next `size` bytes of the frame. Returns them, unless they exceed a window.
    pub(super) async fn take(&mut self, input: &mut Bytes, mut size: usize) -> Result<Option<Bytes>, End> {
        if size > input.len() + self.unreceived_size {
            return Err(MALFORMED);
        }
        if size <= WINDOW_SIZE {
            if size > input.len() {
                self.extend(input).await?;
            }
            return Ok(Some(input.split_to(size)));
        }
        while size > input.len() {
            size -= std::mem::take(input).len();
            self.extend(input).await?;
        }
        input.advance(size);
        Ok(None)
    }

    /// Skips what is left of a produce request, and releases its memory.
    pub(super) async fn finish(&mut self) -> Result<(), End> {
        while self.extend(&mut Bytes::new()).await? {}
        self.memory = None;
        self.windowed = None;
        Ok(())
    }

    /// Receives until `input` has `size` bytes.
    async fn receive(&mut self, input: &mut Bytes, size: usize) -> Result<(), End> {
        self.unreceived_size -= size - input.len();
        let mut buffer = Vec::<u8>::with_capacity(size).limit(size);
        buffer.put_slice(&std::mem::take(input));
        while buffer.has_remaining_mut() {
            match timeout(PROGRESS_TICK, self.stream.read_buf(&mut buffer)).await {
                Ok(Ok(0) | Err(_)) => return Err(CLOSED),
                Ok(Ok(count)) => self.progress.grow(count),
                Err(_) => {}
            }
            if self.progress.is_stalled(self.budget.frame_stall_max()) {
                return Err("the client stalled in the middle of a frame");
            }
        }
        *input = buffer.into_inner().into();
        Ok(())
    }
}
