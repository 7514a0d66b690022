//! The lease of a job from an exclusive queue, which the worker also ends by its own clock.
//!
//! The leader keeps the rig for a whole lease period after it last heard of the lease. The worker counts from before
//! it sent its last confirmed renewal, and stops earlier, so two workers never use the rig at once.

use std::{sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use tokio::{task::JoinHandle, time::Instant};

use crate::{
    interlock::{Activity, Interlock},
    options::Address,
};

/// The share of a lease period that the worker uses. The rest allows for clock drift and for silencing the hardware.
const USABLE_SHARE: f64 = 0.8;
/// The further share in which it may still begin to silence the hardware.
const SILENCING_SHARE: f64 = 0.15;

/// What a worker of an exclusive queue needs for each lease.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(super) lease: Duration,
    pub(super) operator_id: String,
    pub(super) worker: String,
    /// Where a late renewal is sent as well.
    pub(super) servers: Vec<Address>,
    /// `None` if the worker belongs to no operator.
    pub(super) interlock: Option<Arc<Interlock>>,
}

/// One lease of an exclusive queue.
#[derive(Debug)]
pub(crate) struct ExclusiveLease {
    pub(super) gateway: Arc<Gateway>,
    state: Mutex<LeaseState>,
}

#[derive(Debug, Default)]
pub(super) struct LeaseState {
    /// `None` until the first renewal, which precedes the job's start.
    valid_until: Option<Instant>,
    /// A handler that never fires may drive hardware all the same, so a stop is confirmed only when it fires or ends.
    pub(super) activity: Option<Activity>,
    pub(super) pulse_count: u32,
    pub(super) is_firing: bool,
    /// The latest pulse has ended and its hook has run, so the end of the job releases the rig.
    pub(super) is_pulse_over: bool,
    /// A pulse has ended without confirmation, so the job may not fire again.
    pub(super) has_left_open: bool,
    /// The job's result reports a failure.
    pub(super) has_failed: bool,
    /// The report of the latest pulse, which must reach the leader before the next request about the job.
    pub(super) report: Option<JoinHandle<()>>,
}

impl ExclusiveLease {
    pub(super) fn new(gateway: Arc<Gateway>, has_effects: bool) -> Self {
        let activity = gateway.interlock.as_ref().filter(|_| has_effects).map(|interlock| interlock.begin().0);
        Self { gateway, state: Mutex::new(LeaseState { activity, ..Default::default() }) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, LeaseState> {
        self.state.lock()
    }

    pub(super) fn valid_until(&self) -> Option<Instant> {
        self.state().valid_until
    }

    /// For an acknowledged job: whether it has succeeded without trying to fire.
    pub(super) fn has_succeeded_unfired(&self) -> bool {
        let state = self.state();
        state.pulse_count == 0 && !state.has_failed
    }

    pub(super) fn has_run_out(&self) -> bool {
        self.valid_until().is_some_and(|until| until <= Instant::now())
    }

    /// Whether the leader still keeps the rig for a pulse of this lease.
    pub(super) fn holds_rig(&self) -> bool {
        self.valid_until().is_some_and(|until| Instant::now() < until + self.gateway.lease.mul_f64(SILENCING_SHARE))
    }

    /// The leader has committed a renewal that was sent at `sent`. A lease that has run out stays lost.
    pub(super) fn renewed(&self, sent: Instant) {
        let mut state = self.state();
        if state.valid_until.is_none_or(|until| until > Instant::now()) {
            state.valid_until = state.valid_until.max(Some(sent + self.gateway.lease.mul_f64(USABLE_SHARE)));
        }
    }

    /// Waits until the latest pulse is reported, or that has failed.
    pub(super) async fn reported(&self) {
        let report = self.state().report.take();
        if let Some(report) = report {
            let _is_cancelled_at_shutdown = report.await;
        }
    }
}
