//! The producer's deduplication cache, which keeps a resent event from being written twice.
//!
//! | resent event | deduplicated | gets |
//! |---|---|---|
//! | same `NewEvent::id` | while the id is among the last 16,384 | the original receipt |
//! | identical, without an id | after an unknown outcome, until a minute after it is resolved | the same, once |
//!
//! An event that was definitely not written is evicted immediately. Compacted topics deduplicate only by id.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{Batch, DecodeError, RecordParts, records};
use tokio::time::timeout;
use xxhash_rust::xxh3::Xxh3;

use super::delivery::{Delivery, EventRef, Outcome};
use crate::{error::Error, limits, transport::retry::unknown_outcome};

/// Matches a resent event with its earlier send: by event id, or by content if the outcome was unknown.
#[derive(Default)]
pub(super) struct DedupCache {
    by_id: Mutex<ById>,
    unknown: Mutex<Vec<UnknownBatch>>,
    /// The length of `unknown`, to skip the lookup when it is empty.
    unknown_count: AtomicUsize,
}

#[derive(Default)]
pub(super) struct ById {
    event_refs: HashMap<[u8; 16], EventRef>,
    /// Oldest first.
    ids: VecDeque<[u8; 16]>,
}

/// A batch whose outcome was reported as unknown.
struct UnknownBatch {
    outcome: Arc<Outcome>,
    /// Events by content hash. Each can be matched once.
    events: HashMap<u128, Vec<EventRef>>,
}

impl UnknownBatch {
    fn is_remembered(&self) -> bool {
        self.outcome.known_at().is_none_or(|at| at.elapsed() < limits::UNKNOWN_OUTCOME_RETENTION)
    }
}

impl ById {
    /// The event with this id, unless it was definitely not written.
    pub(super) fn get(&self, id: &[u8; 16]) -> Option<EventRef> {
        self.event_refs.get(id)?.latest()
    }

    pub(super) fn remember(&mut self, id: [u8; 16], event_ref: EventRef) {
        if self.event_refs.insert(id, event_ref).is_some() {
            return;
        }
        self.ids.push_back(id);
        if self.ids.len() > limits::RECENT_ID_COUNT
            && let Some(oldest) = self.ids.pop_front()
        {
            self.event_refs.remove(&oldest);
        }
    }
}

impl DedupCache {
    pub(super) fn by_id(&self) -> MutexGuard<'_, ById> {
        self.by_id.lock()
    }

    /// Remembers the events of a batch whose outcome is unknown. `outcome` resolves once it is known.
    pub(super) fn remember_unknown(&self, batch: &Batch, outcome: Arc<Outcome>) {
        let mut events: HashMap<u128, Vec<EventRef>> = HashMap::new();
        let read = records(batch, |index, record| {
            let headers = record.headers();
            let content =
                content(record.event_type, record.schema, record.key, headers, record.extension, record.payload);
            events.entry(content).or_default().push(outcome.at(index));
            Ok::<_, DecodeError>(())
        });
        if let Err(error) = read {
            tracing::error!(%error, "cannot decode a batch that this producer built");
        }
        let mut unknown = self.unknown.lock();
        unknown.retain(UnknownBatch::is_remembered);
        unknown.push(UnknownBatch { outcome, events });
        self.unknown_count.store(unknown.len(), Ordering::Relaxed);
    }

    /// Joins an identical event whose outcome was reported as unknown. Waits at most `wait_max` for its receipt.
    pub(super) fn join(self: &Arc<Self>, record: &RecordParts<'_>, wait_max: Duration) -> Option<Delivery> {
        if self.unknown_count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let content = content(record.event_type, record.schema, record.key, headers, record.extension, record.payload);
        let mut unknown = self.unknown.lock();
        unknown.retain(UnknownBatch::is_remembered);
        self.unknown_count.store(unknown.len(), Ordering::Relaxed);
        // Oldest first, because callers resend identical events in their original order.
        let event_ref = unknown.iter_mut().find_map(|batch| {
            let event_refs = batch.events.get_mut(&content)?;
            let event_ref = (!event_refs.is_empty()).then(|| event_refs.remove(0))?;
            event_ref.latest()
        })?;
        drop(unknown);
        let dedup = self.clone();
        Some(wait_for(event_ref, wait_max, move |event_ref| dedup.restore_unknown(content, event_ref)))
    }

    /// Makes the event matchable again after its waiter got another unknown outcome.
    fn restore_unknown(&self, content: u128, event_ref: EventRef) {
        let mut unknown = self.unknown.lock();
        if let Some(batch) = unknown.iter_mut().find(|batch| event_ref.is_of(&batch.outcome)) {
            batch.events.entry(content).or_default().insert(0, event_ref);
        }
    }
}

/// The receipt of an event sent by another caller. If that wait has no deadline, it times out after `wait_max` and
/// calls `on_timeout`.
pub(super) fn wait_for(
    event_ref: EventRef,
    wait_max: Duration,
    on_timeout: impl FnOnce(EventRef) + Send + 'static,
) -> Delivery {
    if !event_ref.has_no_deadline() {
        return Delivery::new(event_ref);
    }
    let own = event_ref.own_outcome();
    let delivery = Delivery::new(own.event_ref(0));
    tokio::spawn(async move {
        match timeout(wait_max, Delivery::new(event_ref.clone()).settled()).await {
            Ok(()) => own.move_to(vec![event_ref]),
            Err(_) => {
                on_timeout(event_ref);
                let reason = Error::TimedOut { what: "publish".to_owned(), reason: "still no response".to_owned() };
                own.resolve(Err(unknown_outcome(&reason)));
            }
        }
    });
    delivery
}

/// A hash of everything in an event except its id.
fn content<'a>(
    event_type: u8,
    schema: &str,
    key: &[u8],
    headers: impl Iterator<Item = (&'a str, &'a str)>,
    extension: &[u8],
    payload: &[u8],
) -> u128 {
    let mut hash = Xxh3::new();
    hash.update(&[event_type]);
    let mut add = |part: &[u8]| {
        hash.update(&part.len().to_le_bytes());
        hash.update(part);
    };
    add(schema.as_bytes());
    add(key);
    add(extension);
    add(payload);
    headers.for_each(|(name, value)| {
        add(name.as_bytes());
        add(value.as_bytes());
    });
    hash.digest128()
}
