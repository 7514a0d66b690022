//! The stop of a queue.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use tokio::{sync::watch, time::timeout};

use super::{Queue, intake::put_back};
use crate::worker::Worker;

/// How long a stopping worker waits for an answer. A reachable bus answers a request for jobs within 1 s.
pub(super) const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Limits the wait for [`RequeueHold`]s.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// How far a stop has come. It only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// No stop is coming.
    #[default]
    Running,
    /// No call starts, and those that run may finish.
    Draining,
    /// Calls must end, and may clean up.
    Overdue,
    /// Calls must end at once.
    Killed,
    /// All jobs are settled or returned.
    Closed,
}

/// Delays the return of [abandoned](super::QueueSettings::abandons_calls) jobs by up to 5 s, for example until their
/// subprocesses have ended.
pub struct RequeueHold {
    _counted: watch::Receiver<()>,
}

pub(super) fn advance(current: &watch::Sender<Stage>, stage: Stage) {
    current.send_if_modified(|current| std::mem::replace(current, stage.max(*current)) < stage);
}

pub(super) async fn reached(current: &watch::Sender<Stage>, least: Stage) {
    let _is_reached = current.subscribe().wait_for(|stage| *stage >= least).await.is_ok();
}

impl Queue {
    /// How far its stop has come.
    #[must_use]
    pub fn stage(&self) -> Stage {
        *self.0.stage.borrow()
    }

    /// Resolves once its stop has come at least this far.
    pub async fn reached(&self, least: Stage) {
        reached(&self.0.stage, least).await;
    }

    /// Begins its stop, or cuts that short. Only the queue itself reaches [`Stage::Closed`].
    pub fn advance(&self, stage: Stage) {
        advance(&self.0.stage, stage.min(Stage::Killed));
    }

    /// Holds until it is dropped.
    #[must_use]
    pub fn hold_requeue(&self) -> RequeueHold {
        RequeueHold { _counted: self.0.holds.subscribe() }
    }

    pub(super) async fn close(&self) {
        let (worker, ()) = join(self.stop_leasing(), self.drain()).await;
        if self.0.settings.abandons_calls {
            let _timed_out = timeout(HOLD_TIMEOUT, self.0.holds.closed()).await;
        } else {
            self.0.open.closed().await;
        }
        let grace = if self.0.open.is_closed() { LAST_REQUESTS_TIMEOUT } else { Duration::ZERO };
        if let Some(mut worker) = worker {
            worker.close_within(grace).await;
        }
        let _timed_out = timeout(LAST_REQUESTS_TIMEOUT, self.0.retiring.closed()).await;
        advance(&self.0.stage, Stage::Closed);
    }

    /// Returns the jobs that user code has not seen.
    async fn stop_leasing(&self) -> Option<Worker> {
        let mut intake = self.0.intake.lock().await;
        let mut worker = intake.worker.take();
        if let Some(worker) = &mut worker {
            worker.stop(Duration::ZERO).await;
        }
        let mut unseen = Vec::from(std::mem::take(&mut intake.pending));
        let waiting = self.0.lane.remove(|_, ready| Arc::ptr_eq(&ready.queue.0, &self.0));
        unseen.extend(waiting.into_iter().flat_map(|ready| ready.jobs));
        put_back(&unseen).await;
        worker
    }

    async fn drain(&self) {
        tokio::select! {
            _ = timeout(self.0.settings.drain, self.0.open.closed()) => {}
            () = self.reached(Stage::Overdue) => {}
        }
        self.advance(Stage::Overdue);
    }
}
