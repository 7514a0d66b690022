//! Which live jobs a worker gets because of its version, by the promotions, canaries and apps in the metadata.

use arqon_proto::wire::{App, AppPhase, AppVersion, Canary, LiveJobs, Promotion};

use super::{Replays, canary};

/// What the metadata's rules look at in a worker.
#[derive(Clone, Copy)]
pub(crate) struct WorkerVersion<'a> {
    pub group: &'a str,
    pub operator_type: &'a str,
    pub operator_id: &'a str,
    pub version: &'a str,
    /// Empty if it belongs to none.
    pub app: &'a str,
    /// Whether it takes only replays until its version is promoted.
    pub waits: bool,
}

impl WorkerVersion<'_> {
    pub(crate) fn live_jobs(&self, replays: &Replays) -> LiveJobs {
        if self.operator_type.is_empty() {
            return LiveJobs::Unspecified;
        }
        let is_own = |queue: &Promotion| {
            queue.operator_type == self.operator_type
                && queue.version == self.version
                && (self.app.is_empty() || queue.app == self.app)
        };
        if let Some((phase, _)) = replays.app_queues_of(self.group).find(|(_, queue)| is_own(queue)) {
            return match phase {
                AppPhase::Draining => LiveJobs::Draining,
                AppPhase::Canary => LiveJobs::Canary,
                _ => LiveJobs::All,
            };
        }
        let app = self.app_record(replays);
        match app.and_then(|app| app.version(self.version)).map(AppVersion::phase) {
            // The task has started after the release, or its queue was re-created.
            Some(AppPhase::Live) if app.is_some_and(|app| app.name == self.app) => return LiveJobs::All,
            Some(AppPhase::Draining | AppPhase::Retired) => return LiveJobs::Retired,
            Some(_) => return LiveJobs::NotPromoted,
            None => {}
        }
        let is_admitted = |at_first: bool| match self.last_canary(replays) {
            Some(canary) => canary.is_running(),
            None => Promotion::admit(&replays.promotions, self.operator_type, self.operator_id, self.version, at_first),
        };
        let was_released = |app: &App| app.versions.iter().any(|it| it.phase() == AppPhase::Live || it.left_none_live);
        let needs_release = (self.waits && !self.app.is_empty()) || app.is_some_and(was_released);
        if !needs_release && is_admitted(!self.waits) {
            LiveJobs::All
        } else if is_admitted(true) {
            LiveJobs::NotPromoted
        } else {
            LiveJobs::Retired
        }
    }

    /// Why it gets no unpinned live jobs, with the remedy. Empty if it gets some.
    pub(crate) fn reason(&self, replays: &Replays) -> String {
        let live_jobs = self.live_jobs(replays);
        if matches!(live_jobs, LiveJobs::All | LiveJobs::Canary | LiveJobs::Unspecified) {
            return String::new();
        }
        let record = self.app_record(replays);
        let app = record.map_or(self.app, |app| app.name.as_str());
        let name = format!("{}@{}", if self.app.is_empty() { self.operator_type } else { self.app }, self.version);
        if live_jobs == LiveJobs::Draining {
            return format!(
                "{name} is draining, so it gets only the jobs of its open pipelines; `arqon app status {app}` says \
                 when its workers can stop"
            );
        }
        if let Some(aborted) = self.last_canary(replays).filter(|canary| canary.is_aborted()) {
            return format!("{name} is retired, because {}", aborted.refusal());
        }
        let is_retired = live_jobs == LiveJobs::Retired;
        let live = record.and_then(|app| app.in_phase(AppPhase::Live));
        let remedy = match app {
            "" if is_retired => "run `arqon replay promote REPLAY --undo`, or promote it again".to_owned(),
            "" => "run `arqon replay promote REPLAY`".to_owned(),
            _ if app != self.app => format!("the app {app} serves this queue, see `arqon app status {app}`"),
            _ if record.and_then(|app| app.version(self.version)).is_some_and(|it| it.rolled_back) => {
                format!(
                    "it was rolled back, so run the live version's workers, or release a fixed version with \
                     `arqon app release {app}@VERSION`"
                )
            }
            _ if live.is_some_and(|live| live.replaces == self.version) => {
                format!("run `arqon app undo {app}` to return to it")
            }
            _ => format!("run `arqon app release {name}`"),
        };
        let state =
            if is_retired { "retired, so it gets no live jobs" } else { "not promoted, so it takes only replays" };
        format!("{name} is {state}; {remedy}")
    }

    /// The app whose live version has this operator on this queue, or else the one that the worker names.
    fn app_record<'r>(&self, replays: &'r Replays) -> Option<&'r App> {
        let mut queues = replays.app_queues_of(self.group);
        let owner = queues.find(|(phase, queue)| *phase == AppPhase::Live && queue.operator_type == self.operator_type);
        let name = owner.map_or(self.app, |(_, queue)| queue.app.as_str());
        replays.apps.iter().find(|app| app.name == name)
    }

    fn last_canary<'r>(&self, replays: &'r Replays) -> Option<&'r Canary> {
        let is_own =
            |tried: &Promotion| tried.version == self.version && tried.names(self.operator_type, self.operator_id);
        let last = replays.canaries.iter().rfind(|it| is_own(it.promotion()) && canary::splits(it, self.group));
        last.map(|canary| &**canary)
    }
}
