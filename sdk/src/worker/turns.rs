//! A worker that leases jobs only when its application has room for them (ADR 64).
//!
//! Its poller watches all partitions, and reports whether one has a job. The application then gives it a *turn*, in which
//! it asks those partitions for jobs without waiting.

use tokio::sync::{mpsc, oneshot, watch};

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Demand {
    /// A partition is due for a poll.
    pub exists: bool,
    /// When one last was, a watch had reported a job. Otherwise the poll was only a first one, or followed an error.
    pub is_confirmed: bool,
}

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
    demand: watch::Receiver<Demand>,
    requests: mpsc::UnboundedSender<Turn>,
}

/// The poller's end.
pub(super) struct Gate {
    demand: watch::Sender<Demand>,
    requests: mpsc::UnboundedReceiver<Turn>,
    turn: Option<Turn>,
}

/// Each turn leases up to `size` jobs.
pub(super) fn channel(size: usize) -> (Turns, Gate) {
    let (demand_sender, demand) = watch::channel(Demand::default());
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
        self.demand.borrow().exists
    }

    /// Whether the last demand was for a job that is known to exist.
    #[must_use]
    pub fn is_demand_confirmed(&self) -> bool {
        self.demand.borrow().is_confirmed
    }

    /// Waits for demand, or until the poller has stopped.
    pub(super) async fn demand(&mut self) -> bool {
        self.demand.wait_for(|demand| demand.exists).await.is_ok()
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
    pub(super) fn update(&mut self, demand: Demand, has_slot: bool) -> bool {
        self.demand.send_if_modified(|known| {
            let is_confirmed = if demand.exists { demand.is_confirmed } else { known.is_confirmed };
            std::mem::replace(known, Demand { is_confirmed, ..demand }).exists != demand.exists
        });
        self.turn.take_if(|turn| !demand.exists || !has_slot || turn.job_count == 0 || turn.running.is_closed());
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
