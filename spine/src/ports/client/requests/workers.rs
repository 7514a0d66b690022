//! The requests with which workers get jobs: `Work`, `Complete` and `WatchWork` (ADR 57).

use std::{sync::Arc, time::Duration};

use arqon_proto::{Watch, limits, planted, wire, wire::frame::Body};
use arqon_spine_api::authorize;
use arqon_spine_core::{error::invalid, panics::catch_panic};
use arqon_spine_partition::PollKind;
use bytes::Bytes;
use futures_util::{FutureExt, future::join};
use tokio::time::sleep;

use super::{Reply, Response, Shared, Ticket};
use crate::ports::client::budget::Reservation;

impl Shared {
    pub(super) async fn work(&self, mut request: wire::Work, kind: PollKind) -> Response {
        let session = self.credentials.session();
        if request.is_permission_check() {
            self.port.api.jobs.check_worker(&session, &request)?;
            return Ok(Reply::plain(Body::Leased(wire::Leased::default())));
        }
        let (partition, operator) = self.port.api.jobs.admit_worker(&session, &mut request)?;
        if !request.sees_added_partitions {
            self.port.api.topics.check_partial_worker(&session, &request)?;
        }
        // A client that does not read gets no more jobs.
        drop(self.share.lock_responses().await);
        let (leased, batches, receipt) =
            self.port.api.jobs.lease(&session, &partition, request, operator, kind).await?;
        Ok(Reply { body: Body::Leased(leased), batches, quota: None, receipt: Some(receipt) })
    }

    pub(super) async fn accept_complete(
        self: Arc<Self>,
        ticket: Ticket,
        mut request: Box<wire::Complete>,
        body: Bytes,
        received: Option<Reservation>,
    ) -> bool {
        let produce = request.produce.take().unwrap_or_default();
        if let Err(denied) = authorize(&self.credentials.session(), &produce) {
            return self.respond(ticket, Err(denied)).await;
        }
        // With less durability, a job could be settled and its result lost.
        if produce.lease_tokens.is_empty() || produce.durability != i32::from(wire::Durability::MajorityFsync) {
            let error = invalid("produce", "Complete needs results with lease tokens, at the default durability");
            return self.respond(ticket, Err(error)).await;
        }
        self.accept_produce(ticket, produce, Some(request), body, received).await
    }

    /// Serves the rest of a `Complete` request whose results have committed. The client repeats a part that fails as a
    /// request of its own, and then learns the reason.
    pub(super) async fn settle_and_lease(&self, produced: wire::Produced, request: wire::Complete) -> Response {
        planted::crash_point("result-unsettled");
        let may_linger = request.next.as_ref().is_some_and(|next| next.wait_ms > 0);
        let settling = self.port.api.jobs.ack_completed(&self.credentials, request.ack.unwrap_or_default(), may_linger);
        let leasing = async {
            let mut next = request.next?;
            next.wait_ms = next.wait_ms.min(limits::COMPLETE_WAIT_MS_MAX);
            tokio::select! {
                biased;
                () = self.end() => None,
                reply = self.work(next, PollKind::Next) => reply.ok(),
            }
        };
        let (settled, leased) = join(settling, leasing).await;
        let mut completed = Box::new(wire::Completed { produced: Some(produced), settled: settled.ok(), leased: None });
        // Jobs in a dropped reply return to their queue.
        let may_deliver = !*self.ended.borrow() && self.port.router.metadata.require_usable().is_ok();
        let Some(Reply { body: Body::Leased(leased), batches, quota, receipt }) = leased.filter(|_| may_deliver) else {
            return Ok(Reply::plain(Body::Completed(completed)));
        };
        completed.leased = Some(leased);
        Ok(Reply { body: Body::Completed(completed), batches, quota, receipt })
    }

    pub(super) async fn accept_watch(self: Arc<Self>, ticket: Ticket, request: wire::WatchWork) -> bool {
        let wait = Duration::from_millis(request.wait_ms.min(limits::POLL_WAIT_MS_MAX).into());
        let update = match self.watches.update(request, |work, count| self.start_watch(work, count)) {
            Ok(update) => update,
            Err(problem) => return self.respond(ticket, Err(invalid("add", problem))).await,
        };
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = self.watches.respond(update, sleep(wait)) => ended,
                () = self.end() => return,
            };
            Box::pin(self.respond(ticket, Ok(Reply::plain(Body::WorkReady(ended))))).await;
        });
        true
    }

    fn start_watch(&self, work: wire::Work, partition_count: u32) -> Option<Watch> {
        let permit = self.share.try_watch()?;
        let port = self.port.clone();
        let session = self.credentials.session();
        let watch = async move {
            let _permit = permit;
            catch_panic(port.api.jobs.watch(&session, work, partition_count)).await.unwrap_or(false)
        };
        Some(watch.boxed())
    }
}
