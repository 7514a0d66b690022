//! Majority swap. While a minority is isolated, commits depend on a victim node that crashes and restarts. Then the
//! victim loses power and forms a new majority with the formerly isolated nodes.
//!
//! The victim's disk is slow after its restart. Entries that were unsynced at the crash therefore survive the power
//! loss only if the victim synced them before acknowledging them.
//!
//! That is tested only if the victim crashes during a write, and the leader resends nothing newer. So in a run without
//! other faults, each swap starts on a recovered cluster, the victim's writes pile up, and the clients' requests are then
//! held back.
//!
//! In a corrupt swap, the victim loses acknowledged entries to corruption instead, and must not help to elect a leader
//! that lacks them. Corruption alone does not test this, because a leader that has the entries sends them again.

use std::time::Duration;

use super::{
    Faults, Kind, SECOND_NS, Step, corruption,
    crashes::{CrashKind, NEXT_OPERATIONS},
};
use crate::{
    cluster::Cluster,
    system::{self, HostId, now_ns},
    trace,
    world::World,
};

/// Maximum downtime of the victim. It is shorter than an election, so that the leader resumes replication where it
/// stopped.
const VICTIM_DOWNTIME_NS_MAX: u64 = SECOND_NS / 3;
/// Maximum latency of the victim's disk after its restart.
const SLOW: Duration = Duration::from_secs(8);

/// In a run without other faults: the longest second phase, and the time for the load to resume after it.
const SECOND_PHASE_NS_MAX: u64 = 4 * SECOND_NS;
const RECOVERY_NS: u64 = 2 * SECOND_NS;
/// The second phase of a corrupt swap, which leaves time for elections.
const CORRUPT_PHASE_NS: std::ops::Range<u64> = 5 * SECOND_NS..8 * SECOND_NS;
/// How long the victim's writes pile up before its crash.
const PILE_UP_NS: u64 = SECOND_NS / 10;

/// The roles in a swap.
#[derive(Clone, Debug)]
pub(super) struct Swap {
    /// The only node that is in the majorities of both phases.
    victim: usize,
    /// The nodes that are isolated in the second phase.
    last: Vec<usize>,
}

impl Faults {
    /// Isolates a minority and schedules the victim's crash. Only one swap runs at a time.
    pub(super) fn begin_swap(&mut self, world: &World, cluster: &Cluster) {
        let mut order: Vec<usize> = cluster.members.iter().copied().collect();
        for at in (1..order.len()).rev() {
            order.swap(at, self.random.range(0..at as u64 + 1) as usize);
        }
        let minority = (order.len() - 1) / 2;
        let (away, rest) = order.split_at(minority);
        let victim = rest[0];
        if self.swapping.is_some()
            || now_ns() < self.next_swap_ns
            || minority == 0
            || !world.is_up(cluster.machines[victim].host())
        {
            return;
        }
        self.swapping = Some(victim);
        isolate(away, cluster);
        if self.only_swaps() {
            // A slow step takes at least half of this time.
            cluster.machines[victim].set_slow(Duration::from_nanos(2 * PILE_UP_NS));
            self.later(PILE_UP_NS * 9 / 10..PILE_UP_NS, Step::CrashInSwap(victim));
        } else {
            self.schedule_crash_with_downtime(
                victim,
                CrashKind::Process,
                NEXT_OPERATIONS,
                VICTIM_DOWNTIME_NS_MAX,
                cluster,
            );
        }
        let last = rest[1..].iter().copied().take(minority).collect();
        self.later(2 * SECOND_NS..4 * SECOND_NS, Step::Swap(Swap { victim, last }));
    }

    fn only_swaps(&self) -> bool {
        self.kinds == [Kind::MajoritySwap]
    }

    /// Cuts the links from the clients to the nodes, and crashes the victim during its next writes.
    pub(super) fn crash_in_swap(&mut self, victim: usize, cluster: &Cluster) {
        self.schedule_crash_with_downtime(
            victim,
            CrashKind::Process,
            2 * NEXT_OPERATIONS,
            VICTIM_DOWNTIME_NS_MAX,
            cluster,
        );
        let nodes = cluster.hosts();
        system::with_network(|network| {
            for client in (1..=u8::MAX).map(HostId).filter(|host| !nodes.contains(host)) {
                nodes.iter().for_each(|node| network.links.change(client, *node, |link| link.is_cut = true));
            }
        });
    }

    /// Slows the disk of a machine that has just booted, if it is the victim.
    pub(super) fn slow_down_if_swapping(&self, index: usize, cluster: &Cluster) {
        if self.swapping == Some(index) {
            cluster.machines[index].set_slow(SLOW);
        }
    }

    /// Second phase: the victim loses power, the minority rejoins and other nodes are isolated.
    pub(super) fn swap(&mut self, swap: &Swap, world: &mut World, cluster: &mut Cluster) {
        self.swapping = None;
        if world.is_up(cluster.machines[swap.victim].host()) {
            trace::event(&format!("majority swap: node {} loses power", swap.victim + 1));
            self.injected.push(Kind::MajoritySwap);
        }
        self.crash_now(swap.victim, CrashKind::Power, world, cluster);
        system::with_network(|network| network.links.heal());
        isolate(&swap.last, cluster);
        if !self.only_swaps() {
            return self.later(3 * SECOND_NS..10 * SECOND_NS, Step::HealLinks);
        }
        self.later(SECOND_NS / 20..VICTIM_DOWNTIME_NS_MAX, Step::Boot(swap.victim));
        self.later(3 * SECOND_NS..SECOND_PHASE_NS_MAX, Step::HealLinks);
        self.next_swap_ns = now_ns() + SECOND_PHASE_NS_MAX + RECOVERY_NS;
    }

    /// Isolates a minority, so that commits depend on a node whose disk may be corrupted.
    pub(super) fn begin_corrupt_swap(&mut self, cluster: &Cluster) {
        if self.swapping.is_some() || now_ns() < self.next_swap_ns {
            return;
        }
        let Some(victim) = self.pick_corruptible(cluster) else { return };
        let mut last: Vec<usize> = cluster.members.iter().copied().filter(|index| *index != victim).collect();
        let away = last.split_off(last.len() / 2);
        isolate(&away, cluster);
        self.next_swap_ns = u64::MAX;
        self.later(2 * SECOND_NS..4 * SECOND_NS, Step::CorruptSwap(Swap { victim, last }));
    }

    /// Second phase: the victim restarts without its newest entries, and the nodes that have them are isolated.
    pub(super) fn corrupt_swap(&mut self, swap: &Swap, world: &mut World, cluster: &mut Cluster) {
        self.crash_now(swap.victim, CrashKind::Process, world, cluster);
        if corruption::zero_newest_entries(swap.victim, cluster) {
            self.corrupted.insert(swap.victim);
            self.injected.push(Kind::CorruptSwap);
        }
        system::with_network(|network| network.links.heal());
        isolate(&swap.last, cluster);
        self.later(SECOND_NS / 20..VICTIM_DOWNTIME_NS_MAX, Step::Boot(swap.victim));
        self.later(CORRUPT_PHASE_NS, Step::HealLinks);
        self.next_swap_ns = now_ns() + CORRUPT_PHASE_NS.end + RECOVERY_NS;
    }
}

/// Isolates `nodes` from the other nodes. Clients can still reach them.
fn isolate(nodes: &[usize], cluster: &Cluster) {
    let inside: Vec<_> = nodes.iter().map(|index| cluster.machines[*index].host()).collect();
    system::with_network(|network| {
        for a in cluster.hosts() {
            for b in cluster.hosts() {
                if inside.contains(&a) != inside.contains(&b) {
                    network.links.change(a, b, |link| link.is_cut = true);
                }
            }
        }
    });
}
