//! Tries servers in order without waiting for one that hangs, as in Happy Eyeballs (RFC 8305).

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::sleep;

use crate::limits;

/// Attempts that each start when the previous one has ended or is slow. A slow attempt continues.
pub(super) struct Staggered<'a, T> {
    untried: std::vec::IntoIter<BoxFuture<'a, T>>,
    running: FuturesUnordered<BoxFuture<'a, T>>,
}

impl<'a, T> Staggered<'a, T> {
    pub(super) fn new(attempts: Vec<BoxFuture<'a, T>>) -> Self {
        Self { untried: attempts.into_iter(), running: FuturesUnordered::new() }
    }

    pub(super) fn start_no_more(&mut self) {
        self.untried = Vec::new().into_iter();
    }

    /// The outcome of the next attempt to end.
    pub(super) async fn next(&mut self) -> Option<T> {
        loop {
            self.running.extend(self.untried.next());
            tokio::select! {
                biased;
                outcome = self.running.next() => return outcome,
                () = sleep(limits::SLOW_SERVER_TIME), if !self.untried.as_slice().is_empty() => {}
            }
        }
    }
}
