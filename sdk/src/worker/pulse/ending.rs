//! The end of a pulse: runs the silence hook if that is needed, and reports the outcome to the leader.

use std::{sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::wire::{self, frame::Body};
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{PulseSignal, Shared};
use crate::{
    interlock::Activity,
    silence::{OwnPulse, SilenceHook, Silencer, Unreported},
};

const REPORT_PAUSE: Duration = Duration::from_millis(500);

/// What the application knows about the hardware.
#[derive(Debug)]
pub(super) enum End {
    Unfired,
    /// With the actual cost, if it is known.
    Silent(Option<wire::Cost>),
    /// See [`super::Pulse::leave_open_with`].
    Unconfirmed {
        reason: String,
        hook: Option<SilenceHook>,
        has_failed: bool,
    },
}

/// The part of a pulse that outlives the application's handle.
pub(super) struct Ending {
    pub(super) number: u32,
    pub(super) silencer: Arc<Silencer>,
    /// The worst case, until the application states what it has used.
    pub(super) cost: wire::Cost,
    started: Instant,
    shared: Arc<Shared>,
    signal: PulseSignal,
    /// The task of [`Ending::watch`], and the sender whose drop ends its wait.
    watcher: Option<JoinHandle<()>>,
    watching: Option<oneshot::Sender<()>>,
    activity: Activity,
    unreported: Unreported,
}

impl Ending {
    pub(super) fn new(shared: Arc<Shared>, signal: PulseSignal, number: u32, activity: Activity) -> Self {
        signal.lease.state().is_pulse_over = false;
        let silencer = shared.silencer();
        let unreported = silencer.begin(signal.grant.replay.as_ref().is_none_or(|replay| replay.effects));
        Self {
            number,
            silencer,
            cost: wire::Cost::default(),
            started: Instant::now(),
            shared,
            signal,
            watcher: None,
            watching: None,
            activity,
            unreported,
        }
    }

    /// Runs `hook` as soon as the pulse is interrupted, since the handler may be blocked. That is no evidence yet: the
    /// handler could start the hardware afterwards.
    pub(super) fn watch(&mut self, hook: SilenceHook, signal: PulseSignal) {
        let silencer = self.silencer.clone();
        let (watching, has_ended) = oneshot::channel();
        self.watching = Some(watching);
        self.watcher = Some(tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = has_ended => {}
                _ = signal.interrupted() => drop(silencer.run(&hook, || signal.holds_rig()).await),
            }
        }));
    }

    pub(super) fn stop_watching(&mut self) {
        self.watching = None;
    }

    /// Returns after the first attempt to report. Later attempts go on in the background.
    pub(super) async fn end(mut self, end: End) {
        if let Some(watcher) = self.watcher.take() {
            let _is_cancelled_at_shutdown = watcher.await;
        }
        let (reason, hook, has_failed) = match end {
            End::Unfired => return self.confirm(None, true).await,
            End::Silent(used) => return self.confirm(used, false).await,
            End::Unconfirmed { reason, hook, has_failed } => (reason, hook, has_failed),
        };
        let silenced = match self.silencer.hook().or(hook.clone().filter(|_| !has_failed)) {
            Some(hook) => self.silencer.run(&hook, || self.signal.holds_rig()).await,
            None => None,
        };
        let used = Some(wire::Cost { microseconds: self.started.elapsed().as_micros() as u64, ..self.cost });
        let (reason, hook_failed) = match silenced {
            Some(Ok(())) => return self.confirm(used, false).await,
            Some(Err(error)) => (error, true),
            None => (reason, has_failed),
        };
        tracing::error!(topic = self.shared.queue.topic, reason, "a pulse is left open; the hardware may still be on");
        self.signal.lease.state().has_left_open = true;
        self.signal.lease.state().is_pulse_over = true;
        let worker = self.shared.options.worker.clone();
        let left_open = Some(wire::LeftOpen { number: self.number, worker, reason, hook_failed, used });
        let report = Mutex::new(Some(wire::ReportPulse { left_open, ..self.request() }));
        self.silencer.leave_open(OwnPulse { report, hook, activity: self.activity, is_forced: false.into() }).await;
    }

    fn request(&self) -> wire::ReportPulse {
        let grant = &self.signal.grant;
        wire::ReportPulse {
            topic: self.shared.queue.topic.clone(),
            group: grant.queue_partition.group.to_string(),
            queue_id: grant.queue_partition.queue_id,
            lease: Some(grant.reference(0)),
            ..Default::default()
        }
    }

    /// Reports that the hardware is off. The pulse stays open in the log until the report arrives.
    async fn confirm(self, used: Option<wire::Cost>, unfired: bool) {
        self.signal.lease.state().is_pulse_over = true;
        let report = Some(wire::RigReport { number: self.number, used, unfired });
        let request = Body::ReportPulse(wire::ReportPulse { report, ..self.request() }.into());
        drop(self.activity);
        let Err(error) = self.silencer.call(request.clone()).await else { return };
        tracing::warn!(%error, "cannot report the end of a pulse; retrying");
        let silencer = Arc::downgrade(&self.silencer);
        let unreported = self.unreported;
        tokio::spawn(async move {
            while let Some(silencer) = silencer.upgrade()
                && silencer.call(request.clone()).await.is_err_and(|error| error.is_transient())
            {
                drop(silencer);
                sleep(REPORT_PAUSE).await;
            }
            drop(unreported);
        });
    }
}
