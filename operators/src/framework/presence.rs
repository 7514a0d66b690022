//! Registration for a worker that leases and settles its jobs itself.

use arqon_proto::wire;
use arqon_sdk::{Client, Error, heartbeat::Registered};

use super::{Metrics, instance_of, registration::register};

/// Keeps an operator registered until it is dropped. [`crate::run`] and [`crate::run_rig`] do that themselves.
pub struct Presence {
    registered: Registered,
    metrics: Metrics,
}

impl Presence {
    /// Registers a new instance of an operator, and starts its heartbeats.
    ///
    /// # Errors
    /// The bus is unreachable or rejects the registration.
    pub async fn start(client: &Client, registration: wire::OperatorRegistration) -> Result<Self, Error> {
        let instance = instance_of(&registration.operator_id);
        let registration = wire::OperatorRegistration { instance, ..registration };
        let metrics = Metrics::new();
        let registered = register(client.heartbeat(), registration, metrics.clone()).await?;
        Ok(Self { registered, metrics })
    }

    /// The name that this process must use as [`arqon_sdk::WorkerOptions::worker`].
    #[must_use]
    pub fn instance(&self) -> &str {
        self.registered.instance()
    }

    /// Sets the number of running jobs that the following heartbeats report.
    pub fn set_running_jobs(&self, count: u32) {
        self.metrics.set_running(count);
    }

    /// Deregisters, so that an emergency stop no longer expects a confirmation from this process.
    ///
    /// # Errors
    /// The bus is unreachable.
    pub async fn leave(self) -> Result<(), Error> {
        self.registered.leave().await
    }
}
