//! Silence hooks: a gateway switches its device off when a pulse is open, its own or a predecessor's.
//!
//! A hook starts only while its gateway holds the rig, either through the lease of a job or through a claim. So a
//! standby, or a gateway that wakes from a freeze, cannot switch off the pulse of another.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::{self, SilenceStep, frame::Body};
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{error::Error, interlock::Activity, transport::router::Router};

const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Added to the interval after a hook has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How long an exit waits for pulses to end and be reported, before and after a running hook.
const EXIT_WAIT: Duration = Duration::from_secs(2);

/// Switches a device off, reconnecting to it if necessary. See [`crate::Client::set_silence_hook`].
///
/// Success is taken as evidence that the device is off, so read its state back where that is possible. The hook may run
/// several times for one pulse, and while the job's handler still runs. It fails if it panics or takes over 30 s.
#[derive(Clone)]
pub struct SilenceHook(Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>);

impl SilenceHook {
    /// The error of `silence` is shown to administrators.
    pub fn new<F>(silence: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        Self(Arc::new(move || silence().boxed()))
    }
}

impl fmt::Debug for SilenceHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SilenceHook")
    }
}

/// Removes a silence hook when dropped.
#[derive(Debug)]
#[must_use]
pub struct HookGuard(Arc<Silencer>, SilenceHook);

impl Drop for HookGuard {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| {
            state.hook.take_if(|hook| Arc::ptr_eq(&hook.0, &self.1.0));
            state.takes_over &= state.hook.is_some();
        });
    }
}

/// A pulse of this gateway that has ended without evidence that the hardware is off.
#[derive(Debug)]
pub(crate) struct OwnPulse {
    /// `None` once the leader has it.
    pub(crate) report: Mutex<Option<wire::ReportPulse>>,
    /// For a gateway that has no hook of its own.
    pub(crate) hook: Option<SilenceHook>,
    pub(crate) activity: Activity,
    /// The hook has succeeded without the rig, which it may do only once.
    pub(crate) is_forced: AtomicBool,
}

#[derive(Clone, Debug, Default)]
struct State {
    hook: Option<SilenceHook>,
    /// Whether it also closes the pulses of other gateways.
    takes_over: bool,
    /// The latest. Whatever closes it closes the earlier ones too.
    open: Option<Arc<OwnPulse>>,
    /// Existing [`Unreported`] values.
    unreported_count: usize,
}

impl State {
    fn any_hook(&self) -> Option<&SilenceHook> {
        self.hook.as_ref().or_else(|| self.open.as_ref()?.hook.as_ref())
    }
}

/// Delays the exit until a pulse is reported.
#[derive(Debug)]
pub(crate) struct Unreported(watch::Sender<State>);

impl Drop for Unreported {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.unreported_count -= 1);
    }
}

/// The hook and the open pulse of one gateway.
#[derive(Debug)]
pub(crate) struct Silencer {
    router: Arc<Router>,
    /// Names the queue and the gateway.
    request: wire::SilenceRig,
    state: watch::Sender<State>,
    /// Held while a hook runs.
    running: tokio::sync::Mutex<()>,
}

impl Silencer {
    pub(crate) fn set_hook(self: Arc<Self>, hook: SilenceHook, takes_over: bool) -> HookGuard {
        self.state.send_modify(|state| (state.hook, state.takes_over) = (Some(hook.clone()), takes_over));
        HookGuard(self, hook)
    }

    pub(crate) fn hook(&self) -> Option<SilenceHook> {
        self.state.borrow().hook.clone()
    }

    /// Counts a pulse. A gateway that fires drives the real hardware, so its hook counts for other gateways too.
    pub(crate) fn begin(&self, has_effects: bool) -> Unreported {
        self.state.send_modify(|state| {
            state.unreported_count += 1;
            state.takes_over |= has_effects && state.hook.is_some();
        });
        Unreported(self.state.clone())
    }

    /// Reports `pulse`, and keeps trying to close it.
    pub(crate) async fn leave_open(&self, pulse: OwnPulse) {
        let _is_retried = timeout(EXIT_WAIT, self.report(&pulse)).await;
        self.state.send_modify(|state| state.open = Some(Arc::new(pulse)));
    }

    async fn report(&self, pulse: &OwnPulse) -> Result<(), Error> {
        let report = || pulse.report.lock();
        let Some(request) = report().clone() else { return Ok(()) };
        self.call(Body::ReportPulse(request.into())).await.map(|_| *report() = None)
    }

    /// Runs `hook`; `None` if `holds_rig` is false when its turn comes.
    pub(crate) async fn run(&self, hook: &SilenceHook, holds_rig: impl Fn() -> bool) -> Option<Result<(), String>> {
        let _running = self.running.lock().await;
        holds_rig().then_some(())?;
        let outcome = tokio::select! {
            biased;
            outcome = timeout(HOOK_TIMEOUT, AssertUnwindSafe(async { hook.0().await }).catch_unwind()) => outcome,
            never = self.hold() => match never {},
        };
        let outcome = match outcome {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err("the hook panicked".to_owned()),
            Err(_) => Err(format!("the hook did not return within {} s", HOOK_TIMEOUT.as_secs())),
        };
        let topic = &self.request.topic;
        Some(
            outcome
                .inspect_err(|error| tracing::error!(topic, error, "cannot silence the hardware; it may still be on")),
        )
    }

    /// Keeps the rig from the next gateway.
    async fn hold(&self) -> Infallible {
        loop {
            sleep(self.lease() / 6).await;
            let _is_repeated = self.send(SilenceStep::Hold, u64::MAX, String::new()).await;
        }
    }

    fn lease(&self) -> Duration {
        Duration::from_millis(self.request.lease_ms.into())
    }

    async fn send(&self, step: SilenceStep, claim: u64, error: String) -> Result<wire::RigState, Error> {
        let request = wire::SilenceRig {
            step: step.into(),
            claim,
            error,
            only_own: !self.state.borrow().takes_over,
            ..self.request.clone()
        };
        self.call(Body::SilenceRig(request.into())).await
    }

    pub(crate) async fn call(&self, request: Body) -> Result<wire::RigState, Error> {
        match self.router.dispatch(request, &[]).await? {
            (Body::Rig(rig), _) => Ok(*rig),
            _ => Err(Error::unexpected("the leader")),
        }
    }

    pub(crate) async fn read_rig(&self) -> Result<wire::RigState, Error> {
        self.call(Body::ChangeBudget(wire::ChangeBudget { topic: self.request.topic.clone(), change: None })).await
    }

    /// Closes open pulses until dropped.
    async fn watch(self: Arc<Self>) {
        let mut states = self.state.subscribe();
        while let Ok(state) = states.wait_for(|it| it.takes_over || it.open.is_some()).await.map(|it| it.clone()) {
            let own = state.open.as_ref();
            match self.close_pulses(&state).await {
                Ok(true) => self.state.send_modify(|now| {
                    now.open.take_if(|pulse| own.is_some_and(|own| Arc::ptr_eq(own, pulse)));
                }),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(topic = self.request.topic, %error, "cannot check for open pulses; retrying");
                    // No gateway may fire during an emergency stop, so there is no pulse to disturb.
                    if let Some((hook, own)) = state.any_hook().zip(own)
                        && error.is_transient()
                    {
                        let may_run = || own.activity.is_stopped() && !own.is_forced.load(Relaxed);
                        let is_silenced = self.run(hook, may_run).await == Some(Ok(()));
                        own.is_forced.fetch_or(is_silenced, Relaxed);
                    }
                }
            }
            drop(state);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one attempt, and returns whether the log has no open pulse of this gateway afterwards.
    async fn close_pulses(&self, state: &State) -> Result<bool, Error> {
        // In an outage this fails at once, so the retries of the requests below do not delay a forced hook.
        self.router.describe(&self.request.topic).await?;
        if let Some(own) = &state.open {
            self.report(own).await?;
        }
        if state.unreported_count > 0 {
            // A handler that still runs could start the hardware again.
            return Ok(false);
        }
        let is_clear = |rig: wire::RigState| {
            rig.open.iter().flat_map(|pulse| &pulse.holder).all(|it| it.worker != self.request.worker)
        };
        let Some(hook) = state.any_hook() else { return self.read_rig().await.map(is_clear) };
        let claim = rand::random_range(1..u64::MAX);
        let sent = Instant::now();
        let rig = self.send(SilenceStep::Claim, claim, String::new()).await?;
        if rig.holder.as_ref().is_none_or(|holder| holder.claim != claim) {
            return Ok(is_clear(rig));
        }
        tracing::warn!(topic = self.request.topic, "a pulse is open; silencing the hardware");
        match self.run(hook, || sent.elapsed() < self.lease() / 2).await {
            Some(Ok(())) => return self.send(SilenceStep::Done, claim, String::new()).await.map(is_clear),
            Some(Err(error)) => {
                self.send(SilenceStep::Failed, claim, error).await?;
                sleep(FAILURE_PAUSE).await;
            }
            None => {}
        }
        Ok(false)
    }

    async fn wait_for_pulses(&self) {
        let is_done = |it: &State| it.unreported_count == 0 && (it.open.is_none() || it.any_hook().is_none());
        // A hook may run once for the interruption, and again when the handler has ended.
        for _ in 0..3 {
            let has_timed_out = timeout(EXIT_WAIT, self.state.subscribe().wait_for(is_done)).await.is_err();
            let is_idle = self.running.try_lock().is_ok();
            drop(self.running.lock().await);
            if is_idle || !has_timed_out {
                return;
            }
        }
    }
}

/// The silencers of one client.
#[derive(Default)]
pub(crate) struct Silencers(Mutex<Watched>);

#[derive(Default)]
struct Watched {
    /// By topic and worker name.
    silencers: BTreeMap<(String, String), Arc<Silencer>>,
    tasks: JoinSet<()>,
}

impl Silencers {
    /// The silencer of the gateway that sends `work`.
    pub(crate) fn open(&self, router: &Arc<Router>, work: wire::Work) -> Arc<Silencer> {
        let wire::Work { topic, group, operator_id, worker, lease_ms, .. } = work;
        let Watched { silencers, tasks } = &mut *self.0.lock();
        let silencer = silencers.entry((topic.clone(), worker.clone())).or_insert_with(|| {
            let request = wire::SilenceRig { topic, group, operator_id, worker, lease_ms, ..Default::default() };
            let (state, running) = Default::default();
            let silencer = Arc::new(Silencer { router: router.clone(), request, state, running });
            tasks.spawn(silencer.clone().watch());
            silencer
        });
        silencer.clone()
    }

    /// See [`crate::Client::wait_for_pulses`].
    pub(crate) async fn wait_for_pulses(&self) {
        let silencers = self.0.lock().silencers.clone();
        join_all(silencers.values().map(|silencer| silencer.wait_for_pulses())).await;
    }
}
