//! The in-flight batches of one partition: pipelined, ordered, and retried until resolved.
//!
//! ```text
//!   resolved | sent sent sent | waiting waiting ...
//!            ^ front          ^ window ends here
//! ```
//!
//! When a response asks for a retry, sending pauses until every sent batch has a response. All unresolved batches are
//! then resent to the current leader, oldest first, so a partition never sees batches out of submission order.
//!
//! This module never blocks. [`InFlight::take_futures`] returns futures whose outcomes are passed to
//! [`InFlight::handle`], and responses arrive through [`InputSink`]. See pipeline.rs.
//!
//! With a [`Sequencing`], [`InFlight`] assigns sequence numbers itself. A failed batch would leave a gap in them, so
//! it starts a new epoch and renumbers the later batches. A batch that may have been written never changes epoch:
//! it is retried under its own until the outcome is known. If it times out first, its waiters are told that the outcome
//! is unknown, and the retries continue.

mod blocked;
mod epoch;
mod item;
mod quota;
mod response;
mod split;

pub(crate) use epoch::{EpochSource, Sequencing};
pub(crate) use item::{BatchWaiter, Item, Payload};
pub(crate) use split::parts_of;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use arqon_proto::{ProducerStamp, wire};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::{Instant, sleep, timeout_at};
use wire::frame::Body;

use self::epoch::request_epoch;
use super::buffer_pool::BufferPool;
use crate::{
    error::{Error, timed_out},
    transport::{
        connection::{Answer, Connection, Reply, StartError},
        retry::{Backoff, RetryClass, classify, unknown_outcome},
        router::{Router, Target},
    },
};

/// A stall is logged, with its cause, after this long without a successful write.
const STALL_LOG_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waiting,
    Sent,
    /// Failed, leaving a gap in the sequence.
    Failed,
    /// Rejected because partitions were added to the topic.
    NeedsRepartition,
    Resolved,
}

struct Slot {
    id: u64,
    produce: wire::Produce,
    payload: Payload,
    deadline: Instant,
    waiter: Option<Box<dyn BatchWaiter>>,
    buffer_pool: Option<Arc<BufferPool>>,
    state: State,
    /// Send count, used to recognize stale responses.
    attempt: u32,
    /// The pending request.
    sent: Option<Sent>,
    /// Whether an earlier attempt may have been written.
    maybe_written: bool,
    /// Whether it was already renumbered because the Spine did not know its sequence.
    renumbered: bool,
    sequence: Option<u64>,
    /// Whether its waiters were told that it has failed, or that the outcome is unknown.
    is_reported: bool,
    /// The last response shows that retrying will not determine the outcome.
    is_unresolvable: bool,
    /// The batch without its blocked events, sent instead of it while `maybe_written` is set.
    remainder: Option<Box<blocked::Remainder>>,
}

impl Slot {
    fn record_count(&self) -> usize {
        match &self.payload {
            Payload::Batch(batch) => batch.header.record_count as usize,
            Payload::Encoded { .. } => 0,
        }
    }
}

struct Sent {
    connection: Arc<Connection>,
    request: u64,
    end: Instant,
}

enum Phase {
    Idle,
    Connecting,
    Open(Arc<Connection>),
    /// Waits for the pending responses, then backs off for this long.
    Draining(Duration),
    BackingOff,
}

/// An input of [`InFlight`].
#[expect(clippy::large_enum_variant, reason = "nearly every input is a response, which a box would allocate for")]
pub(crate) enum Input {
    Response { id: u64, attempt: u32, result: Result<Answer, Error> },
    Connected(Result<Connected, Error>),
    BackoffElapsed,
    CapacityAvailable,
}

/// A connection to the leader.
pub(crate) struct Connected {
    connection: Arc<Connection>,
    /// The producer epoch, if one was requested.
    epoch: Option<u32>,
}

/// Delivers an input to [`InFlight`]. Called from any thread; must not block.
pub(crate) type InputSink = Arc<dyn Fn(Input) + Send + Sync>;

/// A run of failed attempts with no successful write in between.
struct Stall {
    since: Instant,
    was_reported: bool,
}

/// The state machine that sends and retries the batches of one partition.
pub(crate) struct InFlight {
    router: Arc<Router>,
    target: Target,
    name: String,
    window: usize,
    slots: VecDeque<Slot>,
    next_id: u64,
    sequencing: Option<Sequencing>,
    next_sequence: u64,
    /// Start a new epoch as soon as every batch's outcome in the current epoch is known.
    renumber: bool,
    /// A sequence number of the current epoch is definitely missing, so nothing after it can be written.
    has_gap: bool,
    /// An epoch must be requested from the broker.
    needs_epoch: bool,
    /// Request the epoch immediately instead of on the first write.
    requests_epoch_eagerly: bool,
    /// The broker has assigned the epoch, so it can determine what was written under it.
    has_assigned_epoch: bool,
    /// Partitions were added to the topic, so new batches go to the next layout.
    is_superseded: bool,
    /// Set when the producer is fenced, or a batch fails under `stops_on_failure`. All later batches fail with it.
    terminal_error: Option<Error>,
    /// Slots already reported as failed or unknown. They do not count against the window.
    reported_count: usize,
    phase: Phase,
    waits_for_capacity: bool,
    backoff: Backoff,
    last_error: String,
    /// The deadline of the last batch that a full topic or disk has refused.
    refused_until: Option<Instant>,
    stall: Option<Stall>,
    /// The earliest deadline of any batch, because a rate quota has made them wait.
    throttled_deadline: Option<Instant>,
    /// Since when the stored-bytes quota has refused every batch.
    full_since: Option<Instant>,
    /// Set after a policy has been too slow for a batch.
    part_limit: Option<split::PartLimit>,
    sink: InputSink,
    new_futures: Vec<BoxFuture<'static, Input>>,
}

impl InFlight {
    pub(crate) fn new(
        router: Arc<Router>,
        topic: &str,
        partition: u32,
        window: usize,
        sequencing: Option<Sequencing>,
        sink: InputSink,
    ) -> Self {
        Self {
            target: Target::Leader { topic: topic.to_owned(), partition },
            name: format!("produce to {topic}/{partition}"),
            backoff: Backoff::new(&router.options),
            router,
            window,
            slots: VecDeque::new(),
            next_id: 0,
            needs_epoch: sequencing.as_ref().is_some_and(|sequencing| sequencing.epoch_source != EpochSource::Local),
            requests_epoch_eagerly: sequencing
                .as_ref()
                .is_some_and(|s| s.epoch_source == EpochSource::Broker { stops_when_fenced: true }),
            has_assigned_epoch: false,
            sequencing,
            next_sequence: 0,
            renumber: false,
            has_gap: false,
            is_superseded: false,
            terminal_error: None,
            reported_count: 0,
            phase: Phase::Idle,
            waits_for_capacity: false,
            last_error: "no response".to_owned(),
            refused_until: None,
            stall: None,
            throttled_deadline: None,
            full_since: None,
            part_limit: None,
            sink,
            new_futures: Vec::new(),
        }
    }

    /// Whether another item may be pushed.
    pub(crate) fn has_capacity(&self) -> bool {
        self.len() < self.window
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The number of batches that count against the window.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.reported_count
    }

    /// Adds a batch behind all others.
    pub(crate) fn push(&mut self, item: Item) {
        if let Some(error) = &self.terminal_error {
            return item.waiter.resolved(Err(error.clone()));
        }
        self.next_id += 1;
        self.slots.push_back(Slot {
            id: self.next_id,
            produce: item.produce,
            payload: item.payload,
            deadline: self.throttled_deadline.map_or(item.deadline, |throttled| throttled.max(item.deadline)),
            waiter: Some(item.waiter),
            buffer_pool: item.buffer_pool,
            state: State::Waiting,
            attempt: 0,
            sent: None,
            maybe_written: false,
            renumbered: false,
            sequence: None,
            is_reported: false,
            is_unresolvable: false,
            remainder: None,
        });
        self.pump();
    }

    /// Takes the futures created since the last call, for the driver to await.
    pub(crate) fn take_futures(&mut self) -> Vec<BoxFuture<'static, Input>> {
        std::mem::take(&mut self.new_futures)
    }

    /// When the earliest timeout expires.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        let timeout_of = |slot: &Slot| match (slot.state, &slot.sent) {
            (State::Waiting, _) if slot.is_reported && !slot.is_unresolvable => None,
            (State::Waiting, _) => Some(slot.deadline),
            (State::Sent, Some(sent)) => Some(sent.end),
            _ => None,
        };
        self.slots.iter().filter_map(timeout_of).min()
    }

    /// Applies one input.
    pub(crate) fn handle(&mut self, input: Input) {
        match input {
            Input::Response { id, attempt, result } => self.on_response(id, attempt, result),
            Input::BackoffElapsed => self.connect(),
            Input::CapacityAvailable => self.waits_for_capacity = false,
            Input::Connected(Ok(Connected { connection, epoch })) => {
                if let (Some(sequencing), Some(epoch)) = (&mut self.sequencing, epoch) {
                    sequencing.epoch = epoch;
                    (self.needs_epoch, self.requests_epoch_eagerly) = (false, false);
                    self.has_assigned_epoch = true;
                }
                // An epoch may have become necessary while connecting.
                self.phase = if self.needs_epoch { Phase::Idle } else { Phase::Open(connection) };
            }
            Input::Connected(Err(error)) => {
                if classify(&error) == RetryClass::Fatal {
                    self.requests_epoch_eagerly = false;
                    self.fail_all(&error);
                }
                if self.needs_connection() {
                    self.retry(&error);
                } else {
                    self.phase = Phase::Idle;
                }
            }
        }
        self.pump();
    }

    fn resolve(&mut self, index: usize, produced: wire::Produced) {
        let slot = &mut self.slots[index];
        self.router.record_write(&slot.produce.topic, &produced.topic_id);
        slot.state = State::Resolved;
        (self.stall, self.full_since) = (None, None);
        if let Some(waiter) = slot.waiter.take() {
            waiter.resolved(Ok(produced));
        }
    }

    fn fail(&mut self, index: usize, error: &Error) {
        let slot = &mut self.slots[index];
        slot.state = State::Failed;
        // It may stay behind an unresolved batch for a whole outage, during which later batches must time out too.
        self.reported_count += usize::from(!std::mem::replace(&mut slot.is_reported, true));
        self.stall = None;
        if let Some(waiter) = slot.waiter.take() {
            waiter.resolved(Err(error.clone()));
        }
        if self.terminal_error.is_none()
            && self.sequencing.as_ref().is_some_and(|sequencing| sequencing.stops_on_failure)
        {
            self.terminal_error = Some(error.clone());
            self.fail_all(error);
        }
    }

    /// Reports an unknown outcome to the batch's waiters, and keeps retrying if they still need the answer.
    fn report_unknown(&mut self, index: usize, error: &Error) {
        let slot = &mut self.slots[index];
        let error = unknown_outcome(error);
        if slot.is_reported {
            return;
        }
        if slot.waiter.as_mut().is_some_and(|waiter| waiter.on_unknown_outcome(&slot.payload, error.clone())) {
            slot.is_reported = true;
            self.reported_count += 1;
        } else {
            self.fail(index, &error);
        }
    }

    fn fail_all(&mut self, error: &Error) {
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            if self.terminal_error.is_some() {
                self.fail(index, &if slot.maybe_written { unknown_outcome(error) } else { error.clone() });
            } else if slot.state == State::Waiting && slot.maybe_written {
                self.slots[index].is_unresolvable = true;
                self.report_unknown(index, error);
            } else if slot.state == State::Waiting {
                self.fail(index, error);
            }
        }
    }

    /// Stops sending until all responses are in, then backs off and looks up the leader again.
    fn retry(&mut self, error: &Error) {
        self.router.learn(&self.target, error);
        // A batch behind a refused one is out of order, which would hide the cause.
        let is_consequence =
            matches!(error.code(), Some(wire::ErrorCode::OutOfOrder | wire::ErrorCode::UnknownProducer));
        if !is_consequence || self.stall.is_none() {
            self.last_error = error.to_string();
        }
        let stall = self.stall.get_or_insert_with(|| Stall { since: Instant::now(), was_reported: false });
        let is_throttled = error.is_quota_exceeded() && error.code() == Some(wire::ErrorCode::RateLimitExceeded);
        if !is_throttled && !stall.was_reported && stall.since.elapsed() >= STALL_LOG_DELAY {
            stall.was_reported = true;
            tracing::warn!(what = %self.name, error = %self.last_error, "writes are stalled; retrying");
        }
        match self.phase {
            // A round that fails as a whole counts once.
            Phase::Draining(_) | Phase::BackingOff => {}
            _ => {
                let pause = self.backoff.after(error);
                tracing::debug!(what = %self.name, %error, delay_ms = pause.as_millis() as u64, "retrying");
                self.phase = Phase::Draining(pause);
            }
        }
    }

    fn connect(&mut self) {
        self.phase = Phase::Connecting;
        let router = self.router.clone();
        let target = self.target.clone();
        let end = Instant::now() + router.options.attempt_timeout;
        let what = self.name.clone();
        let id_needing_epoch = self.sequencing.as_ref().filter(|_| self.needs_epoch).map(|sequencing| sequencing.id);
        let task = async move {
            let connected = async {
                let connection = router.connect(&target).await?;
                let epoch = match id_needing_epoch {
                    Some(id) => Some(request_epoch(&connection, &target, id, end).await?),
                    None => None,
                };
                Ok(Connected { connection, epoch })
            };
            Input::Connected(timeout_at(end, connected).await.unwrap_or_else(|_| {
                Err(Error::Unreachable { servers: what, reason: "no leader responded in time".to_owned() })
            }))
        };
        self.new_futures.push(task.boxed());
    }

    fn sent_count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.state == State::Sent).count()
    }

    /// Does whatever the state allows without waiting.
    pub(crate) fn pump(&mut self) {
        self.split_large_batches();
        self.expire();
        self.settle_front();
        if let Phase::Draining(pause) = self.phase
            && self.sent_count() == 0
        {
            self.phase = Phase::BackingOff;
            self.new_futures.push(
                async move {
                    sleep(pause).await;
                    Input::BackoffElapsed
                }
                .boxed(),
            );
        }
        self.connect_if_needed();
        while let Phase::Open(connection) = &self.phase {
            let connection = connection.clone();
            let Some(index) = self.next_to_send() else { break };
            match self.send(&connection, index) {
                Ok(()) => {}
                Err(StartError::Full) => {
                    self.wait_for_capacity(connection);
                    break;
                }
                Err(StartError::Failed(error)) => match classify(&error) {
                    // Nothing was sent, so a retry is safe.
                    RetryClass::Unknown | RetryClass::NotApplied => self.retry(&error),
                    RetryClass::Fatal => self.fail(index, &error),
                },
            }
            self.settle_front();
        }
        // The loop may have started a new epoch, which may have to be requested.
        self.connect_if_needed();
        if let Phase::Draining(_) = self.phase
            && self.sent_count() == 0
        {
            self.pump();
        }
    }

    fn connect_if_needed(&mut self) {
        if matches!(self.phase, Phase::Idle) && self.needs_connection() {
            self.connect();
        }
    }

    fn needs_connection(&self) -> bool {
        self.requests_epoch_eagerly || self.slots.iter().any(|slot| slot.state == State::Waiting)
    }

    fn wait_for_capacity(&mut self, connection: Arc<Connection>) {
        if !std::mem::replace(&mut self.waits_for_capacity, true) {
            self.new_futures.push(
                async move {
                    connection.capacity().await;
                    Input::CapacityAvailable
                }
                .boxed(),
            );
        }
    }

    /// The oldest waiting batch, unless an earlier one failed and left a gap in the sequence.
    fn next_to_send(&self) -> Option<usize> {
        // Batches already reported as unknown do not count against the window.
        if self.reported_count > 0 && self.sent_count() >= self.window {
            return None;
        }
        // The parts of a split batch may exceed the window.
        for (index, slot) in self.slots.iter().enumerate().take(self.window + self.reported_count) {
            match slot.state {
                // Until the new epoch starts, only resend batches that may be stored in the current one.
                State::Waiting if self.renumber && !slot.maybe_written => {}
                State::Waiting => return Some(index),
                State::Failed if self.sequencing.is_some() && slot.sequence.is_some() => return None,
                _ => {}
            }
        }
        None
    }

    fn send(&mut self, connection: &Arc<Connection>, index: usize) -> Result<(), StartError> {
        let slot = &mut self.slots[index];
        slot.remainder.take_if(|_| !slot.maybe_written);
        let pieces = match &mut slot.payload {
            Payload::Encoded { bytes, .. } => vec![bytes.clone()],
            Payload::Batch(batch) => {
                let batch = slot.remainder.as_mut().map_or(batch, |remainder| &mut remainder.batch);
                let header = &mut batch.header;
                if let Some(sequencing) = &self.sequencing {
                    let sequence = *slot.sequence.get_or_insert_with(|| {
                        let sequence = self.next_sequence;
                        self.next_sequence += u64::from(header.record_count);
                        sequence
                    });
                    let stamp = ProducerStamp { id: sequencing.id, epoch: sequencing.epoch, base_sequence: sequence };
                    header.producer_id = stamp.id;
                    header.producer_epoch = stamp.epoch;
                    header.base_sequence = stamp.base_sequence;
                }
                vec![Bytes::copy_from_slice(&header.encode()), batch.stamps.clone(), batch.records.clone()]
            }
        };
        let id = slot.id;
        let attempt = slot.attempt + 1;
        let sink = self.sink.clone();
        let reply = Reply::Call(Box::new(move |result| sink(Input::Response { id, attempt, result })));
        let request = connection.start_with_reply(reply, Body::Produce(slot.produce.clone()), &pieces)?;
        slot.state = State::Sent;
        slot.attempt = attempt;
        let attempt_end = Instant::now() + self.router.options.attempt_timeout;
        let end = if slot.is_reported { attempt_end } else { slot.deadline.min(attempt_end) };
        slot.sent = Some(Sent { connection: connection.clone(), request, end });
        Ok(())
    }

    /// Expires batches past their deadline and requests whose response is overdue.
    fn expire(&mut self) {
        if self.slots.is_empty() {
            return;
        }
        let now = Instant::now();
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            if let Some(sent) = slot.sent.as_ref().filter(|sent| sent.end <= now) {
                sent.connection.forget(sent.request);
                let id = slot.id;
                let attempt = slot.attempt;
                let error = sent.connection.timeout_error();
                self.on_response(id, attempt, Err(error));
            }
            let slot = &self.slots[index];
            if slot.state != State::Waiting || slot.deadline > now {
                continue;
            }
            let error = timed_out(&self.name, &self.router.timeout_reason(&self.last_error));
            if !slot.maybe_written && !slot.is_reported {
                self.fail(index, &error);
            } else if !slot.is_reported {
                self.report_unknown(index, &error);
            } else if slot.is_unresolvable || !slot.waiter.as_ref().is_some_and(|waiter| waiter.is_wanted()) {
                self.fail(index, &unknown_outcome(&error));
            }
        }
    }

    /// Removes resolved batches from the front, and starts a new epoch if a failed batch left a gap.
    fn settle_front(&mut self) {
        if self.is_superseded {
            self.repartition_unwritten();
        }
        while let Some(front) = self.slots.front() {
            match front.state {
                State::Resolved => {}
                State::NeedsRepartition if front.waiter.is_none() => {}
                State::Failed if self.sequencing.is_none() || front.sequence.is_none() => {}
                State::Failed if self.sent_count() == 0 => {
                    if front.maybe_written {
                        self.fail_unknown_successors();
                    } else {
                        // No batch can have been written after one that definitely was not.
                        self.slots.iter_mut().for_each(|slot| slot.maybe_written = false);
                    }
                    self.renumber = true;
                }
                _ => break,
            }
            let Some(front) = self.slots.pop_front() else { break };
            self.reported_count -= usize::from(front.is_reported);
            if let Slot { payload: Payload::Batch(batch), buffer_pool: Some(buffer_pool), .. } = front {
                buffer_pool.recycle(batch.records);
            }
        }
        if self.reported_count > 0 && self.sequencing.is_some() {
            let count = self.slots.len();
            self.slots.retain(|slot| slot.state != State::Failed || slot.sequence.is_some());
            self.reported_count -= count - self.slots.len();
        }
        let may_be_stored =
            |slot: &Slot| slot.state == State::Sent || slot.state == State::Waiting && slot.maybe_written;
        if self.renumber && !self.slots.iter().any(may_be_stored) {
            self.new_epoch();
        }
    }

    /// Batches after one with an unknown outcome may have been written too.
    fn fail_unknown_successors(&mut self) {
        let error = unknown_outcome(&timed_out(&self.name, &self.last_error));
        for index in 1..self.slots.len() {
            if self.slots[index].maybe_written && self.slots[index].state == State::Waiting {
                self.fail(index, &error);
            }
        }
    }

    /// Hands the unwritten batches back for repartitioning, in order. Batches that may have been written are resolved
    /// first, unless they have timed out.
    fn repartition_unwritten(&mut self) {
        let mut is_in_order = true;
        for slot in &mut self.slots {
            if slot.state == State::Waiting && !slot.maybe_written {
                slot.state = State::NeedsRepartition;
            }
            is_in_order &= slot.is_reported || !matches!(slot.state, State::Waiting | State::Sent);
            if let (State::NeedsRepartition, true, Payload::Batch(batch)) = (slot.state, is_in_order, &slot.payload)
                && let Some(waiter) = slot.waiter.take()
            {
                waiter.needs_repartition(batch.clone());
            }
        }
    }

    fn new_epoch(&mut self) {
        (self.renumber, self.has_gap) = (false, false);
        let Some(sequencing) = &mut self.sequencing else { return };
        match sequencing.epoch_source {
            EpochSource::Local | EpochSource::Broker { stops_when_fenced: true } => sequencing.epoch += 1,
            EpochSource::Broker { .. } => {
                self.needs_epoch = true;
                if let Phase::Open(_) = self.phase {
                    self.phase = Phase::Idle;
                }
            }
        }
        self.next_sequence = 0;
        for slot in &mut self.slots {
            slot.sequence = None;
        }
    }
}
