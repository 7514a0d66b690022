//! OpenTelemetry traces. Partition leaders record spans into a bounded buffer, and one task exports them.
//!
//! ```text
//!   the publisher's span, if the job has a `traceparent`
//!   └─ send a.jobs                  received until committed
//!      ├─ wait a.jobs               ready until first leased
//!      └─ process a.jobs            one per attempt: leased until settled
//!         ├─ the operator's own spans
//!         └─ send a.results
//!            └─ send b.jobs         derived by a circuit
//! ```
//!
//! Ids are hashes of positions in the log, so nodes agree on them without coordination.

mod context;
mod export;
mod otlp;
mod span;

use std::sync::Arc;

use antidote::Mutex;
use prometheus_client::{metrics::counter::Counter, registry::Registry};
use tokio::sync::mpsc;

use self::export::{Export, Exporting};
pub use self::{
    context::{JobTrace, Position, TraceContext, with_traceparents},
    span::{Operation, Span, now_ns},
};
use crate::{config::Config, extensions::SpanExporter};

/// Spans that may wait for the exporter, at about 500 bytes each.
const BUFFERED_COUNT_MAX: usize = 32_768;

/// Collects the spans of one node.
pub struct Tracer {
    /// `None` if tracing is off.
    sample_ratio: Option<f64>,
    spans: mpsc::Sender<Vec<u8>>,
    exported: Counter,
    dropped: Counter,
    /// The export before it is started, and afterwards.
    unstarted: Mutex<Option<Export>>,
    exporting: Mutex<Option<Exporting>>,
}

impl Tracer {
    pub fn new(config: &Config) -> Self {
        let (spans, receiver) = mpsc::channel(BUFFERED_COUNT_MAX);
        let exported = Counter::default();
        let dropped = Counter::default();
        let export = Export::new(config, receiver, exported.clone(), dropped.clone());
        Self {
            sample_ratio: config.tracing.as_ref().map(|tracing| tracing.sample_ratio),
            spans,
            exported,
            dropped,
            unstarted: Mutex::new(Some(export)),
            exporting: Mutex::default(),
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.sample_ratio.is_some()
    }

    /// The share of new traces that are sampled.
    pub fn sample_ratio(&self) -> f64 {
        self.sample_ratio.unwrap_or_default()
    }

    /// Buffers a span. If the buffer is full, the span is counted as dropped and never built.
    pub fn record(&self, span: impl FnOnce() -> Span) {
        match self.spans.try_reserve() {
            Ok(permit) => permit.send(span().encode()),
            Err(_) => self.count_dropped(),
        }
    }

    pub fn count_dropped(&self) {
        self.dropped.inc();
    }

    /// Starts exporting. Only the first call has an effect.
    pub fn start(&self, exporter: Arc<dyn SpanExporter>) {
        if let Some(export) = self.unstarted.lock().take() {
            *self.exporting.lock() = Some(export.start(exporter));
        }
    }

    /// Exports the buffered spans, with a timeout, and stops.
    pub async fn flush(&self) {
        let exporting = self.exporting.lock().take();
        if let Some(exporting) = exporting {
            exporting.finish().await;
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register("trace_spans_exported", "Spans that the collector has accepted", self.exported.clone());
        let help = "Spans lost because the buffer was full, or the collector was unreachable or rejected them";
        registry.register("trace_spans_dropped", help, self.dropped.clone());
    }
}
