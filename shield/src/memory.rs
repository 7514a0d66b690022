//! Memory budgets shared by all clients.
//!
//! | use | total limit | limit per client | a client over the limit |
//! |---|---|---|---|
//! | partial messages, above 16 KiB | `total_receive_size` | 1/16 of free memory | is disconnected, and reconnects |
//! | unacknowledged batches | the same budget | `receive_size` | is told to retry |
//! | unsent responses | `total_send_size`, plus one per client | 1/16 of free memory, or one | waits until it reads |
//!
//! So clients that stall mid-message or stop reading leave memory for the others until they are disconnected.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use antidote::{Mutex, MutexGuard};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use crate::{Limits, tls::Stream};

/// Bytes of a message that are not charged to the shared budget.
const UNCHARGED_SIZE: usize = 16 << 10;
/// One client may use the free memory divided by this.
pub(crate) const FREE_MEMORY_DIVISOR: usize = 16;
/// Header size of a client's control frame.
const CONTROL_HEADER_SIZE: usize = 6;

/// The shared budgets, in bytes.
pub(crate) struct Memory {
    received: Arc<Semaphore>,
    sending: Arc<Semaphore>,
}

impl Memory {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            received: Arc::new(Semaphore::new(limits.total_receive_size)),
            sending: Arc::new(Semaphore::new(limits.total_send_size)),
        }
    }

    /// Reserves `size` bytes for a batch until it is acknowledged, if available.
    pub(crate) fn reserve_batch(&self, size: usize) -> Option<OwnedSemaphorePermit> {
        take(&self.received, size)
    }

    /// Reserves `size` bytes for a response until it is sent, unless the client already holds more than its share.
    pub(crate) fn reserve_response(&self, size: usize, held: usize) -> Option<OwnedSemaphorePermit> {
        if held > self.sending.available_permits() / FREE_MEMORY_DIVISOR { None } else { take(&self.sending, size) }
    }

    /// Wraps `stream` so that incoming bytes are charged to the budget.
    pub(crate) fn count(&self, stream: Box<dyn Stream>) -> (MeteredStream, Incoming) {
        let incoming = Incoming::default();
        (MeteredStream { stream, received: self.received.clone(), incoming: incoming.clone() }, incoming)
    }
}

fn take(semaphore: &Arc<Semaphore>, size: usize) -> Option<OwnedSemaphorePermit> {
    semaphore.clone().try_acquire_many_owned(u32::try_from(size).ok()?).ok()
}

/// The message that a client is sending.
#[derive(Clone, Default)]
pub(crate) struct Incoming(Arc<Mutex<Partial>>);

#[derive(Default)]
struct Partial {
    size: usize,
    memory: Option<OwnedSemaphorePermit>,
    /// There was no memory for the rest.
    is_out_of_memory: bool,
}

impl Incoming {
    fn lock(&self) -> MutexGuard<'_, Partial> {
        self.0.lock()
    }

    /// Marks the message as complete, and returns the permit for its bytes above the free allowance.
    pub(crate) fn complete(&self) -> Option<OwnedSemaphorePermit> {
        let mut partial = self.lock();
        partial.size = 0;
        partial.memory.take()
    }

    /// Excludes an interleaved control frame from the size of the current message.
    pub(crate) fn exclude_control_frame(&self, payload_size: usize) {
        let mut partial = self.lock();
        partial.size = partial.size.saturating_sub(CONTROL_HEADER_SIZE + payload_size);
    }

    /// The bytes of it that have arrived.
    pub(crate) fn size(&self) -> usize {
        self.lock().size
    }

    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.lock().is_out_of_memory
    }
}

/// A client connection that fails when there is no memory for incoming data.
pub(crate) struct MeteredStream {
    stream: Box<dyn Stream>,
    received: Arc<Semaphore>,
    incoming: Incoming,
}

impl AsyncRead for MeteredStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        let size = buffer.filled().len() - before;
        let mut partial = this.incoming.lock();
        partial.size += size;
        if partial.size > UNCHARGED_SIZE {
            let held = partial.memory.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
            let share = (this.received.available_permits() + held) / FREE_MEMORY_DIVISOR;
            let more = if held + size <= share { take(&this.received, size) } else { None };
            let Some(more) = more else {
                partial.is_out_of_memory = true;
                return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
            };
            match &mut partial.memory {
                Some(memory) => memory.merge(more),
                none => *none = Some(more),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
