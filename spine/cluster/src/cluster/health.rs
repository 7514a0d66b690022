//! Clock and disk health, which nodes exchange once a second.
//!
//! A node with a wrong clock, or a slow or nearly full disk, gives up every leadership that a healthier node can take.
//!
//! A partition rejects new records while its leader's disk is nearly full, or while so many replicas have nearly full
//! disks that the rest are not a quorum.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::NodeId;
use arqon_spine_core::{clock::Clock, job_id_memory::JobIdMemory, peer::status::HealthReport};
use arqon_storage::{Space, SpaceState, Store};

use super::{NodeClock, TokenKeys, time::PeerTime};

/// How long a node's health report stays valid.
const REPORT_TTL: Duration = Duration::from_secs(4);

/// The latest health report from another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerHealth {
    pub time: PeerTime,
    pub is_disk_low: bool,
    pub disk_headroom: i64,
    pub is_job_id_memory_full: bool,
    pub is_skewed: bool,
    pub is_slow: bool,
    pub has_quarantined: Option<bool>,
}

/// Clocks and disks as this node knows them.
pub struct Health {
    node: NodeId,
    pub clock: NodeClock,
    store: Store,
    others: Mutex<HashMap<NodeId, PeerHealth>>,
    /// Whether any other node's disk is nearly full. Usually false, which saves checking each node.
    is_any_disk_low: AtomicBool,
    pub(super) lateness_ms: AtomicU64,
    pub token_keys: TokenKeys,
    pub job_id_memory: Arc<JobIdMemory>,
    /// Whether the disk here is slow; see `slow_disk.rs`.
    pub(super) is_slow: AtomicBool,
    /// Whether reads of the local logs keep failing.
    pub(super) has_failing_reads: AtomicBool,
    /// Whether the local metadata is outdated or its replica has stopped, so that this node misses new policies and settings.
    pub(super) is_metadata_stale: AtomicBool,
    /// The nodes that have just returned, and that clients may still look for at an earlier IP address.
    pub(super) awaiting_dns: Mutex<Vec<NodeId>>,
}

impl Health {
    pub fn new(node: NodeId, clock: Clock, store: Store, token_keys: TokenKeys) -> Self {
        Self {
            node,
            clock: NodeClock::new(node, clock, store.clone()),
            store,
            others: Mutex::default(),
            is_any_disk_low: AtomicBool::new(false),
            lateness_ms: AtomicU64::new(0),
            token_keys,
            job_id_memory: Arc::new(JobIdMemory::new(arqon_storage::memory_size())),
            is_slow: AtomicBool::new(false),
            has_failing_reads: AtomicBool::new(false),
            is_metadata_stale: AtomicBool::new(false),
            awaiting_dns: Mutex::default(),
        }
    }

    /// How late the last clock check started, in ms.
    pub fn lateness_ms(&self) -> u64 {
        self.lateness_ms.load(Relaxed)
    }

    /// The disk of this node.
    pub fn space(&self) -> Space {
        self.store.space()
    }

    /// Whether `node` is eligible for leadership, according to its last report.
    pub(crate) fn may_lead(&self, node: NodeId) -> bool {
        !self.others.lock().get(&node).is_some_and(|peer| peer.is_skewed || peer.is_disk_low || peer.is_slow)
    }

    /// False only if `node` has recently reported that none of its replicas is quarantined.
    pub(super) fn may_have_quarantined(&self, node: NodeId) -> bool {
        self.others.lock().get(&node).and_then(|peer| peer.has_quarantined).unwrap_or(true)
    }

    /// Builds this node's health report.
    pub(crate) fn report(&self) -> HealthReport {
        let (wall_ms, held_time) = self.clock.report();
        HealthReport {
            wall_ms,
            held_time: Some(held_time),
            is_disk_low: self.space().state != SpaceState::Enough,
            is_skewed: self.clock.is_skewed(),
            is_slow: self.is_slow.load(Relaxed)
                || self.has_failing_reads.load(Relaxed)
                || self.token_keys.lacking() > 0
                || self.is_metadata_stale.load(Relaxed),
            token_keys: self.token_keys.own(),
            is_job_id_memory_full: self.job_id_memory.is_full(),
            disk_headroom: Some(self.store.headroom()),
            ..HealthReport::default()
        }
    }

    /// Why a partition led here, with replicas on `nodes`, must reject new records; `None` if it may accept them.
    pub fn storage_rejection(&self, nodes: &[NodeId]) -> Option<String> {
        let space = self.space();
        if space.state != SpaceState::Enough {
            return Some(self.space_problem(space));
        }
        if !self.is_any_disk_low.load(Relaxed) {
            return None;
        }
        let others = self.others.lock();
        let is_disk_low = |node: &&NodeId| **node != self.node && others.get(node).is_some_and(|peer| peer.is_disk_low);
        let low: Vec<String> = nodes.iter().filter(is_disk_low).map(ToString::to_string).collect();
        // A node that is down stores nothing either.
        let up_count = nodes.iter().filter(|node| **node == self.node || others.contains_key(node)).count();
        let is_majority_left = low.is_empty() || up_count - low.len() > nodes.len() / 2;
        (!is_majority_left).then(|| format!("the disks of nodes {} are nearly full", low.join(", ")))
    }

    /// Why a partition led here, with replicas on `nodes`, must refuse new job ids; `None` if it may accept them.
    pub fn job_id_rejection(&self, nodes: &[NodeId]) -> Option<String> {
        let others = self.others.lock();
        let is_full = |node: &&NodeId| match **node == self.node {
            true => self.job_id_memory.is_full(),
            false => others.get(node).is_some_and(|peer| peer.is_job_id_memory_full),
        };
        nodes.iter().find(is_full).map(|node| format!("job ids take a quarter of the memory of node {node}"))
    }

    /// The bytes above the reserve that this node and a quorum of `nodes` can still store, without nodes that are down.
    pub fn disk_headroom(&self, nodes: &[NodeId]) -> i64 {
        let own = self.store.headroom();
        let others = self.others.lock();
        let mut sizes = Vec::from_iter(nodes.iter().filter_map(|node| Some(others.get(node)?.disk_headroom)));
        sizes.sort_unstable();
        sizes.into_iter().rev().take(nodes.len() / 2).fold(own, i64::min)
    }

    fn space_problem(&self, space: Space) -> String {
        format!(
            "node {} has only {} bytes of free disk space (reserve: {} bytes)",
            self.node, space.free_size, space.reserve_size
        )
    }

    /// One line for each thing that is wrong with this node's disk.
    pub(super) fn disk_problems(&self) -> Vec<String> {
        let space = self.space();
        let mut problems = Vec::new();
        if space.state != SpaceState::Enough {
            problems.push(format!("{}: new records are rejected; free disk space", self.space_problem(space)));
        }
        for (flag, fault) in [
            (&self.is_slow, "slow disk: flushes take over 500 ms"),
            (&self.has_failing_reads, "reads of the logs fail"),
        ] {
            if flag.load(Relaxed) {
                problems.push(format!("{fault}, so this node gives up leadership; check the disk and this node's log"));
            }
        }
        problems
    }

    /// Records the other nodes' reports and checks the local clock against them. The cluster has `node_count` nodes.
    pub(super) fn record(&self, reports: Vec<(NodeId, PeerHealth)>, node_count: usize) {
        let times = {
            let mut others = self.others.lock();
            others.extend(reports);
            others.retain(|_, peer| peer.time.at.elapsed() < REPORT_TTL);
            self.is_any_disk_low.store(others.values().any(|peer| peer.is_disk_low), Relaxed);
            Vec::from_iter(others.values().map(|peer| peer.time))
        };
        self.clock.check(&times, 2 * (times.len() + 1) > node_count);
    }
}

#[cfg(test)]
mod tests {
    use arqon_storage::{Identity, MemoryDisk, Options};

    use super::*;
    use crate::cluster::uptime::Uptime;

    fn health() -> Health {
        let disk = MemoryDisk::new();
        let identity = Identity { cluster: "test".into(), node: NodeId(1) };
        let store = Store::open_on(Arc::new(disk), identity, Options::default()).unwrap();
        Health::new(NodeId(1), Clock::default(), store, TokenKeys::new(&[1]))
    }

    fn peer(is_disk_low: bool) -> PeerHealth {
        let time = PeerTime { at: Uptime::now(), wall_ms: Clock::default().now_ms(), held: None };
        PeerHealth {
            time,
            is_disk_low,
            disk_headroom: 0,
            is_job_id_memory_full: false,
            is_skewed: false,
            is_slow: false,
            has_quarantined: None,
        }
    }

    #[tokio::test]
    async fn records_are_accepted_while_a_quorum_has_disk_space() {
        let health = health();
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        assert_eq!(health.storage_rejection(&nodes), None);
        health.record(vec![(NodeId(2), peer(true)), (NodeId(3), peer(false))], 3);
        assert_eq!(health.storage_rejection(&nodes), None);
        assert!(
            health.storage_rejection(&nodes[..2]).unwrap().contains("nodes 2 are"),
            "a quorum of two needs both disks"
        );
        assert!(!health.may_lead(NodeId(2)) && health.may_lead(NodeId(3)));
        health.record(vec![(NodeId(3), peer(true))], 3);
        assert!(health.storage_rejection(&nodes).unwrap().contains("nodes 2, 3 are nearly full"));
        health.record(vec![(NodeId(2), peer(false))], 3);
        assert_eq!(health.storage_rejection(&nodes), None);
    }

    #[tokio::test]
    async fn job_ids_are_refused_while_any_replica_has_no_memory_for_them() {
        let health = health();
        health.record(vec![(NodeId(2), PeerHealth { is_job_id_memory_full: true, ..peer(false) })], 3);
        assert_eq!(health.job_id_rejection(&[NodeId(1), NodeId(3)]), None);
        assert!(health.job_id_rejection(&[NodeId(1), NodeId(2)]).unwrap().ends_with("node 2"));
    }

    #[tokio::test]
    async fn a_node_that_is_down_does_not_count_as_free_space() {
        let health = health();
        let nodes = [NodeId(1), NodeId(2), NodeId(3)];
        health.record(vec![(NodeId(2), PeerHealth { disk_headroom: -5, ..peer(true) })], 3);
        assert!(health.storage_rejection(&nodes).is_some());
        assert_eq!(health.disk_headroom(&nodes), -5);
        health.record(vec![(NodeId(3), PeerHealth { disk_headroom: 7, ..peer(false) })], 3);
        assert_eq!(health.storage_rejection(&nodes), None);
        assert_eq!(health.disk_headroom(&nodes), 7);
    }
}
