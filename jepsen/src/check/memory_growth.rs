//! Measures the nodes' memory use. memory-growth: a node's final use is out of proportion to its initial use.
//!
//! Initial use is the median of the first third of a node's samples, and final use the median of the last fifth.
//! Medians are used because a single sample may coincide with a start, a snapshot or a stall on a slow disk.
//!
//! Final use may be three times the initial use. Up to 512 MiB is always allowed, because a new node uses only about 30
//! MiB until its caches and queues fill. More than 2 GiB is never allowed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Anomaly;
use crate::history::History;

/// Maximum ratio of final to initial memory use.
const GROWTH_MAX: u64 = 3;
/// The size that is always allowed, and the absolute limit, in bytes.
const SIZE_ALWAYS_ALLOWED: u64 = 512 << 20;
const SIZE_MAX: u64 = 2 << 30;
/// A node with fewer samples is not checked.
const SAMPLE_COUNT_MIN: usize = 15;

/// Memory use of the nodes in MiB, excluding mapped files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemoryMib {
    /// The median over all nodes for the first fifth of the samples.
    pub begin: f64,
    /// The same for the last fifth.
    pub end: f64,
    /// The peak of any node.
    pub max: f64,
}

fn median(samples: &[u64]) -> Option<u64> {
    let mut samples = samples.to_vec();
    samples.sort_unstable();
    samples.get(samples.len() / 2).copied()
}

/// The statistics for the verdict; `None` if there are no samples.
pub(super) fn measured(history: &History) -> Option<MemoryMib> {
    let samples: Vec<u64> = history.memory.iter().map(|sample| sample.bytes).collect();
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let fifth = samples.len().div_ceil(5);
    let begin = median(&samples[..fifth])?;
    let end = median(&samples[samples.len() - fifth..])?;
    Some(MemoryMib { begin: mib(begin), end: mib(end), max: mib(samples.iter().copied().max()?) })
}

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let mut of_nodes: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for sample in &history.memory {
        of_nodes.entry(sample.node).or_default().push(sample.bytes);
    }
    of_nodes.iter().filter_map(|(node, samples)| grown(*node, samples)).collect()
}

fn grown(node: u64, samples: &[u64]) -> Option<Anomaly> {
    if samples.len() < SAMPLE_COUNT_MIN {
        return None;
    }
    let begin = median(&samples[..samples.len() / 3])?;
    let end = median(&samples[samples.len() - samples.len() / 5..])?;
    let bound = begin.saturating_mul(GROWTH_MAX).clamp(SIZE_ALWAYS_ALLOWED, SIZE_MAX);
    let mib = |bytes: u64| bytes >> 20;
    let detail = format!(
        "memory of node {node} grew from {} MiB to {} MiB, the limit is {} MiB",
        mib(begin),
        mib(end),
        mib(bound)
    );
    (end > bound).then(|| Anomaly::new("memory-growth", "", detail).on(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Memory;

    /// The given samples for node 1, in MiB, and as many constant samples for node 2.
    fn history(samples: impl IntoIterator<Item = u64>) -> History {
        let samples = (0..).zip(samples).flat_map(|(time, mib)| {
            [Memory { node: 1, bytes: mib << 20, time }, Memory { node: 2, bytes: 40 << 20, time }]
        });
        History { memory: samples.collect(), ..History::default() }
    }

    fn nodes(samples: impl IntoIterator<Item = u64>) -> Vec<Option<u64>> {
        check(&history(samples)).iter().map(|anomaly| anomaly.node).collect()
    }

    #[test]
    fn only_the_leaking_node_is_reported() {
        let leak = history((0..60).map(|at| 30 + 20 * at));
        let found = check(&leak);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!((found[0].kind, found[0].node), ("memory-growth", Some(1)));
        // The median of the last 12 samples is 1,110 MiB. The limit is 3 times 230 MiB.
        assert_eq!(found[0].detail, "memory of node 1 grew from 230 MiB to 1110 MiB, the limit is 690 MiB");
    }

    #[test]
    fn growth_up_to_512_mib_or_threefold_is_allowed() {
        assert_eq!(nodes((0..60).map(|at| if at < 30 { 30 } else { 512 })), [], "17-fold growth, but still small");
        assert_eq!(nodes((0..60).map(|at| if at < 30 { 30 } else { 513 })), [Some(1)]);
        assert_eq!(nodes((0..60).map(|at| if at < 30 { 400 } else { 1_200 })), []);
        assert_eq!(nodes((0..60).map(|at| if at < 30 { 400 } else { 1_201 })), [Some(1)]);
    }

    #[test]
    fn more_than_2_gib_is_never_allowed() {
        assert_eq!(nodes([2_048; 60]), []);
        assert_eq!(nodes([2_049; 60]), [Some(1)]);
    }

    #[test]
    fn spikes_and_short_runs_are_ignored() {
        assert_eq!(nodes((0..60).map(|at| if at % 10 == 9 { 4_000 } else { 30 })), []);
        assert_eq!(nodes((0..14).map(|at| if at < 5 { 30 } else { 900 })), []);
    }

    #[test]
    fn statistics_summarize_the_samples() {
        let samples = (0..10).map(|at| Memory { node: 1, bytes: (10 + at) << 20, time: at });
        let history = History { memory: samples.collect(), ..History::default() };
        assert_eq!(measured(&history), Some(MemoryMib { begin: 11.0, end: 19.0, max: 19.0 }));
        assert_eq!(measured(&History::default()), None);
    }
}
