//! Runs the jobs of a worker that died one at a time.
//!
//! A *suspect* is a job that was running when its worker died; the leader marks its next lease. It starts when the other
//! jobs of this worker have ended, and no other starts until it has ended, so a second crash has only one possible cause.
//! Suspects of all workers of one client also exclude each other, because those workers share a process. Their ordinary
//! jobs go on: a handler may be waiting for one of them.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

use antidote::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The suspects of one worker.
#[derive(Debug)]
pub(crate) struct Isolation {
    /// Suspects that are leased to this worker, running or not.
    suspect_count: AtomicUsize,
    /// Isolation is off until the suspects that are held now have ended.
    is_suspended: AtomicBool,
    /// A job has ended while a suspect was held.
    changed: Notify,
    /// Has one permit, shared by the workers of a client.
    client_slot: Arc<Semaphore>,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl Isolation {
    pub(crate) fn new(client_slot: Arc<Semaphore>) -> Self {
        let suspect_count = AtomicUsize::new(0);
        let is_suspended = AtomicBool::new(false);
        Self { suspect_count, is_suspended, changed: Notify::new(), client_slot, permit: Mutex::default() }
    }

    /// Whether a suspect is held. The worker then leases no more jobs, which would only wait behind it.
    pub(crate) fn is_active(&self) -> bool {
        self.suspect_count.load(SeqCst) > 0 && !self.is_suspended()
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(SeqCst) && self.suspect_count.load(SeqCst) > 0
    }

    pub(crate) fn add_suspect(&self) {
        if self.suspect_count.fetch_add(1, SeqCst) == 0 {
            self.is_suspended.store(false, SeqCst);
        }
    }

    /// To be called once for each job, after its state says that it has ended.
    pub(crate) fn job_ended(&self, is_suspect: bool, has_run: bool) {
        if self.suspect_count.load(SeqCst) == 0 {
            return;
        }
        if is_suspect && (self.suspect_count.fetch_sub(1, SeqCst) == 1 || has_run) {
            self.set_permit(None);
        }
        self.changed.notify_waiters();
    }

    /// Lets jobs run together again, for a program that needs more jobs before it settles those it has.
    pub(crate) fn suspend(&self) {
        self.is_suspended.store(true, SeqCst);
        self.set_permit(None);
        self.changed.notify_waiters();
    }

    /// Waits until isolation is no longer active, or `condition` holds; that is checked whenever a job has ended.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let changed = self.changed.notified();
            if !self.is_active() || condition() {
                return;
            }
            changed.await;
        }
    }

    /// Waits until no other worker of the client runs a suspect. The slot is released when this worker's suspect has ended.
    pub(crate) async fn take_client_slot(&self) {
        if self.permit.lock().is_none() {
            self.set_permit(self.client_slot.clone().acquire_owned().await.ok());
        }
    }

    fn set_permit(&self, permit: Option<OwnedSemaphorePermit>) {
        *self.permit.lock() = permit;
    }
}
