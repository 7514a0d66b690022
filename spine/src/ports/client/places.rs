//! Connection slots. Some are reserved for Shields, so that they can connect when all other slots are taken.

use std::sync::Arc;

use arqon_proto::limits;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct Places {
    clients: Arc<Semaphore>,
    shields: Arc<Semaphore>,
}

/// A connection slot, released on drop.
pub(super) struct Place {
    _permit: OwnedSemaphorePermit,
    is_of_shields: bool,
}

impl Places {
    pub(super) fn new() -> Self {
        Self::with(limits::CONNECTION_COUNT_MAX, limits::SHIELD_CONNECTION_COUNT_MAX)
    }

    fn with(clients: usize, shields: usize) -> Self {
        Self { clients: Arc::new(Semaphore::new(clients)), shields: Arc::new(Semaphore::new(shields)) }
    }

    fn take(&self, is_of_shields: bool) -> Option<Place> {
        let places = if is_of_shields { &self.shields } else { &self.clients };
        Some(Place { _permit: places.clone().try_acquire_owned().ok()?, is_of_shields })
    }

    /// Takes a slot for a connection that has not authenticated yet.
    pub(super) fn enter(&self) -> Option<Place> {
        self.take(false).or_else(|| self.take(true))
    }

    /// Moves an authenticated connection to the right kind of slot.
    pub(super) fn settle(&self, place: Place, is_shield: bool) -> Option<Place> {
        match (place.is_of_shields, is_shield) {
            (false, true) => self.take(true).or(Some(place)),
            (true, false) => self.take(false),
            _ => Some(place),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shields_find_a_place_when_all_others_are_taken_and_take_none_of_theirs() {
        let places = Places::with(2, 2);
        let enter = |is_shield| places.settle(places.enter()?, is_shield);
        let clients = [enter(false), enter(false)];
        assert!(clients.iter().all(Option::is_some));
        let shields = [enter(true), enter(true)];
        assert!(shields.iter().all(Option::is_some));
        assert!(places.enter().is_none());
        drop(shields);
        assert!(enter(false).is_none(), "the places of Shields are for Shields");
        drop(clients);
        let shield = enter(true);
        assert!([enter(false), enter(false)].iter().all(Option::is_some));
        assert!(shield.is_some());
    }
}
