//! Replays all queues of an app on one version.

use arqon_admin::{Connector, Control, Error, Point, Progress, ProgressFn};
use arqon_proto::wire::{AppPhase, AppQueueStatus, AppStatus, ReplayChange};

use super::evidence::{Candidate, has_earlier_results};
use super::status::{describe, record, require_known, served_queues, version_in};
use crate::pipeline::{self, PipelineOptions, PlanOptions, Selection};
use crate::{Rate, Replay, StartOptions, safety, start, until_done};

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
    let mut queues = served_queues(&app, version)?;
    if !options.pipelines.is_empty() {
        delete_superseded(&mut control, &app, progress).await?;
        return Box::pin(replay_pipelines(connect, &app, version, &queues, &options, progress)).await;
    }
    check_skipped(&app, version, &queues, &options.skip)?;
    queues.retain(|queue| !options.skip.contains(&queue.topic));
    delete_superseded(&mut control, &app, progress).await?;
    let live = version_in(&app, AppPhase::Live).map(|live| live.version.clone());
    let candidate = Candidate::new(&client, &mut control, &app, version).await?;
    let mut replayed = Vec::new();
    for queue in queues {
        if candidate.is_unsafe(&queue.topic) {
            progress(Progress::Notice(format!("{} is not replay_safe, and is not replayed", queue.topic)));
            continue;
        }
        if !has_earlier_results(&client, &app, version, &queue.topic).await? {
            progress(Progress::Notice(format!("{} has no earlier results, and is not replayed", queue.topic)));
            continue;
        }
        replayed.push(queue);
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
            to: None,
            name: String::new(),
            filter: String::new(),
            sample: options.sample,
            rate: Rate::Max,
            limit_jobs: options.limit_jobs,
            hold_bytes: 0,
            allow_effects: false,
            baseline: options.baseline.then(|| live.clone()),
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
            operators: Vec::new(),
            recorded: options.recorded.clone(),
            baseline: options.baseline,
            only_app: None,
        };
        let one = PipelineOptions { selection, steps, from: options.from, ..Default::default() };
        plans.push(one.plan(connect).await.map_err(|error| error.at(format!("--pipeline {task}")))?);
    }
    let mut replays = Vec::new();
    for plan in &plans {
        replays.push(pipeline::start(connect, plan, "", 0, progress).await?);
    }
    until_done(connect, &replays, progress).await
}

/// Checks that `skip` names only queues of the version, and all of those that are not `served`. The tasks of a worker that
/// has just started register one by one.
fn check_skipped(app: &AppStatus, version: &str, served: &[AppQueueStatus], skip: &[String]) -> Result<(), Error> {
    let declared = app.versions.iter().filter(|it| record(it).version == version).flat_map(|it| &it.declared);
    let unserved: Vec<&String> = declared.filter(|topic| served.iter().all(|queue| queue.topic != **topic)).collect();
    if let Some(topic) = unserved.iter().copied().find(|topic| !skip.contains(topic)) {
        let name = &app.name;
        return Err(Error::failed(format!(
            "{name}@{version} has no worker on {topic} yet; start one, or pass --skip {topic}"
        )));
    }
    let others: Vec<String> = skip.iter().filter(|topic| !unserved.contains(topic)).cloned().collect();
    require_known(served, &others)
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
    for replay in Replay::list(control, progress).await? {
        if ids.contains(&replay.id()) {
            Replay::change(control, &replay.spec.name, ReplayChange::Delete, progress).await?;
            progress(Progress::Notice(format!("deleted the replay {}, whose version is retired", replay.spec.name)));
        }
    }
    Ok(())
}
