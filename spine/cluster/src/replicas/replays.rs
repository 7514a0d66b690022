//! Derives from the metadata which replays, promotions, canaries, apps and operator stops apply to each jobs topic.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use arqon_proto::{TopicClass, wire};
use arqon_spine_core::replay_state::replay_spec;
use arqon_spine_metadata::MetadataState;
use arqon_spine_partition::Replays;

/// The running replays, promotions and stops of each jobs topic, keyed by topic number.
pub(super) fn replays_by_topic(state: &MetadataState) -> HashMap<u64, Arc<Replays>> {
    let next_number = state.next_replay();
    let mut by_topic = HashMap::<u64, Replays>::new();
    for replay in state.running_replays().filter(|replay| !replay_spec(replay).is_pipeline()) {
        let spec = replay_spec(replay);
        if let Some(topic) = state.topic(&spec.tenant, &spec.source) {
            by_topic.entry(topic.id).or_default().running.push(replay.clone());
        }
    }
    let specs = state.all_replays().map(|replay| replay_spec(replay));
    let with_baseline: HashSet<_> = specs.map(|spec| (&spec.tenant, &spec.baseline)).collect();
    for replay in state.all_replays() {
        let spec = replay_spec(replay);
        // A pipeline replay is compared from its journal.
        if spec.is_pipeline() || spec.is_child() {
            continue;
        }
        let Some(jobs) = state.topic(&spec.tenant, &spec.source) else { continue };
        // With a baseline, the comparison groups the jobs by their inputs.
        let has_baseline = !spec.baseline.is_empty() || with_baseline.contains(&(&spec.tenant, &spec.name));
        let inputs = has_baseline.then_some(&spec.source);
        for name in [&jobs.config.results_topic, &spec.results].into_iter().chain(inputs) {
            if let Some(topic) = state.topic(&spec.tenant, name) {
                by_topic.entry(topic.id).or_default().compared.push(replay.clone());
            }
        }
    }
    for (tenant, promotion) in state.promotions() {
        if let Some(topic) = state.topic(tenant, &promotion.topic) {
            by_topic.entry(topic.id).or_default().promotions.push(promotion.clone());
        }
    }
    for canary in state.canaries().iter().filter(|canary| canary.is_running() || canary.is_aborted()) {
        let Some(jobs) = state.topic(&canary.tenant, &canary.promotion().topic) else { continue };
        let results = state.topic(&canary.tenant, &jobs.config.results_topic);
        // New counts are no change for a partition.
        let canary = match canary.is_running() {
            true => Arc::new(wire::Canary { counts: None, reason: String::new(), ..(**canary).clone() }),
            false => canary.clone(),
        };
        for topic in results.into_iter().chain([jobs]) {
            by_topic.entry(topic.id).or_default().canaries.push(canary.clone());
        }
    }
    add_apps(state, &mut by_topic);
    add_removed_queues(state, &mut by_topic);
    for stop in state.operator_stops() {
        for topic in state.topics_of(&stop.tenant).filter(|topic| topic.config.class == TopicClass::Jobs.name()) {
            let of_topic = by_topic.entry(topic.id).or_default();
            of_topic.stopped.push(stop.operator_type.clone());
            if topic.config.exclusive && stop.holds(&topic.config.name) {
                of_topic.rig_stop = Some(stop.operator_type.clone());
            }
        }
    }
    by_topic.into_iter().map(|(topic, replays)| (topic, Arc::new(Replays { next_number, ..replays }))).collect()
}

/// Every queue of a tenant learns of its apps, because a version that is not promoted may ask any of them for jobs.
fn add_apps(state: &MetadataState, by_topic: &mut HashMap<u64, Replays>) {
    for of_tenant in state.apps().chunk_by(|one, next| one.tenant == next.tenant) {
        let mut apps = Vec::from_iter(of_tenant.iter().map(|app| (**app).clone()));
        apps.iter_mut().flat_map(|app| &mut app.versions).for_each(|version| version.queues = Vec::new());
        let apps = Arc::new(apps);
        for topic in state.topics_of(&of_tenant[0].tenant).filter(|topic| topic.config.class == TopicClass::Jobs.name())
        {
            by_topic.entry(topic.id).or_default().apps = apps.clone();
        }
    }
    for phase in [wire::AppPhase::Live, wire::AppPhase::Canary, wire::AppPhase::Draining] {
        for (tenant, queue) in state.app_queues(phase) {
            if let Some(topic) = state.topic(tenant, &queue.topic) {
                by_topic.entry(topic.id).or_default().app_queues.push((phase, queue.clone()));
            }
        }
    }
}

/// Must follow [`add_apps`].
fn add_removed_queues(state: &MetadataState, by_topic: &mut HashMap<u64, Replays>) {
    for app in state.apps() {
        // After the undo of a first version, its jobs wait for the next one.
        let is_waiting = |it: &wire::AppVersion| it.left_none_live && app.in_phase(wire::AppPhase::Live).is_none();
        for version in app.versions.iter().filter(|it| it.phase() == wire::AppPhase::Retired && !is_waiting(it)) {
            for queue in &version.queues {
                let Some(topic) = state.topic(&app.tenant, &queue.topic) else { continue };
                let of_topic = by_topic.entry(topic.id).or_default();
                // A rollback returns the queue to the workers without an app that the version had replaced.
                let is_returned = version.rolled_back && queue.retires.iter().any(|old| app.version(old).is_none());
                if !is_returned && of_topic.app_queues.iter().all(|(phase, _)| *phase == wire::AppPhase::Draining) {
                    of_topic.removed_queues.push(queue.clone());
                }
            }
        }
    }
}
