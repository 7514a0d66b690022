//! Workers of exclusive queues, which silence their hardware before they close or the process exits.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::{Client, Error, HookGuard, PulseSignal, Replays, WorkerOptions};
use futures_util::future::{BoxFuture, join_all};
use pyo3::prelude::*;
use tokio::sync::{Mutex as AsyncMutex, watch};

use crate::{pending::within, process::Process, silence::Hook};

/// Limits the wait for hooks that hang. It allows for one call that takes its full timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(35);

/// What a worker of an exclusive queue has in addition.
pub struct Gateway {
    pub client: Client,
    state: Mutex<State>,
    /// Has one receiver for each pulse, from its request until its end.
    pub pulses: watch::Sender<()>,
    /// Has one receiver for each running hook of a single pulse, of which the client knows nothing.
    pub pulse_hooks: watch::Sender<()>,
    /// The `change_count` that the last `close` has waited for.
    closed_at: AsyncMutex<Option<u64>>,
}

struct State {
    hook: Option<(Hook, HookGuard)>,
    /// The pulse whose `with` block is running.
    block: Option<PulseSignal>,
    /// Counts the changes of `block`.
    change_count: u64,
}

impl Gateway {
    pub async fn open(
        client: Client,
        topic: &str,
        options: &WorkerOptions,
        replays: Replays,
        hook: Option<Hook>,
    ) -> Result<Arc<Self>, Error> {
        let hook = match hook {
            Some(hook) => Some((hook.clone(), client.set_silence_hook(topic, options, replays, hook.into()).await?)),
            None => None,
        };
        let state = Mutex::new(State { hook, block: None, change_count: 0 });
        let (pulses, pulse_hooks, closed_at) = Default::default();
        Ok(Arc::new(Self { client, state, pulses, pulse_hooks, closed_at }))
    }

    pub fn hook(&self) -> Option<Hook> {
        self.state.lock().hook.as_ref().map(|(hook, _)| hook.clone())
    }

    pub fn set_block(&self, block: Option<PulseSignal>) {
        let mut state = self.state.lock();
        state.block = block;
        state.change_count += 1;
    }

    /// Waits for interrupted pulses, and removes the hook. Another call waits again only if a block has ended since.
    pub async fn close(&self) {
        let mut closed_at = self.closed_at.lock().await;
        let change_count = Some(self.state.lock().change_count);
        if *closed_at != change_count {
            within(CLOSE_TIMEOUT, self.wait_for_pulses()).await;
            *closed_at = change_count;
        }
        self.state.lock().hook = None;
    }

    async fn wait_for_pulses(&self) {
        self.client.wait_for_pulses().await;
        while !self.pulse_hooks.is_closed() {
            self.pulse_hooks.closed().await;
            self.client.wait_for_pulses().await;
        }
        // A block that ignores its interruption may have started the hardware after the hook. Its pulse stays open.
        let block = self.state.lock().block.clone();
        if let Some((hook, pulse)) = self.hook().zip(block) {
            hook.run(&pulse).await;
        }
    }
}

/// A worker, or a queue of an executor, that may drive hardware.
pub trait Rig: Send + Sync {
    /// Set for an exclusive queue.
    fn gateway(&self) -> Option<&Arc<Gateway>>;

    /// Returns its jobs, which interrupts their pulses, and waits for the silence hooks.
    fn close_now(&self) -> BoxFuture<'_, ()>;
}

/// The gateways of one process.
#[derive(Default)]
pub struct Gateways {
    workers: Mutex<Vec<Weak<dyn Rig>>>,
    is_exiting: watch::Sender<bool>,
}

impl Gateways {
    pub fn add(&self, worker: &Arc<dyn Rig>) {
        let mut workers = self.workers.lock();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.push(Arc::downgrade(worker));
    }

    fn workers(&self) -> Vec<Arc<dyn Rig>> {
        self.workers.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub fn is_exiting(&self) -> bool {
        *self.is_exiting.borrow()
    }

    /// Resolves once [`Gateways::silence`] has begun.
    pub async fn exiting(&self) {
        let _is_exiting = self.is_exiting.subscribe().wait_for(|is_exiting| *is_exiting).await.is_ok();
    }

    /// Refuses new pulses, interrupts the others and waits for the hooks. The caller must end the process afterwards.
    pub async fn silence(&self) {
        self.is_exiting.send_replace(true);
        join_all(self.workers().into_iter().map(|worker| async move {
            match worker.gateway() {
                // Closing an idle worker would end the application's loop as if its work were done.
                Some(gateway) if gateway.pulses.is_closed() => gateway.close().await,
                _ => worker.close_now().await,
            }
        }))
        .await;
    }
}

fn process_with_gateways() -> Option<&'static Process> {
    Process::started().filter(|process| !process.gateways.workers().is_empty())
}

/// Runs [`Gateways::silence`]. Releases the GIL for the hooks, and cannot be interrupted by Ctrl-C.
#[pyfunction]
pub fn silence_before_exit(py: Python<'_>) {
    if let Some(process) = process_with_gateways() {
        py.detach(|| process.runtime.block_on(process.gateways.silence()));
    }
}

/// If the process has a gateway, makes the signals that would end it wait for [`Gateways::silence`].
#[pyfunction]
pub fn silence_on_signals() -> PyResult<()> {
    #[cfg(unix)]
    if process_with_gateways().is_some() {
        crate::signals::delay_all()?;
    }
    Ok(())
}
