//! Tracks the damaged logs of a node, and the readers that wait for their repair. `repair.rs` does the repairs.

mod attempts;

use std::{
    collections::{BTreeSet, HashMap},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{GroupId, NodeId, RaftIndex, ReplicaId};
use arqon_storage::{Damage, Log};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use attempts::Attempts;

/// How long a reader waits for a damaged entry to be repaired before the error goes to openraft.
pub(crate) const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
/// How often logs are checked for damage when no reader is waiting.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Damage report for one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamageSummary {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The ranges that are currently unreadable.
    pub damaged: Vec<Damage>,
    /// Ranges repaired since the replica was opened.
    pub repaired_count: u64,
    /// The error of the last attempt, if it failed.
    pub problem: Option<String>,
    /// Consecutive failed attempts.
    pub failed_count: u64,
}

/// A log registered for repair.
pub(crate) struct RegisteredLog {
    pub log: Log,
    /// The voters' nodes according to the state at open; two sets during joint consensus.
    pub voters_at_open: Vec<BTreeSet<NodeId>>,
    /// The nodes that held replicas at open. The state may be older than their last change.
    pub placement: BTreeSet<NodeId>,
    pub repaired_count: AtomicU64,
    state: Mutex<RepairState>,
}

#[derive(Default)]
pub(crate) struct RepairState {
    pub attempts: Attempts,
    pub is_running: bool,
    /// Why the replica was abandoned before it started.
    abandon_reason: Option<String>,
}

/// Guard that registers a waiter for a damaged entry until dropped.
struct Waiter {
    registered: Arc<RegisteredLog>,
    index: RaftIndex,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.registered.state().attempts.leave(self.index);
    }
}

impl RegisteredLog {
    pub(crate) fn state(&self) -> MutexGuard<'_, RepairState> {
        self.state.lock()
    }

    fn wait_for(self: Arc<Self>, index: RaftIndex, wake: &Notify) -> Waiter {
        self.state().attempts.wait_for(index);
        wake.notify_one();
        Waiter { registered: self, index }
    }

    /// Begins an attempt, if one is due and none is under way.
    pub(crate) fn begin(&self) -> bool {
        let mut state = self.state();
        let starts = !state.is_running && state.attempts.due_at().is_none_or(|at| at <= Instant::now());
        if starts {
            state.is_running = true;
            state.attempts.begin();
        }
        starts
    }

    /// Why the replica was abandoned while opening, if it was.
    pub(crate) fn abandon_reason(&self) -> Option<String> {
        self.state().abandon_reason.clone()
    }

    fn summary(&self) -> DamageSummary {
        let damaged = self.log.damaged();
        let state = self.state();
        DamageSummary {
            group: self.log.group(),
            replica: self.log.replica(),
            damaged,
            repaired_count: self.repaired_count.load(Relaxed),
            problem: state.attempts.problem().map(str::to_owned),
            failed_count: state.attempts.failed_count(),
        }
    }
}

/// The open logs of a node and the readers waiting for their repair.
pub(crate) struct Repairs {
    logs: Mutex<HashMap<GroupId, Arc<RegisteredLog>>>,
    pub wake: Notify,
    /// Incremented when a log is repaired or removed.
    pub changed: watch::Sender<u64>,
}

impl Default for Repairs {
    fn default() -> Self {
        Self { logs: Mutex::default(), wake: Notify::new(), changed: watch::Sender::new(0) }
    }
}

impl Repairs {
    pub(crate) fn logs(&self) -> MutexGuard<'_, HashMap<GroupId, Arc<RegisteredLog>>> {
        self.logs.lock()
    }

    pub(crate) fn registered(&self, group: GroupId) -> Option<Arc<RegisteredLog>> {
        self.logs().get(&group).cloned()
    }

    /// Registers a log to be repaired and to serve repair requests from peers. `voters_at_open` are the voters' nodes
    /// according to the state machine.
    pub(crate) fn add(
        &self,
        log: Log,
        voters_at_open: Vec<BTreeSet<NodeId>>,
        placement: BTreeSet<NodeId>,
    ) -> Arc<RegisteredLog> {
        let repaired_count = AtomicU64::new(0);
        let state = Mutex::default();
        let registered = Arc::new(RegisteredLog { log, voters_at_open, placement, repaired_count, state });
        self.logs().insert(registered.log.group(), registered.clone());
        self.wake.notify_one();
        registered
    }

    /// Stops repairing the log of an abandoned replica and fails its waiters.
    pub(crate) fn abandon(&self, group: GroupId, reason: String) {
        if let Some(registered) = self.registered(group) {
            registered.state().abandon_reason = Some(reason);
        }
        self.remove(group);
    }

    pub(crate) fn remove(&self, group: GroupId) {
        self.logs().remove(&group);
        self.changed.send_modify(|count| *count += 1);
    }

    pub(crate) fn clear(&self) {
        self.logs().clear();
        self.changed.send_modify(|count| *count += 1);
    }

    /// Logs with damage, and those that had some.
    pub(crate) fn summary(&self) -> Vec<DamageSummary> {
        let logs: Vec<_> = self.logs().values().cloned().collect();
        let mut summaries: Vec<_> = logs.iter().map(|registered| registered.summary()).collect();
        summaries.retain(|summary| summary.repaired_count > 0 || !summary.damaged.is_empty());
        summaries.sort_by_key(|summary| summary.group);
        summaries
    }

    /// Waits until entry `index` is repaired. Returns false on timeout, if the log is closed, or if the damage is not
    /// listed and so will not be repaired.
    pub(crate) async fn repaired(&self, log: &Log, index: RaftIndex, wait_max: Option<Duration>) -> bool {
        let mut changed = self.changed.subscribe();
        let covers = |damage: &Damage| span(damage).contains(&index);
        if !log.damaged().iter().any(covers) {
            return false;
        }
        let _waiter = self.registered(log.group()).map(|registered| registered.wait_for(index, &self.wake));
        let waiting = async {
            loop {
                changed.borrow_and_update();
                if self.registered(log.group()).is_none() {
                    return false;
                }
                if !log.damaged().iter().any(covers) {
                    return true;
                }
                // Poll as well: a purge or truncation also removes damage, without a notification.
                if let Ok(Err(_)) = timeout(POLL_INTERVAL, changed.changed()).await {
                    return false;
                }
            }
        };
        match wait_max {
            Some(wait_max) => timeout(wait_max, waiting).await.unwrap_or(false),
            None => waiting.await,
        }
    }
}

/// The entries that are lost.
pub(crate) fn span(damage: &Damage) -> RangeInclusive<RaftIndex> {
    damage.first..=damage.last
}
