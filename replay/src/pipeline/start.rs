//! Starts a pipeline replay. It makes progress only while a client drives it.

use arqon_admin::{Connector, Control, Error, Progress, ProgressFn};
use arqon_proto::wire;

use super::plan::{MissingWorker, Operator, Plan, Side, missing_workers};
use crate::start::REGISTRATION_LAG;
use crate::{Replay, list_operators, safety};

/// Stores the plan as a replay, and reports its steps and missing workers as notices.
///
/// `spec` may have a name, a rate in jobs per second at each step, and for a set the permission for effects.
///
/// # Errors
/// A step has no version or has not declared `replay_safe`, or the control plane rejects the request.
pub async fn start(
    connect: &dyn Connector,
    plan: &Plan,
    spec: wire::ReplaySpec,
    progress: ProgressFn<'_>,
) -> Result<Replay, Error> {
    let missing = missing_workers(connect, plan.runs(), REGISTRATION_LAG).await?;
    if !spec.effects {
        check_declarations(connect, plan).await?;
    }
    let replay = submit(&mut connect.control().await?, plan, spec).await?;
    for line in plan.lines().into_iter().chain(missing.iter().map(MissingWorker::with_advice)) {
        progress(Progress::Notice(line));
    }
    if let Some(warning) = replay.effects_warning() {
        progress(Progress::Warning(warning));
    }
    Ok(replay)
}

/// Completes `spec` from the plan, and stores it without checking any worker.
pub(crate) async fn submit(control: &mut Control, plan: &Plan, spec: wire::ReplaySpec) -> Result<Replay, Error> {
    let operator = subject(plan)?;
    let spec = wire::ReplaySpec {
        source: plan.shape.source.clone(),
        operator_type: operator.name,
        version: operator.version,
        pipeline: serde_json::to_string(plan).map_err(Error::failed)?,
        ..spec
    };
    let request = control.request(wire::StartReplayRequest { spec: Some(spec), ..Default::default() });
    Ok(control.client().start_replay(request).await?.into_inner().into())
}

/// # Errors
/// The plan or its baseline runs a Python task that has not declared `replay_safe`, or the control plane is unreachable.
pub async fn check_declarations(connect: &dyn Connector, plan: &Plan) -> Result<(), Error> {
    let runs = plan.runs();
    let versions = Vec::from_iter(runs.iter().map(|(_, it)| (it.name.as_str(), it.version.as_str())));
    let operators = list_operators(&mut connect.control().await?).await?;
    let effects = if plan.selection.is_none() { safety::ALLOW_EFFECTS } else { "" };
    safety::require_declared(
        &operators,
        &versions,
        &format!(", or keep a task's results with --recorded TASK{effects}"),
    )
}

/// What the replay is listed under: the app, or else the first step with a new version, or else the first that runs.
fn subject(plan: &Plan) -> Result<Operator, Error> {
    let topics = std::iter::once(&plan.shape.source).chain(plan.steps.keys());
    let runs: Vec<_> = topics.filter_map(|topic| Some((topic, plan.operator_at(topic, Side::New)?))).collect();
    if let Some((topic, _)) = runs.iter().find(|(_, operator)| operator.version.is_empty()) {
        return Err(Error::failed(format!("no worker accepts replays of {topic}; start one first")));
    }
    if let Some((app, version)) = plan.app.split_once('@') {
        return Ok(Operator::new(app, version));
    }
    let queues = &plan.shape.queues;
    let new = runs.iter().find(|(topic, it)| queues.get(*topic).is_none_or(|queue| queue.version != it.version));
    let first = new.or(runs.first()).ok_or_else(|| Error::invalid_argument("the plan runs no task"))?;
    Ok(first.1.clone())
}
