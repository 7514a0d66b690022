//! The outcome of a batch, shared by the receipts of all its events.

use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll, Waker},
};

use antidote::Mutex;
use arqon_proto::wire;
use tokio::time::Instant;
use wire::Durability;

use super::failures::Failures;
use crate::error::Error;

/// The acknowledgement of a write: where the event is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// Topic.
    pub topic: Arc<str>,
    /// Partition.
    pub partition: u32,
    /// Offset in the partition; provisional if `durability` is `LeaderReceived`. For a duplicate job id, the offset of
    /// the first job with that id.
    pub offset: u64,
    /// Append time in ms since the Unix epoch; 0 if the event was already stored (see [`Receipt::is_duplicate`]).
    pub time_ms: u64,
    /// What the acknowledgement promises.
    pub durability: Durability,
}

impl Receipt {
    /// Whether the event was already stored, either as a job with the same id or by an earlier attempt whose response
    /// was lost. After a lost response the two cases cannot be distinguished, and `offset` may belong to a later job
    /// with the id. [`crate::Client::job`] resolves that to the first one.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        self.time_ms == 0
    }
}

/// The outcome of one batch, once it is known.
pub(crate) struct Outcome {
    topic: Arc<str>,
    partition: u32,
    event_count: AtomicU32,
    known: OnceLock<Known>,
    failures: Arc<Failures>,
    /// Its number among `failures`, if it has failed.
    failure: OnceLock<u64>,
    /// The eventual outcome of a batch that timed out with an unknown outcome.
    eventual: OnceLock<Arc<Outcome>>,
    /// Whether this is such an eventual outcome, which has no deadline.
    is_eventual: bool,
    /// When the eventual outcome became known.
    known_at: OnceLock<Instant>,
    /// The waiting tasks; at most one per event.
    waiting: Mutex<Vec<Waker>>,
}

enum Known {
    Resolved(Result<wire::Produced, Error>),
    /// The events were moved to other batches, at these positions.
    Moved(Vec<EventRef>),
}

/// One event of a batch.
#[derive(Clone)]
pub(crate) struct EventRef {
    outcome: Arc<Outcome>,
    index: u32,
}

impl Outcome {
    pub(crate) fn new(topic: Arc<str>, partition: u32, failures: Arc<Failures>) -> Arc<Self> {
        Arc::new(Self::of(topic, partition, failures, 0, false))
    }

    fn of(topic: Arc<str>, partition: u32, failures: Arc<Failures>, event_count: u32, is_eventual: bool) -> Self {
        Self {
            topic,
            partition,
            event_count: AtomicU32::new(event_count),
            known: OnceLock::new(),
            failures,
            failure: OnceLock::new(),
            eventual: OnceLock::new(),
            is_eventual,
            known_at: OnceLock::new(),
            waiting: Mutex::default(),
        }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.known.get().is_some()
    }

    /// Whether the outcome is known, and so are those of the batches that its events have moved to.
    pub(crate) fn is_final(&self) -> bool {
        match self.known.get() {
            None => false,
            Some(Known::Resolved(_)) => true,
            Some(Known::Moved(event_refs)) => event_refs.iter().rev().all(|moved| moved.outcome.is_final()),
        }
    }

    /// Whether the producer shut down before the outcome was known.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.known.get(), Some(Known::Resolved(Err(Error::Closed))))
    }

    /// The number of events in the batch.
    pub(crate) fn event_count(&self) -> u32 {
        self.event_count.load(Ordering::Relaxed)
    }

    /// Adds the event at `index` to the batch, and returns a reference to it.
    pub(crate) fn event_ref(self: &Arc<Self>, index: u32) -> EventRef {
        self.event_count.store(index + 1, Ordering::Relaxed);
        EventRef { outcome: self.clone(), index }
    }

    /// A reference to the existing event at `index`.
    pub(crate) fn at(self: &Arc<Self>, index: u32) -> EventRef {
        EventRef { outcome: self.clone(), index }
    }

    /// Sets the outcome. Only the first call has an effect.
    pub(crate) fn resolve(&self, result: Result<wire::Produced, Error>) {
        // The events of an eventual outcome were counted when they timed out.
        if let Err(error) = &result
            && !self.is_eventual
            && !self.is_known()
        {
            self.failure.get_or_init(|| self.failures.add(self.event_count(), error));
        }
        self.set(Known::Resolved(result));
    }

    /// Records that the events moved to `event_refs`, in order.
    pub(crate) fn move_to(&self, event_refs: Vec<EventRef>) {
        self.set(Known::Moved(event_refs));
    }

    /// The eventual outcome of a batch that timed out. Must be created before the timeout is reported.
    pub(crate) fn eventual(&self) -> Arc<Self> {
        let eventual =
            || Arc::new(Self::of(self.topic.clone(), self.partition, self.failures.clone(), self.event_count(), true));
        self.eventual.get_or_init(eventual).clone()
    }

    /// When the outcome became known, if it was first reported as unknown.
    pub(crate) fn known_at(&self) -> Option<Instant> {
        self.known_at.get().copied()
    }

    fn set(&self, known: Known) {
        if self.is_eventual {
            let _known_before = self.known_at.set(Instant::now());
        }
        let _already_known = self.known.set(known);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for waker in waiting {
            waker.wake();
        }
    }

    /// Waits for the outcome, following events that moved to other batches.
    pub(crate) async fn wait(self: Arc<Self>) {
        let mut left = vec![self];
        while let Some(outcome) = left.pop() {
            Delivery::new(outcome.at(0)).settled().await;
            if let Some(Known::Moved(event_refs)) = outcome.known.get() {
                left.extend(event_refs.iter().map(|event_ref| event_ref.outcome.clone()));
            }
        }
    }
}

impl EventRef {
    /// The event's current batch position; `None` if it was not written and is no longer being retried.
    pub(crate) fn latest(&self) -> Option<Self> {
        let mut event_ref = self.clone();
        loop {
            event_ref = match event_ref.outcome.known.get() {
                None | Some(Known::Resolved(Ok(_))) => return Some(event_ref),
                Some(Known::Resolved(Err(_))) => {
                    Self { outcome: event_ref.outcome.eventual.get()?.clone(), index: event_ref.index }
                }
                Some(Known::Moved(event_refs)) => event_refs.get(event_ref.index as usize)?.clone(),
            }
        }
    }

    /// Whether waiting here has no deadline.
    pub(crate) fn has_no_deadline(&self) -> bool {
        self.outcome.is_eventual && !self.outcome.is_known()
    }

    pub(crate) fn is_of(&self, outcome: &Arc<Outcome>) -> bool {
        Arc::ptr_eq(&self.outcome, outcome)
    }

    /// An outcome for this event alone.
    pub(crate) fn own_outcome(&self) -> Arc<Outcome> {
        Outcome::new(self.outcome.topic.clone(), self.outcome.partition, self.outcome.failures.clone())
    }
}

/// A future that resolves to a sent event's receipt. Dropping it does not cancel the send.
#[must_use = "the event may still be lost: await its receipt, or `flush` or `close` the producer before the program ends"]
pub struct Delivery {
    event_ref: EventRef,
    /// The index of this future's waker in the outcome's list.
    waker: Option<u32>,
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EventRef { outcome, index } = &self.event_ref;
        let is_known = outcome.is_known();
        write!(f, "Delivery({}/{}, event {index} of its batch, known: {is_known})", outcome.topic, outcome.partition)
    }
}

impl Delivery {
    pub(crate) fn new(event_ref: EventRef) -> Self {
        Self { event_ref, waker: None }
    }

    pub(crate) fn event_ref(&self) -> EventRef {
        self.event_ref.clone()
    }

    /// After the receipt: whether it comes from the retry of a batch that was already written. Such a receipt does not say
    /// whether a job was a duplicate.
    pub(crate) fn lost_its_response(&self) -> bool {
        matches!(self.event_ref.outcome.known.get(), Some(Known::Resolved(Ok(produced))) if produced.time_ms == 0)
    }

    /// Waits until the batch is resolved or moved.
    pub(crate) async fn settled(mut self) {
        std::future::poll_fn(|context| self.poll_known(context)).await;
    }

    fn poll_known(&mut self, context: &Context<'_>) -> Poll<()> {
        let outcome = &self.event_ref.outcome;
        if outcome.is_known() {
            return Poll::Ready(());
        }
        let mut waiting = outcome.waiting.lock();
        // The outcome may have been set before the lock was acquired.
        if outcome.is_known() {
            return Poll::Ready(());
        }
        match self.waker.and_then(|at| waiting.get_mut(at as usize)) {
            Some(known) => known.clone_from(context.waker()),
            None => {
                self.waker = Some(waiting.len() as u32);
                waiting.push(context.waker().clone());
            }
        }
        Poll::Pending
    }

    fn receipt(&self, produced: &wire::Produced) -> Receipt {
        let EventRef { outcome, index } = &self.event_ref;
        let written = produced.base_offset + u64::from(*index);
        let known = produced.known.binary_search_by_key(&written, |known| known.offset).ok();
        let (offset, time_ms) = match known {
            Some(at) => (produced.known[at].first, 0),
            None => (written, produced.time_ms),
        };
        Receipt {
            topic: outcome.topic.clone(),
            partition: outcome.partition,
            offset,
            time_ms,
            durability: produced.durability(),
        }
    }
}

impl Future for Delivery {
    type Output = Result<Receipt, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            if self.poll_known(context).is_pending() {
                return Poll::Pending;
            }
            let next = match self.event_ref.outcome.known.get() {
                Some(Known::Resolved(result)) => {
                    let outcome = &self.event_ref.outcome;
                    if let Some(number) = outcome.failure.get() {
                        outcome.failures.mark_read(*number);
                    }
                    return Poll::Ready(result.as_ref().map(|produced| self.receipt(produced)).map_err(Error::clone));
                }
                Some(Known::Moved(event_refs)) => event_refs.get(self.event_ref.index as usize).cloned(),
                None => return Poll::Pending,
            };
            match next {
                Some(event_ref) => *self = Self::new(event_ref),
                None => return Poll::Ready(Err(Error::Closed)),
            }
        }
    }
}
