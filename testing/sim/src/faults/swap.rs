//! Majority swap. While a minority is isolated, commits depend on a victim node that crashes and restarts. Then the
//! victim loses power and forms a new majority with the formerly isolated nodes.
//!
//! The victim's disk is slow after its restart. Entries that were unsynced at the crash therefore survive the power
//! loss only if the victim synced them before acknowledging them.

use std::time::Duration;

use super::{
    Faults, Kind, SECOND_NS, Step,
    crashes::{CrashKind, NEXT_OPERATIONS},
};
use crate::{cluster::Cluster, system, trace, world::World};

/// Maximum downtime of the victim. It is shorter than an election, so that the leader resumes replication where it
/// stopped.
const VICTIM_DOWNTIME_NS_MAX: u64 = SECOND_NS / 3;
/// Maximum latency of the victim's disk after its restart.
const SLOW: Duration = Duration::from_secs(8);

/// The roles in a swap.
#[derive(Clone, Debug)]
pub(super) struct Swap {
    /// Crashes mid-write, restarts, and loses power.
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
        if self.swapping.is_some() || minority == 0 || !world.is_up(cluster.machines[victim].host()) {
            return;
        }
        self.swapping = Some(victim);
        isolate(away, cluster);
        self.schedule_crash_with_downtime(victim, CrashKind::Process, NEXT_OPERATIONS, VICTIM_DOWNTIME_NS_MAX, cluster);
        let last = rest[1..].iter().copied().take(minority).collect();
        self.later(2 * SECOND_NS..4 * SECOND_NS, Step::Swap(Swap { victim, last }));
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
        self.later(3 * SECOND_NS..10 * SECOND_NS, Step::HealLinks);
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
