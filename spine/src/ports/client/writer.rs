//! Writes responses to a client connection, coalescing queued responses into vectored writes without copying records.

use std::{io, io::IoSlice, sync::Arc, time::Duration};

use arqon_proto::{Batch, Gather, encode_frame, wire};
use bytes::Bytes;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::{Instant, timeout},
};
use wire::frame::Body;

use super::{
    budget::{Budget, Room},
    metrics::Metrics,
    requests::Outstanding,
};
use crate::partition::Receipt;

/// How often a blocked write is checked for a stall.
const WRITE_TICK: Duration = Duration::from_secs(1);
/// Timeout for shutting down the stream.
const SHUTDOWN_PATIENCE: Duration = Duration::from_secs(30);
/// Maximum number of responses coalesced into one write.
const GATHER_COUNT_MAX: usize = 128;
/// Gathered responses are flushed once they reach this many bytes.
const GATHER_SIZE: usize = 1 << 20;
/// Maximum buffer capacity for small pieces retained between writes, in bytes.
const GATHER_KEPT_SIZE_MAX: usize = 64 << 10;
/// Maximum number of slices in one vectored write.
const SLICE_COUNT_MAX: usize = 256;

/// The sending half of a connection, with or without TLS.
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// One answer, with what it holds until it is sent.
pub(super) struct Outgoing {
    head: Bytes,
    batches: Vec<Batch>,
    held: Held,
}

/// Resources released once a response has been sent.
#[derive(Default)]
pub(super) struct Held {
    pub(super) _room: Option<Room>,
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
    /// An answer without batches.
    pub(super) fn head(head: Bytes) -> Self {
        Self { head, batches: Vec::new(), held: Held::default() }
    }

    /// An answer with its batches; `held` is given back when it has been sent.
    pub(super) fn new(head: Bytes, batches: Vec<Batch>, held: Held) -> Self {
        Self { head, batches, held }
    }
}

// Awaits an I/O operation, failing if the client stalls for too long.
async fn patiently<T>(budget: &Budget, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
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

// Sets `is_begun` once the client may have received part of the data.
async fn write(gather: &Gather, stream: &mut Writer, budget: &Budget, is_begun: &mut bool) -> io::Result<()> {
    let mut slices = gather.slices();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let count = rest.len().min(SLICE_COUNT_MAX);
        let written = patiently(budget, stream.write_vectored(&rest[..count])).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        *is_begun = true;
        IoSlice::advance_slices(&mut rest, written);
    }
    // TLS may hold back what the socket had no room for.
    patiently(budget, stream.flush()).await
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
    while queue.recv_many(&mut waiting, GATHER_COUNT_MAX).await > 0 {
        let mut answers = waiting.drain(..).peekable();
        while let Some(answer) = answers.next() {
            gather.copy(&answer.head);
            // Small batches are copied, so drop each one immediately to avoid holding it twice.
            answer.batches.into_iter().for_each(|batch| gather.batch(&batch));
            held.push(answer.held);
            if gather.size() < GATHER_SIZE && answers.peek().is_some() {
                continue;
            }
            let mut is_begun = false;
            if let Err(error) = write(&gather, &mut stream, &budget, &mut is_begun).await {
                tracing::debug!(%error, "client does not take its answers");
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
    // The other side sees an orderly end; if it is gone already there is nothing to tell.
    timeout(SHUTDOWN_PATIENCE, stream.shutdown()).await.ok();
}

/// Writes one error to a client that has no session.
pub(super) async fn write_error(stream: &mut Writer, request_id: u64, error: wire::Error) -> io::Result<()> {
    let frame = wire::Frame { request_id, body: Some(Body::Error(error)) };
    let head = encode_frame(&frame, 0).map_err(io::Error::other)?;
    stream.write_all(&head).await?;
    stream.shutdown().await
}
