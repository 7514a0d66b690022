//! The handlers. `openapi.yaml` documents each under the name that it has here.

mod apps;
mod circuits;
mod cluster;
mod dead_letters;
mod documents;
mod events;
mod job_events;
mod jobs;
mod operators;
mod pipelines;
mod questions;
mod queues;
mod replays;
mod scan;
mod selection;
mod statistics;
mod topics;

use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use serde_json::Value;

use crate::call::Call;
use crate::error::Error;

pub(crate) enum Reply {
    /// An object.
    Json(StatusCode, Value),
    Download(Response),
}

impl From<Value> for Reply {
    fn from(document: Value) -> Self {
        Self::Json(StatusCode::OK, document)
    }
}

pub(crate) fn dispatch(operation_id: &str, call: Call) -> BoxFuture<'static, Result<Reply, Error>> {
    macro_rules! handlers {
        ($($id:literal => $handler:path,)*) => {
            match operation_id {
                $($id => $handler(call).ok_into().boxed(),)*
                _ => unreachable!("openapi.yaml has the operation {operation_id}, which has no handler"),
            }
        };
    }
    handlers! {
        "getSession" => cluster::session,
        "getCluster" => cluster::status,
        "listTenants" => cluster::tenants,
        "listPolicies" => cluster::policies,
        "getStatistics" => statistics::statistics,
        "getActivity" => statistics::activity,
        "listTopics" => topics::list,
        "getTopic" => topics::describe,
        "listGroups" => topics::groups,
        "resetGroup" => topics::reset_group,
        "listEvents" => scan::list,
        "publishEvent" => events::publish,
        "getEvent" => events::get,
        "getPayload" => events::payload,
        "getLineage" => events::lineage,
        "getArtifact" => events::artifact,
        "listJobs" => selection::list,
        "retryJobs" => selection::retry,
        "cancelJobs" => selection::cancel,
        "submitJob" => jobs::submit,
        "getJob" => jobs::get,
        "getJobLog" => jobs::log,
        "followJob" => job_events::follow,
        "getJobSteps" => jobs::steps,
        "retryJob" => jobs::retry,
        "cancelJob" => jobs::cancel,
        "listQuestions" => questions::list,
        "answerQuestion" => questions::answer,
        "listPipelines" => pipelines::list,
        "getPipeline" => pipelines::timeline,
        "retryPipeline" => pipelines::retry,
        "cancelPipeline" => pipelines::cancel,
        "changeQueue" => queues::change,
        "getBudget" => queues::budget,
        "changeBudget" => queues::change_budget,
        "acknowledgePulses" => queues::acknowledge,
        "listSchedules" => queues::schedules,
        "changeSchedule" => queues::change_schedule,
        "runSchedule" => queues::run_schedule,
        "listDeadLetters" => dead_letters::list,
        "changeDeadLetters" => dead_letters::change,
        "listCircuits" => circuits::list,
        "changeCircuit" => circuits::change,
        "listOperators" => operators::list,
        "listOperatorVersions" => operators::versions,
        "stopOperator" => operators::stop,
        "resumeOperator" => operators::resume,
        "listApps" => apps::list,
        "replayApp" => apps::replay,
        "getAppFindings" => apps::findings,
        "promoteApp" => apps::promote,
        "undoApp" => apps::undo,
        "listReplays" => replays::list,
        "startReplay" => replays::start,
        "getReplay" => replays::describe,
        "changeReplay" => replays::change,
        "compareReplay" => replays::compare,
        "getReplayedJob" => replays::job,
        "promoteReplay" => replays::promote,
        "undoPromotion" => replays::undo,
    }
}

/// The value that `choices` pairs with the `action` parameter.
fn action<T: Copy>(call: &Call, choices: &[(&str, T)]) -> Result<T, Error> {
    let chosen = choices.iter().find(|(name, _)| call.get("action") == Some(name)).map(|(_, value)| *value);
    let names = || Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
    chosen.ok_or_else(|| Error::invalid("action", format_args!("expected one of {}", names())))
}
