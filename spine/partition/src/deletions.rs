//! Orders a partition's deletions with the changes of its settings (ADR 55).
//!
//! A deletion names the [`Revision`] from which it was computed. The proposer appends it only if that is still the
//! current one and a quorum has confirmed the node's metadata. So after a change, every deletion under the older settings
//! is already in the log, and has ended once that part of the log is applied or truncated.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use arqon_spine_core::error::Error;
use tokio::{
    sync::{Mutex, MutexGuard},
    time::timeout,
};

use super::{Replica, error::overloaded};

/// A truncation of the log wakes no waiter.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Counts the changes of a replica's settings, edges and replays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Revision(u64);

#[derive(Default)]
pub(crate) struct Deletions {
    revision: AtomicU64,
    /// The deletions of all earlier revisions have ended.
    settled: AtomicU64,
    /// Held from the last check of a deletion until it is in the log.
    appending: Mutex<()>,
}

impl Deletions {
    /// Call it after the settings have changed.
    pub(super) fn revise(&self) {
        self.revision.fetch_add(1, SeqCst);
    }
}

impl Replica {
    /// Take it before reading the settings and holds that a deletion depends on.
    pub(super) fn revision(&self) -> Revision {
        Revision(self.deletions.revision.load(SeqCst))
    }

    /// # Errors
    /// OVERLOADED unless a quorum has recently confirmed this replica's settings.
    pub(super) fn require_confirmed(&self) -> Result<(), Error> {
        match self.services.are_settings_confirmed() {
            true => Ok(()),
            false => Err(overloaded(format_args!(
                "{} deletes nothing until a quorum confirms its node's metadata; see `arqon cluster status`",
                self.name()
            ))),
        }
    }

    /// The last check before a deletion. Hold the guard until the entry is in the log.
    pub(super) async fn begin_deletion(&self, revision: Revision) -> Result<MutexGuard<'_, ()>, Error> {
        let guard = self.deletions.appending.lock().await;
        self.require_confirmed()?;
        if revision != self.revision() {
            return Err(overloaded(format_args!("the settings of {} have changed", self.name())));
        }
        Ok(guard)
    }

    /// Followers wait too, because the next leader may commit an entry that only they have.
    pub(super) async fn older_deletions_ended(&self) {
        let Revision(revision) = self.revision();
        if self.deletions.settled.load(SeqCst) >= revision {
            return;
        }
        drop(self.deletions.appending.lock().await);
        let last_index = || self.group.log().last().map(|last| last.index);
        let end = last_index();
        let mut readable = self.group.readable();
        loop {
            let applied = readable.borrow_and_update().index;
            if applied >= end.min(last_index()) {
                break;
            }
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, readable.changed()).await {
                // The replica has stopped, and commits nothing.
                break;
            }
        }
        self.deletions.settled.fetch_max(revision, SeqCst);
    }
}
