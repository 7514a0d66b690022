//! Waits until the canary of a release has shown enough, and completes it.

use std::time::Duration;

use arqon_admin::{Error, counted, format_duration};
use arqon_proto::wire::{AppStatus, OperatorRegistration};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Release, Stop};
use crate::app::Change;
use crate::app::promotion::promote;
use crate::app::status::{describe, record};
use crate::candidate::Candidate;
use crate::operator::{capacity_wait, list_operators};
use crate::{CanaryOptions, PromoteOptions};

const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

impl Release<'_> {
    /// The server decides when the canary has shown enough, so this asks it until it agrees.
    pub(super) async fn complete_canary(&self) -> Result<Change, Stop> {
        let Candidate { client, app, version, .. } = &self.candidate;
        let min_jobs = self.settings.promotion.canary.as_ref().and_then(|canary| canary.min_jobs);
        let canary = Some(CanaryOptions { share: 1.0, min_jobs, ..CanaryOptions::default() });
        let options = PromoteOptions { canary, drain: self.settings.promotion.drain, ..self.first_step() };
        let started = Instant::now();
        let mut notice_at = started + NOTICE_INTERVAL;
        loop {
            let attempt = async {
                let mut control = self.connect.control().await?;
                let promoted = async {
                    let trial = PromoteOptions { dry_run: true, ..options.clone() };
                    promote(client, &mut control, &app.name, version, trial, &|_| {}).await?;
                    self.require_tried(&describe(&mut control, &app.name, true, self.progress).await?, min_jobs)?;
                    promote(client, &mut control, &app.name, version, options.clone(), self.progress).await
                };
                let promoted = Box::pin(promoted).await;
                if promoted.is_err() {
                    self.check_phase(&describe(&mut control, &app.name, false, self.progress).await?, false)?;
                }
                Ok::<_, Stop>(promoted?)
            };
            let error = match attempt.await {
                Err(Stop { error, next: None, .. }) if !error.code().starts_with("AUTH") => error.to_string(),
                ended => return ended,
            };
            let reason = error.split_once("; wait for more").map_or(&*error, |(reason, _)| reason);
            if started.elapsed() >= self.settings.canary_timeout {
                let timeout = format_duration(self.settings.canary_timeout);
                let next =
                    format!("keep waiting with `{}`, or run `arqon app undo {}`", self.settings.command, self.name);
                return Err(Stop::new(format!("the canary is still running after {timeout}: {reason}"), next));
            }
            if notice_at <= Instant::now() {
                let lacking = self.lacking_capacity().await.map(|wait| format!("; {wait}")).unwrap_or_default();
                self.notify(format!("waiting for the canary: {reason}{lacking}"));
                notice_at = Instant::now() + NOTICE_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
        }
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
    fn require_tried(&self, app: &AppStatus, min_jobs: Option<u64>) -> Result<(), Error> {
        let own = app.versions.iter().filter(|it| record(it).version == self.candidate.version);
        for queue in own.flat_map(|it| &it.queues).filter(|it| self.unevaluated.contains(&it.topic)) {
            let canary = app.canaries.iter().find(|it| it.is_running() && it.promotion().topic == queue.topic);
            let Some(canary) = canary.filter(|_| queue.pinned_jobs != Some(0)) else { continue };
            let count = canary.counts.as_ref().and_then(|counts| counts.canary.as_ref()).map_or(0, |side| side.jobs);
            if count < min_jobs.unwrap_or_else(|| canary.limits.unwrap_or_default().min_jobs()) {
                return Err(Error::failed(format!(
                    "no replay has run {}, and the canary has run {} of it while others may be waiting \
                     (`arqon app promote {} --canary 100%` does not wait for them)",
                    queue.topic,
                    counted(count, "job"),
                    self.name
                )));
            }
        }
        Ok(())
    }
}
