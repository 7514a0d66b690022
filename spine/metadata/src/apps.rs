//! The versions of apps (ADR 59). A version has a promotion for each of its queues, and a canary for each while on trial.
//!
//! ```text
//!   canary --promote--> live --promote another--> draining --EndDrain--> retired
//!      |                 '--undo: the version that it replaced is live again--^
//!      '--undo, or the rollback of any of its queues--------------------------'
//! ```

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arqon_proto::{
    Feature, TopicClass, check_tenant,
    lifecycle::check_version,
    limits::{APP_COUNT_MAX, APP_QUEUE_COUNT_MAX, APP_VERSION_COUNT_MAX, DRAINING_COUNT_MAX},
    wire::{
        AlterTopicCommand, App, AppChange, AppPhase, AppVersion, Canary, CanaryPhase, ChangeAppCommand,
        EndDrainCommand, Promotion, Schedule, ScheduleCommand, SetCanaryCommand, VerdictOutcome, schedule_command,
    },
};
use arqon_spine_core::error::{Error, invalid, not_found};

use super::{MetadataState, has_same_topic_and_operator};

fn version_mut<'a>(app: &'a mut App, version: &str) -> Option<&'a mut AppVersion> {
    app.versions.iter_mut().find(|known| known.version == version)
}

/// Changes the phase of a version, and clears what belonged to the previous one.
fn enter(version: &mut AppVersion, phase: AppPhase, time_ms: u64) {
    version.set_phase(phase);
    version.since_ms = time_ms;
    version.deadline_ms = 0;
    version.grace_ms = 0;
    version.reason.clear();
    version.rolled_back = false;
    version.left_none_live = false;
}

fn retire(version: &mut AppVersion, reason: &str, time_ms: u64) {
    enter(version, AppPhase::Retired, time_ms);
    reason.clone_into(&mut version.reason);
}

fn roll_back(app: &mut App, version: &str, reason: &str, time_ms: u64) {
    if let Some(version) = version_mut(app, version) {
        retire(version, reason, time_ms);
        version.rolled_back = true;
    }
}

/// Makes `version` the newest of the app.
fn push(app: &mut App, version: &AppVersion, phase: AppPhase, time_ms: u64) {
    let mut version = version.clone();
    enter(&mut version, phase, time_ms);
    app.versions.retain(|known| known.version != version.version);
    app.versions.push(version);
    let undo_target = app.in_phase(AppPhase::Live).map(|live| &live.replaces);
    let oldest = app.versions.iter().position(|it| it.phase() == AppPhase::Retired && Some(&it.version) != undo_target);
    if let Some(oldest) = oldest.filter(|_| app.versions.len() > APP_VERSION_COUNT_MAX) {
        app.versions.remove(oldest);
    }
}

/// Lets the version that `new` replaces finish its pipelines.
fn start_drain(app: &mut App, new: &AppVersion, command: &ChangeAppCommand) {
    let Some(old) = version_mut(app, &new.replaces) else { return };
    if command.drain_ms == 0 {
        return retire(old, &format!("replaced by version {}", new.version), command.time_ms);
    }
    enter(old, AppPhase::Draining, command.time_ms);
    old.deadline_ms = command.time_ms.saturating_add(command.drain_ms);
    old.grace_ms = command.drain_grace_ms;
    let draining = app.versions.iter_mut().filter(|it| it.phase() == AppPhase::Draining && it.version != new.version);
    for surplus in draining.rev().skip(DRAINING_COUNT_MAX) {
        retire(surplus, &format!("only {DRAINING_COUNT_MAX} versions can drain at a time"), command.time_ms);
    }
}

fn check_no_other_canary(app: &App, version: &str) -> Result<(), Error> {
    let Some(other) = app.in_phase(AppPhase::Canary).filter(|other| other.version != version) else { return Ok(()) };
    let message =
        format!("a canary of {0}@{1} is running; complete it, or run `arqon app undo {0}`", app.name, other.version);
    Err(invalid("version", message))
}

fn is_of(canary: &Canary, app: &App) -> bool {
    canary.tenant == app.tenant && canary.promotion().app == app.name
}

impl MetadataState {
    /// The apps of all tenants, by tenant and name.
    pub fn apps(&self) -> &[Arc<App>] {
        &self.apps
    }

    pub(crate) fn app(&self, tenant: &str, name: &str) -> Option<&Arc<App>> {
        self.apps.iter().find(|app| app.tenant == tenant && app.name == name)
    }

    /// A copy of an app's record. It has no versions before the first release.
    pub fn app_or_empty(&self, tenant: &str, name: &str) -> App {
        let versions = self.app(tenant, name).map(|app| app.versions.clone()).unwrap_or_default();
        App { tenant: tenant.to_owned(), name: name.to_owned(), versions }
    }

    /// The last canary of each version and queue of an app.
    pub fn canaries_of_app<'a>(&'a self, app: &'a App) -> impl Iterator<Item = &'a Canary> {
        self.canaries.iter().map(|canary| &**canary).filter(move |canary| is_of(canary, app))
    }

    /// The queues of all app versions in `phase`, with their tenants.
    pub fn app_queues(&self, phase: AppPhase) -> impl Iterator<Item = (&str, &Promotion)> {
        self.apps.iter().flat_map(move |app| {
            let versions = app.versions.iter().filter(move |version| version.phase() == phase);
            versions.flat_map(|version| &version.queues).map(move |queue| (app.tenant.as_str(), queue))
        })
    }

    /// Checks that no app but the promotion's own releases its operator on its queue.
    pub fn check_queue_owner(&self, tenant: &str, promotion: &Promotion) -> Result<(), Error> {
        let mut owned = self.app_queues(AppPhase::Live).chain(self.app_queues(AppPhase::Canary));
        let other = owned
            .find(|(of, it)| *of == tenant && it.app != promotion.app && has_same_topic_and_operator(it, promotion));
        let Some((_, Promotion { operator_type, topic, app, .. })) = other else { return Ok(()) };
        let message = format!(
            "{operator_type} on {topic} belongs to the app {app}, whose queues are released together; use \
             `arqon app promote {app}@VERSION` or `arqon app undo {app}`"
        );
        Err(invalid("promotion", message))
    }

    pub(super) fn store_app(&mut self, app: App) {
        self.apps.retain(|known| known.tenant != app.tenant || known.name != app.name);
        self.canaries.retain(|canary| !is_of(canary, &app) || app.version(&canary.promotion().version).is_some());
        if !app.versions.is_empty() {
            let index = self.apps.partition_point(|known| (&known.tenant, &known.name) < (&app.tenant, &app.name));
            self.apps.insert(index, Arc::new(app));
        }
    }

    /// A repeated command changes nothing.
    pub(super) fn change_app(&mut self, command: &ChangeAppCommand) -> Result<(), Error> {
        self.require_feature(Feature::Apps)?;
        check_tenant("app", &command.app)?;
        let version = command.version.clone().unwrap_or_default();
        let mut app = self.app_or_empty(&command.tenant, &command.app);
        // On a copy, because any queue may refuse.
        let mut next = self.clone();
        let recorded = command.verdict.clone().map_or(Ok(()), |verdict| next.record_verdict(verdict));
        let is_serving =
            app.version(&version.version).is_some_and(|it| matches!(it.phase(), AppPhase::Live | AppPhase::Canary));
        // Nothing may keep a bad version live.
        if !(is_serving && command.change() == AppChange::Undo) {
            recorded?;
        }
        match command.change() {
            AppChange::Promote => next.promote_app(&mut app, &version, command)?,
            AppChange::Canary => next.set_app_canary(&mut app, &version, command)?,
            AppChange::Undo if !is_serving && command.verdict.is_some() => {}
            AppChange::Undo => next.undo_app(&mut app, &version.version, command)?,
            AppChange::Forget => {
                app.versions.clear();
                next.forget_verdicts(&app.tenant, |_, verdict| verdict.app == app.name);
                for queue in self.claimed_queues(&app.tenant, &app.name) {
                    next.release_claim(&app.tenant, &queue);
                }
            }
            AppChange::Unspecified => {
                return Err(invalid("change", "the change is missing, or this version does not support it"));
            }
        }
        next.store_app(app);
        if next.apps.iter().filter(|app| app.tenant == command.tenant).count() > APP_COUNT_MAX {
            let message = format!("the limit of {APP_COUNT_MAX} apps is reached; remove one with `arqon app forget`");
            return Err(invalid("app", message));
        }
        *self = next;
        Ok(())
    }

    fn check_app_version(&self, tenant: &str, version: &AppVersion) -> Result<(), Error> {
        check_version(&version.version)?;
        let count = version.queues.len();
        if !(1..=APP_QUEUE_COUNT_MAX).contains(&count) {
            let message = format!("version {} has {count} queues; use 1 to {APP_QUEUE_COUNT_MAX}", version.version);
            return Err(invalid("queues", message));
        }
        for queue in &version.queues {
            let topic = self.topic(tenant, &queue.topic).ok_or_else(|| not_found("topic", &queue.topic))?;
            if topic.config.class != TopicClass::Jobs.name() {
                return Err(invalid("queues", format!("topic {:?} is not a jobs topic", queue.topic)));
            }
            self.check_queue_owner(tenant, queue)?;
        }
        Ok(())
    }

    /// Checks that `new` can follow the live version, which a first release adopts.
    fn begin_release(&self, app: &mut App, new: &AppVersion, command: &ChangeAppCommand) -> Result<(), Error> {
        self.check_app_version(&app.tenant, new)?;
        check_no_other_canary(app, &new.version)?;
        if let Some(adopted) = command.adopted.as_ref().filter(|_| app.in_phase(AppPhase::Live).is_none()) {
            self.check_app_version(&app.tenant, adopted)?;
            push(app, adopted, AppPhase::Live, command.time_ms);
        }
        let live = app.in_phase(AppPhase::Live).map_or("", |live| live.version.as_str());
        if live == new.version {
            return Err(invalid("version", format!("{}@{live} is already live", app.name)));
        }
        if live != new.replaces {
            let message =
                format!("the live version of {0} has changed in the meantime; see `arqon app status {0}`", app.name);
            return Err(invalid("version", message));
        }
        Ok(())
    }

    fn promote_app(&mut self, app: &mut App, new: &AppVersion, command: &ChangeAppCommand) -> Result<(), Error> {
        if let Some(live) = version_mut(app, &new.version).filter(|known| known.phase() == AppPhase::Live) {
            let added = Vec::from_iter(new.queues.iter().filter(|queue| live.queue(&queue.topic).is_none()).cloned());
            live.queues.extend(added);
            live.queues.sort_by(|one, other| one.topic.cmp(&other.topic));
            return self.check_app_version(&command.tenant, live);
        }
        self.begin_release(app, new, command)?;
        for queue in &new.queues {
            self.check_not_refused(&app.tenant, queue)?;
            self.check_canaries(&app.tenant, queue, false)?;
            self.complete_canary(&app.tenant, queue);
        }
        if self.canaries_of_app(app).any(Canary::is_running) {
            return Err(invalid("queues", "a canary with other queues has started in the meantime; promote again"));
        }
        let replaced = app.version(&new.replaces).into_iter().flat_map(|old| &old.queues);
        for removed in replaced.filter(|queue| new.queue(&queue.topic).is_none()) {
            self.remove_task(&app.tenant, &removed.topic, &removed.operator_type)?;
        }
        start_drain(app, new, command);
        if command.verdict.as_ref().is_some_and(|verdict| verdict.outcome() == VerdictOutcome::Hotfix) {
            for older in app.versions.iter_mut().filter(|known| known.phase() == AppPhase::Draining) {
                retire(older, &format!("replaced by version {}", new.version), command.time_ms);
            }
        }
        push(app, new, AppPhase::Live, command.time_ms);
        Ok(())
    }

    fn set_app_canary(&mut self, app: &mut App, new: &AppVersion, command: &ChangeAppCommand) -> Result<(), Error> {
        self.begin_release(app, new, command)?;
        if app.in_phase(AppPhase::Canary).is_none() {
            push(app, new, AppPhase::Canary, command.time_ms);
        }
        for canary in &command.canaries {
            let retry_of = self.canary(&app.tenant, canary.promotion()).map_or(0, |last| last.id.min(command.retry_of));
            self.set_canary(SetCanaryCommand { canary: Some(canary.clone()), retry_of })?;
        }
        Ok(())
    }

    fn undo_app(&mut self, app: &mut App, version: &str, command: &ChangeAppCommand) -> Result<(), Error> {
        let name = &command.app;
        let Some(undone) = app.version(version).filter(|known| !known.rolled_back).cloned() else { return Ok(()) };
        if undone.phase() == AppPhase::Canary {
            self.abort_app_canary(app, CanaryPhase::Undone, &command.reason, command.time_ms);
            return Ok(());
        }
        if undone.phase() != AppPhase::Live {
            return Err(invalid("version", format!("{name}@{version} is not live; see `arqon app status {name}`")));
        }
        check_no_other_canary(app, version)?;
        for queue in &undone.queues {
            self.forget_canaries_of(&command.tenant, queue);
        }
        if undone.replaces.is_empty() && !undone.adopted {
            if self.format() < Feature::Verdicts.format() {
                app.versions.retain(|known| known.version != version);
                return Ok(());
            }
            roll_back(app, version, &command.reason, command.time_ms);
            version_mut(app, version).into_iter().for_each(|undone| undone.left_none_live = true);
            return Ok(());
        }
        let Some(earlier) = version_mut(app, &undone.replaces).filter(|known| !known.rolled_back) else {
            let message =
                format!("{name}@{version} has no earlier version to return to; use `arqon app promote {name}@VERSION`");
            return Err(invalid("version", message));
        };
        self.check_app_version(&command.tenant, earlier)?;
        enter(earlier, AppPhase::Live, command.time_ms);
        roll_back(app, version, &command.reason, command.time_ms);
        undone.queues.iter().for_each(|queue| self.restore_settings(queue, command));
        Ok(())
    }

    /// Takes back the limits and the schedule that an undone version has brought to a queue. One that no longer fits the
    /// queue is left out, because nothing may keep a bad version live.
    fn restore_settings(&mut self, queue: &Promotion, command: &ChangeAppCommand) {
        let tenant = &command.tenant;
        if let Some(topic) = self.topic(tenant, &queue.topic).filter(|_| queue.earlier_limits.is_some()) {
            _ = self.alter_topic(&AlterTopicCommand {
                tenant: tenant.clone(),
                name: queue.topic.clone(),
                topic_id: topic.id,
                queue: queue.earlier_limits,
                ..Default::default()
            });
        }
        let Some(Schedule { name, cron, zone, overlap, catch_up, .. }) = queue.earlier_schedule.clone() else { return };
        let Some(now) = self.schedule(tenant, &name).filter(|now| now.topic == queue.topic) else { return };
        let change = match cron.is_empty() {
            true => schedule_command::Change::Delete(true),
            false => schedule_command::Change::Set(Schedule { cron, zone, overlap, catch_up, ..now.clone() }),
        };
        let topic = queue.topic.clone();
        let time_ms = command.time_ms;
        _ = self.change_schedule(ScheduleCommand {
            tenant: tenant.clone(),
            name,
            time_ms,
            topic,
            change: Some(change),
        });
    }

    fn abort_app_canary(&mut self, app: &mut App, phase: CanaryPhase, reason: &str, time_ms: u64) {
        for canary in self.canaries.iter_mut().filter(|canary| canary.is_running() && is_of(canary, app)) {
            let canary = Arc::make_mut(canary);
            canary.set_phase(phase);
            reason.clone_into(&mut canary.reason);
            canary.ended_ms = time_ms;
        }
        if let Some(version) = app.in_phase(AppPhase::Canary).map(|canary| canary.version.clone()) {
            roll_back(app, &version, reason, time_ms);
        }
    }

    /// Aborts the canaries on the other queues of the app of `aborted`, if it has one.
    pub(super) fn roll_back_app_of(&mut self, aborted: &Canary) {
        if aborted.promotion().app.is_empty() {
            return;
        }
        let mut app = self.app_or_empty(&aborted.tenant, &aborted.promotion().app);
        let reason = format!("on {}, {}", aborted.promotion().topic, aborted.reason);
        self.abort_app_canary(&mut app, aborted.phase(), &reason, aborted.ended_ms);
        self.store_app(app);
    }

    pub(super) fn end_drain(&mut self, command: &EndDrainCommand) -> Result<(), Error> {
        let mut app = self.app_or_empty(&command.tenant, &command.app);
        let draining = version_mut(&mut app, &command.version)
            .filter(|known| known.phase() == AppPhase::Draining && known.since_ms == command.since_ms)
            .ok_or_else(|| invalid("version", "the version is no longer draining"))?;
        retire(draining, &command.reason, command.time_ms);
        self.store_app(app);
        Ok(())
    }

    /// Removes a deleted topic from the apps, and the apps that have no other.
    pub(super) fn forget_app_queue(&mut self, tenant: &str, topic: &str) {
        for app in self.apps.iter_mut().filter(|app| app.tenant == tenant) {
            Arc::make_mut(app).versions.retain_mut(|version| {
                version.queues.retain(|queue| queue.topic != topic);
                // Without a live version, the unlisted ones would get jobs.
                !version.queues.is_empty() || version.phase() == AppPhase::Live
            });
        }
        self.apps.retain(|app| app.versions.iter().any(|version| !version.queues.is_empty()));
    }
}
