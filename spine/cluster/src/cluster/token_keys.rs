//! Detects whether this node accepts the same tokens as the other nodes.
//!
//! A node that lacks a key which most nodes have rejects clients that the others accept. It reports the problem and
//! gives up every leadership that another node can take, so that those clients can still reach all partitions.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::NodeId;
use tokio::time::Instant;

/// How long a node's report stays valid.
const REPORT_TTL: Duration = Duration::from_secs(10);

/// Compares this node's token keys with those of the other nodes.
pub struct TokenKeys {
    /// As [`arqon_proto::Verifier::marks`].
    own: Vec<u64>,
    others: Mutex<HashMap<NodeId, (Instant, Vec<u64>)>>,
    lacking: AtomicUsize,
}

impl TokenKeys {
    pub fn new(own: &[u64]) -> Self {
        Self { own: own.to_vec(), others: Mutex::default(), lacking: AtomicUsize::new(0) }
    }

    /// The key fingerprints that this node reports.
    pub(crate) fn own(&self) -> Vec<u64> {
        self.own.clone()
    }

    /// How many keys most nodes have and this one lacks.
    pub fn lacking(&self) -> usize {
        self.lacking.load(Relaxed)
    }

    /// Records the other nodes' reports.
    pub(crate) fn record(&self, reports: Vec<(NodeId, Vec<u64>)>) {
        let mut others = self.others.lock();
        let now = Instant::now();
        others.extend(reports.into_iter().map(|(node, keys)| (node, (now, keys))));
        others.retain(|_, (at, _)| at.elapsed() < REPORT_TTL);
        let node_count = others.len() + 1;
        let mut counts = HashMap::<u64, usize>::new();
        for key in others.values().flat_map(|(_, keys)| keys).filter(|key| !self.own.contains(key)) {
            *counts.entry(*key).or_default() += 1;
        }
        let lacking = counts.values().filter(|count| **count > node_count / 2).count();
        let before = self.lacking.swap(lacking, Relaxed);
        match (before, lacking) {
            (0, 1..) => tracing::warn!("{}", Self::PROBLEM),
            (1.., 0) => tracing::info!("this node again accepts the same tokens as most nodes"),
            _ => {}
        }
    }

    const PROBLEM: &str = "this node rejects tokens that most nodes accept, so it gives up leadership where possible; check \
     auth.keys, auth.issuers and auth.audience";

    /// A one-line description of the problem, if there is one.
    pub(crate) fn problem(&self) -> Option<String> {
        (self.lacking() > 0).then(|| Self::PROBLEM.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_key_is_reported_only_if_most_nodes_have_it() {
        let keys = TokenKeys::new(&[1]);
        keys.record(vec![(NodeId(2), vec![1, 2]), (NodeId(3), vec![1])]);
        assert_eq!(keys.problem(), None, "a key rotation that has started on another node");
        keys.record(vec![(NodeId(3), vec![2])]);
        assert!(keys.problem().unwrap().contains("auth.keys"));
        keys.record(vec![(NodeId(2), vec![1]), (NodeId(3), vec![1])]);
        assert_eq!(keys.lacking(), 0);
        let pair = TokenKeys::new(&[1]);
        pair.record(vec![(NodeId(2), vec![2])]);
        assert_eq!(pair.lacking(), 0, "with two nodes, either may be right");
    }
}
