//! The node's memory budget for clients, and each connection's share of it.
//!
//! | memory for | per node | per connection | backpressure |
//! |---|---|---|---|
//! | partly received large frames | 32 MiB | one frame | the reader pauses mid-frame |
//! | pending requests | 64 MiB | 32 MiB | the reader pauses before the next frame |
//! | unsent responses | 64 MiB | a fraction of what is free, or one response | the log read is delayed |
//!
//! Each long poll (a fetch or a request for jobs) takes one of 16,384 permits. A connection may hold an eighth of the
//! free permits or 64, whichever is more. Further long polls are rejected.
//!
//! A connection holds at most a sixteenth of the free response memory, and responses are sized to fit, so dozens of
//! stalled clients still leave memory for the others. Very many stalled clients, or responses that consist of one large
//! batch, can still exhaust it. So a client that holds memory without making progress is disconnected, within seconds
//! if others are waiting for that memory.

use std::{sync::Arc, time::Duration};

use arqon_proto::limits;
use tokio::sync::{Mutex, MutexGuard, OwnedSemaphorePermit, Semaphore};

/// Maximum size of pending requests per connection, in bytes. Reading pauses at this limit.
const RECEIVED_SIZE_MAX: usize = 32 << 20;
/// Maximum size of unsent responses per connection, in bytes, however much memory is free.
const SENDING_SIZE_MAX: usize = 16 << 20;
/// A connection may hold 1/N of the free response memory.
const FREE_PART: usize = 16;
/// Lower bound for the response size limit when memory is short, in bytes.
const RESPONSE_SIZE_LOW: usize = 64 << 10;
/// A connection may hold 1/N of the free long-poll permits.
const FREE_REQUESTS_PART: usize = 8;
/// A connection may always hold this many long-poll permits, as long as any are free.
const REQUEST_COUNT_LOW: usize = 64;
/// Long polls that a connection's watches leave free.
const WATCH_SPARE_COUNT: usize = 512;
/// Frames that are received in windows keep their memory for long, so they get only half of it.
const WINDOWED_FRAME_COUNT_MAX: usize = 2;
/// A client without progress is dropped after this time.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The same while others wait for the memory that it holds.
const STALL_MAX_SHORT: Duration = Duration::from_secs(5);

/// Memory for the clients of one node.
pub(crate) struct Budget {
    frames: Arc<Semaphore>,
    windowed_frames: Arc<Semaphore>,
    received: Arc<Semaphore>,
    sending: Arc<Semaphore>,
    requests: Arc<Semaphore>,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            frames: Arc::new(Semaphore::new(limits::PARTIAL_FRAMES_TOTAL_MAX)),
            windowed_frames: Arc::new(Semaphore::new(WINDOWED_FRAME_COUNT_MAX)),
            received: Arc::new(Semaphore::new(limits::RECEIVED_TOTAL_MAX)),
            sending: Arc::new(Semaphore::new(limits::SENDING_TOTAL_MAX)),
            requests: Arc::new(Semaphore::new(limits::REQUESTS_TOTAL_MAX)),
        }
    }
}

impl Budget {
    /// Memory for one frame of `size` bytes, in the order in which connections ask.
    pub(crate) async fn frame(&self, size: usize) -> Option<OwnedSemaphorePermit> {
        acquire(&self.frames, size).await
    }

    /// The permit to receive a very large Kafka request in windows.
    pub(crate) async fn windowed_frame(&self) -> Option<OwnedSemaphorePermit> {
        acquire(&self.windowed_frames, 1).await
    }

    /// Whether clients wait for memory for their requests.
    pub(crate) fn is_short(&self) -> bool {
        self.frames.available_permits() == 0 || self.received.available_permits() == 0
    }

    /// How long a partly received frame may stall.
    pub(crate) fn frame_stall_max(&self) -> Duration {
        stall_max(&self.frames)
    }

    /// How long a client may go without reading.
    pub(crate) fn sending_stall_max(&self) -> Duration {
        stall_max(&self.sending)
    }
}

// Waiters take all remaining permits, so zero available permits indicates contention.
fn stall_max(semaphore: &Semaphore) -> Duration {
    if semaphore.available_permits() == 0 { STALL_MAX_SHORT } else { STALL_MAX }
}

// `None` is for a closed semaphore; none of these is ever closed.
async fn acquire(semaphore: &Arc<Semaphore>, size: usize) -> Option<OwnedSemaphorePermit> {
    semaphore.clone().acquire_many_owned(u32::try_from(size).ok()?).await.ok()
}

fn try_acquire(semaphore: &Arc<Semaphore>, size: usize) -> Option<OwnedSemaphorePermit> {
    semaphore.clone().try_acquire_many_owned(u32::try_from(size).ok()?).ok()
}

/// What one connection holds of the budget.
pub(crate) struct Share {
    budget: Arc<Budget>,
    received: Arc<Semaphore>,
    sending: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    lock: Mutex<()>,
}

/// A memory or long-poll permit, counted against both the connection and the node until dropped.
pub(crate) struct Reservation {
    of_connection: OwnedSemaphorePermit,
    of_node: OwnedSemaphorePermit,
}

impl Reservation {
    /// Releases all but `size` bytes.
    pub(crate) fn shrink_to(self, size: usize) -> Self {
        Self { of_connection: shrink_to(self.of_connection, size), of_node: shrink_to(self.of_node, size) }
    }
}

/// Exclusive right to reserve response memory. Only one response per connection waits for memory; the others wait
/// for this lock.
pub(crate) struct ResponseLock<'a> {
    _guard: MutexGuard<'a, ()>,
}

impl Share {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            budget,
            received: Arc::new(Semaphore::new(RECEIVED_SIZE_MAX)),
            sending: Arc::new(Semaphore::new(SENDING_SIZE_MAX)),
            waiting: Arc::new(Semaphore::new(limits::CONNECTION_REQUEST_COUNT_MAX)),
            lock: Mutex::new(()),
        }
    }

    /// Tries to acquire a long-poll permit.
    pub(crate) fn try_wait(&self) -> Option<Reservation> {
        self.try_wait_leaving(0)
    }

    /// The permit for a watch. Watches last indefinitely, so they leave room for the polls that follow them.
    pub(super) fn try_watch(&self) -> Option<Reservation> {
        self.try_wait_leaving(WATCH_SPARE_COUNT)
    }

    fn try_wait_leaving(&self, spare_count: usize) -> Option<Reservation> {
        let requests = &self.budget.requests;
        let count_max = (requests.available_permits() / FREE_REQUESTS_PART).max(REQUEST_COUNT_LOW);
        let count = limits::CONNECTION_REQUEST_COUNT_MAX - self.waiting.available_permits();
        if count + spare_count >= count_max {
            return None;
        }
        Some(Reservation { of_node: try_acquire(requests, 1)?, of_connection: try_acquire(&self.waiting, 1)? })
    }

    /// Waits for memory to hold a request of `size` bytes.
    pub(crate) async fn received(&self, size: usize) -> Option<Reservation> {
        let size = size.min(RECEIVED_SIZE_MAX);
        let of_connection = acquire(&self.received, size).await?;
        Some(Reservation { of_connection, of_node: acquire(&self.budget.received, size).await? })
    }

    /// Takes the [`ResponseLock`] lock if no other response is waiting.
    pub(crate) fn try_lock_responses(&self) -> Option<ResponseLock<'_>> {
        self.lock.try_lock().ok().map(|guard| ResponseLock { _guard: guard })
    }

    /// Waits for the [`ResponseLock`] lock.
    pub(crate) async fn lock_responses(&self) -> ResponseLock<'_> {
        ResponseLock { _guard: self.lock.lock().await }
    }

    /// The current target for the maximum response size, in bytes.
    pub(crate) fn response_size_max(&self) -> usize {
        self.part().max(RESPONSE_SIZE_LOW)
    }

    /// Reserves memory for a response of `size` bytes, if available.
    pub(crate) fn try_reserve(&self, _lock: &ResponseLock<'_>, size: usize) -> Option<Reservation> {
        let size = size.min(SENDING_SIZE_MAX);
        let of_connection = try_acquire(&self.sending, self.free_for(size))?;
        Some(Reservation {
            of_node: try_acquire(&self.budget.sending, size)?,
            of_connection: shrink_to(of_connection, size),
        })
    }

    /// Waits for memory for a response of `size` bytes.
    pub(crate) async fn reserve(&self, _lock: &ResponseLock<'_>, size: usize) -> Option<Reservation> {
        let size = size.min(SENDING_SIZE_MAX);
        let of_connection = shrink_to(acquire(&self.sending, self.free_for(size)).await?, size);
        Some(Reservation { of_node: acquire(&self.budget.sending, size).await?, of_connection })
    }

    // Bytes of responses that this connection may hold.
    fn part(&self) -> usize {
        (self.budget.sending.available_permits() / FREE_PART).min(SENDING_SIZE_MAX)
    }

    // How much of the connection's own quota must be free for `size` more bytes to fit in its share:
    // all of it if the response alone exceeds the share.
    fn free_for(&self, size: usize) -> usize {
        SENDING_SIZE_MAX - self.part().saturating_sub(size)
    }
}

fn shrink_to(mut permit: OwnedSemaphorePermit, size: usize) -> OwnedSemaphorePermit {
    let surplus = permit.num_permits().saturating_sub(size);
    drop(permit.split(surplus));
    permit
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSE_SIZE: usize = 1 << 20;

    fn take_all(share: &Share) -> Vec<Reservation> {
        let lock = share.try_lock_responses().unwrap();
        std::iter::from_fn(|| share.try_reserve(&lock, share.response_size_max().min(RESPONSE_SIZE))).collect()
    }

    #[test]
    fn stalled_connections_leave_memory_for_others() {
        let budget = Arc::new(Budget::default());
        let shares: Vec<_> = (0..64).map(|_| Share::new(budget.clone())).collect();
        let held: Vec<_> = shares.iter().map(take_all).collect();
        assert!(held.iter().all(|held| !held.is_empty()), "each connection holds a response");
        let other = Share::new(budget.clone());
        let size = other.response_size_max();
        let lock = other.try_lock_responses().unwrap();
        assert!(other.try_reserve(&lock, size).is_some(), "{size} bytes");
        drop(held);
        assert_eq!(budget.sending.available_permits(), limits::SENDING_TOTAL_MAX, "all memory is released");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_of_all_connections_stay_within_the_budget() {
        let budget = Arc::new(Budget::default());
        let mut held = Vec::new();
        for _ in 0..limits::RECEIVED_TOTAL_MAX / RECEIVED_SIZE_MAX {
            held.push(Share::new(budget.clone()).received(usize::MAX).await);
        }
        let late = Share::new(budget.clone());
        let mut waiting = std::pin::pin!(late.received(1));
        assert!(is_pending(waiting.as_mut()).await, "the budget is exhausted");
        held.pop();
        assert!(waiting.await.is_some());
    }

    async fn is_pending<T>(mut future: std::pin::Pin<&mut impl Future<Output = T>>) -> bool {
        std::future::poll_fn(|context| std::task::Poll::Ready(future.as_mut().poll(context).is_pending())).await
    }

    #[tokio::test(start_paused = true)]
    async fn the_stall_timeout_is_shorter_under_memory_contention() {
        let budget = Budget::default();
        let held = budget.frame(limits::PARTIAL_FRAMES_TOTAL_MAX - 1).await;
        assert_eq!(budget.frame_stall_max(), STALL_MAX);
        let mut waiting = std::pin::pin!(budget.frame(2));
        assert!(is_pending(waiting.as_mut()).await);
        assert_eq!(budget.frame_stall_max(), STALL_MAX_SHORT);
        drop(held);
        assert!(waiting.await.is_some());
    }

    #[test]
    fn connections_with_many_long_polls_leave_permits_for_others() {
        let budget = Arc::new(Budget::default());
        let take_all = |share: &Share| {
            let permits = (0..limits::CONNECTION_REQUEST_COUNT_MAX).map_while(|_| share.try_wait());
            permits.collect::<Vec<_>>()
        };
        let shares: Vec<_> = (0..16).map(|_| Share::new(budget.clone())).collect();
        let held: Vec<_> = shares.iter().map(take_all).collect();
        assert!(held[0].len() > 1_000, "{}", held[0].len());
        let late = take_all(&Share::new(budget.clone()));
        assert!(late.len() >= REQUEST_COUNT_LOW, "{}", late.len());
        drop((held, late));
        assert_eq!(budget.requests.available_permits(), limits::REQUESTS_TOTAL_MAX);
    }
}
