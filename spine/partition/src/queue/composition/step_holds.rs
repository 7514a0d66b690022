//! Pauses a pipeline after its open step, so that a cancellation can catch up with it (ADR 58).
//!
//! Holds are kept only in memory. If one is lost, the cancellation takes another round.

use std::{collections::BTreeMap, time::Duration};

use antidote::{Mutex, MutexGuard};
use tokio::time::Instant;

const HOLD_TIME: Duration = Duration::from_secs(5);

/// Until when the successors of a run are not delivered, by its original offset.
#[derive(Default)]
pub(crate) struct StepHolds(Mutex<BTreeMap<u64, Instant>>);

impl StepHolds {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.0.lock()
    }

    /// Returns false if the run is held already. That hold is not extended.
    pub(crate) fn insert(&self, run: u64) -> bool {
        let now = Instant::now();
        let mut holds = self.lock();
        holds.retain(|_, until| *until > now);
        !holds.contains_key(&run) && holds.insert(run, now + HOLD_TIME).is_none()
    }

    pub(crate) fn remove(&self, run: u64) {
        self.lock().remove(&run);
    }

    pub(crate) fn contains(&self, run: u64) -> bool {
        self.lock().get(&run).is_some_and(|until| *until > Instant::now())
    }
}
