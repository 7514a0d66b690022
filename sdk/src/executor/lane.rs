//! Where the calls of several queues wait for user code, in the order in which they got their slots.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use antidote::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};

use super::{Call, End, Stage, call::Ready};

/// How long a call may wait in a lane that [is watched](Lane::postpone_stalled).
const STALL_TIME: Duration = Duration::from_secs(2);

/// The calls for one set of threads, or for one event loop. It has at most one for each slot of its queues.
#[derive(Clone)]
pub struct Lane(Arc<Shared>);

struct Shared {
    /// Each with the time of its arrival.
    ready: Mutex<VecDeque<(Instant, Ready)>>,
    added: Notify,
    /// Its queues start no job until a call is asked for.
    is_asked: watch::Sender<bool>,
    stage: watch::Receiver<Stage>,
}

impl Lane {
    pub(super) fn new(stage: watch::Receiver<Stage>) -> Self {
        Self(Arc::new(Shared {
            ready: Mutex::default(),
            added: Notify::new(),
            is_asked: watch::Sender::new(false),
            stage,
        }))
    }

    /// Waits for a call from any queue with a free slot. `None` once the executor is stopping. Cancel-safe.
    pub async fn next(&self) -> Option<Call> {
        while self.ready().await {
            if let Some(call) = self.try_next() {
                return Some(call);
            }
        }
        None
    }

    /// Waits until [`Lane::try_next`] has a call, unless another caller takes it. False once the executor is stopping.
    pub async fn ready(&self) -> bool {
        self.0.is_asked.send_if_modified(|is_asked| !std::mem::replace(is_asked, true));
        let mut stage = self.0.stage.clone();
        loop {
            let added = self.0.added.notified();
            tokio::pin!(added);
            added.as_mut().enable();
            if self.is_stopping() {
                return false;
            }
            if !self.0.ready.lock().is_empty() {
                return true;
            }
            tokio::select! {
                () = added => {}
                _ = stage.changed() => {}
            }
        }
    }

    /// The next call, if one is waiting.
    #[must_use]
    pub fn try_next(&self) -> Option<Call> {
        let mut ready = self.0.ready.lock();
        // A queue that stops returns its own.
        let index = ready.iter().position(|(_, ready)| ready.queue.stage() == Stage::Running)?;
        let (_, next) = ready.remove(index)?;
        drop(ready);
        Some(next.start())
    }

    /// Drops `finished`, a call of this lane, and returns [`Lane::try_next`]. That spares waking another thread.
    #[must_use]
    pub fn next_after(&self, finished: Call) -> Option<Call> {
        finished.finish_quietly();
        self.try_next()
    }

    /// Leaves the calls that user code has not taken for 2 s to other workers, and logs `reason`. Returns at the stop.
    pub async fn postpone_stalled(&self, reason: &str) {
        while !self.is_stopping() {
            sleep(STALL_TIME / 4).await;
            for stalled in self.remove(|since, _| since.elapsed() >= STALL_TIME) {
                let call = stalled.start();
                tracing::warn!("a job of {} waits, because {reason}", call.queue().description().topic);
                call.attempts().iter().for_each(|attempt| attempt.end_in_background(End::Postponed(STALL_TIME)));
            }
        }
    }

    fn is_stopping(&self) -> bool {
        *self.0.stage.borrow() != Stage::Running
    }

    pub(super) fn is_asked(&self) -> bool {
        *self.0.is_asked.borrow()
    }

    pub(super) async fn asked(&self) {
        let _is_asked = self.0.is_asked.subscribe().wait_for(|is_asked| *is_asked).await.is_ok();
    }

    pub(super) fn add(&self, ready: Ready, wakes: bool) {
        self.0.ready.lock().push_back((Instant::now(), ready));
        if wakes {
            self.0.added.notify_one();
        }
    }

    pub(super) fn remove(&self, is_removed: impl Fn(Instant, &Ready) -> bool) -> Vec<Ready> {
        let mut all = self.0.ready.lock();
        let (removed, kept): (VecDeque<_>, VecDeque<_>) = all.drain(..).partition(|(since, it)| is_removed(*since, it));
        *all = kept;
        removed.into_iter().map(|(_, ready)| ready).collect()
    }
}
