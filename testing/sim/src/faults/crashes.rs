//! Crashes, power loss and restarts.

use super::{Faults, Kind, SECOND_NS, Step};
use crate::{
    cluster::Cluster,
    system::{HostId, now_ns},
    trace,
    world::World,
};

/// How a machine crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrashKind {
    /// The process is killed. Its writes survive in the page cache.
    Process,
    /// The machine loses power, and with it unsynced writes.
    Power,
}

/// A pending crash.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingCrash {
    how: CrashKind,
    /// The disk operation count at which the machine crashes.
    at_operation: u64,
    /// Maximum downtime, in ns.
    downtime_ns_max: u64,
}

/// A pending crash happens within this many disk operations, which is a few write groups.
pub(super) const SOON_OPERATIONS: u64 = 40;
/// The limit in half of the cases: the crash hits the next write group or the gap after it.
pub(super) const NEXT_OPERATIONS: u64 = 4;
/// The limit for a machine that has just booted and is opening its logs.
const AFTER_START_OPERATIONS: u64 = 400;
/// Percentage of boots that are soon followed by a power loss, in runs with power faults.
const AFTER_START_PERCENT: u64 = 20;
/// Percentage of `KillOfMany` faults that are followed by a power loss on all nodes.
const AFTER_MANY_PERCENT: u64 = 60;
const AFTER_MANY_NS: std::ops::Range<u64> = SECOND_NS..6 * SECOND_NS;
/// Default maximum downtime.
pub(super) const DOWNTIME_NS_MAX: u64 = 7 * SECOND_NS;
/// Timeout for a clean shutdown.
const STOP_NS: u64 = 10 * SECOND_NS;
const STOP_POLL_NS: std::ops::Range<u64> = SECOND_NS / 20..SECOND_NS / 10;

impl Faults {
    /// Crashes `host` if its disk has reached the planned operation, and returns whether it did, since that schedules a
    /// new step. Call it after each machine runs, before its packets can arrive.
    pub fn crash_if_due(&mut self, world: &mut World, cluster: &mut Cluster, host: HostId) -> bool {
        let index = usize::from(host.0).wrapping_sub(1);
        let Some(Some(pending)) = self.pending_crashes.get(index) else { return false };
        let ends = cluster.machines[index].memory().operation_count() >= pending.at_operation;
        if ends {
            self.crash(index, world, cluster);
        }
        ends
    }

    /// Schedules a crash within `operations_max` disk operations, or after a short delay at the latest.
    pub(super) fn schedule_crash(&mut self, index: usize, how: CrashKind, operations_max: u64, cluster: &Cluster) {
        self.schedule_crash_with_downtime(index, how, operations_max, DOWNTIME_NS_MAX, cluster);
    }

    /// The same, with a maximum downtime in ns.
    pub(super) fn schedule_crash_with_downtime(
        &mut self,
        index: usize,
        how: CrashKind,
        operations_max: u64,
        downtime_ns_max: u64,
        cluster: &Cluster,
    ) {
        let memory = cluster.machines[index].memory();
        let operations_max = if self.random.percent(50) { NEXT_OPERATIONS } else { operations_max };
        let at_operation = memory.operation_count() + self.random.range(0..operations_max);
        memory.power_off_at(at_operation);
        self.pending_crashes[index] = Some(PendingCrash { how, at_operation, downtime_ns_max });
        self.later(SECOND_NS / 5..2 * SECOND_NS, Step::Crash(index));
    }

    /// Executes a machine's pending crash.
    pub(super) fn crash(&mut self, index: usize, world: &mut World, cluster: &mut Cluster) {
        let Some(pending) = self.pending_crashes[index].take() else { return };
        if !world.is_up(cluster.machines[index].host()) {
            return;
        }
        match pending.how {
            CrashKind::Process => {
                trace::event(&format!("node {} is killed", index + 1));
                cluster.machines[index].kill(world);
                self.injected.push(Kind::Kill);
            }
            CrashKind::Power => {
                trace::event(&format!("node {} loses power", index + 1));
                cluster.machines[index].cut_power(world);
                self.injected.push(Kind::Power);
            }
        }
        self.later(SECOND_NS / 20..pending.downtime_ns_max, Step::Boot(index));
    }

    pub(super) fn crash_now(&mut self, index: usize, how: CrashKind, world: &mut World, cluster: &mut Cluster) {
        self.pending_crashes[index] = Some(PendingCrash { how, at_operation: 0, downtime_ns_max: DOWNTIME_NS_MAX });
        self.crash(index, world, cluster);
    }

    pub(super) fn kill_one(&mut self, index: usize, world: &mut World, cluster: &mut Cluster) {
        if self.random.percent(50) {
            self.crash_now(index, CrashKind::Process, world, cluster);
        } else {
            self.schedule_crash(index, CrashKind::Process, SOON_OPERATIONS, cluster);
        }
    }

    /// Schedules kills of at least a majority. Returns false if too few nodes are running.
    pub(super) fn kill_many(&mut self, world: &World, cluster: &Cluster) -> bool {
        let mut up = up(world, cluster);
        let majority = cluster.members.len() / 2 + 1;
        if up.len() < majority {
            return false;
        }
        while up.len() > majority && self.random.percent(50) {
            up.remove(self.random.range(0..up.len() as u64) as usize);
        }
        for index in up {
            self.schedule_crash(index, CrashKind::Process, SOON_OPERATIONS, cluster);
        }
        if self.random.percent(AFTER_MANY_PERCENT) {
            self.later(AFTER_MANY_NS, Step::Begin(Kind::PowerOfAll));
        }
        true
    }

    /// Cuts the power of all running nodes. Returns false if there are none.
    pub(super) fn cut_power_of_all(&mut self, world: &mut World, cluster: &mut Cluster) -> bool {
        let up = up(world, cluster);
        let is_any = !up.is_empty();
        for index in up {
            if self.random.percent(50) {
                self.crash_now(index, CrashKind::Power, world, cluster);
            } else {
                self.schedule_crash(index, CrashKind::Power, SOON_OPERATIONS, cluster);
            }
        }
        is_any
    }

    pub(super) fn boot(&mut self, index: usize, world: &mut World, cluster: &mut Cluster) {
        if world.is_up(cluster.machines[index].host()) || !cluster.members.contains(&index) {
            return;
        }
        trace::event(&format!("node {} starts", index + 1));
        // Reset the clocks first. A booting node may know only one other clock, and cannot tell which is wrong.
        self.reset_clocks(cluster);
        cluster.machines[index].boot(world);
        self.slow_down_if_swapping(index, cluster);
        let may_lose_power = self.kinds.contains(&Kind::Power) || self.kinds.contains(&Kind::PowerOfAll);
        if may_lose_power && self.random.percent(AFTER_START_PERCENT) {
            self.schedule_crash(index, CrashKind::Power, AFTER_START_OPERATIONS, cluster);
        }
    }

    pub(super) fn restart(&mut self, index: usize, world: &mut World, cluster: &mut Cluster) {
        let machine = &mut cluster.machines[index];
        machine.request_stop(world);
        let step = Step::Restart(index, machine.boot_count(), now_ns() + STOP_NS);
        self.later(STOP_POLL_NS, step);
    }

    /// Schedules the boot of a node that has shut down or exceeded its shutdown timeout.
    pub(super) fn poll_restart(
        &mut self,
        index: usize,
        boot_count: u64,
        until_ns: u64,
        world: &mut World,
        cluster: &mut Cluster,
    ) {
        let machine = &mut cluster.machines[index];
        if machine.boot_count() != boot_count || !world.is_up(machine.host()) {
            return;
        }
        if !machine.has_stopped() && now_ns() < until_ns {
            return self.later(STOP_POLL_NS, Step::Restart(index, boot_count, until_ns));
        }
        if machine.has_stopped() {
            self.injected.push(Kind::Restart);
        }
        machine.kill(world);
        self.pending_crashes[index] = None;
        self.hole_if_pending(index, cluster);
        self.later(SECOND_NS / 10..2 * SECOND_NS, Step::Boot(index));
    }
}

/// Returns the running members.
fn up(world: &World, cluster: &Cluster) -> Vec<usize> {
    cluster.members.iter().copied().filter(|index| world.is_up(cluster.machines[*index].host())).collect()
}
