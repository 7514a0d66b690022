//! The quota on running jobs. A queue needs one *slot* for each job that it leases.
//!
//! ```text
//!   limit --fair share, per round--> node --least recently served first--> queue --> lease
//! ```
//!
//! A node first publishes its claim to more slots, then reads the other nodes' claims, and uses only what those leave.
//! Of two nodes that claim the same slot at least one sees the other, so nodes that reach each other never exceed the
//! limit together.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use antidote::Mutex;
use arqon_proto::{NodeId, QuotaKind};
use tokio::sync::Notify;

use super::tenant::Tenant;
use crate::{clock, peer::usage::NodeUsage};

/// A tenant's job slots on this node.
#[derive(Default)]
pub struct JobSlots {
    /// Without a limit, queues only keep `running` up to date.
    is_limited: AtomicBool,
    /// Leases, including those that are being committed.
    running: AtomicU64,
    queue_count: AtomicU64,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    limit: Option<u64>,
    /// The slots that this node may use.
    allowed: u64,
    /// The slots that it claims in the current round, and those that it wanted when the round started.
    proposed: (u64, u64),
    /// Slots that are set aside for queues, and not leased yet.
    reserved: u64,
    /// Of those, the ones that queues have not collected yet, by queue id.
    offers: BTreeMap<u64, u64>,
    /// Queues that need slots, by the time at which they last had one and their id. Empty if a slot is free.
    waiting: BTreeMap<(u64, u64), Arc<Notify>>,
    /// The peak demand in the previous and the current window.
    wanted: [u64; 2],
    /// The last round gave this node less than it wanted.
    is_short: bool,
    /// Queues were waiting in the last round, so the next one comes soon.
    is_contended: bool,
}

impl Pool {
    fn free(&self, running: u64) -> u64 {
        self.allowed.saturating_sub(running + self.reserved)
    }

    /// Updates the demand, and offers the free slots to waiting queues.
    fn distribute(&mut self, running: u64) {
        // How many jobs are ready is not known, so the demand doubles until no queue waits.
        let wanted = if self.waiting.is_empty() { running } else { 2 * running + self.waiting.len() as u64 };
        self.wanted[1] = self.wanted[1].max(wanted);
        while self.free(running) > 0
            && let Some(((_, queue), offered)) = self.waiting.pop_first()
        {
            // The last queue can take the rest when it collects its offer. One that is stuck does not block it all.
            let count = (self.free(running) / (self.waiting.len() as u64 + 2)).max(1);
            self.reserved += count;
            *self.offers.entry(queue).or_default() += count;
            offered.notify_one();
        }
    }

    fn usage(&self, running: u64) -> NodeUsage {
        NodeUsage {
            running_jobs: running,
            claimed_jobs: self.allowed.max(self.proposed.0).max(running + self.reserved),
            wanted_jobs: self.wanted[0].max(self.wanted[1]),
            waiting_since_ms: self.waiting.first_key_value().map(|((served_ms, _), _)| *served_ms),
            ..Default::default()
        }
    }
}

/// The max-min fair share of `limit` for the node `own`. What cannot be divided goes to the nodes that waited longest.
fn fair_share(limit: u64, own: (NodeId, &NodeUsage), peers: &[(NodeId, &NodeUsage)]) -> u64 {
    let mut nodes: Vec<_> = peers.iter().copied().chain([own]).collect();
    nodes.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.wanted_jobs));
    let mut left = limit;
    while let Some(&(node, usage)) = nodes.last()
        && usage.wanted_jobs <= left / nodes.len() as u64
    {
        if node == own.0 {
            return usage.wanted_jobs;
        }
        left -= usage.wanted_jobs;
        nodes.pop();
    }
    let rank = |(node, usage): (NodeId, &NodeUsage)| (usage.waiting_since_ms.unwrap_or(u64::MAX), node);
    let count = nodes.len() as u64;
    let ahead = nodes.iter().filter(|other| rank(**other) < rank(own)).count() as u64;
    left / count + u64::from(ahead < left % count)
}

impl JobSlots {
    pub(super) fn set_limit(&self, limit: Option<u64>) {
        let mut pool = self.pool.lock();
        pool.limit = limit;
        pool.allowed = pool.allowed.min(limit.unwrap_or(0));
        self.is_limited.store(limit.is_some(), Relaxed);
        if limit.is_none() {
            std::mem::take(&mut pool.waiting).values().for_each(|offered| offered.notify_one());
        }
    }

    pub(super) fn running(&self) -> u64 {
        self.running.load(Relaxed)
    }

    /// The fields about jobs.
    pub(super) fn usage(&self) -> NodeUsage {
        self.pool.lock().usage(self.running())
    }

    /// Forgets old demand.
    pub fn advance_window(&self) {
        let mut pool = self.pool.lock();
        pool.wanted = [pool.wanted[1], 0];
        pool.distribute(self.running());
    }

    /// Claims this node's share, given the last round's reports.
    pub(super) fn propose(&self, own: NodeId, peers: &[(NodeId, &NodeUsage)]) {
        let mut pool = self.pool.lock();
        let Some(limit) = pool.limit else { return };
        let usage = pool.usage(self.running());
        pool.proposed = (fair_share(limit, (own, &usage), peers), usage.wanted_jobs);
    }

    /// Keeps as much of the claim as the reports that were fetched after [`Self::propose`] leave. Returns whether queues
    /// are waiting.
    pub(super) fn confirm(&self, own: NodeId, peers: &[(NodeId, &NodeUsage)]) -> bool {
        let mut pool = self.pool.lock();
        let (proposed, wanted) = std::mem::take(&mut pool.proposed);
        let Some(limit) = pool.limit else { return false };
        let unclaimed = peers.iter().fold(limit, |left, (_, usage)| left.saturating_sub(usage.claimed_jobs));
        pool.allowed = proposed.min(unclaimed).min(fair_share(limit, (own, &pool.usage(self.running())), peers));
        (pool.is_short, pool.is_contended) = (pool.allowed < wanted, !pool.waiting.is_empty());
        pool.distribute(self.running());
        pool.is_contended
    }
}

/// The slots of one partition's queues, for one term of its leader.
pub struct QueueSlots {
    tenant: Arc<Tenant>,
    id: u64,
    /// Its part of [`JobSlots::running`].
    running: u64,
    /// Set between [`Self::reserve`] and [`Self::settle`], if there is a limit.
    reserved: Option<u64>,
    /// Whether the pool may list it as waiting, or have an offer for it.
    is_waiting: bool,
    served_ms: u64,
    offered: Arc<Notify>,
}

impl QueueSlots {
    pub fn new(tenant: Arc<Tenant>) -> Self {
        let id = tenant.jobs.queue_count.fetch_add(1, Relaxed);
        Self { tenant, id, running: 0, reserved: None, is_waiting: false, served_ms: 0, offered: Arc::default() }
    }

    /// Whether the tenant has a quota of running jobs.
    pub fn is_limited(&self) -> bool {
        self.tenant.jobs.is_limited.load(Relaxed)
    }

    /// Returns how many jobs may be leased now. [`Self::settle`] must follow without waiting in between.
    pub fn reserve(&mut self) -> usize {
        let slots = &self.tenant.jobs;
        if !self.is_waiting && !slots.is_limited.load(Relaxed) {
            return usize::MAX;
        }
        let mut pool = slots.pool.lock();
        let free = pool.free(slots.running());
        pool.reserved += free;
        let count = free + pool.offers.remove(&self.id).unwrap_or(0);
        self.reserved = Some(count);
        pool.limit.and(usize::try_from(count).ok()).unwrap_or(usize::MAX)
    }

    /// Records that `count` jobs are being leased, and whether more were ready for a worker but had no slot.
    pub fn settle(&mut self, count: usize, needs_more: bool) {
        let slots = &self.tenant.jobs;
        self.running += count as u64;
        let Some(reserved) = self.reserved.take() else {
            if count > 0 {
                slots.running.fetch_add(count as u64, Relaxed);
            }
            return;
        };
        let mut pool = slots.pool.lock();
        slots.running.fetch_add(count as u64, Relaxed);
        // Another thread may have made an offer in the meantime.
        pool.reserved -= reserved + pool.offers.remove(&self.id).unwrap_or(0);
        let was_waiting = pool.waiting.remove(&(self.served_ms, self.id)).is_some();
        if count > 0 {
            self.served_ms = clock::now_ms();
        }
        self.is_waiting = needs_more;
        if needs_more && pool.limit.is_none() {
            self.offered.notify_one();
        } else if needs_more {
            pool.waiting.insert((self.served_ms, self.id), self.offered.clone());
            if pool.is_short && !was_waiting {
                self.tenant.count_exceeded(QuotaKind::RunningJobs);
            }
            if !(pool.is_short && pool.is_contended) {
                self.tenant.round_request.notify_one();
            }
        }
        pool.distribute(slots.running());
    }

    /// Records the number of leases once no entry is in flight.
    pub fn set_running(&mut self, count: u64) {
        let slots = &self.tenant.jobs;
        let before = std::mem::replace(&mut self.running, count);
        if before == count {
            return;
        }
        // Wraps around to subtract.
        slots.running.fetch_add(count.wrapping_sub(before), Relaxed);
        if slots.is_limited.load(Relaxed) {
            slots.pool.lock().distribute(slots.running());
        }
    }

    /// Resolves when the queue has been offered slots.
    pub async fn offered(&self) {
        if self.is_waiting { self.offered.notified().await } else { std::future::pending().await }
    }
}

impl Drop for QueueSlots {
    fn drop(&mut self) {
        // The reservation is still open after a panic.
        self.reserved.get_or_insert(0);
        self.settle(0, false);
        self.set_running(0);
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire;
    use tokio::time::Instant;

    use super::*;

    fn limited(limit: u64) -> Arc<Tenant> {
        let tenant = Arc::new(Tenant::default());
        tenant.set_quota(Some(&wire::Quota { running_jobs: Some(limit), ..Default::default() }));
        tenant
    }

    /// Leases all that a queue with endless jobs and workers may.
    fn lease(queue: &mut QueueSlots) -> usize {
        let count = queue.reserve();
        queue.settle(count, true);
        count
    }

    /// One round on all nodes at the same time, so that their claims collide.
    fn round(nodes: &[Arc<Tenant>]) {
        let numbered = || (1..).map(NodeId).zip(nodes);
        numbered().for_each(|(node, tenant)| tenant.propose_job_slots(node));
        let reports: Vec<_> = numbered().map(|(node, tenant)| (node, tenant.own_usage())).collect();
        for (node, tenant) in numbered() {
            tenant.learn(node, reports.iter().filter(|(other, _)| *other != node).cloned().collect(), Instant::now());
        }
    }

    #[test]
    fn nodes_and_queues_take_turns_and_never_exceed_the_limit() {
        for limit in [1, 2, 10] {
            let nodes = [(); 3].map(|()| limited(limit));
            let mut queues: Vec<_> = (0..6).map(|index| (QueueSlots::new(nodes[index % 3].clone()), 0)).collect();
            for step in 1..=60 {
                for (queue, total) in &mut queues {
                    let count = queue.reserve();
                    queue.settle(count, false);
                    if count > 0 {
                        queue.served_ms = step;
                    }
                    queue.reserved = Some(0);
                    queue.settle(0, true);
                    *total += count;
                    assert!(nodes.iter().map(|node| node.jobs.running()).sum::<u64>() <= limit);
                }
                round(&nodes);
                queues.iter_mut().for_each(|(queue, _)| queue.set_running(0));
            }
            let totals: Vec<_> = queues.iter().map(|(_, total)| *total).collect();
            assert!(totals.iter().all(|total| *total >= 3), "limit {limit}: {totals:?}");
        }
    }

    #[test]
    fn one_node_can_use_the_whole_limit_and_a_closed_queue_returns_its_slots() {
        let nodes = [(); 3].map(|()| limited(100));
        let mut queue = QueueSlots::new(nodes[0].clone());
        let step = |_| {
            round(&nodes);
            lease(&mut queue)
        };
        assert_eq!((0..12).map(step).sum::<usize>(), 100);
        let mut other = QueueSlots::new(nodes[0].clone());
        assert_eq!(lease(&mut other), 0);
        drop(queue);
        assert_eq!(lease(&mut other), 100);
    }
}
