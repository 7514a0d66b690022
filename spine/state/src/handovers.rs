//! The queues that the retained results of a partition hand over to (ADR 58).

use std::collections::BTreeMap;

use arqon_proto::wire::{HandoverTarget, Stamps};

/// Further queues share the empty name, which stands for any queue.
const TARGET_COUNT_MAX: usize = 256;

/// For each queue, the offset after the last live result that hands over to it.
#[derive(Debug, Default)]
pub struct HandoverTargets(BTreeMap<String, u64>);

impl HandoverTargets {
    pub(crate) fn record(&mut self, stamps: &Stamps, end: u64) {
        let live = stamps.sources.iter().filter(|source| source.replay_id.is_empty());
        for topic in live.filter_map(|source| source.handover_to.as_ref()).filter(|topic| !topic.is_empty()) {
            let fits = self.0.len() < TARGET_COUNT_MAX || self.0.contains_key(topic);
            self.0.insert(if fits { topic.clone() } else { String::new() }, end);
        }
    }

    pub(crate) fn trim(&mut self, log_start: u64) {
        self.0.retain(|_, end| *end > log_start);
    }

    /// The queues. An empty name stands for any.
    pub fn topics(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// The offset after the last retained handover.
    pub fn end(&self) -> Option<u64> {
        self.0.values().copied().max()
    }

    pub(crate) fn encode(&self) -> Vec<HandoverTarget> {
        self.0.iter().map(|(topic, end)| HandoverTarget { topic: topic.clone(), end: *end }).collect()
    }

    pub(crate) fn decode(targets: Vec<HandoverTarget>) -> Self {
        Self(targets.into_iter().map(|target| (target.topic, target.end)).collect())
    }
}
