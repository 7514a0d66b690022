//! Connection slots. Some are reserved for Shields, so that they can connect when all other slots are taken.

use std::sync::Arc;

use arqon_proto::limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits the number of connections, with separate pools for clients and Shields.
pub(crate) struct Slots {
    clients: Arc<Semaphore>,
    shields: Arc<Semaphore>,
}

/// A connection slot, released on drop.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
    is_shield_slot: bool,
}

impl Default for Slots {
    fn default() -> Self {
        Self::with(limits::CONNECTION_COUNT_MAX, limits::SHIELD_CONNECTION_COUNT_MAX)
    }
}

impl Slots {
    fn with(clients: usize, shields: usize) -> Self {
        Self { clients: Arc::new(Semaphore::new(clients)), shields: Arc::new(Semaphore::new(shields)) }
    }

    fn take(&self, is_shield_slot: bool) -> Option<Slot> {
        let slots = if is_shield_slot { &self.shields } else { &self.clients };
        Some(Slot { _permit: slots.clone().try_acquire_owned().ok()?, is_shield_slot })
    }

    /// Takes a slot for a connection that has not authenticated yet.
    pub(crate) fn enter(&self) -> Option<Slot> {
        self.take(false).or_else(|| self.take(true))
    }

    /// Moves an authenticated connection to the right kind of slot.
    pub(crate) fn reassign(&self, slot: Slot, is_shield: bool) -> Option<Slot> {
        match (slot.is_shield_slot, is_shield) {
            (false, true) => self.take(true).or(Some(slot)),
            (true, false) => self.take(false),
            _ => Some(slot),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shields_have_reserved_slots_and_prefer_them_to_client_slots() {
        let slots = Slots::with(2, 2);
        let enter = |is_shield| slots.reassign(slots.enter()?, is_shield);
        let clients = [enter(false), enter(false)];
        assert!(clients.iter().all(Option::is_some));
        let shields = [enter(true), enter(true)];
        assert!(shields.iter().all(Option::is_some));
        assert!(slots.enter().is_none());
        drop(shields);
        assert!(enter(false).is_none(), "slots reserved for Shields are not given to clients");
        drop(clients);
        let shield = enter(true);
        assert!([enter(false), enter(false)].iter().all(Option::is_some));
        assert!(shield.is_some());
    }
}
