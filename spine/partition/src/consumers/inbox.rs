//! Passes requests to the coordinator task of the current term, and restarts that task when one of its entries fails.

use std::time::Duration;

use arqon_raft::ProposeError;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};

use crate::{Replica, term::Leading};

/// Maximum number of requests queued for the task.
pub(super) const REQUEST_COUNT_MAX: usize = 4_096;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The channel to the current task, if any.
pub(super) struct Inbox<R>(watch::Sender<Option<mpsc::Sender<R>>>);

impl<R> Default for Inbox<R> {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl<R> Inbox<R> {
    /// Runs `coordinate` again and again. Each run starts from an up-to-date state.
    pub(super) async fn serve<F: Future<Output = ProposeError>>(
        &self,
        replica: &Replica,
        leading: &Leading,
        coordinate: impl Fn(mpsc::Receiver<R>) -> F,
    ) {
        // A leader has applied all entries from earlier terms.
        let mut is_state_current = true;
        loop {
            // An entry with an unknown outcome may still be applied.
            if std::mem::take(&mut is_state_current) || leading.barrier().await.is_ok() {
                let (sender, requests) = mpsc::channel(REQUEST_COUNT_MAX);
                self.0.send_replace(Some(sender));
                let failure = Box::pin(coordinate(requests)).await;
                // Clients with pending requests will retry.
                tracing::debug!(partition = replica.name(), %failure, "restarting the consumer group coordinator");
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns `None` if there is no task, or if it has ended. The outcome is then unknown.
    pub(super) async fn call<T>(&self, replica: &Replica, request: impl FnOnce(oneshot::Sender<T>) -> R) -> Option<T> {
        replica.leading_term()?;
        let requests = self.0.borrow().clone()?;
        let (reply, answer) = oneshot::channel();
        requests.send(request(reply)).await.ok()?;
        // A request sent just as the receiver closes stays in the channel, neither answered nor dropped.
        tokio::select! {
            biased;
            answer = answer => answer.ok(),
            () = requests.closed() => None,
        }
    }
}
