//! Waits until the canary of a release has shown enough, and completes it.

use arqon_admin::{Error, Progress, counted, format_duration};
use arqon_proto::wire::{AppPhase, AppStatus, Canary, ErrorCode, OperatorRegistration};
use tokio::time::{Instant, sleep};

use super::{NOTICE_INTERVAL, POLL_INTERVAL, Release, Stop};
use crate::app::Change;
use crate::app::promotion::promote;
use crate::app::status::{describe, record};
use crate::candidate::Candidate;
use crate::operator::{capacity_wait, list_operators};
use crate::{CanaryOptions, PromoteOptions};

fn job_count(canary: &Canary) -> u64 {
    canary.counts.as_ref().and_then(|counts| counts.canary.as_ref()).map_or(0, |side| side.jobs)
}

impl Release<'_> {
    /// The server decides when the canary has shown enough, so this asks it until it agrees.
    pub(super) async fn complete_canary(&self) -> Result<Change, Stop> {
        let started = Instant::now();
        let mut notice_at = started + NOTICE_INTERVAL;
        loop {
            let reason = match Box::pin(self.try_to_complete()).await {
                Err(Stop { error, next: None, .. }) if !error.code().starts_with("AUTH") => error,
                ended => return ended,
            };
            if started.elapsed() >= self.settings.canary_timeout {
                let timeout = format_duration(self.settings.canary_timeout);
                let (command, name) = (&self.settings.command, self.candidate.name());
                let next = format!("run `arqon app undo {name}`, or keep waiting with `{command}`");
                return Err(Stop::new(format!("the canary is still running after {timeout}: {reason}"), next));
            }
            if notice_at <= Instant::now() {
                let lacking = self.lacking_capacity().await.map(|wait| format!("; {wait}")).unwrap_or_default();
                (self.progress)(Progress::Notice(format!("waiting for the canary: {reason}{lacking}")));
                notice_at = Instant::now() + 2 * NOTICE_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A stop without a next step says why the canary cannot be completed yet.
    async fn try_to_complete(&self) -> Result<Change, Stop> {
        let Candidate { client, app, version, phase, .. } = &self.candidate;
        let PromoteOptions { canary, remove, drain, overrides, accept, .. } = self.settings.promotion.clone();
        let min_jobs = canary.and_then(|canary| canary.min_jobs);
        let canary = Some(CanaryOptions { share: 1.0, min_jobs, ..CanaryOptions::default() });
        // A canary that this run has started has its verdict.
        let overrides = overrides.filter(|_| *phase == AppPhase::Canary);
        let options = PromoteOptions { canary, remove, drain, overrides, accept, ..PromoteOptions::default() };
        let mut control = self.connect.control().await?;
        let trial = PromoteOptions { dry_run: true, ..options.clone() };
        let tried = promote(client, &mut control, &app.name, version, trial, &|_| {}).await;
        let status = describe(&mut control, &app.name, tried.is_ok(), self.progress).await?;
        self.require_current(&status)?;
        let required = |canary: &Canary| min_jobs.unwrap_or_else(|| canary.limits.unwrap_or_default().min_jobs());
        let busiest = status.canaries.iter().filter(|it| it.is_running()).max_by_key(|it| job_count(it));
        match (tried, busiest) {
            (Err(refused), Some(busiest)) if refused.error.exact() == Some(ErrorCode::CanaryNeedsJobs) => {
                let (jobs, required) = (counted(job_count(busiest), "job"), required(busiest));
                return Err(
                    Error::failed(format!("it has run {jobs} on its busiest queue, and needs {required}")).into()
                );
            }
            (tried, _) => tried.map_err(|error| self.blocked(error))?,
        };
        self.require_tried(&status, required)?;
        promote(client, &mut control, &app.name, version, options, self.progress).await.map_err(|it| self.blocked(it))
    }

    /// What a worker of the new version waits for on its machine, such as a GPU.
    async fn lacking_capacity(&self) -> Option<String> {
        let mut control = self.connect.control().await.ok()?;
        let operators = list_operators(&mut control).await.ok()?;
        let (app, version) = (&self.candidate.app.name, &self.candidate.version);
        let is_own = |known: &OperatorRegistration| known.app == *app && known.version == *version;
        operators.iter().filter(|it| it.registration.as_ref().is_some_and(is_own)).find_map(capacity_wait)
    }

    /// Only the canary tests a step that no replay has run, so it must not end while the first jobs of that step wait.
    fn require_tried(&self, app: &AppStatus, required: impl Fn(&Canary) -> u64) -> Result<(), Error> {
        let unevaluated = self.unevaluated();
        let own = app.versions.iter().filter(|it| record(it).version == self.candidate.version);
        for queue in own.flat_map(|it| &it.queues).filter(|it| unevaluated.contains(&it.topic.as_str())) {
            let canary = app.canaries.iter().find(|it| it.is_running() && it.promotion().topic == queue.topic);
            if let Some(canary) = canary.filter(|it| queue.pinned_jobs != Some(0) && job_count(it) < required(it)) {
                return Err(Error::failed(format!(
                    "no replay has run {}, and the canary has run {} of it while others may be waiting \
                     (`arqon app promote {} --canary 100%` does not wait for them)",
                    queue.topic,
                    counted(job_count(canary), "job"),
                    self.candidate.name()
                )));
            }
        }
        Ok(())
    }
}
