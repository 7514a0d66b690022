//! The Shield's Prometheus metrics.

use std::{fmt, time::Duration};

use arqon_proto::{code_name, wire};
use prometheus_client::{
    encoding::text,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};

use crate::process;

type Labelled = Family<Vec<(&'static str, &'static str)>, Counter>;

/// The counters of one Shield.
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) connections: Gauge,
    pub(crate) received_frames: Counter,
    pub(crate) received_size: Counter,
    pub(crate) sent_frames: Counter,
    pub(crate) sent_size: Counter,
    pub(crate) rate_limited: Counter,
    pub(crate) slow_clients: Counter,
    pub(crate) silent_brokers: Gauge,
    pub(crate) certificate_expiry: Gauge,
    memory_size: Gauge,
    latency: Histogram,
    refused_handshakes: Labelled,
    error_responses: Labelled,
    closed: Labelled,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        // From 0.25 ms to 8 s.
        let latency = Histogram::new(exponential_buckets(0.000_25, 2.0, 16));
        let mut metrics = Self {
            registry: Registry::with_prefix("arqon_shield"),
            connections: Gauge::default(),
            received_frames: Counter::default(),
            received_size: Counter::default(),
            sent_frames: Counter::default(),
            sent_size: Counter::default(),
            rate_limited: Counter::default(),
            slow_clients: Counter::default(),
            silent_brokers: Gauge::default(),
            certificate_expiry: Gauge::default(),
            memory_size: Gauge::default(),
            latency,
            refused_handshakes: Family::default(),
            error_responses: Family::default(),
            closed: Family::default(),
        };
        metrics.register();
        metrics
    }

    fn register(&mut self) {
        let registry = &mut self.registry;
        registry.register("connections", "Open client connections", self.connections.clone());
        registry.register("received_frames", "Frames received from clients", self.received_frames.clone());
        registry.register_with_unit("received", "Bytes received from clients", Unit::Bytes, self.received_size.clone());
        registry.register("sent_frames", "Frames sent to clients", self.sent_frames.clone());
        registry.register_with_unit("sent", "Bytes sent to clients", Unit::Bytes, self.sent_size.clone());
        registry.register("rate_limited", "Requests rejected by a rate limit", self.rate_limited.clone());
        registry.register(
            "slow_clients",
            "Clients disconnected because they stopped reading",
            self.slow_clients.clone(),
        );
        let silent = "Brokers that did not respond to the last health check";
        registry.register("silent_brokers", silent, self.silent_brokers.clone());
        let expiry = "Expiry of the certificate presented to clients, in Unix seconds; 0 without TLS";
        registry.register("certificate_expiry_timestamp_seconds", expiry, self.certificate_expiry.clone());
        registry.register_with_unit("memory", "Resident memory of the process", Unit::Bytes, self.memory_size.clone());
        registry.register_with_unit(
            "request_latency",
            "Time from request to response, excluding long polls",
            Unit::Seconds,
            self.latency.clone(),
        );
        registry.register("refused_handshakes", "Rejected handshakes, by reason", self.refused_handshakes.clone());
        registry.register("error_answers", "Error responses, by code", self.error_responses.clone());
        registry.register("closed", "Sessions closed by the Shield, by reason", self.closed.clone());
    }

    pub(crate) fn refused_handshake(&self, reason: &'static str) {
        self.refused_handshakes.get_or_create(&vec![("reason", reason)]).inc();
    }

    pub(crate) fn error_response(&self, code: wire::ErrorCode) {
        self.error_responses.get_or_create(&vec![("code", code_name(code))]).inc();
    }

    pub(crate) fn closed(&self, reason: &'static str) {
        self.closed.get_or_create(&vec![("reason", reason)]).inc();
    }

    pub(crate) fn observe_latency(&self, latency: Duration) {
        self.latency.observe(latency.as_secs_f64());
    }

    /// The text of `/metrics`.
    pub(crate) fn text(&self) -> Result<String, fmt::Error> {
        self.memory_size.set(i64::try_from(process::memory_size()).unwrap_or(i64::MAX));
        let mut out = String::new();
        text::encode(&mut out, &self.registry)?;
        Ok(out)
    }
}
