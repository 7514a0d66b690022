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
    refused: Family<Vec<(&'static str, &'static str)>, Counter>,
}

impl Metrics {
    /// Counts an error answer.
    #[expect(clippy::disallowed_types, reason = "what clients were told is counted")]
    pub(crate) fn refused(&self, code: wire::ErrorCode) {
        self.refused.get_or_create(&vec![("code", code_name(code))]).inc();
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("connections", "Client connections that stand", self.connections.clone());
        let attached = "Clients of Shields that share connections";
        registry.register("attached_clients", attached, self.attached_clients.clone());
        registry.register("refused_connections", "Client connections over the limit", self.refused_connections.clone());
        registry.register(
            "refused_handshakes",
            "Client connections with a bad first frame or token",
            self.refused_handshakes.clone(),
        );
        registry.register("requests", "Requests received", self.requests.clone());
        registry.register_with_unit("received", "Batches received", Unit::Bytes, self.received_size.clone());
        registry.register_with_unit("sent", "Answers sent", Unit::Bytes, self.sent_size.clone());
        registry.register("error_answers", "Requests answered with an error, by its code", self.refused.clone());
    }
}
