//! Asks for the next jobs in the request that completes the previous ones (ADR 57).
//!
//! The new jobs take over the slots of the completed ones once the application has dropped those, so it never holds more
//! than its limit.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{WorkRequestId, wire};
use bytes::Bytes;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::{shared::Shared, slots::Slots};
use crate::transport::lease_request;

/// How long such a request waits for a job, which delays the return of `Job::complete`.
const WAIT: Duration = Duration::from_millis(50);
/// So it is sent only after this many grants that each came within that time. One that does not cancels two.
const QUICK_COUNT_MIN: u32 = 3;
const QUICK_COUNT_MAX: u32 = 8;
/// If the application keeps its completed jobs for this long, the new ones go back to the queue, and only the poller
/// asks for jobs for a while.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(250);
const SUSPENSION_TIME: Duration = Duration::from_secs(60);

/// Decides whether results come with a request for jobs.
pub(crate) struct NextJobs {
    slots: Slots,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    allowed: Allowed,
    partition_count: usize,
    quick_count: u32,
    suspended_until: Option<Instant>,
}

/// The partitions that may keep a slot, because no other one waits for it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Allowed {
    #[default]
    None,
    Only(u32),
    All,
}

impl NextJobs {
    pub(super) fn new(slots: Slots) -> Self {
        Self { slots, state: Mutex::default() }
    }

    /// Records which partitions wait for a slot.
    pub(super) fn set_waiting(&self, partition_count: usize, mut waiting: impl Iterator<Item = u32>) {
        let mut state = self.state.lock();
        state.partition_count = partition_count;
        state.allowed = match waiting.next() {
            None => Allowed::All,
            Some(first) if waiting.all(|other| other == first) => Allowed::Only(first),
            Some(_) => Allowed::None,
        };
    }

    pub(super) fn close(&self) {
        self.state.lock().allowed = Allowed::None;
    }

    /// Records how long a request waited for its jobs; `None` if it got none.
    pub(super) fn record_wait(&self, wait: Option<Duration>) {
        let count = &mut self.state.lock().quick_count;
        let is_quick = wait.is_some_and(|wait| wait <= WAIT);
        *count = if is_quick { QUICK_COUNT_MAX.min(*count + 1) } else { count.saturating_sub(2) };
    }
}

impl Shared {
    /// The request to send with `count` results, if any. Unless the application is already waiting for a job, it might
    /// exit first, and a job that it never saw would lose an attempt.
    pub(super) fn next_request(&self, partition: u32, count: usize, may_wait: bool) -> Option<wire::Work> {
        let slots = &self.next_jobs.slots;
        let is_wanted =
            self.leases.is_awaited.load(SeqCst) && !self.isolation.is_active() && slots.count() <= slots.wanted();
        let state = self.next_jobs.state.lock();
        let is_allowed = [Allowed::All, Allowed::Only(partition)].contains(&state.allowed)
            && state.quick_count >= QUICK_COUNT_MIN
            && state.suspended_until.is_none_or(|until| until <= Instant::now());
        let wait = if may_wait && state.partition_count == 1 { WAIT.min(self.options.wait) } else { Duration::ZERO };
        (is_wanted && is_allowed)
            .then(|| wire::Work { request: WorkRequestId::new(rand::random()).0, ..self.poll(partition, count, wait) })
    }

    /// Returns the jobs that the request with this name may have leased.
    pub(super) fn abandon(&self, partition: u32, request: u64) {
        lease_request::abandon(&self.session.router, wire::Work { request, ..self.poll(partition, 0, Duration::ZERO) });
    }
}

/// Collects slots from completed jobs.
pub(crate) struct SlotTransfer {
    missing_count: AtomicUsize,
    complete: Notify,
}

impl SlotTransfer {
    /// Takes the slot of a dropped job, if one is still needed.
    pub(super) fn take_slot(&self) -> bool {
        let before = self.missing_count.fetch_update(SeqCst, SeqCst, |count| count.checked_sub(1));
        if before == Ok(1) {
            self.complete.notify_one();
        }
        before.is_ok()
    }
}

/// Leased jobs that wait for their slots.
pub(super) struct Successors {
    shared: Arc<Shared>,
    request: u64,
    response: (wire::Leased, Bytes),
    pub transfer: Arc<SlotTransfer>,
}

impl Successors {
    pub(super) fn new(shared: Arc<Shared>, request: u64, response: (wire::Leased, Bytes)) -> Self {
        let transfer = SlotTransfer { missing_count: response.0.leases.len().into(), complete: Notify::new() };
        Self { shared, request, response, transfer: Arc::new(transfer) }
    }

    pub(super) async fn deliver(self) {
        let Self { shared, request, response, transfer } = self;
        let partition = response.0.partition;
        let count = response.0.leases.len();
        timeout(TRANSFER_TIMEOUT, transfer.complete.notified()).await.ok();
        let missing_count = transfer.missing_count.swap(0, SeqCst);
        if missing_count == 0 {
            return shared.deliver(partition, count, response);
        }
        shared.next_jobs.state.lock().suspended_until = Some(Instant::now() + SUSPENSION_TIME);
        shared.abandon(partition, request);
        shared.slots.add_permits(count - missing_count);
    }
}
