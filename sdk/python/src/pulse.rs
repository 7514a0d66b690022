//! One use of the hardware behind an exclusive queue. A task owns the pulse, so that no exception in Python can skip its
//! hook or end it by accident.
//!
//! | the `with` block | without a hook | with a hook |
//! |---|---|---|
//! | ended normally, uninterrupted | confirmed | confirmed |
//! | was interrupted, and raised nothing else | confirmed | confirmed by a hook that starts afterwards |
//! | raised anything else, or was garbage-collected | left open | confirmed by a hook that starts afterwards |

use std::sync::Arc;

use arqon_sdk::{Cost, Error, PulseSignal, Refusal};
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::{
    gateway::{Gateway, Rig, silence_on_signals},
    pending::{Pending, seconds_of, within},
    process::{Process, ProcessLocal},
    silence::{Hook, Silence},
};

/// Runs, joules and seconds.
pub type PythonCost = (u64, f64, f64);

/// # Errors
/// `Invalid`.
pub fn cost_of((runs, joules, seconds): PythonCost) -> PyResult<Cost> {
    Ok(Cost { runs, joules, time: seconds_of("seconds", seconds)? })
}

/// The outcome of a request to fire.
#[derive(IntoPyObject)]
enum Fired {
    Pulse(Pulse),
    /// The message, the error code, and the seconds after which the job may try again.
    Refused((String, &'static str, Option<f64>)),
}

impl From<Refusal> for Fired {
    fn from(Refusal { error, retry_in }: Refusal) -> Self {
        Self::Refused((error.to_string(), error.code_name(), retry_in.map(|delay| delay.as_secs_f64())))
    }
}

/// What Python has said about the `with` block.
#[derive(Clone, Default)]
struct Block {
    /// It was entered, and the pulse was not abandoned.
    may_have_started: bool,
    has_left: bool,
    used: Option<Cost>,
    interruption: Option<String>,
    /// Why it may have left the hardware on.
    failure: Option<String>,
}

/// Permission to use the hardware.
#[pyclass(frozen, module = "arqonbus._core")]
pub struct Pulse(ProcessLocal<Handle>);

struct Handle {
    signal: PulseSignal,
    has_hook: bool,
    block: watch::Sender<Block>,
    /// The error of the pulse's own hook. Closed when the pulse has ended.
    hook_error: watch::Receiver<Option<String>>,
}

impl Pulse {
    /// The operation that fires a job. It resolves to the pulse, or to the refusal.
    pub fn request(
        request: impl Future<Output = Result<arqon_sdk::Pulse, Refusal>> + Send + 'static,
        worker: Option<Arc<dyn Rig>>,
        silence: Option<&Silence>,
    ) -> PyResult<Pending> {
        let hook = silence.and_then(Silence::take);
        // For every pulse, because the application may have reset a signal to its default action.
        silence_on_signals()?;
        let fired = Self::fire(request, worker, hook);
        Ok(Pending::new(async move { Ok(fired.await.map_or_else(Fired::from, Fired::Pulse)) }))
    }

    /// Awaits `request`, and starts the task. `worker` is `None` if the job is released or its queue is not exclusive.
    async fn fire(
        request: impl Future<Output = Result<arqon_sdk::Pulse, Refusal>>,
        worker: Option<Arc<dyn Rig>>,
        hook: Option<Hook>,
    ) -> Result<Self, Refusal> {
        let gateway = worker.as_ref().and_then(|worker| worker.gateway().cloned());
        // Counted before the check, so that an exit either refuses the pulse or interrupts it.
        let counted = gateway.as_ref().map(|gateway| gateway.pulses.subscribe());
        if Process::current().gateways.is_exiting() {
            return Err(Error::Closed.into());
        }
        let pulse = request.await?;
        let Some(gateway) = gateway else {
            pulse.abandon();
            return Err(Error::LeaseLost.into());
        };
        let (block, blocks) = watch::channel(Block::default());
        let (ended, hook_error) = watch::channel(None);
        let signal = pulse.signal().clone();
        let has_hook = hook.is_some() || gateway.hook().is_some();
        gateway.set_block(Some(signal.clone()));
        tokio::spawn(async move {
            ended.send_replace(supervise(pulse, &gateway, hook, blocks).await);
            drop((counted, ended));
            // An exit finds the pulse through its worker, which Python may have dropped.
            gateway.client.wait_for_pulses().await;
            drop(worker);
        });
        Ok(Self(ProcessLocal::new(Handle { signal, has_hook, block, hook_error })))
    }
}

/// Ends `pulse` once its block is left. Returns the error of `hook`, which is the pulse's own.
async fn supervise(
    mut pulse: arqon_sdk::Pulse,
    gateway: &Gateway,
    hook: Option<Hook>,
    mut blocks: watch::Receiver<Block>,
) -> Option<String> {
    let signal = pulse.signal().clone();
    let gateway_hook = gateway.hook();
    let _is_entered = blocks.wait_for(|block| block.may_have_started || block.has_left).await.is_ok();
    let is_interrupted = tokio::select! {
        biased;
        _ = blocks.wait_for(|block| block.has_left) => false,
        _ = signal.interrupted() => true,
    };
    if is_interrupted && blocks.borrow().may_have_started {
        // This is no evidence, because the block can still start the hardware.
        run_hook(hook.as_ref(), gateway, &signal).await;
    }
    let is_collected = blocks.wait_for(|block| block.has_left).await.is_err();
    let mut block = blocks.borrow().clone();
    if is_collected && block.may_have_started {
        // The code that entered it may drive the hardware for as long as the job runs.
        signal.interrupted().await;
        block.failure = Some("it was garbage-collected before its block ended".to_owned());
    }
    gateway.set_block(None);
    if !block.may_have_started {
        pulse.abandon();
        return None;
    }
    let has_hook = hook.is_some() || gateway_hook.is_some();
    let Some(reason) = block.failure.or(block.interruption.filter(|_| has_hook)) else {
        confirm(pulse, block.used);
        return None;
    };
    if let Some(used) = block.used {
        pulse.set_used(used);
    }
    let outcome = run_hook(hook.as_ref(), gateway, &signal).await;
    let error = outcome.clone().and_then(Result::err);
    match (gateway_hook, hook) {
        // The client no longer has this hook if the worker was closed during the block.
        (Some(hook), _) => pulse.leave_open_with(reason, hook.into(), false),
        (None, Some(_)) if outcome == Some(Ok(())) => confirm(pulse, block.used),
        (None, Some(hook)) => pulse.leave_open_with(error.clone().unwrap_or(reason), hook.into(), error.is_some()),
        (None, None) => pulse.leave_open(reason),
    }
    error
}

async fn run_hook(hook: Option<&Hook>, gateway: &Gateway, signal: &PulseSignal) -> Option<Result<(), String>> {
    let _running = gateway.pulse_hooks.subscribe();
    hook?.run(signal).await
}

fn confirm(pulse: arqon_sdk::Pulse, used: Option<Cost>) {
    match used {
        Some(used) => pulse.finish(used),
        None => pulse.confirm_silent(),
    }
}

#[pymethods]
impl Pulse {
    #[getter]
    fn interruption(&self) -> PyResult<Option<String>> {
        let handle = self.0.get()?;
        let block = handle.block.borrow();
        Ok(match block.has_left {
            true => block.interruption.clone(),
            false => handle.signal.interruption().map(|cause| cause.to_string()),
        })
    }

    #[getter]
    fn has_hook(&self) -> PyResult<bool> {
        Ok(self.0.get()?.has_hook)
    }

    #[getter]
    fn holds_rig(&self) -> PyResult<bool> {
        Ok(self.0.get()?.signal.holds_rig())
    }

    fn interrupted(&self, timeout: f64) -> PyResult<Pending> {
        let handle = self.0.get()?;
        let limit = seconds_of("seconds", timeout)?;
        let signal = handle.signal.clone();
        let mut blocks = handle.block.subscribe();
        Ok(Pending::new(async move {
            tokio::select! {
                _ = blocks.wait_for(|block| block.has_left) => {}
                _ = within(limit, signal.interrupted()) => {}
            }
            Ok(())
        }))
    }

    fn enter(&self) -> PyResult<()> {
        self.0.get()?.block.send_modify(|block| block.may_have_started = true);
        Ok(())
    }

    fn abandon(&self) -> PyResult<()> {
        self.0.get()?.block.send_modify(|block| block.may_have_started = false);
        Ok(())
    }

    fn leave(&self, used: Option<PythonCost>, failure: Option<String>) -> PyResult<Pending> {
        let handle = self.0.get()?;
        let used = used.map(cost_of).transpose()?;
        let interruption = self.interruption()?;
        handle.block.send_modify(|block| *block = Block { has_left: true, used, interruption, failure, ..*block });
        let mut hook_error = handle.hook_error.clone();
        Ok(Pending::new(async move {
            while hook_error.changed().await.is_ok() {}
            Ok(hook_error.borrow().clone())
        }))
    }
}
