//! Derives from the metadata which replays and promotions apply to each jobs topic.

use std::{collections::HashMap, sync::Arc};

use crate::{
    metadata::{MetadataState, replay_spec},
    partition::Replays,
};

/// The running replays and promotions of each jobs topic, keyed by topic number.
pub(super) fn replays_by_topic(state: &MetadataState) -> HashMap<u64, Arc<Replays>> {
    let next_number = state.next_replay();
    let mut by_topic = HashMap::<u64, Replays>::new();
    for replay in state.running_replays() {
        let spec = replay_spec(replay);
        if let Some(topic) = state.topic(&spec.tenant, &spec.source) {
            by_topic.entry(topic.id).or_default().running.push(replay.clone());
        }
    }
    for (tenant, promotion) in state.promotions() {
        if let Some(topic) = state.topic(tenant, &promotion.topic) {
            by_topic.entry(topic.id).or_default().promotions.push(promotion.clone());
        }
    }
    by_topic.into_iter().map(|(topic, replays)| (topic, Arc::new(Replays { next_number, ..replays }))).collect()
}
