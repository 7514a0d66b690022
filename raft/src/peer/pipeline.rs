//! Keeps several requests in flight and returns their responses in order.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt, Stream, StreamExt, stream::Fuse};
use tokio::time::{Instant, Sleep, sleep};

use super::{
    Failure,
    outgoing::{Pending, Response},
};

type Tagged<T> = (T, Result<Pending, Failure>);

/// The responses to a stream of requests. Unlike `StreamExt::buffered` with a timeout per request, it allocates
/// nothing and sets no timer per request. Each response comes with the tag `T` of its request.
pub(crate) struct Pipeline<S, T> {
    requests: Fuse<S>,
    depth: usize,
    timeout: Duration,
    /// Each request with its deadline, oldest first.
    in_flight: VecDeque<(Tagged<T>, Instant)>,
    /// Fires at or before the oldest deadline.
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Tagged<T>> + Unpin, T> Pipeline<S, T> {
    /// Polling `requests` sends the next one. At most `depth` are unanswered.
    pub(crate) fn new(requests: S, depth: usize, timeout: Duration) -> Self {
        Self { requests: requests.fuse(), depth, timeout, in_flight: VecDeque::new(), timer: Box::pin(sleep(timeout)) }
    }

    fn poll_deadline(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        while self.timer.poll_unpin(cx).is_ready() {
            if Instant::now() >= deadline {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(deadline);
        }
        Poll::Pending
    }
}

impl<S: Stream<Item = Tagged<T>> + Unpin, T: Copy + Unpin> Stream for Pipeline<S, T> {
    type Item = (T, Response);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(((tag, oldest), deadline)) = this.in_flight.front_mut() {
                let tag = *tag;
                let deadline = *deadline;
                let response = match oldest {
                    Ok(pending) => pending.poll_unpin(cx),
                    Err(failure) => Poll::Ready(Err(failure.clone())),
                };
                let response = match response {
                    Poll::Pending => this.poll_deadline(deadline, cx).map(|()| Err(Failure::TimedOut)),
                    ready => ready,
                };
                if response.is_ready() {
                    this.in_flight.pop_front();
                    return response.map(|response| Some((tag, response)));
                }
            }
            if this.in_flight.len() == this.depth {
                return Poll::Pending;
            }
            match this.requests.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) => this.in_flight.push_back((request, Instant::now() + this.timeout)),
                Poll::Ready(None) if this.in_flight.is_empty() => return Poll::Ready(None),
                Poll::Ready(None) | Poll::Pending => return Poll::Pending,
            }
        }
    }
}
