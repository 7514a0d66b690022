//! The registry of a store's open logs.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use antidote::{Condvar, Mutex, MutexGuard};
use arqon_proto::{GroupId, ReplicaId};

use crate::state::LogCore;

/// Group and replica.
type Key = (GroupId, ReplicaId);

/// Ensures that each log is open at most once. Holds weak references, so only handles keep a log open.
pub(crate) struct OpenLogs {
    slots: Mutex<HashMap<Key, Slot>>,
    /// Notified when an attempt to open a log finishes.
    opened: Condvar,
}

/// A log's slot in the registry.
enum Slot {
    /// It is being opened.
    Opening,
    /// It is open, or was until its last handle was dropped.
    Open(Weak<LogCore>),
}

impl Slot {
    fn weak(&self) -> Option<Weak<LogCore>> {
        match self {
            Self::Opening => None,
            Self::Open(core) => Some(Weak::clone(core)),
        }
    }

    /// The log, unless it is still being opened or has been dropped.
    fn log(&self) -> Option<Arc<LogCore>> {
        match self {
            Self::Opening => None,
            Self::Open(core) => core.upgrade(),
        }
    }
}

/// Reserves the slot of a log that is being opened. Dropping it releases the reservation.
pub(crate) struct Opening<'a> {
    logs: &'a OpenLogs,
    key: Key,
    core: Option<Arc<LogCore>>,
}

impl Opening<'_> {
    /// Registers the opened log.
    pub fn finish(mut self, core: &Arc<LogCore>) {
        self.core = Some(Arc::clone(core));
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        {
            let mut slots = self.logs.lock();
            match &self.core {
                Some(core) => slots.insert(self.key, Slot::Open(Arc::downgrade(core))),
                None => slots.remove(&self.key),
            };
        }
        self.logs.opened.notify_all();
    }
}

impl OpenLogs {
    pub fn new() -> Self {
        Self { slots: Mutex::default(), opened: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Slot>> {
        self.slots.lock()
    }

    /// Reserves a log's slot, unless the log is open or being opened.
    pub fn begin_opening(&self, key: Key) -> Option<Opening<'_>> {
        let mut slots = self.lock();
        let taken = |slot: &Slot| match slot {
            Slot::Opening => true,
            Slot::Open(core) => core.upgrade().is_some_and(|core| !core.lock().gate.is_closed()),
        };
        if slots.get(&key).is_some_and(taken) {
            return None;
        }
        slots.insert(key, Slot::Opening);
        Some(Opening { logs: self, key, core: None })
    }

    pub fn keys<T: FromIterator<Key>>(&self) -> T {
        self.lock().keys().copied().collect()
    }

    /// One log, if it is open.
    pub fn get(&self, key: Key) -> Weak<LogCore> {
        self.lock().get(&key).and_then(Slot::weak).unwrap_or_default()
    }

    pub fn all(&self) -> Vec<Weak<LogCore>> {
        self.lock().values().filter_map(Slot::weak).collect()
    }

    /// Unregisters a log, first waiting for any open in progress.
    pub fn take(&self, key: Key) -> Option<Arc<LogCore>> {
        let mut slots = self.lock();
        while matches!(slots.get(&key), Some(Slot::Opening)) {
            slots = self.opened.wait(slots);
        }
        slots.remove(&key).and_then(|slot| slot.log())
    }

    /// Unregisters all logs.
    pub fn take_all(&self) -> Vec<Arc<LogCore>> {
        self.lock().drain().filter_map(|(_, slot)| slot.log()).collect()
    }
}
