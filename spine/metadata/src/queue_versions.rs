//! The app versions among which a client chooses for a join (ADR 59).

use arqon_proto::wire::{AppPhase, AppVersion, QueueVersion};

use super::MetadataState;

impl MetadataState {
    /// The versions that get the new jobs of `topic`.
    pub fn queue_versions(&self, tenant: &str, topic: &str) -> Vec<QueueVersion> {
        let mut versions = Vec::new();
        for app in self.apps().iter().filter(|app| app.tenant == tenant) {
            let serving = |phase: AppPhase| app.in_phase(phase).filter(|version| version.queue(topic).is_some());
            let canary = self.canaries_of_app(app).find(|it| it.is_running() && it.promotion().topic == topic);
            let describe = |version: &AppVersion| {
                let is_canary = version.phase() == AppPhase::Canary;
                let pools = canary.into_iter().flat_map(|it| &it.pools).filter(|pool| pool.canary == is_canary);
                QueueVersion {
                    name: format!("{}@{}", app.name, version.version),
                    canary_share: canary.filter(|_| is_canary).map(|it| it.share),
                    worker_labels: pools.map(|pool| pool.labels.join(",")).collect(),
                }
            };
            let live = serving(AppPhase::Live);
            // Nothing can be pinned to workers outside the app, so a canary beside them would get every join.
            if live.is_some() || canary.is_some_and(|it| it.pools.is_empty()) {
                versions.extend(live.into_iter().chain(serving(AppPhase::Canary)).map(describe));
            }
        }
        versions
    }
}
