//! The recent jobs on which a release replays a version, and the replays that it continues.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arqon_admin::{Connector, Control, Error, Progress, ProgressFn, counted};
use arqon_proto::wire::{AppPhase, ReplayChange, ReplayPhase};
use tokio::time::sleep;

use super::ReleaseSettings;
use super::release::POLL_INTERVAL;
use super::status::{has_workers, record, served_queues, version_in};
use crate::calls::sha256;
use crate::candidate::Candidate;
use crate::pipeline::{self, NOT_REPLAY_SAFE, Plan, PlanOptions, Queue, Selection, Shape};
use crate::{Replay, safety, until_done};

/// How far back the jobs are sought, in multiples of the sample.
const SEARCH_FACTORS: [u64; 3] = [1, 10, 100];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// What a queue offers to a release.
pub(super) enum Sample {
    /// The live version has finished none of its recent jobs.
    Empty,
    /// Its jobs reach no step that may run.
    NothingToRun,
    Planned(Box<Plan>),
}

/// Plans the replays of one release.
pub(super) struct Sampler<'a> {
    connect: &'a dyn Connector,
    size: u64,
    /// Empty before the first release.
    live: String,
    options: PlanOptions,
    workers: String,
    /// All queues of the new version.
    pub queues: BTreeMap<String, Queue>,
}

impl<'a> Sampler<'a> {
    pub(super) async fn new(
        connect: &'a dyn Connector,
        candidate: &Candidate,
        settings: &ReleaseSettings,
    ) -> Result<Self, Error> {
        let Candidate { app, version, .. } = candidate;
        let mut queues = BTreeMap::new();
        for queue in served_queues(app, version)? {
            queues.extend(Shape::describe(connect, &queue.topic, None).await?.queues);
        }
        for (topic, queue) in &mut queues {
            let unsafe_reason = candidate.is_unsafe(topic).then_some(NOT_REPLAY_SAFE);
            let reason = unsafe_reason.or_else(|| settings.recorded.contains(topic).then_some("listed as recorded"));
            queue.not_run = queue.not_run.take().or(reason.map(str::to_owned));
        }
        let options = PlanOptions {
            app: Some((app.name.clone(), version.clone())),
            baseline: settings.baseline,
            only_app: Some(settings.promotion.remove.clone()),
            ..PlanOptions::default()
        };
        let live = version_in(app, AppPhase::Live).map(|live| live.version.clone()).unwrap_or_default();
        Ok(Self { connect, size: settings.sample, live, options, workers: workers_of(candidate), queues })
    }

    /// Selects recent jobs of `source`. With `skips_steps`, only those that start a pipeline.
    pub(super) async fn plan(&self, source: &str, skips_steps: bool) -> Result<Sample, Error> {
        let all = Selection {
            source: source.to_owned(),
            limit_jobs: Some(self.size),
            finished_on: Some(self.live.clone()),
            skips_steps,
            ..Selection::default()
        };
        let all = all.within(&self.connect.client().await?, None, None).await?;
        let mut shape = Shape { source: source.to_owned(), queues: self.queues.clone(), ..Shape::default() };
        shape.queues.retain(|topic, queue| topic == source || queue.not_run.is_some());
        let mut found = None;
        for factor in SEARCH_FACTORS {
            let selection = Selection { ranges: newest(&all.ranges, self.size.saturating_mul(factor)), ..all.clone() };
            let is_whole = selection.ranges == all.ranges;
            found = shape.clone().try_survey(self.connect, &selection).await?.map(|shape| (shape, selection));
            if is_whole || found.as_ref().is_some_and(|(shape, _)| 10 * shape.job_count >= 9 * self.size) {
                break;
            }
        }
        let Some((shape, selection)) = found else { return Ok(Sample::Empty) };
        if !shape.queues.iter().any(|(topic, queue)| queue.not_run.is_none() && self.queues.contains_key(topic)) {
            return Ok(Sample::NothingToRun);
        }
        let plan = Plan::new(self.connect, shape, Some(selection), &self.options).await?;
        Ok(Sample::Planned(Box::new(Plan { workers: self.workers.clone(), ..plan })))
    }
}

/// The last `count` offsets, from all partitions alike. What a short one lacks is taken from the others.
fn newest(ranges: &[(u32, u64, u64)], mut count: u64) -> Vec<(u32, u64, u64)> {
    let mut newest = ranges.to_vec();
    let mut by_length = Vec::from_iter(&mut newest);
    by_length.sort_by_key(|(_, first, end)| std::cmp::Reverse(end.saturating_sub(*first)));
    while let Some((_, first, end)) = by_length.pop() {
        let length = end.saturating_sub(*first).min(count.div_ceil(by_length.len() as u64 + 1));
        *first = (*first).max(*end - length);
        count -= length;
    }
    newest
}

/// Identifies the processes that run the candidate. A restarted one may have other code or settings.
fn workers_of(candidate: &Candidate) -> String {
    let own = safety::running(&candidate.operators);
    let own = own.filter(|it| it.app == candidate.app.name && it.version == candidate.version);
    let instances = BTreeSet::from_iter(own.map(|it| format!("{}/{}\n", it.operator_id, it.instance)));
    sha256(String::from_iter(instances).as_bytes())
}

/// Deletes the replays of releases whose workers are gone or have changed, and with `starts_over` those of the candidate.
pub(super) async fn delete_obsolete(
    control: &mut Control,
    candidate: &Candidate,
    starts_over: bool,
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let workers = workers_of(candidate);
    for replay in Replay::list(control, progress).await? {
        let Some(plan) = replay.plan().filter(|plan| !plan.workers.is_empty()) else { continue };
        let Some((_, version)) = plan.app.split_once('@').filter(|(app, _)| *app == candidate.app.name) else {
            continue;
        };
        let known = candidate.app.versions.iter().find(|it| record(it).version == version);
        let is_obsolete = known.is_none_or(|known| match record(known).phase() {
            AppPhase::Live | AppPhase::Canary => false,
            _ if version == candidate.version => starts_over || plan.workers != workers,
            _ => !has_workers(known),
        });
        if is_obsolete {
            Replay::change(control, &replay.spec.name, ReplayChange::Delete, progress).await?;
        }
    }
    Ok(())
}

/// Runs the plan, or continues the replay that an earlier run of the release has started for it.
pub(super) async fn run(
    connect: &dyn Connector,
    plan: &Plan,
    min_jobs: u64,
    progress: ProgressFn<'_>,
) -> Result<(Replay, Plan), Error> {
    let settings = |plan: &Plan| {
        let selection = plan.selection.clone().map(|it| (it.source, it.limit_jobs, it.finished_on, it.skips_steps));
        (plan.app.clone(), selection, plan.has_baseline, plan.lines())
    };
    let mut control = connect.control().await?;
    let is_same =
        |known: &Plan| settings(known) == settings(plan) && known.shape.job_count >= min_jobs.min(plan.shape.job_count);
    let (replay, plan) = loop {
        let known = Replay::list(&mut control, progress).await?;
        let known = known.into_iter().filter(|it| it.state.phase() != ReplayPhase::Cancelled);
        let same = known.filter_map(|replay| replay.plan().filter(is_same).map(|plan| (replay, plan)));
        if let Some(found) = same.max_by_key(|(replay, _)| replay.state.number) {
            break found;
        }
        match pipeline::start(connect, plan, "", 0, &|_| {}).await {
            // Another run of the release has taken the name.
            Err(error) if error.code() == "ALREADY_EXISTS" => sleep(POLL_INTERVAL).await,
            started => break (started?, plan.clone()),
        }
    };
    let name = &replay.spec.name;
    let jobs = counted(plan.shape.job_count, "job");
    let state = if replay.has_ended() { "has already replayed" } else { "replays" };
    progress(Progress::Notice(format!("{name} {state} {jobs} of {}", plan.shape.source)));
    let report = async {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            if let Ok(now) = Replay::describe(&mut control, name).await {
                progress(Progress::Notice(format!("{name}: {} of {jobs} done", now.completion().0)));
            }
        }
    };
    let mut done = tokio::select! {
        done = until_done(connect, std::slice::from_ref(&replay), progress) => done?,
        never = report => never,
    };
    Ok((done.pop().unwrap_or(replay), plan))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_partitions_make_up_for_short_ones() {
        let ranges = [(0, 0, 250), (1, 7, 8), (2, 1, 150)];
        assert_eq!(newest(&ranges, 400), ranges);
        assert_eq!(newest(&ranges, 201), [(0, 150, 250), (1, 7, 8), (2, 50, 150)]);
    }
}
