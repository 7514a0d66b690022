//! Every object that a retained backup names exists and matches its checksum, and the objects leave no gap.

use crate::invariants::Observations;

pub fn check(observations: &Observations) -> Vec<String> {
    observations.backup_problems.clone()
}
