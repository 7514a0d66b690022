//! Maps each request frame that needs no flow control to its operation in `arqon_spine_api`.
//!
//! `Produce`, `Complete`, `Fetch`, `Work`, `WatchWork`, `StoreSteps`, `ReportJob` and `DescribeTopic` are handled in `requests.rs`.

use arqon_proto::{Need, wire};
use arqon_spine_api::{Api, Credentials, WorkerConnection, authorize};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};
use wire::frame::Body;

pub(super) async fn dispatch(
    api: &Api,
    credentials: &Credentials,
    connection: &WorkerConnection,
    request: Body,
) -> Result<Body, Error> {
    match request {
        Body::Ack(request) => api.jobs.ack(credentials, request).await.map(Body::Settled),
        Body::Nack(request) => api.jobs.nack(credentials, request).await.map(Body::Settled),
        Body::Renew(request) => api.jobs.renew(credentials, connection, request).await.map(Body::Settled),
        // Boxed, to keep the future small for the requests that every job needs.
        other => Box::pin(dispatch_rare(api, credentials, other)).await,
    }
}

async fn dispatch_rare(api: &Api, credentials: &Credentials, request: Body) -> Result<Body, Error> {
    let session = &*credentials.session();
    match request {
        Body::ListOffsets(request) => api.records.list_offsets(session, request).await.map(Body::OffsetsListed),
        Body::DescribeJob(request) => api.jobs.describe(session, request).await.map(Body::JobDescription),
        Body::CancelJob(request) => api.jobs.cancel(session, request).await.map(Body::JobDescription),
        Body::AnswerJob(request) => Box::pin(api.jobs.answer(session, *request)).await.map(Body::JobAnswered),
        Body::ListJobs(request) => Box::pin(api.job_listing.list(session, *request)).await.map(Body::JobList),
        Body::ReadJobLog(request) => api.job_listing.read_log(session, request).await.map(Body::JobLog),
        Body::ReadSteps(request) => Box::pin(api.job_listing.read_steps(session, *request)).await.map(Body::StepPage),
        Body::ConfigureQueue(request) => api.topics.configure_queue(session, request).await.map(Body::TopicDescription),
        Body::ChangeSchedule(request) => {
            Box::pin(api.schedules.change(session, *request)).await.map(Body::ScheduleList)
        }
        Body::ListSchedules(request) => api.schedules.list(session, request).await.map(Body::ScheduleList),
        Body::Fire(request) => api.rigs.fire(session, *request).await.map(Box::new).map(Body::Rig),
        Body::ReportPulse(request) => api.rigs.report_pulse(credentials, *request).await.map(Box::new).map(Body::Rig),
        Body::SilenceRig(request) => api.rigs.silence(session, *request).await.map(Box::new).map(Body::Rig),
        Body::AcknowledgePulses(request) => api.rigs.acknowledge(session, request).await.map(Box::new).map(Body::Rig),
        Body::ChangeBudget(request) => api.rigs.change_budget(session, request).await.map(Box::new).map(Body::Rig),
        Body::StopOperator(request) => {
            Box::pin(api.stops.stop(session, request)).await.map(Box::new).map(Body::StopStatus)
        }
        Body::WatchStop(request) => {
            Box::pin(api.stops.watch(session, *request)).await.map(Box::new).map(Body::StopStatus)
        }
        Body::ConsumerSync(request) => api.groups.sync_consumer(session, *request).await.map(Body::ConsumerAssignment),
        Body::CreateTopic(request) => api.topics.get_or_create(session, request).await.map(Body::TopicDescription),
        Body::PauseQueue(request) => api.queues.pause(session, request).await.map(Body::QueuePaused),
        Body::ListDeadLetters(request) => {
            api.queues.list_dead_letters(session, request).await.map(Body::DeadLettersListed)
        }
        Body::HandleDeadLetters(request) => {
            api.queues.handle_dead_letters(session, request).await.map(Body::DeadLettersHandled)
        }
        Body::WatchPolicies(request) => {
            until_outdated(api, api.policies.watch(session, request)).await.map(Body::Policies)
        }
        Body::FetchPolicy(request) => api.policies.fetch(session, request).map(Body::Policy),
        Body::ReportVerdicts(request) => api.policies.report_verdicts(session, request).map(Body::VerdictsTaken),
        Body::WatchIdentity(request) => {
            until_outdated(api, api.tokens.watch_identity(session, request)).await.map(Body::Identity)
        }
        Body::ReportRefusal(_) => Err(error(ErrorKind::Denied, "the Shield denied the request")),
        other => {
            // Authorize before rejecting, so that a client without the permission learns nothing more.
            if let Some(need) = Need::of(&other) {
                authorize(session, &need)?;
            }
            Err(invalid("body", "this frame type is not a client request"))
        }
    }
}

/// Ends a Shield's long poll when this node falls behind, so that the Shield asks another one.
async fn until_outdated<T>(api: &Api, poll: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::select! {
        response = poll => response,
        cause = api.topics.router.metadata.outdated() => Err(cause),
    }
}
