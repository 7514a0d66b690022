//! The registration of an operator. The client's heartbeat keeps it, and repeats it if the bus has forgotten it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{limits::NAME_SIZE_MAX, wire};
use tokio::time::timeout;
use uuid::Uuid;

use crate::{
    client::Client,
    error::Error,
    heartbeat::{OperatorState, Registered},
};

/// Timeout for deregistering, so that an unreachable bus does not delay a shutdown.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Random digits in an instance name: enough to distinguish all processes that ever share an operator id.
const INSTANCE_DIGITS: usize = 12;

/// Keeps an operator registered until it leaves or is dropped.
pub struct Presence {
    registered: Registered,
    operator_id: String,
    pub(super) limits: wire::ResourceLimits,
    state: Arc<State>,
    has_left: AtomicBool,
}

#[derive(Default)]
struct State {
    running_count: AtomicU32,
    waits_for: Mutex<String>,
    is_registered: AtomicBool,
    failure_count: AtomicU32,
}

impl OperatorState for State {
    fn running_jobs(&self) -> u32 {
        self.running_count.load(Relaxed)
    }

    fn waits_for(&self) -> String {
        self.waits_for.lock().clone()
    }

    fn announced(&self, is_written: bool) {
        self.is_registered.store(is_written, Relaxed);
        self.failure_count.fetch_add(u32::from(!is_written), Relaxed);
    }
}

impl Presence {
    /// Registers this process as an instance of an operator. Fills in the instance name and process id if they are unset.
    ///
    /// # Errors
    /// The bus is unreachable or rejects the registration.
    pub async fn start(client: &Client, mut registration: wire::OperatorRegistration) -> Result<Arc<Self>, Error> {
        if registration.instance.is_empty() {
            registration.instance = instance_of(&registration.operator_id);
        }
        if registration.pid == 0 {
            registration.pid = std::process::id();
        }
        let operator_id = registration.operator_id.clone();
        let limits = registration.resource_limits.unwrap_or_default();
        let state = Arc::<State>::default();
        let registered = client.heartbeat().join(registration, state.clone()).await?;
        Ok(Arc::new(Self { registered, operator_id, limits, state, has_left: false.into() }))
    }

    /// The name that ties leases to this process, and not to its replicas.
    #[must_use]
    pub fn instance(&self) -> &str {
        self.registered.instance()
    }

    /// The id that it shares with its replicas.
    #[must_use]
    pub fn operator_id(&self) -> &str {
        &self.operator_id
    }

    /// Whether the last registration or heartbeat was written.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.state.is_registered.load(Relaxed)
    }

    /// The number of registrations and heartbeats that were not written.
    #[must_use]
    pub fn failure_count(&self) -> u32 {
        self.state.failure_count.load(Relaxed)
    }

    /// Changes the number of running jobs that heartbeats report. An executor does that for its own.
    pub fn add_running(&self, change: i32) {
        self.state.running_count.fetch_add(change.cast_unsigned(), Relaxed);
    }

    /// Sets the amounts of its machine that its next job lacks.
    pub fn set_waits_for(&self, amounts: String) {
        *self.state.waits_for.lock() = amounts;
    }

    /// Deregisters, so that an emergency stop no longer expects a confirmation from this process. Logs a failure.
    pub async fn leave(&self) {
        if self.has_left.swap(true, Relaxed) {
            return;
        }
        match timeout(LEAVE_TIMEOUT, self.registered.leave()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot deregister the operator"),
            Err(_) => tracing::warn!("deregistering the operator timed out"),
        }
    }
}

/// An instance name that is unique across replicas and restarts.
fn instance_of(operator_id: &str) -> String {
    let unique = Uuid::new_v4().simple().to_string();
    let start = &operator_id[..operator_id.floor_char_boundary(NAME_SIZE_MAX - INSTANCE_DIGITS - 1)];
    format!("{start}-{}", &unique[..INSTANCE_DIGITS])
}
