//! Brings back the promotions of a restored queue, so that only the promoted versions get its jobs.

use arqon_proto::{
    Feature,
    limits::{APP_COUNT_MAX, APP_VERSION_COUNT_MAX},
    wire::{App, AppPhase, AppVersion, TopicRestore, VersionVerdict},
};
use arqon_spine_core::error::{Error, invalid};

use crate::MetadataState;

impl MetadataState {
    /// Adds the promotions that the queue of `restore` has in `backup`, if the cluster's format can store them.
    pub fn plan_promotions(&self, backup: &Self, restore: &mut TopicRestore) {
        if self.format() < Feature::RestoredPromotions.format() {
            return;
        }
        let own = backup.promotions().filter(|(tenant, it)| *tenant == restore.tenant && it.topic == restore.topic);
        restore.promotions = own.map(|(_, it)| it).filter(|it| it.app.is_empty()).cloned().collect();
        for app in backup.apps().iter().filter(|app| app.tenant == restore.tenant) {
            let has_queue = app.versions.iter().any(|version| version.queue(&restore.topic).is_some());
            if has_queue && !self.has_forgotten(backup, app) {
                let mut app = App::clone(app);
                app.versions.iter_mut().for_each(|version| version.queues.retain(|it| it.topic == restore.topic));
                restore.apps.push(app);
            }
        }
        let refusals = backup.verdicts_of(&restore.tenant).iter().filter(|verdict| verdict.is_refusal());
        let own = refusals.filter(|it| it.topic == restore.topic || restore.apps.iter().any(|app| app.name == it.app));
        restore.verdicts = own.map(|it| VersionVerdict { topic: restore.topic.clone(), ..it.clone() }).collect();
    }

    /// Whether an administrator has removed an app of `backup`. A deletion removes it only with its last queue.
    fn has_forgotten(&self, backup: &Self, app: &App) -> bool {
        let topic_id = |state: &Self, name: &str| state.topic(&app.tenant, name).map(|topic| topic.id);
        let mut queues = app.versions.iter().flat_map(|version| &version.queues);
        self.app(&app.tenant, &app.name).is_none()
            && queues.any(|queue| topic_id(self, &queue.topic) == topic_id(backup, &queue.topic))
    }

    pub(super) fn restore_promotions(&mut self, restore: &TopicRestore) -> Result<(), Error> {
        restore.verdicts.iter().try_for_each(|refusal| self.restore_verdict(refusal))?;
        if restore.promotions.is_empty() && restore.apps.is_empty() {
            return Ok(());
        }
        self.require_feature(Feature::RestoredPromotions)?;
        self.replays.add_promotions(&restore.tenant, &restore.promotions);
        for saved in &restore.apps {
            let mut app = self.app_or_empty(&restore.tenant, &saved.name);
            let is_new = app.versions.is_empty();
            for version in saved.versions.iter().rev() {
                restore_version(&mut app, version, is_new);
            }
            self.store_app(app);
        }
        if self.apps.iter().filter(|app| app.tenant == restore.tenant).count() > APP_COUNT_MAX {
            let message = format!("the limit of {APP_COUNT_MAX} apps is reached; remove one with `arqon app forget`");
            return Err(invalid("topic", message));
        }
        Ok(())
    }
}

/// Returns the queue to a version, which stays in the phase that it has now. Canaries are not restored.
fn restore_version(app: &mut App, saved: &AppVersion, is_new_app: bool) {
    if let Some(known) = app.versions.iter_mut().find(|known| known.version == saved.version) {
        if known.phase() != AppPhase::Canary {
            known.queues.extend(saved.queues.iter().cloned());
            known.queues.sort_by(|one, other| one.topic.cmp(&other.topic));
        }
        return;
    }
    let returns = match saved.phase() {
        AppPhase::Live => is_new_app,
        AppPhase::Draining | AppPhase::Retired => !saved.queues.is_empty(),
        AppPhase::Canary | AppPhase::NotPromoted => false,
    };
    if returns && app.versions.len() < APP_VERSION_COUNT_MAX {
        app.versions.insert(0, saved.clone());
    }
}
