//! Suspends a periodic check while its partition is idle.
//!
//! A check keeps its interval while entries arrive, so a busy partition does not wake it for each. It also keeps it while
//! something is due but blocked. A deadline therefore ignores holds, quotas, clock trust and the confirmation of the
//! metadata, and none of those has to wake the check.

use arqon_raft::{Readable, Status};
use tokio::sync::watch;

use super::{Replica, settings::Settings};

/// The deadline of a check that keeps its interval.
pub(super) const NOW: u64 = 0;
/// The deadline of a check that has nothing to do until the partition changes.
pub(super) const NEVER: u64 = u64::MAX;
const HORIZON_MS: u64 = 60_000;

/// The changes of a replica that one check has seen.
pub(super) struct Idle<'a> {
    replica: &'a Replica,
    readable: watch::Receiver<Readable>,
    status: watch::Receiver<Status>,
    settings: watch::Receiver<Settings>,
    /// Whether entries were applied between the last two rounds.
    is_busy: bool,
}

impl<'a> Idle<'a> {
    pub(super) fn new(replica: &'a Replica) -> Self {
        Self {
            replica,
            readable: replica.group.readable(),
            status: replica.group.watch(),
            settings: replica.settings.subscribe(),
            is_busy: true,
        }
    }

    /// Call it before a round reads the state.
    pub(super) fn begin_round(&mut self) {
        self.is_busy = self.readable.borrow_and_update().has_changed();
        self.status.mark_unchanged();
        self.settings.mark_unchanged();
    }

    /// Waits for the time `due_ms`, or until the log, the leader or the settings have changed since the round began.
    /// Cancelling it loses no change.
    pub(super) async fn wait(&self, due_ms: u64) {
        let services = &self.replica.services;
        if self.is_busy || due_ms <= services.times_ms().1 {
            return;
        }
        let mut readable = self.readable.clone();
        let mut status = self.status.clone();
        let mut settings = self.settings.clone();
        tokio::select! {
            biased;
            Ok(()) = readable.changed() => {}
            Ok(()) = status.changed() => {}
            Ok(()) = settings.changed() => {}
            () = services.alarms().sleep_until(due_ms) => {}
        }
    }
}

impl Replica {
    /// A check by age asks whether anything expires by this time, and otherwise sleeps until then.
    pub(super) fn horizon_ms(&self) -> u64 {
        self.services.times_ms().1.saturating_add(HORIZON_MS)
    }
}
