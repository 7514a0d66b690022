//! Operator registration.

use std::sync::Arc;

use arqon_proto::wire;
use arqon_sdk::{
    Error,
    heartbeat::{Heartbeat, OperatorState, Registered},
};

use super::metrics::Metrics;
use crate::platform::host_name;

/// Registers this process as an instance of an operator, and adds it to `heartbeat`.
pub(crate) async fn register(
    heartbeat: Arc<Heartbeat>,
    mut registration: wire::OperatorRegistration,
    metrics: Metrics,
) -> Result<Registered, Error> {
    if registration.host.is_empty() {
        registration.host = host_name();
    }
    if registration.pid == 0 {
        registration.pid = std::process::id();
    }
    heartbeat.join(registration, Arc::new(State(metrics))).await
}

struct State(Metrics);

impl OperatorState for State {
    fn running_jobs(&self) -> u32 {
        self.0.running()
    }

    fn announced(&self, is_written: bool) {
        self.0.announced(is_written);
    }
}
