//! Operator registration and heartbeats.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arqon_proto::{EventType, wire};
use arqon_sdk::{Error, NewEvent};
use prost::Message;
use tokio::time::{MissedTickBehavior, interval};

use super::{bus::Bus, metrics::Metrics};

/// Schema of a registration.
pub const REGISTRATION_SCHEMA: &str = "arqonbus.operator.registration.v1";
/// Schema of a heartbeat.
pub const HEARTBEAT_SCHEMA: &str = "arqonbus.operator.heartbeat.v1";

/// Every nth heartbeat is a full registration, because retention deletes old events from the control topic.
const REGISTRATION_EVERY: u64 = 12;

/// The name of this machine; empty if it is unknown.
fn host_name() -> String {
    let from_environment = || ["HOSTNAME", "COMPUTERNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().or_else(from_environment);
    name.unwrap_or_default().trim().to_owned()
}

/// Registration and heartbeats of one operator.
pub(crate) struct Registrar<B> {
    bus: Arc<B>,
    registration: wire::OperatorRegistration,
    metrics: Metrics,
    /// The last announcement failed. The bus may have forgotten this operator, so the next one is a registration.
    uncertain: AtomicBool,
}

impl<B: Bus> Registrar<B> {
    pub(crate) fn new(bus: Arc<B>, mut registration: wire::OperatorRegistration, metrics: Metrics) -> Self {
        if registration.host.is_empty() {
            registration.host = host_name();
        }
        if registration.pid == 0 {
            registration.pid = std::process::id();
        }
        Self { bus, registration, metrics, uncertain: AtomicBool::new(false) }
    }

    /// Sends a registration. Safe to repeat.
    pub(crate) async fn register(&self) -> Result<(), Error> {
        self.announce(REGISTRATION_SCHEMA, self.registration.encode_to_vec()).await
    }

    /// Tells the bus that this operator takes no more jobs.
    pub(crate) async fn deregister(&self) -> Result<(), Error> {
        self.heartbeat(true).await
    }

    async fn heartbeat(&self, leaving: bool) -> Result<(), Error> {
        let wire::OperatorRegistration { operator_id, instance, .. } = self.registration.clone();
        let heartbeat =
            wire::OperatorHeartbeat { operator_id, running_jobs: self.metrics.running(), leaving, instance };
        self.announce(HEARTBEAT_SCHEMA, heartbeat.encode_to_vec()).await
    }

    async fn announce(&self, schema: &str, payload: Vec<u8>) -> Result<(), Error> {
        let event = NewEvent::new(payload)
            .schema(schema)
            .key(self.registration.operator_id.clone())
            .event_type(EventType::Control);
        let result = self.bus.announce(event).await;
        self.uncertain.store(result.is_err(), Ordering::Relaxed);
        self.metrics.announced(result.is_ok());
        result
    }

    /// Sends a heartbeat at interval `every` until dropped. Failures are only logged: if they matter, leasing fails.
    pub(crate) async fn send_heartbeats(&self, every: Duration) {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Skip the immediate first tick: a registration was just sent.
        ticks.tick().await;
        for count in 1u64.. {
            ticks.tick().await;
            let result = if self.uncertain.load(Ordering::Relaxed) || count % REGISTRATION_EVERY == 0 {
                self.register().await
            } else {
                self.heartbeat(false).await
            };
            if let Err(error) = result {
                tracing::warn!(operator = self.registration.operator_id, %error, "heartbeat failed");
            }
        }
    }
}
