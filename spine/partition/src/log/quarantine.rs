//! Stores events that a policy quarantines. Their batch is rejected, so the producer may send the same events again.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use antidote::Mutex;
use arqon_proto::{
    Batch, DecodeError, QUARANTINE_TOPIC, quarantined, records,
    wire::{self, BlockedRecord},
};
use arqon_spine_core::error::{Error, bad_batch};

use crate::{Replica, error::overloaded};

/// Minimum number of quarantined events that a replica remembers.
const REMEMBERED_COUNT: usize = 4_096;

/// Hashes of the events that this replica quarantined recently.
#[derive(Default)]
struct RecentEvents {
    newer: BTreeSet<u64>,
    older: BTreeSet<u64>,
}

impl RecentEvents {
    /// The events in `blocked` that are not quarantined yet, and their hashes.
    fn not_yet_quarantined(
        &self,
        batch: &Batch,
        blocked: &[BlockedRecord],
    ) -> Result<(Vec<BlockedRecord>, Vec<u64>), DecodeError> {
        let mut marked = blocked.iter().filter(|blocked| blocked.quarantined).peekable();
        let mut new = Vec::new();
        let mut hashes = Vec::new();
        records(batch, |index, record| {
            if let Some(blocked) = marked.next_if(|blocked| blocked.record == index) {
                let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((record.id, record.payload));
                // Without an id, an identical event is not necessarily a retry.
                if record.id == [0; 16] || !(self.newer.contains(&hash) || self.older.contains(&hash)) {
                    new.push(blocked.clone());
                    hashes.push(hash);
                }
            }
            Ok::<_, DecodeError>(())
        })?;
        Ok((new, hashes))
    }

    fn add(&mut self, events: Vec<u64>) {
        if self.newer.len() >= REMEMBERED_COUNT {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.extend(events);
    }
}

/// Writes quarantined events to the tenant's quarantine topic.
pub(super) struct Quarantine {
    replica: Arc<Replica>,
    recent: Mutex<RecentEvents>,
}

impl Quarantine {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, recent: Mutex::default() }
    }

    /// Stores the events that `rejection` marks as quarantined, and returns the error for the producer.
    pub(super) async fn store(&self, batch: &Batch, rejection: Error) -> Error {
        if !rejection.blocked().iter().any(|blocked| blocked.quarantined) {
            return rejection;
        }
        let (new, hashes) = match self.recent.lock().not_yet_quarantined(batch, rejection.blocked()) {
            Ok(new) => new,
            Err(cause) => return bad_batch(&cause),
        };
        let origin = format!("{}/{}", self.replica.topic.name, self.replica.partition);
        let Some(events) = quarantined(&origin, batch, &new) else { return rejection };
        let request = wire::Produce { topic: QUARANTINE_TOPIC.to_owned(), ..Default::default() };
        if let Err(cause) =
            self.replica.services.produce_routed(self.replica.topic.tenant.clone(), request, events).await
        {
            // None of the batch was written, so it can be retried unchanged.
            return overloaded(format_args!("cannot write to {QUARANTINE_TOPIC}: {}", cause.message));
        }
        self.recent.lock().add(hashes);
        rejection
    }
}
