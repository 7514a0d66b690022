//! Reads frames from a client connection.

use std::{sync::Arc, time::Duration};

use arqon_proto::{DecodeError, FrameBuffer, frame_client, frame_size, wire};
use arqon_spine_core::error::invalid;
use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};

use super::budget::Budget;

/// Minimum transfer rate for a frame, in bytes per second.
const RATE_MIN: u64 = 256 << 10;
/// How far a frame may fall behind `RATE_MIN`.
const LATE_MAX: Duration = Duration::from_secs(30);
/// How often a frame's progress is checked while no data arrives.
pub(crate) const PROGRESS_TICK: Duration = Duration::from_secs(1);

/// Why there is no next frame.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The connection ended, between frames or within one.
    Closed,
    /// No data arrived before the idle timeout.
    Idle,
    /// The rest of a frame stopped arriving or is arriving too slowly.
    Stalled,
    /// The frame is malformed or exceeds its size limit.
    Malformed(DecodeError),
}

impl ReadError {
    pub(super) fn into_wire(self) -> wire::Error {
        let error = match self {
            Self::Closed => invalid("frame", "the connection was closed"),
            Self::Idle => invalid("frame", "timed out waiting for a frame"),
            Self::Stalled => invalid("frame", "timed out waiting for the rest of the frame"),
            Self::Malformed(cause) => invalid("frame", cause),
        };
        error.into()
    }
}

/// The receiving half of a connection, with or without TLS.
pub(crate) type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// One frame.
pub(super) struct Received {
    /// Client id on a multiplexed connection; 0 for the connection's owner.
    pub client: u64,
    pub frame: wire::Frame,
    pub body: Bytes,
    /// Total frame size in bytes.
    pub size: usize,
    /// Memory permit for a large frame, held until the frame is accounted for elsewhere.
    pub memory: Option<OwnedSemaphorePermit>,
}

/// Reads frames from one connection, within the memory budget.
pub(super) struct FrameReader {
    stream: Reader,
    buffer: FrameBuffer,
    budget: Arc<Budget>,
    is_shared: bool,
}

impl FrameReader {
    pub(super) fn new(stream: Reader, budget: Arc<Budget>) -> Self {
        Self { stream, buffer: FrameBuffer::default(), budget, is_shared: false }
    }

    /// Switches to multiplexed mode: frames carry a client id, and large frames do not wait for memory, since that
    /// would block other clients' frames.
    pub(super) fn share(&mut self) {
        self.is_shared = true;
    }

    /// The next frame. Waits before a large one until there is memory for it.
    ///
    /// # Errors
    /// [`ReadError`]; a frame over `size_max` bytes is rejected before it is received. After
    /// [`ReadError::Idle`], when no byte came for `idle_timeout`, it may be called again.
    pub(super) async fn next(&mut self, size_max: usize, idle_timeout: Duration) -> Result<Received, ReadError> {
        let mut memory = None;
        let mut progress = Progress::begin();
        loop {
            let size = frame_size(self.buffer.pending()).map_err(ReadError::Malformed)?;
            if let Some(size) = size.filter(|size| (FrameBuffer::SMALL_SIZE_MAX + 1..=size_max).contains(size))
                && memory.is_none()
                && !self.is_shared
            {
                memory = self.budget.frame(size).await;
                progress = Progress::begin();
            }
            if let Some(bytes) = self.buffer.next(size_max).map_err(ReadError::Malformed)? {
                let size = bytes.len();
                let client = if self.is_shared { frame_client(&bytes).map_err(ReadError::Malformed)? } else { 0 };
                let (frame, body) = wire::Frame::from_wire(bytes).map_err(ReadError::Malformed)?;
                return Ok(Received { client, frame, body, size, memory });
            }
            let is_partial = !self.buffer.pending().is_empty();
            let read_timeout = if is_partial { PROGRESS_TICK } else { idle_timeout };
            match timeout(read_timeout, self.stream.read_buf(&mut self.buffer.room())).await {
                Ok(Ok(0) | Err(_)) => return Err(ReadError::Closed),
                Ok(Ok(count)) => progress.grow(count),
                Err(_) if !is_partial => {
                    // Release the buffer: an idle client needs no more memory than a new one.
                    self.buffer = FrameBuffer::default();
                    return Err(ReadError::Idle);
                }
                Err(_) => {}
            }
            if is_partial && progress.is_stalled(self.budget.frame_stall_max()) {
                return Err(ReadError::Stalled);
            }
        }
    }
}

/// Tracks the progress of a partly received frame.
pub(crate) struct Progress {
    started: Instant,
    last_progress: Instant,
    size: u64,
}

impl Progress {
    pub(crate) fn begin() -> Self {
        let now = Instant::now();
        Self { started: now, last_progress: now, size: 0 }
    }

    pub(crate) fn grow(&mut self, count: usize) {
        self.last_progress = Instant::now();
        // The frame's timer starts with its first bytes.
        if self.size == 0 {
            self.started = self.last_progress;
        }
        self.size += count as u64;
    }

    /// Leaves out the time since the last progress, in which the node was not reading.
    pub(crate) fn resume(&mut self) {
        let pause = self.last_progress.elapsed();
        self.started += pause;
        self.last_progress += pause;
    }

    pub(crate) fn is_stalled(&self, stall_max: Duration) -> bool {
        let time_max = LATE_MAX + Duration::from_millis(self.size * 1_000 / RATE_MIN);
        self.last_progress.elapsed() > stall_max || self.started.elapsed() > time_max
    }
}
