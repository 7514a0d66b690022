//! Forwards a session's writes in order, while the policies of the later ones are already being evaluated.
//!
//! ```text
//!   read ─► evaluate ─► forward
//!           read ─► evaluate ──┴─► forward
//! ```

use std::sync::Arc;

use arqon_proto::wire::{self, frame::Body};
use arqon_sdk::Submitted;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::{PendingRequest, Requests, Responder, overloaded, to_wire};

/// Writes of one session that have been read and not yet forwarded. Beyond that, the Shield stops reading.
const UNFORWARDED_COUNT_MAX: usize = 4;

/// The writes that have not been forwarded yet.
pub(super) struct WriteOrder {
    permits: Arc<Semaphore>,
    /// Signalled when the last of them has been forwarded or refused.
    last: Option<oneshot::Receiver<()>>,
}

impl Default for WriteOrder {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(UNFORWARDED_COUNT_MAX)), last: None }
    }
}

/// A `Produce` or `Complete` request.
struct Write {
    responder: Arc<Responder>,
    pending: PendingRequest,
    produce: wire::Produce,
    /// The other parts of a `Complete` request.
    rest: Option<Box<wire::Complete>>,
    memory: [OwnedSemaphorePermit; 2],
}

/// What is left to do once a write has had its turn.
enum Forwarded {
    Produce(Submitted),
    /// Results are deduplicated by job, so their order does not matter.
    Complete(Box<wire::Complete>, Bytes),
}

impl Requests {
    /// Waits until all writes that have been read are forwarded, so that they outlive the session.
    pub(crate) async fn forward_writes(&mut self) {
        if let Some(last) = self.writes.last.take() {
            let _forwarded = last.await;
        }
    }

    /// `rest` has the other parts of a `Complete` request.
    pub(super) async fn handle_produce(
        &mut self,
        pending: PendingRequest,
        mut produce: wire::Produce,
        rest: Option<Box<wire::Complete>>,
        batch: Bytes,
        memory: Option<OwnedSemaphorePermit>,
    ) -> bool {
        let shared = self.responder.shared.clone();
        let Some(memory) = memory.or_else(|| shared.memory.reserve_batch(batch.len())) else {
            let rejection = overloaded("the Shield is out of memory for batches; retry later".to_owned());
            return self.responder.respond(pending, Err(rejection)).await;
        };
        let size = batch.len().min(shared.config.limits.receive_size) as u32;
        let Ok(received) = self.received.clone().acquire_many_owned(size).await else { return false };
        // Never trust a client's claim that a policy was applied.
        produce.judged_by.clear();
        let is_next = self.writes.permits.available_permits() == UNFORWARDED_COUNT_MAX;
        let has_policy = shared.policies.applies_to(&self.session.tenant, &produce.topic);
        let mut write = Write { responder: self.responder.clone(), pending, produce, rest, memory: [received, memory] };
        if is_next && !has_policy {
            let forwarded = write.forward(batch).await;
            self.tasks.spawn(write.respond(forwarded));
            return true;
        }
        let Ok(permit) = self.writes.permits.clone().acquire_owned().await else { return false };
        let (done, last) = oneshot::channel();
        let previous = self.writes.last.replace(last);
        let tenant = self.session.tenant.clone();
        self.tasks.spawn(async move {
            let evaluated = shared.policies.evaluate(&tenant, &mut write.produce, batch).await;
            if let Some(previous) = previous
                && previous.await.is_err()
            {
                // The session has ended, and the previous write was dropped.
                return;
            }
            let forwarded = match evaluated {
                Ok(batch) => write.forward(batch).await,
                Err(blocked) => Err(blocked),
            };
            let _is_last = done.send(());
            drop(permit);
            write.respond(forwarded).await;
        });
        true
    }
}

impl Write {
    async fn forward(&mut self, batch: Bytes) -> Result<Forwarded, wire::Error> {
        let produce = std::mem::take(&mut self.produce);
        if let Some(mut request) = self.rest.take() {
            request.produce = Some(produce);
            return Ok(Forwarded::Complete(request, batch));
        }
        self.responder.client.relay(produce, batch).await.map(Forwarded::Produce).map_err(|error| to_wire(&error))
    }

    async fn respond(self, forwarded: Result<Forwarded, wire::Error>) {
        let response = match forwarded {
            Ok(Forwarded::Produce(submitted)) => {
                let outcome = submitted.outcome().await;
                outcome.map(|produced| (Body::Produced(produced), Bytes::new())).map_err(|error| to_wire(&error))
            }
            Ok(Forwarded::Complete(request, batch)) => {
                let response = self.responder.client.request(Body::Complete(request), vec![batch]).await;
                response.map_err(|error| to_wire(&error))
            }
            Err(refusal) => Err(refusal),
        };
        drop(self.memory);
        self.responder.respond(self.pending, response).await;
    }
}
