//! The unsent batches of one partition, and the outcomes that their senders wait on.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_proto::{Batch, BatchBuilder, Compression, RecordParts, wire};
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};
use uuid::Uuid;

use super::{
    ProducerOptions,
    buffer_pool::BufferPool,
    congestion::Hold,
    dedup::{DedupCache, wait_for},
    delivery::{Delivery, Outcome},
    failures::Failures,
    in_flight::{BatchWaiter, Item, Payload},
    layout::Layout,
    pipeline::{BatchSource, SendAt},
};
use crate::{error::Error, limits, transport::batch_limit::BatchLimit};

/// What the partitions of one producer share.
pub(super) struct Shared {
    pub(super) topic: Arc<str>,
    pub(super) options: ProducerOptions,
    pub(super) producer_id: [u8; 16],
    pub(super) request_timeout: Duration,
    /// See [`Sequencing::stops_on_failure`](super::in_flight::Sequencing::stops_on_failure).
    pub(super) stops_on_failure: bool,
    /// Whether each job without a key goes to the next partition. A queue's limits are divided among its partitions, so
    /// jobs that share a batch would get only one partition's share.
    pub(super) spreads_jobs: bool,
    pub(super) partitioner: wire::Partitioner,
    pub(super) client_compression: Option<Compression>,
    /// The topic's setting at the last lookup.
    pub(super) topic_compression: AtomicU32,
    /// Likewise.
    pub(super) message_size_max: AtomicU32,
    /// Free buffer space in bytes.
    pub(super) buffer_space: Semaphore,
    pub(super) dedup: Arc<DedupCache>,
    pub(super) failures: Arc<Failures>,
    pub(super) batch_limit: Arc<BatchLimit>,
    /// Whether all producer handles are dropped, so that no caller can resend an event with an unknown outcome.
    pub(super) is_abandoned: AtomicBool,
    buffer_pool: Arc<BufferPool>,
    /// Events that were dropped unwritten, without a more specific error being reported.
    lost_count: AtomicU64,
}

impl Shared {
    pub(super) fn new(
        topic: &str,
        request_timeout: Duration,
        options: ProducerOptions,
        stops_on_failure: bool,
    ) -> Self {
        Self {
            stops_on_failure,
            spreads_jobs: false,
            partitioner: wire::Partitioner::Xxh3,
            client_compression: None,
            topic_compression: AtomicU32::new(0),
            message_size_max: AtomicU32::new(0),
            topic: topic.into(),
            producer_id: options.producer_id.unwrap_or_else(|| Uuid::new_v4().into_bytes()),
            request_timeout,
            buffer_space: Semaphore::new(options.buffer_size),
            dedup: Arc::default(),
            failures: Arc::default(),
            batch_limit: Arc::default(),
            is_abandoned: AtomicBool::new(false),
            buffer_pool: Arc::default(),
            lost_count: AtomicU64::new(0),
            options,
        }
    }

    fn compression(&self) -> Compression {
        match (self.options.compression, self.client_compression) {
            (Compression::None, None) => Compression::of_setting(self.topic_compression.load(Ordering::Relaxed)),
            (Compression::None, Some(chosen)) | (chosen, _) => chosen,
        }
    }
}

impl Drop for Shared {
    /// Reports events left unwritten because the runtime, and usually the process, shut down.
    fn drop(&mut self) {
        let count = *self.lost_count.get_mut();
        if count > 0 {
            tracing::warn!(
                topic = %self.topic,
                count,
                "the runtime shut down and dropped events before they were written; \
                 await their deliveries, or flush or close the producer"
            );
        }
    }
}

/// Owns a batch's outcome. If dropped unresolved, it fails the batch with [`Error::Closed`].
pub(super) struct Resolver {
    shared: Arc<Shared>,
    pub(super) outcome: Arc<Outcome>,
    /// Whether the callers were already told that the outcome is unknown.
    was_reported: bool,
}

impl Drop for Resolver {
    fn drop(&mut self) {
        if !self.outcome.is_known() {
            if !self.was_reported {
                self.shared.lost_count.fetch_add(u64::from(self.outcome.event_count()), Ordering::Relaxed);
            }
            self.outcome.resolve(Err(Error::Closed));
        }
    }
}

/// The unsent batches of one partition.
pub(super) struct Accumulator {
    shared: Arc<Shared>,
    layout: Arc<Layout>,
    partition: u32,
    /// The batch that events are added to.
    open: Option<OpenBatch>,
    /// Full batches, oldest first.
    full: VecDeque<OpenBatch>,
    /// Outcomes that may not be known yet, oldest first.
    unresolved: VecDeque<Arc<Outcome>>,
    /// The number of in-flight batches after the last call of `next`.
    in_flight: usize,
    /// Whether the last batch had at least [`limits::BULK_COUNT`] events.
    is_bulk: bool,
    closed: bool,
    /// The topic has more partitions: events go to the next layout.
    is_superseded: bool,
}

/// A batch that has not been sent yet.
pub(super) struct OpenBatch {
    layout: Arc<Layout>,
    partition: u32,
    builder: BatchBuilder,
    resolver: Resolver,
    /// The id generated for the first record without one. Later generated ids count up from it.
    first_id: u128,
    linger_end: Instant,
    /// Set once the linger has ended, if the batch is to wait longer.
    hold: Option<Arc<Hold>>,
    /// Send as soon as possible, regardless of size and age.
    send_now: bool,
}

/// The result of adding an event.
pub(super) enum Added {
    /// Added to a batch. It occupies buffer space until the batch is resolved.
    New(Delivery),
    /// A duplicate of an event that was already added.
    Known(Delivery),
    /// Events go to the next layout.
    Superseded,
}

impl Accumulator {
    pub(super) fn new(shared: Arc<Shared>, layout: Arc<Layout>, partition: u32) -> Self {
        Self {
            shared,
            layout,
            partition,
            open: None,
            full: VecDeque::new(),
            unresolved: VecDeque::new(),
            in_flight: 0,
            is_bulk: false,
            closed: false,
            is_superseded: false,
        }
    }

    /// Adds a validated record, and returns when the next send should happen.
    pub(super) fn add(&mut self, record: &RecordParts<'_>, id: Option<[u8; 16]>) -> (Result<Added, Error>, SendAt) {
        if self.closed {
            return (Err(Error::Closed), SendAt::Later);
        }
        if self.is_superseded {
            return (Ok(Added::Superseded), SendAt::Later);
        }
        let Some(id) = id else {
            let (delivery, send_now) = self.append(record, None);
            return (Ok(Added::New(delivery)), send_now);
        };
        let shared = self.shared.clone();
        let mut known = shared.dedup.by_id();
        if let Some(event_ref) = known.get(&id) {
            let delivery = wait_for(event_ref, shared.request_timeout, drop);
            return (Ok(Added::Known(delivery)), SendAt::Later);
        }
        let (delivery, send_now) = self.append(record, Some(id));
        known.remember(id, delivery.event_ref());
        (Ok(Added::New(delivery)), send_now)
    }

    fn append(&mut self, record: &RecordParts<'_>, id: Option<[u8; 16]>) -> (Delivery, SendAt) {
        let mut send_now = false;
        let Shared { options, batch_limit, .. } = &*self.shared;
        let is_full = |builder: &BatchBuilder| {
            builder.size() >= options.batch_size || batch_limit.is_reached(builder.record_count(), builder.size())
        };
        if self.open.as_ref().is_some_and(|open| is_full(&open.builder)) {
            send_now = true;
            self.seal();
        }
        let delivery = match self.open().append(record, id) {
            Some(delivery) => delivery,
            None => {
                send_now = true;
                self.seal();
                let first = self.open().append(record, id);
                first.expect("the first record of a batch always fits")
            }
        };
        let soft_size = self.shared.options.batch_size.min(limits::BATCH_SIZE);
        let open = self.open();
        if !open.send_now && open.builder.size() >= soft_size {
            open.send_now = true;
            send_now = true;
        }
        let send_now = match self.in_flight {
            _ if send_now => SendAt::Now,
            in_flight if !self.may_be_eager(in_flight) => SendAt::Later,
            0 if !self.is_bulk => SendAt::Now,
            _ => SendAt::Soon,
        };
        (delivery, send_now)
    }

    /// Whether a batch may skip the linger, given `in_flight` batches in flight for its partition.
    fn may_be_eager(&self, in_flight: usize) -> bool {
        let depth = if self.is_bulk { 1 } else { limits::EAGER_DEPTH };
        in_flight < depth && self.layout.in_flight() < limits::EAGER_COUNT_MAX
    }

    fn open(&mut self) -> &mut OpenBatch {
        self.open.get_or_insert_with(|| {
            drop_resolved(&mut self.unresolved);
            let open = OpenBatch::new(&self.shared, &self.layout, self.partition);
            self.unresolved.push_back(open.resolver.outcome.clone());
            open
        })
    }

    /// Closes the batch under construction.
    fn seal(&mut self) {
        if let Some(open) = self.take_open(true) {
            self.full.push_back(open);
        }
    }

    fn take_open(&mut self, is_full: bool) -> Option<OpenBatch> {
        let open = self.open.take()?;
        self.layout.round_robin.batch_closed(self.partition, is_full);
        Some(open)
    }

    /// Releases all batches for sending and returns the outcomes to await.
    pub(super) fn flush(&mut self, closes: bool) -> Vec<Arc<Outcome>> {
        self.closed |= closes;
        if let Some(open) = &mut self.open {
            open.send_now = true;
        }
        // The next layout lists the batches that have moved there.
        let is_pending =
            |outcome: &&Arc<Outcome>| if self.is_superseded { !outcome.is_known() } else { !outcome.is_final() };
        self.unresolved.iter().filter(is_pending).cloned().collect()
    }

    /// Stops accepting events and returns the unsent batches.
    pub(super) fn supersede(&mut self) -> Vec<UnwrittenBatch> {
        self.is_superseded = true;
        let left = std::mem::take(&mut self.full).into_iter().chain(self.open.take());
        left.map(OpenBatch::into_unwritten).collect()
    }

    /// Queues `batches` ahead of all others.
    pub(super) fn push_front(&mut self, batches: Vec<OpenBatch>) {
        drop_resolved(&mut self.unresolved);
        for open in batches.into_iter().rev() {
            self.unresolved.push_front(open.resolver.outcome.clone());
            self.full.push_front(open);
        }
    }
}

fn drop_resolved(unresolved: &mut VecDeque<Arc<Outcome>>) {
    while unresolved.front().is_some_and(|oldest| oldest.is_final()) {
        unresolved.pop_front();
    }
}

impl BatchSource for Accumulator {
    type Batch = OpenBatch;

    fn next(&mut self, in_flight: usize, driver: &Arc<Notify>) -> Option<OpenBatch> {
        if self.layout.is_paused() {
            return None;
        }
        let is_eager = self.may_be_eager(in_flight);
        let next = self.full.pop_front().or_else(|| {
            let open = self.open.as_mut()?;
            let send_now = open.send_now || is_eager || open.has_waited(driver);
            let is_full = open.builder.size() >= self.shared.options.batch_size.min(limits::BATCH_SIZE);
            if send_now { self.take_open(is_full) } else { None }
        });
        self.in_flight = in_flight + usize::from(next.is_some());
        if let Some(next) = &next {
            self.is_bulk = next.builder.record_count() as usize >= limits::BULK_COUNT;
            self.layout.batch_sent();
        }
        next
    }

    fn finish(open: OpenBatch) -> Item {
        let OpenBatch { layout, partition, builder, resolver, .. } = open;
        let shared = resolver.shared.clone();
        let size = builder.size();
        let batch = builder.build(shared.compression(), None);
        let sent_at = Instant::now();
        let is_chosen = shared.options.partition.is_some();
        Item {
            produce: wire::Produce {
                topic: shared.topic.to_string(),
                partition,
                durability: shared.options.durability.into(),
                partition_count: if is_chosen { 0 } else { layout.key_count },
                partitioner: shared.partitioner.into(),
                ..Default::default()
            },
            payload: Payload::Batch(batch),
            deadline: sent_at + shared.request_timeout,
            buffer_pool: Some(shared.buffer_pool.clone()),
            waiter: Box::new(SentBatch { layout, resolver, size, sent_at }),
        }
    }

    fn linger_deadline(&self) -> Option<Instant> {
        let open = self.open.as_ref().filter(|_| !self.layout.is_paused())?;
        Some(open.hold.as_ref().map_or(open.linger_end, |hold| hold.end()))
    }

    fn is_empty(&self) -> bool {
        self.open.is_none() && self.full.is_empty()
    }
}

impl OpenBatch {
    pub(super) fn new(shared: &Arc<Shared>, layout: &Arc<Layout>, partition: u32) -> Self {
        let outcome = Outcome::new(shared.topic.clone(), partition, shared.failures.clone());
        Self {
            layout: layout.clone(),
            partition,
            builder: BatchBuilder::in_buffer(shared.buffer_pool.take()),
            resolver: Resolver { shared: shared.clone(), outcome, was_reported: false },
            // Clear the low bits, so that counting up through a batch never carries.
            first_id: Uuid::now_v7().as_u128() & !(arqon_proto::limits::BATCH_RECORD_COUNT_MAX as u128 - 1),
            linger_end: Instant::now() + shared.options.linger,
            hold: None,
            send_now: false,
        }
    }

    /// Adds a record if it fits.
    pub(super) fn append(&mut self, record: &RecordParts<'_>, id: Option<[u8; 16]>) -> Option<Delivery> {
        let index = self.builder.record_count();
        let id = id.unwrap_or_else(|| (self.first_id + u128::from(index)).to_be_bytes());
        let fits = self.builder.append(&RecordParts { id, ..*record });
        fits.then(|| Delivery::new(self.resolver.outcome.event_ref(index)))
    }

    /// Whether the batch has waited long enough for more events. Otherwise `driver` may be woken early.
    fn has_waited(&mut self, driver: &Arc<Notify>) -> bool {
        if self.hold.is_none() {
            if Instant::now() < self.linger_end {
                return false;
            }
            self.hold = self.layout.congestion.hold(self.layout.in_flight(), driver);
        }
        self.hold.as_ref().is_none_or(|hold| hold.is_over())
    }

    pub(super) fn size(&self) -> usize {
        self.builder.size()
    }

    fn into_unwritten(self) -> UnwrittenBatch {
        UnwrittenBatch { batch: self.builder.build(Compression::None, None), resolver: self.resolver }
    }
}

/// A batch whose events must be repartitioned. It still holds its buffer space.
pub(super) struct UnwrittenBatch {
    pub(super) batch: Batch,
    pub(super) resolver: Resolver,
}

impl UnwrittenBatch {
    /// Fails the events and releases their buffer space.
    pub(super) fn fail(self, error: &Error) {
        self.resolver.shared.buffer_space.add_permits(self.batch.header.records_size_plain as usize);
        self.resolver.outcome.resolve(Err(error.clone()));
    }
}

/// An in-flight batch.
struct SentBatch {
    layout: Arc<Layout>,
    resolver: Resolver,
    /// The buffer space it holds, unless already released.
    size: usize,
    sent_at: Instant,
}

impl SentBatch {
    /// Releases the batch's buffer space and its in-flight count.
    fn release_buffer(&mut self) {
        let size = std::mem::take(&mut self.size);
        if size > 0 {
            self.resolver.shared.buffer_space.add_permits(size);
            self.layout.batch_resolved();
            self.layout.congestion.resolved(self.sent_at.elapsed(), self.layout.in_flight());
        }
    }
}

impl BatchWaiter for SentBatch {
    fn resolved(mut self: Box<Self>, outcome: Result<wire::Produced, Error>) {
        self.release_buffer();
        self.resolver.outcome.resolve(outcome);
    }

    fn on_unknown_outcome(&mut self, payload: &Payload, error: Error) -> bool {
        let shared = self.resolver.shared.clone();
        let Payload::Batch(batch) = payload else { return false };
        if !self.is_wanted() {
            return false;
        }
        self.release_buffer();
        // Order matters: record the eventual outcome first, so that a notified caller who resends finds it.
        let eventual = self.resolver.outcome.eventual();
        shared.dedup.remember_unknown(batch, eventual.clone());
        self.resolver.outcome.resolve(Err(error));
        self.resolver.outcome = eventual;
        self.resolver.was_reported = true;
        true
    }

    fn is_wanted(&self) -> bool {
        !self.resolver.shared.is_abandoned.load(Ordering::Relaxed)
    }

    fn partly_blocked(&mut self, blocked: &[wire::BlockedRecord]) {
        let outcome = &mut self.resolver.outcome;
        let rest = outcome.at(0).own_outcome();
        let mut blocked = blocked.iter().peekable();
        let event_refs = (0..outcome.event_count()).map(|index| {
            let Some(rejected) = blocked.next_if(|blocked| blocked.record == index) else {
                return rest.event_ref(rest.event_count());
            };
            let own = outcome.at(index).own_outcome();
            let event_ref = own.event_ref(0);
            own.resolve(Err(Error::blocked(rejected)));
            event_ref
        });
        let event_refs = event_refs.collect();
        std::mem::replace(outcome, rest.clone()).move_to(event_refs);
    }

    fn split(&mut self, parts: &[Batch]) -> Option<Vec<Box<dyn BatchWaiter>>> {
        let mut waiters = Vec::<Box<dyn BatchWaiter>>::new();
        let mut event_refs = Vec::new();
        for part in parts {
            let outcome = self.resolver.outcome.at(0).own_outcome();
            event_refs.extend((0..part.header.record_count).map(|index| outcome.event_ref(index)));
            let resolver = Resolver { shared: self.resolver.shared.clone(), outcome, was_reported: false };
            let size = part.header.records_size_plain as usize;
            self.size -= size;
            self.layout.batch_sent();
            waiters.push(Box::new(Self { layout: self.layout.clone(), resolver, size, sent_at: self.sent_at }));
        }
        // What is left is the space of events that a policy has blocked.
        self.resolver.shared.buffer_space.add_permits(std::mem::take(&mut self.size));
        self.layout.batch_resolved();
        self.resolver.outcome.move_to(event_refs);
        Some(waiters)
    }

    fn needs_repartition(self: Box<Self>, batch: Batch) {
        let Self { layout, resolver, size, .. } = *self;
        if size == 0 {
            // A batch reported as unknown has released its buffer space, so the buffer may briefly exceed its limit.
            resolver.shared.buffer_space.forget_permits(batch.header.records_size_plain as usize);
        }
        layout.queue_for_repartition(UnwrittenBatch { batch, resolver }, size > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::NewEvent;

    #[test]
    fn first_two_batches_skip_the_linger_and_the_third_lingers() {
        let options = ProducerOptions { linger: limits::LINGER_MAX, ..Default::default() };
        let counts = super::super::layout::PartitionCounts { all: 1, keys: 1, spread: 1 };
        let layout = Arc::new(Layout::new(counts, options.linger, false, Arc::default()));
        let mut accumulator = Accumulator::new(Arc::new(Shared::new("t", Duration::MAX, options, false)), layout, 0);
        let send = |accumulator: &mut Accumulator| {
            let event = NewEvent::new("x");
            let (added, send_now) = event.checked(|record| accumulator.add(&record, event.id)).unwrap();
            assert!(matches!(added, Ok(Added::New(_))));
            send_now
        };
        let size = |batch: Option<OpenBatch>| batch.map(|open| open.builder.record_count());
        assert!(send(&mut accumulator) == SendAt::Now);
        assert_eq!(size(accumulator.next(0, &Arc::default())), Some(1));
        assert!((0..4).all(|_| send(&mut accumulator) == SendAt::Soon));
        assert_eq!(size(accumulator.next(1, &Arc::default())), Some(4));
        assert!(send(&mut accumulator) == SendAt::Later);
        assert_eq!(size(accumulator.next(2, &Arc::default())), None);
        // One of the two in-flight batches was acknowledged.
        assert_eq!(size(accumulator.next(1, &Arc::default())), Some(1));
    }
}
