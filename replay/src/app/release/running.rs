//! Runs the replays of a release. It continues those of an earlier run, and deletes those that no release needs.

use std::convert::Infallible;
use std::time::{SystemTime, UNIX_EPOCH};

use arqon_admin::{Control, Error, Progress, counted};
use arqon_proto::wire::{self, AppPhase, ReplayChange, ReplayDriver, ReplayPhase};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{NOTICE_INTERVAL, POLL_INTERVAL, Release};
use crate::app::status::{has_workers, record};
use crate::pipeline::{Plan, StepOptions, StepRule, step_uses, submit, unplanned_queues};
use crate::{Replay, StepUses, until_done};

const CONCURRENT_COUNT: usize = 12;
/// If more replays share a step: each may run two versions of it, and a queue has at most `RUNNING_REPLAY_COUNT_MAX`.
const SHARING_COUNT_MAX: usize = 3;

/// The replays of the app's releases, oldest first.
type Known = Vec<(Replay, Plan)>;

impl Release<'_> {
    /// Runs the plans to their end.
    pub(super) async fn run(&self, plans: Vec<Plan>) -> Result<Vec<Replay>, Error> {
        let mut control = self.connect.control().await?;
        let mut known = Known::new();
        let digest = self.workers_digest();
        for (replay, plan) in self.list(&mut control).await? {
            match self.is_obsolete(&replay, &plan, &plans, &digest) {
                true => delete(&mut control, &replay).await?,
                false => known.push((replay, plan)),
            }
        }
        let known = Mutex::new(known);
        let is_shared = |topic: &String| plans.iter().filter_map(|it| it.runs_on(topic)).count() > SHARING_COUNT_MAX;
        let count = if self.has_caps() {
            // Each replay gets the calls that the earlier ones have left.
            1
        } else if plans.iter().flat_map(|it| it.steps.keys()).any(is_shared) {
            SHARING_COUNT_MAX
        } else {
            CONCURRENT_COUNT
        };
        let uses = Mutex::default();
        let runs =
            Vec::from_iter(plans.iter().map(|it| Box::pin(self.run_plan(control.clone(), it.clone(), &known, &uses))));
        let mut done: Vec<Replay> = tokio::select! {
            done = stream::iter(runs).buffer_unordered(count).try_collect() => done?,
            never = self.report_progress(&mut control, &plans) => match never {},
        };
        done.sort_by(|one, other| one.spec.source.cmp(&other.spec.source));
        Ok(done)
    }

    fn has_caps(&self) -> bool {
        self.settings.steps.values().any(|step| step.max_calls.is_some())
    }

    pub(super) async fn list(&self, control: &mut Control) -> Result<Known, Error> {
        let is_own =
            |plan: &Plan| !plan.workers.is_empty() && plan.app.split('@').next() == Some(&self.candidate.app.name);
        let replays = Replay::list(control, self.progress).await?.into_iter();
        let mut known =
            Vec::from_iter(replays.filter_map(|replay| replay.plan().filter(is_own).map(|it| (replay, it))));
        known.sort_by_key(|(replay, _)| replay.state.number);
        Ok(known)
    }

    /// Whether its version's workers are gone or have changed, or it was interrupted and is not continued now.
    fn is_obsolete(&self, replay: &Replay, plan: &Plan, plans: &[Plan], digest: &str) -> bool {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let driven_ms = replay.state.driver.as_ref().map_or(replay.state.created_ms, |driver| driver.time_ms);
        let is_interrupted = !replay.has_ended() && driven_ms + ReplayDriver::LEASE_MS < now_ms;
        if is_interrupted && !plans.iter().any(|wanted| self.covers(plan, wanted)) {
            return true;
        }
        let version = self.candidate.app.versions.iter().find(|it| record(it).version == replay.spec.version);
        version.is_none_or(|version| match record(version).phase() {
            AppPhase::Live | AppPhase::Canary => false,
            _ if replay.spec.version == self.candidate.version => {
                self.settings.retry || plan.workers != digest || plan.live.as_deref() != Some(self.live())
            }
            _ => !has_workers(version),
        })
    }

    /// Whether the replay of `known` does for `wanted`, whose sample has moved with the newer jobs.
    fn covers(&self, known: &Plan, wanted: &Plan) -> bool {
        let size = |plan: &Plan| plan.selection.as_ref().map(|selection| selection.limit_jobs);
        let can_rerun = |topic| known.shape.queues.get(topic).is_some_and(|queue: &_| queue.can_rerun);
        (&known.app, &known.shape.source, known.has_baseline)
            == (&wanted.app, &wanted.shape.source, wanted.has_baseline)
            && size(known) == size(wanted)
            && known.step_rules.iter().map(options_of).eq(wanted.step_rules.iter().map(options_of))
            && known.shape.job_count >= self.settings.promotion.check.min_jobs.unwrap_or(1).min(wanted.shape.job_count)
            && wanted.steps.iter().all(|(topic, action)| known.steps.get(topic) == Some(action))
            && wanted.removed.iter().all(|topic| known.removed.contains(topic))
            && wanted.shape.queues.iter().all(|(topic, queue)| !queue.can_rerun || can_rerun(topic))
    }

    async fn run_plan(
        &self,
        mut control: Control,
        mut plan: Plan,
        known: &Mutex<Known>,
        uses: &Mutex<StepUses>,
    ) -> Result<Replay, Error> {
        loop {
            plan.earlier_calls =
                uses.lock().await.call_counts().map(|(name, count)| (name.to_owned(), count)).collect();
            let replay;
            // The lock keeps two starts from getting the same name.
            (replay, plan) = self.find_or_start(&mut control, plan, &mut *known.lock().await).await?;
            let replay = until_done(self.connect, &[replay], self.progress).await?.remove(0);
            if self.has_caps() {
                uses.lock().await.add(&step_uses(&self.candidate.client, &replay).await?);
            }
            let unplanned = unplanned_queues(&self.candidate.client, &replay).await?;
            if unplanned.is_empty() {
                return Ok(replay);
            }
            for topic in unplanned {
                self.notify(format!("{} has also reached {topic}, and starts over with it", replay.spec.name));
                self.add_step(&mut plan, &topic).await?;
            }
            delete(&mut control, &replay).await?;
        }
    }

    async fn find_or_start(
        &self,
        control: &mut Control,
        plan: Plan,
        known: &mut Known,
    ) -> Result<(Replay, Plan), Error> {
        loop {
            let is_same = |(replay, it): &(Replay, Plan)| {
                replay.state.phase() != ReplayPhase::Cancelled && self.covers(it, &plan)
            };
            if let Some(index) = known.iter().rposition(is_same) {
                return Ok(known.remove(index));
            }
            match submit(control, &plan, wire::ReplaySpec::default()).await {
                // Another run of the release has taken the name.
                Err(error) if error.code() == "ALREADY_EXISTS" => sleep(POLL_INTERVAL).await,
                started => return Ok((started?, plan)),
            }
            *known = self.list(control).await?;
        }
    }

    /// One line for all replays, however many tasks the app has.
    async fn report_progress(&self, control: &mut Control, plans: &[Plan]) -> Infallible {
        let jobs = counted(plans.iter().map(|plan| plan.shape.job_count).sum::<u64>(), "job");
        loop {
            if let Ok(known) = self.list(control).await {
                let replay_of = |wanted| known.iter().rfind(|(_, plan)| self.covers(plan, wanted));
                let count: u64 = plans.iter().filter_map(replay_of).map(|(replay, _)| replay.completion().0).sum();
                self.notify(format!("waiting for the replay: {count} of {jobs} done"));
            }
            sleep(NOTICE_INTERVAL).await;
        }
    }

    fn notify(&self, text: String) {
        (self.progress)(Progress::Notice(text));
    }
}

/// Without the old version's code, which is unknown once its workers have stopped.
fn options_of<'a>((name, rule): (&'a String, &StepRule)) -> (&'a str, StepOptions) {
    (name, rule.options)
}

/// Also if it is still running, or another release has just deleted it.
async fn delete(control: &mut Control, replay: &Replay) -> Result<(), Error> {
    let name = &replay.spec.name;
    for change in (!replay.has_ended()).then_some(ReplayChange::Cancel).into_iter().chain([ReplayChange::Delete]) {
        let request = control.request(wire::ChangeReplayRequest { name: name.clone(), change: change.into() });
        match control.client().change_replay(request).await {
            Err(status) if status.code() != tonic::Code::NotFound => {
                return Err(Error::from(status).at(format!("cannot delete the replay {name} of an earlier release")));
            }
            _ => {}
        }
    }
    Ok(())
}
