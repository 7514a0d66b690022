//! One tenant's use on this node, and what the other nodes have reported of theirs.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use antidote::Mutex;
use arqon_proto::{NodeId, QuotaKind, wire};
use tokio::{sync::Notify, time::Instant};

use super::{REPORT_LIFETIME, client::Connections, jobs::JobSlots, writes::Writes};
use crate::peer::usage::NodeUsage;

/// Clients and queues keep a reference to it, so that they look nothing up per request.
#[derive(Default)]
pub struct Tenant {
    pub name: String,
    pub writes: Writes,
    pub connections: Mutex<Connections>,
    pub jobs: JobSlots,
    /// The memory that the jobs of its pipeline replays use on this node.
    pub fed_size: Arc<AtomicUsize>,
    /// Starts a round early.
    pub(super) round_request: Arc<Notify>,
    quota: Mutex<Option<wire::Quota>>,
    /// The last report of each other node, and when it arrived.
    reports: Mutex<BTreeMap<NodeId, (NodeUsage, Instant)>>,
    /// Refusals and delays, by kind of quota.
    exceeded: [AtomicU64; QuotaKind::ALL.len()],
}

impl Tenant {
    pub fn new(name: &str, round_request: Arc<Notify>) -> Self {
        Self { name: name.to_owned(), round_request, ..Self::default() }
    }

    pub fn has_quota(&self) -> bool {
        self.quota.lock().is_some()
    }

    /// Returns whether the quota has changed.
    pub fn set_quota(&self, quota: Option<&wire::Quota>) -> bool {
        let mut known = self.quota.lock();
        if known.as_ref() == quota {
            return false;
        }
        if known.is_none() {
            self.reports.lock().clear();
        }
        *known = quota.cloned();
        let quota = known.clone().unwrap_or_default();
        self.writes.set_limits(&quota);
        self.connections.lock().limit = quota.connections;
        self.jobs.set_limit(quota.running_jobs);
        true
    }

    pub(super) fn count_exceeded(&self, kind: QuotaKind) {
        self.exceeded[kind as usize].fetch_add(1, Relaxed);
    }

    pub fn exceeded_count(&self, kind: QuotaKind) -> u64 {
        self.exceeded[kind as usize].load(Relaxed)
    }

    pub fn own_usage(&self) -> NodeUsage {
        let [published_events, published_bytes] = self.writes.published();
        let [events_per_second, bytes_per_second] = self.writes.rates();
        let clients = self.connections.lock().own_ids();
        NodeUsage {
            tenant: self.name.clone(),
            stored_bytes: self.writes.own_stored(),
            published_events,
            published_bytes,
            events_per_second,
            bytes_per_second,
            clients,
            buckets: self.writes.levels(),
            ..self.jobs.usage()
        }
    }

    /// This node's use, and the last reports of the others.
    pub fn usage_by_node(&self) -> Vec<NodeUsage> {
        let own = self.own_usage();
        self.reports.lock().values().map(|(usage, _)| usage.clone()).chain([own]).collect()
    }

    /// Whether a job is leased anywhere in the cluster.
    pub(super) fn runs_jobs(&self) -> bool {
        self.jobs.running() > 0 || self.reports.lock().values().any(|(usage, _)| usage.running_jobs > 0)
    }

    /// Starts a round.
    pub fn propose_job_slots(&self, own: NodeId) {
        self.jobs.propose(own, &by_node(&self.reports.lock()));
    }

    /// Ends the round that started at `now` with the reports that arrived. Returns whether queues wait for job slots.
    pub fn learn(&self, own: NodeId, arrived: Vec<(NodeId, NodeUsage)>, now: Instant) -> bool {
        let mut reports = self.reports.lock();
        reports.retain(|_, (_, at)| now < *at + REPORT_LIFETIME);
        let mut published = [0; 2];
        let mut levels = Vec::new();
        for (node, usage) in arrived {
            if let Some((last, _)) = reports.get(&node) {
                // The counters restart with their node.
                published[0] += usage.published_events.saturating_sub(last.published_events);
                published[1] += usage.published_bytes.saturating_sub(last.published_bytes);
            }
            levels.push(usage.buckets.clone());
            reports.insert(node, (usage, now));
        }
        let peers = by_node(&reports);
        self.writes.learn(published, &peers, now);
        levels.iter().for_each(|levels| self.writes.align(levels, now));
        self.connections.lock().learn(&peers);
        self.jobs.confirm(own, &peers)
    }
}

fn by_node(reports: &BTreeMap<NodeId, (NodeUsage, Instant)>) -> Vec<(NodeId, &NodeUsage)> {
    reports.iter().map(|(node, (usage, _))| (*node, usage)).collect()
}
