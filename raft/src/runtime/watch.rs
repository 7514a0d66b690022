//! A value whose receivers can wait for it to change.

use std::{
    future::{Future, poll_fn},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker, ready},
};

use antidote::{Mutex, RwLock, RwLockReadGuard};
use openraft::rt::{
    Watch, WatchReceiver, WatchSender,
    watch::{RecvError, SendError},
};
use tokio::task::coop;

pub(crate) struct Channel;

struct Shared<T> {
    /// Counts changes. Raised under the write lock of `value`, and before `waiting` is woken.
    version: AtomicU64,
    sender_count: AtomicUsize,
    receiver_count: AtomicUsize,
    next_receiver_id: AtomicU64,
    /// The receivers to wake at the next change, by id.
    waiting: Mutex<Vec<(u64, Waker)>>,
    value: RwLock<T>,
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    seen_version: u64,
}

impl Watch for Channel {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            version: AtomicU64::new(0),
            sender_count: AtomicUsize::new(1),
            receiver_count: AtomicUsize::new(0),
            next_receiver_id: AtomicU64::new(0),
            waiting: Mutex::default(),
            value: RwLock::new(value),
        });
        let receiver = Receiver::new(&shared, 0);
        (Sender(shared), receiver)
    }
}

impl<T> Shared<T> {
    fn wake_all(&self) {
        // Wake without the lock: dropping a waker may drop a task, and with it a receiver of this channel.
        let (first, others) = {
            let mut waiting = self.waiting.lock();
            // openraft's channels have up to two waiters with three replicas. Taking those keeps the list's memory.
            let first = [waiting.pop(), waiting.pop()];
            (first, if waiting.is_empty() { Vec::new() } else { std::mem::take(&mut *waiting) })
        };
        first.into_iter().flatten().chain(others).for_each(|(_, waker)| waker.wake());
    }
}

impl<T: Send + Sync> WatchSender<Channel, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receiver_count.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, SeqCst);
        drop(value);
        self.0.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.sender_count.fetch_add(1, SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.sender_count.fetch_sub(1, SeqCst) == 1 {
            self.0.wake_all();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen_version: u64) -> Self {
        shared.receiver_count.fetch_add(1, SeqCst);
        Self { shared: shared.clone(), id: shared.next_receiver_id.fetch_add(1, SeqCst), seen_version }
    }

    fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        let budget = ready!(coop::poll_proceed(cx));
        // Check under the lock, so that a change either is seen here or finds the waker.
        let mut waiting = self.shared.waiting.lock();
        // Read before the version: a sender's last change must be seen before its drop.
        let is_closed = self.shared.sender_count.load(SeqCst) == 0;
        let version = self.shared.version.load(SeqCst);
        if version != self.seen_version || is_closed {
            budget.made_progress();
            let has_changed = std::mem::replace(&mut self.seen_version, version) != version;
            return Poll::Ready(if has_changed { Ok(()) } else { Err(RecvError(())) });
        }
        match waiting.iter_mut().find(|(id, _)| *id == self.id) {
            Some((_, waker)) if waker.will_wake(cx.waker()) => {}
            Some((_, waker)) => {
                let replaced = std::mem::replace(waker, cx.waker().clone());
                drop(waiting);
                drop(replaced);
            }
            None => waiting.push((self.id, cx.waker().clone())),
        }
        Poll::Pending
    }
}

impl<T: Send + Sync> WatchReceiver<Channel, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|cx| self.poll_changed(cx))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen_version = self.shared.version.load(SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen_version)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receiver_count.fetch_sub(1, SeqCst);
        let mut waiting = self.shared.waiting.lock();
        let own = waiting.iter().position(|(id, _)| *id == self.id).map(|index| waiting.swap_remove(index));
        drop(waiting);
        drop(own);
    }
}
