//! Liveness: once all faults are healed, writes resume promptly, queues drain and all replicas are readable.

use crate::invariants::Observations;

pub fn check(observations: &Observations) -> Vec<String> {
    observations.late.clone()
}
