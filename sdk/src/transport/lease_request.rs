//! Lease requests whose response was lost. The worker sends their names to the leader, which redelivers the jobs
//! immediately.

use std::sync::Arc;

use arqon_proto::{RetryLayer, WorkRequestId, wire};
use tokio::runtime::Handle;
use wire::frame::Body;

use super::router::{Router, Target};
use crate::error::Error;

/// The request to send when `body` got no response, if the retry must differ from it.
pub(crate) fn for_retry(body: &Body, to_shield: bool) -> Option<Body> {
    let Body::Work(work) = body else { return None };
    let request = WorkRequestId(work.request).next_retry(resender(to_shield)).0;
    Some(Body::Work(wire::Work { request, ..work.clone() }))
}

fn resender(to_shield: bool) -> RetryLayer {
    if to_shield { RetryLayer::ToShield } else { RetryLayer::ToNode }
}

/// Guard for a pending lease request. If dropped before the response arrives, it returns the leased jobs.
pub(crate) struct PendingLeaseRequest {
    router: Arc<Router>,
    work: Option<wire::Work>,
    /// Whether the caller named the request and will retry under that name.
    is_named: bool,
}

impl PendingLeaseRequest {
    /// Returns a guard if `body` is a lease request, and names the request if it has no name.
    pub(crate) fn new(router: &Arc<Router>, body: &mut Body) -> Option<Self> {
        let work = match body {
            Body::Work(work) => work,
            Body::Complete(request) => request.next.as_mut()?,
            _ => return None,
        };
        let is_named = work.request > 0;
        if !is_named {
            work.request = WorkRequestId::new(rand::random()).0;
        }
        Some(Self { router: router.clone(), work: Some(work.clone()), is_named })
    }

    pub(crate) fn ended<T>(mut self, answer: &Result<T, Error>) {
        if self.is_named || answer.as_ref().map_or_else(|error| !error.is_transient(), |_| true) {
            self.work = None;
        }
    }
}

impl Drop for PendingLeaseRequest {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            abandon(&self.router, work);
        }
    }
}

/// Cancels the request `work`, which may still be waiting at the leader, and returns any jobs that it leased.
pub(crate) fn abandon(router: &Arc<Router>, work: wire::Work) {
    let by = resender(router.is_websocket());
    return_leases(router, wire::Work { request: WorkRequestId(work.request).max_retry_id(by).0, ..work });
}

/// Tells the leader, in the background, that the jobs of `work` are no longer wanted. `work` has a higher name than
/// before. If this fails, the leases simply expire.
pub(crate) fn return_leases(router: &Arc<Router>, work: wire::Work) {
    // Without a runtime the process ends, and its connections with it.
    let Ok(runtime) = Handle::try_current() else { return };
    let router = router.clone();
    runtime.spawn(async move {
        let target = Target::Leader { topic: work.topic.clone(), partition: work.partition };
        let body = Body::Work(wire::Work { jobs_max: 0, wait_ms: 0, ..work });
        if let Err(error) = router.request(&target, &body, &[], 0, "return unwanted jobs").await {
            tracing::debug!(%error, "cannot return unwanted jobs; they are redelivered when their leases expire");
        }
    });
}
