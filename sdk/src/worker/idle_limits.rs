//! Warns of budgets and operator limits that have no effect, because they count only the pulses of an exclusive queue.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_proto::wire;
use tokio::{runtime::Handle, time::Instant};

use crate::silence::Silencer;

/// A budget can be set at any time, so jobs that do not fire look it up again after this long.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

/// The warnings that this process has logged. An operator opens a new worker after every pause.
static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// What one worker knows about the limits on its queue.
#[derive(Debug, Default)]
pub(super) struct IdleLimits(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Names the limits that the operator has registered.
    operator_limits: Option<&'static str>,
    looked_up_at: Option<Instant>,
}

impl IdleLimits {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Records the operator's limits, of which 0 means none. Warns if the queue cannot enforce them.
    pub(super) fn declare(&self, topic: &str, is_exclusive: bool, max_runs: u64, max_energy_joules: f64) {
        let limits = match (max_runs > 0, max_energy_joules > 0.0) {
            (true, true) => Some("the operator's max_runs and max_energy_joules"),
            (true, false) => Some("the operator's max_runs"),
            (false, true) => Some("the operator's max_energy_joules"),
            (false, false) => None,
        };
        self.state().operator_limits = limits;
        if let Some(limits) = limits.filter(|_| !is_exclusive) {
            warn_once(format!(
                "{topic} is not an exclusive queue, so it ignores {limits}; use a queue created with `arqon topic create \
                 --exclusive` and call `job.fire` in the handler, or limit this one with `arqon queue set {topic} --rate`"
            ));
        }
    }

    /// A job with effects has succeeded on an exclusive queue without a pulse. The job does not wait for the lookup.
    pub(super) fn report_unfired(&self, topic: &str, silencer: Arc<Silencer>, runtime: &Handle) {
        let mut state = self.state();
        if let Some(limits) = state.operator_limits {
            return warn_of_unfired_job(topic, limits);
        }
        if state.looked_up_at.is_some_and(|time| time.elapsed() < LOOKUP_INTERVAL) {
            return;
        }
        state.looked_up_at = Some(Instant::now());
        let topic = topic.to_owned();
        runtime.spawn(async move {
            match silencer.read_rig().await {
                Ok(rig) if rig.budget.unwrap_or_default() == wire::Budget::default() => {}
                Ok(_) => warn_of_unfired_job(&topic, "the queue's budget"),
                Err(error) => tracing::debug!(%topic, %error, "cannot read the queue's budget"),
            }
        });
    }
}

fn warn_of_unfired_job(topic: &str, limits: &str) {
    warn_once(format!(
        "a job of {topic} succeeded without `job.fire`, so it did not count towards {limits}; if the handler uses the \
         hardware, call `job.fire` before each use"
    ));
}

fn warn_once(warning: String) {
    let is_new = LOGGED.lock().insert(warning.clone());
    if is_new {
        tracing::warn!("{warning}");
    }
}
