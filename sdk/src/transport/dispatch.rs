//! Chooses the server that must answer each kind of request.

use std::sync::Arc;

use arqon_proto::wire;
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout_at};
use wire::{ErrorCode, frame::Body};

use super::{
    lease_request::PendingLeaseRequest,
    router::{Router, Target},
};
use crate::{
    error::{Error, timed_out},
    limits::STOP_WAIT_MS,
};

/// How long a node scans for one page of jobs or logs.
const SCAN_WAIT_MS: u32 = 1_000;
/// How long a node may follow handovers for one request.
const FOLLOW_WAIT_MS: u32 = 5_000;

impl Router {
    /// Sends any request except `Produce` to the server that must answer it, with retries. Produce requests must stay in
    /// order, so they go through a producer or a lane.
    pub(crate) async fn dispatch(self: &Arc<Self>, mut body: Body, payload: &[Bytes]) -> Result<(Body, Bytes), Error> {
        if let Some(response) = self.check_effects(&body).await? {
            return Ok((response, Bytes::new()));
        }
        let leader = |topic: &str, partition| Target::Leader { topic: topic.to_owned(), partition };
        let replica = |topic: &str, partition| Target::Replica { topic: topic.to_owned(), partition };
        let (target, wait_ms, what) = match body {
            Body::DescribeTopic(describe) => {
                let description = self.describe_topic(&describe.topic).await?;
                return Ok((Body::TopicDescription(description.split_added()), Bytes::new()));
            }
            Body::Fetch(ref f) if f.any_replica => (replica(&f.topic, f.partition), f.wait_ms, "fetch from"),
            Body::Fetch(ref f) => (leader(&f.topic, f.partition), f.wait_ms, "fetch from"),
            Body::ListOffsets(ref l) if l.any_replica => (replica(&l.topic, l.partition), 0, "list offsets of"),
            Body::ListOffsets(ref l) => (leader(&l.topic, l.partition), 0, "list offsets of"),
            Body::Work(ref w) if w.is_permission_check() => return self.send_permission_check(w).await,
            Body::Work(ref w) => (leader(&w.topic, w.partition), w.wait_ms, "lease jobs of"),
            Body::Complete(request) => return Box::pin(self.complete(request, payload)).await,
            Body::Ack(ref a) => (leader(&a.topic, a.partition), 0, "acknowledge jobs of"),
            Body::Nack(ref n) => (leader(&n.topic, n.partition), 0, "nack jobs of"),
            Body::Renew(ref r) => (leader(&r.topic, r.partition), r.wait_ms, "renew leases of"),
            Body::Fire(ref f) => (leader(&f.topic, 0), 0, "record a pulse of"),
            Body::ReportPulse(ref r) => (leader(&r.topic, 0), 0, "report a pulse of"),
            Body::SilenceRig(ref s) => (leader(&s.topic, 0), 0, "silence the rig of"),
            Body::AcknowledgePulses(ref a) => (leader(&a.topic, 0), 0, "acknowledge the open pulses of"),
            Body::ChangeBudget(ref c) => (leader(&c.topic, 0), 0, "access the budget of"),
            Body::WatchStop(ref watch) if !watch.operator_id.is_empty() => {
                return Box::pin(self.watch_stop_hedged(watch)).await;
            }
            Body::WatchStop(ref watch) => (Target::Any, watch.wait_ms, "look up an operator's stop"),
            Body::StopOperator(ref request) => {
                if request.stop.as_ref().is_some_and(|stop| !stop.lifted)
                    && let Some(status) = Box::pin(self.broadcast_stop(&body)).await
                {
                    return Ok((Body::StopStatus(status), Bytes::new()));
                }
                // This retries, and chooses the error to report.
                (Target::Any, STOP_WAIT_MS, "stop or resume an operator")
            }
            Body::DescribeJob(ref d) if d.pipeline.is_some() => {
                (leader(&d.topic, d.partition), FOLLOW_WAIT_MS, "follow a pipeline of")
            }
            Body::ListJobs(ref l) if l.pipelines => {
                (leader(&l.topic, l.partition), SCAN_WAIT_MS + FOLLOW_WAIT_MS, "list pipelines of")
            }
            Body::DescribeJob(ref d) => (leader(&d.topic, d.partition), 0, "describe a job of"),
            Body::CancelJob(ref c) => (leader(&c.topic, c.partition), 0, "cancel a job of"),
            Body::AnswerJob(ref a) => (leader(&a.topic, a.partition), 0, "answer a question of"),
            Body::ListJobs(ref l) => (leader(&l.topic, l.partition), SCAN_WAIT_MS, "list jobs of"),
            Body::ReadJobLog(ref r) => {
                (leader(&r.topic, r.partition), r.wait_ms.saturating_add(SCAN_WAIT_MS), "read a job's log in")
            }
            Body::ReportJob(ref r) => (leader(&r.topic, r.partition), 0, "report on a job of"),
            Body::StoreSteps(ref s) => (leader(&s.topic, s.partition), 0, "store a step of"),
            Body::ReadSteps(ref r) => (leader(&r.topic, r.partition), SCAN_WAIT_MS, "read the steps of a job in"),
            Body::ChangeSchedule(_) | Body::ListSchedules(_) => (Target::Any, 0, "manage schedules"),
            Body::ConsumerSync(ref sync) => (Target::Any, sync.wait_ms, "sync with a consumer group"),
            Body::CreateTopic(_) => (Target::Any, 0, "create a topic"),
            Body::PauseQueue(_) | Body::ConfigureQueue(_) | Body::ListDeadLetters(_) | Body::HandleDeadLetters(_) => {
                (Target::Any, 0, "manage a queue")
            }
            Body::WatchPolicies(ref watch) => (Target::Any, watch.wait_ms, "watch policies"),
            Body::FetchPolicy(_) => (Target::Any, 0, "fetch a policy"),
            Body::ReportVerdicts(_) => (Target::Any, 0, "report verdicts"),
            Body::ReportRefusal(_) => (Target::Any, 0, "report a denied request"),
            Body::WatchIdentity(ref watch) => (Target::Any, watch.wait_ms, "watch identity settings"),
            Body::Ping(_) => (Target::Any, 0, "ping"),
            _ => return Err(Error::invalid("request", "is not a client request")),
        };
        let what = match &target {
            Target::Leader { topic, partition } | Target::Replica { topic, partition } => {
                format!("{what} {topic}/{partition}")
            }
            _ => what.to_owned(),
        };
        let pending = PendingLeaseRequest::new(self, &mut body);
        let answer = self.request(&target, &body, payload, wait_ms, &what).await;
        if let Some(pending) = pending {
            pending.ended(&answer);
        }
        answer
    }

    /// Makes a single attempt. After a transient error, the caller sends the results and the ack separately.
    pub(crate) async fn complete(
        self: &Arc<Self>,
        request: Box<wire::Complete>,
        payload: &[Bytes],
    ) -> Result<(Body, Bytes), Error> {
        let produce = request.produce.as_ref().ok_or_else(|| Error::invalid("produce", "is missing"))?;
        payload.iter().find(|part| !part.is_empty()).ok_or_else(|| Error::invalid("batch", "is missing"))?;
        let target = Target::Leader { topic: produce.topic.clone(), partition: produce.partition };
        let deadline = Instant::now() + self.options.attempt_timeout.min(self.options.request_timeout);
        let connected = timeout_at(deadline, self.connect(&target)).await;
        let connected = connected.unwrap_or_else(|_| Err(timed_out("complete jobs", "no connection")));
        let connection = connected.inspect_err(|error| self.learn(&target, error))?;
        let mut body = Body::Complete(request);
        let pending = PendingLeaseRequest::new(self, &mut body);
        let answer = match connection.exchange(body, payload, deadline).await {
            Ok((Body::Error(error), _)) => Err(error.into()),
            Err(error) if error.is_transient() => Err(Error::server(ErrorCode::UnknownOutcome, "no response")),
            answer => answer,
        };
        pending.into_iter().for_each(|pending| pending.ended(&answer));
        answer.inspect_err(|error| self.learn(&target, error))
    }

    /// Sends a stop to all servers at once, so that a frozen one does not delay it. `None` if none accepts it.
    async fn broadcast_stop(&self, request: &Body) -> Option<Box<wire::StopStatus>> {
        // A Shield may wait that long for a frozen node before it responds.
        let wait_ms = u64::from(STOP_WAIT_MS) * if self.is_websocket() { 2 } else { 1 };
        let deadline = Instant::now() + std::time::Duration::from_millis(wait_ms);
        let send = |server| async move {
            let connection = match self.connection(&server).await {
                Err(error) if error.is_quota_exceeded() => self.brief_connection(&server).await?.into(),
                connected => connected?,
            };
            match connection.exchange(request.clone(), &[], deadline).await? {
                (Body::StopStatus(status), _) => Ok(status),
                (Body::Error(error), _) => Err(Error::from(error)),
                _ => Err(Error::unexpected("a node")),
            }
        };
        let mut responses: FuturesUnordered<_> = self.seeds().iter().cloned().map(send).collect();
        let mut unstored = None;
        while let Some(response) = responses.next().await {
            match response {
                Ok(status) if status.not_stored.is_empty() => return Some(status),
                Ok(status) => unstored = Some(status),
                Err(error) => tracing::debug!(%error, "a server did not take the stop"),
            }
        }
        unstored
    }

    /// Makes a single attempt on any server, because the check needs no leader.
    pub(crate) async fn send_permission_check(&self, check: &wire::Work) -> Result<(Body, Bytes), Error> {
        let deadline = Instant::now() + self.options.attempt_timeout;
        match self.any().await?.exchange(Body::Work(check.clone()), &[], deadline).await? {
            (Body::Error(error), _) => Err(error.into()),
            answer => Ok(answer),
        }
    }
}
