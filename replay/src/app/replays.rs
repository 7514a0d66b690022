//! Replays all queues of an app on one version.

use arqon_admin::{Connector, Control, Error, Point, Progress, ProgressFn};
use arqon_proto::wire::{AppPhase, AppQueueStatus, AppStatus, ReplayChange};

use super::status::{describe, record, require_known, served_queues, version_in};
use crate::candidate::Candidate;
use crate::pipeline::{self, PipelineOptions, PlanOptions, Selection};
use crate::{PromoteOptions, Replay, StartOptions, safety, start, until_done};

/// An app's replay allows no effects: each replayed handover would start live jobs, on queues that are replayed too.
const UNDECLARED_ALTERNATIVES: &str = ", or leave a queue out with --skip QUEUE, or repeat the effects of one queue with \
                                       `arqon replay start --allow-effects`";

/// Which jobs of each queue to replay. The first three fields are as in [`StartOptions`].
#[derive(Clone, Debug, Default)]
pub struct ReplayOptions {
    pub from: Option<Point>,
    pub sample: Option<u32>,
    pub limit_jobs: Option<u64>,
    /// Also replays the jobs on the live version, to measure how much its results vary.
    pub baseline: bool,
    /// The queues to leave out.
    pub skip: Vec<String>,
    /// The tasks or queues from which to replay whole pipelines, instead of each queue by itself.
    pub pipelines: Vec<String>,
    /// The steps of those pipelines whose recorded results are used.
    pub recorded: Vec<String>,
}

/// Replays each queue of the version that has earlier results, and waits for these replays.
///
/// # Errors
/// The version has no worker, a task has not declared `replay_safe`, or a replay cannot be started or is cancelled.
pub async fn replay(
    connect: &dyn Connector,
    app: &str,
    version: &str,
    options: ReplayOptions,
    progress: ProgressFn<'_>,
) -> Result<Vec<Replay>, Error> {
    let client = connect.client().await?;
    let mut control = connect.control().await?;
    let app = describe(&mut control, app, false, progress).await?;
    let queues = served_queues(&app, version)?;
    delete_superseded(&mut control, &app, progress).await?;
    if !options.pipelines.is_empty() {
        return Box::pin(replay_pipelines(connect, &app, version, &queues, &options, progress)).await;
    }
    // The tasks of a worker that has just started register one by one.
    let unserved = PromoteOptions::default().unserved(&app, version);
    if let Some(topic) = unserved.iter().find(|topic| !options.skip.contains(topic)) {
        let remedy = format!("start one, or pass --skip {topic}");
        return Err(Error::failed(format!("{}@{version} has no worker on {topic} yet; {remedy}", app.name)));
    }
    require_known(&queues, &Vec::from_iter(options.skip.iter().filter(|it| !unserved.contains(it)).cloned()))?;
    let live = version_in(&app, AppPhase::Live).map(|live| live.version.clone());
    let mut candidate = Candidate::of_app(&client, &mut control, &app, version).await?;
    candidate.queues.retain(|queue| !options.skip.contains(&queue.topic));
    candidate.find_results().await?;
    let (replayed, others): (Vec<_>, _) =
        candidate.queues.into_iter().partition(|it| it.has_results && it.not_run.is_none());
    for queue in others {
        let reason = if queue.not_run.is_some() { "is not replay_safe" } else { "has no earlier results" };
        progress(Progress::Notice(format!("{} {reason}, and is not replayed", queue.topic)));
    }
    let versions = [Some(version), live.as_deref().filter(|_| options.baseline)];
    let versions = versions.into_iter().flatten();
    let runs = versions.flat_map(|version| replayed.iter().map(move |queue| (queue.operator_type.as_str(), version)));
    let runs = Vec::from_iter(runs);
    safety::require_declared(&candidate.operators, &runs, UNDECLARED_ALTERNATIVES)?;
    let mut replays = Vec::new();
    for queue in replayed {
        let one = StartOptions {
            source: queue.topic,
            operator: format!("{}@{version}", queue.operator_type),
            from: options.from,
            sample: options.sample,
            limit_jobs: options.limit_jobs,
            baseline: options.baseline.then(|| live.clone()),
            ..Default::default()
        };
        let (request, baseline) = one.resolve(connect).await?;
        replays.extend(start(connect, request, baseline, |_| Ok::<(), Error>(()), progress).await?);
    }
    until_done(connect, &replays, progress).await
}

/// Plans all pipelines first, so that a mistake in one starts none.
async fn replay_pipelines(
    connect: &dyn Connector,
    app: &AppStatus,
    version: &str,
    queues: &[AppQueueStatus],
    options: &ReplayOptions,
    progress: ProgressFn<'_>,
) -> Result<Vec<Replay>, Error> {
    let mut plans = Vec::new();
    for task in &options.pipelines {
        let source = match queues.iter().find(|it| it.topic == *task || it.operator_type == *task) {
            Some(queue) => queue.topic.clone(),
            None => format!("{}.jobs", task.trim_end_matches(".jobs")),
        };
        let selection =
            Selection { source, sample: options.sample, limit_jobs: options.limit_jobs, ..Default::default() };
        let steps = PlanOptions {
            app: Some((app.name.clone(), version.to_owned())),
            recorded: options.recorded.clone(),
            baseline: options.baseline,
            ..PlanOptions::default()
        };
        let one = PipelineOptions { selection, steps, from: options.from, ..Default::default() };
        plans.push(one.plan(connect).await.map_err(|error| error.at(format!("--pipeline {task}")))?);
    }
    let mut replays = Vec::new();
    for plan in &plans {
        replays.push(pipeline::start(connect, plan, Default::default(), progress).await?);
    }
    until_done(connect, &replays, progress).await
}

/// Deletes the replays on which versions were promoted that a later one has replaced. Their manifests remain. With a
/// replay for each queue and release, an app would otherwise soon reach the tenant's limit.
pub(super) async fn delete_superseded(
    control: &mut Control,
    app: &AppStatus,
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let retired = app.versions.iter().map(record).filter(|it| it.phase() == AppPhase::Retired && !it.rolled_back);
    let ids: Vec<_> = retired.flat_map(|it| &it.queues).map(|it| it.replay.clone()).collect();
    let replays =
        Vec::from_iter(Replay::list(control, progress).await?.into_iter().filter(|it| ids.contains(&it.id())));
    if let [first, others @ ..] = &replays[..] {
        let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        progress(Progress::Notice(format!(
            "deleting the replay {}{others}, whose version is retired",
            first.spec.name
        )));
    }
    for replay in replays {
        Replay::change(control, &replay.spec.name, ReplayChange::Delete, progress).await?;
    }
    Ok(())
}
