//! The send pipeline of one partition: a source of batches, and the [`InFlight`] window that sends them.
//!
//! ```text
//!   source --next--> window --> connection          a kick runs one round: process the pending
//!      ^                ^           |               events, then send as many batches as the
//!    callers          inputs <--- responses         window allows
//! ```
//!
//! There is no task switch between a caller and the socket, or between a response and its waiter. The thread that has
//! an event runs the round itself; if a round is already running, that thread runs another one afterwards. One driver
//! task per pipeline does all the waiting: for a leader, a backoff, a linger or a timeout.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::in_flight::{InFlight, Input, InputSink, Item};

/// When a change to the batch source causes a send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendAt {
    /// Immediately, on the caller's thread.
    Now,
    /// When the caller's task yields, including whatever it adds until then.
    Soon,
    /// When the linger ends or another event occurs.
    Later,
}

/// Where the batches of a pipeline come from.
pub(crate) trait BatchSource: Send + 'static {
    /// A batch that is not finished.
    type Batch;

    /// The next batch to send, given `in_flight` batches in flight. Notifying `driver` causes another call.
    fn next(&mut self, in_flight: usize, driver: &Arc<Notify>) -> Option<Self::Batch>;

    /// Finishes a batch. May be slow, because the source is not locked meanwhile.
    fn finish(batch: Self::Batch) -> Item;

    /// When the next lingering batch is due.
    fn linger_deadline(&self) -> Option<Instant>;

    /// Whether no batch is queued.
    fn is_empty(&self) -> bool;
}

/// Moves batches from the source `S` into the in-flight window of one partition.
pub(crate) struct Pipeline<S> {
    front: Mutex<Front<S>>,
    in_flight: Mutex<InFlight>,
    input: Mutex<Vec<Input>>,
    futures: Mutex<Vec<BoxFuture<'static, Input>>>,
    kick_count: AtomicUsize,
    driver: Arc<Notify>,
    /// How often the driver of a busy pipeline checks for timeouts.
    tick: Duration,
}

struct Front<S> {
    source: S,
    /// The driver's next wake-up time; `None` if it sleeps until notified.
    driver_wakes: Option<Instant>,
    /// Whether the window had capacity after the last round.
    has_capacity: bool,
    closed: bool,
}

impl<S: BatchSource> Front<S> {
    /// Whether the driver must be woken. A batch that `send_at` now needs no linger timer; if the window is full, the
    /// next response sends it.
    fn wakes_driver(&mut self, send_at: bool) -> bool {
        let due = self.source.linger_deadline().filter(|_| self.has_capacity && !send_at);
        let wakes = match (self.driver_wakes, due) {
            (None, due) => due.or_else(|| (!self.source.is_empty()).then(Instant::now)),
            (Some(wakes), Some(due)) if due < wakes => Some(due),
            _ => return false,
        };
        self.driver_wakes = wakes.or(self.driver_wakes);
        wakes.is_some()
    }
}

/// A handle to a pipeline. Queued batches are still sent after the last handle is dropped.
pub(crate) struct PipelineHandle<S: BatchSource>(Arc<Pipeline<S>>);

impl<S: BatchSource> Drop for PipelineHandle<S> {
    fn drop(&mut self) {
        self.0.front.lock().closed = true;
        self.0.driver.notify_one();
    }
}

impl<S: BatchSource> PipelineHandle<S> {
    /// Opens a pipeline. `in_flight` builds its [`InFlight`] from the callback that delivers inputs to it.
    pub(crate) fn open(source: S, tick: Duration, in_flight: impl FnOnce(InputSink) -> InFlight) -> Self {
        let pipeline = Arc::new_cyclic(|pipeline: &Weak<Pipeline<S>>| {
            let pipeline = pipeline.clone();
            let sink = move |input| {
                if let Some(pipeline) = pipeline.upgrade() {
                    pipeline.input.lock().push(input);
                    pipeline.kick();
                }
            };
            Pipeline {
                front: Mutex::new(Front { source, driver_wakes: None, has_capacity: true, closed: false }),
                in_flight: Mutex::new(in_flight(Arc::new(sink))),
                input: Mutex::default(),
                futures: Mutex::default(),
                kick_count: AtomicUsize::new(0),
                driver: Arc::default(),
                tick,
            }
        });
        tokio::spawn(pipeline.clone().drive());
        Self(pipeline)
    }

    /// Changes the batch source with `with`, which returns when the next send should happen.
    pub(crate) fn add<T>(&self, with: impl FnOnce(&mut S) -> (T, SendAt)) -> T {
        let pipeline = &self.0;
        let mut front = pipeline.front.lock();
        let (out, send_at) = with(&mut front.source);
        let wakes = front.wakes_driver(send_at == SendAt::Now) || send_at == SendAt::Soon;
        drop(front);
        if send_at == SendAt::Now {
            pipeline.kick();
        }
        if wakes {
            pipeline.driver.notify_one();
        }
        out
    }

    /// Whether no batch is queued or in flight.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.in_flight.lock().is_empty() && self.0.front.lock().source.is_empty()
    }
}

impl<S: BatchSource> Pipeline<S> {
    /// Runs a round, or makes the thread that is running one run another.
    fn kick(&self) {
        if self.kick_count.fetch_add(1, Ordering::AcqRel) > 0 {
            return;
        }
        let mut seen = 1;
        loop {
            self.round();
            match self.kick_count.compare_exchange(seen, 0, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) => break,
                Err(count) => seen = count,
            }
        }
    }

    fn round(&self) {
        let mut in_flight = self.in_flight.lock();
        let input = std::mem::take(&mut *self.input.lock());
        for input in input {
            in_flight.handle(input);
        }
        in_flight.pump();
        while in_flight.has_capacity() {
            let mut front = self.front.lock();
            let Some(batch) = front.source.next(in_flight.len(), &self.driver) else { break };
            drop(front);
            in_flight.push(S::finish(batch));
        }
        let futures = in_flight.take_futures();
        let mut front = self.front.lock();
        front.has_capacity = in_flight.has_capacity();
        let wakes = front.wakes_driver(false);
        drop((front, in_flight));
        let has_futures = !futures.is_empty();
        self.futures.lock().extend(futures);
        if wakes || has_futures {
            self.driver.notify_one();
        }
    }

    /// Awaits timers and connections until the pipeline is closed and empty.
    async fn drive(self: Arc<Self>) {
        let mut futures = FuturesUnordered::new();
        loop {
            futures.extend(std::mem::take(&mut *self.futures.lock()));
            let Some(wakes) = self.next_wake() else { break };
            tokio::select! {
                () = self.driver.notified() => {}
                Some(input) = futures.next() => self.input.lock().push(input),
                () = until(wakes) => {}
            }
            self.kick();
        }
    }

    /// The driver's next wake-up time, or `None` if it can exit.
    fn next_wake(&self) -> Option<Option<Instant>> {
        let in_flight = self.in_flight.lock();
        let mut front = self.front.lock();
        let is_empty = in_flight.is_empty() && front.source.is_empty();
        if is_empty && front.closed {
            return None;
        }
        front.driver_wakes = (!is_empty).then(|| {
            let tick = Instant::now() + self.tick;
            let linger_end = front.source.linger_deadline().filter(|_| in_flight.has_capacity());
            [linger_end, in_flight.next_timeout()].into_iter().flatten().fold(tick, Instant::min)
        });
        Some(front.driver_wakes)
    }
}

async fn until(end: Option<Instant>) {
    match end {
        Some(end) => sleep_until(end).await,
        None => std::future::pending().await,
    }
}
