//! A lock whose long waits can be preempted, so that a commit or close does not queue behind a blocked `next`.

use arqon_sdk::Error;
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, MutexGuard, watch};

/// An async mutex that a waiting holder releases when another caller needs it.
pub struct PreemptibleLock<T> {
    value: Mutex<T>,
    /// The number of callers that want the lock for something other than waiting.
    preemptions: watch::Sender<usize>,
    closed: watch::Sender<bool>,
}

struct Preemption<'a>(&'a watch::Sender<usize>);

impl Drop for Preemption<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl<T: Send> PreemptibleLock<T> {
    pub fn new(value: T) -> Self {
        Self { value: Mutex::new(value), preemptions: watch::Sender::new(0), closed: watch::Sender::new(false) }
    }

    /// Takes the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.value.try_lock().ok()
    }

    /// Takes the lock, preempting any caller of [`Self::wait`].
    pub async fn enter(&self) -> MutexGuard<'_, T> {
        self.preemptions.send_modify(|count| *count += 1);
        let _preemption = Preemption(&self.preemptions);
        self.value.lock().await
    }

    /// Runs `next` under the lock. If preempted, its future is dropped and `next` is called again. Returns `None` once
    /// the lock is closed.
    pub async fn wait<R>(
        &self,
        mut next: impl for<'a> FnMut(&'a mut T) -> BoxFuture<'a, Result<R, Error>> + Send,
    ) -> Result<Option<R>, Error> {
        let mut preemptions = self.preemptions.subscribe();
        let mut closed = self.closed.subscribe();
        let retries = async {
            loop {
                drop(preemptions.wait_for(|count| *count == 0).await);
                let mut value = self.value.lock().await;
                tokio::select! {
                    biased;
                    _ = preemptions.wait_for(|count| *count > 0) => {}
                    done = next(&mut value) => return done,
                }
            }
        };
        tokio::select! {
            biased;
            _ = closed.wait_for(|is_closed| *is_closed) => Ok(None),
            done = retries => done.map(Some),
        }
    }

    /// Ends all current and future waits.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }

    pub fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }
}
