//! A bounded queue with many senders and one receiver.

use std::{
    collections::VecDeque,
    future::{Future, poll_fn},
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use antidote::Mutex;
use openraft::rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use tokio::task::coop;

/// An empty queue keeps memory for at most this many messages.
const IDLE_CAPACITY_MAX: usize = 16;

pub(crate) struct Channel;

struct Queue<T> {
    messages: VecDeque<T>,
    count_max: usize,
    sender_count: usize,
    has_receiver: bool,
    receiver: Option<Waker>,
    /// Senders that found the queue full.
    blocked: Vec<Waker>,
}

pub(crate) struct Sender<T>(Arc<Mutex<Queue<T>>>);
pub(crate) struct WeakSender<T>(Arc<Mutex<Queue<T>>>);
pub(crate) struct Receiver<T>(Arc<Mutex<Queue<T>>>);

impl Mpsc for Channel {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(count_max: usize) -> (Sender<T>, Receiver<T>) {
        let (messages, blocked) = Default::default();
        let queue = Queue { messages, count_max, sender_count: 1, has_receiver: true, receiver: None, blocked };
        let queue = Arc::new(Mutex::new(queue));
        (Sender(queue.clone()), Receiver(queue))
    }
}

impl<T: Send> MpscSender<Channel, T> for Sender<T> {
    /// Completes on its first poll unless the queue is full, so futures that are first polled in order send in order.
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Some(message);
        poll_fn(move |cx| {
            let mut queue = self.0.lock();
            if queue.messages.len() >= queue.count_max {
                if !queue.blocked.iter().any(|waker| waker.will_wake(cx.waker())) {
                    queue.blocked.push(cx.waker().clone());
                }
                return Poll::Pending;
            }
            let message = message.take().expect("a future is not polled after it has completed");
            if !queue.has_receiver {
                return Poll::Ready(Err(SendError(message)));
            }
            queue.messages.push_back(message);
            let receiver = queue.receiver.take();
            drop(queue);
            receiver.into_iter().for_each(Waker::wake);
            Poll::Ready(Ok(()))
        })
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().sender_count += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.sender_count -= 1;
        let receiver = if queue.sender_count == 0 { queue.receiver.take() } else { None };
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T: Send> MpscWeakSender<Channel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut queue = self.0.lock();
        if queue.sender_count == 0 {
            return None;
        }
        queue.sender_count += 1;
        Some(Sender(self.0.clone()))
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Receiver<T> {
    /// Takes the oldest message. If there is none, the next one wakes `waker`.
    fn pop(&self, waker: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut queue = self.0.lock();
        if let Some(message) = queue.messages.pop_front() {
            let blocked = std::mem::take(&mut queue.blocked);
            drop(queue);
            blocked.into_iter().for_each(Waker::wake);
            return Ok(message);
        }
        // Restart at the front of the buffer, which is still in the cache.
        queue.messages.clear();
        queue.messages.shrink_to(IDLE_CAPACITY_MAX);
        if let Some(waker) = waker {
            queue.receiver = Some(waker.clone());
        }
        Err(if queue.sender_count == 0 { TryRecvError::Disconnected } else { TryRecvError::Empty })
    }

    fn poll_recv(&self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        // A receiver that always has messages must let other tasks run.
        let budget = ready!(coop::poll_proceed(cx));
        let message = match self.pop(Some(cx.waker())) {
            Err(TryRecvError::Empty) => return Poll::Pending,
            message => message.ok(),
        };
        budget.made_progress();
        Poll::Ready(message)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|cx| self.poll_recv(cx))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.pop(None)
    }
}

impl<T> Drop for Receiver<T> {
    /// Drops the queued messages, so that callers who wait for a reply to one get an error.
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.has_receiver = false;
        let left = (std::mem::take(&mut queue.messages), queue.receiver.take());
        let blocked = std::mem::take(&mut queue.blocked);
        // A message may own a sender of this queue, whose drop takes the lock.
        drop(queue);
        drop(left);
        blocked.into_iter().for_each(Waker::wake);
    }
}
