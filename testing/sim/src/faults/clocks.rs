//! Wrong clocks that no majority of right ones outvotes. The larger errors exceed the topics' retention.

use super::{Faults, SECOND_NS, Step};
use crate::{cluster::Cluster, system::set_skew_ms, trace, world::World};

const ERRORS_MS: [i64; 4] = [120_000, 3 * 3_600_000, 2 * 86_400_000, 30 * 86_400_000];

pub(super) fn set_all(cluster: &Cluster, skew_ms: i64) {
    trace::event(&format!("all clocks are {skew_ms} ms ahead"));
    cluster.machines.iter().for_each(|machine| set_skew_ms(machine.host(), skew_ms));
}

impl Faults {
    /// Draws an error, and schedules its correction.
    fn clock_error_ms(&mut self) -> i64 {
        self.later(2 * SECOND_NS..15 * SECOND_NS, Step::HealClocks);
        *self.random.pick(&ERRORS_MS) * self.random.pick(&[-1, 1])
    }

    pub(super) fn jump_all_clocks(&mut self, cluster: &Cluster) {
        set_all(cluster, self.clock_error_ms());
    }

    pub(super) fn boot_with_wrong_clock(&mut self, index: usize, world: &mut World, cluster: &mut Cluster) {
        let skew_ms = self.clock_error_ms();
        let indices =
            if self.random.percent(50) { vec![index] } else { Vec::from_iter(cluster.members.iter().copied()) };
        for index in indices {
            let machine = &mut cluster.machines[index];
            trace::event(&format!("node {} boots with a clock that is {skew_ms} ms ahead", index + 1));
            set_skew_ms(machine.host(), skew_ms);
            // Another fault is about to start a node that is down or stopping.
            if world.is_up(machine.host()) && !machine.is_stopping() && self.pending_crashes[index].is_none() {
                machine.kill(world);
                machine.boot(world);
            }
        }
    }
}
