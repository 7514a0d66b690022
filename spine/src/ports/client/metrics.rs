//! Counters of the client port.

use arqon_proto::{code_name, wire};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};

/// What the client port counts.
#[derive(Default)]
pub(crate) struct Metrics {
    pub connections: Gauge,
    pub attached_clients: Gauge,
    pub refused_connections: Counter,
    pub refused_handshakes: Counter,
    pub requests: Counter,
    pub received_size: Counter,
    pub sent_size: Counter,
    errors: Family<Vec<(&'static str, &'static str)>, Counter>,
}

impl Metrics {
    /// Counts an error response.
    #[expect(clippy::disallowed_types, reason = "errors are counted by wire code")]
    pub(crate) fn count_error(&self, code: wire::ErrorCode) {
        self.errors.get_or_create(&vec![("code", code_name(code))]).inc();
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("connections", "Open client connections", self.connections.clone());
        let attached = "Clients multiplexed on the connections of Shields";
        registry.register("attached_clients", attached, self.attached_clients.clone());
        registry.register(
            "refused_connections",
            "Client connections rejected by the connection limit",
            self.refused_connections.clone(),
        );
        registry.register(
            "refused_handshakes",
            "Client connections rejected for a failed handshake or an invalid token",
            self.refused_handshakes.clone(),
        );
        registry.register("requests", "Requests received", self.requests.clone());
        registry.register_with_unit("received", "Bytes of batches received", Unit::Bytes, self.received_size.clone());
        registry.register_with_unit("sent", "Bytes of responses sent", Unit::Bytes, self.sent_size.clone());
        registry.register("error_answers", "Error responses, by error code", self.errors.clone());
    }
}
