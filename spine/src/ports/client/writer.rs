//! Writes responses to a client connection, coalescing queued responses into vectored writes without copying records.

use std::{io, io::IoSlice, sync::Arc, time::Duration};

use arqon_proto::{Batch, Gather, wire};
use arqon_raft::Coalescer;
use arqon_spine_partition::Receipt;
use bytes::Bytes;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::{Instant, timeout},
};
use wire::frame::Body;

use super::{
    budget::{Budget, Reservation},
    metrics::Metrics,
    requests::Outstanding,
};

/// How often a blocked write is checked for a stall.
const WRITE_TICK: Duration = Duration::from_secs(1);
/// Timeout for shutting down the stream.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of responses coalesced into one write.
const GATHER_COUNT_MAX: usize = 128;
/// Gathered responses are flushed once they reach this many bytes.
const GATHER_SIZE: usize = 1 << 20;
/// Maximum buffer capacity for small pieces retained between writes, in bytes.
const GATHER_KEPT_SIZE_MAX: usize = 64 << 10;
/// Maximum number of slices in one vectored write.
const SLICE_COUNT_MAX: usize = 256;

/// The sending half of a connection, with or without TLS.
pub(crate) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A response, with the resources that it holds until it is sent.
pub(super) struct Outgoing {
    head: Bytes,
    batches: Vec<Batch>,
    held: Held,
}

/// Resources released once a response has been sent.
#[derive(Default)]
pub(super) struct Held {
    pub(super) _memory: Option<Reservation>,
    pub(super) _outstanding: Option<Outstanding>,
    /// Receipt for leased jobs, which return to their queue if nothing was sent.
    pub(super) receipt: Option<Receipt>,
}

impl Held {
    fn sent(self) {
        if let Some(receipt) = self.receipt {
            receipt.confirm();
        }
    }
}

impl Outgoing {
    /// A response without batches.
    pub(super) fn head(head: Bytes) -> Self {
        Self { head, batches: Vec::new(), held: Held::default() }
    }

    /// A response with batches; `held` is released once it has been sent.
    pub(super) fn new(head: Bytes, batches: Vec<Batch>, held: Held) -> Self {
        Self { head, batches, held }
    }
}

// Awaits an I/O operation, failing if the client stalls for too long.
async fn with_stall_timeout<T>(budget: &Budget, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::pin!(operation);
    let began = Instant::now();
    loop {
        match timeout(WRITE_TICK, &mut operation).await {
            Ok(ended) => return ended,
            Err(_) if began.elapsed() > budget.sending_stall_max() => return Err(io::ErrorKind::TimedOut.into()),
            Err(_) => {}
        }
    }
}

/// Sets `is_begun` once the client may have received part of the data.
pub(crate) async fn write(
    mut slices: Vec<IoSlice<'_>>,
    stream: &mut Writer,
    budget: &Budget,
    is_begun: &mut bool,
) -> io::Result<()> {
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let count = rest.len().min(SLICE_COUNT_MAX);
        let written = with_stall_timeout(budget, stream.write_vectored(&rest[..count])).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        *is_begun = true;
        IoSlice::advance_slices(&mut rest, written);
    }
    // TLS may still buffer data that the socket did not accept.
    with_stall_timeout(budget, stream.flush()).await
}

/// Writes responses until all senders are dropped or the client disconnects.
pub(super) async fn run(
    mut stream: Writer,
    mut queue: mpsc::Receiver<Outgoing>,
    metrics: Arc<Metrics>,
    budget: Arc<Budget>,
) {
    let mut waiting = Vec::with_capacity(GATHER_COUNT_MAX);
    let mut gather = Gather::default();
    let mut held = Vec::new();
    let mut coalescer = Coalescer::default();
    while let Some(first) = queue.recv().await {
        coalescer.gather().await;
        waiting.push(first);
        waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(GATHER_COUNT_MAX - 1));
        coalescer.wrote(waiting.len());
        let mut responses = waiting.drain(..).peekable();
        while let Some(response) = responses.next() {
            gather.copy(&response.head);
            // Small batches are copied, so drop each one immediately to avoid holding it twice.
            response.batches.into_iter().for_each(|batch| gather.batch(&batch));
            held.push(response.held);
            if gather.size() < GATHER_SIZE && responses.peek().is_some() {
                continue;
            }
            let mut is_begun = false;
            if let Err(error) = write(gather.slices(), &mut stream, &budget, &mut is_begun).await {
                tracing::debug!(%error, "cannot write responses to a client");
                if is_begun {
                    held.into_iter().for_each(Held::sent);
                }
                return;
            }
            metrics.sent_size.inc_by(gather.size() as u64);
            if gather.size() > GATHER_KEPT_SIZE_MAX {
                gather = Gather::default();
            } else {
                gather.clear();
            }
            // Releases the responses' memory permits.
            held.drain(..).for_each(Held::sent);
        }
    }
    // Close the connection cleanly. Errors do not matter: the client may already be gone.
    timeout(SHUTDOWN_TIMEOUT, stream.shutdown()).await.ok();
}

/// Writes one error to a client that has no session.
pub(super) async fn write_error(stream: &mut Writer, request_id: u64, error: wire::Error) -> io::Result<()> {
    let frame = wire::Frame { request_id, body: Some(Body::Error(error)) };
    let head = frame.to_wire(0, 0).map_err(io::Error::other)?;
    stream.write_all(&head).await?;
    stream.shutdown().await
}
