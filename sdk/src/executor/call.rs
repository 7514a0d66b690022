//! One call of user code, for one job or a batch.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::{OptionFuture, join_all};
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, sleep_until},
};

use super::{Attempt, End, Queue, Stage};
use crate::worker::job::Job;

/// Why user code must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// The call has exceeded its timeout.
    TimedOut,
    /// All its jobs were cancelled, or their leases were lost.
    Lost,
    /// The drain is over.
    Stopped,
}

/// Jobs that have a slot, and wait to be called.
pub(super) struct Ready {
    pub queue: Queue,
    pub jobs: Vec<Job>,
    pub slot: OwnedSemaphorePermit,
    pub shared_slot: Option<OwnedSemaphorePermit>,
    /// Keeps the drain waiting until the attempts do.
    pub _open: watch::Receiver<()>,
}

impl Ready {
    pub(super) fn start(self) -> Call {
        let attempts = self.jobs.into_iter().map(|job| Attempt::new(job, &self.queue)).collect();
        let permits = Some((self.slot, self.shared_slot));
        Call::new(attempts, Arc::new(Slot { queue: self.queue, permits, wakes_lane: true.into() }))
    }
}

/// The slot of a call. When it is dropped, it passes to the queue's next job.
struct Slot {
    queue: Queue,
    permits: Option<(OwnedSemaphorePermit, Option<OwnedSemaphorePermit>)>,
    wakes_lane: AtomicBool,
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some((own, shared)) = self.permits.take() {
            // The operator's other queues may be waiting for it.
            drop(shared);
            self.queue.refill(own, *self.wakes_lane.get_mut());
        }
    }
}

/// A call whose code has not returned.
pub(super) struct Running {
    pub queue: Queue,
    pub attempts: Vec<Attempt>,
    started: Instant,
    pub deadline: Option<Instant>,
    is_stuck: AtomicBool,
}

impl Running {
    /// Records that the call still runs well after its timeout. It keeps its slot, but no longer delays a stop.
    pub(super) fn mark_stuck(&self) {
        self.is_stuck.store(true, SeqCst);
        self.attempts.iter().for_each(Attempt::abandon);
        self.queue.0.stuck_count.fetch_add(1, SeqCst);
        if let Some(executor) = self.queue.0.executor.upgrade() {
            executor.stuck.send_replace(Some(self.queue.clone()));
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if *self.is_stuck.get_mut() {
            self.queue.0.stuck_count.fetch_sub(1, SeqCst);
        }
        if let Some(presence) = self.queue.presence() {
            presence.add_running(-(self.attempts.len() as i32));
        }
        self.queue.0.prefetch.ended(&self.queue, self.started.elapsed());
    }
}

/// The attempts to run together. It has a slot of its queue, so drop it once user code has stopped.
pub struct Call {
    running: Arc<Running>,
    slot: Arc<Slot>,
}

impl Call {
    fn new(attempts: Vec<Attempt>, slot: Arc<Slot>) -> Self {
        let queue = &slot.queue;
        let first = &attempts[0].job().event;
        let started = Instant::now();
        let deadline = queue.0.settings.handler_of(first).timeout.and_then(|limit| started.checked_add(limit));
        queue.0.prefetch.took(first.payload.len());
        if let Some(presence) = queue.presence() {
            presence.add_running(attempts.len() as i32);
        }
        let running = Arc::new(Running { queue: queue.clone(), attempts, started, deadline, is_stuck: false.into() });
        if queue.0.settings.abandons_calls {
            queue.0.timeouts.add(&running);
        }
        Self { running, slot }
    }

    /// At least one. They are all live, or all of one replay.
    #[must_use]
    pub fn attempts(&self) -> &[Attempt] {
        &self.running.attempts
    }

    /// The queue of its jobs.
    #[must_use]
    pub fn queue(&self) -> &Queue {
        &self.running.queue
    }

    /// Why user code must stop, if it must. A batch goes on while any of its jobs needs it.
    #[must_use]
    pub fn interruption(&self) -> Option<Interrupt> {
        if self.running.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            Some(Interrupt::TimedOut)
        } else if self.queue().stage() >= Stage::Overdue {
            Some(Interrupt::Stopped)
        } else {
            self.attempts().iter().all(Attempt::is_lost).then_some(Interrupt::Lost)
        }
    }

    /// Waits for [`Call::interruption`].
    pub async fn interrupted(&self) -> Interrupt {
        tokio::select! {
            biased;
            Some(()) = OptionFuture::from(self.running.deadline.map(sleep_until)) => Interrupt::TimedOut,
            () = self.queue().reached(Stage::Overdue) => Interrupt::Stopped,
            _ = join_all(self.attempts().iter().map(|attempt| attempt.job().lost())) => Interrupt::Lost,
        }
    }

    /// For a batch that has failed as a whole: the jobs that have not ended run alone, within the same attempt.
    #[must_use]
    pub fn split(self) -> Singles {
        Singles { attempts: self.attempts().iter().cloned().collect(), slot: self.slot }
    }

    /// Frees the slot for a caller that takes the lane's next call itself.
    pub(super) fn finish_quietly(self) {
        self.slot.wakes_lane.store(false, SeqCst);
    }
}

/// The jobs of a failed batch, to run one after the other in its slot. Dropping it returns the rest to their queue.
pub struct Singles {
    attempts: VecDeque<Attempt>,
    slot: Arc<Slot>,
}

impl Singles {
    /// `None` after the last job, or once the queue is stopping.
    pub fn next_call(&mut self) -> Option<Call> {
        while self.slot.queue.stage() == Stage::Running {
            let attempt = self.attempts.pop_front()?;
            if !attempt.has_ended() && !attempt.is_lost() {
                return Some(Call::new(vec![attempt], self.slot.clone()));
            }
        }
        None
    }
}

impl Drop for Singles {
    fn drop(&mut self) {
        self.attempts.iter().for_each(|attempt| attempt.end_in_background(End::Postponed(Duration::ZERO)));
    }
}
