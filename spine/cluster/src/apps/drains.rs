//! Retires the draining versions of apps. Runs on the metadata leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::wire::{App, AppPhase, AppVersion, EndDrainCommand, metadata_command::Command};
use arqon_spine_core::operators::Operators;
use arqon_spine_metadata::MetadataState;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{AppWorkers, jobs::QueueJobs, observe_jobs};
use crate::{audit::AuditLog, cluster::Health, routing::Router};

const ROUND_INTERVAL_MS: u64 = 1_000;

/// What one round remembers for the next about a draining version.
#[derive(Default)]
struct Drain {
    /// If it had nothing to do: the end of its pinned jobs in each partition.
    idle_at: Option<Vec<u64>>,
    /// For how long some of its jobs have had no worker. Counted in rounds, so a stalled node adds nothing.
    stranded_ms: u64,
}

impl Drain {
    /// One round can miss a step that moves to a queue which has already responded. Two idle rounds with no new pinned
    /// job between them show a moment at which all queues were idle, and only a running job creates steps.
    fn is_finished(&mut self, queues: &[Option<QueueJobs>]) -> bool {
        let is_idle = queues.iter().all(|jobs| jobs.as_ref().is_some_and(|it| it.pinned_count + it.running_count == 0));
        let ends = Vec::from_iter(queues.iter().flatten().flat_map(|jobs| &jobs.pinned_ends).copied());
        let before = std::mem::replace(&mut self.idle_at, is_idle.then_some(ends));
        is_idle && before == self.idle_at
    }

    /// Why the version is retired, once the jobs of a queue have had no worker for its grace period.
    fn check_workers(
        &mut self,
        version: &AppVersion,
        queues: &[Option<QueueJobs>],
        workers: &AppWorkers,
    ) -> Option<String> {
        let stranded =
            version.queues.iter().zip(queues).find(|(queue, jobs)| {
                workers.count(queue) == 0 && jobs.as_ref().is_some_and(|jobs| jobs.pinned_count > 0)
            });
        let Some((queue, _)) = stranded else {
            self.stranded_ms = 0;
            return None;
        };
        self.stranded_ms += ROUND_INTERVAL_MS;
        (self.stranded_ms > version.grace_ms)
            .then(|| format!("it had no worker on {} for {} s", queue.topic, version.grace_ms / 1_000))
    }
}

fn draining(state: &MetadataState) -> Vec<(&App, &AppVersion)> {
    let versions = state.apps().iter().flat_map(|app| app.versions.iter().map(move |version| (&**app, version)));
    versions.filter(|(_, version)| version.phase() == AppPhase::Draining).collect()
}

/// The background task that ends drains.
pub struct DrainMonitor {
    pub router: Arc<Router>,
    pub operators: Arc<Operators>,
    pub health: Arc<Health>,
    pub audit: Arc<AuditLog>,
    pub require_approval: bool,
}

impl DrainMonitor {
    pub async fn run(self: Arc<Self>) {
        let monitor = &*self;
        let mut metadata = self.router.metadata.watch();
        let mut drains = BTreeMap::<(String, String, String, u64), Drain>::new();
        while metadata.wait_for(|now| !draining(&now.state).is_empty()).await.is_ok() {
            sleep(Duration::from_millis(ROUND_INTERVAL_MS)).await;
            if !self.router.metadata.group().status().ready {
                drains.clear();
                continue;
            }
            let published = self.router.metadata.published();
            let mut rounds = Vec::new();
            for (app, version) in draining(&published.state) {
                let key = (app.tenant.clone(), app.name.clone(), version.version.clone(), version.since_ms);
                let mut drain = drains.remove(&key).unwrap_or_default();
                rounds.push(async move {
                    if let Some(reason) = monitor.reason_to_retire(app, version, &mut drain).await {
                        monitor.retire(app, version, reason).await;
                    }
                    (key, drain)
                });
            }
            drains = join_all(rounds).await.into_iter().collect();
        }
    }

    async fn reason_to_retire(&self, app: &App, version: &AppVersion, drain: &mut Drain) -> Option<String> {
        if let Some(operator) = self.unapproved_operator(&app.tenant, version) {
            return Some(format!("the approval of {operator} for production was withdrawn"));
        }
        if self.health.clock.held_time_ms() >= version.deadline_ms {
            return Some("the deadline for draining has passed".to_owned());
        }
        let queues = observe_jobs(&self.router, &app.tenant, version).await;
        if drain.is_finished(&queues) {
            let is_waiting = queues.iter().flatten().any(|jobs| jobs.awaiting_answers > 0);
            let others = if is_waiting { " or wait for an answer" } else { "" };
            return Some(format!("all of its pipelines have ended{others}"));
        }
        let workers = AppWorkers::of(&self.operators, &app.tenant, &app.name);
        // While the live version is absent too, as after an outage, the clock stands still.
        let has_successor =
            app.in_phase(AppPhase::Live).is_some_and(|live| workers.versions().contains(&*live.version));
        if has_successor { drain.check_workers(version, &queues, &workers) } else { None }
    }

    fn unapproved_operator(&self, tenant: &str, version: &AppVersion) -> Option<String> {
        let published = self.router.metadata.published();
        let state = &published.state;
        let queue = version.queues.iter().find(|it| !state.is_approved(tenant, &it.operator_type, &it.version))?;
        (self.require_approval || state.requires_approval()).then(|| queue.operator())
    }

    async fn retire(&self, app: &App, version: &AppVersion, reason: String) {
        let end = EndDrainCommand {
            tenant: app.tenant.clone(),
            app: app.name.clone(),
            version: version.version.clone(),
            since_ms: version.since_ms,
            reason,
            time_ms: self.health.clock.now_ms(),
        };
        if let Err(error) = self.router.metadata.submit_once(Command::EndDrain(end.clone())).await {
            tracing::debug!(error = error.message, "cannot retire an app version");
            return;
        }
        let EndDrainCommand { tenant, app, version, reason, .. } = &end;
        tracing::info!(tenant, app, version, reason, "app version retired");
        self.audit.record_drain_end(&end).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_needs_two_complete_idle_rounds_without_a_step_between_them() {
        let queue = |pinned_count, running_count, end| {
            Some(QueueJobs { pinned_count, running_count, pinned_ends: vec![end], ..Default::default() })
        };
        let mut drain = Drain::default();
        for busy in [queue(1, 0, 5), queue(0, 1, 5), None] {
            for second in [queue(0, 0, 5), busy.clone(), busy] {
                assert!(!drain.is_finished(&[queue(0, 0, 1), second]));
            }
        }
        assert_eq!([5, 6, 6].map(|end| drain.is_finished(&[queue(0, 0, 1), queue(0, 0, end)])), [false, false, true]);
    }
}
