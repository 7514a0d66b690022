//! Registration for a worker that leases and settles its jobs itself.

use std::sync::Arc;

use arqon_proto::wire;
use arqon_sdk::{Client, Error};
use tokio::task::JoinSet;

use super::{HEARTBEAT_INTERVAL, Metrics, bus::SdkBus, instance_of, registration::Registrar};

/// Keeps an operator registered until it is dropped. [`crate::run`] and [`crate::run_rig`] do that themselves.
pub struct Presence {
    instance: String,
    registrar: Arc<Registrar<SdkBus>>,
    metrics: Metrics,
    heartbeats: JoinSet<()>,
}

impl Presence {
    /// Registers a new instance of an operator, and starts its heartbeats.
    ///
    /// # Errors
    /// The bus is unreachable or rejects the registration.
    pub async fn start(client: &Client, registration: wire::OperatorRegistration) -> Result<Self, Error> {
        let instance = instance_of(&registration.operator_id);
        let registration = wire::OperatorRegistration { instance: instance.clone(), ..registration };
        let metrics = Metrics::new();
        let registrar = Arc::new(Registrar::new(Arc::new(SdkBus::new(client)), registration, metrics.clone()));
        registrar.register().await?;
        let (mut heartbeats, sender) = (JoinSet::new(), registrar.clone());
        heartbeats.spawn(async move { sender.send_heartbeats(HEARTBEAT_INTERVAL).await });
        Ok(Self { instance, registrar, metrics, heartbeats })
    }

    /// The name that this process must use as [`arqon_sdk::WorkerOptions::worker`].
    #[must_use]
    pub fn instance(&self) -> &str {
        &self.instance
    }

    /// Sets the number of running jobs that the following heartbeats report.
    pub fn set_running_jobs(&self, count: u32) {
        self.metrics.set_running(count);
    }

    /// Deregisters, so that an emergency stop no longer expects a confirmation from this process.
    ///
    /// # Errors
    /// The bus is unreachable.
    pub async fn leave(mut self) -> Result<(), Error> {
        self.heartbeats.shutdown().await;
        self.registrar.deregister().await
    }
}
