//! A worker that leases jobs only when its application has room for them (ADR 64).
//!
//! Its poller watches all partitions, and reports whether one has a job. The application then gives it a *turn*, in which
//! it asks those partitions for jobs without waiting.

use tokio::sync::{mpsc, oneshot, watch};

struct Turn {
    /// The jobs that it may still lease.
    job_count: usize,
    /// Dropped at its end.
    running: oneshot::Sender<()>,
}

/// The application's end.
#[doc(hidden)]
#[derive(Clone)]
pub struct Turns {
    size: usize,
    demand: watch::Receiver<bool>,
    requests: mpsc::UnboundedSender<Turn>,
}

/// The poller's end.
pub(super) struct Gate {
    demand: watch::Sender<bool>,
    requests: mpsc::UnboundedReceiver<Turn>,
    turn: Option<Turn>,
}

/// Each turn leases up to `size` jobs.
pub(super) fn channel(size: usize) -> (Turns, Gate) {
    let (demand_sender, demand) = watch::channel(false);
    let (sender, requests) = mpsc::unbounded_channel();
    (Turns { size, demand, requests: sender }, Gate { demand: demand_sender, requests, turn: None })
}

impl std::fmt::Debug for Turns {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Turns").field("size", &self.size).finish_non_exhaustive()
    }
}

impl Turns {
    /// Whether a turn would probably get a job. It is false for a moment while the poller checks that again.
    #[must_use]
    pub fn has_demand(&self) -> bool {
        *self.demand.borrow()
    }

    /// Waits for demand, or until the poller has stopped.
    pub(super) async fn demand(&mut self) -> bool {
        self.demand.wait_for(|has_demand| *has_demand).await.is_ok()
    }

    /// Returns when the turn's jobs have been delivered.
    pub(super) async fn take(&self) {
        let (running, ended) = oneshot::channel();
        let _has_stopped = self.requests.send(Turn { job_count: self.size, running });
        let _has_ended = ended.await;
    }
}

impl Gate {
    /// Call it while no request is in flight. Ends a turn that is over, and returns whether one is still open.
    pub(super) fn update(&mut self, has_demand: bool, has_slot: bool) -> bool {
        self.demand.send_if_modified(|known| std::mem::replace(known, has_demand) != has_demand);
        self.turn.take_if(|turn| !has_demand || !has_slot || turn.job_count == 0 || turn.running.is_closed());
        self.turn.is_some()
    }

    /// Waits for the next turn.
    pub(super) async fn open(&mut self) {
        match self.requests.recv().await {
            Some(turn) => self.turn = Some(turn),
            None => std::future::pending().await,
        }
    }

    pub(super) fn job_count(&self) -> usize {
        self.turn.as_ref().map_or(0, |turn| turn.job_count)
    }

    pub(super) fn leased(&mut self, count: usize) {
        self.turn.iter_mut().for_each(|turn| turn.job_count = turn.job_count.saturating_sub(count));
    }
}
