//! Seeded fuzz targets for the two state machines.
//!
//! Each case feeds random entries, many of which do not fit the state, to two replicas, one of which keeps restarting from its
//! checkpoint. Nothing may panic, both must give the same results and checkpoints, and a checkpoint must survive a round trip.
//! `STATE_CASES` and `STATE_SEED` go further.

mod metadata;
mod partition;
mod random;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `case` with one seed after another, and names the seed that fails.
fn for_each_seed(default_count: u64, mut case: impl FnMut(u64)) {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let first = number("STATE_SEED").unwrap_or(0);
    for seed in first..first + number("STATE_CASES").unwrap_or(default_count) {
        let passed = catch_unwind(AssertUnwindSafe(|| case(seed))).is_ok();
        assert!(passed, "repeat this case with STATE_SEED={seed} STATE_CASES=1");
    }
}
